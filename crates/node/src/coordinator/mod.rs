//! The coordinator of commands over several shards (P16).
//!
//! | commands | run as | module |
//! |---|---|---|
//! | reads | two rounds without locks | [`validated_read`] |
//! | writes that split by key, such as `MSET` | a two-phase commit | [`transaction`] |
//! | scripts, and others such as `RENAME` | the same, in one shard, on lent values | [`home`] |
//! | moves of one element, such as `LMOVE` | the same, planned by this node | [`borrow`] |
//! | calls on unknown keys, or on all | the same, with all shards locked | [`borrow`] |
//! | writes and pops on the keys of a running one | one shared commit | [`sharing`] |
//! | `SCAN` | rounds of reads until the page is full | [`scan`] |
//! | a move of keys | a copy, and a two-phase commit | [`transfer`] |
//!
//! [`first_phase`] and [`second_phase`] are the commit protocol, as state machines without IO. The
//! [`Coordinator`] turns their steps into requests. Its work for clients, channels and scripts goes
//! to the caller as [`Effect`]s.

mod batching;
mod borrow;
mod commands;
mod compat;
mod first_phase;
pub(crate) mod gather;
mod home;
mod loans;
mod reachability;
mod read_batches;
mod recovery;
pub(crate) mod scan;
mod second_phase;
mod stream_reads;
#[cfg(test)]
mod tests;
mod transaction;
mod transfer;
mod validated_read;
mod waiting_client;

use std::collections::{BTreeMap, VecDeque};

use flotilla_kv::command::Merge;
use flotilla_kv::execute::home_call::TOO_MUCH;
use flotilla_kv::scripts::{Message, ScriptNotes};
use flotilla_kv::{ArgsBuf, TransactionId};
use flotilla_raft::Time;
use flotilla_shard::ShardId;

use self::transfer::Transfer;
use crate::context::Context;
use crate::event::ConnId;
use crate::id_map::IdMap;
use crate::requests::shard_reply::KEYS_MOVED;
use crate::requests::{CoordinatorRequest, ReplyTo, RequestKind, Requests, ShardReply};
use crate::shards::Shards;
use crate::shards::leader::trial::KillSwitch;

use batching::BatchKey;
use borrow::Computation;
pub(crate) use borrow::{ComputationJob, RESTARTS_FOR_RECEIVERS, TOO_MANY_QUESTIONS};
pub(crate) use commands::{Commands, FetchedReplies, shards_of};
use compat::PendingQuery;
use home::CallAtHome;
use loans::Sizes;
use reachability::Delayed;
use read_batches::ReadBatches;
use scan::Scan;
use second_phase::SecondPhase;
use stream_reads::split_xread;
use transaction::Transaction;
pub(crate) use transfer::MoveResult;
use validated_read::ValidatedRead;
pub(crate) use waiting_client::{Callers, WaitingClient};

/// The cross-shard work that this node coordinates, or finishes for other nodes. The maps' keys
/// are numbers from [`Requests::next_number`]; each attempt has a number of its own.
#[derive(Debug, Default)]
pub(crate) struct Coordinator {
    /// Transactions that are not decided yet.
    transactions: IdMap<u64, Transaction>,
    /// Calls that run in their home, and are not decided yet.
    calls: IdMap<u64, CallAtHome>,

