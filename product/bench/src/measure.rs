//! Measures systems in interleaved runs.
//!
//! Compared systems alternate within one session, A B B A …, because a machine's performance
//! changes from minute to minute; the CPU time per operation changes least. A round of two systems
//! is a pair.
//!
//! `lib.rs` fills the systems with keys, and then measures each workload (a [`Mix`]). A run has new
//! connections, a warm-up, and then the measured load. With `--gate`, `noise.rs` judges each run,
//! and a round is repeated if noise has *disturbed* a run. A round is kept or repeated as a whole,
//! so its runs stay paired.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use anyhow::{Context as _, bail};
use flotilla_cli::progress::Progress;

use super::arrivals::{Arrivals, Rate};
use super::generator::{Generator, Load, Until};
use super::noise::{self, Gate};
use super::options::Bench;
use super::processes::Sample;
use super::ratio::Ratios;
use super::requests::Requests;
use super::row::Row;
use super::system::System;
use super::tally::Tally;
use super::workload::Mix;

/// The number of connections that write the keys before the measurement.
const FILL_CONNECTIONS: usize = 16;
/// The pipeline depth of each of the [`FILL_CONNECTIONS`]; lower if values are large.
const FILL_PIPELINE: usize = 64;
/// The maximum value bytes in flight per connection while the keys are written.
const FILL_BYTES: usize = 256 << 10;

/// The state shared by all measurements.
#[derive(Debug)]
pub(crate) struct Session<'a> {
    bench: &'a Bench,
    systems: &'a [System],
    interrupted: Arc<AtomicBool>,
    /// The probes of `--gate`.
    gate: Option<Gate>,
    progress: Progress,
}

/// The results of one workload.
#[derive(Debug, Default)]
pub(crate) struct Measured {
    /// For each system, the row that summarizes all rounds.
    pub(crate) rows: Vec<Row>,
    /// All rounds of the first system, then of the next.
    pub(crate) runs: Vec<Row>,
}

impl<'a> Session<'a> {
    /// Creates a session. Setting `interrupted` aborts any run.
    pub(crate) fn new(
        bench: &'a Bench,
        systems: &'a [System],
        interrupted: Arc<AtomicBool>,
    ) -> Self {
        let gate = bench.gate.then(|| Gate::new(&bench.redis_data));
        Self { bench, systems, interrupted, gate, progress: Progress::new() }
    }

    /// Writes every key to every system once, unless `--filled` is given.
    pub(crate) fn fill(&mut self) -> anyhow::Result<()> {
        let Bench { keys, value_bytes, filled, .. } = *self.bench;
        for system in self.systems {
            system.check_slot_map(keys)?;
            if filled {
                continue;
            }
            let pipeline = (FILL_BYTES / value_bytes.most().max(1)).clamp(1, FILL_PIPELINE);
            let mut requests =
                Requests::fill(keys, value_bytes).with_slot_map(system.slot_map.clone());
            let connections = FILL_CONNECTIONS.max(system.targets.len());
            let mut generator = self.connect(system, connections, pipeline)?;
            let mut watch = |tally: &Tally| {
                let done = tally.answered;
                self.progress.show(|| format!("{}: {done} of {keys} keys set", system.name));
            };
            let filled = generator.run_closed(&mut requests, Until::Ended(keys), &mut watch);
            let tally = filled.with_context(|| format!("setting the keys in {}", system.name))?;
            if let Some(trouble) = tally.first_trouble {
                bail!("setting the keys in {}: {trouble}", system.name);
            }
            if generator.finish()?.unanswered > 0 {
                bail!("setting the keys in {}: a server stopped responding", system.name);
            }
        }
        self.progress.clear();
        Ok(())
    }

    /// Runs all rounds of one workload; `number` is the workload's position. Disturbed rounds at
    /// most double the number of rounds.
    pub(crate) fn measure(&mut self, mix: &Mix, number: usize) -> anyhow::Result<Measured> {
        let rounds = self.bench.rounds();
        let mut quiet = Vec::new();
        let mut disturbed = Vec::new();
        let rates = self.rates(mix, number)?;
        let turns_max = if self.gate.is_some() { 2 * rounds } else { rounds };
        for turn in 0..turns_max {
            if quiet.len() == rounds {
                break;
            }
            let round = self.round(mix, &rates, number, turn)?;
            match round.iter().find_map(|row| row.disturbed_by.clone()) {
                None => quiet.push(round),
                Some(what) => {
                    self.progress.say(&format!("{}, round {}: {what}", mix.label(), turn + 1));
                    disturbed.push(round);
                }
            }
        }
        // With too few quiet rounds, use the disturbed ones too; the report flags them.
        if quiet.len() < rounds {
            quiet.extend(disturbed);
        }
        self.progress.clear();
        Ok(Measured::of_rounds(&quiet, self.bench.vs_redis))
    }

