//! The notes by which a node learns in which entry its previous process has died (P13).
//!
//! A killed process reports nothing. So a replica notes an entry before it applies that entry, and
//! withdraws the note afterwards. The driver keeps the notes in a file that it never syncs: the
//! kernel's cache outlives a process, and a power cut is no fault of an entry.
//!
//! | a process dies or panics in an entry | that entry is then | and the replica |
//! |---|---|---|
//! | for the first time | a *suspect* | applies it again, and notes each of its requests |
//! | that is a suspect | *fatal* | halts |
//!
//! Invariant: an entry becomes fatal only after two failures in that entry, without a success in
//! between. So crashes at other moments halt no replica, however many they are.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Mutex, MutexGuard, PoisonError};

use flotilla_kv::machine::RunningRequest;
use flotilla_shard::ShardId;
use serde::{Deserialize, Serialize};

/// A shard keeps this many suspects. Near a memory limit, replays die in neighbouring entries.
const SUSPECTS_MAX: usize = 16;
/// A note keeps this many characters of a panic's message.
const MESSAGE_CHARS_MAX: usize = 200;

/// The reason why a replica has halted.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Halt {
    /// The index of the entry that the replica does not pass.
    pub entry: u64,
    /// What has happened.
    pub cause: HaltCause,
    /// The request that the entry was running, if any.
    pub request: Option<RunningRequest>,
}

/// The kind of a [`Halt`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum HaltCause {
    /// Two processes have died in the entry.
    Died,
    /// The entry has failed twice, at last by a panic with this message.
    Panicked(String),
    /// The table's state hash differs from the leader's, as this message says.
    Diverged(String),
    /// The replica's snapshot has the effects of a request that an operator has skipped.
    Outdated,
}

impl Halt {
    /// Whether the entry itself has failed, so that a retry or a skip may help.
    pub fn is_of_entry(&self) -> bool {
        matches!(self.cause, HaltCause::Died | HaltCause::Panicked(_))
    }

    /// Describes the halt to any user.
    pub fn text(&self) -> String {
        self.describe(self.request.as_ref().map(|request| &request.text))
    }

    /// Describes the halt to an administrator, who may see the request's keys.
    pub fn text_with_keys(&self) -> String {
        self.describe(self.request.as_ref().map(|request| &request.text_with_keys))
    }

    fn describe(&self, request: Option<&String>) -> String {
        let entry = self.entry;
        let cause = match &self.cause {
            HaltCause::Died => format!("the process has died twice in entry {entry}"),
            HaltCause::Panicked(message) => format!("entry {entry} panics ({message})"),
            HaltCause::Diverged(message) => message.clone(),
            HaltCause::Outdated => {
                format!("its snapshot includes the skipped request of entry {entry}")
            }
        };
        match request {
            Some(request) => format!("{cause}, while running {request}"),
            None => cause,
        }
    }
}

/// An entry that is being applied.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Running {
    /// The entry's index.
    pub entry: u64,
    /// The last request that the entry has begun; noted only for a suspect.
    pub request: Option<RunningRequest>,
}

/// The note of one shard.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShardNote {
    /// The highest entry that this node is known to have applied, in any process.
    pub applied: u64,
    /// The suspects, oldest first.
    pub suspects: Vec<u64>,
    /// The entry that is being applied.
    pub running: Option<Running>,
    /// The fatal entry.
    pub fatal: Option<Halt>,
}

impl ShardNote {
    /// Counts a failure against an entry.
    fn blame(&mut self, running: Running, cause: HaltCause) {
        let Running { entry, request } = running;
        if self.suspects.contains(&entry) {
            self.fatal = Some(Halt { entry, cause, request });
            return;
        }
        if self.suspects.len() == SUSPECTS_MAX {
            self.suspects.remove(0);
        }
        self.suspects.push(entry);
    }
}

/// The way in which a node's previous process has ended.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Ending {
    /// The process has stopped by itself, or there was none.
    #[default]
    Orderly,
    /// The process was killed or has aborted, and its machine has kept running.
    Killed,
    /// The machine has restarted, or the process has left no notes.
    Unknown,
}

/// Puts a shard's note where the next process finds it, before the call returns.
pub type NoteStore = Box<dyn Fn(ShardId, &ShardNote) + Send + Sync>;

/// The notes of a node, which its event loop shares with its jobs. The default stores nothing.
#[derive(Default)]
pub struct CrashNotes {
    notes: Mutex<BTreeMap<ShardId, ShardNote>>,
    store: Option<NoteStore>,
    ending: Ending,
    /// The lock of the job that applies a suspect.
    suspects_turn: Mutex<()>,
}

