//! Read leases: every voter serves linearizable reads without a message, at the price of trusting
//! clocks. After Bodega (arXiv 2509.07158); `checks/spec/Leases.tla` models the rules.
//!
//! A follower normally can't serve a read, because a quorum may have committed a write without that
//! follower. A read lease is the leader's promise to commit nothing that the lease's *holder* has
//! not received. Reads become local, and each write waits for all holders.
//!
//! Invariant: **while a lease lasts, its holder's log has every committed entry.** So the holder's
//! host may read whatever the unapplied entries of that log do not change.
//!
//! | signal | sender | meaning |
//! |---|---|---|
//! | `Request` | follower | asks for a lease that counts from now, by the follower's clock |
//! | `Grant` | leader | commits now wait for the follower, for two lease durations |
//! | `Receipt` | holder | the entries up to an index are in the holder's memory |
//! | `Commit` | leader | the holder may apply these entries, and then read their keys again |
//! | `Return` | holder | the holder has stopped reading, so commits need not wait |
//!
//! [`holder`] decides when a replica may read, and [`leader`] decides for whom a commit waits. The
//! leader's wait always covers the holder's reads. Read leases replace the leader leases of
//! [`crate::lease`], which delay elections instead of commits.

mod holder;
mod leader;

pub(crate) use holder::OwnLease;
pub(crate) use leader::Holders;

use crate::{Entry, Index, Raft, Stamp};

impl Raft {
    /// The entry at `index`, if it is in memory and undamaged.
    #[must_use]
    pub fn entry(&self, index: Index) -> Option<&Entry> {
        self.log.whole_entry(index)
    }

    /// The duration of read leases; 0 if they are off.
    pub(crate) fn read_lease_micros(&self) -> u64 {
        if self.own_lease.is_enabled { self.configuration().lease } else { 0 }
    }

    /// The present time, with the nonce that identifies this start of the replica's process.
    fn stamp(&self) -> Stamp {
        Stamp { start: self.read_nonce, at: self.now }
    }
}
