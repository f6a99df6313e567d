//! Counters and logs about the clients' commands, for `INFO`, `SLOWLOG`, `LATENCY` and metrics.

pub(crate) mod activity;
pub(crate) mod command_counts;
pub(crate) mod errors;
pub(crate) mod timing;

use crate::Process;
use crate::clients::settings::Settings;
use crate::sharding::Samples;
use crate::status::turn_times::TurnTimes;
use activity::Activity;
use command_counts::CommandCounts;
use timing::Timing;

/// The statistics of a node's client side. The members are independent of each other.
#[derive(Debug, Default)]
pub(crate) struct Stats {
    /// Connections accepted since this boot.
    pub(crate) accepted: u64,
    pub(crate) commands: CommandCounts,
    /// Reads that a local replica has answered by its lease.
    pub(crate) leased_reads: u64,
    pub(crate) activity: Activity,
    pub(crate) timing: Timing,
    pub(crate) samples: Samples,
    pub(crate) turn_times: TurnTimes,
    /// The driver's latest report about its process.
    pub(crate) process: Process,
}

impl Stats {
    /// Creates empty statistics with a node's settings.
    pub(crate) fn new(settings: &Settings) -> Self {
        Self { timing: Timing::new(settings), ..Self::default() }
    }

    /// `CONFIG RESETSTAT`.
    pub(crate) fn reset(&mut self) {
        (self.commands, self.accepted) = (CommandCounts::default(), 0);
        (self.activity, self.turn_times) = (Activity::default(), TurnTimes::default());
        self.leased_reads = 0;
        self.timing.reset_histograms();
    }
}
