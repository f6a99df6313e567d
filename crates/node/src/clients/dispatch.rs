//! Turns a client's commands into requests in the queues of their shards.
//!
//! Nearly all commands have one key. Such a command takes the fast path: its arguments move from
//! the client's front end into its shard's queue. Any other command (several keys or none, a
//! redirection, a client that has to wait) is planned first ([`super::plan`]).
//!
//! Order (P8): a write waits at its client's head of line while a read of the same client in the
//! same shard is open; a read carries the last open write of its client in that shard.

use flotilla_kv::command::{Combine, Merge, Reach, Spec, blocking_timeout};
use flotilla_shard::{ShardId, slot_of};
use smallvec::SmallVec;

use crate::clients::Clients;
use crate::clients::callers::{Caller, OpenRequests};
use crate::clients::connection::Next;
use crate::clients::coordinator::gather::{Gather, Member};
use crate::clients::coordinator::start::are_cross_shard;
use crate::clients::documents::changes::changes_documents;
use crate::clients::documents::gate::Decision;
use crate::clients::documents::reloads::Reload;
use crate::clients::plan::{Plan, Planner, Request, RequestList, positions_of};
use crate::clients::requests::ReplyTo;
use crate::clients::requests::queue::{RequestKind, Submission};
use crate::clients::scripts::is_script;
use crate::clients::stats::command_counts::CommandCounts;
use crate::clients::stats::monitors::Monitors;
use crate::cluster::Cluster;
use crate::context::Context;
use crate::event::{ConnId, Now, PortKind};
use crate::shards::Shards;

/// The most bytes of replies to node-local commands in one turn.
const LOCAL_BYTES_PER_TURN: usize = 256 << 10;

/// The error of a node that is leaving the cluster.
pub(super) const LEAVING: &[u8] =
    b"-UNAVAILABLE this node leaves the cluster: the command was not applied; use another node\r\n";

