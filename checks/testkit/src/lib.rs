//! The kit of all tests with real processes: a [`Cluster`], free ports, processes that end with
//! their test, a bare client, a Redis server, and deadlines instead of sleeps. A failure panics.

mod ailments;
mod cluster;
mod ports;
mod process;
mod program;
mod redis;
mod wire;

use std::time::{Duration, Instant};

pub use ailments::Ailment;
pub use cluster::{Cluster, SEGMENT_BYTES};
pub use ports::PortRange;
pub use process::{Process, Resident, is_running};
pub use program::{
    flotilla, flotilla_limited, flotilla_within, output_of, program, released_program,
};
pub use redis::RedisServer;
pub use wire::{Wire, request};

/// A step that takes longer than this is a failure, also on a busy machine.
pub const PATIENCE: Duration = Duration::from_secs(30);
/// The interval between two checks of a condition.
const LOOK_EVERY: Duration = Duration::from_millis(10);

/// Looks until `look` gives something; panics with `what` if that takes too long.
pub fn wait_for<T>(what: &str, mut look: impl FnMut() -> Option<T>) -> T {
    let until = Instant::now() + PATIENCE;
    loop {
        if let Some(found) = look() {
            return found;
        }
        assert!(Instant::now() < until, "waited {PATIENCE:?} in vain: {what}");
        std::thread::sleep(LOOK_EVERY);
    }
}
