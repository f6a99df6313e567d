//! The stream of changes (P38): its ticks, its readers, and the requests that control it.
//!
//! This file calls a reader's start point its *mark*: a unit that one transaction writes into all
//! shards. A *named* reader has a name of its own choice, and an *unnamed* one, such as a Redis
//! replica, is stored under the word of its mark. [`Readers`] is replicated state of the meta
//! shard, which `commands/backlog.rs` changes; the other types travel in requests.
//!
//! While there are readers, each shard keeps its [effects](crate::feed) in a backlog. The backlog
//! of the meta shard also has the ticks. A tick names the end of each data shard's backlog, as a
//! *poll* of these shards has found it. The meta shard stores each reader's position. Structures
//! travel as JSON.
//!
//! # Invariants
//! - While the meta shard has a backlog, the ids of ticks rise, and their ends never fall.
//! - A reader's position never moves back.
//! - [`Needs`] covers every reader that is not lost. A shard that is short of memory drops effects
//!   nevertheless, and their readers become lost.
//!
//! # Requests
//!
//! | request | to | kind | meaning |
//! |---|---|---|---|
//! | `backlog_open mark limit [name reader]` | all shards | transaction | begins a reader |
//! | `backlog_page index offset bytes` | any shard | read | a [`Page`](crate::feed::Page) |
//! | `backlog_span` | data shard | read | a [`Span`], or null without a backlog |
//! | `backlog_tick poll` | the meta shard | write | logs a tick, and replies with [`Needs`] |
//! | `backlog_trim index` | data shard | write | frees the effects before an entry |
//! | `backlog_stop index` | data shard | write | ends a backlog that was not opened since |
//! | `reader_get name` | the meta shard | read | a [`Reader`], or null |
//! | `reader_ack name mark position stored [report]` | the meta shard | write | stores a later position |
//! | `reader_drop name [mark tick]` | the meta shard | write | removes a reader, or declares it lost |

use std::collections::{BTreeMap, BTreeSet};

use flotilla_shard::sharding::to_json;
use flotilla_shard::{META, Settings};
use serde::{Deserialize, Serialize};

use crate::args::{Args, ArgsBuf};
use crate::feed::{Cursor, Tag, push_item};
use crate::internal::Internal;
use crate::limits::READERS_MAX;

/// A reader without a name is forgotten after this silence.
const FORGOTTEN_AFTER_MS: u64 = 3_600_000;
/// A reader that was heard within this time may have read further than its stored position.
const HEARD_WITHIN_MS: u64 = 15_000;

/// The meta shard believes that all backlogs have ended only after this many polls in a row have
/// found none. One poll may miss a backlog that a move passes from shard to shard.
const EMPTY_POLLS_MIN: u64 = 2;

/// A tick is logged within this time of its poll. An id that lies further after the poll is no time
/// of day: the clocks were set back, and the ids have gone on rising.
const LOGGED_WITHIN_MS: u64 = 10_000;

/// The first word of the [`Tag::Settings`] item that has the [`Settings`] as JSON.
pub const CLUSTER_SETTINGS: &[u8] = b"cluster";
/// The words of the [`Tag::Mark`] that tells a reader whether the tick after which it continues is
/// one of this cluster. Clusters that began as copies of the same disks have different ticks.
pub const KNOWN_TICK: &[u8] = b"known";
/// See [`KNOWN_TICK`].
pub const FOREIGN_TICK: &[u8] = b"foreign";

/// An index for each shard.
pub type Indexes = BTreeMap<u32, u64>;

/// The first entry that some reader needs, by shard; `None` if no reader is left.
pub type Needs = Option<Indexes>;

