//! The report in which a node tells its peers what it has measured. Times are microseconds.

use std::collections::BTreeMap;

use flotilla_shard::{NodeId, ShardId};
use serde::{Deserialize, Serialize};

use super::KeyDetails;

/// The recent reports by sender, the observer's own included.
pub(super) type Reports<'a> = BTreeMap<NodeId, &'a Vitals>;

/// One node's report.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Vitals {
    /// The mean time for which an event waits for the event loop, for any reason.
    pub(super) wait: u64,
    /// The part of that wait which the node's own work does not explain.
    pub(super) pause: u64,
    /// The time of a sync, without the time that its bytes explain.
    pub(super) sync: u64,
    /// The age of a sync that hangs.
    pub(super) hung_sync: Option<u64>,
    pub(super) used_memory: u64,
    pub(super) max_memory: u64,
    /// The resources that are low or exhausted, as text.
    pub(super) shortages: Vec<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) heavy_shard: Option<(ShardId, String)>,
    /// At the leader of shard 0: the named readers of changes that have stopped, as text.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) stopped_readers: Vec<String>,
    /// Whether the node has handed over for slowness, and wants no leadership yet.
    pub(super) is_resting: bool,
    /// Whether a cluster client has lately sent `SCAN` to the node.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(super) is_scanned: bool,
    /// The peers that the node hears.
    pub(super) links: BTreeMap<NodeId, LinkVitals>,
    /// The replicas that should vote on the node, and are not up to date.
    pub(super) unfit: BTreeMap<ShardId, Unfit>,
    /// The key lookups per second of the replicas that have any.
    pub(super) reads: BTreeMap<ShardId, u64>,
    /// The shards that the node leads.
    pub(super) leads: BTreeMap<ShardId, LeadVitals>,
}

/// One end's measurements of a link. The round trips are 0 until they are measured.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct LinkVitals {
    /// The shortest round trip to the peer's address since this boot, plus the steady jitter.
    pub(super) baseline: u64,
    /// The shortest, the usual and the longest round trip of the last seconds.
    pub(super) min: u64,
    pub(super) mean: u64,
    pub(super) max: u64,
    /// The share of the sent packets that were lost, per mille.
    pub(super) loss: u64,
    /// Whether so many bytes arrive that they explain delay and loss.
    pub(super) is_busy: bool,
}

/// The reason why a replica could not stand in for another one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Unfit {
    /// The replica votes, but loads its table or lacks entries.
    CatchingUp,
    /// The replica is lost, and its successor does not vote yet (P4).
    Lost,
    /// The replica could not apply an entry (P13).
    Halted,
}

/// A leader's view of its shard.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct LeadVitals {
    pub(super) keys: u64,
    /// The keys with an expiry, and the counts of the databases above 0, if there are any.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) details: Option<KeyDetails>,
    pub(super) bytes: u64,
    /// The commands logged per second.
    pub(super) writes: u64,
    /// The entries by which followers trail, where that is any.
    pub(super) lag: BTreeMap<NodeId, u64>,
    /// The voters that lack entries which were committed seconds ago.
    pub(super) behind: Vec<NodeId>,
}
