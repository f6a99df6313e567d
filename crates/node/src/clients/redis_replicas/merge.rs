//! Merges the effects of all shards into one stream, with each transaction in one unit.
//!
//! A transaction takes the place of its commit in the primary. A secondary applies its part later,
//! but has its keys locked since it prepared. So that part can move forward to any place after the
//! prepare. Every shard prepares before the commit and finishes after it, so no cycle of shards
//! waits for each other.
//!
//! The result depends only on the units that were admitted before each drain.

use std::collections::BTreeMap;
use std::ops::Range;

use flotilla_kv::Args;
use flotilla_kv::changes::{Indexes, Place, Tick, numbers_in};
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
    /// The reader's mark, and the epoch of the slot map there.
    start: (String, u64),
}

#[derive(Debug, Default)]
struct Queue {
    bytes: Vec<u8>,
    /// The units that may go into the stream; `place` is that of the first.
    admitted: Range<usize>,
    place: Place,
    /// The number of each transaction's prepares among these units, before its finish.
    prepares: BTreeMap<Id, usize>,
    /// This shard's parts of transactions that other shards have committed.
    finished: BTreeMap<Id, Range<usize>>,
}

#[expect(clippy::indexing_slicing, reason = "ranges cover units that `first_unit` has found whole")]
impl Merge {
    pub(super) fn new(
        start: (String, u64),
        places: impl Iterator<Item = (ShardId, Place)>,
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

    /// Admits a shard's whole units up to the entry `end`, or else through the next tick.
    pub(super) fn admit(&mut self, shard: ShardId, end: u64) -> Option<Tick> {
        let queue = self.shards.get_mut(&shard)?;
        while let Some((len, tag, words)) = first_unit(&queue.bytes[queue.admitted.end..]) {
            // Another node may not have read further, and must get the same order.
            if tag == Tag::Entry && numbers_in(words)?[0] > end {
                break;
            }
            let (unit, id) = (queue.admitted.end..queue.admitted.end + len, words.name()?);
            queue.admitted.end = unit.end;
            // The reader's copy has all effects before its mark.
            if !queue.place.has_begun {
                queue.place.has_begun = tag == Tag::Mark && is_start(words, &self.start);
                pass(&mut queue.place, len, tag, words);
                queue.admitted.start = unit.end;
                continue;
            }
            match tag {
                Tag::Tick => return from_json(id),
                // A copy of a prepare may follow the finish.
                Tag::Prepared | Tag::Finished
                    if shard == META
                        || queue.finished.contains_key(id)
                        || queue.place.early.contains(id) => {}
                Tag::Prepared => *queue.prepares.entry(id.to_vec()).or_default() += 1,
                Tag::Finished => _ = queue.finished.insert(id.to_vec(), unit),
                _ => {}
            }
        }
        None
    }

    /// Writes all admitted units that wait for no other shard. Returns whether each shard with such
    /// units has advanced.
    pub(super) fn drain(&mut self, out: &mut Output) -> bool {
        let waiting = self.shards.iter().filter(|(_, queue)| !queue.admitted.is_empty());
        let starts: Vec<_> = waiting.map(|(shard, it)| (*shard, it.admitted.start)).collect();
        let mut has_committed = true;
        while std::mem::take(&mut has_committed) {
            for (shard, _) in &starts {
                self.shards.entry(*shard).or_default().pass_own(*shard, out);
            }
            for (shard, _) in &starts {
                has_committed |= self.pass_transaction(*shard, out).is_some();
            }
        }
        starts.iter().all(|(shard, start)| self.shards[shard].admitted.start > *start)
    }

    /// The places after a drain with these ends.
    pub(super) fn places(&self, ends: &Indexes) -> BTreeMap<u32, Place> {
        let place = |(shard, queue): (&ShardId, &Queue)| {
            let next = ends.get(&shard.0).map(|end| end + 1).filter(|_| queue.admitted.is_empty());
            let place = queue.place.clone();
            let next = next.filter(|index| *index > place.index);
            (shard.0, next.map_or(place.clone(), |index| Place { index, offset: 0, ..place }))
        };
        self.shards.iter().map(place).collect()
    }

    /// The size of the waiting items.
    pub(super) fn bytes(&self) -> usize {
        self.shards.values().map(|queue| queue.bytes.len() - queue.admitted.start).sum()
    }

    /// Writes a shard's first unit with the other parts of its transaction, if all are ready.
    fn pass_transaction(&mut self, shard: ShardId, out: &mut Output) -> Option<()> {
        let queue = &self.shards[&shard];
        let bytes = &queue.bytes[queue.admitted.clone()];
        let (len, _, words) = first_unit(bytes).filter(|(_, tag, _)| *tag == Tag::Committed)?;
        let (id, others) = (words.name()?.to_vec(), others_in(words));
        let mut parts = vec![&bytes[..len]];
        for other in &others {
            let it = self.shards.get(other)?;
            // A part must not overtake the writes before its prepare, which may have the same keys.
            let part = it.finished.get(&id).filter(|_| !it.prepares.contains_key(&id))?;
            parts.push(&it.bytes[part.clone()]);
        }
        out.unit((shard, queue.place.index), &parts);
        for other in others {
            let it = self.shards.get_mut(&other)?;
            it.finished.remove(&id);
            let is_new = it.place.early.insert(id.clone());
            assert!(is_new, "each part of a transaction enters the stream once");
        }
        let queue = self.shards.get_mut(&shard)?;
        queue.admitted.start += len;
        queue.place.offset += len as u64;
        Some(())
    }
}

#[expect(clippy::indexing_slicing, reason = "ranges cover units that `first_unit` has found whole")]
impl Queue {
    /// Writes the first units, up to one that depends on another shard.
    fn pass_own(&mut self, shard: ShardId, out: &mut Output) {
        while let Some((len, tag, words)) = first_unit(&self.bytes[self.admitted.clone()]) {
            let id = || words.name().unwrap_or_default();
            let is_written = match tag {
                Tag::Entry | Tag::Mark | Tag::Tick => true,
                _ if shard == META => false,
                // A reader must never see one part of a transaction without the others.
                Tag::Committed => return,
                Tag::Finished if self.finished.contains_key(id()) => return,
                Tag::Finished => self.place.early.remove(id()),
                Tag::Prepared => {
                    let rest = self.prepares.remove_entry(id()).filter(|(_, count)| *count > 1);
                    self.prepares.extend(rest.map(|(id, count)| (id, count - 1)));
                    false
                }
                _ => false,
            };
            if !is_written {
                out.unit((shard, self.place.index), &[&self.bytes[self.admitted.start..][..len]]);
            }
            pass(&mut self.place, len, tag, words);
            self.admitted.start += len;
        }
    }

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

/// Moves a place over a unit.
fn pass(place: &mut Place, len: usize, tag: Tag, words: Args<'_>) {
    if tag == Tag::Entry
        && let Some([index, _]) = numbers_in(words)
    {
        (place.index, place.offset) = (index, 0);
    }
    place.offset += len as u64;
}

/// Whether a mark is the reader's own, or that of a later move into a shard that had no keys.
fn is_start(words: Args<'_>, (mark, epoch): &(String, u64)) -> bool {
    words.name() == Some(mark.as_bytes()) || words.get(1).and_then(from_json) > Some(*epoch)
}

/// The secondaries in the last item of a commit. The parts of shard 0 stand alone.
fn others_in(words: Args<'_>) -> Vec<ShardId> {
    let numbers = words.get(1).unwrap_or_default().as_chunks().0.iter();
    numbers.map(|number| ShardId(u32::from_le_bytes(*number))).filter(|it| *it != META).collect()
}

#[cfg(test)]
mod tests {
    use flotilla_kv::feed::push_item;

    use super::*;

    /// A merge of shards 1 and 2, whose copies have ended.
    fn merge() -> Merge {
        let places = [1, 2].map(|it| (ShardId(it), Place { has_begun: true, ..Place::default() }));
        Merge::new(Default::default(), places.into_iter())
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
        let mut out = Output::new(Some(flotilla_kv::Server::Redis8));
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
