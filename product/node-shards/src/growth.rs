//! Disk and memory limits: commands that may need more of either are refused while enough is left
//! for deletes, and for the snapshots that turn deletes into free space.
//!
//! Each node measures itself, and rates its disk and its memory with a *level*: ample, tight or
//! full. The node reports both levels to all others, in the announcement that also names the shards
//! it leads (P10). If a voter of the shard lacks capacity, the client's node refuses the command
//! before it enters a request queue, so the command is not applied. The command table marks the
//! commands that can grow the data (Redis's `denyoom`). Only data shards are limited, never the
//! meta shard.
//!
//! | level | the node has | effect |
//! |---|---|---|
//! | ample | more than about a tenth left | none |
//! | tight | less | a warning; the disk is no part of an ample majority (see below) |
//! | full | nothing left but its reserves | its shards can't grow, with the exceptions below |
//!
//! - **Disk.** A node reserves the most that snapshots of all its shards can need: a shard's next
//!   snapshot is written while the previous one exists, and the log is freed once all shards have
//!   theirs. A node with a full disk blocks no writes while a majority of the shard's voters has
//!   ample space: something else fills that disk, or it is too small, and the shard continues
//!   without that node ([`super::disk_full`]).
//! - **Memory.** A single node at its memory limit blocks the growth of its shards: otherwise that
//!   node would be killed, and then the next one. A node that can evict keys ([`super::cache`])
//!   blocks nothing.
//!
//! A short command may build a large value, so admission alone bounds nothing. Each entry therefore
//! names the *room*: the memory that one of its batches of writes may take
//! ([`Growth::room_of_batches`]).
//!
//! A node repeats its report while it is full. Peers ignore the report of a full node that has
//! fallen silent, as they ignore a node without a link.
//!
//! The log can be freed without deleting data. So the less disk space is left, the shorter the log
//! at which snapshots are due ([`Growth::log_budget`]).

mod hard_stop;

use flotilla_kv::Args;
use flotilla_kv::command::{Flag, Spec};
use flotilla_kv::entry::Room;
use flotilla_kv::execute::{OUT_OF_MEMORY, quota_error};
use flotilla_kv::rare::Limit;
use flotilla_node_base::budget::overhead::Overhead;
use flotilla_node_base::event::{DiskSpace, MemoryUse, Notice};
use flotilla_node_base::facts::Facts;
use flotilla_node_base::small_map::SmallMap;
use flotilla_node_io::Io;
use flotilla_node_io::transport::codec::{Capacities, Capacity};
use flotilla_node_io::transport::peers::{Peer, SILENT_MICROS};
use flotilla_raft::Time;
use flotilla_shard::{META, NodeId, ShardId};

use crate::cache::Cache;
use crate::quotas::Quotas;
use crate::replica::Replica;
use crate::replicas::Replicas;

/// The number of log segments reserved for in-flight writes and for deletes, in addition to the
/// reserve for snapshots.
const RESERVED_SEGMENTS: u64 = 2;
/// The ratio of remaining capacity to the log size that makes snapshots due. A write takes space in
/// the log and in the table, and more writes arrive while the snapshots are created.
const GROWTH_TIMES: u64 = 4;
/// The reserve for deletes is at most the disk size divided by this number.
const DELETES_PART: u64 = 32;
/// The operator is warned when only a tenth of the disk or of the memory is left.
const WARN_PART: u64 = 10;
/// The interval between leadership transfers from a node with a full disk, microseconds.
const TRANSFER_EVERY_MICROS: u64 = 10_000_000;
/// The interval at which a full node repeats its report, and its peers review it, microseconds.
const REVIEW_EVERY_MICROS: u64 = SILENT_MICROS / 4;
/// The minimum overhead of a snapshot beyond its table, bytes.
pub const SNAPSHOT_BYTES_MIN: u64 = 256 << 10;
/// A batch gets one in so many parts of its shard's free memory, since each node may have several
/// batches under way.
const ROOM_PARTS: u64 = 4;
/// The room of a batch near the memory limit, bytes. Each room costs its batch a round trip.
pub const ROOM_BYTES_MIN: u64 = 1 << 20;
/// The hysteresis of the levels, as parts of the warning threshold: `Full` ends above the first,
/// and `Ample` returns at the second above the threshold.
const NOT_FULL_PARTS: u64 = 32;
const AMPLE_AGAIN_PARTS: u64 = 4;
/// A node takes a further replica only if its disk then has this many times its data, beside
/// [`SPARE_DISK_BYTES`].
const DISK_TIMES_DATA: u64 = 3;
const SPARE_DISK_BYTES: u64 = 512 << 20;
/// A shard usually has this many replicas. So a process with several nodes expects at most this
/// many copies of a write.
const COPIES_MAX: i64 = 3;

