//! Tests that TLS connections behave like plain ones, except for rejections.

use std::sync::Arc;
use std::thread::JoinHandle;

use super::super::encryption::ONLY_TLS;
use super::*;
use crate::tls::tests::Files;
use crate::tls::{PlainLinks, Tls, TlsClient, TlsConfig, TlsStream};

impl World {
    /// Creates a network that accepts or requires TLS.
    pub(crate) fn with_tls(config: TlsConfig) -> Self {
        let mut world = Self::new(10);
        let tls = Arc::new(Tls::read(config, "localhost:1").expect("the files are right"));
        let only = tls.is_required();
        world.network.enable_tls(tls);
        world.network.listeners.iter_mut().for_each(|listener| listener.only_tls = only);
        world
    }

    /// Runs turns until a client on its own thread has finished.
    pub(crate) fn serve<T>(&mut self, client: JoinHandle<T>) -> T {
        while !client.is_finished() {
            self.turn();
        }
        client.join().expect("the client succeeds")
    }

    /// Connects as a client that trusts the authority and has a certificate, if one is named.
    pub(crate) fn tls_client(
        &self,
        files: &Files,
        certificate: Option<(&Files, &str)>,
    ) -> TlsStream {
        let own = certificate.map(|(files, name)| (files.path(name), files.key(name)));
        let own = own.as_ref().map(|(chain, key)| (chain, key));
        let client = TlsClient::read(&files.path("ca"), own).expect("valid TLS files");
        client.over(self.client(), "127.0.0.1:1").expect("a valid address")
    }
}

#[test]
fn what_is_sent_by_tls_arrives_whole_in_both_directions() {
    let files = Files::new();
    let mut world = World::with_tls(files.config());
    let mut client = world.tls_client(&files, None);
    let asked: Vec<u8> = (0..20 << 20).map(|at: u32| (at / 7) as u8).collect();
    let sent = asked.clone();
    let sending = std::thread::spawn(move || {
        client.write_all(&sent).and_then(|()| client.flush()).expect("the socket is open");
        client
    });
    let mut client = world.serve(sending);
    world.until(|delivered| delivered.bytes(FIRST) == asked.len());
    assert!(world.delivered.received[&FIRST] == asked);
    for piece in asked.chunks(100_000) {
        world.network.send(FIRST, piece.to_vec());
    }
    world.until(|delivered| delivered.congested == [true]);
    let size = asked.len();
    let reading = std::thread::spawn(move || {
        let mut got = vec![0; size];
        client.read_exact(&mut got).expect("the socket is open");
        (client, got)
    });
    let (_client, got) = world.serve(reading);
    assert!(got == asked);
    world.until(|delivered| delivered.congested == [true, false]);
    assert!(world.delivered.closed.is_empty());
}

#[test]
fn a_close_leaves_after_all_that_was_queued() {
    let files = Files::new();
    let mut world = World::with_tls(files.config());
    let mut client = world.tls_client(&files, None);
    let asking = std::thread::spawn(move || {
        client.write_all(b"QUIT").expect("the socket is open");
        let mut got = Vec::new();
        // A close without `close_notify` would be an error.
        client.read_to_end(&mut got).map(|_| got.len())
    });
    world.until(|delivered| delivered.bytes(FIRST) == 4);
    world.network.send(FIRST, vec![b'r'; 8 << 20]);
    world.network.close(FIRST);
    assert_eq!(world.serve(asking).expect("a clean end"), 8 << 20);
    world.until(|delivered| delivered.closed.is_empty());
    world.rest();
    assert!(world.network.index_by_id.is_empty());
}

#[test]
fn a_half_closed_tls_client_still_gets_replies() {
    let files = Files::new();
    let mut world = World::with_tls(files.config());
    let mut client = world.tls_client(&files, None);
    let asking = std::thread::spawn(move || {
        client.write_all(b"GET").expect("the socket is open");
        client.conn.send_close_notify();
        client.flush().expect("the socket is open");
        let mut got = String::new();
        client.read_to_string(&mut got).map(|_| got)
    });
    world.until(|delivered| delivered.ended == [FIRST]);
    assert_eq!(world.delivered.bytes(FIRST), 3);
    world.network.send(FIRST, b"reply".to_vec());
    world.turn();
    world.network.close(FIRST);
    assert_eq!(world.serve(asking).expect("a clean end"), "reply");
}

#[test]
fn plain_clients_are_served_beside_tls_or_told_to_use_it() {
    let files = Files::new();
    let mut world = World::with_tls(files.config());
    let mut plain = world.client();
    plain.write_all(b"PING").expect("the socket is open");
    world.until(|delivered| delivered.bytes(FIRST) == 4);

    let mut world = World::with_tls(TlsConfig { only: true, ..files.config() });
    let mut plain = world.client();
    plain.write_all(b"PING").expect("the socket is open");
    world.until(|delivered| delivered.closed == [FIRST]);
    let mut got = Vec::new();
    plain.read_to_end(&mut got).expect("an error, then a close");
    assert_eq!(got, ONLY_TLS);
    assert_eq!(world.delivered.bytes(FIRST), 0);
}

/// Sends `PING`, and returns the length of the reply or the reason for the rejection.
fn ping(world: &mut World, mut client: TlsStream) -> Result<usize, String> {
    let asking = std::thread::spawn(move || {
        client.write_all(b"PING").and_then(|()| client.read(&mut [0; 16]))
    });
    let conn = ConnId(world.network.accepted + 1);
    while !asking.is_finished() && world.delivered.bytes(conn) == 0 {
        world.turn();
    }
    world.network.send(conn, b"PONG".to_vec());
    let answer = world.serve(asking).map_err(|error| error.to_string());
    world.rest();
    assert_eq!(world.delivered.closed.contains(&conn), answer.is_err(), "the node is notified");
    answer
}

