//! A request that needs more memory than the nodes can get, with real deaths (P13).
//!
//! The nodes believe in a huge memory limit, so nothing refuses the request. Their address space is
//! small, so an allocation fails, and the process aborts.

use std::time::Duration;

use crate::support::{Cluster, flotilla_within, program, released_program, request, wait_for};

const ADDRESS_SPACE_BYTES: u64 = 600 << 20;
/// The fatal transaction makes this many copies of a string of 60 kB, which is too short for pieces
/// that the copies could share.
const COPIES: usize = 11_000;
/// With two shards, the keys with the tag `{a}` are in one, and `c` is in the other.
const OTHER_SHARDS_KEY: &str = "c";

fn limited(mut cluster: Cluster) -> Cluster {
    cluster.address_space_max = Some(ADDRESS_SPACE_BYTES);
    cluster.set_flag("--max-memory", "100gb");
    cluster
}

/// Sends the fatal transaction after an acknowledged write.
fn send_transaction(cluster: &Cluster) {
    let mut wire = cluster.wire(1);
    assert_eq!(wire.say("SET {a}before 1"), "OK");
    assert_eq!(wire.say("SETRANGE {a}source 59999 x"), "60000");
    assert_eq!(wire.say("MULTI"), "OK");
    for first in (0..COPIES).step_by(1_000) {
        let command =
            |number| request(&[b"COPY", b"{a}source", format!("{{a}}big{number}").as_bytes()]);
        let commands: Vec<u8> = (first..first + 1_000).flat_map(command).collect();
        wire.send(&commands).expect("it is connected");
        (0..1_000).for_each(|_| assert_eq!(wire.next_words(), "QUEUED"));
    }
    let reply = wire.ask(&[b"EXEC"]);
    assert!(reply.map_or(true, |reply| reply.as_error().is_some()), "the transaction is fatal");
}

/// Restarts each node that dies, as a supervisor does, until `is_done`. Returns the most deaths of
/// one node.
fn supervise(cluster: &mut Cluster, mut is_done: impl FnMut(&Cluster) -> bool) -> usize {
    let mut deaths = [0; 4];
    wait_for("the nodes stay up", || {
        for place in cluster.running() {
            if cluster.process(place).has_ended() {
                deaths[place] += 1;
                assert!(deaths[place] <= 3, "node {place} dies again and again");
                cluster.start_node(place);
            }
        }
        is_done(cluster).then_some(())
    });
    deaths.into_iter().fold(0, usize::max)
}

/// The id of the request that has halted a replica of the node.
fn fatal_request(cluster: &Cluster, place: usize) -> Option<String> {
    let status = cluster.report(place)?;
    let mut replicas = status["replicas"].as_array()?.iter();
    replicas.find_map(|replica| replica["halt"]["request"].as_str()).map(str::to_owned)
}

fn await_halts(cluster: &mut Cluster) -> String {
    let all_halted = |it: &Cluster| it.running().iter().all(|at| fatal_request(it, *at).is_some());
    supervise(cluster, all_halted);
    fatal_request(cluster, 1).expect("the node has halted")
}

fn assert_skipped(cluster: &Cluster) {
    cluster.wait_until_well();
    for place in cluster.running() {
        let mut wire = cluster.wire(place);
        let replies = ["GET {a}before", "EXISTS {a}big0"].map(|it| wire.say(it));
        assert_eq!(replies, ["1", "0"]);
    }
}

#[test]
#[ignore = "needs a release build in FLOTILLA"]
fn fatal_request_halts_one_shard_until_it_is_skipped() {
    let mut cluster = limited(Cluster::of_shards(3, 2)).start();
    let (code, said) = cluster.run(&["skip"]);
    assert!(code == Some(1) && said.contains("no entry has halted"), "{said}");
    send_transaction(&cluster);
    let request = await_halts(&mut cluster);

    let (code, said) = cluster.run(&["status"]);
    assert!(code == Some(1) && said.contains("COPY") && said.contains(&request), "{said}");
    cluster.wait_until_it_says(1, "{a}source");
    let write = format!("SET {OTHER_SHARDS_KEY} 1");
    wait_for("the other shard serves", || (cluster.wire(2).say(&write) == "OK").then_some(()));
    let status = cluster.report(2).expect("it runs");
    assert_eq!(status["unready"], serde_json::json!([]));
    assert!(!status.to_string().contains("{a}source"), "not every user may see keys");

    // A skip needs the word of all voters, and a halt outlasts a restart.
    cluster.kill(3);
    let (code, said) = cluster.run(&["skip"]);
    assert!(code == Some(1) && said.contains("node 3 does not answer"), "{said}");
    cluster.start_node(3);
    assert_eq!(supervise(&mut cluster, |it| fatal_request(it, 3).is_some()), 0);

    let (code, said) = cluster.run(&["skip"]);
    assert!(code == Some(0) && said.contains("{a}source"), "{said}");
    assert_skipped(&cluster);
    cluster.running().into_iter().for_each(|place| cluster.kill(place));
    cluster.start_all();
    assert_skipped(&cluster);
}

