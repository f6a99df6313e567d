//! Raft consensus for one group, as a pure state machine.
//!
//! A [`Raft`] is one replica. The replica does no IO, reads no clock and takes all randomness from
//! its seed. The host (the program that embeds the replica) passes in one [`Input`] at a time and
//! carries out the resulting [`Effect`]s. The same inputs produce the same effects. The replica
//! knows nothing about the meaning of entries, network addresses or files.
//!
//! # How to drive it
//!
//! ```
//! use flotilla_raft::*;
//!
//! let id = ReplicaId(1);
//! let founding = SnapshotMeta {
//!     configuration: Configuration::of_voters([id]),
//!     ..SnapshotMeta::default()
//! };
//! let recovered = Recovered { snapshot: founding, ..Recovered::default() };
//! let mut raft = Raft::new(Config::new(id, 42), recovered, Time(0));
//!
//! let mut inputs = vec![Input::Wake];
//! let mut applied = Vec::new();
//! while let Some(input) = inputs.pop() {
//!     let mut effects = Vec::new();
//!     raft.step(raft.deadline(), input, &mut effects);
//!     for effect in effects {
//!         match effect {
//!             // A real host puts the write on disk first, and answers when it is durable.
//!             Effect::Write(write) => inputs.push(Input::Written(write.seq)),
//!             Effect::Note(Note::BecameLeader { .. }) => {
//!                 let payload = Payload::new(b"hello".to_vec());
//!                 inputs.insert(0, Input::Propose { id: RequestId(7), payload });
//!             }
//!             Effect::Apply { entries } => applied.extend(entries),
//!             _ => {}
//!         }
//!     }
//! }
//! assert_eq!(applied.last().expect("it was committed").payload.bytes(), b"hello");
//! ```
//!
//! The [`guide`] covers each topic in the order in which a host needs it. `examples/` has one
//! driver that uses threads and one that runs in virtual time.
//!
//! # The host's contract
//!
//! The [`guide`] ends with all duties on which safety rests. These are the basic ones:
//!
//! - Time never goes backwards. The host rereads [`Raft::deadline`] after every step and steps
//!   [`Input::Wake`] at or after that time. A late wake-up costs availability, never safety.
//! - The host preserves the order within three streams of effects: the writes; `Apply`, `Restore`,
//!   `ReadReady` and `Proposed`; the messages. The network may still lose, duplicate, delay and
//!   reorder messages.
//! - The host performs each [`Write`] in order, and atomically as seen by recovery, and reports
//!   [`Input::Written`] only once the write is durable. The host sends messages immediately: the
//!   core holds back every message that depends on a write, so the leader's and the followers'
//!   disks work in parallel.
//! - The commit index is not persisted. After a restart it equals the snapshot's index until a
//!   leader announces a higher one.
//! - A replica that lost data reported as written must not rejoin under the same id.
//! - The host transfers the snapshot that [`Effect::SendSnapshot`] requests outside the core, for
//!   example with [`chunks`]. The snapshot must be durable at the receiver before
//!   [`Input::SnapshotReceived`].
//! - The host's newest snapshot may be ahead of the start of the log. The log starts at the last
//!   snapshot that a [`Write`] named, and the host keeps that file until a write names another.
//!
//! # Invariants
//!
//! ```text
//! snapshot ≤ commit_index ≤ last_index    applied ≤ emitted ≤ commit_index
//! base ≤ snapshot, or base ≤ applied and base ≤ durable_index
//! durable_index ≤ last covered by each write in flight ≤ last_index
//! term of the last entry ≤ current_term        matched < next ≤ last_index + 1
//! ```
//!
//! Here `base` is the index before the first entry in memory, and `emitted` is the last index in an
//! `Apply` or `Restore`. `emitted` equals the commit index unless the next entry's payload is
//! damaged, the host has lost its state, or flow control holds the entry back. Terms and the commit
//! index never decrease. A replica casts one vote per term, and the vote is durable before any
//! replica counts it. A broken invariant panics, also in release builds, because a faulty replica
//! must stop. A malformed message is ignored. A message that proves a breach of safety, such as a
//! second leader in one term, panics too.
//!
//! # Changing the group
//!
//! [`Input::ChangeMembership`] names the desired voters and learners, independently of the current
//! ones. The host starts the new replicas first. Each starts empty, with the group's initial
//! configuration as its snapshot at index 0, and with an id higher than any id ever used. The
//! leader reports [`Effect::Completed`] once the new configuration is committed. A removed replica
//! may never hear of its removal, so its host must learn of it from the caller that requested the
//! change.
//!
//! [`Input::TransferLeadership`] transfers the leadership without waiting for an election timeout.
//! A leader whose disk or state machine stalls starts a transfer on its own.
//!
//! # The messages
//!
//! | message | reply | waits for durability |
//! |---|---|---|
//! | `RequestPreVote` | `PreVoteReply` | no: it promises nothing |
//! | `RequestVote` | `VoteReply` | the request waits for the candidate's own vote, the reply for the granted vote |
//! | `AppendEntries` | `AppendReply` | `Matched` covers only durable entries, and waits for a durable term |
//! | `ReadIndex` | `ReadIndexReply` | no |
//! | `FetchEntries` | `FetchedEntries` | a request names a durable term, and entries are reported missing only in that term, once it is durable |
//! | `FetchSnapshot` | a snapshot ([`Effect::SendSnapshot`]) | no |
//! | `TimeoutNow` | a `RequestVote` that overrides leader stickiness | as in any election |
//!
//! # Reads
//!
//! [`Input::Read`] gives the host a read index. Once the host has applied that index, a read of its
//! state is linearizable. By default a quorum confirms each round of reads, so reads do not depend
//! on clocks. A read forwarded by another replica's host needs no round if that replica and the
//! leader form a quorum ([`Raft::confirmed_by`]). If the configuration enables leases
//! ([`Input::SetLease`]), the leader serves reads locally. The host must then check
//! [`Raft::lease_until`] after reading the value.
//!
//! # Between distant replicas
//!
//! Three options save round trips: [`Raft::commit_early_at`] for writes at a follower,
//! [`Raft::set_open_rounds_max`] for reads at the leader, and [`Raft::enable_read_leases`] for
//! reads at every voter.
//!
//! # Where to find the paper
//!
//! `election` [Raft §5.2, §5.4.1], `replication` and `sending` [Raft §5.3], `commit` [Raft §5.4.2],
//! `configuration`, `quorum` and `membership` [Raft §6, Thesis §4], `snapshot` [Raft §7], `read`
//! and `lease` [Raft §8, Thesis §6.4], `transfer` [Thesis §3.10], `repair` [PAR FAST'18]. `log`,
//! `writes` and `progress` hold the state listed in Figure 2, extended for pipelining and
//! asynchronous writes. `force`, `claim`, `deferred_replication`, [`host`] and [`chunks`] have no
//! counterpart in the papers.
#![no_std]
#![forbid(unsafe_code)]

extern crate alloc;

mod backlog;
pub mod chunks;
mod claim;
pub mod codec;
mod commit;
mod config;
mod configuration;
mod digest;
mod early_commit;
mod election;
mod force;
#[doc = include_str!("guide.md")]
pub mod guide {}
mod deferred_replication;
pub mod host;
mod invariants;
mod io;
mod lease;
mod log;
mod lost_state;
mod membership;
mod message;
mod progress;
mod quorum;
mod raft;
mod random;
mod read;
mod read_lease;
mod repair;
mod replication;
mod role;
mod sending;
mod signal;
mod snapshot;
mod status;
mod transfer;
#[cfg(test)]
mod twins;
mod types;
mod writes;

pub use config::Config;
pub use force::ForcedRecovery;
pub use io::*;
pub use message::*;
pub use raft::Raft;
pub use random::SplitMix64;
pub use signal::{Signal, SignalKind, Stamp};
pub use status::{FollowerState, FollowerStatus, RoleName, Status};
pub use types::*;
