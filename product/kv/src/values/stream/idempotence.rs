//! The state that makes `XADD` idempotent (`IDMP`, of Redis 8.6): the entries that each producer
//! has added recently. A producer that sends a message again gets the id of the first entry.
//!
//! An idempotence record maps a producer and an idempotent id to the id of an entry. A record
//! expires once that id is older than the stream's window, and counts as absent from then on. Each
//! new record removes some expired ones. A producer at its limit loses the record with the lowest
//! entry id.
//!
//! | bytes | the key of a record |
//! |---|---|
//! | 4 | length of the producer's name, big-endian |
//! | … | the producer's name, then the idempotent id |
//!
//! The records are replicated state, and `now_ms` is a time as in ids. Invariant: `by_producer`
//! and `by_age` each have one key for each record, and `producers` has one for each producer with
//! records. Snapshots store only the head and `records`, and loading rebuilds these indexes.

use std::ops::Range;

use super::StreamId;
use super::id::{Numbers, read, write};
use super::index::Index;
use super::summed::Summed;
use crate::values::Sums;
use crate::values::element::Element;
use crate::values::rows::Rows;
use crate::values::tree::EntryAddress;

/// The number of expired records that a new record removes at most.
const PURGED_MAX: usize = 16;

/// Approximate bytes of memory without records.
const EMPTY_BYTES: u64 = 600;

/// The limits of a stream's records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Window {
    /// The lifetime of a record.
    pub(crate) seconds: u64,
    /// The number of records per producer.
    pub(crate) records: u64,
}

impl Window {
    /// The highest values; the lowest are 1.
    pub(crate) const MAX: Self = Self { seconds: 86_400, records: 10_000 };

    /// Whether both limits are in their ranges.
    pub(crate) fn is_valid(self) -> bool {
        (1..=Self::MAX.seconds).contains(&self.seconds)
            && (1..=Self::MAX.records).contains(&self.records)
    }
}

impl Default for Window {
    fn default() -> Self {
        Self { seconds: 100, records: 100 }
    }
}

/// The name under which a producer sends a message, perhaps several times.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Message<'a> {
    pub(crate) producer: &'a [u8],
    /// The idempotent id.
    pub(crate) name: &'a [u8],
}

impl<'a> Message<'a> {
    /// The message of a record's key; `None` if the key is malformed.
    pub(super) fn of(key: &'a [u8]) -> Option<Self> {
        let (len, rest) = key.split_first_chunk()?;
        let (producer, name) = rest.split_at_checked(u32::from_be_bytes(*len) as usize)?;
        Some(Self { producer, name })
    }

    /// The key of the message's record.
    fn key(self) -> Vec<u8> {
        prefixed(self.producer, &[self.name])
    }

    /// The key in the index by producer: the producer, a tag 0, the entry's id, and the idempotent
    /// id. So a producer's keys are ordered by entry id, and lie between the tags 0 and 1.
    fn key_with(self, id: StreamId) -> Vec<u8> {
        prefixed(self.producer, &[&[0], &id.ms.to_be_bytes(), &id.seq.to_be_bytes(), self.name])
    }

    /// The inverse of `key_with`.
    fn with_id(key: &'a [u8]) -> (Self, StreamId) {
        let parts = || {
            let Self { producer, name } = Self::of(key)?;
            let (ms, rest) = name.get(1..)?.split_first_chunk()?;
            let (seq, name) = rest.split_first_chunk()?;
            let id = StreamId { ms: u64::from_be_bytes(*ms), seq: u64::from_be_bytes(*seq) };
            Some((Self { producer, name }, id))
        };
        parts().expect("a key of the index is well-formed")
    }
}

/// A producer's name after its length, and then `rest`. With the length, no name is a prefix of
/// another one.
fn prefixed(producer: &[u8], rest: &[&[u8]]) -> Vec<u8> {
    let len = u32::try_from(producer.len()).expect("values are limited far below 4 GiB (P15)");
    [&[&len.to_be_bytes()[..], producer], rest].concat().concat()
}

/// The records of a stream, with their limits and counters.
#[derive(Clone, Debug, Default)]
pub(crate) struct Idempotence {
    pub(crate) window: Window,
    /// The number of records that were ever added.
    pub(crate) added: u64,
    /// The number of messages that were recognized as duplicates.
    pub(crate) duplicates: u64,
    /// The entry ids by key.
    pub(super) records: Summed,
    /// The records by producer and entry id; see [`Message::key_with`].
    by_producer: Index,
    /// The keys by the time in their entry ids.
    by_age: Index,
    /// The producers by the time in their highest entry id.
    producers: Index,
}

impl Idempotence {
    /// Records a message, and replaces any older record of that message.
    pub(crate) fn record(&mut self, message: Message<'_>, id: StreamId) {
        self.remove(&message.key());
        self.records.put(0, &message.key(), &write([id.ms, id.seq]));
        self.index(message, id);
        let positions = self.positions(message.producer);
        if positions.len() as u64 > self.window.records {
            let oldest = self.records_from(positions.start).next().map(|(oldest, _)| oldest.key());
            self.remove(&oldest.expect("the producer has records"));
        }
    }

    /// Removes up to `PURGED_MAX` of the records that have expired, the oldest first.
    pub(crate) fn purge(&mut self, now_ms: u64) {
        let expired = self.by_age.position(self.oldest_ms(now_ms), b"").min(PURGED_MAX);
        let keys: Vec<_> = self.by_age.from(0).take(expired).map(|(_, key)| key.to_vec()).collect();
        for key in keys {
            self.remove(&key);
        }
    }