/// This node's disk and memory capacity, and the shards that can't grow.
#[derive(Debug, Default)]
pub struct Growth {
    /// The last measurement of this node's disk.
    pub disk: Option<DiskSpace>,
    /// The last measurement of this node's memory.
    pub memory: Option<MemoryUse>,
    /// The data of the process, bytes.
    pub data_bytes: u64,
    /// The part of `data_bytes` that is only reserved for recovering indexes.
    pub reserved_bytes: u64,
    /// The estimate of the allocated memory that is in no table and no buffer.
    pub overhead: Option<Overhead>,
    /// The highest measured memory use, bytes.
    pub memory_peak: u64,
    /// The memory limit that a client has set, until the driver fetches it.
    pub max_memory_asked: Option<u64>,
    /// The memory limit before a client first changed it.
    pub max_memory_at_start: Option<u64>,
    /// The capacity levels that this node reports to its peers.
    pub own: Capacities,
    /// The worst levels reported to the operator since both were last ample.
    pub reported: Capacities,
    /// The shards that can't grow, each with the reason.
    pub short: SmallMap<ShardId, Shortage>,
    /// The databases that have a quota.
    pub quotas: Quotas,
    /// Whether any shard or database can't grow.
    pub has_shortage: bool,
    /// The room of a batch in a shard that is led here, bytes; `None` before a measurement.
    pub room_bytes: Option<u64>,
    /// Whether a peer is near its memory limit.
    pub has_tight_peer: bool,
    /// The log size that justifies a snapshot, bytes; `None` while there is no limit.
    pub log_budget: Option<u64>,
    /// The earliest time of the next leadership transfer.
    pub next_transfer_at: Time,
    /// The time of the next review, while any node is full.
    pub review_at: Option<Time>,
}

impl Growth {
    /// Records a disk space measurement.
    pub fn on_disk_space(&mut self, io: &Io, replicas: &Replicas, disk: DiskSpace) {
        let left = growth_bytes_left(io, replicas, &disk);
        let before = self.own.disk;
        self.own.disk = if disk.is_full {
            Capacity::Full
        } else {
            let by_inodes = if lacks_inodes(&disk) { Capacity::Tight } else { Capacity::Ample };
            capacity_of(before, left, disk.total_bytes / WARN_PART).max(by_inodes)
        };
        self.disk = Some(disk);
    }

    /// Records the data of the process, before the rest of a memory measurement. `reserved_bytes`
    /// are kept free for recovering indexes.
    pub fn note_data(&mut self, overhead: Overhead, data_bytes: u64, reserved_bytes: u64) {
        self.overhead = Some(overhead);
        self.reserved_bytes = reserved_bytes;
        self.data_bytes = data_bytes + reserved_bytes;
    }

    /// Records a memory measurement. While `eviction_suffices`, the memory counts as ample.
    pub fn on_memory_use(&mut self, memory: MemoryUse, eviction_suffices: bool) {
        let left = memory.data_max().saturating_sub(self.data_bytes);
        let before = self.own.memory;
        self.own.memory = if eviction_suffices {
            Capacity::Ample
        } else {
            // The warning comes a tenth below the limit. `left` ends lower, at `data_max`, since
            // the buffers have the rest. So the threshold shrinks by that difference.
            let above_data = memory.max_bytes - memory.data_max();
            capacity_of(before, left, (memory.max_bytes / WARN_PART).saturating_sub(above_data))
        };
        self.memory = Some(memory);
        self.memory_peak = self.memory_peak.max(memory.used_bytes);
    }

