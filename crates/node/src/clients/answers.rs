//! Drives the requests to the shards, and routes each reply to its owner.

use flotilla_shard::ShardId;

use crate::clients::documents::changes::awaits_confirmation;
use crate::clients::indexes::drops_indexes;
use crate::clients::{Clients, search};
use crate::context::Context;
use crate::event::{ConnId, Now};
use crate::log_line::{LogLine, LogTopic};
use crate::probe::{self, Delivery, RequestId, Step};
use crate::requests::queue::FailedRequest;
use crate::requests::shard_reply::{KEYS_MOVED, is_error, is_refusal};
use crate::requests::{Due, Failure, OpenRequests, ReplyTo, RequestKind, ShardReply, to_answer};
use crate::sharding::EndedCall;
use crate::shards::Shards;
use crate::shards::replies::{ShardAnswer, is_long_or_postponed};
use crate::transport::codec::{LinkError, Replies};

impl Clients {
    /// Sends queued requests to the leaders that are known and connected, starting at `index` of
    /// the active queues. Stops early if a leader's node has long been silent, and returns that
    /// link so that the caller reconnects instead of sending more.
    pub(crate) fn flush_queues(
        &mut self,
        cx: &mut Context,
        shards: &mut Shards,
        index: &mut usize,
        now: Now,
    ) -> Option<ConnId> {
        // Sending completes no request, so one value serves all queues.
        let mut low_water_mark = None;
        while let Some(shard) = self.requests.active_at(*index) {
            *index += 1;
            let is_disk_full = self.requests.follow_leader(cx, shards, shard, now.time);
            if is_disk_full {
                self.fail_writes(cx, shards, shard);
            }
            let node = match self.requests.poll(cx, shards, shard, now) {
                Due::Nothing => continue,
                Due::Busy => {
                    let threshold = self.stats.timing.slow_script_micros;
                    let failures = self.requests.fail_blocked_by_script(shard, threshold, now.time);
                    self.fail_all(cx, shards, shard, failures);
                    continue;
                }
                Due::Reconnect(link) => return Some(link),
                Due::Send(node) => node,
            };
            let mark = *low_water_mark
                .get_or_insert_with(|| self.requests.low_water_mark(self.coordinator.lowest()));
            if node == cx.me {
                self.requests.send_local(cx, shards, shard, mark, now.time);
            } else {
                self.requests.send_remote(cx, shards, shard, mark, now.time);
            }
        }
        None
    }

    /// Handles a packet of replies from a peer.
    pub(crate) fn on_replies(
        &mut self,
        cx: &mut Context,
        shards: &mut Shards,
        body: &[u8],
        now: Now,
    ) -> Result<(), LinkError> {
        self.connections.release_throttled();
        for reply in Replies::new(body) {
            let reply = reply?;
            match to_answer(reply) {
                Some((shard, answer, bytes)) => {
                    self.on_answer(cx, shards, shard, &answer, bytes, now);
                }
                None => self.on_long_work(cx, shards, reply, now.time),
            }
        }
        Ok(())
    }

    /// Handles a leader's answer to a request of this node. The answer points into `bytes`.
    #[inline(always)]
    #[expect(clippy::indexing_slicing, reason = "this node has measured the ranges in `bytes`")]
    pub(crate) fn on_answer(
        &mut self,
        cx: &mut Context,
        shards: &mut Shards,
        shard: ShardId,
        answer: &ShardAnswer,
        bytes: &[u8],
        now: Now,
    ) {
        match answer {
            ShardAnswer::Written { seq, .. } | ShardAnswer::NotOwner { seq, .. } => {
                let Some(write) = self.requests.complete_write(cx, shard, *seq, now.time) else {
                    return;
                };
                let ShardAnswer::Written { reply, .. } = answer else {
                    return self.on_moved(
                        cx,
                        shards,
                        (shard, write.generation),
                        write.failed(false),
                    );
                };
                let reply = &bytes[reply.clone()];
                if !write.is_uncertain() {
                    show_delivery(cx, shard, write.reply_to, RequestId::Write(*seq));
                }
                if self.deliver(cx, shards, shard, write.reply_to, write.kind(), reply) {
                    self.stats.timing.set_example(write.reply_to.conn(), write.args);
                } else {
                    cx.pool.put_command(write.args);
                }
            }
            ShardAnswer::Read { id, epoch, reply } => {
                let is_refused = reply.is_none();
                let reply = reply.as_ref().map_or(KEYS_MOVED, |range| &bytes[range.clone()]);
                if is_long_or_postponed(reply.len()) || self.requests.has_postponed() {
                    let clients = &self.connections;
                    let has_room = |to| {
                        clients.reply_room(cx, reply.len()) > 0
                            && clients.takes_long_reply(cx, to) != Some(false)
                    };
                    if self.requests.postpones(cx, (shard, (*id, *epoch)), reply.len(), has_room) {
                        return;
                    }
                }
                let completed =
                    self.requests.complete_read(cx, shard, (*id, *epoch), reply, now.time);
                let Some((read, joined)) = completed else { return };
                if !is_refused {
                    show_delivery(cx, shard, read.reply_to, RequestId::Read(*id));
                }
                // A command's own parts must not take the room of its last one.
                self.connections.note_reply(reply.len());
                for (reply_to, reply) in joined {
                    self.connections.note_reply(reply.len());
                    self.deliver(cx, shards, shard, reply_to, RequestKind::Read, &reply);
                }
                if is_refused {
                    self.on_moved(cx, shards, (shard, read.generation), read.failed());
                } else if self.deliver(cx, shards, shard, read.reply_to, RequestKind::Read, reply) {
                    self.stats.timing.set_example(read.reply_to.conn(), read.args);
                } else {
                    cx.pool.put_command(read.args);
                }
            }
            ShardAnswer::Fenced { min_incarnation, .. } => {
                cx.notifications.fenced = Some((shard, *min_incarnation));
            }
            ShardAnswer::Refused { .. } => {
                if cx.logs_details() {
                    let line =
                        LogLine::debug(LogTopic::Client, "a replica refused requests; retrying");
                    cx.log(line.with("shard", shard));
                }
                let failures = self.requests.on_refused(cx, shard, answer, now.time);
                self.fail_all(cx, shards, shard, failures);
            }
        }
    }

