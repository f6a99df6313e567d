//! Stories of state machines that are slow, keep files, have versions, or diverge.

use flotilla_linearizability::{Call, number_of};
use flotilla_storage::{Disk as _, MemoryDisk};

use super::clients::read;
use super::files::Files;
use super::requests::proposal;
use super::stories::{found, increment, make, problem, propose, stop, voters};
use super::table::{Flaw, Table};
use super::world::{FOUNDERS, SECOND, address};
use super::{World, wait};
use crate::host::Change;
use crate::{Cause, Error, Failure, Problem, Ticket};

/// The length of a command of which a few fill the log up to a checkpoint.
const LONG: usize = 60_000;

/// Returns a group of three machines on disk whose counter is 1, and whose leader is node 0.
fn on_disk() -> World {
    let mut world = found(World::with_disk_machines(5, |_| true));
    // Each second, the entry for the digests writes two frames.
    for node in 0..FOUNDERS {
        world.nodes[node].config.snapshot_after_bytes = 4 * LONG as u64;
        restart(&mut world, node);
    }
    make(&mut world, 0, Change::Leader(address(0))).expect("all nodes run");
    world
}

fn restart(world: &mut World, node: usize) {
    stop(world, node);
    world.start(node);
    world.run(SECOND);
}

/// Writes until each running node has moved the start of its log, and returns the counter.
fn fill_past_a_checkpoint(world: &mut World) -> i64 {
    let before = world.status(0).expect("the node runs").last_index;
    let count = (0..14).map(|_| propose(world, 0, None, LONG).expect("a healthy group")).max();
    world.run(SECOND);
    assert!(world.status(0).is_some_and(|status| status.snapshot_index > before));
    count.expect("some increments")
}

fn files(world: &World, node: usize) -> Files {
    world.nodes[node].program.files.clone().expect("a machine on disk")
}

fn snapshots_taken(world: &World) -> u64 {
    (0..FOUNDERS).map(|node| files(world, node).lock().snapshots).sum()
}

fn snapshot_bytes(world: &mut World, node: usize) -> u64 {
    let disk = &mut world.nodes[node].disk;
    let mut names = disk.list().expect("a disk in memory");
    names.retain(|name| name.contains(".snap"));
    names.iter().map(|name| disk.size(name).expect("a listed file")).sum()
}

fn ticket(world: &mut World) -> Ticket {
    let session = world.random.draw();
    let (request, pending) = read(move |view| view.ticket(session));
    world.request(0, [request]);
    wait(world, pending).expect("a healthy group")
}

fn group_version(world: &mut World) -> u32 {
    let (request, pending) = read(|view| view.version);
    world.request(0, [request]);
    wait(world, pending).expect("a healthy group")
}

fn upgrade(world: &mut World, node: usize, version: u32) {
    world.nodes[node].config.version = version;
    restart(world, node);
}

/// Proposes an increment of key 2, whose commands meet the flaws of these stories.
fn propose_flawed(world: &mut World) {
    let (request, pending) = proposal(None, Table::command(2, &Call::Incr, 0));
    world.request(0, [request]);
    wait(world, pending).expect("node 0 has no flaw that fails");
}

fn failure(world: &World, node: usize) -> String {
    world.nodes[node].failure.as_ref().map_or_default(Failure::to_string)
}

#[test]
fn leader_with_a_busy_machine_keeps_its_term_and_serves_the_others() {
    let mut world = found(World::new(5));
    let term = world.status(0).expect("the node runs").term;
    world.nodes[0].busy_until = world.now + 10 * SECOND;
    assert_eq!(increment(&mut world, 0), Err(Error::Unknown(Cause::Timeout)));
    world.run(5 * SECOND);
    assert_eq!(increment(&mut world, 1), Ok(3));
    world.run(5 * SECOND);
    assert_eq!(increment(&mut world, 0), Ok(4));
    assert_eq!(world.status(0).expect("the node runs").term, term);
}

#[test]
fn machine_on_disk_resumes_without_a_command_or_a_snapshot() {
    let mut world = on_disk();
    let count = fill_past_a_checkpoint(&mut world);
    world.crash(1, false);
    world.start(1);
    let resumed = world.nodes[1].host.as_ref().and_then(|host| host.machine());
    assert_eq!(resumed.map(|table| number_of(&table.value(0))), Some(count));
    assert_eq!(increment(&mut world, 1), Ok(count + 1));
    assert_eq!(files(&world, 1).lock().commands, count as u64 + 1);
    assert_eq!((snapshots_taken(&world), world.restores), (0, 0));
}

