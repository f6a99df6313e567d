//! The planner of keys: applies edits, measures groups, adds shards, and orders one move of keys
//! after the other (P14, P32).
//!
//! The planner runs on the meta shard's leader. Each *step* copies the stored placement, a
//! [`Sharding`], changes the copy, and writes it back if it differs. The write names the version
//! that it is based on, so a deposed leader overwrites nothing. At most one write is in flight. All
//! other state here is in memory, and ends with the leadership.
//!
//! A tick here is the planner's regular interval. A *move* gives keys of a *sender* shard to a
//! *receiver*, and passes the [`Stage`]s in their order. `flotilla_shard::sharding` chooses the
//! moves, and `node-coordinator/transfer.rs` carries them out.
//!
//! # Invariants
//! - A move is recorded before it begins, and its record stays until its sender has ended it.
//! - Only the node that has recorded a move runs it, and any later leader only ends it. So the maps
//!   of a cluster form one sequence.

pub mod candidates;
pub mod measuring;
pub mod splitting;

use flotilla_kv::following::MARKER;
use flotilla_kv::{ArgsBuf, WHOLE_SHARD, moves};
use flotilla_node_base::event::Notice;
use flotilla_node_base::facts::Facts;
use flotilla_node_base::log_line::{LogLine, LogTopic};
use flotilla_node_coordinator::MoveResult;
use flotilla_node_io::Io;
use flotilla_node_requests::queue::Submission;
use flotilla_node_requests::shard_reply::bulk_in;
use flotilla_node_requests::{ReplyTo, RequestKind, ShardReply};
use flotilla_node_shards::Shards;
use flotilla_raft::Time;
use flotilla_shard::sharding::{
    Edit, Group, GroupReason, Move, MoveReason, ShardCount, Sharding, from_json,
};
use flotilla_shard::{LEVEL_2, Life, META, NodeFacts, NodeId, ShardId, Slot, hashed_part};

use self::measuring::Measuring;
use self::splitting::Splitting;
use super::{Env, Stored, second, tick_micros, today};
use candidates::Candidates;

/// The most edits that wait; their senders repeat the others.
const EDITS_MAX: usize = 512;
/// After a move, clients get this multiple of the time for which its shards were locked, and at
/// least the time that the move took. One tick limits that pause.
const PAUSE_FACTOR: u64 = 3;
/// After a failed move the pause is a quarter of a tick. Further failures double it, this often at
/// most.
const DOUBLINGS_MAX: u32 = 5;
/// The health assessment names an imbalance after this many ticks: three rounds of measurements.
pub const LASTING_TICKS: u64 = 75;
/// A node that has both shards needs no room for a move up to this size, so that a new node can
/// relieve a full cluster.
const SMALL_MOVE_BYTES: u64 = 64 << 20;
/// One move takes keys with about this many bytes of search index. The receiver's entries and
/// searches wait until it has indexed those keys, which takes about 15 ms.
const STEP_INDEX_BYTES: u64 = 512 << 10;
/// A move needs room for this multiple of its bytes: for its pages in the log, and for the copy.
const ROOM_FACTOR: u64 = 2;
/// The note for a group that no shard can hold.
const TOO_LARGE: &str =
    "keys that are used together fill two thirds of a node's memory: see `flotilla groups`";

/// A recorded move that the coordinator is to carry out.
#[derive(Debug)]
pub struct Order {
    /// The move that the planner has ordered.
    pub planned: Move,
    /// The bytes of the keys; `None` if the coordinator is only to end the move.
    pub bytes: Option<u64>,
    /// Whether the receiver replays the changes of a large value, or gets the whole value again.
    pub replays: bool,
}

