//! The slot planner: turns the ring's proposal into a map with exact shares.
//!
//! A bare ring is uneven: with 16 tokens per member, the largest of 3 members has 1.1 times its
//! share, and the largest of 64 has twice its share. The first map starts from the ring's proposal
//! and moves the fewest slots that give every shard its share. A later map starts from the previous
//! map in the same way. A slot moves at most once, and only from a shard with too many slots to one
//! with too few, so the number of moved slots is minimal. The planner picks the slots so that the
//! map keeps few ranges.
//!
//! A running cluster takes the goal of each split and merge from here too (`sharding/goal.rs`). The
//! slots of its groups of keys stay out of the plan. A shard with large groups is owed its share
//! minus its displaced slots (`sharding/placement.rs`).
//!
//! Invariants: in a map from `plan`, a shard with weight `w` of a total `W` owns `16384 × w / W`
//! slots, rounded up or down. The result depends only on the arguments, and golden tests fix it,
//! because a cluster's first map must be the same on every node.
//!
//! Differs: a later map does not consult the ring again. The ring would move as many slots but
//! fragment the map: after growing to 64 shards and shrinking to 16, the map would have 593 ranges
//! instead of 335 ranges.

use core::cmp::Reverse;
use core::iter::repeat_n;
use std::collections::BTreeMap;

use crate::{MAX_WEIGHT, META, Ring, SLOTS, ShardId, Slot, SlotMap};

/// Returns the map closest to `previous` in which each shard owns its share by weight.
///
/// A shard of weight 0 owns nothing. Shards of `previous` that are not listed lose all their slots.
/// The epoch is one above that of `previous` if any slot moves, and 1 without `previous`. If all
/// weights are 0, no slot has an owner. Panics if the meta shard is listed, a shard is listed
/// twice, or a weight is above [`MAX_WEIGHT`].
///
/// ```
/// use flotilla_shard::{ShardId, plan};
///
/// let two = plan(&[(ShardId(1), 1), (ShardId(2), 1)], None);
/// let three = plan(&[(ShardId(1), 1), (ShardId(2), 1), (ShardId(3), 1)], Some(&two));
/// let moved: u16 = two.changes(&three).iter().map(|run| run.slots()).sum();
/// assert_eq!(moved, 5461);
/// ```
pub fn plan(shards: &[(ShardId, u32)], previous: Option<&SlotMap>) -> SlotMap {
    let weights: BTreeMap<ShardId, u32> = shards.iter().copied().collect();
    assert!(weights.len() == shards.len(), "a plan lists every shard once");
    assert!(!weights.contains_key(&META), "META owns no slot");
    assert!(weights.values().all(|&weight| weight <= MAX_WEIGHT), "a weight is at most 1024");
    if weights.values().all(|&weight| weight == 0) {
        return next_map(previous, &vec![None; usize::from(SLOTS)]);
    }
    let owners = match previous {
        Some(previous) => Slot::all().map(|slot| previous.owner(slot)).collect(),
        None => proposal(&weights),
    };
    next_map(previous, &replan(&owners, &weights, &BTreeMap::new()))
}

/// The owners that give each shard its share of some slots, with the fewest changes. `owners` has
/// the present owner of each of these slots, in their order. A shard's `displaced` slots count
/// towards its share, since its groups use their room. Some weight must be above 0.
pub(crate) fn replan(
    owners: &[Option<ShardId>],
    weights: &BTreeMap<ShardId, u32>,
    displaced: &BTreeMap<ShardId, u32>,
) -> Vec<Option<ShardId>> {
    let mut draft = Draft::new(owners, weights, displaced);
    draft.settle();
    draft.owners()
}

/// The number of slots that each owner has above its share, or lacks if negative. `held` has each
/// owner's present number, and `None` stands for slots without an owner. An owner without a weight
/// has a share of 0. The surpluses add up to 0.
pub(crate) fn surpluses(
    mut held: BTreeMap<Option<ShardId>, i32>,
    weights: &BTreeMap<ShardId, u32>,
    displaced: &BTreeMap<ShardId, u32>,
) -> BTreeMap<Option<ShardId>, i32> {
    for (shard, share) in shares_beside(displaced, weights, &held) {
        *held.entry(Some(shard)).or_insert(0) -= share;
    }
    held
}

/// The map with these owners. If no slot has moved, that is `previous` with its epoch.
fn next_map(previous: Option<&SlotMap>, owners: &[Option<ShardId>]) -> SlotMap {
    let epoch = previous.map_or(1, |map| map.epoch() + 1);
    let map = SlotMap::from_owners(epoch, |slot| owners[usize::from(slot.0)]);
    match previous {
        Some(previous) if previous.ranges() == map.ranges() => previous.clone(),
        _ => map,
    }
}

