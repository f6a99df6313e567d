//! Tests your state machine under seeded faults, in virtual time.
//!
//! A [`Simulation`] runs five real replicas in one thread, with their logs in memory. The replicas
//! crash, stall, lose links and disks, restore snapshots, and change their members. Meanwhile a
//! *reference machine* applies each committed command once, and meets no fault. Every reply of
//! every replica must equal the reference machine's, and so must each [digest] and [view].
//!
//! ```
//! # use std::io::{self, Read};
//! # use flotilla_raft_host::{Snapshot, StateMachine};
//! # #[derive(Default)]
//! # struct Journal(Vec<u8>);
//! # impl StateMachine for Journal {
//! #     fn apply(&mut self, command: &[u8]) -> Vec<u8> {
//! #         self.0.extend(command);
//! #         self.0.len().to_string().into_bytes()
//! #     }
//! #     fn snapshot(&self) -> Snapshot {
//! #         self.0.clone().into()
//! #     }
//! #     fn restore(&mut self, snapshot: &mut dyn Read) -> io::Result<()> {
//! #         self.0.clear();
//! #         snapshot.read_to_end(&mut self.0).map(drop)
//! #     }
//! # }
//! use flotilla_raft_host::simulation::Simulation;
//!
//! let simulation = Simulation::in_memory(Journal::default).with_view(|it| it.0.clone());
//! simulation.run(0..2, |random| format!("line {}", random.below(100))).unwrap();
//! ```
//!
//! The simulation finds only differences that a reply, a digest or a view shows. A seed repeats its
//! run exactly, if the machine is deterministic.
//!
//! [digest]: crate::StateMachine::digest
//! [view]: Simulation::with_view

mod faults;
mod observed;
mod reference;
mod requests;
mod sandbox;
#[cfg(test)]
mod tests;
mod world;

use std::fmt;
use std::ops::Range;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;
use std::sync::Arc;

use faults::{Operator, recover};
pub use flotilla_raft::SplitMix64;
use observed::{Kind, UserProgram};
use reference::{Reference, SharedReference};
use requests::proposal;
use sandbox::Sandbox;
use world::{MILLISECOND, NODES, SECOND, World};

use crate::error::panic_text;
use crate::{COMMAND_BYTES_MAX, DiskMachine, Failure, StateMachine};

/// The virtual time for which a run has faults.
const FAULTS_MICROS: u64 = 12 * SECOND;
/// The clients and the operator act this often.
const STEP_MICROS: u64 = 20 * MILLISECOND;
/// A client proposes up to this many commands at once, which then share an entry.
const BURST_MAX: u64 = 3;

/// Creates a machine, whose files belong into this directory.
type Factory<M> = Arc<dyn Fn(&Path) -> M>;
/// Describes a machine's state.
type View<M> = Arc<dyn Fn(&M) -> String + Send + Sync>;

/// A test of one kind of machine. See the [module's page](self).
pub struct Simulation<M> {
    kind: Kind<M>,
    factory: Factory<M>,
    view: Option<View<M>>,
    version: u32,
}

impl<M: StateMachine> Simulation<M> {
    /// Tests the machines that `create` returns, each in the initial state.
    pub fn in_memory(create: impl Fn() -> M + 'static) -> Self {
        Self::new(Kind::in_memory(), Arc::new(move |_| create()))
    }
}

impl<M: DiskMachine> Simulation<M> {
    /// Tests the machines that `create` returns. Each must keep all its files in the given
    /// directory, a real and temporary one, and must change them only within its methods.
    ///
    /// A crash keeps the files as they are, and loses what the machine has only in memory. Some
    /// calls of [`Commands::run`](crate::Commands::run) fail with a full disk after their commands.
    /// The simulation can't cut a method short, nor tell whether a sync has reached the disk.
    pub fn on_disk(create: impl Fn(&Path) -> M + 'static) -> Self {
        Self::new(Kind::on_disk(), Arc::new(create))
    }
}

