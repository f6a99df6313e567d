//! `cargo bench -p flotilla-kv --bench apply`: how long a SET takes to be applied.
//!
//! Three machines apply the same entries in turn, as three nodes do on one computer: what one of
//! them has in a cache, the next one pushes out. Told is the median of some rounds.
#![expect(clippy::print_stdout, reason = "what was measured is what was asked for")]
#![expect(clippy::disallowed_methods, reason = "a bench measures time")]

use std::time::{Duration, Instant};

use flotilla_kv::{
    Answers, ArgsBuf, ChunkHead, ChunkWriter, EntryWriter, Machine, Origin, Slot, TABLE_VERSION,
};
use flotilla_shard::slot_of;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Numbers of keys, and of SETs in an entry.
const LOADS: [(usize, usize); 4] = [(10_000, 300), (100_000, 32), (100_000, 300), (1_000_000, 300)];
const ROUNDS: usize = 9;
/// SETs of a round.
const SETS: usize = 200_000;
const VALUE_BYTES: usize = 64;

/// Three replicas of one shard, and the one stream of its clients.
struct Replicas {
    machines: [Machine; 3],
    seq: u64,
    index: u64,
}

impl Replicas {
    fn new() -> Self {
        let slots = [(Slot(0), Slot(16_383))];
        Self { machines: std::array::from_fn(|_| Machine::new(11, &slots)), seq: 0, index: 0 }
    }

    /// An entry that sets these keys.
    fn entry(&mut self, keys: impl Iterator<Item = usize>) -> Vec<u8> {
        let origin = Origin { node: 1, incarnation: 1, nonce: 5, lane: 0 };
        let (acked, floor) = (self.seq, self.seq + 1);
        let head = ChunkHead { origin, epoch: 1, acked, floor, unsettled: Some(Vec::new()) };
        let mut chunk = ChunkWriter::begin(&head);
        for key in keys {
            self.seq += 1;
            let (key, value) = (format!("key:{key:012}"), [self.seq as u8; VALUE_BYTES]);
            let args = ArgsBuf::from_slices(&[b"SET", key.as_bytes(), &value]);
            chunk.push(self.seq, slot_of(key.as_bytes()).0, 0, false, args.as_args());
        }
        let mut entry = EntryWriter::new(TABLE_VERSION, 1_000, None);
        entry.push_chunk(&chunk.finish());
        entry.finish()
    }

    /// Has all machines apply an entry.
    fn apply(&mut self, entry: &[u8]) -> Duration {
        self.index += 1;
        let begun = Instant::now();
        for machine in &mut self.machines {
            machine.look_ahead(std::iter::once(entry));
            let mut answers = Answers::default();
            machine.apply(self.index, entry, &mut answers).expect("one leader made all entries");
        }
        begun.elapsed()
    }
}

fn main() {
    println!("nanoseconds of three machines together to apply a SET of {VALUE_BYTES} bytes");
    for (keys, sets) in LOADS {
        let mut replicas = Replicas::new();
        for first in (0..keys).step_by(sets) {
            let entry = replicas.entry(first..keys.min(first + sets));
            replicas.apply(&entry);
        }
        // Keys at random, the same in every run: a linear congruential generator [Knuth].
        let mut state = 1_u64;
        let mut random = || {
            state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            (state >> 33) as usize % keys
        };
        let mut rounds: Vec<u128> = (0..ROUNDS)
            .map(|_| {
                let mut spent = Duration::ZERO;
                for _ in 0..SETS / sets {
                    let entry = replicas.entry(std::iter::repeat_with(&mut random).take(sets));
                    spent += replicas.apply(&entry);
                }
                spent.as_nanos() / (SETS / sets * sets) as u128
            })
            .collect();
        rounds.sort_unstable();
        println!("{keys:>9} keys, {sets:>3} SETs an entry: {:>4}", rounds[ROUNDS / 2]);
    }
}
