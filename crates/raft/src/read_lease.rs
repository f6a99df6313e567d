//! Read leases: every voter serves linearizable reads without a message, at the price of trusting
//! clocks. After Bodega (arXiv 2509.07158); `spec/Leases.tla` models the rules.
//!
//! **While a lease lasts, its holder's log has every committed entry.** So the holder's host may
//! read whatever the unapplied entries of that log do not change.
//!
//! | rule | reason |
//! |---|---|
//! | a lease counts from the holder's request, which the leader confirms like a read | no later leader existed then |
//! | a grant names a read index, which the holder's log must reach | earlier commits did not wait for the holder |
//! | for two lease times after a grant, commits wait for the holder's receipt | clocks drift |
//! | a new leader counts each voter as a holder until it hears that voter | it knows no grants |
//! | a lease ends with the term, the configuration, and the holder's process | the next leader knows whom to wait for |
//!
//! A receipt leaves before the sync, and never counts for a quorum. The leader counts its wait in
//! heartbeats, so that a pause of its host can't shorten the wait.

use alloc::vec::Vec;
use core::hash::{Hash, Hasher};

use crate::digest::Ages;
use crate::role::Role;
use crate::{Effect, Entry, Index, Raft, ReplicaId, SignalKind, Stamp, Time};

/// Commits wait for a holder this many times as long as the holder reads.
const DRIFT_FACTOR: u64 = 2;
/// A holder renews its lease after this part of the lease's time.
const RENEWAL_PART: u64 = 4;
/// A follower whose disk is late requests no lease for this many lease times.
const PAUSE_LEASES: u64 = 8;

/// A replica's own lease.
#[derive(Clone, Debug, Default)]
pub(crate) struct OwnLease {
    /// Whether [`Configuration::lease`](crate::Configuration::lease) means read leases.
    pub(crate) is_enabled: bool,
    is_wanted: bool,
    /// The last request in this role, unless the lease was returned since.
    requested_at: Option<Time>,
    /// Earlier requests were returned, and no request is made before this time.
    valid_from: Time,
    /// The lease's end, and the read index of its grant.
    lease: Option<(Time, Index)>,
}

/// The followers that may hold a lease, as their leader sees them.
#[derive(Clone, Debug, Default, Hash)]
pub(crate) struct Holders {
    all: Vec<Holder>,
    /// The log's end at the last two heartbeats. A follower below the older one gets no lease.
    ends: [Index; 2],
}

#[derive(Clone, Debug, Hash)]
struct Holder {
    id: ReplicaId,
    /// The latest granted request; `None` for the unknown lease of an earlier term.
    stamp: Option<Stamp>,
    received: Index,
    heartbeats_left: u64,
}

impl OwnLease {
    /// Ends the lease, since the role or the term changes.
    pub(crate) fn end(&mut self) {
        self.requested_at = None;
        self.lease = None;
    }

    pub(crate) fn digest<H: Hasher>(&self, ages: Ages, hasher: &mut H) {
        let Self { is_enabled, is_wanted, requested_at, valid_from, lease } = self;
        (is_enabled, is_wanted, requested_at.map(|at| ages.exactly(at)), valid_from).hash(hasher);
        lease.map(|(until, index)| (ages.until(until), index)).hash(hasher);
    }
}

impl Holders {
    /// Lowers `index` to the entries that all holders have.
    pub(crate) fn limit(&self, index: Index) -> Index {
        self.all.iter().fold(index, |index, holder| index.min(holder.received))
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    /// Records that a replica is in the leader's term. Returns whether commits waited for that.
    #[inline(never)]
    pub(crate) fn on_heard(&mut self, id: ReplicaId) -> bool {
        self.all.extract_if(.., |it| it.id == id && it.stamp.is_none()).count() > 0
    }
}

impl Holder {
    /// The time of the latest granted request, if this is the start of `id` that made `stamp`.
    fn requested_at(&self, id: ReplicaId, stamp: Stamp) -> Option<Time> {
        self.stamp.filter(|own| self.id == id && own.start == stamp.start).map(|own| own.at)
    }
}

impl Raft {
    /// Makes [`Input::SetLease`](crate::Input::SetLease) mean leases at every voter, instead of a
    /// leader's lease. All hosts of a group must call this before the first step, transport
    /// [`Signal`](crate::Signal)s, and use another seed at each start. A lease should last at least
    /// four heartbeats.
    ///
    /// Reads are linearizable while no clock runs twice as fast as another. A holder that dies
    /// stops commits once, for two lease times.
    pub fn enable_read_leases(&mut self) {
        (self.own_lease.is_enabled, self.own_lease.is_wanted) = (true, true);
        self.promise = crate::lease::Promise::default();
    }

    /// Says whether this replica should hold a lease. A host declines while it is slow or about to
    /// stop, so that commits do not wait for this replica.
    pub fn set_lease_wanted(&mut self, is_wanted: bool) {
        self.own_lease.is_wanted = is_wanted;
        if !is_wanted && self.own_lease.requested_at.is_some() {
            self.return_lease();
        }
    }

