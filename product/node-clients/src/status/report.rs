//! Builds the node's status: its view of itself and the cluster, for `FLOTILLA STATUS`, `INFO` and
//! the readiness probes.
//!
//! The status reads all parts of the node, asks no other node, and changes nothing. Five lists say
//! what the node waits for:
//!
//! | list | means | then the node is not |
//! |---|---|---|
//! | `unready` | this node can't serve clients | serving, or ready |
//! | `missing_indexes` | a voter on this node is still recovering its search indexes | ready |
//! | `missing_links` | this node has just started, and lacks a link to a running peer | ready |
//! | `departure` | this node still serves, but is leaving the cluster | ready |
//! | `alerts` | a replica has halted or a shard has no leader in reach, and another node would not help | ready |
//!
//! `Status::unready` has all but `alerts`, and `Status::waiting_for` has all five.

use flotilla_kv::cache_settings::Policy;
use flotilla_kv::index_catalog::NamedIndex;
use flotilla_node_base::event::{DiskSpace, Now};
use flotilla_node_base::facts::Facts;
use flotilla_node_base::small_map::SmallMap;
use flotilla_node_cluster::Cluster;
use flotilla_node_io::Io;
use flotilla_node_io::transport::codec::Capacity;
use flotilla_node_sharding::ShardingState;
use flotilla_node_shards::Shards;
use flotilla_node_shards::leader::clock::wall_shift_ms;
use flotilla_node_shards::replica::offload::TableStats;
use flotilla_node_shards::replica::{Replica, State};
use flotilla_node_shards::replicas::Flags;
use flotilla_raft::{FollowerState, FollowerStatus, RoleName, Status as RaftStatus, Time};
use flotilla_shard::{META, MemberState, NodeId, Placement, ShardId, SlotMap};

use crate::Clients;
use crate::status::{
    CacheDatabase, CacheStatus, DatabaseQuota, HaltStatus, IndexBuildStatus, MoveStatus,
    NodeStatus, ReplicaStatus, ShardStatus, Status,
};

/// The default offset of a node's cluster port from its plain port.
const CLUSTER_PORT_OFFSET: u16 = 1_000;

/// A follower that is silent for this many election timeouts counts as lost.
const SILENT_TIMEOUTS: u64 = 2;

/// A read-only view of all parts of a node.
#[derive(Clone, Copy)]
pub struct Overview<'a> {
    /// What the node knows about itself and the cluster.
    pub facts: &'a Facts,
    /// The node's outputs and links.
    pub io: &'a Io,
    /// The node's replicas and leaders.
    pub shards: &'a Shards,
    /// The node's part in the cluster.
    pub cluster: &'a Cluster,
    /// The placement of keys, and its planner.
    pub sharding: &'a ShardingState,
    /// The node's clients.
    pub clients: &'a Clients,
    /// The time of the report.
    pub now: Now,
}

