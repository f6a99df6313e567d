//! The planner: a pure function from a [`Membership`] and a [`Survey`] to the next membership.
//!
//! The leader of the meta shard runs the planner on the nodes' recent reports, the *survey*, and
//! commits the result to the cluster map. The planner only sets a shard's *goal*, the voters that
//! it should have. The shard's own leader checks the goal and carries it out, because the survey
//! may be outdated (P22 in `docs/internals/protocols/membership.md`). A *source* loses a voter by a
//! goal, and a *target* gets one. A shard's *placement* is its voters and its goal in the cluster
//! map.
//!
//! A *failure domain* is a process, a machine or a zone; one process may run several nodes. The
//! *leader zone* is the zone in which the operator wants the leaders. A *spare* shard has no keys,
//! as after a merge. `sharding.rs` explains splits and merges.
//!
//! | priority | situation | goal |
//! |--:|---|---|
//! | 1 | a leader reports other voters | the placement follows; a goal that is reached ends |
//! | 2 | a goal's target is unusable, or its reason no longer applies | the goal is cancelled |
//! | 3 | a voter is on a node that is down or leaving | a voter on a live node replaces it |
//! | 4 | a shard's number of voters differs from the settings | one joint change |
//! | 5 | two voters share a failure domain, or none is in the leader zone | one voter moves |
//! | 6 | a node has two replicas more than another node | one replica moves, unless a split is due; shards without keys don't count, and follow shard 1 |
//! | 7 | a node is the preferred leader of two shards more than another node | a chain of transfers, within the leader zone |
//!
//! Invariants: a shard has one goal at a time; a voter is replaced, never just dropped, unless the
//! number of voters changes; a target is active, up, and has room; no move puts two voters of a
//! shard into one process. Only `park_spares` checks neither room nor processes: it gives an empty
//! shard the nodes of shard 1 as they are.

mod growth;
mod leaders;
mod requests;
#[cfg(test)]
mod tests;
mod zones;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use crate::{Goal, META, META_VOTERS, MemberState, Membership, NodeId, Reason, ShardId, Site};

pub use growth::Growth;
pub use requests::{Applicant, Request, Setting, grant};

/// A node is the target of at most this many moves at a time. The node receives one snapshot at a
/// time, and the queued moves fill the gaps between snapshots.
const INCOMING_MAX: usize = 4;

/// The flaws of a set of voters, worst first: the pairs that share a process, the pairs that share
/// a zone, 1 if none is in the leader zone, and the pairs that share a machine. Arrays compare in
/// this order, and less is better.
type Crowding = [usize; 4];
const NOT_CROWDED: Crowding = [0; 4];
/// The position of the processes in a [`Crowding`], and in the result of [`shared`].
const PROCESS: usize = 0;

/// The planner's knowledge of the cluster at one point in time.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Survey {
    /// The facts about each node. A missing node counts as silent.
    pub nodes: BTreeMap<NodeId, NodeFacts>,
    /// The shards whose leaders have reported recently. Other shards get no goal.
    pub shards: BTreeMap<ShardId, ShardFacts>,
}

/// The facts about a node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NodeFacts {
    /// Whether other nodes can reach the node.
    pub life: Life,
    /// The node's free capacity for more data, bytes.
    pub room_bytes: u64,
    /// Whether the node is temporarily unfit as a target: it is stopping, or a copy to it has
    /// stalled.
    pub is_unfit: bool,
    /// Whether the node is leaving and has answered its last client.
    pub is_drained: bool,
    /// Whether a shard's leader may have made the node a voter, or still may, although no placement
    /// says so: a leader finishes a move whose goal was cancelled too late.
    pub may_become_voter: bool,
    /// The node's failure domains, if it has reported them.
    pub site: Option<Site>,
}

/// A node's liveness, as other nodes see it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Life {
    /// Other nodes hear from the node.
    Up,
    /// Other nodes have not heard from the node for a few seconds.
    #[default]
    Silent,
    /// Other nodes have not heard from the node for [`crate::Settings::replace_after_ms`].
    Down,
}

