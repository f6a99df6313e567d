//! A node on raft-rs, with asynchronous writes. The option `batched` joins commands into one entry.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use protobuf::Message as _;
use raft::prelude::{Config, Entry, Message, MessageType, RawNode};
use raft::storage::MemStorage;
use raft::{StateRole, Storage as _};
use raft_peers::batching::{REQUESTS_MAX, Request, join, submit};
use raft_peers::links::{connect, put_packet, split};
use raft_peers::log::Log;
use raft_peers::{
    Arguments, COMMAND_BYTES, ELECTION_TIMEOUT, HEARTBEAT, address, apply, run_clients,
};
use tokio::io::AsyncWriteExt as _;
use tokio::net::TcpListener;
use tokio::net::tcp::OwnedWriteHalf;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::sync::oneshot;

/// The log in memory is compacted to between one and two times this many commands.
const COMMANDS_KEPT: u64 = 20_000;

enum Event {
    Message(Message),
    /// The write of this `Ready` is durable.
    Written(u64),
}

struct Node {
    raft: RawNode<MemStorage>,
    log: Log,
    events: UnboundedSender<Event>,
    /// The link to each peer, and the packets of this turn.
    links: BTreeMap<u64, (OwnedWriteHalf, Vec<u8>)>,
    /// For each `Ready` that is not durable: the write that it awaits, its number, its messages.
    unwritten: VecDeque<(u64, u64, Vec<Message>)>,
    /// The clients, in the order of their commands in the log.
    clients: VecDeque<oneshot::Sender<()>>,
    sum: u64,
    /// The sum and the index at the last compaction.
    compacted_at: (u64, u64),
}

impl Node {
    async fn run(
        mut self,
        mut requests: UnboundedReceiver<Request>,
        mut events: UnboundedReceiver<Event>,
        is_batched: bool,
    ) {
        let mut ticks = tokio::time::interval(HEARTBEAT);
        let mut new_requests = Vec::new();
        let mut new_events = Vec::new();
        loop {
            let leads = self.raft.raft.state == StateRole::Leader;
            tokio::select! {
                biased;
                _ = events.recv_many(&mut new_events, REQUESTS_MAX) => {}
                _ = requests.recv_many(&mut new_requests, REQUESTS_MAX), if leads => {}
                _ = ticks.tick() => { self.raft.tick(); }
            }
            if leads && new_requests.is_empty() && !requests.is_empty() {
                requests.recv_many(&mut new_requests, REQUESTS_MAX).await;
            }
            for event in new_events.drain(..) {
                match event {
                    Event::Message(message) => self.raft.step(message).expect("a valid message"),
                    Event::Written(number) => self.on_written(number),
                }
            }
            if !new_requests.is_empty() {
                self.propose(&mut new_requests, is_batched);
            }
            while self.raft.has_ready() {
                self.handle_ready();
            }
            for (link, packets) in self.links.values_mut() {
                link.write_all(packets).await.expect("the peer runs");
                packets.clear();
            }
        }
    }

    /// Proposes all requests in one message.
    fn propose(&mut self, requests: &mut Vec<Request>, is_batched: bool) {
        let entry = |data: Vec<u8>| Entry { data: data.into(), ..Entry::default() };
        let mut message = Message::default();
        message.set_msg_type(MessageType::MsgPropose);
        message.from = self.raft.raft.id;
        if is_batched {
            let (payload, clients) = join(requests);
            message.entries.push(entry(payload));
            self.clients.extend(clients);
        }
        for (command, client) in requests.drain(..) {
            message.entries.push(entry(command));
            self.clients.push_back(client);
        }
        self.raft.step(message).expect("node 1 leads");
    }

    fn handle_ready(&mut self) {
        let mut ready = self.raft.ready();
        self.send(ready.take_messages());
        let committed = ready.take_committed_entries();
        let store = self.raft.store().clone();
        store.wl().append(ready.entries()).expect("the entries fit");
        if let Some(state) = ready.hs() {
            store.wl().set_hardstate(state.clone());
        }
        let number = ready.number();
        let must_sync = ready.must_sync();
        if must_sync {
            let mut bytes = Vec::new();
            let mut out = protobuf::CodedOutputStream::vec(&mut bytes);
            store.rl().hard_state().write_length_delimited_to(&mut out).expect("memory");
            for entry in ready.entries() {
                entry.write_length_delimited_to(&mut out).expect("memory");
            }
            out.flush().expect("memory");
            drop(out);
            let events = self.events.clone();
            self.log.append(bytes, move || drop(events.send(Event::Written(number))));
        }
        let earlier = self.unwritten.back().map(|(write, ..)| *write);
        let write = earlier.filter(|_| !must_sync).unwrap_or(number);
        self.unwritten.push_back((write, number, ready.take_persisted_messages()));
        self.raft.advance_append_async(ready);
        if !must_sync && earlier.is_none() {
            self.on_written(number);
        }
        self.apply(&committed);
    }

