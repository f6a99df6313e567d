//! A node's memory plan while keys may be evicted (P27).
//!
//! Eviction counts the data, not the process: a delete adds to the log and to an unfinished
//! snapshot, so eviction by the process's size would feed itself. The node divides its limit:
//!
//! | part | bytes |
//! |---|---|
//! | the log's window in memory; followers get older entries from the disk | 1/96 of the limit |
//! | old values that an unfinished snapshot holds; the snapshot hurries, and then writes wait | 1/48 |
//! | a margin for entries in flight | 1/32 |
//! | buffers, clients and the overhead of tables | as measured |
//! | keys and values | the rest |
//!
//! The shards share the last part evenly, and one that needs less leaves its room to the others.
//! Each leader gets the node's *allowance* for its shard, and evicts for the lowest one.
//!
//! A limit below [`LEAST_BYTES`], as test suites set it, has no room for reserves. As in Redis, the
//! log and the snapshot come on top of such a limit.

pub(crate) mod tiny_sizes;

use std::collections::BTreeMap;

use flotilla_kv::Machine;
use flotilla_kv::cache_settings::CacheSettings;
use flotilla_raft::Time;
use flotilla_shard::{META, NodeId, ShardId};

use crate::context::Context;
use crate::event::MemoryUse;
use crate::options::Options;
use crate::shards::Shards;
use crate::shards::leader::eviction::Eviction;
use crate::shards::max_memory::LEAST_BYTES;
use crate::shards::replica::Replica;
use crate::small_map::SmallMap;
use crate::transport::codec::Control;

/// The reserve for a snapshot is this part of the limit; all reserves are three times as much.
const RESERVE_PART: u64 = 48;
const RESERVES: u64 = 3;
/// The least size of all reserves, since chunks and buffers have fixed sizes.
const RESERVES_BYTES_MIN: u64 = 5 << 20;
const WINDOW_BYTES_MAX: u64 = 64 << 20;
/// The entries in flight to a follower have this part of a reserve, within these bounds: the
/// follower copies them into several buffers. The upper bound holds without a plan, too.
const INFLIGHT_PART: u64 = 4;
const INFLIGHT_BYTES: [u64; 2] = [64 << 10, 8 << 20];
/// A waiting client's unread requests have this part of the bytes in flight.
const UNREAD_PART: usize = 4;
/// Snapshots are due when the log is this part of the limit: a starting node loads its whole log.
const LOG_PART: u64 = 3;
/// Each measurement moves the estimate of the overhead by this part of the difference.
const SMOOTHING: i64 = 4;
/// The number of plans per planning period.
const PLANS_PER_PERIOD: u64 = 8;
/// A node above its limit refuses growth after all if its data has not shrunk for this long,
/// microseconds.
const PATIENCE_MICROS: u64 = 5_000_000;

/// The settings of caches, and this node's memory plan.
#[derive(Debug, Default)]
pub(crate) struct Cache {
    pub(crate) settings: CacheSettings,
    /// The settings include every acknowledged change until this time (P19).
    pub(super) current_until: Time,
    /// The time at which a leader continues its search for keys.
    pub(super) search_at: Time,
    /// The time of the next plan; `None` if no key may be evicted.
    plan_at: Option<Time>,
    /// This node's share of its process's limit, bytes; `None` if no key may be evicted.
    limit: Option<u64>,
    /// Whether the reserves lie within that limit.
    has_reserves: bool,
    /// Whether the process uses more than seven eighths of its limit.
    is_tight: bool,
    /// The node's memory besides data, log and snapshots, bytes. Negative if other nodes of the
    /// process use less than their share.
    overhead: Option<i64>,
    /// The last known sizes of the local tables.
    tables: SmallMap<ShardId, TableSize>,
    /// While the process is above its limit: since when the data has not shrunk, and its size then.
    above_limit: Option<(Time, u64)>,
    /// The options `max_pending_bytes` and `max_unread_bytes`, before a plan has lowered them.
    usual_buffers: Option<(usize, usize)>,
}

/// The memory of a table, the part that may be evicted, and the part in caches, bytes.
#[derive(Clone, Copy, Debug, Default)]
struct TableSize {
    memory: u64,
    evictable: u64,
    cached: u64,
}

impl Cache {
    /// The time of the next plan or search.
    pub(crate) fn deadline(&self) -> Time {
        self.plan_at.map_or(Time::NEVER, |at| at.min(self.search_at))
    }

    /// The log size at which snapshots are due, bytes; `None` without a plan.
    pub(crate) fn log_budget(&self) -> Option<u64> {
        self.limit.map(|limit| limit / LOG_PART)
    }

    /// The most that a copy may add to the log, bytes (P24).
    pub(crate) fn copy_budget_max(&self) -> u64 {
        self.log_budget().filter(|_| self.has_reserves).unwrap_or(u64::MAX)
    }

