//! Keyspace notifications: derives Redis's event names from the keys that a command changed.

use std::collections::BTreeSet;

use flotilla_shard::slot_of;

use super::write_without_events;
use crate::args::Args;
use crate::command::{Spec, entry_of};
use crate::keyspace::{Entry, Keyspace, TableId};
use crate::scope::Scope;
use crate::scripts::key_in_other_database;
use crate::values::stream::stream_of;

/// Events that may empty a collection; these events are emitted even if the key is then removed.
const MAY_EMPTY_KEY: [&str; 13] = [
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
    "zremrangebylex",
    "zremrangebyrank",
    "zremrangebyscore",
];

/// Events that already imply that the key is removed.
const REMOVES_KEY: [&str; 3] = ["del", "move_from", "rename_from"];

/// A key of a command, and the key's state before the command.
struct KeyState<'a> {
    /// The key's argument index.
    arg_index: usize,
    at: TableId,
    key: &'a [u8],
    existed: bool,
    /// Whether the key had expired, but was not removed yet.
    had_expired: bool,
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
pub(super) fn write_and_notify(
    keyspace: &mut Keyspace,
    scope: &Scope<'_>,
    args: Args<'_>,
    out: &mut Vec<u8>,
) {
    let Some(spec) = entry_of(args).filter(|_| !args.is_quiet()) else {
        return write_without_events(keyspace, scope, args, out);
    };
    let other = key_in_other_database(args).filter(|_| spec.name == "copy");
    let mut named: Vec<KeyState<'_>> = Vec::new();
    for (arg_index, key) in spec.keys(args).into_iter().flatten() {
        let database = other.filter(|_| arg_index == 2).map_or(args.database(), |it| it.0);
        let at = keyspace.table(slot_of(key), database);
        let found = keyspace.find(at, key, scope.now_ms);
        let (existed, stream) = (found.is_some(), StreamCounts::of(found));
        let had_expired = !existed && keyspace.find(at, key, 0).is_some();
        named.push(KeyState { arg_index, at, key, existed, had_expired, stream });
    }
    keyspace.note_touched();
    write_without_events(keyspace, scope, args, out);
    let mut touched = keyspace.take_touched();
    touched.sort_unstable();
    let mut seen = BTreeSet::new();
    named.retain(|it| {
        let key = (it.at, keyspace.hasher().hash(it.key));
        // A command may name a key twice, and `DEL` removes the key only once.
        let is_repeated = matches!(spec.name, "del" | "unlink") && !seen.insert(key);
        let is_source = it.arg_index != destination_of(spec).unwrap_or(it.arg_index);
        touched.binary_search(&key).is_ok() && !is_repeated && !is_source
    });
    for it in named.iter().filter(|it| it.had_expired) {
        keyspace.emit_event(it.at, it.key, "expired");
    }
    if is_move(spec) {
        // The destination list's event comes before the source list's.
        named.reverse();
    }
    for it in named {
        let is_new = || !it.existed && keyspace.find(it.at, it.key, scope.now_ms).is_some();
        if keyspace.has_new_key_events() && is_new() {
            keyspace.emit_event(it.at, it.key, "new");
        }
        if spec.group == "stream" {
            notify_stream(keyspace, scope.now_ms, spec, &it);
            continue;
        }
        notify(keyspace, scope.now_ms, (spec, args), &it);
    }
}

fn notify_stream(keyspace: &mut Keyspace, now_ms: u64, spec: &Spec, it: &KeyState<'_>) {
    let now = StreamCounts::of(keyspace.find(it.at, it.key, now_ms));
    let mut notify = |event| keyspace.emit_event(it.at, it.key, event);
    match spec.name {
        "xadd" => {
            notify("xadd");
            if now.entries <= it.stream.entries {
                notify("xtrim");
            }
        }
        "xreadgroup" | "xclaim" | "xautoclaim" if now.consumers > it.stream.consumers => {
            notify("xgroup-createconsumer");
        }
        "xreadgroup" | "xclaim" | "xautoclaim" | "xack" => {}
        "xgroup|create" => notify("xgroup-create"),
        "xgroup|createconsumer" => notify("xgroup-createconsumer"),
        "xgroup|delconsumer" => notify("xgroup-delconsumer"),
        "xgroup|destroy" => notify("xgroup-destroy"),
        "xgroup|setid" => notify("xgroup-setid"),
        name => notify(name),
    }
}

fn notify(
    keyspace: &mut Keyspace,
    now_ms: u64,
    (spec, args): (&Spec, Args<'_>),
    it: &KeyState<'_>,
) {
    let KeyState { arg_index, at, key, existed, .. } = *it;
    let exists = keyspace.find(at, key, now_ms).is_some();
    let event = event_of(spec, args, arg_index);
    if exists || (existed && (MAY_EMPTY_KEY.contains(&event) || REMOVES_KEY.contains(&event))) {
        keyspace.emit_event(at, key, event);
    }
    if existed && !exists && !REMOVES_KEY.contains(&event) {
        keyspace.emit_event(at, key, "del");
    }
    if event == "set" && exists && sets_expiry(spec, args) {
        keyspace.emit_event(at, key, "expire");
    }
    if event == "move_from" {
        let database = args.get(2).and_then(|word| str::from_utf8(word).ok()?.parse().ok());
        let to = keyspace.table(slot_of(key), database.unwrap_or_default());
        keyspace.emit_event(to, key, "move_to");
    }
}

/// The index of the argument that names the destination, if the command stores a result. A source
/// may be the same key, which still has only one event.
fn destination_of(spec: &Spec) -> Option<usize> {
    match spec.name {
        "bitop" => Some(2),
        name => (name.ends_with("store") || name == "pfmerge").then_some(1),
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
fn event_of(spec: &Spec, args: Args<'_>, arg_index: usize) -> &'static str {
    let has = |word: &[u8]| args.iter().skip(2).any(|it| it.eq_ignore_ascii_case(word));
    let is = |at: usize, word: &[u8]| args.get(at).is_some_and(|it| it.eq_ignore_ascii_case(word));
    match (spec.name, arg_index) {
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
        ("georadius" | "georadiusbymember", _) => "georadiusstore",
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
            let emitted = keyspace.take_events().into_iter().map(|it| {
                let database =
                    if it.database > 0 { format!("{}:", it.database) } else { String::new() };
                format!("{} {database}{}", it.event, it.key.escape_ascii())
            });
            let emitted = emitted.collect::<Vec<_>>().join(", ");
            if emitted != expected.trim() {
                wrong.push(format!("{command}: {emitted}, not {expected}"));
            }
        }
        assert!(wrong.is_empty(), "{}", wrong.join("\n"));
    }
}
