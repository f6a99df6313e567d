//! One reader's stream of changes, which any node can continue (P38).
//!
//! The shards' backlogs have no common order, so the meta shard logs ticks. A *step* takes the next
//! tick, reads each backlog up to the tick's entry, and [merges](super::merge) the units.
//!
//! A [`Position`] is the state after a step. A position waits in `unacknowledged` until the reader
//! has received the step, and in `spooled` until the reader will never need the step again. The
//! meta shard then stores the position, and the shards free the effects before it.
//!
//! A reader counts its *progress* in bytes if it is a Redis replica, and otherwise in tick ids. A
//! tick's id is the time of day in milliseconds, or the last id plus one if that is more. The other
//! readers are Flotilla's own, such as the archiver, and have `None` as their `commands`.
//! `transfer.rs` drives the stream, and sends its bytes.
//!
//! # Invariants
//! - The bytes depend only on the first position, the ticks and the backlogs, and never on timing.
//!   So a Redis replica's offset means the same at every node.
//! - The stream passes each tick once, in the order of the ids.
//! - The stored position never exceeds the reader's progress. A stream that resumes there computes
//!   the steps in between again, and does not send them.

use std::collections::{BTreeMap, VecDeque};

use flotilla_kv::changes::{
    self, ArchiveState, FOREIGN_TICK, Indexes, KNOWN_TICK, Position, Reader, Report, Tick,
};
use flotilla_kv::feed::{Cursor, Page, Tag, push_item};
use flotilla_node_requests::{FeedRequest, RequestKind};
use flotilla_node_shards::replica::Replica;
use flotilla_raft::Time;
use flotilla_resp::encode_command;
use flotilla_shard::sharding::to_json;
use flotilla_shard::{META, ShardId};

use super::TransferEnv;
use super::format::CommandSet;
use super::handshake::Ack;
use super::merge::{Merge, ReaderStart};
use super::output::{Output, Step};
use super::pager::Pager;
use super::slots::ReplicaSlots;

/// A Redis replica gets a `PING` with the first tick of each such period.
const PING_EVERY_MS: u64 = 10_000;
/// The least time between two writes of the position, each of which is an entry in the meta shard.
const STORE_PAUSE_MIN_MICROS: u64 = 150_000;
/// An unchanged position is written too, since the meta shard counts a reader as gone after 15 s.
const STORE_PAUSE_MAX_MICROS: u64 = 5_000_000;
/// The most positions that wait for the reader's acknowledgement. Beyond that, a new position
/// replaces the newest one, which only makes the stored position coarser.
const POSITIONS_MAX: usize = 1_024;

/// The state of a stream.
#[derive(Debug)]
pub(super) struct Stream {
    /// The reader's name in the meta shard.
    name: String,
    /// The word of the reader's start point, which tells this reader from others that had the name.
    mark: String,
    /// The commands of a Redis replica; `None` for Flotilla's own readers.
    commands: Option<CommandSet>,
    merge: Merge,
    /// The progress of reading each backlog, that of the meta shard too.
    pagers: BTreeMap<ShardId, Pager>,
    /// The tick whose units are being read.
    next: Option<Tick>,
    /// The id of the last step's tick.
    tick: u64,
    /// The bytes of all steps since the reader began.
    offset: u64,
    /// The reader's progress when it connected. Nothing up to there is sent.
    resume_after: u64,
    /// Whether the reader has yet to learn if `resume_after` is a tick of this cluster.
    owes_proof: bool,
    /// Whether the reader may see the users and settings.
    pub(super) shows_settings: bool,
    /// The slots of a Redis replica that does not get all.
    pub(super) filter: Option<ReplicaSlots>,
    /// The positions after the steps that the reader has not confirmed, oldest first.
    unacknowledged: VecDeque<Position>,
    /// The positions that an archiver has on its local disk, but not yet in its archive.
    spooled: VecDeque<Position>,
    /// An archiver's last report about its archive.
    archive: Option<ArchiveState>,
    /// The lasting failure that an archiver has last reported. The meta shard does not store it.
    pub(super) failure: Option<String>,
    /// The last position that the reader will never need again.
    acknowledged: Position,
    /// The last tick that the reader has delivered to its destination, such as an object store.
    delivered_tick: u64,
    /// Whether the meta shard lacks some of the reader's progress.
    is_dirty: bool,
    /// The time of the last write to the meta shard; zero before the first one.
    stored_at: Time,
}

/// A tick's id does not exceed that of the previous tick, so the tick belongs to another backlog.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct BacklogReplaced;

