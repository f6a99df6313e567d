//! The cluster as its nodes see it: what each says of itself, put together.

use std::collections::BTreeMap;

use flotilla_cli::client::address;
use flotilla_server::{MoveStatus, NodeStatus, ReplicaStatus, ShardStatus, Status};
use flotilla_shard::{MemberState, Settings, ShardId, Slot, SlotMap, SlotMapError};
use serde::Serialize;

/// The whole cluster.
#[derive(Debug, Serialize)]
pub(crate) struct ClusterView {
    /// Its id in hex; empty before the founding.
    pub(crate) cluster: String,
    /// The highest epoch of the map that a node knows.
    pub(crate) epoch: u64,
    /// The highest feature level that a node knows the cluster to have.
    pub(crate) level: u8,
    /// The nodes, ascending.
    pub(crate) nodes: Vec<NodeView>,
    /// The shards, meta (0) first.
    pub(crate) shards: Vec<ShardView>,
    /// The operator's settings.
    pub(crate) settings: Settings,
    /// The changes of voters that are under way.
    pub(crate) moves: Vec<MoveStatus>,
    /// Why the planner does less than an operator may expect.
    pub(crate) planner_notes: Vec<String>,
}

/// One node.
#[derive(Debug, Serialize)]
pub(crate) struct NodeView {
    /// Its number, from 1.
    pub(crate) id: u32,
    /// 40 hex digits.
    pub(crate) name: String,
    /// `ip:port`.
    pub(crate) address: String,
    /// 0 if off.
    pub(crate) cluster_port: u16,
    /// 0 if off.
    pub(crate) http_port: u16,
    /// Whether it stays.
    pub(crate) state: MemberState,
    /// Its zone; empty if it has none.
    pub(crate) zone: String,
    /// The snapshots that it has received since its start.
    pub(crate) snapshots_received: u64,
    /// Whether it answered.
    pub(crate) up: bool,
    /// The cluster's feature level, as it knows it.
    pub(crate) level: u8,
    /// The highest feature level that its program knows.
    pub(crate) known_level: u8,
    /// Whether it can serve.
    pub(crate) ready: bool,
    /// Why not.
    pub(crate) waiting_for: Vec<String>,
    /// Whether its disk has no room for more data.
    pub(crate) disk_full: bool,
    /// Free bytes of its disk; 0 if that is not known.
    pub(crate) disk_free_bytes: u64,
    /// The size of its disk, bytes.
    pub(crate) disk_total_bytes: u64,
    /// Whether its process uses all the memory that it may.
    pub(crate) memory_full: bool,
    /// Memory that the process uses, bytes.
    pub(crate) used_memory: u64,
    /// The most memory that the process may use, bytes; 0 if there is no limit.
    pub(crate) max_memory: u64,
    /// Warnings about a disk or memory that is nearly or quite full, in words.
    pub(crate) shortages: Vec<String>,
    /// The number of its boot, which rises by more than one when its disk is replaced.
    pub(crate) incarnation: u64,
    /// How often it was started with this disk.
    pub(crate) starts: u64,
    /// Which of its disks this is, 0 for the one it was founded with.
    pub(crate) disk: u64,
    /// The id of its process, 0 if that is not known.
    pub(crate) process: u32,
    /// Why there is no answer of it; empty if there is one.
    pub(crate) silence: String,
    /// Milliseconds since its start.
    pub(crate) uptime_ms: u64,
    /// Connected clients.
    pub(crate) clients: u64,
    /// Commands processed since its start.
    pub(crate) commands: u64,
    /// The shards it leads.
    pub(crate) leads: Vec<u32>,
}

/// One shard.
#[derive(Debug, Serialize)]
pub(crate) struct ShardView {
    /// Its number; 0 is meta.
    pub(crate) id: u32,
    /// How many slots it owns.
    pub(crate) slots: u32,
    /// Which, both ends inclusive.
    pub(crate) ranges: Vec<(u16, u16)>,
    /// The node of its leader, if any node that answered leads it or knows who does.
    pub(crate) leader: Option<u32>,
    /// The term of that leader.
    pub(crate) term: u64,
    /// The highest commit index that a replica knows.
    pub(crate) commit: u64,
    /// Keys in the table of the replica that has applied most.
    pub(crate) keys: u64,
    /// Its replicas, by node.
    pub(crate) replicas: Vec<ReplicaView>,
}

/// One replica.
#[derive(Debug, Serialize)]
pub(crate) struct ReplicaView {
    /// Its node.
    pub(crate) node: u32,
    /// Whether it votes.
    pub(crate) voter: bool,
    /// What it says of itself; `unknown` if its node did not answer.
    pub(crate) role: String,
    /// Its term.
    pub(crate) term: u64,
    /// Its commit index.
    pub(crate) commit: u64,
    /// Its applied index.
    pub(crate) applied: u64,
    /// Its last durable index.
    pub(crate) durable: u64,
    /// The last index at which a transaction over several shards may have been open.
    #[serde(skip)]
    pub(crate) last_transaction: u64,
    /// How many entries it lags behind the leader, which knows.
    pub(crate) lag: Option<u64>,
    /// Whether it durably has and has applied what was committed when the first node was asked.
    pub(crate) caught_up: bool,
}

