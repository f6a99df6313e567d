//! The write-ahead log that all shards of a node share: its state, and the calls of its driver.
//!
//! The node's event loop owns the [`Log`], which does no IO. [`Log::append`] encodes one turn as a
//! frame, the driver writes and syncs the frame, and [`Log::written`] records that. Slow file work
//! leaves as a [`Chore`] for a helper thread. `recovery.rs` creates the log, `log/append.rs`
//! encodes frames, and the crate's head has the driver's contract.
//!
//! A frame is *in flight*, then durable, and then attested by a later durable frame. Recovery takes
//! an unreadable frame that nobody attests for a torn write, and cuts the log there. So the log
//! destroys a file only on the word of an attested frame. Files that no frame has named, such as a
//! snapshot that came too late, need no such wait.
//!
//! The floor is the number of the oldest segment with a live entry, or else of the active segment.
//! A segment is freed in four steps ([`Floors`]):
//!
//! 1. A frame makes the segment's last live entry dead, or relocates that entry.
//! 2. That frame becomes durable. Until then a crash would bring the entry back.
//! 3. A later frame records the new floor, which tells recovery not to look for the segment.
//! 4. A further durable frame attests that one, and the segment's file is free.
//!
//! # Invariants
//! - `attested_through <= durable_through <= sequence`, and none of them decreases.
//! - `floors.attested <= floors.proven <=` the oldest segment with a live entry.
//! - The state in memory includes the frames in flight. The log can't undo a frame, so a failed
//!   write must end the process.

mod append;
mod damage;
mod read;
mod scrub;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use flotilla_raft::{Entry, Index, SnapshotMeta, SplitMix64, Write};
use flotilla_shard::ShardId;

use crate::buffer::AlignedBuffer;
use crate::disk::{Disk, DiskError};
use crate::live::{Extent, FrameLocation, Live, ShardLog};
use crate::load::{RelocationLoad, RelocationPiece};
use crate::maintenance::Chore;
use crate::relocation::RelocationQueue;
use crate::scan::segment_id;
use crate::segment::Segments;
use crate::snapshot::{SnapshotError, SnapshotFile, SnapshotWriter, StoredSnapshot};
use crate::snapshot_files::SnapshotFiles;
use append::Turn;
pub use damage::Damage;
use scrub::Scrubber;

/// The default size of a segment in bytes.
pub const SEGMENT_BYTES: u64 = 16 << 20;
/// A frame's buffer of at most this many bytes is always reused.
const SPARE_BYTES_KEPT: usize = 4 << 20;
/// A larger buffer is reused only if it is at most this many times as large as its last frame.
const SPARE_TIMES_MAX: usize = 4;

/// The log's settings for disk use.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Options {
    /// Size of a segment in bytes, rounded up to blocks. A segment is made larger if its first
    /// frame would not fit.
    pub segment_bytes: u64,
    /// A smaller size for the segments of a short log, bytes. The size doubles as the log grows.
    pub first_segment_bytes: Option<u64>,
    /// The number of blank segments to keep ready.
    pub spare_segments: usize,
    /// Above this number of segments, the log relocates the live entries of the oldest segment,
    /// unless more than half of all bytes are live. The log also keeps up to this number of files,
    /// free ones included, for reuse.
    pub max_segments: usize,
    /// The approximate number of bytes of relocated entries per frame.
    pub relocation_frame_bytes: usize,
    /// The approximate number of bytes of entries to read at a time for relocation.
    pub relocation_load_bytes: u64,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            segment_bytes: SEGMENT_BYTES,
            first_segment_bytes: None,
            spare_segments: 2,
            max_segments: 8,
            relocation_frame_bytes: 1 << 20,
            relocation_load_bytes: 4 << 20,
        }
    }
}

/// The disk space that a log uses and may need, in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Space {
    /// Files that are only waiting for removal or reuse. [`Log::give_back`] frees this space.
    pub needless_bytes: u64,
    /// Entries above their shards' snapshots.
    pub log_bytes: u64,
    /// The writable space in the active segment and the required spare segments.
    pub ready_bytes: u64,
    /// The largest snapshot of any shard. The old file stays while its successor is written.
    pub snapshot_bytes: u64,
    /// All shards' snapshots.
    pub all_snapshots_bytes: u64,
    /// The size of one segment.
    pub segment_bytes: u64,
}

