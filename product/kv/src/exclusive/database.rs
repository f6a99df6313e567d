//! An exclusive call's record of where the true value of each key is.
//!
//! An exclusive call locks all data shards, and runs on one node in a *temporary keyspace*: a
//! write-back cache of the shards ([`super`]). A key can be *local*, *remote*, both or neither:
//!
//! | local | remote | the true value |
//! |---|---|---|
//! | no | no | is in the key's shard; after a flush, is in the temporary keyspace |
//! | yes | no | is in the temporary keyspace; if the key is absent there, it does not exist |
//! | no | yes | is large, and stays in its shard |
//! | yes | yes | stays in its shard, and the temporary keyspace has an empty *placeholder* |

use std::collections::BTreeMap;

use super::shipping::RemoteValue;

/// A key with its database.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Key {
    pub(super) database: u8,
    pub(super) name: Vec<u8>,
}

/// One database, as the call sees it. The default is a database that the call has flushed.
#[derive(Debug, Default)]
pub(super) struct Database {
    /// The database's number in the shards, which see a `SWAPDB` only at the commit. `None` after a
    /// flush: the shards' keys no longer count.
    pub(super) source: Option<u8>,
    /// The keys whose existence the temporary keyspace decides.
    pub(super) local: BTreeMap<Vec<u8>, LocalKey>,
    /// The number of local keys that exist in the shards. `DBSIZE` must not count them there.
    pub(super) shadowed: i64,
    /// The keys whose large values have stayed in their shards.
    pub(super) remote: BTreeMap<Vec<u8>, RemoteValue>,
}

/// The call's knowledge of a local key.
#[derive(Clone, Copy, Debug)]
pub(super) struct LocalKey {
    /// Whether the key existed when the call began.
    pub(super) is_in_shard: bool,
    /// Whether a second fetch would bring the same value, cheaply.
    pub(super) may_drop: bool,
}

impl Database {
    /// A database with the keys that the shards have under this number.
    pub(super) fn backed_by(source: u8) -> Self {
        Self { source: Some(source), ..Self::default() }
    }

    /// Makes a key local. Panics if the key is local already.
    pub(super) fn add_local(&mut self, name: &[u8], local: LocalKey) {
        self.shadowed += i64::from(local.is_in_shard);
        let before = self.local.insert(name.to_vec(), local);
        assert!(before.is_none(), "no fetched value replaces the call's own changes");
    }

    /// Whether the call knows without a read if the key exists.
    pub(super) fn knows(&self, name: &[u8]) -> bool {
        self.source.is_none() || self.local.contains_key(name) || self.remote.contains_key(name)
    }
}
