//! A user's machine in the simulation: passes each call on, and has the results compared.
//!
//! The comparison needs each machine's count of commands (`reference.rs`). So the count travels
//! with the state: at the beginning of each snapshot, and in each record of a machine on disk.
//!
//! | in | encoding |
//! |---|---|
//! | a snapshot | the count in 8 bytes, little-endian; then the user's bytes |
//! | a record | the count as a number; then the library's record as bytes |

use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use flotilla_raft::codec::{DecodeError, Reader, put_bytes, put_number};

use super::reference::{Past, SharedReference, Subject};
use super::sandbox::{self, Sandbox};
use super::world::Program;
use super::{Factory, Simulation};
use crate::host::AnyMachine;
use crate::{Command, Commands, DiskMachine, Record, Snapshot, StateMachine};

const HAS_ROOM: &str = "the temporary directory is usable, and has room";

/// The calls that differ between a [`StateMachine`] and a [`DiskMachine`].
pub(super) struct Kind<M> {
    is_on_disk: bool,
    pub(super) open: fn(&mut M) -> io::Result<()>,
    /// Applies one command to the reference machine.
    pub(super) apply: fn(&mut M, Command<'_>) -> io::Result<Vec<u8>>,
    pub(super) digest: fn(&M) -> io::Result<Option<u64>>,
    host: fn(Observed<M>) -> AnyMachine<Observed<M>>,
}

impl<M: StateMachine> Kind<M> {
    pub(super) fn in_memory() -> Self {
        Self {
            is_on_disk: false,
            open: |_| Ok(()),
            apply: M::try_apply,
            digest: |machine| Ok(machine.digest()),
            host: AnyMachine::in_memory,
        }
    }
}

impl<M: DiskMachine> Kind<M> {
    pub(super) fn on_disk() -> Self {
        Self {
            is_on_disk: true,
            open: |machine| machine.open().map(drop),
            apply: apply_alone,
            digest: M::digest,
            host: AnyMachine::on_disk,
        }
    }
}

impl<M> Kind<M> {
    /// Creates a machine's directory, if the machine needs one.
    pub(super) fn prepare(&self, directory: &Path) -> PathBuf {
        if self.is_on_disk {
            std::fs::create_dir_all(directory).expect(HAS_ROOM);
        }
        directory.to_owned()
    }
}

impl<M> Clone for Kind<M> {
    fn clone(&self) -> Self {
        *self
    }
}

impl<M> Copy for Kind<M> {}

/// Applies a command in a call of its own, whereas replicas cut the commands as they come.
fn apply_alone<M: DiskMachine>(machine: &mut M, command: Command<'_>) -> io::Result<Vec<u8>> {
    let mut reply = None;
    machine.apply(Commands::new(|apply| {
        reply = Some(apply(command)?);
        Ok(Record { bytes: b"never read".to_vec(), replaces_earlier: true })
    }))?;
    reply.ok_or_else(|| io::Error::other("it has returned before all commands had run"))
}

/// The user's machine at one node, across its restarts.
pub(super) struct UserProgram<M> {
    kind: Kind<M>,
    factory: Factory<M>,
    node: usize,
    directory: PathBuf,
    reference: SharedReference<M>,
    is_full: Arc<AtomicBool>,
    fails_once: Arc<AtomicBool>,
}

impl<M> UserProgram<M> {
    pub(super) fn new(
        simulation: &Simulation<M>,
        node: usize,
        sandbox: &Sandbox,
        reference: SharedReference<M>,
    ) -> Self {
        Self {
            kind: simulation.kind,
            factory: Arc::clone(&simulation.factory),
            node,
            directory: sandbox.directory(&format!("replica-{node}")),
            reference,
            is_full: Arc::default(),
            fails_once: Arc::default(),
        }
    }

    /// The place of the files that the last crash has left.
    fn remains(&self) -> PathBuf {
        self.directory.with_extension("crashed")
    }
}

impl<M: Send + 'static> Program for UserProgram<M> {
    type Machine = Observed<M>;

    fn start(&mut self) -> AnyMachine<Observed<M>> {
        if self.kind.is_on_disk && self.remains().exists() {
            sandbox::remove(&self.directory).expect(HAS_ROOM);
            std::fs::rename(self.remains(), &self.directory).expect(HAS_ROOM);
        }
        (self.kind.host)(Observed {
            machine: (self.factory)(&self.kind.prepare(&self.directory)),
            subject: Subject { node: self.node, count: 0, past: Past::Created },
            reference: self.reference.clone(),
            is_full: Arc::clone(&self.is_full),
            fails_once: Arc::clone(&self.fails_once),
        })
    }

    /// Copies the files before the machine is dropped, since a crash runs no destructor.
    fn crash(&mut self, _is_power_failure: bool) {
        if self.kind.is_on_disk && self.directory.exists() && !self.remains().exists() {
            sandbox::copy(&self.directory, &self.remains()).expect(HAS_ROOM);
        }
    }

