//! The log: a window of entries in memory, and the terms of all entries on disk.
//!
//! ```text
//! start = min(base, snapshot)      snapshot ≤ commit_index
//! base ≤ snapshot, or base ≤ applied and base ≤ durable
//! ```
//!
//! A recovered log would start at the snapshot. `base` is the index before the first entry in
//! memory. Applied, durable entries may be evicted from memory, so the base may be above the
//! snapshot. A leader keeps some entries below the snapshot for followers that need them, so the
//! base may also be below it.
//!
//! Terms are known from `start` on. They are run-length encoded, since a long log has few terms. An
//! unknown term is `None` and equals no term. Byte sizes are stored as running sums, so every byte
//! count is a difference and no counter needs to be decremented.
//!
//! An entry above the base may lack its payload in two ways. A hole waits for a copy from another
//! replica (`repair.rs`), and an unloaded entry for the host to apply earlier entries
//! (`backlog.rs`). Both keep their index and term.
//!
//! Each change takes effect in memory at once. [`Writes`] collects the changes of a step into one
//! write, and knows how far the log is durable. The callers keep Raft's rules: they never truncate
//! a committed entry, and evict only applied, durable ones.

use alloc::collections::{BTreeSet, VecDeque};
use alloc::vec::Vec;
use core::hash::{Hash, Hasher};
use core::ops::Range;

use crate::digest::Ages;
use crate::writes::Writes;
use crate::{Entry, HardState, Index, SnapshotMeta, Term, Time, Write, WriteSeq};
use crate::{EntryKind, Payload};

/// The fixed cost of an entry in addition to its payload, in all byte counts. So the limits in
/// bytes also bound the number of empty entries.
const ENTRY_BYTES: u64 = 32;

/// The bytes that an entry with this payload counts against all limits.
pub(crate) fn entry_bytes(payload_bytes: usize) -> u64 {
    payload_bytes as u64 + ENTRY_BYTES
}

/// An index and its term. Two logs that share a position are identical up to it [Raft §5.3].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Position {
    pub(crate) index: Index,
    pub(crate) term: Term,
}

/// The log of one replica.
#[derive(Clone)]
pub(crate) struct Log {
    /// The first position whose term is known.
    start: Position,
    /// The last entry that the host's snapshot covers.
    snapshot: Position,
    /// The index before `entries[0]`.
    base: Index,
    /// The first position of each term above `start`, ascending. The first term may begin below
    /// `start`.
    terms: VecDeque<Position>,
    /// The entries in memory, from `base + 1` to the end of the log.
    entries: VecDeque<Entry>,
    /// `ends[i]` is the running sum of bytes through `entries[i]`. `base_end` is the sum at the
    /// base.
    ends: VecDeque<u64>,
    base_end: u64,
    /// The holes: entries whose payload is damaged. None of them has been emitted for applying.
    holes: BTreeSet<Index>,
    /// No entry above this index is [unloaded](crate::backlog).
    unloaded_through: Index,
    writes: Writes,
}

impl Log {
    /// Creates a log from recovered entries. Panics unless they follow the snapshot without gaps.
    pub(crate) fn new(hard_state: HardState, snapshot: Position, entries: Vec<Entry>) -> Self {
        let writes = Writes::new(hard_state, Index(snapshot.index.0 + entries.len() as u64));
        // A new leader appends immediately. Spare capacity keeps that append from reallocating.
        let spare = entries.len() / 8 + 64;
        let mut entries = VecDeque::from(entries);
        entries.reserve(spare);
        let mut log = Self {
            start: snapshot,
            snapshot,
            base: snapshot.index,
            terms: VecDeque::new(),
            entries: VecDeque::new(),
            ends: VecDeque::with_capacity(entries.len() + spare),
            base_end: 0,
            holes: BTreeSet::new(),
            unloaded_through: Index(0),
            writes,
        };
        let mut last = snapshot;
        for entry in &entries {
            log.record_term_and_size(last, entry);
            last = Position { index: entry.index, term: entry.term };
        }
        log.entries = entries;
        log
    }

