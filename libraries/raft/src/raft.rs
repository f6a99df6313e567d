//! The replica's state, and the dispatch of inputs to their handlers.
//!
//! A *step* handles one input, and the host carries out the step's effects. Handlers change only
//! memory. [`Raft::end_step`] then asks the host for one write with all changes of the step, and
//! checks the invariants. A message that depends on a write waits for [`Input::Written`]. The
//! handlers are methods of [`Raft`] in the other files, one for each topic; `lib.rs` has the map
//! and the host's contract.
//!
//! Invariants:
//! - The time, the term and the commit index never decrease.
//! - A replica enters a message's later term before it handles the message. The exceptions are
//!   pre-vote requests and grants, and vote requests that would disrupt a live leader.
//! - A vote or an acknowledgement counts only in its own term.
//! - `applied_index ≤ emitted_index ≤ commit_index`: the core emits committed entries to the host,
//!   and the host reports them as applied.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use crate::backlog::ApplyWindow;
use crate::config::Random;
use crate::configuration::ConfigurationHistory;
use crate::lease::{self, Promise};
use crate::log::{Log, Position};
use crate::read_lease::OwnLease;
use crate::repair::Search;
use crate::role::{Follower, Role};
use crate::signal::Signal;
use crate::{
    AppendOutcome, Body, Config, Configuration, Effect, HardState, Index, Input, Message, Note,
    Recovered, Refusal, ReplicaId, RequestId, RoleName, SnapshotMeta, Term, Time, WriteSeq,
};

/// One replica of one group. Cloning is meant for model checkers that explore its possible futures.
#[derive(Clone)]
pub struct Raft {
    pub(crate) config: Config,
    pub(crate) random: Random,
    /// The latest time seen.
    pub(crate) now: Time,
    /// The current term and vote, which may not be durable yet.
    pub(crate) hard_state: HardState,
    pub(crate) log: Log,
    pub(crate) configurations: ConfigurationHistory,
    pub(crate) role: Role,
    pub(crate) commit_index: Index,
    /// The last index emitted to the host in an `Apply` or `Restore`.
    pub(crate) emitted_index: Index,
    /// The last index that the host reported as applied.
    pub(crate) applied_index: Index,
    /// The last time that the applied index advanced or nothing was left to apply.
    pub(crate) applied_at: Time,
    /// The further time for which a long message stands for heartbeats.
    pub(crate) grace_micros: u64,
    /// The time of the next campaign. Unused while this replica leads.
    pub(crate) election_deadline: Time,
    /// This voter's lease promise to a leader.
    pub(crate) promise: Promise,
    /// This replica's read lease ([`crate::read_lease`]).
    pub(crate) own_lease: OwnLease,
    /// The signals that the host has not taken yet.
    pub(crate) signals: Vec<Signal>,
    /// The most read rounds that may wait for a quorum at the same time ([`crate::read`]).
    pub(crate) open_rounds_max: usize,
    /// The search for intact copies of damaged entries or of a lost snapshot ([`crate::repair`]).
    pub(crate) search: Search,
    /// Distinguishes this run's ReadIndex requests from those sent before a restart.
    pub(crate) read_nonce: u64,
    /// The number of the last ReadIndex request.
    pub(crate) read_number: u64,
    /// The term and leader reported in the last `LeaderChanged`.
    pub(crate) noted_leader: (Term, Option<ReplicaId>),
    /// The flow control of committed entries on their way to the host ([`crate::backlog`]).
    pub(crate) backlog: ApplyWindow,
    /// The learners that a membership change may promote; `None` for all.
    pub(crate) promotable: Option<Vec<ReplicaId>>,
    /// The wake-up deadline, as of the end of the last step.
    pub(crate) due: Time,
}

