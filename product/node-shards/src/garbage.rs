//! Frees the memory that tables no longer use, a slice in each turn (P15).
//!
//! Dropping a large table at once would stall the event loop. So a table that has lost its replica
//! waits here, and each replica keeps its own deleted values, until the end of a turn frees some.

use flotilla_kv::Machine;

use crate::replicas::{Flags, Replicas};

/// The number of keys freed per turn from each table's deferred-free queue.
const FREED_PER_TURN: usize = 256;

/// The tables without a replica, and the progress of freeing.
#[derive(Debug, Default)]
pub struct Garbage {
    /// Cleared tables, until they are freed.
    tables: Vec<Machine>,
    /// Whether the last slice may have left more to free.
    has_work: bool,
}

impl Garbage {
    /// Takes a cleared table.
    pub(super) fn add(&mut self, table: Machine) {
        self.tables.push(table);
    }

    /// Frees a slice of one table here, and a slice of each replica's garbage.
    #[inline]
    pub(super) fn free_slice(&mut self, replicas: &mut Replicas) {
        self.has_work = !self.tables.is_empty();
        if self.tables.last_mut().is_some_and(|table| table.free(FREED_PER_TURN)) {
            self.tables.pop();
        }
        if !replicas.summary().has(Flags::GARBAGE) {
            return;
        }
        for shard in replicas.shards_of(|it| it.has(Flags::GARBAGE)) {
            let replica = replicas.get_mut(shard);
            self.has_work |= replica.is_some_and(|replica| !replica.free(FREED_PER_TURN));
        }
    }

    /// Whether the next turn should come at once.
    pub fn has_work(&self) -> bool {
        self.has_work
    }
}
