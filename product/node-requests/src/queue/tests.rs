//! Unit tests of a request queue.

use flotilla_kv::ArgsBuf;
use flotilla_kv::entry::{Chunk, Origin};

use super::*;
use crate::{CoordinatorRequest, ReplyTo};

const ORIGIN: Origin = Origin { node: 1, incarnation: 1, nonce: 7, lane: 0 };

const LEADER: Option<(u64, NodeId)> = Some((1, NodeId(2)));

const TIMEOUT: u64 = 5_000_000;

const BATCH_BYTES: usize = 1 << 20;

fn to(place: u64) -> ReplyTo {
    ReplyTo::Client { conn: ConnId(1), place }
}

fn push(
    queue: &mut RequestQueue,
    seq: u64,
    kind: RequestKind,
    joined: bool,
    args: &[&[u8]],
    reply_to: ReplyTo,
) {
    let (slot, args) = (flotilla_shard::slot_of(b"k").0, ArgsBuf::from_slices(args));
    let submission = Submission { slot, joined, args, reply_to, deadline: Time(TIMEOUT) };
    queue.push_write(seq, 0, kind, submission);
}

fn write(queue: &mut RequestQueue, seq: u64, joined: bool) {
    push(queue, seq, RequestKind::Write, joined, &[b"INCR", b"k"], to(seq));
}

/// The reply destinations of the failed requests.
fn waiting(failed: Vec<FailedRequest>) -> Vec<ReplyTo> {
    failed.into_iter().map(|failed| failed.reply_to).collect()
}

fn read(queue: &mut RequestQueue, after_seq: u64) {
    read_of_generation(queue, 0, after_seq);
}

fn read_of_generation(queue: &mut RequestQueue, generation: u32, after_seq: u64) {
    let args = ArgsBuf::from_slices(&[b"GET", b"k"]);
    let (slot, deadline) = (flotilla_shard::slot_of(b"k").0, Time(TIMEOUT));
    let (joined, reply_to) = (false, to(99));
    queue.push_read(Read {
        slot,
        generation,
        joined,
        after_seq,
        is_alone: false,
        args,
        reply_to,
        deadline,
    });
}

/// Epoch, list of pending writes, and the writes of the next batch.
fn sent(queue: &mut RequestQueue, now: u64) -> Option<(u64, Option<Vec<u64>>, Vec<u64>)> {
    let cut = queue.next_batch(ORIGIN, 0, Time(now))?;
    let chunk = Chunk::parse(&cut.bytes).expect("the queue encodes valid batches");
    let seqs = chunk.commands().map(|command| command.seq).collect();
    assert_eq!(cut.begins, chunk.head().unsettled.is_some());
    Some((cut.epoch, chunk.head().unsettled, seqs))
}

fn started() -> RequestQueue {
    let mut queue = RequestQueue::new(BATCH_BYTES);
    queue.set_target(LEADER, Time(0));
    write(&mut queue, 1, false);
    write(&mut queue, 2, false);
    assert_eq!(sent(&mut queue, 0), Some((1, Some(vec![1, 2]), vec![1, 2])));
    queue
}

fn of_transaction(request: CoordinatorRequest) -> ReplyTo {
    ReplyTo::Coordinator { number: 1, request }
}

#[test]
fn parts_of_a_transaction_complete_once_behind_writes_that_wait() {
    for answered in 3..=6 {
        let mut queue = started();
        for seq in 3..=6 {
            push(
                &mut queue,
                seq,
                RequestKind::Write,
                seq < 6,
                &[b"INCR", b"k"],
                of_transaction(CoordinatorRequest::Command(0)),
            );
        }
        write(&mut queue, 7, false);
        assert_eq!(sent(&mut queue, 0), Some((1, None, vec![3, 4, 5, 6, 7])));
        for seq in 3..=answered {
            let write = queue.complete_write(seq, Time(1)).expect("the write is pending");
            assert_eq!((write.seq, write.args.as_args().len()), (seq, 2));
        }
        queue.restart(Time(2));
        assert!(queue.complete_write(answered, Time(2)).is_none());
        let open: Vec<u64> = [1, 2].into_iter().chain(answered + 1..=7).collect();
        assert_eq!(sent(&mut queue, 2), Some((2, Some(open.clone()), open)));
    }
}

