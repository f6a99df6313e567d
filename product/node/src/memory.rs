//! Measures a node's memory, tells data from buffers, and hands out the
//! [budget](flotilla_node_base::budget).
//!
//! The driver reports the allocated bytes of the whole process several times a second. The nodes
//! of one process share one limit: each estimates the data of all, and takes an equal part of the
//! limit and of that data for its own budget.
//!
//! *Data* is the tables and their [overhead](flotilla_node_base::budget::overhead); only data
//! causes eviction or `OOM`. *Buffers* are all other memory that grows with load, and a full buffer
//! slows its producer instead (P35).

use flotilla_kv::Relocation;
use flotilla_node_base::budget::overhead::Overhead;
use flotilla_node_base::budget::{Budget, Buffer, Buffers};
use flotilla_node_base::buffer_pool::BufferPool;
use flotilla_node_base::event::{MemoryShare, MemoryUse, Now};
use flotilla_node_base::gate::Gate;
use flotilla_node_shards::replica::Replica;

use crate::node::Node;

/// At most this many request queues divide one stage of writes, so that no queue gets too little.
const SHARING_QUEUES_MAX: usize = 8;

impl Node {
    /// This node's tables and buffers, for the other nodes of its process.
    pub fn memory_share(&self) -> MemoryShare {
        MemoryShare { tables: self.shards.tables_memory(), buffers: self.facts.budget.used.total() }
    }

    /// Lets the driver compact the memory: shows `relocate` some allocations of the table at
    /// position `replica`, from `cursor` on, so that it can move them out of sparse pages. Returns
    /// whether that table has more, and `None` if there is no such table.
    pub fn relocate(
        &mut self,
        replica: usize,
        cursor: &mut Relocation,
        relocate: &mut dyn FnMut(&mut Vec<u8>) -> bool,
    ) -> Option<bool> {
        let shard = *self.shards.replicas.keys().nth(replica)?;
        let machine = self.shards.replicas.get_mut(shard)?.machine_mut();
        Some(machine.is_some_and(|machine| machine.relocate(cursor, relocate)))
    }

    /// Handles a measurement: computes a new budget, and has all parts keep to it.
    pub(crate) fn on_memory_use(&mut self, memory: MemoryUse, now: Now) {
        let used = self.count_buffers(memory, now);
        let overhead = self.estimate_overhead(memory, used.total(), now);
        let data_bytes = overhead.table_bytes + overhead.data_bytes(memory);
        let Self { facts, io, shards, requests, clients, .. } = self;
        // Indexes that are being rebuilt will need their former memory, which new keys must not
        // take.
        shards.growth.note_data(overhead, data_bytes, shards.readiness.reserved_index_bytes());

        let nodes = u64::from(memory.other_nodes) + 1;
        facts.budget = Budget::new(memory.max_bytes / nodes, data_bytes / nodes, used);
        // Empty buffers are the cheapest memory to give up.
        if facts.budget.is_exceeded() {
            io.pool = BufferPool::default();
            shards.replies.bytes.shrink_to_fit();
        }
        requests.shrink_empty_queues();
        shards.spend_budget(facts);
        let sharing_queues = facts.data_shards.len().clamp(1, SHARING_QUEUES_MAX);
        // The limit holds for each queue, so the queues divide the share. The option is the
        // ceiling.
        facts.options.max_pending_bytes =
            facts.pending_bytes_at_start.min(facts.budget.in_flight() as usize / sharing_queues);
        facts.options.affordable_request_bytes = facts.budget.request_max();
        // The meter knows whether the string exists already.
        let is_metered = Gate::MeteredMemory.is_open(facts.level_for_clients());
        facts.options.affordable_padding_bytes =
            if is_metered { usize::MAX } else { facts.budget.padding_max() };
        clients.spend_budget(facts, io, shards, requests);
        shards.on_memory_use(facts, io, memory, now);
    }

    /// Adds up the buffers of all parts and of the driver.
    fn count_buffers(&mut self, memory: MemoryUse, now: Now) -> Buffers {
        let Self { io, shards, clients, .. } = self;
        let mut used = Buffers::default();
        shards.count_buffers(&mut used);
        clients.count_buffers(&mut used, now.time);
        used[Buffer::Requests] += self.requests.bytes() as u64;
        used[Buffer::Disk] += memory.frame_bytes;
        used[Buffer::Requests] += memory.io.request_bytes;
        used[Buffer::Replies] += memory.io.reply_bytes + shards.held_replies.bytes() as u64;
        used[Buffer::Pool] = io.pool.capacity() as u64;
        let unsent: usize = io.peers.map.values().map(|peer| peer.unsent).sum();
        used[Buffer::Links] = (unsent + io.links.unfinished_bytes()) as u64;
        used
    }

    /// Estimates the overhead of the whole process, given the size of this node's buffers.
    fn estimate_overhead(&self, memory: MemoryUse, buffer_bytes: u64, now: Now) -> Overhead {
        let Self { io, shards, .. } = self;
        let table_bytes = shards.tables_memory() + memory.others.tables;
        let explained = table_bytes + buffer_bytes + memory.others.buffers;
        let measured = Overhead { bytes: memory.used_bytes.saturating_sub(explained), table_bytes };
        let Some(mut estimate) = shards.growth.overhead() else { return measured };
        // The estimate falls slowly, but overhead can't exceed all allocated memory.
        estimate.bytes = estimate.bytes.min(memory.used_bytes);
        // A long value in transit and a background job hold copies that no buffer counts.
        let has_long_value = io.grace_period.is_active(now.time);
        let is_noisy = has_long_value || shards.replicas.values().any(Replica::is_offloaded);
        estimate.follow(measured, memory.max_bytes, is_noisy)
    }
}
