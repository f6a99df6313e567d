//! Recovery rebuilds the state of a node's log from its files, once at each start and before the
//! node sends a message.
//!
//! 1. Read the headers of all segment files (`chain.rs`).
//! 2. Follow `previous` from the newest segment down to the floor. The first frame, in sequence
//!    order, that is not intact ends the log, unless some frame attests that frame. An attested
//!    frame that is not intact is damage. A segment whose checkpoint is neither intact nor attested
//!    was started but never finished.
//! 3. Replay the remaining frames, oldest first (`replay.rs`). For a damaged frame, replay its
//!    table, which the next frame repeats. Each segment is valid up to the sequence at which the
//!    next segment continues. An earlier recovery cut off any higher sequences, so those are
//!    invalid.
//! 4. Look for each shard's snapshot.
//! 5. Remove unfinished and unreferenced snapshot files. Open a fresh segment, whose sequences
//!    start 2^20 above the highest ever seen. Its checkpoint repeats all metadata and names the
//!    last frame kept. Recovery never appends to an old segment, where frames of the torn tail may
//!    remain. The frames after the checkpoint record the holes.
//!
//! Recovery syncs every segment before reading it, so data that recovery relies on cannot be lost
//! afterwards. Steps 1 to 4 change nothing, so a node that rejects the result leaves the disk
//! unchanged.
//!
//! A failed read costs at most payloads. If the failure would cost more, recovery stops before
//! writing anything, because the same block may be readable later. An unreadable snapshot does not
//! stop recovery: its file stays, so the node can try that file again.
//!
//! # Invariants
//! - Recovery returns everything that was reported durable, or reports the data as damaged or lost.
//! - Recovery returns no partial frame. Recovery returns nothing that follows a completely
//!   unreadable frame, except state that a later checkpoint repeats.
//! - A lost shard stays lost across recoveries, until the node starts a new replica in its place.
//!
//! The one exception is corruption of the very last frames, which no later frame attests. Such
//! corruption looks like a torn write. The driver limits that window to 12 ms by a seal.
//!
//! Sources: [Protocol-Aware Recovery, FAST'18] for telling a crash from damage.

use std::collections::{BTreeMap, BTreeSet};

use flotilla_raft::SplitMix64;

use flotilla_raft::Recovered;
use flotilla_shard::ShardId;

use crate::chain::{Chain, Search, Survey};
use crate::disk::{Disk, DiskError};
use crate::error::{DamagedFrame, RecoverError};
use crate::error_tracking_disk::ErrorTrackingDisk;
use crate::frame::read_frame;
use crate::image::Image;
use crate::live::{FrameLocation, Live, ShardLog};
use crate::log::{Log, Options, Parts};
use crate::replay::{Body, Frame, Replay};
use crate::scan::{Content, Found, Span};
use crate::segment::{FreeFile, Segment, Segments};
use crate::snapshot::{SnapshotError, SnapshotFile, SnapshotReader, StoredSnapshot};
use crate::snapshot_files::SnapshotFiles;
use crate::table::read_table;

/// The gap in sequences after a recovery. Exceeds any number of frames in flight at a crash, so no
/// new frame has the sequence of a frame that was lost without a trace.
const SEQUENCE_JUMP: u64 = 1 << 20;

/// The state that recovery found on the disk of a lane.
///
/// A replica in [`RecoveredLane::shards`] has kept its term, its vote and the identity of every
/// acknowledged entry. Such a replica may vote and acknowledge by identity at once, even if
/// [`Recovered::damaged`] lists entries. A replica in [`RecoveredLane::lost`] may have forgotten
/// some of that state, and must not take part under its replica id (P4).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RecoveredLane {
    /// The last durable state of the node itself.
    pub node_state: Option<Vec<u8>>,
    /// Each shard's state. A snapshot at index 0 has no configuration: the shard never had one.
    pub shards: BTreeMap<ShardId, Recovered>,
    /// The shards whose local replica may have forgotten a term, vote or acknowledged entry. The
    /// remaining state of each becomes the start of a new replica's log ([`Log::renew_shard`]).
    pub lost: BTreeMap<ShardId, Recovered>,
    /// Whether frames were lost with no checkpoint after them. Other shards and a newer node state
    /// may then have existed. The flag stays set until the node's state is written again.
    pub incomplete: bool,
    /// The snapshot file at which each shard's log begins, lost shards included. Lists only files
    /// that exist and whose header and footer are valid. Chunks are verified when read.
    pub snapshots: BTreeMap<ShardId, SnapshotFile>,
    /// The same snapshots, with their chunk lists.
    stored: Vec<StoredSnapshot>,
    /// Snapshots that are missing or damaged. Such a replica still has its Raft state, and votes
    /// and acknowledges. The replica cannot apply entries until a newer snapshot is installed.
    pub lost_snapshots: BTreeMap<ShardId, SnapshotError>,
    /// Whether the disk had no log: nothing was ever made durable.
    pub fresh: bool,
    /// Every frame up to this sequence was durable. If a peer heard of a later frame before this
    /// start, the disk has been rolled back (P4). New sequences begin 2^20 higher.
    pub durable_through: u64,
    /// Details of the recovery, for the operator.
    pub report: RecoveryReport,
}

