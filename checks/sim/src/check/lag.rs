//! A readable replica applies committed entries without delay: each turn applies entries up to a
//! limit, and the next turn follows at once. Otherwise reads would wait at a replica that claims to
//! serve.

use flotilla_kv::execute::WORK_PER_BYTE;
use flotilla_node::{Inspection, Node, Now};

/// A turn applies this many bytes of entries, or does as much work on fewer.
const ONE_TURN_BYTES: u64 = 256 << 10;

/// A follower may defer entries for its snapshot for this long, microseconds.
const DEFERRED_MAX: u64 = 100_000;

/// Checks a replica after a turn with this much work, given the commit index that was not applied
/// after the previous turn. Returns that index for the next turn.
pub(crate) fn check(
    node: &Node,
    replica: &Inspection,
    before: Option<u64>,
    work: u64,
    now: Now,
) -> Result<Option<u64>, String> {
    if !replica.readable
        || replica.awaits_job
        || replica.deferred_until.is_some_and(|until| until.since(now.time) <= DEFERRED_MAX)
        || replica.halted
        || replica.applied >= replica.commit
    {
        return Ok(None);
    }
    let core = node.core(replica.shard);
    let Some(core) = core.filter(|core| core.damaged() == 0 && !core.lacks_state()) else {
        return Ok(None);
    };
    // The node waits for its disk to load the next entry.
    if core.has_backlog() && core.is_only_on_disk(replica.applied.next()) {
        return Ok(None);
    }
    if node.deadline() > now.time {
        return Err(format!(
            "has applied only {} of {} committed entries, and is idle",
            replica.applied, replica.commit
        ));
    }
    // Flow control hands the node only a part of the entries in each turn.
    if core.has_backlog() {
        return Ok(None);
    }
    let had_room =
        core.committed_log_bytes() < ONE_TURN_BYTES && work < ONE_TURN_BYTES * WORK_PER_BYTE;
    match before {
        Some(before) if replica.applied.0 < before && had_room => Err(format!(
            "has applied only {} entries, although {before} were committed a turn ago",
            replica.applied
        )),
        _ => Ok(Some(replica.commit.0)),
    }
}
