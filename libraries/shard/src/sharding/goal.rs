//! The goal of a split or a merge: the owners that [`plan`](crate::plan) gives to the slots that no
//! group needs.
//!
//! A group of keys needs the slots of its single keys, and all other slots are *free*. A shard's
//! share of the free slots is smaller by its displaced slots (`placement.rs`). `moves.rs` turns the
//! goal into moves.
//!
//! A cluster reaches its goal in many moves, in an order that depends on its shards' health. A new
//! plan from a map on the way might choose other slots. So [`Sharding::goal`] keeps the first plan
//! for as long as that plan gives every shard its share.

use std::collections::BTreeMap;

use super::Sharding;
use crate::map::Owners;
use crate::plan::{replan, surpluses};
use crate::{SLOTS, ShardId, Slot, SlotMap};

/// A shard may differ from its share by one slot in this many, so a new group moves no other keys.
const TOLERANCE: i64 = 64;

impl Sharding {
    /// The map in which these shards have equal shares of the slots that no group needs. There must
    /// be at least one shard.
    #[must_use]
    pub fn planned_for(&self, shards: impl Iterator<Item = ShardId>) -> SlotMap {
        let free = self.free_slots();
        let owners: Vec<_> = free.iter().map(|slot| self.map.owner(*slot)).collect();
        self.with_owners(&free, &replan(&owners, &equal_weights(shards), &self.displaced))
    }

    /// Keeps the present goal for the later moves, or forgets a goal that is reached or outdated.
    /// The leader of the meta shard calls this when it records a move, and after the move's commit.
    pub fn keep_goal(&mut self) {
        self.goal = self.goal_of_slots();
    }

    /// The owners towards which slots are to move; `None` if no slot need move.
    pub(super) fn goal_of_slots(&self) -> Option<Owners> {
        let goal = match self.kept_goal() {
            Some(kept) => kept,
            // The tolerance only decides whether a plan begins. A kept goal is followed to its end.
            None if self.is_balanced() => return None,
            None => self.planned_for(self.wanted_shards()),
        };
        (goal.ranges() != self.map.ranges()).then(|| goal.ranges().to_vec())
    }

    /// The kept goal, unless the number of shards or the groups have changed the shares.
    fn kept_goal(&self) -> Option<SlotMap> {
        // This map only serves to look up owners, so its epoch does not matter.
        let kept = SlotMap::new(1, self.goal.clone()?).ok()?;
        let free = self.free_slots();
        let owners: Vec<_> = free.iter().map(|slot| kept.owner(*slot)).collect();
        let mut held = BTreeMap::new();
        for run in owners.chunk_by(|left, right| left == right) {
            *held.entry(run[0]).or_insert(0) += run.len() as i32;
        }
        let surpluses = surpluses(held, &equal_weights(self.wanted_shards()), &self.displaced);
        surpluses.values().all(|&surplus| surplus == 0).then(|| self.with_owners(&free, &owners))
    }

    /// Whether each wanted shard is near its share, and no other shard has a slot to give. Nodes
    /// ask often, so this question visits ranges and groups, and not each slot.
    fn is_balanced(&self) -> bool {
        let counts = self.map.slot_counts().into_iter();
        let mut held: BTreeMap<_, _> = counts.map(|(it, slots)| (Some(it), slots.into())).collect();
        for slot in self.grouped_slots().keys() {
            held.entry(self.map.owner(*slot)).and_modify(|slots| *slots -= 1);
        }
        let displaced = self.wanted_shards().filter_map(|shard| self.displaced.get(&shard));
        // The free and the displaced slots of all shards; an even share is `load / shards`.
        let load = i64::from(held.values().sum::<i32>()) + i64::from(displaced.sum::<u32>());
        let is_near = |(shard, surplus): (Option<ShardId>, i32)| {
            let is_wanted = shard.is_some_and(|it| it.0 <= self.shards);
            let tolerated = if is_wanted { load / (TOLERANCE * i64::from(self.shards)) } else { 0 };
            i64::from(surplus).abs() <= tolerated
        };
        surpluses(held, &equal_weights(self.wanted_shards()), &self.displaced)
            .into_iter()
            .all(is_near)
    }

