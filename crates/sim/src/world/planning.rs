//! The family `planning`: rare orders of events around the planner (P22, P23), each played step by
//! step on a balanced cluster of five nodes.

use flotilla_node::Node;
use flotilla_raft::Term;
use flotilla_shard::{
    META, MemberState, Membership, NodeId, Placement, Reason, Request, Setting, ShardId,
};

use super::World;
use super::disks::Loss;
use crate::elastic::Play;
use crate::queue::Micros;
use crate::scenario::{MILLI, SECOND};

/// A new planner has heard all running nodes after this time, and takes the others for silent.
const SURVEYED_AFTER: Micros = 7 * SECOND;

impl World {
    /// Plays the run's story.
    pub(super) fn play_with_planner(&mut self, play: Play) -> Result<(), String> {
        match play {
            Play::LateAssignment => self.delay_an_assignment(),
            Play::UnknownMember => self.meet_an_unknown_member(),
            Play::TargetLeaves => self.let_a_target_leave(),
            Play::SharedProcesses => self.await_balance(),
            Play::LateRemoval => self.balanced()?.delay_a_removal(),
            Play::Outage => self.balanced()?.lose_two_nodes(),
            Play::NewPlanner => self.balanced()?.lose_the_planner(),
            Play::DeadSurplus => self.balanced()?.shrink_with_a_dead_node(),
            Play::LeavingPlanner => self.balanced()?.let_the_planner_leave(),
            Play::TargetStops => self.balanced()?.stop_a_target(),
            Play::OutdatedGoal => self.balanced()?.outdate_a_goal(),
            Play::WipedJoiner => self.balanced()?.wipe_a_joiner(),
            Play::WokenLeader => self.unmount_under_a_paused_leader(),
            Play::TakenPlace => self.take_the_address_of_a_down_node(),
            Play::DisplacedReturns => self.return_while_displaced(),
            Play::WipedAtIpAddress => self.wipe_a_joiner_at_an_ip_address(),
            Play::ThreeAfterDeaths => self.balanced()?.shrink_right_after_deaths((5, 3)),
            Play::OneAfterDeath => self.balanced()?.shrink_right_after_deaths((3, 1)),
            Play::OneAfterWipe => self.balanced()?.shrink_right_after_a_wipe(),
            Play::BlankSeed => self.balanced()?.move_after_the_seed_left(true),
            Play::LeftSeed => self.balanced()?.move_after_the_seed_left(false),
            Play::DeposedAssigner => self.balanced()?.assign_an_id_when_deposed(),
            Play::ReplacedReturnsFirst => self.return_before_the_replacement_connects(),
            Play::LongReplay => self.replay_a_log_of_jobs(),
        }?;
        self.set_cut([]);
        (0..self.machines.len()).for_each(|at| self.switch_on(at));
        Ok(())
    }

    /// A new node is told to leave while the id of its first replica is on its way.
    fn delay_an_assignment(&mut self) -> Result<(), String> {
        self.await_step("the cluster is founded", |it| it.leader_of(ShardId(1)).is_some())?;
        let (planner, at) = (self.await_leader(META)?, self.join_one()?);
        let target = self.id_of(at);
        self.set_cut((0..at).filter(|other| *other != planner).map(|other| (other, at)));
        let assigned = |it: &Self| {
            it.config.layout.shard_ids().find(|shard| {
                let leader = it.leader_of(*shard).and_then(|leader| it.node_at(leader));
                let learners =
                    leader.and_then(|it| Some(&it.core(*shard)?.configuration().learners));
                it.leader_of(*shard) != Some(planner) && learners.is_some_and(|it| !it.is_empty())
            })
        };
        if let Some(shard) = self.poll(2 * SECOND, assigned)? {
            self.operate(&Request::Leave(vec![target]))?;
            self.poll(SECOND, |it| {
                it.node_at(at).filter(|it| !it.members().wants(shard, target)).map(drop)
            })?;
        }
        self.set_cut([]);
        Ok(())
    }

    /// A node returns and reaches only a node that has joined meanwhile.
    fn meet_an_unknown_member(&mut self) -> Result<(), String> {
        self.await_step("the cluster is founded", |it| {
            it.members_of(2).is_some() && it.is_unhurt()
        })?;
        self.run_until(self.now + SECOND)?;
        self.power_goes(2);
        self.join_one()?;
        self.set_cut([(0, 2), (1, 2), (2, 0), (2, 1)]);
        self.switch_on(2);
        let knows_all = |it: &mut Self| it.members_of(2).is_some_and(|it| it.nodes.len() == 4);
        self.await_step("the returned node knows the new one", knows_all)?;
        self.set_cut([]);
        Ok(())
    }

