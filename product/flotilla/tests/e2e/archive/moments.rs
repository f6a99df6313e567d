//! Random moments of an archive in a real object store, under transfers and faults.
//!
//! `FLOTILLA_MOMENTS=50 FLOTILLA_OUTAGE=600` checks more moments, and stops the store for longer.

use std::process::Command;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use flotilla_server::{utc, wall_ms};
use flotilla_sim::Random;
use serde_json::Value;

use super::{archiver, wait_until_archived, wait_until_printed};
use crate::support::{Cluster, PortRange, Process, Wire, flotilla, wait_for};

const URL: &str = "s3://bucket/some/path";
const KEY: &str = "a-key-for-this-test";
const ACCOUNTS: u64 = 20;
/// Moves an amount, and counts the transfer.
const TRANSFER: &str = "redis.call('DECRBY',KEYS[1],ARGV[1])redis.call('INCRBY',KEYS[2],ARGV[1])\
                        return(redis.call('INCR',KEYS[3]))";

/// MinIO on loopback, with one bucket.
struct Minio {
    directory: tempfile::TempDir,
    ports: PortRange,
}

impl Minio {
    fn start(&self) -> Process {
        let program = std::env::var("FLOTILLA_MINIO").expect("FLOTILLA_MINIO names the server");
        let (data, port) = (self.directory.path().join("data"), self.ports.first());
        std::fs::create_dir_all(data.join("bucket")).expect("there is room");
        let mut command = Command::new(program);
        command.args(["server", "--quiet", "--address", &format!("127.0.0.1:{port}")]).arg(data);
        command.envs([("MINIO_ROOT_USER", KEY), ("MINIO_ROOT_PASSWORD", KEY)]);
        command
            .envs([("MINIO_BROWSER", "off"), ("MINIO_UPDATE", "off")])
            .env("HOME", self.directory.path());
        let process = Process::start(command, &self.directory.path().join("log"));
        wait_for("the store is ready", || {
            let output = self
                .equip(flotilla())
                .args(["backup", "--verify", "s3://bucket/none"])
                .output()
                .ok()?;
            String::from_utf8_lossy(&output.stderr)
                .contains("holds no complete backup")
                .then_some(())
        });
        process
    }

    fn equip(&self, mut command: Command) -> Command {
        command.envs([
            ("AWS_ACCESS_KEY_ID", KEY),
            ("AWS_SECRET_ACCESS_KEY", KEY),
            ("NO_PROXY", "127.0.0.1"),
        ]);
        command.env("AWS_ENDPOINT_URL", format!("http://127.0.0.1:{}", self.ports.first()));
        command
    }
}

/// A transfer's number, and the times before its request and after its reply.
type Transfer = (u64, u64, u64);

fn transfer_until(stop: &AtomicBool, ports: [u16; 3], seed: u64, done: &Mutex<Vec<Transfer>>) {
    let (mut random, mut wire) = (Random::new(seed), None);
    while !stop.load(Ordering::Relaxed) {
        std::thread::sleep(Duration::from_millis(5));
        wire = wire.or_else(|| Wire::connect(*random.pick(&ports)).ok());
        let [from, to, amount] = [ACCOUNTS, ACCOUNTS, 1_000].map(|bound| random.below(bound));
        let line = format!("EVAL {TRANSFER} 3 account:{from} account:{to} count {amount}");
        let (words, sent_ms): (Vec<_>, _) =
            (line.split(' ').map(str::as_bytes).collect(), wall_ms());
        match wire.as_mut().map(|wire| wire.ask(&words)) {
            Some(Ok(flotilla_resp::Value::Integer(count))) => {
                done.lock().expect("no panic").push((count as u64, sent_ms, wall_ms()));
            }
            _ => wire = None,
        }
    }
}

/// Ends the transfers also after a panic.
struct Stop<'a>(&'a AtomicBool);

impl Drop for Stop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

