//! The verbs and flags of the binary.

use std::ffi::OsString;
use std::net::IpAddr;
use std::path::PathBuf;

use clap::error::{ContextKind, ContextValue};
use clap::{Args, CommandFactory as _, Parser, Subcommand, ValueEnum};
use flotilla_bench::Bench;
use flotilla_cli::login::FirstPassword;
use flotilla_cli::login::NodeLogin;
use flotilla_kv::ArgsBuf;
use flotilla_kv::command::{Rejected, resolve};

use crate::tls::TlsFlags;
use crate::units;

/// No machine has more cores than this.
const LANES_MAX: u16 = 1_024;

/// A distributed hash table on Raft that speaks the Redis protocol.
#[derive(Debug, Parser)]
#[command(version, about, propagate_version = true, arg_required_else_help = true)]
pub(crate) struct Arguments {
    #[command(subcommand)]
    pub(crate) verb: Verb,
}

/// What to do.
#[derive(Debug, Subcommand)]
pub(crate) enum Verb {
    /// Start a local cluster, ready to use; Ctrl-C stops it
    Up(Up),
    /// Start a node that founds or joins a cluster: the same line on every machine
    Serve(Serve),
    /// Start one node of a list of partitions
    Run(Run),
    /// Send a command, or, without one, type commands
    Shell(Shell),
    /// Show nodes, shards, leaders and lag
    Status(Status),
    /// Move the data of nodes to the others, and remove these nodes
    Leave(Leave),
    /// Take a leave back
    Stay(Nodes),
    /// Change a setting of the cluster, such as the number of replicas
    Set(Set),
    /// Show the cluster's feature level, or end an upgrade with --finish
    Upgrade(Upgrade),
    /// Show who owns what, and what more or fewer shards would move
    Plan(Plan),
    /// Show in which slot and shard keys are, and on which nodes
    Where(Where),
    /// Copy a cluster into a directory while it serves, or check such a copy
    Backup(Backup),
    /// Fill a new, empty cluster from a backup
    Restore(Restore),
    /// Measure throughput, latency and CPU time per operation
    Bench(Box<Bench>),
    /// Show what is on a node's disk; nothing is changed
    Inspect(Inspect),
    /// One node of `up`; not for people
    #[command(hide = true)]
    NodeOfUp(NodeOfUp),
}

/// `flotilla up`
#[derive(Debug, Args)]
pub(crate) struct Up {
    /// The number of nodes [default: three processes of them]
    #[arg(long)]
    pub(crate) nodes: Option<usize>,
    /// How many nodes share a process, each with a thread, a log and shards of its own; a shard's
    /// replicas are in different processes [default: 1]
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..=LANES_MAX.into()))]
    pub(crate) lanes: Option<u16>,
    /// The number of shards [default: 1]
    #[arg(long)]
    pub(crate) shards: Option<usize>,
    /// On how many nodes each shard is [default: 3, or as many as there are processes, if fewer]
    #[arg(long)]
    pub(crate) replicas: Option<usize>,
    /// The first node's port; the others take the next ones [default: 7001]
    #[arg(long)]
    pub(crate) port: Option<u16>,
    /// In a new cluster, have all nodes lead shards, as on machines of their own; on one machine it
    /// is faster if few nodes lead
    #[arg(long)]
    pub(crate) spread_leaders: bool,
    /// Where the nodes keep their data; what is found there is started again
    #[arg(long, default_value = "./flotilla-data")]
    pub(crate) data: PathBuf,
    /// Make certificates for trying TLS: clients may use it, and links between nodes do
    #[arg(long)]
    pub(crate) tls: bool,
    #[command(flatten)]
    pub(crate) password: FirstPassword,
    #[command(flatten)]
    pub(crate) limits: Limits,
    #[command(flatten)]
    pub(crate) sizes: Sizes,
}

/// `flotilla serve`
#[derive(Debug, Args)]
pub(crate) struct Serve {
    /// The nodes that found the cluster, and by which later nodes find it: the same everywhere
    #[arg(long, value_name = "HOST:PORT,…")]
    pub(crate) seeds: String,
    /// Where other nodes and clients reach this node [default: the seed that is on this machine, or
    /// else the address by which it reaches the seeds]
    #[arg(long, value_name = "HOST:PORT")]
    pub(crate) advertise: Option<String>,
    /// This node's port, where several nodes run on one machine [default: that of the seeds]
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..))]
    pub(crate) port: Option<u16>,
    /// Number of shards of a new cluster; one shard behaves as one Redis. The number never changes
    /// [default: 1]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..=1024))]
    pub(crate) shards: Option<u16>,
    /// On how many nodes each shard of a new cluster is: 1, 3 or 5 [default: 3]
    #[arg(long, value_name = "N", value_parser = replicas)]
    pub(crate) replicas: Option<u8>,
    /// How long blank seeds wait for members of an earlier cluster, for tests
    #[arg(long, hide = true)]
    pub(crate) founding_delay_ms: Option<u64>,
    #[command(flatten)]
    pub(crate) node: NodeFlags,
}

