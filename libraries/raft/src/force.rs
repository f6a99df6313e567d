//! Forced recovery: restarts a group that has permanently lost its majority from one survivor.
//!
//! Forced recovery breaks Raft's guarantees: committed entries may be lost, and entries that were
//! never acknowledged may be committed. An operator must decide on it while no replica of the group
//! is running, and must log the returned report. The other survivors are wiped and rejoin under new
//! ids, because their votes and acknowledgements in the old group no longer hold.
//!
//! The survivor appends an entry of a new term that makes it the only voter. This entry supersedes
//! the tail of the log, including any configurations, without editing it.
//!
//! The host calls this on the recovered state, before [`crate::Raft::new`]. `guide.md` lists the
//! operator's steps.

use alloc::vec;
use alloc::vec::Vec;

use crate::configuration::ConfigurationHistory;
use crate::{
    Configuration, Entry, EntryKind, HardState, Index, Payload, Recovered, ReplicaId, Term, Write,
    WriteSeq,
};

/// The result of a forced recovery: the write to perform and the facts to log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ForcedRecovery {
    /// The write that must be durable before the replica starts.
    pub write: Write,
    /// The state on disk after that write.
    pub recovered: Recovered,
    /// The survivor's previous configuration.
    pub before: Configuration,
    /// The entries above this index may or may not have been committed before; now they will be.
    pub doubtful_after: Index,
    /// The number of entries dropped because the first of them was damaged beyond repair.
    pub dropped: u64,
}

impl Recovered {
    /// The term and index of the last entry. The survivor with the greatest value has the most
    /// up-to-date log.
    pub fn last(&self) -> (Term, Index) {
        let snapshot = (self.snapshot.term, self.snapshot.index);
        self.entries.last().map_or(snapshot, |entry| (entry.term, entry.index))
    }

    /// Makes the survivor `id` the only voter of the group. `seen` is the highest term that any
    /// survivor has seen.
    ///
    /// Truncates the log at the first damaged entry, since no replica is left to supply an intact
    /// copy. Panics if a configuration entry that is not listed as damaged is undecodable.
    pub fn force_sole_voter(mut self, id: ReplicaId, seen: Term) -> ForcedRecovery {
        let length = self.entries.len();
        if let Some(&hole) = self.damaged.iter().min() {
            self.entries.retain(|entry| entry.index < hole);
        }
        self.damaged.clear();
        let dropped = (length - self.entries.len()) as u64;
        let snapshot = self.snapshot.configuration.clone();
        let mut history = ConfigurationHistory::new(self.snapshot.index, snapshot);
        for entry in &self.entries {
            history.appended(entry);
        }
        // Every id that the log names is retired, so that no former member can rejoin under its id.
        let ids = history.since(self.snapshot.index).flat_map(|known| {
            let members = known.members().into_iter();
            members.filter(|&other| other != id).chain([known.retired])
        });
        let retired = ids.max().unwrap_or_default();
        let before = history.current().clone();
        let lease = before.lease;
        let sole = Configuration { retired, lease, ..Configuration::of_voters([id]) };
        // In a term that any survivor has seen, other entries may exist at the same indexes.
        let term = self.hard_state.term.max(seen).next();
        let entry = Entry {
            index: self.last().1.next(),
            term,
            kind: EntryKind::Configuration,
            payload: Payload::new(sole.encode()),
        };
        self.hard_state = HardState { term, voted_for: Some(id) };
        self.entries.push(entry.clone());
        let entries: Vec<Entry> = vec![entry];
        let hard_state = self.hard_state;
        ForcedRecovery {
            // No core waits for this write, so its number has no meaning.
            write: Write { seq: WriteSeq(1), hard_state, snapshot: None, entries },
            before,
            // The commit index is not on disk, so only the snapshot is known to be committed.
            doubtful_after: self.snapshot.index,
            dropped,
            recovered: self,
        }
    }
}
