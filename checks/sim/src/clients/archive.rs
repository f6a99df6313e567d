//! The archiver's store, and the restores from it. A base is read straight from the replicas.
//!
//! - A chain's first base and its changes give each later base, and in the end the present keys.
//! - No change follows the moment that a restore claims to have reached.
//! - The deletion of old files leaves the kept time restorable.

mod moments;

use std::collections::BTreeMap;

use flotilla_archive::{
    Archiver, BaseBackup, Catalog, Change, ChangeFilter, ChangeId, Point, Segment, TickChanges,
};
use flotilla_kv::changes::Indexes;
use flotilla_kv::feed::Tag;
use flotilla_kv::keyspace::DATABASES;
use flotilla_kv::{ArgsBuf, Loss, Machine, Replay, WHOLE_SHARD};
use flotilla_rdb::Piece;
use flotilla_resp::{Value, parse_value};
use flotilla_shard::{META, ShardId, Slot, slot_of};

use crate::check::copies::{Contents, LATE_MS, apply, contents_of_file, difference, file_of};
use crate::clock::right_ms;
use crate::cluster::Cluster;

/// The time that must stay restorable.
const KEEP_MS: u64 = 3_000;
const AFTER_ALL: ChangeId = ChangeId { tick: u64::MAX, number: 0 };

/// The files in the store.
#[derive(Debug, Default)]
pub(super) struct Archive {
    catalog: Catalog,
    segments: BTreeMap<Segment, Vec<u8>>,
    ticks: BTreeMap<Point, Vec<u8>>,
    backups: BTreeMap<BaseBackup, Backup>,
    /// The entries that were committed by some true times.
    commits: Vec<(u64, Indexes)>,
}

/// The keys of all data shards after these entries: each with its database, expiry and dump.
#[derive(Debug)]
struct Backup {
    indexes: Indexes,
    /// The latest of the shards' clocks, since keys move between shards.
    clock_ms: u64,
    keys: Vec<(u8, [Vec<u8>; 3])>,
}

impl Archive {
    pub(super) fn note_commits(&mut self, cluster: &Cluster) {
        self.commits.push((right_ms(cluster.now), committed(cluster)));
    }

    pub(super) fn put(&mut self, segment: Segment, file: &[u8]) -> Result<(), String> {
        let mut differs = false;
        segment.read(file, segment.after, &mut |tick| {
            let place = Point { chain: segment.chain, tick: tick.head.id };
            differs |=
                *self.ticks.entry(place).or_insert_with(|| tick.bytes.to_vec()) != tick.bytes;
        })?;
        if differs {
            return Err(format!("{} differs from an earlier segment", segment.name()));
        }
        self.catalog.segments.insert(segment, file.len() as u64);
        self.segments.insert(segment, file.to_vec());
        Ok(())
    }

    pub(super) fn last_segment(&self) -> Option<Segment> {
        let start =
            self.catalog.bases.last().map(|it| Segment::between(it.chain, it.after, it.after));
        self.segments.keys().copied().chain(start).max_by_key(|segment| segment.finish())
    }

    /// Whether the store has had a tick, or the place is the start of a chain.
    pub(super) fn has(&self, place: Point) -> bool {
        place.tick <= place.chain || self.ticks.contains_key(&place)
    }

    /// Takes a base if the chain needs one, and now and then. Then deletes old files.
    pub(super) fn keep_up(&mut self, cluster: &mut Cluster, archiver: &mut Archiver) {
        let Some(start) = archiver.base_start() else { return };
        let Point { chain, tick } = start;
        archiver.on_checked(&self.catalog.restorable());
        let is_new = self.catalog.bases.iter().all(|base| base.start() != start);
        if is_new && (!archiver.is_whole() || cluster.random.chance(10)) {
            let Some(backup) = Backup::take(cluster) else { return };
            let base = BaseBackup { chain, after: tick, time_ms: tick, bytes: 0 };
            self.backups.insert(base, backup);
            self.catalog.bases = self.backups.keys().copied().collect();
            if cluster.random.chance(20) && !self.delete_before(tick.saturating_sub(KEEP_MS)) {
                cluster.fail("the archiver has deleted a time that it must keep".to_owned());
            }
        }
    }

