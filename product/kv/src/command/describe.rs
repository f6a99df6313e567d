//! `COMMAND` and the `HELP` of every container, answered from the table.
//!
//! Replies are RESP3, with the maps and sets that Redis 7 returns; RESP2 clients get flat arrays.
//!
//! The client's node answers these commands itself. Cluster clients find a command's keys by the
//! reply of `COMMAND`, so the positions here must agree with `keys.rs`.

use super::{
    Category, CommandVerb, Flag, FurtherKeys, KeyFlag, Local, Rejected, Route, Spec, all, entry_of,
    find, resolve,
};
use crate::args::{Args, ArgsBuf};
use crate::execute::{MAX_REPLY_BYTES, REPLY_TOO_LONG};
use crate::parse::Glob;
use flotilla_resp::encode;

/// Appends the reply of `COMMAND` or one of its subcommands. Any other request gets its error from
/// [`resolve`]. A reply that would be too long is replaced by an error.
pub fn command_reply(args: Args<'_>, out: &mut Vec<u8>) {
    let start = out.len();
    // A request may name one command very many times, so the reply needs a limit.
    describe(args, start + MAX_REPLY_BYTES, out);
    if out.len() > start + MAX_REPLY_BYTES {
        out.truncate(start);
        out.extend_from_slice(REPLY_TOO_LONG);
    }
}

/// Writes the reply, and stops soon after `out` is longer than `end`.
fn describe(args: Args<'_>, end: usize, out: &mut Vec<u8>) {
    let spec = match resolve(args) {
        Ok(spec) => spec,
        Err(rejected) => return rejected.write_to(out),
    };
    let verb = match (spec.route, spec.container()) {
        (Route::Local(Local::Command(verb)), _) => verb,
        // The only other subcommand of `COMMAND` is `HELP`.
        (_, Some(container)) if matches!(container.route, Route::Local(Local::Command(_))) => {
            return help_reply(container, out);
        }
        _ => return Rejected::UnknownCommand(args).write_to(out),
    };
    match verb {
        CommandVerb::Count => encode::integer(out, all().count() as i64),
        CommandVerb::Docs => docs(args, end, out),
        CommandVerb::GetKeys => get_keys(args, KeyDetail::Name, out),
        CommandVerb::GetKeysAndFlags => get_keys(args, KeyDetail::NameAndFlags, out),
        CommandVerb::Info if args.len() <= 2 => every_info(out),
        CommandVerb::Info => {
            encode::array_header(out, args.len() - 2);
            for name in args.iter().skip(2) {
                if out.len() > end {
                    return;
                }
                match by_full_name(name) {
                    Some(spec) => info(spec, out),
                    None => encode::null(out),
                }
            }
        }
        CommandVerb::List => list(args, out),
    }
}

/// Appends the reply of a container's `HELP`: each subcommand with its arguments and its summary.
pub fn help_reply(container: &Spec, out: &mut Vec<u8>) {
    let name = container.name.to_ascii_uppercase();
    encode::array_header(out, 1 + 2 * container.subcommands.len());
    let title = format!("{name} <subcommand> [<arg> [value] [opt] ...]. Subcommands are:");
    encode::simple(out, title);
    for sub in container.subcommands {
        let usage = format!("{} {}", sub.verb().to_ascii_uppercase(), sub.syntax);
        encode::simple(out, usage.trim_end());
        encode::simple(out, format!("    {}", sub.summary));
    }
}

/// The entry with a full name such as `get` or `client|id`.
pub fn by_full_name(name: &[u8]) -> Option<&'static Spec> {
    match name.iter().position(|byte| *byte == b'|') {
        None => find(name),
        Some(bar) => find(&name[..bar])?.subcommand(&name[bar + 1..]),
    }
}

fn every_info(out: &mut Vec<u8>) {
    encode::array_header(out, all().count());
    for spec in all() {
        info(spec, out);
    }
}

/// The ten fields of a command in Redis 7.
fn info(spec: &Spec, out: &mut Vec<u8>) {
    encode::array_header(out, 10);
    encode::bulk(out, spec.name);
    encode::integer(out, i64::from(spec.arity));
    set_of_names(spec.flag_list, Flag::name, out);
    // As in Redis, shard channels are reported like keys, so that cluster clients route by them.
    let last_channel = last_shard_channel(spec);
    let keys = [spec.first_key, spec.last_key, spec.key_step];
    for number in last_channel.map_or(keys, |last| [1, last, 1]) {
        encode::integer(out, number.into());
    }
    set_of_names(spec.categories, Category::tag, out);
    encode::set_header(out, spec.tips.len());
    for tip in spec.tips {
        encode::bulk(out, tip);
    }
    if let Some(last) = last_channel {
        encode::set_header(out, 1);
        fixed_keys(&[KeyFlag::NotKey], 1, last, 1, out);
    } else {
        key_specifications(spec, out);
    }
    if spec.subcommands.is_empty() {
        // Redis returns an empty set if there are no subcommands, and an array otherwise.
        return encode::set_header(out, 0);
    }
    encode::array_header(out, spec.subcommands.len());
    for sub in spec.subcommands {
        info(sub, out);
    }
}

