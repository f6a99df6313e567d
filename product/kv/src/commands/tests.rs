//! The rules for sketches and suggestions that a golden script can't show: copies, damaged payloads
//! and the limit of the event loop.

use flotilla_rdb::append_footer;
use flotilla_shard::slot_of;

use crate::Machine;
use crate::commands::string::tests::{machine_at, restored, run, run_within, words_of};
use crate::execute::event_loop::limit_entry;
use crate::execute::is_paused;
use crate::level::Gate;
use crate::values::module::module_of;

const LEVEL: u8 = Gate::ModuleTypes.level();

/// For each type: its creation, a write in which `#` is a number, and a command that reads all.
const TYPES: [[&str; 3]; 4] = [
    ["CMS.INITBYDIM k 3 2", "CMS.INCRBY k # #", "CMS.MERGE k 1 k"],
    ["TOPK.RESERVE k 3 2 2 0.9", "TOPK.INCRBY k # 3", "TOPK.LIST k"],
    ["TDIGEST.CREATE k COMPRESSION 1", "TDIGEST.ADD k #", "TDIGEST.QUANTILE k 0.3 0.8"],
    ["FT.SUGADD k é 1", "FT.SUGADD k a# 2 INCR PAYLOAD p", "FT.SUGGET k b1 FUZZY"],
];

fn write(machine: &mut Machine, line: &str, step: usize) -> String {
    run(machine, &line.replace('#', &(step * step % 61).to_string()))
}

/// The `RESTORE` that copies the value.
fn restore_command(machine: &Machine) -> Vec<Vec<u8>> {
    let entry = machine.state.keyspace.find(slot_of(b"k").into(), b"k", 1).expect("the key exists");
    let mut command = Vec::new();
    entry.value.adding_commands(b"k", &mut |words| {
        command.extend(words.iter().map(|word| word.to_vec()));
    });
    command
}

fn machine_after(command: &[Vec<u8>]) -> Machine {
    let mut machine = machine_at(LEVEL);
    run_within(&mut machine, &command.iter().map(Vec::as_slice).collect::<Vec<_>>(), usize::MAX);
    machine
}

fn contents(machine: &Machine) -> Option<u64> {
    let entry = machine.state.keyspace.find(slot_of(b"k").into(), b"k", 1)?;
    Some(module_of(entry.value)?.contents_digest())
}

#[test]
fn restored_copies_stay_equal_under_the_same_writes() {
    for [create, line, read] in TYPES {
        let machine = &mut machine_at(LEVEL);
        run(machine, create);
        let mut copies = Vec::new();
        for step in 0..40 {
            // A t-digest is full after 15 steps.
            if step % 15 == 0 {
                copies.push(machine_after(&restore_command(machine)));
                machine.start_snapshot();
                let mut snapshot = Vec::new();
                while !machine.walk_snapshot(5_000, &mut snapshot).complete {}
                copies.push(restored(&snapshot));
            }
            let replies = [write(machine, line, step), run(machine, read)];
            for copy in &mut copies {
                assert_eq!([write(copy, line, step), run(copy, read)], replies, "{line} {step}");
                assert_eq!(contents(copy), contents(machine), "{line} {step}");
            }
        }
    }
}

#[test]
fn damaged_payload_is_refused_or_usable() {
    const FOOTER_BYTES: usize = 10;
    const VERSION: u16 = 9;
    for [create, line, read] in TYPES {
        let machine = &mut machine_at(LEVEL);
        run(machine, create);
        (0..3).for_each(|step| drop(write(machine, line, step)));
        let mut command = restore_command(machine);
        let payload = command.pop().expect("the payload is the last word");
        let body = &payload[..payload.len() - FOOTER_BYTES];
        let mut refused = 0;
        for position in 0..body.len() {
            let mut damaged = body.to_vec();
            damaged[position] ^= 0x41;
            append_footer(&mut damaged, VERSION);
            let copy = &mut machine_after(&[&command[..], &[damaged]].concat());
            if contents(copy).is_none() {
                refused += 1;
                continue;
            }
            for reply in [write(copy, line, 5), run(copy, read)] {
                assert!(!reply.starts_with('-') || reply.contains("overflow"), "{reply}");
            }
        }
        assert!((1..body.len()).contains(&refused), "{create}");
    }
}

#[test]
fn heavy_writes_pause_an_entry_and_leave_no_trace() {
    let machine = &mut machine_at(LEVEL);
    run(machine, "CMS.INITBYDIM {k}c 20000 2");
    run(machine, "CMS.INITBYDIM {k}deep 1 2000");
    run(machine, "TOPK.RESERVE {k}t 3");
    run(machine, "TDIGEST.CREATE {k}d COMPRESSION 1000");
    run(machine, &format!("TDIGEST.ADD {{k}}d{}", " 1".repeat(6_008)));
    let cases = [
        ("CMS.INCRBY {k}c a 1", false),
        ("CMS.INCRBY {k}deep a 1", true),
        ("CMS.MERGE {k}c 1 {k}c WEIGHTS 2", true),
        ("CMS.INITBYDIM {k}new 100000 1", true),
        ("TOPK.INCRBY {k}t a 100", false),
        ("TOPK.INCRBY {k}t b 1 c 100000", true),
        ("TOPK.RESERVE {k}new 100000", true),
        ("TDIGEST.ADD {k}d 2", false),
        ("TDIGEST.ADD {k}d 3", true),
        ("TDIGEST.MERGE {k}new 1 {k}d", true),
    ];
    for (line, is_heavy) in cases {
        let old_digest = machine.state.keyspace.digest();
        let pauses = limit_entry(1_000, || {
            run_within(machine, &words_of(line), usize::MAX);
            is_paused()
        });
        assert_eq!(pauses, is_heavy, "{line}");
        assert_eq!(machine.state.keyspace.digest() == old_digest, is_heavy, "{line}");
    }
}
