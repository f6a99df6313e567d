//! Recovers transactions whose coordinator has failed (P16).
//!
//! Several times a second, each leader checks its shard for transactions whose coordinator is gone
//! or too slow. The primary shard decides their outcome. A live coordinator that is mistaken for
//! dead loses only one attempt. Followers do the same for locks that have outlived every timeout,
//! because a follower may reach the primary shard when its leader does not.
//!
//! A transaction's age includes its wait in the shard's lock queue. So a queue of orphans ends
//! after one timeout. The node measures that age by its own clock, since a shard's clock needs
//! entries.
//!
//! A leader with a full disk rejects the coordinators' decisions like other writes. So the leader
//! itself ends all transactions that hold locks in its shard, using the log's reserved space, and
//! reads continue.
//!
//! Invariant: recovery delivers only the primary shard's decision. So the timeouts here affect only
//! how long keys stay locked, never whether a transaction is atomic.

use std::collections::BTreeMap;

use flotilla_kv::rare::{Branch, Limit};
use flotilla_kv::{OpenTransaction, TransactionId, TransactionRole};
use flotilla_node_base::event::Now;
use flotilla_node_base::facts::Facts;
use flotilla_node_io::Io;
use flotilla_node_io::transport::peers::Peer;
use flotilla_node_shards::Shards;
use flotilla_node_shards::leader::LeaderState;
use flotilla_node_shards::replicas::Flags;
use flotilla_raft::Time;
use flotilla_shard::{NodeId, ShardId};

use super::second_phase::{Decision, SecondPhase};
use super::{Coordinator, CoordinatorEnv};

/// The interval between checks, microseconds.
const CHECK_MICROS: u64 = 100_000;

/// The same in a simulation that shrinks the interval, so that recovery races with coordinators.
const SHRUNK_CHECK_MICROS: u64 = 2_000;

/// A decision up to this length may always use the reserve of a full disk.
const SHORT_DECISION_BYTES: usize = 1 << 10;

/// Longer decisions use at most this much of the reserve while the disk stays full; further ones
/// wait for free space. A log that has used up its reserve could not even store a vote.
const RESERVE_BYTES_MAX: usize = 128 << 10;

/// The state of the search for *orphans*: transactions that their coordinator will not end.
#[derive(Debug, Default)]
pub(super) struct Recovery {
    /// The time of the next check.
    check_at: Time,
    /// No transaction counts as too old before this time, since a coordinator runs a long job.
    locks_kept_until: Time,
    /// When a check first saw each transaction in the lock queue of a local replica.
    queued_at: BTreeMap<(ShardId, TransactionId), Time>,
    /// The bytes of long decisions that recovery has sent since the disk last had free space.
    used_reserve_bytes: usize,
}

impl Recovery {
    /// Charges a decision of this length to the *reserve*, the space that a log keeps for a full
    /// disk. Returns false if it does not fit.
    pub(super) fn try_use_reserve(&mut self, bytes: usize) -> bool {
        let used_bytes = self.used_reserve_bytes + bytes.saturating_sub(SHORT_DECISION_BYTES);
        if used_bytes > RESERVE_BYTES_MAX {
            return false;
        }
        self.used_reserve_bytes = used_bytes;
        true
    }

    /// Records the transactions that have entered a lock queue, and forgets those that have left.
    fn note_queued(&mut self, shards: &mut Shards, now: Time) {
        let before = std::mem::take(&mut self.queued_at);
        for shard in shards.replicas.shards_of(|summary| summary.has(Flags::TRANSACTIONS)) {
            let Some(replica) = shards.replicas.get(shard) else { continue };
            let Some(machine) = replica.machine() else { continue };
            for id in machine.queued_transactions() {
                let first_seen_at = before.get(&(shard, id)).copied().unwrap_or(now);
                self.queued_at.insert((shard, id), first_seen_at);
            }
        }
    }

    /// The time that a transaction has spent in a shard's lock queue, by this node's clock.
    fn queued_ms(&self, shard: ShardId, id: TransactionId, now: Time) -> u64 {
        self.queued_at.get(&(shard, id)).map_or(0, |at| now.since(*at) / 1_000)
    }

    /// Whether even a live coordinator has given up a transaction of this age. Such a coordinator
    /// may be unable to reach the shard's leader with its decision.
    fn is_too_old(&self, facts: &Facts, age_ms: u64, now: Time) -> bool {
        // A long job holds its locks beyond the request timeout (P34).
        if now < self.locks_kept_until {
            return false;
        }
        age_ms >= facts.options.request_timeout_ms + facts.options.election_timeout_ms
    }
}

/// A transaction that a shard's replica must end.
struct Orphan {
    shard: ShardId,
    transaction: OpenTransaction,
    /// Whether the transaction holds locks in a shard that is led here and has a full disk. Only
    /// this node's recovery can then unlock.
    is_stuck: bool,
}

