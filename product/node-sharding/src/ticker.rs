//! Makes the ticks, on the meta shard's leader, and trims the backlogs (P38).
//!
//! A tick is an entry of the meta shard that names the last entry with effects of every data shard.
//! All nodes merge the backlogs tick by tick, and so produce the same stream.
//!
//! The meta shard stores each reader's position. Each round polls the data shards, and logs a tick
//! if something has changed. The reply to the tick says which effects some reader still needs.
//!
//! A restore ends only at a tick that is a cut (P40), and a Redis replica applies each tick at
//! once. So with several shards, each round also reads the ends at a cut. The polls stand in if a
//! shard is silent.
//!
//! # Invariants
//! - A tick names only committed entries, since a poll is a linearizable read.
//! - A tick covers every write that was acknowledged before its `complete_ms`. A restore reports
//!   that time, so a round in which a shard was silent claims none.
//! - A trim follows the positions that the meta shard has committed, so it frees nothing that a
//!   reader needs in order to resume.
#![cfg_attr(
    not(test),
    deny(
        clippy::indexing_slicing,
        clippy::string_slice,
        clippy::expect_used,
        clippy::panic,
        clippy::unreachable
    )
)]

use std::collections::{BTreeMap, BTreeSet};

use flotilla_kv::changes::{self, Needs, Poll, Readers, Span};
use flotilla_kv::entry::WHOLE_SHARD;
use flotilla_kv::{Machine, MetadataKind};
use flotilla_node_base::facts::Facts;
use flotilla_node_base::gate::Gate;
use flotilla_node_coordinator::Coordinator;
use flotilla_node_coordinator::cut::{CutOutcome, CutReader};
use flotilla_node_requests::queue::Submission;
use flotilla_node_requests::shard_reply::{ShardReply, bulk_in};
use flotilla_node_requests::{ReplyTo, Request, RequestKind, Requests};
use flotilla_node_shards::Shards;
use flotilla_raft::Time;
use flotilla_shard::sharding::from_json;
use flotilla_shard::{META, Settings, ShardId};

/// The time between two rounds, and so about the lag of a reader.
const ROUND_EVERY_MICROS: u64 = 100_000;
/// The longest wait for a shard. One shard without a leader must not stop the others' changes.
const SILENCE_MAX_MICROS: u64 = 500_000;
/// The longest wait for a cut while all shards answer.
const CUT_MICROS_MAX: u64 = 2_000_000;
/// Ticks go on for this long after the last effect, since a later tick ends an archive's segment.
/// A segment ends with the first tick of the next second.
const LINGER_MICROS: u64 = 1_200_000;
/// The time between two ticks without effects. These ticks give a Redis replica its `PING`.
const IDLE_EVERY_MICROS: u64 = 10_000_000;
/// The least time between two trims, each of which is an entry.
const TRIM_EVERY_MICROS: u64 = 250_000;

/// The state of the rounds.
#[derive(Debug, Default)]
pub struct Ticker {
    /// The progress of the current tick.
    pub phase: Phase,
    /// The start of the next round.
    pub due_at: Time,
    /// The shards with an open read, each with whether that read is of this round.
    pub asked: BTreeMap<ShardId, bool>,
    /// Each shard's reply since the last round, by the shard's number: the first and the last entry
    /// of its backlog.
    pub spans: BTreeMap<u32, Span>,
    /// The number of the round's read at a cut, until that read ends.
    pub cut_read: Option<u64>,
    /// Whether a single shard had keys at the round's start, so that its poll is a cut.
    pub has_one_shard: bool,
    /// The spans at the round's cut, which replace those of the polls.
    pub cut: Option<BTreeMap<u32, Span>>,
    /// The start of the last complete round that has found nothing new, by the wall clock; 0 for
    /// none. The next tick reports it: the previous tick was still complete at that time.
    pub quiet_ms: u64,
    /// The version of the functions at the last tick.
    pub functions: u64,
    /// Each round logs a tick until this time.
    pub lingers_until: Time,
    /// When a tick is due even without a change.
    pub idle_at: Time,
    /// The earliest time of the next trim.
    pub trim_at: Time,
}

/// The progress of a tick.
#[derive(Debug, Default)]
pub enum Phase {
    /// No tick is under way.
    #[default]
    Idle,
    /// The round has begun at this time, and waits for these shards.
    Polling {
        /// The round's start.
        began: Time,
        /// The wall clock at the round's start.
        began_ms: u64,
        /// The shards that have yet to answer.
        awaited: BTreeSet<ShardId>,
    },
    /// The tick for these replies is being logged.
    Logging(BTreeMap<u32, Span>),
}

impl Ticker {
    /// The time for the next [`Ticker::advance`].
    #[inline]
    pub fn deadline(&self, shards: &Shards) -> Time {
        if led_readers(shards).is_some() { self.due_at } else { Time::NEVER }
    }

