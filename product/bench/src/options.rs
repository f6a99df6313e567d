//! The flags of `flotilla bench`.
//!
//! The doc comments of [`Bench`] are the help texts. The parser checks each flag and the simple
//! conflicts, and [`Bench::mixes`] checks the workloads against the other flags.

use std::path::PathBuf;

use anyhow::ensure;
use clap::Args;
use flotilla_cli::login::NodeLogin;

use super::arrivals::Rate;
use super::commands::KEYS_MAX;
use super::keys::Distribution;
use super::sizes::Sizes;
use super::workload::{Mix, Workload};
use crate::wire::Protocol;

/// The default number of rounds in a comparison: enough for a confidence interval.
const ROUNDS_OF_COMPARISON: usize = 7;

/// `flotilla bench`
#[derive(Clone, Debug, Args)]
#[command(after_help = EXAMPLES)]
pub struct Bench {
    /// Servers to benchmark, with connections spread evenly; use etcd://IP:PORT for etcd [default:
    /// all nodes of the cluster at 127.0.0.1:7001]
    #[arg(long, value_name = "IP:PORT", value_delimiter = ',', help_heading = SERVERS)]
    pub(crate) at: Vec<String>,
    /// Act as a Redis Cluster client: read CLUSTER SLOTS and send each key to the node that owns
    /// its slot [default: send any key to any server]
    #[arg(long, conflicts_with = "rate", help_heading = SERVERS)]
    pub(crate) cluster: bool,
    /// Servers to compare with those of --at, in interleaved runs
    #[arg(
        long,
        value_name = "IP:PORT",
        value_delimiter = ',',
        conflicts_with = "vs_redis",
        help_heading = SERVERS
    )]
    pub(crate) vs: Vec<String>,
    /// Compare with a temporary redis-server that syncs every write (appendfsync always), and that
    /// has the memory limit and the policy of the servers if these evict keys
    #[arg(long, help_heading = SERVERS)]
    pub(crate) vs_redis: bool,
    /// Directory for the append-only file of --vs-redis and the disk probe of --gate. For a fair
    /// comparison, choose one on the servers' disk
    #[arg(long, value_name = "DIRECTORY", default_value = ".", help_heading = SERVERS)]
    pub(crate) redis_data: PathBuf,
    /// Process ids of the servers, for measuring CPU time [default: the local processes that listen
    /// on the servers' addresses]
    #[arg(long, value_delimiter = ',', help_heading = SERVERS)]
    pub(crate) pids: Vec<u32>,
    /// Process ids of the --vs servers
    #[arg(long, value_delimiter = ',', requires = "vs", help_heading = SERVERS)]
    pub(crate) vs_pids: Vec<u32>,
    #[command(flatten, next_help_heading = SERVERS)]
    pub(crate) login: NodeLogin,
    /// Number of connections
    #[arg(long, default_value_t = 50, value_parser = at_least_one, help_heading = LOAD)]
    pub(crate) connections: usize,
    /// Pipeline depth: maximum requests in flight per connection. In a closed loop, a connection
    /// sends this many and waits for all replies before it sends more
    #[arg(long, default_value_t = 1, value_parser = at_least_one, help_heading = LOAD)]
    pub(crate) pipeline: usize,
    /// Run an open loop at this total rate: operations per second, or a percentage (such as 50%) of
    /// each system's closed-loop throughput, which is measured first. Operations start at random
    /// times (Poisson) even if the servers fall behind, and latency counts from the scheduled start
    /// [default: closed loop, each connection waits for its replies before it sends more]
    #[arg(long, value_name = "PER-SECOND|PERCENT%", help_heading = LOAD)]
    pub(crate) rate: Option<Rate>,
    /// Workloads to run, in order; mixed is half GET, half SET
    #[arg(long, value_delimiter = ',', default_value = "set,get", help_heading = LOAD)]
    pub(crate) workload: Vec<Workload>,
    /// Run the mixed workload with this fraction of GETs, from 0 to 1 [default of mixed: 0.5]
    #[arg(
        long,
        value_name = "SHARE",
        conflicts_with = "workload",
        value_parser = share,
        help_heading = LOAD
    )]
    pub(crate) read_share: Option<f64>,
    /// Key distribution [default: zipfian for the YCSB and cache workloads, otherwise uniform]
    #[arg(long, help_heading = LOAD)]
    pub(crate) distribution: Option<Distribution>,
    /// Value size, or a range of sizes to pick from at random, such as 16..1024
    #[arg(long, value_name = "BYTES", default_value = "64", help_heading = LOAD)]
    pub(crate) value_bytes: Sizes,
    /// Number of keys. Keys are 16 bytes long (key:000000000000 and so on) and are all written
    /// before the measurement starts
    #[arg(
        long,
        default_value_t = 100_000,
        value_parser = clap::value_parser!(u64).range(1..=KEYS_MAX),
        help_heading = LOAD
    )]
    pub(crate) keys: u64,
    /// Skip writing the keys, because an earlier run with the same --keys and --value-bytes wrote
    /// them
    #[arg(long, help_heading = LOAD)]
    pub(crate) filled: bool,
    /// Duration of each run
    #[arg(
        long,
        default_value_t = 5.0,
        value_parser = seconds,
        conflicts_with = "requests",
        help_heading = TIME
    )]
    pub(crate) seconds: f64,
    /// Run this number of operations instead of a fixed duration
    #[arg(long, value_parser = clap::value_parser!(u64).range(1..), help_heading = TIME)]
    pub(crate) requests: Option<u64>,
    /// Seconds of unmeasured load before each run
    #[arg(long, default_value_t = 1.0, value_parser = seconds, help_heading = TIME)]
    pub(crate) warmup: f64,
    /// Runs per workload; the median run is shown [default: 1, or 7 when comparing]
    #[arg(long, value_parser = at_least_one, help_heading = TIME)]
    pub(crate) rounds: Option<usize>,
    /// Check the machine for noise before and after each run, and repeat disturbed rounds; at most
    /// doubles the number of rounds
    #[arg(long, help_heading = TIME)]
    pub(crate) gate: bool,
    /// Print JSON
    #[arg(long, help_heading = OUTPUT)]
    pub(crate) json: bool,
    /// Write a CSV file with one line per run
    #[arg(long, value_name = "FILE", help_heading = OUTPUT)]
    pub(crate) csv: Option<PathBuf>,
    /// Write an SVG chart of latency by percentile
    #[arg(long, value_name = "FILE", help_heading = OUTPUT)]
    pub(crate) svg: Option<PathBuf>,
    /// Write the full latency distributions in HdrHistogram format, one file per system and
    /// workload
    #[arg(long, value_name = "DIRECTORY", help_heading = OUTPUT)]
    pub(crate) hgrm: Option<PathBuf>,
}

