//! Batches the requests of small [validated reads](super::validated_read).
//!
//! An `MGET` of ten keys needs two rounds of requests to up to ten shards. So the node sends the
//! parts of all such reads for one shard as one [request](read_batch), whose reply has a mark for
//! each key. Under load, a batch also waits for the reply to the shard's previous batch, and grows
//! meanwhile.
//!
//! Invariant: a part joins only an unsent batch. So a shard serves a read's second round after the
//! whole first round, as validation requires.

use std::collections::BTreeMap;

use flotilla_kv::ArgsBuf;
use flotilla_kv::command::entry_of;
use flotilla_kv::execute::{compound, read_batch};
use flotilla_raft::Time;
use flotilla_shard::ShardId;

use super::{Commands, CoordinatorIo, Outgoing};
use crate::requests::{CoordinatorRequest, Request, RequestKind};

/// A read with a longer request goes alone. This also limits the length of a read batch.
const PART_BYTES_MAX: usize = 1 << 10;
/// A new batch has memory for this many parts.
const INITIAL_PARTS: usize = 16;

/// The batches that are not answered yet.
#[derive(Debug, Default)]
pub(super) struct ReadBatches {
    /// The unsent read batches, by the number of their shard.
    unsent: Vec<Vec<ReadBatch>>,
    /// The parts of each read batch that waits for its reply, by the read batch's shard and number.
    sent: BTreeMap<(ShardId, u64), Vec<BatchedPart>>,
    /// Whether an unsent read batch may have become ready since the last `send`.
    is_due: bool,
}

#[derive(Debug)]
struct ReadBatch {
    /// The slot of the first key.
    slot: u16,
    args: ArgsBuf,
    parts: Vec<BatchedPart>,
    /// The earliest deadline of the reads.
    deadline: Time,
}

impl ReadBatch {
    /// Begins an empty batch for the shard and the database of a request.
    fn new(first: &Request, deadline: Time) -> Self {
        let args = read_batch::begin(first.args().database());
        Self { slot: first.slot, args, parts: Vec::with_capacity(INITIAL_PARTS), deadline }
    }

    fn accepts(&self, database: u8) -> bool {
        self.args.as_args().database() == database && self.parts.len() < read_batch::PARTS_MAX
    }
}

/// One request of a read, as a member of a batch.
#[derive(Clone, Copy, Debug)]
pub(super) struct BatchedPart {
    /// The number of the read.
    pub(super) number: u64,
    /// The index of the request in that read.
    pub(super) index: usize,
}

impl ReadBatches {
    /// Adds the parts of a read's next round to the batches that are not sent yet.
    pub(super) fn add(&mut self, number: u64, commands: &Commands, is_validating: bool) {
        self.is_due = true;
        for (index, request) in commands.requests.iter().enumerate() {
            let args = request.args();
            let key = args.get(1).expect("the command's only key comes first");
            // The second round needs only the key's mark.
            let command = if is_validating { None } else { Some(args) };
            let batch = self.batch_for(request, commands.deadline);
            read_batch::add(&mut batch.args, key, command);
            batch.parts.push(BatchedPart { number, index });
            batch.deadline = batch.deadline.min(commands.deadline);
        }
    }

    /// The newest unsent batch that accepts a request, or else a new batch.
    fn batch_for(&mut self, request: &Request, deadline: Time) -> &mut ReadBatch {
        let shard = request.shard.0 as usize;
        if self.unsent.len() <= shard {
            self.unsent.resize_with(shard + 1, Vec::new);
        }
        let batches = &mut self.unsent[shard];
        let database = request.args().database();
        let at = batches.iter().rposition(|batch| batch.accepts(database)).unwrap_or_else(|| {
            batches.push(ReadBatch::new(request, deadline));
            batches.len() - 1
        });
        &mut batches[at]
    }

    /// Sends the batches that need not wait.
    pub(super) fn send(&mut self, io: &mut CoordinatorIo<'_>, open_reads: usize) {
        self.is_due = false;
        let is_busy = open_reads >= io.cx.options.busy_commands;
        for (shard, batches) in (0..).map(ShardId).zip(&mut self.unsent) {
            if batches.is_empty() {
                continue;
            }
            // Under load, fewer and larger requests are cheaper. The awaited reply sets `is_due`.
            if is_busy && self.sent.range((shard, 0)..=(shard, u64::MAX)).next().is_some() {
                continue;
            }
            for ReadBatch { slot, args, parts, deadline } in batches.drain(..) {
                let number = io.requests.next_number();
                let read = Outgoing { purpose: CoordinatorRequest::ReadBatch, slot, args };
                io.submit(RequestKind::Read, shard, number, [read], deadline);
                self.sent.insert((shard, number), parts);
            }
        }
    }

    /// The parts of a batch that has its reply.
    pub(super) fn take_parts(&mut self, shard: ShardId, number: u64) -> Vec<BatchedPart> {
        self.is_due = true;
        self.sent.remove(&(shard, number)).unwrap_or_default()
    }

    pub(super) fn is_due(&self) -> bool {
        self.is_due
    }
}

/// Whether a read's requests are few and short, and each has a single key for its mark.
pub(super) fn may_batch(requests: &[Request]) -> bool {
    let fits = |request: &Request| {
        let args = request.args();
        args.bytes().len() <= PART_BYTES_MAX
            && entry_of(args).is_some_and(|spec| compound::key_of(spec, args).is_some())
    };
    requests.len() <= read_batch::PARTS_MAX && requests.iter().all(fits)
}
