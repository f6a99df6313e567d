//! Chooses the next move of keys: first the groups, then the slots towards their
//! [goal](super::goal).
//!
//! The leader of the meta shard calls this when no move runs, and records the result before any key
//! moves. A group's single keys stay in one shard with their whole slots, and its pins have their
//! own owner for each slot.
//!
//! So the map has *layers*: the owners of the slots, and those of each pin. Each layer is a list of
//! ranges over all slots, and [`overlay`] combines two lists slot by slot. Throughout, `now` is a
//! layer's present state and `then` the wanted one. The map must give every slot an owner, as that
//! of a founded cluster does.
//!
//! Invariants: a move has one sender and one receiver, and changes no other owner; no pin of the
//! map begins with another.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::Sharding;
use super::groups::overlap;
use crate::map::{Owners, Pin, all_slots, overlay};
use crate::{SLOTS, ShardId, Slot, SlotMap};

/// A move of keys from one shard to another.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Move {
    /// Rises with each attempt in the cluster.
    pub number: u64,
    /// The sender.
    pub from: ShardId,
    /// The receiver.
    pub to: ShardId,
    /// The slots in which keys change their owner, as ranges.
    pub slots: Vec<(Slot, Slot)>,
    /// The map after the move.
    pub next: SlotMap,
    /// The planner's reason.
    pub reason: MoveReason,
}

/// The reason for a move.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum MoveReason {
    /// Keys join their group, or the keys of a former pin return to their slots.
    Group,
    /// The sender has more than its share of the slots.
    Balance,
}

/// The owners that keys are to have: by slot, and under each present or future pin.
struct Goal<'a> {
    slots: Owners,
    pins: BTreeMap<&'a [u8], Owners>,
}

impl Sharding {
    /// The next move between two shards that are ready for one; `None` if no such move is due. The
    /// caller may [shorten](Self::shortened) the move.
    pub fn next_move(&self, is_ready: impl Fn(ShardId) -> bool) -> Option<Move> {
        self.next_move_except(&[], is_ready)
    }

    /// Like [`Self::next_move`], but moves no group between a `blocked` sender and receiver. The
    /// caller blocks a pair whose move lacks room, so that other moves go first.
    pub fn next_move_except(
        &self,
        blocked: &[[ShardId; 2]],
        is_ready: impl Fn(ShardId) -> bool,
    ) -> Option<Move> {
        let mut goal = self.goal_of_groups();
        let pairs =
            self.layers(&goal).flat_map(|(now, then)| overlay(now, then, |from, to| [from, to]));
        let is_due = |[from, to]: &[ShardId; 2]| {
            from != to && !blocked.contains(&[*from, *to]) && is_ready(*from) && is_ready(*to)
        };
        if let Some(shards) = pairs.map(|range| range.2).find(is_due) {
            return Some(self.move_towards(&goal, shards, MoveReason::Group));
        }
        let slots = self.goal_of_slots()?;
        let pairs = overlay(self.map.ranges(), &slots, |from, to| [from, to]).into_iter();
        let is_due = |[from, to]: &[ShardId; 2]| from != to && is_ready(*from) && is_ready(*to);
        let [from, to] = pairs.map(|range| range.2).filter(is_due).min()?;
        // A move takes all keys that the goal sends from `from` to `to`. For a blocked pair, the
        // pins therefore keep their present owners, so that only slots move.
        if blocked.contains(&[from, to]) {
            goal.pins
                .iter_mut()
                .for_each(|(pin, then)| then.clone_from(self.map.owners_under(pin)));
        }
        goal.slots = slots;
        Some(self.move_towards(&goal, [from, to], MoveReason::Balance))
    }

    /// The part of a planned move that ends with the slot `last`. In every layer, later slots keep
    /// their owners.
    #[must_use]
    pub fn shortened(&self, whole: &Move, last: Slot) -> Move {
        // If `last` is the last slot, the second part is empty, and `overlay` never reaches it.
        let parts = [(Slot(0), last, true), (Slot(last.0 + 1), Slot(SLOTS - 1), false)];
        let cut = |now: &[_], then: &[_]| {
            let both = overlay(now, then, |now, then| (now, then));
            overlay(&both, &parts, |(now, then), moves| if moves { then } else { now })
        };
        let now = &self.map;
        let then = &whole.next;
        let pins = now.pins().iter().chain(then.pins()).map(|Pin { prefix, .. }| {
            (&prefix[..], cut(now.owners_under(prefix), then.owners_under(prefix)))
        });
        let goal = Goal { slots: cut(now.ranges(), then.ranges()), pins: pins.collect() };
        self.move_towards(&goal, [whole.from, whole.to], whole.reason)
    }