/// The owner of each slot on a ring of these shards.
fn proposal(weights: &BTreeMap<ShardId, u32>) -> Vec<Option<ShardId>> {
    // Weights 10 and 20 give the same shares as 1 and 2, which need a tenth of the ranges.
    let divisor = common_divisor(weights);
    let mut ring = Ring::new();
    let names: BTreeMap<String, ShardId> =
        weights.keys().map(|&shard| (shard.to_string(), shard)).collect();
    for (name, shard) in &names {
        let weight = weights[shard] / divisor;
        if weight > 0 {
            ring.add_node(name, weight).expect("ids differ and weights are in range");
        }
    }
    let mut owners = vec![None; usize::from(SLOTS)];
    for (first, last, name) in ring.arcs() {
        owners[usize::from(first.0)..=usize::from(last.0)].fill(Some(names[name]));
    }
    owners
}

fn common_divisor(weights: &BTreeMap<ShardId, u32>) -> u32 {
    let gcd = |mut a: u32, mut b: u32| {
        while b != 0 {
            (a, b) = (b, a % b);
        }
        a
    };
    weights.values().copied().fold(0, gcd).max(1)
}

/// A map under construction: runs of slots, and each owner's surplus of slots.
struct Draft {
    /// All old and new owners, sorted. `None` stands for the owner of unassigned slots.
    owners: Vec<Option<ShardId>>,
    /// The number of slots that each owner has above its share; negative if it has too few.
    surplus: Vec<i32>,
    /// Adjacent runs have different owners. Together the runs cover all slots.
    runs: Vec<Run>,
}

/// Consecutive slots with one owner. `owner` is an index into [`Draft::owners`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Run {
    owner: usize,
    length: usize,
}

/// One step towards the shares: `length` slots at an end of run `run` go to `to`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Step {
    run: usize,
    to: usize,
    length: usize,
    /// Whether the slots come from the end of the run rather than its start.
    at_end: bool,
}

impl Draft {
    fn new(
        slots: &[Option<ShardId>],
        weights: &BTreeMap<ShardId, u32>,
        displaced: &BTreeMap<ShardId, u32>,
    ) -> Self {
        let mut held: BTreeMap<Option<ShardId>, i32> =
            weights.keys().map(|&shard| (Some(shard), 0)).collect();
        for run in slots.chunk_by(|left, right| left == right) {
            *held.entry(run[0]).or_insert(0) += run.len() as i32;
        }
        let (owners, surplus): (Vec<_>, _) =
            surpluses(held, weights, displaced).into_iter().unzip();
        let run = |chunk: &[Option<ShardId>]| Run {
            owner: owners.binary_search(&chunk[0]).expect("every owner is listed"),
            length: chunk.len(),
        };
        let runs = slots.chunk_by(|left, right| left == right).map(run).collect();
        Self { owners, surplus, runs }
    }

    /// The owner of each slot.
    fn owners(&self) -> Vec<Option<ShardId>> {
        self.runs.iter().flat_map(|run| repeat_n(self.owners[run.owner], run.length)).collect()
    }

    /// Moves slots until every shard has its share. Each step lowers a surplus and creates none, so
    /// the loop ends.
    fn settle(&mut self) {
        while let Some(step) = self.best_step() {
            self.take(step);
        }
        assert!(self.surplus.iter().all(|&surplus| surplus == 0), "every share is met");
    }

    /// The highest-ranked step, or the first of several equal ones; `None` when every share is met.
    fn best_step(&self) -> Option<Step> {
        let owners = 0..self.owners.len();
        let lacking = owners.min_by_key(|&owner| self.surplus[owner])?;
        let mut best: Option<(Rank, Step)> = None;
        for (position, run) in self.runs.iter().enumerate() {
            if self.surplus[run.owner] <= 0 {
                continue;
            }
            let left = position.checked_sub(1).map(|left| self.runs[left].owner);
            let right = self.runs.get(position + 1).map(|right| right.owner);
            // A neighbour takes slots without a new run. The owner that lacks most is the fallback.
            for (to, at_end) in [(left, false), (right, true), (Some(lacking), false)] {
                let Some(to) = to else { continue };
                let length = run.length.min(self.room(run.owner, to));
                if length == 0 {
                    continue;
                }
                // The number of neighbouring runs that the new owner has: 0, 1 or 2.
                let joined = u8::from(left == Some(to)) + u8::from(right == Some(to));
                let rank = Rank::of(joined, length == run.length, length);
                if best.is_none_or(|(highest, _)| rank > highest) {
                    best = Some((rank, Step { run: position, to, length, at_end }));
                }
            }
        }
        best.map(|(_, step)| step)
    }

