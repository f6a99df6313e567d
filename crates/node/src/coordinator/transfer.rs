//! Drives one move of keys (P14), with one [request](flotilla_kv::moves) at a time.
//!
//! The node copies pages from the sender to the receiver until the receiver has caught up. Then a
//! transaction locks both shards, the last changes follow, and the receiver commits. Every move
//! ends with `end` in both shards, whose reply alone says whether the move has happened.

use flotilla_kv::moves::{self, COPY_DIFFERS, Progress};
use flotilla_kv::rare::{Branch, Limit};
use flotilla_kv::{ArgsBuf, WHOLE_SHARD, WatchCheck};
use flotilla_raft::Time;
use flotilla_shard::ShardId;
use flotilla_shard::sharding::Move;

use super::first_phase::{FirstPhase, Step};
use super::{Coordinator, CoordinatorIo, Effect};
use crate::requests::shard_reply::{bulk_in, split_code};
use crate::requests::{CoordinatorRequest, ReplyKind, RequestKind, ShardReply};

/// The wait before a request is repeated, microseconds.
const PAUSE_MICROS: u64 = 20_000;
/// If the copy has not caught up after twice its bytes and this many pages, the writers are
/// too fast. The rest then travels under the locks.
const SPARE_PAGES: u64 = 32;
/// The spare pages are larger by this factor, to outrun the writers.
const SPARE_PAGE_FACTOR: usize = 4;
/// The locks are given up after this many election timeouts.
const LOCKED_TIMEOUTS_MAX: u64 = 3;

/// The end of a move.
#[derive(Debug)]
pub(crate) struct MoveResult {
    pub(crate) planned: Move,
    pub(crate) is_committed: bool,
    /// The first error, if there was one.
    pub(crate) error: Option<String>,
    /// Whether the copy has differed from the sender's keys.
    pub(crate) has_differed: bool,
    /// The time for which clients of the two shards have waited, microseconds.
    pub(crate) locked_micros: u64,
}

/// A move that is under way.
#[derive(Debug)]
pub(super) struct Transfer {
    result: MoveResult,
    replays: bool,
    stage: Stage,
    /// The number of the open request.
    number: u64,
    /// The pages that were read, and those that were written: an empty page is not.
    pages: u64,
    pieces: u64,
    /// The bytes that may still be sent without locks.
    bytes_left: u64,
    /// The bytes of the last pages in a row that have ended within a string.
    string_bytes: usize,
    /// The transaction, and its start.
    switch: Option<(FirstPhase, Time)>,
    /// The time at which the stage begins again, or the locks are given up.
    due_at: Time,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    Begin(ShardId),
    Page,
    Piece {
        is_last: bool,
    },
    /// A request of the transaction.
    Switch,
    End(ShardId),
}

impl Transfer {
    /// Sends the joined requests of a stage. Only the first one's reply counts.
    fn send<const N: usize>(
        &mut self,
        io: &mut CoordinatorIo<'_>,
        (stage, shard): (Stage, ShardId),
        requests: [ArgsBuf; N],
    ) {
        (self.stage, self.number) = (stage, io.requests.next_number());
        let kind = if stage == Stage::Page { RequestKind::Read } else { RequestKind::Write };
        let purposes = [CoordinatorRequest::Transfer, CoordinatorRequest::Ignored].into_iter();
        let requests = purposes.zip(requests).map(|(purpose, args)| (purpose, WHOLE_SHARD, args));
        io.submit(kind, shard, self.number, requests, io.cx.request_deadline());
    }

    fn begin_in(&mut self, io: &mut CoordinatorIo<'_>, shard: ShardId) {
        let begin = moves::begin(&self.result.planned, shard, self.replays);
        self.send(io, (Stage::Begin(shard), shard), [begin]);
    }

    fn read_page(&mut self, io: &mut CoordinatorIo<'_>) {
        let Move { number, from, .. } = self.result.planned;
        let factor = if self.bytes_left < spare_bytes(io) { SPARE_PAGE_FACTOR } else { 1 };
        let page = moves::page(number, self.pages, factor * page_bytes(io));
        self.send(io, (Stage::Page, from), [page]);
        self.pages += 1;
    }

