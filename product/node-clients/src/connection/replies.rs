//! The reply queue of one connection, in request order.
//!
//! A command that can't be answered at once reserves a numbered reply slot (`place`), and the node
//! fills the slots in any order. A reply is sent after all earlier replies. While no request is
//! outstanding, replies go straight to the output buffer. Behind an outstanding request they are
//! *held* as ranges of one shared buffer, so no reply needs its own allocation.
//!
//! All replies arrive in RESP3. The queue converts each to the [`Encoding`] that was in force when
//! its slot was reserved. A job thread converts a long reply, which would stall the event loop.
//!
//! A push, such as a published message, overtakes the outstanding replies. The exception is a
//! barrier: a front slot without a reply, which holds back everything while a `SUBSCRIBE` or a
//! `PUBLISH` waits for other nodes (`pubsub/waiters.rs`).
//!
//! # Invariants
//! - The front reply slot has no reply yet: its command is outstanding, or its reply is being
//!   converted.
//! - Reply slots are numbered without gaps, from `first` on.
//! - Each held range belongs to one reply slot, and `held_live` is the sum of their lengths.

use std::collections::VecDeque;
use std::ops::Range;

use flotilla_kv::command::Route;
use flotilla_kv::execute::{COPY_WORK_PER_BYTE, charge};
use flotilla_resp::{downgrade, encode};

use super::queueing::QUEUED;
use super::shared_messages::Backlog;
use super::{Protocol, StartedCommand};
use crate::stats::timing::TimedCommand;

/// The encoding of a reply.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Encoding {
    /// Converted to RESP2.
    #[default]
    Resp2,
    /// Unchanged RESP3.
    Resp3,
    /// Suppressed by `CLIENT REPLY`.
    Silent,
}

impl From<Protocol> for Encoding {
    fn from(protocol: Protocol) -> Self {
        match protocol {
            Protocol::Resp2 => Self::Resp2,
            Protocol::Resp3 => Self::Resp3,
        }
    }
}

/// The held buffer is compacted only when more than this many bytes are unused.
const SLACK_BYTES_MAX: usize = 64 << 10;

/// More replies to queued commands leave at once: they fill a packet of their own.
const HELD_BACK_BYTES_MAX: usize = 1 << 10;

/// An aggregate reply above this length is converted to RESP2 by a job.
const CONVERTED_INLINE_BYTES_MAX: usize = 1 << 20;

/// A converted reply has this much room for the replies behind it. Otherwise the event loop would
/// copy the whole reply to append the next one.
const CONVERTED_SPARE_BYTES: usize = 64 << 10;

/// A long reply that a job converts to RESP2, item by item.
#[derive(Debug)]
pub struct Conversion {
    place: u64,
    bytes: Vec<u8>,
    /// The memory of the reply in both protocols.
    pub(super) cost: usize,
}

impl Conversion {
    /// Converts the reply.
    pub fn run(&mut self) {
        let mut resp2 = Vec::with_capacity(self.bytes.len() + CONVERTED_SPARE_BYTES);
        write_as(Encoding::Resp2, &self.bytes, &mut resp2);
        // RESP2 may be longer than RESP3, and have taken the room.
        resp2.reserve_exact(CONVERTED_SPARE_BYTES);
        self.bytes = resp2;
    }
}

/// The queue of a connection's replies.
#[derive(Debug, Default)]
pub(super) struct Replies {
    /// The output before `ready`, while the client has shared messages to get.
    pub(super) backlog: Option<Box<Backlog>>,
    /// The bytes ready to send, already in the protocol of their requests.
    ready: Vec<u8>,
    /// Replies that are queued behind a waiting reply slot.
    held: Vec<u8>,
    /// Bytes of `held` that some reply slot refers to.
    held_live: usize,
    places: VecDeque<ReplyState>,
    /// The number of the front reply slot.
    first: u64,
    /// The copies of the commands that run in parts (`started.rs`), by ascending reply slot.
    commands: VecDeque<(u64, StartedCommand)>,
    /// Whether a [`Tail`] has some of the reply slots. `held` must not be compacted meanwhile,
    /// since the tail's ranges would not follow.
    is_cut: bool,
    /// Whether the front reply slot is a barrier, which has no reply and also holds back pushes.
    has_barrier: bool,
    /// The conversions that no job has taken yet.
    conversions: Vec<Conversion>,
}

