//! Atomic reads over several shards, without locks or log entries (P16).
//!
//! Each shard serves its part together with a *mark* that says when those keys last changed. After
//! all parts, the node fetches the marks again. If none has changed, all values were current at the
//! last reply of the first round. If the keys keep changing, the read takes locks.

use flotilla_kv::command::entry_of;
use flotilla_kv::execute::lending::read_at_home;
use flotilla_kv::execute::read_batch;
use flotilla_kv::rare::{Branch, Limit};
use flotilla_shard::{Gate, ShardId};
use smallvec::SmallVec;

use super::loans::Loans;
use super::read_batches::{ReadBatches, may_batch};
use super::work::Class;
use super::{Commands, Coordinator, CoordinatorIo, KEYS_MOVED, Outgoing};
use crate::requests::{CoordinatorRequest, ReplyKind, RequestKind, ShardReply};

/// After this many attempts with changed keys, a read takes locks.
const ATTEMPTS_MAX: u32 = 3;

/// One attempt of a read.
#[derive(Debug)]
pub(super) struct ValidatedRead {
    commands: Commands,
    path: ReadPath,
    /// The marks of the first round.
    marks: Vec<SmallVec<[u8; 16]>>,
    /// The replies that this round still lacks.
    missing: usize,
    is_validating: bool,
}

/// The requests by which a read gets its parts.
#[derive(Debug)]
pub(super) enum ReadPath {
    /// Small parts share [read batches](super::read_batches) with other reads.
    Batched,
    /// Each shard answers its own parts, as for `MGET`.
    Parts(Box<Loans>),
    /// The home answers on lent values, as for `SINTER`.
    Home(Box<Loans>),
}

/// Whether a computation is a single read of declared keys, and has attempts left.
pub(super) fn is_optimistic(commands: &Commands) -> bool {
    let [request] = &commands.requests[..] else { return false };
    let is_read = entry_of(request.args())
        .is_some_and(|spec| !spec.is_write() && !spec.reads_pattern_keys(request.args()));
    // Only an entry can check a watch.
    is_read && commands.client.watch.is_empty() && has_attempts(commands)
}

fn has_attempts(commands: &Commands) -> bool {
    commands.failed_reads < Limit::ReadAttempts.of(ATTEMPTS_MAX, 1)
}

impl ValidatedRead {
    fn send_round(
        &mut self,
        io: &mut CoordinatorIo<'_>,
        read_batches: &mut ReadBatches,
        number: u64,
    ) {
        assert_eq!(self.missing, 0, "the marks are fetched again only after all parts");
        let Commands { requests, deadline, .. } = &self.commands;
        let (ReadPath::Parts(loans) | ReadPath::Home(loans)) = &self.path else {
            self.missing = requests.len();
            return read_batches.add(number, &self.commands, self.is_validating);
        };
        let mut reads: Vec<(ShardId, Outgoing)> = Vec::new();
        if let ReadPath::Home(_) = self.path {
            reads.extend(
                loans
                    .missing()
                    .into_iter()
                    .flat_map(|shard| loans.requests(shard).map(move |it| (shard, it))),
            );
        } else if !self.is_validating {
            reads.extend(requests.iter().zip(0..).map(|(it, part)| {
                (it.shard, (CoordinatorRequest::Read(part), it.slot, it.args().into()))
            }));
        }
        reads.extend(
            loans.lent().map(|(index, it)| (it.shard, it.mark(CoordinatorRequest::Mark(index)))),
        );
        // Each shard serves its parts and its marks from one state.
        reads.sort_by_key(|(shard, _)| *shard);
        self.missing = reads.len();
        let mut reads = reads.into_iter().peekable();
        while let Some(&(shard, _)) = reads.peek() {
            let own = std::iter::from_fn(|| Some(reads.next_if(|(of, _)| *of == shard)?.1));
            io.submit(RequestKind::Read, shard, number, own, *deadline);
        }
    }

    /// Returns false if the keys have changed since the first round.
    fn on_mark(&mut self, index: usize, mark: &[u8]) -> bool {
        if !self.is_validating {
            self.marks[index] = mark.into();
        }
        self.marks[index][..] == *mark
    }
}

impl Coordinator {
    /// Begins a read whose requests each have one shard.
    pub(crate) fn begin_read(&mut self, io: &mut CoordinatorIo<'_>, commands: Commands) {
        if !io.cx.has(Gate::SharedReads) || !may_batch(&commands.requests) {
            self.begin_read_alone(io, commands);
        } else if let Some(commands) = io.unless_outdated(commands) {
            self.attempt_read(io, commands, ReadPath::Batched);
        }
    }

    fn begin_read_alone(&mut self, io: &mut CoordinatorIo<'_>, commands: Commands) {
        let Some(commands) = io.unless_outdated(commands) else { return };
        let map = io.cx.map.as_ref().filter(|_| has_attempts(&commands));
        match map.map(|map| Loans::without_home(map, commands.declared_keys())) {
            Some(keys) => self.attempt_read(io, commands, ReadPath::Parts(keys.into())),
            None => self.begin(io, Commands { deadline: io.cx.request_deadline(), ..commands }),
        }
    }

