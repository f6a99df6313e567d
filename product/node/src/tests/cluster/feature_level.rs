//! Tests of `cluster::feature_level` in a whole node.

use flotilla_node_cluster::feature_level::REQUEST_MICROS;
use flotilla_node_io::transport::codec::MapUpdate;
use flotilla_node_io::transport::peers::Peer;
use flotilla_shard::META;

use crate::testing::{Host, PEER};

/// Returns the logged node state, and the first byte of each entry of meta.
fn written(host: &Host) -> (String, Vec<u8>) {
    let state = host.state.clone().expect("the state was logged");
    let entries = host.disk[&META].entries.iter();
    let forms = entries.filter_map(|entry| entry.payload.bytes().first().copied());
    (String::from_utf8(state).expect("JSON is text"), forms.collect())
}

#[test]
fn the_level_rises_only_when_an_operator_wants_it() {
    let host = Host::knowing(5);
    assert_eq!(host.node.level(), 5);
    let mut host = host.restart_knowing(6);
    host.wait(10 * REQUEST_MICROS);
    let (state, forms) = written(&host);
    assert!(state.ends_with(r#""least_level":5}"#), "{state}");
    assert!(host.node.level() == 5 && !forms.contains(&2));

    host.take_answer();
    host.ask("FLOTILLA UPGRADE");
    assert_eq!(host.take_answer(), "$0\r\n\r\n", "nothing blocks the upgrade");
    assert_eq!((host.node.level(), host.status().level), (6, 6));
    let (state, forms) = written(&host);
    assert!(state.contains(r#""least_level":6,"map":{"version":2,"level":6}"#), "{state}");
    assert_eq!(forms.into_iter().filter(|form| *form == 2).count(), 1);

    host.ask("FLOTILLA UPGRADE");
    host.wait(REQUEST_MICROS);
    assert_eq!(
        host.node.facts.cluster_map.as_ref().map(|map| map.version),
        Some(2),
        "the last one"
    );
    assert_eq!(host.restart_knowing(7).node.level(), 6, "the next program goes on");
}

#[test]
fn a_new_cluster_begins_at_the_highest_level_of_its_programs() {
    let host = Host::knowing(6);
    assert_eq!(host.node.level(), 6);
    let (state, forms) = written(&host);
    assert!(state.contains(r#""least_level":6"#) && !forms.contains(&2), "{state}");
}

#[test]
fn nothing_rises_while_a_node_is_down() {
    let mut host = Host::knowing(5).restart_knowing(6);
    host.may_warn = true;
    host.node.io.peers.map.insert(PEER, Peer::new("127.0.0.1:7002".to_owned(), true));
    host.take_answer();
    for _ in 0..3 {
        host.ask("FLOTILLA UPGRADE");
        host.wait(100_000);
    }
    let answer = host.take_answer();
    assert!(answer.contains("node 2 (127.0.0.1:7002) is down: start it"), "{answer}");
    let (state, forms) = written(&host);
    assert!(host.node.level() == 5 && !forms.contains(&2));
    assert!(state.ends_with(r#""least_level":5}"#), "a downgrade is still possible: {state}");
}

#[test]
fn an_older_map_does_not_replace_a_newer_one() {
    let Host { mut node, now, .. } = Host::knowing(5).restart_knowing(6);
    let older = node.facts.cluster_map.clone().expect("the cluster is founded");
    let newer = older.raised();
    for map in [newer.clone(), older] {
        let update = MapUpdate { version: map.version, map: Some(map), ..MapUpdate::default() };
        node.cluster.on_map_update(&mut node.facts, &mut node.io, PEER, update, now);
    }
    assert_eq!(node.level(), 6);
    assert_eq!(node.cluster.founding.cluster_map(), Some(newer));
}
