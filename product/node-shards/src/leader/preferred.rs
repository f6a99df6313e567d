//! Transfers leadership back to a shard's preferred leader, the first of its replicas. Any other
//! leader starts the transfer after a delay, if the preferred replica keeps up.
//!
//! After a failure, leaders are placed by chance: too many on one node, or spread over many nodes
//! of one machine, where each further node costs packets, wakeups and writes.
//!
//! Invariants: unless the cluster spreads its leaders, a leadership that was transferred on purpose
//! is not transferred back soon; after each attempt, whether it failed or the leadership came back,
//! the delay doubles. Both expire after a while.

use flotilla_kv::index_catalog::Catalog;
use flotilla_node_base::event::Notice;
use flotilla_node_base::facts::Facts;
use flotilla_node_base::small_map::SmallMap;
use flotilla_node_io::Io;
use flotilla_raft::{Input, Time};
use flotilla_shard::{Membership, ShardId};

use crate::replica::Replica;
use crate::replicas::Replicas;

/// The longest delay, as a multiple of the initial delay.
const DELAY_FACTOR_MAX: u64 = 64;

/// After a change of the cluster map the delay is the usual one divided by this number.
const SOON_PARTS: u64 = 20;

/// The shards that this node leads, or has led, instead of their preferred leaders.
#[derive(Debug, Default)]
pub struct Handbacks(SmallMap<ShardId, PendingHandback>);

/// The transfer schedule of a shard that prefers another node.
#[derive(Clone, Copy, Debug)]
struct PendingHandback {
    /// The time at which this node last became leader.
    since: Time,
    /// The time of the next transfer attempt, if this node still leads.
    until: Time,
    /// The current delay, microseconds.
    delay: u64,
    /// The longest delay, microseconds.
    delay_max: u64,
}

impl Handbacks {
    /// The time of the next transfer attempt.
    pub fn deadline(&self) -> Time {
        self.0.values().map(|handback| handback.until).min().unwrap_or(Time::NEVER)
    }

    /// Schedules the transfer to the preferred leader after a local replica has become leader.
    ///
    /// The leadership `was_handed` if the former leader has transferred it. `catalog` has the
    /// definitions of the search indexes.
    pub(crate) fn on_elected(
        &mut self,
        facts: &Facts,
        io: &Io,
        replica: &Replica,
        catalog: &Catalog,
        was_handed: bool,
        now: Time,
    ) {
        let first = facts.options.preferred_leader_delay_ms * 1_000;
        let Some(preferred_leader) = replica
            .preferred_leader(&facts.members)
            .filter(|preferred_leader| *preferred_leader != replica.id)
        else {
            return;
        };
        // A transfer usually means that the preferred node should not lead. But a node that has
        // given its shards away because it stops wants them back after its restart.
        let peer = replica.node_of(preferred_leader).and_then(|node| io.peers.map.get(&node));
        let has_stopped = peer.is_some_and(|peer| peer.stop_ticket.is_some());
        // So does a node that is unfit to lead only while it rebuilds its search indexes.
        let may_recover = !catalog.is_empty() && peer.is_some_and(|it| !it.is_fit);
        // Where leaders are spread, one stall must not unbalance the cluster for long.
        let stays =
            was_handed && !has_stopped && !may_recover && !facts.members.settings.spreads_leaders;
        // A delay of 0 turns the transfers off.
        if first > 0 {
            self.begin(replica.shard, stays, first, now);
        }
    }

    /// After a map change, schedules early transfers for the shards with a new placement.
    pub(crate) fn follow_placements(
        &mut self,
        facts: &Facts,
        replicas: &Replicas,
        before: &Membership,
        now: Time,
    ) {
        let soon = facts.options.preferred_leader_delay_ms * 1_000 / SOON_PARTS;
        for shard in replicas.shards_with_lead() {
            if soon > 0 && facts.members.voters_of(shard) != before.voters_of(shard) {
                // The delays of earlier attempts concern the former placement.
                self.0.remove(&shard);
                self.begin(shard, false, soon, now);
            }
        }
    }

