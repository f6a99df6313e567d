//! Sends this node's requests to the shards, and routes each reply or failure to its owner.
//!
//! The [request queues](flotilla_node_requests) know neither clients nor the coordinator, so the
//! node connects them. In each pass of a turn it calls [`Node::flush_queues`], and later
//! [`Node::deliver_replies`] for the replies of its own replicas. The replies of other nodes come
//! through [`Node::on_replies`]. Both kinds take the same path from there on.
//!
//! # Invariants
//! - Only a pending request gets a reply. So an owner hears once of each request, although a resend
//!   may be answered twice.
//! - A reply counts only for the start of the node that has sent the request: each start numbers
//!   its requests from 1.
//! - A request stops counting as open for its client before its owner gets the reply.
//!
//! No bytes from a peer may end the node, so lints forbid unchecked indexes and `expect` here.
#![cfg_attr(
    not(test),
    deny(
        clippy::indexing_slicing,
        clippy::string_slice,
        clippy::expect_used,
        clippy::panic,
        clippy::unreachable
    )
)]

use flotilla_node_base::event::Now;
use flotilla_node_base::facts::Facts;
use flotilla_node_base::log_line::{LogLine, LogTopic};
use flotilla_node_base::probe::{self, Delivery, RequestId, Step};
use flotilla_node_clients::Backend;
use flotilla_node_io::transport::codec::{LinkError, Replies};
use flotilla_node_requests::queue::FailedRequest;
use flotilla_node_requests::shard_reply::{KEYS_MOVED, is_error};
use flotilla_node_requests::{
    Due, Failure, OpenRequests, ReplyTo, RequestKind, ShardReply, to_answer,
};
use flotilla_node_shards::forwarded::saturated_nodes;
use flotilla_node_shards::replies::{ShardAnswer, is_long_or_postponed};
use flotilla_shard::{NodeId, ShardId};

use crate::node::Node;

impl Node {
    /// Sends queued requests to the leaders that are known and connected. If a leader's node has
    /// long been silent, drops the link to that node instead of sending more.
    pub(crate) fn flush_queues(&mut self, now: Now) {
        // The low-water mark is the lowest number that this node may still send. A value from
        // earlier in the loop is at most too low, which is safe, so one value serves all queues.
        let mut low_water_mark = None;
        for index in 0.. {
            let Some(shard) = self.requests.active_at(index) else { return };
            let is_disk_full =
                self.requests.follow_leader(&self.facts, &self.io, &self.shards, shard, now.time);
            if is_disk_full {
                self.fail_writes(shard);
            }
            let Self { facts, io, shards, requests, coordinator, clients, .. } = self;
            match requests.poll(facts, io, shards, shard, now) {
                Due::Nothing => {}
                Due::Busy => {
                    let threshold = clients.stats().timing.slow_script_micros;
                    let failures = requests.fail_blocked_by_script(shard, threshold, now.time);
                    self.fail_all(shard, failures);
                }
                Due::Reconnect(link) => {
                    self.drop_link(link, "the peer has not answered for a second", now);
                    low_water_mark = None;
                }
                Due::Send(node) => {
                    requests.pause_for_readers(shard, now.time, || {
                        clients.connections().reply_room(facts, usize::MAX) == 0
                    });
                    requests.withdraw(facts, shard, now.time, |write| {
                        clients.withdraws(coordinator, write, now.time)
                    });
                    let mark = *low_water_mark
                        .get_or_insert_with(|| requests.low_water_mark(coordinator.lowest()));
                    if node == facts.me {
                        requests.send_local(facts, shards, shard, mark, now.time);
                    } else {
                        requests.send_remote(facts, io, shards, shard, mark, now.time);
                    }
                }
            }
        }
    }

