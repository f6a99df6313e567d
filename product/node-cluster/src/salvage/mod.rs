//! Rebuilds the tables of a cluster from the logs of stopped nodes, without a quorum (P26).
//!
//! `flotilla backup --from-data` runs this code outside any node, and nothing is written to the
//! directories. A *route* is a way to rebuild a shard's table: a snapshot and the entries after it,
//! perhaps from several directories.
//!
//! [`Salvage::new`] chooses the most advanced route of each shard (`choice`), and replays it to
//! learn its transactions (`replay`). With all shards known, `transactions` decides how each
//! transaction ends. [`Salvage::table`] then replays a shard again and applies these decisions. So
//! only one table is in memory at a time.
//!
//! The logs of a majority of a shard's voters have every committed entry; fewer logs may not. The
//! result says so, and names every other known gap ([`SalvagedShard`]).
//!
//! A log does not record its commit index. So the tables include the entries at a log's end that a
//! later leader might have replaced; each is a write whose client got no reply.

mod choice;
mod replay;
#[cfg(test)]
mod tests;
mod transactions;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use flotilla_kv::Machine;
use flotilla_node_base::crash_notes::CrashNotes;
use flotilla_node_base::skips::{LoggedRequest, Skip};
use flotilla_node_base::small_map::SmallMap;
use flotilla_node_shards::replica::watch::Watch;
use flotilla_raft::{Index, Recovered, ReplicaId, SnapshotMeta};
use flotilla_shard::{
    ClusterId, ClusterMap, FEATURE_LEVEL, FoundingRecord, META, Membership, Settings, ShardId,
};

use self::choice::{ReplicaLog, Route};
use self::replay::{Replayed, Replayer};
use self::transactions::{Commits, ShardHistory};
use crate::founding::NodeState;

pub use self::transactions::{CUT_BACK_MS_MAX, PartialTransaction};

/// The state that recovery has found in the data directory of a stopped node.
#[derive(Clone, Debug, Default)]
pub struct DataDirectory {
    /// The directory's name in messages.
    pub name: String,
    /// The node's own state.
    pub node_state: Option<Vec<u8>>,
    /// The logs of the node's replicas.
    pub shards: BTreeMap<ShardId, Recovered>,
    /// The remains of the replicas that may have lost acknowledged entries.
    pub lost: BTreeMap<ShardId, Recovered>,
}

/// The snapshot files of the data directories.
pub trait SnapshotFiles {
    /// Reads a chunk of the snapshot at which a shard's log begins; `None` after the last chunk.
    /// `directory` is a position among the directories. Chunks are read in order, from 0.
    fn chunk(
        &mut self,
        directory: usize,
        shard: ShardId,
        number: u32,
    ) -> Result<Option<Vec<u8>>, String>;
}

/// The data that the directories of one cluster hold.
#[derive(Debug)]
pub struct Salvage {
    record: FoundingRecord,
    /// The newest cluster map in any node's state, or in the meta shard's log.
    map: ClusterMap,
    shards: BTreeMap<ShardId, SalvagedShard>,
    partial: Vec<PartialTransaction>,
    /// The notes of the replays, and the requests that they skip.
    notes: Arc<CrashNotes>,
    skips: Vec<Skip>,
    /// The table of the last replay, which saves a cluster with one shard its second replay.
    last_table: Option<(ShardId, Machine)>,
}

/// The origin of a shard's table, and its gaps. Counts of entries leave out those without commands.
#[derive(Debug, Default)]
pub struct SalvagedShard {
    /// The position of the directory with the chosen log; `None` without a usable replica.
    pub directory: Option<usize>,
    /// The number of the shard's voters whose logs are among the directories, and of all voters.
    pub voters: (usize, usize),
    /// Whether the chosen log is known to have every committed entry.
    pub is_complete: bool,
    /// The damage that limits the table, a sentence each.
    pub damage: Vec<String>,
    /// The skipped requests that the replay has left out.
    pub skipped: Vec<LoggedRequest>,
    /// The number of entries at the table's end of which no log shows that they were acknowledged.
    pub unconfirmed_entries: usize,
    /// The number of entries at the log's end that are left out to keep transactions whole.
    pub cut_entries: usize,
    /// The shards whose snapshots are newer than this shard's last entry, so that they may hide
    /// transactions that this shard lacks.
    pub unchecked_with: Vec<ShardId>,
    route: Route,
    /// The prepared transactions that the table must commit.
    commits: Commits,
}

/// The reason why directories can't be used.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SalvageError {
    /// No directory was given.
    #[error("no data directory was given")]
    NoDirectory,
    /// A directory does not say which cluster it belongs to.
    #[error("{name} can't be used: {reason}; leave this directory out")]
    Unusable {
        /// The directory.
        name: String,
        /// The cause.
        reason: String,
    },
    /// Two directories have different founding records.
    #[error(
        "{} belongs to cluster {}, but {} to cluster {}: name the directories of one cluster",
        first.0, first.1, other.0, other.1
    )]
    OtherCluster {
        /// The first directory, and its cluster.
        first: (String, ClusterId),
        /// The directory that differs, and its cluster.
        other: (String, ClusterId),
    },
}

