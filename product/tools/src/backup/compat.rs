//! Copies a cluster below feature level 6, whose nodes make no cuts (`cut.rs`). Such a backup has
//! each cross-shard transaction completely or not at all, but its shards are of different moments.
//!
//! Shards are copied at different indexes. These indexes are *consistent* if no shard has had a
//! transaction open from its index on, as seen after all indexes were fixed. Without transactions,
//! indexes are always consistent. Otherwise the backup makes a cut: it briefly pauses the clients
//! of all nodes, waits for the open transactions to end, and starts the snapshots of all shards at
//! once. The pause only makes success likely; the same consistency check decides.
//!
//! A move of keys switches their owner in a transaction (P14). So consistent copies own each key
//! exactly once, provided that no shard was added and left out.
//!
//! The check relies on each replica's `last_transaction`, the last index at which a transaction may
//! have been open. `mod.rs` calls these methods of its [`Task`], and `product/server/src/backup.rs`
//! has the nodes' side.
//!
//! `Sources::of` gives `from`, the highest durable log index among a shard's replicas, if a
//! majority answers. Every committed entry lies at or below that index, so a replica that has
//! applied it knows every transaction so far.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail, ensure};
use flotilla_shard::META;

use super::cut::{APPLIED_WITHIN, Cut, Indexes, LOOK_EVERY};
use super::{Sources, Task, answering};
use crate::view::{ClusterView, NodeView, ReplicaView, ShardView};

/// The duration of the first client pause. Each retry doubles the pause.
const PAUSE_FIRST: Duration = Duration::from_millis(50);
const PAUSE_MAX: Duration = Duration::from_secs(2);
/// The time limit for all attempts at a cut.
const CUT_WITHIN: Duration = Duration::from_secs(30);

impl Task<'_> {
    /// Whether copies at these indexes are known to split no transaction. False also if a shard
    /// gives no verdict in time.
    pub(super) fn are_consistent(&self, indexes: &Indexes) -> anyhow::Result<bool> {
        let until = Instant::now() + APPLIED_WITHIN;
        // The shards that have yet to give their verdict.
        let mut open = indexes.clone();
        // For each shard, a log index that covers every entry that is committed by now.
        let mut ends = Indexes::new();
        while !open.is_empty() && Instant::now() < until {
            let view = self.look()?;
            for shard in &view.shards {
                let Some(&index) = open.get(&shard.id) else { continue };
                let Ok(Sources { from, .. }) = Sources::of(&view, shard.id) else { continue };
                // The lowest end of any poll is enough: a higher one has only entries that came
                // later, or that never commit.
                let end =
                    *ends.entry(shard.id).and_modify(|it| *it = from.min(*it)).or_insert(from);
                // The replica has had no transaction open from the copy's index on.
                let is_quiet = |replica: &ReplicaView| replica.last_transaction < index;
                // Only an up-to-date replica proves that no transaction was open. If all replicas
                // report one, more polls can't help.
                if answering(shard).any(|it| it.applied >= end && is_quiet(it)) {
                    open.remove(&shard.id);
                } else if !answering(shard).any(is_quiet) {
                    return Ok(false);
                }
            }
            if !open.is_empty() {
                std::thread::sleep(LOOK_EVERY);
            }
        }
        Ok(open.is_empty())
    }

    /// Makes a cut, lengthening the pause until the open transactions end within it.
    pub(super) fn cut_in_pause(&self) -> anyhow::Result<Cut> {
        let until = Instant::now() + CUT_WITHIN;
        let mut pause = PAUSE_FIRST;
        loop {
            match self.cut_within(pause) {
                Ok(cut) => return Ok(cut),
                Err(error) if Instant::now() >= until => bail!(
                    "cannot take a consistent backup: found no moment without an open cross-shard \
                     transaction: {error:#}; check that every node that serves clients has its \
                     HTTP port enabled"
                ),
                Err(_) => std::thread::sleep(pause),
            }
            pause = PAUSE_MAX.min(2 * pause);
        }
    }

    /// Makes one attempt at a cut, with the clients paused for `pause`.
    fn cut_within(&self, pause: Duration) -> anyhow::Result<Cut> {
        let before = self.look()?;
        let until = Instant::now() + pause;
        for node in before.nodes.iter().filter(|node| node.up && node.http_port != 0) {
            self.ask(node, &format!("/backup/pause/{}", pause.as_millis()))?;
        }
        let mut cut = Cut::default();
        while cut.nodes.is_empty() {
            ensure!(Instant::now() < until, "transactions stayed open for {pause:?}");
            cut.nodes = quiet_sources(&before, &self.look()?).unwrap_or_default();
        }
        for node in &before.nodes {
            let shards =
                cut.nodes.iter().filter(|(_, at)| **at == node.id).map(|(shard, _)| *shard);
            let names: Vec<String> = shards.clone().map(|shard| shard.to_string()).collect();
            if !names.is_empty() {
                // The node begins its snapshots, and replies with their indexes in the same order.
                let mut answer = self.ask(node, &format!("/backup/cut/{}", names.join(",")))?;
                let indexes: Result<Vec<u64>, _> =
                    answer.line()?.trim().split(',').map(str::parse).collect();
                cut.indexes.extend(shards.zip(indexes.context("a node sent invalid log indexes")?));
                cut.connections.push(answer);
            }
        }
        // The pause may have ended early, or missed a node without an HTTP port.
        ensure!(self.are_consistent(&cut.indexes)?, "a transaction began during the pause");
        ensure!(self.has_all_shards(&cut.indexes)?, "shards are being added, or shard 0 is down");
        Ok(cut)
    }
}

/// For each data shard, finds a node whose replica has no open transaction and has applied all
/// entries committed in `before`. Returns `None` if a shard has no such replica yet.
fn quiet_sources(before: &ClusterView, view: &ClusterView) -> Option<BTreeMap<u32, u32>> {
    let source = |shard: &ShardView| {
        let from = Sources::of(before, shard.id).ok()?.from;
        let latest = answering(shard).map(|replica| replica.last_transaction).max()?;
        // A replica that has applied an entry beyond every replica's last transaction has none
        // open.
        let is_ready = |node: &&NodeView| {
            answering(shard).any(|it| it.node == node.id && it.applied >= from.max(latest + 1))
        };
        Some((shard.id, Sources::of(view, shard.id).ok()?.nodes.into_iter().find(is_ready)?.id))
    };
    view.shards.iter().filter(|shard| shard.id != META.0).map(source).collect()
}
