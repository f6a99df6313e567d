//! Reads all shards at one cut: at indexes that together are a state of the single order (P40).
//!
//! `KEYS`, searches, the ticks of archives and backups all read this way. A node makes one cut at a
//! time, and all reads that wait share the next one.
//!
//! 1. The node sends each leader `begin`, and the reads. The leader stops proposing, and replies
//!    once its log is committed. The leader serves the reads at that index.
//! 2. After the last of those replies, the node sends `end`. Each leader goes on, and reports the
//!    transactions that were open at its index.
//!
//! If a read has a [`Sequel`], only preliminary requests go with `begin`. Step 2 then waits briefly
//! for their replies, and the reads go with `end`.
//!
//! At the moment between the two steps, each shard's index was the end of its committed log. So the
//! reads take effect at that moment, unless a transaction is *split*: committed in its primary
//! shard, and only prepared in another. The node then has all coordinators [pause] their
//! commits, and makes empty cuts until the decisions have arrived.
//!
//! Invariants:
//! - A reader gets replies only if each came from the barrier that has answered both `begin` and
//!   `end` of its shard, in a cut that splits no transaction.
//! - Each read has one outcome, unless its reader cancels the read.

mod pause;
mod read;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use flotilla_node_base::facts::Facts;
use flotilla_node_requests::shard_reply::KEYS_MOVED;
use flotilla_node_requests::{
    CoordinatorRequest, ReplyTo, RequestKind, RequestList, Requests, ShardReply,
};
use flotilla_node_shards::cut::{BarrierId, OpenTransactions, Reply, Request};
use flotilla_raft::Time;
use flotilla_shard::{NodeId, ShardId};

pub(super) use self::pause::{Commit, CommitPause};
use self::read::CutRead;
pub use self::read::{CutOutcome, CutReader, Sequel};
use super::{Coordinator, CoordinatorEnv, Outgoing};

/// The leaders give up a cut after this time, unless the last cut has shown that the shards need
/// longer to answer.
const HOLD_MICROS_MIN: u64 = 100_000;
const HOLD_MICROS_MAX: u64 = 2_000_000;
/// The time between a cut that has failed and the next one.
const RETRY_MICROS: u64 = 500;
/// The most reads of one cut. The shards' writes wait for them.
const READS_MAX: usize = 64;

const NO_CUT: &[u8] = b"-CLUSTERDOWN within the request timeout, the shards could not be read at \
    one moment; the command was not applied\r\n";
const CLIENT_GONE: &[u8] = b"-ERR the client has closed\r\n";

/// This node's reads of all shards. Each client has at most one, which bounds the queues.
#[derive(Debug, Default)]
pub(super) struct Cuts {
    /// The reads for the next cuts, by their numbers. The oldest goes first, and so completes.
    waiting: BTreeMap<u64, CutRead>,
    /// The reads that lack a reply, or the end of their cut.
    sent: BTreeMap<u64, CutRead>,
    outcomes: VecDeque<(CutReader, CutOutcome)>,
    current: Option<Cut>,
    /// No cut begins before this time.
    not_before: Option<Time>,
    /// The time in which all shards have answered the last `begin`.
    begin_micros: u64,
    contention: Contention,
}

/// The cut in progress.
#[derive(Debug)]
struct Cut {
    number: u64,
    began_at: Time,
    deadline: Time,
    has_reads: bool,
    /// Once all shards have answered `begin`, and until `end` is sent: the latest time for that.
    ends_at: Option<Time>,
    /// The number of shards whose reply this step lacks.
    missing: usize,
    /// The barrier of each shard that has answered `begin`.
    barriers: BTreeMap<ShardId, BarrierId>,
    /// Whether a shard has had no barrier, or has lost it.
    has_failed: bool,
    /// The last error of a request.
    error: Option<Vec<u8>>,
    transactions: OpenTransactions,
}

/// The next step against transactions that split the cuts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Contention {
    /// Cuts need no pause.
    #[default]
    None,
    /// The next cut needs a pause.
    Found,
    /// Commits are paused, and empty cuts wait for the decisions that are on their way.
    Draining { has_found_split: bool },
    /// An empty cut has split nothing, so the reads follow.
    Drained { has_found_split: bool },
}

impl Coordinator {
    /// Queues a read with one request for each of its shards. Returns the read's number. The
    /// outcome comes from [`Self::take_cut_outcome`].
    pub fn read_at_cut(
        &mut self,
        facts: &Facts,
        queues: &mut Requests,
        reader: CutReader,
        requests: RequestList,
        sequel: Option<Box<dyn Sequel>>,
    ) -> u64 {
        let number = queues.next_number();
        self.cuts.waiting.insert(number, CutRead::new(facts, number, reader, requests, sequel));
        number
    }