    /// Marks these entries as damaged. Panics if one is not in this log.
    pub(crate) fn set_holes(&mut self, holes: BTreeSet<Index>) {
        let known = |&index: &Index| index > self.base && index <= self.last_index();
        assert!(holes.iter().all(known), "what is damaged is an entry of the log");
        self.holes = holes;
    }

    /// Declares the normal entries with an empty payload unloaded, after a recovery that left the
    /// payloads on disk.
    pub(crate) fn find_unloaded(&mut self) {
        let last = self.entries.iter().rfind(|entry| self.is_blank(entry));
        self.unloaded_through = last.map_or(Index(0), |entry| entry.index);
    }

    /// Drops the oldest payloads above `kept` until at most `max_bytes` remain up to `last`. The
    /// entries up to `last` must be durable. Their sizes stay in the running sums.
    pub(crate) fn unload(&mut self, kept: Index, last: Index, max_bytes: u64) {
        let mut index = kept.max(self.unloaded_through);
        while index < last && self.bytes_between(index, last) > max_bytes {
            index = index.next();
            let at = self.offset(index);
            // Only a normal entry can be recognized as unloaded by its empty payload.
            if self.entries[at].kind == EntryKind::Normal {
                self.entries[at].payload = Payload::default();
            }
            self.unloaded_through = index;
        }
    }

    /// Turns an entry into a hole if it is unloaded. The entry must not have been emitted for
    /// applying, and so is above the base: an evicted entry lacks its payload too, but is no hole.
    pub(crate) fn lose(&mut self, index: Index) {
        if self.lacks_payload(index) {
            self.holes.insert(index);
        }
    }

    /// Replaces a damaged entry with an intact one of the same index and term. Returns whether
    /// there was such a damaged entry.
    pub(crate) fn fill(&mut self, entry: &Entry) -> bool {
        let fits = self.term_at(entry.index) == Some(entry.term);
        if !fits || !self.holes.remove(&entry.index) {
            return false;
        }
        let at = self.offset(entry.index);
        let before = self.entries[at].payload.len() as u64;
        let after = entry.payload.len() as u64;
        self.entries[at] = entry.clone();
        // The damaged entry was counted with another size.
        for end in self.ends.range_mut(at..) {
            *end = *end + after - before;
        }
        true
    }

    /// Appends an entry. The next write will include it.
    pub(crate) fn append(&mut self, entry: Entry) {
        self.writes.appended(entry.index);
        self.push(entry);
    }

    fn push(&mut self, entry: Entry) {
        let last = Position { index: self.last_index(), term: self.last_term() };
        self.record_term_and_size(last, &entry);
        self.entries.push_back(entry);
    }

    /// Updates the term runs and running sums for an entry that follows `last`.
    fn record_term_and_size(&mut self, last: Position, entry: &Entry) {
        assert_eq!(entry.index, last.index.next(), "a log has no gaps");
        assert!(entry.term >= last.term, "terms never descend along a log");
        if entry.term > last.term {
            self.terms.push_back(Position { index: entry.index, term: entry.term });
        }
        let before = self.ends.back().copied().unwrap_or(self.base_end);
        self.ends.push_back(before + entry_bytes(entry.payload.len()));
    }

    /// Removes the entries from `index` on. Panics unless `index` is above the snapshot and the
    /// base.
    ///
    /// The truncation causes no write of its own. The disk keeps the removed entries until a later
    /// write replaces them.
    pub(crate) fn truncate_from(&mut self, index: Index) {
        assert!(index > self.snapshot.index, "a log is never truncated into its snapshot");
        let kept = self.offset(index);
        self.entries.truncate(kept);
        self.ends.truncate(kept);
        while self.terms.back().is_some_and(|run| run.index >= index) {
            self.terms.pop_back();
        }
        // `split_off` keeps the lower holes, and returns the others to be dropped.
        self.holes.split_off(&index);
        self.unloaded_through = self.unloaded_through.min(index.previous());
        self.writes.truncated_to(index.previous());
    }

    /// Moves the start of the log to the host's snapshot `meta`. The next write records this. The
    /// covered entries stay in memory until [`Log::release`].
    pub(crate) fn compact(&mut self, meta: SnapshotMeta) {
        assert_eq!(
            self.term_at(meta.index),
            Some(meta.term),
            "a snapshot of the host's own is of an entry of this log"
        );
        self.snapshot = Position { index: meta.index, term: meta.term };
        self.holes = self.holes.split_off(&meta.index.next());
        self.writes.snapshotted(meta);
        self.advance_start();
    }

