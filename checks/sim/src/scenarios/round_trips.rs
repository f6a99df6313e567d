//! Three distant nodes, on which tests count round trips and cut off lease holders (P36, P37).

use flotilla_node::Options;
use flotilla_shard::ShardId;

use super::conversation::Conversation;
use super::costs::quiet_world_of;
use crate::clock::{MILLI, Micros, SECOND};
use crate::config::Config;
use crate::features::{Feature, Features};
use crate::wait::await_leader;
use crate::world::World;

/// The mean delay between any two machines, also those of clients. Delays vary by half of it.
const ONE_WAY: Micros = 10 * MILLI;
const SHARD: ShardId = ShardId(1);

/// Founds nodes with quick disks. Returns their machines too, the leader's first.
pub(super) fn distant_world(config: &Config, reads: &str) -> Result<(World, [usize; 3]), String> {
    let config = Config { latency: ONE_WAY, disk_latency: 100, turn_delay: 10, ..config.clone() };
    let mut world = quiet_world_of(1, &config, 1, Options::default())?;
    world.cluster.in_fault_phase = false;
    world.cluster.config.features = Features::NONE.with(Feature::Leases);
    let meta = await_leader(&mut world, ShardId(0))?;
    Conversation::open(&mut world, meta)?
        .ask(&mut world, &[&["FLOTILLA", "CHANGE", "SET", "reads", reads]])?;
    world.run_for(2 * SECOND)?;
    let leader = await_leader(&mut world, SHARD)?;
    Ok((world, [0, 1, 2].map(|offset| (leader + offset) % 3)))
}

/// The mean time of a command that follows the same command of another client closely.
fn time(world: &mut World, at: usize, command: &[&str], times: u64) -> Result<Micros, String> {
    let (first, second) = (Conversation::open(world, at)?, Conversation::open(world, at)?);
    let mut total = 0;
    for _ in 0..times {
        first.send(world, &[command]);
        world.run_for(ONE_WAY / 2)?;
        let began = world.now();
        second.ask(world, &[command])?;
        total += world.now() - began;
        first.replies(world)?;
    }
    Ok(total / times)
}

fn cut_off(world: &mut World, lost: usize) {
    let others = world.cluster.all_but(lost);
    world.cluster.set_cut(others.into_iter().flat_map(|other| [(lost, other), (other, lost)]));
}

mod tests {
    use super::*;
    use crate::families::family_with;
    use crate::family::LOCKS;

    const SET: &[&str] = &["SET", "k", "v"];
    const GET: &[&str] = &["GET", "k"];

    fn zones(reads: &str) -> Result<(World, [usize; 3]), String> {
        distant_world(&family_with(LOCKS, 1, Features::NONE), reads)
    }

    /// The round trips between nodes that a command needs at the leader and at each follower.
    fn round_trips(reads: &str, command: &[&str]) -> Result<Vec<u64>, String> {
        let (mut world, machines) = zones(reads)?;
        let trips = machines.into_iter().map(|at| {
            let own_way = time(&mut world, at, &["PING"], 30)?;
            Ok((time(&mut world, at, command, 30)? + ONE_WAY - own_way) / (2 * ONE_WAY))
        });
        trips.collect()
    }

    /// Cuts off the machine at `offset` from the leader, and returns the time of a write elsewhere.
    fn write_without(offset: usize, stops_clock: bool) -> Result<Micros, String> {
        let (mut world, machines) = zones("lease")?;
        let (lost, other) = (machines[offset], machines[(offset + 1) % 3]);
        cut_off(&mut world, lost);
        world.cluster.machines[lost].clocks.stopped_at = stops_clock.then(|| world.now());
        let first = time(&mut world, other, SET, 1)?;
        assert!(time(&mut world, other, SET, 1)? < 10 * ONE_WAY, "writes wait only once");
        Ok(first)
    }

    #[test]
    fn a_write_and_a_quorum_read_take_one_round_trip_at_any_node() {
        assert_eq!(round_trips("quorum", SET), Ok(vec![1, 1, 1]));
        assert_eq!(round_trips("quorum", GET), Ok(vec![1, 1, 1]));
    }

    #[test]
    fn with_leases_a_read_takes_no_round_trip_and_a_followers_write_two() {
        assert_eq!(round_trips("lease", GET), Ok(vec![0, 0, 0]));
        assert_eq!(round_trips("lease", SET), Ok(vec![1, 2, 2]));
    }

    /// Regression: a lease from before a restart proved that the restarted disk was not needed.
    #[test]
    fn read_that_proves_a_quorum_takes_a_round_trip_despite_leases() {
        assert_eq!(round_trips("lease", &["DBSIZE"]), Ok(vec![1, 1, 1]));
    }

    #[test]
    fn lost_follower_stops_writes_for_a_lease_and_leader_for_longer() -> Result<(), String> {
        assert!((400 * MILLI..800 * MILLI).contains(&write_without(1, false)?));
        assert!((SECOND..1_700 * MILLI).contains(&write_without(0, false)?));
        Ok(())
    }