    /// Runs each system once, and returns the rows in the order of the systems. `turn` counts the
    /// workload's rounds, including the disturbed ones.
    fn round(
        &mut self,
        mix: &Mix,
        rates: &[Option<f64>],
        number: usize,
        turn: usize,
    ) -> anyhow::Result<Vec<Row>> {
        let mut order: Vec<usize> = (0..self.systems.len()).collect();
        // The systems take turns in going first.
        if (turn + number) % 2 == 1 {
            order.reverse();
        }
        let mut rows = vec![None; order.len()];
        for at in order {
            let system = &self.systems[at];
            // All systems get the same requests, and each round gets different ones.
            let seed = ((number as u64) << 32) | turn as u64;
            let what = format!("{}, round {}: {}", mix.label(), turn + 1, system.name);
            let row = self.run(system, mix, rates[at], seed, &what);
            rows[at] = Some(row.with_context(|| format!("measuring {}", system.name))?);
        }
        Ok(rows.into_iter().flatten().collect())
    }

    /// The offered rate for each system; `None` in a closed loop. A share of the peak first takes a
    /// closed run of each system.
    fn rates(&mut self, mix: &Mix, number: usize) -> anyhow::Result<Vec<Option<f64>>> {
        let systems = self.systems;
        let rate = |system: &System| match self.bench.rate {
            None => Ok(None),
            Some(Rate::PerSecond(rate)) => Ok(Some(rate)),
            Some(Rate::OfPeak(share)) => {
                let what = format!("{}, the peak: {}", mix.label(), system.name);
                // Use a seed that no round uses.
                let seed = ((number as u64) << 32) | u64::from(u32::MAX);
                let row = self.run(system, mix, None, seed, &what);
                let row = row.with_context(|| format!("measuring the peak of {}", system.name))?;
                if row.operations == 0 {
                    bail!("{} completed no operations: peak rate unknown", system.name);
                }
                Ok(Some(share * row.operations_per_second))
            }
        };
        systems.iter().map(rate).collect()
    }

    /// Measures one run: in an open loop at `rate`, or else in a closed loop. `what` names the run
    /// in the progress line.
    fn run(
        &mut self,
        system: &System,
        mix: &Mix,
        rate: Option<f64>,
        seed: u64,
        what: &str,
    ) -> anyhow::Result<Row> {
        let Bench { connections, pipeline, keys, value_bytes, warmup, .. } = *self.bench;
        let before = self.probe()?;
        let mut generator = self.connect(system, connections, pipeline)?;
        let mut requests =
            Requests::random(keys, value_bytes, mix, seed).with_slot_map(system.slot_map.clone());
        let warmup = Duration::from_secs_f64(warmup);
        if !warmup.is_zero() {
            // The warm-up has a schedule of its own.
            self.put_load(&mut generator, &mut requests, rate, Span::Time(warmup), !seed, what)?;
        }
        // *Foreign* CPU time, that of unrelated processes, shows a disturbed run. The other system
        // of a comparison uses a little time while it is idle, which must not count as foreign.
        let known: Vec<u32> = self.systems.iter().flat_map(|one| one.pids.clone()).collect();
        let sample = Sample::take(&system.pids, &known);
        let span = match self.bench.requests {
            Some(count) => Span::Count(count),
            None => Span::Time(Duration::from_secs_f64(self.bench.seconds)),
        };
        let mut tally = self.put_load(&mut generator, &mut requests, rate, span, seed, what)?;
        let samples = (sample, Sample::take(&system.pids, &known));
        let rest = generator.finish()?;
        // An open loop has already counted its unanswered requests.
        if rate.is_none() {
            tally.unanswered += rest.unanswered;
        }
        // The last tally includes all connections that broke earlier.
        tally.broken = rest.broken;
        tally.first_trouble = tally.first_trouble.or(rest.first_trouble);
        let after = self.probe()?;
        let mut row = Row::new(system, mix, rate, &tally, samples);
        if self.gate.is_some() {
            row.disturbed_by = before.or(after).or_else(|| noise::disturbance(&row));
        }
        Ok(row)
    }

    /// Probes the machine if `--gate` asks for that. Returns the disturbance that the probe shows,
    /// if any.
    fn probe(&mut self) -> anyhow::Result<Option<String>> {
        self.gate.as_mut().map_or(Ok(None), Gate::probe)
    }

