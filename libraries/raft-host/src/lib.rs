//! A durable, replicated state machine on tokio.
//!
//! You write a [`StateMachine`], and give each [`Replica`] a directory and the addresses of its
//! group. This crate supplies the rest around the core of [`flotilla_raft`]: the log, the links,
//! snapshots, retries and changes of members. The crate runs on Linux, and for development on other
//! Unix systems.
//!
//! ```
//! use std::io::{self, Read};
//!
//! use flotilla_raft_host::{Config, Replica, Snapshot, StateMachine};
//!
//! #[derive(Default)]
//! struct Journal(Vec<u8>);
//!
//! impl StateMachine for Journal {
//!     fn apply(&mut self, command: &[u8]) -> Vec<u8> {
//!         self.0.extend(command);
//!         self.0.len().to_string().into_bytes()
//!     }
//!
//!     fn snapshot(&self) -> Snapshot {
//!         self.0.clone().into()
//!     }
//!
//!     fn restore(&mut self, snapshot: &mut dyn Read) -> io::Result<()> {
//!         self.0.clear();
//!         snapshot.read_to_end(&mut self.0).map(drop)
//!     }
//! }
//!
//! async fn serve(address: &str) -> Result<(), Box<dyn std::error::Error>> {
//!     let config = Config::new("data", address, ["db1:7000", "db2:7000", "db3:7000"]);
//!     let replica = Replica::start(config, Journal::default()).await?;
//!     let reply = replica.propose("hello").await?;
//!     let length = replica.read(|journal| journal.0.len()).await?;
//!     assert!(length >= str::from_utf8(&reply)?.parse()?);
//!     Ok(replica.stop().await?)
//! }
//! ```
//!
//! A [`DiskMachine`] keeps its state in files instead. `examples/hash_table.rs` and
//! `examples/sqlite.rs` are whole services, and the package's `guide.md` is the guide.
//! [`simulation`] tests your machine under seeded faults.
//!
//! # Guarantees
//!
//! - A proposal succeeds only once a majority of the voters has synced it to disk.
//! - Proposals and reads are linearizable, at every replica, and rely on no clock.
//! - A proposal takes effect at most once, and never after [`Error::NotApplied`].
//! - A replica that has lost its directory, or finds that it may have forgotten a vote or an entry,
//!   takes no part in the group until it is added again.
//!
//! These hold if the state machine is deterministic, if a sync survives a power failure, and if no
//! directory is copied or restored from a backup. A replica notices such a rollback only if the
//! replica meets a peer that has been running since.
//!
//! # Left out
//!
//! A replica is in one group; a process may run several replicas. There are no leases, and a member
//! keeps its address. For more, write [your own host](flotilla_raft::guide) around the core.

#![forbid(unsafe_code)]

mod config;
mod disk_machine;
mod driver;
mod error;
mod host;
mod machine;
mod offline;
mod replica;
pub mod simulation;
mod status;
mod ticket;
#[cfg(feature = "tls")]
mod tls;
mod transport;

pub use config::Config;
pub use disk_machine::{Commands, DiskMachine, Record};
pub use error::{Cause, Error, Failure};
pub use machine::{Command, Position, Snapshot, StateMachine};
pub use offline::{Survivor, force_recovery, force_recovery_as, inspect};
pub use replica::Replica;
pub use status::{Counters, Leader, Member, Problem, Status, Transfer};
pub use ticket::Ticket;
#[cfg(feature = "tls")]
pub use tls::Tls;
pub use transport::Transport;

/// The length of the longest command: 4 MiB. Heartbeats wait behind a command on its link.
pub const COMMAND_BYTES_MAX: usize = 4 << 20;
