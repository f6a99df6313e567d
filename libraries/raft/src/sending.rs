//! The leader's messages to each follower: appends within the window, heartbeats, and the loads and
//! snapshots needed when the log in memory does not suffice [Raft §5.3, §7].
//!
//! Invariants: no entry past a hole is sent; an append is sent only if the term of its previous
//! entry is known; one load at a time starts at an index, however many followers need that entry;
//! while a follower waits for a snapshot, the leader asks its host again only after a failure.
//!
//! `progress.rs` has each follower's state and flow control window. The log may lack an entry's
//! payload for three reasons. An entry that is only on disk is *loaded*: the leader asks its host
//! to read it. A compacted entry needs a snapshot. A hole must be repaired first (`repair.rs`). A
//! deferred follower gets its entries in batches (`deferred_replication.rs`).

use alloc::vec::Vec;

use crate::deferred_replication::DeferredFollowers;
use crate::log::{Log, Position, entry_bytes};
use crate::progress::{Flow, Progress};
use crate::raft::Raft;
use crate::role::{Leader, Role};
use crate::{Body, Config, Configuration, Effect, Entry, Index, Message, ReplicaId, Term, Time};

impl Raft {
    /// Sends `to` the entries that it lacks, within its window.
    pub(crate) fn send_appends(&mut self, to: ReplicaId, effects: &mut Vec<Effect>) {
        let last = self.log.last_index();
        // Most replies find nothing left to send. This shortcut spares them the choice of the
        // deferred followers.
        if let Role::Leader(leader) = &mut self.role
            && leader.progress_mut(to).is_some_and(|progress| progress.settle_if_told(last))
        {
            return;
        }
        let Some((sender, leader)) = self.sender() else { return };
        let Leader { progress, loads, .. } = leader;
        if let Some(progress) = progress.iter_mut().find(|known| known.id == to) {
            sender.send_appends(progress, loads, effects);
        }
    }

    /// Sends a follower its deferred entries and the commit index now. A leader's host calls this
    /// when reads at that follower wait for the commit index.
    pub fn update_follower(&mut self, to: ReplicaId, effects: &mut Vec<Effect>) {
        let Some((sender, leader)) = self.sender() else { return };
        let Leader { progress, loads, .. } = leader;
        let Some(progress) = progress.iter_mut().find(|known| known.id == to) else { return };
        let sent = effects.len();
        sender.send_appends_now(progress, loads, effects);
        // No append was sent, so a heartbeat must carry the commit index.
        if effects.len() == sent {
            sender.send_heartbeat(progress, effects);
        }
        self.due = self.next_due();
    }

    /// Sends every follower the entries that it lacks.
    pub(crate) fn broadcast_appends(&mut self, effects: &mut Vec<Effect>) {
        let Some((sender, leader)) = self.sender() else { return };
        for progress in &mut leader.progress {
            sender.send_appends(progress, &mut leader.loads, effects);
        }
    }

    /// Handles entries that the host loaded from disk. `entries` is empty if the disk no longer has
    /// them.
    pub(crate) fn on_loaded(
        &mut self,
        from: Index,
        mut entries: Vec<Entry>,
        effects: &mut Vec<Effect>,
    ) {
        // A load does not name its purpose. The entries may be for a damaged replica, for this
        // replica's state machine, or for a follower.
        self.serve_loaded(from, &entries, effects);
        self.apply_loaded(from, &entries, effects);
        let Some((sender, leader)) = self.sender() else { return };
        leader.loads.retain(|&asked| asked != from);
        // The loaded entries may have been replaced meanwhile. Index and term identify an entry.
        let expected = (from.0..).map(Index);
        let fitting = entries.iter().zip(expected).take_while(|(entry, index)| {
            entry.index == *index && sender.log.term_at(*index) == Some(entry.term)
        });
        let fitting = fitting.count();
        entries.truncate(fitting);
        let prev_index = from.previous();
        let prev_term = sender.log.term_at(prev_index);
        for progress in leader.progress.iter_mut().filter(|known| known.next == from) {
            match prev_term {
                Some(term) if !entries.is_empty() => {
                    let prev = Position { index: prev_index, term };
                    sender.send_loaded(progress, prev, &entries, effects);
                }
                // The disk has lost the entries, or the log has changed during the load.
                _ => sender.send_unloadable(progress, from, effects),
            }
        }
        self.broadcast_appends(effects);
    }