impl Raft {
    /// Creates a follower from the state recovered from disk. The host must have restored the
    /// snapshot, unless its index is 0. The host then calls [`Raft::step`] with [`Input::Wake`] at
    /// [`Raft::deadline`].
    ///
    /// Panics if `config` is invalid, or if the recovered state breaks Raft's invariants: a gap in
    /// the log, decreasing terms, an undecodable configuration, or an entry whose term is above the
    /// recovered term.
    pub fn new(config: Config, recovered: Recovered, now: Time) -> Self {
        config.validate();
        let Recovered { hard_state, snapshot, entries, damaged } = recovered;
        let damaged: BTreeSet<Index> = damaged.into_iter().collect();
        let mut configurations = ConfigurationHistory::new(snapshot.index, snapshot.configuration);
        // A damaged configuration can't be decoded. The history gets that one at its repair.
        for entry in entries.iter().filter(|entry| !damaged.contains(&entry.index)) {
            configurations.appended(entry);
        }
        let start = Position { index: snapshot.index, term: snapshot.term };
        let mut log = Log::new(hard_state, start, entries);
        log.set_holes(damaged);
        assert!(log.last_term() <= hard_state.term, "no entry is of a later term than the replica");
        let mut random = Random::new(config.seed, config.id);
        let read_nonce = random.0.draw();
        let election_deadline = random.election_deadline(now, config.election_timeout);
        let mut raft = Self {
            config,
            random,
            now,
            hard_state,
            log,
            configurations,
            role: Role::Follower(Follower::default()),
            commit_index: snapshot.index,
            emitted_index: snapshot.index,
            applied_index: snapshot.index,
            applied_at: now,
            grace_micros: 0,
            election_deadline,
            promise: Promise::default(),
            own_lease: OwnLease::default(),
            signals: Vec::new(),
            open_rounds_max: 1,
            search: Search::default(),
            read_nonce,
            read_number: 0,
            noted_leader: (hard_state.term, None),
            promotable: None,
            backlog: ApplyWindow::UNLIMITED,
            due: Time(0),
        };
        // A sole voter has no rival to wait for, and a new group has no leader to disrupt.
        let founding = raft.config.campaign_at_start && hard_state.term == Term(0);
        if founding || raft.is_sole_voter() {
            raft.election_deadline = now;
        }
        // The promise of a leader lease (no vote for another replica) is not on disk. So the
        // replica assumes the longest promise that it can have made. A damaged configuration may
        // hide any duration up to an election timeout.
        let mut lease = lease::longest(raft.configurations.since(snapshot.index));
        if raft.is_configuration_unknown() {
            lease = lease.max(raft.config.election_timeout);
        }
        raft.promise = Promise::after_restart(now, lease);
        raft.due = raft.next_due();
        raft
    }

    /// Processes one input at time `now` and appends the resulting effects to `effects`.
    ///
    /// Panics if an invariant of Raft or the host's contract is broken (crate documentation).
    pub fn step(&mut self, now: Time, input: Input, effects: &mut Vec<Effect>) {
        self.now = self.now.max(now);
        // A leader's deadline is costly to compute, and applied entries don't move it. With
        // coalesced heartbeats, the end of any step may move it (`hasten_heartbeat`).
        let keeps_deadline = matches!(input, Input::Applied(_))
            && self.now < self.due
            && !self.config.shares_heartbeats;
        // `advance_backlog` would repeat a failed load at once, in a busy loop. A later step
        // repeats that load instead.
        let is_load = matches!(input, Input::Loaded { .. });
        match input {
            Input::Wake => self.on_wake(effects),
            Input::Message(message) => self.on_message(message, effects),
            Input::Propose { id, payload } => self.on_propose(id, payload, effects),
            Input::ProposeBatch { proposals } => self.on_propose_batch(proposals, effects),
            Input::Read { id } => self.on_read(id, effects),
            Input::Written(seq) => self.on_written(seq, effects),
            Input::Applied(index) => self.on_applied(index),
            Input::Compact { meta } => self.on_compact(*meta),
            Input::SnapshotReceived { from, term, meta } => {
                self.on_snapshot_received(from, term, *meta, effects);
            }
            Input::SnapshotSent { to, delivered } => {
                self.on_snapshot_sent(to, delivered, effects);
            }
            Input::ChangeMembership { id, voters, learners } => {
                self.on_change_membership(id, voters, learners, effects);
            }
            Input::TransferLeadership { id, to } => self.on_transfer_leadership(id, to, effects),
            Input::ReplaceReplica { id, dead, by } => {
                self.on_replace_replica(id, dead, by, effects);
            }
            Input::Damaged { indexes } => self.on_damaged(&indexes, effects),
            Input::Repaired { entries } => self.on_repaired(entries, effects),
            Input::StateLost => self.on_state_lost(effects),
            Input::StateFound => self.on_state_found(effects),
            Input::SetLease { id, lease } => self.on_set_lease(id, lease, effects),
            Input::Claim { from, term, commit } => self.on_claim(from, term, commit, effects),
            Input::ClaimRefused { peer } => self.on_claim_refused(peer, effects),
            Input::Contact { peer, at } => self.on_contact(peer, at.min(self.now)),
            Input::Arriving(peer) => self.on_arriving(peer, effects),
            Input::Loaded { from, entries } => self.on_loaded(from, entries, effects),
            Input::PeerAlive(peer) => self.on_peer_alive(peer, effects),
            Input::PeerGone(peer) => self.on_peer_gone(peer),
        }
        if self.emitted_index < self.commit_index && !is_load {
            self.advance_backlog(effects);
        }
        self.end_step(effects);
        if !keeps_deadline {
            self.due = self.next_due();
        }
    }

