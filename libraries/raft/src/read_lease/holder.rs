//! The holder's side of a read lease: when a replica requests, uses and returns its lease.
//!
//! `leader.rs` beside this file has the other side, and `read_lease.rs` lists the signals. A
//! *stamp* is a reading of the holder's clock with the nonce of its process. In a *return*, a
//! holder gives up its lease early.
//!
//! The leader commits an entry only after each holder has sent a receipt for that entry. So a
//! holder's log has every committed entry, and the holder can serve reads without a message.
//!
//! Invariant: a replica uses a lease only while every leader that can commit waits for its
//! receipts. Therefore a lease
//!
//! - counts from the holder's request, which precedes the leader's wait;
//! - begins only if the log has the grant's read index, which covers the earlier commits;
//! - ends with the term, the configuration and the holder's process, or by a return.
//!
//! The leader holds a lease too, which it requests from itself.

use core::hash::{Hash, Hasher};

use crate::digest::Ages;
use crate::{Index, Raft, ReplicaId, SignalKind, Stamp, Time};

/// A holder renews this often within one lease duration, so that a lost grant leaves no gap.
const RENEWALS_PER_LEASE: u64 = 4;
/// A follower with a slow disk requests no lease for this many lease durations. Without the
/// cooldown, each new stall of that disk would delay the group's commits.
const SLOW_DISK_COOLDOWN_LEASES: u64 = 8;

/// A replica's own lease, and its requests. Never durable: a restart ends the lease.
#[derive(Clone, Debug, Default)]
pub(crate) struct OwnLease {
    /// Whether [`Configuration::lease`](crate::Configuration::lease) means read leases.
    pub(crate) is_enabled: bool,
    /// False while the host declines leases.
    is_wanted: bool,
    /// The last request in this role, unless the lease was returned since. While this is set, the
    /// leader may be waiting for receipts.
    requested_at: Option<Time>,
    /// Earlier requests were returned, and no request is made before this time.
    valid_from: Time,
    /// The accepted grant that ends last. It may have expired.
    grant: Option<Grant>,
}

/// A granted lease. Grants are ordered by their end.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Grant {
    /// The end of the lease, by the holder's clock.
    until: Time,
    /// The leader's read index at the grant. All later commits wait for the holder.
    read_index: Index,
}

impl OwnLease {
    /// Ends the lease: at a return, or when the role or the term changes.
    pub(crate) fn end(&mut self) {
        self.requested_at = None;
        self.grant = None;
    }

