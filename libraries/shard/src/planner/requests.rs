//! Requests that change the planner's input: a node joins, or an operator removes nodes, cancels
//! their removal or changes a setting. Requests are idempotent.
//!
//! [`grant`] is pure. A node calls it to check a request, and the leader of the meta shard calls it
//! again for the next cluster map. A request only changes the nodes' states and the settings, and
//! `planner.rs` then moves the replicas. A join, a leave and a new number of replicas turn the
//! setting `moves` on, because they need such moves.
//!
//! A node is *silent* after a few seconds without contact, and *down* once its replicas are due for
//! replacement. A process may run several nodes, but holds at most one voter of a shard.

use serde::{Deserialize, Serialize};

use super::{Life, Survey, outcome, position, processes};
use crate::{MAX_NODES, META, Member, MemberState, Membership, NodeId, Settings, Site, StorageId};

/// Replica ids have 16 bits for the number of their node.
const NUMBERS_MAX: usize = u16::MAX as usize;

/// A change of the nodes or of the settings.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Request {
    /// An empty node becomes a member.
    Join(Applicant),
    /// These nodes give their replicas to others and leave.
    Leave(Vec<NodeId>),
    /// The removal of these nodes is cancelled.
    Stay(Vec<NodeId>),
    /// A setting changes.
    Set(Setting),
}

/// A node that wants to join.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Applicant {
    /// The node's storage id.
    pub storage_id: StorageId,
    /// The node's address.
    pub address: String,
    /// The node's failure domains.
    pub site: Site,
}

/// A new value for one of the [`Settings`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Setting {
    /// 1, 3 or 5 voters for each data shard.
    Replicas(u8),
    /// Milliseconds of silence after which a node's replicas are replaced.
    ReplaceAfter(u64),
    /// Bytes per second at which a node sends snapshots.
    CopyRate(u64),
    /// Whether the planner moves replicas.
    Moves(bool),
    /// Whether the planner evens out the preferred leaders.
    SpreadLeaders(bool),
}

impl Setting {
    /// Whether the settings have this value.
    pub fn is_in(self, settings: &Settings) -> bool {
        match self {
            Self::Replicas(count) => settings.replicas == Some(count),
            Self::ReplaceAfter(millis) => settings.replace_after_ms == millis,
            Self::CopyRate(rate) => settings.copy_rate == Some(rate),
            Self::Moves(moves) => settings.moves == moves,
            Self::SpreadLeaders(spreads) => settings.spreads_leaders == spreads,
        }
    }
}

/// Returns the membership after a request. An error says why the request is refused, and what to
/// do.
pub fn grant(
    members: &Membership,
    survey: &Survey,
    request: &Request,
) -> Result<Membership, String> {
    let mut next = members.clone();
    match request {
        Request::Join(applicant) => join(&mut next, survey, applicant)?,
        Request::Leave(nodes) => leave(&mut next, survey, nodes)?,
        Request::Stay(nodes) => set_state(&mut next, nodes, MemberState::Active)?,
        Request::Set(setting) => set(&mut next, *setting)?,
    }
    Ok(next)
}

fn join(members: &mut Membership, survey: &Survey, applicant: &Applicant) -> Result<(), String> {
    let Applicant { storage_id, address, site } = applicant.clone();
    // A repeated join finds its disk, and gets no second number.
    if members.node_of(storage_id).is_some() {
        return Ok(());
    }
    // A dead node may be unable to leave before its replacement has joined.
    if members.node_ids().filter(|node| !is_dead(members, survey, *node)).count() >= MAX_NODES {
        return Err(format!(
            "the cluster has reached the limit of {MAX_NODES} nodes, and each lane counts as one: \
             start with fewer --lanes, or remove nodes with `flotilla leave`, first those without \
             replicas"
        ));
    }
    if members.nodes.len() >= NUMBERS_MAX {
        return Err("the cluster has used all node numbers: restore a backup into a new one".into());
    }
    members.nodes.push(Member { address, storage_id, state: MemberState::Active, site });
    members.settings.moves = true;
    Ok(())
}

/// Whether a node is down, or is silent together with a voter of its process. Silence alone proves
/// nothing: a node that has just joined is silent too, but has no vote yet.
fn is_dead(members: &Membership, survey: &Survey, node: NodeId) -> bool {
    let process_of = |node| &members.nodes[position(node)].site.process;
    let process = process_of(node);
    let shares_process =
        |other| other == node || (!process.is_empty() && process_of(other) == process);
    match survey.nodes.get(&node).map(|facts| facts.life) {
        None | Some(Life::Up) => false,
        Some(Life::Down) => true,
        Some(Life::Silent) => {
            let mut voters = members.shards.iter().flat_map(|placement| &placement.voters);
            voters.any(|voter| shares_process(*voter) && !survey.is_up(*voter))
        }
    }
}

/// Sets the state of these nodes. A node that has left counts as leaving, and can't return.
fn set_state(members: &mut Membership, nodes: &[NodeId], state: MemberState) -> Result<(), String> {
    for &node in nodes {
        match members.member(node).map(|member| member.state) {
            None => return Err(format!("there is no node {node}")),
            Some(MemberState::Left) if state == MemberState::Leaving => {}
            Some(MemberState::Left) => {
                return Err(format!(
                    "node {node} has left: restart it by `flotilla serve`, and it joins anew"
                ));
            }
            Some(_) => members.nodes[position(node)].state = state,
        }
    }
    Ok(())
}

