//! Rights count when a command takes effect, whatever the command has waited for.

use std::collections::BTreeMap;

use flotilla_node_base::event::{ConnId, Event};
use flotilla_node_clients::metadata::Freshness;
use flotilla_shard::META;

use crate::testing::{Host, PEER};

const ANN: ConnId = ConnId(2);
const BOB: ConnId = ConnId(3);
const NO_AUTH: &str = "-NOAUTH Authentication required.\r\n";

/// A node with the user `ann`, who may do everything and has logged in.
fn with_ann() -> Host {
    let mut host = Host::start(None, BTreeMap::new());
    host.ask("ACL SETUSER ann on >pw ~* &* +@all");
    host.ask_as(ANN, "AUTH ann pw");
    assert_eq!(host.take_answer_of(ANN), "+OK\r\n");
    host
}

/// Runs the commands, and restarts the node so that it has not heard from meta's leader yet.
/// Returns a function that ends this state.
fn starting_after(commands: &[&str]) -> (Host, impl FnOnce(&mut Host) + use<>) {
    let mut host = Host::start(None, BTreeMap::new());
    for command in commands {
        host.ask(command);
    }
    let mut host = host.restart();
    let (facts, clients) = (&mut host.node.facts, &mut host.node.clients);
    facts.started = host.now;
    clients.metadata = flotilla_node_clients::metadata::MetadataState::new(facts);
    clients.acl = flotilla_node_clients::users::Acl::new(None, host.node.io.secrets.clone());
    let meta = host.node.shards.replicas.remove(META).expect("every node has meta");
    (host, move |host: &mut Host| {
        host.node.shards.replicas.insert(META, meta);
        host.wait(1_000_000);
    })
}

/// Starts a client's commands outside a turn, so that the node does not renew its lease first.
fn drain(node: &mut crate::node::Node, conn: ConnId, now: flotilla_node_base::event::Now) {
    let crate::node::Node {
        facts,
        io,
        shards,
        cluster,
        requests,
        coordinator,
        sharding,
        clients,
        ..
    } = node;
    let mut backend =
        flotilla_node_clients::Backend { shards, cluster, requests, coordinator, sharding };
    clients.drain(facts, io, &mut backend, conn, now);
}

#[test]
fn the_first_command_at_a_starting_node_needs_the_password() {
    for waited in [0, 3_000_000] {
        for command in ["GET a", "ACL SETUSER eve on nopass +@all", "MONITOR", "PUBLISH a b"] {
            let (mut host, load) = starting_after(&["SET a 1", "CONFIG SET requirepass secret"]);
            host.ask_as(ANN, command);
            host.wait(waited);
            load(&mut host);
            assert_eq!(host.take_answer_of(ANN), NO_AUTH, "{command} after {waited}");
        }
    }
}

#[test]
fn a_login_at_a_starting_node_waits_or_is_to_be_repeated() {
    let (mut host, load) = starting_after(&["CONFIG SET requirepass secret"]);
    host.ask_as(ANN, "AUTH secret");
    host.wait(3_000_000);
    load(&mut host);
    assert_eq!(host.take_answer_of(ANN), "+OK\r\n");
    host.ask_as(ANN, "GET a");
    assert_eq!(host.take_answer_of(ANN), "$-1\r\n");

    let (mut host, _) = starting_after(&["CONFIG SET requirepass secret"]);
    host.wait(5_000_000);
    for command in ["AUTH secret", "HELLO 3 AUTH ann pw", "GET a"] {
        host.ask_as(ANN, command);
        assert!(host.take_answer_of(ANN).starts_with("-LOADING "), "{command}");
    }
}

