//! Makes the ticks, on the leader of shard 0, and trims the backlogs (P38).
//!
//! A round asks every data shard for its last entry with effects, and logs the answers in shard 0
//! if there is news. The tick's reply says which effects are still needed.

use std::collections::{BTreeMap, BTreeSet};

use flotilla_kv::changes::{self, Needs, Poll, Readers, Span};
use flotilla_kv::entry::WHOLE_SHARD;
use flotilla_kv::{DocumentKind, Machine};
use flotilla_raft::Time;
use flotilla_shard::sharding::from_json;
use flotilla_shard::{Gate, META, Settings, ShardId};

use crate::context::Context;
use crate::requests::queue::Submission;
use crate::requests::shard_reply::{ShardReply, bulk_in};
use crate::requests::{ReplyTo, RequestKind, Requests};
use crate::shards::Shards;

/// The time between two rounds, and the longest wait for a shard, microseconds.
const ROUND_EVERY_MICROS: u64 = 100_000;
const SILENCE_MAX_MICROS: u64 = 500_000;
/// Ticks go on for this long after the last effect, since a later tick ends an archive's segment.
const LINGER_MICROS: u64 = 1_200_000;
/// The time between two ticks without effects.
const IDLE_EVERY_MICROS: u64 = 10_000_000;
/// The least time between two trims, each of which is an entry.
const TRIM_EVERY_MICROS: u64 = 250_000;

/// The state of the rounds.
#[derive(Debug, Default)]
pub(crate) struct Ticker {
    phase: Phase,
    due_at: Time,
    /// The shards with an open read, each with whether that read is of this round.
    asked: BTreeMap<ShardId, bool>,
    /// The answers since the last round.
    spans: BTreeMap<u32, Span>,
    /// The start of the last round that has found nothing new.
    quiet_ms: u64,
    /// The version of the functions at the last tick.
    functions: u64,
    lingers_until: Time,
    idle_at: Time,
    trim_at: Time,
}

#[derive(Debug, Default)]
enum Phase {
    #[default]
    Idle,
    /// The round has begun at this time, and waits for these shards.
    Polling { began: Time, began_ms: u64, awaited: BTreeSet<ShardId> },
    /// The tick for these answers is being logged.
    Logging(BTreeMap<u32, Span>),
}

impl Ticker {
    /// The time for the next [`Ticker::advance`].
    #[inline]
    pub(crate) fn deadline(&self, shards: &Shards) -> Time {
        if led_readers(shards).is_some() { self.due_at } else { Time::NEVER }
    }

    /// Begins or ends a round, if that is due.
    pub(crate) fn advance(&mut self, cx: &Context, shards: &Shards, requests: &mut Requests) {
        let now = cx.last_now.time;
        let Some((meta, readers)) = led_readers(shards).filter(|_| self.due_at <= now) else {
            return;
        };
        match std::mem::take(&mut self.phase) {
            Phase::Polling { began, began_ms, awaited } => {
                // A silent shard may have acknowledged writes that the tick lacks.
                let complete_ms = if awaited.is_empty() { began_ms } else { 0 };
                let spans = std::mem::take(&mut self.spans);
                // A time from before the clock was set back would later pass for a recent one.
                if self.quiet_ms > began_ms {
                    self.quiet_ms = 0;
                }
                let settings = unrecorded_settings(cx, readers);
                let poll = Poll { spans, complete_ms, quiet_ms: self.quiet_ms, settings };
                assert!(!poll.spans.contains_key(&META.0), "a tick names the ends of data shards");
                self.due_at = began + ROUND_EVERY_MICROS;
                if self.needs_tick(&poll, (meta, readers), now) {
                    self.idle_at = now + IDLE_EVERY_MICROS;
                    requests.submit_to_meta(
                        cx,
                        RequestKind::Write,
                        changes::tick(&poll),
                        ReplyTo::Ticker,
                    );
                    self.phase = Phase::Logging(poll.spans);
                } else {
                    self.quiet_ms = self.quiet_ms.max(complete_ms);
                }
            }
            Phase::Idle => self.poll(cx, requests),
            logging @ Phase::Logging(_) => (self.phase, self.due_at) = (logging, Time::NEVER),
        }
    }

    /// Handles the answer of a data shard, or the reply to a tick.
    pub(crate) fn on_reply(
        &mut self,
        cx: &Context,
        requests: &mut Requests,
        reply: ShardReply<'_>,
    ) {
        let (now, bulk) = (cx.last_now.time, bulk_in(reply.bytes));
        if reply.shard == META {
            if let (Phase::Logging(spans), Some(needs)) =
                (std::mem::take(&mut self.phase), bulk.and_then(from_json))
            {
                self.trim(cx, requests, &spans, &needs);
            }
            self.due_at = if self.due_at == Time::NEVER { now } else { self.due_at };
            return;
        }
        // The answer to an earlier round may lack writes from before the start of this one.
        let is_of_round = self.asked.remove(&reply.shard) == Some(true);
        let Some(span) = bulk.and_then(from_json::<Option<Span>>) else { return };
        self.spans.extend(span.map(|span| (reply.shard.0, span)));
        if let Phase::Polling { awaited, .. } = &mut self.phase
            && is_of_round
            && awaited.remove(&reply.shard)
            && awaited.is_empty()
        {
            self.due_at = now;
        }
    }

