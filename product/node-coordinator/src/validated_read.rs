//! Atomic reads over several shards, without locks or log entries (P16).
//!
//! This is optimistic concurrency control. Each shard serves its part together with a read version:
//! a number that changes whenever one of the keys does. After all parts, the node fetches the read
//! versions again. If none has changed, all values were current at the last reply of the first
//! round. If the keys keep changing, the read takes locks.
//!
//! A shard serves no read version of a key that an earlier transaction still locks. So a read can't
//! see the half of a transaction in its primary shard without the halves in its secondary shards.
//!
//! # One round
//!
//! The read version of a [batched](super::read_batches) part is a log
//! index: no later entry has changed the part's keys. Earlier replies, to any client, have told the
//! node an index that each shard had applied. If no read version exceeds that *known index*, the
//! read ends after its first round, and takes effect at the moment *t* at which it began:
//!
//! - The read sees no write that commits after *t*. Such an entry follows the known index, and so
//!   does a secondary shard's half, which is applied after the primary shard's commit.
//! - The read misses no write that has committed before *t*, since each leader confirms its read
//!   index after *t*. A secondary shard was prepared before *t*, and has its half or still has the
//!   lock.
//!
//! For example, the node knows the indexes 90 and 40 of two shards. The read versions 17 and 40 end
//! the read. The read versions 17 and 41 need the second round: entry 41 may follow a write to the
//! first shard that the read has missed.
//!
//! Invariants: a part and its read version come from one state of the shard; the second round
//! begins after the last reply of the first; the client gets values only if no read version exceeds
//! its known index, or if all read versions are equal in both rounds.
//!
//! A read over several shards that can't be split, such as `SINTER`, runs in its home, to which the
//! other shards lend their values (`loans.rs`). The code calls a read version a `mark`, after the
//! request that fetches it. A new slot map ends all reads.

use flotilla_kv::command::entry_of;
use flotilla_kv::execute::lending::read_at_home;
use flotilla_kv::execute::read_batch;
use flotilla_kv::rare::{Branch, Limit};
use flotilla_node_base::probe::{self, Step};
use flotilla_node_requests::shard_reply::KEYS_MOVED;
use flotilla_node_requests::{CoordinatorRequest, ReplyKind, RequestKind, ShardReply};
use flotilla_shard::ShardId;
use smallvec::SmallVec;

use super::loans::Loans;
use super::read_batches::{BatchedPart, ReadBatches, may_batch};
use super::work::Class;
use super::{Commands, Coordinator, CoordinatorEnv, Outgoing};

/// After this many attempts with changed keys, a read takes locks.
const ATTEMPTS_MAX: u32 = 3;

/// One attempt of a read.
#[derive(Debug)]
pub struct ValidatedRead {
    commands: Commands,
    path: ReadPath,
    /// The read versions of the first round, as opaque bytes: one for each request of a batched
    /// read, and otherwise one for each group of keys.
    versions: Vec<SmallVec<u8, 16>>,
    /// The replies that this round still lacks.
    missing: usize,
    /// Whether the second round has begun.
    is_validating: bool,
    /// The number of parts whose read version does not exceed the known index of their shard.
    stable_parts: usize,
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
    // The read versions would not cover the keys that a pattern of `SORT` finds.
    let is_read = entry_of(request.args())
        .is_some_and(|spec| !spec.is_write() && !spec.reads_unnamed_keys(request.args()));
    // Only an entry can check a watch.
    is_read && commands.client.watch.is_empty() && has_attempts(commands)
}

/// Whether a read may try once more without locks.
fn has_attempts(commands: &Commands) -> bool {
    commands.failed_reads < Limit::ReadAttempts.of(ATTEMPTS_MAX, 1)
}

impl ValidatedRead {
    /// Sends the requests of the first or the second round.
    fn send_round(&mut self, env: &mut CoordinatorEnv<'_>, batches: &mut ReadBatches, number: u64) {
        assert_eq!(self.missing, 0, "the marks are fetched again only after all parts");
        let (ReadPath::Parts(loans) | ReadPath::Home(loans)) = &self.path else {
            self.missing = self.commands.requests.len();
            return batches.add(number, &self.commands, self.is_validating);
        };
        let mut reads = if self.is_validating { Vec::new() } else { self.reads_of_values() };
        for (index, group) in loans.lent() {
            reads.push((group.shard, group.version_read(CoordinatorRequest::Mark(index))));
        }
        self.missing = reads.len();
        // A shard's requests are submitted together, so that values and read versions come from one
        // state.
        reads.sort_by_key(|(shard, _)| *shard);
        let mut reads = reads.into_iter().peekable();
        while let Some(&(shard, _)) = reads.peek() {
            let of_shard = std::iter::from_fn(|| reads.next_if(|(next, _)| *next == shard));
            let requests = of_shard.map(|(_, read)| read);
            env.submit(RequestKind::Read, shard, number, requests, self.commands.deadline);
        }
    }