/// The state of the planner of keys.
#[derive(Debug, Default)]
pub struct Planner {
    /// Whether the planner has taken a step in this leadership.
    pub is_leading: bool,
    /// The edits that are not stored yet, oldest first.
    pub edits: Vec<Edit>,
    /// The node whose clients use the newest found group. The planner prefers the shards that this
    /// node leads, which saves those clients a hop.
    pub last_finder: Option<NodeId>,
    /// The number of the write that is in flight, and the number of edits in it.
    pub writing: Option<(u64, usize)>,
    /// What the planner waits for.
    pub stage: Stage,
    /// The failed moves in a row.
    pub failures: u32,
    /// Whether the copy of the last move has differed from the sender's keys. The next move then
    /// replays nothing, in case a replay was the cause.
    pub has_differed: bool,
    /// The start of the last move that this node has recorded.
    pub begun_at: Time,
    /// No move begins before this time.
    pub not_before: Time,
    /// The reason why no move is under way, although one is due.
    pub obstacle: Option<String>,
    /// Whether the last planned move has found no room.
    pub lacks_room: bool,
    /// The pairs of shards whose move lacks room, so that other moves go first.
    pub blocked: Vec<[ShardId; 2]>,
    /// Since when a shard is far above its share although no keys move.
    pub heavy_since: Option<Time>,
    /// The found groups that wait for their admission.
    pub candidates: Candidates,
    /// The measurements of the groups' bytes and calls.
    pub measuring: Measuring,
    /// Decides when `shards auto` raises the number of shards.
    pub splitting: Splitting,
    /// A shard that stays far above its even part of the data, with the
    /// cause.
    pub heavy_shard: Option<(ShardId, String)>,
}

/// The progress of the next move.
#[derive(Debug, Default)]
pub enum Stage {
    /// No move is chosen.
    #[default]
    Idle,
    /// The request with this number asks the sender how many of the chosen slots fit into one move.
    Measuring(u64, Move),
    /// The part of the chosen move that fits ends with this slot, and has these bytes.
    Measured(Move, Slot, u64),
    /// The write of a move with these bytes is in flight, or has succeeded.
    Recording(Move, u64),
    /// The coordinator runs or ends the recorded move.
    Running,
    /// The move is over. Its result stays until the stored placement has dropped the move.
    Ended(MoveResult),
}

impl Planner {
    /// Takes a group that a node has *found* in samples of its clients' calls.
    pub(super) fn propose(&mut self, group: Group, second: u64) {
        self.candidates.add(group, second);
    }

    /// Queues an edit for the next step, unless it repeats a queued one.
    pub(super) fn queue(&mut self, edit: Edit) {
        // An operator's edits may undo each other, so only the last one counts as a repetition.
        let is_repeated = if is_found(&edit) {
            self.edits.contains(&edit)
        } else {
            self.edits.last() == Some(&edit)
        };
        if self.edits.len() < EDITS_MAX && !is_repeated {
            self.edits.push(edit);
        }
    }

    /// Forgets all but a running move, since another node leads the meta shard.
    pub(super) fn resign(&mut self) {
        let stage = if matches!(self.stage, Stage::Running) { Stage::Running } else { Stage::Idle };
        *self = Self { stage, ..Self::default() };
    }

    /// Takes the next step, and writes the placement if that has changed it. Returns a move for the
    /// coordinator.
    pub(super) fn advance(&mut self, env: &mut Env<'_>, stored: &Stored) -> Option<Order> {
        self.is_leading = true;
        // `stored` may lack the write that is in flight.
        if self.writing.is_some() {
            return None;
        }
        let mut next = stored.sharding.clone();
        // The option for the first number of shards counts only for a cluster that has never stored
        // a placement, and was founded at a level with moves.
        let is_new = !stored.is_written && env.facts.record.as_ref()?.level() >= LEVEL_2;
        let first = env.facts.options.first_shards.filter(|_| is_new);
        next.is_auto |= first == Some(ShardCount::Auto);
        for group in self.candidates.admit(&next, self.measuring.sizes(), second(env.facts)) {
            self.queue(Edit::Add(group));
        }
        for edit in &self.edits {
            let sizes = self.measuring.sizes();
            let is_too_large = |group| !sizes.may_join(&next.joined_by(group));
            // Only an operator may join groups into one that is too large.
            if !matches!(edit, Edit::Add(group) if is_found(edit) && is_too_large(group)) {
                // The edit may have become invalid since it was queued. The operator then gets the
                // refusal with the next repetition of the request.
                _ = next.apply(edit);
            }
        }
        // Nodes of 0.5.0 take an importer's batches for calls, and fuse all busy keys.
        next.groups.retain(|group| !is_of_importer(group));
        self.splitting.advance(env, &mut next);
        env.planning.want_shards(env.facts, next.shards);
        if self.measuring.advance(env, &next, &self.candidates) {
            let is_near = |shard: &ShardId| {
                env.shards
                    .target_of(env.facts, env.io, *shard)
                    .is_some_and(|(_, leader)| Some(leader) == self.last_finder)
            };
            let near: Vec<_> = next.wanted_shards().filter(is_near).collect();
            next.review_groups(self.measuring.sizes(), &near, today(env.facts));
        }
        let order = self.advance_move(env, &mut next);
        env.planning.balanced_nodes_max = self.balanced_nodes_max(env.facts, &next);
        self.heavy_shard = self.watch_imbalance(env.facts, &next);
        // An operator's edit counts only once there is a record, even if the edit changes nothing.
        let needs_first_record = !stored.is_written && (first.is_some() || self.has_edits());
        if next != stored.sharding || needs_first_record {
            let number = env.requests.next_number();
            submit(env, META, number, moves::store(stored.version, &next));
            self.writing = Some((number, self.edits.len()));
        } else {
            self.edits.clear();
        }
        order
    }

