//! The results of one run of one system, and the summary of several runs.
//!
//! `measure.rs` builds a [`Row`] from each run's counters and two samples of CPU time. In a *closed
//! loop* each connection waits for its replies; `arrivals.rs` has the open loop. A row is also the
//! JSON of the report, whose fields are a released interface.
//!
//! Invariant: a summary takes its speed from one real run, but hides no error or disturbance of any
//! run.
//!
//! *Steal time* is the CPU time that a hypervisor has given to other machines. `noise.rs` decides
//! whether a run is disturbed.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::Serialize;

use super::distribution::Distribution;
use super::processes::Sample;
use super::ratio::Ratios;
use super::requests::Kind;
use super::system::System;
use super::tally::Tally;
use super::workload::Mix;

/// Steal time above this percentage counts as noise.
pub(crate) const STEAL_PERCENT_MAX: f64 = 1.0;

/// The results of a system under one workload: the run with the median throughput in a closed loop,
/// or with the median p99 in an open loop. The error counts cover all runs.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Row {
    /// The system, with its version.
    pub(crate) system: String,
    /// The addresses that the connections used.
    pub(crate) targets: Vec<String>,
    /// The workload's name on the command line.
    pub(crate) workload: &'static str,
    /// The workload's name in the table.
    #[serde(skip)]
    pub(crate) label: String,
    /// The fraction of reads, from 0 to 1.
    pub(crate) read_share: f64,
    /// The key distribution.
    pub(crate) distribution: &'static str,
    /// The offered operations per second in an open loop; `None` in a closed loop.
    pub(crate) offered_per_second: Option<f64>,
    /// Operations that completed without an error.
    pub(crate) operations: u64,
    /// Reads that found no value.
    pub(crate) nulls: u64,
    /// The fraction of reads that found a value, the mean of all runs; only in a cache workload.
    pub(crate) hit_ratio: Option<f64>,
    /// Operations that ended with an error.
    pub(crate) errors: u64,
    /// Operations without a reply at the end.
    pub(crate) unanswered: u64,
    /// Connections that broke.
    pub(crate) broken_connections: u64,
    /// The message of the first error or broken connection.
    pub(crate) first_trouble: Option<String>,
    /// The duration of the run.
    pub(crate) seconds: f64,
    /// Operations per second.
    pub(crate) operations_per_second: f64,
    /// Latency from the time an operation was due, in microseconds.
    pub(crate) latency_micros: Latency,
    /// Latency from the time an operation was sent; only in an open loop.
    pub(crate) service_micros: Option<Latency>,
    /// The latencies of each kind, if there is more than one.
    pub(crate) latency_micros_of: BTreeMap<&'static str, Latency>,
    /// The longest time without a completed operation.
    pub(crate) longest_gap_millis: f64,
    /// Microseconds of CPU time.
    pub(crate) cpu_micros_per_operation: Cpu,
    /// Steal time as a percentage of all CPU time; the maximum over all runs.
    pub(crate) steal_percent: f64,
    /// The CPU time of other processes as a percentage of all CPU time; `None` if unknown.
    pub(crate) foreign_percent: Option<f64>,
    /// The disturbance of this run, or of the first disturbed run in a summary.
    pub(crate) disturbed_by: Option<String>,
    /// The number of disturbed runs among those that this row summarizes.
    pub(crate) disturbed_rounds: usize,
    /// Operations per second of all rounds, this one too, in the order measured.
    pub(crate) rounds: Vec<f64>,
    /// Operations per second relative to `redis-server` in the same round, the median of rounds.
    pub(crate) ratio_to_redis: Option<f64>,
    /// This system relative to the other one.
    pub(crate) ratios: Option<Ratios>,
    /// The latencies of all rounds.
    #[serde(skip)]
    pub(crate) histogram: Distribution,
}

/// Latency percentiles, in microseconds.
#[derive(Clone, Copy, Debug, Serialize)]
pub(crate) struct Latency {
    /// The number of operations measured, which excludes those in flight at the start.
    pub(crate) requests: u64,
    pub(crate) mean: f64,
    pub(crate) p50: f64,
    pub(crate) p90: f64,
    pub(crate) p99: f64,
    pub(crate) p999: f64,
    pub(crate) p9999: f64,
    pub(crate) max: f64,
}