impl ClusterView {
    /// Puts together what the nodes said; at least one did.
    pub(crate) fn merge(said: &BTreeMap<u32, Status>) -> Self {
        let newest = newest(said);
        let mut moves = newest.map(|status| status.moves.clone()).unwrap_or_default();
        for change in &mut moves {
            let all = said.values().flat_map(|status| &status.moves);
            change.copied_percent =
                all.filter(|it| it.shard == change.shard).find_map(|it| it.copied_percent);
        }
        let (nodes, cluster) =
            newest.map(|status| (status.nodes.clone(), status.cluster.clone())).unwrap_or_default();
        let shards: Vec<_> = shard_ids(said).map(|shard| ShardView::merge(shard, said)).collect();
        Self {
            cluster,
            epoch: newest.map_or(0, |status| status.epoch),
            level: said.values().map(|status| status.level).max().unwrap_or(0),
            nodes: nodes.iter().map(|node| NodeView::merge(node, said, &shards)).collect(),
            shards,
            settings: newest.map(|status| status.settings).unwrap_or_default(),
            moves,
            planner_notes: said.values().flat_map(|it| it.planner_notes.clone()).collect(),
        }
    }

    /// Whether a node is a member that does not leave.
    pub(crate) fn is_active(&self, node: u32) -> bool {
        self.nodes.iter().any(|known| known.id == node && known.state == MemberState::Active)
    }

    /// The shards that would stop if one more node failed, with these nodes.
    pub(crate) fn at_risk(&self) -> Vec<(u32, Vec<u32>)> {
        let risk = |shard: &ShardView| {
            let voters = || shard.replicas.iter().filter(|replica| replica.voter);
            let live = voters().filter(|it| matches!(it.role.as_str(), "leader" | "follower"));
            let live: Vec<u32> = live.map(|replica| replica.node).collect();
            (live.len() == voters().count() / 2 + 1).then_some((shard.id, live))
        };
        self.shards.iter().filter_map(risk).collect()
    }

    /// Notes which replicas have what was committed at these indexes, by shard.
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

    /// Whether all is well, so that any one node may be stopped: each answers, is ready and has
    /// room for more data, each shard has a leader, each replica has caught up, and none moves.
    pub(crate) fn is_well(&self) -> bool {
        !self.cluster.is_empty()
            && self.moves.is_empty()
            && self.nodes.iter().all(|node| node.up && node.ready)
            && !self.nodes.iter().any(|node| node.disk_full || node.memory_full)
            && self.shards.iter().all(|shard| {
                shard.leader.is_some() && shard.replicas.iter().all(|replica| replica.caught_up)
            })
    }

    /// The map that the shards' ranges make up.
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
        known.map(|known| known.address.clone()).unwrap_or_default()
    }
}

/// The part of an incarnation that counts the starts with one disk; above it is the disk's number.
const STARTS: u64 = u32::MAX as u64;

/// The node with the newest maps. A node that has left knows only itself.
fn newest(said: &BTreeMap<u32, Status>) -> Option<&Status> {
    said.values().max_by_key(|status| (status.epoch, status.map_version, status.nodes.len()))
}

fn shard_ids(said: &BTreeMap<u32, Status>) -> impl Iterator<Item = u32> {
    let ids = said.values().flat_map(|status| status.shards.iter().map(|shard| shard.id));
    ids.collect::<std::collections::BTreeSet<_>>().into_iter()
}

impl NodeView {
    fn merge(node: &NodeStatus, said: &BTreeMap<u32, Status>, shards: &[ShardView]) -> Self {
        let own = said.get(&node.id);
        // A node knows best which optional ports it has.
        let known = own
            .and_then(|status| status.nodes.iter().find(|other| other.id == node.id))
            .unwrap_or(node);
        let leads = shards.iter().filter(|shard| shard.leader == Some(node.id));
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
            level: own.map_or(0, |status| status.level),
            known_level: own.map_or(0, |status| status.known_level),
            ready: own.is_some_and(|status| status.ready),
            waiting_for: own.map(|status| status.waiting_for.clone()).unwrap_or_default(),
            disk_full: own.is_some_and(|status| status.disk_full),
            disk_free_bytes: own.map_or(0, |status| status.disk_free_bytes),
            disk_total_bytes: own.map_or(0, |status| status.disk_total_bytes),
            memory_full: own.is_some_and(|status| status.memory_full),
            used_memory: own.map_or(0, |status| status.used_memory),
            max_memory: own.map_or(0, |status| status.max_memory),
            shortages: own.map(|status| status.shortages.clone()).unwrap_or_default(),
            incarnation: own.map_or(0, |status| status.incarnation),
            starts: own.map_or(0, |status| status.incarnation & STARTS),
            disk: own.map_or(0, |status| status.disk),
            process: own.map_or(0, |status| status.process),
            silence: String::new(),
            uptime_ms: own.map_or(0, |status| status.uptime_ms),
            clients: own.map_or(0, |status| status.clients),
            commands: own.map_or(0, |status| status.commands),
            leads: leads.map(|shard| shard.id).collect(),
        }
    }
}

impl NodeView {
    /// `ip:port` of its HTTP port.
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
        let placed = self::newest(said).and_then(|it| it.shards.iter().find(|it| it.id == shard));
        let mut members: Vec<(u32, bool)> = placed
            .map(|view| {
                let voters = view.voters.iter().map(|&node| (node, true));
                voters.chain(view.learners.iter().map(|&node| (node, false))).collect()
            })
            .unwrap_or_default();
        members.sort_unstable();
        let ranges = views.iter().map(|view| view.ranges.clone()).max().unwrap_or_default();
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

/// Who leads, and in which term: a replica that says so of itself counts more than hearsay.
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
        // Under load there is always more than that by then.
        let mut view = ClusterView::merge(&said(0).collect());
        view.compare_with(&committed);
        assert!(view.is_well() && view.has_caught_up());
        view.nodes[0].ready = false;
        assert!(!view.is_well());
    }
}
