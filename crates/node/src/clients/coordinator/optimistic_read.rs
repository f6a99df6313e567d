//! Atomic cross-shard reads, such as `MGET`, by optimistic validation (P16).
//!
//! Each shard serves its part together with a *mark* that says when those keys last changed. After
//! all shards have answered, the node fetches the marks again. If none has changed, all values were
//! current at the last reply of the first round. This takes no locks and writes nothing. If the
//! keys keep changing, the read falls back to a locking transaction.

use flotilla_kv::ArgsBuf;
use flotilla_kv::command::entry_of;
use flotilla_raft::Time;
use flotilla_shard::{ShardId, slot_of};

use super::WaitingClient;
use crate::clients::Clients;
use crate::clients::coordinator::gather::Gather;
use crate::clients::plan::RequestList;
use crate::clients::requests::queue::{RequestKind, Submission};
use crate::clients::requests::refusals::is_refusal;
use crate::clients::requests::{CoordinatorRequest, ReplyTo, commands};
use crate::context::Context;

/// The number of optimistic attempts before the keys are locked.
const ATTEMPTS_MAX: u32 = 3;

/// A read over several shards.
#[derive(Debug)]
pub(super) struct OptimisticRead {
    client: WaitingClient,
    gather: Gather,
    requests: RequestList,
    marks: Vec<Mark>,
    /// The number of marks still unanswered in this round.
    missing: usize,
    /// Whether this is the validation round.
    is_validating: bool,
    attempts: u32,
    deadline: Time,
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

/// A request: shard, purpose, slot and arguments.
type ShardRead = (ShardId, CoordinatorRequest, u16, ArgsBuf);

impl OptimisticRead {
    fn mark_requests(&self) -> impl Iterator<Item = ShardRead> {
        let marks = self.marks.iter().zip((0..).map(CoordinatorRequest::Mark));
        marks.map(|(mark, part)| (mark.shard, part, mark.slot, mark.args.clone()))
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

impl Clients {
    /// Begins a cross-shard read.
    pub(crate) fn begin_optimistic_read(
        &mut self,
        cx: &mut Context,
        client: WaitingClient,
        requests: RequestList,
        gather: Gather,
    ) {
        let marks = marks_of(&requests);
        let deadline = cx.request_deadline();
        let (missing, is_validating, attempts) = (0, false, 0);
        let optimistic_read = OptimisticRead {
            client,
            gather,
            requests,
            marks,
            missing,
            is_validating,
            attempts,
            deadline,
        };
        self.start_read_attempt(cx, optimistic_read);
    }

    /// Starts an attempt under a new number, since replies to earlier attempts may still arrive.
    fn start_read_attempt(&mut self, cx: &mut Context, mut read: OptimisticRead) {
        read.attempts += 1;
        if read.attempts > ATTEMPTS_MAX {
            return self.begin_cross_shard(cx, read.client, read.requests, &[], read.gather);
        }
        read.gather.reset();
        (read.missing, read.is_validating) = (read.marks.len(), false);
        let requests = read.requests.iter().zip((0..).map(CoordinatorRequest::Read));
        let reads = requests.map(|(request, part)| {
            (request.shard, part, request.slot, ArgsBuf::from(request.args()))
        });
        let mut reads: Vec<ShardRead> = reads.chain(read.mark_requests()).collect();
        // Group the parts by shard, so that each shard serves them from one state.
        reads.sort_by_key(|(shard, ..)| *shard);
        let (number, deadline) = (self.requests.next_number(), read.deadline);
        self.transactions.optimistic_read.insert(number, read);
        self.submit_reads(number, reads, deadline);
    }

    fn submit_reads(&mut self, number: u64, reads: Vec<ShardRead>, deadline: Time) {
        let shards: Vec<ShardId> = reads.iter().map(|(shard, ..)| *shard).collect();
        for (at, (shard, request, slot, args)) in reads.into_iter().enumerate() {
            let joined = shards.get(at + 1) == Some(&shard);
            let reply_to = ReplyTo::Coordinator { number, request };
            let submission = Submission { slot, joined, args, reply_to, deadline };
            self.requests.submit_own(shard, RequestKind::Read, submission);
        }
    }

    /// Handles a shard's reply to a read or a mark query.
    pub(super) fn on_read_reply(
        &mut self,
        cx: &mut Context,
        number: u64,
        request: CoordinatorRequest,
        reply: &[u8],
    ) {
        let Some(read) = self.transactions.optimistic_read.get_mut(&number) else { return };
        if is_refusal(reply) {
            let client = read.client.clone();
            self.transactions.optimistic_read.remove(&number);
            return self.answer_waiting(cx, &client, &[], &[reply.to_vec()]);
        }
        let mut has_changed = false;
        match request {
            CoordinatorRequest::Read(part) => _ = read.gather.answer(part as usize, reply),
            CoordinatorRequest::Mark(at) => {
                let last_reply = &mut read.marks[at as usize].last_reply;
                has_changed = read.is_validating && last_reply.as_deref() != Some(reply);
                *last_reply = Some(reply.to_vec());
                read.missing -= 1;
            }
            _ => {}
        }
        if !has_changed && (read.missing > 0 || !read.gather.is_complete()) {
            return;
        }
        if !has_changed && !read.is_validating {
            (read.missing, read.is_validating) = (read.marks.len(), true);
            let (reads, deadline) = (read.mark_requests().collect(), read.deadline);
            return self.submit_reads(number, reads, deadline);
        }
        let Some(read) = self.transactions.optimistic_read.remove(&number) else { return };
        if has_changed {
            return self.start_read_attempt(cx, read);
        }
        self.answer_waiting(cx, &read.client, &[], &read.gather.answers());
    }
}
