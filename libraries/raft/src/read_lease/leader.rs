//! The leader's side of read leases: grants, and the followers for which commits must wait.
//!
//! A holder serves reads without asking the leader. So a commit needs a *receipt* from every
//! holder, in addition to a quorum of disks. A receipt only says that the entry is in the holder's
//! memory, and never counts for the quorum.
//!
//! Invariants:
//!
//! - [`Holders`] lists every follower that may be reading by a lease, also of an earlier term.
//! - The commit index advances only to entries that all listed holders have received.
//!
//! A holder leaves the list when its lease has certainly ended: by time, by a return, or because
//! the holder has seen a newer term or configuration. The leader counts that time in heartbeats, so
//! that a pause of its host can't shorten the wait.
//!
//! A holder returns its lease when its node stops, for example. Requests, receipts and returns
//! carry a `Stamp`: `start` identifies the holder's process, and `at` is its clock.

use alloc::vec::Vec;

use crate::role::Role;
use crate::{Effect, Index, Raft, ReplicaId, SignalKind, Stamp};

/// Commits wait this many times as long as a holder reads, so the leader's clock may run this many
/// times as fast as the holder's.
const DRIFT_FACTOR: u64 = 2;
/// These heartbeats of a wait may take no time: the next heartbeat may be due at once, and after a
/// pause the second one too.
const INSTANT_HEARTBEATS: u64 = 2;

/// The followers that may hold a lease, as their leader sees them.
#[derive(Clone, Debug, Default, Hash)]
pub(crate) struct Holders {
    all: Vec<Holder>,
    /// The log's last index at the last two heartbeats, the older one first.
    log_ends: [Index; 2],
}

/// The wait for one process of a follower. A follower that has restarted may be listed twice.
#[derive(Clone, Debug, Hash)]
struct Holder {
    id: ReplicaId,
    /// The latest granted request; `None` for the unknown lease of an earlier term.
    request: Option<Stamp>,
    /// The holder reads only with a log that reaches this index.
    received: Index,
    /// The lease has certainly expired after this many further heartbeats.
    heartbeats_left: u64,
}

impl Holders {
    /// Records that a replica is in the leader's term, which has ended any lease of an earlier
    /// term. Returns whether commits were waiting for such a lease.
    #[inline(never)]
    pub(crate) fn on_heard(&mut self, id: ReplicaId) -> bool {
        let ended = self.all.extract_if(.., |holder| holder.id == id && holder.request.is_none());
        ended.count() > 0
    }

    /// Begins the wait for a granted request, or extends the wait for the same process.
    fn add(&mut self, id: ReplicaId, request: Stamp, read_index: Index, heartbeats_left: u64) {
        // A new holder accepts the grant only if its log reaches the read index.
        let mut holder =
            Holder { id, request: Some(request), received: read_index, heartbeats_left };
        for earlier in self.all.extract_if(.., |known| known.is_process(id, request)) {
            // The holder may still read by its earlier grant, so only its receipts count.
            holder.received = earlier.received;
            // Requests may be reordered, and a return is compared with the latest one.
            if earlier.has_request_after(request) {
                holder.request = earlier.request;
            }
        }
        self.all.push(holder);
    }

    /// Counts a heartbeat, and removes the holders whose leases have certainly expired.
    fn on_heartbeat(&mut self, last_index: Index) {
        self.log_ends = [self.log_ends[1], last_index];
        self.all.retain_mut(|holder| {
            assert!(holder.heartbeats_left > 0, "a holder leaves when its wait is over");
            holder.heartbeats_left -= 1;
            holder.heartbeats_left > 0
        });
    }

    /// Lowers `index` to the entries that all holders have.
    pub(crate) fn limit(&self, index: Index) -> Index {
        self.all.iter().fold(index, |index, holder| index.min(holder.received))
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    /// Whether a follower lacks entries that are more than a heartbeat interval old.
    fn is_lagging(&self, received: Index) -> bool {
        received < self.log_ends[0]
    }
}

impl Holder {
    /// Whether this wait is for the process of `id` that has made `stamp`.
    fn is_process(&self, id: ReplicaId, stamp: Stamp) -> bool {
        self.id == id && self.request.is_some_and(|request| request.start == stamp.start)
    }

    /// Whether a granted request is later than `stamp`, which must be of the same process.
    fn has_request_after(&self, stamp: Stamp) -> bool {
        self.request.is_some_and(|request| request.at > stamp.at)
    }
}

impl Raft {
    /// The lease holders that keep this leader from committing entries which a quorum has stored,
    /// each with its last granted request. A host may deny a holder that does so for long further
    /// leases, by passing its requests on as [`SignalKind::Receipt`].
    #[must_use]
    pub fn awaited_holders(&self) -> Vec<(ReplicaId, Stamp)> {
        let Role::Leader(leader) = &self.role else { return Vec::new() };
        if self.quorum_durable_index(leader) <= self.commit_index {
            return Vec::new();
        }
        // A holder that lacks only later entries does not hold up the next commit.
        let awaited = leader.holders.all.iter().filter(|it| it.received <= self.commit_index);
        awaited.filter_map(|holder| Some((holder.id, holder.request?))).collect()
    }