    /// Forgets a read, which then has no outcome.
    pub fn cancel_cut_read(&mut self, number: u64) {
        self.cuts.waiting.remove(&number);
        self.cuts.sent.remove(&number);
    }

    /// Takes a read that has ended.
    #[inline]
    pub fn take_cut_outcome(&mut self) -> Option<(CutReader, CutOutcome)> {
        self.cuts.outcomes.pop_front()
    }

    /// The owner of a request. A read at a cut counts as its client's search.
    pub fn owner_of(&self, request: ReplyTo) -> ReplyTo {
        let ReplyTo::Coordinator { number, .. } = request else { return request };
        let conn = self.cuts.sent.get(&number).and_then(CutRead::conn);
        conn.map_or(request, |conn| ReplyTo::Search { conn })
    }

    /// Handles a peer's request to pause commits for this time, or with 0 to resume them.
    pub fn on_commit_pause(&mut self, env: &mut CoordinatorEnv<'_>, node: NodeId, micros: u64) {
        self.commit_pause.set(env, node, micros);
        // A cut that waits for its own pause may share this one.
        self.cuts.not_before = None;
    }

    /// Ends the pauses and the waits whose time is over.
    pub fn run_cut_timers(&mut self, env: &mut CoordinatorEnv<'_>, now: Time) {
        self.commit_pause.expire(env);
        self.cuts.not_before.take_if(|time| *time <= now);
        self.end_cut_if_due(env, now);
    }

    /// The time for [`Self::run_cut_timers`].
    #[inline]
    pub fn next_cut_timer_at(&self) -> Time {
        let ends_at = self.cuts.current.as_ref().and_then(|cut| cut.ends_at);
        self.commit_pause.deadline().min(ends_at.or(self.cuts.not_before).unwrap_or(Time::NEVER))
    }

    /// Begins a cut for the waiting reads, if one is due.
    pub(super) fn begin_cut(&mut self, env: &mut CoordinatorEnv<'_>) {
        if !self.cuts.is_due() {
            return;
        }
        self.cuts.fail_waiting(|_, read| read.failure(env));
        if self.cuts.waiting.is_empty() {
            return self.end_own_pause(env);
        }
        let reads = self.cuts.waiting.values().take(READS_MAX);
        let shards: BTreeSet<ShardId> = reads.flat_map(CutRead::shards).collect();
        // A barrier would only stall the healthy shards. The empty cut waits for the lost one.
        if shards.iter().any(|shard| env.requests.is_lost(*shard)) {
            let hold_micros = 0;
            return self.cuts.send_begin(env, &shards, hold_micros);
        }
        if let Err(allowed_at) = self.pause_if_needed(env) {
            self.cuts.not_before = Some(allowed_at);
            return;
        }
        let patience = self.cuts.waiting.values().take(READS_MAX).filter_map(CutRead::patience);
        let needed_micros = self.cuts.begin_micros + patience.max().unwrap_or(0);
        let hold_micros = (2 * needed_micros).clamp(HOLD_MICROS_MIN, HOLD_MICROS_MAX);
        self.cuts.send_begin(env, &shards, hold_micros);
        if !matches!(self.cuts.contention, Contention::Draining { .. }) {
            self.cuts.send_reads(env);
        }
    }

    /// Pauses all commits if the next cut needs that. Fails with the time at which a pause may
    /// begin.
    fn pause_if_needed(&mut self, env: &mut CoordinatorEnv<'_>) -> Result<(), Time> {
        if self.cuts.contention == Contention::None || self.commit_pause.is_own(env.facts) {
            return Ok(());
        }
        if self.cuts.contention != Contention::Found {
            // The pause has ended before the decisions have arrived.
            self.commit_pause.lengthen();
            self.cuts.contention = Contention::Found;
        }
        self.commit_pause.begin_own(env)?;
        self.cuts.contention = Contention::Draining { has_found_split: false };
        Ok(())
    }

    /// Lets commits go on, and notes whether the next cut will need a pause again.
    fn end_own_pause(&mut self, env: &mut CoordinatorEnv<'_>) {
        let (Contention::Draining { has_found_split } | Contention::Drained { has_found_split }) =
            self.cuts.contention
        else {
            return;
        };
        self.commit_pause.end_own(env);
        self.cuts.contention = if has_found_split { Contention::Found } else { Contention::None };
    }

