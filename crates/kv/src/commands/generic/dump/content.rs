//! A value of `RESTORE`, which is decoded completely before the key changes.

use std::collections::BTreeMap;

use flotilla_rdb::{Kind, Payload, Piece, Problem, StreamHead};
use flotilla_shard::LEVEL_2;

use crate::execute::{Failure, MAX_REPLY_BYTES, MAX_VALUE_BYTES, WriteCall, work_max};
use crate::values::stream::{Delivery, Group, Head, Message, ReadCounter, StreamId, Window};
use crate::values::{ListEdit, SetEdit, SortedSetEdit, StreamEdit};

const BAD_FORMAT: Failure = Failure::Text(b"ERR Bad data format");

/// The pieces of a value; only the fields for its kind are used. Times are Unix milliseconds.
#[derive(Debug)]
pub(super) struct Content {
    kind: Kind,
    /// A string, the elements of a list, or the members of a set.
    texts: Vec<Vec<u8>>,
    scored: Vec<(Vec<u8>, f64)>,
    /// The names, values and expiry times of a hash's fields.
    fields: Vec<([Vec<u8>; 2], Option<u64>)>,
    stream: Stream,
}

#[derive(Debug, Default)]
struct Stream {
    /// Ids, with alternating names and values.
    entries: Vec<(StreamId, Vec<Vec<u8>>)>,
    head: StreamHead,
    groups: Vec<GroupContent>,
    window: Window,
    /// Producers and idempotent ids, with the ids of their entries.
    records: Vec<([Vec<u8>; 2], StreamId)>,
    /// The numbers of added and of duplicate messages.
    messages: (u64, u64),
    /// The bytes of all records, each of which repeats its producer's name.
    record_bytes: usize,
}

#[derive(Debug, Default)]
struct GroupContent {
    name: Vec<u8>,
    last_id: StreamId,
    entries_read: Option<u64>,
    /// Names, and the times at which consumers were last seen and last active.
    consumers: Vec<(Vec<u8>, u64, Option<u64>)>,
    /// Deliveries, with the positions of their consumers.
    pending: BTreeMap<StreamId, Delivery>,
    /// The ids and delivery counts of entries without a consumer.
    released: Vec<(StreamId, u64)>,
}

impl Content {
    /// Decodes a value that a key can hold.
    pub(super) fn read(payload: Payload<'_>) -> Result<Self, Failure> {
        let (texts, scored, fields, stream) = Default::default();
        let mut content = Self { kind: Kind::Other, texts, scored, fields, stream };
        content.kind = match payload.value(MAX_REPLY_BYTES, &mut |piece| content.push(piece)) {
            Ok((kind, _)) => kind,
            Err(Problem::TooLong) => return Err(Failure::TooLong),
            Err(_) => return Err(BAD_FORMAT),
        };
        let Self { kind, texts, scored, fields, stream } = &content;
        let is_long_string = *kind == Kind::String && texts[0].len() > MAX_VALUE_BYTES;
        if is_long_string || stream.record_bytes > MAX_REPLY_BYTES {
            return Err(Failure::TooLong);
        }
        if !stream.window.is_valid() {
            return Err(BAD_FORMAT);
        }
        match texts.len() + scored.len() + fields.len() + stream.len() {
            count if count > work_max() => Err(Failure::TooMuchWork),
            0 if *kind != Kind::Stream => Err(BAD_FORMAT),
            _ => Ok(content),
        }
    }

    fn push(&mut self, piece: Piece<'_>) {
        let Stream { entries, head, groups, window, records, messages, record_bytes } =
            &mut self.stream;
        match (piece, groups.last_mut()) {
            (Piece::Text(text), _) => self.texts.push(text.to_vec()),
            (Piece::Scored(member, score), _) => self.scored.push((member.to_vec(), score)),
            (Piece::Field(texts, at_ms), _) => self.fields.push((texts.map(Vec::from), at_ms)),
            (Piece::Entry(id, texts), _) => {
                entries.push((id.into(), texts.iter().map(|text| text.to_vec()).collect()));
            }
            (Piece::Head(read), _) => *head = read,
            (Piece::Group { name, last_id, entries_read }, _) => {
                let (name, last_id) = (name.to_vec(), last_id.into());
                groups.push(GroupContent { name, last_id, entries_read, ..Default::default() });
            }
            (Piece::Consumer { name, seen_ms, active_ms }, Some(group)) => {
                group.consumers.push((name.to_vec(), seen_ms, active_ms));
            }
            (Piece::Pending(flotilla_rdb::Delivery { id, at_ms, count }), Some(group)) => {
                let consumer = group.consumers.len() as u64 - 1;
                group.pending.insert(id.into(), Delivery { consumer, at_ms, count });
            }
            (Piece::Released(it), Some(group)) => group.released.push((it.id.into(), it.count)),
            (Piece::Window { seconds, records }, _) => *window = Window { seconds, records },
            (Piece::Record(texts, id), _) => {
                *record_bytes += piece.lengths().0;
                if *record_bytes <= MAX_REPLY_BYTES {
                    records.push((texts.map(Vec::from), id.into()));
                }
            }
            (Piece::Messages { added, duplicates }, _) => *messages = (added, duplicates),
            (Piece::Consumer { .. } | Piece::Pending(_) | Piece::Released(_), None) => {
                unreachable!("a group precedes its consumers")
            }
        }
    }