impl Stream {
    /// Continues at a reader's position, and sends only what follows `after`.
    pub(super) fn new(
        name: &str,
        reader: Reader,
        commands: Option<CommandSet>,
        after: u64,
    ) -> Self {
        let Reader { mark, epoch, position, stored, spooled, .. } = reader;
        // The shards may have dropped the effects before an archiver's spooled position.
        let spooled = spooled.filter(|spooled| spooled.tick <= after);
        let start = spooled.as_ref().unwrap_or(&position);
        let places = start.places.iter().map(|(shard, place)| (ShardId(*shard), place.clone()));
        let pager =
            |place: changes::ShardPosition| Pager::new(Cursor::in_entry(place.index, place.offset));
        Self {
            name: name.to_owned(),
            merge: Merge::new(ReaderStart { mark: mark.clone(), epoch }, places.clone()),
            pagers: places.map(|(shard, place)| (shard, pager(place))).collect(),
            mark,
            commands,
            next: None,
            tick: start.tick,
            offset: start.offset,
            resume_after: after,
            owes_proof: commands.is_none(),
            shows_settings: false,
            filter: None,
            unacknowledged: VecDeque::new(),
            spooled: spooled.into_iter().collect(),
            archive: None,
            failure: None,
            acknowledged: position,
            delivered_tick: stored,
            is_dirty: true,
            stored_at: Time(0),
        }
    }

    /// Takes a shard's reply to a read, which has no page if the read must be repeated.
    pub(super) fn on_page(&mut self, shard: ShardId, page: Option<Page<'_>>, page_bytes: u64) {
        let Some(pager) = self.pagers.get_mut(&shard) else { return };
        // Only the meta shard is polled, with pauses. A tick proves that a data shard has more
        // effects.
        let full_bytes = if shard == META { page_bytes } else { 0 };
        pager.on_reply(page, full_bytes);
        if let Some(page) = page {
            self.merge.push(shard, page.bytes);
        }
    }

    /// Advances the positions by the reader's `REPLCONF ACK`. A reader without a spool acknowledges
    /// only `progress`, so its positions pass through both queues in one call.
    pub(super) fn on_ack(&mut self, ack: Ack) {
        let Ack { progress, stored, last_change, spooled, archive, failure } = ack;
        self.failure = failure;
        let received = progress.max(spooled.unwrap_or(0));
        let is_received =
            |position: &mut Position| progress_of(self.commands, position) <= received;
        while let Some(position) = self.unacknowledged.pop_front_if(is_received) {
            self.spooled.truncate(POSITIONS_MAX - 1);
            self.spooled.push_back(position);
            self.is_dirty = true;
        }
        self.is_dirty |= self.archive != archive;
        self.archive = archive;

        // Shards drop the effects before the acknowledged position, so only the reader moves it.
        let is_passed = |position: &mut Position| progress_of(self.commands, position) <= progress;
        while let Some(position) = self.spooled.pop_front_if(is_passed) {
            let last_change = last_change.clone().or(self.acknowledged.last_change.take());
            self.acknowledged = Position { last_change, ..position };
            self.is_dirty = true;
        }
        let delivered_tick = stored.unwrap_or(self.acknowledged.tick);
        self.is_dirty |= self.delivered_tick != delivered_tick;
        self.delivered_tick = delivered_tick;
    }

    /// Takes the next step, if its tick and all its units have arrived; `Ok(None)` otherwise.
    pub(super) fn step(&mut self) -> Result<Option<Step>, BacklogReplaced> {
        let Some(tick) = self.take_ready_tick() else { return Ok(None) };
        // Ids rise only within one backlog of the meta shard. A congested stream can outlive its
        // dropped reader and that backlog, and the next backlog takes its first id from the clock.
        if tick.id <= self.tick {
            return Err(BacklogReplaced);
        }
        for (shard, end) in &tick.ends {
            self.merge.admit(ShardId(*shard), *end);
        }
        let mut out = Output::new(self.commands);
        out.shows_settings = self.shows_settings;
        out.filter.clone_from(&self.filter);
        // Between two cuts, a Redis would show a later write without an earlier one. A copier of a
        // Redis Cluster expects no `MULTI` over slots, and the importer's must stay short.
        let is_redis = self.commands.is_some_and(|it| it != CommandSet::Flotilla);
        let hides_order =
            is_redis && self.filter.is_none() && tick.is_cut.is_some() && self.merge.spans_shards();
        let has_advanced = if hides_order {
            out.atomically(|out| self.merge.drain(out))
        } else {
            self.merge.drain(&mut out)
        };
        let places = self.merge.shard_positions(&tick.ends);
        if self.commands.is_none() {
            // A unit that waits for another shard comes with a later tick. A restore must know
            // that, so the tick also names each shard's first entry that is not sent whole.
            let passed: Indexes =
                places.iter().map(|(shard, place)| (*shard, place.index)).collect();
            push_item(Tag::Tick, 0, &[&to_json(&tick), &to_json(&passed)], &mut out.bytes);
        } else if tick.id / PING_EVERY_MS > self.tick / PING_EVERY_MS {
            // A `PING` counts in the offset, so it follows the ticks and not this node's timer.
            encode_command(&[b"PING"], &mut out.bytes);
        }

        let step_bytes = out.bytes.len() as u64;
        // The bytes of this step that the reader has already. A Redis replica may have stopped
        // within a step, and the other readers resume only after a whole one.
        let known_bytes = match self.commands {
            Some(_) => self.resume_after.saturating_sub(self.offset).min(step_bytes),
            None if tick.id <= self.resume_after => step_bytes,
            None => 0,
        };
        // A reader that resumes would apply these effects twice.
        out.bytes.drain(..known_bytes as usize);

        self.tick = tick.id;
        self.offset += step_bytes;
        self.unacknowledged.truncate(POSITIONS_MAX - 1);
        let position = Position { tick: tick.id, offset: self.offset, last_change: None, places };
        self.unacknowledged.push_back(position);
        out.bytes.splice(..0, self.take_proof());
        Ok(Some(Step { out, has_advanced }))
    }

