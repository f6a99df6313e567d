//! Messages for the operator about the founding: which node is affected, and what to do.
//!
//! Each function only formats the case that its comment names; `mod.rs` and `disks.rs` decide. The
//! witness (`start.rs`) is the peer that has reported the case. The texts say "data directory" or
//! "disk" for the same thing.

use std::fmt::Write as _;

use flotilla_node_base::options::FORMER_DISK_IS_LOST;
use flotilla_node_base::small_map::SmallMap;
use flotilla_node_io::transport::codec::{Hello, Seeds};
use flotilla_shard::{ClusterId, FoundingRecord, Layout, Membership, NodeId, ShardId, StorageId};

/// The cluster knows another disk at this node's address.
pub(super) fn wiped(
    (record, members): (&FoundingRecord, &Membership),
    me: NodeId,
    own: StorageId,
    witness: &Hello,
) -> String {
    let known = first_disk(members, me);
    let mut text = format!(
        "{} knows {} as a member of cluster {} with the disk {known}, but this data directory is \
         {own}: the directory is new, or was emptied or replaced. The former replicas are lost, \
         and the node requests new ones",
        sender(witness),
        name(&record.layout, me),
        record.cluster_id(),
    );
    let alone: Vec<ShardId> =
        members.votes_of(me).filter(|&it| members.has_one_replica(it)).collect();
    if !alone.is_empty() {
        let _ = write!(text, ". No other node had {}, which is lost", name_shards(&alone));
    }
    text
}

/// Another machine runs as this node, and no shard needs this disk.
pub(super) fn replaced(me: NodeId, witness: NodeId) -> String {
    format!(
        "node {witness} reports that another machine has become node {me} while this one was down, \
         and that all data is on other disks: this machine joins as a new node"
    )
}

/// A cluster knows this node's address, but the reporting member is not in this node's list.
pub(super) fn other_founded(record: &FoundingRecord, witness: &str, address: &str) -> String {
    format!(
        "{witness} knows {address} as a member of cluster {}, and is not in the list this node was \
         started with: that cluster is left alone. To come back to it, start this node with its \
         list: {}",
        record.cluster_id(),
        list(record.layout.nodes.iter().cloned()),
    )
}

/// Shards without another replica continue from a disk that may lack writes.
pub(super) fn goes_on_alone(alone: &[ShardId], reason: &str) -> String {
    format!(
        "{reason}. There is no other replica of {}: the node continues with the data on this disk, \
         and acknowledged writes may be missing",
        name_shards(alone)
    )
}

/// The cluster needs this node's former disk: without that disk some shards have no leader.
pub(super) fn replacement_blocked(
    (record, members): (&FoundingRecord, &Membership),
    me: NodeId,
    witness: &Hello,
    leaderless: &[ShardId],
) -> String {
    let alone: Vec<ShardId> =
        leaderless.iter().copied().filter(|&shard| members.has_one_replica(shard)).collect();
    let advice = if alone.is_empty() {
        "start more of the other nodes; if they are lost too, ".to_string()
    } else {
        format!("so is {}, which no other node had: to continue anyway, ", name_shards(&alone))
    };
    format!(
        "{} knows {} as a member of cluster {} with the disk {}, and this data directory is a \
         different one. This data directory cannot replace the previous one yet, for lack of a \
         leader of {}. If the previous data directory still exists, perhaps unmounted, start this \
         node with it. If it is lost, {advice}put an empty file '{FORMER_DISK_IS_LOST}' into this \
         data directory and start the node again",
        sender(witness),
        name(&record.layout, me),
        record.cluster_id(),
        first_disk(members, me),
        name_shards(leaderless),
    )
}

/// This disk belonged to a cluster, and no peer has identified that cluster yet.
pub(super) fn forgot(layout: &Layout, me: NodeId) -> String {
    let others = layout.node_ids().filter(|&node| node != me);
    let others: Vec<String> = others.map(|node| name(layout, node)).collect();
    let ask = if others.is_empty() {
        "No other node can identify the cluster".to_string()
    } else {
        format!("Start {}, which can identify the cluster", others.join(" or "))
    };
    format!(
        "the log in this data directory is damaged where it identifies the node, and cannot be \
         used. {ask}. To begin a new cluster without the stored data, empty the directory"
    )
}

