//! Rebuilds the keys of one point in time from an archive: a base, and the changes from there on.
//!
//! A tick's id is its time of day in milliseconds, unless that would not exceed the previous id. A
//! [`ChangeId`] is a tick's id and a number within that tick. `choice.rs` picks the base and `end`,
//! the first id to leave out. No cluster is involved, so a restore that fails here has written
//! nothing.
//!
//! 1. [`ChangeFilter`] selects the changes that the base lacks. Their commands go into a temporary
//!    file, and their keys into the Bloom filter `touched`.
//! 2. The base's touched keys and the commands are replayed in buckets that fit into memory, as in
//!    the import of an append-only file (`migrate/replay.rs`). Each bucket becomes a temporary
//!    snapshot.
//! 3. A restore takes the touched keys from those snapshots, and all others straight from the base
//!    (`restore/contents.rs`). A false positive of the filter only sends a key through the replay.
//!
//! # Which changes count
//! A base is no single point in the stream. Its shards are copied one after the other, some time
//! after the tick `base.after`, and each at a log index of its own. Each change names the shard and
//! the log index that have committed it. The filter (`product/archive/src/filter.rs`) compares the
//! two, and so keeps these rules:
//!
//! - Each change before `end` counts once: the change is either in the base, or replayed.
//! - No change from `end` on is replayed. But the base may have one, and a replay can't undo that.
//!   Unless the goal allows this, the filter reads on until the stream has passed the base's last
//!   write in each shard. If one of those writes lies at `end` or later, or if the segments end
//!   first, the base is rejected.
//!
//! # Metadata
//! Functions, users, settings and the definitions of search indexes are not replayed. After each
//! change, the stream has the whole of that *kind*, such as all users, so only the last version
//! counts. Users, settings and search indexes are in the stream only from feature level 4 on.
//!
//! A flush empties the data shards, and then drops all search indexes in the meta shard. The stream
//! does not order the meta shard against the data shards, so that drop can appear before its flush.
//! A restore to right before the flush would then have the keys without their search indexes. So
//! the versions of the search indexes from shortly before `end` are kept apart, as `late_indexes`.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{BufRead as _, BufReader, BufWriter, Read as _, Seek as _, Write as _};

use anyhow::{Context as _, bail};
use flotilla_archive::{BaseBackup, Change, ChangeFilter, ChangeId};
use flotilla_cli::progress::Progress;
use flotilla_kv::changes::CLUSTER_SETTINGS;
use flotilla_kv::command::resolve;
use flotilla_kv::feed::Tag;
use flotilla_kv::index_catalog;
use flotilla_kv::{Args, ArgsBuf, Audit, Replay, SnapshotItem};
use flotilla_rdb::shown;
use flotilla_server::wall_ms;
use flotilla_shard::sharding::from_json;

use super::catalog::Archive;
use super::store::Fetched;
use crate::backup::{Manifest, last_effects, read_through};
use crate::migrate::buckets::Bucket;
use crate::migrate::filter::KeyFilter;
use crate::migrate::replay::{Log, Partition, is_among};
use crate::migrate::serialized::Serialized;
use crate::migrate::{temporary_file, temporary_trouble};

/// The most keys that are named for a loss of details that the commands in the stream can't
/// express. Further losses are only counted.
const WARNINGS_MAX: usize = 300;

/// A point in time, and the base from which it is rebuilt.
#[derive(Clone, Copy)]
pub(super) struct Goal {
    pub(super) base: BaseBackup,
    /// The first id that is left out.
    pub(super) end: ChangeId,
    /// Whether the base may have changes from `end` on: the user has asked for the archive's end,
    /// or for a time that includes the whole base. Otherwise the replay must prove that the base
    /// has none.
    pub(super) may_exceed: bool,
}

/// A verified base, and the later changes. The manifest has the cluster settings of the restored
/// time.
pub(crate) struct Rebuilt {
    pub(crate) backup: Fetched,
    pub(crate) manifest: Manifest,
    pub(crate) moment: PointInTime,
}

