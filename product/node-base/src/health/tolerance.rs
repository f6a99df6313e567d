//! The nodes and zones that may fail while every shard keeps its majority.
//!
//! A shard runs while a majority of its voters is *live*. But a shard survives a further failure
//! without a pause only if a majority remains that is also *current*: a lagging voter must catch up
//! before it helps to commit. The cluster tolerates as much as its weakest shard.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::{joined, shard_names};

/// A voter of a shard.
#[derive(Clone, Copy, Debug)]
pub struct Voter<'a> {
    /// The voter's node.
    pub node: u32,
    /// The node's zone; empty if it has none.
    pub zone: &'a str,
    /// Whether the voter answers, and can write to its disk.
    pub is_live: bool,
    /// Whether the voter must catch up before it can help to commit.
    pub is_behind: bool,
}

/// The further failures that a cluster would survive.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Tolerance {
    /// The number of nodes that may fail, whichever they are.
    pub nodes: u32,
    /// For each zone with a voter, whether that zone may fail.
    pub zones: BTreeMap<String, bool>,
    /// The shards that have no live majority now.
    pub stopped_shards: Vec<u32>,
    /// All this for people, a sentence each.
    pub lines: Vec<String>,
}

impl Tolerance {
    /// Computes the tolerance from the voters of each shard.
    pub fn of(shards: &[(u32, Vec<Voter<'_>>)]) -> Self {
        let stopped_shards = without_majority(shards, is_live);
        let spares = shards.iter().map(|(_, voters)| spare(voters, is_current).unwrap_or(0));
        let nodes = spares.min().unwrap_or(0) as u32;

        // For each zone, the shards that would stop without that zone.
        let mut zones = BTreeMap::new();
        let voters = shards.iter().flat_map(|(_, voters)| voters);
        for zone in voters.map(|voter| voter.zone).filter(|zone| !zone.is_empty()) {
            let remains = |voter: &Voter<'_>| is_current(voter) && voter.zone != zone;
            zones.entry(zone).or_insert_with(|| without_majority(shards, remains));
        }
        let lines = if stopped_shards.is_empty() {
            [node_lines(shards, nodes), zone_lines(&zones)].concat()
        } else {
            vec![format!("no majority for {}", shard_names(&stopped_shards))]
        };
        let zones = zones.iter().map(|(zone, stop)| ((*zone).into(), stop.is_empty())).collect();
        Self { nodes, zones, stopped_shards, lines }
    }
}

/// The shards in which the counted voters are no majority.
fn without_majority(
    shards: &[(u32, Vec<Voter<'_>>)],
    counts: impl Fn(&Voter<'_>) -> bool,
) -> Vec<u32> {
    let lacking = shards.iter().filter(|(_, voters)| spare(voters, &counts).is_none());
    lacking.map(|(shard, _)| *shard).collect()
}

fn is_live(voter: &Voter<'_>) -> bool {
    voter.is_live
}

fn is_current(voter: &Voter<'_>) -> bool {
    voter.is_live && !voter.is_behind
}

/// The number of counted voters beyond a majority; `None` if they are no majority.
fn spare(voters: &[Voter<'_>], counts: impl Fn(&Voter<'_>) -> bool) -> Option<usize> {
    let majority = voters.len() / 2 + 1;
    voters.iter().filter(|voter| counts(voter)).count().checked_sub(majority)
}

/// Says how many nodes may fail or, if none may, which nodes each shard depends on.
fn node_lines(shards: &[(u32, Vec<Voter<'_>>)], nodes: u32) -> Vec<String> {
    if nodes > 0 {
        let count = if nodes == 1 { "one node".to_owned() } else { format!("{nodes} nodes") };
        return vec![format!("any {count} may fail: every shard keeps its majority")];
    }
    // Shards that depend on the same nodes share a line.
    let mut by_needed = BTreeMap::<BTreeSet<u32>, Vec<u32>>::new();
    for (shard, voters) in shards {
        let is_needed = match spare(voters, is_current) {
            Some(0) => is_current,
            Some(_) => continue,
            // The current voters are no majority, so the shard depends on the lagging ones too.
            None => is_live,
        };
        let needed = voters.iter().filter(|voter| is_needed(voter)).map(|voter| voter.node);
        by_needed.entry(needed.collect()).or_default().push(*shard);
    }
    let mut lines = Vec::new();
    for (nodes, shards) in by_needed {
        let shards = shard_names(&shards);
        let nodes = joined(nodes, " or ");
        lines.push(format!("at risk: {shards} would stop without node {nodes}"));
    }
    lines
}

/// Describes the zones, given the shards that would stop without each.
fn zone_lines(zones: &BTreeMap<&str, Vec<u32>>) -> Vec<String> {
    let (spare, needed): (Vec<_>, Vec<_>) = zones.iter().partition(|(_, stop)| stop.is_empty());
    let names = joined(spare.iter().map(|(zone, _)| zone.escape_debug()), " or ");
    let may_fail = match (spare.len(), needed.len()) {
        (0, _) => None,
        (_, 0) => Some(format!("any one zone may fail: {names}")),
        _ => Some(format!("only zone {names} may fail")),
    };
    let risks = needed.iter().map(|(zone, stop)| {
        format!("at risk: {} would stop without zone {}", shard_names(stop), zone.escape_debug())
    });
    may_fail.into_iter().chain(risks).collect()
}
