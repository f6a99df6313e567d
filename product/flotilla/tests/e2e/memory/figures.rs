//! The buffers in `INFO memory` and in `/metrics`.

use super::*;
use crate::support::{http, wait_for};

const BUFFERS: [&str; 11] = [
    "log",
    "disk",
    "pool",
    "snapshots",
    "feeds",
    "moves",
    "requests",
    "replies",
    "links",
    "tracking",
    "scripts",
];

#[test]
fn info_and_metrics_show_each_buffer_and_follow_an_open_transaction() {
    let nodes = Cluster::of_one(&[]).start();
    let shown = |buffer: &str| {
        let info = (nodes.wire(1).say("INFO memory"), format!("mem_buffer_{buffer}:"));
        let metrics = http(nodes.port(1) + 20_000, "/metrics");
        let gauge = format!("flotilla_memory_buffer_bytes{{buffer=\"{buffer}\"}} ");
        [info, (metrics, gauge)].map(|(text, name)| {
            let number = text.lines().find_map(|line| line.strip_prefix(&name));
            number.expect(&name).parse::<usize>().expect("a number")
        })
    };
    for buffer in BUFFERS {
        assert!(shown(buffer).iter().all(|bytes| *bytes < 2 * MIB), "{buffer}");
    }
    let mut wire = nodes.wire(1);
    assert_eq!(wire.say("MULTI"), "OK");
    wire.ask(&[b"SET", b"a", value(0, 2 * MIB)]).expect("the node lives");
    wait_for("the request counts", || {
        shown("requests").iter().all(|bytes| *bytes >= 2 * MIB).then_some(())
    });
    drop(wire);
    wait_for("the request is gone", || {
        shown("requests").iter().all(|bytes| *bytes < MIB).then_some(())
    });
}