    /// Restores the moment of each base of a chain, and the present, from the first base.
    pub(super) fn check(&self, cluster: &mut Cluster, chain: Option<u64>) -> Result<(), String> {
        let (first, ticks) = self.first_base_and_ticks(chain)?;
        let bases = self.backups.iter().filter(|(base, _)| Some(base.chain) == chain).skip(1);
        let present = Backup::take(cluster).ok_or("no backup succeeds")?;
        let changes = self.changes_after(first, &ticks, cluster.time_error_ms())?;
        let has_loss = changes.iter().flat_map(|it| it.items()).any(|(tag, _)| tag == Tag::Loss);
        // Below feature level 6, the effects lack some state of streams.
        let is_exact = cluster.config.old_percent == 0;
        if has_loss && is_exact {
            return Err("a change loses some state of a key".to_owned());
        }
        let has_lost_releases = changes.iter().any(loses_releases);
        for later in [&present].into_iter().chain(bases.map(|(_, backup)| backup)) {
            let mut keys = first.load()?;
            let is_due = |it: &&Change<'_>| later.indexes.get(&it.shard) >= Some(&it.index);
            for command in changes.iter().filter(is_due).flat_map(|it| it.commands()) {
                apply(&mut keys, command.database(), &command.iter().collect::<Vec<_>>())?;
            }
            let mut restored = restorable_contents(&keys, later.clock_ms, is_exact, has_loss);
            let mut expected =
                restorable_contents(&later.load()?, later.clock_ms, is_exact, has_loss);
            if has_lost_releases {
                leave_out_releases(&mut restored, &mut expected);
            }
            difference(&restored, &expected, cluster.time_error_ms()).map_or(Ok(()), Err)?;
        }
        cluster.counters.changes_restored += changes.len() as u64;
        Ok(())
    }

    /// The first base of a chain, and all ticks after its start.
    fn first_base_and_ticks(&self, chain: Option<u64>) -> Result<(&Backup, Vec<u8>), String> {
        let first = self.backups.iter().find(|(base, _)| Some(base.chain) == chain);
        let (base, backup) = first.ok_or("there is no base")?;
        let mut ticks = Vec::new();
        let mut from = base.after;
        for segment in self.catalog.segments_after(base.start()) {
            segment.read(&self.segments[&segment], from, &mut |tick| ticks.extend(tick.bytes))?;
            from = segment.end;
        }
        Ok((backup, ticks))
    }

    /// The changes that a restore replays on a backup.
    fn changes_after<'a>(
        &self,
        backup: &Backup,
        mut ticks: &'a [u8],
        time_error_ms: u64,
    ) -> Result<Vec<Change<'a>>, String> {
        let mut filter = ChangeFilter::new(backup.indexes.clone(), 0, AFTER_ALL);
        let mut changes = Vec::new();
        while let Some(tick) = TickChanges::take(&mut ticks) {
            let reached_ms = filter.reached_ms.saturating_sub(time_error_ms);
            let before = self.commits.iter().rfind(|(ms, _)| *ms < reached_ms);
            _ = filter.read(&tick, |change| {
                if before.is_some_and(|(_, it)| it.get(&change.shard) >= Some(&change.index)) {
                    return Err(format!("the moment {reached_ms} lacks the change {}", change.id));
                }
                changes.push(change);
                Ok(())
            })?;
        }
        Ok(changes)
    }

    /// Returns whether `first_ms` can be restored as before.
    fn delete_before(&mut self, first_ms: u64) -> bool {
        let end = ChangeId::after(first_ms);
        let can_restore = |it: &Catalog| it.restorable().bases_for(end).next().is_some();
        let could_restore = can_restore(&self.catalog);
        if let Some(&kept) = self.catalog.restorable().oldest_kept(first_ms, u64::MAX, 1) {
            self.backups = self.backups.split_off(&kept);
            self.segments.retain(|segment, _| segment.finish() > kept.start());
            self.catalog.bases.retain(|base| *base >= kept);
            self.catalog.segments.retain(|segment, _| segment.finish() > kept.start());
        }
        can_restore(&self.catalog) == could_restore
    }
}

