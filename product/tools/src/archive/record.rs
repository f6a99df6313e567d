//! `archive.json`: the archive's cluster, the archive lease of its writer, and the end that the
//! writer has stored.
//!
//! The archiver rewrites the file every few seconds (`archiver/lease.rs`), and checks it before it
//! continues an archive (`archiver/admission.rs`). A restore works without this file, but then
//! can't tell whether the newest segments are missing.
//!
//! Format 1 has only `format` and `cluster`; the other fields then have their defaults. A later
//! format than [`FORMAT`] is an error, so that an old archiver never overwrites it.

use std::collections::BTreeSet;

use anyhow::ensure;
use flotilla_archive::Point;
use serde::{Deserialize, Serialize};

use super::link::Final;
use super::store::{Store, Versioned};

pub(super) const FILE: &str = "archive.json";
pub(super) const FORMAT: u64 = 2;

/// The content of the file.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Record {
    pub(super) format: u64,
    /// The cluster's id.
    pub(super) cluster: String,
    /// The archiver's name in the cluster.
    pub(super) name: Option<String>,
    /// The addresses and the highest number of the cluster's nodes. A clone of the cluster has the
    /// same id, but other addresses.
    pub(super) addresses: BTreeSet<String>,
    pub(super) last_node: u32,
    /// The writer's time between two uploads, on which the duration of its lease depends.
    pub(super) interval_ms: u64,
    /// The store has had all segments up to this tick of this chain.
    pub(super) chain: u64,
    pub(super) tick: u64,
    /// `None` after the archiver has stopped in good order.
    pub(super) writer: Option<Writer>,
}

/// The holder of the lease.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Writer {
    /// The id of the lock on the writer's spool directory, which identifies the writer.
    pub(super) lock: String,
    /// The machine and the process, for messages.
    pub(super) process: String,
    /// The writer's time of day at the last renewal.
    pub(super) renewed_ms: u64,
}

impl Record {
    /// Returns the file unless it is missing, and its content unless it is missing or damaged.
    pub(super) fn read(store: &Store) -> anyhow::Result<(Option<Versioned>, Option<Self>)> {
        let file = store.get_versioned(FILE)?;
        let bytes = file.as_ref().map_or(&[][..], |file| &file.bytes);
        let value: serde_json::Value = serde_json::from_slice(bytes).unwrap_or_default();
        // The format is checked first, since a later one might not parse, and pass for damage.
        let format = value["format"].as_u64().unwrap_or(0);
        ensure!(
            format <= FORMAT,
            Final(format!("{} has format {format}; this version knows {FORMAT}", store.shown))
        );
        let record = serde_json::from_value::<Self>(value).ok();
        Ok((file, record.filter(|record| !record.cluster.is_empty())))
    }

    /// The point up to which the store has had all segments.
    pub(super) fn end(&self) -> Point {
        Point { chain: self.chain, tick: self.tick }
    }
}
