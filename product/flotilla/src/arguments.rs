//! The subcommands and flags of the binary, as types for `clap`.
//!
//! The doc comments of these types are the help texts, from which the man pages and
//! `docs/settings.md` are generated. Names and meanings of flags are a released interface. The
//! tools and the benchmark define their flags in their own crates.
//!
//! `settings.rs` runs the parser, and lets a file or the environment supply values. A field is an
//! `Option` if its default depends on other flags or on an existing cluster; the help then names
//! the default in brackets.

use std::ffi::OsString;
use std::net::IpAddr;
use std::path::PathBuf;

use clap::error::{ContextKind, ContextValue};
use clap::{Args, CommandFactory as _, Parser, Subcommand, ValueEnum};
use flotilla_bench::Bench;
use flotilla_cli::login::{FirstPassword, NodeLogin};
use flotilla_kv::ArgsBuf;
use flotilla_kv::command::{Rejected, resolve};
use flotilla_server::Startup;
use flotilla_tools::arguments::{
    Backup, Leave, Nodes, Plan, Restore, Retry, Set, Skip, Status, Upgrade, Where,
};
use flotilla_tools::groups::Groups;
use flotilla_tools::migrate::{compare::Compare, export::Export, import::Import};
use flotilla_tools::units;

use crate::node_flags::OperationFlags;
use crate::tls::TlsFlags;

/// The limit of `--lanes`; no machine has more cores.
const LANES_MAX: u16 = 1_024;

/// A Redis-compatible key-value store that loses no acknowledged write when a node fails.
#[derive(Debug, Parser)]
#[command(version, about, propagate_version = true, arg_required_else_help = true)]
pub(crate) struct Arguments {
    #[command(subcommand)]
    pub(crate) verb: Verb,
}

/// The subcommands.
#[derive(Debug, Subcommand)]
pub(crate) enum Verb {
    /// Start a local cluster, ready to use; Ctrl-C stops it
    Up(Up),
    /// Start a node that creates or joins a cluster; use the same command on every machine
    Serve(Serve),
    /// Start one node of a cluster that is defined by a fixed list of partitions
    Run(Run),
    /// Start one durable node from the configuration file and the flags of redis-server
    #[command(disable_help_flag = true, disable_version_flag = true)]
    RedisServer(RedisServer),
    /// Run one Redis command, or open an interactive shell if no command is given
    Shell(Shell),
    /// Show nodes, shards, leaders and lag
    Status(Status),
    /// Show the hottest keys, the busiest clients and scripts, and what takes the memory
    Top(flotilla_tools::top::Top),
    /// Remove nodes from the cluster, after moving their data to the other nodes
    Leave(Leave),
    /// Cancel the removal of nodes that `flotilla leave` started
    Stay(Nodes),
    /// List the cluster's settings, or change one, such as the number of shards or replicas
    Set(Set),
    /// List or change the groups of keys that stay together in one shard
    Groups(Groups),
    /// Show the cluster's feature level, or complete a rolling upgrade with --finish
    Upgrade(Upgrade),
    /// Let halted replicas try their entry again, for example with more memory
    Retry(Retry),
    /// Skip the request that has halted all replicas of a shard, and keep all other writes
    Skip(Skip),
    /// Show the slots of each shard, and preview the effect of adding or removing shards
    Plan(Plan),
    /// Show the hash slot, shard, nodes and group of each given key
    Where(Where),
    /// Back up a cluster once or continuously, or the data of stopped nodes; verify a backup
    Backup(Backup),
    /// Restore a backup, or any moment of an archive: into a new cluster, or some keys into any
    Restore(Restore),
    /// Print the changes of keys, as they happen or from an archive
    Changes(flotilla_tools::archive::changes::Changes),
    /// Copy the data of Redis or Valkey into a cluster, from files or from a running server
    Import(Import),
    /// Write a cluster's data to an RDB file that Redis and Valkey load
    Export(Export),
    /// Compare the keys, values and expiry times of a cluster with those of Redis or Valkey
    Compare(Compare),
    /// Measure throughput, latency and CPU time per operation
    Bench(Box<Bench>),
    /// Examine a node's log, snapshot or data directory (read-only)
    Inspect(Inspect),
    /// Write man pages and shell completions
    Manuals {
        /// Directory that holds man/, such as /usr/local/share
        share: PathBuf,
    },
    /// Run one process of `up` (internal)
    #[command(hide = true)]
    NodeOfUp(NodeOfUp),
}

