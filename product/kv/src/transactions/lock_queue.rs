//! The lock queue: transactions that hold key locks, and commands that wait for them (P16).
//!
//! Command groups (`machine/groups.rs`) take numbered *places* in log order. A waiting group may
//! run as soon as no earlier place needs one of its keys. A transaction that holds locks keeps its
//! place until the transaction ends; other groups leave the queue when they are executed. So access
//! to each key is first come, first served, and all locks are exclusive. A group that could run is
//! *deferred* if it must wait for the next entry, as a script does when its entry's budget is
//! spent.
//!
//! | state of a place | `State` | also in | ends when |
//! |---|---|---|---|
//! | blocked | `Waits` | `waiting` | a removal makes the place a candidate |
//! | candidate | `Waits` | `waiting`, `candidates` | `next_runnable` finds the place runnable, or still blocked |
//! | deferred | `Waits` | `waiting`, `deferred` | the next entry with a timestamp makes the place a candidate |
//! | holder | `Holds` | | the transaction ends, or sends its next request |
//!
//! A waiter may also be removed in any state: by its transaction's abort, by back pressure, by the
//! verdict on a long script, or because its origin has given the group up.
//!
//! The queue is replicated state, and only stores: `machine/groups.rs` decides when a group enters
//! and leaves. The queue exists only while a cross-shard transaction holds locks in this shard, or
//! a group is deferred.
//!
//! Keys are identified by slot and hash, whatever their database; a collision causes a needless
//! wait.
//!
//! # Invariants
//! - `by_key` and `whole` index the places by the locks they need, `waiting` indexes the waiting
//!   places, and `by_transaction` the places of transactions.
//! - A holder is the first place of each of its keys. A place gains further keys only if `is_taken`
//!   is false for them.
//! - Between entries `candidates` is empty, and every waiter outside `deferred` has a lock
//!   conflict. So a snapshot needs neither set.
//!
//! # Encoding
//! Integers are little-endian. The number of places (8 bytes) comes first, and then for each place:
//!
//! | bytes | field |
//! |---|---|
//! | 8 + 8 + 8 | its number, 1 if it locks the whole shard, number of keys |
//! | per key: 2 + 8 | slot, hash |
//! | 1 | 0: waits; 1: waits, for a transaction; 2: holds; 3: holds, with a feature level |
//! | for 1 to 3: 20 | the transaction's id |
//! | for 2 and 3: 4 + 8 + 16 + 8 | the primary shard; the clock, random seed and clock offset of the prepare |
//! | for 3: 1 | the feature level of the prepare, which is 5 or more |
//! | 8 + … | length of the group, the group as a batch |

use std::collections::{BTreeMap, BTreeSet};

use foldhash::fast::FixedState;
use hashbrown::hash_map::{Entry, HashMap};
use smallvec::SmallVec;

use super::{OpenTransaction, TransactionId, TransactionRole};
use crate::args::{Malformed, Reader};
use crate::entry::{Chunk, ChunkHead, Origin};
use crate::keyspace::LockedKey;

/// The locks that a group of commands needs.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct LockSet {
    /// These keys, in ascending order.
    keys: Vec<LockedKey>,
    /// All keys of the shard.
    pub(crate) whole: bool,
}

impl LockSet {
    /// The locks on these keys, which may repeat, and perhaps on the whole shard.
    pub(crate) fn new(mut keys: Vec<LockedKey>, whole: bool) -> Self {
        keys.sort_unstable();
        keys.dedup();
        Self { keys, whole }
    }

    /// The keys, in ascending order.
    pub(crate) fn keys(&self) -> &[LockedKey] {
        &self.keys
    }

    /// Whether a key is among the keys.
    pub(crate) fn has(&self, key: LockedKey) -> bool {
        self.keys.binary_search(&key).is_ok()
    }

    /// Adds a key.
    pub(crate) fn add(&mut self, key: LockedKey) {
        if let Err(at) = self.keys.binary_search(&key) {
            self.keys.insert(at, key);
        }
    }

