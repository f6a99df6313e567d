//! A frame's table: all of the frame's content except the payloads of its entries.
//!
//! Each frame repeats the previous frame's table, so a damaged frame loses only payloads. Votes,
//! terms, truncations, entry identities, snapshot references and the node's state all survive.
//!
//! A table is a sequence of [`Record`]s, each led by a byte for its kind. A `State` record names
//! the shard of the records after it. `docs/internals/storage-format.md` has the bytes. Three parts
//! of this file must agree on each record: its `put_` function, its size in [`Measure`], and
//! [`Reader`]. `frame.rs` asserts that the first two do.
//!
//! Invariant: a decoded table lists at most as many entries as fit in its segment, so iterating
//! over its ranges is bounded.

use flotilla_raft::{Entry, EntryKind, HardState, Index, SnapshotMeta, Term};
use flotilla_shard::ShardId;

use crate::format::{
    ENTRY_HEAD, Put, Take, entry_kind, entry_kind_byte, put_hard_state, put_snapshot,
    snapshot_length, take_hard_state, take_index, take_snapshot,
};
use crate::snapshot::SnapshotFile;

const NODE: u8 = 1;
const STATE: u8 = 2;
const ENTRIES: u8 = 3;
const RELOCATED: u8 = 4;
const HOLES: u8 = 5;
const RESET: u8 = 6;
const REMOVED: u8 = 7;
const RENEWED: u8 = 8;
const CHECKPOINT: u8 = 9;
const INCOMPLETE: u8 = 10;

/// One shard's state in a checkpoint, the first frame of a segment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ShardCheckpoint {
    pub(crate) shard: ShardId,
    pub(crate) hard_state: HardState,
    /// The last entry, or the snapshot if the log has no entry.
    pub(crate) last: (Index, Term),
    pub(crate) snapshot: SnapshotMeta,
    pub(crate) file: Option<SnapshotFile>,
    /// Whether this replica may have forgotten a term, vote or acknowledged entry, and so must take
    /// part in nothing under its id (P4).
    pub(crate) lost: bool,
}

/// An entry's index, term and kind.
pub(crate) type Identity = (Index, Term, EntryKind);

/// Contiguous entries without their payloads.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Identities {
    pub(crate) first: Index,
    /// Never empty. Each run begins after the last entry of the run before.
    runs: Vec<Run>,
}

/// Entries of one term and kind.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Run {
    term: Term,
    kind: EntryKind,
    last: Index,
}

impl Identities {
    /// Collects the identities of contiguous entries. Panics if `entries` is empty or has a gap.
    pub(crate) fn of(entries: impl IntoIterator<Item = Identity>) -> Self {
        let mut entries = entries.into_iter();
        let (first, term, kind) = entries.next().expect("there is an entry");
        let mut runs = vec![Run { term, kind, last: first }];
        for (index, term, kind) in entries {
            let run = runs.last_mut().expect("there is a run");
            assert_eq!(index, run.last.next(), "entries follow each other");
            if (run.term, run.kind) == (term, kind) {
                run.last = index;
            } else {
                runs.push(Run { term, kind, last: index });
            }
        }
        Self { first, runs }
    }

    /// The last entry's index.
    pub(crate) fn last(&self) -> Index {
        self.runs.last().expect("there is a run").last
    }

    /// Iterates over the identities.
    pub(crate) fn iter(&self) -> impl Iterator<Item = Identity> {
        let mut first = self.first.0;
        self.runs.iter().flat_map(move |run| {
            let indexes = first..=run.last.0;
            first = run.last.0 + 1;
            indexes.map(|index| (Index(index), run.term, run.kind))
        })
    }

    fn put(&self, out: &mut impl Put) {
        put_runs_head(out, self.first, self.runs.len());
        for run in &self.runs {
            put_run(out, run.term, run.kind, run.last);
        }
    }
}

fn put_runs_head(out: &mut impl Put, first: Index, runs: usize) {
    out.put_u64(first.0);
    out.put_u32(u32::try_from(runs).expect("a write has fewer than 2^32 entries"));
}

