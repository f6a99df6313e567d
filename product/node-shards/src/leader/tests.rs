//! Tests of the leader's request state.

use flotilla_kv::entry::{ChunkHead, ChunkWriter, WHOLE_SHARD};
use flotilla_kv::{Answers, ArgsBuf, EntryWriter, TABLE_VERSION};
use flotilla_node_io::transport::codec::{BlockedId, ConfirmingTerm};
use flotilla_raft::ReplicaId;
use flotilla_shard::{Slot, slot_of};

use super::reads::SERVED_BYTES;
use super::reservations::{Claim, ReadWait, Reservations};
use super::*;
use crate::read_index::{self, ReadIndex};

const SHARD: ShardId = ShardId(1);

const ORIGIN: Origin = Origin { node: 1, incarnation: 1, nonce: 1, lane: 0 };

/// A batch of one write.
fn batch(begins: bool) -> EncodedBatch {
    let head = ChunkHead { origin: ORIGIN, epoch: 1, acked: 0, floor: 0, unsettled: None };
    let mut writer = ChunkWriter::begin(&head);
    writer.push(1, slot_of(b"k").0, 0, false, ArgsBuf::from_slices(&[b"INCR", b"k"]).as_args());
    EncodedBatch {
        epoch: 1,
        begins,
        first_seq: 1,
        commands: 1,
        is_urgent: false,
        bytes: writer.finish(),
    }
}

fn read(id: u64) -> LeaderRead {
    let (origin, args) = (ORIGIN, ["GET", "k"]);
    let args = ArgsBuf::from_slices(&args.map(str::as_bytes));
    let slot = slot_of(b"k").0;
    let (after_writes, joined) = (false, false);
    let (generation, before, behind) = (0, 0, None);
    let (epoch, confirming_term) = (1, None);
    LeaderRead {
        origin,
        epoch,
        id,
        slot,
        generation,
        after_writes,
        is_alone: false,
        joined,
        sender: 0,
        args,
        before,
        behind,
        confirming_term,
    }
}

/// The ids of the reads answered since the last call.
fn served(replies: &mut Replies) -> Vec<u64> {
    let id = |answer| match answer {
        ShardAnswer::Read { id, .. } => id,
        other => panic!("{other:?}"),
    };
    replies.items.drain(..).map(|(.., answer)| id(answer)).collect()
}

#[test]
fn a_refusal_does_not_deny_a_pop_that_has_overtaken_the_refused_batch() {
    let mut machine = Machine::new(1, &[(Slot(0), Slot(16_383))]);
    let mut lead = LeaderState::new(Term(1), usize::MAX);
    let mut replies = Replies::default();
    let client = |number| (BlockedId { at_ms: 0, number }, NodeId(ORIGIN.node));
    let blocking = ArgsBuf::from_slices(&[b"BLPOP", b"k", b"0"]);
    lead.wakeups.register(&mut machine, client(2), (blocking, true));
    let claim = Claim { keys: Vec::new(), is_cross_shard: false };
    lead.wakeups.reservations.add(client(1), claim, false);
    lead.wakeups.reservations.announce(client(1), 3);
    for (first_seq, lines) in [(1, &["RPUSH k x", "LPOP k"][..]), (3, &["BLPOP k 0"])] {
        let head = ChunkHead { origin: ORIGIN, epoch: 1, acked: 0, floor: 0, unsettled: None };
        let mut writer = ChunkWriter::begin(&head);
        for (line, seq) in lines.iter().zip(first_seq..) {
            let words: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
            writer.push(seq, slot_of(b"k").0, 0, false, ArgsBuf::from_slices(&words).as_args());
        }
        let commands = lines.len();
        let bytes = writer.finish();
        let batch = EncodedBatch { first_seq, commands, bytes, ..batch(first_seq == 1) };
        lead.stage_batch(SHARD, ORIGIN, batch, &mut replies);
    }
    let (id, entry) = lead.entry(None, &machine, 0, None, None);
    let entry = flotilla_kv::entry::EntryView::parse(entry.bytes()).expect("a valid entry");
    let logged: Vec<u64> = entry.chunks().flat_map(|it| it.commands()).map(|it| it.seq).collect();
    assert_eq!(logged, [1, 3]);
    lead.on_proposed(id, Index(1), Time(0));
    assert!(!lead.has_staged(), "the `LPOP` waits");
    lead.give_up(SHARD, &mut replies);
    assert!(matches!(replies.items[..], [(.., ShardAnswer::Refused { from_seq: 4, .. })]));
}

