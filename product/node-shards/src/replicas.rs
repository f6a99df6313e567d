//! The replicas of a node, with cached summaries of their state.
//!
//! A turn checks many times whether any replica has something to apply, propose or free, and when
//! the next deadline is. Most replicas have been idle since the last turn. So the summaries are
//! cached, and only those of mutably borrowed replicas are recomputed.
//!
//! Invariant: a replica's cached summary equals the current result of [`Summary::of`].
//!
//! Every mutable borrow of a replica drops its summary, so a replica may change only through this
//! type. The simulator checks the invariant with [`Replicas::check`].

use std::cell::Cell;

use bitflags::bitflags;
use flotilla_kv::Machine;
use flotilla_node_base::small_map::SmallMap;
use flotilla_raft::Time;
use flotilla_shard::{META, ShardId};
use smallvec::SmallVec;

use crate::leader::LeaderState;
use crate::replica::offload::TableChange;
use crate::replica::{Replica, State};

/// The replicas by their shards.
#[derive(Debug, Default)]
pub struct Replicas {
    all: SmallMap<ShardId, CachedReplica>,
    /// The cached summary of each [`BLOCK`] replicas, since few of a thousand change in a turn.
    /// Empty if the node has no more than one block.
    blocks: Vec<Cache>,
    /// The cached summary of all replicas.
    together: Cache,
}

/// The number of replicas that share a block summary.
pub const BLOCK: usize = 32;

/// A replica and its cached summary.
#[derive(Debug)]
struct CachedReplica {
    replica: Replica,
    summary: Cache,
}

/// A cached summary. A caller loads only the fields that it uses, unlike from an `Option`.
#[derive(Debug)]
struct Cache {
    summary: Cell<Summary>,
    /// False if a replica may have changed since the summary was computed.
    is_current: Cell<bool>,
}

/// A summary of one replica or several. For several, a flag is set if it holds for any.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Summary {
    /// The Raft core's deadline; the earliest of several.
    pub due: Time,
    /// Bytes of the log's entries; the sum of several.
    pub log_bytes: u64,
    /// The work of their replay beyond those bytes; the sum of several.
    pub(crate) replay_bytes: u64,
    /// The next timeout of a woken client.
    pub wakeups_at: Time,
    flags: Flags,
}

bitflags! {
    /// The states of a replica that a turn must attend to. Each turn combines them several times.
    #[derive(Clone, Copy, Debug, PartialEq, Eq)]
    pub struct Flags: u16 {
        /// Committed entries wait to be applied.
        const BACKLOG = 1 << 0;
        /// A heavy entry or read waits for a job.
        const NEEDS_JOB = 1 << 1;
        /// The leader has long work: a job, or scripts that wait for further entries.
        const BUSY = 1 << 2;
        /// The replica is restoring its state from disk.
        const LOADING = 1 << 3;
        /// The table is missing or incomplete.
        const PARTIAL = 1 << 4;
        /// The leader has reads to confirm or serve, or a clock entry to propose.
        const WORK = 1 << 5;
        /// The leader has commands that it can propose.
        const STAGED = 1 << 6;
        /// The leader has a key that expires.
        const EXPIRIES = 1 << 7;
        /// The replica has memory to free.
        const GARBAGE = 1 << 8;
        /// The snapshot on disk is unreadable, or a damaged entry needs a snapshot that covers it.
        const LACKS_SNAPSHOT = 1 << 9;
        /// The shard takes part in open cross-shard transactions.
        const TRANSACTIONS = 1 << 10;
        /// The leader has changed keys that blocked clients wait for.
        const WAKEUPS = 1 << 11;
        /// The leader has reserved keys for woken clients, or a push in flight may wake one.
        const RESERVATIONS = 1 << 12;
        /// The replica leads, has applied its term's first entry, and has its table here.
        const LEADS = 1 << 13;
        /// The leader takes part in a cut.
        const BARRIERS = 1 << 14;
        /// A request waits for a final grant of memory.
        const AWAITS_MEMORY = 1 << 15;
    }
}

