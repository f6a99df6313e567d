//! A [`Coordinator`] without a node: no Raft, no replicas, no disk. The test plays the shards.

use flotilla_access::Users;
use flotilla_kv::ArgsBuf;
use flotilla_kv::command::Flag;
use flotilla_kv::entry::Origin;
use flotilla_node_base::event::{ConnId, Connected, Now, PortKind};
use flotilla_node_base::facts::Facts;
use flotilla_node_base::log_writes::LogWrites;
use flotilla_node_clients::batch::Batch;
use flotilla_node_clients::connection::{Client, Connections, Next};
use flotilla_node_clients::plan::plan_command;
use flotilla_node_coordinator::{Coordinator, CoordinatorEnv, Effect};
use flotilla_node_io::Io;
use flotilla_node_requests::plan::Plan;
use flotilla_node_requests::{ReplyTo, Requests, ShardReply};
use flotilla_node_shards::Shards;
use flotilla_raft::Time;
use flotilla_shard::{FEATURE_LEVEL, ShardId, SlotMap, slot_of};

use crate::testing::first_boot;

/// A coordinator and its inputs. The key `a` is in shard 1, and all other keys are in shard 2.
pub(super) struct Rig {
    coordinator: Coordinator,
    pub(super) connections: Connections,
    facts: Facts,
    io: Io,
    requests: Requests,
    /// Without replicas: the coordinator reads only the clock.
    shards: Shards,
    /// The replies for clients.
    answers: Vec<String>,
}

impl Rig {
    pub(super) fn new() -> Self {
        let (boot, now) = (first_boot(2, FEATURE_LEVEL), Now { time: Time(1), wall_ms: 1 });
        let origin = Origin { node: 1, incarnation: 1, nonce: 1, lane: 0 };
        let layout = boot.layout.clone();
        let writes = LogWrites::new(vec![], vec![]);
        let mut facts = Facts::new(&boot, layout, boot.me, String::new(), origin, now);
        let io = Io::new(&boot, &facts);
        let owner = |slot| Some(ShardId(if slot == slot_of(b"a") { 1 } else { 2 }));
        facts.map = Some(SlotMap::from_owners(1, owner));
        (facts.data_shards, facts.level) = (vec![ShardId(1), ShardId(2)], FEATURE_LEVEL);
        let mut requests = Requests::default();
        requests.open_queues(&facts);
        Self {
            coordinator: Coordinator::default(),
            connections: Connections::new(now.time),
            facts,
            io,
            requests,
            shards: Shards::new(boot, false, writes, Vec::new(), now),
            answers: Vec::new(),
        }
    }

    /// Adds shard 3, and pins the keys that begin with `prefix` to that shard.
    pub(super) fn pin_to_third_shard(&mut self, prefix: &str) {
        let mut map = serde_json::to_value(&self.facts.map).expect("a map is JSON");
        map["pins"] =
            serde_json::json!([{ "prefix": prefix.as_bytes(), "owners": [[0, 16_383, 3]] }]);
        self.facts.map = serde_json::from_value(map).expect("the map is valid");
        self.facts.data_shards.push(ShardId(3));
        self.requests.open_queues(&self.facts);
    }

    /// Connects the client `id`, and begins its command.
    pub(super) fn begin(&mut self, id: u64, line: &str) {
        let Self { facts, io, connections, .. } = self;
        let (remote, local, conn) = (String::new(), String::new(), ConnId(id));
        let connected = Connected { id, port_kind: PortKind::Plain, remote, local };
        connections.insert(
            conn,
            Client::new(connected, &facts.options, &Users::default(), facts.last_now),
        );
        let caller = connections.get_mut(conn).expect("the client was just added");
        caller.client.feed(format!("{line}\n").as_bytes(), facts.last_now);
        let Next::Command(spec) = caller.client.next(&facts.options, facts.level) else {
            panic!("{line} is no valid command");
        };
        let Plan::Requests(requests, merge) =
            plan_command(facts, io, &self.shards, &caller.client, spec)
        else {
            panic!("{line} needs no shard");
        };
        if spec.has(Flag::Blocking) {
            caller.block(id);
        }
        let mut batch = Batch::new(&caller.client, spec);
        batch.add(&mut caller.client, spec, (requests, merge));
        let begin = if batch.needs_locks() { Coordinator::begin } else { Coordinator::begin_read };
        let commands = batch.into_commands(facts, &mut caller.client, conn);
        self.drive(|coordinator, env, _| begin(coordinator, env, commands));
    }

