//! Expired keys leave as fast as clients can make them.

use std::collections::BTreeMap;

use flotilla_shard::ShardId;

use crate::testing::Host;

/// Sets 2,000 keys that expire after `ARGV[2]` milliseconds.
const SCRIPT: &str = "for i = 1, 2000 do redis.call('SET', ARGV[1] .. i, 1, 'PX', ARGV[2]) end";

fn stored_keys(host: &Host) -> u64 {
    host.node.table(ShardId(1)).expect("the node has the shard").key_count()
}

#[test]
fn purge_keeps_up_with_scripts_that_set_many_expiring_keys() {
    let mut host = Host::with_shards(1, None, BTreeMap::new());
    for call in 0..20 {
        host.ask_args(&["EVAL", SCRIPT, "0", &format!("{call}:"), "2"]);
        // The time passes without a turn, and so without a clock entry.
        host.now.time = host.now.time + 3_000;
        host.now.wall_ms += 3;
    }
    assert!(stored_keys(&host) <= 4_000, "{} keys", stored_keys(&host));
}

#[test]
fn idle_shard_purges_half_a_million_keys_a_second() {
    let mut host = Host::with_shards(1, None, BTreeMap::new());
    for call in 0..10 {
        host.ask_args(&["EVAL", SCRIPT, "0", &format!("{call}:"), "100"]);
    }
    assert_eq!(stored_keys(&host), 20_000);
    for _ in 0..140 {
        host.wait(1_000);
    }
    assert_eq!(stored_keys(&host), 0);
}
