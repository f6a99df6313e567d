//! Keeps the search indexes of all local replicas up to date, followers included (P39).
//!
//! Each turn spends a little work on dirty keys and builds. If dirty keys are left, the table goes
//! to a job, and the replica applies nothing meanwhile. That is back pressure: writes can't outrun
//! their indexes. A build goes on in the next turn instead, so that writes need not wait for it.

use flotilla_kv::index_catalog::{Catalog, NamedIndex};
use flotilla_kv::indexes::{Allowance, Upkeep, WORK_PER_ELEMENT};
use flotilla_kv::rare::Limit;
use flotilla_kv::{Documents, Machine};
use flotilla_shard::{META, ShardId};

use crate::context::Context;
use crate::shards::Shards;
use crate::shards::raft_driver::ENTRY_PER_READ;
use crate::shards::replica::Replica;
use crate::transport::codec::Capacity;

/// The work of one job, about 100 ms: as much as the entries of one turn usually cause.
const JOB_WORK: u64 = 100_000_000;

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
    write_room: Option<usize>,
}

impl Indexing {
    fn follow(&mut self, documents: &Documents) {
        if self.catalog.update(documents) {
            self.is_used = true;
            self.has_work = true;
        }
    }
}

impl Shards {
    /// Puts the indexes of the local replica of shard 0 in force. The catalog so far `is_current`
    /// if it has every acknowledged change.
    pub(crate) fn follow_catalog(&mut self, cx: &Context, is_current: bool) {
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
            self.update_indexes(cx);
        }
    }

    /// The work that the indexes spend on each byte of a write to this key; 0 if none covers it.
    pub(crate) fn index_work_per_byte(&self, key: &[u8]) -> u64 {
        let covers = |index: &&NamedIndex| index.definition.covers(key);
        self.indexing.catalog.indexes().filter(covers).count() as u64 * 30
    }

    /// The bytes of writes that this node may have under way, so that their indexing fits into the
    /// memory; `usize::MAX` without indexes.
    #[inline]
    pub(crate) fn index_write_room(&self) -> usize {
        self.indexing.write_room.unwrap_or(usize::MAX)
    }

    /// Does one turn's work on the indexes.
    #[inline]
    pub(crate) fn update_indexes(&mut self, cx: &Context) {
        if self.indexing.is_used {
            self.update_used_indexes(cx);
        }
    }

    #[inline(never)]
    fn update_used_indexes(&mut self, cx: &Context) {
        let shards = self.shards_that_need_upkeep();
        self.indexing.has_work = false;
        let Some(first) = shards.first() else {
            self.indexing.is_used = !self.indexing.catalog.is_empty()
                || self.replicas.values().any(Replica::is_offloaded);
            return;
        };
        self.indexing.next = ShardId(first.0.wrapping_add(1));
        let has_room = self.has_room_for_builds();
        let per_document = cx.inline_search_work().saturating_mul(ENTRY_PER_READ as u64);
        // A build must advance under any option.
        let work = (per_document / 2).max(1);
        let mut allowance = Allowance { for_dirty_keys: work, for_builds: work, per_document };
        for shard in shards {
            let Some(replica) = self.replicas.get_mut(shard) else { continue };
            let Some(machine) = replica.machine_mut() else { continue };
            machine.follow_catalog(&self.indexing.catalog, has_room);
            let upkeep = machine.update_indexes(&mut allowance);
            replica.needs_index_job = upkeep == Upkeep::Behind;
            self.indexing.has_work |= upkeep == Upkeep::Background;
        }
    }

    /// The shards whose indexes have work, in the order in which they take turns.
    fn shards_that_need_upkeep(&self) -> Vec<ShardId> {
        let Indexing { catalog, next, .. } = &self.indexing;
        let needs_upkeep = |replica: &&Replica| {
            replica.shard != META && replica.machine().is_some_and(|it| it.needs_upkeep(catalog))
        };
        let replicas = self.replicas.values().filter(needs_upkeep);
        let mut shards: Vec<ShardId> = replicas.map(|replica| replica.shard).collect();
        let first = shards.partition_point(|shard| shard < next);
        shards.rotate_left(first);
        shards
    }

    /// Whether the data is below its limit. Otherwise one `FT.CREATE` could exhaust the memory of
    /// all replicas, and again at each start.
    fn has_room_for_builds(&self) -> bool {
        let growth = &self.growth;
        let Some((memory, measured)) = growth.memory.zip(growth.overhead) else { return true };
        if growth.own.memory == Capacity::Full {
            return false;
        }
        // A build of vectors grows by much between two measurements.
        let tables = self.tables_memory() + memory.others.tables;
        let data_bytes = (growth.data_bytes + tables).saturating_sub(measured.table_bytes);
        // A cache stays at its limit, and evicts keys to make room.
        data_bytes < if self.cache.settings.evicts() { memory.max_bytes } else { memory.data_max() }
    }
}

impl Context {
    /// The work that a search or a merge may take on the event loop.
    pub(crate) fn inline_search_work(&self) -> u64 {
        let elements = self.options.max_inline_elements / ENTRY_PER_READ;
        (elements as u64).saturating_mul(WORK_PER_ELEMENT)
    }
}

/// Does a job's work on the indexes of a table. The job goes on while the dirty keys have a
/// backlog: each turn between two jobs may add more work, until the marks overflow.
pub(super) fn update_in_job(machine: &mut Machine) {
    loop {
        let mut allowance = Allowance::of_job(Limit::IndexWork.of(JOB_WORK, 1));
        if machine.update_indexes(&mut allowance) != Upkeep::Behind || !machine.has_index_backlog()
        {
            return;
        }
    }
}