impl Salvage {
    /// Replays each shard and decides its transactions. With `may_cut_back`, logs lose their last
    /// entries where that keeps all transactions whole. The replays note each request in `notes`,
    /// and leave out the `skipped` ones, like those that the nodes have skipped.
    pub fn new(
        directories: &[DataDirectory],
        files: &mut dyn SnapshotFiles,
        may_cut_back: bool,
        skipped: &[LoggedRequest],
        notes: Arc<CrashNotes>,
    ) -> Result<Self, SalvageError> {
        let (record, states) = founding_record(directories)?;
        let maps = states.iter().filter_map(NodeState::cluster_map);
        let map = maps.max_by_key(|map| map.version).ok_or(SalvageError::NoDirectory)?;
        // Any leader of these logs may have executed such a request.
        let skip = |&request| Skip { request, term: u64::MAX, outdated_through: 0 };
        let stored = states.iter().flat_map(|state| &state.skips).copied();
        let skips = stored.chain(skipped.iter().map(skip)).collect();
        let mut salvage = Self {
            record,
            map,
            shards: BTreeMap::new(),
            partial: Vec::new(),
            notes,
            skips,
            last_table: None,
        };
        let mut histories = SmallMap::default();
        for shard in (0..).map(ShardId) {
            // The meta shard's log may name more shards than the nodes' states.
            let Some(founders) = salvage.first_voters(&states, shard) else { break };
            let logs = replica_logs(directories, &states, shard);
            histories
                .extend(salvage.add_shard(shard, &founders, &logs, files).map(|it| (shard, it)));
        }
        let mut resolution = transactions::resolve(&histories, may_cut_back);
        for (shard, history) in histories.iter() {
            let found = salvage.shards.get_mut(shard).expect("each shard was added");
            found.cut_entries = found.route.truncate(Index(resolution.ends[shard]));
            found.unconfirmed_entries = replay::unconfirmed_entries(&found.route.entries);
            found.commits = resolution.commits.remove(shard).unwrap_or_default();
            // A snapshot does not show the transactions that ended before it. If this log may lack
            // committed entries, a newer snapshot of another data shard may have the rest of one.
            // Only the leaders' clocks order two logs, so skew can make a snapshot look older.
            let hides = |(other, it): (&ShardId, &ShardHistory)| {
                let may_hide = !found.is_complete && ![*shard, *other].contains(&META);
                (may_hide && it.snapshot_clock_ms > history.last_clock_ms).then_some(*other)
            };
            found.unchecked_with = histories.iter().filter_map(hides).collect();
        }
        salvage.partial = resolution.partial;
        Ok(salvage)
    }

    /// Builds a shard's table, without open transactions. Also returns the index and term of its
    /// last entry. A shard without a replica is empty. Descending order of shards is fastest, since
    /// the table of the last shard is still in memory.
    pub fn table(
        &mut self,
        shard: ShardId,
        files: &mut dyn SnapshotFiles,
    ) -> Result<(SnapshotMeta, Machine), String> {
        let found = self.shards.get(&shard).ok_or(format!("there is no shard {shard}"))?;
        let end = found.route.end();
        // The kept table fits only if no entry was cut off since its replay.
        let last = self.last_table.take();
        let mut table = match last.filter(|it| it.0 == shard && it.1.applied_index() == end.index.0)
        {
            Some((_, table)) => table,
            None => self.replayer(shard, files).replay(&found.route)?.table,
        };
        table.set_read_level(self.map.level);
        table.end_transactions(&found.commits);
        Ok((end, table))
    }

    /// The cluster's founding record.
    pub fn record(&self) -> &FoundingRecord {
        &self.record
    }

    /// The operator's settings; a cluster of feature level 0 has none.
    pub fn settings(&self) -> Option<Settings> {
        let changed = self.map.membership.as_ref().map(|members| members.settings);
        let settings = changed.unwrap_or_else(|| Membership::founded(&self.record).settings);
        (self.map.level > 0).then_some(settings)
    }

    /// All shards of the cluster.
    pub fn shards(&self) -> &BTreeMap<ShardId, SalvagedShard> {
        &self.shards
    }

    /// The transactions of which the tables may have only a part.
    pub fn partial_transactions(&self) -> &[PartialTransaction] {
        &self.partial
    }

    fn replayer<'a>(&'a self, shard: ShardId, files: &'a mut dyn SnapshotFiles) -> Replayer<'a> {
        let watch = Watch::of_all_requests(shard, Arc::clone(&self.notes), &self.skips);
        Replayer { record: &self.record, shard, files, watch }
    }

    /// The voters of a shard whose log names none. `None` if the cluster has no such shard.
    fn first_voters(&self, states: &[NodeState], shard: ShardId) -> Option<Vec<ReplicaId>> {
        if !self.record.replicas_of(shard).is_empty() {
            return Some(founders(&self.record, shard));
        }
        // The map may name later voters, but the logs of a majority of them would name them too.
        let placed = || Some(&self.map.membership.as_ref()?.placement(shard)?.replicas);
        let ids = states.iter().find_map(|it| it.first_voters.get(&shard)).or_else(placed)?;
        Some(ids.iter().copied().map(ReplicaId).collect())
    }

