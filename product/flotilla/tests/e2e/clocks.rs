//! The shard clock (P9) of a process that stalls within a turn. Simulated turns take no time.

use std::process::Command;

use flotilla_server::wall_ms;

use crate::support::{Cluster, Process, wait_for};

/// A shard clock ignores moves of the wall clocks up to this size.
const TOLERANCE_MS: u64 = 250;

#[test]
#[ignore = "needs strace"]
fn stalled_read_of_a_link_expires_no_key_early() {
    let mut cluster = Cluster::of_serve().keeping_slow_leaders();
    cluster.flags.push("--election-timeout=3s");
    let cluster = cluster.start();
    let (mut wire, end_ms) = (cluster.wire(2), wall_ms() + 7_000);
    let keys: Vec<String> = (0..20).map(|key| key.to_string()).collect();
    for key in &keys {
        assert_eq!(wire.say(&format!("SET {key} lock PXAT {end_ms}")), "OK");
    }
    let mut strace = Command::new("strace");
    strace.args(["--trace=recvfrom", "--inject=recvfrom:delay_enter=700ms:when=1..3"]);
    strace.arg(format!("--attach={}", cluster.process_id(1)));
    let strace = Process::start(strace, &cluster.file("trace"));
    wait_for("three stalls", || (strace.printed().matches("DELAYED").count() == 3).then_some(()));
    drop(strace);
    let (exists, all) = (format!("EXISTS {}", keys.join(" ")), keys.len().to_string());
    wait_for("a key expires", || (wire.say(&exists) != all).then_some(()));
    let early_ms = end_ms.saturating_sub(wall_ms());
    assert!(early_ms <= TOLERANCE_MS, "a key has expired {early_ms} ms early");
}
