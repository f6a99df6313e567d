//! Read leases beside a node or a link that is slow, or stutters (P37).

use flotilla_shard::ShardId;

use super::family_with;
use crate::check::verdict;
use crate::clock::{MILLI, Micros, SECOND};
use crate::family::LOCKS;
use crate::features::Features;
use crate::scenarios::conversation::Conversation;
use crate::scenarios::round_trips::distant_world;
use crate::world::World;

const STEP: Micros = 50 * MILLI;
const PAUSE: Micros = 700 * MILLI;
const PAUSE_EVERY: Micros = 3 * SECOND;

/// Three nodes with leases, and their machines, the leader's first.
fn leased_world() -> Result<(World, [usize; 3]), String> {
    distant_world(&family_with(LOCKS, 1, Features::NONE), "lease")
}

fn holds_lease(world: &mut World, at: usize) -> bool {
    let now = world.cluster.machines[at].clocks.read(world.now());
    let core = world.cluster.node_at(at).and_then(|node| node.core(ShardId(1)));
    core.is_some_and(|core| core.leased_index(now.time).is_some())
}

/// Makes the round trip between two machines 80 ms longer.
fn slow_down(world: &mut World, one: usize, other: usize) {
    let directions = [(one, other), (other, one)];
    world.cluster.network.delayed.extend(directions.map(|link| (link, 40 * MILLI)));
}

fn expect_leases(world: &mut World, machines: &[usize], span: Micros) -> Result<(), String> {
    for _ in 0..span / STEP {
        world.run_for(STEP)?;
        for &at in machines {
            assert!(holds_lease(world, at), "machine {at} has no lease at {}", world.now());
        }
    }
    Ok(())
}

/// The writes that one client completes in the time between two pauses.
fn count_writes(world: &mut World, writer: Conversation) -> Result<u64, String> {
    let until = world.now() + PAUSE_EVERY;
    let mut writes = 0;
    while world.now() < until {
        writer.ask(world, &[&["SET", "k", "v"]])?;
        world.run_for(STEP)?;
        writes += 1;
    }
    Ok(writes)
}

#[test]
fn node_with_slow_links_costs_only_its_own_lease() -> Result<(), String> {
    let (mut world, [leader, healthy, sick]) = leased_world()?;
    slow_down(&mut world, sick, leader);
    slow_down(&mut world, sick, healthy);
    expect_leases(&mut world, &[leader, healthy], 6 * SECOND)?;
    assert!(!holds_lease(&mut world, sick));
    Ok(())
}

#[test]
fn slow_link_between_followers_costs_no_lease() -> Result<(), String> {
    let (mut world, machines) = leased_world()?;
    slow_down(&mut world, machines[1], machines[2]);
    expect_leases(&mut world, &machines, 5 * SECOND)?;
    assert!(verdict::all_well(world.view()).is_err(), "the link is named");
    Ok(())
}

#[test]
fn steady_jitter_raises_no_alarm_and_costs_no_lease() -> Result<(), String> {
    let (mut world, machines) = leased_world()?;
    world.cluster.config.latency = MILLI / 10;
    for _ in 0..10 * SECOND / STEP {
        // Each direction takes 10 ± 10 ms.
        for from in machines {
            for to in world.cluster.all_but(from) {
                let delay = world.cluster.random.between(0, 20 * MILLI);
                world.cluster.network.delayed.insert((from, to), delay);
            }
        }
        expect_leases(&mut world, &machines, STEP)?;
        verdict::all_well(world.view())?;
    }
    Ok(())
}

#[test]
fn stuttering_follower_costs_at_most_a_tenth_of_the_writes() -> Result<(), String> {
    let (mut world, [leader, healthy, sick]) = leased_world()?;
    let writer = Conversation::open(&mut world, leader)?;
    let usual = count_writes(&mut world, writer)?;
    let mut counts = Vec::new();
    for _ in 0..9 {
        world.cluster.machines[sick].paused_until = world.now() + PAUSE;
        counts.push(count_writes(&mut world, writer)?);
        assert!(holds_lease(&mut world, leader) && holds_lease(&mut world, healthy));
    }
    // The follower holds a lease again after 10 s, and then not for 19 s.
    let stalls: Vec<usize> = (0..counts.len()).filter(|at| 10 * counts[*at] < 9 * usual).collect();
    assert_eq!(stalls, [0, 4], "{counts:?} of {usual}");
    for pauses in 1..counts.len() {
        let writes: u64 = counts[1..=pauses].iter().sum();
        assert!(10 * writes >= 9 * usual * pauses as u64, "{counts:?} of {usual}");
    }
    Ok(())
}