#[test]
fn a_write_that_releases_locks_does_not_wait_for_disk_space() {
    let mut queue = started();
    queue.on_disk_full(1, 1, Time(0), 10);
    push(
        &mut queue,
        3,
        RequestKind::Write,
        false,
        &[b"FLOTILLA", b"FINISH"],
        of_transaction(CoordinatorRequest::Recovery),
    );
    assert_eq!(waiting(queue.fail_unapplied(Time::NEVER)), [to(1), to(2)]);
    assert_eq!(queue.deadline(), Time(10));
    assert!(queue.next_batch(ORIGIN, 0, Time(10)).is_some_and(|chunk| chunk.is_urgent));
}

#[test]
fn a_write_that_releases_locks_overtakes_uncertain_writes_on_a_full_disk() {
    let mut queue = started();
    queue.restart(Time(0));
    queue.on_disk_full(2, 1, Time(0), 10);
    let recovery = of_transaction(CoordinatorRequest::Recovery);
    push(&mut queue, 3, RequestKind::Write, false, &[b"FLOTILLA", b"FINISH"], recovery);
    assert!(queue.fail_unapplied(Time::NEVER).is_empty());
    assert_eq!(sent(&mut queue, 10), Some((2, Some(vec![1, 2, 3]), vec![3])));
    assert_eq!(sent(&mut queue, 10), None);
    assert_eq!(queue.deadline(), Time(DISK_FULL_MICROS));
    assert!(queue.complete_write(3, Time(11)).is_some());
    assert_eq!(sent(&mut queue, DISK_FULL_MICROS), Some((2, None, vec![1, 2])));
}

/// A leader under back pressure holds batches for long.
#[test]
fn a_batch_has_no_more_memory_than_it_needs() {
    let mut queue = started();
    (0..1_000).for_each(|_| read(&mut queue, 0));
    (3..1_000).for_each(|seq| write(&mut queue, seq, false));
    for seq in 1_000..1_002 {
        let cut = queue.next_batch(ORIGIN, 0, Time(0)).expect("writes are queued");
        assert!(cut.bytes.capacity() < cut.bytes.len() + 64, "{}", cut.bytes.len());
        write(&mut queue, seq, false);
    }
}

#[test]
fn only_the_first_batch_of_an_epoch_lists_the_pending_writes() {
    let mut queue = started();
    write(&mut queue, 3, false);
    assert_eq!(sent(&mut queue, 1), Some((1, None, vec![3])));
    assert_eq!(sent(&mut queue, 1), None);
}

#[test]
fn a_new_leader_is_sent_everything_again_oldest_first() {
    let mut queue = started();
    assert!(queue.complete_write(1, Time(1)).is_some());
    write(&mut queue, 3, false);
    queue.set_target(Some((2, NodeId(3))), Time(2));
    assert_eq!(sent(&mut queue, 2), Some((2, Some(vec![2, 3]), vec![2, 3])));
}

#[test]
fn an_epoch_with_reads_only_still_lists_its_writes_later() {
    let mut queue = RequestQueue::new(BATCH_BYTES);
    queue.set_target(LEADER, Time(0));
    read(&mut queue, 0);
    queue.send_reads(Time(0), |epoch, _| assert_eq!(epoch, 1));
    write(&mut queue, 1, false);
    assert_eq!(sent(&mut queue, 0), Some((1, Some(vec![1]), vec![1])));
}

/// If such reads were sent, the leader would reject them for lack of the writes, and with them all
/// reads of this node, every few milliseconds.
#[test]
fn only_reads_behind_their_own_write_wait_for_disk_space() {
    let mut queue = started();
    queue.restart(Time(1));
    assert!(sent(&mut queue, 1).is_some());
    queue.on_disk_full(2, 1, Time(2), 0);
    assert_eq!(sent(&mut queue, 2), None);
    read(&mut queue, 2);
    let args = ArgsBuf::from_slices(&[b"GET", b"k"]);
    let (slot, generation, joined, after_seq, deadline) = (1, 0, false, 2, Time(TIMEOUT));
    let reply_to = ReplyTo::Client { conn: ConnId(2), place: 1 };
    queue.push_read(Read {
        slot,
        generation,
        joined,
        after_seq,
        is_alone: false,
        args,
        reply_to,
        deadline,
    });
    let mut gone = Vec::new();
    queue.send_reads(Time(2), |_, read| gone.push((read.id, read.after_writes)));
    assert_eq!(gone, [(2, false)]);
    let later = 2 + DISK_FULL_MICROS;
    assert_eq!(queue.deadline(), Time(later));
    assert!(sent(&mut queue, later).is_some());
    queue.send_reads(Time(later), |_, read| gone.push((read.id, read.after_writes)));
    assert_eq!(gone, [(2, false), (1, true)]);
}