/// One write to make durable: a frame, preceded by header and checkpoint if a segment begins.
#[derive(Clone, Debug)]
pub struct FrameWrite {
    /// The sequence to pass to [`Log::written`] once the write is durable.
    pub sequence: u64,
    /// Name of the file.
    pub file: Arc<str>,
    /// The byte offset in the file; a multiple of [`crate::BLOCK`].
    pub offset: u64,
    /// The bytes to write. Their length and memory address are multiples of [`crate::BLOCK`].
    pub data: AlignedBuffer,
    /// If set, the file does not exist yet: call [`crate::Disk::create`] with this size first.
    pub create: Option<u64>,
}

/// A frame that was handed to the driver and does not count as durable yet.
#[derive(Clone, Copy, Debug)]
struct InFlight {
    sequence: u64,
    /// The `durable_through` in the frame's header.
    attests: u64,
    /// Whether the driver has reported the frame durable. An earlier frame may still be missing.
    written: bool,
}

/// The floor (low-water mark) in its stages: computed, durable, recorded in a frame, and attested.
#[derive(Clone, Debug, Default)]
struct Floors {
    /// Each of these floors holds once its frame is durable. Sequences and floors increase.
    candidates: VecDeque<PendingFloor>,
    /// The floor that holds now. Every new frame records this value.
    proven: u64,
    /// Each of these floors stands in the header of its frame, which is not attested yet.
    recorded: VecDeque<PendingFloor>,
    /// The floor that an attested frame records. Lower segments may be reused.
    attested: u64,
}

/// A floor that waits for the frame with this sequence.
#[derive(Clone, Copy, Debug)]
struct PendingFloor {
    sequence: u64,
    floor: u64,
}

/// The write-ahead log that all shards of one lane share.
#[derive(Clone, Debug)]
pub struct Log {
    options: Options,
    /// The source of segments' nonces and snapshots' ids.
    random: SplitMix64,
    shards: BTreeMap<ShardId, ShardLog>,
    /// The node's own state, opaque to the log. Every checkpoint repeats the latest one.
    node_state: Option<Vec<u8>>,
    /// Whether a newer node state may have been lost. Each checkpoint repeats the flag, until the
    /// node writes its state again.
    incomplete: bool,
    live: Live,
    segments: Segments,
    snapshot_files: SnapshotFiles,
    relocation: RelocationQueue,
    /// The shards that the next frame removes.
    leaving: Vec<ShardId>,
    /// The lost shards whose logs the next frame gives to new replicas.
    renewed: Vec<ShardId>,
    /// Damage that was found but not yet reported.
    damage: Vec<Damage>,
    /// Frames and snapshots that are known to be damaged, so that each is reported only once.
    bad_frames: BTreeSet<FrameLocation>,
    bad_snapshots: BTreeSet<String>,
    scrubber: Scrubber,
    /// Whether the next frame must begin a new segment, whose checkpoint repeats all metadata.
    wants_segment: bool,
    /// The last frame that may hold relocated entries. A read that began before this frame was
    /// durable may fail without any damage (`log/read.rs`).
    relocated_through: u64,
    /// The failed reads of entries, by the segment and the offset of their frame.
    failed_reads: BTreeMap<(u64, u64), u32>,
    /// The reads to repeat, by shard and first index, with their sizes in bytes.
    repeated_reads: BTreeMap<(ShardId, Index), u64>,
    /// The last sequence assigned.
    sequence: u64,
    /// The last frame of the log. Differs from `sequence` only until the first frame after a
    /// recovery, which skips sequences.
    last_kept: u64,
    /// Whether the last frame is empty and attests all earlier frames.
    last_is_empty: bool,
    /// The sequence of the last frame with content since the recovery. The value is 0 until there
    /// is such a frame.
    last_filled: u64,
    durable_through: u64,
    attested_through: u64,
    in_flight: VecDeque<InFlight>,
    floors: Floors,
    /// The table of the last frame; `None` if unknown.
    previous_table: Option<Vec<u8>>,
    /// Two allocations that the next frame reuses.
    spare_table: Vec<u8>,
    spare_buffer: AlignedBuffer,
}

