//! The coordinator of cross-shard transactions: two-phase commit (P16).
//!
//! The participants are ordered by shard number, and the last one is the *primary* shard, whose log
//! decides. First the others (the *secondaries*) prepare by locking their keys (`HOLD`). Then the
//! primary executes its part (`RUN`), which commits the transaction, and [`SecondPhase`] sends the
//! decision to the secondaries.
//!
//! There are no deadlocks, because a transaction waits only in a shard above all shards where it
//! holds locks. If several shards must lock keys, the first attempt asks them in parallel and none
//! waits. If one is busy, the coordinator releases all locks and retries one shard at a time.

mod computed;
mod element;
pub(crate) mod exec;
pub(crate) mod gather;
mod optimistic_read;
mod query;
mod reachability;
mod recovery;
pub(crate) mod scan;
mod script;
mod second_phase;
pub(crate) mod start;
mod stream_reads;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use flotilla_access::User;
use flotilla_kv::command::Merge;
use flotilla_kv::entry::WHOLE_SHARD;
use flotilla_kv::scripts::Message;
use flotilla_kv::{ArgsBuf, KeyEvent, TransactionId};
use flotilla_raft::Time;
use flotilla_shard::ShardId;

use crate::clients::Clients;
use crate::clients::connection::Client;
use crate::clients::coordinator::gather::Gather;
use crate::clients::plan::{Request, RequestList};
use crate::clients::requests::queue::RequestKind;
use crate::clients::requests::refusals::is_refusal;
use crate::clients::requests::{
    CoordinatorRequest, ReplyKind, ReplyTo, ShardReply, commands, errors,
};
use crate::context::Context;
use crate::event::ConnId;
use crate::shards::Shards;

pub(crate) use computed::ComputationJob;
use computed::{Computation, RetryState};
use optimistic_read::OptimisticRead;
use query::KeyspaceQuery;
pub(super) use query::SuspendedCommands;
use reachability::Delayed;
use scan::Scan;
use second_phase::SecondPhase;
use stream_reads::split_xread;

/// The transactions that this node coordinates, or finishes for other nodes.
#[derive(Debug, Default)]
pub(crate) struct Transactions {
    /// Undecided attempts, by number.
    open: BTreeMap<u64, Attempt>,
    /// Commands that this node executes on values borrowed from the shards.
    computing: BTreeMap<u64, Computation>,
    /// The numbers of the computations that are in jobs.
    offloaded: BTreeSet<u64>,
    /// The jobs that the driver has not taken yet.
    jobs: VecDeque<ComputationJob>,
    /// Cross-shard reads.
    optimistic_read: BTreeMap<u64, OptimisticRead>,
    /// `SCAN` pages in progress.
    scan: BTreeMap<u64, Scan>,
    /// Whole-keyspace queries of scripts.
    queries: BTreeMap<u64, KeyspaceQuery>,
    /// Commands that wait for an unreachable shard before they take locks.
    delayed: BTreeMap<u64, Delayed>,
    /// Transactions whose decision must still reach some shards.
    second_phase: BTreeMap<u64, SecondPhase>,
    /// The time of the next check for orphaned transactions.
    check_at: Time,
}

/// A client's transaction and the progress of its current attempt.
#[derive(Debug)]
struct Attempt {
    id: TransactionId,
    client: WaitingClient,
    gather: Gather,
    /// The participants by ascending number; the last one is the primary.
    shards: Vec<Participant>,
    /// The number of participants that were sent their part, and the number that have replied.
    asked: usize,
    answered: usize,
    /// Shards that certainly did not get the request, and so need no decision.
    refused: Vec<ShardId>,
    /// Whether the shards are asked one at a time.
    sequential: bool,
    /// When the transaction times out.
    deadline: Time,
    is_committed: bool,
    /// For the write-back of a computation, whose keys are already locked: the original commands
    /// and their replies. Empty replies mean that the shards will supply them.
    computed: Option<(RequestList, Vec<Vec<u8>>)>,
    /// Whether the computation is a pop from a key that had a value when it was locked.
    expects_element: bool,
    /// Messages of scripts, published on commit.
    to_publish: Vec<Message>,
    /// The keyspace events of a computation, published on commit.
    events: Vec<KeyEvent>,
}

