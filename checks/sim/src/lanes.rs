//! A node's log alone, on a disk that tears, rots and loses writes, checked against a model.
//!
//! The harness is the random test of `flotilla-storage`. A seed here stands for several of its
//! seeds.

#[path = "../../../product/storage/tests/log/support.rs"]
mod support;
#[path = "../../../product/storage/tests/log/world.rs"]
mod world;

use std::panic::{AssertUnwindSafe, catch_unwind};

use crate::counters::Counters;
use crate::family::PARTS;
use crate::features::Features;
use crate::run::{Failure, Report, panic_text};
use crate::trace::mixed;
use world::Seen;

/// The logs per seed, which take about as long as a run of whole nodes.
const LANES: u64 = 24;

/// Runs the lanes of a seed.
pub(crate) fn run(family: &'static str, seed: u64) -> Result<Report, Failure> {
    let (mut seen, mut digest) = (Seen::default(), 0);
    let lanes = if family == PARTS { LANES / 12 } else { LANES };
    let first = seed.wrapping_mul(LANES);
    for lane in first..first.saturating_add(lanes) {
        let world = catch_unwind(AssertUnwindSafe(|| world::run(lane)));
        let world = world.map_err(|panic| {
            let text = panic_text(panic.as_ref());
            let again = format!("LANE_SEED={lane} cargo test -p flotilla-storage --test log twin");
            Failure {
                seed,
                family,
                features: Features::NONE,
                micros: 0,
                reason: format!("{text} ({again})"),
            }
        })?;
        digest = mixed(digest ^ world.digest());
        seen.add(&world.seen);
    }
    let counters = Counters {
        lanes,
        lane_recoveries: seen.recoveries,
        lane_damages: seen.rotted,
        lane_holes: seen.holes,
        ..Counters::default()
    };
    Ok(Report::new(seed, family, digest, counters))
}
