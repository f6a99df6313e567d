//! Pins: prefixes whose keys live apart from the other keys of their slots (P32 in
//! `docs/internals/protocols/moves.md`).
//!
//! A pin keeps related keys in one shard, such as all of `bull:mail:`. The prefix is compared with
//! a key's *hashed part*: its `{tag}`, or else the whole key. A pin names an owner for each slot,
//! so its keys move a few slots at a time, like all others. `sharding/moves.rs` changes the pins.
//!
//! Invariants: the pins ascend by prefix, and none begins with another, so a key has at most one
//! pin; each pin's owners cover all slots.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::SlotMap;
use crate::{SLOTS, ShardId, Slot, hashed_part, slot_of};

/// Ascending ranges that cover all slots. Each is its first slot, its last slot and its owner.
pub(crate) type Owners = Vec<(Slot, Slot, ShardId)>;

/// The owners of the keys whose hashed part begins with a prefix.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Pin {
    pub(crate) prefix: Vec<u8>,
    pub(crate) owners: Owners,
}

impl Pin {
    fn owner(&self, slot: Slot) -> Option<ShardId> {
        let position = self.owners.partition_point(|(_, last, _)| *last < slot);
        self.owners.get(position).map(|(_, _, shard)| *shard)
    }
}

#[doc(hidden)]
impl SlotMap {
    /// The shard that owns a key, by its pin or else by its slot; `None` if the slot has no owner.
    #[must_use]
    pub fn owner_of(&self, key: &[u8]) -> Option<ShardId> {
        self.owner_in(slot_of(key), key)
    }

    /// Like `owner_of`, for a key whose slot is known.
    #[inline]
    #[must_use]
    pub fn owner_in(&self, slot: Slot, key: &[u8]) -> Option<ShardId> {
        if self.has_pins()
            && let Some(pin) = self.pin_of(key)
        {
            return pin.owner(slot);
        }
        self.owner(slot)
    }

    /// The shards that may have keys of a slot, perhaps repeatedly.
    pub fn owners_in(&self, slot: Slot) -> impl Iterator<Item = ShardId> {
        self.owner(slot).into_iter().chain(self.pins.iter().filter_map(move |pin| pin.owner(slot)))
    }

    /// Whether any key lives outside the shard of its slot.
    #[inline]
    #[must_use]
    pub fn has_pins(&self) -> bool {
        !self.pins.is_empty()
    }

    /// The shards that own keys of pins.
    #[must_use]
    pub fn shards_with_pins(&self) -> BTreeSet<ShardId> {
        self.pins.iter().flat_map(|pin| &pin.owners).map(|range| range.2).collect()
    }

    /// The shards that own any keys.
    #[must_use]
    pub fn shards(&self) -> BTreeSet<ShardId> {
        self.ranges.iter().map(|range| range.2).chain(self.shards_with_pins()).collect()
    }

    /// A number that rises whenever a shard gains or loses keys; 0 at first.
    #[must_use]
    pub fn generation(&self, shard: ShardId) -> u32 {
        self.generations.get(&shard).copied().unwrap_or(0)
    }

    pub(crate) fn pins(&self) -> &[Pin] {
        &self.pins
    }

    /// The owners of the keys under a prefix: those of its pin, or else those of the slots. The
    /// prefix must not overlap another pin.
    pub(crate) fn owners_under(&self, prefix: &[u8]) -> &Owners {
        let at = self.pins.binary_search_by(|pin| pin.prefix[..].cmp(prefix));
        at.map_or(&self.ranges, |at| &self.pins[at].owners)
    }

    /// The next version of the map, after keys have moved between two shards. `ranges` and `pins`
    /// are the new owners. Both shards get a new generation. The caller makes sure that no pin
    /// begins with another.
    pub(crate) fn after_move(
        &self,
        shards: [ShardId; 2],
        ranges: Owners,
        mut pins: Vec<Pin>,
    ) -> Self {
        let next = Self::new(self.epoch + 1, ranges).expect("a move keeps the ranges in order");
        // A pin that agrees with the slots changes nothing, and would only cost a search for each
        // key.
        pins.retain(|pin| pin.owners != next.ranges);
        pins.sort_by(|one, other| one.prefix.cmp(&other.prefix));
        let mut generations = self.generations.clone();
        generations.extend(shards.map(|shard| (shard, next.epoch as u32)));
        Self { pins, generations, ..next }
    }

    fn pin_of(&self, key: &[u8]) -> Option<&Pin> {
        let name = hashed_part(key);
        // Pins don't nest, so only the last one that sorts at or before the name can be its prefix.
        let before = &self.pins[..self.pins.partition_point(|pin| pin.prefix[..] <= *name)];
        before.last().filter(|pin| name.starts_with(&pin.prefix))
    }
}

/// One range with all slots.
pub(crate) fn all_slots<T>(value: T) -> Vec<(Slot, Slot, T)> {
    vec![(Slot(0), Slot(SLOTS - 1), value)]
}

/// Combines two lists of ranges slot by slot, and merges adjacent ranges with equal results. Each
/// list covers all slots.
pub(crate) fn overlay<A: Copy, B: Copy, T: PartialEq>(
    mut one: &[(Slot, Slot, A)],
    mut other: &[(Slot, Slot, B)],
    combine: impl Fn(A, B) -> T,
) -> Vec<(Slot, Slot, T)> {
    let mut ranges: Vec<(Slot, Slot, T)> = Vec::new();
    while let ([left, ..], [right, ..]) = (one, other) {
        let (left_first, left_last, left_value) = *left;
        let (right_first, right_last, right_value) = *right;
        let last = left_last.min(right_last);
        let value = combine(left_value, right_value);
        match ranges.last_mut() {
            Some((_, end, same)) if *same == value => *end = last,
            _ => ranges.push((left_first.max(right_first), last, value)),
        }
        // Each list advances if its range ends here.
        if left_last == last {
            one = &one[1..];
        }
        if right_last == last {
            other = &other[1..];
        }
    }
    ranges
}