/// The client that waits for a transaction.
#[derive(Clone, Debug)]
pub(crate) struct WaitingClient {
    /// The client's connection.
    pub(crate) conn: ConnId,
    /// The places in the reply queue, one per command of the batch.
    pub(crate) places: Vec<u64>,
    /// The client's id, as in `CLIENT ID`.
    pub(crate) number: u64,
    /// The number of the watch that the transaction checks, if the client watches keys.
    pub(crate) watch: u64,
    /// The expected reply size to restore afterwards, bytes.
    pub(crate) usual_bytes: usize,
    /// Whether the transaction writes.
    pub(crate) is_write: bool,
    /// The client's user, for the ACL checks of scripts.
    pub(crate) user: Arc<User>,
}

impl WaitingClient {
    /// Pauses a client's pipeline until these places of its reply queue are filled.
    pub(crate) fn pause(
        client: &mut Client,
        conn: ConnId,
        places: Vec<u64>,
        is_write: bool,
    ) -> Self {
        let (usual_bytes, user) = (client.pause_pipeline(), Arc::clone(client.user()));
        Self { conn, places, number: client.id(), watch: 0, usual_bytes, is_write, user }
    }
}

/// A transaction's work in one shard.
#[derive(Debug)]
struct Participant {
    shard: ShardId,
    /// The part number, slot and arguments of each command.
    commands: Vec<(usize, u16, ArgsBuf)>,
    is_watched: bool,
}

impl Transactions {
    /// The lowest number of an undecided attempt or computation.
    pub(crate) fn lowest(&self) -> Option<u64> {
        let attempts = self.open.first_key_value().map(|(number, _)| *number);
        let computations = self.computing.first_key_value().map(|(number, _)| *number);
        attempts.into_iter().chain(computations).chain(self.offloaded.first().copied()).min()
    }

    /// Returns the next computation that needs a job.
    pub(crate) fn take_job(&mut self) -> Option<Box<ComputationJob>> {
        self.jobs.pop_front().map(Box::new)
    }

    /// Whether no attempt, computation or second phase is in progress.
    #[cfg(test)]
    pub(crate) fn is_idle(&self) -> bool {
        self.lowest().is_none() && self.second_phase.is_empty()
    }

    /// Whether this node still tracks its transaction `number`.
    fn knows(&self, number: u64) -> bool {
        self.open.contains_key(&number)
            || self.computing.contains_key(&number)
            || self.offloaded.contains(&number)
            || self.second_phase.contains_key(&number)
    }
}

impl Attempt {
    fn primary(&self) -> ShardId {
        self.shards[self.shards.len() - 1].shard
    }

    /// The shards in which the client watches keys.
    fn watched(&self) -> Vec<ShardId> {
        self.shards.iter().filter(|part| part.is_watched).map(|part| part.shard).collect()
    }

    /// The number of shards that must lock keys: all but the primary.
    fn secondaries(&self) -> usize {
        self.shards.len() - 1
    }
}

/// The shards of the requests and the watches, sorted and without duplicates.
pub(crate) fn shards_of(requests: &[Request], watched: &[ShardId]) -> Vec<ShardId> {
    let mut shards: Vec<ShardId> = requests.iter().map(|request| request.shard).collect();
    shards.extend(watched);
    shards.sort_unstable();
    shards.dedup();
    shards
}

impl Clients {
    /// Begins a cross-shard transaction. Each shard gets its commands in their original order.
    pub(crate) fn begin_cross_shard(
        &mut self,
        cx: &mut Context,
        client: WaitingClient,
        mut requests: RequestList,
        watched: &[ShardId],
        mut gather: Gather,
    ) {
        if let Some(parts) = cx.map.as_ref().and_then(|map| split_xread(&requests, map)) {
            gather.split_only_request(parts.len(), Merge::Streams);
            if watched.is_empty() {
                return self.begin_optimistic_read(cx, client, parts, gather);
            }
            requests = parts;
        }
        let (watched, retry_state) = (watched.to_vec(), RetryState::new(cx.request_deadline()));
        let commands = SuspendedCommands { client, requests, watched, gather, retry_state };
        if commands.requests.iter().any(|request| request.spans_shards) {
            self.begin_computation(cx, commands);
        } else {
            self.begin_split(cx, commands);
        }
    }

