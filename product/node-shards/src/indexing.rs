//! Keeps the search indexes of all local replicas up to date, followers included (P39).
//!
//! The *catalog* has the definitions of all indexes, from the meta shard. An entry only marks the
//! keys that it changes as dirty. Work is counted in units of about a nanosecond. Each turn has an
//! allowance of such work.
//!
//! Each turn spends a little work on dirty keys and builds. If dirty keys are left, the table goes
//! to jobs, and the replica applies nothing meanwhile. That is back pressure: writes can't outrun
//! their indexes. A build goes on in the next turn instead, so that writes need not wait for it.
//!
//! An index may take many times the memory of its documents. Three limits keep that in bounds:
//!
//! | data of the process | effect |
//! |---|---|
//! | near the hard stop | fewer writes may be under way |
//! | at the limit | writes get `OOM`, and builds pause unless they recover an index |
//! | at the hard stop, a little above the limit | no index grows; an incomplete one answers `OOM` |

use flotilla_kv::index_catalog::Catalog;
use flotilla_kv::indexes::{Allowance, IndexingCost, Upkeep, WORK_PER_ELEMENT};
use flotilla_kv::rare::Limit;
use flotilla_kv::{Machine, Metadata, PrefixSet};
use flotilla_node_base::facts::Facts;
use flotilla_node_base::gate::Gate;
use flotilla_search::{Definition, Rules};
use flotilla_shard::{META, ShardId};

use crate::growth::Growth;
use crate::replica::Replica;
use crate::replica::offload::ENTRY_PER_READ;
use crate::replicas::Replicas;

/// The work of one job, about 10 ms. Reads of the shard wait that long.
const JOB_WORK: u64 = 10_000_000;
/// The event loop tries a document if its worst case is at most this many times a heavy entry.
const DOCUMENT_PER_ENTRY: u64 = 5;
/// The work that a replica spends on each index of a new catalog.
const CATALOG_WORK_PER_INDEX: u64 = 500;

/// A byte of unique words takes up to 32 bytes in an index, and three nodes may write at once.
const ROOM_PER_WRITTEN_BYTE: u64 = 96;
/// The cost that counts as measured under a new catalog: that of unique words.
const ASSUMED_COST: IndexingCost = IndexingCost { work: 300 * 4_096, bytes: 4_096 };
/// The average cost is that of about this many bytes of the latest documents.
const AVERAGED_BYTES: u64 = 256 << 10;

/// The cluster's indexes, and the state of their upkeep on this node.
#[derive(Debug, Default)]
pub struct Indexing {
    catalog: Catalog,
    /// The rules of the cluster's feature level, so that all replicas hold the same documents.
    rules: Rules,
    /// Whether the catalog or a replica may have an index.
    is_used: bool,
    /// Whether the next turn should come at once.
    has_work: bool,
    /// The shard that gets the next turn's allowance first.
    next: ShardId,
    /// The rest of this turn's allowance, once the turn has used some.
    allowance: Option<Allowance>,
    /// The prefixes of all indexes.
    prefixes: PrefixSet,
    /// The cost of the latest documents.
    cost: IndexingCost,
    /// The bytes of writes that the node may have under way; `None` without indexes.
    write_room: Option<usize>,
}

impl Indexing {
    /// Puts in force the index definitions that the local replica of the meta shard has. The
    /// catalog so far `is_current` if it has every acknowledged change. Returns whether the caller
    /// must [update](Self::update) the indexes now.
    pub(super) fn follow_catalog(
        &mut self,
        replicas: &mut Replicas,
        growth: &Growth,
        is_current: bool,
    ) -> bool {
        // Each new leader notes the catalog's version: no earlier leader has answered from an index
        // that is newer. An outdated catalog proves no such thing, so the leader waits for a
        // current one.
        if is_current {
            let version = self.catalog.version();
            for lead in replicas.values_mut().filter_map(|replica| replica.lead.as_mut()) {
                lead.catalog_version.get_or_insert(version);
            }
        }
        let meta = replicas.get(META).and_then(Replica::machine);
        let Some(metadata) = meta.and_then(Machine::metadata) else { return false };
        self.follow(metadata);
        self.set_write_room(growth, growth.present_data_bytes(replicas));
        // A pipeline may change the catalog many times in one turn, so all these updates share the
        // turn's allowance.
        let is_left = |it: Allowance| it.for_dirty_keys > 0 && it.for_builds > 0;
        self.is_used && self.allowance.is_none_or(is_left)
    }