    /// Delivers the replies of this node's replicas to its own clients and to peers.
    pub(crate) fn deliver_replies(&mut self, now: Now) {
        let Self { facts, io, shards, cluster, requests, coordinator, sharding, clients, .. } =
            self;
        if !shards.replies.invalidations.is_empty() {
            let invalidations = std::mem::take(&mut shards.replies.invalidations);
            let mut backend = Backend { shards, cluster, requests, coordinator, sharding };
            clients.deliver_invalidations(facts, io, &mut backend, invalidations);
        }
        // No reply shows an entry before the subscribers have its messages (P18).
        clients.exchange_messages(facts, io, shards);
        shards.held_replies.exchange(&mut shards.replies);
        if shards.replies.items.is_empty() {
            shards.replies.clear();
            return self.dispatch_notifications(now);
        }
        // The replies leave the shards for the loop, since their owners need the shards too.
        let mut replies = std::mem::take(&mut shards.replies);
        // The replies make room in the queues.
        clients.connections_mut().release_throttled();
        let saturated = saturated_nodes(facts, io, &replies);
        for (shard, origin, answer) in &replies.items {
            let Self { facts, io, shards, .. } = self;
            // A replica also applies the requests of earlier starts, of this node and of peers.
            // Those replies have no receiver.
            if *origin == facts.origin {
                self.on_answer(*shard, answer, &replies.bytes, now);
            } else if io.peers.is_present(*origin) {
                let node = NodeId(origin.node);
                shards.send_answer(
                    io,
                    *shard,
                    (node, saturated.contains(&node)),
                    answer,
                    &replies.bytes,
                );
            }
        }
        replies.clear();
        // The emptied buffer goes back for its memory, unless the delivery has produced new
        // replies.
        if self.shards.replies.items.is_empty() && self.shards.replies.published.is_empty() {
            self.shards.replies = replies;
        }
        self.dispatch_notifications(now);
    }

    /// Handles a packet of replies from a peer.
    pub(crate) fn on_replies(&mut self, body: &[u8], now: Now) -> Result<(), LinkError> {
        self.clients.connections_mut().release_throttled();
        for reply in Replies::new(body) {
            let reply = reply?;
            match to_answer(reply) {
                Some((shard, answer, bytes)) => {
                    self.on_answer(shard, &answer, bytes, now);
                }
                // A report of long work, or the outcome of a kill, belongs to no queue.
                None => self.on_long_work(reply, now.time),
            }
        }
        Ok(())
    }

