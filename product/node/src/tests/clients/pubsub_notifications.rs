//! Tests of `clients::pubsub::notifications` in a whole node.

use std::collections::BTreeMap;

use flotilla_node_base::event::{ConnId, Event, PortKind};
use flotilla_node_clients::pubsub::notifications::SETTING;
use flotilla_node_io::transport::codec::{ChannelItem, ChannelUpdate, Topic, put_channel};
use flotilla_shard::FEATURE_LEVEL;

use crate::testing::{CLIENT, Host, PEER};

const LISTENER: ConnId = ConnId(2);

fn host(shards: usize, classes: &str, pattern: &str) -> Host {
    listening(Host::with_shards(shards, None, BTreeMap::new()), classes, pattern)
}

fn listening(mut host: Host, classes: &str, pattern: &str) -> Host {
    host.ask_args(&["CONFIG", "SET", SETTING, classes]);
    host.ask_as(LISTENER, &format!("PSUBSCRIBE {pattern}"));
    host.take_answer_of(LISTENER);
    host
}

/// Sends commands, and returns the channel and the message of each push.
fn heard(host: &mut Host, lines: &str) -> String {
    host.tell(Event::Received { conn: CLIENT, bytes: format!("{lines}\n").as_bytes() });
    host.wait(50_000);
    let pushes = host.take_answer_of(LISTENER);
    let words: Vec<&str> = pushes.lines().collect();
    let shown = words.chunks(9).map(|push| format!("{} {}", push[6], push[8]));
    shown.collect::<Vec<_>>().join(", ").replace("__keyevent@0__:", "")
}

#[test]
fn the_setting_selects_classes_and_channels() {
    for (classes, pattern, expected) in [
        ("EA", "*", "set a, expire a, rpush l, expired a"),
        ("Ex", "__key*", "expired a"),
        ("Kl", "*", "__keyspace@0__:l rpush"),
        ("Eg$", "*", "set a, expire a"),
        ("En", "*", "new a, new l"),
        ("A", "__key*", ""),
        ("", "*", ""),
        ("", "__keyevent*", "set a, expire a, rpush l, expired a"),
    ] {
        let mut host = host(1, classes, pattern);
        assert_eq!(heard(&mut host, "SET a x PX 20\nRPUSH l x"), expected, "{classes}");
    }
}

#[test]
fn commands_over_several_shards_have_their_own_events() {
    let [mut one, mut many] = [1, 16].map(|shards| host(shards, "EA", "*"));
    for (lines, expected) in [
        ("SET a 1\nRENAME a b", "set a, rename_from a, rename_to b"),
        ("COPY b c\nCOPY b d DB 1", "copy_to c, __keyevent@1__:copy_to d"),
        ("RPUSH l 1\nLMOVE l m LEFT RIGHT", "rpush l, rpush m, lpop l, del l"),
        ("SADD s 1\nSMOVE s t 1", "sadd s, srem s, del s, sadd t"),
        ("SUNIONSTORE u s t\nSUNIONSTORE u s t", "sunionstore u, sunionstore u"),
        ("SINTERSTORE u s t", "del u"),
        ("MULTI\nRENAME b a\nINCR a\nEXEC", "rename_from b, rename_to a, incrby a"),
        ("RENAME nosuch a", ""),
    ] {
        assert_eq!(heard(&mut one, lines), expected);
        assert_eq!(heard(&mut many, lines), expected);
    }
}

/// Passes an item outside a session, as at level 5.
fn tell_of_peer(host: &mut Host, item: ChannelItem<'_>) {
    let mut body = Vec::new();
    put_channel(&mut body, item);
    let crate::node::Node { facts, io, clients, .. } = &mut host.node;
    clients.on_channels(facts, io, PEER, &body).expect("a valid packet");
    host.tell(Event::Wake);
}

#[test]
fn the_latest_setting_of_any_node_counts() {
    let mut host = listening(Host::knowing(FEATURE_LEVEL - 1), "El", "*");
    tell_of_peer(&mut host, (Topic::Channel, b"gE", ChannelUpdate::EventClasses(1)));
    assert_eq!(heard(&mut host, "RPUSH l x\nDEL l"), "rpush l");
    tell_of_peer(&mut host, (Topic::Channel, b"gE", ChannelUpdate::EventClasses(1 << 60)));
    assert_eq!(heard(&mut host, "RPUSH l x\nDEL l"), "del l");
    assert_eq!(host.node.clients.settings.text(SETTING), "gE");
}

#[test]
fn a_cluster_port_has_only_the_events_of_the_shards_that_its_node_leads() {
    let mut host = listening(Host::knowing(FEATURE_LEVEL - 1), "E$", "*");
    let (conn, remote, local) = (ConnId(3), "127.0.0.1:6".into(), "127.0.0.1:8001".into());
    host.take_answer_of(conn);
    host.tell(Event::Accepted { conn, port_kind: PortKind::Cluster, remote, local });
    host.ask_as(conn, "SUBSCRIBE __keyevent@0__:set");
    let event = ChannelUpdate::ForeignEvent(b"far");
    tell_of_peer(&mut host, (Topic::Channel, b"__keyevent@0__:set", event));
    assert_eq!(heard(&mut host, "SET near 1"), "set far, set near");
    let pushes = host.take_answer_of(conn);
    assert!(pushes.contains("near") && !pushes.contains("far"), "{pushes}");
}