    /// Renews the allowance for a turn. Returns whether any index may need work.
    #[inline]
    pub(super) fn begin_turn(&mut self) -> bool {
        if self.is_used {
            self.allowance = None;
        }
        self.is_used
    }

    /// Tells all replicas their room after a measurement, since any job may read dirty keys.
    pub(super) fn limit(&mut self, replicas: &mut Replicas, growth: &Growth) {
        let data_bytes = growth.present_data_bytes(replicas);
        self.set_write_room(growth, data_bytes);
        if self.catalog.is_empty() {
            return;
        }
        let room = growth.room_below_hard_stop(data_bytes);
        for replica in replicas.values_mut() {
            let is_recovering = replica.is_recovering_indexes();
            if let Some(machine) = replica.machine_mut() {
                machine.limit_indexes(room, is_recovering);
            }
        }
    }

    /// Spends the rest of the turn's allowance on the indexes. Returns the data of the process
    /// afterwards, bytes; `None` if no index had work. A node that `evicts` keys has more room.
    pub(super) fn update(
        &mut self,
        facts: &Facts,
        replicas: &mut Replicas,
        growth: &Growth,
        evicts: bool,
    ) -> Option<u64> {
        self.rules = if facts.has(Gate::CompleteIndexes) { Rules::Current } else { Rules::Level5 };
        let shards = self.shards_that_need_upkeep(replicas);
        self.has_work = false;
        let Some(first) = shards.first() else {
            // A table that is away may still have indexes to drop.
            self.is_used = !self.catalog.is_empty() || replicas.values().any(Replica::is_offloaded);
            return None;
        };
        self.next = ShardId(first.0.wrapping_add(1));
        let mut allowance = self.allowance.unwrap_or_else(|| allowance_of_turn(facts));
        let mut data_bytes = growth.present_data_bytes(replicas);
        for shard in shards {
            let Some(replica) = replicas.get_mut(shard) else { continue };
            let room = growth.room_below_hard_stop(data_bytes);
            let has_room = growth.has_room_for_builds(data_bytes, evicts);
            let added_bytes = self.update_replica(replica, room, has_room, &mut allowance);
            data_bytes = data_bytes.saturating_add_signed(added_bytes);
        }
        self.allowance = Some(allowance);
        self.set_write_room(growth, data_bytes);
        Some(data_bytes)
    }

    /// Works on one replica's indexes, and returns their growth in bytes. The indexes may grow by
    /// `room` bytes, and builds go on if the node `has_room` for them.
    fn update_replica(
        &mut self,
        replica: &mut Replica,
        room: u64,
        has_room: bool,
        work: &mut Allowance,
    ) -> i64 {
        let catalog = &self.catalog;
        let is_recovering = replica.is_recovering_indexes();
        let Some(machine) = replica.machine_mut() else { return 0 };
        let bytes_before = machine.index_bytes();
        let is_outdated = !machine.has_catalog(catalog);
        // The indexes that a node had before must fit again, even if keys have taken their room.
        machine.follow_catalog(catalog, self.rules, has_room || (is_recovering && room > 0));
        machine.limit_indexes(room, is_recovering);
        let upkeep = machine.update_indexes(work);
        if is_outdated {
            work.spend_on_builds(catalog.indexes().count() as u64 * CATALOG_WORK_PER_INDEX);
        }
        let growth = machine.index_bytes() as i64 - bytes_before as i64;
        let cost = machine.take_indexing_cost();
        replica.set_needs_index_job(upkeep == Upkeep::Behind);
        self.has_work |= upkeep == Upkeep::Background;
        self.add_cost(cost);
        growth
    }

