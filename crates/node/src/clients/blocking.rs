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

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use flotilla_kv::command::{Spec, blocking_timeout, found_nothing};
use flotilla_kv::{ArgsBuf, awaited_keys};
use flotilla_raft::Time;
use flotilla_resp::encode;
use flotilla_shard::{LEVEL_2, NodeId, ShardId, slot_of};
use smallvec::SmallVec;

use crate::clients::Clients;
use crate::clients::callers::OpenRequests;
use crate::clients::connection::Protocol;
use crate::clients::cross_shard::WaitingClient;
use crate::clients::gather::{Gather, Member};
use crate::clients::plan::{Requests, positions_of, whole_request};
use crate::clients::refusals::is_unreachable;
use crate::clients::requests::queue::{ReplyTo, RequestKind, Submission};
use crate::clients::stream_ends::StreamEnds;
use crate::context::Context;
use crate::event::{ConnId, Now, Output};
use crate::shards::Shards;
use crate::small_map::SmallMap;
use crate::transport::codec::{BlockedId, WakeupMessage};

/// The reply to a command that `CLIENT UNBLOCK ERROR` interrupts.
const UNBLOCKED: &[u8] = b"-UNBLOCKED client unblocked via CLIENT UNBLOCK\r\n";

/// The part numbers of an attempt's reply and a probe's replies. Lower numbers belong to `$` ids.
pub(crate) const ATTEMPT: u32 = 1 << 30;
const PROBE: u32 = ATTEMPT + 1;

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

    /// The ids of the blocked clients, as in `CLIENT ID`.
    pub(crate) fn clients(&self) -> impl Iterator<Item = u64> {
        self.all.values().map(|it| it.client.number)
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

    /// Stores a shard's reply and returns true if `number` is a blocked client.
    pub(crate) fn take_shard_reply(&mut self, number: u64, part: u32, reply: &[u8]) -> bool {
        let Some(blocked_client) = self.all.get_mut(&number) else { return false };
        let BlockedClient { ends, args, is_attempting, probes, .. } = &mut **blocked_client;
        match part {
            ATTEMPT => self.attempt_replies.push((number, reply.to_vec())),
            PROBE => self.probe_replies.push((number, reply.to_vec())),
            // An unresolved `$` ends the wait like a failed probe.
            _ if reply.starts_with(b"-") && !*is_attempting => {
                *probes += 1;
                self.probe_replies.push((number, reply.to_vec()));
            }
            _ => {
                if let Some(named) = ends.learn(part, reply, args) {
                    *args = named;
                    self.resolved.push(number);
                }
            }
        }
        true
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
        let Some(caller) = self.callers.get_mut(conn) else { return true };
        if caller.client.pending() > 0 {
            return false;
        }
        if self.gone.contains_key(&conn) {
            self.on_closed(cx, shards, conn);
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
        self.last_seq += 1;
        let number = self.last_seq;
        let places = vec![caller.client.defer()];
        let (id, usual_bytes) = (caller.client.id(), caller.client.pause_pipeline());
        caller.blocked_id = Some(number);
        let (is_write, user) = (spec.is_write(), Arc::clone(caller.client.user()));
        let client = WaitingClient { conn, places, number: id, usual_bytes, is_write, user };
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
        if self.callers.get(conn).is_some_and(|caller| caller.ended) {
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
            let requests = Requests::from_iter([request]);
            let members = vec![Member::Parts(1, None)];
            let positions = positions_of(&requests);
            let gather = Gather::of_batch(client.places[0], client.is_write, members, positions);
            return self.begin_cross_shard(cx, client, requests, &[], gather);
        }
        let (shard, slot) = (request.shard, request.slot);
        let Some(queue) = self.queues.get_mut(shard) else { return };
        let reply_to = ReplyTo::Transaction { number, shard, part: ATTEMPT };
        let kind = if client.is_write { RequestKind::Write } else { RequestKind::Read };
        let deadline = if client.is_write { Time::NEVER } else { cx.request_deadline() };
        let args = request.into_args();
        let submission = Submission { slot, joined: false, args, reply_to, deadline };
        queue.submit(kind, submission, &mut OpenRequests::default(), &mut self.last_seq);
        if kind == RequestKind::Write && cx.level >= LEVEL_2 {
            queue.note_attempt();
            self.blocked.unannounced.push((shard, blocked_client.since, self.last_seq));
        }
    }

    /// Reads the type of each key that a client waits for. Returns false if no shard can be asked.
    fn begin_probe(&mut self, cx: &Context, number: u64) -> bool {
        let Some(blocked_client) = self.blocked.all.get_mut(&number) else { return false };
        for key in awaited_keys(blocked_client.spec, blocked_client.args.as_args()) {
            let slot = slot_of(key);
            let Some(shard) = cx.map.as_ref().and_then(|map| map.owner(slot)) else { continue };
            let Some(queue) = self.queues.get_mut(shard) else { continue };
            let args = ArgsBuf::from_slices(&[b"TYPE", key])
                .with_context_of(blocked_client.args.as_args());
            let reply_to = ReplyTo::Transaction { number, shard, part: PROBE };
            let deadline = cx.request_deadline();
            let submission = Submission { slot: slot.0, joined: false, args, reply_to, deadline };
            queue.submit(
                RequestKind::Read,
                submission,
                &mut OpenRequests::default(),
                &mut self.last_seq,
            );
            blocked_client.probes += 1;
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
            None if self.callers.get(conn).is_some_and(|caller| caller.ended) => {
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
        if let Some(number) = self.callers.get(ConnId(id)).and_then(|caller| caller.blocked_id)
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
        let caller = self.callers.get(blocked_client.client.conn);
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
        if let Some(caller) = self.callers.get_mut(blocked_client.client.conn) {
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
        let number = self.callers.get(conn).and_then(|caller| caller.blocked_id);
        let Some(number) = number.filter(|number| self.blocked.is_waiting(*number)) else {
            return false;
        };
        self.remove_blocked(cx, shards, number);
        self.on_closed(cx, shards, conn);
        cx.outputs.push(Output::Close { conn });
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
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::event::Event;
    use crate::single_node::{CLIENT, Host, PEER};
    use crate::transport::codec::put_wakeup;

    const OTHERS: [ConnId; 3] = [ConnId(2), ConnId(3), ConnId(4)];

    /// A node with this many data shards.
    fn host(shards: usize) -> Host {
        Host::with_shards(shards, None, BTreeMap::new())
    }

    #[test]
    fn who_began_to_wait_first_is_served_first() {
        let mut host = host(1);
        for conn in OTHERS {
            host.ask_as(conn, "BLPOP queue 0");
            host.wait(10_000);
        }
        assert!(OTHERS.iter().all(|conn| host.take_answer_of(*conn).is_empty()));
        host.ask("RPUSH queue a b");
        host.wait(10_000);
        let answers = OTHERS.map(|conn| host.take_answer_of(conn));
        let answer = |element| format!("*2\r\n$5\r\nqueue\r\n$1\r\n{element}\r\n");
        assert_eq!(answers, [answer("a"), answer("b"), String::new()]);
        host.ask("LLEN queue");
        host.ask("CLIENT UNBLOCK 4");
        assert_eq!(host.take_answer(), ":2\r\n:0\r\n:1\r\n");
        assert_eq!(host.take_answer_of(OTHERS[2]), "*-1\r\n");
    }

    #[test]
    fn a_client_that_is_gone_takes_nothing() {
        let mut host = host(1);
        for (conn, gone) in [(OTHERS[0], true), (OTHERS[1], false)] {
            host.ask_as(conn, "BRPOP queue 0");
            let event = if gone { Event::Closed { conn } } else { Event::Ended { conn } };
            host.tell(event);
        }
        assert!(host.closed.contains(&OTHERS[1]), "the half-closed client is closed");
        host.ask("RPUSH queue a");
        host.ask("LLEN queue");
        assert_eq!(host.take_answer(), ":1\r\n:1\r\n");
        assert!(!host.node.has_pending_requests() && host.node.clients.blocked.all.is_empty());
    }

    #[test]
    fn a_client_that_has_closed_before_it_blocks_does_not_wait() {
        let mut host = host(1);
        host.ask("RPUSH queue a");
        for conn in &OTHERS[..2] {
            host.ask_as(*conn, "PING");
            host.node.handle(host.now, Event::Received { conn: *conn, bytes: b"BLPOP queue 0\n" });
            host.tell(Event::Ended { conn: *conn });
        }
        assert!(host.take_answer_of(OTHERS[0]).ends_with("$1\r\na\r\n"));
        assert_eq!(host.closed, OTHERS[..2]);
        assert!(host.node.clients.blocked.all.is_empty());
    }

    /// Sends a push, and then `next` in the very turn after the push's reply.
    fn right_after(host: &mut Host, push: &str, next: &str) -> String {
        host.take_answer();
        host.node.handle(host.now, Event::Received { conn: CLIENT, bytes: push.as_bytes() });
        loop {
            let mut outputs = Vec::new();
            let mut write = host.node.end_turn(host.now, &mut outputs);
            let is_answered =
                outputs.iter().any(|it| matches!(it, Output::Send { conn: CLIENT, .. }));
            if is_answered {
                host.node
                    .handle(host.now, Event::Received { conn: CLIENT, bytes: next.as_bytes() });
                write = host.node.end_turn(host.now, &mut outputs).or(write);
            }
            host.carry_out_all(outputs, write);
            if is_answered {
                break;
            }
        }
        host.wait(50_000);
        host.take_answer().split_once("\r\n").expect("two replies").1.to_owned()
    }

    #[test]
    fn no_command_after_a_push_sees_the_element_of_a_blocked_client() {
        let (rpush, moves) = ("RPUSH a x\n", "BLMOVE a b LEFT LEFT 0");
        for (waits, push, next, expected) in [
            (&[moves][..], rpush, "LRANGE a 0 -1\n", "*0\r\n"),
            (&[moves], rpush, "LLEN b\n", ":1\r\n"),
            (&[moves, "BLMOVE b c LEFT LEFT 0"], rpush, "LLEN c\n", ":1\r\n"),
            (&["BLPOP a 0"], rpush, "DBSIZE\n", ":0\r\n"),
            (&["BZPOPMIN a 0"], "ZADD a 1 x\n", "ZCARD a\n", ":0\r\n"),
        ] {
            let mut host = host(1);
            OTHERS.into_iter().zip(waits).for_each(|(conn, wait)| host.ask_as(conn, wait));
            assert_eq!(right_after(&mut host, push, next), expected, "{waits:?} {next}");
        }
        let mut host = host(16);
        host.ask_as(OTHERS[0], moves);
        assert_eq!(right_after(&mut host, rpush, "LLEN a\n"), ":0\r\n", "b is in another shard");
    }

    /// Registers clients of a node that never answers.
    fn block_on_silent_peer(host: &mut Host, count: u64) {
        let args = ArgsBuf::from_slices(&[b"BLPOP", b"a", b"0"]);
        let news = WakeupMessage::Register { is_first: true, command: args.as_args().bytes() };
        let mut body = Vec::new();
        for number in 0..count {
            put_wakeup(&mut body, (ShardId(1), BlockedId { at_ms: 0, number }, news));
        }
        host.node.shards.on_wakeup_packet(&mut host.node.cx, PEER, &body).expect("a valid packet");
    }

    #[test]
    fn a_silent_node_delays_only_commands_on_its_key_and_only_once() {
        let mut host = host(1);
        block_on_silent_peer(&mut host, 300);
        host.ask_as(OTHERS[0], "BLPOP a 0");
        host.ask("RPUSH a x");
        host.ask("SET other 1");
        host.ask("GET other");
        assert_eq!(host.take_answer(), ":1\r\n+OK\r\n$1\r\n1\r\n");
        host.ask("LPOP a");
        host.wait(90_000);
        assert_eq!(host.take_answer(), "");
        host.wait(20_000);
        assert_eq!(host.take_answer(), "$-1\r\n", "the client that blocked earlier goes first");
        assert!(host.take_answer_of(OTHERS[0]).ends_with("x\r\n"));
        host.ask("RPUSH a y");
        host.ask("LPOP a");
        assert_eq!(host.take_answer(), ":1\r\n$1\r\ny\r\n");
    }

    #[test]
    fn a_client_waits_no_longer_than_it_wants() {
        let mut host = host(1);
        host.ask_as(OTHERS[0], "BLMOVE from to LEFT RIGHT 0.1");
        host.wait(90_000);
        assert_eq!(host.take_answer_of(OTHERS[0]), "");
        host.wait(20_000);
        assert_eq!(host.take_answer_of(OTHERS[0]), "*-1\r\n");
        host.ask("RPUSH from a");
        assert_eq!(host.take_answer(), ":1\r\n");
        host.ask_as(OTHERS[0], "BLMOVE from to LEFT RIGHT 0.1");
        assert_eq!(host.take_answer_of(OTHERS[0]), "$1\r\na\r\n");
    }

    #[test]
    fn all_who_read_a_stream_on_get_what_comes() {
        for shards in [1, 2] {
            let mut host = host(shards);
            for number in 0..4 {
                host.ask(&format!("XADD s{number} 1-1 old x"));
            }
            let ends = "XREAD BLOCK 0 STREAMS s0 s1 s2 s3 $ $ $ $";
            let after = "XREAD BLOCK 0 STREAMS s2 1-1";
            for (conn, command) in OTHERS.into_iter().zip([ends, after, after]) {
                host.ask_as(conn, command);
                host.wait(10_000);
                assert_eq!(host.take_answer_of(conn), "", "{command}");
            }
            host.ask("XADD s2 2-1 f v");
            host.wait(10_000);
            let entry =
                "*1\r\n*2\r\n$2\r\ns2\r\n*1\r\n*2\r\n$3\r\n2-1\r\n*2\r\n$1\r\nf\r\n$1\r\nv\r\n";
            assert_eq!(OTHERS.map(|conn| host.take_answer_of(conn)), [entry; 3]);
        }
    }

    #[test]
    fn consumers_of_a_group_share_what_comes() {
        let mut host = host(1);
        host.ask("XGROUP CREATE s g $ MKSTREAM");
        for conn in OTHERS {
            host.ask_as(
                conn,
                &format!("XREADGROUP GROUP g c{} BLOCK 0 COUNT 1 STREAMS s >", conn.0),
            );
            host.wait(10_000);
        }
        host.ask("XADD s 1-1 f v");
        host.ask("XADD s 2-1 f v");
        host.wait(10_000);
        let answers = OTHERS.map(|conn| host.take_answer_of(conn));
        let has = |at: usize, id: &str| answers[at].contains(id);
        assert!(has(0, "1-1") && has(1, "2-1") && answers[2].is_empty(), "{answers:?}");
    }

    #[test]
    fn a_value_of_another_kind_is_an_error_only_at_first() {
        let mut host = host(1);
        host.ask("SET text x");
        host.ask_as(OTHERS[0], "BZPOPMIN text 0");
        assert!(host.take_answer_of(OTHERS[0]).starts_with("-WRONGTYPE "));
        host.ask_as(OTHERS[0], "BZPOPMIN later 0");
        host.ask("RPUSH later x");
        host.ask("DEL later");
        assert_eq!(host.take_answer_of(OTHERS[0]), "");
        host.ask("ZADD later 1 x");
        assert_eq!(host.take_answer_of(OTHERS[0]), "*3\r\n$5\r\nlater\r\n$1\r\nx\r\n$1\r\n1\r\n");
    }

    #[test]
    fn keys_may_be_in_several_shards_and_change_their_names() {
        let mut host = host(2);
        let keys: Vec<String> = (0..8).map(|number| format!("queue{number}")).collect();
        host.ask_as(OTHERS[0], &format!("BLPOP {} 0", keys.join(" ")));
        host.ask("RPUSH queue7 a");
        assert_eq!(host.take_answer_of(OTHERS[0]), "*2\r\n$6\r\nqueue7\r\n$1\r\na\r\n");
        host.ask_as(OTHERS[0], "BLPOP queue 0");
        host.ask_as(OTHERS[1], "SELECT 1");
        host.ask_as(OTHERS[1], "RPUSH queue b");
        assert_eq!(host.take_answer_of(OTHERS[0]), "");
        host.ask("SWAPDB 0 1");
        assert_eq!(host.take_answer_of(OTHERS[0]), "*2\r\n$5\r\nqueue\r\n$1\r\nb\r\n");
        assert_eq!(CLIENT, ConnId(1));
    }

    /// Hides the leader of the only data shard from the clients, and returns the leader's term.
    fn lose_leader(host: &mut Host) -> u64 {
        let leaders = &mut host.node.shards.leaders;
        leaders.forget(ShardId(1), host.node.cx.me);
        leaders.get(ShardId(1)).0
    }

    #[test]
    fn a_timeout_does_not_hide_data_that_was_there() {
        for (command, expected) in [
            ("BLPOP none list 0.001", "*2\r\n$4\r\nlist\r\n$1\r\na\r\n"),
            ("BZPOPMIN zset 0.001", "*3\r\n$4\r\nzset\r\n"),
            ("XREAD BLOCK 1 STREAMS s 0", "*1\r\n*2\r\n$1\r\ns\r\n"),
            ("XREAD BLOCK 1 STREAMS none s $ 0", "*1\r\n*2\r\n$1\r\ns\r\n"),
            ("XREAD BLOCK 1 STREAMS s $", "*-1\r\n"),
            ("BLPOP none 0.001", "*-1\r\n"),
        ] {
            let mut host = host(1);
            for write in ["RPUSH list a", "ZADD zset 1 a", "XADD s 1-1 f v"] {
                host.ask(write);
            }
            let term = lose_leader(&mut host);
            host.ask_as(OTHERS[0], command);
            host.wait(20_000);
            host.node.shards.leaders.learn(ShardId(1), term, host.node.cx.me);
            host.wait(100_000);
            let answer = host.take_answer_of(OTHERS[0]);
            assert!(answer.starts_with(expected), "{command}: {answer}");
            assert!(host.node.clients.blocked.all.is_empty(), "{command}");
        }
    }

    #[test]
    fn a_timeout_without_a_leader_is_an_error() {
        let mut host = host(1);
        lose_leader(&mut host);
        let commands = ["XREAD BLOCK 0 STREAMS s $", "BLPOP queue 0.1", "GET behind"];
        for (conn, command) in OTHERS.into_iter().zip(commands) {
            host.ask_as(conn, command);
        }
        host.wait((host.node.cx.options.request_timeout_ms + 200) * 1_000);
        for conn in OTHERS {
            let answer = host.take_answer_of(conn);
            assert!(answer.starts_with("-CLUSTERDOWN "), "{answer}");
        }
    }

    #[test]
    fn a_timeout_on_an_empty_key_writes_no_log_entry() {
        let mut host = host(1);
        host.ask("SET a x");
        let entries = |host: &Host| host.disk[&ShardId(1)].entries.len();
        let before = entries(&host);
        host.ask_as(OTHERS[0], "BLPOP queue 0.001");
        host.wait(10_000);
        assert_eq!(host.take_answer_of(OTHERS[0]), "*-1\r\n");
        assert_eq!(entries(&host), before);
    }

    #[test]
    fn a_consumer_gets_an_error_when_its_group_is_gone() {
        for (removal, code) in [
            ("DEL d", "-NOGROUP "),
            ("PEXPIRE d 5", "-NOGROUP "),
            ("RENAME d e", "-NOGROUP "),
            ("FLUSHALL", "-NOGROUP "),
            ("SWAPDB 0 1", "-NOGROUP "),
            ("XGROUP DESTROY d g", "-NOGROUP "),
            ("SET d x", "-WRONGTYPE "),
        ] {
            let mut host = host(1);
            host.ask("XGROUP CREATE d g $ MKSTREAM");
            host.ask_as(OTHERS[0], "XREAD BLOCK 0 STREAMS d 0");
            for conn in &OTHERS[1..] {
                host.ask_as(*conn, "XREADGROUP GROUP g c BLOCK 0 STREAMS d >");
            }
            host.wait(10_000);
            host.ask(removal);
            host.wait(200_000);
            let [reader, consumers @ ..] = OTHERS.map(|conn| host.take_answer_of(conn));
            assert_eq!(reader, "", "{removal}: XREAD stays blocked");
            assert!(consumers.iter().all(|it| it.starts_with(code)), "{removal}: {consumers:?}");
        }
    }

    #[test]
    fn an_id_that_the_command_does_not_take_is_an_error_at_once() {
        let mut host = host(1);
        host.ask("XREAD BLOCK 500 STREAMS a >");
        assert!(host.take_answer().starts_with("-ERR The > ID can be specified only"));
    }
}