/// A leader's report of its shard, whose configuration is committed and not joint.
#[derive(Clone, Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct ShardFacts {
    /// The voters: replica id and node, ascending by id.
    pub voters: Vec<(u64, NodeId)>,
    /// The leader's commit index.
    pub index: u64,
    /// The size of the shard's data, bytes.
    pub bytes: u64,
}

/// Returns the membership with the next steps planned; equal to `members` if there is nothing to
/// do.
pub fn next_steps(members: &Membership, survey: &Survey) -> Membership {
    plan(members, survey, Wishes::default(), Balancing::Now)
}

/// Runs the steps of the table above. A shard that gets a goal is left alone by all later steps, so
/// the order is the priority.
fn plan(
    members: &Membership,
    survey: &Survey,
    Wishes { leader_zone, first_spare }: Wishes<'_>,
    balancing: Balancing,
) -> Membership {
    let mut planner = Planner::new(members.clone(), survey);
    planner.follow_reports();
    planner.first_spare = first_spare;
    // A zone without active nodes can't lead, and is ignored.
    planner.leader_zone = leader_zone.filter(|zone| planner.members.zones().contains(zone));
    planner.cancel_goals();
    planner.count();
    if planner.members.settings.moves {
        planner.replace_voters();
        planner.resize();
        planner.spread();
        if balancing == Balancing::Now {
            while planner.balance() {}
        }
        planner.park_spares();
    }
    planner.end_leaves();
    planner.choose_leaders();
    planner.members
}

/// Like [`next_steps`], but treats the `displaced` nodes as leaving. A node is displaced if it is
/// silent and a newer node has joined at its address, most likely the same machine with an empty
/// disk. The membership records only the end of such a removal, so a node that returns before then
/// stays.
#[doc(hidden)]
pub fn next_steps_without(
    members: &Membership,
    survey: &Survey,
    displaced: &[NodeId],
) -> Membership {
    next_steps_led_from(members, survey, displaced, Wishes::default())
}

/// Like [`next_steps_without`], and gives every shard a preferred leader in `leader_zone`.
#[doc(hidden)]
pub fn next_steps_led_from(
    members: &Membership,
    survey: &Survey,
    displaced: &[NodeId],
    wishes: Wishes<'_>,
) -> Membership {
    next_steps_with(members, survey, displaced, wishes, Balancing::Now)
}

/// Like [`next_steps_led_from`], with a choice of when replicas move for balance.
pub fn next_steps_with(
    members: &Membership,
    survey: &Survey,
    displaced: &[NodeId],
    wishes: Wishes<'_>,
    balancing: Balancing,
) -> Membership {
    let is_active = |node: &&NodeId| members.state_of(**node) == MemberState::Active;
    let displaced = || displaced.iter().filter(is_active).map(|node| position(*node));
    let mut next = members.clone();
    displaced().for_each(|at| next.nodes[at].state = MemberState::Leaving);
    next = plan(&next, survey, wishes, balancing);
    // A displaced node that has not left in this run is recorded as active again.
    for at in displaced() {
        if next.nodes[at].state == MemberState::Leaving {
            next.nodes[at].state = MemberState::Active;
        }
    }
    next
}

/// Returns the membership that the planner converges to if every move succeeds and nothing else
/// changes.
pub fn outcome(members: &Membership, survey: &Survey) -> Membership {
    let mut members = members.clone();
    let mut survey = survey.clone();
    // In the end, every leaving node has answered its clients, and no cancelled move still runs.
    for facts in survey.nodes.values_mut() {
        facts.is_drained = true;
        facts.may_become_voter = false;
    }
    loop {
        let next = next_steps(&members, &survey);
        // Whenever the planner has nothing to add, all running moves succeed.
        if next == members && !survey.finish_moves(&next) {
            return next;
        }
        members = next;
    }
}

