//! The hash function for keys, fields and members: the same on all replicas of a cluster.
//!
//! The hash decides the order of `SCAN`, of snapshots and of large sets, and entries name keys by
//! it. So the function and its use of the seed must be the same in every version. The seed comes
//! from the cluster's founding record. This hash is not the one that gives a key its slot.

use rapidhash::v3::{RapidSecrets, rapidhash_v3_seeded};

/// Hashes keys by the seed of a cluster.
#[derive(Clone, Copy, Debug)]
pub(crate) struct KeyHasher {
    secrets: RapidSecrets,
    #[cfg(test)]
    mask: u64,
}

impl KeyHasher {
    /// The hasher of a cluster, by its seed.
    pub(crate) fn new(hash_seed: u64) -> Self {
        Self {
            secrets: RapidSecrets::seed(hash_seed),
            #[cfg(test)]
            mask: u64::MAX,
        }
    }

    /// A hasher that keeps only these bits of a hash, to force collisions.
    #[cfg(test)]
    pub(crate) fn masked(self, mask: u64) -> Self {
        Self { mask, ..self }
    }

    /// The hash of a key.
    #[inline]
    pub(crate) fn hash(&self, key: &[u8]) -> u64 {
        let hash = rapidhash_v3_seeded(key, &self.secrets);
        #[cfg(test)]
        let hash = hash & self.mask;
        hash
    }
}
