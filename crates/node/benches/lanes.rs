//! `cargo bench -p flotilla-node --bench lanes [leader|spread|pipelined]`: compares the throughput
//! of two parallel lanes with that of one lane, under load generated in the process.
//!
//! A lane here is a thread with its own three nodes and clients, so sockets and disks do not count.
//! The bench shows whether lanes contend for shared resources: the allocator, the caches and
//! memory. A run with two processes shows how much of that contention is due to the machine. The
//! three setups run interleaved, so that all see the same machine. The output is the median SETs
//! per second and the median CPU time per SET.
#![expect(clippy::print_stdout, reason = "the bench prints its results")]
#![expect(clippy::disallowed_methods, reason = "the bench measures time")]

#[expect(dead_code, reason = "this bench does not look up the leader")]
mod three_nodes;

use std::process::{Command, Stdio};
use std::sync::Barrier;
use std::thread;
use std::time::{Duration, Instant};

use three_nodes::{Keys, Load, Placement, ThreeNodes, unmeasured};

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// The argument that makes this program run one lane as a child process.
const ALONE: &str = "alone";
/// The number of rounds per setup.
const ROUNDS: usize = 9;
/// The duration of a round.
const ROUND: Duration = Duration::from_millis(500);

/// The result of one round.
#[derive(Clone, Copy, Debug, Default)]
struct Throughput {
    per_second: f64,
    cpu_nanos: f64,
}

fn main() {
    let placement = Placement::from_arguments();
    if std::env::args().any(|word| word == ALONE) {
        let Throughput { per_second, cpu_nanos } = run(1, placement);
        println!("{per_second} {cpu_nanos}");
        return;
    }
    let ways: [(&str, &dyn Fn() -> Throughput); 3] = [
        ("one lane", &|| run(1, placement)),
        ("two lanes", &|| run(2, placement)),
        ("two processes", &two_processes),
    ];
    let mut done = ways.map(|_| Vec::new());
    for _ in 0..ROUNDS {
        for ((_, run), done) in ways.iter().zip(&mut done) {
            done.push(run());
        }
    }
    let done = done.map(|rounds| median(&rounds));
    for ((name, _), Throughput { per_second, cpu_nanos }) in ways.iter().zip(done) {
        let ratio = per_second / done[0].per_second;
        println!(
            "{name:>14} {per_second:>9.0} SETs a second, {cpu_nanos:.0} ns each, x {ratio:.2}"
        );
    }
}

/// Measures the machine's limit: two processes with one lane each.
fn two_processes() -> Throughput {
    let program = std::env::current_exe().expect("this program has a path");
    let placement = std::env::args().nth(1).unwrap_or_else(|| "leader".to_owned());
    let start = || {
        let mut command = Command::new(&program);
        command.args([placement.as_str(), ALONE]).stdout(Stdio::piped()).spawn().expect("spawned")
    };
    let both = [start(), start()].map(|child| {
        let output = child.wait_with_output().expect("the child exits").stdout;
        let text = String::from_utf8(output).expect("the child prints numbers");
        let mut numbers = text.split_whitespace().map(|word| word.parse().expect("a number"));
        let mut next = || numbers.next().expect("the child prints two numbers");
        Throughput { per_second: next(), cpu_nanos: next() }
    });
    sum(&both)
}

/// Runs `lanes` lanes for one round.
fn run(lanes: usize, placement: Placement) -> Throughput {
    let ready = Barrier::new(lanes);
    let done: Vec<Throughput> = thread::scope(|scope| {
        let lanes: Vec<_> = (0..lanes).map(|_| scope.spawn(|| lane(&ready, placement))).collect();
        lanes.into_iter().map(|lane| lane.join().expect("no SET is refused")).collect()
    });
    sum(&done)
}

fn sum(lanes: &[Throughput]) -> Throughput {
    Throughput {
        per_second: lanes.iter().map(|done| done.per_second).sum(),
        cpu_nanos: lanes.iter().map(|done| done.cpu_nanos).sum::<f64>() / lanes.len() as f64,
    }
}

fn lane(ready: &Barrier, placement: Placement) -> Throughput {
    let mut cluster = ThreeNodes::new(placement);
    let keys = cluster.fill(placement);
    let mut load = Load::new(Keys::Overwritten, keys, placement);
    ready.wait();
    let (began, cpu_before) = (Instant::now(), cpu());
    let mut sets = 0;
    while began.elapsed() < ROUND {
        sets += cluster.round(&mut load, &mut unmeasured);
    }
    let sets = sets as f64;
    Throughput {
        per_second: sets / began.elapsed().as_secs_f64(),
        cpu_nanos: cpu().saturating_sub(cpu_before).as_nanos() as f64 / sets,
    }
}

/// Returns the CPU time of this thread.
fn cpu() -> Duration {
    let text = std::fs::read_to_string("/proc/thread-self/schedstat").expect("procfs is there");
    let nanos = text.split(' ').next().and_then(|first| first.parse().ok());
    Duration::from_nanos(nanos.expect("the first number is the time on a processor"))
}

fn median(rounds: &[Throughput]) -> Throughput {
    let middle = |value: &dyn Fn(&Throughput) -> f64| {
        let mut values: Vec<f64> = rounds.iter().map(value).collect();
        values.sort_by(f64::total_cmp);
        values[values.len() / 2]
    };
    Throughput {
        per_second: middle(&|done| done.per_second),
        cpu_nanos: middle(&|done| done.cpu_nanos),
    }
}
