//! Merges the effects of all shards into one stream, in which each transaction is atomic (P30).
//!
//! Two-phase commit leaves several units: `Committed` with the writes of the primary shard, and in
//! each secondary shard `Prepared` and later `Finished`, which has that shard's writes.
//!
//! ```text
//! primary     a, Committed(T), b
//! secondary   x, Prepared(T), y, Finished(T), z
//! stream      a, x, y, both parts of T, b, z
//! ```
//!
//! A transaction takes the place of its commit in the primary shard. A secondary shard has its keys
//! locked from the prepare on, so its part can move forward to any position after the prepare.
//! Every shard prepares before the commit and finishes after it, so no cycle of shards waits for
//! each other.
//!
//! The meta shard has the cluster's metadata and no keys, so its units wait for no other shard. The
//! meta shard also logs the ticks, so that every node merges the same units in the same steps
//! (P38).
//!
//! The caller pushes bytes as they arrive, admits the units up to a tick, and drains them.
//!
//! A reader's start point is a `Mark` unit that one transaction has written into every backlog. A
//! shard's `place` is its position in its backlog, from which any node can resume. An `Entry` unit
//! precedes the units of each log entry. `kv/feed.rs` has the format.
//!
//! # Invariants
//! - Each unit enters the stream once, and the writes to a key keep their order.
//! - The parts of a transaction in the data shards enter the stream together.
//! - The result depends only on the units that were admitted before each drain.

use std::collections::BTreeMap;
use std::ops::Range;

use flotilla_kv::Args;
use flotilla_kv::changes::{Indexes, ShardPosition, Tick, numbers_in};
use flotilla_kv::feed::{Tag, first_unit};
use flotilla_shard::sharding::from_json;
use flotilla_shard::{META, ShardId};

use super::output::Output;

/// The encoded id of a transaction.
type Id = Vec<u8>;

/// The units that have arrived and are not in the stream yet.
#[derive(Debug, Default)]
pub(super) struct Merge {
    shards: BTreeMap<ShardId, Queue>,
    start: ReaderStart,
}

/// The point in the backlogs at which a reader has begun.
#[derive(Debug, Default)]
pub(super) struct ReaderStart {
    /// The word of the unit that the reader's first transaction has left in every backlog.
    pub(super) mark: String,
    /// The epoch of the slot map at that time.
    pub(super) epoch: u64,
}

/// One shard's effects: those that were passed on, the admitted ones, and the rest.
#[derive(Debug, Default)]
struct Queue {
    bytes: Vec<u8>,
    /// The units in `bytes` that may go into the stream.
    admitted: Range<usize>,
    /// The backlog's position of the first admitted unit. Its `early` lists this shard's parts of
    /// transactions that are in the stream already, ahead of their turn.
    place: ShardPosition,
    /// The number of each transaction's prepares among these units, before its finish.
    /// A transaction prepares again when it locks more keys.
    prepares: BTreeMap<Id, usize>,
    /// This shard's parts of transactions that other shards have committed, as ranges of `bytes`,
    /// until the commit enters the stream.
    finished: BTreeMap<Id, Range<usize>>,
}

#[expect(clippy::indexing_slicing, reason = "ranges cover units that `first_unit` has found whole")]
impl Merge {
    pub(super) fn new(
        start: ReaderStart,
        places: impl Iterator<Item = (ShardId, ShardPosition)>,
    ) -> Self {
        let queue = |(shard, place)| (shard, Queue { place, ..Queue::default() });
        Self { shards: places.map(queue).collect(), start }
    }

    /// Adds a shard's next bytes.
    pub(super) fn push(&mut self, shard: ShardId, bytes: &[u8]) {
        let queue = self.shards.entry(shard).or_default();
        queue.free_passed();
        queue.bytes.extend_from_slice(bytes);
    }

    /// Admits a shard's whole units up to the entry `end`, or else through the next tick, which
    /// is then returned. Only the meta shard has ticks.
    pub(super) fn admit(&mut self, shard: ShardId, end: u64) -> Option<Tick> {
        let queue = self.shards.get_mut(&shard)?;
        while let Some((len, tag, words)) = first_unit(&queue.bytes[queue.admitted.end..]) {
            // The first number of an `Entry` is its index in the shard's log. Later entries stay
            // out even if they have arrived: another node may not have them yet, and must get the
            // same order.
            if tag == Tag::Entry && numbers_in(words)?[0] > end {
                break;
            }
            let id = words.name()?;
            let unit = queue.admitted.end..queue.admitted.end + len;
            queue.admitted.end = unit.end;
            // The reader's copy has all effects before its start point.
            if !queue.place.has_begun {
                queue.place.has_begun = tag == Tag::Mark && is_start(words, &self.start);
                pass(&mut queue.place, len, tag, words);
                queue.admitted.start = unit.end;
                continue;
            }
            match tag {
                Tag::Tick => return from_json(id),
                // The parts of the meta shard stand alone.
                Tag::Prepared | Tag::Finished if shard == META => {}
                // A resent prepare may follow the finish, and would hold its transaction forever.
                Tag::Prepared | Tag::Finished if queue.finished.contains_key(id) => {}
                // The transaction is in the stream already, perhaps from before the reader resumed.
                Tag::Prepared | Tag::Finished if queue.place.early.contains(id) => {}
                Tag::Prepared => *queue.prepares.entry(id.to_vec()).or_default() += 1,
                Tag::Finished => _ = queue.finished.insert(id.to_vec(), unit),
                _ => {}
            }
        }
        None
    }