/// Microseconds of CPU time per operation; `None` where it can't be known.
#[derive(Clone, Copy, Debug, Serialize)]
pub(crate) struct Cpu {
    /// The time of all servers together.
    pub(crate) servers: Option<f64>,
    /// The time of the busiest server, which limits a cluster with one server per machine.
    pub(crate) busiest_server: Option<f64>,
    /// The time of this process.
    pub(crate) generator: Option<f64>,
    /// The time of the whole machine except this process: servers, kernel threads and everything
    /// else.
    pub(crate) machine_without_generator: Option<f64>,
}

impl Latency {
    /// Summarizes a histogram.
    pub(crate) fn of(histogram: &Distribution) -> Self {
        let quantile = |share| micros(histogram.quantile(share));
        Self {
            requests: histogram.count(),
            mean: micros(histogram.mean()),
            p50: quantile(0.5),
            p90: quantile(0.9),
            p99: quantile(0.99),
            p999: quantile(0.999),
            p9999: quantile(0.9999),
            max: micros(histogram.max()),
        }
    }
}

fn micros(time: Duration) -> f64 {
    time.as_nanos() as f64 / 1_000.0
}

impl Row {
    /// Builds the row of one run; `rate` is the offered rate of an open loop. The samples are from
    /// before and after the run.
    pub(crate) fn new(
        system: &System,
        mix: &Mix,
        rate: Option<f64>,
        tally: &Tally,
        (before, after): (Sample, Sample),
    ) -> Self {
        let seconds = tally.elapsed.as_secs_f64();
        let spent = |time: fn(&Sample) -> Option<Duration>| {
            time(&after).zip(time(&before)).map(|(after, before)| after.saturating_sub(before))
        };
        // The time for each completed operation.
        let each = |time: Duration| micros(time) / tally.answered.max(1) as f64;
        let servers = before
            .servers
            .iter()
            .zip(&after.servers)
            .map(|(before, after)| after.saturating_sub(*before));
        let generator = spent(|sample| sample.generator);
        let machine = spent(|sample| sample.machine).zip(generator);
        let processors = after.processors as f64;
        // A share of the time of all processors.
        let percent = |time: Duration| 100.0 * time.as_secs_f64() / (seconds * processors);
        let throughput = tally.answered as f64 / seconds;
        let hit_ratio = tally.hits as f64 / (tally.hits + tally.nulls).max(1) as f64;
        let histogram = tally.latencies();
        let kinds = Kind::ALL.map(|kind| (kind.name(), tally.latencies_of(kind)));
        let latency_micros_of: BTreeMap<_, _> = (kinds.into_iter())
            .filter(|(_, one)| one.count() > 0 && one.count() < histogram.count())
            .map(|(name, one)| (name, Latency::of(one)))
            .collect();
        Self {
            system: system.name.clone(),
            targets: system.targets.iter().map(ToString::to_string).collect(),
            workload: mix.name,
            label: mix.label(),
            // The rate limiter takes the share of the reads, but writes.
            read_share: if mix.read == Kind::Limit { 0.0 } else { mix.reads },
            distribution: mix.distribution.name(),
            offered_per_second: rate,
            operations: tally.answered,
            nulls: tally.nulls,
            hit_ratio: (mix.read == Kind::CacheAside).then_some(hit_ratio),
            errors: tally.errors,
            unanswered: tally.unanswered,
            broken_connections: tally.broken,
            first_trouble: tally.first_trouble.clone(),
            seconds,
            operations_per_second: throughput,
            latency_micros: Latency::of(&histogram),
            service_micros: tally.service.as_ref().map(Latency::of),
            latency_micros_of,
            longest_gap_millis: micros(tally.longest_gap) / 1_000.0,
            cpu_micros_per_operation: Cpu {
                servers: servers.clone().reduce(Duration::saturating_add).map(each),
                busiest_server: servers.max().map(each),
                generator: generator.map(each),
                machine_without_generator: machine
                    .map(|(machine, generator)| each(machine.saturating_sub(generator))),
            },
            steal_percent: spent(|sample| sample.stolen).map_or(0.0, percent),
            foreign_percent: spent(|sample| sample.foreign).map(percent),
            disturbed_by: None,
            disturbed_rounds: 0,
            rounds: vec![throughput],
            ratio_to_redis: None,
            ratios: None,
            histogram,
        }
    }

