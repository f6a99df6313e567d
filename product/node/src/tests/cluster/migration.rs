//! Tests of `cluster::migration` in a whole node.

use flotilla_kv::command::table_version;
use flotilla_node_cluster::founding::NodeState;
use flotilla_raft::Payload;
use flotilla_shard::{ClusterMap, FEATURE_LEVEL, META, OLDEST_SERVED_LEVEL};

use crate::testing::Host;

/// Rewrites a disk as if its cluster had always been at level 1.
fn set_back_to_level_1(host: &mut Host) {
    let stored = host.state.as_deref().expect("the state was logged");
    let mut state = NodeState::decode(stored, FEATURE_LEVEL).expect("the state is whole");
    state.least_level = 1;
    state.map = Some(ClusterMap { version: 1, level: 1, membership: None });
    host.state = Some(state.encode());
    for entry in host.disk.values_mut().flat_map(|shard| &mut shard.entries) {
        let mut bytes = entry.payload.bytes().to_vec();
        if let Some(version) = bytes.get_mut(1) {
            *version = table_version(1) as u8;
            entry.payload = Payload::new(bytes);
        }
    }
}

/// Level 1 refuses such long strings, and a later level would create one at the commit.
#[test]
fn prepared_transaction_commits_at_its_own_level() {
    let mut host = Host::knowing(OLDEST_SERVED_LEVEL);
    host.ask("MULTI");
    for key in ["a", "c"] {
        host.ask(&format!("SET {key} 1"));
        host.ask(&format!("SETRANGE {{{key}}}long 17000000 x"));
    }
    host.ask("EXEC");
    // The cluster stops after the primary shard's commit, and before the other's.
    host.disk.remove(&META);
    for shard in host.disk.values_mut() {
        let has_commands = |bytes: &[u8]| bytes.windows(4).any(|word| word == b"long");
        let last = shard.entries.iter().position(|it| has_commands(it.payload.bytes()));
        shard.entries.truncate(last.expect("each shard has a part") + 1);
    }
    set_back_to_level_1(&mut host);

    let mut host = host.restart();
    assert_eq!(host.node.level(), 1);
    host.ask("MGET a c");
    host.ask("DBSIZE");
    host.wait(1_000_000);
    assert_eq!(host.node.level(), OLDEST_SERVED_LEVEL);
    assert_eq!(host.take_answer(), "*2\r\n$1\r\n1\r\n$1\r\n1\r\n:2\r\n");
}
