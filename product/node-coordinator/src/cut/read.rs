//! One read of all shards, through its attempts at cuts (P40).
//!
//! An attempt ends when each shard has answered the read, and the cut has ended. A search that
//! scans vectors may be answered long after its cut.
//!
//! A read with a [`Sequel`] asks each shard twice in an attempt, at the same barrier. The first
//! requests are *preliminary*, and the second ones follow from the replies of all shards.

use std::collections::BTreeMap;
use std::fmt::Debug;

use flotilla_kv::ArgsBuf;
use flotilla_node_base::event::ConnId;
use flotilla_node_base::facts::Facts;
use flotilla_node_requests::{CoordinatorRequest, RequestKind, RequestList, ShardReply};
use flotilla_node_shards::cut::{BarrierId, ReadHistory, Reply, Request};
use flotilla_raft::Time;
use flotilla_shard::ShardId;

use super::HOLD_MICROS_MAX;
use crate::gather::Gather;
use crate::{CoordinatorEnv, Outgoing, WaitingClient};

/// The owner of a read at a cut.
#[derive(Debug)]
pub enum CutReader {
    /// A client's command such as `KEYS`, with a part for each shard.
    Command(Box<(WaitingClient, Gather)>),
    /// A round of this client's search.
    Search(ConnId),
    /// The round that makes the next tick of the stream of changes (P38).
    Ticker,
    /// A backup, whose snapshots begin at the cut (P25).
    Backup,
}

/// Each shard's reply, in the order of the requests; or an error for the whole read.
pub type CutOutcome = Result<Vec<(ShardId, Vec<u8>)>, Vec<u8>>;

/// The second round of a read, as of a search that first gathers the counts of its words.
///
/// The outcome of such a read has the replies of the first round, and then those of the second.
pub trait Sequel: Debug + Send {
    /// Each shard's second request, given the first replies. `None` ends the read with those.
    fn requests(&self, replies: &[(ShardId, Vec<u8>)]) -> Option<Vec<ArgsBuf>>;
}

/// A cut waits this long for the replies to preliminary requests, beyond the replies to `begin`.
/// Each attempt that this time fails doubles it.
const PATIENCE_MICROS_FIRST: u64 = 10_000;

/// A read with one request for each of its shards.
#[derive(Debug)]
pub(super) struct CutRead {
    pub(super) reader: CutReader,
    parts: Vec<Part>,
    sequel: Option<Box<dyn Sequel>>,
    stage: Stage,
    patience_micros: u64,
    /// The epoch of the slot map by which the shards were chosen.
    pub(super) map_epoch: u64,
    deadline: Time,
    /// The number of replies that the attempt lacks.
    missing: usize,
    has_cut_ended: bool,
    /// The error that ends the read.
    error: Option<Vec<u8>>,
}

/// The progress of an attempt.
#[derive(Debug)]
enum Stage {
    /// The read waits for the preliminary replies of its cut, its own if it has a sequel.
    Waiting,
    /// The last requests are sent, after these preliminary replies.
    Asked(Vec<(ShardId, Vec<u8>)>),
    /// The cut has ended without the read's last requests.
    Missed,
}

/// One shard's part of a read.
#[derive(Debug)]
struct Part {
    shard: ShardId,
    args: ArgsBuf,
    history: ReadHistory,
    /// The attempt's reply, with the barrier at which the shard has served the read.
    reply: Option<(BarrierId, Vec<u8>)>,
    /// The barrier of the preliminary reply.
    first_barrier: Option<BarrierId>,
    /// The shard's barrier, once the attempt's cut has proved valid.
    barrier: Option<BarrierId>,
}

impl CutRead {
    pub(super) fn new(
        facts: &Facts,
        number: u64,
        reader: CutReader,
        requests: RequestList,
        sequel: Option<Box<dyn Sequel>>,
    ) -> Self {
        assert!(!requests.is_empty(), "a read asks a shard");
        let parts = requests.into_iter().map(|request| Part {
            shard: request.shard,
            args: request.into_args(),
            history: ReadHistory { number, ..ReadHistory::default() },
            reply: None,
            first_barrier: None,
            barrier: None,
        });
        Self {
            reader,
            parts: parts.collect(),
            sequel,
            stage: Stage::Waiting,
            patience_micros: PATIENCE_MICROS_FIRST,
            map_epoch: facts.map_epoch(),
            deadline: facts.request_deadline(),
            missing: 0,
            has_cut_ended: false,
            error: None,
        }
    }

    /// Begins an attempt in this cut, and sends the preliminary requests, if any.
    pub(super) fn begin(&mut self, env: &mut CoordinatorEnv<'_>, cut: u64) {
        self.stage = Stage::Waiting;
        self.missing = 0;
        self.has_cut_ended = false;
        if self.sequel.is_some() {
            let is_preliminary = true;
            self.send(env, cut, self.own_requests(), is_preliminary);
        }
    }

