//! Blocking commands, such as `BLPOP`, on the client's node.
//!
//! The client blocks here, and the node registers a wakeup with the leader of each
//! shard that owns one of the keys (`shards/leader/wakeups`). On a wakeup the node executes the
//! command like any other: an *attempt*. If another client was faster and the attempt finds
//! nothing, the node registers again and the client keeps its place in the queue. So only a command
//! with a waiting client removes an element.
//!
//! An attempt that writes has no deadline. Its reply arrives eventually, whatever happens to the
//! leader, so no element is lost between a shard and a connected client.
//!
//! A missing wakeup does not prove that the keys are empty: the wakeup may be in flight, or the
//! shard may have no leader. So a client that times out gets a null reply only after an attempt has
//! found nothing, or after a *probe*: a read of the keys' types, which costs no log entry. If the
//! probe finds a value of the command's type, a last attempt follows.

pub(crate) mod stream_ends;

use std::collections::{BTreeMap, BTreeSet};

use flotilla_kv::command::{Spec, blocking_timeout, found_nothing};
use flotilla_kv::{ArgsBuf, awaited_keys};
use flotilla_raft::Time;
use flotilla_resp::encode;
use flotilla_shard::{LEVEL_2, NodeId, ShardId, slot_of};
use smallvec::SmallVec;

use crate::clients::Clients;
use crate::clients::blocking::stream_ends::StreamEnds;
use crate::clients::connection::Closing;
use crate::clients::connection::Protocol;
use crate::clients::connection::WaitingClient;
use crate::clients::coordinator::Commands;
use crate::clients::coordinator::gather::{Gather, Member};
use crate::clients::plan::{RequestList, positions_of, whole_request};
use crate::clients::requests::queue::{RequestKind, Submission};
use crate::clients::requests::refusals::is_unreachable;
use crate::clients::requests::{BlockedRequest, ReplyTo};
use crate::context::Context;
use crate::event::{ConnId, Now};
use crate::shards::Shards;
use crate::small_map::SmallMap;
use crate::transport::codec::{BlockedId, WakeupMessage};

/// The reply to a command that `CLIENT UNBLOCK ERROR` interrupts.
const UNBLOCKED: &[u8] = b"-UNBLOCKED client unblocked via CLIENT UNBLOCK\r\n";

/// The blocked clients.
#[derive(Debug, Default)]
pub(crate) struct BlockedClients {
    all: BTreeMap<u64, Box<BlockedClient>>,
    /// The clients' timeouts, earliest first.
    due: BTreeSet<(Time, u64)>,
    /// The replies of finished attempts.
    attempt_replies: Vec<(u64, Vec<u8>)>,
    /// The replies to probes, one per key.
    probe_replies: Vec<(u64, Vec<u8>)>,
    /// Clients whose `$` stream ids were just resolved.
    resolved: Vec<u64>,
    /// The attempts that their leaders have not been told of, with their sequence numbers.
    unannounced: Vec<(ShardId, BlockedId, u64)>,
    /// For each shard, the term and node of the leader that holds the registrations.
    leaders: SmallMap<ShardId, Option<(u64, NodeId)>>,
}

#[derive(Debug)]
struct BlockedClient {
    client: WaitingClient,
    spec: &'static Spec,
    args: ArgsBuf,
    since: BlockedId,
    until: Option<Time>,
    /// The shards that own the keys.
    shards: SmallVec<[ShardId; 4]>,
    /// Whether the client has had no attempt yet.
    is_first: bool,
    /// Whether an attempt is in flight.
    is_attempting: bool,
    /// Whether the keys may have had data all along: no attempt has found them empty.
    needs_probe: bool,
    /// The number of keys for which the probe still lacks a reply.
    probes: usize,
    /// The timeout or unblock reply, sent if the probe or the attempt in flight finds nothing.
    end: Option<Vec<u8>>,
    /// The command's `$` stream ids. The client registers only after they are resolved.
    ends: StreamEnds,
}

impl BlockedClients {
    /// The earliest timeout.
    pub(crate) fn deadline(&self) -> Time {
        self.due.first().map_or(Time::NEVER, |(at, _)| *at)
    }

