//! The table as a machine on disk, with files that lose their last changes in a power failure.

use std::io::{self, Read};
use std::sync::{Arc, Mutex, MutexGuard};

use super::table::Table;
use crate::{Commands, DiskMachine, Record, Snapshot, StateMachine};

/// The files become durable by themselves after this many changes, as a page cache does.
const UNSYNCED_CHANGES_MAX: u64 = 37;

/// The files of one node's machine. Clones refer to the same files.
#[derive(Clone, Default)]
pub(super) struct Files(Arc<Mutex<Content>>);

#[derive(Default)]
pub(super) struct Content {
    written: Image,
    durable: Image,
    unsynced_changes: u64,
    /// Whether each change fails for lack of room.
    pub(super) is_full: bool,
    /// Whether the next change reports a full disk, although it is stored.
    pub(super) fails_late: bool,
    /// The number of commands that were run, and of snapshots that were taken.
    pub(super) commands: u64,
    pub(super) snapshots: u64,
}

#[derive(Clone, Default)]
struct Image {
    /// `None` for the initial state.
    table: Option<Table>,
    records: Vec<u8>,
}

impl Files {
    pub(super) fn lock(&self) -> MutexGuard<'_, Content> {
        self.0.lock().expect("no panic holds the files")
    }
}

impl Content {
    pub(super) fn lose_unsynced(&mut self) {
        self.written = self.durable.clone();
    }

    fn sync(&mut self) {
        self.durable = self.written.clone();
        self.unsynced_changes = 0;
    }

    /// Stores a state and its record atomically.
    fn store(&mut self, table: &Table, record: &Record) -> io::Result<()> {
        if self.is_full {
            return Err(io::ErrorKind::StorageFull.into());
        }
        self.written.table = Some(table.without_files());
        if record.replaces_earlier {
            self.written.records.clear();
        }
        self.written.records.extend(&record.bytes);
        self.unsynced_changes += 1;
        if self.unsynced_changes == UNSYNCED_CHANGES_MAX {
            self.sync();
        }
        if std::mem::take(&mut self.fails_late) {
            return Err(io::ErrorKind::StorageFull.into());
        }
        Ok(())
    }
}

impl Table {
    fn without_files(&self) -> Self {
        Self { files: None, ..self.clone() }
    }

    fn files(&self) -> Files {
        self.files.clone().expect("a machine on disk has files")
    }

    /// Changes a copy of the state, stores it, and then shows whatever the files have.
    fn transact(&mut self, change: impl FnOnce(&mut Self) -> io::Result<Record>) -> io::Result<()> {
        let mut changed = self.clone();
        let result = change(&mut changed).and_then(|it| self.files().lock().store(&changed, &it));
        self.open()?;
        result
    }
}

impl DiskMachine for Table {
    fn open(&mut self) -> io::Result<Vec<u8>> {
        let Image { table, records } = self.files().lock().written.clone();
        if let Some(table) = table {
            *self = Self { files: self.files.take(), flaw: self.flaw, ..table };
        }
        Ok(records)
    }

    fn apply(&mut self, commands: Commands<'_>) -> io::Result<()> {
        self.transact(|table| {
            commands.run(|command| {
                table.files().lock().commands += 1;
                table.try_apply(command)
            })
        })
    }

    fn sync(&mut self) -> io::Result<()> {
        self.files().lock().sync();
        Ok(())
    }

    fn snapshot(&mut self) -> io::Result<Snapshot> {
        self.files().lock().snapshots += 1;
        Ok(StateMachine::snapshot(self))
    }

    fn restore(&mut self, snapshot: &mut dyn Read, record: &Record) -> io::Result<()> {
        self.transact(|table| StateMachine::restore(table, snapshot).map(|()| record.clone()))
    }

    fn digest(&self) -> io::Result<Option<u64>> {
        Ok(StateMachine::digest(self))
    }
}
