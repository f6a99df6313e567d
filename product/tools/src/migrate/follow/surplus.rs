//! Removes the keys and functions that a new copy lacks, before that copy overwrites the others.
//!
//! A cluster that copies its source again serves reads meanwhile, and may be all that is left if
//! the source is lost. So the cluster is never emptied: each key that the source still has stays
//! until its new value arrives. The surplus goes first, to make room.
//!
//! The cluster's own snapshot lists its keys. `SCAN` would miss the expired ones, which the cluster
//! keeps for the source, and a later write of the source would find such a key.

use std::collections::{BTreeSet, HashSet};

use anyhow::{Context as _, bail};
use flotilla_kv::ArgsBuf;
use flotilla_rdb::Record;
use flotilla_resp::Value;

use super::Importer;
use super::marker::MARKER;
use crate::migrate::buckets::Buckets;
use crate::migrate::dataset::Dataset;
use crate::migrate::source::SourceFile;
use crate::patience::{Attempts, PATIENCE};
use crate::restore::Pipe;
use crate::selection::selects;

/// The number of deletions that are sent together.
const BATCH_KEYS: usize = 1_000;
/// The first word of a record in the buckets, which says who has the key.
const OF_COPY: &[u8] = b"c";
const OF_STANDBY: &[u8] = b"s";

/// The keys and libraries that the cluster has, and a new copy lacks.
pub(super) struct Surplus {
    /// The keys of both sides. In each bucket, those of the copy come first.
    buckets: Buckets,
    has_library: bool,
}

impl Importer<'_> {
    /// Compares the names of the cluster's selected keys with those of a new copy. Changes nothing.
    pub(super) fn find_surplus(&mut self, copy: &Dataset) -> anyhow::Result<Surplus> {
        let snapshot = self.own_snapshot().context("can't list the cluster's keys")?;
        let mut buckets = Buckets::for_bytes(copy.bytes);
        let mut add = |side: &[u8], record: Record, libraries: &mut BTreeSet<Vec<u8>>| match record
        {
            Record::Key(key)
                if key.name != MARKER && selects(&copy.selection, (key.database, &key.name)) =>
            {
                let mut words = ArgsBuf::from_slices(&[side, &key.name]);
                words.set_database(key.database as u8);
                buckets.push(buckets.of(&key.name), words.as_args())
            }
            Record::Functions(code) => {
                libraries.insert(code);
                Ok(())
            }
            _ => Ok(()),
        };
        let mut new_libraries = BTreeSet::new();
        let mut old_libraries = BTreeSet::new();
        copy.read(&mut |record, _| add(OF_COPY, record, &mut new_libraries))?;
        snapshot.read(&mut |record, _| add(OF_STANDBY, record, &mut old_libraries))?;
        // With a selection, the other libraries may be those of other workloads.
        let has_library = copy.selection.is_all() && !old_libraries.is_subset(&new_libraries);
        Ok(Surplus { buckets, has_library })
    }

    /// The cluster's snapshot. A node's failure ends a snapshot, so this tries again for a while.
    fn own_snapshot(&mut self) -> anyhow::Result<SourceFile> {
        let mut attempts = None;
        loop {
            let snapshot = self.import.node().and_then(|node| node.snapshot(&mut self.progress));
            if snapshot.is_ok() || !attempts.get_or_insert(Attempts::within(PATIENCE)).await_next()
            {
                return snapshot;
            }
        }
    }
}

impl Surplus {
    /// Deletes the keys. Deletes all libraries if one is surplus; a copy loads its own first.
    pub(super) fn remove(self, pipe: &mut Pipe) -> anyhow::Result<()> {
        for bucket in self.buckets.into_buckets() {
            let mut copied = HashSet::new();
            let mut batch = Vec::new();
            bucket.try_read(|words| {
                let key = (words.database(), words.get(1).unwrap_or_default().to_vec());
                if words.get(0) == Some(OF_COPY) {
                    copied.insert(key);
                } else if !copied.contains(&key) {
                    batch.push(key);
                }
                if batch.len() == BATCH_KEYS {
                    delete(&std::mem::take(&mut batch), pipe)?;
                }
                Ok(())
            })?;
            delete(&batch, pipe)?;
        }
        if self.has_library {
            check(&[pipe.ask(&[b"FUNCTION", b"FLUSH"])?])?;
        }
        Ok(())
    }
}

/// Deletes keys, each in its database.
fn delete(keys: &[(u8, Vec<u8>)], pipe: &mut Pipe) -> anyhow::Result<()> {
    check(&pipe.ask_all(&mut |requests| {
        for (database, key) in keys {
            requests.push(&[b"SELECT", database.to_string().as_bytes()]);
            requests.push(&[b"UNLINK", key]);
        }
        // The pipe's other users expect database 0.
        requests.push(&[b"SELECT", b"0"]);
    })?)
}

fn check(replies: &[Value]) -> anyhow::Result<()> {
    match replies.iter().find_map(Value::as_error) {
        Some(error) => bail!("can't delete the data that the source no longer has: {error}"),
        None => Ok(()),
    }
}