impl RecoveredLane {
    /// Fails with a description of all damage and losses, for a user of this crate that cannot
    /// repair them. Damage that has cost nothing is no failure.
    pub fn check_whole(&self) -> Result<(), String> {
        let mut wrong: Vec<String> = self.report.damage.iter().map(ToString::to_string).collect();
        wrong.extend(self.lost.keys().map(|shard| format!("shard {} is lost", shard.0)));
        wrong.extend(self.lost_snapshots.iter().map(|(shard, error)| {
            format!("the snapshot of shard {} can't be used: {error}", shard.0)
        }));
        let damaged = self.shards.iter().filter(|(_, found)| !found.damaged.is_empty());
        wrong.extend(damaged.clone().map(|(shard, found)| {
            format!("shard {}: {} entries are damaged", shard.0, found.damaged.len())
        }));
        // A checkpoint carries the flag over, but not the damage that has set it.
        if self.incomplete && wrong.is_empty() {
            wrong.push("frames were lost before an earlier start".to_owned());
        }
        let harmless = self.lost.is_empty()
            && self.lost_snapshots.is_empty()
            && !self.incomplete
            && damaged.count() == 0;
        if harmless { Ok(()) } else { Err(wrong.join("; ")) }
    }
}

/// A summary of a recovery, for the operator's log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RecoveryReport {
    /// Segments read.
    pub segments: usize,
    /// Frames replayed.
    pub frames: u64,
    /// The sequence of the last frame kept; 0 if there is none.
    pub last_sequence: u64,
    /// The torn tail that was cut off.
    pub cut: Option<Cut>,
    /// Acknowledged frames that can't be read, oldest first, including those that caused no loss.
    pub damage: Vec<DamagedFrame>,
    /// Unfinished and unneeded snapshot files that were removed.
    pub removed: Vec<String>,
}

/// The torn, never acknowledged tail of a log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Cut {
    /// The segment's file.
    pub file: String,
    /// The byte offset at which the tail begins.
    pub offset: u64,
    /// The sequence of the first discarded frame.
    pub sequence: u64,
    /// The reason why that frame is invalid.
    pub reason: String,
}

/// A log that has been read but not yet changed. A caller that cannot accept the recovered state
/// drops this value, and the next attempt finds the same state.
#[derive(Debug)]
pub struct Recovery {
    log: Log,
    /// Snapshot files that are no longer needed.
    unneeded: Vec<String>,
}

impl Recovery {
    /// Reads the log of a lane and returns the recovered state.
    ///
    /// `seed` must be random and secret, because the nonces that identify this log's frames derive
    /// from the seed. After an error the node must not start.
    pub fn read(
        disk: &mut dyn Disk,
        options: Options,
        seed: u64,
    ) -> Result<(Self, RecoveredLane), RecoverError> {
        Self::read_with(disk, options, seed, false)
    }

    /// Like [`Recovery::read`], in bounded memory: the normal entries of the data shards have empty
    /// payloads, and [`Log::read_entries`] gives the real ones.
    pub fn read_without_payloads(
        disk: &mut dyn Disk,
        options: Options,
        seed: u64,
    ) -> Result<(Self, RecoveredLane), RecoverError> {
        Self::read_with(disk, options, seed, true)
    }

