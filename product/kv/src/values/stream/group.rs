//! A consumer group: its consumers, and the entries that they have not acknowledged.
//!
//! Consumers have numbers, so that a pending entry need not repeat a name. Consumers are indexed by
//! name and by number, pending entries by id and by consumer.
//!
//! A pending entry that `XNACK` has *released* belongs to no consumer. Released entries count as
//! delivered at time 0, and are claimed in the order of their release. Only a group that is read
//! with `CLAIM` pays for an index by delivery time.
//!
//! Commands change a group through `StreamEdit::change_group`, which keeps the stream's totals. Ids
//! and other numbers are stored in the order-preserving encoding of `id.rs`.
//!
//! # Invariants
//! - `numbers` and `consumers` have the same consumers. A number is never used again.
//! - Each pending entry is in `released` if it has no consumer. Otherwise the entry is in `owned`,
//!   and in `by_time` if that index exists.
//! - Snapshots store only the *head* (the position and `next_number`), `consumers` and `pending`,
//!   and loading rebuilds the rest. The head says whether `by_time` exists, since that decides the
//!   counted work of a command.

use super::StreamId;
use super::id::{Numbers, read, write};
use super::index::Index;
use super::summed::{Summed, text};
use crate::values::element::Element;
use crate::values::rows::Rows;
use crate::values::tree::{EntryAddress, Tree};
use crate::values::{Sums, removal_work};

/// Approximate bytes of memory of a group without consumers.
const GROUP_BYTES: u64 = 700;

/// Approximate bytes of a pending entry in an index.
const INDEXED_BYTES: u64 = 20;

/// The consumer number of released entries.
const NOBODY: u64 = u64::MAX;

/// A consumer group. Times are Unix milliseconds of the shard's clock.
#[derive(Clone, Debug, Default)]
pub(crate) struct Group {
    /// The id of the last entry that was delivered to a consumer.
    pub(crate) last_id: StreamId,
    /// The number of entries ever added up to `last_id`, if known.
    pub(crate) entries_read: Option<u64>,
    /// The number of the next new consumer.
    next_number: u64,
    /// Numbers of consumers by name.
    pub(super) numbers: Tree<2>,
    /// Names of consumers by number, with their times.
    pub(super) consumers: Summed,
    /// Pending entries by id.
    pub(super) pending: Summed,
    /// The ids of pending entries by consumer number.
    owned: Index,
    /// The ids of released entries by their rank in the order of release.
    released: Index,
    /// The ids of owned entries by delivery time, once that order was needed.
    by_time: Option<Index>,
}

/// A consumer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Consumer<'a> {
    /// The consumer's name.
    pub(crate) name: &'a [u8],
    /// The consumer's number in the group.
    pub(crate) number: u64,
    /// When the consumer last asked for entries.
    pub(crate) seen_ms: u64,
    /// When the consumer last received entries, if ever.
    pub(crate) active_ms: Option<u64>,
}

/// The state of an entry that was delivered to a consumer and not acknowledged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Delivery {
    /// The number of the consumer.
    pub(crate) consumer: u64,
    /// The time of the last delivery; for a released entry, its rank in the order of release.
    pub(crate) at_ms: u64,
    /// The number of deliveries.
    pub(crate) count: u64,
}

impl Delivery {
    /// The time of the last delivery; `None` for a released entry.
    pub(crate) fn delivered_ms(self) -> Option<u64> {
        (self.consumer != NOBODY).then_some(self.at_ms)
    }

    fn write(self) -> Numbers {
        write([self.consumer, self.at_ms, self.count])
    }

    fn read(text: &[u8]) -> Option<Self> {
        let [consumer, at_ms, count] = read(text)?;
        Some(Self { consumer, at_ms, count })
    }

    fn of(text: &[u8]) -> Self {
        Self::read(text).expect("a stored delivery is well-formed")
    }
}

impl<'a> Consumer<'a> {
    fn of(number: u64, name: &'a [u8], times: &[u8]) -> Option<Self> {
        let [seen_ms, active] = read(times)?;
        Some(Self { name, number, seen_ms, active_ms: active.checked_sub(1) })
    }

    /// Encodes the two times. The second one is stored plus 1, since 0 means never.
    fn times(&self) -> Numbers {
        write([self.seen_ms, self.active_ms.map_or(0, |at_ms| at_ms.saturating_add(1))])
    }
}

/// The first eight bytes of a name as an order-preserving sort word.
fn word_of(name: &[u8]) -> u64 {
    let mut start = [0; 8];
    let len = name.len().min(8);
    start[..len].copy_from_slice(&name[..len]);
    u64::from_be_bytes(start)
}

