//! Runs the planner (P22): nodes report to the meta shard's leader, which commits the next cluster
//! map.
//!
//! A *planning period* is this module's unit of time, by default one election timeout. Each node
//! sends a [`Report`] every few periods: the peers that it hears, its free space, and the shards
//! that it leads. The leader condenses the reports into a [`Survey`], grants the queued joins and
//! operators' requests, and calls the planner, the pure function [`flotilla_shard::next_steps`].
//! The shards' leaders carry the goals out (`move_replica.rs`). The *planner of keys*
//! (`node-sharding/`) is another function, which decides the number of shards.
//!
//! | a node is | if |
//! |---|---|
//! | up | its own report is recent |
//! | down, so that its replicas are replaced | nobody has heard it for `replace-after` |
//! | silent | neither holds |
//!
//! The reports are only in the leader's memory and are reset with each term, so that a new leader
//! does not consider a node dead that has merely not reported yet. A node acts on a map only once
//! the map is committed. Clusters of `run` and `up` send no reports before their first join or
//! request.

use std::collections::BTreeSet;

use flotilla_node_base::event::Now;
use flotilla_node_base::facts::Facts;
use flotilla_node_base::small_map::SmallMap;
use flotilla_node_io::Io;
use flotilla_node_io::transport::codec::{Control, Report};
use flotilla_node_shards::Shards;
use flotilla_node_shards::replica::Replica;
use flotilla_raft::{Term, Time};
use flotilla_shard::{
    Balancing, Life, META, MemberState, Membership, NodeFacts, NodeId, Request, ShardFacts,
    ShardId, Site, Survey, Wishes, grant, is_outage, next_steps_with,
};

use crate::Cluster;
use crate::requests::NOT_META_LEADER;

/// The age at which a contact with a node, or a report, expires; in planning periods. An idle node
/// reports every second period, so a few lost reports do no harm.
pub const SILENT_PERIODS: u64 = 8;
/// A new planner waits this long for the reports of all nodes, in planning periods.
pub const WARM_UP_PERIODS: u64 = 25;
/// The maximum number of requests that wait for the next map; senders repeat dropped requests.
const REQUESTS_MAX: usize = 64;
/// A request that changes nothing. While any request is queued, this node reports and plans. The
/// first map with a membership then makes all nodes report.
const START_REPORTS: Request = Request::Stay(Vec::new());

/// This node's report schedule, and the planner's state while this node leads the meta shard.
#[derive(Debug, Default)]
pub struct Planning {
    /// The time at which this node next reports and plans.
    pub due: Time,
    /// The term in which this node leads the meta shard, and since when.
    pub began: Option<(Term, Time)>,
    /// Each node's last report and its arrival time.
    pub reports: SmallMap<NodeId, (Time, Report)>,
    /// The time at which a report last named each node as reachable.
    pub heard_at: SmallMap<NodeId, Time>,
    /// The first plan of this term that knew each node. A node's silence counts from then at most.
    pub known_since: SmallMap<NodeId, Time>,
    /// The silent members that had moved to an address before another node joined there.
    pub displaced: BTreeSet<NodeId>,
    /// The joins and operators' requests that wait for the next map.
    pub requests: Vec<Request>,
    /// The number of data shards that the planner of keys needs.
    pub wanted_shards: u32,
    /// A limit that the planner of keys sets. With `shards auto` and more running nodes than this,
    /// a split may be due, and no replica moves for balance. So shards split before replicas spread
    /// to new nodes. 0 forbids such moves, and `usize::MAX` always allows them.
    pub balanced_nodes_max: usize,
}

impl Planning {
    /// Makes the next report due at once.
    pub(crate) fn report_at_once(&mut self) {
        self.due = Time(0);
    }

    /// Queues a request for the next map, which includes it if it can still be granted then.
    pub fn take_request(&mut self, request: Request) {
        if self.requests.len() < REQUESTS_MAX && !self.requests.contains(&request) {
            self.requests.push(request);
            self.due = Time(0);
        }
    }

    /// Asks for this many data shards. Also makes the nodes report, if they don't yet.
    pub fn want_shards(&mut self, facts: &Facts, shards: u32) {
        self.wanted_shards = shards;
        // The list includes the meta shard, so this means more data shards than exist.
        if shards as usize >= facts.members.shards.len() {
            self.take_request(START_REPORTS);
        }
    }