fn put_run(out: &mut impl Put, term: Term, kind: EntryKind, last: Index) {
    out.put_u64(term.0);
    out.put_u8(entry_kind_byte(kind));
    out.put_u64(last.0);
}

fn runs(entries: &[Entry]) -> impl Iterator<Item = &[Entry]> {
    entries.chunk_by(|a, b| a.term == b.term && a.kind == b.kind)
}

fn put_entry_runs(out: &mut Vec<u8>, entries: &[Entry]) {
    put_runs_head(out, entries[0].index, runs(entries).count());
    for run in runs(entries) {
        put_run(out, run[0].term, run[0].kind, run[run.len() - 1].index);
    }
}

fn runs_length(runs: usize) -> usize {
    // The first index and the count; for each run its term, kind and last index.
    12 + 17 * runs
}

/// Encodes the node's own state.
pub(crate) fn put_node(out: &mut Vec<u8>, state: &[u8]) {
    out.put_u8(NODE);
    out.put_u32(u32::try_from(state.len()).expect("a node's state is small"));
    out.put(state);
}

/// Encodes the marker that shards and a newer node state may have been lost.
pub(crate) fn put_incomplete(out: &mut Vec<u8>) {
    out.put_u8(INCOMPLETE);
}

/// Encodes a shard's term and vote. The following records belong to this shard.
pub(crate) fn put_state(out: &mut Vec<u8>, shard: ShardId, hard_state: &HardState) {
    out.put_u8(STATE);
    out.put_u32(shard.0);
    put_hard_state(out, hard_state);
}

/// Encodes the identities of entries that replace the log from their first index on. Replay checks
/// by `previous_term`, the term of the entry before, that the entries join its log.
pub(crate) fn put_entries(out: &mut Vec<u8>, previous_term: Term, entries: &[Entry]) {
    out.put_u8(ENTRIES);
    out.put_u64(previous_term.0);
    put_entry_runs(out, entries);
}

/// Encodes the identities of entries that move to this frame.
pub(crate) fn put_relocated(out: &mut Vec<u8>, entries: &[Entry]) {
    out.put_u8(RELOCATED);
    put_entry_runs(out, entries);
}

/// Encodes the identities of entries whose payloads are lost.
pub(crate) fn put_holes(out: &mut Vec<u8>, identities: &Identities) {
    out.put_u8(HOLES);
    identities.put(out);
}

/// Encodes the snapshot at which the shard's log begins.
pub(crate) fn put_reset(out: &mut Vec<u8>, keeps_later: bool, file: &SnapshotFile) {
    out.put_u8(RESET);
    out.put_u8(u8::from(keeps_later));
    put_snapshot(out, &file.meta, Some(file));
}

/// Encodes the marker that the shard has left this node.
pub(crate) fn put_removed(out: &mut Vec<u8>) {
    out.put_u8(REMOVED);
}

/// Encodes the marker that a lost shard's remaining log belongs to a new replica.
pub(crate) fn put_renewed(out: &mut Vec<u8>) {
    out.put_u8(RENEWED);
}

/// Encodes a shard's checkpoint record.
pub(crate) fn put_checkpoint(out: &mut Vec<u8>, checkpoint: &ShardCheckpoint) {
    put_state(out, checkpoint.shard, &checkpoint.hard_state);
    out.put_u8(CHECKPOINT);
    out.put_u8(u8::from(checkpoint.lost));
    out.put_u64(checkpoint.last.0.0);
    out.put_u64(checkpoint.last.1.0);
    put_snapshot(out, &checkpoint.snapshot, checkpoint.file.as_ref());
}

/// The sizes of a frame's table and body in bytes, computed before encoding. Each method adds the
/// record of the same name, with one byte for its kind.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Measure {
    pub(crate) table: usize,
    pub(crate) body: usize,
}

impl Measure {
    pub(crate) fn node(&mut self, state: &[u8]) {
        // The kind and the length.
        self.table += 5 + state.len();
    }

