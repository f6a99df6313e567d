//! Announces the subscriptions that a client has pipelined behind a waiting `SUBSCRIBE` (P18).
//!
//! Many programs have others publish without waiting for the reply to their `SUBSCRIBE`, so a
//! `PUBLISH` waits for the joining subscribers of its channel. Beside a silent node the client's
//! next `SUBSCRIBE` starts late, and would miss its first messages. Its names therefore count as
//! joining from their arrival. Nothing else happens before the command starts.

use std::collections::{BTreeMap, BTreeSet};

use flotilla_kv::command::{Route, entry_of};
use flotilla_node_base::event::ConnId;
use flotilla_node_io::transport::codec::Topic;

use super::PubSub;
use super::commands::subscriptions_in;
use crate::connection::{Caller, Connections, Subscription};

/// The node looks at this much of a client's waiting input.
const INPUT_BYTES_MAX: usize = 64 << 10;

/// The clients whose `SUBSCRIBE` waits, or has just ended.
pub(super) type Pipelines = BTreeMap<ConnId, Pipeline>;

/// The announced part of one client's input.
#[derive(Debug, Default)]
pub(super) struct Pipeline {
    subscriptions: BTreeSet<Subscription>,
    /// The client's received and unread bytes at the last look.
    seen: (u64, usize),
    /// Whether the wait had ended by the last turn.
    is_released: bool,
    /// Whether a message has passed a subscription that was still joining.
    pub(super) is_passed_over: bool,
}

impl PubSub {
    /// Notes the local subscribers that a message passes, since they are still joining.
    pub(super) fn note_passed_over(&mut self, topic: Topic, channel: &[u8]) {
        for (topic, name) in self.joining.names_for(topic, channel) {
            for conn in self.joining.local(topic).get(name).into_iter().flatten() {
                self.pipelines.entry(*conn).or_default().is_passed_over = true;
            }
        }
    }

    /// Makes the announced subscriptions equal to those in the clients' input.
    pub(super) fn announce_pipelined(&mut self, connections: &Connections) {
        let mut pipelines = std::mem::take(&mut self.pipelines);
        pipelines.retain(|conn, pipeline| {
            let caller = connections.get(*conn);
            let is_released = caller.is_none_or(|caller| !caller.client.has_barrier());
            // A client that has not gone on after a turn waits for something else.
            let was_released = std::mem::replace(&mut pipeline.is_released, is_released);
            let waiting = caller.filter(|_| !(was_released && is_released));
            let seen =
                waiting.map_or_default(|it| (it.client.received_bytes(), it.client.unread()));
            if std::mem::replace(&mut pipeline.seen, seen) != seen {
                let new = waiting.map_or_default(pipelined_subscriptions);
                let old = std::mem::replace(&mut pipeline.subscriptions, new);
                for subscription in pipeline.subscriptions.difference(&old) {
                    self.joining.add(subscription.0, &subscription.1, *conn);
                    self.changed.insert(subscription.clone());
                    self.has_new_counts = true;
                }
                let has_started =
                    |it: &_| caller.is_some_and(|c| c.subscriptions.all().contains(it));
                for subscription in old.difference(&pipeline.subscriptions) {
                    if !has_started(subscription) {
                        self.remove(*conn, subscription);
                    }
                }
            }
            waiting.is_some()
        });
        self.pipelines = pipelines;
    }
}

/// The new subscriptions of a client's next commands, up to the first command of another kind.
fn pipelined_subscriptions(caller: &Caller) -> BTreeSet<Subscription> {
    let mut subscriptions = BTreeSet::new();
    for request in caller.client.peek(INPUT_BYTES_MAX) {
        match entry_of(request.as_args()).map(|spec| spec.route) {
            Some(Route::Subscribe(kind)) => {
                subscriptions.extend(subscriptions_in(kind, request.as_args()));
            }
            Some(Route::Unsubscribe(_)) => {}
            _ => break,
        }
    }
    subscriptions.retain(|it| !caller.subscriptions.all().contains(it));
    subscriptions
}
