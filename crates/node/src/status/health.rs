//! A node's own report, and its view of the cluster's health (P33).

use flotilla_shard::{Gate, NodeId, ShardId};

use crate::clients::documents::Freshness;
use crate::health::Health;
use crate::health::assessment::{Observations, Silence};
use crate::health::vitals::{Unfit, Vitals};
use crate::status::report::Overview;

/// A node that has served no key for this many election timeouts is not ready.
const UNREADY_TIMEOUTS: u64 = 3;

impl Overview<'_> {
    /// Returns this node's assessment.
    pub(crate) fn health(&self) -> Health {
        let (cx, now) = (self.cx, self.now.time);
        let unheard = cx.peers.map.iter().filter(|(node, _)| !cx.hears(**node, now));
        let silent = unheard.map(|(node, peer)| {
            let since = peer.heard_at.max(cx.started.time);
            let cause = peer.meter.cause_of_silence(since + cx.silence_micros_max(), now);
            (*node, Silence { cause, micros: now.since(since) })
        });
        let leaders = cx.all_shards().filter_map(|it| Some((it, self.leader_in_reach(it)?)));
        Observations {
            me: cx.me,
            members: &cx.members,
            reports: cx.reports(now),
            silent: silent.collect(),
            leaders: leaders.collect(),
            lasting: &cx.health.lasting,
        }
        .assess()
    }

    /// The leader of a shard, if this node hears it.
    pub(crate) fn leader_in_reach(&self, shard: ShardId) -> Option<NodeId> {
        let (_, leader) = self.shards.target_of(self.cx, shard)?;
        self.cx.hears(leader, self.now.time).then_some(leader)
    }

    /// The reason from the measurements why this node should get no clients, if there is one. An
    /// election is none: all nodes would be unready at once.
    pub(crate) fn unfit_for_clients(&self) -> Option<&'static str> {
        let monitor = &self.cx.health;
        let patience = self.cx.election_timeouts_micros(UNREADY_TIMEOUTS);
        if monitor.own.hung_sync.is_some() {
            Some("this node's disk hangs")
        } else if self.serves_a_key() {
            None
        } else if self.cx.is_isolated() {
            Some("this node reaches no other node")
        } else {
            let is_lasting = monitor.unserved_micros.is_none_or(|micros| micros >= patience);
            is_lasting.then_some("this node can serve no key")
        }
    }

    pub(crate) fn serves_a_key(&self) -> bool {
        self.clients.documents().freshness() != Freshness::CutOff
            && self.cx.data_shards.iter().any(|shard| self.leader_in_reach(*shard).is_some())
    }

    pub(crate) fn vitals(&self) -> Vitals {
        let (cx, shards, now) = (self.cx, self.shards, self.now.time);
        let heard = cx.peers.map.iter().filter(|(node, _)| cx.hears(**node, now));
        let mut vitals = Vitals {
            wait: cx.health.event_loop.wait(),
            pause: cx.health.event_loop.pause(),
            sync: cx.health.disk.sync(),
            // A write to a full disk waits for room.
            hung_sync: cx.health.disk.hung_sync(now).filter(|_| !shards.is_disk_full),
            used_memory: shards.growth.memory.map_or(0, |memory| memory.used_bytes),
            max_memory: shards.growth.memory.map_or(0, |memory| memory.max_bytes),
            heavy_shard: cx.heavy_shard.clone(),
            shortages: shards.shortages(cx, shards.growth.own),
            is_in_cooldown: cx.health.handover.is_in_cooldown(now),
            links: heard.map(|(node, peer)| (*node, peer.meter.vitals())).collect(),
            is_scanned: Gate::ScanReports.is_open(cx.level) && cx.led_slots.is_scanned(now),
            ..Vitals::default()
        };
        if let Some(max) = cx.health.reached_clients_max {
            vitals.shortages.push(format!(
                "the limit of {max} clients is reached, and new ones are refused; close idle \
                 clients, or raise `ulimit -n` and any `maxclients`"
            ));
        }
        if shards.replicas.get(flotilla_shard::META).is_some_and(|meta| meta.lead.is_some()) {
            let readers = crate::ReaderStatus::all(shards, cx.last_now.wall_ms);
            vitals.stopped_readers.extend(readers.iter().filter_map(crate::ReaderStatus::trouble));
        }
        shards.progress.describe(cx, &shards.replicas, &mut vitals);
        let lost = self.cluster.pending_replicas(cx, shards).map(|(shard, _)| (shard, Unfit::Lost));
        vitals.unfit.extend(lost);
        vitals
    }
}
