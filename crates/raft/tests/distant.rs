//! The options for distant replicas: early commits, overlapping read rounds and read leases.

mod cluster;

use cluster::alone::{Alone, append, entries, matched, propose};
use cluster::{id, voters};
use flotilla_raft::{
    AppendOutcome, Body, Config, Configuration, Effect, Index, Input, Recovered, RequestId, Signal,
    SignalKind, SnapshotMeta, Stamp, Term, Time,
};

const LEASE: u64 = 200_000;

fn replica(lease: u64) -> Alone {
    let configuration = Configuration { lease, ..voters(3) };
    let snapshot = SnapshotMeta { configuration, ..SnapshotMeta::default() };
    Alone::recovered(Config::new(id(1), 1), Recovered { snapshot, ..Recovered::default() })
}

/// Elects a replica, and commits its first entry.
fn lead(mut leader: Alone) -> (Alone, u64) {
    let term = leader.lead();
    leader.written();
    leader.hear(2, term, matched(1));
    leader.hear(3, term, matched(1));
    assert!(leader.raft.has_commit_of_term());
    (leader, term)
}

fn signal(to: &mut Alone, kind: SignalKind, index: u64, stamp: Stamp) {
    let (term, index) = (to.raft.term(), Index(index));
    let signal = Signal { from: id(2), to: id(1), term, kind, index, stamp };
    to.raft.on_signal(to.now, signal, &mut Vec::new());
}

fn signals(from: &mut Alone) -> Vec<(SignalKind, u64)> {
    from.raft.take_signals().map(|it| (it.kind, it.index.0)).collect()
}

fn answer(round: u64) -> Body {
    Body::AppendReply { round, outcome: AppendOutcome::Matched { index: Index(1) } }
}

/// The ids of the reads that are ready, with their indexes.
fn ready(effects: &[Effect]) -> Vec<(u64, u64)> {
    let reads = effects.iter().filter_map(|effect| match effect {
        Effect::ReadReady { id, index, .. } => Some((id.0, index.0)),
        _ => None,
    });
    reads.collect()
}

#[test]
fn follower_commits_an_announced_entry_once_its_disk_has_it() {
    let mut follower = replica(0);
    follower.hear(2, 1, append((0, 0), 0, entries(1, &[1, 1])));
    signal(&mut follower, SignalKind::Announce, 1, Stamp::default());
    assert_eq!(follower.raft.commit_index(), Index(0));
    follower.written();
    assert_eq!(follower.raft.commit_index(), Index(1));
}

#[test]
fn follower_commits_no_announced_entry_of_an_earlier_term() {
    let mut follower = replica(0);
    follower.hear(2, 2, append((0, 0), 0, entries(1, &[1])));
    follower.written();
    signal(&mut follower, SignalKind::Announce, 1, Stamp::default());
    assert_eq!((follower.raft.term(), follower.raft.commit_index()), (Term(2), Index(0)));
}

#[test]
fn reads_wait_for_an_announced_entry_also_under_a_leaders_lease() {
    let (mut leader, term) = lead(replica(LEASE));
    leader.step(Input::Read { id: RequestId(1) });
    leader.hear(2, term, answer(1));
    assert!(leader.raft.lease_until().is_some());
    leader.step(propose(2));
    leader.raft.commit_early_at(id(2));
    assert_eq!(signals(&mut leader), []);
    leader.written();
    assert_eq!(signals(&mut leader), [(SignalKind::Announce, 2)]);
    assert_eq!(leader.raft.commit_index(), Index(1));
    assert_eq!(ready(&leader.step(Input::Read { id: RequestId(3) })), [(3, 2)]);
    assert_eq!(leader.raft.confirmed_by(id(3), Term(term)), Some(Index(2)));
}

