//! Scatter/gather: collects and combines the partial replies of a command over several slots or
//! shards.
//!
//! A *part* is one request to one shard. The replies arrive in any order, and only the first reply
//! to a part counts. The combined reply never invites a retry of a write that some shard may have
//! applied.
//!
//! A [`Gather`] serves one command, one transaction, or a batch of pipelined commands. The clients
//! use it for parts in one shard and for reads of all keys, and the coordinator for its attempts. A
//! *refusal* is an error after which a part was certainly not applied.

use std::ops::Range;

use flotilla_kv::command::{Combine, Merge, PartReply, is_null};
use flotilla_kv::execute::{
    COPY_WORK_PER_BYTE, MAX_REPLY_BYTES, NEEDS_MEMORY, OUT_OF_MEMORY, charge, compound,
    read_reply_error, reply_too_long,
};
use flotilla_node_base::id_map::IdHashMap;
use flotilla_node_requests::errors::{ABORTED, PARTLY_APPLIED};
use flotilla_node_requests::shard_reply::{
    ErrorCode, KEYS_MOVED, error_text, is_error, is_refusal, is_uncertain,
};
use flotilla_resp::encode;

/// The replies to a batch of reads may be as long as those of this many single commands.
const FULL_REPLIES_MAX: usize = 4;
/// The header of an array is at most this long.
const ARRAY_HEADER_BYTES_MAX: usize = 23;
/// The first size of the buffer for replies, which suffices for a few writes.
const REPLIES_BYTES_MIN: usize = 32;

/// A command that waits for the replies of its parts.
#[derive(Debug)]
pub struct Gather {
    /// The command's position among its client's replies.
    pub place: u64,
    /// Whether the command writes.
    is_write: bool,
    /// Whether the command is `WATCH`, whose parts change no data.
    is_watch: bool,
    kind: GatherKind,
    parts: Vec<GatheredPart>,
    /// The number of parts without a reply.
    missing: usize,
    /// The replies so far, in the order of their arrival; empty once they are too long to send. The
    /// parts' ranges then point past the end, so each reader checks `is_too_long` first.
    replies: Vec<u8>,
    /// Whether any of them is an error.
    has_error: bool,
    /// Bytes of the replies so far.
    bytes: usize,
    /// The longest reply to a read by the node's free memory, if the command knows that.
    bytes_max: Option<usize>,
}

/// The clients' commands whose parts wait for replies, by the id in [`ReplyTo::Part`].
///
/// [`ReplyTo::Part`]: flotilla_node_requests::ReplyTo::Part
#[derive(Debug, Default)]
pub struct Gathers {
    all: IdHashMap<u64, Box<Gather>>,
    last_id: u64,
}

impl Gathers {
    /// Adds a command, and returns its id.
    pub fn insert(&mut self, gather: Gather) -> u64 {
        self.last_id += 1;
        self.all.insert(self.last_id, Box::new(gather));
        self.last_id
    }

    /// Stores the reply of one part. Removes and returns the command once no reply is missing.
    pub fn on_reply(&mut self, id: u64, part: usize, reply: &[u8]) -> Option<Box<Gather>> {
        let is_complete = self.all.get_mut(&id)?.answer(part, reply);
        if is_complete { self.all.remove(&id) } else { None }
    }
}

/// The kind of request that the parts belong to.
#[derive(Debug)]
enum GatherKind {
    /// One command.
    Command(Merge),
    /// All commands of a transaction, in their order.
    Transaction {
        /// Whether the first part is a check that decides if the transaction runs.
        has_check: bool,
        members: Vec<Member>,
    },
    /// A transaction without a check, of which each command is one part.
    PlainTransaction,
    /// A batch of pipelined commands, each with its own reply.
    Batch(Vec<Member>),
}

/// A command of a transaction.
#[derive(Debug)]
pub enum Member {
    /// The command already has its reply.
    Answered(Vec<u8>),
    /// The command consists of this many consecutive parts, with the rule to combine their replies,
    /// if any.
    Parts(usize, Option<Merge>),
    /// Several commands in this many consecutive parts. Each part is a compound command. The list
    /// names each command's part, in the client's order.
    Compounds(usize, Vec<u16>),
}

