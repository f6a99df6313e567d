//! `flotilla backup --list`, and `--verify` of an archive. Refused restores and the archiver's
//! warnings use the same descriptions.
//!
//! The report has the spans (`choice.rs`), and the holes between them. A *fault* is a file that is
//! missing or damaged, or changes without a base. A hole alone is no fault: it remains, for
//! example, after the cluster has dropped changes for an absent archiver.

use std::fmt::Write as _;
use std::io::Write as _;
use std::process::ExitCode;

use flotilla_archive::{Restorable, Segment};
use flotilla_cli::progress::{Progress, mib};
use flotilla_server::utc;
use serde_json::json;

use super::catalog::{Archive, FIRST, LAST};
use super::record;
use super::store::{Damaged, Store};
use crate::print::count;

/// Prints the spans and the faults of an archive; with `reads_all`, after checking every file. The
/// exit code is 0 only if there is no fault, and the archive's end can be restored.
pub(crate) fn report(store: &Store, reads_all: bool, as_json: bool) -> anyhow::Result<ExitCode> {
    let mut archive = Archive::open(store)?;
    archive.list(FIRST..=LAST)?;
    if reads_all {
        archive.verify_all(&mut Progress::new())?;
    }
    let catalog = &archive.catalog;
    let found = catalog.restorable();
    let faults = archive.faults(&found);
    let sizes = catalog.bases.iter().map(|base| &base.bytes).chain(catalog.segments.values());
    let bytes: u64 = sizes.sum();
    let mut out = std::io::stdout().lock();
    if as_json {
        let times = |(first_ms, last_ms)| json!({ "first": utc(first_ms), "last": utc(last_ms) });
        let spans = found.spans.iter().map(|span| times((span.first_ms, span.last_ms)));
        let report = json!({
            "spans": spans.collect::<Vec<_>>(),
            "holes": holes(&found).map(times).collect::<Vec<_>>(),
            "bases": catalog.bases.iter().map(|base| utc(base.time_ms)).collect::<Vec<_>>(),
            "segments": catalog.segments.len(),
            "bytes": bytes,
            "faults": faults,
        });
        writeln!(out, "{}", serde_json::to_string_pretty(&report)?)?;
    } else {
        let bases = count(catalog.bases.len(), "base");
        let segments = count(catalog.segments.len(), "segment");
        writeln!(out, "{}: {bases} and {segments}, {}", store.shown, mib(bytes))?;
        writeln!(out, "{}", archive.describe())?;
    }
    let is_sound = faults.is_empty() && found.whole().is_some();
    Ok(if is_sound { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

impl Archive<'_> {
    /// Reads all files, and takes the damaged ones out of the catalog.
    pub(super) fn verify_all(&mut self, progress: &mut Progress) -> anyhow::Result<()> {
        for base in self.catalog.bases.clone() {
            if let Err(error) = self.fetch_base(base, progress) {
                // The archive has noted the damage. Any other error ends the check.
                error.downcast::<Damaged>()?;
            }
        }
        let segments: Vec<Segment> = self.catalog.segments.keys().copied().collect();
        self.verify(&segments, progress)?;
        progress.clear();
        Ok(())
    }

    /// The files that have proved missing or damaged, a line each.
    pub(super) fn damage(&self) -> Vec<String> {
        let mut lines = self.damaged_bases.clone();
        lines.extend(self.damaged_segments.values().cloned());
        if self.record.is_none() {
            lines.push(format!(
                "{} is {}, so the loss of the newest segments would go unnoticed; an archiver \
                 writes the file anew",
                self.store.display_name(record::FILE),
                if self.record_file.is_some() { "damaged" } else { "missing" }
            ));
        }
        lines
    }

    /// The damage, and the gaps between segments.
    pub(super) fn faults(&self, found: &Restorable) -> Vec<String> {
        let mut lines = self.damage();
        for gap in &found.gaps {
            // The gap of a damaged segment has its line already.
            if !self.damaged_segments.keys().any(|damaged| damaged.start() == gap.start()) {
                let name = self.store.display_name(&gap.name());
                let times = format!("{} to {}", utc(gap.after), utc(gap.end));
                lines.push(format!("{name} is missing, or the files of its time: {times}"));
            }
        }
        if found.spans.last().is_some_and(|span| span.end.chain < found.end.chain) {
            lines.push(format!("the changes since {} have no complete base", utc(found.end.chain)));
        }
        lines
    }

    /// The spans, the holes and the faults, a line each. All segments must be listed.
    pub(super) fn describe(&self) -> String {
        let found = self.catalog.restorable();
        let mut text = if found.spans.is_empty() {
            "the archive has no complete base, so nothing can be restored".to_owned()
        } else {
            "these times can be restored:".to_owned()
        };
        for span in &found.spans {
            _ = write!(text, "\n  {} to {}", utc(span.first_ms), utc(span.last_ms));
        }
        for (first_ms, last_ms) in holes(&found) {
            _ = write!(text, "\nthere is a hole between {} and {}", utc(first_ms), utc(last_ms));
        }
        for fault in self.faults(&found) {
            _ = write!(text, "\n{fault}");
        }
        text
    }
}

/// The first and the last time of each hole, in milliseconds since 1970.
fn holes(found: &Restorable) -> impl Iterator<Item = (u64, u64)> {
    found.spans.windows(2).map(|pair| (pair[0].last_ms, pair[1].first_ms))
}