/// The voters for another data shard, as many as the first one has, on the nodes with the fewest
/// replicas; `None` if too few nodes are up.
#[doc(hidden)]
#[must_use]
pub fn voters_of_new_shard(members: &Membership, survey: &Survey) -> Option<Vec<NodeId>> {
    let mut planner = Planner::new(members.clone(), survey);
    planner.count();
    let shard = ShardId(members.shards.len() as u32);
    let mut voters = Vec::new();
    while voters.len() < members.placement(ShardId(1))?.wanted().len() {
        // If no node has room, a full one will do. An empty replica needs no room, so a new node
        // can relieve full ones.
        let is_free = |node: &NodeId| {
            !voters.contains(node) && planner.crowding_with(&voters, *node)[PROCESS] == 0
        };
        let least_loaded =
            || planner.usable_nodes().filter(is_free).min_by_key(|it| planner.load(*it).replicas);
        voters.push(planner.best_founder(shard, &voters).or_else(least_loaded)?);
    }
    // The node that leads the fewest data shards becomes the preferred leader.
    voters
        .sort_by_key(|node| members.shards[1..].iter().filter(|it| it.voters[0] == *node).count());
    Some(voters)
}

/// Whether so many nodes with voters are silent that the planner replaces none of them: at least
/// two, and more than a quarter of the active nodes. Otherwise a rack failure would make the other
/// nodes copy data until they fail too.
pub fn is_outage(members: &Membership, survey: &Survey) -> bool {
    let active = || members.node_ids().filter(|it| members.state_of(*it) == MemberState::Active);
    let holds_data = |node: &NodeId| members.votes_of(*node).next().is_some();
    let silent = active().filter(|node| !survey.is_up(*node)).filter(holds_data).count();
    silent >= 2 && 4 * silent > active().count()
}

impl Survey {
    fn life(&self, node: NodeId) -> Life {
        self.nodes.get(&node).map_or(Life::Silent, |facts| facts.life)
    }

    fn is_up(&self, node: NodeId) -> bool {
        self.life(node) == Life::Up
    }

    /// The size of a shard's data, bytes; 0 if its leader has not reported.
    pub fn bytes_of(&self, shard: ShardId) -> u64 {
        self.shards.get(&shard).map_or(0, |facts| facts.bytes)
    }

    /// Reports every goal as reached. Returns whether there was one.
    fn finish_moves(&mut self, members: &Membership) -> bool {
        let mut any = false;
        for (shard, placement) in members.placements().filter(|(_, it)| it.goal.is_some()) {
            let Some(facts) = self.shards.get_mut(&shard) else { continue };
            any = true;
            facts.index = placement.index.max(facts.index) + 1;
            // The replica ids are invented. They only have to differ from those of the placement.
            facts.voters = (facts.index..).zip(placement.wanted().iter().copied()).collect();
            for target in placement.targets() {
                if let Some(node) = self.nodes.get_mut(&target) {
                    node.room_bytes = node.room_bytes.saturating_sub(facts.bytes);
                }
            }
        }
        any
    }
}

/// One run of the planner.
struct Planner<'a> {
    members: Membership,
    survey: &'a Survey,
    /// The load of each node, indexed by its position. Empty until [`Planner::count`], which must
    /// run again after each change of a goal.
    loads: Vec<Load>,
    /// The zone that should lead, if it has a node.
    leader_zone: Option<&'a str>,
    /// This shard and all higher ones are spare.
    first_spare: Option<ShardId>,
}

/// The planner's input from the placement of keys.
#[derive(Clone, Copy, Debug, Default)]
pub struct Wishes<'a> {
    /// The zone that should lead.
    pub leader_zone: Option<&'a str>,
    /// This shard and all higher ones have no keys, and get none.
    pub first_spare: Option<ShardId>,
}

/// The time at which replicas move to even out the nodes. Moves for safety never wait.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Balancing {
    /// At once.
    Now,
    /// After a split, which would move a part of a copied replica again.
    AfterSplit,
}

