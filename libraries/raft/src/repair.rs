//! Repair of *holes*: entries whose payload is damaged on disk while their index and term are
//! intact [Protocol-Aware Recovery, FAST'18].
//!
//! The damaged replica asks one member in each heartbeat interval, in turn. `lost_state.rs` uses
//! the same timer for an unreadable snapshot. `backlog.rs` explains unloaded entries, and `log.rs`
//! the base.
//!
//! A replica with holes keeps voting and acknowledges appends by index and term. Each payload can
//! still be fetched from any replica with an intact copy, leader or not. The damaged replica
//! neither applies nor sends entries past a hole. A leader with holes repairs them before it
//! appends its term's no-op.
//!
//! | the replica that is asked | replies with |
//! |---|---|
//! | has the entry intact | the entry, from memory or from disk |
//! | has the entry damaged as well | nothing about that entry |
//! | has compacted the entry into a snapshot | the snapshot |
//! | has another entry there, or none | "missing", if the request is of its own term and that term is durable |
//!
//! A leader discards a damaged entry once so many voters report it missing, in the leader's term,
//! that no quorum can have it in any configuration that may have been in effect. Those voters can
//! no longer get the entry from leaders of older terms, so the entry is not committed. The leader
//! truncates its log there and campaigns again. The new term invalidates every reply that covered
//! the truncated entries, so leaders stay append-only.
//!
//! The reports say nothing about the leader's own term. An entry that is only on disk can become a
//! hole after the leader has read it for a follower, so that follower may report the entry missing
//! and then receive it. The new term does not stop such a follower from committing an
//! [announced](crate::early_commit) entry. So a leader that has appended entries in its term keeps
//! its log, campaigns again, and decides by the reports of the next term.
//!
//! A replica whose configuration may be in a hole cannot campaign. If it would win under the
//! configurations that it knows, it starts an *inquiry*: it enters a new term without requesting
//! votes, only to learn in that term whether it can discard the hole. The configuration in the hole
//! is at most one step away from a known one, so their quorums intersect.
//!
//! Invariants: no entry past a hole is emitted; only an entry with the same index and term fills a
//! hole; a replica whose configuration may be in a hole never leads; a leader discards no entry of
//! its current term.

use alloc::boxed::Box;
use alloc::vec::Vec;
use core::hash::{Hash, Hasher};

use crate::digest::Ages;
use crate::raft::Raft;
use crate::role::Role;
use crate::{
    Body, Configuration, Effect, Entry, EntryKind, Index, Message, ReplicaId, SnapshotMeta, Term,
    Time,
};

/// The flag in the sender's term that marks a repair snapshot. Such a snapshot covers only
/// committed entries, whichever replica sends it. But a leader of an older term may not know of
/// those entries, so the receiver first advances to at least the sender's term.
const REPAIR_FLAG: u64 = 1 << 63;

impl Term {
    /// Whether this term, from [`Effect::SendSnapshot`], marks a repair snapshot. Any replica may
    /// send a repair snapshot, so it does not imply that the sender leads.
    pub fn is_of_repair(self) -> bool {
        self.0 & REPAIR_FLAG != 0
    }

    fn of_repair(self) -> Self {
        Self(self.0 | REPAIR_FLAG)
    }

    fn without_repair_flag(self) -> Self {
        Self(self.0 & !REPAIR_FLAG)
    }
}

/// The maximum number of entries requested in one message.
const FETCHED_ENTRIES_MAX: usize = 64;