#[test]
fn a_batch_waits_for_a_busy_core_and_is_not_sent_again() {
    let machine = Machine::new(1, &[(Slot(0), Slot(16_383))]);
    let mut lead = LeaderState::new(Term(1), usize::MAX);
    let mut replies = Replies::default();
    lead.stage_batch(SHARD, ORIGIN, batch(true), &mut replies);
    let (_, entry) = lead.entry(None, &machine, 0, None, None);
    lead.on_busy();
    assert!(replies.items.is_empty(), "its origin would send everything again");
    assert!(!lead.has_staged(), "the core is still busy");
    lead.unblock();
    assert!(lead.has_staged());
    assert_eq!(lead.entry(None, &machine, 0, None, None).1, entry);
}

#[test]
fn long_batch_becomes_an_entry_in_its_own_buffer_and_survives_a_refusal() {
    let machine = Machine::new(1, &[(Slot(0), Slot(16_383))]);
    let mut long = batch(true);
    long.bytes.reserve(flotilla_kv::entry::LONE_BATCH_AT);
    let block = long.bytes.as_ptr();
    let mut lead = LeaderState::new(Term(1), long.bytes.len());
    lead.stage_batch(SHARD, ORIGIN, long, &mut Replies::default());
    let (_, refused) = lead.entry(None, &machine, 0, None, None);
    assert_eq!(refused.bytes().as_ptr(), block);
    assert_eq!(lead.entry(None, &machine, 0, None, None).1, refused);
}

/// Meta's leader proposes cluster maps between the entries of its clients.
#[test]
fn another_proposal_removes_no_batch() {
    let machine = Machine::new(1, &[(Slot(0), Slot(16_383))]);
    let mut lead = LeaderState::new(Term(1), usize::MAX);
    lead.stage_batch(SHARD, ORIGIN, batch(true), &mut Replies::default());
    let (id, _) = lead.entry(None, &machine, 0, None, None);
    lead.on_proposed(id, Index(1), Time(0));
    let map = lead.next_id();
    lead.on_proposed(map, Index(2), Time(0));

    lead.stage_batch(SHARD, ORIGIN, batch(false), &mut Replies::default());
    let _refused_as_busy = lead.entry(None, &machine, 0, None, None);
    let map = lead.next_id();
    lead.on_proposed(map, Index(3), Time(0));
    assert_eq!(lead.staged.iter().map(|it| it.commands).sum::<usize>(), 1);
}

/// The first of two pipelined reads waits for an earlier write. The second was sent after that
/// write's reply, and must not be served at an earlier index than the first.
#[test]
fn a_later_read_waits_with_an_earlier_one() {
    let machine = Machine::new(1, &[(Slot(0), Slot(16_383))]);
    let mut lead = LeaderState::new(Term(1), usize::MAX);
    let mut replies = Replies::default();
    for (id, index) in [(1, Index(7)), (2, Index(6))] {
        lead.queue_read(SHARD, read(id), &mut replies);
        let round = lead.begin_round(Index(0));
        lead.on_read_ready(round, index);
    }
    assert!(!lead.has_servable(Index(6)));
    lead.serve(SHARD, Index(6), &machine, (None, usize::MAX), &mut replies);
    assert!(replies.items.is_empty(), "the second must not overtake the first");
    assert!(lead.has_servable(Index(7)));
    lead.serve(SHARD, Index(7), &machine, (None, usize::MAX), &mut replies);
    assert_eq!(served(&mut replies), [1, 2]);
}

