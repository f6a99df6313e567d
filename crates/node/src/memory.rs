//! Measures a node's memory, tells data from buffers, and hands out the [budget](crate::budget).

use flotilla_kv::Relocation;

use crate::budget::overhead::Overhead;
use crate::budget::{Budget, Buffer, Buffers};
use crate::buffer_pool::BufferPool;
use crate::event::{MemoryShare, MemoryUse, Now};
use crate::node::Node;
use crate::shards::replica::Replica;

impl Node {
    /// This node's tables and buffers, for the other nodes of its process.
    pub fn memory_share(&self) -> MemoryShare {
        MemoryShare { tables: self.shards.tables_memory(), buffers: self.cx.budget.used.total() }
    }

    /// Shows `relocate` some allocations of the table at position `replica`, from `cursor` on.
    /// Returns whether that table has more, and `None` if there is no such table.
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

    pub(crate) fn on_memory_use(&mut self, memory: MemoryUse, now: Now) {
        let Self { cx, shards, clients, .. } = self;
        let mut used = Buffers::default();
        shards.count_buffers(&mut used);
        clients.count_buffers(&mut used, now.time);
        used[Buffer::Disk] += memory.frame_bytes;
        used[Buffer::Pool] = cx.pool.capacity() as u64;
        let unsent: usize = cx.peers.map.values().map(|peer| peer.unsent).sum();
        used[Buffer::Links] = (unsent + cx.links.unfinished_bytes()) as u64;

        let tables = shards.tables_memory() + memory.others.tables;
        let known = tables + used.total() + memory.others.buffers;
        let measured = Overhead { bytes: memory.used_bytes.saturating_sub(known), tables };
        let is_noisy = cx.grace_period.is_active(now.time)
            || shards.replicas.values().any(Replica::is_offloaded);
        let follow = |old: Overhead| {
            let old = Overhead { bytes: old.bytes.min(memory.used_bytes), ..old };
            old.follow(measured, memory.max_bytes, is_noisy)
        };
        let overhead =
            *shards.growth.overhead.insert(shards.growth.overhead.map_or(measured, follow));
        shards.growth.data_bytes = tables + overhead.of_data(memory);

        let nodes = u64::from(memory.other_nodes) + 1;
        cx.budget = Budget::new(memory.max_bytes / nodes, shards.growth.data_bytes / nodes, used);
        if cx.budget.is_exceeded() {
            cx.pool = BufferPool::default();
        }
        shards.spend_budget(cx);
        clients.spend_budget(cx, shards);
        shards.on_memory_use(cx, memory, now);
    }
}
