//! Fetches values from the locked shards into an exclusive call's temporary keyspace.
//!
//! All other clients wait during each round trip of an exclusive call ([`super`]), so a read also
//! prefetches keys that the call will probably use. A small value becomes local. Of a large value
//! the shard sends only the size: the value is remote until a command needs it on the node.
//!
//! Invariant: a changed value is neither dropped nor fetched again.

use std::collections::{BTreeMap, BTreeSet};

use flotilla_shard::slot_of;

use super::LockedKeys;
use super::database::{Key, LocalKey};
use super::error::CallError;
use super::reads::LockedRead;
use super::shipping::RemoteValue;
use crate::execute::lending::LentValue;
use crate::keyspace::BEFORE_ANY_EXPIRY_MS;
use crate::limits::MAX_REPLY_BYTES;
use crate::rare::Limit;
use crate::state::ShardState;

/// A larger value stays in its shard, as long as the commands allow.
const FETCHED_BYTES: u64 = 16 << 10;
/// One round trip asks for at most this many keys of the running command.
const COMMAND_KEYS_MAX: usize = 512;
/// A round trip also asks for this many keys that the call will probably use.
const PREFETCHED_KEYS: usize = 256;
/// Beyond this size, the temporary keyspace drops the small values that the call has only read.
const CACHE_BYTES: u64 = 8 << 20;
/// The keyspace must grow by this factor between two drops. Each drop visits all local keys, so
/// this keeps the total work linear.
const GROWTH_FACTOR: u64 = 2;
/// The limit on the values that can't be dropped: as much as a call may write, and as much again
/// for the large values that the call only reads.
const KEPT_BYTES_MAX: u64 = 2 * MAX_REPLY_BYTES as u64;
/// The limit within a command, when nothing can be dropped.
const KEYSPACE_BYTES_MAX: u64 = GROWTH_FACTOR * KEPT_BYTES_MAX;

