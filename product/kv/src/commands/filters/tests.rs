//! The rules for the values of modules' types that a golden script can't show, on filters: pieces,
//! snapshots, levels and copies.

use flotilla_module::PIECE_BYTES;
use flotilla_shard::slot_of;

use crate::Machine;
use crate::commands::string::tests::{machine_at, restored, run, run_within, words_of};
use crate::execute::event_loop::limit_entry;
use crate::execute::is_paused;
use crate::level::Gate;
use crate::values::encode::STRING_BYTES_PER_COMMAND;

const LEVEL: u8 = Gate::ModuleTypes.level();

fn digest(machine: &Machine) -> u64 {
    machine.state.keyspace.digest()
}

#[test]
fn addition_during_a_snapshot_copies_only_its_pieces() {
    for (create, add, most) in
        [("BF.RESERVE k 0.01 900000", "BF.ADD k a", 8), ("CF.RESERVE k 900000", "CF.ADD k a", 1)]
    {
        let machine = &mut machine_at(LEVEL);
        run(machine, create);
        run(machine, &format!("{add}0"));
        let old_digest = digest(machine);
        machine.start_snapshot();
        assert_eq!(run(machine, add), "#t");
        assert!((1..=most).contains(&(machine.copied_bytes() as usize / PIECE_BYTES)), "{add}");
        assert_ne!(digest(machine), old_digest);

        let mut snapshot = Vec::new();
        while !machine.walk_snapshot(5_000, &mut snapshot).complete {}
        let copy = &mut restored(&snapshot);
        assert_eq!(digest(copy), old_digest);
        run(copy, add);
        assert_eq!((digest(copy), copy.bytes()), (digest(machine), machine.bytes()));
    }
}

#[test]
fn restore_takes_a_filter_from_level_6() {
    let machine = &mut machine_at(LEVEL);
    run(machine, "BF.ADD k a");
    let reply = run_within(machine, &words_of("DUMP k"), usize::MAX).expect("there is no limit");
    let Ok(Some((flotilla_resp::Value::Bulk(payload), _))) = flotilla_resp::parse_value(&reply)
    else {
        panic!("the key exists")
    };
    for (level, is_taken) in [(LEVEL - 1, false), (LEVEL, true)] {
        let copy = &mut machine_at(level);
        run_within(copy, &[b"RESTORE", b"k", b"0", &payload], usize::MAX);
        assert_eq!(digest(copy) == digest(machine), is_taken);
    }
}

#[test]
fn large_filter_is_copied_by_commands_of_bounded_size() {
    let machine = &mut machine_at(LEVEL);
    run(machine, "BF.RESERVE k 0.01 3100000");
    run(machine, "BF.MADD k a b c");
    let entry = machine.state.keyspace.find(slot_of(b"k").into(), b"k", 1).expect("the key exists");
    assert!(entry.value.bytes() > STRING_BYTES_PER_COMMAND as u64);
    let copy = &mut machine_at(LEVEL);
    entry.value.adding_commands(b"k", &mut |words| {
        assert!(words.iter().all(|word| word.len() <= STRING_BYTES_PER_COMMAND));
        run_within(copy, words, usize::MAX);
    });
    assert_eq!(digest(copy), digest(machine));
}

#[test]
fn only_growth_and_compaction_pause_an_entry_and_leave_no_trace() {
    let machine = &mut machine_at(LEVEL);
    run(machine, "BF.RESERVE k 0.01 2 EXPANSION 900000");
    run(machine, "CF.RESERVE {k}c 32 EXPANSION 32768");
    run(machine, "CF.RESERVE {k}d 30000");
    run(machine, "CF.INSERT {k}d ITEMS a a a a a");
    let cases = [
        ("BF.MADD k a b", false),
        ("BF.MADD k a b", false),
        ("BF.ADD k c", true),
        ("BF.RESERVE {k}new 0.01 900000", true),
        ("CF.INSERT {k}c ITEMS a a", false),
        ("CF.INSERT {k}c ITEMS b a a a", true),
        ("CF.DEL {k}d b", false),
        ("CF.DEL {k}d a", true),
        ("CF.COMPACT {k}d", true),
    ];
    for (line, is_heavy) in cases {
        let old_digest = digest(machine);
        let pauses = limit_entry(1_000, || {
            run_within(machine, &words_of(line), usize::MAX);
            is_paused()
        });
        assert_eq!(pauses, is_heavy, "{line}");
        assert!(!pauses || digest(machine) == old_digest, "{line}");
    }
}
