//! A shard executes the commands of a connection in their order (P8).
//!
//! A client sees a wrong order only if the commands conflict, or if a write falls between two
//! reads. This check compares the *positions* at which the shard has executed the commands. It
//! covers the commands that take one request, also postponed reads and those of a follower.

use std::collections::BTreeMap;

use flotilla_kv::{Answers, Origin, Outcome};
use flotilla_node::probe::{Delivery, RequestId};
use flotilla_raft::Index;
use hashbrown::HashMap;

/// A command is compared with its neighbours among so many answered commands of its connection.
const REMEMBERED: usize = 8;

/// A moment in the history of a shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Position {
    index: Index,
    within: Within,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Within {
    /// The write with this number among the entry's answers.
    Entry(usize),
    /// The read with this number among all that the shard's replicas have served.
    Table(u64),
}

/// The first and the last execution of a request. A resent read runs again.
#[derive(Clone, Copy, Debug)]
struct Executions {
    first: Position,
    last: Position,
}

/// The requests and the connections of one shard. An origin is known by the nonce of its boot.
#[derive(Debug, Default)]
pub(super) struct Pipelines {
    reads_served: u64,
    executed: HashMap<(u64, RequestId), Executions, foldhash::fast::FixedState>,
    /// By origin and connection: the last answered commands, by their places.
    answered: BTreeMap<(u64, u64), BTreeMap<u64, Executions>>,
}

impl Pipelines {
    /// Records the writes of an entry. Later answers to a write only repeat its reply.
    pub(super) fn on_executed(&mut self, index: Index, answers: &Answers) {
        for (number, answer) in answers.iter().enumerate() {
            if matches!(answer.outcome, Outcome::Reply(_)) {
                let position = Position { index, within: Within::Entry(number) };
                self.executions_of(answer.origin, RequestId::Write(answer.seq), position);
            }
        }
    }

    /// Records a read of a table that has applied `index`.
    pub(super) fn on_read(&mut self, origin: Origin, number: u64, index: Index) {
        self.reads_served += 1;
        let position = Position { index, within: Within::Table(self.reads_served) };
        let executions = self.executions_of(origin, RequestId::Read(number), position);
        executions.first = executions.first.min(position);
        executions.last = executions.last.max(position);
    }

    fn executions_of(
        &mut self,
        origin: Origin,
        request: RequestId,
        position: Position,
    ) -> &mut Executions {
        let only = Executions { first: position, last: position };
        self.executed.entry((origin.nonce, request)).or_insert(only)
    }

    /// Checks a command whose reply goes to its client. Returns whether the command was compared.
    pub(super) fn on_delivered(&mut self, delivery: Delivery) -> Result<bool, String> {
        let Delivery { origin, conn, place, request } = delivery;
        let Some(own) = self.executed.remove(&(origin.nonce, request)) else { return Ok(false) };
        let answered = self.answered.entry((origin.nonce, conn)).or_default();
        let earlier = answered.range(..place).next_back().map(|(_, it)| (*it, own));
        let later = answered.range(place + 1..).next().map(|(_, it)| (own, *it));
        answered.insert(place, own);
        if answered.len() > REMEMBERED {
            answered.pop_first();
        }
        for (before, after) in [earlier, later].into_iter().flatten() {
            if after.last < before.first {
                return Err(format!(
                    "around command {place} of connection {conn}, a command at {:?} has overtaken \
                     one at {:?}",
                    after.last, before.first
                ));
            }
        }
        Ok(earlier.is_some() || later.is_some())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ORIGIN: Origin = Origin { node: 1, incarnation: 1, nonce: 7, lane: 0 };

    /// Serves reads in this order, and delivers reads 1 and 2 to the same client.
    fn judge(served: &[u64]) -> Result<bool, String> {
        let mut pipelines = Pipelines::default();
        for number in served {
            pipelines.on_read(ORIGIN, *number, Index(5));
        }
        let delivery =
            |place| Delivery { origin: ORIGIN, conn: 3, place, request: RequestId::Read(place) };
        pipelines.on_delivered(delivery(2))?;
        pipelines.on_delivered(delivery(1))
    }

    #[test]
    fn read_may_overtake_only_if_it_is_served_again() {
        assert_eq!(judge(&[1, 2]), Ok(true));
        assert_eq!(judge(&[2, 1, 2]), Ok(true));
        assert!(judge(&[2, 1]).is_err());
    }
}
