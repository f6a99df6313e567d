//! Keeps the search indexes of all local replicas up to date, followers included (P39).
//!
//! Each turn spends a little work on dirty keys and builds. If dirty keys are left, the table goes
//! to jobs, and the replica applies nothing meanwhile. That is back pressure: writes can't outrun
//! their indexes. A build goes on in the next turn instead, so that writes need not wait for it.
//!
//! An index may take many times the memory of its documents. Three limits keep that in bounds:
//!
//! | data of the process | effect |
//! |---|---|
//! | near the *hard stop* | fewer writes may be under way |
//! | at the limit | writes get `OOM`, and builds pause unless they recover an index |
//! | at the hard stop, a little above the limit | no index grows; an incomplete one answers `OOM` |

use flotilla_kv::index_catalog::Catalog;
use flotilla_kv::indexes::{Allowance, IndexingCost, Upkeep, WORK_PER_ELEMENT};
use flotilla_kv::rare::Limit;
use flotilla_kv::{Documents, Machine, PrefixSet};
use flotilla_search::Definition;
use flotilla_shard::{META, ShardId};

use crate::budget::Fraction;
use crate::context::Context;
use crate::event::MemoryUse;
use crate::shards::Shards;
use crate::shards::raft_driver::ENTRY_PER_READ;
use crate::shards::replica::Replica;
use crate::transport::codec::Capacity;

/// The work of one job, about 10 ms. Reads of the shard wait that long.
const JOB_WORK: u64 = 10_000_000;
/// The event loop tries a document if its worst case is at most this many times a heavy entry.
const DOCUMENT_PER_ENTRY: u64 = 5;
/// The work that a replica spends on each index of a new catalog.
const CATALOG_WORK_PER_INDEX: u64 = 500;
/// The hard stop lies above the limit by one in so many parts, and by at least so many bytes.
const HARD_STOP_PARTS: u64 = 24;
const HARD_STOP_BYTES_MIN: u64 = 16 << 20;
/// The resident size may exceed the limit by this margin, and by at least these bytes.
const MARGIN: Fraction = Fraction(15, 100);
const MARGIN_BYTES_MIN: u64 = 64 << 20;
/// The program and its stacks take this much of the margin.
const PROGRAM_BYTES: u64 = 16 << 20;
/// This part of the rest may be allocated. The allocator needs the remainder for its sparse pages.
const ALLOCATED_OF_MARGIN: Fraction = Fraction(3, 5);
/// Other memory leaves the indexes at least this part of their room above the most data.
const KEPT_ROOM_PARTS: u64 = 4;
/// A byte of unique words takes up to 32 bytes in an index, and three nodes may write at once.
const ROOM_PER_WRITTEN_BYTE: u64 = 96;
/// The cost that counts as measured under a new catalog: that of unique words.
const ASSUMED_COST: IndexingCost = IndexingCost { work: 300 * 4_096, bytes: 4_096 };
/// The average cost is that of about this many bytes of the latest documents.
const AVERAGED_BYTES: u64 = 256 << 10;

/// The cluster's indexes, and the state of their upkeep on this node.
#[derive(Debug, Default)]
pub(crate) struct Indexing {
    pub(crate) catalog: Catalog,
    /// Whether the catalog or a replica may have an index.
    is_used: bool,
    /// Whether the next turn should come at once.
    pub(crate) has_work: bool,
    /// The shard that gets the next turn's allowance first.
    next: ShardId,
    /// The rest of this turn's allowance, once the turn has used some.
    allowance: Option<Allowance>,
    /// The prefixes of all indexes.
    prefixes: PrefixSet,
    /// The cost of the latest documents.
    cost: IndexingCost,
    write_room: Option<usize>,
}

impl Indexing {
    fn follow(&mut self, documents: &Documents) {
        if !self.catalog.update(documents) {
            return;
        }
        self.is_used = true;
        self.has_work = true;
        self.cost = ASSUMED_COST;
        let definitions = self.catalog.indexes().map(|index| &index.definition);
        self.prefixes =
            PrefixSet::new(definitions.flat_map(Definition::prefixes).cloned().collect());
    }

    fn add_cost(&mut self, latest: IndexingCost) {
        self.cost.work += latest.work;
        self.cost.bytes += latest.bytes;
        while self.cost.bytes > AVERAGED_BYTES {
            self.cost.work /= 2;
            self.cost.bytes /= 2;
        }
    }
}

