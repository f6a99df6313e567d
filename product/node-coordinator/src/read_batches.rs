//! Batches the requests of small [validated reads](super::validated_read).
//!
//! An `MGET` of ten keys has a part in each of up to ten shards. So the node sends the parts of all
//! such reads for one shard as one [request](read_batch), whose reply has each part's read version.
//! Under load, a batch also waits for the reply to the shard's previous batch, and grows meanwhile.
//!
//! Each reply also names the index that its shard has reached. The node remembers that known index
//! for the reads that begin later (`validated_read.rs`).
//!
//! Invariants:
//! - A part joins only an unsent batch. So a shard serves a round after the round has begun.
//! - All parts of a round take their known indexes at one moment, when the round begins.

use std::collections::BTreeMap;

use flotilla_kv::command::entry_of;
use flotilla_kv::execute::{compound, read_batch};
use flotilla_kv::{Args, ArgsBuf};
use flotilla_node_base::small_map::SmallMap;
use flotilla_node_requests::{CoordinatorRequest, Request, RequestKind};
use flotilla_raft::Time;
use flotilla_shard::ShardId;

use super::{Commands, CoordinatorEnv, Outgoing};

/// A read goes alone if a request has more bytes per key. This also limits the length of a batch.
const KEY_BYTES_MAX: usize = 1 << 10;
/// A new batch has memory for this many parts.
const INITIAL_PARTS: usize = 16;

/// The batches that are not answered yet.
#[derive(Debug, Default)]
pub(super) struct ReadBatches {
    /// The unsent read batches of each shard.
    unsent: SmallMap<ShardId, Vec<ReadBatch>>,
    /// The parts of the read batches that wait for their replies, by shard and number.
    sent: BTreeMap<(ShardId, u64), Vec<BatchedPart>>,
    /// The index in each shard's latest reply.
    known_indexes: SmallMap<ShardId, u64>,
    /// Whether an unsent read batch may have become ready since the last `send`.
    is_due: bool,
}

/// A batch that is not sent yet.
#[derive(Debug)]
struct ReadBatch {
    /// The slot of the first key.
    slot: u16,
    args: ArgsBuf,
    parts: Vec<BatchedPart>,
    /// The number of keys in all parts.
    keys: usize,
    /// The earliest deadline of the reads.
    deadline: Time,
}

impl ReadBatch {
    /// Begins an empty batch for the shard and the database of a request.
    fn new(first: &Request) -> Self {
        Self {
            slot: first.slot,
            args: read_batch::begin(first.args().database()),
            parts: Vec::with_capacity(INITIAL_PARTS),
            keys: 0,
            deadline: Time::NEVER,
        }
    }

    /// Whether a request of so many keys may join. A batch has one database.
    fn accepts(&self, request: &Request, keys: usize) -> bool {
        self.args.as_args().database() == request.args().database()
            && self.keys + keys <= read_batch::PARTS_MAX
    }
}

/// One request of a read, as a member of a batch.
#[derive(Clone, Copy, Debug)]
pub(super) struct BatchedPart {
    /// The number of the read.
    pub(super) number: u64,
    /// The index of the request in that read.
    pub(super) index: usize,
    /// An entry that the shard had applied before the round began.
    pub(super) known_index: Option<u64>,
}

impl ReadBatches {
    /// Adds the parts of the read `number` to the batches that are not sent yet. `is_validating`
    /// marks the read's second round.
    pub(super) fn add(&mut self, number: u64, commands: &Commands, is_validating: bool) {
        self.is_due = true;
        for (index, request) in commands.requests.iter().enumerate() {
            let args = request.args();
            let keys = keys_of(args).count();
            let known_index = self.known_indexes.get(&request.shard).copied();
            // The second round needs only the read version.
            let command = if is_validating { None } else { Some(args) };
            let batch = self.batch_for(request, keys);
            read_batch::add(&mut batch.args, keys_of(args), command);
            batch.keys += keys;
            batch.parts.push(BatchedPart { number, index, known_index });
            batch.deadline = batch.deadline.min(commands.deadline);
        }
    }

    /// The newest unsent batch that accepts a request of so many keys, or else a new batch.
    fn batch_for(&mut self, request: &Request, keys: usize) -> &mut ReadBatch {
        let batches = self.unsent.get_or_default(request.shard);
        let accepting = batches.iter().rposition(|it| it.accepts(request, keys));
        let at = accepting.unwrap_or_else(|| {
            batches.push(ReadBatch::new(request));
            batches.len() - 1
        });
        &mut batches[at]
    }

    /// Sends the batches that need not wait. `open_reads` counts the node's reads over several
    /// shards. From `busy_commands` of them on, the node is under load.
    pub(super) fn send(&mut self, env: &mut CoordinatorEnv<'_>, open_reads: usize) {
        self.is_due = false;
        let is_busy = open_reads >= env.facts.options.busy_commands;
        for (&shard, batches) in self.unsent.iter_mut() {
            if batches.is_empty() {
                continue;
            }
            // Under load, fewer and larger requests are cheaper. The awaited reply sets `is_due`.
            if is_busy && self.sent.range((shard, 0)..=(shard, u64::MAX)).next().is_some() {
                continue;
            }
            for ReadBatch { slot, args, parts, deadline, .. } in batches.drain(..) {
                let number = env.requests.next_number();
                let read = Outgoing { purpose: CoordinatorRequest::ReadBatch, slot, args };
                env.submit(RequestKind::Read, shard, number, [read], deadline);
                self.sent.insert((shard, number), parts);
            }
        }
    }

    /// Takes the shard's index off a batch's reply, and returns the parts that the rest answers.
    /// Returns no parts for a batch that a new slot map has dropped.
    pub(super) fn on_reply(
        &mut self,
        shard: ShardId,
        number: u64,
        reply: &mut &[u8],
    ) -> Vec<BatchedPart> {
        self.is_due = true;
        let Some(parts) = self.sent.remove(&(shard, number)) else { return Vec::new() };
        if let Some(index) = read_batch::take_index(reply) {
            self.known_indexes.insert(shard, index);
        }
        parts
    }

    pub(super) fn is_due(&self) -> bool {
        self.is_due
    }
}

/// Whether a read's requests are short, have few keys, and use only the keys that they name.
pub(super) fn may_batch(requests: &[Request]) -> bool {
    let mut all_keys = 0;
    for args in requests.iter().map(Request::args) {
        let Some(spec) = entry_of(args) else { return false };
        let keys = if spec.combine.is_some() {
            keys_of(args).count()
        } else {
            usize::from(compound::key_of(spec, args).is_some())
        };
        if keys == 0 || args.bytes().len() > keys * KEY_BYTES_MAX {
            return false;
        }
        all_keys += keys;
    }
    all_keys <= read_batch::PARTS_MAX
}

fn keys_of(args: Args<'_>) -> impl Iterator<Item = &[u8]> {
    let keys = entry_of(args).and_then(|spec| spec.keys(args).ok());
    keys.into_iter().flatten().map(|(_, key)| key)
}
