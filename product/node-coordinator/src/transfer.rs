//! Drives one move of keys from a *sender* shard to a *receiver* (P14), with one
//! [request](flotilla_kv::moves) at a time.
//!
//! The meta shard's leader runs this, once its planner has recorded the move
//! (`node-sharding/planner.rs`).
//!
//! 1. **Copy.** The node reads *pages* of keys and of later changes from the sender. It writes each
//!    page to the receiver, as a piece of a hidden copy. Clients go on writing to the sender.
//! 2. **Switch.** Once the copy has caught up, a transaction locks both shards, and the last
//!    changes follow. The receiver's entry commits, and only if the copy has the sender's
//!    digest.
//! 3. **End.** After a commit or any failure, both shards get `end`, and refuse the move from then
//!    on.
//!
//! Invariants: the commit follows a last page that was read under the locks; only the sender's
//! reply to `end` says whether the move has happened, since the reply to the commit may be lost.

use flotilla_kv::moves::{self, COPY_DIFFERS, Progress};
use flotilla_kv::rare::{Branch, Limit};
use flotilla_kv::{ArgsBuf, WatchCheck};
use flotilla_node_requests::shard_reply::{bulk_in, split_code};
use flotilla_node_requests::{CoordinatorRequest, ReplyKind, RequestKind, ShardReply};
use flotilla_raft::Time;
use flotilla_shard::ShardId;
use flotilla_shard::sharding::Move;

use super::first_phase::{FirstPhase, Step};
use super::{Coordinator, CoordinatorEnv, Outgoing};

/// The wait before a request is repeated, microseconds.
const PAUSE_MICROS: u64 = 20_000;
/// So many pages make a full batch of writes. Clients' writes can then share an entry with a page.
const PAGES_PER_BATCH: usize = 4;
/// The size of a page in a simulation that shrinks it, so that small moves have many pages.
const SHRUNK_PAGE_BYTES: usize = 25;
/// The copy may send this multiple of the keys' bytes: once for the keys, and once for changes.
const COPY_BYTES_FACTOR: u64 = 2;
/// If the copy has not caught up after this many further pages, the writers are too fast. The rest
/// then travels under the locks.
const SPARE_PAGES: u64 = 32;
/// The spare pages are larger by this factor, to outrun the writers.
const SPARE_PAGE_FACTOR: usize = 4;
/// The locks are given up after this many election timeouts.
const LOCKED_TIMEOUTS_MAX: u64 = 3;

/// The end of a move.
#[derive(Debug)]
pub struct MoveResult {
    /// The move that the planner has ordered.
    pub planned: Move,
    /// Whether the keys have moved.
    pub is_committed: bool,
    /// The first error, if there was one.
    pub error: Option<String>,
    /// Whether the copy has differed from the sender's keys.
    pub has_differed: bool,
    /// The time for which clients of the two shards have waited, microseconds.
    pub locked_micros: u64,
}

/// A move that is under way.
#[derive(Debug)]
pub(super) struct Transfer {
    result: MoveResult,
    /// Whether the receiver replays the changes of a large value, or gets the whole value again.
    replays: bool,
    stage: MoveStage,
    /// The number of the open request.
    number: u64,
    /// The number of pages that were read.
    pages: u64,
    /// The number of pages that were written to the receiver. An empty page is not written.
    pieces: u64,
    /// The bytes that may still be sent without locks.
    bytes_left: u64,
    /// The bytes of the last pages in a row that have ended within a string.
    string_bytes: usize,
    /// Set from the first request for locks until the decision is sent.
    switch: Option<Switch>,
    /// The time of the timer; never while none is set. The timer repeats `end`, continues a paused
    /// copy, or gives the locks up.
    due_at: Time,
}

/// The transaction that changes the keys' owner.
#[derive(Debug)]
struct Switch {
    attempt: FirstPhase,
    started_at: Time,
}

/// The kind of the open request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum MoveStage {
    /// The shard joins the move: first the receiver, then the sender.
    Begin(ShardId),
    /// The sender reads a page.
    Page,
    /// The receiver stores a page.
    Piece { is_caught_up: bool },
    /// A shard locks its keys, or the receiver commits.
    Switch,
    /// The shard ends the move: first the sender, then the receiver.
    End(ShardId),
}