impl fmt::Debug for CrashNotes {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("CrashNotes").field("notes", &self.notes).finish_non_exhaustive()
    }
}

impl CrashNotes {
    /// Draws the conclusions from the notes that a start has `found`. The driver then calls
    /// [`CrashNotes::store_all`], so that no later start counts the same death again.
    pub fn new(mut found: BTreeMap<ShardId, ShardNote>, ending: Ending, store: NoteStore) -> Self {
        for note in found.values_mut() {
            if let Some(running) = note.running.take()
                && ending == Ending::Killed
            {
                note.blame(running, HaltCause::Died);
            }
        }
        let suspects_turn = Mutex::default();
        Self { notes: Mutex::new(found), store: Some(store), ending, suspects_turn }
    }

    /// Whether the previous process may have died in an entry.
    pub fn follows_crash(&self) -> bool {
        self.ending != Ending::Orderly
    }

    /// Looks at a shard's note.
    pub fn read<T>(&self, shard: ShardId, look: impl FnOnce(&ShardNote) -> T) -> T {
        look(self.lock().entry(shard).or_default())
    }

    /// Stores the notes of all shards.
    pub fn store_all(&self) {
        let shards: Vec<ShardId> = self.lock().keys().copied().collect();
        for shard in shards {
            self.store(shard);
        }
    }

    /// Stores a shard's note.
    pub fn store(&self, shard: ShardId) {
        self.change(shard, |_| {});
    }

    /// Notes that an entry, or one of its requests, is about to run.
    pub fn begin(&self, shard: ShardId, entry: u64, request: Option<RunningRequest>) {
        self.change(shard, |note| note.running = Some(Running { entry, request }));
    }

    /// Notes that an entry is applied. The next `begin` or `store` stores that.
    pub fn end(&self, shard: ShardId, entry: u64) {
        let mut notes = self.lock();
        let note = notes.entry(shard).or_default();
        note.running.take_if(|running| running.entry == entry);
        note.suspects.retain(|suspect| *suspect != entry);
        note.applied = note.applied.max(entry);
    }

    /// Counts a panic against an entry, like a death.
    pub fn on_panic(&self, shard: ShardId, entry: u64, message: &str) {
        let message = message.escape_default().take(MESSAGE_CHARS_MAX).collect();
        self.change(shard, |note| {
            let running = note.running.take().filter(|running| running.entry == entry);
            let running = running.unwrap_or(Running { entry, request: None });
            note.blame(running, HaltCause::Panicked(message));
        });
    }

    /// Withdraws the notes on the running and the fatal entry. A fatal entry stays a suspect, so
    /// its next failure halts the replica again.
    pub fn acquit(&self, shard: ShardId) {
        self.change(shard, |note| {
            note.running = None;
            note.fatal = None;
        });
    }

    /// Waits until no other job applies a suspect. A death would count against both entries.
    pub fn take_suspects_turn(&self) -> MutexGuard<'_, ()> {
        self.suspects_turn.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Changes and stores a note. The lock keeps the stores in the order of the changes.
    fn change(&self, shard: ShardId, change: impl FnOnce(&mut ShardNote)) {
        let mut notes = self.lock();
        let note = notes.entry(shard).or_default();
        change(note);
        if let Some(store) = &self.store {
            store(shard, note);
        }
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<ShardId, ShardNote>> {
        self.notes.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SHARD: ShardId = ShardId(1);

    /// Each process applies the entries up to its number, and ends within that one. Returns the
    /// fatal entry.
    fn fatal_after(ending: Ending, last_entries: &[u64]) -> Option<u64> {
        let mut notes = CrashNotes::default();
        for &last in last_entries {
            (1..last).for_each(|entry| notes.end(SHARD, entry));
            notes.begin(SHARD, last, None);
            let found = notes.lock().clone();
            notes = CrashNotes::new(found, ending, Box::new(|_, _| {}));
        }
        notes.read(SHARD, |note| Some(note.fatal.as_ref()?.entry))
    }

    #[test]
    fn only_the_second_death_in_one_entry_is_fatal() {
        assert_eq!(fatal_after(Ending::Killed, &[5]), None);
        assert_eq!(fatal_after(Ending::Killed, &[5, 5]), Some(5));
        assert_eq!(fatal_after(Ending::Killed, &[5, 4, 5]), Some(5));
        assert_eq!(fatal_after(Ending::Killed, &[5, 6, 5, 7, 6]), None);
    }

    #[test]
    fn power_cuts_and_stops_count_against_no_entry() {
        assert_eq!(fatal_after(Ending::Unknown, &[5, 5, 5]), None);
        assert_eq!(fatal_after(Ending::Orderly, &[5, 5, 5]), None);
    }
}