    /// Sends every voter a heartbeat with the newest read round. Learners can't confirm a leader.
    pub(crate) fn broadcast_round(&mut self, effects: &mut Vec<Effect>) {
        let Some((sender, leader)) = self.sender() else { return };
        for progress in &leader.progress {
            if sender.configuration.is_voter(progress.id) {
                sender.send_heartbeat(progress, effects);
            }
        }
    }

    /// Borrows the state needed for sending, separately from the leader's progress. Returns `None`
    /// if this replica does not lead.
    pub(crate) fn sender(&mut self) -> Option<(Sender<'_>, &mut Leader)> {
        let held = self.held_index().unwrap_or_default();
        let Role::Leader(leader) = &self.role else { return None };
        let deferred = self.deferred_followers(leader);
        let Role::Leader(leader) = &mut self.role else { return None };
        let sender = Sender {
            config: &self.config,
            configuration: self.configurations.current(),
            log: &self.log,
            term: self.hard_state.term,
            commit: self.commit_index,
            round: leader.reads.round(),
            newest_snapshot: self.log.snapshot().index.max(held),
            deferred,
            now: self.now,
        };
        Some((sender, leader))
    }
}

/// The index up to which no follower needs the entries that the snapshot covers; at most
/// `snapshot`. A follower that has been silent for `silence_max` µs does not count, unless it waits
/// for a snapshot: that follower needs the entries after its snapshot next.
pub(crate) fn trailing_floor(
    leader: &Leader,
    snapshot: Index,
    now: Time,
    silence_max: u64,
) -> Index {
    let needs = |progress: &&Progress| {
        matches!(progress.flow, Flow::Snapshot { .. }) || progress.is_active(now, silence_max)
    };
    let floors = leader.progress.iter().filter(needs).map(Progress::floor);
    floors.fold(snapshot, Index::min)
}

/// The leader's state that goes into a message to any follower.
pub(crate) struct Sender<'a> {
    config: &'a Config,
    configuration: &'a Configuration,
    log: &'a Log,
    term: Term,
    commit: Index,
    /// The newest read round ([`crate::read`]).
    round: u64,
    /// A lower bound on the index of the snapshot that the host would send.
    newest_snapshot: Index,
    /// The choice of the deferred followers.
    deferred: DeferredFollowers,
    now: Time,
}