    /// Derives the log's budget from the last measurements, and warns the operator of shortages.
    pub fn after_measurement(&mut self, io: &mut Io, replicas: &Replicas) {
        let disk = self
            .disk()
            .map(|it| growth_bytes_left(io, replicas, it) / nodes_on_file_system(io, it.place));
        // `disk` is this node's even part of the space that is left on its file system.
        self.log_budget = disk.map(|left| left / GROWTH_TIMES);
        self.report_capacity(io, replicas);
    }

    /// Warns the operator when a level gets worse, and reports when both are ample again.
    fn report_capacity(&mut self, io: &mut Io, replicas: &Replicas) {
        let own = self.own;
        let before = self.reported;
        // A level that swings must not repeat its warning.
        let reported = if own == Capacities::default() {
            own
        } else {
            Capacities { disk: before.disk.max(own.disk), memory: before.memory.max(own.memory) }
        };
        self.reported = reported;
        if reported == before {
            return;
        }
        let texts = if reported == Capacities::default() {
            vec!["disk space and memory are no longer low".to_owned()]
        } else {
            let if_worse = |room: Capacity, before: Capacity| {
                if room > before { room } else { Capacity::Ample }
            };
            let disk = if_worse(reported.disk, before.disk);
            let memory = if_worse(reported.memory, before.memory);
            self.shortages(io, replicas, Capacities { disk, memory })
        };
        for text in texts {
            io.notice(Notice::Warning(text));
        }
    }

    /// Takes a client's new memory limit; 0 means the limit at startup. Returns the last
    /// measurement under the new limit, if there was one.
    pub(super) fn set_max_memory(&mut self, max_bytes: u64) -> Option<MemoryUse> {
        self.max_memory_asked = Some(max_bytes);
        let memory = self.memory?;
        let at_start = *self.max_memory_at_start.get_or_insert(memory.max_bytes);
        let max_bytes = if max_bytes == 0 { at_start } else { max_bytes };
        Some(MemoryUse { max_bytes, ..memory })
    }

    /// Returns the memory limit that a client has set since the last call, for the driver.
    pub fn take_max_memory(&mut self) -> Option<u64> {
        self.max_memory_asked.take()
    }

    /// Counts the memory as full if the data has reached its limit since the last measurement,
    /// unless the node `evicts` keys. Returns whether the level has changed.
    #[inline]
    pub(super) fn on_data_growth(&mut self, data_bytes: u64, evicts: bool) -> bool {
        let is_full = self.memory.is_some_and(|memory| data_bytes >= memory.data_max());
        if !is_full || self.own.memory == Capacity::Full || evicts {
            return false;
        }
        self.own.memory = Capacity::Full;
        true
    }

    /// Divides the free memory among the batches of all replicas of the process.
    #[inline]
    pub fn plan_batch_room(&mut self, replicas: &Replicas, data_bytes: u64) {
        let Some(memory) = self.memory else { return };
        // A peer reports only its level, not its free bytes. So while any peer is tight, batches
        // get the least room.
        let free = if self.has_tight_peer { 0 } else { self.room_below_hard_stop(data_bytes) };
        let tables = replicas.len() as u64 * (u64::from(memory.other_nodes) + 1);
        self.room_bytes = Some((free / (ROOM_PARTS * tables)).max(ROOM_BYTES_MIN));
    }

