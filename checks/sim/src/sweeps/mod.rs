//! Sweeps: every row of the tables of commands and settings, in every situation, without faults.
//!
//! Random runs find rare orders of common inputs. A sweep finds the input that nobody thought of,
//! and a new row joins the sweeps by itself.
//!
//! | file | job |
//! |---|---|
//! | `forms.rs` | makes a command's requests from its syntax |
//! | `keys.rs` | checks on one table that a command touches only the keys that its row declares |
//! | `exchange.rs` | one request on a connection of its own, and the rules for its reply |
//! | `commands.rs` | sends each command to every port of every kind of node |
//! | `ranges.rs` | finds the ends of a setting's range by asking its parser |
//! | `settings.rs` | founds, grows and fails over a cluster with each of those values |
//! | `sizes.rs` | checks the traffic and the health of large clusters, and grows one to the limit |
//! | `costs/` | compares the true time and memory of generated requests with the node's counts |
//! | `deployment.rs` | starts machines as `serve` and `run` do |

mod commands;
mod costs;
mod deployment;
mod exchange;
mod forms;
mod keys;
mod ranges;
mod settings;
mod sizes;

use std::panic::{AssertUnwindSafe, catch_unwind};

use crate::run::panic_text;

pub use costs::Meter;
pub use forms::sample_requests;
pub use ranges::numeric_ends;
pub use settings::{START_FLAGS, StartFlag};

/// The share of the cases that a sweep tries. Both depths cover every row.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Depth {
    /// A selection that takes seconds without optimization.
    Quick,
    /// All combinations.
    Full,
}

/// A part of the sweeps that runs by itself.
pub struct Sweep {
    /// The part's name, such as `commands/hash/leader`.
    pub name: String,
    cases: Box<dyn Fn() -> Result<usize, String> + Send + Sync>,
}

impl Sweep {
    fn new(
        name: String,
        cases: impl Fn() -> Result<usize, String> + Send + Sync + 'static,
    ) -> Self {
        Self { name, cases: Box::new(cases) }
    }

    /// All parts but the largest, and but those of [`Self::costs`].
    pub fn all(depth: Depth) -> Vec<Self> {
        let kinds = [settings::sweeps, commands::sweeps, keys::sweeps, sizes::sweeps];
        kinds.into_iter().flat_map(|sweeps| sweeps(depth)).collect()
    }

    /// The clusters with the most shards, lanes and nodes.
    pub fn largest() -> Vec<Self> {
        settings::largest().into_iter().chain(sizes::largest()).collect()
    }

    /// Runs the part, and returns the number of its cases. An error names the first that failed.
    pub fn run(&self) -> Result<usize, String> {
        without_panic(&self.cases).map_err(|reason| format!("{}: {reason}", self.name))
    }
}

/// Turns a panic of the code under test into an error.
fn without_panic<T>(run: impl FnOnce() -> Result<T, String>) -> Result<T, String> {
    catch_unwind(AssertUnwindSafe(run)).unwrap_or_else(|panic| Err(panic_text(panic.as_ref())))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn assert_all_pass(sweeps: &[Sweep]) {
        let failures: Vec<String> = sweeps.iter().filter_map(|sweep| sweep.run().err()).collect();
        assert!(!sweeps.is_empty() && failures.is_empty(), "\n{}", failures.join("\n"));
    }

    #[test]
    fn every_command_touches_only_its_declared_keys() {
        assert_all_pass(&keys::sweeps(Depth::Quick));
    }
}
