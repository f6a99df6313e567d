//! Runs each mutant until a seed fails or its time limit is reached.

use std::fmt;
use std::io::{BufRead as _, BufReader};
use std::os::unix::process::ExitStatusExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus, Stdio};
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;

use anyhow::Context as _;

use super::worker::ENDLESS_SECONDS;
use crate::cpu;
use crate::joined::VARIABLE;

/// The signal for too much CPU time.
const SIGXCPU: i32 = 24;

/// The CPU time of a run without a mutant. Some sound runs are long, and some machines are slow.
const CONTROL_SECONDS: u64 = 60 * ENDLESS_SECONDS;
/// A mutant has made a run endless only if the run is this many times shorter without the mutant.
const ENDLESS_FACTOR: u64 = 4;

/// The maximum length of a failure's reason in progress lines.
const REASON_MAX: usize = 200;

/// A mutant to hunt, with its parameters.
pub(crate) struct Prey {
    /// The mutant's number in the joined tree.
    pub(crate) number: usize,
    /// The number from which the seeds are derived.
    pub(crate) base: u64,
    /// The family that should reach the bug.
    pub(crate) family: Option<String>,
    /// The script of all runs, whose seed is the first; in place of `base` and `family`.
    pub(crate) script: Option<PathBuf>,
    /// The CPU time limit in microseconds.
    pub(crate) budget: u64,
}

/// The result of hunting one mutant.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Outcome {
    /// The number of runs, including the failed one.
    pub(crate) runs: u64,
    /// The simulated time of the runs, in microseconds.
    pub(crate) micros: u64,
    /// The CPU time of the runs, in microseconds.
    pub(crate) cpu: u64,
    /// The run that caught the mutant.
    pub(crate) caught: Option<Catch>,
    /// Runs that also fail without the mutant. Each one is a bug.
    pub(crate) alarms: Vec<Catch>,
}

/// A failed run.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Catch {
    /// The run's position among the mutant's seeds.
    pub(crate) number: u64,
    /// The seed.
    pub(crate) seed: u64,
    /// The scenario's family.
    pub(crate) family: String,
    /// The failure message.
    pub(crate) reason: String,
}

impl fmt::Display for Catch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let reason: String = self.reason.chars().take(REASON_MAX).collect();
        write!(f, "seed {} ({}): {reason}", self.seed, self.family)
    }
}

/// Hunts all of `prey` with parallel workers of `program`, and calls `ended` for each outcome.
pub(crate) fn hunt(
    program: &Path,
    prey: &[Prey],
    jobs: usize,
    ended: impl Fn(usize, &Outcome) + Sync,
) -> anyhow::Result<Vec<Outcome>> {
    let next = AtomicUsize::new(0);
    let outcomes = Mutex::new(vec![Outcome::default(); prey.len()]);
    let hunter = || {
        loop {
            let at = next.fetch_add(1, Ordering::Relaxed);
            let Some(one) = prey.get(at) else { return Ok(()) };
            let outcome = hunt_one(one, |on, from, budget| work(program, one, on, from, budget))?;
            ended(at, &outcome);
            outcomes.lock().expect("no thread panics with the lock")[at] = outcome;
        }
    };
    thread::scope(|scope| {
        let hunters: Vec<_> = (0..jobs).map(|_| scope.spawn(hunter)).collect();
        let ended = hunters.into_iter().map(|hunter| hunter.join().expect("it does not panic"));
        ended.collect::<anyhow::Result<Vec<()>>>()
    })?;
    Ok(outcomes.into_inner().expect("all threads have ended"))
}

fn hunt_one(
    prey: &Prey,
    work: impl Fn(usize, u64, u64) -> anyhow::Result<WorkerOutput>,
) -> anyhow::Result<Outcome> {
    let mut outcome = Outcome::default();
    let mut next = 0;
    while outcome.cpu < prey.budget {
        let left = prey.budget - outcome.cpu;
        let heard = work(prey.number + 1, next, left)?;
        outcome.runs += heard.runs;
        outcome.micros += heard.micros;
        outcome.cpu += heard.cpu;
        let Some(failed) = heard.failed else { break };
        next = failed.number + 1;
        // A seed that fails without the mutant says nothing about it.
        let control = work(0, failed.number, 0)?;
        if let Some(alarm) = control.failed {
            outcome.alarms.push(alarm);
        } else if !heard.is_out_of_time || is_short(control.cpu) {
            outcome.caught = Some(failed);
            break;
        }
    }
    Ok(outcome)
}

/// The CPU time limit of one run with mutation `on`.
fn run_seconds(on: usize) -> u64 {
    if on == 0 { CONTROL_SECONDS } else { ENDLESS_SECONDS }
}

/// Whether a run of so many microseconds of CPU time is far from the limit.
fn is_short(cpu: u64) -> bool {
    cpu * ENDLESS_FACTOR < ENDLESS_SECONDS * 1_000_000
}

/// The parsed output of a worker.
#[derive(Debug, Default)]
struct WorkerOutput {
    runs: u64,
    micros: u64,
    cpu: u64,
    running: Option<Catch>,
    failed: Option<Catch>,
    is_out_of_time: bool,
}