    /// The ids of the blocked clients, as in `CLIENT ID`. A client counts once its `$` ids are
    /// resolved, so that a write of whoever sees the client blocked comes after that `$`.
    pub(crate) fn clients(&self) -> impl Iterator<Item = u64> {
        self.all.values().filter(|it| it.ends.are_resolved()).map(|it| it.client.number)
    }

    /// Whether a client is blocked with no attempt in flight.
    pub(crate) fn is_waiting(&self, number: u64) -> bool {
        self.all.get(&number).is_some_and(|it| !it.is_attempting)
    }

    /// Stores `reply` and returns true if `number` is a client with an attempt in flight.
    pub(crate) fn take_reply(&mut self, number: Option<u64>, reply: &[u8]) -> bool {
        let attempting =
            number.filter(|number| self.all.get(number).is_some_and(|it| it.is_attempting));
        self.attempt_replies.extend(attempting.map(|number| (number, reply.to_vec())));
        attempting.is_some()
    }

    /// Stores a shard's reply to a request for the blocked client `number`.
    pub(crate) fn on_reply(&mut self, number: u64, request: BlockedRequest, reply: &[u8]) {
        let Some(blocked_client) = self.all.get_mut(&number) else { return };
        let BlockedClient { ends, args, is_attempting, probes, .. } = &mut **blocked_client;
        match request {
            BlockedRequest::Attempt => self.attempt_replies.push((number, reply.to_vec())),
            BlockedRequest::Probe => self.probe_replies.push((number, reply.to_vec())),
            // An unresolved `$` ends the wait like a failed probe.
            BlockedRequest::StreamEnd(_) if reply.starts_with(b"-") && !*is_attempting => {
                *probes += 1;
                self.probe_replies.push((number, reply.to_vec()));
            }
            BlockedRequest::StreamEnd(part) => {
                if let Some(named) = ends.learn(part, reply, args) {
                    *args = named;
                    self.resolved.push(number);
                }
            }
        }
    }

    /// Forgets the registrations at a node whose link has closed, even if it reconnects at once.
    pub(crate) fn forget_wakeups_at(&mut self, node: NodeId) {
        for leader in self.leaders.values_mut() {
            leader.take_if(|(_, at)| *at == node);
        }
    }

    /// Whether finished attempts, probes or resolved ids await processing.
    pub(crate) fn has_replies(&self) -> bool {
        !self.attempt_replies.is_empty()
            || !self.probe_replies.is_empty()
            || !self.resolved.is_empty()
            || !self.unannounced.is_empty()
    }
}

impl Clients {
    /// Starts a blocking command; a timeout of 0 blocks forever. Returns false if the client must
    /// first wait for its earlier commands.
    pub(crate) fn start_blocking(
        &mut self,
        cx: &mut Context,
        shards: &mut Shards,
        conn: ConnId,
        spec: &'static Spec,
        now: Now,
    ) -> bool {
        let is_gone = self.connections.is_gone(conn);
        let Some(caller) = self.connections.get_mut(conn) else { return true };
        if caller.client.pending() > 0 {
            return false;
        }
        if is_gone {
            self.close(cx, shards, conn, Closing::Broken);
            return true;
        }
        let args = ArgsBuf::from(caller.client.args());
        let wait_ms = match blocking_timeout(args.as_args()) {
            Some(Err(error)) => {
                let mut reply = Vec::new();
                encode::error(&mut reply, error);
                caller.client.reply(&reply);
                return true;
            }
            wait => wait.and_then(Result::ok).unwrap_or_default(),
        };
        let number = self.requests.next_number();
        let places = vec![caller.client.defer()];
        caller.blocked_id = Some(number);
        let client = WaitingClient::pause(&mut caller.client, conn, places, spec.is_write());
        let until = (wait_ms > 0).then(|| now.time + wait_ms.saturating_mul(1_000));
        self.blocked.due.extend(until.map(|until| (until, number)));
        let owners = awaited_keys(spec, args.as_args());
        let owners = owners.filter_map(|key| cx.map.as_ref()?.owner(slot_of(key)));
        let mut concerned: SmallVec<[ShardId; 4]> = owners.collect();
        concerned.sort_unstable();
        concerned.dedup();
        let blocked_client = BlockedClient {
            client,
            spec,
            args,
            since: BlockedId { at_ms: now.wall_ms, number },
            until,
            shards: concerned,
            is_first: true,
            is_attempting: false,
            needs_probe: true,
            probes: 0,
            end: None,
            ends: StreamEnds::default(),
        };
        for shard in &blocked_client.shards {
            let target = shards.target_of(cx, *shard);
            self.blocked.leaders.get_or_insert(*shard, || target);
        }
        let ends = StreamEnds::of(cx, &blocked_client.args);
        if !ends.are_resolved() {
            self.request_last_ids(cx, number, &ends, blocked_client.args.as_args().database());
        }
        self.blocked.all.insert(number, Box::new(BlockedClient { ends, ..blocked_client }));
        if self.connections.get(conn).is_some_and(|caller| caller.ended) {
            // The client may be gone: it gets what is there, and does not wait.
            self.begin_attempt(cx, number);
        } else {
            self.register_wakeups(cx, shards, number, None);
        }
        true
    }