    /// Begins or ends a round, if that is due.
    pub fn advance(
        &mut self,
        facts: &Facts,
        shards: &Shards,
        requests: &mut Requests,
        coordinator: &mut Coordinator,
    ) {
        let Some((meta, readers)) = led_readers(shards) else { return };
        let now = facts.last_now.time;
        if facts.is_migrating() {
            self.due_at = now + ROUND_EVERY_MICROS;
        }
        if now < self.due_at {
            return;
        }
        match std::mem::take(&mut self.phase) {
            Phase::Idle => {
                self.poll(facts, requests);
                self.begin_cut(facts, requests, coordinator, readers);
            }
            // All shards have answered, so the cut will end too, unless a write waits for a lock.
            Phase::Polling { began, began_ms, awaited }
                if awaited.is_empty()
                    && self.cut_read.is_some()
                    && now < began + CUT_MICROS_MAX =>
            {
                self.phase = Phase::Polling { began, began_ms, awaited };
                self.due_at = began + CUT_MICROS_MAX;
            }
            Phase::Polling { began, began_ms, awaited } => {
                // A silent shard may have acknowledged writes that the tick lacks, and 0 then
                // claims no time. So may any shard after its reply, which is why the start of the
                // round counts.
                let complete_ms = if awaited.is_empty() { began_ms } else { 0 };
                if let Some(number) = self.cut_read.take() {
                    coordinator.cancel_cut_read(number);
                }
                let is_cut = self.cut.is_some() || (self.has_one_shard && awaited.is_empty());
                let is_cut = facts.has(Gate::Cuts).then_some(is_cut);
                let mut spans = std::mem::take(&mut self.spans);
                spans.extend(self.cut.take().unwrap_or_default());
                // A time from before the clock was set back would later pass for a recent one.
                if self.quiet_ms > began_ms {
                    self.quiet_ms = 0;
                }
                let settings = unrecorded_settings(facts, readers);
                let poll = Poll { spans, complete_ms, quiet_ms: self.quiet_ms, is_cut, settings };
                assert!(!poll.spans.contains_key(&META.0), "a tick names the ends of data shards");
                self.due_at = began + ROUND_EVERY_MICROS;
                if self.needs_tick(&poll, meta, readers, now) {
                    self.idle_at = now + IDLE_EVERY_MICROS;
                    let tick = changes::tick(&poll);
                    requests.submit_to_meta(facts, RequestKind::Write, tick, ReplyTo::Ticker);
                    self.phase = Phase::Logging(poll.spans);
                } else {
                    self.quiet_ms = self.quiet_ms.max(complete_ms);
                }
            }
            // One tick is in flight at a time. Its reply begins the overdue round.
            logging @ Phase::Logging(_) => {
                self.phase = logging;
                self.due_at = Time::NEVER;
            }
        }
    }

    /// Handles a data shard's reply to a poll, or the meta shard's reply to a tick.
    pub fn on_reply(&mut self, facts: &Facts, requests: &mut Requests, reply: ShardReply<'_>) {
        let now = facts.last_now.time;
        let bulk = bulk_in(reply.bytes);
        if reply.shard == META {
            // After an error nothing is trimmed, and a later tick covers the same effects.
            if let Phase::Logging(spans) = std::mem::take(&mut self.phase)
                && let Some(needs) = bulk.and_then(from_json)
            {
                self.trim(facts, requests, &spans, &needs);
            }
            if self.due_at == Time::NEVER {
                self.due_at = now;
            }
            return;
        }
        // The reply to an earlier round may lack writes from before the start of this one.
        let is_of_round = self.asked.remove(&reply.shard) == Some(true);
        // An error counts as silence. A shard without a backlog answers with null.
        let Some(span) = bulk.and_then(from_json::<Option<Span>>) else { return };
        if let Some(span) = span {
            self.spans.insert(reply.shard.0, span);
        }
        if let Phase::Polling { awaited, .. } = &mut self.phase
            && is_of_round
            && awaited.remove(&reply.shard)
            && awaited.is_empty()
        {
            self.due_at = now;
        }
    }

    /// Handles the outcome of the round's read at a cut.
    pub fn on_cut(&mut self, facts: &Facts, outcome: CutOutcome) {
        self.cut_read = None;
        let Phase::Polling { awaited, .. } = &mut self.phase else { return };
        self.cut = outcome.ok().and_then(|replies| spans_in(&replies));
        if self.cut.is_some() {
            awaited.clear();
        }
        if awaited.is_empty() {
            self.due_at = facts.last_now.time;
        }
    }

    /// Reads the ends of the backlogs at a cut, if several shards have keys.
    fn begin_cut(
        &mut self,
        facts: &Facts,
        requests: &mut Requests,
        coordinator: &mut Coordinator,
        readers: &Readers,
    ) {
        let shards = shards_with_keys(facts);
        self.has_one_shard = shards.len() == 1;
        if facts.has(Gate::Cuts)
            && !self.has_one_shard
            && readers.all.values().any(|it| !it.is_lost)
        {
            let read = |shard| Request::whole(shard, WHOLE_SHARD, changes::span());
            let reads = shards.into_iter().map(read).collect();
            self.cut_read =
                Some(coordinator.read_at_cut(facts, requests, CutReader::Ticker, reads, None));
        }
    }