#[test]
fn a_login_by_stale_users_lasts_only_if_the_password_is_right() {
    let (mut host, load) = starting_after(&["CONFIG SET requirepass secret"]);
    host.wait(5_000_000);
    for (conn, command) in [(ANN, "AUTH default secret"), (BOB, "AUTH default guess")] {
        host.ask_as(conn, command);
        assert_eq!(host.take_answer_of(conn), "+OK\r\n", "the node started without a password");
    }
    load(&mut host);
    host.ask_as(ANN, "GET a");
    assert_eq!((host.take_answer_of(ANN), host.closed), ("$-1\r\n".to_owned(), vec![BOB]));
}

#[test]
fn a_node_with_stale_users_does_not_claim_that_a_right_is_missing() {
    let mut host = with_ann();
    host.ask("ACL SETUSER ann -get");
    for (freshness, code) in
        [(Freshness::CutOff, "-UNAVAILABLE "), (Freshness::Current, "-NOPERM ")]
    {
        let Host { node, now, .. } = &mut host;
        node.handle(*now, Event::Received { conn: ANN, bytes: b"GET a\r\n" });
        node.clients.metadata.set_freshness(freshness);
        drain(node, ANN, *now);
        host.wait(10_000);
        let reply = host.take_answer_of(ANN);
        assert!(reply.starts_with(code), "{reply}");
    }
}

#[test]
fn a_node_that_has_left_keeps_no_administrator_waiting() {
    let mut host = with_ann();
    let Host { node, now, .. } = &mut host;
    node.handle(*now, Event::Received { conn: ANN, bytes: b"CONFIG RESETSTAT\r\n" });
    node.facts.run_state.is_draining = true;
    node.clients.metadata.set_freshness(Freshness::CutOff);
    drain(node, ANN, *now);
    host.wait(10_000);
    assert_eq!(host.take_answer_of(ANN), "");
    assert!(host.closed.contains(&ANN));
}

#[test]
fn a_node_that_catches_up_does_not_claim_that_a_waiting_command_lacks_a_right() {
    let mut host = with_ann();
    let Host { node, now, .. } = &mut host;
    node.handle(*now, Event::Received { conn: ANN, bytes: b"GET a\r\n" });
    node.clients.metadata.set_freshness(Freshness::CutOff);
    drain(node, ANN, *now);
    // The node applies a version that a later one has replaced.
    let caller = node.clients.connections.get_mut(ANN).expect("ann is connected");
    caller.client.set_rules(&flotilla_access::User::new(b"ann").into());
    assert!(!caller.readmit_parked());
    node.clients.connections.wake(ANN);
    host.wait(10_000);
    let reply = host.take_answer_of(ANN);
    assert!(reply.starts_with("-UNAVAILABLE "), "{reply}");
}

/// Lets a peer report the same version of the metadata as this node, and ask for a grant.
fn hear_from_current_peer(host: &mut Host) {
    let metadata = &mut host.node.clients.metadata;
    let message = metadata.lease.message(Some(host.now.time));
    metadata.on_message(&host.node.facts, &mut host.node.io, PEER, message, host.now.time);
    host.wait(10_000);
}

#[test]
fn a_change_is_acknowledged_only_once_a_peer_with_a_grant_has_applied_it() {
    let mut host = with_ann();
    hear_from_current_peer(&mut host);
    host.ask_as(BOB, "ACL SETUSER ann -get");
    host.wait(100_000);
    assert_eq!(host.take_answer_of(BOB), "", "the peer still lets ann read");
    hear_from_current_peer(&mut host);
    assert_eq!(host.take_answer_of(BOB), "+OK\r\n");
}

#[test]
fn an_ended_lease_does_not_count_for_timers() {
    let mut host = with_ann();
    let Host { node, now, .. } = &mut host;
    now.time = node.users_freshness().1;
    node.handle(*now, Event::Wake);
    assert_eq!(node.users_freshness().0, Freshness::CatchingUp);
    host.wait(10_000);
    assert_eq!(host.node.users_freshness().0, Freshness::Current);
}