impl Overview<'_> {
    /// Returns the reply of `FLOTILLA STATUS`.
    pub fn report(&self) -> Status {
        let now = self.now;
        let unready = [
            self.unready(now.time),
            self.missing_indexes(),
            self.missing_links(),
            self.departure(),
        ];
        let unready = unready.concat();
        let waiting_for = [unready.clone(), self.alerts()].concat();
        let disk = self.shards.growth.disk();
        Status {
            cluster: self.cluster.founding.cluster().map_or_default(|id| id.to_string()),
            epoch: self.facts.map_epoch(),
            level: self.facts.level,
            known_level: self.facts.options.known_level,
            me: self.facts.me.0,
            incarnation: self.facts.origin.incarnation,
            has_restarted_to_join: self.has_restarted_to_join(),
            ready: waiting_for.is_empty(),
            waiting_for,
            unready,
            health: self.health(),
            map_version: self.facts.map_version(),
            settings: self.facts.members.settings,
            moves: self.moves(),
            planner_notes: [
                self.cluster.planner_notes(self.facts, self.io, now.time),
                self.sharding.notes(self.facts),
            ]
            .concat(),
            snapshots_received: self.shards.snapshots.receiver.received(),
            serves: self.serves(),
            loaded_percent: self.shards.loaded_percent(),
            disk_full: self.shards.is_disk_full()
                || self.shards.growth.own().disk == Capacity::Full,
            disk_free_bytes: disk.and_then(DiskSpace::known_free_bytes).unwrap_or(0),
            disk_total_bytes: disk.map_or(0, |disk| disk.total_bytes),
            memory_full: self.shards.growth.own().memory == Capacity::Full,
            used_memory: self.shards.growth.memory().map_or(0, |memory| memory.used_bytes),
            used_memory_peak: self.shards.growth.memory_peak(),
            max_memory: self.shards.growth.memory().map_or(0, |memory| memory.max_bytes),
            data_memory: self.shards.growth.data_bytes(),
            budget_bytes: self.facts.budget.bytes(),
            buffers: self.facts.budget.used.named().collect(),
            cache: self.cache_status(),
            tracking: self.clients.tracking_status(),
            sentinel: self.clients.sentinel_status(),
            readers: self.readers(),
            shortages: self.shards.shortages(self.io, self.shards.growth.own()),
            uptime_ms: now.time.since(self.facts.started.time) / 1_000,
            wall_clock_shift_ms: wall_shift_ms(now, self.facts.started),
            shard_clock_ahead_ms: self.shards.data_clocks_ahead_ms(),
            process: self.clients.stats().process.id,
            disk: self.cluster.founding.own_disk().0,
            repaired: self.shards.repaired(),
            clients: self.clients.connections().len() + self.io.links.new_connections.len() as u64,
            connections: self.clients.stats().accepted,
            leased_reads: self.clients.stats().leased_reads,
            commands: self.clients.stats().commands.total(),
            errors: self.clients.stats().commands.errors(),
            longest_turn_micros: self.clients.stats().turn_times.longest(),
            longest_turn_lately_micros: self.clients.stats().turn_times.longest_lately(now.time),
            nodes: node_statuses(self.facts, self.io),
            shards: self.shard_statuses(),
            replicas: self.shards.replicas.values().map(|it| self.replica_status(it)).collect(),
        }
    }

    /// Whether this node is no founder, and still has the disk with which it has joined.
    fn has_restarted_to_join(&self) -> bool {
        let founding = &self.cluster.founding;
        let founders = founding.record().map_or(usize::MAX, |record| record.storage_ids.len());
        self.facts.me.0 as usize > founders && founding.own_disk().0 == 0
    }

    fn readers(&self) -> Vec<crate::status::readers::ReaderStatus> {
        let mut readers = crate::status::readers::ReaderStatus::all(self.shards, self.now.wall_ms);
        for reader in &mut readers {
            let reports = self.io.reports(self.facts, self.now.time);
            reader.find_failure(reports.values().flat_map(|report| &report.stopped_readers));
        }
        readers
    }

    fn cache_status(&self) -> CacheStatus {
        let settings = self.shards.cache.settings();
        let of_database = |(&database, &budget)| {
            let machines = self.shards.replicas.values().filter_map(Replica::machine);
            let bytes = machines.map(|machine| machine.database_memory(database)).sum();
            CacheDatabase { database, budget, bytes }
        };
        let quotas = self.shards.growth.quotas.all();
        let of_quota = |(database, quota, bytes)| DatabaseQuota { database, quota, bytes };
        CacheStatus {
            quotas: quotas.map(of_quota).collect(),
            evictable_bytes: self.shards.cache.evictable_bytes(),
            uncounted_bytes: self.facts.budget.used.total(),
            freeing: self.shards.replicas.shards_of(|it| it.has(Flags::GARBAGE)).len() as u64,
            policy: (settings.policy != Policy::default()).then(|| settings.policy.name().into()),
            databases: settings.budgets.iter().map(of_database).collect(),
        }
    }

    /// Whether every key can be read and written through this node: each shard's leader is
    /// reachable and, if the leader is this node, has loaded its table.
    fn serves(&self) -> bool {
        let is_loaded = |shard| self.shards.replicas.get(shard).is_some_and(|it| !it.is_loading());
        let is_served = |shard: &ShardId| {
            let leader = self.leader_in_reach(*shard);
            leader.is_some_and(|node| node != self.facts.me || is_loaded(*shard))
        };
        self.facts.map.is_some() && self.facts.data_shards.iter().all(is_served)
    }

    /// Whether the node waits for nothing.
    pub fn is_ready(&self) -> bool {
        self.is_serving()
            && self.missing_indexes().is_empty()
            && self.missing_links().is_empty()
            && self.departure().is_empty()
            && self.alerts().is_empty()
    }

    /// Whether the node serves clients, perhaps with alerts or without its search indexes.
    pub fn is_serving(&self) -> bool {
        self.unready(self.now.time).is_empty()
    }

    /// Returns the peers whose first link this node waits for, a line each. Any of them may lead a
    /// shard soon, and this node's clients would then get errors.
    fn missing_links(&self) -> Vec<String> {
        let line = |node| format!("node {node} has no link to this node yet");
        self.io.missing_first_links(self.facts).into_iter().map(line).collect()
    }

    /// The reason why a node that still serves wants no new clients, if it leaves the cluster. So a
    /// load balancer has time to act before the node drains.
    fn departure(&self) -> Vec<String> {
        if self.facts.members.state_of(self.facts.me) != MemberState::Leaving
            || self.facts.run_state.is_draining
        {
            return Vec::new();
        }
        vec!["this node is leaving the cluster".to_owned()]
    }

    /// Returns the reasons why this node does not serve clients, a line each.
    fn unready(&self, now: Time) -> Vec<String> {
        // A node has a slot map from the founding on.
        if self.facts.map.is_none() {
            if let Some(obstacle) = self.cluster.founding.obstacle() {
                return vec![obstacle];
            }
            return self.cluster.unfounded_for(self.facts, self.io, now);
        }
        if self.facts.is_migrating() {
            return vec![self.facts.migration_notice()];
        }
        let mut reasons = Vec::new();
        if self.facts.run_state.is_stopping {
            reasons.push("stopping".to_owned());
        }
        if self.facts.run_state.is_draining {
            reasons.push("this node is leaving the cluster, or has left it".to_owned());
        }
        if self.cluster.started_at.is_none() {
            let unknown = || "waiting for the other nodes to confirm this disk's state".into();
            reasons.push(self.cluster.wait_reason.clone().unwrap_or_else(unknown));
        }
        for (shard, living) in self.cluster.pending_replicas(self.facts, self.shards) {
            reasons.push(match living {
                None => {
                    format!("shard {shard}: the local replica is dead, a new one is requested")
                }
                Some(id) => format!("shard {shard}: the new replica {id} is not a member yet"),
            });
        }
        let mut is_loading = false;
        // Requests do not wait for a replica that is being moved here.
        let counts = |replica: &&Replica| {
            replica.shard == META
                || self.facts.members.voters_of(replica.shard).contains(&self.facts.me)
        };
        for replica in self.shards.replicas.values().filter(counts) {
            // Without a leader the node does not know how much of the log to apply.
            let is_led = self.shards.target_of(self.facts, self.io, replica.shard).is_some();
            let percent =
                if is_led || replica.is_loading() { replica.loaded_percent() } else { None };
            is_loading |= percent.is_some();
            match &replica.state {
                State::Serving(_) | State::Offloaded(_)
                    if self.shards.snapshots.receiver.is_awaited_by(replica) =>
                {
                    reasons.push(format!("shard {}: receiving a snapshot", replica.shard));
                }
                State::Serving(_) | State::Offloaded(_) => {
                    if let Some(percent) = percent {
                        let shard = replica.shard;
                        reasons
                            .push(format!("shard {shard}: its log is being applied, {percent} %"));
                    }
                }
                State::Loading { .. } if replica.raft.lacks_state() => reasons.push(format!(
                    "shard {}: the local snapshot is damaged; fetching another one",
                    replica.shard
                )),
                State::Loading { .. } => {
                    let shard = replica.shard;
                    let percent = replica.loaded_percent().unwrap_or(0);
                    reasons
                        .push(format!("shard {shard}: its snapshot is being loaded, {percent} %"));
                }
                State::Halted if replica.shard == META => reasons.push(halt_line(replica)),
                // The node serves the other shards, and forwards the commands of this one.
                State::Halted => {}
            }
        }
        // The total over all shards comes first, but only if a replica that counts is loading.
        if is_loading && let Some(percent) = self.shards.loaded_percent() {
            reasons.insert(0, format!("loading: {percent} %"));
        }
        reasons.extend(self.unfit_for_clients().map(str::to_owned));
        reasons
    }

    /// Returns the shards whose voter on this node recovers its search indexes, a line each. The
    /// lines name no index, since they need no login.
    fn missing_indexes(&self) -> Vec<String> {
        let line = |shard: &ShardId| {
            let builds = self.shards.replicas.get(*shard).map(|it| self.index_builds(it));
            let builds = builds.unwrap_or_default();
            let all = self.shards.indexing.catalog().indexes().count().max(builds.len());
            let missing: usize = builds.iter().map(|it| 100 - usize::from(it.percent)).sum();
            if builds.is_empty() {
                return format!("shard {shard}: its search indexes are not up to date yet");
            }
            // The mean over all indexes, in which a finished one counts as 100 %.
            let percent = 100 - missing.div_ceil(all);
            format!("shard {shard}: its search indexes are being built, {percent} %")
        };
        self.shards.readiness.shards_without_indexes().iter().map(line).collect()
    }

    /// Returns a replica's unfinished builds, by name.
    pub(crate) fn index_builds(&self, replica: &Replica) -> Vec<IndexBuildStatus> {
        let builds = replica.table_figures().index_builds;
        let status = |index: &NamedIndex| {
            let build = builds.iter().find(|build| build.index == index.id)?;
            Some(IndexBuildStatus {
                name: String::from_utf8_lossy(&index.name).into_owned(),
                // Rounds down, and shows at most 99 for an unfinished build.
                percent: (0..100).rfind(|it| f64::from(*it) <= build.done * 100.0).unwrap_or(0),
                is_paused: build.is_paused,
            })
        };
        self.shards.indexing.catalog().indexes().filter_map(status).collect()
    }

    /// Returns the halted replicas of data shards and the shards without a leader, a line each.
    /// They are no reason to send clients elsewhere.
    fn alerts(&self) -> Vec<String> {
        let shards = self.facts.members.placements().map(|(shard, _)| shard);
        let leaderless = shards.filter(|shard| self.leader_in_reach(*shard).is_none());
        let leaderless = leaderless.map(|shard| format!("shard {shard}: no leader within reach"));
        let halted = self.shards.replicas.values().filter(|it| it.is_halted() && it.shard != META);
        halted.map(halt_line).chain(leaderless).collect()
    }

    fn moves(&self) -> Vec<MoveStatus> {
        let status = |(shard, placement): (ShardId, &Placement)| {
            Some(MoveStatus {
                shard: shard.0,
                reason: placement.goal.as_ref()?.reason,
                from: placement.sources().map(|node| node.0).collect(),
                to: placement.targets().map(|node| node.0).collect(),
                copied_percent: self.shards.snapshots.sender.copied_percent(shard),
            })
        };
        self.facts.members.placements().filter_map(status).collect()
    }

    fn shard_statuses(&self) -> Vec<ShardStatus> {
        let mut ranges: SmallMap<ShardId, Vec<(u16, u16)>> = SmallMap::default();
        for &(first, last, shard) in self.facts.map.iter().flat_map(SlotMap::ranges) {
            ranges.get_or_default(shard).push((first.0, last.0));
        }
        self.facts
            .all_shards()
            .map(|shard| {
                let members = &self.facts.members;
                let voters = members.voters_of(shard);
                let learns = |node: &NodeId| members.wants(shard, *node) && !voters.contains(node);
                let (term, _) = self.shards.leaders.get(shard);
                let leader = self.leader_in_reach(shard);
                ShardStatus {
                    id: shard.0,
                    ranges: ranges.remove(&shard).unwrap_or_default(),
                    voters: voters.iter().map(|node| node.0).collect(),
                    learners: members.node_ids().filter(learns).map(|node| node.0).collect(),
                    leader: leader.map(|node| node.0),
                    term,
                }
            })
            .collect()
    }
}