impl<M: Send + 'static> Simulation<M> {
    fn new(kind: Kind<M>, factory: Factory<M>) -> Self {
        Self { kind, factory, view: None, version: 0 }
    }

    /// Also compares this view of the state, for state that only reads show. The `Debug` texts of
    /// equal states must be equal, so sort the entries of a `HashMap`.
    pub fn with_view<V: fmt::Debug>(self, view: impl Fn(&M) -> V + Send + Sync + 'static) -> Self {
        Self { view: Some(Arc::new(move |machine| format!("{:?}", view(machine)))), ..self }
    }

    /// Gives all replicas this [`Config::version`](crate::Config::version), in place of 0.
    pub fn with_version(self, version: u32) -> Self {
        Self { version, ..self }
    }

    /// Runs a group for each seed, and returns the first fault of the machine. A run proposes about
    /// 500 results of `command`, which should draw all its choices from the given generator.
    ///
    /// Panics if there is no seed.
    pub fn run<C: Into<Vec<u8>>>(
        &self,
        seeds: Range<u64>,
        mut command: impl FnMut(&mut SplitMix64) -> C,
    ) -> Result<Report, Finding> {
        assert!(!seeds.is_empty(), "a simulation needs at least one seed");
        let mut report = Report::default();
        for seed in seeds {
            let run = || self.run_seed(seed, &mut |random| command(random).into(), &mut report);
            let result = catch_unwind(AssertUnwindSafe(run));
            let result = result.unwrap_or_else(|panic| Err(panic_text(&*panic)));
            result.map_err(|text| Finding { seed, text })?;
        }
        Ok(report)
    }

    fn run_seed(
        &self,
        seed: u64,
        command: &mut dyn FnMut(&mut SplitMix64) -> Vec<u8>,
        report: &mut Report,
    ) -> Result<(), String> {
        // The machines are dropped before their directories.
        let sandbox = Sandbox::new();
        let machine = (self.factory)(&self.kind.prepare(&sandbox.directory("reference")));
        let reference = Reference::start(machine, self.kind, self.view.clone())?;
        let program = |node| UserProgram::new(self, node, &sandbox, reference.clone());
        let mut world = World::start_all(seed, self.version, |_| (0..NODES).map(program).collect());
        let mut operator = Operator::new(&mut world, self.version);
        // The group is founded, and reaches its version.
        world.run(SECOND);
        let steps_per_fault = 3 + world.random.below(15);
        while world.now < FAULTS_MICROS {
            propose_some(&mut world, command)?;
            world.run(STEP_MICROS);
            if world.random.below(steps_per_fault) == 0 {
                operator.disturb(&mut world);
                report.faults += 1;
            }
            check(&world, &reference)?;
            operator.attend(&mut world);
        }
        recover(&mut world, &mut operator, |world| check(world, &reference).map(|()| true))?;
        report.commands += reference.lock().commands() as u64;
        report.restores += world.restores;
        Ok(())
    }
}

impl<M> fmt::Debug for Simulation<M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Simulation").finish_non_exhaustive()
    }
}

/// Proposes a few commands at a member, in every second call. The machines report the replies.
fn propose_some<M: Send + 'static>(
    world: &mut World<UserProgram<M>>,
    command: &mut dyn FnMut(&mut SplitMix64) -> Vec<u8>,
) -> Result<(), String> {
    if world.random.below(2) == 0 {
        return Ok(());
    }
    let mut requests = Vec::new();
    for _ in 0..=world.random.below(BURST_MAX) {
        let bytes = command(&mut world.random);
        if bytes.len() > COMMAND_BYTES_MAX {
            return Err(crate::Cause::TooLarge { bytes: bytes.len() }.to_string());
        }
        requests.push(proposal(None, bytes).0);
    }
    let node = world.choose_node();
    world.request(node, requests);
    Ok(())
}

/// Fails if a machine has differed from the reference machine, or has stopped its replica.
fn check<M: Send + 'static>(
    world: &World<UserProgram<M>>,
    reference: &SharedReference<M>,
) -> Result<(), String> {
    reference.lock().verdict()?;
    for (number, node) in world.nodes.iter().enumerate() {
        if let Some(failure @ (Failure::StateMachine(_) | Failure::Aborted(_))) = &node.failure {
            return Err(format!("at replica {number}, {failure}"));
        }
    }
    Ok(())
}

/// The totals of the runs that a machine has passed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Report {
    /// The commands that were committed.
    pub commands: u64,
    /// The faults that began or ended.
    pub faults: u64,
    /// The snapshots that machines have restored.
    pub restores: u64,
}

/// A fault that a run has found. `Debug` prints the same text as `Display`, for `unwrap`.
#[derive(Clone, PartialEq, Eq, thiserror::Error)]
#[error("seed {seed}: {text}")]
#[non_exhaustive]
pub struct Finding {
    /// The seed of the run.
    pub seed: u64,
    /// The difference or the failure, and its likely cause.
    pub text: String,
}

impl fmt::Debug for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}