/// A node's load once all goals are reached.
#[derive(Clone, Copy, Debug, Default)]
struct Load {
    /// The number of the node's voters in data shards that are not spare.
    replicas: usize,
    /// The number of moves to the node.
    incoming: usize,
    /// The data that these moves bring.
    incoming_bytes: u64,
}

impl<'a> Planner<'a> {
    fn new(members: Membership, survey: &'a Survey) -> Self {
        Self { members, survey, loads: Vec::new(), leader_zone: None, first_spare: None }
    }

    /// Copies the reported sites and voters into the membership.
    fn follow_reports(&mut self) {
        for (member, node) in self.members.nodes.iter_mut().zip((0..).map(NodeId::at)) {
            if let Some(site) = self.survey.nodes.get(&node).and_then(|it| it.site.as_ref()) {
                member.site.clone_from(site);
            }
        }
        for (shard, facts) in &self.survey.shards {
            let Some(placement) = self.members.shards.get_mut(shard.0 as usize) else { continue };
            let replicas = || facts.voters.iter().map(|(replica, _)| *replica);
            // A report with a lower index may come from a deposed leader.
            if facts.index < placement.index || replicas().eq(placement.replicas.iter().copied()) {
                continue;
            }
            let mut voters: Vec<NodeId> = facts.voters.iter().map(|(_, node)| *node).collect();
            // The wanted order stays, since its first node is the preferred leader.
            let rank = |node: &NodeId| placement.wanted().iter().position(|it| it == node);
            voters.sort_by_key(|node| rank(node).unwrap_or(usize::MAX));
            placement.goal.take_if(|goal| goal.voters == voters);
            placement.voters = voters;
            placement.index = facts.index;
            placement.replicas = replicas().collect();
        }
    }

    /// Cancels the goals that are unreachable or whose reason no longer applies. A leader that has
    /// begun its joint change finishes it, and the placement follows the leader's report.
    fn cancel_goals(&mut self) {
        let is_void = |(shard, placement): &(ShardId, &crate::Placement)| {
            let Some(goal) = &placement.goal else { return false };
            let mut sources = placement.sources();
            let has_reason = match goal.reason {
                Reason::Down => sources.any(|node| !self.survey.is_up(node)),
                Reason::Leave => sources.any(|node| !self.is_active(node)),
                Reason::Replicas => {
                    // The survey takes a dead node for alive during some seconds. A goal from that
                    // time may keep the dead voter and drop a live one.
                    let keeps_silent = goal.voters.iter().any(|node| !self.survey.is_up(*node));
                    let drops_live = sources.any(|node| self.survey.is_up(node));
                    self.size_of(*shard) == goal.voters.len() && !(keeps_silent && drops_live)
                }
                Reason::Spread | Reason::Balance => true,
            };
            !has_reason
                || !self.members.settings.moves
                || !placement.targets().all(|node| self.is_usable(node))
                || !self.has_live_majority(&goal.voters)
        };
        let void: Vec<ShardId> = self.members.placements().filter(is_void).map(|it| it.0).collect();
        for shard in void {
            self.members.shards[shard.0 as usize].goal = None;
        }
    }

    /// Computes each node's load anew, as it will be once all goals are reached. The meta shard is
    /// on every node, and does not count.
    fn count(&mut self) {
        self.loads = vec![Load::default(); self.members.nodes.len()];
        for (shard, placement) in self.members.placements().skip(1) {
            let is_spare = self.is_spare(shard);
            for node in placement.wanted() {
                self.loads[position(*node)].replicas += usize::from(!is_spare);
            }
            for node in placement.targets() {
                self.loads[position(node)].incoming += 1;
                self.loads[position(node)].incoming_bytes += self.survey.bytes_of(shard);
            }
        }
    }

