//! Decides how each cross-shard transaction ends, from logs that may end at different times (P26).
//!
//! A backup from stopped nodes (`mod.rs`) must not contain half of a transaction. In the two-phase
//! commit, the secondary shards prepare their parts by locking keys. The entry of the primary shard
//! then commits, and the secondaries execute their parts. If a script runs in one home shard, the
//! other shards only lock and lend their values, and get the changed values with the decision.
//!
//! A transaction that one shard has executed is whole if each other shard has executed its part
//! too, or has prepared that part. Otherwise the logs are cut back to before the transaction. That
//! may take the prepare of another transaction away, so the check repeats until the ends of the
//! logs are a consistent cut. If no such cut is within reach, the logs stay as they are, and the
//! result names the transactions that may be partial. A transaction that no shard has executed is
//! aborted.
//!
//! A log shows nothing before its snapshot. For that time, only the snapshot's record of the
//! coordinator's requests tells whether a transaction may be included (`kv/machine/history.rs`).

use std::collections::{BTreeMap, BTreeSet};

use flotilla_kv::TransactionId;
use flotilla_kv::machine::{Commit, Participation, TransactionHistory};
use flotilla_node_base::small_map::SmallMap;
use flotilla_shard::ShardId;

/// A log is cut back by at most this much of its shard's time, in milliseconds.
pub const CUT_BACK_MS_MAX: u64 = 3_000;

/// The transactions that a shard must commit, each with the shard's changed lent values.
pub(super) type Commits = BTreeMap<TransactionId, Option<Vec<u8>>>;

/// The index of each shard's last entry.
type Ends = SmallMap<ShardId, u64>;

/// A transaction of which the tables may have only a part.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PartialTransaction {
    /// The shards whose logs do not show that they have their parts.
    pub lacking: Vec<ShardId>,
    /// The keys that the other logs name, each with its database.
    pub keys: BTreeSet<(u8, Vec<u8>)>,
}

/// The transactions of one shard's log.
#[derive(Debug)]
pub(super) struct ShardHistory {
    pub(super) transactions: TransactionHistory,
    pub(super) snapshot_index: u64,
    /// The shard's clock in the snapshot.
    pub(super) snapshot_clock_ms: u64,
    pub(super) last_index: u64,
    /// The shard's clock after the last entry.
    pub(super) last_clock_ms: u64,
    /// Whether the log has every committed entry.
    pub(super) is_complete: bool,
}

/// The ends of the logs, and the decisions for the transactions that are prepared there.
#[derive(Debug, Default)]
pub(super) struct Resolution {
    pub(super) ends: Ends,
    pub(super) commits: SmallMap<ShardId, Commits>,
    pub(super) partial: Vec<PartialTransaction>,
}

/// The state of a shard's part of a committed transaction, if the shard's log is cut at a given
/// index.
#[derive(Clone, Copy, Debug)]
enum Status<'a> {
    /// An entry has executed the part.
    Executed(&'a Commit),
    /// The snapshot has the part.
    InSnapshot,
    /// The snapshot may have the part.
    Unknown,
    /// The part is prepared, and can be executed.
    Prepared,
    /// The shard has neither executed the part nor finally prepared it.
    Missing,
}

/// Decides all transactions. A shard without a history has lost all its keys, and does not count.
pub(super) fn resolve(shards: &SmallMap<ShardId, ShardHistory>, may_cut_back: bool) -> Resolution {
    let mut parts: BTreeMap<_, SmallMap<_, _>> = BTreeMap::new();
    for (shard, history) in shards.iter() {
        for (id, part) in history.transactions.parts() {
            parts.entry(*id).or_default().insert(*shard, part);
        }
    }
    let all: Vec<_> =
        parts.into_iter().map(|(id, parts)| Transaction { id, parts, shards }).collect();
    let whole_logs: Ends = shards.iter().map(|(shard, it)| (*shard, it.last_index)).collect();
    let cut = if may_cut_back { consistent_cut(&all, whole_logs.clone()) } else { None };
    let mut resolution = Resolution { ends: cut.unwrap_or(whole_logs), ..Resolution::default() };
    for transaction in &all {
        transaction.decide(&mut resolution);
    }
    resolution
}

/// The latest ends at which no shard misses a part that belongs to an executed one. Returns `None`
/// if that needs a cut into a snapshot, or of more than [`CUT_BACK_MS_MAX`]. The ends only fall, so
/// the loop ends.
fn consistent_cut(all: &[Transaction<'_>], mut ends: Ends) -> Option<Ends> {
    loop {
        let before = ends.clone();
        for transaction in all {
            let statuses = transaction.statuses(&ends);
            if !statuses.values().any(|status| matches!(status, Status::Missing)) {
                continue;
            }
            for (shard, status) in statuses {
                let history = &transaction.shards[&shard];
                // Each shard that has executed its part must go back to before that entry. A part
                // that is in a snapshot, or may be, can't be undone.
                match status {
                    Status::Prepared | Status::Missing => {}
                    Status::Executed(Commit { index, clock_ms, .. })
                        if *index > history.snapshot_index
                            && history.last_clock_ms - clock_ms <= CUT_BACK_MS_MAX =>
                    {
                        ends.insert(shard, index - 1);
                    }
                    _ => return None,
                }
            }
        }
        if ends == before {
            return Some(ends);
        }
    }
}

/// A transaction, as all logs together show it.
struct Transaction<'a> {
    id: TransactionId,
    /// The shards whose logs show a prepare or a commit.
    parts: SmallMap<ShardId, &'a Participation>,
    shards: &'a SmallMap<ShardId, ShardHistory>,
}