/// The differences between a base and a later point in time.
pub(crate) struct PointInTime {
    pub(crate) base: BaseBackup,
    /// Every write that was acknowledged before this time is included.
    pub(crate) reached_ms: u64,
    /// The first id that is left out.
    pub(crate) end: ChangeId,
    /// The number of replayed changes of keys and functions.
    pub(crate) changes: u64,
    /// The code of all function libraries, if they have changed.
    pub(crate) functions: Option<Vec<Vec<u8>>>,
    /// The kinds of metadata that have changed: users, settings of caches and of groups of keys,
    /// and search indexes. Each item is a kind's name and its whole content.
    pub(crate) metadata: Vec<ArgsBuf>,
    /// Whether the first change that is left out is a flush.
    pub(crate) is_before_flush: bool,
    /// The versions of the search indexes from shortly before that flush, which `metadata` lacks.
    /// Such a version may already show the flush's own drop of all indexes, so it may only add
    /// indexes.
    pub(crate) late_indexes: Vec<ArgsBuf>,
    /// Whether the archive has not recorded the changes of users and settings.
    pub(crate) lacks_settings: bool,
    /// The lines on keys with a loss. `choice.rs` adds the damaged files that it has avoided.
    pub(crate) warnings: BTreeSet<String>,
    /// The base's keys that `replayed` supersedes.
    pub(crate) touched: KeyFilter,
    /// The snapshots of the replayed buckets. Each chunk follows its length in 4 little-endian
    /// bytes, and an empty chunk ends a snapshot.
    replayed: File,
}

/// In the stream, a flush's drop of the search indexes may precede the flush by this time. A tick
/// has the data shards' changes up to a poll of those shards, but the metadata of its own, later
/// entry. The poll takes up to this long.
const INDEX_DROP_LEAD_MS_MAX: u64 = 500;
/// The first word of an item with all search indexes and aliases.
const OF_INDEXES: &[u8] = index_catalog::KIND_NAME.as_bytes();
/// The first word of the item that a node sends in place of metadata which the archiver's user may
/// not see.
const WITHHELD: &[u8] = b"";
/// The format of `archive.json` from before archives had the changes of metadata.
const FORMAT_BELOW_LEVEL_4: u64 = 1;

/// Replays the changes up to the goal's end on its base. Returns `None` if the base has a change
/// that must be left out, or may have one.
///
/// # Panics
/// Unless the catalog's segments reach from the base to that end. `choice.rs` takes only bases of
/// which the catalog says so.
pub(super) fn rebuild_from(
    archive: &mut Archive<'_>,
    goal: Goal,
    progress: &mut Progress,
) -> anyhow::Result<Option<Rebuilt>> {
    let Goal { base, end, may_exceed } = goal;
    let (backup, mut manifest) = archive.fetch_base(base, progress)?;
    // The base has all writes from before its start. But the manifest has that time by the
    // archiver's clock, which may be ahead of the cluster's. An unreadable time becomes 0, which
    // claims no write.
    let reached_ms = super::time(&manifest.began).unwrap_or(0).min(base.time_ms);
    let applied_indexes = manifest.shards.iter().map(|shard| (shard.shard, shard.index)).collect();
    let mut filter = ChangeFilter::new(applied_indexes, reached_ms, end);
    let mut segments = archive.catalog.segments_after(base.start());
    let reach = segments.last().map_or(base.after, |last| last.end);
    assert!(end.last_tick() <= reach, "the segments have all changes before the moment");
    if may_exceed {
        // A segment has the ticks above `after`, up to and including its own `end`. Only those that
        // begin before the goal's tick can have a change to replay.
        segments.retain(|segment| segment.after < end.tick);
    } else {
        // The base's last writes may lie beyond the end, so the check keeps all segments.
        filter.check_base(last_effects(&backup.directory, &manifest)?);
    }
    let mut collected = CollectedChanges::new(base, &manifest);
    // This guess holds only if no tick is included.
    collected.is_below_level_4 =
        archive.record.as_ref().is_some_and(|record| record.format == FORMAT_BELOW_LEVEL_4);
    archive.visit(base.start(), &segments, progress, &mut |tick| {
        // Only ticks from feature level 4 on have a time of day, and carry users and settings.
        if tick.head.id <= end.last_tick() {
            collected.is_below_level_4 = tick.head.wall_ms.is_none();
        }
        collected.is_before_flush |=
            tick.changes().any(|change| change.id == end && is_flush(change));
        collected.is_near_end = tick.head.id.saturating_add(INDEX_DROP_LEAD_MS_MAX) > end.tick;
        filter.read(tick, |change| collected.add(change))
    })?;
    // If no flush follows, the late versions of the search indexes are the work of clients, and the
    // last one counts like any other metadata.
    if !collected.is_before_flush
        && let Some(last) = std::mem::take(&mut collected.late_indexes).pop()
    {
        collected.metadata.insert(OF_INDEXES.to_vec(), last);
    }
    // The base has a change from `end` on, or the segments have ended before that was ruled out.
    // Neither holds without `check_base`.
    if filter.is_base_too_new || !filter.has_passed_base() {
        return Ok(None);
    }
    // A restore takes the settings of `flotilla set` from the manifest, and not from the metadata.
    if let Some(item) = collected.metadata.remove(CLUSTER_SETTINGS) {
        let settings = item.as_args().get(1).and_then(from_json);
        manifest.settings = Some(settings.context("the settings are of a later version")?);
    }
    let moment = collected.replay(&backup, &manifest, &filter, progress)?;
    Ok(Some(Rebuilt { backup, manifest, moment }))
}

