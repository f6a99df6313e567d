//! The memory that a shard will need, which its host reads to decide on the next grants.
//!
//! None of this is replicated state. No verdict depends on it, and the next entry finds a wait
//! again that a restored replica lacks.

use crate::transactions::{LockQueue, TransactionId};

/// The memory of a smaller commit is not worth a record.
const PROMISED_BYTES_MIN: u64 = 64 << 10;

/// A shard's need for a final grant.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MemoryWait {
    /// The entry in which a request began to wait.
    pub index: u64,
    /// That entry's timestamp, milliseconds.
    pub since_ms: u64,
}

/// The waiting requests and the prepared transactions of one shard.
#[derive(Debug, Default)]
pub(crate) struct MemoryNeeds {
    /// Set if the last entry has deferred a request for its memory.
    pub(crate) wait: Option<MemoryWait>,
    /// The wait before that entry, which goes on if a request is deferred again.
    earlier_wait: Option<MemoryWait>,
    /// The growth that the commits of prepared transactions will cause. Some may have ended.
    promised: Vec<(TransactionId, u64)>,
}

impl MemoryNeeds {
    /// Begins an entry, which tries each waiting request again. A final grant ends the wait.
    #[inline]
    pub(crate) fn begin_entry(&mut self, is_final: bool) {
        self.earlier_wait = self.wait.take().filter(|_| !is_final);
    }

    /// Notes that the running entry has deferred a request.
    pub(crate) fn on_deferred(&mut self, now: MemoryWait) {
        self.wait = Some(self.earlier_wait.unwrap_or(now));
    }

    /// Notes that the commit of a transaction will grow the table by this much.
    pub(crate) fn promise(
        &mut self,
        lock_queue: Option<&LockQueue>,
        id: TransactionId,
        bytes: u64,
    ) {
        if bytes >= PROMISED_BYTES_MIN {
            self.promised.retain(|(other, _)| *other != id && is_open(lock_queue, *other));
            self.promised.push((id, bytes));
        }
    }

    /// The bytes by which the prepared transactions will grow the table.
    #[inline]
    pub(crate) fn promised_bytes(&self, lock_queue: Option<&LockQueue>) -> u64 {
        let open = self.promised.iter().filter(|(id, _)| is_open(lock_queue, *id));
        open.map(|(_, bytes)| bytes).sum()
    }
}

fn is_open(lock_queue: Option<&LockQueue>, id: TransactionId) -> bool {
    lock_queue.is_some_and(|lock_queue| lock_queue.place_of(id).is_some())
}
