//! A view of the whole cluster, merged from the statuses of its nodes.
//!
//! `status.rs` collects the statuses, and all tools work from the result. `flotilla status --json`
//! prints these types, so their fields are a released format.
//!
//! The nodes answer at different times, and some may lag or be cut off. So each fact comes from the
//! node that knows it best:
//!
//! | fact | source |
//! |---|---|
//! | members, replicas, settings, moves | the node with the newest cluster map |
//! | slots | the node with the newest slot map |
//! | a shard's leader | the replica that claims to lead in the highest term, or else the nodes' reports |
//! | a node's own state and log indexes | that node; defaults if it has not answered |

use std::collections::BTreeMap;

use flotilla_cli::client::address;
use flotilla_server::{
    Cause, Health, MoveStatus, NodeStatus, ReplicaStatus, ShardStatus, Status, Tolerance, Voter,
};
use flotilla_shard::{MemberState, Settings, ShardId, Slot, SlotMap, SlotMapError};
use serde::Serialize;

use crate::sharding::Summary;

/// The whole cluster.
#[derive(Debug, Serialize)]
pub(crate) struct ClusterView {
    /// The cluster's id in hex; empty before the founding.
    pub(crate) cluster: String,
    /// The *epoch* of the newest slot map: its version, which each finished move of keys raises.
    pub(crate) epoch: u64,
    /// The highest feature level that any node reports for the cluster.
    pub(crate) level: u8,
    /// The health assessment of the node that sees most.
    pub(crate) health: Health,
    /// The nodes, ascending.
    pub(crate) nodes: Vec<NodeView>,
    /// The shards, ascending, so the meta shard is the first.
    pub(crate) shards: Vec<ShardView>,
    /// The operator's settings.
    pub(crate) settings: Settings,
    /// The membership changes in progress.
    pub(crate) moves: Vec<MoveStatus>,
    /// The reasons why the planner does less than an operator may expect.
    pub(crate) planner_notes: Vec<String>,
    /// The placement of keys. Only `status` asks for it, and the user may lack the permission.
    pub(crate) sharding: Option<Summary>,
    /// The archivers and other named readers, as the meta shard's leader knows them.
    pub(crate) readers: Vec<flotilla_node::ReaderStatus>,
}

/// One node.
#[derive(Debug, Serialize)]
pub(crate) struct NodeView {
    /// The node's number, from 1.
    pub(crate) id: u32,
    /// The node's name, 40 hex digits.
    pub(crate) name: String,
    /// `ip:port`.
    pub(crate) address: String,
    /// The port for Redis Cluster clients; 0 if disabled.
    pub(crate) cluster_port: u16,
    /// The HTTP port; 0 if disabled.
    pub(crate) http_port: u16,
    /// The membership state, such as active or leaving.
    pub(crate) state: MemberState,
    /// The node's zone; empty if none is set.
    pub(crate) zone: String,
    /// The number of snapshots received since the node started.
    pub(crate) snapshots_received: u64,
    /// Whether the node answered.
    pub(crate) up: bool,
    /// Whether a node that answered hears this node.
    pub(crate) heard: bool,
    /// The cluster's feature level according to this node.
    pub(crate) level: u8,
    /// The highest feature level that the node's version supports.
    pub(crate) known_level: u8,
    /// Whether the node can serve requests.
    pub(crate) ready: bool,
    /// The reasons why the node is not ready.
    pub(crate) waiting_for: Vec<String>,
    /// Whether the disk has no room for more data.
    pub(crate) disk_full: bool,
    /// Free disk space in bytes; 0 if unknown.
    pub(crate) disk_free_bytes: u64,
    /// The disk's size in bytes.
    pub(crate) disk_total_bytes: u64,
    /// Whether the process has reached its memory limit.
    pub(crate) memory_full: bool,
    /// Memory that the process uses, bytes.
    pub(crate) used_memory: u64,
    /// The process's memory limit in bytes; 0 if there is none.
    pub(crate) max_memory: u64,
    /// Warnings that the disk or memory is full or nearly full.
    pub(crate) shortages: Vec<String>,
    /// The boot counter, which rises by more than one when the disk is replaced.
    pub(crate) incarnation: u64,
    /// The number of starts with the current disk.
    pub(crate) starts: u64,
    /// The disk's number; 0 for the node's original disk.
    pub(crate) disk: u64,
    /// The process id; 0 if unknown.
    pub(crate) process: u32,
    /// The reason why the node did not answer; empty if it answered.
    pub(crate) silence: String,
    /// Milliseconds since the node started.
    pub(crate) uptime_ms: u64,
    /// Connected clients.
    pub(crate) clients: u64,
    /// Commands processed since the node started.
    pub(crate) commands: u64,
    /// The shards that the node leads.
    pub(crate) leads: Vec<u32>,
    /// The node's links to other nodes; empty if the node has not told them.
    pub(crate) links: Vec<LinkView>,
}