    /// Runs the load for a span, and shows its progress. `seed` fixes the schedule of an open loop.
    fn put_load(
        &mut self,
        generator: &mut Generator,
        requests: &mut Requests,
        rate: Option<f64>,
        span: Span,
        seed: u64,
        what: &str,
    ) -> anyhow::Result<Tally> {
        let mut watch = |tally: &Tally| {
            self.progress.show(|| {
                let seconds = tally.start().elapsed().as_secs_f64();
                let done = tally.answered as f64 / seconds;
                format!("{what}: {seconds:.1} s of {span}, {done:.0} per second")
            });
        };
        match (rate, span) {
            (None, Span::Time(time)) => {
                generator.run_closed(requests, Until::Elapsed(time), &mut watch)
            }
            (None, Span::Count(count)) => {
                generator.run_closed(requests, Until::Ended(count), &mut watch)
            }
            (Some(rate), Span::Time(time)) => {
                generator.run_open(requests, Arrivals::within(time, rate, seed), &mut watch)
            }
            (Some(rate), Span::Count(count)) => {
                generator.run_open(requests, Arrivals::counted(count, rate, seed), &mut watch)
            }
        }
    }

    fn connect(
        &self,
        system: &System,
        connections: usize,
        pipeline: usize,
    ) -> anyhow::Result<Generator> {
        Generator::connect(&Load {
            servers: &system.targets,
            connections,
            pipeline,
            value_bytes_max: self.bench.value_bytes.most(),
            protocol: system.protocol,
            login: &system.login,
            interrupted: &self.interrupted,
        })
    }
}

/// The length of a run.
#[derive(Clone, Copy, Debug)]
enum Span {
    Time(Duration),
    Count(u64),
}

impl std::fmt::Display for Span {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Time(time) => write!(formatter, "{} s", time.as_secs_f64()),
            Self::Count(count) => write!(formatter, "{count} operations"),
        }
    }
}

impl Measured {
    /// Summarizes rounds, each of which has one run of every system. Of two systems, the first
    /// one's row gets the ratios to the second.
    fn of_rounds(rounds: &[Vec<Row>], is_vs_redis: bool) -> Self {
        let systems = rounds.first().map_or(0, Vec::len);
        let runs: Vec<Vec<Row>> =
            (0..systems).map(|at| rounds.iter().map(|round| round[at].clone()).collect()).collect();
        let mut rows: Vec<Row> = runs.iter().map(|runs| Row::median(runs)).collect();
        if let ([ours, _], [our_runs, their_runs]) = (&mut rows[..], &runs[..]) {
            let ratios = Ratios::of_runs(our_runs, their_runs);
            if is_vs_redis {
                ours.ratio_to_redis = ratios.operations_per_second.map(|ratio| ratio.median);
            }
            ours.ratios = Some(ratios);
        }
        Self { rows, runs: runs.concat() }
    }
}

#[cfg(test)]
mod tests {
    use std::thread;

    use clap::{Args as _, FromArgMatches as _};

    use super::*;
    use crate::generator::tests::{listen, serve};
    use crate::row;
    use crate::wire::Protocol;

    #[test]
    fn a_connection_that_breaks_in_the_warmup_is_told() {
        let (listener, server) = listen();
        let thread = thread::spawn(move || {
            drop(listener.accept().expect("a connection"));
            serve(listener, b"+OK\r\n", |_| ()).join().expect("the server ends")
        });
        let args = "bench --connections 2 --seconds 0.05 --warmup 0.05";
        let flags =
            Bench::augment_args(clap::Command::new("bench")).get_matches_from(args.split(' '));
        let bench = Bench::from_arg_matches(&flags).expect("the flags are valid");
        let system = System { targets: vec![server], ..System::unknown(Protocol::Redis) };
        let mut session = Session::new(&bench, &[], Arc::default());
        let row = session.run(&system, &Mix::of_share(0.0), None, 0, "").expect("one replies");
        assert_eq!((row.broken_connections, row.errors), (1, 0));
        assert!(row.first_trouble.is_some_and(|trouble| trouble.contains("broke")));
        thread.join().expect("the server ends");
    }

    #[test]
    fn the_first_system_is_told_relative_to_the_second() {
        let rounds: Vec<Vec<Row>> = [(10, 20), (30, 20), (40, 20)]
            .map(|(ours, theirs)| [ours, theirs].map(|n| row::tests::row(n, 0)).to_vec())
            .to_vec();
        let measured = Measured::of_rounds(&rounds, true);
        assert_eq!(measured.rows.len(), 2);
        assert_eq!(measured.rows[0].ratio_to_redis, Some(1.5));
        let ratios = measured.rows[0].ratios.as_ref().expect("there are two");
        assert_eq!(ratios.operations_per_second.map(|ratio| ratio.pairs), Some(3));
        assert!(measured.rows[1].ratios.is_none());
        let operations: Vec<u64> = measured.runs.iter().map(|row| row.operations).collect();
        assert_eq!(operations, [10, 30, 40, 20, 20, 20]);
        let alone = Measured::of_rounds(&[vec![row::tests::row(1, 0)]], false);
        assert!(alone.rows[0].ratios.is_none());
    }
}
