//! The `CLUSTER` commands: present the cluster as Redis Cluster clients expect it.
//!
//! A Flotilla node may lead several shards and follow in others, but Redis knows only masters and
//! replicas. So the primary of any slot is a master in every reply, and is no replica of other
//! slots. Many clients keep one role for each address, and would otherwise leave that node out of
//! `SCAN` and `DBSIZE`. A replica has one master, and appears in all ranges of that master. Every
//! slot always has a primary, so no reply waits for an election.
//!
//! `node-shards/primaries.rs` decides each slot's primary; this file only formats the roles, from
//! this node's view. Only the cluster port redirects.
//!
//! All ports in the replies are cluster ports. The plain port gives the same replies, so a cluster
//! client may connect to either. The exceptions are the commands with which a library *detects* a
//! cluster: such a library would then reject the commands that the plain port exists for.
//!
//! Source: the shapes of Redis 7's replies, and the fields that its clients read.

use std::cell::LazyCell;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write;

use flotilla_kv::command::ClusterVerb;
use flotilla_node_base::event::PortKind;
use flotilla_node_base::small_map::SmallMap;
use flotilla_node_shards::primaries::{Roles, SlotRange};
use flotilla_resp::encode;
use flotilla_shard::{META, MemberState, NodeId, SLOTS, Slot, slot_of};

use super::{View, error_about, integer, text};
use crate::connection::{Client, Protocol, reachable_ip};
use crate::status::{NodeStatus, ShardStatus, Status};

/// `CLUSTER` and its subcommands, except `HELP`.
pub(super) fn reply(client: &Client, verb: ClusterVerb, view: &dyn View, out: &mut Vec<u8>) {
    if client.port_kind() == PortKind::Plain && detects_cluster(client, verb) {
        return encode::error(out, "ERR This instance has cluster support disabled");
    }
    let word = client.args().get(2).unwrap_or_default();
    // Some subcommands need no status, which is costly to build.
    let status = LazyCell::new(|| view.cluster_status());
    let topology = || Topology::new(&status, view.roles(), client.local());
    match verb {
        ClusterVerb::KeySlot => encode::integer(out, slot_of(word).0.into()),
        ClusterVerb::CountKeysInSlot => count_keys_in_slot(client, view, out),
        ClusterVerb::GetKeysInSlot => list_keys_in_slot(client, view, out),
        ClusterVerb::Slots => topology().slots(out),
        ClusterVerb::Shards => topology().shards(out),
        ClusterVerb::Nodes => text(out, &topology().nodes()),
        ClusterVerb::Info => text(out, &topology().info()),
        ClusterVerb::MyId => encode::bulk(out, topology().my_name()),
        ClusterVerb::MyShardId => encode::bulk(out, topology().my_shard_name()),
        ClusterVerb::Links => topology().links(out),
        ClusterVerb::Replicas => topology().replicas(word, out),
    }
}

/// Whether a client sends this subcommand to learn whether the server is a cluster. Sources:
/// `NewClient` in rueidis and its fork valkey-go; `newRedisMeta` in JuiceFS, which uses go-redis.
fn detects_cluster(client: &Client, verb: ClusterVerb) -> bool {
    let library = client.session().library_name.as_slice();
    match verb {
        // StackExchange.Redis
        ClusterVerb::Nodes => true,
        ClusterVerb::Slots | ClusterVerb::Shards => {
            library.starts_with(b"rueidis") || library == b"valkey"
        }
        // The first releases of go-redis 9 send `HELLO 3`, but no name.
        ClusterVerb::Info if library.is_empty() => client.protocol() == Protocol::Resp3,
        ClusterVerb::Info => library.starts_with(b"go-redis"),
        _ => false,
    }
}

/// `CLUSTER COUNTKEYSINSLOT slot`: counts in the local replica, like Redis; 0 without one.
fn count_keys_in_slot(client: &Client, view: &dyn View, out: &mut Vec<u8>) {
    let Some(slot) = client.args().get(2).and_then(integer) else {
        return encode::error(out, b"ERR value is not an integer or out of range");
    };
    match u16::try_from(slot) {
        Ok(slot) if slot < SLOTS => {
            let keys = view.keys_in_slot(Slot(slot)).unwrap_or(0);
            encode::integer(out, keys as i64);
        }
        _ => encode::error(out, b"ERR Invalid slot"),
    }
}

/// `CLUSTER GETKEYSINSLOT slot count`
fn list_keys_in_slot(client: &Client, view: &dyn View, out: &mut Vec<u8>) {
    let [Some(slot), Some(count)] = [2, 3].map(|at| client.args().get(at).and_then(integer)) else {
        return encode::error(out, b"ERR value is not an integer or out of range");
    };
    match (u16::try_from(slot), usize::try_from(count)) {
        (Ok(slot), Ok(count)) if slot < SLOTS => view.list_keys_in_slot(Slot(slot), count, out),
        _ => encode::error(out, b"ERR Invalid slot or number of keys"),
    }
}