    /// Hashes the state for the model checker.
    pub(crate) fn digest<H: Hasher>(&self, ages: Ages, hasher: &mut H) {
        let Self { is_enabled, is_wanted, requested_at, valid_from, grant } = self;
        (is_enabled, is_wanted, requested_at.map(|at| ages.exactly(at)), valid_from).hash(hasher);
        grant.map(|Grant { until, read_index }| (ages.until(until), read_index)).hash(hasher);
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
        self.own_lease.is_enabled = true;
        self.own_lease.is_wanted = true;
        // Only leader leases need the promise not to vote after a restart.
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
    /// holds a read lease. The host reads its clock after the read has arrived.
    #[inline]
    #[must_use]
    pub fn leased_index(&self, now: Time) -> Option<Index> {
        let grant = self.own_lease.grant?;
        // After the lease ends, commits may pass this holder.
        if now >= grant.until {
            return None;
        }
        // Once a newer configuration commits, no leader waits for this lease.
        if self.configurations.current_index() > grant.read_index {
            return None;
        }
        // A follower learns of commits late, so any entry of its log may be committed.
        let end = if self.is_leader() { self.read_index() } else { self.log.last_index() };
        assert!(grant.read_index <= end, "a holder's log keeps the read index of its grant");
        Some(end)
    }

    /// Whether an append may need a receipt, a request or a return.
    pub(crate) fn uses_read_leases(&self) -> bool {
        self.own_lease.requested_at.is_some() || self.read_lease_micros() > 0
    }

    /// Answers an append after which this follower's log matches the leader's up to `agreed`.
    /// `commit` is the leader's commit index.
    ///
    /// A receipt leaves before the sync: a crash that loses the entries also ends the lease.
    #[inline(never)]
    pub(crate) fn send_receipt(&mut self, leader: ReplicaId, agreed: Index, commit: Index) {
        assert!(agreed <= self.log.last_index(), "a receipt names only entries of the log");
        let lease_micros = self.read_lease_micros();
        // The leader stops sending to a follower whose disk hangs, and would then wait for that
        // follower's receipts in vain.
        if lease_micros == 0 || self.is_disk_too_slow_for_lease() {
            if self.own_lease.requested_at.is_some() {
                self.return_lease();
            }
            // The extra microsecond also voids a request of this very moment.
            self.own_lease.valid_from = self.now + SLOW_DISK_COOLDOWN_LEASES * lease_micros + 1;
            return;
        }
        if self.begin_lease_request() {
            // A request also counts as a receipt.
            self.signal(leader, SignalKind::Request, agreed, self.stamp());
        } else if self.own_lease.requested_at.is_some() && agreed > commit {
            // The leader waits from its grant on, even if that grant never arrives here.
            self.signal(leader, SignalKind::Receipt, agreed, self.stamp());
        }
    }

    /// Records a request for a lease if one is due. Returns whether the caller must send it.
    pub(super) fn begin_lease_request(&mut self) -> bool {
        if self.read_lease_micros() == 0 || !self.own_lease.is_wanted {
            return false;
        }
        // A new leader waits only for voters, so nobody else may hold a lease.
        if !self.is_voter() {
            return false;
        }
        // A return covers all requests up to its stamp, and would end this lease unnoticed.
        if self.now < self.own_lease.valid_from {
            return false;
        }
        if let Some(requested_at) = self.own_lease.requested_at
            && self.now.since(requested_at) < self.renewal_interval_micros()
        {
            return false;
        }
        self.own_lease.requested_at = Some(self.now);
        true
    }

    /// Handles the current leader's grant of the request that this replica has made at `stamp`.
    pub(crate) fn on_grant(&mut self, stamp: Stamp, read_index: Index) {
        // The leader has missed the return, and its commits would wait for this replica.
        if self.own_lease.requested_at.is_none() {
            self.return_lease();
            return;
        }
        // A stamp from before a restart is a reading of another clock.
        if stamp.start != self.read_nonce {
            return;
        }
        // The leader does not wait for a lease that was returned.
        if stamp.at < self.own_lease.valid_from {
            return;
        }
        // The commits up to the read index have not waited for this replica. An entry of the
        // leader's term at that index proves that this log has them all (Log Matching).
        if self.log.term_at(read_index) != Some(self.hard_state.term) {
            return;
        }
        // The lease counts from the request, since the grant may have been delayed.
        let until = stamp.at + self.read_lease_micros();
        // Grants may be reordered, and an older one must not shorten the lease.
        self.own_lease.grant = self.own_lease.grant.max(Some(Grant { until, read_index }));
    }

    /// Stops reading by the lease, and tells the leader that commits need not wait.
    fn return_lease(&mut self) {
        self.own_lease.end();
        // A grant that is under way must not revive a lease for which the leader no longer waits.
        self.own_lease.valid_from = self.own_lease.valid_from.max(self.now + 1);
        if !self.is_leader()
            && let Some(leader) = self.leader()
        {
            self.signal(leader, SignalKind::Return, Index(0), self.stamp());
        }
    }

    /// Whether a write has waited for the disk for more than a renewal interval.
    fn is_disk_too_slow_for_lease(&self) -> bool {
        let waiting_since = self.log.writes().waiting_since();
        waiting_since.is_some_and(|since| self.now.since(since) > self.renewal_interval_micros())
    }

    fn renewal_interval_micros(&self) -> u64 {
        self.read_lease_micros() / RENEWALS_PER_LEASE
    }
}
