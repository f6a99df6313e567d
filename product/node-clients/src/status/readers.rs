//! The named readers of changes, such as an archiver, for the status and the health.
//!
//! The ids of ticks are about the time of day in milliseconds. So the difference of two ids is a
//! lag. The meta shard stores each reader's progress, and this module only describes it.
//!
//! A reader has *stopped* if it has lost changes, or lags too far. An archiver's lag counts from
//! the newest moment that its archive can restore, not from the last tick that it has received.

use flotilla_kv::changes::{Reader, Tick};
use flotilla_node_shards::Shards;
use serde::{Deserialize, Serialize};

/// A reader that is further behind is a finding. An idle cluster has a tick every ten seconds.
const LAG_MS_MAX: u64 = 30_000;

/// A named reader of changes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ReaderStatus {
    /// The name; an archiver's is `archive` by default.
    pub name: String,
    /// The time up to which the reader has stored the changes, milliseconds since 1970. For an
    /// archiver, the newest moment that can be restored.
    pub stored_ms: u64,
    /// The time from then to the newest tick, milliseconds.
    pub lag_ms: u64,
    /// Whether the cluster has dropped changes that the reader lacks.
    pub lost: bool,
    /// The time from `stored_ms` until now; `None` while nothing is stored or can be restored.
    pub age_ms: Option<u64>,
    /// The time that an archiver lets pass between two uploads, milliseconds.
    pub interval_ms: u64,
    /// A hash of an archiver's URL.
    pub place: Option<u32>,
    /// The id of the tick at which the reader's stream began.
    pub chain: u64,
    /// The last tick that the reader is known to have received.
    pub received: u64,
    /// The cause, if an archiver keeps failing at its bases, its deletions or its lease.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub failure: Option<String>,
}

impl ReaderStatus {
    /// Describes all named readers; none while this node's replica of the meta shard can't be read.
    pub(crate) fn all(shards: &Shards, wall_ms: u64) -> Vec<Self> {
        let Some(readers) = shards.readers() else { return Vec::new() };
        // A reader without a name is stored under its `mark`, the word that names its start point
        // in the stream. Such a reader is left out.
        let named = readers.all.iter().filter(|(name, reader)| **name != reader.mark);
        named.map(|(name, reader)| Self::of(name, reader, &readers.last, wall_ms)).collect()
    }

    fn of(name: &str, reader: &Reader, last: &Tick, wall_ms: u64) -> Self {
        // Only an archiver has an archive.
        let (stored_ms, lag_ms) = match reader.archive.map(|archive| archive.restorable_ms) {
            // The archive has no moment that can be restored.
            Some(0) => (None, last.id.saturating_sub(reader.began)),
            // A moment in the future is as suspect as an old one: the clocks were ahead back then.
            Some(ms) => (Some(ms), last.time_ms().abs_diff(ms)),
            None => {
                let stored = Some(reader.stored).filter(|tick| *tick > reader.began);
                (stored, last.id.saturating_sub(reader.stored))
            }
        };
        Self {
            name: name.to_owned(),
            stored_ms: stored_ms.unwrap_or(reader.began),
            lag_ms,
            lost: reader.is_lost,
            age_ms: stored_ms.map(|ms| wall_ms.abs_diff(ms)),
            interval_ms: reader.archive.map_or(0, |archive| archive.interval_ms),
            place: reader.archive.map(|archive| archive.place),
            chain: reader.began,
            received: reader.spooled.as_ref().unwrap_or(&reader.position).tick,
            failure: None,
        }
    }

    /// The evidence for a finding about an archiver that reports a lasting failure. Only the node
    /// of the archiver's stream knows of it, and the others learn it from that node's report.
    pub(crate) fn evidence_of_failure(name: &str, cause: &str) -> String {
        format!("'{name}' keeps failing: {cause}")
    }

    /// Finds this reader's failure among the evidence of all nodes' reports.
    pub(crate) fn find_failure<'a>(&mut self, mut evidence: impl Iterator<Item = &'a String>) {
        let prefix = Self::evidence_of_failure(&self.name, "");
        self.failure = evidence.find_map(|text| text.strip_prefix(&prefix)).map(str::to_owned);
    }

    /// The lag from which on the reader counts as stopped.
    pub fn lag_ms_max(&self) -> u64 {
        LAG_MS_MAX.saturating_add(self.interval_ms)
    }

    /// The evidence for a finding, if the reader has stopped.
    pub(crate) fn trouble(&self) -> Option<String> {
        let state = if self.lost {
            "has lost changes".to_owned()
        } else if self.lag_ms <= self.lag_ms_max() {
            return None;
        } else if self.place.is_some() && self.age_ms.is_none() {
            "has no moment that can be restored".to_owned()
        } else {
            format!("is {} s behind", self.lag_ms / 1_000)
        };
        let name = &self.name;
        Some(format!(
            "'{name}' {state}; check its process and its store, or run `flotilla changes --drop \
             {name}`"
        ))
    }
}
