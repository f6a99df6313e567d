//! Heavy commands leave the event loop, and all else goes on meanwhile.

use std::collections::BTreeMap;

use flotilla_kv::Machine;
use flotilla_node_base::event::{ConnId, Event};
use flotilla_node_shards::replica::Replica;
use flotilla_node_shards::replica::offload::TableChange;

use crate::testing::{CLIENT, Host};

const OTHER: ConnId = ConnId(77);

/// A node whose jobs wait for the test. The set `{a}set` is too large for the event loop, and the
/// key `{c}small` is in the other shard.
fn host() -> Host {
    let mut host = Host::start(None, BTreeMap::new());
    let map = host.node.facts.map.as_ref().expect("the node is founded");
    let owners = [b"a", b"c"].map(|tag| map.owner(flotilla_shard::slot_of(tag)));
    assert_ne!(owners[0], owners[1]);
    let members: Vec<String> = (0..1_000).map(|number| number.to_string()).collect();
    host.ask(&format!("SADD {{a}}set {}", members.join(" ")));
    host.ask("SET {c}small x");
    assert_eq!(host.take_answer(), ":1000\r\n+OK\r\n");
    (host.node.facts.options.max_inline_elements, host.holds_jobs) = (100, true);
    host
}

/// Runs all jobs, and returns the default client's replies.
fn release(host: &mut Host) -> String {
    assert_eq!((host.jobs.len(), host.take_answer().as_str()), (1, ""), "one job, and no reply");
    host.holds_jobs = false;
    host.tell(Event::Wake);
    host.take_answer()
}

#[test]
fn other_shards_are_served_while_a_heavy_write_is_applied() {
    let mut host = host();
    host.ask("SUNIONSTORE {a}copy {a}set {a}set");
    host.ask("SCARD {a}copy");
    host.ask_as(OTHER, "GET {c}small");
    assert_eq!(host.take_answer_of(OTHER), "$1\r\nx\r\n");
    let status = host.status();
    assert!(status.ready && status.replicas.iter().map(|it| it.keys).sum::<u64>() == 2);
    assert!(host.node.deadline() > host.now.time, "the node sleeps until the job is done");
    assert_eq!(release(&mut host), ":1000\r\n:1000\r\n");
}

#[test]
fn table_stays_for_a_turn_between_two_heavy_entries() {
    let mut host = host();
    let mut bytes = Vec::new();
    flotilla_resp::encode_command(&[b"SUNIONSTORE", b"{a}copy", b"{a}set", b"{a}set"], &mut bytes);
    let turn = |host: &mut Host| {
        let mut outputs = Vec::new();
        let write = host.node.end_turn(host.now, &mut outputs);
        (outputs, write)
    };
    // The leader proposes the second entry before the first one is durable.
    let turns = [(); 2].map(|()| {
        host.node.handle(host.now, Event::Received { conn: CLIENT, bytes: &bytes });
        turn(&mut host)
    });
    for (outputs, write) in turns {
        host.carry_out_all(outputs, write);
    }
    host.tell(Event::Wake);
    let mut job = host.jobs.pop().expect("the first entry has paused");
    job.run();
    host.node.finish_job(host.now, job);
    let has_job = [(); 2].map(|()| {
        _ = turn(&mut host);
        host.node.take_job().is_some()
    });
    assert_eq!(has_job, [false, true]);
}

#[test]
fn a_heavy_read_sees_no_later_write() {
    let mut host = host();
    host.ask("SINTERCARD 2 {a}set {a}set");
    host.ask_as(OTHER, "SREM {a}set 1");
    assert_eq!(host.take_answer_of(OTHER), "");
    assert_eq!(release(&mut host), ":1000\r\n");
    assert_eq!(host.take_answer_of(OTHER), ":1\r\n");
}

#[test]
fn light_commands_on_a_large_value_need_no_job() {
    let mut host = host();
    for command in ["SADD {a}set x", "SISMEMBER {a}set x", "SPOP {a}set 0"] {
        host.ask(command);
    }
    assert_eq!((host.take_answer().as_str(), host.jobs.len()), (":1\r\n:1\r\n*0\r\n", 0));
}

#[test]
fn a_command_over_two_shards_takes_a_job_for_each_step() {
    let mut host = host();
    host.ask("SUNIONSTORE {c}copy {a}set");
    let mut jobs = 0;
    while let Some(mut job) = host.jobs.pop() {
        job.run();
        host.node.finish_job(host.now, job);
        host.tell(Event::Wake);
        jobs += 1;
    }
    assert_eq!(host.take_answer(), ":1000\r\n");
    assert_eq!(jobs, 2, "the union in the shard of the set, and the restore of the result");
}

#[test]
fn a_change_to_a_table_that_is_away_is_made_on_its_return() {
    let mut host = host();
    let map = host.node.facts.map.as_ref().expect("the node is founded");
    let shard = map.owner_of(b"a").expect("every key has a shard");
    let table = host.node.shards.replicas.get_mut(shard).and_then(Replica::machine_mut);
    table.expect("the table is here").start_snapshot();
    host.ask("SINTERCARD 2 {a}set {a}set");
    host.node.shards.replicas.change_table(shard, TableChange::CancelSnapshot);
    assert_eq!(release(&mut host), ":1000\r\n");
    let table = host.node.shards.replicas.get(shard).and_then(Replica::machine);
    assert_eq!(table.map(Machine::is_writing_snapshot), Some(false));
}