#[test]
fn who_has_no_valid_certificate_is_refused_where_one_is_needed() {
    let (files, others) = (Files::new(), Files::new());
    files.issue("expired", 2020);
    let clients_ca = Some(files.path("ca"));
    let mut world = World::with_tls(TlsConfig { clients_ca, ..files.config() });
    let mut ask = |certificate| {
        let client = world.tls_client(&files, certificate);
        ping(&mut world, client)
    };
    assert_eq!(ask(Some((&files, "node"))), Ok(4));
    for (certificate, reason) in [
        (None, "CertificateRequired"),
        (Some((&files, "expired")), "CertificateExpired"),
        (Some((&others, "node")), "UnknownCA"),
    ] {
        let error = ask(certificate).expect_err(reason);
        assert!(error.contains(reason), "{error}");
    }
    assert_eq!(ask(Some((&files, "node"))), Ok(4), "other clients are still served");
}

#[test]
fn nodes_show_each_other_their_certificates() {
    let (files, others) = (Files::new(), Files::new());
    let config = |files: &Files| TlsConfig { nodes_ca: Some(files.path("ca")), ..files.config() };
    let mut world = World::with_tls(config(&files));
    let address = format!("127.0.0.1:{}", world.port);
    let dial = |number| ConnId(ConnId::FIRST_DIALED.0 + number);
    // The network dials itself, which is enough for a link.
    world.network.dial(dial(0), &address);
    world.until(|delivered| delivered.dialed == [(dial(0), true)]);
    world.network.send(dial(0), LINK_PREFACE.to_vec());
    world.network.send(dial(0), vec![b'x'; 1 << 20]);
    world.until(|delivered| delivered.bytes(FIRST) == LINK_PREFACE.len() + (1 << 20));
    world.network.send(FIRST, b"hello".to_vec());
    world.until(|delivered| delivered.bytes(dial(0)) == 5);

    // Rejected as nodes: another cluster's certificate, no certificate, and a client's session.
    let mut other = World::with_tls(config(&others));
    other.network.dial(dial(0), &address);
    while other.delivered.dialed.is_empty() {
        other.turn();
        world.turn();
    }
    assert_eq!(other.delivered.dialed, [(dial(0), false)]);
    let mut plain = world.client();
    plain.write_all(&LINK_PREFACE).expect("the socket is open");
    world.until(|delivered| delivered.closed.contains(&ConnId(3)));
    let mut client = world.tls_client(&files, Some((&files, "node")));
    let sending = std::thread::spawn(move || client.write_all(&LINK_PREFACE).map(|()| client));
    world.until(|delivered| delivered.closed.contains(&ConnId(4)));
    let _client = world.serve(sending);
    assert!(!world.delivered.closed.contains(&FIRST), "the link stays open");
}

/// Dials a listener, and returns whether the first bytes that it gets begin a handshake.
fn dials_with_tls(world: &mut World, peer: &std::net::TcpListener, number: u64) -> bool {
    let conn = ConnId(ConnId::FIRST_DIALED.0 + number);
    world.network.dial(conn, &peer.local_addr().expect("the socket is bound").to_string());
    let peer = peer.try_clone().expect("a file descriptor is free");
    let first_byte = std::thread::spawn(move || {
        let mut byte = [0];
        peer.accept()?.0.read_exact(&mut byte).map(|()| byte)
    });
    while !first_byte.is_finished() && !world.delivered.dialed.contains(&(conn, true)) {
        world.turn();
    }
    let is_open = world.delivered.dialed.contains(&(conn, true));
    if is_open {
        world.network.send(conn, LINK_PREFACE.to_vec());
    }
    let byte = world.serve(first_byte).expect("the node sends first");
    world.until(|delivered| is_open || delivered.dialed.contains(&(conn, false)));
    crate::tls::Session::begins_handshake(&byte)
}

#[test]
fn a_failed_handshake_is_followed_by_one_plain_link_only_if_that_is_allowed() {
    let files = Files::new();
    for plain_links in [PlainLinks::DuringSwitch, PlainLinks::Never] {
        let nodes_ca = Some(files.path("ca"));
        let config = TlsConfig { nodes_ca, plain_links, ..files.config() };
        let mut world = World::with_tls(config);
        let peer = std::net::TcpListener::bind("127.0.0.1:0").expect("a port is free");
        let with_tls = [0, 1, 2].map(|number| dials_with_tls(&mut world, &peer, number));
        assert_eq!(with_tls, [true, plain_links == PlainLinks::Never, true]);
    }
}

#[test]
fn many_handshakes_at_once_are_done_one_after_the_other() {
    let files = Files::new();
    let mut world = World::with_tls(files.config());
    world.network.accepted_max = 100;
    let clients: Vec<_> = (0..50).map(|_| world.tls_client(&files, None)).collect();
    let asking = clients
        .into_iter()
        .map(|mut client| std::thread::spawn(move || client.write_all(b"PING").map(|()| client)));
    let asking: Vec<_> = asking.collect();
    world.until(|delivered| delivered.received.len() == 50);
    for client in asking {
        world.serve(client).expect("the socket is open");
    }
}

#[test]
fn a_tls_client_beyond_the_limit_is_told_so() {
    let files = Files::new();
    let mut world = World::with_tls(files.config());
    world.network.accepted_max = 0;
    let mut client = world.tls_client(&files, None);
    let asking = std::thread::spawn(move || {
        client.write_all(b"PING")?;
        let mut got = vec![0; TOO_MANY_CLIENTS.len()];
        client.read_exact(&mut got).map(|()| got)
    });
    assert_eq!(world.serve(asking).expect("an error reply"), TOO_MANY_CLIENTS);
}
