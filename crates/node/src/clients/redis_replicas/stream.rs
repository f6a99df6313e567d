//! One reader's stream: a function of its position, the ticks and the backlogs (P38).
//!
//! A step takes the next tick from shard 0, admits each shard's units up to the tick's end, and
//! drains the [merge](super::merge). So any node that starts from the same position sends the same
//! bytes. Flotilla's readers get the tick after its units, with the entries that are passed whole.

use std::collections::{BTreeMap, VecDeque};

use flotilla_kv::Server;
use flotilla_kv::changes::{
    self, ArchiveState, FOREIGN_TICK, Indexes, KNOWN_TICK, Position, Reader, Report, Tick,
};
use flotilla_kv::feed::{Cursor, Page, Tag, push_item};
use flotilla_raft::Time;
use flotilla_resp::encode_command;
use flotilla_shard::sharding::to_json;
use flotilla_shard::{Gate, META, ShardId};

use super::TransferIo;
use super::handshake::Ack;
use super::merge::Merge;
use super::output::Output;
use super::pager::Pager;
use crate::requests::{FeedRequest, RequestKind};
use crate::shards::replica::Replica;

/// A Redis replica gets a `PING` with the first tick of each such period.
const PING_EVERY_MS: u64 = 10_000;
/// The least and the most time between two writes of the position, microseconds.
const STORE_PAUSE_MIN_MICROS: u64 = 150_000;
const STORE_PAUSE_MAX_MICROS: u64 = 5_000_000;
/// The most positions that wait for the reader's acknowledgement.
const POSITIONS_MAX: usize = 1_024;

/// The state of a stream.
#[derive(Debug)]
pub(super) struct Stream {
    name: String,
    mark: String,
    server: Option<Server>,
    merge: Merge,
    pagers: BTreeMap<ShardId, Pager>,
    /// The tick whose units are being read.
    next: Option<Tick>,
    /// The last tick, and the bytes up to it.
    tick: u64,
    offset: u64,
    /// The reader has all up to this point of its progress: an offset, or else a tick.
    resume_after: u64,
    /// Whether the reader has yet to learn if `resume_after` is a tick of this cluster.
    owes_proof: bool,
    pub(super) shows_settings: bool,
    unacknowledged: VecDeque<Position>,
    /// The positions that an archiver has spooled and not stored, and its last report.
    spooled: VecDeque<Position>,
    archive: Option<ArchiveState>,
    /// The acknowledged position with the stored tick, and whether shard 0 lacks them.
    acknowledged: (Position, u64),
    is_dirty: bool,
    stored_at: Time,
}

/// A tick's id does not exceed that of the previous tick, so the tick belongs to another backlog.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct BacklogReplaced;

impl Stream {
    /// Continues at a reader's position, and sends only what follows `after`.
    pub(super) fn new(name: &str, reader: Reader, server: Option<Server>, after: u64) -> Self {
        let Reader { mark, epoch, position, stored, spooled, .. } = reader;
        // The shards may have dropped the effects before an archiver's spooled position.
        let spooled = spooled.filter(|spooled| spooled.tick <= after);
        let start = spooled.as_ref().unwrap_or(&position);
        let places = start.places.iter().map(|(shard, it)| (ShardId(*shard), it.clone()));
        let pager = |it: changes::Place| Pager::new(Cursor::in_entry(it.index, it.offset));
        Self {
            name: name.to_owned(),
            merge: Merge::new((mark.clone(), epoch), places.clone()),
            pagers: places.map(|(shard, place)| (shard, pager(place))).collect(),
            mark,
            server,
            next: None,
            tick: start.tick,
            offset: start.offset,
            resume_after: after,
            owes_proof: server.is_none(),
            shows_settings: false,
            unacknowledged: VecDeque::new(),
            spooled: spooled.into_iter().collect(),
            archive: None,
            acknowledged: (position, stored),
            is_dirty: true,
            stored_at: Time(0),
        }
    }

