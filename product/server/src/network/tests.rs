//! Tests of a lane's sockets against plain clients on this host.

use std::io::{Read as _, Write as _};
use std::net::{IpAddr, Ipv4Addr, Shutdown, TcpListener as Listening, TcpStream as Client};

use flotilla_node::LINK_PREFACE;

mod tls;

use super::inputs::TOO_MANY_CLIENTS;
use super::*;

/// The events delivered to the node, with the bytes of each connection joined.
#[derive(Debug, Default)]
pub(super) struct Delivered {
    accepted: Vec<ConnId>,
    pub(super) received: HashMap<ConnId, Vec<u8>>,
    pub(super) closed: Vec<ConnId>,
    pub(super) ended: Vec<ConnId>,
    pub(super) congested: Vec<bool>,
    unsent: Vec<usize>,
    dialed: Vec<(ConnId, bool)>,
}

impl Delivered {
    fn record(&mut self, event: Event<'_>) {
        match event {
            Event::Accepted { conn, .. } => self.accepted.push(conn),
            Event::Received { conn, bytes } => {
                self.received.entry(conn).or_default().extend_from_slice(bytes);
            }
            Event::Closed { conn } => self.closed.push(conn),
            Event::Ended { conn } => self.ended.push(conn),
            Event::Congested { conn: FIRST, congested } => self.congested.push(congested),
            Event::Unsent { bytes, .. } => self.unsent.push(bytes),
            Event::Dialed { conn, connected } => self.dialed.push((conn, connected)),
            Event::Tcp { .. } | Event::Encrypted { .. } => {}
            other => panic!("unexpected event {other:?}"),
        }
    }

    pub(super) fn bytes(&self, conn: ConnId) -> usize {
        self.received.get(&conn).map_or(0, Vec::len)
    }
}

/// A network with one port, and the events that the network has delivered.
pub(super) struct World {
    pub(super) network: Network,
    pub(super) delivered: Delivered,
    port: u16,
}

impl World {
    pub(super) fn new(accepted_max: usize) -> Self {
        let mut network = Network::new(accepted_max).expect("sockets can be watched");
        let listener =
            crate::listen(IpAddr::V4(Ipv4Addr::LOCALHOST), 0).expect("some port is free");
        let port = listener.local_addr().expect("the socket is bound").port();
        network.listen(listener, PortKind::Plain).expect("the listener registers");
        Self { network, delivered: Delivered::default(), port }
    }

    pub(super) fn client(&self) -> Client {
        Client::connect(("127.0.0.1", self.port)).expect("the network listens")
    }

    pub(super) fn turn(&mut self) {
        self.network.poll(Duration::from_millis(5)).expect("sockets can be watched");
        let delivered = &mut self.delivered;
        self.network.deliver(&mut |event| delivered.record(event));
        self.network.flush_peers();
        self.network.flush_clients();
    }

    /// Runs turns until `done`; panics if that takes too long.
    pub(super) fn until(&mut self, mut done: impl FnMut(&Delivered) -> bool) {
        let end = Instant::now() + Duration::from_secs(20);
        while !done(&self.delivered) {
            assert!(Instant::now() < end, "timed out; closed: {:?}", self.delivered.closed);
            self.turn();
        }
    }

    /// Runs enough turns for pending events to arrive.
    pub(super) fn rest(&mut self) {
        (0..20).for_each(|_| self.turn());
    }
}

pub(super) const FIRST: ConnId = ConnId(1);

#[test]
fn what_is_queued_leaves_before_a_close_whatever_the_client_sends() {
    let mut world = World::new(10);
    let mut client = world.client();
    client.write_all(b"PING").expect("the socket is open");
    world.until(|delivered| delivered.bytes(FIRST) == 4);
    let reply = vec![b'r'; 8 << 20];
    world.network.send(FIRST, reply.clone());
    world.network.close(FIRST);
    client.write_all(&[b'x'; 10_000]).expect("the socket is open");
    let reading = std::thread::spawn(move || {
        let mut got = Vec::new();
        client.read_to_end(&mut got).map(|_| got)
    });
    while !reading.is_finished() {
        world.turn();
    }
    let got = reading.join().expect("the reader succeeds").expect("no reset");
    assert_eq!(got.len(), reply.len());
    assert_eq!(world.delivered.bytes(FIRST), 4, "nothing is read after the close");
    assert!(world.delivered.closed.is_empty(), "the node's own close causes no event");
}