/// Marks nodes as leaving. Refuses if their removal could not finish in the cluster's current
/// state.
fn leave(members: &mut Membership, survey: &Survey, nodes: &[NodeId]) -> Result<(), String> {
    set_state(members, nodes, MemberState::Leaving)?;
    members.settings.moves = true;
    // A dry run of the planner shows whether the nodes can leave. If not, the rest of this function
    // finds the most likely cause for the message.
    let end = outcome(members, survey);
    let Some(&node) = nodes.iter().find(|node| end.state_of(**node) != MemberState::Left) else {
        return Ok(());
    };
    let shards: Vec<_> = end.votes_of(node).collect();
    let shard = shards.iter().copied().find(|shard| *shard != META).unwrap_or(META);
    let needed = end.voters_of(shard).len();
    let staying = processes(members);
    let silent: Vec<String> =
        end.node_ids().filter(|it| !survey.is_up(*it)).map(|it| it.to_string()).collect();
    Err(if staying == 0 {
        format!("node {node} can't leave: no node would stay")
    } else if staying < needed && shard != META {
        // The largest odd number of replicas that the remaining processes allow.
        let fewer = (staying - 1) | 1;
        let kind = location_noun(members);
        format!(
            "node {node} can't leave: {needed} replicas need {needed} {kind} and {staying} \
             would stay; add one, or: flotilla set replicas {fewer}"
        )
    } else if !survey.shards.contains_key(&shard) {
        format!("node {node} can't leave now: shard {shard} has no leader")
    } else if silent.iter().any(|it| *it != node.to_string()) {
        let silent = silent.join(", ");
        format!("node {node} can't leave now: shard {shard} needs it while nodes {silent} are down")
    } else {
        let mib: u64 = shards.iter().map(|shard| survey.bytes_of(*shard)).sum::<u64>() >> 20;
        format!(
            "node {node} can't leave: no other node has room for shard {shard}, and {mib} MiB \
             would remain; add a node, or free memory and disk on the others"
        )
    })
}

/// The noun for replica locations in messages. All nodes of one process count as one location.
fn location_noun(members: &Membership) -> &'static str {
    let active = members.nodes.iter().filter(|member| member.state == MemberState::Active);
    if active.count() > processes(members) { "processes" } else { "nodes" }
}

fn set(members: &mut Membership, setting: Setting) -> Result<(), String> {
    let available = processes(members);
    let kind = location_noun(members);
    let settings = &mut members.settings;
    match setting {
        Setting::Replicas(count) if ![1, 3, 5].contains(&count) => {
            return Err(format!("a shard has 1, 3 or 5 replicas, not {count}"));
        }
        Setting::Replicas(count) if usize::from(count) > available => {
            return Err(format!(
                "{count} replicas need {count} {kind} and the cluster has {available}: add \
                 {kind} first"
            ));
        }
        Setting::Replicas(count) => {
            settings.replicas = Some(count);
            settings.moves = true;
        }
        Setting::ReplaceAfter(millis) => settings.replace_after_ms = millis,
        Setting::CopyRate(rate) => settings.copy_rate = Some(rate),
        Setting::Moves(moves) => settings.moves = moves,
        Setting::SpreadLeaders(spreads) => settings.spreads_leaders = spreads,
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{FoundingRecord, Layout, NodeFacts};

    /// The nodes that can join a full cluster in which one of 32 processes has this life.
    fn free_places(process: usize, life: Life) -> usize {
        let addresses: Vec<String> = (0..MAX_NODES).map(|at| format!("n{at}:1")).collect();
        let layout = Layout::local(&addresses, 1, 3).expect("the layout is valid");
        let disks = (1..=64).map(|byte| StorageId([byte; 16])).collect();
        let mut members = Membership::founded(&FoundingRecord::build(layout, disks));
        let mut survey = Survey::default();
        for (at, member) in members.nodes.iter_mut().enumerate() {
            member.site.process = (at % 32).to_string();
            let life = if at % 32 == process { life } else { Life::Up };
            survey.nodes.insert(NodeId::at(at), NodeFacts { life, ..NodeFacts::default() });
        }
        for byte in 100..110 {
            let address = format!("n{byte}:1");
            let applicant =
                Applicant { storage_id: StorageId([byte; 16]), address, site: Site::default() };
            let Ok(next) = grant(&members, &survey, &Request::Join(applicant)) else { break };
            // A new node is silent at first.
            survey.nodes.insert(NodeId::at(members.nodes.len()), NodeFacts::default());
            members = next;
        }
        members.nodes.len() - MAX_NODES
    }

    #[test]
    fn full_cluster_admits_one_node_for_each_lane_of_a_dead_process() {
        assert_eq!(free_places(0, Life::Up), 0);
        assert_eq!(free_places(0, Life::Silent), 2);
        assert_eq!(free_places(20, Life::Silent), 0, "nodes without a vote may be starting");
        assert_eq!(free_places(20, Life::Down), 2);
    }
}
