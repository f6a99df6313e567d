//! Tells the driver's answers about an aborted snapshot file from those about the next file.
//!
//! An answer to an append names only the shard. The driver answers in order, and also for a file
//! that the node has aborted meanwhile. So the node counts the answers that are outstanding at an
//! abort, and drops that many.

use flotilla_node_base::small_map::SmallMap;
use flotilla_shard::ShardId;

/// The number of outstanding answers about aborted files, by shard.
#[derive(Debug, Default)]
pub(super) struct StaleAnswers(SmallMap<ShardId, u32>);

impl StaleAnswers {
    /// Records that a file with this many outstanding answers is aborted.
    pub(super) fn add(&mut self, shard: ShardId, answers: u32) {
        *self.0.get_or_default(shard) += answers;
    }

    /// Whether the next answer about a shard belongs to an aborted file; if so, consumes it.
    pub(super) fn take(&mut self, shard: ShardId) -> bool {
        match self.0.get_mut(&shard) {
            Some(count) if *count > 0 => {
                *count -= 1;
                true
            }
            _ => false,
        }
    }
}
