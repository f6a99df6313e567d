//! Step 3 of recovery (`recovery.rs`): replays the log's frames, oldest first, to rebuild each
//! shard's log.
//!
//! A segment's checkpoint repeats each shard's term, vote, snapshot and last entry.
//!
//! Replay begins at the checkpoint of the oldest needed segment. Earlier segments hold only dead
//! data, so a shard's log may have gaps during replay, until a snapshot or a relocation closes
//! them. No gap may remain at the end. Replay compares each later checkpoint with the replayed
//! state. Records that `log/append.rs` can't have written are a [`Contradiction`], and the node
//! does not start.
//!
//! For a damaged frame, replay uses the table: the entries are in the log, but their payloads are
//! lost. After a completely unreadable frame, every shard is *in doubt* until a checkpoint
//! describes its log: the frame may have held any vote, truncation or snapshot, so most checks are
//! off. By log matching [Raft §5.3], the replayed entries agree with the checkpoint if both have
//! the same last entry. Otherwise replay drops the entries.
//!
//! A shard is lost if it is still in doubt at the end, or lacks entries after having been in doubt.
//! Its replica may have forgotten a promise, so it never takes part again under its id (P4).
//!
//! | the shard is | since | a later checkpoint | at the end of replay |
//! |---|---|---|---|
//! | certain | its start | must match | a gap is a contradiction |
//! | `in_doubt` | an unreadable frame | is adopted, and ends the doubt | the shard is lost |
//! | only `was_in_doubt` | that checkpoint | must match | a gap makes the shard lost |
//! | `lost` | an earlier recovery | is adopted if it says "lost" | the shard stays lost |
//!
//! Only a `Renewed` record, which gives the remaining log to a new replica, ends a loss.
//!
//! Invariant: a shard's `entries` always belong to one Raft log. After an unreadable frame, replay
//! drops them unless the next entries continue them.

use std::collections::{BTreeMap, BTreeSet};

use flotilla_raft::{Entry, HardState, Index, Payload, Recovered, SnapshotMeta, Term};
use flotilla_shard::ShardId;

use crate::entries::{Entries, Spot};
use crate::format::{ENTRY_HEAD, Take};
use crate::live::{Extent, FrameLocation, Live, ShardLog};
use crate::outline::stays_on_disk;
use crate::snapshot::SnapshotFile;
use crate::table::{Identities, Record, ShardCheckpoint, read_table};

/// The readable parts of one frame.
pub(crate) struct Frame<'a> {
    pub(crate) table: &'a [u8],
    /// `None` if the body is damaged.
    pub(crate) body: Option<Body<'a>>,
    pub(crate) is_checkpoint: bool,
    /// The maximum number of entries in the frame.
    pub(crate) entries_max: u64,
}

