//! A test harness: a one-node cluster with an in-memory disk and a clock that the test advances.
//! Disk operations complete at once, except snapshot reads, which wait for the test.

mod dialogues;
mod transcript;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use flotilla_access::Secrets;
use flotilla_kv::{ArgsBuf, WHOLE_SHARD};
use flotilla_node_base::boot::{Boot, Durability};
use flotilla_node_base::event::{
    ConnId, Event, Notice, Now, Output, PortKind, ReadChunk, SnapshotChunk, WriteBatch,
};
use flotilla_node_base::options::Options;
use flotilla_node_clients::status::Status;
use flotilla_node_io::transport::peers::Peer;
use flotilla_node_requests::{CoordinatorRequest, ReplyTo, RequestKind};
use flotilla_raft::{Entry, HardState, Index, Recovered, SnapshotMeta, Time};
use flotilla_shard::{FEATURE_LEVEL, Layout, NodeId, ShardId, slot_of};

use crate::node::Node;

pub(crate) const CLIENT: ConnId = ConnId(1);
pub(crate) const PEER: NodeId = NodeId(2);
/// The wall clock at the start.
const WALL_MS: u64 = 1_700_000_000_000;

/// A shard's data on the disk.
#[derive(Clone, Debug, Default)]
pub(crate) struct StoredShard {
    hard_state: HardState,
    snapshot: SnapshotMeta,
    pub(crate) chunks: Vec<SnapshotChunk>,
    pub(crate) entries: Vec<Entry>,
    /// The entries that snapshots have replaced, which a transcript may have yet to show.
    compacted: Vec<Entry>,
}

impl StoredShard {
    /// The index of the shard's snapshot.
    pub(crate) fn snapshot_index(&self) -> Index {
        self.snapshot.index
    }
}

/// The boot of a cluster's only node on a blank disk, with this many data shards.
pub(crate) fn first_boot(shards: usize, known_level: u8) -> Boot {
    Boot {
        layout: Layout::local(&["127.0.0.1:7001".to_owned()], shards, 1).expect("a layout"),
        me: NodeId(1),
        node_state: None,
        shards: BTreeMap::new(),
        stateless: BTreeSet::new(),
        lost: BTreeMap::new(),
        incomplete: false,
        durable_through: 0,
        storage_id: [1; 16],
        nonce: 1,
        secrets: Secrets::new([0; 32]),
        seed: 1,
        cluster_port: 0,
        http_port: 0,
        durable: Durability::Yes,
        crash_notes: std::sync::Arc::default(),
        options: Options { snapshot_log_bytes: 1 << 20, known_level, ..Options::default() },
    }
}

/// The machine a node runs on.
pub(crate) struct Host {
    pub(crate) node: Node,
    pub(crate) now: Now,
    /// The error of the wall clock, milliseconds.
    pub(crate) wall_ahead_ms: i64,
    pub(crate) state: Option<Vec<u8>>,
    pub(crate) disk: BTreeMap<ShardId, StoredShard>,
    /// The snapshots being written.
    creating: BTreeMap<ShardId, (SnapshotMeta, Vec<SnapshotChunk>)>,
    /// Reads that wait for the test, in their order.
    pub(crate) reads: VecDeque<(ShardId, Index, u32)>,
    /// The jobs that the node has handed out, and whether they wait for the test.
    pub(crate) jobs: Vec<crate::offload::Job>,
    pub(crate) holds_jobs: bool,
    /// The connections that the node dialled, and those that it closed.
    pub(crate) dialed: Vec<ConnId>,
    pub(crate) closed: Vec<ConnId>,
    /// The number of bytes sent on connections other than the clients'.
    pub(crate) sent: BTreeMap<ConnId, usize>,
    /// The bytes sent to the default client.
    answer: String,
    /// The bytes sent to other clients.
    answers: BTreeMap<ConnId, String>,
    /// The loading percentages reported to the operator.
    pub(crate) loading_percents: Vec<u8>,
    /// Whether warnings are expected; otherwise a warning panics.
    pub(crate) may_warn: bool,
    /// The warnings reported to the operator.
    pub(crate) warnings: Vec<String>,
    log_lines: Vec<flotilla_node_base::log_line::LogLine>,
}