    /// Drops the terms of entries that are neither in memory nor on disk.
    fn advance_start(&mut self) {
        let index = self.base.min(self.snapshot.index);
        let term = self.term_at(index).expect("the start only goes up");
        self.start = Position { index, term };
        // The first run stays as long as the entry after the start belongs to that run.
        while self.terms.get(1).is_some_and(|run| run.index <= index.next()) {
            self.terms.pop_front();
        }
        if self.last_index() == index {
            self.terms.clear();
        }
    }

    /// Drops from memory the entries that the snapshot covers. Keeps those above `floor`, which a
    /// follower still needs, but only the last `max_bytes` of them.
    pub(crate) fn release(&mut self, floor: Index, max_bytes: usize) {
        let covered = self.bytes_through(self.snapshot.index);
        while let (Some(entry), Some(&end)) = (self.entries.front(), self.ends.front()) {
            let needed = entry.index > floor && covered - self.base_end <= max_bytes as u64;
            if entry.index > self.snapshot.index || needed {
                break;
            }
            self.base = entry.index;
            self.base_end = end;
            self.entries.pop_front();
            self.ends.pop_front();
        }
        self.advance_start();
    }

    /// Evicts the oldest entries from memory until at most `max_bytes` remain up to `limit`. The
    /// entries up to `limit` must be applied and durable. Those up to `unloaded_through` go in any
    /// case, since their payloads may be missing already.
    pub(crate) fn evict(&mut self, limit: Index, max_bytes: usize) {
        // `usize::MAX` means no limit, so only unloaded entries could be due.
        if max_bytes == usize::MAX && self.base >= self.unloaded_through {
            return;
        }
        let limit_end = self.bytes_through(limit);
        let is_due = |log: &Self| {
            log.base < limit
                && (limit_end - log.base_end > max_bytes as u64 || log.base < log.unloaded_through)
        };
        if !is_due(self) {
            return;
        }
        while is_due(self)
            && let Some(end) = self.ends.pop_front()
        {
            self.base = self.base.next();
            self.base_end = end;
            self.entries.pop_front();
        }
        self.advance_start();
    }

    /// Takes the evicted entries above the snapshot back as unloaded ones, for a host that applies
    /// them again. `configuration_at` returns the payload of an entry that is a configuration.
    pub(crate) fn undo_evictions(&mut self, configuration_at: impl Fn(Index) -> Option<Payload>) {
        if self.base > self.snapshot.index {
            self.unloaded_through = self.unloaded_through.max(self.base);
        }
        while self.base > self.snapshot.index {
            let index = self.base;
            let term = self.term_at(index).expect("terms are known from the snapshot on");
            let (kind, payload) = match configuration_at(index) {
                Some(payload) => (EntryKind::Configuration, payload),
                None => (EntryKind::Normal, Payload::default()),
            };
            self.ends.push_front(self.base_end);
            self.base_end -= entry_bytes(payload.len());
            self.entries.push_front(Entry { index, term, kind, payload });
            self.base = index.previous();
        }
    }

    /// Replaces the entire log with a leader's snapshot. Until the write that names the snapshot is
    /// durable, the disk is known to match it only up to `agreed`.
    pub(crate) fn restore(&mut self, meta: SnapshotMeta, agreed: Index) {
        // The running sum continues, so that `appended_bytes` does not fall.
        self.base_end = self.bytes_through(self.last_index());
        self.entries.clear();
        self.ends.clear();
        self.terms.clear();
        self.holes.clear();
        self.unloaded_through = Index(0);
        self.start = Position { index: meta.index, term: meta.term };
        self.snapshot = self.start;
        self.base = meta.index;
        self.writes.truncated_to(agreed);
        self.writes.snapshotted(meta);
    }

    /// Returns the write that makes this step's changes durable, if there are any, and records that
    /// write as in flight.
    pub(crate) fn ask_write(&mut self, hard_state: HardState, now: Time) -> Option<Write> {
        let last = self.last_index();
        let next = self.writes.ask(hard_state, last, now)?;
        let entries = next.entries_from.map_or_else(Vec::new, |from| self.range(from, last));
        Some(Write { seq: next.seq, hard_state, snapshot: next.snapshot, entries })
    }

