//! Atomic cross-shard reads, such as `MGET`, by optimistic validation (P16).
//!
//! Each shard serves its part together with a *mark* that says when those keys last changed. After
//! all shards have answered, the node fetches the marks again. If none has changed, all values were
//! current at the last reply of the first round. This takes no locks and writes nothing. If the
//! keys keep changing, the read falls back to a locking transaction.

use flotilla_kv::ArgsBuf;
use flotilla_kv::command::entry_of;
use flotilla_kv::rare::{Branch, Limit};
use flotilla_shard::{ShardId, slot_of};

use super::{Commands, Coordinator, CoordinatorIo, Outgoing};
use crate::requests::{
    CoordinatorRequest, ReplyKind, RequestKind, RequestList, ShardReply, commands,
};

/// The number of optimistic attempts before the keys are locked.
pub(super) const ATTEMPTS_MAX: u32 = 3;

/// A read over several shards.
#[derive(Debug)]
pub(super) struct OptimisticRead {
    commands: Commands,
    marks: Vec<Mark>,
    /// The number of marks still unanswered in this round.
    missing: usize,
    /// Whether this is the validation round.
    is_validating: bool,
    attempts: u32,
}

/// The last change of some keys in one shard.
#[derive(Debug)]
struct Mark {
    shard: ShardId,
    slot: u16,
    /// The `FLOTILLA MARK` command.
    args: ArgsBuf,
    /// The shard's reply.
    last_reply: Option<Vec<u8>>,
}

/// The state of a read after a reply.
enum ReadState {
    /// The round still lacks replies.
    Pending,
    /// The first round is complete.
    Read,
    /// A key has changed since the first round.
    Changed,
    /// The marks are unchanged, so the replies count.
    Validated,
}

impl OptimisticRead {
    /// Stores the reply to a command or a mark.
    fn on_reply(&mut self, request: CoordinatorRequest, reply: &[u8]) -> ReadState {
        if let CoordinatorRequest::Read(part) = request {
            self.commands.gather.answer(part as usize, reply);
        } else if let CoordinatorRequest::Mark(index) = request {
            let last_reply = &mut self.marks[index as usize].last_reply;
            if self.is_validating && Branch::ReadChanged.or(last_reply.as_deref() != Some(reply)) {
                return ReadState::Changed;
            }
            *last_reply = Some(reply.to_vec());
            self.missing -= 1;
        }
        if self.missing > 0 || !self.commands.gather.is_complete() {
            ReadState::Pending
        } else if self.is_validating {
            ReadState::Validated
        } else {
            ReadState::Read
        }
    }

    /// Sends the marks, and in the first round also the commands.
    fn send_round(&mut self, io: &mut CoordinatorIo<'_>, number: u64, is_validating: bool) {
        (self.missing, self.is_validating) = (self.marks.len(), is_validating);
        let marks = self.marks.iter().zip(0..).map(|(mark, index)| {
            (mark.shard, (CoordinatorRequest::Mark(index), mark.slot, mark.args.clone()))
        });
        let mut reads: Vec<(ShardId, Outgoing)> = Vec::new();
        if is_validating {
            reads.extend(marks);
        } else {
            let requests = self.commands.requests.iter().zip(0..).map(|(it, part)| {
                (it.shard, (CoordinatorRequest::Read(part), it.slot, it.args().into()))
            });
            reads.extend(requests.chain(marks));
            // Group the parts by shard, so that each shard serves them from one state.
            reads.sort_by_key(|(shard, _)| *shard);
        }
        let mut reads = reads.into_iter().peekable();
        while let Some(&(shard, _)) = reads.peek() {
            let own = std::iter::from_fn(|| Some(reads.next_if(|(of, _)| *of == shard)?.1));
            io.submit(RequestKind::Read, shard, number, own, self.commands.deadline);
        }
    }
}

/// Builds one mark for each shard and database.
fn marks_of(requests: &RequestList) -> Vec<Mark> {
    let mut marks: Vec<Mark> = Vec::new();
    for request in requests {
        let (shard, args) = (request.shard, request.args());
        let keys = entry_of(args).and_then(|spec| spec.keys(args).ok());
        for (_, key) in keys.into_iter().flatten() {
            let is_same = |mark: &&mut Mark| {
                (mark.shard, mark.args.as_args().database()) == (shard, args.database())
            };
            if let Some(mark) = marks.iter_mut().find(is_same) {
                mark.args.push(key);
                continue;
            }
            let about = commands::mark(args.database(), key);
            marks.push(Mark { shard, slot: slot_of(key).0, args: about, last_reply: None });
        }
    }
    marks
}

impl Coordinator {
    /// Begins a cross-shard read with requests of its own, which may wait for locks.
    pub(super) fn begin_read_alone(&mut self, io: &mut CoordinatorIo<'_>, commands: Commands) {
        let marks = marks_of(&commands.requests);
        let read =
            OptimisticRead { commands, marks, missing: 0, is_validating: false, attempts: 0 };
        self.attempt_read(io, read);
    }

    /// Starts an attempt under a new number, since replies to earlier attempts may still arrive.
    fn attempt_read(&mut self, io: &mut CoordinatorIo<'_>, mut read: OptimisticRead) {
        let Some(commands) = io.unless_outdated(read.commands) else { return };
        read = OptimisticRead { commands, attempts: read.attempts + 1, ..read };
        if read.attempts > Limit::ReadAttempts.of(ATTEMPTS_MAX, 1) {
            let deadline = io.cx.request_deadline();
            return self.begin(io, Commands { deadline, ..read.commands });
        }
        read.commands.gather.reset();
        let number = io.requests.next_number();
        read.send_round(io, number, false);
        self.reads.insert(number, read);
    }

    /// Handles a shard's reply to a command or a mark.
    pub(super) fn on_read_reply(
        &mut self,
        io: &mut CoordinatorIo<'_>,
        number: u64,
        request: CoordinatorRequest,
        reply: ShardReply<'_>,
    ) {
        let Some(read) = self.reads.get_mut(&number) else { return };
        if reply.kind == ReplyKind::Refused {
            return io.fail(self.reads.take(number).commands, reply.bytes);
        }
        match read.on_reply(request, reply.bytes) {
            ReadState::Pending => {}
            ReadState::Read => read.send_round(io, number, true),
            ReadState::Changed => {
                let read = self.reads.take(number);
                self.attempt_read(io, read);
            }
            ReadState::Validated => {
                let replies = read.commands.gather.answers();
                io.answer(self.reads.take(number).commands, replies);
            }
        }
    }
}