    /// The first round's requests for the lent values, or for the replies to the parts.
    fn reads_of_values(&self) -> Vec<(ShardId, Outgoing)> {
        let mut reads = Vec::new();
        if let ReadPath::Home(loans) = &self.path {
            for shard in loans.missing() {
                reads.extend(loans.requests(shard).map(|read| (shard, read)));
            }
        } else {
            for (part, request) in (0..).zip(&self.commands.requests) {
                let read = Outgoing::copy_of(CoordinatorRequest::Read(part), request);
                reads.push((request.shard, read));
            }
        }
        reads
    }

    /// Stores a read version of the first round, or compares one of the second. Returns false if
    /// the keys have changed.
    fn on_read_version(&mut self, index: usize, mark: &[u8]) -> bool {
        if self.is_validating {
            return self.versions[index][..] == *mark;
        }
        self.versions[index] = mark.into();
        true
    }

    /// Whether the first round alone proves that all parts were current at one moment.
    fn is_stable(&self) -> bool {
        matches!(self.path, ReadPath::Batched) && self.stable_parts == self.commands.requests.len()
    }

    /// Shows a simulator the shards of a read that may end after one round.
    #[inline]
    fn show_begin(&self, number: u64) {
        let Some(probe) = probe::installed() else { return };
        if matches!(self.path, ReadPath::Batched) {
            for request in &self.commands.requests {
                probe(request.shard, Step::ReadBegan(number));
            }
        }
    }

    /// Shows a simulator the read versions of a read that ends after one round.
    #[inline]
    fn show_end(&self, number: u64) {
        let Some(probe) = probe::installed() else { return };
        if !self.is_validating {
            for (request, mark) in self.commands.requests.iter().zip(&self.versions) {
                probe(request.shard, Step::ReadUnvalidated(number, mark));
            }
        }
    }

    /// Counts a reply. After a round's last reply, sends the next requests, if there are any.
    fn advance(&mut self, env: &mut CoordinatorEnv<'_>, batches: &mut ReadBatches, number: u64) {
        assert!(self.missing > 0, "each reply answers a request of this round");
        self.missing -= 1;
        if self.missing > 0 {
            return;
        }
        if let ReadPath::Home(loans) = &self.path
            && !self.commands.gather.is_complete()
        {
            // The home reads between the two rounds, so its keys need no read versions.
            let group = loans.at_home().next().expect("the home has a key");
            let command = self.commands.requests[0].args();
            let args = read_at_home(command, &loans.dump_of_all(), group.keys());
            let read = group.request(CoordinatorRequest::Read(0), args);
            env.submit(RequestKind::Read, group.shard, number, [read], self.commands.deadline);
            self.missing = 1;
        } else if !self.is_validating && !self.is_stable() {
            self.is_validating = true;
            self.send_round(env, batches, number);
        }
    }
}

impl Coordinator {
    /// Begins a read whose requests each have one shard.
    pub fn begin_read(&mut self, env: &mut CoordinatorEnv<'_>, commands: Commands) {
        // After a move of keys, the requests may address the former owners.
        if commands.are_outdated(env.facts) {
            env.fail(commands, KEYS_MOVED);
        } else if may_batch(&commands.requests) {
            self.attempt_read(env, commands, ReadPath::Batched);
        } else {
            self.begin_read_alone(env, commands);
        }
    }

    /// Begins a read with requests of its own, which can wait for locks and for jobs.
    fn begin_read_alone(&mut self, env: &mut CoordinatorEnv<'_>, commands: Commands) {
        if commands.are_outdated(env.facts) {
            return env.fail(commands, KEYS_MOVED);
        }
        if let Some(map) = &env.facts.map
            && has_attempts(&commands)
        {
            let groups = Loans::without_home(map, commands.declared_keys());
            self.attempt_read(env, commands, ReadPath::Parts(groups.into()));
        } else {
            // Writers could starve the read, so the read becomes a transaction with a full timeout.
            self.begin(env, Commands { deadline: env.facts.request_deadline(), ..commands });
        }
    }

    /// Begins an attempt under a new number, so that late replies to the last one are ignored.
    pub(super) fn attempt_read(
        &mut self,
        env: &mut CoordinatorEnv<'_>,
        mut commands: Commands,
        path: ReadPath,
    ) {
        commands.reset();
        let version_count = match &path {
            ReadPath::Batched => commands.requests.len(),
            ReadPath::Parts(loans) | ReadPath::Home(loans) => loans.group_count(),
        };
        let versions = vec![SmallVec::new(); version_count];
        let number = env.requests.next_number();
        let mut read = ValidatedRead {
            commands,
            path,
            versions,
            missing: 0,
            is_validating: false,
            stable_parts: 0,
        };
        read.show_begin(number);
        read.send_round(env, &mut self.read_batches, number);
        self.work.insert(number, read);
    }