/// The first read waits for a quorum round and the third needs none. The third's confirming
/// term was sent after the first read arrived, so it covers both.
#[test]
fn a_read_that_is_confirmed_confirms_those_before_it() {
    let machine = Machine::new(1, &[(Slot(0), Slot(16_383))]);
    let mut lead = LeaderState::new(Term(1), usize::MAX);
    let mut replies = Replies::default();
    let another = Origin { node: 2, ..ORIGIN };
    lead.queue_read(SHARD, read(1), &mut replies);
    lead.queue_read(SHARD, LeaderRead { origin: another, ..read(2) }, &mut replies);
    let round = lead.begin_round(Index(0));
    let confirming_term = Some(ConfirmingTerm { replica: ReplicaId(7), term: Term(1) });
    lead.queue_read(SHARD, LeaderRead { confirming_term, ..read(3) }, &mut replies);
    lead.queue_read(SHARD, LeaderRead { origin: another, ..read(4) }, &mut replies);
    lead.confirm_by_terms(Index(9), |_| Some(Index(5)));
    assert!(lead.has_reads_to_confirm() && !lead.has_servable(Index(4)));
    lead.serve(SHARD, Index(5), &machine, (None, usize::MAX), &mut replies);
    assert_eq!(served(&mut replies), [1, 3], "another node's read is not confirmed");
    let next = lead.begin_round(Index(9));
    lead.on_read_ready(round, Index(5));
    lead.on_read_ready(next, Index(5));
    lead.serve(SHARD, Index(5), &machine, (None, usize::MAX), &mut replies);
    assert_eq!(served(&mut replies), [2, 4]);
}

/// Two of five are no quorum, and nodes without a replica send no confirming term.
#[test]
fn reads_that_no_term_confirms_share_a_quorum_round() {
    let mut lead = LeaderState::new(Term(1), usize::MAX);
    let mut replies = Replies::default();
    let with = |node, id| {
        let confirming_term = Some(ConfirmingTerm { replica: ReplicaId(node), term: Term(1) });
        LeaderRead { origin: Origin { node: node as u32, ..ORIGIN }, confirming_term, ..read(id) }
    };
    for read in [read(1), with(2, 2), with(2, 3), with(3, 4), with(2, 5), read(6), with(4, 7)] {
        lead.queue_read(SHARD, read, &mut replies);
    }
    lead.confirm_by_terms(Index(9), |confirming_term| {
        (confirming_term.replica == ReplicaId(3)).then_some(Index(5))
    });
    assert_eq!(
        lead.reads.unconfirmed().map(|read| read.id).collect::<Vec<_>>(),
        [1, 2, 3, 5, 6, 7]
    );
    let _ = lead.begin_round(Index(9));
    assert!(!lead.has_reads_to_confirm());
}

/// A shard must answer reads even when writes arrive faster than its disk takes them.
#[test]
fn reads_wait_for_no_writes_but_their_own() {
    let machine = Machine::new(1, &[(Slot(0), Slot(16_383))]);
    let mut lead = LeaderState::new(Term(1), 1);
    let mut replies = Replies::default();
    let write = |lead: &mut LeaderState, begins| {
        lead.stage_batch(SHARD, ORIGIN, batch(begins), &mut Replies::default());
    };
    write(&mut lead, true);
    lead.queue_read(SHARD, read(1), &mut replies);
    lead.queue_read(SHARD, LeaderRead { after_writes: true, ..read(2) }, &mut replies);
    assert!(lead.has_reads_to_confirm());
    let round = lead.begin_round(Index(7));
    lead.on_read_ready(round, Index(0));
    lead.serve(SHARD, Index(0), &machine, (None, usize::MAX), &mut replies);
    assert_eq!(served(&mut replies), [1]);
    assert!(!lead.has_reads_to_confirm(), "its write is not in the log");
    write(&mut lead, false);
    let (id, _) = lead.entry(None, &machine, 0, None, None);
    lead.on_proposed(id, Index(8), Time(0));
    assert!(lead.has_staged() && lead.has_reads_to_confirm(), "the other write came later");
    let round = lead.begin_round(Index(8));
    lead.on_read_ready(round, Index(0));
    assert!(!lead.has_servable(Index(7)) && lead.has_servable(Index(8)));
}

