//! Tests of `shards::leader::hot_keys` in a whole node.

use std::collections::BTreeMap;

use crate::testing::Host;

#[test]
fn object_freq_counts_reads_and_writes() {
    let mut host = Host::start(None, BTreeMap::new());
    host.ask("MSET read x idle x");
    for _ in 0..500 {
        host.ask("INCR written");
        host.ask("GET read");
    }
    host.take_answer();
    let mut frequency = |key: &str| {
        host.ask(&format!("OBJECT FREQ {key}"));
        host.take_answer().trim_start_matches(':').trim().parse::<u8>().ok()
    };
    assert!(frequency("written") > Some(10) && frequency("read") > Some(10));
    assert_eq!((frequency("idle"), frequency("missing")), (Some(0), None));
}
