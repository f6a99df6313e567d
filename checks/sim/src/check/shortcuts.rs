//! Compares each shortcut with the truth at the moment of its use.
//!
//! The node shows its steps to a [probe], which passes them to the checkers of their shard within
//! the node's turn. A step that depends on other machines is kept in [`Uses`] until the turn's end;
//! no other machine changes meanwhile. The keyspace itself checks its rollbacks whenever the
//! simulator runs.
//!
//! Clients seldom read just the key that a holder must not serve. So the simulator *tries* such
//! reads at the end of a holder's turn: a recent read while the holder lacks a committed entry, and
//! a read of each reserved key.

use std::cell::RefCell;
use std::collections::BTreeMap;

use flotilla_kv::scripts::Message;
use flotilla_kv::{ArgsBuf, WHOLE_SHARD};
use flotilla_node::Node;
use flotilla_node::probe::{self, ReadId, Reply, Step};
use flotilla_raft::{Index, Time};
use flotilla_shard::{META, NodeId, ShardId, slot_of};

use super::backlogs::BacklogCheck;
use super::confirmations::ConfirmedRead;
use super::pipelines::Pipelines;
use super::read_clocks::{ClockSource, TimedRead};
use super::reads;
use super::reads::Reads;
use super::reservations::Reservations;
use super::versions::Versions;
use crate::clock::{MILLI, Micros};
use crate::counters::Counters;

/// A shard without a commit for this long is idle: its leases have been renewed without entries,
/// and its clock is behind.
const IDLE_AFTER: Micros = 500 * MILLI;

thread_local! {
    /// The running turn. A probe is a plain function, and has no state of its own.
    static TURN: RefCell<Option<Turn>> = const { RefCell::new(None) };
}

/// The truth about all shards.
#[derive(Debug, Default)]
pub(crate) struct Shortcuts {
    shards: BTreeMap<ShardId, Truth>,
    uses: Uses,
}

/// The shortcuts of the last turn that are judged by the records of all machines.
#[derive(Debug, Default)]
pub(super) struct Uses {
    pub(super) confirmed: Vec<ConfirmedRead>,
    pub(super) timed: Vec<TimedRead>,
    pub(super) filtered: Vec<(NodeId, Message)>,
}

#[derive(Debug, Default)]
struct Truth {
    reads: Reads,
    backlog: BacklogCheck,
    pipelines: Pipelines,
    reservations: Reservations,
    versions: Versions,
    committed_at: Micros,
}

/// One turn of a node.
#[derive(Default)]
struct Turn {
    shortcuts: Shortcuts,
    machine: usize,
    now: Micros,
    failure: Option<String>,
    /// Whether the simulator itself reads, and no client.
    is_trial: bool,
    counts: Counts,
    leased_reads: Vec<ArgsBuf>,
}

/// The checks of one turn; [`Counters`] describes them.
#[derive(Default)]
struct Counts {
    read_indexes: u64,
    replies: u64,
    idle_replies: u64,
    lagging_replies: u64,
    locked_reads: u64,
    trial_reads: u64,
    replays: u64,
    positions: u64,
    versions: u64,
    single_rounds: u64,
}

impl Shortcuts {
    /// Watches the node of a machine until [`Self::end_turn`].
    pub(crate) fn begin_turn(&mut self, machine: usize, now: Micros) {
        let mut shortcuts = std::mem::take(self);
        shortcuts.uses.confirmed.clear();
        shortcuts.uses.timed.clear();
        shortcuts.uses.filtered.clear();
        TURN.set(Some(Turn { shortcuts, machine, now, ..Turn::default() }));
        probe::install(Some(on_step));
    }

    /// Records the turn's reads and commits. `time` is that of the node's clock. Returns the
    /// clients' reads that a lease has served; the error is the turn's first wrong shortcut.
    pub(crate) fn end_turn(
        &mut self,
        node: &Node,
        time: Time,
        counters: &mut Counters,
    ) -> Result<Vec<ArgsBuf>, String> {
        for (shard, _) in node.members().placements() {
            if node.core(shard).is_some_and(|core| core.leased_index(time).is_some()) {
                try_reads(node, shard, counters);
            }
        }
        probe::install(None);
        let Turn { shortcuts, machine, now, mut failure, counts, leased_reads, .. } =
            TURN.take().expect("a turn has begun");
        *self = shortcuts;
        counts.add_to(counters);
        for (shard, next_read) in node.next_reads() {
            let truth = self.shards.entry(shard).or_default();
            truth.reads.on_begun(node.origin(), next_read, now);
            match truth.end_turn(machine, node, shard, now) {
                Ok(woken) => counters.wakeups_checked += woken,
                Err(wrong) => _ = failure.get_or_insert(failure_of(machine, shard, &wrong)),
            }
        }
        failure.map_or(Ok(leased_reads), Err)
    }

    pub(super) fn uses(&self) -> &Uses {
        &self.uses
    }
}

impl Truth {
    fn end_turn(
        &mut self,
        machine: usize,
        node: &Node,
        shard: ShardId,
        now: Micros,
    ) -> Result<u64, String> {
        self.reads.end_turn();
        let before = self.reads.committed();
        if let Some(core) = node.core(shard)
            && self.reads.on_commit(core.commit_index())
        {
            self.committed_at = now;
            self.reservations.on_first_commit(before, core);
        }
        self.reservations.end_turn(machine, node, shard, now)
    }
}

