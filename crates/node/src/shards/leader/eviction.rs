//! The leader's side of eviction (P27): when it proposes an eviction entry, and when writes wait.
//!
//! One eviction entry is in flight at a time. Eviction begins a little below a limit. If writers
//! are faster, their commands wait while eviction makes progress, and are never refused. Above
//! the limit, reads follow the entry in flight: Redis evicts before the next command.

use flotilla_kv::eviction::{Choice, Evictor, Excess};
use flotilla_raft::{Index, Input, Payload, Time};
use flotilla_shard::{META, NodeId, ShardId};

use crate::context::Context;
use crate::event::Now;
use crate::shards::Shards;
use crate::shards::replica::{Replica, State};
use crate::small_map::SmallMap;

/// A node's allowance counts for this many election timeouts.
const ALLOWANCE_TIMEOUTS: u64 = 5;
/// The pause after a search that has found nothing to evict, microseconds.
const PAUSE_MICROS: u64 = 100_000;
/// The pause within a search, or after a refused proposal, microseconds.
const STEP_MICROS: u64 = 100;

/// The eviction in a shard during one term.
#[derive(Debug, Default)]
pub(crate) struct Eviction {
    /// The bytes that each node with a replica has room for, and the time of that report.
    allowances: SmallMap<NodeId, (u64, Time)>,
    evictor: Evictor,
    /// The last eviction entry.
    proposed: Index,
    /// Whether the keys were above their limit when that entry was proposed.
    was_above_limit: bool,
    /// No search begins before this time.
    not_before: Time,
    /// The least size of the shard since it has had an excess, bytes.
    low_water: Option<u64>,
    /// Whether staged writes wait.
    pub(super) holds_writes: bool,
}

impl Eviction {
    /// The index that new reads wait for, given their read index.
    pub(super) fn read_index(&self, index: Index) -> Index {
        if self.was_above_limit { index.max(self.proposed) } else { index }
    }

    /// The lowest recent allowance.
    fn allowance(&self, cx: &Context, now: Time) -> u64 {
        let lifetime = ALLOWANCE_TIMEOUTS * cx.options.election_timeout_ms * 1_000;
        let recent = self.allowances.values().filter(|(_, at)| now.since(*at) < lifetime);
        recent.map(|(bytes, _)| *bytes).min().unwrap_or(u64::MAX)
    }
}

impl Shards {
    /// Records the room that a node has for its replicas of shards that are led here.
    pub(crate) fn on_allowances(&mut self, node: NodeId, allowances: &[(ShardId, u64)], now: Time) {
        for &(shard, bytes) in allowances {
            if let Some(lead) = self.replicas.get_mut(shard).and_then(|it| it.lead.as_mut()) {
                lead.eviction.allowances.insert(node, (bytes, now));
            }
        }
    }

    /// Evicts keys from the shards led here that exceed a limit.
    #[inline]
    pub(crate) fn evict(&mut self, cx: &mut Context, now: Now) {
        if self.cache.settings.evicts() {
            self.evict_from_all(cx, now);
        }
    }

    #[inline(never)]
    fn evict_from_all(&mut self, cx: &mut Context, now: Now) {
        self.cache.search_at = Time::NEVER;
        for shard in self.replicas.shards_of(|it| it.leads).into_iter().filter(|it| *it != META) {
            let Some(replica) = self.replicas.get(shard) else { continue };
            let Some((lead, machine)) = replica.lead.as_ref().zip(replica.machine()) else {
                continue;
            };
            // With outdated settings, a database that is no cache any more would lose keys.
            let may_evict = now.time < self.cache.current_until && !lead.is_refusing();
            let allowance = lead.eviction.allowance(cx, now.time);
            let excess = machine.excess(&self.cache.settings, allowance).filter(|_| may_evict);
            let Eviction { low_water, holds_writes, .. } = lead.eviction;
            if excess.is_some() || low_water.is_some() || holds_writes {
                self.evict_from(cx, shard, excess, now);
            }
        }
    }

    fn evict_from(&mut self, cx: &mut Context, shard: ShardId, excess: Option<Excess>, now: Now) {
        let Some(Replica {
            lead: Some(lead), state: State::Serving(machine), raft, applied, ..
        }) = self.replicas.get_mut(shard)
        else {
            return;
        };
        let (eviction, memory) = (&mut lead.eviction, machine.memory());
        eviction.low_water = excess.map(|_| eviction.low_water.unwrap_or(memory).min(memory));
        let Some((excess, low_water)) = excess.zip(eviction.low_water) else {
            eviction.holds_writes = false;
            return;
        };
        let is_outrun = excess.outruns_eviction(memory - low_water);
        if *applied < eviction.proposed {
            eviction.holds_writes = is_outrun;
            return;
        }
        eviction.holds_writes &= is_outrun;
        if now.time >= eviction.not_before {
            let choice = eviction.evictor.choose(machine, excess);
            let has_keys = choice != Choice::Nothing;
            eviction.holds_writes = is_outrun && has_keys;
            eviction.not_before = now.time + if has_keys { STEP_MICROS } else { PAUSE_MICROS };
            if let Choice::Entry(entry) = choice {
                eviction.proposed = raft.last_index().next();
                eviction.was_above_limit = excess.is_above_limit();
                let (id, payload) = (lead.next_id(), Payload::new(entry));
                self.step(cx, shard, Input::Propose { id, payload }, now);
            }
        }
        if let Some(Replica { lead: Some(lead), raft, .. }) = self.replicas.get_mut(shard) {
            // The core may have refused the proposal.
            lead.eviction.proposed = lead.eviction.proposed.min(raft.last_index());
            self.cache.search_at = self.cache.search_at.min(lead.eviction.not_before);
        }
    }
}