/// A peer has connected with another disk than before.
pub(super) fn newer_disk(hello: &Hello) -> String {
    format!(
        "{} has a new disk, {}: its previous disk is ignored from now on",
        sender(hello),
        hello.storage_id,
    )
}

/// The cluster gives this node another number.
pub(super) fn renumbered(record: &FoundingRecord, me: NodeId) -> String {
    format!(
        "in cluster {} this is {}: start it with the list the cluster was founded with, {}",
        record.cluster_id(),
        name(&record.layout, me),
        list(record.layout.nodes.iter().cloned()),
    )
}

/// The cluster was founded with this disk, but this disk has agreed to another record.
pub(super) fn other_promise(record: &FoundingRecord, witness: NodeId) -> String {
    format!(
        "{} is in cluster {}, which was founded with this disk, but this disk has agreed to \
         another founding: an older disk image was restored. Start the node with the latest state \
         of its disk",
        name(&record.layout, witness),
        record.cluster_id(),
    )
}

/// The address is not a member of the cluster that answered.
pub(super) fn not_a_member(record: &FoundingRecord, address: &str) -> String {
    format!(
        "cluster {} is founded already and {address} is not in it; it has {}. To join it, start \
         this node with `flotilla serve`; for a separate cluster, use a separate node list",
        record.cluster_id(),
        list(record.layout.nodes.iter().cloned()),
    )
}

/// The start arguments differ from the founded layout.
pub(super) fn other_arguments(counts: &Layout, asked: &Layout) -> String {
    format!(
        "the list this node was started with is ignored, because the cluster was founded with \
         another one: {}. More nodes join by `flotilla serve`",
        difference(counts, asked, "the cluster's", "this start's"),
    )
}

/// A node was started with another list, which blocks the founding.
pub(super) fn other_list(ours: &Layout, theirs: &Layout, hello: &Hello) -> String {
    format!(
        "{} was started with another list: {}. The cluster can be founded only when all nodes are \
         given the same",
        theirs.address(hello.from).unwrap_or("a node"),
        difference(ours, theirs, "this node's", "its"),
    )
}

/// The short form of [`other_list`], for the node's status. The status finds the node's address in
/// the first word.
pub(super) fn answers_with_other_list(ours: &Layout, theirs: &Layout, hello: &Hello) -> String {
    let who = theirs.address(hello.from).unwrap_or("a node");
    format!("{who} answers, but {}", difference(ours, theirs, "this node's", "its"))
}

/// A node that is not a member sent a hello to a founded node.
pub(super) fn stranger(layout: &Layout, hello: &Hello) -> String {
    if hello.layout_digest != layout.digest() {
        return "sent this cluster's identity to a node that was started with another list"
            .to_string();
    }
    format!(
        "{} connected with the disk {}, which is not the one the cluster knows: its data directory \
         was emptied or replaced. The node is notified, and rejoins with the new disk",
        name(layout, hello.from),
        hello.storage_id,
    )
}

/// The peer is a member of another cluster.
pub(super) fn other_cluster(ours: ClusterId, theirs: ClusterId, hello: &Hello) -> String {
    format!("node {} belongs to cluster {theirs}, this one to {ours}: refused", hello.from)
}

/// The peer is of a clone of this cluster, or of the original of this clone.
pub(super) fn other_seeds(ours: &Seeds, hello: &Hello) -> String {
    format!(
        "{} was started with other seeds than this node's ({}), and so counts as a node of a \
         separate cluster on copied disks: refused. If the two are one cluster, start all nodes \
         with the same seeds",
        hello.address,
        ours.addresses.join(","),
    )
}

/// The peer has this node's own disk id.
pub(super) fn own_disk(layout: &Layout, hello: &Hello) -> String {
    format!(
        "{} has connected with this node's own disk id: its data directory is a copy of this \
         node's, or this node has connected to itself",
        name(layout, hello.from),
    )
}

