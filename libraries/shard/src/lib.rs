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
//!
//! Without its default feature `placement`, the crate has only slots and the ids of shards, and
//! needs no other crate.

#[cfg(feature = "placement")]
pub mod partitions;
#[doc(hidden)]
#[cfg(feature = "placement")]
pub mod sharding;

#[cfg(feature = "placement")]
mod cluster_map;
#[cfg(feature = "placement")]
mod compat;
#[cfg(feature = "placement")]
mod founding;
#[cfg(feature = "placement")]
mod ids;
#[cfg(feature = "placement")]
mod layout;
#[cfg(feature = "placement")]
mod limits;
#[cfg(feature = "placement")]
mod map;
#[cfg(feature = "placement")]
mod membership;
#[cfg(feature = "placement")]
mod plan;
#[cfg(feature = "placement")]
mod planner;
#[cfg(feature = "placement")]
mod ring;
mod shard_id;
mod slot;

#[cfg(feature = "placement")]
pub use cluster_map::{ClusterMap, ClusterMapError, FEATURE_LEVEL, LEVEL_2, OLDEST_SERVED_LEVEL};
#[cfg(feature = "placement")]
pub use founding::{
    FOUNDING_FORMAT_VERSION, FoundingError, FoundingRecord, FoundingReplica, META_VOTERS,
};
#[cfg(feature = "placement")]
pub use ids::{ClusterId, IdError, NodeId, StorageId};
#[cfg(feature = "placement")]
pub use layout::{Layout, LayoutError, MAX_SHARDS};
#[cfg(feature = "placement")]
pub use limits::MAX_NODES;
#[cfg(feature = "placement")]
pub use map::{SlotChange, SlotMap, SlotMapError};
#[cfg(feature = "placement")]
pub use membership::{Goal, Member, MemberState, Membership, Placement, Reason, Settings, Site};
#[cfg(feature = "placement")]
pub use plan::plan;
#[cfg(feature = "placement")]
pub use planner::{
    Applicant, Life, NodeFacts, Request, Setting, ShardFacts, Survey, Wishes, grant, is_outage,
    next_steps, next_steps_led_from, next_steps_without, outcome, voters_of_new_shard,
};
#[doc(hidden)]
#[cfg(feature = "placement")]
pub use planner::{Balancing, Growth, next_steps_with};
#[cfg(feature = "placement")]
pub use ring::{MAX_WEIGHT, Ring, RingError, TOKENS_PER_WEIGHT};
pub use shard_id::{META, ShardId};
pub use slot::{SLOTS, Slot, hashed_part, slot_of};
