//! This node's requests to the shards: queues them, forwards them to the leaders, and matches the
//! replies.
//!
//! Every command that needs a shard passes through here, whether a client or the node itself has
//! sent the command, and whether the leader is on this node or on another. The node is the origin
//! of these requests, and keeps one [`queue`] for each shard. All of this state is local, in
//! memory, and owned by the event loop. In each pass of a turn, `node/replies.rs` has the queues
//! send, and brings them the leaders' replies.
//!
//! A request *for the log* becomes part of a Raft entry, and has a *seq*: its queue position, which
//! this boot uses once. The shard keeps each reply under its seq, so a resent write is applied once
//! (P7). A *read* bypasses the log, and may simply be repeated.
//!
//! A label such as P8 names a protocol in `docs/internals/protocols.md`.
//!
//! # Invariants
//! - Every request ends exactly once, with the shard's reply or with an error of this node. The
//!   request's [`ReplyTo`] names the owner of that reply.
//! - The requests of one client take effect in their order, per shard (P8). The queues keep the
//!   order of submission. The caller must not submit a write while a read of its client is open in
//!   that shard: see [`OpenRequests::blocks`].
//! - Each shard of the node's slot map has a queue, since the node calls [`Requests::open_queues`]
//!   with each new map. Before the founding there is neither a map nor a queue.

// A layer is no library: its documentation is read with its private items.
#![allow(rustdoc::private_intra_doc_links)]

pub mod busy;
pub mod commands;
mod completion;
pub mod errors;
mod forward;
mod long_replies;
mod open_requests;
pub mod plan;
pub mod queue;
mod queues;
mod reply_to;
mod request;
pub mod shard_reply;
mod window;

use flotilla_kv::entry::WHOLE_SHARD;
use flotilla_kv::execute::charge;
use flotilla_kv::{Args, ArgsBuf, WatchCheck};
use flotilla_node_base::event::ConnId;
use flotilla_node_base::facts::Facts;
use flotilla_node_base::small_map::SmallMap;
use flotilla_node_io::transport::codec::RequestNumber;
use flotilla_raft::Time;
use flotilla_shard::{META, NodeId, ShardId};

pub use completion::{Failure, to_answer};
pub use forward::Due;
pub use open_requests::{OpenByShard, OpenRequests, RequestKind};
use queue::{RequestQueue, Submission};
use queues::RequestQueues;
pub use reply_to::{BlockedRequest, CoordinatorRequest, FeedRequest, ReplyTo, VersionRead};
pub use request::{Request, RequestList, positions_of};
pub use shard_reply::{ReplyKind, ShardReply};
use window::{LONG_BYTES, Window};

/// The work of making and sending one request of the node, such as a part of a transaction.
const OWN_REQUEST_WORK: u64 = 200;

/// This node's pending requests to all shards.
#[derive(Debug, Default)]
pub struct Requests {
    queues: RequestQueues,
    /// Limits the bytes of long writes in all queues together.
    window: Window,
    /// Whether a queue may have postponed reads.
    has_postponed: bool,
    /// The last number given to a request for a log, or to other work such as a transaction. One
    /// sequence serves both, so that one low-water mark covers both.
    last_seq: u64,
}

/// The checks of one `WATCH`, by the shards that have its keys.
pub type WatchChecks = SmallMap<ShardId, WatchCheck>;

/// The way in which a client's command uses its shards.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Intent {
    /// A read that bypasses the log, since every replica would have to keep a long reply.
    Read,
    /// A read with a short reply, which may go through the log behind the client's open writes.
    ShortRead,
    /// A write, or a transaction or script that may write.
    Write,
}

/// A shard's queue, borrowed for a client's requests.
pub struct ClientQueue<'a> {
    queue: &'a mut RequestQueue,
    /// The counter that all queues share.
    last_seq: &'a mut u64,
}

impl Requests {
    /// The number that the next read of each shard gets.
    pub fn next_reads(&self) -> impl Iterator<Item = (ShardId, u64)> {
        self.queues.iter().map(|(shard, queue)| (shard, queue.next_read()))
    }

