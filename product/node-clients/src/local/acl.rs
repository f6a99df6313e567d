//! `ACL`: users, their permissions and the log of denials. The replies and errors are those of
//! Redis 7.
//!
//! The users belong to the whole cluster, and the subcommands that read them use this node's copy.
//! The log of denials and the ACL file are the node's own.
//!
//! `SETUSER`, `DELUSER`, `LOAD` and `SAVE` write no reply here, unless a check fails. They return a
//! [`Change`], and the client gets its reply when the meta shard or the driver has carried that
//! out. The rules of `SETUSER` are parsed only then (`users/changes.rs`).

use flotilla_access::{
    AccessLog, DEFAULT, DenialContext, Reason, SelectorDescription, User, is_name, line,
    with_all_channels,
};
use flotilla_kv::ArgsBuf;
use flotilla_kv::command::{AclVerb, Category, Rejected, all, resolve};
use flotilla_node_base::event::FileTask;
use flotilla_resp::encode;

use super::{Change, NodeAction, View, done, error_about, integer, ok};
use crate::connection::Client;
use crate::users::UserChange;

/// The most bits in a password from `ACL GENPASS`.
const PASSWORD_BITS_MAX: i64 = 4_096;
const BAD_BITS: &[u8] = b"ERR ACL GENPASS argument must be the number of bits for the output \
    password, a positive number up to 4096";
/// The default number of bits.
const PASSWORD_BITS: i64 = 256;
const NO_FILE: &[u8] =
    b"ERR This Redis instance is not configured to use an ACL file. You may want \
    to specify users via the ACL SETUSER command and then issue a CONFIG REWRITE (assuming you \
    have a Redis configuration file set) in order to store users in the Redis configuration.";
/// The default number of entries for `ACL LOG`.
const LOG_COUNT_DEFAULT: i64 = 10;

/// Answers any subcommand except `HELP`.
pub(super) fn reply(client: &Client, verb: AclVerb, view: &dyn View, out: &mut Vec<u8>) -> Change {
    let words: Vec<&[u8]> = client.args().iter().skip(2).collect();
    let users = view.users();
    match (verb, &words[..]) {
        (AclVerb::WhoAmI, []) => encode::bulk(out, client.user().name()),
        (AclVerb::Users, []) => {
            let names: Vec<&[u8]> = users.iter().map(|user| user.name()).collect();
            strings(&names, out);
        }
        (AclVerb::List, []) => {
            strings(&users.iter().map(|user| line(user)).collect::<Vec<_>>(), out);
        }
        (AclVerb::GetUser, [name]) => match users.find(name) {
            Some(user) => describe(user, out),
            None => encode::null(out),
        },
        (AclVerb::Cat, []) => strings(&Category::ALL.map(Category::name), out),
        (AclVerb::Cat, [name]) => list_category(name, out),
        (AclVerb::GenPass, [] | [_]) => generate_password(words.first().copied(), view, out),
        (AclVerb::DryRun, [name, request @ ..]) => reply_dry_run(name, request, view, out),
        (AclVerb::SetUser, [name, rules @ ..]) => return set_user(name, rules, view, out),
        (AclVerb::DelUser, names) => return delete_users(names, out),
        (AclVerb::Log, [word]) if word.eq_ignore_ascii_case(b"reset") => {
            return done(NodeAction::ResetAclLog, out);
        }
        (AclVerb::Log, [] | [_]) => reply_log(words.first().copied(), view, out),
        (AclVerb::Load | AclVerb::Save, []) if !has_file(view) => encode::error(out, NO_FILE),
        (AclVerb::Load, []) => {
            let task =
                FileTask::LoadUsers { has_all_channels: view.settings().grants_all_channels() };
            return Change { file: Some(Box::new(task)), ..Change::default() };
        }
        (AclVerb::Save, []) => {
            let lines = users.iter().flat_map(|user| [line(user), b"\n".to_vec()]);
            let task = FileTask::Users(lines.flatten().collect());
            return Change { file: Some(Box::new(task)), ..Change::default() };
        }
        _ => {
            let before = "ERR unknown subcommand or wrong number of arguments for '";
            let verb = client.args().get(1).unwrap_or_default();
            encode::error(out, error_about(before, verb, "'. Try ACL HELP."));
        }
    }
    Change::default()
}

/// Whether the node was started with an `aclfile`.
fn has_file(view: &dyn View) -> bool {
    view.options().startup.setting("aclfile").is_some_and(|path| !path.is_empty())
}

/// Writes an array of bulk strings.
fn strings(all: &[impl AsRef<[u8]>], out: &mut Vec<u8>) {
    encode::array_header(out, all.len());
    for text in all {
        encode::bulk(out, text);
    }
}

/// `ACL CAT category`: the category's commands and subcommands.
fn list_category(name: &[u8], out: &mut Vec<u8>) {
    match Category::find(name) {
        Some(category) => {
            let every = all().flat_map(|spec| std::iter::once(spec).chain(spec.subcommands));
            let members = every.filter(|spec| spec.categories.contains(&category));
            let names: Vec<&str> = members.map(|spec| spec.name).collect();
            strings(&names, out);
        }
        None => encode::error(out, error_about("ERR Unknown category '", name, "'")),
    }
}