impl Host {
    pub(crate) fn start(state: Option<Vec<u8>>, disk: BTreeMap<ShardId, StoredShard>) -> Self {
        Self::with_shards(2, state, disk)
    }

    pub(crate) fn with_shards(
        shards: usize,
        state: Option<Vec<u8>>,
        disk: BTreeMap<ShardId, StoredShard>,
    ) -> Self {
        let now = Now { time: Time(1), wall_ms: WALL_MS };
        Self::start_at(now, FEATURE_LEVEL, shards, state, disk)
    }

    /// Starts a node whose program knows the feature levels up to this one.
    pub(crate) fn knowing(known_level: u8) -> Self {
        let now = Now { time: Time(1), wall_ms: WALL_MS };
        Self::start_at(now, known_level, 2, None, BTreeMap::new())
    }

    fn start_at(
        now: Now,
        known_level: u8,
        shards: usize,
        state: Option<Vec<u8>>,
        disk: BTreeMap<ShardId, StoredShard>,
    ) -> Self {
        let recovered = |kept: &StoredShard| Recovered {
            hard_state: kept.hard_state,
            snapshot: kept.snapshot.clone(),
            entries: kept.entries.clone(),
            damaged: Vec::new(),
        };
        let boot = Boot {
            node_state: state.clone(),
            shards: disk.iter().map(|(shard, kept)| (*shard, recovered(kept))).collect(),
            ..first_boot(shards, known_level)
        };
        let node = Node::new(boot, now).expect("the state is the node's own");
        let mut host = Self {
            node,
            now,
            wall_ahead_ms: 0,
            state,
            disk,
            creating: BTreeMap::new(),
            reads: VecDeque::new(),
            jobs: Vec::new(),
            holds_jobs: false,
            dialed: Vec::new(),
            closed: Vec::new(),
            sent: BTreeMap::new(),
            answer: String::new(),
            answers: BTreeMap::new(),
            loading_percents: Vec::new(),
            may_warn: false,
            warnings: Vec::new(),
            log_lines: Vec::new(),
        };
        host.turn();
        let (remote, local) = ("127.0.0.1:5".to_owned(), "127.0.0.1:7001".to_owned());
        host.tell(Event::Accepted { conn: CLIENT, port_kind: PortKind::Plain, remote, local });
        host
    }

    /// Starts a node with a peer that does not answer. Also returns the connection being dialled.
    pub(crate) fn with_peer() -> (Self, ConnId) {
        let mut host = Self::start(None, BTreeMap::new());
        host.may_warn = true;
        host.node.io.peers.map.insert(PEER, Peer::new("127.0.0.1:7002".to_owned(), true));
        host.wait(10_000);
        let &[conn] = &host.dialed[..] else { panic!("{:?}", host.dialed) };
        (host, conn)
    }

    /// Restarts the node as after a power loss.
    pub(crate) fn restart(self) -> Self {
        self.restart_knowing(FEATURE_LEVEL)
    }

    /// Restarts a node that was made by [`Host::with_shards`].
    pub(crate) fn restart_with_shards(self, shards: usize) -> Self {
        Self::start_at(self.now, FEATURE_LEVEL, shards, self.state, self.disk)
    }

    /// Restarts the node with a program that knows the feature levels up to this one.
    pub(crate) fn restart_knowing(self, known_level: u8) -> Self {
        Self::start_at(self.now, known_level, 2, self.state, self.disk)
    }

    pub(crate) fn tell(&mut self, event: Event<'_>) {
        self.now.wall_ms =
            (WALL_MS + self.now.time.0 / 1_000).strict_add_signed(self.wall_ahead_ms);
        self.node.handle(self.now, event);
        self.turn();
    }

    /// Advances the time in steps that are shorter than any timeout.
    pub(crate) fn wait(&mut self, micros: u64) {
        for _ in 0..micros.div_ceil(10_000) {
            self.now.time = self.now.time + 10_000;
            self.tell(Event::Wake);
        }
    }