    /// The voters that may hold a lease of an earlier term, when `votes` elect this replica. Grants
    /// are not in the log, so a new leader must assume that each voter has just got one.
    pub(crate) fn inherited_holders(&self, votes: &[ReplicaId]) -> Holders {
        let mut holders = Holders::default();
        // In this mode, a configuration's `lease` means a leader lease, and no follower holds one.
        if !self.own_lease.is_enabled {
            return holders;
        }
        // The commit of a configuration ends the leases of all older ones. A leader appends a
        // configuration only once the previous one is committed, so at most the last two count.
        let from = self.configurations.current_index().previous().max(self.commit_index);
        for configuration in self.configurations.since(from) {
            if configuration.lease == 0 {
                continue;
            }
            let heartbeats_left = self.heartbeats_to_outlast(configuration.lease);
            for id in configuration.all_voters() {
                // A replica that has voted is in the new term, which has ended its lease.
                if !votes.contains(&id) {
                    let holder = Holder { id, request: None, received: Index(0), heartbeats_left };
                    holders.all.push(holder);
                }
            }
        }
        holders
    }

    /// Runs at a leader's heartbeat: ends the waits that are over, and renews the leader's lease.
    pub(crate) fn tick_leases(&mut self, effects: &mut Vec<Effect>) {
        let are_leases_on = self.read_lease_micros() > 0;
        let Role::Leader(leader) = &mut self.role else { return };
        // Holders may remain after a configuration has turned leases off.
        if !are_leases_on && leader.holders.is_empty() {
            return;
        }
        leader.holders.on_heartbeat(self.log.last_index());
        if self.begin_lease_request() {
            self.await_round(self.config.id, self.stamp(), effects);
        }
        self.advance_commit(effects);
    }

    /// Handles a follower's request, which is also a receipt for the entries up to `received`.
    pub(crate) fn on_lease_request(
        &mut self,
        id: ReplicaId,
        stamp: Stamp,
        received: Index,
        effects: &mut Vec<Effect>,
    ) {
        let Role::Leader(leader) = &self.role else { return };
        // A lagging holder would delay every commit.
        if !leader.holders.is_lagging(received) {
            // A deposed leader could grant a lease that its successor ignores. So a quorum must
            // confirm the leadership, as for a read: these two replicas, or else a read round.
            if self.confirmed_by(id, self.hard_state.term).is_some() {
                self.grant(id, stamp);
            } else {
                self.await_round(id, stamp, effects);
            }
        }
        self.on_receipt(id, stamp, received, effects);
    }

    /// Grants a request, once a quorum has confirmed that no later leader existed at `stamp`.
    /// No such confirmation comes before the first commit of the leader's term.
    pub(crate) fn grant(&mut self, id: ReplicaId, stamp: Stamp) {
        assert!(self.has_commit_of_term(), "only a leader that knows all commits grants leases");
        let lease_micros = self.read_lease_micros();
        if lease_micros == 0 {
            return;
        }
        // The next leader may lack an uncommitted configuration, with its voters and its duration.
        if !self.is_configuration_committed() {
            return;
        }
        // The next leader waits only for voters.
        if !self.configuration().is_voter(id) {
            return;
        }
        let read_index = self.read_index();
        // The leader has every entry, so no commit needs to wait for its own lease.
        if id == self.config.id {
            self.on_grant(stamp, read_index);
            return;
        }
        let heartbeats_left = self.heartbeats_to_outlast(lease_micros);
        let Role::Leader(leader) = &mut self.role else { return };
        leader.holders.add(id, stamp, read_index, heartbeats_left);
        self.signal(id, SignalKind::Grant, read_index, stamp);
    }

    /// Records that a holder has the entries up to `received` in memory.
    pub(crate) fn on_receipt(
        &mut self,
        id: ReplicaId,
        stamp: Stamp,
        received: Index,
        effects: &mut Vec<Effect>,
    ) {
        let Role::Leader(leader) = &mut self.role else { return };
        for holder in &mut leader.holders.all {
            // A receipt from before a restart may name entries that the restart has lost.
            if holder.is_process(id, stamp) {
                holder.received = holder.received.max(received);
            }
        }
        self.advance_commit(effects);
    }

    /// Ends the wait for a holder that has given up all leases requested up to `stamp`.
    pub(crate) fn on_lease_returned(
        &mut self,
        id: ReplicaId,
        stamp: Stamp,
        effects: &mut Vec<Effect>,
    ) {
        let Role::Leader(leader) = &mut self.role else { return };
        // A late return must not end the wait for a lease that was requested after it.
        let is_returned =
            |holder: &Holder| holder.is_process(id, stamp) && !holder.has_request_after(stamp);
        leader.holders.all.retain(|holder| !is_returned(holder));
        self.advance_commit(effects);
    }

    /// Runs when the commit index has risen from `before`. Holders should learn of that soon, since
    /// they can't read what an unapplied entry changes.
    #[inline(never)]
    pub(crate) fn notify_holders(&mut self, before: Index) {
        let commit = self.commit_index;
        let configuration_index = self.configurations.current_index();
        let Role::Leader(leader) = &mut self.role else { return };
        assert_eq!(leader.holders.limit(commit), commit, "no commit passes a lease holder");
        if before < configuration_index && configuration_index <= commit {
            // Each holder has received the new configuration, which has ended its lease.
            leader.holders.all.clear();
        } else if commit == self.log.last_index() {
            // The log is idle, so no append would carry the commit index before the next heartbeat.
            let ids: Vec<ReplicaId> = leader.holders.all.iter().map(|holder| holder.id).collect();
            for id in ids {
                self.signal(id, SignalKind::Commit, commit, Stamp::default());
            }
        }
    }

    /// The number of heartbeats after which a lease of this duration has ended on every clock.
    fn heartbeats_to_outlast(&self, lease_micros: u64) -> u64 {
        (DRIFT_FACTOR * lease_micros).div_ceil(self.config.heartbeat_interval) + INSTANT_HEARTBEATS
    }
}
