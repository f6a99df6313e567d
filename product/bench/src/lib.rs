//! `flotilla bench`: measures the throughput, latency and CPU cost of a Flotilla cluster, of any
//! other server that speaks the Redis protocol, or of etcd.
//!
//! One thread drives all connections, in a closed or an open loop (`generator`). Two systems are
//! compared in interleaved runs (`measure`).
//!
//! If a server's acknowledged writes would not survive a power loss, the report shows the results
//! but marks them as not to be quoted. The report lists every other caveat too.
//!
//! A *system* is a set of servers under test, and a *workload* a mix of operations. A *run*
//! measures one system under one workload, and a *round* has one run of each system. The benchmark
//! overwrites its own keys on the servers.

mod arrivals;
mod baseline;
mod commands;
mod connection;
mod csv;
mod distribution;
mod etcd;
mod generator;
mod hgrm;
mod keys;
mod measure;
mod noise;
mod options;
mod plot;
mod processes;
mod ratio;
mod replies;
mod report;
mod requests;
mod row;
mod sizes;
mod slot_map;
mod system;
mod tally;
mod timer;
mod wire;
mod workload;

use std::fs;
use std::io::Write as _;
use std::path::Path;
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use anyhow::Context as _;
use flotilla_cli::signals;

use baseline::BaselineServer;
use measure::Session;
use plot::{Line, Panel};
use report::Report;
use row::Row;
use system::System;

pub use options::Bench;

/// Runs the subcommand.
pub fn run(bench: &Bench) -> anyhow::Result<ExitCode> {
    let mixes = bench.mixes()?;
    let interrupted = interruption()?;
    let login = bench.login.read()?.or_of_redis();
    let mut systems = vec![System::look_at(&bench.at, &bench.pids, &login, bench.cluster)?];
    let baseline = bench
        .vs_redis
        .then(|| BaselineServer::start(&bench.redis_data, &systems[0]))
        .transpose()?;
    if let Some(baseline) = &baseline {
        systems.push(baseline.system()?);
    } else if !bench.vs.is_empty() {
        systems.push(System::look_at(&bench.vs, &bench.vs_pids, &login, bench.cluster)?);
    }
    system::tell_apart(&mut systems);
    let mut session = Session::new(bench, &systems, interrupted);
    session.fill()?;
    let mut rows = Vec::new();
    let mut runs = Vec::new();
    for (number, mix) in mixes.iter().enumerate() {
        let measured = session.measure(mix, number)?;
        rows.extend(measured.rows);
        runs.extend(measured.runs);
    }
    let report = Report::new(bench, &systems, rows, runs);
    // A file that can't be written must not cost the results, so its error comes last.
    let written = write_files(bench, &report);
    let mut out = std::io::stdout().lock();
    if bench.json {
        writeln!(out, "{}", serde_json::to_string_pretty(&report)?)?;
    } else {
        write!(out, "{}", report.for_people())?;
    }
    written?;
    Ok(ExitCode::SUCCESS)
}

/// Returns a flag that a stop signal sets, so that an interrupted run still cleans up.
fn interruption() -> anyhow::Result<Arc<AtomicBool>> {
    let flag = Arc::new(AtomicBool::new(false));
    for signal in signals::that_end() {
        signal_hook::flag::register(signal, Arc::clone(&flag))
            .context("can't install signal handlers")?;
    }
    Ok(flag)
}

/// Writes the files that `--csv`, `--svg` and `--hgrm` request.
fn write_files(bench: &Bench, report: &Report) -> anyhow::Result<()> {
    if let Some(path) = &bench.csv {
        write(path, &csv::lines(report))?;
    }
    if let Some(path) = &bench.svg {
        write(path, &drawing(report))?;
    }
    if let Some(directory) = &bench.hgrm {
        fs::create_dir_all(directory)
            .with_context(|| format!("can't create {}", directory.display()))?;
        for row in &report.results {
            let name = hgrm::file_name(&row.system, &row.label);
            write(&directory.join(name), &hgrm::lines(&row.histogram))?;
        }
    }
    Ok(())
}

fn write(path: &Path, text: &str) -> anyhow::Result<()> {
    fs::write(path, text).with_context(|| format!("can't write {}", path.display()))
}

/// Draws one panel per workload. The rows of a workload are adjacent.
fn drawing(report: &Report) -> String {
    let panels: Vec<Panel<'_>> = report
        .results
        .chunk_by(|former, next| former.label == next.label)
        .map(|rows| Panel { title: &rows[0].label, lines: rows.iter().map(line).collect() })
        .collect();
    let settings = &report.settings;
    let load = format!("{} loop", settings.r#loop);
    let title = format!(
        "Latency: {load}, {} connections × {}, values of {} bytes",
        settings.connections, settings.pipeline, settings.value_bytes
    );
    plot::figure(&title, &panels)
}

fn line(row: &Row) -> Line<'_> {
    Line { system: &row.system, histogram: &row.histogram }
}