    /// Carries out a step, and merges the runs that then have one owner.
    fn take(&mut self, step: Step) {
        let Step { run: position, to, length, at_end } = step;
        let from = self.runs[position];
        self.surplus[from.owner] -= length as i32;
        self.surplus[to] += length as i32;
        let rest = Run { length: from.length - length, ..from };
        let moved = Run { owner: to, length };
        let pieces = if at_end { [rest, moved] } else { [moved, rest] };
        let pieces = pieces.into_iter().filter(|piece| piece.length > 0);
        self.runs.splice(position..=position, pieces);
        self.runs.dedup_by(|next, run| {
            let same = next.owner == run.owner;
            if same {
                run.length += next.length;
            }
            same
        });
    }

    /// The number of slots that may move from `from` to `to` without either having to move any
    /// back.
    fn room(&self, from: usize, to: usize) -> usize {
        self.surplus[from].min(-self.surplus[to]).max(0) as usize
    }
}

/// Ranks a step by how well it keeps the number of runs low. Greater is better.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Rank {
    /// Splits a piece off a run, which adds a run. Longer is better.
    Cuts { length: usize },
    /// Reassigns a whole run, which keeps the number of runs. Longer is better.
    HandsOn { length: usize },
    /// Shifts a boundary, which keeps the number of runs. Longer is better.
    Shifts { length: usize },
    /// Merges a run with one or two neighbours, which removes `runs` runs. Shorter is better, since
    /// only a few slots may move.
    Joins { runs: u8, length: Reverse<usize> },
}

impl Rank {
    /// The rank of moving `length` slots next to `joined` runs of their new owner.
    fn of(joined: u8, whole: bool, length: usize) -> Self {
        match (joined, whole) {
            (0, false) => Self::Cuts { length },
            (0, true) => Self::HandsOn { length },
            (_, false) => Self::Shifts { length },
            (runs, true) => Self::Joins { runs, length: Reverse(length) },
        }
    }
}

/// The number of the `held` slots that each shard should own beside its `displaced` ones. The
/// displaced slots are shared out as if they were real, and are then deducted from their shards.
fn shares_beside(
    displaced: &BTreeMap<ShardId, u32>,
    weights: &BTreeMap<ShardId, u32>,
    held: &BTreeMap<Option<ShardId>, i32>,
) -> BTreeMap<ShardId, i32> {
    let displaced_in = |shard: ShardId| displaced.get(&shard).map_or(0, |&slots| slots as i32);
    let mut weights = weights.clone();
    loop {
        let mut load = held.clone();
        for &shard in weights.keys() {
            *load.entry(Some(shard)).or_insert(0) += displaced_in(shard);
        }
        let mut shares = shares(&weights, &load);
        for (&shard, share) in &mut shares {
            *share -= displaced_in(shard);
        }
        if shares.values().all(|&share| share >= 0) {
            return shares;
        }
        // A negative share means that the shard's groups alone exceed its part. That shard gets no
        // slot, and the others share all slots. The shares add up to the held slots, so some shard
        // always remains.
        weights.retain(|shard, _| shares[shard] >= 0);
    }
}

/// The number of the `held` slots that each shard should own.
///
/// Shares are rounded down, and the remaining slots are handed out one per shard. Shards that
/// already hold more than their share come first, so that rounding moves no slot. Ties go to the
/// largest fractional part, then to the lowest id.
fn shares(
    weights: &BTreeMap<ShardId, u32>,
    held: &BTreeMap<Option<ShardId>, i32>,
) -> BTreeMap<ShardId, i32> {
    let total: u64 = weights.values().map(|&weight| u64::from(weight)).sum();
    let slots: i32 = held.values().sum();
    let exact = |weight: u32| slots as u64 * u64::from(weight);
    let mut shares: BTreeMap<ShardId, i32> =
        weights.iter().map(|(&shard, &weight)| (shard, (exact(weight) / total) as i32)).collect();
    // The claims to a remaining slot, the best first once sorted: whether the shard holds no more
    // than its share, the fraction that it lacks of another slot (in parts of `total`), and its id.
    let mut claims: Vec<(bool, u64, ShardId)> = Vec::new();
    for (&shard, &weight) in weights {
        let cut_off = exact(weight) % total;
        if cut_off > 0 {
            let holds_more = held.get(&Some(shard)).is_some_and(|&held| held > shares[&shard]);
            claims.push((!holds_more, total - cut_off, shard));
        }
    }
    claims.sort_unstable();
    let remainder = slots - shares.values().sum::<i32>();
    for &(_, _, shard) in &claims[..remainder as usize] {
        *shares.entry(shard).or_insert(0) += 1;
    }
    shares
}

#[cfg(test)]
mod tests;