    /// Handles a leader's answer to a request of this node. The answer points into `bytes`.
    #[inline(always)]
    #[expect(clippy::indexing_slicing, reason = "this node has measured the ranges in `bytes`")]
    fn on_answer(&mut self, shard: ShardId, answer: &ShardAnswer, bytes: &[u8], now: Now) {
        match answer {
            ShardAnswer::Written { seq, .. } | ShardAnswer::NotOwner { seq, .. } => {
                let Some(write) = self.requests.complete_write(&self.facts, shard, *seq, now.time)
                else {
                    return;
                };
                // `NotOwner` means that the keys have moved, or that the write was withdrawn. A
                // shard first looks in its session for the reply to an earlier attempt, and only
                // then checks the owner. So no attempt was applied.
                let ShardAnswer::Written { reply, .. } = answer else {
                    let may_be_applied = false;
                    return self.on_moved(shard, write.generation, write.failed(may_be_applied));
                };
                let reply = &bytes[reply.clone()];
                if is_long_or_postponed(reply.len()) {
                    self.clients.connections_mut().note_reply(reply.len());
                    self.requests.on_long_write_reply(shard, now.time);
                }
                if !write.is_uncertain() {
                    show_delivery(&self.facts, shard, write.reply_to, RequestId::Write(*seq));
                }
                if self.deliver(shard, write.reply_to, write.kind(), reply) {
                    self.clients.set_example(write.reply_to.conn(), write.args);
                } else {
                    self.io.pool.put_command(write.args);
                }
            }
            ShardAnswer::Read { id, epoch, reply } => {
                // A read without a reply was routed by an old map.
                let is_refused = reply.is_none();
                let reply = reply.as_ref().map_or(KEYS_MOVED, |range| &bytes[range.clone()]);
                // A long reply that finds no memory is dropped, and its read runs again later
                // (P35).
                if is_long_or_postponed(reply.len()) || self.requests.has_postponed() {
                    let clients = self.clients.connections();
                    let has_room = |to| {
                        clients.reply_room(&self.facts, reply.len()) > 0
                            && clients.takes_long_reply(&self.facts, to) != Some(false)
                    };
                    if self.requests.postpones(
                        &self.facts,
                        (shard, (*id, *epoch)),
                        reply.len(),
                        has_room,
                    ) {
                        return;
                    }
                }
                let completed = self.requests.complete_read(shard, (*id, *epoch), reply, now.time);
                let Some((read, joined)) = completed else { return };
                if !is_refused {
                    show_delivery(&self.facts, shard, read.reply_to, RequestId::Read(*id));
                }
                // The replies count against the node's memory only here, with the last read of a
                // joined run. Otherwise a command's first parts could take the room that its last
                // one needs.
                self.clients.connections_mut().note_reply(reply.len());
                for (reply_to, reply) in joined {
                    self.clients.connections_mut().note_reply(reply.len());
                    self.deliver(shard, reply_to, RequestKind::Read, &reply);
                }
                if is_refused {
                    self.on_moved(shard, read.generation, read.failed());
                } else if self.deliver(shard, read.reply_to, RequestKind::Read, reply) {
                    self.clients.set_example(read.reply_to.conn(), read.args);
                } else {
                    self.io.pool.put_command(read.args);
                }
            }
            ShardAnswer::Fenced { min_incarnation, .. } => {
                // The shard knows a later start of this node, so this disk is an older image (P4).
                self.cluster.changes.fenced = Some((shard, *min_incarnation));
            }
            ShardAnswer::Refused { .. } => {
                if self.io.logs_details() {
                    let line =
                        LogLine::debug(LogTopic::Client, "a replica refused requests; retrying");
                    self.io.log(line.with("shard", shard));
                }
                let failures =
                    self.requests.on_refused(&self.facts, &mut self.io, shard, answer, now.time);
                self.fail_all(shard, failures);
            }
        }
    }

    /// Handles a request that a shard has refused because keys have moved: the request names an
    /// older `generation` than the shard has (P14). The request was not applied.
    #[cold]
    fn on_moved(&mut self, shard: ShardId, generation: u32, request: FailedRequest) {
        let FailedRequest { reply_to, kind, args, .. } = request;
        // Otherwise the node has a newer map already.
        if generation == self.facts.generation_of(shard) {
            self.sharding.on_refusal(&self.facts, &mut self.requests, shard);
        }
        // A plain command is planned again, in its old reply slot. Any other owner gets an error.
        if let ReplyTo::Client { conn, place } = reply_to
            && let Some(caller) = self.clients.connections_mut().get_mut(conn)
        {
            caller.complete(shard, kind);
            let command = caller.client.started(args);
            return self.clients.connections_mut().replan(conn, place, command);
        }
        self.deliver(shard, reply_to, kind, KEYS_MOVED);
    }

    /// Fails the requests that have timed out.
    pub(crate) fn expire_requests(&mut self, now: Now) {
        for index in 0.. {
            let Some(shard) = self.requests.active_at(index) else { return };
            let failures = self.requests.expire(&self.facts, &self.shards, shard, now.time);
            self.fail_all(shard, failures);
        }
    }

    /// Fails the writes for a leader whose disk is full. The reads among them bypass the log.
    #[cold]
    fn fail_writes(&mut self, shard: ShardId) {
        for conn in self.requests.read_without_log(shard) {
            if let Some(caller) = self.clients.connections_mut().get_mut(conn) {
                // The read was to go through the log with the writes, and becomes a plain read. It
                // stays open, but a later write of its client must wait for it.
                caller.complete(shard, RequestKind::LoggedRead);
                caller.open.get_or_insert(shard, OpenRequests::default).begin(RequestKind::Read);
            }
        }
        let failures = self.requests.fail_writes(shard);
        self.fail_all(shard, failures);
    }

