//! Exclusive calls: one node runs commands while their transaction locks whole shards (P16).
//!
//! A script that calls `KEYS`, or follows a chain of undeclared keys, can't name its locks in
//! advance. Its node locks all data shards, and runs the script once on a temporary keyspace. That
//! keyspace starts empty, and is a write-back cache of the shards. The caller passes each command
//! to [`LockedKeys::answers`] first, and finally commits [`LockedKeys::into_writes`].
//!
//! A call that no shard can run for another reason locks only the shards of its declared keys. It
//! fails at the first command that needs a further shard, and the caller then locks all.
//!
//! The caller is the node's coordinator (`node-coordinator/src`). Nothing here is replicated: the
//! shards log only the locks and the final writes.
//!
//! | module | job |
//! |---|---|
//! | `database` | records which keys are local (cached) and which are remote (too large) |
//! | `fetching` | fetches a value when a command first names its key, and bounds the memory |
//! | `shipping` | sends a command to a remote value, for a dry run in its shard |
//! | `renaming` | renames and copies remote values |
//! | `listings` | merges the shards' keys with the call's own changes, for `KEYS` and the like |
//! | `writes` | turns the call's changes into ordinary writes |
//! | `reads` | answers the call's reads in a shard |
//!
//! Invariants:
//!
//! - No shard changes before the commit, so a failed call needs no rollback.
//! - A reply depends only on true values: those of the shards, with the call's earlier writes.
//! - After its first error, a call reads nothing more and commits nothing.

mod database;
mod error;
mod fetching;
mod listings;
pub(crate) mod reads;
mod renaming;
mod shipping;
#[cfg(test)]
mod tests;
mod writes;

use std::collections::{BTreeMap, VecDeque};

use flotilla_shard::{ShardId, SlotMap, slot_of};

use self::database::{Database, Key};
use self::error::CallError;
use self::reads::LockedRead;
use self::renaming::CrossShardRename;
use crate::args::{Args, ArgsBuf};
use crate::command::{Route, Spec, entry_of};
use crate::execute::lending::Loan;
use crate::keyspace::DATABASES;
use crate::metadata::Metadata;
use crate::scope::{Scope, SlotSet};
use crate::scripts::{key_in_other_database, pattern_keys};
use crate::selection::Selection;
use crate::state::ShardState;
use crate::transactions::TransactionId;

/// Sends reads to shards, and waits for their replies, in any order. `None` ends the call.
pub type ReadShards<'a> = &'a mut dyn FnMut(Vec<(ShardId, ArgsBuf)>) -> Option<Vec<Vec<u8>>>;

/// All keys of a cluster, as one call sees them. The `state` that the methods take is the call's
/// temporary keyspace.
pub struct LockedKeys<'a> {
    id: TransactionId,
    map: &'a SlotMap,
    /// The locked data shards.
    shards: &'a [ShardId],
    read_shards: ReadShards<'a>,
    now_ms: u64,
    /// The keys for which the shards follow a Redis, and whose expiry they have paused (P31).
    paused: Option<Selection>,
    databases: [Database; DATABASES as usize],
    /// The keys to prefetch: those that a listing or an earlier attempt has named.
    expected: VecDeque<Key>,
    /// The local keys that commands may have changed since the last flush or swap, each with the
    /// hash of its value before; `None` if the key was absent.
    write_set: BTreeMap<Key, Option<u64>>,
    /// The writes of the commit so far, in their order.
    writes: Vec<ArgsBuf>,
    written_bytes: usize,
    /// Whether the temporary keyspace records the keyspace events, so that the shards must not.
    records_events: bool,
    /// The size of the temporary keyspace after it last dropped values.
    kept_bytes: u64,
    largest_rename: Option<CrossShardRename>,
    /// The call's first error.
    error: Option<CallError>,
}

/// The place where a command gets its reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Handling {
    /// The reply is written.
    Answered,
    /// The command must still run in the temporary keyspace.
    RunLocally,
}

impl std::fmt::Debug for LockedKeys<'_> {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.debug_struct("LockedKeys").field("id", &self.id).finish_non_exhaustive()
    }
}

