//! A reader's side of the stream of changes (P38): its requests, and the bytes that it gets.
//!
//! The socket is in `product/tools/src/archive/link.rs`, and the node's side in
//! `product/node-clients/src/redis_replicas/handshake.rs`.
//!
//! | sender | message | here |
//! |---|---|---|
//! | reader | `PSYNC`, with the point at which to begin | [`Start`] |
//! | node | `+CONTINUE chain tick`, or an error | [`continuation`], [`Gone`] |
//! | node | ticks with their changes, and heartbeats | [`Incoming`] |
//! | reader | `REPLCONF ACK`, from time to time | [`Ack`] |
//!
//! [`Incoming`] returns only whole ticks, and only with rising ids, whatever a node sends.

use std::fmt;

use flotilla_kv::changes::{ArchiveState, FOREIGN_TICK, KNOWN_TICK};
use flotilla_kv::feed::{Tag, first_unit};

use crate::tick::{ChangeId, TickChanges};

/// The point at which a stream begins.
#[derive(Clone, Copy, Debug)]
pub enum Start {
    /// Now. A reader of the same name is replaced.
    New,
    /// The position that the cluster has stored.
    Stored,
    /// After a tick of a chain.
    After {
        /// The id at which the stream began.
        chain: u64,
        /// The last tick that the reader has.
        tick: u64,
    },
    /// At the tick of the last change that the reader has passed on to its consumer. The cluster
    /// may begin later if the reader has acknowledged later ticks with that same change as its
    /// last.
    Change(ChangeId),
}

/// The cluster can't continue the stream at this point.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Gone {
    /// The reader was dropped, or has never begun.
    #[error("the cluster knows no such reader")]
    Unknown,
    /// The reader has fallen behind the backlogs, or was replaced.
    #[error("the cluster no longer has the changes that follow")]
    Lost,
}

/// A reader's progress. Its text is the command that tells the cluster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Ack {
    /// The last tick that the cluster may forget; 0 acknowledges nothing.
    pub safe: u64,
    /// The last change that the reader had passed on by the tick `safe`.
    pub change: Option<ChangeId>,
    /// The last tick that has reached its destination.
    pub stored: u64,
    /// The last tick in an archiver's spool.
    pub spooled: Option<u64>,
    /// The state of an archiver's archive.
    pub archive: Option<ArchiveState>,
}

/// The bytes of a stream that have arrived.
#[derive(Debug, Default)]
pub struct Incoming {
    buffer: Vec<u8>,
    /// The offset in `buffer` at which the next tick begins.
    start: usize,
    /// The end of that tick's whole units (`tick.rs`) so far. The next search for the tick's end
    /// resumes here.
    scanned: usize,
    /// The id of the last tick that was taken, or at first that of the start.
    last_id: u64,
    is_start_known: Option<bool>,
}

/// A tick can't be decoded, or is out of order.
#[derive(Debug, thiserror::Error)]
#[error("the node has sent a malformed tick")]
pub struct MalformedTick;

impl Start {
    /// The command that opens the stream.
    pub fn request(self) -> String {
        match self {
            Self::New => "PSYNC ? -1".to_owned(),
            Self::Stored => "PSYNC * -1".to_owned(),
            // As in Redis, the reader names the first thing that it lacks.
            Self::After { chain, tick } => format!("PSYNC {chain} {}", tick + 1),
            Self::Change(id) => format!("PSYNC * {} {id}", id.tick),
        }
    }
}

/// Parses `CONTINUE chain tick`, by which a node accepts a `PSYNC`. Returns the chain, and the tick
/// after which the stream begins.
pub fn continuation(text: &str) -> Option<(u64, u64)> {
    let (chain, after) = text.strip_prefix("CONTINUE ")?.split_once(' ')?;
    chain.parse().ok().zip(after.parse().ok())
}

impl Gone {
    /// Recognizes a node's error by its code; `None` for any other error.
    pub fn of(error: &str) -> Option<Self> {
        match error.split(' ').next()? {
            "NOREADER" => Some(Self::Unknown),
            "LOST" => Some(Self::Lost),
            _ => None,
        }
    }
}

impl fmt::Display for Ack {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "REPLCONF ACK {} STORED {}", self.safe, self.stored)?;
        if let Some(tick) = self.spooled {
            write!(f, " SPOOLED {tick}")?;
        }
        if let Some(ArchiveState { place, interval_ms, restorable_ms }) = self.archive {
            write!(f, " PLACE {place} INTERVAL {interval_ms} RESTORABLE {restorable_ms}")?;
        }
        self.change.map_or(Ok(()), |id| write!(f, " CHANGE {id}"))
    }
}

impl Incoming {
    /// Expects the ticks after this one.
    pub fn after(tick: u64) -> Self {
        Self { last_id: tick, ..Self::default() }
    }

    /// Whether the cluster has made the tick after which this stream begins; `None` until the node
    /// has said so. `Some(false)` reveals a clone of the reader's cluster, which has other ticks. A
    /// node of version 0.3.0 says nothing, and its first tick counts as a yes.
    pub fn is_start_known(&self) -> Option<bool> {
        self.is_start_known
    }

    /// Drops the ticks that were taken, and returns the buffer to which the next bytes must be
    /// appended.
    pub fn buffer(&mut self) -> &mut Vec<u8> {
        self.scanned -= self.start;
        self.buffer.drain(..std::mem::take(&mut self.start));
        &mut self.buffer
    }

    /// Takes the next whole tick; `None` if more bytes are needed. After an error, the caller must
    /// close the stream.
    pub fn next_tick(&mut self) -> Result<Option<TickChanges<'_>>, MalformedTick> {
        while let Some((len, tag, words)) = first_unit(&self.buffer[self.scanned..]) {
            self.scanned += len;
            match tag {
                // The node's verdict on the start, or a heartbeat. Both stand between two ticks.
                Tag::Mark => {
                    self.start = self.scanned;
                    if let Some(word @ (KNOWN_TICK | FOREIGN_TICK)) = words.name() {
                        self.is_start_known = Some(word == KNOWN_TICK);
                    }
                }
                Tag::Tick => {
                    let start = std::mem::replace(&mut self.start, self.scanned);
                    let tick = TickChanges::take(&mut &self.buffer[start..self.scanned]);
                    // A repeated tick would be replayed twice.
                    let tick =
                        tick.filter(|tick| tick.head.id > self.last_id).ok_or(MalformedTick)?;
                    self.last_id = tick.head.id;
                    self.is_start_known.get_or_insert(true);
                    return Ok(Some(tick));
                }
                // The unit belongs to the tick that is still arriving.
                _ => {}
            }
        }
        Ok(None)
    }
}
