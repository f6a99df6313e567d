//! The coordinator of commands over several shards (P16).
//!
//! Each shard is a Raft group with its own log. The client's node makes a command over several
//! shards atomic, by two-phase commit with locks. The primary shard commits in its own log. The
//! coordinator stores nothing: if its node fails, the shards ask the primary shard for the outcome
//! ([`recovery`]).
//!
//! A command takes one or more attempts ([`work`]). Commands of which at least one can't be split
//! by key are a *computation*.
//!
//! | commands | run as | module |
//! |---|---|---|
//! | reads | one or two rounds without locks | [`validated_read`] |
//! | writes that split by key, such as `MSET` | a two-phase commit | [`transaction`] |
//! | scripts, and others such as `RENAME` | the same, in one shard, on lent values | [`home`] |
//! | moves of one element, such as `LMOVE` | the same, planned by this node | [`at_origin`] |
//! | calls that no shard can run | the same, with whole shards locked | [`at_origin`] |
//! | writes and pops on the keys of a running one | one commit for a batch | [`batching`] |
//! | reads of all keys, such as `KEYS` or a search | reads at one cut through all shards | [`cut`] |
//! | `SCAN` | rounds of reads until the page is full | [`scan`] |
//! | a move of keys | a copy, and a two-phase commit | [`transfer`] |
//!
//! [`first_phase`] and [`second_phase`] are the commit protocol, as state machines without IO. The
//! [`Coordinator`] turns their steps into requests. Its work for clients, channels and scripts goes
//! to the caller as [`Effect`]s.
//!
//! The coordinator runs on the event loop, and sends its requests through the node's request
//! queues, which resend them and keep their order. The low-water mark travels with those requests.
//!
//! Invariants:
//! - Commands begin another attempt only if the last one has certainly changed nothing.
//! - Each attempt that has asked for locks ends with a second phase, which releases them.
//! - The node's low-water mark never passes an undecided attempt ([`Coordinator::lowest`]).

// A layer is no library: its documentation is read with its private items.
#![allow(rustdoc::private_intra_doc_links)]

pub mod at_origin;
pub mod batching;
mod commands;
pub mod cut;
mod first_phase;
pub mod gather;
pub mod home;
mod loans;
pub mod reachability;
mod read_batches;
mod recovery;
mod restart;
pub mod scan;
pub mod second_phase;
mod stream_reads;
pub mod transaction;
mod transfer;
pub mod validated_read;
mod waiting_client;
pub mod work;

use std::collections::{BTreeMap, VecDeque};

use flotilla_kv::Publication;
use flotilla_kv::command::Merge;
use flotilla_kv::entry::WHOLE_SHARD;
use flotilla_kv::execute::home_call::TOO_MUCH;
use flotilla_kv::scripts::ScriptNotes;
use flotilla_kv::{ArgsBuf, TransactionId};
use flotilla_node_base::event::ConnId;
use flotilla_node_base::facts::Facts;
use flotilla_node_io::Io;
use flotilla_node_requests::{
    CoordinatorRequest, ReplyTo, Request, RequestKind, Requests, ShardReply,
};
use flotilla_node_shards::Shards;
use flotilla_raft::Time;
use flotilla_shard::ShardId;

use self::transfer::Transfer;
pub use at_origin::ComputationJob;
use batching::{BatchKey, BatchQueue};
pub use commands::{Commands, FetchedReplies, shards_of};
use cut::{CommitPause, Cuts};
use loans::Sizes;
use read_batches::ReadBatches;
use recovery::Recovery;
pub use restart::{RESTARTS_FOR_RECEIVERS, TOO_MANY_QUESTIONS};
use stream_reads::split_xread;
pub use transfer::MoveResult;
use validated_read::ValidatedRead;
pub use waiting_client::{Callers, WaitingClient};
use work::{Class, WorkMap};

/// The cross-shard work that this node coordinates, or finishes for other nodes.
#[derive(Debug, Default)]
pub struct Coordinator {
    /// The work in progress, by numbers from [`Requests::next_number`].
    work: WorkMap,
    /// Commands that wait for this node's transaction on the same keys, and have no number yet.
    waiting: BTreeMap<BatchKey, BatchQueue>,
    /// The move of keys that this node drives. Each of its requests has a number of its own.
    transfer: Option<Box<Transfer>>,
    /// The outcome of the move that has just ended, for [`Coordinator::take_move_result`].
    move_result: Option<MoveResult>,
    /// The jobs that the driver has not taken yet.
    jobs: VecDeque<ComputationJob>,
    read_batches: ReadBatches,
    cuts: Cuts,
    commit_pause: CommitPause,
    /// The sizes of large values, by which a call chooses the shard that runs it.
    sizes: Sizes,
    recovery: Recovery,
    /// The latest time that a script on this node may have seen, in microseconds.
    script_clock_micros: u64,
    /// The timestamps of transactions are this far ahead of the node's monotonic clock.
    timestamp_offset_micros: u64,
}

