//! Sessions on cluster ports (P10). Such a session mostly uses one key, and follows `MOVED` to that
//! key's primary. Most of these sessions send `READONLY`, and then read the other keys too.

use flotilla_node::PortKind;
use flotilla_resp::Value;

use super::{Pending, Sessions};
use crate::cluster::Cluster;
use crate::features::Feature;
use crate::layout::CLUSTER_PORT;
use crate::mixed::call::{Call, Item};
use crate::mixed::composer::ClusterClient;
use crate::mixed::replies::code;
use crate::mixed::{KEYS, members};

/// The chance that a session sends `READONLY`, percent.
const READ_ONLY_PERCENT: u64 = 70;
/// In a calm cluster, a client finds a slot's primary after so many redirections. The second one
/// follows a leadership transfer.
const REDIRECTIONS_MAX: u32 = 2;

/// A `MOVED` that a session follows.
#[derive(Clone, Debug)]
pub(super) struct Redirection {
    pub(super) machine: usize,
    /// The position of the key that the session uses there.
    key: usize,
    slot: String,
    /// The number of redirections in a row for this slot.
    count: u32,
}

/// Draws whether a session of the default or the restricted user dials a cluster port.
pub(super) fn draw_client(
    cluster: &mut Cluster,
    redirection: Option<&Redirection>,
) -> Option<ClusterClient> {
    let random = &mut cluster.random;
    let key = match redirection {
        Some(redirection) => redirection.key,
        None if random.chance(cluster.config.workload.cluster_session_percent) => {
            random.position(KEYS)
        }
        None => return None,
    };
    Some(ClusterClient { key, is_read_only: random.chance(READ_ONLY_PERCENT) })
}

impl Sessions {
    /// Counts an answered call on a cluster port, and notes the redirection in its reply.
    pub(super) fn follow_moved(
        &mut self,
        cluster: &mut Cluster,
        at: usize,
        pending: &Pending,
    ) -> Result<(), String> {
        let session = &mut self.all[at];
        let connection = &mut session.connection;
        let Some(client) = connection.cluster_client else { return Ok(()) };
        let keys = pending.call.steps().fold(0, |all, step| all | step.keys);
        let error = pending.replies.last().and_then(Value::as_error);
        let Some(error) = error.filter(|error| code(error) == "MOVED") else {
            cluster.counters.cluster_port_calls += u64::from(keys != 0 && error.is_none());
            return Ok(());
        };
        cluster.counters.sessions_redirected += 1;
        let [_, slot, address] = error.split(' ').collect::<Vec<_>>()[..] else {
            return Err("the redirection is malformed".to_owned());
        };
        let may_be_outdated =
            !cluster.is_calm_at(pending.sent) && address.ends_with(&format!(":{CLUSTER_PORT}"));
        let machine = match cluster.machine_at(address) {
            Some((machine, PortKind::Cluster)) => machine,
            // The machine has restarted with a new address, which the node can't know yet.
            None if may_be_outdated => return Ok(()),
            _ => return Err("the redirection names no cluster port".to_owned()),
        };
        let is_settled =
            cluster.is_calm_at(pending.sent) && !cluster.config.features.has(Feature::Moves);
        let is_read =
            matches!(&pending.call, Call::Single(Item::Command(step)) if !step.spec.is_write());
        let has_all_shards =
            cluster.checkers.voters.values().all(|voters| voters.contains(&connection.machine));
        if is_settled && is_read && client.is_read_only && has_all_shards {
            return Err("a replica redirects a read after READONLY".to_owned());
        }
        if session.redirection.is_some() {
            return Ok(());
        }
        let before = connection.followed.as_ref().filter(|it| is_settled && it.slot == slot);
        let count = before.map_or(0, |it| it.count) + u32::from(is_settled);
        if count > REDIRECTIONS_MAX {
            return Err("the redirections don't end".to_owned());
        }
        let key = members(keys).next().unwrap_or(client.key);
        session.redirection = Some(Redirection { machine, key, slot: slot.to_owned(), count });
        Ok(())
    }
}
