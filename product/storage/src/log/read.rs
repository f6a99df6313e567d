//! Reads of entries whose payloads are only on disk: for a follower that lags, or for a replica
//! that applies its log after a start.
//!
//! [`Log::read_entries`] lists the frames to read, a helper thread reads them (`load.rs`), and
//! [`Log::finish_read`] judges the result. The log goes on meanwhile, and does not protect the
//! segment. The log may relocate the entries, and reuse their old segment. So a failed read is no
//! proof of damage.

use flotilla_raft::{Entry, Index};
use flotilla_shard::ShardId;

use super::Log;
use crate::load::{EntryLoad, RelocationLoad, RelocationPiece};
use crate::maintenance::Chore;
use crate::scan::segment_id;

/// A frame counts as damaged after this many failed reads of its entries, since an error may pass.
const FAILED_READS_MAX: u32 = 4;

impl Log {
    /// Returns the chore that reads about `bytes` of a shard's durable entries, from `from` on and
    /// within one segment. The caller must know that the entry at `from` is durable, or its frame
    /// would count as damaged. Its result goes to [`Log::finish_read`].
    pub fn read_entries(&self, shard: ShardId, from: Index, bytes: u64) -> Chore {
        // `None` means that the log has no entry at `from`. The chore then reads nothing.
        let read = || {
            let mut extents = self.shards.get(&shard)?.extents_from(from).peekable();
            // The first extent begins above `from` if a snapshot has replaced that entry.
            let number = extents.peek().filter(|extent| extent.first <= from)?.place.segment;
            let segment = self.segments.chain.iter().find(|segment| segment.number == number)?;
            let mut wanted = Vec::new();
            let mut taken = 0;
            // The entries must be contiguous, so the read ends before a damaged payload.
            while let Some(extent) =
                extents.next_if(|it| taken < bytes && it.whole && it.place.segment == number)
            {
                let place = extent.place;
                let first = extent.first.max(from);
                let last = extent.last;
                wanted.push(RelocationPiece { shard, place, first, last, entries: Vec::new() });
                taken += extent.bytes;
            }
            let id = segment_id(segment.nonce, number, segment.bytes);
            Some(RelocationLoad { file: segment.file.to_string(), id, wanted, damaged: Vec::new() })
        };
        let durable_through = self.durable_through();
        let read = read();
        let first_offset = read.as_ref().and_then(|it| Some(it.wanted.first()?.place.offset));
        Chore::Read(EntryLoad { shard, from, read, first_offset, bytes, durable_through })
    }

    /// Returns the entries of a completed read: those from the first index on that were readable,
    /// perhaps none. Returns `None` if a relocation may have made the read fail;
    /// [`Log::housekeeping`] then repeats the read.
    pub fn finish_read(&mut self, load: EntryLoad) -> Option<Vec<Entry>> {
        // Only the first frame is known to be durable. A later one may just not be written yet.
        if let Some(read) = &load.read
            && let Some(bad) = read.damaged.iter().find(|it| Some(it.offset) == load.first_offset)
        {
            // The new frame may not be written yet, or the old segment may have been reused.
            if self.relocated_through > load.durable_through {
                self.repeated_reads.insert((load.shard, load.from), load.bytes);
                return None;
            }
            let failures = self.failed_reads.entry((read.id.number, bad.offset)).or_default();
            *failures += 1;
            if *failures >= FAILED_READS_MAX {
                self.make_holes(read.id.number, &read.file, bad);
            }
            // Forgetting the freed segments bounds the map.
            let chain = &self.segments.chain;
            self.failed_reads.retain(|(number, _), _| chain.iter().any(|it| it.number == *number));
        }
        Some(load.into_entries())
    }
}
