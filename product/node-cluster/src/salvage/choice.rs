//! Chooses among the logs of a shard, for a backup from the data directories of stopped nodes
//! (`mod.rs`).
//!
//! The best log has the highest last term, and then the highest last index [Raft §5.4.1]. Two logs
//! with the same term at an index agree up to that index [Raft §5.3]. So one log can replace the
//! damaged entries or the damaged snapshot of another. This module lists all such combinations as
//! [`Route`]s, and `replay.rs` tries them from the best one down.
//!
//! Invariant: a route's snapshot and entries are a prefix of one Raft log.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use flotilla_raft::{
    Configuration, Entry, EntryKind, Index, Recovered, ReplicaId, SnapshotMeta, Term,
};

use super::replay::has_commands;

/// A shard's log in one directory.
#[derive(Debug)]
pub(super) struct ReplicaLog<'a> {
    /// The position among the data directories.
    directory: usize,
    /// The replica's id, unless the replica may have forgotten acknowledged entries.
    pub(super) id: Option<ReplicaId>,
    log: &'a Recovered,
    /// The entries whose payloads are lost.
    damaged: BTreeSet<Index>,
}

/// A snapshot, and the entries that follow it without a gap.
#[derive(Debug, Default)]
pub(super) struct Route {
    /// The directory whose log the entries follow.
    pub(super) directory: usize,
    /// The directory with the snapshot.
    pub(super) snapshot_directory: usize,
    pub(super) snapshot: SnapshotMeta,
    pub(super) entries: Vec<Entry>,
}

/// All routes from a snapshot of one log along another log, the most advanced one last. Among equal
/// routes an older snapshot is better, since the entries after it show more transactions.
pub(super) fn routes(logs: &[ReplicaLog<'_>]) -> Vec<Route> {
    let mut routes = Vec::new();
    for target in logs {
        let shared: Vec<_> = logs.iter().map(|log| (log, log.shared_with(target))).collect();
        for (base, shared_until) in &shared {
            let snapshot = base.log.snapshot.clone();
            // The snapshot may include entries that the target does not have.
            if snapshot.index > *shared_until {
                continue;
            }
            let entry_at = |index| {
                let mut agreeing = shared.iter().filter(|(_, until)| index <= *until);
                agreeing.find_map(|(log, _)| log.readable(index)).cloned()
            };
            // The route ends before the first entry that no agreeing log can supply.
            let entries = (snapshot.index.0 + 1..).map(Index).map_while(entry_at).collect();
            let directory = target.directory;
            let snapshot_directory = base.directory;
            routes.push(Route { directory, snapshot_directory, snapshot, entries });
        }
    }
    // A route with neither a snapshot nor an entry has no data.
    routes.retain(|route| route.end().index > Index(0));
    routes.sort_by_key(Route::rank);
    routes
}

impl<'a> ReplicaLog<'a> {
    pub(super) fn new(directory: usize, id: Option<ReplicaId>, log: &'a Recovered) -> Self {
        Self { directory, id, log, damaged: log.damaged.iter().copied().collect() }
    }

    /// The term and index of the last entry, readable or not.
    pub(super) fn last(&self) -> (Term, Index) {
        let snapshot = &self.log.snapshot;
        self.log.entries.last().map_or((snapshot.term, snapshot.index), |it| (it.term, it.index))
    }

    /// The index up to which this log is known to agree with another one. That is the last index
    /// with the same term in both [Raft §5.3], or 0 if there is none.
    fn shared_with(&self, other: &Self) -> Index {
        let indexes = (self.log.snapshot.index.0..=self.last().1.0).map(Index);
        let matching = indexes.rev().find(|index| self.term_at(*index) == other.term_at(*index));
        matching.unwrap_or(Index(0))
    }

    fn term_at(&self, index: Index) -> Option<Term> {
        let snapshot = &self.log.snapshot;
        if index == snapshot.index { Some(snapshot.term) } else { Some(self.entry(index)?.term) }
    }

    /// The entry at `index`, if its payload is known. An empty entry has no payload to lose.
    fn readable(&self, index: Index) -> Option<&'a Entry> {
        self.entry(index).filter(|it| it.kind == EntryKind::Empty || !self.damaged.contains(&index))
    }

    fn entry(&self, index: Index) -> Option<&'a Entry> {
        let position = index.0.checked_sub(self.log.snapshot.index.0 + 1)?;
        self.log.entries.get(usize::try_from(position).ok()?)
    }
}

impl Route {
    /// The route of a shard that has no entries.
    pub(super) fn empty(founders: &[ReplicaId]) -> Self {
        let mut route = Self::default();
        route.snapshot.configuration = route.configuration(founders);
        route
    }

    /// Drops the entries after `last`, and returns how many of them had commands.
    pub(super) fn truncate(&mut self, last: Index) -> usize {
        let kept = self.entries.partition_point(|entry| entry.index <= last);
        self.entries.drain(kept..).filter(has_commands).count()
    }

    /// The last entry's index and term, with the snapshot's configuration.
    pub(super) fn end(&self) -> SnapshotMeta {
        let snapshot = self.snapshot.clone();
        match self.entries.last() {
            Some(last) => SnapshotMeta { index: last.index, term: last.term, ..snapshot },
            None => snapshot,
        }
    }

    /// The newest configuration. `founders` are the shard's first voters, which no entry names.
    pub(super) fn configuration(&self, founders: &[ReplicaId]) -> Configuration {
        let mut changes = self.entries.iter().filter(|it| it.kind == EntryKind::Configuration);
        match changes.next_back().and_then(|entry| Configuration::decode(entry.payload.bytes())) {
            Some(configuration) => configuration,
            None if self.snapshot.index > Index(0) => self.snapshot.configuration.clone(),
            None => Configuration::of_voters(founders.iter().copied()),
        }
    }

    /// The order of routes: a higher rank is better.
    pub(super) fn rank(&self) -> impl Ord + use<> {
        let end = self.end();
        let is_of_one_directory = self.directory == self.snapshot_directory;
        (end.term, end.index, Reverse(self.snapshot.index), is_of_one_directory)
    }
}