    sizes: Sizes,
    /// Commands that wait for borrowed values.
    computations: IdMap<u64, Computation>,
    /// The numbers of the computations that are in jobs, each with its scripts' start and switch.
    offloaded: BTreeMap<u64, Option<(Time, KillSwitch)>>,
    /// No transaction counts as too old before this time, since a coordinator computes.
    locks_kept_until: Time,
    /// The jobs that the driver has not taken yet.
    jobs: VecDeque<ComputationJob>,
    /// The exclusive computations that wait for reads between two jobs.
    reading: IdMap<u64, ComputationJob>,
    read_batches: ReadBatches,
    reads: BTreeMap<u64, Box<ValidatedRead>>,
    scans: IdMap<u64, Scan>,
    /// Whole-keyspace queries of scripts.
    queries: IdMap<u64, PendingQuery>,
    /// Commands that wait to share the next transaction on their keys.
    waiting: BTreeMap<BatchKey, VecDeque<Commands>>,
    /// Commands that wait for an unreachable shard before they take locks.
    delayed: IdMap<u64, Delayed>,
    /// Transactions whose decision must still reach some shards.
    second_phases: IdMap<u64, SecondPhase>,
    /// The move of keys that this node drives.
    transfer: Option<Box<Transfer>>,
    /// The time of the next check for orphaned transactions.
    check_at: Time,
    /// When a check first saw each transaction in the lock queue of a local replica.
    queued_at: BTreeMap<(ShardId, TransactionId), Time>,
    /// The bytes of long decisions that recovery has sent since the disk last had room.
    used_reserve_bytes: usize,
    /// The latest time that a script on this node may have seen, in microseconds.
    script_clock_micros: u64,
}

/// The lower layers that the coordinator uses, and the effects that it asks of the higher ones.
pub(crate) struct CoordinatorIo<'a> {
    pub(crate) cx: &'a mut Context,
    pub(crate) requests: &'a mut Requests,
    pub(crate) callers: &'a dyn Callers,
    /// Whether any client subscribes to keyspace notifications.
    pub(crate) wants_key_events: bool,
    /// The effects so far, to be carried out in this order.
    pub(crate) effects: Vec<Effect>,
    /// The keys of the transactions that have ended, for [`Coordinator::begin_waiting`].
    pub(crate) ended: Vec<BatchKey>,
}

/// Work that the coordinator leaves to its caller.
#[derive(Debug)]
pub(crate) enum Effect {
    /// Answer a client, and cancel its watch. A single reply answers every command of a batch.
    Reply { client: WaitingClient, replies: Vec<Vec<u8>> },
    /// Bring the keys of a call together, since its values are too large to travel.
    TooLarge { client: WaitingClient, keys: Vec<Vec<u8>> },

    /// Record the end of a move of keys.
    Moved(Box<MoveResult>),
    /// Publish the messages of committed scripts.
    Publish(Vec<Message>),
    /// Record the calls and denials of a client's scripts.
    Notes(ConnId, ScriptNotes),
    /// Execute node-local commands for a client's scripts, and begin the commands again.
    Ask { conn: ConnId, questions: Vec<ArgsBuf>, commands: Box<Commands> },
}

impl Coordinator {
    /// Begins commands as an atomic transaction. Each shard sees its commands in their order.
    pub(crate) fn begin(&mut self, io: &mut CoordinatorIo<'_>, mut commands: Commands) {
        let map = io.cx.map.as_ref();
        if let Some(parts) = map.and_then(|map| split_xread(&commands.requests, map)) {
            commands.gather.split_only_request(parts.len(), Merge::Streams);
            commands.requests = parts;
            if commands.client.watch.is_empty() {
                return self.begin_read(io, commands);
            }
        }
        self.begin_or_queue(io, commands);
    }

    fn begin_now(&mut self, io: &mut CoordinatorIo<'_>, commands: Commands) {
        if commands.is_computation() {
            self.begin_computation(io, commands);
        } else {
            self.begin_split(io, commands);
        }
    }

    /// Whether [`Coordinator::send_shared`] has work to do.
    #[inline]
    pub(crate) fn has_shared(&self) -> bool {
        self.read_batches.is_due()
    }

    /// Queues the requests that the reads of this pass share.
    pub(crate) fn send_shared(&mut self, io: &mut CoordinatorIo<'_>) {
        self.read_batches.send(io, self.reads.len());
    }