#[test]
fn ticket_keeps_its_reply_when_all_machines_on_disk_crash() {
    for is_power_failure in [false, true] {
        let mut world = on_disk();
        let old = ticket(&mut world);
        assert_eq!(propose(&mut world, 1, Some(old), 0), Ok(2));
        let count = fill_past_a_checkpoint(&mut world);
        let recent = ticket(&mut world);
        assert_eq!(propose(&mut world, 1, Some(recent), 0), Ok(count + 1));
        (0..FOUNDERS).for_each(|node| world.crash(node, is_power_failure));
        (0..FOUNDERS).for_each(|node| world.start(node));
        world.run(2 * SECOND);
        assert_eq!(propose(&mut world, 1, Some(old), 0), Ok(2));
        assert_eq!(propose(&mut world, 1, Some(recent), 0), Ok(count + 1));
        assert_eq!(increment(&mut world, 2), Ok(count + 2));
    }
}

#[test]
fn machine_on_disk_gets_no_entry_that_its_log_could_lose() {
    let mut world = on_disk();
    world.nodes[1].stalled_until = world.now + 10 * SECOND;
    assert_eq!(increment(&mut world, 0), Ok(2));
    world.run(SECOND);
    assert_eq!(files(&world, 1).lock().commands, 1);
}

#[test]
fn short_absence_needs_no_snapshot_wherever_the_checkpoint_falls() {
    let mut world = on_disk();
    for _ in 0..8 {
        world.crash(2, false);
        world.run(SECOND);
        for _ in 0..2 {
            propose(&mut world, 0, None, LONG).expect("a majority runs");
        }
        world.start(2);
        world.run(SECOND);
        increment(&mut world, 2).expect("all nodes run");
    }
    assert!(world.status(0).is_some_and(|status| status.snapshot_index > 0));
    assert_eq!(snapshots_taken(&world), 0);
}

#[test]
fn snapshot_is_taken_for_a_peer_that_needs_one_and_then_given_up() {
    let mut world = on_disk();
    world.crash(2, false);
    world.run(SECOND);
    let count = fill_past_a_checkpoint(&mut world);
    let checkpoint_bytes = snapshot_bytes(&mut world, 0);
    assert_eq!(snapshots_taken(&world), 0);
    world.start(2);
    world.run(SECOND);
    assert_eq!(increment(&mut world, 2), Ok(count + 1));
    assert_eq!((snapshots_taken(&world), world.restores), (1, 1));
    assert!(snapshot_bytes(&mut world, 0) > checkpoint_bytes);
    world.run(5 * SECOND);
    assert_eq!([0, 2].map(|node| snapshot_bytes(&mut world, node)), [checkpoint_bytes; 2]);
}

#[test]
fn machine_without_its_files_gets_the_state_from_a_peer_or_fails_alone() {
    let mut world = on_disk();
    let count = fill_past_a_checkpoint(&mut world);
    world.crash(1, false);
    world.nodes[1].program.files = Some(Files::default());
    world.start(1);
    assert_eq!(problem(&world, 1, 1), Some(Problem::Repairing));
    world.run(SECOND);
    assert_eq!(increment(&mut world, 1), Ok(count + 1));

    make(&mut world, 0, voters(&[0])).expect("all nodes run");
    fill_past_a_checkpoint(&mut world);
    world.crash(0, false);
    world.nodes[0].program.files = Some(Files::default());
    world.start(0);
    assert!(failure(&world, 0).contains("own files lack the entries"), "{}", failure(&world, 0));
}

#[test]
fn files_of_an_emptied_or_rolled_back_directory_are_refused() {
    let mut world = on_disk();
    let image = world.nodes[1].disk.clone();
    assert_eq!(increment(&mut world, 1), Ok(2));
    world.crash(1, false);
    for (disk, reason) in
        [(image, "which the state machine has applied"), (MemoryDisk::new(), "another directory")]
    {
        world.nodes[1].disk = disk;
        world.start(1);
        assert!(failure(&world, 1).contains(reason), "{}", failure(&world, 1));
    }
}

#[test]
fn group_moves_its_state_to_disk_one_replica_at_a_time() {
    let mut world = found(World::new(5));
    let ticket = ticket(&mut world);
    assert_eq!(propose(&mut world, 0, Some(ticket), 0), Ok(2));
    let count = fill_past_a_checkpoint(&mut world);
    for node in 0..FOUNDERS {
        world.nodes[node].program.files = Some(Files::default());
        restart(&mut world, node);
        assert_eq!(propose(&mut world, node, Some(ticket), 0), Ok(2));
        assert_eq!(increment(&mut world, node), Ok(count + 1 + node as i64));
    }
}

