//! Lists the files of an archive, reads them, and keeps the damaged ones out of the catalog.
//!
//! Restores, reports and the archiver all see a store through an [`Archive`]. Its [`Catalog`]
//! decides what can be restored. An archive has a folder for each chain:
//!
//! | path | contents |
//! |---|---|
//! | `archive.json` | the *record*: the cluster, the writer, and the end that was stored |
//! | `CHAIN/base/TICK/` | a base, to be replayed from that tick of the stream |
//! | `CHAIN/log/HOUR/` | the segments that begin in that hour |
//!
//! Opening an archive finds all bases. Segments are many, so the caller lists the ranges that it
//! needs.
//!
//! A tick's id is a time in milliseconds, unless a clock was set back. `CHAIN` is the id at which
//! the chain began. *Evidence* is any sign that the archive has once reached a tick. With it, the
//! loss of the newest segments shows as a gap, and not as a shorter archive.
//!
//! # Invariants
//! - A file that proves missing or damaged leaves the catalog, and never returns. The caller gets a
//!   [`Damaged`] error, and may try other files.
//! - Any other error, as of an unreachable store, takes nothing out of the catalog.
//! - A damaged segment still counts as evidence of the archive's end.

use std::collections::BTreeMap;
use std::ops::{ControlFlow, RangeInclusive};
use std::time::Duration;

use anyhow::{Context as _, bail};
use flotilla_archive::{BaseBackup, Catalog, Point, Segment, TickChanges};
use flotilla_cli::progress::Progress;
use flotilla_server::utc;

use super::record::{self, Record};
use super::store::{Damaged, Fetched, Listed, REQUESTS_MAX, Store, Versioned};
use crate::backup::{MANIFEST, Manifest, check};

/// The size of the segments that are fetched at once, unless one is larger.
const FETCHED_BYTES_MAX: u64 = 32 << 20;
/// A point before all others.
pub(super) const FIRST: Point = Point { chain: 0, tick: 0 };
/// A point after all others.
pub(super) const LAST: Point = Point { chain: u64::MAX, tick: u64::MAX };

/// Takes a tick, and says whether later ticks are needed.
pub(super) type Visitor<'a> = dyn FnMut(&TickChanges<'_>) -> anyhow::Result<ControlFlow<()>> + 'a;
/// The manifests that were read, by their files.
pub(super) type Manifests = BTreeMap<Listed, Manifest>;

/// An archive as a reader has found it.
pub(crate) struct Archive<'a> {
    pub(super) store: &'a Store,
    /// The content of `archive.json`; `None` if the file is missing or damaged.
    pub(super) record: Option<Record>,
    /// That file as it was read; `None` if it is missing.
    pub(super) record_file: Option<Versioned>,
    /// The cluster's id, from the record or else from the newest base.
    pub(super) cluster: Option<String>,
    pub(super) catalog: Catalog,
    /// The files of all bases, also of incomplete ones.
    pub(super) base_files: BTreeMap<Point, Vec<Listed>>,
    /// The missing or damaged files of bases, a line each.
    pub(super) damaged_bases: Vec<String>,
    /// The missing or damaged segments, each with its line.
    pub(super) damaged_segments: BTreeMap<Segment, String>,
    /// The ids of all chains, ascending.
    chains: Vec<u64>,
    /// The time of the process and the time of day at which the look began.
    pub(super) opened_at: Duration,
    pub(super) opened_ms: u64,
}

/// Whether a store holds an archive, or the remains of one.
pub(crate) fn is_archive(store: &Store) -> anyhow::Result<bool> {
    if store.get(record::FILE)?.is_some() {
        return Ok(true);
    }
    // An archive can be restored without its record. A manifest at the top is of a single backup.
    Ok(store.get(MANIFEST)?.is_none() && !chains_in(store)?.is_empty())
}

impl<'a> Archive<'a> {
    /// Finds the bases of an archive that must exist. Lists no segments yet.
    pub(super) fn open(store: &'a Store) -> anyhow::Result<Self> {
        let archive = Self::look(store, &mut Manifests::new())?;
        if archive.record_file.is_none() && archive.chains.is_empty() {
            bail!("{} holds no archive: it has no {}", store.shown, record::FILE);
        }
        Ok(archive)
    }