    /// Adds a shard by the best route that can be replayed, and returns the transactions of that
    /// route. Without such a route, adds an empty shard and returns `None`.
    fn add_shard(
        &mut self,
        shard: ShardId,
        founders: &[ReplicaId],
        logs: &[ReplicaLog<'_>],
        files: &mut dyn SnapshotFiles,
    ) -> Option<ShardHistory> {
        // Frees the previous shard's table before the next one is built.
        self.last_table = None;
        let mut replayer = self.replayer(shard, files);
        let mut damage = Vec::new();
        let Some((route, Replayed { table, history, start_clock_ms, skipped })) =
            replayer.replay_best(choice::routes(logs), &mut damage)
        else {
            let route = Route::empty(founders);
            self.shards.insert(shard, SalvagedShard { damage, route, ..SalvagedShard::default() });
            return None;
        };
        let end = route.end();
        let ahead =
            logs.iter().map(ReplicaLog::last).filter(|it| *it > (end.term, end.index)).max();
        match ahead {
            Some((_, last)) => damage.push(format!(
                "a log ends at entry {last}, but damage makes the entries after {} unusable",
                end.index
            )),
            // The route reaches the end of the best log, so the obstacles have cost nothing.
            None => damage.clear(),
        }
        let configuration = route.configuration(founders);
        let found: BTreeSet<_> = logs.iter().filter_map(|log| log.id).collect();
        let count =
            |voters: &[_]| (voters.iter().filter(|it| found.contains(it)).count(), voters.len());
        let has_majority = |voters| matches!(count(voters), (found, all) if 2 * found > all);
        // The most advanced log of a majority has every committed entry [Raft §5.4.1]. A joint
        // configuration needs both majorities.
        let is_complete = ahead.is_none()
            && has_majority(&configuration.voters)
            && (configuration.outgoing.is_empty() || has_majority(&configuration.outgoing));
        let history = ShardHistory {
            transactions: history,
            snapshot_index: route.snapshot.index.0,
            snapshot_clock_ms: start_clock_ms,
            last_index: end.index.0,
            last_clock_ms: table.clock_ms(),
            is_complete,
        };
        if let Some(map) = table.cluster_map().filter(|map| map.version > self.map.version) {
            self.map = map.clone();
        }
        let directory = Some(route.directory);
        let voters = count(&configuration.voters);
        let found = SalvagedShard {
            directory,
            voters,
            is_complete,
            damage,
            skipped,
            route,
            ..Default::default()
        };
        self.shards.insert(shard, found);
        self.last_table = Some((shard, table));
        Some(history)
    }
}

/// The founding record that all directories share, and the state of each node.
fn founding_record(
    directories: &[DataDirectory],
) -> Result<(FoundingRecord, Vec<NodeState>), SalvageError> {
    let mut first = None;
    let mut states = Vec::new();
    for DataDirectory { name, node_state, .. } in directories {
        let unusable =
            |reason: &str| SalvageError::Unusable { name: name.clone(), reason: reason.to_owned() };
        let bytes = node_state.as_ref().ok_or_else(|| unusable("its log names no cluster"))?;
        let state = NodeState::decode(bytes, FEATURE_LEVEL);
        let state = state.map_err(|error| unusable(&error.to_string()))?;
        let record = state.record().ok_or_else(|| unusable("its node never joined a cluster"))?;
        let (first_name, first_record) = first.get_or_insert_with(|| (name, record.clone()));
        if first_record != record {
            let first = ((*first_name).clone(), first_record.cluster_id());
            let other = (name.clone(), record.cluster_id());
            return Err(SalvageError::OtherCluster { first, other });
        }
        states.push(state);
    }
    Ok((first.ok_or(SalvageError::NoDirectory)?.1, states))
}

/// The voters of a shard in the founding record.
fn founders(record: &FoundingRecord, shard: ShardId) -> Vec<ReplicaId> {
    record.replicas_of(shard).iter().filter(|it| it.voter).map(|it| ReplicaId(it.id)).collect()
}

/// The logs of a shard in all directories.
fn replica_logs<'a>(
    directories: &'a [DataDirectory],
    states: &[NodeState],
    shard: ShardId,
) -> Vec<ReplicaLog<'a>> {
    let log_of = |(position, (directory, state)): (usize, (&'a DataDirectory, &NodeState))| {
        let intact = directory.shards.get(&shard);
        let live = state.live_replicas().into_iter().find(|(of, _)| *of == shard);
        // A lost or dead replica may lack entries that it has acknowledged. Its log can supply
        // entries, but does not count for a majority.
        let id = intact.and(live).map(|(_, id)| id);
        Some(ReplicaLog::new(position, id, intact.or(directory.lost.get(&shard))?))
    };
    directories.iter().zip(states).enumerate().filter_map(log_of).collect()
}