    /// Recomputes the shards that can't grow, after a capacity update of this node or a peer.
    /// While this node's disk is full, also returns the shards that keep growing without a full
    /// disk, at most once in `TRANSFER_EVERY_MICROS`. The caller hands over those that it leads.
    pub(super) fn update_limits(&mut self, facts: &Facts, io: &Io, now: Time) -> Vec<ShardId> {
        // Before the cluster is founded, there are no shards.
        if facts.record.is_none() {
            return Vec::new();
        }
        let mut short = SmallMap::default();
        let mut leave = Vec::new();
        for &shard in &facts.data_shards {
            let voters = facts.members.voters_of(shard).iter();
            let capacities = voters.map(|node| (*node, self.capacity_of(facts, io, *node, now)));
            match decide_growth(capacities) {
                GrowthDecision::Grows => {}
                GrowthDecision::GrowsWithout => leave.push(shard),
                GrowthDecision::Short(shortage) => {
                    short.insert(shard, shortage);
                }
            }
        }
        self.short = short;
        self.note_shortages();
        let is_tight = |peer: &Peer| peer.capacities.memory != Capacity::Ample;
        self.has_tight_peer = io.peers.map.values().any(is_tight);
        let is_full = |peer: &Peer| report_of(peer, now).is_some_and(Capacities::has_full);
        // A report grows stale without any event, so the review needs a timer.
        if self.own.has_full() || io.peers.map.values().any(is_full) {
            self.review_at.get_or_insert(now + REVIEW_EVERY_MICROS);
        }
        let is_due = now >= self.next_transfer_at;
        if self.own.disk == Capacity::Full && is_due && !leave.is_empty() {
            self.next_transfer_at = now + TRANSFER_EVERY_MICROS;
            return leave;
        }
        Vec::new()
    }

    /// Repeats this node's report if the node is full and a review is due. Returns whether one is
    /// due: the caller then updates the limits, which drops the reports of silent peers.
    pub(super) fn begin_review(&mut self, io: &mut Io, now: Time) -> bool {
        if self.review_at.take_if(|at| *at <= now).is_none() {
            return false;
        }
        // A new generation makes the next flush send the announcement again.
        io.announcement.generation += u64::from(self.own.has_full());
        true
    }

    /// Sums the shortages up, so that a write needs only one look while there is none.
    pub(crate) fn note_shortages(&mut self) {
        self.has_shortage = !self.short.is_empty() || !self.quotas.full().is_empty();
    }

    /// Whether the command can grow the data while any shard can't grow, or grows a database that
    /// is at its quota. Only then can [`Growth::refusal`] refuse the command.
    #[inline]
    pub fn may_refuse(&self, spec: &Spec, args: Args<'_>) -> bool {
        self.has_shortage
            && (spec.has(Flag::DenyOom) && !self.short.is_empty()
                || self.full_database(spec, args).is_some())
    }

    /// The error for a command that can grow, if its database or one of its shards can't.
    pub fn refusal(
        &self,
        spec: &Spec,
        args: Args<'_>,
        shards: impl Iterator<Item = ShardId>,
    ) -> Option<Vec<u8>> {
        if !self.may_refuse(spec, args) {
            return None;
        }
        match self.full_database(spec, args) {
            Some(database) => Some(format!("-{}\r\n", quota_error(database)).into_bytes()),
            None => self.shortage_error(shards, false),
        }
    }

    /// The database that a command would grow, if that database is at its quota.
    #[cold]
    fn full_database(&self, spec: &Spec, args: Args<'_>) -> Option<u8> {
        spec.grown_database(args).filter(|database| self.quotas.full().contains(*database))
    }

    /// The error for growth, if one of these shards can't grow. `allows_oom` ignores full memory.
    pub fn shortage_error(
        &self,
        shards: impl Iterator<Item = ShardId>,
        allows_oom: bool,
    ) -> Option<Vec<u8>> {
        let mut shortages = shards.filter_map(|shard| self.short.get(&shard));
        Some(match shortages.find(|it| !(allows_oom && matches!(it, Shortage::Memory)))? {
            Shortage::Memory => format!("-{OUT_OF_MEMORY}\r\n").into_bytes(),
            Shortage::Disk(node) => format!(
                "-MISCONF the disk of node {node} has no room for more data: the command was not \
                 applied; delete keys to free space\r\n"
            )
            .into_bytes(),
        })
    }