    /// Makes the nodes of `run` and `up` begin to report, by a request that changes nothing.
    pub fn start_reports(&mut self, facts: &Facts) {
        if facts.cluster_map.as_ref().is_some_and(|map| map.membership.is_none()) {
            self.take_request(START_REPORTS);
        }
    }

    /// Stores a node's report, if this node leads the meta shard.
    pub fn on_report(&mut self, node: NodeId, report: Report, now: Time) {
        if self.began.is_some() {
            self.heard_at.extend(report.hears.iter().chain([&node]).map(|heard| (*heard, now)));
            self.reports.insert(node, (now, report));
        }
    }

    /// Returns the planner's input; `None` if this node does not lead the meta shard or still
    /// awaits reports.
    pub fn survey(&self, facts: &Facts, io: &Io, now: Time) -> Option<Survey> {
        let (_, began) = self.began?;
        let period = facts.options.planning_micros();
        let has_all = facts.members.node_ids().all(|node| self.reports.contains_key(&node));
        if !has_all && now.since(began) < WARM_UP_PERIODS * period {
            return None;
        }
        let is_recent = |at: Time| now.since(at) < SILENT_PERIODS * period;
        let recent = || self.reports.values().filter(|(at, _)| is_recent(*at)).map(|it| &it.1);
        // The reports of the nodes that have the present map on disk.
        let current = self.reports.iter().filter(|(_, (at, report))| {
            is_recent(*at) && report.map_version == facts.map_version()
        });
        let current = current.map(|(node, (_, report))| (*node, report)).collect();
        let leaders_are_current = are_all_shards_current(facts, &current);
        // A node that nobody has heard in this term is silent only since this leader first knew it.
        // A node that others hear, but whose own reports don't arrive, is never down.
        let known = |node: NodeId| {
            let heard_at = self.heard_at.get(&node).or(self.known_since.get(&node));
            let heard_at = heard_at.copied().unwrap_or(now);
            let report = self.reports.get(&node).filter(|(at, _)| is_recent(*at)).map(|it| &it.1);
            let is_down = now.since(heard_at) / 1_000 >= facts.members.settings.replace_after_ms;
            let life = match report {
                Some(_) => Life::Up,
                None if is_down && !is_recent(heard_at) => Life::Down,
                None => Life::Silent,
            };
            let has_stalled = recent().any(|report| report.stalled.contains(&node));
            let leaves = facts.members.state_of(node) == MemberState::Leaving
                || self.successor_of(facts, io, node, now).is_some();
            NodeFacts {
                life,
                room_bytes: report.map_or(0, |report| report.room_bytes),
                is_unfit: has_stalled || report.is_some_and(|report| report.is_stopping),
                is_drained: report.is_some_and(|report| report.is_drained),
                // A leader may finish a move whose goal was cancelled. So a node has left only when
                // no leader can act on an older map, and none has a learner there.
                may_become_voter: !leaves
                    || !leaders_are_current
                    || facts.all_shards().skip(1).any(|shard| facts.members.wants(shard, node))
                    || recent().any(|report| report.learners.contains(&node)),
                site: report.map(|report| report.site.clone()),
            }
        };
        let mut shards: Vec<_> = recent().flat_map(|report| report.shards.clone()).collect();
        // Of two leaders of a shard the later one counts.
        shards.sort_by_key(|(_, known)| known.index);
        let nodes = facts.members.node_ids().map(|node| (node, known(node))).collect();
        Some(Survey { nodes, shards: shards.into_iter().collect() })
    }

    /// Returns the *successor* of a silent `node`: a running member that has joined at the address
    /// of `node`, as after a machine was replaced. The planner then lets `node` leave.
    ///
    /// A successor with a higher number must still be at that address, or else `node` must be known
    /// to have been there first. A successor with a lower number must still be there, and `node`
    /// must have no voter.
    fn successor_of(&self, facts: &Facts, io: &Io, node: NodeId, now: Time) -> Option<NodeId> {
        let silence = SILENT_PERIODS * facts.options.planning_micros();
        let is_heard =
            |node: &NodeId| self.heard_at.get(node).is_some_and(|at| now.since(*at) < silence);
        if is_heard(&node) {
            return None;
        }
        let address = io.address_of(facts, node);
        let has_joined_there =
            |id| facts.members.member(id).is_some_and(|it| it.address == address);
        // `node` had the address first if it has joined there, or had moved there before the other
        // node joined.
        let was_first = has_joined_there(node) || self.displaced.contains(&node);
        // A blank node may get a new number, and yet take the place of an earlier member.
        let is_unused = has_joined_there(node) && facts.members.votes_of(node).next().is_none();
        facts.members.node_ids().filter(|other| is_heard(other) && has_joined_there(*other)).find(
            |other| {
                let is_there = io.address_of(facts, *other) == address;
                // Numbers are given in the order of joining.
                if *other > node { is_there || was_first } else { is_there && is_unused }
            },
        )
    }
}