    /// Removes all records, and returns them as the part to free.
    pub(super) fn clear(&mut self) -> Self {
        let Self { window, added, duplicates, .. } = *self;
        std::mem::replace(self, Self { window, added, duplicates, ..Self::default() })
    }

    /// Adds a new record to the three indexes.
    fn index(&mut self, message: Message<'_>, id: StreamId) {
        self.by_age.insert(id.ms, &message.key());
        self.change_producer(message.producer, |index| index.insert(0, &message.key_with(id)));
    }

    /// Removes a record, if it exists, also from the indexes.
    fn remove(&mut self, key: &[u8]) {
        let id = self.records.remove(EntryAddress::Key(0, Element::Text(key)), id_of).flatten();
        let Some((message, id)) = Message::of(key).zip(id) else { return };
        self.by_age.remove(id.ms, key);
        self.change_producer(message.producer, |index| index.remove(0, &message.key_with(id)));
    }

    /// Changes the keys of a producer in `by_producer`, and updates `producers`.
    fn change_producer(&mut self, producer: &[u8], change: impl FnOnce(&mut Index)) {
        let newest_ms = |it: &Self| {
            let last = it.positions(producer).next_back()?;
            it.records_from(last).next().map(|(_, id)| id.ms)
        };
        let before = newest_ms(self);
        change(&mut self.by_producer);
        let after = newest_ms(self);
        if before != after {
            if let Some(ms) = before {
                self.producers.remove(ms, producer);
            }
            if let Some(ms) = after {
                self.producers.insert(ms, producer);
            }
        }
    }

    /// The id of the entry that a message has added, unless the record has expired.
    pub(crate) fn find(&self, message: Message<'_>, now_ms: u64) -> Option<StreamId> {
        self.stored(message).filter(|id| id.ms >= self.oldest_ms(now_ms))
    }

    /// The entry id in a message's record, even if the record has expired.
    pub(super) fn stored(&self, message: Message<'_>) -> Option<StreamId> {
        id_of(self.records.get(0, &message.key())?)
    }

    /// The numbers of producers and of records that have not expired.
    pub(crate) fn tracked(&self, now_ms: u64) -> [usize; 2] {
        let oldest_ms = self.oldest_ms(now_ms);
        [&self.producers, &self.by_age].map(|index| index.len() - index.position(oldest_ms, b""))
    }

    /// The number of records, expired ones included.
    pub(crate) fn len(&self) -> usize {
        self.records.len()
    }

    /// The records from a position on, by producer and entry id; expired ones included.
    pub(crate) fn records_from(
        &self,
        position: usize,
    ) -> impl Iterator<Item = (Message<'_>, StreamId)> {
        self.by_producer.from(position).map(|(_, key)| Message::with_id(key))
    }

    /// Each producer with its number of records, in the order of [`Self::records_from`].
    pub(crate) fn producers(&self) -> impl Iterator<Item = (&[u8], usize)> {
        let mut position = 0;
        std::iter::from_fn(move || {
            let (Message { producer, .. }, _) = self.records_from(position).next()?;
            let len = self.positions(producer).len();
            position += len;
            Some((producer, len))
        })
    }

    /// The positions of a producer's records.
    fn positions(&self, producer: &[u8]) -> Range<usize> {
        let at = |tag| self.by_producer.position(0, &prefixed(producer, &[&[tag]]));
        at(0)..at(1)
    }

    /// The lowest time in the entry id of a record that has not expired.
    fn oldest_ms(&self, now_ms: u64) -> u64 {
        // A record expires when its age reaches the window, so the oldest live one is 1 ms younger.
        (now_ms + 1).saturating_sub(self.window.seconds * 1_000)
    }

    /// Whether this is the state of a new stream.
    pub(super) fn is_unused(&self) -> bool {
        self.head() == Self::default().head() && self.len() == 0
    }

    /// Encodes the limits and the counters.
    pub(super) fn head(&self) -> Numbers {
        write([self.window.seconds, self.window.records, self.added, self.duplicates])
    }

    /// The state with this head and no records; `None` if the bytes or the limits are invalid.
    pub(super) fn from_head(text: &[u8]) -> Option<Self> {
        let [seconds, records, added, duplicates] = read(text)?;
        let window = Window { seconds, records };
        window.is_valid().then(|| Self { window, added, duplicates, ..Self::default() })
    }

    /// The records as rows of a snapshot.
    pub(super) fn rows(&self) -> Rows<'_, 2> {
        self.records.rows()
    }

    /// Appends a record from a snapshot; `None` if the record is invalid or out of order.
    pub(super) fn push_loaded(&mut self, key: &[u8], id: &[u8]) -> Option<()> {
        let message = Message::of(key)?;
        let parsed = id_of(id)?;
        self.records.push_loaded(0, key, id)?;
        self.index(message, parsed);
        Some(())
    }

    /// The totals over the head and the records. The three indexes may each repeat a key, so a
    /// record counts four times.
    pub(super) fn sums(&self) -> Sums {
        let head = Sums::of(1, &[Element::Text(&self.head())]);
        let records = self.records.sums();
        Sums {
            bytes: EMPTY_BYTES + 4 * records.bytes,
            digest: head.digest.wrapping_add(records.digest),
        }
    }

    /// Frees one leaf; returns whether the rest may be dropped at once.
    pub(super) fn free_step(&mut self) -> bool {
        self.records.free_step()
            && self.by_producer.free_step()
            && self.by_age.free_step()
            && self.producers.free_step()
    }
}

fn id_of(text: &[u8]) -> Option<StreamId> {
    read(text).map(|[ms, seq]| StreamId { ms, seq })
}
