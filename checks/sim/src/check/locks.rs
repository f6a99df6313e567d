//! No lock outlives its transaction (P16): once clients start no more, all locks are released.

use super::View;

/// Names a replica that has a lock, if there is one.
pub(crate) fn locked(view: View<'_>) -> Option<String> {
    view.machines.iter().enumerate().find_map(|(at, machine)| {
        let node = &machine.process.as_ref()?.node;
        let replica = node.inspect().find(|it| node.lock_holders(it.shard) > 0)?;
        Some(format!("node {} shard {}", at + 1, replica.shard))
    })
}