impl Backup {
    /// Succeeds if each data shard has a replica with all committed entries, no open transaction,
    /// and no expired key that awaits its deletion.
    fn take(cluster: &Cluster) -> Option<Self> {
        let (indexes, mut keys) = (committed(cluster), Vec::new());
        let mut clock_ms = 0;
        for (shard, index) in &indexes {
            let nodes = (0..cluster.machines.len()).filter_map(|at| cluster.node_at(at));
            let mut tables = nodes.filter_map(|node| node.table(ShardId(*shard)));
            let table = tables.find(|table| table.applied_index() == *index)?;
            let has_expired = table.next_expiry_ms().is_some_and(|ms| ms <= table.clock_ms());
            if table.has_open_transactions() || has_expired {
                return None;
            }
            clock_ms = clock_ms.max(table.clock_ms());
            let count_before = keys.len();
            for database in 0..DATABASES {
                let Value::Array(names) = read(table, database, b"KEYS", None)? else {
                    return None;
                };
                for name in names.iter().filter_map(Value::as_bytes) {
                    let Value::Integer(at_ms) = read(table, database, b"PEXPIRETIME", Some(name))?
                    else {
                        return None;
                    };
                    let dump = read(table, database, b"DUMP", Some(name))?.as_bytes()?.to_vec();
                    keys.push((database, [name.into(), at_ms.max(0).to_string().into(), dump]));
                }
            }
            // An import keeps its expired keys, but no read shows them.
            let imports = table.metadata().is_some_and(|it| it.imported().is_some());
            if imports && ((keys.len() - count_before) as u64) < table.key_count() {
                return None;
            }
        }
        Some(Self { indexes, clock_ms, keys })
    }

    fn load(&self) -> Result<Replay, String> {
        let mut keys = Replay::new(LATE_MS);
        for (database, [name, at_ms, dump]) in &self.keys {
            apply(&mut keys, *database, &[b"RESTORE", name, at_ms, dump, b"ABSTTL"])?;
        }
        Ok(keys)
    }
}

/// The contents that a restore must reproduce when the shards' clocks show `clock_ms`.
fn restorable_contents(keys: &Replay, clock_ms: u64, is_exact: bool, has_loss: bool) -> Contents {
    let file = file_of(|file| keys.write_to(file));
    let mut window_ms = 0;
    contents_of_file(&file, |piece| match *piece {
        Piece::Messages { .. } => is_exact,
        // A restore names the streams that lose their producers.
        Piece::Window { .. } | Piece::Record(..) if has_loss => false,
        // A stream's window precedes its records.
        Piece::Window { seconds, .. } => {
            window_ms = seconds * 1_000;
            true
        }
        // An expired record of `XADD IDMP` counts as absent. A shard frees such records by its
        // clock, and a replay by the entries' ids, so the two may store different ones.
        Piece::Record(_, id) => id.ms.saturating_add(window_ms) > clock_ms,
        _ => true,
    })
}

/// Whether a change from below feature level 6 tells a restore that a stream loses its releases.
fn loses_releases(change: &Change<'_>) -> bool {
    let description = Loss::Releases.description().as_bytes();
    change.items().any(|(tag, words)| tag == Tag::Loss && words.get(1) == Some(description))
}