    pub(super) fn attempt_read(
        &mut self,
        io: &mut CoordinatorIo<'_>,
        mut commands: Commands,
        path: ReadPath,
    ) {
        commands.reset();
        let count = match &path {
            ReadPath::Batched => commands.requests.len(),
            ReadPath::Parts(loans) | ReadPath::Home(loans) => loans.group_count(),
        };
        let (number, marks) = (io.requests.next_number(), vec![SmallVec::new(); count]);
        let mut read = ValidatedRead { commands, path, marks, missing: 0, is_validating: false };
        read.send_round(io, &mut self.read_batches, number);
        self.work.insert(number, read);
    }

    /// Handles a part, a lent value or a mark.
    pub(super) fn on_read_reply(
        &mut self,
        io: &mut CoordinatorIo<'_>,
        number: u64,
        request: CoordinatorRequest,
        reply: ShardReply<'_>,
    ) {
        let Some(mut read) = self.work.remove::<ValidatedRead>(number) else { return };
        match (request, &mut read.path) {
            _ if reply.kind == ReplyKind::Refused => return io.fail(read.commands, reply.bytes),
            (CoordinatorRequest::Read(part), _) => {
                _ = read.commands.gather.answer(part as usize, reply.bytes);
            }
            (CoordinatorRequest::Loan(index), ReadPath::Home(loans)) => {
                if let Err(why) =
                    loans.on_reply(index, reply.bytes, (&mut self.sizes, io.cx.last_now.time))
                {
                    return self.without_loan(io, read.commands, loans, &why, reply);
                }
            }
            (CoordinatorRequest::Mark(index), _) => {
                let has_changed = !read.on_mark(index as usize, reply.bytes);
                // The parts may never have been current at the same moment.
                if read.is_validating && Branch::ReadChanged.or(has_changed) {
                    read.commands.failed_reads += 1;
                    let again = if let ReadPath::Home(_) = read.path {
                        Self::begin_computation
                    } else {
                        Self::begin_read_alone
                    };
                    return again(self, io, read.commands);
                }
            }
            _ => {}
        }
        self.advance_read(io, number, read);
    }

    /// Hands out the parts of a read batch. A read whose part is skipped or has changed goes on
    /// alone.
    pub(super) fn on_read_batch_reply(
        &mut self,
        io: &mut CoordinatorIo<'_>,
        number: u64,
        reply: ShardReply<'_>,
    ) {
        let mut replies = reply.bytes;
        for (number, index) in self.read_batches.take_parts(reply.shard, number) {
            let part = read_batch::next_part(&mut replies);
            let Some(mut read) = self.work.remove::<ValidatedRead>(number) else { continue };
            let part = part.filter(|(mark, _)| read.on_mark(index, mark));
            if !Branch::SharedReadFails.or(part.is_none())
                && let Some((_, part)) = part
            {
                read.commands.gather.answer(index, part);
                self.advance_read(io, number, read);
            } else if reply.kind == ReplyKind::Refused
                && read.commands.deadline <= io.cx.last_now.time
            {
                io.fail(read.commands, reply.bytes);
            } else {
                self.begin_read_alone(io, read.commands);
            }
        }
    }

    /// Counts a reply, and ends the round with its last one.
    fn advance_read(&mut self, io: &mut CoordinatorIo<'_>, number: u64, mut read: ValidatedRead) {
        assert!(read.missing > 0, "each reply answers a request of this round");
        read.missing -= 1;
        match &read.path {
            _ if read.missing > 0 => {}
            // The home reads between the two rounds, so its keys need no marks.
            ReadPath::Home(loans) if !read.commands.gather.is_complete() => {
                let own = loans.at_home().next().expect("the home has a key");
                let args = read_at_home(
                    read.commands.requests[0].args(),
                    &loans.dump(|_| true),
                    own.keys(),
                );
                io.submit(
                    RequestKind::Read,
                    own.shard,
                    number,
                    [own.request(CoordinatorRequest::Read(0), args)],
                    read.commands.deadline,
                );
                read.missing = 1;
            }
            _ if !read.is_validating => {
                read.is_validating = true;
                read.send_round(io, &mut self.read_batches, number);
            }
            _ => {}
        }
        if read.missing > 0 {
            self.work.insert(number, read);
        } else {
            assert!(read.is_validating, "a read is answered only after its second round");
            assert!(read.commands.gather.is_complete(), "a read is answered with all its parts");
            let replies = read.commands.gather.answers();
            io.answer(read.commands, replies);
        }
    }

    /// Has all reads planned again, since their next rounds would go to the former owners.
    pub(crate) fn on_new_map(&mut self, io: &mut CoordinatorIo<'_>) {
        self.read_batches = ReadBatches::default();
        while let Some(&number) = self.work.numbers(Class::ValidatedRead).first() {
            let read: ValidatedRead = self.work.take(number);
            io.fail(read.commands, KEYS_MOVED);
        }
    }
}
