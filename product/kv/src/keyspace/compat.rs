//! Read versions for log entries below feature level 5. Later levels refuse `FLOTILLA MARK` in the
//! log.

use super::{Keyspace, TableId};

impl Keyspace {
    /// The read version that a command in the log gets below feature level 5. This hash may miss
    /// swaps and clock offsets, but must stay as it is, since replies are part of the state hash.
    pub(crate) fn logged_version_of(&self, at: TableId, key: &[u8], now_ms: u64) -> u64 {
        self.hash_version(at, key, now_ms, self.changed_at(at))
    }
}