impl Member {
    fn part_count(&self) -> usize {
        match self {
            Self::Answered(_) => 0,
            Self::Parts(count, _) | Self::Compounds(count, _) => *count,
        }
    }

    /// The length of the reply that the command already has; 0 if the command has parts.
    fn answered_bytes(&self) -> usize {
        if let Self::Answered(reply) = self { reply.len() } else { 0 }
    }

    /// Appends the command's reply, given the replies of its own parts.
    fn write_reply(&self, own: &[PartReply<'_>], out: &mut Vec<u8>) {
        match self {
            Self::Answered(reply) => out.extend_from_slice(reply),
            Self::Compounds(_, order) => {
                let mut compounds: Vec<&[u8]> = own.iter().map(|part| part.reply).collect();
                for part in order {
                    out.extend_from_slice(compound::next_reply(&mut compounds[usize::from(*part)]));
                }
            }
            Self::Parts(_, Some(combine)) => combine.replies(own, out),
            Self::Parts(_, None) => own.iter().for_each(|part| out.extend_from_slice(part.reply)),
        }
    }
}

#[derive(Debug)]
struct GatheredPart {
    /// The position of the part's reply in `replies`, once that has arrived.
    reply: Option<Range<usize>>,
    /// The positions of the part's keys in the whole command.
    positions: Vec<u32>,
}

impl Gather {
    /// Starts gathering one command. `positions` lists, for each part, the positions of its keys in
    /// the whole command (empty if the order of keys does not matter).
    pub fn new(place: u64, is_write: bool, combine: Merge, positions: Vec<Vec<u32>>) -> Self {
        Self::of(place, is_write, GatherKind::Command(combine), positions)
    }

    /// Like `new`, for the commands of a transaction.
    pub fn of_transaction(
        place: u64,
        is_write: bool,
        members: Vec<Member>,
        positions: Vec<Vec<u32>>,
    ) -> Self {
        Self::of(place, is_write, GatherKind::Transaction { has_check: false, members }, positions)
    }

    /// Starts gathering a transaction of `count` commands, each of which is one part.
    pub fn of_plain_transaction(place: u64, is_write: bool, count: usize) -> Self {
        Self::of(
            place,
            is_write,
            GatherKind::PlainTransaction,
            std::iter::repeat_n(Vec::new(), count),
        )
    }

    /// Makes a transaction's first part a check that decides if the other parts run.
    pub fn with_leading_check(mut self) -> Self {
        if let GatherKind::Transaction { has_check, .. } = &mut self.kind {
            *has_check = true;
        }
        self
    }

    /// Like `new`, for a batch of commands with one reply each.
    pub fn of_batch(
        place: u64,
        is_write: bool,
        members: Vec<Member>,
        positions: Vec<Vec<u32>>,
    ) -> Self {
        Self::of(place, is_write, GatherKind::Batch(members), positions)
    }

    /// Like `new`, for a command that is one request.
    pub fn of_request(place: u64, is_write: bool) -> Self {
        Self::of_batch(place, is_write, vec![Member::Parts(1, None)], vec![Vec::new()])
    }

    /// Collects the replies to the parts of a `WATCH`.
    pub fn of_watch(place: u64, positions: Vec<Vec<u32>>) -> Self {
        Self { is_watch: true, ..Self::new(place, true, Merge::Combine(Combine::AllOk), positions) }
    }

    fn of(
        place: u64,
        is_write: bool,
        kind: GatherKind,
        positions: impl IntoIterator<Item = Vec<u32>>,
    ) -> Self {
        let part = |positions| GatheredPart { reply: None, positions };
        let parts: Vec<_> = positions.into_iter().map(part).collect();
        let missing = parts.len();
        Self {
            place,
            is_write,
            is_watch: false,
            kind,
            parts,
            missing,
            replies: Vec::with_capacity(REPLIES_BYTES_MIN),
            has_error: false,
            bytes: 0,
            bytes_max: None,
        }
    }

    /// Limits the reply to a read by the node's free memory.
    pub fn allowing(self, bytes_max: usize) -> Self {
        Self { bytes_max: Some(bytes_max), ..self }
    }