impl Shards {
    /// Puts the indexes of the local replica of shard 0 in force. The catalog so far `is_current`
    /// if it has every acknowledged change.
    pub(crate) fn follow_catalog(&mut self, cx: &mut Context, is_current: bool) {
        // A node that starts or catches up can't tell a new index from an old one.
        if is_current {
            let version = self.indexing.catalog.version();
            for lead in self.replicas.values_mut().filter_map(|replica| replica.lead.as_mut()) {
                lead.catalog_version.get_or_insert(version);
            }
        }
        let meta = self.replicas.get(META).and_then(Replica::machine);
        if let Some(documents) = meta.and_then(Machine::documents) {
            self.indexing.follow(documents);
            self.update_index_write_room();
            // A pipeline may change the catalog many times in one turn.
            let is_left = |it: Allowance| it.for_dirty_keys > 0 && it.for_builds > 0;
            if self.indexing.is_used && self.indexing.allowance.is_none_or(is_left) {
                self.update_used_indexes(cx);
            }
        }
    }

    /// The work that the indexes spend on each byte of a write to this key; 0 if none covers it.
    #[inline]
    pub(crate) fn index_work_per_byte(&self, key: &[u8]) -> u64 {
        let Indexing { prefixes, cost, .. } = &self.indexing;
        if prefixes.covers(key) { cost.work.div_ceil(cost.bytes) } else { 0 }
    }

    /// The bytes of writes that this node may have under way, so that their indexing fits into the
    /// memory; `usize::MAX` without indexes.
    #[inline]
    pub(crate) fn index_write_room(&self) -> usize {
        self.indexing.write_room.unwrap_or(usize::MAX)
    }

    /// Does one turn's work on the indexes.
    #[inline]
    pub(crate) fn update_indexes(&mut self, cx: &mut Context) {
        if self.indexing.is_used {
            self.indexing.allowance = None;
            self.update_used_indexes(cx);
        }
    }

    /// Tells all replicas their room after a measurement, since any job may read dirty keys.
    pub(super) fn limit_indexes(&mut self) {
        self.update_index_write_room();
        if self.indexing.catalog.is_empty() {
            return;
        }
        let room = self.room_below_hard_stop(self.present_data_bytes());
        for replica in self.replicas.values_mut() {
            let is_recovering = replica.is_recovering_indexes;
            if let Some(machine) = replica.machine_mut() {
                machine.limit_indexes(room, is_recovering);
            }
        }
    }

    #[inline(never)]
    fn update_used_indexes(&mut self, cx: &mut Context) {
        let shards = self.shards_that_need_upkeep();
        self.indexing.has_work = false;
        let Some(first) = shards.first() else {
            self.indexing.is_used = !self.indexing.catalog.is_empty()
                || self.replicas.values().any(Replica::is_offloaded);
            return;
        };
        self.indexing.next = ShardId(first.0.wrapping_add(1));
        let mut allowance = self.indexing.allowance.unwrap_or_else(|| cx.allowance_of_turn());
        let mut data_bytes = self.present_data_bytes();
        for shard in shards {
            let growth = self.update_replica(shard, data_bytes, &mut allowance);
            data_bytes = data_bytes.saturating_add_signed(growth);
        }
        self.indexing.allowance = Some(allowance);
        self.set_index_write_room(data_bytes);
        self.on_data_growth(cx, data_bytes);
    }

    /// Works on one replica's indexes, and returns their growth in bytes.
    fn update_replica(&mut self, shard: ShardId, data_bytes: u64, work: &mut Allowance) -> i64 {
        let room = self.room_below_hard_stop(data_bytes);
        let has_room = self.has_room_for_builds(data_bytes);
        let catalog = &self.indexing.catalog;
        let Some(replica) = self.replicas.get_mut(shard) else { return 0 };
        let is_recovering = replica.is_recovering_indexes;
        let Some(machine) = replica.machine_mut() else { return 0 };
        let bytes_before = machine.index_bytes();
        let is_outdated = !machine.has_catalog(catalog);
        // The indexes that a node had before must fit again, even if keys have taken their room.
        machine.follow_catalog(catalog, has_room || (is_recovering && room > 0));
        machine.limit_indexes(room, is_recovering);
        let upkeep = machine.update_indexes(work);
        if is_outdated {
            work.spend_on_builds(catalog.indexes().count() as u64 * CATALOG_WORK_PER_INDEX);
        }
        let growth = machine.index_bytes() as i64 - bytes_before as i64;
        let cost = machine.take_indexing_cost();
        replica.needs_index_job = upkeep == Upkeep::Behind;
        self.indexing.has_work |= upkeep == Upkeep::Background;
        self.indexing.add_cost(cost);
        growth
    }

