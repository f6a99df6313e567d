//! `flotilla top`: shows which keys, clients and scripts cause the load, and which take the memory.
//!
//! One node answers `FLOTILLA TOP` for the whole cluster. The nodes measure only while somebody
//! repeats that command, so the first reply is empty, and this tool asks once a second.
//!
//! The names in a reply have no control characters (`node-clients/status/top.rs`).

use std::fmt::Write as _;
use std::io::{IsTerminal as _, Write as _};
use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail, ensure};
use chrono::DateTime;
use clap::{Args, ValueEnum};
use comfy_table::CellAlignment;
use flotilla_cli::client::Client;
use flotilla_cli::login::{Login, NodeLogin, Refused};
use flotilla_node::top::{Load, Memory, Size, Slow, Top as Report};

use crate::arguments::Contact;
use crate::status::{joined, table};

const ASK_EVERY: Duration = Duration::from_secs(1);
/// A node waits for a peer that has just hung, until it gives that peer up.
const REPLY_TIMEOUT: Duration = Duration::from_secs(10);
/// A single report covers at least this many seconds, and waits this long for the scan of the keys.
const SECONDS_MIN: f64 = 1.9;
const SCAN_TIMEOUT: Duration = Duration::from_secs(30);

/// `flotilla top`
#[derive(Debug, Args)]
pub struct Top {
    /// Show only this part
    part: Option<Part>,
    /// Rows of each table; a small terminal shows fewer
    #[arg(long, value_name = "N", default_value_t = 10)]
    #[arg(value_parser = clap::value_parser!(u8).range(1..=100))]
    count: u8,
    /// Print one report and end [default, unless the output is a terminal]
    #[arg(long, conflicts_with = "watch")]
    once: bool,
    /// Print a report each second, until Ctrl-C; with --json, one on each line
    #[arg(long)]
    watch: bool,
    /// Print JSON
    #[arg(long, conflicts_with = "part")]
    json: bool,
    #[command(flatten)]
    contact: Contact,
    #[command(flatten)]
    login: NodeLogin,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Part {
    /// The hottest keys and prefixes; the busiest clients, users, commands and scripts
    Load,
    /// The largest keys; the memory by prefix, type and index
    Memory,
    /// The slow logs of all nodes
    Slow,
}

/// The columns and the rows of the terminal.
pub type TerminalSize = (usize, usize);

/// Runs the subcommand. A single report exits with 1 if it lacks a node or a shard.
pub fn run(top: &Top, terminal_size: fn() -> Option<TerminalSize>) -> anyhow::Result<ExitCode> {
    let mut source = Source { top, login: top.login.read()?, client: None };
    let is_screen = std::io::stdout().is_terminal() && !top.json;
    let mut report = source.ask()?;
    if top.once || !(top.watch || is_screen) {
        return print_once(top, &mut source, report);
    }
    let mut trouble = String::new();
    loop {
        let text = if top.json {
            serde_json::to_string(&report)? + "\n"
        } else if is_screen {
            top.screen(&report, &trouble, terminal_size().unwrap_or((usize::MAX, usize::MAX)))
        } else {
            top.text(&report, top.count.into(), "\n") + "\n"
        };
        std::io::stdout().write_all(text.as_bytes())?;
        std::io::stdout().flush()?;
        std::thread::sleep(ASK_EVERY);
        trouble.clear();
        match source.ask() {
            Ok(next) => report = next,
            Err(error) if is_screen && !error.is::<Refused>() => {
                trouble = format!("the figures are old: {}\n", format!("{error:#}").escape_debug());
            }
            Err(error) => return Err(error),
        }
    }
}

/// Waits until the nodes have measured, and prints one report.
fn print_once(top: &Top, source: &mut Source<'_>, mut report: Report) -> anyhow::Result<ExitCode> {
    let lacks_keys = |it: &Report| top.shows(Part::Memory) && !it.memory.missing_shards.is_empty();
    let lacks_load = |it: &Report| top.shows(Part::Load) && it.seconds < SECONDS_MIN;
    let until = Instant::now() + SCAN_TIMEOUT;
    while (lacks_keys(&report) || lacks_load(&report)) && Instant::now() < until {
        std::thread::sleep(ASK_EVERY);
        report = source.ask()?;
    }
    let text = if top.json {
        serde_json::to_string_pretty(&report)? + "\n"
    } else {
        top.text(&report, top.count.into(), "\n")
    };
    std::io::stdout().write_all(text.as_bytes())?;
    let (nodes, shards) = (&report.silent_nodes, &report.memory.missing_shards);
    ensure!(
        nodes.is_empty(),
        "the report lacks node {}: see `flotilla status`",
        joined(nodes.iter())
    );
    ensure!(
        !lacks_keys(&report),
        "the report lacks the keys of shard {}: see `flotilla status`",
        joined(shards.iter())
    );
    Ok(ExitCode::SUCCESS)
}

/// The connection to any node of `--at`.
struct Source<'a> {
    top: &'a Top,
    login: Login,
    client: Option<Client>,
}

