//! The time that counted work takes, in turns and in jobs.
//!
//! Nodes count their work in about nanoseconds ([`charged`](flotilla_kv::execute::charged)). A
//! factor turns the count into simulated time, and a large factor makes a tiny workload behave like
//! a large one. In seeded runs all such time lies within the phase of faults, so the bounds on
//! liveness after the repair need no allowance for it.

use std::collections::BTreeMap;

use flotilla_node::{Job, Options};

use crate::clock::{MILLI, Micros, SECOND};
use crate::config::Config;
use crate::family::{PAIRS, RACES, SHORT};
use crate::random::Random;

/// The families that bear any delay during their faults, unless a run is orderly or has a victim.
const FAMILIES: [&str; 9] = [
    SHORT,
    RACES,
    PAIRS,
    "swarm",
    "slow",
    "everything",
    "transactions",
    "request queues",
    "snapshots",
];
/// In these families, the shares of the runs whose turns take time, and of the runs with many jobs
/// whose jobs are slow, percent.
const TIMED_TURNS_PERCENT: u64 = 20;
const SLOW_JOBS_PERCENT: u64 = 50;
/// The work of handing a job to a thread.
const HANDOVER_WORK: u64 = 1_000;
/// The longest turn, the longest job, and the most time of all jobs of a seeded run.
const TURN_MICROS_MAX: Micros = 20 * MILLI;
const JOB_MICROS_MAX: Micros = 1_500 * MILLI;
const ALL_JOBS_MICROS_MAX: Micros = 6 * SECOND;
/// A job counts as slow from this duration on.
pub(super) const SLOW_JOB_MICROS: Micros = 50 * MILLI;

/// The speed of a run's processors, and the jobs that occupy their threads.
#[derive(Debug, Default)]
pub(crate) struct WorkTime {
    /// The nanoseconds for a unit of work in a turn, and in a job.
    turn_factor: u64,
    job_factor: u64,
    job_micros_max: Micros,
    /// The time that further jobs may take together.
    job_micros_left: Micros,
    /// Jobs take time from this moment on.
    slow_from: Micros,
    /// No work lasts beyond this moment.
    until: Micros,
    /// The moment at which each thread of a pool is free.
    threads: BTreeMap<Pool, Vec<Micros>>,
}

/// The threads of one process for one kind of job. As in the server, searches have their own.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Pool {
    at: usize,
    boot: u64,
    pub(super) is_search: bool,
}

impl Pool {
    /// The pool for a job. A script that a client could kill has a thread of its own.
    pub(super) fn of(at: usize, boot: u64, job: &Job) -> Option<Self> {
        (!job.is_killable()).then(|| Self { at, boot, is_search: job.is_search() })
    }
}

impl WorkTime {
    /// Draws the factors of a run that starts at `begin`, and the job threads of its nodes.
    pub(super) fn draw(seed: u64, config: &mut Config, begin: Micros) -> Self {
        let mut time = Self { until: begin + config.faults_until, ..Self::default() };
        if !FAMILIES.contains(&config.family) || config.is_orderly() || config.victim.is_some() {
            return time;
        }
        // A generator apart from the cluster's.
        let mut random = Random::new(seed ^ 0x510e << 40);
        if random.chance(TIMED_TURNS_PERCENT) {
            time.turn_factor = *random.pick(&[1, 10, 100]);
        }
        let has_jobs = config.node.max_inline_elements < Options::default().max_inline_elements;
        if has_jobs && random.chance(SLOW_JOBS_PERCENT) {
            config.node.job_threads = 1 + random.position(3);
            time.job_factor = *random.pick(&[3_000, 30_000, 300_000, 1_000_000]);
            time.job_micros_max = JOB_MICROS_MAX;
            time.job_micros_left = ALL_JOBS_MICROS_MAX;
            time.slow_from = begin + random.between(0, config.faults_until * 3 / 4);
        }
        time
    }

    /// Lets a unit of work take `factor` nanoseconds in all further jobs, up to `micros_max` a job.
    #[cfg(test)]
    pub(crate) fn set_job_factor(&mut self, factor: u64, micros_max: Micros) {
        self.job_factor = factor;
        self.job_micros_max = micros_max;
        self.job_micros_left = Micros::MAX;
        self.slow_from = 0;
        self.until = Micros::MAX;
    }

    /// Queues a job for the first free one of `threads`. Returns the job's wait and its duration.
    pub(super) fn queue_job(
        &mut self,
        pool: Pool,
        threads: usize,
        work: u64,
        now: Micros,
    ) -> (Micros, Micros) {
        if self.job_factor == 0 || !(self.slow_from..self.until).contains(&now) {
            return (0, 0);
        }
        let threads = self.threads.entry(pool).or_insert_with(|| vec![0; threads]);
        let free_at = threads.iter_mut().min().expect("a node has a job thread");
        let start = now.max(*free_at);
        let wanted = (work + HANDOVER_WORK).saturating_mul(self.job_factor) / 1_000;
        let allowed = self.job_micros_max.min(self.job_micros_left).min(self.until - start);
        let duration = wanted.min(allowed);
        self.job_micros_left -= duration;
        *free_at = start + duration;
        (start - now, duration)
    }

    /// The duration of a turn with this much work.
    pub(super) fn of_turn(&self, work: u64, now: Micros) -> Micros {
        let wanted = work.saturating_mul(self.turn_factor) / 1_000;
        wanted.min(TURN_MICROS_MAX).min(self.until.saturating_sub(now))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn jobs_queue_for_threads_and_end_with_the_faults() {
        let mut time = WorkTime::default();
        time.set_job_factor(1_000, SECOND);
        time.until = 5_000;
        let pool = Pool { at: 0, boot: 1, is_search: false };
        let jobs = [1_000, 2_000, 9_000, 0].map(|work| time.queue_job(pool, 2, work, 0));
        assert_eq!(jobs, [(0, 2_000), (0, 3_000), (2_000, 3_000), (3_000, 1_000)]);
        assert_eq!(time.queue_job(pool, 2, 1_000, 5_000), (0, 0));
    }
}