/// An end of each data shard's backlog. The stream advances from one tick to the next.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Tick {
    /// The time of day in milliseconds, unless that would not exceed the previous id.
    pub id: u64,
    /// The last entry with effects of each data shard.
    pub ends: Indexes,
    /// Every write that was acknowledged before this time lies within `ends`; 0 if unknown.
    pub complete_ms: u64,
    /// Until this time, the same was true of the previous tick.
    pub quiet_ms: u64,
    /// The time of day. From feature level 4 on, as are users and settings in the stream.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub wall_ms: Option<u64>,
    /// Whether `ends` are those of one moment (P40); `None` below feature level 6.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub is_cut: Option<bool>,
}

impl Tick {
    /// The time that names this tick. Unlike the id, it falls when the clocks are set back.
    pub fn time_ms(&self) -> u64 {
        let is_id_ahead = self.complete_ms > 0 && self.complete_ms + LOGGED_WITHIN_MS < self.id;
        self.wall_ms.unwrap_or(if is_id_ahead { self.complete_ms } else { self.id })
    }
}

/// The entries whose effects a backlog has.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Span {
    /// No effect is missing from this entry on.
    pub first: u64,
    /// The last entry with effects.
    pub last: u64,
}

/// The answers of the data shards, from which the meta shard makes a tick.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Poll {
    /// The shards that have a backlog.
    pub spans: BTreeMap<u32, Span>,
    /// As in [`Tick`]; 0 if a shard has not answered.
    pub complete_ms: u64,
    /// As in [`Tick`].
    pub quiet_ms: u64,
    /// As in [`Tick`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub is_cut: Option<bool>,
    /// The cluster's settings, if the stream has other ones.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub settings: Option<Settings>,
}

/// A reader's first unit in a shard that is not in its stream yet.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShardPosition {
    /// The unit's entry.
    pub index: u64,
    /// The bytes of that entry's effects before the unit.
    pub offset: u64,
    /// Whether the reader has passed its mark. The reader skips all units before the mark.
    pub has_begun: bool,
    /// The transactions whose later parts in this shard are in the stream already.
    pub early: BTreeSet<Vec<u8>>,
}

/// All that a node needs in order to continue a reader's stream after a tick.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Position {
    /// The tick's id.
    pub tick: u64,
    /// The bytes that a Redis replica has got by then.
    pub offset: u64,
    /// The id of the last change that the reader has passed on, as the reader has named it.
    pub last_change: Option<String>,
    /// The reader's place in each shard's backlog. A shard without a place is read from its start.
    pub places: BTreeMap<u32, ShardPosition>,
}

/// A reader as the meta shard stores it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reader {
    /// The word of the reader's [`Tag::Mark`], which no other reader has had. That word is also the
    /// name of an unnamed reader.
    pub mark: String,
    /// The epoch of the slot map at the mark. A later move begins the reader in its receiver.
    pub epoch: u64,
    /// The number of a Redis replica's [`Server`](crate::Server); `None` for Flotilla's readers.
    pub server: Option<u8>,
    /// An id below that of the reader's first tick. In the request that adds a reader, the field is
    /// a lower bound: all further ids will be higher.
    pub began: u64,
    /// The position that the reader has acknowledged.
    pub position: Position,
    /// The last tick that the reader has passed on for good, as to an object store.
    pub stored: u64,
    /// When the reader has last acknowledged, by the meta shard's clock.
    pub heard_ms: u64,
    /// Whether a shard has dropped effects that the reader needs. The reader then holds nothing
    /// back.
    pub is_lost: bool,
    /// A later position, up to which an archiver has the changes in its spool. The archiver can
    /// continue there after the shards have dropped effects, and at `position` without its spool.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub spooled: Option<Position>,
    /// Only of an archiver.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub archive: Option<ArchiveState>,
}

/// The facts that an archiver has told about its archive.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ArchiveState {
    /// A hash of the archive's URL.
    pub place: u32,
    /// The time between two uploads.
    pub interval_ms: u64,
    /// The time of the newest moment that can be restored; 0 if there is none.
    pub restorable_ms: u64,
}

/// The progress that an archiver adds to its acknowledgement.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Report {
    /// As in [`Reader`].
    pub spooled: Option<Position>,
    /// As in [`Reader`].
    pub archive: Option<ArchiveState>,
}

