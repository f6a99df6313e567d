//! `LATENCY` and its subcommands, except `HELP`. Sources: the replies and graphs of Redis 7.0.
//!
//! This file only formats what `stats/timing` has recorded on this node. An event's *series* has
//! one sample for each second with a latency above `latency-monitor-threshold`, and is never empty.
//! The histograms count all commands, whatever that threshold.
//!
//! Unlike in Redis, a command's latency runs from its arrival to its reply, and so includes the
//! wait for a quorum.

use std::collections::{BTreeSet, VecDeque};
use std::fmt::Write;

use flotilla_kv::command::{self, LatencyVerb, Spec};
use flotilla_resp::encode;

use super::{Change, NodeAction, View, error_about, text};
use crate::connection::Client;
use crate::stats::timing::{Distribution, Sample, Series, Timing};

/// The number of samples per line of a graph.
const COLUMNS: usize = 80;
/// The rows of a graph, and the characters for the heights within a row.
const ROWS: usize = 4;
const HEIGHTS: [char; 3] = ['_', 'o', '#'];

/// Answers a `LATENCY` subcommand. `RESET` returns an action for the node.
#[expect(clippy::expect_used, reason = "a series begins with a sample")]
pub(super) fn reply(
    client: &Client,
    verb: LatencyVerb,
    view: &dyn View,
    out: &mut Vec<u8>,
) -> Change {
    let timing = view.timing();
    let event = client.args().get(2).unwrap_or_default();
    match verb {
        LatencyVerb::Latest => {
            encode::array_header(out, timing.spikes.all().len());
            for (event, series) in timing.spikes.all() {
                let last = series.samples.back().expect("a series begins with a sample");
                encode::array_header(out, 4);
                encode::bulk(out, event);
                sample(*last, out);
                encode::integer(out, series.max_millis as i64);
            }
        }
        LatencyVerb::History => {
            let samples = timing.spikes.of(event).map(|series| &series.samples);
            encode::array_header(out, samples.map_or(0, VecDeque::len));
            for one in samples.into_iter().flatten() {
                encode::array_header(out, 2);
                sample(*one, out);
            }
        }
        LatencyVerb::Graph => {
            if let Some(series) = timing.spikes.of(event) {
                text(out, &graph(event, series, view.now().wall_ms / 1_000));
            } else {
                let before = "ERR No samples available for event '";
                encode::error(out, error_about(before, event, "'"));
            }
        }
        LatencyVerb::Doctor => text(out, &diagnosis(view)),
        LatencyVerb::Histogram => histograms(client, timing, out),
        LatencyVerb::Reset => {
            let is_selected = |event: &str| {
                let mut events = client.args().iter().skip(2);
                client.args().len() == 2 || events.any(|requested| requested == event.as_bytes())
            };
            let reset_events =
                timing.spikes.all().map(|(event, _)| event).filter(|it| is_selected(it));
            let reset_events: Vec<&'static str> = reset_events.collect();
            encode::integer(out, reset_events.len() as i64);
            return NodeAction::ResetSpikes(reset_events).into();
        }
    }
    Change::default()
}

/// Writes a sample's time and latency, as two elements of the caller's array.
fn sample(sample: Sample, out: &mut Vec<u8>) {
    encode::integer(out, sample.unix_seconds as i64);
    encode::integer(out, sample.millis as i64);
}

/// Draws the samples as an ASCII graph, with each sample's age below it. `now` is in seconds since
/// 1970.
fn graph(event: &[u8], series: &Series, now: u64) -> String {
    let millis = |sample: &Sample| sample.millis;
    let highest = series.samples.iter().map(millis).max().unwrap_or(0);
    let lowest = series.samples.iter().map(millis).min().unwrap_or(0);
    let mut drawing = format!(
        "{} - high {highest} ms, low {lowest} ms (all time high {} ms)\n{}\n",
        String::from_utf8_lossy(event),
        series.max_millis,
        "-".repeat(COLUMNS),
    );
    let steps = ROWS * HEIGHTS.len();
    // For each sample: its height in steps, scaled from the lowest to the highest, and its age.
    let samples: Vec<(usize, String)> = series
        .samples
        .iter()
        .map(|sample| {
            let above = (sample.millis - lowest) as usize * steps;
            let step = above / (highest - lowest).max(1) as usize;
            (step.min(steps - 1), ago(now.saturating_sub(sample.unix_seconds)))
        })
        .collect();
    for samples in samples.chunks(COLUMNS) {
        for row in (0..ROWS).rev() {
            let letter = |(step, _): &(usize, String)| match step.checked_sub(row * HEIGHTS.len()) {
                None => ' ',
                Some(above) => HEIGHTS.get(above).copied().unwrap_or('|'),
            };
            drawing.extend(samples.iter().map(letter));
            drawing.push('\n');
        }
        drawing.push_str(&" ".repeat(samples.len()));
        drawing.push('\n');
        // The ages are written downwards, one letter in each line.
        let longest = samples.iter().map(|(_, ago)| ago.len()).max().unwrap_or(0);
        for line in 0..longest {
            let letter = |(_, ago): &(usize, String)| ago.chars().nth(line).unwrap_or(' ');
            drawing.extend(samples.iter().map(letter));
            drawing.push('\n');
        }
    }
    drawing
}

