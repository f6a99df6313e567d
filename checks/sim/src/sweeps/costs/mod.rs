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
//! | `findings.rs` | the rules, their bounds on time, and their exceptions |
//! | `requests.rs` | pipelines, transactions and scripts |
//! | `rig.rs`, `disk.rs`, `meter.rs` | the node's driver, its disk, and its account |

mod commands;
mod disk;
mod findings;
mod floods;
mod meter;
mod requests;
mod rig;
mod scenes;

use super::Sweep;
use findings::Judge;

pub use findings::exception_rows;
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

impl Sweep {
    /// The parts of the cost sweep. A CPU time may exceed its bound by the factor `margin`.
    pub fn costs(meter: Meter, margin: f64) -> Vec<Self> {
        let judge = Judge { meter, margin };
        let floods = floods::OF_MEMORY.iter().map(|flood| {
            Self::new(format!("costs/memory/{}", flood.name), move || flood.check_memory(judge))
        });
        scene_sweeps("costs", DEFAULT, judge).chain(floods).collect()
    }

    /// The same with the largest scenes, and with starts after long histories.
    pub fn largest_costs(meter: Meter, margin: f64) -> Vec<Self> {
        let judge = Judge { meter, margin };
        let floods = floods::OF_WORK.iter().map(|flood| {
            let name = format!("largest/costs/start/{}", flood.name);
            Self::new(name, move || flood.check_start(judge))
        });
        scene_sweeps("largest/costs", LARGEST, judge).chain(floods).collect()
    }
}

fn scene_sweeps(prefix: &str, scale: Scale, judge: Judge) -> impl Iterator<Item = Sweep> {
    scenes::SCENES.iter().map(move |scene| {
        let name = format!("{prefix}/scene/{}", scene.name);
        Sweep::new(name, move || commands::run(scene, scale, judge))
    })
}
