//! Scenarios about locks (P16): a key that is always locked can be read; neither full disks nor an
//! unreachable shard keep a key locked; and a node's wrong clock does not change the expiry of keys
//! that it borrows. Each run also has the scenarios of [`super::delays`] and [`super::costs`].

use flotilla_shard::{ShardId, slot_of};

use super::costs::check_costs;
use super::delays::run_delays;
use crate::check::locks;
use crate::clock::{Micros, SECOND};
use crate::cluster::Cluster;
use crate::machine::Incoming;
use crate::wait::{await_answers, await_leader, await_step, await_unlocked};
use crate::workload::{Command, Shape};
use crate::world::World;

/// Enough keys to have some in every shard.
const KEYS: [&[u8]; 8] = [b"k0", b"k1", b"k2", b"k3", b"k4", b"k5", b"k6", b"k7"];
const WRITERS: usize = 6;
/// More writes than a client completes during the scenario.
const WRITES: usize = 1_000;
/// A read of a busy key is answered, and full disks are unlocked, within this time.
const WITHIN: Micros = 2 * SECOND;

pub(super) fn run_locks(world: &mut World) -> Result<(), String> {
    await_step(world, "the cluster is founded", Cluster::is_intact)?;
    world.run_for(SECOND)?;
    let seed = world.cluster.random.word();
    check_costs(seed, &world.cluster.config)?;
    // `check_costs` starts clusters of its own, which reset this thread's shrunk limits. All
    // replicas of this run must apply an entry under the same limits, so those are set again.
    world.cluster.config.forcing.begin(seed);
    run_delays(world)?;
    match world.cluster.random.below(5) {
        0 => read_busy_keys(world)?,
        1 => fill_disks_under_locks(world)?,
        2 => lose_a_shard(world)?,
        3 => lose_the_primary(world)?,
        _ => borrow_with_a_wrong_clock(world)?,
    }
    await_reply(world, 0, &[&[&b"DEL"[..]], &KEYS[..]].concat(), Shape::Count)
}

fn await_reply(world: &mut World, at: usize, words: &[&[u8]], shape: Shape) -> Result<(), String> {
    let client = world.clients.basic.add_single_auditor(&mut world.cluster, at, words, shape);
    await_answers(world, client, world.now() + WITHIN)
}

/// Writers queue up for the same keys without a gap.
fn read_busy_keys(world: &mut World) -> Result<(), String> {
    let pairs: Vec<&[u8]> = KEYS.into_iter().flat_map(|key| [key, &b"x"[..]]).collect();
    let words = [&[&b"MSET"[..]], &pairs[..]].concat();
    let (writers, nodes) = (world.clients.basic.len(), world.cluster.machines.len());
    for number in 0..WRITERS {
        let writes = (0..=WRITES).map(|_| Command::unrecorded(&words, Shape::Ok));
        world.clients.basic.add_auditor(&mut world.cluster, number % nodes, writes);
    }
    world.run_for(SECOND / 4)?;
    let readers = world.clients.basic.len();
    for (number, key) in KEYS.into_iter().enumerate() {
        world.clients.basic.add_single_auditor(
            &mut world.cluster,
            number % nodes,
            &[b"GET", key],
            Shape::Value,
        );
    }
    let read = await_answers(world, readers, world.now() + WITHIN);
    read.map_err(|late| format!("a busy key is never read: {late}"))?;
    world.clients.basic.cancel_unsent(writers);
    await_answers(world, writers, world.now() + WITHIN)
}

/// The leader of shard 1 can't reach the leader of shard 2, and has a transaction over both.
fn lose_a_shard(world: &mut World) -> Result<(), String> {
    let (near, far) = (await_leader(world, ShardId(1))?, await_leader(world, ShardId(2))?);
    if near == far {
        return Ok(());
    }
    let (near_key, far_key) = (key_of(world, ShardId(1)), key_of(world, ShardId(2)));
    world.cluster.set_cut([(near, far), (far, near)]);
    let write = world.clients.basic.add_single_auditor(
        &mut world.cluster,
        near,
        &[b"SET", far_key, b"x"],
        Shape::Ok,
    );
    world.clients.basic.allow_errors(write);
    // Transactions that began before the node noticed the cut end at their timeout.
    world.run_for(WITHIN + world.cluster.config.node.request_timeout_ms * 1_000)?;
    let both = world.clients.basic.add_single_auditor(
        &mut world.cluster,
        near,
        &[b"MSET", near_key, b"x", far_key, b"x"],
        Shape::Ok,
    );
    world.clients.basic.allow_errors(both);
    world.run_for(SECOND / 10)?;
    let written = await_reply(world, near, &[b"SET", near_key, b"y"], Shape::Ok);
    written.map_err(|late| format!("a key stays locked for a shard out of reach: {late}"))?;
    world.cluster.set_cut([]);
    await_answers(world, write, world.now() + 2 * WITHIN)?;
    world.run_for(WITHIN)
}

/// The leader of shard 1 prepares a transaction, and then reaches neither the coordinator nor the
/// primary, shard 2. The third node reaches both leaders.
fn lose_the_primary(world: &mut World) -> Result<(), String> {
    let (secondary, primary) = (await_leader(world, ShardId(1))?, await_leader(world, ShardId(2))?);
    if secondary == primary {
        return Ok(());
    }
    let third =
        (0..3).find(|at| ![secondary, primary].contains(at)).expect("there are three nodes");
    let key = key_of(world, ShardId(1));
    let words = [&b"MSET"[..], key, b"x", key_of(world, ShardId(2)), b"x"];
    world.cluster.set_cut([(secondary, primary)]);
    let both =
        world.clients.basic.add_single_auditor(&mut world.cluster, primary, &words, Shape::Ok);
    world.clients.basic.allow_errors(both);
    world.run_for(2 * WITHIN + world.cluster.config.node.request_timeout_ms * 1_000)?;
    let written = await_reply(world, third, &[b"SET", key, b"y"], Shape::Ok);
    written.map_err(|late| format!("a key stays locked for a primary out of reach: {late}"))?;
    world.cluster.set_cut([]);
    world.run_for(2 * WITHIN)
}

