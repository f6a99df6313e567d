//! Recovery: a node boots with exactly the writes that were reported durable, including votes and
//! terms, and perhaps with some later frames, whole and in order (P3).
//!
//! A shard that the node reports as lost is exempt, since its replica is dead (P4). But damage to
//! one frame may cost only payloads, since the next frame repeats its table (P2).
//!
//! This property is stronger than durability on a majority: no node may lose anything, so no
//! guarantee depends on another node's luck.

use std::collections::BTreeMap;

use flotilla_raft::Recovered;
use flotilla_shard::ShardId;
use flotilla_storage::RecoveredLane;

use super::shadow::NodeLogs;

/// Checks a recovered log. Returns the number of its frames beyond those known to be durable.
pub(crate) fn check(
    logs: &mut NodeLogs,
    found: &BTreeMap<ShardId, Recovered>,
    lost: &BTreeMap<ShardId, Recovered>,
) -> Result<usize, String> {
    logs.on_boot(found, lost).map_err(|wrong| format!("came up with another log: {wrong}"))
}

/// Checks that a node loses no shard when one frame of an intact log was made unreadable.
pub(crate) fn forgets_nothing(lane: &RecoveredLane) -> Result<(), String> {
    if lane.lost.is_empty() && !lane.incomplete {
        return Ok(());
    }
    let lost: Vec<String> = lane.lost.keys().map(ToString::to_string).collect();
    let lost = lost.join(", ");
    Err(format!("lost more than payloads with one frame (P2): shards [{lost}]"))
}
