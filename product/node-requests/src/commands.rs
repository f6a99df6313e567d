//! The commands that a node sends to shards on its own behalf.
//!
//! `flotilla_kv` encodes the internal commands. This module adds the node's identity where a
//! command needs it, and names the Redis commands that the node sends only for a side effect.
//!
//! A [`Hold`] is the prepare of two-phase commit. The shard locks the keys of the commands that are
//! joined to the `HOLD`, so a cheap read serves to name keys that only need a lock.

use flotilla_kv::execute::transaction_commands;
pub use flotilla_kv::execute::transaction_commands::{
    Finish, Hold, Locking, Run, close, mark, resolve, unwatch, watch, with_timestamp,
};
pub use flotilla_kv::internal::{last_id, versions};
use flotilla_kv::{ArgsBuf, WatchCheck};
use flotilla_node_base::facts::Facts;

/// Builds `UNTOUCHED`: the shard ends a watch of this node, and skips the joined commands of an
/// `EXEC` if a watched key has changed.
pub fn untouched(facts: &Facts, watch: WatchCheck) -> ArgsBuf {
    transaction_commands::untouched(facts.transaction_id(watch.number), watch.keys)
}

/// Builds `ATTEMPT`: the same check before commands with scripts. The watch stays, since a script
/// may have to restart. A watch with the number 0 is never broken.
pub fn attempt(facts: &Facts, watch: WatchCheck) -> ArgsBuf {
    transaction_commands::attempt(facts.transaction_id(watch.number), watch.keys)
}

/// Builds a cheap read, whose reply proves that the shard has a leader with a quorum.
pub fn quorum_read() -> ArgsBuf {
    ArgsBuf::from_slices(&[b"DBSIZE"])
}

/// Builds a cheap read of one key, which makes a [`Hold`] lock that key.
pub fn lock_key(database: u8, key: &[u8]) -> ArgsBuf {
    let mut args = ArgsBuf::from_slices(&[b"EXISTS", key]);
    args.set_database(database);
    args
}

/// Builds a cheap read of all keys, which makes a [`Hold`] lock a whole data shard.
pub fn lock_all_keys() -> ArgsBuf {
    ArgsBuf::from_slices(&[b"DBSIZE"])
}

/// Builds a read without keys, which makes a [`Hold`] lock the whole meta shard.
pub fn lock_meta() -> ArgsBuf {
    ArgsBuf::from_slices(&[b"FUNCTION", b"STATS"])
}
