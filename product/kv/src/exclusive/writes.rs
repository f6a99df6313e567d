//! Turns the changes in an exclusive call's temporary keyspace into the writes of its commit.
//!
//! A local key of an exclusive call ([`super`]) joins the write set, with its hash, before the
//! first command that may change it. At the end of the call, and before each flush or swap, every
//! changed key of that set becomes a `RESTORE` or a `DEL`.
//!
//! Invariants:
//!
//! - The writes, applied in their order, give the shards the state that the call has seen.
//! - The write set has only true values, never the placeholder of a value that stays in its shard.

use flotilla_resp::encode;
use flotilla_shard::slot_of;

use super::database::{Database, Key};
use super::error::CallError;
use super::{Handling, LockedKeys, scope_of};
use crate::args::{Args, ArgsBuf};
use crate::command::{Role, Spec};
use crate::execute::lending::{self, LentValue, Loan};
use crate::limits::MAX_REPLY_BYTES;
use crate::parse::parse_i64;
use crate::state::ShardState;

impl LockedKeys<'_> {
    /// Notes that the next command may change a local key.
    pub(super) fn add_to_write_set(
        &mut self,
        state: &mut ShardState,
        key: Key,
    ) -> Result<(), CallError> {
        assert!(self.database(key.database).knows(&key.name), "a write finds its key fetched");
        if self.write_set.contains_key(&key) {
            return Ok(());
        }
        let hash_before = hash_of(state, &self.serialize(state, &key)?);
        // The keyspace records each write to an awaited key, as it does for blocked clients.
        let awaited = state.keyspace.awaited_key(slot_of(&key.name), key.database, &key.name);
        state.keyspace.set_awaited(awaited, true);
        if let Some(local) = self.database_mut(key.database).local.get_mut(&key.name) {
            // A second fetch would bring the old value back.
            local.may_drop = false;
        }
        self.write_set.insert(key, hash_before);
        Ok(())
    }

    /// Empties the write set, and adds a write for each of its keys that has changed.
    pub(super) fn write_back(&mut self, state: &mut ShardState) -> Result<(), CallError> {
        let written = state.keyspace.take_awaited_changes().unwrap_or_default().changed;
        for (key, hash_before) in std::mem::take(&mut self.write_set) {
            assert!(!self.is_remote(&key), "no placeholder is written to a shard");
            let awaited = state.keyspace.awaited_key(slot_of(&key.name), key.database, &key.name);
            state.keyspace.set_awaited(awaited, false);
            let record = self.serialize(state, &key)?;
            // Neither test is enough alone: a write of the same value still breaks watches, and a
            // change of a consumer group shows only in the value.
            if !written.contains(&awaited) && hash_of(state, &record) == hash_before {
                continue;
            }
            let value = LentValue::all(&record).next().ok_or(CallError::UntransferableValue)?;
            // After the commit, a shard could no longer refuse the value.
            if !value.is_readable() {
                return Err(CallError::UntransferableValue);
            }
            // A new key that is deleted or expired by the commit must still break its watches.
            if hash_before.is_none() && !value.is_lasting() {
                self.add_write_of(&key, ArgsBuf::from_slices(&[b"SET", value.key, b""]))?;
            }
            self.add_write_of(&key, value.to_write())?;
        }
        Ok(())
    }

    /// Drops the call's changes of a key that a command in its shard will overwrite.
    pub(super) fn discard_changes(
        &mut self,
        state: &mut ShardState,
        key: &Key,
    ) -> Result<(), CallError> {
        if self.write_set.remove(key).is_none() {
            return Ok(());
        }
        let awaited = state.keyspace.awaited_key(slot_of(&key.name), key.database, &key.name);
        state.keyspace.set_awaited(awaited, false);
        // The call may have deleted the key. The shard's old value would then stop a `RENAMENX`.
        let mut delete = ArgsBuf::from_slices(&[b"DEL", &key.name]);
        delete.set_database(key.database);
        delete.set_quiet();
        self.add_write(delete)
    }

    /// Answers `FLUSHALL`, `FLUSHDB` or `SWAPDB`. Every shard repeats the command at the commit.
    pub(super) fn flush_or_swap(
        &mut self,
        state: &mut ShardState,
        spec: &Spec,
        args: Args<'_>,
        out: &mut Vec<u8>,
    ) -> Result<Handling, CallError> {
        let written: Vec<Key> = self.write_set.keys().cloned().collect();
        // The earlier writes belong to the databases as they were before this command.
        self.write_back(state)?;
        let reply = self.run(state, args);
        if reply == encode::OK {
            match spec.role {
                Role::FlushAll => self.databases.fill_with(Database::default),
                Role::FlushDatabase => *self.database_mut(args.database()) = Database::default(),
                _ => {
                    let pair = [swapped_database(args, 1)?, swapped_database(args, 2)?];
                    self.databases.swap(pair[0], pair[1]);
                    self.write_expiring_again(state, written, pair)?;
                }
            }
            self.add_write(args.into())?;
        }
        out.extend(reply);
        Ok(Handling::Answered)
    }

    /// Lets the `written` keys that expire count as new keys of the database that a swap has given
    /// them. Such a key may expire before the commit, and the swap would then break no watch on it.
    fn write_expiring_again(
        &mut self,
        state: &mut ShardState,
        written: Vec<Key>,
        pair: [usize; 2],
    ) -> Result<(), CallError> {
        for Key { database, name } in written {
            let Some(side) = pair.iter().position(|it| *it == usize::from(database)) else {
                continue;
            };
            let key = Key { database: pair[1 - side] as u8, name };
            let record = self.serialize(state, &key)?;
            if LentValue::all(&record).any(|value| value.exists() && !value.is_lasting()) {
                self.add_to_write_set(state, key.clone())?;
                self.write_set.insert(key, None);
            }
        }
        Ok(())
    }

    /// Appends a write to the commit.
    pub(super) fn add_write(&mut self, write: ArgsBuf) -> Result<(), CallError> {
        self.written_bytes += write.as_args().bytes().len();
        self.writes.push(write);
        if self.written_bytes > MAX_REPLY_BYTES {
            return Err(CallError::TooLarge);
        }
        Ok(())
    }

    /// Appends a write that stands for the call's commands on a local key.
    fn add_write_of(&mut self, key: &Key, mut write: ArgsBuf) -> Result<(), CallError> {
        write.set_database(key.database);
        // Subscribers get the events of the real commands, and none of this write.
        if self.records_events {
            write.set_quiet();
        }
        self.add_write(write)
    }

    /// A local key with its value and expiry, encoded as a [`LentValue`].
    fn serialize(&self, state: &ShardState, key: &Key) -> Result<Vec<u8>, CallError> {
        let lend = lending::request(key.database, u64::MAX, [&key.name[..]].into_iter());
        let scope =
            scope_of(lend.as_args(), state.expiry_clock_of(key.database, &key.name, self.now_ms));
        let mut reply = Vec::new();
        state.view().read(&scope, lend.as_args(), &mut reply);
        match Loan::read(&reply) {
            Some(Loan::Dump(record)) => Ok(record),
            _ => Err(CallError::UntransferableValue),
        }
    }
}

/// An argument of a `SWAPDB` that has succeeded, so the number is in range.
fn swapped_database(args: Args<'_>, at: usize) -> Result<usize, CallError> {
    let number = args.get(at).and_then(parse_i64).ok_or(CallError::UnsupportedWrite)?;
    Ok(number as usize)
}

/// The hash of a serialized key; `None` if the key is absent.
fn hash_of(state: &ShardState, record: &[u8]) -> Option<u64> {
    let exists = LentValue::all(record).any(LentValue::exists);
    exists.then(|| state.keyspace.hasher().hash(record))
}
