//! The methods of [`Shards`](super::Shards), which join its parts. No other module of the shards
//! names that type.
//!
//! | file | joins the parts for |
//! |---|---|
//! | [`raft_driver`] | the steps of the Raft cores, and their effects |
//! | [`lifecycle`] | the start, load, repair and removal of a replica |
//! | [`halts`] | the replicas that can't pass an entry |
//! | [`peers`] | the messages, signals and announcements of other nodes |
//! | [`requests`] | the writes, reads and blocked clients of the local leaders |
//! | [`leadership`] | the known leaders, and the transfers of leadership |
//! | [`membership`] | the learners and voters that a leader adds and removes |
//! | [`capacity`] | the limits of disk and memory, eviction, and the search indexes |
//! | [`snapshots`] | the snapshots that the node creates, sends and receives |
//! | [`jobs`] | the work on other threads |
//!
//! A step may change any part, and may end a leadership. So a method that has stepped a core looks
//! its replica up again.

mod capacity;
mod halts;
mod jobs;
mod leadership;
mod lifecycle;
pub mod membership;
mod peers;
mod raft_driver;
mod requests;
mod snapshots;
