//! `cargo xtask instructions`: the instructions and cache misses of a SET on a leader and two
//! followers.
//!
//! Callgrind counts only during the turns of the three nodes, and distinguishes leader and
//! followers by their entry functions. The counts do not depend on the machine. They vary by a few
//! in ten thousand between runs, and change with the compiler.
//!
//! Instructions alone hide the cost of a long path through cold code and data. So callgrind also
//! simulates caches of fixed sizes.

use std::fs;
use std::io::ErrorKind;
use std::path::Path;
use std::process::{Child, Command, Stdio};

use anyhow::{Context as _, bail, ensure};

use super::bounds::{Measure, number, settle};
use super::build;
use super::callgrind::Profile;
use crate::target;

/// The placements of the clients: the benchmark's name for each, and a description.
const PLACINGS: [(&str, &str); 11] = [
    ("leader", "32 connections on the leader"),
    ("spread", "32 connections over three nodes"),
    ("pipelined", "one connection, 32 at once"),
    ("alone", "one connection, one at a time"),
    ("reads", "GET, 32 on the leader"),
    ("script-limiter", "EVALSHA of a rate limiter, 32 on the leader"),
    ("script-queue", "EVALSHA of a job with 14 commands, 32 on the leader"),
    ("crowded-new-script", "EVAL of a new text, with a full cache"),
    ("crowded-script-load", "SCRIPT LOAD, with 2,000 scripts"),
    ("crowded-info", "INFO, with 9,000 clients"),
    ("crowded-acked-trim", "XADD ACKED MAXLEN, with 5,000 pending entries"),
];
/// The benchmark's functions in which callgrind counts.
const LEADER: &str = "measured_on_leader";
const FOLLOWER: &str = "measured_on_follower";
/// Makes glibc use loops for long copies too. Callgrind counts `rep movsb` once per byte, which
/// overstates its cost 32 times.
const COPIES_BY_LOOPS: &str = "glibc.cpu.x86_rep_movsb_threshold=0x40000000:\
     glibc.cpu.x86_rep_stosb_threshold=0x40000000";
/// The simulated caches, each as its bytes, ways and line: the first level, and a core's second.
const CACHES: [&str; 3] = ["--I1=32768,8,64", "--D1=32768,8,64", "--LL=1048576,16,64"];
/// The bounded misses, each with its events.
const MISSES: [(&str, &[&str]); 2] =
    [("code-misses", &["I1mr"]), ("data-misses", &["DLmr", "DLmw"])];
/// The number of functions listed for the first placement.
const FUNCTIONS: usize = 20;
/// The maximum length of a printed name.
const NAME_MAX: usize = 78;

/// One run of the bench.
struct Counted {
    profile: Profile,
    commands: f64,
}

impl Counted {
    fn per_command(&self, instructions: u64) -> f64 {
        instructions as f64 / self.commands
    }

    fn leader(&self) -> f64 {
        self.per_command(self.profile.whole(LEADER))
    }

    fn followers(&self) -> f64 {
        self.per_command(self.profile.whole(FOLLOWER))
    }

    /// The misses of all nodes, in the order of [`MISSES`].
    fn misses(&self) -> [f64; 2] {
        MISSES.map(|(_, events)| self.per_command(self.profile.total(events)))
    }
}

/// Runs the verb. With `write`, records the result as the new bound.
pub(crate) fn run(write: bool) -> anyhow::Result<()> {
    check_installed()?;
    // With no package named, the benchmark shares the libraries of `cargo build --release`.
    let program = build("instructions", "--profile release")?;
    let directory = target().join("instructions");
    fs::create_dir_all(&directory)
        .with_context(|| format!("can't make {}", directory.display()))?;
    let started = PLACINGS.map(|(placing, _)| start(&program, placing, &directory));
    let mut counted = Vec::new();
    for ((placing, _), child) in PLACINGS.into_iter().zip(started) {
        counted.push(finish(child?, placing, &directory)?);
    }
    print_nodes(&counted);
    print_functions(&counted[0]);
    let mut measures = Vec::new();
    for ((placing, _), counted) in PLACINGS.into_iter().zip(&counted) {
        let mut add =
            |kind, value| measures.push(Measure { name: format!("{kind}/{placing}"), value });
        add("instructions", counted.leader() + counted.followers());
        if simulates_caches(placing) {
            MISSES
                .into_iter()
                .zip(counted.misses())
                .for_each(|((kind, _), count)| add(kind, count));
        }
    }
    settle(&measures, write)
}

