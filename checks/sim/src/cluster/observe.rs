//! Shows the state of the nodes to the checkers.

use flotilla_node::{Inspection, PortKind};
use flotilla_shard::{FEATURE_LEVEL, ShardId};

use super::Cluster;
use super::trace_lines::state_line;
use crate::check::shard_clock::{self, Owners};
use crate::check::state_machine::fingerprint;
use crate::check::steadiness::OpenRequest;
use crate::check::{Checkers, Observation, View, lag, leases, levels};
use crate::clock::Micros;
use crate::counters::Counters;
use crate::features::Feature;
use crate::marks::Mark;
use crate::trace::mixed;

/// Raft's invariants are checked when a term or role changes, and once in this many turns.
const INVARIANTS_EVERY: u64 = 64;

impl Cluster {
    /// Tells the steadiness checker which machines have a fault now.
    pub(crate) fn note_unhealthy(&mut self) {
        let (view, checkers, _) = self.for_checkers();
        checkers.steadiness.note_unhealthy(view);
    }

    /// Checks that the healthy part of the cluster makes progress.
    pub(crate) fn check_steadiness(&mut self, requests: &[OpenRequest]) {
        let (view, checkers, counters) = self.for_checkers();
        if let Err(wrong) = checkers.steadiness.check(view, &checkers.voters, requests, counters) {
            self.fail(format!("during the faults, {wrong}"));
        }
    }

    /// Splits the cluster into the state that checkers read and the state that they update.
    fn for_checkers(&mut self) -> (View<'_>, &mut Checkers, &mut Counters) {
        let Self { config, now, machines, hosts, network, checkers, counters, .. } = self;
        (View { config, now: *now, machines, hosts, network }, checkers, counters)
    }

    /// Shows all replicas of a node to the checkers.
    pub(super) fn observe(&mut self, at: usize, boot: u64) {
        let current = self.machines[at].boots == boot;
        let read = self.machines[at].clocks.read(self.now);
        let Some(process) = self.machines[at].process.as_mut().filter(|_| current) else { return };
        if let Some(settled) = process.node.has_all_memberships() {
            self.machines[at].unsettled = !settled;
            if !settled && let Some(lasts) = self.machines[at].pair_off_for.take() {
                self.pair_off(at, lasts);
            }
        }
        let Some(process) = self.machines[at].process.as_mut() else { return };
        let counted = std::mem::replace(&mut process.leased_reads, process.node.leased_reads());
        // `CONFIG RESETSTAT` clears the node's count.
        self.counters.leased_reads += process.leased_reads.saturating_sub(counted);
        let mut roles_hash = 0;
        let mut broken = None;
        let all_given = process.has_given_all();
        let is_recording = self.trace.is_recording();
        let (mut news, mut clocks) = (Vec::new(), Vec::new());
        let mut committed_early = Vec::new();
        for (place, replica) in process.node.inspect().enumerate() {
            if self.checkers.shard_clocks.is_news(replica.shard, replica.clock_ms) {
                clocks.push(replica);
            }
            let words = replica.term.0 * 2 + u64::from(replica.leads);
            roles_hash = mixed(roles_hash ^ words);
            if replica.readable || replica.is_offloaded {
                process.loading.remove(&replica.shard);
            } else if process.loading.insert(replica.shard) && process.turns > 1 {
                self.counters.snapshots_installed += 1;
                self.counters.marks.reach(Mark::SnapshotInstalled);
            }
            if replica.applied < replica.commit || !process.behind.is_empty() {
                // Scripts count as more than their bytes, and an entry may wait for many turns.
                let has_scripts = self.config.has_scripts();
                let before = process.behind.remove(&replica.shard).filter(|_| !has_scripts);
                match lag::check(&process.node, &replica, before, process.turn_work, read) {
                    Ok(behind) => {
                        process.behind.extend(behind.map(|commit| (replica.shard, commit)));
                    }
                    Err(wrong) => {
                        let name = format!("node {} shard {}", at + 1, replica.shard);
                        broken = broken.or(Some(format!("{name}: {wrong}")));
                    }
                }
            }
            if replica.has_full_log {
                self.counters.marks.reach(Mark::LogFull);
            }
            self.trace.mix(replica.commit.0 ^ replica.applied.0 << 32);
            if is_recording && process.traced_states.get(place) != Some(&replica) {
                news.push(replica);
            }
            let state_hash = || process.node.table(replica.shard).map(fingerprint);
            let look = Observation { replica: &replica, state_hash, all_given };
            let early_commits = self.counters.early_commits;
            let seen = self.checkers.observe(at, look, &mut self.counters);
            if self.counters.early_commits > early_commits {
                committed_early.push(replica.shard);
            }
            broken = broken.or(seen.err());
        }
        if !news.is_empty() {
            process.traced_states = process.node.inspect().collect();
        }
        let changed = std::mem::replace(&mut process.roles_hash, roles_hash) != roles_hash;
        if changed || process.turns.is_multiple_of(INVARIANTS_EVERY) {
            process.node.check_invariants();
        }
        for shard in committed_early {
            self.record_early_commit(shard);
        }
        for replica in clocks {
            self.observe_clock(at, &replica);
        }
        for replica in news {
            self.trace_line(|| state_line(at, &replica));
        }
        if let Some(broken) = broken {
            self.fail(broken);
        }
        if self.config.features.has(Feature::Leases) {
            match leases::check(self.view(), &self.checkers.states) {
                Ok(0) => {}
                Ok(_) => self.counters.marks.reach(Mark::LeaseHeld),
                Err(wrong) => self.fail(wrong),
            }
        }
    }

