//! The forms of `XSETSTATE`, which sets the state of a stream that no command of Redis can set.
//!
//! | words after the key | sets |
//! |---|---|
//! | `CONSUMER group consumer seen active` | a consumer's times; `active` is -1 for never |
//! | `PENDING group consumer id time count` | a pending entry, even a deleted one |
//! | `RELEASED group id count` | a released entry, even a deleted one, behind all others |
//! | `RECORD producer idempotent-id id` | a record of `XADD IDMP`, even for a deleted entry |
//! | `MESSAGES added duplicates` | the counters of `XADD IDMP` |
//!
//! Times are Unix milliseconds. Each form changes nothing else, and may be repeated. The effects of
//! a write (P30) end with these commands, unless a command of Redis 8.8 sets the same state. So
//! does a stream that is too large for `RESTORE` (`encode.rs`). `commands/stream/state.rs` executes
//! them.

use std::collections::BTreeSet;

use super::changes::id_of;
use super::commands::{record, release, set_window};
use super::summed::text;
use super::{Entries, Group, Idempotence, Message, StreamEdit, StreamId, StreamTree};
use crate::args::Args;
use crate::values::encode::Emit;
use crate::values::serialize::Loss;

const NAME: &[u8] = b"XSETSTATE";

impl StreamTree {
    /// Emits the commands that complete those of [`StreamTree::changes_since`], so that `old`
    /// becomes exactly this stream. `wall_ms` converts the shard's clock to the time of day.
    pub(crate) fn state_changes_since(
        &self,
        old: &Self,
        key: &[u8],
        wall_ms: &dyn Fn(u64) -> u64,
        emit: Emit<'_>,
    ) {
        for (name, group) in self.groups() {
            // A new group has no consumers, and the removal of a consumer changes no other state.
            if let Some(old) = old.group(name)
                && old.consumers_len() <= group.consumers_len()
            {
                self.group_changes([old, group], [key, name], wall_ms, emit);
            }
        }
        if let Some(new) = self.idempotence() {
            let unused = Idempotence::default();
            new.changes_since(old.idempotence().unwrap_or(&unused), &self.entries, key, emit);
        }
    }

    /// Removes the state that the format of Redis 7.0 lacks.
    pub(crate) fn without_later_state(self) -> Self {
        let stream = Box::new(Self { idempotence: None, ..self });
        let mut edit = StreamEdit { stream, is_changed: false, garbage: Vec::new() };
        edit.change_groups(|_, group| {
            let before = group.clone();
            for (id, _) in before.released() {
                group.acknowledge(id);
            }
            for consumer in before.consumers() {
                group.note_consumer(consumer.name, consumer.seen_ms, Some(consumer.seen_ms));
            }
        });
        *edit.stream
    }

    /// Emits the changed deliveries that `XCLAIM` can't repeat, and then the consumers' times.
    fn group_changes(
        &self,
        [old, new]: [&Group; 2],
        [key, name]: [&[u8]; 2],
        wall_ms: &dyn Fn(u64) -> u64,
        emit: Emit<'_>,
    ) {
        let mut consumers = BTreeSet::new();
        new.consumers.tree().differences(old.consumers.tree(), &mut |number, _, _| {
            consumers.insert(number);
        });
        let mut released = Vec::new();
        new.pending.tree().differences(old.pending.tree(), &mut |ms, seq, _| {
            let id = id_of(ms, seq);
            let Some(delivery) = new.delivery(id) else { return };
            let Some(owner) = new.consumer_at(delivery.consumer) else {
                return released.push((id, delivery));
            };
            if self.entries.get(id).is_some() {
                // The entry's `XCLAIM` has set the owner's times by the receiver's clock.
                consumers.insert(owner.number);
            } else {
                let delivery = [wall_ms(delivery.at_ms), delivery.count];
                set_pending([key, name, owner.name], id, delivery, emit);
            }
        });
        // A released entry has its rank in place of a time.
        released.sort_unstable_by_key(|(_, delivery)| delivery.at_ms);
        for (id, delivery) in released {
            // `XNACK` skips a deleted entry that is not pending, and takes a signed count.
            let is_known = old.delivery(id).is_some() || self.entries.get(id).is_some();
            if is_known && i64::try_from(delivery.count).is_ok() {
                release([key, name], id, delivery.count, emit);
            } else {
                set_released([key, name], id, delivery.count, emit);
            }
        }
        for consumer in consumers.into_iter().filter_map(|number| new.consumer_at(number)) {
            let active_ms = consumer.active_ms.map(wall_ms);
            set_consumer([key, name, consumer.name], wall_ms(consumer.seen_ms), active_ms, emit);
        }
    }
}