    /// Runs steps 1 to 4, and prepares step 5. With `leaves_payloads`, the payloads of the data
    /// shards stay on disk.
    fn read_with(
        disk: &mut dyn Disk,
        options: Options,
        seed: u64,
        leaves_payloads: bool,
    ) -> Result<(Self, RecoveredLane), RecoverError> {
        let mut tracking = ErrorTrackingDisk { disk, first_error: None };
        let survey = Survey::take(&mut tracking)?;
        let mut search = Search::new(&survey);
        search.leaves_payloads = leaves_payloads;
        let (chain, replay, mut lane) = read(&mut tracking, &mut search)?;
        // A loss is final, but a failed read may succeed at the next start.
        let gives_up = replay.loses || replay.in_doubt;
        if gives_up && let Some(error) = tracking.first_error {
            return Err(error.into());
        }
        let unneeded = unneeded(&survey, &replay);
        lane.report.removed.clone_from(&unneeded);
        let log = build(options, seed, &search, &chain, replay, &mut lane);
        Ok((Self { log, unneeded }, lane))
    }

    /// Removes unneeded files and opens a fresh segment. After an error the node must not start.
    ///
    /// A running log keeps an old snapshot until the frame that replaces it is attested, since that
    /// frame might be torn. Recovery need not wait: it has synced and read all frames it keeps.
    pub fn begin(self, disk: &mut dyn Disk) -> Result<Log, RecoverError> {
        let Self { mut log, unneeded } = self;
        for name in &unneeded {
            disk.remove(name)?;
        }
        disk.sync_directory()?;
        // The removals come first, since a full disk needs their space for the new segment.
        log.begin(disk)?;
        Ok(log)
    }
}

impl Log {
    /// Runs [`Recovery::read`] and [`Recovery::begin`], for callers that accept any recovered
    /// state.
    pub fn recover(
        disk: &mut dyn Disk,
        options: Options,
        seed: u64,
    ) -> Result<(Self, RecoveredLane), RecoverError> {
        let (recovery, lane) = Recovery::read(disk, options, seed)?;
        Ok((recovery.begin(disk)?, lane))
    }

    /// Opens the fresh segment and records the holes that recovery found.
    fn begin(&mut self, disk: &mut dyn Disk) -> Result<(), RecoverError> {
        self.record_all_holes();
        self.prepare_first(disk)?;
        let mut write = self.open_segment();
        loop {
            if let Some(bytes) = write.create {
                disk.create(&write.file, bytes)?;
            }
            disk.write(&write.file, write.offset, &write.data)?;
            disk.sync(&write.file)?;
            self.written(write.sequence);
            // Many holes take several frames.
            if !self.has_pending_records() {
                return Ok(());
            }
            write = self.append(None, &[]);
        }
    }
}

/// Returns the state that a recovery would find, without changing any file or opening a segment.
/// Unlike a recovery, this function also reports a loss that a failed read has caused, since the
/// report makes nothing final.
pub fn examine(disk: &mut dyn Disk) -> Result<RecoveredLane, RecoverError> {
    let survey = Survey::take(disk)?;
    let (_, replay, mut lane) = read(disk, &mut Search::new(&survey))?;
    hand_over(replay, &mut Live::default(), &mut lane);
    Ok(lane)
}

/// Runs steps 2 to 4 of the module's list. The shards stay in the replay, not yet in the returned
/// lane.
fn read(
    disk: &mut dyn Disk,
    search: &mut Search<'_>,
) -> Result<(Chain, Replay, RecoveredLane), RecoverError> {
    let mut chain = search.find_chain(disk)?;
    if chain.links.is_empty() {
        check_blank(search.survey, &chain)?;
    }
    let mut reading = Reading::default();
    reading.chain(disk, search.survey, &mut chain)?;
    let Reading { replay, damage } = reading;
    let mut lane = RecoveredLane {
        node_state: replay.node_state.clone(),
        fresh: chain.links.is_empty(),
        incomplete: replay.in_doubt || replay.incomplete,
        durable_through: chain.last_kept(),
        report: RecoveryReport {
            segments: chain.links.len(),
            frames: replay.frames,
            last_sequence: chain.last_kept(),
            cut: search.cut.take(),
            damage,
            removed: Vec::new(),
        },
        ..RecoveredLane::default()
    };
    find_snapshots(disk, &replay, &mut lane)?;
    Ok((chain, replay, lane))
}

