//! The stored formats that begin at feature level 6, as `tests/fixtures/README.md` describes them.

use super::one_node::OneNode;
use crate::sharding::verb;
use crate::support::Wire;

const FIXTURE: OneNode = OneNode { file: "data-of-level-6.tar.xz", port: 5991, assert_contents };

/// Commands with their replies. `@` stands for the age and a colon.
const ANSWERS: [(&str, &str); 14] = [
    ("BF.MEXISTS @bloom a e z", "1 1 0"),
    ("CF.COUNT @cuckoo a", "2"),
    ("CF.EXISTS @cuckoo b", "0"),
    ("CMS.QUERY @counts a b", "7 2"),
    ("TOPK.LIST @top WITHCOUNT", "a 9 b 5"),
    ("TDIGEST.QUANTILE @digest 0 0.5 1", "1 3 5"),
    ("FT.SUGGET @words har", "harbour hare"),
    // The new sample closes the bucket that the rule has kept open.
    ("TS.ADD {a}@samples 30 30", "30"),
    ("TS.RANGE {c}@sums - +", "0 45 10 145 20 135"),
    ("GETRANGE @long 65535 65540", "middle"),
    ("GETRANGE @long 3000000 -1", "end"),
    ("BITCOUNT @long", "35"),
    ("XPENDING @stream workers", "2 1-1 2-1 ann 1"),
    ("MGET {a}@n {c}@n", "11 10"),
];

#[test]
#[ignore = "needs root, ip, tar and xz"]
fn data_of_level_6_opens_in_namespaces() {
    FIXTURE.open("one-node-6");
}

#[test]
#[ignore = "needs tar and xz"]
fn a_backup_of_level_6_is_restored() {
    FIXTURE.restore("backup");
}

#[test]
#[ignore = "needs tar and xz"]
fn an_archive_of_level_6_is_restored() {
    FIXTURE.restore("archive");
}

#[test]
#[ignore = "needs tar and xz"]
fn data_of_level_6_gives_a_backup() {
    FIXTURE.restore_from_data();
}

fn assert_contents(port: u16) {
    let mut wire = Wire::connect(port).expect("the port is open");
    assert_eq!(wire.say("DBSIZE"), "24");
    assert_eq!(wire.say("FT._LIST"), "");
    let settings = verb(port, "set");
    for (age, database) in [("old", 1), ("new", 2)] {
        for (command, reply) in ANSWERS {
            let command = command.replace('@', &format!("{age}:"));
            assert_eq!(wire.say(&command), reply, "{command}");
        }
        assert_eq!(wire.say(&format!("TS.QUERYINDEX age={age}")), format!("{{a}}{age}:samples"));
        assert!(settings.contains(&format!("quota {database}: 1048576 ")), "{settings}");
    }
}