/// The state from which recovery builds a log.
pub(crate) struct Parts {
    pub(crate) random: SplitMix64,
    pub(crate) shards: BTreeMap<ShardId, ShardLog>,
    pub(crate) node_state: Option<Vec<u8>>,
    pub(crate) incomplete: bool,
    pub(crate) live: Live,
    pub(crate) segments: Segments,
    pub(crate) snapshot_files: SnapshotFiles,
    /// The sequence before the first new frame's.
    pub(crate) sequence: u64,
    /// The sequence of the last frame kept. All kept frames are durable.
    pub(crate) last_kept: u64,
    /// The oldest segment with a live entry, or else the newest segment.
    pub(crate) floor: u64,
    /// Frames that recovery found damaged.
    pub(crate) bad_frames: BTreeSet<FrameLocation>,
    /// The table of the last frame kept; `None` if no copy is readable.
    pub(crate) previous_table: Option<Vec<u8>>,
}

impl Log {
    /// Creates a log that continues the recovered one. The caller must call [`Log::open_segment`]
    /// next.
    pub(crate) fn from_parts(options: Options, parts: Parts) -> Self {
        Self {
            options,
            random: parts.random,
            shards: parts.shards,
            node_state: parts.node_state,
            incomplete: parts.incomplete,
            live: parts.live,
            segments: parts.segments,
            snapshot_files: parts.snapshot_files,
            relocation: RelocationQueue::default(),
            leaving: Vec::new(),
            renewed: Vec::new(),
            damage: Vec::new(),
            bad_frames: parts.bad_frames,
            bad_snapshots: BTreeSet::new(),
            scrubber: Scrubber::default(),
            wants_segment: false,
            relocated_through: 0,
            failed_reads: BTreeMap::new(),
            repeated_reads: BTreeMap::new(),
            sequence: parts.sequence,
            last_kept: parts.last_kept,
            last_is_empty: true,
            last_filled: 0,
            durable_through: parts.last_kept,
            // The checkpoint of the segment that the caller opens next attests these frames.
            attested_through: parts.last_kept,
            in_flight: VecDeque::new(),
            floors: Floors { proven: parts.floor, ..Floors::default() },
            previous_table: parts.previous_table,
            spare_table: Vec::new(),
            spare_buffer: AlignedBuffer::default(),
        }
    }

    /// Encodes one turn as one frame: the node's own state if changed, and the shards' writes in
    /// order.
    ///
    /// Panics if a write does not fit its shard's log (a gap, an unknown snapshot, a term or vote
    /// that goes back), or if the shard is lost.
    pub fn append(&mut self, node_state: Option<&[u8]>, writes: &[(ShardId, Write)]) -> FrameWrite {
        // Relocations are checked against the logs as they are now, so the frame holds them before
        // its writes, which may truncate the same entries.
        let mut relocated = self.relocation.take(self.options.relocation_frame_bytes, &self.shards);
        let leaving = std::mem::take(&mut self.leaving);
        // The entries of a removed shard need no relocation.
        relocated.retain(|(shard, _)| !leaving.contains(shard));
        let renewed = std::mem::take(&mut self.renewed);
        let relocates = !relocated.is_empty();
        let frame = self.write_frame(&Turn { node_state, leaving, renewed, relocated, writes });
        if relocates {
            self.relocated_through = frame.sequence;
        }
        frame
    }

    /// Removes a shard in the next frame, before that frame's writes. The shard's entries, vote and
    /// snapshots go, so the node must have recorded the replica as dead.
    pub fn remove_shard(&mut self, shard: ShardId) {
        self.leaving.push(shard);
    }

    /// Gives the remaining log of a lost shard (P4) to a new replica, which has cast no vote and
    /// acknowledged nothing.
    ///
    /// Takes effect in the next frame, which may also hold the new replica's first writes.
    /// Appending that frame panics if the shard is not lost.
    pub fn renew_shard(&mut self, shard: ShardId) {
        self.renewed.push(shard);
    }

    /// Removes the shards in `removed` and renews the shards in `renewed` in the next frame, before
    /// its writes. See [`Log::remove_shard`] and [`Log::renew_shard`].
    pub fn remove_and_renew_shards(&mut self, removed: &[ShardId], renewed: &[ShardId]) {
        self.leaving.extend(removed);
        self.renewed.extend(renewed);
    }

    /// Queues intact copies of damaged entries for the next frame. Ignores entries that the log
    /// does not have, or already has intact.
    pub fn repair(&mut self, shard: ShardId, entries: Vec<Entry>) {
        self.relocation.repaired(shard, entries);
    }

    /// Whether the log needs a frame even if the node has nothing to write. [`Log::append`] without
    /// writes produces that frame.
    pub fn needs_frame(&self) -> bool {
        self.has_pending_records() || self.can_free_segments()
    }