    /// Handles a shard's reply to `begin`.
    pub(super) fn on_cut_begun(&mut self, env: &mut CoordinatorEnv<'_>, reply: ShardReply<'_>) {
        let cut = self.cuts.current.as_mut().expect("a cut waits for all its replies");
        if let Some((barrier, _)) = cut.record(reply) {
            cut.barriers.insert(reply.shard, barrier);
        }
        if cut.missing > 0 {
            return;
        }
        let now = env.facts.last_now.time;
        self.cuts.begin_micros = now.since(cut.began_at);
        let waiting = self.cuts.sent.values().filter(|read| read.awaits_preliminary_reply());
        let patience_micros = waiting.filter_map(CutRead::patience).max().unwrap_or(0);
        cut.ends_at = Some(if cut.has_failed { now } else { now + patience_micros });
        self.end_cut_if_due(env, now);
    }

    /// Sends the reads that have waited, and releases all barriers, once the preliminary replies
    /// are complete or late.
    fn end_cut_if_due(&mut self, env: &mut CoordinatorEnv<'_>, now: Time) {
        let Some(cut) = &mut self.cuts.current else { return };
        let is_complete = || !self.cuts.sent.values().any(CutRead::awaits_preliminary_reply);
        if cut.ends_at.take_if(|time| *time <= now || is_complete()).is_none() {
            return;
        }
        for read in self.cuts.sent.values_mut() {
            if cut.has_failed { read.miss_cut() } else { read.ask(env, cut.number) }
        }
        cut.missing = cut.barriers.len();
        for shard in cut.barriers.keys() {
            let end = Request::End { cut: cut.number }.encode();
            let end = Outgoing::without_slot(CoordinatorRequest::CutEnd, end);
            env.submit(RequestKind::Read, *shard, cut.number, [end], env.facts.request_deadline());
        }
        let is_over = cut.missing == 0;
        // A commit that leaves from now on comes after the barriers.
        if cut.has_reads {
            self.end_own_pause(env);
        }
        if is_over {
            self.cuts.conclude(env);
        }
    }

    /// Handles a shard's reply to `end`.
    pub(super) fn on_cut_ended(&mut self, env: &mut CoordinatorEnv<'_>, reply: ShardReply<'_>) {
        let cut = self.cuts.current.as_mut().expect("a cut waits for all its replies");
        if let Some((barrier, body)) = cut.record(reply) {
            cut.has_failed |= cut.barriers.get(&reply.shard) != Some(&barrier);
            let OpenTransactions { prepared, committed } = OpenTransactions::decode(body);
            cut.transactions.prepared.extend(prepared);
            cut.transactions.committed.extend(committed);
        }
        if cut.missing == 0 {
            self.cuts.conclude(env);
        }
    }

    /// Handles a shard's reply to the read `number`.
    pub(super) fn on_cut_read(
        &mut self,
        env: &mut CoordinatorEnv<'_>,
        number: u64,
        reply: ShardReply<'_>,
    ) {
        if let Some(read) = self.cuts.sent.get_mut(&number) {
            read.on_reply(reply);
            self.cuts.settle(number);
            self.end_cut_if_due(env, env.facts.last_now.time);
        }
    }
}

impl Cuts {
    /// Whether a cut can begin now.
    #[inline]
    pub(super) fn is_due(&self) -> bool {
        !self.waiting.is_empty() && self.current.is_none() && self.not_before.is_none()
    }

    /// Asks these shards for their barriers.
    fn send_begin(
        &mut self,
        env: &mut CoordinatorEnv<'_>,
        shards: &BTreeSet<ShardId>,
        hold_micros: u64,
    ) {
        let number = env.requests.next_number();
        let deadlines = self.waiting.values().map(|read| read.deadline(env.facts));
        let deadline = deadlines.min().expect("a cut begins for a read");
        for shard in shards {
            let begin = Request::Begin { cut: number, hold_micros }.encode();
            let begin = Outgoing::without_slot(CoordinatorRequest::CutBegin, begin);
            env.submit(RequestKind::Read, *shard, number, [begin], deadline);
        }
        self.current = Some(Cut {
            number,
            began_at: env.facts.last_now.time,
            deadline,
            has_reads: false,
            ends_at: None,
            missing: shards.len(),
            barriers: BTreeMap::new(),
            has_failed: false,
            error: None,
            transactions: OpenTransactions::default(),
        });
    }