    /// Asserts the coordinator's new writes to a shard, and gives a reply to each.
    #[track_caller]
    pub(super) fn exchange(&mut self, shard: u32, expected: &str, replies: &[&str]) {
        self.drive(|coordinator, env, _| coordinator.send_shared(env));
        // The call only empties the queue: its errors go to nobody.
        let writes = self.requests.fail_writes(ShardId(shard));
        let lines: Vec<String> = writes.iter().map(|write| line_of(&write.request.args)).collect();
        assert_eq!(lines.join(", "), expected, "the writes to shard {shard}");
        assert_eq!(writes.len(), replies.len(), "each request has one reply");
        for (write, reply) in writes.iter().zip(replies) {
            self.reply(shard, write.request.reply_to, reply);
        }
    }

    /// Asserts that a shard has got one read, and answers it as a read batch at this index.
    /// Each part is a mark and a reply.
    #[track_caller]
    pub(super) fn answer_read_batch(&mut self, shard: u32, index: u8, parts: &[(u8, &str)]) {
        self.drive(|coordinator, env, _| coordinator.send_shared(env));
        let reads = self.requests.take_reads(ShardId(shard));
        assert_eq!(reads.len(), 1, "the reads of shard {shard}");
        let bulk = |&(number, reply): &(u8, &str)| {
            format!("${}\r\n{:\0<8}{reply}", 8 + reply.len(), char::from(number))
        };
        let bulks: Vec<_> = [(index, "")].iter().chain(parts).map(bulk).collect();
        self.reply(shard, reads[0].reply_to, &bulks.join("\r\n"));
    }

    fn reply(&mut self, shard: u32, owner: ReplyTo, reply: &str) {
        let ReplyTo::Coordinator { number, request } = owner else { panic!("{owner:?}") };
        let bytes = format!("{reply}\r\n");
        let reply = ShardReply::parse(ShardId(shard), bytes.as_bytes());
        self.drive(|coordinator, env, shards| {
            coordinator.on_reply(env, shards, number, request, reply);
        });
    }

    /// Lets the time pass until the coordinator repeats its undelivered decisions.
    pub(super) fn await_retry(&mut self) {
        let time = self.coordinator.next_second_phase_at();
        self.facts.last_now.time = time;
        self.drive(|coordinator, env, _| coordinator.retry_second_phases(env, time));
    }

    /// Lets so many microseconds pass.
    pub(super) fn wait(&mut self, micros: u64) {
        let time = self.facts.last_now.time + micros;
        self.facts.last_now.time = time;
        if self.coordinator.next_expiry_at(&self.facts) <= time {
            self.drive(|coordinator, env, _| coordinator.expire_waiting(env, time));
        }
    }

    /// The low-water mark of the undecided work.
    pub(super) fn lowest(&self) -> Option<u64> {
        self.coordinator.lowest()
    }

    /// Fails all new writes to a shard with one error, and returns their number.
    pub(super) fn fail_all(&mut self, shard: u32, error: &str) -> usize {
        let writes = self.requests.fail_writes(ShardId(shard));
        for write in &writes {
            self.reply(shard, write.request.reply_to, error);
        }
        writes.len()
    }

    /// Fails all new reads of a shard with one error.
    pub(super) fn fail_reads(&mut self, shard: u32, error: &str) {
        self.drive(|coordinator, env, _| coordinator.send_shared(env));
        for read in self.requests.take_reads(ShardId(shard)) {
            self.reply(shard, read.reply_to, error);
        }
    }

    /// Takes the replies for clients, each after its client's id.
    pub(super) fn answers(&mut self) -> String {
        std::mem::take(&mut self.answers).join(", ")
    }

    /// Asserts that no request, reply or transaction is left.
    #[track_caller]
    pub(super) fn finish(mut self) {
        self.exchange(1, "", &[]);
        self.exchange(2, "", &[]);
        assert_eq!(self.answers(), "");
        assert!(self.coordinator.is_idle(), "{:?}", self.coordinator);
    }

    fn drive(&mut self, work: impl FnOnce(&mut Coordinator, &mut CoordinatorEnv<'_>, &Shards)) {
        let mut env = CoordinatorEnv {
            facts: &self.facts,
            io: &mut self.io,
            requests: &mut self.requests,
            callers: &self.connections,
            wants_key_events: false,
            effects: Vec::new(),
            ended: Vec::new(),
        };
        work(&mut self.coordinator, &mut env, &self.shards);
        self.coordinator.begin_waiting(&mut env);
        for effect in env.effects {
            if let Effect::Reply { client, replies, .. } = effect {
                let reply = String::from_utf8_lossy(&replies.concat()).replace("\r\n", " ");
                self.answers.push(format!("{} {}", client.conn.0, reply.trim_end()));
            }
        }
    }
}

/// A command's words, without the word `FLOTILLA` and the transaction's id after the verb.
fn line_of(args: &ArgsBuf) -> String {
    let mut words: Vec<_> = args.as_args().iter().map(String::from_utf8_lossy).collect();
    if words[0] == "FLOTILLA" {
        words.drain(2..words.len().min(5));
        words.remove(0);
    }
    words.join(" ")
}
