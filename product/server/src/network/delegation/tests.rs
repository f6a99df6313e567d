//! Tests that a delegated client behaves like a client of the lane.

use std::io::{Read as _, Write as _};
use std::net::{Shutdown, TcpStream as Client};

use super::*;
use crate::network::tests::{FIRST, World};
use crate::tls::TlsStream;
use crate::tls::tests::Files;

impl World {
    fn delegation(&self) -> Delegation {
        self.network.connections[0].as_ref().expect("the client is connected").delegation
    }

    /// Answers the first byte of the first client with `+`, through a thread.
    fn delegate_first(&mut self) {
        self.network.start_io_threads(2, true).expect("threads start");
        self.until(|delivered| delivered.bytes(FIRST) == 1);
        self.network.send(FIRST, b"+".to_vec());
        self.network.flush_clients();
        assert_eq!(self.delegation(), Delegation::Delegated(0));
    }

    fn until_network(&mut self, done: impl Fn(&Self) -> bool) {
        let end = Instant::now() + Duration::from_secs(20);
        while !done(self) {
            assert!(Instant::now() < end, "timed out");
            self.turn();
        }
    }

    fn read_to_end(&mut self, mut client: impl std::io::Read + Send + 'static) -> Vec<u8> {
        let reading = std::thread::spawn(move || {
            let mut got = Vec::new();
            client.read_to_end(&mut got).map(|_| got)
        });
        self.serve(reading).expect("a clean end")
    }

    /// Waits, without a turn, until the first thread has reported this many bytes.
    fn await_reports(&self, bytes: usize) {
        let end = Instant::now() + Duration::from_secs(20);
        while self.network.delegations.threads[0].channel.incoming_bytes() < bytes {
            assert!(Instant::now() < end, "timed out");
            std::thread::sleep(Duration::from_millis(1));
        }
    }
}

fn delegated() -> (World, Client) {
    let mut world = World::new(10);
    let mut client = world.client();
    client.write_all(b"?").expect("the socket is open");
    world.delegate_first();
    (world, client)
}

fn delegated_with_tls() -> (World, TlsStream) {
    let files = Files::new();
    let mut world = World::with_tls(files.config());
    let mut client = world.tls_client(&files, None);
    let greeting = std::thread::spawn(move || client.write_all(b"?").map(|()| client));
    let client = world.serve(greeting).expect("the handshake succeeds");
    world.delegate_first();
    (world, client)
}

fn check_slow_reader(mut world: World, client: impl std::io::Read + Send + 'static) {
    let mut sent = b"+".to_vec();
    let socket = &world.network.connections[0].as_ref().expect("a client").socket;
    socket2::SockRef::from(socket).set_send_buffer_size(64 << 10).expect("a socket");
    for number in 0..100 {
        let reply = vec![number; 30_000];
        sent.extend_from_slice(&reply);
        world.network.send(FIRST, reply);
        world.network.flush_clients();
    }
    world.until(|delivered| delivered.congested == [true]);
    world.network.close(FIRST);
    assert!(world.read_to_end(client) == sent);
}

#[test]
fn slow_reader_gets_back_pressure_and_all_replies_in_order() {
    let (world, client) = delegated();
    check_slow_reader(world, client);
    let (world, client) = delegated_with_tls();
    check_slow_reader(world, client);
}

#[test]
fn long_reply_does_not_count_as_unsent_before_the_lane_has_tried_it() {
    let (mut world, client) = delegated();
    world.network.send(FIRST, vec![0; DELEGATED_REPLY_BYTES_MAX + 1]);
    world.network.flush_clients();
    let connection = world.network.connections[0].as_ref().expect("the client is connected");
    assert_eq!((connection.delegation, connection.reported_unsent), (Delegation::Recalled, 0));
    world.network.close(FIRST);
    assert_eq!(world.read_to_end(client).len(), DELEGATED_REPLY_BYTES_MAX + 2);
}

