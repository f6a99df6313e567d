//! A watch follows its keys. Some programs never try again: after a null from `EXEC`, arq takes its
//! job for a duplicate.

use super::{during, wire};
use crate::support::{Cluster, Wire};

const SCRIPT: &str = "EVAL return(1) 1 job:a";

/// Whether a transaction of these commands is executed.
fn commits(wire: &mut Wire, commands: &[&str]) -> bool {
    assert_eq!(wire.say("MULTI"), "OK");
    for command in commands {
        assert_eq!(wire.say(command), "QUEUED");
    }
    let reply = wire.ask(&[b"EXEC"]).expect("a reply");
    assert_eq!(reply.as_error(), None);
    matches!(reply, flotilla_resp::Value::Array(_))
}

#[test]
#[ignore = "slow"]
fn only_a_change_breaks_a_watch_while_keys_move() {
    let nodes = Cluster::of_run(3).start();
    let port = nodes.port(nodes.leader(0) % 3 + 1);
    let watch = |keys: &str| {
        let mut wire = wire(port);
        assert_eq!(wire.say(&format!("WATCH {keys} a b c d")), "OK");
        wire
    };
    let (mut busy, mut patient) = (wire(port), watch("job:absent"));
    for line in [
        "set shards 3",
        "groups add jobs 2 --prefix job:",
        "groups move jobs 3",
        "groups remove jobs",
        "set shards 1",
    ] {
        busy.say("INCR job:kept");
        let [mut kept, mut early, mut late] = ["job:kept", "job:early", "job:late"].map(watch);
        busy.say("INCR job:early");
        during(port, line, || {
            for keys in ["job:a", "job:a job:b queue"] {
                for commands in [&[][..], &["INCR job:a"], &["INCR job:b", "INCR queue"], &[SCRIPT]]
                {
                    assert_eq!(busy.say(&format!("WATCH {keys}")), "OK");
                    assert!(commits(&mut busy, commands), "{line}: {keys}: {commands:?}");
                }
            }
        });
        busy.say("INCR job:late");
        assert_eq!(early.say("WATCH job:early"), "OK");
        let outcomes = [&mut kept, &mut early, &mut late].map(|wire| commits(wire, &[]));
        assert_eq!(outcomes, [true, false, false], "{line}");
    }
    assert!(commits(&mut patient, &[]));
}
