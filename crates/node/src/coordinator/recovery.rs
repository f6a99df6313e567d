//! Recovers transactions whose coordinator has failed (P16).
//!
//! Several times a second, each leader checks its shard for transactions whose coordinator is gone
//! or too slow. The primary shard decides their outcome. A live coordinator that is mistaken for
//! dead loses only one attempt. Followers do the same for locks that have outlived every timeout,
//! because a follower may reach the primary when its leader does not.
//!
//! A transaction's age includes its wait in the lock queue, so a queue of orphans ends after one
//! timeout. The node measures that age by its own clock, since a shard's clock needs entries.
//!
//! A leader with a full disk rejects the coordinators' decisions like other writes. So the leader
//! itself ends all transactions that hold locks in its shard, using the log's reserved space, and
//! reads continue.

use flotilla_kv::rare::{Branch, Limit};
use flotilla_kv::{Machine, OpenTransaction, TransactionId, TransactionRole};
use flotilla_raft::Time;
use flotilla_shard::{NodeId, ShardId};

use super::second_phase::{Decision, SecondPhase};
use super::{Coordinator, CoordinatorIo};
use crate::context::Context;
use crate::event::Now;
use crate::shards::Shards;
use crate::shards::leader::LeaderState;
use crate::transport::peers::Peer;

/// The interval between checks, microseconds.
const CHECK_MICROS: u64 = 100_000;

/// A transaction that a shard's replica must end.
struct Orphan {
    shard: ShardId,
    transaction: OpenTransaction,
    /// Whether the shard holds locks and has a full disk, so that only its own leader can unlock.
    is_stuck: bool,
}

impl Coordinator {
    /// Resolves orphaned transactions in this node's shards.
    pub(crate) fn recover(&mut self, io: &mut CoordinatorIo<'_>, shards: &mut Shards, now: Now) {
        if now.time < self.next_recovery_at(shards) {
            return;
        }
        self.check_at = now.time + Limit::RecoveryMicros.of(CHECK_MICROS, 2_000);
        if !shards.is_disk_full {
            self.used_reserve_bytes = 0;
        }
        self.note_queued(shards, now.time);
        for Orphan { shard, transaction, is_stuck } in self.orphans(io.cx, shards, now) {
            let OpenTransaction { id, role, .. } = transaction;
            let is_ending =
                |phase: &SecondPhase| phase.id() == id && (phase.is_for_participant() || !is_stuck);
            // A full disk rejects the coordinator's own decision, which therefore does not count.
            if self.work.values::<SecondPhase>().any(is_ending) {
                continue;
            }
            let second_phase = match role {
                // A participant never decides alone: the primary may have committed.
                TransactionRole::Prepared(primary) => {
                    SecondPhase::for_participant(id, ShardId(primary), shard)
                }
                TransactionRole::Committed(secondaries) => {
                    let machine = shards.replicas.get(shard).and_then(|it| it.machine());
                    let results = machine.map(|it| it.results_of(id)).unwrap_or_default();
                    let shards = secondaries.into_iter().map(ShardId).collect();
                    SecondPhase::new(id, shard, Decision::Commit, shards).with_results(results)
                }
            };
            let number = io.requests.next_number();
            self.begin_second_phase(io, number, second_phase);
        }
    }

    /// Spares the locks of live coordinators until this time.
    pub(crate) fn keep_locks_until(&mut self, until: Time) {
        self.locks_kept_until = until;
    }

    /// Records the transactions that have entered a lock queue, and forgets those that have left.
    fn note_queued(&mut self, shards: &mut Shards, now: Time) {
        let before = std::mem::take(&mut self.queued_at);
        for shard in shards.replicas.shards_of(|it| it.has_transactions) {
            let machine = shards.replicas.get(shard).and_then(|it| it.machine());
            for id in machine.into_iter().flat_map(Machine::queued_transactions) {
                self.queued_at.insert((shard, id), *before.get(&(shard, id)).unwrap_or(&now));
            }
        }
    }

    /// The open transactions of this node's shards whose coordinators will not end them.
    fn orphans(&self, cx: &Context, shards: &mut Shards, now: Now) -> Vec<Orphan> {
        // By then the coordinator has given up, but a deaf one can't find the leader to tell.
        let age_ms_max = cx.options.request_timeout_ms + cx.options.election_timeout_ms;
        let mut orphans = Vec::new();
        for shard in shards.replicas.shards_of(|it| it.has_transactions) {
            let Some(replica) = shards.replicas.get(shard) else { continue };
            let Some(machine) = replica.machine() else { continue };
            let leads = replica.lead.is_some() && replica.is_open();
            let is_full = replica.lead.as_ref().is_some_and(LeaderState::is_refusing);
            for open in machine.open_transactions() {
                let age_ms = machine.clock_ms().saturating_sub(open.since_ms);
                let is_silent =
                    age_ms >= cx.options.election_timeout_ms && cx.is_silent(open.id.node, now);
                let holds_locks = matches!(open.role, TransactionRole::Prepared(_));
                let queued_at = self.queued_at.get(&(shard, open.id));
                let age_ms = queued_at.map_or(0, |at| now.time.since(*at) / 1_000).max(age_ms);
                let is_old = age_ms >= age_ms_max && now.time >= self.locks_kept_until;
                let is_stuck = is_full && holds_locks;
                let is_orphan = if leads {
                    is_old || is_silent || is_stuck || self.is_gone(cx, open.id)
                } else {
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
    fn is_gone(&self, cx: &Context, id: TransactionId) -> bool {
        if id.node == cx.me.0 {
            let is_known = self.knows(id.number);
            return id.incarnation != cx.origin.incarnation || !is_known;
        }
        let node = NodeId(id.node);
        let origin = cx.peers.map.get(&node).and_then(Peer::origin);
        !cx.peers.is_linked(node)
            || origin.is_none_or(|origin| origin.incarnation != id.incarnation)
    }

    /// When [`Coordinator::recover`] next has work to do.
    pub(crate) fn next_recovery_at(&self, shards: &Shards) -> Time {
        if shards.replicas.summary().has_transactions { self.check_at } else { Time::NEVER }
    }
}

impl Context {
    /// Whether a node has sent nothing for an election timeout. The node may merely be idle.
    fn is_silent(&self, node: u32, now: Now) -> bool {
        let peer = self.peers.map.get(&NodeId(node));
        let timeout = self.options.election_timeout_ms * 1_000;
        peer.is_some_and(|peer| now.time.since(peer.heard_at) >= timeout)
    }
}