/// The users and settings that the stream has last carried.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Recorded {
    /// The version of the users.
    pub users: u64,
    /// The version of the settings of caches and groups.
    pub documents: u64,
    /// The version of the search indexes.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub indexes: u64,
    /// The settings in the cluster map.
    pub settings: Option<Settings>,
}

/// The replicated state of the stream in the meta shard.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Readers {
    /// By name.
    pub all: BTreeMap<String, Reader>,
    /// The last tick.
    pub last: Tick,
    /// The number of the last polls in a row that have found no backlog.
    empty_polls: u64,
    /// From feature level 4 on.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub recorded: Option<Recorded>,
}

impl Readers {
    /// Adds or replaces a reader, whose mark lies in the entry `index` of the meta shard. Does
    /// nothing if named readers fill the table.
    pub(crate) fn add(&mut self, name: &str, reader: Reader, index: u64, times: Times) {
        if self.all.len() >= READERS_MAX && !self.all.contains_key(name) {
            // A Redis replica can take a new copy, but an archive would get a hole.
            let unnamed = self.all.iter().filter(|(name, reader)| **name == reader.mark);
            let oldest =
                unnamed.min_by_key(|(_, reader)| reader.heard_ms).map(|(name, _)| name.clone());
            let Some(oldest) = oldest else { return };
            self.all.remove(&oldest);
        }
        // The marks lie after the last tick, so the search for them begins there.
        let starts = self.last.ends.iter().map(|(shard, end)| (*shard, end + 1));
        let place = |(shard, index)| (shard, ShardPosition { index, ..ShardPosition::default() });
        let places = starts.chain([(META.0, index)]).map(place).collect();
        // An archive orders its chains by these ids, also after a clock was ahead.
        self.last.id = self.last.id.max(reader.began);
        let began = self.next_id(times);
        let position = Position { tick: began, places, ..Position::default() };
        let reader = Reader { began, position, stored: began, heard_ms: times.clock_ms, ..reader };
        self.all.insert(name.to_owned(), reader);
        self.empty_polls = 0;
    }

    /// Makes the next tick, and gives up the readers that are gone.
    pub(crate) fn tick(&mut self, poll: &Poll, times: Times) -> &Tick {
        // The poll of a former leader may follow a later one, whose ends then stay.
        let is_late = |(shard, span): (&u32, &Span)| self.last.ends.get(shard) > Some(&span.last);
        let keeps_torn_ends = self.last.is_cut != Some(true) && poll.spans.iter().any(is_late);
        self.last.is_cut = poll.is_cut.map(|is_cut| is_cut && !keeps_torn_ends);
        // A silent shard keeps its end, and a late answer lowers none.
        for (shard, span) in &poll.spans {
            let end = self.last.ends.entry(*shard).or_default();
            *end = span.last.max(*end);
        }
        let id = self.next_id(times);
        self.last.complete_ms = poll.complete_ms.min(id);
        self.last.quiet_ms = poll.quiet_ms.min(id);
        let is_empty = poll.complete_ms > 0 && poll.spans.is_empty();
        self.empty_polls = if is_empty { self.empty_polls + 1 } else { 0 };
        self.all.retain(|name, reader| {
            let silent_ms = times.clock_ms.saturating_sub(reader.heard_ms);
            // An archiver's spool may be lost with its disk, so it counts only as a last resort.
            if reader.lacks_effects(poll)
                && let Some(spooled) = reader.spooled.take()
            {
                reader.position = spooled;
            }
            // A connected reader may have read the dropped effects already.
            reader.is_lost |= silent_ms > HEARD_WITHIN_MS && reader.lacks_effects(poll);
            // A named reader stays until it is dropped, so that its loss shows in the status.
            let is_named = *name != reader.mark;
            is_named || (!reader.is_lost && silent_ms < FORGOTTEN_AFTER_MS)
        });
        &self.last
    }

