//! The keys about which a computation asks their shards, when it moves or pops single elements.
//!
//! Each shard locks its keys, and answers two queries about each (`method.rs`).

use std::collections::BTreeSet;

use flotilla_kv::ArgsBuf;
use flotilla_node_requests::Request;
use flotilla_node_requests::shard_reply::{KeyType, count_in};
use flotilla_shard::{ShardId, SlotMap, slot_of};

use crate::Commands;

/// A borrowed key, with the replies to the two queries about it.
#[derive(Debug)]
pub(super) struct BorrowedKey {
    pub(super) shard: ShardId,
    pub(super) database: u8,
    pub(super) key: Vec<u8>,
    /// The reply to the first query of a [`Method`](super::method::Method).
    pub(super) value: Option<Vec<u8>>,
    /// The reply to the second query.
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

    /// Builds a command on this key, with its slot and database.
    pub(super) fn command(&self, words: &[&[u8]]) -> Request {
        self.request(ArgsBuf::from_slices(words))
    }

    /// Addresses a command to this key.
    pub(super) fn request(&self, mut args: ArgsBuf) -> Request {
        args.set_database(self.database);
        Request::whole(self.shard, slot_of(&self.key).0, args)
    }

    /// Whether both queries about this key have their replies.
    pub(super) fn is_fetched(&self) -> bool {
        self.value.is_some() && self.detail.is_some()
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
