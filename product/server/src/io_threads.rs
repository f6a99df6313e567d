//! The setting `io-threads`, and its default.
//!
//! As in Redis, the number includes the main thread, here the lane. So 1 means no IO threads.
//! `process.rs` asks once at the start, and `network/delegation.rs` uses the threads.

use std::num::NonZero;
use std::thread::available_parallelism;

use crate::config::Config;
use crate::memory::nodes_on_host;

/// The largest default. Sockets take at most a few times the CPU time of a lane's other work, so
/// more threads would only make the batches smaller.
const DEFAULT_MAX: usize = 6;

/// The threads that serve a node's client sockets.
#[derive(Clone, Copy, Debug, Default)]
pub struct IoThreads {
    /// The number of threads, including the lane; `None` to follow the cores.
    pub count: Option<u16>,
    /// Whether the threads also serve a lane that is not busy; for tests.
    pub is_always_active: bool,
}

/// The number of threads, including the lane, for each of the `lanes` nodes of this process.
pub(crate) fn count(config: &Config, lanes: usize) -> usize {
    if let Some(count) = config.io_threads.count {
        return count.max(1).into();
    }
    // This number follows the affinity mask and the container's quota.
    let cores = available_parallelism().map_or(1, NonZero::get);
    default_count(cores, nodes_on_host(&config.layout, config.me).max(lanes))
}

/// Divides the cores among the nodes. Each node leaves one core to its disk's threads and the
/// kernel.
fn default_count(cores: usize, nodes: usize) -> usize {
    (cores / nodes).saturating_sub(1).clamp(1, DEFAULT_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn default_follows_the_cores_of_one_node() {
        assert_eq!([1, 2, 3, 4, 64].map(|cores| default_count(cores, 1)), [1, 1, 2, 3, 6]);
        assert_eq!([2, 8, 16].map(|cores| default_count(cores, 3)), [1, 1, 4]);
    }
}