    fn end_in(&mut self, io: &mut CoordinatorIo<'_>, shard: ShardId) {
        self.send(io, (Stage::End(shard), shard), [moves::end(self.result.planned.number)]);
    }

    /// Takes the next step before the end. Returns false once the move is committed or has failed.
    fn on_reply(&mut self, io: &mut CoordinatorIo<'_>, reply: ShardReply<'_>) -> bool {
        let Move { number, from, to, .. } = self.result.planned;
        match (self.stage, bulk_in(reply.bytes)) {
            (Stage::Switch, _) => {
                let step = self.switch.as_mut().map(|(attempt, _)| attempt.on_reply(reply));
                return step.is_some_and(|step| self.take_step(io, &step));
            }
            _ if Branch::MoveFails.or(reply.is_error()) => return false,
            (Stage::Begin(shard), _) if shard == to => self.begin_in(io, from),
            (Stage::Page, Some([progress, items @ ..])) => {
                let is_last = *progress == Progress::CaughtUp as u8;
                if items.is_empty() {
                    return self.after_page(io, is_last);
                }
                let is_in_string = *progress == Progress::InString as u8;
                self.string_bytes = if is_in_string { self.string_bytes + items.len() } else { 0 };
                io.cx.expect_long_turns(self.string_bytes, io.cx.last_now.time);
                self.bytes_left = self.bytes_left.saturating_sub(items.len() as u64);
                self.send(
                    io,
                    (Stage::Piece { is_last }, to),
                    [moves::piece(number, self.pieces, items)],
                );
                self.pieces += 1;
            }
            (Stage::Piece { is_last }, _) => return self.after_page(io, is_last),
            _ => self.read_page(io),
        }
        true
    }

    fn after_page(&mut self, io: &mut CoordinatorIo<'_>, is_last: bool) -> bool {
        let (Move { number, from, to, .. }, now) = (&self.result.planned, io.cx.last_now.time);
        match &mut self.switch {
            // Only a page that was read under the locks has the sender's last changes.
            Some((attempt, _)) if is_last => {
                // From here on, only the receiver can end the transaction.
                self.due_at = Time::NEVER;
                let requests = [attempt.run(WatchCheck::default()), moves::adopt(*number)];
                self.send(io, (Stage::Switch, *to), requests);
            }
            // A backup pauses the nodes so that all transactions end (P25).
            None if io.callers.are_paused() && self.bytes_left == 0 => return false,
            None if io.callers.are_paused() => self.due_at = now + PAUSE_MICROS,
            None if is_last || Branch::MoveSwitchesEarly.or(self.bytes_left == 0) => {
                let id = io.cx.transaction_id(io.requests.next_number());
                let mut attempt =
                    FirstPhase::borrow(id, *to, vec![*from.min(to), *from.max(to)], true);
                attempt.call_primary();
                let step = attempt.advance();
                self.switch = Some((attempt, now));
                self.due_at = now + LOCKED_TIMEOUTS_MAX * io.cx.options.election_timeout_ms * 1_000;
                return self.take_step(io, &step);
            }
            _ => self.read_page(io),
        }
        true
    }

    fn take_step(&mut self, io: &mut CoordinatorIo<'_>, step: &Step<'_>) -> bool {
        match (step, &self.switch) {
            (Step::Lock(shards), Some((attempt, _))) => {
                let requests =
                    [attempt.hold(WatchCheck::default()), moves::hold(self.result.planned.number)];
                assert_eq!(shards.len(), 1, "a move locks one shard at a time");
                self.send(io, (Stage::Switch, shards[0]), requests);
            }
            (Step::Locked, _) => self.read_page(io),
            _ => return false,
        }
        true
    }
}

/// A page is a part of a batch, so that clients' writes share its entry.
fn page_bytes(io: &CoordinatorIo<'_>) -> usize {
    Limit::MovePageBytes.of(io.cx.options.max_batch_bytes / 4, 25)
}

