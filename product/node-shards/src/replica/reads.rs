//! Joins a leader's queued reads (`leader/reads.rs`) with its Raft core and its table.
//!
//! Each pass of a turn first confirms the reads: the leader must know that it still leads. Then the
//! pass serves the confirmed reads whose index is applied.
//!
//! A *confirming term* is the term of the forwarding node's replica. If it is the leader's term and
//! the two replicas are a quorum, the read needs no round (P6).

use flotilla_node_base::facts::Facts;
use flotilla_node_io::Io;
use flotilla_node_io::transport::codec::Control;
use flotilla_raft::{RequestId, Time};

use crate::indexing::inline_search_work;
use crate::replica::offload::ENTRY_PER_READ;
use crate::replica::{Replica, State};
use crate::replies::Replies;

impl Replica {
    /// Confirms the unblocked reads by their confirming terms or by the leader's lease. Returns the
    /// id of a new quorum round for the others, which the caller must pass to the Raft core.
    #[inline]
    pub(crate) fn confirm_reads(&mut self, now: Time) -> Option<RequestId> {
        let raft = &mut self.raft;
        let lead = self.lead.as_mut()?;
        let last = raft.last_index();
        lead.await_overdue_writes(raft.commit_index(), now);
        lead.confirm_by_terms(last, |sender| raft.confirmed_by(sender.replica, sender.term));
        if let Some(index) = raft.leased_index(now) {
            lead.confirm_by_lease(last, index);
        }
        lead.has_reads_to_confirm().then(|| lead.begin_round(last))
    }

    /// Serves the reads whose index is applied, at the time `clock_ms` of the shard's clock.
    /// `clock_ms` is `None` while that clock stands still. This node's clients take long replies if
    /// the node `has_room`.
    #[inline]
    pub(crate) fn serve_reads(
        &mut self,
        facts: &Facts,
        io: &mut Io,
        clock_ms: Option<u64>,
        replies: &mut Replies,
        has_room: impl Fn(&Facts, &Io) -> bool,
    ) {
        let shard = self.shard;
        let State::Serving(machine) = &mut self.state else { return };
        // A table learns the feature level from its entries. An idle shard has no recent one, and
        // must still serve the reads of the present level.
        machine.set_read_level(facts.level);
        let elements_max = facts.options.inline_elements_max(shard) / ENTRY_PER_READ;
        let Some(lead) = &mut self.lead else { return };
        // The leader does not see the reads of lease holders.
        if self.raft.configuration().lease > 0 {
            lead.forget_access_times();
        }
        machine.set_led_since(lead.catalog_version);
        let limits = (clock_ms, elements_max);
        lead.serve(shard, self.applied, machine, limits, replies);
        if let Some(heavy) = lead.reads.heavy_reads_mut() {
            let origin = heavy.origin();
            heavy.bytes_max = facts.reply_max();
            heavy.memory_bytes = facts.budget.read_memory();
            heavy.scan_work_max = inline_search_work(facts);
            // A job must not build a long reply for which its origin has no room.
            let is_full = if origin == facts.me {
                !has_room(facts, io)
            } else {
                io.is_saturated(facts, origin)
            };
            if is_full {
                lead.postpone_heavy_reads(shard, replies);
            }
        }
        // This message keeps the read's node from resending it during the job, which would start
        // the job anew.
        if let Some(heavy) = lead.reads.heavy_reads() {
            io.queue_control(heavy.origin(), &Control::LongRead(shard));
        }
    }
}