/// The position of the last argument that is a shard channel, counted as [`Spec::last_key`] is.
fn last_shard_channel(spec: &Spec) -> Option<i32> {
    use super::SubscriptionKind::ShardChannel;
    match spec.route {
        Route::Publish(ShardChannel) => Some(1),
        Route::Subscribe(ShardChannel) | Route::Unsubscribe(ShardChannel) => Some(-1),
        _ => None,
    }
}

fn set_of_names<T: Copy>(members: &[T], name: fn(T) -> &'static str, out: &mut Vec<u8>) {
    encode::set_header(out, members.len());
    for member in members {
        encode::simple(out, name(*member));
    }
}

/// Writes the key specifications: a range from a fixed argument on, then the keys that follow a
/// count or a keyword.
fn key_specifications(spec: &Spec, out: &mut Vec<u8>) {
    let has_others = !spec.other_key_flag_list.is_empty();
    let other_flags = if has_others { spec.other_key_flag_list } else { spec.key_flag_list };
    // The first key gets its own specification if its flags differ.
    let is_split = has_others && spec.last_key != spec.first_key;
    let fixed = usize::from(spec.first_key > 0) + usize::from(is_split);
    let further = match spec.further_keys {
        FurtherKeys::None => 0,
        FurtherKeys::Counted(_) | FurtherKeys::CountedPairs(_) | FurtherKeys::Streams(_) => 1,
        FurtherKeys::After(_, words) => words.len(),
    };
    encode::set_header(out, fixed + further);
    if is_split {
        fixed_keys(spec.key_flag_list, spec.first_key, spec.first_key, spec.key_step, out);
        fixed_keys(other_flags, spec.first_key + 1, spec.last_key, spec.key_step, out);
    } else if spec.first_key > 0 {
        fixed_keys(spec.key_flag_list, spec.first_key, spec.last_key, spec.key_step, out);
    }
    let one = [("lastkey", 0), ("keystep", 1), ("limit", 0)];
    match spec.further_keys {
        FurtherKeys::None => {}
        FurtherKeys::Counted(at) | FurtherKeys::CountedPairs(at) => {
            begin_keys(other_flags, out);
            key_search("begin_search", "index", &[("index", at as i32)], out);
            let step = if spec.further_keys == FurtherKeys::Counted(at) { 1 } else { 2 };
            let counted = [("keynumidx", 0), ("firstkey", 1), ("keystep", step)];
            key_search("find_keys", "keynum", &counted, out);
        }
        FurtherKeys::After(from, words) => {
            for word in words {
                begin_keys(other_flags, out);
                keyword_search(word, from, out);
                key_search("find_keys", "range", &one, out);
            }
        }
        FurtherKeys::Streams(from) => {
            begin_keys(other_flags, out);
            keyword_search("streams", from, out);
            // One id per key follows the keys.
            let first_half = [("lastkey", -1), ("keystep", 1), ("limit", 2)];
            key_search("find_keys", "range", &first_half, out);
        }
    }
}

/// Writes the start of a search: after a keyword, which stands at argument `from` or later.
fn keyword_search(word: &str, from: usize, out: &mut Vec<u8>) {
    encode::bulk(out, "begin_search");
    encode::map_header(out, 2);
    encode::bulk(out, "type");
    encode::bulk(out, "keyword");
    encode::bulk(out, "spec");
    encode::map_header(out, 2);
    encode::bulk(out, "keyword");
    encode::bulk(out, word.to_ascii_uppercase());
    encode::bulk(out, "startfrom");
    encode::integer(out, from as i64);
}

/// Begins a key specification with its flags. The caller adds `begin_search` and `find_keys`.
fn begin_keys(flags: &[KeyFlag], out: &mut Vec<u8>) {
    encode::map_header(out, 3);
    encode::bulk(out, "flags");
    set_of_names(flags, KeyFlag::name, out);
}

/// Writes the specification of the keys from argument `first` to `last`, `step` apart.
fn fixed_keys(flags: &[KeyFlag], first: i32, last: i32, step: i32, out: &mut Vec<u8>) {
    begin_keys(flags, out);
    key_search("begin_search", "index", &[("index", first)], out);
    // The last key counts from the first one here, unless it counts from the end.
    let last = if last < 0 { last } else { last - first };
    key_search("find_keys", "range", &[("lastkey", last), ("keystep", step), ("limit", 0)], out);
}

/// Writes one of a key specification's two steps, with its type and its numbers.
fn key_search(name: &str, kind: &str, fields: &[(&str, i32)], out: &mut Vec<u8>) {
    encode::bulk(out, name);
    encode::map_header(out, 2);
    encode::bulk(out, "type");
    encode::bulk(out, kind);
    encode::bulk(out, "spec");
    encode::map_header(out, fields.len());
    for (field, number) in fields {
        encode::bulk(out, field);
        encode::integer(out, i64::from(*number));
    }
}

