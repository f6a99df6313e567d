//! The report in which a node tells its peers what it has measured.
//!
//! A report travels in a binary form (`transport/codec/pulse.rs`), and its size does not grow with
//! the cluster. [`super::meters`] says how the times are measured and smoothed.

use std::collections::BTreeMap;

use flotilla_shard::{NodeId, ShardId};
use serde::{Deserialize, Serialize};

use super::KeyDetails;

/// The recent reports by sender, the observer's own included.
pub(crate) type Reports<'a> = BTreeMap<NodeId, &'a Vitals>;

/// One node's report.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Vitals {
    /// The mean time for which an event waits for the event loop, for any reason.
    #[serde(rename = "wait")]
    pub(crate) wait_micros: u64,
    /// The part of that wait which the node's own work does not explain.
    #[serde(rename = "pause")]
    pub(crate) pause_micros: u64,
    /// The time of a sync, without the time that its bytes explain.
    #[serde(rename = "sync")]
    pub(crate) sync_micros: u64,
    /// The age of a sync that hangs.
    #[serde(rename = "hung_sync")]
    pub(crate) hung_sync_micros: Option<u64>,
    /// The memory of the process and its limit, bytes; 0 if unknown.
    pub(crate) used_memory: u64,
    pub(crate) max_memory: u64,
    /// The resources that are low or exhausted, as text.
    pub(crate) shortages: Vec<String>,
    /// At the meta shard's leader: a shard that stays far above its share, with the cause.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) heavy_shard: Option<(ShardId, String)>,
    /// At the meta shard's leader: the named readers of changes that have stopped, as text. At any
    /// node: its archivers that keep failing, and an importer that is behind ([`super::import`]).
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) stopped_readers: Vec<String>,
    /// Whether the node has handed over for slowness, and wants no leadership yet.
    #[serde(rename = "is_resting")]
    pub(crate) is_in_cooldown: bool,
    /// Whether a cluster client has lately sent `SCAN` to the node.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_scanned: bool,
    /// The node itself and the peers that it hears.
    #[serde(skip)]
    pub(crate) heard: NodeSet,
    /// The links to those peers. Other nodes get only the links to the [`super::neighbours`].
    pub(crate) links: BTreeMap<NodeId, LinkVitals>,
    /// The replicas that should vote on the node, and are not up to date.
    pub(crate) unfit: BTreeMap<ShardId, Unfit>,
    /// The key lookups per second of the replicas that have any.
    #[serde(rename = "reads")]
    pub(crate) reads_per_second: BTreeMap<ShardId, u64>,
    /// The shards that the node leads.
    pub(crate) leads: BTreeMap<ShardId, LeadVitals>,
}

impl Vitals {
    /// Whether the node hears a peer.
    pub(crate) fn hears(&self, peer: NodeId) -> bool {
        self.heard.contains(peer) || self.links.contains_key(&peer)
    }

    /// The node's end of the link to a peer that it hears; without measurements if none are known.
    pub(super) fn link(&self, peer: NodeId) -> Option<LinkVitals> {
        self.hears(peer).then(|| self.links.get(&peer).copied().unwrap_or_default())
    }

    /// Whether a state has changed that peers should learn at once. Measured times and the numbers
    /// in texts change all the time, and wait for the regular report.
    pub(crate) fn has_news_since(&self, old: &Self) -> bool {
        let lagging_now = self.leads.values().map(|lead| &lead.behind);
        let lagging_before = old.leads.values().map(|lead| &lead.behind);
        self.unfit != old.unfit
            || self.hung_sync_micros.is_some() != old.hung_sync_micros.is_some()
            || self.is_scanned != old.is_scanned
            || self.shortages.len() != old.shortages.len()
            || !self.links.keys().eq(old.links.keys())
            || !lagging_now.eq(lagging_before)
    }
}

/// A set of nodes, whose size grows only with the gaps between their numbers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct NodeSet {
    /// The first and the last node of each run of consecutive numbers.
    pub(crate) runs: Vec<(NodeId, NodeId)>,
}

impl NodeSet {
    /// Collects nodes, which must come in ascending order.
    pub(crate) fn of(ascending: impl IntoIterator<Item = NodeId>) -> Self {
        let mut runs: Vec<(NodeId, NodeId)> = Vec::new();
        for node in ascending {
            match runs.last_mut() {
                Some((_, last)) if last.0 + 1 == node.0 => *last = node,
                _ => runs.push((node, node)),
            }
        }
        Self { runs }
    }

    fn contains(&self, node: NodeId) -> bool {
        self.runs.iter().any(|(first, last)| (*first..=*last).contains(&node))
    }
}

/// One end's measurements of a link. The round trips are 0 until they are measured.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct LinkVitals {
    /// The shortest round trip to the peer's address since this boot, plus the steady jitter.
    #[serde(rename = "baseline")]
    pub(crate) baseline_micros: u64,
    /// The shortest, the usual and the longest round trip of the last seconds.
    #[serde(rename = "min")]
    pub(crate) min_micros: u64,
    #[serde(rename = "mean")]
    pub(crate) mean_micros: u64,
    #[serde(rename = "max")]
    pub(crate) max_micros: u64,
    /// The share of the sent packets that were lost.
    #[serde(rename = "loss")]
    pub(crate) loss_permille: u64,
    /// Whether so many bytes arrive that they explain delay and loss.
    pub(crate) is_busy: bool,
}

/// The reason why a replica could not stand in for another one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Unfit {
    /// The replica votes, but loads its table, recovers its indexes or lacks entries.
    CatchingUp,
    /// The replica may have forgotten a vote or an entry, and its successor does not vote yet (P4).
    Lost,
    /// The replica has stopped, since it could not apply an entry (P13).
    Halted,
}

/// A leader's view of its shard.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct LeadVitals {
    /// The number of keys in the leader's table.
    pub(crate) keys: u64,
    /// The keys with an expiry, and the counts of the databases above 0, if there are any.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) details: Option<KeyDetails>,
    /// The size of those keys and their values.
    pub(crate) bytes: u64,
    /// The commands logged per second.
    #[serde(rename = "writes")]
    pub(crate) writes_per_second: u64,
    /// The number of entries by which each lagging follower trails.
    #[serde(rename = "lag")]
    pub(crate) lag_entries: BTreeMap<NodeId, u64>,
    /// The voters that lack entries which were committed seconds ago.
    pub(crate) behind: Vec<NodeId>,
}
