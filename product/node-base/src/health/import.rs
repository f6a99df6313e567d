//! Notices that `flotilla import --follow` no longer keeps the cluster current (P31).
//!
//! A cluster that follows a server is read-only, and only as current as its importer. The importer
//! measures its lag in *checks*, and stores the results in the marker. Each replica of the marker's
//! shard watches that key by its own clock, and the shard's leader reports.

use flotilla_raft::Time;
use serde::Deserialize;

use super::duration;

/// The start of each evidence, by which it differs from that about a reader of changes.
pub(super) const SUBJECT: &str = "`flotilla import --follow`";
/// An importer makes over two checks a second. One without `INFO` must wait for its source's pings.
const SILENCE_MICROS_MAX: u64 = 10_000_000;
const SILENCE_WITHOUT_INFO_MICROS_MAX: u64 = 20_000_000;
/// A cluster that is further behind its source is a finding, as a reader of changes would be.
const LAG_MS_MAX: u64 = 30_000;

/// The last marker of a cluster that follows a server.
#[derive(Debug)]
pub struct ImportWatch {
    marker: Marker,
    /// The time at which the marker showed a new check, or at which the watch began.
    checked_at: Time,
}

/// The fields that the health needs. The importer defines them, and may be of another release.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Marker {
    /// Empty until the copy is complete.
    sources: Vec<serde::de::IgnoredAny>,
    checks: u64,
    lag_ms: u64,
    has_info: bool,
    trouble: Option<String>,
}

impl ImportWatch {
    /// Creates a watch that has seen no import.
    pub fn new(now: Time) -> Self {
        Self { marker: Marker::default(), checked_at: now }
    }

    /// Notes the marker's present value.
    pub fn note(&mut self, json: Option<&[u8]>, now: Time) {
        let marker: Marker =
            json.and_then(|it| serde_json::from_slice(it).ok()).unwrap_or_default();
        // The end of a copy counts too: the first check follows a moment later.
        if marker.checks != self.marker.checks || marker.sources.len() > self.marker.sources.len() {
            self.checked_at = now;
        }
        self.marker = marker;
    }

    /// The import's state, as a sentence. The marker's trouble is a finding, and so is left out.
    pub fn progress(&self) -> String {
        if self.marker.sources.is_empty() {
            return format!("{SUBJECT} copies the keys of its source");
        }
        format!("{SUBJECT} is up to {} ms behind its source", self.marker.lag_ms)
    }

    /// The evidence for a finding, if the cluster's data may be stale.
    pub fn trouble(&self, now: Time) -> Option<String> {
        let marker = &self.marker;
        let silent_micros = now.since(self.checked_at);
        let silent_micros_max =
            if marker.has_info { SILENCE_MICROS_MAX } else { SILENCE_WITHOUT_INFO_MICROS_MAX };
        let state = if let Some(trouble) = &marker.trouble {
            format!("reports that {trouble}")
        } else if silent_micros > silent_micros_max {
            let time = duration(silent_micros);
            let state = if marker.sources.is_empty() {
                format!("has had no complete copy for {time}, so keys may be missing or stale")
            } else {
                format!("has not confirmed the data for {time}, so the data may be stale")
            };
            format!(
                "{state}, and the import's keys are read-only; read the importer's output, start \
                 it again if it has ended, or run `flotilla import --cut-over --force`"
            )
        } else if marker.lag_ms > LAG_MS_MAX {
            format!("is up to {} s behind its source", marker.lag_ms / 1_000)
        } else {
            return None;
        };
        Some(format!("{SUBJECT} {state}"))
    }
}