/// The peer expected another node at this address.
pub(super) fn wrong_number(me: NodeId, hello: &Hello) -> String {
    format!(
        "a link from node {} to node {} has arrived at node {me}: an address leads to the wrong \
         node",
        hello.from, hello.to,
    )
}

/// Two nodes have one disk.
pub(super) fn duplicate_disks(layout: &Layout, (one, other): (NodeId, NodeId)) -> String {
    format!(
        "the cluster can't be founded: {} and {} have the same disk, as one data directory is a \
         copy of the other. Stop one of the two, empty its data directory and start it again",
        name(layout, one),
        name(layout, other),
    )
}

/// All nodes are up, none is founded, and the proposals can't be fulfilled. A proposal names every
/// disk, so emptying one proposer's directory invalidates all proposals: all must be emptied.
pub(super) fn obstacle(
    layout: &Layout,
    ids: &[StorageId],
    proposals: &SmallMap<NodeId, &FoundingRecord>,
) -> String {
    let replaced: Vec<String> = layout
        .node_ids()
        .zip(ids)
        .filter(|&(node, &id)| proposals.values().any(|other| other.storage_id(node) != Some(id)))
        .map(|(node, _)| name(layout, node))
        .collect();
    let agreed = list(proposals.keys().map(|&node| name(layout, node)));
    let empty = format!("stop {agreed}, empty their data directories and start them again");
    if replaced.is_empty() {
        return format!(
            "the cluster can't be founded: {agreed} have agreed to different foundings. Nothing is \
             stored in the cluster yet: {empty}"
        );
    }
    let replaced = list(replaced.into_iter());
    format!(
        "the cluster can't be founded: the data directory of {replaced} was emptied or replaced \
         after {agreed} had agreed to found it with the old one. Either start {replaced} with the \
         old data directory, or, as nothing is stored in the cluster yet, {empty}"
    )
}

/// Describes briefly how two lists differ. `ours` names the owner of `one`, and `theirs` that of
/// `other`.
fn difference(one: &Layout, other: &Layout, ours: &str, theirs: &str) -> String {
    let lacks = |from: &Layout, of: &Layout| {
        let missing = of.nodes.iter().filter(|address| from.node_at(address).is_none());
        missing.cloned().collect::<Vec<String>>()
    };
    let mut parts = Vec::new();
    for (which, missing) in [(theirs, lacks(other, one)), (ours, lacks(one, other))] {
        if !missing.is_empty() {
            parts.push(format!("{which} list lacks {}", list(missing.into_iter())));
        }
    }
    if parts.is_empty() && one.nodes != other.nodes {
        parts.push("they have the same nodes in another order".to_string());
    }
    if parts.is_empty() {
        parts.push(format!(
            "they have the same nodes, but the shards are {} in {ours} list and {} in {theirs}",
            shards(one),
            shards(other),
        ));
    }
    parts.join(", ")
}

/// Formats the nodes of every shard: `[1 2 3] [2 3 4]`.
fn shards(layout: &Layout) -> String {
    let shard = |nodes: &Vec<NodeId>| {
        let nodes: Vec<String> = nodes.iter().map(NodeId::to_string).collect();
        format!("[{}]", nodes.join(" "))
    };
    layout.shards.iter().map(shard).collect::<Vec<String>>().join(" ")
}

fn name(layout: &Layout, node: NodeId) -> String {
    layout.address(node).map_or_else(|| format!("node {node}"), |at| format!("node {node} ({at})"))
}

fn sender(hello: &Hello) -> String {
    format!("node {} ({})", hello.from, hello.address)
}

/// The id of the disk with which a node founded or joined the cluster.
fn first_disk(members: &Membership, node: NodeId) -> StorageId {
    members.member(node).map_or_default(|member| member.storage_id)
}

fn name_shards(shards: &[ShardId]) -> String {
    list(shards.iter().map(|shard| format!("shard {shard}")))
}

/// Formats a list: `a`, `a and b`, `a, b and c`.
fn list(items: impl Iterator<Item = String>) -> String {
    let items: Vec<String> = items.collect();
    match items.split_last() {
        Some((last, rest)) if !rest.is_empty() => format!("{} and {last}", rest.join(", ")),
        _ => items.concat(),
    }
}