    /// Expects `count` replies, to be joined by `combine`, in place of the reply to the only
    /// request.
    ///
    /// The gather must be of a transaction or a batch, with exactly one part. All replies so far
    /// are discarded.
    pub(crate) fn split_only_request(&mut self, count: usize, combine: Merge) {
        if let GatherKind::Transaction { members, .. } | GatherKind::Batch(members) = &mut self.kind
        {
            let asked = members.iter_mut().find(|member| matches!(member, Member::Parts(1.., _)));
            *asked.expect("one command owns the request") = Member::Parts(count, Some(combine));
        }
        self.parts.resize_with(count, || GatheredPart { reply: None, positions: Vec::new() });
        self.reset();
    }

    /// Discards all replies before a retry.
    pub fn reset(&mut self) {
        for part in &mut self.parts {
            part.reply = None;
        }
        self.replies.clear();
        self.missing = self.parts.len();
        self.has_error = false;
        self.bytes = 0;
    }

    /// Whether the first part is a check that decides if the other parts run.
    pub fn begins_with_check(&self) -> bool {
        matches!(self.kind, GatherKind::Transaction { has_check: true, .. })
    }

    /// Removes that leading check, if present. The count of missing replies is right again only
    /// after [`Gather::reset`], with which each attempt begins.
    pub fn remove_leading_check(&mut self) {
        if let GatherKind::Transaction { has_check, .. } = &mut self.kind
            && std::mem::take(has_check)
        {
            self.parts.remove(0);
        }
    }

    /// The number of parts.
    pub(crate) fn len(&self) -> usize {
        self.parts.len()
    }

    /// Whether all parts have their replies.
    pub(crate) fn is_complete(&self) -> bool {
        self.missing == 0
    }

    /// Whether the reply of the only part is null.
    pub(crate) fn is_null(&self) -> bool {
        matches!(&self.parts[..], [part] if self.reply_of(part).is_some_and(is_null))
    }

    /// Stores the reply of one part, unless that part has one. Returns true if no reply is missing
    /// any more.
    pub fn answer(&mut self, part: usize, reply: &[u8]) -> bool {
        // A computation stores its own reply first, and the replies to its writes must not replace
        // it.
        if self.parts[part].reply.is_some() {
            return self.missing == 0;
        }
        self.missing -= 1;
        self.has_error |= is_error(reply);
        self.parts[part].reply = Some(self.bytes..self.bytes + reply.len());
        self.bytes += reply.len();
        if self.is_too_long() {
            // The client will get an error, so the memory is freed at once.
            self.replies = Vec::new();
        } else {
            charge(reply.len() as u64 * COPY_WORK_PER_BYTE);
            self.replies.extend_from_slice(reply);
        }
        self.missing == 0
    }

    fn reply_of(&self, part: &GatheredPart) -> Option<&[u8]> {
        self.replies.get(part.reply.clone()?)
    }

    /// Whether a read's replies exceed the reply limit. Replies to writes are short.
    fn is_too_long(&self) -> bool {
        let bytes_max = self.bytes_max.unwrap_or(MAX_REPLY_BYTES);
        // Each command of a batch may have a long reply.
        let of_batch = match &self.kind {
            GatherKind::Batch(members) => {
                members.len().min(FULL_REPLIES_MAX) * bytes_max.min(MAX_REPLY_BYTES)
            }
            _ => 0,
        };
        !self.is_write && self.bytes > bytes_max.max(of_batch)
    }

    /// The error for replies that are too long.
    fn length_error(&self) -> Vec<u8> {
        self.bytes_max.map_or_else(|| reply_too_long(MAX_REPLY_BYTES), read_reply_error)
    }

    /// The replies that have arrived, each with the positions of its keys.
    fn answered(&self) -> Vec<PartReply<'_>> {
        let parts = self.parts.iter();
        let answered = parts.filter_map(|part| Some((self.reply_of(part)?, &part.positions)));
        let mut all = Vec::with_capacity(self.parts.len());
        all.extend(answered.map(|(reply, positions)| PartReply { reply, positions }));
        all
    }