/// A reply slot and all later ones, while the command of that slot starts again (`replanning.rs`).
pub(super) struct Tail {
    place: u64,
    pub(super) encoding: Encoding,
    pub(super) command: TimedCommand,
    later: VecDeque<ReplyState>,
}

#[derive(Debug)]
enum ReplyState {
    /// The command awaits its reply, which will be written in this form.
    Waiting(Encoding, TimedCommand),
    /// The reply, as a range of the held bytes.
    Held(Range<usize>),
    /// The reply is with a [`Conversion`].
    Converting,
}

impl Replies {
    /// Appends the next reply, given in RESP3.
    pub(super) fn push(&mut self, encoding: impl Into<Encoding>, resp3: &[u8]) {
        let encoding = encoding.into();
        if self.places.is_empty() {
            write_as(encoding, resp3, &mut self.ready);
        } else {
            let range = self.hold(encoding, resp3);
            self.places.push_back(ReplyState::Held(range));
        }
    }

    /// Appends a push message, which waits for a barrier, but not for outstanding replies.
    pub(super) fn push_out_of_band(&mut self, protocol: Protocol, resp3: &[u8]) {
        if self.has_barrier {
            self.push(protocol, resp3);
        } else {
            write_as(protocol.into(), resp3, &mut self.ready);
        }
    }

    /// Takes the ready bytes, followed by the start of a push message whose items are strings.
    pub(super) fn take_with_head(&mut self, protocol: Protocol, resp3: &[u8]) -> Vec<u8> {
        let mut bytes = std::mem::take(&mut self.ready);
        bytes.push(if protocol == Protocol::Resp3 { b'>' } else { b'*' });
        bytes.extend(resp3.iter().skip(1));
        bytes.shrink_to_fit();
        bytes
    }

    /// The bytes that wait in and behind the backlog.
    pub(super) fn backlog_bytes(&self) -> usize {
        self.backlog.as_ref().map_or(0, |backlog| backlog.bytes + self.ready.len())
    }

    /// Holds back all later replies and pushes. No reply may be outstanding: such a command starts
    /// only after its client's earlier commands.
    pub(super) fn set_barrier(&mut self) {
        assert!(self.places.is_empty(), "a barrier is the front place");
        self.defer(Encoding::Silent, TimedCommand::default());
        self.has_barrier = true;
    }

    /// Releases the output behind the barrier.
    pub(super) fn lift_barrier(&mut self) {
        if std::mem::take(&mut self.has_barrier) {
            // The barrier's encoding is silent, so the client never sees this reply.
            self.fill(self.first, encode::OK);
        }
    }

    /// Whether the front reply slot is a barrier.
    pub(super) fn has_barrier(&self) -> bool {
        self.has_barrier
    }

    /// The bytes behind the barrier, if there is one.
    pub(super) fn barred_bytes(&self) -> usize {
        if self.has_barrier { self.held_live } else { 0 }
    }

    /// Appends bytes that are identical in both protocols. They wait for nothing, not even a
    /// barrier.
    pub(super) fn push_plain(&mut self, bytes: &[u8]) {
        self.ready.extend_from_slice(bytes);
    }

    /// Reserves the next reply slot for the reply of a command.
    pub(super) fn defer(
        &mut self,
        encoding: impl Into<Encoding>,
        timed_command: TimedCommand,
    ) -> u64 {
        self.places.push_back(ReplyState::Waiting(encoding.into(), timed_command));
        self.first + self.places.len() as u64 - 1
    }