/// The state of the search for intact entries and snapshots.
#[derive(Clone, Default)]
pub(crate) struct Search {
    /// The time of the next request.
    at: Time,
    /// The round-robin counter that selects the next member to ask.
    turn: usize,
    /// The loads from disk for damaged replicas: the first index, and the replica that waits.
    serving: Vec<(Index, ReplicaId)>,
    /// The replicas to which a repair snapshot is being sent.
    sending: Vec<ReplicaId>,
    /// Reachable replicas to ask besides the known members. The replica with an intact copy may be
    /// named only in a damaged configuration.
    peers: Vec<ReplicaId>,
    /// A term, and the reports of that term: each is a hole, and a replica whose log lacks that
    /// entry.
    missing: (Term, Vec<(Index, ReplicaId)>),
    /// Whether the state is lost and has not been replaced yet.
    pub(crate) state_lost: bool,
}

impl Search {
    /// Hashes the state that determines repair requests and replies. `holes` is whether any payload
    /// is damaged.
    pub(crate) fn digest<H: Hasher>(&self, ages: Ages, holes: bool, hasher: &mut H) {
        let Self { at, turn, serving, sending, peers, missing, state_lost } = self;
        (serving, sending, holes, state_lost).hash(hasher);
        if holes || *state_lost {
            (ages.until(*at), turn, peers, missing).hash(hasher);
        }
    }
}

impl Raft {
    /// The time of the next repair request.
    pub(crate) fn search_deadline(&self) -> Time {
        if self.is_intact() { Time::NEVER } else { self.search.at }
    }

    /// Whether neither payloads nor the state are lost.
    fn is_intact(&self) -> bool {
        self.log.holes().is_empty() && !self.search.state_lost
    }

    /// The number of log entries whose payload is damaged.
    pub fn damaged(&self) -> usize {
        self.log.holes().len()
    }

    /// Records a reachable replica as a possible source of repairs.
    pub(crate) fn on_peer_found(&mut self, peer: ReplicaId) {
        if !self.is_intact() && !self.search.peers.contains(&peer) {
            self.search.peers.push(peer);
        }
    }

    /// Asks the next member for the damaged entries or the lost state.
    pub(crate) fn search(&mut self, effects: &mut Vec<Effect>) {
        self.search.at = self.now + self.config.heartbeat_interval;
        let mut others = self.configuration().members();
        // The configuration that names the leader may be damaged too.
        others.extend(self.leader());
        others.extend(&self.search.peers);
        others.sort_unstable();
        others.dedup();
        others.retain(|&id| id != self.config.id);
        if others.is_empty() {
            return;
        }
        let to = others[self.search.turn % others.len()];
        self.search.turn += 1;
        self.fetch_state_from(to, effects);
        if !self.log.holes().is_empty() {
            self.fetch_from(to, effects);
        }
    }

    /// Asks `to` for the damaged entries.
    fn fetch_from(&self, to: ReplicaId, effects: &mut Vec<Effect>) {
        let position = |&index: &Index| {
            let term = self.log.term_at(index).expect("a hole is an entry of the log");
            (index, term)
        };
        let places = self.log.holes().iter().take(FETCHED_ENTRIES_MAX).map(position).collect();
        // A crash could undo a newer term. This replica could then lead that term with other
        // entries at these indexes, and take the late reply for a report on them.
        let term = self.log.writes().durable_term();
        let body = Body::FetchEntries { places };
        effects.push(Effect::Send(Message { from: self.config.id, to, term, body }));
    }

