//! The commands of modules give the replies that Redis gave, but for the listed differences.

use std::path::Path;

use flotilla_differ::{Recording, Report, Server};

use crate::support::Cluster;

/// The fixtures, each with the number of commands that must be compared. Listed differences excuse
/// some commands and end some cases.
const FIXTURES: &[(&str, usize)] = &[
    ("replies-of-redis.gz", 2500),
    ("replies-of-sketches.gz", 1300),
    ("replies-of-filters.gz", 1500),
    ("replies-of-time-series.gz", 600),
];

#[test]
fn one_shard_gives_the_replies_of_redis() {
    replay("1");
}

#[test]
fn several_shards_give_the_replies_of_redis() {
    replay("3");
}

fn replay(shards: &'static str) {
    let nodes = Cluster::of_one(&["--shards", shards]).start();
    let address = format!("127.0.0.1:{}", nodes.port(1));
    let mut server = Server::connect(&address).expect("the node listens");
    for (name, compared_min) in FIXTURES {
        let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fixtures").join(name);
        let mut report = Report::new(1);
        for recording in Recording::read_all(&path).expect("the fixture is whole") {
            recording.replay(&mut server, &mut report).expect("the node answers");
        }
        assert!(report.is_clean(), "{name}: {report}");
        assert!(report.commands() - report.excused() >= *compared_min, "{name}: {report}");
    }
}