    /// Stores the command of a reserved reply slot.
    pub(super) fn store_command(&mut self, place: u64, command: StartedCommand) {
        if self.commands.back().is_none_or(|(last, _)| *last < place) {
            return self.commands.push_back((place, command));
        }
        self.commands
            .insert(self.commands.partition_point(|(known, _)| *known < place), (place, command));
    }

    /// Takes the stored command of a reply slot, if any.
    pub(super) fn take_command(&mut self, place: u64) -> Option<StartedCommand> {
        if let Some((_, command)) = self.commands.pop_front_if(|(first, _)| *first == place) {
            return Some(command);
        }
        let at = self.commands.binary_search_by_key(&place, |(known, _)| *known).ok()?;
        self.commands.remove(at).map(|(_, command)| command)
    }

    /// The stored command of a reply slot, if any.
    pub(super) fn command_mut(&mut self, place: u64) -> Option<&mut StartedCommand> {
        let at = self.commands.binary_search_by_key(&place, |(known, _)| *known).ok()?;
        self.commands.get_mut(at).map(|(_, command)| command)
    }

    /// The stored commands with their reply slots, the oldest first.
    pub(super) fn commands(&self) -> impl Iterator<Item = &(u64, StartedCommand)> {
        self.commands.iter()
    }

    /// Takes a waiting reply slot and all later ones off the queue, so that the reply slot's
    /// command can start again as the newest one. The caller must pass the result to
    /// [`Self::rejoin`] before any other reply of this client arrives: a reply for a slot in the
    /// tail would be dropped.
    #[expect(clippy::unreachable, reason = "a refused command's place still waits")]
    pub(super) fn cut_at(&mut self, place: u64) -> Tail {
        let mut later = self.places.split_off((place - self.first) as usize);
        let Some(ReplyState::Waiting(encoding, command)) = later.pop_front() else {
            unreachable!("a refused command has no reply")
        };
        self.is_cut = true;
        Tail { place, encoding, command, later }
    }

    /// Undoes [`Self::cut_at`]. Returns whether the command has started: it has reserved its reply
    /// slot again, or `is_done` says that it has its reply.
    pub(super) fn rejoin(&mut self, mut tail: Tail, is_done: bool) -> bool {
        let has_place = self.open_reply_slots().end > tail.place;
        if !has_place {
            let waiting = ReplyState::Waiting(tail.encoding, tail.command);
            // A finished command without a reply slot has put its reply straight into `ready`, or
            // has none. An empty range keeps the later slots at their numbers.
            self.places.push_back(if is_done { ReplyState::Held(0..0) } else { waiting });
        }
        self.places.append(&mut tail.later);
        self.is_cut = false;
        self.release_held();
        has_place || is_done
    }

    /// Whether a reply slot waits for its reply.
    pub(super) fn is_waiting(&self, place: u64) -> bool {
        self.waiting_command(place).is_some()
    }

    /// The command of a reply slot that waits for its reply.
    pub(super) fn waiting_command(&self, place: u64) -> Option<TimedCommand> {
        match self.places.get(place.wrapping_sub(self.first) as usize)? {
            ReplyState::Waiting(_, command) => Some(*command),
            ReplyState::Held(_) | ReplyState::Converting => None,
        }
    }

    /// The number of reply slots that wait for their replies.
    pub(super) fn waiting(&self) -> usize {
        self.places.iter().filter(|place| matches!(place, ReplyState::Waiting(..))).count()
    }

