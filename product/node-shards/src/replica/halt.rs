//! A replica without a table: its halt, and the load that ends the halt (P13).
//!
//! `root/halts.rs` has the protocol.

use flotilla_node_base::crash_notes::{Halt, HaltCause};
use flotilla_node_base::facts::Facts;
use flotilla_raft::Index;

use super::{Replica, State, empty_table};

impl Replica {
    /// Frees the table, and forgets the entries that wait for it. A job's table is freed when the
    /// job returns.
    pub(crate) fn drop_table(&mut self) {
        self.former_lookups = self.lookups();
        self.state = State::Halted;
        self.forget_entries(self.snapshot.index);
    }

    /// Begins to load the replica's own snapshot. The log then counts as found at a start.
    pub(crate) fn reload(&mut self, facts: &Facts) {
        self.found_until = self.raft.last_index();
        self.found_term = self.raft.term();
        self.begin_load(self.snapshot.clone());
        if self.snapshot.index == Index(0) {
            let record = facts.record.as_ref().expect("only a founded node has replicas");
            self.state = empty_table(record, self.shard);
        }
    }

    /// Whether the replica has no table, and loads none.
    pub fn is_halted(&self) -> bool {
        matches!(self.state, State::Halted)
    }

    /// Whether the table has differed from the leader's, so that the core takes no part any more.
    #[inline]
    pub fn has_diverged(&self) -> bool {
        self.is_halted() && matches!(self.halt, Some(Halt { cause: HaltCause::Diverged(_), .. }))
    }

    /// The reason why the replica can't go on from its snapshot, if any.
    pub(crate) fn obstacle(&self) -> Option<Halt> {
        self.watch.obstacle(self.snapshot.index)
    }

    /// Whether the snapshot has the effects of a skipped request, and so must reach no peer.
    pub(crate) fn has_outdated_snapshot(&self) -> bool {
        self.obstacle().is_some_and(|halt| halt.cause == HaltCause::Outdated)
    }
}