    /// A leader's word that a replica is gone arrives when the node has a new replica.
    fn delay_a_removal(&mut self) -> Result<(), String> {
        self.resize(5)?;
        // A request that gets no reply would end the link that holds the message.
        self.clients.iter_mut().for_each(|client| client.improvises = false);
        self.run_until(self.now + SECOND)?;
        let (shard, planner) = (ShardId(1), self.await_leader(META)?);
        let (leader, all) = (self.await_leader(shard)?, 0..self.machines.len());
        let others: Vec<usize> = all.filter(|at| *at != leader).collect();
        let node = *self.random.pick(&others);
        if planner == leader {
            return Ok(());
        }
        self.set_cut([(leader, node)]);
        self.operate(&Request::Set(Setting::Replicas(3)))?;
        self.run_until(self.now + 600 * MILLI)?;
        let voters = self.node_at(leader).map(|it| it.voters(shard)).unwrap_or_default();
        if voters.len() != 3 || voters.contains(&self.id_of(node)) {
            return Ok(());
        }
        self.set_cut(others.iter().flat_map(|at| [(leader, *at), (*at, leader)]));
        self.await_step("the replica is deleted", |it| !it.has_replica(node, shard))?;
        self.operate(&Request::Set(Setting::Replicas(5)))?;
        self.await_step("the node has a new replica", |it| it.has_replica(node, shard))?;
        let id_there = |it: &Self| Some(it.node_at(node)?.core(shard)?.id());
        let id = id_there(self);
        self.set_cut([]);
        self.run_until(self.now + 100 * MILLI)?;
        self.forbid(id_there(self) != id, "a late removal deletes the successor of its replica")
    }

    /// Two of five nodes fail together, which must start no copies.
    fn lose_two_nodes(&mut self) -> Result<(), String> {
        self.operate(&Request::Set(Setting::ReplaceAfter(3_000)))?;
        self.run_until(self.now + SECOND)?;
        let first = self.random.position(4);
        self.power_goes(first);
        self.power_goes(first + 1);
        self.watch(SURVEYED_AFTER + 3 * SECOND, replaces_a_node, "an outage starts copies")
    }

    /// The next planner must count a node's silence from the start of its own term.
    fn lose_the_planner(&mut self) -> Result<(), String> {
        const PATIENCE: Micros = SURVEYED_AFTER + SECOND;
        self.operate(&Request::Set(Setting::ReplaceAfter(PATIENCE / MILLI)))?;
        self.run_until(self.now + PATIENCE)?;
        let planner = self.await_leader(META)?;
        let dead = self.id_of(planner);
        self.power_goes(planner);
        self.watch(SURVEYED_AFTER, replaces_a_node, "a node is replaced before its time")?;
        self.await_step("the dead node is replaced", |it| !it.has_data(dead))
    }

    /// Five replicas become three while a node is dead; no live voter may go before the dead one.
    fn shrink_with_a_dead_node(&mut self) -> Result<(), String> {
        self.resize(5)?;
        let at = self.random.position(self.machines.len());
        let dead = self.id_of(at);
        self.power_goes(at);
        self.run_until(self.now + SURVEYED_AFTER)?;
        self.resize(3)?;
        self.forbid(self.has_data(dead), "a dead voter is kept, and a live one dropped")
    }

    /// The planner's node gives up its vote in meta last, and its sessions are fenced.
    fn let_the_planner_leave(&mut self) -> Result<(), String> {
        let at = self.await_leader(META)?;
        let node = self.id_of(at);
        let least =
            |it: &Self, shard| it.node_at(it.leader_of(shard)?)?.min_incarnation(shard, node);
        let shards = self.config.layout.shard_ids();
        let written: Vec<ShardId> = shards.filter(|shard| least(self, *shard).is_some()).collect();
        self.operate(&Request::Leave(vec![node]))?;
        let mut is_early = false;
        self.await_step("the node has left", |it| {
            let Some(members) = it.newest_members() else { return false };
            let meta = members.placement(META).map(Placement::wanted).unwrap_or_default();
            is_early |= !meta.contains(&node) && it.has_data(node);
            members.state_of(node) == MemberState::Left
        })?;
        self.forbid(is_early, "the planner leaves meta before its data has moved")?;
        self.await_step("the node's sessions are fenced", |it| {
            written.iter().all(|shard| least(it, *shard) == Some(u64::MAX))
        })
    }

