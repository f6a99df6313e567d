//! Lets the rounds of small [validated reads](super::validated_read) share their requests.
//!
//! In each pass, all parts for one shard travel as one [read batch], with a mark for each key.
//! Under load, they also wait for the shard's previous read batch.

use std::collections::BTreeMap;

use flotilla_kv::ArgsBuf;
use flotilla_kv::command::entry_of;
use flotilla_kv::execute::{compound, read_batch};
use flotilla_raft::Time;
use flotilla_shard::ShardId;

use super::{Commands, CoordinatorIo};
use crate::requests::{CoordinatorRequest, Request, RequestKind};

/// A read with a longer request goes alone. This also limits the length of a read batch.
const PART_BYTES_MAX: usize = 1 << 10;

/// The reads in their first attempt, and their read batches.
#[derive(Debug, Default)]
pub(super) struct ReadBatches {
    /// The unsent read batches, by the number of their shard.
    unsent: Vec<Vec<ReadBatch>>,
    /// The parts of each read batch that waits for its reply, by the read batch's shard and number.
    sent: BTreeMap<(ShardId, u64), Vec<Part>>,
    /// Whether an unsent read batch may have become ready since the last pass.
    is_due: bool,
}

#[derive(Debug)]
struct ReadBatch {
    /// The slot of the first key.
    slot: u16,
    args: ArgsBuf,
    parts: Vec<Part>,
    /// The earliest deadline of the reads.
    deadline: Time,
}

/// The number of a read, and the index of one of its requests.
type Part = (u64, usize);

impl ReadBatches {
    pub(super) fn is_due(&self) -> bool {
        self.is_due
    }

    /// Adds the parts of a read's next round to the read batches that are not sent yet.
    pub(super) fn add(
        &mut self,
        number: u64,
        Commands { requests, deadline, .. }: &Commands,
        is_validating: bool,
    ) {
        self.is_due = true;
        for (index, request) in requests.iter().enumerate() {
            let (args, slot, deadline) = (request.args(), request.slot, *deadline);
            let shard = request.shard.0 as usize;
            self.unsent.resize_with(self.unsent.len().max(shard + 1), Vec::new);
            let read_batches = &mut self.unsent[shard];
            let has_room = |it: &ReadBatch| {
                it.args.as_args().database() == args.database()
                    && it.parts.len() < read_batch::PARTS_MAX
            };
            let at = read_batches.iter().rposition(has_room).unwrap_or_else(|| {
                let (args, parts) = (read_batch::begin(args.database()), Vec::with_capacity(16));
                read_batches.push(ReadBatch { slot, args, parts, deadline });
                read_batches.len() - 1
            });
            let key = args.get(1).expect("the command's only key comes first");
            read_batch::add(&mut read_batches[at].args, key, (!is_validating).then_some(args));
            read_batches[at].parts.push((number, index));
            read_batches[at].deadline = read_batches[at].deadline.min(deadline);
        }
    }

    /// Sends the read batches that need not wait.
    pub(super) fn send(&mut self, io: &mut CoordinatorIo<'_>, open_reads: usize) {
        self.is_due = false;
        for (shard, read_batches) in
            (0..).map(ShardId).zip(&mut self.unsent).filter(|it| !it.1.is_empty())
        {
            let mut sent = self.sent.range((shard, 0)..=(shard, u64::MAX));
            if open_reads >= io.cx.options.busy_commands && sent.next().is_some() {
                continue;
            }
            for ReadBatch { slot, args, parts, deadline } in read_batches.drain(..) {
                let (number, read) = (io.requests.next_number(), CoordinatorRequest::ReadBatch);
                io.submit(RequestKind::Read, shard, number, [(read, slot, args)], deadline);
                self.sent.insert((shard, number), parts);
            }
        }
    }

    /// The parts of a read batch that has its reply.
    pub(super) fn take_parts(&mut self, shard: ShardId, number: u64) -> Vec<Part> {
        self.is_due = true;
        self.sent.remove(&(shard, number)).unwrap_or_default()
    }
}

pub(super) fn may_batch(requests: &[Request]) -> bool {
    let may_share = |request: &Request| {
        let args = request.args();
        args.bytes().len() <= PART_BYTES_MAX
            && entry_of(args).is_some_and(|spec| compound::key_of(spec, args).is_some())
    };
    requests.len() <= read_batch::PARTS_MAX && requests.iter().all(may_share)
}
