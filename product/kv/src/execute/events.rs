//! Keyspace notifications: emits a command's events for the keys that the command changed.
//!
//! A replica calls this in place of the plain execution while any client listens. The events are no
//! replicated state, and change neither data nor reply. Most commands emit nothing themselves: this
//! file compares the keys before and after, and takes the names from the [`Events`] of the
//! command's row. Names and order are those of Redis; `tests/events` lists them.
//!
//! A key that had expired, but was not purged yet, first gets `expired`, as Redis removes such a
//! key when a command meets it. A hash whose fields had all expired gets `hexpired` and `del`.

use std::collections::BTreeSet;

use flotilla_shard::slot_of;

use crate::args::Args;
use crate::command::{Event, Events, Role, Spec, entry_of};
use crate::keyspace::{Entry, TableId};
use crate::publications::Recorded;
use crate::scope::Scope;
use crate::scripts::key_in_other_database;
use crate::state::ShardState;
use crate::values::stream::stream_of;

/// A key of a command, and the key's state before the command.
struct KeyState<'a> {
    /// The key's argument index.
    arg_index: usize,
    at: TableId,
    key: &'a [u8],
    existed: bool,
    /// The events of the key's removal, if the key had expired but was still stored.
    expiry_events: &'static [&'static str],
    /// The number of consumers, if the key is a stream.
    consumers: usize,
}

/// The number of consumers in the groups of a stream.
fn consumers_of(found: Option<Entry<'_>>) -> usize {
    let stream = found.and_then(|entry| stream_of(entry.value));
    stream.map_or(0, |stream| stream.groups().map(|(_, group)| group.consumers_len()).sum())
}

/// Executes a command, and emits its keyspace events. Returns false at a limit.
#[cold]
pub(super) fn write_and_notify(
    state: &mut ShardState,
    scope: &Scope<'_>,
    args: Args<'_>,
    out: &mut Vec<u8>,
) -> bool {
    // The sender of a quiet command publishes other events in its place.
    let Some(spec) = entry_of(args).filter(|_| !args.is_quiet()) else {
        return state.write_without_events(scope, args, out);
    };
    let keyspace = &mut state.keyspace;
    // `COPY … DB` has its destination, argument 2, in another database.
    let other = key_in_other_database(args).filter(|_| spec.role == Role::Copy);
    let mut named: Vec<KeyState<'_>> = Vec::new();
    for (arg_index, key) in spec.keys(args).into_iter().flatten() {
        let database = other.filter(|_| arg_index == 2).map_or(args.database(), |it| it.0);
        let at = keyspace.table(slot_of(key), database);
        let found = keyspace.find(at, key, scope.now_ms);
        let existed = found.is_some();
        let consumers = consumers_of(found);
        let expiry_events: &[&str] =
            if existed { &[] } else { keyspace.events_of_absent(at, key, scope.now_ms) };
        named.push(KeyState { arg_index, at, key, existed, expiry_events, consumers });
    }
    keyspace.note_touched();
    let is_within_limits = state.write_without_events(scope, args, out);
    let keyspace = &mut state.keyspace;
    let mut touched = keyspace.take_touched();
    // Some commands name their events themselves, since only the execution can tell them.
    let reported = keyspace.take_reported();
    touched.sort_unstable();
    let mut seen = BTreeSet::new();
    named.retain(|it| {
        let key = (it.at, keyspace.hasher().hash(it.key));
        // A command may name a key twice, and `DEL` removes the key only once.
        let is_repeated = spec.role == Role::Delete && !seen.insert(key);
        let is_source = matches!(spec.events, Events::Destination(at, _) if at != it.arg_index);
        let is_changed = touched.binary_search(&key).is_ok() || !reported.is_empty();
        is_changed && !is_repeated && !is_source
    });
    for it in &named {
        for &event in it.expiry_events {
            keyspace.emit_event(it.at, it.key, event);
        }
    }
    // Redis reports the push to the destination before the pop from the source.
    if matches!(spec.events, Events::Transfer(_)) {
        named.reverse();
    }
    for it in named {
        let is_new = || !it.existed && keyspace.find(it.at, it.key, scope.now_ms).is_some();
        if keyspace.recorded_events() == Recorded::All && is_new() {
            keyspace.emit_event(it.at, it.key, "new");
        }
        let events = events_of(spec, args, &it, keyspace.find(it.at, it.key, scope.now_ms));
        for event in events.into_iter().flatten().chain(reported.iter().copied()) {
            keyspace.emit_event(it.at, it.key, event);
        }
        if spec.role == Role::Move {
            let database = args.get(2).and_then(|word| str::from_utf8(word).ok()?.parse().ok());
            let to = keyspace.table(slot_of(it.key), database.unwrap_or_default());
            keyspace.emit_event(to, it.key, "move_to");
        }
    }
    is_within_limits
}

