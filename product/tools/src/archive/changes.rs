//! `flotilla changes`: prints what has happened when, from a cluster or from an archive.
//!
//! Each line is a change, whose id is its tick and its number there. This process is a reader. With
//! `--name`, the cluster keeps the changes while the reader is away.
//!
//! The output never skips a selected change silently: at a hole in an archive, or if the cluster
//! has dropped changes, the command fails. The cluster may forget a change only ten seconds after
//! it was printed, so a later run can resume after the last line that its consumer has got.

use std::collections::VecDeque;
use std::io::{BufWriter, Write};
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::{bail, ensure};
use clap::Args;
use flotilla_archive::{Ack, ChangeId, Gone, Start, TickChanges};
use flotilla_cli::login::NodeLogin;
use flotilla_cli::progress::Progress;
use flotilla_kv::command::resolve;
use flotilla_kv::keyspace::DATABASES;
use flotilla_server::utc;
use serde_json::{Value, json};

use super::catalog::{Archive, FIRST, LAST};
use super::host::System;
use super::link::{Cluster as _, DISCOVER_EVERY, Link, Outage, Source, is_final};
use super::store::Store;
use crate::arguments::Contact;
use crate::restore::Pipe;
use crate::selection::Selection;

/// The cluster keeps printed changes this long, since they may still lie in a pipe.
const KEPT_FOR: Duration = Duration::from_secs(10);
const RETRY_EVERY: Duration = Duration::from_millis(300);

/// `flotilla changes`
#[derive(Debug, Args)]
pub struct Changes {
    #[command(flatten)]
    contact: Contact,
    #[command(flatten)]
    login: NodeLogin,
    /// Print the changes in this archive, a directory or s3://BUCKET/PATH, and exit. Otherwise the
    /// cluster's changes are printed as they happen
    #[arg(long, value_name = "URL", conflicts_with_all = ["name", "drop"], group = "past")]
    from: Option<PathBuf>,
    /// Let the cluster keep the changes for this reader while it is away, and continue there
    #[arg(long, value_parser = super::name, group = "past")]
    name: Option<String>,
    /// Begin behind the change with this id; needs --from or --name
    #[arg(long, value_name = "ID", requires = "past")]
    after: Option<ChangeId>,
    /// With --from: begin at this time, such as 2026-03-01T14:05:00Z or '10m ago'
    #[arg(long, value_name = "TIME", value_parser = super::time)]
    #[arg(requires = "from", conflicts_with = "after", allow_hyphen_values = true)]
    since: Option<u64>,
    /// Print only commands on keys that match this pattern, and those without keys. May be repeated
    #[arg(long = "match", value_name = "PATTERN")]
    patterns: Vec<String>,
    /// Print only commands in this database
    #[arg(long, value_name = "N")]
    #[arg(value_parser = clap::value_parser!(u8).range(..i64::from(DATABASES)))]
    db: Option<u8>,
    /// Make the cluster forget this reader or archiver, and stop keeping changes for it
    #[arg(long, value_name = "NAME", value_parser = super::name, conflicts_with = "name")]
    drop: Option<String>,
}

/// Writes the wanted changes as lines of JSON.
struct Printer {
    selection: Selection,
    /// Only later changes are printed.
    after: Option<ChangeId>,
    /// The time of `--since`, or 0.
    since_ms: u64,
    /// The last change that was printed.
    last: Option<ChangeId>,
    out: BufWriter<std::io::StdoutLock<'static>>,
}