/// Writes the map of `ACL GETUSER`.
fn describe(user: &User, out: &mut Vec<u8>) {
    let description = user.description();
    // Three of the six entries are the root selector's.
    encode::map_header(out, 6);
    encode::bulk(out, "flags");
    encode::set_header(out, description.flags.len());
    description.flags.iter().for_each(|flag| encode::bulk(out, flag));
    encode::bulk(out, "passwords");
    strings(&description.passwords, out);
    permissions(&description.root, out);
    encode::bulk(out, "selectors");
    encode::array_header(out, description.others.len());
    for selector in &description.others {
        encode::map_header(out, 3);
        permissions(selector, out);
    }
}

/// Writes the three fields of a selector, as entries of the caller's map.
fn permissions(selector: &SelectorDescription, out: &mut Vec<u8>) {
    let SelectorDescription { commands, keys, channels } = selector;
    for (field, rules) in [("commands", commands), ("keys", keys), ("channels", channels)] {
        encode::bulk(out, field);
        encode::bulk(out, rules);
    }
}

/// `ACL GENPASS [bits]`: four bits to a hexadecimal digit, rounded up.
fn generate_password(bits: Option<&[u8]>, view: &dyn View, out: &mut Vec<u8>) {
    match bits.map_or(Some(PASSWORD_BITS), integer) {
        None => encode::error(out, b"ERR value is not an integer or out of range"),
        Some(bits @ 1..=PASSWORD_BITS_MAX) => {
            let digits = (bits as usize).div_ceil(4);
            encode::bulk(out, view.secrets().password(digits));
        }
        Some(_) => encode::error(out, BAD_BITS),
    }
}

/// `ACL DRYRUN user command [argument …]`. As in Redis, a denial is a string, not an error.
fn reply_dry_run(name: &[u8], request: &[&[u8]], view: &dyn View, out: &mut Vec<u8>) {
    let Some(user) = view.users().find(name) else {
        return encode::error(out, error_about("ERR User '", name, "' not found"));
    };
    let request = ArgsBuf::from_slices(request);
    let args = request.as_args();
    match resolve(args) {
        Err(Rejected::WrongArity(spec)) => {
            let name = spec.name;
            encode::error(out, format!("ERR wrong number of arguments for '{name}' command"));
        }
        Err(_) => {
            let name = args.name().unwrap_or_default();
            encode::error(out, error_about("ERR Command '", name, "' not found"));
        }
        Ok(spec) => match user.check(spec, args) {
            Ok(()) => ok(out),
            Err(denied) => encode::bulk(out, denied.dry_run(spec, args, user.name())),
        },
    }
}

fn set_user(name: &[u8], rules: &[&[u8]], view: &dyn View, out: &mut Vec<u8>) -> Change {
    if !is_name(name) {
        encode::error(out, b"ERR Usernames can't contain spaces or null characters");
        return Change::default();
    }
    let rules = if view.settings().grants_all_channels() {
        with_all_channels(rules, view.users().find(name).is_none())
    } else {
        rules.iter().map(|rule| rule.to_vec()).collect()
    };
    let users = Some(UserChange::Set { name: name.to_vec(), rules });
    Change { users, ..Change::default() }
}

fn delete_users(names: &[&[u8]], out: &mut Vec<u8>) -> Change {
    if names.contains(&DEFAULT) {
        encode::error(out, b"ERR The 'default' user cannot be removed");
        return Change::default();
    }
    let names = names.iter().map(|name| name.to_vec()).collect();
    Change { users: Some(UserChange::Delete(names)), ..Change::default() }
}

/// `ACL LOG [count]`: the newest entries. A negative count gives none.
fn reply_log(count: Option<&[u8]>, view: &dyn View, out: &mut Vec<u8>) {
    let Some(count) = count.map_or(Some(LOG_COUNT_DEFAULT), integer) else {
        return encode::error(out, b"ERR value is not an integer or out of range");
    };
    let log: &AccessLog = view.access_log();
    let count = log.entries().len().min(count.max(0) as usize);
    let now_ms = view.now().wall_ms;
    encode::array_header(out, count);
    for entry in log.entries().take(count) {
        let reason = match entry.reason {
            Reason::Command => "command",
            Reason::Key => "key",
            Reason::Channel => "channel",
            Reason::Auth => "auth",
        };
        let context = match entry.place {
            DenialContext::TopLevel => "toplevel",
            DenialContext::Multi => "multi",
            DenialContext::Lua => "lua",
        };
        encode::map_header(out, 10);
        encode::bulk(out, "count");
        encode::integer(out, entry.count as i64);
        let texts: [(&str, &[u8]); 4] = [
            ("reason", reason.as_bytes()),
            ("context", context.as_bytes()),
            ("object", &entry.object),
            ("username", &entry.user),
        ];
        for (field, text) in texts {
            encode::bulk(out, field);
            encode::bulk(out, text);
        }
        encode::bulk(out, "age-seconds");
        encode::double(out, now_ms.saturating_sub(entry.last_ms) as f64 / 1_000.0);
        encode::bulk(out, "client-info");
        encode::bulk(out, &entry.client);
        let numbers = [
            ("entry-id", entry.id),
            ("timestamp-created", entry.first_ms),
            ("timestamp-last-updated", entry.last_ms),
        ];
        for (field, number) in numbers {
            encode::bulk(out, field);
            encode::integer(out, number as i64);
        }
    }
}