    /// Whether several data shards have admitted units, whose true order no backlog records.
    pub(super) fn spans_shards(&self) -> bool {
        self.shards.iter().filter(|(shard, it)| **shard != META && !it.admitted.is_empty()).count()
            > 1
    }

    /// Writes all admitted units that wait for no other shard. Returns false if a shard has
    /// admitted units, and none of them could be written.
    pub(super) fn drain(&mut self, out: &mut Output) -> bool {
        let waiting = self.shards.iter().filter(|(_, queue)| !queue.admitted.is_empty());
        let starts: Vec<_> = waiting.map(|(shard, queue)| (*shard, queue.admitted.start)).collect();
        // Each transaction may release the units after its parts.
        let mut has_committed = true;
        while has_committed {
            has_committed = false;
            for (shard, _) in &starts {
                self.shards.entry(*shard).or_default().pass_own(*shard, out);
            }
            for (shard, _) in &starts {
                has_committed |= self.pass_transaction(*shard, out);
            }
        }
        starts.iter().all(|(shard, start)| self.shards[shard].admitted.start > *start)
    }

    /// Each shard's first unit that is not in the stream, after a drain up to these entries.
    pub(super) fn shard_positions(&self, ends: &Indexes) -> BTreeMap<u32, ShardPosition> {
        let mut places = BTreeMap::new();
        for (shard, queue) in &self.shards {
            let mut place = queue.place.clone();
            // A reader that resumes must read the waiting units again. Without such units, the
            // shard's position is the start of the next entry.
            let is_drained = queue.admitted.is_empty();
            if is_drained
                && let Some(&end) = ends.get(&shard.0)
                && place.index <= end
            {
                place.index = end + 1;
                place.offset = 0;
            }
            places.insert(shard.0, place);
        }
        places
    }

    /// The bytes that have arrived and are not in the stream yet.
    pub(super) fn bytes(&self) -> usize {
        self.shards.values().map(|queue| queue.bytes.len() - queue.admitted.start).sum()
    }

    /// Writes the transaction whose commit is a shard's first unit. Returns false if there is none,
    /// or if a secondary shard is not ready.
    fn pass_transaction(&mut self, shard: ShardId, out: &mut Output) -> bool {
        let primary = &self.shards[&shard];
        let bytes = &primary.bytes[primary.admitted.clone()];
        let Some((len, Tag::Committed, words)) = first_unit(bytes) else { return false };
        let Some(id) = words.name().map(<[u8]>::to_vec) else { return false };
        let secondaries = secondaries_in(words);
        let mut parts = vec![&bytes[..len]];
        for other in &secondaries {
            // The secondary shard's part may come only with a later tick.
            let Some(secondary) = self.shards.get(other) else { return false };
            let Some(part) = secondary.finished.get(&id) else { return false };
            // A part must not overtake the writes before its prepare, which may have the same keys.
            if secondary.prepares.contains_key(&id) {
                return false;
            }
            parts.push(&secondary.bytes[part.clone()]);
        }
        out.unit(shard, primary.place.index, &parts);

        for other in secondaries {
            let secondary = self.shards.entry(other).or_default();
            secondary.finished.remove(&id);
            // The part stays in its queue and backlog, so `early` lists it as one to skip.
            let is_new = secondary.place.early.insert(id.clone());
            assert!(is_new, "each part of a transaction enters the stream once");
        }
        let primary = self.shards.entry(shard).or_default();
        primary.admitted.start += len;
        primary.place.offset += len as u64;
        true
    }
}