/// A node's link to another node.
#[derive(Debug, Serialize)]
pub(crate) struct LinkView {
    /// The other node.
    pub(crate) node: u32,
    /// Whether the link uses TLS.
    pub(crate) tls: bool,
}

/// One shard.
#[derive(Debug, Serialize)]
pub(crate) struct ShardView {
    /// The shard's number; 0 is the meta shard.
    pub(crate) id: u32,
    /// The number of slots that the shard owns.
    pub(crate) slots: u32,
    /// The shard's slots, as inclusive ranges.
    pub(crate) ranges: Vec<(u16, u16)>,
    /// The leader's node, if any node that answered is the leader or knows the leader.
    pub(crate) leader: Option<u32>,
    /// The term of that leader.
    pub(crate) term: u64,
    /// The highest commit index that a replica knows.
    pub(crate) commit: u64,
    /// The number of keys on the replica with the highest applied index.
    pub(crate) keys: u64,
    /// The replicas, ordered by node.
    pub(crate) replicas: Vec<ReplicaView>,
}

/// One replica.
#[derive(Debug, Serialize)]
pub(crate) struct ReplicaView {
    /// The replica's node.
    pub(crate) node: u32,
    /// Whether the replica is a voter.
    pub(crate) voter: bool,
    /// The role that the replica reports; `unknown` if its node did not answer.
    pub(crate) role: String,
    /// The current term.
    pub(crate) term: u64,
    /// The commit index.
    pub(crate) commit: u64,
    /// The applied index.
    pub(crate) applied: u64,
    /// The last durable index.
    pub(crate) durable: u64,
    /// The last index at which a cross-shard transaction may have been open.
    #[serde(skip)]
    pub(crate) last_transaction: u64,
    /// The number of entries by which the replica lags, according to the leader.
    pub(crate) lag: Option<u64>,
    /// Whether the replica has persisted and applied all entries committed at the first poll. False
    /// until [`ClusterView::compare_with`] is called.
    pub(crate) caught_up: bool,
    /// The search indexes that the replica is building.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) index_builds: Vec<flotilla_node::IndexBuildStatus>,
    /// The entry that has halted the replica, if one has.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) halt: Option<flotilla_node::HaltStatus>,
}

impl ClusterView {
    /// Merges the nodes' statuses, of which there is at least one.
    pub(crate) fn merge(said: &BTreeMap<u32, Status>) -> Self {
        let newest = newest(said);
        let mut moves = newest.map_or_default(|status| status.moves.clone());
        for change in &mut moves {
            let all = said.values().flat_map(|status| &status.moves);
            change.copied_percent =
                all.filter(|it| it.shard == change.shard).find_map(|it| it.copied_percent);
        }
        let (nodes, cluster) =
            newest.map_or_default(|status| (status.nodes.clone(), status.cluster.clone()));
        let shards: Vec<_> = shard_ids(said).map(|shard| ShardView::merge(shard, said)).collect();
        let meta_leader = shards.first().and_then(|meta| said.get(&meta.leader?));
        Self {
            cluster,
            epoch: newest_slots(said).map_or(0, |status| status.epoch),
            level: said.values().map(|status| status.level).max().unwrap_or(0),
            health: best_verdict(said),
            nodes: nodes.iter().map(|node| NodeView::merge(node, said, &shards)).collect(),
            shards,
            settings: newest.map_or_default(|status| status.settings),
            moves,
            planner_notes: said.values().flat_map(|it| it.planner_notes.clone()).collect(),
            sharding: None,
            readers: meta_leader.or(newest).map_or_default(|it| it.readers.clone()),
        }
    }

