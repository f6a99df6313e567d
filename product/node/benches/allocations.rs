//! Counts the allocations of SETs on each node: `cargo xtask allocations` runs this bench.
//!
//! A counting allocator replaces the server's allocator. A reallocation counts as an allocation.
//! The bench measures turns of 32 and of 64 SETs, to separate the cost of a SET from the cost of a
//! turn. The allocations of a replica's table itself, for the entry of a new key and for buckets,
//! are measured on a separate table and reported beside the others.
#![expect(clippy::print_stdout, reason = "the bench prints its results")]

mod three_nodes;

use std::alloc::System;

use flotilla_kv::Keyspace;
use flotilla_shard::slot_of;
use stats_alloc::{INSTRUMENTED_SYSTEM, Region, StatsAlloc};

use three_nodes::{Keys, Load, NODES, Placement, ThreeNodes, unmeasured};

#[global_allocator]
static ALLOCATOR: &StatsAlloc<System> = &INSTRUMENTED_SYSTEM;

/// The number of turns before each measurement.
const WARM_UP_TURNS: u64 = 64;
/// The number of measured turns: half a second, so that each measurement has a report on health.
const TURNS: u64 = 2_560;
/// The number of SETs that each client sends per turn, in the first and the second measurement.
const AT_ONCE: [u64; 2] = [1, 2];

/// The number and total size of allocations.
#[derive(Clone, Copy, Debug, Default)]
struct Allocations {
    times: u64,
    bytes: u64,
}

impl Allocations {
    /// Adds the allocations of `work`.
    fn count(&mut self, work: &mut dyn FnMut()) {
        let region = Region::new(ALLOCATOR);
        work();
        let change = region.change();
        self.times += (change.allocations + change.reallocations) as u64;
        self.bytes += change.bytes_allocated as u64;
    }

    /// Prints the SETs per turn and the mean allocations per turn.
    fn print(self, keys: Keys, who: &str, commands: u64) {
        let keys = match keys {
            Keys::Overwritten => "overwritten",
            Keys::New => "new",
            Keys::Read => "read",
        };
        let per_turn = |count: u64| count as f64 / TURNS as f64;
        let (times, bytes) = (per_turn(self.times), per_turn(self.bytes));
        println!("{keys} {who} {} {times:.3} {bytes:.0}", commands / TURNS);
    }
}

fn main() {
    let placement = Placement::from_arguments();
    let mut cluster = ThreeNodes::new(placement);
    let mut key_count = cluster.fill(placement);
    let mut table = Keyspace::new(1);
    let mut filling = Load::new(Keys::New, 0, placement);
    (0..key_count).for_each(|_| set(&mut table, &mut filling));
    for (keys, at_once) in [Keys::Overwritten, Keys::New].into_iter().flat_map(sizes) {
        let load = || Load::new(keys, key_count, placement).times(at_once);
        let (mut load, mut same) = (load(), load());
        for _ in 0..WARM_UP_TURNS {
            let commands = cluster.round(&mut load, &mut unmeasured);
            (0..commands).for_each(|_| set(&mut table, &mut same));
        }
        let (mut by_node, mut of_table) = ([Allocations::default(); NODES], Allocations::default());
        let mut commands = 0;
        for _ in 0..TURNS {
            commands += cluster.round(&mut load, &mut |at, turn| by_node[at].count(turn));
        }
        of_table.count(&mut || (0..commands).for_each(|_| set(&mut table, &mut same)));
        for (at, asked) in by_node.into_iter().enumerate() {
            let who = if at == cluster.leader() { "leader" } else { "follower" };
            asked.print(keys, who, commands);
        }
        of_table.print(keys, "table", commands);
        key_count = load.count();
    }
}

fn sizes(keys: Keys) -> impl Iterator<Item = (Keys, u64)> {
    AT_ONCE.into_iter().map(move |at_once| (keys, at_once))
}

/// Runs one SET of the load directly on a table.
fn set(table: &mut Keyspace, load: &mut Load) {
    let (key, value) = (load.next_key(), load.next_value());
    table.set(slot_of(&key), &key, &value, None);
}