#[test]
fn a_read_begins_its_round_beside_an_open_one() {
    let (mut leader, term) = lead(replica(0));
    leader.raft.set_open_rounds_max(2);
    (1..=3).for_each(|read| _ = leader.step(Input::Read { id: RequestId(read) }));
    assert_eq!(ready(&leader.hear(2, term, answer(2))), [(1, 1), (2, 1)]);
    assert_eq!(ready(&leader.hear(2, term, answer(3))), [(3, 1)]);
}

#[test]
fn commit_waits_for_the_receipt_of_a_holder() {
    let mut leader = replica(LEASE);
    leader.raft.enable_read_leases();
    let ((mut leader, term), stamp) = (lead(leader), Stamp { start: 7, at: Time(5) });
    signal(&mut leader, SignalKind::Request, 1, stamp);
    assert_eq!(signals(&mut leader), [(SignalKind::Grant, 1)]);
    leader.step(propose(2));
    leader.written();
    leader.hear(3, term, matched(2));
    signal(&mut leader, SignalKind::Receipt, 2, Stamp { start: 8, ..stamp });
    assert_eq!(leader.raft.commit_index(), Index(1), "another start has given this receipt");
    signal(&mut leader, SignalKind::Receipt, 2, stamp);
    assert_eq!(leader.raft.commit_index(), Index(2));
}

#[test]
fn lease_counts_from_its_request_and_ends_with_the_term() {
    let mut holder = replica(LEASE);
    holder.raft.enable_read_leases();
    holder.hear(2, 1, append((0, 0), 1, entries(1, &[1])));
    let request = holder.raft.take_signals().next().expect("a voter asks for a lease");
    holder.now = Time(LEASE / 2);
    signal(&mut holder, SignalKind::Grant, 1, request.stamp);
    let held = |holder: &Alone, at| holder.raft.leased_index(Time(at));
    assert_eq!([held(&holder, LEASE - 1), held(&holder, LEASE)], [Some(Index(1)), None]);
    holder.hear(3, 2, append((1, 1), 1, Vec::new()));
    assert_eq!(held(&holder, LEASE - 1), None);
}

#[test]
fn leader_of_five_voters_announces_nothing() {
    let snapshot = SnapshotMeta { configuration: voters(5), ..SnapshotMeta::default() };
    let recovered = Recovered { snapshot, ..Recovered::default() };
    let mut leader = Alone::recovered(Config::new(id(1), 1), recovered);
    leader.wake();
    for granted in [Body::PreVoteReply { granted: true }, Body::VoteReply { granted: true }] {
        leader.hear(2, 1, granted.clone());
        leader.hear(3, 1, granted);
        leader.written();
    }
    assert!(leader.raft.is_leader());
    leader.step(propose(2));
    leader.raft.commit_early_at(id(2));
    leader.written();
    assert_eq!(signals(&mut leader), []);
}

#[test]
fn new_leader_waits_two_lease_times_for_a_silent_voter() {
    let mut leader = replica(LEASE);
    leader.raft.enable_read_leases();
    let (term, elected_at) = (leader.lead(), leader.now);
    leader.written();
    while !leader.raft.has_commit_of_term() {
        assert!(leader.now.since(elected_at) < 4 * LEASE, "the wait never ends");
        leader.wake();
        leader.hear(2, term, matched(1));
    }
    assert!(leader.now.since(elected_at) >= 2 * LEASE);
}

#[test]
fn holder_stops_reading_when_it_returns_its_lease() {
    let mut holder = replica(LEASE);
    holder.raft.enable_read_leases();
    holder.hear(2, 1, append((0, 0), 1, entries(1, &[1])));
    let request = holder.raft.take_signals().next().expect("a voter asks for a lease");
    signal(&mut holder, SignalKind::Grant, 1, request.stamp);
    assert!(holder.raft.leased_index(holder.now).is_some());
    holder.raft.set_lease_wanted(false);
    assert_eq!(signals(&mut holder), [(SignalKind::Return, 0)]);
    assert_eq!(holder.raft.leased_index(holder.now), None);
}
