//! Tests of `shards::leader::access_times` in a whole node.

use std::collections::BTreeMap;

use crate::testing::Host;

#[test]
fn a_key_is_idle_until_a_command_may_have_used_it() {
    let mut host = Host::with_shards(1, None, BTreeMap::new());
    host.ask("MSET a 1 b 2");
    for (commands, expected) in [
        (&["TTL a", "TYPE a", "EXISTS a", "SCAN 0"][..], ":3 :3 "),
        (&["TOUCH a"], ":0 :6 "),
        (&["INCR b"], ":3 :0 "),
        (&["EVAL return(redis.call('get','a')) 0"], ":0 :0 "),
    ] {
        host.wait(3_000_000);
        for command in commands {
            host.ask(command);
        }
        host.take_answer();
        host.ask("OBJECT IDLETIME a");
        host.ask("OBJECT IDLETIME b");
        assert_eq!(host.take_answer().replace("\r\n", " "), expected, "{commands:?}");
    }
}
