//! The page: one table with a row for each workload and a column for each system.

use std::fmt::Write as _;

use serde_json::Value;

use super::measure::{Measurement, number};
use super::peers::Kind;
use super::syncs::Synced;

/// The table's columns before those of the peers.
const HEADER: &str = "| | Flotilla | p50 | CPU | rate × | busiest × |";

/// Renders all measurements as Markdown.
pub(super) fn markdown(all: &[Measurement], synced: &[Synced], foot: &str) -> String {
    let mut out = HEADER.to_owned();
    for kind in Kind::ALL {
        let _ = write!(out, " {} |", kind.title());
    }
    let columns = HEADER.matches('|').count() - 2 + Kind::ALL.len();
    let _ = writeln!(out, "\n|---|{}", "--:|".repeat(columns));
    for group in all.chunk_by(|a, b| a.point.group == b.point.group) {
        let _ = writeln!(out, "| **{}** {}", group[0].point.group.title(), "|".repeat(columns + 1));
        for row in group.chunk_by(|a, b| a.point == b.point) {
            out.push_str(&line(row));
        }
    }
    out.push_str("\nSyncs of each server while clients got their replies:");
    for Synced { system, replies, syncs } in synced {
        let syncs: Vec<String> = syncs.iter().map(ToString::to_string).collect();
        let _ = write!(out, " {system}: {} for {replies};", syncs.join(", "));
    }
    let _ = write!(out, "\n\n{foot}\n");
    out.push_str(&remarks(all));
    out
}

/// Renders one workload: Flotilla as measured against the first peer, then each peer.
fn line(row: &[Measurement]) -> String {
    let ours = &row[0].ours;
    let times = |of| {
        number(ours, &format!("/ratios/{of}/median"))
            .map_or_else(|| "–".to_owned(), |it| format!("{it:.2}"))
    };
    let mut out = format!(
        "| {} | {} | {} | {} | {} | {} |",
        row[0].point.title,
        speed(ours),
        micros(number(ours, "/latency_micros/p50")),
        micros(number(ours, "/cpu_micros_per_operation/servers")),
        times("operations_per_second"),
        times("busiest_server_cpu"),
    );
    for kind in Kind::ALL {
        let theirs = row.iter().find(|one| one.peer == Some(kind));
        let theirs = theirs.and_then(|one| one.theirs.as_ref());
        let _ = write!(out, " {} |", theirs.map_or_else(|| "–".to_owned(), speed));
    }
    out + "\n"
}

/// Operations per second and p99.
fn speed(row: &Value) -> String {
    format!(
        "{} · {}",
        thousands(number(row, "/operations_per_second").unwrap_or_default()),
        micros(number(row, "/latency_micros/p99")),
    )
}

/// Renders the caveats. A noisy machine causes several per row, so these are only counted.
fn remarks(all: &[Measurement]) -> String {
    let mut out = String::new();
    let loud = all.iter().filter(|one| one.caveats.iter().any(|what| is_noise(what))).count();
    if loud > 0 {
        let _ = write!(
            out,
            "\n**The machine was not quiet** in {loud} of {} measurements: others used it, or \
             probes before and after a run were off. The ratios of neighbouring runs say more than \
             the numbers beside them.\n",
            all.len()
        );
    }
    let mut others = caveats(all);
    others.retain(|caveat| !is_noise(caveat));
    if !others.is_empty() {
        out.push_str("\n**Not to be quoted:**\n\n");
        for caveat in others {
            let _ = writeln!(out, "- {caveat}");
        }
    }
    out
}

/// Whether a caveat of `flotilla bench` concerns the machine rather than the measured server.
fn is_noise(caveat: &str) -> bool {
    caveat.contains(" rounds were disturbed; ") || caveat.ends_with(" % of the time to others")
}

/// The distinct caveats of all rows.
pub(super) fn caveats(all: &[Measurement]) -> Vec<String> {
    let mut caveats: Vec<String> = all
        .iter()
        .flat_map(|one| one.caveats.iter().map(|what| format!("{}: {what}", one.point.title)))
        .collect();
    caveats.sort_unstable();
    caveats.dedup();
    caveats
}

fn thousands(number: f64) -> String {
    let digits = format!("{number:.0}");
    let mut out = String::new();
    for (at, digit) in digits.chars().enumerate() {
        if at > 0 && (digits.len() - at).is_multiple_of(3) {
            out.push(',');
        }
        out.push(digit);
    }
    out
}

fn micros(micros: Option<f64>) -> String {
    match micros {
        None => "?".to_owned(),
        Some(micros) if micros < 9.95 => format!("{micros:.1} µs"),
        Some(micros) if micros < 999.5 => format!("{micros:.0} µs"),
        Some(micros) => format!("{:.1} ms", micros / 1_000.0),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::bench_vs::options::Options;
    use crate::bench_vs::points::Group;
    use serde_json::json;

    fn row(throughput: f64) -> Value {
        json!({
            "operations_per_second": throughput,
            "latency_micros": { "p50": 8.04, "p99": 123.4, "p999": 1_234.0 },
            "cpu_micros_per_operation": { "servers": null },
        })
    }

    /// A row of this group, measured beside all peers.
    fn measured(group: Group) -> Vec<Measurement> {
        let options: Options = crate::parsed("").expect("nothing is right");
        let point = group.points(&options).remove(0);
        let ratio = json!({ "median": 1.5, "interval": [1.4, 1.62], "pairs": 7 });
        let one = |peer: Kind| {
            let mut ours = row(1_234_567.0);
            ours["ratios"] = json!({ "operations_per_second": ratio, "p99": ratio });
            Measurement {
                point: point.clone(),
                peer: Some(peer),
                ours,
                theirs: Some(row(2_000.0)),
                caveats: vec!["it was loud".to_owned()],
            }
        };
        Kind::ALL.map(one).to_vec()
    }

    #[test]
    fn a_workload_has_a_row_and_a_system_a_column() {
        let synced = [Synced { system: "redis".to_owned(), replies: 100, syncs: vec![101] }];
        let mut all = measured(Group::Default);
        all.pop();
        let page = markdown(&all, &synced, "a machine");
        for line in [
            "| | Flotilla | p50 | CPU | rate × | busiest × | redis-server | etcd |",
            "|---|--:|--:|--:|--:|--:|--:|--:|",
            "| **Three nodes, one shard** ||||||||",
            "| SET | 1,234,567 · 123 µs | 8.0 µs | ? | 1.50 | – | \
             2,000 · 123 µs | – |",
            "Syncs of each server while clients got their replies: redis: 101 for 100;",
            "- SET: it was loud",
        ] {
            assert!(page.lines().any(|one| one == line), "{line}\nis not in\n{page}");
        }
    }

    #[test]
    fn noise_is_told_once_and_what_went_wrong_in_full() {
        let mut all = measured(Group::Default);
        let noise = "redis 7, set: 3 of 6 rounds were disturbed; the first: a probe was off";
        all[0].caveats = vec![noise.to_owned()];
        let told = remarks(&all);
        assert!(told.contains("was not quiet** in 1 of 2 measurements"), "{told}");
        assert!(!told.contains("redis 7") && told.ends_with(": it was loud\n"), "{told}");
        all.truncate(1);
        assert!(!remarks(&all).contains("Not to be quoted"));
    }
}