#[test]
fn machine_with_a_full_disk_waits_and_applies_each_command_once() {
    let mut world = on_disk();
    world.nodes[1].disk.set_capacity(Some(0));
    assert_eq!(increment(&mut world, 0), Ok(2));
    world.run(SECOND);
    assert_eq!(problem(&world, 0, 1), Some(Problem::DiskFull));
    assert_eq!(increment(&mut world, 1), Err(Error::NotApplied(Cause::DiskFull)));

    files(&world, 1).lock().fails_late = true;
    world.nodes[1].disk.set_capacity(None);
    world.run(3 * SECOND);
    assert_eq!(increment(&mut world, 1), Ok(3));
}

#[test]
fn version_rises_once_all_members_have_it_and_keeps_older_programs_out() {
    for mut world in [found(World::new(5)), on_disk()] {
        upgrade(&mut world, 0, 3);
        upgrade(&mut world, 1, 3);
        assert_eq!(group_version(&mut world), 0);
        stop(&mut world, 2);
        assert_eq!(group_version(&mut world), 0, "an absent member may have any version");
        world.nodes[2].config.version = 2;
        world.start(2);
        world.run(SECOND);
        assert_eq!(group_version(&mut world), 2);

        let refused = make(&mut world, 0, voters(&[0, 1, 2, 3]));
        let reason = "node3:1 has version 0, and its group version 2: upgrade it".to_owned();
        assert_eq!(refused, Err(Error::NotApplied(Cause::Invalid(reason))));
        // The version comes first from the log or the records, and then from a snapshot.
        for _ in 0..2 {
            upgrade(&mut world, 2, 1);
            let expected = Failure::Version("has version 1, and its group version 2".to_owned());
            assert_eq!(world.nodes[2].failure, Some(expected));
            world.nodes[2].config.version = 2;
            world.start(2);
            fill_past_a_checkpoint(&mut world);
        }
    }
}

#[test]
fn replica_that_cannot_apply_a_command_stops_there_until_it_is_corrected() {
    for mut world in [found(World::new(5)), World::with_disk_machines(5, |_| true)] {
        world.crash(2, false);
        world.nodes[2].program.flaw = Some((2, Flaw::Fails));
        world.start(2);
        world.run(SECOND);
        propose_flawed(&mut world);
        let (request, pending) = read(|view| view.machine.last.0.index);
        world.request(0, [request]);
        let index = wait(&mut world, pending).expect("a majority runs");
        for _ in 0..2 {
            world.run(SECOND);
            let expected = format!("can't apply entry {index}: unknown command");
            assert_eq!(world.nodes[2].failure, Some(Failure::StateMachine(expected)));
            world.start(2);
        }
        world.crash(2, false);
        world.nodes[2].program.flaw = None;
        world.start(2);
        let (request, pending) = read(|view| number_of(&view.machine.value(2)));
        world.request(2, [request]);
        assert_eq!(wait(&mut world, pending), Ok(1));
    }
}

#[test]
fn replica_with_another_digest_than_the_majority_stops() {
    let mut world = found(World::new(5));
    world.nodes[0].program.flaw = Some((2, Flaw::Diverges));
    restart(&mut world, 0);
    stop(&mut world, 2);
    propose_flawed(&mut world);
    world.run(3 * SECOND);
    // Two replicas can't tell which of them is right.
    assert_eq!(
        [problem(&world, 0, 1), problem(&world, 1, 0)],
        [const { Some(Problem::Diverged) }; 2]
    );

    world.start(2);
    world.run(3 * SECOND);
    assert!(matches!(world.nodes[0].failure, Some(Failure::Diverged { .. })));
    assert_eq!(increment(&mut world, 2), Ok(2));
}

#[test]
fn programs_of_different_versions_compare_no_digests() {
    let mut world = found(World::new(5));
    world.nodes[2].program.flaw = Some((2, Flaw::Diverges));
    upgrade(&mut world, 2, 1);
    propose_flawed(&mut world);
    world.run(3 * SECOND);
    assert_eq!((problem(&world, 0, 2), failure(&world, 2)), (None, String::new()));
}

#[test]
fn proposal_names_the_full_disks_of_the_followers_that_it_needs() {
    let mut world = found(World::new(5));
    (1..FOUNDERS).for_each(|node| world.nodes[node].disk.set_capacity(Some(0)));
    let error = (0..200).find_map(|_| propose(&mut world, 0, None, 10_000).err());
    assert_eq!(error, Some(Error::Unknown(Cause::DiskFull)));
}
