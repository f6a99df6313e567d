//! Batches a cross-shard command with the pipelined commands behind it.
//!
//! Writes pipelined behind a cross-shard write join its transaction, and reads join a read, so a
//! pipeline of a hundred takes as long as one command. The batch runs atomically, which clients
//! cannot distinguish from serial execution.
//!
//! `cross_shard.rs` fills a batch from the commands that the client has already sent, and hands it
//! to the coordinator. The client has no other open command, and starts none until the batch has
//! its replies. Each command keeps its own reply.

use flotilla_kv::Args;
use flotilla_kv::command::{Flag, Merge, Route, Spec};
use flotilla_kv::rare::Limit;
use flotilla_node_base::event::ConnId;
use flotilla_node_base::facts::Facts;
use flotilla_node_coordinator::Commands;
use flotilla_node_coordinator::gather::{Gather, Member};
use flotilla_node_requests::{Request, RequestList};

use crate::connection::Client;

/// The most commands in a write batch.
const COMMANDS_MAX: usize = 128;
/// The most commands in a read batch, whose replies may be long.
const READS_MAX: usize = 16;
/// No command joins a batch whose requests have this many bytes.
const BYTES_MAX: usize = 64 << 10;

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
}

impl Batch {
    /// An empty batch, whose first command will be `spec`.
    pub fn new(spec: &Spec) -> Self {
        Self {
            requests: RequestList::new(),
            members: Vec::new(),
            places: Vec::new(),
            // A call of a script counts as the node's command, and may write.
            is_write: spec.is_write() || spec.is_of_node(),
            spans_shards: false,
            bytes: 0,
        }
    }

    /// Adds the client's current command, and reserves its reply slot. For any command but the
    /// first, the caller must have asked [`Self::has_room`] and [`Self::admits`].
    pub fn add(&mut self, client: &mut Client, requests: RequestList, merge: Option<Merge>) {
        self.places.push(client.defer_with_command());
        self.members.push(Member::Parts(requests.len(), merge));
        self.spans_shards |= requests.iter().any(|request| request.spans_shards);
        self.bytes += requests.iter().map(|request| request.args().bytes().len()).sum::<usize>();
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
        let commands_max = if self.is_write { COMMANDS_MAX } else { READS_MAX };
        !self.spans_shards
            && self.members.len() < Limit::BatchedCommands.of(commands_max, 2)
            && self.bytes < BYTES_MAX
    }

    /// Whether such a command may join. Reads do not join writes, because every replica would have
    /// to store their replies. A blocking command would not block in a transaction. A `SORT` with
    /// patterns reads keys that it does not name, which neither locks nor read versions would
    /// cover.
    pub(crate) fn admits(&self, spec: &Spec, args: Args<'_>) -> bool {
        spec.route == Route::Keyed
            && spec.is_write() == self.is_write
            && !spec.has(Flag::Blocking)
            && !spec.reads_pattern_keys(args)
    }

    /// Whether the coordinator must lock the batch's keys. Otherwise it first reads each shard
    /// without locks, and then checks that no key has changed.
    pub fn needs_locks(&self) -> bool {
        self.is_write || self.spans_shards
    }
}

/// Whether the requests span several shards.
pub(crate) fn are_cross_shard(requests: &[Request]) -> bool {
    let Some(first) = requests.first() else { return false };
    let is_other = |request: &Request| request.spans_shards || request.shard != first.shard;
    requests.iter().any(is_other)
}