/// Runs the subcommand.
pub fn run(changes: &Changes) -> anyhow::Result<ExitCode> {
    // An id is never below its time, so no change of that time lies before this id.
    let since = changes.since.map(|ms| ChangeId { tick: ms.saturating_sub(1), number: u64::MAX });
    let mut printer = Printer {
        selection: crate::selection::of(&changes.patterns, changes.db)?,
        after: changes.after.or(since),
        since_ms: changes.since.unwrap_or(0),
        last: None,
        out: BufWriter::new(std::io::stdout().lock()),
    };
    if let Some(from) = &changes.from {
        printer.print_archive(from, changes.after.is_some())?;
        return Ok(ExitCode::SUCCESS);
    }
    // Two readers of one name would take each other's changes, and tear a hole into the archive.
    ensure!(
        changes.name.as_deref() != Some("archive"),
        "that name is the archiver's: choose another"
    );
    let source = Source::find(&changes.contact.at, changes.login.read()?, changes.name.clone())?;
    // Only an archiver reports a `place`, the hash of its archive's URL.
    let is_archiver = source.look()?.reader.is_some_and(|reader| reader.place.is_some());
    ensure!(!is_archiver, "that name is an archiver's: choose another");
    if let Some(name) = &changes.drop {
        let reply = Pipe::new(source.addresses(), source.login, 0).ask(&[
            b"REPLCONF",
            b"DROP",
            name.as_bytes(),
        ])?;
        ensure!(
            reply.as_error().is_none(),
            "can't drop '{name}': {}",
            crate::print::for_people(&reply)
        );
        writeln!(printer.out, "the cluster keeps no more changes for '{name}'")?;
        return Ok(ExitCode::SUCCESS);
    }
    Err(printer.follow(&source, changes.name.as_deref()))
}

impl Printer {
    /// Prints an archive's changes, and fails at the first hole. With `is_exact`, the archive must
    /// also have the changes right behind `after`.
    fn print_archive(&mut self, from: &Path, is_exact: bool) -> anyhow::Result<()> {
        let store = Store::open(from)?;
        let mut archive = Archive::open(&store)?;
        let tick = self.after.map_or(0, |id| id.tick);
        archive.list(archive.point_of_tick(tick)..=LAST)?;
        let first = archive.catalog.segments.keys().find(|it| it.end >= tick).copied();
        // With `is_exact`, the first segment must have the tick of `after` itself. Otherwise
        // changes right behind that id may be missing.
        let Some(first) = first.filter(|first| !is_exact || first.after < tick) else {
            if !is_exact {
                return Ok(());
            }
            // The description needs all segments.
            archive.list(FIRST..=LAST)?;
            bail!("the archive lacks that change; {}", archive.describe());
        };
        let whole = archive.catalog.segments_after(first.start());
        let print = &mut |tick: &TickChanges<'_>| self.print(tick).map(ControlFlow::Continue);
        archive.visit(first.start(), &whole, &mut Progress::new(), print)?;
        let last = whole.last().unwrap_or(&first);
        if let Some(next) = archive.catalog.segments.keys().find(|it| it.finish() > last.finish()) {
            let from = utc(last.end);
            let to = utc(next.after);
            bail!(
                "the archive has no changes from {from} to {to}; go on with --since {}",
                utc(next.after + 1)
            );
        }
        let is_whole = archive.catalog.restorable().end <= last.finish();
        ensure!(is_whole, "the archive lacks its changes after {}", utc(last.time_ms));
        Ok(())
    }

    /// Prints the cluster's changes, and moves on to other nodes. Returns the error that no retry
    /// mends.
    fn follow(&mut self, source: &Source, name: Option<&str>) -> anyhow::Error {
        let mut start = match (self.after, name) {
            (Some(id), _) => Start::Change(id),
            (None, Some(_)) => Start::Stored,
            (None, None) => Start::New,
        };
        let host = System::new();
        let mut outage = Outage::default();
        loop {
            let Err(error) = source.link(start, None).and_then(|link| {
                outage.end(&host);
                self.print_link(source, link, &mut start)
            });
            match (error.downcast_ref(), start, name) {
                // The first run under this name.
                (Some(Gone::Unknown), Start::Stored, _) => start = Start::New,
                // The cluster has dropped changes. A new start would hide that.
                (Some(_), _, Some(name)) => {
                    return error
                        .context(format!("read an archive, or begin anew after --drop {name}"));
                }
                (_, Start::After { .. }, None) => {
                    return error.context("a reader without --name can't continue");
                }
                _ if is_final(&error) || is_of_output(&error) => return error,
                _ => match outage.note(&host, &error) {
                    Ok(()) => std::thread::sleep(RETRY_EVERY),
                    Err(end) => return end.into(),
                },
            }
        }
    }