impl Idempotence {
    /// Emits the window, the new records and the counters, as far as they differ from `old`. The
    /// receiver removes expired and displaced records by itself.
    fn changes_since(&self, old: &Self, entries: &Entries, key: &[u8], emit: Emit<'_>) {
        if self.window != old.window {
            set_window(key, self.window, emit);
        }
        // The receiver's counters after the commands so far.
        let mut received = [old.added, old.duplicates];
        self.records.tree().differences(old.records.tree(), &mut |_, stored, _| {
            let Some(message) = Message::of(text(stored)) else { return };
            let Some(id) = self.stored(message) else { return };
            if entries.get(id).is_some() {
                record([key, message.producer, message.name], id, emit);
                received[0] = received[0].wrapping_add(1);
            } else {
                set_record(key, message, id, emit);
            }
        });
        let counters = [self.added, self.duplicates];
        if counters != received {
            set_messages(key, counters, emit);
        }
    }
}

/// An effect on the state of a stream that Redis 7.0 lacks, as a Redis replica sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StreamStateEffect {
    /// A command of Redis 8.8, with the loss of an older server.
    Command(Loss),
    /// A form of `XSETSTATE` whose state only an RDB file can bring to Redis.
    Inexpressible(Loss),
    /// The counters of `XADD IDMP`. A replica of Redis itself counts no duplicates.
    Counters,
    /// The times of a consumer, or of a deleted entry. A replica of Redis itself has its own times,
    /// and no deleted entry becomes pending there.
    Times,
}

impl StreamStateEffect {
    /// The kind of an item with [`Tag::StreamState`](crate::feed::Tag::StreamState).
    pub fn of(words: Args<'_>) -> Self {
        match (words.name(), words.get(2)) {
            (Some(NAME), Some(b"RELEASED")) => Self::Inexpressible(Loss::Releases),
            (Some(NAME), Some(b"RECORD")) => Self::Inexpressible(Loss::Producers),
            (Some(NAME), Some(b"MESSAGES")) => Self::Counters,
            (Some(NAME), _) => Self::Times,
            (Some(b"XNACK"), _) => Self::Command(Loss::Releases),
            _ => Self::Command(Loss::Producers),
        }
    }
}

/// Creates a consumer, or sets its times.
pub(super) fn set_consumer(
    [key, group, consumer]: [&[u8]; 3],
    seen_ms: u64,
    active_ms: Option<u64>,
    emit: Emit<'_>,
) {
    let seen = seen_ms.to_string();
    let active = active_ms.map_or("-1".into(), |at_ms| at_ms.to_string());
    emit(&[NAME, key, b"CONSUMER", group, consumer, seen.as_bytes(), active.as_bytes()]);
}

/// Makes an entry pending for a consumer, with the time and the count of its deliveries.
pub(super) fn set_pending(
    [key, group, consumer]: [&[u8]; 3],
    id: StreamId,
    delivery: [u64; 2],
    emit: Emit<'_>,
) {
    let id = id.to_string();
    let [at, count] = delivery.map(|it| it.to_string());
    emit(&[NAME, key, b"PENDING", group, consumer, id.as_bytes(), at.as_bytes(), count.as_bytes()]);
}

/// Makes an entry pending without a consumer.
pub(super) fn set_released([key, group]: [&[u8]; 2], id: StreamId, count: u64, emit: Emit<'_>) {
    let id = id.to_string();
    emit(&[NAME, key, b"RELEASED", group, id.as_bytes(), count.to_string().as_bytes()]);
}

/// Records a producer's message, and does not count it.
pub(crate) fn set_record(key: &[u8], message: Message<'_>, id: StreamId, emit: Emit<'_>) {
    emit(&[NAME, key, b"RECORD", message.producer, message.name, id.to_string().as_bytes()]);
}

/// Sets the counters of added and of duplicate messages.
pub(crate) fn set_messages(key: &[u8], counters: [u64; 2], emit: Emit<'_>) {
    let [added, duplicates] = counters.map(|it| it.to_string());
    emit(&[NAME, key, b"MESSAGES", added.as_bytes(), duplicates.as_bytes()]);
}