    /// Sets the reply of a reserved reply slot and returns the reply slot's command. Ignores a
    /// reply slot that is unknown or already filled.
    #[inline(always)]
    #[expect(clippy::indexing_slicing, reason = "the place has just been found")]
    pub(super) fn fill(&mut self, place: u64, resp3: &[u8]) -> TimedCommand {
        // A reply slot that has left the queue wraps to a huge index, and is not found.
        let index = place.wrapping_sub(self.first);
        let Some(&ReplyState::Waiting(encoding, timed_command)) = self.places.get(index as usize)
        else {
            return TimedCommand::default();
        };
        if resp3.len() > CONVERTED_INLINE_BYTES_MAX && self.begin_conversion(place, resp3) {
            return timed_command;
        }
        let resp3 = if resp3 == b"_\r\n" { null_reply(encoding, timed_command) } else { resp3 };
        if index > 0 {
            let range = self.hold(encoding, resp3);
            self.places[index as usize] = ReplyState::Held(range);
            return timed_command;
        }
        write_as(encoding, resp3, &mut self.ready);
        self.advance_front();
        self.compact();
        timed_command
    }

    /// Leaves a long reply to a job, if the reply is an array, a set or a map for a RESP2 client.
    /// Returns false if the caller must write the reply.
    #[cold]
    fn begin_conversion(&mut self, place: u64, resp3: &[u8]) -> bool {
        let Some(waiting) = self.places.get_mut((place - self.first) as usize) else {
            return false;
        };
        let has_items = matches!(resp3, [b'*' | b'~' | b'%', ..]);
        let converts = has_items && matches!(waiting, ReplyState::Waiting(Encoding::Resp2, _));
        if converts {
            *waiting = ReplyState::Converting;
            self.conversions.push(Conversion {
                place,
                bytes: resp3.to_vec(),
                cost: 2 * resp3.len(),
            });
        }
        converts
    }

    /// Returns the next conversion that needs a job.
    #[inline]
    pub(super) fn take_conversion(&mut self) -> Option<Conversion> {
        self.conversions.pop()
    }

    /// Sets the reply that a job has converted.
    #[expect(clippy::indexing_slicing, reason = "a place stays queued during its conversion")]
    pub(super) fn finish_conversion(&mut self, Conversion { place, bytes, .. }: Conversion) {
        let index = (place - self.first) as usize;
        // The reply becomes the output without a copy, if it is next and has room for the others.
        let has_room = self.held_live <= bytes.capacity() - bytes.len();
        let is_moved = index == 0 && self.ready.is_empty() && has_room;
        let copied_bytes = if is_moved { self.held_live } else { bytes.len() + self.bytes() };
        charge(copied_bytes as u64 * COPY_WORK_PER_BYTE);
        if index > 0 {
            // The bytes are RESP2 already, and `Resp3` copies them unchanged.
            self.places[index] = ReplyState::Held(self.hold(Encoding::Resp3, &bytes));
            return;
        }
        if self.ready.is_empty() {
            self.ready = bytes;
        } else {
            self.ready.extend_from_slice(&bytes);
        }
        self.advance_front();
        self.compact();
    }

    /// The number of reply slots that wait or are queued behind a waiting reply slot.
    pub(super) fn pending(&self) -> usize {
        self.places.len()
    }

    /// The numbers of these reply slots.
    pub(super) fn open_reply_slots(&self) -> Range<u64> {
        self.first..self.first + self.places.len() as u64
    }

    /// Bytes of replies that have not been taken.
    pub(super) fn bytes(&self) -> usize {
        self.ready.len() + self.held_live
    }

    /// The size of the buffers for replies, bytes.
    pub(super) fn capacity(&self) -> usize {
        self.ready.capacity() + self.held.capacity()
    }

    /// The bytes that wait for no earlier reply.
    pub(super) fn ready_bytes(&self) -> usize {
        self.ready.len()
    }

    /// Whether bytes are ready to send.
    pub(super) fn has_ready(&self) -> bool {
        match &self.backlog {
            None => !self.ready.is_empty(),
            Some(backlog) => !backlog.chunk.is_empty(),
        }
    }