    /// Like `open`, also for an empty store. Reads only the manifests that are not `known`.
    pub(super) fn look(store: &'a Store, known: &mut Manifests) -> anyhow::Result<Self> {
        // The evidence is read before the segments, so a running archiver causes no gap.
        let (record_file, record) = Record::read(store)?;
        let evidence = record.as_ref().map_or(FIRST, Record::end);
        let mut archive = Self {
            store,
            cluster: record.as_ref().map(|record| record.cluster.clone()),
            record,
            record_file,
            catalog: Catalog { evidence, ..Catalog::default() },
            base_files: BTreeMap::new(),
            damaged_bases: Vec::new(),
            damaged_segments: BTreeMap::new(),
            opened_at: store.host.now(),
            opened_ms: store.host.wall_ms(),
            chains: chains_in(store)?,
        };
        let folders: Vec<_> = archive.chains.iter().map(|it| format!("{it:013}/base")).collect();
        for file in store.files(&folders)? {
            if let Some(start) = point_in(&file.0) {
                archive.base_files.entry(start).or_default().push(file);
            }
        }
        archive.read_manifests(known)?;
        Ok(archive)
    }

    /// Adds the segments between two points to the catalog, and perhaps some more.
    pub(super) fn list(&mut self, range: RangeInclusive<Point>) -> anyhow::Result<()> {
        let chains = range.start().chain..=range.end().chain;
        let chains = self.chains.iter().filter(|chain| chains.contains(chain));
        let logs: Vec<_> = chains.map(|chain| format!("{chain:013}/log")).collect();
        let mut hours = self.store.folders(&logs)?;
        hours.retain(|hour| point_in(hour).is_some_and(|start| start <= *range.end()));
        // A segment lies in the hour of its start, and may reach far beyond that hour. So the
        // listing includes the folder before the one in which the range starts.
        let begun = hours.partition_point(|hour| point_in(hour) <= Some(*range.start()));
        let hours = &hours[begun.saturating_sub(2)..];
        self.list_hours(hours)?;
        // A listing is no snapshot: of two new files, a directory may show only the second. So a
        // gap in the last two hours counts only after a second listing.
        let newest = &hours[hours.len().saturating_sub(2)..];
        let recent = newest.first().and_then(|hour| point_in(hour)).unwrap_or(LAST);
        if self.catalog.restorable().gaps.iter().any(|gap| gap.start() >= recent) {
            self.list_hours(newest)?;
        }
        Ok(())
    }

    /// The furthest segment, found without listing all. Returns an empty segment for a chain that
    /// has only a base, and `None` for an archive without a chain.
    pub(super) fn last_segment(&mut self) -> anyhow::Result<Option<Segment>> {
        let Some(&chain) = self.chains.last() else { return Ok(None) };
        self.list(Point { chain, tick: u64::MAX }..=LAST)?;
        let all = self.catalog.segments.keys().copied().chain([Segment::start_of(chain)]);
        Ok(all.max_by_key(|segment| segment.finish()))
    }

    /// Fetches and verifies a base. A damaged one leaves the catalog, and is a [`Damaged`] error.
    pub(super) fn fetch_base(
        &mut self,
        base: BaseBackup,
        progress: &mut Progress,
    ) -> anyhow::Result<(Fetched, Manifest)> {
        let place = self.store.display_name(&base.folder());
        let text = match self.store.fetch_backup(&base.folder(), progress) {
            Ok(fetched) => match check(&fetched.directory, progress) {
                Ok(manifest) => return Ok((fetched, manifest)),
                Err(error) => {
                    check_readable(&fetched).with_context(|| format!("can't read {place}"))?;
                    format!("{place}: {error:#}")
                }
            },
            Err(error) => error.downcast::<Damaged>()?.0,
        };
        self.catalog.bases.retain(|known| *known != base);
        self.damaged_bases.push(text.clone());
        bail!(Damaged(text))
    }