/// The names of the events for a changed key, in order.
fn events_of(
    spec: &Spec,
    args: Args<'_>,
    before: &KeyState<'_>,
    after: Option<Entry<'_>>,
) -> [Option<&'static str>; 2] {
    let event = match spec.events {
        Events::None | Events::Reported => return [None, None],
        Events::Each(event) => event,
        Events::ByArguments(choose) | Events::Transfer(choose) => choose(args, before.arg_index),
        Events::Destination(_, name) => Event::Change(name),
        Events::Stream(name) => return [Some(name), None],
        Events::NewConsumer => {
            let is_new = consumers_of(after) > before.consumers;
            return [is_new.then_some("xgroup-createconsumer"), None];
        }
    };
    let exists = after.is_some();
    match event {
        _ if !exists && !before.existed => [None, None],
        Event::Removal(name) => [Some(name), None],
        Event::Shrink(name) => [Some(name), (!exists).then_some("del")],
        // The write has removed the key, as with an expiry in the past or an empty result.
        _ if !exists => [Some("del"), None],
        Event::Change(name) => [Some(name), None],
        Event::SetWithExpiry => [Some("set"), Some("expire")],
    }
}

#[cfg(test)]
mod tests {
    use flotilla_shard::{FEATURE_LEVEL, SLOTS, Slot};

    use super::*;
    use crate::args::ArgsBuf;
    use crate::command::{all, split};
    use crate::publications::Publication;
    use crate::scope::SlotSet;
    use crate::state::ShardState;

    /// Commands and the events that Redis emits for them.
    const EVENTS: &str = include_str!("../../tests/events");

    #[test]
    fn every_write_of_keys_has_events() {
        let specs = all().flat_map(|spec| spec.subcommands.iter().chain([spec]));
        let writes = specs.filter(|spec| spec.is_write() && spec.has_keys() && !spec.is_own());
        // Redis has no events for its probabilistic types.
        let writes = writes.filter(|spec| spec.family.module() != Some("bf"));
        let silent = writes.filter(|spec| matches!(spec.events, Events::None));
        assert_eq!(
            silent.map(|spec| spec.name).collect::<Vec<_>>(),
            ["xack", "xcfgset", "xidmprecord", "xnack", "xsetstate", "ft.sugadd", "ft.sugdel"]
        );
    }

    #[test]
    fn events_are_those_of_redis() {
        let mut state = ShardState::new(1);
        let owned = SlotSet::from_ranges(&[(Slot(0), Slot(SLOTS - 1))]);
        state.keyspace.record(Recorded::Events);
        state.set_level(FEATURE_LEVEL);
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
                state.write(&scope, args.as_args(), &mut reply);
                assert_ne!(reply.first(), Some(&b'-'), "{command}: {}", reply.escape_ascii());
            }
            state.keyspace.purge(now_ms + 500, 9);
            let emitted = state.keyspace.take_publications().into_iter().map(|it| {
                let Publication::Event(it) = it else { panic!("{command} has a message") };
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
