//! A consumer group: its consumers, and the entries that they have not acknowledged.
//!
//! Consumers have numbers, so that a pending entry need not repeat a name. Consumers are indexed by
//! name and by number, pending entries by id and by consumer.

use super::StreamId;
use super::id::{Numbers, read, write};
use super::summed::{Summed, text};
use crate::values::element::Element;
use crate::values::rows::Rows;
use crate::values::tree::{Place, Tree};
use crate::values::{Sums, removal_work};

/// Approximate bytes of memory of a group without consumers.
const GROUP_BYTES: u64 = 700;

/// Approximate bytes of a pending entry in the index by consumer.
const OWNED_BYTES: u64 = 20;

/// A consumer group. Times are Unix milliseconds of the shard's clock.
#[derive(Clone, Debug, Default)]
pub(crate) struct Group {
    /// The id of the last entry that was delivered to a consumer.
    pub(crate) last_id: StreamId,
    /// The number of entries ever added up to `last_id`, if known.
    pub(crate) entries_read: Option<u64>,
    next_number: u64,
    /// Numbers of consumers by name.
    numbers: Tree<2>,
    /// Names of consumers by number, with their times.
    consumers: Summed,
    /// Pending entries by id.
    pending: Summed,
    /// The ids of pending entries by consumer number.
    owned: Tree<1>,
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
    /// The time of the last delivery.
    pub(crate) at_ms: u64,
    /// The number of deliveries.
    pub(crate) count: u64,
}

impl Delivery {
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
        let position = self.consumers.position(number, b"");
        let (word, [name, times]) = self.consumers.rows().entries(position).next()?;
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

    fn add_number(&mut self, name: &[u8], number: u64) -> bool {
        let (word, name) = (word_of(name), Element::Text(name));
        let entry = [name, Element::Integer(number as i64)];
        self.numbers.edit(Place::Key(word, name), |leaf, at, exists| {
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
        let from = |consumer| self.owned.rank(Place::Key(consumer, Element::Text(b""))).0;
        from(consumer + 1) - from(consumer)
    }

    /// The pending entries of a consumer, from an id on.
    pub(crate) fn owned(
        &self,
        consumer: u64,
        from: StreamId,
    ) -> impl Iterator<Item = (StreamId, Delivery)> {
        let from = write([from.ms, from.seq]);
        let (position, _) = self.owned.rank(Place::Key(consumer, Element::Text(&from)));
        let entries = Rows::Tree(&self.owned).entries(position);
        let own = entries.take_while(move |(word, _)| *word == consumer);
        own.filter_map(|(_, [id])| {
            let [ms, seq] = read(text(id))?;
            let id = StreamId { ms, seq };
            self.delivery(id).map(|delivery| (id, delivery))
        })
    }

    /// Records a delivery to a consumer, and moves the entry away from any previous consumer.
    pub(crate) fn deliver(&mut self, id: StreamId, delivery: Delivery) {
        let before = self.delivery(id).map(|delivery| delivery.consumer);
        self.pending.put(id.ms, &write([id.seq]), &delivery.write());
        if before != Some(delivery.consumer) {
            if let Some(consumer) = before {
                self.disown(consumer, id);
            }
            self.own(delivery.consumer, id);
        }
    }

    fn own(&mut self, consumer: u64, id: StreamId) {
        let id = write([id.ms, id.seq]);
        let entry = [Element::Text(&id)];
        self.owned.edit(Place::Key(consumer, entry[0]), |leaf, at, exists| {
            leaf.put(at, exists, Some(consumer), entry);
            (isize::from(!exists), ())
        });
    }

    fn disown(&mut self, consumer: u64, id: StreamId) {
        let id = write([id.ms, id.seq]);
        self.owned.edit(Place::Key(consumer, Element::Text(&id)), |leaf, at, exists| {
            if exists {
                leaf.remove(at);
            }
            (-isize::from(exists), ())
        });
    }

    /// Acknowledges an entry; returns whether it was pending.
    pub(crate) fn acknowledge(&mut self, id: StreamId) -> bool {
        let place = Place::Key(id.ms, Element::Text(&write([id.seq])));
        let Some(delivery) = self.pending.remove(place, Delivery::of) else { return false };
        self.disown(delivery.consumer, id);
        true
    }

    /// The cost of removing a consumer with `owned` pending entries, in entries visited.
    pub(crate) fn removal_work(&self, owned: usize) -> usize {
        removal_work(self.pending.len(), owned)
    }

    /// Removes a consumer with its pending entries, and returns the part to free.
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
            let pending = self.pending.retain(|it| Delivery::of(it).consumer != number);
            let (start, _) = self.owned.rank(Place::Key(number, Element::Text(b"")));
            let after = self.owned.split_off(start + owned);
            let gone = self.owned.split_off(start);
            let rest = Rows::Tree(&after).entries(0);
            self.owned.extend(rest.map(|(word, entry)| (Some(word), entry)));
            garbage = Some(Self { pending, owned: gone, ..Self::default() });
        }
        self.consumers.remove(Place::Key(number, Element::Text(name)), |_| {});
        self.numbers.edit(Place::Key(word_of(name), Element::Text(name)), |leaf, at, exists| {
            if exists {
                leaf.remove(at);
            }
            (-isize::from(exists), ())
        });
        garbage
    }

    pub(super) fn head(&self) -> Numbers {
        let Self { last_id, entries_read, next_number, .. } = self;
        let read = entries_read.map_or(0, |read| read.saturating_add(1));
        write([last_id.ms, last_id.seq, read, *next_number])
    }

    pub(super) fn from_head(text: &[u8]) -> Option<Self> {
        let [ms, seq, entries_read, next_number] = read(text)?;
        let group = Self::new(StreamId { ms, seq }, entries_read.checked_sub(1));
        Some(Self { next_number, ..group })
    }

    /// The totals over the group and its name.
    pub(super) fn sums(&self, name: &[u8]) -> Sums {
        let head = Sums::of(word_of(name), &[Element::Text(name), Element::Text(&self.head())]);
        let (consumers, pending) = (self.consumers.sums(), self.pending.sums());
        // Mix in the head, so that swapping entries between two groups changes the digest.
        let inner = consumers.digest.wrapping_mul(3).wrapping_add(pending.digest);
        let bytes = head.bytes + 2 * consumers.bytes + pending.bytes;
        Sums {
            bytes: GROUP_BYTES + bytes + OWNED_BYTES * self.pending.len() as u64,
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
        let ([number], Delivery { consumer, .. }) = (read(seq)?, Delivery::read(delivery)?);
        self.consumer_at(consumer)?;
        self.pending.push_loaded(ms, seq, delivery)?;
        self.own(consumer, StreamId { ms, seq: number });
        Some(())
    }

    /// Frees one leaf; returns whether the rest may be dropped at once.
    pub(super) fn free_step(&mut self) -> bool {
        self.pending.free_step()
            && self.owned.free_step()
            && self.consumers.free_step()
            && self.numbers.free_step()
    }
}
