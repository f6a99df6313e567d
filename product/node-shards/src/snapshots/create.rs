//! Writes a snapshot of one of this node's own tables, a slice in each turn (P11).
//!
//! The table copies on write, so it goes on applying entries. Each slice serializes some keys into
//! a chunk, and each complete part of the table goes to the driver, which appends it to the file.
//! An incremental snapshot leaves out the slots that the driver reuses from the previous file.
//! `rounds.rs` decides when a snapshot begins, and whether its rate is limited.
//!
//! Invariants: a node creates one snapshot at a time. A file that is being finished is never
//! aborted, and counts as a snapshot only once the driver reports it durable.

use flotilla_kv::SlotSet;
use flotilla_kv::rare::Limit;
use flotilla_node_base::event::{Output, SnapshotChunk, Unchanged};
use flotilla_node_base::facts::Facts;
use flotilla_node_io::Io;
use flotilla_raft::{Index, SnapshotMeta, Time};
use flotilla_shard::{ShardId, Slot};

use crate::replica::Replica;
use crate::replica::offload::TableChange;
use crate::replicas::Replicas;
use crate::snapshots::pace::paced;
use crate::snapshots::stale_answers::StaleAnswers;

/// The bytes serialized in one slice: at most about 200 µs.
const SLICE_BYTES: usize = 64 << 10;
/// The simulator's substitute, so that small tables take several slices.
const TINY_SLICE_BYTES: usize = 256;
/// The maximum number of chunks that the driver has yet to append; beyond, serialization waits.
const APPENDS_OPEN_MAX: u32 = 4;
/// The most slices of a turn, and the most chunks that the driver has yet to append, while a
/// snapshot hurries (`rounds.rs`).
pub(super) const HURRIED_SLICES: u32 = 32;

/// The snapshot that this node creates, if any.
#[derive(Debug, Default)]
pub struct Creator {
    creating: Option<Creating>,
    stale_answers: StaleAnswers,
}

impl Creator {
    /// Begins the file of a snapshot whose copy on write has begun. `upon` names the slots that the
    /// driver may reuse.
    pub(super) fn begin(
        &mut self,
        io: &mut Io,
        shard: ShardId,
        meta: SnapshotMeta,
        upon: Option<Unchanged>,
    ) {
        assert!(self.creating.is_none(), "a node creates one snapshot at a time");
        self.creating = Some(Creating::new(shard, meta.clone(), upon.is_some()));
        io.outputs.push(Output::SnapshotBegin { shard, meta: Box::new(meta), upon });
    }

    /// Lifts the rate limit, or puts it in force again.
    pub(super) fn set_unthrottled(&mut self, is_unthrottled: bool) {
        if let Some(creating) = &mut self.creating {
            creating.is_unthrottled = is_unthrottled;
        }
    }

    /// Lifts the rate limit and allows more open appends while the snapshot `is_hurried`: its old
    /// values are about to outgrow their memory.
    pub(super) fn set_hurried(&mut self, is_hurried: bool) {
        if let Some(creating) = &mut self.creating {
            creating.is_unthrottled |= is_hurried;
            creating.appends_max = if is_hurried { HURRIED_SLICES } else { APPENDS_OPEN_MAX };
        }
    }

    /// Serializes one slice of the current snapshot, unless the snapshot must wait. Returns
    /// whether the slice has ended a part of the table, and more parts follow.
    pub(super) fn serialize_slice(
        &mut self,
        facts: &Facts,
        io: &mut Io,
        replicas: &mut Replicas,
        now: Time,
    ) -> bool {
        let Some(creating) = &mut self.creating else { return false };
        if !creating.can_serialize() || (now < creating.next_slice_at && !creating.is_unthrottled) {
            return false;
        }
        let shard = creating.shard;
        // The snapshot goes on when the table returns from its job.
        if replicas.get(shard).is_some_and(Replica::is_offloaded) {
            return false;
        }
        // The replica has halted, or loads another table.
        let Some(machine) = replicas.get_mut(shard).and_then(Replica::machine_mut) else {
            self.abort(io, shard);
            return false;
        };
        let walked = machine.walk_snapshot(
            Limit::SnapshotSlice.of(SLICE_BYTES, TINY_SLICE_BYTES),
            &mut creating.chunk,
        );
        if let Some(part) = walked.part {
            let content = std::mem::take(&mut creating.chunk);
            let rate = facts.options.snapshot_write_bytes_per_second;
            // Parts written above the rate limit cause no pause afterwards.
            let from = if creating.is_unthrottled { now } else { creating.next_slice_at };
            creating.next_slice_at = paced(from, content.len() as u64, rate, now);
            creating.written += content.len() as u64;
            creating.appends_open += 1;
            creating.append_bytes = content.capacity();
            let chunk = SnapshotChunk { slots: part.slots, content };
            io.outputs.push(Output::SnapshotAppend { shard, chunk });
        }
        if walked.complete {
            creating.finishing = true;
            io.outputs.push(Output::SnapshotFinish { shard });
            return false;
        }
        walked.part.is_some()
    }

    /// Handles the driver's report of the slots reused from the previous snapshot.
    pub(crate) fn on_reused(
        &mut self,
        replicas: &mut Replicas,
        shard: ShardId,
        index: Index,
        slots: &[(Slot, Slot)],
    ) {
        let Some(creating) = &mut self.creating else { return };
        // The report may be about a snapshot that was aborted meanwhile.
        if (creating.shard, creating.meta.index) != (shard, index) || !creating.waits {
            return;
        }
        creating.waits = false;
        replicas.change_table(shard, TableChange::ReuseSlots(SlotSet::from_ranges(slots)));
    }