    /// Runs turns until no work is left. Disk operations complete at once, except reads.
    fn turn(&mut self) {
        loop {
            let mut outputs = Vec::new();
            let write = self.node.end_turn(self.now, &mut outputs);
            self.node.note_turn(self.now, 0);
            self.jobs.extend(std::iter::from_fn(|| self.node.take_job()));
            let mut more = self.node.deadline() <= self.now.time;
            if more {
                self.node.handle(self.now, Event::Wake);
            }
            more |= self.carry_out_all(outputs, write);
            more |= self.run_jobs();
            if !more {
                return;
            }
        }
    }

    /// Runs the jobs, unless the test holds them back. Returns whether any has run.
    fn run_jobs(&mut self) -> bool {
        let jobs = if self.holds_jobs { Vec::new() } else { std::mem::take(&mut self.jobs) };
        let any = !jobs.is_empty();
        for mut job in jobs {
            job.run();
            self.node.finish_job(self.now, job);
        }
        any
    }

    /// Executes the outputs and the write of a turn. Returns whether an event resulted.
    pub(crate) fn carry_out_all(
        &mut self,
        outputs: Vec<Output>,
        write: Option<WriteBatch>,
    ) -> bool {
        let mut any = write.is_some();
        for output in outputs {
            any |= self.carry_out(output);
        }
        if let Some(batch) = write {
            self.write(batch);
        }
        any
    }

    fn write(&mut self, batch: WriteBatch) {
        self.state = batch.node_state.or(self.state.take());
        for (shard, write) in batch.writes {
            let kept = self.disk.entry(shard).or_default();
            kept.hard_state = write.hard_state;
            if let Some(first) = write.entries.first().map(|entry| entry.index) {
                kept.entries.retain(|entry| entry.index < first);
                kept.entries.extend(write.entries);
            }
        }
        let sequence = batch.sequence;
        self.node.handle(self.now, Event::Written { sequence, durable_through: sequence });
    }

    fn carry_out(&mut self, output: Output) -> bool {
        let event = match output {
            Output::SnapshotBegin { shard, meta, upon } => {
                let index = meta.index;
                self.creating.insert(shard, (*meta, Vec::new()));
                if upon.is_none() {
                    return false;
                }
                // Reuse nothing of the previous snapshot.
                Event::SnapshotReused { shard, index, slots: Vec::new() }
            }
            Output::SnapshotAppend { shard, chunk } => {
                self.creating.get_mut(&shard).expect("begun").1.push(chunk);
                Event::SnapshotAppended { shard }
            }
            Output::SnapshotFinish { shard } => {
                let (snapshot, chunks) = self.creating.remove(&shard).expect("begun");
                let kept = self.disk.get_mut(&shard).expect("the shard has a log");
                let index = snapshot.index;
                kept.compacted.extend(kept.entries.extract_if(.., |entry| entry.index <= index));
                (kept.snapshot, kept.chunks) = (snapshot, chunks);
                Event::SnapshotStored { shard, index }
            }
            Output::SnapshotRead { shard, index, number } => {
                self.reads.push_back((shard, index, number));
                return false;
            }
            output => {
                self.record_output(output);
                return false;
            }
        };
        self.node.handle(self.now, event);
        true
    }

    /// Records an output that causes no event.
    fn record_output(&mut self, output: Output) {
        match output {
            Output::Send { conn: CLIENT, bytes } => {
                self.answer.push_str(&String::from_utf8_lossy(&bytes));
            }
            Output::Send { conn, bytes } if self.answers.contains_key(&conn) => {
                let answer = self.answers.entry(conn).or_default();
                answer.push_str(&String::from_utf8_lossy(&bytes));
            }
            Output::Send { conn, bytes } => *self.sent.entry(conn).or_default() += bytes.len(),
            Output::Dial { conn, .. } => self.dialed.push(conn),
            Output::Close { conn } | Output::Abort { conn } => self.closed.push(conn),
            Output::Notice(Notice::Log(line)) => self.log_lines.push(*line),
            Output::Notice(Notice::Loading { percent }) => self.loading_percents.push(percent),
            Output::Notice(Notice::Warning(text)) if self.may_warn => self.warnings.push(text),
            Output::Notice(Notice::Warning(text) | Notice::Fatal(text)) => panic!("{text}"),
            _ => {}
        }
    }