    /// Returns the shard that has long been far above its share although no keys move, with the
    /// cause.
    pub fn watch_imbalance(
        &mut self,
        facts: &Facts,
        sharding: &Sharding,
    ) -> Option<(ShardId, String)> {
        let heavy = sharding.heavy_shard(self.measuring.sizes());
        if heavy.is_none() || sharding.moving.is_some() {
            self.heavy_since = None;
            return None;
        }
        let now = facts.last_now.time;
        let since = *self.heavy_since.get_or_insert(now);
        if now.since(since) < LASTING_TICKS * tick_micros(facts) {
            return None;
        }
        heavy
    }

    /// Handles the reply to the request with this number: a write, or a measurement.
    pub(super) fn on_reply(&mut self, number: u64, reply: ShardReply<'_>) {
        self.measuring.on_reply(number, reply);
        let written = self.writing.take_if(|(of, _)| *of == number);
        // After an error the edits stay, and the next step applies them again.
        if let Some((_, edits)) = written
            && !reply.is_error()
        {
            self.edits.drain(..edits);
        }
        self.stage = match std::mem::take(&mut self.stage) {
            // The record may be stored nevertheless. A later step then only ends that move.
            Stage::Recording(..) if written.is_some() && reply.is_error() => Stage::Idle,
            Stage::Measuring(of, whole) if of == number => {
                let measured = bulk_in(reply.bytes).and_then(from_json);
                measured.map_or(Stage::Idle, |(last, bytes)| Stage::Measured(whole, last, bytes))
            }
            stage => stage,
        };
    }

    /// Records the result of a move, and sets the pause before the next one.
    pub(super) fn on_move_ended(&mut self, facts: &Facts, io: &mut Io, result: MoveResult) {
        let took = facts.last_now.time.since(self.begun_at);
        let mut pause = (PAUSE_FACTOR * result.locked_micros).max(took).min(tick_micros(facts));
        self.obstacle = None;
        if result.is_committed {
            self.failures = 0;
            self.has_differed = false;
            let Move { from, to, slots, reason, .. } = &result.planned;
            let line = LogLine::info(LogTopic::Move, "moved keys")
                .with("from_shard", from)
                .with("to_shard", to);
            io.log(
                line.with("slots", slot_count(slots))
                    .with("reason", purpose(*reason))
                    .with("millis", took / 1_000),
            );
        } else if let Some(error) = &result.error {
            let Move { from, to, .. } = result.planned;
            let text =
                format!("a move of keys from shard {from} to shard {to} begins again: {error}");
            io.notice(if result.has_differed {
                Notice::Warning(text.clone())
            } else {
                Notice::Info(text.clone())
            });
            pause = (tick_micros(facts) / 4) << self.failures.min(DOUBLINGS_MAX);
            self.failures += 1;
            self.obstacle = Some(text);
            self.has_differed = result.has_differed;
        }
        self.not_before = facts.last_now.time + pause;
        self.stage = Stage::Ended(result);
    }

    /// The end of the pause between two moves.
    pub(super) fn pauses_until(&self, now: Time) -> Option<Time> {
        Some(self.not_before).filter(|until| *until > now)
    }

    /// Whether a request of the operator is not written yet.
    pub(super) fn has_edits(&self) -> bool {
        !self.edits.iter().all(is_found)
    }

    /// The estimated bytes of a group; `None` until all its members are measured.
    pub(super) fn bytes_of(&self, group: &Group) -> Option<u64> {
        let sizes = self.measuring.sizes();
        sizes.covers(&group.members).then(|| sizes.of(group))
    }

