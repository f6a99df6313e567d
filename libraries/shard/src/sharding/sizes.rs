//! The measured bytes and calls of groups, and the rules by which a found group begins and ends.
//!
//! A *found* group comes from samples of calls (`finder.rs`), and not from the operator. The leader
//! of the meta shard collects the [`Sizes`] and applies these rules (P32 in
//! `docs/internals/protocols/moves.md`):
//! - A found pin must fit into two thirds of a node's memory. A pin that outgrows this limit ends,
//!   unless the cluster has only one shard.
//! - Its calls must justify its size, so that one rare call can't pull a whole application into one
//!   shard.
//! - A found group ends when it is not used any more. While the groups are *crowded*, so that a new
//!   one may soon find no room, each found member without keys ends after a few idle seconds.
//!
//! The limit at which a pin ends differs from the one at which it may begin or return, so that a
//! pin near a limit does not come and go. The operator's own pins and keys never end here.

use std::collections::BTreeMap;

use super::{Group, GroupReason, MEMBERS_MAX, Members, Sharding};
use crate::ShardId;

/// A new group goes to a shard that has more than these bytes of it, and most of its data.
pub(super) const LARGE_BYTES: u64 = 16 << 20;
/// Fewer bytes unbalance nothing.
pub(super) const SMALL_BYTES: u64 = 1 << 20;
/// A found pin may fill this many thirds of a node's memory.
const PIN_THIRDS_MAX: u64 = 2;
/// A pin that was dropped as too large may return with at most this many thirds.
const RETURN_THIRDS_MAX: u64 = 1;
/// The cluster joins groups by itself only if they fill at most this many thirds together.
const JOIN_THIRDS_MAX: u64 = 1;
/// One call a second justifies a pin of this many bytes.
const BYTES_PER_CALL: u64 = 32 << 10;
/// A call with undeclared keys loses far more without its pin, and so justifies more.
const BYTES_PER_UNDECLARED_CALL: u64 = 2 << 20;
/// A pin is judged by its calls once they were counted for this long.
const COUNTED_SECONDS_MIN: u64 = 10;
/// A found group ends after this many seconds without a call, if its pins hold no keys.
const IDLE_SECONDS_MAX: u64 = 120;
/// The same for each single member, while the groups are crowded.
const CROWDED_IDLE_SECONDS_MAX: u64 = 5;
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
    /// The calls on each pin and single key; empty below feature level 3.
    pub uses: BTreeMap<Vec<u8>, Use>,
}

