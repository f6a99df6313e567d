//! Passes the messages of client-side caching between the leaders and
//! [`tracking`](super::tracking).
//!
//! A node with `CLIENT TRACKING` clients subscribes to their keys at the shards' leaders. A leader
//! reports each change of such a key, and the node sends its clients the invalidations (P28). One
//! kind of packet has both directions, and a leader on this node needs no packet.

use flotilla_kv::keyspace::ChangeKind;
use flotilla_kv::moves::NEW_OWNERS;
use flotilla_node_base::facts::Facts;
use flotilla_node_io::Io;
use flotilla_node_io::transport::codec::{LinkError, TrackingItem, TrackingItems, TrackingMessage};
use flotilla_node_shards::leader::trackers::Invalidation;
use flotilla_shard::NodeId;

use crate::status::TrackingStatus;
use crate::{Backend, Clients};

impl Clients {
    /// Handles a peer's packet: its subscriptions here, and the changes in the shards it leads.
    pub fn on_tracking(
        &mut self,
        facts: &Facts,
        io: &mut Io,
        backend: &mut Backend<'_>,
        node: NodeId,
        body: &[u8],
    ) -> Result<(), LinkError> {
        for item in TrackingItems::new(body) {
            match item? {
                (shard, TrackingMessage::Alive(number)) => self.tracking.on_alive(shard, number),
                item @ (_, TrackingMessage::Changed { .. }) => {
                    self.on_changed(facts, backend, item);
                }
                item => backend.shards.on_tracking_item(facts, io, node, item),
            }
        }
        self.tracking.send(facts, &mut self.connections);
        Ok(())
    }

    /// Delivers the invalidations of the local leaders to this node's clients and to peers.
    #[cold]
    pub fn deliver_invalidations(
        &mut self,
        facts: &Facts,
        io: &mut Io,
        backend: &mut Backend<'_>,
        all: Vec<Invalidation>,
    ) {
        for invalidation in all {
            if invalidation.node == facts.me {
                self.on_changed(facts, backend, invalidation.item());
            } else {
                io.queue_tracking(invalidation.node, invalidation.item());
            }
        }
        self.tracking.send(facts, &mut self.connections);
    }

    /// The counts of client-side caching.
    pub fn tracking_status(&self) -> TrackingStatus {
        self.tracking.status()
    }

    /// Handles a leader's report of a changed key, or of a move of keys.
    fn on_changed(
        &mut self,
        facts: &Facts,
        backend: &mut Backend<'_>,
        (shard, message): TrackingItem<'_>,
    ) {
        if let TrackingMessage::Changed { kind, seq, key } = message {
            // The map tells which keys have moved.
            if (kind, key) == (ChangeKind::Flush, NEW_OWNERS) {
                return backend.sharding.on_news_of_move(facts, backend.requests, shard);
            }
            // `NOLOOP` needs the client that has written. A change arrives before the reply to its
            // write, so a write of this node is still pending.
            let writer = backend.requests.owner_of_write(shard, seq);
            self.tracking.on_change(&self.connections, kind, key, writer);
        }
    }
}