impl Summary {
    /// The summary of no replicas.
    const NOTHING: Self = Self {
        due: Time::NEVER,
        log_bytes: 0,
        replay_bytes: 0,
        wakeups_at: Time::NEVER,
        flags: Flags::empty(),
    };

    /// Computes the summary of one replica.
    fn of(replica: &Replica) -> Self {
        let machine = replica.machine();
        let is_loading = replica.is_loading();
        let mut flags = Flags::empty();
        flags.set(Flags::BACKLOG, replica.has_backlog());
        flags.set(Flags::NEEDS_JOB, replica.needs_job());
        flags.set(Flags::BUSY, replica.is_busy());
        flags.set(Flags::LOADING, is_loading);
        flags.set(Flags::PARTIAL, !replica.has_table() || is_loading);
        flags.set(Flags::GARBAGE, replica.has_garbage());
        flags.set(Flags::LACKS_SNAPSHOT, replica.mending_snapshot().is_some());
        flags.set(Flags::TRANSACTIONS, machine.is_some_and(Machine::has_open_transactions));
        flags.set(Flags::AWAITS_MEMORY, machine.and_then(Machine::memory_wait).is_some());
        let has_barriers = |lead: &LeaderState| lead.reads.barriers.are_active();
        flags.set(Flags::BARRIERS, replica.lead.as_ref().is_some_and(has_barriers));
        let mut wakeups_at = Time::NEVER;
        // A leader can serve and propose only once its term's first entry is applied, and while its
        // table is here.
        let open = replica.lead.as_ref().filter(|_| replica.is_open());
        if let Some((lead, machine)) = open.zip(machine) {
            let has_wakeups =
                machine.has_awaited_changes() || lead.wakeups.has_unchecked(replica.applied);
            flags.insert(Flags::LEADS);
            flags.set(Flags::WORK, lead.has_work(replica.applied) || replica.has_urgent_read());
            flags.set(Flags::STAGED, lead.has_staged());
            flags.set(Flags::EXPIRIES, machine.next_expiry_ms().is_some());
            flags.set(Flags::WAKEUPS, has_wakeups);
            let is_waking = !lead.wakeups.reservations.is_empty() || !lead.pushes.is_idle();
            flags.set(Flags::RESERVATIONS, is_waking);
            wakeups_at = lead.wakeups.deadline();
        }
        let due = replica.raft.deadline().min(replica.deferred_until.unwrap_or(Time::NEVER));
        Self {
            due: if replica.has_diverged() { Time::NEVER } else { due },
            log_bytes: replica.raft.log_bytes(),
            replay_bytes: replica.replay_bytes(),
            wakeups_at,
            flags,
        }
    }

    /// Whether any of these flags is set.
    #[inline]
    pub fn has(&self, flags: Flags) -> bool {
        self.flags.intersects(flags)
    }

    /// Combines two summaries.
    #[inline]
    fn with(self, other: Self) -> Self {
        Self {
            due: self.due.min(other.due),
            log_bytes: self.log_bytes + other.log_bytes,
            replay_bytes: self.replay_bytes + other.replay_bytes,
            wakeups_at: self.wakeups_at.min(other.wakeups_at),
            flags: self.flags | other.flags,
        }
    }
}

impl Default for Cache {
    fn default() -> Self {
        Self { summary: Cell::new(Summary::NOTHING), is_current: Cell::new(false) }
    }
}

impl Cache {
    #[inline(always)]
    fn get_or_compute(&self, compute: impl FnOnce() -> Summary) -> Summary {
        if !self.is_current.get() {
            self.refresh(compute);
        }
        self.summary.get()
    }

    #[inline(never)]
    fn refresh(&self, compute: impl FnOnce() -> Summary) {
        self.summary.set(compute());
        self.is_current.set(true);
    }

