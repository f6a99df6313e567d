//! The search indexes that come back with some keys, into a cluster that is in use.
//!
//! An index comes back if all keys that it could cover are selected. A flush has dropped every
//! index, so before a flush one selected key is enough. A restore of a few keys leaves an index
//! alone that may have been dropped on purpose, and only names that index. Likewise, only a restore
//! of all keys replaces a newer index or alias.
//!
//! `live.rs` shows each selected key to [`LiveIndexes::on_key`], and creates the indexes after the
//! keys.

use flotilla_cli::progress::Progress;

use super::contents::Contents;
use super::pipe::Pipe;
use crate::arguments::Restore;
use crate::indexes::target::{Copier, Outcome};
use crate::indexes::{Indexes, Names};
use crate::selection::Selection;

/// The indexes that existed at the restored point in time.
pub(super) struct LiveIndexes {
    /// The indexes that come back.
    selected: Indexes,
    /// The indexes that get only a warning, if the cluster lacks them.
    others: Indexes,
    /// Whether the restore ends right before a flush.
    is_before_flush: bool,
    /// Whether the patterns match every key.
    has_all_keys: bool,
}

impl LiveIndexes {
    /// Selects the indexes whose prefixes the selection covers entirely.
    pub(super) fn new(contents: &Contents, selection: &Selection) -> anyhow::Result<Self> {
        // Indexes cover only database 0.
        let mut others = Indexes::default();
        if selection.has_database(0) {
            others = contents.indexes()?;
        }
        let selected = others.split_off_within(selection);
        let is_before_flush = contents.moment.as_ref().is_some_and(|it| it.is_before_flush);
        Ok(Self { selected, others, is_before_flush, has_all_keys: selection.has_all_under(b"") })
    }

    /// Notes a selected key. Before a flush, that selects each index which covers the key.
    pub(super) fn on_key(&mut self, database: u8, key: &[u8]) {
        if database != 0 || !self.is_before_flush {
            return;
        }
        let covering = self.others.definitions.iter().filter(|(_, it)| it.covers(key));
        let covering: Names = covering.map(|(name, _)| name.clone()).collect();
        if !covering.is_empty() {
            self.selected.extend(self.others.split_off(|name| covering.contains(name)));
        }
    }

    /// Creates the selected indexes and their aliases, and waits until they are built.
    pub(super) fn restore(
        &self,
        restore: &Restore,
        pipe: &mut Pipe,
        progress: &mut Progress,
    ) -> Outcome {
        let replaces = restore.replace && self.has_all_keys;
        let copier = Copier { replaces, is_dry_run: restore.dry_run };
        copier.copy_and_build(&self.selected, pipe, progress)
    }

    /// A warning for each other index or alias that the cluster lacks.
    pub(super) fn warnings(&self, pipe: &mut Pipe) -> Vec<String> {
        let lacking = Copier { replaces: false, is_dry_run: true }.copy(&self.others, pipe);
        let advice = "which is not selected: --match '*' restores it";
        let warnings = lacking.created.iter().map(|it| format!("the cluster lacks {it}, {advice}"));
        warnings.chain(lacking.failed).collect()
    }
}
