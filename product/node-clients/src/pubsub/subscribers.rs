//! The subscribers of all nodes, by channel and by pattern.
//!
//! A node knows its own subscribers by their connections, and those of a peer only as a count for
//! each name (`peers.rs`). No table keeps a name without subscribers, so a key in a table means
//! that somebody listens.
//!
//! Invariant: `totals` holds the sums of the counts in `local` and `remote`, and `patterns` indexes
//! the patterns in `totals`.

use std::collections::{BTreeMap, BTreeSet};

use flotilla_node_base::event::ConnId;
use flotilla_node_base::small_map::SmallMap;
use flotilla_node_io::transport::codec::Topic;
use flotilla_shard::NodeId;

use super::patterns::Patterns;

/// A value for each name of each topic.
type ByName<V> = [BTreeMap<Vec<u8>, V>; 3];

/// The local subscribers, and the subscriber counts of other nodes.
#[derive(Debug, Default)]
pub(super) struct Subscribers {
    local: ByName<BTreeSet<ConnId>>,
    remote: SmallMap<NodeId, ByName<u64>>,
    totals: ByName<u64>,
    patterns: Patterns,
}

#[expect(clippy::indexing_slicing, reason = "the arrays have an element for each topic")]
impl Subscribers {
    /// Adds a local subscriber.
    pub(super) fn add(&mut self, topic: Topic, name: &[u8], conn: ConnId) {
        if self.local[topic.index()].entry(name.to_vec()).or_default().insert(conn) {
            self.change_total(topic, name, 0, 1);
        }
    }

    /// Removes a local subscriber.
    pub(super) fn remove(&mut self, topic: Topic, name: &[u8], conn: ConnId) {
        let local = &mut self.local[topic.index()];
        let Some(conns) = local.get_mut(name) else { return };
        let was_there = conns.remove(&conn);
        if conns.is_empty() {
            local.remove(name);
        }
        self.change_total(topic, name, u64::from(was_there), 0);
    }

    /// Sets another node's number of subscribers.
    pub(super) fn set_remote(&mut self, node: NodeId, topic: Topic, name: &[u8], count: u64) {
        // A bound far above any real count keeps the sums from overflowing.
        let count = count.min(u32::MAX.into());
        let counts = &mut self.remote.get_or_insert(node, ByName::default)[topic.index()];
        let old =
            if count == 0 { counts.remove(name) } else { counts.insert(name.to_vec(), count) };
        self.change_total(topic, name, old.unwrap_or(0), count);
    }

    /// Drops all counts of another node.
    pub(super) fn forget(&mut self, node: NodeId) {
        let counts = self.remote.remove(&node).unwrap_or_default();
        for (topic, counts) in Topic::ALL.into_iter().zip(counts) {
            for (name, count) in counts {
                self.change_total(topic, &name, count, 0);
            }
        }
    }

    /// Replaces one share of a name's total: `old` becomes `new`. `old` must be a part of the
    /// total.
    fn change_total(&mut self, topic: Topic, name: &[u8], old: u64, new: u64) {
        let before = self.count(topic, name);
        let after = before + new - old;
        let totals = &mut self.totals[topic.index()];
        if after == 0 {
            totals.remove(name);
        } else {
            totals.insert(name.to_vec(), after);
        }
        match (topic, before, after) {
            (Topic::Pattern, _, 0) => self.patterns.remove(name),
            (Topic::Pattern, 0, _) => self.patterns.insert(name),
            _ => {}
        }
    }

    /// The number of subscribers of a name on all nodes.
    pub(super) fn count(&self, topic: Topic, name: &[u8]) -> u64 {
        self.totals[topic.index()].get(name).copied().unwrap_or(0)
    }

    /// Whether a node has a subscriber of a name. `me` is this node.
    pub(super) fn has(&self, me: NodeId, node: NodeId, topic: Topic, name: &[u8]) -> bool {
        if node == me {
            return self.local(topic).contains_key(name);
        }
        self.remote.get(&node).is_some_and(|counts| counts[topic.index()].contains_key(name))
    }

    /// Whether a node has any subscriber. `me` is this node.
    pub(super) fn has_any_of(&self, me: NodeId, node: NodeId) -> bool {
        if node == me {
            return self.has_local();
        }
        self.remote.get(&node).is_some_and(|counts| counts.iter().any(|names| !names.is_empty()))
    }

    /// Whether this node has any subscriber.
    #[inline]
    pub(super) fn has_local(&self) -> bool {
        self.local.iter().any(|names| !names.is_empty())
    }

    /// Whether any node has a subscriber.
    pub(super) fn has_any(&self) -> bool {
        self.totals.iter().any(|names| !names.is_empty())
    }

    /// Whether a local subscriber would get a message to this channel.
    pub(super) fn has_local_receiver(&self, topic: Topic, channel: &[u8]) -> bool {
        let is_local = |pattern: &&[u8]| self.local(Topic::Pattern).contains_key(*pattern);
        self.local(topic).contains_key(channel)
            || self.patterns_for(topic, channel).iter().any(is_local)
    }

    /// The local subscribers, some of them more than once.
    pub(super) fn local_conns(&self) -> impl Iterator<Item = ConnId> {
        self.local.iter().flat_map(BTreeMap::values).flatten().copied()
    }

    /// The names that have a subscriber on any node, with their counts.
    pub(super) fn totals(&self, topic: Topic) -> &BTreeMap<Vec<u8>, u64> {
        &self.totals[topic.index()]
    }

    /// The names that have a local subscriber, with those subscribers.
    pub(super) fn local(&self, topic: Topic) -> &BTreeMap<Vec<u8>, BTreeSet<ConnId>> {
        &self.local[topic.index()]
    }

    /// All local names with their numbers of subscribers.
    pub(super) fn local_counts(&self) -> impl Iterator<Item = (Topic, &[u8], u64)> {
        Topic::ALL.into_iter().flat_map(|topic| {
            self.local(topic)
                .iter()
                .map(move |(name, conns)| (topic, &name[..], conns.len() as u64))
        })
    }

    /// Returns and resets the work of matching channels with patterns, as bytes of messages.
    pub(super) fn take_compared_bytes(&self) -> usize {
        self.patterns.take_compared_bytes()
    }

    /// The names under which a subscriber gets a message: the channel, and the matching patterns.
    #[inline]
    pub(super) fn names_for<'a>(
        &'a self,
        topic: Topic,
        channel: &'a [u8],
    ) -> impl Iterator<Item = (Topic, &'a [u8])> {
        let patterns = self.patterns_for(topic, channel).into_iter();
        std::iter::once((topic, channel)).chain(patterns.map(|pattern| (Topic::Pattern, pattern)))
    }

    /// The subscribed patterns that match a channel of this topic. As in Redis, no pattern matches
    /// a shard channel.
    #[inline]
    pub(super) fn patterns_for(&self, topic: Topic, channel: &[u8]) -> Vec<&[u8]> {
        let may_match = topic == Topic::Channel && !self.totals(Topic::Pattern).is_empty();
        if may_match { self.patterns.matching(channel) } else { Vec::new() }
    }
}
