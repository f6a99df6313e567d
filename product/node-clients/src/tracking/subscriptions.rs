//! A node's subscriptions at the leaders of the shards whose keys its clients track.
//!
//! A subscription holds for one term and one link. The node renews it at a remote leader, and so
//! notices a leader that has fallen silent or has never got the subscription.
//!
//! A subscription carries the hashes of the tracked keys, and the prefixes of broadcast mode; the
//! leader's half is `node-shards/leader/trackers.rs`. Once a subscription is lost, the leader may
//! have changed a key without a word. Nothing here repairs that. The caller asks
//! [`Subscriptions::has_lost_any`] before each update, and then drops all caches and restarts all
//! subscriptions.
//!
//! The restart also lets a subscription without a reachable leader drop its messages: the next
//! leader makes that subscription count as lost.

use flotilla_node_base::facts::Facts;
use flotilla_node_base::small_map::SmallMap;
use flotilla_node_io::Io;
use flotilla_node_io::transport::codec::TrackingMessage;
use flotilla_node_shards::Shards;
use flotilla_raft::Time;
use flotilla_shard::{NodeId, ShardId};

use super::table::TableChange;

/// The renewals per election timeout.
const RENEWALS_PER_TIMEOUT: u64 = 2;
/// A subscription is lost after this many renewals without an answer: a second by default.
const UNANSWERED_MAX: u8 = 5;

/// The subscriptions of a node.
#[derive(Debug, Default)]
pub(super) struct Subscriptions {
    by_shard: SmallMap<ShardId, Subscription>,
    /// The number of the newest subscription.
    last_number: u64,
    /// Whether all subscriptions must end before the next message.
    must_restart: bool,
    /// The time of the next renewal of all subscriptions.
    renew_at: Time,
}

#[derive(Debug)]
struct Subscription {
    /// Identifies the subscription, so that a late answer for an earlier one does not count.
    number: u64,
    /// The term and the node of the leader; `None` if none was within reach.
    leader: Option<(u64, NodeId)>,
    /// The renewals since the leader's last answer; `u8::MAX` once the link has closed.
    unanswered: u8,
}

impl Subscriptions {
    /// Begins the subscriptions that are missing, sends the table's changes, and renews.
    #[expect(clippy::indexing_slicing, reason = "`begin` has added the shard")]
    pub(super) fn update<'a>(
        &mut self,
        facts: &Facts,
        io: &mut Io,
        shards: &mut Shards,
        prefixes: impl Iterator<Item = &'a Vec<u8>> + Clone,
        changes: Vec<TableChange>,
    ) {
        if std::mem::take(&mut self.must_restart) {
            self.end_all(facts, io, shards);
        }
        // Any shard may have a key with a prefix.
        if prefixes.clone().next().is_some()
            && facts.data_shards.iter().any(|it| self.by_shard.get(it).is_none())
        {
            for shard in facts.data_shards.clone() {
                self.begin(facts, io, shards, shard, prefixes.clone());
            }
        }
        for (key, message) in changes {
            if let Some(shard) = facts.map.as_ref().and_then(|map| map.owner_of(&key)) {
                self.begin(facts, io, shards, shard, prefixes.clone());
                self.by_shard[&shard].send(facts, io, shards, shard, message);
            }
        }
        if facts.last_now.time >= self.renew_at {
            let interval = facts.options.election_timeout_ms * 1_000 / RENEWALS_PER_TIMEOUT;
            self.renew_at = facts.last_now.time + interval;
            for (shard, it) in self.by_shard.iter_mut() {
                // No link lies between this node and its own leader.
                if it.leader.is_some_and(|(_, node)| node != facts.me) {
                    it.unanswered = it.unanswered.saturating_add(1);
                    it.send(facts, io, shards, *shard, TrackingMessage::Renew(it.number));
                }
            }
        }
    }

    /// Adds a prefix to the present subscriptions, or removes it.
    pub(super) fn change_prefix(
        &self,
        facts: &Facts,
        io: &mut Io,
        shards: &mut Shards,
        prefix: &[u8],
        adds: bool,
    ) {
        let change = if adds { TrackingMessage::AddPrefix } else { TrackingMessage::RemovePrefix };
        for (shard, subscription) in self.by_shard.iter() {
            subscription.send(facts, io, shards, *shard, change(prefix));
        }
    }

    /// Ends all subscriptions.
    pub(super) fn end_all(&mut self, facts: &Facts, io: &mut Io, shards: &mut Shards) {
        for (shard, subscription) in std::mem::take(&mut self.by_shard) {
            subscription.send(facts, io, shards, shard, TrackingMessage::End);
        }
    }

    /// Makes the next update begin all subscriptions again, without keys.
    pub(super) fn restart(&mut self) {
        self.must_restart = true;
    }

    /// Records a leader's answer to a renewal.
    pub(super) fn on_alive(&mut self, shard: ShardId, number: u64) {
        if let Some(it) = self.by_shard.get_mut(&shard).filter(|it| it.number == number) {
            it.unanswered = 0;
        }
    }

    /// Marks the subscriptions at a node as lost, even if that node reconnects at once in the same
    /// term.
    pub(super) fn on_peer_lost(&mut self, node: NodeId) {
        let there =
            self.by_shard.values_mut().filter(|it| it.leader.is_some_and(|it| it.1 == node));
        there.for_each(|subscription| subscription.unanswered = u8::MAX);
    }

    /// Whether a leader may have changed a tracked key without a word to this node.
    pub(super) fn has_lost_any(&self, facts: &Facts, io: &Io, shards: &Shards) -> bool {
        self.by_shard.iter().any(|(shard, subscription)| {
            subscription.unanswered > UNANSWERED_MAX
                || subscription.leader != shards.target_of(facts, io, *shard)
        })
    }

    /// The time of the next renewal.
    pub(super) fn deadline(&self) -> Time {
        if self.by_shard.is_empty() { Time::NEVER } else { self.renew_at }
    }

    /// Subscribes at a shard's leader, unless the node has done so.
    fn begin<'a>(
        &mut self,
        facts: &Facts,
        io: &mut Io,
        shards: &mut Shards,
        shard: ShardId,
        prefixes: impl Iterator<Item = &'a Vec<u8>>,
    ) {
        self.by_shard.get_or_insert(shard, || {
            self.last_number += 1;
            let number = self.last_number;
            let leader = shards.target_of(facts, io, shard);
            let subscription = Subscription { number, leader, unanswered: 0 };
            let prefixes = prefixes.map(|prefix| TrackingMessage::AddPrefix(prefix));
            for message in [TrackingMessage::Begin(number)].into_iter().chain(prefixes) {
                subscription.send(facts, io, shards, shard, message);
            }
            subscription
        });
    }
}

impl Subscription {
    fn send(
        &self,
        facts: &Facts,
        io: &mut Io,
        shards: &mut Shards,
        shard: ShardId,
        message: TrackingMessage<'_>,
    ) {
        match self.leader {
            Some((_, node)) if node == facts.me => {
                shards.on_tracking_item(facts, io, node, (shard, message));
            }
            Some((_, node)) => io.queue_tracking(node, (shard, message)),
            None => {}
        }
    }
}