/// The state of a move after a reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum MoveStatus {
    /// The move waits for a further reply, or for its timer.
    Running,
    /// The move is committed or has failed, and the shards must get `end`.
    Over,
}

impl Transfer {
    /// Sends the one or two joined requests of a stage. Only the first one's reply counts.
    fn send<const N: usize>(
        &mut self,
        env: &mut CoordinatorEnv<'_>,
        stage: MoveStage,
        shard: ShardId,
        requests: [ArgsBuf; N],
    ) {
        self.stage = stage;
        self.number = env.requests.next_number();
        let kind = if stage == MoveStage::Page { RequestKind::Read } else { RequestKind::Write };
        let purposes = [CoordinatorRequest::Transfer, CoordinatorRequest::Ignored].into_iter();
        let requests =
            purposes.zip(requests).map(|(purpose, args)| Outgoing::without_slot(purpose, args));
        env.submit(kind, shard, self.number, requests, env.facts.request_deadline());
    }

    fn begin_in(&mut self, env: &mut CoordinatorEnv<'_>, shard: ShardId) {
        let begin = moves::begin(&self.result.planned, shard, self.replays);
        self.send(env, MoveStage::Begin(shard), shard, [begin]);
    }

    fn read_page(&mut self, env: &mut CoordinatorEnv<'_>) {
        let Move { number, from, .. } = self.result.planned;
        // The regular allowance is used up, so these are the spare pages.
        let factor = if self.bytes_left < spare_bytes(env) { SPARE_PAGE_FACTOR } else { 1 };
        let page = moves::page(number, self.pages, factor * page_bytes(env));
        self.send(env, MoveStage::Page, from, [page]);
        self.pages += 1;
    }

    fn end_in(&mut self, env: &mut CoordinatorEnv<'_>, shard: ShardId) {
        self.send(env, MoveStage::End(shard), shard, [moves::end(self.result.planned.number)]);
    }

    /// Handles a reply in any stage before the end.
    fn on_reply(&mut self, env: &mut CoordinatorEnv<'_>, reply: ShardReply<'_>) -> MoveStatus {
        // The transaction must see errors too, to know whether the receiver may have committed.
        if self.stage == MoveStage::Switch {
            let Some(switch) = &mut self.switch else { return MoveStatus::Over };
            let step = switch.attempt.on_reply(reply);
            return self.take_step(env, &step);
        }
        if Branch::MoveFails.or(reply.is_error()) {
            return MoveStatus::Over;
        }
        let Move { from, to, .. } = self.result.planned;
        match (self.stage, bulk_in(reply.bytes)) {
            (MoveStage::Begin(shard), _) if shard == to => {
                self.begin_in(env, from);
                MoveStatus::Running
            }
            (MoveStage::Page, Some([progress, items @ ..])) => self.on_page(env, *progress, items),
            (MoveStage::Piece { is_caught_up }, _) => self.after_page(env, is_caught_up),
            // Both shards have joined the move.
            _ => {
                self.read_page(env);
                MoveStatus::Running
            }
        }
    }

    /// Passes a page of the sender to the receiver. `progress` is the byte of a [`Progress`].
    fn on_page(&mut self, env: &mut CoordinatorEnv<'_>, progress: u8, items: &[u8]) -> MoveStatus {
        let is_caught_up = progress == Progress::CaughtUp as u8;
        if items.is_empty() {
            return self.after_page(env, is_caught_up);
        }
        // A very long string makes for long turns, which other nodes must not take for a failure.
        let is_in_string = progress == Progress::InString as u8;
        self.string_bytes = if is_in_string { self.string_bytes + items.len() } else { 0 };
        env.io.expect_long_turns(self.string_bytes, env.facts.last_now.time);

        self.bytes_left = self.bytes_left.saturating_sub(items.len() as u64);
        let Move { number, to, .. } = self.result.planned;
        let piece = moves::piece(number, self.pieces, items);
        self.send(env, MoveStage::Piece { is_caught_up }, to, [piece]);
        self.pieces += 1;
        MoveStatus::Running
    }

