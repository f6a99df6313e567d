//! Encodes the writes of one event-loop turn as a frame, and begins a new segment when the active
//! one is full.
//!
//! Each step adds a record to the frame and makes the same change to the log's state in memory.
//! Recovery (`replay.rs`) must reach that state from the records alone. The records have a fixed
//! order: the node's state, removed shards, renewed shards, relocated entries, and the shards'
//! writes. So one frame can remove or renew a replica and hold the first writes of its successor.
//!
//! A segment's checkpoint repeats the node's state and every shard's term, vote, snapshot and last
//! entry. So only entries keep an old segment live, and an idle shard's vote survives the reuse of
//! that segment. The new segment's header, its checkpoint and the frame that did not fit form one
//! write.
//!
//! Every frame also repeats the previous frame's table, so one damaged frame costs only payloads.

use std::sync::Arc;

use flotilla_raft::{HardState, SnapshotMeta, Write};
use flotilla_shard::ShardId;

use super::{FrameWrite, InFlight, Log, PendingFloor};
use crate::buffer::AlignedBuffer;
use crate::format::{
    ENTRY_HEAD, FLAG_CHECKPOINT, FLAG_PREVIOUS_UNKNOWN, FrameHeader, SEGMENT_HEAD, SegmentHeader,
    whole_blocks,
};
use crate::frame::FrameEncoder;
use crate::live::{Extent, FrameLocation};
use crate::relocation::RelocatedRun;
use crate::segment::Segment;
use crate::snapshot::SnapshotFile;
use crate::snapshot_files::SnapshotFiles;
use crate::table::{Measure, ShardCheckpoint};

/// The content of one frame.
#[derive(Default)]
pub(super) struct Turn<'a> {
    pub(super) node_state: Option<&'a [u8]>,
    /// The shards whose replicas leave this node.
    pub(super) leaving: Vec<ShardId>,
    /// The lost shards whose remaining logs go to new replicas.
    pub(super) renewed: Vec<ShardId>,
    pub(super) relocated: Vec<(ShardId, RelocatedRun)>,
    pub(super) writes: &'a [(ShardId, Write)],
}

impl Turn<'_> {
    /// Computes the frame's size. Must count exactly the records that `write_frame` encodes.
    fn measure(&self, snapshot_files: &SnapshotFiles) -> Measure {
        let mut measure = Measure::default();
        if let Some(state) = self.node_state {
            measure.node(state);
        }
        for _ in &self.leaving {
            measure.state();
            measure.removed();
        }
        for _ in &self.renewed {
            measure.state();
            measure.renewed();
        }
        for (_, relocated) in &self.relocated {
            measure.state();
            match relocated {
                RelocatedRun::Holes(identities) => measure.holes(identities),
                RelocatedRun::Entries(entries) => measure.relocate(entries),
            }
        }
        for (shard, write) in self.writes {
            measure.state();
            if let Some(meta) = &write.snapshot {
                measure.reset(durable_file(snapshot_files, *shard, meta));
            }
            if !write.entries.is_empty() {
                measure.entries(&write.entries);
            }
        }
        measure
    }
}

/// The file of the snapshot at which a write begins its shard's log. Panics unless the driver has
/// reported that file durable: a log must never name a file that a crash can take.
fn durable_file<'a>(
    snapshot_files: &'a SnapshotFiles,
    shard: ShardId,
    meta: &SnapshotMeta,
) -> &'a SnapshotFile {
    let file =
        snapshot_files.find(shard, meta).expect("a snapshot is durable before a log begins at it");
    assert_eq!(&file.meta, meta, "a snapshot's file says the same as its write");
    file
}

impl Log {
    /// Encodes a turn as the next frame, and applies the turn to the log's state.
    pub(super) fn write_frame(&mut self, turn: &Turn<'_>) -> FrameWrite {
        let measure = turn.measure(&self.snapshot_files);
        // A new segment's checkpoint takes a sequence, and describes the state before this turn.
        let mut out = self.open_for(measure);
        self.sequence += 1;
        let offset = out.offset + out.data.len() as u64;
        let place = FrameLocation { segment: self.segments.active().number, offset };
        let (previous, flags) = self.take_previous_table();
        let table = std::mem::take(&mut self.spare_table);
        let mut frame = FrameEncoder::begin(&mut out.data, measure, &previous, table);
        if let Some(state) = turn.node_state {
            frame.node(state);
            self.node_state = Some(state.to_vec());
            // This state supersedes any state that damage may have taken.
            self.incomplete = false;
        }
        for &shard in &turn.leaving {
            // Only a `State` record names the shard of the records that follow.
            frame.state(shard, &HardState::default());
            frame.removed();
            if let Some(mut log) = self.shards.remove(&shard) {
                log.clear(&mut self.live);
            }
            self.snapshot_files.retire_all(shard, self.sequence);
        }
        for &shard in &turn.renewed {
            self.renew(&mut frame, shard);
        }
        for (shard, relocated) in &turn.relocated {
            self.relocate_run(&mut frame, *shard, relocated, place);
        }
        for (shard, write) in turn.writes {
            self.write_shard(&mut frame, *shard, write, place);
        }
        self.previous_table = Some(frame.finish(self.header(place, flags)));
        self.spare_table = previous;
        // A frame that is built while others are in flight attests none of them.
        let is_empty = measure.body == 0 && measure.table == 0;
        self.last_is_empty = is_empty && self.in_flight.is_empty();
        if !is_empty {
            self.last_filled = self.sequence;
        }
        self.account(&mut out);
        out
    }