impl Sender<'_> {
    /// The current configuration.
    pub(crate) fn configuration(&self) -> &Configuration {
        self.configuration
    }

    /// Sends entries until none is left or the window is full. For a deferred follower, only notes
    /// when the entries are due. `loads` has the first index of each load that is in flight.
    pub(crate) fn send_appends(
        &self,
        progress: &mut Progress,
        loads: &mut Vec<Index>,
        effects: &mut Vec<Effect>,
    ) {
        // A member being removed must receive its removal before the leader stops tracking it.
        let stays = self.configuration.is_member(progress.id);
        let lacks = progress.next <= self.log.last_index();
        if lacks && stays && self.deferred.holds_back(progress) {
            progress.owed_at.get_or_insert(self.deferred.next_turn());
        } else {
            self.send_appends_now(progress, loads, effects);
        }
    }

    /// Sends entries until none is left or the window is full, even to a deferred follower.
    pub(crate) fn send_appends_now(
        &self,
        progress: &mut Progress,
        loads: &mut Vec<Index>,
        effects: &mut Vec<Effect>,
    ) {
        progress.owed_at = None;
        let last = self.log.last_index();
        // After each early return the follower lags, and so is not deferred.
        progress.had_all = false;
        while progress.next <= last {
            if matches!(progress.flow, Flow::Snapshot { .. }) {
                return;
            }
            // Check this before the window: appends in flight cannot fill a gap that was compacted
            // away.
            let prev_index = progress.next.previous();
            let Some(prev_term) = self.log.term_at(prev_index) else {
                return self.ask_for_snapshot(progress, self.log.start().index, effects);
            };
            let messages_max = self.config.max_inflight_messages;
            let bytes_max = self.config.max_inflight_bytes;
            if !progress.has_room(messages_max, bytes_max) {
                return;
            }
            if self.log.lacks_payload(progress.next) {
                return self.ask_to_load(progress.next, loads, effects);
            }
            let prev = Position { index: prev_index, term: prev_term };
            let entries = self.log.batch(progress.next, self.config.max_message_bytes);
            if entries.is_empty() {
                // The next entry is a hole. The follower may have an intact copy.
                break;
            }
            self.send_entries(progress, prev, entries, effects);
        }
        progress.had_all = progress.next > last;
        // Even an empty probe is useful: it may find that the logs match.
        if matches!(progress.flow, Flow::Probe { paused: false }) {
            self.send_heartbeat(progress, effects);
            // This pauses the probe until the reply. The probe has no bytes.
            progress.on_sent(progress.next.previous(), 0, self.now);
        }
    }

    /// Sends one append, and charges it to the follower's window.
    fn send_entries(
        &self,
        progress: &mut Progress,
        prev: Position,
        entries: Vec<Entry>,
        effects: &mut Vec<Effect>,
    ) {
        let sent = Index(prev.index.0 + entries.len() as u64);
        let bytes = entries.iter().map(|entry| entry_bytes(entry.payload.len())).sum();
        self.send(progress.id, prev, entries, effects);
        progress.on_sent(sent, bytes, self.now);
    }

    /// Sends loaded entries if the follower's window still has room. Otherwise a later send loads
    /// them again.
    fn send_loaded(
        &self,
        progress: &mut Progress,
        prev: Position,
        entries: &[Entry],
        effects: &mut Vec<Effect>,
    ) {
        if progress.has_room(self.config.max_inflight_messages, self.config.max_inflight_bytes) {
            self.send_entries(progress, prev, entries.to_vec(), effects);
        }
    }

    /// Falls back to a snapshot, because the disk no longer has the entries that this follower
    /// needs.
    fn send_unloadable(&self, progress: &mut Progress, from: Index, effects: &mut Vec<Effect>) {
        // A snapshot can replace only applied entries. An unloaded entry above the base is loaded
        // again, or becomes a hole once the host reports the damage.
        if from <= self.log.base() && !matches!(progress.flow, Flow::Snapshot { .. }) {
            self.ask_for_snapshot(progress, from, effects);
        }
    }

    /// Asks the host for entries that left memory, once however many followers need them.
    fn ask_to_load(&self, from: Index, loads: &mut Vec<Index>, effects: &mut Vec<Effect>) {
        if !loads.contains(&from) {
            loads.push(from);
            effects.push(Effect::Load { from, bytes: self.config.max_message_bytes });
        }
    }

    /// Sends a heartbeat. If the log no longer has the follower's previous entry, the heartbeat
    /// names the empty prefix, which all logs share.
    pub(crate) fn send_heartbeat(&self, progress: &Progress, effects: &mut Vec<Effect>) {
        let index = progress.next.previous();
        let known = match progress.flow {
            Flow::Snapshot { .. } => None,
            Flow::Probe { .. } | Flow::Replicate { .. } => self.log.term_at(index),
        };
        let prev = match known {
            Some(term) => Position { index, term },
            None => Position { index: Index(0), term: Term(0) },
        };
        self.send(progress.id, prev, Vec::new(), effects);
    }

    /// Asks the host once to send a snapshot, if the follower is responsive.
    fn ask_for_snapshot(
        &self,
        progress: &mut Progress,
        at_least: Index,
        effects: &mut Vec<Effect>,
    ) {
        // A snapshot is costly, and the leader keeps its log during the transfer.
        if !progress.is_active(self.now, self.config.election_timeout) {
            return;
        }
        let pending = self.newest_snapshot;
        progress.flow = Flow::Snapshot { pending, at_least, retry_at: Time::NEVER };
        effects.push(Effect::SendSnapshot { to: progress.id, at_least, term: self.term });
    }

    /// Asks the host again for a snapshot whose transfer has failed, once the retry is due.
    pub(crate) fn retry_snapshot(&self, progress: &mut Progress, effects: &mut Vec<Effect>) {
        match progress.flow {
            Flow::Snapshot { retry_at, at_least, .. } if self.now >= retry_at => {
                // The log may have been compacted further since the first attempt.
                let at_least = at_least.max(self.log.start().index);
                self.ask_for_snapshot(progress, at_least, effects);
            }
            _ => {}
        }
    }

    fn send(&self, to: ReplicaId, prev: Position, entries: Vec<Entry>, effects: &mut Vec<Effect>) {
        let body = Body::AppendEntries {
            prev_index: prev.index,
            prev_term: prev.term,
            commit: self.commit,
            round: self.round,
            entries,
        };
        let from = self.config.id;
        effects.push(Effect::Send(Message { from, to, term: self.term, body }));
    }
}
