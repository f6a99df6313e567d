//! Single faults, and the exact results that callers and operators see.

mod members;

use flotilla_linearizability::{Call, KeyReply, number_of};
use flotilla_storage::{Disk as _, Log};

use super::clients::read;
use super::requests::{Pending, change, proposal};
use super::table::Table;
use super::world::{FOUNDERS, MILLISECOND, SECOND, address, log_options};
use super::{World, wait};
use crate::host::{self, Change, Request};
use crate::{COMMAND_BYTES_MAX, Cause, Error, Failure, Problem, Ticket};

/// Returns a group of three whose counter is 1, and whose leader is node 0.
fn founded() -> World {
    found(World::new(5))
}

/// Like [`founded`], in a given world.
pub(super) fn found(mut world: World) -> World {
    assert_eq!(increment(&mut world, 0), Ok(1));
    make(&mut world, 0, Change::Leader(address(0))).expect("all nodes run");
    world.run(SECOND);
    world
}

pub(super) fn propose(
    world: &mut World,
    node: usize,
    ticket: Option<Ticket>,
    padding: usize,
) -> Result<i64, Error> {
    let (request, pending) = proposal(ticket, Table::command(0, &Call::Incr, padding));
    world.request(node, [request]);
    let KeyReply::Number(number) = Table::answer(&wait(world, pending)?) else { unreachable!() };
    Ok(number)
}

pub(super) fn increment(world: &mut World, node: usize) -> Result<i64, Error> {
    propose(world, node, None, 0)
}

pub(super) fn make(world: &mut World, node: usize, goal: Change) -> Result<(), Error> {
    let (request, pending) = change(goal);
    world.request(node, [request]);
    wait(world, pending)
}

pub(super) fn voters(nodes: &[usize]) -> Change {
    Change::Members { voters: nodes.iter().copied().map(address).collect(), learners: Vec::new() }
}

pub(super) fn problem(world: &World, seen_by: usize, node: usize) -> Option<Problem> {
    let members = world.status(seen_by).expect("the node runs").members;
    members.into_iter().find(|member| member.address == address(node)).expect("a member").problem
}

pub(super) fn stop(world: &mut World, node: usize) {
    world.request(node, [Request::Stop]);
    world.run(2 * SECOND);
    assert!(world.nodes[node].host.is_none() && world.nodes[node].failure.is_none());
}

/// Writes until node 0 has a snapshot, and the others have applied its entries.
fn fill_past_a_snapshot(world: &mut World) -> i64 {
    let count = (0..8).map(|_| propose(world, 0, None, 60_000).expect("a healthy group")).max();
    world.run(SECOND);
    assert!(world.status(0).is_some_and(|status| status.snapshot_index > 0));
    count.expect("eight increments")
}

/// Begins to promote node 3, which answers heartbeats but writes no entry.
fn promote_stalled_learner(world: &mut World) -> Pending<()> {
    let founders = (0..FOUNDERS).map(address).collect();
    let goal = Change::Members { voters: founders, learners: vec![address(3)] };
    make(world, 0, goal).expect("all nodes run");
    world.run(2 * SECOND);
    world.nodes[3].stalled_until = world.now + 100 * SECOND;
    assert_eq!(increment(world, 0), Ok(2));
    let (request, pending) = change(voters(&[0, 1, 2, 3]));
    world.request(0, [request]);
    pending
}

#[test]
fn proposal_without_a_leader_is_not_applied_and_one_in_a_log_is_unknown() {
    let mut world = founded();
    world.isolated.insert(0);
    assert_eq!(increment(&mut world, 0), Err(Error::Unknown(Cause::NoLeader)));
    assert_eq!(increment(&mut world, 0), Err(Error::NotApplied(Cause::NoLeader)));
    assert_eq!(increment(&mut world, 1), Ok(2));
}

#[test]
fn ticket_applies_once_across_replicas_and_restarts() {
    let mut world = founded();
    let (request, pending) = read(|view| view.ticket(77));
    world.request(1, [request]);
    let ticket = Ticket::from_bytes(wait(&mut world, pending).expect("a read").to_bytes());
    assert_eq!(propose(&mut world, 1, Some(ticket), 0), Ok(2));
    let count = fill_past_a_snapshot(&mut world);
    (0..FOUNDERS).for_each(|node| world.crash(node, true));
    (0..FOUNDERS).for_each(|node| world.start(node));
    assert_eq!(propose(&mut world, 2, Some(ticket), 0), Ok(2));
    assert_eq!(propose(&mut world, 0, Some(ticket.next()), 0), Ok(count + 1));
    assert_eq!(propose(&mut world, 0, Some(ticket), 0), Err(Error::Unknown(Cause::TicketExpired)));
}