impl Verb {
    /// The flags of the nodes that the subcommand starts, if it starts any.
    pub(crate) fn operation(&self) -> Option<OperationFlags> {
        match self {
            Self::Up(Up { operation, .. }) | Self::NodeOfUp(NodeOfUp { operation, .. }) => {
                Some(*operation)
            }
            Self::Serve(Serve { node, .. }) | Self::Run(Run { node, .. }) => Some(node.operation),
            _ => None,
        }
    }
}

/// `flotilla up`
#[derive(Debug, Args)]
pub(crate) struct Up {
    /// Number of nodes [default: 3 times --lanes, which makes three processes]
    #[arg(long)]
    pub(crate) nodes: Option<usize>,
    /// Nodes per process, each with its own thread, log and shards. The replicas of a shard are
    /// placed in different processes [default: 1]
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..=LANES_MAX.into()))]
    pub(crate) lanes: Option<u16>,
    /// Number of shards of a new cluster; `flotilla set shards` changes it later [default: 1, and
    /// more as further machines join]
    #[arg(long)]
    pub(crate) shards: Option<usize>,
    /// Replicas per shard, including the leader [default: 3, or the number of processes if fewer]
    #[arg(long)]
    pub(crate) replicas: Option<usize>,
    /// Port of the first node; the other nodes use the following ports [default: 7001]
    #[arg(long)]
    pub(crate) port: Option<u16>,
    /// Spread the shard leaders of a new cluster over all nodes, as on separate machines. On one
    /// machine, keeping the leaders on few nodes is faster
    #[arg(long)]
    pub(crate) spread_leaders: bool,
    /// Data directory of the cluster. If it already holds a cluster, that cluster is restarted
    #[arg(long, default_value = "./flotilla-data")]
    pub(crate) data: PathBuf,
    /// Generate test certificates and enable TLS: optional for clients, always used between nodes
    #[arg(long)]
    pub(crate) tls: bool,
    #[command(flatten)]
    pub(crate) password: FirstPassword,
    #[command(flatten)]
    pub(crate) limits: Limits,
    #[command(flatten)]
    pub(crate) operation: OperationFlags,
    #[command(flatten)]
    pub(crate) sizes: Sizes,
}

/// `flotilla serve`
#[derive(Debug, Args)]
pub(crate) struct Serve {
    /// Seed nodes, which create the cluster; later nodes join through them. Use the same list on
    /// every node
    #[arg(long, value_name = "HOST:PORT,…")]
    pub(crate) seeds: String,
    /// Address at which other nodes and clients reach this node [default: the seed address on this
    /// machine, or else the local address that routes to the seeds]
    #[arg(long, value_name = "HOST:PORT")]
    pub(crate) advertise: Option<String>,
    /// Port of this node, needed if several nodes run on one machine [default: the seeds' port]
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..))]
    pub(crate) port: Option<u16>,
    /// Number of shards of a new cluster; `flotilla set shards` changes it later [default: 1, and
    /// more as further machines join]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..=1024))]
    pub(crate) shards: Option<u16>,
    /// Replicas per shard of a new cluster, including the leader: 1, 3 or 5 [default: 3]
    #[arg(long, value_name = "N", value_parser = replicas)]
    pub(crate) replicas: Option<u8>,
    /// Time that seeds without data wait for members of an earlier cluster, for tests
    #[arg(long, hide = true)]
    pub(crate) founding_delay_ms: Option<u64>,
    #[command(flatten)]
    pub(crate) node: NodeFlags,
}

/// Parses `--replicas`. An even number would tolerate no more failures than the odd one below it.
fn replicas(text: &str) -> Result<u8, &'static str> {
    text.parse().ok().filter(|count| [1, 3, 5].contains(count)).ok_or("must be 1, 3 or 5")
}

/// Parses `--zone`. Drops the line end of a variable's file, which would make one zone look like
/// two.
fn zone(text: &str) -> Result<String, &'static str> {
    let name = Some(text.trim()).filter(|name| !name.contains(char::is_control));
    name.map(str::to_owned).ok_or("must be one line of text, such as eu-west-1a")
}

/// `flotilla redis-server`
#[derive(Debug, Args)]
pub(crate) struct RedisServer {
    /// A configuration file of Redis or Valkey, then directives such as --port 6379 or
    /// --requirepass PASSWORD. The flags of `serve` work too; --help lists the directives
    #[arg(value_name = "ARGUMENT", trailing_var_arg = true, allow_hyphen_values = true)]
    pub(crate) words: Vec<OsString>,
}

