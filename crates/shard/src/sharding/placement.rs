//! Spreads groups over the shards by their bytes, their calls and their number, and lets slots make
//! room for them.
//!
//! A group moves only to close a gap beyond a tolerance, and never opens one in an earlier measure.
//! So moves end under a steady load.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use super::sizes::{LARGE_BYTES, SMALL_BYTES};
use super::{GroupReason, Sharding, Sizes};
use crate::{SLOTS, ShardId};

/// A smaller gap of calls per second moves no group.
const CALLS_MIN: u64 = 200;
/// A group that would close less than this part of a gap stays.
const STEPS: u64 = 256;

/// Bytes, calls per second, and groups.
type Weight = [u64; 3];

/// The weight of each shard's groups.
#[derive(Debug)]
struct Scales(BTreeMap<ShardId, Weight>);

impl Scales {
    fn shift(&mut self, weight: Weight, from: Option<ShardId>, to: ShardId) {
        for (at, part) in weight.into_iter().enumerate() {
            from.map(|from| self.0.entry(from).and_modify(|sum| sum[at] -= part));
            self.0.entry(to).and_modify(|sum| sum[at] += part);
        }
    }

    /// A shard to which a group should move for the sake of one measure.
    fn better_shard(
        &self,
        (from, weight): (ShardId, Weight),
        measure: usize,
        tolerance: Weight,
    ) -> Option<ShardId> {
        let own = self.0[&from];
        let helps = |(_, other): &(&ShardId, &Weight)| {
            let gap = own[measure].saturating_sub(other[measure]);
            let opens_gap = |at: usize| {
                let sums = self.0.values().map(|it| it[at]);
                let (least, most) = (sums.clone().min().unwrap_or(0), sums.max().unwrap_or(0));
                let (from, to) = (own[at] - weight[at], other[at] + weight[at]);
                let after = if from < least { most.max(to) - from } else { to - least };
                weight[at] * STEPS > tolerance[at] && after > tolerance[at] / 4 * 3
            };
            gap > tolerance[measure]
                && (gap.div_ceil(STEPS)..=gap * 3 / 5).contains(&weight[measure])
                && !(0..measure).any(opens_gap)
        };
        self.0.iter().filter(helps).min_by_key(|(_, it)| it[measure]).map(|(shard, _)| *shard)
    }
}

impl Sharding {
    pub(super) fn place_groups(&mut self, sizes: &Sizes, near: &[ShardId]) {
        let mut scales = Scales(self.wanted_shards().map(|it| (it, [0; 3])).collect());
        let weights: Vec<Weight> =
            self.groups.iter().map(|it| [sizes.of(it), sizes.calls_of(it), 1]).collect();
        for (group, weight) in self.groups.iter_mut().zip(&weights) {
            group.shard.take_if(|shard| !scales.0.contains_key(shard));
            group.shard.inspect(|shard| scales.shift(*weight, None, *shard));
        }
        for (group, weight) in
            self.groups.iter_mut().zip(&weights).filter(|it| it.0.shard.is_none())
        {
            let (parts, total) = (sizes.by_shard(&group.members), weight[0]);
            let rank = |(shard, [_, _, count]): &(&ShardId, &Weight)| {
                let bytes = parts.get(shard).copied().unwrap_or(0);
                (bytes <= LARGE_BYTES.max(total / 2), *count, !near.contains(shard), total - bytes)
            };
            let best = *scales.0.iter().min_by_key(rank).expect("there is a shard").0;
            scales.shift(*weight, None, *group.shard.insert(best));
        }

        let calls = weights.iter().map(|it| it[1]).sum::<u64>() / u64::from(self.shards);
        let tolerance =
            [(sizes.share(self.shards) / 4).max(SMALL_BYTES), (calls / 2).max(CALLS_MIN), 1];
        let mut order: Vec<usize> = (0..weights.len())
            .rev()
            .filter(|at| self.groups[*at].reason != GroupReason::Operator)
            .collect();
        for measure in 0..tolerance.len() {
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

    /// Counts the bytes by which a shard's groups exceed the others' as slots of average size.
    fn displace_slots(&mut self, sizes: &Sizes, scales: &Scales) {
        let grouped = scales.0.values().map(|it| it[0]);
        let others = sizes.share(1).saturating_sub(grouped.clone().sum());
        let (share, least) = (u32::from(SLOTS) / self.shards, grouped.min().unwrap_or(0));
        // Slots that hold next to nothing can't even anything out.
        let slot_bytes = (others >= (SMALL_BYTES * u64::from(self.shards)).max(sizes.share(10)))
            .then(|| others / u64::from(SLOTS));
        let displaced = scales.0.iter().filter_map(|(shard, [bytes, ..])| {
            let wanted = ((bytes - least) / slot_bytes?).min(share.into()) as u32;
            let before = self.displaced.get(shard).copied().unwrap_or(0);
            let is_off =
                u64::from(wanted.abs_diff(before)) * slot_bytes? > sizes.share(self.shards) / 6;
            Some((*shard, if is_off { wanted } else { before })).filter(|it| it.1 > 0)
        });
        self.displaced = displaced.collect();
    }

    /// The shard that holds far more than its share, with the cause.
    #[must_use]
    pub fn heavy_shard(&self, sizes: &Sizes) -> Option<(ShardId, String)> {
        let ((&shard, &bytes), share) =
            (sizes.shards.iter().max_by_key(|it| it.1)?, sizes.share(self.shards));
        let excess = bytes.checked_sub(share).filter(|it| *it > (share / 2).max(LARGE_BYTES))?;
        let here = self.groups.iter().filter(|it| it.shard == Some(shard));
        let grouped: u64 = here.clone().map(|it| sizes.of(it)).sum();
        let cause =
            here.max_by_key(|it| sizes.of(it)).filter(|_| grouped > excess / 2).map_or_else(
                || "large keys, or many with one {tag}; try redis-cli --bigkeys".to_owned(),
                |it| {
                    format!(
                        "its groups, above all '{}'; see `flotilla groups`",
                        it.name.escape_debug()
                    )
                },
            );
        let (mib, share) = (bytes >> 20, share >> 20);
        Some((
            shard,
            format!("shard {shard} has {mib} MiB where {share} are even, because of {cause}"),
        ))
    }
}
