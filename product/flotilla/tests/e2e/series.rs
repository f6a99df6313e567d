//! Rules of compaction and selections by labels, whose keys lie in different shards (P42).

use flotilla_testkit::{Cluster, request};

use crate::support::Wire;

/// The destinations of `raw`. With three shards, some of them lie in other shards than `raw`.
const SUMS: [&str; 4] = ["sum:a", "sum:b", "sum:c", "sum:d"];

/// Sends commands as one pipeline, and returns the replies. A script has `~` for spaces.
fn pipeline(wire: &mut Wire, lines: &[&str]) -> Vec<String> {
    let encode = |line: &&str| {
        let words: Vec<String> = line.split(' ').map(|word| word.replace('~', " ")).collect();
        request(&words.iter().map(String::as_bytes).collect::<Vec<_>>())
    };
    wire.send(&lines.iter().flat_map(encode).collect::<Vec<_>>()).expect("the node reads");
    lines.iter().map(|_| wire.next_words()).collect()
}

/// Adds a sample and reads the sums in each manner. Each sample closes the previous bucket.
fn close_buckets(shards: &'static str) {
    let nodes = Cluster::of_one(&["--shards", shards]).start();
    let wire = &mut Wire::connect(nodes.port(1)).expect("the node listens");
    assert_eq!(wire.say("TS.CREATE raw"), "OK");
    for key in SUMS {
        assert_eq!(wire.say(&format!("TS.CREATE {key} LABELS of raw")), "OK");
        assert_eq!(wire.say(&format!("TS.CREATERULE raw {key} AGGREGATION sum 10")), "OK");
    }
    let all = |sample: &str| SUMS.map(|key| format!("{key}  {sample}")).join(" ");
    let read = "TS.MGET FILTER of=raw";
    let script = "EVAL redis.call('TS.ADD','raw',50,6)~return~redis.call('TS.GET','sum:a') 0";

    let replies = pipeline(wire, &["TS.ADD raw 0 1", "TS.ADD raw 10 2", "TS.GET sum:a", read]);
    assert_eq!(replies, ["0", "10", "0 1", &all("0 1")]);
    let replies = pipeline(wire, &["MULTI", "TS.ADD raw 20 3", "TS.GET sum:b", "EXEC", read]);
    assert_eq!(replies[3..], ["20 10 2".to_owned(), all("10 2")]);
    let replies = pipeline(wire, &["WATCH raw", "MULTI", "TS.MADD raw 30 4", read, "EXEC"]);
    assert_eq!(replies[4], format!("30 {}", all("20 3")));
    let replies = pipeline(wire, &["MULTI", "EVAL return~1 0", "TS.ADD raw 40 5", "EXEC", read]);
    assert_eq!(replies[3..], ["1 40".to_owned(), all("30 4")]);
    assert_eq!(pipeline(wire, &[script, read]), ["40 5", &all("40 5")]);
    let replies = pipeline(wire, &["TS.GET sum:c LATEST", "TS.MGET LATEST FILTER of=raw"]);
    assert_eq!(replies, ["50 6", &all("50 6")]);

    // The change of a destination breaks its watch.
    let replies =
        pipeline(wire, &["WATCH sum:a sum:b", "TS.ADD raw 60 7", "MULTI", "PING", "EXEC"]);
    assert_eq!(replies[4], wire.say("GET nosuch"));
}

#[test]
fn rules_work_in_pipelines_transactions_and_scripts_of_one_shard() {
    close_buckets("1");
}

#[test]
fn rules_work_in_pipelines_transactions_and_scripts_over_shards() {
    close_buckets("3");
}