    /// Whether relocated entries, shard removals or shard renewals are waiting for a frame.
    pub(crate) fn has_pending_records(&self) -> bool {
        !self.relocation.is_empty() || !self.leaving.is_empty() || !self.renewed.is_empty()
    }

    /// Whether two more frames would free segments: one to record the floor, and one to attest the
    /// first. On a full disk client writes wait for this space, so the log can't count on a turn to
    /// produce these frames.
    fn can_free_segments(&self) -> bool {
        // The floor has risen, but no attested frame records that yet. Step 3 or 4 of the module's
        // list is missing.
        let is_unattested = self.floors.attested < self.floors.proven;
        let has_dead_segment = self.segments.chain[0].number < self.floors.proven;
        // If empty frames alone have filled a segment, they would fill every further one too.
        let is_futile =
            self.last_filled < self.segments.active().first_sequence && !self.wants_segment;
        // These frames must not take the last free file, which the next recovery needs.
        let may_begin = self.segments.may_begin_another() && !is_futile;
        is_unattested && has_dead_segment && (self.fits_empty_frame() || may_begin)
    }

    /// Returns the damage found at run time, each item once. The node reports damaged entries to
    /// the Raft core ([`flotilla_raft::Input::Damaged`]), and replaces a damaged snapshot with a
    /// new one.
    pub fn take_damage(&mut self) -> Vec<Damage> {
        std::mem::take(&mut self.damage)
    }

    /// The number of a shard's entries that lack their payload.
    pub fn holes(&self, shard: ShardId) -> usize {
        self.shards.get(&shard).map_or(0, ShardLog::hole_count)
    }

    /// Records that the frame with this sequence is durable. Panics if the frame is not in flight.
    pub fn written(&mut self, sequence: u64) {
        let frame = self.in_flight.iter_mut().find(|frame| frame.sequence == sequence);
        frame.expect("a frame is reported durable once").written = true;
        // Writes may complete out of order. Recovery ends the log at the first missing frame, so a
        // frame counts only once all earlier frames are durable too.
        while let Some(frame) = self.in_flight.pop_front_if(|frame| frame.written) {
            assert!(frame.attests < frame.sequence, "a frame attests only earlier frames");
            self.durable_through = frame.sequence;
            self.attested_through = frame.attests;
        }
        let durable = self.durable_through;
        let attested = self.attested_through;
        while let Some(due) = self.floors.candidates.pop_front_if(|it| it.sequence <= durable) {
            assert!(due.floor > self.floors.proven, "the floor only rises");
            self.floors.proven = due.floor;
        }
        while let Some(due) = self.floors.recorded.pop_front_if(|it| it.sequence <= attested) {
            assert!(due.floor <= self.floors.proven, "a frame records only a proven floor");
            self.floors.attested = due.floor;
        }
        self.release_segments();
        let unneeded = self.snapshot_files.removable(attested);
        self.segments.removals.extend(unneeded);
    }

    /// Whether an empty frame should attest the last frame.
    ///
    /// True if all frames are durable, unless the last frame is an empty one that already attests
    /// all the others. The driver checks after 12 ms without work, and at a clean stop.
    pub fn needs_seal(&self) -> bool {
        !self.last_is_empty && self.in_flight.is_empty()
    }

    /// Returns a seal for the last frame, if one is needed. Without the seal, later damage to the
    /// last frame of an idle log would look like a torn write, and recovery would cut off
    /// acknowledged entries.
    pub fn seal(&mut self) -> Option<FrameWrite> {
        self.needs_seal().then(|| self.write_frame(&Turn::default()))
    }

    /// The size of the buffer that waits for the next frame.
    pub fn spare_bytes(&self) -> usize {
        self.spare_buffer.capacity()
    }

    /// Takes back a frame's buffer for reuse by the next frame. A large buffer is freed once frames
    /// are much shorter, so at the latest behind the next seal.
    pub fn reuse(&mut self, data: AlignedBuffer) {
        if data.capacity() <= SPARE_BYTES_KEPT.max(data.len() * SPARE_TIMES_MAX) {
            self.spare_buffer = data;
        }
    }