    /// Records that the write `seq` is durable.
    pub(crate) fn written(&mut self, seq: WriteSeq, now: Time) {
        self.writes.written(seq, now);
    }

    /// The state of the log's writes.
    pub(crate) fn writes(&self) -> &Writes {
        &self.writes
    }

    /// The log is durable up to here.
    pub(crate) fn durable_index(&self) -> Index {
        self.writes.durable_index()
    }

    /// The entries whose payload is damaged.
    pub(crate) fn holes(&self) -> &BTreeSet<Index> {
        &self.holes
    }

    /// The entry at `index`, damaged or not, if it is in memory.
    pub(crate) fn entry(&self, index: Index) -> Option<&Entry> {
        let offset = index.0.checked_sub(self.base.0 + 1)?;
        self.entries.get(usize::try_from(offset).ok()?)
    }

    /// The entry at `index`, if its payload is in memory and intact.
    pub(crate) fn whole_entry(&self, index: Index) -> Option<&Entry> {
        let entry = self.entry(index)?;
        if self.holes.contains(&index) || self.lacks_payload(index) {
            return None;
        }
        Some(entry)
    }

    /// Whether an entry is evicted or unloaded.
    #[inline]
    pub(crate) fn lacks_payload(&self, index: Index) -> bool {
        index <= self.base
            || (index <= self.unloaded_through
                && self.entry(index).is_some_and(|it| self.is_blank(it)))
    }

    /// Whether an entry looks unloaded. A proposal that really is empty looks the same, which only
    /// costs a read from disk.
    fn is_blank(&self, entry: &Entry) -> bool {
        entry.kind == EntryKind::Normal
            && entry.payload.is_empty()
            && !self.holes.contains(&entry.index)
    }

    /// The index before the first unloaded entry of `from..=last`, or `last`.
    pub(crate) fn loaded_through(&self, from: Index, last: Index) -> Index {
        let mut candidates = (from.0..=last.min(self.unloaded_through).0).map(Index);
        candidates.find(|index| self.lacks_payload(*index)).map_or(last, Index::previous)
    }

    /// The index above which no entry is unloaded.
    pub(crate) fn unloaded_through(&self) -> Index {
        self.unloaded_through
    }

    /// The index before the first entry in memory.
    pub(crate) fn base(&self) -> Index {
        self.base
    }

    /// The first position whose term is known.
    pub(crate) fn start(&self) -> Position {
        self.start
    }

    /// The position at which a recovered log would start.
    pub(crate) fn snapshot(&self) -> Position {
        self.snapshot
    }

    /// The index of the last entry, or the base if no entry is in memory.
    pub(crate) fn last_index(&self) -> Index {
        Index(self.base.0 + self.entries.len() as u64)
    }

    /// The term of the last entry.
    pub(crate) fn last_term(&self) -> Term {
        self.terms.back().map_or(self.start.term, |run| run.term)
    }

    /// The term of the entry at `index`; `None` below the start and above the end.
    pub(crate) fn term_at(&self, index: Index) -> Option<Term> {
        if index > self.base {
            let offset = usize::try_from(index.0 - self.base.0 - 1).ok()?;
            return self.entries.get(offset).map(|entry| entry.term);
        }
        if index <= self.start.index {
            return (index == self.start.index).then_some(self.start.term);
        }
        // The entry was evicted. An entry before the first run has the term of the start.
        let runs = self.terms.partition_point(|run| run.index <= index);
        Some(runs.checked_sub(1).map_or(self.start.term, |run| self.terms[run].term))
    }

    /// Whether a log that ends at `other` is at least as up to date as this one [Raft §5.4.1].
    pub(crate) fn is_not_ahead_of(&self, other: Position) -> bool {
        (other.term, other.index) >= (self.last_term(), self.last_index())
    }

