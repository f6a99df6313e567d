//! The report in which a node tells its peers what it has measured. Times are microseconds.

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
    pub(crate) wait: u64,
    /// The part of that wait which the node's own work does not explain.
    pub(crate) pause: u64,
    /// The time of a sync, without the time that its bytes explain.
    pub(crate) sync: u64,
    /// The age of a sync that hangs.
    pub(crate) hung_sync: Option<u64>,
    pub(crate) used_memory: u64,
    pub(crate) max_memory: u64,
    /// The resources that are low or exhausted, as text.
    pub(crate) shortages: Vec<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) heavy_shard: Option<(ShardId, String)>,
    /// At the leader of shard 0: the named readers of changes that have stopped, as text.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) stopped_readers: Vec<String>,
    /// Whether the node has handed over for slowness, and wants no leadership yet.
    #[serde(rename = "is_resting")]
    pub(crate) is_in_cooldown: bool,
    /// Whether a cluster client has lately sent `SCAN` to the node.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_scanned: bool,
    /// The peers that the node hears.
    pub(crate) links: BTreeMap<NodeId, LinkVitals>,
    /// The replicas that should vote on the node, and are not up to date.
    pub(crate) unfit: BTreeMap<ShardId, Unfit>,
    /// The key lookups per second of the replicas that have any.
    pub(crate) reads: BTreeMap<ShardId, u64>,
    /// The shards that the node leads.
    pub(crate) leads: BTreeMap<ShardId, LeadVitals>,
}

/// One end's measurements of a link. The round trips are 0 until they are measured.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct LinkVitals {
    /// The shortest round trip to the peer's address since this boot, plus the steady jitter.
    pub(crate) baseline: u64,
    /// The shortest, the usual and the longest round trip of the last seconds.
    pub(crate) min: u64,
    pub(crate) mean: u64,
    pub(crate) max: u64,
    /// The share of the sent packets that were lost, per mille.
    pub(crate) loss: u64,
    /// Whether so many bytes arrive that they explain delay and loss.
    pub(crate) is_busy: bool,
}

/// The reason why a replica could not stand in for another one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Unfit {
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
pub(crate) struct LeadVitals {
    pub(crate) keys: u64,
    /// The keys with an expiry, and the counts of the databases above 0, if there are any.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) details: Option<KeyDetails>,
    pub(crate) bytes: u64,
    /// The commands logged per second.
    pub(crate) writes: u64,
    /// The entries by which followers trail, where that is any.
    pub(crate) lag: BTreeMap<NodeId, u64>,
    /// The voters that lack entries which were committed seconds ago.
    pub(crate) behind: Vec<NodeId>,
}
