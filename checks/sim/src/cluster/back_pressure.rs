//! Counts the turns in which back pressure meets a lock queue (P16, P35).

use flotilla_kv::rare::Branch;

use super::Cluster;
use crate::forcing::Passage;

impl Cluster {
    /// Counts what a node has held back in its last turn, if one of its tables has locks.
    pub(crate) fn count_back_pressure(&mut self, at: usize, passage: Passage) {
        let reads = passage.has_taken(Branch::ReplyPostponed);
        let writes = passage.has_taken(Branch::WritePostponed);
        let clients = passage.has_taken(Branch::QueueFull);
        let Some(node) = self.node_at(at).filter(|_| reads || writes || clients) else { return };
        let has_locks = |shard| node.table(shard).is_some_and(|it| it.lock_queue_end().is_some());
        if node.inspect().any(|replica| has_locks(replica.shard)) {
            self.counters.reads_postponed_at_locks += u64::from(reads);
            self.counters.writes_postponed_at_locks += u64::from(writes);
            self.counters.queues_full_at_locks += u64::from(clients);
        }
    }
}