    /// Returns the Raft input for a transfer that is due; `None` if the transfer must wait or is
    /// needless. The leader `is_copying` while it keeps its log for a replica that catches up.
    pub(crate) fn attempt(
        &mut self,
        facts: &Facts,
        io: &mut Io,
        replica: &mut Replica,
        is_copying: bool,
        now: Time,
    ) -> Option<Input> {
        let shard = replica.shard;
        let preferred = replica.preferred_leader(&facts.members).filter(|id| *id != replica.id);
        let node = preferred.and_then(|id| replica.node_of(id));
        let (Some(to), Some(lead)) = (preferred, &mut replica.lead) else {
            self.end(shard);
            return None;
        };
        let node = node.filter(|node| io.may_hand_back(facts, shard, *node, now));
        let peer = node.and_then(|node| io.peers.map.get(&node));
        // Another leader would keep no log for a replica that this one is copying to (P24), and a
        // long script would fail with its leader (P34).
        let must_stay = is_copying || lead.trials.place().is_some();
        if must_stay || !peer.is_some_and(|peer| peer.link.is_some() && peer.is_fit) {
            return None;
        }
        let id = lead.next_id();
        self.note_attempt(shard, now);
        io.notice(Notice::TransfersToPreferred { shard });
        Some(Input::TransferLeadership { id, to })
    }

    /// Schedules a shard's transfer. `was_handed` means that this node was made leader on purpose,
    /// and then keeps the shard for the longest delay. `first` is the initial delay, microseconds.
    fn begin(&mut self, shard: ShardId, was_handed: bool, first: u64, now: Time) {
        let delay_max = first * DELAY_FACTOR_MAX;
        // The doubled delay counts only if this node has led the shard lately.
        let before =
            self.0.get(&shard).filter(|handback| now.since(handback.since) <= 2 * delay_max);
        let delay = match before {
            _ if was_handed => delay_max,
            Some(handback) => handback.delay,
            None => first,
        };
        self.0.insert(shard, PendingHandback { since: now, until: now + delay, delay, delay_max });
    }

    /// Returns the shards that are due, and schedules their next check after the same delay.
    pub(crate) fn take_due(&mut self, now: Time) -> Vec<ShardId> {
        let due = self.0.iter_mut().filter(|(_, handback)| handback.until <= now);
        due.map(|(shard, handback)| {
            handback.until = now + handback.delay;
            *shard
        })
        .collect()
    }

    /// Records a transfer attempt and doubles the delay, since each attempt stalls the shard's
    /// writes and may fail or be undone.
    fn note_attempt(&mut self, shard: ShardId, now: Time) {
        if let Some(handback) = self.0.get_mut(&shard) {
            handback.delay = (handback.delay * 2).min(handback.delay_max);
            handback.until = now + handback.delay;
        }
    }

    /// Cancels the transfer of a shard that another node leads now.
    fn end(&mut self, shard: ShardId) {
        if let Some(handback) = self.0.get_mut(&shard) {
            handback.until = Time::NEVER;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SHARD: ShardId = ShardId(1);

    #[test]
    fn who_comes_back_waits_longer_each_time() {
        let mut handbacks = Handbacks::default();
        assert_eq!(handbacks.deadline(), Time::NEVER);
        let mut now = Time(1_000);
        for delay in [10, 20, 40, 80, 160, 320, 640, 640] {
            handbacks.begin(SHARD, false, 10, now);
            assert_eq!(handbacks.deadline(), now + delay);
            assert_eq!(handbacks.take_due(now), []);
            now = now + delay;
            assert_eq!(handbacks.take_due(now), [SHARD]);
            assert_eq!(handbacks.deadline(), now + delay, "the transfer is retried");
            handbacks.note_attempt(SHARD, now);
            handbacks.end(SHARD);
            assert_eq!(handbacks.deadline(), Time::NEVER);
        }
        now = now + 1_300;
        handbacks.begin(SHARD, false, 10, now);
        assert_eq!(handbacks.deadline(), now + 10, "the backoff has expired");
    }

    #[test]
    fn what_was_handed_over_is_not_handed_back_soon() {
        let mut handbacks = Handbacks::default();
        handbacks.begin(SHARD, true, 10, Time(0));
        assert_eq!(handbacks.deadline(), Time(640));
    }
}
