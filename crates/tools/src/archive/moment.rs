//! Rebuilds the keys of one moment: a base, and the changes from there to the moment.
//!
//! The keys that a change names are replayed in partitions, as in the import of an append-only
//! file, and become temporary snapshots. All other keys come straight from the base.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{BufRead as _, BufReader, BufWriter, Read as _, Seek as _, Write as _};
use std::ops::ControlFlow;
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use flotilla_archive::{Base, Catalog, Change, ChangeFilter, ChangeId};
use flotilla_cli::progress::Progress;
use flotilla_kv::command::resolve;
use flotilla_kv::feed::Tag;
use flotilla_kv::{Args, Audit, Replay, SnapshotItem};
use flotilla_rdb::shown;
use flotilla_server::{utc, wall_ms};

use super::catalog::{Damaged, last_segment};
use super::store::{Fetched, Store};
use crate::backup::{Manifest, check, read_through};
use crate::migrate::buckets::Bucket;
use crate::migrate::filter::KeyFilter;
use crate::migrate::replay::{Log, Partition, is_among};
use crate::migrate::serialized::Serialized;
use crate::migrate::{temporary_file, temporary_trouble};

/// The most keys that are named for their losses.
const WARNINGS_MAX: usize = 300;
/// A running archiver has stored a change within this time, and some segment within the other.
const STORED_WITHIN_MS: u64 = 3_000;
const IDLE_SEGMENT_MS_MAX: u64 = 15_000;
const LOOK_EVERY: Duration = Duration::from_millis(200);

/// The moment that the user asks for.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Wanted {
    End,
    Time(u64),
    Before(ChangeId),
    /// Before the last `FLUSHALL`, or `FLUSHDB` of this database or of any.
    BeforeFlush(Option<u8>),
}

/// The differences between a base and a later moment.
pub(crate) struct Moment {
    /// Every write that was acknowledged before this time is included.
    pub(crate) reached_ms: u64,
    /// The first id that is left out.
    pub(crate) end: ChangeId,
    pub(crate) changes: u64,
    /// The function libraries, if they have changed.
    pub(crate) functions: Option<Vec<Vec<u8>>>,
    pub(crate) warnings: BTreeSet<String>,
    /// The base's keys that `replayed` supersedes.
    pub(crate) touched: KeyFilter,
    /// Snapshots, as chunks behind their lengths in 4 bytes. An empty chunk ends each.
    replayed: File,
}

/// Reads an archive up to a moment. Returns the base with its manifest, and the later changes.
pub(crate) fn rebuild(
    store: &Store,
    wanted: Wanted,
    progress: &mut Progress,
) -> anyhow::Result<(Fetched, Manifest, Moment)> {
    let began_ms = wall_ms();
    if matches!(wanted, Wanted::BeforeFlush(_)) {
        progress.begin("waiting for the newest changes");
        await_segment(store, began_ms)?;
    }
    progress.begin("listing the archive");
    let mut catalog = store.catalog()?;
    store.faults(&catalog).iter().for_each(|fault| progress.say(&format!("warning: {fault}")));
    let (time_ms, end) = match wanted {
        Wanted::End => (catalog.spans().last().map_or(0, |span| span.last_ms), None),
        Wanted::Time(ms) => (ms, None),
        Wanted::Before(id) => (id.tick, Some(id)),
        Wanted::BeforeFlush(database) => {
            let id = last_flush(store, &mut catalog, database, progress)?;
            check_no_flush_is_hidden(&catalog, id, began_ms)?;
            (id.tick, Some(id))
        }
    };
    let end = end.unwrap_or(ChangeId { tick: time_ms + 1, number: 0 });
    loop {
        let Some(base) = catalog.bases_for(time_ms, end).next_back().cloned() else {
            bail!("{} can't be restored; {}", utc(time_ms), store.describe(&catalog));
        };
        match rebuild_from(store, &mut catalog, (&base, end), progress) {
            Ok(Some(rebuilt)) => return Ok(rebuilt),
            Ok(None) => catalog.bases.retain(|it| *it != base),
            Err(error) => progress.say(&format!("warning: {}", error.downcast::<Damaged>()?)),
        }
    }
}

