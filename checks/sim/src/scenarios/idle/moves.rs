//! Keys move while requests for them are on their way (P14).

use flotilla_resp::Value;
use flotilla_shard::sharding::{Edit, Group, GroupReason, Members};

use super::{Conversation, LOWER, MOMENT, Stage, ask};
use crate::clock::SECOND;
use crate::scenarios::primaries::check_primaries;
use crate::scenarios::steps::{await_placement, edit_sharding};
use crate::world::World;

/// A node learns of a move before the former shard gets its requests. Writes must keep their order,
/// a count must miss no key, and a blocked client must follow its key.
pub(super) fn overtake_requests(world: &mut World, stage: &Stage) -> Result<(), String> {
    let Stage { higher: sender, third: origin, .. } = stage;
    let (key, list) = (&sender.key, &format!("{{{}}}list", sender.key));
    let [writer, counter, worker] = [(); 3].map(|()| Conversation::open(world, *origin));
    let (writer, counter, worker) = (writer?, counter?, worker?);
    // A node pipelines only the commands of a client whose replies it knows to be short.
    writer.ask(world, &[&["SET", key, "0"][..]; 40])?;
    worker.send(world, &[&["BLPOP", list, "0"]]);
    world.run_for(MOMENT)?;
    world.cluster.set_cut([(*origin, sender.leader)]);
    writer.send(world, &[&["INCR", key]]);
    counter.send(world, &[&["DBSIZE"]]);
    world.run_for(MOMENT)?;
    let members = Members { pins: [key.clone().into()].into(), ..Members::default() };
    let group = Group { shard: Some(LOWER), ..Group::new(members, GroupReason::Operator, 0) };
    let name = group.name.clone();
    edit(world, &Edit::Add(group))?;
    writer.send(world, &[&["INCR", key]]);
    world.run_for(MOMENT)?;
    world.cluster.set_cut([]);
    let counts = [writer.replies(world)?, counter.replies(world)?].concat();
    if counts != [1, 2, 1].map(Value::Integer) {
        return Err(format!("two INCRs and a DBSIZE during a move reply {counts:?}"));
    }
    ask(world, *origin, &["RPUSH", list, "x"])?;
    super::wakeups::expect_element(world, worker)?;
    edit(world, &Edit::Remove(name))?;
    await_placement(world)
}

/// Each leader answers for exactly its shard, and the node that leads none for its primary.
pub(super) fn ask_every_primary(world: &mut World, stage: &Stage) -> Result<(), String> {
    // The reports of an earlier fault must be outdated.
    world.run_for(SECOND)?;
    check_primaries(world, stage.third).map(drop)
}

/// Changes the placement, and leaves the time that a small move usually takes.
fn edit(world: &mut World, edit: &Edit) -> Result<(), String> {
    edit_sharding(world, edit)?;
    world.run_for(15 * MOMENT)
}