/// `flotilla run`
#[derive(Debug, Args)]
pub(crate) struct Run {
    /// IP address or host name of this node
    pub(crate) ip_address: String,
    /// Port of this node
    pub(crate) port: u16,
    /// The cluster's partitions, as a list of lists of 'host:port' in Python or JSON syntax. Each
    /// inner list is one partition: the replicas of one shard
    pub(crate) partitions: String,
    /// Index of this node's partition in the list, starting at 0; only checked against the list
    pub(crate) partition_index: Option<usize>,
    #[command(flatten)]
    pub(crate) node: NodeFlags,
}

/// The flags that `serve` and `run` share
#[derive(Debug, Args)]
pub(crate) struct NodeFlags {
    /// TOML configuration file; for example, `data = "/srv/flotilla"` sets --data. Environment
    /// variables such as FLOTILLA_DATA override the file, and flags override both
    #[arg(long, value_name = "FILE")]
    pub(crate) config: Option<PathBuf>,
    /// Number of nodes in this process, each with its own thread. The additional nodes use the
    /// following ports
    #[arg(long, default_value_t = 1, value_name = "N")]
    #[arg(value_parser = clap::value_parser!(u16).range(1..=LANES_MAX.into()))]
    pub(crate) lanes: u16,
    /// Data directory of this node; additional nodes of this process use DIR-PORT [default:
    /// ./flotilla-data/IP-PORT for run, ./flotilla-data/serve-PORT for serve]
    #[arg(long, value_name = "DIR")]
    pub(crate) data: Option<PathBuf>,
    /// Port for Redis Cluster clients; 0 disables it [default: the node's port + 1000, if free]
    #[arg(long)]
    pub(crate) cluster_port: Option<u16>,
    /// Port for Sentinel clients, at the same distance from the node's port on all nodes; 0
    /// disables it [default: the node's port + 2000, if free]
    #[arg(long)]
    pub(crate) sentinel_port: Option<u16>,
    /// HTTP port for health checks, metrics, the status page and backups of all data; 0 disables it
    /// [default: the node's port + 20000, if free]
    #[arg(long)]
    pub(crate) http_port: Option<u16>,
    /// IP address to listen on [default: the node's own address, or all interfaces if the node is
    /// addressed by a host name]
    #[arg(long, value_name = "IP")]
    pub(crate) bind: Option<IpAddr>,
    /// File with the shared secret that nodes use to authenticate each other; the same on all
    /// nodes, and reloaded when it changes. A secret on a second line is also accepted
    #[arg(long, value_name = "FILE")]
    pub(crate) secret_file: Option<PathBuf>,
    /// Run without --secret-file and --tls-ca: anyone who can reach the port can join the cluster
    /// and read all data
    #[arg(long)]
    pub(crate) insecure: bool,
    /// Rack or availability zone of this node; the replicas of a shard are spread over zones
    #[arg(long, value_name = "NAME", value_parser = zone)]
    pub(crate) zone: Option<String>,
    /// Maximum time to delay shutdown after SIGTERM while a shard would lose its majority without
    /// this node [default: 20 for serve, 0 for run]
    #[arg(long, value_name = "SECONDS", value_parser = units::seconds)]
    pub(crate) stop_wait: Option<u32>,
    #[command(flatten)]
    pub(crate) tls: TlsFlags,
    #[command(flatten)]
    pub(crate) password: FirstPassword,
    #[command(flatten)]
    pub(crate) limits: Limits,
    #[command(flatten)]
    pub(crate) operation: OperationFlags,
    #[command(flatten)]
    pub(crate) sizes: Sizes,
    /// The values of all flags by name, including those from the table of settings.
    #[arg(skip)]
    pub(crate) startup: Startup,
}

/// `flotilla node-of-up`: a process of `up`
#[derive(Debug, Args)]
pub(crate) struct NodeOfUp {
    /// The cluster file that `up` wrote
    #[arg(long)]
    pub(crate) cluster: PathBuf,
    /// Number of a node to run, starting at 1; repeat the flag to run several nodes
    #[arg(long, required = true)]
    pub(crate) node: Vec<u32>,
    /// Data directory of each node, in the order of --node
    #[arg(long, required = true)]
    pub(crate) data: Vec<PathBuf>,
    /// Directory of the certificates that `up` generated, if any
    #[arg(long)]
    pub(crate) trial_tls: Option<PathBuf>,
    /// Process id of `up`; this process exits when `up` does
    #[arg(long)]
    pub(crate) parent: u32,
    #[command(flatten)]
    pub(crate) password: FirstPassword,
    #[command(flatten)]
    pub(crate) limits: Limits,
    #[command(flatten)]
    pub(crate) operation: OperationFlags,
    #[command(flatten)]
    pub(crate) sizes: Sizes,
}