    /// The memory that each batch of a shard's next entry may take; `None` for no limit.
    #[inline]
    pub(super) fn room_of_batches(&self, shard: ShardId) -> Option<Room> {
        if shard == META {
            return None;
        }
        // A simulation with a tiny budget gives each batch a room of one byte.
        let bytes = Limit::Budget.of(self.room_bytes, Some(1))?;
        Some(Room { bytes, is_full: self.short.get(&shard) == Some(&Shortage::Memory) })
    }

    /// The bytes of deleted data that snapshots still hold, given the total size of the `tables`.
    pub(crate) fn stale_bytes(&self, tables: u64) -> u64 {
        self.disk.as_ref().map_or(0, |disk| disk.all_snapshots_bytes.saturating_sub(tables))
    }

    /// Whether the disk is so full that snapshots must free as much space as possible.
    pub(crate) fn is_out_of_space(&self) -> bool {
        self.own.disk == Capacity::Full
    }

    /// The id of the file system that holds the data; 0 if unknown.
    pub(crate) fn file_system_id(&self) -> u64 {
        self.disk.as_ref().map_or(0, |disk| disk.place)
    }

    /// The last measurement of the disk.
    pub fn disk(&self) -> Option<&DiskSpace> {
        self.disk.as_ref()
    }

    /// The last measurement of this node's memory.
    pub fn memory(&self) -> Option<MemoryUse> {
        self.memory
    }

    /// The data of the process at that measurement, with reservations, bytes.
    pub fn data_bytes(&self) -> u64 {
        self.data_bytes
    }

    /// The estimate of the process's overhead at that measurement.
    pub fn overhead(&self) -> Option<Overhead> {
        self.overhead
    }

    /// The highest measured memory use, bytes.
    pub fn memory_peak(&self) -> u64 {
        self.memory_peak
    }

    /// The capacity levels that this node reports to its peers.
    pub fn own(&self) -> Capacities {
        self.own
    }

    /// The log size that justifies a snapshot, bytes; `None` while there is no limit.
    pub fn log_budget(&self) -> Option<u64> {
        self.log_budget
    }

    /// Whether a client has changed the memory limit since the start.
    pub(super) fn has_limit_of_client(&self) -> bool {
        self.max_memory_at_start.is_some()
    }

    /// The time of the next review of the capacities.
    pub fn deadline(&self) -> Time {
        self.review_at.unwrap_or(Time::NEVER)
    }

    /// The data of the process now, without reservations: the last measurement, and the tables'
    /// growth since then. 0 before the first measurement.
    pub(super) fn present_data_bytes(&self, replicas: &Replicas) -> u64 {
        let Some((memory, measured)) = self.memory.zip(self.overhead) else { return 0 };
        let measured_tables = measured.table_bytes - memory.others.tables;
        let own_growth = replicas.tables_memory() as i64 - measured_tables as i64;
        // The other nodes of the process apply the same writes.
        let copies = i64::from(memory.other_nodes + 1).min(COPIES_MAX);
        (self.data_bytes - self.reserved_bytes).saturating_add_signed(own_growth * copies)
    }

    /// The disk space reserved for snapshots, bytes, including those of other nodes on the same
    /// file system.
    pub fn reserved_disk_bytes(&self, io: &Io, replicas: &Replicas) -> u64 {
        let Some(disk) = self.disk() else { return 0 };
        nodes_on_file_system(io, disk.place) * snapshot_reserve(replicas, disk)
    }

