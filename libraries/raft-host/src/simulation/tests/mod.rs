//! The library's own tests in the simulation, with a table whose histories a checker judges.
//!
//! A seed determines a whole run. `SEEDS=100..200 cargo test -p flotilla-raft-host seeded` tries
//! other seeds than the usual ones.

mod clients;
mod files;
mod machines;
mod stories;
mod table;

use std::ops::Range;
use std::panic::catch_unwind;

use clients::{Clients, KEYS, read};
use flotilla_linearizability::{Call, KeyReply, Operation, Outcome};
use table::TableProgram;

use super::FAULTS_MICROS;
use super::faults::{Operator, recover};
use super::requests::{self, Pending, poll};
use super::world::{self, MILLISECOND};

type World = world::World<TableProgram>;

const USUAL_SEEDS: Range<u64> = 0..12;
/// Clients and the operator look for results this often.
const STEP_MICROS: u64 = MILLISECOND;

/// The events of some runs, which show that the runs reach the rare paths.
#[derive(Debug, Default, PartialEq, Eq)]
struct Tally {
    succeeded: u64,
    unknown: u64,
    not_applied: u64,
    restores: u64,
    changes: u64,
}

#[test]
fn seeded_faults_keep_histories_linearizable_and_the_group_recovers() {
    let seeds = std::env::var("SEEDS").map_or(USUAL_SEEDS, |text| {
        let (first, end) = text.split_once("..").expect("SEEDS is a range, such as 100..200");
        first.parse().expect("a first seed")..end.parse().expect("a last seed")
    });
    let mut tally = Tally::default();
    for seed in seeds {
        let run = catch_unwind(std::panic::AssertUnwindSafe(|| run(seed, &mut tally)));
        assert!(run.is_ok(), "repeat this run with SEEDS={seed}..{}", seed + 1);
    }
    let Tally { succeeded, unknown, not_applied, restores, changes } = tally;
    eprintln!("{tally:?}");
    assert!(succeeded > unknown + not_applied, "{tally:?}");
    assert!([unknown, not_applied, restores, changes].iter().all(|count| *count > 0), "{tally:?}");
}

#[test]
fn one_seed_gives_one_run() {
    let [first, second] = [(); 2].map(|()| {
        let mut tally = Tally::default();
        run(1, &mut tally);
        tally
    });
    assert_eq!(first, second);
}

fn run(seed: u64, tally: &mut Tally) {
    // A third of the runs each: machines in memory, machines on disk, and both kinds in one group.
    let is_on_disk = |node: usize| [false, true, node.is_multiple_of(2)][(seed % 3) as usize];
    let mut world = World::with_disk_machines(seed, is_on_disk);
    let mut operator = Operator::new(&mut world, u32::MAX);
    let mut clients = Clients::default();
    world.run(200 * MILLISECOND);
    let fault_steps = 50 + world.random.below(300);
    while world.now < FAULTS_MICROS {
        world.run(STEP_MICROS);
        clients.act(&mut world, true);
        if world.random.below(fault_steps) == 0 {
            operator.disturb(&mut world);
        }
        if world.random.below(50) == 0 {
            operator.attend(&mut world);
        }
    }
    let recovered = recover(&mut world, &mut operator, |world| Ok(clients.act(world, false)));
    recovered.unwrap_or_else(|reason| panic!("{reason}"));
    for node in operator.members() {
        read_all_keys(&mut world, node, &mut clients);
    }
    clients.check();

    for operation in clients.history.values().flatten() {
        match operation.outcome {
            Outcome::Known(_) => tally.succeeded += 1,
            Outcome::Unknown => tally.unknown += 1,
            Outcome::Refused => tally.not_applied += 1,
        }
    }
    tally.restores += world.restores;
    tally.changes += operator.changes;
}

fn read_all_keys(world: &mut World, node: usize, clients: &mut Clients) {
    let invoked = world.now;
    let (request, pending) = read(|view| (0..KEYS).map(|key| view.machine.value(key)).collect());
    world.request(node, [request]);
    let values: Vec<_> = wait(world, pending).expect("a healthy member reads");
    for (key, value) in (0..KEYS).zip(values) {
        clients.history.entry(key).or_default().push(Operation {
            call: Call::Get,
            invoked,
            returned: world.now,
            outcome: Outcome::Known(KeyReply::Value(value)),
            connection: u64::MAX,
        });
    }
}

/// Runs the world until a request has its result. Every request has a deadline.
fn wait<T>(world: &mut World, mut pending: Pending<T>) -> Result<T, crate::Error> {
    loop {
        world.run(STEP_MICROS);
        if let Some(result) = poll(&mut pending) {
            return result;
        }
    }
}