    /// Handles a request from a replica that lacks the payloads of these entries. `asked_in` is the
    /// request's term. The table at the head of this file lists the replies.
    pub(crate) fn on_fetch(
        &mut self,
        from: ReplicaId,
        asked_in: Term,
        places: Vec<(Index, Term)>,
        effects: &mut Vec<Effect>,
    ) {
        let mut entries = Vec::new();
        let mut missing = Vec::new();
        let mut room = self.config.max_message_bytes;
        // The last requested index that only the snapshot has, and the first that only the log on
        // disk has. One snapshot and one load serve the whole request.
        let mut covered = None;
        let mut on_disk = None;
        // A leader may keep entries below its snapshot in memory, and serves those like any other.
        // An intact entry beyond `room` is not mentioned, and the requester asks for it again.
        for (index, term) in places.into_iter().take(FETCHED_ENTRIES_MAX) {
            if index <= self.log.snapshot().index && index <= self.log.base() {
                covered = covered.max(Some(index));
            } else if self.log.term_at(index) != Some(term) {
                missing.push(index);
            } else if self.log.lacks_payload(index) {
                on_disk = on_disk.or(Some(index));
            } else if room > 0
                && let Some(entry) = self.log.whole_entry(index)
            {
                room = room.saturating_sub(entry.payload.len());
                entries.push(entry.clone());
            }
        }
        // "Missing" promises that no leader of an older term can give this replica the entry any
        // more. While the current term is not durable, a crash would return the replica to an older
        // term and break that promise.
        if !self.log.writes().holds_term(self.hard_state.term) {
            missing.clear();
        }
        // A report names only indexes. Since an earlier term, the requester may have got other
        // entries there, which it must not discard on this report.
        if asked_in < self.hard_state.term {
            missing.clear();
        }
        self.send(from, Body::FetchedEntries { entries, missing }, effects);
        if let Some(first) = on_disk {
            self.load_for(from, first, effects);
        }
        if let Some(at_least) = covered {
            self.send_repair(from, at_least, effects);
        }
    }

    /// Sends a repair snapshot, unless one is already in flight.
    pub(crate) fn send_repair(
        &mut self,
        to: ReplicaId,
        at_least: Index,
        effects: &mut Vec<Effect>,
    ) {
        if !self.search.sending.contains(&to) {
            self.search.sending.push(to);
            let term = self.hard_state.term.of_repair();
            effects.push(Effect::SendSnapshot { to, at_least, term });
        }
    }

    /// Records that a snapshot transfer succeeded or failed, so another may start.
    pub(crate) fn on_repair_sent(&mut self, to: ReplicaId) {
        self.search.sending.retain(|&id| id != to);
    }

    /// Handles a repair snapshot from a replica in `term`.
    pub(crate) fn on_repair_received(
        &mut self,
        term: Term,
        meta: &SnapshotMeta,
        effects: &mut Vec<Effect>,
    ) {
        let term = term.without_repair_flag();
        // No correct replica has a snapshot of a later term than its own.
        if meta.term > term {
            return;
        }
        if term > self.hard_state.term {
            self.enter_term(term, effects);
        }
        let before = self.commit_index;
        self.repair_by_snapshot(meta, effects);
        // A follower that commits early can have a snapshot beyond its leader's commit index.
        if self.is_leader() && self.commit_index > before && self.has_commit_of_term() {
            self.resume_after_commit(before, effects);
        }
    }

    /// Restores a snapshot in place of the damaged entries or the lost state that it covers. The
    /// entries after the snapshot stay, since they may have been acknowledged. A snapshot beyond
    /// the end of the log replaces the entire log, whichever replica sent it.
    ///
    /// Does nothing if this replica has no damage that the snapshot mends. In each other case the
    /// snapshot is newer than the log's own: a hole always lies above that one.
    pub(crate) fn repair_by_snapshot(&mut self, meta: &SnapshotMeta, effects: &mut Vec<Effect>) {
        let index = meta.index;
        if self.is_beyond_what_lacks(meta) {
            return self.restore(meta.clone(), effects);
        }
        let fills = self.log.holes().first().is_some_and(|&hole| hole <= index);
        let replaces = self.search.state_lost && index > self.log.snapshot().index;
        // The later entries can stay only if they follow the snapshot's last entry.
        if !(fills || replaces) || self.log.term_at(index) != Some(meta.term) {
            return;
        }
        self.search.state_lost = false;
        self.log.compact(meta.clone());
        self.drop_held();
        self.log.release(index, 0);
        self.configurations.begin_at(index, meta.configuration.clone());
        self.commit_index = self.commit_index.max(index);
        self.emitted_index = index;
        self.applied_index = index;
        self.applied_at = self.now;
        effects.push(Effect::Restore(Box::new(meta.clone())));
        self.emit_committed(effects);
        // A leader's no-op may have waited for the last hole.
        self.open_term(effects);
    }

