//! A replica's memory besides its keys. None of these calls changes the replicated state.

use super::Machine;
use crate::keyspace::Relocation;

#[doc(hidden)]
impl Machine {
    /// The copies and effects that wait for Redis replicas, bytes.
    pub fn feed_bytes(&self) -> u64 {
        self.state.keyspace.feed_bytes()
    }

    /// Ends the feed that lags most, on this replica.
    pub fn drop_longest_feed(&mut self) {
        self.state.keyspace.drop_longest_feed();
    }

    /// The copy that a move has brought, or the changes that it must still send, bytes.
    pub fn move_bytes(&self) -> u64 {
        self.moves.incoming_bytes() + self.state.keyspace.outgoing_bytes()
    }

    /// The replies that the sessions keep for retries, bytes.
    pub fn kept_reply_bytes(&self) -> u64 {
        self.sessions.all_reply_bytes() as u64
    }

    /// Shows `relocate` a bounded number of the values' allocations. That function may move one to
    /// other memory, and returns whether it has. Returns whether more follow.
    pub fn relocate(
        &mut self,
        cursor: &mut Relocation,
        relocate: &mut dyn FnMut(&mut Vec<u8>) -> bool,
    ) -> bool {
        self.state.keyspace.relocate(cursor, relocate)
    }
}