/// The reply to an earlier attempt may arrive while other clients' writes still wait.
#[test]
fn a_read_that_waited_for_a_write_goes_before_later_ones() {
    let mut queue = started();
    let reply_to = ReplyTo::Client { conn: ConnId(2), place: 1 };
    push(&mut queue, 3, RequestKind::Write, false, &[b"INCR", b"k"], reply_to);
    queue.restart(Time(1));
    assert!(sent(&mut queue, 1).is_some());
    queue.on_disk_full(2, 1, Time(2), 0);
    read(&mut queue, 2);
    let mut gone = Vec::new();
    queue.send_reads(Time(2), |_, read| gone.push(read.id));
    assert!(gone.is_empty() && queue.has_unsent());
    assert!(queue.complete_write(1, Time(3)).is_some());
    assert!(queue.complete_write(2, Time(3)).is_some());
    read(&mut queue, 0);
    queue.send_reads(Time(3), |_, read| gone.push(read.id));
    assert_eq!(gone, [1, 2]);
}

#[test]
fn a_read_is_behind_the_open_writes_of_its_connection_only() {
    let mut queue = started();
    read(&mut queue, 2);
    read(&mut queue, 0);
    let mut behind = Vec::new();
    queue.send_reads(Time(0), |_, read| behind.push(read.after_writes));
    assert_eq!(behind, [true, false]);
    queue.complete_write(1, Time(1));
    queue.complete_write(2, Time(1));
    queue.restart(Time(2));
    let mut behind = Vec::new();
    queue.send_reads(Time(2), |_, read| behind.push(read.after_writes));
    assert_eq!(behind, [false, false], "every later read sees completed writes");
}

#[test]
fn what_was_provably_refused_is_not_uncertain() {
    let mut queue = started();
    queue.on_refused(1, 2, Time(1), 10);
    assert_eq!(sent(&mut queue, 5), None, "the queue backs off after a rejection");
    queue.set_target(None, Time(20));
    let expired = queue.expire(Time(TIMEOUT));
    let uncertain: Vec<bool> = expired.iter().map(|failed| failed.uncertain).collect();
    assert_eq!(uncertain, [true, false], "only the second write was rejected");
}

#[test]
fn a_broken_attempt_stays_uncertain_although_a_later_one_was_refused() {
    let mut queue = started();
    queue.restart(Time(1));
    assert_eq!(sent(&mut queue, 1), Some((2, Some(vec![1, 2]), vec![1, 2])));
    queue.on_refused(2, 0, Time(2), 10);
    let expired = queue.expire(Time(TIMEOUT));
    assert!(expired.iter().all(|failed| failed.uncertain));
}

#[test]
fn an_unanswered_attempt_stays_uncertain_although_the_next_is_never_sent() {
    let mut queue = started();
    queue.restart_after_timeout(Time(RESEND_MICROS));
    let uncertain: Vec<bool> = queue.expire(Time(TIMEOUT)).iter().map(|it| it.uncertain).collect();
    assert_eq!(uncertain, [true, true]);
}

#[test]
fn what_is_refused_for_loading_ends_unless_it_may_have_been_applied() {
    let mut queue = started();
    read(&mut queue, 0);
    queue.restart(Time(1));
    write(&mut queue, 3, false);
    assert!(sent(&mut queue, 1).is_some());
    assert!(!queue.on_refused(1, 0, Time(2), 10), "that epoch is over");
    assert!(queue.on_refused(2, 1, Time(2), 10));
    assert_eq!(waiting(queue.fail_unapplied(Time::NEVER)), [to(3)], "1 and 2 are uncertain");
    assert_eq!(waiting(queue.fail_reads(Time::NEVER)), [to(99)]);
    assert_eq!(sent(&mut queue, 12), Some((3, Some(vec![1, 2]), vec![1, 2])));
}

