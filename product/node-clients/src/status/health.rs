//! A node's own health report, its view of the cluster's health, and whether it should get clients
//! (P33).
//!
//! A node measures itself and its links, and sends that *report* to its peers
//! (`node/health_checks.rs`). From all reports, each node computes its own assessment of the
//! cluster. This module collects the inputs from all parts of the node, and changes nothing. The
//! pure functions of [`flotilla_node_base::health`] judge them. No rule of safety depends on the
//! results.

use flotilla_node_base::health::Health;
use flotilla_node_base::health::assessment::{Observations, Silence};
use flotilla_node_base::health::vitals::{NodeSet, Unfit, Vitals};
use flotilla_shard::{META, NodeId, ShardId};

use crate::metadata::Freshness;
use crate::status::readers::ReaderStatus;
use crate::status::report::Overview;

/// A node that has served no key for this many election timeouts is not ready.
const UNREADY_TIMEOUTS: u64 = 3;

impl Overview<'_> {
    /// Returns this node's assessment.
    pub fn health(&self) -> Health {
        let facts = self.facts;
        let io = self.io;
        let now = self.now.time;
        let unheard = io.peers.map.iter().filter(|(node, _)| !io.hears(facts, **node, now));
        let silent = unheard.map(|(node, peer)| {
            // A peer that was never heard is silent since this node's start.
            let since = peer.heard_at.max(facts.started.time);
            let cause = peer.meter.cause_of_silence(since + facts.silence_micros_max(), now);
            (*node, Silence { cause, micros: now.since(since) })
        });
        let leaders =
            facts.all_shards().filter_map(|shard| Some((shard, self.leader_in_reach(shard)?)));
        Observations {
            me: facts.me,
            members: &facts.members,
            reports: io.reports(facts, now),
            silent: silent.collect(),
            leaders: leaders.collect(),
            lasting: &io.health.lasting,
            credentials: self.cluster.credential_findings(facts, io),
        }
        .assess()
    }

    /// The leader of a shard, if this node hears it.
    pub(crate) fn leader_in_reach(&self, shard: ShardId) -> Option<NodeId> {
        let (_, leader) = self.shards.target_of(self.facts, self.io, shard)?;
        self.io.hears(self.facts, leader, self.now.time).then_some(leader)
    }

    /// The reason why a load balancer should send this node no clients, if there is one.
    pub(crate) fn unfit_for_clients(&self) -> Option<&'static str> {
        let monitor = &self.io.health;
        if monitor.own_report.hung_sync_micros.is_some() {
            return Some("this node's disk hangs");
        }
        if self.serves_a_key() {
            return None;
        }
        // No election can help a node without links, so such a node gets no grace period.
        if self.io.is_isolated() {
            return Some("this node reaches no other node");
        }
        // During an election no node serves, and all would be unready at once.
        let grace_micros = self.facts.election_timeouts_micros(UNREADY_TIMEOUTS);
        if monitor.without_service.micros.is_some_and(|micros| micros < grace_micros) {
            return None;
        }
        Some("this node can serve no key")
    }

    /// Whether the node hears the leader of any data shard, and can check its clients' rights.
    pub fn serves_a_key(&self) -> bool {
        self.clients.metadata().freshness() != Freshness::CutOff
            && self.facts.data_shards.iter().any(|shard| self.leader_in_reach(*shard).is_some())
    }

    /// Returns this node's report for its peers.
    pub fn vitals(&self) -> Vitals {
        let Self { facts, io, shards, .. } = *self;
        let now = self.now.time;
        let heard = io.peers.map.iter().filter(|(node, _)| io.hears(facts, **node, now));
        // A write to a full disk waits for free space, which is reported as a shortage.
        let hung_sync_micros =
            if shards.is_disk_full() { None } else { io.health.disk.hung_sync_micros(now) };
        let mut vitals = Vitals {
            wait_micros: io.health.event_loop.wait_micros(),
            pause_micros: io.health.event_loop.pause_micros(),
            sync_micros: io.health.disk.sync_micros(),
            hung_sync_micros,
            used_memory: shards.growth.memory().map_or(0, |memory| memory.used_bytes),
            max_memory: shards.growth.memory().map_or(0, |memory| memory.max_bytes),
            heavy_shard: self.sharding.heavy_shard(),
            shortages: shards.shortages(io, shards.growth.own()),
            is_in_cooldown: io.health.handover.is_in_cooldown(now),
            heard: NodeSet::of(io.node_ids(facts).filter(|node| io.hears(facts, *node, now))),
            links: heard.map(|(node, peer)| (*node, peer.meter.vitals())).collect(),
            is_scanned: io.led_slots.is_scanned(now),
            ..Vitals::default()
        };
        if let Some(max) = io.health.reached_clients_max {
            vitals.shortages.push(format!(
                "the limit of {max} clients is reached, and new ones are refused; close idle \
                 clients, or raise `ulimit -n` and any `maxclients`"
            ));
        }
        // All nodes know the readers, but one stopped reader should make only one finding.
        if shards.replicas.get(META).is_some_and(|meta| meta.lead.is_some()) {
            let readers = ReaderStatus::all(shards, facts.last_now.wall_ms);
            vitals.stopped_readers.extend(readers.iter().filter_map(ReaderStatus::trouble));
        }
        for (name, cause) in self.clients.failing_archivers() {
            vitals.stopped_readers.push(ReaderStatus::evidence_of_failure(name, cause));
        }
        let marker_replica = facts.shard_of_import_marker().and_then(|it| shards.replicas.get(it));
        if marker_replica.is_some_and(|replica| replica.lead.is_some()) {
            vitals.stopped_readers.extend(io.health.import.as_ref().and_then(|it| it.trouble(now)));
        }
        shards.progress.describe(facts, &shards.replicas, &mut vitals);
        for shard in shards.readiness.shards_without_indexes() {
            vitals.unfit.entry(*shard).or_insert(Unfit::CatchingUp);
        }
        for (shard, living) in self.cluster.pending_replicas(facts, shards) {
            // After a restart, a sound replica learns only from a leader that it is still a member.
            let voters = shards.replicas.get(shard).map(|it| &it.raft.configuration().voters);
            let is_voter = living.zip(voters).is_some_and(|(id, voters)| voters.contains(&id));
            if is_voter {
                vitals.unfit.entry(shard).or_insert(Unfit::CatchingUp);
            } else {
                vitals.unfit.insert(shard, Unfit::Lost);
            }
        }
        vitals
    }
}
