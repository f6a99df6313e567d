//! Starts a node: validates its parameters against the state on disk, and builds its parts.
//!
//! The node state in the log says whose disk this is: the storage id, the node's number and
//! address, the founding record, and the incarnation. A disk without a node state counts as blank.
//! A start is refused if the disk seems to be the wrong one, since a voter must never act on
//! another node's promises (P4).
//!
//! Invariant: each start raises the incarnation, and the node's first write stores it. The node
//! sends nothing until that write is durable, so no two starts of one disk speak under one
//! incarnation.

use flotilla_kv::entry::Origin;
use flotilla_node_base::boot::{Boot, BootError};
use flotilla_node_base::event::Now;
use flotilla_node_base::facts::Facts;
use flotilla_node_base::log_writes::LogWrites;
use flotilla_node_clients::Clients;
use flotilla_node_clients::users::Acl;
use flotilla_node_cluster::Cluster;
use flotilla_node_cluster::founding::{Founding, NodeState, Start};
use flotilla_node_coordinator::Coordinator;
use flotilla_node_io::Io;
use flotilla_node_requests::Requests;
use flotilla_node_requests::busy::BusyMeter;
use flotilla_node_sharding::ShardingState;
use flotilla_node_sharding::ticker::Ticker;
use flotilla_node_shards::Shards;
use flotilla_node_shards::readiness::Readiness;
use flotilla_shard::{FoundingRecord, MemberState, StorageId};

use crate::node::Node;

impl Node {
    /// Starts a node. Fails if the disk or the layout can't be used, or if the node has left its
    /// cluster.
    pub fn new(boot: Boot, now: Now) -> Result<Self, BootError> {
        let missing = || BootError::Refused(format!("node {} is not in the layout", boot.me));
        let address = boot.layout.address(boot.me).ok_or_else(missing)?.to_owned();
        let mut state = state_of(&boot, &address).map_err(BootError::Refused)?;
        if state.members().is_some_and(|it| it.state_of(state.me) == MemberState::Left) {
            return Err(BootError::Left(state.me));
        }
        let is_new = boot.node_state.is_none();
        // Shards in a log that has lost its node state belong to an unknown past. The first write
        // removes them, and also those of a disk whose state asks for that by `clears`.
        let discards_shards = is_new || state.clears;
        state.clears = false;
        let found = boot.shards.keys().chain(boot.lost.keys());
        let removed = if discards_shards { found.copied().collect() } else { Vec::new() };
        // Once the disk has agreed to a layout, node numbers follow that layout.
        if state.proposed.is_none() {
            state.me = boot.me;
        }
        let me = state.me;
        state.incarnation += 1;
        let origin =
            Origin { node: me.0, incarnation: state.incarnation, nonce: boot.nonce, lane: 0 };
        state.mark_lost_replicas(&boot);
        let has_moved = state.announce(&address);
        state.start_with_seeds(boot.seeds(), now.wall_ms);
        let log_writes = LogWrites::new(state.encode(), removed);
        let layout = state.layout_in_force(&boot.layout).clone();
        // Before the founding, nodes find each other only by the addresses in the layout.
        if !state.founded && layout.address(me) != Some(&state.address) {
            let reason = format!("node {me} of the requested list is not {}", state.address);
            return Err(BootError::Refused(reason));
        }
        let skips = state.skips.clone();
        let start = Start::of(&boot.options, &address);
        let founding = Founding::new(&boot.layout, me, state, boot.options.known_level).at(start);
        let access = Acl::new(boot.options.password, boot.secrets.clone())
            .with_startup(&boot.options.startup);
        let facts = Facts::new(&boot, layout, me, address, origin, now);
        let io = Io::new(&boot, &facts);
        let mut node = Self {
            cluster: Cluster::new(founding, &boot, has_moved, now.time),
            shards: Shards::new(boot, !discards_shards, log_writes, skips, now),
            requests: Requests::default(),
            busy_meter: BusyMeter::default(),
            coordinator: Coordinator::default(),
            sharding: ShardingState::default(),
            ticker: Ticker::default(),
            backup_cut: None,
            clients: Clients::new(&facts, access),
            facts,
            io,
        };
        let Self { facts, io, shards, cluster, clients, .. } = &mut node;
        shards.readiness = Readiness::new(cluster.founding.index_bytes());
        clients.apply_first_settings(facts, io, shards, now).map_err(BootError::Refused)?;
        // A node of a founded cluster needs no peer to begin.
        if let Some(record) = node.cluster.founding.record().cloned() {
            node.join(record, now);
        }
        let users = node.cluster.founding.users();
        node.clients.begin_protected_mode(&node.facts, users).map_err(BootError::Refused)?;
        node.dispatch_notifications(now);
        Ok(node)
    }
}

/// Whether a node may change its address: its cluster is founded, and the node uses seeds or a list
/// of the same shape. With any other list the directory is most likely the wrong one.
fn may_move(state: &NodeState, boot: &Boot) -> bool {
    let fits = |record: &FoundingRecord| record.layout.shards == boot.layout.shards;
    state.record().is_some_and(|record| boot.options.serve.is_some() || fits(record))
}

/// Returns the node state on disk, or an error if this node must not use that state.
fn state_of(boot: &Boot, address: &str) -> Result<NodeState, String> {
    let mut state = match &boot.node_state {
        Some(bytes) => {
            NodeState::decode(bytes, boot.options.known_level).map_err(|error| error.to_string())?
        }
        // A disk without node state counts as blank; its shards are discarded.
        None => NodeState::new(StorageId(boot.storage_id), boot.me, address.to_owned()),
    };
    let is_new = boot.node_state.is_none();
    // This disk has belonged to some cluster, and so must not found another.
    state.forgot |= is_new && boot.has_past();
    state.check_sole_replicas(boot)?;
    // The node might otherwise agree to a second founding record.
    if boot.incomplete && !is_new && !state.founded {
        return Err("the log has lost what this node agreed to while the cluster was founded: \
                    empty its data directory and start it again"
            .to_string());
    }
    if state.proposed.is_none() {
        address.clone_into(&mut state.address);
    } else if state.address != address && !may_move(&state, boot) {
        return Err(format!(
            "the data directory belongs to node {} at {}, and this is {address}: start it with a \
             directory of its own",
            state.me, state.address
        ));
    }
    Ok(state)
}