#[test]
fn a_refusal_of_an_older_epoch_means_nothing() {
    let mut queue = started();
    queue.restart(Time(1));
    sent(&mut queue, 1);
    queue.on_refused(1, 0, Time(2), 10);
    assert_eq!(sent(&mut queue, 2), None, "the current epoch continues");
}

#[test]
fn a_full_disk_fails_writes_unless_they_are_uncertain() {
    let mut queue = started();
    read(&mut queue, 0);
    queue.send_reads(Time(0), |_, _| ());
    queue.on_disk_full(1, 2, Time(1), 10);
    assert!(queue.is_disk_full(Time(1)));
    assert_eq!(
        waiting(queue.fail_unapplied(Time::NEVER)),
        [to(2)],
        "the first write may have been accepted"
    );
    assert_eq!(sent(&mut queue, 20), None, "no write is sent for a while");
    let mut reads = 0;
    queue.send_reads(Time(20), |epoch, _| {
        assert_eq!(epoch, 2);
        reads += 1;
    });
    assert_eq!(reads, 1, "reads continue");
    let later = 1 + DISK_FULL_MICROS;
    assert_eq!(queue.deadline(), Time(later));
    assert!(!queue.is_disk_full(Time(later)));
    assert_eq!(sent(&mut queue, later), Some((2, Some(vec![1]), vec![1])));
}

/// A full disk accepts no entries, and reads need none.
#[test]
fn a_full_disk_turns_logged_reads_into_ordinary_reads() {
    let mut queue = started();
    push(&mut queue, 3, RequestKind::LoggedRead, false, &[b"GET", b"k"], to(3));
    write(&mut queue, 4, false);
    queue.on_disk_full(1, 2, Time(1), 10);
    assert_eq!(queue.read_without_log(), [ConnId(1)]);
    assert_eq!(waiting(queue.fail_unapplied(Time::NEVER)), [to(2), to(4)]);
    let mut gone = Vec::new();
    queue.send_reads(Time(20), |_, read| gone.push(read.args.get(0).map(<[u8]>::to_vec)));
    assert!(gone.is_empty(), "the read waits for the uncertain first write");
    assert!(queue.complete_write(1, Time(21)).is_some());
    queue.send_reads(Time(21), |_, read| gone.push(read.args.get(0).map(<[u8]>::to_vec)));
    assert_eq!(gone, [Some(b"GET".to_vec())]);
}

#[test]
fn logged_read_stays_ahead_of_a_later_read_on_a_full_disk() {
    let mut queue = RequestQueue::new(BATCH_BYTES);
    queue.set_target(LEADER, Time(0));
    let mut open = OpenRequests::default();
    let mut last_seq = 0;
    for (kind, name) in
        [(RequestKind::Write, "INCR"), (RequestKind::LoggedRead, "GET"), (RequestKind::Read, "TTL")]
    {
        let args = ArgsBuf::from_slices(&[name.as_bytes(), b"k"]);
        let slot = flotilla_shard::slot_of(b"k").0;
        let submission = Submission::single(slot, args, to(1), Time(TIMEOUT));
        queue.submit(kind, submission, &mut open, &mut last_seq);
    }
    assert!(sent(&mut queue, 0).is_some());
    queue.send_reads(Time(0), |_, _| ());

    queue.on_disk_full(1, 1, Time(1), 10);
    assert_eq!(queue.read_without_log(), [ConnId(1)]);
    assert_eq!(queue.fail_unapplied(Time::NEVER).len(), 1);
    assert!(queue.nothing_in_flight());
    let mut names = Vec::new();
    queue.send_reads(Time(20), |_, read| {
        assert!(!read.is_alone, "no read may overtake the other at the leader");
        names.extend(read.args.get(0).map(<[u8]>::to_vec));
    });
    assert_eq!(names, [b"GET".to_vec(), b"TTL".to_vec()]);
}