    /// Stores a position. Returns false if the reader is lost, dropped or replaced.
    pub(crate) fn acknowledge(
        &mut self,
        name: &str,
        mark: &str,
        position: Position,
        stored: u64,
        times: Times,
    ) -> bool {
        let Some(reader) = self.all.get_mut(name) else { return false };
        // The position belongs to an earlier reader of this name.
        if reader.mark != mark {
            return false;
        }
        // The shards no longer keep effects for this reader.
        if reader.is_lost {
            return false;
        }
        // A late write from the reader's previous node must not move the position back.
        if position.tick > reader.position.tick {
            reader.position = position;
        }
        reader.stored = reader.stored.max(stored);
        reader.heard_ms = times.clock_ms;
        true
    }

    /// Stores the report of an archiver whose position was just acknowledged.
    pub(crate) fn report(&mut self, name: &str, report: Report) {
        let Some(reader) = self.all.get_mut(name) else { return };
        reader.archive = report.archive.or(reader.archive);
        let spooled = report.spooled.or(reader.spooled.take());
        reader.spooled = spooled.filter(|spooled| spooled.tick > reader.position.tick);
    }

    /// Declares a reader lost, unless its stored position lies after `tick`.
    pub(crate) fn lose(&mut self, name: &str, mark: &str, tick: u64) {
        let Some(reader) = self.all.get_mut(name) else { return };
        // The loss is that of an earlier reader of this name.
        if reader.mark != mark {
            return;
        }
        // Another node has taken the reader further, so the missing effects were rightly trimmed.
        if reader.position.tick > tick {
            return;
        }
        reader.is_lost = true;
        // Only an unnamed reader is stored under its mark.
        self.all.remove(mark);
    }

    /// The unnamed readers that no node has served for 15 s. `clock_ms` is the clock of the meta
    /// shard.
    pub fn departed(&self, clock_ms: u64) -> impl Iterator<Item = &Reader> {
        let unnamed = self
            .all
            .iter()
            .filter(|(name, reader)| **name == reader.mark)
            .map(|(_, reader)| reader);
        unnamed.filter(move |reader| clock_ms.saturating_sub(reader.heard_ms) > HEARD_WITHIN_MS)
    }

    /// The first entry of each shard that some reader needs.
    pub(crate) fn needs(&self) -> Needs {
        let mut needs = Indexes::new();
        for shard in self.last.ends.keys().chain([&META.0]) {
            let live = self.all.values().filter(|reader| !reader.is_lost);
            let first = live.map(|reader| reader.needs(*shard)).min()?;
            needs.insert(*shard, first);
        }
        Some(needs)
    }

    /// Whether ticks are needed: for a reader, or in order to end the backlogs. They are not needed
    /// while only lost readers are left, and all backlogs have ended.
    pub fn need_ticks(&self) -> bool {
        !self.have_no_backlogs() || self.all.is_empty()
    }

    /// Whether all data shards have stopped.
    pub(crate) fn have_no_backlogs(&self) -> bool {
        self.empty_polls >= EMPTY_POLLS_MIN && self.all.values().all(|reader| reader.is_lost)
    }

    /// The id of the next tick: the time of day, or the last id plus one if that is more.
    fn next_id(&mut self, times: Times) -> u64 {
        self.last.id = times.wall_ms.max(self.last.id + 1);
        self.last.id
    }
}

impl Reader {
    /// The first entry of a shard whose effects an archiver has neither stored nor spooled.
    pub fn first_unspooled(&self, shard: u32) -> u64 {
        let spooled = self.spooled.as_ref().and_then(|spooled| spooled.places.get(&shard));
        spooled.map_or(self.needs(shard), |place| place.index)
    }

    /// Whether a shard's backlog begins after the reader's position.
    fn lacks_effects(&self, poll: &Poll) -> bool {
        poll.spans.iter().any(|(shard, span)| self.needs(*shard) < span.first)
    }

