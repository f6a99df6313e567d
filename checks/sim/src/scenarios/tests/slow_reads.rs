//! Reads and searches whose jobs outlast the request timeout, or wait in a queue.

use flotilla_node::Options;
use flotilla_resp::Value;
use flotilla_shard::{NodeId, ShardId};

use super::family_with;
use crate::clock::{MILLI, Micros, SECOND};
use crate::family::LOCKS;
use crate::features::Features;
use crate::scenarios::conversation::Conversation;
use crate::scenarios::costs::quiet_world_of;
use crate::scenarios::primaries::{elements, texts};
use crate::scenarios::steps::join_one;
use crate::wait::{await_balance, await_leader};
use crate::world::World;

const SHARD: ShardId = ShardId(1);
const REQUEST_TIMEOUT_MS: u64 = 1_000;
/// The members of the set, and the vectors of the index.
const ELEMENTS: usize = 60;
/// The clients of a queue of heavy reads, and the duration of each job.
const QUEUED: usize = 20;
const QUEUED_JOB: Micros = 100 * MILLI;

const READ: &[&str] = &["SINTERCARD", "2", "set", "set"];
const SEARCH: &[&str] = &[
    "FT.SEARCH",
    "index",
    "*=>[KNN 1 @v $q]",
    "NOCONTENT",
    "TIMEOUT",
    "0",
    "PARAMS",
    "2",
    "q",
    VECTOR,
    "DIALECT",
    "2",
];
const VECTOR: &str = "0000111122223333444455556666777788889999aaaabbbbccccddddeeeeffff";

/// Four nodes with one shard, in which [`READ`] and [`SEARCH`] are heavy.
struct Scene {
    world: World,
    /// The leader, a follower, and the node without a replica.
    machines: [usize; 3],
}

impl Scene {
    fn new() -> Result<Self, String> {
        let mut config = family_with(LOCKS, 1, Features::NONE);
        config.joiners = 1;
        let options = Options {
            max_inline_elements: 50,
            request_timeout_ms: REQUEST_TIMEOUT_MS,
            preferred_leader_delay_ms: 0,
            ..Options::default()
        };
        let mut world = quiet_world_of(1, &config, 1, options)?;
        join_one(&mut world)?;
        await_balance(&mut world)?;
        let leader = await_leader(&mut world, SHARD)?;
        let voters: Vec<NodeId> = world.cluster.voters_at_leader(SHARD);
        let votes = |at: &usize| voters.contains(&world.cluster.id_of(*at));
        let follower = (0..4).find(|at| *at != leader && votes(at)).ok_or("no follower")?;
        let stranger = (0..4).find(|at| !votes(at)).ok_or("every node has a replica")?;

        let client = Conversation::open(&mut world, leader)?;
        let schema =
            "FT.CREATE index SCHEMA v VECTOR FLAT 6 TYPE FLOAT32 DIM 16 DISTANCE_METRIC L2";
        client.ask(&mut world, &[&schema.split(' ').collect::<Vec<_>>()])?;
        for name in (0..ELEMENTS).map(|number| format!("{number:04}")) {
            let vector = format!("{name}{}", &VECTOR[name.len()..]);
            client.send(&mut world, &[&["SADD", "set", &name], &["HSET", &name, "v", &vector]]);
        }
        client.ask(&mut world, &[&["SET", "short", "1"]])?;
        world.run_for(SECOND / 2)?;
        Ok(Self { world, machines: [leader, follower, stranger] })
    }

    /// Lets every further job take this long.
    fn set_job_duration(&mut self, duration: Micros) {
        self.world.cluster.work_time.set_job_factor(duration, duration);
    }

    /// Sends a command from each of `count` new clients, and returns the clients.
    fn send_from_many(
        &mut self,
        at: usize,
        count: usize,
        command: &[&str],
    ) -> Result<Vec<Conversation>, String> {
        let clients = (0..count).map(|_| Conversation::open(&mut self.world, at));
        let clients: Vec<Conversation> = clients.collect::<Result<_, _>>()?;
        for client in &clients {
            client.send(&mut self.world, &[command]);
        }
        Ok(clients)
    }