    /// Asks the host to read the entries at `from` for the damaged replica `to`. A newer request of
    /// that replica replaces its earlier one.
    fn load_for(&mut self, to: ReplicaId, from: Index, effects: &mut Vec<Effect>) {
        self.search.serving.retain(|(_, waiting)| *waiting != to);
        self.search.serving.push((from, to));
        effects.push(Effect::Load { from, bytes: self.config.max_message_bytes });
    }

    /// Sends entries loaded from disk to the replicas that requested them for repair.
    pub(crate) fn serve_loaded(
        &mut self,
        from: Index,
        entries: &[Entry],
        effects: &mut Vec<Effect>,
    ) {
        let mut serving = core::mem::take(&mut self.search.serving);
        serving.retain(|(index, to)| {
            if *index == from && !entries.is_empty() {
                let entries = entries.to_vec();
                let missing = Vec::new();
                self.send(*to, Body::FetchedEntries { entries, missing }, effects);
            }
            *index != from
        });
        self.search.serving = serving;
    }

    /// Handles the reply of `from` to a repair request. The reply must be of the current term,
    /// since its reports of missing entries count for that term.
    pub(crate) fn on_fetched(
        &mut self,
        from: ReplicaId,
        entries: Vec<Entry>,
        missing: Vec<Index>,
        effects: &mut Vec<Effect>,
    ) {
        let holes_before = self.log.holes().len();
        let must_write = true;
        self.fill(entries, must_write, effects);
        let holes_left = self.log.holes().len();
        // A replica that had some entries may have more that did not fit into one reply.
        if holes_left > 0 && holes_left < holes_before {
            self.fetch_from(from, effects);
        }
        // Only a leader or an inquiry may discard an entry. A replica that has lost its disk may
        // report an entry missing that it had acknowledged.
        match &self.role {
            Role::Leader(leader) if !leader.dead.contains(&from) => {}
            Role::Candidate(candidate) if candidate.inquires => {}
            _ => return,
        }
        let (term, known) = &mut self.search.missing;
        // A replica that lacked an entry in an earlier term may have received it since.
        if *term != self.hard_state.term {
            (*term, *known) = (self.hard_state.term, Vec::new());
        }
        for index in missing {
            if self.log.holes().contains(&index) && !known.contains(&(index, from)) {
                known.push((index, from));
            }
        }
        if let Some(&hole) =
            self.log.holes().iter().find(|&&hole| self.is_missing_from_quorum(hole))
        {
            self.on_missing_from_quorum(hole, effects);
        }
    }

    /// Decides about a hole that no leader of an earlier term can have committed.
    fn on_missing_from_quorum(&mut self, hole: Index, effects: &mut Vec<Effect>) {
        // An unloaded entry can become a hole while this replica leads. The leader may have sent
        // and committed that entry before the damage, so the reports may be outdated.
        if hole <= self.commit_index.min(self.log.unloaded_through()) {
            return;
        }
        // This leader has appended entries in its term. A follower may still receive those, and
        // commit them by itself (`early_commit.rs`), so they must stay. In the next term the hole
        // keeps this replica from appending, so the reports of that term are final.
        if self.log.last_term() == self.hard_state.term {
            return self.campaign_again(effects);
        }
        self.discard_from(hole, effects);
    }

    /// Accepts payloads that the host could read after all, or obtained by other means. The host
    /// has them on disk already, so they need no write.
    pub(crate) fn on_repaired(&mut self, entries: Vec<Entry>, effects: &mut Vec<Effect>) {
        let must_write = false;
        self.fill(entries, must_write, effects);
    }