    /// Whether the ready bytes are only the `OK` and the `QUEUED`s of a transaction that has
    /// started. They wait for its reply, which saves a packet and a wakeup of the client.
    #[inline]
    pub(super) fn awaits_exec(&self) -> bool {
        let Some(ReplyState::Waiting(_, command)) = self.places.front() else { return false };
        command.spec.is_some_and(|spec| spec.route == Route::Exec)
            && self.backlog.is_none()
            && self.ready.len() <= HELD_BACK_BYTES_MAX
            && self
                .ready
                .strip_prefix(encode::OK)
                .is_some_and(|rest| rest.chunks(QUEUED.len()).all(|reply| reply == QUEUED))
    }

    /// Appends the ready bytes to `out`. If `out` is empty, swaps the buffers instead, which saves
    /// a copy.
    pub(super) fn take(&mut self, out: &mut Vec<u8>) {
        if let Some(backlog) = &mut self.backlog {
            out.extend(std::mem::take(&mut backlog.chunk));
            if backlog.bytes > 0 {
                return;
            }
            self.backlog = None;
        }
        if out.is_empty() && !self.ready.is_empty() {
            std::mem::swap(out, &mut self.ready);
        } else {
            out.append(&mut self.ready);
        }
    }

    /// Frees the buffers if the queue is empty.
    pub(super) fn release_buffers(&mut self) {
        if self.pending() == 0 && self.bytes() == 0 {
            self.ready = Vec::new();
            self.held = Vec::new();
            self.places = VecDeque::new();
            self.commands = VecDeque::new();
        }
    }

    /// Appends a reply to the held bytes, and returns its range for a reply slot.
    fn hold(&mut self, encoding: Encoding, resp3: &[u8]) -> Range<usize> {
        let start = self.held.len();
        write_as(encoding, resp3, &mut self.held);
        let range = start..self.held.len();
        self.held_live += range.len();
        range
    }

    /// Removes the answered front reply slot, and moves the replies behind it to the ready bytes.
    #[inline(always)]
    fn advance_front(&mut self) {
        self.places.pop_front();
        self.first += 1;
        if !self.places.is_empty() {
            self.release_held();
        }
    }

    /// Moves the replies at the front of the queue to the ready bytes, up to the first missing one.
    #[inline]
    #[expect(clippy::indexing_slicing, reason = "`hold` has made the ranges")]
    fn release_held(&mut self) {
        while let Some(ReplyState::Held(range)) = self.places.front() {
            self.ready.extend_from_slice(&self.held[range.clone()]);
            self.held_live -= range.len();
            self.places.pop_front();
            self.first += 1;
        }
    }

    /// Compacts the held buffer once unused bytes outnumber live ones. Copying is then amortized
    /// constant, and the buffer stays bounded under an endless pipeline.
    #[inline]
    fn compact(&mut self) {
        if !self.held.is_empty() {
            self.compact_held();
        }
    }

    #[expect(clippy::indexing_slicing, reason = "`hold` has made the ranges")]
    fn compact_held(&mut self) {
        if self.held_live == 0 {
            self.held.clear();
            self.held.shrink_to(SLACK_BYTES_MAX);
            return;
        }
        let dead = self.held.len() - self.held_live;
        if dead <= SLACK_BYTES_MAX.max(self.held_live) || self.is_cut {
            return;
        }
        let mut kept = Vec::with_capacity(self.held_live);
        for place in &mut self.places {
            if let ReplyState::Held(range) = place {
                let start = kept.len();
                kept.extend_from_slice(&self.held[range.clone()]);
                *range = start..kept.len();
            }
        }
        assert!(kept.len() == self.held_live, "each held byte belongs to exactly one place");
        self.held = kept;
    }
}

/// The work of converting one byte of a reply with many short elements, about nanoseconds.
const DOWNGRADE_WORK_PER_BYTE: u64 = 2;

/// A malformed reply can only come from another node, which may have applied the command.
const MALFORMED_REPLY: &[u8] = b"UNCERTAIN the reply of the shard's leader was malformed";

