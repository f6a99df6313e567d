//! Everything that the released programs offered is still there: verbs, flags, commands, fields and
//! HTTP routes. The fixtures list them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::LazyLock;

use serde_json::Value;

use crate::support::{Cluster, client, http, output_of, status, wait_for};

/// The released names, by kind.
static RELEASED: LazyLock<BTreeMap<String, Vec<String>>> = LazyLock::new(|| {
    let mut released: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for text in [
        include_str!("../fixtures/interface-5df4f5c.json"),
        include_str!("../fixtures/interface-708b51f.json"),
        include_str!("../fixtures/interface-6b6893b.json"),
        include_str!("../fixtures/interface-1f39582.json"),
        include_str!("../fixtures/interface-b6c83ea.json"),
        include_str!("../fixtures/interface-f5c0d0a.json"),
    ] {
        let lists: BTreeMap<String, Vec<String>> = serde_json::from_str(text).expect("lists");
        for (kind, names) in lists {
            released.entry(kind).or_default().extend(names);
        }
    }
    released
});

fn assert_offered(kind: &str, offered: &BTreeSet<String>) {
    // As in Redis, `INFO` names only the errors that have occurred.
    let is_missing = |name: &&String| !offered.contains(*name) && !name.starts_with("errorstat_");
    let missing: Vec<_> = RELEASED[kind].iter().filter(is_missing).collect();
    assert!(missing.is_empty(), "{kind}: {missing:?} are gone");
}

/// Collects the paths of all fields, such as `.nodes[].id`.
fn collect_paths(value: &Value, path: &str, paths: &mut BTreeSet<String>) {
    for item in value.as_array().into_iter().flatten() {
        collect_paths(item, &format!("{path}[]"), paths);
    }
    for (name, field) in value.as_object().into_iter().flatten() {
        let path = format!("{path}.{name}");
        collect_paths(field, &path, paths);
        paths.insert(path);
    }
}

#[test]
fn released_verbs_have_their_flags() {
    let verbs: Vec<&str> = RELEASED.keys().filter_map(|it| it.strip_prefix("flags of ")).collect();
    assert_eq!(verbs.len(), 23);
    for verb in verbs {
        // `redis-server` has a parser of its own.
        let words = if verb == "redis-server" { [verb, "--help"] } else { ["help", verb] };
        let help = output_of(&words);
        let words = help.split(|letter: char| letter != '-' && !letter.is_ascii_alphanumeric());
        assert_offered(&format!("flags of {verb}"), &words.map(str::to_owned).collect());
    }
}

#[test]
fn released_commands_fields_and_routes_are_served() {
    let nodes = Cluster::of_run(1).start();
    let mut connection = client(nodes.port(1));
    redis::cmd("SET").arg("key").arg("value").exec(&mut connection).expect("a write is answered");

    let commands = redis::cmd("COMMAND").arg("LIST").query(&mut connection);
    assert_offered("commands", &commands.expect("a list of names"));

    let info: String = redis::cmd("INFO").arg("everything").query(&mut connection).expect("text");
    let fields = info.lines().filter_map(|line| Some(line.split_once(':')?.0.to_owned()));
    assert_offered("INFO", &fields.collect());

    wait_for("the health lists a shard", || status(nodes.port(1))?.health.shards.pop());
    let at = format!("127.0.0.1:{}", nodes.port(1));
    for words in [&["status"][..], &["plan"], &["where", "key"]] {
        let json = output_of(&[words, &["--at", &at, "--json"]].concat());
        let mut paths = BTreeSet::new();
        collect_paths(&serde_json::from_str(&json).expect("JSON"), "", &mut paths);
        assert_offered(&format!("{} --json", words[0]), &paths);
    }

    let port = status(nodes.port(1)).expect("the node answers").nodes[0].http_port;
    for route in &RELEASED["routes"] {
        wait_for(route, || http(port, route).starts_with("HTTP/1.1 200").then_some(()));
    }
}
