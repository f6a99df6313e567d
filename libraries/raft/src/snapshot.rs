//! Snapshots: log compaction, and the replacement of a log that lags too far behind [Raft §7].
//!
//! The host writes, transfers and loads the snapshot files. The core only decides where the log
//! starts. A *repair snapshot* comes from any replica, and replaces damaged entries or a *lost
//! state*, an unreadable snapshot (`repair.rs`).
//!
//! The log has three lower bounds (`log.rs`):
//!
//! | bound | is |
//! |---|---|
//! | `snapshot` | the last entry that the snapshot covers; the log on disk has the later ones |
//! | `base` | the index before the first entry in memory; may be above or below `snapshot` |
//! | `start` | the lower of the two; a follower whose log ends before `start` needs a snapshot |
//!
//! Invariants: a snapshot never lowers the commit index; an older snapshot never replaces a newer
//! one; a log that contains a snapshot's last entry is kept; a snapshot that replaces the log is
//! acknowledged only after the write that records the log's new start is durable. The first three
//! hold for repairs too. A repair snapshot is never acknowledged.
//!
//! A leader defers its own compaction while followers need the entries that it would discard. The
//! log grows during a snapshot transfer, and the follower needs those entries next. If they were
//! already compacted, the follower would be sent one snapshot after another forever.
//! [`Config::max_held_bytes`] limits the deferral: a follower that cannot keep up must not fill the
//! leader's disk. A leader that steps down runs the deferred compaction at once (`election.rs`).
//! After the compaction, a few of the covered entries, the *trailing* ones, may still stay in
//! memory for a follower that lags only a little.
//!
//! [`Config::max_held_bytes`]: crate::Config::max_held_bytes

use alloc::boxed::Box;
use alloc::vec::Vec;
use core::hash::{Hash, Hasher};

use crate::configuration::ConfigurationHistory;
use crate::progress::{Flow, Progress};
use crate::raft::Raft;
use crate::role::{Leader, Role};
use crate::sending::trailing_floor;
use crate::{Effect, Index, ReplicaId, SnapshotMeta, Term, Time};

/// With no limit on held bytes, a leader keeps the log for a follower that is silent for up to this
/// many election timeouts. A host lifts the limit while it brings a follower up to date by a
/// snapshot. A compaction during a short silence of that follower would waste the whole transfer.
const UNLIMITED_HOLD_TIMEOUTS: u64 = 10;

/// A compaction that is deferred because a follower needs the entries that it would discard.
#[derive(Clone)]
pub(crate) struct Held {
    /// The host's newest snapshot.
    pub(crate) meta: SnapshotMeta,
    /// The total bytes appended when the deferral began.
    appended: u64,
}

impl Held {
    /// Hashes the state that determines how long the deferral lasts, given the total bytes
    /// appended. Model checkers tell states apart by this hash (`digest.rs`).
    pub(crate) fn digest<H: Hasher>(&self, now_appended: u64, hasher: &mut H) {
        let Self { meta, appended } = self;
        (meta, now_appended - appended).hash(hasher);
    }
}

impl Raft {
    /// Changes [`crate::Config::max_held_bytes`], for groups that share one budget. A deferred
    /// compaction that exceeds the new limit runs at the next heartbeat. With `usize::MAX`, the
    /// leader also keeps the log for a follower that is silent for up to ten election timeouts.
    pub fn set_max_held_bytes(&mut self, bytes: usize) {
        self.config.max_held_bytes = bytes;
    }

    /// Changes [`crate::Config::max_window_bytes`], for a host whose memory limit changes.
    pub fn set_max_window_bytes(&mut self, bytes: usize) {
        self.config.max_window_bytes = bytes;
        self.shrink_window();
    }

    /// Changes [`crate::Config::max_inflight_bytes`], for a host whose memory limit changes.
    pub fn set_max_inflight_bytes(&mut self, bytes: usize) {
        self.config.max_inflight_bytes = bytes;
    }

    /// The time for which the leader keeps the log for a silent follower, µs.
    pub(crate) fn silence_max(&self) -> u64 {
        let is_unlimited = self.config.max_held_bytes == usize::MAX;
        let timeouts = if is_unlimited { UNLIMITED_HOLD_TIMEOUTS } else { 1 };
        timeouts * self.config.election_timeout
    }

    /// The size of the log in bytes, including the part that a deferred compaction would discard.
    pub fn kept_log_bytes(&self) -> u64 {
        self.log.bytes_above(self.log.snapshot().index)
    }

