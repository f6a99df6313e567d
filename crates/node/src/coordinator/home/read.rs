//! A read over several shards that can't be split, such as `SINTER`, without locks or log entries.
//!
//! The other shards lend their values with a mark. The home answers the read. If the marks are
//! still the same afterwards, all values were current at the home's read.

use flotilla_kv::command::entry_of;
use flotilla_kv::execute::lending::read_at_home;
use flotilla_kv::rare::{Branch, Limit};

use super::loans::Loans;
use crate::coordinator::optimistic_read::ATTEMPTS_MAX;
use crate::coordinator::{Commands, Coordinator, CoordinatorIo};
use crate::requests::{CoordinatorRequest, ReplyKind, RequestKind, ShardReply};

/// One attempt of a read.
#[derive(Debug)]
pub(in crate::coordinator) struct HomeRead {
    commands: Commands,
    loans: Loans,
    /// The marks of the first round, by the index of their keys.
    marks: Vec<(u32, Vec<u8>)>,
    /// The replies that this round still lacks.
    missing: usize,
}

/// Whether commands are a single read of declared keys, and have optimistic attempts left.
pub(in crate::coordinator) fn is_optimistic(commands: &Commands) -> bool {
    let [request] = &commands.requests[..] else { return false };
    let is_read = entry_of(request.args())
        .is_some_and(|spec| !spec.is_write() && !spec.reads_pattern_keys(request.args()));
    is_read
        && commands.client.watch.is_empty()
        && commands.home.failed_reads < Limit::ReadAttempts.of(ATTEMPTS_MAX, 1)
}

impl HomeRead {
    /// Asks for the marks, and in the first round also for the values.
    fn ask_lenders(&mut self, io: &mut CoordinatorIo<'_>, number: u64) {
        for (index, group) in self.loans.lent() {
            let mark = group.mark(CoordinatorRequest::HomeMark(index));
            let reads: Vec<_> = self.loans.requests(group.shard).chain([mark]).collect();
            self.missing += reads.len();
            io.submit(RequestKind::Read, group.shard, number, reads, self.commands.deadline);
        }
    }

    fn ask_home(&mut self, io: &mut CoordinatorIo<'_>, number: u64) {
        let Some(own) = self.loans.at_home().next() else { return };
        let parcels = self.loans.parcel(|_| true);
        let read = read_at_home(self.commands.requests[0].args(), &parcels, own.keys());
        let read = own.request(CoordinatorRequest::HomeRead, read);
        self.missing = 1;
        io.submit(RequestKind::Read, own.shard, number, [read], self.commands.deadline);
    }
}

impl Coordinator {
    /// Begins an attempt of a read with keys outside its home.
    pub(super) fn begin_home_read(
        &mut self,
        io: &mut CoordinatorIo<'_>,
        commands: Commands,
        loans: Loans,
    ) {
        let number = io.requests.next_number();
        let mut read = HomeRead { commands, loans, marks: Vec::new(), missing: 0 };
        read.ask_lenders(io, number);
        self.home_reads.insert(number, read);
    }

    /// Handles a reply to a request of a read.
    pub(in crate::coordinator) fn on_home_read_reply(
        &mut self,
        io: &mut CoordinatorIo<'_>,
        number: u64,
        request: CoordinatorRequest,
        reply: ShardReply<'_>,
    ) {
        let Some(read) = self.home_reads.get_mut(&number) else { return };
        if reply.kind == ReplyKind::Refused {
            return io.fail(self.home_reads.take(number).commands, reply.bytes);
        }
        let is_validating = read.commands.gather.is_complete();
        read.missing -= 1;
        match request {
            CoordinatorRequest::Loan(index) => {
                let sizes = (&mut self.sizes, io.cx.last_now.time);
                if let Err(why) = read.loans.on_reply(index, reply.bytes, sizes) {
                    let HomeRead { commands, loans, .. } = self.home_reads.take(number);
                    return self.without_loan(io, commands, &loans, &why, reply);
                }
            }
            CoordinatorRequest::HomeMark(index) if !is_validating => {
                read.marks.push((index, reply.bytes.to_vec()));
            }
            CoordinatorRequest::HomeMark(index) => {
                if Branch::HomeReadChanged
                    .or(!read.marks.iter().any(|(of, mark)| *of == index && mark == reply.bytes))
                {
                    let mut commands = self.home_reads.take(number).commands;
                    commands.home.failed_reads += 1;
                    return self.begin_computation(io, commands);
                }
            }
            _ => {
                read.commands.gather.answer(0, reply.bytes);
                return read.ask_lenders(io, number);
            }
        }
        if read.missing == 0 && is_validating {
            let replies = read.commands.gather.answers();
            io.answer(self.home_reads.take(number).commands, replies);
        } else if read.missing == 0 {
            read.ask_home(io, number);
        }
    }
}