impl Cluster {
    /// Whether nodes report and the meta shard's leader plans.
    fn is_planned(&self, facts: &Facts) -> bool {
        let has_members = facts.cluster_map.as_ref().is_some_and(|map| map.membership.is_some());
        let is_wanted = facts.options.serve.is_some() || !self.planning.requests.is_empty();
        facts.may_serve() && (has_members || is_wanted)
    }

    /// Returns the time of the next report.
    pub fn next_report_at(&self, facts: &Facts) -> Time {
        if self.is_planned(facts) { self.planning.due } else { Time::NEVER }
    }

    /// Reports to the meta shard's leader if that is due, and plans if this node is that leader.
    /// `is_idle` says that the node has no pending request of a client.
    pub fn plan(
        &mut self,
        facts: &mut Facts,
        io: &mut Io,
        shards: &mut Shards,
        is_idle: bool,
        now: Now,
    ) {
        if now.time < self.next_report_at(facts) {
            return;
        }
        let period = facts.options.planning_micros();
        // The founding knows no zones, so the first plan is urgent.
        let zone = &facts.options.site.zone;
        let has_new_zone = facts.members.member(facts.me).is_some_and(|it| it.site.zone != *zone);
        let is_busy =
            facts.members.is_changing() || has_new_zone || !self.planning.requests.is_empty();
        // Each step of a change waits for a report, so nodes report eight times as often during
        // one.
        self.planning.due = now.time + if is_busy { period / 4 } else { 2 * period };
        shards.fence_left_nodes(facts);
        let is_back = |node| {
            let peer = io.peers.map.get(&node).filter(|peer| peer.link.is_some());
            peer.is_some_and(|peer| now.time.since(peer.heard_at) < period)
        };
        self.planning.displaced.clone_from(self.founding.review_displaced(is_back));
        // The leader relies on the reported map surviving a crash.
        let map_version = if self.founding.is_durable() { facts.map_version() } else { 0 };
        let is_drained = facts.run_state.is_draining && is_idle;
        if is_drained {
            // After this report the leave may end, and a forwarded command would get no reply.
            facts.run_state.forwards_until = Time(0);
        }
        let report = Report { is_drained, map_version, ..report(facts, io, shards, now.time) };
        // `is_open`: the replica leads, and has applied the first entry of its term.
        let meta = shards.replicas.get(META).filter(|replica| replica.is_open());
        // A node that does not lead forgets the planner's state, and its queued requests, which
        // their senders repeat.
        let Some(term) = meta.map(|replica| replica.raft.term()) else {
            self.planning = Planning { due: self.planning.due, ..Planning::default() };
            if let Some((_, leader)) = shards.target_of(facts, io, META) {
                io.queue_control(leader, &Control::Report(report));
            }
            return;
        };
        // The reports of an earlier term are old, and would make running nodes seem silent.
        if self.planning.began.is_none_or(|(led, _)| led != term) {
            self.planning.began = Some((term, now.time));
            self.planning.reports.clear();
            self.planning.heard_at.clear();
            self.planning.known_since.clear();
        }
        for node in facts.members.node_ids() {
            self.planning.known_since.get_or_insert(node, || now.time);
        }
        self.planning.on_report(facts.me, report, now.time);
        let Some(map) = &facts.cluster_map else { return };
        let members = self.next_members(facts, io, map.membership.is_none(), now.time);
        let next = map.with(members);
        // The requests stay queued while an earlier map is still uncommitted.
        if next.membership == map.membership || self.propose_map(facts, io, shards, &next, now) {
            self.planning.requests.clear();
        }
    }

