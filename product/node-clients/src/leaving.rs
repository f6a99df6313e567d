//! The clients of a node that leaves the cluster (P22).
//!
//! The node serves as usual until its last replica has moved away. Then the node drains: it starts
//! no new work, so that its leave can end. Its clients go on at other nodes:
//!
//! | command | outcome |
//! |---|---|
//! | in a pipeline that has begun | is forwarded, or the client might repeat the whole pipeline |
//! | with a key, on the cluster port | gets `MOVED` |
//! | a `SCAN` by itself, on the cluster port | gets `CLUSTERDOWN` |
//! | any other that needs the cluster | is not started; the connection closes after its replies |
//!
//! The peers close their links to the node before the node learns that it has left. So the cluster
//! port answers by a [`LastMap`] from the start of the drain on.

use flotilla_kv::command::{AclVerb, ConfigVerb, Local, Route, Spec};
use flotilla_node_base::event::PortKind;
use flotilla_node_base::facts::Facts;
use flotilla_node_shards::primaries::Roles;
use flotilla_shard::{Slot, slot_of};

use crate::Clients;
use crate::connection::{Caller, Client};
use crate::metadata::gate::{needs_cluster, runs_when_cut_off};
use crate::status::Status;

/// GLIDE continues a scan at a slot's new primary after this code. After a closed connection, GLIDE
/// fails the scan and keeps its old map. Source: `is_scanwise_retryable_error` in GLIDE.
const SCAN_ELSEWHERE: &[u8] =
    b"-CLUSTERDOWN this node leaves the cluster: read the map again, and scan its primaries\r\n";

/// The cluster as a draining node has last seen it. Clients read the map from the node that has
/// redirected them, and some would accept an empty map.
#[derive(Debug)]
pub struct LastMap {
    /// The cluster's status as the node last knew it.
    pub status: Status,
    /// The primaries and replicas at that time.
    pub roles: Roles,
}

impl LastMap {
    /// The IP and the cluster port of a slot's primary.
    fn address_of(&self, slot: Slot) -> Option<(&str, u16)> {
        let range = self.roles.ranges.iter().find(|it| (it.first..=it.last).contains(&slot))?;
        let node = self.status.nodes.iter().find(|node| node.id == range.node.0)?;
        let is_usable = node.cluster_port > 0 && node.id != self.status.me;
        is_usable.then_some((&node.ip, node.cluster_port))
    }
}

impl Clients {
    /// Sets the map for the cluster clients of a draining node; `None` if the node stays.
    pub fn set_last_map(&mut self, map: Option<LastMap>) {
        self.last_map = map.map(Box::new);
    }
}

/// Whether a draining node must leave a command to other nodes.
#[cold]
pub(super) fn turns_away(facts: &Facts, caller: &Caller, spec: &Spec) -> bool {
    // An `EXEC` that has started must get its outcome, and a command about the connection or the
    // node needs no other node.
    let is_loading = false;
    if caller.client.has_started(spec) || runs_when_cut_off(spec, is_loading) {
        return false;
    }
    // The time limit keeps an endless pipeline from holding up the leave.
    if caller.is_in_pipeline() && facts.last_now.time < facts.run_state.forwards_until {
        return false;
    }
    needs_cluster(spec) || may_change_users(spec)
}

/// The error with which a draining node sends a cluster client to another node, if there is one.
#[cold]
pub(super) fn redirection(map: Option<&LastMap>, caller: &Caller, spec: &Spec) -> Option<Vec<u8>> {
    let client = &caller.client;
    if client.port_kind() != PortKind::Cluster {
        return None;
    }
    // A client resends its whole pipeline after `CLUSTERDOWN` (P7), so the scan must be alone.
    let is_alone = !caller.is_in_pipeline() && !caller.has_input() && client.queued().is_none();
    if spec.route == Route::Scan && is_alone {
        return Some(SCAN_ELSEWHERE.to_vec());
    }
    let slot = first_slot(client, spec)?;
    let (ip, port) = map?.address_of(slot)?;
    let ip = client.reachable_ip(ip);
    Some(format!("-MOVED {slot} {ip}:{port}\r\n").into_bytes())
}

/// The slot of the first key of a command, or of the transaction that the command executes.
fn first_slot(client: &Client, spec: &Spec) -> Option<Slot> {
    let slot_in = |spec: &Spec, args| spec.keys(args).ok()?.next().map(|(_, key)| slot_of(key));
    if spec.route != Route::Exec {
        return slot_in(spec, client.args());
    }
    client.queued()?.iter().find_map(|queued| slot_in(queued.spec, queued.args.as_args()))
}

/// Whether a node-local command may write to the meta shard, and so needs the cluster after all.
fn may_change_users(spec: &Spec) -> bool {
    matches!(
        spec.route,
        Route::Local(
            Local::Acl(AclVerb::SetUser | AclVerb::DelUser | AclVerb::Load)
                | Local::Config(ConfigVerb::Set)
        )
    )
}