/// Sorts the replayed shards into `lane.shards` and `lane.lost`, and returns their logs.
fn hand_over(
    replay: Replay,
    live: &mut Live,
    lane: &mut RecoveredLane,
) -> BTreeMap<ShardId, ShardLog> {
    let mut logs = BTreeMap::new();
    for (shard, replayed) in replay.shards {
        let (recovered, log) = replayed.finish(live);
        let known = if log.lost { &mut lane.lost } else { &mut lane.shards };
        known.insert(shard, recovered);
        logs.insert(shard, log);
    }
    logs
}

/// Checks that a disk without a valid segment shows no sign of an earlier log. A node that took
/// such a disk for a new one would forget its votes and entries without a word.
fn check_blank(survey: &Survey, chain: &Chain) -> Result<(), RecoverError> {
    if let Some(reason) = &chain.missing_after {
        return Err(RecoverError::Unreadable(reason.clone()));
    }
    match survey.snapshots.first() {
        Some(snapshot) => Err(RecoverError::MissingLog { snapshot: snapshot.clone() }),
        None => Ok(()),
    }
}

/// Replays the chain's frames and collects the damage found.
#[derive(Default)]
struct Reading {
    replay: Replay,
    damage: Vec<DamagedFrame>,
}

impl Reading {
    /// Replays all frames of the chain, and checks the final state.
    fn chain(
        &mut self,
        disk: &mut dyn Disk,
        survey: &Survey,
        chain: &mut Chain,
    ) -> Result<(), RecoverError> {
        // The file and offset of the last frame replayed, for error messages.
        let mut at = (String::new(), 0);
        if let Some(reason) = &chain.missing_before {
            self.missing(survey, chain.links.first().map(|link| link.position), reason);
        }
        for link in &mut chain.links {
            let found = &survey.found[link.position];
            let outlines = link.scan.outlines.take();
            // The search has kept the content of only the newest segments.
            let image = match link.scan.image.take() {
                None if outlines.is_none() => {
                    Some(Image::read(disk, &found.file, 0, found.size as usize)?)
                }
                image => image,
            };
            let last = link.scan.spans.last().map_or(0, |span| span.last);
            for span in &link.scan.spans {
                at = (found.file.to_string(), span.offset);
                let parts = match (&span.content, &outlines, &image) {
                    (Content::Whole, Some(outlines), _) => {
                        let outline = &outlines[&span.offset];
                        Some((&outline.table[..], Body::Outlined(&outline.body)))
                    }
                    (Content::Whole, None, Some(image)) => Some(read_again(image, found, span)?),
                    _ => None,
                };
                self.span(parts, found, span, last).map_err(|detail| inconsistent(&at, detail))?;
            }
        }
        if let Some(reason) = &chain.missing_after {
            self.missing(survey, chain.links.last().map(|link| link.position), reason);
        }
        self.replay.check().map_err(|detail| inconsistent(&at, detail))
    }