    /// Replaces voters on nodes that are down or leaving. The meta shard comes first, then the
    /// shards that can lose the fewest further voters, and among those the smallest. A shard
    /// replaces one voter at a time.
    fn replace_voters(&mut self) {
        let replaces_dead = !is_outage(&self.members, self.survey);
        let mut shards = self.idle_shards();
        shards.sort_by_key(|shard| {
            let voters = self.members.voters_of(*shard);
            let live = voters.iter().filter(|node| self.survey.is_up(**node)).count();
            (*shard != META, live.saturating_sub(voters.len() / 2), self.survey.bytes_of(*shard))
        });
        for shard in shards {
            let reason_of = |node: NodeId| {
                if self.is_active(node) {
                    (replaces_dead && self.survey.life(node) == Life::Down).then_some(Reason::Down)
                } else {
                    (shard != META || self.may_leave_meta(node)).then_some(Reason::Leave)
                }
            };
            let voters = self.members.voters_of(shard).iter();
            let going = voters.filter_map(|node| Some((*node, reason_of(*node)?)));
            // A voter that is not up goes before one that still serves.
            let Some((from, reason)) = going.min_by_key(|(node, _)| self.survey.is_up(*node))
            else {
                continue;
            };
            // If the shard is to shrink, `resize` drops this voter without a copy.
            if self.size_of(shard) >= self.members.voters_of(shard).len()
                && let Some(to) = self.best_target(shard, &self.without(shard, from))
            {
                self.try_move(shard, (from, to), reason);
            }
        }
    }

    /// A live node keeps its vote in the meta shard until its data has moved, because it may be
    /// running the planner.
    fn may_leave_meta(&self, node: NodeId) -> bool {
        !self.survey.is_up(node) || self.members.votes_of(node).all(|shard| shard == META)
    }

    /// Changes the number of voters in one step, so that no shard passes through an even number.
    fn resize(&mut self) {
        for shard in self.idle_shards() {
            let mut voters = self.members.voters_of(shard).to_vec();
            let size = self.size_of(shard);
            let waits = |node: &NodeId| !self.is_active(*node) && !self.may_leave_meta(*node);
            // The meta shard waits while a leaving node must still keep its vote.
            if voters.len() == size || (shard == META && voters.iter().any(waits)) {
                continue;
            }
            while voters.len() > size {
                let surplus = self.worst_voter(&voters);
                voters.retain(|node| *node != surplus);
            }
            while voters.len() < size
                && let Some(target) = self.best_target(shard, &voters)
            {
                voters.push(target);
            }
            // The meta shard grows only for safety, so it waits for the nodes that keep its zones
            // apart.
            let present = self.members.voters_of(shard);
            let is_worse = shard == META
                && size > present.len()
                && self.survives_zone(present)
                && !self.survives_zone(&voters);
            if voters.len() == size && !is_worse {
                self.try_goal(shard, Goal { voters, reason: Reason::Replicas });
            }
        }
    }

    /// Separates voters that share a process, a zone or a machine, and brings one into the leader
    /// zone.
    fn spread(&mut self) {
        for shard in self.healthy_shards() {
            let voters = self.members.voters_of(shard);
            let before = self.crowding(voters);
            if before == NOT_CROWDED || self.is_spare(shard) {
                continue;
            }
            let from = self.worst_voter(voters);
            let rest = self.without(shard, from);
            if let Some(to) = self.best_target(shard, &rest)
                && self.crowding_with(&rest, to) < before
            {
                self.try_move(shard, (from, to), Reason::Spread);
            }
        }
    }

    /// Moves one replica to a node that has at least two fewer than the source, without worsening
    /// the shard's spread over failure domains. Returns whether it found such a move.
    fn balance(&mut self) -> bool {
        let mut nodes: Vec<NodeId> = self.usable_nodes().collect();
        nodes.sort_by_key(|node| self.load(*node).replicas);
        let pairs = nodes.iter().flat_map(|to| nodes.iter().rev().map(|from| (*from, *to)));
        // At a difference of one, a move would only swap the two loads, again and again.
        let mut pairs = pairs.filter(|(from, to)| {
            let target = self.load(*to);
            self.load(*from).replicas >= target.replicas + 2 && target.incoming < INCOMING_MAX
        });
        // Most runs find no such pair, and need no list of shards.
        let mut shards = None;
        let found = pairs.find_map(|(from, to)| {
            let improves = |shard: &&ShardId| self.may_move_for_balance(**shard, from, to);
            let shards = shards.get_or_insert_with(|| self.healthy_shards());
            shards.iter().find(improves).map(|shard| (*shard, (from, to)))
        });
        found.is_some_and(|(shard, nodes)| self.try_move(shard, nodes, Reason::Balance))
    }