fn is_flush(change: Change<'_>) -> bool {
    change.items().any(|(_, words)| is_among(words, &[b"flushall", b"flushdb"]))
}

/// Collects the changes that a restore replays.
struct CollectedChanges {
    base: BaseBackup,
    /// The log index of the base's copy of the meta shard, which the manifest calls `users`; 0
    /// without a copy.
    meta_index: u64,
    /// The last version of each kind of metadata, by the kind's name.
    metadata: BTreeMap<Vec<u8>, ArgsBuf>,
    /// Whether the present tick is within [`INDEX_DROP_LEAD_MS_MAX`] of the end.
    is_near_end: bool,
    /// The versions of the search indexes in such ticks, the oldest first.
    late_indexes: Vec<ArgsBuf>,
    is_before_flush: bool,
    /// Whether the last included tick is of a cluster that records no users and settings.
    is_below_level_4: bool,
    changes: u64,
    /// The commands on keys, in their order.
    commands: Bucket,
    /// The keys that these commands name, and the size of the input, from which the number of
    /// buckets follows.
    summary: Log,
    functions: Option<Vec<Vec<u8>>>,
    losses: Losses,
}

impl CollectedChanges {
    fn new(base: BaseBackup, manifest: &Manifest) -> Self {
        let mut summary = Log::new();
        summary.add_bytes(manifest.shards.iter().map(|shard| shard.bytes).sum());
        Self {
            base,
            meta_index: manifest.users.as_ref().map_or(0, |meta| meta.index),
            metadata: BTreeMap::new(),
            is_near_end: false,
            late_indexes: Vec::new(),
            is_before_flush: false,
            is_below_level_4: false,
            changes: 0,
            commands: Bucket::new(0),
            summary,
            functions: None,
            losses: Losses::default(),
        }
    }

    /// Sorts the items of a change into metadata, warnings, functions and commands on keys.
    fn add(&mut self, change: Change<'_>) -> anyhow::Result<()> {
        self.changes += u64::from(change.items().any(|(tag, _)| tag != Tag::Settings));
        for (tag, words) in change.items() {
            let word = |at| words.get(at).unwrap_or_default();
            if tag == Tag::Settings {
                // The filter skips only changes of data shards. The base's meta shard may have this
                // version or a later one, which the item must not replace. The cluster settings are
                // the exception: the manifest has those of the base's start.
                if change.index > self.meta_index || word(0) == CLUSTER_SETTINGS {
                    let item = ArgsBuf::from_slices(&words.iter().collect::<Vec<_>>());
                    if self.is_near_end && word(0) == OF_INDEXES {
                        self.late_indexes.push(item);
                    } else {
                        self.metadata.insert(word(0).to_vec(), item);
                    }
                }
            } else if tag == Tag::Loss {
                self.losses.add(word(0), word(1));
            } else if tag == Tag::ShardFlush {
                // The change has a `DEL` for each key of this flush.
            } else if is_among(words, &[b"function"]) {
                // After each change of functions, the stream has `FUNCTION FLUSH`, and then
                // `FUNCTION LOAD code` for each library. A node records no other form, so the third
                // word tells the two apart.
                let libraries = self.functions.get_or_insert_default();
                match words.get(2) {
                    Some(code) => libraries.push(code.to_vec()),
                    None => libraries.clear(),
                }
            } else {
                self.summary.note(words);
                self.summary.add_bytes(words.bytes().len() as u64);
                self.commands.push(words)?;
            }
        }
        Ok(())
    }

    /// Executes the collected commands on the base's keys, one bucket at a time.
    fn replay(
        mut self,
        base: &Fetched,
        manifest: &Manifest,
        filter: &ChangeFilter,
        progress: &mut Progress,
    ) -> anyhow::Result<PointInTime> {
        let mut partition = Partition::new(&self.summary);
        // Without changes, no key is touched, and the base need not be read.
        if self.changes > 0 {
            self.partition_base(&mut partition, base, manifest, progress)?;
        }
        progress.begin("partitioning the changes");
        self.commands.try_read(|command| partition.add_command(command))?;
        let count = partition.buckets.count();
        let mut file = BufWriter::new(temporary_file()?);
        for (number, bucket) in partition.buckets.into_buckets().enumerate() {
            progress.show(|| format!("replaying changes: part {} of {count}", number + 1));
            // No key expires during a replay, however old its expiry is
            // (`product/kv/src/replay.rs`). The restore judges each expiry when it writes the key.
            let mut replay = Replay::new(wall_ms());
            bucket.try_read(|command| apply(&mut replay, command))?;
            write_snapshot(replay, &mut file).with_context(temporary_trouble)?;
        }
        let was_withheld = self.metadata.remove(WITHHELD).is_some();
        Ok(PointInTime {
            base: self.base,
            reached_ms: filter.reached_ms,
            end: filter.end,
            changes: self.changes,
            functions: self.functions,
            metadata: self.metadata.into_values().collect(),
            is_before_flush: self.is_before_flush,
            late_indexes: self.late_indexes,
            lacks_settings: self.is_below_level_4 || was_withheld,
            warnings: self.losses.into_warnings(),
            touched: self.summary.touched,
            replayed: file.into_inner().with_context(temporary_trouble)?,
        })
    }

