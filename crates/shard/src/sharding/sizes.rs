//! The decisions about groups that depend on their bytes: their shards, their limits, and the slots
//! that make room for them.

use std::collections::BTreeMap;

use super::{Group, GroupReason, Members, Sharding};
use crate::{SLOTS, ShardId};

/// A group is gathered where it has more than these bytes, and most of its data. Groups move for
/// the sake of balance only out of a smaller shard, where one move takes a whole group.
const LARGE_BYTES: u64 = 16 << 20;
/// A group that the cluster has found ends after this many days without use.
const UNUSED_DAYS_MAX: u32 = 7;

/// The shards' estimates of their bytes.
#[derive(Clone, Debug, Default)]
pub struct Sizes {
    /// The bytes of each shard.
    pub shards: BTreeMap<ShardId, u64>,
    /// The bytes under each pin, and of each single key, by shard.
    pub members: BTreeMap<Vec<u8>, BTreeMap<ShardId, u64>>,
    /// The memory limit of a node; 0 for none.
    pub memory_bytes: u64,
}

impl Sizes {
    /// The bytes of a group in all shards.
    #[must_use]
    pub fn of(&self, group: &Group) -> u64 {
        self.by_shard(&group.members).values().sum()
    }

    /// Whether a group fills more than two thirds of a node's memory.
    #[must_use]
    pub fn is_too_large(&self, group: &Group) -> bool {
        self.exceeds(self.of(group), 2)
    }

    /// Whether the cluster may join these groups by itself.
    #[must_use]
    pub fn may_join(&self, groups: &[&Group]) -> bool {
        groups.len() < 2 || !self.exceeds(groups.iter().map(|group| self.of(group)).sum(), 1)
    }

    /// Whether all these members were measured.
    #[must_use]
    pub fn covers(&self, members: &Members) -> bool {
        members.pins.iter().chain(&members.keys).all(|name| self.members.contains_key(name))
    }

    fn by_shard(&self, members: &Members) -> BTreeMap<ShardId, u64> {
        let mut sums = BTreeMap::new();
        let names = members.pins.iter().chain(&members.keys);
        for (shard, bytes) in names.filter_map(|name| self.members.get(name)).flatten() {
            *sums.entry(*shard).or_default() += bytes;
        }
        sums
    }

    fn pin_exceeds(&self, pin: &[u8], thirds: u64) -> Option<bool> {
        Some(self.exceeds(self.members.get(pin)?.values().sum(), thirds))
    }

    fn exceeds(&self, bytes: u64, thirds: u64) -> bool {
        self.memory_bytes > 0 && bytes > self.memory_bytes / 3 * thirds
    }
}

impl Sharding {
    /// All pins and keys whose [`Sizes`] matter.
    #[must_use]
    pub fn measured(&self) -> Members {
        let members = || self.groups.iter().map(|group| &group.members);
        Members {
            pins: members().flat_map(|it| &it.pins).chain(&self.oversized).cloned().collect(),
            keys: members().flat_map(|it| &it.keys).cloned().collect(),
        }
    }

    /// Ends, limits and places groups. The sizes cover all that is [measured](Self::measured).
    /// Among equally suited shards, a new group gets one that is `near` its clients.
    pub fn review_groups(&mut self, sizes: &Sizes, near: &[ShardId], today: u32) {
        self.oversized.retain(|pin| sizes.pin_exceeds(pin, 1) != Some(false));
        for group in self.groups.iter_mut().filter(|it| it.reason < GroupReason::UndeclaredKeys) {
            let is_oversized = |pin: &Vec<u8>| sizes.pin_exceeds(pin, 2) == Some(true);
            self.oversized.extend(group.members.pins.extract_if(.., is_oversized));
        }
        self.groups.retain(|group| {
            let is_used = today <= group.used_on + UNUSED_DAYS_MAX;
            (is_used || group.reason == GroupReason::Operator) && !group.members.is_empty()
        });
        self.place_groups(sizes, near);
        self.displace_slots(sizes);
    }

    fn place_groups(&mut self, sizes: &Sizes, near: &[ShardId]) {
        let mut counts: BTreeMap<ShardId, usize> = self.wanted_shards().map(|it| (it, 0)).collect();
        for group in &mut self.groups {
            match group.shard.and_then(|shard| counts.get_mut(&shard)) {
                Some(count) => *count += 1,
                None => group.shard = None,
            }
        }
        for group in self.groups.iter_mut().rev() {
            let (parts, total) = (sizes.by_shard(&group.members), sizes.of(group));
            let bytes_in = |shard: &ShardId| parts.get(shard).copied().unwrap_or(0);
            let rank = |it: &ShardId| {
                let holds_little = bytes_in(it) <= LARGE_BYTES.max(total / 2);
                (holds_little, counts[it], !near.contains(it), total - bytes_in(it))
            };
            let best = counts.keys().copied().min_by_key(rank).expect("there is a shard");
            if let Some(shard) = group.shard {
                let is_small = sizes.shards.get(&shard).is_some_and(|bytes| *bytes <= LARGE_BYTES);
                if group.reason == GroupReason::Operator
                    || !is_small
                    || counts[&shard] < counts[&best] + 2
                {
                    continue;
                }
                counts.entry(shard).and_modify(|count| *count -= 1);
            }
            counts.entry(best).and_modify(|count| *count += 1);
            group.shard = Some(best);
        }
    }

    /// Counts the large groups of each shard as slots of average size. The number follows only
    /// large changes, so that moves end under a steady load.
    fn displace_slots(&mut self, sizes: &Sizes) {
        let grouped: u64 = self.groups.iter().map(|group| sizes.of(group)).sum();
        let others = sizes.shards.values().sum::<u64>().saturating_sub(grouped);
        let share = u32::from(SLOTS) / self.shards;
        let mut displaced = BTreeMap::new();
        for shard in self.wanted_shards().filter(|_| self.shards > 1) {
            let here = self.groups.iter().filter(|group| group.shard == Some(shard));
            let bytes = here.map(|it| sizes.of(it)).sum::<u64>().saturating_sub(4 * LARGE_BYTES);
            let slot_bytes =
                others.max(4 * LARGE_BYTES * u64::from(self.shards)) / u64::from(SLOTS);
            let wanted = (bytes / slot_bytes).min(u64::from(share) * 3 / 4) as u32;
            let before = self.displaced.get(&shard).copied().unwrap_or(0);
            let slots =
                if wanted == 0 || wanted.abs_diff(before) > share / 4 { wanted } else { before };
            displaced.extend((slots > 0).then_some((shard, slots)));
        }
        self.displaced = displaced;
    }
}
