//! Grants of memory: the limit that a leader writes into each entry for its requests (P41).
//!
//! Each node reports its *spare* memory to all others, and a leader goes by the fullest voter. All
//! shards of a node take memory at the same time, so an ordinary entry grants only a small part.
//!
//! A request that needs more waits in its shard, and each replica sees that. A node gives its
//! token to one such shard at a time: to the one that has waited longest. The leader holds its
//! writes until it has the token of all voters, and then makes a *final* grant of nearly all spare
//! memory. Under that grant the request runs, or is refused.
//!
//! The old values of a snapshot lower the spare memory only until that snapshot is written, and
//! must cause no refusal. So a snapshot with too many of them has the node's token.
//!
//! | a voter's token is | the leader waits | and then grants |
//! |---|---|---|
//! | with this shard | not at all | nearly all |
//! | with no shard, as while the voter lags | [`LAG_MICROS`] | nearly all |
//! | with another shard, or a snapshot | [`PATIENCE_MICROS`] | this shard's even part |
//!
//! Only the memory depends on these reports and times. The entry alone decides each reply.
//!
//! Invariant: a node keeps its token with a shard while it knows of an unapplied final grant there.

use flotilla_kv::Machine;
use flotilla_kv::entry::Grant;
use flotilla_kv::rare::Limit;
use flotilla_node_base::budget::Buffer;
use flotilla_node_base::facts::Facts;
use flotilla_node_base::gate::Gate;
use flotilla_node_io::Io;
use flotilla_node_io::transport::codec::{Control, MemoryReport};
use flotilla_node_io::transport::peers::SILENT_MICROS;
use flotilla_raft::{Index, Time};
use flotilla_shard::{META, NodeId, ShardId};

use crate::replica::Replica;
use crate::replicas::{Flags, Replicas};

/// The ordinary grants of all shards together are one in so many parts of the spare memory, and at
/// least so many bytes.
const ORDINARY_PARTS: u64 = 16;
const ORDINARY_BYTES_MIN: u64 = 16 << 20;
/// An ordinary entry runs on the event loop, and filling more fresh memory would hold that up.
const ORDINARY_BYTES_MAX: u64 = 32 << 20;

/// The wait for a voter that has yet to learn of the request.
const LAG_MICROS: u64 = 200_000;
/// The wait for a voter whose token is with another shard.
const PATIENCE_MICROS: u64 = 5_000_000;

/// The token of a snapshot. No other token names the meta shard, which gets no grants.
const SNAPSHOT_TOKEN: (ShardId, u64) = (META, 0);

/// A node repeats its report once its spare memory has changed by one in so many parts.
const REPORTED_CHANGE_PARTS: u64 = 16;
/// The spare memory of a simulated node that measures none.
const SIMULATED_BYTES: u64 = 1 << 40;

/// A leader's way to its next final grant.
#[derive(Debug, Default)]
pub(crate) struct Grants {
    /// Whether a request waits, and no final grant is in flight.
    is_needed: bool,
    /// The time at which the leader has first looked for the tokens.
    since: Option<Time>,
    /// Whether the next entry has a final grant.
    is_ready: bool,
    /// The last entry with a final grant.
    final_index: Index,
}

impl Grants {
    /// Looks for a waiting request, after each applied entry.
    #[inline]
    pub(crate) fn on_applied(&mut self, machine: &Machine) {
        let is_in_flight = machine.applied_index() < self.final_index.0;
        self.is_needed = machine.memory_wait().is_some() && !is_in_flight;
        if !self.is_needed {
            self.since = None;
            self.is_ready = false;
        }
    }

    /// Notes that the entry of the last grant has got this index.
    #[inline]
    pub(crate) fn on_proposed(&mut self, index: Index) {
        if self.is_ready {
            *self = Self { final_index: index, ..Self::default() };
        }
    }

    /// Whether the leader must propose nothing: each entry would try the waiting request in vain.
    #[inline]
    pub(crate) fn hold_proposals(&self) -> bool {
        self.is_needed && !self.is_ready
    }

    /// The grant of the shard's next entry; `None` for no limit.
    #[inline]
    pub(crate) fn next(
        &mut self,
        facts: &Facts,
        io: &Io,
        shard: ShardId,
        machine: &Machine,
        now: Time,
    ) -> Option<Grant> {
        let Some(spare_bytes) = spare_bytes(facts, io, shard, now) else {
            self.is_ready = self.is_needed;
            return None;
        };
        let shards = shard_count(facts);
        let of_all_shards = (spare_bytes / ORDINARY_PARTS).max(ORDINARY_BYTES_MIN).min(spare_bytes);
        let ordinary_bytes = (of_all_shards / shards).min(ORDINARY_BYTES_MAX);
        let mut bytes = Limit::Budget.of(ordinary_bytes, 0);
        if self.is_needed {
            let waited_micros = now.since(*self.since.get_or_insert(now));
            let tokens = || reports(facts, io, shard, now).map(|report| report.token);
            let is_elsewhere = tokens().flatten().any(|(other, _)| other != shard);
            // A token for an earlier request comes with the memory that was spare before it.
            let is_current = |(_, index)| index >= self.final_index.0;
            let is_lagging = !tokens().all(|token| token.is_some_and(is_current));
            if is_elsewhere {
                self.is_ready = waited_micros >= PATIENCE_MICROS;
                bytes = spare_bytes / shards;
            } else {
                self.is_ready = !is_lagging || waited_micros >= LAG_MICROS;
                bytes = spare_bytes - (shards - 1) * ordinary_bytes;
            }
        }
        Some(Grant { table_bytes_max: machine.bytes() + bytes, is_final: self.is_ready })
    }
}