    /// Begins a transaction in which each shard executes its own commands.
    fn begin_split(&mut self, cx: &mut Context, commands: SuspendedCommands) {
        let shards = shards_of(&commands.requests, &commands.watched);
        if let Some(shard) = self.unreachable_among(&shards) {
            return self.delay(shard, Delayed { commands, begin: Self::begin_split });
        }
        let SuspendedCommands { client, requests, watched, gather, retry_state } = commands;
        let part = |shard| Participant {
            shard,
            commands: Vec::new(),
            is_watched: watched.contains(&shard),
        };
        let mut shards: Vec<Participant> = shards.into_iter().map(part).collect();
        for (at, request) in requests.into_iter().enumerate() {
            if let Some(part) = shards.iter_mut().find(|part| part.shard == request.shard) {
                part.commands.push((at, request.slot, request.into_args()));
            }
        }
        let attempt = Attempt {
            id: TransactionId { node: cx.me.0, incarnation: cx.origin.incarnation, number: 0 },
            client,
            gather,
            shards,
            asked: 0,
            answered: 0,
            refused: Vec::new(),
            sequential: false,
            deadline: retry_state.deadline,
            is_committed: false,
            computed: None,
            expects_element: false,
            to_publish: Vec::new(),
            events: Vec::new(),
        };
        self.attempt(cx, attempt);
    }

    /// Begins an attempt under a new transaction number.
    fn attempt(&mut self, cx: &mut Context, mut attempt: Attempt) {
        let number = self.requests.next_number();
        attempt.id.number = number;
        (attempt.asked, attempt.answered, attempt.refused) = (0, 0, Vec::new());
        attempt.gather.reset();
        self.transactions.open.insert(number, attempt);
        self.prepare_or_commit(cx, number);
    }

    /// Asks the next shards to lock their keys or, once all have, asks the primary to commit.
    fn prepare_or_commit(&mut self, cx: &mut Context, number: u64) {
        let (now, hold_micros) = (cx.last_now.time, cx.options.request_timeout_ms * 1_000);
        let Some(attempt) = self.transactions.open.get_mut(&number) else { return };
        let (from, secondaries) = (attempt.asked, attempt.secondaries());
        if from == secondaries && attempt.deadline.since(now) < hold_micros / 8 {
            // Too little time is left to learn whether the primary commits.
            let primary = attempt.primary();
            return self.abort_on_timeout(cx, number, primary);
        }
        let sequential = attempt.sequential || secondaries == 1;
        let until = if from == secondaries || sequential { from + 1 } else { secondaries };
        attempt.asked = until;
        let is_computed = attempt.computed.is_some();
        let has_more = |part: &Participant| !is_computed || !part.commands.is_empty();
        let asked: Vec<usize> = (from..until)
            .filter(|at| *at == secondaries || has_more(&attempt.shards[*at]))
            .collect();
        attempt.answered += until - from - asked.len();
        let none_sent = asked.is_empty();
        for at in asked {
            self.send_part(number, at, sequential);
        }
        if none_sent {
            self.prepare_or_commit(cx, number);
        }
    }

    /// Sends one shard its part of the transaction.
    fn send_part(&mut self, number: u64, at: usize, waits: bool) {
        let Some(attempt) = self.transactions.open.get(&number) else { return };
        let (primary, is_primary) = (attempt.primary(), at == attempt.secondaries());
        let part = &attempt.shards[at];
        let client = if part.is_watched { attempt.client.watch } else { 0 };
        let first = if is_primary {
            let secondaries: Vec<_> = attempt.shards[..at].iter().map(|part| part.shard).collect();
            (
                CoordinatorRequest::Commit,
                WHOLE_SHARD,
                commands::run(attempt.id, client, &secondaries),
            )
        } else {
            (
                CoordinatorRequest::Lock,
                WHOLE_SHARD,
                commands::hold(attempt.id, primary, waits, client),
            )
        };
        let mut commands = vec![first];
        let own = part.commands.iter();
        commands.extend(own.map(|(part, slot, args)| {
            (CoordinatorRequest::Command(*part as u32), *slot, args.clone())
        }));
        // A blocked client must learn the primary's outcome, or a popped element could be lost.
        let is_blocked =
            self.connections.get(attempt.client.conn).is_some_and(|it| it.blocked_id.is_some());
        let deadline = if is_primary && is_blocked { Time::NEVER } else { attempt.deadline };
        self.submit_joined(part.shard, number, commands, deadline);
    }