#[test]
fn reads_before_a_write_take_their_places_in_the_log_unless_one_has_gone() {
    let (mut open, mut last_seq) = (OpenRequests::default(), 0);
    let mut queue = RequestQueue::new(BATCH_BYTES);
    queue.set_target(LEADER, Time(0));
    let other = ReplyTo::Client { conn: ConnId(2), place: 1 };
    let get = |reply_to| {
        let args = ArgsBuf::from_slices(&[b"GET", b"k"]);
        let (slot, deadline) = (flotilla_shard::slot_of(b"k").0, Time(TIMEOUT));
        Submission { slot, joined: false, args, reply_to, deadline }
    };
    queue.submit(RequestKind::Read, get(other), &mut OpenRequests::default(), &mut last_seq);
    (1..3).for_each(|place| {
        queue.submit(RequestKind::Read, get(to(place)), &mut open, &mut last_seq);
    });
    assert!(queue.move_reads_to_log(ConnId(1), &mut open, &mut last_seq));
    assert_eq!((open.reads, open.logged, open.logged_reads), (0, 2, 2));
    assert_eq!(sent(&mut queue, 0), Some((1, Some(vec![1, 2]), vec![1, 2])));
    let mut gone = 0;
    queue.send_reads(Time(0), |_, _| gone += 1);
    assert_eq!(gone, 1, "another client's read stays as it is");
    queue.submit(RequestKind::Read, get(to(3)), &mut open, &mut last_seq);
    queue.send_reads(Time(0), |_, _| gone += 1);
    queue.submit(RequestKind::Read, get(to(4)), &mut open, &mut last_seq);
    assert!(!queue.move_reads_to_log(ConnId(1), &mut open, &mut last_seq));
    assert_eq!((open.reads, open.logged), (2, 2));
}

#[test]
fn a_read_in_the_log_that_ends_is_never_uncertain() {
    let mut queue = started();
    push(&mut queue, 3, RequestKind::LoggedRead, false, &[b"GET", b"k"], to(3));
    assert!(sent(&mut queue, 1).is_some());
    let expired = queue.expire(Time(TIMEOUT));
    let outcomes: Vec<_> = expired.iter().map(|failed| (failed.uncertain, failed.kind)).collect();
    assert_eq!(
        outcomes,
        [(true, RequestKind::Write), (true, RequestKind::Write), (false, RequestKind::LoggedRead)]
    );
}

#[test]
fn another_leader_may_have_disk_space() {
    let mut queue = started();
    queue.on_disk_full(1, 1, Time(1), 10);
    assert_eq!(queue.deadline(), Time(1 + DISK_FULL_MICROS));
    queue.set_target(Some((2, NodeId(3))), Time(2));
    assert_eq!(sent(&mut queue, 2), Some((2, Some(vec![1, 2]), vec![1, 2])));
}

#[test]
fn postponing_a_resend_never_makes_it_earlier() {
    let mut queue = started();
    queue.postpone_resend(Time(TIMEOUT));
    queue.postpone_resend(Time(1));
    assert!(!queue.is_resend_due(Time(TIMEOUT + RESEND_MICROS - 1)));
    assert!(queue.is_resend_due(Time(TIMEOUT + RESEND_MICROS)));
}

#[test]
fn silence_starts_over() {
    let mut queue = started();
    assert!(!queue.is_resend_due(Time(RESEND_MICROS - 1)));
    assert_eq!(sent(&mut queue, RESEND_MICROS - 1), None);
    assert!(queue.is_resend_due(Time(RESEND_MICROS)));
    queue.postpone_resend(Time(RESEND_MICROS));
    assert!(!queue.is_resend_due(Time(RESEND_MICROS)), "a reply is in transit");
    queue.restart(Time(RESEND_MICROS));
    assert_eq!(sent(&mut queue, RESEND_MICROS).map(|(epoch, ..)| epoch), Some(2));
}

#[test]
fn long_write_is_resent_later() {
    let mut queue = started();
    push(&mut queue, 9, RequestKind::Write, false, &[b"SET", b"k", &vec![0; 8 << 20]], to(9));
    assert!(!queue.is_resend_due(Time(RESEND_MICROS * 3 / 2)));
    assert!(queue.is_resend_due(Time(2 * RESEND_MICROS)));
}