    /// Adds keys, which may repeat.
    pub(crate) fn extend(&mut self, keys: impl Iterator<Item = LockedKey>) {
        self.keys.extend(keys);
        *self = Self::new(std::mem::take(&mut self.keys), self.whole);
    }
}

/// The numbers of the places that need one lock, in ascending order. Most locks have one.
#[derive(Clone, Debug, Default)]
struct Queue(SmallVec<u64, 2>);

impl Queue {
    fn first(&self) -> Option<u64> {
        self.0.first().copied()
    }

    fn insert(&mut self, number: u64) {
        self.0.insert(self.0.partition_point(|it| *it < number), number);
    }

    fn remove(&mut self, number: u64) {
        if let Ok(at) = self.0.binary_search(&number) {
            self.0.remove(at);
        }
    }
}

/// The inputs of a command besides its keys: a command that is executed again with the same context
/// has the same result.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ReplayContext {
    /// The shard's clock.
    pub(crate) now_ms: u64,
    /// The seed of random choices: an entry's index, and the number of earlier draws in that entry.
    pub(crate) seed: (u64, u64),
    /// Milliseconds by which the shard's clock is ahead of the wall clock.
    pub(crate) ahead_ms: u64,
}

/// A prepared transaction, which holds its locks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Prepared {
    /// The transaction's id.
    pub(crate) id: TransactionId,
    /// The primary shard, which decides the transaction.
    pub(crate) primary: u32,
    /// The context in which the replies were computed.
    pub(crate) context: ReplayContext,
    /// The feature level at which the replies were computed. `None` below level 5, whose format
    /// lacks this field, and for a holder without commands.
    pub(crate) level: Option<u8>,
}

/// The reason why a group is in the lock queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum State {
    /// Waits for locks, or for the next entry. If the group is a request of a transaction, and that
    /// transaction ends meanwhile, the group never runs.
    Waits(Option<TransactionId>),
    /// Holds locks until its transaction ends.
    Holds(Prepared),
}

/// The content of a place.
#[derive(Clone, Debug)]
pub(crate) struct QueuedGroup {
    pub(crate) locks: LockSet,
    pub(crate) state: State,
    /// The joined commands, encoded as a batch.
    pub(crate) group: Vec<u8>,
}

/// The lock queue: all places, by number.
#[derive(Clone, Debug, Default)]
pub(crate) struct LockQueue {
    places: BTreeMap<u64, QueuedGroup>,
    /// Never iterated, so its order has no effect.
    by_key: HashMap<LockedKey, Queue, FixedState>,
    /// The places that need the whole shard.
    whole: Queue,
    /// The places of transactions, whether they hold locks or wait.
    by_transaction: BTreeMap<TransactionId, u64>,
    /// The waiting places, by origin and sequence number of their last command.
    waiting: BTreeMap<(Origin, u64), u64>,
    /// Places that may have become *runnable*: waiting, and without a lock conflict.
    candidates: BTreeSet<u64>,
    /// Runnable places deferred to the next entry, because this entry's script budget is used up.
    deferred: BTreeSet<u64>,
}

/// The range of place numbers reserved for one log entry. So the places of a later entry have
/// higher numbers even after the queue was empty, and a number tells its entry.
const PLACES_PER_ENTRY: u64 = 1 << 24;

impl LockQueue {
    /// Whether a place ahead of `before` conflicts with these locks. An empty set of locks
    /// conflicts with nothing, not even with a lock on the whole shard.
    pub(crate) fn has_lock_conflict(&self, locks: &LockSet, before: u64) -> bool {
        let has_one = |places: &Queue| places.first().is_some_and(|it| it < before);
        let has_any = || self.places.first_key_value().is_some_and(|(first, _)| *first < before);
        (locks.whole && has_any())
            || ((locks.whole || !locks.keys.is_empty()) && has_one(&self.whole))
            || locks.keys.iter().any(|key| self.by_key.get(key).is_some_and(has_one))
    }

