//! Leader append-only: a leader never overwrites or deletes entries in its log; it only appends new
//! ones [Raft §5.3, Figure 3]. Exempt are entries that it gave up before its election, because
//! their payloads were lost and no quorum can have them (P3).

use flotilla_raft::Term;
use flotilla_shard::ShardId;

use super::shadow::{Shadow, ShadowWrite};

/// Checks a node's write. `before` is its log without the write, and `leads` the term that it leads
/// in that shard. A leader may compact the prefix that a snapshot covers.
pub(crate) fn check(
    leads: Option<Term>,
    before: &Shadow,
    write: &ShadowWrite,
) -> Result<(), String> {
    let Some(term) = leads.filter(|term| *term == write.hard_state.term) else { return Ok(()) };
    let shard: ShardId = write.shard;
    let own = |what: &str| format!("shard {shard}: leads term {term} and {what}");
    if let Some(first) = write.first()
        && first <= before.last()
        && !before.holes().contains(&first)
    {
        let last = before.last();
        return Err(own(&format!("overwrites its own entries {first}..={last}")));
    }
    match write.snapshot {
        Some((index, snapshot_term)) if before.term_at(index) != Some(snapshot_term) => {
            Err(own(&format!("drops its log for a snapshot at {index} that it does not contain")))
        }
        _ => Ok(()),
    }
}
