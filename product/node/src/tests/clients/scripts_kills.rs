//! Kills at a node that has a peer.

use flotilla_node_clients::scripts::kills::{Kills, SENT_MAX};
use flotilla_node_io::transport::codec::KillOutcome;
use flotilla_node_requests::ReplyTo;
use flotilla_node_requests::busy::report_interval;
use flotilla_shard::ShardId;

use crate::testing::{Host, PEER};

/// Sends a kill, which no node has answered yet.
fn send(host: &mut Host) -> Kills {
    let mut kills = Kills::default();
    let node = &mut host.node;
    assert!(kills.is_empty());
    kills.send(&node.facts, &mut node.io, &node.shards, ReplyTo::Ticker, false);
    assert!(!kills.is_empty());
    kills
}

fn linked_host() -> Host {
    let (mut host, link) = Host::with_peer();
    host.node.io.peers.map.get_mut(&PEER).expect("the host has a peer").link = Some(link);
    host
}

/// The reply that the client gets at the deadline.
fn reply(host: &mut Host, kills: &mut Kills) -> String {
    let facts = &mut host.node.facts;
    let io = &mut host.node.io;
    facts.last_now.time = kills.deadline(facts);
    String::from_utf8_lossy(&kills.take_replies(facts, io).remove(0).1).into_owned()
}

#[test]
fn a_kill_waits_for_a_silent_peer_until_the_timeout_and_after_a_success_briefly() {
    for (outcome, expected) in [(KillOutcome::NotBusy, "-UNCERTAIN"), (KillOutcome::Killed, "+OK")]
    {
        let host = &mut linked_host();
        let mut kills = send(host);
        let facts = &mut host.node.facts;
        let now = facts.last_now.time;
        kills.on_answer(facts, 1, outcome, now);
        if outcome == KillOutcome::Killed {
            assert_eq!(kills.deadline(facts,), now + report_interval(facts,));
        } else {
            assert_eq!(kills.deadline(facts,), facts.request_deadline());
            facts.timeouts_from = facts.request_deadline() + 1;
            assert_eq!(kills.deadline(facts,), facts.timeouts_from);
        }
        assert!(reply(host, &mut kills).starts_with(expected));
    }
}

#[test]
fn a_kill_names_a_peer_without_a_link_only_if_that_peer_leads() {
    for (leads, expected) in [(false, "-NOTBUSY"), (true, "-UNCERTAIN this node has no link")] {
        let (mut host, _) = Host::with_peer();
        if leads {
            host.node.shards.leaders.learn(ShardId(1), 99, PEER);
        }
        let mut kills = send(&mut host);
        kills.on_answer(&host.node.facts, 1, KillOutcome::NotBusy, host.now.time);
        assert!(reply(&mut host, &mut kills).starts_with(expected));
    }
}

#[test]
fn kills_in_progress_have_a_limit() {
    let host = &mut linked_host();
    let mut kills = send(host);
    for _ in 1..SENT_MAX {
        assert!(!kills.is_full());
        kills.send(&host.node.facts, &mut host.node.io, &host.node.shards, ReplyTo::Ticker, false);
    }
    assert!(kills.is_full());
}