/// The node's status in Redis Cluster's terms.
pub(super) struct Topology<'a> {
    status: &'a Status,
    /// The address that the client connected to, `ip:port`.
    dialled: &'a str,
    nodes: SmallMap<u32, &'a NodeStatus>,
    /// The ranges with their masters, ascending.
    ranges: Vec<SlotRange>,
    /// All nodes shown as the master of some range.
    masters: BTreeSet<u32>,
    /// The master of each replica.
    replicas: BTreeMap<NodeId, NodeId>,
}

impl<'a> Topology<'a> {
    /// Builds the topology for a client that connected to `dialled` (`ip:port`).
    pub(super) fn new(status: &'a Status, roles: Roles, dialled: &'a str) -> Self {
        let Roles { mut ranges, replicas } = roles;
        let nodes: SmallMap<_, _> = status.nodes.iter().map(|node| (node.id, node)).collect();
        // Clients read a range's first node as its master. Without one, the slots are unassigned.
        ranges.retain(|range| nodes.get(&range.node.0).is_some());
        let masters = ranges.iter().map(|range| range.node.0).collect();
        Self { status, dialled, nodes, ranges, masters, replicas }
    }

    /// A master, then its replicas. Clients should not begin to read at a replica that leaves.
    fn members(&self, master: NodeId) -> Vec<&'a NodeStatus> {
        let status_of = |node: &NodeId| self.nodes.get(&node.0).copied();
        let replicas = self.replicas.iter().filter(|(_, of)| **of == master);
        let replicas = replicas.filter_map(|(replica, _)| status_of(replica));
        let staying = replicas.filter(|replica| replica.state == MemberState::Active);
        status_of(&master).into_iter().chain(staying).collect()
    }

    /// The IP at which the client can reach a node.
    pub(super) fn ip(&self, node: &'a NodeStatus) -> &'a str {
        reachable_ip(&node.ip, self.dialled)
    }

    /// `CLUSTER SLOTS`. Omits unreachable replicas, since clients connect to every listed node.
    fn slots(&self, out: &mut Vec<u8>) {
        encode::array_header(out, self.ranges.len());
        for range in &self.ranges {
            let mut members = self.members(range.node);
            members.retain(|node| node.linked || node.id == range.node.0);
            encode::array_header(out, 2 + members.len());
            encode::integer(out, range.first.0.into());
            encode::integer(out, range.last.0.into());
            for node in members {
                encode::array_header(out, 4);
                encode::bulk(out, self.ip(node));
                encode::integer(out, cluster_port(node).into());
                encode::bulk(out, &node.name);
                encode::map_header(out, 0);
            }
        }
    }

    /// `CLUSTER SHARDS`: an entry for each shard.
    fn shards(&self, out: &mut Vec<u8>) {
        let mut entries = BTreeMap::<_, Vec<Slot>>::new();
        for SlotRange { first, last, shard, node } in &self.ranges {
            entries.entry((shard.0, node.0)).or_default().extend([*first, *last]);
        }
        encode::array_header(out, entries.len());
        for ((shard, master), ends) in entries {
            encode::map_header(out, 2);
            encode::bulk(out, b"slots");
            encode::array_header(out, ends.len());
            for slot in ends {
                encode::integer(out, slot.0.into());
            }
            encode::bulk(out, b"nodes");
            let members = self.members(NodeId(master));
            encode::array_header(out, members.len());
            for node in members {
                self.shard_member(shard, node, out);
            }
        }
    }

    /// A node in `CLUSTER SHARDS`. The offset is this node's applied index, and 0 for other nodes.
    fn shard_member(&self, shard: u32, node: &'a NodeStatus, out: &mut Vec<u8>) {
        let is_master = self.masters.contains(&node.id);
        let mine = self.status.replicas.iter().find(|replica| replica.shard == shard);
        let offset = match mine {
            Some(replica) if node.id == self.status.me => replica.applied,
            _ => 0,
        };
        encode::map_header(out, 7);
        text_field(out, "id", &node.name);
        integer_field(out, "port", cluster_port(node).into());
        text_field(out, "ip", self.ip(node));
        text_field(out, "endpoint", self.ip(node));
        text_field(out, "role", if is_master { "master" } else { "replica" });
        integer_field(out, "replication-offset", offset as i64);
        text_field(out, "health", if node.linked { "online" } else { "fail" });
    }

    /// `CLUSTER NODES`, a line per node.
    fn nodes(&self) -> String {
        let mut lines = String::new();
        for node in self.nodes.values() {
            lines.push_str(&self.line(node));
            lines.push('\n');
        }
        lines
    }

    /// A node's line, without the newline. The plain port stands in the place of Redis's bus port,
    /// and the two zeros in that of the times of the last ping and pong.
    fn line(&self, node: &'a NodeStatus) -> String {
        let master = self.master_of(node.id);
        let mut flags = String::new();
        if node.id == self.status.me {
            flags.push_str("myself,");
        }
        flags.push_str(if master.is_some() { "slave" } else { "master" });
        if !node.linked {
            flags.push_str(",fail?");
        }
        let mut line = format!(
            "{} {}:{}@{} {flags} {} 0 0 {} {}",
            node.name,
            self.ip(node),
            cluster_port(node),
            node.port,
            master.map_or("-", |master| master.name.as_str()),
            self.status.epoch,
            if node.linked { "connected" } else { "disconnected" },
        );
        for SlotRange { first, last, .. } in self.ranges.iter().filter(|it| it.node.0 == node.id) {
            _ = if first == last {
                write!(line, " {first}")
            } else {
                write!(line, " {first}-{last}")
            };
        }
        line
    }

    /// The master shown for a node; `None` for a master.
    pub(super) fn master_of(&self, node: u32) -> Option<&'a NodeStatus> {
        self.nodes.get(&self.replicas.get(&NodeId(node))?.0).copied()
    }

    /// `CLUSTER INFO`. The state is `ok` while every slot has an owner with a known leader.
    fn info(&self) -> String {
        let slots = |shard: &ShardStatus| -> u32 {
            shard.ranges.iter().map(|(first, last)| u32::from(last - first) + 1).sum()
        };
        let assigned: u32 = data_shards(self.status).map(slots).sum();
        let served: u32 =
            data_shards(self.status).filter(|shard| shard.leader.is_some()).map(slots).sum();
        let state = if served == u32::from(SLOTS) { "ok" } else { "fail" };
        let masters = self.masters.len();
        let epoch = self.status.epoch;
        format!(
            "cluster_state:{state}\r\ncluster_slots_assigned:{assigned}\r\n\
             cluster_slots_ok:{served}\r\ncluster_slots_pfail:0\r\ncluster_slots_fail:{}\r\n\
             cluster_known_nodes:{}\r\ncluster_size:{masters}\r\ncluster_current_epoch:{epoch}\r\n\
             cluster_my_epoch:{epoch}\r\ncluster_stats_messages_sent:0\r\n\
             cluster_stats_messages_received:0\r\n",
            assigned - served,
            self.nodes.len(),
        )
    }

    /// `CLUSTER LINKS`: the links to the other nodes that are up.
    fn links(&self, out: &mut Vec<u8>) {
        let others = self.nodes.values().filter(|node| node.linked && node.id != self.status.me);
        encode::array_header(out, others.clone().count());
        for node in others {
            encode::map_header(out, 6);
            text_field(out, "direction", "to");
            text_field(out, "node", &node.name);
            integer_field(out, "create-time", 0);
            text_field(out, "events", "rw");
            integer_field(out, "send-buffer-allocated", 0);
            integer_field(out, "send-buffer-used", 0);
        }
    }

    /// `CLUSTER REPLICAS node`: the lines of the nodes shown as its replicas.
    fn replicas(&self, name: &[u8], out: &mut Vec<u8>) {
        let Some(master) = self.nodes.values().find(|node| node.name.as_bytes() == name) else {
            return encode::error(out, error_about("ERR Unknown node ", name, ""));
        };
        if self.master_of(master.id).is_some() {
            return encode::error(out, b"ERR The specified node is not a master");
        }
        let of_master =
            |node: &&&NodeStatus| self.master_of(node.id).map(|m| m.id) == Some(master.id);
        let replicas: Vec<_> = self.nodes.values().filter(of_master).collect();
        encode::array_header(out, replicas.len());
        for node in replicas {
            encode::bulk(out, self.line(node));
        }
    }

    /// This node's 40-digit name; empty before the founding.
    fn my_name(&self) -> &str {
        self.nodes.get(&self.status.me).map_or("", |node| node.name.as_str())
    }

    /// A 40-digit hex name for this node's first entry in `CLUSTER SHARDS`: the cluster's id, and
    /// the number of the shard.
    fn my_shard_name(&self) -> String {
        let master = self.master_of(self.status.me).map_or(self.status.me, |master| master.id);
        let own = self.ranges.iter().filter(|range| range.node.0 == master);
        let shard = own.map(|range| range.shard).min().unwrap_or(META);
        format!("{:0<32.32}{:08x}", self.status.cluster, shard.0)
    }
}

/// All shards except the meta shard, which owns no slots.
fn data_shards(status: &Status) -> impl Iterator<Item = &ShardStatus> + Clone {
    status.shards.iter().filter(|shard| shard.id != META.0)
}

/// The port that cluster clients use for a node. A node without a cluster port serves every key on
/// its plain port; another program may be listening a thousand ports higher.
fn cluster_port(node: &NodeStatus) -> u16 {
    match node.cluster_port {
        0 => node.port,
        port => port,
    }
}

fn text_field(out: &mut Vec<u8>, name: &str, value: &str) {
    encode::bulk(out, name);
    encode::bulk(out, value);
}

fn integer_field(out: &mut Vec<u8>, name: &str, value: i64) {
    encode::bulk(out, name);
    encode::integer(out, value);
}