    /// Asks all data shards. The round waits only for those that have keys, or are about to.
    fn poll(&mut self, cx: &Context, requests: &mut Requests) {
        self.asked.values_mut().for_each(|is_of_round| *is_of_round = false);
        for shard in cx.all_shards().filter(|shard| *shard != META) {
            let read = || {
                Submission::single(
                    WHOLE_SHARD,
                    changes::span(),
                    ReplyTo::Ticker,
                    cx.request_deadline(),
                )
            };
            if !self.asked.contains_key(&shard)
                && requests.submit_own(shard, RequestKind::Read, read())
            {
                self.asked.insert(shard, true);
            }
        }
        let next = cx.next_map.iter().flat_map(flotilla_shard::SlotMap::shards);
        let awaited = cx.data_shards.iter().copied().chain(next).collect();
        let (began, began_ms) = (cx.last_now.time, cx.last_now.wall_ms);
        (self.phase, self.due_at) =
            (Phase::Polling { began, began_ms, awaited }, began + SILENCE_MAX_MICROS);
    }

    fn needs_tick(
        &mut self,
        poll: &Poll,
        (meta, readers): (&Machine, &Readers),
        now: Time,
    ) -> bool {
        let functions = meta.documents().map_or(0, |it| it.version(DocumentKind::Functions));
        let is_new = |(shard, span): (&u32, &Span)| readers.last.ends.get(shard) < Some(&span.last);
        if std::mem::replace(&mut self.functions, functions) != functions
            || poll.spans.iter().any(is_new)
            || poll.settings.is_some()
            || has_unrecorded_documents(meta, readers)
            || readers.all.values().all(|it| it.is_lost)
        {
            self.lingers_until = now + LINGER_MICROS;
        }
        now < self.lingers_until || self.idle_at <= now
    }

    fn trim(
        &mut self,
        cx: &Context,
        requests: &mut Requests,
        spans: &BTreeMap<u32, Span>,
        needs: &Needs,
    ) {
        if cx.last_now.time < self.trim_at {
            return;
        }
        self.trim_at = cx.last_now.time + TRIM_EVERY_MICROS;
        for (shard, span) in spans {
            let write = match needs {
                Some(needs) => {
                    needs.get(shard).filter(|it| **it > span.first).map(|it| changes::trim(*it))
                }
                None => Some(changes::stop(span.last)),
            };
            if let Some(write) = write {
                requests.tell(cx, ShardId(*shard), write);
            }
        }
    }
}

/// The cluster's settings, if the stream must still get them.
fn unrecorded_settings(cx: &Context, readers: &Readers) -> Option<Settings> {
    let recorded = readers.recorded.and_then(|recorded| recorded.settings);
    if !cx.has(Gate::CheckedArchives) || recorded == Some(cx.members.settings) {
        return None;
    }
    Some(cx.members.settings)
}

/// Whether users, caches or groups have changed since the last tick.
fn has_unrecorded_documents(meta: &Machine, readers: &Readers) -> bool {
    meta.documents().zip(readers.recorded).is_some_and(|(documents, recorded)| {
        documents.version(DocumentKind::Users) != recorded.users
            || documents.sharding().0 != recorded.documents
    })
}

/// Shard 0 and its readers, if this node leads that shard and ticks are needed.
#[inline]
fn led_readers(shards: &Shards) -> Option<(&Machine, &Readers)> {
    let meta = shards.replicas.get(META).filter(|replica| replica.is_open())?.machine()?;
    Some((meta, meta.readers().filter(|readers| readers.need_ticks())?))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::Host;

    #[test]
    fn a_tick_is_complete_up_to_the_start_of_its_round() {
        let mut host = Host::start(None, BTreeMap::new());
        host.ask("REPLCONF capa flotilla-changes");
        host.ask("PSYNC ? -1");
        host.wait(200_000);
        let (began, began_ms) = (host.now.time, host.now.wall_ms - 150);
        let phase = Phase::Polling { began, began_ms, awaited: BTreeSet::new() };
        host.node.clients.redis_replicas.ticker = Ticker { phase, ..Ticker::default() };
        host.wait(10_000);
        assert_eq!(host.node.shards.readers().map(|it| it.last.complete_ms), Some(began_ms));
    }
}