/// The calls on several keys that use one pin or key.
#[derive(Clone, Copy, Debug, Default)]
pub struct Use {
    /// The recent calls per second.
    pub calls: u64,
    /// The most calls per second so far.
    pub peak: u64,
    /// The seconds since the last call.
    pub idle_seconds: u64,
    /// The seconds since the counting began.
    pub seconds: u64,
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
        self.exceeds(self.of(group), PIN_THIRDS_MAX)
    }

    /// Whether the cluster may join these groups by itself: together they must fit into a third of
    /// a node's memory.
    #[must_use]
    pub fn may_join(&self, groups: &[&Group]) -> bool {
        if groups.len() < 2 {
            return true;
        }
        let bytes = groups.iter().map(|group| self.of(group)).sum();
        !self.exceeds(bytes, JOIN_THIRDS_MAX)
    }

    /// Whether all these members were measured.
    #[must_use]
    pub fn covers(&self, members: &Members) -> bool {
        members.pins.iter().chain(&members.keys).all(|name| self.members.contains_key(name))
    }

    /// The seconds since any of these members was used; 0 if none has a count of calls.
    #[must_use]
    pub fn idle_seconds(&self, members: &Members) -> u64 {
        self.uses_of(members).map(|it| it.idle_seconds).min().unwrap_or(0)
    }

    /// The calls per second on a group. One call uses several members, so this is the maximum and
    /// not the sum.
    pub(super) fn calls_of(&self, group: &Group) -> u64 {
        self.uses_of(&group.members).map(|it| it.calls).max().unwrap_or(0)
    }

    fn uses_of(&self, members: &Members) -> impl Iterator<Item = &Use> {
        members.names().filter_map(|name| self.uses.get(name))
    }

    /// The bytes of all shards, divided by `shards`, which must not be 0.
    pub(super) fn share(&self, shards: u32) -> u64 {
        self.shards.values().sum::<u64>() / u64::from(shards)
    }

    /// The bytes under a pin in all shards; `None` if the pin was not measured.
    fn of_pin(&self, pin: &[u8]) -> Option<u64> {
        Some(self.members.get(pin)?.values().sum())
    }

    /// The most bytes with which a found pin may begin. That is the greatest of the bytes that its
    /// peak of calls justifies, half of a shard's even share, and [`SMALL_BYTES`].
    fn earned(&self, pin: &[u8], reason: GroupReason, shards: u32) -> u64 {
        let is_undeclared = reason >= GroupReason::UndeclaredKeys;
        let price = if is_undeclared { BYTES_PER_UNDECLARED_CALL } else { BYTES_PER_CALL };
        // Without a count of its calls, a pin has no such limit. Half of the range leaves room for
        // the caller's margin.
        let paid = self.uses.get(pin).map_or(u64::MAX / 2, |it| it.peak * price);
        // One shard counts as two, since it may split later.
        paid.max(self.share(shards.max(2)) / 2).max(SMALL_BYTES)
    }

    /// The bytes of these members in each shard.
    pub(super) fn by_shard(&self, members: &Members) -> BTreeMap<ShardId, u64> {
        let mut sums = BTreeMap::new();
        let names = members.pins.iter().chain(&members.keys);
        for (shard, bytes) in names.filter_map(|name| self.members.get(name)).flatten() {
            *sums.entry(*shard).or_default() += bytes;
        }
        sums
    }

    /// Whether a pin exceeds so many thirds of a node's memory; `None` if it was not measured.
    fn pin_exceeds(&self, pin: &[u8], thirds: u64) -> Option<bool> {
        Some(self.exceeds(self.of_pin(pin)?, thirds))
    }

    /// Whether `bytes` exceed so many thirds of a node's memory. Never true without a limit.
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
    /// Among equally suited shards, a new group gets one that is `near` its clients. `today` counts
    /// days from 1970.
    pub fn review_groups(&mut self, sizes: &Sizes, near: &[ShardId], today: u32) {
        // A pin that was dropped as too large may return once it has shrunk to a third of the
        // memory.
        self.oversized.retain(|pin| sizes.pin_exceeds(pin, RETURN_THIRDS_MAX) != Some(false));
        for Group { members, found, reason, .. } in &mut self.groups {
            let is_found = |pin: &Vec<u8>| *reason != GroupReason::Operator || found.contains(pin);
            // With one shard, dropping the pin would relieve no node.
            let is_oversized = |pin: &Vec<u8>| {
                is_found(pin)
                    && self.shards > 1
                    && sizes.pin_exceeds(pin, PIN_THIRDS_MAX) == Some(true)
            };
            self.oversized.extend(members.pins.extract_if(.., is_oversized));
            // A pin ends at 1.5 times the size that its calls justify. Scripts on undeclared keys
            // lose far more without their pin, so that pin stays even while a queue under it grows
            // long.
            members.pins.retain(|pin| {
                let is_counted =
                    sizes.uses.get(pin).is_some_and(|it| it.seconds >= COUNTED_SECONDS_MIN);
                // A pin that was not measured is `None`, which is below every size.
                let has_outgrown =
                    sizes.of_pin(pin) > Some(sizes.earned(pin, *reason, self.shards) / 2 * 3);
                !(*reason < GroupReason::UndeclaredKeys && is_counted && has_outgrown)
            });
        }
        if self.is_crowded() {
            self.drop_empty_members(sizes);
        }
        // A found pin that has ended may have covered members of the operator.
        self.uncover();
        self.groups.retain(|Group { members, reason, used_on, .. }| {
            let is_over = sizes.idle_seconds(members) > IDLE_SECONDS_MAX
                && members.pins.iter().all(|pin| sizes.of_pin(pin) == Some(0));
            let is_used = today <= used_on + UNUSED_DAYS_MAX && !is_over;
            (is_used || *reason == GroupReason::Operator) && !members.is_empty()
        });
        self.place_groups(sizes, near);
    }

    /// Whether the groups have over half of the most pins, or of the most keys.
    #[must_use]
    pub fn is_crowded(&self) -> bool {
        let pins: usize = self.groups.iter().map(|it| it.members.pins.len()).sum();
        let keys: usize = self.groups.iter().map(|it| it.members.keys.len()).sum();
        pins.max(keys) > MEMBERS_MAX / 2
    }

    /// Drops the found members that are idle and have no keys, also those of a busy group.
    fn drop_empty_members(&mut self, sizes: &Sizes) {
        for Group { members, found, reason, .. } in &mut self.groups {
            let stays = |name: &Vec<u8>| {
                let is_found = *reason != GroupReason::Operator || found.contains(name);
                let idle_seconds = sizes.uses.get(name).map_or(0, |it| it.idle_seconds);
                !is_found
                    || idle_seconds <= CROWDED_IDLE_SECONDS_MAX
                    || sizes.of_pin(name) != Some(0)
            };
            members.pins.retain(stays);
            members.keys.retain(stays);
        }
    }

    /// Whether a found group may be added: its new pins are measured, fit into a node and are
    /// justified by their calls, and the groups that it would join are not too large together.
    #[must_use]
    pub fn is_worth(&self, found: &Group, sizes: &Sizes) -> bool {
        let is_new = |pin: &&Vec<u8>| self.groups.iter().all(|it| it.members.pin_of(pin).is_none());
        let is_earned = |pin: &Vec<u8>| {
            sizes.of_pin(pin).is_some_and(|bytes| {
                bytes <= sizes.earned(pin, found.reason, self.shards)
                    && !sizes.exceeds(bytes, PIN_THIRDS_MAX)
            })
        };
        found.members.pins.iter().filter(is_new).all(is_earned)
            && sizes.may_join(&self.joined_by(found))
    }
}
