//! Which keys live in which shard, and why: the number of shards, groups of keys, and the move that
//! is under way (P14 and P32 in `docs/internals/protocols/moves.md`).
//!
//! A key normally lives in the shard of its slot. A *group* is a set of keys that stay in one
//! shard, because calls use them together. A group consists of single keys and of *pins*, which are
//! prefixes. The operator names groups, and the cluster *finds* others. A *move* takes keys from
//! one shard to another. A *split* raises the number of shards, and a *merge* lowers it.
//!
//! The meta shard stores one [`Sharding`]. Its leader applies [`Edit`]s, and asks for the [next
//! move](Sharding::next_move) until there is none. The leader stores a move in `moving` before any
//! key moves, and replaces `map` once the move has committed
//! (`product/node-sharding/src/planner.rs`).
//!
//! Invariants: an edit changes settings and groups, but never the map; only a committed move
//! changes the map, so a wrong group costs time and never a result; one move runs at a time.

mod finder;
mod goal;
mod groups;
mod moves;
mod placement;
mod sizes;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::{MAX_SHARDS, ShardId, Slot, SlotMap};
pub use finder::{Call, Finder};
pub use groups::{Group, GroupReason, MEMBERS_MAX, Members, NAME_BYTES_MAX};
pub use moves::{Move, MoveReason};
pub use sizes::{Sizes, Use};

/// The default of [`Sharding::split_after_ms`].
const SPLIT_AFTER_MS: u64 = 600_000;
/// The default of [`Sharding::search_timeout_ms_max`].
pub const SEARCH_TIMEOUT_MS_MAX: u64 = 30_000;

/// The placement of keys, and the operator's settings for it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Sharding {
    /// The owners of the keys, before the move that is under way.
    pub map: SlotMap,
    /// The shards from 1 to this number are to share the keys; at least 1. During a merge, the map
    /// still names higher shards.
    pub shards: u32,
    /// Whether that number grows with the nodes.
    pub is_auto: bool,
    /// The number grows after the nodes have stayed the same for this long, milliseconds.
    pub split_after_ms: u64,
    /// The zone whose nodes should lead the shards; only from feature level 3 on.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub leader_zone: Option<String>,
    /// Whether replicas read by leases; only from feature level 3 on.
    #[serde(default, skip_serializing_if = "core::ops::Not::not")]
    pub has_read_leases: bool,
    /// The name by which clients ask Sentinel, if set; only from feature level 3 on.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sentinel_name: Option<String>,
    /// The highest `TIMEOUT` of a search, if set; only from feature level 5 on.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub search_timeout_ms_max: Option<u64>,
    /// The groups, oldest first.
    pub groups: Vec<Group>,
    /// The prefixes under which the cluster forms no group by itself.
    pub forbidden: BTreeSet<Vec<u8>>,
    /// The pins that were dropped because one node can't hold their keys.
    pub oversized: BTreeSet<Vec<u8>>,
    /// The number of slots that each shard gives up to make room for its large groups.
    pub displaced: BTreeMap<ShardId, u32>,
    /// The number of moves that have begun.
    pub moves: u64,
    /// The move that is under way.
    pub moving: Option<Move>,
    /// The owners of the slots at the end of the present split or merge; only from feature level 5
    /// on.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub goal: Option<Vec<(Slot, Slot, ShardId)>>,
}

/// The setting `shards`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ShardCount {
    /// As many shards as [the machines can use](crate::Growth).
    Auto,
    /// This many shards.
    Fixed(u32),
}

/// A change of the settings or of the groups. Edits are idempotent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Edit {
    /// Sets the number of shards.
    Shards(ShardCount),
    /// Sets [`Sharding::split_after_ms`].
    SplitAfter(u64),
    /// Sets [`Sharding::leader_zone`].
    LeaderZone(Option<String>),
    /// Sets [`Sharding::has_read_leases`].
    ReadLeases(bool),
    /// Sets [`Sharding::sentinel_name`].
    SentinelName(Option<String>),
    /// Sets [`Sharding::search_timeout_ms_max`].
    SearchTimeoutMax(Option<u64>),
    /// Adds a group, and joins it with the groups that have its name or one of its keys.
    Add(Group),
    /// Fixes the shard of the group with this name.
    Move(String, ShardId),
    /// Ends the group with this name.
    Remove(String),
    /// Keeps the keys under this prefix out of the groups that the cluster finds.
    Forbid(Vec<u8>),
    /// Takes an [`Edit::Forbid`] back.
    Allow(Vec<u8>),
}

impl Sharding {
    /// The state of a cluster that was founded with this map.
    #[must_use]
    pub fn founded(map: SlotMap) -> Self {
        Self {
            shards: map.shards().len() as u32,
            map,
            is_auto: false,
            split_after_ms: SPLIT_AFTER_MS,
            leader_zone: None,
            has_read_leases: false,
            sentinel_name: None,
            search_timeout_ms_max: None,
            groups: Vec::new(),
            forbidden: BTreeSet::new(),
            oversized: BTreeSet::new(),
            displaced: BTreeMap::new(),
            moves: 0,
            moving: None,
            goal: None,
        }
    }

    /// Applies an edit, or else changes nothing, and says why and what to do.
    pub fn apply(&mut self, edit: &Edit) -> Result<(), String> {
        match edit {
            Edit::Shards(ShardCount::Auto) => self.is_auto = true,
            Edit::Shards(ShardCount::Fixed(shards)) => {
                if !(1..=MAX_SHARDS).contains(&(*shards as usize)) {
                    return Err(format!("a cluster has 1 to {MAX_SHARDS} shards, not {shards}"));
                }
                self.is_auto = false;
                self.shards = *shards;
            }
            Edit::SplitAfter(millis) => self.split_after_ms = *millis,
            Edit::ReadLeases(is_on) => self.has_read_leases = *is_on,
            Edit::LeaderZone(zone) => self.leader_zone.clone_from(zone),
            Edit::SentinelName(name) => self.sentinel_name.clone_from(name),
            Edit::SearchTimeoutMax(timeout_ms) => self.search_timeout_ms_max = *timeout_ms,
            Edit::Add(group) => self.add_group(group)?,
            Edit::Move(name, shard) => self.move_group(name, *shard)?,
            Edit::Remove(name) => self.groups.retain(|group| group.name != *name),
            Edit::Forbid(prefix) => self.forbid(prefix)?,
            Edit::Allow(prefix) => _ = self.forbidden.remove(prefix),
        }
        Ok(())
    }

    /// The shards that are to share the keys.
    pub fn wanted_shards(&self) -> impl Iterator<Item = ShardId> + Clone + use<> {
        (1..=self.shards).map(ShardId)
    }
}

/// Encodes a [`Sharding`], a [`Move`] or a [`SlotMap`] as JSON without white space.
#[must_use]
pub fn to_json(value: &impl Serialize) -> Vec<u8> {
    serde_json::to_vec(value).expect("the value has only strings, numbers and lists")
}

/// Decodes the result of [`to_json`]; `None` for any other bytes.
#[must_use]
pub fn from_json<'a, T: Deserialize<'a>>(bytes: &'a [u8]) -> Option<T> {
    serde_json::from_slice(bytes).ok()
}
