//! Running totals over all clients, so that `INFO` need not visit each client.
//!
//! Each `Caller` keeps the share that it has last added to the totals. Code that changes a client's
//! subscriptions or watch must call [`Connections::recount`] afterwards, which replaces that share.
//! [`Connections::check`] finds a missed call.

use flotilla_node_base::event::ConnId;

use super::{Client, Connections};

/// The subscribers and watches of some clients.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Census {
    /// The clients with a subscription.
    pub(crate) subscribers: u32,
    /// The clients that watch a key.
    pub(crate) watchers: u32,
    /// The keys of all watches; a key counts once for each client.
    pub(crate) watched_keys: u64,
}

impl Census {
    /// Counts these clients.
    pub(crate) fn of<'a>(clients: impl IntoIterator<Item = &'a Client>) -> Self {
        clients.into_iter().fold(Self::default(), |sum, client| Self {
            subscribers: sum.subscribers + u32::from(client.is_subscribed()),
            watchers: sum.watchers + u32::from(client.watch.keys() > 0),
            watched_keys: sum.watched_keys + client.watch.keys() as u64,
        })
    }

    /// Replaces one client's share. `old` must be a part of these totals.
    pub(super) fn replace(&mut self, old: Self, new: Self) {
        self.subscribers = self.subscribers + new.subscribers - old.subscribers;
        self.watchers = self.watchers + new.watchers - old.watchers;
        self.watched_keys = self.watched_keys + new.watched_keys - old.watched_keys;
    }
}

impl Connections {
    /// Updates the totals after a client's subscriptions or watch may have changed.
    pub(crate) fn recount(&mut self, conn: ConnId) {
        let Some(caller) = self.callers.get_mut(&conn) else { return };
        let new = Census::of([&caller.client]);
        self.census.replace(std::mem::replace(&mut caller.counted, new), new);
    }

    /// The totals over all clients.
    pub(crate) fn census(&self) -> Census {
        self.census
    }

    /// Panics if the totals are stale.
    pub(crate) fn check(&self) {
        let counted = Census::of(self.iter().map(|caller| &caller.client));
        assert_eq!(self.census, counted, "the totals over all clients are current");
    }
}