    fn update_index_write_room(&mut self) {
        self.set_index_write_room(self.present_data_bytes());
    }

    fn set_index_write_room(&mut self, data_bytes: u64) {
        let room = self.room_below_hard_stop(data_bytes) / ROOM_PER_WRITTEN_BYTE;
        let has_indexes = !self.indexing.catalog.is_empty();
        self.indexing.write_room = has_indexes.then(|| room.try_into().unwrap_or(usize::MAX));
    }

    /// The shards whose indexes have work, in the order in which they take turns.
    fn shards_that_need_upkeep(&self) -> Vec<ShardId> {
        let Indexing { catalog, next, .. } = &self.indexing;
        let needs_upkeep = |replica: &&Replica| {
            // After the replay, a build reads each key once.
            replica.shard != META
                && !replica.is_replaying()
                && replica.machine().is_some_and(|it| it.needs_upkeep(catalog))
        };
        let replicas = self.replicas.values().filter(needs_upkeep);
        let mut shards: Vec<ShardId> = replicas.map(|replica| replica.shard).collect();
        let first = shards.partition_point(|shard| shard < next);
        shards.rotate_left(first);
        shards
    }

    /// Whether the data is below its limit. Otherwise one `FT.CREATE` could exhaust the memory of
    /// all replicas, and again at each start.
    fn has_room_for_builds(&self, data_bytes: u64) -> bool {
        let growth = &self.growth;
        let Some(memory) = growth.memory else { return true };
        if growth.own.memory == Capacity::Full && growth.reserved_bytes == 0 {
            return false;
        }
        // A cache stays at its limit, and evicts keys to make room.
        data_bytes < if self.cache.settings.evicts() { memory.max_bytes } else { memory.data_max() }
    }

    pub(super) fn room_below_hard_stop(&self, data_bytes: u64) -> u64 {
        let growth = &self.growth;
        let Some(memory) = growth.memory else { return u64::MAX };
        let measured_data = growth.data_bytes - growth.reserved_bytes;
        let other_bytes = memory.used_bytes.saturating_sub(measured_data);
        hard_stop(memory, other_bytes).saturating_sub(data_bytes)
    }
}

impl Context {
    fn allowance_of_turn(&self) -> Allowance {
        let entry_work = self.inline_search_work().saturating_mul(ENTRY_PER_READ as u64);
        // A build must advance under any option.
        let work = (entry_work / 2).max(1);
        let per_document = entry_work.saturating_mul(DOCUMENT_PER_ENTRY);
        Allowance { for_dirty_keys: work, for_builds: work, per_document }
    }

    /// The work that a search or a merge may take on the event loop.
    pub(crate) fn inline_search_work(&self) -> u64 {
        let elements = self.options.max_inline_elements / ENTRY_PER_READ;
        (elements as u64).saturating_mul(WORK_PER_ELEMENT)
    }
}

/// Does a job's work on the indexes of a table. Returns whether they need another job.
pub(super) fn update_in_job(machine: &mut Machine) -> bool {
    let mut allowance = Allowance::of_job(Limit::IndexWork.of(JOB_WORK, 1));
    machine.update_indexes(&mut allowance) == Upkeep::Behind
}

/// The data of the process beyond which no index grows, bytes. The stop is lower while the process
/// has many `other_bytes`, such as the copies of a long transaction.
fn hard_stop(memory: MemoryUse, other_bytes: u64) -> u64 {
    let limit = memory.max_bytes;
    let highest = limit.saturating_add((limit / HARD_STOP_PARTS).max(HARD_STOP_BYTES_MIN));
    let lowest = memory.data_max() + (highest - memory.data_max()) / KEPT_ROOM_PARTS;
    let margin = MARGIN.of(limit).max(MARGIN_BYTES_MIN);
    let allocated_max = limit.saturating_add(ALLOCATED_OF_MARGIN.of(margin - PROGRAM_BYTES));
    allocated_max.saturating_sub(other_bytes).clamp(lowest, highest)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn large_buffers_lower_the_hard_stop() {
        let memory = MemoryUse { max_bytes: 128 << 20, ..MemoryUse::default() };
        let stops = [0, 12, 26, 500].map(|other: u64| hard_stop(memory, other << 20) >> 20);
        assert_eq!(stops, [144, 144, 130, 126]);
    }
}
