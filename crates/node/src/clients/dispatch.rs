//! Turns a client's commands into requests in the queues of their shards.
//!
//! Nearly all commands have one key. Such a command takes the fast path: its arguments move from
//! the client's front end into its shard's queue. Any other command (several keys or none, a
//! redirection, a client that has to wait) is planned first ([`super::plan`]).
//!
//! Order (P8): a write waits at its client's head of line while a read of the same client in the
//! same shard is open; a read carries the last open write of its client in that shard.

use flotilla_kv::command::{
    AclVerb, Combine, ConfigVerb, Flag, Local, Merge, Route, Spec, blocking_timeout,
};
use flotilla_shard::slot_of;

use crate::clients::Clients;
use crate::clients::connection::{Caller, OpenRequests, RequestKind, Start, Wait};
use crate::clients::coordinator::batch::are_cross_shard;
use crate::clients::coordinator::gather::Gather;
use crate::clients::documents::changes::changes_documents;
use crate::clients::documents::gate::{Decision, needs_cluster};
use crate::clients::documents::reloads::Reload;
use crate::clients::plan::{Plan, plan_command};
use crate::clients::pubsub::message_of;
use crate::clients::requests::errors::LEAVING;
use crate::clients::requests::queue::Submission;
use crate::clients::requests::{Intent, ReplyTo, Request, RequestList, positions_of};
use crate::cluster::Cluster;
use crate::context::Context;
use crate::event::{ConnId, Now, PortKind};
use crate::shards::Shards;

impl Clients {
    /// Executes the commands a client has sent, until none is left or the client must wait.
    pub(crate) fn drain(
        &mut self,
        cx: &mut Context,
        shards: &mut Shards,
        cluster: &mut Cluster,
        conn: ConnId,
        now: Now,
    ) {
        while let Some(spec) = self.dispatch_fast_path(cx, shards, conn, now) {
            self.connections.schedule_flush(conn);
            let parked = match self.start_in_order(cx, shards, cluster, conn, spec, now) {
                Start::Done => None,
                Start::Wait(why) => Some((spec, why)),
                Start::Next(next) => Some((next, Wait::Replies)),
            };
            if let Some((spec, why)) = parked {
                if let Some(mut caller) = self.connections.connection(conn) {
                    caller.park(spec, why);
                }
                return;
            }
            if spec.is_of_node()
                && (!self.connections.has_local_budget() || !self.pubsub.has_budget())
                && let Some(mut caller) = self.connections.connection(conn)
            {
                return caller.wait(Wait::NextTurn);
            }
        }
    }

    /// Like `start_command`. A change of functions or scripts runs alone, and its reply waits until
    /// the change counts on every node.
    fn start_in_order(
        &mut self,
        cx: &mut Context,
        shards: &mut Shards,
        cluster: &mut Cluster,
        conn: ConnId,
        spec: &'static Spec,
        now: Now,
    ) -> Start {
        let Some(caller) = self.connections.get_mut(conn) else { return Start::Done };
        if !changes_documents(&caller.client, spec) {
            return self.start_command(cx, shards, cluster, conn, spec, now);
        }
        match self.documents.try_reload(cx, shards, &mut self.requests, caller, spec) {
            Reload::Answered => {
                self.record_local_latency(conn);
                return Start::Done;
            }
            Reload::Waits => return Start::Wait(Wait::Documents),
            Reload::Changes => {}
        }
        let Some(caller) = self.connections.get_mut(conn) else { return Start::Done };
        if caller.client.pending() > 0 {
            return Start::Wait(Wait::Replies);
        }
        caller.changes_documents = true;
        let waits = self.start_command(cx, shards, cluster, conn, spec, now);
        let Some(caller) = self.connections.get_mut(conn) else { return Start::Done };
        caller.changes_documents &= caller.client.pending() > 0;
        waits
    }