/// Resource limits of nodes
#[derive(Clone, Copy, Debug, Args)]
pub(crate) struct Limits {
    /// Total memory limit for all nodes that this command starts, such as 1.5gb or 500mb. At the
    /// limit, writes that need more memory are rejected [default: a share of the machine's or the
    /// container's memory]
    #[arg(long, value_name = "BYTES", value_parser = units::memory)]
    pub(crate) max_memory: Option<u64>,
}

/// Overrides of a node's file sizes and feature level, for tests
#[derive(Clone, Copy, Debug, Args)]
pub(crate) struct Sizes {
    /// Size of a log segment, for tests
    #[arg(long, hide = true)]
    pub(crate) segment_bytes: Option<u64>,
    /// Log size in bytes that triggers snapshots, for tests
    #[arg(long, hide = true)]
    pub(crate) snapshot_log_bytes: Option<u64>,
    /// Highest feature level that the node supports, to imitate an older version in tests
    #[arg(long, hide = true, value_parser = served_level())]
    pub(crate) known_level: Option<u8>,
}

/// Parses a feature level at which a node can serve.
fn served_level() -> clap::builder::RangedI64ValueParser<u8> {
    clap::value_parser!(u8).range(i64::from(flotilla_shard::OLDEST_SERVED_LEVEL)..)
}

/// `flotilla shell`
#[derive(Debug, Args)]
pub(crate) struct Shell {
    /// Nodes to contact; the first reachable one is used
    #[arg(long, default_value = "127.0.0.1:7001", value_name = "HOST:PORT,…")]
    pub(crate) at: String,
    #[command(flatten)]
    pub(crate) login: NodeLogin,
    /// Database number to select [default: 0]
    #[arg(short = 'n', long = "db", value_name = "N")]
    pub(crate) database: Option<u32>,
    /// Command and its arguments; omit for an interactive shell. Words after '--' are never read as
    /// flags
    pub(crate) command: Vec<OsString>,
}

/// `flotilla inspect`
#[derive(Debug, Args)]
pub(crate) struct Inspect {
    /// Kind of file or directory to inspect
    pub(crate) what: InspectedKind,
    /// Path of the file or directory
    pub(crate) path: PathBuf,
    /// Print JSON
    #[arg(long)]
    pub(crate) json: bool,
}

/// The kinds of path that `inspect` can read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum InspectedKind {
    /// A log segment, frame by frame
    Log,
    /// A snapshot file, verified in full
    Snapshot,
    /// A node's data directory, as the node would recover it at its next start
    Dir,
}

/// Improves a parse error: suggests `shell` for a Redis command, and removes suggestions of hidden
/// subcommands.
pub(crate) fn explained(mut error: clap::Error) -> clap::Error {
    // A Redis command without its arguments fails too, but with another error than this one.
    if let Some(ContextValue::String(word)) = error.get(ContextKind::InvalidSubcommand)
        && !matches!(
            resolve(ArgsBuf::from_slices(&[word.as_bytes()]).as_args()),
            Err(Rejected::UnknownCommand(_))
        )
    {
        let tip = format!("to run a Redis command, use 'shell': flotilla shell {word} …");
        error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![tip.into()]));
    }
    let hidden: Vec<String> = Arguments::command()
        .get_subcommands()
        .filter(|verb| verb.is_hide_set())
        .map(|verb| verb.get_name().to_owned())
        .collect();
    let suggested = error.remove(ContextKind::SuggestedSubcommand);
    let known = match suggested {
        Some(ContextValue::String(verb)) => vec![verb],
        Some(ContextValue::Strings(verbs)) => verbs,
        _ => return error,
    };
    let known: Vec<String> = known.into_iter().filter(|verb| !hidden.contains(verb)).collect();
    if !known.is_empty() {
        error.insert(ContextKind::SuggestedSubcommand, ContextValue::Strings(known));
    }
    error
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_flags_do_not_contradict_each_other() {
        Arguments::command().debug_assert();
    }

    #[test]
    fn only_verbs_for_people_are_suggested() {
        let told = |verb: &str| {
            let error = Arguments::try_parse_from(["flotilla", verb]).expect_err("it is no verb");
            explained(error).to_string()
        };
        assert!(!told("node").contains("node-of-up"), "{}", told("node"));
        assert!(told("statu").contains("'status'"), "{}", told("statu"));
        assert!(told("GET").contains("flotilla shell GET"), "{}", told("GET"));
    }
}