    /// A new node is told to leave when its only replica votes, which the planner doesn't know.
    fn let_a_target_leave(&mut self) -> Result<(), String> {
        self.await_step("the cluster is founded", |it| it.leader_of(ShardId(1)).is_some())?;
        let fourth = self.join_one()?;
        self.await_step("the fourth node has its share", |it| {
            it.has_data(it.id_of(fourth)) && it.newest_members().is_some_and(|it| !it.is_changing())
        })?;
        let at = self.join_one()?;
        let joined = |it: &Self| {
            let votes = |shard: &ShardId| it.voters_at_leader(*shard).contains(&it.id_of(at));
            it.config.layout.shard_ids().find(votes)
        };
        let Some(shard) = self.poll(10 * SECOND, joined)? else { return Ok(()) };
        let (leader, planner) = (self.await_leader(shard)?, self.await_leader(META)?);
        let target = self.id_of(at);
        self.set_cut((leader != planner).then_some((leader, planner)));
        if !self.try_to_leave(target)? {
            return Ok(());
        }
        let has_left =
            |it: &Self| (it.newest_members()?.state_of(target) == MemberState::Left).then_some(());
        let has_left = self.poll(6 * SECOND, has_left)?.is_some();
        let votes = self.voters_at_leader(shard).contains(&target);
        self.forbid(has_left && votes, "a node has left although it votes")
    }

    /// The planner gives a move another target, and doesn't know that the move is done. The check
    /// of placements judges what the shard's leader makes of that goal.
    fn outdate_a_goal(&mut self) -> Result<(), String> {
        let Some((_, target)) = self.move_unreported()? else { return Ok(()) };
        self.try_to_leave(target)?;
        self.run_until(self.now + 6 * SECOND)
    }

    /// A node that has joined loses its disk, and gets back the replicas that the map gives it.
    fn wipe_a_joiner(&mut self) -> Result<(), String> {
        let at = self.machines.len() - 1;
        self.wipe(at)?;
        self.await_step("the wiped node is a member again", Self::is_unhurt)
    }

    /// A new voter, unknown to the planner, is told to stop while another voter is down.
    fn stop_a_target(&mut self) -> Result<(), String> {
        let Some((shard, target)) = self.move_unreported()? else { return Ok(()) };
        let (at, leader) = (self.places.machines[&target], self.await_leader(shard)?);
        let voters = self.voters_at_leader(shard).into_iter().map(|it| self.places.machines[&it]);
        let Some(third) = voters.into_iter().find(|it| ![at, leader].contains(it)) else {
            return Ok(());
        };
        self.run_until(self.now + 50 * MILLI)?;
        self.process_ends(third, Loss::Nothing);
        self.run_until(self.now + 20 * MILLI)?;
        let now = self.machines[at].clocks.read(self.now);
        self.machines[at].process.iter_mut().for_each(|it| it.node.begin_stop(now));
        self.stir(at);
        self.run_until(self.now + 20 * MILLI)?;
        let may_stop = self.node_at(at).is_some_and(|it| it.stop_blocker().is_none());
        self.process_ends(at, Loss::Nothing);
        self.forbid(may_stop, "a new voter may stop although its shard needs it")
    }

    /// Lets the planner's node leave, and holds back the report of one move. Returns the shard and
    /// the new voter; `None` if no shard lends itself to that.
    fn move_unreported(&mut self) -> Result<Option<(ShardId, NodeId)>, String> {
        let planner = self.await_leader(META)?;
        let node = self.id_of(planner);
        let fits = |shard: &ShardId| {
            self.leader_of(*shard) != Some(planner) && self.voters_at_leader(*shard).contains(&node)
        };
        let Some(shard) = self.config.layout.shard_ids().find(fits) else { return Ok(None) };
        let leader = self.await_leader(shard)?;
        self.operate(&Request::Leave(vec![node]))?;
        let target = |it: &Self| it.newest_members()?.placement(shard)?.targets().next();
        self.await_step("the shard has a goal", |it| target(it).is_some())?;
        let Some(target) = target(self) else { return Ok(None) };
        self.set_cut([(leader, planner)]);
        self.poll(SECOND, |it| {
            it.voters_at_leader(shard).contains(&target).then_some((shard, target))
        })
    }
}

/// The steps of the plays.
impl World {
    fn balanced(&mut self) -> Result<&mut Self, String> {
        self.await_balance().map(|()| self)
    }

