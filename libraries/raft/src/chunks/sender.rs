//! The sender of a snapshot file: offers the file, keeps a window of chunks in flight, and resumes
//! from the receiver's progress.
//!
//! `chunks.rs` describes the protocol and how a host drives it. The receiver reports its stored
//! chunks in each `Have`, with its session (`receiver.rs`). The [`Outline`] has the CRC of each
//! chunk.
//!
//! Invariants: a chunk is sent only if it still has the CRC from when the file was made; chunks
//! acknowledged in the receiver's current session are not resent; chunks acknowledged only in an
//! earlier session are.

use alloc::collections::{BTreeMap, BTreeSet};
use core::ops::Range;

use super::{ChunkMessage, ChunkNumber, Crc, NAMED_ABOVE, Outline, Session};
use crate::{Index, Payload, Term, Time};

/// The window and timeouts of a [`Sender`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SenderConfig {
    /// The maximum number of chunks being read or in flight: 1 to [`NAMED_ABOVE`].
    pub window: u32,
    /// The time after which an unanswered message is resent, µs; not 0.
    pub retry: u64,
    /// The time after which the sender gives up on a silent receiver, µs.
    pub patience: u64,
}

impl Default for SenderConfig {
    /// Suits chunks of about 256 KiB within one data centre.
    fn default() -> Self {
        Self { window: 16, retry: 500_000, patience: 10_000_000 }
    }
}

/// An action that a [`Sender`] asks its host to carry out.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SenderTask {
    /// Send this message.
    Send(ChunkMessage),
    /// Read these bytes of the file, and give them to [`Sender::on_read`].
    Read {
        /// The chunk to read.
        number: ChunkNumber,
        /// The chunk's byte range in the file.
        range: Range<u64>,
    },
}

/// The result of a transfer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The receiver has the snapshot on disk. Report it to the core as
    /// [`delivered`](crate::Input::SnapshotSent).
    Delivered(Index),
    /// The receiver rejects the snapshot for now.
    Refused,
    /// The receiver was silent for too long.
    GaveUp,
    /// The file is damaged: this chunk is unreadable or has changed.
    Damaged(ChunkNumber),
}

/// The state of a chunk that the receiver has not acknowledged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Flight {
    /// The host reads the chunk from the file.
    Reading,
    /// The chunk was last sent at this time.
    Sent(Time),
}

/// The transfer of one snapshot to one replica.
#[derive(Debug)]
pub struct Sender {
    config: SenderConfig,
    term: Term,
    outline: Outline,
    /// The session of the receiver's last reply; `None` before the first reply.
    session: Option<Session>,
    /// The receiver has every chunk before this one.
    first_missing: u32,
    /// The chunks above `first_missing` that the receiver also has.
    above: BTreeSet<u32>,
    in_flight: BTreeMap<u32, Flight>,
    /// The time of the last offer; `None` if an offer is due at once.
    offered_at: Option<Time>,
    /// The time of the last `Have`, or the start of the transfer.
    heard_at: Time,
    outcome: Option<Outcome>,
}

impl Sender {
    /// Starts a transfer. `term` is the term from the core's request. Panics if `config` is
    /// invalid.
    pub fn new(config: SenderConfig, outline: Outline, term: Term, now: Time) -> Self {
        assert!((1..=NAMED_ABOVE).contains(&config.window), "a window is what an answer can name");
        assert!(config.retry > 0, "a retry takes time");
        Self {
            config,
            term,
            outline,
            session: None,
            first_missing: 0,
            above: BTreeSet::new(),
            in_flight: BTreeMap::new(),
            offered_at: None,
            heard_at: now,
            outcome: None,
        }
    }

    /// Returns the next task, if one is due.
    pub fn poll(&mut self, now: Time) -> Option<SenderTask> {
        if self.outcome.is_none() && now >= self.heard_at + self.config.patience {
            self.outcome = Some(Outcome::GaveUp);
        }
        if self.outcome.is_some() {
            return None;
        }
        if now >= self.offer_at() {
            self.offered_at = Some(now);
            let term = self.term;
            let manifest = self.outline.manifest().clone();
            return Some(SenderTask::Send(ChunkMessage::Offer { term, manifest }));
        }
        let number = self.next_chunk(now)?;
        self.in_flight.insert(number.0, Flight::Reading);
        Some(SenderTask::Read { number, range: self.outline.range(number) })
    }

    /// The time of the next offer. Offers are repeated because the offer or its reply may be lost,
    /// or the receiver may have lost its state. Each report of the receiver postpones the next
    /// offer. An offer that is due at once has `Time(0)`.
    fn offer_at(&self) -> Time {
        let Some(offered_at) = self.offered_at else { return Time(0) };
        let quiet_since = match self.session {
            Some(_) => offered_at.max(self.heard_at),
            None => offered_at,
        };
        quiet_since + self.config.retry
    }

    /// The oldest chunk to send again, else the next within the window.
    fn next_chunk(&self, now: Time) -> Option<ChunkNumber> {
        // No chunk leaves before the receiver has said which chunks it has.
        self.session?;
        let late =
            |flight: &Flight| matches!(flight, Flight::Sent(at) if now >= *at + self.config.retry);
        if let Some((&number, _)) = self.in_flight.iter().find(|(_, flight)| late(flight)) {
            return Some(ChunkNumber(number));
        }
        if self.in_flight.len() >= self.config.window as usize {
            return None;
        }
        // A `Have` names only `NAMED_ABOVE` chunks after the first missing one, and so could not
        // acknowledge a chunk from `end` on.
        let end = self.first_missing.saturating_add(NAMED_ABOVE + 1);
        let end = end.min(self.outline.manifest().chunks());
        let open =
            |number: &u32| !self.above.contains(number) && !self.in_flight.contains_key(number);
        (self.first_missing..end).find(open).map(ChunkNumber)
    }