    /// Whether moving a shard's voter from `from` to `to` shifts load, and spreads the shard over
    /// failure domains no worse than before.
    fn may_move_for_balance(&self, shard: ShardId, from: NodeId, to: NodeId) -> bool {
        // These shards are no part of a node's load.
        if shard == META || self.is_spare(shard) {
            return false;
        }
        let voters = self.members.voters_of(shard);
        if !voters.contains(&from) {
            return false;
        }
        let rest = self.without(shard, from);
        self.fits(shard, &rest, to) && self.crowding_with(&rest, to) <= self.crowding(voters)
    }

    /// Moves the spare shards to the nodes of shard 1, which is never spare. A spare shard then
    /// loses its majority only together with shard 1.
    fn park_spares(&mut self) {
        let first = self.members.voters_of(ShardId(1)).to_vec();
        for shard in self.healthy_shards() {
            let voters = self.members.voters_of(shard);
            let differs =
                voters.len() == first.len() && voters.iter().any(|it| !first.contains(it));
            if self.is_spare(shard) && differs && first.iter().all(|node| self.is_usable(*node)) {
                self.try_goal(shard, Goal { voters: first.clone(), reason: Reason::Balance });
            }
        }
    }

    fn is_spare(&self, shard: ShardId) -> bool {
        self.first_spare.is_some_and(|first| shard >= first)
    }

    /// Prefers leaders in the leader zone, and evens them out once no replica moves.
    fn choose_leaders(&mut self) {
        let nodes = self.members.node_ids().filter(|node| self.may_lead(*node));
        let nodes: BTreeSet<NodeId> = nodes.filter(|node| self.survey.is_up(*node)).collect();
        if self.leader_zone.is_some() {
            for placement in self.members.shards.iter_mut().filter(|it| it.goal.is_none()) {
                // The sort is stable, so a preferred leader that is up and in the zone stays first.
                placement.voters.sort_by_key(|node| !nodes.contains(node));
            }
        }
        if self.members.settings.spreads_leaders && !self.members.is_changing() {
            // Spare shards have no load. They are the highest ones, and are set aside meanwhile.
            let used =
                self.members.placements().filter(|(shard, _)| !self.is_spare(*shard)).count();
            let spares = self.members.shards.split_off(used);
            leaders::even_out(&mut self.members, |node| nodes.contains(&node));
            self.members.shards.extend(spares);
        }
    }

    /// Marks a leaving node as left once it has no voter, cannot become one, and has no client. A
    /// node that is not up can't report its clients, and is not waited for.
    fn end_leaves(&mut self) {
        for node in self.members.node_ids().collect::<Vec<_>>() {
            let facts = self.survey.nodes.get(&node);
            let is_drained = facts.is_some_and(|facts| facts.is_drained);
            if !self.is_active(node)
                && self.members.votes_of(node).next().is_none()
                && !facts.is_some_and(|facts| facts.may_become_voter)
                && (is_drained || !self.survey.is_up(node))
            {
                self.members.nodes[position(node)].state = MemberState::Left;
            }
        }
    }

    /// Sets the goal that replaces the voter on `from` with one on `to`. Returns whether the goal
    /// was set.
    fn try_move(&mut self, shard: ShardId, (from, to): (NodeId, NodeId), reason: Reason) -> bool {
        let voters = self.members.voters_of(shard).iter();
        let voters = voters.map(|node| if *node == from { to } else { *node }).collect();
        self.try_goal(shard, Goal { voters, reason })
    }