/// Whether a command needs other nodes than the client's own.
#[cold]
pub(crate) fn needs_cluster(spec: &Spec) -> bool {
    spec.reach != Reach::Node || !matches!(spec.group, "connection" | "server" | "cluster")
}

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
            self.answered.insert(conn);
            if let Some(waits) = self.start_in_order(cx, shards, cluster, conn, spec, now) {
                if let Some(caller) = self.callers.get_mut(conn) {
                    caller.parked = Some(waits);
                    caller.stalled = true;
                }
                return;
            }
            if spec.reach == Reach::Node
                && (self.local_bytes >= LOCAL_BYTES_PER_TURN || !self.channels.has_budget())
                && let Some(caller) = self.callers.get_mut(conn)
            {
                caller.stalled = true;
                self.next_turn.push(conn);
                return;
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
    ) -> Option<&'static Spec> {
        let caller = self.callers.get_mut(conn)?;
        if !changes_documents(&caller.client, spec) {
            return self.start_command(cx, shards, cluster, conn, spec, now);
        }
        match self.try_reload(cx, shards, conn, spec) {
            Reload::Answered => return None,
            Reload::Waits => return Some(spec),
            Reload::Changes => {}
        }
        let caller = self.callers.get_mut(conn)?;
        if caller.client.pending() > 0 {
            return Some(spec);
        }
        caller.changes_documents = true;
        let waits = self.start_command(cx, shards, cluster, conn, spec, now);
        let caller = self.callers.get_mut(conn)?;
        caller.changes_documents &= caller.client.pending() > 0;
        waits
    }

    /// Starts one command. Returns the command that the client must wait with, if any: this one or
    /// a later one that is already decoded. Not inlined, because most commands take the fast path.
    #[inline(never)]
    fn start_command(
        &mut self,
        cx: &mut Context,
        shards: &mut Shards,
        cluster: &mut Cluster,
        conn: ConnId,
        spec: &'static Spec,
        now: Now,
    ) -> Option<&'static Spec> {
        if spec.reach == Reach::Node {
            self.publish_committed(cx);
            let awaits_transaction =
                self.callers.get_mut(conn).and_then(|caller| caller.client.awaits_transaction());
            if let Some(waits) = awaits_transaction {
                return waits.then_some(spec);
            }
            let may_execute = |caller: &Caller| caller.client.may_execute();
            match spec.name {
                _ if is_script(spec) => return self.start_script(cx, shards, conn, spec, now),
                // A message must not overtake the reply to `SUBSCRIBE`, nor the earlier writes of
                // its publisher.
                name if (name.ends_with("subscribe") || name.ends_with("publish"))
                    && self.callers.get(conn).is_some_and(|it| it.client.pending() > 0) =>
                {
                    return Some(spec);
                }
                "publish" | "spublish" if self.delays_publisher(conn) => return Some(spec),
                // These commands reply only when the whole cluster knows the change.
                "acl|setuser" | "acl|deluser" | "config|set"
                    if self.callers.get(conn).is_some_and(|it| it.client.pending() > 0) =>
                {
                    return Some(spec);
                }
                "watch" => return (!self.start_watch(cx, shards, conn, now)).then_some(spec),
                "exec" if self.callers.get(conn).is_some_and(may_execute) => {
                    return (!self.start_transaction(cx, shards, cluster, conn, now))
                        .then_some(spec);
                }
                _ => self.execute_local(cx, shards, cluster, conn, spec, now),
            }
            return None;
        }
        let mut pool = std::mem::take(&mut cx.pool);
        let client = self.callers.get(conn).map(|caller| &caller.client);
        let plan = client
            .map(|client| Planner::of(cx, shards).plan(client, spec, client.args(), &mut pool));
        cx.pool = pool;
        let plan = plan?;
        match plan {
            Plan::Reply(reply) => {
                if let Some(caller) = self.callers.get_mut(conn) {
                    caller.client.reply(&reply);
                }
                None
            }
            Plan::Requests(requests, combine) => {
                let concerned = requests.iter().map(|request| request.shard);
                if let Some(refusal) = shards.growth.refusal(spec, concerned) {
                    if let Some(caller) = self.callers.get_mut(conn) {
                        caller.client.reply(&refusal);
                    }
                    return None;
                }
                if self.must_wait(cx, conn, spec.is_write(), &requests) {
                    return Some(spec);
                }
                if cx.level > 0 && blocking_timeout(requests[0].args()).is_some() {
                    return (!self.start_blocking(cx, shards, conn, spec, now)).then_some(spec);
                }
                // A command that lists or counts all keys reads each shard at a different moment.
                if (spec.is_write() || spec.has_keys()) && are_cross_shard(cx, &requests) {
                    return self.start_cross_shard(cx, shards, conn, spec, requests, combine);
                }
                if spec.reach == Reach::Scan && cx.level > 0 && cx.data_shards.len() > 1 {
                    return (!self.start_scan(cx, conn, spec, requests)).then_some(spec);
                }
                self.send_requests(cx, conn, spec, requests, combine, now);
                None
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
            self.throttle(conn);
        }
        let Some(caller) = self.callers.get_mut(conn) else { return false };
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

    /// Throttles a client until a request queue has capacity.
    pub(crate) fn throttle(&mut self, conn: ConnId) {
        if self.throttled.is_empty() {
            self.first_throttled = conn;
        }
        self.throttled.insert(conn);
    }

    fn send_requests(
        &mut self,
        cx: &mut Context,
        conn: ConnId,
        spec: &Spec,
        requests: RequestList,
        combine: Option<Merge>,
        now: Now,
    ) {
        let Some(caller) = self.callers.get_mut(conn) else { return };
        if requests.is_empty() {
            let mut reply = Vec::new();
            combine.unwrap_or(Merge::Combine(Combine::Concat)).replies(&[], &mut reply);
            caller.client.reply(&reply);
            return;
        }
        let may_be_logged =
            spec.reach == Reach::Read && spec.has_keys() && caller.client.expects_short_replies();
        let place = if combine.is_some() || caller.changes_documents {
            caller.client.defer_with_command()
        } else {
            caller.client.defer()
        };
        let gather = if caller.changes_documents {
            Some(Gather::of_batch(place, true, vec![Member::Parts(1, None)], vec![Vec::new()]))
        } else {
            combine.map(|it| Gather::new(place, spec.is_write(), it, positions_of(&requests)))
        };
        self.submit_to_shards(
            cx,
            conn,
            (spec.is_write(), may_be_logged),
            requests,
            (place, gather),
            now,
        );
    }

    /// Queues one client's requests, and joins the requests for the same shard. The reply goes to
    /// `place`; `gather` combines the replies of several requests.
    pub(crate) fn submit_to_shards(
        &mut self,
        cx: &mut Context,
        conn: ConnId,
        (is_write, may_be_logged): (bool, bool),
        requests: RequestList,
        (place, gather): (u64, Option<Gather>),
        now: Now,
    ) {
        let deadline = now.time + cx.options.request_timeout_ms * 1_000;
        let gather = gather.map(|gather| {
            self.last_gather += 1;
            self.gathers.insert(self.last_gather, gather);
            self.last_gather
        });
        let shards: SmallVec<[ShardId; 1]> = requests.iter().map(|request| request.shard).collect();
        for (part, request) in requests.into_iter().enumerate() {
            let (shard, slot, args) = (request.shard, request.slot, request.into_args());
            let reply_to = match gather {
                Some(gather) => ReplyTo::Part { conn, gather, part },
                None => ReplyTo::Client { conn, place },
            };
            let Some(caller) = self.callers.get_mut(conn) else { return };
            let open = caller.open.get_or_insert(shard, OpenRequests::default);
            let Some(mut queue) = self.requests.queue(shard) else { continue };
            let joined = shards.get(part + 1) == Some(&shard);
            let submission = Submission { slot, joined, args, reply_to, deadline };
            queue.submit(open.kind_of(is_write, may_be_logged), submission, open);
        }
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
        let caller = self.callers.get_mut(conn)?;
        let is_current = self.documents.is_current();
        caller.client.has_stale_rights = !is_current;
        loop {
            if !is_current && self.documents.holds_input(cx, conn, caller) {
                caller.stalled = true;
                self.answered.insert(conn);
                return None;
            }
            let news = (&mut self.commands, &mut self.monitors);
            let next = next_command(caller, &cx.options, level, news, now);
            let Some(spec) = next else {
                if caller.has_pending_output() {
                    self.answered.insert(conn);
                }
                return None;
            };
            if self.pause.is_on() && self.pause.delays(conn, &caller.client, spec) {
                (caller.parked, caller.stalled) = (Some(spec), true);
                self.answered.insert(conn);
                return None;
            }
            if cx.is_draining && needs_cluster(spec) && !caller.client.has_started(spec) {
                caller.is_refused = true;
                caller.client.reject(spec, LEAVING);
                continue;
            }
            if !is_current {
                match self.documents.decide(cx, conn, caller, spec) {
                    Decision::Run => return Some(spec),
                    Decision::Wait => {
                        (caller.parked, caller.stalled) = (Some(spec), true);
                        self.answered.insert(conn);
                        return None;
                    }
                    Decision::Reject(error) => {
                        caller.client.reject(spec, &error);
                        if spec.name == "exec" && !caller.client.watch.shards().is_empty() {
                            // A rejected `EXEC` ends the watch, like any other.
                            self.end_watch(cx, conn);
                            return self.dispatch_fast_path(cx, shards, conn, now);
                        }
                        continue;
                    }
                }
            }
            let (Some(key), Some(map)) = (single_key(caller, spec), &cx.map) else {
                return Some(spec);
            };
            if shards.growth.is_short() && spec.has_flag("denyoom") {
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
            let open = caller.open.get_or_insert(shard, OpenRequests::default);
            let full = must_wait || queue.is_full(commands_max, bytes_max);
            let has_short_replies = caller.client.expects_short_replies();
            let kind = open.kind_of(spec.is_write(), has_short_replies);
            let may_go =
                !open.blocks(kind) || (has_short_replies && queue.move_reads_to_log(conn, open));
            if full || !may_go {
                (caller.parked, caller.stalled) = (Some(spec), true);
                self.answered.insert(conn);
                if full {
                    self.throttle(conn);
                }
                return None;
            }
            let args = caller.client.take_args(cx.pool.command());
            let reply_to = ReplyTo::Client { conn, place: caller.client.defer() };
            let submission = Submission { slot: slot.0, joined: false, args, reply_to, deadline };
            queue.submit(kind, submission, open);
        }
    }
}

/// Returns the client's parked command, or else decodes the next command.
fn next_command(
    caller: &mut Caller,
    options: &crate::Options,
    level: u8,
    (commands, monitors): (&mut CommandCounts, &mut Monitors),
    now: Now,
) -> Option<&'static Spec> {
    // Many libraries read no reply before they have sent their whole pipeline. Such a client must
    // be able to finish sending.
    caller.stalled = caller.congested && caller.client.unread() < options.max_unread_bytes;
    caller.stalled |= caller.changes_documents;
    if caller.stalled {
        return None;
    }
    if caller.parked.is_some() {
        caller.stalled = caller.client.is_pipeline_paused();
        return if caller.stalled { None } else { caller.parked.take() };
    }
    if caller.client.unread() == 0 {
        return None;
    }
    match caller.client.next(options, level) {
        Next::Command(spec) => {
            commands.count(spec);
            // Monitors see `EXEC` later, together with the transaction's commands.
            if monitors.has_any() && !(spec.name == "exec" && caller.client.may_execute()) {
                monitors.record(&caller.client, spec, caller.client.args(), now);
            }
            Some(spec)
        }
        Next::Full => {
            caller.stalled = true;
            None
        }
        Next::Idle | Next::Closing => None,
    }
}

/// Returns the key of a single-key command that is forwarded to its shard, not redirected.
fn single_key<'a>(caller: &'a Caller, spec: &Spec) -> Option<&'a [u8]> {
    let is_fast_path = matches!(spec.reach, Reach::Read | Reach::Write)
        && spec.has_one_key()
        && caller.client.port_kind() == PortKind::Plain;
    if is_fast_path { caller.client.args().get(1) } else { None }
}