impl Group {
    /// A group that reads the entries after `last_id`.
    pub(crate) fn new(last_id: StreamId, entries_read: Option<u64>) -> Self {
        Self { last_id, entries_read, ..Self::default() }
    }

    /// A consumer by its name.
    pub(crate) fn consumer(&self, name: &[u8]) -> Option<Consumer<'_>> {
        match self.numbers.get(word_of(name), Element::Text(name))? {
            [_, Element::Integer(number)] => self.consumer_at(number as u64),
            _ => None,
        }
    }

    /// A consumer by its number.
    pub(crate) fn consumer_at(&self, number: u64) -> Option<Consumer<'_>> {
        // The empty name sorts first among the entries with this number.
        let position = self.consumers.position(number, b"");
        let (word, [name, times]) = self.consumers.rows().entries(position).next()?;
        // The search finds the next consumer if this number has none.
        if word == number { Consumer::of(number, text(name), text(times)) } else { None }
    }

    /// The consumers by their names.
    pub(crate) fn consumers(&self) -> impl Iterator<Item = Consumer<'_>> {
        let numbers = Rows::Tree(&self.numbers).entries(0);
        numbers.filter_map(|(_, [_, number])| match number {
            Element::Integer(number) => self.consumer_at(number as u64),
            Element::Text(_) => None,
        })
    }

    /// Number of consumers.
    pub(crate) fn consumers_len(&self) -> usize {
        self.consumers.len()
    }

    /// Creates a consumer or updates its times; returns its number.
    pub(crate) fn note_consumer(
        &mut self,
        name: &[u8],
        seen_ms: u64,
        active_ms: Option<u64>,
    ) -> u64 {
        let known = self.consumer(name).map(|consumer| consumer.number);
        let number = known.unwrap_or(self.next_number);
        if known.is_none() {
            self.next_number += 1;
            self.add_number(name, number);
        }
        let consumer = Consumer { name, number, seen_ms, active_ms };
        self.consumers.put(number, name, &consumer.times());
        number
    }

    /// Enters a name into `numbers`; returns whether the name is new.
    fn add_number(&mut self, name: &[u8], number: u64) -> bool {
        let word = word_of(name);
        let name = Element::Text(name);
        let entry = [name, Element::Integer(number as i64)];
        self.numbers.edit(EntryAddress::Key(word, name), |leaf, at, exists| {
            leaf.put(at, exists, Some(word), entry);
            (isize::from(!exists), !exists)
        })
    }

    /// Returns the number of pending entries.
    pub(crate) fn pending_len(&self) -> usize {
        self.pending.len()
    }

    /// The pending entries from an id on.
    pub(crate) fn pending(&self, from: StreamId) -> impl Iterator<Item = (StreamId, Delivery)> {
        let position = self.pending.position(from.ms, &write([from.seq]));
        self.pending.rows().entries(position).map(|(ms, [seq, delivery])| {
            let [seq] = read(text(seq)).expect("the key of a pending entry is a number");
            (StreamId { ms, seq }, Delivery::of(text(delivery)))
        })
    }

    /// The highest id of a pending entry.
    pub(crate) fn last_pending_id(&self) -> Option<StreamId> {
        let last = self.pending.len().checked_sub(1)?;
        let (ms, [seq, _]) = self.pending.rows().entries(last).next()?;
        read(text(seq)).map(|[seq]| StreamId { ms, seq })
    }

    /// The delivery state of a pending entry.
    pub(crate) fn delivery(&self, id: StreamId) -> Option<Delivery> {
        self.pending.get(id.ms, &write([id.seq])).map(Delivery::of)
    }

    /// Returns the number of a consumer's pending entries.
    pub(crate) fn owned_len(&self, consumer: u64) -> usize {
        let from = |consumer| self.owned.position(consumer, b"");
        from(consumer + 1) - from(consumer)
    }

    /// The pending entries of a consumer, from an id on.
    pub(crate) fn owned(
        &self,
        consumer: u64,
        from: StreamId,
    ) -> impl Iterator<Item = (StreamId, Delivery)> {
        let position = self.owned.position(consumer, &write([from.ms, from.seq]));
        self.deliveries(self.owned.from(position).take_while(move |(word, _)| *word == consumer))
    }

    /// The number of released entries.
    pub(crate) fn released_len(&self) -> usize {
        self.released.len()
    }

    /// The released entries, in the order of their release.
    pub(crate) fn released(&self) -> impl Iterator<Item = (StreamId, Delivery)> {
        self.deliveries(self.released.from(0))
    }

    /// The pending entries, those that have been idle longest first. `None` before
    /// [`Group::index_by_time`].
    pub(crate) fn by_idleness(&self) -> Option<impl Iterator<Item = (StreamId, Delivery)>> {
        Some(self.released().chain(self.deliveries(self.by_time.as_ref()?.from(0))))
    }

    /// The pending entries for the keys of an index.
    fn deliveries<'a>(
        &'a self,
        keys: impl Iterator<Item = (u64, &'a [u8])>,
    ) -> impl Iterator<Item = (StreamId, Delivery)> {
        keys.filter_map(|(_, id)| {
            let [ms, seq] = read(id)?;
            let id = StreamId { ms, seq };
            self.delivery(id).map(|delivery| (id, delivery))
        })
    }

    /// The number of pending entries that [`Group::index_by_time`] would visit.
    pub(crate) fn indexing_work(&self) -> usize {
        if self.by_time.is_some() { 0 } else { self.pending.len() }
    }

    /// Builds the index by delivery time, unless the group has that index.
    pub(crate) fn index_by_time(&mut self) {
        if self.by_time.is_none() {
            let mut index = Index::default();
            for (id, delivery) in self.pending(StreamId::ZERO) {
                if let Some(at_ms) = delivery.delivered_ms() {
                    index.insert(at_ms, &write([id.ms, id.seq]));
                }
            }
            self.by_time = Some(index);
        }
    }

    /// Records a delivery to a consumer, and moves the entry away from any previous consumer.
    pub(crate) fn deliver(&mut self, id: StreamId, delivery: Delivery) {
        let before = self.delivery(id);
        self.pending.put(id.ms, &write([id.seq]), &delivery.write());
        let keeps_owner = before.is_some_and(|before| before.consumer == delivery.consumer);
        // Only `owned` has this entry, and under the same key as before.
        if keeps_owner && delivery.consumer != NOBODY && self.by_time.is_none() {
            return;
        }
        if let Some(before) = before {
            self.change_indexes(id, before, Index::remove);
        }
        self.change_indexes(id, delivery, Index::insert);
    }

    /// Makes an entry pending without a consumer, behind all released entries.
    pub(crate) fn release(&mut self, id: StreamId, count: u64) {
        let last = self.released.from(self.released.len().saturating_sub(1)).next();
        let rank = last.map_or(0, |(rank, _)| rank.saturating_add(1));
        self.deliver(id, Delivery { consumer: NOBODY, at_ms: rank, count });
    }

    /// Calls `change` for each index in which a pending entry stands.
    fn change_indexes(
        &mut self,
        id: StreamId,
        delivery: Delivery,
        change: impl Fn(&mut Index, u64, &[u8]),
    ) {
        let id = write([id.ms, id.seq]);
        if delivery.consumer == NOBODY {
            return change(&mut self.released, delivery.at_ms, &id);
        }
        change(&mut self.owned, delivery.consumer, &id);
        if let Some(by_time) = &mut self.by_time {
            change(by_time, delivery.at_ms, &id);
        }
    }

    /// Acknowledges an entry; returns whether it was pending.
    pub(crate) fn acknowledge(&mut self, id: StreamId) -> bool {
        let place = EntryAddress::Key(id.ms, Element::Text(&write([id.seq])));
        let Some(delivery) = self.pending.remove(place, Delivery::of) else { return false };
        self.change_indexes(id, delivery, Index::remove);
        true
    }

    /// The cost of removing a consumer with `owned` pending entries, in entries visited.
    pub(crate) fn removal_work(&self, owned: usize) -> usize {
        removal_work(self.pending.len(), owned)
    }

    /// Removes a consumer with its pending entries, and returns the part to free, if any.
    pub(super) fn remove_consumer(&mut self, name: &[u8]) -> Option<Self> {
        let number = self.consumer(name)?.number;
        let mut garbage = None;
        let owned = self.owned_len(number);
        if self.removal_work(owned) < self.pending.len() {
            let ids: Vec<_> = self.owned(number, StreamId::ZERO).map(|(id, _)| id).collect();
            for id in ids {
                self.acknowledge(id);
            }
        } else if owned > 0 {
            // So many entries go that rebuilding is cheaper. The index by time is dropped, and is
            // built again when a command needs it.
            let pending = self.pending.retain(|it| Delivery::of(it).consumer != number);
            let start = self.owned.position(number, b"");
            let owned = self.owned.take(start..start + owned);
            let by_time = self.by_time.take();
            garbage = Some(Self { pending, owned, by_time, ..Self::default() });
        }
        self.consumers.remove(EntryAddress::Key(number, Element::Text(name)), |_| {});
        self.numbers.edit(
            EntryAddress::Key(word_of(name), Element::Text(name)),
            |leaf, at, exists| {
                if exists {
                    leaf.remove(at);
                }
                (-isize::from(exists), ())
            },
        );
        garbage
    }

    /// Encodes the group's position and its next number. `entries_read` is stored plus 1, since 0
    /// means unknown. A fifth number follows only if the group has the index by time, so any other
    /// group keeps the format from before feature level 2.
    pub(super) fn head(&self) -> Numbers {
        let Self { last_id, entries_read, next_number, .. } = self;
        let read = entries_read.map_or(0, |read| read.saturating_add(1));
        let mut head = write([last_id.ms, last_id.seq, read, *next_number]);
        if self.by_time.is_some() {
            head.extend(write([1]));
        }
        head
    }

    /// The empty group with this [head](Self::head); `None` if the bytes are malformed.
    pub(super) fn from_head(text: &[u8]) -> Option<Self> {
        let ([ms, seq, entries_read, next_number], by_time) = match read::<5>(text) {
            Some([head @ .., 1]) => (head, Some(Index::default())),
            _ => (read(text)?, None),
        };
        let group = Self::new(StreamId { ms, seq }, entries_read.checked_sub(1));
        Some(Self { next_number, by_time, ..group })
    }

    /// The totals over the group and its name.
    pub(super) fn sums(&self, name: &[u8]) -> Sums {
        let head = Sums::of(word_of(name), &[Element::Text(name), Element::Text(&self.head())]);
        let consumers = self.consumers.sums();
        let pending = self.pending.sums();
        // Mix in the head, so that swapping entries between two groups changes the digest.
        let inner = consumers.digest.wrapping_mul(3).wrapping_add(pending.digest);
        // A consumer is in two trees.
        let bytes = head.bytes + 2 * consumers.bytes + pending.bytes;
        let indexed = self.pending.len() + self.by_time.as_ref().map_or(0, Index::len);
        Sums {
            bytes: GROUP_BYTES + bytes + INDEXED_BYTES * indexed as u64,
            digest: head.digest.wrapping_add(inner.wrapping_mul(head.digest | 1)),
        }
    }

    /// Number of rows of a snapshot.
    pub(super) fn rows_len(&self) -> usize {
        1 + self.consumers.len() + self.pending.len()
    }

    /// Consumers as rows of a snapshot.
    pub(super) fn consumer_rows(&self) -> Rows<'_, 2> {
        self.consumers.rows()
    }

    /// Pending entries as rows of a snapshot.
    pub(super) fn pending_rows(&self) -> Rows<'_, 2> {
        self.pending.rows()
    }

    /// Appends a consumer from a snapshot; `None` if it is invalid or out of order.
    pub(super) fn push_loaded_consumer(
        &mut self,
        number: u64,
        name: &[u8],
        times: &[u8],
    ) -> Option<()> {
        Consumer::of(number, name, times)?;
        if number >= self.next_number || !self.add_number(name, number) {
            return None;
        }
        let last = self.consumers.rows().entries(self.consumers.len().saturating_sub(1)).next();
        if last.is_some_and(|(last, _)| last >= number) {
            return None;
        }
        self.consumers.push_loaded(number, name, times)
    }

    /// Appends a pending entry from a snapshot; `None` if it is invalid or out of order.
    pub(super) fn push_loaded_pending(
        &mut self,
        ms: u64,
        seq: &[u8],
        delivery: &[u8],
    ) -> Option<()> {
        let [number] = read(seq)?;
        let parsed = Delivery::read(delivery)?;
        if parsed.consumer != NOBODY {
            self.consumer_at(parsed.consumer)?;
        }
        self.pending.push_loaded(ms, seq, delivery)?;
        self.change_indexes(StreamId { ms, seq: number }, parsed, Index::insert);
        Some(())
    }

    /// Frees one leaf; returns whether the rest may be dropped at once.
    pub(super) fn free_step(&mut self) -> bool {
        self.pending.free_step()
            && self.owned.free_step()
            && self.released.free_step()
            && self.by_time.as_mut().is_none_or(Index::free_step)
            && self.consumers.free_step()
            && self.numbers.free_step()
    }
}