    fn wipe(&mut self) {
        sandbox::remove(&self.directory).expect(HAS_ROOM);
        sandbox::remove(&self.remains()).expect(HAS_ROOM);
    }

    fn set_disk_full(&mut self, is_full: bool) {
        self.is_full.store(is_full, Ordering::Relaxed);
    }

    fn fail_next_change(&mut self) {
        self.fails_once.store(true, Ordering::Relaxed);
    }
}

/// A user's machine during one run of its replica.
pub(super) struct Observed<M> {
    machine: M,
    subject: Subject,
    reference: SharedReference<M>,
    /// Whether each change of a machine on disk fails for lack of room.
    is_full: Arc<AtomicBool>,
    /// Whether its next change does.
    fails_once: Arc<AtomicBool>,
}

impl<M> Observed<M> {
    /// Records that the machine has a state of `count` commands, and compares that state.
    fn reach(&mut self, count: usize) -> io::Result<()> {
        self.subject.count = count;
        self.reference.lock().check_state(self.subject, &self.machine)
    }

    fn with_count(&self, snapshot: Snapshot) -> Snapshot {
        let count = self.subject.count as u64;
        Snapshot::deferred(move |out| {
            out.write_all(&count.to_le_bytes())?;
            snapshot.write_to(out)
        })
    }
}

impl<M: StateMachine> StateMachine for Observed<M> {
    fn apply(&mut self, _: &[u8]) -> Vec<u8> {
        unreachable!("a replica calls only try_apply")
    }

    fn try_apply(&mut self, command: Command<'_>) -> io::Result<Vec<u8>> {
        let reply = self.machine.try_apply(command)?;
        self.reference.lock().check_reply(self.subject, command, &reply)?;
        self.reach(self.subject.count + 1)?;
        Ok(reply)
    }

    fn snapshot(&self) -> Snapshot {
        self.with_count(self.machine.snapshot())
    }

    fn restore(&mut self, snapshot: &mut dyn Read) -> io::Result<()> {
        let count = read_count(snapshot)?;
        self.machine.restore(snapshot)?;
        self.subject.past = Past::Restored;
        self.reach(count)
    }
}

impl<M: DiskMachine> DiskMachine for Observed<M> {
    fn open(&mut self) -> io::Result<Vec<u8>> {
        let (count, records) = split_records(&self.machine.open()?).map_err(|_| {
            io::Error::other("it returns other bytes than those of its records, in their order")
        })?;
        if self.subject.past == Past::Created && !records.is_empty() {
            self.subject.past = Past::Reopened;
        }
        self.reach(count)?;
        Ok(records)
    }

    fn apply(&mut self, commands: Commands<'_>) -> io::Result<()> {
        let fails =
            self.fails_once.swap(false, Ordering::Relaxed) || self.is_full.load(Ordering::Relaxed);
        let mut subject = self.subject;
        let result = self.machine.apply(Commands::new(|apply| {
            let record = commands.run(|command| {
                let reply = apply(command)?;
                self.reference.lock().check_reply(subject, command, &reply)?;
                subject.count += 1;
                Ok(reply)
            })?;
            if fails {
                return Err(io::ErrorKind::StorageFull.into());
            }
            Ok(record_with_count(subject.count, &record))
        }));
        match result {
            Ok(()) if fails => Err(io::Error::other("it has ignored the error of Commands::run")),
            Ok(()) => self.reach(subject.count),
            Err(error) => {
                self.subject.past = Past::Failed;
                Err(error)
            }
        }
    }

    fn sync(&mut self) -> io::Result<()> {
        self.machine.sync()
    }

    fn snapshot(&mut self) -> io::Result<Snapshot> {
        let snapshot = self.machine.snapshot()?;
        Ok(self.with_count(snapshot))
    }

    fn restore(&mut self, snapshot: &mut dyn Read, record: &Record) -> io::Result<()> {
        let count = read_count(snapshot)?;
        self.machine.restore(snapshot, &record_with_count(count, record))?;
        self.subject.past = Past::Restored;
        self.reach(count)
    }
}

fn read_count(snapshot: &mut dyn Read) -> io::Result<usize> {
    let mut bytes = [0; 8];
    snapshot.read_exact(&mut bytes)?;
    Ok(u64::from_le_bytes(bytes) as usize)
}

fn record_with_count(count: usize, record: &Record) -> Record {
    let mut bytes = Vec::new();
    put_number(&mut bytes, count as u64);
    put_bytes(&mut bytes, &record.bytes);
    Record { bytes, replaces_earlier: record.replaces_earlier }
}

/// Returns the last count, and the library's records.
fn split_records(stored: &[u8]) -> Result<(usize, Vec<u8>), DecodeError> {
    let mut reader: Reader<'_> = Reader::new(stored);
    let mut count = 0;
    let mut records = Vec::new();
    while !reader.is_empty() {
        count = reader.small("count")?;
        records.extend(reader.bytes("record")?);
    }
    Ok((count, records))
}