/// Formats an age in the largest unit that fits.
fn ago(seconds: u64) -> String {
    match seconds {
        ..60 => format!("{seconds}s"),
        60..3_600 => format!("{}m", seconds / 60),
        3_600..86_400 => format!("{}h", seconds / 3_600),
        _ => format!("{}d", seconds / 86_400),
    }
}

/// The report of `LATENCY DOCTOR`: a summary of the samples, with advice.
fn diagnosis(view: &dyn View) -> String {
    let spikes = &view.timing().spikes;
    if spikes.threshold_millis() == 0 {
        return "Latency monitoring is disabled on this node. Use 'CONFIG SET \
                latency-monitor-threshold <milliseconds>' to record latency spikes of at least \
                that length.\n"
            .to_owned();
    }
    if spikes.all().len() == 0 {
        let least = spikes.threshold_millis();
        return format!("No latency spike of {least} ms or more was recorded on this node.\n");
    }
    let mut lines = String::from("Latency spikes on this node, by event:\n\n");
    for (event, series) in spikes.all() {
        let count = series.samples.len() as u64;
        let average = series.samples.iter().map(|sample| sample.millis).sum::<u64>() / count.max(1);
        _ = writeln!(
            lines,
            "- {event}: in {count} different seconds, {average} ms on average, {} ms at most",
            series.max_millis
        );
    }
    lines.push_str(
        "\n`command` and `fast-command` measure how long clients waited for a reply; SLOWLOG GET \
         lists the slow commands. If ordinary writes are slow, check the disks of all nodes and \
         the links between them: a write must reach the disks of a majority. `turn` is one \
         iteration of the node's event loop, which delays all clients of the node: look for an \
         expensive command, or for other load on the CPU.\n",
    );
    lines
}

/// `LATENCY HISTOGRAM [command …]`: the named commands, or all that were called. A container
/// command stands for its subcommands.
fn histograms(client: &Client, timing: &Timing, out: &mut Vec<u8>) {
    let mut requested = BTreeSet::new();
    for name in client.args().iter().skip(2) {
        let Some(spec) = command::by_full_name(name) else { continue };
        requested.insert(spec.name);
        requested.extend(spec.subcommands.iter().map(|sub| sub.name));
    }
    let is_requested = |spec: &Spec| client.args().len() == 2 || requested.contains(spec.name);
    let all = timing.by_name();
    let all: Vec<_> = all.into_iter().filter(|(spec, _)| is_requested(spec)).collect();
    encode::map_header(out, all.len());
    for (spec, histogram) in all {
        encode::bulk(out, spec.name);
        distribution(histogram, out);
    }
}

/// Writes one command's map: its calls, and the cumulative counts by powers of two of microseconds.
fn distribution(histogram: &Distribution, out: &mut Vec<u8>) {
    let below = histogram.cumulative_counts();
    encode::map_header(out, 2);
    encode::bulk(out, "calls");
    encode::integer(out, histogram.total() as i64);
    encode::bulk(out, "histogram_usec");
    encode::map_header(out, below.len());
    for (micros, count) in below {
        encode::integer(out, micros as i64);
        encode::integer(out, count as i64);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The graph of Redis 7.0 for the same samples.
    #[test]
    fn samples_are_drawn() {
        let sample = |(unix_seconds, millis)| Sample { unix_seconds, millis };
        let samples = [(970, 10), (972, 21), (973, 40)].map(sample);
        let series = Series { samples: samples.into(), max_millis: 40 };
        let dashes = "-".repeat(80);
        let title = "command - high 40 ms, low 10 ms (all time high 40 ms)";
        let expected = format!("{title}\n{dashes}\n  #\n  |\n o|\n_||\n   \n310\nsss\n");
        assert_eq!(graph(b"command", &series, 973), expected);
    }
}