#[test]
fn an_ended_lease_does_not_count_in_a_turn_without_a_pass() {
    let mut host = with_ann();
    let Host { node, now, .. } = &mut host;
    now.time = node.users_freshness().1;
    node.io.grace_period.has_unsent_request = true;
    assert!(node.end_turn(*now, &mut Vec::new()).is_none());
    assert_eq!(node.users_freshness().0, Freshness::CatchingUp);
    host.wait(10_000);
    assert_eq!(host.node.users_freshness().0, Freshness::Current);
}

#[test]
fn a_paused_command_is_checked_again() {
    for (commands, error) in [
        (&["SET a 1"][..], "-NOPERM "),
        (&["MULTI", "SET a 1", "EXEC"], "*1\r\n-NOPERM "),
        (&["EVAL return(redis.call('set','a',1)) 0"], "-NOPERM "),
    ] {
        let mut host = with_ann();
        host.ask("CLIENT PAUSE 1000 WRITE");
        for command in commands {
            host.ask_as(ANN, command);
        }
        host.ask("ACL SETUSER ann -set -eval");
        host.wait(1_100_000);
        let answer = host.take_answer_of(ANN);
        assert!(answer.starts_with(error), "{commands:?}: {answer}");
        host.ask("EXISTS a");
        assert!(host.take_answer().ends_with(":0\r\n"));
    }
}

#[test]
fn a_blocked_client_takes_nothing_without_the_right() {
    for rules in ["resetkeys", "-blpop"] {
        let mut host = with_ann();
        host.ask_as(ANN, "BLPOP queue 0");
        host.ask(&format!("ACL SETUSER ann {rules}"));
        host.ask("RPUSH queue a");
        host.ask("LLEN queue");
        assert!(host.take_answer_of(ANN).starts_with("-NOPERM "), "{rules}");
        assert!(host.take_answer().ends_with(":1\r\n:1\r\n"), "{rules}");
    }
}

#[test]
fn a_monitor_that_loses_the_right_is_closed() {
    let mut host = with_ann();
    host.ask_as(ANN, "MONITOR");
    host.ask("ACL SETUSER ann -get");
    assert_eq!(host.closed, []);
    host.ask("ACL SETUSER ann -monitor");
    assert_eq!(host.closed, [ANN]);
}

#[test]
fn a_pipeline_sees_its_own_changes_of_functions_and_scripts() {
    let mut host = Host::start(None, BTreeMap::new());
    let load = |number: u8| {
        let code = format!("redis.register_function('f', function() return {number} end)");
        format!("FUNCTION LOAD REPLACE \"#!lua name=l\\n{code}\"")
    };
    let (first, second) = (load(1), load(2));
    let lines = format!(
        "{first}\nFCALL f 1 k\nMULTI\n{second}\nEXEC\nMULTI\nFCALL f 1 k\nEXEC\nFUNCTION FLUSH\n\
         FCALL f 1 k\n"
    );
    host.tell(Event::Received { conn: crate::testing::CLIENT, bytes: lines.as_bytes() });
    let expected = "$1 l :1 +OK +QUEUED *1 $1 l +OK +QUEUED *1 :2 +OK -ERR Function not found ";
    assert_eq!(host.take_answer().replace("\r\n", " "), expected);
}

#[test]
fn loading_the_same_text_again_writes_nothing() {
    let mut host = Host::start(None, BTreeMap::new());
    let code = "#!lua name=l\nredis.register_function('f', function() return 1 end)";
    let load = |host: &mut Host| {
        host.ask_args(&["FUNCTION", "LOAD", "REPLACE", code]);
        host.ask_args(&["SCRIPT", "LOAD", "return 1"]);
        (host.take_answer(), host.disk[&META].entries.len())
    };
    let first = load(&mut host);
    assert_eq!(load(&mut host), first);
    host.ask_args(&["FUNCTION", "LOAD", code]);
    assert_eq!(host.take_answer(), "-ERR Library 'l' already exists\r\n");
}