    /// Describes this node's disk and memory shortages.
    pub(super) fn shortages(
        &self,
        io: &Io,
        replicas: &Replicas,
        capacities: Capacities,
    ) -> Vec<String> {
        let mib = |bytes: u64| bytes >> 20;
        let mut texts = Vec::new();
        if let Some(disk) = self.disk().filter(|_| capacities.disk != Capacity::Ample) {
            let cause = self.cause_of_disk_shortage(io, replicas, disk);
            let what = match capacities.disk {
                Capacity::Full => "writes that need space are refused (MISCONF), deletes work",
                _ => "writes that need space will be refused soon",
            };
            texts.push(format!("{cause}; {what}"));
        }
        if let Some(memory) = self.memory.filter(|_| capacities.memory != Capacity::Ample) {
            let used = mib(self.data_bytes);
            let max = mib(memory.max_bytes);
            let what = match capacities.memory {
                Capacity::Full => "writes that need memory are refused (OOM), deletes work",
                _ => "writes that need memory will be refused soon",
            };
            texts.push(format!("{used} of {max} MiB of memory are used; {what}"));
        }
        texts
    }

    fn cause_of_disk_shortage(&self, io: &Io, replicas: &Replicas, disk: &DiskSpace) -> String {
        if let Some(inodes) = disk.free_inodes.filter(|_| lacks_inodes(disk)) {
            return format!(
                "the disk is short of inodes: {inodes} are free, so delete files on it (`df -i`)"
            );
        }
        let Some(free) = disk.known_free_bytes().map(|bytes| bytes >> 20) else {
            return "the disk refuses new files, and does not tell its free space".to_owned();
        };
        let warning_bytes = (disk.total_bytes / WARN_PART).max(disk.segment_bytes);
        if disk.is_full && growth_bytes_left(io, replicas, disk) > warning_bytes {
            return format!(
                "the disk refuses new files although {free} MiB are free: check quotas"
            );
        }
        let kept = self.reserved_disk_bytes(io, replicas) >> 20;
        format!(
            "the disk is nearly full: {free} MiB are free, of which {kept} are kept for snapshots"
        )
    }

    /// The additional data that this node can hold, bytes. The node stays below the warning on its
    /// memory, and reserves three times its data plus 512 MiB on its disk. A node that evicts may
    /// fill its whole limit, and its evictable keys count as free memory. A node that is tight or
    /// full takes nothing; one that knows neither size takes any amount.
    pub fn capacity_for_replicas(&self, replicas: &Replicas, cache: &Cache) -> u64 {
        let memory = self.memory.filter(|memory| memory.max_bytes > 0);
        let memory = memory.map(|it| {
            // Seven eighths of the limit lie below the warning at nine tenths.
            let most = if cache.settings().evicts() { it.max_bytes } else { it.max_bytes / 8 * 7 };
            most.saturating_sub(self.data_bytes.saturating_sub(cache.evictable_bytes()))
        });
        let data: u64 = replicas.values().filter_map(Replica::known_bytes).sum();
        let disk = self.disk().filter(|disk| disk.total_bytes > 0).map(|disk| {
            let usable = disk.free_bytes + disk.log_bytes + disk.all_snapshots_bytes;
            (usable.saturating_sub(SPARE_DISK_BYTES) / DISK_TIMES_DATA).saturating_sub(data)
        });
        let is_short = self.own != Capacities::default();
        if is_short { 0 } else { memory.into_iter().chain(disk).min().unwrap_or(u64::MAX) }
    }

    /// The capacity levels that a node has reported; `None` if the node is unreachable.
    fn capacity_of(&self, facts: &Facts, io: &Io, node: NodeId, now: Time) -> Option<Capacities> {
        if node == facts.me {
            return Some(self.own);
        }
        report_of(io.peers.map.get(&node)?, now)
    }
}

/// The reason for refusing a command that can grow the data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Shortage {
    /// The disk of the named node is full, and the ample disks are no majority.
    Disk(NodeId),
    /// The memory of a voter's node is full.
    Memory,
}

/// Whether a shard may grow.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum GrowthDecision {
    /// The shard accepts commands that add data.
    Grows,
    /// The shard grows, and a node with a full disk falls behind.
    GrowsWithout,
    /// The shard refuses commands that add data, for this reason.
    Short(Shortage),
}

