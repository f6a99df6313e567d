//! Damage found at run time, by a scrub or by a read of entries. The log identifies the damage,
//! reports it once ([`Log::take_damage`]), and isolates it.
//!
//! The live entries of a damaged frame become holes, until the node fetches their payloads from
//! another replica. The log begins a new segment, whose checkpoint repeats all terms and votes, and
//! then records the holes again. From then on nothing depends on the damaged frame, even if more of
//! that frame decays.

use std::collections::BTreeMap;
use std::fmt;

use flotilla_raft::{EntryKind, Index};
use flotilla_shard::ShardId;

use super::Log;
use crate::error::DamagedFrame;
use crate::live::FrameLocation;
use crate::load::BadFrame;
use crate::snapshot::{SnapshotError, SnapshotFile};

/// Data on disk that has become unreadable.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Damage {
    /// A frame of the log.
    Frame {
        /// A description of the frame, for the operator.
        frame: DamagedFrame,
        /// The entries whose payloads are lost on this disk.
        entries: BTreeMap<ShardId, Vec<Index>>,
    },
    /// A snapshot. The node has the same state in memory, and writes a replacement.
    Snapshot {
        /// The damaged file.
        file: SnapshotFile,
        /// The error from reading the file.
        error: SnapshotError,
    },
}

impl fmt::Display for Damage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Frame { frame, entries } => {
                let lost: usize = entries.values().map(Vec::len).sum();
                write!(f, "{frame}; {lost} entries that are still needed were in it")
            }
            Self::Snapshot { file, error } => {
                write!(f, "the snapshot of shard {} can't be read any more: {error}", file.shard.0)
            }
        }
    }
}

impl Log {
    /// Handles an unreadable frame: turns its live entries into holes and queues a report.
    pub(super) fn make_holes(&mut self, segment: u64, file: &str, bad: &BadFrame) {
        let place = FrameLocation { segment, offset: bad.offset };
        // A segment that was freed during the read may have been overwritten, which is no damage.
        if !self.segments.chain.iter().any(|known| known.number == segment) {
            return;
        }
        let is_new = self.bad_frames.insert(place);
        if !is_new {
            return;
        }
        let mut entries = BTreeMap::new();
        for (&shard, log) in &mut self.shards {
            // An entry of unknown kind may be a configuration change, so assume that kind.
            // Otherwise the replica could lead by an outdated configuration.
            let kind =
                |index| bad.kinds.get(&(shard, index)).copied().unwrap_or(EntryKind::Configuration);
            let holes = log.make_holes(place, kind);
            if let (Some(&first), Some(&last)) = (holes.first(), holes.last()) {
                self.relocation.record_holes(shard, first, last);
                entries.insert(shard, holes);
            }
        }
        // Even a frame without live entries may hold the only record of a vote.
        self.wants_segment = true;
        let frame = DamagedFrame {
            file: file.to_string(),
            offset: bad.offset,
            sequence: bad.sequence,
            shards: Some(entries.keys().copied().collect()),
            detail: bad.detail.clone(),
        };
        self.damage.push(Damage::Frame { frame, entries });
    }
}
