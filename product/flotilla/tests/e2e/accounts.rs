//! Money that moves between accounts in several shards while nodes are killed (P16): none is lost
//! or made, nobody sees a half of a transfer, and no account stays locked.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use flotilla_resp::Value;

use crate::backup::{backup, restore, succeeded};
use crate::support::{Cluster, Wire, wait_for};

const ACCOUNTS: u64 = 24;
const EACH_HAS: i64 = 1_000;
/// Clients that move money, at each node.
const CLIENTS: u64 = 3;
/// So long after a node was killed every account can be used.
const FREE_WITHIN: Duration = Duration::from_secs(2);

fn account(number: u64) -> String {
    format!("account:{}", number % ACCOUNTS)
}

/// Asks line by line, and gives the last reply.
fn ask(wire: &mut Wire, lines: &[String]) -> Option<Value> {
    let mut last = None;
    for line in lines {
        let words: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
        last = Some(wire.ask(&words).ok()?);
    }
    last
}

/// Gives each account its money, and returns the sum.
fn open_accounts(wire: &mut Wire) -> i64 {
    let all = (0..ACCOUNTS).map(|number| format!("{} {EACH_HAS}", account(number)));
    let filled = format!("MSET {}", all.collect::<Vec<_>>().join(" "));
    assert_eq!(ask(wire, &[filled]), Some(Value::Simple("OK".into())));
    EACH_HAS * ACCOUNTS as i64
}

/// The sum of all accounts, read with one `MGET`.
fn sum(wire: &mut Wire) -> Option<i64> {
    let all: Vec<String> = (0..ACCOUNTS).map(account).collect();
    let Value::Array(values) = ask(wire, &[format!("MGET {}", all.join(" "))])? else {
        return None;
    };
    let balance = |value: &Value| str::from_utf8(value.as_bytes()?).ok()?.parse::<i64>().ok();
    values.iter().map(balance).sum()
}

/// Moves money between accounts by chance until the end.
fn transfer(port: u16, seed: u64, is_over: &AtomicBool, done: &AtomicU64) {
    let mut random = flotilla_sim::Random::new(seed);
    while !is_over.load(Ordering::Relaxed) {
        let Ok(mut wire) = Wire::connect(port) else {
            thread::sleep(Duration::from_millis(20));
            continue;
        };
        while !is_over.load(Ordering::Relaxed) {
            let (from, amount) = (random.below(ACCOUNTS), random.below(50));
            let to = from + 1 + random.below(ACCOUNTS - 1);
            let lines = [
                "MULTI".to_owned(),
                format!("DECRBY {} {amount}", account(from)),
                format!("INCRBY {} {amount}", account(to)),
                "EXEC".to_owned(),
            ];
            match ask(&mut wire, &lines) {
                Some(Value::Array(replies)) => {
                    assert!(replies.iter().all(|reply| matches!(reply, Value::Integer(_))));
                    done.fetch_add(1, Ordering::Relaxed);
                }
                Some(_) => {}
                None => break,
            }
        }
    }
}

#[test]
#[ignore = "needs a release build in FLOTILLA"]
fn no_money_is_lost_or_made_while_nodes_are_killed() {
    let mut nodes = Cluster::of_run(3).start();
    let ports: Vec<u16> = (1..=3).map(|node| nodes.port(node)).collect();
    let mut wire = Wire::connect(ports[0]).expect("it listens");
    let total = open_accounts(&mut wire);
    let (is_over, done, looks) = (AtomicBool::new(false), AtomicU64::new(0), AtomicU64::new(0));
    thread::scope(|scope| {
        for seed in 0..CLIENTS * 3 {
            let (port, is_over, done) = (ports[seed as usize % 3], &is_over, &done);
            scope.spawn(move || transfer(port, seed, is_over, done));
        }
        for port in &ports {
            scope.spawn(|| {
                while !is_over.load(Ordering::Relaxed) {
                    let Ok(mut wire) = Wire::connect(*port) else { continue };
                    while let Some(seen) =
                        sum(&mut wire).filter(|_| !is_over.load(Ordering::Relaxed))
                    {
                        assert_eq!(seen, total, "what one read sees");
                        looks.fetch_add(1, Ordering::Relaxed);
                    }
                }
            });
        }
        for node in [1, 2, 3, 1, 2, 3] {
            let before = done.load(Ordering::Relaxed);
            wait_for("transfers", || (done.load(Ordering::Relaxed) > before + 200).then_some(()));
            nodes.kill(node);
            let killed_at = Instant::now();
            let mut wire = Wire::connect(ports[node % 3]).expect("it lives");
            for number in 0..ACCOUNTS {
                wait_for("an account", || {
                    let used = ask(&mut wire, &[format!("INCRBY {} 0", account(number))]);
                    matches!(used, Some(Value::Integer(_))).then_some(())
                });
            }
            let took = killed_at.elapsed();
            assert!(took < FREE_WITHIN, "all accounts can be used again after {took:?}");
            nodes.start_node(node);
            nodes.wait_until_ready();
        }
        is_over.store(true, Ordering::Relaxed);
    });
    let mut wire = Wire::connect(ports[1]).expect("it lives");
    assert_eq!(sum(&mut wire), Some(total));
    let (done, looks) = (done.into_inner(), looks.into_inner());
    assert!(done > 1_000 && looks > 100, "{done} transfers, {looks} sums");
}

#[test]
#[ignore = "needs a release build in FLOTILLA"]
fn a_backup_has_each_transfer_whole_or_not_at_all() {
    let nodes = Cluster::of_shards(3, 5).start();
    let total = open_accounts(&mut Wire::connect(nodes.port(1)).expect("it listens"));
    let directory = tempfile::tempdir().expect("a directory for the test");
    let paths = ["first", "second"].map(|name| directory.path().join(name));
    let (is_over, done) = (AtomicBool::new(false), AtomicU64::new(0));
    let backups = thread::scope(|scope| {
        for seed in 0..CLIENTS * 3 {
            let (port, is_over, done) = (nodes.port(seed as usize % 3 + 1), &is_over, &done);
            scope.spawn(move || transfer(port, seed, is_over, done));
        }
        let backups = paths.each_ref().map(|path| {
            let before = done.load(Ordering::Relaxed);
            wait_for("transfers", || (done.load(Ordering::Relaxed) > before + 200).then_some(()));
            backup(nodes.port(1), path, &[])
        });
        is_over.store(true, Ordering::Relaxed);
        backups
    });
    for (path, output) in paths.iter().zip(backups) {
        succeeded(output);
        let target = Cluster::of_run(1).start();
        succeeded(restore(target.port(1), path, &[]));
        assert_eq!(sum(&mut Wire::connect(target.port(1)).expect("it listens")), Some(total));
    }
}