    /// Returns an index of this log above which nothing is committed at `now`, if this replica
    /// holds a read lease. The host reads its clock *after* the read has arrived.
    #[inline]
    #[must_use]
    pub fn leased_index(&self, now: Time) -> Option<Index> {
        let (until, index) = self.own_lease.lease?;
        // After the lease ends, commits may pass this holder.
        if now >= until {
            return None;
        }
        // Once a newer configuration commits, no leader waits for this lease.
        if self.configurations.current_index() > index {
            return None;
        }
        let end = if self.is_leader() { self.read_index() } else { self.log.last_index() };
        assert!(index <= end, "a holder's log keeps the read index of its grant");
        Some(end)
    }

    /// The entry at `index`, if it is in memory and undamaged.
    #[must_use]
    pub fn entry(&self, index: Index) -> Option<&Entry> {
        self.log.whole_entry(index)
    }

    /// The duration of read leases; 0 if they are off.
    pub(crate) fn read_lease_micros(&self) -> u64 {
        if self.own_lease.is_enabled { self.configuration().lease } else { 0 }
    }

    fn stamp(&self) -> Stamp {
        Stamp { start: self.read_nonce, at: self.now }
    }

    /// Whether a request is due. If so, it counts as made.
    fn begin_request(&mut self) -> bool {
        let lease = self.read_lease_micros();
        // A new leader waits only for voters, so nobody else may hold a lease.
        if lease == 0 || !self.own_lease.is_wanted || !self.is_voter() {
            return false;
        }
        // A return covers all requests up to its stamp, and would end this lease unnoticed.
        if self.now < self.own_lease.valid_from {
            return false;
        }
        if self.own_lease.requested_at.is_some_and(|at| self.now.since(at) < lease / RENEWAL_PART) {
            return false;
        }
        self.own_lease.requested_at = Some(self.now);
        true
    }

    /// Whether an append may need a receipt or a request.
    pub(crate) fn uses_read_leases(&self) -> bool {
        self.own_lease.requested_at.is_some() || self.read_lease_micros() > 0
    }

    /// Answers an append after which this follower's log matches up to `agreed`.
    #[inline(never)]
    pub(crate) fn send_receipt(&mut self, leader: ReplicaId, agreed: Index, commit: Index) {
        assert!(agreed <= self.log.last_index(), "a receipt names only entries of the log");
        let lease = self.read_lease_micros();
        // The leader stops sending to a follower whose disk hangs, and would then wait for that
        // follower's receipts in vain.
        let waiting_since = self.log.writes().waiting_since();
        if lease == 0 || waiting_since.is_some_and(|at| self.now.since(at) > lease / RENEWAL_PART) {
            if self.own_lease.requested_at.is_some() {
                self.return_lease();
            }
            self.own_lease.valid_from = self.now + PAUSE_LEASES * lease + 1;
        } else if self.begin_request() {
            self.signal(leader, SignalKind::Request, agreed, self.stamp());
        } else if self.own_lease.requested_at.is_some() && agreed > commit {
            self.signal(leader, SignalKind::Receipt, agreed, self.stamp());
        }
    }

    fn return_lease(&mut self) {
        self.own_lease.end();
        // A grant that is under way must not revive a lease for which the leader no longer waits.
        self.own_lease.valid_from = self.own_lease.valid_from.max(self.now + 1);
        if let Some(leader) = self.leader().filter(|_| !self.is_leader()) {
            self.signal(leader, SignalKind::Return, Index(0), self.stamp());
        }
    }

    pub(crate) fn on_grant(&mut self, stamp: Stamp, index: Index) {
        // The leader has missed the return, and its commits would wait for this replica.
        if self.own_lease.requested_at.is_none() {
            return self.return_lease();
        }
        // The stamp of another start is a reading of another clock.
        if stamp.start != self.read_nonce {
            return;
        }
        // The leader does not wait for a lease that was returned.
        if stamp.at < self.own_lease.valid_from {
            return;
        }
        // The commits up to the read index have not waited for this replica.
        if self.log.term_at(index) != Some(self.hard_state.term) {
            return;
        }
        // The lease counts from the request, since the grant may have been delayed.
        let lease = Some((stamp.at + self.read_lease_micros(), index));
        self.own_lease.lease = self.own_lease.lease.max(lease);
    }

    /// The voters that may hold a lease of an earlier term, when `votes` elect this replica.
    pub(crate) fn inherited_holders(&self, votes: &[ReplicaId]) -> Holders {
        // A leader appends a configuration only once the previous one is committed.
        let from = self.configurations.current_index().previous().max(self.commit_index);
        let mut all = Vec::new();
        for known in self.configurations.since(from).filter(|it| it.lease > 0) {
            let heartbeats_left = self.heartbeats_for(known.lease);
            // A vote has ended the lease of its voter, with the term.
            let unheard = known.all_voters().into_iter().filter(|id| !votes.contains(id));
            let holder = |id| Holder { id, stamp: None, received: Index(0), heartbeats_left };
            all.extend(unheard.filter(|_| self.own_lease.is_enabled).map(holder));
        }
        Holders { all, ends: [Index(0); 2] }
    }