#[test]
fn half_closed_client_gets_its_reply() {
    let (mut world, mut client) = delegated();
    client.write_all(b"GET").expect("the socket is open");
    client.shutdown(Shutdown::Write).expect("the socket is open");
    world.until(|delivered| delivered.ended == [FIRST]);
    assert_eq!(world.delivered.received[&FIRST], b"?GET");
    world.network.send(FIRST, b"reply".to_vec());
    world.network.close(FIRST);
    assert_eq!(world.read_to_end(client), b"+reply");
}

#[test]
fn close_of_delegated_client_ends_tls_cleanly() {
    let (mut world, client) = delegated_with_tls();
    world.network.close(FIRST);
    assert_eq!(world.read_to_end(client), b"+");
}

#[test]
fn invalid_record_closes_delegated_client() {
    let (mut world, mut client) = delegated_with_tls();
    client.sock.write_all(b"this is no record").expect("the socket is open");
    world.until(|delivered| delivered.closed == [FIRST]);
    assert_eq!(world.delivered.bytes(FIRST), 1);
}

#[test]
fn paused_client_is_not_read_until_it_resumes() {
    let (mut world, mut client) = delegated();
    world.network.set_paused(FIRST, true);
    world.until_network(|world| world.delegation() == Delegation::None);
    client.write_all(b"later").expect("the socket is open");
    world.rest();
    assert_eq!(world.delivered.bytes(FIRST), 1);
    world.network.set_paused(FIRST, false);
    world.until(|delivered| delivered.bytes(FIRST) == 6);
}

#[test]
fn bytes_of_aborted_client_do_not_reach_its_successor() {
    let (mut world, mut client) = delegated();
    client.read_exact(&mut [0]).expect("the reply arrives");
    client.write_all(b"late").expect("the socket is open");
    world.await_reports(1);
    world.network.abort(FIRST);
    let (successor, _socket) = world.network.connect_own_client().expect("a pair of sockets");
    assert_eq!(world.read_to_end(client), b"");
    world.rest();
    assert_eq!([FIRST, successor].map(|conn| world.delivered.bytes(conn)), [1, 0]);
}

#[test]
fn thread_reads_one_window_ahead_of_its_lane() {
    let (mut world, mut client) = delegated();
    let total = 4 * IO_WINDOW_BYTES;
    let sending = std::thread::spawn(move || client.write_all(&vec![0; total]).map(|()| client));
    let window = IO_WINDOW_BYTES / 2;
    world.await_reports(window);
    std::thread::sleep(Duration::from_millis(50));
    let counted = world.network.io_buffers().request_bytes as usize;
    assert!((window..2 * window).contains(&counted), "{counted}");
    let _client = world.serve(sending);
    world.until(|delivered| delivered.bytes(FIRST) == 1 + total);
}

#[test]
fn calm_lane_takes_its_client_back() {
    let (mut world, _client) = delegated();
    world.network.delegations.is_always_active = false;
    world.network.send(FIRST, b"reply".to_vec());
    world.until_network(|world| world.delegation() == Delegation::None);
}

#[test]
fn stop_waits_for_replies_at_threads() {
    let (mut world, _client) = delegated();
    world.network.stop_listening();
    assert!(world.network.has_pending_requests());
    world.until_network(|world| !world.network.has_pending_requests());
}

#[test]
fn threads_let_go_of_sockets_when_their_lane_ends() {
    let (world, mut client) = delegated();
    drop(world);
    client.set_read_timeout(Some(Duration::from_secs(20))).expect("a socket");
    client.read_to_end(&mut Vec::new()).expect("the socket closes");
}

#[test]
fn panic_of_thread_fails_the_lane() {
    let (mut world, _client) = delegated();
    let never_delegated = 7;
    world.network.delegations.threads[1].channel.push((never_delegated, Order::Recall));
    world.until_network(|world| world.network.delegations.has_lost_thread);
    assert!(world.network.poll(Duration::ZERO).is_err());
}