    /// The node that leads the meta shard.
    pub(crate) fn meta_leader(&self) -> Option<u32> {
        self.shards.first()?.leader
    }

    /// Whether keys have ever moved between shards. Until then, each key is in its slot's shard.
    pub(crate) fn has_moved_keys(&self) -> bool {
        self.epoch > 1
    }

    /// Whether a node is a member and is not leaving.
    pub(crate) fn is_active(&self, node: u32) -> bool {
        self.nodes.iter().any(|known| known.id == node && known.state == MemberState::Active)
    }

    /// The failures that the cluster would survive; `None` if that is unknown.
    ///
    /// If no node can tell, this function works it out from the replies.
    /// That is impossible if a running node has not answered. While a node is cut off from the
    /// others, only a result with stopped shards is certain.
    pub(crate) fn tolerance(&self) -> Option<Tolerance> {
        let is_hidden = |node: &NodeView| node.heard && !node.up;
        if self.health.tolerance.is_some() || self.nodes.iter().any(is_hidden) {
            return self.health.tolerance.clone();
        }
        let voter = |replica: &ReplicaView| Voter {
            node: replica.node,
            zone: self.nodes.iter().find(|it| it.id == replica.node).map_or("", |it| &it.zone),
            is_live: !matches!(replica.role.as_str(), "unknown" | "learner" | "halted"),
            is_behind: !replica.caught_up,
        };
        let shards = self.shards.iter().map(|shard| {
            (shard.id, shard.replicas.iter().filter(|it| it.voter).map(voter).collect())
        });
        let is_cut = |node: &NodeView| {
            node.up && self.health.findings_of(node.id).any(|it| it.cause.is_silence())
        };
        let tolerance = Tolerance::of(&shards.collect::<Vec<_>>());
        if tolerance.stopped_shards.is_empty() && self.nodes.iter().any(is_cut) {
            return None;
        }
        Some(tolerance)
    }

    /// Whether no node is silent or behind. Slow nodes count for majorities.
    pub(crate) fn counts_on_all(&self) -> bool {
        !self.health.findings.iter().any(|it| it.cause.is_silence() || it.cause == Cause::Behind)
    }

    /// Marks the replicas that have reached their shard's index in `committed` as caught up.
    pub(crate) fn compare_with(&mut self, committed: &BTreeMap<u32, u64>) {
        for shard in &mut self.shards {
            let committed = committed.get(&shard.id).copied().unwrap_or(0);
            for replica in &mut shard.replicas {
                let takes_part = matches!(replica.role.as_str(), "leader" | "follower" | "learner");
                replica.caught_up = takes_part && replica.applied.min(replica.durable) >= committed;
            }
        }
    }

    /// The commit index of each shard.
    pub(crate) fn committed(&self) -> BTreeMap<u32, u64> {
        self.shards.iter().map(|shard| (shard.id, shard.commit)).collect()
    }

    /// Whether every node that answers has caught up with the others.
    pub(crate) fn has_caught_up(&self) -> bool {
        let is_up = |node| self.nodes.iter().any(|known| known.id == node && known.up);
        let replicas = || self.shards.iter().flat_map(|shard| &shard.replicas);
        replicas().all(|replica| replica.caught_up || !is_up(replica.node))
    }

