//! A node's memory plan while keys may be evicted (P27).
//!
//! Eviction counts the data, not the process: a delete adds to the log and to an
//! unfinished snapshot, so eviction by the process's size would feed itself.
//!
//! The shards share the memory for data evenly, and one that needs less leaves the rest to the
//! others. The *allowance* of a shard is the size that this node has room for. Several times a
//! second, the node makes a *plan*: it sends each leader the allowance of its shard. The leader
//! evicts for the lowest allowance of its replicas (`leader/eviction.rs`).
//!
//! A *cache* is a database whose keys may be evicted whatever the policy, within its own budget.

mod leased_uses;
pub mod tiny_sizes;

use std::cell::RefCell;
use std::collections::BTreeMap;

use flotilla_kv::cache_settings::CacheSettings;
use flotilla_node_base::budget::Buffer;
use flotilla_node_base::event::MemoryUse;
use flotilla_node_base::facts::Facts;
use flotilla_node_base::small_map::SmallMap;
use flotilla_node_io::Io;
use flotilla_raft::Time;
use flotilla_shard::{META, NodeId, ShardId};

use crate::cache::leased_uses::LeasedUses;
use crate::leader::eviction::Eviction;
use crate::leader_table::Leaders;
use crate::replica::Replica;
use crate::replicas::{Flags, Replicas};

/// The number of plans per planning period.
const PLANS_PER_PERIOD: u64 = 8;
/// A node above its limit refuses growth after all if its data has not shrunk for this long,
/// microseconds.
pub const EVICTION_GRACE_MICROS: u64 = 5_000_000;
/// The data has shrunk once it is lower by one in so many parts.
const SHRUNK_PARTS: u64 = 100;

/// The settings of caches, and this node's memory plan.
#[derive(Debug, Default)]
pub struct Cache {
    settings: CacheSettings,
    /// The settings include every acknowledged change until this time, the end of the node's
    /// metadata lease (P19).
    current_until: Time,
    /// The time at which a leader continues its search for keys.
    search_at: Time,
    /// The time of the next plan; `None` if no key may be evicted.
    plan_at: Option<Time>,
    /// The bytes that all local data tables may have; `None` if no key may be evicted, or before
    /// the first measurement.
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

/// The sizes of one table, bytes.
#[derive(Clone, Copy, Debug, Default)]
struct TableSize {
    memory: u64,
    /// The part of `memory` that may be evicted.
    evictable: u64,
    /// The part of `memory` in cache databases.
    cached: u64,
}

impl Cache {
    /// Puts the settings of caches in force. They are current until the time given. Returns
    /// whether they have changed; the plan and the leaders' evictions then start over.
    pub(super) fn set_settings(
        &mut self,
        replicas: &mut Replicas,
        settings: CacheSettings,
        current_until: Time,
    ) -> bool {
        self.current_until = current_until;
        if settings == self.settings {
            return false;
        }
        *self = Self { settings, plan_at: Some(Time(0)), current_until, ..Self::default() };
        let leads = replicas.values_mut().filter_map(|replica| replica.lead.as_mut());
        leads.for_each(|lead| lead.eviction = Eviction::default());
        true
    }

    /// Updates the plan by a measurement with `data` bytes of data. Returns whether eviction will
    /// keep the process within its limit, so that no write need be refused.
    pub fn measure(
        &mut self,
        replicas: &Replicas,
        memory: MemoryUse,
        data: u64,
        now: Time,
    ) -> bool {
        if !self.settings.evicts() {
            return false;
        }
        self.measure_tables(replicas);
        // The nodes of one process share its limit, and divide the free memory. `left` is negative
        // above the limit.
        let nodes = i64::from(memory.other_nodes) + 1;
        let left = (memory.data_max().min(i64::MAX as u64) as i64 - data as i64) / nodes;
        let tables = replicas.tables_memory();
        let is_loading = replicas.summary().has(Flags::PARTIAL);
        let of_meta = replicas.get(META).map_or(0, Replica::memory);
        self.room = Some((tables - of_meta).saturating_add_signed(left));
        let unshrunk =
            self.above_limit.filter(|(_, before)| data >= before - before / SHRUNK_PARTS);
        // While a table loads, nobody knows how many of its keys may be evicted. So that time does
        // not count as a failure to shrink.
        let is_above = data >= memory.max_bytes && !is_loading;
        self.above_limit = is_above.then(|| unshrunk.unwrap_or((now, data)));
        // A limit may drop far below the data. Only data that stays or grows shows that the leaders
        // don't evict for this node.
        let is_shrinking = |(since, before): (Time, u64)| {
            now.since(since) < EVICTION_GRACE_MICROS
                && data.saturating_sub(before) < memory.max_bytes / 2
        };
        (is_loading || self.evictable_bytes() > 0) && self.above_limit.is_none_or(is_shrinking)
    }