    /// Replays one frame, or a run of unreadable frames. `parts` are the table and the body of an
    /// intact frame. `last` is the segment's last valid sequence.
    fn span(
        &mut self,
        parts: Option<(&[u8], Body<'_>)>,
        found: &Found,
        span: &Span,
        last: u64,
    ) -> Result<(), String> {
        let id = found.id();
        let place = FrameLocation { segment: id.number, offset: span.offset };
        let is_checkpoint = span.first == found.header.first_sequence;
        let mut frame =
            Frame { table: &[], body: None, is_checkpoint, entries_max: id.entries_max };
        match &span.content {
            Content::Unknown => {
                self.note_damage(found, span, None);
                // A checkpoint only repeats the state of earlier frames. The span is known to hold
                // just the checkpoint if it spans one sequence and another frame follows.
                let only_restates = is_checkpoint && span.last == span.first && span.last < last;
                // Replay then knows all that the checkpoint said, and only its table is gone.
                if only_restates && self.replay.is_complete() {
                    self.replay.table = None;
                } else {
                    self.replay.doubt();
                }
                Ok(())
            }
            Content::Table(table) => {
                self.note_damage(found, span, Some(table));
                frame.table = table;
                self.replay.frame(&frame, place)
            }
            Content::Whole => {
                let (table, body) = parts.expect("an intact frame has been read");
                frame.table = table;
                frame.body = Some(body);
                self.replay.frame(&frame, place)
            }
        }
    }

    /// Adds a damaged span to the report. `table` is the frame's table, if a copy is readable.
    fn note_damage(&mut self, found: &Found, span: &Span, table: Option<&[u8]>) {
        let (shards, holds) = match table {
            None => (None, String::new()),
            Some(table) => {
                let (shards, holds) = describe_table(table, found.id().entries_max);
                (Some(shards), holds)
            }
        };
        let several = match span.last - span.first {
            0 => String::new(),
            more => format!(", as are {more} after it"),
        };
        self.damage.push(DamagedFrame {
            file: found.file.to_string(),
            offset: span.offset,
            sequence: span.first,
            shards,
            detail: format!("{}{several}{holds}", span.reason),
        });
    }

    /// Reports a missing segment, which puts all shards in doubt. `neighbour` is the position in
    /// the survey of the segment next to the missing one.
    fn missing(&mut self, survey: &Survey, neighbour: Option<usize>, reason: &str) {
        let neighbour = neighbour.map(|position| &survey.found[position]);
        self.damage.push(DamagedFrame {
            file: neighbour.map_or_else(String::new, |found| found.file.to_string()),
            offset: 0,
            sequence: neighbour.map_or(0, |found| found.header.first_sequence),
            shards: None,
            detail: reason.to_string(),
        });
        self.replay.doubt();
    }
}

/// Returns the table and the body of a frame that was intact during the scan. Fails if the frame no
/// longer is: recovery must not write to such an unreliable medium.
fn read_again<'a>(
    image: &'a Image,
    found: &Found,
    span: &Span,
) -> Result<(&'a [u8], Body<'a>), RecoverError> {
    let file = &found.file;
    let offset = span.offset;
    match read_frame(&image.bytes[offset as usize..], offset, found.id()) {
        Ok(frame) => Ok((frame.table, Body::Whole(frame.body))),
        Err(flaw) if image.is_whole() => {
            let detail = format!("it was readable earlier, but now: {}", flaw.describe());
            Err(inconsistent(&(file.to_string(), offset), detail))
        }
        Err(_) => {
            let text = format!("{file}: offset {offset} was readable earlier, but no longer is");
            Err(DiskError::Failed(text).into())
        }
    }
}

fn inconsistent(at: &(String, u64), detail: String) -> RecoverError {
    RecoverError::Inconsistent { file: at.0.clone(), offset: at.1, detail }
}

/// Returns the shards in a table, and a description of their records.
fn describe_table(table: &[u8], entries_max: u64) -> (Vec<ShardId>, String) {
    let mut shards = BTreeSet::new();
    let mut words = String::new();
    for record in read_table(table, entries_max).unwrap_or_default() {
        let whose = match record.shard() {
            None => String::new(),
            Some(shard) => {
                shards.insert(shard);
                format!("shard {}: ", shard.0)
            }
        };
        if let Some(what) = record.describe() {
            words.extend(["; ", &whose, &what]);
        }
    }
    (shards.into_iter().collect(), words)
}

/// Looks for the snapshot that each log begins at.
fn find_snapshots(
    disk: &mut dyn Disk,
    replay: &Replay,
    lane: &mut RecoveredLane,
) -> Result<(), RecoverError> {
    for (&shard, log) in &replay.shards {
        let Some(file) = &log.file else { continue };
        match SnapshotReader::open_file(disk, file) {
            Ok(reader) => {
                lane.snapshots.insert(shard, file.clone());
                lane.stored.push(reader.stored().clone());
            }
            // Another version can read this file, so the snapshot must not be given up.
            Err(SnapshotError::Version { name, found }) => {
                return Err(RecoverError::Version { file: name, found });
            }
            Err(error) => {
                lane.lost_snapshots.insert(shard, error);
            }
        }
    }
    Ok(())
}

