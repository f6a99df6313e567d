//! The setting `shards auto`: as many shards as [the machines can use](Growth).
//!
//! The planner on the meta shard's leader asks here in each step. This module only raises the
//! wanted number of shards: the planner of replicas then creates a shard, and moves of keys fill
//! it.
//!
//! Growth is *compact*: a new shard waits for machines of its own. Only if the data then fills much
//! of a machine do the shards overlap, so that every machine takes a part.
//!
//! The number rises only after the nodes have stayed the same for a while, so that the replacement
//! of a machine splits nothing. The number never falls by itself.

use flotilla_node_base::facts::Facts;
use flotilla_node_cluster::planning::running_sites;
use flotilla_raft::Time;
use flotilla_shard::sharding::Sharding;
use flotilla_shard::{Growth, Life, META, MemberState, Membership, NodeId, ShardId, Site, Survey};

use crate::Env;

/// A node is short of room once its data fills this much of its capacity. A cache reports its
/// evictable keys as room, so even a full cache stays below a half.
const SHORT_PERCENT: u128 = 33;

/// The state of the setting at the meta shard's leader.
#[derive(Debug, Default)]
pub struct Splitting {
    /// The nodes, each with whether it is linked.
    nodes: Vec<(NodeId, bool)>,
    /// The start of the wait before a split: the last change of `nodes`, or rise of `target`.
    since: Time,
    /// The input of `growth`, which is too costly for every step.
    machines: Machines,
    growth: Growth,
    /// The number of shards for the present nodes; `None` if they are too few, or unknown.
    target: Option<u32>,
}

/// All that decides how many shards the cluster can use.
#[derive(Debug, Default, PartialEq, Eq)]
struct Machines {
    /// The sites of the nodes that are up and stay.
    sites: Vec<Site>,
    /// The voters of each shard.
    replicas: usize,
    leader_zone: Option<String>,
}

impl Splitting {
    /// Raises the number of shards if that is due.
    pub(super) fn advance(&mut self, env: &mut Env<'_>, sharding: &mut Sharding) {
        let facts = env.facts;
        let io = &*env.io;
        let nodes: Vec<_> = facts
            .members
            .node_ids()
            .map(|it| (it, it == facts.me || io.peers.is_linked(it)))
            .collect();
        let is_leaving = facts.members.nodes.iter().any(|it| it.state == MemberState::Leaving);
        if nodes != self.nodes || is_leaving {
            self.nodes = nodes;
            self.since = facts.last_now.time;
        }
        let target = self.choose_target(env, sharding);
        // A higher target begins the wait again: a disk that is full for a moment must not split
        // the cluster for good.
        if self.target.is_some() && target > self.target {
            self.since = env.facts.last_now.time;
        }
        self.target = target;
        if let Some(target) = self.target
            && !is_leaving
            && self.wait_ms(env.facts, sharding) == 0
        {
            sharding.shards = target;
        }
    }

    /// The most running nodes with which no split is known to be due; 0 if one is due. With more
    /// nodes than that, replicas don't move for balance.
    pub(super) fn nodes_without_split(&self, facts: &Facts, sharding: &Sharding) -> usize {
        match self.target {
            None => replicas(facts).max(sharding.shards as usize),
            Some(target) if target > sharding.shards => 0,
            Some(_) => self.machines.sites.len(),
        }
    }

    /// A line on the next split: its time, or the machines that it lacks.
    pub(super) fn note(&self, facts: &Facts, sharding: &Sharding) -> Option<String> {
        let target = self.target?;
        if target > sharding.shards {
            return Some(format!(
                "splitting into {target} shards in {} s, unless a node joins, leaves or fails; \
                 `flotilla set split-after` changes the wait",
                self.wait_ms(facts, sharding).div_ceil(1_000)
            ));
        }
        if self.machines.sites.len() <= target as usize * self.machines.replicas {
            return None;
        }
        let missing = describe_machines(self.growth.missing(target));
        let remedy = match self.growth.even(target) {
            even if even > target => format!(
                "`flotilla set shards {even}` spreads the data now, as auto does once it fills a \
                 third of a node"
            ),
            _ => "more shards would hardly relieve the fullest machine".to_owned(),
        };
        Some(format!("some nodes hold no data: the next shard needs {missing}; {remedy}"))
    }

    /// The number of shards for the present machines; `None` if the setting is not `auto`, no node
    /// is spare, or a node's report is missing.
    fn choose_target(&mut self, env: &mut Env<'_>, sharding: &Sharding) -> Option<u32> {
        let facts = env.facts;
        let io = &*env.io;
        let replicas = replicas(facts);
        if !sharding.is_auto || self.nodes.len() <= replicas.max(sharding.shards as usize) {
            return None;
        }
        env.planning.start_reports(facts);
        let survey = env.planning.survey(facts, io, facts.last_now.time)?;
        let sites = running_sites(&facts.members, &survey).cloned().collect();
        let machines =
            Machines { sites, replicas, leader_zone: facts.cluster_settings.leader_zone.clone() };
        if machines != self.machines {
            self.growth = Growth::of(&machines.sites, replicas, machines.leader_zone.as_deref());
            self.machines = machines;
        }
        let compact = self.growth.compact(sharding.shards);
        let bytes: u64 = facts.data_shards.iter().map(|shard| survey.bytes_of(*shard)).sum();
        // The data that the fullest machine would hold after a compact split.
        let fullest_bytes = bytes / u64::from(compact) * u64::from(self.growth.fullest(compact));
        let is_short = is_short_of_room(&facts.members, &survey, fullest_bytes);
        Some(if is_short { self.growth.even(compact) } else { compact })
    }

    /// The time that is left before a split may begin.
    fn wait_ms(&self, facts: &Facts, sharding: &Sharding) -> u64 {
        sharding.split_after_ms.saturating_sub(facts.last_now.time.since(self.since) / 1_000)
    }
}

/// The voters that a shard should have: the setting, or else those of the first data shard.
fn replicas(facts: &Facts) -> usize {
    let founded = facts.members.voters_of(ShardId(1)).len();
    facts.members.settings.replicas.map_or(founded, usize::from)
}

/// Whether any node that has data would be short of room with `bytes` instead.
fn is_short_of_room(members: &Membership, survey: &Survey, bytes: u64) -> bool {
    survey.nodes.iter().filter(|(_, known)| known.life == Life::Up).any(|(node, known)| {
        let shards = members.votes_of(*node).filter(|shard| *shard != META);
        let held: u64 = shards.map(|shard| survey.bytes_of(shard)).sum();
        let capacity = u128::from(held) + u128::from(known.room_bytes);
        held > 0 && 100 * u128::from(bytes) > SHORT_PERCENT * capacity
    })
}

/// Describes further machines in these zones.
fn describe_machines(zones: &[String]) -> String {
    let machines = match zones.len() {
        0 => return "more machines".to_owned(),
        1 => "1 more machine".to_owned(),
        count => format!("{count} more machines"),
    };
    if zones.iter().any(String::is_empty) {
        return machines;
    }
    format!("{machines}, in zone {}", zones.join(" and zone "))
}
