//! This node's request queues, one per shard, and the list of active queues.
//!
//! Of a thousand shards, only a few have requests in any turn. A turn visits only their queues.
//!
//! Invariant: a queue with a pending request is active.

use flotilla_node_base::small_map::SmallMap;
use flotilla_shard::ShardId;
use smallvec::SmallVec;

use crate::queue::RequestQueue;

/// A request queue for each shard, the meta shard included.
#[derive(Debug, Default)]
pub(crate) struct RequestQueues {
    /// A queue is never removed, since its seqs and its epoch must not begin again.
    all: SmallMap<ShardId, QueueEntry>,
    /// The shards of the active queues, without duplicates.
    active: SmallVec<ShardId, 4>,
}

#[derive(Debug)]
struct QueueEntry {
    queue: RequestQueue,
    /// Whether the shard is in the active list.
    is_active: bool,
}

impl RequestQueues {
    /// Returns the queue of a shard.
    pub(crate) fn get(&self, shard: ShardId) -> Option<&RequestQueue> {
        self.all.get(&shard).map(|entry| &entry.queue)
    }

    /// Returns the queue of a shard, created if necessary. The caller must not add requests.
    pub(crate) fn open(&mut self, shard: ShardId, batch_bytes: usize) -> &mut RequestQueue {
        let new = || QueueEntry { queue: RequestQueue::new(batch_bytes), is_active: false };
        &mut self.all.get_or_insert(shard, new).queue
    }

    /// Returns the queue of a shard for a change, and marks the queue active.
    #[inline(always)]
    pub(crate) fn get_mut(&mut self, shard: ShardId) -> Option<&mut RequestQueue> {
        let entry = self.all.get_mut(&shard)?;
        if !entry.is_active {
            std::hint::cold_path();
            entry.is_active = true;
            self.active.push(shard);
        }
        Some(&mut entry.queue)
    }

    /// Returns the shard at this index of the active list; `None` after the last. Idle queues at
    /// that index leave the list, so a loop from 0 on visits each queue with requests once.
    #[inline]
    pub(crate) fn active_at(&mut self, index: usize) -> Option<ShardId> {
        loop {
            let shard = *self.active.get(index)?;
            let entry = self.all.get_mut(&shard)?;
            if !entry.queue.is_idle() {
                return Some(shard);
            }
            entry.is_active = false;
            self.active.swap_remove(index);
        }
    }

    /// Returns all queues with pending requests, and possibly some idle ones.
    pub(crate) fn active(&self) -> impl Iterator<Item = &RequestQueue> {
        self.active.iter().filter_map(|shard| self.get(*shard))
    }

    /// Returns all queues with their shards.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (ShardId, &RequestQueue)> {
        self.all.iter().map(|(shard, entry)| (*shard, &entry.queue))
    }

    /// Returns all queues without marking them active, so the caller must not add requests.
    pub(crate) fn values_mut(&mut self) -> impl Iterator<Item = &mut RequestQueue> {
        self.all.values_mut().map(|entry| &mut entry.queue)
    }

    /// Panics unless the invariant of this module holds.
    pub(crate) fn check(&self) {
        for (shard, entry) in self.all.iter() {
            assert_eq!(entry.is_active, self.active.contains(shard), "flag and active list agree");
            assert!(entry.is_active || entry.queue.is_idle(), "a queue with requests is active");
        }
    }
}
