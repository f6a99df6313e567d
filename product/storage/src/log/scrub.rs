//! Schedules scrubbing, the background verification of data at rest.
//!
//! A round reads each segment and then each shard's snapshot, after which the next round starts. A
//! round covers only the frames that existed at its start. Otherwise a log that grows faster than
//! the scrubber reads would keep the scrubber from ever reaching the snapshots.
//!
//! Without scrubbing, a node would find a damaged block only when a start or a follower needs it.
//! This module picks the next part on the event loop, and a helper thread reads the part
//! (`scrub.rs` of the crate's root).
//!
//! Two rules prevent false alarms. The scrubber reads only frames that are durable, not those in
//! flight. And the log neither reuses the segment (`release_segments` in `log.rs`) nor removes the
//! snapshot (`snapshot_files.rs`) that is being read.
//!
//! A round never waits, and skips whatever it can't read safely. A later round reads that part. One
//! scrub runs at a time, and each moves the position on, even past damage or a read error.
//!
//! The node learns of damage from `Log::take_damage`. The live entries of a damaged frame become
//! holes, which the node fills from other replicas (`damage.rs`). The node replaces a damaged
//! snapshot with a new one.

use flotilla_shard::ShardId;

use super::{Damage, Log};
use crate::format::SEGMENT_HEAD;
use crate::live::FrameLocation;
use crate::maintenance::Chore;
use crate::scan::segment_id;
use crate::scrub::{Scrub, Target};
use crate::segment::Segment;

/// The position of the current round.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Round {
    /// At this offset of this segment, or at the next existing segment.
    Segments(FrameLocation),
    /// At this chunk of this shard's snapshot, or of the next shard that has one.
    /// The position names no file. If the shard gets a new snapshot meanwhile, the round goes on in
    /// that one, or finds no such chunk and moves to the next shard. The next round reads the
    /// skipped chunks.
    Snapshots(ShardId, u32),
}

/// The scrubber's state.
#[derive(Clone, Debug)]
pub(super) struct Scrubber {
    round: Round,
    /// The end of the log when the round began. The round reads no frame from there on.
    until: FrameLocation,
    /// The segment that is being read.
    pub(super) reading: Option<u64>,
    /// Whether anything is being read.
    is_busy: bool,
    /// The completed rounds since the process started.
    rounds: u64,
}

/// A location before all frames, since segment numbers begin at 1.
const NOWHERE: FrameLocation = FrameLocation { segment: 0, offset: 0 };
/// The position at which each round begins.
const START: Round = Round::Segments(NOWHERE);

impl Default for Scrubber {
    fn default() -> Self {
        Self { round: START, until: NOWHERE, reading: None, is_busy: false, rounds: 0 }
    }
}

impl Log {
    /// Returns a chore that verifies about the next `bytes_max` bytes.
    ///
    /// Returns `None` while a scrub is running, and once at the end of each round. The driver calls
    /// this once a second.
    /// The log also counts these calls as its seconds: without them, an idle log never removes its
    /// surplus files.
    pub fn scrub(&mut self, bytes_max: u64) -> Option<Chore> {
        // The log has no clock, so these calls also count its idle seconds.
        self.segments.note_second();
        if self.scrubber.is_busy {
            return None;
        }
        if self.scrubber.round == START {
            // The active segment is at rest only while no write is in flight. Otherwise offset 0
            // leaves the whole segment to a later round.
            let active = self.segments.active();
            let offset = if self.in_flight.is_empty() { active.written } else { 0 };
            self.scrubber.until = FrameLocation { segment: active.number, offset };
        }
        if let Round::Segments(at) = self.scrubber.round {
            if let Some(target) = self.next_segment(at) {
                return Some(self.begin_scrub(target, bytes_max));
            }
            self.scrubber.round = Round::Snapshots(ShardId(0), 0);
        }
        if let Round::Snapshots(shard, chunk) = self.scrubber.round
            && let Some(target) = self.next_snapshot(shard, chunk)
        {
            return Some(self.begin_scrub(target, bytes_max));
        }
        self.scrubber.round = START;
        self.scrubber.rounds += 1;
        None
    }

