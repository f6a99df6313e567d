//! Batches pipelined commands for several shards, so that they keep their order without a wait at
//! each change of shard (P8).
//!
//! A batch begins with a command over several shards, or in a pipeline that changes shards. A batch
//! with a write is one transaction, and any other is one validated read. So a pipeline
//! of a hundred takes about as long as one command. The batch runs atomically, which clients cannot
//! distinguish from serial execution.
//!
//! `cross_shard.rs` fills a batch from the commands that the client has already sent, and hands it
//! to the coordinator. The client has no other open command, and starts none until the batch has
//! its replies. Each command keeps its own reply. If the batch fails as a whole, its commands start
//! again one by one.

use flotilla_kv::Args;
use flotilla_kv::command::{Family, Flag, Merge, Route, Spec};
use flotilla_kv::rare::Limit;
use flotilla_node_base::event::ConnId;
use flotilla_node_base::facts::Facts;
use flotilla_node_coordinator::Commands;
use flotilla_node_coordinator::gather::{Gather, Member};
use flotilla_node_requests::{Request, RequestList};
use flotilla_shard::slot_of;

use crate::connection::Client;
use crate::pubsub::PubSub;

/// The most commands in a batch that writes.
const COMMANDS_MAX: usize = 512;
/// The most commands in a batch that only reads, if the client's last replies were short.
const SHORT_READS_MAX: usize = 128;
/// The most reads in any other batch. Replies may be long, and replicas store those of a
/// transaction.
const READS_MAX: usize = 16;
/// No command joins a batch whose requests have this many bytes.
const BYTES_MAX: usize = 256 << 10;

/// A batch of one client's pipelined commands.
pub struct Batch {
    requests: RequestList,
    /// For each command, the number of its requests and the rule that merges their replies.
    members: Vec<Member>,
    /// For each command, its reply slot.
    places: Vec<u64>,
    is_write: bool,
    /// Whether the first command cannot be split by shard. No other command then joins.
    spans_shards: bool,
    /// The total length of the requests, bytes.
    bytes: usize,
    /// The number of reads.
    reads: usize,
    /// The most reads without a write, and the most beside one.
    reads_max: usize,
    logged_reads_max: usize,
    /// The slots of the commands that may wake a blocked client.
    pushed: Vec<u16>,
}

impl Batch {
    /// An empty batch, whose first command will be `spec`.
    pub fn new(client: &Client, spec: &Spec) -> Self {
        // A call of a script counts as the node's command, and may write.
        let is_write = spec.is_write() || spec.is_of_node();
        let has_short_replies = client.expects_short_replies();
        // A tracking client must get each reply in order with the leader's invalidations (P28).
        let may_log_reads = has_short_replies && client.tracker.is_none();
        Self {
            requests: RequestList::new(),
            members: Vec::new(),
            places: Vec::new(),
            is_write,
            spans_shards: false,
            bytes: 0,
            reads: 0,
            reads_max: if has_short_replies { SHORT_READS_MAX } else { READS_MAX },
            logged_reads_max: if may_log_reads { READS_MAX } else { 0 },
            pushed: Vec::new(),
        }
    }

    /// Adds the client's current command, and reserves its reply slot. For any command but the
    /// first, the caller must have asked [`Self::has_room`] and [`Self::admits`].
    pub fn add(
        &mut self,
        client: &mut Client,
        spec: &Spec,
        (requests, merge): (RequestList, Option<Merge>),
    ) {
        self.places.push(client.defer_with_command());
        self.members.push(Member::Parts(requests.len(), merge));
        self.spans_shards |= requests.iter().any(|request| request.spans_shards);
        self.bytes += requests.iter().map(|request| request.args().bytes().len()).sum::<usize>();
        self.is_write |= spec.is_write();
        if !spec.is_write() {
            self.reads += 1;
        } else if may_wake(spec) {
            self.pushed.extend(key_slots(spec, client.args()));
        }
        if self.requests.is_empty() {
            self.requests = requests;
        } else {
            self.requests.extend(requests);
        }
    }

