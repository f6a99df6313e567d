//! The driver of real nodes: sockets, threads, clocks and the disk around `flotilla-node`.
//!
//! [`run`] starts the nodes of a process, most often one, and returns when it was told to stop
//! (SIGINT, SIGTERM, the end of its parent) or had to. It decides nothing: what to send, write and
//! answer is the node's to say, and the simulator drives the same node.
//!
//! # Threads
//!
//! Each node has them all, but for the one of signals:
//!
//! | thread | does |
//! |---|---|
//! | lane (the first node's is the caller's) | sockets, the node, frames of the log while the disk is quick |
//! | log writer | frames of the log while the disk is slow |
//! | file maker | new segments, for which the log may wait |
//! | file remover | files that nothing needs any more |
//! | helper | snapshot files: whatever else may take long and no client waits for |
//! | admin | `/healthz`, `/readyz`, `/status.json`, `/metrics`; copies of shards for backups |
//! | resolver | one lookup of a host name, then it ends |
//! | certificates | reading TLS certificates again when their files change |
//! | signals, watchdog | a clean stop; the end of a process whose lane is stuck |
//!
//! # Invariants
//!
//! - What a turn sends leaves before the turn's frame is written; the node holds back what must
//!   not leave before the frame is durable.
//! - A failed write or sync ends the process, and is never tried again.
//! - A frame is reported as written only when the system said that it is durable.

mod admin;
mod backup;
mod clock;
mod config;
mod connection;
mod console;
mod disk;
mod frames;
mod guard;
mod helper;
mod lane;
mod memory;
mod metrics;
mod network;
mod outbox;
mod own_address;
mod ports;
mod probe;
mod process;
mod recovering;
mod space;
mod start;
mod supply;
mod sync;
mod tls;
mod usage;
mod watch;
mod worker;

#[cfg(test)]
mod tests;
#[cfg(all(test, feature = "threads"))]
mod threads;

pub use config::{Config, PortWish, ServerError};
pub use console::warn;
pub use disk::create_durably;
pub use flotilla_node::{
    LinkSecrets, MoveStatus, NodeStatus, Options as NodeOptions, PasswordHash, ReplicaStatus,
    Serve, ShardStatus, Status, memory_bytes, setting,
};
pub use flotilla_storage::Options as StorageOptions;
pub use memory::resident_memory;
pub use own_address::{is_local, resolve};
pub use ports::{CLUSTER_PORT_DISTANCE, HTTP_PORT_DISTANCE, connect, listen};
pub use process::run;
pub use tls::{Authority, TlsClient, TlsConfig, TlsStream};