    /// Returns the median of at least one row, with the throughputs, latencies and errors of all
    /// rows.
    pub(crate) fn median(rows: &[Self]) -> Self {
        let rank = |row: &Self| match row.offered_per_second {
            None => row.operations_per_second,
            Some(_) => row.latency_micros.p99,
        };
        let mut sorted: Vec<&Self> = rows.iter().collect();
        sorted.sort_by(|a, b| rank(a).total_cmp(&rank(b)));
        // Of an even number of runs, the lower of the middle two.
        let mut row = sorted[(sorted.len() - 1) / 2].clone();
        row.rounds = rows.iter().map(|row| row.operations_per_second).collect();
        let sum = |of: fn(&Self) -> u64| -> u64 { rows.iter().map(of).sum() };
        row.nulls = sum(|row| row.nulls);
        row.hit_ratio = rows.iter().map(|row| Some(row.hit_ratio? / rows.len() as f64)).sum();
        row.errors = sum(|row| row.errors);
        row.unanswered = sum(|row| row.unanswered);
        row.broken_connections = sum(|row| row.broken_connections);
        row.first_trouble = rows.iter().find_map(|row| row.first_trouble.clone());
        row.steal_percent = rows.iter().map(|row| row.steal_percent).fold(0.0, f64::max);
        row.disturbed_by = rows.iter().find_map(|row| row.disturbed_by.clone());
        row.disturbed_rounds = rows.iter().filter(|row| row.disturbed_by.is_some()).count();
        row.histogram = Distribution::default();
        for one in rows {
            row.histogram.add(&one.histogram);
        }
        row
    }

