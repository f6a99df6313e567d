//! A queue of jobs while nodes are killed: none is lost, and none is given to two workers.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;
use std::time::Duration;

use flotilla_resp::Value;

use crate::support::{Cluster, Wire, client, wait_for};

/// Workers at each node.
const WORKERS: usize = 4;
/// Those who bring jobs, at each node.
const PRODUCERS: u64 = 2;

fn ask(wire: &mut Wire, line: &str) -> Option<Value> {
    let words: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
    wire.ask(&words).ok()
}

fn text(value: &Value) -> Option<String> {
    Some(str::from_utf8(value.as_bytes()?).ok()?.to_owned())
}

fn list(wire: &mut Wire, key: &str) -> Vec<String> {
    match ask(wire, &format!("LRANGE {key} 0 -1")) {
        Some(Value::Array(jobs)) => jobs.iter().filter_map(text).collect(),
        other => panic!("{key}: {other:?}"),
    }
}

/// Does something with a connection to a node, again and again, until the end.
fn work(port: u16, is_over: &AtomicBool, mut each: impl FnMut(&mut Wire) -> Option<()>) {
    while !is_over.load(Ordering::Relaxed) {
        let Ok(mut wire) = Wire::connect(port) else {
            thread::sleep(Duration::from_millis(20));
            continue;
        };
        while !is_over.load(Ordering::Relaxed) && each(&mut wire).is_some() {}
    }
}

#[test]
#[ignore = "needs a release build in FLOTILLA"]
fn no_job_is_lost_or_done_twice_while_nodes_are_killed() {
    let mut nodes = Cluster::of_run(3).start();
    let ports: Vec<u16> = (1..=3).map(|node| nodes.port(node)).collect();
    let (is_over, next) = (AtomicBool::new(false), AtomicU64::new(0));
    let (brought, taken) = (Mutex::new(Vec::new()), Mutex::new(Vec::new()));
    // A pop whose connection has ended may have taken a job with it.
    let (moved, ended) = (AtomicU64::new(0), AtomicU64::new(0));
    thread::scope(|scope| {
        for (at, &port) in ports.iter().enumerate() {
            for _ in 0..PRODUCERS {
                let (is_over, next, brought) = (&is_over, &next, &brought);
                scope.spawn(move || {
                    work(port, is_over, |wire| {
                        let job = next.fetch_add(1, Ordering::Relaxed);
                        let queue = if job % 2 == 0 { "moved" } else { "popped" };
                        let reply = ask(wire, &format!("RPUSH {queue} {job}"))?;
                        if matches!(reply, Value::Integer(_)) {
                            brought.lock().expect("nobody panics").push(job.to_string());
                        }
                        Some(())
                    });
                });
            }
            for worker in 0..WORKERS {
                // In the queue's shard, and in others.
                let tag = if worker % 2 == 0 { "{moved}".to_owned() } else { worker.to_string() };
                let (moved, ended, taken, is_over) = (&moved, &ended, &taken, &is_over);
                scope.spawn(move || {
                    let own = format!("working:{tag}:{at}");
                    work(port, is_over, |wire| {
                        let command = format!("BLMOVE moved {own} LEFT RIGHT 1");
                        moved.fetch_add(
                            u64::from(ask(wire, &command)?.as_bytes().is_some()),
                            Ordering::Relaxed,
                        );
                        Some(())
                    });
                });
                scope.spawn(move || {
                    work(port, is_over, |wire| {
                        let Some(reply) = ask(wire, "BLPOP popped 1") else {
                            ended.fetch_add(1, Ordering::Relaxed);
                            return None;
                        };
                        if let Value::Array(found) = reply {
                            let job = text(&found[1]).expect("a job");
                            taken.lock().expect("nobody panics").push(job);
                        }
                        Some(())
                    });
                });
            }
        }
        for node in [1, 2, 3, 1, 2, 3] {
            let before = moved.load(Ordering::Relaxed);
            wait_for("jobs", || (moved.load(Ordering::Relaxed) > before + 200).then_some(()));
            nodes.kill(node);
            let before = moved.load(Ordering::Relaxed);
            wait_for("jobs", || (moved.load(Ordering::Relaxed) > before + 200).then_some(()));
            nodes.start_node(node);
            nodes.wait_until_ready();
        }
        is_over.store(true, Ordering::Relaxed);
    });
    let mut wire = Wire::connect(ports[0]).expect("it lives");
    let mut found: BTreeMap<String, u32> = BTreeMap::new();
    let mut keys = vec!["moved".to_owned(), "popped".to_owned()];
    for at in 0..ports.len() {
        let tags = (0..WORKERS).filter(|worker| worker % 2 == 1).map(|worker| worker.to_string());
        let tags = tags.chain(["{moved}".to_owned()]);
        keys.extend(tags.map(|tag| format!("working:{tag}:{at}")));
    }
    let lists = keys.iter().flat_map(|key| list(&mut wire, key));
    for job in lists.chain(taken.into_inner().expect("nobody panics")) {
        *found.entry(job).or_default() += 1;
    }
    let twice: Vec<_> = found.iter().filter(|(_, times)| **times > 1).collect();
    assert!(twice.is_empty(), "given to two workers: {twice:?}");
    let brought = brought.into_inner().expect("nobody panics");
    let lost = brought.iter().filter(|job| !found.contains_key(*job));
    let (moved, popped): (Vec<&String>, Vec<&String>) =
        lost.partition(|job| job.parse::<u64>().is_ok_and(|job| job % 2 == 0));
    assert!(moved.is_empty(), "BLMOVE has lost {moved:?}");
    let ended = ended.into_inner() as usize;
    assert!(popped.len() <= ended, "{ended} connections ended, and BLPOP has lost {popped:?}");
    assert!(brought.len() > 1_000, "{} jobs", brought.len());
}

/// A scheduler's script takes all due jobs from a sorted set before it adds them to a list.
#[test]
#[ignore = "needs a release build in FLOTILLA"]
fn a_script_moves_70_000_jobs() {
    const MOVE: &str = "local due = redis.call('ZRANGEBYSCORE', KEYS[1], '-inf', '+inf')
        redis.call('ZREMRANGEBYRANK', KEYS[1], 0, #due - 1)
        for i = 1, #due, 100 do
            redis.call('RPUSH', KEYS[2], unpack(due, i, math.min(i + 99, #due)))
        end
        return #due";
    let nodes = Cluster::of_shards(3, 1).start();
    let mut connection = client(nodes.port(2));
    for first in (0..70_000).step_by(1_000) {
        let jobs: Vec<(u32, String)> =
            (first..first + 1_000).map(|id| (id, format!("{id:600}"))).collect();
        redis::cmd("ZADD").arg("due").arg(jobs).exec(&mut connection).expect("jobs are added");
    }
    let mut pipeline = redis::pipe();
    pipeline.cmd("EVAL").arg(MOVE).arg(2).arg("due").arg("queue").zcard("due").llen("queue");
    let counts: (u32, u32, u32) = pipeline.query(&mut connection).expect("the script runs");
    assert_eq!(counts, (70_000, 0, 70_000));
}
