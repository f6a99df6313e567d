//! A node's state for the commands that control the clients of all nodes (P19).
//! `client_control.rs` describes the protocol, and drives this part.
//!
//! | file | keeps |
//! |---|---|
//! | [`requests`] | the commands of this node's clients, until all nodes have answered |
//! | [`pause`] | the cluster's pause, and the commands that had started before it |
//! | [`watchers`] | the nodes with monitors, and the lines for them |

pub(crate) mod pause;
pub(crate) mod requests;
pub(crate) mod watchers;

use std::collections::VecDeque;

use flotilla_node_io::Io;
use flotilla_node_io::transport::codec::{ClientsMessage, Control, ControlRequest};
use flotilla_shard::{MAX_NODES, NodeId};

use pause::{ClusterPause, Drain};
use requests::{OPEN_MAX, OpenRequests};
use watchers::Watchers;

/// The most listings that wait for their turn. No node has more than [`OPEN_MAX`] open.
const LISTINGS_MAX: usize = OPEN_MAX * MAX_NODES;

/// A node's state.
#[derive(Debug, Default)]
pub(crate) struct ClientControl {
    /// The position of the last stored command that this node has run.
    pub(crate) applied: u64,
    pub(crate) requests: OpenRequests,
    pub(crate) pause: ClusterPause,
    /// The pauses that this node has begun, but not confirmed yet.
    pub(crate) drains: Vec<Drain>,
    pub(crate) watchers: Watchers,
    /// The requests for a listing of this node's clients.
    listings: VecDeque<ControlRequest>,
}

impl ClientControl {
    /// Queues a request for a listing. If there is no room, the request times out at its node.
    pub(crate) fn queue_listing(&mut self, request: ControlRequest) {
        if self.listings.len() < LISTINGS_MAX {
            self.listings.push_back(request);
        }
    }

    /// Takes the oldest request for a listing.
    pub(crate) fn take_listing(&mut self) -> Option<ControlRequest> {
        self.listings.pop_front()
    }

    /// Whether a request for a listing waits.
    pub(crate) fn has_listings(&self) -> bool {
        !self.listings.is_empty()
    }
}

/// Sends a message to a peer at the end of the turn, if its link is up.
pub(crate) fn send(io: &mut Io, node: NodeId, message: ClientsMessage) {
    io.queue_control(node, &Control::Clients(message));
}
