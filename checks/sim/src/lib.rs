//! A deterministic simulator for whole clusters: clock, network, disks, clients, faults, checkers.
//!
//! A run is a cluster of real nodes ([`flotilla_node::Node`]) with their real logs
//! ([`flotilla_storage::Log`]) in one thread, and is a function of its seed. The simulator replaces
//! only the server's drivers: sockets by connections that delay, cut and break, files by a disk
//! that loses and tears unsynced writes, threads by an event queue, and the clock by one that jumps
//! to the next event. `docs/internals/sim.md` describes the layers of this crate.
//!
//! ```
//! let report = flotilla_sim::run_seed(6).expect("the run went well");
//! assert!(report.counters.short_calls_checked > 0);
//! assert_eq!(flotilla_sim::run_seed(6), Ok(report));
//! ```
//!
//! # Checks
//! - After every turn of a node: Raft's safety properties ([`check`], one file per property).
//! - Every key's history is linearizable ([`check::linearizability`]), every write takes effect
//!   exactly once ([`check::once`]), and keys with a time to live expire.
//! - Any command of the command table, alone or in a transaction or a script, gets the reply of a
//!   sequential model, and an acknowledged change of users or functions holds on every node.
//! - Clients get only the errors that the documentation allows.
//! - A quorum makes progress without the rest. After the full repair, all requests are answered,
//!   every shard accepts writes through every node, and all replicas converge.
//! - No node panics, exits, halts a shard, reports false damage, or ignores real damage.
//!
//! # Invariants
//! All random numbers come from generators that the run's seed determines, and are drawn in the
//! order of events. No hash table is iterated. So equal seeds give equal runs, in debug and release
//! builds alike.
//!
//! # Left out
//! The faults that the product cannot survive yet: [`NOT_SURVIVED_YET`].
#![forbid(unsafe_code)]

mod acts;
mod causes;
mod chart;
pub mod check;
mod clients;
mod clock;
mod cluster;
mod config;
mod contacts;
mod counters;
mod event;
mod evidence;
mod families;
mod family;
mod fault;
mod faults;
mod features;
mod forcing;
mod groups;
mod helper;
mod history;
mod hosts;
mod lanes;
mod layout;
mod machine;
mod marks;
mod mixed;
mod network;
mod packets;
mod pairs;
mod phases;
mod poison;
mod queue;
mod random;
mod replay;
mod run;
mod scenario;
mod scenarios;
mod script;
mod sectors;
mod shrink;
mod sweeps;

mod trace;

mod read_errors;
mod wait;
mod workload;
mod world;

pub use clock::Micros;
pub use config::{Config, Driver, Ending, Mutant, Tempo, Workload};
pub use counters::Counters;
pub use evidence::{lacking, missing_pairs, wrong_pairs};
pub use families::{LONG_EVERY, config_of, family, family_with, is_family, seed_aimed_at};
pub use fault::{Fault, NOT_SURVIVED_YET, Planned};
pub use features::{Feature, Features};
pub use flotilla_kv::rare::Branch;
pub use forcing::Forcing;
pub use history::{Call, History, KeyReply, KeyState, Operation, OperationId, Outcome};
pub use marks::{Mark, Marks};
pub use pairs::{Meetings, Pair, PairCounts};
pub use random::Random;
pub use replay::{Replay, trace_of};
pub use run::{Failure, Report, run, run_seed};
pub use scenario::Scenario;
pub use script::Script;
pub use sectors::{Change, Healing, Scattered, Sector, sectors, try_scattered, try_sector};
pub use shrink::shrink;
pub use sweeps::{Depth, Meter, START_FLAGS, StartFlag, Sweep, numeric_ends, sample_requests};
pub use trace::Listener;
pub use world::World;
