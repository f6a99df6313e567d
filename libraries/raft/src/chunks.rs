//! Chunked transfer of snapshot files from one host to another [Raft §7].
//!
//! The core names the replica that needs a snapshot
//! ([`Effect::SendSnapshot`](crate::Effect::SendSnapshot)) and expects a report once the snapshot
//! is durable there. The file may be larger than memory. The network may lose, duplicate and
//! reorder messages, and either host may crash midway. This module implements the transfer. Like
//! the core, it uses no files, clock or sockets.
//!
//! | message | direction | meaning |
//! |---|---|---|
//! | [`Offer`](ChunkMessage::Offer) | to the receiver | describes the file; repeated until answered |
//! | [`Chunk`](ChunkMessage::Chunk) | to the receiver | one piece of the file, with its CRC |
//! | [`Have`](ChunkMessage::Have) | to the sender | lists the stored chunks, so the sender can continue from there |
//! | [`Durable`](ChunkMessage::Durable) | to the sender | the whole file is on disk |
//! | [`Refused`](ChunkMessage::Refused) | to the sender | the file is rejected, at least for now |
//!
//! # How to use it
//!
//! - While writing a snapshot file, feed its bytes to a [`Cutter`]. Keep the resulting [`Outline`].
//! - For each `SendSnapshot`, create a [`Sender`]. After each input to the sender, and at
//!   [`Sender::deadline`], call [`Sender::poll`] until it returns no task. Once there is a
//!   [`Sender::outcome`], report [`Input::SnapshotSent`](crate::Input::SnapshotSent).
//! - Keep one [`Receiver`] per replica. The receiver handles the messages of all senders and tells
//!   the host which bytes to store where. On [`ReceiverTask::Received`], report
//!   [`Input::SnapshotReceived`](crate::Input::SnapshotReceived).
//!
//! ```
//! use flotilla_raft::chunks::*;
//! use flotilla_raft::*;
//!
//! let file = b"the state after applying entry 7".to_vec();
//! let configuration = Configuration::of_voters([ReplicaId(1), ReplicaId(2)]);
//! let meta = SnapshotMeta { index: Index(7), term: Term(3), configuration };
//! let mut cutter = Cutter::new(10);
//! cutter.take(&file);
//! let outline = cutter.finish(meta);
//!
//! let now = Time(0);
//! let mut sender = Sender::new(SenderConfig::default(), outline, Term(3), now);
//! let mut receiver = Receiver::new(ReceiverConfig::default(), Session(1));
//! let mut arrived = vec![0; file.len()];
//! while sender.outcome().is_none() {
//!     let message = match sender.poll(now).expect("nothing gets lost here") {
//!         SenderTask::Send(message) => Some(message),
//!         SenderTask::Read { number, range } => {
//!             let bytes = file[range.start as usize..range.end as usize].to_vec();
//!             sender.on_read(number, Payload::new(bytes), now)
//!         }
//!     };
//!     let mut tasks = Vec::new();
//!     for message in message {
//!         receiver.on_message(ReplicaId(1), message, Index(0), now, &mut tasks);
//!     }
//!     while !tasks.is_empty() {
//!         match tasks.remove(0) {
//!             ReceiverTask::Send { message, .. } => sender.on_message(&message, now),
//!             ReceiverTask::Begin(_) => {}
//!             ReceiverTask::Store { name, number, offset, bytes } => {
//!                 arrived[offset as usize..][..bytes.len()].copy_from_slice(bytes.bytes());
//!                 receiver.on_stored(name, number, &mut tasks);
//!             }
//!             ReceiverTask::Finish(name) => receiver.on_finished(name, &mut tasks),
//!             ReceiverTask::Received { meta, .. } => assert_eq!(meta.index, Index(7)),
//!         }
//!     }
//! }
//! assert_eq!(sender.outcome(), Some(Outcome::Delivered(Index(7))));
//! assert_eq!(arrived, file);
//! ```
//!
//! # Tolerated failures
//!
//! - Chunks may arrive in any order and any number of times. Each is stored once, at its offset.
//! - A lost message is resent. If a link breaks or the sender crashes, the next host to offer the
//!   *same* file sends only the missing chunks.
//! - After a crash, the receiver may continue from its recorded chunks ([`Receiver::resume`]) or
//!   start over. Either way the receiver uses a higher [`Session`], which tells the sender that
//!   earlier replies no longer hold.
//! - A chunk's CRC detects corruption in transit or on the sender's disk. The chunk is then resent,
//!   or the sender ends with [`Outcome::Damaged`]. The digest of the whole file detects chunks of
//!   another file, and ends that attempt.
//! - Several files may be offered at once. A newer file from the leader, or a later leader's file,
//!   replaces the transfer in progress. Any file may replace an idle transfer. So a repair snapshot
//!   ([`Term::is_of_repair`]) waits its turn, and yields to any leader's snapshot.
//!
//! # Invariants
//!
//! - A file counts as received only after every chunk is stored, the digest over all chunks
//!   matches, and the host has made the file durable.
//! - This module keeps no chunk data. A sender has at most [`SenderConfig::window`] chunks in
//!   flight, and a receiver has at most [`ReceiverConfig::max_open`] being stored. Beyond these,
//!   memory use is a few bytes per chunk, for at most [`ReceiverConfig::max_chunks`] chunks.

