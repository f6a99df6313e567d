//! The leader's side of client-side caching (P28): which node wants to hear of which keys.
//!
//! Subscriptions are not replicated. They end with the leader's term or with the link to their
//! node, which then drops the caches of its clients.
//!
//! A node subscribes to the hashes of the keys that its clients have cached, or to prefixes. For
//! each applied change of such a key, the leader queues an *invalidation*, ahead of the write's
//! reply. A collision of hashes only invalidates a key too many.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use flotilla_kv::keyspace::{ChangeKind, ChangedKey, ChangedKeys};
use flotilla_node_base::facts::Facts;
use flotilla_node_base::prefixes::prefixes_of;
use flotilla_node_base::small_map::SmallMap;
use flotilla_node_io::Io;
use flotilla_node_io::transport::codec::{TrackingItem, TrackingMessage};
use flotilla_node_io::transport::peers::Peer;
use flotilla_shard::{NodeId, ShardId};
use xxhash_rust::xxh3::xxh3_64;

use crate::replicas::Replicas;

/// The subscriptions of a shard, by node.
#[derive(Debug, Default)]
pub(crate) struct Trackers {
    subscriptions: SmallMap<NodeId, Subscription>,
}

#[derive(Debug, Default)]
struct Subscription {
    /// The number that the node has given this subscription, and names in each renewal.
    number: u64,
    /// The boot nonce of the node, by which its own writes are known.
    nonce: u64,
    /// The number of tracked keys with each hash.
    hashes: BTreeMap<u64, u32>,
    #[expect(clippy::zero_sized_map_values, reason = "`prefixes_of` searches a map")]
    prefixes: BTreeMap<Vec<u8>, ()>,
}

/// A change that a node must hear of before the reply to the write.
#[derive(Debug)]
pub struct Invalidation {
    /// The node whose clients track the key.
    pub node: NodeId,
    shard: ShardId,
    kind: ChangeKind,
    /// The sequence number of the write if it is the node's own, and otherwise 0.
    seq: u64,
    key: Vec<u8>,
}

impl Invalidation {
    /// The message for the node.
    pub fn item(&self) -> TrackingItem<'_> {
        (self.shard, TrackingMessage::Changed { kind: self.kind, seq: self.seq, key: &self.key })
    }
}

/// The hash under which a key is tracked.
pub fn tracked_hash(key: &[u8]) -> u64 {
    xxh3_64(key)
}

impl Trackers {
    /// Whether any node has a subscription, so that entries must name their changed keys.
    pub(crate) fn has_any(&self) -> bool {
        !self.subscriptions.is_empty()
    }

    /// Ends a node's subscription.
    pub(crate) fn forget(&mut self, node: NodeId) {
        self.subscriptions.remove(&node);
    }

    /// Adds the invalidations for the changes of an entry to `out`.
    pub(crate) fn on_changes(
        &self,
        shard: ShardId,
        keys: &ChangedKeys,
        out: &mut Vec<Invalidation>,
    ) {
        keys.iter().for_each(|change| self.on_change(shard, change, out));
    }

    /// Invalidates all keys, since the table is replaced by a snapshot.
    pub(crate) fn on_new_table(&self, shard: ShardId, out: &mut Vec<Invalidation>) {
        self.on_change(shard, ChangedKey { key: b"", writer: None, kind: ChangeKind::Flush }, out);
    }

    /// Adds an invalidation for each node that has subscribed to the changed key.
    fn on_change(&self, shard: ShardId, change: ChangedKey<'_>, out: &mut Vec<Invalidation>) {
        let ChangedKey { key, writer, kind } = change;
        let hash = tracked_hash(change.key);
        for (&node, subscription) in self.subscriptions.iter() {
            let has_prefix = || prefixes_of(&subscription.prefixes, key).next().is_some();
            if kind == ChangeKind::Flush
                || subscription.hashes.contains_key(&hash)
                || (kind == ChangeKind::Applied && has_prefix())
            {
                let own = writer.filter(|writer| writer.nonce == subscription.nonce);
                let seq = own.map_or(0, |writer| writer.seq);
                let key = key.to_vec();
                out.push(Invalidation { node, shard, kind, seq, key });
            }
        }
    }

    /// Handles a message of a node with this boot nonce. Returns the answer, if any.
    fn on_message(
        &mut self,
        (node, nonce): (NodeId, u64),
        message: TrackingMessage<'_>,
    ) -> Option<TrackingMessage<'static>> {
        if let TrackingMessage::Begin(number) = message {
            self.subscriptions.insert(node, Subscription { number, nonce, ..Default::default() });
        }
        let subscription = self.subscriptions.get_mut(&node)?;
        match message {
            TrackingMessage::Begin(number) | TrackingMessage::Renew(number) => {
                // Without an answer, the node takes its subscription for lost.
                return (number == subscription.number).then_some(TrackingMessage::Alive(number));
            }
            TrackingMessage::End => self.forget(node),
            TrackingMessage::Track(hash) => *subscription.hashes.entry(hash).or_default() += 1,
            TrackingMessage::Untrack(hash) => match subscription.hashes.entry(hash) {
                // No count is 0. A hash that was never tracked is ignored.
                Entry::Occupied(count) if *count.get() == 1 => _ = count.remove(),
                other => _ = other.and_modify(|count| *count -= 1),
            },
            TrackingMessage::AddPrefix(prefix) => {
                _ = subscription.prefixes.insert(prefix.into(), ());
            }
            TrackingMessage::RemovePrefix(prefix) => _ = subscription.prefixes.remove(prefix),
            TrackingMessage::Alive(_) | TrackingMessage::Changed { .. } => {}
        }
        None
    }
}

/// Handles a message of this node or a peer about its subscription to a shard led here.
pub(crate) fn on_item(
    facts: &Facts,
    io: &mut Io,
    replicas: &mut Replicas,
    node: NodeId,
    item: TrackingItem<'_>,
) {
    let (shard, message) = item;
    // The map of peers lacks this node, whose messages have its own origin.
    let origin = io.peers.map.get(&node).and_then(Peer::origin).unwrap_or(facts.origin);
    let lead = replicas.lead_mut(shard);
    if let Some(answer) = lead.and_then(|it| it.trackers.on_message((node, origin.nonce), message))
    {
        io.queue_tracking(node, (shard, answer));
    }
}
