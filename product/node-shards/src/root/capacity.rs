//! Joins the parts that share a node's disk and memory: the limits of growth, eviction, the search
//! indexes, and the buffers.
//!
//! The driver measures disk and memory several times a second. Tables and indexes grow much between
//! two measurements, so a leader's proposals and the work on indexes check the memory limit too.
//! Each change of this node's capacity ends in [`Shards::update_growth_limits`].
//!
//! This file only passes calls on. `growth.rs` has the rules of the limits, `cache.rs` those of
//! eviction, `indexing.rs` those of the indexes, and `buffers.rs` those of the buffers.

use crate::grants;
use flotilla_kv::cache_settings::CacheSettings;
use flotilla_kv::rare::Limit;
use flotilla_node_base::budget::{Buffer, Buffers};
use flotilla_node_base::event::{DiskSpace, MemoryUse, Now};
use flotilla_node_base::facts::Facts;
use flotilla_node_io::Io;
use flotilla_node_io::transport::codec::{Capacities, Control};
use flotilla_raft::{Input, Time};
use flotilla_shard::{META, NodeId, ShardId};

use crate::leader::eviction;
use crate::leader::eviction::EvictionStep;
use crate::replica::Replica;
use crate::replicas::Flags;
use crate::{Shards, buffers};

impl Shards {
    /// Handles a disk space measurement.
    pub fn on_disk_space(&mut self, facts: &Facts, io: &mut Io, disk: DiskSpace, now: Now) {
        self.growth.on_disk_space(io, &self.replicas, disk);
        self.growth.after_measurement(io, &self.replicas);
        self.update_growth_limits(facts, io, now);
    }

    /// Handles a memory measurement.
    pub fn on_memory_use(&mut self, facts: &Facts, io: &mut Io, memory: MemoryUse, now: Now) {
        let eviction_suffices =
            self.cache.measure(&self.replicas, memory, self.growth.data_bytes(), now.time);
        self.growth.on_memory_use(memory, eviction_suffices);
        self.indexing.limit(&mut self.replicas, &self.growth);
        self.report_memory(facts, io);
        self.growth.after_measurement(io, &self.replicas);
        self.update_growth_limits(facts, io, now);
    }

    /// Applies a client's new memory limit at once. 0 means the limit at startup. Any other limit
    /// counts, however low: test suites provoke `OOM` with 1.
    pub fn change_max_memory(&mut self, facts: &Facts, io: &mut Io, max_bytes: u64, now: Now) {
        if let Some(memory) = self.growth.set_max_memory(max_bytes) {
            self.on_memory_use(facts, io, memory, now);
        }
    }

    /// Takes the tables' growth since the last measurement into account, before a leader proposes
    /// more writes.
    pub(super) fn follow_growth(&mut self, facts: &Facts, io: &mut Io) {
        if self.growth.memory().is_none() {
            return;
        }
        let data_bytes = self.growth.present_data_bytes(&self.replicas);
        self.on_data_growth(facts, io, data_bytes);
        self.growth.plan_batch_room(&self.replicas, data_bytes);
        if let Some(report) = &mut io.memory_report
            && let Some(spare_bytes) = self.growth.spare_bytes(&facts.budget, data_bytes)
        {
            report.spare_bytes = spare_bytes;
        }
    }

    /// Passes this node's token on while requests wait for memory, at the end of each turn.
    #[inline]
    pub(super) fn follow_memory_waits(&mut self, facts: &Facts, io: &mut Io) {
        let is_settled = match io.memory_report {
            Some(report) => report.token.is_none(),
            // A simulated node may measure nothing, and still make grants.
            None => Limit::Budget.of(true, false),
        };
        if !is_settled || self.replicas.summary().has(Flags::AWAITS_MEMORY) {
            self.report_memory(facts, io);
        }
    }

    /// Compares the databases with their quotas, at the end of each turn.
    #[inline]
    pub(super) fn follow_quotas(&mut self, facts: &Facts, io: &mut Io) {
        if self.growth.quotas.exist() {
            self.growth.quotas.update(facts, io, &self.replicas, facts.last_now.time);
            self.growth.note_shortages();
        }
    }

