//! One run, from its seed to its report or failure.

use std::any::Any;
use std::fmt;
use std::panic::{AssertUnwindSafe, catch_unwind};

use crate::clock::Micros;
use crate::config::Config;
use crate::counters::Counters;
use crate::families::config_of;
use crate::family::{GROUPS, HURT_GROUPS, LANES, PACKETS, PAIRS, PARTS, PIPELINES, STAGED};
use crate::features::Features;
use crate::groups;
use crate::lanes;
use crate::packets;
use crate::pairs::Meetings;
use crate::phases;
use crate::trace::Listener;
use crate::world::World;

/// The result of a run that has passed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Report {
    /// The run's seed.
    pub seed: u64,
    /// The run's family.
    pub family: &'static str,
    /// A hash of the run; equal runs have equal digests.
    pub digest: u64,
    /// The run's counters.
    pub counters: Counters,
    /// The pairs of features and faults that have met.
    pub meetings: Meetings,
}

impl Report {
    /// The report of a run in which no pair has met.
    #[expect(clippy::large_types_passed_by_value, reason = "the report keeps the counters")]
    pub(crate) fn new(seed: u64, family: &'static str, digest: u64, counters: Counters) -> Self {
        Self { seed, family, digest, counters, meetings: Meetings::default() }
    }
}

/// The result of a run that has failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Failure {
    /// The run's seed.
    pub seed: u64,
    /// The run's family.
    pub family: &'static str,
    /// The run's features.
    pub features: Features,
    /// The simulated time of the failure.
    pub micros: Micros,
    /// The failure message.
    pub reason: String,
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { seed, family, features, reason, .. } = self;
        write!(
            f,
            "seed {seed} ({family}): {reason}\n  replay: cargo xtask sim-one {seed} --family \
             \"{family}\" --features {features}   (writes a trace; --shrink makes it smaller)"
        )
    }
}

impl std::error::Error for Failure {}

/// Runs the configuration that a seed stands for.
pub fn run_seed(seed: u64) -> Result<Report, Failure> {
    run(seed, config_of(seed), None)
}

/// Runs a configuration with a seed, and sends its trace to `listener`. A panic of the code under
/// test fails the run.
pub fn run(seed: u64, config: Config, listener: Option<Listener>) -> Result<Report, Failure> {
    let (family, features) = (config.family, config.features);
    match family {
        GROUPS | HURT_GROUPS => return groups::run(family, seed),
        LANES => return lanes::run(family, seed),
        PARTS => {
            let digest = groups::run(family, seed)?.digest ^ lanes::run(family, seed)?.digest;
            let counters = Counters::default().of_short_run();
            return Ok(Report::new(seed, family, digest, counters));
        }
        PACKETS => {
            // These small worlds have no disk to read entries from, and so no tight budget.
            crate::forcing::Forcing::default().begin(seed);
            return packets::run(seed, listener);
        }
        _ => {}
    }
    let mut place = None;
    let outcome = catch_unwind(AssertUnwindSafe(|| {
        let world = place.insert(World::new(seed, config, listener));
        let is_short = world.cluster.config.is_short() || family == STAGED;
        match family {
            STAGED => phases::run_staged(world)?,
            PAIRS | PIPELINES => phases::run_with_basic_clients(world)?,
            _ if is_short => phases::run_short(world)?,
            _ => phases::run_all(world)?,
        }
        let counters = phases::check_histories(world)?;
        let meetings = world.cluster.meetings();
        let mut report = Report { seed, family, digest: world.digest(), counters, meetings };
        if is_short || matches!(family, PAIRS | PIPELINES) {
            report.counters = counters.of_short_run();
        } else {
            groups::run_beside(&mut report)?;
        }
        Ok(report)
    }));
    let outcome = outcome.unwrap_or_else(|panic| Err(panic_text(panic.as_ref())));
    let micros = place.map_or(0, |world| world.now());
    outcome.map_err(|reason| Failure { seed, family, features, micros, reason })
}

pub(crate) fn panic_text(panic: &(dyn Any + Send)) -> String {
    let text = panic.downcast_ref::<String>().map(String::as_str);
    let text = text.or_else(|| panic.downcast_ref::<&str>().copied());
    format!("panic: {}", text.unwrap_or("no message"))
}
