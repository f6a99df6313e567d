//! The leader's side of eviction (P27): when it proposes an eviction entry, and when writes wait.
//!
//! One eviction entry is in flight at a time. Eviction begins a little below a limit. If writers
//! are faster, their commands wait while eviction makes progress, and are never refused. Above
//! the limit, reads follow the entry in flight: Redis evicts before the next command.
//!
//! Each node with a replica reports its allowance (`cache.rs`). The *excess* is the amount by which
//! the table exceeds the lowest allowance, or a cache database its budget. The leader chooses the
//! keys, and an entry removes them on all replicas, so that all keep the same keys.
//!
//! `root/capacity.rs` takes a [`step`] in each pass of a turn, before the leader proposes its
//! writes. A *search* looks for the keys of the next entry, and may take several steps.

use flotilla_kv::eviction::{Choice, Evictor, Excess};
use flotilla_node_base::facts::Facts;
use flotilla_node_base::small_map::SmallMap;
use flotilla_raft::{Index, Payload, RequestId, Time};
use flotilla_shard::{NodeId, ShardId};

use crate::cache::Cache;
use crate::replica::{Replica, State};
use crate::replicas::Replicas;

/// A node's allowance counts for this many election timeouts. The node renews it several times a
/// second.
pub const ALLOWANCE_TIMEOUTS: u64 = 5;
/// The pause after a search that has found nothing to evict, microseconds.
const PAUSE_MICROS: u64 = 100_000;
/// The pause within a search, or after a refused proposal, microseconds.
const STEP_MICROS: u64 = 100;

/// The eviction in a shard during one term.
#[derive(Debug, Default)]
pub struct Eviction {
    /// The bytes that each node with a replica has room for, and the time of that report.
    pub allowances: SmallMap<NodeId, (u64, Time)>,
    /// The state of the search for keys.
    evictor: Evictor,
    /// The index of the last eviction entry. The entry is in flight until that index is applied.
    proposed: Index,
    /// Whether the keys were above their limit when that entry was proposed.
    was_above_limit: bool,
    /// No search begins before this time.
    not_before: Time,
    /// The least size of the shard since it has had an excess, bytes; `None` without an excess.
    /// Growth above this size shows that the writers are faster than eviction.
    low_water: Option<u64>,
    /// Whether staged writes wait.
    pub(super) holds_writes: bool,
}

impl Eviction {
    /// The index that new reads wait for, given their read index. Above the limit that includes the
    /// eviction entry, since Redis evicts before the next command.
    pub(super) fn read_index(&self, index: Index) -> Index {
        if self.was_above_limit { index.max(self.proposed) } else { index }
    }

    /// Whether the shard has keys to evict.
    pub(super) fn has_excess(&self) -> bool {
        self.low_water.is_some()
    }

    /// The lowest recent allowance; `u64::MAX` without any. The report of a silent node expires, so
    /// that a dead node evicts no keys.
    pub fn allowance(&self, facts: &Facts, now: Time) -> u64 {
        let lifetime = ALLOWANCE_TIMEOUTS * facts.options.election_timeout_ms * 1_000;
        let recent = self.allowances.values().filter(|(_, at)| now.since(*at) < lifetime);
        recent.map(|(bytes, _)| *bytes).min().unwrap_or(u64::MAX)
    }
}

/// The outcome of a leader's turn at eviction.
pub(crate) enum EvictionStep {
    /// The shard has no excess, or waits for its entry in flight.
    Nothing,
    /// The search for keys goes on later.
    Searching,
    /// The caller must propose this entry.
    Propose(RequestId, Payload),
}

/// Records the room that a node has for its replicas of shards that are led here.
pub(crate) fn on_allowances(
    replicas: &mut Replicas,
    node: NodeId,
    allowances: &[(ShardId, u64)],
    now: Time,
) {
    for &(shard, bytes) in allowances {
        if let Some(lead) = replicas.lead_mut(shard) {
            lead.eviction.allowances.insert(node, (bytes, now));
        }
    }
}

/// Takes the next step in a shard that this node leads. Unless the result is `Nothing`, the caller
/// must follow with [`end_step`].
pub(crate) fn step(
    facts: &Facts,
    replicas: &mut Replicas,
    cache: &Cache,
    shard: ShardId,
    now: Time,
) -> EvictionStep {
    let Some(replica) = replicas.get(shard) else { return EvictionStep::Nothing };
    let Some((lead, machine)) = replica.lead.as_ref().zip(replica.machine()) else {
        return EvictionStep::Nothing;
    };
    // With outdated settings, a database that is no cache any more would lose keys. A leader with a
    // full disk proposes no eviction either.
    let may_evict = cache.has_current_settings(now) && !lead.is_refusing();
    let allowance = lead.eviction.allowance(facts, now);
    let excess = if may_evict { machine.excess(cache.settings(), allowance) } else { None };
    let Eviction { low_water, holds_writes, .. } = lead.eviction;
    if excess.is_none() && low_water.is_none() && !holds_writes {
        return EvictionStep::Nothing;
    }
    replicas
        .get_mut(shard)
        .map_or(EvictionStep::Nothing, |replica| evict_from(replica, excess, now))
}

/// Searches for keys to evict, and decides whether writes wait. Without an `excess`, releases them.
fn evict_from(replica: &mut Replica, excess: Option<Excess>, now: Time) -> EvictionStep {
    let Replica { lead: Some(lead), state: State::Serving(machine), raft, applied, .. } = replica
    else {
        return EvictionStep::Nothing;
    };
    let eviction = &mut lead.eviction;
    let memory = machine.memory();
    eviction.low_water = excess.map(|_| eviction.low_water.unwrap_or(memory).min(memory));
    let Some((excess, low_water)) = excess.zip(eviction.low_water) else {
        eviction.holds_writes = false;
        return EvictionStep::Nothing;
    };
    // The writers outrun eviction if the shard has grown by much since it has had an excess.
    let is_outrun = excess.outruns_eviction(memory - low_water);
    // A second entry could choose the same keys again.
    if *applied < eviction.proposed {
        eviction.holds_writes = is_outrun;
        return EvictionStep::Nothing;
    }
    eviction.holds_writes &= is_outrun;
    // The pass that releases the barrier takes the next step.
    if lead.reads.barriers.hold_writes() {
        return EvictionStep::Nothing;
    }
    if now < eviction.not_before {
        return EvictionStep::Searching;
    }
    let choice = eviction.evictor.choose(machine, excess);
    let has_keys = choice != Choice::Nothing;
    // Writes wait only for an eviction that can make progress.
    eviction.holds_writes = is_outrun && has_keys;
    eviction.not_before = now + if has_keys { STEP_MICROS } else { PAUSE_MICROS };
    let Choice::Entry(entry) = choice else { return EvictionStep::Searching };
    eviction.proposed = raft.last_index().next();
    eviction.was_above_limit = excess.is_above_limit();
    EvictionStep::Propose(lead.next_id(), Payload::new(entry))
}

/// Ends a step, after its proposal if any. Returns the time of the next step, if the replica leads.
pub(crate) fn end_step(replica: &mut Replica) -> Option<Time> {
    let eviction = &mut replica.lead.as_mut()?.eviction;
    // If the core has refused the proposal, no entry is in flight, and the next step must not wait
    // for one.
    eviction.proposed = eviction.proposed.min(replica.raft.last_index());
    Some(eviction.not_before)
}
