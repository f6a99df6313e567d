//! A reader's side of the stream of changes: its requests, and the bytes that it gets.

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
    /// At the tick of a change, or later if the reader has passed on no change since.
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
    /// The last tick that the cluster may forget.
    pub safe: u64,
    /// The last change that was passed on by then.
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
    /// The next tick begins at `start`, and its units up to `scanned` are whole.
    buffer: Vec<u8>,
    start: usize,
    scanned: usize,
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
            Self::After { chain, tick } => format!("PSYNC {chain} {}", tick + 1),
            Self::Change(id) => format!("PSYNC * {} {id}", id.tick),
        }
    }
}

/// The chain, and the tick after which the stream begins, if a node has agreed with this text.
pub fn continuation(text: &str) -> Option<(u64, u64)> {
    let (chain, after) = text.strip_prefix("CONTINUE ")?.split_once(' ')?;
    chain.parse().ok().zip(after.parse().ok())
}

impl Gone {
    /// The meaning of a node's error, if it has this one.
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

    /// Whether the cluster has had that tick, once the node has said so. A node of version 0.3.0
    /// says nothing, and its first tick counts as a yes.
    pub fn is_start_known(&self) -> Option<bool> {
        self.is_start_known
    }

    /// Returns the buffer to which the next bytes must be appended.
    pub fn buffer(&mut self) -> &mut Vec<u8> {
        self.scanned -= self.start;
        self.buffer.drain(..std::mem::take(&mut self.start));
        &mut self.buffer
    }

    /// Takes the next whole tick.
    pub fn next_tick(&mut self) -> Result<Option<TickChanges<'_>>, MalformedTick> {
        while let Some((len, tag, words)) = first_unit(&self.buffer[self.scanned..]) {
            self.scanned += len;
            match tag {
                // The answer about the start, or a heartbeat. Both stand between two ticks.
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
                _ => {}
            }
        }
        Ok(None)
    }
}