    #[test]
    fn the_checker_finds_the_stale_read_of_a_clock_that_stands_still() {
        for offset in 0..3 {
            let finding = write_without(offset, true).expect_err("the lease never ends");
            assert!(finding.contains("could read a stale value"), "{finding}");
        }
    }

    /// Lets a leader transfer its leaderships, and cuts it off as soon as it would exit.
    fn stop(world: &mut World, leader: usize) -> Result<(), String> {
        let is_transferring = |world: &mut World| {
            let now = world.cluster.machines[leader].clocks.read(world.now());
            let node = &mut world.cluster.machines[leader].process.as_mut().expect("it runs").node;
            node.begin_stop(now);
            node.is_transferring()
        };
        while is_transferring(world) {
            world.cluster.schedule_turn(leader);
            world.run_for(50)?;
        }
        cut_off(world, leader);
        Ok(())
    }

    /// Regression: the leader left as soon as it had stepped down, amid the election.
    #[test]
    fn leader_that_stops_stays_until_its_successor_leads() -> Result<(), String> {
        let (mut world, [leader, one, other]) = zones("quorum")?;
        stop(&mut world, leader)?;
        let mut cores =
            [one, other].into_iter().filter_map(|at| world.cluster.node_at(at)?.core(SHARD));
        assert!(cores.any(|core| core.is_leader() && core.has_commit_of_term()));
        Ok(())
    }

    /// Regression: the leader left before its successor had heard it, and writes waited a lease.
    #[test]
    fn writes_wait_for_no_lease_of_a_leader_that_stops_in_good_order() -> Result<(), String> {
        let (mut world, [leader, follower, _]) = zones("lease")?;
        stop(&mut world, leader)?;
        assert!(time(&mut world, follower, SET, 1)? < 20 * ONE_WAY);
        Ok(())
    }

    /// Sends a write, and cuts off all messages to the leader as soon as its log has the entry. So
    /// the writer gets a reply only by an early commit.
    fn write_without_acks(
        world: &mut World,
        [leader, one, other]: [usize; 3],
        writer: Conversation,
        command: &[&str],
    ) -> Result<(), String> {
        let last = |world: &World| Some(world.cluster.node_at(leader)?.core(SHARD)?.last_index());
        let before = last(world);
        writer.send(world, &[command]);
        while last(world) == before {
            world.run_for(50)?;
        }
        world.cluster.set_cut([(one, leader), (other, leader)]);
        Ok(())
    }

    /// A client that knew of its push early could take the element before the blocked client.
    #[test]
    fn follower_commits_a_push_early_only_if_it_wakes_no_client() -> Result<(), String> {
        for (key, replies) in [("other", 1), ("jobs", 0)] {
            let (mut world, machines @ [leader, follower, _]) = zones("quorum")?;
            let popper = Conversation::open(&mut world, leader)?;
            let pusher = Conversation::open(&mut world, follower)?;
            popper.send(&mut world, &[&["BLPOP", "jobs", "0"]]);
            world.run_for(20 * ONE_WAY)?;
            write_without_acks(&mut world, machines, pusher, &["RPUSH", key, "mail"])?;
            world.run_for(10 * ONE_WAY)?;
            assert_eq!(pusher.received(&mut world).len(), replies, "{key}");
        }
        Ok(())
    }

    /// Regression: the checker took the expiry for a push, which no follower may commit early.
    #[test]
    fn consumer_fails_when_its_stream_expires_among_early_commits() -> Result<(), String> {
        let (mut world, [leader, follower, _]) = zones("quorum")?;
        let consumer = Conversation::open(&mut world, leader)?;
        let writer = Conversation::open(&mut world, follower)?;
        consumer.ask(&mut world, &[&["XGROUP", "CREATE", "jobs", "g", "$", "MKSTREAM"]])?;
        consumer.ask(&mut world, &[&["PEXPIRE", "jobs", "300"]])?;
        let read = ["XREADGROUP", "GROUP", "g", "c", "BLOCK", "0", "STREAMS", "jobs", ">"];
        consumer.send(&mut world, &[&read]);
        for _ in 0..100 {
            writer.send(&mut world, &[SET]);
            world.run_for(ONE_WAY / 2)?;
        }
        let replies = consumer.replies(&mut world)?;
        assert!(replies[0].as_error().is_some(), "{replies:?}");
        Ok(())
    }

    /// Regression: the client blocked for ever, since the leader had not applied the write yet.
    #[test]
    fn pop_fails_on_a_string_that_only_a_follower_has_committed() -> Result<(), String> {
        let (mut world, machines @ [leader, follower, _]) = zones("quorum")?;
        let writer = Conversation::open(&mut world, follower)?;
        let popper = Conversation::open(&mut world, leader)?;
        write_without_acks(&mut world, machines, writer, SET)?;
        writer.replies(&mut world)?;
        popper.send(&mut world, &[&["BLPOP", "k", "0"]]);
        world.run_for(5 * ONE_WAY)?;
        world.cluster.set_cut([]);
        let replies = popper.replies(&mut world)?;
        assert!(replies[0].as_error().is_some_and(|it| it.starts_with("WRONGTYPE")), "{replies:?}");
        Ok(())
    }
}
