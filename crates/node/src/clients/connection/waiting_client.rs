//! A client whose pipeline is paused until another part of the node has a reply for it.

use std::sync::Arc;

use flotilla_access::User;
use flotilla_kv::WatchCheck;
use flotilla_shard::ShardId;

use super::{Client, WatchChecks};
use crate::event::ConnId;

/// A client that waits for a transaction, a script or a key.
#[derive(Clone, Debug)]
pub(crate) struct WaitingClient {
    /// The client's connection.
    pub(crate) conn: ConnId,
    /// The places in the reply queue, one per command of the batch.
    pub(crate) places: Vec<u64>,
    /// The checks of the client's watch, on which the transaction depends.
    pub(crate) watch: WatchChecks,
    /// The expected reply size to restore afterwards, bytes.
    pub(crate) usual_bytes: usize,
    /// Whether the transaction writes.
    pub(crate) is_write: bool,
    /// The client's user, for the ACL checks of scripts.
    pub(crate) user: Arc<User>,
}

impl WaitingClient {
    /// Pauses a client's pipeline until these places of its reply queue are filled.
    pub(crate) fn pause(
        client: &mut Client,
        conn: ConnId,
        places: Vec<u64>,
        is_write: bool,
    ) -> Self {
        let (usual_bytes, user) = (client.pause_pipeline(), Arc::clone(client.user()));
        Self { conn, places, watch: WatchChecks::default(), usual_bytes, is_write, user }
    }

    /// The watch that `shard` must check.
    pub(crate) fn watch_in(&self, shard: ShardId) -> WatchCheck {
        self.watch.get(&shard).copied().unwrap_or_default()
    }
}