    /// Handles disk damage in a running replica: rewrites the entries that are still in memory.
    /// Unloaded entries become holes, unless they were emitted. This replica does not need an
    /// emitted entry again, and a follower that lacks the entry gets a snapshot (`sending.rs`).
    pub(crate) fn on_damaged(&mut self, indexes: &[Index], effects: &mut Vec<Effect>) {
        for &index in indexes.iter().filter(|index| **index > self.emitted_index) {
            self.log.lose(index);
        }
        let whole = |&index: &Index| self.log.whole_entry(index).cloned();
        let entries: Vec<Entry> = indexes.iter().filter_map(whole).collect();
        if !entries.is_empty() {
            effects.push(Effect::Repair { entries });
        }
    }

    /// Fills holes with intact entries of the same index and term. If `must_write` is set, also
    /// asks the host to write them.
    pub(crate) fn fill(
        &mut self,
        entries: Vec<Entry>,
        must_write: bool,
        effects: &mut Vec<Effect>,
    ) {
        let mut filled = Vec::new();
        for entry in entries {
            let readable = entry.kind != EntryKind::Configuration
                || Configuration::decode(entry.payload.bytes()).is_some();
            // Only a payload that fills a hole counts, so a repeated reply changes nothing.
            if readable && self.log.fill(&entry) {
                self.configurations.repaired(&entry);
                filled.push(entry);
            }
        }
        if filled.is_empty() {
            return;
        }
        if must_write {
            effects.push(Effect::Repair { entries: filled });
        }
        self.emit_committed(effects);
        // The no-op and the followers may have waited for these entries.
        if self.is_leader() {
            self.open_term(effects);
            self.broadcast_appends(effects);
        }
    }

    /// Whether the current configuration may be in a hole.
    pub(crate) fn is_configuration_unknown(&self) -> bool {
        let is_configuration = |&index: &Index| {
            self.log.entry(index).is_some_and(|entry| entry.kind == EntryKind::Configuration)
        };
        self.log.holes().iter().any(is_configuration)
    }

    /// Enters a new term only to learn which holes can be discarded.
    pub(crate) fn inquire(&mut self, effects: &mut Vec<Effect>) {
        self.become_candidate(false, effects);
        if let Role::Candidate(candidate) = &mut self.role {
            candidate.inquires = true;
        }
    }

    /// Whether so many voters lack `hole` that it cannot be committed under any configuration from
    /// that index on.
    fn is_missing_from_quorum(&self, hole: Index) -> bool {
        let (term, known) = &self.search.missing;
        let lacks = |id: &ReplicaId| known.contains(&(hole, *id));
        let blocked = |voters: &[ReplicaId]| {
            // A quorum is more than half, so none remains if half, rounded up, lack the entry.
            voters.iter().filter(|id| lacks(id)).count() >= voters.len().div_ceil(2)
        };
        // An entry committed under a joint configuration is on a quorum of both halves, and the
        // next configuration is the new half alone. Without a quorum of the new half, the entry is
        // committed under neither.
        let mut configurations = self.configurations.since(hole);
        *term == self.hard_state.term && configurations.all(|known| blocked(&known.voters))
    }

    /// Truncates the log at a hole that cannot be committed, and campaigns again.
    fn discard_from(&mut self, hole: Index, effects: &mut Vec<Effect>) {
        assert!(hole > self.commit_index, "no committed entry is discarded");
        self.log.truncate_from(hole);
        self.configurations.truncate_from(hole);
        self.campaign_again(effects);
    }

    /// Ends this replica's leadership or inquiry, and starts an election.
    fn campaign_again(&mut self, effects: &mut Vec<Effect>) {
        let led = self.is_leader();
        self.become_follower(None, effects);
        if led {
            // This replica was the leader until now, so it skips the pre-vote and overrides
            // stickiness. Unlike `campaign`, this path needs no inquiry: a leader knew its
            // configuration when it won, and only normal entries become holes at run time.
            self.become_candidate(true, effects);
        } else {
            self.become_pre_candidate(effects);
        }
    }
}
