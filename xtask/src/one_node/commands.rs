//! The CPU time of a server for one command, with 16 connections at pipeline depth 16.
#![expect(clippy::print_stdout, reason = "the output is the result")]

use std::time::{Duration, Instant};

use flotilla_resp::encode_command;

use super::cells;
use super::server::{Program, Server};
use crate::connection::Connection;

const CONNECTIONS: usize = 16;
const DEPTH: usize = 16;
const RUN_TIME: Duration = Duration::from_secs(1);
/// `#` in a command stands for one of this many numbers, and `V` for a value of 64 bytes.
const NUMBERS: u64 = 10_000;

const LIMITER: &str = "local n = redis.call('INCR', KEYS[1]) \
    if n == 1 then redis.call('PEXPIRE', KEYS[1], ARGV[1]) end return n";

/// A read follows the write that fills its keys. Valkey logs only the writes that change data, so
/// most writes here do. `LIMITER` stands for that script's SHA-1.
const COMMANDS: [&str; 22] = [
    "SET s# V",
    "GET s#",
    "MGET s# s# s# s# s# s# s# s# s# s#",
    "INCR n#",
    "EXPIRE s# 1000",
    "SETBIT b# # 1",
    "HSET h# a V b 1",
    "HGETALL h#",
    "LPUSH l V",
    "LRANGE l 0 9",
    "RPOPLPUSH l l",
    "SADD t #:#",
    "SISMEMBER t #:#",
    "ZADD z # m#",
    "ZRANGE z 0 9",
    "GEOADD g 13.# 52.# m#",
    "XADD x MAXLEN ~ 10000 * a 1 b V",
    "XREVRANGE x + - COUNT 10",
    "PFADD p #:#",
    "PFADD p# #",
    "PUBLISH c V",
    "EVALSHA LIMITER 1 r# 60000",
];

pub(super) fn run(programs: &[Program; 2], filter: &str, rounds: u8) -> anyhow::Result<()> {
    // A rewrite of the log would cost Valkey more.
    let start = |program| Server::new(program, &["--auto-aof-rewrite-percentage", "0"]);
    let servers = [start(&programs[0])?, start(&programs[1])?];
    println!("| command | Flotilla | Valkey | ratio |\n|---|--:|--:|--:|");
    for command in COMMANDS.into_iter().filter(|command| command.contains(filter)) {
        let pair = |_| Ok([measure(&servers[0], command)?, measure(&servers[1], command)?]);
        let pairs: Vec<[f64; 2]> = (0..rounds).map(pair).collect::<anyhow::Result<_>>()?;
        println!("| `{command}` | {} |", cells(&pairs, "µs"));
    }
    Ok(())
}

/// Returns the server's CPU time for one command, microseconds.
fn measure(server: &Server, command: &str) -> anyhow::Result<f64> {
    let connections = (0..CONNECTIONS).map(|_| server.connect());
    let mut connections: Vec<Connection> = connections.collect::<anyhow::Result<_>>()?;
    let command = command.replace("LIMITER", &load_limiter(&mut connections[0])?);
    let mut random = fastrand::Rng::with_seed(1);
    let mut count = 0;
    let cpu_before = server.cpu_micros();
    let began = Instant::now();
    while began.elapsed() < RUN_TIME {
        let pipelines: Vec<Vec<u8>> =
            connections.iter().map(|_| pipeline_of(&command, &mut random)).collect();
        for (connection, pipeline) in connections.iter_mut().zip(pipelines) {
            connection.send(&pipeline)?;
        }
        for connection in &mut connections {
            (0..DEPTH).try_for_each(|_| connection.reply().map(drop))?;
        }
        count += CONNECTIONS * DEPTH;
    }
    Ok((server.cpu_micros() - cpu_before) as f64 / count as f64)
}

fn load_limiter(connection: &mut Connection) -> anyhow::Result<String> {
    let mut request = Vec::new();
    encode_command(&["SCRIPT", "LOAD", LIMITER].map(str::as_bytes), &mut request);
    let sha = connection.pipeline(&request, 1)?;
    Ok(String::from_utf8_lossy(sha.as_bytes().unwrap_or_default()).into_owned())
}

fn pipeline_of(command: &str, random: &mut fastrand::Rng) -> Vec<u8> {
    let mut pipeline = Vec::new();
    for _ in 0..DEPTH {
        let words: Vec<String> = command.split(' ').map(|word| filled(word, random)).collect();
        encode_command(&words.iter().map(String::as_bytes).collect::<Vec<_>>(), &mut pipeline);
    }
    pipeline
}

fn filled(word: &str, random: &mut fastrand::Rng) -> String {
    if word == "V" {
        return "v".repeat(64);
    }
    let mut word = word.to_owned();
    while word.contains('#') {
        word = word.replacen('#', &random.u64(..NUMBERS).to_string(), 1);
    }
    word
}
