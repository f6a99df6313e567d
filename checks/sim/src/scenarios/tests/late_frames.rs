//! Times of day beside links that are late, and clocks that are set (P9).

use flotilla_resp::Value;
use flotilla_shard::ShardId;

use super::world_of_one_shard;
use crate::clock::{MILLI, Micros, SECOND, right_ms};
use crate::scenarios::conversation::Conversation;
use crate::wait::await_leader;
use crate::world::World;

const SHARD: ShardId = ShardId(1);
const DELAY: Micros = 400 * MILLI;
const HOUR_MS: i64 = 3_600_000;
/// The error of a time beside links without a delay, milliseconds.
const ERROR_MS: i64 = 20;

/// Three nodes whose wall clocks are right, and a client of their leader.
struct Scene {
    world: World,
    leader: usize,
    client: Conversation,
}

impl Scene {
    fn new() -> Result<Self, String> {
        let mut world = world_of_one_shard()?;
        world.cluster.machines.iter_mut().for_each(|machine| machine.clocks.set_wall(0));
        world.run_for(SECOND)?;
        let leader = await_leader(&mut world, SHARD)?;
        let client = Conversation::open(&mut world, leader)?;
        Ok(Self { world, leader, client })
    }

    fn followers(&self) -> Vec<usize> {
        self.world.cluster.all_but(self.leader)
    }

    /// Delays the bytes to and from the leader. The delay grows slowly enough to cause no election.
    fn delay_links(&mut self, inward: Micros, outward: Micros) -> Result<(), String> {
        for quarters in 1..=4 {
            for follower in self.followers() {
                let delayed = &mut self.world.cluster.network.delayed;
                delayed.insert((follower, self.leader), inward * quarters / 4);
                delayed.insert((self.leader, follower), outward * quarters / 4);
            }
            self.world.run_for(200 * MILLI)?;
        }
        Ok(())
    }

    fn end_delays(&mut self) -> Result<(), String> {
        self.world.cluster.network.delayed.clear();
        self.world.run_for(2 * SECOND)
    }

    fn now_ms(&self) -> i64 {
        right_ms(self.world.now()) as i64
    }

    /// Sets a key that ends in a minute, by a time of day. Returns that time.
    fn set_until(&mut self, key: &str) -> Result<i64, String> {
        let end_ms = self.now_ms() + 60_000;
        self.client.ask(&mut self.world, &[&["SET", key, "x", "PXAT", &end_ms.to_string()]])?;
        Ok(end_ms)
    }

    fn number(&mut self, command: &str, key: &str) -> Result<i64, String> {
        match self.client.ask(&mut self.world, &[&[command, key]])?[..] {
            [Value::Integer(number)] => Ok(number),
            ref replies => Err(format!("{command} answers {replies:?}")),
        }
    }

    fn ahead_ms(&self) -> i64 {
        let replica = self.world.cluster.replica(self.leader, SHARD);
        replica.expect("the node runs").ahead_ms as i64
    }
}

#[test]
fn late_links_change_no_expiry_time() -> Result<(), String> {
    for (inward, outward) in [(DELAY, 0), (0, DELAY), (DELAY, DELAY)] {
        let mut scene = Scene::new()?;
        let end_ms = scene.set_until("k")?;
        scene.delay_links(inward, outward)?;
        scene.world.run_for(4 * SECOND)?;
        assert_eq!(scene.number("PEXPIRETIME", "k")?, end_ms, "meanwhile");
        scene.end_delays()?;
        assert_eq!(scene.number("PEXPIRETIME", "k")?, end_ms, "afterwards");
        assert_eq!(scene.ahead_ms(), 0);
    }
    Ok(())
}

/// A shard clock that lags would count the time to live from a moment before the request.
#[test]
fn lock_taken_beside_late_links_lives_its_whole_time() -> Result<(), String> {
    let mut scene = Scene::new()?;
    scene.delay_links(200 * MILLI, 0)?;
    scene.world.run_for(2 * SECOND)?;
    let end_ms = scene.now_ms() + 60_000;
    scene.client.ask(&mut scene.world, &[&["SET", "lock", "x", "PX", "60000"]])?;
    scene.end_delays()?;
    let early_ms = end_ms - scene.number("PEXPIRETIME", "lock")?;
    assert!(early_ms < ERROR_MS, "the lock ends {early_ms} ms early");
    Ok(())
}

/// The leader's own clock stays, and no reading of a follower is below the one before.
#[test]
fn followers_clocks_that_are_set_back_in_small_steps_are_noticed() -> Result<(), String> {
    let mut scene = Scene::new()?;
    scene.set_until("k")?;
    for step in 1..=1_000 {
        for follower in scene.followers() {
            scene.world.cluster.machines[follower].clocks.set_wall(-step);
        }
        scene.world.run_for(2 * MILLI)?;
    }
    scene.world.run_for(2 * SECOND)?;
    assert!((750..=1_000).contains(&scene.ahead_ms()), "{}", scene.ahead_ms());
    Ok(())
}

#[test]
fn clocks_that_are_set_back_beside_late_links_are_noticed() -> Result<(), String> {
    let mut scene = Scene::new()?;
    let end_ms = scene.set_until("k")?;
    scene.delay_links(DELAY, 0)?;
    scene.world.cluster.machines.iter_mut().for_each(|it| it.clocks.set_wall(-HOUR_MS));
    scene.world.run_for(3 * SECOND)?;
    scene.end_delays()?;
    let error_ms = scene.ahead_ms() - HOUR_MS;
    assert!(error_ms.abs() < ERROR_MS, "the offset is wrong by {error_ms} ms");
    let error_ms = scene.number("PTTL", "k")? - (end_ms - scene.now_ms());
    assert!(error_ms.abs() < ERROR_MS, "the time to live is wrong by {error_ms} ms");
    Ok(())
}
