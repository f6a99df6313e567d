//! The channels and patterns to which one client has subscribed.
//!
//! `pubsub/subscribers.rs` has the opposite direction, from a name to its clients, and
//! `pubsub/commands.rs` changes both together. A `Topic` is the kind of a name: channel, pattern or
//! shard channel.
//!
//! Invariant: `counts` has the number of entries of each topic in `all`.

use std::collections::BTreeSet;

use flotilla_node_io::transport::codec::Topic;

/// A channel, a pattern or a shard channel.
pub(crate) type Subscription = (Topic, Vec<u8>);

/// A client's subscriptions.
#[derive(Debug, Default)]
pub(crate) struct Subscriptions {
    all: BTreeSet<Subscription>,
    /// The number of channels, patterns and shard channels.
    counts: [usize; 3],
}

#[expect(clippy::indexing_slicing, reason = "the array has an element for each topic")]
impl Subscriptions {
    /// Adds a subscription. Returns whether the subscription is new.
    pub(crate) fn insert(&mut self, subscription: &Subscription) -> bool {
        let is_new = self.all.insert(subscription.clone());
        self.counts[subscription.0.index()] += usize::from(is_new);
        is_new
    }

    /// Removes a subscription. Returns whether the client had the subscription.
    pub(crate) fn remove(&mut self, subscription: &Subscription) -> bool {
        let was_there = self.all.remove(subscription);
        self.counts[subscription.0.index()] -= usize::from(was_there);
        was_there
    }

    /// Whether the client has any subscription.
    pub(crate) fn has_any(&self) -> bool {
        !self.all.is_empty()
    }

    /// All subscriptions.
    pub(crate) fn all(&self) -> &BTreeSet<Subscription> {
        &self.all
    }

    /// All subscriptions, by value.
    pub(crate) fn into_all(self) -> BTreeSet<Subscription> {
        self.all
    }

    /// The number of channels, patterns and shard channels.
    pub(crate) fn counts(&self) -> [usize; 3] {
        self.counts
    }
}