/// The table's clock stands still in an idle shard, so a follower would show expired keys.
#[test]
fn read_index_carries_the_present_clock() {
    let machine = Machine::new(1, &[(Slot(0), Slot(16_383))]);
    let mut lead = LeaderState::new(Term(1), usize::MAX);
    let mut replies = Replies::default();
    let request = LeaderRead { slot: WHOLE_SHARD, args: read_index::request(Index(0)), ..read(1) };
    lead.queue_read(SHARD, request, &mut replies);
    let round = lead.begin_round(Index(0));
    lead.on_read_ready(round, Index(0));
    lead.serve(SHARD, Index(0), &machine, (Some(5_000), usize::MAX), &mut replies);
    let granted = ReadIndex::decode(&replies.bytes).expect("the leader grants the request");
    assert_eq!(granted.clock_ms, 5_000);
}

#[test]
fn reservation_delays_only_the_reads_of_its_keys() {
    let machine = Machine::new(1, &[(Slot(0), Slot(16_383))]);
    for (reserved, is_delayed) in [("k", true), ("other", false)] {
        let key = machine.awaited_key(0, reserved.as_bytes()).expect("the shard has all slots");
        let client = (BlockedId { at_ms: 1, number: 1 }, NodeId(1));
        let mut reservations = Reservations::default();
        reservations.add(client, Claim { keys: vec![key], is_cross_shard: false }, false);
        let wait = &mut ReadWait::default();
        assert_eq!(reservations.delays(&machine, &[read(1)], wait), is_delayed, "{reserved}");
    }
}

/// One turn must not serve thousands of `KEYS` just because their replies are empty.
#[test]
fn a_turn_looks_at_all_keys_once() {
    let machine = Machine::new(1, &[(Slot(0), Slot(16_383))]);
    let mut lead = LeaderState::new(Term(1), usize::MAX);
    let mut replies = Replies::default();
    let words: [&[u8]; 2] = [b"KEYS", b"nosuch"];
    let args = ArgsBuf::from_slices(&words);
    for id in 1..=3 {
        let whole = LeaderRead { slot: WHOLE_SHARD, args: args.clone(), ..read(id) };
        lead.queue_read(SHARD, whole, &mut replies);
    }
    let round = lead.begin_round(Index(0));
    lead.on_read_ready(round, Index(0));
    for id in 1..=3 {
        lead.serve(SHARD, Index(0), &machine, (None, usize::MAX), &mut replies);
        assert_eq!(served(&mut replies), [id]);
        replies.clear();
    }
}

/// An MGET over several slots must not see a write between two of its parts.
#[test]
fn parts_of_a_command_are_served_at_one_moment() {
    let machine = Machine::new(1, &[(Slot(0), Slot(16_383))]);
    let mut lead = LeaderState::new(Term(1), usize::MAX);
    let mut replies = Replies::default();
    for (id, joined) in [(1, true), (2, true), (3, false), (4, false)] {
        lead.queue_read(SHARD, LeaderRead { joined, ..read(id) }, &mut replies);
    }
    let round = lead.begin_round(Index(0));
    lead.on_read_ready(round, Index(0));
    replies.bytes = vec![b'x'; SERVED_BYTES - 1];
    lead.serve(SHARD, Index(0), &machine, (None, usize::MAX), &mut replies);
    replies.bytes.clear();
    assert!(served(&mut replies).is_empty() && lead.is_heavy_turn_due(Index(0), Index(0), Time(0)));
    lead.reads.begin_heavy_turn(Index(0), Time(0));
    lead.serve(SHARD, Index(0), &machine, (None, usize::MAX), &mut replies);
    // No entry is applied while a job has the table.
    let mut rest = lead.reads.heavy_reads().cloned().expect("a job serves a run beyond the budget");
    rest.execute(&machine);
    lead.answer_heavy_reads(SHARD, rest, &mut replies);
    assert_eq!(served(&mut replies), [1, 2, 3]);
}

