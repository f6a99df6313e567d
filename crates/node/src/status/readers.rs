//! The named readers of changes, such as an archiver, for the status and the health.

use serde::{Deserialize, Serialize};

use crate::shards::Shards;

/// A reader that is further behind is a finding. An idle cluster has a tick every ten seconds.
const LAG_MS_MAX: u64 = 30_000;

/// A named reader of changes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReaderStatus {
    /// The name; an archiver's is `archive` by default.
    pub name: String,
    /// The time up to which the reader has stored the changes, milliseconds since 1970.
    pub stored_ms: u64,
    /// The time from then to the newest tick, milliseconds.
    pub lag_ms: u64,
    /// Whether the cluster has dropped changes that the reader lacks.
    pub lost: bool,
}

impl ReaderStatus {
    pub(crate) fn all(shards: &Shards) -> Vec<Self> {
        let Some(readers) = shards.readers() else { return Vec::new() };
        let named = readers.all.iter().filter(|(name, reader)| **name != reader.mark);
        let status = named.map(|(name, reader)| Self {
            name: name.clone(),
            stored_ms: reader.stored,
            lag_ms: readers.last.id.saturating_sub(reader.stored),
            lost: reader.is_lost,
        });
        status.collect()
    }

    /// The evidence for a finding, if the reader has stopped.
    pub(crate) fn trouble(&self) -> Option<String> {
        let state = match self.lag_ms {
            _ if self.lost => "has lost changes".to_owned(),
            0..=LAG_MS_MAX => return None,
            ms => format!("is {} s behind", ms / 1_000),
        };
        let name = &self.name;
        Some(format!(
            "'{name}' {state}; check its process and its store, or run `flotilla changes --drop \
             {name}`"
        ))
    }
}