    /// Handles the reply of `shard` to a request of the work `number`. Ignores replies to work that
    /// has ended.
    pub(crate) fn on_reply(
        &mut self,
        io: &mut CoordinatorIo<'_>,
        shards: &Shards,
        number: u64,
        request: CoordinatorRequest,
        reply: ShardReply<'_>,
    ) {
        use CoordinatorRequest as Request;
        match request {
            Request::Borrow | Request::KeyValue(_) | Request::KeyDetail(_) => {
                self.on_borrow_reply(io, shards, number, request, reply);
            }
            Request::Loan(_) if self.reads.contains_key(&number) => {
                self.on_read_reply(io, number, request, reply);
            }
            Request::Lend | Request::Loan(_) => self.on_lender_reply(io, number, request, reply),
            Request::Compute => self.on_home_reply(io, number, reply),
            Request::Prepare | Request::Commit => self.on_vote(io, number, reply),
            Request::Command(part) => self.on_command_reply(io, number, part, reply),
            Request::Decision | Request::Recovery => self.on_decision_reply(io, number, reply),
            Request::Reachability => self.on_reachability_reply(io, number, reply),
            Request::Read(_) | Request::Mark(_) => self.on_read_reply(io, number, request, reply),
            Request::ReadBatch => self.on_read_batch_reply(io, number, reply),
            Request::LockedRead => self.on_locked_read(number, reply),
            Request::ScanPage => self.on_scan_reply(io, shards, number, reply),
            Request::Query(part) => self.on_query_reply(io, number, part, reply),
            Request::Transfer => self.on_transfer_reply(io, number, reply),
            Request::Ignored => {}
        }
    }

    /// Returns the next computation that needs a job.
    pub(crate) fn take_job(&mut self) -> Option<Box<ComputationJob>> {
        self.jobs.pop_front().map(Box::new)
    }

    /// The lowest number of an undecided transaction or computation. Shards forget the aborts below
    /// that number, so work that is missing here could commit after recovery has aborted it.
    pub(crate) fn lowest(&self) -> Option<u64> {
        let transaction = self.transactions.keys().next();
        let (call, computation) = (self.calls.keys().next(), self.computations.keys().next());
        [
            transaction,
            call,
            computation,
            self.offloaded.keys().next(),
            self.switch_number().as_ref(),
        ]
        .into_iter()
        .flatten()
        .min()
        .copied()
    }

    /// Whether no transaction, computation or second phase is in progress.
    #[cfg(test)]
    pub(crate) fn is_idle(&self) -> bool {
        self.lowest().is_none() && self.second_phases.is_empty() && self.waiting.is_empty()
    }

    /// Whether this node still tracks its transaction `number`.
    fn knows(&self, number: u64) -> bool {
        self.transactions.contains_key(&number)
            || self.calls.contains_key(&number)
            || self.computations.contains_key(&number)
            || self.offloaded.contains_key(&number)
            || self.switch_number() == Some(number)
            || self.second_phases.contains_key(&number)
    }
}

impl CoordinatorIo<'_> {
    /// Answers the client of these commands, one reply for each command.
    fn answer(&mut self, commands: Commands, replies: Vec<Vec<u8>>) {
        let Commands { client, batch_key, .. } = commands;
        self.ended.extend(batch_key);
        self.effects.push(Effect::Reply { client, replies });
    }

    /// Answers each of these commands and of their riders with the same error.
    fn fail(&mut self, commands: Commands, error: impl Into<Vec<u8>>) {
        let error = error.into();
        for commands in commands.into_all() {
            if error == TOO_MUCH {
                let keys = commands.keys_to_gather(self.cx);
                self.ended.extend(commands.batch_key);
                self.effects.push(Effect::TooLarge { client: commands.client, keys });
            } else {
                self.answer(commands, vec![error.clone()]);
            }
        }
    }

    /// Returns commands that may begin an attempt. After a move, they must be planned again.
    fn unless_outdated(&mut self, commands: Commands) -> Option<Commands> {
        if !commands.are_outdated(self.cx) {
            return Some(commands);
        }
        self.fail(commands, KEYS_MOVED);
        None
    }

    /// Queues one shard's requests for the work `number`. The shard executes them atomically.
    fn submit(
        &mut self,
        kind: RequestKind,
        shard: ShardId,
        number: u64,
        requests: impl IntoIterator<Item = Outgoing>,
        deadline: Time,
    ) {
        let address =
            |(request, slot, args)| (slot, args, ReplyTo::Coordinator { number, request });
        self.requests.submit_joined(shard, kind, requests.into_iter().map(address), deadline);
    }
}

/// A request's purpose, slot and command.
type Outgoing = (CoordinatorRequest, u16, ArgsBuf);
