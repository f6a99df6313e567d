//! Heavy reads on one node, whose jobs the test holds back.

use std::collections::BTreeMap;

use flotilla_node_base::event::{ConnId, Event};

use crate::testing::{CLIENT, Host};

const READERS: [ConnId; 4] = [ConnId(10), ConnId(11), ConnId(12), ConnId(13)];
const HEAVY: &str = "LRANGE {a}list 0 -1";

/// A node at which each reader waits for a heavy read.
fn busy_host() -> Host {
    let mut host = Host::start(None, BTreeMap::new());
    host.ask(&format!("RPUSH {{a}}list{}", " a-longer-element".repeat(200)));
    host.ask("SET {a}key 1");
    host.take_answer();
    host.node.facts.options.max_inline_elements = 100;
    host.holds_jobs = true;
    for reader in READERS {
        host.ask_as(reader, HEAVY);
    }
    host
}

fn finish_job(host: &mut Host) {
    let mut job = host.jobs.remove(0);
    job.run();
    host.node.finish_job(host.now, job);
    host.wait(10_000);
}

/// Returns the number of jobs.
fn finish_all_jobs(host: &mut Host) -> usize {
    std::iter::from_fn(|| (!host.jobs.is_empty()).then(|| finish_job(host))).count()
}

#[test]
fn short_commands_wait_for_one_heavy_read() {
    let mut host = busy_host();
    // This connection has the same sender as the last reader's.
    let other = ConnId(READERS[3].0 + 128);
    host.ask_as(other, "GET {a}key");
    host.ask("SET {a}other 2");
    finish_job(&mut host);
    assert_eq!([host.take_answer_of(other), host.take_answer()], ["$1\r\n1\r\n", "+OK\r\n"]);
    assert_eq!(finish_all_jobs(&mut host), READERS.len() - 1);
    assert!(READERS.iter().all(|reader| host.take_answer_of(*reader).starts_with("*200")));
}

#[test]
fn read_behind_a_heavy_read_sees_no_older_state() {
    let mut host = busy_host();
    let pipeline = format!("{HEAVY}\r\nLLEN {{a}}list\r\n");
    host.tell(Event::Received { conn: CLIENT, bytes: pipeline.as_bytes() });
    finish_job(&mut host);
    host.ask_as(ConnId(20), "RPUSH {a}list x");
    finish_all_jobs(&mut host);
    let answer = host.take_answer();
    assert!(answer.starts_with("*201") && answer.ends_with(":201\r\n"), "{answer}");
}

#[test]
fn waiting_reads_outlast_the_request_timeout_and_run_once() {
    let mut host = busy_host();
    for reader in READERS {
        (0..120).for_each(|_| host.wait(50_000));
        finish_job(&mut host);
        assert!(host.take_answer_of(reader).starts_with("*200"));
    }
    assert!(host.jobs.is_empty());
}

#[test]
fn reads_of_clients_that_have_gone_get_no_job() {
    let mut host = busy_host();
    finish_job(&mut host);
    host.tell(Event::Closed { conn: READERS[2] });
    host.wait(200_000);
    host.tell(Event::Ended { conn: READERS[3] });
    host.wait(1_500_000);
    assert_eq!(finish_all_jobs(&mut host), 1);
    assert!(host.take_answer_of(READERS[3]).starts_with("-ERR the client has closed its side"));
}

#[test]
fn client_that_stops_sending_after_its_request_gets_its_reply() {
    let mut host = busy_host();
    host.tell(Event::Ended { conn: READERS[3] });
    (0..40).for_each(|_| host.wait(50_000));
    assert_eq!(finish_all_jobs(&mut host), READERS.len());
    assert!(host.take_answer_of(READERS[3]).starts_with("*200"));
}