    pub(crate) fn incomplete(&mut self) {
        self.table += 1;
    }

    pub(crate) fn state(&mut self) {
        // The kind, the shard, and 17 bytes of term and vote.
        self.table += 22;
    }

    pub(crate) fn entries(&mut self, entries: &[Entry]) {
        // Only the term of the entry before distinguishes this record from a relocation.
        self.table += 8;
        self.relocate(entries);
    }

    pub(crate) fn relocate(&mut self, entries: &[Entry]) {
        self.table += 1 + runs_length(runs(entries).count());
        let payloads: usize = entries.iter().map(|entry| entry.payload.len()).sum();
        self.body += ENTRY_HEAD * entries.len() + payloads;
    }

    pub(crate) fn holes(&mut self, identities: &Identities) {
        self.table += 1 + runs_length(identities.runs.len());
    }

    pub(crate) fn reset(&mut self, file: &SnapshotFile) {
        // The kind and `keeps_later`.
        self.table += 2 + snapshot_length(&file.meta, Some(file));
    }

    pub(crate) fn removed(&mut self) {
        self.table += 1;
    }

    pub(crate) fn renewed(&mut self) {
        self.table += 1;
    }

    pub(crate) fn checkpoint(&mut self, checkpoint: &ShardCheckpoint) {
        self.state();
        // The kind, `lost`, and the last index and term.
        self.table += 18 + snapshot_length(&checkpoint.snapshot, checkpoint.file.as_ref());
    }
}

/// One record of a table.
///
/// Large, rare variants are boxed to keep records small in memory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Record<'a> {
    /// The node's own state; the latest one counts.
    Node(&'a [u8]),
    /// In a checkpoint: shards and a newer state of the node may have been lost.
    Incomplete,
    /// A shard's term and vote.
    State {
        shard: ShardId,
        hard_state: HardState,
    },
    /// Entries that replace the shard's log from their first index on.
    Entries {
        shard: ShardId,
        previous_term: Term,
        identities: Identities,
    },
    /// Entries that the log has already, written again so that their old segment can be reused.
    Relocated {
        shard: ShardId,
        identities: Identities,
    },
    /// Entries that the log has already, and whose payloads are lost on this disk.
    Holes {
        shard: ShardId,
        identities: Identities,
    },
    /// The shard's log begins at this snapshot. Without `keeps_later`, all entries go.
    Reset {
        shard: ShardId,
        keeps_later: bool,
        to: Box<(SnapshotMeta, Option<SnapshotFile>)>,
    },
    /// The shard has left this node.
    Removed {
        shard: ShardId,
    },
    /// The remaining log of a lost shard belongs to a new replica.
    Renewed {
        shard: ShardId,
    },
    Checkpoint(Box<ShardCheckpoint>),
}

impl Record<'_> {
    /// The record's shard; `None` for a record about the node itself.
    pub(crate) fn shard(&self) -> Option<ShardId> {
        match self {
            Self::Node(_) | Self::Incomplete => None,
            Self::State { shard, .. }
            | Self::Entries { shard, .. }
            | Self::Relocated { shard, .. }
            | Self::Holes { shard, .. }
            | Self::Reset { shard, .. }
            | Self::Removed { shard }
            | Self::Renewed { shard } => Some(*shard),
            Self::Checkpoint(checkpoint) => Some(checkpoint.shard),
        }
    }

    /// Describes the record, without its shard. Returns `None` for `State` and `Incomplete`.
    pub(crate) fn describe(&self) -> Option<String> {
        let entries = |identities: &Identities| {
            format!("entries {} to {}", identities.first, identities.last())
        };
        match self {
            Self::State { .. } | Self::Incomplete => None,
            Self::Node(_) => Some("the state of the node".into()),
            Self::Entries { identities, .. } => Some(entries(identities)),
            Self::Relocated { identities, .. } => Some(format!("{} again", entries(identities))),
            Self::Holes { identities, .. } => Some(format!("{} as lost", entries(identities))),
            Self::Reset { to, .. } => Some(format!("the reset to snapshot {}", to.0.index)),
            Self::Removed { .. } => Some("its removal".into()),
            Self::Renewed { .. } => Some("its new beginning".into()),
            Self::Checkpoint(_) => Some("its checkpoint".into()),
        }
    }
}

