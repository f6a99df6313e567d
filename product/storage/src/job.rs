//! Slow file operations that a driver runs off its event loop.
//!
//! This module only defines the tasks, so that the server (`server/helper.rs`) and the simulator
//! (`sim/helper.rs`) run the same ones. The jobs of one shard's snapshot must run in order:
//! `Begin`, any number of `Append`, and then `Finish` or `Abort`.

use std::sync::Arc;

use flotilla_raft::Index;
use flotilla_shard::{ShardId, Slot};

use crate::{Chore, SnapshotFile, SnapshotWriter, StoredSnapshot};

/// A task for a helper thread. `Chunk` is a part of a snapshot.
#[derive(Debug)]
pub enum Job<Chunk> {
    /// Run a chore of the log.
    Chore(Chore),
    /// Create a segment file that a frame is waiting for.
    Create {
        /// The file name.
        name: Arc<str>,
        /// The file size in bytes.
        bytes: u64,
    },
    /// Begin a snapshot file, and drop any unfinished file of the same shard.
    Begin {
        /// The shard.
        shard: ShardId,
        /// The encoder of the file.
        writer: Box<SnapshotWriter>,
        /// The file's temporary name.
        name: String,
        /// The previous snapshot, if the new one may reuse chunks. The job's result lists the
        /// reused slots.
        upon: Option<BuildOn>,
    },
    /// Append a chunk to the unfinished file.
    Append {
        /// The shard.
        shard: ShardId,
        /// The chunk.
        chunk: Chunk,
    },
    /// Complete the file, make it durable, and give it its final name.
    Finish {
        /// The shard.
        shard: ShardId,
    },
    /// Drop the file.
    Abort {
        /// The shard.
        shard: ShardId,
    },
    /// Read a chunk of a complete file.
    Read {
        /// The file.
        file: Box<SnapshotFile>,
        /// The chunk number, from 0.
        number: u32,
    },
}

/// The inputs of an incremental snapshot.
#[derive(Debug)]
pub struct BuildOn {
    /// The last log index that the new snapshot covers.
    pub index: Index,
    /// The previous snapshot, if present and readable.
    pub former: Option<StoredSnapshot>,
    /// The ranges of slots that have not changed since the previous snapshot.
    pub unchanged: Vec<(Slot, Slot)>,
}

impl BuildOn {
    /// Lets the writer reuse unchanged chunks. Returns the ranges of reused slots. The caller must
    /// not write the keys of those slots.
    pub fn build(self, writer: &mut SnapshotWriter) -> Vec<(Slot, Slot)> {
        let build = |former| writer.build_on(&former, &self.unchanged);
        self.former.map_or_else(Vec::new, build)
    }
}
