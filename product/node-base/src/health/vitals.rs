//! The report in which a node tells its peers what it has measured.
//!
//! A report travels in a binary form (`node-io/transport/codec/pulse.rs`), and its size does not
//! grow with the cluster. [`super::meters`] says how the times are measured and smoothed.

use std::collections::BTreeMap;

use flotilla_shard::{NodeId, ShardId};
use serde::{Deserialize, Serialize};

use super::KeyDetails;

/// The recent reports by sender, the observer's own included.
pub type Reports<'a> = BTreeMap<NodeId, &'a Vitals>;

/// One node's report.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Vitals {
    /// The mean time for which an event waits for the event loop, for any reason.
    #[serde(rename = "wait")]
    pub wait_micros: u64,
    /// The part of that wait which the node's own work does not explain.
    #[serde(rename = "pause")]
    pub pause_micros: u64,
    /// The time of a sync, without the time that its bytes explain.
    #[serde(rename = "sync")]
    pub sync_micros: u64,
    /// The age of a sync that hangs.
    #[serde(rename = "hung_sync")]
    pub hung_sync_micros: Option<u64>,
    /// The memory of the process, bytes; 0 if unknown.
    pub used_memory: u64,
    /// The limit of the process's memory, bytes; 0 if unknown.
    pub max_memory: u64,
    /// The resources that are low or exhausted, as text.
    pub shortages: Vec<String>,
    /// At the meta shard's leader: a shard that stays far above its share, with the cause.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub heavy_shard: Option<(ShardId, String)>,
    /// At the meta shard's leader: the named readers of changes that have stopped, as text. At any
    /// node: its archivers that keep failing, and an importer that is behind ([`super::import`]).
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub stopped_readers: Vec<String>,
    /// Whether the node has handed over for slowness, and wants no leadership yet.
    #[serde(rename = "is_resting")]
    pub is_in_cooldown: bool,
    /// Whether a cluster client has lately sent `SCAN` to the node.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_scanned: bool,
    /// The node itself and the peers that it hears.
    #[serde(skip)]
    pub heard: NodeSet,
    /// The links to those peers. Other nodes get only the links to the [`super::neighbours`].
    pub links: BTreeMap<NodeId, LinkVitals>,
    /// The replicas that should vote on the node, and are not up to date.
    pub unfit: BTreeMap<ShardId, Unfit>,
    /// The key lookups per second of the replicas that have any.
    #[serde(rename = "reads")]
    pub reads_per_second: BTreeMap<ShardId, u64>,
    /// The shards that the node leads.
    pub leads: BTreeMap<ShardId, LeadVitals>,
}

impl Vitals {
    /// Whether the node hears a peer.
    pub fn hears(&self, peer: NodeId) -> bool {
        self.heard.contains(peer) || self.links.contains_key(&peer)
    }

    /// The node's end of the link to a peer that it hears; without measurements if none are known.
    pub(super) fn link(&self, peer: NodeId) -> Option<LinkVitals> {
        self.hears(peer).then(|| self.links.get(&peer).copied().unwrap_or_default())
    }

    /// Whether a state has changed that peers should learn at once. Measured times and the numbers
    /// in texts change all the time, and wait for the regular report.
    pub fn has_news_since(&self, old: &Self) -> bool {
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
pub struct NodeSet {
    /// The first and the last node of each run of consecutive numbers.
    pub runs: Vec<(NodeId, NodeId)>,
}

impl NodeSet {
    /// Collects nodes, which must come in ascending order.
    pub fn of(ascending: impl IntoIterator<Item = NodeId>) -> Self {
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
pub struct LinkVitals {
    /// The shortest round trip to the peer's address since this boot, plus the steady jitter.
    #[serde(rename = "baseline")]
    pub baseline_micros: u64,
    /// The shortest, the usual and the longest round trip of the last seconds.
    #[serde(rename = "min")]
    pub min_micros: u64,
    /// The mean round trip.
    #[serde(rename = "mean")]
    pub mean_micros: u64,
    /// The longest round trip.
    #[serde(rename = "max")]
    pub max_micros: u64,
    /// The share of the sent packets that were lost.
    #[serde(rename = "loss")]
    pub loss_permille: u64,
    /// Whether so many bytes arrive that they explain delay and loss.
    pub is_busy: bool,
}

/// The reason why a replica could not stand in for another one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Unfit {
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
pub struct LeadVitals {
    /// The number of keys in the leader's table.
    pub keys: u64,
    /// The keys with an expiry, and the counts of the databases above 0, if there are any.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub details: Option<KeyDetails>,
    /// The size of those keys and their values.
    pub bytes: u64,
    /// The commands logged per second.
    #[serde(rename = "writes")]
    pub writes_per_second: u64,
    /// The number of entries by which each lagging follower trails.
    #[serde(rename = "lag")]
    pub lag_entries: BTreeMap<NodeId, u64>,
    /// The voters that lack entries which were committed seconds ago.
    pub behind: Vec<NodeId>,
}