    /// Lines for the operator. They name no key, since every user may read them.
    pub(super) fn notes(&self, facts: &Facts, sharding: &Sharding) -> Vec<String> {
        if !self.is_leading {
            return Vec::new();
        }
        let moving = sharding.moving.as_ref().map(|Move { from, to, slots, reason, .. }| {
            let slots = slot_count(slots);
            let why = purpose(*reason);
            format!("moving keys of {slots} slots from shard {from} to shard {to}, {why}")
        });
        let is_too_large =
            |group| sharding.shards > 1 && self.measuring.sizes().is_too_large(group);
        let large = (sharding.groups.iter().any(is_too_large) || !sharding.oversized.is_empty())
            .then(|| TOO_LARGE.to_owned());
        [moving, self.obstacle.clone(), self.splitting.note(facts, sharding), large]
            .into_iter()
            .flatten()
            .collect()
    }

    /// Limits the planner of replicas, which under `shards auto` moves replicas for balance only
    /// while at most this many nodes run. So shards split before replicas spread to new nodes. 0
    /// forbids such moves, and `usize::MAX` always allows them.
    fn balanced_nodes_max(&self, facts: &Facts, sharding: &Sharding) -> usize {
        // Moves of keys may wait for long, and for the very room that a replica's move frees.
        let is_stuck = self.lacks_room || self.failures > DOUBLINGS_MAX || facts.imports_all_keys();
        if sharding.is_auto && !sharding.is_settled() {
            return if is_stuck { usize::MAX } else { 0 };
        }
        self.splitting.nodes_without_split(facts, sharding)
    }

    /// Takes a move to its next stage, by that stage and by the move that is recorded in `next`.
    fn advance_move(&mut self, env: &mut Env<'_>, next: &mut Sharding) -> Option<Order> {
        let replays = !self.has_differed;
        let (stage, order) = match (std::mem::take(&mut self.stage), next.moving.clone()) {
            (stage @ (Stage::Running | Stage::Measuring(..)), _) => (stage, None),
            // The stage stays, so that a failed write of the result is repeated.
            (Stage::Ended(result), Some(moving)) if result.planned == moving => {
                next.moving = None;
                if result.is_committed {
                    next.map = moving.next;
                    next.keep_goal();
                }
                (Stage::Ended(result), None)
            }
            // This planner's record is stored, so the move may begin.
            (Stage::Recording(planned, bytes), Some(moving)) if planned == moving => {
                (Stage::Running, Some(Order { planned, bytes: Some(bytes), replays }))
            }
            // Nobody is known to run this move. Its sender must end it, and say whether it has
            // happened.
            (_, Some(planned)) if env.facts.members.placement(planned.to).is_some() => {
                (Stage::Running, Some(Order { planned, bytes: None, replays }))
            }
            // This node does not know the receiver yet, and so has no request queue for it.
            (_, Some(_)) => (Stage::Idle, None),
            // A measurement counts only if no other move has begun since.
            (Stage::Measured(whole, last, bytes), None) if whole.number == next.moves + 1 => {
                (self.record(env, next, next.shortened(&whole, last), bytes), None)
            }
            (_, None) => (self.plan(env, next), None),
        };
        self.stage = stage;
        order
    }

    /// Chooses the slots to move next, and asks their sender how many of them fit into one move.
    /// Stays idle during a pause, or if no move is possible.
    fn plan(&mut self, env: &mut Env<'_>, sharding: &Sharding) -> Stage {
        if env.facts.last_now.time < self.not_before {
            return Stage::Idle;
        }
        let obstacle_in = |shard: ShardId| match env.facts.members.placement(shard) {
            _ if env.facts.imports_all_keys() => Some("the import to be cut over".to_owned()),
            None => Some(format!("shard {shard} to be created, on as many live nodes as replicas")),
            Some(it) if it.goal.is_some() => {
                Some(format!("a replica of shard {shard} to be copied"))
            }
            Some(_) => env
                .shards
                .target_of(env.facts, env.io, shard)
                .is_none()
                .then(|| format!("a leader of shard {shard}")),
        };
        let Some(whole) =
            sharding.next_move_except(&self.blocked, |shard| obstacle_in(shard).is_none())
        else {
            // All other moves are done, so the next step tries those again that have lacked room.
            if !std::mem::take(&mut self.blocked).is_empty() {
                return Stage::Idle;
            }
            let due = sharding.next_move(|_| true);
            let obstacle = due.and_then(|due| obstacle_in(due.from).or(obstacle_in(due.to)));
            self.obstacle = obstacle.map(|what| format!("moves of keys wait for {what}"));
            return Stage::Idle;
        };
        let number = env.requests.next_number();
        let bytes = env.facts.budget.move_share().min(indexed_step_bytes(env.shards, whole.from));
        let measure = moves::measure_within(&whole, env.facts.options.move_keys, bytes);
        submit(env, whole.from, number, measure);
        Stage::Measuring(number, whole)
    }