    /// Derives the room for writes from the memory that is left for indexes at this size of data.
    fn set_write_room(&mut self, growth: &Growth, data_bytes: u64) {
        let room = growth.room_below_hard_stop(data_bytes) / ROOM_PER_WRITTEN_BYTE;
        let has_indexes = !self.catalog.is_empty();
        self.write_room = has_indexes.then(|| room.try_into().unwrap_or(usize::MAX));
    }

    /// Updates the catalog from the meta shard's table.
    fn follow(&mut self, metadata: &Metadata) {
        if !self.catalog.update(metadata) {
            return;
        }
        self.is_used = true;
        self.has_work = true;
        self.cost = ASSUMED_COST;
        let definitions = self.catalog.indexes().map(|index| &index.definition);
        self.prefixes =
            PrefixSet::new(definitions.flat_map(Definition::prefixes).cloned().collect());
    }

    /// Adds a measured cost to the moving average.
    fn add_cost(&mut self, latest: IndexingCost) {
        self.cost.work += latest.work;
        self.cost.bytes += latest.bytes;
        while self.cost.bytes > AVERAGED_BYTES {
            self.cost.work /= 2;
            self.cost.bytes /= 2;
        }
    }

    /// The cluster's indexes, as far as this node knows them.
    pub fn catalog(&self) -> &Catalog {
        &self.catalog
    }

    /// Whether the next turn should come at once.
    pub fn has_work(&self) -> bool {
        self.has_work
    }

    /// The work that the indexes spend on each byte of a write to this key; 0 if none covers it.
    #[inline]
    pub(super) fn work_per_byte(&self, key: &[u8]) -> u64 {
        let Self { prefixes, cost, .. } = self;
        if prefixes.covers(key) { cost.work.div_ceil(cost.bytes) } else { 0 }
    }

    /// The bytes of writes that this node may have under way, so that their indexing fits into the
    /// memory; `usize::MAX` without indexes.
    #[inline]
    pub(super) fn write_room(&self) -> usize {
        self.write_room.unwrap_or(usize::MAX)
    }

    /// The shards whose indexes have work, in the order in which they take turns.
    fn shards_that_need_upkeep(&self, replicas: &Replicas) -> Vec<ShardId> {
        let Self { catalog, rules, next, .. } = self;
        let lags = |it: &Machine| it.needs_upkeep(catalog) || it.has_other_index_rules(*rules);
        let needs_upkeep = |replica: &&Replica| {
            // A replica that replays its log after a start would index a key at each write. A build
            // after the replay reads each key once.
            replica.shard != META && !replica.is_replaying() && replica.machine().is_some_and(lags)
        };
        let replicas = replicas.values().filter(needs_upkeep);
        let mut shards: Vec<ShardId> = replicas.map(|replica| replica.shard).collect();
        let first = shards.partition_point(|shard| shard < next);
        shards.rotate_left(first);
        shards
    }
}

/// The work that one turn may spend on indexes. Dirty keys and builds each get half of the work
/// that one entry may take on the event loop.
fn allowance_of_turn(facts: &Facts) -> Allowance {
    let entry_work = inline_search_work(facts).saturating_mul(ENTRY_PER_READ as u64);
    // A build must advance under any option.
    let work = (entry_work / 2).max(1);
    let per_document = entry_work.saturating_mul(DOCUMENT_PER_ENTRY);
    Allowance { for_dirty_keys: work, for_builds: work, per_document }
}

/// Does a job's work on the indexes of a table. Returns whether they need another job.
pub(super) fn update_in_job(machine: &mut Machine) -> bool {
    let mut allowance = Allowance::of_job(Limit::IndexWork.of(JOB_WORK, 1));
    machine.update_indexes(&mut allowance) == Upkeep::Behind
}

/// The work that a search or a merge may take on the event loop.
pub fn inline_search_work(facts: &Facts) -> u64 {
    let elements = facts.options.max_inline_elements / ENTRY_PER_READ;
    (elements as u64).saturating_mul(WORK_PER_ELEMENT)
}