    /// Takes the next tick, once every backlog is read up to the tick's entry.
    fn take_ready_tick(&mut self) -> Option<Tick> {
        if self.next.is_none() {
            self.next = self.merge.admit(META, u64::MAX);
        }
        for (shard, end) in &self.next.as_ref()?.ends {
            let pager = self.pagers.get(&ShardId(*shard))?;
            // A step with a part of its effects would differ from the same step at another node.
            if !pager.cursor.is_past_entry(*end) {
                return None;
            }
        }
        self.next.take()
    }

    /// The item that tells a reader whether this cluster has had the reader's last tick. Empty
    /// until the stream reaches that id, and after the first time. Without this proof, a clone of
    /// the cluster could continue the original's archive.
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
    pub(super) fn request_pages(&mut self, env: &mut TransferEnv<'_>, page_bytes: u64) -> Time {
        // Without a tick, the stream reads the meta shard until one arrives.
        let meta = Indexes::from([(META.0, u64::MAX)]);
        let mut due_at = Time::NEVER;
        for (shard, end) in self.next.as_ref().map_or(&meta, |tick| &tick.ends) {
            let shard = ShardId(*shard);
            // A shard that is new in a tick is read from its start.
            let pager = self.pagers.entry(shard).or_insert(Pager::new(Cursor::default()));
            if pager.cursor.is_past_entry(*end) {
                continue;
            }
            // Effects never change, so a replica on this node saves the round trip to the leader.
            // But the reply to a read in flight would bring the same bytes again.
            let take = &mut |bytes: &[u8]| self.merge.push(shard, bytes);
            if !pager.is_reading()
                && let Some(machine) = env.shards.replicas.get(shard).and_then(Replica::machine)
                && let Some(next) =
                    machine.read_backlog((pager.cursor, *end), page_bytes as usize, take)
            {
                pager.cursor = next;
                due_at = env.now();
            } else {
                due_at = due_at.min(pager.read(env, shard, |at| changes::page(at, page_bytes)));
            }
        }
        due_at
    }

    /// Writes the acknowledged position to the meta shard, if that is due. A failed write is not
    /// repeated: the next one replaces it.
    pub(super) fn store(&mut self, env: &mut TransferEnv<'_>) {
        let pause_micros =
            if self.is_dirty { STORE_PAUSE_MIN_MICROS } else { STORE_PAUSE_MAX_MICROS };
        let is_first = self.stored_at == Time(0);
        if !is_first && env.now() < self.stored_at + pause_micros {
            return;
        }
        self.stored_at = env.now();
        self.is_dirty = false;
        let report = Report { spooled: self.spooled.back().cloned(), archive: self.archive };
        let report = self.commands.is_none().then_some(&report);
        let ack = changes::acknowledge(
            &self.name,
            &self.mark,
            &self.acknowledged,
            self.delivered_tick,
            report,
        );
        env.ask(META, RequestKind::Write, ack, FeedRequest::Position);
    }

    /// The write that declares the reader lost, unless another node has taken it beyond this
    /// stream's tick.
    pub(super) fn loss(&self) -> flotilla_kv::ArgsBuf {
        changes::lose(&self.name, &self.mark, self.tick)
    }

    /// A Redis replica's replication offset, once it has applied all that was sent.
    pub(super) fn offset(&self) -> u64 {
        self.offset.max(self.resume_after)
    }

    /// The size of the effects that wait in this node.
    pub(super) fn bytes(&self) -> usize {
        self.merge.bytes()
    }
}

/// The number by which a reader acknowledges a position, and continues after it.
pub(super) fn progress_of(commands: Option<CommandSet>, position: &Position) -> u64 {
    if commands.is_some() { position.offset } else { position.tick }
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
