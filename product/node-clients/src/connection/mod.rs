//! Client connections: the protocol state of each, and the table of all.
//!
//! A [`Client`] is one connection of either [`PortKind`](flotilla_node_base::event::PortKind). The
//! node feeds in received bytes and polls for the next command. The connection itself rejects
//! protocol errors, unknown commands, wrong arity, missing permissions and exceeded limits. The
//! node either replies to a command at once, or reserves a slot in the reply queue and fills it
//! when the shards answer.
//!
//! The code calls a reply slot a `place`. All state here is local to the node's event loop, and no
//! log has any of it.
//!
//! Inside the node, three more types build on [`Client`]:
//!
//! | type | is |
//! |---|---|
//! | `Caller` | a client with its open requests, and the reason why its next command waits |
//! | `Connections` | all callers; decides who runs next, applies back pressure, and emits the replies |
//! | `Connection` | one caller, borrowed together with the schedule |
//!
//! ```
//! use flotilla_access::Users;
//! use flotilla_node_base::event::{Now, PortKind};
//! use flotilla_node_base::options::Options;
//! use flotilla_node_clients::connection::{Client, Connected, Next};
//! use flotilla_raft::Time;
//!
//! let now = Now { time: Time(0), wall_ms: 0 };
//! let (remote, local) = ("10.0.0.9:40000".to_owned(), "10.0.0.1:7001".to_owned());
//! let connected = Connected { id: 1, port_kind: PortKind::Plain, remote, local };
//! let options = Options::default();
//! let mut client = Client::new(connected, &options, &Users::default(), now);
//!
//! client.feed(b"GET cart:7\r\nNOSUCH\r\n", now);
//! let next = client.next(&options, 0);
//! let Next::Command(spec) = next else { panic!("a whole request has arrived") };
//! assert_eq!(spec.name, "get");
//! let place = client.defer();
//! assert!(matches!(client.next(&options, 0), Next::Idle));
//!
//! client.fill(place, b"_\r\n");
//! let mut out = Vec::new();
//! assert!(!client.take_output(&mut out));
//! assert!(out.starts_with(b"$-1\r\n-ERR unknown command 'NOSUCH'"));
//! ```
//!
//! # Invariants
//! - Replies leave in the order of their requests, each in the protocol that was in force when its
//!   request was decoded (`HELLO` in mid-pipeline changes only what follows, and its own reply).
//! - The connection closes only after every earlier reply has been sent, so neither `QUIT` nor a
//!   protocol error hides the outcome of a write.
//! - Buffers grow with bytes received, never with lengths declared (P15).

mod admission;
pub mod caller;
mod census;
mod client;
mod closed_clients;
mod connections;
mod control_progress;
mod description;
mod error_codes;
mod holdings;
mod identity;
mod idle_clients;
mod input;
pub mod long_requests;
mod metadata_waits;
mod monitors;
mod output;
pub mod output_buffers;
pub mod pause;
mod queueing;
mod ready_queue;
pub mod replanning;
mod replies;
mod replying;
pub mod schedule;
mod session;
mod shared_messages;
mod slow_clients;
pub mod started;
mod subscriptions;
mod tracking_mode;
mod waiting;
mod watch;

pub use client::Client;
pub use flotilla_node_base::event::Connected;
pub use input::Next;
pub use replying::REPLY_BYTES_MAX;
pub use session::Protocol;

pub(crate) use caller::Caller;
pub(crate) use census::Census;
pub(crate) use client::{id_base_of, reachable_ip};
pub use connections::Connections;
pub(crate) use control_progress::ControlOutcome;
pub(crate) use description::Listed;
pub(crate) use identity::{Identity, reason_of};
pub(crate) use metadata_waits::{MetadataLeaseWait, VersionCheck};
pub use output::Closing;
pub(crate) use output::Flushed;
pub(crate) use pause::PauseSpan;
pub use pause::Paused;
pub(crate) use queueing::Queued;
pub(crate) use replanning::Replan;
pub use replies::Conversion;
pub(crate) use schedule::{Connection, Start, Wait};
pub(crate) use session::{ClientChange, Session};
pub(crate) use started::StartedCommand;
pub(crate) use subscriptions::{Subscription, Subscriptions};
pub(crate) use tracking_mode::{TrackedKeys, TrackingMode};
