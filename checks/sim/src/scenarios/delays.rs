//! Scenarios in which a node's request to one shard is late, and that to another shard is not (P8,
//! P16). Each passes whatever the timing; the cuts only make the rare order of events certain.

use flotilla_resp::Value;
use flotilla_shard::ShardId;

use super::conversation::{Conversation, key_in};
use crate::clock::{MILLI, Micros, SECOND};
use crate::faults::network::reset_link;
use crate::wait::await_leader;
use crate::world::World;

/// Enough time for a few commits, and too little for an election.
pub(super) const MOMENT: Micros = 20 * MILLI;

/// Two shards with different leaders in a cluster of three nodes. A call on small values has its
/// home in the higher shard, and the lower one lends.
pub(super) struct Stage {
    pub(super) lower: Shard,
    pub(super) higher: Shard,
    /// The machine that leads neither shard.
    pub(super) third: usize,
}

pub(super) struct Shard {
    pub(super) leader: usize,
    /// A key without a value.
    pub(super) key: String,
}

/// Runs each scenario for which two shards have different leaders. Returns how many have run.
pub(super) fn run_delays(world: &mut World) -> Result<usize, String> {
    let mut count = 0;
    for scenario in [read_late_at_home, store_data_late, call_after_the_abort] {
        let Some(stage) = Stage::find(world)? else { continue };
        scenario(world, &stage)?;
        let delete = ["DEL", &stage.lower.key, &stage.higher.key];
        Conversation::open(world, stage.third)?.ask(world, &[&delete])?;
        count += 1;
    }
    Ok(count)
}

impl Stage {
    pub(super) fn find(world: &mut World) -> Result<Option<Self>, String> {
        let mut shards = Vec::new();
        for shard in world.cluster.config.layout.shard_ids().collect::<Vec<ShardId>>() {
            let leader = await_leader(world, shard)?;
            shards.push(Shard { leader, key: key_in(world, shard, "staged") });
        }
        let lower = shards.remove(0);
        let higher = shards.into_iter().find(|it| it.leader != lower.leader);
        Ok(higher.map(|higher| Self { third: 3 - lower.leader - higher.leader, lower, higher }))
    }
}

/// A writer adds a member to the lent set and then to the home's set, after the loan and before the
/// home's read. At no moment does the home's set have a member that the lent set lacks.
fn read_late_at_home(world: &mut World, stage: &Stage) -> Result<(), String> {
    let Stage { lower: lent, higher: home, third } = stage;
    let reader = Conversation::open(world, lent.leader)?;
    let writer = Conversation::open(world, *third)?;
    world.cluster.set_cut([(lent.leader, home.leader)]);
    reader.send(world, &[&["SDIFF", &home.key, &lent.key]]);
    world.run_for(MOMENT)?;
    writer.ask_during_cut(world, &["SADD", &lent.key, "x"])?;
    writer.ask_during_cut(world, &["SADD", &home.key, "x"])?;
    world.cluster.set_cut([]);
    match &reader.replies(world)?[..] {
        [Value::Array(members)] if members.is_empty() => Ok(()),
        replies => Err(format!("a read at home has used an outdated lent value: {replies:?}")),
    }
}

/// A producer sends data and then its id in one pipeline, and the data's shard is slow. A worker
/// that sees the id must find the data.
fn store_data_late(world: &mut World, stage: &Stage) -> Result<(), String> {
    let Stage { lower: queue, higher: data, third } = stage;
    let producer = Conversation::open(world, queue.leader)?;
    let worker = Conversation::open(world, *third)?;
    // A node pipelines only the commands of a client whose replies it knows to be short.
    producer.ask(world, &[&["DEL", &data.key][..]; 40])?;
    world.cluster.set_cut([(queue.leader, data.leader)]);
    producer.send(world, &[&["SET", &data.key, "x"], &["LPUSH", &queue.key, "id"]]);
    world.run_for(MOMENT)?;
    let has_id = worker.ask_during_cut(world, &["LLEN", &queue.key])? == [Value::Integer(1)];
    let has_data = worker.ask_during_cut(world, &["EXISTS", &data.key])? == [Value::Integer(1)];
    world.cluster.set_cut([]);
    producer.replies(world)?;
    if has_id && !has_data {
        return Err("a push has overtaken an earlier write of its pipeline".to_owned());
    }
    Ok(())
}

/// After the loan, the lender's leader loses its link to a script's origin, and aborts the call.
/// Then the call reaches its home. The script must change both keys or none.
fn call_after_the_abort(world: &mut World, stage: &Stage) -> Result<(), String> {
    let Stage { lower: lent, higher: home, third: origin } = stage;
    let caller = Conversation::open(world, *origin)?;
    let reader = Conversation::open(world, lent.leader)?;
    let script = "redis.call('INCR', KEYS[1]) return redis.call('INCR', KEYS[2])";
    world.cluster.set_cut([(*origin, home.leader)]);
    caller.send(world, &[&["EVAL", script, "2", &lent.key, &home.key]]);
    world.run_for(MOMENT)?;
    reset_link(&mut world.cluster, *origin, lent.leader);
    world.run_for(MILLI)?;
    world.cluster.set_cut([(*origin, home.leader), (*origin, lent.leader)]);
    // The read waits for the lock, and so ends with the abort.
    reader.send(world, &[&["GET", &lent.key]]);
    reader.replies(world)?;
    world.cluster.set_cut([]);
    caller.replies(world)?;
    world.run_for(SECOND)?;
    match &reader.ask(world, &[&["MGET", &lent.key, &home.key]])?[..] {
        [Value::Array(counts)] if counts[0] == counts[1] => Ok(()),
        replies => Err(format!("an aborted call has changed one of its keys: {replies:?}")),
    }
}
