//! A bulk load beside another writer, and then starts after `SIGKILL`.
#![expect(clippy::print_stdout, reason = "the output is the result")]

use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use flotilla_resp::{Value, encode_command};

use super::cells;
use super::server::{Program, Server};
use crate::connection::Connection;

const KEYS_PER_MSET: u64 = 500;
/// The loader sends this many commands before it reads their replies.
const DEPTH: u64 = 100;
const VALUE_BYTES: usize = 280;
const WRITER_PAUSE: Duration = Duration::from_millis(2);
/// The time in which a server finishes its snapshot, or the rewrite of its log.
const SETTLING_TIME: Duration = Duration::from_secs(10);

/// The figures of one server in one round.
struct Figures {
    load_seconds: f64,
    p99_ms: f64,
    start_seconds: f64,
    start_cpu_seconds: f64,
}

pub(super) fn run(programs: &[Program; 2], keys: u64, rounds: u8) -> anyhow::Result<()> {
    let pair = |_| Ok([measure(&programs[0], keys)?, measure(&programs[1], keys)?]);
    let pairs: Vec<[Figures; 2]> = (0..rounds).map(pair).collect::<anyhow::Result<_>>()?;
    let row = |name: &str, unit: &str, figure: fn(&Figures) -> f64| {
        let pairs: Vec<[f64; 2]> = pairs.iter().map(|pair| pair.each_ref().map(figure)).collect();
        println!("| {name} | {} |", cells(&pairs, unit));
    };
    println!("| | Flotilla | Valkey | ratio |\n|---|--:|--:|--:|");
    row("the load", "s", |it| it.load_seconds);
    row("the other writer's p99", "ms", |it| it.p99_ms);
    row("a start", "s", |it| it.start_seconds);
    row("its CPU time", "s", |it| it.start_cpu_seconds);
    Ok(())
}

fn measure(program: &Program, keys: u64) -> anyhow::Result<Figures> {
    let mut server = Server::new(program, &[])?;
    let mut loader = server.connect()?;
    let mut writer = server.connect()?;
    let began = Instant::now();
    let loading = thread::spawn(move || load(&mut loader, keys));
    let mut latencies = Vec::new();
    while !loading.is_finished() {
        let sent = Instant::now();
        writer.pipeline(b"SET other 1\r\n", 1)?;
        latencies.push(sent.elapsed());
        thread::sleep(WRITER_PAUSE);
    }
    loading.join().expect("the loader returns its errors")?;
    let load_time = began.elapsed();
    latencies.sort_unstable();
    let p99 = latencies.get(latencies.len() * 99 / 100).context("the load was too short")?;

    thread::sleep(SETTLING_TIME);
    let start_time = server.restart()?;
    let start_cpu_micros = server.cpu_micros();
    let size = server.connect()?.pipeline(b"DBSIZE\r\n", 1)?;
    ensure!(size == Value::Integer(keys as i64 + 1), "{program:?} has {size:?} keys");
    Ok(Figures {
        load_seconds: load_time.as_secs_f64(),
        p99_ms: p99.as_secs_f64() * 1e3,
        start_seconds: start_time.as_secs_f64(),
        start_cpu_seconds: start_cpu_micros as f64 / 1e6,
    })
}

/// Stores keys whose values are random letters and digits.
fn load(connection: &mut Connection, keys: u64) -> anyhow::Result<()> {
    let mut random = fastrand::Rng::with_seed(1);
    let text: Vec<u8> = (0..16 << 20).map(|_| random.alphanumeric() as u8).collect();
    let mut next = 0;
    while next < keys {
        let mut pipeline = Vec::new();
        let mut commands = 0;
        while commands < DEPTH && next < keys {
            let end = keys.min(next + KEYS_PER_MSET);
            let names: Vec<String> =
                (next..end).map(|number| format!("key:{number:016}")).collect();
            let mut words = vec![&b"MSET"[..]];
            for name in &names {
                let start = random.usize(..text.len() - VALUE_BYTES);
                words.extend([name.as_bytes(), &text[start..start + VALUE_BYTES]]);
            }
            encode_command(&words, &mut pipeline);
            commands += 1;
            next = end;
        }
        connection.pipeline(&pipeline, commands as usize)?;
    }
    Ok(())
}
