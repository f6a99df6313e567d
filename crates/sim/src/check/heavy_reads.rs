//! Each leader executes a heavy read once.
//!
//! A lost reply justifies another execution, and the origin then sends the read in a new epoch. So
//! the check forbids these two cases:
//!
//! - The leader executes the same copy of a read twice.
//! - The leader's own node takes a running execution for lost, and the leader executes the new copy
//!   too. No network lies between the two, so only a mistaken timeout can be the cause.

use std::collections::BTreeMap;

use flotilla_kv::Origin;
use flotilla_node::probe::Execution;

/// The latest execution of each heavy read of one shard, by the read's origin and number.
#[derive(Debug, Default)]
pub(super) struct HeavyReads(BTreeMap<(Origin, u64), Latest>);

#[derive(Debug)]
struct Latest {
    execution: Execution,
    is_running: bool,
    /// The epoch that a timeout at the leader's node has begun while the execution ran.
    needless_epoch: Option<u64>,
}

impl HeavyReads {
    pub(super) fn on_start(&mut self, execution: Execution) -> Result<(), String> {
        let Execution { origin, id, epoch, term, .. } = execution;
        let latest = Latest { execution, is_running: true, needless_epoch: None };
        let Some(earlier) = self.0.insert((origin, id), latest) else { return Ok(()) };
        let is_needless = earlier.execution.epoch == epoch || earlier.needless_epoch == Some(epoch);
        if is_needless && earlier.execution.term == term {
            let node = origin.node;
            return Err(format!("the leader executes heavy read {id} of node {node} again"));
        }
        Ok(())
    }

    pub(super) fn on_resent(&mut self, origin: Origin, epoch: u64) {
        for (_, latest) in self.0.range_mut((origin, 0)..=(origin, u64::MAX)) {
            if latest.is_running {
                latest.needless_epoch = Some(epoch);
            }
        }
    }

    pub(super) fn on_reply(&mut self, origin: Origin, id: u64) {
        let Some(latest) = self.0.get_mut(&(origin, id)) else { return };
        latest.is_running = false;
        // A node may resend during a scan. If the scan ends before the copy arrives, the reply has
        // the old epoch, and is lost.
        if latest.execution.is_search {
            latest.needless_epoch = None;
        }
    }
}

#[cfg(test)]
mod tests {
    use flotilla_raft::Term;

    use super::*;

    const ORIGIN: Origin = Origin { node: 1, incarnation: 1, nonce: 1, lane: 0 };

    fn start(reads: &mut HeavyReads, term: u64, epoch: u64) -> bool {
        let term = Term(term);
        reads.on_start(Execution { origin: ORIGIN, id: 7, epoch, term, is_search: false }).is_ok()
    }

    #[test]
    fn only_a_lost_reply_or_a_new_leader_justifies_another_execution() {
        let reads = &mut HeavyReads::default();
        assert!(start(reads, 1, 1) && start(reads, 2, 1) && start(reads, 2, 2));
        assert!(!start(reads, 2, 2), "the same copy");
        reads.on_resent(ORIGIN, 3);
        reads.on_reply(ORIGIN, 7);
        assert!(!start(reads, 2, 3), "a timeout during the job");
        reads.on_reply(ORIGIN, 7);
        reads.on_resent(ORIGIN, 4);
        assert!(start(reads, 2, 4));
    }
}
