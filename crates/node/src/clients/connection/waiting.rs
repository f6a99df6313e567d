//! Shows clients to the coordinator.

use std::sync::Arc;

use super::{Caller, Client, Connections};
use crate::coordinator::{Callers, WaitingClient};
use crate::event::ConnId;
use crate::requests::WatchChecks;

impl Client {
    /// Pauses the pipeline until these places of the reply queue are filled.
    pub(crate) fn wait_for(
        &mut self,
        conn: ConnId,
        places: Vec<u64>,
        is_write: bool,
    ) -> WaitingClient {
        let (usual_bytes, user) = (self.pause_pipeline(), Arc::clone(self.user()));
        WaitingClient { conn, places, watch: WatchChecks::default(), usual_bytes, is_write, user }
    }
}

impl Callers for Connections {
    fn is_blocked(&self, conn: ConnId) -> bool {
        self.get(conn).and_then(Caller::blocked_id).is_some()
    }

    fn has_left(&self, conn: ConnId) -> bool {
        self.get(conn).is_none() || self.is_gone(conn)
    }

    fn are_paused(&self) -> bool {
        self.is_paused()
    }
}