/// Returns `None` if the base already has a change that must be left out.
fn rebuild_from(
    store: &Store,
    catalog: &mut Catalog,
    (base, end): (&Base, ChangeId),
    progress: &mut Progress,
) -> anyhow::Result<Option<(Fetched, Manifest, Moment)>> {
    let fetched = store.fetch_backup(&base.folder(), progress);
    let checked = fetched.and_then(|it| Ok((check(&it.directory, progress)?, it)));
    let (manifest, fetched) = checked.map_err(|error| {
        let text = format!("{}: {error:#}", store.place_of(&base.folder()));
        catalog.bases.retain(|it| it != base);
        catalog.damage.push(text.clone());
        Damaged(text)
    })?;
    // The manifest has the archiver's clock.
    let reached_ms = super::time(&manifest.began).unwrap_or(0).min(base.time_ms);
    let indexes = manifest.shards.iter().map(|shard| (shard.shard, shard.index)).collect();
    let (mut filter, mut log) =
        (ChangeFilter::new(indexes, reached_ms, end), ChangeLog::new(&manifest));
    let needed = catalog.segments_after(base.chain, base.after);
    let needed: Vec<_> = needed.take_while(|segment| segment.after < end.tick).collect();
    store.visit((catalog, progress), &needed, &mut |tick| filter.read(tick, |it| log.add(it)))?;
    if filter.is_base_too_new {
        return Ok(None);
    }
    let moment = log.replay((&fetched, &manifest), &filter, progress)?;
    Ok(Some((fetched, manifest, moment)))
}

/// Gives a running archiver the time to store a flush from just before `ms`.
fn await_segment(store: &Store, ms: u64) -> anyhow::Result<()> {
    while wall_ms() < ms + STORED_WITHIN_MS && last_segment(store)?.is_none_or(|it| it.end < ms) {
        std::thread::sleep(LOOK_EVERY);
    }
    Ok(())
}

/// Fails unless the archive has all changes from a flush until about `now_ms`.
fn check_no_flush_is_hidden(catalog: &Catalog, flush: ChangeId, now_ms: u64) -> anyhow::Result<()> {
    let first = catalog.segments.keys().rfind(|it| it.after < flush.tick && flush.tick <= it.end);
    let last = first.and_then(|it| catalog.segments_after(it.chain, it.after).last());
    let end_ms = last.map_or(0, |it| it.end);
    ensure!(
        last.as_ref() == catalog.segments.keys().last() && now_ms <= end_ms + IDLE_SEGMENT_MS_MAX,
        "the archive lacks changes after {}, and so perhaps a later flush. To restore the moment \
         before the flush named above, pass --before {flush}",
        utc(end_ms)
    );
    Ok(())
}

/// Searches the segments from the newest one back.
fn last_flush(
    store: &Store,
    catalog: &mut Catalog,
    database: Option<u8>,
    progress: &mut Progress,
) -> anyhow::Result<ChangeId> {
    let (segments, mut found) = (catalog.segments.keys().copied().collect::<Vec<_>>(), None);
    for newest in segments.rchunks(32) {
        let searched = store.visit((catalog, progress), newest, &mut |tick| {
            for change in tick.changes() {
                found =
                    change.flush(database).map(|it| (change.id, flush_text(it))).or(found.take());
            }
            Ok(ControlFlow::Continue(()))
        });
        searched.with_context(|| {
            format!(
                "the last flush is unknown, so use --time or --before; {}",
                store.describe(catalog)
            )
        })?;
        if let Some((id, text)) = found {
            progress.say(&format!("the last flush is the change {id}: {text} at {}", utc(id.tick)));
            return Ok(id);
        }
    }
    bail!("the archive has no such flush; `flotilla changes --from` shows what it has")
}

fn flush_text(flush: Args<'_>) -> String {
    if is_among(flush, &[b"flushall"]) {
        "FLUSHALL".to_owned()
    } else {
        format!("FLUSHDB of database {}", flush.database())
    }
}

/// Collects the changes that a restore replays.
struct ChangeLog {
    changes: u64,
    commands: Bucket,
    log: Log,
    functions: Option<Vec<Vec<u8>>>,
    warnings: BTreeSet<String>,
}

impl ChangeLog {
    fn new(manifest: &Manifest) -> Self {
        let mut log = Log::new();
        log.add_bytes(manifest.shards.iter().map(|shard| shard.bytes).sum());
        Self {
            changes: 0,
            commands: Bucket::new(0),
            log,
            functions: None,
            warnings: BTreeSet::new(),
        }
    }