/// Decides whether a shard may grow, from the known capacity of its voters' nodes.
pub fn decide_growth(
    members: impl Iterator<Item = (NodeId, Option<Capacities>)>,
) -> GrowthDecision {
    let mut voters = 0;
    let mut ample = 0;
    let mut full = None;
    for (node, capacities) in members {
        voters += 1;
        // An unreachable voter blocks nothing, but is no part of an ample majority either.
        let Some(Capacities { disk, memory }) = capacities else { continue };
        if memory == Capacity::Full {
            return GrowthDecision::Short(Shortage::Memory);
        }
        ample += usize::from(disk == Capacity::Ample);
        if disk == Capacity::Full {
            full.get_or_insert(node);
        }
    }
    match full {
        None => GrowthDecision::Grows,
        Some(_) if 2 * ample > voters => GrowthDecision::GrowsWithout,
        Some(node) => GrowthDecision::Short(Shortage::Disk(node)),
    }
}

/// The peer's capacity levels; `None` if the peer has no link, or is full and has fallen
/// silent, or has reported its fullness only on a former link.
pub fn report_of(peer: &Peer, now: Time) -> Option<Capacities> {
    // The peer may have regained its capacity while the link was down.
    let is_from_former_link = peer.announcement_received == 0;
    if is_from_former_link && peer.capacities.has_full() {
        return None;
    }
    // A full peer that hangs with its link open must not block writes for ever.
    let is_silent = now.since(peer.heard_at) >= SILENT_MICROS;
    let is_stale = is_silent && peer.capacities.has_full();
    (peer.link.is_some() && !is_stale).then_some(peer.capacities)
}

/// The level when `left` bytes remain for growth and the warning threshold is `warn`. The level
/// `before` adds hysteresis, so that a level does not swing with each write.
pub fn capacity_of(before: Capacity, left: u64, warn: u64) -> Capacity {
    let ample_again = warn + warn / AMPLE_AGAIN_PARTS;
    // Up to `enough` bytes the level is full, and above `plenty` it is ample.
    let (enough, plenty) = match before {
        Capacity::Full => (warn / NOT_FULL_PARTS, ample_again),
        Capacity::Tight => (0, ample_again),
        Capacity::Ample => (0, warn),
    };
    match left {
        _ if left <= enough => Capacity::Full,
        _ if left <= plenty => Capacity::Tight,
        _ => Capacity::Ample,
    }
}

/// The disk space that this node's snapshots need, even once all ready segments are full.
/// Snapshots are written one at a time, each beside its predecessor. Together they grow by at
/// most the log above them, and none is larger than its table.
pub fn snapshot_reserve(replicas: &Replicas, disk: &DiskSpace) -> u64 {
    let tables = replicas.values().map(Replica::known_bytes).sum::<Option<u64>>();
    // While a table's size is unknown, only the log bounds the growth. A known size gets a margin
    // of an eighth.
    let tables = tables.map_or(u64::MAX, |bytes| bytes + bytes / 8 + SNAPSHOT_BYTES_MIN);
    disk.ready_bytes + tables.min(disk.log_bytes + disk.snapshot_bytes)
}

/// Whether the disk can create hardly more files than a round of snapshots and its segments need.
fn lacks_inodes(disk: &DiskSpace) -> bool {
    const INODES_MIN: u64 = 100;
    disk.free_inodes.is_some_and(|inodes| inodes < INODES_MIN)
}

/// The disk space left for growth, bytes.
pub fn growth_bytes_left(io: &Io, replicas: &Replicas, disk: &DiskSpace) -> u64 {
    let for_deletes = (RESERVED_SEGMENTS * disk.segment_bytes).min(disk.total_bytes / DELETES_PART);
    let kept = snapshot_reserve(replicas, disk) + for_deletes;
    disk.free_bytes.saturating_sub(nodes_on_file_system(io, disk.place) * kept)
}

/// The number of nodes with data on the file system `place`, including this node. The id 0 means an
/// unknown file system.
fn nodes_on_file_system(io: &Io, place: u64) -> u64 {
    let there = |peer: &&Peer| place != 0 && peer.place == place;
    1 + io.peers.map.values().filter(there).count() as u64
}