    /// The last position up to `limit` whose term is at most `term`; `None` if that is below the
    /// start. Leader and follower use this to skip whole terms when they search for the point up to
    /// which their logs match.
    pub(crate) fn last_at_most(&self, limit: Index, term: Term) -> Option<Position> {
        if limit < self.start.index || self.start.term > term {
            return None;
        }
        // Terms increase from run to run, so the runs that qualify form a prefix.
        let fitting = self.terms.partition_point(|run| run.term <= term);
        let end = self.terms.get(fitting).map_or(self.last_index(), |run| run.index.previous());
        let index = limit.min(end).max(self.start.index);
        self.term_at(index).map(|term| Position { index, term })
    }

    /// Whether the entries above `index` are all in memory and total at most `max_bytes`.
    pub(crate) fn lacks_at_most(&self, index: Index, max_bytes: u64) -> bool {
        index >= self.base()
            && self.bytes_through(self.last_index()) - self.bytes_through(index) <= max_bytes
    }

    /// Returns the entries from `from` on that fit into `max_bytes`, and a single larger entry
    /// alone. The batch ends before the next hole or unloaded entry, so it is empty if `from` is
    /// such an entry or is beyond the log. Panics if `from` is evicted.
    pub(crate) fn batch(&self, from: Index, max_bytes: usize) -> Vec<Entry> {
        let hole = self.holes.range(from..).next();
        if from > self.last_index() {
            return Vec::new();
        }
        let first = self.offset(from);
        let limit = self.bytes_through(from.previous()).saturating_add(max_bytes as u64);
        // `fitting` is the offset after the batch. Usually the rest of the log fits, and no search
        // is needed.
        let fitting = if self.ends[self.ends.len() - 1] <= limit {
            self.ends.len()
        } else {
            self.ends.partition_point(|&end| end <= limit).max(first + 1)
        };
        let fitting = hole.map_or(fitting, |&hole| fitting.min(self.offset(hole)));
        if from <= self.unloaded_through {
            let last = Index(self.base.0 + fitting as u64);
            return self.range(from, self.loaded_through(from, last));
        }
        self.copy(first..fitting)
    }

    /// Copies the entries `from..=last`, including holes and unloaded entries as they are. Panics
    /// if `from` is evicted.
    pub(crate) fn range(&self, from: Index, last: Index) -> Vec<Entry> {
        self.copy(self.offset(from)..self.offset(last.next()))
    }

    /// Copies the entries at these offsets. Copying slices is faster than collecting a deque's
    /// iterator, because the vector knows their length.
    fn copy(&self, offsets: Range<usize>) -> Vec<Entry> {
        let mut copied = Vec::with_capacity(offsets.len());
        let (front, back) = self.entries.as_slices();
        let Range { start, end } = offsets;
        let split = front.len();
        if start < split {
            copied.extend_from_slice(&front[start..end.min(split)]);
        }
        if end > split {
            copied.extend_from_slice(&back[start.max(split) - split..end - split]);
        }
        copied
    }

    /// The entries in memory.
    pub(crate) fn entries(&self) -> &VecDeque<Entry> {
        &self.entries
    }

    /// The bytes of the entries in memory above `index`.
    pub(crate) fn bytes_above(&self, index: Index) -> u64 {
        self.bytes_through(self.last_index()) - self.bytes_through(index)
    }

    /// The bytes of the entries in memory above `from`, up to `through`.
    pub(crate) fn bytes_between(&self, from: Index, through: Index) -> u64 {
        self.bytes_through(through) - self.bytes_through(from)
    }

    /// The bytes of all entries that were ever appended and not truncated.
    pub(crate) fn appended_bytes(&self) -> u64 {
        self.bytes_through(self.last_index())
    }

    /// The running sum of bytes through `index`, which must not be beyond the log. An evicted index
    /// has the sum at the base.
    fn bytes_through(&self, index: Index) -> u64 {
        match index.0.saturating_sub(self.base.0) {
            0 => self.base_end,
            count => self.ends[count as usize - 1],
        }
    }

    /// The position of `index` in `entries` and `ends`.
    fn offset(&self, index: Index) -> usize {
        assert!(index > self.base, "an entry asked for is in memory");
        (index.0 - self.base.0 - 1) as usize
    }