    /// Registers a client with the leaders of all its shards, or of shard `only`.
    fn register_wakeups(
        &mut self,
        cx: &mut Context,
        shards: &mut Shards,
        number: u64,
        only: Option<ShardId>,
    ) {
        let blocked_client = self.blocked.all.get_mut(&number).filter(|it| it.ends.are_resolved());
        let Some(blocked_client) = blocked_client else { return };
        let command = blocked_client.args.as_args().bytes();
        let news = WakeupMessage::Register { is_first: blocked_client.is_first, command };
        for shard in
            blocked_client.shards.iter().filter(|shard| only.is_none_or(|it| it == **shard))
        {
            if let Some((_, node)) = self.blocked.leaders.get(shard).copied().flatten() {
                shards.send_wakeup_item(cx, node, (*shard, blocked_client.since, news));
            }
        }
    }

    /// Registers the blocked clients again wherever a shard has a new leader or a new link.
    pub(crate) fn reregister_wakeups(&mut self, cx: &mut Context, shards: &mut Shards) {
        if self.blocked.leaders.is_empty() {
            return;
        }
        let is_new = |(shard, at): (&ShardId, &Option<_>)| {
            let target = shards.target_of(cx, *shard);
            (target != *at).then_some((*shard, target))
        };
        let new: Vec<_> = self.blocked.leaders.iter().filter_map(is_new).collect();
        for (shard, target) in new {
            self.blocked.leaders.insert(shard, target);
            let waiting = self.blocked.all.iter().filter_map(|(number, it)| {
                (!it.is_attempting && it.shards.contains(&shard)).then_some(*number)
            });
            for number in waiting.collect::<Vec<_>>() {
                self.register_wakeups(cx, shards, number, Some(shard));
            }
        }
    }

    /// Processes resolved ids, attempts and probes, and starts attempts for woken clients.
    pub(crate) fn process_wakeups(&mut self, cx: &mut Context, shards: &mut Shards) {
        for number in std::mem::take(&mut self.blocked.resolved) {
            self.register_wakeups(cx, shards, number, None);
        }
        for (number, reply) in std::mem::take(&mut self.blocked.attempt_replies) {
            self.on_attempt_reply(cx, shards, number, &reply);
        }
        for (_, since) in std::mem::take(&mut cx.notifications.woken) {
            self.begin_attempt(cx, since.number);
        }
        for (number, reply) in std::mem::take(&mut self.blocked.probe_replies) {
            self.on_probe_reply(cx, shards, number, &reply);
        }
        for (shard, since, seq) in std::mem::take(&mut self.blocked.unannounced) {
            if let Some((_, node)) = self.blocked.leaders.get(&shard).copied().flatten() {
                shards.send_wakeup_item(cx, node, (shard, since, WakeupMessage::Attempt { seq }));
            }
        }
    }