    /// The combined replies: one per command for a batch, otherwise a single reply. A batch whose
    /// replies are too long has one error, which answers all its commands. All parts must have
    /// their replies.
    pub fn answers(&self) -> Vec<Vec<u8>> {
        let GatherKind::Batch(members) = &self.kind else { return vec![self.combined()] };
        if self.is_too_long() {
            return vec![self.length_error()];
        }
        let mut answers = Vec::new();
        for (member, own) in with_parts(members, &self.answered()) {
            let mut reply = Vec::new();
            member.write_reply(own, &mut reply);
            answers.push(reply);
        }
        answers
    }

    /// The combined reply, once all parts have theirs. An error in any part of a single command
    /// becomes the reply. `UNCERTAIN` takes precedence over other errors, because the client cannot
    /// safely retry it.
    pub fn combined(&self) -> Vec<u8> {
        let mut out = Vec::new();
        self.write_combined(&mut out);
        out
    }

    /// Appends the reply of [`Self::combined`].
    pub fn write_combined(&self, out: &mut Vec<u8>) {
        if self.is_too_long() {
            return out.append(&mut self.length_error());
        }
        if self.has_error
            && let Some(error) = self.error_of_all()
        {
            return out.extend_from_slice(error);
        }
        match &self.kind {
            GatherKind::Batch(members) => answer_each(members, &self.answered(), out),
            GatherKind::Command(combine) => combine.replies(&self.answered(), out),
            GatherKind::Transaction { has_check, members } => {
                let parts = self.answered();
                if !self.refuses_transaction(out) {
                    answer_members(*has_check, members, &parts, out);
                }
            }
            GatherKind::PlainTransaction => {
                if !self.refuses_transaction(out) {
                    out.reserve(ARRAY_HEADER_BYTES_MAX + self.bytes);
                    encode::array_header(out, self.parts.len());
                    self.replies().for_each(|reply| out.extend_from_slice(reply));
                }
            }
        }
    }

    /// The replies that have arrived, in the order of the parts.
    fn replies(&self) -> impl Iterator<Item = &[u8]> {
        self.parts.iter().filter_map(|part| self.reply_of(part))
    }

    /// The error that replaces the whole reply, whatever the kind of request.
    #[cold]
    fn error_of_all(&self) -> Option<&[u8]> {
        if let Some(uncertain) = self.replies().find(|reply| is_uncertain(reply)) {
            return Some(uncertain);
        }
        // The node plans the command again by the new slot map (P14).
        if self.replies().any(|reply| reply == KEYS_MOVED) {
            return Some(KEYS_MOVED);
        }
        // After a retryable error the client would apply the successful parts twice.
        if self.is_write && self.replies().any(is_refusal) && !self.replies().all(is_refusal) {
            // A `WATCH` changes no data, so its client may learn that a script is in the way.
            let is_busy = |reply: &&[u8]| ErrorCode::of(reply) == Some(ErrorCode::BusyScript);
            let busy = self.replies().find(is_busy).filter(|_| self.is_watch);
            return Some(busy.unwrap_or(PARTLY_APPLIED));
        }
        None
    }

    /// Appends the error of a transaction that has not run, and returns whether there is one. All
    /// parts share one entry or one read, so if one part was rejected, all were.
    fn refuses_transaction(&self, out: &mut Vec<u8>) -> bool {
        if !self.has_error {
            return false;
        }
        if let Some(refusal) = self.replies().find(|reply| is_refusal(reply)) {
            out.extend_from_slice(refusal);
            return true;
        }
        // A shard has refused the whole transaction for its memory (P35, P41).
        let is_out_of_memory = |reply: &[u8]| {
            let texts = [OUT_OF_MEMORY, NEEDS_MEMORY].map(str::as_bytes);
            is_error(reply) && texts.contains(&error_text(reply).trim_ascii_end())
        };
        let Some(first) = self.replies().next().filter(|_| self.replies().all(is_out_of_memory))
        else {
            return false;
        };
        out.extend([ABORTED, error_text(first)].concat());
        true
    }
}