/// The crowded cases take long, and bound only the growth with the data, which instructions show.
fn simulates_caches(placing: &str) -> bool {
    !placing.starts_with("crowded-")
}

/// Fails without valgrind. Prints the tools' versions, since the counts depend on them.
fn check_installed() -> anyhow::Result<()> {
    let valgrind = match version("valgrind") {
        Err(error) if error.kind() == ErrorKind::NotFound => {
            bail!("valgrind is missing: on Debian, run `apt-get install valgrind`")
        }
        version => version.context("valgrind does not run")?,
    };
    let rustc = version("rustc").context("rustc does not run")?;
    println!("{rustc}, {valgrind}, {}\n", std::env::consts::ARCH);
    Ok(())
}

fn version(program: &str) -> std::io::Result<String> {
    let output = Command::new(program).arg("--version").output()?;
    Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned())
}

fn start(program: &Path, placing: &str, directory: &Path) -> anyhow::Result<Child> {
    let out = directory.join(placing);
    let mut valgrind = Command::new("valgrind");
    valgrind.args(["--quiet", "--tool=callgrind"]);
    if simulates_caches(placing) {
        valgrind.arg("--cache-sim=yes").args(CACHES);
    }
    valgrind.args(["--compress-strings=no", "--compress-pos=no"]);
    valgrind.env("GLIBC_TUNABLES", COPIES_BY_LOOPS);
    for function in [LEADER, FOLLOWER] {
        valgrind.arg(format!("--toggle-collect=*{function}*"));
    }
    valgrind.arg(format!("--callgrind-out-file={}", out.display())).arg(program).arg(placing);
    valgrind.stdout(Stdio::piped()).spawn().context("can't run valgrind")
}

fn finish(child: Child, placing: &str, directory: &Path) -> anyhow::Result<Counted> {
    let output = child.wait_with_output()?;
    ensure!(output.status.success(), "valgrind has failed; see its errors above");
    let said = String::from_utf8_lossy(&output.stdout);
    let commands = said.trim().strip_prefix("commands ").and_then(|count| count.parse().ok());
    let commands: f64 =
        commands.with_context(|| format!("unexpected output of the benchmark: '{said}'"))?;
    let path = directory.join(placing);
    let text =
        fs::read_to_string(&path).with_context(|| format!("can't read {}", path.display()))?;
    let counted = Counted { profile: Profile::parse(&text)?, commands };
    ensure!(
        counted.leader() > 0.0 && counted.followers() > 0.0,
        "callgrind has not seen {LEADER} and {FOLLOWER}"
    );
    Ok(counted)
}

fn print_nodes(counted: &[Counted]) {
    println!(
        "| instructions per SET of 64 bytes, turns of 32 | leader | a follower | all \
         | code misses | data misses |"
    );
    println!("|---|--:|--:|--:|--:|--:|");
    for ((placing, words), counted) in PLACINGS.into_iter().zip(counted) {
        let (leader, followers) = (counted.leader(), counted.followers());
        let shown = |count| if simulates_caches(placing) { number(count) } else { "-".to_owned() };
        let [code_misses, data_misses] = counted.misses().map(shown);
        println!(
            "| {words} | {} | {} | {} | {code_misses} | {data_misses} |",
            number(leader),
            number(followers / 2.0),
            number(leader + followers)
        );
    }
}

fn print_functions(counted: &Counted) {
    let all = counted.leader() + counted.followers();
    println!("\n| {}, by function, of all | per SET | % |", PLACINGS[0].1);
    println!("|---|--:|--:|");
    for (name, cost) in counted.profile.first(FUNCTIONS) {
        let name: String = name.chars().take(NAME_MAX).collect();
        let cost = counted.per_command(cost);
        println!("| `{name}` | {} | {:.1} |", number(cost), cost / all * 100.0);
    }
    println!();
}