/// The lower layers that the coordinator uses, and the effects that it asks of the higher ones.
pub struct CoordinatorEnv<'a> {
    /// What the node knows about itself and the cluster.
    pub facts: &'a Facts,
    /// The node's outputs and links.
    pub io: &'a mut Io,
    /// The node's queues of requests to the shards.
    pub requests: &'a mut Requests,
    /// The clients that wait for the coordinator.
    pub callers: &'a dyn Callers,
    /// Whether any client subscribes to keyspace notifications.
    pub wants_key_events: bool,
    /// The effects so far, to be carried out in this order.
    pub effects: Vec<Effect>,
    /// The keys of the transactions that have ended. The owner of this value must call
    /// [`Coordinator::begin_waiting`] before dropping it, or the commands that wait for these keys
    /// would stay queued.
    pub ended: Vec<BatchKey>,
}

/// Work that the coordinator leaves to the clients.
#[derive(Debug)]
pub enum Effect {
    /// Answer a client, and cancel its watch. A single reply answers every command of a batch.
    Reply {
        /// The client that waits.
        client: WaitingClient,
        /// One reply for each command, or one for all.
        replies: Vec<Vec<u8>>,
    },
    /// Move the keys of a call into one shard, since the values are too large to lend (P32).
    TooLarge {
        /// The client that waits.
        client: WaitingClient,
        /// The call's keys.
        keys: Vec<Vec<u8>>,
    },
    /// Publish the messages of committed scripts.
    Publish(Vec<Publication>),
    /// Record the calls and denials of a client's scripts.
    Notes(ConnId, ScriptNotes),
    /// Execute node-local commands for a client's scripts, and begin the commands again.
    Ask {
        /// The client's connection.
        conn: ConnId,
        /// The node-local commands.
        questions: Vec<ArgsBuf>,
        /// The commands to begin again.
        commands: Box<Commands>,
    },
}

impl Coordinator {
    /// Begins commands as an atomic transaction. Each shard sees its commands in their order.
    pub fn begin(&mut self, env: &mut CoordinatorEnv<'_>, mut commands: Commands) {
        // An `XREAD` over several shards can be split by stream, and is then a read like `MGET`.
        if let Some(map) = &env.facts.map
            && let Some(parts) = split_xread(&commands.requests, map)
        {
            commands.gather.split_only_request(parts.len(), Merge::Streams);
            commands.requests = parts;
            // Only a log entry can check a watch.
            if commands.client.watch.is_empty() {
                return self.begin_read(env, commands);
            }
        }
        self.begin_or_queue(env, commands);
    }

    /// Begins commands that need not wait for another transaction of this node.
    fn begin_now(&mut self, env: &mut CoordinatorEnv<'_>, commands: Commands) {
        if commands.is_computation() {
            self.begin_computation(env, commands);
        } else {
            self.begin_split(env, commands);
        }
    }

    /// Whether [`Coordinator::send_shared`] has work to do.
    #[inline]
    pub fn has_shared(&self) -> bool {
        self.read_batches.is_due() || self.cuts.is_due()
    }

    /// Sends the read batches that need not wait for further reads, and begins the next cut.
    pub fn send_shared(&mut self, env: &mut CoordinatorEnv<'_>) {
        self.read_batches.send(env, self.work.numbers(Class::ValidatedRead).len());
        self.begin_cut(env);
    }