    /// Fails the oldest read.
    pub(crate) fn fail_read(&mut self) {
        let (shard, index, number) = self.reads.pop_front().expect("a read is pending");
        let result = Err("it can't be read".to_owned());
        self.tell(Event::SnapshotChunk { shard, index, number, result });
    }

    /// Answers the oldest read.
    pub(crate) fn read(&mut self) {
        self.read_without_turn();
        self.turn();
    }

    /// The same, and the node's turn goes on.
    pub(crate) fn read_without_turn(&mut self) {
        let (shard, index, number) = self.reads.pop_front().expect("a read is pending");
        let kept = &self.disk[&shard];
        assert_eq!(kept.snapshot.index, index);
        let chunks = u32::try_from(kept.chunks.len()).expect("few chunks");
        let chunk = kept.chunks.get(number as usize).cloned();
        let result = Ok(ReadChunk { digest: 0, chunks, chunk });
        self.node.handle(self.now, Event::SnapshotChunk { shard, index, number, result });
    }

    pub(crate) fn ask(&mut self, command: &str) {
        self.ask_args(&command.split(' ').collect::<Vec<_>>());
    }

    /// Sends a command whose arguments may contain spaces.
    pub(crate) fn ask_args(&mut self, words: &[&str]) {
        let words: Vec<&[u8]> = words.iter().map(|word| word.as_bytes()).collect();
        let mut bytes = Vec::new();
        flotilla_resp::encode_command(&words, &mut bytes);
        self.tell(Event::Received { conn: CLIENT, bytes: &bytes });
    }

    /// Sends a command as another client, which connects first if necessary.
    pub(crate) fn ask_as(&mut self, conn: ConnId, command: &str) {
        if self.answers.insert(conn, String::new()).is_none() {
            let (remote, local) = ("127.0.0.1:6".to_owned(), "127.0.0.1:7001".to_owned());
            self.tell(Event::Accepted { conn, port_kind: PortKind::Plain, remote, local });
        }
        let words: Vec<&[u8]> = command.split(' ').map(str::as_bytes).collect();
        let mut bytes = Vec::new();
        flotilla_resp::encode_command(&words, &mut bytes);
        self.tell(Event::Received { conn, bytes: &bytes });
    }

    /// Returns the bytes sent to another client since its last command.
    pub(crate) fn take_answer_of(&mut self, conn: ConnId) -> String {
        self.answers.insert(conn, String::new()).unwrap_or_default()
    }

    pub(crate) fn take_answer(&mut self) -> String {
        std::mem::take(&mut self.answer)
    }

    /// Queues joined writes for a shard, as another node's coordinator would.
    fn submit_joined<'a>(&mut self, shard: ShardId, writes: impl Iterator<Item = Vec<&'a [u8]>>) {
        let requests = writes.map(|words| {
            let slot = if words[0] == b"FLOTILLA" { WHOLE_SHARD } else { slot_of(words[1]).0 };
            let reply_to = ReplyTo::Coordinator { number: 0, request: CoordinatorRequest::Ignored };
            (slot, ArgsBuf::from_slices(&words), reply_to)
        });
        self.node.requests.submit_joined(shard, RequestKind::Write, requests, Time::NEVER);
    }

    /// Has shard 1 apply such writes, which stand between semicolons.
    pub(crate) fn coordinate(&mut self, commands: &str) {
        let writes = commands.split(';').map(|line| line.split(' ').map(str::as_bytes).collect());
        self.submit_joined(ShardId(1), writes);
        self.tell(Event::Wake);
    }

    pub(crate) fn status(&self) -> Status {
        self.node.status(self.now)
    }
}