impl<'a> Transaction<'a> {
    /// Commits the prepared parts if any shard may have executed its part, and reports a
    /// transaction that may stay partial.
    fn decide(&self, resolution: &mut Resolution) {
        let statuses = self.statuses(&resolution.ends);
        let mut lacking = Vec::new();
        // A shard has executed its part, or may have. If all commits were cut off instead, the
        // transaction is aborted.
        if statuses.values().any(|it| !matches!(it, Status::Prepared | Status::Missing)) {
            for (shard, status) in statuses {
                if matches!(status, Status::Missing | Status::Unknown) {
                    lacking.push(shard);
                }
                if matches!(status, Status::Missing | Status::Prepared) {
                    let commits = resolution.commits.get_or_default(shard);
                    commits.insert(self.id, self.results_for(shard).cloned());
                }
            }
        } else if statuses.is_empty() {
            lacking.extend(self.parts.keys().filter(|shard| self.may_miss_commit(**shard)));
        }
        if !lacking.is_empty() {
            let keys = self.parts.values().flat_map(|part| &part.keys).cloned().collect();
            resolution.partial.push(PartialTransaction { lacking, keys });
        }
    }

    /// The status of each participant at these ends; empty if no log has a commit.
    fn statuses(&self, ends: &Ends) -> SmallMap<ShardId, Status<'a>> {
        if self.parts.values().all(|part| part.commit.is_none()) {
            return SmallMap::default();
        }
        let listed = self.decision().and_then(|(_, commit)| commit.secondaries.as_ref());
        let others =
            listed.into_iter().flatten().map(|shard| ShardId(*shard)).chain(self.primary());
        let all = self.parts.keys().copied().chain(others);
        all.filter_map(|shard| Some((shard, self.status(shard, *ends.get(&shard)?)))).collect()
    }

    /// The status of a shard's part of a committed transaction, if the shard's log ends at `end`.
    fn status(&self, shard: ShardId, end: u64) -> Status<'a> {
        let ShardHistory { transactions, is_complete, .. } = &self.shards[&shard];
        // The *first phase* is the coordinator's requests before the commit: the locks and the
        // prepares. A log that reaches beyond it has this shard's final prepare, in an entry or in
        // the snapshot.
        let position = self.decision().and_then(|(part, _)| part.position);
        let has_first_phase = *is_complete || transactions.has_first_phase(self.id, position);
        let Some(part) = self.parts.get(&shard) else {
            // The log does not show the part, so the part is before the log's start or after its
            // end. A complete log has the prepare of every committed transaction.
            if !*is_complete && !transactions.may_be_in_snapshot(self.id) {
                return Status::Missing;
            }
            return if has_first_phase { Status::InSnapshot } else { Status::Unknown };
        };
        if let Some(commit) = part.commit.as_ref().filter(|commit| commit.index <= end) {
            return Status::Executed(commit);
        }
        // The primary's own locks are no prepare: only its commit executes its part.
        let prepare = part.prepare.filter(|it| it.index <= end && it.primary != shard.0);
        // A prepare with writes is final. One without writes may be only a lock, which the real
        // prepare was to follow. It counts only if the primary's commit is known, and either this
        // log has the whole first phase, or the call ran in its home and changed only keys that
        // this shard has locked.
        let is_final = |has_writes| {
            has_writes
                || self.decision().is_some_and(|(decider, _)| {
                    let results = self.results_for(shard);
                    has_first_phase
                        || decider.is_home && results.is_none_or(|it| part.has_locked(it))
                })
        };
        match prepare {
            // The commit was cut off, and shows that this prepare was the final one.
            Some(_) if part.commit.is_some() => Status::Prepared,
            Some(it) if transactions.holds(self.id) && is_final(it.has_writes) => Status::Prepared,
            _ => Status::Missing,
        }
    }

    /// Whether a shard holds locks for a transaction that its primary may have committed and
    /// forgotten, although no log has a commit.
    fn may_miss_commit(&self, shard: ShardId) -> bool {
        let history = &self.shards[&shard];
        let Some(primary) = self.primary() else { return false };
        // Without a commit, a shard that has released its locks has aborted.
        let is_aborted = self.parts.keys().any(|it| !self.shards[it].transactions.holds(self.id));
        let may_have_forgotten = |it: &ShardHistory| {
            !self.parts.contains_key(&primary) && it.transactions.may_be_in_snapshot(self.id)
        };
        // A primary forgets a commit only after the other shards have logged it.
        // If the primary has no log at all, its decision is unknown.
        !is_aborted
            && self
                .shards
                .get(&primary)
                .is_none_or(|it| !history.is_complete && may_have_forgotten(it))
    }

    /// The primary shard, as any prepare names it.
    fn primary(&self) -> Option<ShardId> {
        self.parts.values().find_map(|part| Some(ShardId(part.prepare?.primary)))
    }

    /// The primary's part and its commit. Only that commit lists the secondaries.
    fn decision(&self) -> Option<(&'a Participation, &'a Commit)> {
        let mut commits = self.parts.values().filter_map(|it| Some((*it, it.commit.as_ref()?)));
        commits.find(|(_, commit)| commit.secondaries.is_some())
    }

    /// The values of a shard that a call has changed in its home: as the home has kept them, or
    /// else as the shard's own log has received them.
    fn results_for(&self, shard: ShardId) -> Option<&'a Vec<u8>> {
        let mut kept = self.decision().into_iter().flat_map(|(_, commit)| &commit.results);
        let delivered = || self.parts.get(&shard)?.commit.as_ref()?.delivered.as_ref();
        kept.find(|(of, _)| *of == shard.0).map(|(_, dump)| dump).or_else(delivered)
    }
}