    /// Handles the reply of `shard` to a request of the work `number`. Ignores replies to work that
    /// has ended.
    pub fn on_reply(
        &mut self,
        env: &mut CoordinatorEnv<'_>,
        shards: &Shards,
        number: u64,
        request: CoordinatorRequest,
        reply: ShardReply<'_>,
    ) {
        use CoordinatorRequest as Purpose;
        match request {
            Purpose::Borrow | Purpose::KeyValue(_) | Purpose::KeyDetail(_) => {
                self.on_borrow_reply(env, shards, number, request, reply);
            }
            // Both a validated read and a call with locks borrow values.
            Purpose::Loan(_) if self.work.get::<ValidatedRead>(number).is_some() => {
                self.on_read_reply(env, number, request, reply);
            }
            Purpose::Loan(index) => self.on_loan(env, number, index, reply),
            Purpose::Lend => self.on_lender_vote(env, number, reply),
            Purpose::Compute => self.on_home_reply(env, number, reply),
            Purpose::Prepare | Purpose::Commit => self.on_vote(env, number, reply),
            Purpose::Command(part) => self.on_command_reply(env, number, part, reply),
            Purpose::Events => self.on_events(env, number, reply),
            Purpose::Decision | Purpose::Recovery => self.on_decision_reply(env, number, reply),
            Purpose::Reachability => self.on_reachability_reply(env, number, reply),
            Purpose::Read(_) | Purpose::Mark(_) => self.on_read_reply(env, number, request, reply),
            Purpose::ReadBatch => self.on_read_batch_reply(env, number, reply),
            Purpose::LockedRead => self.on_locked_read(number, reply),
            Purpose::CutBegin => self.on_cut_begun(env, reply),
            Purpose::CutRead { .. } => self.on_cut_read(env, number, reply),
            Purpose::CutEnd => self.on_cut_ended(env, reply),
            Purpose::ScanPage => self.on_scan_reply(env, shards, number, reply),
            Purpose::Transfer => self.on_transfer_reply(env, number, reply),
            Purpose::Ignored => {}
        }
    }

    /// Returns the next computation that needs a job.
    pub fn take_job(&mut self) -> Option<Box<ComputationJob>> {
        self.jobs.pop_front().map(Box::new)
    }

    /// The lowest number of an undecided transaction or computation. Shards forget the aborts below
    /// that number, so work that is missing here could commit after recovery has aborted it.
    pub fn lowest(&self) -> Option<u64> {
        self.work.lowest_undecided().into_iter().chain(self.switch_number()).min()
    }

    /// The clients whose commands a write of the work `number` may commit.
    pub fn clients_of(&self, number: u64) -> impl Iterator<Item = ConnId> {
        let of_transaction =
            self.work.get::<transaction::Transaction>(number).map(|it| &it.commands);
        let of_call = || self.work.get::<home::CallAtHome>(number).map(|it| &it.commands);
        of_transaction.or_else(of_call).into_iter().flat_map(Commands::all).map(|it| it.client.conn)
    }

    /// Whether no transaction, computation or second phase is in progress.
    pub fn is_idle(&self) -> bool {
        self.lowest().is_none()
            && self.work.numbers(Class::SecondPhase).is_empty()
            && self.waiting.is_empty()
    }

    /// Whether this node still tracks its transaction `number`.
    fn knows(&self, number: u64) -> bool {
        self.work.contains(number) || self.switch_number() == Some(number)
    }
}

impl CoordinatorEnv<'_> {
    /// Answers the client of these commands, one reply for each command.
    fn answer(&mut self, commands: Commands, replies: Vec<Vec<u8>>) {
        let Commands { client, batch_key, .. } = commands;
        self.ended.extend(batch_key);
        self.effects.push(Effect::Reply { client, replies });
    }

    /// Answers all clients of a batch with the same error.
    fn fail(&mut self, commands: Commands, error: impl Into<Vec<u8>>) {
        let error = error.into();
        for commands in commands.into_all() {
            // The commands may still succeed once their keys are in one shard.
            if error == TOO_MUCH {
                let keys = commands.keys_to_gather(self.facts);
                self.ended.extend(commands.batch_key);
                self.effects.push(Effect::TooLarge { client: commands.client, keys });
            } else {
                self.answer(commands, vec![error.clone()]);
            }
        }
    }

    /// Takes the id of a new attempt. Under the id of an earlier attempt, a late abort of that
    /// attempt would release the new locks.
    fn new_attempt_id(&mut self) -> TransactionId {
        self.facts.transaction_id(self.requests.next_number())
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
        let addressed = requests.into_iter().map(|Outgoing { purpose, slot, args }| {
            (slot, args, ReplyTo::Coordinator { number, request: purpose })
        });
        self.requests.submit_joined(shard, kind, addressed, deadline);
    }
}

/// A request of the coordinator to a shard.
#[derive(Debug)]
struct Outgoing {
    /// Selects the handler of the reply.
    purpose: CoordinatorRequest,
    slot: u16,
    args: ArgsBuf,
}

impl Outgoing {
    /// A command that belongs to no single slot.
    fn without_slot(purpose: CoordinatorRequest, args: ArgsBuf) -> Self {
        Self { purpose, slot: WHOLE_SHARD, args }
    }

    /// A planned request that is sent once.
    fn of(purpose: CoordinatorRequest, request: Request) -> Self {
        Self { purpose, slot: request.slot, args: request.into_args() }
    }

    /// A planned request that a later attempt may need again.
    fn copy_of(purpose: CoordinatorRequest, request: &Request) -> Self {
        Self { purpose, slot: request.slot, args: request.args().into() }
    }
}
