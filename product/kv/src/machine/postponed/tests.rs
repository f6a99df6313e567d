//! Closed epochs in a machine of its own.

use flotilla_shard::{SLOTS, Slot, slot_of};

use crate::level::Gate;
use crate::rare::{Limit, simulate};
use crate::{Answers, ArgsBuf, ChunkHead, ChunkWriter, EntryWriter, Machine, Origin, Restorer};

const ORIGIN: Origin = Origin { node: 1, incarnation: 1, nonce: 1, lane: 0 };
const LEVEL: u8 = Gate::PostponedWrites.level();
/// The commands by position, from 1.
const COMMANDS: [&str; 5] = ["SETRANGE k 300 x", "GETEX k", "GETEX k", "INCR n", "INCR n"];

fn machine() -> Machine {
    simulate(None, &[Limit::LongReplyBytes]);
    Machine::new(1, &[(Slot(0), Slot(SLOTS - 1))])
}

/// Applies a batch of the commands at these positions. Returns the positions that get a reply.
fn answered(machine: &mut Machine, level: u8, epoch: u64, positions: &[u64]) -> Vec<u64> {
    let unsettled = Some(positions.to_vec());
    let head = ChunkHead { origin: ORIGIN, epoch, acked: 0, floor: 0, unsettled };
    let mut chunk = ChunkWriter::begin(&head);
    for &seq in positions {
        let words: Vec<_> = COMMANDS[seq as usize - 1].split(' ').map(str::as_bytes).collect();
        chunk.push(seq, slot_of(words[1]).0, 0, false, ArgsBuf::from_slices(&words).as_args());
    }
    let mut entry = EntryWriter::new((level + 1).into(), 1, None);
    entry.push_chunk(&chunk.finish());
    let mut answers = Answers::default();
    let index = machine.applied_index() + 1;
    machine.apply(index, &entry.finish(), &mut answers).expect("no checkpoint is named");
    answers.iter().filter(|it| !answers.reply(it).is_empty()).map(|it| it.seq).collect()
}

fn restored(snapshot: &[u8]) -> Machine {
    let mut restorer = Restorer::new(1);
    restorer.chunk(snapshot).expect("a machine wrote the snapshot");
    restorer.finish().expect("the snapshot is complete")
}

#[test]
fn a_closed_epoch_stays_closed_in_a_snapshot() {
    let mut original = machine();
    assert_eq!(answered(&mut original, LEVEL, 1, &[1, 2, 3, 4]), [1, 2]);
    original.start_snapshot();
    let mut snapshot = Vec::new();
    while !original.walk_snapshot(4_096, &mut snapshot).complete {}
    let fixture = include_bytes!("../../../tests/fixtures/closed-epoch-of-level-4.snap");
    for mut machine in [original, restored(&snapshot), restored(fixture)] {
        assert!(answered(&mut machine, LEVEL, 1, &[5]).is_empty());
        assert_eq!(answered(&mut machine, LEVEL, 2, &[3, 4, 5]), [3, 4, 5]);
    }
}

#[test]
fn a_write_does_not_wait_for_later_replies() {
    let mut machine = machine();
    answered(&mut machine, LEVEL, 1, &[1, 3]);
    assert_eq!(answered(&mut machine, LEVEL, 2, &[2, 3]), [2, 3]);
}

#[test]
fn an_entry_of_an_earlier_level_postpones_nothing() {
    assert_eq!(answered(&mut machine(), LEVEL - 1, 1, &[1, 2, 3, 4]), [1, 2, 3, 4]);
}