    /// Asks all data shards. The round waits only for those that have keys, or are about to.
    fn poll(&mut self, facts: &Facts, requests: &mut Requests) {
        self.asked.values_mut().for_each(|is_of_round| *is_of_round = false);
        for shard in facts.all_shards().filter(|shard| *shard != META) {
            // Reads must not pile up at a silent shard.
            if self.asked.contains_key(&shard) {
                continue;
            }
            let deadline = facts.request_deadline();
            let read = Submission::single(WHOLE_SHARD, changes::span(), ReplyTo::Ticker, deadline);
            if requests.submit_own(shard, RequestKind::Read, read) {
                self.asked.insert(shard, true);
            }
        }
        let awaited = shards_with_keys(facts);
        let began = facts.last_now.time;
        self.phase = Phase::Polling { began, began_ms: facts.last_now.wall_ms, awaited };
        self.due_at = began + SILENCE_MAX_MICROS;
    }

    /// Notes the changes that a round has found, and returns whether the round logs a tick.
    fn needs_tick(&mut self, poll: &Poll, meta: &Machine, readers: &Readers, now: Time) -> bool {
        let functions =
            meta.metadata().map_or(0, |metadata| metadata.version(MetadataKind::Functions));
        let has_new_functions = self.functions != functions;
        self.functions = functions;
        let has_new_effects = poll
            .spans
            .iter()
            .any(|(shard, span)| readers.last.ends.get(shard).is_none_or(|end| *end < span.last));
        let has_new_settings = poll.settings.is_some() || has_unrecorded_metadata(meta, readers);
        // Only the reply to a tick ends the backlogs that nobody reads.
        let has_no_reader = readers.all.values().all(|reader| reader.is_lost);
        if has_new_functions || has_new_effects || has_new_settings || has_no_reader {
            self.lingers_until = now + LINGER_MICROS;
        }
        // A restore reaches the last effects only through a cut.
        let is_first_cut = poll.is_cut == Some(true) && readers.last.is_cut == Some(false);
        now < self.lingers_until || self.idle_at <= now || is_first_cut
    }

    /// Frees the effects that no reader needs, or ends the backlogs if no reader is left.
    fn trim(
        &mut self,
        facts: &Facts,
        requests: &mut Requests,
        spans: &BTreeMap<u32, Span>,
        needs: &Needs,
    ) {
        if facts.last_now.time < self.trim_at {
            return;
        }
        self.trim_at = facts.last_now.time + TRIM_EVERY_MICROS;
        for (shard, span) in spans {
            let Some(needs) = needs else {
                requests.tell(facts, ShardId(*shard), changes::stop(span.last));
                continue;
            };
            if let Some(&first_needed) = needs.get(shard)
                && first_needed > span.first
            {
                requests.tell(facts, ShardId(*shard), changes::trim(first_needed));
            }
        }
    }
}

/// The shards that have keys, or are about to.
fn shards_with_keys(facts: &Facts) -> BTreeSet<ShardId> {
    let next = facts.next_map.iter().flat_map(flotilla_shard::SlotMap::shards);
    facts.data_shards.iter().copied().chain(next).collect()
}

/// The spans of the shards that have a backlog; `None` if a shard has replied with an error.
fn spans_in(replies: &[(ShardId, Vec<u8>)]) -> Option<BTreeMap<u32, Span>> {
    let mut spans = BTreeMap::new();
    for (shard, reply) in replies {
        let span: Option<Span> = from_json(bulk_in(reply)?)?;
        spans.extend(span.map(|span| (shard.0, span)));
    }
    Some(spans)
}

/// The cluster's settings, if the stream must still get them.
fn unrecorded_settings(facts: &Facts, readers: &Readers) -> Option<Settings> {
    let recorded = readers.recorded.and_then(|recorded| recorded.settings);
    if recorded == Some(facts.members.settings) {
        return None;
    }
    Some(facts.members.settings)
}

/// Whether users, caches, groups of keys or search indexes have changed since the last tick.
fn has_unrecorded_metadata(meta: &Machine, readers: &Readers) -> bool {
    meta.metadata().zip(readers.recorded).is_some_and(|(metadata, recorded)| {
        metadata.version(MetadataKind::Users) != recorded.users
            || metadata.sharding().0 != recorded.documents
            || metadata.indexes_version() != recorded.indexes
    })
}

/// The meta shard and its readers, if this node leads that shard and ticks are needed.
#[inline]
fn led_readers(shards: &Shards) -> Option<(&Machine, &Readers)> {
    let meta = shards.replicas.get(META).filter(|replica| replica.is_open())?.machine()?;
    Some((meta, meta.readers().filter(|readers| readers.need_ticks())?))
}
