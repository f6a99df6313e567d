//! Lets the host visit all keys with their sizes (`keyspace/key_facts.rs`).

use super::Machine;
use crate::keyspace::{KeyCursor, KeyFacts};

impl Machine {
    /// Visits the next keys, at most about 1,000. Returns the next position; `None` at the end.
    pub fn visit_keys(
        &self,
        from: KeyCursor,
        visit: impl FnMut(KeyFacts<'_>),
    ) -> Option<KeyCursor> {
        self.state.keyspace.visit_keys(from, visit)
    }
}
