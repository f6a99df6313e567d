//! `cargo bench -p flotilla-kv --bench long_strings`: the time to apply a command to a string of
//! 1 kB, to one of 500 MiB, and to that one while a snapshot is written.
//!
//! Each command is an entry of its own, at a random offset. The bench prints the median and the
//! 99th percentile, and fails if the long string adds 50 µs to a median. It needs 1 GiB of memory.
#![expect(clippy::print_stdout, reason = "a bench prints its results")]
#![expect(clippy::disallowed_methods, reason = "a bench measures time")]

use std::time::{Duration, Instant};

use flotilla_kv::{
    Answers, ArgsBuf, ChunkHead, ChunkWriter, EntryWriter, Machine, Origin, Slot, TABLE_VERSION,
};
use flotilla_shard::slot_of;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

const SHORT_BYTES: usize = 1_000;
const LONG_BYTES: usize = 500 << 20;
const EXTRA_TIME_MAX: Duration = Duration::from_micros(50);
/// A snapshot of the long string outlasts this many slices.
const ROUNDS: usize = 5_000;
/// The bytes of a snapshot that a node writes in one turn.
const SLICE_BYTES: usize = 64 << 10;

/// The timed command, and the one that prepares the next round. `#` stands for an offset in bytes,
/// and `%` for one in bits.
const CASES: [(&str, &str); 6] = [
    ("SETBIT k % 1", "SETBIT k % 0"),
    ("SETRANGE k # 0123456789", "STRLEN k"),
    ("APPEND k x", "STRLEN k"),
    ("RENAME k {k}2", "RENAME {k}2 k"),
    ("SET {k}2 short", "COPY k {k}2 REPLACE"),
    ("DEL {k}2", "COPY k {k}2 REPLACE"),
];

/// Applies a command as the next entry, and returns the time for that.
fn apply(machine: &mut Machine, line: &str) -> Duration {
    let index = machine.applied_index() + 1;
    let origin = Origin { node: 1, incarnation: 1, nonce: 5, lane: 0 };
    let head =
        ChunkHead { origin, epoch: 1, acked: index - 1, floor: index, unsettled: Some(Vec::new()) };
    let mut chunk = ChunkWriter::begin(&head);
    let words: Vec<_> = line.split(' ').map(str::as_bytes).collect();
    chunk.push(index, slot_of(b"k").0, 0, false, ArgsBuf::from_slices(&words).as_args());
    let mut entry = EntryWriter::new(TABLE_VERSION, 1_000, None);
    entry.push_chunk(&chunk.finish());
    let entry = entry.finish();

    let mut answers = Answers::default();
    let begun = Instant::now();
    machine.apply(index, &entry, &mut answers).expect("one leader made all entries");
    let time = begun.elapsed();
    let answer = answers.iter().next().expect("the command has run");
    assert_ne!(answers.reply(answer)[0], b'-', "{line}");
    time
}

/// The median and the 99th percentile of each case on a string of this length.
fn measure(bytes: usize, has_snapshot: bool) -> [[Duration; 2]; CASES.len()] {
    let machine = &mut Machine::new(11, &[(Slot(0), Slot(16_383))]);
    apply(machine, &format!("SETRANGE k {} x", bytes - 1));
    // A linear congruential generator [Knuth] gives the same offsets in every run.
    let mut state = 1_u64;
    let mut slice = Vec::new();
    CASES.map(|(timed, next)| {
        if has_snapshot {
            machine.start_snapshot();
        }
        let mut times = Vec::new();
        for _ in 0..ROUNDS {
            state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            let offset = (state >> 33) as usize % (bytes - 10);
            let fill = |line: &str| {
                line.replace('#', &offset.to_string()).replace('%', &(offset * 8).to_string())
            };
            times.push(apply(machine, &fill(timed)));
            apply(machine, &fill(next));
            if has_snapshot {
                slice.clear();
                assert!(!machine.walk_snapshot(SLICE_BYTES, &mut slice).complete);
            }
        }
        machine.cancel_snapshot();
        while !machine.free(ROUNDS) {}
        times.sort_unstable();
        [times[ROUNDS / 2], times[ROUNDS / 100 * 99]]
    })
}

fn main() {
    let short = measure(SHORT_BYTES, false);
    let long = [false, true].map(|has_snapshot| measure(LONG_BYTES, has_snapshot));
    println!("{:24}{:>24}{:>24}{:>24}", "median, 99 %", "1 kB", "500 MiB", "during a snapshot");
    let mut slow_cases = Vec::new();
    for (at, (timed, _)) in CASES.into_iter().enumerate() {
        let [short, long, during] = [short[at], long[0][at], long[1][at]];
        let cells = [short, long, during].map(|[median, tail]| format!("{median:.1?}, {tail:.1?}"));
        println!("{timed:24}{:>24}{:>24}{:>24}", cells[0], cells[1], cells[2]);
        if long[0].max(during[0]) >= short[0] + EXTRA_TIME_MAX {
            slow_cases.push(timed);
        }
    }
    assert!(slow_cases.is_empty(), "too slow on the long string: {slow_cases:?}");
}
