//! A round-robin queue of the connections that have work to do.
//!
//! Connections may be inserted in any order and repeatedly. Each gets one turn per pass, in the
//! order of the ids, so results do not depend on the insertion order. The queue allocates only for
//! a pass longer than earlier ones.
//!
//! A pass covers the connections that were waiting when it began. A connection that is inserted
//! during a pass waits for the next one, so a busy client can't starve the others.

use flotilla_node_base::event::ConnId;

/// Connections that wait for a turn. May include connections that have since closed.
#[derive(Debug, Default)]
pub(super) struct ReadyQueue {
    /// The connections for the next pass, in insertion order. Strictly ascending unless
    /// `is_unsorted`; only an unsorted list can have duplicates.
    waiting: Vec<ConnId>,
    /// Whether `waiting` is unsorted.
    is_unsorted: bool,
    /// The current pass.
    pass: Vec<ConnId>,
    /// The number of connections of the current pass that have had their turn.
    served: usize,
}

impl ReadyQueue {
    /// Queues a connection for the next pass.
    #[inline]
    pub(super) fn insert(&mut self, conn: ConnId) {
        match self.waiting.last() {
            Some(last) if *last == conn => return,
            Some(last) => self.is_unsorted |= *last > conn,
            None => {}
        }
        self.waiting.push(conn);
    }

    /// Whether no connection waits.
    pub(super) fn is_empty(&self) -> bool {
        self.waiting.is_empty() && self.served == self.pass.len()
    }

    /// Takes the next connection; `None` if none waits. A new pass starts at `first` or the next
    /// higher id, and wraps around.
    #[inline]
    pub(super) fn next(&mut self, first: ConnId) -> Option<ConnId> {
        if self.served == self.pass.len() {
            if self.waiting.is_empty() {
                return None;
            }
            self.begin_pass(first);
        }
        self.served += 1;
        self.pass.get(self.served - 1).copied()
    }

    #[inline(never)]
    fn begin_pass(&mut self, first: ConnId) {
        std::mem::swap(&mut self.pass, &mut self.waiting);
        self.waiting.clear();
        self.served = 0;
        if std::mem::take(&mut self.is_unsorted) {
            self.pass.sort_unstable();
            self.pass.dedup();
        }
        let at = self.pass.partition_point(|conn| *conn < first);
        self.pass.rotate_left(at);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pass_starts_at_the_given_id_and_wraps_around() {
        let mut turns = ReadyQueue::default();
        for conn in [5, 2, 2, 9, 5, 7] {
            turns.insert(ConnId(conn));
        }
        let mut order = Vec::new();
        while let Some(conn) = turns.next(ConnId(6)) {
            if order.is_empty() {
                turns.insert(ConnId(2));
            }
            order.push(conn.0);
        }
        assert_eq!(order, [7, 9, 2, 5, 2], "a later insertion goes to the next pass");
        assert!(turns.is_empty());
    }
}