#[test]
#[ignore = "needs a release build in FLOTILLA"]
fn retry_with_more_memory_applies_the_request() {
    let mut cluster = limited(Cluster::of_shards(1, 1)).start();
    send_transaction(&cluster);
    await_halts(&mut cluster);
    cluster.stop(1);
    cluster.address_space_max = None;
    cluster.start_node(1);
    await_halts(&mut cluster);
    let (code, said) = cluster.run(&["retry"]);
    assert_eq!(code, Some(0), "{said}");
    let (code, said) = cluster.run(&["status", "--wait", "60"]);
    assert_eq!(code, Some(0), "{said}");
    assert_eq!(cluster.wire(1).say("DBSIZE"), (COPIES + 2).to_string());
}

#[test]
#[ignore = "needs a release build in FLOTILLA"]
fn backup_from_data_names_the_request_and_skips_it() {
    let mut cluster = limited(Cluster::of_shards(1, 1)).start();
    send_transaction(&cluster);
    cluster.process(1).wait();
    let backup = |more: &[&str]| {
        let mut command = flotilla_within(ADDRESS_SPACE_BYTES);
        command.args(["backup", "--from-data"]).arg(cluster.data(1));
        let output = command.arg("--to").arg(cluster.file("backup")).args(more).output();
        let output = output.expect("it starts");
        (output.status.code(), String::from_utf8_lossy(&output.stderr).into_owned())
    };
    assert_eq!(backup(&[]).0, None, "the replay dies");
    let (code, said) = backup(&[]);
    assert!(code == Some(1) && said.contains("{a}source"), "{said}");
    let request = said.split("`--skip ").nth(1).and_then(|rest| rest.split('`').next());
    let request = request.expect("the error has the flag");
    let (code, said) = backup(&["--skip", request, "--skip", "1-1-1-1"]);
    assert!(code == Some(1) && said.contains("no request 1-1-1-1"), "{said}");
    let (code, said) = backup(&["--skip", request]);
    assert_eq!(code, Some(0), "{said}");

    let restored = Cluster::of_shards(1, 1).start();
    let from = cluster.file("backup").display().to_string();
    let (code, said) = restored.run(&["restore", "--from", &from]);
    assert_eq!(code, Some(0), "{said}");
    assert_skipped(&restored);
}

#[test]
fn repeated_kills_during_replays_halt_no_replica() {
    let mut cluster = Cluster::of_shards(1, 1).start();
    let mut wire = cluster.wire(1);
    for _ in 0..500 {
        wire.say("INCR count");
    }
    for pause_ms in (0..300).step_by(25) {
        cluster.kill(1);
        cluster.start_node(1);
        std::thread::sleep(Duration::from_millis(pause_ms));
    }
    cluster.wait_until_ready();
    assert_eq!(cluster.wire(1).say("GET count"), "500");
}

#[test]
#[ignore = "needs the last release in FLOTILLA_LAST_RELEASE"]
fn skip_frees_the_last_releases_crash_loop_and_closes_the_way_back() {
    let mut cluster = limited(Cluster::of_shards(3, 2));
    cluster.program = released_program();
    cluster.start_all();
    send_transaction(&cluster);
    cluster.running().into_iter().for_each(|place| cluster.kill(place));
    cluster.program = program().to_owned();
    (1..=3).for_each(|place| cluster.start_node(place));
    await_halts(&mut cluster);
    let (code, said) = cluster.run(&["skip"]);
    assert!(code == Some(0) && said.contains("closes the way back"), "{said}");
    assert_skipped(&cluster);

    cluster.stop(3);
    cluster.program = released_program();
    cluster.start_node(3);
    assert!(!cluster.process(3).wait().success());
}
