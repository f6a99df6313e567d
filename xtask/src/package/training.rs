//! The training load that `flotilla bench` lacks: transactions, collections and a job queue.

use std::thread;

use anyhow::ensure;
use flotilla_resp::Value;
use flotilla_testkit::{Cluster, Wire, request};

/// The requests of each load. `#` stands for a number, and `JOB` for the script of a job queue.
const LOADS: [&str; 8] = [
    "MULTI; INCR {n#}; SET {n#}s value EX 100; EXEC",
    "HSET h# a value b #; HGET h# a; HGETALL h#; HSET large # value; HGET large #; DEL h#",
    "LPUSH l# value; LRANGE l# 0 9; RPOP l#; RPUSH list #; LMOVE list list LEFT RIGHT",
    "SADD set m#; SISMEMBER set m#; SADD t# a b; SMEMBERS t#; SREM t# a; EXPIRE t# 100",
    "ZADD ranks # m#; ZSCORE ranks m#; ZRANGE ranks 0 9; ZADD z# 1 a; ZPOPMIN z#",
    "XADD x MAXLEN ~ 1000 * a #; XREVRANGE x + - COUNT 10; PFADD p #; PUBLISH c #",
    // A worker in the manner of RQ, and one in the manner of BullMQ.
    "MULTI; HSET {q}:# state ready; RPUSH {q} #; EXEC; BLPOP {q} 1; WATCH {q}:#; HGETALL {q}:#; \
     MULTI; HSET {q}:# state done; EXPIRE {q}:# 100; EXEC",
    "EVALSHA JOB 1 {jobs}",
];
const JOB_SCRIPT: &str = include_str!("../../../product/node/benches/three_nodes/queue.lua");
/// The pipelines of each client for one load.
const PIPELINES: usize = 200;
const CLIENTS: usize = 12;

/// Sends each load to all nodes, one instance at a time and then in deep pipelines.
pub(super) fn train(nodes: &Cluster) -> anyhow::Result<()> {
    let places = nodes.running();
    let loaded = nodes.wire(places[0]).ask(&[b"SCRIPT", b"LOAD", JOB_SCRIPT.as_bytes()])?;
    let Value::Bulk(sha1) = loaded else { anyhow::bail!("SCRIPT LOAD answers {loaded:?}") };
    for load in LOADS {
        let load = &load.replace("JOB", str::from_utf8(&sha1)?);
        for depth in [1, 16] {
            thread::scope(|scope| {
                let start = |client: usize| {
                    let wire = nodes.wire(places[client % places.len()]);
                    scope.spawn(move || send(wire, load, client, depth))
                };
                let clients: Vec<_> = (0..CLIENTS).map(start).collect();
                clients.into_iter().try_for_each(|it| it.join().expect("a client does not panic"))
            })?;
        }
    }
    Ok(())
}

/// Sends one client's pipelines, each with `depth` instances of the load.
fn send(mut wire: Wire, load: &str, client: usize, depth: usize) -> anyhow::Result<()> {
    let mut numbers = (client..).step_by(CLIENTS);
    for _ in 0..PIPELINES / depth.isqrt() {
        let instance = |number: usize| load.replace('#', &number.to_string());
        let instances: Vec<_> = numbers.by_ref().take(depth).map(instance).collect();
        let commands: Vec<_> = instances.iter().flat_map(|it| it.split("; ")).collect();
        let encode =
            |command: &&str| request(&command.split(' ').map(str::as_bytes).collect::<Vec<_>>());
        wire.send(&commands.iter().flat_map(encode).collect::<Vec<_>>())?;
        for command in commands {
            let reply = wire.reply()?;
            ensure!(!matches!(reply, Value::Error(_)), "{command} answers {reply:?}");
        }
    }
    Ok(())
}
