//! A whole node as a pure state machine: many Raft groups, routing, waiting clients, retries.
//!
//! A [`Node`] is the state of one event loop: its shards, their tables, its clients and its links
//! to other nodes. A node does no IO. A driver passes it [`Event`]s and executes its [`Output`]s.
//! The real driver and the simulated driver both run this same code.
//!
//! # The parts
//! | part | contents |
//! |---|---|
//! | [`clients`](crate::client) | connections and their open commands |
//! | `sharding` | the placement of keys, and the planner of moves |
//! | `ticker` | the ticks that order the stream of changes |
//! | `coordinator` | commands over several shards |
//! | `requests` | the request queue of each shard |
//! | `cluster` | founding, addresses, joins, stops, planner, new replicas, feature level |
//! | `shards` | replicas, leader state, snapshots, disk and memory limits |
//! | `context`, `transport` | shared state: options, links to other nodes, outputs |
//!
//! A part borrows the lower parts for a call. Results for a higher part are returned, or left as
//! notifications for [`Node`], which knows all parts (`node`, `link_events`). `ARCHITECTURE.md`
//! gives the layer of every module.
//!
//! # The path of a write
//! a client's bytes → its front end (`clients/connection`) → per-shard requests
//! (`clients/dispatch`) → the shard's request queue (`requests`) → the leader, locally or
//! over a link (`shards/forwarded`) → the epoch gate and one Raft entry for all waiting batches
//! (`shards/leader`) → applied by each replica (`shards/replica`) → the reply to the request queue,
//! by sequence number (`replies`) → the client's reply slot (`clients/answers`).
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
//! explains our own words. A boot's *incarnation* is the durable count of the node's starts.

mod api;
mod boot;
mod budget;
mod buffer_pool;
mod clients;
mod cluster;
mod cluster_events;
mod coordination;
mod coordinator;
mod event;
mod facts;
mod gate;
mod health;
mod health_checks;
mod id_map;
mod io;
pub mod limits;
mod link_events;
mod log_line;
mod log_writes;
mod long_turns;
mod long_work;
mod memory;
mod metadata;
mod moves;
mod node;
mod offload;
mod options;
mod prefixes;
pub mod probe;
mod quorum_checks;
mod replies;
mod requests;
pub mod salvage;
mod sharding;
mod shards;
mod small_map;
mod startup;
mod status;
#[cfg(test)]
mod testing;
mod ticker;
mod timeouts;
mod timers;
mod transport;

/// Properties that hold for any bytes from other nodes, for the fuzz targets.
#[cfg(fuzzing)]
pub mod laws {
    /// Checks that frames yield the same packets however their bytes are split.
    pub fn frames(input: &[u8]) {
        crate::transport::codec::laws::frames(input);
    }

    /// Checks that a decoded packet encodes to the same bytes.
    pub fn packets(input: &[u8]) {
        crate::transport::codec::laws::packets(input);
    }
}

pub use boot::{Boot, BootError, Durability};
pub use clients::connection as client;
pub use clients::metadata::Freshness;
pub use clients::settings::table::{SETTINGS, Setting, SettingScope};
pub use clients::stats::activity::Traffic;
pub use clients::stats::command_counts::CommandCount;
pub use cluster::settings::{
    ClusterSetting, SettingBackup, SettingRisk, SettingStore, SettingUnit,
};
pub use event::*;
pub use flotilla_access::{
    HttpDenial, HttpResource, LinkSecrets, NO_PROOF, PasswordHash, Renames, Secrets, Users,
};
pub use flotilla_kv::Relocation;
pub use flotilla_lua::REDIS_VERSION;
pub use health::meters::TcpState;
pub use health::tolerance::{Tolerance, Voter};
pub use health::{Cause, Finding, Health, HealthState, NodeHealth, ShardHealth};
pub use log_line::{LogLevel, LogLine, LogTopic};
pub use log_writes::OPEN_WRITES_MAX;
pub use node::Node;
pub use offload::Job;
pub use options::{FORMER_DISK_IS_LOST, FirstUsers, Options, SENTINEL_MASTER_NAME, Serve, Startup};
pub use sharding::{ShardingReport, sharding_edit};
pub use shards::cache::tiny_sizes::refusal_of_limit;
pub use shards::max_memory::memory_bytes;
pub use shards::snapshots::on_request::SnapshotAnswer;
pub use status::figures::{Figures, SlowCommand};
pub use status::inspect::Inspection;
pub use status::readers::ReaderStatus;
pub use status::{
    CacheDatabase, CacheStatus, IndexBuildStatus, IoActivity, MoveStatus, NodeStatus, Process,
    ReplicaStatus, SentinelStatus, ShardStatus, Status, TrackingStatus,
};
pub use timeouts::Timeouts;
pub use transport::codec::{PREFACE as LINK_PREFACE, describe_link};

/// Counts of durations in microseconds, in the buckets of the Prometheus metrics.
pub type Durations = flotilla_histogram::Histogram<flotilla_histogram::Decimal>;
