//! The host's view of changes to keys: for blocked clients, for subscribers, and for
//! client-side caching.
//!
//! For each of these, the host switches the recording on, applies entries, and takes what they have
//! recorded. An *awaited* key is one on which a client blocks, as with `BLPOP`. None of this is
//! replicated state, and no reply of an entry depends on it. `keyspace/observers.rs` and
//! `keyspace/changed_keys.rs` do the recording.

use flotilla_shard::slot_of;

use super::Machine;
use crate::args::Args;
use crate::command::{Family, Readiness, entry_of};
use crate::commands::stream::reading;
use crate::keyspace::{AwaitedChanges, AwaitedKey, ChangedKeys};
use crate::publications::{Publication, Recorded};
use crate::values::{Rows, SortedSet, list};

/// Tracking of awaited keys, for the shard's leader. None of this is replicated state.
impl Machine {
    /// The identifier of a key; `None` if this shard does not own the key.
    pub fn awaited_key(&self, database: u8, key: &[u8]) -> Option<AwaitedKey> {
        let slot = slot_of(key);
        self.ownership
            .owned
            .has_key(slot, key)
            .then(|| self.state.keyspace.awaited_key(slot, database, key))
    }

    /// Starts or stops reporting changes of a key.
    pub fn set_awaited(&mut self, key: AwaitedKey, is_awaited: bool) {
        self.state.keyspace.set_awaited(key, is_awaited);
    }

    /// Takes the changes to awaited keys since the last call.
    pub fn take_awaited_changes(&mut self) -> Option<AwaitedChanges> {
        self.state.keyspace.take_awaited_changes()
    }

    /// Whether changes to awaited keys are pending.
    pub fn has_awaited_changes(&self) -> bool {
        self.state.keyspace.has_awaited_changes()
    }

    /// Whether keyspace events are recorded.
    pub fn has_listeners(&self) -> bool {
        self.state.keyspace.has_listeners()
    }

    /// Sets the publications that are recorded from now on.
    #[inline]
    pub fn record(&mut self, recorded: Recorded) {
        self.state.keyspace.record(recorded);
    }

    /// Takes the messages and keyspace events since the last call.
    #[inline]
    pub fn take_publications(&mut self) -> Vec<Publication> {
        self.state.keyspace.take_publications()
    }

    /// Starts recording the names of the keys that entries change.
    pub fn record_changed_keys(&mut self) {
        self.state.keyspace.record_changed_keys();
    }

    /// Takes the changed keys, and stops recording.
    pub fn take_changed_keys(&mut self) -> ChangedKeys {
        self.state.keyspace.take_changed_keys()
    }

    /// Whether a key can serve this blocked command.
    pub fn readiness(&self, args: Args<'_>, key: &[u8]) -> Readiness {
        self.readiness_at(args, key, 0)
    }

    /// Like `readiness`, at this time of the wall clock or else at the time of the last entry.
    pub fn readiness_at(&self, args: Args<'_>, key: &[u8], wall_ms: u64) -> Readiness {
        let Some(spec) = entry_of(args) else { return Readiness::Nothing };
        let at = self.state.keyspace.table(slot_of(key), args.database());
        let found = self.state.keyspace.find(at, key, self.clock_ms);
        // A stream can become ready without a write, once a pending entry is idle for long enough.
        if spec.family == Family::Stream {
            let now_ms = self.clock_ms.max(wall_ms + self.state.keyspace.ahead_ms);
            return reading::readiness(found.map(|entry| entry.value), args, key, now_ms);
        }
        let Some(entry) = found else { return Readiness::Nothing };
        let len = match (spec.family, entry.value) {
            (Family::List, value) => list::rows_of(value).map(Rows::len),
            (Family::SortedSet, value) => {
                SortedSet::of(self.state.keyspace.hasher(), value).map(SortedSet::len)
            }
            _ => None,
        };
        len.map_or(Readiness::WrongKind, Readiness::For)
    }
}
