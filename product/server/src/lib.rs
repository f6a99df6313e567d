//! The driver of real nodes: sockets, threads, clocks and the disk around `flotilla-node`.
//!
//! [`run`] starts the nodes of a process, usually one, and returns after a stop request (SIGINT,
//! SIGTERM, the exit of the parent process) or a fatal error. The driver makes no decisions: the
//! node determines all messages, writes and replies, and the simulator drives the same node.
//!
//! All shards of a node share one log. Begin with `process.rs`, `start.rs` and `lane.rs`, then read
//! `network.rs` and `frames.rs`.
//!
//! # Threads
//!
//! Each node has all of these threads, except that a process has those for signals once:
//!
//! | thread | does |
//! |---|---|
//! | lane (the first node's is the caller's) | sockets, the node, frames of the log while the disk is fast |
//! | IO threads (`io-threads` less one) | reads, writes and encryption for clients, while the lane is busy |
//! | log writers | frames of the log while the disk is slow |
//! | file maker | new segments, for which the log may wait |
//! | file remover | removing obsolete files |
//! | helper | snapshot files, and other slow work that no client waits for |
//! | read-ahead | the next parts of a long snapshot file, while the helper reads that file |
//! | jobs (up to one for each core) | commands on many elements, for which only their own shard waits; the tables of a snapshot |
//! | script | scripts that may run until a client kills them |
//! | search (up to one for each core) | scans of vectors and merges of long results, for which no shard waits |
//! | file tasks | the files of `CONFIG` and `ACL`, if the node has such files |
//! | dump writer | the RDB file of a save |
//! | relay (two for each) | copying bytes between a tool and another node |
//! | admin | health checks, status, metrics and the page; copies of shards for backups |
//! | disk probe | a sync now and then while the log is idle, which shows a slow or hung disk |
//! | resolver | one lookup of a host name per thread |
//! | credentials | reading the TLS files, the secret and the password when they change |
//! | signals, watchdog | clean shutdown; ending a process whose lane is stuck |
//!
//! # Invariants
//!
//! - A turn's messages are sent before the turn's frame is written; the node holds back messages
//!   that must wait until the frame is durable.
//! - A failed write or sync ends the process, and is never retried.
//! - A frame is reported as written only after the system has confirmed that the frame is durable.

mod admin;
mod allocator;
mod backup;
mod batch_channel;
mod clock;
mod config;
mod connection;
mod crash_file;
mod credentials;
mod defragmentation;
mod dump;
mod file_tasks;
mod frames;
mod helper;
mod http_log;
mod io_threads;
mod job_pool;
mod known_files;
mod lane;
mod limits;
mod memory;
mod metrics;
mod network;
mod opening;
mod outbox;
mod page;
mod ports;
mod probe;
mod process;
mod process_setup;
mod read_ahead;
mod recovering;
mod reloading;
mod shared_state;
mod space;
mod start;
mod sync;
mod text_log;
mod timestamp;
mod tls;
mod tls_switch;
mod unix_socket;
mod usage;
mod worker;

#[cfg(test)]
mod tests;
#[cfg(all(test, feature = "threads"))]
mod threads;

pub use clock::wall_ms;
pub use config::{Config, ConfigFiles, Listening, PortSetting, ServerError};
pub use credentials::{CredentialFiles, read_secrets};
pub use flotilla_address::{is_local, resolve};
pub use flotilla_disk::create_durably;
pub use flotilla_node::{
    Cause, FileOutcome, FileTask, FirstUsers, Health, HealthState, LinkSecrets, LogLevel,
    MoveStatus, NodeStatus, Options as NodeOptions, PasswordHash, REDIS_VERSION, Renames,
    ReplicaStatus, SENTINEL_MASTER_NAME, SETTINGS, Serve, Setting, SettingScope, ShardStatus,
    Startup, Status, TLS_FILES, Timeouts, Tolerance, Users, Voter, memory_bytes, refusal_of_limit,
    top, with_all_channels,
};
pub use flotilla_storage::Options as StorageOptions;
pub use io_threads::IoThreads;
pub use known_files::{is_known, is_known_nearby, record_files};
pub use limits::IO_THREADS_MAX;
pub use memory::default_limit as default_memory_limit;
pub use ports::{
    CLUSTER_PORT_DISTANCE, HTTP_PORT_DISTANCE, SENTINEL_PORT_DISTANCE, connect, listen,
};
pub use process::run;
pub use process_setup::{create_private_files, ignore_stray_signals, make_private};
pub use reloading::{Reloading, read_small_file};
pub use text_log::{LogFormat, LogTarget, log_line, log_to, start_log, warn};
pub use timestamp::utc;
pub use tls::{
    Authority, PlainLinks, TlsCiphers, TlsClient, TlsConfig, TlsStream, Trust, install_tls_provider,
};