    /// Stores the value at a key that does not exist.
    pub(super) fn put(&self, call: &mut WriteCall<'_>, key: &[u8]) -> Result<(), Failure> {
        let (ahead_ms, now_ms) = (call.state.keyspace.ahead_ms, call.scope.now_ms);
        let level = call.level();
        match self.kind {
            Kind::String => {
                call.state.context.generated_bytes += self.texts[0].len();
                call.set_string(key, &self.texts[0], None);
                Ok(())
            }
            Kind::List => call.edit(key, |list: &mut ListEdit| {
                list.push_all(self.texts.iter().map(Vec::as_slice));
            }),
            Kind::Set => call.edit(key, |set: &mut SetEdit| {
                for member in &self.texts {
                    set.put([member.as_slice()]);
                }
            }),
            Kind::SortedSet => call.edit(key, |set: &mut SortedSetEdit| {
                for (member, score) in &self.scored {
                    set.put(*score, member);
                }
            }),
            Kind::Stream => call.edit(key, |stream: &mut StreamEdit| {
                self.stream.put(stream, ahead_ms);
                // Below level 2, a stream that has never had an entry and has no group is lost.
                if level >= LEVEL_2 {
                    stream.mark_changed();
                }
            }),
            Kind::Hash => call.edit_hash(key, |hash| {
                for ([field, value], expires_at_ms) in &self.fields {
                    let at_ms = expires_at_ms.map(|at_ms| at_ms.saturating_add(ahead_ms));
                    if at_ms.is_none_or(|at_ms| at_ms > now_ms) {
                        hash.put([field, value]);
                        if let Some(at_ms) = at_ms {
                            hash.expire(field, at_ms);
                        }
                    }
                }
            }),
            Kind::Other => Err(BAD_FORMAT),
        }
    }
}

impl Stream {
    /// Total number of entries, consumers, pending entries and records.
    fn len(&self) -> usize {
        let groups = self
            .groups
            .iter()
            .map(|group| group.consumers.len() + group.pending.len() + group.released.len());
        self.entries.len() + self.records.len() + groups.sum::<usize>()
    }

    /// Fills a new stream with these contents; the shard's clock is `ahead_ms` ahead of wall time.
    fn put(&self, stream: &mut StreamEdit, ahead_ms: u64) {
        for (id, fields) in &self.entries {
            stream.append(*id, fields.chunks_exact(2).map(|pair| (&pair[0][..], &pair[1][..])));
        }
        let StreamHead { last_id, max_deleted_id, entries_added, has_counters } = self.head;
        let (last_id, max_deleted_id) = (last_id.into(), max_deleted_id.into());
        stream.set_head(Head { last_id, max_deleted_id, entries_added });
        let reads = ReadCounter::of(stream.view().entries());
        for content in &self.groups {
            let found = if has_counters { None } else { reads.up_to(content.last_id) };
            let entries_read = content.entries_read.or(found);
            let mut group = Group::new(content.last_id, entries_read);
            let by_clock = |at_ms: u64| at_ms.saturating_add(ahead_ms);
            let consumers = content.consumers.iter().map(|(name, seen_ms, active_ms)| {
                group.note_consumer(name, by_clock(*seen_ms), active_ms.map(by_clock))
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
            (it.window, (it.added, it.duplicates)) = (self.window, self.messages);
            for ([producer, name], id) in &self.records {
                it.record(Message { producer, name }, *id);
            }
        });
    }
}