#[test]
fn follower_of_five_waits_for_no_heartbeat() {
    let mut world = founded();
    make(&mut world, 2, voters(&[0, 1, 2, 3, 4])).expect("all nodes run");
    let began = world.now;
    for count in 2..42 {
        assert_eq!(increment(&mut world, 4), Ok(count));
    }
    let mean = (world.now - began) / 40;
    assert!(mean < 15 * MILLISECOND, "a write takes {mean} µs, and a heartbeat 30,000");
}

#[test]
fn long_command_on_slow_links_causes_no_election() {
    let mut world = founded();
    let term = world.status(0).expect("the node runs").term;
    // The entry takes four election timeouts, and so outlasts its caller's wait.
    world.byte_micros = 20;
    assert_eq!(propose(&mut world, 0, None, 60_000), Err(Error::Unknown(Cause::Timeout)));
    world.run(2 * SECOND);
    assert_eq!(increment(&mut world, 0), Ok(3));
    assert_eq!(world.status(0).expect("the node runs").term, term);
}

#[test]
fn refused_change_leaves_its_new_replica_usable() {
    let mut world = founded();
    let mut addresses: Vec<String> = (0..4).map(address).collect();
    addresses.push("typo:1".to_owned());
    let refused = make(&mut world, 0, Change::Members { voters: addresses, learners: Vec::new() });
    assert!(matches!(refused, Err(Error::NotApplied(Cause::Invalid(_)))), "{refused:?}");
    assert_eq!(make(&mut world, 0, voters(&[0, 1, 2, 4])), Ok(()));
    assert_eq!(make(&mut world, 0, voters(&[0, 1, 2, 3, 4])), Ok(()));
}

#[test]
fn stalled_new_voter_blocks_other_changes_until_it_is_stopped() {
    let mut world = founded();
    let promotion = promote_stalled_learner(&mut world);
    world.run(5 * SECOND);
    let refused = make(&mut world, 0, Change::Leader(address(1)));
    assert_eq!(refused, Err(Error::Unknown(Cause::Overloaded)));
    world.crash(3, false);
    assert_eq!(wait(&mut world, promotion), Err(Error::Unknown(Cause::Lagging)));
    assert_eq!(make(&mut world, 0, voters(&[0, 1, 2])), Ok(()));
}

#[test]
fn wiped_founder_has_no_vote_until_it_is_added_again() {
    let mut world = founded();
    world.crash(2, false);
    assert_eq!(increment(&mut world, 0), Ok(2));
    // Only node 1 has the second increment now. The others must not elect a leader without it.
    world.crash(1, false);
    world.wipe(0);
    world.start(0);
    world.start(2);
    assert_eq!(increment(&mut world, 0), Err(Error::NotApplied(Cause::NotMember)));
    assert_eq!(increment(&mut world, 2), Err(Error::NotApplied(Cause::NoLeader)));
    assert_eq!(
        [problem(&world, 0, 0), problem(&world, 2, 0)],
        [const { Some(Problem::NewDirectory) }; 2]
    );

    world.start(1);
    assert_eq!(make(&mut world, 2, voters(&[0, 1, 2])), Ok(()));
    world.crash(1, false);
    assert_eq!(increment(&mut world, 0), Ok(3));
}

#[test]
fn rolled_back_directory_stops_for_good() {
    let mut world = founded();
    let image = world.nodes[1].disk.clone();
    assert_eq!(increment(&mut world, 1), Ok(2));
    world.run(SECOND);
    world.crash(1, false);
    world.nodes[1].disk = image;
    for _ in 0..2 {
        world.start(1);
        world.run(SECOND);
        let failure = world.nodes[1].failure.as_ref().map(Failure::to_string);
        assert!(failure.is_some_and(|text| text.contains("it is an old copy")));
        // The second start must fail without a witness.
        world.isolated.insert(1);
    }
}