    /// The places of the transactions for which a new group with these locks would wait, directly
    /// or behind other waiters. May have further ones.
    pub(crate) fn transactions_before(
        &self,
        locks: &LockSet,
    ) -> impl Iterator<Item = (TransactionId, &QueuedGroup)> {
        let queues = locks.keys.iter().filter_map(|key| self.by_key.get(key)).chain([&self.whole]);
        let conflicting: BTreeSet<u64> = queues.flat_map(|it| it.0.iter().copied()).collect();
        let is_command =
            |it: &u64| self.place(*it).is_some_and(|it| it.state == State::Waits(None));
        // A waiting command may in turn wait for any transaction.
        let is_any = locks.whole || conflicting.iter().any(is_command);
        let ahead =
            self.by_transaction.iter().filter(move |it| is_any || conflicting.contains(it.1));
        ahead.filter_map(|(id, number)| Some((*id, self.place(*number)?)))
    }

    /// The number of the next place, in the entry at `index`.
    pub(crate) fn next(&self, index: u64) -> u64 {
        let last = self.places.last_key_value().map_or(0, |(last, _)| last + 1);
        last.max(Self::first_place(index))
    }

    /// The first place of the entry at `index` in an empty queue.
    pub(crate) fn first_place(index: u64) -> u64 {
        index * PLACES_PER_ENTRY
    }

    /// Adds a place to the queue. Its number comes from `next`, or from a place that was just
    /// removed. The caller has checked that a holder has no lock conflict, and that a waiter has
    /// one. A waiter without a conflict must go through `defer`, since only a removal wakes other
    /// waiters.
    pub(crate) fn add(&mut self, number: u64, place: QueuedGroup) {
        match place.state {
            State::Waits(id) => {
                self.waiting.insert(waiter_of(&place.group), number);
                if let Some(id) = id {
                    self.by_transaction.insert(id, number);
                }
            }
            State::Holds(held) => _ = self.by_transaction.insert(held.id, number),
        }
        for key in &place.locks.keys {
            self.by_key.entry(*key).or_default().insert(number);
        }
        if place.locks.whole {
            self.whole.insert(number);
        }
        let replaced = self.places.insert(number, place);
        // The replaced group would lose its locks and never be answered.
        assert!(replaced.is_none(), "a place has one group");
    }

    /// Removes a place, and returns it if it exists. The places that may have waited for it become
    /// candidates for `next_runnable`.
    pub(crate) fn remove(&mut self, number: u64) -> Option<QueuedGroup> {
        let place = self.places.remove(&number)?;
        self.deferred.remove(&number);
        match place.state {
            State::Waits(id) => {
                self.waiting.remove(&waiter_of(&place.group));
                if let Some(id) = id {
                    self.by_transaction.remove(&id);
                }
            }
            State::Holds(held) => _ = self.by_transaction.remove(&held.id),
        }
        self.whole.remove(number);
        for key in &place.locks.keys {
            if let Entry::Occupied(mut places) = self.by_key.entry(*key) {
                places.get_mut().remove(number);
                // Locks are exclusive, so only the key's new first place can have become runnable.
                match places.get().first() {
                    Some(next) => _ = self.candidates.insert(next),
                    None => _ = places.remove(),
                }
            }
        }
        // Any place may have waited for a lock on the whole shard. A place that needs the whole
        // shard may have waited for any other.
        if place.locks.whole {
            self.candidates.extend(self.places.keys());
        } else {
            self.candidates.extend(self.whole.first());
        }
        Some(place)
    }

    /// The first candidate that waits and has no lock conflict. The caller must remove or defer
    /// that place, since no later call returns it.
    pub(crate) fn next_runnable(&mut self) -> Option<u64> {
        while let Some(number) = self.candidates.pop_first() {
            // A candidate may be gone, hold its locks, or still be blocked by another place. A
            // blocked one is forgotten here, and the removal of that other place makes it a
            // candidate again.
            if let Some(place) = self.places.get(&number)
                && matches!(place.state, State::Waits(_))
                && !self.has_lock_conflict(&place.locks, number)
            {
                return Some(number);
            }
        }
        None
    }