    /// Ends a step or the handling of a signal: asks for the write of all its changes, reports a
    /// new leader, and checks the cheap invariants.
    #[inline]
    pub(crate) fn end_step(&mut self, effects: &mut Vec<Effect>) {
        self.hasten_heartbeat();
        if let Some(write) = self.log.ask_write(self.hard_state, self.now) {
            effects.push(Effect::Write(write));
        }
        self.note_leader(effects);
        self.check_order();
    }

    /// Runs the timers that are due: repair requests, and then heartbeats and deferred entries at a
    /// leader, or else the election timeout.
    fn on_wake(&mut self, effects: &mut Vec<Effect>) {
        if self.now >= self.search_deadline() {
            self.search(effects);
        }
        if self.now < self.role_deadline() {
            return;
        }
        match &self.role {
            Role::Leader(leader) => {
                if self.now >= leader.heartbeat_deadline {
                    self.on_heartbeat_due(effects);
                }
                self.send_to_deferred(effects);
            }
            Role::Follower(_) | Role::PreCandidate(_) | Role::Candidate(_) => {
                self.on_election_timeout(effects);
            }
        }
    }

    /// Dispatches a message by its term. This function and [`Raft::on_stale`] handle every message
    /// of another term, so [`Raft::on_current`] sees only messages of the current term.
    fn on_message(&mut self, message: Message, effects: &mut Vec<Effect>) {
        let Message { from, to, term, body } = message;
        if to != self.config.id || from == self.config.id {
            return;
        }
        match &body {
            // A pre-vote is about a term that has not begun, so a request or grant never raises the
            // term.
            Body::RequestPreVote { last_index, last_term } => {
                let last = Position { index: *last_index, term: *last_term };
                return self.on_request_pre_vote(from, term, last, effects);
            }
            Body::PreVoteReply { granted: true } => {
                return self.on_pre_vote_granted(from, term, effects);
            }
            // A candidate that would disrupt a live leader changes neither term nor timer
            // [Raft §6, Thesis §4.2.3]. The candidate would ignore a reply in the lower term.
            Body::RequestVote { transfer: false, .. } if self.is_bound_against(from) => return,
            _ => {}
        }
        if term < self.hard_state.term {
            return self.on_stale(from, term, body, effects);
        }
        if term > self.hard_state.term {
            self.enter_term(term, effects);
        }
        self.on_current(from, body, effects);
    }

    /// Dispatches a message of the current term by role.
    fn on_current(&mut self, from: ReplicaId, body: Body, effects: &mut Vec<Effect>) {
        use RoleName::{Candidate, Follower, Leader, PreCandidate};
        match (self.role.name(), body) {
            (_, Body::RequestVote { last_index, last_term, .. }) => {
                let last = Position { index: last_index, term: last_term };
                self.on_request_vote(from, last, effects);
            }
            (Candidate, Body::VoteReply { granted }) => self.on_vote_reply(from, granted, effects),
            // A leader cannot get this message: a term has one leader, as the handler asserts.
            (_, Body::AppendEntries { prev_index, prev_term, commit, round, entries }) => {
                let prev = Position { index: prev_index, term: prev_term };
                self.on_append_entries(from, prev, commit, round, entries, effects);
            }
            (Leader, Body::AppendReply { round, outcome }) => {
                self.on_append_reply(from, round, outcome, effects);
            }
            (Follower, Body::TimeoutNow) => self.on_timeout_now(from, effects),
            (_, Body::FetchEntries { places }) => {
                self.on_fetch(from, self.hard_state.term, places, effects);
            }
            (_, Body::FetchSnapshot { at_least }) => {
                self.on_fetch_snapshot(from, at_least, effects);
            }
            (_, Body::FetchedEntries { entries, missing }) => {
                self.on_fetched(from, entries, missing, effects);
            }
            (Leader, Body::ReadIndex { nonce, number }) => {
                self.on_read_index(from, nonce, number, effects);
            }
            (Follower, Body::ReadIndexReply { nonce, number, index }) => {
                self.on_read_index_reply(nonce, number, index, effects);
            }
            // Ignored: late messages for a role that has ended, and refused pre-votes, which only
            // convey a term. Pre-vote requests never reach this function.
            (Follower | PreCandidate | Leader, Body::VoteReply { .. })
            | (
                Follower | PreCandidate | Candidate,
                Body::AppendReply { .. } | Body::ReadIndex { .. },
            )
            | (PreCandidate | Candidate | Leader, Body::ReadIndexReply { .. } | Body::TimeoutNow)
            | (_, Body::PreVoteReply { .. } | Body::RequestPreVote { .. }) => {}
        }
    }