#[test]
fn full_disks_refuse_proposals_until_there_is_room() {
    let mut world = founded();
    world.nodes.iter_mut().for_each(|node| node.disk.set_capacity(Some(0)));
    let mut count = 1;
    let error = loop {
        match propose(&mut world, 1, None, 10_000) {
            Ok(number) => count = number,
            Err(error) => break error,
        }
    };
    assert_eq!(error.cause(), &Cause::DiskFull);

    assert_eq!(increment(&mut world, 0), Err(Error::NotApplied(Cause::DiskFull)));
    assert_eq!(problem(&world, 1, 0), Some(Problem::DiskFull));
    let (request, pending) = read(|view| view.machine.value(0));
    world.request(0, [request]);
    let stored = number_of(&wait(&mut world, pending).expect("reads need no room"));
    assert!(stored == count || (stored == count + 1 && matches!(error, Error::Unknown(_))));

    world.nodes.iter_mut().for_each(|node| node.disk.set_capacity(None));
    world.run(2 * SECOND);
    assert_eq!(increment(&mut world, 1), Ok(stored + 1));
}

#[test]
fn restarts_without_a_snapshot_do_not_pile_up_segments() {
    let mut world = founded();
    world.nodes[1].config.snapshot_after_bytes = u64::MAX;
    for count in 2..52 {
        world.crash(1, false);
        world.start(1);
        assert_eq!(increment(&mut world, 1), Ok(count));
        world.run(100 * MILLISECOND);
    }
    let files = world.nodes[1].disk.list().expect("a disk in memory");
    assert!(files.len() < 45, "50 restarts have left {files:?}");
}

#[test]
fn leader_with_a_full_disk_hands_over() {
    let mut world = founded();
    world.nodes[0].disk.set_capacity(Some(0));
    let succeeded = (0..80).filter(|_| propose(&mut world, 1, None, 10_000).is_ok()).count();
    assert!(succeeded >= 79, "{succeeded}");
    assert!(world.status(0).is_some_and(|status| !status.is_leader()));
}

#[test]
fn damaged_snapshot_is_fetched_again_or_stops_a_sole_member() {
    let damage_and_restart = |world: &mut World, node: usize| {
        stop(world, node);
        let disk = &mut world.nodes[node].disk;
        for name in disk.list().expect("a disk in memory").iter().filter(|it| it.contains(".snap"))
        {
            assert!(disk.flip(name, 130, 0));
        }
        world.start(node);
    };
    let mut world = founded();
    let count = fill_past_a_snapshot(&mut world);
    damage_and_restart(&mut world, 1);
    assert_eq!(problem(&world, 1, 1), Some(Problem::Repairing));
    assert_eq!(increment(&mut world, 1), Ok(count + 1));

    make(&mut world, 0, voters(&[0])).expect("all nodes run");
    fill_past_a_snapshot(&mut world);
    damage_and_restart(&mut world, 0);
    assert!(
        matches!(&world.nodes[0].failure, Some(Failure::Damaged(text)) if text.contains(".snap"))
    );
}

#[test]
fn forced_survivor_goes_on_and_ignores_the_old_group() {
    let mut world = founded();
    world.crash(2, false);
    let count = fill_past_a_snapshot(&mut world);
    world.wipe(0);
    stop(&mut world, 1);
    let [recent, old] =
        [1, 2].map(|node| host::inspect(&mut world.nodes[node].disk).expect("a log"));
    assert!(recent.last_entry > old.last_entry);
    assert_eq!(host::force_recovery(&mut world.nodes[1].disk, log_options(), None, 9), Ok(recent));

    (0..FOUNDERS).for_each(|node| world.start(node));
    assert_eq!(increment(&mut world, 1), Ok(count + 1));
    let refused = Cause::Invalid(format!("{} belongs to another group", address(2)));
    assert_eq!(make(&mut world, 1, voters(&[0, 1, 2])), Err(Error::NotApplied(refused)));
    world.wipe(2);
    world.start(2);
    world.run(SECOND);
    assert_eq!(make(&mut world, 1, voters(&[0, 1, 2])), Ok(()));
    world.crash(1, false);
    assert_eq!(increment(&mut world, 2), Ok(count + 2));
}