/// Inlined into the event loop, this would call a general copy.
#[inline(never)]
fn write_ok(out: &mut Vec<u8>) {
    encode::ok(out);
}

/// Appends a RESP3 reply to `out` in this encoding.
#[inline(always)]
fn write_as(encoding: Encoding, resp3: &[u8], out: &mut Vec<u8>) {
    match encoding {
        Encoding::Resp3 => out.extend_from_slice(resp3),
        // `+OK`, the reply of most writes, is the same in both protocols.
        Encoding::Resp2 if resp3 == encode::OK => write_ok(out),
        Encoding::Resp2 if resp3 == QUEUED => out.extend_from_slice(QUEUED),
        Encoding::Silent => {}
        Encoding::Resp2 => {
            charge(resp3.len() as u64 * DOWNGRADE_WORK_PER_BYTE);
            if downgrade(resp3, out).is_err() {
                encode::error(out, MALFORMED_REPLY);
            }
        }
    }
}

/// The bytes to write for a command's null reply. RESP2 has two nulls, and `EXEC` needs the null
/// array, whereas the conversion would give a null string.
#[cold]
fn null_reply(encoding: Encoding, timed_command: TimedCommand) -> &'static [u8] {
    let is_exec = timed_command.spec.is_some_and(|spec| spec.route == Route::Exec);
    if is_exec && encoding == Encoding::Resp2 { b"*-1\r\n" } else { b"_\r\n" }
}

#[cfg(test)]
mod tests {
    use flotilla_kv::execute::charged;

    use super::*;

    fn taken(replies: &mut Replies) -> String {
        let mut out = Vec::new();
        replies.take(&mut out);
        String::from_utf8(out).expect("the tests write text")
    }

    #[test]
    fn ready_replies_leave_at_once() {
        let mut replies = Replies::default();
        replies.push(Protocol::Resp2, b"+A\r\n");
        replies.push(Protocol::Resp2, b"_\r\n");
        assert_eq!(replies.pending(), 0);
        assert_eq!(taken(&mut replies), "+A\r\n$-1\r\n");
    }

    #[test]
    fn long_replies_keep_their_order_through_conversions() {
        let count = CONVERTED_INLINE_BYTES_MAX / 3;
        let resp3 = format!("~{count}\r\n{}", "_\r\n".repeat(count));
        let resp2 = format!("*{count}\r\n{}", "$-1\r\n".repeat(count));
        let mut replies = Replies::default();
        for protocol in [Protocol::Resp2, Protocol::Resp2, Protocol::Resp3] {
            let place = replies.defer(protocol, TimedCommand::default());
            replies.fill(place, resp3.as_bytes());
        }
        replies.push(Protocol::Resp2, b"+last\r\n");
        for _ in 0..2 {
            assert_eq!(taken(&mut replies), "");
            let mut conversion = replies.take_conversion().expect("two replies need one");
            conversion.run();
            replies.finish_conversion(conversion);
        }
        assert!(taken(&mut replies) == format!("{resp2}{resp2}{resp3}+last\r\n"));
        assert!(replies.take_conversion().is_none());
    }

    #[test]
    fn converted_reply_is_copied_and_counted_only_before_a_long_reply() {
        let bulk = |bytes| format!("${bytes}\r\n{}\r\n", "x".repeat(bytes));
        let long = format!("*1\r\n{}", bulk(CONVERTED_INLINE_BYTES_MAX));
        for (next_bytes, is_copied) in [(100, false), (2 * CONVERTED_SPARE_BYTES, true)] {
            let mut replies = Replies::default();
            let place = replies.defer(Protocol::Resp2, TimedCommand::default());
            replies.fill(place, long.as_bytes());
            replies.push(Protocol::Resp2, bulk(next_bytes).as_bytes());
            let mut conversion = replies.take_conversion().expect("the reply is long");
            conversion.run();
            let capacity = conversion.bytes.capacity();
            let before = charged();
            replies.finish_conversion(conversion);
            assert_eq!(replies.ready.capacity() > capacity, is_copied);
            assert_eq!(charged() - before >= long.len() as u64, is_copied);
        }
    }

