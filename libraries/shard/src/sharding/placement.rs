//! Spreads groups over the shards by their bytes, their calls and their number, and lets slots make
//! room for them.
//!
//! `sizes.rs` calls this after each measurement, on the leader of the meta shard. This file only
//! chooses each group's shard, and `moves.rs` then moves the keys.
//!
//! Bytes, calls and number are the three *measures*, in the order of their priority. A *gap* is the
//! difference between two shards in one measure. A group moves only to close a gap beyond a
//! tolerance, and never opens one in an earlier measure. So moves end under a steady load. A group
//! of the operator never moves by itself, unless its shard is merged away.
//!
//! A shard with large groups gives up some slots, its *displaced* ones. This file chooses their
//! number, and `goal.rs` the slots.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use super::sizes::{LARGE_BYTES, SMALL_BYTES};
use super::{GroupReason, Sharding, Sizes};
use crate::{SLOTS, ShardId};

/// A smaller gap of calls per second moves no group.
const CALLS_MIN: u64 = 200;
/// A group that would close less than one part in this many of a gap is not worth a move.
const GAP_PARTS: u64 = 256;

/// Bytes, calls per second, and the number of groups.
type Weight = [u64; 3];
/// The positions in a [`Weight`].
const BYTES: usize = 0;
const CALLS: usize = 1;

/// The weight of each shard's groups. Lists exactly the shards that are to share the keys.
#[derive(Debug)]
struct Scales(BTreeMap<ShardId, Weight>);

impl Scales {
    /// Moves a group's weight to `to`. Without `from`, the group is counted for the first time.
    fn shift(&mut self, weight: Weight, from: Option<ShardId>, to: ShardId) {
        for (at, part) in weight.into_iter().enumerate() {
            if let Some(from) = from {
                self.0.entry(from).and_modify(|sum| sum[at] -= part);
            }
            self.0.entry(to).and_modify(|sum| sum[at] += part);
        }
    }

    /// The lightest shard to which a group of this weight should move from `from`, for the sake of
    /// one measure; `None` if the group should stay.
    fn better_shard(
        &self,
        (from, weight): (ShardId, Weight),
        measure: usize,
        tolerance: Weight,
    ) -> Option<ShardId> {
        let own = self.0[&from];
        let helps = |(_, other): &(&ShardId, &Weight)| {
            let gap = own[measure].saturating_sub(other[measure]);
            // Whether the move would bring the gap of an earlier measure near its tolerance, above
            // three quarters of it. A tiny weight does not count.
            let opens_gap = |at: usize| {
                let sums = self.0.values().map(|it| it[at]);
                let least = sums.clone().min().unwrap_or(0);
                let most = sums.max().unwrap_or(0);
                let from = own[at] - weight[at];
                let to = other[at] + weight[at];
                // If the source becomes the lightest shard, its gap to the heaviest one counts.
                // Otherwise the target's gap to the lightest one counts.
                let after = if from < least { most.max(to) - from } else { to - least };
                weight[at] * GAP_PARTS > tolerance[at] && after > tolerance[at] / 4 * 3
            };
            // A group of half the gap would close it. With at most three fifths, the reversed gap
            // is at most a fifth of the old one.
            gap > tolerance[measure]
                && (gap.div_ceil(GAP_PARTS)..=gap * 3 / 5).contains(&weight[measure])
                && !(0..measure).any(opens_gap)
        };
        self.0.iter().filter(helps).min_by_key(|(_, it)| it[measure]).map(|(shard, _)| *shard)
    }
}

