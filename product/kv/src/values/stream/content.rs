//! Builds a stream from the pieces of Redis's format, for `RESTORE` and for `encode.rs`.
//!
//! The parser of `flotilla-rdb` delivers a stream as [`Piece`]s. [`StreamContent`] first gathers
//! them all, so that the caller can check the whole payload and its size before it changes a key.
//! `put` then builds the stream.
//!
//! This file relies on the parser's order and checks: ids ascend, a group precedes its consumers,
//! and a consumer precedes its pending entries.

use std::collections::BTreeMap;

use flotilla_rdb::{Piece, StreamHead};

use super::{Delivery, Group, Head, Message, ReadCounter, StreamEdit, StreamId, Window};
use crate::limits::MAX_REPLY_BYTES;

/// The pieces of a stream. Times are Unix milliseconds.
#[derive(Debug, Default)]
pub(crate) struct StreamContent {
    /// Ids, with alternating names and values.
    entries: Vec<(StreamId, Vec<Vec<u8>>)>,
    head: StreamHead,
    groups: Vec<GroupContent>,
    pub(crate) window: Window,
    /// Producers and idempotent ids, with the ids of their entries.
    records: Vec<([Vec<u8>; 2], StreamId)>,
    /// The numbers of added and of duplicate messages.
    messages: (u64, u64),
    /// The bytes of all records, each of which repeats its producer's name. Above
    /// `MAX_REPLY_BYTES`, some records are missing, and the caller must refuse the stream.
    pub(crate) record_bytes: usize,
}

#[derive(Debug, Default)]
struct GroupContent {
    name: Vec<u8>,
    last_id: StreamId,
    entries_read: Option<u64>,
    consumers: Vec<ConsumerContent>,
    /// Deliveries, with the positions of their consumers.
    pending: BTreeMap<StreamId, Delivery>,
    /// The ids and delivery counts of entries without a consumer.
    released: Vec<(StreamId, u64)>,
}

#[derive(Debug)]
struct ConsumerContent {
    name: Vec<u8>,
    /// When the consumer last asked for entries.
    seen_ms: u64,
    /// When the consumer last received entries, if ever.
    active_ms: Option<u64>,
}

impl StreamContent {
    /// Takes the next piece. Panics at a piece of another type of value, or one out of order.
    pub(crate) fn push(&mut self, piece: Piece<'_>) {
        let Self { entries, head, groups, window, records, messages, record_bytes } = self;
        match (piece, groups.last_mut()) {
            (Piece::Entry(id, texts), _) => {
                entries.push((id.into(), texts.iter().map(|text| text.to_vec()).collect()));
            }
            (Piece::Head(read), _) => *head = read,
            (Piece::Group { name, last_id, entries_read }, _) => {
                let name = name.to_vec();
                let last_id = last_id.into();
                groups.push(GroupContent { name, last_id, entries_read, ..Default::default() });
            }
            (Piece::Consumer { name, seen_ms, active_ms }, Some(group)) => {
                group.consumers.push(ConsumerContent { name: name.to_vec(), seen_ms, active_ms });
            }
            (Piece::Pending(flotilla_rdb::Delivery { id, at_ms, count }), Some(group)) => {
                // A pending entry belongs to the last consumer. `put` turns this position into a
                // number.
                let consumer = group.consumers.len() as u64 - 1;
                group.pending.insert(id.into(), Delivery { consumer, at_ms, count });
            }
            (Piece::Released(it), Some(group)) => group.released.push((it.id.into(), it.count)),
            (Piece::Window { seconds, records }, _) => *window = Window { seconds, records },
            (Piece::Record(texts, id), _) => {
                *record_bytes += piece.text_bytes();
                // A short payload can stand for very many bytes of records. Beyond the limit they
                // are only counted, and the caller must check `record_bytes`.
                if *record_bytes <= MAX_REPLY_BYTES {
                    records.push((texts.map(Vec::from), id.into()));
                }
            }
            (Piece::Messages { added, duplicates }, _) => *messages = (added, duplicates),
            (Piece::Text(_) | Piece::Scored(..) | Piece::Field(..) | Piece::Module(_), _) => {
                unreachable!("a stream has no such pieces")
            }
            (Piece::Consumer { .. } | Piece::Pending(_) | Piece::Released(_), None) => {
                unreachable!("a group precedes its consumers")
            }
        }
    }

    /// Total number of entries, consumers, pending entries and records.
    pub(crate) fn len(&self) -> usize {
        let groups = self
            .groups
            .iter()
            .map(|group| group.consumers.len() + group.pending.len() + group.released.len());
        self.entries.len() + self.records.len() + groups.sum::<usize>()
    }

    /// Fills a new stream with these contents; the shard's clock is `ahead_ms` ahead of wall time.
    /// The window is stored unchecked: `RESTORE` checks `Window::is_valid` first.
    pub(crate) fn put(&self, stream: &mut StreamEdit, ahead_ms: u64) {
        for (id, fields) in &self.entries {
            stream.append(
                *id,
                fields.as_chunks::<2>().0.iter().map(|pair| (&pair[0][..], &pair[1][..])),
            );
        }
        let StreamHead { last_id, max_deleted_id, entries_added, has_counters } = self.head;
        let last_id = last_id.into();
        let max_deleted_id = max_deleted_id.into();
        stream.set_head(Head { last_id, max_deleted_id, entries_added });
        // The oldest type has no counters, so the groups' counts are derived. That type has no
        // deleted ids either, and then all feature levels count alike.
        let reads = ReadCounter::of(stream.view().entries(), 0);
        for content in &self.groups {
            let found = if has_counters { None } else { reads.up_to(content.last_id) };
            let entries_read = content.entries_read.or(found);
            let mut group = Group::new(content.last_id, entries_read);
            let by_clock = |at_ms: u64| at_ms.saturating_add(ahead_ms);
            let consumers = content.consumers.iter().map(|it| {
                group.note_consumer(&it.name, by_clock(it.seen_ms), it.active_ms.map(by_clock))
            });
            let numbers: Vec<u64> = consumers.collect();
            for (&id, &delivery) in &content.pending {
                let consumer = numbers[delivery.consumer as usize];
                let at_ms = by_clock(delivery.at_ms);
                group.deliver(id, Delivery { consumer, at_ms, ..delivery });
            }
            content.released.iter().for_each(|&(id, count)| group.release(id, count));
            stream.put_group(&content.name, group);
        }
        stream.change_idempotence(|it| {
            it.window = self.window;
            (it.added, it.duplicates) = self.messages;
            for ([producer, name], id) in &self.records {
                it.record(Message { producer, name }, *id);
            }
        });
    }
}