#[expect(clippy::indexing_slicing, reason = "ranges cover units that `first_unit` has found whole")]
impl Queue {
    /// Writes the first units, up to one that depends on another shard.
    fn pass_own(&mut self, shard: ShardId, out: &mut Output) {
        while let Some((len, tag, words)) = first_unit(&self.bytes[self.admitted.clone()]) {
            let id = || words.name().unwrap_or_default();
            let is_skipped = match tag {
                // These units have no effects.
                Tag::Entry | Tag::Mark | Tag::Tick => true,
                _ if shard == META => false,
                // A reader must never see one part of a transaction without the others.
                Tag::Committed => return,
                // Later writes may have the same keys, so they wait with this part for the commit.
                Tag::Finished if self.finished.contains_key(id()) => return,
                // The part has entered the stream with its commit.
                Tag::Finished => self.place.early.remove(id()),
                Tag::Prepared => {
                    match self.prepares.get_mut(id()) {
                        Some(count) if *count > 1 => *count -= 1,
                        _ => _ = self.prepares.remove(id()),
                    }
                    false
                }
                _ => false,
            };
            if !is_skipped {
                out.unit(shard, self.place.index, &[&self.bytes[self.admitted.start..][..len]]);
            }
            pass(&mut self.place, len, tag, words);
            self.admitted.start += len;
        }
    }

    /// Frees the passed units once they fill half of the buffer, so that copying takes linear time.
    fn free_passed(&mut self) {
        let passed = self.admitted.start;
        if passed > 0 && 2 * passed >= self.bytes.len() {
            self.bytes = self.bytes[passed..].to_vec();
            for range in self.finished.values_mut().chain([&mut self.admitted]) {
                assert!(range.start >= passed, "no unit is freed before it is in the stream");
                *range = range.start - passed..range.end - passed;
            }
        }
    }
}

/// Moves a position over a unit of `len` bytes, whose last item has this tag and these words.
fn pass(place: &mut ShardPosition, len: usize, tag: Tag, words: Args<'_>) {
    if tag == Tag::Entry
        && let Some([index, _]) = numbers_in(words)
    {
        place.index = index;
        place.offset = 0;
    }
    place.offset += len as u64;
}

/// Whether a `Mark` is the reader's own start point, or that of a later move into a shard that had
/// no keys. Such a shard lacks the reader's own start point, and the move begins its backlog.
fn is_start(words: Args<'_>, start: &ReaderStart) -> bool {
    if words.name() == Some(start.mark.as_bytes()) {
        return true;
    }
    let move_epoch: Option<u64> = words.get(1).and_then(from_json);
    move_epoch.is_some_and(|epoch| epoch > start.epoch)
}

/// The secondary shards in the last item of a commit. The parts of the meta shard stand alone.
fn secondaries_in(words: Args<'_>) -> Vec<ShardId> {
    let numbers = words.get(1).unwrap_or_default().as_chunks().0.iter();
    numbers
        .map(|number| ShardId(u32::from_le_bytes(*number)))
        .filter(|shard| *shard != META)
        .collect()
}

#[cfg(test)]
mod tests {
    use flotilla_kv::feed::push_item;

    use super::*;

    /// A merge of shards 1 and 2, whose copies have ended.
    fn merge() -> Merge {
        let places = [1, 2]
            .map(|it| (ShardId(it), ShardPosition { has_begun: true, ..ShardPosition::default() }));
        Merge::new(ReaderStart::default(), places.into_iter())
    }

    /// Adds a unit that deletes a key, and ends with this item.
    fn add(merge: &mut Merge, shard: u32, key: &str, end: Tag, words: &[&[u8]]) {
        let mut bytes = Vec::new();
        push_item(Tag::Command, 0, &[b"DEL", key.as_bytes()], &mut bytes);
        push_item(end, 0, words, &mut bytes);
        merge.push(ShardId(shard), &bytes);
        merge.admit(ShardId(shard), u64::MAX);
    }

    /// The keys of the units that enter the stream.
    fn drained(merge: &mut Merge) -> String {
        let mut out = Output::new(Some(super::super::format::CommandSet::Redis74));
        merge.drain(&mut out);
        out.bytes.into_iter().filter(u8::is_ascii_lowercase).map(char::from).collect()
    }

    #[test]
    fn passed_units_are_freed_once_they_fill_half_of_their_buffer() {
        let mut merge = merge();
        add(&mut merge, 1, "a", Tag::End, &[b""]);
        let unit_bytes = merge.bytes();
        for _ in 0..9 {
            assert_eq!(drained(&mut merge), "a");
            add(&mut merge, 1, "a", Tag::End, &[b""]);
            assert_eq!(merge.shards[&ShardId(1)].bytes.len(), unit_bytes);
        }
    }

    #[test]
    fn a_transaction_waits_for_the_writes_before_its_last_prepare() {
        let mut merge = merge();
        add(&mut merge, 2, "a", Tag::Prepared, &[b"1"]);
        add(&mut merge, 2, "b", Tag::Committed, &[b"2", b""]);
        add(&mut merge, 2, "c", Tag::Prepared, &[b"1"]);
        add(&mut merge, 2, "e", Tag::Finished, &[b"1"]);
        add(&mut merge, 1, "d", Tag::Committed, &[b"1", &2_u32.to_le_bytes()]);
        assert_eq!(drained(&mut merge), "abcde");
    }
}
