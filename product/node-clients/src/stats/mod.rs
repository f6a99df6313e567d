//! Counters and logs about the clients' commands, for `INFO`, `SLOWLOG`, `LATENCY` and metrics.
//!
//! All figures are local to this node, only in memory, and concern its own clients. A command
//! counts at the node that has received it, not in its shard.

pub mod activity;
pub mod command_counts;
pub(crate) mod errors;
pub(crate) mod hot_keys;
pub(crate) mod key_samples;
pub(crate) mod key_scan;
pub(crate) mod profile;
pub(crate) mod rates;
pub(crate) mod tally;
pub mod timing;

use flotilla_node_sharding::Samples;

use crate::settings::Settings;
use crate::status::Process;
use crate::status::turn_times::TurnTimes;
use activity::Activity;
use command_counts::CommandCounts;
use key_samples::KeySamples;
use key_scan::KeyScans;
use profile::Profile;
use rates::ClusterRates;
use timing::{TimedCommand, Timing};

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
    /// The rejected connections in that report at the last reset.
    rejected_before: u64,
    /// The clients that a limit has closed.
    pub(crate) closed: ClosedClients,
    /// The load by key, client and script, while somebody looks.
    pub(crate) profile: Profile,
    /// The memory by prefix, while somebody looks.
    pub(crate) key_scans: KeyScans,
    /// The uses of keys that their leaders don't see.
    pub(crate) key_samples: KeySamples,
    /// The calls of scripts since the last one that has reported its commands.
    pub(crate) unsampled_scripts: u64,
    /// The traffic of all nodes.
    pub(crate) rates: ClusterRates,
}

/// The numbers of clients that a limit has closed.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ClosedClients {
    /// By `client-output-buffer-limit`.
    pub(crate) for_output: u64,
    /// By the limits on the memory of all clients.
    pub(crate) for_memory: u64,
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
        self.rejected_before = self.process.rejected_connections;
        self.closed = ClosedClients::default();
        self.timing.reset_totals();
    }

    /// The clients that the driver has refused since the start or the last reset.
    pub fn rejected_connections(&self) -> u64 {
        self.process.rejected_connections.saturating_sub(self.rejected_before)
    }

    /// Counts the reply to a command. Returns whether the caller must pass that command to
    /// `Clients::set_example`.
    #[inline]
    #[must_use = "the slow log or the profile needs the command"]
    pub(crate) fn note_reply(&mut self, command: TimedCommand, bytes: usize) -> bool {
        !self.timing.extends_group(command) && self.note_other_reply(command, bytes)
    }

    #[inline(never)]
    fn note_other_reply(&mut self, command: TimedCommand, bytes: usize) -> bool {
        let is_first = self.timing.begin_group(command);
        if !self.profile.is_on() {
            return is_first;
        }
        // Without a current group, each reply comes here. So the fast path has no check of its own.
        self.timing.end_group();
        self.profile.samples_reply(bytes) | is_first
    }
}
