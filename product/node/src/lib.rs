//! A whole node as a pure state machine: many Raft groups, routing, waiting clients, retries.
//!
//! A [`Node`] is the state of one event loop: its shards, their tables, its clients and its links
//! to other nodes. A node does no IO. A driver passes it [`Event`]s and executes its [`Output`]s.
//! The real driver and the simulated driver both run this same code.
//!
//! # The layers
//! Each layer is a crate that knows only those below it. `ARCHITECTURE.md` draws them, and follows
//! a write, a transaction and a script through them.
//!
//! | layer | contents |
//! |---|---|
//! | [`flotilla_node_clients`] | connections and their open commands |
//! | [`flotilla_node_sharding`] | the placement of keys, and the planner of moves |
//! | [`flotilla_node_coordinator`] | commands over several shards |
//! | [`flotilla_node_requests`] | the request queue of each shard |
//! | [`flotilla_node_cluster`] | founding, addresses, joins, stops, new replicas, feature level |
//! | [`flotilla_node_shards`] | replicas, leader state, snapshots, disk and memory limits |
//! | [`flotilla_node_io`] | links to other nodes, and the outputs for the driver |
//! | [`flotilla_node_base`] | events, options, limits, and the facts that all layers read |
//!
//! A layer borrows lower ones for a call. It returns its results for a higher one, or leaves them
//! as notifications. This crate has only [`Node`], which owns all layers: each module is a step of
//! a turn that needs several of them.
//!
//! # Invariants
//! - A write stays in its request queue until its reply arrives, or until its client is told that
//!   the outcome is unknown. A retry has the same number, so the write is applied once (P7).
//! - Commands of one connection take effect in their order, per shard (P8).
//! - A read sees every write that was acknowledged before the read was sent (P6).
//! - Nothing is sent before this boot's incarnation is durable. No message that depends on a write
//!   is sent before that write is durable (the Raft cores ensure this, P5).
//!
//! A number such as P7 names a rule in `docs/internals/protocols.md`, and `docs/glossary.md`
//! explains our own words.

mod api;
mod backup_cut;
mod cluster_events;
mod coordination;
mod credentials;
mod figures;
mod health_checks;
mod inspect;
mod link_events;
mod long_turns;
mod long_work;
mod memory;
mod metadata;
mod moves;
mod node;
mod offload;
mod quorum_checks;
mod replies;
mod startup;
#[cfg(test)]
mod testing;
#[cfg(test)]
mod tests;
mod timers;

/// Properties that hold for any bytes from other nodes, for the fuzz targets.
#[cfg(fuzzing)]
pub mod laws {
    /// Checks that frames yield the same packets however their bytes are split.
    pub fn frames(input: &[u8]) {
        flotilla_node_io::transport::codec::laws::frames(input);
    }

    /// Checks that a decoded packet encodes to the same bytes.
    pub fn packets(input: &[u8]) {
        flotilla_node_io::transport::codec::laws::packets(input);
    }
}

pub use backup_cut::BackupCut;
pub use figures::Figures;
pub use flotilla_access::{
    HttpDenial, HttpResource, LinkSecrets, NO_PROOF, PasswordHash, Renames, Secrets, User, Users,
    with_all_channels,
};
pub use flotilla_kv::Relocation;
pub use flotilla_lua::REDIS_VERSION;
pub use flotilla_node_base::boot::{Boot, BootError, Durability};
pub use flotilla_node_base::event::*;
pub use flotilla_node_base::gate::Gate;
pub use flotilla_node_base::health::meters::TcpState;
pub use flotilla_node_base::health::tolerance::{Tolerance, Voter};
pub use flotilla_node_base::health::{
    Cause, Finding, Health, HealthState, NodeHealth, ShardHealth,
};
pub use flotilla_node_base::log_line::{LogLevel, LogLine, LogTopic};
pub use flotilla_node_base::log_writes::OPEN_WRITES_MAX;
pub use flotilla_node_base::options::{
    FORMER_DISK_IS_LOST, FirstUsers, Options, SENTINEL_MASTER_NAME, Serve, Startup,
};
pub use flotilla_node_base::timeouts::Timeouts;
pub use flotilla_node_base::{Durations, crash_notes, limits, probe, skips};
pub use flotilla_node_clients::connection as client;
pub use flotilla_node_clients::metadata::Freshness;
pub use flotilla_node_clients::settings::table::{SETTINGS, Setting, SettingScope, TLS_FILES};
pub use flotilla_node_clients::stats::activity::Traffic;
pub use flotilla_node_clients::stats::command_counts::CommandCount;
pub use flotilla_node_clients::status::readers::ReaderStatus;
pub use flotilla_node_clients::status::top;
pub use flotilla_node_clients::status::{
    CacheDatabase, CacheStatus, DatabaseQuota, HaltStatus, IndexBuildStatus, IoActivity,
    MoveStatus, NodeStatus, Process, ReplicaStatus, SentinelStatus, ShardStatus, Status,
    TrackingStatus,
};
pub use flotilla_node_cluster::credentials::{Proofs, Rotation, Trouble};
pub use flotilla_node_cluster::salvage;
pub use flotilla_node_cluster::settings::{
    ClusterSetting, SettingBackup, SettingRisk, SettingStore, SettingUnit,
};
pub use flotilla_node_cluster::skips::SKIPS_LEVEL;
pub use flotilla_node_io::transport::codec::{
    NodeReport, PREFACE as LINK_PREFACE, Rates, describe_link,
};
pub use flotilla_node_sharding::{ShardingReport, sharding_edit};
pub use flotilla_node_shards::cache::tiny_sizes::refusal_of_limit;
pub use flotilla_node_shards::cut::CutSnapshot;
pub use flotilla_node_shards::max_memory::memory_bytes;
pub use flotilla_node_shards::snapshots::on_request::SnapshotAnswer;
pub use inspect::Inspection;
pub use node::Node;
pub use offload::Job;