    /// Returns the membership after the queued requests and the planner's next steps. `is_first`
    /// says that no map has stored a membership yet, so that this node's options become the
    /// settings.
    fn next_members(&self, facts: &Facts, io: &Io, is_first: bool, now: Time) -> Membership {
        let mut members = facts.members.clone();
        if is_first && let Some(serve) = &facts.options.serve {
            let settings = &mut members.settings;
            settings.moves = true;
            settings.spreads_leaders = true;
            settings.replicas = serve.replicas;
        }
        let survey = self.planning.survey(facts, io, now);
        // During the wait for reports, requests are checked against an empty survey.
        let known = survey.clone().unwrap_or_default();
        for request in &self.planning.requests {
            // A request that can no longer be granted is dropped.
            members = grant(&members, &known, request).unwrap_or(members);
        }
        self.add_shard(&mut members, &known);
        let is_displaced =
            |node: &NodeId| self.planning.successor_of(facts, io, *node, now).is_some();
        let displaced: Vec<NodeId> = facts.members.node_ids().filter(is_displaced).collect();
        // The shards above this one own no keys, and the planner of keys does not want them.
        let last =
            facts.data_shards.iter().map(|it| it.0).fold(self.planning.wanted_shards, u32::max);
        let wishes = Wishes {
            leader_zone: facts.cluster_settings.leader_zone.as_deref(),
            first_spare: Some(ShardId(last + 1)),
        };
        let may_split = facts.cluster_settings.has_auto_shards
            && running_sites(&members, &known).count() > self.planning.balanced_nodes_max;
        let balancing = if may_split { Balancing::AfterSplit } else { Balancing::Now };
        // Without the reports, only the requests take effect.
        survey
            .map(|survey| next_steps_with(&members, &survey, &displaced, wishes, balancing))
            .unwrap_or(members)
    }

    /// Checks an operator's request, and queues it unless this is a dry run. Returns the resulting
    /// moves, a line each, or the text of an error reply.
    pub fn on_request(
        &mut self,
        facts: &Facts,
        io: &Io,
        shards: &Shards,
        (request, is_dry_run): (Request, bool),
        now: Time,
    ) -> Result<Vec<String>, String> {
        if !shards.replicas.get(META).is_some_and(Replica::is_open) {
            return Err(NOT_META_LEADER.into());
        }
        let Some(survey) = self.planning.survey(facts, io, now) else {
            self.planning.take_request(START_REPORTS);
            return Err("TRYAGAIN the planner waits for the reports of all nodes".into());
        };
        let granted =
            grant(&facts.members, &survey, &request).map_err(|why| format!("ERR {why}"))?;
        if !is_dry_run {
            self.planning.take_request(request);
        }
        Ok(describe_moves(&facts.members, &flotilla_shard::outcome(&granted, &survey), &survey))
    }

    /// Returns, on the meta shard's leader, the reasons why the planner does less than an operator
    /// may expect.
    pub fn planner_notes(&self, facts: &Facts, io: &Io, now: Time) -> Vec<String> {
        let Some(survey) = self.planning.survey(facts, io, now) else { return Vec::new() };
        let members = &facts.members;
        let mut notes = Vec::new();
        if is_outage(members, &survey) {
            let text = "more than a quarter of the nodes are down: automatic replacement is \
                        paused; `flotilla leave NODE` replaces one";
            notes.push(text.to_owned());
        }
        if let Some(zone) =
            facts.cluster_settings.leader_zone.as_deref().filter(|it| !members.zones().contains(it))
        {
            notes.push(format!("leader-zone {zone} has no effect: no node is in that zone"));
        }
        // While replicas move, the planner is not stuck.
        if members.shards.iter().any(|placement| placement.goal.is_some()) {
            return notes;
        }
        for (&node, known) in &survey.nodes {
            let votes = members.votes_of(node).filter(|shard| *shard != META).count();
            let shards = members.shards.len() - 1;
            let replicas = members.voters_of(ShardId(1)).len();
            if members.state_of(node) == MemberState::Leaving {
                let stuck = grant(members, &survey, &Request::Leave(vec![node])).err();
                let is_off =
                    (!members.settings.moves).then(|| "replica moves are disabled".to_owned());
                let is_unconfirmed = (votes == 0 && known.may_become_voter).then(|| {
                    format!("node {node} is leaving: waiting for every shard's leader to confirm")
                });
                notes.extend(stuck.or(is_off).or(is_unconfirmed));
            } else if let Some(successor) = self.planning.successor_of(facts, io, node, now) {
                notes.push(format!(
                    "node {successor} has joined at the address of node {node}, which will be \
                     removed once its shards no longer need it, unless it returns"
                ));
            } else if known.life == Life::Down && votes > 0 && !is_outage(members, &survey) {
                notes.push(format!(
                    "node {node} is down, and no other node can take its {votes} replicas: add one"
                ));
            } else if known.life == Life::Up
                && votes == 0
                && survey.nodes.len() > shards * replicas
                && !facts.cluster_settings.has_auto_shards
            {
                notes.push(format!(
                    "node {node} gets no data: {shards} shards with {replicas} replicas fill {} \
                     nodes; `flotilla set shards` adds some",
                    shards * replicas
                ));
            } else if known.is_unfit {
                notes.push(format!(
                    "node {node} gets no replicas for now: it is stopping or has stalled"
                ));
            }
        }
        notes
    }
}

