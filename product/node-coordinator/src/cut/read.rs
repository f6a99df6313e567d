//! One read of all shards, through its attempts at cuts (P40).
//!
//! An attempt ends when each shard has answered the read, and the cut has ended. A search that
//! scans vectors may be answered long after its cut.

use std::collections::BTreeMap;

use flotilla_kv::ArgsBuf;
use flotilla_node_base::event::ConnId;
use flotilla_node_base::facts::Facts;
use flotilla_node_requests::{CoordinatorRequest, RequestKind, RequestList, ShardReply};
use flotilla_node_shards::cut::{BarrierId, ReadHistory, Reply, Request};
use flotilla_raft::Time;
use flotilla_shard::ShardId;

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

/// A read with one request for each of its shards.
#[derive(Debug)]
pub(super) struct CutRead {
    pub(super) reader: CutReader,
    parts: Vec<Part>,
    /// The epoch of the slot map by which the shards were chosen.
    pub(super) map_epoch: u64,
    deadline: Time,
    /// The number of replies that the attempt lacks.
    missing: usize,
    has_cut_ended: bool,
    /// The error that ends the read.
    error: Option<Vec<u8>>,
}

/// One shard's part of a read.
#[derive(Debug)]
struct Part {
    shard: ShardId,
    args: ArgsBuf,
    history: ReadHistory,
    /// The attempt's reply, with the barrier at which the shard has served the read.
    reply: Option<(BarrierId, Vec<u8>)>,
    /// The shard's barrier, once the attempt's cut has proved valid.
    barrier: Option<BarrierId>,
}

impl CutRead {
    pub(super) fn new(
        facts: &Facts,
        number: u64,
        reader: CutReader,
        requests: RequestList,
    ) -> Self {
        assert!(!requests.is_empty(), "a read asks a shard");
        let parts = requests.into_iter().map(|request| Part {
            shard: request.shard,
            args: request.into_args(),
            history: ReadHistory { number, ..ReadHistory::default() },
            reply: None,
            barrier: None,
        });
        Self {
            reader,
            parts: parts.collect(),
            map_epoch: facts.map_epoch(),
            deadline: facts.request_deadline(),
            missing: 0,
            has_cut_ended: false,
            error: None,
        }
    }

    /// Begins an attempt in this cut.
    pub(super) fn send(&mut self, env: &mut CoordinatorEnv<'_>, cut: u64) {
        self.missing = self.parts.len();
        self.has_cut_ended = false;
        // A postponed read misses its cut. So the first long reply must not take the room that the
        // other shards' replies need, again in each attempt.
        let purpose = CoordinatorRequest::CutRead { has_room: env.callers.have_room(env.facts) };
        for Part { shard, args, history, .. } in &self.parts {
            let read = Request::Read { cut, history: *history, args: args.as_args() }.encode();
            let read = [Outgoing::without_slot(purpose, read)];
            env.submit(RequestKind::Read, *shard, history.number, read, self.deadline(env.facts));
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
        part.history.is_settled = true;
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
            replies.extend(reply.map(|(_, body)| (part.shard, body)));
        }
        (replies.len() == self.parts.len()).then_some(Ok(replies))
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
