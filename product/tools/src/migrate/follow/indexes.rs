//! Keeps the search indexes and aliases of a standby (`marker.rs`) equal to those of its source.
//!
//! An index depends only on the keys, so the time of its creation does not matter. The importer
//! therefore never repeats the source's commands on indexes. After any change, it copies the
//! source's present state, which is safe to repeat. A *loss* is an index, or a part of one, that
//! the cluster can't have.
//!
//! Some servers can't list their aliases. The importer then asks for each name that the snapshot or
//! the stream has shown. A resumed importer has seen neither, so it fetches another snapshot for
//! the names before it creates an index that an earlier importer has left out.

use std::collections::BTreeSet;

use anyhow::Context as _;
use flotilla_rdb::Record;

use super::stream::Unit;
use super::{Importer, Interrupted};
use crate::indexes::Names;
use crate::indexes::source::Found;
use crate::indexes::target::{self, Copier};
use crate::migrate::findings::{self, Skip};
use crate::migrate::modules::{Modules, unlisted_indexes};

/// The importer's knowledge of the source's indexes.
#[derive(Debug, Default)]
pub(super) struct Mirror {
    /// The names that may be aliases, in the source or in the cluster. Some servers can't list
    /// their aliases, and are asked for each of these names.
    candidates: Names,
    /// Whether the candidates have had the names of a snapshot.
    has_seen_snapshot: bool,
    /// Whether the stream has changed an index.
    has_seen_change: bool,
    /// The losses that were reported, and are not counted again.
    named: BTreeSet<String>,
    /// The warnings on indexes that cover more than the selected keys.
    warned: BTreeSet<String>,
    /// The version of the indexes that was copied last, if the source is a Flotilla cluster.
    pub(super) version: Option<u64>,
}

impl Mirror {
    /// Notes the aliases of a new copy, and the losses that the user has accepted with that copy.
    pub(super) fn note_copy(&mut self, modules: Modules) {
        self.candidates.extend(modules.indexes.aliases.into_keys());
        self.candidates.extend(modules.candidates);
        self.has_seen_snapshot = true;
        self.named = modules.unsupported;
    }

    /// Notes the names that the source's commands change.
    pub(super) fn note(&mut self, units: &[Unit]) {
        for name in units.iter().flat_map(|unit| &unit.index_names) {
            self.candidates.insert(name.clone());
            self.has_seen_change = true;
        }
    }
}

impl Importer<'_> {
    /// Gives the cluster the source's present indexes and aliases.
    pub(super) fn mirror_indexes(&mut self) -> anyhow::Result<()> {
        // Indexes cover only database 0.
        if !self.selection.has_database(0) {
            return Ok(());
        }
        let mut found = self.find_indexes()?;
        if let Some(error) = found.refusal {
            let loss = unlisted_indexes(&error);
            if !self.mirror.has_seen_change {
                self.warn(&loss);
                return Ok(());
            }
            return self.skip_indexes([loss].into());
        }
        for warning in found.indexes.select(&self.selection) {
            if self.mirror.warned.insert(warning.clone()) {
                self.progress.say(&format!("warning: {warning}"));
            }
        }
        let pipe = &mut self.cluster.pipe;
        let candidates = &mut self.mirror.candidates;
        // The indexes of the cluster's other workloads stay as they are.
        let spared = target::names_outside(&self.selection, pipe)?;
        found.unsupported.extend(found.indexes.yield_to(&spared));
        // A source at its memory limit may fail to describe an index that it still has.
        if !found.is_incomplete {
            target::drop_others(&found.indexes, candidates, &spared, pipe)?;
        }
        let outcome = Copier::REPLACING.copy(&found.indexes, pipe);
        outcome.say_created(&mut self.progress);
        let losses: BTreeSet<_> = found.unsupported.into_iter().chain(outcome.failed).collect();
        // All other names have proved to be no aliases, unless they belong to a missing index.
        if losses.is_empty() {
            *candidates = found.indexes.aliases.into_keys().collect();
        }
        self.skip_indexes(losses)
    }

    /// Asks the source for its indexes, with all their aliases.
    fn find_indexes(&mut self) -> anyhow::Result<Found> {
        let pipe = &mut self.cluster.pipe;
        let candidates = &mut self.mirror.candidates;
        candidates.extend(target::aliases(pipe)?);
        let found = self.source.indexes(candidates).context(Interrupted)?;
        if !found.has_guessed_aliases || self.mirror.has_seen_snapshot {
            return Ok(found);
        }
        let present = target::index_names(pipe)?;
        if found.indexes.definitions.keys().all(|name| present.contains(name)) {
            return Ok(found);
        }
        let snapshot = self.source.snapshot(&mut self.progress).context(Interrupted)?;
        let mut modules = Modules::default();
        snapshot.read(&mut |record, reader| {
            if let Record::ModuleData(name) = record {
                modules.add_record(&snapshot, &name, reader.module_contents());
            }
            Ok(())
        })?;
        candidates.extend(modules.candidates);
        self.mirror.has_seen_snapshot = true;
        self.source.indexes(candidates).context(Interrupted)
    }

    /// Names the new losses, which count like skipped writes. Fails at one without
    /// `--skip-unsupported`.
    fn skip_indexes(&mut self, losses: BTreeSet<String>) -> anyhow::Result<()> {
        let mut count = 0;
        let mut is_denied = false;
        for loss in losses.difference(&self.mirror.named) {
            self.unsupported.add(Skip::Indexes, loss);
            count += 1;
            is_denied |= findings::is_denied(loss);
        }
        self.mirror.named = losses;
        if count == 0 {
            return Ok(());
        }
        self.check_consent(Skip::Indexes, "a part of the source's search indexes", is_denied)?;
        self.cluster.commit(&[], |marker| marker.skipped += count).map(drop)
    }
}
