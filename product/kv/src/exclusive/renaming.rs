//! `RENAME`, `COPY` and `MOVE` with a value that stays in its shard.
//!
//! `database.rs` explains local and remote keys, and `writes.rs` the write set.
//!
//! These commands depend only on whether their keys exist. So the temporary keyspace runs them on
//! the placeholders of the remote values. That gives the reply, and makes listings show the new
//! name. Later commands on the new name reach the value at its origin, and the commit repeats the
//! command there.
//!
//! Invariant: a remote value's present name belongs to the shard that has the value.

use flotilla_resp::encode;
use flotilla_shard::slot_of;

use super::database::{Key, LocalKey};
use super::error::CallError;
use super::{Handling, LockedKeys};
use crate::args::{Args, ArgsBuf};
use crate::command::{Role, Spec};
use crate::limits::MAX_REPLY_BYTES;
use crate::state::ShardState;

/// A call that fetches too much fails, and the node may then *gather* both keys of a rename in one
/// shard. A value below this size takes too little of the call's limit to be worth that move.
const GATHERED_BYTES_MIN: u64 = MAX_REPLY_BYTES as u64 / 16;
/// The length of `COPY from to DB n REPLACE`.
const WORDS_MAX: usize = 6;
/// Stands for the hash of a value that was never fetched, so that its key counts as changed.
const UNKNOWN_HASH: u64 = 0;

/// A value that the call has renamed or copied into another shard. Ordered by size.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct CrossShardRename {
    bytes: u64,
    from: Key,
    to: Key,
}

impl LockedKeys<'_> {
    /// The keys of the largest value that the call has sent from one shard to another, with their
    /// databases. A call that was too large may succeed once one shard has both keys.
    pub fn keys_to_gather(&self) -> Vec<(u8, Vec<u8>)> {
        let Some(CrossShardRename { from, to, .. }) = &self.largest_rename else {
            return Vec::new();
        };
        vec![(from.database, from.name.clone()), (to.database, to.name.clone())]
    }

    /// Answers a command that gives the value of `from` to `to`, if one of them can stay remote.
    pub(super) fn rename(
        &mut self,
        state: &mut ShardState,
        spec: &Spec,
        args: Args<'_>,
        from: &Key,
        to: &Key,
        out: &mut Vec<u8>,
    ) -> Result<Handling, CallError> {
        // A longer `COPY` may name several databases, so `to` need not be its target.
        if args.len() > WORDS_MAX {
            return Ok(Handling::RunLocally);
        }
        let Some(remote) = self.database(from.database).remote.get(&from.name).cloned() else {
            return self.rename_local(state, args, from, to, out);
        };
        // No shard can repeat a command whose other key it lacks, so the value must travel.
        if self.map.owner_of(&from.name) != self.map.owner_of(&to.name) {
            if remote.bytes >= GATHERED_BYTES_MIN {
                let rename =
                    CrossShardRename { bytes: remote.bytes, from: from.clone(), to: to.clone() };
                self.largest_rename = self.largest_rename.take().max(Some(rename));
            }
            self.fetch_remote(state, std::slice::from_ref(from))?;
            return self.rename_local(state, args, from, to, out);
        }
        self.add_placeholder(state, from);
        self.add_placeholder(state, to);
        // The shard emits the keyspace events when it repeats the command.
        let mut quiet = ArgsBuf::from(args);
        quiet.set_quiet();
        let reply = self.run(state, quiet.as_args());
        // `RENAME a a` succeeds, and changes nothing.
        if has_succeeded(&reply) && from != to {
            // A write-back of the target would overwrite the value with its placeholder.
            self.discard_changes(state, to)?;
            self.add_write(args.into())?;
            if spec.role != Role::Copy {
                self.database_mut(from.database).remote.remove(&from.name);
            }
            let target = self.database_mut(to.database);
            target.remote.insert(to.name.clone(), remote.renamed(&to.name));
            // Only the placeholder shows the new name in listings, so the cache must not evict it.
            let new_key = LocalKey { is_in_shard: false, may_drop: false };
            target.local.entry(to.name.clone()).or_insert(new_key).may_drop = false;
        }
        out.extend(reply);
        Ok(Handling::Answered)
    }

    /// Handles a command whose source is local, without fetching a remote target.
    fn rename_local(
        &mut self,
        state: &mut ShardState,
        args: Args<'_>,
        from: &Key,
        to: &Key,
        out: &mut Vec<u8>,
    ) -> Result<Handling, CallError> {
        if !self.is_remote(to) {
            return Ok(Handling::RunLocally);
        }
        // `RENAME` and `MOVE` delete the source, and the commit must write that deletion.
        self.add_to_write_set(state, from.clone())?;
        self.add_placeholder(state, to);
        let reply = self.run(state, args);
        if has_succeeded(&reply) {
            // A true value has replaced the placeholder.
            self.database_mut(to.database).remote.remove(&to.name);
            self.write_set.insert(to.clone(), Some(UNKNOWN_HASH));
        }
        out.extend(reply);
        Ok(Handling::Answered)
    }

    /// Makes a key exist in the temporary keyspace, if its value is remote.
    pub(super) fn add_placeholder(&mut self, state: &mut ShardState, key: &Key) {
        let known = self.database_mut(key.database);
        if known.remote.contains_key(&key.name) && !known.local.contains_key(&key.name) {
            known.add_local(&key.name, LocalKey { is_in_shard: true, may_drop: false });
            let table = state.keyspace.table(slot_of(&key.name), key.database);
            state.keyspace.set(table, &key.name, b"", None);
        }
    }

    /// Replaces the placeholders of a database with their true values.
    pub(super) fn replace_placeholders(
        &mut self,
        state: &mut ShardState,
        database: u8,
    ) -> Result<(), CallError> {
        let known = self.database(database);
        let names = known.remote.keys().filter(|name| known.local.contains_key(*name));
        let keys: Vec<Key> = names.map(|name| Key { database, name: name.clone() }).collect();
        self.fetch_remote(state, &keys)
    }
}

/// `RENAME` replies `OK`; `RENAMENX`, `COPY` and `MOVE` reply 1.
fn has_succeeded(reply: &[u8]) -> bool {
    reply == encode::OK || reply == b":1\r\n"
}