const SERVERS: &str = "Servers";
const LOAD: &str = "Load";
const TIME: &str = "Time and noise";
const OUTPUT: &str = "Output";

const EXAMPLES: &str = "\
Examples:
  flotilla bench                                    SET, then GET, on the `flotilla up` cluster
  flotilla bench --vs-redis --svg latency.svg       compare with Redis (appendfsync always)
  flotilla bench --at 10.0.0.1:6379 --vs 10.0.0.2:6379 --workload ycsb-a,ycsb-b --keys 1000000
                                                    compare any two Redis-compatible servers
  flotilla bench --vs-redis --workload cache,cache-scans --keys 4000000 --requests 4000000
                                                    hit ratios, if maxmemory-policy evicts keys
  flotilla bench --rate 20000 --workload set        latency at 20,000 requests per second
  flotilla bench --rate 50% --vs etcd://10.0.0.3:2379
                                                    latency at half of each system's peak rate
  flotilla bench --at ... --password-file FILE      servers that require a password

The benchmark writes its own keys to the servers: don't run it against data you need.";

impl Bench {
    /// The workloads to run. Fails on a duplicate, whose results could not be told apart, and on a
    /// workload that the servers can't run.
    pub(crate) fn mixes(&self) -> anyhow::Result<Vec<Mix>> {
        let is_new = |at: usize| !self.workload[..at].contains(&self.workload[at]);
        ensure!((0..self.workload.len()).all(is_new), "--workload names a workload twice");
        let has_etcd =
            self.at.iter().chain(&self.vs).any(|it| Protocol::of_address(it).0 == Protocol::Etcd);
        // etcd lacks these commands. Their keys also lie in other slots than the key that was
        // drawn, by which `--cluster` chooses the server.
        let needs_plain_port =
            self.workload.iter().any(|it| matches!(it, Workload::Mget | Workload::Eval));
        ensure!(
            !(needs_plain_port && (has_etcd || self.cluster)),
            "the workloads mget and eval run neither on etcd nor with --cluster"
        );
        let mut mixes: Vec<Mix> = match self.read_share {
            Some(share) => vec![Mix::of_share(share)],
            None => self.workload.iter().map(|workload| workload.mix()).collect(),
        };
        for mix in &mut mixes {
            mix.distribution = self.distribution.unwrap_or(mix.distribution);
        }
        Ok(mixes)
    }

    /// Whether there are two systems.
    pub(crate) fn is_comparison(&self) -> bool {
        self.vs_redis || !self.vs.is_empty()
    }

    /// The number of runs of each workload.
    pub(crate) fn rounds(&self) -> usize {
        self.rounds.unwrap_or(if self.is_comparison() { ROUNDS_OF_COMPARISON } else { 1 })
    }
}

fn at_least_one(text: &str) -> Result<usize, String> {
    match text.parse() {
        Ok(0) => Err("must be at least 1".to_owned()),
        Ok(number) => Ok(number),
        Err(_) => Err("must be a positive integer".to_owned()),
    }
}

fn share(text: &str) -> Result<f64, String> {
    let share = text.parse().ok().filter(|share| (0.0..=1.0).contains(share));
    share.ok_or_else(|| "must be between 0 and 1".to_owned())
}

fn seconds(text: &str) -> Result<f64, String> {
    let with_units = || flotilla_cli::duration::with_units(text).map(|time| time.as_secs_f64());
    let seconds = text.parse().ok().or_else(with_units);
    // A day is longer than any benchmark, and overflows no duration.
    let seconds = seconds.filter(|seconds| (0.0..=86_400.0).contains(seconds));
    seconds.ok_or_else(|| "must be between 0 and 86400 seconds (one day)".to_owned())
}
