//! Collects the messages and keyspace events of the entries that a replica applies (P18).
//!
//! Every replica publishes them, but not while it replays its log after a start, or catches up with
//! former terms: those entries were published long ago. The replica's messages then begin after a
//! gap, and so do they after a snapshot.

use flotilla_kv::{Machine, Publication, Recorded};
use flotilla_node_base::facts::Facts;
use flotilla_node_base::gate::Gate;
use flotilla_node_io::Io;
use flotilla_node_io::transport::codec::EntryHead;
use flotilla_raft::{Entry, Index};

use super::Replica;
use crate::replies::Replies;

/// The publications of an entry. The first entry after a gap counts also without any.
#[derive(Debug)]
pub struct Published {
    /// The entry.
    pub head: EntryHead,
    /// The messages and events, in the order of their commands.
    pub publications: Vec<Publication>,
}

impl Replica {
    /// The publications that the table must record.
    #[inline]
    pub(super) fn recorded(&self, facts: &Facts, io: &Io) -> Recorded {
        // Below that level, the receivers would take each replica's copy for a new event.
        let may_publish = facts.has(Gate::OrderedMessages) || self.lead.is_some();
        if may_publish { io.notifications.recorded } else { Recorded::Nothing }
    }

    /// Queues the publications of the entry that was just applied.
    #[inline]
    pub(super) fn queue_published(&mut self, entry: &Entry, replies: &mut Replies) {
        let publications = self.machine_mut().map_or_default(Machine::take_publications);
        if self.publishes_since.is_some() && publications.is_empty() {
            return;
        }
        if self.publishes_since.is_none() {
            let is_new = entry.index > self.found_until || entry.term > self.found_term;
            if !is_new || entry.term < self.raft.term() {
                return;
            }
            self.publishes_since = Some(Index(entry.index.0 - 1));
        }
        let head = self.published_through().expect("the replica publishes");
        replies.published.push(Published { head, publications });
    }

    /// The entries whose publications this replica has queued without a gap, if any.
    pub fn published_through(&self) -> Option<EntryHead> {
        Some(EntryHead { shard: self.shard, since: self.publishes_since?, index: self.applied })
    }
}