    /// Returns the chores that a helper thread should run now. Each chore is returned once.
    pub fn housekeeping(&mut self) -> Vec<Chore> {
        let mut chores = Vec::new();
        self.segments.grow_for(self.live.bytes());
        while let Some((name, bytes)) = self.segments.next_to_prepare() {
            chores.push(Chore::Prepare { name, bytes });
        }
        let removals = std::mem::take(&mut self.segments.removals);
        chores.extend(removals.into_iter().map(|name| Chore::Remove { name }));
        for ((shard, from), bytes) in std::mem::take(&mut self.repeated_reads) {
            chores.push(self.read_entries(shard, from, bytes));
        }
        chores.extend(self.load_to_relocate().map(Chore::Load));
        chores
    }

    /// Takes the result of a completed chore.
    pub fn chore_done(&mut self, chore: &Chore) {
        match chore {
            Chore::Prepare { name, bytes } => self.segments.prepared(name, *bytes, true),
            // The driver passes a finished read to `finish_read`.
            Chore::Remove { .. } | Chore::Read(_) => {}
            Chore::Load(load) => {
                self.relocation.loaded(load);
                for bad in &load.damaged {
                    self.make_holes(load.id.number, &load.file, bad);
                }
                // The load has kept its segment from being freed.
                self.release_segments();
            }
            Chore::Scrub(scrub) => self.scrubbed(scrub),
        }
    }

    /// Records at once that a chore has failed, so that [`Log::lacks_room`] does not wait for the
    /// retry. The driver calls `chore_failed` later, when the retry is due.
    pub fn note_chore_failure(&mut self, chore: &Chore) {
        if matches!(chore, Chore::Prepare { .. }) {
            self.segments.prepare_failed = true;
        }
    }

    /// Takes back a failed chore, so that the log issues the chore again. Panics for a read-only
    /// chore, which never fails.
    pub fn chore_failed(&mut self, chore: &Chore) {
        match chore {
            Chore::Prepare { name, bytes } => self.segments.prepared(name, *bytes, false),
            Chore::Remove { name } => self.segments.removals.push(name.clone()),
            Chore::Load(_) | Chore::Read(_) | Chore::Scrub(_) => {
                panic!("a read-only chore reports damage, and never fails")
            }
        }
    }

    /// Frees the files that are only kept for reuse. Call this when a snapshot or a frame found the
    /// disk full.
    pub fn give_back(&mut self) {
        self.segments.give_back();
    }

    /// Begins a snapshot file for a shard. Also returns the temporary name to use until the file is
    /// complete and synced.
    pub fn snapshot_writer(
        &mut self,
        shard: ShardId,
        meta: SnapshotMeta,
    ) -> (SnapshotWriter, String) {
        SnapshotWriter::new(shard, meta, self.random.draw().max(1))
    }

    /// Returns a shard's newest snapshot for [`SnapshotWriter::build_on`], if that snapshot is at
    /// index `since` and readable.
    ///
    /// The snapshot stays on disk until the one built on it is durable, because the shard's log
    /// cannot begin at a newer snapshot before then.
    pub fn snapshot_to_build_on(&self, shard: ShardId, since: Index) -> Option<&StoredSnapshot> {
        // `since` is the index from which the caller has tracked the changed slots.
        self.snapshot_files.newest(shard).filter(|former| {
            let mut names = former.file.names();
            former.file.meta.index == since && !names.any(|it| self.bad_snapshots.contains(&it))
        })
    }

    /// Records that a snapshot file is complete and durable under its final name.
    ///
    /// Only after this call may the driver append a write that begins the shard's log at the
    /// snapshot. A snapshot older than the start of the shard's log is dropped. If one of its base
    /// files was found damaged in the meantime, the new snapshot is reported as damaged too.
    pub fn snapshot_durable(&mut self, new: StoredSnapshot) {
        let shard = new.file.shard;
        if let Some(name) = new.file.names().find(|name| self.bad_snapshots.contains(name)) {
            let detail = format!("{} is built on it", new.file.name);
            let error = SnapshotError::Damaged { name, offset: 0, detail };
            self.bad_snapshots.insert(new.file.name.clone());
            self.damage.push(Damage::Snapshot { file: new.file.clone(), error });
        }
        let begins_at = self.shards.get(&shard).map_or(Index(0), |log| log.snapshot.index);
        let dropped = self.snapshot_files.register(new, begins_at);
        self.segments.removals.extend(dropped);
    }