    /// Sets a goal unless a target is busy or the new voters would have no live majority. Returns
    /// whether the goal was set.
    fn try_goal(&mut self, shard: ShardId, goal: Goal) -> bool {
        let voters = self.members.voters_of(shard);
        let mut targets = goal.voters.iter().filter(|node| !voters.contains(node));
        let is_busy = targets.any(|node| self.load(*node).incoming >= INCOMING_MAX);
        // Every node has a replica of the meta shard already, so that goal copies nothing.
        if (is_busy && shard != META) || !self.has_live_majority(&goal.voters) {
            return false;
        }
        self.members.shards[shard.0 as usize].goal = Some(goal);
        self.count();
        true
    }
}

/// Queries.
impl Planner<'_> {
    fn load(&self, node: NodeId) -> Load {
        self.loads[position(node)]
    }

    fn site(&self, node: NodeId) -> &Site {
        &self.members.nodes[position(node)].site
    }

    fn is_active(&self, node: NodeId) -> bool {
        self.members.state_of(node) == MemberState::Active
    }

    /// Whether a node may be a target.
    fn is_usable(&self, node: NodeId) -> bool {
        let is_fit = |facts: &NodeFacts| facts.life == Life::Up && !facts.is_unfit;
        self.is_active(node) && self.survey.nodes.get(&node).is_some_and(is_fit)
    }

    fn usable_nodes(&self) -> impl Iterator<Item = NodeId> {
        self.members.node_ids().filter(|node| self.is_usable(*node))
    }

    fn has_live_majority(&self, voters: &[NodeId]) -> bool {
        2 * voters.iter().filter(|node| self.survey.is_up(**node)).count() > voters.len()
    }

    /// The shards without a goal whose leaders have reported the voters of the placement.
    fn idle_shards(&self) -> Vec<ShardId> {
        let is_idle = |(shard, placement): &(ShardId, &crate::Placement)| {
            let is_current = |facts: &ShardFacts| facts.index >= placement.index;
            placement.goal.is_none() && self.survey.shards.get(shard).is_some_and(is_current)
        };
        self.members.placements().filter(is_idle).map(|(shard, _)| shard).collect()
    }

    /// The idle shards whose voters are all on nodes that are up and stay.
    fn healthy_shards(&self) -> Vec<ShardId> {
        let is_healthy = |node: &NodeId| self.is_active(*node) && self.survey.is_up(*node);
        let mut shards = self.idle_shards();
        shards.retain(|shard| self.members.voters_of(*shard).iter().all(is_healthy));
        shards
    }

    /// The number of voters that a shard should have. Each voter needs a process of its own, so a
    /// shard grows only as far as there are processes. A node that is down still counts, so its
    /// voters are replaced, not dropped.
    fn size_of(&self, shard: ShardId) -> usize {
        let present = self.members.voters_of(shard).len();
        let process_count = processes(&self.members);
        // The largest odd number of voters that the processes allow. An even number would survive
        // no more failures.
        let odd_max = (process_count.max(1) - 1) | 1;
        match self.members.settings.replicas.map(usize::from) {
            // The meta shard has more voters than there are processes, and must shrink.
            _ if shard == META && present > process_count => self.meta_size(odd_max),
            // The meta shard grows towards `META_VOTERS`, and shrinks only for the sake of zones.
            _ if shard == META => self.meta_size(present.max(META_VOTERS.min(odd_max))),
            Some(wanted) if wanted < present => wanted,
            // A lack of processes limits the growth of a data shard, but never shrinks it.
            Some(wanted) => present.max(wanted.min(odd_max)),
            None => present,
        }
    }

    /// The voters of a shard, without one node.
    fn without(&self, shard: ShardId, node: NodeId) -> Vec<NodeId> {
        self.members.voters_of(shard).iter().copied().filter(|it| *it != node).collect()
    }

    /// Whether a node can host a new voter of a shard in addition to the voters `rest`. The node's
    /// room must also hold the moves that are under way. The meta shard is on every node, and needs
    /// no more room.
    fn fits(&self, shard: ShardId, rest: &[NodeId], node: NodeId) -> bool {
        let room = self.survey.nodes.get(&node).map_or(0, |facts| facts.room_bytes);
        let needed = self.load(node).incoming_bytes + self.survey.bytes_of(shard);
        let shares_process =
            |other: &NodeId| shared(self.site(*other), self.site(node))[PROCESS] > 0;
        !self.members.voters_of(shard).contains(&node)
            && !rest.contains(&node)
            && !rest.iter().any(shares_process)
            && (shard == META || needed < room)
    }

    /// The node that, added to the voters `rest`, best spreads a shard over failure domains. Ties
    /// go to the node with the fewest replicas.
    fn best_target(&self, shard: ShardId, rest: &[NodeId]) -> Option<NodeId> {
        let fitting = self.usable_nodes().filter(|node| self.fits(shard, rest, *node));
        fitting.min_by_key(|node| (self.crowding_with(rest, *node), self.load(*node).replicas))
    }

    /// Like `best_target`, for a new shard. Remaining ties go to the node whose process has the
    /// fewest replicas in all its lanes.
    fn best_founder(&self, shard: ShardId, rest: &[NodeId]) -> Option<NodeId> {
        let process_load = |node: NodeId| -> usize {
            let is_lane = |other: &NodeId| shared(self.site(*other), self.site(node))[PROCESS] > 0;
            self.members.node_ids().filter(is_lane).map(|lane| self.load(lane).replicas).sum()
        };
        let fitting = self.usable_nodes().filter(|node| self.fits(shard, rest, *node));
        fitting.min_by_key(|it| {
            (self.crowding_with(rest, *it), self.load(*it).replicas, process_load(*it))
        })
    }

    /// The best voter to remove, in this order: a silent one, a leaving one, one that shares a
    /// failure domain, or the one on the fullest node.
    fn worst_voter(&self, voters: &[NodeId]) -> NodeId {
        let value = |node: &NodeId| {
            let rest: Vec<NodeId> = voters.iter().copied().filter(|it| it != node).collect();
            let is_up = self.survey.is_up(*node);
            let load = self.load(*node).replicas;
            (is_up, self.is_active(*node), self.crowding(&rest), Reverse(load))
        };
        // Of equal voters the last goes, so that the preferred leader stays.
        voters.iter().rev().copied().min_by_key(value).expect("a shard has a voter")
    }

    /// Counts the flaws of these voters.
    fn crowding(&self, nodes: &[NodeId]) -> Crowding {
        let lacks_leader = usize::from(!nodes.iter().any(|node| self.may_lead(*node)));
        let mut processes = 0;
        let mut zones = 0;
        let mut machines = 0;
        for (at, node) in nodes.iter().enumerate() {
            for other in &nodes[..at] {
                let [process, zone, machine] = shared(self.site(*other), self.site(*node));
                processes += process;
                zones += zone;
                machines += machine;
            }
        }
        [processes, zones, lacks_leader, machines]
    }

    /// Counts the flaws of the voters `rest` together with `node`.
    fn crowding_with(&self, rest: &[NodeId], node: NodeId) -> Crowding {
        self.crowding(&[rest, &[node]].concat())
    }
}

/// 1 for each of process, zone and machine that two sites share.
fn shared(one: &Site, other: &Site) -> [usize; 3] {
    let same = |one: &String, other: &String| usize::from(!one.is_empty() && one == other);
    [
        same(&one.process, &other.process),
        same(&one.zone, &other.zone),
        same(&one.machine, &other.machine),
    ]
}

/// The number of processes with active nodes. A node without a process name is a process of its
/// own.
fn processes(members: &Membership) -> usize {
    let active = members.nodes.iter().filter(|member| member.state == MemberState::Active);
    let mut named = BTreeSet::new();
    active.filter(|it| it.site.process.is_empty() || named.insert(&it.site.process)).count()
}

/// The index of a node in `Membership::nodes` and in `Planner::loads`.
fn position(node: NodeId) -> usize {
    node.position().expect("members count from 1")
}