/// Returns the snapshot files that no shard's log needs. A damaged snapshot stays until a newer one
/// replaces it.
fn unneeded(survey: &Survey, replay: &Replay) -> Vec<String> {
    if replay.in_doubt {
        // An unknown shard's log may begin at one of these files, and an operator may need that
        // file.
        return Vec::new();
    }
    let files = replay.shards.values().filter_map(|log| log.file.as_ref());
    // A snapshot also needs its bases, the older files whose chunks it reuses.
    let needed: BTreeSet<String> = files.flat_map(SnapshotFile::names).collect();
    let unneeded = survey.snapshots.iter().filter(|name| !needed.contains(*name));
    survey.temporary.iter().chain(unneeded).cloned().collect()
}

/// Builds the log that continues after the chain.
fn build(
    options: Options,
    seed: u64,
    search: &Search<'_>,
    chain: &Chain,
    replay: Replay,
    lane: &mut RecoveredLane,
) -> Log {
    let survey = search.survey;
    let mut live = Live::default();
    let table = replay.table.clone();
    let shards = hand_over(replay, &mut live, lane);
    let mut snapshot_files = SnapshotFiles::default();
    lane.stored.drain(..).for_each(|stored| snapshot_files.restore(stored));
    // Only a disk without any trace of a frame may begin at sequence 1.
    let blank = survey.found.is_empty() && search.highest_sequence == 0;
    let highest = search.highest_sequence.max(chain.last_kept());
    let sequence = if blank { 0 } else { highest + SEQUENCE_JUMP };
    // The seed may repeat (in a replayed run). Mixing in the sequence keeps nonces unique.
    let mut random = SplitMix64::new(seed ^ SplitMix64::new(sequence).draw());
    let log = survey.found.first().map_or_else(|| random.draw().max(1), |found| found.header.log);
    let segments = chain_segments(survey, chain, &options, log, search.highest_number);
    let newest = segments.chain.back().map_or(0, |segment| segment.number);
    let parts = Parts {
        random,
        shards,
        node_state: lane.node_state.clone(),
        incomplete: lane.incomplete,
        floor: live.oldest().unwrap_or(newest),
        live,
        segments,
        snapshot_files,
        sequence,
        last_kept: chain.last_kept(),
        bad_frames: bad_frames(survey, chain),
        // A new log has no previous frame, which differs from an unreadable one.
        previous_table: if lane.fresh { Some(Vec::new()) } else { table },
    };
    Log::from_parts(options, parts)
}

/// The locations of the frames that are known to be damaged.
fn bad_frames(survey: &Survey, chain: &Chain) -> BTreeSet<FrameLocation> {
    let mut places = BTreeSet::new();
    for link in &chain.links {
        let segment = survey.found[link.position].header.number;
        let bad = link.scan.spans.iter().filter(|span| span.content != Content::Whole);
        places.extend(bad.map(|span| FrameLocation { segment, offset: span.offset }));
    }
    places
}

/// Builds the log's segment list from the chain. All other segment files become free files.
fn chain_segments(
    survey: &Survey,
    chain: &Chain,
    options: &Options,
    log: u64,
    highest_number: u64,
) -> Segments {
    let mut segments = Segments::new(options, log, survey.last_file, highest_number);
    let mut used = BTreeSet::new();
    for link in &chain.links {
        let Found { file, header, .. } = &survey.found[link.position];
        used.insert(link.position);
        segments.chain.push_back(Segment {
            number: header.number,
            file: file.clone(),
            nonce: header.nonce,
            bytes: header.bytes,
            first_sequence: header.first_sequence,
            written: link.scan.end_offset,
        });
    }
    // A segment outside the chain is below the floor, or was never finished.
    let dead = survey.found.iter().enumerate().filter(|(position, _)| !used.contains(position));
    let dead = dead.map(|(_, found)| (found.file.clone(), found.size));
    let others = |has_frames: bool| {
        let others = survey.others.iter().filter(move |other| other.claim.is_some() == has_frames);
        others.map(|other| (other.file.as_str().into(), other.size))
    };
    // Files that are evidence of a loss are reused last, because the log records the loss only once
    // its first new frame is durable.
    for (name, bytes) in others(false).chain(dead).chain(others(true)) {
        segments.release(FreeFile { name, bytes });
    }
    segments
}

#[cfg(test)]
mod tests {
    use super::RecoveredLane;

    #[test]
    fn incomplete_lane_fails_with_a_reason() {
        let lane = RecoveredLane { incomplete: true, ..RecoveredLane::default() };
        assert!(lane.check_whole().is_err_and(|reason| reason.contains("frames were lost")));
    }
}
