//! A received snapshot equals one file (P11): its chunks are all the chunks of one file that some
//! node has read, in order. Two snapshots of one index may have different parts, so a mix of both
//! would duplicate or lose keys.

use std::collections::BTreeMap;

use flotilla_node::{ReadChunk, SnapshotChunk};
use flotilla_raft::Index;
use flotilla_shard::ShardId;

use crate::trace::{digest_of, mixed};

/// The chunks that were read of one file.
#[derive(Debug, Default)]
struct File {
    /// The number of the file's chunks.
    chunks: u32,
    /// The hash of each chunk that was read.
    read: BTreeMap<u32, u64>,
}

/// The chunks of all snapshots that were read and received.
#[derive(Debug, Default)]
pub(crate) struct Transfers {
    /// Files by shard and index, and then by their unique digests.
    files: BTreeMap<(ShardId, Index), BTreeMap<u64, File>>,
    /// By node and shard: the chunks stored since the node began its current file.
    stored: BTreeMap<(usize, ShardId), Vec<u64>>,
}

/// A hash of a chunk.
fn word_of(chunk: &SnapshotChunk) -> u64 {
    let slots =
        chunk.slots.map_or(u64::MAX, |(first, last)| u64::from(first.0) << 16 | u64::from(last.0));
    mixed(digest_of(&chunk.content) ^ slots)
}

impl Transfers {
    /// Records that a chunk was read, perhaps to be sent.
    pub(crate) fn on_read(&mut self, shard: ShardId, index: Index, number: u32, read: &ReadChunk) {
        let files = self.files.entry((shard, index)).or_default();
        let file = files.entry(read.digest).or_default();
        file.chunks = read.chunks;
        if let Some(chunk) = &read.chunk {
            file.read.insert(number, word_of(chunk));
        }
    }

    /// Records that a node begins a snapshot file, its own or a received one.
    pub(crate) fn on_begin(&mut self, at: usize, shard: ShardId) {
        self.stored.insert((at, shard), Vec::new());
    }

    /// Records that a node stores a chunk.
    pub(crate) fn on_append(&mut self, at: usize, shard: ShardId, chunk: &SnapshotChunk) {
        self.stored.entry((at, shard)).or_default().push(word_of(chunk));
    }

    /// The number of chunks of a node's current file.
    pub(crate) fn stored(&self, at: usize, shard: ShardId) -> usize {
        self.stored.get(&(at, shard)).map_or(0, Vec::len)
    }

    /// Checks a received file that is complete.
    pub(crate) fn check(&self, at: usize, shard: ShardId, index: Index) -> Result<(), String> {
        let stored = self.stored.get(&(at, shard)).map_or(&[][..], Vec::as_slice);
        let is_it = |file: &File| {
            let same = |(number, word): (u32, &u64)| file.read.get(&number) == Some(word);
            file.chunks as usize == stored.len() && (0..).zip(stored).all(same)
        };
        let mut files = self.files.get(&(shard, index)).into_iter().flat_map(BTreeMap::values);
        if files.any(is_it) {
            return Ok(());
        }
        Err(format!(
            "node {} has received a snapshot of shard {shard} at index {index}, {} chunks, that \
             matches no sent file",
            at + 1,
            stored.len()
        ))
    }
}

#[cfg(test)]
mod tests {
    use flotilla_shard::Slot;

    use super::*;

    const SHARD: ShardId = ShardId(1);

    fn chunk(slot: u16, content: &str) -> SnapshotChunk {
        SnapshotChunk { slots: Some((Slot(slot), Slot(slot + 1))), content: content.into() }
    }

    /// Two files of one index that have the same keys in other parts.
    fn read() -> Transfers {
        let mut transfers = Transfers::default();
        for (digest, parts) in
            [(7, [(0, "a"), (2, "bc"), (4, "d")]), (8, [(0, "ab"), (2, "c"), (4, "d")])]
        {
            for (number, (slot, content)) in (0..).zip(parts) {
                let chunk = Some(chunk(slot, content));
                let read = ReadChunk { digest, chunks: 3, chunk };
                transfers.on_read(SHARD, Index(5), number, &read);
            }
        }
        transfers
    }

    fn receives(parts: &[(u16, &str)]) -> Result<(), String> {
        let mut transfers = read();
        transfers.on_append(0, SHARD, &chunk(9, "of one that was given up"));
        transfers.on_begin(0, SHARD);
        for &(slot, content) in parts {
            transfers.on_append(0, SHARD, &chunk(slot, content));
        }
        assert_eq!(transfers.stored(0, SHARD), parts.len());
        transfers.check(0, SHARD, Index(5))
    }

    #[test]
    fn either_file_is_one_and_nothing_else_is() {
        assert_eq!(receives(&[(0, "a"), (2, "bc"), (4, "d")]), Ok(()));
        assert_eq!(receives(&[(0, "ab"), (2, "c"), (4, "d")]), Ok(()));
        let wrong: [&[(u16, &str)]; 5] = [
            &[(0, "ab"), (2, "bc"), (4, "d")],
            &[(0, "a"), (2, "c"), (4, "d")],
            &[(0, "a"), (2, "bc")],
            &[(2, "bc"), (0, "a"), (4, "d")],
            &[(0, "a"), (2, "bc"), (4, "d"), (4, "d")],
        ];
        for parts in wrong {
            assert!(receives(parts).is_err(), "{parts:?}");
        }
    }
}