/// The approximate length of a typical record, in bytes. Only the initial capacity of a vector
/// depends on it.
const RECORD_LENGTH: usize = 32;

/// Decodes a table. Returns `None` if the table is malformed or lists more than `entries_max`
/// entries.
pub(crate) fn read_table(table: &[u8], entries_max: u64) -> Option<Vec<Record<'_>>> {
    let mut reader = Reader { take: Take(table), entries_left: entries_max, state: None };
    let mut records = Vec::with_capacity(table.len() / RECORD_LENGTH);
    while !reader.take.is_empty() {
        records.push(reader.record()?);
    }
    Some(records)
}

/// Decodes records. Each method returns `None` for bytes that no encoder writes.
struct Reader<'a> {
    take: Take<'a>,
    /// The number of entries that the rest of the table may still list.
    entries_left: u64,
    /// The shard to which the next records belong.
    state: Option<(ShardId, HardState)>,
}

impl<'a> Reader<'a> {
    fn record(&mut self) -> Option<Record<'a>> {
        let kind = self.take.u8()?;
        if kind == NODE {
            let length = self.take.u32()? as usize;
            return self.take.bytes(length).map(Record::Node);
        }
        if kind == INCOMPLETE {
            return Some(Record::Incomplete);
        }
        if kind == STATE {
            let shard = ShardId(self.take.u32()?);
            let hard_state = take_hard_state(&mut self.take)?;
            self.state = Some((shard, hard_state));
            return Some(Record::State { shard, hard_state });
        }
        // All other records belong to a shard, so a `State` record must have come before.
        let (shard, hard_state) = self.state?;
        Some(match kind {
            ENTRIES => {
                let previous_term = Term(self.take.u64()?);
                Record::Entries { shard, previous_term, identities: self.identities()? }
            }
            RELOCATED => Record::Relocated { shard, identities: self.identities()? },
            HOLES => Record::Holes { shard, identities: self.identities()? },
            RESET => {
                let keeps_later = self.take.u8()? == 1;
                let to = Box::new(take_snapshot(&mut self.take, shard)?);
                Record::Reset { shard, keeps_later, to }
            }
            REMOVED => Record::Removed { shard },
            RENEWED => Record::Renewed { shard },
            CHECKPOINT => {
                let lost = self.take.u8()? == 1;
                let last = (take_index(&mut self.take)?, Term(self.take.u64()?));
                let (snapshot, file) = take_snapshot(&mut self.take, shard)?;
                // A log never ends before its snapshot.
                if last < (snapshot.index, snapshot.term) {
                    return None;
                }
                let checkpoint = ShardCheckpoint { shard, hard_state, last, snapshot, file, lost };
                Record::Checkpoint(Box::new(checkpoint))
            }
            _ => return None,
        })
    }

    fn identities(&mut self) -> Option<Identities> {
        let first = take_index(&mut self.take)?;
        let count = self.take.u32()?;
        let mut runs = Vec::new();
        let mut next = first.0;
        let mut term_before = Term(0);
        for _ in 0..count {
            let term = Term(self.take.u64()?);
            let kind = entry_kind(self.take.u8()?)?;
            let last = take_index(&mut self.take)?;
            let entries = last.next().0.checked_sub(next).filter(|&count| count > 0)?;
            self.entries_left = self.entries_left.checked_sub(entries)?;
            // Terms never decrease along a log.
            if term < term_before {
                return None;
            }
            runs.push(Run { term, kind, last });
            next = last.next().0;
            term_before = term;
        }
        // A log's indexes begin at 1, and `Identities::last` relies on a run.
        if first.0 == 0 || runs.is_empty() {
            return None;
        }
        Some(Identities { first, runs })
    }
}