impl Source<'_> {
    /// Asks over the last connection, or else over a new one.
    fn ask(&mut self) -> anyhow::Result<Report> {
        let count = self.top.count.to_string();
        let command: [&[u8]; _] = [b"FLOTILLA", b"TOP", b"COUNT", count.as_bytes()];
        let reply = if let Some(Ok(reply)) = self.client.as_mut().map(|it| it.command(&command)) {
            reply
        } else {
            self.client = None;
            let client = self.login.connect(&self.top.contact.at, REPLY_TIMEOUT)?;
            self.client.insert(client).command(&command).context("no reply to FLOTILLA TOP")?
        };
        match reply.as_error() {
            Some(error) if error.starts_with("NOPERM") => {
                bail!(Refused(format!("{error}: grant +flotilla|top, or try another --user")))
            }
            Some(error) => bail!("the node answered FLOTILLA TOP with '{error}'"),
            None => serde_json::from_slice(reply.as_bytes().unwrap_or_default())
                .context("invalid reply to FLOTILLA TOP"),
        }
    }
}

impl Top {
    fn shows(&self, part: Part) -> bool {
        self.part.is_none_or(|only| only == part)
    }

    /// The text that replaces the last one on a terminal, with as many rows as fit.
    fn screen(&self, report: &Report, trouble: &str, (columns, rows): TerminalSize) -> String {
        let fits = |text: &String| text.lines().count() < rows;
        let counts = (1..=self.count.into()).rev();
        let mut texts = counts.map(|count| trouble.to_owned() + &self.text(report, count, "\n"));
        let text =
            texts.find(fits).unwrap_or_else(|| trouble.to_owned() + &self.text(report, 1, ""));
        // Each line erases its rest, and the end all lines below. A cleared screen would flicker.
        let mut screen = "\x1b[H".to_owned();
        for line in text.lines().take(rows.saturating_sub(1)) {
            screen.extend(line.chars().take(columns.saturating_sub(1)));
            screen.push_str("\x1b[K\n");
        }
        screen + "\x1b[J"
    }

    /// The tables with at most `count` rows each, and a `gap` before each. Omits the empty ones.
    fn text(&self, report: &Report, count: usize, gap: &str) -> String {
        let mut tables = Vec::new();
        if self.shows(Part::Load) {
            for (title, rows) in [
                ("key", &report.keys),
                ("prefix", &report.prefixes),
                ("client", &report.clients),
                ("host", &report.hosts),
                ("user", &report.users),
                ("command", &report.commands),
                ("script", &report.scripts),
            ] {
                let rows = rows.iter().take(count).map(|row| load_row(title, row));
                tables.push(aligned(["load", "calls/s", "bytes/s", title], rows));
            }
        }
        if self.shows(Part::Memory) {
            let Memory { largest_keys, prefixes, types, indexes, bytes, .. } = &report.memory;
            for (number, title, rows) in [
                ("length", "largest key", largest_keys),
                ("keys", "prefix", prefixes),
                ("keys", "type", types),
                ("", "index", indexes),
            ] {
                let rows = rows.iter().take(count).map(|row| size_row(title, row, *bytes));
                tables.push(aligned(["share", "memory", number, title], rows));
            }
        }
        if self.shows(Part::Slow) {
            let rows = report.slow_log.iter().flatten().take(count).map(slow_row);
            tables.push(aligned(["node", "at, UTC", "took", "slow command, and its client"], rows));
        }
        tables.into_iter().flatten().fold(self.heading(report), |text, it| text + gap + &it)
    }

