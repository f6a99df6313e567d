//! The cluster's health, from measured progress (P33).
//!
//! Raft replaces a leader that is dead, but keeps one that is merely slow (a *gray failure*). So
//! each node measures itself and its links, and reports to all peers. From these reports every node
//! computes its own assessment, a [`Health`]. The nodes need not agree.
//!
//! This module has the state and the pure functions; `health_checks` drives them.
//!
//! | step | module | result |
//! |---|---|---|
//! | choose the links to judge | [`neighbours`] | a few peers |
//! | measure the links, the disk and the event loop | [`meters`] | a report: [`vitals`] |
//! | watch the importer of a cluster that follows a server | [`import`] | a part of the report |
//! | compare the reports | [`slowness`] | a [`Finding`] for each slow node or link; better leaders |
//! | debounce the findings | [`monitor`] | the lasting findings |
//! | add the silent nodes, and count majorities | [`assessment`], [`tolerance`] | [`Health`] |
//! | time the leadership transfers of a slow node | [`handover`] | a cooldown |
//! | pick the changes for the operator's log | [`changes`] | log lines |
//!
//! Health steers choices such as who leads and where clients connect. Safety never depends on it.

pub mod assessment;
pub mod changes;
pub mod handover;
pub mod import;
pub mod meters;
pub mod monitor;
pub mod neighbours;
pub mod slowness;
#[cfg(test)]
mod tests;
pub mod tolerance;
pub mod vitals;

use std::fmt::Display;

use flotilla_shard::NodeId;
use serde::{Deserialize, Serialize};

use tolerance::Tolerance;

/// One node's assessment of the whole cluster. Every output about health shows this value.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Health {
    /// The assessment in one word.
    pub state: HealthState,
    /// The sick nodes with their causes, by node.
    pub findings: Vec<Finding>,
    /// The failures that the cluster would survive now; `None` if the node can't see that.
    pub tolerance: Option<Tolerance>,
    /// The shards whose leader the node does not hear.
    pub leaderless_shards: Vec<u32>,
    /// The measurements of the nodes that have reported lately.
    pub nodes: Vec<NodeHealth>,
    /// The measurements of the shards whose leaders have reported lately.
    pub shards: Vec<ShardHealth>,
}

impl Health {
    /// The line that stands for [`Tolerance::lines`] if the tolerance is unknown.
    pub const UNKNOWN_TOLERANCE: &str = "the failures that the cluster would survive are unknown";

    /// The findings about one node.
    pub fn findings_of(&self, node: u32) -> impl Iterator<Item = &Finding> {
        self.findings.iter().filter(move |finding| finding.node == node)
    }

    /// The state with the nodes and their causes, in one short line.
    pub fn summary(&self) -> String {
        let claim =
            |finding: &Finding| finding.text.split(':').next().unwrap_or_default().to_owned();
        let mut claims: Vec<String> = self.findings.iter().map(claim).collect();
        // Findings are sorted, so equal claims are neighbours.
        claims.dedup();
        if !self.leaderless_shards.is_empty() {
            claims.push(format!("no leader of {}", shard_names(&self.leaderless_shards)));
        }
        let separator = if claims.is_empty() { "" } else { ": " };
        format!("{}{separator}{}", self.state.name(), claims.join("; "))
    }
}

/// The assessment in one word.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum HealthState {
    /// All nodes have reported, and none is sick.
    Well,
    /// All shards serve, but a node is sick.
    Degraded,
    /// A shard has no majority, or no leader that this node hears; or a certificate is invalid.
    Failing,
    /// Nothing is known to be wrong, but the node lacks reports.
    #[default]
    #[serde(other)]
    Unknown,
}

impl HealthState {
    /// All states.
    pub const ALL: [Self; 4] = [Self::Well, Self::Degraded, Self::Failing, Self::Unknown];

    /// The name in JSON and metrics.
    pub fn name(self) -> &'static str {
        match self {
            Self::Well => "well",
            Self::Degraded => "degraded",
            Self::Failing => "failing",
            Self::Unknown => "unknown",
        }
    }
}

/// One thing that is wrong with a node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Finding {
    /// The sick node.
    pub node: u32,
    /// The kind of sickness.
    pub cause: Cause,
    /// The other end, if only one link of the node is at fault.
    pub peer: Option<u32>,
    /// The claim and, after a colon, its evidence.
    pub text: String,
}

/// A finding without its text. Findings are sorted by these fields.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct FindingKey {
    node: u32,
    cause: Cause,
    peer: Option<u32>,
}

impl Finding {
    /// Creates a finding about a node.
    pub fn new(node: NodeId, cause: Cause, evidence: impl Display) -> Self {
        let text = format!("node {node} {}: {evidence}", cause.claim());
        Self { node: node.0, cause, peer: None, text }
    }

    fn of_link(node: NodeId, peer: NodeId, cause: Cause, evidence: impl Display) -> Self {
        let preposition = if cause == Cause::CutOff { "from" } else { "to" };
        let text = format!("node {node} {} {preposition} node {peer}: {evidence}", cause.claim());
        Self { node: node.0, cause, peer: Some(peer.0), text }
    }

    /// Whether the finding is about a node or one of its links.
    pub fn concerns(&self, node: NodeId) -> bool {
        self.node == node.0 || self.peer == Some(node.0)
    }

    /// Whether this finding is about a link, and another one blames an end for the same trouble.
    fn follows_from(&self, findings: &[Self]) -> bool {
        let blames_an_end = |wider: &Self| {
            wider.peer.is_none() && wider.cause == self.cause && self.concerns(NodeId(wider.node))
        };
        self.peer.is_some() && findings.iter().any(blames_an_end)
    }

