//! The end of a planned stop, as in the server: the node reads no more requests, and answers those
//! that it has read.

use super::World;
use crate::queue::Micros;

impl World {
    /// Stops reading from a machine's clients. Returns whether the process must go on, which it
    /// does no longer than `until`. Fails the run if the node ends although it owes a reply.
    pub(super) fn drain(&mut self, at: usize, until: Micros) -> bool {
        let clients = self.network.select(|connection| {
            connection.parties[0].machine().is_none() && connection.parties[1].machine() == Some(at)
        });
        for id in clients {
            self.network.pause(id, 1, true);
        }
        let Some(process) = &self.machines[at].process else { return false };
        if process.node.has_pending_requests() || !process.inbox.is_empty() {
            return self.now < until;
        }
        if let Some(call) = self.owed_reply(at) {
            self.fail(format!("node {} stops in good order without answering {call}", at + 1));
        }
        false
    }
}