    /// Adds the oldest reads to the cut that has just begun.
    fn send_reads(&mut self, env: &mut CoordinatorEnv<'_>) {
        let cut = self.current.as_mut().expect("the cut has begun");
        cut.has_reads = true;
        for _ in 0..READS_MAX {
            let Some((number, mut read)) = self.waiting.pop_first() else { break };
            read.begin(env, cut.number);
            self.sent.insert(number, read);
        }
        // The barriers hold until the preliminary replies, so no heavy read may delay those.
        if !self.sent.values().any(CutRead::awaits_preliminary_reply) {
            self.sent.values_mut().for_each(|read| read.ask(env, cut.number));
        }
    }

    /// Ends the current cut, which has all its replies, and tells its reads whether it is valid.
    fn conclude(&mut self, env: &mut CoordinatorEnv<'_>) {
        let cut = self.current.take().expect("a cut ends once");
        let now = env.facts.last_now.time;
        let is_split = !cut.has_failed && cut.splits_transaction();
        let is_valid = !cut.has_failed && !is_split;
        self.contention = match self.contention {
            Contention::None | Contention::Found if is_split => Contention::Found,
            _ if is_split => Contention::Draining { has_found_split: true },
            Contention::Draining { has_found_split } if is_valid => {
                Contention::Drained { has_found_split }
            }
            unchanged => unchanged,
        };
        if !is_valid {
            self.not_before = Some(now + RETRY_MICROS);
        } else if cut.has_reads {
            // The reads wait only for each other, and so must not time out.
            let reads = self.waiting.values_mut().chain(self.sent.values_mut());
            reads.for_each(|read| read.renew_deadline(env.facts));
        }
        let numbers: Vec<u64> = self.sent.keys().copied().collect();
        for number in numbers {
            let read = self.sent.get_mut(&number).expect("each read is settled once");
            read.on_cut_ended(is_valid.then_some(&cut.barriers));
            self.settle(number);
        }
        if let Some(error) = &cut.error {
            // A timeout concerns only the reads whose own time is over. Any other error, such as
            // `LOADING`, is the answer to all reads that have waited for this cut.
            let is_timeout = now >= cut.deadline;
            self.fail_waiting(|number, read| {
                let is_concerned =
                    if is_timeout { now >= read.deadline(env.facts) } else { number < cut.number };
                is_concerned.then_some(error)
            });
        }
    }

    /// Ends a read or queues it again, once its attempt is over.
    fn settle(&mut self, number: u64) {
        if !self.sent.get(&number).is_some_and(CutRead::is_attempt_over) {
            return;
        }
        let mut read = self.sent.remove(&number).expect("the read was just found");
        match read.take_outcome() {
            Some(outcome) => self.outcomes.push_back((read.reader, outcome)),
            None => _ = self.waiting.insert(number, read),
        }
    }

    /// Ends each waiting read for which `failure` names an error.
    fn fail_waiting<'a>(&mut self, failure: impl Fn(u64, &CutRead) -> Option<&'a [u8]>) {
        for (number, read) in std::mem::take(&mut self.waiting) {
            match failure(number, &read) {
                Some(error) => self.outcomes.push_back((read.reader, Err(error.to_vec()))),
                None => _ = self.waiting.insert(number, read),
            }
        }
    }
}

impl CutRead {
    /// The error of a waiting read that must not be sent.
    fn failure(&self, env: &CoordinatorEnv<'_>) -> Option<&'static [u8]> {
        if self.conn().is_some_and(|conn| env.callers.has_left(conn)) {
            return Some(CLIENT_GONE);
        }
        // The read may lack a shard that has keys now.
        if self.map_epoch != env.facts.map_epoch() {
            return Some(KEYS_MOVED);
        }
        (env.facts.last_now.time >= self.deadline(env.facts)).then_some(NO_CUT)
    }
}

impl Cut {
    /// Counts a reply. Returns its barrier and its body, or else marks the cut as failed.
    fn record<'a>(&mut self, reply: ShardReply<'a>) -> Option<(BarrierId, &'a [u8])> {
        self.missing -= 1;
        match Reply::decode(reply.bytes) {
            Reply::AtBarrier(barrier, body) => return Some((barrier, body)),
            Reply::Failed(error) => self.error = Some(error.to_vec()),
            Reply::Again | Reply::Settled | Reply::Scanned => {}
        }
        self.has_failed = true;
        None
    }

    /// Whether a transaction may be committed, and lacks its part in some shard. A primary shard
    /// keeps its commit record until all other shards have the decision.
    fn splits_transaction(&self) -> bool {
        let committed: BTreeSet<_> = self.transactions.committed.iter().collect();
        self.transactions.prepared.iter().any(|(id, primary)| {
            // A primary shard outside the cut, such as the new receiver of a move, reports nothing.
            committed.contains(id) || !self.barriers.contains_key(primary)
        })
    }
}
