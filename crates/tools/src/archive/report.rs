//! `flotilla backup --list`, and `--verify` of an archive.

use std::io::Write as _;
use std::ops::ControlFlow;
use std::process::ExitCode;

use flotilla_archive::Catalog;
use flotilla_cli::progress::{Progress, mib};
use flotilla_server::utc;
use serde_json::json;

use super::catalog::Damaged;
use super::store::Store;
use crate::backup::check;
use crate::print::count;

/// Prints the spans and the faults of an archive; with `reads_all`, after checking every file.
pub(crate) fn report(store: &Store, reads_all: bool, as_json: bool) -> anyhow::Result<ExitCode> {
    let mut catalog = store.catalog()?;
    if reads_all {
        verify(store, &mut catalog, &mut Progress::new())?;
    }
    let (spans, faults) = (catalog.spans(), store.faults(&catalog));
    let sizes = catalog.bases.iter().map(|base| &base.bytes).chain(catalog.segments.values());
    let (bytes, mut out): (u64, _) = (sizes.sum(), std::io::stdout().lock());
    if as_json {
        let spans =
            spans.iter().map(|it| json!({ "first": utc(it.first_ms), "last": utc(it.last_ms) }));
        let report = json!({
            "spans": spans.collect::<Vec<_>>(),
            "bases": catalog.bases.iter().map(|base| utc(base.time_ms)).collect::<Vec<_>>(),
            "segments": catalog.segments.len(),
            "bytes": bytes,
            "faults": faults,
        });
        writeln!(out, "{}", serde_json::to_string_pretty(&report)?)?;
    } else {
        let (bases, segments) =
            (count(catalog.bases.len(), "base"), count(catalog.segments.len(), "segment"));
        writeln!(out, "{}: {bases} and {segments}, {}", store.shown, mib(bytes))?;
        writeln!(out, "{}", store.describe(&catalog))?;
    }
    let is_sound = faults.is_empty() && !spans.is_empty();
    Ok(if is_sound { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// Reads all files, and takes the damaged ones out of the catalog.
fn verify(store: &Store, catalog: &mut Catalog, progress: &mut Progress) -> anyhow::Result<()> {
    for base in std::mem::take(&mut catalog.bases) {
        let fetched = store.fetch_backup(&base.folder(), progress);
        match fetched.and_then(|it| check(&it.directory, progress)) {
            Ok(_) => catalog.bases.push(base),
            Err(error) => {
                catalog.damage.push(format!("{}: {error:#}", store.place_of(&base.folder())));
            }
        }
    }
    let mut left: Vec<_> = catalog.segments.keys().copied().collect();
    while let Err(error) =
        store.visit((catalog, progress), &left, &mut |_| Ok(ControlFlow::Continue(())))
    {
        error.downcast::<Damaged>()?;
        let damaged = left.iter().position(|segment| !catalog.segments.contains_key(segment));
        left.drain(..damaged.map_or(left.len(), |at| at + 1));
    }
    progress.clear();
    Ok(())
}
