//! Tests of both sides of a filter lease, on a node whose peer the test plays.

use std::collections::BTreeMap;

use flotilla_kv::scripts::Message;
use flotilla_node_base::event::{ConnId, Event};
use flotilla_node_clients::pubsub::filters::{GRANT_MICROS, LEASE_MICROS, UNWANTED_MIN};
use flotilla_node_io::transport::codec::{
    ChannelItem, ChannelItems, ChannelUpdate, Topic, put_channel,
};

use crate::testing::{CLIENT, Host, PEER};

const LISTENER: ConnId = ConnId(2);

fn receive(host: &mut Host, item: ChannelItem<'_>) {
    let mut body = Vec::new();
    put_channel(&mut body, item);
    host.node.clients.on_channels(&mut host.node.io, PEER, &body).expect("a valid packet");
}

fn signal(host: &mut Host, update: ChannelUpdate<'_>) {
    receive(host, (Topic::Channel, b"", update));
}

/// Publishes a message, and returns whether the peer gets the message, and a request for a lease.
fn publish(host: &mut Host, is_sharded: bool, channel: &str) -> [bool; 2] {
    let crate::node::Node { facts, io, clients, .. } = &mut host.node;
    let message = Message { is_sharded, channel: channel.into(), message: Vec::new() };
    clients.pubsub.publish(facts, io, &mut clients.connections, [message]);
    let packets = &mut io.peers.outbox(PEER).expect("the peer is linked").first;
    let body: Vec<u8> = packets.drain(..).flat_map(|(_, body)| body).collect();
    [ChannelUpdate::Message(b""), ChannelUpdate::RequestFilter]
        .map(|update| ChannelItems::new(&body).flatten().any(|item| item.2 == update))
}

fn holder() -> Host {
    let (mut host, link) = Host::with_peer();
    host.node.io.peers.map.get_mut(&PEER).expect("the host has a peer").link = Some(link);
    signal(&mut host, ChannelUpdate::Reset);
    for number in 1..=3 * UNWANTED_MIN {
        assert_eq!(publish(&mut host, false, "other"), [true, number == UNWANTED_MIN]);
    }
    signal(&mut host, ChannelUpdate::GrantFilter);
    host
}

/// A node whose client has subscribed while the peer holds a lease.
fn grantor() -> Host {
    let mut host = Host::start(None, BTreeMap::new());
    signal(&mut host, ChannelUpdate::RequestFilter);
    host.tell(Event::Wake);
    host.ask_as(LISTENER, "SUBSCRIBE news");
    assert_eq!(host.take_answer_of(LISTENER), "");
    host
}

#[test]
fn holder_sends_only_messages_with_a_subscriber() {
    let mut host = holder();
    for (topic, name) in Topic::ALL.into_iter().zip(["news", "p*", "shard"]) {
        receive(&mut host, (topic, name.as_bytes(), ChannelUpdate::Subscribers(1)));
    }
    let channels = ["news", "pattern", "shard", "other"];
    assert_eq!(channels.map(|it| publish(&mut host, false, it)[0]), [true, true, false, false]);
    assert_eq!(channels.map(|it| publish(&mut host, true, it)[0]), [false, false, true, false]);
    receive(&mut host, (Topic::Channel, b"news", ChannelUpdate::Subscribers(0)));
    assert_eq!(publish(&mut host, false, "news"), [false, false]);
}

#[test]
fn holder_renews_early_and_sends_everything_without_a_lease() {
    let mut host = holder();
    let began = host.node.facts.last_now.time;
    host.node.facts.last_now.time = began + LEASE_MICROS / 2;
    assert_eq!(publish(&mut host, false, "other"), [false, true]);
    host.node.facts.last_now.time = began + LEASE_MICROS;
    assert_eq!(publish(&mut host, false, "other"), [true, false]);

    let mut host = holder();
    host.node.clients.pubsub.on_peer_lost(PEER);
    signal(&mut host, ChannelUpdate::Reset);
    assert_eq!(publish(&mut host, false, "other"), [true, false]);
}

#[test]
fn subscribe_waits_for_the_holder_and_precedes_its_messages() {
    let mut host = grantor();
    host.tell(Event::Received { conn: LISTENER, bytes: b"PING\n" });
    host.ask("PUBLISH news hello");
    assert_eq!(host.take_answer(), ":1\r\n");
    signal(&mut host, ChannelUpdate::RequestFilter);
    host.wait(20_000);
    assert_eq!(host.take_answer_of(LISTENER), "", "a renewal acknowledges nothing");
    signal(&mut host, ChannelUpdate::Ack(1));
    host.tell(Event::Wake);
    let answer = host.take_answer_of(LISTENER);
    let words: Vec<_> = answer.lines().filter(|it| it.starts_with(char::is_alphabetic)).collect();
    assert_eq!(words.join(" "), "subscribe news message news hello pong");
}

#[test]
fn hung_holder_delays_subscribe_once_and_dead_holder_not_at_all() {
    let mut host = grantor();
    host.wait(LEASE_MICROS);
    assert_eq!(host.take_answer_of(LISTENER), "");
    host.wait(GRANT_MICROS - LEASE_MICROS);
    assert!(host.take_answer_of(LISTENER).contains("news"));
    host.ask_as(LISTENER, "SUBSCRIBE more");
    assert!(host.take_answer_of(LISTENER).contains("more"));

    let mut host = grantor();
    host.node.clients.pubsub.on_peer_lost(PEER);
    host.tell(Event::Wake);
    assert!(host.take_answer_of(LISTENER).contains("news"));
}

#[test]
fn waiting_subscriber_is_closed_at_its_output_limit() {
    let mut host = grantor();
    host.may_warn = true;
    host.ask_args(&["CONFIG", "SET", "client-output-buffer-limit", "pubsub 8kb 0 0"]);
    let publish = format!("PUBLISH news {}\n", "x".repeat(9_000));
    host.tell(Event::Received { conn: CLIENT, bytes: publish.as_bytes() });
    assert_eq!(host.closed, [LISTENER]);
}
