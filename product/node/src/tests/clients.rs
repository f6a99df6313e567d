//! Rights and limits hold on every path from a command to its effect.

mod blocking;
mod closed_clients;
mod config;
mod config_rollback;
mod connection_error_codes;
mod connection_idle_clients;
mod connection_long_requests;
mod connection_monitors;
mod connection_output_buffers;
mod connection_pause;
mod connection_replanning;
mod connection_slow_clients;
mod exec;
mod exec_packing;
mod leaving;
mod load;
mod local;
mod local_ahead;
mod local_commands;
mod metadata;
mod over_shards;
mod pipelines;
mod pubsub;
mod pubsub_notifications;
mod redis_replicas;
mod redis_replicas_copy_filter;
mod replication;
mod scripts;
mod scripts_kills;
mod search;
mod sentinel;
mod stats_timing;
mod status_figures;
mod tracking;
mod twins;
mod users;
mod write_limits;

use std::collections::BTreeMap;

use flotilla_node_base::event::{ConnId, Event, MemoryUse};
use flotilla_shard::slot_of;

use crate::testing::Host;

const ANN: ConnId = ConnId(2);

/// Commands that add data: on the fast path, split by shard, and on borrowed values. `far` stands
/// for a key in another shard than `a`.
const GROWING: [&str; 3] = ["SET a 1", "MSET a 1 far 1", "SUNIONSTORE a source far"];

/// The way in which a command reaches its shards.
#[derive(Clone, Copy, Debug)]
enum Path {
    Alone,
    Transaction,
    Script,
    /// The command is admitted, and then waits for the end of `CLIENT PAUSE`.
    AfterWait,
    /// The command is pipelined behind a cross-shard write, whose batch it may join.
    Batched,
}

const PATHS: [Path; 5] =
    [Path::Alone, Path::Transaction, Path::Script, Path::AfterWait, Path::Batched];

/// A node that has two shards, and Ann logged in.
fn host() -> Host {
    let mut host = Host::start(None, BTreeMap::new());
    host.may_warn = true;
    host.ask("ACL SETUSER ann on nopass allkeys allcommands");
    host.ask("SADD source 1");
    host.ask_as(ANN, "AUTH ann x");
    assert_eq!(host.take_answer_of(ANN), "+OK\r\n");
    host
}

/// A key in another shard than `a`.
fn far_key(host: &Host) -> String {
    let map = host.node.facts.map.as_ref().expect("a single node founds its cluster at once");
    let owner = |key: &str| map.owner(slot_of(key.as_bytes()));
    ('b'..='z').map(String::from).find(|key| owner(key) != owner("a")).expect("two shards")
}

/// Sends Ann's command down a path, and lets `forbid` act at the last moment before the command
/// would start. Returns Ann's replies, and whether the command has written.
fn send(path: Path, command: &str, forbid: impl Fn(&mut Host)) -> (String, bool) {
    let mut host = host();
    let far = far_key(&host);
    let command = &command.replace("far", &far);
    let last = match path {
        Path::Alone => command.clone(),
        Path::Transaction => {
            host.ask_as(ANN, "MULTI");
            host.ask_as(ANN, command);
            assert_eq!(host.take_answer_of(ANN), "+QUEUED\r\n");
            "EXEC".to_owned()
        }
        Path::Script => format!("EVAL return(redis.call(unpack(ARGV))) 0 {command}"),
        Path::AfterWait => {
            host.ask("CLIENT PAUSE 1000 WRITE");
            host.ask_as(ANN, command);
            assert_eq!(host.take_answer_of(ANN), "");
            "PING".to_owned()
        }
        Path::Batched => format!("DEL a {far}\r\n{command}"),
    };
    forbid(&mut host);
    host.tell(Event::Received { conn: ANN, bytes: format!("{last}\r\n").as_bytes() });
    host.wait(2_000_000);
    host.take_answer();
    host.ask("EXISTS a");
    (host.take_answer_of(ANN), host.take_answer() == ":1\r\n")
}

/// Asserts that `forbid` stops every growing command on every path, with one of these errors.
fn assert_refused(forbid: impl Fn(&mut Host), errors: &[&str]) {
    for path in PATHS {
        for command in GROWING {
            let (replies, has_written) = send(path, command, &forbid);
            let is_refused = errors.iter().any(|error| replies.contains(error));
            assert!(is_refused && !has_written, "{path:?}, {command}: {replies}");
        }
    }
}

#[test]
fn an_allowed_command_writes_on_every_path() {
    for path in PATHS {
        for command in GROWING {
            let (replies, has_written) = send(path, command, |_| {});
            assert!(has_written, "{path:?}, {command}: {replies}");
        }
    }
}

#[test]
fn a_forbidden_command_is_denied_on_every_path() {
    let forbid = |host: &mut Host| host.ask("ACL SETUSER ann -@write +del");
    assert_refused(forbid, &["-NOPERM ", "ACL failure in script: User ann has no permissions"]);
}

#[test]
fn a_full_node_refuses_growth_on_every_path() {
    let full = MemoryUse { used_bytes: 1 << 30, max_bytes: 1 << 30, ..MemoryUse::default() };
    assert_refused(|host| host.tell(Event::Memory(full)), &["OOM command not allowed"]);
}

#[test]
fn a_blocked_command_that_loses_its_right_takes_nothing() {
    let mut host = host();
    host.ask_as(ANN, "BLPOP queue 0");
    host.ask("ACL SETUSER ann -blpop");
    host.ask("RPUSH queue 1");
    host.wait(100_000);
    assert!(host.take_answer_of(ANN).starts_with("-NOPERM "));
    host.take_answer();
    host.ask("LLEN queue");
    assert_eq!(host.take_answer(), ":1\r\n");
}