fn setting(name: &str, default: u64) -> u64 {
    std::env::var(name).map_or(default, |text| text.parse().expect("a whole number"))
}

#[test]
#[ignore = "needs MinIO in FLOTILLA_MINIO"]
fn random_moments_have_the_right_sum_after_failovers_a_split_and_an_outage() {
    let minio = Minio { directory: tempfile::tempdir().expect("room"), ports: PortRange::claim(1) };
    let (mut store, mut nodes) = (minio.start(), Cluster::of_serve());
    nodes.flags[0] = "--shards=2";
    nodes.flags.push("--snapshot-log-bytes=100000");
    (1..=3).for_each(|place| nodes.start_node(place));
    nodes.wait_until_well();
    let start = |nodes: &Cluster| {
        archiver(minio.equip(nodes.verb(&["backup", "--to", URL])), &nodes.file(""))
    };
    let (ports, stop, done) =
        ([1, 2, 3].map(|it| nodes.port(it)), &AtomicBool::new(false), &Mutex::default());
    let go_on = |count| {
        let len = || done.lock().map_or(0, |it: std::sync::MutexGuard<'_, Vec<_>>| it.len());
        let goal = len() + count;
        wait_for("transfers", || (len() >= goal).then_some(()));
    };
    let (first_ms, last_ms, _running) = std::thread::scope(|scope| {
        let _stop = Stop(stop);
        (0..3).for_each(|seed| _ = scope.spawn(move || transfer_until(stop, ports, seed, done)));
        let mut running = start(&nodes);
        wait_until_printed(&running, "can be restored");
        let first_ms = wall_ms();
        for place in 1..=3 {
            go_on(200);
            nodes.kill(place);
            go_on(200);
            nodes.start_node(place);
            nodes.wait_until_well();
        }
        running.kill();
        assert_eq!(nodes.run(&["set", "shards", "4"]).0, Some(0));
        running = start(&nodes);
        go_on(200);
        store.kill();
        let back_ms = wall_ms() + 1_000 * setting("FLOTILLA_OUTAGE", 5);
        while wall_ms() < back_ms {
            go_on(50);
        }
        running.kill();
        running = start(&nodes);
        store = minio.start();
        go_on(200);
        (first_ms, wall_ms(), running)
    });
    let second = Cluster::of_one(&["--shards=3"]).start();
    let restore = || minio.equip(second.verb(&["restore", "--from", URL]));
    wait_until_archived(restore);
    let (done, mut random, mut wire) =
        (done.lock().expect("no panic"), Random::new(64), second.wire(1));
    let (moments, mut prompt) = (setting("FLOTILLA_MOMENTS", 12), 0);
    for _ in 0..moments {
        let ms = random.between(first_ms, last_ms);
        let output = restore().args(["--time", &utc(ms), "--json"]).output().expect("it starts");
        assert!(output.status.success(), "{output:?}");
        let report: Value = serde_json::from_slice(&output.stdout).expect("JSON");
        let reached = report["reached"].as_str().expect("a time").to_owned();
        let mut number =
            |key: &str| wire.say(&format!("INCRBY {key} 0")).parse::<i64>().expect("a number");
        let sum: i64 = (0..ACCOUNTS).map(|account| number(&format!("account:{account}"))).sum();
        let least = done.iter().filter(|(.., acknowledged)| utc(*acknowledged) < reached).max();
        let later = done.iter().filter(|(_, sent_ms, _)| *sent_ms > ms).min();
        let allowed = least.map_or(0, |it| it.0)..later.map_or(u64::MAX, |it| it.0);
        let count = number("count") as u64;
        assert!(sum == 0 && allowed.contains(&count), "{}: {sum}, {count} of {allowed:?}", utc(ms));
        prompt += u64::from(reached >= utc(ms - 1_000));
        wire.say("FLUSHALL");
    }
    eprintln!(
        "{prompt} of {moments} moments were reached within a second; {} transfers",
        done.len()
    );
    assert!(2 * prompt > moments);
}