    /// Tells the leaders of this node's spare memory, and of the shard that may take it.
    #[inline(never)]
    fn report_memory(&self, facts: &Facts, io: &mut Io) {
        let data_bytes = self.growth.present_data_bytes(&self.replicas);
        grants::report(
            facts,
            io,
            &self.replicas,
            self.growth.spare_bytes(&facts.budget, data_bytes),
        );
    }

    /// Refuses writes at once if the data has reached its limit since the last measurement.
    fn on_data_growth(&mut self, facts: &Facts, io: &mut Io, data_bytes: u64) {
        if self.growth.on_data_growth(data_bytes, self.cache.settings().evicts()) {
            // The next measurement warns the operator, with its figures.
            self.update_growth_limits(facts, io, facts.last_now);
        }
    }

    /// Recomputes the shards that can't grow, after a capacity update of this node or a peer.
    pub fn update_growth_limits(&mut self, facts: &Facts, io: &mut Io, now: Now) {
        for shard in self.growth.update_limits(facts, io, now.time) {
            self.transfer_from_full_disk(facts, io, shard, now);
        }
    }

    /// Repeats this node's report if the node is full, and drops the reports of silent peers.
    pub fn review_capacities(&mut self, facts: &Facts, io: &mut Io, now: Now) {
        if self.growth.begin_review(io, now.time) {
            self.update_growth_limits(facts, io, now);
        }
    }

    /// Puts the settings of caches in force. They are current until the time given.
    pub fn set_cache_settings(
        &mut self,
        facts: &Facts,
        io: &mut Io,
        settings: CacheSettings,
        current_until: Time,
    ) {
        self.growth.quotas.set_limits(&settings.quotas);
        self.follow_quotas(facts, io);
        self.growth.note_shortages();
        let has_changed = self.cache.set_settings(&mut self.replicas, settings, current_until);
        if has_changed && let Some(memory) = self.growth.memory() {
            self.on_memory_use(facts, io, memory, facts.last_now);
        }
    }

    /// Makes a plan for eviction if one is due, and sends each shard's allowance to its leader.
    pub fn plan_memory(&mut self, facts: &Facts, io: &mut Io, now: Time) {
        if !self.cache.is_plan_due(now) {
            return;
        }
        for (leader, allowances) in
            self.cache.plan(facts, io, &mut self.replicas, &self.leaders, now)
        {
            if leader == facts.me {
                self.on_allowances(leader, &allowances, now);
            } else {
                io.queue_control(leader, &Control::Allowances(allowances));
            }
        }
    }

    /// Records the room that a node has for its replicas of shards that are led here.
    pub fn on_allowances(&mut self, node: NodeId, allowances: &[(ShardId, u64)], now: Time) {
        eviction::on_allowances(&mut self.replicas, node, allowances, now);
    }

    /// Evicts keys from the shards led here that exceed a limit.
    #[inline]
    pub fn evict(&mut self, facts: &Facts, io: &mut Io, now: Now) {
        if self.cache.settings().evicts() {
            self.evict_from_all(facts, io, now);
        }
    }

    #[inline(never)]
    fn evict_from_all(&mut self, facts: &Facts, io: &mut Io, now: Now) {
        self.cache.cancel_search();
        for shard in
            self.replicas.shards_of(|it| it.has(Flags::LEADS)).into_iter().filter(|it| *it != META)
        {
            match eviction::step(facts, &mut self.replicas, &self.cache, shard, now.time) {
                EvictionStep::Nothing => continue,
                EvictionStep::Searching => {}
                EvictionStep::Propose(id, payload) => {
                    self.step(facts, io, shard, Input::Propose { id, payload }, now);
                }
            }
            if let Some(at) = self.replicas.get_mut(shard).and_then(eviction::end_step) {
                self.cache.schedule_search(at);
            }
        }
    }

    /// Tells the leaders which keys this node has read by its read leases, if a report is due.
    pub fn report_uses(&mut self, facts: &Facts, io: &mut Io, now: Time) {
        self.cache.report_uses(facts, io, &self.replicas, &self.leaders, now);
    }

    /// Counts the reads that a follower has reported, by the hashes of their keys, for eviction.
    pub fn on_uses(&self, shard: ShardId, database: u8, hashes: &[u64]) {
        if let Some(machine) = self.replicas.get(shard).and_then(Replica::machine) {
            machine.note_uses(database, hashes);
        }
    }

