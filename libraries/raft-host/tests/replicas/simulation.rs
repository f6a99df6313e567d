//! The public simulation passes sound machines, and finds the usual bugs of both kinds.

use std::collections::{BTreeMap, HashMap};
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use flotilla_raft_host::simulation::{Finding, Report, Simulation, SplitMix64};
use flotilla_raft_host::{Commands, DiskMachine, Record, Snapshot, StateMachine};

const SEEDS: std::ops::Range<u64> = 0..10;

#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Bug {
    #[default]
    None,
    /// `expire` takes the first lease that a `HashMap` yields.
    IteratesHashMap,
    SnapshotForgetsCounter,
    /// No reply shows this field.
    SnapshotForgetsLastHolder,
    RestoreKeepsOldLeases,
    Panics,
    /// Only the destructor writes the counter to its file.
    StoresCounterLate,
    /// A failed `apply` leaves its changes in memory.
    UndoesNothing,
}

/// Grants leases with rising numbers.
#[derive(Clone, Default)]
struct Leases {
    numbers: HashMap<String, u64>,
    counter: u64,
    last_holder: String,
    bug: Bug,
}

impl StateMachine for Leases {
    fn apply(&mut self, command: &[u8]) -> Vec<u8> {
        if command == b"expire" {
            let holder = match self.bug {
                Bug::IteratesHashMap => self.numbers.keys().next(),
                _ => self.numbers.keys().min(),
            };
            let holder = holder.cloned().unwrap_or_default();
            self.numbers.remove(&holder);
            return holder.into_bytes();
        }
        assert!(self.bug != Bug::Panics || self.counter < 50, "out of numbers");
        self.counter += 1;
        self.last_holder = String::from_utf8_lossy(command).into_owned();
        self.numbers.insert(self.last_holder.clone(), self.counter);
        self.counter.to_string().into_bytes()
    }

    /// The bytes depend on the order of the `HashMap`, which is no bug.
    fn snapshot(&self) -> Snapshot {
        let counter = if self.bug == Bug::SnapshotForgetsCounter { 0 } else { self.counter };
        let holder =
            if self.bug == Bug::SnapshotForgetsLastHolder { "" } else { &self.last_holder };
        serde_json::to_vec(&(&self.numbers, counter, holder)).expect("valid JSON").into()
    }

    fn restore(&mut self, snapshot: &mut dyn Read) -> io::Result<()> {
        let numbers: HashMap<String, u64>;
        (numbers, self.counter, self.last_holder) = serde_json::from_reader(snapshot)?;
        if self.bug != Bug::RestoreKeepsOldLeases {
            self.numbers.clear();
        }
        self.numbers.extend(numbers);
        Ok(())
    }
}

/// The leases in one file, which begins with the records.
struct LeaseFile {
    path: PathBuf,
    leases: Leases,
    records: Vec<u8>,
}

impl LeaseFile {
    fn new(directory: &Path, bug: Bug) -> Self {
        let path = directory.join("leases");
        let mut leases = Leases { bug, ..Leases::default() };
        let mut records = Vec::new();
        if let Ok(bytes) = std::fs::read(&path) {
            let (length, rest) = bytes.split_first_chunk().expect("a whole file");
            let (stored, mut state) = rest.split_at(usize::from_le_bytes(*length));
            records = stored.to_vec();
            leases.restore(&mut state).expect("a whole file");
        }
        Self { path, leases, records }
    }

    fn store(&mut self, leases: Leases, record: &Record) -> io::Result<()> {
        if record.replaces_earlier {
            self.records.clear();
        }
        self.records.extend(&record.bytes);
        self.leases = leases;
        let counter =
            if self.leases.bug == Bug::StoresCounterLate { 0 } else { self.leases.counter };
        self.write(counter)
    }

    fn write(&self, counter: u64) -> io::Result<()> {
        let mut bytes = [&self.records.len().to_le_bytes(), &self.records[..]].concat();
        Leases { counter, bug: Bug::None, ..self.leases.clone() }
            .snapshot()
            .write_to(&mut bytes)?;
        // A file system may sync a file that is truncated and written again.
        let _ = std::fs::remove_file(&self.path);
        std::fs::write(&self.path, bytes)
    }
}

impl Drop for LeaseFile {
    fn drop(&mut self) {
        let _ = self.write(self.leases.counter);
    }
}

impl DiskMachine for LeaseFile {
    fn open(&mut self) -> io::Result<Vec<u8>> {
        Ok(self.records.clone())
    }

