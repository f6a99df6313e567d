//! Keyspace notifications: derives Redis's event names from the keys that a command changed.

use flotilla_shard::slot_of;

use super::write_quietly;
use crate::args::Args;
use crate::command::{Spec, entry_of};
use crate::keyspace::{Entry, Keyspace, TableId};
use crate::scope::Scope;
use crate::values::stream::stream_of;

/// Events that may empty a collection; these events are emitted even if the key is then removed.
const TAKING: [&str; 12] = [
    "hdel",
    "lpop",
    "lrem",
    "ltrim",
    "rpop",
    "spop",
    "srem",
    "zpopmax",
    "zpopmin",
    "zrem",
    "zremrangebyrank",
    "zremrangebyscore",
];

/// Events that already imply that the key is removed.
const REMOVING: [&str; 3] = ["del", "move_from", "rename_from"];

/// A key of a command, and the key's state before the command.
struct Named<'a> {
    /// The key's argument index.
    place: usize,
    at: TableId,
    key: &'a [u8],
    was_there: bool,
    stream: StreamCounts,
}

/// The number of entries in a stream, and of consumers in its groups.
#[derive(Clone, Copy, Debug, Default)]
struct StreamCounts {
    entries: usize,
    consumers: usize,
}

impl StreamCounts {
    fn of(found: Option<Entry<'_>>) -> Self {
        let Some(stream) = found.and_then(|entry| stream_of(entry.value)) else {
            return Self::default();
        };
        let consumers = stream.groups().map(|(_, group)| group.consumers_len()).sum();
        Self { entries: stream.entries().len(), consumers }
    }
}

/// Executes a command, and emits its keyspace events.
#[cold]
pub(super) fn write_and_tell(
    keyspace: &mut Keyspace,
    scope: &Scope<'_>,
    args: Args<'_>,
    out: &mut Vec<u8>,
) {
    let Some(spec) = entry_of(args) else { return write_quietly(keyspace, scope, args, out) };
    let mut named: Vec<Named<'_>> = Vec::new();
    for (place, key) in spec.keys(args).into_iter().flatten() {
        let at = keyspace.table(slot_of(key), args.database());
        let found = keyspace.find(at, key, scope.now_ms);
        let (was_there, stream) = (found.is_some(), StreamCounts::of(found));
        if !was_there && keyspace.find(at, key, 0).is_some() {
            keyspace.tell_event(at, key, "expired");
        }
        named.push(Named { place, at, key, was_there, stream });
    }
    keyspace.note_touched();
    write_quietly(keyspace, scope, args, out);
    let touched = keyspace.take_touched();
    named.retain(|it| touched.contains(&(it.at, keyspace.hasher().hash(it.key))));
    if is_move(spec) {
        // The destination list's event comes before the source list's.
        named.reverse();
    }
    for it in named {
        if spec.group == "stream" {
            tell_of_stream(keyspace, scope.now_ms, spec, &it);
            continue;
        }
        tell(keyspace, scope.now_ms, (spec, args), &it);
    }
}

fn tell_of_stream(keyspace: &mut Keyspace, now_ms: u64, spec: &Spec, it: &Named<'_>) {
    let now = StreamCounts::of(keyspace.find(it.at, it.key, now_ms));
    let mut tell = |event| keyspace.tell_event(it.at, it.key, event);
    match spec.name {
        "xadd" => {
            tell("xadd");
            if now.entries <= it.stream.entries {
                tell("xtrim");
            }
        }
        "xreadgroup" | "xclaim" | "xautoclaim" if now.consumers > it.stream.consumers => {
            tell("xgroup-createconsumer");
        }
        "xreadgroup" | "xclaim" | "xautoclaim" | "xack" => {}
        "xgroup|create" => tell("xgroup-create"),
        "xgroup|createconsumer" => tell("xgroup-createconsumer"),
        "xgroup|delconsumer" => tell("xgroup-delconsumer"),
        "xgroup|destroy" => tell("xgroup-destroy"),
        "xgroup|setid" => tell("xgroup-setid"),
        name => tell(name),
    }
}

