//! Requests that end a process or panic, and the crash notes that outlast a process (P13).
//!
//! A machine can be given a [`Poison`]. A script or a step of a transaction whose arguments contain
//! [`MARK`] then panics there. If the poison kills, no note is stored from that moment on, and the
//! turn ends the process before any of its outputs leaves.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use flotilla_kv::rare;
use flotilla_node::crash_notes::{CrashNotes, Ending, ShardNote};
use flotilla_shard::ShardId;

/// The bytes that make a request poisonous.
pub(crate) const MARK: &str = "poison";

/// The effect of a marked request on a machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[cfg_attr(not(test), expect(dead_code, reason = "only scenarios in tests poison a machine"))]
pub(crate) enum Poison {
    Kills,
    Panics,
}

thread_local! {
    /// The poison of the machine whose turn it is.
    static POISON: Cell<Option<Poison>> = const { Cell::new(None) };
    /// Whether that machine's process has died in this turn.
    static HAS_DIED: Cell<bool> = const { Cell::new(false) };
}

/// Makes the following work that of a machine with this poison.
pub(crate) fn begin_turn(poison: Option<Poison>) {
    POISON.set(poison);
    HAS_DIED.set(false);
    rare::set_killer(poison.is_some().then_some(kill_if_marked));
}

/// Whether a request has killed the process since [`begin_turn`].
pub(crate) fn has_died() -> bool {
    HAS_DIED.get()
}

fn kill_if_marked(command: &[u8]) {
    if command.windows(MARK.len()).any(|it| it == MARK.as_bytes()) {
        HAS_DIED.set(POISON.get() == Some(Poison::Kills));
        // Unlike `panic!`, this prints nothing.
        std::panic::resume_unwind(Box::new(MARK));
    }
}

/// The file with a machine's crash notes.
#[derive(Debug, Default)]
pub(crate) struct CrashFile {
    notes: Arc<Mutex<BTreeMap<ShardId, ShardNote>>>,
    /// The way in which the last process has ended.
    pub(crate) ending: Ending,
    /// The number of processes that requests have killed.
    pub(crate) deaths: u32,
}

impl CrashFile {
    /// Returns the notes for a new process. Those beside a log that `is_fresh` are dropped.
    pub(crate) fn open(&mut self, is_fresh: bool) -> Arc<CrashNotes> {
        if is_fresh {
            self.notes = Arc::default();
            self.ending = Ending::Orderly;
        }
        HAS_DIED.set(false);
        let file = Arc::clone(&self.notes);
        let found = file.lock().expect("a store does not panic").clone();
        let store = move |shard, note: &ShardNote| {
            if !has_died() {
                file.lock().expect("a store does not panic").insert(shard, note.clone());
            }
        };
        let notes = CrashNotes::new(found, self.ending, Box::new(store));
        notes.store_all();
        Arc::new(notes)
    }
}