    /// Whether the cluster is healthy, so that any one node may be stopped. Each node must answer,
    /// be ready and have space. Each shard must have a leader, and each replica must have caught
    /// up. No move may be in progress, and each node's credentials must allow a restart.
    pub(crate) fn is_well(&self) -> bool {
        !self.cluster.is_empty()
            && self.moves.is_empty()
            && self.counts_on_all()
            && !self.health.findings.iter().any(|it| it.cause.prevents_restart())
            && self.nodes.iter().all(|node| node.up && node.ready)
            && !self.nodes.iter().any(|node| node.disk_full || node.memory_full)
            && self.shards.iter().all(|shard| {
                shard.leader.is_some() && shard.replicas.iter().all(|replica| replica.caught_up)
            })
    }

    /// Builds the slot map from the shards' ranges.
    pub(crate) fn slot_map(&self) -> Result<SlotMap, SlotMapError> {
        let range = |shard: &ShardView, &(first, last): &(u16, u16)| {
            (Slot(first), Slot(last), ShardId(shard.id))
        };
        let mut ranges: Vec<_> = self
            .shards
            .iter()
            .flat_map(|shard| shard.ranges.iter().map(move |ends| range(shard, ends)))
            .collect();
        ranges.sort_unstable();
        SlotMap::new(self.epoch, ranges)
    }

    /// The `ip:port` of a node; empty if it is not known.
    pub(crate) fn address(&self, node: u32) -> String {
        let known = self.nodes.iter().find(|known| known.id == node);
        known.map_or_default(|known| known.address.clone())
    }
}

/// The mask for the bits of an incarnation that count starts. The higher bits number the disk.
const STARTS: u64 = u32::MAX as u64;

/// The status with the newest cluster map. A node that has left knows only itself.
fn newest(said: &BTreeMap<u32, Status>) -> Option<&Status> {
    // A node without a slot map has the epoch 0, and loses against any node with one.
    said.values().max_by_key(|status| (status.epoch > 0, status.map_version, status.nodes.len()))
}

/// The assessment that is based on the most reports.
fn best_verdict(said: &BTreeMap<u32, Status>) -> Health {
    let sight =
        |it: &&Status| (it.health.nodes.len(), it.health.tolerance.is_some(), it.map_version);
    said.values().max_by_key(sight).map_or_default(|status| status.health.clone())
}

/// The node with the newest slot map, among those that know all shards.
fn newest_slots(said: &BTreeMap<u32, Status>) -> Option<&Status> {
    said.values().max_by_key(|status| (status.shards.len(), status.epoch))
}

fn shard_ids(said: &BTreeMap<u32, Status>) -> impl Iterator<Item = u32> {
    let ids = said.values().flat_map(|status| status.shards.iter().map(|shard| shard.id));
    ids.collect::<std::collections::BTreeSet<_>>().into_iter()
}

impl NodeView {
    fn merge(node: &NodeStatus, said: &BTreeMap<u32, Status>, shards: &[ShardView]) -> Self {
        let own = said.get(&node.id);
        // Prefer the node's own report of its optional ports.
        let known = own
            .and_then(|status| status.nodes.iter().find(|other| other.id == node.id))
            .unwrap_or(node);
        let leads = shards.iter().filter(|shard| shard.leader == Some(node.id));
        let link = |other: &NodeStatus| Some(LinkView { node: other.id, tls: other.tls? });
        Self {
            id: node.id,
            name: node.name.clone(),
            address: address(node),
            cluster_port: known.cluster_port,
            http_port: known.http_port,
            state: node.state,
            zone: node.zone.clone(),
            snapshots_received: own.map_or(0, |status| status.snapshots_received),
            up: own.is_some(),
            heard: said.values().flat_map(|it| &it.nodes).any(|it| it.id == node.id && it.linked),
            level: own.map_or(0, |status| status.level),
            known_level: own.map_or(0, |status| status.known_level),
            ready: own.is_some_and(|status| status.ready),
            waiting_for: own.map_or_default(|status| status.waiting_for.clone()),
            disk_full: own.is_some_and(|status| status.disk_full),
            disk_free_bytes: own.map_or(0, |status| status.disk_free_bytes),
            disk_total_bytes: own.map_or(0, |status| status.disk_total_bytes),
            memory_full: own.is_some_and(|status| status.memory_full),
            used_memory: own.map_or(0, |status| status.used_memory),
            max_memory: own.map_or(0, |status| status.max_memory),
            shortages: own.map_or_default(|status| status.shortages.clone()),
            incarnation: own.map_or(0, |status| status.incarnation),
            starts: own.map_or(0, |it| {
                (it.incarnation & STARTS).saturating_sub(it.has_restarted_to_join.into())
            }),
            disk: own.map_or(0, |status| status.disk),
            process: own.map_or(0, |status| status.process),
            silence: String::new(),
            uptime_ms: own.map_or(0, |status| status.uptime_ms),
            clients: own.map_or(0, |status| status.clients),
            commands: own.map_or(0, |status| status.commands),
            leads: leads.map(|shard| shard.id).collect(),
            links: own.iter().flat_map(|status| &status.nodes).filter_map(link).collect(),
        }
    }
}