    /// Takes the bytes read for [`SenderTask::Read`] and returns the message to send. Returns
    /// `None` if the chunk is not needed any more, or if the transfer has ended. If the chunk is
    /// unreadable, pass any other bytes, such as an empty payload.
    pub fn on_read(
        &mut self,
        number: ChunkNumber,
        bytes: Payload,
        now: Time,
    ) -> Option<ChunkMessage> {
        // The receiver may already have the chunk from an earlier attempt.
        let flight =
            self.in_flight.get_mut(&number.0).filter(|known| **known == Flight::Reading)?;
        *flight = Flight::Sent(now);
        let crc = Crc::of(bytes.bytes());
        if self.outcome.is_none() && self.outline.crc(number) != Some(crc) {
            self.outcome = Some(Outcome::Damaged(number));
        }
        if self.outcome.is_some() {
            return None;
        }
        let name = self.outline.manifest().name();
        Some(ChunkMessage::Chunk { name, number, crc, bytes })
    }

    /// Handles a reply from the receiver.
    pub fn on_message(&mut self, message: &ChunkMessage, now: Time) {
        let own = self.outline.manifest().name();
        match message {
            ChunkMessage::Have { name, session, first_missing, above } if *name == own => {
                self.on_have(*session, *first_missing, *above, now);
            }
            ChunkMessage::Durable { name } if *name == own => {
                self.outcome.get_or_insert(Outcome::Delivered(own.index));
            }
            ChunkMessage::Refused { name } if *name == own => {
                self.outcome.get_or_insert(Outcome::Refused);
            }
            _ => {}
        }
    }

    /// Merges a report of stored chunks. Reports may be reordered, so within one session they only
    /// add chunks.
    fn on_have(&mut self, session: Session, first_missing: ChunkNumber, above: u64, now: Time) {
        let count = self.outline.manifest().chunks();
        // A report of an earlier session may name chunks that the receiver has lost since.
        if self.session.is_some_and(|known| session < known) || first_missing.0 > count {
            return;
        }
        self.heard_at = self.heard_at.max(now);
        if self.session != Some(session) {
            // The receiver has lost its earlier chunks, and may have missed those in flight.
            self.session = Some(session);
            self.first_missing = 0;
            self.above = BTreeSet::new();
            self.in_flight.retain(|_, flight| *flight == Flight::Reading);
        }
        self.first_missing = self.first_missing.max(first_missing.0);
        // Bit `n` of `above` stands for chunk `first_missing + n + 1` of this report.
        let named = (0..NAMED_ABOVE).filter(|bit| above >> bit & 1 == 1);
        let named = named.filter_map(|bit| first_missing.0.checked_add(1 + bit));
        self.above.extend(named.filter(|number| *number < count));
        self.above = self.above.split_off(&self.first_missing);
        while self.above.remove(&self.first_missing) {
            self.first_missing += 1;
        }
        let first_missing = self.first_missing;
        let above = &self.above;
        self.in_flight.retain(|number, _| *number >= first_missing && !above.contains(number));
    }

    /// Handles a reconnect. Chunks in flight are lost, and the receiver may have lost its state.
    pub fn on_link_restored(&mut self) {
        self.offered_at = None;
        self.in_flight.retain(|_, flight| *flight == Flight::Reading);
    }

    /// The time at which to call [`Sender::poll`] even if no input has arrived.
    pub fn deadline(&self) -> Time {
        if self.outcome.is_some() {
            return Time::NEVER;
        }
        let sent = self.in_flight.values().filter_map(|flight| match flight {
            Flight::Sent(at) => Some(*at + self.config.retry),
            Flight::Reading => None,
        });
        let next = sent.min().unwrap_or(Time::NEVER).min(self.offer_at());
        next.min(self.heard_at + self.config.patience)
    }

    /// The result of the transfer, if it has ended.
    pub fn outcome(&self) -> Option<Outcome> {
        self.outcome
    }

    /// The outline of the file.
    pub fn outline(&self) -> &Outline {
        &self.outline
    }

    /// The number of chunks that the receiver has reported as stored.
    pub fn acknowledged(&self) -> u32 {
        self.first_missing + self.above.len() as u32
    }

    /// The number of chunks being read or in flight.
    pub fn in_flight(&self) -> usize {
        self.in_flight.len()
    }

    /// Panics unless the invariants of this module hold.
    pub fn check_invariants(&self) {
        let count = self.outline.manifest().chunks();
        assert!(self.in_flight.len() <= self.config.window as usize, "the window has a limit");
        assert!(self.first_missing <= count, "the first missing chunk is within the file");
        let above = self.above.iter().all(|n| *n > self.first_missing && *n < count);
        assert!(above, "`above` has only chunks after the first missing one");
        let open = self.in_flight.keys();
        let mut missing = open.map(|n| *n >= self.first_missing && !self.above.contains(n));
        assert!(missing.all(|missing| missing), "no acknowledged chunk is in flight");
    }
}
