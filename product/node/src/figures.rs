//! A node's counters since its start, for `/metrics` and the status page; they complement
//! [`Status`](flotilla_node_clients::status::Status).
//!
//! The counters are local: no other node's work is included. These methods only copy them, and
//! reset nothing.

use flotilla_node_base::Durations;
use flotilla_node_clients::stats::activity::Traffic;
use flotilla_node_clients::stats::command_counts::CommandCount;
use flotilla_node_clients::status::Process;

use crate::node::Node;

/// The counters of a node since its start, and the system's statistics of its process.
#[derive(Clone, Debug, Default)]
pub struct Figures {
    /// The traffic from and to clients.
    pub traffic: Traffic,
    /// The number of clients blocked in a command such as `BLPOP`.
    pub blocked_clients: u64,
    /// The statistics of each command that was called, by name.
    pub commands: Vec<CommandCount>,
    /// The number of errors with each code, such as `WRONGTYPE`.
    pub errors: Vec<(String, u64)>,
    /// The latencies of commands, except blocking commands.
    pub command_times: Durations,
    /// On a leader: the latencies of entries from proposal until committed and applied.
    pub commit_times: Durations,
    /// The number of times that a replica of this node has become its shard's leader.
    pub elections_won: u64,
    /// The process that the node runs in.
    pub process: Process,
}

/// An entry of the slow log.
#[derive(Clone, Debug, serde::Serialize)]
pub struct SlowCommand {
    unix_seconds: u64,
    micros: u64,
    /// The command's words as the slow log has kept them, joined by spaces.
    command: String,
}

impl Node {
    /// Returns the newest entries of the slow log.
    pub fn slow_commands(&self, count: usize) -> Vec<SlowCommand> {
        let entries = self.clients.stats().timing.slow_log.entries().take(count);
        entries
            .map(|entry| {
                let words: Vec<_> =
                    entry.args.as_args().iter().map(String::from_utf8_lossy).collect();
                SlowCommand {
                    unix_seconds: entry.unix_seconds,
                    micros: entry.micros,
                    command: words.join(" "),
                }
            })
            .collect()
    }

    /// Returns this node's counters.
    pub fn figures(&self) -> Figures {
        let clients = &self.clients;
        let shards = &self.shards;
        let codes = clients.stats().commands.errors_by_code().iter();
        Figures {
            traffic: clients.stats().activity.traffic(clients.stats().commands.total()),
            blocked_clients: clients.blocked_count(),
            commands: clients.stats().commands.by_name(),
            errors: codes
                .map(|(code, count)| (String::from_utf8_lossy(code).into_owned(), *count))
                .collect(),
            command_times: clients.stats().timing.all().clone(),
            commit_times: shards.commit_times.clone(),
            elections_won: shards.election_log.elections_won(),
            process: clients.stats().process,
        }
    }
}