    /// Turns the batch into work for the coordinator, and pauses the client's pipeline until the
    /// batch has its replies.
    #[expect(clippy::indexing_slicing, reason = "a batch begins with one command")]
    pub fn into_commands(self, facts: &Facts, client: &mut Client, conn: ConnId) -> Commands {
        let Self { mut requests, members, places, is_write, .. } = self;
        let positions = requests.iter_mut().map(|it| std::mem::take(&mut it.positions)).collect();
        let gather =
            Gather::of_batch(places[0], is_write, members, positions).allowing(facts.reply_max());
        Commands::new(facts, client.wait_for(conn, places, is_write), requests, gather)
    }

    /// Whether another command may join. The simulator may shrink a batch to two commands.
    pub(crate) fn has_room(&self) -> bool {
        !self.spans_shards
            && self.members.len() < Limit::BatchedCommands.of(COMMANDS_MAX, 2)
            && self.bytes < BYTES_MAX
    }

    /// Whether such a command may join, if it may be in a batch at all.
    pub(crate) fn admits(&self, spec: &Spec, args: Args<'_>) -> bool {
        // As in Redis, a blocked client gets a pushed element before the next command does (P17).
        let is_pushed = |slot| self.pushed.contains(&slot);
        if !self.pushed.is_empty() && spec.may_see_queue() && key_slots(spec, args).any(is_pushed) {
            return false;
        }
        match (self.is_write, spec.is_write()) {
            (true, true) => true,
            (true, false) => self.reads < self.logged_reads_max,
            (false, true) => self.reads <= self.logged_reads_max,
            (false, false) => self.reads < self.reads_max,
        }
    }

    /// Whether the commands are for several shards.
    pub(crate) fn changes_shards(&self) -> bool {
        are_cross_shard(&self.requests)
    }

    /// Whether the coordinator must lock the batch's keys. Otherwise it first reads each shard
    /// without locks, and then checks that no key has changed.
    pub fn needs_locks(&self) -> bool {
        self.is_write || self.spans_shards
    }
}

/// Whether a command may share a batch with other commands.
pub(crate) fn may_batch(facts: &Facts, pubsub: &PubSub, spec: &Spec, args: Args<'_>) -> bool {
    // Below level 6, the shards of a transaction publish their keyspace events in any order.
    if spec.is_write() && pubsub.wants_key_events() && !pubsub.is_ordered() {
        return false;
    }
    // A blocking command would not block in a transaction. A `SORT` with patterns reads keys that
    // it does not name, which neither locks nor read versions would cover.
    facts.data_shards.len() > 1
        && spec.route == Route::Keyed
        && spec.has_keys()
        && !spec.has(Flag::Blocking)
        && !spec.reads_unnamed_keys(args)
}

/// Whether a write may give data to a key on which a client is blocked.
fn may_wake(spec: &Spec) -> bool {
    match spec.family {
        Family::List | Family::SortedSet | Family::Stream => spec.may_feed_queue(),
        // `RESTORE`, and commands such as `RENAME`, but not `DEL` or `EXPIRE`.
        Family::Generic => {
            spec.has(Flag::DenyOom) || (!spec.has_one_key() && spec.combine.is_none())
        }
        _ => false,
    }
}

fn key_slots<'a>(spec: &'a Spec, args: Args<'a>) -> impl Iterator<Item = u16> {
    spec.keys(args).into_iter().flatten().map(|(_, key)| slot_of(key).0)
}

/// Whether the requests span several shards.
pub(crate) fn are_cross_shard(requests: &[Request]) -> bool {
    let Some(first) = requests.first() else { return false };
    let is_other = |request: &Request| request.spans_shards || request.shard != first.shard;
    requests.iter().any(is_other)
}