    /// Prints the changes of one connection until that fails. Keeps `start` at the point at which
    /// the next connection must resume.
    fn print_link(
        &mut self,
        source: &Source,
        mut link: Link,
        start: &mut Start,
    ) -> anyhow::Result<std::convert::Infallible> {
        // The ticks of the last `KEPT_FOR`: when each was printed, its id, and the last change by
        // then. An older tick becomes *safe*: the acknowledgement lets the cluster forget it. 0
        // acknowledges nothing.
        let mut printed = VecDeque::new();
        let mut safe_tick = 0;
        let mut safe_change = None;
        let mut last = link.after;
        let mut looked_at = Instant::now();
        loop {
            // The nodes of the start may all be replaced while this link lasts. Only the new
            // addresses matter, so a failed look does no harm.
            if looked_at.elapsed() >= DISCOVER_EVERY {
                _ = source.look();
                looked_at = Instant::now();
            }
            *start = Start::After { chain: link.chain, tick: last };
            let is_old = |(at, _): &mut (Instant, _)| at.elapsed() >= KEPT_FOR;
            while let Some((_, progress)) = printed.pop_front_if(is_old) {
                (safe_tick, safe_change) = progress;
            }
            let ack = Ack { safe: safe_tick, change: safe_change, stored: last, ..Ack::default() };
            link.wire.acknowledge(ack, None)?;
            if let Some(tick) = link.incoming.next_tick()? {
                self.print(&tick)?;
                last = tick.head.id;
                printed.push_back((Instant::now(), (last, self.last)));
            } else {
                link.receive()?;
            }
        }
    }

    /// Prints the selected changes of a tick, and flushes them.
    fn print(&mut self, tick: &TickChanges<'_>) -> anyhow::Result<()> {
        // Ids run ahead of the time after clocks were set back, so `after` alone may begin too
        // early. Once a line is printed, all later changes follow, whatever their times.
        if tick.head.time_ms() < self.since_ms && self.last.is_none() {
            return Ok(());
        }
        for change in tick.changes().filter(|change| Some(change.id) > self.after) {
            let commands =
                change.commands().filter(|command| is_selected(&self.selection, *command));
            let commands: Vec<Value> = commands.map(to_json).collect();
            if !commands.is_empty() {
                let id = change.id;
                let time = utc(tick.head.time_ms());
                let commands = Value::from(commands);
                writeln!(self.out, r#"{{"id":"{id}","time":"{time}","commands":{commands}}}"#)?;
                self.last = Some(id);
            }
        }
        Ok(self.out.flush()?)
    }
}

/// Whether a command has a selected key. A command without keys, such as a flush, always counts.
fn is_selected(selection: &Selection, command: flotilla_kv::Args<'_>) -> bool {
    let keys = resolve(command).ok().and_then(|spec| spec.keys(command).ok());
    let mut keys = keys.into_iter().flatten().peekable();
    keys.peek().is_none() || keys.any(|(_, key)| selection.has(command.database(), key))
}

/// A command as JSON. Each word is a string, or is in hex if it is no UTF-8.
fn to_json(command: flotilla_kv::Args<'_>) -> Value {
    let in_hex = |word| json!({ "hex": hex::encode(word) });
    let text = |word| str::from_utf8(word).map_or_else(|_| in_hex(word), Value::from);
    json!({ "db": command.database(), "args": command.iter().map(text).collect::<Vec<_>>() })
}

/// Whether printing has failed. An error of the network always has a context.
fn is_of_output(error: &anyhow::Error) -> bool {
    error.chain().count() == 1 && error.is::<std::io::Error>()
}
