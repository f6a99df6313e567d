//! One interface for both kinds of state machine.
//!
//! A [`StateMachine`] is a [`DiskMachine`] that stores nothing: it has no records at a start, and
//! so gets the newest snapshot and all later commands. The rest of the host asks for the kind only
//! where durability matters: before it applies an entry, and before it shortens the log.

use std::io::{self, Read};

use super::Application;
use crate::{Commands, DiskMachine, Record, Snapshot, StateMachine};

/// A user's machine of either kind.
pub(crate) struct AnyMachine<M> {
    pub(super) methods: Box<dyn Methods<M>>,
    pub(super) is_on_disk: bool,
}

impl<M: StateMachine> AnyMachine<M> {
    pub(crate) fn in_memory(machine: M) -> Self {
        Self { methods: Box::new(InMemory(machine)), is_on_disk: false }
    }
}

impl<M: DiskMachine> AnyMachine<M> {
    pub(crate) fn on_disk(machine: M) -> Self {
        Self { methods: Box::new(OnDisk(machine)), is_on_disk: true }
    }
}

/// The methods of [`DiskMachine`], and the user's value for queries.
pub(super) trait Methods<M>: Send {
    fn machine(&self) -> &M;
    fn open(&mut self) -> io::Result<Vec<u8>>;
    fn apply(&mut self, application: Application<'_>) -> io::Result<()>;
    fn sync(&mut self) -> io::Result<()>;
    fn snapshot(&mut self) -> io::Result<Snapshot>;
    fn restore(&mut self, snapshot: &mut dyn Read, record: &dyn Fn() -> Record) -> io::Result<()>;
    fn digest(&self) -> io::Result<Option<u64>>;
}

struct InMemory<M>(M);

impl<M: StateMachine> Methods<M> for InMemory<M> {
    fn machine(&self) -> &M {
        &self.0
    }

    fn open(&mut self) -> io::Result<Vec<u8>> {
        Ok(Vec::new())
    }

    fn apply(&mut self, mut application: Application<'_>) -> io::Result<()> {
        // This machine can't undo a command, so even a full disk must not look worth a retry.
        application.run(|command| self.0.try_apply(command)).map_err(io::Error::other)
    }

    fn sync(&mut self) -> io::Result<()> {
        unreachable!("only a snapshot makes a state in memory durable")
    }

    fn snapshot(&mut self) -> io::Result<Snapshot> {
        Ok(self.0.snapshot())
    }

    fn restore(&mut self, snapshot: &mut dyn Read, _: &dyn Fn() -> Record) -> io::Result<()> {
        self.0.restore(snapshot)
    }

    fn digest(&self) -> io::Result<Option<u64>> {
        Ok(self.0.digest())
    }
}

struct OnDisk<M>(M);

impl<M: DiskMachine> Methods<M> for OnDisk<M> {
    fn machine(&self) -> &M {
        &self.0
    }

    fn open(&mut self) -> io::Result<Vec<u8>> {
        self.0.open()
    }

    fn apply(&mut self, application: Application<'_>) -> io::Result<()> {
        self.0.apply(Commands::new(|apply| application.run_with_record(apply)))
    }

    fn sync(&mut self) -> io::Result<()> {
        self.0.sync()
    }

    fn snapshot(&mut self) -> io::Result<Snapshot> {
        self.0.snapshot()
    }

    fn restore(&mut self, snapshot: &mut dyn Read, record: &dyn Fn() -> Record) -> io::Result<()> {
        self.0.restore(snapshot, &record())
    }

    fn digest(&self) -> io::Result<Option<u64>> {
        self.0.digest()
    }
}
