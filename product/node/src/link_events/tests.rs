//! Tests with one link: its first bytes, and a peer that has vanished without breaking it.

use flotilla_node_base::boot::Boot;
use flotilla_node_base::event::{ConnId, Event, Now};
use flotilla_node_base::timeouts::REDIAL_MICROS_MAX;
use flotilla_node_io::Io;
use flotilla_node_io::transport::codec::{
    Announcement, FrameNumber, FrameWriter, Hello, PacketKind, Purpose,
};
use flotilla_node_io::transport::peers::{DIAL_MICROS_MAX, SILENT_MICROS};
use flotilla_raft::Time;
use flotilla_shard::{ClusterId, FEATURE_LEVEL, Layout, NodeId, ShardId, StorageId};

use super::HELLO_BYTES_MAX;
use crate::node::Node;
use crate::testing::{Host, PEER, first_boot};

#[test]
fn an_attempt_that_comes_to_nothing_is_given_up_for_another_one() {
    let (mut host, conn) = Host::with_peer();
    host.wait(DIAL_MICROS_MAX / 2);
    assert_eq!(host.closed, [], "the dial has not timed out yet");
    host.wait(DIAL_MICROS_MAX / 2 + REDIAL_MICROS_MAX);
    assert_eq!(host.closed, [conn]);
    let open = host.dialed.iter().filter_map(|conn| host.node.io.links.get(*conn));
    assert_eq!(open.filter(|link| link.purpose == Purpose::Main).count(), 1);
    assert_eq!(host.dialed.len(), 3, "two attempts and an introduction");
}

/// Node 3 of a founded cluster has moved to the address that this blank node's list gives node 2.
#[test]
fn dial_that_another_node_answers_is_given_up() {
    let addresses = [7001, 7002, 7003].map(|port| format!("127.0.0.1:{port}"));
    let layout = Layout::local(&addresses, 1, 3).expect("a valid layout");
    let boot = Boot { layout, ..first_boot(1, FEATURE_LEVEL) };
    let now = Now { time: Time(1), wall_ms: 1 };
    let mut node = Node::new(boot, now).expect("the disk is blank");
    let sequence = node.end_turn(now, &mut Vec::new()).expect("a boot is written").sequence;
    node.handle(now, Event::Written { sequence, durable_through: sequence });
    node.dial_peers(now);
    let conn = node.io.peers.map.get(&PEER).and_then(|peer| peer.dialing).expect("a dial");

    let own = node.cluster.hello(&node.facts, &node.io, (node.facts.me, Purpose::Main), now);
    let cluster = Some(ClusterId([7; 16]));
    let answer = Hello { from: NodeId(3), storage_id: StorageId([3; 16]), cluster, ..own };
    let mut number = FrameNumber::default();
    let mut writer = FrameWriter::new(&mut number);
    writer.packet_with(PacketKind::Hello, 1, |out| answer.encode(out));
    node.handle(now, Event::Received { conn, bytes: &writer.take() });
    assert!(node.io.links.get(conn).is_some_and(|link| link.stranger));

    let later = Now { time: now.time + DIAL_MICROS_MAX, ..now };
    node.dial_peers(later);
    assert!(node.io.next_dial_at(&node.facts) > later.time, "no dial stays overdue");
}

#[test]
fn a_link_on_which_no_answer_comes_is_closed_before_more_is_sent() {
    let (mut host, conn) = with_leader();
    host.ask("SET key value");
    host.wait(SILENT_MICROS / 2);
    assert!(host.sent.get(&conn).is_some_and(|bytes| *bytes > 0), "the request is sent");
    assert_eq!(host.closed, [], "the peer may still answer");
    host.wait(SILENT_MICROS);
    assert_eq!(host.closed, [conn]);
}

/// Clients may send to a node whose own tables are not loaded yet.
#[test]
fn a_node_serves_as_long_as_who_leads_is_within_reach() {
    let (mut host, conn) = with_leader();
    assert!(host.status().serves);
    host.tell(Event::Closed { conn });
    assert!(!host.status().serves);
}

/// Regression: a reply of 60 MiB took over a second, and the link was closed at every attempt.
#[test]
fn an_answer_that_takes_long_to_come_is_waited_for() {
    let (mut host, conn) = with_leader();
    host.ask("GET key");
    let mut number = FrameNumber::default();
    let mut writer = FrameWriter::new(&mut number);
    writer.packet(PacketKind::Replies, &[0; 1_000], 1);
    for piece in writer.take()[..500].chunks(100) {
        host.tell(Event::Received { conn, bytes: piece });
        host.wait(SILENT_MICROS * 3 / 4);
        assert_eq!(host.closed, []);
    }
    host.wait(2 * SILENT_MICROS);
    assert_eq!(host.closed, [conn], "nothing more comes");
}

/// Regression: a value of many megabytes delayed the heartbeats behind it, which cost leadership.
#[test]
fn a_packet_that_takes_long_to_come_ends_no_lead() {
    let (mut host, conn) = with_leader();
    let mut number = FrameNumber::default();
    let mut writer = FrameWriter::new(&mut number);
    writer.packet(PacketKind::Requests, &[0; 1_000], 1);
    let notified_at = |host: &Host| host.node.io.peers.map.get(&PEER).map(|peer| peer.notified_at);
    for piece in writer.take()[..500].chunks(100) {
        host.wait(SILENT_MICROS / 2);
        host.tell(Event::Received { conn, bytes: piece });
        assert_eq!(notified_at(&host), Some(host.now.time), "the cores were notified");
    }
}

