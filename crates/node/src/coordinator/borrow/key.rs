//! The keys that a computation borrows, and the commands that write them back.
//!
//! A *computation* runs on this node, on values of several shards that stay locked meanwhile
//! (`mod.rs`). Each shard answers two queries about each of its keys, usually `DUMP` and
//! `PEXPIRETIME`. A key that the commands have written goes back whole, as `RESTORE` or `DEL`.
//!
//! A write-back must look like the client's commands to everybody else: it breaks the same watches,
//! and causes no keyspace events of its own if this node publishes the real ones.

use std::collections::BTreeSet;

use flotilla_kv::{ArgsBuf, has_expiring_fields, is_json_dump};
use flotilla_shard::{ShardId, SlotMap, slot_of};

use crate::coordinator::Commands;
use crate::requests::Request;
use crate::requests::shard_reply::{Expiry, KeyType, bulk_in, count_in};

/// A borrowed key, with the replies to the two queries about it.
#[derive(Debug)]
pub(super) struct BorrowedKey {
    pub(super) shard: ShardId,
    pub(super) database: u8,
    pub(super) key: Vec<u8>,
    /// The reply to `DUMP`, or to the first query of a [`Method`](super::method::Method).
    pub(super) value: Option<Vec<u8>>,
    /// The reply to `PEXPIRETIME`, or to the second query.
    pub(super) detail: Option<Vec<u8>>,
}

impl BorrowedKey {
    /// The key's type, by the reply to `TYPE`.
    pub(super) fn key_type(&self) -> Option<KeyType> {
        self.value.as_deref().map(KeyType::of)
    }

    /// The number of the key's elements, by the reply to `LLEN` or `ZCARD`.
    pub(super) fn length(&self) -> Option<u64> {
        count_in(self.detail.as_ref()?)
    }

    /// The key's expiry, by the reply to `PEXPIRETIME`.
    pub(super) fn expiry(&self) -> Option<Expiry> {
        Expiry::of(self.detail.as_ref()?)
    }

    /// Builds a command on this key, with its slot and database.
    pub(super) fn command(&self, words: &[&[u8]]) -> Request {
        self.request(ArgsBuf::from_slices(words), false)
    }

    /// Addresses a command to this key. A quiet command has no keyspace events.
    pub(super) fn request(&self, mut args: ArgsBuf, is_quiet: bool) -> Request {
        args.set_database(self.database);
        if is_quiet {
            args.set_quiet();
        }
        Request::whole(self.shard, slot_of(&self.key).0, args)
    }

    /// Whether both queries about this key have their replies.
    pub(super) fn is_fetched(&self) -> bool {
        self.value.is_some() && self.detail.is_some()
    }

    /// Builds a write that breaks the key's watches, if [`Self::write`] alone might leave an absent
    /// key absent. The arguments are the replies to `DUMP` and `PEXPIRETIME` after the run.
    pub(super) fn touch(&self, value: &[u8], expires_at: &[u8]) -> Option<Request> {
        // Any write-back changes a key that has existed.
        if self.expiry() != Some(Expiry::NoKey) {
            return None;
        }
        // A value without any expiry certainly creates the key.
        let is_lasting = Expiry::of(expires_at) == Some(Expiry::Never)
            && !bulk_in(value).is_some_and(has_expiring_fields);
        if is_lasting {
            return None;
        }
        // The run has deleted the key again, or the key or all its fields may expire on their way.
        let set = ArgsBuf::from_slices(&[b"SET", &self.key, b""]);
        let is_quiet = true;
        Some(self.request(set, is_quiet))
    }

    /// Builds the command that sets this key from a `DUMP` reply and a `PEXPIRETIME` reply.
    pub(super) fn write(&self, value: &[u8], expires_at: &[u8], is_quiet: bool) -> Request {
        let args = match bulk_in(value) {
            Some(payload) => {
                // For `RESTORE`, the time 0 means no expiry.
                let at_ms = Expiry::of(expires_at).and_then(Expiry::at_ms).unwrap_or(0).to_string();
                ArgsBuf::from_slices(&[
                    b"RESTORE",
                    &self.key,
                    at_ms.as_bytes(),
                    payload,
                    b"REPLACE",
                    b"ABSTTL",
                ])
            }
            None => ArgsBuf::from_slices(&[b"DEL", &self.key]),
        };
        // Only a quiet `RESTORE` takes a JSON document whatever the feature level of its entry.
        self.request(args, is_quiet || bulk_in(value).is_some_and(is_json_dump))
    }
}

/// The distinct keys of the commands and their scripts, in the order of their first use.
pub(super) fn keys_of(commands: &Commands, map: &SlotMap) -> Vec<BorrowedKey> {
    let mut known = BTreeSet::new();
    let named = commands.declared_keys().into_iter().chain(commands.scripts.extra_keys.clone());
    let mut keys = Vec::new();
    for (database, key) in named {
        if known.insert((database, key.clone()))
            && let Some(shard) = map.owner_of(&key)
        {
            keys.push(BorrowedKey { shard, database, key, value: None, detail: None });
        }
    }
    keys
}