fn spare_bytes(io: &CoordinatorIo<'_>) -> u64 {
    SPARE_PAGES * (SPARE_PAGE_FACTOR * page_bytes(io)) as u64
}

impl Coordinator {
    /// Runs a move that shard 0 has recorded, with its bytes. Without them, only ends the move,
    /// which another node has begun.
    pub(crate) fn begin_transfer(
        &mut self,
        io: &mut CoordinatorIo<'_>,
        planned: Move,
        bytes: Option<u64>,
        replays: bool,
    ) {
        let (from, to) = (planned.from, planned.to);
        let result = MoveResult {
            planned,
            is_committed: false,
            error: None,
            has_differed: false,
            locked_micros: 0,
        };
        let transfer = self.transfer.insert(Box::new(Transfer {
            result,
            replays,
            stage: Stage::Page,
            number: 0,
            pages: 0,
            pieces: 0,
            bytes_left: 2 * bytes.unwrap_or(0) + spare_bytes(io),
            string_bytes: 0,
            switch: None,
            due_at: Time::NEVER,
        }));
        if bytes.is_some() { transfer.begin_in(io, to) } else { transfer.end_in(io, from) }
    }

    pub(super) fn on_transfer_reply(
        &mut self,
        io: &mut CoordinatorIo<'_>,
        number: u64,
        reply: ShardReply<'_>,
    ) {
        // The reply may belong to a request that a timeout has replaced.
        let Some(transfer) = self.transfer.as_mut().filter(|it| it.number == number) else {
            return;
        };
        let Move { from, to, .. } = transfer.result.planned;
        match transfer.stage {
            Stage::End(_) if reply.is_error() => {
                transfer.due_at = io.cx.last_now.time + PAUSE_MICROS;
            }
            Stage::End(shard) if shard == from => {
                transfer.result.is_committed = reply.kind == ReplyKind::Integer(1);
                transfer.end_in(io, to);
            }
            Stage::End(_) => {
                io.effects
                    .extend(self.transfer.take().map(|it| Effect::Moved(Box::new(it.result))));
            }
            _ => {
                if transfer.on_reply(io, reply) {
                    return;
                }
                transfer.result.has_differed = reply.bytes == COPY_DIFFERS;
                let text = String::from_utf8_lossy(split_code(reply.bytes).1);
                self.end_transfer(io, reply.is_error().then(|| text.trim().to_owned()));
            }
        }
    }

    /// Repeats a request after a pause, or gives up locks that were held for too long.
    pub(crate) fn continue_transfer(&mut self, io: &mut CoordinatorIo<'_>, now: Time) {
        let Some(transfer) = self.transfer.as_mut().filter(|it| it.due_at <= now) else { return };
        transfer.due_at = Time::NEVER;
        match transfer.stage {
            Stage::End(shard) => transfer.end_in(io, shard),
            _ if transfer.switch.is_none() => transfer.read_page(io),
            _ => {
                self.end_transfer(
                    io,
                    Some("the shards would have been locked for too long".into()),
                );
            }
        }
    }

    /// The time for [`Self::continue_transfer`].
    pub(crate) fn transfer_due_at(&self) -> Time {
        self.transfer.as_ref().map_or(Time::NEVER, |transfer| transfer.due_at)
    }

    /// The number of the move's transaction, until that is decided.
    pub(super) fn switch_number(&self) -> Option<u64> {
        Some(self.transfer.as_ref()?.switch.as_ref()?.0.number())
    }

    fn end_transfer(&mut self, io: &mut CoordinatorIo<'_>, error: Option<String>) {
        let Some(mut transfer) = self.transfer.take() else { return };
        if let Some((attempt, since)) = transfer.switch.take() {
            transfer.result.locked_micros = io.cx.last_now.time.since(since);
            self.send_decision(io, &attempt);
        }
        (transfer.result.error, transfer.due_at) = (error, Time::NEVER);
        transfer.end_in(io, transfer.result.planned.from);
        self.transfer = Some(transfer);
    }
}
