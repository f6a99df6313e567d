//! Three nodes with clients in one thread: measures the cost of SETs and nothing else.
//!
//! Each node is a whole [`Node`] with its [`Log`], as in a server. Sockets are queues and disks are
//! memory; sockets, disks and clients are not measured. A bench measures the turns of a node
//! ([`Machine::turn`]): bytes are decoded, routed, proposed, framed for the log, replicated,
//! acknowledged, applied and answered. The bench passes a [`Meter`] that runs every turn and job.
//!
//! Invariants: a run is a function of the load, so two runs execute the same instructions; any
//! error reply ends the run.

#[allow(dead_code, reason = "not all benches use this")]
mod crowded;
mod load;
mod machine;
#[allow(dead_code, reason = "not all benches use this")]
mod scripts;

use std::collections::BTreeMap;

use flotilla_node::{ConnId, Job, Node, Now, Output, PortKind};
use flotilla_raft::Time;
use flotilla_shard::{Layout, NodeId, ShardId};

use load::KEYS;
pub(crate) use load::{Keys, Load, Placement};
use machine::{Incoming, Machine};

/// The only data shard.
const SHARD: ShardId = ShardId(1);
/// The number of nodes, each with a replica.
pub(crate) const NODES: usize = 3;
/// The polling interval, microseconds. 32 commands take four or five polls, which makes about
/// 150,000 commands per second.
const POLL_MICROS: u64 = 50;
/// The limit of polls for the nodes to connect and elect a leader.
const POLLS_TO_LEAD: u32 = 1_000_000;
/// The limit of polls for commands to be answered.
const POLLS_TO_ANSWER: u32 = 100;
/// The number of rounds between two preparations of log files.
const CHORES_EVERY: u64 = 32;
/// The initial wall-clock time, milliseconds since 1970.
const WALL_MS: u64 = 1_800_000_000_000;

/// A callback that gets a node's index, and runs and measures a turn of that node.
pub(crate) type Meter<'a> = dyn FnMut(usize, &mut dyn FnMut()) + 'a;

/// Runs a turn without measuring.
pub(crate) fn unmeasured(_: usize, turn: &mut dyn FnMut()) {
    turn();
}

/// The other end of a node's connection.
#[derive(Clone, Copy, Debug)]
enum End {
    /// A connection of another node.
    Node(usize, ConnId),
    /// A client.
    Client(usize),
}

/// The cluster.
pub(crate) struct ThreeNodes {
    machines: Vec<Machine>,
    addresses: Vec<String>,
    ends: BTreeMap<(usize, ConnId), End>,
    /// The unread replies of each client.
    replies: Vec<Vec<u8>>,
    /// The node and connection of each client.
    clients: Vec<(usize, ConnId)>,
    micros: u64,
    rounds: u64,
    leader: usize,
}

impl ThreeNodes {
    /// Creates a cluster whose first node leads, and connects clients according to `placement`.
    pub(crate) fn new(placement: Placement) -> Self {
        let addresses: Vec<String> =
            (1..=NODES).map(|n| format!("127.0.0.1:{}", 7000 + n)).collect();
        let layout = Layout::local(&addresses, 1, NODES).expect("three nodes can hold a shard");
        let now = Now { time: Time(0), wall_ms: WALL_MS };
        let machine = |at| Machine::new(layout.clone(), NodeId::at(at), now);
        let mut cluster = Self {
            machines: (0..NODES).map(machine).collect(),
            addresses,
            ends: BTreeMap::new(),
            replies: Vec::new(),
            clients: Vec::new(),
            micros: 0,
            rounds: 0,
            leader: 0,
        };
        // A lane starts by ending a turn: the node must persist its boot.
        (0..NODES).for_each(|at| cluster.take_turn(at, &mut unmeasured));
        cluster.wait_for_leader();
        for client in 0..placement.connections() {
            cluster.connect_client(placement.node(client, cluster.leader));
        }
        cluster
    }

    /// Returns the leader's index.
    pub(crate) fn leader(&self) -> usize {
        self.leader
    }

    /// Sets the initial keys. Returns their number.
    pub(crate) fn fill(&mut self, placement: Placement) -> u64 {
        let mut load = Load::new(Keys::New, 0, placement);
        let mut keys = 0;
        while keys < KEYS {
            keys += self.round(&mut load, &mut unmeasured);
        }
        keys
    }

    /// Lets each client send its commands and waits for all replies. Returns the number of
    /// commands; panics if one is refused.
    pub(crate) fn round(&mut self, load: &mut Load, meter: &mut Meter<'_>) -> u64 {
        if self.rounds.is_multiple_of(CHORES_EVERY) {
            self.machines.iter_mut().for_each(Machine::do_chores);
        }
        self.rounds += 1;
        let mut asked = 0;
        for client in 0..self.clients.len() {
            let (at, conn) = self.clients[client];
            let mut bytes = Vec::new();
            asked += load.fill(&mut bytes);
            self.machines[at].inbox.push(Incoming::Received { conn, bytes });
        }
        let answered = |cluster: &Self| cluster.replies.iter().map(Vec::len).sum::<usize>();
        let (start, length) = load.reply();
        let wanted = asked as usize * length;
        // Under load the next commands follow the replies at once: the cluster never becomes idle.
        self.poll_until(POLLS_TO_ANSWER, meter, |cluster| answered(cluster) == wanted);
        for reply in &mut self.replies {
            assert!(reply.chunks(length).all(|it| it.starts_with(start)), "a command was refused");
            reply.clear();
        }
        asked
    }