    /// Starts one command. Not inlined, because most commands take the fast path.
    #[inline(never)]
    fn start_command(
        &mut self,
        cx: &mut Context,
        shards: &mut Shards,
        cluster: &mut Cluster,
        conn: ConnId,
        spec: &'static Spec,
        now: Now,
    ) -> Start {
        if spec.is_of_node() {
            self.pubsub.publish_committed(cx, &mut self.connections);
        }
        let has_congested_link = self.connections.has_congested_link();
        let Some(caller) = self.connections.get_mut(conn) else { return Start::Done };
        let client = &mut caller.client;
        if runs_alone(spec) && client.pending() > 0 {
            return Start::Wait(Wait::Replies);
        }
        match spec.route {
            Route::Keyed | Route::Meta | Route::EveryShard(_) | Route::Scan => {
                self.start_in_shards(cx, shards, conn, spec, now)
            }
            Route::Script(_) => self.start_script(cx, shards, conn, spec),
            Route::Watch => self.start_watch(cx, shards, conn),
            Route::Exec if client.has_started(spec) => {
                if client.awaits_transaction() {
                    Start::Wait(Wait::Replies)
                } else {
                    Start::Done
                }
            }
            Route::Exec if client.may_execute() => {
                self.start_transaction(cx, shards, cluster, conn)
            }
            Route::Publish(_) if has_congested_link => Start::Wait(Wait::Capacity),
            Route::Publish(kind) => {
                let message = message_of(kind, client.args());
                let reply = self.pubsub.publish_command(cx, &mut self.connections, message);
                self.reply_locally(conn, &reply)
            }
            Route::Subscribe(kind) => {
                let reply = self.pubsub.subscribe(caller, kind);
                self.reply_locally(conn, &reply)
            }
            Route::Unsubscribe(kind) => {
                let reply = self.pubsub.unsubscribe(caller, kind);
                self.reply_locally(conn, &reply)
            }
            Route::Local(_) | Route::Exec => {
                self.execute_local(cx, shards, cluster, conn, spec, now);
                Start::Done
            }
        }
    }

    /// Plans a command for the shards, and starts it.
    fn start_in_shards(
        &mut self,
        cx: &mut Context,
        shards: &mut Shards,
        conn: ConnId,
        spec: &'static Spec,
        now: Now,
    ) -> Start {
        let Some(caller) = self.connections.get(conn) else { return Start::Done };
        match plan_command(cx, shards, &caller.client, spec) {
            Plan::Reply(reply) => {
                self.connections.reply(conn, &reply);
                Start::Done
            }
            Plan::Requests(requests, combine) => {
                if self.must_wait(cx, conn, spec.is_write(), &requests) {
                    return Start::Wait(Wait::Replies);
                }
                if cx.level > 0 && blocking_timeout(requests[0].args()).is_some() {
                    return self.start_blocking(cx, shards, conn, spec, now);
                }
                // A command that lists or counts all keys reads each shard at a different moment.
                if (spec.is_write() || spec.has_keys()) && are_cross_shard(cx, &requests) {
                    return self.start_cross_shard(cx, shards, conn, spec, requests, combine);
                }
                if spec.route == Route::Scan && cx.level > 0 && cx.data_shards.len() > 1 {
                    return self.start_scan(cx, conn, requests);
                }
                self.send_requests(cx, conn, spec, requests, combine);
                Start::Done
            }
        }
    }

    /// Whether requests must wait: a queue is full, or the requests are writes behind reads.
    pub(crate) fn must_wait(
        &mut self,
        cx: &mut Context,
        conn: ConnId,
        is_write: bool,
        requests: &[Request],
    ) -> bool {
        let bytes = requests.iter().map(|request| request.args().bytes().len()).sum();
        let full = requests.iter().any(|request| self.requests.is_full(cx, request.shard))
            || !self.requests.admits(bytes);
        if full {
            self.connections.throttle(conn);
        }
        let Some(caller) = self.connections.get_mut(conn) else { return false };
        let has_short_replies = caller.client.expects_short_replies();
        let mut behind_reads = false;
        for shard in requests.iter().map(|request| request.shard).filter(|_| is_write) {
            if let Some(open) =
                caller.open.get_mut(&shard).filter(|open| open.blocks(RequestKind::Write))
                && let Some(mut queue) = self.requests.queue(shard)
            {
                behind_reads |= !has_short_replies || !queue.move_reads_to_log(conn, open);
            }
        }
        full || behind_reads
    }

    fn send_requests(
        &mut self,
        cx: &mut Context,
        conn: ConnId,
        spec: &Spec,
        requests: RequestList,
        combine: Option<Merge>,
    ) {
        let Some(caller) = self.connections.get_mut(conn) else { return };
        if requests.is_empty() {
            let mut reply = Vec::new();
            combine.unwrap_or(Merge::Combine(Combine::Concat)).replies(&[], &mut reply);
            caller.client.reply(&reply);
            return;
        }
        let intent = if spec.is_write() {
            Intent::Write
        } else if spec.route == Route::Keyed
            && spec.has_keys()
            && caller.client.expects_short_replies()
        {
            Intent::ShortRead
        } else {
            Intent::Read
        };
        let place = if combine.is_some() || caller.changes_documents {
            caller.client.defer_with_command()
        } else {
            caller.client.defer()
        };
        let gather = if caller.changes_documents {
            Some(Gather::of_request(place, true))
        } else {
            combine.map(|it| Gather::new(place, spec.is_write(), it, positions_of(&requests)))
        };
        if let Some(gather) = gather {
            return self.submit_gathered(cx, conn, intent, requests, gather);
        }
        self.requests
            .submit_for_client(cx, caller, requests, intent, |_| ReplyTo::Client { conn, place });
    }