#[test]
fn impossible_changes_name_their_reason() {
    let mut world = founded();
    let reason = |world: &mut World, goal| match make(world, 1, goal) {
        Err(Error::NotApplied(Cause::Invalid(reason))) => reason,
        other => panic!("{other:?}"),
    };
    world.crash(4, false);
    assert_eq!(reason(&mut world, voters(&[])), "a group needs at least one voter");
    assert_eq!(reason(&mut world, voters(&[0, 0])), "node0:1 is listed twice");
    assert_eq!(reason(&mut world, voters(&[0, 1, 4])), "node4:1 is unreachable: refused");
    assert_eq!(reason(&mut world, Change::Leader(address(3))), "node3:1 is no voter");
    make(&mut world, 1, voters(&[0, 1, 3])).expect("these nodes run");
    assert!(reason(&mut world, voters(&[0, 1, 2])).starts_with("node2:1 was removed"));
}

#[test]
fn stopping_leader_finishes_its_proposals_and_hands_over() {
    let mut world = founded();
    let (first, finished) = proposal(None, Table::command(0, &Call::Incr, 0));
    let (second, refused) = proposal(None, Table::command(0, &Call::Incr, 0));
    world.request(0, [first, Request::Stop, second]);
    assert!(wait(&mut world, finished).is_ok());
    assert_eq!(wait(&mut world, refused), Err(Error::NotApplied(Cause::Stopped)));
    while world.nodes[0].host.is_some() {
        assert!(world.now < 60 * SECOND);
        world.run(MILLISECOND);
    }
    // The leader has stopped only after a successor had begun its term.
    assert!([1, 2].iter().any(|&node| world.status(node).is_some_and(|it| it.term > 1)));
    assert_eq!(increment(&mut world, 1), Ok(3));
}

#[test]
fn stopping_replica_finishes_its_change() {
    let mut world = founded();
    let (request, pending) = change(voters(&[0, 1]));
    world.request(1, [request, Request::Stop]);
    assert_eq!(wait(&mut world, pending), Ok(()));
}

#[test]
fn stopping_leader_gives_up_a_stuck_change_in_time_to_hand_over() {
    let mut world = founded();
    let term = world.status(0).expect("the node runs").term;
    let promotion = promote_stalled_learner(&mut world);
    world.request(0, [Request::Stop]);
    assert_eq!(wait(&mut world, promotion), Err(Error::Unknown(Cause::Stopped)));
    assert!([1, 2].iter().any(|&node| world.status(node).is_some_and(|it| it.term > term)));
}

#[test]
fn failed_write_stops_the_replica_and_acknowledges_nothing() {
    let mut world = founded();
    world.crash(2, false);
    world.nodes[1].fails_write = true;
    assert!(matches!(increment(&mut world, 0), Err(Error::Unknown(_))));
    assert_eq!(world.nodes[1].failure, Some(Failure::Disk("EIO".to_owned())));
    world.start(1);
    world.run(2 * SECOND);
    // Node 0 has the longer log, so it leads again, and commits the entry after all.
    assert_eq!(increment(&mut world, 1), Ok(3));
}

#[test]
fn proposals_beyond_the_memory_limit_are_not_applied() {
    let mut world = World::new(5);
    let command = || proposal(None, vec![0; COMMAND_BYTES_MAX]);
    let (requests, results): (Vec<_>, Vec<_>) = (0..16).map(|_| command()).unzip();
    world.request(4, requests);
    let causes: Vec<_> = results.into_iter().map(|pending| wait(&mut world, pending)).collect();
    let expected =
        [Cause::NotMember, Cause::Overloaded].map(|it| Err::<Vec<u8>, _>(Error::NotApplied(it)));
    assert_eq!(causes[14..], expected);
    // The failed proposals have given their memory back.
    let (request, pending) = command();
    world.request(4, [request]);
    assert_eq!(wait(&mut world, pending), Err(Error::NotApplied(Cause::NotMember)));
}

#[test]
fn log_of_another_program_is_refused_unchanged() {
    let mut world = World::new(5);
    world.wipe(4);
    let disk = &mut world.nodes[4].disk;
    let (mut log, _) = Log::recover(disk, log_options(), 1).expect("a blank disk");
    let frame = log.append(Some(b"the state of a node"), &[]);
    disk.write_durable(&frame.file, frame.offset, &frame.data).expect("the disk has room");
    let writes = disk.counters().writes;
    world.start(4);
    let foreign = Failure::ForeignDirectory("has the log of another program".to_owned());
    assert_eq!(world.nodes[4].failure, Some(foreign));
    assert_eq!(world.nodes[4].disk.counters().writes, writes);
}