    /// Gives the remaining log of a lost shard to a new replica, which has cast no vote.
    fn renew(&mut self, frame: &mut FrameEncoder<'_>, shard: ShardId) {
        let log = self.shards.get_mut(&shard).filter(|log| log.lost);
        let log = log.expect("only a lost shard is renewed");
        log.lost = false;
        // The old term and vote were the old replica's promises. A replica's term must still be at
        // least that of its last entry.
        log.hard_state = HardState { term: log.last().1, voted_for: None };
        frame.state(shard, &log.hard_state);
        frame.renewed();
    }

    /// Writes live entries, or the identities of holes, again in the frame at `place`.
    fn relocate_run(
        &mut self,
        frame: &mut FrameEncoder<'_>,
        shard: ShardId,
        relocated: &RelocatedRun,
        place: FrameLocation,
    ) {
        let log = self.shards.get_mut(&shard).expect("only live entries are relocated");
        frame.state(shard, &log.hard_state);
        let extent = match relocated {
            RelocatedRun::Holes(identities) => {
                frame.holes(identities);
                let first = identities.first;
                let last = identities.last();
                let bytes = ENTRY_HEAD as u64 * (last.0 + 1 - first.0);
                Extent { first, last, place, bytes, whole: false }
            }
            RelocatedRun::Entries(entries) => {
                frame.relocate(entries);
                let payloads: usize = entries.iter().map(|entry| entry.payload.len()).sum();
                let bytes = (ENTRY_HEAD * entries.len() + payloads) as u64;
                let first = entries[0].index;
                let last = entries[entries.len() - 1].index;
                Extent { first, last, place, bytes, whole: true }
            }
        };
        log.settle(extent, &mut self.live);
    }

    /// Adds one write of a shard's Raft core: term and vote, then a snapshot, then entries.
    fn write_shard(
        &mut self,
        frame: &mut FrameEncoder<'_>,
        shard: ShardId,
        write: &Write,
        place: FrameLocation,
    ) {
        // A new replica's first write creates its log.
        let log = self.shards.entry(shard).or_default();
        assert!(!log.lost, "shard {}: a replica that forgot a promise makes no other", shard.0);
        log.promise(shard, write.hard_state);
        frame.state(shard, &write.hard_state);
        if let Some(meta) = &write.snapshot {
            let file = durable_file(&self.snapshot_files, shard, meta);
            let keeps_later = log.reset(shard, file, &mut self.live);
            frame.reset(keeps_later, file);
            self.snapshot_files.retire_below(shard, meta.index, self.sequence);
        }
        if !write.entries.is_empty() {
            let previous = log.replace(shard, &write.entries, place, &mut self.live);
            frame.entries(previous, &write.entries);
        }
    }

    /// The header of the frame with the current sequence. The encoder adds lengths and checksums.
    fn header(&self, place: FrameLocation, flags: u32) -> FrameHeader {
        FrameHeader {
            nonce: self.segments.active().nonce,
            segment: place.segment,
            offset: place.offset,
            sequence: self.sequence,
            durable_through: self.durable_through,
            floor: self.floors.proven,
            body_length: 0,
            table_length: 0,
            previous_length: 0,
            tables_crc: 0,
            body_crc: 0,
            flags,
        }
    }

    /// Updates the bookkeeping for a write whose last frame has the log's current sequence.
    fn account(&mut self, out: &mut FrameWrite) {
        out.sequence = self.sequence;
        self.last_kept = self.sequence;
        let end = out.offset + out.data.len() as u64;
        let active = self.segments.active_mut();
        assert!(end <= active.bytes, "a frame ends inside its segment");
        active.written = end;
        let attests = self.durable_through;
        self.in_flight.push_back(InFlight { sequence: self.sequence, attests, written: false });
        // This frame may have raised the floor, which holds only once the frame is durable.
        let newest = self.floors.candidates.back().map_or(self.floors.proven, |it| it.floor);
        let floor = self.oldest_live();
        assert!(floor >= newest, "the floor never falls");
        if floor > newest {
            self.floors.candidates.push_back(PendingFloor { sequence: self.sequence, floor });
        }
        // The frame's header records the floor that was proven before. With no record pending, the
        // frame is queued even if that floor is attested already, which changes nothing.
        let recorded = self.floors.recorded.back().map_or(0, |it| it.floor);
        if self.floors.proven > recorded {
            let floor = self.floors.proven;
            self.floors.recorded.push_back(PendingFloor { sequence: self.sequence, floor });
        }
    }