    #[test]
    fn a_waiting_place_holds_all_behind_it() {
        let mut replies = Replies::default();
        let first = replies.defer(Protocol::Resp2, TimedCommand::default());
        replies.push(Protocol::Resp2, b"+B\r\n");
        let third = replies.defer(Protocol::Resp3, TimedCommand::default());
        replies.push(Protocol::Resp3, b"_\r\n");
        assert_eq!((replies.pending(), taken(&mut replies).as_str()), (4, ""));
        replies.fill(third, b"_\r\n");
        assert_eq!((replies.pending(), taken(&mut replies).as_str()), (4, ""));
        replies.fill(first, b"_\r\n");
        assert_eq!(replies.pending(), 0);
        assert_eq!(taken(&mut replies), "$-1\r\n+B\r\n_\r\n_\r\n");
    }

    #[test]
    fn a_place_is_filled_once() {
        let mut replies = Replies::default();
        let first = replies.defer(Protocol::Resp2, TimedCommand::default());
        let second = replies.defer(Protocol::Resp2, TimedCommand::default());
        replies.fill(second, b"+2\r\n");
        replies.fill(second, b"+again\r\n");
        replies.fill(second + 1, b"+unknown\r\n");
        replies.fill(first, b"+1\r\n");
        replies.fill(first, b"+again\r\n");
        assert_eq!(taken(&mut replies), "+1\r\n+2\r\n");
        assert_eq!(replies.bytes(), 0);
    }

    /// The held buffer stays bounded although the queue never becomes empty.
    #[test]
    fn an_endless_pipeline_needs_bounded_memory() {
        let mut replies = Replies::default();
        let reply = [b"$1024\r\n".as_slice(), &[b'x'; 1024], b"\r\n"].concat();
        let mut waiting = VecDeque::from([replies.defer(Protocol::Resp3, TimedCommand::default())]);
        let mut out = Vec::new();
        for _ in 0..5_000 {
            replies.push(Protocol::Resp3, &reply);
            waiting.push_back(replies.defer(Protocol::Resp3, TimedCommand::default()));
            let front = waiting.pop_front().expect("a place was just pushed");
            replies.fill(front, &reply);
            out.clear();
            replies.take(&mut out);
            assert_eq!(out.len(), 2 * reply.len());
            assert!(replies.held.len() <= 2 * SLACK_BYTES_MAX + 2 * reply.len());
        }
    }

    /// Any order of filling yields the replies in the order of the requests.
    #[test]
    fn every_order_of_answers_gives_the_order_of_requests() {
        for seed in 0_u64..200 {
            let mut replies = Replies::default();
            let mut expected = String::new();
            let mut open = Vec::new();
            let mut got = String::new();
            let mut state = seed.wrapping_mul(0x9E37_79B9_7F4A_7C15) | 1;
            for number in 0..50 {
                state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
                let reply = format!("+{number}\r\n");
                expected.push_str(&reply);
                if state >> 63 == 0 {
                    replies.push(Protocol::Resp2, reply.as_bytes());
                } else {
                    open.push((replies.defer(Protocol::Resp2, TimedCommand::default()), reply));
                }
                if (state >> 40) % 4 == 0 && !open.is_empty() {
                    let (place, reply) = open.swap_remove((state >> 33) as usize % open.len());
                    replies.fill(place, reply.as_bytes());
                }
                got.push_str(&taken(&mut replies));
            }
            for (place, reply) in open.into_iter().rev() {
                replies.fill(place, reply.as_bytes());
            }
            got.push_str(&taken(&mut replies));
            assert_eq!(got, expected, "seed {seed}");
        }
    }
}
