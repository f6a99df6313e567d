//! A client whose pipeline is paused until another part of the node has a reply for it.
//!
//! The coordinator lies below the clients, and can't see a connection. So a client's commands carry
//! a [`WaitingClient`], which returns to the clients with the replies
//! (`node-clients/cross_shard.rs`). The client may have closed by then. For the few facts that may
//! change meanwhile, the coordinator asks [`Callers`].

use std::sync::Arc;

use flotilla_access::User;
use flotilla_kv::WatchCheck;
use flotilla_node_base::event::ConnId;
use flotilla_node_base::facts::Facts;
use flotilla_node_requests::WatchChecks;
use flotilla_shard::ShardId;

/// A client that waits for a transaction, a script or a key.
#[derive(Clone, Debug)]
pub struct WaitingClient {
    /// The client's connection.
    pub conn: ConnId,
    /// The client's reply slots, one for each command of the batch.
    pub places: Vec<u64>,
    /// The checks of the client's watch, on which the transaction depends.
    pub watch: WatchChecks,
    /// The client's estimate of its replies' length, bytes. The pause has replaced that estimate,
    /// and its end restores it.
    pub usual_bytes: usize,
    /// Whether the transaction writes.
    pub is_write: bool,
    /// The client's user, for the ACL checks of scripts.
    pub user: Arc<User>,
}

impl WaitingClient {
    /// The watch that `shard` must check; one that is never broken if the shard has no watched key.
    pub fn watch_in(&self, shard: ShardId) -> WatchCheck {
        self.watch.get(&shard).copied().unwrap_or_default()
    }
}

/// The facts about clients on which the coordinator's steps depend.
pub trait Callers {
    /// Whether a client is blocked on a key.
    fn is_blocked(&self, conn: ConnId) -> bool;
    /// Whether a client would not get a reply.
    fn has_left(&self, conn: ConnId) -> bool;
    /// Whether `CLIENT PAUSE` is in force.
    fn are_paused(&self) -> bool;
    /// Whether the clients have memory for a long reply.
    fn have_room(&self, facts: &Facts) -> bool;
}