    /// Starts a write with room for a frame of the measured size. Begins a new segment if needed.
    /// The caller must encode that frame, and then call `account`, which sets the write's
    /// `sequence`.
    fn open_for(&mut self, measure: Measure) -> FrameWrite {
        let length = measure.frame_length(self.previous_length());
        let full = !self.fits(length);
        if std::mem::take(&mut self.wants_segment) || full {
            return self.begin_segment(Some(measure));
        }
        let active = self.segments.active();
        let file = Arc::clone(&active.file);
        let offset = active.written;
        let mut data = std::mem::take(&mut self.spare_buffer);
        data.reset(length);
        FrameWrite { sequence: 0, file, offset, data, create: None }
    }

    /// Whether an empty frame can be written without beginning a segment.
    pub(super) fn fits_empty_frame(&self) -> bool {
        let length = Measure::default().frame_length(self.previous_length());
        !self.wants_segment && self.fits(length)
    }

    fn fits(&self, length: usize) -> bool {
        let active = self.segments.active();
        active.written + length as u64 <= active.bytes
    }

    /// Begins a segment that holds only its checkpoint. Recovery makes this write.
    pub(crate) fn open_segment(&mut self) -> FrameWrite {
        let mut out = self.begin_segment(None);
        self.last_is_empty = true;
        self.account(&mut out);
        out
    }

    /// Starts a write with a new segment's header and checkpoint. The write and the file have room
    /// for the frame `next`, if given.
    fn begin_segment(&mut self, next: Option<Measure>) -> FrameWrite {
        let shards: Vec<ShardCheckpoint> =
            self.shards.iter().map(|(&shard, log)| log.checkpoint(shard)).collect();
        let mut measure = Measure::default();
        if let Some(state) = &self.node_state {
            measure.node(state);
        }
        if self.incomplete {
            measure.incomplete();
        }
        for checkpoint in &shards {
            measure.checkpoint(checkpoint);
        }
        let checkpoint_length = measure.frame_length(self.previous_length());
        // The frame after the checkpoint repeats the checkpoint's table.
        let next_length = next.map_or(0, |next| next.frame_length(measure.table));
        let length = SEGMENT_HEAD as usize + checkpoint_length + next_length;
        let (file, create) = self.segments.take_file(length as u64);
        let mut data = std::mem::take(&mut self.spare_buffer);
        data.reset(length);
        self.chain_segment(file.name.clone(), file.bytes).encode(&mut data);
        self.encode_checkpoint(&mut data, measure, &shards);
        let create = create.then_some(file.bytes);
        FrameWrite { sequence: self.sequence, file: file.name, offset: 0, data, create }
    }

    /// Makes a file the active segment, and returns the header to write. The caller must encode the
    /// segment's checkpoint next, which takes the header's `first_sequence`.
    fn chain_segment(&mut self, file: Arc<str>, bytes: u64) -> SegmentHeader {
        assert_eq!(bytes as usize, whole_blocks(bytes as usize), "segments are whole blocks");
        // The first segment of a log has no predecessor, and its header has zeros for one.
        let before = self.segments.chain.back();
        let number = self.segments.next_number;
        self.segments.next_number += 1;
        let header = SegmentHeader {
            nonce: self.random.draw().max(1),
            log: self.segments.log,
            number,
            bytes,
            first_sequence: self.sequence + 1,
            previous: before.map_or(0, |segment| segment.number),
            previous_first: before.map_or(0, |segment| segment.first_sequence),
            previous_nonce: before.map_or(0, |segment| segment.nonce),
            continues: self.last_kept,
        };
        let SegmentHeader { nonce, first_sequence, .. } = header;
        let written = SEGMENT_HEAD;
        self.segments.chain.push_back(Segment {
            number,
            file,
            nonce,
            bytes,
            first_sequence,
            written,
        });
        header
    }

    /// Appends the active segment's checkpoint to `data`, under the next sequence.
    fn encode_checkpoint(
        &mut self,
        data: &mut AlignedBuffer,
        measure: Measure,
        shards: &[ShardCheckpoint],
    ) {
        self.sequence += 1;
        let place =
            FrameLocation { segment: self.segments.active().number, offset: data.len() as u64 };
        let (previous, unknown) = self.take_previous_table();
        let table = std::mem::take(&mut self.spare_table);
        let mut frame = FrameEncoder::begin(data, measure, &previous, table);
        if let Some(state) = &self.node_state {
            frame.node(state);
        }
        if self.incomplete {
            frame.incomplete();
        }
        for checkpoint in shards {
            frame.checkpoint(checkpoint);
        }
        let header = self.header(place, FLAG_CHECKPOINT | unknown);
        self.previous_table = Some(frame.finish(header));
        self.spare_table = previous;
    }

    /// The length of the table that the next frame repeats.
    fn previous_length(&self) -> usize {
        self.previous_table.as_ref().map_or(0, Vec::len)
    }

    /// Takes the table that the next frame repeats, with the header flag for an unknown table.
    fn take_previous_table(&mut self) -> (Vec<u8>, u32) {
        match self.previous_table.take() {
            Some(table) => (table, 0),
            None => (Vec::new(), FLAG_PREVIOUS_UNKNOWN),
        }
    }
}
