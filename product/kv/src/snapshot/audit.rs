//! Verifies and lists a snapshot without building its tables, for backups and exports.
//!
//! The audit restores everything but the keys, and only sums those up. The sums over all keys, as
//! stored, must give the snapshot's hash. The caller gets the keys that had not expired at the
//! snapshot's time, and that the shard owns. A shard's clock may be ahead of the wall clock, so the
//! caller gets each expiry as a time of day, which means the same in another cluster.

use flotilla_shard::{Slot, slot_of};

use super::pieces::{Decoder, Piece};
use super::restore::StateBuilder;
use super::{MisplacedKeys, SnapshotItem, SnapshotKey};
use crate::args::Malformed;
use crate::keyspace::ItemDigest;
use crate::machine::Machine;
use crate::values::Value;

/// A streaming reader of a snapshot, which makes the same checks as [`super::Restorer`]. The
/// reader's memory is bounded by the sessions and the largest key and value, whatever the number of
/// keys.
#[derive(Debug)]
pub struct Audit {
    decoder: Decoder,
    contents: Contents,
}

/// A summary of a verified snapshot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Audited {
    /// The cluster's hash seed.
    pub hash_seed: u64,
    /// The index of the last entry that the snapshot includes.
    pub applied_index: u64,
    /// The wall-clock time of that entry according to the shard's clock, in Unix milliseconds.
    pub clock_ms: u64,
    /// The slots owned: ranges, both ends included, ascending.
    pub slots: Vec<(Slot, Slot)>,
    /// Sums over the keys that had not expired by then, with their expiries in wall-clock time.
    pub live: KeySums,
    /// Number of further keys that had expired but were not yet purged.
    pub expired_keys: u64,
}

/// Order-independent sums over keys.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct KeySums {
    /// Number of keys.
    pub keys: u64,
    /// The lengths of keys and values, in bytes.
    pub bytes: u64,
    /// The sum of [`ItemDigest::of`] over the keys, modulo 2^64.
    pub digest: u64,
}

impl KeySums {
    /// Adds a key with a value of any kind.
    pub fn add_item(&mut self, item: &SnapshotItem<'_>) {
        self.add_digest(item.bytes(), item.key_digest());
    }

    /// Adds a key with `bytes` bytes of key and value, and the digest `key_digest`.
    pub fn add_digest(&mut self, bytes: u64, key_digest: u64) {
        self.keys += 1;
        self.bytes += bytes;
        self.digest = self.digest.wrapping_add(key_digest);
    }

    /// The combined sums of these keys and `others`.
    #[must_use]
    pub fn with(self, others: Self) -> Self {
        Self {
            keys: self.keys + others.keys,
            bytes: self.bytes + others.bytes,
            digest: self.digest.wrapping_add(others.digest),
        }
    }
}

/// The state of an audit, apart from its decoder.
#[derive(Debug)]
struct Contents {
    builder: StateBuilder,
    digest: ItemDigest,
    /// All keys, with their expiries as stored.
    all: KeySums,
    live: KeySums,
    misplaced: MisplacedKeys,
}

impl Default for Audit {
    fn default() -> Self {
        Self::new()
    }
}

impl Audit {
    /// Creates an audit that has read nothing yet.
    pub fn new() -> Self {
        Self { decoder: Decoder::default(), contents: Contents::new(0) }
    }