    /// Whether a place ahead of `before` needs this key, or any transaction holds it.
    pub(crate) fn is_taken(&self, key: LockedKey, before: u64) -> bool {
        // A running script or a transaction may add a key to its older place. A later place may
        // have been prepared with that key meanwhile, and a holder can't give the key up.
        let is_taken = |places: &Queue| places.0.iter().any(|it| *it < before || self.holds(*it));
        is_taken(&self.whole) || self.by_key.get(&key).is_some_and(is_taken)
    }

    /// Whether any place is ahead of `before`, or holds any lock.
    pub(crate) fn is_any_taken(&self, before: u64) -> bool {
        self.places.keys().any(|it| *it < before || self.holds(*it))
    }

    /// Adds a runnable place, deferred to the next entry.
    pub(crate) fn defer(&mut self, number: u64, place: QueuedGroup) {
        assert!(matches!(place.state, State::Waits(_)), "only a waiting group is deferred");
        self.add(number, place);
        self.deferred.insert(number);
    }

    /// Whether any place is deferred to the next entry.
    pub(crate) fn has_deferred(&self) -> bool {
        !self.deferred.is_empty()
    }

    /// The deferred places that have no lock conflict, with their numbers. A deferred place gets
    /// one if an earlier transaction adds one of its keys.
    pub(crate) fn deferred(&self) -> impl Iterator<Item = (u64, &QueuedGroup)> {
        let places = self.deferred.iter().filter_map(|it| Some((*it, self.place(*it)?)));
        places.filter(|(number, place)| !self.has_lock_conflict(&place.locks, *number))
    }

    /// The place with this number.
    pub(crate) fn place(&self, number: u64) -> Option<&QueuedGroup> {
        self.places.get(&number)
    }

    /// The index of the entry that has added the place with this number.
    pub(crate) fn index_of(number: u64) -> u64 {
        number / PLACES_PER_ENTRY
    }

    /// Defers all places that have become runnable.
    pub(crate) fn defer_runnable(&mut self) {
        while let Some(number) = self.next_runnable() {
            self.deferred.insert(number);
        }
    }

    /// Wakes the deferred places at the start of an entry; returns whether there were any.
    pub(crate) fn wake_deferred(&mut self) -> bool {
        // A snapshot stores neither set, and `read` defers every waiter without a conflict. So a
        // candidate that is left over would be deferred on a restored replica, and not on this one.
        assert!(self.candidates.is_empty(), "each entry runs or defers all groups that it frees");
        let is_waited_for = self.has_deferred();
        self.candidates.append(&mut self.deferred);
        is_waited_for
    }

    /// The number of the first waiting place.
    pub(crate) fn first_waiter(&self) -> Option<u64> {
        self.places.iter().find(|(_, it)| matches!(it.state, State::Waits(_))).map(|it| *it.0)
    }

    /// Whether the group that ends with this origin's sequence number is waiting.
    pub(crate) fn has_waiting(&self, origin: Origin, seq: u64) -> bool {
        self.waiting.contains_key(&(origin, seq))
    }

    /// The numbers of an origin's waiting places.
    pub(crate) fn waiting_of(&self, origin: Origin) -> impl Iterator<Item = u64> {
        self.waiting.range((origin, 0)..=(origin, u64::MAX)).map(|(_, number)| *number)
    }

    /// Removes the waiting groups that their origin has given up. A batch that begins a queue epoch
    /// lists all commands that still await a reply.
    pub(crate) fn remove_abandoned(&mut self, head: &ChunkHead) {
        let Some(open) = &head.unsettled else { return };
        let origin = head.origin;
        let own = self.waiting.range((origin, 0)..=(origin, u64::MAX));
        let abandoned = own.filter(|((_, seq), number)| {
            let group = self.places.get(number).map(|place| Chunk::validated(&place.group));
            // The list is from the start of its epoch, and says nothing about that epoch's groups.
            let is_earlier = group.is_some_and(|group| group.head().epoch < head.epoch);
            is_earlier && open.binary_search(seq).is_err()
        });
        for number in abandoned.map(|(_, number)| *number).collect::<Vec<_>>() {
            self.remove(number);
        }
    }

