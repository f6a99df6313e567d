//! A node's memory plan while keys may be evicted (P27).
//!
//! Eviction counts the [data](crate::memory), not the process: a delete adds to the log and to an
//! unfinished snapshot, so eviction by the process's size would feed itself.
//!
//! The shards share the memory for data evenly, and one that needs less leaves the rest to the
//! others. Each leader gets the node's *allowance* for its shard, and evicts for the lowest one.

mod leased_uses;
pub(crate) mod tiny_sizes;

use std::cell::RefCell;
use std::collections::BTreeMap;

use flotilla_kv::cache_settings::CacheSettings;
use flotilla_raft::Time;
use flotilla_shard::{META, NodeId, ShardId};

use self::leased_uses::LeasedUses;
use crate::budget::Buffer;
use crate::context::Context;
use crate::event::MemoryUse;
use crate::shards::Shards;
use crate::shards::leader::eviction::Eviction;
use crate::shards::replica::Replica;
use crate::small_map::SmallMap;
use crate::transport::codec::Control;

/// The number of plans per planning period.
const PLANS_PER_PERIOD: u64 = 8;
/// A node above its limit refuses growth after all if its data has not shrunk for this long,
/// microseconds.
const EVICTION_GRACE_MICROS: u64 = 5_000_000;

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
    /// The bytes that all local tables may have; `None` if no key may be evicted.
    room: Option<u64>,
    /// Until this time, a move may have its keys in two local tables.
    moves_until: Time,
    /// Leased reads add their keys through a shared reference.
    leased_uses: RefCell<LeasedUses>,
    /// The last known sizes of the local tables.
    tables: SmallMap<ShardId, TableSize>,
    /// While the process is above its limit: since when the data has not shrunk, and its size then.
    above_limit: Option<(Time, u64)>,
}

/// The memory of a table, the part that may be evicted, and the part in caches, bytes.
#[derive(Clone, Copy, Debug, Default)]
struct TableSize {
    memory: u64,
    evictable: u64,
    cached: u64,
}

impl Cache {
    /// The time of the next plan, search or report of uses.
    pub(crate) fn deadline(&self) -> Time {
        self.plan_at
            .map_or(Time::NEVER, |at| at.min(self.search_at).min(self.leased_uses.borrow().due_at))
    }

    /// The memory of the local keys that may be evicted, bytes.
    pub(crate) fn evictable_bytes(&self) -> u64 {
        self.tables.values().map(|table| table.evictable).sum()
    }

    fn data_bytes(&self) -> u64 {
        self.tables.values().map(|table| table.memory).sum()
    }

    /// The allowance of each local table.
    fn allowances(&self) -> impl Iterator<Item = (ShardId, u64)> {
        let planned = self.room;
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
            self.cache =
                Cache { settings, plan_at: Some(Time(0)), current_until, ..Cache::default() };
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
        let (data, nodes) = (self.growth.data_bytes, i64::from(memory.other_nodes) + 1);
        let left = (memory.data_max().min(i64::MAX as u64) as i64 - data as i64) / nodes;
        let (tables, is_loading) = (self.tables_memory(), self.replicas.summary().is_partial);
        let of_meta = self.replicas.get(META).map_or(0, Replica::memory);
        let cache = &mut self.cache;
        cache.room = Some((tables - of_meta).saturating_add_signed(left));
        let unshrunk = cache.above_limit.filter(|(_, before)| data >= before - before / 100);
        // A table that loads has unknown keys.
        let is_above = data >= memory.max_bytes && !is_loading;
        cache.above_limit = is_above.then(|| unshrunk.unwrap_or((now, data)));
        // A limit may drop far below the data. Only data that stays or grows shows that the leaders
        // don't evict for this node.
        let is_shrinking = |(since, before): (Time, u64)| {
            now.since(since) < EVICTION_GRACE_MICROS
                && data.saturating_sub(before) < memory.max_bytes / 2
        };
        (is_loading || cache.evictable_bytes() > 0) && cache.above_limit.is_none_or(is_shrinking)
    }

    /// Keeps the leaders' records of uses, and sends the allowances to the leaders, if a plan is
    /// due.
    pub(crate) fn plan_memory(&mut self, cx: &mut Context, now: Time) {
        if self.cache.plan_at.is_none_or(|at| now < at) {
            return;
        }
        self.measure_tables();
        let settings = &self.cache.settings;
        let interval = cx.options.planning_micros() / PLANS_PER_PERIOD;
        let mut is_needed = settings.evicts();
        for replica in self.replicas.values_mut().filter(|replica| replica.shard != META) {
            let of_leader = replica.lead.as_ref().map(|_| settings);
            is_needed |= replica.is_offloaded();
            replica.machine_mut().into_iter().for_each(|machine| machine.record_usage(of_leader));
        }
        self.cache.plan_at = is_needed.then_some(now + interval);
        if !settings.evicts() {
            self.cache.search_at = Time::NEVER;
        }
        // The receiver grows at once by the keys of a move, before the sender's share moves on.
        if cx.next_map.is_some() || cx.budget.used[Buffer::Moves] > 0 {
            self.cache.moves_until = now + cx.options.planning_micros();
        }
        let for_move = if now < self.cache.moves_until { cx.budget.move_share() } else { 0 };
        let mut by_leader = BTreeMap::<NodeId, Vec<_>>::new();
        for (shard, bytes) in self.cache.allowances() {
            if let Some((_, leader)) = self.target_of(cx, shard) {
                by_leader.entry(leader).or_default().push((shard, bytes.saturating_add(for_move)));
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
