//! The stored formats that begin at feature level 5, as `tests/fixtures/README.md` describes them.

use super::one_node::OneNode;
use crate::sharding::verb;
use crate::support::{Wire, client};

const FIXTURE: OneNode = OneNode { file: "data-of-level-5.tar.xz", port: 5981, assert_contents };
const KEYS: usize = 17;

#[test]
#[ignore = "needs root, ip, tar and xz"]
fn data_of_level_5_opens_in_namespaces() {
    FIXTURE.open("one-node-5");
}

#[test]
#[ignore = "needs tar and xz"]
fn a_backup_of_level_5_is_restored() {
    FIXTURE.restore("backup");
}

#[test]
#[ignore = "needs tar and xz"]
fn data_of_level_5_gives_a_backup() {
    FIXTURE.restore_from_data();
}

fn assert_contents(port: u16) {
    let mut wire = Wire::connect(port).expect("the port is open");
    assert_eq!(wire.say("DBSIZE"), KEYS.to_string());
    assert_eq!(wire.say("GET {full}:spare"), "1");
    assert_eq!(wire.say("FT._LIST"), "new-logs new-places old-logs old-places");
    for age in ["old", "new"] {
        assert_places(port, age);
        assert_documents(port, age);
    }
    let settings = verb(port, "set");
    assert!(settings.contains("max-search-timeout: 45s\n"), "{settings}");
}

fn assert_places(port: u16, age: &str) {
    let alias = format!("{age}-map");
    for (query, number) in
        [("@name:john", 0), ("@note:vessel", 0), ("@area:[CONTAINS $point]", 1), ("@rank:[2 2]", 2)]
    {
        assert_eq!(only_match(port, &alias, query), format!("{age}:place:{number}"), "{query}");
    }
    let mut wire = Wire::connect(port).expect("the port is open");
    assert_eq!(wire.say(&format!("FT.SYNDUMP {age}-places")), "ship boats vessel boats");
    assert_eq!(wire.say(&format!("AUTH {age}-editor {age}-password")), "OK");
}

fn assert_documents(port: u16, age: &str) {
    let mut wire = Wire::connect(port).expect("the port is open");
    let mut entries: Vec<String> = (0..=6_000).map(|entry| entry.to_string()).collect();
    "null".clone_into(&mut entries[3_000]);
    let entries = entries.join(",");
    for number in 0..4 {
        let key = format!("{age}:log:{number}");
        let expected = format!(r#"{{"entries":[{entries}],"number":{number}}}"#);
        assert_eq!(wire.say(&format!("JSON.GET {key}")), expected);
        let query = format!("@number:[{number} {number}]");
        assert_eq!(only_match(port, &format!("{age}-logs"), &query), key);
    }
    assert_eq!(wire.say(&format!("JSON.GET {age}:pets $[*].seen")), "[true,false]");
}

/// The key of the one document that matches a query. The query may use the shape `$point`.
fn only_match(port: u16, index: &str, query: &str) -> String {
    let mut search = redis::cmd("FT.SEARCH");
    search.arg(index).arg(query).arg("NOCONTENT");
    search.arg("PARAMS").arg(2).arg("point").arg("POINT(5 5)").arg("DIALECT").arg(3);
    let (total, key): (usize, String) = search.query(&mut client(port)).expect(query);
    assert_eq!(total, 1, "{query}");
    key
}