    /// Identifies a finding while its evidence changes.
    fn key(&self) -> FindingKey {
        FindingKey { node: self.node, cause: self.cause, peer: self.peer }
    }
}

/// A kind of sickness.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Cause {
    /// The node's machine refuses connections.
    Down,
    /// The machine answers, but the process does not.
    Hung,
    /// The machine does not answer.
    CutOff,
    /// Syncs take long, or never end.
    SlowDisk,
    /// Round trips take longer than usual, or packets are lost.
    SlowLink,
    /// The event loop waits for a processor.
    StarvedOfCpu,
    /// A replica lacks committed entries or its table.
    Behind,
    /// The disk or the memory is full, or nearly so.
    ShortOfRoom,
    /// The node leads a shard that stays far above its share of the data.
    Unbalanced,
    /// The node leads the meta shard, and an archiver or another named reader of changes has
    /// stopped; or the node serves an archiver that keeps failing.
    ArchiveBehind,
    /// The cluster follows a server, and its importer has stopped or lags. The node leads the shard
    /// in which the importer stores its progress.
    ImportBehind,
    /// New TLS connections to the node fail, as after an expiry.
    CertificateInvalid,
    /// The node keeps its former TLS files, secret or password, which a restart would lose.
    FilesRefused,
    /// The node's certificate or a CA expires soon.
    CertificateExpires,
    /// The node's password differs from that of another node.
    PasswordDiffers,
    /// The node is silent, and the observer can't see why.
    #[serde(other)]
    Unknown,
}

impl Cause {
    /// The name in JSON and metrics.
    pub fn name(self) -> &'static str {
        self.words().0
    }

    /// Whether the cause is one of a node that does not answer.
    pub fn is_silence(self) -> bool {
        matches!(self, Self::Down | Self::Hung | Self::CutOff | Self::Unknown)
    }

    /// Whether the node runs, but could not link to its peers again after a restart.
    pub fn prevents_restart(self) -> bool {
        matches!(self, Self::CertificateInvalid | Self::FilesRefused)
    }

    /// The words after "node 1" in a finding.
    fn claim(self) -> &'static str {
        self.words().1
    }

    /// The name, and the claim about a node.
    fn words(self) -> (&'static str, &'static str) {
        match self {
            Self::Down => ("down", "is down"),
            Self::Hung => ("hung", "is hung"),
            Self::CutOff => ("cut_off", "is cut off"),
            Self::SlowDisk => ("slow_disk", "has a slow disk"),
            Self::SlowLink => ("slow_link", "has a slow link"),
            Self::StarvedOfCpu => ("starved_of_cpu", "is starved of CPU"),
            Self::Behind => ("behind", "is behind"),
            Self::ShortOfRoom => ("short_of_room", "is short of room"),
            Self::Unbalanced => ("unbalanced", "has too large a share"),
            Self::ArchiveBehind => ("archive_behind", "sees an archive that is behind"),
            Self::ImportBehind => ("import_behind", "sees an import that is behind"),
            Self::CertificateInvalid => ("certificate_invalid", "has an invalid certificate"),
            Self::FilesRefused => ("files_refused", "refuses changed files"),
            Self::CertificateExpires => ("certificate_expires", "has a certificate that expires"),
            Self::PasswordDiffers => ("password_differs", "has another password"),
            Self::Unknown => ("unknown", "is out of reach"),
        }
    }
}

/// A node's measurements of the last seconds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct NodeHealth {
    /// The node's number.
    pub id: u32,
    /// The usual round trip from the reporting node; `None` for that node itself.
    pub round_trip_micros: Option<u64>,
    /// The longest such round trip.
    pub round_trip_max_micros: Option<u64>,
    /// The share of round trips that lose a packet.
    pub loss_permille: u64,
    /// The time of a sync, or the age of one that hangs.
    pub sync_micros: u64,
    /// The mean time for which an event waits because the node has no processor.
    pub pause_micros: u64,
    /// The most entries by which one of the node's replicas trails its leader.
    pub lag_entries: u64,
    /// The memory of the node's process, bytes.
    pub used_memory: u64,
    /// The limit of that memory, bytes; 0 if there is none.
    pub max_memory: u64,
}

/// The load and the size of a shard.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ShardHealth {
    /// The shard's number.
    pub id: u32,
    /// The number of keys.
    pub keys: u64,
    /// The size of the keys and values.
    pub bytes: u64,
    /// The commands that the leader has logged.
    pub writes_per_second: u64,
    /// The keys that all replicas together have looked up for reads.
    pub reads_per_second: u64,
    /// Further counts, for `INFO keyspace`.
    #[serde(skip)]
    pub details: KeyDetails,
}

/// A shard's number of keys with an expiry; and for each database above 0 its number, its count of
/// keys, and its count of keys with an expiry.
type KeyDetails = (u64, Vec<(u8, u64, u64)>);

/// Names shards, as in "shards meta, 1".
fn shard_names(shards: &[u32]) -> String {
    let name = |shard: &u32| if *shard == 0 { "meta".to_owned() } else { shard.to_string() };
    let word = if shards.len() == 1 { "shard" } else { "shards" };
    format!("{word} {}", joined(shards.iter().map(name), ", "))
}

fn joined(items: impl IntoIterator<Item = impl Display>, separator: &str) -> String {
    items.into_iter().map(|item| item.to_string()).collect::<Vec<_>>().join(separator)
}

/// Formats a duration for people.
fn duration(micros: u64) -> String {
    match micros {
        ..10_000 => format!("{:.1} ms", micros as f64 / 1e3),
        10_000..2_000_000 => format!("{} ms", micros / 1_000),
        _ => format!("{} s", micros / 1_000_000),
    }
}