/// Without back-off, tens of megabytes that take seconds to arrive would be resent every second,
/// behind the earlier copies.
#[test]
fn who_is_silent_again_is_given_more_time() {
    let mut queue = started();
    let mut now = 0;
    for resend_micros in [1, 2, 4, 4].map(|times| times * RESEND_MICROS) {
        assert!(!queue.is_resend_due(Time(now + resend_micros - 1)));
        now += resend_micros;
        assert!(queue.is_resend_due(Time(now)));
        queue.restart_after_timeout(Time(now));
        assert!(sent(&mut queue, now).is_some());
    }
    assert!(queue.complete_write(1, Time(now)).is_some());
    assert!(queue.is_resend_due(Time(now + RESEND_MICROS)), "a reply resets the back-off");
}

/// If the link breaks between two reply packets, an MGET must not combine parts from before and
/// after another client's MSET.
#[test]
fn a_restart_asks_for_all_parts_of_a_command_again() {
    let mut queue = RequestQueue::new(BATCH_BYTES);
    queue.set_target(LEADER, Time(0));
    (0..3).for_each(|_| read(&mut queue, 0));
    let join = |queue: &mut RequestQueue, id| {
        let read = queue.reads.remove(id).expect("the read is pending");
        queue.reads.insert(id, Read { joined: true, ..read });
    };
    (1..3).for_each(|id| join(&mut queue, id));
    let send = |queue: &mut RequestQueue| {
        let mut asked = Vec::new();
        queue.send_reads(Time(0), |_, read| asked.push(read.id));
        asked
    };
    let answer = |queue: &mut RequestQueue, id, epoch, reply: &[u8]| {
        let read = queue.complete_read(id, epoch, Time(1)).expect("the read is pending");
        queue.keep(id, read, reply);
    };
    assert_eq!(send(&mut queue), [1, 2, 3]);
    answer(&mut queue, 1, 1, b"old");
    queue.restart(Time(2));
    assert_eq!(send(&mut queue), [1, 2, 3]);
    answer(&mut queue, 1, 2, b"new");
    answer(&mut queue, 2, 2, b"new too");
    assert!(queue.complete_read(3, 2, Time(3)).is_some());
    assert_eq!(queue.take_buffered(3), [(to(99), b"new too".to_vec()), (to(99), b"new".to_vec())]);
    assert_eq!((queue.bytes, queue.buffered.len(), queue.reads.len()), (0, 0, 0));
}

#[test]
fn parts_of_one_command_are_never_separated() {
    let mut queue = RequestQueue::new(BATCH_BYTES);
    queue.set_target(LEADER, Time(0));
    let long = vec![b'x'; BATCH_BYTES];
    for seq in 1..=3 {
        push(&mut queue, seq, RequestKind::Write, seq < 3, &[b"SET", b"k", &long], to(seq));
    }
    write(&mut queue, 4, false);
    assert_eq!(sent(&mut queue, 0), Some((1, Some(vec![1, 2, 3, 4]), vec![1, 2, 3])));
    assert_eq!(sent(&mut queue, 0), Some((1, None, vec![4])));
}

#[test]
fn postponed_read_of_a_lock_holder_passes_a_round_that_may_await_its_locks() {
    let mut queue = RequestQueue::new(BATCH_BYTES);
    for request in [CoordinatorRequest::Read(0), CoordinatorRequest::LockedRead] {
        let (id, owner) = (queue.next_read, of_transaction(request));
        let args = ArgsBuf::from_slices(&[b"DBSIZE"]);
        let read = Submission::single(WHOLE_SHARD, args, owner, Time(TIMEOUT));
        queue.submit(RequestKind::Read, read, &mut OpenRequests::default(), &mut 0);
        queue.postpone(id, owner);
        queue.resume_reads([1, 1], Time(TIMEOUT), |_| Some(true));
    }
    assert_eq!(queue.reads.len(), 2);
}

#[test]
fn later_reads_of_a_client_wait_behind_its_postponed_read() {
    let mut queue = RequestQueue::new(BATCH_BYTES);
    let earlier = queue.next_read;
    for _ in 0..3 {
        read(&mut queue, 0);
    }
    queue.postpone(earlier + 1, to(99));
    assert_eq!(queue.reads.ids().collect::<Vec<_>>(), [earlier]);
}