    /// Delivers the reply to a request. Returns whether the caller should pass the request's
    /// arguments to the slow log.
    #[inline(always)]
    fn deliver(&mut self, shard: ShardId, to: ReplyTo, kind: RequestKind, reply: &[u8]) -> bool {
        let needs_args = self.clients.answer_client(Some(shard), to, kind, reply);
        if !matches!(to, ReplyTo::Client { .. }) {
            self.route_reply(shard, to, reply);
        }
        needs_args
    }

    /// Delivers the errors of a shard's failed requests. Completes all requests before delivering
    /// the first error, because a client's next step depends on its other open requests.
    pub(crate) fn fail_all(&mut self, shard: ShardId, failures: Vec<Failure>) {
        let Some(first) = failures.first() else { return };
        if self.io.logs_details() {
            let line = LogLine::debug(LogTopic::Client, "requests failed").with("shard", shard);
            self.io.log(line.with("times", failures.len()).with("reason", first.error.trim_end()));
        }
        self.clients.connections_mut().release_throttled();
        for Failure { request, .. } in &failures {
            if let Some(caller) = self.clients.connections_mut().get_mut(request.reply_to.conn()) {
                caller.complete(shard, request.kind);
            }
        }
        for Failure { request, error } in failures {
            if self.clients.answer_client(None, request.reply_to, request.kind, error.as_bytes()) {
                self.clients.set_example(request.reply_to.conn(), request.args);
            }
            self.route_reply(shard, request.reply_to, error.as_bytes());
        }
    }

    /// Sends postponed reads again, as far as their replies fit into the memory.
    #[inline]
    pub(crate) fn resume_reads(&mut self) {
        if self.requests.has_postponed() {
            let clients = self.clients.connections();
            // The free bytes for long replies, and for huge ones: the two sizes stand for these
            // classes.
            let free = [0, usize::MAX].map(|bytes| clients.reply_room(&self.facts, bytes));
            let failed = self
                .requests
                .resume_reads(&self.facts, free, |to| clients.takes_long_reply(&self.facts, to));
            for (shard, failures) in failed {
                self.fail_all(shard, failures);
            }
        }
    }

    /// Passes a reply to its owner. A client that is the owner itself has the reply already.
    #[inline(never)]
    fn route_reply(&mut self, shard: ShardId, to: ReplyTo, reply: &[u8]) {
        match to {
            ReplyTo::Client { .. } => {}
            ReplyTo::Coordinator { number, request } => {
                self.on_coordinator_reply(number, request, ShardReply::parse(shard, reply));
            }
            ReplyTo::Ticker => {
                self.ticker.on_reply(
                    &self.facts,
                    &mut self.requests,
                    ShardReply::parse(shard, reply),
                );
            }
            ReplyTo::QuorumCheck => {
                // `KEYS_MOVED` proves a quorum too: a leader checks a read's slot map only after a
                // quorum has confirmed the read.
                self.cluster.quorum_checks.on_reply(shard, is_error(reply) && reply != KEYS_MOVED);
            }
            ReplyTo::Map => self.on_map_reply(ShardReply::parse(shard, reply)),
            ReplyTo::Planner { number } => {
                self.sharding.on_reply(number, ShardReply::parse(shard, reply));
            }
            ReplyTo::Part { .. }
            | ReplyTo::Blocked { .. }
            | ReplyTo::Script { .. }
            | ReplyTo::Search { .. }
            | ReplyTo::Flush { .. }
            | ReplyTo::Metadata { .. }
            | ReplyTo::Users { .. }
            | ReplyTo::Feed { .. } => self.with_clients(|clients, facts, io, backend| {
                clients.route_reply(facts, io, backend, shard, to, reply);
            }),
        }
    }
}

/// Shows a simulator the request that answers a client's command.
#[inline]
fn show_delivery(facts: &Facts, shard: ShardId, reply_to: ReplyTo, request: RequestId) {
    if let Some(probe) = probe::installed()
        && let ReplyTo::Client { conn, place } = reply_to
    {
        probe(
            shard,
            Step::Delivered(Delivery { origin: facts.origin, conn: conn.0, place, request }),
        );
    }
}

#[cfg(test)]
mod tests;
