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
mod work;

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
use crate::requests::shard_reply::KEYS_MOVED;
use crate::requests::{CoordinatorRequest, ReplyTo, RequestKind, Requests, ShardReply};
use crate::shards::Shards;

use batching::BatchKey;
pub(crate) use borrow::{ComputationJob, RESTARTS_FOR_RECEIVERS, TOO_MANY_QUESTIONS};
pub(crate) use commands::{Commands, FetchedReplies, shards_of};
use loans::Sizes;
use read_batches::ReadBatches;
use stream_reads::split_xread;
pub(crate) use transfer::MoveResult;
use validated_read::ValidatedRead;
pub(crate) use waiting_client::{Callers, WaitingClient};
use work::{Class, WorkMap};

/// The cross-shard work that this node coordinates, or finishes for other nodes.
#[derive(Debug, Default)]
pub(crate) struct Coordinator {
    /// The work in progress, by numbers from [`Requests::next_number`].
    work: WorkMap,
    /// Commands that wait for this node's transaction on the same keys, and have no number yet.
    waiting: BTreeMap<BatchKey, VecDeque<Commands>>,
    /// The move of keys that this node drives. Each of its requests has a number of its own.
    transfer: Option<Box<Transfer>>,
    /// The jobs that the driver has not taken yet.
    jobs: VecDeque<ComputationJob>,
    read_batches: ReadBatches,
    sizes: Sizes,
    /// No transaction counts as too old before this time, since a coordinator computes.
    locks_kept_until: Time,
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
        self.read_batches.send(io, self.work.numbers(Class::ValidatedRead).len());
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
            Request::Loan(_) if self.work.get::<ValidatedRead>(number).is_some() => {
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
        self.work.lowest_undecided().into_iter().chain(self.switch_number()).min()
    }

    /// Whether no transaction, computation or second phase is in progress.
    #[cfg(test)]
    pub(crate) fn is_idle(&self) -> bool {
        self.lowest().is_none()
            && self.work.numbers(Class::SecondPhase).is_empty()
            && self.waiting.is_empty()
    }

    /// Whether this node still tracks its transaction `number`.
    fn knows(&self, number: u64) -> bool {
        self.work.contains(number) || self.switch_number() == Some(number)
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