    /// Reads the next whole pieces, and passes each unexpired key to `on_item`, with its expiry in
    /// wall-clock time. The keys are verified only once [`Audit::finish`] succeeds.
    ///
    /// # Errors
    /// As [`super::Restorer::chunk`], but any cluster's hash seed is accepted.
    pub fn read(
        &mut self,
        bytes: &[u8],
        on_item: &mut dyn FnMut(&SnapshotItem<'_>),
    ) -> Result<(), Malformed> {
        let contents = &mut self.contents;
        self.decoder.chunk(bytes, &mut |piece| contents.take(piece, on_item))
    }

    /// The snapshot's wall-clock time in Unix milliseconds; valid after the first chunk.
    pub fn clock_ms(&self) -> u64 {
        wall_clock_ms(&self.contents.builder.machine)
    }

    /// The unexpired keys so far that are outside their shard or slot.
    /// [`Audit::read`] does not pass them on, and the summary does not count them.
    pub fn misplaced_keys(&self) -> &MisplacedKeys {
        &self.contents.misplaced
    }

    /// Verifies the snapshot's end and returns its summary.
    ///
    /// # Errors
    /// The snapshot is incomplete, or its contents don't match its hash.
    pub fn finish(self) -> Result<Audited, Malformed> {
        let Contents { builder, all, live, misplaced, .. } = self.contents;
        builder.check_end(all.digest, all.keys)?;
        let machine = builder.machine;
        Ok(Audited {
            hash_seed: machine.state.keyspace.hash_seed(),
            applied_index: machine.applied_index(),
            clock_ms: wall_clock_ms(&machine),
            slots: machine.ownership.owned.ranges(),
            live,
            expired_keys: all.keys - live.keys - misplaced.count,
        })
    }
}

impl Contents {
    fn new(hash_seed: u64) -> Self {
        Self {
            builder: StateBuilder::new(hash_seed),
            digest: ItemDigest::new(hash_seed),
            all: KeySums::default(),
            live: KeySums::default(),
            misplaced: MisplacedKeys::default(),
        }
    }

    fn take(
        &mut self,
        piece: Piece<'_>,
        on_item: &mut dyn FnMut(&SnapshotItem<'_>),
    ) -> Result<(), Malformed> {
        match piece {
            Piece::Key(item, value, database) => {
                self.take_key(item, value, database, on_item);
                Ok(())
            }
            Piece::Head { hash_seed, .. } => {
                // The head comes first, and the audit takes its seed.
                *self = Self::new(hash_seed);
                self.builder.take(piece)
            }
            piece => self.builder.take(piece),
        }
    }

    /// Adds a key to the sums, and passes it on if it is live. `tables` is the table number of the
    /// key's database.
    fn take_key(
        &mut self,
        key: SnapshotKey<'_>,
        value: Value<'_>,
        tables: u8,
        on_item: &mut dyn FnMut(&SnapshotItem<'_>),
    ) {
        let machine = &self.builder.machine;
        // The sums use the table number, while clients see the database number.
        let database = machine.state.keyspace.database_of(tables);
        let key_digest =
            |key: &SnapshotKey<'_>| self.digest.of_value(tables, key.key, value, key.expires_at_ms);
        let ahead_ms = machine.ahead_ms();
        let now_ms = machine.clock_ms;
        let hasher = machine.state.keyspace.hasher();
        let item = SnapshotItem {
            key,
            value,
            database,
            key_digest: key_digest(&key),
            ahead_ms,
            now_ms,
            hasher,
        };
        self.all.add_item(&item);
        if key.expires_at_ms.is_some_and(|at| at <= machine.clock_ms) {
            return;
        }
        // The key's owner may have a value of its own, which a restore must not replace.
        if slot_of(key.key) != key.slot || !machine.ownership.owned.has_key(key.slot, key.key) {
            return self.misplaced.add(database, key.key);
        }
        let by_wall = |at: u64| at.saturating_sub(machine.ahead_ms());
        let expires_at_ms = key.expires_at_ms.map(by_wall);
        let key = SnapshotKey { expires_at_ms, ..key };
        let item = SnapshotItem { key, key_digest: key_digest(&key), ..item };
        self.live.add_item(&item);
        on_item(&item);
    }
}

/// The wall-clock time of the last entry.
fn wall_clock_ms(machine: &Machine) -> u64 {
    machine.clock_ms().saturating_sub(machine.ahead_ms())
}