/// The memory of a script's trial; `None` for no limit. A trial may never end, so it takes no
/// token, and gets its shard's even part.
pub(crate) fn trial_bytes(facts: &Facts, io: &Io, shard: ShardId) -> Option<u64> {
    Some(spare_bytes(facts, io, shard, facts.last_now.time)? / shard_count(facts))
}

/// Renews this node's report, and sends it to the peers that have an outdated one. `spare_bytes` is
/// `None` before the first measurement.
pub(crate) fn report(facts: &Facts, io: &mut Io, replicas: &Replicas, spare_bytes: Option<u64>) {
    let simulated_bytes = Limit::Budget.of(None, Some(SIMULATED_BYTES));
    let Some(spare_bytes) = spare_bytes.or(simulated_bytes) else { return };
    let token = next_token(facts, replicas, io.memory_report.and_then(|report| report.token));
    let report = MemoryReport { spare_bytes, token };
    io.memory_report = Some(report);
    if !facts.has(Gate::MeteredMemory) {
        return;
    }
    let is_current = |sent: MemoryReport| {
        sent.token == token
            && sent.spare_bytes.abs_diff(spare_bytes) <= sent.spare_bytes / REPORTED_CHANGE_PARTS
    };
    let mut outdated: Vec<NodeId> = Vec::new();
    for (node, peer) in io.peers.map.iter_mut() {
        if peer.link.is_some() && !peer.memory_report_sent.is_some_and(is_current) {
            peer.memory_report_sent = Some(report);
            outdated.push(*node);
        }
    }
    for node in outdated {
        io.queue_control(node, &Control::Memory(report));
    }
}

/// The shard that gets this node's token, with the entry in which its request began to wait.
fn next_token(
    facts: &Facts,
    replicas: &Replicas,
    present: Option<(ShardId, u64)>,
) -> Option<(ShardId, u64)> {
    let present = present.filter(|token| *token != SNAPSHOT_TOKEN);
    let is_in_use = |replica: &Replica| {
        let is_in_flight =
            replica.lead.as_ref().is_some_and(|it| it.grants.final_index > replica.applied);
        is_in_flight || replica.is_offloaded()
    };
    if present.and_then(|(shard, _)| replicas.get(shard)).is_some_and(is_in_use) {
        return present;
    }
    // Deleted values count as spare memory, and are about to be freed.
    if present.is_none() && replicas.summary().has(Flags::GARBAGE) {
        return None;
    }
    let wait_of = |replica: &Replica| Some((replica.machine()?.memory_wait()?, replica.shard));
    let waits = replicas.values().filter_map(wait_of);
    let (wait, shard) = waits.min_by_key(|(wait, shard)| (wait.since_ms, *shard))?;
    let budget = &facts.budget;
    let awaits_snapshot =
        budget.is_exceeded() && budget.used[Buffer::Snapshots] > budget.old_values_hard_limit();
    Some(if awaits_snapshot { SNAPSHOT_TOKEN } else { (shard, wait.index) })
}

/// The spare memory of a shard's fullest voter; `None` if the shard's entries have no grants.
#[inline]
fn spare_bytes(facts: &Facts, io: &Io, shard: ShardId, now: Time) -> Option<u64> {
    if shard == META || !facts.has(Gate::MeteredMemory) {
        return None;
    }
    reports(facts, io, shard, now).map(|report| report.spare_bytes).min()
}

/// The reports of a shard's voters. A voter that is down or hangs must not block the others.
fn reports(
    facts: &Facts,
    io: &Io,
    shard: ShardId,
    now: Time,
) -> impl Iterator<Item = MemoryReport> {
    facts.members.voters_of(shard).iter().filter_map(move |node| {
        if *node == facts.me {
            return io.memory_report;
        }
        let peer = io.peers.map.get(node)?;
        let is_heard = peer.link.is_some() && now.since(peer.heard_at) < SILENT_MICROS;
        peer.memory_report.filter(|_| is_heard)
    })
}

fn shard_count(facts: &Facts) -> u64 {
    facts.data_shards.len().max(1) as u64
}