    pub(super) fn on_page(&mut self, shard: ShardId, page: Option<Page<'_>>, page_bytes: u64) {
        if let Some(pager) = self.pagers.get_mut(&shard) {
            // The tick says how far a data shard has effects.
            pager.on_reply(page, if shard == META { page_bytes } else { 0 });
            page.inspect(|page| self.merge.push(shard, page.bytes));
        }
    }

    pub(super) fn on_ack(&mut self, ack: Ack) {
        let Ack { progress, stored, last_change, spooled, archive } = ack;
        let received = progress.max(spooled.unwrap_or(0));
        let is_received = |it: &mut Position| progress_of(self.server, it) <= received;
        while let Some(position) = self.unacknowledged.pop_front_if(is_received) {
            self.spooled.truncate(POSITIONS_MAX - 1);
            self.spooled.push_back(position);
            self.is_dirty = true;
        }
        self.is_dirty |= self.archive != archive;
        self.archive = archive;
        // Shards drop the effects before the acknowledged position, so only the reader moves it.
        let is_passed = |it: &mut Position| progress_of(self.server, it) <= progress;
        while let Some(position) = self.spooled.pop_front_if(is_passed) {
            let last_change = last_change.clone().or(self.acknowledged.0.last_change.take());
            (self.acknowledged.0, self.is_dirty) = (Position { last_change, ..position }, true);
        }
        let stored = stored.unwrap_or(self.acknowledged.0.tick);
        self.is_dirty |= std::mem::replace(&mut self.acknowledged.1, stored) != stored;
    }

    /// Takes the next step, if its units have arrived. Also returns whether no shard is stuck.
    pub(super) fn step(&mut self) -> Result<Option<(Output, bool)>, BacklogReplaced> {
        if self.next.is_none() {
            self.next = self.merge.admit(META, u64::MAX);
        }
        let has_read = |(shard, end): (&u32, &u64)| {
            self.pagers.get(&ShardId(*shard)).is_some_and(|it| it.cursor.is_past_entry(*end))
        };
        // A step with a part of its effects would differ from the same step at another node.
        let Some(tick) = self.next.take_if(|tick| tick.ends.iter().all(has_read)) else {
            return Ok(None);
        };
        // Ids rise only within one backlog of shard 0. A congested stream can outlive its dropped
        // reader and that backlog, and the next backlog takes its first id from the clock.
        if tick.id <= self.tick {
            return Err(BacklogReplaced);
        }
        for (shard, end) in &tick.ends {
            self.merge.admit(ShardId(*shard), *end);
        }
        let mut out = Output::new(self.server);
        out.shows_settings = self.shows_settings;
        let has_advanced = self.merge.drain(&mut out);
        let places = self.merge.places(&tick.ends);
        if self.server.is_none() {
            let passed: Indexes = places.iter().map(|(shard, it)| (*shard, it.index)).collect();
            push_item(Tag::Tick, 0, &[&to_json(&tick), &to_json(&passed)], &mut out.bytes);
        } else if tick.id / PING_EVERY_MS > self.tick / PING_EVERY_MS {
            encode_command(&[b"PING"], &mut out.bytes);
        }
        let len = out.bytes.len() as u64;
        let known = match self.server {
            Some(_) => self.resume_after.saturating_sub(self.offset).min(len),
            None => len * u64::from(tick.id <= self.resume_after),
        };
        // A reader that continues would apply these effects twice.
        out.bytes.drain(..known as usize);
        (self.tick, self.offset) = (tick.id, self.offset + len);
        self.unacknowledged.truncate(POSITIONS_MAX - 1);
        let position = Position { tick: tick.id, offset: self.offset, last_change: None, places };
        self.unacknowledged.push_back(position);
        out.bytes.splice(..0, self.take_proof());
        Ok(Some((out, has_advanced)))
    }

    /// Once the stream has come to the reader's last tick: the item that says whether it exists.
    pub(super) fn take_proof(&mut self) -> Vec<u8> {
        let mut item = Vec::new();
        if self.owes_proof && self.tick >= self.resume_after {
            self.owes_proof = false;
            let word = if self.tick == self.resume_after { KNOWN_TICK } else { FOREIGN_TICK };
            push_item(Tag::Mark, 0, &[word], &mut item);
        }
        item
    }