    /// Creates the missing queues, and gives each queue its shard's generation in the slot map
    /// (P14).
    pub fn open_queues(&mut self, facts: &Facts) {
        for shard in facts.all_shards() {
            let queue = self.queues.open(shard, facts.options.max_batch_bytes);
            queue.set_generation(facts.generation_of(shard), self.last_seq);
        }
    }

    /// Takes a new number for a transaction or other work that sends requests.
    pub fn next_number(&mut self) -> u64 {
        self.last_seq += 1;
        self.last_seq
    }

    /// Borrows a shard's queue for a client's requests; `None` if the node does not know the shard.
    #[inline]
    pub fn queue(&mut self, shard: ShardId) -> Option<ClientQueue<'_>> {
        Some(ClientQueue { queue: self.queues.get_mut(shard)?, last_seq: &mut self.last_seq })
    }

    /// Queues a request of the node itself. Returns false if the shard has no queue.
    pub fn submit_own(
        &mut self,
        shard: ShardId,
        kind: RequestKind,
        submission: Submission,
    ) -> bool {
        let Some(mut queue) = self.queue(shard) else { return false };
        charge(OWN_REQUEST_WORK);
        // No client's order needs to be kept, so the counts are discarded.
        queue.submit(kind, submission, &mut OpenRequests::default());
        true
    }

    /// Queues a request of the node itself to the meta shard. The cluster must be founded: before
    /// that, the request is dropped without a reply.
    pub fn submit_to_meta(
        &mut self,
        facts: &Facts,
        kind: RequestKind,
        args: ArgsBuf,
        reply_to: ReplyTo,
    ) {
        let submission = Submission::single(WHOLE_SHARD, args, reply_to, facts.request_deadline());
        self.submit_own(META, kind, submission);
    }

    /// Queues the requests of one command or transaction, and counts them in the client's `open`
    /// requests. `reply_to` names the destination of each reply, by the request's index.
    ///
    /// Neighbours that go to the same shard are joined. So `requests` must be grouped by shard.
    pub fn submit_for_client(
        &mut self,
        facts: &Facts,
        open: &mut OpenByShard,
        requests: RequestList,
        intent: Intent,
        reply_to: impl Fn(usize) -> ReplyTo,
    ) {
        let deadline = facts.request_deadline();
        let mut requests = requests.into_iter().enumerate().peekable();
        while let Some((part, request)) = requests.next() {
            let shard = request.shard;
            let slot = request.slot;
            let args = request.into_args();
            let open = open.get_or_insert(shard, OpenRequests::default);
            // The requests were planned by the slot map, so their shards have queues.
            let Some(mut queue) = self.queue(shard) else { continue };
            let joined = requests.peek().is_some_and(|(_, next)| next.shard == shard);
            let submission = Submission { slot, joined, args, reply_to: reply_to(part), deadline };
            let is_write = intent == Intent::Write;
            let may_be_logged = intent == Intent::ShortRead;
            let kind = open.kind_of(is_write, may_be_logged);
            queue.submit(kind, submission, open);
        }
    }

    /// Queues commands of the node itself, which the shard executes atomically. Each command comes
    /// with its slot and the destination of its reply.
    pub fn submit_joined(
        &mut self,
        shard: ShardId,
        kind: RequestKind,
        commands: impl IntoIterator<Item = (u16, ArgsBuf, ReplyTo)>,
        deadline: Time,
    ) {
        let mut commands = commands.into_iter().peekable();
        while let Some((slot, args, reply_to)) = commands.next() {
            let joined = commands.peek().is_some();
            self.submit_own(shard, kind, Submission { slot, joined, args, reply_to, deadline });
        }
    }

    /// Sends a write whose reply nobody needs. Its failure must do no harm: a later write makes up
    /// for it, or the shard ends the state by a timeout.
    pub fn tell(&mut self, facts: &Facts, shard: ShardId, args: ArgsBuf) {
        // The numbers of work begin at 1, so no work gets this reply. With 0, the request also
        // counts as routed by the oldest map, so the command must not depend on the slot map.
        let reply_to = ReplyTo::Coordinator { number: 0, request: CoordinatorRequest::Ignored };
        let write = Submission::single(WHOLE_SHARD, args, reply_to, facts.request_deadline());
        self.submit_own(shard, RequestKind::Write, write);
    }

    /// Cancels a watch in its shards.
    pub fn unwatch(&mut self, facts: &Facts, watch: &WatchChecks) {
        for (shard, check) in watch.iter() {
            self.tell(facts, *shard, commands::unwatch(facts.transaction_id(check.number)));
        }
    }

    /// Records that the last queued write is the pop of a blocked client that a leader has woken
    /// (P17). Returns that write's seq. The caller must have queued that write just before, since
    /// any other work would take a later number.
    pub fn note_attempt(&mut self, shard: ShardId) -> u64 {
        if let Some(queue) = self.queues.get_mut(shard) {
            queue.note_attempt();
        }
        self.last_seq
    }

    /// Handles a lost link to a node: the outcome of the requests sent there is unknown.
    pub fn on_peer_lost(&mut self, node: NodeId, now: Time) {
        for queue in self.queues.values_mut() {
            if queue.target().is_some_and(|(_, target)| target == node) {
                queue.set_target(None, now);
            }
        }
    }

    /// Whether the [`window`] admits commands of this many bytes. Short commands always pass.
    #[inline]
    pub fn admits(&self, bytes: usize) -> bool {
        bytes < LONG_BYTES || self.window.admits(bytes, &self.queues)
    }

    /// Whether a shard's queue has reached a limit, so that clients must wait.
    pub fn is_full(&self, facts: &Facts, shard: ShardId) -> bool {
        let commands_max = facts.options.max_pending_commands;
        let bytes_max = facts.options.max_pending_bytes;
        self.queues.get(shard).is_some_and(|queue| queue.is_full(commands_max, bytes_max))
    }

    /// Whether a shard's leader was out of reach at the last request.
    pub fn is_lost(&self, shard: ShardId) -> bool {
        self.queues.get(shard).is_some_and(RequestQueue::is_lost)
    }

    /// The owner of the pending write with this seq.
    pub fn owner_of_write(&self, shard: ShardId, seq: u64) -> Option<ReplyTo> {
        Some(self.pending(shard, RequestNumber::Write(seq))?.0)
    }

    /// The owner and the command of a pending request.
    pub fn pending(&self, shard: ShardId, request: RequestNumber) -> Option<(ReplyTo, Args<'_>)> {
        self.queues.get(shard)?.pending(request)
    }

    /// The time of the next request timeout or resend.
    pub fn deadline(&self) -> Time {
        self.queues.active().map(RequestQueue::deadline).min().unwrap_or(Time::NEVER)
    }

    /// The last number that a request or other work has taken.
    pub fn last_seq(&self) -> u64 {
        self.last_seq
    }

    /// Panics unless every queue with a pending request is active.
    pub fn check(&self) {
        self.queues.check();
    }
}

impl ClientQueue<'_> {
    /// Queues a request and counts it in `open`, the client's open requests in this shard.
    #[inline(always)]
    pub fn submit(&mut self, kind: RequestKind, submission: Submission, open: &mut OpenRequests) {
        self.queue.submit(kind, submission, open, self.last_seq);
    }

    /// Sends a client's open reads through the log, so that a write can follow at once. Returns
    /// false if that is too late; see [`RequestQueue::move_reads_to_log`].
    pub fn move_reads_to_log(&mut self, conn: ConnId, open: &mut OpenRequests) -> bool {
        self.queue.move_reads_to_log(conn, open, self.last_seq)
    }

    /// Whether the pending requests have reached a limit, so that clients must wait.
    #[inline]
    pub fn is_full(&self, commands_max: usize, bytes_max: usize) -> bool {
        self.queue.is_full(commands_max, bytes_max)
    }
}