impl<'a> LockedKeys<'a> {
    /// Begins the call of the transaction `id`, which holds the locks of these data `shards`. The
    /// call will probably use the `expected` keys, each given with its database.
    pub fn new(
        id: TransactionId,
        map: &'a SlotMap,
        shards: &'a [ShardId],
        read_shards: ReadShards<'a>,
        expected: Vec<(u8, Vec<u8>)>,
        records_events: bool,
    ) -> Self {
        let mut keys = Self {
            id,
            map,
            shards,
            read_shards,
            now_ms: 0,
            paused: None,
            databases: std::array::from_fn(|number| Database::backed_by(number as u8)),
            expected: expected.into_iter().map(|(database, name)| Key { database, name }).collect(),
            write_set: BTreeMap::new(),
            writes: Vec::new(),
            written_bytes: 0,
            records_events,
            kept_bytes: 0,
            largest_rename: None,
            error: None,
        };
        keys.error = keys.read_clocks().err();
        keys
    }

    /// The call's time: the earliest clock of a shard once all are locked, so that no key expires
    /// which a shard has shown. `None` if the call locks no shard.
    pub fn now_ms(&self) -> Option<u64> {
        (!self.shards.is_empty()).then_some(self.now_ms)
    }

    /// Gives the call's temporary keyspace the shards' pause of expiry, before the first command.
    pub fn prepare(&self, state: &mut ShardState) {
        state.metadata = self.paused.as_ref().map(|it| Box::new(Metadata::pausing(it)));
    }

    /// Whether the call has failed at a command that needs a shard which is not locked.
    pub fn needs_all_shards(&self) -> bool {
        matches!(self.error, Some(CallError::NeedsAllShards))
    }

    /// Whether the call can't go on.
    pub fn has_failed(&self) -> bool {
        self.error.is_some()
    }

    /// Either answers a command and returns true, or prepares `state` so that the caller can run
    /// the command there. A failed call answers every command with its error.
    pub fn answers(&mut self, state: &mut ShardState, args: Args<'_>, out: &mut Vec<u8>) -> bool {
        // After a failed read, a key that exists could look absent.
        if let Some(error) = &self.error {
            out.extend_from_slice(error.reply());
            return true;
        }
        // An unknown command needs no keys, and gets its error in the temporary keyspace.
        let Some(spec) = entry_of(args) else { return false };
        let result = if spec.has_keys() {
            self.answer_keyed(state, spec, args, out)
        } else if uses_all_keys(spec) && self.shards.len() < self.map.shards().len() {
            Err(CallError::NeedsAllShards)
        } else if spec.is_write() {
            self.flush_or_swap(state, spec, args, out)
        } else {
            self.list(state, spec, args, out)
        };
        match result {
            Ok(handling) => handling == Handling::Answered,
            Err(error) => {
                out.extend_from_slice(error.reply());
                // A script may catch the reply with `pcall`, and must still commit nothing.
                self.error = Some(error);
                true
            }
        }
    }

    /// The writes in their order, or the error reply. A write without a key is for all shards.
    pub fn into_writes(mut self, state: &mut ShardState) -> Result<Vec<ArgsBuf>, Vec<u8>> {
        // This step reads only the temporary keyspace. A failed call discards the writes below.
        let written = self.write_back(state);
        match self.error.or(written.err()) {
            Some(error) => Err(error.reply().to_vec()),
            None => Ok(self.writes),
        }
    }

    /// Sets the call's time from the shards' replies to [`LockedRead::Time`].
    fn read_clocks(&mut self) -> Result<(), CallError> {
        let replies = self.read_all(&self.request(LockedRead::Time, 0, []))?;
        // Each reply is a time in 8 bytes, an importer's selection if there is one, and then one
        // byte: 1 if the shard pauses expiry.
        let paused = replies.iter().find_map(|reply| reply.strip_suffix(&[1])?.get(8..));
        self.paused = paused.map(|bytes| Selection::from_bytes(bytes).unwrap_or_default());
        let clocks = replies.iter().filter_map(|reply| reply.first_chunk());
        self.now_ms = clocks.map(|bytes| u64::from_le_bytes(*bytes)).min().unwrap_or(0);
        Ok(())
    }

