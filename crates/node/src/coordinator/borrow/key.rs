//! The keys that a computation borrows, and the commands that write them back.

use std::collections::BTreeSet;

use flotilla_kv::{ArgsBuf, has_expiring_fields};
use flotilla_shard::{Gate, ShardId, SlotMap, slot_of};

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

    /// Builds a write that breaks the watches of an absent key, if writing the key back may not:
    /// by these replies to `DUMP` and `PEXPIRETIME` the key was deleted again, or the key or all
    /// its fields may expire before they arrive.
    pub(super) fn touch(&self, value: &[u8], expires_at: &[u8], level: u8) -> Option<Request> {
        let is_lasting = Expiry::of(expires_at) == Some(Expiry::Never)
            && !bulk_in(value).is_some_and(has_expiring_fields);
        if self.expiry() != Some(Expiry::NoKey) || is_lasting {
            return None;
        }
        Some(self.request(
            ArgsBuf::from_slices(&[b"SET", &self.key, b""]),
            Gate::SharedKeyEvents.is_open(level),
        ))
    }

    /// Builds the command that sets this key from a `DUMP` reply and a `PEXPIRETIME` reply.
    pub(super) fn write(&self, value: &[u8], expires_at: &[u8], is_quiet: bool) -> Request {
        let args = match bulk_in(value) {
            Some(payload) => {
                let at = Expiry::of(expires_at).and_then(Expiry::at_ms).unwrap_or(0).to_string();
                let at = at.as_bytes();
                ArgsBuf::from_slices(&[b"RESTORE", &self.key, at, payload, b"REPLACE", b"ABSTTL"])
            }
            None => ArgsBuf::from_slices(&[b"DEL", &self.key]),
        };
        self.request(args, is_quiet)
    }
}

/// The distinct keys of the commands and their scripts, in the order of their first use.
pub(super) fn keys_of(commands: &Commands, map: &SlotMap) -> Vec<BorrowedKey> {
    let mut known = BTreeSet::new();
    let named = commands.declared_keys().into_iter().chain(commands.scripts.extra_keys.clone());
    let borrowed = |(database, key): (u8, Vec<u8>)| {
        let shard = map.owner_of(&key)?;
        Some(BorrowedKey { shard, database, key, value: None, detail: None })
    };
    named.filter(|key| known.insert(key.clone())).filter_map(borrowed).collect()
}
