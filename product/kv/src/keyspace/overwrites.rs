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
use crate::rare::Branch;

/// The last writes in place.
#[derive(Debug, Default)]
pub(super) struct Overwrites {
    run: Run,
    /// The table of the string whose blocks are remembered.
    at: Option<TableId>,
    key: Vec<u8>,
    pub(super) blocks: BlockHashes,
}

/// The state of the run of writes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Run {
    #[default]
    None,
    /// A write since the last run suggests one.
    Likely,
    Open,
}

impl Keyspace {
    /// Whether the next command must be announced with [`Self::set_run_of_overwrites`].
    #[inline]
    pub(crate) fn has_overwritten(&self) -> bool {
        self.overwrites.run != Run::None
    }

    /// Begins, continues or ends a run. The digest is exact after its end.
    pub(crate) fn set_run_of_overwrites(&mut self, is_in_run: bool) {
        if is_in_run && !self.records_commands() {
            self.overwrites.run = Run::Open;
        } else {
            self.overwrites.run = Run::None;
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
        if last.run == Run::Open && (last.at != Some(at) || last.key != key) {
            self.hash_overwritten();
            self.overwrites.at = Some(at);
            key.clone_into(&mut self.overwrites.key);
        }
        let mut blocks = std::mem::take(&mut self.overwrites.blocks);
        let result = self.change(at, |change| write(change, &mut blocks));
        if self.overwrites.run != Run::Open {
            self.overwrites.run = Run::Likely;
            blocks.clear();
        }
        self.overwrites.blocks = blocks;
        result
    }

    /// Updates the digest, and forgets the blocks.
    #[inline(never)]
    pub(super) fn hash_overwritten(&mut self) {
        let mut blocks = std::mem::take(&mut self.overwrites.blocks);
        if let Some(at) = self.overwrites.at.filter(|_| blocks.is_stale()) {
            Branch::OverwritesHashed.note();
            let key = std::mem::take(&mut self.overwrites.key);
            self.change(at, |change| change.table.catch_up(change.hasher, &key, &blocks));
            self.overwrites.key = key;
        }
        blocks.clear();
        self.overwrites.blocks = blocks;
    }
}
