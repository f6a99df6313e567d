//! Counts the round trips of writes and reads, and cuts off a lease holder (P36, P37).

use flotilla_shard::ShardId;

use super::conversation::Conversation;
use super::costs::quiet_world_of;
use crate::clock::{MILLI, Micros, SECOND};
use crate::config::Config;
use crate::features::{Feature, Features};
use crate::wait::await_leader;
use crate::world::World;

/// The mean delay between any two machines, also those of clients.
const ONE_WAY: Micros = 10 * MILLI;
const SET: &[&str] = &["SET", "k", "v"];
const GET: &[&str] = &["GET", "k"];

/// Three distant nodes with quick disks, and the machine that leads.
fn zones(config: &Config, reads: &str) -> Result<(World, usize), String> {
    let node =
        flotilla_node::Options { reserve_micros: 0, keeps_slow_leaders: true, ..<_>::default() };
    let mut world = quiet_world_of(1, config, 1, node)?;
    world.cluster.in_fault_phase = false;
    let config = &mut world.cluster.config;
    (config.latency, config.disk_latency, config.turn_delay) = (ONE_WAY, 100, 10);
    config.features = Features::NONE.with(Feature::Leases);
    let meta = await_leader(&mut world, ShardId(0))?;
    Conversation::open(&mut world, meta)?
        .ask(&mut world, &[&["FLOTILLA", "SET", "reads", reads]])?;
    world.run_for(2 * SECOND)?;
    let leader = await_leader(&mut world, ShardId(1))?;
    Ok((world, leader))
}

fn time(world: &mut World, at: usize, command: &[&str], times: u64) -> Result<Micros, String> {
    let client = Conversation::open(world, at)?;
    let began = world.now();
    (0..times).try_for_each(|_| client.ask(world, &[command]).map(drop))?;
    Ok((world.now() - began) / times)
}

/// The round trips between nodes that a command needs at the leader and at each follower.
fn round_trips(config: &Config, reads: &str, command: &[&str]) -> Result<[u64; 3], String> {
    let ((mut world, leader), mut trips) = (zones(config, reads)?, [0; 3]);
    for (offset, trips) in trips.iter_mut().enumerate() {
        let at = (leader + offset) % 3;
        let own_way = time(&mut world, at, &["PING"], 30)?;
        *trips = (time(&mut world, at, command, 30)? + ONE_WAY - own_way) / (2 * ONE_WAY);
    }
    Ok(trips)
}

/// Cuts off the machine at `offset` from the leader, and returns the time of a write elsewhere.
fn write_without(config: &Config, offset: usize, stops_clock: bool) -> Result<Micros, String> {
    let (mut world, leader) = zones(config, "lease")?;
    let [lost, one, other] = [0, 1, 2].map(|step| (leader + offset + step) % 3);
    world.cluster.set_cut([(lost, one), (one, lost), (lost, other), (other, lost)]);
    world.cluster.machines[lost].clocks.stopped_at = stops_clock.then(|| world.now());
    let first = time(&mut world, one, SET, 1)?;
    assert!(time(&mut world, one, SET, 1)? < 10 * ONE_WAY, "writes wait only once");
    Ok(first)
}

mod tests {
    use super::*;
    use crate::families::family_with;
    use crate::family::LOCKS;

    fn config() -> Config {
        family_with(LOCKS, 1, Features::NONE)
    }

    #[test]
    fn a_write_and_a_quorum_read_take_one_round_trip_at_any_node() {
        assert_eq!(round_trips(&config(), "quorum", SET), Ok([1, 1, 1]));
        assert_eq!(round_trips(&config(), "quorum", GET), Ok([1, 1, 1]));
    }

    #[test]
    fn with_leases_a_read_takes_no_round_trip_and_a_followers_write_two() {
        assert_eq!(round_trips(&config(), "lease", GET), Ok([0, 0, 0]));
        assert_eq!(round_trips(&config(), "lease", SET), Ok([1, 2, 2]));
    }

    #[test]
    fn lost_holder_stops_writes_for_a_lease_and_leader_for_an_election_more() -> Result<(), String>
    {
        assert!((400 * MILLI..800 * MILLI).contains(&write_without(&config(), 1, false)?));
        assert!((SECOND..1_700 * MILLI).contains(&write_without(&config(), 0, false)?));
        Ok(())
    }

    #[test]
    fn the_checker_finds_the_stale_read_of_a_clock_that_stands_still() {
        for offset in 0..3 {
            let finding = write_without(&config(), offset, true).expect_err("the lease never ends");
            assert!(finding.contains("could read a stale value"), "{finding}");
        }
    }
}
