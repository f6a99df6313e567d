//! Committed entries that wait on disk for the host, after a start or while the host is slow.
//!
//! Such an entry is *unloaded*: the log keeps its index and term, and an empty payload. So a long
//! log or a slow state machine costs little memory. The core loads unloaded entries in batches as
//! the host applies them, and keeps none of these payloads. Damage turns an unloaded entry into a
//! hole, which peers [repair](crate::repair).
//!
//! `commit.rs` asks this module before it emits committed entries.
//!
//! Invariants: only durable, normal entries are unloaded; entries are emitted in order, and never
//! without their payload; one load is in flight at a time; the host has at most two loaded batches.

use alloc::vec::Vec;

use crate::Time;
use crate::{Effect, Entry, Index, Raft};

/// The flow control of committed entries.
#[derive(Clone, Debug, Hash)]
pub(crate) struct ApplyWindow {
    /// The limit for the entries that the host has not applied, and again for the committed entries
    /// that wait in memory behind those.
    max_bytes: u64,
    /// The first index of the load in flight, and the time of its request.
    pub(crate) loading: Option<(Index, Time)>,
    /// The next load waits until this index is applied: the end of the batch before the last one.
    load_after: Index,
}

impl ApplyWindow {
    pub(crate) const UNLIMITED: Self =
        Self { max_bytes: u64::MAX, loading: None, load_after: Index(0) };
}

impl Raft {
    /// Declares that the normal entries of [`Recovered`](crate::Recovered) with an empty payload
    /// have their payload on disk. The core then asks for them with [`Effect::Load`]. Call this
    /// before the first step.
    pub fn load_payloads_on_demand(&mut self) {
        self.log.find_unloaded();
    }

    /// Declares that the host's state includes the entries up to `applied`, as that of a state
    /// machine on disk may. The core counts them as committed, and emits none of them again. But it
    /// does emit those from the first damaged entry on, which the host must skip. Call this before
    /// the first step.
    ///
    /// Panics unless the recovered log has the entry at `applied`, or begins there.
    pub fn resume_after(&mut self, applied: Index) {
        let is_known = (self.log.snapshot().index..=self.log.last_index()).contains(&applied);
        assert!(is_known, "a state that is resumed is of an entry of the log");
        let intact = self.log.holes().first().map_or(applied, |hole| hole.previous());
        self.commit_index = applied.min(intact);
        self.emitted_index = self.commit_index;
        self.applied_index = self.commit_index;
        self.due = self.next_due();
    }

    /// The last entry that is durable on this replica. A state machine on disk must apply no later
    /// one, or a crash could leave its state ahead of the log.
    pub fn durable_index(&self) -> Index {
        self.log.durable_index()
    }

    /// Stops [`Effect::Apply`] while the host has this many unapplied bytes. As many further bytes
    /// of committed entries stay in memory, and the others wait on disk. There is no limit at
    /// first.
    pub fn set_max_unapplied_bytes(&mut self, bytes: usize) {
        self.backlog.max_bytes = bytes as u64;
    }

    /// Changes [`Config::max_uncommitted_bytes`](crate::Config::max_uncommitted_bytes) and
    /// [`Config::max_undurable_bytes`](crate::Config::max_undurable_bytes).
    pub fn set_max_pending_bytes(&mut self, bytes: usize) {
        self.config.max_uncommitted_bytes = bytes;
        self.config.max_undurable_bytes = bytes;
    }

    /// Whether committed entries wait for the host or for its disk, and not for a repair.
    pub fn has_backlog(&self) -> bool {
        self.emitted_index < self.commit_index
            && !self.lacks_state()
            && self.log.holes().first() != Some(&self.emitted_index.next())
    }

    /// Whether only the disk has the payload of an entry above the snapshot.
    pub fn is_only_on_disk(&self, index: Index) -> bool {
        index > self.log.snapshot().index && self.log.lacks_payload(index)
    }

    /// The bytes of the entries in memory, including those that a snapshot covers.
    pub fn memory_bytes(&self) -> u64 {
        self.log.bytes_above(self.log.unloaded_through())
    }

    /// Whether flow control may hold back committed entries: an entry that is not emitted yet may
    /// be unloaded, or the host has a limit and unapplied entries.
    pub(crate) fn is_apply_limited(&self) -> bool {
        self.log.unloaded_through() > self.emitted_index
            || (self.applied_index < self.emitted_index && self.backlog.max_bytes < u64::MAX)
    }

    /// Returns the index up to which the host gets the committed entries now, at most `last`.
    /// Returns `None` if the host has too many unapplied bytes, or if the next entry is unloaded.
    /// In that case, also asks the host to load the entry once a load is due.
    #[cold]
    pub(crate) fn admit_to_apply(
        &mut self,
        last: Index,
        effects: &mut Vec<Effect>,
    ) -> Option<Index> {
        let from = self.emitted_index.next();
        let max_bytes = self.backlog.max_bytes;
        if self.log.lacks_payload(from) {
            // A lost state lowers `emitted_index`, and the host would never reach `load_after`.
            if self.backlog.loading.is_none()
                && self.applied_index >= self.backlog.load_after.min(self.emitted_index)
            {
                self.backlog.loading = Some((from, self.now));
                effects.push(Effect::Load { from, bytes: self.config.max_message_bytes });
            }
        } else if self.log.bytes_between(self.applied_index, self.emitted_index) <= max_bytes {
            return Some(self.log.loaded_through(from, last));
        }
        None
    }

    /// Passes waiting entries to the host, and unloads those beyond the limit. [`Raft::step`] calls
    /// this after its input, while committed entries wait.
    #[cold]
    pub(crate) fn advance_backlog(&mut self, effects: &mut Vec<Effect>) {
        self.emit_committed(effects);
        // A quorum may have committed entries that this replica's own disk still lacks.
        let last = self.commit_index.min(self.log.durable_index());
        self.log.unload(self.emitted_index, last, self.backlog.max_bytes);
    }

    /// Passes loaded entries to the host, if they are the next committed ones. `from` is the first
    /// index of the load that the host has answered.
    pub(crate) fn apply_loaded(
        &mut self,
        from: Index,
        loaded: &[Entry],
        effects: &mut Vec<Effect>,
    ) {
        // The load may have been for a follower or for a repair.
        if self.backlog.loading.take_if(|(asked, _)| *asked == from).is_none() || self.lacks_state()
        {
            return;
        }
        // The host may read beyond the commit index, and a snapshot or damage may have changed the
        // log during the load.
        let is_next = |(entry, index): &(&Entry, u64)| {
            entry.index.0 == *index
                && entry.index <= self.commit_index
                && self.log.term_at(entry.index) == Some(entry.term)
                && !self.log.holes().contains(&entry.index)
        };
        let next = loaded.iter().zip(self.emitted_index.next().0..).take_while(is_next);
        let entries: Vec<Entry> = next.map(|(entry, _)| entry.clone()).collect();
        if let Some(last) = entries.last() {
            self.backlog.load_after = self.emitted_index;
            self.emit(last.index, entries, effects);
            self.emit_committed(effects);
        }
    }
}
