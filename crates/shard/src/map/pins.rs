//! Pins: prefixes whose keys live apart from the other keys of their slots (P32).
//!
//! A pin names an owner for each slot, so its keys move a few slots at a time, like all others.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::SlotMap;
use crate::{SLOTS, ShardId, Slot, hashed_part, slot_of};

/// Ascending ranges that cover all slots, each with its owner.
pub(crate) type Owners = Vec<(Slot, Slot, ShardId)>;

/// The owners of the keys whose hashed part begins with a prefix.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Pin {
    pub(crate) prefix: Vec<u8>,
    pub(crate) owners: Owners,
}

impl Pin {
    fn owner(&self, slot: Slot) -> Option<ShardId> {
        self.owners.get(self.owners.partition_point(|range| range.1 < slot)).map(|range| range.2)
    }
}

#[doc(hidden)]
impl SlotMap {
    /// The shard that owns a key.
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

    /// The owners of the keys under a prefix, which does not overlap another pin.
    pub(crate) fn owners_under(&self, prefix: &[u8]) -> &Owners {
        let at = self.pins.binary_search_by(|pin| pin.prefix[..].cmp(prefix));
        at.map_or(&self.ranges, |at| &self.pins[at].owners)
    }

    /// The next version of the map, after keys have moved between two shards.
    pub(crate) fn after_move(
        &self,
        shards: [ShardId; 2],
        ranges: Owners,
        mut pins: Vec<Pin>,
    ) -> Self {
        let next = Self::new(self.epoch + 1, ranges).expect("a move keeps the ranges in order");
        pins.retain(|pin| pin.owners != next.ranges);
        pins.sort_by(|one, other| one.prefix.cmp(&other.prefix));
        let mut generations = self.generations.clone();
        generations.extend(shards.map(|shard| (shard, next.epoch as u32)));
        Self { pins, generations, ..next }
    }

    fn pin_of(&self, key: &[u8]) -> Option<&Pin> {
        let name = hashed_part(key);
        let before = &self.pins[..self.pins.partition_point(|pin| pin.prefix[..] <= *name)];
        before.last().filter(|pin| name.starts_with(&pin.prefix))
    }
}

/// One range with all slots.
pub(crate) fn all_slots<T>(value: T) -> Vec<(Slot, Slot, T)> {
    vec![(Slot(0), Slot(SLOTS - 1), value)]
}

/// Combines two lists of ranges slot by slot. Each list covers all slots.
pub(crate) fn overlay<A: Copy, B: Copy, T: PartialEq>(
    mut one: &[(Slot, Slot, A)],
    mut other: &[(Slot, Slot, B)],
    combine: impl Fn(A, B) -> T,
) -> Vec<(Slot, Slot, T)> {
    let mut ranges: Vec<(Slot, Slot, T)> = Vec::new();
    while let ([left, ..], [right, ..]) = (one, other) {
        let (last, value) = (left.1.min(right.1), combine(left.2, right.2));
        match ranges.last_mut() {
            Some((_, end, same)) if *same == value => *end = last,
            _ => ranges.push((left.0.max(right.0), last, value)),
        }
        one = &one[usize::from(left.1 == last)..];
        other = &other[usize::from(right.1 == last)..];
    }
    ranges
}