    /// Judges the shortcuts of a node's turn, and the leases that the node holds afterwards.
    pub(super) fn observe_shortcuts(&mut self, at: usize, boot: u64) {
        if self.machines[at].process_of(boot).is_none() {
            return;
        }
        let (view, checkers, counters) = self.for_checkers();
        if let Err(wrong) = checkers.judge_shortcuts(view, at, counters) {
            self.fail(wrong);
        }
    }

    /// Records that a client has the reply to a change of users, functions or scripts, which was
    /// sent at `sent`. `is_new` says that no earlier version has that change.
    pub(crate) fn observe_acknowledgement(&mut self, sent: Micros, is_new: bool) {
        let (view, checkers, counters) = self.for_checkers();
        if let Err(wrong) = checkers.metadata_leases.on_reply(view, sent, is_new, counters) {
            self.fail(wrong);
        }
    }

    /// Reports the voters of the shards that a machine leads, and checks promotions and placements.
    pub(super) fn observe_voters(&mut self, at: usize) {
        let Some(process) = &self.machines[at].process else { return };
        let is_news = self.hosts.machines.get(&process.node.id()) != Some(&at);
        if is_news && process.node.has_all_memberships().is_some() {
            // A machine that was replaced has announced the same node id at its start.
            self.hosts.machines.insert(process.node.id(), at);
        }
        let misplaced =
            self.checkers.placements.observe((at, self.machines[at].boots), &process.node);
        let promoted = self.checkers.promotions.observe(&process.node);
        for replica in process.node.inspect() {
            if replica.leads && process.node.core(replica.shard).is_some() {
                let nodes = process.node.voters(replica.shard);
                let machines =
                    nodes.iter().filter_map(|node| self.hosts.machines.get(node).copied());
                self.checkers.on_voters(replica.shard, machines.collect());
            }
        }
        if let Err(reason) = promoted {
            self.fail(reason);
        }
        if let Err(reason) = misplaced {
            self.fail(reason);
        }
    }

    /// Records the first voters of added shards, and checks the slot maps of a machine.
    pub(super) fn observe_keys(&mut self, at: usize) {
        let Some(process) = &self.machines[at].process else { return };
        for (shard, placement) in
            process.node.members().placements().skip(self.checkers.voters.len())
        {
            let machines = placement.voters.iter().filter_map(|node| self.hosts.machines.get(node));
            self.checkers.voters.insert(shard, machines.copied().collect());
        }
        match self.checkers.slots.check(
            (at, self.machines[at].boots),
            || process.node.slot_maps(),
            self.now,
        ) {
            Ok(count) => self.counters.maps_checked += count,
            Err(reason) => self.fail(format!("node {}: {reason}", at + 1)),
        }
        self.counters.moves_of_keys = self.checkers.slots.moves();
    }

    /// Records a new highest feature level; from then on every disk must refuse older programs.
    pub(super) fn observe_level(&mut self, at: usize, boot: u64) {
        let founded = self.machines[at].founded;
        let Some(process) = self.machines[at].process_of(boot).filter(|_| founded) else { return };
        let level = process.node.level();
        if self.level.is_some_and(|known| known >= level) {
            return;
        }
        if self.level.replace(level).is_some() {
            self.counters.marks.reach(Mark::LevelRaised);
        } else if self.config.old_percent > 0 && level < FEATURE_LEVEL {
            self.record_earlier_level();
        }
        if let Err(wrong) = levels::check_disks(self.view(), at, level) {
            self.fail(wrong);
        }
    }

    /// Records for the scanner when a node announces other primaries than after its last turn.
    pub(super) fn observe_primaries(&mut self, at: usize) {
        if self.config.workload.scanned_port != Some(PortKind::Cluster) {
            return;
        }
        let Some(node) = self.node_at(at) else { return };
        let primaries = node.primaries();
        let announced = self.hosts.announced.entry(at).or_default();
        if announced.primaries != primaries {
            announced.primaries = primaries;
            announced.since = self.now;
        }
    }

    /// Records the owners of the slots when the first node is founded.
    pub(super) fn learn_owners(&mut self, at: usize) {
        let now = self.machines[at].clocks.read(self.now);
        let Some(process) = &self.machines[at].process else { return };
        self.checkers.shard_clocks.own(|| {
            let mut owners = Owners::new();
            for shard in process.node.status(now).shards {
                let ranges = shard.ranges.iter();
                owners.extend(ranges.map(|(first, last)| (*first, *last, ShardId(shard.id))));
            }
            owners
        });
    }

    /// Checks a replica's new shard clock, and collects the values that have expired by it.
    fn observe_clock(&mut self, at: usize, replica: &Inspection) {
        let Inspection { shard, clock_ms, .. } = *replica;
        let furthest =
            shard_clock::furthest_ms(self.view(), &self.checkers, &self.counters, replica);
        self.counters.clocks_checked += 1;
        let clocks = &mut self.checkers.shard_clocks;
        match furthest.and_then(|furthest| clocks.on_clock(shard, clock_ms, furthest)) {
            Ok(due) => self.expired.extend(due),
            Err(wrong) => self.fail(format!("node {} shard {shard}: {wrong}", at + 1)),
        }
    }
}