    /// Takes the next step once the receiver has all pages so far.
    fn after_page(&mut self, env: &mut CoordinatorEnv<'_>, is_caught_up: bool) -> MoveStatus {
        let Some(switch) = &self.switch else { return self.after_unlocked_page(env, is_caught_up) };
        // Only a page that was read under the locks has the sender's last changes.
        if is_caught_up {
            // From here on the receiver may commit, so this node must not abort on a timeout.
            self.due_at = Time::NEVER;
            let Move { number, to, .. } = self.result.planned;
            let requests = [switch.attempt.run(WatchCheck::default()), moves::adopt(number)];
            self.send(env, MoveStage::Switch, to, requests);
        } else {
            self.read_page(env);
        }
        MoveStatus::Running
    }

    /// Decides before the switch whether to copy on, to wait, or to lock the shards.
    fn after_unlocked_page(
        &mut self,
        env: &mut CoordinatorEnv<'_>,
        is_caught_up: bool,
    ) -> MoveStatus {
        // The writers change keys faster than the copy follows, even with the spare pages.
        let is_outrun = self.bytes_left == 0;
        // A backup below level 6 pauses the nodes, so that all transactions end (P25).
        if env.callers.are_paused() {
            if is_outrun {
                return MoveStatus::Over;
            }
            self.due_at = env.facts.last_now.time + PAUSE_MICROS;
            return MoveStatus::Running;
        }
        if is_caught_up || Branch::MoveSwitchesEarly.or(is_outrun) {
            return self.begin_switch(env);
        }
        self.read_page(env);
        MoveStatus::Running
    }

    /// Begins the transaction that locks both shards. The receiver is its primary shard, whose
    /// entry commits.
    fn begin_switch(&mut self, env: &mut CoordinatorEnv<'_>) -> MoveStatus {
        let Move { from, to, .. } = self.result.planned;
        // The switch waits for the locks of clients, and so must lock in the order of shards.
        let is_sequential = true;
        let shards = vec![from.min(to), from.max(to)];
        let mut attempt = FirstPhase::new(env.new_attempt_id(), to, shards, is_sequential);
        attempt.expect_locks_in_primary();
        let step = attempt.advance();
        let now = env.facts.last_now.time;
        self.switch = Some(Switch { attempt, started_at: now });
        // All clients of both shards wait during the switch.
        let election_timeout_micros = env.facts.options.election_timeout_ms * 1_000;
        self.due_at = now + LOCKED_TIMEOUTS_MAX * election_timeout_micros;
        self.take_step(env, &step)
    }

    /// Carries out a step of the switch's first phase.
    fn take_step(&mut self, env: &mut CoordinatorEnv<'_>, step: &Step<'_>) -> MoveStatus {
        match (step, &self.switch) {
            (Step::Lock(shards), Some(switch)) => {
                assert_eq!(shards.len(), 1, "a move locks one shard at a time");
                let hold = switch.attempt.hold(WatchCheck::default());
                let lock_shard = moves::hold(self.result.planned.number);
                self.send(env, MoveStage::Switch, shards[0], [hold, lock_shard]);
                MoveStatus::Running
            }
            (Step::Locked, _) => {
                self.read_page(env);
                MoveStatus::Running
            }
            // The switch has committed or failed. It has no retry: the planner begins a new move.
            _ => MoveStatus::Over,
        }
    }
}

fn page_bytes(env: &CoordinatorEnv<'_>) -> usize {
    Limit::MovePageBytes.of(env.facts.options.max_batch_bytes / PAGES_PER_BATCH, SHRUNK_PAGE_BYTES)
}

/// The bytes of the spare pages, which follow the copy's regular allowance.
fn spare_bytes(env: &CoordinatorEnv<'_>) -> u64 {
    SPARE_PAGES * (SPARE_PAGE_FACTOR * page_bytes(env)) as u64
}

