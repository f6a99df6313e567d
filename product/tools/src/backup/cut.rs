//! Has a cluster begin the snapshots of all its shards at one cut (P25, P40).
//!
//! One node makes the cut, and each shard's leader begins a snapshot at its barrier. The leaders'
//! nodes then keep those files while the backup copies them one by one. `mod.rs` calls these
//! methods of its [`Task`], and `product/server/src/backup.rs` has the nodes' side.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use anyhow::{Context as _, anyhow, bail};
use flotilla_cli::login;
use flotilla_cli::progress::Progress;
use flotilla_shard::META;

use super::fetch::{HttpResponse, post};
use super::{Sources, Task, USERS_LAG, answering};
use crate::patience::{Attempts, PATIENCE};
use crate::view::{ClusterView, NodeView};

/// A replica applies the last entry of its log within this time, unless that entry never commits.
pub(super) const APPLIED_WITHIN: Duration = Duration::from_secs(2);
/// The pause between two polls of the cluster's status.
pub(super) const LOOK_EVERY: Duration = Duration::from_millis(5);
/// A node answers within this time, if only with the error of its request timeout.
const ANSWERED_WITHIN: Duration = Duration::from_secs(30);

/// The index of each shard's copy.
pub(super) type Indexes = BTreeMap<u32, u64>;

/// Snapshots of one moment, which their nodes keep for as long as this value lives.
#[derive(Default)]
pub(super) struct Cut {
    /// Empty in the default, which stands for no cut.
    pub(super) indexes: Indexes,
    /// The node that has each shard's snapshot.
    pub(super) nodes: BTreeMap<u32, u32>,
    /// A node keeps its snapshots until this connection closes.
    pub(super) connections: Vec<HttpResponse>,
}

impl Task<'_> {
    /// Makes a cut. Retries for a minute, as while a shard has no leader.
    pub(super) fn cut(&self, progress: &mut Progress) -> anyhow::Result<Cut> {
        let attempts = Attempts::within(PATIENCE);
        for attempt in 0.. {
            let error = match self.try_cut(attempt) {
                Ok(cut) => return Ok(cut),
                Err(error) => error,
            };
            let is_denied = error.is::<login::Refused>() && self.began.elapsed() >= USERS_LAG;
            if is_denied || !attempts.await_next() {
                bail!("the shards can't be copied at one moment: {error:#}");
            }
            progress.show(|| format!("waiting, since {error:#}"));
        }
        unreachable!("the attempts end within a minute")
    }

    /// Asks one node for a cut, and the leaders to keep its snapshots. The nodes take turns.
    fn try_cut(&self, attempt: usize) -> anyhow::Result<Cut> {
        let view = self.look()?;
        // A shard without a majority would fail the cut too, with a less helpful error.
        for shard in view.shards.iter().filter(|shard| shard.id != META.0) {
            Sources::of(&view, shard.id).map_err(|why| anyhow!("shard {}: {why}", shard.id))?;
        }
        let nodes = view.nodes.iter().filter(|node| node.up && node.http_port != 0);
        let maker = nodes.cycle().nth(attempt).context("no node has an HTTP port")?;
        let line = self.ask(maker, "/backup/moment")?.line()?;
        let mut cut = parse_cut(&line).context("a node has sent an invalid cut")?;
        for node in cut.nodes.values().copied().collect::<BTreeSet<u32>>() {
            let own = cut.indexes.iter().filter(|(shard, _)| cut.nodes[shard] == node);
            let names: Vec<String> = own.map(|(shard, index)| format!("{shard}:{index}")).collect();
            let path = format!("/backup/keep/{}", names.join(","));
            cut.connections.push(self.ask(leader_with_http(&view, node)?, &path)?);
        }
        Ok(cut)
    }

    /// Whether these indexes are known to cover all data shards that exist by now.
    pub(super) fn has_all_shards(&self, indexes: &Indexes) -> anyhow::Result<bool> {
        let until = Instant::now() + APPLIED_WITHIN;
        let mut end = u64::MAX;
        while Instant::now() < until {
            let view = self.look()?;
            let [meta, shards @ ..] = &view.shards[..] else { break };
            // The meta shard commits each added shard, so a node that is up to date lists them all.
            end = Sources::of(&view, META.0).map_or(end, |sources| sources.from.min(end));
            if answering(meta).any(|replica| replica.applied >= end) {
                return Ok(shards.iter().all(|shard| indexes.contains_key(&shard.id)));
            }
            std::thread::sleep(LOOK_EVERY);
        }
        Ok(false)
    }

    /// Sends a request to a node's HTTP port, and fails unless the status is 200.
    pub(super) fn ask(&self, node: &NodeView, path: &str) -> anyhow::Result<HttpResponse> {
        let mut answer = post(&node.http_address(), &self.login, path, ANSWERED_WITHIN)?;
        let address = &node.address;
        match answer.code {
            200 => Ok(answer),
            401 | 403 => {
                let advice = super::REQUIRED_PERMISSIONS;
                bail!(login::Refused(format!("{address} denied {path}; {advice}")))
            }
            code => Err(anyhow!("{address}: {} ({code})", answer.line()?.trim())),
        }
    }
}

/// Parses `SHARD:NODE:INDEX` for each shard, separated by commas.
fn parse_cut(line: &str) -> Option<Cut> {
    let mut cut = Cut::default();
    for snapshot in line.trim().split(',') {
        let [shard, node, index] = snapshot.split(':').collect::<Vec<_>>()[..] else { return None };
        let shard = shard.parse().ok()?;
        cut.nodes.insert(shard, node.parse().ok()?);
        cut.indexes.insert(shard, index.parse().ok()?);
    }
    Some(cut)
}

fn leader_with_http(view: &ClusterView, id: u32) -> anyhow::Result<&NodeView> {
    let node = view.nodes.iter().find(|node| node.id == id && node.http_port != 0);
    node.with_context(|| format!("node {id} leads a shard, and needs an HTTP port for backups"))
}