/// `COMMAND DOCS`. As in Redis, unknown names are left out.
fn docs(args: Args<'_>, end: usize, out: &mut Vec<u8>) {
    let specs: Vec<&Spec> = if args.len() == 2 {
        all().collect()
    } else {
        args.iter().skip(2).filter_map(by_full_name).collect()
    };
    documented(&specs, end, out);
}

/// Writes a map from command names to their documentation; stops soon after `end`.
fn documented(specs: &[&Spec], end: usize, out: &mut Vec<u8>) {
    encode::map_header(out, specs.len());
    for spec in specs {
        if out.len() > end {
            return;
        }
        encode::bulk(out, spec.name);
        let fields = [
            ("summary", spec.summary),
            ("since", spec.since),
            ("group", spec.family.name()),
            ("complexity", spec.complexity),
        ];
        let known = fields.iter().filter(|(_, text)| !text.is_empty());
        let is_container = !spec.subcommands.is_empty();
        let has_arguments = !is_container && !spec.syntax.is_empty();
        encode::map_header(out, known.clone().count() + usize::from(is_container || has_arguments));
        for (field, text) in known {
            encode::bulk(out, field);
            encode::bulk(out, text);
        }
        if has_arguments {
            encode::bulk(out, "arguments");
            super::argument_docs::write(spec.syntax, out);
        } else if is_container {
            encode::bulk(out, "subcommands");
            documented(&spec.subcommands.iter().collect::<Vec<_>>(), end, out);
        }
    }
}

/// The content of a reply for each key.
#[derive(Clone, Copy, PartialEq, Eq)]
enum KeyDetail {
    Name,
    NameAndFlags,
}

/// `COMMAND GETKEYS` and `GETKEYSANDFLAGS`.
fn get_keys(args: Args<'_>, detail: KeyDetail, out: &mut Vec<u8>) {
    let has_flags = detail == KeyDetail::NameAndFlags;
    let words: Vec<&[u8]> = args.iter().skip(2).collect();
    let whole = ArgsBuf::from_slices(&words);
    let Some(spec) = entry_of(whole.as_args()) else {
        return encode::error(out, "ERR Invalid command specified");
    };
    match spec.keys(whole.as_args()) {
        Ok(keys) => {
            let keys: Vec<_> = keys.collect();
            encode::array_header(out, keys.len());
            for (at, key) in keys {
                if has_flags {
                    encode::array_header(out, 2);
                }
                encode::bulk(out, key);
                if has_flags {
                    set_of_names(spec.flags_of_key(whole.as_args(), at), KeyFlag::name, out);
                }
            }
        }
        Err(error) => encode::error(out, error.to_string()),
    }
}

/// `COMMAND LIST`: the names of commands and subcommands.
fn list(args: Args<'_>, out: &mut Vec<u8>) {
    let words: Vec<&[u8]> = args.iter().skip(2).collect();
    let every = all().flat_map(|spec| core::iter::once(spec).chain(spec.subcommands));
    let names: Vec<&str> = match words.as_slice() {
        [] => every.map(|spec| spec.name).collect(),
        [by, kind, wanted] if by.eq_ignore_ascii_case(b"filterby") => {
            let Some(filter) = Filter::of(kind, wanted) else {
                return encode::error(out, "ERR syntax error");
            };
            every.filter(|spec| filter.admits(spec)).map(|spec| spec.name).collect()
        }
        _ => return encode::error(out, "ERR syntax error"),
    };
    encode::array_header(out, names.len());
    for name in &names {
        encode::bulk(out, name);
    }
}

/// No command has a longer name.
const NAME_BYTES_MAX: usize = 64;

/// A filter of `COMMAND LIST FILTERBY`.
enum Filter {
    /// Commands of the module with this name.
    Module(Vec<u8>),
    /// Commands of an ACL category; `None` if the category is unknown.
    Category(Option<Category>),
    /// Commands whose name matches; `None` if no name can.
    Pattern(Option<Glob>),
}

impl Filter {
    /// Parses a filter; `None` for an unknown kind.
    fn of(kind: &[u8], wanted: &[u8]) -> Option<Self> {
        match kind.to_ascii_lowercase().as_slice() {
            b"module" => Some(Self::Module(wanted.to_vec())),
            b"aclcat" => Some(Self::Category(Category::find(wanted))),
            b"pattern" => {
                Some(Self::Pattern(Glob::new(&wanted.to_ascii_lowercase(), NAME_BYTES_MAX)))
            }
            _ => None,
        }
    }

    fn admits(&self, spec: &Spec) -> bool {
        match self {
            Self::Module(name) => spec.family.module().is_some_and(|it| it.as_bytes() == name),
            Self::Category(wanted) => wanted.is_some_and(|it| spec.categories.contains(&it)),
            Self::Pattern(glob) => {
                glob.as_ref().is_some_and(|glob| glob.matches(spec.name.as_bytes()))
            }
        }
    }
}