    /// Whether a replica loads its table, and the node has no room for a longer log beside that.
    pub(crate) fn awaits_table(&self, replica: &Replica) -> bool {
        self.limit.filter(|_| self.has_reserves && !replica.has_table()).is_some_and(|limit| {
            let (raft, log) = (&replica.raft, replica.raft.kept_log_bytes());
            let is_whole = !raft.lacks_state() && raft.damaged() == 0;
            is_whole && log > self.inflight_bytes() && self.data_bytes() + log > limit / 3 * 2
        })
    }

    /// The bytes of a shard's entries to send to a follower, or to read from the disk, at once.
    pub(crate) fn inflight_bytes(&self) -> u64 {
        let ([least, most], shards) = (INFLIGHT_BYTES, self.tables.len().max(1) as u64);
        self.reserve().map_or(most, |reserve| (reserve / INFLIGHT_PART / shards).clamp(least, most))
    }

    /// Whether the old values of a table's snapshot are about to outgrow their reserve.
    pub(crate) fn hurries_snapshot(&self, machine: &Machine) -> bool {
        self.reserve().is_some_and(|reserve| machine.copied_bytes() > reserve / 4)
    }

    /// Whether these values have outgrown their reserve, and the node has no other room for them.
    pub(crate) fn awaits_snapshot(&self, machine: &Machine) -> bool {
        self.is_tight && self.reserve().is_some_and(|reserve| machine.copied_bytes() > reserve)
    }

    /// Whether the node has a plan, and so keeps only a window of its log in memory.
    pub(crate) fn has_plan(&self) -> bool {
        self.limit.is_some()
    }

    /// The memory of the local keys that may be evicted, bytes.
    pub(crate) fn evictable_bytes(&self) -> u64 {
        self.tables.values().map(|table| table.evictable).sum()
    }

    fn reserve(&self) -> Option<u64> {
        self.limit.map(|limit| limit / RESERVE_PART)
    }

    fn data_bytes(&self) -> u64 {
        self.tables.values().map(|table| table.memory).sum()
    }

    /// Makes writers that outrun eviction wait in their sockets, and not in this node's memory.
    fn limit_buffers(&mut self, options: &mut Options) {
        let present = (options.max_pending_bytes, options.max_unread_bytes);
        let (pending, unread) = *self.usual_buffers.get_or_insert(present);
        let most = if self.has_reserves { self.inflight_bytes() as usize } else { usize::MAX };
        options.max_pending_bytes = pending.min(most);
        options.max_unread_bytes = unread.min(most / UNREAD_PART);
    }

    /// The allowance of each local table.
    fn allowances(&self) -> impl Iterator<Item = (ShardId, u64)> {
        let planned = self.limit.zip(self.reserve()).map(|(limit, reserve)| {
            let reserves = (RESERVES * reserve).max(RESERVES_BYTES_MIN).min(limit / 4);
            let for_data = if self.has_reserves { limit - reserves } else { limit };
            for_data.saturating_add_signed(-self.overhead.unwrap_or(0))
        });
        // While the other keys fit, only the caches make way, whichever shards they are in.
        let cached: u64 = self.tables.values().map(|table| table.cached).sum();
        let spares_others = cached > 0 && planned > Some(self.data_bytes() - cached);
        let demand = move |it: &TableSize| if spares_others { it.cached } else { it.evictable };
        let demands: Vec<u64> = self.tables.values().map(demand).collect();
        let fixed = self.data_bytes() - demands.iter().sum::<u64>();
        let share = planned.map(|bytes| fair_share(demands, bytes.saturating_sub(fixed)));
        self.tables.iter().filter_map(move |(shard, table)| {
            Some((*shard, (table.memory - demand(table)).saturating_add(share?)))
        })
    }
}

/// The most that each of these demands may have of `room`.
fn fair_share(mut demands: Vec<u64>, mut room: u64) -> u64 {
    demands.sort_unstable();
    for (satisfied, demand) in demands.iter().enumerate() {
        let share = room / (demands.len() - satisfied) as u64;
        if *demand > share {
            return share;
        }
        room -= demand;
    }
    demands.last().map_or(0, |largest| largest + room / demands.len() as u64)
}

impl Shards {
    /// Puts the settings of caches in force. They are current until the time given.
    pub(crate) fn set_cache_settings(
        &mut self,
        cx: &mut Context,
        settings: CacheSettings,
        current_until: Time,
    ) {
        self.cache.current_until = current_until;
        if settings != self.cache.settings {
            self.cache = Cache {
                settings,
                plan_at: Some(Time(0)),
                current_until,
                usual_buffers: self.cache.usual_buffers,
                ..Cache::default()
            };
            let leads = self.replicas.values_mut().filter_map(|replica| replica.lead.as_mut());
            leads.for_each(|lead| lead.eviction = Eviction::default());
            if let Some(memory) = self.growth.memory {
                self.on_memory_use(cx, memory, cx.last_now);
            }
        }
    }

