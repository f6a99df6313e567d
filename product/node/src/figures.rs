//! A node's counters since its start, for `/metrics` and the status page; they complement
//! [`Status`](flotilla_node_clients::status::Status).
//!
//! The counters are local: no other node's work is included. The rates and the reports of load, for
//! the page, cover all nodes.

use flotilla_node_base::Durations;
use flotilla_node_base::event::Now;
use flotilla_node_clients::stats::activity::Traffic;
use flotilla_node_clients::stats::command_counts::CommandCount;
use flotilla_node_clients::status::Process;
use flotilla_node_io::transport::codec::{NodeReport, Rates};

use crate::node::Node;

/// The counters of a node since its start, and the system's statistics of its process.
#[derive(Clone, Debug, Default)]
pub struct Figures {
    /// The traffic from and to clients.
    pub traffic: Traffic,
    /// The number of clients blocked in a command such as `BLPOP`.
    pub blocked_clients: u64,
    /// The number of clients that were refused at the limit of clients.
    pub rejected_connections: u64,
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

impl Node {
    /// Asks all nodes for their parts of `FLOTILLA TOP`, unless such a request is under way.
    pub fn ask_for_top(&mut self) {
        self.clients.ask_for_top(&self.facts, &mut self.io, &mut self.requests);
    }

    /// Takes the answers to the last such request, once all have arrived.
    pub fn take_top(&mut self) -> Option<Vec<NodeReport>> {
        self.clients.take_top()
    }

    /// Returns the traffic of the whole cluster, once a second. Each driver must call this
    /// regularly, since its peers learn this node's traffic in that way.
    pub fn measure_rates(&mut self, now: Now) -> Option<Rates> {
        self.clients.measure_rates(&self.facts, &mut self.io, now.time)
    }

    /// Returns this node's counters.
    pub fn figures(&self) -> Figures {
        let clients = &self.clients;
        let shards = &self.shards;
        let codes = clients.stats().commands.errors_by_code().iter();
        Figures {
            traffic: clients.stats().activity.traffic(clients.stats().commands.total()),
            blocked_clients: clients.blocked_count(),
            rejected_connections: clients.stats().rejected_connections(),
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