#[test]
fn a_paused_connection_is_read_when_it_goes_on() {
    let mut world = World::new(10);
    let mut client = world.client();
    world.until(|delivered| delivered.accepted == [FIRST]);
    world.network.set_paused(FIRST, true);
    client.write_all(b"later").expect("the socket is open");
    world.rest();
    assert_eq!(world.delivered.bytes(FIRST), 0);
    world.network.set_paused(FIRST, false);
    world.until(|delivered| delivered.bytes(FIRST) == 5);
}

#[test]
fn a_congested_client_is_reported_and_still_read_from() {
    let mut world = World::new(10);
    let mut client = world.client();
    world.until(|delivered| delivered.accepted == [FIRST]);
    let sent = 64 << 20;
    world.network.send(FIRST, vec![0; sent]);
    world.turn();
    client.write_all(b"more").expect("the socket is open");
    world.until(|delivered| delivered.bytes(FIRST) == 4);
    assert_eq!(world.delivered.congested, [true]);
    let mut reader = client.try_clone().expect("a handle can be cloned");
    let reading = std::thread::spawn(move || {
        let mut got = vec![0; sent];
        reader.read_exact(&mut got)
    });
    while !reading.is_finished() {
        world.turn();
    }
    reading.join().expect("the reader succeeds").expect("everything arrives");
    // The turn that sends the last bytes only queues their events.
    world.turn();
    assert_eq!(world.delivered.congested, [true, false]);
    let unsent = &world.delivered.unsent;
    assert!(unsent[0] > sent / 2 && unsent.last() == Some(&0), "{unsent:?}");
}

#[test]
fn an_aborted_connection_is_gone_with_its_unsent_bytes() {
    let mut world = World::new(10);
    let _client = world.client();
    world.until(|delivered| delivered.accepted == [FIRST]);
    world.network.send(FIRST, vec![0; 64 << 20]);
    world.network.abort(FIRST);
    world.turn();
    assert!(world.network.connections.iter().all(Option::is_none));
    assert_eq!(world.delivered.closed, []);
}

/// A connection mistaken for a node would have no limits at all.
#[test]
fn who_only_begins_like_a_node_has_the_limits_of_a_client() {
    let mut world = World::new(10);
    let mut client = world.client();
    client.write_all(&LINK_PREFACE[..3]).expect("the socket is open");
    world.until(|delivered| delivered.bytes(FIRST) == 3);
    client.write_all(b"GET").expect("the socket is open");
    world.until(|delivered| delivered.bytes(FIRST) == 6);
    let kinds: Vec<Kind> =
        world.network.connections.iter().flatten().map(|place| place.kind).collect();
    assert_eq!(kinds, [Kind::Client]);
    // The count of clients that wait for a reply must stay consistent.
    world.network.send(FIRST, b"-ERR".to_vec());
    world.turn();
    world.network.close(FIRST);
    drop(client);
    world.rest();
}

#[test]
fn a_client_that_sends_no_more_may_still_listen() {
    let mut world = World::new(10);
    drop(world.client());
    world.until(|delivered| delivered.closed == [FIRST]);

    let mut client = world.client();
    client.write_all(b"GET").expect("the socket is open");
    client.shutdown(Shutdown::Write).expect("the socket is open");
    let second = ConnId(2);
    world.until(|delivered| delivered.bytes(second) == 3);
    world.rest();
    assert_eq!(
        (&world.delivered.closed[..], &world.delivered.ended[..]),
        (&[FIRST][..], &[second][..])
    );
    world.network.send(second, b"reply".to_vec());
    world.network.close(second);
    let reading = std::thread::spawn(move || {
        let mut got = String::new();
        client.read_to_string(&mut got).map(|_| got)
    });
    while !reading.is_finished() {
        world.turn();
    }
    let got = reading.join().expect("the reader succeeds").expect("no reset");
    assert_eq!(got, "reply");
    assert_eq!(world.delivered.closed, [FIRST], "the node's own close causes no event");

    let mut peer = world.client();
    peer.write_all(&LINK_PREFACE).expect("the socket is open");
    peer.shutdown(Shutdown::Write).expect("the socket is open");
    let third = ConnId(3);
    let asked = Instant::now();
    world.until(|delivered| delivered.closed.contains(&third));
    assert!(asked.elapsed() < HALF_CLOSED_TIMEOUT, "a node's end is a hint for elections");
}

