//! The memory budget (P35): applied entries leave the memory, whatever a peer lacks, and every
//! other buffer shrinks to its share once its work is done.

use flotilla_node::Node;
use flotilla_shard::META;

/// Under pressure, an idle connection keeps buffers of at most this size.
const CONNECTION_BYTES: u64 = 16 << 10;
/// A node keeps its newest script whatever the budget. No simulated script is longer than this.
const SCRIPT_BYTES: u64 = 1 << 10;
/// The pool of empty buffers has a fixed size.
const POOL_BYTES: u64 = 4 << 20;

/// Checks that each log whose entries are all applied and durable keeps no more than the budget in
/// memory. Returns the number of such logs with entries that are only on disk.
pub(crate) fn check_logs(node: &Node) -> Result<u64, String> {
    let (budget, mut longer) = (node.budget_bytes(), 0);
    for replica in node.inspect().filter(|it| it.shard != META && it.applied == it.last) {
        let Some(core) =
            node.core(replica.shard).filter(|it| it.status().durable_index == replica.last)
        else {
            continue;
        };
        let (shard, kept) = (replica.shard, core.memory_bytes());
        if kept > budget {
            return Err(format!("shard {shard} keeps {kept} bytes of log; the budget is {budget}"));
        }
        longer += u64::from(core.is_only_on_disk(core.status().snapshot_index.next()));
    }
    Ok(longer)
}

/// Checks all buffers of a node at rest, with so many connections: no request is open, no key
/// moves, no reader of changes is left, and all keys were removed. The feed of a node that has
/// failed stays until its lease ends, so a run with such feeds says `may_keep_feeds`.
pub(crate) fn check_at_rest(
    node: &Node,
    connections: u64,
    may_keep_feeds: bool,
) -> Result<(), String> {
    let budget = node.budget_bytes();
    for (name, bytes) in node.buffers() {
        let bytes_max = match name.as_str() {
            "log" => budget + node.core(META).map_or(0, flotilla_raft::Raft::memory_bytes),
            "feeds" if may_keep_feeds => continue,
            "pool" => POOL_BYTES,
            "disk" | "snapshots" | "feeds" | "moves" | "tracking" => 0,
            "requests" | "replies" => budget + connections * CONNECTION_BYTES,
            "links" => budget,
            "scripts" => SCRIPT_BYTES.max(budget / 4),
            _ => return Err(format!("the buffer for {name} has no bound")),
        };
        if bytes > bytes_max {
            return Err(format!("{bytes} bytes of {name} stay at rest; at most {bytes_max} may"));
        }
    }
    Ok(())
}