impl LockedKeys<'_> {
    /// Makes each of these keys local or remote.
    pub(super) fn fetch(&mut self, state: &mut ShardState, keys: &[Key]) -> Result<(), CallError> {
        for (at, key) in keys.iter().enumerate() {
            if !self.database(key.database).knows(&key.name) {
                let batch = self.next_batch(key.database, &keys[at..]);
                self.fetch_batch(state, key.database, &batch)?;
            }
        }
        Ok(())
    }

    /// Makes all these keys local.
    pub(super) fn make_local(
        &mut self,
        state: &mut ShardState,
        keys: &[Key],
    ) -> Result<(), CallError> {
        self.fetch(state, keys)?;
        self.fetch_remote(state, keys)
    }

    /// Chooses the unknown keys of a database for one round trip, the `needed` ones first.
    fn next_batch(&mut self, database: u8, needed: &[Key]) -> Vec<Key> {
        let mut batch: Vec<Key> = needed.iter().take(COMMAND_KEYS_MAX).cloned().collect();
        let prefetched = self.expected.len().min(PREFETCHED_KEYS);
        batch.extend(self.expected.drain(..prefetched));
        let known = self.database(database);
        let mut seen = BTreeSet::new();
        batch.retain(|key| {
            key.database == database && !known.knows(&key.name) && seen.insert(key.name.clone())
        });
        batch
    }

    /// Fetches unknown keys of one database. A shard limits the size of its reply, so only the
    /// first key is certain to arrive.
    fn fetch_batch(
        &mut self,
        state: &mut ShardState,
        database: u8,
        keys: &[Key],
    ) -> Result<(), CallError> {
        let source = self.database(database).source.expect("a flush leaves no unknown keys");
        let bytes_max = Limit::FetchedBytes.of(FETCHED_BYTES, 8).to_string();
        let mut requests = BTreeMap::new();
        for key in keys {
            let shard = self.map.owner_of(&key.name).ok_or(CallError::NoOwner)?;
            let begin = || self.request(LockedRead::Values, source, [bytes_max.as_bytes()]);
            requests.entry(shard).or_insert_with(begin).push(&key.name);
        }
        for reply in self.read(requests.into_iter().collect())? {
            for value in LentValue::all(&reply) {
                let known = self.database_mut(database);
                if let Some(bytes) = value.withheld_bytes() {
                    let origin = Key { database: source, name: value.key.to_vec() };
                    known.remote.insert(value.key.to_vec(), RemoteValue::at(origin, bytes));
                } else {
                    let local = LocalKey { is_in_shard: value.exists(), may_drop: true };
                    known.add_local(value.key, local);
                    self.store(state, LentValue { database, ..value })?;
                }
            }
        }
        check_memory(state)
    }

    /// Makes the remote values among these keys local.
    pub(super) fn fetch_remote(
        &mut self,
        state: &mut ShardState,
        keys: &[Key],
    ) -> Result<(), CallError> {
        for key in keys {
            let Some(remote) = self.take_remote(state, key) else { continue };
            // The shard could not send the value in one reply.
            if remote.bytes > MAX_REPLY_BYTES as u64 {
                return Err(CallError::TooLarge);
            }
            let origin = &remote.origin;
            let no_limit = u64::MAX.to_string();
            let arguments = [no_limit.as_bytes(), &origin.name];
            let request = self.request(LockedRead::Values, origin.database, arguments);
            let reply = self.read_owner(&origin.name, request)?;
            let value = LentValue::all(&reply).next().ok_or(CallError::MalformedReply)?;
            // The call may have renamed the value.
            self.store(state, LentValue { database: key.database, key: &key.name, ..value })?;
            check_memory(state)?;
            // The fetched value lacks the writes that its shard has only dry-run. The shard emits
            // their keyspace events at the commit.
            for mut write in remote.writes {
                write.set_database(key.database);
                write.set_quiet();
                self.run(state, write.as_args());
            }
        }
        Ok(())
    }

    /// Makes a remote key local and absent. Returns `None` if the key is not remote.
    pub(super) fn take_remote(&mut self, state: &mut ShardState, key: &Key) -> Option<RemoteValue> {
        let known = self.database_mut(key.database);
        let remote = known.remote.remove(&key.name)?;
        // Listings may need a placeholder for a remote value (`database.rs`).
        let has_placeholder = known.local.contains_key(&key.name);
        if has_placeholder {
            let table = state.keyspace.table(slot_of(&key.name), key.database);
            state.keyspace.remove(table, &key.name, BEFORE_ANY_EXPIRY_MS);
        } else {
            known.add_local(&key.name, LocalKey { is_in_shard: true, may_drop: false });
        }
        Some(remote)
    }

    /// Bounds the memory of a call that reads many keys. The shards are locked, so a dropped value
    /// can be fetched again.
    pub(super) fn drop_unchanged(&mut self, state: &mut ShardState) -> Result<(), CallError> {
        let keyspace = &mut state.keyspace;
        let cache_bytes = Limit::FetchedBytes.of(CACHE_BYTES, 0);
        if keyspace.bytes() > cache_bytes.max(GROWTH_FACTOR * self.kept_bytes) {
            for (number, database) in (0..).zip(&mut self.databases) {
                for (name, local) in database.local.extract_if(.., |_, local| local.may_drop) {
                    database.shadowed -= i64::from(local.is_in_shard);
                    assert!(database.shadowed >= 0, "each local key is counted once");
                    keyspace.remove(
                        keyspace.table(slot_of(&name), number),
                        &name,
                        BEFORE_ANY_EXPIRY_MS,
                    );
                }
            }
            self.kept_bytes = keyspace.bytes();
        }
        if self.kept_bytes > KEPT_BYTES_MAX {
            return Err(CallError::TooLarge);
        }
        Ok(())
    }

    fn store(&self, state: &mut ShardState, value: LentValue<'_>) -> Result<(), CallError> {
        if value.store(state, self.now_ms) { Ok(()) } else { Err(CallError::UntransferableValue) }
    }
}

/// Fails if the fetched values have made the temporary keyspace too large.
fn check_memory(state: &ShardState) -> Result<(), CallError> {
    if state.keyspace.bytes() > KEYSPACE_BYTES_MAX { Err(CallError::TooLarge) } else { Ok(()) }
}