    /// Sends the attempt's last requests, unless the attempt has done so or has missed its cut.
    pub(super) fn ask(&mut self, env: &mut CoordinatorEnv<'_>, cut: u64) {
        if !matches!(self.stage, Stage::Waiting) {
            return;
        }
        let is_preliminary = false;
        let Some(sequel) = &self.sequel else {
            self.stage = Stage::Asked(Vec::new());
            return self.send(env, cut, self.own_requests(), is_preliminary);
        };
        let reply_of = |part: &Part| Some((part.shard, part.reply.as_ref()?.1.clone()));
        let Some(replies) = self.parts.iter().map(reply_of).collect::<Option<Vec<_>>>() else {
            self.patience_micros = (2 * self.patience_micros).min(HOLD_MICROS_MAX / 2);
            self.stage = Stage::Missed;
            return;
        };
        let Some(requests) = sequel.requests(&replies) else {
            self.stage = Stage::Asked(Vec::new());
            return;
        };
        for part in &mut self.parts {
            part.first_barrier = part.reply.take().map(|(barrier, _)| barrier);
        }
        self.stage = Stage::Asked(replies);
        self.send(env, cut, requests, is_preliminary);
    }

    /// Gives up an attempt whose last requests are not sent yet.
    pub(super) fn miss_cut(&mut self) {
        if matches!(self.stage, Stage::Waiting) {
            self.stage = Stage::Missed;
        }
    }

    /// The microseconds for which a cut waits for the read's preliminary replies, if it has any.
    pub(super) fn patience(&self) -> Option<u64> {
        self.sequel.is_some().then_some(self.patience_micros)
    }

    pub(super) fn awaits_preliminary_reply(&self) -> bool {
        matches!(self.stage, Stage::Waiting) && self.missing > 0
    }

    fn own_requests(&self) -> Vec<ArgsBuf> {
        self.parts.iter().map(|part| part.args.clone()).collect()
    }

    /// Sends each shard its request.
    fn send(
        &mut self,
        env: &mut CoordinatorEnv<'_>,
        cut: u64,
        requests: Vec<ArgsBuf>,
        is_preliminary: bool,
    ) {
        assert_eq!(requests.len(), self.parts.len(), "each shard has a request");
        self.missing = self.parts.len();
        // A postponed read misses its cut. So the first long reply must not take the room that the
        // other shards' replies need, again in each attempt.
        let purpose = CoordinatorRequest::CutRead { has_room: env.callers.have_room(env.facts) };
        for (part, args) in self.parts.iter_mut().zip(requests) {
            part.history.is_preliminary = is_preliminary;
            let read = Request::Read { cut, history: part.history, args: args.as_args() }.encode();
            let read = [Outgoing::without_slot(purpose, read)];
            let deadline = self.deadline.max(env.facts.timeouts_from);
            env.submit(RequestKind::Read, part.shard, part.history.number, read, deadline);
        }
    }

    /// Records a shard's reply to the attempt.
    pub(super) fn on_reply(&mut self, reply: ShardReply<'_>) {
        let part = self.parts.iter_mut().find(|part| part.shard == reply.shard);
        let part = part.expect("each reply answers a part");
        self.missing -= 1;
        match Reply::decode(reply.bytes) {
            Reply::AtBarrier(barrier, body) => part.reply = Some((barrier, body.to_vec())),
            Reply::Settled => {}
            Reply::Scanned => part.history.has_scanned = true,
            Reply::Again => return,
            Reply::Failed(error) => return self.error = Some(error.to_vec()),
        }
        part.history.is_settled |= !part.history.is_preliminary;
    }

    /// Records the end of a cut, with its barriers if it is valid. Only the first cut to end is the
    /// attempt's own.
    pub(super) fn on_cut_ended(&mut self, barriers: Option<&BTreeMap<ShardId, BarrierId>>) {
        if std::mem::replace(&mut self.has_cut_ended, true) {
            return;
        }
        for part in &mut self.parts {
            part.barrier = barriers.and_then(|barriers| barriers.get(&part.shard).copied());
        }
    }

    /// Gives the read a full timeout again.
    pub(super) fn renew_deadline(&mut self, facts: &Facts) {
        self.deadline = facts.request_deadline();
    }

    /// Ends the attempt. Returns `None` if the read needs another.
    pub(super) fn take_outcome(&mut self) -> Option<CutOutcome> {
        if let Some(error) = self.error.take() {
            return Some(Err(error));
        }
        let mut replies = Vec::new();
        for part in &mut self.parts {
            // After a resend or an election, the reply may be from another barrier of this cut.
            let reply = part.reply.take().filter(|(barrier, _)| Some(*barrier) == part.barrier);
            if part.first_barrier.take().is_none_or(|barrier| Some(barrier) == part.barrier) {
                replies.extend(reply.map(|(_, body)| (part.shard, body)));
            }
        }
        let Stage::Asked(first) = std::mem::replace(&mut self.stage, Stage::Missed) else {
            return None;
        };
        (replies.len() == self.parts.len()).then(|| Ok(first.into_iter().chain(replies).collect()))
    }

    /// Whether the attempt has failed, or has all that it waits for.
    pub(super) fn is_attempt_over(&self) -> bool {
        self.error.is_some() || (self.missing == 0 && self.has_cut_ended)
    }

    /// The deadline, which is postponed while a node reports long work (P34).
    pub(super) fn deadline(&self, facts: &Facts) -> Time {
        self.deadline.max(facts.timeouts_from)
    }

    pub(super) fn shards(&self) -> impl Iterator<Item = ShardId> {
        self.parts.iter().map(|part| part.shard)
    }

    /// The client that waits for the read, if any.
    pub(super) fn conn(&self) -> Option<ConnId> {
        match &self.reader {
            CutReader::Command(command) => Some(command.0.conn),
            CutReader::Search(conn) => Some(*conn),
            CutReader::Ticker | CutReader::Backup => None,
        }
    }
}
