//! Changes of members that meet each other, slow replicas, and removed ones.

use super::*;

fn learners(nodes: &[usize]) -> Change {
    let voters = (0..FOUNDERS).map(address).collect();
    Change::Members { voters, learners: nodes.iter().copied().map(address).collect() }
}

#[test]
fn replica_that_missed_its_removal_learns_of_it_from_a_peer() {
    let mut world = founded();
    world.crash(2, false);
    assert_eq!(make(&mut world, 0, voters(&[0, 1])), Ok(()));
    world.run(SECOND);
    world.start(2);
    assert_eq!(increment(&mut world, 2), Err(Error::NotApplied(Cause::NotMember)));
    assert!(world.status(2).is_some_and(|status| !status.is_member));
}

#[test]
fn change_that_waits_in_vain_under_two_leaders_blames_the_new_voter() {
    let mut world = founded();
    make(&mut world, 0, learners(&[3])).expect("all nodes run");
    world.run(SECOND);
    world.nodes[3].disk.set_capacity(Some(0));
    for _ in 0..80 {
        propose(&mut world, 0, None, 10_000).expect("the voters have room");
    }
    let (request, promotion) = change(voters(&[0, 1, 2, 3]));
    world.request(1, [request]);
    world.run(SECOND);
    // The leader answers that it leads no more.
    stop(&mut world, 0);
    world.start(0);
    assert_eq!(wait(&mut world, promotion), Err(Error::Unknown(Cause::Lagging)));
}

/// The addresses of the voters and of the learners, as a node sees them.
fn members_at(world: &World, node: usize) -> [Vec<String>; 2] {
    let members = world.status(node).expect("the node runs").members;
    [true, false].map(|is_voter| {
        let of_role = members.iter().filter(|member| member.is_voter == is_voter);
        let mut addresses: Vec<String> = of_role.map(|member| member.address.clone()).collect();
        addresses.sort();
        addresses
    })
}

fn addresses(nodes: &[usize]) -> Vec<String> {
    nodes.iter().copied().map(address).collect()
}

#[test]
fn concurrent_changes_of_single_members_all_take_effect() {
    let mut world = founded();
    let goals =
        [Change::AddVoter(address(3)), Change::AddLearner(address(4)), Change::Remove(address(2))];
    let mut results = Vec::new();
    for (node, goal) in [0, 1, 1].into_iter().zip(goals) {
        let (request, pending) = change(goal);
        world.request(node, [request]);
        results.push(pending);
    }
    for pending in results {
        assert_eq!(wait(&mut world, pending), Ok(()));
    }
    assert_eq!(members_at(&world, 0), [addresses(&[0, 1, 3]), addresses(&[4])]);
}

#[test]
fn repeated_changes_of_single_members_undo_no_later_change() {
    let mut world = founded();
    let goals = [Change::AddLearner(address(3)), Change::Remove(address(2))];
    for goal in goals.iter().chain([&Change::AddVoter(address(3))]).chain(&goals) {
        assert_eq!(make(&mut world, 1, goal.clone()), Ok(()), "{goal:?}");
    }
    let readded = make(&mut world, 1, Change::AddVoter(address(2)));
    assert!(matches!(readded, Err(Error::NotApplied(Cause::Invalid(_)))), "{readded:?}");
    assert_eq!(members_at(&world, 0), [addresses(&[0, 1, 3]), Vec::new()]);
}

#[test]
fn added_voter_replaces_the_lost_disk_at_its_address() {
    let mut world = founded();
    world.wipe(2);
    world.start(2);
    assert_eq!(make(&mut world, 1, Change::AddVoter(address(2))), Ok(()));
    assert_eq!(members_at(&world, 0), [addresses(&[0, 1, 2]), Vec::new()]);
    world.crash(1, false);
    assert_eq!(increment(&mut world, 2), Ok(2));
}