    fn apply(&mut self, commands: Commands<'_>) -> io::Result<()> {
        let mut changed = self.leases.clone();
        let record = commands.run(|command| changed.try_apply(command));
        if self.leases.bug == Bug::UndoesNothing {
            self.leases = changed.clone();
        }
        self.store(changed, &record?)
    }

    fn sync(&mut self) -> io::Result<()> {
        Ok(())
    }

    fn snapshot(&mut self) -> io::Result<Snapshot> {
        Ok(self.leases.snapshot())
    }

    fn restore(&mut self, snapshot: &mut dyn Read, record: &Record) -> io::Result<()> {
        let mut changed = self.leases.clone();
        changed.restore(snapshot)?;
        self.store(changed, record)
    }
}

fn command(random: &mut SplitMix64) -> String {
    if random.below(3) == 0 { "expire".to_owned() } else { format!("client{}", random.below(20)) }
}

fn in_memory(bug: Bug) -> Simulation<Leases> {
    Simulation::in_memory(move || Leases { bug, ..Leases::default() })
}

fn on_disk(bug: Bug) -> Simulation<LeaseFile> {
    Simulation::on_disk(move |directory| LeaseFile::new(directory, bug))
}

#[track_caller]
fn assert_finds(result: Result<Report, Finding>, cause: &str) {
    let finding = result.expect_err("the machine has a bug");
    assert!(finding.text.contains(cause), "{finding}");
}

#[test]
fn sound_machines_pass_and_a_seed_repeats_its_run() {
    let view = |it: &Leases| (BTreeMap::from_iter(it.numbers.clone()), it.last_holder.clone());
    let simulation = in_memory(Bug::None).with_view(view);
    let report = simulation.run(0..2, command).expect("the machine is sound");
    assert_eq!(simulation.run(0..2, command), Ok(report));
    for report in [report, on_disk(Bug::None).run(0..2, command).expect("the machine is sound")] {
        assert!(report.commands > 200 && report.faults > 20 && report.restores > 0, "{report:?}");
    }
}

#[test]
fn machine_that_iterates_a_hash_map_is_found() {
    assert_finds(in_memory(Bug::IteratesHashMap).run(SEEDS, command), "the order of a HashMap");
    assert_finds(on_disk(Bug::IteratesHashMap).run(SEEDS, command), "the order of a HashMap");
}

#[test]
fn snapshot_that_forgets_a_field_is_found() {
    let cause = "state that `snapshot` leaves out";
    assert_finds(in_memory(Bug::SnapshotForgetsCounter).run(SEEDS, command), cause);
    assert_finds(on_disk(Bug::SnapshotForgetsCounter).run(SEEDS, command), cause);
    let viewed = in_memory(Bug::SnapshotForgetsLastHolder).with_view(|it| it.last_holder.clone());
    assert_finds(viewed.run(SEEDS, command), "has the view '\"\"'");
}

#[test]
fn restore_that_keeps_old_state_is_found() {
    let found = in_memory(Bug::RestoreKeepsOldLeases).run(SEEDS, command);
    assert_finds(found, "`restore` does not replace");
}

#[test]
fn files_that_disagree_with_their_records_are_found() {
    assert_finds(on_disk(Bug::StoresCounterLate).run(SEEDS, command), "not stored together");
    assert_finds(on_disk(Bug::UndoesNothing).run(SEEDS, command), "does not undo");
}

#[test]
fn panic_is_found_with_its_seed() {
    let finding = in_memory(Bug::Panics).run(7..8, command).expect_err("the machine has a bug");
    assert!(finding.seed == 7 && finding.text.contains("out of numbers"), "{finding}");
}

#[test]
fn commands_get_the_chosen_version() {
    struct Versioned;

    impl StateMachine for Versioned {
        fn apply(&mut self, _: &[u8]) -> Vec<u8> {
            unreachable!("a replica calls only try_apply")
        }

        fn try_apply(&mut self, command: flotilla_raft_host::Command<'_>) -> io::Result<Vec<u8>> {
            assert_eq!(command.version, 3);
            Ok(Vec::new())
        }

        fn snapshot(&self) -> Snapshot {
            Vec::new().into()
        }

        fn restore(&mut self, _: &mut dyn Read) -> io::Result<()> {
            Ok(())
        }
    }
    Simulation::in_memory(|| Versioned).with_version(3).run(0..1, command).expect("version 3");
}
