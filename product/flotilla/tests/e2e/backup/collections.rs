//! Collections and databases go into a backup and out of it.

use redis::{Commands as _, Connection};

use super::{backup, restore, succeeded, temporary};
use crate::support::{Cluster, client};

/// Entries of each collection: so many that it is a tree.
const ENTRIES: usize = 2_500;

fn write(connection: &mut Connection) {
    for (from, name) in [(0, "large"), (ENTRIES - 3, "small")] {
        for n in from..ENTRIES {
            let key = |kind: &str| format!("{kind}:{name}");
            let pipe = &mut redis::pipe();
            pipe.hset(key("hash"), n, format!("value {n}")).ignore();
            pipe.rpush(key("list"), n * 7).ignore();
            pipe.sadd(key("set"), format!("member {n}")).ignore();
            pipe.zadd(key("sorted"), n, n as f64 / 4.0).ignore();
            let () = pipe.query(connection).expect("writes are answered");
        }
    }
    let fields = redis::cmd("HEXPIREAT")
        .arg(&["hash:large", "4102444800", "FIELDS", "2", "7", "8"])
        .query::<Vec<i64>>(connection);
    assert_eq!(fields.expect("two fields"), [1, 1]);
    let () = redis::cmd("SELECT").arg(9).query(connection).expect("there are 16 databases");
    let () = connection.set("elsewhere", "9").expect("a write is answered");
    let () = redis::cmd("SELECT").arg(0).query(connection).expect("there are 16 databases");
}

/// A library with the function `greet`.
fn load_functions(connection: &mut Connection) {
    let code = "#!lua name=greetings\n\
                local function greet(keys, args) return 'hello ' .. args[1] end\n\
                redis.register_function('greet', greet)";
    let () = redis::cmd("FUNCTION").arg("LOAD").arg(code).query(connection).expect("it is right");
}

/// All that was written, as texts in an order of their own.
fn read(connection: &mut Connection) -> Vec<Vec<String>> {
    let mut found = Vec::new();
    for name in ["large", "small"] {
        for words in [
            &["HGETALL", "hash"][..],
            &["LRANGE", "list", "0", "-1"],
            &["SMEMBERS", "set"],
            &["ZRANGE", "sorted", "0", "-1", "WITHSCORES"],
        ] {
            let mut command = redis::cmd(words[0]);
            command.arg(format!("{}:{name}", words[1])).arg(&words[2..]);
            let mut texts: Vec<String> = command.query(connection).expect("a list");
            if matches!(words[0], "HGETALL" | "SMEMBERS") {
                texts.sort_unstable();
            }
            found.push(texts);
        }
    }
    let times = redis::cmd("HEXPIRETIME")
        .arg(&["hash:large", "FIELDS", "3", "7", "8", "9"])
        .query(connection);
    found.push(times.expect("times of fields"));
    let () = redis::cmd("SELECT").arg(9).query(connection).expect("there are 16 databases");
    found.push(vec![connection.get("elsewhere").expect("it is there")]);
    let greeting = redis::cmd("FCALL").arg("greet").arg(0).arg("you").query(connection);
    found.push(vec![greeting.expect("functions are restored too")]);
    found
}

#[test]
#[ignore = "needs a release build in FLOTILLA"]
fn collections_are_restored_as_they_were() {
    let source = Cluster::of_run(1).start();
    let mut connection = client(source.port(1));
    write(&mut connection);
    load_functions(&mut connection);
    let written = read(&mut connection);
    assert_eq!(written[8], ["4102444800", "4102444800", "-1"]);
    let directory = temporary();
    let to = directory.path().join("backup");
    succeeded(backup(source.port(1), &to, &[]));
    let target = Cluster::of_shards(3, 3).start();
    let output = succeeded(restore(target.port(2), &to, &[]));
    assert!(output.contains("9 keys, each read back and compared"), "{output}");
    assert_eq!(read(&mut client(target.port(3))), written);
}

#[test]
#[ignore = "slow"]
fn a_lost_connection_repeats_only_a_part_of_a_large_key() {
    const ELEMENTS: usize = 3_000;
    let (source, target, directory) =
        (Cluster::of_run(1).start(), Cluster::of_run(1).start(), temporary());
    let pipe = &mut redis::pipe();
    for element in (0..ELEMENTS).map(|n| format!("{n:01000}")) {
        pipe.rpush("list", &element).sadd("set", &element);
        // A smaller stream would be one command.
        pipe.cmd("XADD").arg(&["stream", "*", "field", &element.repeat(3)]);
    }
    pipe.expire("list", 3_600).exec(&mut client(source.port(1))).expect("writes are answered");
    let to = directory.path().join("backup");
    succeeded(backup(source.port(1), &to, &[]));

    let (port, mut operator) = (target.port(1), client(target.port(1)));
    let (mut losses, mut written_at_loss) = (0, 0);
    let restoring = std::thread::spawn(move || restore(port, &to, &["--connections", "1"]));
    while !restoring.is_finished() {
        let lengths = redis::pipe().llen("list").scard("set").cmd("XLEN").arg("stream").clone();
        let lengths: Vec<usize> = lengths.query(&mut operator).expect("reads are answered");
        let written: usize = lengths.iter().sum();
        if written > written_at_loss + ELEMENTS / 5 {
            let closed = redis::cmd("CLIENT").arg(&["KILL", "TYPE", "normal"]).query(&mut operator);
            losses += usize::min(closed.expect("other clients can be closed"), 1);
            written_at_loss = written;
        }
    }
    let output = succeeded(restoring.join().expect("it does not panic"));
    assert!(output.contains("3 keys, each read back and compared"), "{output}");
    let info: String = redis::cmd("INFO").arg("commandstats").query(&mut operator).expect("text");
    let calls = info.split("cmdstat_del:calls=").nth(1).and_then(|rest| rest.split(',').next());
    let beginnings: usize = calls.and_then(|calls| calls.parse().ok()).expect("DEL is counted");
    // Three keys and the mark are deleted once. A loss seldom hits the first part of a key.
    let is_resumed = losses > 0 && beginnings <= 4 + losses.div_ceil(2);
    assert!(is_resumed, "{beginnings} calls of DEL, with {losses} lost connections");
}
