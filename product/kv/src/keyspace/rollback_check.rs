//! Compares a keyspace after a rollback with the keyspace before the commands, in the simulator.
//!
//! All replicas would undo a script in the same wrong way, so their state hashes can't show that.
//!
//! A script's attempt, a trial (both in `undo.rs`) and a dry run (`dry_run.rs`) each begin a check,
//! and finish the check after their rollback. In a server, a check does nothing.

use flotilla_shard::slot_of;

use super::watches::Watches;
use super::{BEFORE_ANY_EXPIRY_MS, ChangedKeys, DATABASES, Feeds, Keyspace};
use crate::hashing::{chain, hash_bytes};
use crate::rare::is_simulated;
use crate::values::serialize::{Serializer, Server};

/// Up to this size, the check also reads all values, and does not trust the running digest alone.
const READ_BYTES_MAX: u64 = 16 << 10;

/// The state before commands that may be rolled back. Empty in a server.
#[derive(Debug, Default)]
pub(super) struct RollbackCheck(Option<Box<Summary>>);

/// All that a rollback must restore.
#[derive(Debug, PartialEq, Eq)]
struct Summary {
    keys: u64,
    expiring_keys: u64,
    next_expiry_ms: Option<u64>,
    digest: u64,
    /// A hash of all values, if the keyspace was small enough to read.
    values: Option<u64>,
    databases: [u8; DATABASES as usize],
    /// A hash of the watches.
    watches: u64,
    /// The lengths of the lists that a rollback must truncate: this one and the next two.
    publications: usize,
    changed_keys: usize,
    effect_bytes: usize,
}

impl RollbackCheck {
    /// Records the state before the commands, if a simulator drives this thread.
    #[inline]
    pub(super) fn begin(keyspace: &Keyspace) -> Self {
        let reads_values = || keyspace.bytes() <= READ_BYTES_MAX;
        Self(is_simulated().then(|| Box::new(Summary::of(keyspace, reads_values()))))
    }

    /// Panics unless the keyspace is as it was.
    pub(super) fn finish(self, keyspace: &Keyspace) {
        if let Some(before) = self.0 {
            // The values are read again exactly if they were read before, whatever the size is now.
            let after = Summary::of(keyspace, before.values.is_some());
            assert_eq!(after, *before, "a rollback restores the state before its commands");
        }
    }
}

impl Summary {
    #[cold]
    fn of(keyspace: &Keyspace, reads_values: bool) -> Self {
        let observers = keyspace.observers.as_deref();
        let changed_keys = observers.and_then(|observers| observers.changed_keys.as_ref());
        Self {
            keys: keyspace.len(),
            expiring_keys: keyspace.expiring(),
            next_expiry_ms: keyspace.next_expiry_ms(),
            digest: keyspace.digest(),
            values: reads_values.then(|| hash_of_values(keyspace)),
            databases: keyspace.databases,
            watches: keyspace.watches().map_or(0, Watches::digest),
            publications: observers.map_or(0, |observers| observers.publications.len()),
            changed_keys: changed_keys.map_or(0, ChangedKeys::len),
            effect_bytes: keyspace.feeds().map_or(0, Feeds::len),
        }
    }
}

/// A hash of all serialized values, whether expired or not.
fn hash_of_values(keyspace: &Keyspace) -> u64 {
    let mut serializer = Serializer::unlimited(Server::Valkey9, keyspace.hasher(), 0, &|at| at);
    serializer.has_latest_streams = true;
    let mut sum = 0_u64;
    for database in keyspace.used_databases() {
        keyspace.keys_of_database(database, BEFORE_ANY_EXPIRY_MS, &mut |key| {
            let at = keyspace.table(slot_of(key), database);
            let entry = keyspace.find(at, key, BEFORE_ANY_EXPIRY_MS);
            let mut body = vec![database];
            let value = entry.expect("a listed key exists").value;
            serializer.write(key, value, &mut body).expect("there is no limit");
            // The hashes are summed, so the order of the keys does not matter.
            sum = sum.wrapping_add(chain(hash_bytes(key), &body));
        });
    }
    sum
}
