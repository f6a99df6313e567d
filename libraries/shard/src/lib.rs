//! Key placement: hash slots, the consistent-hash ring, the map of slots to shards, and the
//! founding record that a cluster is created from.
//!
//! A *shard* is one Raft group, and owns some slots. A key is hashed to a slot ([`slot_of`]). A
//! [`Ring`] proposes a shard for every slot, and [`plan`] turns the proposal into a [`SlotMap`]
//! with exact shares. A [`Layout`] lists the nodes that hold each shard. A [`FoundingRecord`] binds
//! the map and the layout to the disks that the cluster starts on. The [`ClusterMap`] holds the
//! state that all nodes agree on later. [`partitions`] parses the list of lists passed to `flotilla
//! run`.
//!
//! The planner ([`next_steps`]) places replicas on the nodes of a [`Membership`]. `sharding` turns
//! each [`plan`] of the slots into moves of keys.
//!
//! Every function here is pure: the same arguments give the same result on every node. The slot of
//! a key, the ring and a cluster's first map are also the same in every version.

pub mod partitions;
#[doc(hidden)]
pub mod sharding;

mod cluster_map;
mod compat;
mod founding;
mod ids;
mod layout;
mod limits;
mod map;
mod membership;
mod plan;
mod planner;
mod ring;
mod slot;

pub use cluster_map::{ClusterMap, ClusterMapError, FEATURE_LEVEL, LEVEL_2, OLDEST_SERVED_LEVEL};
pub use founding::{
    FOUNDING_FORMAT_VERSION, FoundingError, FoundingRecord, FoundingReplica, META_VOTERS,
};
pub use ids::{ClusterId, IdError, META, NodeId, ShardId, StorageId};
pub use layout::{Layout, LayoutError, MAX_SHARDS};
pub use limits::MAX_NODES;
pub use map::{SlotChange, SlotMap, SlotMapError};
pub use membership::{Goal, Member, MemberState, Membership, Placement, Reason, Settings, Site};
pub use plan::plan;
pub use planner::{
    Applicant, Life, NodeFacts, Request, Setting, ShardFacts, Survey, Wishes, grant, is_outage,
    next_steps, next_steps_led_from, next_steps_without, outcome, voters_of_new_shard,
};
#[doc(hidden)]
pub use planner::{Balancing, Growth, next_steps_with};
pub use ring::{MAX_WEIGHT, Ring, RingError, TOKENS_PER_WEIGHT};
pub use slot::{SLOTS, Slot, hashed_part, slot_of};