impl Coordinator {
    /// Runs a move that the meta shard has recorded, and whose keys have about `bytes`. Without
    /// `bytes`, only ends the move, which another node or an earlier leadership has begun.
    ///
    /// No other move may be under way here: the planner orders the next one only after the last
    /// result. With `replays`, the receiver replays the changes of a large value, and otherwise
    /// gets the whole value again.
    pub fn begin_transfer(
        &mut self,
        env: &mut CoordinatorEnv<'_>,
        planned: Move,
        bytes: Option<u64>,
        replays: bool,
    ) {
        let Move { from, to, .. } = planned;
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
            stage: MoveStage::Page,
            number: 0,
            pages: 0,
            pieces: 0,
            bytes_left: COPY_BYTES_FACTOR * bytes.unwrap_or(0) + spare_bytes(env),
            string_bytes: 0,
            switch: None,
            due_at: Time::NEVER,
        }));
        if bytes.is_some() { transfer.begin_in(env, to) } else { transfer.end_in(env, from) }
    }

    /// Handles a shard's reply to a request of the move.
    pub(super) fn on_transfer_reply(
        &mut self,
        env: &mut CoordinatorEnv<'_>,
        number: u64,
        reply: ShardReply<'_>,
    ) {
        let Some(transfer) = &mut self.transfer else { return };
        // The reply may belong to a request that a timeout has replaced.
        if transfer.number != number {
            return;
        }
        let Move { from, to, .. } = transfer.result.planned;
        match transfer.stage {
            // The outcome is final only once both shards have ended the move, so `end` is repeated.
            MoveStage::End(_) if reply.is_error() => {
                transfer.due_at = env.facts.last_now.time + PAUSE_MICROS;
            }
            MoveStage::End(shard) if shard == from => {
                // The sender answers `end` with 1 if the keys have moved.
                transfer.result.is_committed = reply.kind == ReplyKind::Integer(1);
                transfer.end_in(env, to);
            }
            MoveStage::End(_) => self.move_result = self.transfer.take().map(|ended| ended.result),
            _ => {
                if transfer.on_reply(env, reply) == MoveStatus::Running {
                    return;
                }
                transfer.result.has_differed = reply.bytes == COPY_DIFFERS;
                let text = String::from_utf8_lossy(split_code(reply.bytes).1);
                self.end_transfer(env, reply.is_error().then(|| text.trim().to_owned()));
            }
        }
    }

    /// Repeats a request after a pause, or gives up locks that were held for too long.
    pub fn continue_transfer(&mut self, env: &mut CoordinatorEnv<'_>, now: Time) {
        let Some(transfer) = &mut self.transfer else { return };
        if now < transfer.due_at {
            return;
        }
        transfer.due_at = Time::NEVER;
        match transfer.stage {
            MoveStage::End(shard) => transfer.end_in(env, shard),
            // The copy has waited because clients are paused.
            _ if transfer.switch.is_none() => transfer.read_page(env),
            _ => {
                self.end_transfer(
                    env,
                    Some("the shards would have been locked for too long".into()),
                );
            }
        }
    }

    /// Takes the outcome of the move, if the last reply has ended that move.
    pub fn take_move_result(&mut self) -> Option<MoveResult> {
        self.move_result.take()
    }

    /// The time for [`Self::continue_transfer`].
    pub fn transfer_due_at(&self) -> Time {
        self.transfer.as_ref().map_or(Time::NEVER, |transfer| transfer.due_at)
    }

    /// The number of the move's transaction, until that is decided.
    pub(super) fn switch_number(&self) -> Option<u64> {
        Some(self.transfer.as_ref()?.switch.as_ref()?.attempt.number())
    }

    /// Sends the decision of the switch, if that has begun, and then `end`.
    fn end_transfer(&mut self, env: &mut CoordinatorEnv<'_>, error: Option<String>) {
        let Some(mut transfer) = self.transfer.take() else { return };
        if let Some(Switch { attempt, started_at }) = transfer.switch.take() {
            transfer.result.locked_micros = env.facts.last_now.time.since(started_at);
            self.send_decision(env, &attempt);
        }
        transfer.result.error = error;
        transfer.due_at = Time::NEVER;
        transfer.end_in(env, transfer.result.planned.from);
        self.transfer = Some(transfer);
    }
}