/// The sites of the nodes that are up and stay.
pub fn running_sites<'a>(
    members: &Membership,
    survey: &'a Survey,
) -> impl Iterator<Item = &'a Site> {
    let staying =
        survey.nodes.iter().filter(|(it, _)| members.state_of(**it) == MemberState::Active);
    // Only a recent report names a site.
    staying.filter_map(|(_, known)| known.site.as_ref())
}

/// Whether no data shard can act on an older map any more: its leader and a majority of its voters
/// have the present map on disk. Any later leader gets that map ahead of a vote from one of them.
fn are_all_shards_current(facts: &Facts, current: &SmallMap<NodeId, &Report>) -> bool {
    let is_current = |(shard, known): &&(ShardId, ShardFacts)| {
        let voters = known.voters.iter().filter(|(_, node)| current.contains_key(node));
        *shard != META && 2 * voters.count() > known.voters.len()
    };
    let shards = current.values().flat_map(|report| &report.shards).filter(is_current);
    // The 1 is for the meta shard. The set counts a shard once, even if two nodes report that they
    // lead it.
    shards.map(|(shard, _)| shard).collect::<BTreeSet<_>>().len() + 1 == facts.members.shards.len()
}

/// This node's report. Describes a shard only by a committed configuration that is not joint, since
/// the map records those voters.
pub fn report(facts: &Facts, io: &Io, shards: &Shards, now: Time) -> Report {
    let silence = facts.options.planning_micros() * 2;
    let heard = io.peers.map.iter().filter(|(_, peer)| peer.link.is_some());
    let heard = heard.filter(|(_, peer)| now.since(peer.heard_at) < silence);
    let known = |replica: &Replica| {
        let configuration = replica.raft.configuration();
        if !replica.is_open() || configuration.is_joint() {
            return None;
        }
        let voters = configuration.voters.iter().map(|id| Some((id.0, replica.node_of(*id)?)));
        let voters = voters.collect::<Option<_>>()?;
        let index = replica.raft.commit_index().0;
        // A new replica builds the same indexes.
        let bytes = replica.known_bytes()? + replica.table_figures().index_bytes;
        let known = ShardFacts { voters, index, bytes };
        replica.raft.is_configuration_committed().then_some((replica.shard, known))
    };
    let led = shards.replicas.values().filter(|it| it.shard != META && it.is_open());
    let learners = led.flat_map(|replica| {
        replica.raft.configuration().learners.iter().filter_map(|id| replica.node_of(*id))
    });
    Report {
        learners: learners.collect(),
        hears: heard.map(|(node, _)| *node).collect(),
        room_bytes: shards.capacity_for_replicas(),
        is_stopping: facts.run_state.is_stopping,
        site: facts.options.site.clone(),
        shards: shards.replicas.values().filter_map(known).collect(),
        stalled: shards.snapshots.catch_up.stalled(now),
        ..Report::default()
    }
}

/// Returns a line for each data shard whose voters differ.
fn describe_moves(before: &Membership, after: &Membership, survey: &Survey) -> Vec<String> {
    let only = |one: &[NodeId], other: &[NodeId]| {
        let nodes = one.iter().filter(|node| !other.contains(node));
        nodes.map(NodeId::to_string).collect::<Vec<_>>().join(", ")
    };
    let line = |(shard, placement): (ShardId, &flotilla_shard::Placement)| {
        let voters = after.voters_of(shard);
        let from = only(&placement.voters, voters);
        let to = only(voters, &placement.voters);
        let mib = survey.bytes_of(shard) as f64 / f64::from(1 << 20);
        match (from.is_empty(), to.is_empty()) {
            (true, true) => None,
            (false, true) => Some(format!("shard {shard}: removed from node {from}")),
            (true, false) => Some(format!("shard {shard}: {mib:.1} MiB to node {to}")),
            _ => Some(format!("shard {shard}: {mib:.1} MiB from node {from} to node {to}")),
        }
    };
    before.placements().skip(1).filter_map(line).collect()
}
