//! Runs the tests once per mutation, until one test fails.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::ensure;
use rustix::process::{Pid, Resource, Rlimit, prlimit};
use serde_json::Value;

use crate::joined::{Build, VARIABLE};
use crate::{cores, cpu};

/// A test binary hangs if it uses twice its usual CPU time, and this much more.
const SPARE_CPU_MICROS: u64 = 6_000_000;
/// A mutation may allocate without end. No test needs this much.
const MEMORY_BYTES_MAX: u64 = 8 << 30;
/// A test binary also hangs if it runs for this long, however busy the machine is.
const WAIT_MAX: Duration = Duration::from_mins(5);
/// The polling interval for a test binary's exit.
const POLL_INTERVAL: Duration = Duration::from_millis(2);
/// The number of seeds of the random test, per mutation.
const SEEDS: &str = "30";

/// The result of testing a mutation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    /// A test failed.
    Caught,
    /// A test did not end.
    Hangs,
    /// All tests passed.
    Missed,
}

/// One test binary.
#[derive(Clone, Debug)]
pub(super) struct Test {
    /// The name of the crate's folder and of the target, such as `kv/lua`.
    pub(super) name: String,
    /// Only the tests with one of these texts in their names run; all if there is none.
    pub(super) filters: Vec<&'static str>,
    program: PathBuf,
    folder: PathBuf,
}

/// Test binaries that pass without a mutation, each with its CPU microseconds, the quickest first.
pub(super) struct Suite(Vec<(u64, Test)>);

impl Suite {
    /// Runs the tests without a mutation.
    pub(super) fn timed(tests: Vec<Test>) -> anyhow::Result<Self> {
        let mut timed = Vec::new();
        for test in tests {
            test.check_filters()?;
            let (outcome, cpu_micros) = test.run(None, u64::MAX);
            ensure!(outcome == Outcome::Missed, "{} fails without any change", test.name);
            timed.push((cpu_micros, test));
        }
        timed.sort_by_key(|(cpu_micros, _)| *cpu_micros);
        Ok(Self(timed))
    }

    /// The CPU time of all tests without a mutation.
    pub(super) fn cpu_micros(&self) -> u64 {
        self.0.iter().map(|(cpu_micros, _)| cpu_micros).sum()
    }

    /// Runs the tests for each of these mutations, on all cores.
    pub(super) fn hunt(&self, mutants: &[usize]) -> BTreeMap<usize, Outcome> {
        let next = AtomicUsize::new(0);
        let outcomes = Mutex::new(BTreeMap::new());
        let hunter = || {
            while let Some(&id) = mutants.get(next.fetch_add(1, Ordering::Relaxed)) {
                let outcome = self.outcome_of(id);
                let mut outcomes = outcomes.lock().expect("no thread panics with the lock");
                outcomes.insert(id, outcome);
                if outcomes.len() % 100 == 0 {
                    eprintln!("{} of {} changes tried", outcomes.len(), mutants.len());
                }
            }
        };
        thread::scope(|scope| {
            for _ in 0..cores().get() {
                scope.spawn(hunter);
            }
        });
        outcomes.into_inner().expect("all threads have ended")
    }

    fn outcome_of(&self, id: usize) -> Outcome {
        for (usual_micros, test) in &self.0 {
            let (outcome, _) = test.run(Some(id), 2 * usual_micros + SPARE_CPU_MICROS);
            if outcome != Outcome::Missed {
                return outcome;
            }
        }
        Outcome::Missed
    }
}

impl Test {
    /// The test binaries of a build.
    pub(super) fn all_of(built: &Build) -> Vec<Self> {
        let tests = built.messages.iter().filter(|message| message["profile"]["test"] == true);
        tests.filter_map(Self::of).collect()
    }

    fn of(message: &Value) -> Option<Self> {
        let folder = Path::new(message["manifest_path"].as_str()?).parent()?;
        let target = message["target"]["name"].as_str()?;
        Some(Self {
            name: format!("{}/{target}", folder.file_name()?.display()),
            filters: Vec::new(),
            program: message["executable"].as_str()?.into(),
            folder: folder.to_owned(),
        })
    }

    fn check_filters(&self) -> anyhow::Result<()> {
        let listed = Command::new(&self.program).arg("--list").output()?;
        let names = String::from_utf8_lossy(&listed.stdout);
        for filter in &self.filters {
            ensure!(names.contains(filter), "'{filter}' selects no test of {}", self.name);
        }
        Ok(())
    }

    /// Runs the binary with one mutation. Also returns its CPU microseconds.
    fn run(&self, id: Option<usize>, cpu_micros_max: u64) -> (Outcome, u64) {
        let mut command = Command::new(&self.program);
        command.args(&self.filters).args(["--include-ignored", "--test-threads", "1"]);
        command.current_dir(&self.folder).stdout(Stdio::null()).stderr(Stdio::null());
        command.env(VARIABLE, id.map_or(0, |id| id + 1).to_string()).env("RAFT_SEEDS", SEEDS);
        // A failure is all that counts, so no property test shrinks or stores its case.
        command.env("PROPTEST_MAX_SHRINK_ITERS", "0");
        command.env("PROPTEST_DISABLE_FAILURE_PERSISTENCE", "1");
        let mut child = command.spawn().expect("the test was built just now");
        let limit = Rlimit { current: Some(MEMORY_BYTES_MAX), maximum: None };
        // The test may have ended already.
        let _ = prlimit(Some(Pid::from_child(&child)), Resource::Data, limit);
        let began = Instant::now();
        loop {
            let cpu_micros = cpu::of_process(child.id());
            if let Some(status) = child.try_wait().expect("it is a child of this process") {
                let outcome = if status.success() { Outcome::Missed } else { Outcome::Caught };
                return (outcome, cpu_micros);
            }
            if began.elapsed() > WAIT_MAX || cpu_micros > cpu_micros_max {
                let _ = child.kill();
                let _ = child.wait();
                return (Outcome::Hangs, cpu_micros);
            }
            thread::sleep(POLL_INTERVAL);
        }
    }
}