    /// Handles a message of an older term. A vote request or an append is refused, which tells the
    /// sender the current term. Repairs go on across terms. All other messages say nothing about
    /// the current term and are ignored.
    fn on_stale(&mut self, from: ReplicaId, term: Term, body: Body, effects: &mut Vec<Effect>) {
        match body {
            Body::RequestVote { .. } => {
                self.send(from, Body::VoteReply { granted: false }, effects);
            }
            Body::AppendEntries { prev_index, .. } => {
                // Only the reply's term matters. Round 0 confirms no read, even if the sender leads
                // the current term by the time that the reply arrives.
                let (hint_index, hint_term) = (Index(0), Term(0));
                let outcome = AppendOutcome::Conflict { prev_index, hint_index, hint_term };
                self.send(from, Body::AppendReply { round: 0, outcome }, effects);
            }
            // Index and term identify an entry, regardless of the sender and its term.
            Body::FetchEntries { places } => self.on_fetch(from, term, places, effects),
            Body::FetchSnapshot { at_least } => self.on_fetch_snapshot(from, at_least, effects),
            // The entries can still fill holes, and must then be written. Reports of missing
            // entries count only in their own term.
            Body::FetchedEntries { entries, .. } => self.fill(entries, true, effects),
            Body::RequestPreVote { .. }
            | Body::PreVoteReply { .. }
            | Body::VoteReply { .. }
            | Body::AppendReply { .. }
            | Body::ReadIndex { .. }
            | Body::ReadIndexReply { .. }
            | Body::TimeoutNow => {}
        }
    }

    /// Releases the messages and commits that were waiting for this write.
    fn on_written(&mut self, seq: WriteSeq, effects: &mut Vec<Effect>) {
        self.log.written(seq, self.now);
        self.shrink_window();
        match self.role {
            Role::Follower(_) => {
                self.send_owed_vote(effects);
                self.send_owed_ack(effects);
                self.commit_announced(effects);
            }
            Role::PreCandidate(_) => {}
            Role::Candidate(_) => self.ask_for_votes(effects),
            Role::Leader(_) => self.advance_commit(effects),
        }
    }

    /// Records the host's progress, and evicts the entries that need not stay in memory.
    fn on_applied(&mut self, index: Index) {
        assert!(index <= self.emitted_index, "only emitted entries are applied");
        // A late report may name an index below a snapshot that was restored meanwhile.
        if index > self.applied_index {
            (self.applied_index, self.applied_at) = (index, self.now);
            self.shrink_window();
        }
    }

    /// Resends to a peer whose link is up again. Links change state for reasons unrelated to Raft,
    /// so this only saves waiting for a timer.
    fn on_peer_alive(&mut self, peer: ReplicaId, effects: &mut Vec<Effect>) {
        self.on_peer_found(peer);
        match &mut self.role {
            Role::Follower(_) => {}
            Role::PreCandidate(_) | Role::Candidate(_) => self.ask_again(peer, effects),
            Role::Leader(leader) => {
                if let Some(progress) = leader.progress_mut(peer) {
                    progress.on_link_restored();
                }
                self.send_appends(peer, effects);
            }
        }
    }

    /// Handles a broken link. A follower that loses its leader's link drops leader stickiness and
    /// campaigns soon. If the leader is alive, the other voters refuse the pre-vote.
    fn on_peer_gone(&mut self, peer: ReplicaId) {
        match &mut self.role {
            Role::Follower(follower) if follower.leader == Some(peer) => {
                // Without `heard_at`, the follower may grant votes and pre-votes to other replicas.
                follower.heard_at = None;
                follower.broke_at = self.now;
                self.hasten_election();
            }
            Role::Follower(_) | Role::PreCandidate(_) | Role::Candidate(_) => {}
            Role::Leader(leader) => {
                if let Some(progress) = leader.progress_mut(peer) {
                    progress.on_link_broken();
                }
            }
        }
    }

    /// Refuses the request `id`.
    pub(crate) fn refuse(id: RequestId, reason: Refusal, effects: &mut Vec<Effect>) {
        effects.push(Effect::Refuse { id, reason });
    }

    /// Sends `body` in the current term.
    pub(crate) fn send(&self, to: ReplicaId, body: Body, effects: &mut Vec<Effect>) {
        let message = Message { from: self.config.id, to, term: self.hard_state.term, body };
        effects.push(Effect::Send(message));
    }