    /// Handles a request that a shard has refused for the generation which it names (P14).
    #[cold]
    fn on_moved(
        &mut self,
        cx: &mut Context,
        shards: &mut Shards,
        (shard, generation): (ShardId, u32),
        request: FailedRequest,
    ) {
        let FailedRequest { reply_to, kind, args, .. } = request;
        if generation == cx.generation_of(shard) {
            self.sharding.on_refusal(cx, &mut self.requests, shard);
        }
        if let ReplyTo::Client { conn, place } = reply_to
            && let Some(caller) = self.connections.get_mut(conn)
        {
            caller.complete(shard, kind);
            let command = caller.client.started(args);
            return self.connections.replan(conn, place, command);
        }
        self.deliver(cx, shards, shard, reply_to, kind, KEYS_MOVED);
    }

    /// Fails the requests that have timed out.
    pub(super) fn expire_requests(&mut self, cx: &mut Context, shards: &mut Shards, now: Now) {
        for index in 0.. {
            let Some(shard) = self.requests.active_at(index) else { return };
            let failures = self.requests.expire(cx, shards, shard, now.time);
            self.fail_all(cx, shards, shard, failures);
        }
    }

    /// Fails the writes for a leader whose disk is full. The reads among them bypass the log.
    #[cold]
    fn fail_writes(&mut self, cx: &mut Context, shards: &mut Shards, shard: ShardId) {
        for conn in self.requests.read_without_log(shard) {
            if let Some(caller) = self.connections.get_mut(conn) {
                caller.complete(shard, RequestKind::LoggedRead);
                caller.open.get_or_insert(shard, OpenRequests::default).begin(RequestKind::Read);
            }
        }
        let failures = self.requests.fail_writes(shard);
        self.fail_all(cx, shards, shard, failures);
    }

    /// Delivers the reply to a request. Returns whether the caller should pass the request's
    /// arguments to [`Timing::keep`](crate::clients::stats::timing::Timing::keep).
    #[inline(always)]
    fn deliver(
        &mut self,
        cx: &mut Context,
        shards: &mut Shards,
        shard: ShardId,
        to: ReplyTo,
        kind: RequestKind,
        reply: &[u8],
    ) -> bool {
        let needs_args = self.answer_client(Some(shard), to, kind, reply);
        if !matches!(to, ReplyTo::Client { .. }) {
            self.route_reply(cx, shards, shard, to, reply);
        }
        needs_args
    }

    /// Delivers the errors of a shard's failed requests. Completes all requests before delivering
    /// the first error, because a client's next step depends on its other open requests.
    pub(super) fn fail_all(
        &mut self,
        cx: &mut Context,
        shards: &mut Shards,
        shard: ShardId,
        failures: Vec<Failure>,
    ) {
        let Some(first) = failures.first() else { return };
        if cx.logs_details() {
            let line = LogLine::debug(LogTopic::Client, "requests failed").with("shard", shard);
            cx.log(line.with("times", failures.len()).with("reason", first.error.trim_end()));
        }
        self.connections.release_throttled();
        for Failure { request, .. } in &failures {
            if let Some(caller) = self.connections.get_mut(request.reply_to.conn()) {
                caller.complete(shard, request.kind);
            }
        }
        for Failure { request, error } in failures {
            if self.answer_client(None, request.reply_to, request.kind, error.as_bytes()) {
                self.stats.timing.set_example(request.reply_to.conn(), request.args);
            }
            self.route_reply(cx, shards, shard, request.reply_to, error.as_bytes());
        }
    }