impl NodeView {
    /// The `ip:port` of the node's HTTP port.
    pub(crate) fn http_address(&self) -> String {
        let ip = self.address.rsplit_once(':').map_or(self.address.as_str(), |(ip, _)| ip);
        format!("{ip}:{}", self.http_port)
    }
}

impl ShardView {
    fn merge(shard: u32, said: &BTreeMap<u32, Status>) -> Self {
        let views: Vec<&ShardStatus> = said
            .values()
            .flat_map(|status| status.shards.iter().filter(|known| known.id == shard))
            .collect();
        let replicas: Vec<(u32, &ReplicaStatus)> = said
            .iter()
            .flat_map(|(&node, status)| status.replicas.iter().map(move |replica| (node, replica)))
            .filter(|(_, replica)| replica.shard == shard)
            .collect();
        let (leader, term) = leader(&views, &replicas);
        let newest = replicas.iter().max_by_key(|(_, replica)| replica.applied);
        // Which nodes have replicas comes from the cluster map, and the slots from the slot map.
        let placed = self::newest(said).and_then(|it| it.shards.iter().find(|it| it.id == shard));
        let mut members: Vec<(u32, bool)> = placed.map_or_default(|view| {
            let voters = view.voters.iter().map(|&node| (node, true));
            voters.chain(view.learners.iter().map(|&node| (node, false))).collect()
        });
        members.sort_unstable();
        let owner = newest_slots(said).and_then(|it| it.shards.iter().find(|it| it.id == shard));
        let ranges = owner.map_or_default(|view| view.ranges.clone());
        let lead = replicas.iter().find(|(node, _)| Some(*node) == leader);
        Self {
            id: shard,
            slots: ranges.iter().map(|&(first, last)| u32::from(last - first) + 1).sum(),
            ranges,
            leader,
            term,
            commit: replicas.iter().map(|(_, replica)| replica.commit).max().unwrap_or(0),
            keys: newest.map_or(0, |(_, replica)| replica.keys),
            replicas: members
                .into_iter()
                .map(|(node, voter)| {
                    let own = replicas.iter().find(|(of, _)| *of == node);
                    ReplicaView::merge(node, voter, own.map(|own| own.1), lead.map(|lead| lead.1))
                })
                .collect(),
        }
    }
}

/// Finds the leader and its term. A replica's own claim overrides the reports of other nodes.
fn leader(views: &[&ShardStatus], replicas: &[(u32, &ReplicaStatus)]) -> (Option<u32>, u64) {
    let itself = replicas
        .iter()
        .filter(|(_, replica)| replica.role == "leader")
        .map(|&(node, replica)| (replica.term, Some(node)));
    let hearsay = views.iter().map(|view| (view.term, view.leader));
    let known = itself.max().or_else(|| hearsay.max());
    known.map_or((None, 0), |(term, leader)| (leader, term))
}

