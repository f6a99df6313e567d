//! JSON and search commands give the replies that Redis gave, but for the listed differences.

use std::path::Path;

use flotilla_differ::{Recording, Report, Server};

use crate::support::Cluster;

/// Listed differences excuse some commands and end some cases, but must leave this many to compare.
const COMPARED_MIN: usize = 2500;

#[test]
fn one_shard_gives_the_replies_of_redis() {
    replay("1");
}

#[test]
fn several_shards_give_the_replies_of_redis() {
    replay("3");
}

fn replay(shards: &'static str) {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fixtures/replies-of-redis.gz");
    let recordings = Recording::read_all(&path).expect("the fixture is whole");
    let nodes = Cluster::of_one(&["--shards", shards]).start();
    let address = format!("127.0.0.1:{}", nodes.port(1));
    let mut server = Server::connect(&address).expect("the node listens");
    let mut report = Report::new(1);
    for recording in &recordings {
        recording.replay(&mut server, &mut report).expect("the node answers");
    }
    assert!(report.is_clean(), "{report}");
    assert!(report.commands() - report.excused() >= COMPARED_MIN, "{report}");
}