/// Replies may have been sent after the client's last bytes, and more replies may be due.
#[test]
fn a_client_that_was_answered_and_sends_no_more_is_not_gone() {
    let mut world = World::new(10);
    let mut client = world.client();
    client.write_all(b"GET GET").expect("the socket is open");
    world.until(|delivered| delivered.bytes(FIRST) == 7);
    world.network.send(FIRST, b"one".to_vec());
    world.turn();
    client.shutdown(Shutdown::Write).expect("the socket is open");
    world.until(|delivered| delivered.ended == [FIRST]);
    world.rest();
    assert!(world.delivered.closed.is_empty());
    world.network.send(FIRST, b"two".to_vec());
    world.turn();
    let mut got = [0; 6];
    client.read_exact(&mut got).expect("all replies arrive");
    assert_eq!(&got, b"onetwo");
}

#[test]
fn dials_succeed_or_fail_and_carry_bytes() {
    let mut world = World::new(10);
    let there = Listening::bind("127.0.0.1:0").expect("some port is free");
    let address = there.local_addr().expect("the socket is bound").to_string();
    let nowhere = {
        let gone = Listening::bind("127.0.0.1:0").expect("some port is free");
        gone.local_addr().expect("the socket is bound").to_string()
    };
    let dial = |number| ConnId(ConnId::FIRST_DIALED.0 + number);
    world.network.dial(dial(0), &address);
    world.network.dial(dial(1), &nowhere);
    world.network.dial(dial(2), "nonsense");
    world.until(|delivered| delivered.dialed.len() == 3);
    world.delivered.dialed.sort_unstable();
    assert_eq!(world.delivered.dialed, [(dial(0), true), (dial(1), false), (dial(2), false)]);
    let (mut peer, _) = there.accept().expect("a pending dial");
    peer.write_all(b"hello").expect("the socket is open");
    world.until(|delivered| delivered.bytes(dial(0)) == 5);
    drop(peer);
    world.until(|delivered| delivered.closed == [dial(0)]);
}

#[test]
fn a_client_beyond_the_limit_is_told_why_and_a_node_has_its_place() {
    let mut world = World::new(1);
    let _first = world.client();
    world.until(|delivered| delivered.accepted == [FIRST]);
    let mut second = world.client();
    second.write_all(b"PING").expect("the socket is open");
    world.until(|delivered| delivered.closed == [ConnId(2)]);
    let mut silent = world.client();
    let third = ConnId(3);
    world.until(|delivered| delivered.closed.contains(&third));
    for client in [&mut second, &mut silent] {
        let mut got = String::new();
        client.read_to_string(&mut got).expect("an error, then a close");
        assert_eq!(got.as_bytes(), TOO_MANY_CLIENTS);
    }
    let mut peer = world.client();
    peer.write_all(&LINK_PREFACE).expect("the socket is open");
    let fourth = ConnId(4);
    world.until(|delivered| delivered.bytes(fourth) == LINK_PREFACE.len());
    world.rest();
    assert!(!world.delivered.closed.contains(&fourth), "nodes are exempt from the limit");
}

/// Closing the link to a briefly suspended node would lose all data queued for that node.
#[test]
#[ignore = "slow"]
fn a_node_with_a_full_receive_window_keeps_its_link() {
    let mut world = World::new(10);
    let mut peer = world.client();
    peer.write_all(&LINK_PREFACE).expect("the socket is open");
    world.until(|delivered| delivered.bytes(FIRST) == LINK_PREFACE.len());
    world.network.send(FIRST, vec![0; 64 << 20]);
    // Longer than the kernel takes to end a link to a host that it considers dead.
    let end = Instant::now() + Duration::from_secs(7);
    while Instant::now() < end {
        world.turn();
        world.network.check_links(Instant::now());
        assert!(world.delivered.closed.is_empty(), "the peer's host acknowledges everything");
    }
}

#[test]
fn who_comes_by_ipv4_is_named_so() {
    let canonical_address =
        |address: &str| inputs::canonical_address(address.parse().expect("an address"));
    assert_eq!(canonical_address("[::ffff:127.0.0.1]:7001"), "127.0.0.1:7001");
    assert_eq!(canonical_address("[::1]:7001"), "[::1]:7001");
}
