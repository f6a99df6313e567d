//! The cost sweep: compares the true CPU time and memory of each command with the node's estimates.
//!
//! Every limit of a node rests on an estimate. This sweep measures one real node without the
//! simulated world, whose checkers would distort the costs.
//!
//! Bytes and counts are exact. CPU time is noisy, so its bounds have a margin and stretch with the
//! time of a reference work, and a case fails only if it fails three times in a row.
//!
//! | file | job |
//! |---|---|
//! | `scenes.rs` | states in which one thing is large, and the commands that may grow with it |
//! | `commands.rs` | sends each command to a scene; restarts the node; deletes the scene |
//! | `floods.rs` | asks for more memory than the limit; leaves a log that is slow to replay |
//! | `generated.rs` | sends generated requests to a node with little memory |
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
use findings::Judge;

pub use meter::Meter;

/// The size of a sweep.
#[derive(Clone, Copy, Debug)]
struct Scale {
    /// The elements of a large scene. The usual scene has a tenth of them.
    elements: usize,
    /// The requests that are drawn for each row.
    forms: usize,
    /// A slow request has only as many copies as take this time.
    case_nanos: u64,
}

const DEFAULT: Scale = Scale { elements: 20_000, forms: 3, case_nanos: 8_000_000 };
const LARGEST: Scale = Scale { elements: 190_000, forms: 6, case_nanos: 250_000_000 };

/// The rounds of generated requests in the default and in the largest sweep.
const ROUNDS: Range<usize> = 0..4;
const LARGEST_ROUNDS: Range<usize> = 4..40;
/// The quick selection takes one in so many cases of a round.
const QUICK_STEP: usize = 9;

impl Sweep {
    /// A selection of the generated requests that takes seconds without optimization.
    pub fn quick_memory(meter: Meter) -> Self {
        let cases = move || generated::run((0..generated::round()).step_by(QUICK_STEP), meter);
        Self::new("costs/generated/quick".to_owned(), cases)
    }

    /// The parts of the cost sweep. A CPU time may exceed its bound by the factor `margin`.
    pub fn costs(meter: Meter, margin: f64) -> Vec<Self> {
        let judge = Judge { meter, margin };
        let floods = floods::OF_MEMORY.iter().map(|flood| {
            Self::new(format!("costs/memory/{}", flood.name), move || flood.check_memory(judge))
        });
        scene_sweeps("costs", DEFAULT, judge)
            .chain(floods)
            .chain(generated_sweeps("costs", ROUNDS, meter))
            .collect()
    }

    /// The same with the largest scenes, and with starts after long histories.
    pub fn largest_costs(meter: Meter, margin: f64) -> Vec<Self> {
        let judge = Judge { meter, margin };
        let floods = floods::OF_WORK.iter().map(|flood| {
            let name = format!("largest/costs/start/{}", flood.name);
            Self::new(name, move || flood.check_start(judge))
        });
        let generated = generated_sweeps("largest/costs", LARGEST_ROUNDS, meter);
        scene_sweeps("largest/costs", LARGEST, judge).chain(floods).chain(generated).collect()
    }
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

fn scene_sweeps(prefix: &str, scale: Scale, judge: Judge) -> impl Iterator<Item = Sweep> {
    scenes::SCENES.iter().map(move |scene| {
        let name = format!("{prefix}/scene/{}", scene.name);
        Sweep::new(name, move || commands::run(scene, scale, judge))
    })
}