/// Runs a worker with mutation `on`, starting at run `from`.
fn work(
    program: &Path,
    prey: &Prey,
    on: usize,
    from: u64,
    budget: u64,
) -> anyhow::Result<WorkerOutput> {
    let mut child = Command::new(program)
        .arg("mutants-worker")
        .args([prey.base, from, budget].map(|number| number.to_string()))
        .args(&prey.family)
        .args(prey.script.iter().map(|path| format!("--script={}", path.display())))
        .arg(format!("--run-seconds={}", run_seconds(on)))
        .env(VARIABLE, on.to_string())
        .stdout(Stdio::piped())
        .stderr(Stdio::null())
        .spawn()
        .with_context(|| format!("can't run {}", program.display()))?;
    let output = child.stdout.take().context("the worker has no output pipe")?;
    let mut heard = WorkerOutput::default();
    for line in BufReader::new(output).split(b'\n') {
        heard.line(&String::from_utf8_lossy(&line?));
    }
    heard.cpu = cpu::of_process(child.id());
    heard.ended(child.wait()?)?;
    Ok(heard)
}

impl WorkerOutput {
    fn line(&mut self, line: &str) {
        let mut words = line.splitn(3, ' ');
        let (verb, number, rest) = (words.next(), words.next(), words.next().unwrap_or_default());
        let number: u64 = number.and_then(|number| number.parse().ok()).unwrap_or(0);
        match verb {
            Some("begin") => {
                self.runs += 1;
                let (seed, family) = rest.split_once(' ').unwrap_or_default();
                let (seed, family) = (seed.parse().unwrap_or(0), family.to_owned());
                self.running = Some(Catch { number, seed, family, reason: String::new() });
            }
            Some("ok") => {
                self.micros += number;
                self.running = None;
            }
            Some("failed") => {
                self.micros += number;
                let running = self.running.take().unwrap_or_default();
                self.failed = Some(Catch { reason: rest.to_owned(), ..running });
            }
            // Ignore the nodes' log lines.
            _ => {}
        }
    }

    /// Records the worker's exit. An exit during a run is a failure of that run.
    fn ended(&mut self, status: ExitStatus) -> anyhow::Result<()> {
        if status.success() {
            return Ok(());
        }
        let running = self.running.take();
        let running = running.with_context(|| format!("a worker has ended with {status}"))?;
        self.is_out_of_time = status.signal() == Some(SIGXCPU);
        let reason = if self.is_out_of_time {
            "no end: the run has used up its CPU time".to_owned()
        } else {
            format!("the process has ended: {status}")
        };
        self.failed = Some(Catch { reason, ..running });
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn understands_a_worker() {
        let mut heard = WorkerOutput::default();
        for line in ["begin 3 77 votes", "ok 500", "noise", "begin 4 78 one node"] {
            heard.line(line);
        }
        let running =
            Catch { number: 4, seed: 78, family: "one node".to_owned(), ..Catch::default() };
        assert_eq!((heard.runs, heard.micros, heard.running.as_ref()), (2, 500, Some(&running)));
        heard.line("failed 7 it is wrong");
        assert_eq!(heard.failed, Some(Catch { reason: "it is wrong".to_owned(), ..running }));
        heard.ended(ExitStatus::from_raw(0)).expect("it ended well");
    }

    /// Hunts one seed whose run needs so many seconds with the mutant, and without.
    fn hunt_run_of(with_mutant: u64, without: u64) -> Outcome {
        let prey = Prey { number: 0, base: 0, family: None, script: None, budget: 1 };
        let work = |on, _, _| {
            let needed = if on == 0 { without } else { with_mutant };
            let mut heard = WorkerOutput::default();
            heard.line("begin 0 7 calm");
            heard.cpu = needed.min(run_seconds(on)) * 1_000_000;
            heard.ended(ExitStatus::from_raw(if needed > run_seconds(on) {
                SIGXCPU
            } else {
                0
            }))?;
            Ok(heard)
        };
        hunt_one(&prey, work).expect("the workers run")
    }

    #[test]
    fn long_run_on_a_slow_machine_is_neither_an_alarm_nor_a_catch() {
        for outcome in [hunt_run_of(30, 30), hunt_run_of(11, 9)] {
            assert_eq!((outcome.caught, outcome.alarms), (None, Vec::new()));
        }
        assert!(hunt_run_of(u64::MAX, 1).caught.is_some());
        assert_eq!(hunt_run_of(u64::MAX, u64::MAX).alarms.len(), 1);
    }

    #[test]
    fn a_worker_that_dies_has_failed() {
        let mut heard = WorkerOutput::default();
        assert!(heard.ended(ExitStatus::from_raw(SIGXCPU)).is_err());
        heard.line("begin 4 78 one node");
        heard.ended(ExitStatus::from_raw(SIGXCPU)).expect("a run was begun");
        assert!(heard.failed.expect("it has failed").reason.starts_with("no end"));
    }
}
