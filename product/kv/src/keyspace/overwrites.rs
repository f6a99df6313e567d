//! Hashes a block of a string once for a run of writes, instead of once for each write.
//!
//! A write in place costs far less than the hash of its block (`digest.rs`). So consecutive
//! commands such as `SETBIT` on one string leave the digest stale, and their batch
//! (`machine/batch.rs`) ends the run before any other command. The digest then is the same as
//! without the run.
//!
//! # Invariants
//! - Blocks are remembered only during a run, and only of one string.
//! - Any other change of the keyspace updates the digest first.
//! - No command of a run reads a digest or shares a tree, and no effects are recorded.

use super::change::Change;
use super::{Keyspace, TableId};
use crate::hashing::BlockHashes;

/// The last writes in place.
#[derive(Debug, Default)]
pub(super) struct Overwrites {
    /// Whether a run is open, or a write since the last run suggests one.
    has_written: bool,
    is_in_run: bool,
    /// The table of the string whose blocks are remembered.
    at: Option<TableId>,
    key: Vec<u8>,
    pub(super) blocks: BlockHashes,
}

impl Keyspace {
    /// Whether the next command must be announced with [`Self::set_run_of_overwrites`].
    #[inline]
    pub(crate) fn has_overwritten(&self) -> bool {
        self.overwrites.has_written
    }

    /// Begins, continues or ends a run. The digest is exact after its end.
    pub(crate) fn set_run_of_overwrites(&mut self, is_in_run: bool) {
        let is_in_run = is_in_run && !self.records_commands();
        self.overwrites.has_written = is_in_run;
        self.overwrites.is_in_run = is_in_run;
        if !is_in_run {
            self.hash_overwritten();
        }
    }

    /// Like `change`, for a write to a string that keeps the string's length.
    pub(super) fn change_in_place<R>(
        &mut self,
        at: TableId,
        key: &[u8],
        write: impl FnOnce(Change<'_>, &mut BlockHashes) -> R,
    ) -> R {
        let last = &self.overwrites;
        if last.is_in_run && (last.at != Some(at) || last.key != key) {
            self.hash_overwritten();
            self.overwrites.at = Some(at);
            key.clone_into(&mut self.overwrites.key);
        }
        let mut blocks = std::mem::take(&mut self.overwrites.blocks);
        let result = self.change(at, |change| write(change, &mut blocks));
        if !self.overwrites.is_in_run {
            blocks.clear();
        }
        self.overwrites.blocks = blocks;
        self.overwrites.has_written = true;
        result
    }

    /// Updates the digest, and forgets the blocks.
    #[inline(never)]
    pub(super) fn hash_overwritten(&mut self) {
        let mut blocks = std::mem::take(&mut self.overwrites.blocks);
        if let Some(at) = self.overwrites.at.filter(|_| blocks.is_stale()) {
            let key = std::mem::take(&mut self.overwrites.key);
            self.change(at, |change| change.table.catch_up(change.hasher, &key, &blocks));
            self.overwrites.key = key;
        }
        blocks.clear();
        self.overwrites.blocks = blocks;
    }
}