/// A leader whose table another node writes, and one connection that reads.
struct Reader {
    machine: Machine,
    lead: LeaderState,
    seq: u64,
}

impl Reader {
    /// Confirms a `GET` of each key, joined to the next if the flag says so. The key `a` is locked,
    /// and a read of the key `x` needs a clock entry.
    fn new(keys: &[(&str, bool)]) -> Self {
        let machine = Machine::new(1, &[(Slot(0), Slot(16_383))]);
        let mut reader = Self { machine, lead: LeaderState::new(Term(1), usize::MAX), seq: 0 };
        reader.apply(&["SET x 1 PX 5"]);
        reader.apply(&["FLOTILLA HOLD 2 1 1 9 WAIT 0", "SET a 1"]);
        for (id, &(key, joined)) in (1..).zip(keys) {
            let args = ArgsBuf::from_slices(&[b"GET", key.as_bytes()]);
            let read = LeaderRead { slot: slot_of(key.as_bytes()).0, joined, args, ..read(id) };
            reader.lead.queue_read(SHARD, read, &mut Replies::default());
        }
        let round = reader.lead.begin_round(Index(0));
        reader.lead.on_read_ready(round, Index(0));
        reader
    }

    /// Applies joined commands in one entry.
    fn apply(&mut self, lines: &[&str]) {
        let (origin, unsettled) = (Origin { node: 2, ..ORIGIN }, (self.seq == 0).then(Vec::new));
        let head = ChunkHead { origin, epoch: 1, acked: 0, floor: 0, unsettled };
        let mut chunk = ChunkWriter::begin(&head);
        for (at, line) in lines.iter().enumerate() {
            let words: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
            let slot = if words[0] == b"SET" { slot_of(words[1]).0 } else { WHOLE_SHARD };
            self.seq += 1;
            let args = ArgsBuf::from_slices(&words);
            chunk.push(self.seq, slot, 0, at + 1 < lines.len(), args.as_args());
        }
        let mut entry = EntryWriter::new(TABLE_VERSION, 1_000, None);
        entry.push_chunk(&chunk.finish());
        let index = self.machine.applied_index() + 1;
        let applied = self.machine.apply(index, &entry.finish(), &mut Answers::default());
        applied.expect("the entry names no checkpoint");
    }

    fn serve(&mut self) -> Vec<u64> {
        let (applied, mut replies) = (Index(self.machine.applied_index()), Replies::default());
        self.lead.serve(SHARD, applied, &self.machine, (Some(2_000), usize::MAX), &mut replies);
        served(&mut replies)
    }
}

#[test]
fn an_unlocked_read_stays_behind_an_earlier_read_that_waits_for_a_clock_entry() {
    let mut reader = Reader::new(&[("x", false), ("a", false)]);
    assert!(reader.serve().is_empty());
    reader.apply(&["FLOTILLA FINISH 2 1 1 COMMIT"]);
    assert!(reader.serve().is_empty());
    reader.lead.on_clock_entry(Index(0));
    assert_eq!(reader.serve(), [1, 2]);
}