    /// Makes a plan, and lets the leaders record uses. Returns the allowances, by the node that
    /// leads their shards.
    pub(super) fn plan(
        &mut self,
        facts: &Facts,
        io: &Io,
        replicas: &mut Replicas,
        leaders: &Leaders,
        now: Time,
    ) -> BTreeMap<NodeId, Vec<(ShardId, u64)>> {
        self.measure_tables(replicas);
        let settings = &self.settings;
        let interval = facts.options.planning_micros() / PLANS_PER_PERIOD;
        let mut is_needed = settings.evicts();
        for replica in replicas.values_mut().filter(|replica| replica.shard != META) {
            // Only a leader chooses keys, so only a leader records their uses.
            let of_leader = replica.lead.as_ref().map(|_| settings);
            // After eviction is turned off, plans go on until each table has learnt that it must
            // record no uses. A table that is away with a job can't learn that now.
            is_needed |= replica.is_offloaded();
            replica.machine_mut().into_iter().for_each(|machine| machine.record_usage(of_leader));
        }
        self.plan_at = is_needed.then_some(now + interval);
        if !settings.evicts() {
            self.search_at = Time::NEVER;
        }
        // When keys move between shards, the receiving table grows before the sending one has
        // shrunk. The allowances include a move's bytes for a while, or the receiver would evict
        // keys for them.
        if facts.next_map.is_some() || facts.budget.used[Buffer::Moves] > 0 {
            self.moves_until = now + facts.options.planning_micros();
        }
        let for_move = if now < self.moves_until { facts.budget.move_share() } else { 0 };
        let mut by_leader = BTreeMap::<NodeId, Vec<_>>::new();
        for (shard, bytes) in self.allowances() {
            if let Some((_, leader)) = leaders.reachable(facts, io, replicas, shard) {
                by_leader.entry(leader).or_default().push((shard, bytes.saturating_add(for_move)));
            }
        }
        by_leader
    }

    /// Updates the sizes of the tables. A table that is away or loading keeps its last size.
    fn measure_tables(&mut self, replicas: &Replicas) {
        let Self { settings, tables, .. } = self;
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
        let data = replicas.values().filter(|replica| replica.shard != META);
        *tables = data.map(|replica| (replica.shard, size(replica))).collect();
    }

    /// Forgets the time of the next search for keys, before the leaders name it again.
    pub(super) fn cancel_search(&mut self) {
        self.search_at = Time::NEVER;
    }

    /// Wakes the node at the time at which a leader continues its search for keys.
    pub(super) fn schedule_search(&mut self, at: Time) {
        self.search_at = self.search_at.min(at);
    }

    /// The settings in force.
    #[inline]
    pub fn settings(&self) -> &CacheSettings {
        &self.settings
    }

    /// Whether the settings include every acknowledged change.
    pub(super) fn has_current_settings(&self, now: Time) -> bool {
        now < self.current_until
    }

    /// Whether the node must make its next plan.
    pub(super) fn is_plan_due(&self, now: Time) -> bool {
        self.plan_at.is_some_and(|at| at <= now)
    }

    /// The time of the next plan, search or report of uses.
    pub fn deadline(&self) -> Time {
        self.plan_at
            .map_or(Time::NEVER, |at| at.min(self.search_at).min(self.leased_uses.borrow().due_at))
    }

    /// The memory of the local keys that may be evicted, bytes.
    pub fn evictable_bytes(&self) -> u64 {
        self.tables.values().map(|table| table.evictable).sum()
    }

    /// The memory of the local data tables, bytes.
    fn data_bytes(&self) -> u64 {
        self.tables.values().map(|table| table.memory).sum()
    }

    /// The allowance of each local table: its keys that must stay, and a fair share of the
    /// remaining room. Yields nothing before the first measurement.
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

/// The most that each of these demands may have of `room` (max-min fairness). If all demands fit,
/// the result exceeds the largest by an equal part of the rest.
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

#[cfg(test)]
mod tests;
