//! The clients as the coordinator sees them.
//!
//! The coordinator runs the commands over several shards. As a lower layer it can't name the
//! clients' types. So a command carries a [`WaitingClient`], and the coordinator asks its few
//! questions through [`Callers`]. Scripts, searches and blocked commands use a [`WaitingClient`]
//! too.

use std::sync::Arc;

use flotilla_node_base::event::ConnId;
use flotilla_node_base::facts::Facts;
use flotilla_node_coordinator::{Callers, WaitingClient};
use flotilla_node_requests::WatchChecks;

use super::{Caller, Client, Connections};

impl Client {
    /// Holds back the client's next command, and returns the handle for answering the reply slots
    /// `places`. The handle must reach `Clients::answer_waiting`, which resumes the pipeline.
    pub(crate) fn wait_for(
        &mut self,
        conn: ConnId,
        places: Vec<u64>,
        is_write: bool,
    ) -> WaitingClient {
        let usual_bytes = self.pause_pipeline();
        let user = Arc::clone(self.user());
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

    fn have_room(&self, facts: &Facts) -> bool {
        self.reply_room(facts, 0) > 0
    }
}