    /// Executes a blocked client's command, unless an attempt is in flight. Supersedes a probe.
    pub(crate) fn begin_attempt(&mut self, cx: &mut Context, number: u64) {
        if self.documents.holds_attempt(number) {
            return;
        }
        let Some(blocked_client) = self.blocked.all.get_mut(&number) else { return };
        let map = cx.map.as_ref().filter(|_| !blocked_client.is_attempting);
        let request =
            map.and_then(|map| whole_request(blocked_client.spec, &blocked_client.args, map));
        let Some(request) = request else { return };
        (blocked_client.is_attempting, blocked_client.is_first, blocked_client.probes) =
            (true, false, 0);
        let client = &blocked_client.client;
        if request.spans_shards {
            let client = client.clone();
            let requests = RequestList::from_iter([request]);
            let members = vec![Member::Parts(1, None)];
            let positions = positions_of(&requests);
            let gather = Gather::of_batch(client.places[0], client.is_write, members, positions);
            return self.begin_cross_shard(cx, Commands::new(cx, client, requests, gather));
        }
        let (shard, slot) = (request.shard, request.slot);

        let reply_to = ReplyTo::Blocked { number, request: BlockedRequest::Attempt };
        let kind = if client.is_write { RequestKind::Write } else { RequestKind::Read };
        let deadline = if client.is_write { Time::NEVER } else { cx.request_deadline() };
        let args = request.into_args();
        let submission = Submission { slot, joined: false, args, reply_to, deadline };
        self.requests.submit_own(shard, kind, submission);
        if kind == RequestKind::Write && cx.level >= LEVEL_2 {
            let seq = self.requests.note_attempt(shard);
            self.blocked.unannounced.push((shard, blocked_client.since, seq));
        }
    }

    /// Reads the type of each key that a client waits for. Returns false if no shard can be asked.
    fn begin_probe(&mut self, cx: &Context, number: u64) -> bool {
        let Some(blocked_client) = self.blocked.all.get_mut(&number) else { return false };
        for key in awaited_keys(blocked_client.spec, blocked_client.args.as_args()) {
            let slot = slot_of(key);
            let Some(shard) = cx.map.as_ref().and_then(|map| map.owner(slot)) else { continue };

            let args = ArgsBuf::from_slices(&[b"TYPE", key])
                .with_context_of(blocked_client.args.as_args());
            let reply_to = ReplyTo::Blocked { number, request: BlockedRequest::Probe };
            let deadline = cx.request_deadline();
            let submission = Submission { slot: slot.0, joined: false, args, reply_to, deadline };
            blocked_client.probes +=
                usize::from(self.requests.submit_own(shard, RequestKind::Read, submission));
        }
        blocked_client.probes > 0
    }

    /// Starts a last attempt if the probed key may have data. Replies to the client if the probe
    /// has failed, or if no key has data.
    fn on_probe_reply(&mut self, cx: &mut Context, shards: &mut Shards, number: u64, reply: &[u8]) {
        let blocked_client = self.blocked.all.get_mut(&number).filter(|it| it.probes > 0);
        let Some(blocked_client) = blocked_client else { return };
        blocked_client.probes -= 1;
        if reply == awaited_type(blocked_client.spec) {
            // The other probes no longer count, also if the attempt must wait for the lease.
            blocked_client.probes = 0;
            self.begin_attempt(cx, number);
        } else if reply.starts_with(b"-") {
            self.finish_blocking(cx, shards, number, reply);
        } else if let Some(end) = blocked_client.end.take_if(|_| blocked_client.probes == 0) {
            self.finish_blocking(cx, shards, number, &end);
        }
    }

    /// Replies to the client after an attempt, or blocks it again.
    fn on_attempt_reply(
        &mut self,
        cx: &mut Context,
        shards: &mut Shards,
        number: u64,
        reply: &[u8],
    ) {
        let Some(blocked_client) = self.blocked.all.get_mut(&number) else { return };
        blocked_client.is_attempting = false;
        if found_nothing(blocked_client.spec, reply) {
            blocked_client.needs_probe = false;
        } else if !is_unreachable(reply) {
            return self.finish_blocking(cx, shards, number, reply);
        }
        let conn = blocked_client.client.conn;
        match blocked_client.end.take() {
            // No attempt has reached a leader, so a null reply could be false.
            Some(_) if blocked_client.needs_probe => {
                self.finish_blocking(cx, shards, number, reply);
            }
            Some(end) => self.finish_blocking(cx, shards, number, &end),
            None if self.connections.get(conn).is_some_and(|caller| caller.ended) => {
                self.close_if_blocked(cx, shards, conn);
            }
            None => self.register_wakeups(cx, shards, number, None),
        }
    }

    /// Wakes the clients that have timed out.
    pub(crate) fn expire_blocked(&mut self, cx: &mut Context, shards: &mut Shards, now: Time) {
        while let Some(&(at, number)) = self.blocked.due.first().filter(|(at, _)| *at <= now) {
            self.blocked.due.remove(&(at, number));
            self.wake(cx, shards, number, false);
        }
    }