    /// Hashes the state that determines this log's behaviour. The running sums follow from the
    /// rest.
    pub(crate) fn digest<H: Hasher>(&self, ages: Ages, hasher: &mut H) {
        let Self {
            start,
            snapshot,
            base,
            terms,
            entries,
            ends: _,
            base_end: _,
            holes,
            unloaded_through,
            writes,
        } = self;
        (start, snapshot, base, terms, entries, holes, unloaded_through).hash(hasher);
        writes.digest(ages, hasher);
    }

    /// Panics unless the invariants of this module hold.
    pub(crate) fn check(&self) {
        let term = self.term_at(self.base).expect("the base is at or above the start");
        let mut before = Position { index: self.base, term };
        let mut end = self.base_end;
        let mut runs = self.terms.iter().peekable();
        let mut known = self.start.term;
        for (entry, &stored) in self.entries.iter().zip(&self.ends) {
            assert_eq!(entry.index, before.index.next(), "a log has no gaps");
            assert!(entry.term >= before.term, "terms never descend along a log");
            while let Some(run) = runs.next_if(|run| run.index <= entry.index) {
                known = run.term;
            }
            assert_eq!(known, entry.term, "the runs of terms are those of the entries");
            // The running sum of an unloaded entry need not match the payload that is in memory.
            let has_size = entry.index > self.unloaded_through;
            end = if has_size { end + entry_bytes(entry.payload.len()) } else { stored };
            assert_eq!(end, stored, "the running sums are those of the entries");
            before = Position { index: entry.index, term: entry.term };
        }
        let runs = self.terms.iter().zip(self.terms.iter().skip(1));
        let mut changes = runs.map(|(one, next)| one.index < next.index && one.term < next.term);
        assert!(changes.all(|change| change), "a run begins where the term changes");
        let first = self.terms.front().is_none_or(|run| run.term >= self.start.term);
        assert!(first, "no run has an earlier term than the start");
        let known = |&index: &Index| index > self.snapshot.index && self.entry(index).is_some();
        assert!(self.holes.iter().all(known), "a hole is an entry above the snapshot");
        let start = self.base.min(self.snapshot.index);
        assert_eq!(self.start.index, start, "terms are known for all entries in memory or on disk");
        assert_eq!(self.entries.len(), self.ends.len(), "each entry has its running sum");
        assert_eq!(
            self.term_at(self.snapshot.index),
            Some(self.snapshot.term),
            "the log contains its snapshot's entry"
        );
        self.writes.check(self.last_index());
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{EntryKind, Payload};
    use alloc::vec;

    fn entry(index: u64, term: u64, bytes: usize) -> Entry {
        Entry {
            index: Index(index),
            term: Term(term),
            kind: EntryKind::Normal,
            payload: Payload::new(vec![0; bytes]),
        }
    }

    fn log(base: u64, terms: &[u64]) -> Log {
        let snapshot = Position { index: Index(base), term: Term(1) };
        let mut log = Log::new(HardState::default(), snapshot, Vec::new());
        for (i, &term) in terms.iter().enumerate() {
            log.append(entry(base + 1 + i as u64, term, 8));
        }
        log
    }

    fn meta(index: u64, term: u64) -> SnapshotMeta {
        SnapshotMeta { index: Index(index), term: Term(term), ..SnapshotMeta::default() }
    }

    #[test]
    fn an_unknown_term_is_none_on_both_sides() {
        let log = log(5, &[1, 2]);
        assert_eq!(log.term_at(Index(4)), None);
        assert_eq!(log.term_at(Index(5)), Some(Term(1)));
        assert_eq!(log.term_at(Index(7)), Some(Term(2)));
        assert_eq!(log.term_at(Index(8)), None);
        assert_eq!(log.term_at(Index(u64::MAX)), None);
    }

    #[test]
    fn finds_the_last_entry_of_a_term_at_most() {
        let mut log = log(2, &[1, 3, 3, 5]);
        for evicted in [2, 4, 6] {
            log.evict(Index(evicted), 0);
            assert_eq!(log.base(), Index(evicted));
            let find = |limit, term| log.last_at_most(Index(limit), Term(term)).map(|p| p.index.0);
            assert_eq!(find(9, 9), Some(6));
            assert_eq!(find(9, 4), Some(5));
            assert_eq!(find(4, 4), Some(4));
            assert_eq!(find(9, 2), Some(3));
            assert_eq!(find(2, 9), Some(2));
            assert_eq!(find(1, 9), None);
            assert_eq!(find(9, 0), None);
        }
    }

    #[test]
    fn a_late_write_does_not_vouch_for_what_replaced_its_entries() {
        let mut log = log(0, &[1, 1, 1]);
        let first = log.ask_write(HardState::default(), Time(0)).expect("entries are new");
        log.truncate_from(Index(2));
        log.append(entry(2, 2, 8));
        log.append(entry(3, 2, 8));
        let second = log.ask_write(HardState::default(), Time(0)).expect("entries are new");
        assert_eq!(second.entries[0].index, Index(2));
        log.written(first.seq, Time(0));
        assert_eq!(log.durable_index(), Index(1));
        log.written(second.seq, Time(0));
        assert_eq!(log.durable_index(), Index(3));
        log.check();
    }

    #[test]
    fn a_batch_holds_at_least_one_entry() {
        let log = log(0, &[1, 1, 1]);
        assert_eq!(log.batch(Index(1), 0).len(), 1);
        assert_eq!(log.batch(Index(2), 79).len(), 1);
        assert_eq!(log.batch(Index(2), 80).len(), 2);
        assert_eq!(log.batch(Index(4), 80).len(), 0);
    }

    #[test]
    fn unlimited_batch_holds_the_rest_of_the_log() {
        assert_eq!(log(0, &[1, 1, 1]).batch(Index(2), usize::MAX).len(), 2);
    }

    #[test]
    fn entries_under_the_snapshot_stay_for_who_needs_them_within_the_limit() {
        let mut log = log(0, &[1, 1, 1, 1]);
        log.ask_write(HardState::default(), Time(0));
        log.compact(meta(3, 1));
        log.release(Index(1), 1000);
        assert_eq!(log.base(), Index(1));
        log.release(Index(1), 40);
        assert_eq!(log.base(), Index(2));
        log.release(Index(9), 1000);
        assert_eq!(log.base(), Index(3));
        assert_eq!(log.bytes_above(Index(0)), 40);
        log.ask_write(HardState::default(), Time(0));
        log.check();
    }

    #[test]
    fn terms_stay_known_where_entries_left_memory() {
        let mut log = log(0, &[1, 1, 2, 4, 4, 4]);
        log.ask_write(HardState::default(), Time(0));
        log.evict(Index(5), 80);
        assert_eq!(log.base(), Index(3));
        let terms = |log: &Log| [0, 1, 2, 3, 4, 6, 7].map(|i| log.term_at(Index(i)).map(|t| t.0));
        assert_eq!(terms(&log), [1, 1, 1, 2, 4, 4, 0].map(|term| (term > 0).then_some(term)));
        log.compact(meta(2, 1));
        assert_eq!(terms(&log)[1..4], [None, Some(1), Some(2)]);
        log.ask_write(HardState::default(), Time(0));
        log.check();
        log.evict(Index(6), 0);
        log.truncate_from(Index(7));
        log.append(entry(7, 5, 8));
        assert_eq!(log.term_at(Index(6)), Some(Term(4)));
        log.compact(meta(6, 4));
        log.ask_write(HardState::default(), Time(0));
        log.check();
        assert_eq!(log.term_at(Index(5)), None);
        assert_eq!((log.last_term(), log.last_index()), (Term(5), Index(7)));
    }

    #[test]
    fn a_restore_is_durable_only_with_its_own_write() {
        let mut log = log(0, &[1, 1, 1, 1]);
        let old = log.ask_write(HardState::default(), Time(0)).expect("entries are new");
        log.restore(meta(3, 2), Index(1));
        let new = log.ask_write(HardState::default(), Time(0)).expect("the snapshot is new");
        log.written(old.seq, Time(0));
        assert_eq!(log.durable_index(), Index(1));
        log.written(new.seq, Time(0));
        assert_eq!(log.durable_index(), Index(3));
        log.append(entry(4, 2, 8));
        assert_eq!(log.bytes_above(Index(1)), 40);
        log.ask_write(HardState::default(), Time(0));
        log.check();
    }
}