    /// The place of a transaction.
    pub(crate) fn place_of(&self, id: TransactionId) -> Option<u64> {
        self.by_transaction.get(&id).copied()
    }

    /// The encoded group of a transaction that waits for its locks.
    pub(crate) fn waiting_group(&self, id: TransactionId) -> Option<&[u8]> {
        let place = self.places.get(&self.place_of(id)?)?;
        matches!(place.state, State::Waits(_)).then_some(&place.group)
    }

    /// Whether a place holds its locks.
    pub(crate) fn holds(&self, number: u64) -> bool {
        self.places.get(&number).is_some_and(|place| matches!(place.state, State::Holds(_)))
    }

    /// The index and the clock (milliseconds) of the entry that prepared the transaction which
    /// holds this key; `None` if none does. The prepare's random seed begins with that index.
    pub(crate) fn held_since(&self, key: LockedKey) -> Option<(u64, u64)> {
        let first = [Some(&self.whole), self.by_key.get(&key)].into_iter().flatten();
        first.filter_map(Queue::first).find_map(|number| match &self.places.get(&number)?.state {
            State::Holds(Prepared { context, .. }) => Some((context.seed.0, context.now_ms)),
            State::Waits(_) => None,
        })
    }

    /// Whether a transaction holds a lock on this key, or on the whole shard.
    /// A holder is the first place of each of its keys, so only the first place is examined.
    pub(crate) fn is_held(&self, key: LockedKey) -> bool {
        if self.is_held_whole() {
            return true;
        }
        let first = self.by_key.get(&key).and_then(Queue::first);
        first.is_some_and(|first| self.holds(first))
    }

    /// Whether a transaction holds a lock on the whole shard.
    pub(crate) fn is_held_whole(&self) -> bool {
        self.whole.first().is_some_and(|first| self.holds(first))
    }

    /// The transactions that hold locks.
    pub(crate) fn held(&self) -> impl Iterator<Item = OpenTransaction> {
        self.prepared().map(|(Prepared { id, primary, context, .. }, _)| OpenTransaction {
            id,
            since_ms: context.now_ms,
            role: TransactionRole::Prepared(primary),
        })
    }

    /// The transactions that hold locks, each with its encoded group.
    pub(crate) fn prepared(&self) -> impl Iterator<Item = (Prepared, &[u8])> {
        self.places.values().filter_map(|place| match place.state {
            State::Waits(_) => None,
            State::Holds(prepared) => Some((prepared, place.group.as_slice())),
        })
    }

    /// The transactions that hold locks or wait for them.
    pub(crate) fn transactions(&self) -> impl Iterator<Item = TransactionId> {
        self.by_transaction.keys().copied()
    }

    /// The encoded groups of all places.
    pub(crate) fn groups(&self) -> impl Iterator<Item = &[u8]> {
        self.places.values().map(|place| place.group.as_slice())
    }

    /// Whether the queue is empty.
    pub(crate) fn is_empty(&self) -> bool {
        self.places.is_empty()
    }

    /// Panics unless each waiting group has a lock conflict, or is deferred.
    pub(crate) fn check_invariants(&self) {
        for (number, place) in &self.places {
            let has_reason = self.holds(*number)
                || self.deferred.contains(number)
                || self.has_lock_conflict(&place.locks, *number);
            assert!(has_reason, "a group waits only for a lock or for the next entry");
        }
    }

    /// Encodes the queue for a snapshot.
    pub(crate) fn write_to(&self, out: &mut Vec<u8>) {
        put(out, &[self.places.len() as u64]);
        for (number, place) in &self.places {
            let locks = &place.locks;
            put(out, &[*number, u64::from(locks.whole), locks.keys.len() as u64]);
            for (slot, hash) in &locks.keys {
                out.extend_from_slice(&slot.to_le_bytes());
                put(out, &[*hash]);
            }
            match place.state {
                State::Waits(None) => out.push(0),
                State::Waits(Some(id)) => {
                    out.push(1);
                    id.write_to(out);
                }
                State::Holds(Prepared { id, primary, context, level }) => {
                    out.push(if level.is_some() { 3 } else { 2 });
                    id.write_to(out);
                    out.extend_from_slice(&primary.to_le_bytes());
                    put(out, &[context.now_ms, context.seed.0, context.seed.1, context.ahead_ms]);
                    out.extend(level);
                }
            }
            put(out, &[place.group.len() as u64]);
            out.extend_from_slice(&place.group);
        }
    }