/// Removes the pending entries of each stream that should have released entries. In a restore, such
/// an entry belongs to an extra consumer, or to its former consumer if the entry is deleted.
fn leave_out_releases(restored: &mut Contents, expected: &mut Contents) {
    let is_released = |part: &str| part.starts_with("Released(");
    let is_kept = |part: &String| !is_released(part) && !part.starts_with("consumer's entry");
    for (key, (parts, _)) in expected {
        if !parts.iter().any(|part| is_released(part)) {
            continue;
        }
        parts.retain(is_kept);
        if let Some((restored_parts, _)) = restored.get_mut(key) {
            restored_parts.retain(is_kept);
        }
    }
}

/// The last committed entry of each data shard.
fn committed(cluster: &Cluster) -> Indexes {
    let shards = cluster.checkers.voters.keys().filter(|shard| **shard != META);
    let last = |shard| cluster.checkers.states.last_committed(shard).map(|(index, _)| index);
    shards.filter_map(|shard| Some((shard.0, last(*shard)?))).collect()
}

/// Runs a read of one key, or else of the pattern `*`.
pub(super) fn read(
    table: &Machine,
    database: u8,
    command: &[u8],
    key: Option<&[u8]>,
) -> Option<Value> {
    let (mut args, mut reply) = (ArgsBuf::from_slices(&[command, key.unwrap_or(b"*")]), Vec::new());
    args.set_database(database);
    let slot = key.map_or(WHOLE_SHARD, |key| slot_of(key).0);
    table.read(args.as_args(), slot, table.generation(Slot(0)), 0, &mut reply);
    Some(parse_value(&reply).ok()??.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A stream whose entry `5-0` has a record for each of these idempotent ids.
    fn stream_with_records(names: &[&str]) -> Replay {
        let mut keys = Replay::new(LATE_MS);
        apply(&mut keys, 0, &[b"XADD", b"s", b"5-0", b"f", b"v"]).expect("the stream is new");
        for name in names {
            let words: [&[u8]; 5] = [b"XIDMPRECORD", b"s", b"p", name.as_bytes(), b"5-0"];
            apply(&mut keys, 0, &words).expect("the entry exists");
        }
        keys
    }

    #[test]
    fn a_record_of_a_producer_is_compared_until_it_expires() {
        let one = stream_with_records(&["1"]);
        let two = stream_with_records(&["1", "2"]);
        let contents =
            |keys: &Replay, clock_ms: u64| restorable_contents(keys, clock_ms, false, false);
        // The default window is 100 s.
        let expiry_ms = 5 + 100_000;
        assert_ne!(contents(&one, expiry_ms - 1), contents(&two, expiry_ms - 1));
        assert_eq!(contents(&one, expiry_ms), contents(&two, expiry_ms));
    }

    /// The contents after these commands, which begin with the entry `5-0` pending for `c`.
    fn contents_after(commands: &str) -> Contents {
        let start = "XADD s 5-0 f v;XGROUP CREATE s g 0;XCLAIM s g c 0 5-0 FORCE JUSTID";
        let mut keys = Replay::new(LATE_MS);
        for command in start.split(';').chain(commands.split(';')) {
            let words: Vec<&[u8]> = command.split(' ').map(str::as_bytes).collect();
            apply(&mut keys, 0, &words).expect("the command is valid");
        }
        restorable_contents(&keys, 0, false, true)
    }

    #[test]
    fn a_loss_of_releases_excuses_only_pending_entries_of_streams_with_releases() {
        let release = "XNACK s g FAIL IDS 1 5-0";
        for (effects, commands, is_excused) in [
            ("XCLAIM s g released 0 5-0 JUSTID", release, true),
            ("XDEL s 5-0", "XDEL s 5-0;XNACK s g FAIL IDS 1 5-0", true),
            ("XDEL s 5-0", release, false),
            (release, "XACK s g 5-0", false),
        ] {
            let mut restored = contents_after(effects);
            let mut expected = contents_after(commands);
            assert!(difference(&restored, &expected, 0).is_some(), "{effects}");
            leave_out_releases(&mut restored, &mut expected);
            assert_eq!(difference(&restored, &expected, 0).is_none(), is_excused, "{effects}");
        }
    }
}