    /// Emits `LeaderChanged` if the leader is new, is in a new term, or was lost. Runs once per
    /// step and reports only the step's final state.
    fn note_leader(&mut self, effects: &mut Vec<Effect>) {
        let term = self.hard_state.term;
        let leader = self.leader();
        let (noted_term, noted) = self.noted_leader;
        if leader != noted || (leader.is_some() && term != noted_term) {
            self.noted_leader = (term, leader);
            effects.push(Effect::Note(Note::LeaderChanged { term, leader }));
        }
    }

    /// Returns the time at which the host should step [`Input::Wake`], or [`Time::NEVER`] if no
    /// timer is running. Any step may change the deadline.
    pub fn deadline(&self) -> Time {
        self.due
    }

    /// Computes the next deadline.
    pub(crate) fn next_due(&self) -> Time {
        self.role_deadline().min(self.search_deadline())
    }

    /// The time of the next heartbeat, deferred send or election. A learner has no such timer.
    fn role_deadline(&self) -> Time {
        match &self.role {
            Role::Leader(leader) => leader.heartbeat_deadline.min(self.deferral_deadline()),
            _ if self.may_campaign() => self.election_deadline,
            _ => Time::NEVER,
        }
    }

    /// The id of this replica.
    pub fn id(&self) -> ReplicaId {
        self.config.id
    }

    /// The current term.
    pub fn term(&self) -> Term {
        self.hard_state.term
    }

    /// The leader of the current term, if known. A leader returns its own id.
    pub fn leader(&self) -> Option<ReplicaId> {
        match &self.role {
            Role::Follower(follower) => follower.leader,
            Role::PreCandidate(_) | Role::Candidate(_) => None,
            Role::Leader(_) => Some(self.config.id),
        }
    }

    /// Whether this replica leads its term.
    pub fn is_leader(&self) -> bool {
        matches!(self.role, Role::Leader(_))
    }

    /// Whether this replica is a voter in the current configuration.
    pub fn is_voter(&self) -> bool {
        self.configuration().is_voter(self.config.id)
    }

    /// Whether this replica is a voter, or is a former voter whose removal is not known to be
    /// committed. Such a replica may hold the only copy of the removal entry [Thesis §4.2.2].
    pub(crate) fn may_campaign(&self) -> bool {
        let mut known = self.configurations.since(self.commit_index);
        known.any(|known| known.is_voter(self.config.id))
    }

    /// Whether this replica alone is a quorum.
    pub(crate) fn is_sole_voter(&self) -> bool {
        self.configuration().is_sole_voter(self.config.id)
    }

    /// The index of the last entry in the log, durable or not.
    pub fn last_index(&self) -> Index {
        self.log.last_index()
    }

    /// The highest index known to be committed.
    pub fn commit_index(&self) -> Index {
        self.commit_index
    }

    /// Whether this replica knows that an entry of its current term is committed.
    pub fn has_commit_of_term(&self) -> bool {
        self.log.term_at(self.commit_index) == Some(self.hard_state.term)
    }

    /// The current configuration: the last one in the log, committed or not.
    pub fn configuration(&self) -> &Configuration {
        self.configurations.current()
    }

    /// Whether the current configuration is known to be committed. Another leader may roll back an
    /// uncommitted one.
    pub fn is_configuration_committed(&self) -> bool {
        self.configurations.current_index() <= self.commit_index
    }

    /// The size of the log since the host's last snapshot, in bytes: the payloads plus a fixed cost
    /// per entry. Excludes entries evicted from memory ([`Config::max_window_bytes`]).
    pub fn log_bytes(&self) -> u64 {
        self.log.bytes_above(self.log.snapshot().index.max(self.held_index().unwrap_or_default()))
    }

    /// The size of the committed entries above the last snapshot, in bytes. The host's next
    /// snapshots can free this much even if the group commits nothing more.
    pub fn committed_log_bytes(&self) -> u64 {
        let snapshot = self.log.snapshot().index;
        self.log.bytes_between(snapshot, self.commit_index.max(snapshot))
    }

    /// Returns the metadata for a snapshot of the state at index `applied`.
    ///
    /// Panics if `applied` is above the last index emitted for applying, or below the current
    /// snapshot.
    pub fn snapshot_meta(&self, applied: Index) -> SnapshotMeta {
        assert!(applied <= self.emitted_index, "a snapshot is of applied entries");
        assert!(applied >= self.log.snapshot().index, "a snapshot is not older than the last");
        let term = self.log.term_at(applied).expect("terms are known above the snapshot");
        let configuration = self.configurations.as_of(applied).clone();
        SnapshotMeta { index: applied, term, configuration }
    }
}
