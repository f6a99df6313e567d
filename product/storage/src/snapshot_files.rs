//! The registry of a node's snapshot files: tracks the current ones, and decides when a file may be
//! removed.
//!
//! The log (`log.rs`) *registers* a snapshot once its file is durable. A frame of the log then
//! makes the shard's log begin at that snapshot, which *retires* the older ones. Recovery may still
//! cut that frame off as a torn write, and need an older snapshot, until the frame is attested. A
//! file can outlive its own snapshot as the base of a later one.
//!
//! # Invariants
//! - The snapshot at which a shard's log begins is registered, unless recovery could not read it.
//! - A retired snapshot leaves only when its frame is attested, and no reader holds the snapshot.
//! - A file is removed once no current or retired snapshot has chunks in that file.
//! - An older snapshot never replaces a newer one.

use std::collections::{BTreeMap, BTreeSet};

use flotilla_raft::{Index, SnapshotMeta};
use flotilla_shard::ShardId;

use crate::snapshot::{SnapshotFile, StoredSnapshot};

/// The durable snapshot files of a lane.
#[derive(Clone, Debug, Default)]
pub(crate) struct SnapshotFiles {
    /// Per shard, in index order: the snapshot at which the log begins, and any newer ones.
    current: BTreeMap<ShardId, Vec<StoredSnapshot>>,
    /// Snapshots that become unneeded once the frame with the paired sequence is attested.
    retired: Vec<(u64, StoredSnapshot)>,
    /// The number of readers of each snapshot, by the name of its own file.
    holds: BTreeMap<String, u32>,
}

impl SnapshotFiles {
    /// Registers a durable file. `begins_at` is the snapshot index of the shard's log. Returns the
    /// file's name for removal if the file is not needed.
    pub(crate) fn register(&mut self, new: StoredSnapshot, begins_at: Index) -> Option<String> {
        let file = &new.file;
        let needed = self.needed();
        // The first name is that of the file itself.
        let has_bases = file.names().skip(1).all(|base| needed.contains(&base));
        let files = self.current.entry(file.shard).or_default();
        let at = files.partition_point(|other| other.file.meta.index < file.meta.index);
        let known = files.get(at).is_some_and(|other| other.file.meta.index == file.meta.index);
        // While this file was written, the shard got another snapshot that is at least as new.
        if known || file.meta.index <= begins_at {
            let again = files.iter().any(|other| other.file.name == file.name);
            assert!(!again, "a snapshot file is reported durable once");
            return Some(new.file.name);
        }
        assert!(has_bases, "a snapshot's bases stay until the snapshot is durable");
        files.insert(at, new);
        None
    }

    /// Registers the snapshot at which a recovered log begins.
    pub(crate) fn restore(&mut self, found: StoredSnapshot) {
        self.current.insert(found.file.shard, vec![found]);
    }

    /// The file of the snapshot with the index and term of `meta`.
    pub(crate) fn find(&self, shard: ShardId, meta: &SnapshotMeta) -> Option<&SnapshotFile> {
        let mut files = self.current.get(&shard)?.iter().map(|stored| &stored.file);
        files.find(|file| file.meta.index == meta.index && file.meta.term == meta.term)
    }

    /// The newest snapshot of a shard.
    pub(crate) fn newest(&self, shard: ShardId) -> Option<&StoredSnapshot> {
        self.current.get(&shard)?.last()
    }

    /// The file at exactly this index, including a retired file that still exists.
    pub(crate) fn at(&self, shard: ShardId, index: Index) -> Option<&SnapshotFile> {
        let current = self.current.get(&shard).into_iter().flatten();
        let all = current.chain(self.retired.iter().map(|(_, stored)| stored));
        all.map(|stored| &stored.file)
            .filter(|file| file.shard == shard)
            .find(|file| file.meta.index == index)
    }

    /// Retires a shard's snapshots below `index`, where its log begins as of frame `sequence`.
    pub(crate) fn retire_below(&mut self, shard: ShardId, index: Index, sequence: u64) {
        let files = self.current.entry(shard).or_default();
        let keep = files.partition_point(|stored| stored.file.meta.index < index);
        self.retired.extend(files.drain(..keep).map(|stored| (sequence, stored)));
    }

    /// Retires all snapshots of a shard that frame `sequence` removes.
    pub(crate) fn retire_all(&mut self, shard: ShardId, sequence: u64) {
        let files = self.current.remove(&shard).unwrap_or_default();
        self.retired.extend(files.into_iter().map(|stored| (sequence, stored)));
    }

    /// Drops the retired snapshots that are due, and returns the files that no snapshot needs any
    /// more.
    pub(crate) fn removable(&mut self, attested_through: u64) -> Vec<String> {
        let holds = &self.holds;
        let due = |(sequence, stored): &mut (u64, StoredSnapshot)| {
            *sequence <= attested_through && !holds.contains_key(&stored.file.name)
        };
        let gone: Vec<_> = self.retired.extract_if(.., due).map(|(_, stored)| stored).collect();
        if gone.is_empty() {
            return Vec::new();
        }
        let needed = self.needed();
        let names: BTreeSet<_> = gone.iter().flat_map(|stored| stored.file.names()).collect();
        names.difference(&needed).cloned().collect()
    }

    /// The size of the retired snapshots' own files that no current snapshot needs, in bytes.
    pub(crate) fn retired_bytes(&self) -> u64 {
        if self.retired.is_empty() {
            return 0;
        }
        let current: BTreeSet<_> = self.current.values().flatten().flat_map(names).collect();
        let goes = |file: &&SnapshotFile| !current.contains(&file.name);
        let retired = self.retired.iter().map(|(_, stored)| &stored.file);
        retired.filter(goes).map(|file| file.bytes).sum()
    }

    /// The size of each shard's newest snapshot with all chunks of its bases, in bytes.
    pub(crate) fn sizes(&self) -> impl Iterator<Item = u64> {
        let size = |file: &SnapshotFile| {
            file.bytes + file.bases.iter().map(|base| base.chunk_bytes).sum::<u64>()
        };
        let newest = self.current.values().filter_map(|files| files.last());
        newest.map(move |stored| size(&stored.file))
    }

    /// The names of all files that have chunks of a current or retired snapshot.
    fn needed(&self) -> BTreeSet<String> {
        let current = self.current.values().flatten();
        let all = current.chain(self.retired.iter().map(|(_, stored)| stored));
        all.flat_map(names).collect()
    }

    /// Protects a snapshot from removal until every hold is released. `name` is that of the
    /// snapshot's own file, and the hold covers its bases too.
    pub(crate) fn hold(&mut self, name: &str) {
        *self.holds.entry(name.to_string()).or_default() += 1;
    }

    /// Ends one hold.
    pub(crate) fn release(&mut self, name: &str) {
        let count = self.holds.get_mut(name).expect("only a held snapshot is released");
        *count -= 1;
        if *count == 0 {
            self.holds.remove(name);
        }
    }

    /// Retires a snapshot at which no log begins.
    pub(crate) fn discard(&mut self, shard: ShardId, index: Index, begins_at: Index) {
        assert!(index > begins_at, "the snapshot a log begins at is not discarded");
        let files = self.current.entry(shard).or_default();
        let at = files.iter().position(|stored| stored.file.meta.index == index);
        // No frame names this snapshot, so sequence 0 makes it due at once.
        self.retired.extend(at.map(|at| (0, files.remove(at))));
    }
}

fn names(stored: &StoredSnapshot) -> impl Iterator<Item = String> + '_ {
    stored.file.names()
}
