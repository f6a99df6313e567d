//! A shard's replicated state of two-phase commit: its lock queue, and its decisions as a primary.
//!
//! The lock queue is optional, because its absence is the machine's test for the fast path: no
//! command then looks at locks. So the machine drops an empty queue before an entry ends, and a
//! restore does the same. Replicas that differed in this would differ in their state hash.

use super::outcomes::Outcomes;
use super::{LockQueue, QueuedGroup, TransactionId};
use crate::args::{Malformed, Reader};

/// The replicated state of cross-shard transactions in one shard.
#[derive(Debug, Default)]
pub(crate) struct Transactions {
    /// The transactions that hold locks here, and the commands that wait for these locks.
    lock_queue: Option<Box<LockQueue>>,
    /// The transactions that this shard has committed or aborted.
    pub(crate) outcomes: Outcomes,
}

impl Transactions {
    /// The lock queue, if there is one.
    #[inline]
    pub(crate) fn lock_queue(&self) -> Option<&LockQueue> {
        self.lock_queue.as_deref()
    }

    /// The lock queue, created if necessary; it exists until [`Self::drop_empty_lock_queue`].
    pub(crate) fn lock_queue_mut(&mut self) -> &mut LockQueue {
        self.lock_queue.get_or_insert_default()
    }

    /// Wakes the groups that were deferred to this entry; returns whether there were any.
    pub(crate) fn wake_deferred(&mut self) -> bool {
        self.lock_queue.as_mut().is_some_and(|lock_queue| lock_queue.wake_deferred())
    }

    /// Drops the lock queue if it is empty.
    pub(crate) fn drop_empty_lock_queue(&mut self) {
        self.lock_queue.take_if(|lock_queue| lock_queue.is_empty());
    }

    /// Removes the first waiting group that has no lock conflict, and returns it with its place.
    pub(crate) fn pop_runnable(&mut self) -> Option<(u64, QueuedGroup)> {
        let lock_queue = self.lock_queue.as_mut()?;
        let number = lock_queue.next_runnable()?;
        let group = lock_queue.remove(number).expect("a runnable place is in the queue");
        Some((number, group))
    }

    /// Releases a transaction's locks, without executing its commands. A request of the transaction
    /// that still waits keeps its place.
    pub(crate) fn unlock(&mut self, id: TransactionId) {
        if let Some(lock_queue) = &mut self.lock_queue
            && let Some(place) = lock_queue.place_of(id).filter(|place| lock_queue.holds(*place))
        {
            lock_queue.remove(place);
        }
    }

    /// Forgets the aborted transactions for which `is_completed` holds. A transaction with a queued
    /// request stays, since that request could otherwise commit when it runs.
    pub(crate) fn forget_aborted(&mut self, is_completed: impl Fn(TransactionId) -> bool) {
        let lock_queue = self.lock_queue.as_deref();
        let waits = |id| lock_queue.is_some_and(|lock_queue| lock_queue.place_of(id).is_some());
        self.outcomes.forget_aborted(|id| is_completed(id) && !waits(id));
    }

    /// Encodes the lock queue and then the decisions, for a snapshot and for the state hash; `None`
    /// if there are neither.
    pub(crate) fn to_bytes(&self) -> Option<Vec<u8>> {
        if self.lock_queue.is_none() && self.outcomes.is_empty() {
            return None;
        }
        let mut bytes = Vec::new();
        self.lock_queue().unwrap_or(&LockQueue::default()).write_to(&mut bytes);
        self.outcomes.write_to(&mut bytes);
        Some(bytes)
    }

    /// Restores the state of cross-shard transactions from a snapshot.
    pub(crate) fn restore(&mut self, bytes: &[u8]) -> Result<(), Malformed> {
        let mut reader = Reader::new(bytes);
        self.lock_queue = Some(Box::new(LockQueue::read(&mut reader)?));
        self.outcomes = Outcomes::read(&mut reader)?;
        self.drop_empty_lock_queue();
        reader.end("snapshot: bytes after the transaction state")
    }
}