    /// Counts a node's samples of the keys in a shard that this node leads, for `OBJECT FREQ`.
    pub fn on_key_samples(&mut self, facts: &Facts, shard: ShardId, samples: &[(u64, u32)]) {
        if let Some(lead) = self.replicas.lead_mut(shard) {
            lead.hot_keys.add_samples(samples, facts.last_now.wall_ms);
        }
    }

    /// Puts in force the index definitions that the local replica of the meta shard has. The
    /// catalog so far `is_current` if it has every acknowledged change.
    pub fn follow_catalog(&mut self, facts: &Facts, io: &mut Io, is_current: bool) {
        if self.indexing.follow_catalog(&mut self.replicas, &self.growth, is_current) {
            self.work_on_indexes(facts, io);
        }
    }

    /// Does one turn's work on the indexes.
    #[inline]
    pub fn update_indexes(&mut self, facts: &Facts, io: &mut Io) {
        if self.indexing.begin_turn() {
            self.work_on_indexes(facts, io);
        }
    }

    #[inline(never)]
    fn work_on_indexes(&mut self, facts: &Facts, io: &mut Io) {
        let evicts = self.cache.settings().evicts();
        if let Some(data_bytes) =
            self.indexing.update(facts, &mut self.replicas, &self.growth, evicts)
        {
            self.on_data_growth(facts, io, data_bytes);
        }
    }

    /// Notes the size of the indexes, and returns the size for the node state.
    pub fn note_index_bytes(&mut self) -> u64 {
        self.readiness.note_index_bytes(self.replicas.index_bytes())
    }

    /// Applies the shares of a new budget to the logs and the feeds.
    pub fn spend_budget(&mut self, facts: &Facts) {
        buffers::spend(facts, &mut self.replicas, &self.archive_pace);
    }

    /// Lets leaders stop proposing, and followers stop applying, while snapshots must catch up.
    /// Leaders also wait for archivers.
    #[inline]
    pub fn pace_writes(&mut self, facts: &Facts, io: &mut Io, now: Time) {
        let is_creating = self.snapshots.creator.is_creating();
        self.snapshot_pace.pace_writes(facts, &mut self.replicas, is_creating, now);
        self.archive_pace.pace_writes(facts, io, &mut self.replicas, now);
    }

    /// Begins a measurement with the shards' buffers.
    pub fn count_buffers(&self, used: &mut Buffers) {
        used[Buffer::Replies] = self.replies.bytes.capacity() as u64;
        used[Buffer::Disk] = self.snapshots.creator.chunk_bytes();
        buffers::count(&self.replicas, used);
    }

    /// The memory of all local tables, also of those that load.
    pub fn tables_memory(&self) -> u64 {
        self.replicas.tables_memory()
    }

    /// The old values that saves need. While a job hides a table, at least the `earlier` bytes.
    pub fn save_bytes(&self, earlier: u64) -> u64 {
        self.replicas.save_bytes(earlier)
    }

    /// The work that the indexes spend on each byte of a write to this key; 0 if none covers it.
    #[inline]
    pub fn index_work_per_byte(&self, key: &[u8]) -> u64 {
        self.indexing.work_per_byte(key)
    }

    /// The bytes of writes that this node may have under way, so that their indexing fits into the
    /// memory; `usize::MAX` without indexes.
    #[inline]
    pub fn index_write_room(&self) -> usize {
        self.indexing.write_room()
    }

    /// The disk space reserved for snapshots, bytes, including those of other nodes on the same
    /// file system.
    pub fn reserved_disk_bytes(&self, io: &Io) -> u64 {
        self.growth.reserved_disk_bytes(io, &self.replicas)
    }

    /// Describes this node's disk and memory shortages.
    pub fn shortages(&self, io: &Io, capacities: Capacities) -> Vec<String> {
        self.growth.shortages(io, &self.replicas, capacities)
    }

    /// The additional data that this node can hold, bytes.
    pub fn capacity_for_replicas(&self) -> u64 {
        if self.full_disk.is_full() {
            return 0;
        }
        self.growth.capacity_for_replicas(&self.replicas, &self.cache)
    }

    /// Whether the log rejects client writes, since the disk is full.
    pub fn is_disk_full(&self) -> bool {
        self.full_disk.is_full()
    }
}
