//! Chooses the followers that answer their own clients before the leader knows the commit (P36).
//!
//! Only the leader knows the blocked clients, which precede all that follows a push (P17). So no
//! follower gets ahead of the leader at an entry that may wake one, and lease holders are warned.

use flotilla_kv::entry::Chunk;
use flotilla_raft::{Index, ReplicaId, Time};
use smallvec::SmallVec;

use crate::context::Context;
use crate::shards::leased_reads::{WAKING_MICROS, named_keys};
use crate::shards::replica::{Replica, State};
use crate::transport::codec::Control;

/// The entries of a term that may wake blocked clients.
#[derive(Debug, Default)]
pub(super) struct Waking {
    last: Index,
    /// Lease holders need no further warning before this time.
    warned_until: Time,
    /// The last entry that a follower may commit early.
    pub(super) last_early: Index,
}

impl Replica {
    /// Returns the followers that may commit the staged batches early, as the next entry.
    #[inline(never)]
    pub(super) fn early_followers(
        &mut self,
        cx: &mut Context,
        now: Time,
    ) -> SmallVec<[ReplicaId; 2]> {
        self.note_waking(cx, now);
        // A client that knew of its push early could take the element before a blocked client.
        let lead = self.lead.as_ref().filter(|it| it.waking.last <= self.applied);
        let staged = lead.map_or(&[][..], |it| &it.staged);
        let waits = |id: &ReplicaId| {
            let node = self.node_of(*id).filter(|node| *node != cx.me);
            node.is_some_and(|node| staged.iter().any(|it| it.origin.node == node.0))
        };
        let early: SmallVec<_> =
            self.raft.configuration().voters.iter().copied().filter(waits).collect();
        if let Some(lead) = self.lead.as_mut().filter(|_| !early.is_empty()) {
            lead.waking.last_early = self.raft.last_index().next();
        }
        early
    }

    fn note_waking(&mut self, cx: &mut Context, now: Time) {
        let (Some(lead), State::Serving(machine)) = (&mut self.lead, &self.state) else { return };
        let commands = || lead.staged.iter().flat_map(|it| Chunk::validated(&it.bytes).commands());
        // Any entry may release a push that waits for a lock.
        let wakes = lead.wakeups.has_clients()
            && (machine.lock_queue_end().is_some()
                || commands().any(|command| {
                    let database = command.args.database();
                    named_keys(command.args).is_none_or(|keys| {
                        let mut keys = keys.filter_map(|key| machine.awaited_key(database, key));
                        keys.any(|key| lead.wakeups.is_awaited(key))
                    })
                }));
        if wakes {
            lead.waking.last = self.raft.last_index().next();
            self.warn_holders(cx, now);
        }
    }

    /// Warns the lease holders while an entry that may wake clients, or their attempts, are open.
    /// A warning expires, and a commit may take longer.
    pub(in crate::shards) fn warn_holders(&mut self, cx: &mut Context, now: Time) {
        let Some(lead) = &mut self.lead else { return };
        let is_waking = lead.waking.last > self.applied || !lead.wakeups.reservations.is_empty();
        if is_waking && self.raft.configuration().lease > 0 && now >= lead.waking.warned_until {
            lead.waking.warned_until = now + WAKING_MICROS / 4;
            self.unapplied.on_waking(now);
            for node in cx.linked_nodes() {
                cx.queue_control(node, &Control::Waking(self.shard));
            }
        }
    }
}
