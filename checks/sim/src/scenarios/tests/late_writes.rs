//! A write that its client has given up does not run after that client's later writes (P7).

use flotilla_resp::Value;
use flotilla_shard::{META, ShardId};

use super::world_of_two_shards;
use crate::clock::{MILLI, Micros, SECOND};
use crate::scenarios::conversation::{Conversation, key_in};
use crate::wait::await_leader;
use crate::world::World;

/// The shard of the key that is written twice, and the primary shard of a transaction on it.
const SHARD: ShardId = ShardId(2);
/// The client's time-out.
const PATIENCE: Micros = 300 * MILLI;
const SCRIPT: &str = "return redis.call('SET', KEYS[1], 'pending')";

/// Three nodes, and a client of one that does not lead the shard.
struct Scene {
    world: World,
    leader: usize,
    origin: usize,
    client: Conversation,
    order: String,
    /// A key of the other shard.
    other: String,
}

impl Scene {
    fn new() -> Result<Self, String> {
        let mut world = world_of_two_shards()?;
        let leader = await_leader(&mut world, SHARD)?;
        let origin = (leader + 1) % 3;
        let client = Conversation::open(&mut world, origin)?;
        let order = key_in(&world, SHARD, "order");
        let other = key_in(&world, ShardId(1), "other");
        client.ask(&mut world, &[&["SET", &order, "new"]])?;
        Ok(Self { world, leader, origin, client, order, other })
    }

    fn ask_leader(&mut self, command: &[&str]) -> Result<Value, String> {
        let client = Conversation::open(&mut self.world, self.leader)?;
        Ok(client.ask(&mut self.world, &[command])?.remove(0))
    }
}

/// Sends each kind of write during a fault, gives it up, and writes at the leader. The fault ends
/// before the origin would time the write out.
fn check_each_write(begin_fault: impl Fn(&mut Scene)) -> Result<(), String> {
    for kind in 0..4 {
        let mut scene = Scene::new()?;
        let (order, other) = (&*scene.order.clone(), &*scene.other.clone());
        let pipelines: [&[&[&str]]; 4] = [
            &[&["SET", order, "pending"]],
            &[&["SET", other, "x"], &["SET", order, "pending"]],
            &[&["MSET", other, "x", order, "pending"]],
            &[&["EVAL", SCRIPT, "2", order, other]],
        ];
        begin_fault(&mut scene);
        scene.client.send(&mut scene.world, pipelines[kind]);
        scene.world.run_for(PATIENCE)?;
        scene.client.hang_up(&mut scene.world);
        scene.world.run_for(SECOND)?;
        scene.ask_leader(&["SET", order, "paid"])?;
        scene.world.cluster.set_cut([]);
        scene.world.run_for(4 * SECOND)?;
        let value = scene.ask_leader(&["GET", order])?;
        assert_eq!(value.as_bytes(), Some(&b"paid"[..]), "{:?}", pipelines[kind]);
    }
    Ok(())
}

#[test]
fn node_that_wakes_up_drops_the_writes_of_closed_clients() -> Result<(), String> {
    check_each_write(|scene| {
        scene.world.cluster.machines[scene.origin].paused_until = scene.world.now() + 3 * SECOND;
    })
}

#[test]
fn write_that_a_link_has_held_is_neither_logged_nor_resent() -> Result<(), String> {
    check_each_write(|scene| scene.world.cluster.set_cut([(scene.origin, scene.leader)]))
}

#[test]
fn withdrawn_command_does_not_start_again() -> Result<(), String> {
    for kind in 0..3 {
        let mut scene = Scene::new()?;
        let [first, second] = &[1, 2].map(|shard| key_in(&scene.world, ShardId(shard), "jobs"));
        scene.ask_leader(&["RPUSH", second, "job"])?;
        let pipelines: [&[&[&str]]; 3] = [
            &[&["BLPOP", first, second, "0.1"]],
            &[&["WATCH", first], &["WATCH", second]],
            &[&["MULTI"], &["DBSIZE"], &["EXEC"]],
        ];
        let until = scene.world.now() + 2 * PATIENCE;
        for machine in &mut scene.world.cluster.machines {
            machine.disk_stalled_until = until;
        }
        scene.client.send(&mut scene.world, pipelines[kind]);
        scene.world.run_for(PATIENCE)?;
        scene.client.hang_up(&mut scene.world);
        scene.world.run_for(4 * SECOND)?;
        let last_entry = |world: &World| {
            let node = &world.cluster.machines[0].process.as_ref().expect("it runs").node;
            node.inspect().filter(|it| it.shard != META).map(|it| it.applied.0).sum::<u64>()
        };
        let before = last_entry(&scene.world);
        scene.world.run_for(100 * MILLI)?;
        assert_eq!(last_entry(&scene.world), before, "{:?}", pipelines[kind]);
        assert_eq!(scene.ask_leader(&["LLEN", second])?, Value::Integer(1));
    }
    Ok(())
}

#[test]
fn read_waits_for_a_logged_write_that_was_given_up() -> Result<(), String> {
    for reads in ["quorum", "lease"] {
        let mut scene = Scene::new()?;
        let order = scene.order.clone();
        let meta_leader = await_leader(&mut scene.world, META)?;
        let operator = Conversation::open(&mut scene.world, meta_leader)?;
        operator.ask(&mut scene.world, &[&["FLOTILLA", "CHANGE", "SET", "reads", reads]])?;
        scene.world.run_for(SECOND)?;
        let until = scene.world.now() + 2 * SECOND;
        for follower in scene.world.cluster.all_but(scene.leader) {
            scene.world.cluster.machines[follower].disk_stalled_until = until;
        }
        scene.client.send(&mut scene.world, &[&["SET", &order, "pending"]]);
        scene.world.run_for(PATIENCE)?;
        scene.client.hang_up(&mut scene.world);
        scene.world.run_for(SECOND)?;
        let first = scene.ask_leader(&["GET", &order])?;
        scene.world.run_for(2 * SECOND)?;
        assert_eq!(first, scene.ask_leader(&["GET", &order])?, "{reads}");
    }
    Ok(())
}