    /// Answers a command on a remote value, or else makes all keys of the command local.
    fn answer_keyed(
        &mut self,
        state: &mut ShardState,
        spec: &Spec,
        args: Args<'_>,
        out: &mut Vec<u8>,
    ) -> Result<Handling, CallError> {
        // This step comes first, so that no key of this command is dropped after its fetch.
        self.drop_unchanged(state)?;
        let keys = keys_of(spec, args);
        self.fetch(state, &keys)?;
        if keys.iter().any(|key| self.is_remote(key))
            && self.ship(state, spec, args, &keys, out)? == Handling::Answered
        {
            return Ok(Handling::Answered);
        }
        self.fetch_remote(state, &keys)?;

        // `SORT` finds further keys in its data, and so does a command that follows partners. If
        // they are too many, the caller's own search for them refuses the command.
        let database = args.database();
        let further = pattern_keys(state, args, self.now_ms, usize::MAX).into_iter().flatten();
        let further: Vec<Key> = further.map(|name| Key { database, name }).collect();
        self.make_local(state, &further)?;

        if spec.is_write() {
            let partners = further.into_iter().filter(|_| spec.may_write_partners());
            for key in keys.into_iter().chain(partners) {
                self.add_to_write_set(state, key)?;
            }
        }
        Ok(Handling::RunLocally)
    }

    /// Executes a command in the temporary keyspace.
    fn run(&self, state: &mut ShardState, args: Args<'_>) -> Vec<u8> {
        let mut reply = Vec::new();
        state.write(&scope_of(args, self.now_ms), args, &mut reply);
        reply
    }

    /// Encodes a read of this call. `database` is a number in the shards.
    fn request<'w>(
        &self,
        kind: LockedRead,
        database: u8,
        arguments: impl IntoIterator<Item = &'w [u8]>,
    ) -> ArgsBuf {
        kind.encode(self.id, self.now_ms, database, arguments)
    }

    /// Sends a read to the shard of a key.
    fn read_owner(&mut self, name: &[u8], request: ArgsBuf) -> Result<Vec<u8>, CallError> {
        let shard = self.map.owner_of(name).ok_or(CallError::NoOwner)?;
        self.read(vec![(shard, request)])?.pop().ok_or(CallError::MalformedReply)
    }

    /// Sends a read to all locked shards.
    fn read_all(&mut self, request: &ArgsBuf) -> Result<Vec<Vec<u8>>, CallError> {
        self.read(self.shards.iter().map(|shard| (*shard, request.clone())).collect())
    }

    /// Sends reads, and returns the contents of their replies, which are bulk strings.
    fn read(&mut self, requests: Vec<(ShardId, ArgsBuf)>) -> Result<Vec<Vec<u8>>, CallError> {
        if requests.is_empty() {
            return Ok(Vec::new());
        }
        if requests.iter().any(|(shard, _)| !self.shards.contains(shard)) {
            return Err(CallError::NeedsAllShards);
        }
        let replies = (self.read_shards)(requests).ok_or(CallError::Abandoned)?;
        // `Loan::read` decodes any bulk string.
        let body_of = |reply: Vec<u8>| match Loan::read(&reply) {
            Some(Loan::Dump(body)) => Ok(body),
            _ => Err(CallError::ReadFailed(reply)),
        };
        replies.into_iter().map(body_of).collect()
    }

    fn database(&self, number: u8) -> &Database {
        &self.databases[usize::from(number)]
    }

    fn database_mut(&mut self, number: u8) -> &mut Database {
        &mut self.databases[usize::from(number)]
    }

    fn is_remote(&self, key: &Key) -> bool {
        self.database(key.database).remote.contains_key(&key.name)
    }
}

/// Whether a command without keys lists or changes the keys of all shards.
fn uses_all_keys(spec: &Spec) -> bool {
    spec.is_write() || matches!(spec.route, Route::Scan | Route::EveryShard(_))
}

/// The keys that a command names. The target of `MOVE` or `COPY` in another database comes last.
fn keys_of(spec: &Spec, args: Args<'_>) -> Vec<Key> {
    let named = spec.keys(args).into_iter().flatten().map(|(_, name)| (args.database(), name));
    let all = named.chain(key_in_other_database(args));
    all.map(|(database, name)| Key { database, name: name.to_vec() }).collect()
}

/// The scope of a command whose keys may be in any slots.
pub(crate) fn scope_of(args: Args<'_>, now_ms: u64) -> Scope<'static> {
    let first = entry_of(args).and_then(|spec| spec.keys(args).ok()?.next());
    Scope {
        slot: first.map(|(_, key)| slot_of(key)),
        now_ms,
        ttl_clock_ms: now_ms,
        owned: SlotSet::all(),
    }
}