    /// The first entry of a shard that the reader still needs.
    fn needs(&self, shard: u32) -> u64 {
        self.position.places.get(&shard).map_or(0, |place| place.index)
    }
}

/// The time of an entry in the meta shard.
#[derive(Clone, Copy)]
pub(crate) struct Times {
    /// The shard's clock, which never goes back.
    pub(crate) clock_ms: u64,
    /// The time of day.
    pub(crate) wall_ms: u64,
}

/// The length of an item of [`numbers_item`].
pub const NUMBERS_ITEM_BYTES: usize = 29;

/// Appends a [`Tag::Entry`]. In a backlog, its numbers are the entry's index and the length of its
/// units. In a reader's stream, they are the index and the shard.
pub fn numbers_item(numbers: [u64; 2], out: &mut Vec<u8>) {
    push_item(Tag::Entry, 0, &[numbers.map(u64::to_le_bytes).as_flattened()], out);
}

/// The numbers of a [`Tag::Entry`].
pub fn numbers_in(words: Args<'_>) -> Option<[u64; 2]> {
    let (&[one, other], []) = words.name()?.as_chunks() else { return None };
    Some([one, other].map(u64::from_le_bytes))
}

/// A shard's part of the transaction that begins a reader. With a `copy_bytes_max` above 0, the
/// shard also freezes a [copy](crate::feed) whose id is the mark.
pub fn open(mark: &str, copy_bytes_max: u64) -> ArgsBuf {
    Internal::BacklogOpen.encode_with_numbers(&[mark.as_bytes()], &[copy_bytes_max])
}

/// The part of that transaction for the meta shard.
pub fn register(name: &str, reader: &Reader) -> ArgsBuf {
    Internal::BacklogOpen.encode([reader.mark.as_bytes(), b"0", name.as_bytes(), &to_json(reader)])
}

/// A read of a backlog.
pub fn page(from: Cursor, bytes: u64) -> ArgsBuf {
    Internal::BacklogPage.encode_with_numbers(&[], &[from.part, from.offset, bytes])
}

/// A read of a backlog's [`Span`].
pub fn span() -> ArgsBuf {
    Internal::BacklogSpan.encode([])
}

/// The write of a tick.
pub fn tick(poll: &Poll) -> ArgsBuf {
    Internal::BacklogTick.encode([&to_json(poll)[..]])
}

/// The write that frees the effects before an entry.
pub fn trim(index: u64) -> ArgsBuf {
    Internal::BacklogTrim.encode_with_numbers(&[], &[index])
}

/// The write that ends a backlog, unless a reader has begun after the entry `index`.
pub fn stop(index: u64) -> ArgsBuf {
    Internal::BacklogStop.encode_with_numbers(&[], &[index])
}

/// A read of a reader.
pub fn reader(name: &str) -> ArgsBuf {
    Internal::ReaderGet.encode([name.as_bytes()])
}

/// The write that stores a reader's position.
pub fn acknowledge(
    name: &str,
    mark: &str,
    position: &Position,
    stored: u64,
    report: Option<&Report>,
) -> ArgsBuf {
    let position = to_json(position);
    let stored = stored.to_string();
    let report = report.map(to_json);
    let words = [name.as_bytes(), mark.as_bytes(), &position, stored.as_bytes()];
    Internal::ReaderAck.encode(words.into_iter().chain(report.as_deref()))
}

/// The write that declares a reader lost, if its stored position is not after this tick.
pub fn lose(name: &str, mark: &str, tick: u64) -> ArgsBuf {
    Internal::ReaderDrop.encode_with_numbers(&[name.as_bytes(), mark.as_bytes()], &[tick])
}

/// The write that removes a reader.
pub fn remove(name: &str) -> ArgsBuf {
    Internal::ReaderDrop.encode([name.as_bytes()])
}