#[test]
fn an_unlocked_read_stays_behind_an_earlier_read_that_meets_a_second_lock() {
    let mut reader = Reader::new(&[("a", true), ("b", false), ("x", false), ("c", false)]);
    reader.apply(&["FLOTILLA HOLD 2 1 2 9 WAIT 0", "SET c 1"]);
    assert!(reader.serve().is_empty());
    reader.apply(&["FLOTILLA FINISH 2 1 1 COMMIT"]);
    assert!(reader.serve().is_empty());
    reader.apply(&["FLOTILLA HOLD 2 1 3 9 WAIT 0", "SET a 2"]);
    reader.apply(&["SET b 1"]);
    reader.lead.on_clock_entry(Index(0));
    assert!(reader.serve().is_empty(), "the joined reads may miss the third transaction");
    reader.apply(&["FLOTILLA FINISH 2 1 2 COMMIT"]);
    assert!(reader.serve().is_empty(), "the last read is unlocked, and is still the last");
    reader.apply(&["FLOTILLA FINISH 2 1 3 COMMIT"]);
    assert!(reader.serve().is_empty());
    reader.lead.on_clock_entry(Index(0));
    assert_eq!(reader.serve(), [1, 2, 3, 4]);
}

#[test]
fn a_read_does_not_miss_a_transaction_after_an_earlier_read_saw_a_later_write() {
    let mut reader = Reader::new(&[("a", false), ("b", false)]);
    assert!(reader.serve().is_empty());
    reader.apply(&["FLOTILLA HOLD 2 1 2 9 WAIT 0", "SET b 1"]);
    reader.apply(&["SET a 2"]);
    reader.apply(&["FLOTILLA FINISH 2 1 1 COMMIT"]);
    assert_eq!(reader.serve(), [1]);
    reader.apply(&["FLOTILLA FINISH 2 1 2 COMMIT"]);
    assert_eq!(reader.serve(), [2]);
}

/// A `KEYS *` of the transaction 2, 1, 1.
fn locked_listing() -> LeaderRead {
    let keys = ArgsBuf::from_slices(&[b"KEYS", b"*"]);
    let words = "FLOTILLA read_locked 2 1 1 0 2".split(' ').map(str::as_bytes);
    let words: Vec<&[u8]> = words.chain([keys.as_args().bytes()]).collect();
    LeaderRead { slot: WHOLE_SHARD, args: ArgsBuf::from_slices(&words), ..read(1) }
}

/// All turns may belong to reads that wait for the lock, also in other shards.
#[test]
fn heavy_read_under_its_lock_on_the_shard_needs_no_turn() {
    let machine = Machine::new(1, &[(Slot(0), Slot(16_383))]);
    let mut reader = Reader { machine, lead: LeaderState::new(Term(1), usize::MAX), seq: 0 };
    reader.apply(&["SET a 1", "SET b 1"]);
    reader.apply(&["FLOTILLA HOLD 2 1 1 9 WAIT 0", "DBSIZE"]);
    let (lead, replies) = (&mut reader.lead, &mut Replies::default());
    lead.queue_read(SHARD, locked_listing(), replies);
    let round = lead.begin_round(Index(0));
    lead.on_read_ready(round, Index(0));
    lead.serve(SHARD, Index(2), &reader.machine, (None, 1), replies);
    assert!(lead.reads.heavy_reads().is_some() && !lead.reads.has_waiting_heavy_reads());
}

#[test]
fn heavy_read_keeps_its_turn_when_it_overtakes_a_woken_client() {
    let machine = Machine::new(1, &[(Slot(0), Slot(16_383))]);
    let mut lead = LeaderState::new(Term(1), usize::MAX);
    let client = (BlockedId { at_ms: 1, number: 1 }, NodeId(1));
    lead.wakeups.reservations.add(client, Claim { keys: Vec::new(), is_cross_shard: true }, true);
    let mut group = super::read_queue::ReadGroup::resumed(vec![locked_listing()]);
    lead.reads.set_aside(&mut group, 0, &machine, 0);
    lead.reads.begin_heavy_turn(Index(0), Time(0));
    lead.serve(SHARD, Index(0), &machine, (None, 1), &mut Replies::default());
    assert!(lead.reads.heavy_reads().is_some());
}