/// One of [`KEYS`] that lies in `shard`.
fn key_of(world: &World, shard: ShardId) -> &'static [u8] {
    let ranges = &world.cluster.checkers.shard_clocks.owned()[&shard];
    let owns = |slot| ranges.iter().any(|(first, last)| (*first..=*last).contains(&slot));
    KEYS.into_iter().find(|key| owns(slot_of(key).0)).expect("every shard has a key")
}

/// A script over all shards runs on a node whose clock is wrong by more than its keys live.
fn borrow_with_a_wrong_clock(world: &mut World) -> Result<(), String> {
    let at = world.cluster.random.position(world.cluster.machines.len());
    world.cluster.machines[at].clocks.set_wall(*world.cluster.random.pick(&[-60_000, 60_000]));
    await_reply(world, at, &[b"SET", KEYS[0], b"x", b"PX", b"30000"], Shape::Ok)?;
    let copies = "return redis.call('SET', KEYS[2], redis.call('GET', KEYS[1]), 'PX', 20000)";
    let lives = b"local ms = redis.call('PTTL', KEYS[1]) assert(ms > 17000 and ms < 21000, ms)";
    // A script runs in a shard's log, unless it flushes a database. No client uses database 9.
    for flush in ["", "redis.call('SELECT', 9) redis.call('FLUSHDB') redis.call('SELECT', 0)"] {
        let script = format!("{flush} {copies}");
        let words = [&[b"EVAL", script.as_bytes(), b"8"], &KEYS[..]].concat();
        await_reply(world, at, &words, Shape::Ok)?;
        await_reply(world, at, &[b"EVAL", lives, b"1", KEYS[1]], Shape::Value)?;
    }
    world.cluster.machines[at].clocks.set_wall(0);
    Ok(())
}

/// All logs come down to their reserves at a moment when a transaction holds locks.
fn fill_disks_under_locks(world: &mut World) -> Result<(), String> {
    await_step(world, "a key is locked", |world| locks::locked(world.view()).is_some())?;
    report_disk_full(world, true);
    world.run_for(SECOND / 4)?;
    await_unlocked(world, world.now() + WITHIN)?;
    report_disk_full(world, false);
    // Nodes try a full leader again only after a pause.
    world.run_for(SECOND / 2)
}

pub(super) fn report_disk_full(world: &mut World, is_full: bool) {
    for at in 0..world.cluster.machines.len() {
        if let Some(process) = &mut world.cluster.machines[at].process {
            process.is_told_full = is_full;
        }
        world.cluster.notify_node(
            at,
            world.cluster.machines[at].boots,
            Incoming::DiskFull { is_full },
        );
    }
}

#[cfg(test)]
mod tests {
    use super::super::conversation::{Conversation, key_in};
    use super::super::costs::quiet_world_of;
    use super::*;
    use crate::families::family_with;
    use crate::family::LOCKS;
    use crate::features::Features;

    /// A cluster with two shards, and the machines of their two leaders.
    fn two_leaders(request_timeout_ms: u64) -> Result<(World, usize, usize), String> {
        let node = flotilla_node::Options { request_timeout_ms, ..Default::default() };
        let mut world = quiet_world_of(1, &family_with(LOCKS, 1, Features::NONE), 2, node)?;
        let first = await_leader(&mut world, ShardId(1))?;
        let second = await_leader(&mut world, ShardId(2))?;
        assert_ne!(first, second);
        Ok((world, first, second))
    }

    #[test]
    fn transaction_waits_for_an_unreachable_shard_without_locks() -> Result<(), String> {
        let (world, near, far) = &mut two_leaders(5_000)?;
        let [near_key, far_key] = [1, 2].map(|shard| key_in(world, ShardId(shard), "key"));
        world.cluster.set_cut([(*near, *far), (*far, *near)]);
        Conversation::open(world, *near)?.send(world, &[&["SET", &far_key, "x"]]);
        world.run_for(WITHIN)?;
        Conversation::open(world, *near)?.send(world, &[&["MSET", &near_key, "x", &far_key, "x"]]);
        world.run_for(SECOND / 10)?;
        assert_eq!(await_leader(world, ShardId(2))?, *far, "the shard is still out of reach");
        assert_eq!(locks::locked(world.view()), None);
        Ok(())
    }

    #[test]
    fn follower_recovers_a_transaction_whose_primary_its_leader_cannot_reach() -> Result<(), String>
    {
        // With the usual timeout, a leader with a dead link hands over before any recovery.
        let (world, secondary, primary) = &mut two_leaders(500)?;
        let [one, other] = [1, 2].map(|shard| key_in(world, ShardId(shard), "key"));
        world.cluster.set_cut([(*secondary, *primary)]);
        Conversation::open(world, *primary)?.send(world, &[&["MSET", &one, "x", &other, "x"]]);
        world.run_for(SECOND / 10)?;
        assert!(locks::locked(world.view()).is_some());
        world.cluster.set_cut([(*secondary, *primary), (*primary, *secondary)]);
        let timeout = world.cluster.config.node.request_timeout_ms * 1_000;
        await_unlocked(world, world.now() + timeout + WITHIN)?;
        assert_eq!(await_leader(world, ShardId(1))?, *secondary, "no new leader has helped");
        assert_eq!(await_leader(world, ShardId(2))?, *primary, "no new leader has helped");
        Ok(())
    }
}