    fn invalidate(&self) {
        self.is_current.set(false);
    }

    fn agrees_with(&self, summary: Summary) -> bool {
        !self.is_current.get() || self.summary.get() == summary
    }
}

impl CachedReplica {
    #[inline(always)]
    fn summary(&self) -> Summary {
        self.summary.get_or_compute(|| Summary::of(&self.replica))
    }

    fn invalidate(&mut self) -> &mut Replica {
        self.summary.invalidate();
        &mut self.replica
    }
}

impl Replicas {
    /// The summary of all replicas.
    #[inline(always)]
    pub fn summary(&self) -> Summary {
        self.together.get_or_compute(|| self.combine())
    }

    fn combine(&self) -> Summary {
        if self.blocks.is_empty() {
            self.all.values().map(CachedReplica::summary).fold(Summary::NOTHING, Summary::with)
        } else {
            let blocks = (0..self.blocks.len()).map(|block| self.block(block));
            blocks.fold(Summary::NOTHING, Summary::with)
        }
    }

    /// The summary of one block of replicas.
    fn block(&self, block: usize) -> Summary {
        self.blocks[block].get_or_compute(|| {
            let summaries = self.in_block(block).map(CachedReplica::summary);
            summaries.fold(Summary::NOTHING, Summary::with)
        })
    }

    fn in_block(&self, block: usize) -> impl Iterator<Item = &CachedReplica> {
        let end = self.all.len().min((block + 1) * BLOCK);
        self.all.values_at(block * BLOCK..end)
    }

    /// The shards whose summary satisfies `wanted`, in order. If `wanted` holds for a replica, it
    /// must hold for every combined summary that includes the replica.
    pub fn shards_of(&self, wanted: impl Fn(&Summary) -> bool) -> SmallVec<ShardId, 16> {
        let mut shards = SmallVec::new();
        for block in 0..self.blocks.len().max(1) {
            if !self.blocks.is_empty() && !wanted(&self.block(block)) {
                continue;
            }
            for cached in self.in_block(block) {
                if wanted(&cached.summary()) {
                    shards.push(cached.replica.shard);
                }
            }
        }
        shards
    }

    /// Panics if a cached summary is stale.
    pub fn check(&self) {
        let checked = |cached: &CachedReplica| {
            let now = Summary::of(&cached.replica);
            assert!(cached.summary.agrees_with(now), "a replica's cached summary is current");
            now
        };
        for (number, block) in self.blocks.iter().enumerate() {
            let now = self.in_block(number).map(checked).fold(Summary::NOTHING, Summary::with);
            assert!(block.agrees_with(now), "a block's cached summary is current");
        }
        let now = self.all.values().map(checked).fold(Summary::NOTHING, Summary::with);
        assert!(self.together.agrees_with(now), "the cached summary of all replicas is current");
    }

    /// The replica of a shard.
    #[inline]
    pub fn get(&self, shard: ShardId) -> Option<&Replica> {
        self.all.get(&shard).map(|cached| &cached.replica)
    }

    /// The replica of a shard, mutably. Invalidates its cached summary.
    #[inline]
    pub fn get_mut(&mut self, shard: ShardId) -> Option<&mut Replica> {
        let place = self.all.position_of(&shard).ok()?;
        self.together.invalidate();
        if let Some(block) = self.blocks.get(place / BLOCK) {
            block.invalidate();
        }
        Some(self.all.at_mut(place).invalidate())
    }

    /// The leader state of a shard that this node leads. Invalidates the replica's cached summary.
    #[inline]
    pub fn lead_mut(&mut self, shard: ShardId) -> Option<&mut LeaderState> {
        self.get_mut(shard)?.lead.as_mut()
    }

    /// Makes a change to a shard's table, if the shard has a replica here.
    pub fn change_table(&mut self, shard: ShardId, change: TableChange) {
        if let Some(replica) = self.get_mut(shard) {
            replica.state.change_table(change);
        }
    }