fn tell(keyspace: &mut Keyspace, now_ms: u64, (spec, args): (&Spec, Args<'_>), it: &Named<'_>) {
    let Named { place, at, key, was_there, .. } = *it;
    let is_there = keyspace.find(at, key, now_ms).is_some();
    let event = event_of(spec, args, place);
    if is_there || (was_there && (TAKING.contains(&event) || REMOVING.contains(&event))) {
        keyspace.tell_event(at, key, event);
    }
    if was_there && !is_there && !REMOVING.contains(&event) {
        keyspace.tell_event(at, key, "del");
    }
    if event == "set" && is_there && sets_expiry(spec, args) {
        keyspace.tell_event(at, key, "expire");
    }
    if event == "move_from" {
        let database = args.get(2).and_then(|word| str::from_utf8(word).ok()?.parse().ok());
        let to = keyspace.table(slot_of(key), database.unwrap_or_default());
        keyspace.tell_event(to, key, "move_to");
    }
}

/// Whether a command moves an element from one list to another.
fn is_move(spec: &Spec) -> bool {
    matches!(spec.name, "lmove" | "rpoplpush" | "blmove" | "brpoplpush")
}

fn sets_expiry(spec: &Spec, args: Args<'_>) -> bool {
    let times: [&[u8]; 4] = [b"ex", b"px", b"exat", b"pxat"];
    let mut options = args.iter().skip(3);
    let is_time = |word: &[u8]| times.iter().any(|time| word.eq_ignore_ascii_case(time));
    matches!(spec.name, "setex" | "psetex") || (spec.name == "set" && options.any(is_time))
}

/// The event for the key at this argument index.
fn event_of(spec: &Spec, args: Args<'_>, place: usize) -> &'static str {
    let has = |word: &[u8]| args.iter().skip(2).any(|it| it.eq_ignore_ascii_case(word));
    let is = |at: usize, word: &[u8]| args.get(at).is_some_and(|it| it.eq_ignore_ascii_case(word));
    match (spec.name, place) {
        ("setnx" | "setex" | "psetex" | "getset" | "mset" | "msetnx" | "msetex" | "bitop", _) => {
            "set"
        }
        ("incr" | "decr" | "decrby", _) => "incrby",
        ("bitfield", _) => "setbit",
        ("getex", _) if has(b"persist") => "persist",
        ("getex" | "pexpire" | "expireat" | "pexpireat", _) => "expire",
        ("getdel" | "unlink" | "delex", _) => "del",
        ("lpushx", _) | ("rpoplpush" | "brpoplpush", 2) => "lpush",
        ("rpushx", _) => "rpush",
        ("rpoplpush" | "brpoplpush" | "brpop", _) => "rpop",
        ("lmove" | "blmove", 2) => {
            if is(4, b"left") {
                "lpush"
            } else {
                "rpush"
            }
        }
        ("lmove" | "blmove", _) => {
            if is(3, b"left") {
                "lpop"
            } else {
                "rpop"
            }
        }
        ("blpop", _) => "lpop",
        ("lmpop" | "blmpop", _) => {
            if has(b"left") {
                "lpop"
            } else {
                "rpop"
            }
        }
        ("smove", 2) => "sadd",
        ("smove", _) => "srem",
        ("hsetnx" | "hmset", _) => "hset",
        ("hpexpire" | "hexpireat" | "hpexpireat", _) => "hexpire",
        ("zadd", _) if has(b"incr") => "zincr",
        ("zincrby", _) => "zincr",
        ("bzpopmin", _) => "zpopmin",
        ("bzpopmax", _) => "zpopmax",
        ("zmpop" | "bzmpop", _) => {
            if has(b"min") {
                "zpopmin"
            } else {
                "zpopmax"
            }
        }
        ("geoadd", _) => "zadd",
        ("pfmerge", _) => "pfadd",
        ("sort", _) => "sortstore",
        ("rename" | "renamenx", 2) => "rename_to",
        ("rename" | "renamenx", _) => "rename_from",
        ("copy", _) => "copy_to",
        ("move", _) => "move_from",
        (name, _) => name,
    }
}

#[cfg(test)]
mod tests {
    use flotilla_shard::{SLOTS, Slot};

    use super::*;
    use crate::args::ArgsBuf;
    use crate::command::split;
    use crate::scope::SlotSet;

    /// Commands and the events that Redis 7.0 emits for them.
    const EVENTS: &str = include_str!("../../tests/events");

    #[test]
    fn events_are_those_of_redis() {
        let mut keyspace = Keyspace::new(1);
        let owned = SlotSet::from_ranges(&[(Slot(0), Slot(SLOTS - 1))]);
        keyspace.set_listeners(true);
        let mut wrong = Vec::new();
        for (number, line) in EVENTS.lines().enumerate() {
            let (command, expected) = line.split_once(" =").expect("a command and its events");
            let words: Vec<&[u8]> = command.split(' ').map(str::as_bytes).collect();
            let now_ms = 1_000 * (number as u64 + 1);
            let args = ArgsBuf::from_slices(&words);
            let spec = entry_of(args.as_args()).expect("the command is in the table");
            let first = spec.keys(args.as_args()).expect("the command has keys").next();
            let whole = || vec![(slot_of(first.expect("a key").1), args.clone())];
            let parts = match split(spec, args.as_args()) {
                Ok(mut parts) if spec.combine.is_some() => {
                    parts.sort_by_key(|part| part.positions.first().copied());
                    parts.into_iter().map(|part| (part.slot, part.args)).collect()
                }
                _ => whole(),
            };
            for (slot, args) in parts {
                let scope = Scope { slot: Some(slot), now_ms, ttl_clock_ms: now_ms, owned: &owned };
                let mut reply = Vec::new();
                crate::execute::write(&mut keyspace, &scope, args.as_args(), &mut reply);
                assert_ne!(reply.first(), Some(&b'-'), "{command}: {}", reply.escape_ascii());
            }
            keyspace.purge(now_ms + 500, 9);
            let told = keyspace.take_events().into_iter().map(|it| {
                let database =
                    if it.database > 0 { format!("{}:", it.database) } else { String::new() };
                format!("{} {database}{}", it.event, it.key.escape_ascii())
            });
            let told = told.collect::<Vec<_>>().join(", ");
            if told != expected.trim() {
                wrong.push(format!("{command}: {told}, not {expected}"));
            }
        }
        assert!(wrong.is_empty(), "{}", wrong.join("\n"));
    }
}