    /// A counter that grows by the bytes of each entry that a leader appends.
    pub fn appended_bytes(&self) -> u64 {
        self.log.appended_bytes()
    }

    /// Handles a durable snapshot that the host has taken.
    pub(crate) fn on_compact(&mut self, meta: SnapshotMeta) {
        // The snapshot was started before a leader's snapshot arrived, or is reported twice.
        // Without a deferred compaction `held_index` is `None`, which is less than any `Some`.
        // The assertion below compares with the emitted index, since the host may report a snapshot
        // before it reports the entries as applied.
        if meta.index <= self.log.snapshot().index || Some(meta.index) <= self.held_index() {
            return;
        }
        // The host has begun the snapshot before it lost its state, and goes on from the new file.
        if self.lacks_state() {
            assert!(meta.index <= self.commit_index, "a snapshot is of committed entries");
            self.emitted_index = meta.index;
            self.applied_index = meta.index;
            return self.compact(meta);
        }
        assert!(meta.index <= self.emitted_index, "a snapshot is of applied entries");
        let appended = self.log.appended_bytes();
        let Role::Leader(leader) = &mut self.role else { return self.compact(meta) };
        // A newer snapshot does not restart the count, or the deferral could last for ever.
        let appended = leader.held.as_ref().map_or(appended, |held| held.appended);
        leader.held = Some(Held { meta, appended });
        self.compact_if_free();
    }

    /// Runs a deferred compaction once no follower needs the log, or the byte limit is reached.
    pub(crate) fn compact_if_free(&mut self) {
        let Role::Leader(leader) = &self.role else { return };
        let Some(held) = &leader.held else { return };
        let grown = self.log.appended_bytes() - held.appended;
        let waits = grown < self.config.max_held_bytes as u64;
        if waits && self.is_log_needed(leader, held.meta.index) {
            return;
        }
        let Role::Leader(leader) = &mut self.role else { return };
        if let Some(held) = leader.held.take() {
            self.compact(held.meta);
        }
    }

    /// Whether a follower needs more of the log up to `index` than would stay in memory. Such a
    /// follower is catching up, or is receiving a snapshot and needs the entries after it.
    fn is_log_needed(&self, leader: &Leader, index: Index) -> bool {
        // Only a follower that is responsive, or is receiving a snapshot, is worth waiting for.
        let needs = |progress: &&Progress| match progress.flow {
            // No retry is scheduled while the host is sending. The host reports a failure itself.
            Flow::Snapshot { retry_at: Time::NEVER, .. } => true,
            _ => progress.is_active(self.now, self.silence_max()),
        };
        // These followers need the entries above `floor`. Without such a follower, none is needed.
        // The entries up to the log's start are gone already, and no deferral brings them back.
        let floors = leader.progress.iter().filter(needs).map(Progress::floor);
        let Some(floor) = floors.min().map(|floor| floor.max(self.log.start().index)) else {
            return false;
        };
        // The compaction takes the entries up to `index` from the disk. A follower can then get
        // them only as trailing entries, so they must all be in memory (above the base), and within
        // the limit for trailing entries.
        let trailing = self.config.max_trailing_bytes as u64;
        floor < index
            && (floor < self.log.base() || self.log.bytes_between(floor, index) > trailing)
    }

    /// The snapshot index of the deferred compaction, if there is one.
    pub(crate) fn held_index(&self) -> Option<Index> {
        let Role::Leader(leader) = &self.role else { return None };
        leader.held.as_ref().map(|held| held.meta.index)
    }

    /// Drops the deferred compaction if the log already starts at or after its snapshot.
    pub(crate) fn drop_held(&mut self) {
        let start = self.log.snapshot().index;
        if let Role::Leader(leader) = &mut self.role {
            leader.held.take_if(|held| held.meta.index <= start);
        }
    }

    /// Moves the start of the log to `meta`. Trailing entries for followers may stay in memory.
    pub(crate) fn compact(&mut self, meta: SnapshotMeta) {
        // A leader may have received a repair snapshot meanwhile.
        if meta.index <= self.log.snapshot().index {
            return;
        }
        self.configurations.compact(meta.index);
        self.log.compact(meta);
        let snapshot = self.log.snapshot().index;
        let floor = match &self.role {
            Role::Leader(leader) => trailing_floor(leader, snapshot, self.now, self.silence_max()),
            Role::Follower(_) | Role::PreCandidate(_) | Role::Candidate(_) => snapshot,
        };
        self.log.release(floor, self.config.max_trailing_bytes);
    }