/// The unread part of a frame's body.
#[derive(Clone, Copy)]
pub(crate) enum Body<'a> {
    Whole(&'a [u8]),
    /// The body of an [`Outline`](crate::outline::Outline).
    Outlined(&'a [u8]),
}

impl<'a> Body<'a> {
    /// Reads the next payload: its length in the frame, and the bytes that replay keeps. Returns
    /// `None` if the body ends early.
    fn next_payload(&mut self, stays_on_disk: bool) -> Option<(u32, &'a [u8])> {
        let is_left_out = stays_on_disk && matches!(self, Self::Outlined(_));
        let (Self::Whole(rest) | Self::Outlined(rest)) = self;
        let mut take = Take(rest);
        let length = take.u32()?;
        let payload = take.bytes(if is_left_out { 0 } else { length as usize })?;
        *rest = take.0;
        Some((length, payload))
    }

    fn is_empty(self) -> bool {
        matches!(self, Self::Whole([]) | Self::Outlined([]))
    }
}

/// The state of a lane while its log is replayed.
#[derive(Default)]
pub(crate) struct Replay {
    pub(crate) node_state: Option<Vec<u8>>,
    pub(crate) shards: BTreeMap<ShardId, ReplayedShard>,
    /// Frames read.
    pub(crate) frames: u64,
    /// The table of the last frame, if known.
    pub(crate) table: Option<Vec<u8>>,
    /// Whether unreadable frames may hide unknown shards and a newer node state.
    pub(crate) in_doubt: bool,
    /// Whether an earlier recovery ended in doubt and the node has not written its state since.
    pub(crate) incomplete: bool,
    /// Whether data that is unreadable now has cost a shard. Earlier recoveries' losses don't
    /// count.
    pub(crate) loses: bool,
}

/// One shard's log while it is replayed.
#[derive(Default)]
pub(crate) struct ReplayedShard {
    hard_state: HardState,
    snapshot: SnapshotMeta,
    pub(crate) file: Option<SnapshotFile>,
    /// The log's last entry, or its snapshot. `entries` may still lack that entry.
    last: (Index, Term),
    entries: Entries,
    /// Whether an unreadable frame may have changed this shard since its last checkpoint.
    in_doubt: bool,
    /// Whether the shard has been in doubt. Missing entries then make the shard lost, and are no
    /// contradiction.
    was_in_doubt: bool,
    /// The entries relocated since the doubt began. These belonged to the log when relocated,
    /// whatever the unreadable frames held. Replay has seen every later change to them.
    relocated: BTreeMap<Index, (Entry, Spot)>,
    pub(crate) lost: bool,
}

/// A description of an inconsistency in the log.
type Contradiction = String;

impl Replay {
    /// Replays one frame. The caller passes the frames in the order of their sequences, calls
    /// [`Replay::doubt`] in place of unreadable ones, and [`Replay::check`] at the end.
    pub(crate) fn frame(
        &mut self,
        frame: &Frame<'_>,
        place: FrameLocation,
    ) -> Result<(), Contradiction> {
        let records = read_table(frame.table, frame.entries_max).ok_or("the table is malformed")?;
        let mut payloads = frame.body;
        // Replay has no earlier state to compare with, and nothing before this frame is missing.
        let begins = self.frames == 0 && !self.in_doubt;
        if frame.is_checkpoint {
            // A checkpoint has its own `Incomplete` record if the flag still holds.
            self.incomplete = false;
            self.checkpoint(&records, begins)?;
        }
        for record in records {
            self.record(record, place, &mut payloads, frame.is_checkpoint)?;
        }
        if payloads.is_some_and(|payloads| !payloads.is_empty()) {
            return Err("the body is longer than its table says".into());
        }
        self.frames += 1;
        self.table = Some(frame.table.to_vec());
        Ok(())
    }

    /// Whether replay has begun and is not in doubt.
    pub(crate) fn is_complete(&self) -> bool {
        self.frames > 0 && !self.in_doubt
    }

    /// Records completely unreadable frames, which put every shard in doubt.
    pub(crate) fn doubt(&mut self) {
        self.in_doubt = true;
        self.table = None;
        for log in self.shards.values_mut() {
            log.in_doubt = true;
            log.was_in_doubt = true;
            // The unreadable frames may have truncated these entries.
            log.relocated.clear();
        }
    }

    /// Replays one record of the frame at `place`, and takes its payloads from `payloads`.
    fn record(
        &mut self,
        record: Record<'_>,
        place: FrameLocation,
        payloads: &mut Option<Body<'_>>,
        is_checkpoint: bool,
    ) -> Result<(), Contradiction> {
        match record {
            Record::Incomplete => self.incomplete = true,
            Record::Node(state) => {
                // Only a newly written state ends the uncertainty; a checkpoint repeats the old
                // one.
                self.incomplete &= is_checkpoint;
                self.node_state = Some(state.to_vec());
            }
            // `Replay::checkpoint` has handled these.
            Record::State { .. } | Record::Checkpoint(_) if is_checkpoint => {}
            Record::Checkpoint(_) => return Err("a checkpoint inside a segment".into()),
            Record::State { shard, hard_state } => {
                // A shard that first appears during a doubt may have begun in the unreadable
                // frames.
                let in_doubt = self.in_doubt;
                let log = self.shards.entry(shard).or_insert_with(|| ReplayedShard {
                    in_doubt,
                    was_in_doubt: in_doubt,
                    ..ReplayedShard::default()
                });
                log.hard_state = hard_state;
            }
            Record::Removed { shard } => {
                self.shards.remove(&shard);
            }
            Record::Renewed { shard } => self.shard(shard)?.lost = false,
            Record::Entries { shard, previous_term, identities } => {
                let log = self.shard(shard)?;
                log.make_way(shard, previous_term, identities.first)?;
                for_each_entry(shard, &identities, payloads, place, |entry, spot| {
                    log.append(entry, spot);
                    Ok(())
                })?;
            }
            Record::Relocated { shard, identities } => {
                self.shard(shard)?.relocate(shard, &identities, payloads, place)?;
            }
            Record::Holes { shard, identities } => {
                self.shard(shard)?.relocate(shard, &identities, &mut None, place)?;
            }
            Record::Reset { shard, keeps_later, to } => {
                let (meta, file) = *to;
                self.shard(shard)?.reset(shard, keeps_later, meta, file)?;
            }
        }
        Ok(())
    }

    fn shard(&mut self, shard: ShardId) -> Result<&mut ReplayedShard, Contradiction> {
        let found = self.shards.get_mut(&shard);
        found.ok_or_else(|| format!("a record of shard {} after its removal", shard.0))
    }

    /// Replays a checkpoint, which starts the replay, ends a doubt, or must match the replayed
    /// state. `begins` says that the checkpoint is the first frame, and that no segment before it
    /// is missing.
    fn checkpoint(&mut self, table: &[Record<'_>], begins: bool) -> Result<(), Contradiction> {
        let mut named = BTreeSet::new();
        for record in table {
            let Record::Checkpoint(checkpoint) = record else { continue };
            named.insert(checkpoint.shard);
            // An earlier recovery has found this shard lost, has kept only a part of its log, and
            // has written this checkpoint. This replay may have read other frames than that
            // recovery could. So the two states need not match, and the checkpoint counts.
            let given_up = checkpoint.lost && self.shards.contains_key(&checkpoint.shard);
            if begins || self.in_doubt || given_up {
                let log = self.shards.entry(checkpoint.shard).or_default();
                let after_doubt = !begins;
                log.adopt(checkpoint, after_doubt);
            } else {
                let known =
                    self.shards.get(&checkpoint.shard).map(|log| log.checkpoint(checkpoint.shard));
                if known.as_ref() != Some(&**checkpoint) {
                    return Err(format!("a checkpoint: {checkpoint:?}, but {known:?}"));
                }
            }
        }
        if self.in_doubt {
            // The unreadable frames have removed the shards that the checkpoint does not name.
            self.shards.retain(|shard, _| named.contains(shard));
            self.in_doubt = false;
        }
        if named.len() != self.shards.len() {
            return Err("a checkpoint names other shards than the log before it".into());
        }
        Ok(())
    }

    /// Checks the final state, and marks the lost shards. A lost shard keeps the entries before its
    /// first gap, with which a new replica begins. A gap in a shard that was never in doubt is an
    /// inconsistency.
    pub(crate) fn check(&mut self) -> Result<(), Contradiction> {
        for (shard, log) in &mut self.shards {
            log.check_terms().map_err(|what| format!("shard {}: {what}", shard.0))?;
            log.lost |= log.in_doubt;
            self.loses |= log.in_doubt;
            if log.lost {
                // During a doubt, nothing has kept entries above the snapshot.
                log.entries.drop_through(log.snapshot.index);
            }
            let Some(gap) = log.first_gap() else { continue };
            if !log.was_in_doubt && !log.lost {
                return Err(format!("shard {} lacks entry {gap}", shard.0));
            }
            // A shard that was lost before this point is no new loss.
            self.loses |= !log.lost;
            log.lost = true;
            log.entries.truncate_from(gap);
        }
        for log in self.shards.values_mut().filter(|log| log.lost) {
            let last = log.entries.last();
            let snapshot = (log.snapshot.index, log.snapshot.term);
            log.last = last.map_or(snapshot, |last| (last.index, last.term));
        }
        Ok(())
    }
}

/// Calls `give` for each entry. Payloads are empty if the frame's body is damaged.
fn for_each_entry(
    shard: ShardId,
    identities: &Identities,
    payloads: &mut Option<Body<'_>>,
    place: FrameLocation,
    mut give: impl FnMut(Entry, Spot) -> Result<(), Contradiction>,
) -> Result<(), Contradiction> {
    let Some(payloads) = payloads else {
        let empty = || Payload::new(Vec::new());
        let mut all = identities.iter();
        return all.try_for_each(|(index, term, kind)| {
            give(
                Entry { index, term, kind, payload: empty() },
                Spot { place, whole: false, bytes: 0 },
            )
        });
    };
    identities.iter().try_for_each(|(index, term, kind)| {
        let next = payloads.next_payload(stays_on_disk(shard, kind));
        let (bytes, payload) = next.ok_or("the body is shorter than its table says")?;
        let entry = Entry { index, term, kind, payload: Payload::new(payload.to_vec()) };
        give(entry, Spot { place, whole: true, bytes })
    })
}

impl ReplayedShard {
    /// Truncates the log so that new entries can be appended from `first` on. `previous_term` is
    /// the term that the record names for the entry before `first`.
    fn make_way(
        &mut self,
        shard: ShardId,
        previous_term: Term,
        first: Index,
    ) -> Result<(), Contradiction> {
        // `None` is no contradiction: the entry may be in a gap, which a later record closes.
        let joins = self.term_at(first.previous());
        if self.in_doubt {
            // Without a matching entry before the new ones, the old entries may be of another log.
            if joins != Some(previous_term) {
                self.entries.clear();
            }
            // The new entries replace the relocated ones too.
            self.relocated.split_off(&first);
        } else if first <= self.snapshot.index || first > self.last.0.next() {
            let snapshot = self.snapshot.index;
            let last = self.last.0;
            let log = format!("a log with snapshot {snapshot} and last {last}");
            return Err(format!("shard {}: entries from {first} on in {log}", shard.0));
        } else if joins.is_some_and(|term| term != previous_term) {
            return Err(format!("shard {}: entry {first} follows another term", shard.0));
        }
        self.entries.truncate_from(first);
        Ok(())
    }

    fn append(&mut self, entry: Entry, spot: Spot) {
        self.last = (entry.index, entry.term);
        self.entries.push(entry, spot);
    }

    /// Moves existing entries to a new location. A copy without a payload never replaces an intact
    /// one.
    fn relocate(
        &mut self,
        shard: ShardId,
        identities: &Identities,
        payloads: &mut Option<Body<'_>>,
        place: FrameLocation,
    ) -> Result<(), Contradiction> {
        let mut missing = Vec::new();
        for_each_entry(shard, identities, payloads, place, |mut entry, spot| {
            let index = entry.index;
            let term = entry.term;
            let known = self.term_at(index);
            let inside = index > self.snapshot.index && index <= self.last.0;
            // The entry may not fit the replayed entries, so it waits apart for the next
            // checkpoint.
            if self.in_doubt && (!inside || known != Some(term)) {
                if spot.whole || !self.relocated.contains_key(&index) {
                    self.relocated.insert(index, (entry, spot));
                }
                return Ok(());
            }
            if !inside || known.is_some_and(|known| known != term) {
                return Err(format!("shard {}: {index} is relocated but not in the log", shard.0));
            }
            match self.entries.get(index) {
                // The entry's first copy was in a segment that is gone.
                None => missing.push((entry, spot)),
                Some((_, old)) if old.whole && !spot.whole => {}
                Some((old, _)) => {
                    if !spot.whole {
                        // Keep the kind from the original table: a hole's kind may be a guess.
                        entry.kind = old.kind;
                    }
                    self.entries.replace(entry, spot);
                }
            }
            Ok(())
        })?;
        self.entries.fill(missing);
        Ok(())
    }

    /// Makes the log begin at a snapshot. The entries after the snapshot stay only with
    /// `keeps_later`.
    fn reset(
        &mut self,
        shard: ShardId,
        keeps_later: bool,
        meta: SnapshotMeta,
        file: Option<SnapshotFile>,
    ) -> Result<(), Contradiction> {
        let index = meta.index;
        let known = self.term_at(index);
        // Later entries can stay only if the log has the snapshot's last entry [Raft §7]. That
        // entry may be in a gap, where its term is unknown.
        let fits = !keeps_later || (index <= self.last.0 && known.is_none_or(|t| t == meta.term));
        if !self.in_doubt && (index <= self.snapshot.index || file.is_none() || !fits) {
            return Err(format!("shard {}: a reset to {index} does not fit its log", shard.0));
        }
        if keeps_later {
            self.entries.drop_through(index);
            self.relocated = self.relocated.split_off(&index.next());
        } else {
            self.entries.clear();
            self.relocated.clear();
            self.last = (index, meta.term);
        }
        self.snapshot = meta;
        self.file = file;
        Ok(())
    }

    /// Adopts a checkpoint's state. Keeps only the replayed entries that belong to the checkpoint's
    /// log. `after_doubt` is false only for the checkpoint at which replay begins.
    fn adopt(&mut self, checkpoint: &ShardCheckpoint, after_doubt: bool) {
        let (last, term) = checkpoint.last;
        // Two logs with the same entry agree on all earlier entries [Raft §5.3].
        if self.term_at(last) == Some(term) {
            self.entries.truncate_from(last.next());
            self.entries.drop_through(checkpoint.snapshot.index);
        } else {
            self.entries.clear();
        }
        // The entries that were relocated during the doubt fill the gaps of the checkpoint's log.
        let mut relocated = std::mem::take(&mut self.relocated);
        let inside = checkpoint.snapshot.index.next()..=last;
        relocated.retain(|index, _| inside.contains(index) && self.entries.get(*index).is_none());
        self.entries.fill(relocated.into_values().collect());
        self.hard_state = checkpoint.hard_state;
        self.snapshot = checkpoint.snapshot.clone();
        self.file.clone_from(&checkpoint.file);
        self.last = checkpoint.last;
        self.lost = checkpoint.lost;
        self.in_doubt = false;
        self.was_in_doubt = after_doubt;
    }

    /// Checks that terms never decrease along the log, and do not exceed the replica's term.
    /// A shard in doubt is exempt, since the unreadable frames may have changed its term or its
    /// log. A lost shard is exempt from the test of the last entry: `Replay::check` takes that
    /// entry from the entries that remain, and the new replica starts with that entry's term.
    fn check_terms(&self) -> Result<(), Contradiction> {
        let mut term = self.snapshot.term;
        for entry in self.entries.iter() {
            if entry.term < term && !self.in_doubt {
                return Err(format!(
                    "entry {} is of an older term than the one before",
                    entry.index
                ));
            }
            term = entry.term;
        }
        let last = self.entries.get(self.last.0).map_or(self.last.1, |(last, _)| last.term);
        let right = last == self.last.1 && last <= self.hard_state.term;
        if right || self.in_doubt || self.lost {
            Ok(())
        } else {
            Err(format!("the last entry is of term {last}"))
        }
    }

    /// The first missing index, if any.
    fn first_gap(&self) -> Option<Index> {
        let mut expected = self.snapshot.index.next();
        for entry in self.entries.iter() {
            if entry.index != expected {
                return Some(expected);
            }
            expected = entry.index.next();
        }
        (expected <= self.last.0).then_some(expected)
    }

    /// The term at an index, if known.
    fn term_at(&self, index: Index) -> Option<Term> {
        if index == self.snapshot.index {
            return Some(self.snapshot.term);
        }
        if index == self.last.0 {
            return Some(self.last.1);
        }
        self.entries.get(index).map(|(entry, _)| entry.term)
    }

    fn checkpoint(&self, shard: ShardId) -> ShardCheckpoint {
        ShardCheckpoint {
            shard,
            hard_state: self.hard_state,
            last: self.last,
            snapshot: self.snapshot.clone(),
            file: self.file.clone(),
            lost: self.lost,
        }
    }

    /// Returns the recovered state for the Raft core, and the log's bookkeeping for the shard.
    /// [`Replay::check`] must have passed, so that the entries have no gap.
    pub(crate) fn finish(self, live: &mut Live) -> (Recovered, ShardLog) {
        let hard_state = self.hard_state;
        let snapshot = self.snapshot;
        let mut log = ShardLog::begin(hard_state, snapshot.clone(), self.file);
        log.lost = self.lost;
        let (entries, spots) = self.entries.into_parts();
        let mut damaged = Vec::new();
        let mut at = 0;
        // Neighbouring entries of one frame form one extent, unless only some have their payloads.
        while let Some(&spot) = spots.get(at) {
            let same = spots[at..]
                .iter()
                .take_while(|it| (it.place, it.whole) == (spot.place, spot.whole))
                .count();
            let run = &entries[at..at + same];
            let bytes =
                spots[at..at + same].iter().map(|it| ENTRY_HEAD as u64 + u64::from(it.bytes)).sum();
            let first = run[0].index;
            let last = run[same - 1].index;
            let extent = Extent { first, last, place: spot.place, bytes, whole: spot.whole };
            log.restore(extent, run, live);
            if !spot.whole {
                damaged.extend(run.iter().map(|entry| entry.index));
            }
            at += same;
        }
        (Recovered { hard_state, snapshot, entries, damaged }, log)
    }
}

#[cfg(test)]
mod tests {
    use flotilla_raft::EntryKind;

    use super::*;

    /// The older segment that held the last entry is gone. The checkpoint after the unreadable
    /// frames still describes the same log, so entries relocated before those frames stay valid.
    #[test]
    fn what_was_relocated_before_a_doubt_counts_though_the_last_entry_is_not_there_yet() {
        let checkpoint = ShardCheckpoint {
            shard: ShardId(1),
            hard_state: HardState { term: Term(2), voted_for: None },
            last: (Index(5), Term(2)),
            snapshot: SnapshotMeta { index: Index(2), ..SnapshotMeta::default() },
            file: None,
            lost: false,
        };
        let spot = FrameLocation { segment: 3, offset: 8192 };
        let relocate = |log: &mut ReplayedShard, index| {
            let identity = (Index(index), Term(2), EntryKind::Normal);
            let relocated =
                log.relocate(checkpoint.shard, &Identities::of([identity]), &mut None, spot);
            relocated.expect("it is in the log");
        };
        let mut log = ReplayedShard::default();
        log.adopt(&checkpoint, false);
        relocate(&mut log, 3);
        log.in_doubt = true;
        log.adopt(&checkpoint, true);
        relocate(&mut log, 4);
        relocate(&mut log, 5);
        assert_eq!(log.first_gap(), None);
    }
}