#[test]
fn only_bytes_before_the_hello_count_against_its_limit() {
    for has_hello in [true, false] {
        let (mut host, conn) = Host::with_peer();
        let Host { node, now, .. } = &host;
        let own = node.cluster.hello(&node.facts, &node.io, (node.facts.me, Purpose::Main), *now);
        let blank = Hello { from: PEER, storage_id: StorageId([2; 16]), cluster: None, ..own };
        let mut number = FrameNumber::default();
        let mut writer = FrameWriter::new(&mut number);
        if has_hello {
            writer.packet_with(PacketKind::Hello, 1, |out| blank.encode(out));
        }
        writer.packet(PacketKind::Raft, &vec![0; 2 * HELLO_BYTES_MAX], 1);
        host.tell(Event::Received { conn, bytes: &writer.take()[..=HELLO_BYTES_MAX] });
        assert_eq!(host.closed.contains(&conn), !has_hello, "{:?}", host.warnings);
    }
}

/// The peer may have restarted, or the former link may have lost the announcement.
#[test]
fn a_new_link_gets_the_announcement_again() {
    let (mut host, conn) = with_leader();
    let Host { node, now, .. } = &mut host;
    let hello = node.cluster.hello(&node.facts, &node.io, (node.facts.me, Purpose::Main), *now);
    let peer = node.io.peers.map.get_mut(&PEER).expect("the peer was added");
    let announcement = Announcement { generation: 7, ..Announcement::default() };
    peer.flush(Vec::new(), &mut FrameNumber::default(), &announcement, 0, 0);
    assert!(!peer.has_output(&announcement));
    peer.on_up(conn, Hello { from: PEER, ..hello });
    assert!(peer.has_output(&announcement));
}

/// A restarted peer would take the time of its former clock for a recent one.
#[test]
fn a_deferred_grant_ends_with_its_link() {
    let (mut host, conn) = with_leader();
    let Host { node, now, .. } = &mut host;
    let hello = node.cluster.hello(&node.facts, &node.io, (node.facts.me, Purpose::Main), *now);
    let peer = node.io.peers.map.get_mut(&PEER).expect("the peer was added");
    peer.outbox.deferred.grant = Some(7);
    peer.on_up(conn, Hello { from: PEER, ..hello });
    assert_eq!(peer.outbox.deferred.grant, None);
}

/// A peer ignores announcements until it is founded.
#[test]
fn a_peer_gets_the_announcement_again_after_a_step_of_its_founding() {
    let (mut host, conn) = with_leader();
    let Host { node, now, .. } = &mut host;
    let hello = node.cluster.hello(&node.facts, &node.io, (node.facts.me, Purpose::Main), *now);
    let link = node.io.links.get_mut(conn).expect("the link is open");
    link.hello = Some(Hello { from: PEER, ..hello });
    node.io.peers.map.get_mut(&PEER).expect("the peer was added").announcement_sent = 7;
    node.cluster
        .on_founding(&node.facts, &mut node.io, conn, &[], *now)
        .expect("a founded node reads no body");
    assert_eq!(node.io.peers.map.get(&PEER).map(|peer| peer.announcement_sent), Some(0));
}

#[test]
fn a_node_that_is_not_founded_stops_without_an_answer() {
    let (mut host, _) = with_leader();
    host.node.begin_stop(host.now);
    assert_eq!(host.node.stop_blocker(), Some(format!("node {PEER} has not answered")));
    host.node.facts.record = None;
    assert_eq!(host.node.stop_blocker(), None);
}

/// A peer ignores the ticket of a stop until it is founded.
#[test]
fn a_peer_gets_the_stop_ticket_again_after_a_step_of_its_founding() {
    let (mut host, conn) = with_leader();
    host.node.begin_stop(host.now);
    host.wait(1_000);
    let Host { node, now, .. } = &mut host;
    let hello = node.cluster.hello(&node.facts, &node.io, (node.facts.me, Purpose::Main), *now);
    let link = node.io.links.get_mut(conn).expect("the link is open");
    link.hello = Some(Hello { from: PEER, ..hello });
    let queued = |io: &Io| io.peers.map.get(&PEER).map(|peer| peer.outbox.bytes());
    let before = queued(&node.io);
    node.cluster
        .on_founding(&node.facts, &mut node.io, conn, &[], *now)
        .expect("a founded node reads no body");
    assert!(queued(&node.io) > before);
}

/// A node with a peer that is linked and leads all shards.
fn with_leader() -> (Host, ConnId) {
    let (mut host, conn) = Host::with_peer();
    let peer = host.node.io.peers.map.get_mut(&PEER).expect("the peer was added");
    (peer.link, peer.dialing, peer.heard_at) = (Some(conn), None, host.now.time);
    for shard in [ShardId(1), ShardId(2)] {
        host.node.shards.leaders.learn(shard, 99, PEER);
    }
    (host, conn)
}

#[test]
fn plain_link_between_nodes_with_tls_is_closed_a_few_times() {
    let (mut host, conn) = with_leader();
    let options =
        br#"{"election_timeout_ms":400,"request_timeout_ms":4500,"prefers_tls_links":true}"#;
    let node = &mut host.node;
    let own = node.cluster.hello(&node.facts, &node.io, (PEER, Purpose::Main), host.now);
    node.io.links.get_mut(conn).expect("the link is up").hello = Some(own);
    let closes = |node: &mut Node| {
        node.cluster.on_options(&node.facts, &mut node.io, PEER, options).is_err()
    };
    assert!(!closes(node), "this node has no TLS");
    node.facts.options.prefers_tls_links = true;
    assert_eq!([(); 4].map(|()| closes(node)), [true, true, true, false]);
}