    /// Discards a durable snapshot that will not be used. Panics unless the snapshot is newer than
    /// the one at which the shard's log begins.
    pub fn discard_snapshot(&mut self, shard: ShardId, index: Index) {
        let begins_at = self.shards.get(&shard).map_or(Index(0), |log| log.snapshot.index);
        self.snapshot_files.discard(shard, index, begins_at);
    }

    /// Marks a snapshot file as unreadable, so that no new snapshot builds on the file.
    pub fn snapshot_unreadable(&mut self, name: &str) {
        self.bad_snapshots.insert(name.to_string());
    }

    /// Protects a snapshot file from removal until a matching [`Log::release_snapshot`]. Holds are
    /// counted.
    pub fn hold_snapshot(&mut self, name: &str) {
        self.snapshot_files.hold(name);
    }

    /// Ends one [`Log::hold_snapshot`]. Panics if the snapshot is not held.
    pub fn release_snapshot(&mut self, name: &str) {
        self.snapshot_files.release(name);
        let unneeded = self.snapshot_files.removable(self.attested_through);
        self.segments.removals.extend(unneeded);
    }

    /// The newest durable snapshot of a shard.
    pub fn snapshot_file(&self, shard: ShardId) -> Option<&SnapshotFile> {
        self.snapshot_files.newest(shard).map(|stored| &stored.file)
    }

    /// The durable snapshot of a shard at exactly this index, if its file still exists. Also finds
    /// the snapshot at which the shard's log begins, even if recovery could not read that file.
    pub fn snapshot_at(&self, shard: ShardId, index: Index) -> Option<&SnapshotFile> {
        let begins_at = || self.shards.get(&shard)?.file.as_ref();
        let registered = self.snapshot_files.at(shard, index);
        registered.or_else(|| begins_at().filter(|file| file.meta.index == index))
    }

    /// The last sequence assigned.
    pub fn sequence(&self) -> u64 {
        self.sequence
    }

    /// Every frame up to this sequence is durable.
    pub fn durable_through(&self) -> u64 {
        self.durable_through
    }

    /// A durable frame attests every frame up to this sequence.
    pub fn attested_through(&self) -> u64 {
        self.attested_through
    }

    /// Bytes of log that a recovery would have to read: from the oldest live segment on.
    pub fn live_bytes(&self) -> u64 {
        let floor = self.oldest_live();
        let live = self.segments.chain.iter().filter(|segment| segment.number >= floor);
        live.map(|segment| segment.written).sum()
    }

    /// Bytes that all segment files take on disk.
    pub fn disk_bytes(&self) -> u64 {
        self.segments.disk_bytes()
    }

    /// Bytes that can be written before another file must be created.
    pub fn ready_bytes(&self) -> u64 {
        self.segments.ready_bytes()
    }

    /// Whether the node must reject writes that need more space.
    ///
    /// True if a segment could not be prepared and at most one spare is ready. The remaining space
    /// is for deletes. The condition clears once a segment is prepared, or a snapshot frees one.
    pub fn lacks_room(&self) -> bool {
        self.segments.lacks_room()
    }

    /// Whether the node must reject all client writes.
    ///
    /// True if the log lacks room and the active segment is nearly full. The rest of that segment
    /// is reserved for writes that cannot be rejected, such as terms, votes, and the log
    /// compactions that free space. The last spare segment is for the next recovery.
    pub fn is_exhausted(&self) -> bool {
        self.segments.is_exhausted()
    }

    /// The bytes of the active segment that are reserved for writes that cannot be rejected.
    pub fn reserve_bytes(&self) -> u64 {
        self.segments.reserve_bytes()
    }

    /// The disk space that the log uses and may need.
    pub fn space(&self) -> Space {
        let waiting = self.segments.needless_bytes();
        Space {
            needless_bytes: waiting + self.snapshot_files.retired_bytes(),
            log_bytes: self.live.bytes(),
            ready_bytes: self.segments.ready_bytes() - waiting,
            snapshot_bytes: self.snapshot_files.sizes().max().unwrap_or(0),
            all_snapshots_bytes: self.snapshot_files.sizes().sum(),
            segment_bytes: self.segments.standard_bytes(),
        }
    }

    /// Limits the files prepared from now on to `bytes` in total, as if the disk had no more space.
    ///
    /// The rest of the disk is for snapshots, without which the log could never shrink. A frame
    /// that cannot wait still gets its file.
    pub fn allow_files(&mut self, bytes: u64) {
        self.segments.allowance = bytes;
    }