    /// Reads segments in this order, and passes on each tick after `from` once. The segments must
    /// be ascending, and may overlap. A gap between them is no error, so a caller that needs every
    /// tick takes them from `Catalog::segments_after`. A damaged segment leaves the catalog, and is
    /// a [`Damaged`] error.
    pub(super) fn visit(
        &mut self,
        mut from: Point,
        mut segments: &[Segment],
        progress: &mut Progress,
        visit: &mut Visitor<'_>,
    ) -> anyhow::Result<()> {
        while let Some(first) = segments.first() {
            progress.show(|| format!("reading the changes of {}", utc(first.time_ms)));
            let batch = self.next_batch(segments);
            for (&segment, file) in segments.iter().zip(self.store.get_all(&batch)?) {
                let Some(file) = file else { bail!(self.discard(segment, "is missing")) };
                // The caller may skip segments, so a gap is no error here.
                from = from.max(segment.start());
                let mut flow = Ok(ControlFlow::Continue(()));
                let read = segment.read(&file, from.tick, &mut |tick| {
                    if matches!(flow, Ok(ControlFlow::Continue(()))) {
                        flow = visit(tick);
                    }
                });
                // Damage goes before the visitor's outcome, also if the visitor has had enough.
                read.map_err(|cause| self.discard(segment, &format!("is damaged: {cause}")))?;
                if flow?.is_break() {
                    return Ok(());
                }
                from = from.max(segment.finish());
            }
            segments = &segments[batch.len()..];
        }
        Ok(())
    }

    /// Reads segments, and takes all damaged ones out of the catalog. Fails only for other reasons,
    /// such as an unreachable store.
    pub(super) fn verify(
        &mut self,
        mut segments: &[Segment],
        progress: &mut Progress,
    ) -> anyhow::Result<()> {
        let go_on = &mut |_: &TickChanges<'_>| Ok(ControlFlow::Continue(()));
        while let Err(error) = self.visit(FIRST, segments, progress, go_on) {
            error.downcast::<Damaged>()?;
            let damaged = segments.iter().position(|it| self.damaged_segments.contains_key(it));
            segments = &segments[damaged.expect("the error is of one of them") + 1..];
        }
        Ok(())
    }

    /// The point of a tick, in the last chain that had begun by then.
    pub(super) fn point_of_tick(&self, tick: u64) -> Point {
        let chain = self.chains.iter().rfind(|chain| **chain <= tick);
        chain.map_or(FIRST, |&chain| Point { chain, tick })
    }

    /// The time between two uploads of the archiver; 0 without a record.
    pub(super) fn interval_ms(&self) -> u64 {
        self.record.as_ref().map_or(0, |record| record.interval_ms)
    }

    /// The files of the first segments that are fetched together; at least one.
    fn next_batch(&self, segments: &[Segment]) -> Vec<Listed> {
        let mut batch = Vec::new();
        let mut sum = 0;
        for segment in segments.iter().take(REQUESTS_MAX) {
            let bytes = self.catalog.segments.get(segment).copied().unwrap_or(0);
            sum += bytes;
            if sum > FETCHED_BYTES_MAX && !batch.is_empty() {
                break;
            }
            batch.push((segment.name(), bytes));
        }
        batch
    }

    /// Takes a segment out of the catalog, and returns its error. `state` completes the sentence.
    fn discard(&mut self, segment: Segment, state: &str) -> Damaged {
        let text = format!("{} {state}", self.store.display_name(&segment.name()));
        self.catalog.segments.remove(&segment);
        self.catalog.evidence = self.catalog.evidence.max(segment.finish());
        self.damaged_segments.insert(segment, text.clone());
        Damaged(text)
    }

    /// Adds the segments in these folders to the catalog, except those known to be damaged.
    fn list_hours(&mut self, hours: &[String]) -> anyhow::Result<()> {
        for (name, bytes) in self.store.files(hours)? {
            if let Some(segment) = Segment::of_name(&name)
                && !self.damaged_segments.contains_key(&segment)
            {
                self.catalog.segments.insert(segment, bytes);
            }
        }
        Ok(())
    }

