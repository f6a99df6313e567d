//! Questions about leaders, replicas and members.

use flotilla_node::{Inspection, Node, Status};
use flotilla_raft::{Raft, Term};
use flotilla_shard::{FEATURE_LEVEL, META, Membership, NodeId, ShardId};

use super::Cluster;
use crate::clock::Micros;
use crate::event::{ClusterEvent, Event};
use crate::random::Random;

impl Cluster {
    /// Whether a client that subscribes now has the promise of R3: the cluster has the level, and
    /// the clocks agree in rate within the fifth that a lease allows.
    pub(crate) fn promises_order(&self) -> bool {
        const DRIFT_PPM_MAX: u64 = 90_000;
        self.level() == Some(FEATURE_LEVEL)
            && self.is_upgraded()
            && self.config.drift_ppm <= DRIFT_PPM_MAX
    }

    pub(crate) fn node_at(&self, at: usize) -> Option<&Node> {
        self.machines[at].process.as_ref().map(|process| &process.node)
    }

    /// Identifies the jobs that run a script which a client could kill now.
    pub(crate) fn running_scripts(&self) -> Vec<u64> {
        let running = self.queue.iter().filter(|(_, event)| match event {
            Event::Cluster(ClusterEvent::JobDone { job, .. }) => {
                job.is_killable() && !job.is_killed()
            }
            _ => false,
        });
        running.map(|(number, _)| number).collect()
    }

    /// The time by which all running processes have had their scheduled turns, and have completed
    /// their open writes to the log.
    pub(crate) fn stalls_end_at(&self) -> Micros {
        let last = self.queue.last_time_of(|event| match event {
            Event::Turn { at, boot } | Event::Cluster(ClusterEvent::FrameDone { at, boot, .. }) => {
                let machine = &self.machines[*at];
                machine.process.is_some() && machine.boots == *boot
            }
            _ => false,
        });
        last.unwrap_or(self.now)
    }

    pub(crate) fn id_of(&self, at: usize) -> NodeId {
        self.node_at(at).map_or(NodeId(0), Node::id)
    }

    pub(crate) fn status_of(&self, at: usize) -> Option<Status> {
        self.view().status_of(at)
    }

    /// Whether a node that was told to stop finds that no shard needs it.
    pub(crate) fn may_stop(&self, at: usize) -> bool {
        self.node_at(at).is_some_and(|node| node.stop_blocker().is_none())
    }

    pub(crate) fn members_of(&self, at: usize) -> Option<&Membership> {
        self.view().members_of(at)
    }

    pub(crate) fn newest_members(&self) -> Option<&Membership> {
        let nodes = (0..self.machines.len()).filter_map(|at| self.node_at(at));
        nodes.max_by_key(|node| node.map_versions().0).map(Node::members)
    }

    pub(crate) fn replica(&self, at: usize, shard: ShardId) -> Option<Inspection> {
        let process = self.machines[at].process.as_ref()?;
        process.node.inspect().find(|replica| replica.shard == shard)
    }

    pub(crate) fn has_replica(&self, at: usize, shard: ShardId) -> bool {
        self.node_at(at).is_some_and(|node| node.core(shard).is_some())
    }

    pub(crate) fn has_applied(&self, at: usize, shard: ShardId) -> bool {
        let mut replicas = self.machines[at].process.iter().flat_map(|one| one.node.inspect());
        replicas.any(|replica| replica.shard == shard && replica.applied.0 > 0)
    }

    /// Whether the newest map gives a node a voter of a data shard.
    pub(crate) fn has_data(&self, node: NodeId) -> bool {
        self.newest_members().is_some_and(|it| it.votes_of(node).any(|shard| shard != META))
    }

    /// The machine that leads a shard in this term or a later one.
    pub(crate) fn leads(&self, shard: ShardId, term: Term) -> Option<usize> {
        let nodes = 0..self.machines.len();
        let leads = nodes.filter_map(|at| Some((self.replica(at, shard)?, at)));
        let leads = leads.filter(|(replica, _)| replica.leads && replica.term >= term);
        leads.max_by_key(|(replica, _)| replica.term).map(|(_, at)| at)
    }

    pub(crate) fn leader_of(&self, shard: ShardId) -> Option<usize> {
        self.leads(shard, Term(0))
    }

    /// A random machine that leads a shard; the run's victim, if there is one.
    pub(crate) fn leader(&self, random: &mut Random) -> Option<usize> {
        if self.config.victim.is_some() {
            return self.config.victim;
        }
        let leads = |at: &usize| {
            let process = self.machines[*at].process.as_ref();
            process.is_some_and(|process| process.node.inspect().any(|replica| replica.leads))
        };
        let leaders: Vec<usize> = (0..self.machines.len()).filter(leads).collect();
        (!leaders.is_empty()).then(|| *random.pick(&leaders))
    }

    pub(crate) fn leaders(&self) -> impl Iterator<Item = (ShardId, &Raft)> {
        let nodes = self.machines.iter().filter_map(|it| Some(&it.process.as_ref()?.node));
        let cores = nodes.flat_map(|node| {
            node.inspect().filter_map(|replica| Some((replica.shard, node.core(replica.shard)?)))
        });
        cores.filter(|(_, core)| core.is_leader())
    }

    pub(crate) fn voters_at_leader(&self, shard: ShardId) -> Vec<NodeId> {
        let leader = self.leader_of(shard).and_then(|at| self.node_at(at));
        leader.map_or_default(|node| node.voters(shard))
    }

    /// Whether the node on one machine has the present address of another.
    pub(crate) fn knows_address(&self, at: usize, of: usize) -> bool {
        let mut nodes = self.status_of(at).into_iter().flat_map(|status| status.nodes);
        nodes.any(|node| format!("{}:{}", node.ip, node.port) == self.hosts.addresses[of])
    }

    /// Whether every node has all its links and replicas, and knows the present address of a
    /// machine, so that a blank disk there is taken for its successor.
    pub(crate) fn is_known_everywhere(&self, at: usize) -> bool {
        let is_linked = |status: Status| status.nodes.iter().all(|node| node.linked);
        let is_calm = |one: usize| {
            let process = self.machines[one].process.as_ref();
            self.status_of(one).is_some_and(is_linked)
                && process.is_some_and(|it| it.node.has_all_memberships() == Some(true))
        };
        let mut members = (0..self.machines.len()).filter(|at| !self.hosts.spare.contains(at));
        members.all(|one| is_calm(one) && self.knows_address(one, at))
    }

    /// Whether every node uses the latest feature level.
    pub(crate) fn is_upgraded(&self) -> bool {
        let processes = self.machines.iter().filter_map(|machine| machine.process.as_ref());
        processes.into_iter().all(|process| process.node.level() == FEATURE_LEVEL)
    }

    /// Whether the rules that need feature level 6 hold for a call that is sent now.
    pub(crate) fn has_latest_rules(&self) -> bool {
        self.config.old_percent == 0 || self.is_upgraded()
    }

    pub(crate) fn all_settled(&self) -> bool {
        let mut processes = self.machines.iter().filter_map(|machine| machine.process.as_ref());
        processes.all(|process| process.node.has_all_memberships() != Some(false))
    }

    pub(crate) fn all_but(&self, at: usize) -> Vec<usize> {
        (0..self.machines.len()).filter(|other| *other != at).collect()
    }
}