    /// Queues commands that one shard applies atomically.
    fn submit_joined(
        &mut self,
        shard: ShardId,
        number: u64,
        commands: Vec<(CoordinatorRequest, u16, ArgsBuf)>,
        deadline: Time,
    ) {
        let addressed =
            |(request, slot, args)| (slot, args, ReplyTo::Coordinator { number, request });
        let commands = commands.into_iter().map(addressed);
        self.requests.submit_joined(shard, RequestKind::Write, commands, deadline);
    }

    /// Handles a shard's reply to a request of the coordinator's work `number`.
    pub(crate) fn on_coordinator_reply(
        &mut self,
        cx: &mut Context,
        shards: &mut Shards,
        number: u64,
        shard: ShardId,
        request: CoordinatorRequest,
        reply: ShardReply<'_>,
    ) {
        use CoordinatorRequest as Request;
        match request {
            Request::Ignored => {}
            Request::Decision | Request::Recovery => {
                self.on_second_phase_reply(cx, number, shard, reply)
            }
            Request::Reachability => {
                if let Some(delayed) = self.transactions.delayed.remove(&number) {
                    self.end_delay(cx, delayed, reply.bytes);
                }
            }
            Request::Read(_) | Request::Mark(_) => {
                self.on_read_reply(cx, number, request, reply.bytes)
            }
            Request::ScanPage => self.on_scan_reply(cx, shards, number, reply.bytes),
            Request::Query(part) => self.on_query_reply(cx, number, part, reply.bytes),
            Request::Lock if self.transactions.open.contains_key(&number) => {
                self.on_vote(cx, number, shard, reply)
            }
            Request::Commit => self.on_vote(cx, number, shard, reply),
            Request::Lock | Request::KeyValue(_) | Request::KeyDetail(_) => {
                self.on_fetch_reply(cx, shards, number, shard, request, reply);
            }
            Request::Command(part) => {
                if let Some(attempt) = self.transactions.open.get_mut(&number) {
                    attempt.gather.answer(part as usize, reply.bytes);
                    self.conclude(cx, number);
                }
            }
        }
    }

    /// Handles a shard's reply to `HOLD` or `RUN`.
    fn on_vote(&mut self, cx: &mut Context, number: u64, shard: ShardId, reply: ShardReply<'_>) {
        let Some(attempt) = self.transactions.open.get_mut(&number) else { return };
        let is_primary = shard == attempt.primary();
        match reply.kind {
            ReplyKind::Ok if is_primary => {
                attempt.is_committed = true;
                self.conclude(cx, number);
            }
            ReplyKind::Ok => self.on_prepared(cx, number),
            // The outcome is unknown; the second phase queries the primary.
            ReplyKind::Uncertain if is_primary => {
                self.end_attempt(cx, number, None, &[reply.bytes.to_vec()])
            }
            ReplyKind::Uncertain => self.abort_on_timeout(cx, number, shard),
            ReplyKind::Busy | ReplyKind::Aborted => self.retry_attempt(cx, number),
            kind => {
                // The shards of a computation hold locks since they lent their values.
                if kind == ReplyKind::Refused && attempt.computed.is_none() {
                    attempt.refused.push(shard);
                }
                self.end_attempt(cx, number, Some(false), &[reply.bytes.to_vec()]);
            }
        }
    }

    /// Aborts a transaction because `shard` has not locked its keys in time.
    fn abort_on_timeout(&mut self, cx: &mut Context, number: u64, shard: ShardId) {
        let reply = errors::not_locked(cx, shard);
        self.end_attempt(cx, number, Some(false), &[reply.into_bytes()]);
    }

    /// Records that one more shard has locked its keys.
    fn on_prepared(&mut self, cx: &mut Context, number: u64) {
        let Some(attempt) = self.transactions.open.get_mut(&number) else { return };
        attempt.answered += 1;
        if attempt.answered == attempt.asked {
            self.prepare_or_commit(cx, number);
        }
    }

