//! The commands that set each part of a stream, and their sequence for a whole stream.
//!
//! The free functions each emit one command, and also serve the other files of this folder.
//! `StreamTree::commands` recreates a stream from a snapshot. `FLOTILLA DIGEST` is a hash of that
//! sequence, and digests from different versions are compared. So the sequence is released, and
//! neither its order nor its words may change.

use super::{Fields, Group, Head, StreamId, StreamTree, Window};
use crate::hashing::{chain, hash_words};
use crate::values::element::Element;
use crate::values::encode::Emit;

impl StreamTree {
    /// Passes to `emit` the commands that recreate this stream at a new key. `wall_ms` converts the
    /// shard's clock to wall-clock time. Omits the state that commands can't express: when
    /// consumers were last seen, the counters of idempotent producers, and pending entries and
    /// records for entries that are no longer in the stream.
    pub(crate) fn commands(&self, key: &[u8], wall_ms: impl Fn(u64) -> u64, emit: Emit<'_>) {
        self.lasting_commands(key, wall_ms, emit);
        let records = self.idempotence().into_iter().flat_map(|it| it.records_from(0));
        for (message, id) in records.filter(|(_, id)| self.entries().get(*id).is_some()) {
            record([key, message.producer, message.name], id, emit);
        }
    }

    /// The commands for all state that does not expire.
    fn lasting_commands(&self, key: &[u8], wall_ms: impl Fn(u64) -> u64, emit: Emit<'_>) {
        let entries = self.entries();
        if entries.len() == 0 {
            // As in Redis's append-only file, an entry that is trimmed at once creates an empty
            // stream.
            emit(&[b"XADD", key, b"MAXLEN", b"0", b"0-1", b"", b""]);
        }
        for (id, fields) in entries.from(0) {
            add_entry(key, id, fields, emit);
        }
        set_head(key, entries.head(), emit);
        let window = self.idempotence().map_or_default(|it| it.window);
        if window != Window::default() {
            set_window(key, window, emit);
        }
        self.groups()
            .for_each(|(name, group)| self.group_commands([key, name], group, &wall_ms, emit));
    }

    /// The commands for one consumer group: its position, its consumers and its pending entries.
    fn group_commands(
        &self,
        [key, name]: [&[u8]; 2],
        group: &Group,
        wall_ms: &impl Fn(u64) -> u64,
        emit: Emit<'_>,
    ) {
        set_group(b"CREATE", [key, name], (group.last_id, group.entries_read), emit);
        for consumer in group.consumers() {
            emit(&[b"XGROUP", b"CREATECONSUMER", key, name, consumer.name]);
        }
        for (id, delivery) in group.pending(StreamId::ZERO) {
            // A released entry has no consumer, and comes below.
            let Some(consumer) = group.consumer_at(delivery.consumer) else { continue };
            // `XCLAIM` can't make a deleted entry pending.
            if self.entries().get(id).is_none() {
                continue;
            }
            claim([key, name, consumer.name], id, [wall_ms(delivery.at_ms), delivery.count], emit);
        }
        for (id, delivery) in group.released().filter(|(id, _)| self.entries().get(*id).is_some()) {
            release([key, name], id, delivery.count, emit);
        }
    }

    /// A hash of these commands, ignoring times and the records that expire.
    pub(crate) fn contents_digest(&self) -> u64 {
        let mut sum = 0;
        self.lasting_commands(b"", |_| 0, &mut |words| {
            sum = hash_words(sum, words.iter().fold(1, |word, text| chain(word, text)), 0);
        });
        sum
    }
}

/// Adds an entry with its id.
pub(super) fn add_entry(key: &[u8], id: StreamId, fields: Fields<'_>, emit: Emit<'_>) {
    let id = id.to_string();
    let texts: Vec<Vec<u8>> =
        fields.flat_map(|(name, value)| [name, value]).map(Element::to_vec).collect();
    let mut words = vec![&b"XADD"[..], key, id.as_bytes()];
    words.extend(texts.iter().map(Vec::as_slice));
    emit(&words);
}

/// Sets the stream's last id and its counters.
pub(super) fn set_head(key: &[u8], head: Head, emit: Emit<'_>) {
    let [last_id, max_deleted_id] = [head.last_id, head.max_deleted_id].map(|id| id.to_string());
    let entries_added = head.entries_added.to_string();
    let mut words = vec![&b"XSETID"[..], key, last_id.as_bytes()];
    words.extend([&b"ENTRIESADDED"[..], entries_added.as_bytes()]);
    if head.max_deleted_id != StreamId::ZERO {
        words.extend([&b"MAXDELETEDID"[..], max_deleted_id.as_bytes()]);
    }
    emit(&words);
}

/// `XGROUP CREATE` or `XGROUP SETID`, with the group's position.
pub(super) fn set_group(
    subcommand: &[u8],
    [key, name]: [&[u8]; 2],
    (last_id, entries_read): (StreamId, Option<u64>),
    emit: Emit<'_>,
) {
    let read = entries_read.map_or("-1".into(), |read| read.to_string());
    let last_id = last_id.to_string();
    let read = read.as_bytes();
    emit(&[b"XGROUP", subcommand, key, name, last_id.as_bytes(), b"ENTRIESREAD", read]);
}

/// Makes an entry pending for a consumer, with the time and the count of its deliveries.
pub(super) fn claim(
    [key, group, consumer]: [&[u8]; 3],
    id: StreamId,
    delivery: [u64; 2],
    emit: Emit<'_>,
) {
    let id = id.to_string();
    let [at_ms, count] = delivery.map(|it| it.to_string());
    let claim = [b"XCLAIM", key, group, consumer, b"0", id.as_bytes(), b"TIME", at_ms.as_bytes()];
    emit(&[&claim[..], &[b"RETRYCOUNT", count.as_bytes(), b"FORCE", b"JUSTID"]].concat());
}

/// Makes an entry pending without a consumer.
pub(super) fn release([key, group]: [&[u8]; 2], id: StreamId, count: u64, emit: Emit<'_>) {
    let id = id.to_string();
    let count = count.to_string();
    let release = [&b"XNACK"[..], key, group, b"FAIL", b"IDS", b"1", id.as_bytes()];
    emit(&[&release[..], &[b"RETRYCOUNT", count.as_bytes(), b"FORCE"]].concat());
}

/// Sets the limits of the records of `XADD IDMP`.
pub(super) fn set_window(key: &[u8], window: Window, emit: Emit<'_>) {
    let [seconds, records] = [window.seconds, window.records].map(|it| it.to_string());
    let seconds = seconds.as_bytes();
    let records = records.as_bytes();
    emit(&[b"XCFGSET", key, b"IDMP-DURATION", seconds, b"IDMP-MAXSIZE", records]);
}

/// Records a producer's message for an entry, which must exist.
pub(super) fn record([key, producer, name]: [&[u8]; 3], id: StreamId, emit: Emit<'_>) {
    emit(&[b"XIDMPRECORD", key, producer, name, id.to_string().as_bytes()]);
}