    /// Updates the plan by a measurement. Returns whether eviction will keep the process within its
    /// limit, so that no write need be refused.
    pub(super) fn measure_cache(&mut self, memory: MemoryUse, now: Time) -> bool {
        if !self.cache.settings.evicts() {
            return false;
        }
        self.measure_tables();
        let reserved = self.reserved_memory();
        let (cache, nodes) = (&mut self.cache, u64::from(memory.other_nodes) + 1);
        let (data, replicas) = (cache.data_bytes(), self.replicas.summary());
        cache.limit = Some(memory.max_bytes / nodes);
        cache.has_reserves = memory.max_bytes >= LEAST_BYTES;
        cache.is_tight = memory.used_bytes > memory.max_bytes / 8 * 7;
        // Memory that is being loaded or freed is no overhead.
        if !replicas.is_partial && !replicas.has_garbage {
            let overhead = (memory.used_bytes / nodes) as i64 - (data + reserved) as i64;
            let smoothed = cache.overhead.map(|old| old + (overhead - old) / SMOOTHING);
            cache.overhead = smoothed.or(Some(overhead));
        }
        let unshrunk = cache.above_limit.filter(|(_, before)| data >= before - before / 100);
        let used = memory.used_bytes.saturating_sub(if cache.has_reserves { 0 } else { reserved });
        let is_above = used >= memory.max_bytes;
        // A table that loads has unknown keys, and its log stays in memory until the load ends.
        let is_loading = replicas.is_partial;
        cache.above_limit = (is_above && !is_loading).then(|| unshrunk.unwrap_or((now, data)));
        (is_loading || cache.evictable_bytes() > 0 || !(cache.has_reserves || is_above))
            && used / 3 * 2 < memory.max_bytes
            && cache.above_limit.is_none_or(|(since, _)| now.since(since) < PATIENCE_MICROS)
    }

    /// The memory of the logs and of the snapshots' old values, which eviction does not count.
    pub(crate) fn reserved_memory(&self) -> u64 {
        let reserved = |replica: &Replica| {
            replica.raft.kept_log_bytes() + replica.machine().map_or(0, Machine::copied_bytes)
        };
        self.replicas.values().map(reserved).sum()
    }

    /// Limits the logs' windows, keeps the leaders' records of uses, and sends the allowances to
    /// the leaders, if a plan is due.
    pub(crate) fn plan_memory(&mut self, cx: &mut Context, now: Time) {
        if self.cache.plan_at.is_none_or(|at| now < at) {
            return;
        }
        self.measure_tables();
        self.cache.limit_buffers(&mut cx.options);
        let (settings, count) = (&self.cache.settings, self.cache.tables.len().max(1));
        let interval = cx.options.planning_micros() / PLANS_PER_PERIOD;
        let window = self.cache.reserve().map(|it| (it / 2).min(WINDOW_BYTES_MAX) as usize / count);
        let mut is_needed = settings.evicts();
        for replica in self.replicas.values_mut().filter(|replica| replica.shard != META) {
            replica.raft.set_max_window_bytes(window.unwrap_or(usize::MAX));
            replica.raft.set_max_inflight_bytes(self.cache.inflight_bytes() as usize);
            let of_leader = replica.lead.as_ref().map(|_| settings);
            is_needed |= replica.is_offloaded();
            replica.machine_mut().into_iter().for_each(|machine| machine.record_usage(of_leader));
        }
        self.cache.plan_at = is_needed.then_some(now + interval);
        if !settings.evicts() {
            self.cache.search_at = Time::NEVER;
        }
        let mut by_leader = BTreeMap::<NodeId, Vec<_>>::new();
        for (shard, bytes) in self.cache.allowances() {
            if let Some((_, leader)) = self.target_of(cx, shard) {
                by_leader.entry(leader).or_default().push((shard, bytes));
            }
        }
        for (leader, allowances) in by_leader {
            if leader == cx.me {
                self.on_allowances(leader, &allowances, now);
            } else {
                cx.queue_control(leader, &Control::Allowances(allowances));
            }
        }
    }

    /// Updates the sizes of the tables. A table that is away or loading keeps its last size.
    fn measure_tables(&mut self) {
        let Cache { settings, tables, .. } = &mut self.cache;
        let size = |replica: &Replica| {
            if let Some(it) = replica.machine() {
                return TableSize {
                    memory: it.memory(),
                    evictable: it.evictable_memory(settings),
                    cached: it.cached_memory(settings),
                };
            }
            let last = tables.get(&replica.shard).copied().unwrap_or_default();
            TableSize { memory: last.memory.max(replica.known_bytes().unwrap_or(0)), ..last }
        };
        let data = self.replicas.values().filter(|replica| replica.shard != META);
        *tables = data.map(|replica| (replica.shard, size(replica))).collect();
    }
}

#[cfg(test)]
mod tests;