    /// Replies to the client once the transaction is committed and all commands have replies.
    fn conclude(&mut self, cx: &mut Context, number: u64) {
        let Some(attempt) = self.transactions.open.get_mut(&number) else { return };
        if attempt.is_committed && attempt.gather.is_complete() {
            if attempt.expects_element && attempt.gather.is_null() {
                // The key has expired under its lock, and a later key may have an element.
                return self.retry_attempt(cx, number);
            }
            let to_publish = std::mem::take(&mut attempt.to_publish);
            cx.notifications.key_events.extend(attempt.events.drain(..));
            let replies = match &mut attempt.computed {
                Some((_, computed)) if !computed.is_empty() => std::mem::take(computed),
                _ => attempt.gather.answers(),
            };
            self.publish_all(cx, to_publish);
            self.end_attempt(cx, number, Some(true), &replies);
        }
    }

    /// Releases all locks and retries in shard order, which cannot deadlock. Another transaction
    /// held a key, another node presumed this node dead and aborted the attempt, or the attempt has
    /// committed without an effect.
    fn retry_attempt(&mut self, cx: &mut Context, number: u64) {
        let Some(mut attempt) = self.transactions.open.remove(&number) else { return };
        self.send_decision(cx, number, &attempt, Some(attempt.is_committed));
        if let Some((requests, _)) = attempt.computed.take() {
            let watched = attempt.watched();
            let retry_state = RetryState::new(attempt.deadline).sequential();
            let Attempt { client, gather, .. } = attempt;
            let commands = SuspendedCommands { client, requests, watched, gather, retry_state };
            return self.begin_computation(cx, commands);
        }
        attempt.sequential = true;
        self.attempt(cx, attempt);
    }

    /// Ends an attempt with its outcome, if known, and sends `replies` to the client.
    fn end_attempt(
        &mut self,
        cx: &mut Context,
        number: u64,
        outcome: Option<bool>,
        replies: &[Vec<u8>],
    ) {
        let Some(attempt) = self.transactions.open.remove(&number) else { return };
        self.send_decision(cx, number, &attempt, outcome);
        self.answer_waiting(cx, &attempt.client, &attempt.watched(), replies);
    }

    /// Cancels a client's watches in these shards.
    pub(crate) fn unwatch(&mut self, cx: &mut Context, client: TransactionId, shards: &[ShardId]) {
        for shard in shards {
            let unwatch =
                vec![(CoordinatorRequest::Ignored, WHOLE_SHARD, commands::unwatch(client))];
            self.submit_joined(*shard, 0, unwatch, cx.request_deadline());
        }
    }

    /// Sends a client its replies, cancels its watches and resumes it. A single reply answers every
    /// command of the batch.
    pub(in crate::clients) fn answer_waiting(
        &mut self,
        cx: &mut Context,
        client: &WaitingClient,
        watched: &[ShardId],
        replies: &[impl AsRef<[u8]>],
    ) {
        let WaitingClient { conn, ref places, watch, usual_bytes, is_write, .. } = *client;
        self.unwatch(cx, cx.transaction_id(watch), watched);
        self.channels.on_final_reply(conn, places[0], replies[0].as_ref());
        let Some(caller) = self.connections.get_mut(conn) else { return };
        if self.blocked.take_reply(caller.blocked_id, replies[0].as_ref()) {
            return;
        }
        for (place, reply) in places.iter().zip(replies.iter().map(AsRef::as_ref).cycle()) {
            self.answer_combined(conn, *place, reply);
            if let Some(caller) = self.connections.get_mut(conn) {
                caller.has_written |= is_write && !is_refusal(reply);
            }
        }
        let Some(caller) = self.connections.get_mut(conn) else { return };
        let longest = replies.iter().map(|reply| reply.as_ref().len()).max().unwrap_or_default();
        caller.client.resume_pipeline(usual_bytes.max(longest));
        self.connections.on_reply(conn);
    }

    /// Starts the second phase: sends the outcome to the shards that were asked.
    fn send_decision(
        &mut self,
        cx: &mut Context,
        number: u64,
        attempt: &Attempt,
        outcome: Option<bool>,
    ) {
        let recipients = match (&attempt.computed, outcome) {
            (None, _) => attempt.asked.min(attempt.secondaries()),
            (Some(_), Some(true)) => attempt.secondaries(),
            (Some(_), _) => attempt.shards.len(),
        };
        let shards = attempt.shards[..recipients].iter().map(|part| part.shard);
        let shards = shards.filter(|shard| !attempt.refused.contains(shard)).collect();
        let second_phase = SecondPhase::new(attempt.id, attempt.primary(), outcome, shards);
        self.begin_second_phase(cx, number, second_phase);
    }
}
