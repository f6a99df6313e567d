//! The manual's sizing rule, and the resident size under writes.

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use super::*;
use crate::support::{Ailment, request};

const VALUE_BYTES: usize = 2_000;

/// Fills 80 % of the limit, and overwrites it beside a split and a new replica.
fn four_fifths_of_limit_hold_data(limit_mib: usize, policy: &str) -> (Cluster, usize) {
    let mut nodes = cluster(limit_mib);
    let keys = limit_mib * MIB * 4 / 5 / (VALUE_BYTES + 16);
    let mut wire = nodes.wire(1);
    assert_eq!(wire.say(&format!("CONFIG SET maxmemory-policy {policy}")), "OK");
    (0..2).for_each(|_| fill(&mut wire, 0..keys, VALUE_BYTES));
    assert_limit_held(&mut nodes, "overwriting");
    let stop = std::sync::Arc::new(AtomicBool::new(false));
    let is_stopped = std::sync::Arc::clone(&stop);
    let writer = thread::spawn(move || {
        let parts =
            (0..keys).step_by(1_000).cycle().take_while(|_| !is_stopped.load(Ordering::Relaxed));
        parts.for_each(|first| fill(&mut wire, first..keys.min(first + 1_000), VALUE_BYTES));
    });
    copy_replica(&mut nodes, 3);
    assert_limit_held(&mut nodes, "a new replica");
    operate(&nodes, &["set", "shards", "3"]);
    stop.store(true, Ordering::Relaxed);
    writer.join().expect("no write fails");
    assert_limit_held(&mut nodes, "a split");
    assert_eq!(nodes.wire(2).say("DBSIZE"), keys.to_string());
    (nodes, keys)
}

#[test]
#[ignore = "needs a release build in FLOTILLA"]
fn sizing_rule_holds_and_evicts_nothing() {
    four_fifths_of_limit_hold_data(128, "allkeys-lru");
}

#[test]
#[ignore = "needs a release build in FLOTILLA"]
fn sizing_rule_holds_at_full_size() {
    let (mut nodes, keys) = four_fifths_of_limit_hold_data(512, "noeviction");
    copy_both_ways(&mut nodes, 512, |copy| {
        assert_eq!(copy.wire(1).say("DBSIZE"), keys.to_string());
    });
}

/// `FLOTILLA_MEMORY_KEYS` sets another size.
#[test]
#[ignore = "needs a release build in FLOTILLA"]
fn peak_stays_near_data_far_below_limit_at_full_size() {
    let keys =
        std::env::var("FLOTILLA_MEMORY_KEYS").map_or(250_000, |it| it.parse().expect("a number"));
    let (mut nodes, most) = (cluster(keys / 30), (keys * VALUE_BYTES * 14 / 10) as u64);
    (0..3).for_each(|_| fill(&mut nodes.wire(1), 0..keys, VALUE_BYTES));
    assert_peaks_within(&mut nodes, most, "overwriting");
    nodes.kill(2);
    nodes.start_node(2);
    wait_until_caught_up(&nodes, 2);
    assert_peaks_within(&mut nodes, most, "a restart");
    copy_replica(&mut nodes, 3);
    assert_peaks_within(&mut nodes, most, "a new replica");
}

#[test]
#[ignore = "needs a release build in FLOTILLA"]
fn follower_with_hung_disk_fills_no_memory() {
    let mut nodes = Cluster::of_serve();
    nodes.prepare_ailments(3);
    let mut nodes = start(nodes, 64);
    let (leader, follower) = leader_and_follower(&nodes);
    nodes.sicken(follower, Ailment::SlowDisk(8_000));
    (0..20).for_each(|_| fill(&mut nodes.wire(leader), 0..5_000, VALUE_BYTES));
    nodes.cure();
    wait_until_caught_up(&nodes, follower);
    assert_limit_held(&mut nodes, "a hung disk");
}

/// A tenth of the values of each size stay in use, which leaves sparse pages.
#[test]
#[ignore = "needs a release build in FLOTILLA"]
fn limit_holds_when_values_change_their_sizes_at_full_size() {
    let mut nodes = cluster(256);
    let (mut wire, mut batch) = (nodes.wire(1), Vec::new());
    assert_eq!(wire.say("CONFIG SET maxmemory-policy volatile-lru"), "OK");
    for bytes in [100, 3_000, 12_000, 20_000, 100_000] {
        let step = 200_000 / bytes;
        for first in (0..250 * MIB / (bytes + 100)).step_by(step) {
            for key in first..first + step {
                let name = format!("{bytes}:{key}");
                let words = [b"SET", name.as_bytes(), value(key, bytes), b"EX", b"9999"];
                batch.extend(request(&words[..if key % 10 == 0 { 3 } else { 5 }]));
            }
            wire.send(&std::mem::take(&mut batch)).expect("the node lives");
            (0..step).for_each(|_| assert_eq!(wire.next_words(), "OK"));
        }
        assert_limit_held(&mut nodes, &format!("values of {bytes} bytes"));
    }
}

#[test]
fn few_keys_in_many_databases_take_little_memory() {
    let nodes = cluster(128);
    let mut wire = nodes.wire(1);
    let used = |wire: &mut Wire| {
        let info = wire.say("INFO memory");
        let value = info.split_whitespace().find_map(|field| field.strip_prefix("used_memory:"));
        value.and_then(|it| it.parse::<usize>().ok()).expect("INFO has the field")
    };
    let before = used(&mut wire);
    for database in 0..16 {
        assert_eq!(wire.say(&format!("SELECT {database}")), "OK");
        let pairs: Vec<String> = (0..250).map(|key| format!("user:{database}:{key} x")).collect();
        assert_eq!(wire.say(&format!("MSET {}", pairs.join(" "))), "OK");
    }
    // The node measures a few times a second.
    thread::sleep(std::time::Duration::from_secs(1));
    let grown = used(&mut wire) - before;
    assert!((MIB..12 * MIB).contains(&grown), "{grown} bytes");
}
