//! A stored snapshot loads, and gives the state that the replicas had at its index (P11). Without
//! this check, only the last snapshot before a restart would ever be read.

use std::error::Error;

use flotilla_kv::{Machine, Restorer};
use flotilla_storage::{MemoryDisk, SnapshotFile, SnapshotReader};

use super::state_machine::fingerprint;

/// Loads a snapshot, and returns the fingerprint of its state.
pub(crate) fn state_of(
    disk: &mut MemoryDisk,
    file: &SnapshotFile,
    hash_seed: u64,
) -> Result<u64, Box<dyn Error>> {
    Ok(fingerprint(&load(disk, file, hash_seed)?))
}

/// Loads a snapshot into a new table.
pub(crate) fn load(
    disk: &mut MemoryDisk,
    file: &SnapshotFile,
    hash_seed: u64,
) -> Result<Machine, Box<dyn Error>> {
    let (reader, mut restorer) = (SnapshotReader::open_file(disk, file)?, Restorer::new(hash_seed));
    for number in 0..reader.chunks() {
        restorer.chunk(&reader.read(disk, number)?.unwrap_or_default())?;
    }
    Ok(restorer.finish()?)
}