    /// Inserts a shard's replica, replacing any other.
    pub fn insert(&mut self, shard: ShardId, replica: Replica) {
        self.all.insert(shard, CachedReplica { replica, summary: Cache::default() });
        self.invalidate_totals();
    }

    /// Removes a shard's replica and returns it.
    pub fn remove(&mut self, shard: ShardId) -> Option<Replica> {
        let removed = self.all.remove(&shard);
        self.invalidate_totals();
        removed.map(|cached| cached.replica)
    }

    /// Invalidates the combined summaries, since any replica or its position may have changed.
    fn invalidate_totals(&mut self) {
        self.together.invalidate();
        self.blocks.clear();
        if self.all.len() > BLOCK {
            self.blocks.resize_with(self.all.len().div_ceil(BLOCK), Cache::default);
        }
    }

    /// Removes all replicas.
    pub fn clear(&mut self) {
        *self = Self::default();
    }

    /// The number of replicas.
    pub fn len(&self) -> usize {
        self.all.len()
    }

    /// Whether the node has no replica.
    pub fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    /// The replicas' shards, in order.
    pub fn keys(&self) -> impl Iterator<Item = &ShardId> {
        self.all.keys()
    }

    /// The replicas, in the order of their shards.
    pub fn values(&self) -> impl Iterator<Item = &Replica> {
        self.all.values().map(|cached| &cached.replica)
    }

    /// The replicas, mutably. Invalidates their cached summaries.
    pub fn values_mut(&mut self) -> impl Iterator<Item = &mut Replica> {
        self.invalidate_totals();
        self.all.values_mut().map(CachedReplica::invalidate)
    }

    /// The shards that this node leads, meta included.
    pub(super) fn shards_with_lead(&self) -> Vec<ShardId> {
        let led = self.values().filter(|replica| replica.lead.is_some());
        led.map(|replica| replica.shard).collect()
    }

    /// The memory of all local tables, also of those that load.
    pub(super) fn tables_memory(&self) -> u64 {
        self.values().map(Replica::memory).sum()
    }

    /// The old values of all unfinished snapshots.
    pub(super) fn old_value_bytes(&self) -> u64 {
        self.values().filter_map(Replica::machine).map(Machine::copied_bytes).sum()
    }

    /// The old values that saves need. While a job hides a table, at least the `earlier` bytes.
    pub(super) fn save_bytes(&self, earlier: u64) -> u64 {
        let machines = self.values().filter_map(Replica::machine);
        let bytes = machines.map(Machine::save_bytes).sum();
        if self.values().any(Replica::is_offloaded) { earlier.max(bytes) } else { bytes }
    }

    /// The memory of the indexes of all replicas, bytes.
    pub fn index_bytes(&self) -> u64 {
        self.values().map(|replica| replica.table_figures().index_bytes).sum()
    }

    /// The combined progress of all tables, if any is loading.
    pub(super) fn loaded_percent(&self) -> Option<u8> {
        let percents = || self.values().map(Replica::loaded_percent);
        let any = percents().any(|percent| percent.is_some());
        let sum: u32 = percents().map(|percent| percent.map_or(100, u32::from)).sum();
        let count = u32::try_from(self.len()).expect("a node has fewer than 2^32 replicas");
        any.then(|| u8::try_from(sum / count).expect("a mean of percents is at most 100"))
    }

    /// The most that the clock of any local data shard is ahead of the median.
    pub(super) fn data_clocks_ahead_ms(&self) -> u64 {
        let data = self.values().filter(|replica| replica.shard != META);
        let ahead_ms = |replica: &Replica| match &replica.state {
            State::Offloaded(away) => Some(away.figures.ahead_ms),
            _ => replica.machine().map(Machine::ahead_ms),
        };
        data.filter_map(ahead_ms).max().unwrap_or(0)
    }
}