/// The line names no request, since it needs no login.
fn halt_line(replica: &Replica) -> String {
    let why = match &replica.halt {
        Some(halt) if halt.is_of_entry() => format!(" at entry {}", halt.entry),
        Some(halt) => format!(": {}", halt.text()),
        None => String::new(),
    };
    format!("shard {}: the local replica has halted{why}", replica.shard)
}

/// Describes the fatal entry that has halted a replica, if one has.
fn halt_status(replica: &Replica) -> Option<HaltStatus> {
    let halt = replica.halt.as_ref().filter(|halt| halt.is_of_entry())?;
    Some(HaltStatus {
        entry: halt.entry,
        reason: halt.text(),
        request: replica.watch.request_of(halt).map(|request| request.to_string()),
        applied_before: replica.watch.highest_applied(),
    })
}

/// Returns all nodes of the cluster, ascending.
pub(crate) fn node_statuses(facts: &Facts, io: &Io) -> Vec<NodeStatus> {
    let status = |node: NodeId| {
        let mut address = io.address_of(facts, node);
        let member = facts.members.member(node);
        let peer = io.peers.map.get(&node);
        let hello = peer.and_then(|peer| peer.hello.as_ref());
        // A clone must not send its clients and tools to the original. As in Redis Cluster, a
        // node without a known address has an empty host and port 0.
        if hello.is_none() && peer.is_some_and(|peer| peer.has_doubtful_address) {
            address = "";
        }
        let (ip, port) = address.rsplit_once(':').unwrap_or((address, "0"));
        let port: u16 = port.parse().unwrap_or(0);
        let (cluster_port, http_port) = match hello {
            _ if node == facts.me => (facts.ports.cluster, facts.ports.http),
            Some(hello) => (hello.cluster_port, hello.http_port),
            None if port == 0 => (0, 0),
            // A peer that has never sent a hello is assumed to use the default.
            None => (port.checked_add(CLUSTER_PORT_OFFSET).unwrap_or(0), 0),
        };
        NodeStatus {
            id: node.0,
            name: node_name(facts, node, address),
            ip: ip.trim_start_matches('[').trim_end_matches(']').to_string(),
            port,
            cluster_port,
            http_port,
            linked: io.hears(facts, node, facts.last_now.time),
            tls: io.has_tls_link(node),
            state: member.map_or_default(|member| member.state),
            zone: member.map_or_default(|member| member.site.zone.clone()),
        }
    };
    io.node_ids(facts).map(status).collect()
}