    /// The reasons not to quote this row.
    pub(crate) fn caveats(&self) -> impl Iterator<Item = String> {
        let of = format!("{}, {}", self.system, self.label);
        let trouble = self.first_trouble.clone().unwrap_or_default();
        let errors = (self.errors + self.broken_connections > 0).then(|| {
            let errors = self.errors;
            let broken = self.broken_connections;
            format!("{of}: {errors} errors, {broken} broken connections; the first: {trouble}")
        });
        let silent = self.rounds.iter().filter(|throughput| **throughput == 0.0).count();
        let nothing = (silent > 0).then(|| {
            let rounds = self.rounds.len();
            format!("{of}: nothing was answered in {silent} of {rounds} rounds")
        });
        let nulls = (self.nulls > 0 && self.hit_ratio.is_none())
            .then(|| format!("{of}: {} keys were missing", self.nulls));
        let behind = (self.unanswered > 0 && self.broken_connections == 0).then(|| {
            format!(
                "{of}: the server fell behind, {} operations were not answered",
                self.unanswered
            )
        });
        let stolen = (self.steal_percent > STEAL_PERCENT_MAX).then(|| {
            format!("{of}: the host gave {:.1} % of the time to others", self.steal_percent)
        });
        let disturbed = self.disturbed_by.as_ref().map(|what| {
            let disturbed = self.disturbed_rounds;
            let rounds = self.rounds.len();
            format!("{of}: {disturbed} of {rounds} rounds were disturbed; the first: {what}")
        });
        [errors, nothing, nulls, behind, stolen, disturbed].into_iter().flatten()
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use crate::wire::Protocol;
    use std::time::Instant;

    fn system() -> System {
        let targets = vec![std::net::SocketAddr::from(([127, 0, 0, 1], 7001))];
        let (name, protocol) = ("flotilla 0".to_owned(), Protocol::Redis);
        System { name, targets, pids: vec![1], ..System::unknown(protocol) }
    }

    fn sample(millis: u64) -> Sample {
        let time = |millis| Some(Duration::from_millis(millis));
        Sample {
            servers: [millis / 4, millis * 3 / 4].map(Duration::from_millis).into(),
            generator: time(millis / 2),
            machine: time(millis * 2),
            stolen: time(millis / 20),
            foreign: None,
            processors: 5,
        }
    }

    /// A run of two seconds, each operation 100 µs.
    pub(crate) fn row(answered: u64, errors: u64) -> Row {
        let start = Instant::now();
        let mut tally = Tally::new(start, false);
        for _ in 0..answered {
            let now = start + Duration::from_micros(100);
            tally.count_answer(Kind::Write, start, start, now);
        }
        tally.errors = errors;
        tally.elapsed = Duration::from_secs(2);
        Row::new(&system(), &Mix::of_share(0.0), None, &tally, (sample(1_000), sample(2_000)))
    }

    #[test]
    fn costs_are_per_operation() {
        let row = row(10_000, 0);
        let cpu = row.cpu_micros_per_operation;
        assert_eq!(cpu.servers, Some(100.0));
        assert_eq!(cpu.busiest_server, Some(75.0));
        assert_eq!(cpu.generator, Some(50.0));
        assert_eq!(cpu.machine_without_generator, Some(150.0));
        assert!((row.operations_per_second - 5_000.0).abs() < 1e-9);
        assert!((row.latency_micros.p99 - 100.0).abs() < 1e-9);
        assert!((row.steal_percent - 0.5).abs() < 1e-9, "50 ms of two seconds of five processors");
        assert!(row.latency_micros_of.is_empty(), "there is one kind only");
        assert_eq!(row.caveats().count(), 0);
    }

    #[test]
    fn the_median_row_is_whole_and_remembers_the_others() {
        let mut rows = [row(30, 0), row(10, 0), row(20, 0)];
        rows[1].disturbed_by = Some("a build".to_owned());
        let median = Row::median(&rows);
        assert_eq!((median.operations, median.rounds.clone()), (20, vec![15.0, 5.0, 10.0]));
        assert_eq!(median.histogram.count(), 60);
        let caveats: Vec<_> = median.caveats().collect();
        let expected = "flotilla 0, set: 1 of 3 rounds were disturbed; the first: a build";
        assert_eq!(caveats, [expected]);
    }

    #[test]
    fn the_median_row_tells_the_trouble_of_all() {
        let mut rows = [row(30, 0), row(20, 0), row(0, 2), row(40, 1), row(10, 0)];
        rows[2].first_trouble = Some("it was loud".to_owned());
        (rows[0].unanswered, rows[4].nulls, rows[4].steal_percent) = (4, 5, 1.5);
        let median = Row::median(&rows);
        assert_eq!((median.operations, median.errors, median.unanswered), (20, 3, 4));
        let caveats: Vec<_> = median.caveats().collect();
        let expected = [
            "flotilla 0, set: 3 errors, 0 broken connections; the first: it was loud",
            "flotilla 0, set: nothing was answered in 1 of 5 rounds",
            "flotilla 0, set: 5 keys were missing",
            "flotilla 0, set: the server fell behind, 4 operations were not answered",
            "flotilla 0, set: the host gave 1.5 % of the time to others",
        ];
        assert_eq!(caveats, expected);
    }

    #[test]
    fn in_an_open_loop_the_median_is_that_of_the_tail() {
        let mut rows = [row(3, 0), row(1, 0), row(2, 0)];
        for (row, p99) in rows.iter_mut().zip([1.0, 2.0, 3.0]) {
            row.offered_per_second = Some(1.0);
            row.latency_micros.p99 = p99;
        }
        assert_eq!(Row::median(&rows).operations, 1);
    }

    #[test]
    fn trouble_is_a_caveat() {
        let caveats: Vec<_> = row(0, 7).caveats().collect();
        assert_eq!(caveats.len(), 2, "{caveats:?}");
        assert!(caveats[0].contains("7 errors"), "{caveats:?}");
    }
}
