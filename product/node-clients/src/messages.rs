//! Starts `PUBLISH`, `SUBSCRIBE` and `UNSUBSCRIBE`, and gives [`pubsub`](super::pubsub) its share
//! of each turn.
//!
//! The replies of these commands may wait for other nodes, and the client's next command waits for
//! those replies. So a client's pipelined messages start as one run, and share that wait. So do its
//! pipelined changes of subscriptions.

use flotilla_kv::command::{Route, Spec};
use flotilla_node_base::event::ConnId;
use flotilla_node_base::facts::Facts;
use flotilla_node_io::Io;
use flotilla_node_requests::Requests;
use flotilla_node_shards::Shards;

use crate::Clients;
use crate::connection::{Closing, Start, Wait};
use crate::pubsub::{Env, SubscriptionChanges, message_of};

impl Clients {
    /// Starts a run of `PUBLISH` and `SPUBLISH`. The client has no open command.
    pub(super) fn start_publishing(
        &mut self,
        facts: &Facts,
        io: &mut Io,
        conn: ConnId,
        spec: &'static Spec,
    ) -> Start {
        let mut last_ticket = None;
        let mut next = Some(spec);
        while let Some(Route::Publish(kind)) = next.map(|spec| spec.route) {
            let Some(caller) = self.connections.get(conn) else { return Start::Done };
            let message = message_of(kind, caller.client.args());
            // No request queue limits messages.
            if self.connections.has_congested_link()
                || self.connections.is_copying_messages()
                || self.pubsub.delays(facts, &message)
            {
                if last_ticket.is_none() {
                    return Start::Wait(Wait::Capacity);
                }
                break;
            }
            let reply = self.pubsub.publish_reply(message.is_sharded, &message.channel);
            let ticket = self.pubsub.publish(facts, io, &mut self.connections, &message);
            if last_ticket.is_none() {
                // No other node has a subscriber, so nothing waits.
                if ticket.is_none() {
                    return self.reply_locally(conn, &reply);
                }
                self.hold_output(conn);
            }
            last_ticket = ticket.or(last_ticket);
            _ = self.reply_locally(conn, &reply);
            next = self.next_of_run(facts, conn);
        }
        if let Some(ticket) = last_ticket {
            self.pubsub.await_ticket(facts, conn, ticket);
        }
        self.end_run(conn, next)
    }

    /// Starts a run of `SUBSCRIBE`, `UNSUBSCRIBE` and their variants, of which only the net effect
    /// reaches the tables. The client has no open command.
    pub(super) fn start_subscribing(
        &mut self,
        facts: &Facts,
        conn: ConnId,
        spec: &'static Spec,
    ) -> Start {
        let mut changes = SubscriptionChanges::default();
        let mut next = Some(spec);
        while let Some(spec) = next {
            let Some(caller) = self.connections.get_mut(conn) else { return Start::Done };
            let reply = match spec.route {
                Route::Subscribe(kind) => changes.subscribe(caller, kind),
                Route::Unsubscribe(kind) if changes.admit_removal(caller, kind) => {
                    changes.unsubscribe(caller, kind)
                }
                _ => break,
            };
            if !caller.client.has_barrier() {
                if changes.is_empty() || !self.pubsub.is_ordered() {
                    self.pubsub.change_subscriptions(facts, conn, changes);
                    return self.reply_locally(conn, &reply);
                }
                self.hold_output(conn);
            }
            _ = self.reply_locally(conn, &reply);
            next = self.next_of_run(facts, conn);
        }
        if !self.pubsub.change_subscriptions(facts, conn, changes) {
            self.pubsub.await_round(facts, conn);
        }
        self.end_run(conn, next)
    }

    /// Holds back a client's output until all nodes know what its command has changed since this
    /// [version](crate::pubsub::PubSub::version). Returns whether the client waits; the caller must
    /// then end its run.
    pub(super) fn await_peers(&mut self, facts: &Facts, conn: ConnId, version: u64) -> bool {
        let must_wait = self.pubsub.version() != version && self.pubsub.is_ordered();
        if must_wait {
            self.hold_output(conn);
            self.pubsub.await_round(facts, conn);
        }
        must_wait
    }

    fn hold_output(&mut self, conn: ConnId) {
        if let Some(caller) = self.connections.get_mut(conn) {
            caller.client.hold_output();
        }
    }

    /// Decodes a client's next command, within the turn's budgets. `check_node`'s decision on the
    /// first command of a run holds for all.
    fn next_of_run(&mut self, facts: &Facts, conn: ConnId) -> Option<&'static Spec> {
        self.connections.charge_local_reply(0);
        if !self.connections.has_local_budget() || !self.pubsub.has_budget() {
            return None;
        }
        self.decode_ahead(facts, conn)
    }

    /// Makes a client's later commands wait for its run. `next` is decoded already.
    pub(super) fn end_run(&mut self, conn: ConnId, next: Option<&'static Spec>) -> Start {
        if let Some(caller) = self.connections.get_mut(conn) {
            caller.client.pause_pipeline();
        }
        next.map_or(Start::Done, Start::Next)
    }

    /// Exchanges messages with the other nodes. This must precede the delivery of the replicas'
    /// replies, which may have to wait for their messages.
    #[inline]
    pub fn exchange_messages(&mut self, facts: &Facts, io: &mut Io, shards: &mut Shards) {
        let Self { pubsub, connections, metadata, settings, .. } = self;
        if pubsub.needs_exchange(facts, shards, metadata) {
            pubsub.exchange(facts, &mut Env { io, shards, connections, metadata, settings });
        }
    }

    /// Sends the turn's messages, and closes the subscribers that may have missed one.
    #[inline]
    pub(super) fn flush_messages(
        &mut self,
        facts: &Facts,
        io: &mut Io,
        shards: &mut Shards,
        queues: &mut Requests,
    ) {
        let Self { pubsub, connections, metadata, settings, .. } = self;
        pubsub.publish_committed(facts, io, connections);
        pubsub.renew_budget();
        if !pubsub.needs_exchange(facts, shards, metadata) {
            return;
        }
        let mut conns =
            pubsub.end_turn(facts, &mut Env { io, shards, connections, metadata, settings });
        pubsub.renew_budget();
        conns.retain(|conn| connections.get(*conn).is_some());
        self.close_all(facts, io, shards, queues, conns, Closing::Orderly);
    }
}