/// Encodes an array with the reply of each command.
fn answer_members(
    has_check: bool,
    members: &[Member],
    mut parts: &[PartReply<'_>],
    out: &mut Vec<u8>,
) {
    if has_check && let Some((check, rest)) = parts.split_first() {
        // The shard has skipped the commands; for a broken watch the reply is null.
        if check.reply != encode::OK {
            return out.extend_from_slice(check.reply);
        }
        parts = rest;
    }
    let commands =
        |member: &Member| if let Member::Compounds(_, parts) = member { parts.len() } else { 1 };
    // A buffer that grows by itself would copy long replies again.
    let of_parts: usize = parts.iter().map(|part| part.reply.len()).sum();
    let of_node: usize = members.iter().map(Member::answered_bytes).sum();
    out.reserve(ARRAY_HEADER_BYTES_MAX + of_parts + of_node);
    encode::array_header(out, members.iter().map(commands).sum());
    answer_each(members, parts, out);
}

/// Appends the reply of each command.
fn answer_each(members: &[Member], parts: &[PartReply<'_>], out: &mut Vec<u8>) {
    for (member, own) in with_parts(members, parts) {
        member.write_reply(own, out);
    }
}

/// Pairs each command with its own parts.
fn with_parts<'a>(
    members: &'a [Member],
    mut parts: &'a [PartReply<'a>],
) -> impl Iterator<Item = (&'a Member, &'a [PartReply<'a>])> {
    members.iter().map(move |member| {
        let (own, rest) = parts.split_at(member.part_count());
        parts = rest;
        (member, own)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn combined(is_write: bool, replies: [&[u8]; 2]) -> Vec<u8> {
        let mut gather =
            Gather::new(1, is_write, Merge::Combine(Combine::Sum), vec![vec![0], vec![1]]);
        assert!(!gather.answer(0, replies[0]));
        assert!(gather.answer(1, replies[1]));
        gather.combined()
    }

    #[test]
    fn a_write_that_half_the_shards_applied_is_not_retried() {
        let down: &[u8] = b"-CLUSTERDOWN shard 2\r\n";
        assert_eq!(combined(true, [b":1\r\n", b":2\r\n"]), b":3\r\n");
        assert_eq!(combined(true, [b":1\r\n", down]), PARTLY_APPLIED);
        assert_eq!(combined(true, [down, down]), down);
        let loading: &[u8] = b"-LOADING shard 1\r\n";
        assert_eq!(combined(true, [b":1\r\n", loading]), PARTLY_APPLIED);
        assert_eq!(combined(true, [loading, loading]), loading);
        assert_eq!(combined(false, [b":1\r\n", down]), down);
    }

    #[test]
    fn a_reply_that_gets_too_long_is_an_error_and_not_kept() {
        let mut gather =
            Gather::new(1, false, Merge::Combine(Combine::Concat), vec![vec![0], vec![1], vec![2]]);
        let half = vec![b'x'; MAX_REPLY_BYTES / 2 + 1];
        assert!(!gather.answer(0, &half));
        assert!(!gather.answer(2, &half));
        assert!(gather.answer(1, &half));
        assert_eq!(gather.replies.capacity(), 0);
        assert_eq!(gather.combined(), flotilla_kv::execute::REPLY_TOO_LONG);
    }

    #[test]
    fn reply_of_a_transaction_is_allocated_once() {
        let long = format!("+{}\r\n", "x".repeat(1_000));
        let members = vec![
            Member::Parts(1, None),
            Member::Answered(long.clone().into()),
            Member::Parts(1, None),
        ];
        let mut gather = Gather::of_transaction(1, false, members, vec![Vec::new(); 2]);
        gather.answer(0, long.as_bytes());
        gather.answer(1, long.as_bytes());
        let reply = gather.combined();
        assert_eq!(reply, format!("*3\r\n{}", long.repeat(3)).as_bytes());
        assert!(reply.capacity() <= reply.len() + ARRAY_HEADER_BYTES_MAX);
    }

    #[test]
    fn an_unknown_outcome_goes_before_other_errors() {
        let uncertain: &[u8] = b"-UNCERTAIN shard 1\r\n";
        assert_eq!(combined(true, [b"-ERR no\r\n", uncertain]), uncertain);
    }
}