    /// Adds the complete bases to the catalog, and notes the damaged ones. `known` caches the
    /// manifests.
    fn read_manifests(&mut self, known: &mut Manifests) -> anyhow::Result<()> {
        let files = self.base_files.values().flatten();
        let mut unread: Vec<_> =
            files.filter(|(name, _)| name.ends_with(MANIFEST)).cloned().collect();
        known.retain(|file, _| unread.contains(file));
        unread.retain(|file| !known.contains_key(file));
        for (text, file) in self.store.get_all(&unread)?.into_iter().zip(unread) {
            // Retention has deleted the base since the listing.
            let Some(text) = text else { continue };
            match Manifest::parse(&String::from_utf8_lossy(&text)) {
                Ok(manifest) => _ = known.insert(file, manifest),
                Err(error) => {
                    let place = self.store.display_name(&file.0);
                    self.damaged_bases.push(format!("{place} is damaged: {error:#}"));
                }
            }
        }
        // The newest base goes first, since it names the cluster if the record does not.
        for ((name, _), manifest) in known.iter().rev() {
            let start = point_in(name).expect("only such files were kept");
            self.cluster.get_or_insert_with(|| manifest.cluster.clone());
            match self.fault_of(start, manifest) {
                Some(fault) => self.damaged_bases.push(fault),
                None => self.catalog.bases.push(base_of(start, manifest)),
            }
        }
        self.catalog.bases.sort_unstable();
        // A base begins at a stored tick, so even an unfinished one shows how far the segments
        // reached.
        let begun = self.base_files.keys().copied();
        self.catalog.evidence = begun.fold(self.catalog.evidence, Point::max);
        Ok(())
    }

    /// Compares a manifest with the listing. Returns a line about the first fault, if the base has
    /// one.
    fn fault_of(&self, start: Point, manifest: &Manifest) -> Option<String> {
        let folder = BaseBackup::folder_at(start);
        if self.cluster.as_ref() != Some(&manifest.cluster) {
            return Some(format!("{} is of another cluster", self.store.display_name(&folder)));
        }
        manifest.copies().find_map(|copy| {
            let name = format!("{folder}/{}", copy.file);
            let state = match self.base_files[&start].iter().find(|(found, _)| *found == name) {
                Some((_, bytes)) if *bytes == copy.file_bytes => return None,
                Some((_, bytes)) => format!("damaged: it has {bytes} of {} bytes", copy.file_bytes),
                None => "missing".to_owned(),
            };
            Some(format!("{} is {state}", self.store.display_name(&name)))
        })
    }
}

/// The base with this manifest.
pub(super) fn base_of(start: Point, manifest: &Manifest) -> BaseBackup {
    // The base's time is the latest clock of its shards. The meta shard, in `users`, is copied
    // last, so its clock marks the end. Without that copy, the end by the archiver's own clock
    // stands in.
    let ended_ms =
        if manifest.users.is_some() { 0 } else { super::time(&manifest.ended).unwrap_or(0) };
    BaseBackup {
        chain: start.chain,
        after: start.tick,
        time_ms: manifest.copies().map(|copy| copy.clock_ms).fold(ended_ms, u64::max),
        bytes: manifest.copies().map(|copy| copy.file_bytes).sum(),
    }
}

/// The ids of the chains, ascending. Their folders have names of 13 digits.
fn chains_in(store: &Store) -> anyhow::Result<Vec<u64>> {
    let folders = store.folders(&[String::new()])?;
    Ok(folders.iter().filter(|name| name.len() == 13).filter_map(|it| it.parse().ok()).collect())
}

/// The two ids in a path that begins with `CHAIN/base/TICK` or `CHAIN/log/HOUR`.
fn point_in(path: &str) -> Option<Point> {
    let mut parts = path.split('/');
    Some(Point { chain: parts.next()?.parse().ok()?, tick: parts.nth(1)?.parse().ok()? })
}

/// Fails if a base's check has failed for want of permissions or of a working disk, which is no
/// damage.
fn check_readable(base: &Fetched) -> std::io::Result<()> {
    for entry in std::fs::read_dir(&base.directory).into_iter().flatten() {
        std::io::copy(&mut std::fs::File::open(entry?.path())?, &mut std::io::sink())?;
    }
    Ok(())
}
