//! Where keys live: hash slots, the consistent-hash ring, the map of slots to shards, and the
//! record a cluster is founded with.
//!
//! A key is hashed to a slot ([`slot_of`]); a [`Ring`] proposes a shard for every slot; [`plan`]
//! turns the proposal into a [`SlotMap`] with exact shares; a [`Layout`] says which nodes hold
//! which shard, and a [`FoundingRecord`] binds all of it to the disks that the cluster starts on.
//! What all nodes agree on later is in the [`ClusterMap`]. [`partitions`] reads the list of lists
//! that `flotilla run` is given.
//!
//! Everything here is pure: the same arguments give the same result on every node and in every
//! version. The planner ([`next_steps`]) places replicas on the nodes of a [`Membership`]. Left
//! out: slots that move between shards.

pub mod partitions;

mod cluster_map;
mod founding;
mod ids;
mod layout;
mod map;
mod membership;
mod plan;
mod planner;
mod ring;
mod slot;

pub use cluster_map::{ClusterMap, ClusterMapError, FEATURE_LEVEL, LEVEL_2};
pub use founding::{
    FOUNDING_FORMAT_VERSION, FoundingError, FoundingRecord, FoundingReplica, META_VOTERS,
};
pub use ids::{ClusterId, IdError, META, NodeId, ShardId, StorageId};
pub use layout::{Layout, LayoutError, MAX_SHARDS};
pub use map::{SlotChange, SlotMap, SlotMapError};
pub use membership::{
    Goal, MAX_NODES, Member, MemberState, Membership, Placement, Reason, Settings, Site,
};
pub use plan::plan;
pub use planner::{
    Applicant, Life, NodeFacts, Request, Setting, ShardFacts, Survey, grant, is_outage, next_steps,
    next_steps_without, outcome,
};
pub use ring::{MAX_WEIGHT, Ring, RingError, TOKENS_PER_WEIGHT};
pub use slot::{SLOTS, Slot, slot_of};