impl Coordinator {
    /// Resolves orphaned transactions in this node's shards.
    pub fn recover(&mut self, env: &mut CoordinatorEnv<'_>, shards: &mut Shards, now: Now) {
        if now.time < self.next_recovery_at(shards) {
            return;
        }
        self.recovery.check_at =
            now.time + Limit::RecoveryMicros.of(CHECK_MICROS, SHRUNK_CHECK_MICROS);
        if !shards.is_disk_full() {
            self.recovery.used_reserve_bytes = 0;
        }
        self.recovery.note_queued(shards, now.time);
        for orphan in self.orphans(env.facts, env.io, shards, now) {
            if self.is_ending(&orphan) {
                continue;
            }
            let shard = orphan.shard;
            let OpenTransaction { id, role, .. } = orphan.transaction;
            let second_phase = match role {
                // A participant never decides alone: the primary shard may have committed.
                TransactionRole::Prepared(primary) => {
                    SecondPhase::for_participant(id, ShardId(primary), shard)
                }
                // The primary shard sends its commit again, with the lent values that the call has
                // changed.
                TransactionRole::Committed(secondaries) => {
                    let machine = shards.replicas.get(shard).and_then(|replica| replica.machine());
                    let results = machine.map_or_default(|machine| machine.results_of(id));
                    let shards = secondaries.into_iter().map(ShardId).collect();
                    SecondPhase::new(id, shard, Decision::Commit, shards).with_results(results)
                }
            };
            let number = env.requests.next_number();
            self.begin_second_phase(env, number, second_phase);
        }
    }

    /// Spares the locks of live coordinators until this time.
    pub fn keep_locks_until(&mut self, until: Time) {
        self.recovery.locks_kept_until = until;
    }

    /// Whether a second phase on this node will already end an orphan.
    fn is_ending(&self, orphan: &Orphan) -> bool {
        let mut phases =
            self.work.values::<SecondPhase>().filter(|phase| phase.id() == orphan.transaction.id);
        if orphan.is_stuck {
            // A full disk rejects the coordinator's own decision, which therefore does not count.
            phases.any(SecondPhase::is_for_participant)
        } else {
            phases.next().is_some()
        }
    }

    /// The open transactions of this node's shards whose coordinators will not end them.
    fn orphans(&self, facts: &Facts, io: &Io, shards: &mut Shards, now: Now) -> Vec<Orphan> {
        let mut orphans = Vec::new();
        for shard in shards.replicas.shards_of(|summary| summary.has(Flags::TRANSACTIONS)) {
            let Some(replica) = shards.replicas.get(shard) else { continue };
            let Some(machine) = replica.machine() else { continue };
            let leads = replica.lead.is_some() && replica.is_open();
            let is_full = replica.lead.as_ref().is_some_and(LeaderState::is_refusing);
            for open in machine.open_transactions() {
                // The shard's clock stands still without entries, so this node's clock counts too.
                let logged_age_ms = machine.clock_ms().saturating_sub(open.since_ms);
                let age_ms = logged_age_ms.max(self.recovery.queued_ms(shard, open.id, now.time));
                let is_old = self.recovery.is_too_old(facts, age_ms, now.time);
                // A silent node may merely be idle, so silence counts only for an older
                // transaction.
                let is_silent = logged_age_ms >= facts.options.election_timeout_ms
                    && is_node_silent(facts, io, NodeId(open.id.node), now.time);
                let holds_locks = matches!(open.role, TransactionRole::Prepared(_));
                let is_stuck = is_full && holds_locks;
                let is_orphan = if leads {
                    is_old || is_silent || is_stuck || self.is_gone(facts, io, open.id)
                } else {
                    // The leader has had its time, and perhaps can't reach the primary shard.
                    is_old && holds_locks
                };
                if Branch::OrphanRecovered.or(is_orphan) {
                    orphans.push(Orphan { shard, transaction: open, is_stuck });
                }
            }
        }
        orphans
    }

    /// Whether a transaction's coordinator is disconnected, has restarted or has forgotten it.
    fn is_gone(&self, facts: &Facts, io: &Io, id: TransactionId) -> bool {
        if id.node == facts.me.0 {
            let is_known = self.knows(id.number);
            return id.incarnation != facts.origin.incarnation || !is_known;
        }
        let node = NodeId(id.node);
        let origin = io.peers.map.get(&node).and_then(Peer::origin);
        !io.peers.is_linked(node)
            || origin.is_none_or(|origin| origin.incarnation != id.incarnation)
    }

    /// When [`Coordinator::recover`] next has work to do.
    pub fn next_recovery_at(&self, shards: &Shards) -> Time {
        if shards.replicas.summary().has(Flags::TRANSACTIONS) {
            self.recovery.check_at
        } else {
            Time::NEVER
        }
    }
}

/// Whether a node has sent nothing for an election timeout.
fn is_node_silent(facts: &Facts, io: &Io, node: NodeId, now: Time) -> bool {
    let timeout_micros = facts.options.election_timeout_ms * 1_000;
    io.peers.map.get(&node).is_some_and(|peer| now.since(peer.heard_at) >= timeout_micros)
}