    /// The slots that have an owner, and that no group needs.
    fn free_slots(&self) -> Vec<Slot> {
        let grouped = self.grouped_slots();
        let owned = self.map.ranges().iter().flat_map(|(first, last, _)| first.0..=last.0);
        owned.map(Slot).filter(|slot| !grouped.contains_key(slot)).collect()
    }

    /// The next map, in which these slots have these owners.
    fn with_owners(&self, slots: &[Slot], owners: &[Option<ShardId>]) -> SlotMap {
        assert_eq!(slots.len(), owners.len(), "each slot gets an owner");
        let mut all = vec![None; usize::from(SLOTS)];
        for &(first, last, shard) in self.map.ranges() {
            all[usize::from(first.0)..=usize::from(last.0)].fill(Some(shard));
        }
        for (slot, owner) in slots.iter().zip(owners) {
            all[usize::from(slot.0)] = *owner;
        }
        SlotMap::from_owners(self.map.epoch() + 1, |slot| all[usize::from(slot.0)])
    }
}

fn equal_weights(shards: impl Iterator<Item = ShardId>) -> BTreeMap<ShardId, u32> {
    shards.map(|shard| (shard, 1)).collect()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;
    use crate::plan;
    use crate::sharding::{Group, GroupReason, Members};

    fn founded(shards: u32) -> Sharding {
        Sharding::founded(planned(shards, None))
    }

    fn planned(shards: u32, previous: Option<&SlotMap>) -> SlotMap {
        plan(&(1..=shards).map(|shard| (ShardId(shard), 1)).collect::<Vec<_>>(), previous)
    }

    /// Carries out all moves as a cluster does. Each choice shortens one move, and makes some
    /// shards unready. Returns the number of moved slots.
    fn carry_out(sharding: &mut Sharding, choices: &[(u16, u32)]) -> u32 {
        let mut choices = choices.iter().copied();
        let mut moved = 0;
        while !sharding.is_settled() {
            let (length, unready) = choices.next().unwrap_or((SLOTS, 0));
            let Some(whole) = sharding.next_move(|it| unready >> it.0 & 1 == 0) else { continue };
            let step =
                sharding.shortened(&whole, Slot((whole.slots[0].0.0 + length).min(SLOTS - 1)));
            moved += step.slots.iter().map(|it| u32::from(it.1.0 - it.0.0) + 1).sum::<u32>();
            sharding.keep_goal();
            sharding.map = step.next;
        }
        sharding.keep_goal();
        moved
    }

    /// The number of ranges if each shard above its share gives its first slots to the lowest
    /// shard below its share, as in release 0.4.
    fn ranges_by_first_slots(sizes: &[u32]) -> usize {
        let mut owners = vec![1; usize::from(SLOTS)];
        for &shards in sizes {
            let share = |it: u32| (u32::from(SLOTS) + shards).saturating_sub(it) / shards;
            let mut surplus = vec![0; 100];
            for &owner in &owners {
                surplus[owner as usize] += 1;
            }
            for shard in 1..=shards {
                surplus[shard as usize] -= i64::from(share(shard));
            }
            for from in 1..surplus.len() {
                for owner in owners.iter_mut().filter(|owner| **owner as usize == from) {
                    if surplus[from] <= 0 {
                        break;
                    }
                    let to = surplus.iter().position(|it| *it < 0).expect("surpluses add up to 0");
                    surplus[from] -= 1;
                    surplus[to] += 1;
                    *owner = to as u32;
                }
            }
        }
        owners.chunk_by(|left, right| left == right).count()
    }

    proptest! {
        #![proptest_config(ProptestConfig {
            cases: 12,
            rng_seed: RngSeed::Fixed(1),
            ..ProptestConfig::default()
        })]

        #[test]
        fn cluster_ends_with_the_planned_map_and_moves_no_slot_twice(
            first in 1..5_u32,
            sizes in proptest::collection::vec(1..9_u32, 2),
            choices in proptest::collection::vec((0..2_000_u16, any::<u32>()), 12),
        ) {
            let mut sharding = founded(first);
            for shards in sizes {
                let expected = planned(shards, Some(&sharding.map));
                let least: u32 =
                    sharding.map.changes(&expected).iter().map(|it| u32::from(it.slots())).sum();
                sharding.shards = shards;
                let predicted = sharding.planned_for(sharding.wanted_shards());
                prop_assert_eq!(predicted.ranges(), expected.ranges());
                prop_assert_eq!(carry_out(&mut sharding, &choices), least);
                prop_assert_eq!(sharding.map.ranges(), expected.ranges());
                prop_assert_eq!(&sharding.goal, &None);
            }
        }

        #[test]
        fn cluster_with_groups_ends_with_the_predicted_map(
            (first, shards) in (2..5_u32, 2..9_u32).prop_filter("a change", |it| it.0 != it.1),
            keys in proptest::collection::btree_set("[a-z]{3}", 1..20),
            displaced in 0..1_000_u32,
            choices in proptest::collection::vec((0..2_000_u16, any::<u32>()), 12),
        ) {
            let keys = keys.into_iter().map(String::into_bytes).collect();
            let members = Members { keys, ..Members::default() };
            let group = Group::new(members, GroupReason::Operator, 0);
            let slots: Vec<Slot> = group.members.slots().collect();
            let mut sharding = founded(first);
            sharding.groups.push(Group { shard: Some(ShardId(2)), ..group });
            sharding.displaced.insert(ShardId(2), displaced);
            carry_out(&mut sharding, &[]);
            sharding.shards = shards;
            let predicted = sharding.planned_for(sharding.wanted_shards());
            carry_out(&mut sharding, &choices);
            prop_assert_eq!(sharding.map.ranges(), predicted.ranges());
            prop_assert!(slots.iter().all(|slot| sharding.map.owner(*slot) == Some(ShardId(2))));
        }
    }

    #[test]
    fn usual_growth_leaves_no_more_ranges_than_giving_away_the_first_slots() {
        let by_one: Vec<u32> = (2..=16).collect();
        let histories: [&[u32]; 6] =
            [&by_one, &[2, 4, 8, 16, 32], &[3, 6, 9], &[4, 2], &[2, 3, 4, 3, 2], &[16, 5, 12]];
        for sizes in histories {
            let mut map = planned(1, None);
            for (step, &shards) in sizes.iter().enumerate() {
                map = planned(shards, Some(&map));
                let most = ranges_by_first_slots(&sizes[..=step]);
                assert!(
                    map.ranges().len() <= most,
                    "{:?}: {} {most}",
                    &sizes[..=step],
                    map.ranges().len()
                );
            }
        }
    }

    #[test]
    fn change_of_the_shards_on_the_way_replaces_the_goal() {
        let mut sharding = Sharding { shards: 4, ..founded(1) };
        sharding.keep_goal();
        sharding.map = sharding.next_move(|_| true).expect("a split is due").next;
        sharding.shards = 2;
        assert_eq!(carry_out(&mut sharding, &[]), u32::from(SLOTS) / 4);
    }

    #[test]
    fn shard_that_its_groups_fill_gets_no_slots() {
        let displaced = [(ShardId(2), u32::from(SLOTS))].into();
        let mut sharding = Sharding { displaced, ..founded(3) };
        carry_out(&mut sharding, &[]);
        let halves = [(ShardId(1), SLOTS / 2), (ShardId(3), SLOTS / 2)];
        assert_eq!(sharding.map.slot_counts(), halves.into());
    }
}
