//! One whole machine, still pure: many Rafts, routing, waiting clients, retries.
//!
//! A [`Node`] is one lane: its shards, their tables, its clients and its links to other nodes. It
//! touches nothing of the world. A driver gives it [`Event`]s and carries out its [`Output`]s;
//! there are two drivers, one real and one simulated, and they run the same code, this one.
//!
//! # The parts
//! | part | what it has | may call |
//! |---|---|---|
//! | [`clients`](crate::client) | connections, their commands and what is open of them, transactions | `cluster`, `shards` |
//! | `cluster` | founding, addresses, joins, stops, the planner, new replicas, the feature level | `shards` |
//! | `shards` | replicas, what they hold as leaders, snapshots, room on disk and in memory | |
//! | `context`, `transport` | what all share: options, links to other nodes, outputs | |
//!
//! A part is lent those below it for a call. What concerns one above it is returned, or left as
//! news for [`Node`], which knows them all (`node`, `link_events`).
//!
//! # The way of a write
//! bytes of a client → its front end (`clients/connection`) → requests of shards
//! (`clients/dispatch`) → the shard's stream (`clients/requests`) → here or by a peer's frame to
//! the leader (`shards/forwarded`) → its gate and one Raft entry for all that wait
//! (`shards/leader`) → applied by each replica (`shards/replica`) → the answer back to the stream,
//! by its number → the client's place in the row (`clients/answers`).
//!
//! # Invariants
//! - A write's request stays in its stream until its answer came, or its client was told that
//!   nobody knows; a retry has the same number, so it is applied once (P7).
//! - Commands of one connection take effect in their order, per shard (P8).
//! - A read is answered from a state that has every write acknowledged before it was asked (P6).
//! - Nothing is sent before this boot's incarnation is durable; nothing that depends on a write is
//!   sent before that write is (the cores see to it, P5).
//!
//! # Left out
//! More lanes than one, and moves of slots: the first map of slots counts, and whole replicas move.

mod api;
mod boot;
mod buffer_pool;
mod clients;
mod cluster;
mod context;
mod durations;
mod event;
mod link_events;
mod log_writes;
mod node;
mod options;
mod shards;
#[cfg(test)]
mod single_node;
mod small_map;
mod status;
mod transport;

/// What must hold of any bytes from other nodes, for the fuzz targets.
#[cfg(fuzzing)]
pub mod laws {
    /// However the bytes of frames are cut, they make up the same packets.
    pub fn frames(input: &[u8]) {
        crate::transport::codec::laws::frames(input);
    }

    /// A packet that is understood is written again with the same bytes.
    pub fn packets(input: &[u8]) {
        crate::transport::codec::laws::packets(input);
    }
}

pub use boot::{Boot, BootError, Durability};
pub use clients::activity::Traffic;
pub use clients::command_counts::CommandCount;
pub use clients::connection as client;
pub use cluster::requests::setting;
pub use durations::Durations;
pub use event::*;
pub use flotilla_access::{LinkSecrets, PasswordHash, Secrets, Users, Wanted, Withheld};
pub use node::Node;
pub use options::{FORMER_DISK_IS_LOST, Options, Serve};
pub use shards::max_memory::memory_bytes;
pub use shards::snapshots::on_request::SnapshotAnswer;
pub use status::figures::Figures;
pub use status::inspect::Inspection;
pub use status::{MoveStatus, NodeStatus, Process, ReplicaStatus, ShardStatus, Status};
pub use transport::codec::{PREFACE as LINK_PREFACE, describe_link};