fn replicas(text: &str) -> Result<u8, &'static str> {
    text.parse().ok().filter(|count| [1, 3, 5].contains(count)).ok_or("a shard has 1, 3 or 5")
}

/// `flotilla run`
#[derive(Debug, Args)]
pub(crate) struct Run {
    /// The IP address or host name of this node
    pub(crate) ip_address: String,
    /// The port of this node
    pub(crate) port: u16,
    /// A list of lists of 'host:port' in Python's or JSON's quoting: each inner list is one
    /// partition, which is a shard and its replicas
    pub(crate) partitions: String,
    /// Which of the lists this node is in, from 0; only checked
    pub(crate) partition_index: Option<usize>,
    #[command(flatten)]
    pub(crate) node: NodeFlags,
}

/// The flags that `serve` and `run` share
#[derive(Debug, Args)]
pub(crate) struct NodeFlags {
    /// A file in TOML with whatever is not given here: `data = "/srv/flotilla"` is --data. The
    /// environment's FLOTILLA_DATA is stronger than that, and a flag is stronger than both
    #[arg(long, value_name = "FILE")]
    pub(crate) config: Option<PathBuf>,
    /// How many nodes this process runs, each with a thread of its own: this one and
    /// those on the next ports
    #[arg(long, default_value_t = 1, value_name = "N")]
    #[arg(value_parser = clap::value_parser!(u16).range(1..=LANES_MAX.into()))]
    pub(crate) lanes: u16,
    /// Where this node keeps its data; the others of this process do so in DIR-PORT [default:
    /// ./flotilla-data/IP-PORT for run, ./flotilla-data/serve-PORT for serve]
    #[arg(long, value_name = "DIR")]
    pub(crate) data: Option<PathBuf>,
    /// The port for cluster clients, 0 for none [default: the port + 1000 if that can be had]
    #[arg(long)]
    pub(crate) cluster_port: Option<u16>,
    /// The port for health checks, 0 for none [default: the port + 20000 if that can be had]
    #[arg(long)]
    pub(crate) http_port: Option<u16>,
    /// The IP address to listen on [default: the node's own; all of them if it has a host name]
    #[arg(long, value_name = "IP")]
    pub(crate) bind: Option<IpAddr>,
    /// A file with the secret by which nodes know each other, the same on all of them. A second
    /// line is accepted too, so that the secret can be changed node by node
    #[arg(long, value_name = "FILE")]
    pub(crate) secret_file: Option<PathBuf>,
    /// Do without --secret-file and --tls-ca: whoever reaches the port can join and gets all data
    #[arg(long)]
    pub(crate) insecure: bool,
    /// This node's rack or availability zone: the replicas of a shard are spread over zones
    #[arg(long, value_name = "NAME")]
    pub(crate) zone: Option<String>,
    /// After SIGTERM, wait at most so long while a shard would lose its majority without this node
    /// [default: 20 for serve, 0 for run]
    #[arg(long, value_name = "SECONDS", value_parser = units::seconds)]
    pub(crate) stop_wait: Option<u32>,
    #[command(flatten)]
    pub(crate) tls: TlsFlags,
    #[command(flatten)]
    pub(crate) password: FirstPassword,
    #[command(flatten)]
    pub(crate) limits: Limits,
    #[command(flatten)]
    pub(crate) sizes: Sizes,
}

/// `flotilla node-of-up`: a process of `up`
#[derive(Debug, Args)]
pub(crate) struct NodeOfUp {
    /// The file `up` wrote
    #[arg(long)]
    pub(crate) cluster: PathBuf,
    /// Which of its nodes, from 1; the process runs all that are named
    #[arg(long, required = true)]
    pub(crate) node: Vec<u32>,
    /// Where each of them keeps its data, in the same order
    #[arg(long, required = true)]
    pub(crate) data: Vec<PathBuf>,
    /// The directory of the certificates that `up` made, if it did
    #[arg(long)]
    pub(crate) trial_tls: Option<PathBuf>,
    /// The process of `up`, which this one must not outlive
    #[arg(long)]
    pub(crate) parent: u32,
    #[command(flatten)]
    pub(crate) password: FirstPassword,
    #[command(flatten)]
    pub(crate) limits: Limits,
    #[command(flatten)]
    pub(crate) sizes: Sizes,
}