    /// Starts a spare machine, and waits until its node is a member.
    pub(super) fn join_one(&mut self) -> Result<usize, String> {
        let at = self.places.spare.pop_first().expect("the family has joiners");
        self.switch_on(at);
        self.await_step("the new node is a member", |it| it.has_replica(at, META))?;
        Ok(at)
    }

    /// Repeats an operator's request until it is granted.
    pub(super) fn operate(&mut self, request: &Request) -> Result<(), String> {
        self.await_step("the request is granted", |it| it.request(request))
    }

    /// Tells a node to leave while links are cut. Returns false if the planner refuses, as it must
    /// once it takes other nodes for silent.
    fn try_to_leave(&mut self, node: NodeId) -> Result<bool, String> {
        let (until, mut is_granted) = (self.now + SECOND, false);
        self.await_step("the request is answered", |it| {
            is_granted = it.request(&Request::Leave(vec![node]));
            is_granted || it.now >= until
        })?;
        Ok(is_granted)
    }

    pub(super) fn resize(&mut self, count: u8) -> Result<(), String> {
        self.operate(&Request::Set(Setting::Replicas(count)))?;
        self.await_step("all shards have their new size", |it| {
            it.newest_members().is_some_and(|members| {
                let mut data = members.placements().skip(1);
                !members.is_changing() && data.all(|(_, it)| it.voters.len() == usize::from(count))
            })
        })
    }

    /// Holds back all bytes between these machines, each pair from the first to the second.
    pub(super) fn set_cut(&mut self, pairs: impl IntoIterator<Item = (usize, usize)>) {
        self.network.cut = pairs.into_iter().collect();
        self.note_unwell();
        self.release();
    }

    /// Lets time pass in small steps until something is found, for `span` at most.
    pub(super) fn poll<T>(
        &mut self,
        span: Micros,
        find: impl Fn(&Self) -> Option<T>,
    ) -> Result<Option<T>, String> {
        let until = self.now + span;
        while self.now < until && find(self).is_none() {
            self.run_until(self.now + MILLI)?;
        }
        Ok(find(self))
    }

    /// Lets time pass, and fails if the newest map is ever wrong.
    fn watch(
        &mut self,
        span: Micros,
        is_wrong: fn(&Membership) -> bool,
        why: &str,
    ) -> Result<(), String> {
        let until = self.now + span;
        while self.now < until {
            self.run_until(self.now + 20 * MILLI)?;
            self.forbid(self.newest_members().is_some_and(is_wrong), why)?;
        }
        Ok(())
    }

    pub(super) fn forbid(&self, has_happened: bool, what: &str) -> Result<(), String> {
        if has_happened { Err(format!("{what}: {:?}", self.newest_members())) } else { Ok(()) }
    }

    pub(super) fn await_leader(&mut self, shard: ShardId) -> Result<usize, String> {
        self.await_step("a shard has a leader", |it| it.leader_of(shard).is_some())?;
        Ok(self.leader_of(shard).expect("the step is done"))
    }

    pub(super) fn leader_of(&self, shard: ShardId) -> Option<usize> {
        self.leads(shard, Term(0))
    }

    fn voters_at_leader(&self, shard: ShardId) -> Vec<NodeId> {
        let leader = self.leader_of(shard).and_then(|at| self.node_at(at));
        leader.map(|node| node.voters(shard)).unwrap_or_default()
    }

    pub(super) fn newest_members(&self) -> Option<&Membership> {
        let nodes = (0..self.machines.len()).filter_map(|at| self.node_at(at));
        nodes.max_by_key(|node| node.map_versions().0).map(Node::members)
    }

    /// Whether the newest map gives a node a voter of a data shard.
    pub(super) fn has_data(&self, node: NodeId) -> bool {
        self.newest_members().is_some_and(|it| it.votes_of(node).any(|shard| shard != META))
    }

    pub(super) fn has_replica(&self, at: usize, shard: ShardId) -> bool {
        self.node_at(at).is_some_and(|node| node.core(shard).is_some())
    }

    fn node_at(&self, at: usize) -> Option<&Node> {
        self.machines[at].process.as_ref().map(|process| &process.node)
    }

    pub(super) fn id_of(&self, at: usize) -> NodeId {
        self.node_at(at).map_or(NodeId(0), Node::id)
    }
}

fn replaces_a_node(members: &Membership) -> bool {
    members.shards.iter().any(|it| it.goal.as_ref().is_some_and(|goal| goal.reason == Reason::Down))
}
