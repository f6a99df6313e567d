//! Atomic cross-shard reads, such as `MGET`, by optimistic validation (P16).
//!
//! Each shard serves its part together with a *mark* that says when those keys last changed. After
//! all shards have answered, the node fetches the marks again. If none has changed, all values were
//! current at the last reply of the first round. This takes no locks and writes nothing. If the
//! keys keep changing, the read falls back to a locking transaction.

use flotilla_kv::ArgsBuf;
use flotilla_kv::command::resolve;
use flotilla_raft::Time;
use flotilla_shard::{ShardId, slot_of};

use super::Waiting;
use crate::clients::Clients;
use crate::clients::callers::OpenRequests;
use crate::clients::gather::Gather;
use crate::clients::plan::Requests;
use crate::clients::refusals::is_refusal;
use crate::clients::requests::stream::{Ask, ReplyTo, Way};
use crate::context::Context;

/// The number of optimistic attempts before the keys are locked.
const ATTEMPTS_MAX: u32 = 3;
/// Part numbers from here on belong to marks, not to commands.
const FIRST_MARK: u32 = 1 << 30;

/// A read over several shards.
#[derive(Debug)]
pub(super) struct Reading {
    client: Waiting,
    gather: Gather,
    requests: Requests,
    marks: Vec<Mark>,
    /// The number of marks still unanswered in this round.
    missing: usize,
    /// Whether this is the validation round.
    is_checked: bool,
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
    told: Option<Vec<u8>>,
}

/// A request: shard, part number, slot and arguments.
type Asked = (ShardId, u32, u16, ArgsBuf);

impl Reading {
    fn about_marks(&self) -> impl Iterator<Item = Asked> {
        let marks = self.marks.iter().zip(FIRST_MARK..);
        marks.map(|(mark, part)| (mark.shard, part, mark.slot, mark.args.clone()))
    }
}

/// Builds one mark for each shard and database.
fn marks_of(requests: &Requests) -> Vec<Mark> {
    let mut marks: Vec<Mark> = Vec::new();
    for request in requests {
        let (shard, args) = (request.shard, request.args());
        let keys = resolve(args).ok().and_then(|spec| spec.keys(args).ok());
        for (_, key) in keys.into_iter().flatten() {
            let is_same = |mark: &&mut Mark| {
                (mark.shard, mark.args.as_args().database()) == (shard, args.database())
            };
            if let Some(mark) = marks.iter_mut().find(is_same) {
                mark.args.push(key);
                continue;
            }
            let mut about = ArgsBuf::from_slices(&[b"FLOTILLA", b"MARK", key]);
            about.set_database(args.database());
            marks.push(Mark { shard, slot: slot_of(key).0, args: about, told: None });
        }
    }
    marks
}

impl Clients {
    /// Begins a cross-shard read.
    pub(crate) fn begin_reading(
        &mut self,
        cx: &mut Context,
        client: Waiting,
        requests: Requests,
        gather: Gather,
    ) {
        let marks = marks_of(&requests);
        let deadline = cx.hold_until();
        let (missing, is_checked, attempts) = (0, false, 0);
        let reading =
            Reading { client, gather, requests, marks, missing, is_checked, attempts, deadline };
        self.read_anew(cx, reading);
    }

    /// Starts an attempt under a new number, since replies to earlier attempts may still arrive.
    fn read_anew(&mut self, cx: &mut Context, mut it: Reading) {
        it.attempts += 1;
        if it.attempts > ATTEMPTS_MAX {
            return self.begin_over_shards(cx, it.client, it.requests, &[], it.gather);
        }
        it.gather.begin_anew();
        (it.missing, it.is_checked) = (it.marks.len(), false);
        let requests = it.requests.iter().zip(0..);
        let asks = requests.map(|(request, part)| {
            (request.shard, part, request.slot, ArgsBuf::from(request.args()))
        });
        let mut asks: Vec<Asked> = asks.chain(it.about_marks()).collect();
        // Group the parts by shard, so that each shard serves them from one state.
        asks.sort_by_key(|(shard, ..)| *shard);
        self.last_seq += 1;
        let (number, deadline) = (self.last_seq, it.deadline);
        self.transactions.reading.insert(number, it);
        self.ask_reads(number, asks, deadline);
    }

    fn ask_reads(&mut self, number: u64, asks: Vec<Asked>, deadline: Time) {
        let shards: Vec<ShardId> = asks.iter().map(|(shard, ..)| *shard).collect();
        for (at, (shard, part, slot, args)) in asks.into_iter().enumerate() {
            let Some(stream) = self.streams.get_mut(shard) else { continue };
            let joined = shards.get(at + 1) == Some(&shard);
            let reply_to = ReplyTo::Transaction { number, shard, part };
            let ask = Ask { slot, joined, args, reply_to, deadline };
            stream.ask(Way::Read, ask, &mut OpenRequests::default(), &mut self.last_seq);
        }
    }

    /// Handles a shard's reply to a read or a mark query.
    pub(super) fn on_reader_reply(
        &mut self,
        cx: &mut Context,
        number: u64,
        part: u32,
        reply: &[u8],
    ) {
        let Some(it) = self.transactions.reading.get_mut(&number) else { return };
        if is_refusal(reply) {
            let client = it.client.clone();
            self.transactions.reading.remove(&number);
            return self.answer_waiting(cx, &client, &[], &[reply.to_vec()]);
        }
        let mut has_changed = false;
        match part.checked_sub(FIRST_MARK) {
            None => _ = it.gather.answer(part as usize, reply),
            Some(at) => {
                let told = &mut it.marks[at as usize].told;
                has_changed = it.is_checked && told.as_deref() != Some(reply);
                *told = Some(reply.to_vec());
                it.missing -= 1;
            }
        }
        if !has_changed && (it.missing > 0 || !it.gather.is_complete()) {
            return;
        }
        if !has_changed && !it.is_checked {
            (it.missing, it.is_checked) = (it.marks.len(), true);
            let (asks, deadline) = (it.about_marks().collect(), it.deadline);
            return self.ask_reads(number, asks, deadline);
        }
        let Some(it) = self.transactions.reading.remove(&number) else { return };
        if has_changed {
            return self.read_anew(cx, it);
        }
        self.answer_waiting(cx, &it.client, &[], &it.gather.answers());
    }
}