    /// The number of scrub rounds completed since startup.
    pub fn scrub_rounds(&self) -> u64 {
        self.scrubber.rounds
    }

    /// Protects the target until [`Log::scrubbed`], and returns the chore that reads it.
    /// The chore gets at least one byte to read, or the position would never advance.
    fn begin_scrub(&mut self, target: Target, bytes_max: u64) -> Chore {
        match &target {
            Target::Segment { id, .. } => self.scrubber.reading = Some(id.number),
            Target::Snapshot { file, .. } => self.snapshot_files.hold(&file.name),
        }
        self.scrubber.is_busy = true;
        Chore::Scrub(Scrub { target, bytes_max: bytes_max.max(1) })
    }

    /// The next frames of this round from `at` on, within one segment; `None` if none are left.
    fn next_segment(&self, at: FrameLocation) -> Option<Target> {
        let chain = &self.segments.chain;
        let until = self.scrubber.until;
        // All frames of a segment are durable once the next segment's first frame is. So each
        // segment is paired with that fact about its successor, and is skipped without it. The
        // active segment has no successor and gets `true`: `until` has limited it to the frames
        // that were durable when the round began.
        let is_durable = |next: &Segment| next.first_sequence <= self.durable_through;
        let are_durable = chain.iter().skip(1).map(is_durable).chain([true]);
        let parts = chain.iter().zip(are_durable).take_while(|(it, _)| it.number <= until.segment);
        // Each part is a segment with the offsets at which its scrub begins and ends.
        let mut parts = parts.filter(|(_, is_durable)| *is_durable).map(|(segment, _)| {
            let next = if segment.number == at.segment { at.offset } else { SEGMENT_HEAD };
            let ends = segment.number == until.segment;
            (segment, next, if ends { until.offset } else { segment.written })
        });
        let (segment, next, end) =
            parts.find(|(segment, next, end)| segment.number >= at.segment && next < end)?;
        Some(Target::Segment {
            file: segment.file.to_string(),
            id: segment_id(segment.nonce, segment.number, segment.bytes),
            next,
            end,
            bad: Vec::new(),
        })
    }

    /// The next snapshot to read: that of the first shard from `shard` on that has a snapshot file;
    /// `None` if no such shard is left. Only `shard` itself resumes at `chunk`.
    fn next_snapshot(&self, shard: ShardId, chunk: u32) -> Option<Target> {
        let mut files = self.shards.range(shard..).filter_map(|(&of, log)| {
            let file = self.snapshot_files.find(of, &log.snapshot)?;
            Some((of, Box::new(file.clone())))
        });
        let (of, file) = files.next()?;
        let next = Some(if of == shard { chunk } else { 0 });
        Some(Target::Snapshot { file, next, error: None })
    }

    /// Takes the result of the running scrub. The helper thread has written the result into the
    /// target: `next` is the position at which to resume, and `bad` or `error` is the damage.
    pub(super) fn scrubbed(&mut self, scrub: &Scrub) {
        self.scrubber.is_busy = false;
        match &scrub.target {
            Target::Segment { file, id, next, bad, .. } => {
                self.scrubber.reading = None;
                self.scrubber.round =
                    Round::Segments(FrameLocation { segment: id.number, offset: *next });
                for bad in bad {
                    self.make_holes(id.number, file, bad);
                }
                self.release_segments();
            }
            Target::Snapshot { file, next, error } => {
                self.release_snapshot(&file.name);
                self.scrubber.round = match next {
                    Some(chunk) => Round::Snapshots(file.shard, *chunk),
                    None => Round::Snapshots(ShardId(file.shard.0.saturating_add(1)), 0),
                };
                let Some(error) = error.clone() else { return };
                // The bad chunk may be in a base snapshot. So all of the snapshot's files are
                // marked, and no new snapshot builds on them.
                let is_new = self.bad_snapshots.insert(file.name.clone());
                self.bad_snapshots.extend(file.names());
                if is_new {
                    self.damage.push(Damage::Snapshot { file: (**file).clone(), error });
                }
            }
        }
    }
}