    /// Handles a part, a lent value or a read version.
    pub(super) fn on_read_reply(
        &mut self,
        env: &mut CoordinatorEnv<'_>,
        number: u64,
        request: CoordinatorRequest,
        reply: ShardReply<'_>,
    ) {
        let Some(read) = self.work.get_mut::<ValidatedRead>(number) else { return };
        // A refusal is no read version: two equal refusals must not pass the validation.
        if reply.kind == ReplyKind::Refused {
            return env.fail(self.end_read(number), reply.bytes);
        }
        match (request, &mut read.path) {
            (CoordinatorRequest::Read(part), _) => {
                read.commands.gather.answer(part as usize, reply.bytes);
            }
            (CoordinatorRequest::Loan(index), ReadPath::Home(loans)) => {
                let now = env.facts.last_now.time;
                if let Err(error) = loans.on_reply(index, reply.bytes, &mut self.sizes, now) {
                    let commands = self.end_read(number);
                    return self.on_loan_error(env, commands, error, reply);
                }
            }
            (CoordinatorRequest::Mark(index), _) => {
                let has_changed = !read.on_read_version(index as usize, reply.bytes);
                // The parts may never have been current at the same moment.
                if read.is_validating && Branch::ReadChanged.or(has_changed) {
                    return self.retry_read(env, number);
                }
            }
            _ => {}
        }
        self.advance_read(env, number);
    }

    /// Passes each part of a batch's reply to its read.
    pub(super) fn on_read_batch_reply(
        &mut self,
        env: &mut CoordinatorEnv<'_>,
        batch_number: u64,
        reply: ShardReply<'_>,
    ) {
        let mut replies = reply.bytes;
        let parts = self.read_batches.on_reply(reply.shard, batch_number, &mut replies);
        for BatchedPart { number, index, known_index } in parts {
            // The part of a read that has ended must be consumed too.
            let part = read_batch::next_part(&mut replies);
            let Some(read) = self.work.get_mut::<ValidatedRead>(number) else { continue };
            let valid_part = match &part {
                Some((mark, bytes)) if read.on_read_version(index, mark) => Some((*mark, *bytes)),
                // The key has changed, the shard has skipped the part, or the batch has failed.
                _ => None,
            };
            if !Branch::SharedReadFails.or(valid_part.is_none())
                && let Some((mark, bytes)) = valid_part
            {
                let is_stable =
                    known_index.is_some_and(|it| read_batch::is_unchanged_since(mark, it));
                read.stable_parts += usize::from(is_stable && !read.is_validating);
                // The gather keeps the first round's reply, and ignores the empty one of the
                // second.
                read.commands.gather.answer(index, bytes);
                self.advance_read(env, number);
                continue;
            }
            let commands = self.end_read(number);
            // A batch times out with its oldest read, and a younger read may still have time. Such
            // a read begins again with requests of its own, like one whose part was skipped or has
            // changed.
            if reply.kind == ReplyKind::Refused && commands.deadline <= env.facts.last_now.time {
                env.fail(commands, reply.bytes);
            } else {
                self.begin_read_alone(env, commands);
            }
        }
    }

    /// Counts a valid reply, and answers the client after the last one.
    fn advance_read(&mut self, env: &mut CoordinatorEnv<'_>, number: u64) {
        let Some(read) = self.work.get_mut::<ValidatedRead>(number) else { return };
        read.advance(env, &mut self.read_batches, number);
        if read.missing > 0 {
            return;
        }
        assert!(read.is_validating || read.is_stable(), "only a stable read ends after one round");
        assert!(read.commands.gather.is_complete(), "a read is answered with all its parts");
        read.show_end(number);
        let replies = read.commands.gather.answers();
        env.answer(self.end_read(number), replies);
    }

    /// Begins a read again whose keys have changed between the rounds.
    fn retry_read(&mut self, env: &mut CoordinatorEnv<'_>, number: u64) {
        let ValidatedRead { mut commands, path, .. } = self.work.take(number);
        commands.failed_reads += 1;
        match path {
            ReadPath::Home(_) => self.begin_computation(env, commands),
            ReadPath::Batched | ReadPath::Parts(_) => self.begin_read_alone(env, commands),
        }
    }

    /// Removes a read. The shards keep no state for a read, and need no decision.
    fn end_read(&mut self, number: u64) -> Commands {
        self.work.take::<ValidatedRead>(number).commands
    }

    /// Has all reads planned again, since their next rounds would go to the former owners.
    pub fn on_new_map(&mut self, env: &mut CoordinatorEnv<'_>) {
        self.read_batches = ReadBatches::default();
        while let Some(&number) = self.work.numbers(Class::ValidatedRead).first() {
            env.fail(self.end_read(number), KEYS_MOVED);
        }
    }
}