    /// Adds the base's touched keys to their buckets, as the state on which the commands run.
    fn partition_base(
        &self,
        partition: &mut Partition<'_>,
        base: &Fetched,
        manifest: &Manifest,
        progress: &mut Progress,
    ) -> anyhow::Result<()> {
        for shard in &manifest.shards {
            let show = &mut |read, all| {
                progress.show(|| format!("{}: partitioned chunk {read} of {all}", shard.file));
            };
            read_through(&base.directory, &shard.file, show, &mut |item| {
                if !self.summary.touches(item.key()) {
                    return Ok(());
                }
                // Only a hash whose fields have all expired has no dump, and such a key is gone.
                let Some((key, dump)) = item.dump() else { return Ok(()) };
                partition.add_key(&key, Serialized::Dump(&dump))
            })?;
        }
        Ok(())
    }
}

/// The losses in the collected changes.
#[derive(Default)]
struct Losses {
    /// A line for each key and kind of loss, up to [`WARNINGS_MAX`].
    named: BTreeSet<String>,
    /// The number of losses without a line. A key counts at each change that has a loss.
    unnamed: u64,
}

impl Losses {
    fn add(&mut self, key: &[u8], description: &[u8]) {
        let line = format!("key {}: {}", shown(key), String::from_utf8_lossy(description));
        if self.named.len() < WARNINGS_MAX {
            self.named.insert(line);
        } else if !self.named.contains(&line) {
            self.unnamed += 1;
        }
    }

    fn into_warnings(self) -> BTreeSet<String> {
        let Self { mut named, unnamed } = self;
        if unnamed > 0 {
            named.insert(format!(
                "only the first {WARNINGS_MAX} losses are named; the changes have {unnamed} more"
            ));
        }
        named
    }
}

/// Appends the keys of a finished replay to `file`, in the format of `PointInTime::replayed`.
fn write_snapshot(replay: Replay, file: &mut BufWriter<File>) -> std::io::Result<()> {
    let mut write =
        |chunk: &[u8]| file.write_all(&[&(chunk.len() as u32).to_le_bytes(), chunk].concat());
    replay.into_snapshot(&mut |chunk| {
        // An empty chunk would end the snapshot early.
        if chunk.is_empty() { Ok(()) } else { write(chunk) }
    })?;
    write(&[])
}

/// Executes one command. The cluster has applied each of these commands, so a failure means that
/// the replay is wrong.
fn apply(replay: &mut Replay, command: Args<'_>) -> anyhow::Result<()> {
    let error = match resolve(command) {
        Ok(spec) => replay.apply(spec, command).map(<[u8]>::to_vec),
        Err(rejected) => Some(rejected.text()),
    };
    let Some(error) = error else { return Ok(()) };
    let [name, key] = [0, 1].map(|at| shown(command.get(at).unwrap_or_default()));
    bail!("nothing was restored: the archive's command {name} {key} fails with {}", shown(&error))
}

impl PointInTime {
    /// Passes on the keys that the replay has left, also those that have expired.
    pub(crate) fn each_key(
        &self,
        visit: &mut dyn FnMut(&SnapshotItem<'_>) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        (&self.replayed).rewind()?;
        let mut file = BufReader::new(&self.replayed);
        // An audit decodes and verifies one snapshot. Its callback can't fail, so `outcome` keeps
        // the first error of `visit`.
        let mut audit = Audit::new();
        let mut len = [0; 4];
        let mut chunk = Vec::new();
        let mut outcome = Ok(());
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn losses_beyond_the_limit_are_counted() {
        let warnings = |keys: usize| {
            let mut losses = Losses::default();
            // The first key comes again at the end, and has its line by then.
            for key in (0..keys).chain([0]) {
                losses.add(key.to_string().as_bytes(), b"a detail is lost");
            }
            losses.into_warnings()
        };
        assert_eq!(warnings(WARNINGS_MAX).len(), WARNINGS_MAX);
        let lines = warnings(WARNINGS_MAX + 2);
        assert_eq!(lines.len(), WARNINGS_MAX + 1);
        assert!(lines.last().is_some_and(|line| line.ends_with("have 2 more")), "{lines:?}");
    }
}
