//! The number of shards that a set of machines can use. The lanes of a process are one machine.
//!
//! With the setting `shards auto`, the leader of the meta shard asks [`Growth`] whether to split.
//! More shards mean smaller batches of writes, and more parts in a call over all shards. So a split
//! must pay: the fullest machine must hold less afterwards. With equal shards, that machine's part
//! of the data is its number of replicas divided by the number of shards. With three replicas:
//!
//! | machines | replicas on the fullest machine, for 1, 2, … shards | `compact` | `even` |
//! |---|---|--:|--:|
//! | 4 in three zones | 1 2 3 4 | 1 | 1 |
//! | 4 without zones | 1 2 3 3 | 1 | 4 |
//! | 6 | 1 1 2 2 3 3 | 2 | 2 |
//!
//! Compact growth puts each new shard on machines of its own. So no replica has to move, and only
//! two failures within one group of three stop a shard. *Even* growth lets shards overlap, for a
//! cluster that is short of memory.

use std::collections::BTreeSet;

use super::{Planner, Survey, position};
use crate::{Member, MemberState, Membership, NodeId, Site, StorageId};

/// Even growth is chosen only if the fullest machine then holds less than this percentage of its
/// data under compact growth.
const WORTHWHILE_PERCENT: u32 = 90;

/// The planner's placement of one shard after the other on empty machines, up to one shard for
/// each machine.
#[derive(Clone, Debug, Default)]
pub struct Growth {
    /// The result for 1, 2, … shards.
    steps: Vec<Step>,
}

/// The result of placing one more shard.
#[derive(Clone, Debug)]
struct Step {
    /// The number of replicas on the fullest machine.
    fullest: u32,
    /// The zone of each machine that the shard has made fuller than any was before.
    overfilled: Vec<String>,
}

impl Growth {
    /// Simulates the placement of shards with `replicas` replicas each, on nodes with these sites.
    /// As in the planner, a replica first avoids shared failure domains, and then takes the
    /// emptiest machine.
    pub fn of(sites: &[Site], replicas: usize, leader_zone: Option<&str>) -> Self {
        let survey = Survey::default();
        let mut planner = Planner::new(one_node_per_process(sites), &survey);
        planner.leader_zone = leader_zone;
        let mut loads = vec![0; planner.members.nodes.len()];
        let mut steps: Vec<Step> = Vec::new();
        while steps.len() < loads.len() {
            let before = steps.last().map_or(0, |step| step.fullest);
            let mut voters = Vec::new();
            for _ in 0..replicas {
                let free = planner.members.node_ids().filter(|node| !voters.contains(node));
                let cost =
                    |it: &NodeId| (planner.crowding_with(&voters, *it), loads[position(*it)]);
                let Some(best) = free.min_by_key(cost) else { break };
                loads[position(best)] += 1;
                voters.push(best);
            }
            // A shard adds at most one replica to a machine, so the maximum rises by at most one.
            voters.retain(|node| loads[position(*node)] > before);
            steps.push(Step {
                fullest: before + u32::from(!voters.is_empty()),
                overfilled: voters.iter().map(|node| planner.site(*node).zone.clone()).collect(),
            });
        }
        Self { steps }
    }

    /// The most shards with which no machine has more replicas than with the `present` ones.
    pub fn compact(&self, present: u32) -> u32 {
        let later = self.steps.iter().skip(present as usize);
        present + later.take_while(|step| step.overfilled.is_empty()).count() as u32
    }

    /// The fewest shards, from the `present` ones on, with which the fullest machine holds the
    /// least. For a small gain, the number stays [compact](Self::compact).
    pub fn even(&self, present: u32) -> u32 {
        let compact = self.compact(present);
        // Compares the fullest machine's part of the data, `fullest(n) / n`, without a division.
        let holds_less = |one: u32, other: u32, percent: u32| {
            100 * self.fullest(one) * other < percent * self.fullest(other) * one
        };
        let mut best = compact;
        for shards in compact + 1..=self.steps.len() as u32 {
            if holds_less(shards, compact, WORTHWHILE_PERCENT) && holds_less(shards, best, 100) {
                best = shards;
            }
        }
        best
    }

    /// The most replicas that a machine has with so many shards. Beyond the simulated numbers,
    /// assumes a machine with a replica of every shard.
    pub fn fullest(&self, shards: u32) -> u32 {
        let step = shards.checked_sub(1).and_then(|at| self.steps.get(at as usize));
        step.map_or(shards, |step| step.fullest)
    }

    /// The machines that the operator must add before compact growth gives one more shard than the
    /// `present` ones, each named by its zone.
    pub fn missing(&self, present: u32) -> &[String] {
        self.steps.get(present as usize).map_or(&[], |step| &step.overfilled)
    }
}

/// An empty cluster with one node for each process. A site without a process name is a process of
/// its own.
fn one_node_per_process(sites: &[Site]) -> Membership {
    let mut processes = BTreeSet::new();
    let machines = sites.iter().filter(|it| it.process.is_empty() || processes.insert(&it.process));
    let member = |site: &Site| Member {
        address: String::new(),
        storage_id: StorageId([0; 16]),
        state: MemberState::Active,
        site: site.clone(),
    };
    Membership { nodes: machines.map(member).collect(), ..Membership::default() }
}
