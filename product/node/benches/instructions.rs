//! Runs SETs under callgrind: `cargo xtask instructions` runs this bench and reads the counts.
//!
//! Measured turns pass through [`measured_on_leader`] and [`measured_on_follower`]: callgrind uses
//! these names to start counting and to distinguish the nodes. The allocator and the build profile
//! are the server's.
#![expect(clippy::print_stdout, reason = "xtask reads how many commands were measured")]

mod three_nodes;

use std::hint::black_box;

use three_nodes::{Keys, Load, Placement, ThreeNodes, unmeasured};

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// The number of turns of 32 SETs between filling the table and the measurement.
const WARM_UP_TURNS: u64 = 64;
/// The number of measured turns of 32 SETs.
const TURNS: u64 = 512;

#[inline(never)]
fn measured_on_leader(turn: &mut dyn FnMut()) {
    turn();
    // Without a difference between the two functions, the linker may merge them.
    black_box("leader");
}

#[inline(never)]
fn measured_on_follower(turn: &mut dyn FnMut()) {
    turn();
    black_box("follower");
}

fn measured(is_leader: bool, turn: &mut dyn FnMut()) {
    if is_leader { measured_on_leader(turn) } else { measured_on_follower(turn) }
}

fn main() {
    if let Some(name) = std::env::args().nth(1).as_ref().and_then(|it| it.strip_prefix("crowded-"))
    {
        let mut cluster = ThreeNodes::new(Placement::Alone);
        let leader = cluster.leader();
        let commands = cluster.run_crowded(name, &mut |at, turn| measured(at == leader, turn));
        return println!("commands {commands}");
    }
    if let Some(name) = std::env::args().nth(1).as_ref().and_then(|it| it.strip_prefix("script-")) {
        let mut cluster = ThreeNodes::new(Placement::Leader);
        let leader = cluster.leader();
        let commands = cluster.run_script(name, &mut |at, turn| measured(at == leader, turn));
        return println!("commands {commands}");
    }
    let placement = Placement::from_arguments();
    let mut cluster = ThreeNodes::new(placement);
    let keys = cluster.fill(placement);
    let reads = std::env::args().any(|word| word == "reads");
    let mut load = Load::new(if reads { Keys::Read } else { Keys::Overwritten }, keys, placement);
    for _ in 0..WARM_UP_TURNS {
        cluster.round(&mut load, &mut unmeasured);
    }
    let leader = cluster.leader();
    let mut commands = 0;
    for _ in 0..TURNS {
        commands += cluster.round(&mut load, &mut |at, turn| measured(at == leader, turn));
    }
    println!("commands {commands}");
}