    /// Whether every group has a shard, and every key is where the planner wants it.
    #[must_use]
    pub fn is_settled(&self) -> bool {
        let is_placed = |shard: Option<ShardId>| shard.is_some_and(|it| it.0 <= self.shards);
        self.moving.is_none()
            && self.groups.iter().all(|group| is_placed(group.shard))
            && self.next_move(|_| true).is_none()
    }

    /// The owners with which each group is in its shard. A group without a shard stays where it is,
    /// and the keys of a former pin return to the owners of their slots.
    fn goal_of_groups(&self) -> Goal<'_> {
        let slots = self.slots_with(&self.grouped_slots());
        let mut pins = BTreeMap::new();
        for group in &self.groups {
            for pin in &group.members.pins {
                let now = || self.map.owners_under(pin).clone();
                pins.insert(&pin[..], group.shard.map_or_else(now, all_slots));
            }
        }
        for Pin { prefix, .. } in self.map.pins() {
            if !pins.contains_key(&prefix[..]) {
                // Pins never nest, so a new pin waits until this former one is gone.
                pins.retain(|new, _| !overlap(new, prefix));
                pins.insert(prefix, slots.clone());
            }
        }
        Goal { slots, pins }
    }

    /// The slots of the groups' single keys, each with the shard of its group, or with its present
    /// owner if the group has no shard yet.
    pub(super) fn grouped_slots(&self) -> BTreeMap<Slot, ShardId> {
        let slots = self.groups.iter().flat_map(|group| {
            group.members.slots().filter_map(|it| Some((it, group.shard.or(self.map.owner(it))?)))
        });
        slots.collect()
    }

    /// The present owners of the slots, with these changes.
    fn slots_with(&self, changes: &BTreeMap<Slot, ShardId>) -> Owners {
        // Usually nothing changes, and the walk over all slots can be saved.
        if changes.iter().all(|(slot, shard)| self.map.owner(*slot) == Some(*shard)) {
            return self.map.ranges().to_vec();
        }
        let owner = |slot| changes.get(&slot).copied().or(self.map.owner(slot));
        // The map only serves to form the ranges, so its epoch does not matter.
        SlotMap::from_owners(0, owner).ranges().to_vec()
    }

    /// The present and the wanted owners: of the slots, and then of each pin.
    fn layers<'a>(
        &'a self,
        goal: &'a Goal<'_>,
    ) -> impl Iterator<Item = (&'a [(Slot, Slot, ShardId)], &'a Owners)> {
        let pins =
            goal.pins.iter().map(|(prefix, then)| (&self.map.owners_under(prefix)[..], then));
        [(self.map.ranges(), &goal.slots)].into_iter().chain(pins)
    }

    /// The move of all keys that a goal takes from `shards[0]` to `shards[1]`.
    fn move_towards(&self, goal: &Goal<'_>, shards: [ShardId; 2], reason: MoveReason) -> Move {
        // `changed` tells for each slot whether any layer moves it. `layers` gets each layer's
        // owners after the move.
        let mut changed = all_slots(false);
        let mut layers = Vec::new();
        for (now, then) in self.layers(goal) {
            let moves = overlay(now, then, |now, then| [now, then] == shards);
            changed = overlay(&changed, &moves, |one, other| one || other);
            layers.push(overlay(now, &moves, |now, moves| if moves { shards[1] } else { now }));
        }
        // The first layer is that of the slots. A wanted pin that the map lacks gets the slots'
        // former owners, so its keys don't follow a slot that leaves.
        let pins = goal.pins.keys().zip(layers.split_off(1));
        let pins = pins.map(|(prefix, owners)| Pin { prefix: prefix.to_vec(), owners }).collect();
        let next = self.map.after_move(shards, layers.remove(0), pins);
        let changed = changed.iter().filter(|(_, _, is_changed)| *is_changed);
        let slots = changed.map(|(first, last, _)| (*first, *last)).collect();
        Move { number: self.moves + 1, from: shards[0], to: shards[1], slots, next, reason }
    }
}