    /// Bytes of entries above the snapshots of their shards.
    pub fn bytes_since_snapshot(&self) -> u64 {
        self.live.bytes()
    }

    /// Bytes of a shard's entries above its snapshot.
    pub fn shard_bytes_since_snapshot(&self, shard: ShardId) -> u64 {
        self.shards.get(&shard).map_or(0, ShardLog::bytes)
    }

    /// The shards with live entries in the oldest live segment, unless that segment is the active
    /// one. Snapshots of these shards free the segment.
    pub fn oldest_live_shards(&self) -> Vec<ShardId> {
        let oldest = self.oldest_live();
        if oldest == self.segments.active().number {
            return Vec::new();
        }
        let holds = |log: &ShardLog| log.extents_in(oldest).next().is_some();
        self.shards.iter().filter(|(_, log)| holds(log)).map(|(&shard, _)| shard).collect()
    }

    /// See [`Segments::prepare_first`].
    pub(crate) fn prepare_first(&mut self, disk: &mut dyn Disk) -> Result<(), DiskError> {
        self.segments.prepare_first(disk)
    }

    /// Queues all holes to be recorded in a frame.
    pub(crate) fn record_all_holes(&mut self) {
        for (&shard, log) in &self.shards {
            if let Some((first, last)) = log.hole_range() {
                self.relocation.record_holes(shard, first, last);
            }
        }
    }

    /// Frees the segments that are no longer needed. Keeps any segment that a relocation or a scrub
    /// is reading. A read of entries gets no such protection, and is repeated if a relocation may
    /// have made it fail (`log/read.rs`).
    fn release_segments(&mut self) {
        // A reused file would look damaged to its reader. Segments are freed from the oldest on, so
        // a read also keeps all later ones.
        let reading = [self.relocation.loading, self.scrubber.reading].into_iter().flatten().min();
        let floor = self.floors.attested.min(reading.unwrap_or(u64::MAX));
        assert!(floor <= self.oldest_live(), "a freed segment has no live entry");
        self.segments.release_below(floor);
        let oldest = FrameLocation { segment: self.segments.chain[0].number, offset: 0 };
        // Forgets the damage of the freed segments.
        self.bad_frames = self.bad_frames.split_off(&oldest);
    }

    /// The current floor, as if all frames in flight were durable.
    fn oldest_live(&self) -> u64 {
        let active = self.segments.active().number;
        self.live.oldest().unwrap_or(active)
    }

    /// Chooses the entries to read and relocate from the oldest segment, if the log has too many
    /// segments. Also queues that segment's holes to be recorded again. Returns `None` if nothing
    /// is to be read now.
    fn load_to_relocate(&mut self) -> Option<RelocationLoad> {
        let chain = &self.segments.chain;
        let crowded = chain.len() > self.options.max_segments;
        let bytes: u64 = chain.iter().map(|segment| segment.bytes).sum();
        // One load at a time bounds the memory. If most of the log is live, relocation would write
        // much and free little.
        if !crowded || !self.relocation.is_idle() || self.live.bytes() > bytes / 2 {
            return None;
        }
        let oldest = chain.iter().find(|segment| Some(segment.number) == self.live.oldest())?;
        // The active segment has no successor, and relocating into the same segment would free
        // nothing.
        let next = chain.iter().find(|segment| segment.number > oldest.number)?;
        // A frame of `oldest` may still be in flight, and a read would take that frame for damage.
        if next.first_sequence > self.durable_through {
            return None;
        }
        let mut wanted = Vec::new();
        let mut holes = Vec::new();
        let mut bytes = 0;
        for (&shard, log) in &self.shards {
            for extent in log.extents_in(oldest.number) {
                let Extent { place, first, last, .. } = *extent;
                // A hole has no payload to read, but its identity keeps the segment live too.
                if !extent.whole {
                    holes.push((shard, first, last));
                } else if bytes < self.options.relocation_load_bytes {
                    wanted.push(RelocationPiece { shard, place, first, last, entries: Vec::new() });
                    bytes += extent.bytes;
                }
            }
        }
        let id = segment_id(oldest.nonce, oldest.number, oldest.bytes);
        let file = oldest.file.to_string();
        for (shard, first, last) in holes {
            self.relocation.record_holes(shard, first, last);
        }
        if wanted.is_empty() {
            return None;
        }
        self.relocation.loading = Some(id.number);
        Some(RelocationLoad { file, id, wanted, damaged: Vec::new() })
    }
}
