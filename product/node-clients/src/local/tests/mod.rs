//! Tests of a client connection and its node-local commands, against a mock node.

mod conversation;
mod local;
mod tools;
mod topology;

use std::collections::BTreeMap;

use flotilla_access::{AccessLog, Secrets, Users};
use flotilla_kv::command::{PubSubVerb, Route, find};
use flotilla_node_base::boot::Durability;
use flotilla_node_base::event::{Now, PortKind};
use flotilla_node_base::options::Options;
use flotilla_node_shards::primaries::{Roles, SlotRange};
use flotilla_raft::Time;
use flotilla_shard::{FEATURE_LEVEL, NodeId, ShardId, Slot};

use super::{View, answer};
use crate::connection::{Census, Client, Connected, Next};
use crate::redis_replicas::RedisReplicaStatus;
use crate::settings::Settings;
use crate::stats::Stats;
use crate::stats::activity::Traffic;
use crate::stats::command_counts::{CommandCount, CommandCounts};
use crate::status::{NodeStatus, Process, ReplicaStatus, ShardStatus, Status};

/// A mock node.
struct World {
    now: Now,
    level: u8,
    options: Options,
    settings: Settings,
    users: Users,
    access_log: AccessLog,
    secrets: Secrets,
    status: Status,
    others: Vec<Client>,
    keys: BTreeMap<u16, u64>,
    stats: Stats,
}

impl View for World {
    fn now(&self) -> Now {
        self.now
    }

    fn roles(&self) -> Roles {
        let mut ranges = Vec::new();
        for status in &self.status.shards {
            let shard = ShardId(status.id);
            let node = NodeId(status.leader.unwrap_or(status.voters[0]));
            for &(first, last) in &status.ranges {
                ranges.push(SlotRange { first: Slot(first), last: Slot(last), shard, node });
            }
        }
        let mut replicas = BTreeMap::from([(NodeId(3), NodeId(1)), (NodeId(4), NodeId(2))]);
        replicas.retain(|node, _| ranges.iter().all(|range| range.node != *node));
        Roles { ranges, replicas }
    }

    fn announced_keys(&self, status: &Status) -> BTreeMap<u8, (u64, u64)> {
        status.databases(|replica| replica.role == "leader")
    }

    fn has_client(&self, id: u64) -> bool {
        self.others.iter().any(|client| client.id() == id)
    }

    fn sentinel_master(&self, _: &Client) -> Option<u32> {
        Some(self.status.me)
    }

    fn sentinel_name(&self) -> &str {
        flotilla_node_base::options::SENTINEL_MASTER_NAME
    }

    fn level_waits_for(&self) -> String {
        "node 4 is down".to_owned()
    }

    fn options(&self) -> &Options {
        &self.options
    }

    fn settings(&self) -> &Settings {
        &self.settings
    }

    fn users(&self) -> &Users {
        &self.users
    }

    fn are_users_current(&self) -> bool {
        true
    }

    fn access_log(&self) -> &AccessLog {
        &self.access_log
    }

    fn secrets(&self) -> &Secrets {
        &self.secrets
    }

    fn status(&self) -> Status {
        self.status.clone()
    }

    fn redis_replicas(&self) -> Vec<RedisReplicaStatus> {
        Vec::new()
    }

    fn indexes_version(&self) -> u64 {
        0
    }

    fn is_importing(&self) -> bool {
        false
    }

    fn each_client(&self, visit: &mut dyn FnMut(&Client)) {
        self.others.iter().for_each(visit);
    }

    fn census(&self) -> (Census, u64) {
        (Census::of(&self.others), 0)
    }

    fn is_client_paused(&self, _: u64) -> bool {
        false
    }

    fn blocked_clients(&self) -> Vec<u64> {
        Vec::new()
    }

    fn keys_in_slot(&self, slot: Slot) -> Option<u64> {
        self.keys.get(&slot.0).copied()
    }

    fn list_keys_in_slot(&self, _: Slot, _: usize, out: &mut Vec<u8>) {
        flotilla_resp::encode::array_header(out, 0);
    }

    fn save_status(&self) -> super::SaveStatus {
        super::SaveStatus::default()
    }

    fn unsaved_changes(&self) -> u64 {
        0
    }

    fn script_counts(&self) -> [usize; 3] {
        [0; 3]
    }

    fn durability(&self) -> Durability {
        Durability::Yes
    }

    fn commands(&self) -> Vec<CommandCount> {
        let mut counts = CommandCounts::default();
        for name in ["set", "get", "set", "set"] {
            counts.count(find(name.as_bytes()).expect("a known command"));
        }
        counts.end_turn(10);
        counts.by_name()
    }

    fn error_codes(&self) -> Vec<(Vec<u8>, u64)> {
        vec![(b"ERR".to_vec(), 3), (b"WRONGTYPE".to_vec(), 1)]
    }

    fn traffic(&self) -> (Traffic, Traffic) {
        let total = Traffic { commands: 12, input_bytes: 3_000, output_bytes: 4_000 };
        (total, Traffic { commands: 2, input_bytes: 512, output_bytes: 1_024 })
    }

    fn channels(&self) -> [usize; 3] {
        [2, 1, 0]
    }

    fn describe_channels(&self, _: &Client, _: PubSubVerb, out: &mut Vec<u8>) {
        flotilla_resp::encode::array_header(out, 0);
    }

    fn stats(&self) -> &Stats {
        &self.stats
    }