    fn add(&mut self, change: Change<'_>) -> anyhow::Result<()> {
        self.changes += 1;
        for (tag, words) in change.items() {
            let word = |at| words.get(at).unwrap_or_default();
            if tag == Tag::Loss {
                let loss =
                    || format!("key {}: {}", shown(word(0)), String::from_utf8_lossy(word(1)));
                self.warnings.extend((self.warnings.len() < WARNINGS_MAX).then(loss));
            } else if is_among(words, &[b"function"]) {
                let libraries = self.functions.get_or_insert_default();
                match words.get(2) {
                    Some(code) => libraries.push(code.to_vec()),
                    None => libraries.clear(),
                }
            } else {
                self.log.note(words);
                self.log.add_bytes(words.bytes().len() as u64);
                self.commands.push(words)?;
            }
        }
        Ok(())
    }

    fn replay(
        self,
        (base, manifest): (&Fetched, &Manifest),
        filter: &ChangeFilter,
        progress: &mut Progress,
    ) -> anyhow::Result<Moment> {
        let mut partition = Partition::new(&self.log);
        for shard in manifest.shards.iter().filter(|_| self.changes > 0) {
            let show = &mut |read, all| {
                progress.show(|| format!("{}: partitioned chunk {read} of {all}", shard.file));
            };
            read_through(&base.directory, &shard.file, show, &mut |item| {
                let dumped =
                    Some(item).filter(|it| self.log.touches(it.key())).and_then(SnapshotItem::dump);
                dumped
                    .map_or(Ok(()), |(key, dump)| partition.add_key(&key, Serialized::Dump(&dump)))
            })?;
        }
        progress.begin("partitioning the changes");
        self.commands.try_read(|command| partition.add_command(command))?;
        let (count, mut file) = (partition.buckets.count(), BufWriter::new(temporary_file()?));
        for (number, bucket) in partition.buckets.into_buckets().enumerate() {
            progress.show(|| format!("replaying changes: part {} of {count}", number + 1));
            let mut replay = Replay::new(wall_ms());
            bucket.try_read(|command| apply(&mut replay, command))?;
            let mut write = |chunk: &[u8]| {
                file.write_all(&[&(chunk.len() as u32).to_le_bytes(), chunk].concat())
            };
            let written =
                replay.into_snapshot(&mut |it| if it.is_empty() { Ok(()) } else { write(it) });
            written.and_then(|()| write(&[])).with_context(temporary_trouble)?;
        }
        let Self { changes, functions, warnings, log, .. } = self;
        let ChangeFilter { reached_ms, end, .. } = *filter;
        let replayed = file.into_inner().with_context(temporary_trouble)?;
        Ok(Moment { reached_ms, end, changes, functions, warnings, touched: log.touched, replayed })
    }
}

/// The cluster has applied each of these commands, so a failure means that the replay is wrong.
fn apply(replay: &mut Replay, command: Args<'_>) -> anyhow::Result<()> {
    let error = match resolve(command) {
        Ok(spec) => replay.apply(spec, command).map(<[u8]>::to_vec),
        Err(rejected) => Some(rejected.text()),
    };
    let Some(error) = error else { return Ok(()) };
    let [name, key] = [0, 1].map(|at| shown(command.get(at).unwrap_or_default()));
    bail!("nothing was restored: the archive's command {name} {key} fails with {}", shown(&error))
}

impl Moment {
    /// Passes on the keys that the replay has left, also those that have expired.
    pub(crate) fn each_key(
        &self,
        visit: &mut dyn FnMut(&SnapshotItem<'_>) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        (&self.replayed).rewind()?;
        let (mut file, mut audit) = (BufReader::new(&self.replayed), Audit::new());
        let (mut len, mut chunk, mut outcome) = ([0; 4], Vec::new(), Ok(()));
        while outcome.is_ok() && !file.fill_buf()?.is_empty() {
            file.read_exact(&mut len)?;
            chunk.resize(u32::from_le_bytes(len) as usize, 0);
            file.read_exact(&mut chunk)?;
            audit.read(&chunk, &mut |item| {
                if outcome.is_ok() {
                    outcome = visit(item);
                }
            })?;
            if chunk.is_empty() {
                std::mem::take(&mut audit).finish()?;
            }
        }
        outcome
    }
}