    /// The totals, and all that the tables lack.
    fn heading(&self, report: &Report) -> String {
        let Memory { keys, bytes, age_seconds, missing_shards, .. } = &report.memory;
        let mut text = format!("nodes {}: ", joined(report.nodes.iter()));
        _ = match report.seconds {
            0.0 => write!(text, "measuring the load"),
            seconds => write!(text, "{:.0} commands/s in {seconds} s", report.commands_per_second),
        };
        _ = match missing_shards[..] {
            [] => writeln!(text, "; {keys} keys in {}, {age_seconds} s ago", size(*bytes as f64)),
            _ => writeln!(text, "; still counting shard {}", joined(missing_shards.iter())),
        };
        if !report.silent_nodes.is_empty() {
            let nodes = joined(report.silent_nodes.iter());
            _ = writeln!(text, "no answer from node {nodes}, whose clients are missing");
        }
        if self.part == Some(Part::Slow) && report.slow_log.as_ref().is_none_or(Vec::is_empty) {
            let is_withheld = report.slow_log.is_none();
            text +=
                if is_withheld { "the user lacks +slowlog|get\n" } else { "no slow commands\n" };
        }
        report.activities.iter().fold(text, |text, line| text + line + "\n")
    }
}

/// A table of three numbers and a name, whose columns line up with those of the other tables.
/// Returns `None` without rows.
fn aligned(header: [&str; 4], rows: impl Iterator<Item = [String; 4]>) -> Option<String> {
    const WIDTHS: [usize; 3] = [7, 10, 10];
    let mut table = table(header);
    table.add_rows(rows);
    for (column, width) in table.column_iter_mut().zip(WIDTHS) {
        let width = comfy_table::Width::Fixed(width as u16 + 2);
        column.set_constraint(comfy_table::ColumnConstraint::LowerBoundary(width));
        column.set_cell_alignment(CellAlignment::Right);
    }
    (table.row_count() > 0).then(|| table.trim_fmt() + "\n")
}

fn load_row(title: &str, row: &Load) -> [String; 4] {
    let mut name = named(title, &row.name, row.database);
    if let Some(client) = &row.client {
        _ = write!(name, "  id={} name={} user={}", client.id, client.name, client.user);
    }
    if let Some(text) = &row.text {
        _ = write!(name, "  {text}");
    }
    let calls = row.calls_per_second;
    let digits = usize::from(calls < 10.0);
    [format!("{:.1} %", row.percent), format!("{calls:.digits$}"), size(row.bytes_per_second), name]
}

fn size_row(title: &str, row: &Size, total_bytes: u64) -> [String; 4] {
    let mut name = named(title, &row.name, row.database);
    if let Some(type_name) = &row.type_name {
        _ = write!(name, "  ({type_name})");
    }
    let percent = 100.0 * row.bytes as f64 / total_bytes.max(1) as f64;
    let number = row.keys.or(row.length).map_or_default(|number| number.to_string());
    [format!("{percent:.1} %"), size(row.bytes as f64), number, name]
}

fn slow_row(Slow { node, unix_seconds, micros, command, client, user }: &Slow) -> [String; 4] {
    let time = DateTime::from_timestamp(unix_seconds.cast_signed(), 0).unwrap_or_default();
    let user = if user.is_empty() { String::new() } else { format!(" user={user}") };
    [
        node.to_string(),
        time.format("%T").to_string(),
        format!("{:.1} ms", *micros as f64 / 1_000.0),
        format!("{command}  ({client}{user})"),
    ]
}

/// A row's name, with its database unless that is 0.
fn named(title: &str, name: &str, database: Option<u8>) -> String {
    let name = match (title, name) {
        ("prefix", "") => "(keys without a prefix)".to_owned(),
        ("prefix", _) => format!("{name}*"),
        _ => name.to_owned(),
    };
    match database {
        Some(database @ 1..) => format!("{name}  (db {database})"),
        _ => name,
    }
}

fn size(bytes: f64) -> String {
    let mut units = [("GiB", 30), ("MiB", 20), ("KiB", 10)].into_iter();
    match units.find(|(_, bits)| bytes >= f64::from(1 << bits)) {
        Some((unit, bits)) => format!("{:.1} {unit}", bytes / f64::from(1 << bits)),
        None => format!("{bytes:.0} B"),
    }
}
