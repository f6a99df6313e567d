//! `cargo xtask bench-vs`: compares Flotilla with other servers on one machine, in one run.
//!
//! The systems are three nodes of Flotilla, one `redis-server` that syncs every write, and three
//! nodes of `etcd`.
//!
//! Each measurement runs `flotilla bench` with two targets. That tool interleaves the runs (A B B
//! A), probes the machine for noise around each run, and reports the ratio with its confidence
//! interval. Before the first measurement, a trace of system calls verifies that every server syncs
//! before it acknowledges ([`syncs`]).
//!
//! The output is a Markdown table. An unreliable run says so on the page, and fails.

mod measure;
mod options;
mod page;
mod peers;
mod points;
mod syncs;

use std::fs;
use std::io::Write as _;
use std::path::Path;
use std::process::Command;

use anyhow::{Context as _, bail};

use crate::program;
use measure::{Measurement, Run};
pub(crate) use options::Options;

/// Runs the verb.
pub(crate) fn run(options: &Options) -> anyhow::Result<()> {
    peers::check_installed(&options.peers)?;
    program::use_or_build(options.program.as_deref())?;
    let data = options.data.join(format!("flotilla-bench-vs-{}", std::process::id()));
    fs::create_dir_all(&data).with_context(|| format!("can't create {}", data.display()))?;
    let outcome = measure_and_write(options, &data);
    fs::remove_dir_all(&data).with_context(|| format!("can't remove {}", data.display()))?;
    let caveats = outcome?;
    if !caveats.is_empty() {
        bail!("not to be quoted:\n- {}", caveats.join("\n- "));
    }
    Ok(())
}

/// Measures all groups, and returns the caveats. Rewrites the page after each group, since a run
/// is long and may be interrupted.
fn measure_and_write(options: &Options, data: &Path) -> anyhow::Result<Vec<String>> {
    let load_before = load()?;
    let machine = machine()?;
    let mut run = Run::new(options, data);
    let synced = syncs::check(&mut run)?;
    let out = options.out.as_deref().map_or_else(|| crate::target().join("bench-vs"), Into::into);
    fs::create_dir_all(&out).with_context(|| format!("can't create {}", out.display()))?;
    let (mut all, mut page): (Vec<Measurement>, String) = Default::default();
    for group in &options.groups {
        eprintln!("\n{}", group.title());
        all.extend(run.measure(*group)?);
        let foot = format!("{machine}; load average {load_before} before, {} after.", load()?);
        page = page::markdown(&all, &synced, &foot);
        write(&out.join("bench-vs.md"), &page)?;
    }
    eprintln!("\nwritten: bench-vs.md in {}", out.display());
    std::io::stdout().write_all(page.as_bytes())?;
    Ok(page::caveats(&all))
}

fn write(path: &Path, text: &str) -> anyhow::Result<()> {
    fs::write(path, text).with_context(|| format!("can't write {}", path.display()))
}

/// The machine and the date.
fn machine() -> anyhow::Result<String> {
    let processors = fs::read_to_string("/proc/cpuinfo").context("/proc/cpuinfo")?;
    let names = processors.lines().filter_map(|line| line.strip_prefix("model name"));
    let names: Vec<&str> = names.map(|name| name.trim_start_matches([' ', '\t', ':'])).collect();
    let kernel = fs::read_to_string("/proc/sys/kernel/osrelease").context("the kernel's name")?;
    let date = Command::new("date").args(["-u", "+%F"]).output().context("date")?;
    Ok(format!(
        "{} × {}, Linux {}, {}",
        names.len(),
        names.first().unwrap_or(&"an unknown processor"),
        kernel.trim(),
        String::from_utf8_lossy(&date.stdout).trim(),
    ))
}

/// The load average of the last minute.
fn load() -> anyhow::Result<String> {
    let load = fs::read_to_string("/proc/loadavg").context("/proc/loadavg")?;
    Ok(load.split(' ').next().unwrap_or_default().to_owned())
}