/// What nodes may use
#[derive(Clone, Copy, Debug, Args)]
pub(crate) struct Limits {
    /// How much memory all nodes that this command starts may use together, such as 1.5gb or 500mb;
    /// beyond it, writes that need memory are refused [default: a share of what the machine or the
    /// container has]
    #[arg(long, value_name = "BYTES", value_parser = units::memory)]
    pub(crate) max_memory: Option<u64>,
}

/// Sizes of a node's files and what its program knows, for tests
#[derive(Clone, Copy, Debug, Args)]
pub(crate) struct Sizes {
    /// Size of a segment of the log, for tests
    #[arg(long, hide = true)]
    pub(crate) segment_bytes: Option<u64>,
    /// Bytes of the log after which snapshots are made, for tests
    #[arg(long, hide = true)]
    pub(crate) snapshot_log_bytes: Option<u64>,
    /// The highest feature level that the program knows, for tests: it stands for an older one
    #[arg(long, hide = true)]
    pub(crate) known_level: Option<u8>,
}

/// Where the first nodes of `flotilla up` are, one of which may be down.
const NODES_OF_UP: &str = "127.0.0.1:7001,127.0.0.1:7002,127.0.0.1:7003";

/// `flotilla shell`
#[derive(Debug, Args)]
pub(crate) struct Shell {
    /// The node to talk to; of several the first that answers
    #[arg(long, default_value = "127.0.0.1:7001", value_name = "HOST:PORT,…")]
    pub(crate) at: String,
    #[command(flatten)]
    pub(crate) login: NodeLogin,
    /// The database to select [default: 0]
    #[arg(short = 'n', long = "db", value_name = "N")]
    pub(crate) database: Option<u32>,
    /// The command and its arguments; none to type commands. After '--', no word is a flag
    pub(crate) command: Vec<OsString>,
}

/// `flotilla status`
#[derive(Debug, Args)]
pub(crate) struct Status {
    /// The node to ask first, which names the others; of several the first that answers
    #[arg(long, default_value = NODES_OF_UP, value_name = "HOST:PORT,…")]
    pub(crate) at: String,
    #[command(flatten)]
    pub(crate) login: NodeLogin,
    /// Wait until all is well, that is for exit code 0, at most so long [default: 60]
    #[arg(long, value_name = "SECONDS", num_args = 0..=1, default_missing_value = "60")]
    #[arg(value_parser = units::seconds)]
    pub(crate) wait: Option<u32>,
    /// Show the cluster again whenever its nodes or moves change, until Ctrl-C
    #[arg(long, conflicts_with = "wait")]
    pub(crate) watch: bool,
    /// Print JSON
    #[arg(long)]
    pub(crate) json: bool,
}

/// `flotilla stay`, and a part of `flotilla leave`
#[derive(Debug, Args)]
pub(crate) struct Nodes {
    /// The nodes, each by its number or address
    #[arg(required = true, value_name = "NODE")]
    pub(crate) names: Vec<String>,
    /// The node to ask first, which names the others; of several the first that answers
    #[arg(long, default_value = NODES_OF_UP, value_name = "HOST:PORT,…")]
    pub(crate) at: String,
    #[command(flatten)]
    pub(crate) login: NodeLogin,
}

/// `flotilla leave`
#[derive(Debug, Args)]
pub(crate) struct Leave {
    #[command(flatten)]
    pub(crate) nodes: Nodes,
    /// Only say what would move
    #[arg(long)]
    pub(crate) dry_run: bool,
}

/// `flotilla set`
#[derive(Debug, Args)]
pub(crate) struct Set {
    /// replicas (1, 3 or 5), replace-after (such as 5m), copy-rate (such as 64mb), moves (on or
    /// off), or leaders (spread or as-founded)
    pub(crate) name: String,
    /// The new value
    pub(crate) value: String,
    /// The node to ask first, which names the others; of several the first that answers
    #[arg(long, default_value = NODES_OF_UP, value_name = "HOST:PORT,…")]
    pub(crate) at: String,
    #[command(flatten)]
    pub(crate) login: NodeLogin,
}

/// `flotilla upgrade`
#[derive(Debug, Args)]
pub(crate) struct Upgrade {
    /// The node to ask first, which names the others; of several the first that answers
    #[arg(long, default_value = NODES_OF_UP, value_name = "HOST:PORT,…")]
    pub(crate) at: String,
    #[command(flatten)]
    pub(crate) login: NodeLogin,
    /// All nodes run the new version: use what it brings, and close the way back to the former one
    #[arg(long)]
    pub(crate) finish: bool,
}

