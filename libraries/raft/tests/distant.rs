//! The options for distant replicas: early commits, overlapping read rounds and read leases.

mod cluster;

use cluster::alone::{Alone, append, change, entries, matched, propose, sent};
use cluster::{id, voters};
use flotilla_raft::{
    AppendOutcome, Body, Config, Configuration, Effect, Index, Input, Payload, Recovered,
    RequestId, Signal, SignalKind, SnapshotMeta, Stamp, Term, Time,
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

/// A follower commits up to the index in a reply, also if only its memory has these entries.
#[test]
fn follower_gets_no_read_index_until_that_entry_is_committed() {
    let (mut leader, term) = lead(replica(0));
    leader.step(propose(2));
    leader.raft.commit_early_at(id(2));
    leader.written();
    let reply = (3, Body::ReadIndexReply { nonce: 7, number: 1, index: Index(2) });
    let mut early = leader.hear(3, term, Body::ReadIndex { nonce: 7, number: 1 });
    early.extend(leader.hear(3, term, answer(1)));
    assert!(!sent(&early).contains(&reply));
    assert!(sent(&leader.hear(2, term, matched(2))).contains(&reply));
}

#[test]
fn each_waiting_follower_hears_of_each_durable_entry_once() {
    let (mut leader, term) = lead(replica(0));
    let announced = |leader: &mut Alone| -> Vec<(u64, u64)> {
        leader.raft.take_signals().map(|signal| (signal.to.0, signal.index.0)).collect()
    };
    leader.step(propose(2));
    let first_write = leader.seq;
    leader.raft.commit_early_at(id(2));
    leader.raft.commit_early_at(id(3));
    leader.step(propose(3));
    leader.raft.commit_early_at(id(2));
    leader.step(Input::Written(first_write));
    assert_eq!(announced(&mut leader), [(2, 2), (3, 2)]);
    leader.hear(3, term, matched(2));
    assert_eq!(announced(&mut leader), []);
    leader.written();
    assert_eq!(announced(&mut leader), [(2, 3)]);
}

/// A follower that has entry 1 on disk, and the stamp of its first request for a lease.
fn applicant() -> (Alone, Stamp) {
    let mut follower = replica(LEASE);
    follower.raft.enable_read_leases();
    follower.now = Time(1_000);
    follower.hear(2, 1, append((0, 0), 1, entries(1, &[1])));
    follower.written();
    assert!(follower.raft.has_signals());
    let request = follower.raft.take_signals().next().expect("a voter asks for a lease");
    (follower, request.stamp)
}

/// The signals with which a follower answers a heartbeat after this entry, which is committed.
fn after_heartbeat(follower: &mut Alone, at: Time, index: u64) -> Vec<(SignalKind, u64)> {
    follower.now = at;
    follower.hear(2, 1, append((index, 1), index, Vec::new()));
    signals(follower)
}

/// A leader that has committed entry 1 and granted replica 2 the lease of this stamp.
fn grantor() -> (Alone, u64, Stamp) {
    let mut leader = replica(LEASE);
    leader.raft.enable_read_leases();
    let (mut leader, term) = lead(leader);
    let stamp = Stamp { start: 7, at: Time(5) };
    signal(&mut leader, SignalKind::Request, 1, stamp);
    assert_eq!(signals(&mut leader), [(SignalKind::Grant, 1)]);
    (leader, term, stamp)
}

/// Puts the leader's next entry on its own disk and on that of replica 3.
fn replicate(leader: &mut Alone, input: Input) {
    leader.step(input);
    leader.written();
    leader.hear(3, leader.raft.term().0, matched(leader.raft.last_index().0));
}

/// Lets the time pass until the leader's next heartbeat, which replica 3 answers.
fn beat(leader: &mut Alone) {
    let interval = Config::new(id(1), 1).heartbeat_interval;
    leader.now = Time((leader.now.0 + 1).next_multiple_of(interval));
    leader.step(Input::Wake);
    leader.hear(3, leader.raft.term().0, matched(leader.raft.last_index().0));
}

#[test]
fn holder_renews_after_a_quarter_of_the_lease_and_confirms_only_uncommitted_entries() {
    let (mut holder, stamp) = applicant();
    holder.hear(2, 1, append((1, 1), 1, entries(2, &[1])));
    holder.written();
    assert_eq!(signals(&mut holder), [(SignalKind::Receipt, 2)]);
    assert_eq!(after_heartbeat(&mut holder, stamp.at + (LEASE / 4 - 1), 2), []);
    assert_eq!(after_heartbeat(&mut holder, stamp.at + LEASE / 4, 2), [(SignalKind::Request, 2)]);
}

#[test]
fn grant_counts_only_for_this_start_and_for_a_log_with_its_index() {
    let (mut holder, stamp) = applicant();
    signal(&mut holder, SignalKind::Grant, 1, Stamp { start: !stamp.start, ..stamp });
    signal(&mut holder, SignalKind::Grant, 2, stamp);
    assert_eq!(holder.raft.leased_index(holder.now), None);
    signal(&mut holder, SignalKind::Grant, 1, stamp);
    assert_eq!(holder.raft.leased_index(stamp.at + (LEASE - 1)), Some(Index(1)));
    assert_eq!(holder.raft.leased_index(stamp.at + LEASE), None);
    assert_eq!(holder.raft.entry(Index(1)), entries(1, &[1]).first());
}

#[test]
fn late_grant_revives_no_returned_lease() {
    let (mut holder, stamp) = applicant();
    holder.raft.set_lease_wanted(true);
    holder.raft.set_lease_wanted(false);
    holder.raft.set_lease_wanted(false);
    signal(&mut holder, SignalKind::Grant, 1, stamp);
    assert_eq!(signals(&mut holder), [(SignalKind::Return, 0); 2]);
    holder.raft.set_lease_wanted(true);
    assert_eq!(after_heartbeat(&mut holder, stamp.at, 1), []);
    assert_eq!(after_heartbeat(&mut holder, stamp.at + 1, 1), [(SignalKind::Request, 1)]);
    signal(&mut holder, SignalKind::Grant, 1, stamp);
    assert_eq!(holder.raft.leased_index(holder.now), None);
    signal(&mut holder, SignalKind::Grant, 1, Stamp { at: stamp.at + 1, ..stamp });
    assert_eq!(holder.raft.leased_index(holder.now), Some(Index(1)));
}

#[test]
fn follower_that_wants_no_lease_sends_no_signals() {
    let (mut follower, stamp) = applicant();
    follower.raft.set_lease_wanted(false);
    signals(&mut follower);
    follower.now = stamp.at + LEASE / 2;
    follower.hear(2, 1, append((1, 1), 1, entries(2, &[1])));
    assert_eq!(signals(&mut follower), []);
}

#[test]
fn follower_with_a_late_disk_returns_its_lease_for_eight_lease_times() {
    let (mut holder, stamp) = applicant();
    holder.hear(2, 1, append((1, 1), 2, entries(2, &[1])));
    assert_eq!(after_heartbeat(&mut holder, stamp.at + LEASE / 4, 2), [(SignalKind::Request, 2)]);
    let late = holder.now + 1;
    assert_eq!(after_heartbeat(&mut holder, late, 2), [(SignalKind::Return, 0)]);
    holder.written();
    for leases in 1..=8 {
        assert_eq!(after_heartbeat(&mut holder, late + leases * LEASE, 2), []);
    }
    assert_eq!(after_heartbeat(&mut holder, late + 8 * LEASE + 1, 2), [(SignalKind::Request, 2)]);
}

#[test]
fn new_configuration_ends_a_lease_at_its_holder() {
    for (lease, expected) in [(LEASE, SignalKind::Receipt), (0, SignalKind::Return)] {
        let (mut holder, stamp) = applicant();
        signal(&mut holder, SignalKind::Grant, 1, stamp);
        let mut entry = change(2, 1, &[1, 2, 3]);
        entry.payload = Payload::new(Configuration { lease, ..voters(3) }.encode());
        holder.hear(2, 1, append((1, 1), 1, vec![entry]));
        assert_eq!(holder.raft.leased_index(holder.now), None);
        assert_eq!(signals(&mut holder)[0].0, expected);
        signal(&mut holder, SignalKind::Grant, 2, stamp);
        assert_eq!(holder.raft.leased_index(holder.now), (lease > 0).then_some(Index(2)));
    }
}

#[test]
fn committed_configuration_ends_the_wait_for_earlier_leases() {
    let (mut leader, _, stamp) = grantor();
    replicate(&mut leader, Input::SetLease { id: RequestId(9), lease: LEASE / 2 });
    signal(&mut leader, SignalKind::Request, 1, stamp);
    assert_eq!(signals(&mut leader), [], "no lease is granted during the change");
    signal(&mut leader, SignalKind::Receipt, 2, stamp);
    replicate(&mut leader, propose(3));
    assert_eq!(leader.raft.commit_index(), Index(3));
}

#[test]
fn lease_that_follows_a_new_configuration_holds_back_all_later_commits() {
    let (mut leader, _, stamp) = grantor();
    replicate(&mut leader, Input::SetLease { id: RequestId(9), lease: LEASE / 2 });
    signal(&mut leader, SignalKind::Receipt, 2, stamp);
    signal(&mut leader, SignalKind::Request, 2, stamp);
    replicate(&mut leader, propose(3));
    signal(&mut leader, SignalKind::Receipt, 3, stamp);
    replicate(&mut leader, propose(4));
    assert_eq!(leader.raft.commit_index(), Index(3));
}

#[test]
fn holder_hears_of_a_commit_unless_a_later_entry_will_tell_it() {
    let (mut leader, _, stamp) = grantor();
    replicate(&mut leader, propose(2));
    replicate(&mut leader, propose(3));
    signal(&mut leader, SignalKind::Receipt, 2, stamp);
    assert_eq!(signals(&mut leader), []);
    signal(&mut leader, SignalKind::Receipt, 3, stamp);
    assert_eq!(signals(&mut leader), [(SignalKind::Commit, 3)]);
}

#[test]
fn return_ends_only_the_leases_that_were_requested_up_to_its_stamp() {
    let (mut leader, _, stamp) = grantor();
    let later = Stamp { at: stamp.at + 10, ..stamp };
    signal(&mut leader, SignalKind::Request, 1, later);
    // The network repeats the first request.
    signal(&mut leader, SignalKind::Request, 1, stamp);
    replicate(&mut leader, propose(2));
    signal(&mut leader, SignalKind::Return, 0, Stamp { at: stamp.at + 9, ..stamp });
    signal(&mut leader, SignalKind::Return, 0, Stamp { start: 8, ..later });
    assert_eq!(leader.raft.commit_index(), Index(1));
    signal(&mut leader, SignalKind::Return, 0, later);
    assert_eq!(leader.raft.commit_index(), Index(2));
}

#[test]
fn commit_waits_two_lease_times_and_two_heartbeats_for_a_silent_holder() {
    let (mut leader, ..) = grantor();
    replicate(&mut leader, propose(2));
    for _ in 0..2 * LEASE / Config::new(id(1), 1).heartbeat_interval + 2 {
        assert_eq!(leader.raft.commit_index(), Index(1));
        beat(&mut leader);
    }
    assert_eq!(leader.raft.commit_index(), Index(2));
}

#[test]
fn follower_that_lags_by_two_heartbeats_gets_no_lease() {
    let (mut leader, _, stamp) = grantor();
    replicate(&mut leader, propose(2));
    for expected in [&[(SignalKind::Grant, 1)][..], &[]] {
        beat(&mut leader);
        signal(&mut leader, SignalKind::Request, 1, stamp);
        assert_eq!(signals(&mut leader), expected);
    }
}

#[test]
fn leader_gets_its_own_lease_by_a_round_and_reads_no_uncommitted_entry() {
    let mut leader = replica(LEASE);
    leader.raft.enable_read_leases();
    let (mut leader, term) = lead(leader);
    beat(&mut leader);
    assert_eq!(leader.raft.leased_index(leader.now), None);
    leader.hear(2, term, answer(1));
    leader.step(propose(2));
    assert_eq!(leader.raft.leased_index(leader.now), Some(Index(1)));
    leader.raft.set_lease_wanted(false);
    assert_eq!(signals(&mut leader), []);
}

#[test]
fn leased_read_of_a_leader_covers_an_announced_entry() {
    let mut leader = replica(LEASE);
    leader.raft.enable_read_leases();
    let (mut leader, term) = lead(leader);
    beat(&mut leader);
    leader.hear(2, term, answer(1));
    leader.step(propose(2));
    leader.raft.commit_early_at(id(2));
    leader.written();
    assert_eq!(leader.raft.commit_index(), Index(1));
    assert_eq!(leader.raft.leased_index(leader.now), Some(Index(2)));
}

#[test]
fn new_leader_waits_for_nobody_while_leases_are_off() {
    let mut leader = replica(0);
    leader.raft.enable_read_leases();
    let term = leader.lead();
    leader.written();
    leader.hear(2, term, matched(1));
    assert!(leader.raft.has_commit_of_term());
}

#[test]
fn new_leader_commits_as_soon_as_the_last_voter_answers_in_its_term() {
    let mut leader = replica(LEASE);
    leader.raft.enable_read_leases();
    let term = leader.lead();
    leader.written();
    leader.hear(2, term, matched(1));
    assert!(!leader.raft.has_commit_of_term());
    leader.hear(3, term, matched(0));
    assert!(leader.raft.has_commit_of_term());
}

/// A leader whose entry 1 is of an earlier term, uncommitted and only on its disk. The leader has
/// announced its own entries 2 and 3 to replica 2, and has then found entry 1 damaged.
fn announcer_with_damage() -> (Alone, u64) {
    let mut leader = Alone::new(&[1], 1);
    leader.raft.load_payloads_on_demand();
    let term = leader.lead();
    leader.step(propose(2));
    leader.raft.commit_early_at(id(2));
    leader.written();
    assert_eq!(signals(&mut leader), [(SignalKind::Announce, 3)]);
    leader.step(Input::Damaged { indexes: vec![Index(1)] });
    (leader, term)
}

/// Both followers say in `term` that they lack entry 1.
fn report_missing(leader: &mut Alone, term: u64) {
    for follower in [2, 3] {
        let missing = vec![Index(1)];
        leader.hear(follower, term, Body::FetchedEntries { entries: Vec::new(), missing });
    }
}

/// An append with entry 1 may still be under way, and its receiver would commit entry 3.
#[test]
fn leader_keeps_a_damaged_entry_below_an_announced_one() {
    let (mut leader, term) = announcer_with_damage();
    report_missing(&mut leader, term);
    assert_eq!(leader.raft.last_index(), Index(3));
}

#[test]
fn leader_discards_a_damaged_entry_in_the_term_after_its_announcement() {
    let (mut leader, term) = announcer_with_damage();
    report_missing(&mut leader, term);
    leader.written();
    leader.hear(3, term + 1, Body::VoteReply { granted: true });
    assert!(leader.raft.is_leader());
    assert_eq!((leader.raft.last_index(), leader.raft.damaged()), (Index(3), 1));
    report_missing(&mut leader, term + 1);
    assert_eq!((leader.raft.last_index(), leader.raft.damaged()), (Index(0), 0));
}

/// A follower has committed early and taken a snapshot, and its acknowledgements were lost.
#[test]
fn leader_starts_its_reads_when_a_repair_snapshot_commits_an_announced_entry() {
    let (mut leader, term) = announcer_with_damage();
    leader.step(Input::Read { id: RequestId(7) });
    let meta = SnapshotMeta { index: Index(3), term: Term(term), configuration: voters(3) };
    let of_repair = Term(term | 1 << 63);
    assert!(of_repair.is_of_repair());
    leader.step(Input::SnapshotReceived { from: id(2), term: of_repair, meta: Box::new(meta) });
    assert_eq!(leader.raft.commit_index(), Index(3));
    assert_eq!(ready(&leader.hear(3, term, answer(1))), [(7, 3)]);
}

/// The followers to which a leader of this configuration announces its first entry.
fn followers_with_announcements(voters: &[u64], outgoing: &[u64]) -> Vec<u64> {
    let ids = |numbers: &[u64]| numbers.iter().copied().map(id).collect();
    let configuration =
        Configuration { voters: ids(voters), outgoing: ids(outgoing), ..Configuration::default() };
    let followers = configuration.members().split_off(1);
    let snapshot = SnapshotMeta { configuration, ..SnapshotMeta::default() };
    let recovered = Recovered { snapshot, ..Recovered::default() };
    let mut leader = Alone::recovered(Config::new(id(1), 1), recovered);
    leader.lead();
    for follower in followers {
        leader.raft.commit_early_at(follower);
    }
    leader.written();
    leader.raft.take_signals().map(|signal| signal.to.0).collect()
}

/// Replica 4 completes a quorum only of the new half, and replica 3 only of the old half.
#[test]
fn joint_leader_announces_only_to_a_follower_that_completes_both_halves() {
    assert_eq!(followers_with_announcements(&[1, 2, 4], &[1, 2, 3]), [2]);
}

#[test]
fn only_a_leader_signals_its_commit_index() {
    let mut follower = replica(0);
    follower.raft.signal_commit_to(id(2));
    assert_eq!(signals(&mut follower), []);
    let (mut leader, _) = lead(follower);
    leader.step(propose(2));
    leader.raft.signal_commit_to(id(2));
    assert_eq!(signals(&mut leader), [(SignalKind::Commit, 1)]);
}