/// A snapshot's hash covers the encoded state, so a state must encode as it was stored.
#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde passes fields so")]
fn is_zero(version: &u64) -> bool {
    *version == 0
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(ms: u64) -> Times {
        Times { clock_ms: ms, wall_ms: ms }
    }

    fn poll(first: u64, last: u64) -> Poll {
        Poll { spans: [(1, Span { first, last })].into(), complete_ms: 1, ..Poll::default() }
    }

    fn with(names: &[(&str, &str)]) -> Readers {
        let mut readers = Readers::default();
        readers.tick(&poll(0, 9), at(1));
        for (name, mark) in names {
            readers.add(name, Reader { mark: (*mark).into(), ..Reader::default() }, 5, at(2));
        }
        readers
    }

    #[test]
    fn ids_and_ends_of_ticks_never_fall() {
        let readers = &mut with(&[]);
        readers.tick(&poll(0, 20), at(500));
        let tick = readers.tick(&poll(0, 15), at(100));
        assert_eq!((tick.id, tick.ends[&1]), (501, 20));
    }

    #[test]
    fn late_cut_behind_a_tick_that_is_none_makes_no_cut() {
        let readers = &mut with(&[]);
        let mut tick = |last, is_cut| {
            readers.tick(&Poll { is_cut: Some(is_cut), ..poll(0, last) }, at(500)).is_cut
        };
        assert_eq!(
            [tick(20, false), tick(15, true), tick(20, true)],
            [false, false, true].map(Some)
        );
    }

    #[test]
    fn an_overflow_loses_only_silent_readers_and_keeps_their_names() {
        let readers = &mut with(&[("archive", "a"), ("b", "b"), ("c", "c")]);
        assert!(readers.acknowledge("c", "c", Position::default(), 0, at(19_000)));
        readers.tick(&poll(11, 30), at(20_000));
        let states: Vec<_> =
            readers.all.iter().map(|(name, reader)| (&name[..], reader.is_lost)).collect();
        assert_eq!(states, [("archive", true), ("c", false)]);
        assert_eq!(readers.needs(), Some([(0, 5), (1, 10)].into()));
        assert!(!readers.acknowledge("archive", "a", Position::default(), 0, at(20_001)));
        readers.lose("c", "c", u64::MAX);
        assert_eq!(readers.needs(), None);
    }

    #[test]
    fn an_archivers_spool_counts_only_once_a_shard_has_dropped_effects() {
        let readers = &mut with(&[("archive", "a")]);
        let places = [(1, ShardPosition { index: 25, ..ShardPosition::default() })].into();
        let spooled = Some(Position { tick: 70, places, ..Position::default() });
        readers.report("archive", Report { spooled, archive: None });
        readers.tick(&poll(10, 30), at(20_000));
        assert_eq!(readers.needs().map(|needs| needs[&1]), Some(10));
        readers.tick(&poll(11, 30), at(20_100));
        assert_eq!(readers.needs().map(|needs| needs[&1]), Some(25));
    }

    #[test]
    fn a_new_reader_begins_above_the_id_that_it_names() {
        let readers = &mut with(&[]);
        readers.add("archive", Reader { began: 900, ..Reader::default() }, 5, at(2));
        assert_eq!(readers.all["archive"].began, 901);
    }

    #[test]
    fn only_silent_readers_without_a_name_have_departed() {
        let readers = &mut with(&[("archive", "a"), ("b", "b"), ("c", "c")]);
        assert!(readers.acknowledge("c", "c", Position::default(), 0, at(19_000)));
        assert_eq!(
            readers.departed(20_000).map(|reader| &reader.mark[..]).collect::<Vec<_>>(),
            ["b"]
        );
    }

    #[test]
    fn a_failed_read_before_the_stored_position_loses_nothing() {
        let readers = &mut with(&[("archive", "a")]);
        let position = Position { tick: 70, ..Position::default() };
        assert!(readers.acknowledge("archive", "a", position, 70, at(80)));
        readers.lose("archive", "a", 69);
        assert!(!readers.all["archive"].is_lost);
    }
}