    /// Records a move in `next`, if the receiver's nodes have room for its pages and its copy.
    fn record(
        &mut self,
        env: &mut Env<'_>,
        next: &mut Sharding,
        planned: Move,
        bytes: u64,
    ) -> Stage {
        let members = &env.facts.members;
        let now = env.facts.last_now.time;
        let needs_room = |node: &&NodeId| {
            bytes > SMALL_MOVE_BYTES || !members.voters_of(planned.from).contains(node)
        };
        let mut receivers = members.voters_of(planned.to).iter().filter(needs_room).peekable();
        let survey = env.planning.survey(env.facts, env.io, now);
        // A new planner has no reports yet, and so knows of no room.
        if survey.is_none() && receivers.peek().is_some() {
            env.planning.start_reports(env.facts);
            self.not_before = now + tick_micros(env.facts);
            return Stage::Idle;
        }
        let nodes = survey.unwrap_or_default().nodes;
        let is_full = |it: &NodeFacts| it.life == Life::Up && it.room_bytes < ROOM_FACTOR * bytes;
        let full = receivers.find(|node| nodes.get(node).is_some_and(is_full));
        self.lacks_room = full.is_some();
        if let Some(node) = full {
            let mib = (ROOM_FACTOR * bytes).div_ceil(1 << 20);
            self.obstacle = Some(format!(
                "moves of keys wait for {mib} MiB of free memory and disk on node {node}"
            ));
            if planned.reason == MoveReason::Group {
                self.blocked.push([planned.from, planned.to]);
            } else {
                self.blocked.clear();
            }
            self.not_before = now + tick_micros(env.facts);
            return Stage::Idle;
        }
        // The reason for a failure stays visible during the next attempt.
        self.obstacle.take_if(|_| self.failures == 0);
        self.begun_at = now;
        next.keep_goal();
        next.moves = planned.number;
        next.moving = Some(planned.clone());
        Stage::Recording(planned, bytes)
    }
}

/// The bytes of a sender's keys that have about [`STEP_INDEX_BYTES`] of index. Without a replica of
/// the sender, this node judges by its other replicas.
pub fn indexed_step_bytes(shards: &Shards, sender: ShardId) -> u64 {
    if shards.indexing.catalog().is_empty() {
        return u64::MAX;
    }
    let tables = shards.replicas.values().filter(|it| it.shard != META);
    let tables = tables.map(|replica| (replica.shard, replica.table_figures()));
    // An unfinished index says little about its size.
    let known = tables.filter(|(_, table)| table.keys > 0 && table.index_builds.is_empty());
    let best = known.max_by_key(|(shard, table)| (*shard == sender, table.index_bytes));
    let Some((_, table)) = best else { return STEP_INDEX_BYTES };
    let key_bytes = table.memory.saturating_sub(table.index_bytes);
    (STEP_INDEX_BYTES.saturating_mul(key_bytes) / table.index_bytes.max(1)).max(1)
}

/// Whether an edit comes from a node's samples, and not from the operator.
fn is_found(edit: &Edit) -> bool {
    matches!(edit, Edit::Add(group) if group.reason != GroupReason::Operator)
}

/// Whether the cluster has found a group in the transactions of `flotilla import --follow`.
fn is_of_importer(group: &Group) -> bool {
    group.reason != GroupReason::Operator && group.members.keys.contains(hashed_part(MARKER))
}

/// Sends a write to the meta shard, or a read to another shard.
fn submit(env: &mut Env<'_>, shard: ShardId, number: u64, args: ArgsBuf) {
    let kind = if shard == META { RequestKind::Write } else { RequestKind::Read };
    let request = Submission::single(
        WHOLE_SHARD,
        args,
        ReplyTo::Planner { number },
        env.facts.request_deadline(),
    );
    env.requests.submit_own(shard, kind, request);
}

fn slot_count(ranges: &[(Slot, Slot)]) -> u16 {
    ranges.iter().map(|(first, last)| last.0 - first.0 + 1).sum()
}

/// The reason for a move, in words for the operator.
fn purpose(reason: MoveReason) -> &'static str {
    if reason == MoveReason::Group { "for a group" } else { "to even out the shares" }
}