    fn on_written(&mut self, written: u64) {
        while let Some((_, number, messages)) = self.unwritten.pop_front_if(|it| it.0 <= written) {
            self.raft.on_persist_ready(number);
            self.send(messages);
        }
    }

    fn apply(&mut self, entries: &[Entry]) {
        let Some(last) = entries.last() else { return };
        for entry in entries {
            apply(&mut self.sum, &entry.data);
            for _ in 0..entry.data.len() / COMMAND_BYTES {
                if let Some(client) = self.clients.pop_front() {
                    let _ = client.send(());
                }
            }
        }
        self.raft.advance_apply_to(last.index);
        let (sum, index) = self.compacted_at;
        if self.sum > sum + COMMANDS_KEPT {
            let store = self.raft.store();
            let index = index.max(store.first_index().expect("memory"));
            store.wl().compact(index).expect("memory");
            self.compacted_at = (self.sum, last.index);
        }
    }

    fn send(&mut self, messages: Vec<Message>) {
        for message in messages {
            let (_, packets) = self.links.get_mut(&message.to).expect("a member");
            put_packet(packets, |out| message.write_to_vec(out).expect("memory"));
        }
    }
}

/// Opens one link to each peer: the higher id dials, and says who it is.
async fn open_links(
    arguments: &Arguments,
    events: &UnboundedSender<Event>,
) -> BTreeMap<u64, (OwnedWriteHalf, Vec<u8>)> {
    let listener = TcpListener::bind(address(arguments.first_port, arguments.id)).await;
    let listener = listener.expect("a free port");
    let mut links = BTreeMap::new();
    for other in (1..=3).filter(|&other| other != arguments.id) {
        let (peer, mut packets, writer) = if other < arguments.id {
            let (packets, mut writer) = connect(&address(arguments.first_port, other)).await;
            writer.write_all(&[1, 0, 0, 0, arguments.id as u8]).await.expect("the peer runs");
            (other, packets, writer)
        } else {
            let (mut packets, writer) = split(listener.accept().await.expect("a peer").0);
            (packets.next().await.expect("an id")[0].into(), packets, writer)
        };
        links.insert(peer, (writer, Vec::new()));
        let events = events.clone();
        tokio::spawn(async move {
            while let Some(packet) = packets.next().await {
                let message = Message::parse_from_carllerche_bytes(&Bytes::from(packet));
                let _ = events.send(Event::Message(message.expect("a valid message")));
            }
        });
    }
    links
}

#[tokio::main(flavor = "current_thread")]
async fn main() {
    let arguments = Arguments::parse();
    let config = Config {
        id: arguments.id,
        election_tick: (ELECTION_TIMEOUT.as_millis() / HEARTBEAT.as_millis()) as usize,
        heartbeat_tick: 1,
        max_size_per_msg: 1 << 20,
        skip_bcast_commit: true,
        batch_append: true,
        ..Config::default()
    };
    let store = MemStorage::new_with_conf_state((vec![1_u64, 2, 3], Vec::<u64>::new()));
    let logger = slog::Logger::root(slog::Discard, slog::o!());
    let mut raft = RawNode::new(&config, store, &logger).expect("valid settings");
    let log = Log::create(&arguments.directory);
    let (events, inbox) = unbounded_channel();
    let links = open_links(&arguments, &events).await;
    if arguments.id == 1 {
        raft.campaign().expect("a voter");
    }
    let node = Node {
        raft,
        log,
        events,
        links,
        unwritten: VecDeque::new(),
        clients: VecDeque::new(),
        sum: 0,
        compacted_at: (0, 0),
    };
    let (queue, requests) = unbounded_channel();
    let running = tokio::spawn(node.run(requests, inbox, arguments.has("batched")));
    if arguments.id == 1 {
        submit(queue.clone(), vec![1; COMMAND_BYTES]).await;
        let queue = queue.clone();
        run_clients(&arguments, move |command| submit(queue.clone(), command)).await;
    }
    running.await.expect("the node runs");
}