mod crc;
mod outline;
mod receiver;
mod sender;

use core::ops::Range;

pub use crc::Crc;
pub use outline::{Cutter, Outline};
pub use receiver::{Receiver, ReceiverConfig, ReceiverTask};
pub use sender::{Outcome, Sender, SenderConfig, SenderTask};

use crate::{Index, Payload, SnapshotMeta, Term};

/// The number of chunks after the first missing one that a [`ChunkMessage::Have`] can report.
pub const NAMED_ABOVE: u32 = 64;

/// The position of a chunk in its file, from 0.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ChunkNumber(pub u32);

/// Counts the transfers that a replica's host has begun to receive. The number must never decrease,
/// even across restarts; a boot counter in the upper half achieves that.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Session(pub u64);

/// Identifies a snapshot file. Two files with the same name have the same bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SnapshotName {
    /// The last entry that the snapshot covers.
    pub index: Index,
    /// The term of that entry.
    pub term: Term,
    /// The digest of the file's content and its [`Manifest`].
    pub digest: Crc,
}

/// Describes a snapshot file and its division into chunks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Manifest {
    /// The snapshot's metadata.
    pub meta: SnapshotMeta,
    /// The size of the file.
    pub bytes: u64,
    /// The size of each chunk but the last, bytes; not 0.
    pub chunk_bytes: u32,
    /// CRC of everything above and of the CRCs of all chunks, in order.
    pub digest: Crc,
}

impl Manifest {
    /// The name that identifies this file in messages.
    pub fn name(&self) -> SnapshotName {
        SnapshotName { index: self.meta.index, term: self.meta.term, digest: self.digest }
    }

    /// The number of chunks, saturating at [`u32::MAX`].
    pub fn chunks(&self) -> u32 {
        u32::try_from(self.bytes.div_ceil(u64::from(self.chunk_bytes.max(1)))).unwrap_or(u32::MAX)
    }

    /// The byte range of a chunk in the file; `None` if there is no such chunk.
    pub fn range(&self, number: ChunkNumber) -> Option<Range<u64>> {
        let start = u64::from(number.0) * u64::from(self.chunk_bytes);
        let end = self.bytes.min(start + u64::from(self.chunk_bytes));
        (start < end).then_some(start..end)
    }

    /// Computes the digest of this manifest and these chunk CRCs.
    fn digest_of(&self, crcs: impl Iterator<Item = Crc>) -> Crc {
        let mut running = crc::Running::default();
        for number in [self.meta.index.0, self.meta.term.0, self.bytes] {
            running.take(&number.to_le_bytes());
        }
        running.take(&self.chunk_bytes.to_le_bytes());
        running.take(&self.meta.configuration.encode());
        for crc in crcs {
            running.take(&crc.0.to_le_bytes());
        }
        running.crc()
    }

    /// Whether the manifest is valid and has at most `max_chunks` chunks.
    fn is_sensible(&self, max_chunks: u32) -> bool {
        self.chunk_bytes > 0
            && self.chunks() <= max_chunks
            && self.meta.index > Index(0)
            && self.meta.configuration.is_well_formed()
    }
}

/// A message between two hosts about one snapshot for one replica.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ChunkMessage {
    /// A file that the receiver needs.
    Offer {
        /// The term from [`Effect::SendSnapshot`](crate::Effect::SendSnapshot).
        term: Term,
        /// The description of the file.
        manifest: Manifest,
    },
    /// A piece of the file.
    Chunk {
        /// The file.
        name: SnapshotName,
        /// The chunk's position in the file.
        number: ChunkNumber,
        /// The CRC of `bytes`.
        crc: Crc,
        /// The chunk's data.
        bytes: Payload,
    },
    /// The chunks that the receiver has stored.
    Have {
        /// The file.
        name: SnapshotName,
        /// The receiver's session. Replies from lower sessions no longer hold.
        session: Session,
        /// The first missing chunk, or the number of chunks if none is missing.
        first_missing: ChunkNumber,
        /// Bit n is set if chunk `first_missing + n + 1` is stored, for [`NAMED_ABOVE`] bits.
        above: u64,
    },
    /// The receiver has the whole file on disk, or no longer needs it.
    Durable {
        /// The file.
        name: SnapshotName,
    },
    /// The receiver rejects the file: it is invalid, or another transfer is in progress.
    Refused {
        /// The file.
        name: SnapshotName,
    },
}