    /// Executes `CLIENT UNBLOCK` for a client id.
    pub(crate) fn unblock(
        &mut self,
        cx: &mut Context,
        shards: &mut Shards,
        (id, by_error): (u64, bool),
    ) {
        if let Some(number) = self.connections.get(ConnId(id)).and_then(|caller| caller.blocked_id)
            && let Some(blocked_client) = self.blocked.all.get_mut(&number)
        {
            // The operator ends the wait, whatever the keys hold.
            blocked_client.needs_probe = false;
            self.wake(cx, shards, number, by_error);
        }
    }

    /// Ends a client's wait with this error, unless the attempt in flight finds something.
    pub(crate) fn interrupt_blocked(
        &mut self,
        cx: &mut Context,
        shards: &mut Shards,
        number: u64,
        error: Vec<u8>,
    ) {
        match self.blocked.all.get_mut(&number).filter(|it| it.is_attempting) {
            Some(it) => (it.end, it.needs_probe) = (Some(error), false),
            None => self.finish_blocking(cx, shards, number, &error),
        }
    }

    /// Unblocks a client with a null reply, an error, or the result of a probe or an attempt.
    fn wake(&mut self, cx: &mut Context, shards: &mut Shards, number: u64, by_error: bool) {
        let Some(blocked_client) = self.blocked.all.get(&number) else { return };
        let caller = self.connections.get(blocked_client.client.conn);
        let end = match caller.map(|caller| caller.client.protocol()) {
            _ if by_error => UNBLOCKED.to_vec(),
            Some(Protocol::Resp3) => b"_\r\n".to_vec(),
            _ => b"*-1\r\n".to_vec(),
        };
        let (is_attempting, needs_probe) =
            (blocked_client.is_attempting, blocked_client.needs_probe);
        let must_wait = is_attempting || (needs_probe && self.begin_probe(cx, number));
        match self.blocked.all.get_mut(&number) {
            Some(blocked_client) if must_wait => blocked_client.end = Some(end),
            _ => self.finish_blocking(cx, shards, number, &end),
        }
    }

    fn finish_blocking(
        &mut self,
        cx: &mut Context,
        shards: &mut Shards,
        number: u64,
        reply: &[u8],
    ) {
        if let Some(client) = self.remove_blocked(cx, shards, number) {
            self.answer_waiting(cx, &client, &[], &[reply]);
        }
    }

    /// Removes a blocked client and cancels its registrations.
    pub(crate) fn remove_blocked(
        &mut self,
        cx: &mut Context,
        shards: &mut Shards,
        number: u64,
    ) -> Option<WaitingClient> {
        let blocked_client = self.blocked.all.remove(&number)?;
        self.blocked.due.remove(&(blocked_client.until.unwrap_or(Time::NEVER), number));
        if let Some(caller) = self.connections.get_mut(blocked_client.client.conn) {
            caller.blocked_id = None;
        }
        for shard in &blocked_client.shards {
            if let Some((_, node)) = self.blocked.leaders.get(shard).copied().flatten() {
                let news = (*shard, blocked_client.since, WakeupMessage::Cancel);
                shards.send_wakeup_item(cx, node, news);
            }
        }
        if self.blocked.all.is_empty() {
            self.blocked.leaders = SmallMap::default();
        }
        Some(blocked_client.client)
    }

    /// Closes a blocked client whose input has ended. Returns true if so. The client is
    /// probably gone, so an element popped for it would be lost.
    pub(crate) fn close_if_blocked(
        &mut self,
        cx: &mut Context,
        shards: &mut Shards,
        conn: ConnId,
    ) -> bool {
        let number = self.connections.get(conn).and_then(|caller| caller.blocked_id);
        let Some(number) = number.filter(|number| self.blocked.is_waiting(*number)) else {
            return false;
        };
        self.remove_blocked(cx, shards, number);
        self.close(cx, shards, conn, Closing::Orderly);
        true
    }
}

/// The reply of `TYPE` for the values that a blocking command waits for.
fn awaited_type(spec: &Spec) -> &'static [u8] {
    match spec.group {
        "list" => b"+list\r\n",
        "sorted-set" => b"+zset\r\n",
        _ => b"+stream\r\n",
    }
}

#[cfg(test)]
mod tests;
