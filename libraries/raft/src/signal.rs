//! The messages of two optional features: early commits and read leases.
//!
//! A core has signals only if its host uses one of these features. That host calls
//! [`Raft::take_signals`] after its other calls. Signals may be lost, repeated and reordered, but
//! are of most use after the [`Message`](crate::Message)s of the same step.
//!
//! `early_commit.rs` handles `Announce`, and `read_lease.rs` has the protocol of the other kinds.
//! No signal changes the term or waits for a write.

use alloc::vec::Vec;

use crate::role::Role;
use crate::{Effect, Index, Raft, ReplicaId, Term, Time};

/// A message between a leader and a follower. A replica ignores the signals of other terms.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Signal {
    /// The sender.
    pub from: ReplicaId,
    /// The receiver.
    pub to: ReplicaId,
    /// The sender's term.
    pub term: Term,
    /// The meaning of `index` and `stamp`.
    pub kind: SignalKind,
    /// A position in the leader's log.
    pub index: Index,
    /// A reading of the follower's clock; only for read leases.
    pub stamp: Stamp,
}

/// The kinds of [`Signal`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum SignalKind {
    /// The entries up to the index are committed once the follower's disk has them.
    Announce,
    /// The entries up to the index are committed.
    Commit,
    /// The follower has the entries up to the index in memory.
    Receipt,
    /// A receipt, and a request for a lease that counts from the stamp.
    Request,
    /// The lease that the stamp has requested, for a log that reaches the index.
    Grant,
    /// The follower gives up all leases that it has requested up to the stamp.
    Return,
}

/// A reading of a replica's clock.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Stamp {
    /// Identifies one start of the replica; it follows from [`Config::seed`](crate::Config::seed).
    pub start: u64,
    /// The replica's time.
    pub at: Time,
}

impl Raft {
    /// Processes a signal, as [`Raft::step`] processes an input.
    pub fn on_signal(&mut self, now: Time, signal: Signal, effects: &mut Vec<Effect>) {
        use SignalKind::{Announce, Commit, Grant, Receipt, Request, Return};
        let Signal { from, to, term, kind, index, stamp } = signal;
        // Leases and announcements hold within one term. Only messages change the term.
        if to != self.config.id || term != self.hard_state.term {
            return;
        }
        self.now = self.now.max(now);
        match (&self.role, kind) {
            (Role::Follower(_), Announce) => self.on_announced(index, effects),
            (Role::Follower(follower), Commit) => {
                // Beyond `agreed`, this log may still have the entries of another leader.
                self.commit_to(index.min(follower.agreed), effects);
            }
            (Role::Follower(_), Grant) => self.on_grant(stamp, index),
            (Role::Leader(_), Receipt) => self.on_receipt(from, stamp, index, effects),
            (Role::Leader(_), Request) => self.on_lease_request(from, stamp, index, effects),
            (Role::Leader(_), Return) => self.on_lease_returned(from, stamp, effects),
            _ => {}
        }
        self.end_step(effects);
        self.due = self.next_due();
    }

    /// Removes and returns the signals that the host must send.
    pub fn take_signals(&mut self) -> impl Iterator<Item = Signal> + use<> {
        core::mem::take(&mut self.signals).into_iter()
    }

    /// Whether the host has signals to send.
    #[inline]
    #[must_use]
    pub fn has_signals(&self) -> bool {
        !self.signals.is_empty()
    }

    /// Queues a signal of the current term for [`Raft::take_signals`].
    pub(crate) fn signal(&mut self, to: ReplicaId, kind: SignalKind, index: Index, stamp: Stamp) {
        let from = self.config.id;
        let term = self.hard_state.term;
        self.signals.push(Signal { from, to, term, kind, index, stamp });
    }
}