    /// The reply of a command that runs alone, and the number of its jobs.
    fn run_alone(&mut self, command: &[&str]) -> Result<(Vec<Value>, u64), String> {
        self.set_job_duration(QUEUED_JOB);
        let before = self.slow_jobs();
        let client = Conversation::open(&mut self.world, self.machines[0])?;
        let reply = client.ask(&mut self.world, &[command])?;
        let jobs = self.slow_jobs() - before;
        assert!(jobs > 0, "{command:?} is heavy");
        Ok((reply, jobs))
    }

    fn slow_jobs(&self) -> u64 {
        self.world.cluster.counters.slow_jobs
    }
}

#[test]
#[ignore = "slow"]
fn reads_that_outlast_the_timeout_run_once_and_get_their_results() -> Result<(), String> {
    let mut scene = Scene::new()?;
    for command in [READ, SEARCH] {
        let (expected, jobs) = scene.run_alone(command)?;
        scene.set_job_duration(REQUEST_TIMEOUT_MS * MILLI * 5 / 4);
        for at in scene.machines {
            let before = scene.slow_jobs();
            for client in scene.send_from_many(at, 2, command)? {
                assert_eq!(client.replies(&mut scene.world)?, expected, "{command:?} at {at}");
            }
            scene.world.run_for(QUEUED_JOB)?;
            assert_eq!(scene.slow_jobs() - before, 2 * jobs, "{command:?} at {at}");
        }
    }
    let searches = 1 + 2 * scene.machines.len() as u64;
    assert_eq!(scene.world.cluster.counters.slow_search_jobs, 2 * searches, "a scan and a merge");
    Ok(())
}

#[test]
#[ignore = "slow"]
fn short_commands_wait_for_one_of_many_heavy_reads() -> Result<(), String> {
    let mut scene = Scene::new()?;
    for command in [READ, SEARCH] {
        let (expected, _) = scene.run_alone(command)?;
        for at in scene.machines {
            let clients = scene.send_from_many(at, QUEUED, command)?;
            let other = Conversation::open(&mut scene.world, at)?;
            for short in [&["GET", "short"][..], &["SET", "short", "1"]].repeat(2) {
                scene.world.run_for(QUEUED_JOB / 10)?;
                let sent = scene.world.now();
                other.ask(&mut scene.world, &[short])?;
                let waited = scene.world.now() - sent;
                assert!(waited < QUEUED_JOB * 5 / 4, "{short:?}, {command:?} at {at}: {waited} µs");
            }
            for client in clients {
                assert_eq!(client.replies(&mut scene.world)?, expected, "{command:?} at {at}");
            }
        }
    }
    Ok(())
}

#[test]
fn heavy_reads_of_closed_clients_stop() -> Result<(), String> {
    let mut scene = Scene::new()?;
    for command in [READ, SEARCH] {
        let (_, jobs) = scene.run_alone(command)?;
        for at in scene.machines {
            let before = scene.slow_jobs();
            let clients = scene.send_from_many(at, QUEUED, command)?;
            scene.world.run_for(QUEUED_JOB / 2)?;
            for client in clients {
                client.hang_up(&mut scene.world);
            }
            scene.world.run_for(QUEUED as u64 * QUEUED_JOB)?;
            let run = scene.slow_jobs() - before;
            assert!(run <= 2 * jobs, "{command:?} at {at}: {run} jobs");
        }
    }
    Ok(())
}

#[test]
fn slow_log_has_heavy_commands_and_none_that_wait() -> Result<(), String> {
    const WRITE: &[&str] = &["SUNIONSTORE", "copy", "set"];
    const SCRIPT: &[&str] = &["EVAL", "for i = 1, 2e6 do end", "1", "set"];
    let mut scene = Scene::new()?;
    scene.set_job_duration(QUEUED_JOB);
    for at in scene.machines {
        let operator = Conversation::open(&mut scene.world, at)?;
        for command in [READ, SEARCH, WRITE, SCRIPT] {
            operator.ask(&mut scene.world, &[&["SLOWLOG", "RESET"]])?;
            let mut clients = scene.send_from_many(at, 1, command)?;
            clients.extend(scene.send_from_many(at, 3, &["INCR", "short"])?);
            for client in clients {
                client.replies(&mut scene.world)?;
            }
            let log = operator.ask(&mut scene.world, &[&["SLOWLOG", "GET"]])?;
            let [entry] = elements(&log[0]) else { panic!("{command:?} at {at}: {log:?}") };
            assert_eq!(texts(elements(&elements(entry)[3])), command, "at {at}");
        }
    }
    Ok(())
}
