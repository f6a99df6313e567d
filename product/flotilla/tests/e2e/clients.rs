//! Stock Redis clients, plain and for clusters.

use std::process::Command;

use flotilla_resp::Value;
use redis::cluster::ClusterClient;
use redis::{AsyncCommands as _, Commands as _};

use crate::support::{Cluster, Wire, client, request, url};

#[test]
fn redis_crate_sync() {
    let nodes = Cluster::of_run(3).start();
    let mut connection = client(nodes.port(2));
    let () = connection.set("a", "1").expect("it is stored");
    let two: i64 = connection.incr("a", 1).expect("it counts");
    assert_eq!(two, 2);
    let (first, second): (i64, String) = redis::pipe()
        .incr("a", 5)
        .get("a")
        .query(&mut connection)
        .expect("a pipeline is answered in order");
    assert_eq!((first, second.as_str()), (7, "7"));
    let none: Option<String> = connection.get("nothing").expect("nothing is no error");
    assert_eq!(none, None);
}

#[test]
fn redis_crate_async() {
    let nodes = Cluster::of_run(3).start();
    let client = redis::Client::open(url(nodes.port(3))).expect("the address is right");
    runtime().block_on(async {
        let mut connection =
            client.get_multiplexed_async_connection().await.expect("the node answers");
        let () = connection.set("b", 41).await.expect("it is stored");
        let count: i64 = connection.incr("b", 1).await.expect("it counts");
        assert_eq!(count, 42);
        let mut pipeline = redis::pipe();
        (0..100).for_each(|key| {
            pipeline.set(format!("p:{key}"), key).ignore();
        });
        let () = pipeline.query_async(&mut connection).await.expect("a long pipeline");
        let last: i64 = connection.get("p:99").await.expect("it is there");
        assert_eq!(last, 99);
    });
}

#[test]
fn redis_crate_cluster() {
    let up = Cluster::of_up(3).start();
    let seeds = vec![url(up.port(1) + 1_000)];
    let cluster = ClusterClient::new(seeds).expect("the address is right");
    let mut connection = cluster.get_connection().expect("the cluster is known");
    for key in 0..50 {
        let () = connection.set(format!("c:{key}"), key).expect("it is stored");
    }
    for key in 0..50 {
        let value: i64 = connection.incr(format!("c:{key}"), 1).expect("it counts");
        assert_eq!(value, key + 1);
    }
    // What only a plain port serves: all keys, whoever leads their shards.
    let keys: usize = redis::cmd("DBSIZE").query(&mut client(up.port(3))).expect("it counts");
    assert_eq!(keys, 50);

    runtime().block_on(async {
        let mut connection = cluster.get_async_connection().await.expect("the cluster is known");
        for key in 0..50 {
            let value: i64 = connection.get(format!("c:{key}")).await.expect("it is there");
            assert_eq!(value, key + 1);
        }
    });
}

/// Many write a whole pipeline before they read: more than all sockets on the way have room for.
#[test]
fn all_may_be_asked_before_an_answer_is_read() {
    let nodes = Cluster::of_run(1).start();
    let mut wire = Wire::connect(nodes.port(1)).expect("it listens");
    let value = "v".repeat(10_000);
    let command = |words: &[&str]| {
        let words: Vec<&[u8]> = words.iter().map(|word| word.as_bytes()).collect();
        request(&words)
    };
    wire.send(&command(&["SET", "k", &value])).expect("it is taken");
    wire.reply().expect("it is set");
    let pairs = 2_000;
    let pair = [command(&["GET", "k"]), command(&["SET", "other", &value])].concat();
    wire.send(&pair.repeat(pairs)).expect("all of it is taken");
    for _ in 0..pairs {
        assert_eq!(wire.reply().expect("a value"), Value::Bulk(value.clone().into()));
        assert_eq!(wire.reply().expect("an answer"), Value::Simple("OK".into()));
    }
}

/// The same with short replies, which pile up: more requests than a node holds at once.
#[test]
#[ignore = "needs a release build in FLOTILLA"]
fn a_pipeline_of_any_length_comes_to_its_end() {
    let nodes = Cluster::of_run(1).start();
    let mut wire = Wire::connect(nodes.port(1)).expect("it listens");
    let command = request(&[b"SET", b"k", &[b'v'; 200]]);
    let (batch, batches) = (10_000, 45);
    let bytes = command.repeat(batch);
    assert!(bytes.len() * batches > 96 << 20);
    (0..batches).for_each(|_| wire.send(&bytes).expect("all of it is taken"));
    for _ in 0..batch * batches {
        assert_eq!(wire.reply().expect("an answer"), Value::Simple("OK".into()));
    }
}

fn runtime() -> tokio::runtime::Runtime {
    tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime")
}

/// Plain and cluster clients of redis-py.
const REDIS_PY: &str = r#"
import sys, redis
from redis.cluster import RedisCluster
plain, cluster = int(sys.argv[1]), int(sys.argv[2])
for protocol in (2, 3):
    r = redis.Redis(port=plain, protocol=protocol)
    r.set("py", 1)
    assert r.incr("py") == 2 and r.get("py") == b"2"
    with r.pipeline(transaction=False) as p:
        p.set("x", 1); p.incr("x"); p.get("x")
        assert p.execute() == [True, 2, b"2"]
    rc = RedisCluster(host="127.0.0.1", port=cluster, protocol=protocol)
    for i in range(50):
        rc.set(f"rc:{i}", i)
    assert all(rc.incr(f"rc:{i}") == i + 1 for i in range(50))
    with rc.pipeline() as p:
        for i in range(50):
            p.get(f"rc:{i}")
        assert p.execute() == [str(i + 1).encode() for i in range(50)]
    everywhere = rc.dbsize(target_nodes=RedisCluster.PRIMARIES)
    assert everywhere == r.dbsize() == 52, (everywhere, r.dbsize())
"#;

#[test]
#[ignore = "needs redis-py"]
fn redis_py() {
    let up = Cluster::of_up(3).start();
    let output = Command::new("python3")
        .args(["-c", REDIS_PY, &up.port(1).to_string(), &(up.port(2) + 1_000).to_string()])
        .output()
        .expect("python3 is there");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}

#[test]
fn id_of_a_client_names_no_client_of_another_node() {
    let nodes = Cluster::of_run(2).start();
    let mut wires = [1, 2].map(|node| Wire::connect(nodes.port(node)).expect("it listens"));
    let ids = wires.each_mut().map(|it| it.say("CLIENT ID").parse::<u64>().expect("a number"));
    assert!(ids[0].abs_diff(ids[1]) > 100_000, "{ids:?}");
    let reply = wires[1].say(&format!("CLIENT TRACKING ON REDIRECT {}", ids[0]));
    assert!(reply.contains("does not exist"), "{reply}");
}
