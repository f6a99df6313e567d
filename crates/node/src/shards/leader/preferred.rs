//! Leadership goes home: a shard prefers a node, the first of its replicas. Another one that leads
//! it hands it over after a while, if that node keeps up.
//!
//! After a failure leaders are where chance has put them: too many on one node, or on many nodes of
//! one machine, where each more costs packets, wake-ups and writes.
//!
//! Invariants: a lead that somebody has handed over is not handed back soon, since there was a
//! reason; after each attempt, whether it failed or the lead came back, the next one waits twice as
//! long. Both are forgotten after a while.

use flotilla_raft::{Input, ReplicaId, Time};
use flotilla_shard::{Membership, ShardId};

use crate::context::Context;
use crate::event::{Notice, Now};
use crate::shards::Shards;
use crate::small_map::SmallMap;

/// However often a lead comes back, it waits at most so many times as long as at first.
const WAITS_MAX: u64 = 64;

/// After a change of the map a leader waits for one of this many parts of the usual time.
const SOON_PARTS: u64 = 20;

/// What this node leads in the place of others, or has led.
#[derive(Debug, Default)]
pub(crate) struct Away(SmallMap<ShardId, Stay>);

/// A shard that prefers another node.
#[derive(Clone, Copy, Debug)]
struct Stay {
    /// When this node got the lead last.
    since: Time,
    /// When it hands it over, if it still has it.
    until: Time,
    /// How long it waits for that, microseconds.
    waits: u64,
    /// How long at most.
    most: u64,
}

impl Away {
    /// When something is to be handed over.
    pub(crate) fn deadline(&self) -> Time {
        self.0.values().map(|stay| stay.until).min().unwrap_or(Time::NEVER)
    }

    /// This node leads a shard that prefers another one; `was_handed` if somebody wanted it to.
    fn begin(&mut self, shard: ShardId, was_handed: bool, first: u64, now: Time) {
        let most = first * WAITS_MAX;
        let before = self.0.get(&shard).filter(|stay| now.since(stay.since) <= 2 * most);
        let waits = match before {
            _ if was_handed => most,
            Some(stay) => stay.waits,
            None => first,
        };
        self.0.insert(shard, Stay { since: now, until: now + waits, waits, most });
    }

    /// The shards whose time has come. They are asked about again as much later.
    fn take_due(&mut self, now: Time) -> Vec<ShardId> {
        let due = self.0.iter_mut().filter(|(_, stay)| stay.until <= now);
        due.map(|(shard, stay)| {
            stay.until = now + stay.waits;
            *shard
        })
        .collect()
    }

    /// The shard is handed over now: its writes wait for that. If it fails, or the lead comes back,
    /// it is not done again so soon.
    fn hand_over(&mut self, shard: ShardId, now: Time) {
        if let Some(stay) = self.0.get_mut(&shard) {
            stay.waits = (stay.waits * 2).min(stay.most);
            stay.until = now + stay.waits;
        }
    }

    /// The shard is led by somebody else now.
    fn end(&mut self, shard: ShardId) {
        if let Some(stay) = self.0.get_mut(&shard) {
            stay.until = Time::NEVER;
        }
    }
}

impl Shards {
    /// A replica here has begun to lead.
    pub(crate) fn note_away(
        &mut self,
        cx: &mut Context,
        shard: ShardId,
        was_handed: bool,
        now: Now,
    ) {
        let Some(replica) = self.replicas.get(shard) else { return };
        let first = cx.options.home_ms * 1_000;
        let Some(home) = replica.home(&cx.members).filter(|home| *home != replica.id) else {
            return;
        };
        // A node that hands over since it stops wants its shards back after its restart.
        let peer = replica.node_of(home).and_then(|node| cx.peers.map.get(&node));
        let has_stopped = peer.is_some_and(|peer| peer.stop_ticket.is_some());
        if first > 0 {
            self.away.begin(shard, was_handed && !has_stopped, first, now.time);
        }
    }

    /// The map has changed: shards with a new placement go to their preferred leaders soon.
    pub(crate) fn follow_preferred_leaders(
        &mut self,
        cx: &Context,
        before: &Membership,
        now: Time,
    ) {
        let soon = cx.options.home_ms * 1_000 / SOON_PARTS;
        for shard in self.shards_with_lead() {
            if soon > 0 && cx.members.voters_of(shard) != before.voters_of(shard) {
                self.away.0.remove(&shard);
                self.away.begin(shard, false, soon, now);
            }
        }
    }

    /// Transfers the leadership of a shard to the best of the `wanted` voters whose node is fit.
    /// Returns whether there is one.
    pub(crate) fn hand_over(
        &mut self,
        cx: &mut Context,
        shard: ShardId,
        wanted: impl Fn(ReplicaId) -> bool,
        now: Now,
    ) -> bool {
        let Some(replica) = self.replicas.get_mut(shard) else { return false };
        let to = replica.raft.best_successor_of(|id| {
            let peer = replica.node_of(id).and_then(|node| cx.peers.map.get(&node));
            wanted(id) && peer.is_some_and(|peer| peer.link.is_some() && peer.is_fit)
        });
        let (Some(to), Some(lead)) = (to, &mut replica.lead) else { return false };
        let id = lead.next_id();
        self.step(cx, shard, Input::TransferLeadership { id, to }, now);
        true
    }

    /// Hands over what is due, to nodes that are fit to lead. Others are asked about again later.
    pub(crate) fn lead_home(&mut self, cx: &mut Context, now: Now) {
        if now.time < self.away.deadline() {
            return;
        }
        for shard in self.away.take_due(now.time) {
            let Some(replica) = self.replicas.get_mut(shard) else { continue };
            let home = replica.home(&cx.members).filter(|home| *home != replica.id);
            let node = home.and_then(|home| replica.node_of(home));
            let (Some(to), Some(lead)) = (home, &mut replica.lead) else {
                self.away.end(shard);
                continue;
            };
            let peer = node.and_then(|node| cx.peers.map.get(&node));
            if peer.is_some_and(|peer| peer.link.is_some() && peer.is_fit) {
                let id = lead.next_id();
                self.away.hand_over(shard, now.time);
                cx.notice(Notice::GoesHome { shard });
                self.step(cx, shard, Input::TransferLeadership { id, to }, now);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SHARD: ShardId = ShardId(1);

    #[test]
    fn who_comes_back_waits_longer_each_time() {
        let mut away = Away::default();
        assert_eq!(away.deadline(), Time::NEVER);
        let mut now = Time(1_000);
        for waits in [10, 20, 40, 80, 160, 320, 640, 640] {
            away.begin(SHARD, false, 10, now);
            assert_eq!(away.deadline(), now + waits);
            assert_eq!(away.take_due(now), []);
            now = now + waits;
            assert_eq!(away.take_due(now), [SHARD]);
            assert_eq!(away.deadline(), now + waits, "its home is asked about again");
            away.hand_over(SHARD, now);
            away.end(SHARD);
            assert_eq!(away.deadline(), Time::NEVER);
        }
        now = now + 1_300;
        away.begin(SHARD, false, 10, now);
        assert_eq!(away.deadline(), now + 10, "that was long ago");
    }

    #[test]
    fn what_was_handed_over_is_not_handed_back_soon() {
        let mut away = Away::default();
        away.begin(SHARD, true, 10, Time(0));
        assert_eq!(away.deadline(), Time(640));
    }
}
