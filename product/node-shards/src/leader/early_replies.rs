//! Chooses the followers that answer their own clients before the leader knows the commit (P36).
//!
//! The leader allows a follower the early commit of an entry with its clients' commands, and so
//! saves them a round trip. The exception is an entry that may wake a blocked client. In Redis, a
//! client in `BLPOP` gets a pushed element before any later command runs. Here the pop is a later
//! entry, and the leader reserves the element only when it applies the push (P17).
//!
//! Invariant: the leader asks for no early commit while an entry that may wake a client is
//! unapplied. Lease holders could show the element too, so the leader warns them (P37).
//!
//! `group_commit.rs` asks here just before it proposes the staged batches.

use flotilla_kv::Args;
use flotilla_kv::entry::Chunk;
use flotilla_node_base::facts::Facts;
use flotilla_node_io::Io;
use flotilla_node_io::transport::codec::Control;
use flotilla_raft::{Index, ReplicaId, Time};
use smallvec::SmallVec;

use crate::leased_reads::changed_keys;
use crate::replica::{Replica, State};

/// The entries of a term that may wake blocked clients.
#[derive(Debug, Default)]
pub(super) struct Waking {
    /// The last entry that may wake a blocked client.
    last: Index,
    /// The shard's members when the recent warnings were sent. After a change, the leader repeats
    /// all warnings, since a new member has missed them.
    warned: Vec<ReplicaId>,
    /// The last entry that a follower may commit early.
    pub(super) last_early: Index,
}

impl Replica {
    /// Returns the followers that may commit the staged batches early, as the next entry.
    #[inline(never)]
    pub(super) fn early_followers(
        &mut self,
        facts: &Facts,
        io: &mut Io,
        now: Time,
    ) -> SmallVec<ReplicaId, 2> {
        self.note_waking(io, now);
        let mut followers = SmallVec::new();
        let Some(lead) = &self.lead else { return followers };
        // A client that knew of its push early could take the element before a blocked client.
        // The commit of any later entry would commit the push too.
        if lead.waking.last > self.applied {
            return followers;
        }
        for &id in &self.raft.configuration().voters {
            let Some(node) = self.node_of(id) else { continue };
            if node != facts.me && lead.staged.iter().any(|batch| batch.origin.node == node.0) {
                followers.push(id);
            }
        }
        if !followers.is_empty()
            && let Some(lead) = &mut self.lead
        {
            lead.waking.last_early = self.raft.last_index().next();
        }
        followers
    }

    /// Records whether the staged batches, as the next entry, may wake a blocked client.
    fn note_waking(&mut self, io: &mut Io, now: Time) {
        let Some(lead) = &mut self.lead else { return };
        let State::Serving(machine) = &self.state else { return };
        if !lead.wakeups.has_clients() {
            return;
        }
        let may_wake = |args: Args<'_>| {
            // A script, for example, may push to any key.
            let Some(keys) = changed_keys(args) else { return true };
            let mut keys = keys.filter_map(|key| machine.awaited_key(args.database(), key));
            keys.any(|key| lead.wakeups.is_awaited(key))
        };
        // Any entry may release a push that waits for a lock.
        let has_locks = machine.lock_queue_end().is_some();
        let mut batches = lead.staged.iter().map(|batch| Chunk::validated(&batch.bytes));
        if has_locks || batches.any(|batch| batch.commands().any(|command| may_wake(command.args)))
        {
            lead.waking.last = self.raft.last_index().next();
            self.warn_holders(io, now);
        }
    }

    /// Tells the lease holders to leave the keys of blocked clients to the leader. A warning
    /// expires, so the leader repeats it until the push is applied and no element is reserved.
    pub(crate) fn warn_holders(&mut self, io: &mut Io, now: Time) {
        let Some(lead) = &mut self.lead else { return };
        let is_waking = lead.waking.last > self.applied || !lead.wakeups.reservations.is_empty();
        let has_leases = self.raft.configuration().lease > 0;
        if !is_waking || !has_leases {
            return;
        }
        let members = self.raft.configuration().members();
        if members != lead.waking.warned {
            lead.waking.warned.clone_from(&members);
            lead.wakeups.blocked_keys.forget_warnings();
        }
        let buckets = lead.wakeups.blocked_keys.take_unwarned(now);
        if buckets.is_empty() {
            return;
        }
        // The leader's own leased reads bypass its reservations too.
        self.unapplied.warnings.add(&buckets, now);
        let warning = Control::WakingKeys(self.shard, buckets);
        for node in members.into_iter().filter_map(|id| self.node_of(id)) {
            io.queue_control(node, &warning);
        }
    }
}