impl Turn {
    fn check(&mut self, shard: ShardId, step: Step<'_>) -> Result<(), String> {
        let Self { shortcuts: Shortcuts { shards, uses }, counts, .. } = self;
        let machine = self.machine;
        let truth = shards.entry(shard).or_default();
        match step {
            Step::Applied(table, entry) => {
                truth.reservations.on_applied(machine, table, entry);
                counts.lagging_replies += truth.reads.on_applied(table)?;
                counts.replays += u64::from(truth.backlog.on_applied(machine, table, entry)?);
            }
            Step::Executed(index, answers) => truth.pipelines.on_executed(index, answers),
            Step::ReadIndex(read, index) => {
                counts.read_indexes += u64::from(!self.is_trial);
                truth.reads.on_read_index(read, index)?;
                truth.reads.on_released(read);
            }
            Step::Replied(reply) => return self.on_reply(shard, reply),
            Step::RepliedAtCut(reply) => reads::compare(reply)?,
            Step::Delivered(delivery) => {
                counts.positions += u64::from(truth.pipelines.on_delivered(delivery)?);
            }
            Step::ReadBegan(number) => {
                truth.versions.on_began(machine, number, truth.reads.committed_by_now());
            }
            Step::ReadUnvalidated(number, mark) => {
                counts.single_rounds += 1;
                truth.versions.on_unvalidated(machine, number, mark)?;
            }
            Step::Filtered(peer, message) => uses.filtered.push((peer, message.clone())),
        }
        Ok(())
    }

    fn on_reply(&mut self, shard: ShardId, reply: Reply<'_>) -> Result<(), String> {
        let Self { shortcuts: Shortcuts { shards, uses }, counts, .. } = self;
        let truth = shards.entry(shard).or_default();
        let Reply { read, table, clock_ms, is_of_leader, .. } = reply;
        let start = truth.reads.start_of(read, self.now);
        if self.is_trial {
            counts.trial_reads += 1;
        } else {
            let is_idle = shard != META && self.now - truth.committed_at >= IDLE_AFTER;
            counts.replies += 1;
            counts.idle_replies += u64::from(is_idle && reply.slot != WHOLE_SHARD);
            counts.locked_reads += u64::from(is_of_leader && table.lock_queue_end().is_some());
            truth.reads.remember(reply);
            if read == ReadId::Leased {
                self.leased_reads.push(reply.args.into());
            }
        }
        let source = match read {
            ReadId::Queued(origin, number) => {
                truth.pipelines.on_read(origin, number, Index(table.applied_index()));
                let is_of_follower = !is_of_leader;
                uses.confirmed.push(ConfirmedRead { shard, began: start.at, is_of_follower });
                if is_of_leader { ClockSource::Leader } else { ClockSource::Peer }
            }
            ReadId::Leased => {
                ClockSource::Holder { applied_ms: table.clock_ms(), ahead_ms: table.ahead_ms() }
            }
        };
        if table.next_expiry_ms().is_some() {
            uses.timed.push(TimedRead { shard, began: start.at, clock_ms, source });
        }
        truth.reservations.on_reply(reply, start.committed, self.now);
        counts.versions += truth.versions.on_reply(self.machine, reply)?;
        truth.reads.on_reply(reply, self.is_trial)
    }
}

impl Counts {
    fn add_to(&self, counters: &mut Counters) {
        counters.read_indexes_checked += self.read_indexes;
        counters.replies_checked += self.replies;
        counters.idle_replies_checked += self.idle_replies;
        counters.lagging_replies_checked += self.lagging_replies;
        counters.locked_reads_checked += self.locked_reads;
        counters.trial_reads += self.trial_reads;
        counters.backlogs_replayed += self.replays;
        counters.positions_checked += self.positions;
        counters.versions_checked += self.versions;
        counters.single_rounds_checked += self.single_rounds;
    }
}

/// Tries the reads that a lease holder may have to refuse now.
fn try_reads(holder: &Node, shard: ShardId, counters: &mut Counters) {
    let Some(table) = holder.table(shard) else { return };
    let (recent, reserved) = with_turn(|turn| {
        turn.is_trial = true;
        let truth = turn.shortcuts.shards.entry(shard).or_default();
        let lags = table.applied_index() < truth.reads.committed().0;
        let recent = if lags { truth.reads.next_recent() } else { None };
        (recent, truth.reservations.trial_reads(turn.now))
    });
    if let Some((slot, args)) = recent {
        holder.try_leased_read(shard, slot, args.as_args());
    }
    for args in reserved.iter().map(ArgsBuf::as_args) {
        let key = args.get(1).expect("the read names a key");
        if table.awaited_key(args.database(), key).is_some() {
            counters.reservations_checked += 1;
            holder.try_leased_read(shard, slot_of(key).0, args);
        }
    }
}

fn on_step(shard: ShardId, step: Step<'_>) {
    with_turn(|turn| {
        if let Err(wrong) = turn.check(shard, step) {
            turn.failure.get_or_insert(failure_of(turn.machine, shard, &wrong));
        }
    });
}

fn with_turn<T>(work: impl FnOnce(&mut Turn) -> T) -> T {
    TURN.with_borrow_mut(|turn| work(turn.as_mut().expect("a turn has begun")))
}

fn failure_of(machine: usize, shard: ShardId, wrong: &str) -> String {
    format!("node {} shard {shard}: {wrong}", machine + 1)
}