    /// Sends the reads that the next step needs, and returns the time of the next one.
    pub(super) fn request_pages(&mut self, io: &mut TransferIo<'_>, page_bytes: u64) -> Time {
        let meta = Indexes::from([(META.0, u64::MAX)]);
        let mut due_at = Time::NEVER;
        for (shard, end) in self.next.as_ref().map_or(&meta, |tick| &tick.ends) {
            let shard = ShardId(*shard);
            let pager = self.pagers.entry(shard).or_insert(Pager::new(Cursor::default()));
            if pager.cursor.is_past_entry(*end) {
                continue;
            }
            // Effects never change, so a replica on this node saves the way to the leader.
            let local = io.shards.replicas.get(shard).filter(|_| !pager.is_reading());
            let next = local.and_then(Replica::machine).and_then(|machine| {
                let take = &mut |bytes: &[u8]| self.merge.push(shard, bytes);
                machine.read_backlog((pager.cursor, *end), page_bytes as usize, take)
            });
            if let Some(next) = next {
                (pager.cursor, due_at) = (next, io.now());
            } else {
                due_at = due_at.min(pager.read(io, shard, |at| changes::page(at, page_bytes)));
            }
        }
        due_at
    }

    /// Writes the acknowledged position to shard 0, if that is due.
    pub(super) fn store(&mut self, io: &mut TransferIo<'_>) {
        let pause = if self.is_dirty { STORE_PAUSE_MIN_MICROS } else { STORE_PAUSE_MAX_MICROS };
        if self.stored_at == Time(0) || self.stored_at + pause <= io.now() {
            (self.stored_at, self.is_dirty) = (io.now(), false);
            let (position, stored) = &self.acknowledged;
            let report = Report { spooled: self.spooled.back().cloned(), archive: self.archive };
            let is_reported = self.server.is_none() && io.cx.has(Gate::CheckedArchives);
            let report = is_reported.then_some(&report);
            let ack = changes::acknowledge([&self.name, &self.mark], position, *stored, report);
            io.ask(META, RequestKind::Write, ack, FeedRequest::Position);
        }
    }

    /// The write that gives the reader up, unless another node has taken it further.
    pub(super) fn loss(&self) -> flotilla_kv::ArgsBuf {
        changes::lose([&self.name, &self.mark], self.tick)
    }

    /// The bytes up to the last tick.
    pub(super) fn offset(&self) -> u64 {
        self.offset.max(self.resume_after)
    }

    /// The size of the effects that wait in this node.
    pub(super) fn bytes(&self) -> usize {
        self.merge.bytes()
    }
}

/// The number by which a reader acknowledges a position, and continues after it.
pub(super) fn progress_of(server: Option<Server>, position: &Position) -> u64 {
    if server.is_some() { position.offset } else { position.tick }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_tick_of_a_later_backlog_with_a_lower_id_ends_the_stream() {
        for id in [100, 900] {
            let mut stream = Stream::new("reader", Reader::default(), None, 0);
            stream.next = Some(Tick { id: 900, ..Tick::default() });
            assert!(matches!(stream.step(), Ok(Some(_))));
            stream.next = Some(Tick { id, ..Tick::default() });
            assert_eq!(stream.step().err(), Some(BacklogReplaced));
            assert_eq!(stream.unacknowledged.len(), 1, "the tick yields no position");
        }
    }

    #[test]
    fn waiting_positions_have_a_limit_and_include_the_newest() {
        let mut stream = Stream::new("reader", Reader::default(), None, 0);
        let last = POSITIONS_MAX as u64 + 9;
        for id in 1..=2 * last {
            stream.next = Some(Tick { id, ..Tick::default() });
            stream.step().expect("the ids rise").expect("the tick waits for no shard");
            stream.on_ack(Ack { spooled: Some(last), ..Ack::default() });
        }
        for (waiting, newest) in [(stream.spooled, last), (stream.unacknowledged, 2 * last)] {
            assert_eq!(waiting.len(), POSITIONS_MAX);
            assert_eq!(waiting.back().map(|position| position.tick), Some(newest));
        }
    }
}