    /// Queues one client's requests, whose replies `gather` combines.
    pub(super) fn submit_gathered(
        &mut self,
        cx: &Context,
        conn: ConnId,
        intent: Intent,
        requests: RequestList,
        gather: Gather,
    ) {
        let Some(caller) = self.connections.get_mut(conn) else { return };
        let gather = self.gathers.insert(gather);
        let reply_to = |part| ReplyTo::Part { conn, gather, part };
        self.requests.submit_for_client(cx, caller, requests, intent, reply_to);
    }
}

impl Clients {
    /// Starts a client's commands in order, and returns the first command that cannot take the fast
    /// path. Returns `None` if the client has no more commands or must wait.
    pub(crate) fn dispatch_fast_path(
        &mut self,
        cx: &mut Context,
        shards: &mut Shards,
        conn: ConnId,
        now: Now,
    ) -> Option<&'static Spec> {
        let deadline = now.time + cx.options.request_timeout_ms * 1_000;
        let (commands_max, bytes_max) =
            (cx.options.max_pending_commands, cx.options.max_pending_bytes);
        let level = cx.level_for_clients();
        let mut caller = self.connections.connection(conn)?;
        let is_current = self.documents.is_current();
        caller.client.has_stale_rights = !is_current;
        loop {
            if !is_current && self.documents.delays_input(cx, conn, &mut caller) {
                caller.wait(Wait::Documents);
                return None;
            }
            let spec = caller.next_command(&cx.options, level, &mut self.stats, now)?;
            if caller.is_paused(spec) {
                caller.park(spec, Wait::Pause);
                return None;
            }
            if cx.is_draining && needs_cluster(spec) && !caller.client.has_started(spec) {
                caller.is_refused = true;
                caller.client.reject(spec, LEAVING);
                continue;
            }
            if !is_current {
                match self.documents.decide(cx, conn, &mut caller, spec) {
                    Decision::Run => return Some(spec),
                    Decision::Wait => {
                        caller.park(spec, Wait::Documents);
                        return None;
                    }
                    Decision::Reject(error) => {
                        caller.client.reject(spec, &error);
                        if spec.route == Route::Exec && !caller.client.watch.shards().is_empty() {
                            // A rejected `EXEC` ends the watch, like any other.
                            self.end_watch(cx, conn);
                            return self.dispatch_fast_path(cx, shards, conn, now);
                        }
                        continue;
                    }
                }
            }
            let (Some(key), Some(map)) = (single_key(&caller, spec), &cx.map) else {
                return Some(spec);
            };
            if shards.growth.is_short() && spec.has(Flag::DenyOom) {
                return Some(spec);
            }
            let slot = slot_of(key);
            let bytes = caller.client.args().bytes().len();
            let must_wait = !self.requests.admits(bytes);
            let Some((shard, mut queue)) =
                map.owner(slot).and_then(|shard| Some((shard, self.requests.queue(shard)?)))
            else {
                return Some(spec);
            };
            let Caller { client, open, .. } = &mut *caller;
            let open = open.get_or_insert(shard, OpenRequests::default);
            let has_short_replies = client.expects_short_replies();
            let full = must_wait || queue.is_full(commands_max, bytes_max);
            let kind = open.kind_of(spec.is_write(), has_short_replies);
            let may_go =
                !open.blocks(kind) || (has_short_replies && queue.move_reads_to_log(conn, open));
            if full || !may_go {
                caller.park(spec, if full { Wait::Capacity } else { Wait::Replies });
                return None;
            }
            let args = client.take_args(cx.pool.command());
            let reply_to = ReplyTo::Client { conn, place: client.defer() };
            let submission = Submission { slot: slot.0, joined: false, args, reply_to, deadline };
            queue.submit(kind, submission, open);
        }
    }
}

/// Whether a command starts only after all earlier replies of its client.
fn runs_alone(spec: &Spec) -> bool {
    match spec.route {
        // A message must not overtake the reply to `SUBSCRIBE`, nor the earlier writes of its
        // publisher.
        Route::Publish(_) | Route::Subscribe(_) | Route::Unsubscribe(_) => true,
        // These commands reply only when the whole cluster knows the change.
        Route::Local(command) => matches!(
            command,
            Local::Acl(AclVerb::SetUser | AclVerb::DelUser) | Local::Config(ConfigVerb::Set)
        ),
        _ => false,
    }
}

/// Returns the key of a single-key command that is forwarded to its shard, not redirected.
fn single_key<'a>(caller: &'a Caller, spec: &Spec) -> Option<&'a [u8]> {
    let is_fast_path = matches!(spec.route, Route::Keyed)
        && spec.has_one_key()
        && caller.client.port_kind() == PortKind::Plain;
    if is_fast_path { caller.client.args().get(1) } else { None }
}