/// `flotilla plan`
#[derive(Debug, Args)]
pub(crate) struct Plan {
    /// The node to ask first, which names the others; of several the first that answers
    #[arg(long, default_value = NODES_OF_UP, value_name = "HOST:PORT,…")]
    pub(crate) at: String,
    #[command(flatten)]
    pub(crate) login: NodeLogin,
    /// Ask nobody: plan for a new cluster with so many shards
    #[arg(long, value_name = "K", conflicts_with = "at")]
    #[arg(value_parser = clap::value_parser!(u32).range(1..))]
    pub(crate) shards: Option<u32>,
    /// What would so many more shards move?
    #[arg(long, value_name = "N", conflicts_with = "remove")]
    #[arg(value_parser = clap::value_parser!(u32).range(1..))]
    pub(crate) add: Option<u32>,
    /// What would move if this shard were removed?
    #[arg(long, value_name = "SHARD")]
    pub(crate) remove: Option<u32>,
    /// Print JSON
    #[arg(long)]
    pub(crate) json: bool,
}

/// `flotilla where`
#[derive(Debug, Args)]
pub(crate) struct Where {
    /// The keys, there or not
    #[arg(required = true, value_name = "KEY")]
    pub(crate) keys: Vec<OsString>,
    /// The node to ask first, which names the others; of several the first that answers
    #[arg(long, default_value = NODES_OF_UP, value_name = "HOST:PORT,…")]
    pub(crate) at: String,
    #[command(flatten)]
    pub(crate) login: NodeLogin,
    /// Print JSON
    #[arg(long)]
    pub(crate) json: bool,
}

/// `flotilla backup`
#[derive(Debug, Args)]
pub(crate) struct Backup {
    /// The node to ask first; it names the others
    #[arg(long, default_value = "127.0.0.1:7001", value_name = "HOST:PORT,…")]
    pub(crate) at: String,
    #[command(flatten)]
    pub(crate) login: NodeLogin,
    /// A new or empty directory, or that of a backup that was not finished, which is begun anew
    #[arg(long, value_name = "DIR", required_unless_present = "verify")]
    pub(crate) to: Option<PathBuf>,
    /// Take none, but check the backup in this directory; no cluster is asked
    #[arg(long, value_name = "DIR", conflicts_with_all = ["at", "to", "mib_per_second"])]
    pub(crate) verify: Option<PathBuf>,
    /// How fast a node is asked to send, MiB per second
    #[arg(long, default_value_t = 64, value_name = "N")]
    #[arg(value_parser = clap::value_parser!(u64).range(1..=1024))]
    pub(crate) mib_per_second: u64,
    /// Print the backup's manifest as JSON
    #[arg(long)]
    pub(crate) json: bool,
}

/// `flotilla restore`
#[derive(Debug, Args)]
pub(crate) struct Restore {
    /// The directory of the backup
    #[arg(long, value_name = "DIR")]
    pub(crate) from: PathBuf,
    /// A node of the new cluster; it names the others
    #[arg(long, default_value = "127.0.0.1:7001", value_name = "HOST:PORT,…")]
    pub(crate) at: String,
    #[command(flatten)]
    pub(crate) login: NodeLogin,
    /// Repeat a restore of this backup that was interrupted and does not run any more
    #[arg(long)]
    pub(crate) again: bool,
    /// The number of connections that write at once
    #[arg(long, default_value_t = 8, value_name = "N")]
    #[arg(value_parser = clap::value_parser!(u16).range(1..=256))]
    pub(crate) connections: u16,
    /// Print JSON
    #[arg(long)]
    pub(crate) json: bool,
}

/// `flotilla inspect`
#[derive(Debug, Args)]
pub(crate) struct Inspect {
    /// What to look at
    pub(crate) what: Thing,
    /// Where it is
    pub(crate) path: PathBuf,
    /// Print JSON
    #[arg(long)]
    pub(crate) json: bool,
}

/// What `inspect` can look at.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Thing {
    /// A segment of a log, frame by frame
    Log,
    /// A snapshot, all of it
    Snapshot,
    /// A node's data directory: what it would find there at its next start
    Dir,
}

/// An error of the command line, with the advice to use `shell` for a Redis command, and without
/// the advice to use a verb that is not for people.
pub(crate) fn explained(mut error: clap::Error) -> clap::Error {
    if let Some(ContextValue::String(word)) = error.get(ContextKind::InvalidSubcommand)
        && !matches!(
            resolve(ArgsBuf::from_slices(&[word.as_bytes()]).as_args()),
            Err(Rejected::UnknownCommand(_))
        )
    {
        let tip = format!("Redis commands go behind 'shell': flotilla shell {word} …");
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
