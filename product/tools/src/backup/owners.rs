//! Decides which copy owns a key if data directories end on different sides of a move (P14).
//!
//! `flotilla backup --from-data` rebuilds each shard from logs that may end at different times. A
//! key that has just moved may then be in two copies, or in none. The manifest stores these
//! [`Owners`], and a restore skips the stale copy of each such key.
//!
//! Each shard knows the slot map after its own last move. The maps of a cluster form one sequence,
//! and each map has the *generation* of every shard, a number that rises when the shard gains or
//! loses keys. So the copies agree if each has the generation that the newest map gives it.

use std::collections::{BTreeMap, BTreeSet};

use flotilla_shard::sharding::Move;
use flotilla_shard::{ShardId, SlotMap};
use serde::{Deserialize, Serialize};

/// The map after the last move in each copy. A copy without a move has no entry.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Owners(BTreeMap<ShardId, SlotMap>);

impl Owners {
    /// Notes the last move that a shard's copy has, if any.
    pub(super) fn add(&mut self, shard: ShardId, last: Option<&Move>) {
        self.0.extend(last.map(|last| (shard, last.next.clone())));
    }

    /// The shards that lack a move which another copy knows, including owners without a copy.
    pub(super) fn outdated(&self, copied: impl Iterator<Item = u32>) -> BTreeSet<ShardId> {
        let Some(newest) = self.0.values().max_by_key(|map| map.epoch()) else {
            return BTreeSet::new();
        };
        let all = copied.map(ShardId).chain(newest.shards());
        all.filter(|shard| self.generation(*shard) != newest.generation(*shard)).collect()
    }

    /// Whether a key in a shard's copy is stale, because the copy of a later owner exists.
    pub(crate) fn is_superseded(&self, shard: u32, key: &[u8]) -> bool {
        // Another copy supersedes the key if that copy's last move is later than this one's, and
        // has left the key in that other shard.
        let own = self.generation(ShardId(shard));
        let mut later = self.0.iter().filter(|(other, map)| map.generation(**other) > own);
        later.any(|(other, map)| map.owner_of(key) == Some(*other))
    }

    /// A shard's generation in its own copy; 0 before its first move.
    fn generation(&self, shard: ShardId) -> u32 {
        self.0.get(&shard).map_or(0, |map| map.generation(shard))
    }
}

#[cfg(test)]
mod tests {
    use flotilla_shard::sharding::{Group, GroupReason, Members, Sharding};

    use super::*;

    /// The move of a pin changes no slot's owner.
    #[test]
    fn copies_on_different_sides_of_the_move_of_a_pin_disagree() {
        let mut sharding = Sharding::founded(SlotMap::from_owners(1, |_| Some(ShardId(1))));
        let members = Members { pins: [b"pin:".to_vec()].into(), ..Members::default() };
        let group = Group::new(members, GroupReason::Operator, 0);
        sharding.groups.push(Group { shard: Some(ShardId(2)), ..group });
        let next = sharding.next_move(|_| true).expect("the pin must move").next;
        let moved_in =
            |shards: &[u32]| Owners(shards.iter().map(|it| (ShardId(*it), next.clone())).collect());
        assert!(moved_in(&[]).outdated(1..=2).is_empty());
        assert!(moved_in(&[1, 2]).outdated(1..=3).is_empty());
        assert_eq!(moved_in(&[1]).outdated(1..=1), [ShardId(2)].into());
        let owners = moved_in(&[2]);
        assert_eq!(owners.outdated(1..=2), [ShardId(1)].into());
        assert!(owners.is_superseded(1, b"pin:a"));
        assert!(!owners.is_superseded(2, b"pin:a") && !owners.is_superseded(1, b"other"));
    }
}