#[test]
fn impossible_removals_name_their_reason() {
    let mut world = founded();
    make(&mut world, 0, voters(&[0])).expect("all nodes run");
    let refused = |reason: &str| Err(Error::NotApplied(Cause::Invalid(reason.to_owned())));
    let stranger = make(&mut world, 0, Change::Remove(address(4)));
    assert_eq!(stranger, refused("node4:1 has never been a member"));
    let last = make(&mut world, 0, Change::Remove(address(0)));
    assert_eq!(last, refused("node0:1 is the only voter: add another first"));
}

#[test]
fn change_during_an_election_leaves_its_new_replica_usable() {
    let mut world = founded();
    // The next leader can't commit an entry of its term while its only follower stalls.
    world.request(0, [change(Change::Leader(address(1))).0]);
    while !world.status(1).is_some_and(|status| status.is_leader()) {
        world.run(50);
    }
    world.nodes[0].stalled_until = world.now + 500 * MILLISECOND;
    world.nodes[2].stalled_until = world.now + 500 * MILLISECOND;
    let (request, first) = change(Change::AddVoter(address(3)));
    world.request(2, [request]);
    world.run(200 * MILLISECOND);
    world.isolated.insert(2);
    assert_eq!(make(&mut world, 1, Change::AddVoter(address(4))), Ok(()));
    world.isolated.clear();
    assert_eq!(wait(&mut world, first), Ok(()));
}

#[test]
fn new_voter_that_makes_progress_may_take_minutes_and_shows_its_transfer() {
    let mut world = founded();
    fill_past_a_snapshot(&mut world);
    let (request, promotion) = change(Change::AddVoter(address(3)));
    world.request(1, [request]);
    // The new voter takes 40 seconds to store the snapshot, and as long to verify it.
    for has_stored in [false, true] {
        world.nodes[3].jobs_end_at = world.now + 40 * SECOND;
        world.run(39 * SECOND);
        for node in [0, 3] {
            let transfers = world.status(node).expect("the node runs").transfers;
            let [transfer] = &transfers[..] else { panic!("node {node} has {transfers:?}") };
            assert_eq!(transfer.to, address(3));
            assert_eq!(transfer.stored_bytes, if has_stored { transfer.total_bytes } else { 0 });
        }
    }
    assert_eq!(wait(&mut world, promotion), Ok(()));
    let [sender, receiver] = [0, 3].map(|node| world.status(node).expect("the node runs"));
    assert_eq!([sender.transfers, receiver.transfers], [[], []]);
    assert_eq!([sender.counters.snapshots_sent, receiver.counters.snapshots_received], [1, 1]);
}

#[test]
fn change_waits_for_a_leader_that_takes_minutes_for_its_snapshot() {
    for is_on_disk in [false, true] {
        let mut world = found(World::with_disk_machines(5, |_| is_on_disk));
        fill_past_a_snapshot(&mut world);
        world.nodes[0].jobs_end_at = world.now + 70 * SECOND;
        let began = world.now;
        assert_eq!(make(&mut world, 1, Change::AddVoter(address(3))), Ok(()));
        assert!(world.now - began > 70 * SECOND);
    }
}

#[test]
fn snapshot_on_a_slow_link_travels_once() {
    let mut world = founded();
    for key in 1..=12 {
        // No compression shortens random bytes.
        let words = std::iter::repeat_with(|| world.random.draw().to_le_bytes()).take(80_000);
        let command = Table::command(key, &Call::Append(words.flatten().collect()), 0);
        let (request, pending) = proposal(None, command);
        world.request(0, [request]);
        wait(&mut world, pending).expect("a healthy group");
    }
    world.run(SECOND);
    // The state of 7.7 MB needs as many seconds.
    world.byte_micros = 1;
    let began = world.now;
    assert_eq!(make(&mut world, 0, Change::AddVoter(address(3))), Ok(()));
    assert!(world.now - began < 12 * SECOND, "the change took {} µs", world.now - began);
}