    /// Delivers a reply to the request's client, and completes the request in `shard` if given.
    /// Returns whether the slow log needs the request's arguments.
    #[inline(always)]
    pub(super) fn answer_client(
        &mut self,
        shard: Option<ShardId>,
        to: ReplyTo,
        kind: RequestKind,
        reply: &[u8],
    ) -> bool {
        let conn = to.conn();
        let Some(mut caller) = self.connections.connection(conn) else { return false };
        if let Some(shard) = shard {
            caller.complete(shard, kind);
        }
        caller.note_reply(kind == RequestKind::Write && !is_refusal(reply));
        let mut needs_args = false;
        if let ReplyTo::Client { place, .. } = to {
            needs_args = self.stats.timing.note(caller.fill(place, reply));
        }
        caller.on_reply();
        needs_args
    }

    /// Delivers the final reply of a command that was executed in parts.
    pub(crate) fn answer_combined(&mut self, cx: &Context, conn: ConnId, place: u64, reply: &[u8]) {
        self.pubsub.on_final_reply(conn, place, reply);
        let Some(caller) = self.connections.get_mut(conn) else {
            return self.redis_replicas.end_transfer(cx, &mut self.requests, conn);
        };
        if caller.client.is_replica()
            && let Some(answer) = self.redis_replicas.on_opened(&mut caller.client, reply)
        {
            return caller.client.fill(place, &answer);
        }
        if caller.changes_documents() && awaits_confirmation(&caller.client, reply) {
            return self.documents.delay_reply(conn, place, reply);
        }
        let mut command = caller.client.take_command(place);
        if reply == KEYS_MOVED
            && let Some(command) = command.take()
        {
            return self.connections.replan(conn, place, command);
        }
        if self.searches.has_indexes && drops_indexes(command.as_ref(), reply) {
            return self.drop_indexes(cx, conn, place);
        }
        caller.end_document_change();
        caller.client.resolve_session_change(place, reply);
        if self.stats.timing.note(caller.fill(place, reply))
            && let Some(command) = &command
        {
            self.stats.timing.set_shortened_example(conn, command.shortened());
        }
        if let Some(command) = &command {
            caller.client.note_watch_reply(command, reply);
            let (commands, is_transaction) = (command.commands(), command.is_transaction());
            let call = EndedCall { conn, commands, is_transaction };
            self.sharding.on_call_ended(cx, &self.stats.samples, call);
        }
    }

    /// Passes a reply to its owner, unless that owner is a client.
    #[inline(never)]
    fn route_reply(
        &mut self,
        cx: &mut Context,
        shards: &mut Shards,
        shard: ShardId,
        to: ReplyTo,
        reply: &[u8],
    ) {
        match to {
            ReplyTo::Client { .. } => {}
            ReplyTo::Part { conn, gather, part } => {
                if let Some(gather) = self.gathers.on_reply(gather, part, reply) {
                    self.answer_combined(cx, conn, gather.place, &gather.combined());
                }
            }
            ReplyTo::Coordinator { number, request } => {
                let reply = ShardReply::parse(shard, reply);
                self.coordinate(cx, |coordinator, io| {
                    coordinator.on_reply(io, shards, number, request, reply);
                });
            }
            ReplyTo::Blocked { number, request } => self.blocked.on_reply(number, request, reply),
            ReplyTo::Script { run, part, .. } => {
                self.drive_scripts(cx, shards, |it, env| it.on_reply(env, run, part, reply));
            }
            ReplyTo::Search { conn } => {
                self.drive_search(cx, shards, conn, search::Event::Reply(shard, reply));
            }
            ReplyTo::Flush { conn, place } => self.on_indexes_dropped(cx, conn, place, reply),
            ReplyTo::Documents { number, purpose } => {
                let reply = ShardReply::parse(shard, reply);
                self.documents.on_reply(cx, &mut self.connections, number, purpose, reply);
            }
            ReplyTo::Users { number } => {
                self.on_users_reply(cx, number, ShardReply::parse(shard, reply));
            }
            ReplyTo::Feed { replica, request } => {
                let reply = ShardReply::parse(shard, reply);
                self.redis_replicas.on_reply(&mut self.connections, replica, request, reply);
            }
            ReplyTo::Ticker => {
                let reply = ShardReply::parse(shard, reply);
                self.redis_replicas.ticker.on_reply(cx, &mut self.requests, reply);
            }
            ReplyTo::QuorumCheck => {
                cx.quorum_checks.on_reply(shard, is_error(reply) && reply != KEYS_MOVED);
            }
            ReplyTo::Map => self.on_map_reply(cx, shards, ShardReply::parse(shard, reply)),
            ReplyTo::Planner { number } => {
                self.sharding.on_reply(number, ShardReply::parse(shard, reply));
            }
        }
    }
}

/// Shows a simulator the request that answers a client's command.
#[inline]
fn show_delivery(cx: &Context, shard: ShardId, reply_to: ReplyTo, request: RequestId) {
    if let Some(probe) = probe::installed()
        && let ReplyTo::Client { conn, place } = reply_to
    {
        probe(shard, Step::Delivered(Delivery { origin: cx.origin, conn: conn.0, place, request }));
    }
}