    /// Handles the driver's answer that a chunk is in a shard's file.
    pub(super) fn on_appended(&mut self, shard: ShardId) {
        if let Some(creating) = self.creating.as_mut().filter(|it| it.shard == shard) {
            creating.appends_open -= 1;
        }
    }

    /// Ends the snapshot that the driver reports durable. Returns `None` for any other snapshot.
    pub(super) fn take_stored(&mut self, shard: ShardId, index: Index) -> Option<SnapshotMeta> {
        let creating = self.creating.take_if(|it| it.shard == shard && it.meta.index == index)?;
        Some(creating.meta)
    }

    /// Handles an append or a finish that has failed on a full disk. Returns whether that ends the
    /// shard's snapshot.
    pub(super) fn on_failed(
        &mut self,
        io: &mut Io,
        replicas: &mut Replicas,
        shard: ShardId,
    ) -> bool {
        let Some(creating) = self.creating.as_mut().filter(|it| it.shard == shard) else {
            return false;
        };
        if creating.finishing && creating.appends_open > 0 {
            // Finishing the file fails as well, and that answer is still to come.
            creating.appends_open -= 1;
            return false;
        }
        if creating.finishing {
            self.creating = None;
        } else {
            creating.appends_open -= 1;
            self.abort(io, shard);
            replicas.change_table(shard, TableChange::CancelSnapshot);
        }
        true
    }

    /// Aborts the file of a shard's snapshot, unless that file is being finished. Returns whether
    /// a file was aborted. The table's copy on write is the caller's to end.
    pub(super) fn abort(&mut self, io: &mut Io, shard: ShardId) -> bool {
        let Some(creating) = self.creating.take_if(|it| it.shard == shard && !it.finishing) else {
            return false;
        };
        self.stale_answers.add(shard, creating.appends_open);
        io.outputs.push(Output::SnapshotAbort { shard });
        true
    }

    /// Consumes an answer of the driver, if that answer is about a file that was aborted here.
    pub(super) fn take_stale_answer(&mut self, shard: ShardId) -> bool {
        self.stale_answers.take(shard)
    }

    /// The shard whose snapshot is being created.
    pub(crate) fn shard(&self) -> Option<ShardId> {
        self.creating.as_ref().map(|creating| creating.shard)
    }

    /// The snapshot of this shard that is being created.
    pub(crate) fn meta_of(&self, shard: ShardId) -> Option<&SnapshotMeta> {
        self.creating.as_ref().filter(|it| it.shard == shard).map(|it| &it.meta)
    }

    /// Whether the node writes a snapshot of its own.
    pub fn is_creating(&self) -> bool {
        self.creating.is_some()
    }

    /// Whether a shard's table is serialized, and its file is being finished.
    pub(crate) fn is_finishing(&self, shard: ShardId) -> bool {
        self.creating.as_ref().is_some_and(|it| it.shard == shard && it.finishing)
    }

    /// The bytes of content that the snapshot has so far.
    pub(super) fn written_bytes(&self) -> u64 {
        self.creating.as_ref().map_or(0, |creating| creating.written)
    }

    /// About the memory of the chunks that are not on the disk yet, bytes.
    pub(crate) fn chunk_bytes(&self) -> u64 {
        self.creating.as_ref().map_or(0, Creating::chunk_bytes)
    }

    /// The time of the next slice: never while the snapshot waits for the driver, and `None`
    /// without a snapshot.
    pub(super) fn next_slice_at(&self) -> Option<Time> {
        let creating = self.creating.as_ref()?;
        if !creating.can_serialize() {
            return Some(Time::NEVER);
        }
        Some(if creating.is_unthrottled { Time(0) } else { creating.next_slice_at })
    }
}

/// A snapshot being created from this node's own table.
#[derive(Debug)]
struct Creating {
    /// The shard.
    shard: ShardId,
    /// The snapshot's metadata.
    meta: SnapshotMeta,
    /// The chunk being filled.
    chunk: Vec<u8>,
    /// The bytes of content written so far.
    written: u64,
    /// The number of chunks that the driver has yet to append.
    appends_open: u32,
    /// The memory of the last of them, bytes.
    append_bytes: usize,
    /// With this many such chunks, serialization waits.
    appends_max: u32,
    /// Whether the driver has yet to report the slots reused from the previous snapshot. The walk
    /// must not begin earlier, since it leaves those slots out.
    waits: bool,
    /// The time at which the rate limit allows the next slice.
    next_slice_at: Time,
    /// Whether the rate limit is ignored, since the log has grown too large.
    is_unthrottled: bool,
    /// Whether the table is serialized and the file is being finished.
    finishing: bool,
}

impl Creating {
    /// Creates the state before the first slice.
    fn new(shard: ShardId, meta: SnapshotMeta, waits: bool) -> Self {
        Self {
            shard,
            meta,
            chunk: Vec::new(),
            written: 0,
            appends_open: 0,
            append_bytes: 0,
            appends_max: APPENDS_OPEN_MAX,
            waits,
            next_slice_at: Time(0),
            is_unthrottled: false,
            finishing: false,
        }
    }

    /// About the memory of the chunks that are not on the disk yet.
    fn chunk_bytes(&self) -> u64 {
        (self.chunk.capacity() + self.appends_open as usize * self.append_bytes) as u64
    }

    /// Whether the next slice can be serialized.
    fn can_serialize(&self) -> bool {
        !self.waits && !self.finishing && self.appends_open < self.appends_max
    }
}