    /// Decodes the result of `write_to`, and rebuilds the indexes.
    pub(crate) fn read(reader: &mut Reader<'_>) -> Result<Self, Malformed> {
        let mut lock_queue = Self::default();
        for _ in 0..reader.u64("number of places")? {
            let number = reader.u64("place")?;
            if lock_queue.places.contains_key(&number) {
                return Err(Malformed::new("snapshot: duplicate place"));
            }
            let mut locks = LockSet { whole: reader.u64("whole shard")? > 0, ..LockSet::default() };
            for _ in 0..reader.u64("number of keys")? {
                locks.add((reader.u16("slot of a key")?, reader.u64("hash of a key")?));
            }
            let state = match reader.u8("state of a place")? {
                0 => State::Waits(None),
                1 => State::Waits(Some(TransactionId::read(reader)?)),
                kind @ (2 | 3) => State::Holds(Prepared {
                    id: TransactionId::read(reader)?,
                    primary: reader.u32("primary shard of a transaction")?,
                    context: ReplayContext {
                        now_ms: reader.u64("time of a transaction")?,
                        seed: (reader.u64("entry")?, reader.u64("draws")?),
                        ahead_ms: reader.u64("clock offset")?,
                    },
                    level: if kind == 3 { Some(reader.u8("feature level")?) } else { None },
                }),
                _ => return Err(Malformed::new("state of a place")),
            };
            let length = reader.u64("length of a group")?;
            let length = usize::try_from(length).map_err(|_| Malformed::new("group"))?;
            let group = reader.take(length, "group")?.to_vec();
            Chunk::parse(&group)?;
            lock_queue.add(number, QueuedGroup { locks, state, group });
        }
        // A snapshot is taken between entries, when a waiter without a conflict is deferred.
        let places = lock_queue.places.iter();
        let deferred = places.filter(|(number, place)| {
            matches!(place.state, State::Waits(_))
                && !lock_queue.has_lock_conflict(&place.locks, **number)
        });
        // A deferred place that has gained a conflict since is restored as blocked. That makes no
        // difference: its next wake would only have found the conflict.
        lock_queue.deferred = deferred.map(|(number, _)| *number).collect();
        Ok(lock_queue)
    }
}

fn put(out: &mut Vec<u8>, numbers: &[u64]) {
    out.extend(numbers.iter().flat_map(|number| number.to_le_bytes()));
}

/// The origin of an encoded group, and the sequence number of its last command.
fn waiter_of(group: &[u8]) -> (Origin, u64) {
    let chunk = Chunk::validated(group);
    (chunk.head().origin, chunk.commands().last().map_or(0, |command| command.seq))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::entry::ChunkWriter;

    #[test]
    fn a_deferred_group_is_still_deferred_after_a_snapshot() {
        let origin = Origin { node: 1, incarnation: 1, nonce: 1, lane: 0 };
        let head = ChunkHead { origin, epoch: 1, acked: 0, floor: 0, unsettled: None };
        let mut group = ChunkWriter::begin(&head);
        let args = crate::ArgsBuf::from_slices(&[b"INCR", b"k"]);
        group.push(1, flotilla_shard::slot_of(b"k").0, 0, false, args.as_args());
        let (locks, state) = (LockSet::new(vec![(0, 7)], false), State::Waits(None));
        let (mut lock_queue, mut bytes) = (LockQueue::default(), Vec::new());
        lock_queue.defer(5, QueuedGroup { locks, state, group: group.finish() });
        lock_queue.write_to(&mut bytes);
        let mut loaded = LockQueue::read(&mut Reader::new(&bytes)).expect("it was just written");
        assert!(loaded.wake_deferred());
        assert_eq!(loaded.next_runnable(), Some(5));
    }
}