    fn process(&self) -> Process {
        Process {
            id: 77,
            user_micros: 3_000_040,
            system_micros: 1_500_000,
            resident_bytes: 3 << 20,
            system_memory_bytes: 8 << 30,
            clients_max: 10_000,
            rejected_connections: 4,
            io: crate::status::IoActivity { is_active: true, reads: 5, writes: 6 },
        }
    }
}

/// Four nodes: 1 leads shards 1 and 3, 2 leads shard 2, 3 and 4 follow, 4 is unreachable.
fn world() -> World {
    let status = Status {
        cluster: "00112233445566778899aabbccddeeff".to_owned(),
        epoch: 7,
        me: 1,
        incarnation: 2,
        ready: true,
        uptime_ms: 90_000,
        wall_clock_shift_ms: -3,
        shard_clock_ahead_ms: 3_600_000,
        process: 77,
        serves: true,
        connections: 9,
        clients: 3,
        commands: 12,
        longest_turn_micros: 900,
        longest_turn_lately_micros: 80,
        nodes: (1..=4).map(node).collect(),
        shards: vec![
            shard(0, &[], [1, 2, 3], 2),
            shard(1, &[(0, 5460)], [1, 2, 3], 1),
            shard(2, &[(5461, 10922)], [2, 3, 4], 2),
            shard(3, &[(10923, 16382), (16383, 16383)], [3, 4, 1], 1),
        ],
        replicas: vec![
            replica(0, "follower", 3, 0),
            replica(1, "leader", 20, 5),
            replica(3, "leader", 30, 6),
        ],
        ..Status::default()
    };
    let now = Now { time: Time(65_000_000), wall_ms: 1_700_000_000_123 };
    let keys = BTreeMap::from([(9546, 2)]);
    let (level, options) = (FEATURE_LEVEL, Options::default());
    let settings = Settings::default();
    let stats = Stats::new(&settings);
    World {
        now,
        level,
        options,
        settings,
        users: Users::default(),
        access_log: AccessLog::default(),
        secrets: Secrets::new([0; 32]),
        status,
        others: Vec::new(),
        keys,
        stats,
    }
}

fn node(id: u32) -> NodeStatus {
    NodeStatus {
        id,
        name: id.to_string().repeat(40),
        ip: format!("10.0.0.{id}"),
        port: 7000 + id as u16,
        cluster_port: if id == 4 { 0 } else { 9000 + id as u16 },
        http_port: 0,
        linked: id != 4,
        ..NodeStatus::default()
    }
}

fn shard(id: u32, ranges: &[(u16, u16)], voters: [u32; 3], leader: u32) -> ShardStatus {
    ShardStatus {
        id,
        ranges: ranges.to_vec(),
        voters: voters.to_vec(),
        learners: Vec::new(),
        leader: Some(leader),
        term: 4,
    }
}

fn replica(shard: u32, role: &str, applied: u64, keys: u64) -> ReplicaStatus {
    ReplicaStatus {
        halt: None,
        shard,
        id: 7,
        damaged: 0,
        role: role.to_owned(),
        term: 4,
        commit: applied,
        applied,
        last: applied + 1,
        durable: applied,
        last_transaction: 0,
        index_builds: Vec::new(),
        snapshot: 0,
        keys,
        expiring_keys: keys / 5,
        databases: Vec::new(),
        bytes: 10 * keys,
        lookups: 9,
        found: 7,
        expired: 3,
        expired_fields: 1,
        evicted: 0,
        lag: if role == "leader" { vec![(2, 0), (3, 1)] } else { Vec::new() },
        survivable_losses: (role == "leader").then_some(1),
    }
}

/// A node with other limits.
fn world_with(options: Options) -> World {
    World { options, ..world() }
}

fn client(id: u64, port_kind: PortKind) -> Client {
    client_of(&world(), id, port_kind)
}

fn client_of(world: &World, id: u64, port_kind: PortKind) -> Client {
    let remote = format!("10.9.9.9:{}", 40_000 + id);
    let connected = Connected { id, port_kind, remote, local: "10.0.0.1:7001".to_owned() };
    Client::new(connected, &world.options, &world.users, Now { time: Time(0), wall_ms: 0 })
}

/// Feeds the input and answers all local commands. Returns the name and place of each other one.
fn run(client: &mut Client, world: &World, input: &[u8]) -> Vec<(&'static str, u64)> {
    client.feed(input, world.now);
    let (mut deferred, mut reply) = (Vec::new(), Vec::new());
    while let Next::Command(spec) = client.next(&world.options, world.level) {
        if matches!(spec.route, Route::Local(_) | Route::Exec) {
            reply.clear();
            let change = answer(client, spec, world, &mut reply);
            client.complete_local(change.client, &reply);
        } else {
            deferred.push((spec.name, client.defer()));
        }
    }
    deferred
}

fn output(client: &mut Client) -> String {
    let mut out = Vec::new();
    client.take_output(&mut out);
    String::from_utf8(out).expect("the tests write text")
}

/// Sends a request and returns all replies. No command may need a shard.
fn ask(client: &mut Client, world: &World, request: &str) -> String {
    let deferred = run(client, world, format!("{request}\r\n").as_bytes());
    assert_eq!(deferred, [], "{request}");
    output(client)
}

/// A new connection to this port that has chosen its protocol with `HELLO`.
fn client_with_protocol(port_kind: PortKind, protocol: i64) -> Client {
    let mut client = client(5, port_kind);
    ask(&mut client, &world(), &format!("HELLO {protocol}"));
    client
}