impl ReplicaView {
    /// Describes a replica by its node's `own` report, if any, and by that of the shard's leader.
    fn merge(
        node: u32,
        voter: bool,
        own: Option<&ReplicaStatus>,
        leader: Option<&ReplicaStatus>,
    ) -> Self {
        let unknown = ReplicaStatus { role: "unknown".to_owned(), ..ReplicaStatus::default() };
        let own = own.unwrap_or(&unknown);
        let lag = leader
            .and_then(|leader| leader.lag.iter().find(|(of, _)| *of == node))
            .map(|&(_, lag)| lag);
        Self {
            node,
            voter,
            role: own.role.clone(),
            term: own.term,
            commit: own.commit,
            applied: own.applied,
            durable: own.durable,
            last_transaction: own.last_transaction,
            lag: if own.role == "leader" { Some(0) } else { lag },
            caught_up: false,
            index_builds: own.index_builds.clone(),
            halt: own.halt.clone(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn status(me: u32, role: &str, term: u64) -> Status {
        let node = |id| NodeStatus {
            id,
            ip: "127.0.0.1".into(),
            port: 7000 + id as u16,
            ..NodeStatus::default()
        };
        let shard = ShardStatus {
            id: 1,
            ranges: vec![(0, 9), (20, 20)],
            voters: vec![1, 2, 3],
            leader: Some(3),
            term: 1,
            ..ShardStatus::default()
        };
        let replica = ReplicaStatus {
            shard: 1,
            role: role.into(),
            term,
            commit: 10 + u64::from(me),
            lag: if role == "leader" { vec![(1, 4), (3, 9)] } else { vec![] },
            ..ReplicaStatus::default()
        };
        Status {
            me,
            ready: true,
            nodes: (1..=3).map(node).collect(),
            shards: vec![shard],
            replicas: vec![replica],
            ..Status::default()
        }
    }

    #[test]
    fn a_leader_that_says_so_counts_more_than_hearsay() {
        let said = BTreeMap::from([(1, status(1, "follower", 2)), (2, status(2, "leader", 2))]);
        let view = ClusterView::merge(&said);
        let shard = &view.shards[0];
        assert_eq!((shard.leader, shard.term, shard.commit, shard.slots), (Some(2), 2, 12, 11));
        let lags: Vec<_> = shard.replicas.iter().map(|replica| replica.lag).collect();
        assert_eq!(lags, [Some(4), Some(0), Some(9)]);
        assert_eq!(view.nodes[1].leads, [1]);
        assert!(view.nodes[1].up && !view.nodes[2].up);
        assert_eq!(shard.replicas[2].role, "unknown");
    }

    #[test]
    fn the_slots_are_those_of_the_newest_map() {
        let mut emptied = Status { epoch: 2, ..status(1, "leader", 2) };
        emptied.shards[0].ranges.clear();
        let behind = Status { epoch: 1, map_version: 9, ..status(2, "follower", 2) };
        let view = ClusterView::merge(&BTreeMap::from([(1, emptied), (2, behind)]));
        assert_eq!((view.epoch, view.shards[0].slots), (2, 0));
    }

    /// A rolling restart that goes on while a node still catches up loses the majority.
    #[test]
    fn all_is_well_once_every_replica_has_what_was_committed() {
        let said = |behind: u64| {
            (1..=3).map(move |me| {
                let mut said = status(me, if me == 1 { "leader" } else { "follower" }, 2);
                said.cluster = "c0ffee".into();
                let replica = &mut said.replicas[0];
                let has = 100 - if me == 3 { behind } else { 0 };
                (replica.commit, replica.applied, replica.durable) = (has, has, has);
                (me, said)
            })
        };
        let mut view = ClusterView::merge(&said(1).collect());
        let committed = view.committed();
        assert_eq!(committed, BTreeMap::from([(1, 100)]));
        view.compare_with(&committed);
        assert!(!view.is_well() && !view.has_caught_up());
        // Under load, the commit index has always advanced further by the next poll.
        let mut view = ClusterView::merge(&said(0).collect());
        view.compare_with(&committed);
        assert!(view.is_well() && view.has_caught_up());
        view.nodes[0].ready = false;
        assert!(!view.is_well());
    }
}
