//! The operator who splits and merges shards, and groups the keys of the other clients (P14, P32).

use flotilla_shard::sharding::{Edit, Group, GroupReason, Members, ShardCount};
use flotilla_shard::{META, ShardId, hashed_part};

use crate::clock::{MILLI, Micros};
use crate::cluster::Cluster;
use crate::config::Ending;
use crate::event::ClientEvent;
use crate::features::Feature;

/// The longest time between two edits.
const PACE_MAX: Micros = 500 * MILLI;
const SHARDS_MAX: u64 = 4;
/// Prefixes and keys of the other clients. Some contain each other.
const NAMES: [&str; 20] = [
    "mix:", "mix:1", "1", "r", "r1", "c", "t", "x", "g", "h", "h0", "m", "z", "l", "w", "s",
    "jobs:", "jobs:0", "orders:0", "feed:1",
];

pub(super) fn start(cluster: &mut Cluster) {
    if cluster.config.features.has(Feature::Moves) {
        let delay = cluster.random.between(MILLI, PACE_MAX);
        cluster
            .after(cluster.rest(delay / cluster.config.tempo.haste.min(2)), ClientEvent::MoveKeys);
    }
}

/// Sends the leader of shard 0 a random edit, which it may refuse. `keys` are those that
/// other clients use at present.
pub(super) fn edit(cluster: &mut Cluster, keys: &[Vec<u8>]) {
    if !cluster.is_in_fault_phase() {
        return;
    }
    start(cluster);
    let Some(at) = cluster.leader_of(META) else { return };
    let edit = draw(cluster, keys);
    let process = cluster.machines[at].process.as_mut();
    let result = process.map(|it| it.node.edit_sharding(edit.clone()));
    cluster.trace_line(|| format!("the operator's {edit:?}: {result:?}"));
    cluster.schedule_turn(at);
}

fn draw(cluster: &mut Cluster, keys: &[Vec<u8>]) -> Edit {
    // An ending with a quorum chooses its machines by the shards of the founding.
    let layout = &cluster.config.layout;
    let may_add =
        cluster.config.ending == Ending::Whole || layout.shards[0].len() == layout.nodes.len();
    let most = if may_add { SHARDS_MAX } else { layout.shards.len() as u64 };
    let random = &mut cluster.random;
    if cluster.config.is_dense() && !keys.is_empty() && random.chance(80) {
        // A split would outlast the run's clients.
        let key = hashed_part(&keys[random.position(keys.len())]);
        let shard = ShardId(random.between(1, layout.shards.len() as u64) as u32);
        let name = key.escape_ascii().to_string();
        if random.chance(30) {
            return Edit::Move(name, shard);
        }
        let members = Members { keys: [key.to_vec()].into(), ..Members::default() };
        let group = Group::new(members, GroupReason::Operator, 0);
        return Edit::Add(Group { name, shard: Some(shard), ..group });
    }
    let (name, number) = (format!("g{}", random.below(3)), random.between(1, most) as u32);
    let member = if keys.is_empty() || random.chance(40) {
        random.pick(&NAMES).as_bytes()
    } else {
        hashed_part(&keys[random.position(keys.len())])
    };
    match random.below(20) {
        0..6 => Edit::Shards(ShardCount::Fixed(number)),
        6..14 => {
            let mut members = Members::default();
            if random.chance(60) { &mut members.pins } else { &mut members.keys }
                .insert(member.to_vec());
            let shard = random.chance(60).then(|| ShardId(random.between(1, 2) as u32));
            Edit::Add(Group { name, shard, ..Group::new(members, GroupReason::Operator, 0) })
        }
        14..17 => Edit::Move(name, ShardId(number)),
        17 => Edit::Forbid(member.to_vec()),
        _ => Edit::Remove(name),
    }
}

/// Checks that every key is where the planner wants it, and that every node knows so.
pub(crate) fn check_settled(cluster: &Cluster) -> Result<(), String> {
    for at in (0..cluster.machines.len()).filter(|_| cluster.config.features.has(Feature::Moves)) {
        let Some(report) = cluster.node_at(at).and_then(flotilla_node::Node::sharding) else {
            continue;
        };
        // A new shard needs as many running nodes as it has replicas.
        let is_excused = !cluster.lost_machines().is_empty() && report.sharding.moving.is_none();
        if !report.sharding.is_settled() && !is_excused {
            let notes = cluster.leader_of(META).and_then(|it| cluster.node_at(it)?.sharding());
            return Err(format!(
                "moves of keys do not end on node {}: {:?}",
                at + 1,
                notes.map(|it| it.notes)
            ));
        }
    }
    Ok(())
}
