//! A replica's memory besides its keys: the host measures it for its memory budget, reads it, and
//! frees it under pressure. None of these calls changes the replicated state.
//!
//! The state hash covers neither the backlog ([`crate::changes`]) nor the feeds ([`crate::feed`]),
//! so a replica may drop them on its own.

use super::Machine;
use crate::changes::{Readers, Span};
use crate::feed::Cursor;
use crate::keyspace::{Backlog, Relocation};

impl Machine {
    /// The copies and effects that wait for readers, bytes.
    pub fn feed_bytes(&self) -> u64 {
        self.state.keyspace.feed_bytes()
    }

    /// The part of [`Machine::feed_bytes`] that `SAVE` and `BGSAVE` need.
    pub fn save_bytes(&self) -> u64 {
        self.state.keyspace.save_bytes()
    }

    /// The entries whose effects this replica's backlog has, if there is a backlog.
    pub fn backlog_span(&self) -> Option<Span> {
        self.state.keyspace.backlog().map(Backlog::span)
    }

    /// The backlog's full blocks from the entry `first` on, each as its last entry and its bytes.
    pub fn backlog_blocks(&self, first: u64) -> impl Iterator<Item = (u64, u64)> {
        self.state.keyspace.backlog().into_iter().flat_map(move |it| it.blocks_from(first))
    }

    /// The index of the entry in which a reader last began. A request to end the backlog that was
    /// decided before this entry is ignored.
    pub fn backlog_opened_at(&self) -> Option<u64> {
        self.state.keyspace.backlog().map(Backlog::opened)
    }

    /// A hash of the keys, values and expiries alone.
    pub fn keys_digest(&self) -> u64 {
        self.state.keyspace.digest()
    }

    /// Passes up to `size` bytes of the backlog to `take`, from the cursor `from` on, and returns
    /// the next cursor. `end` is the index of an entry with effects that the caller wants to reach.
    /// Returns `None` if this replica has no backlog, has not applied that entry yet, or has
    /// dropped the effects.
    pub fn read_backlog(
        &self,
        (from, end): (Cursor, u64),
        size: usize,
        take: &mut dyn FnMut(&[u8]),
    ) -> Option<Cursor> {
        self.state.keyspace.backlog().filter(|it| it.span().last >= end)?.read(from, size, take)
    }

    /// Drops about so many bytes of this replica's oldest effects, or else ends its largest feed.
    pub fn drop_longest_feed(&mut self, bytes: usize) {
        self.state.keyspace.drop_longest_feed(bytes);
    }

    /// The readers of changes, if this is the meta shard and there are any.
    #[inline]
    pub fn readers(&self) -> Option<&Readers> {
        self.state.keyspace.readers()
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