impl Sharding {
    /// Gives each group a wanted shard, moves groups that unbalance the shards, and updates the
    /// displaced slots. Among equally suited shards, a new group gets one that is `near` its
    /// clients.
    pub(super) fn place_groups(&mut self, sizes: &Sizes, near: &[ShardId]) {
        let mut scales = Scales(self.wanted_shards().map(|it| (it, [0; 3])).collect());
        let weights: Vec<Weight> =
            self.groups.iter().map(|it| [sizes.of(it), sizes.calls_of(it), 1]).collect();
        for (group, weight) in self.groups.iter_mut().zip(&weights) {
            // After a merge, a group's shard may be gone.
            group.shard.take_if(|shard| !scales.0.contains_key(shard));
            if let Some(shard) = group.shard {
                scales.shift(*weight, None, shard);
            }
        }
        for (group, weight) in
            self.groups.iter_mut().zip(&weights).filter(|it| it.0.shard.is_none())
        {
            let parts = sizes.by_shard(&group.members);
            let total = weight[BYTES];
            // First a shard that has most of a large group, which saves the copy. Then the fewest
            // groups, a near shard, and the fewest bytes to move. The lowest rank wins, so each
            // flag is false for the better shard.
            let rank = |(shard, [_, _, count]): &(&ShardId, &Weight)| {
                let bytes = parts.get(shard).copied().unwrap_or(0);
                (bytes <= LARGE_BYTES.max(total / 2), *count, !near.contains(shard), total - bytes)
            };
            let best = *scales.0.iter().min_by_key(rank).expect("there is a shard").0;
            scales.shift(*weight, None, *group.shard.insert(best));
        }

        let calls = weights.iter().map(|it| it[CALLS]).sum::<u64>() / u64::from(self.shards);
        // A quarter of an even share of the bytes, half of an even share of the calls, and one
        // group.
        let tolerance =
            [(sizes.share(self.shards) / 4).max(SMALL_BYTES), (calls / 2).max(CALLS_MIN), 1];
        // The positions of the groups that may move. Of equal groups, the newest goes first.
        let mut order: Vec<usize> = (0..weights.len())
            .rev()
            .filter(|at| self.groups[*at].reason != GroupReason::Operator)
            .collect();
        for measure in 0..tolerance.len() {
            // The heaviest groups go first, since they close a gap with the fewest moves.
            order.sort_by_key(|at| Reverse(weights[*at][measure]));
            for &at in &order {
                if let Some(from) = &mut self.groups[at].shard
                    && let Some(to) = scales.better_shard((*from, weights[at]), measure, tolerance)
                {
                    scales.shift(weights[at], Some(std::mem::replace(from, to)), to);
                }
            }
        }
        self.displace_slots(sizes, &scales);
    }

    /// Converts the bytes by which a shard's groups exceed those of the lightest shard into slots
    /// of average size. The shard is then owed so many slots fewer, at most an even share of them.
    fn displace_slots(&mut self, sizes: &Sizes, scales: &Scales) {
        let grouped = scales.0.values().map(|it| it[BYTES]);
        let all_bytes = sizes.share(1);
        let ungrouped = all_bytes.saturating_sub(grouped.clone().sum());
        let even_slots = u32::from(SLOTS) / self.shards;
        let least = grouped.min().unwrap_or(0);
        // Slots that hold next to nothing, or less than a tenth of all data, can't even anything
        // out.
        if ungrouped < (SMALL_BYTES * u64::from(self.shards)).max(all_bytes / 10) {
            self.displaced.clear();
            return;
        }
        // Not 0, since `ungrouped` is at least `SMALL_BYTES`.
        let slot_bytes = ungrouped / u64::from(SLOTS);
        let displaced = scales.0.iter().filter_map(|(shard, [bytes, ..])| {
            let wanted = ((bytes - least) / slot_bytes).min(even_slots.into()) as u32;
            let before = self.displaced.get(shard).copied().unwrap_or(0);
            // Each change moves slots, so the number follows only an error above a sixth of a
            // shard's even share of the bytes.
            let is_off =
                u64::from(wanted.abs_diff(before)) * slot_bytes > sizes.share(self.shards) / 6;
            let slots = if is_off { wanted } else { before };
            (slots > 0).then_some((*shard, slots))
        });
        self.displaced = displaced.collect();
    }

    /// The largest shard, if it holds more than 1.5 times its even share, and a text with the
    /// likely cause for the health assessment. An excess of up to 16 MiB does not count.
    #[must_use]
    pub fn heavy_shard(&self, sizes: &Sizes) -> Option<(ShardId, String)> {
        let (&shard, &bytes) = sizes.shards.iter().max_by_key(|it| it.1)?;
        let share = sizes.share(self.shards);
        let excess = bytes.checked_sub(share)?;
        if excess <= (share / 2).max(LARGE_BYTES) {
            return None;
        }
        let here = self.groups.iter().filter(|it| it.shard == Some(shard));
        let grouped: u64 = here.clone().map(|it| sizes.of(it)).sum();
        let cause = match here.max_by_key(|it| sizes.of(it)) {
            Some(largest) if grouped > excess / 2 => {
                let name = largest.name.escape_debug();
                format!("its groups, above all '{name}'; see `flotilla groups`")
            }
            _ => "large keys, or many with one {tag}; try redis-cli --bigkeys".to_owned(),
        };
        let mib = bytes >> 20;
        let share = share >> 20;
        Some((
            shard,
            format!("shard {shard} has {mib} MiB where {share} are even, because of {cause}"),
        ))
    }
}