    /// The next heartbeat may be due at once, and after a pause the second one too.
    fn heartbeats_for(&self, lease: u64) -> u64 {
        (DRIFT_FACTOR * lease).div_ceil(self.config.heartbeat_interval) + 2
    }

    /// Runs at a leader's heartbeat: ends the waits that are over, and renews the leader's lease.
    pub(crate) fn tick_leases(&mut self, effects: &mut Vec<Effect>) {
        let last = self.log.last_index();
        let is_on = self.read_lease_micros() > 0;
        let Role::Leader(leader) = &mut self.role else { return };
        let holders = &mut leader.holders;
        if !is_on && holders.is_empty() {
            return;
        }
        holders.ends = [holders.ends[1], last];
        holders.all.retain_mut(|holder| {
            assert!(holder.heartbeats_left > 0, "a holder leaves when its wait is over");
            holder.heartbeats_left -= 1;
            holder.heartbeats_left > 0
        });
        if self.begin_request() {
            self.await_round(self.config.id, self.stamp(), effects);
        }
        self.advance_commit(effects);
    }

    pub(crate) fn on_lease_request(
        &mut self,
        id: ReplicaId,
        stamp: Stamp,
        received: Index,
        effects: &mut Vec<Effect>,
    ) {
        let Role::Leader(leader) = &self.role else { return };
        // Commits would wait for a follower that lags by more than a heartbeat.
        if received >= leader.holders.ends[0] {
            // Without a quorum, a deposed leader could grant a lease that its successor ignores.
            match self.confirmed_by(id, self.hard_state.term) {
                Some(_) => self.grant(id, stamp),
                None => self.await_round(id, stamp, effects),
            }
        }
        self.on_receipt(id, stamp, received, effects);
    }

    /// Grants a request that a quorum has confirmed.
    pub(crate) fn grant(&mut self, id: ReplicaId, stamp: Stamp) {
        assert!(self.has_commit_of_term(), "only a leader that knows all commits grants leases");
        let lease = self.read_lease_micros();
        let index = self.read_index();
        // The next leader waits only for the voters of the configurations that it knows.
        if lease == 0 || !self.is_configuration_committed() || !self.configuration().is_voter(id) {
            return;
        }
        if id == self.config.id {
            return self.on_grant(stamp, index);
        }
        let heartbeats_left = self.heartbeats_for(lease);
        let Role::Leader(leader) = &mut self.role else { return };
        let holders = &mut leader.holders.all;
        let mut holder = Holder { id, stamp: Some(stamp), received: index, heartbeats_left };
        // The holder may still read by its earlier grant, so only its receipts count.
        for known in holders.extract_if(.., |it| it.requested_at(id, stamp).is_some()) {
            holder.received = known.received;
            holder.stamp = known.stamp.filter(|known| known.at > stamp.at).or(holder.stamp);
        }
        holders.push(holder);
        self.signal(id, SignalKind::Grant, index, stamp);
    }

    pub(crate) fn on_receipt(
        &mut self,
        id: ReplicaId,
        stamp: Stamp,
        received: Index,
        effects: &mut Vec<Effect>,
    ) {
        let Role::Leader(leader) = &mut self.role else { return };
        // A receipt of another start is about memory that the holder does not have.
        for holder in
            leader.holders.all.iter_mut().filter(|it| it.requested_at(id, stamp).is_some())
        {
            holder.received = holder.received.max(received);
        }
        self.advance_commit(effects);
    }

    pub(crate) fn on_lease_returned(
        &mut self,
        id: ReplicaId,
        stamp: Stamp,
        effects: &mut Vec<Effect>,
    ) {
        let Role::Leader(leader) = &mut self.role else { return };
        // A late return must not end the wait for a lease that was requested after it.
        leader.holders.all.retain(|it| it.requested_at(id, stamp).is_none_or(|at| at > stamp.at));
        self.advance_commit(effects);
    }

    /// Runs when the commit index has risen from `before`. Holders should learn of that soon, since
    /// they can't read what an unapplied entry changes.
    #[inline(never)]
    pub(crate) fn notify_holders(&mut self, before: Index) {
        let commit = self.commit_index;
        let changed_at = self.configurations.current_index();
        let Role::Leader(leader) = &mut self.role else { return };
        assert_eq!(leader.holders.limit(commit), commit, "no commit passes a lease holder");
        if before < changed_at && changed_at <= commit {
            // Each holder has the new configuration, which has ended its lease.
            leader.holders.all.clear();
        } else if commit == self.log.last_index() {
            let holders: Vec<ReplicaId> = leader.holders.all.iter().map(|it| it.id).collect();
            for id in holders {
                self.signal(id, SignalKind::Commit, commit, Stamp::default());
            }
        }
    }
}