    fn wait_for_leader(&mut self) {
        let leads = |node: &Node| node.inspect().any(|seen| seen.shard == SHARD && seen.leads);
        self.poll_until(POLLS_TO_LEAD, &mut unmeasured, |cluster| {
            cluster.machines.iter().any(|machine| leads(&machine.node)) && cluster.is_quiet()
        });
        let leader = self.machines.iter().position(|machine| leads(&machine.node));
        self.leader = leader.expect("a leader was elected");
    }

    fn connect_client(&mut self, at: usize) {
        let client = self.clients.len();
        self.replies.push(Vec::new());
        let conn = self.accept(at, End::Client(client), format!("127.0.0.1:{}", 50_000 + client));
        self.clients.push((at, conn));
    }

    fn accept(&mut self, at: usize, from: End, remote: String) -> ConnId {
        let conn = self.machines[at].next_accepted();
        self.ends.insert((at, conn), from);
        let local = self.addresses[at].clone();
        self.machines[at].inbox.push(Incoming::Accepted {
            conn,
            port_kind: PortKind::Plain,
            remote,
            local,
        });
        conn
    }

    /// Whether no event is pending and every replica has applied its whole log.
    fn is_quiet(&self) -> bool {
        let applied = |machine: &Machine| {
            let seen = machine.node.inspect().find(|seen| seen.shard == SHARD);
            seen.map(|seen| (seen.applied, seen.last))
        };
        let first = applied(&self.machines[0]);
        self.machines.iter().all(|machine| {
            let seen = applied(machine);
            machine.inbox.is_empty()
                && seen == first
                && seen.is_some_and(|(done, last)| done == last)
        })
    }

    fn poll_until(
        &mut self,
        polls: u32,
        meter: &mut Meter<'_>,
        mut done: impl FnMut(&Self) -> bool,
    ) {
        for _ in 0..polls {
            self.poll(meter);
            if done(self) {
                return;
            }
        }
        panic!("the condition is not met after {polls} polls");
    }

    /// Runs a turn on every node that has work.
    fn poll(&mut self, meter: &mut Meter<'_>) {
        self.micros += POLL_MICROS;
        for at in 0..NODES {
            let machine = &self.machines[at];
            if !machine.inbox.is_empty() || machine.node.deadline() <= self.now().time {
                self.take_turn(at, meter);
            }
        }
    }

    fn now(&self) -> Now {
        Now { time: Time(self.micros), wall_ms: WALL_MS + self.micros / 1_000 }
    }

    fn take_turn(&mut self, at: usize, meter: &mut Meter<'_>) {
        let now = self.now();
        let machine = &mut self.machines[at];
        meter(at, &mut || machine.turn(now));
        machine.inbox.clear();
        machine.write_frame();
        self.carry_out(at);
        self.run_jobs(at, meter);
    }

    /// Does the work of the server's job threads, which counts as the node's. The node gets the
    /// jobs back in its next turn.
    fn run_jobs(&mut self, at: usize, meter: &mut Meter<'_>) {
        let machine = &mut self.machines[at];
        let mut jobs: Vec<Job> = std::iter::from_fn(|| machine.node.take_job()).collect();
        if jobs.is_empty() {
            return;
        }
        meter(at, &mut || jobs.iter_mut().for_each(Job::run));
        machine.inbox.push(Incoming::JobsDone { jobs });
    }

    fn carry_out(&mut self, at: usize) {
        // The node gets its buffers back in its next turn, as in the server.
        let outputs = std::mem::take(&mut self.machines[at].outputs);
        for output in &outputs {
            match output {
                Output::Send { conn, bytes } => self.send(at, *conn, bytes),
                Output::Close { conn } => self.close(at, *conn),
                Output::Dial { conn, address } => self.dial(at, *conn, address),
                Output::Notice(_) => {}
                other => panic!("unexpected output in a short run: {other:?}"),
            }
        }
        self.machines[at].outputs = outputs;
    }

    fn send(&mut self, at: usize, conn: ConnId, bytes: &[u8]) {
        match self.ends.get(&(at, conn)) {
            Some(End::Client(client)) => self.replies[*client].extend_from_slice(bytes),
            Some(End::Node(to, conn)) => {
                let (conn, bytes) = (*conn, bytes.to_vec());
                self.machines[*to].inbox.push(Incoming::Received { conn, bytes });
            }
            None => {}
        }
    }

    fn close(&mut self, at: usize, conn: ConnId) {
        if let Some(End::Node(to, conn)) = self.ends.remove(&(at, conn)) {
            self.ends.remove(&(to, conn));
            self.machines[to].inbox.push(Incoming::Closed { conn });
        }
    }

    fn dial(&mut self, at: usize, conn: ConnId, address: &str) {
        let to = self.addresses.iter().position(|listed| listed == address);
        let to = to.expect("nodes dial nodes");
        let remote = format!("127.0.0.1:{}", 40_000 + at);
        let accepted = self.accept(to, End::Node(at, conn), remote);
        self.ends.insert((at, conn), End::Node(to, accepted));
        self.machines[at].inbox.push(Incoming::Dialed { conn });
    }
}