/// Returns 40 hex digits: from a member's first storage id; before the founding, from the
/// address.
fn node_name(facts: &Facts, node: NodeId, address: &str) -> String {
    if let Some(member) = facts.members.member(node) {
        return member.storage_id.node_name();
    }
    // Any name that all nodes agree on will do: the address's bytes in hex, cut to length.
    let digits = address.bytes().flat_map(|byte| [byte >> 4, byte & 15]);
    let hex = digits.filter_map(|digit| char::from_digit(u32::from(digit), 16));
    format!("{:0>40}", hex.take(40).collect::<String>())
}

/// Returns a node's address for cluster clients; `None` if its cluster port is off.
pub(crate) fn cluster_address(facts: &Facts, io: &Io, node: NodeId) -> Option<(String, u16)> {
    let status = node_statuses(facts, io).into_iter().find(|status| status.id == node.0)?;
    (status.cluster_port > 0).then_some((status.ip, status.cluster_port))
}

impl Overview<'_> {
    fn replica_status(&self, replica: &Replica) -> ReplicaStatus {
        let raft = replica.raft.status();
        let role = match raft.role {
            _ if replica.is_halted() => "halted",
            RoleName::Leader => "leader",
            RoleName::Candidate => "candidate",
            RoleName::PreCandidate => "pre-candidate",
            RoleName::Follower if raft.voter => "follower",
            RoleName::Follower => "learner",
        };
        let lag = raft.followers.iter().filter_map(|follower| {
            let behind = raft.last_index.0.saturating_sub(follower.matched.0);
            Some((replica.node_of(follower.id)?.0, behind))
        });
        let TableStats { keys, expiring_keys, databases, bytes, .. } = replica.table_figures();
        ReplicaStatus {
            shard: replica.shard.0,
            id: replica.id.0,
            damaged: replica.raft.damaged() as u64,
            role: role.to_string(),
            term: raft.term.0,
            commit: raft.commit.0,
            applied: replica.applied.0,
            last: raft.last_index.0,
            durable: raft.durable_index.0,
            last_transaction: replica.last_transaction().0,
            snapshot: replica.snapshot.index.0,
            keys,
            expiring_keys,
            databases,
            bytes,
            lookups: replica.lookups().0,
            found: replica.lookups().1,
            expired: replica.expired,
            expired_fields: replica.table_figures().expired_fields,
            evicted: replica.evicted,
            index_builds: self.index_builds(replica),
            lag: lag.collect(),
            survivable_losses: self.survivable_losses(replica, &raft),
            halt: halt_status(replica),
        }
    }

    /// Returns the number of voters that a shard led by this node can lose: the voters beyond a
    /// majority that answer and keep up.
    fn survivable_losses(&self, replica: &Replica, raft: &RaftStatus) -> Option<u32> {
        if raft.role != RoleName::Leader || replica.is_halted() {
            return None;
        }
        let silence_max = SILENT_TIMEOUTS * self.facts.options.election_timeout_ms * 1_000;
        let voters = &replica.raft.configuration().voters;
        let keeps_up = |node| self.io.keeps_up(replica.shard, node);
        let counts = |follower: &&FollowerStatus| {
            voters.contains(&follower.id)
                && follower.state != FollowerState::Snapshot
                && replica.node_of(follower.id).is_some_and(keeps_up)
                && follower.silence.is_some_and(|silence| silence < silence_max)
        };
        let living = raft.followers.iter().filter(counts).count() + usize::from(raft.voter);
        let majority = voters.len() / 2 + 1;
        Some(living.saturating_sub(majority) as u32)
    }
}
