//! The cost sweep: compares the true CPU time and memory of requests with the node's own counts.
//!
//! Every limit of a node rests on these counts. This sweep measures one real node without the
//! simulated world, whose checkers would distort the costs.
//!
//! Bytes and counts are exact. CPU time is judged by its ratio to a reference work in the same run,
//! and a case fails only if it fails three times in a row.
//!
//! | file | job |
//! |---|---|
//! | `generated.rs` | sends generated requests to a large value in a node with little memory |
//! | `scenes.rs` | states in which one thing is large, and the commands that may grow with it |
//! | `commands.rs` | sends each command to a scene at two sizes; restarts; deletes the scene |
//! | `floods.rs` | asks for more memory than the limit; leaves a log that is slow to replay |
//! | `findings.rs` | the rules, and their bounds on time |
//! | `requests.rs` | pipelines, transactions and scripts |
//! | `rig.rs`, `disk.rs`, `meter.rs` | the node's driver, its disk, and its account |

mod commands;
mod disk;
mod findings;
mod floods;
mod generated;
mod meter;
mod requests;
mod rig;
mod scenes;

use std::ops::Range;

use super::Sweep;
use commands::Scale;

pub use meter::Meter;

/// The rounds of generated requests in the default and in the largest sweep.
const ROUNDS: Range<usize> = 0..4;
const LARGEST_ROUNDS: Range<usize> = 4..40;
/// The quick selection takes one in so many cases of a round.
const QUICK_STEP: usize = 9;

impl Sweep {
    /// A selection of the generated requests that takes seconds without optimization.
    pub fn quick_costs(meter: Meter) -> Self {
        let cases = move || generated::run((0..generated::round()).step_by(QUICK_STEP), meter);
        Self::new("costs/generated/quick".to_owned(), cases)
    }

    /// The parts of the cost sweep.
    pub fn costs(meter: Meter) -> Vec<Self> {
        let floods = floods::OF_MEMORY.iter().map(|flood| {
            Self::new(format!("costs/memory/{}", flood.name), move || flood.check_memory(meter))
        });
        let scenes = scene_sweeps("costs", Scale::DEFAULT, meter);
        floods.chain(scenes).chain(generated_sweeps("costs", ROUNDS, meter)).collect()
    }

    /// Further generated requests, the largest scenes, and starts after long histories.
    pub fn largest_costs(meter: Meter) -> Vec<Self> {
        let floods = floods::OF_WORK.iter().map(|flood| {
            let name = format!("largest/costs/start/{}", flood.name);
            Self::new(name, move || flood.check_start(meter))
        });
        let scenes = scene_sweeps("largest/costs", Scale::LARGEST, meter);
        floods
            .chain(scenes)
            .chain(generated_sweeps("largest/costs", LARGEST_ROUNDS, meter))
            .collect()
    }
}

fn scene_sweeps(prefix: &str, scale: Scale, meter: Meter) -> impl Iterator<Item = Sweep> {
    scenes::SCENES.iter().map(move |scene| {
        let name = format!("{prefix}/scene/{}", scene.name);
        Sweep::new(name, move || commands::run(scene, scale, meter))
    })
}

/// A part for each case, so that a filter can repeat a finding.
fn generated_sweeps(
    prefix: &str,
    rounds: Range<usize>,
    meter: Meter,
) -> impl Iterator<Item = Sweep> {
    (rounds.start * generated::round()..rounds.end * generated::round()).map(move |number| {
        let name = format!("{prefix}/generated/{number:04}");
        Sweep::new(name, move || generated::run(number..=number, meter))
    })
}
