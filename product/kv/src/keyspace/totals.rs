//! Running totals over the keys of one table, or of several tables.
//!
//! Each table keeps its own totals (`slot_table.rs`), and the keyspace adds the difference after
//! each change. So `DBSIZE`, the memory of the data and the state hash need no walk over the keys.
//! Equal data gives equal totals on all replicas, since `bytes` is computed from lengths and not
//! from allocations. The digest is a wrapping sum (`digest.rs`).

use super::slot_table::EXPIRY_COST_BYTES;

/// Sums over tables.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Totals {
    /// Keys, expired ones that were not purged included.
    pub(super) keys: u64,
    /// Keys that expire or have expiring hash fields. Two keys of a table with the same hash and
    /// the same time count once.
    pub(super) expiring: u64,
    /// Bytes of keys and values, with the per-key overhead.
    pub(super) bytes: u64,
    /// The sum of the items' digests.
    pub(super) digest: u64,
}

impl Totals {
    /// The memory of the items and of their entries in the expiry index, bytes.
    pub(super) fn memory(self) -> u64 {
        self.bytes + self.expiring * EXPIRY_COST_BYTES
    }

    /// These totals after one table's totals changed from `before` to `after`.
    #[inline]
    pub(super) fn changed(self, before: Self, after: Self) -> Self {
        Self {
            keys: self.keys + after.keys - before.keys,
            expiring: self.expiring + after.expiring - before.expiring,
            bytes: self.bytes + after.bytes - before.bytes,
            digest: self.digest.wrapping_add(after.digest).wrapping_sub(before.digest),
        }
    }

    /// Adds to the bytes and to the digest. The addition wraps, so it can also subtract.
    #[inline]
    pub(super) fn add(&mut self, bytes: u64, digest: u64) {
        self.bytes = self.bytes.wrapping_add(bytes);
        self.digest = self.digest.wrapping_add(digest);
    }

    /// A table's totals as they count under a table number: the same keys have another digest in
    /// each database.
    pub(super) fn in_database(self, database: u8) -> Self {
        Self { digest: self.digest.wrapping_mul(factor(database)), ..self }
    }

    /// These totals minus the totals of some tables.
    pub(super) fn without(self, others: Self) -> Self {
        self.changed(others, Self::default())
    }
}

/// The factor by which a database multiplies the digests of its keys. The factor is odd, so the
/// multiplication loses no bit, and is 1 for database 0.
pub(super) fn factor(database: u8) -> u64 {
    2 * u64::from(database) + 1
}
