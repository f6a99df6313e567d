//! Tests of `clients::config_rollback` in a whole node.

use std::collections::BTreeMap;

use flotilla_node_clients::local::Reconfigured;
use flotilla_node_clients::settings::table::MAX_MEMORY;

use crate::testing::{CLIENT, Host};

#[test]
fn only_a_certain_failure_restores_the_settings() {
    for (reply, timeout, max_memory_bytes) in [
        ("+OK\r\n", "50", 1 << 30),
        ("-UNCERTAIN shard 0\r\n", "50", 1 << 30),
        ("-CLUSTERDOWN shard 0\r\n", "0", 0),
    ] {
        let mut host = Host::start(None, BTreeMap::new());
        let crate::node::Node { facts, io, shards, clients, .. } = &mut host.node;
        let settings = vec![("timeout", "50".to_owned()), ("slowlog-max-len", "7".to_owned())];
        let changes = Reconfigured { max_memory: Some(1 << 30), settings };
        clients.reconfigure_until_reply(facts, io, shards, CLIENT, changes);
        // Another client changes one of these settings meanwhile.
        clients.settings.change(vec![("slowlog-max-len", "8".to_owned())]);
        clients.on_config_reply(facts, io, shards, CLIENT, reply.as_bytes());
        assert_eq!(clients.settings.text("timeout"), timeout, "{reply}");
        assert_eq!(clients.settings.text("slowlog-max-len"), "8", "{reply}");
        assert!(clients.config_rollbacks.is_empty());
        assert_eq!(host.node.take_max_memory(), Some(max_memory_bytes), "{reply}");
    }
}

#[test]
fn failed_config_set_adds_nothing_to_a_rewrite() {
    for earlier in [Vec::new(), vec![("timeout", "0"), (MAX_MEMORY, "500000000")]] {
        let mut host = Host::start(None, BTreeMap::new());
        let crate::node::Node { facts, io, shards, clients, .. } = &mut host.node;
        for (name, value) in earlier {
            clients.settings.change(vec![(name, value.to_owned())]);
        }
        let before = clients.settings.to_keep(&facts.options);
        let settings = vec![("timeout", "50".to_owned())];
        let changes = Reconfigured { max_memory: Some(1 << 30), settings };
        clients.reconfigure_until_reply(facts, io, shards, CLIENT, changes);
        clients.on_config_reply(facts, io, shards, CLIENT, b"-CLUSTERDOWN shard 0\r\n");
        assert_eq!(clients.settings.to_keep(&facts.options), before);
    }
}