    /// Handles a received snapshot that is durable on this replica [Raft Figure 13].
    ///
    /// `term` is the sender's term, whose highest bit marks a repair snapshot. The sender of a
    /// repair snapshot need not lead, so this replica neither follows nor answers that sender.
    pub(crate) fn on_snapshot_received(
        &mut self,
        from: ReplicaId,
        term: Term,
        meta: SnapshotMeta,
        effects: &mut Vec<Effect>,
    ) {
        let readable = meta.configuration.is_well_formed();
        if term.is_of_repair() {
            if readable && from != self.config.id {
                self.on_repair_received(term, &meta, effects);
            }
            return;
        }
        // Every snapshot holds only committed entries, so even that of a deposed leader can repair
        // this replica. The repair may precede the checks of the sender below, because it relies on
        // neither `from` nor `term`: it takes a snapshot only if this log has the snapshot's last
        // entry, or ends before that entry, whose term this replica has reached.
        if readable {
            self.repair_by_snapshot(&meta, effects);
        }
        let is_malformed = meta.term > term || !readable;
        if term < self.hard_state.term || from == self.config.id || is_malformed {
            return;
        }
        if term > self.hard_state.term {
            self.enter_term(term, effects);
        }
        // The leader may have failed during a long transfer. So the snapshot is no sign of a live
        // leader, and does not reset the election timer.
        self.follow(from, effects);
        let index = meta.index;
        let known = self.log.term_at(meta.index);
        // An older snapshot must not take the state back. If the log has the snapshot's last entry,
        // the log stays: its later entries may be acknowledged.
        if index > self.commit_index {
            if known == Some(meta.term) {
                self.commit_to(index, effects);
            } else {
                self.restore(meta, effects);
            }
        }
        // With leader leases, the leader takes every reply as a promise not to vote for another
        // replica for a while (`lease.rs`). The reply acknowledges up to `agreed`, the end of the
        // prefix that is known to match the leader's log.
        self.promise(from);
        if let Role::Follower(follower) = &mut self.role {
            follower.agreed = follower.agreed.max(index);
            follower.ack_owed = true;
        }
        // A log that was kept may be durable up to `index` already. After a `restore` it never is,
        // and the reply leaves when the write is durable (`on_written` in `raft.rs`).
        if self.log.durable_index() >= index {
            self.send_owed_ack(effects);
        }
    }

    /// Replaces the log, the configurations and the host's state with a snapshot.
    ///
    /// The snapshot must be above the commit index, and the log must lack its last entry.
    /// `on_snapshot_received` tests both. `repair_by_snapshot` passes only a snapshot beyond the
    /// end of the log, which implies both.
    pub(crate) fn restore(&mut self, meta: SnapshotMeta, effects: &mut Vec<Effect>) {
        let index = meta.index;
        self.search.state_lost = false;
        // Until the next write is durable, the disk still has the old log, which is known to match
        // the snapshot only up to the commit index. So this call lowers the durable index to at
        // most the commit index, and no reply can acknowledge `index` too early.
        self.log.restore(meta.clone(), self.commit_index);
        self.configurations = ConfigurationHistory::new(index, meta.configuration.clone());
        self.commit_index = index;
        self.emitted_index = index;
        self.applied_index = index;
        self.applied_at = self.now;
        effects.push(Effect::Restore(Box::new(meta)));
    }

    /// Handles the end of a snapshot transfer. `delivered` is the index of the snapshot that the
    /// follower has got, and the leader then probes with the entry after that index. After a
    /// failure (`None`), a later heartbeat asks the host to send a snapshot again.
    pub(crate) fn on_snapshot_sent(
        &mut self,
        to: ReplicaId,
        delivered: Option<Index>,
        effects: &mut Vec<Effect>,
    ) {
        self.on_repair_sent(to);
        let retry = self.now + self.config.heartbeat_interval;
        let Role::Leader(leader) = &mut self.role else { return };
        let Some(progress) = leader.progress_mut(to) else { return };
        // The end of a repair snapshot, or a late report, may find no follower that waits.
        let Flow::Snapshot { retry_at, .. } = &mut progress.flow else { return };
        // The host has chosen the snapshot. Whatever its index, no probe may start beyond the log.
        match delivered {
            Some(index) => progress.probe_from(index.min(self.log.last_index()).next()),
            None => *retry_at = retry,
        }
        self.send_appends(to, effects);
        self.compact_if_free();
    }
}
