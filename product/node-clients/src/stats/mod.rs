//! Counters and logs about the clients' commands, for `INFO`, `SLOWLOG`, `LATENCY` and metrics.
//!
//! All figures are local to this node, only in memory, and concern its own clients. A command
//! counts at the node that has received it, not in its shard.

pub mod activity;
pub mod command_counts;
pub(crate) mod errors;
pub mod timing;

use flotilla_node_sharding::Samples;

use crate::settings::Settings;
use crate::status::Process;
use crate::status::turn_times::TurnTimes;
use activity::Activity;
use command_counts::CommandCounts;
use timing::Timing;

/// The statistics of a node's client side. The members are independent of each other.
#[derive(Debug, Default)]
pub struct Stats {
    /// The connections accepted since the start or the last reset.
    pub(crate) accepted: u64,
    /// The number of calls of each command.
    pub commands: CommandCounts,
    /// Reads that a local replica has answered under its read lease.
    pub leased_reads: u64,
    /// The traffic of the clients.
    pub activity: Activity,
    /// The latencies of commands, and the slow log.
    pub timing: Timing,
    /// Decides which commands are sampled in the search for groups of keys.
    pub(crate) samples: Samples,
    /// The durations of the event loop's turns.
    pub(crate) turn_times: TurnTimes,
    /// The driver's latest report about its process.
    pub process: Process,
}

impl Stats {
    /// Creates empty statistics with a node's settings.
    pub(crate) fn new(settings: &Settings) -> Self {
        Self { timing: Timing::new(settings), ..Self::default() }
    }

    /// `CONFIG RESETSTAT`. As in Redis, the slow log and the latency spikes have their own resets.
    pub(crate) fn reset(&mut self) {
        self.commands = CommandCounts::default();
        self.accepted = 0;
        self.activity = Activity::default();
        self.turn_times = TurnTimes::default();
        self.leased_reads = 0;
        self.timing.reset_histograms();
    }
}
