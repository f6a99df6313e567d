//! The first attempt of a cross-shard read, whose rounds share their requests with other reads.
//!
//! The rounds are those of an [optimistic read](super::optimistic_read), with a mark for each key.
//! In each pass, all parts for one shard travel as one [peek]. Under load, they also wait for the
//! shard's previous peek. A read depends only on its own parts: if one of them is skipped or has
//! changed, the read goes on alone.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use flotilla_kv::ArgsBuf;
use flotilla_kv::command::entry_of;
use flotilla_kv::execute::{pack, peek};
use flotilla_kv::rare::Branch;
use flotilla_raft::Time;
use flotilla_shard::{Gate, ShardId};

use super::{Commands, Coordinator, CoordinatorIo};
use crate::requests::shard_reply::KEYS_MOVED;
use crate::requests::{CoordinatorRequest, ReplyKind, Request, RequestKind, ShardReply};

/// A read with a longer request goes alone. This also limits the length of a peek.
const PART_BYTES_MAX: usize = 1 << 10;

/// The reads in their first attempt, and their peeks.
#[derive(Debug, Default)]
pub(super) struct SharedReads {
    reads: BTreeMap<u64, Box<SharedRead>>,
    /// The unsent peeks, by the number of their shard.
    unsent: Vec<Vec<Peek>>,
    /// The parts of each peek that waits for its reply, by the peek's shard and number.
    sent: BTreeMap<(ShardId, u64), Vec<Part>>,
    /// Whether an unsent peek may have become ready since the last pass.
    is_due: bool,
}

#[derive(Debug)]
struct SharedRead {
    commands: Commands,
    /// The mark of each request's key in the first round.
    marks: Vec<peek::Mark>,
    /// The number of parts still unanswered in this round.
    missing: usize,
    is_validating: bool,
}

#[derive(Debug)]
struct Peek {
    /// The slot of the first key.
    slot: u16,
    args: ArgsBuf,
    parts: Vec<Part>,
    /// The earliest deadline of the reads.
    deadline: Time,
}

/// The number of a read, and the index of one of its requests.
type Part = (u64, usize);

impl SharedReads {
    pub(super) fn is_due(&self) -> bool {
        self.is_due
    }

    /// Adds the parts of a read's next round to the peeks that are not sent yet.
    fn begin_round(&mut self, number: u64) {
        let Some(read) = self.reads.get_mut(&number) else { return };
        let Commands { requests, deadline, .. } = &read.commands;
        (read.missing, self.is_due) = (requests.len(), true);
        for (index, request) in requests.iter().enumerate() {
            let (args, slot, deadline) = (request.args(), request.slot, *deadline);
            let shard = request.shard.0 as usize;
            self.unsent.resize_with(self.unsent.len().max(shard + 1), Vec::new);
            let peeks = &mut self.unsent[shard];
            let has_room = |it: &Peek| {
                it.args.as_args().database() == args.database() && it.parts.len() < peek::PARTS_MAX
            };
            let at = peeks.iter().rposition(has_room).unwrap_or_else(|| {
                let (args, parts) = (peek::begin(args.database()), Vec::with_capacity(16));
                peeks.push(Peek { slot, args, parts, deadline });
                peeks.len() - 1
            });
            let key = args.get(1).expect("the command's only key comes first");
            peek::add(&mut peeks[at].args, key, (!read.is_validating).then_some(args));
            peeks[at].parts.push((number, index));
            peeks[at].deadline = peeks[at].deadline.min(deadline);
        }
    }

    /// Sends the peeks that need not wait.
    pub(super) fn send(&mut self, io: &mut CoordinatorIo<'_>) {
        self.is_due = false;
        for (shard, peeks) in (0..).map(ShardId).zip(&mut self.unsent).filter(|it| !it.1.is_empty())
        {
            let mut sent = self.sent.range((shard, 0)..=(shard, u64::MAX));
            if self.reads.len() >= io.cx.options.busy_commands && sent.next().is_some() {
                continue;
            }
            for Peek { slot, args, parts, deadline } in peeks.drain(..) {
                let (number, read) = (io.requests.next_number(), CoordinatorRequest::Peek);
                io.submit(RequestKind::Read, shard, number, [(read, slot, args)], deadline);
                self.sent.insert((shard, number), parts);
            }
        }
    }
}

impl SharedRead {
    /// Stores a part's mark and reply. Returns false if the key has changed since the first round.
    fn on_part(&mut self, index: usize, (mark, reply): (peek::Mark, &[u8])) -> bool {
        self.missing -= 1;
        if !self.is_validating {
            self.marks[index] = mark;
            self.commands.gather.answer(index, reply);
        }
        self.marks[index] == mark
    }
}

impl Coordinator {
    /// Begins a cross-shard read.
    pub(crate) fn begin_read(&mut self, io: &mut CoordinatorIo<'_>, commands: Commands) {
        let Some(commands) = io.unless_outdated(commands) else { return };
        let may_share = |request: &Request| {
            let args = request.args();
            args.bytes().len() <= PART_BYTES_MAX
                && entry_of(args).is_some_and(|spec| pack::key_of(spec, args).is_some())
        };
        let requests = &commands.requests;
        if !io.cx.has(Gate::SharedReads)
            || requests.len() > peek::PARTS_MAX
            || !requests.iter().all(may_share)
        {
            return self.begin_read_alone(io, commands);
        }
        let (number, marks) = (io.requests.next_number(), vec![[0; _]; requests.len()]);
        let read = SharedRead { commands, marks, missing: 0, is_validating: false };
        self.shared_reads.reads.insert(number, Box::new(read));
        self.shared_reads.begin_round(number);
    }

    /// Ends all shared reads, since the node has a new map and their peeks name no attempt.
    pub(crate) fn on_new_map(&mut self, io: &mut CoordinatorIo<'_>) {
        for read in std::mem::take(&mut self.shared_reads).reads.into_values() {
            io.fail(read.commands, KEYS_MOVED);
        }
    }

    /// Passes each part of a peek's reply to its read.
    pub(super) fn on_peek_reply(
        &mut self,
        io: &mut CoordinatorIo<'_>,
        number: u64,
        reply: ShardReply<'_>,
    ) {
        let mut replies = reply.bytes;
        let parts = self.shared_reads.sent.remove(&(reply.shard, number)).unwrap_or_default();
        self.shared_reads.is_due = true;
        for (number, index) in parts {
            let part = peek::next_part(&mut replies);
            let Entry::Occupied(mut entry) = self.shared_reads.reads.entry(number) else {
                continue;
            };
            let read = entry.get_mut();
            if Branch::SharedReadFails.or(!part.is_some_and(|part| read.on_part(index, part))) {
                let commands = entry.remove().commands;
                if reply.kind == ReplyKind::Refused && commands.deadline <= io.cx.last_now.time {
                    io.fail(commands, reply.bytes);
                } else {
                    self.begin_read_alone(io, commands);
                }
            } else if read.missing == 0 && read.is_validating {
                let replies = read.commands.gather.answers();
                io.answer(entry.remove().commands, replies);
            } else if read.missing == 0 {
                read.is_validating = true;
                self.shared_reads.begin_round(number);
            }
        }
    }
}
