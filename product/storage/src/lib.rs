//! The write-ahead log that all shards of one lane share, and snapshot files.
//!
//! This crate holds the disk format, the append path and recovery, but does no file IO itself.
//! [`Log::append`] encodes the writes of one event-loop turn as one frame, and returns its bytes,
//! file and offset. The driver writes the frame and then calls [`Log::written`]. The cold paths
//! (recovery, housekeeping, snapshots) use the [`Disk`] trait. The server implements the trait over
//! files. The simulator uses [`MemoryDisk`], in which a crash tears unsynced writes.
//!
//! # Terms
//!
//! - A frame is one write to the log, numbered by its *sequence*. Its *frame table*, or table here,
//!   holds the metadata, and its *body* holds the payloads of the entries.
//! - A checkpoint is the first frame of a segment. A checkpoint repeats the metadata of every
//!   shard.
//! - A frame attests an earlier frame by recording that the earlier frame was durable. A *seal* is
//!   an empty frame that attests the last frame of an idle log.
//! - The *floor* is the log's low-water mark: no segment with a lower number is needed.
//! - An entry's *identity* is its index, term and kind. A hole is an entry whose identity is known
//!   but whose payload is lost on this disk.
//! - An entry is *live* until a snapshot or a conflicting entry replaces it.
//! - A shard is *lost* if its replica may have forgotten a term, a vote or an acknowledged entry.
//!
//! # How to drive it
//!
//! ```
//! use flotilla_raft::{HardState, Term, Write, WriteSeq};
//! use flotilla_shard::ShardId;
//! use flotilla_storage::{Disk, Log, MemoryDisk, Options};
//!
//! let mut disk = MemoryDisk::new();
//! let options = Options { segment_bytes: 1 << 20, ..Options::default() };
//! let recovered = Log::recover(&mut disk, options.clone(), 42);
//! let (mut log, lane) = recovered.expect("a blank disk is fine");
//! assert!(lane.fresh);
//!
//! let hard_state = HardState { term: Term(3), voted_for: None };
//! let write = Write { seq: WriteSeq(1), hard_state, snapshot: None, entries: Vec::new() };
//! let frame = log.append(Some(b"who I am"), &[(ShardId(7), write)]);
//! if let Some(bytes) = frame.create {
//!     disk.create(&frame.file, bytes).expect("room");
//! }
//! disk.write(&frame.file, frame.offset, &frame.data).expect("room");
//! disk.sync(&frame.file).expect("durable");
//! log.written(frame.sequence); // only now may anything that depends on it leave the node
//! if let Some(seal) = log.seal() { // after 12 ms without work, and at a clean stop
//!     disk.write(&seal.file, seal.offset, &seal.data).expect("room");
//!     disk.sync(&seal.file).expect("durable");
//!     log.written(seal.sequence);
//! }
//!
//! disk.crash(1);
//! let (_, lane) = Log::recover(&mut disk, options, 43).expect("all is whole");
//! assert_eq!(lane.node_state.as_deref(), Some(&b"who I am"[..]));
//! assert_eq!(lane.shards[&ShardId(7)].hard_state, hard_state);
//! ```
//!
//! # The contract of the driver
//!
//! - The driver writes frames in the order in which the log returns them. If a [`FrameWrite`] has
//!   `create` set, the driver creates the file first. A failed write or sync is fatal: the process
//!   exits without a retry.
//! - The driver calls [`Log::written`] only after a successful sync of the frame. A message that
//!   depends on a frame may leave the node once [`Log::durable_through`] has reached the frame's
//!   sequence.
//! - The driver calls [`Log::housekeeping`] periodically, runs each [`Chore`] on any thread, and
//!   passes the chore to [`Log::chore_done`] (or [`Log::chore_failed`]).
//! - The driver calls [`Log::take_damage`] periodically. When [`Log::needs_frame`] is true, the
//!   driver calls [`Log::append`] even without writes.
//! - The driver calls [`Log::scrub`] at a bounded rate, and runs its chores like the others.
//! - While [`Log::lacks_room`] is true, the node rejects client writes that need more space. While
//!   [`Log::is_exhausted`] is true, the node rejects all client writes. Reads, votes and term
//!   changes continue.
//! - The driver syncs a snapshot file, renames it and syncs the directory before calling
//!   [`Log::snapshot_durable`].
//!
//! # Invariants
//!
//! - `attested_through ≤ durable_through ≤ sequence`.
//! - `floor ≤ segment of every live entry`. A segment is overwritten only after a durable and
//!   attested frame has recorded `floor > segment`.
//! - A block that holds an acknowledged frame is not written again while its segment is live.
//! - `snapshot.index ≤ last.index` for each shard. Every index between the two is in one live
//!   segment.
//! - Recovery returns everything that was reported durable, or reports which parts are damaged or
//!   lost. Recovery never returns a partial frame. Recovery returns nothing that follows a
//!   completely unreadable frame, unless a later checkpoint repeats that state.
//!
//! # Disk corruption
//!
//! | damaged part | result, in recovery or at run time |
//! |---|---|
//! | entry payloads | the identities survive: [`flotilla_raft::Recovered::damaged`], [`Damage::Frame`] |
//! | one copy of a table | nothing is lost: the next frame repeats the table |
//! | both copies, and no later checkpoint | the shard is in [`RecoveredLane::lost`] (P4) |
//! | a snapshot | [`RecoveredLane::lost_snapshots`], [`Damage::Snapshot`] |
//! | everything, or a file belongs to another log | a [`RecoverError`] |
//!
//! [`Log::repair`] restores payloads that the node has fetched from other replicas.

#![forbid(unsafe_code)]

mod buffer;
mod chain;
mod disk;
mod entries;
mod error;
mod error_tracking_disk;
mod format;
mod frame;
mod image;
mod inspect;
mod job;
mod live;
mod load;
mod log;
mod maintenance;
mod outline;
mod recovery;
mod relocation;
mod replay;
mod scan;
mod scrub;
mod segment;
mod snapshot;
mod snapshot_files;
mod table;
mod testing;

pub use buffer::AlignedBuffer;
pub use chain::is_own_file;
pub use disk::{Disk, DiskError, ReadFilter};
pub use error::{DamagedFrame, RecoverError};
pub use format::BLOCK;
pub use inspect::{
    FrameView, HeaderView, SegmentView, describe_table, format_version, inspect_segment,
};
pub use job::{BuildOn, Job};
pub use load::{EntryLoad, RelocationLoad};
pub use log::{Damage, FrameWrite, Log, Options, SEGMENT_BYTES, Space};
pub use maintenance::Chore;
pub use recovery::{Cut, RecoveredLane, Recovery, RecoveryReport, examine};
pub use scrub::Scrub;
pub use snapshot::{
    Base, MAX_CHUNK_BYTES, SnapshotCopy, SnapshotError, SnapshotFile, SnapshotReader,
    SnapshotWriter, StoredSnapshot,
};
pub use testing::{Counters, DyingDisk, FailingDisk, MemoryDisk};
