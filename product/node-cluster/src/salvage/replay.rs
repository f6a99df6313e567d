//! Builds a shard's table from a snapshot and the entries after it, for a backup from the data
//! directories of stopped nodes (`mod.rs`).
//!
//! `choice.rs` picks the route. The replay applies entries with the same code as a replica, so the
//! table is the one that the shard would have had. The replay also records each cross-shard
//! transaction, for `transactions.rs`.

use std::collections::{BTreeMap, VecDeque};

use flotilla_kv::machine::TransactionHistory;
use flotilla_kv::{EntryView, Machine, Origin, Restorer};
use flotilla_node_base::skips::LoggedRequest;
use flotilla_node_shards::replica::watch::Watch;
use flotilla_node_shards::replica::{Fault, payload_of};
use flotilla_raft::{Entry, Index};
use flotilla_shard::{FoundingRecord, ShardId};

use super::SnapshotFiles;
use super::choice::Route;

/// Replays the routes of one shard.
pub(super) struct Replayer<'a> {
    pub(super) record: &'a FoundingRecord,
    pub(super) shard: ShardId,
    pub(super) files: &'a mut dyn SnapshotFiles,
    pub(super) watch: Watch,
}

/// The result of a replay.
pub(super) struct Replayed {
    pub(super) table: Machine,
    pub(super) history: TransactionHistory,
    /// The shard's clock in the snapshot.
    pub(super) start_clock_ms: u64,
    /// The skipped requests that the entries have refused.
    pub(super) skipped: Vec<LoggedRequest>,
}

/// The reason why a route can't be replayed.
pub(super) enum Obstacle {
    Snapshot(String),
    Entry(Index, String),
}

impl From<Obstacle> for String {
    fn from(obstacle: Obstacle) -> Self {
        match obstacle {
            Obstacle::Snapshot(reason) => format!("a snapshot can't be used: {reason}"),
            Obstacle::Entry(index, reason) => format!("entry {index} can't be applied: {reason}"),
        }
    }
}

impl Replayer<'_> {
    /// Replays the last of the ascending `routes` that has no obstacle, and adds the obstacles on
    /// the way to `damage`. Returns `None` if no route is left.
    pub(super) fn replay_best(
        &mut self,
        mut routes: Vec<Route>,
        damage: &mut Vec<String>,
    ) -> Option<(Route, Replayed)> {
        loop {
            let mut route = routes.pop()?;
            let obstacle = match self.replay(&route) {
                Ok(replayed) => return Some((route, replayed)),
                Err(obstacle) => obstacle,
            };
            // Each obstacle shortens or removes a route, so the loop ends. The entries before a bad
            // one are still usable, but another route may now be better.
            if let Obstacle::Entry(index, _) = obstacle {
                route.truncate(Index(index.0 - 1));
                routes.push(route);
                routes.sort_by_key(Route::rank);
            } else {
                routes.retain(|other| other.snapshot_directory != route.snapshot_directory);
            }
            damage.push(obstacle.into());
            damage.dedup();
        }
    }

    pub(super) fn replay(&mut self, route: &Route) -> Result<Replayed, Obstacle> {
        let mut table = self.load(route).map_err(Obstacle::Snapshot)?;
        let mut history = TransactionHistory::new(&table);
        let start_clock_ms = table.clock_ms();
        let mut skipped = Vec::new();
        for entry in &route.entries {
            let (applied, refused) = self.watch.replay(&mut table, entry);
            if let Some(fault) = applied.failure {
                return Err(Obstacle::Entry(entry.index, self.explain(fault)));
            }
            let request = |key| LoggedRequest { shard: self.shard, entry: entry.index.0, key };
            skipped.extend(refused.into_iter().map(request));
            history.note_entry(&table, payload_of(entry));
        }
        self.watch.store_note();
        history.note_end(&table);
        Ok(Replayed { table, history, start_clock_ms, skipped })
    }

    /// The message of a failed entry, with the way to keep the entries after it.
    fn explain(&self, fault: Fault) -> String {
        match (fault, self.watch.running_request()) {
            (Fault::Panic(text), Some(request)) => {
                format!("{text}; `--skip {request}` leaves out only the request that has failed")
            }
            (Fault::Panic(text) | Fault::PanicInTrial(text) | Fault::Diverged(text), _) => text,
        }
    }

    /// The table at the route's snapshot. At index 0 that is the empty table of the founding.
    fn load(&mut self, route: &Route) -> Result<Machine, String> {
        if route.snapshot.index == Index(0) {
            return Ok(Machine::new(self.record.hash_seed, &self.record.map.ranges_of(self.shard)));
        }
        let mut restorer = Restorer::new(self.record.hash_seed);
        let mut number = 0;
        while let Some(chunk) = self.files.chunk(route.snapshot_directory, self.shard, number)? {
            restorer.chunk(&chunk).map_err(|error| error.to_string())?;
            number += 1;
        }
        restorer.finish().map_err(|error| error.to_string())
    }
}

/// Whether an entry has commands, rather than only a time or Raft's own data.
pub(super) fn has_commands(entry: &Entry) -> bool {
    EntryView::parse(payload_of(entry)).is_ok_and(|view| view.count() > 0)
}

/// Counts the entries with commands after the last entry that is known to be committed.
///
/// An entry holds batches of commands. Each batch comes from one origin, in one queue epoch. A
/// batch says up to which position its origin has had replies. If that includes a command which the
/// origin sent in the same epoch, then the command's entry and all earlier ones are committed.
pub(super) fn unconfirmed_entries(entries: &[Entry]) -> usize {
    // By origin and epoch: the last position of each batch without a reply, and the number of
    // entries up to that batch.
    let mut open: BTreeMap<(Origin, u64), VecDeque<(u64, usize)>> = BTreeMap::new();
    let mut confirmed = 0;
    for (before, entry) in entries.iter().enumerate() {
        for batch in EntryView::parse(payload_of(entry)).iter().flat_map(EntryView::chunks) {
            let head = batch.head();
            let open = open.entry((head.origin, head.epoch)).or_default();
            while let Some((_, count)) = open.pop_front_if(|(last, _)| *last <= head.acked) {
                confirmed = confirmed.max(count);
            }
            open.extend(batch.commands().last().map(|command| (command.seq, before + 1)));
        }
    }
    entries[confirmed..].iter().filter(|entry| has_commands(entry)).count()
}
