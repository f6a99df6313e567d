//! The flags of the tools, as `clap` parses them. The crate `flotilla` builds its subcommands from
//! these types.
//!
//! The doc comments of these types are the help texts. `import`, `export`, `compare`, `groups`,
//! `top` and `changes` declare their flags in their own modules.

use std::ffi::OsString;
use std::path::PathBuf;

use clap::Args;
use flotilla_cli::login::NodeLogin;
use flotilla_kv::keyspace::DATABASES;
use flotilla_node::skips::LoggedRequest;

use crate::{archive, settings, units};

/// The addresses of the first three nodes of `flotilla up`, since any one node may be down.
const NODES_OF_UP: &str = "127.0.0.1:7001,127.0.0.1:7002,127.0.0.1:7003";

/// The flag `--at`. `backup` and `restore` declare their own, with another default
#[derive(Debug, Args)]
pub struct Contact {
    /// Nodes to contact; the first reachable one is used to discover the rest
    #[arg(long, default_value = NODES_OF_UP, value_name = "HOST:PORT,…")]
    pub at: String,
}

/// `flotilla status`
#[derive(Debug, Args)]
pub struct Status {
    /// The flag `--at`
    #[command(flatten)]
    pub contact: Contact,
    #[command(flatten)]
    pub(crate) login: NodeLogin,
    /// Wait up to this long for the cluster to become healthy (exit code 0) [default: 60]
    #[arg(long, value_name = "SECONDS", num_args = 0..=1, default_missing_value = "60")]
    #[arg(value_parser = units::seconds)]
    pub wait: Option<u32>,
    /// Refresh the output whenever nodes change, or replicas or keys move, until Ctrl-C
    #[arg(long, conflicts_with = "wait")]
    pub(crate) watch: bool,
    /// Let the exit code and --wait tell about this, instead of the nodes
    #[arg(long, value_name = "WHAT", conflicts_with = "watch")]
    pub(crate) check: Option<Check>,
    /// With --check archive: the greatest age of the newest restorable moment [default: 30s plus
    /// the archiver's --interval]
    #[arg(long, value_name = "DURATION", requires = "check", value_parser = units::seconds)]
    pub(crate) max_age: Option<u32>,
    /// Print JSON
    #[arg(long)]
    pub(crate) json: bool,
}

/// The subject of `flotilla status --check`.
#[derive(Clone, Copy, Debug, clap::ValueEnum)]
pub(crate) enum Check {
    /// The cluster has an archive, and each archive can restore a recent moment
    Archive,
}

/// `flotilla stay`, and a part of `flotilla leave`
#[derive(Debug, Args)]
pub struct Nodes {
    /// Node numbers, addresses or host names, as shown by `flotilla status`
    #[arg(required = true, value_name = "NODE")]
    pub(crate) names: Vec<String>,
    #[command(flatten)]
    pub(crate) contact: Contact,
    #[command(flatten)]
    pub(crate) login: NodeLogin,
}

/// `flotilla leave`
#[derive(Debug, Args)]
pub struct Leave {
    #[command(flatten)]
    pub(crate) nodes: Nodes,
    /// Show which replicas would move, without changing anything
    #[arg(long)]
    pub(crate) dry_run: bool,
}

/// `flotilla set`
#[derive(Debug, Args)]
pub struct Set {
    #[arg(requires = "value", help = settings::help())]
    pub(crate) name: Option<String>,
    /// New value of the setting; for cache and quota, the number of a database
    pub(crate) value: Option<String>,
    /// Only for cache and quota: the size of the database, such as 2gb, or off. Beyond that size, a
    /// cache evicts its keys, and a database with a quota refuses to grow
    pub(crate) size: Option<String>,
    /// For shards: return once the setting is stored, without waiting for the keys to move
    #[arg(long, requires = "name")]
    pub(crate) no_wait: bool,
    /// Don't ask on a terminal before keys become evictable, or lose their other replicas
    #[arg(short, long, requires = "name")]
    pub(crate) yes: bool,
    #[command(flatten)]
    pub(crate) contact: Contact,
    #[command(flatten)]
    pub(crate) login: NodeLogin,
}

/// `flotilla upgrade`
#[derive(Debug, Args)]
pub struct Upgrade {
    #[command(flatten)]
    pub(crate) contact: Contact,
    #[command(flatten)]
    pub(crate) login: NodeLogin,
    /// Enable the new version's features, once all nodes run it; rollback becomes impossible
    #[arg(long)]
    pub(crate) finish: bool,
}

/// `flotilla retry`, and a part of `flotilla skip`
#[derive(Debug, Args)]
pub struct Retry {
    /// Only this shard [default: each shard with a halted replica]
    #[arg(long, value_name = "SHARD")]
    pub(crate) shard: Option<u32>,
    #[command(flatten)]
    pub(crate) contact: Contact,
    #[command(flatten)]
    pub(crate) login: NodeLogin,
}

/// `flotilla skip`
#[derive(Debug, Args)]
pub struct Skip {
    #[command(flatten)]
    pub(crate) halted: Retry,
    /// Skip the request although a replica may have executed it, and its client may have had the
    /// reply. Such a replica is rebuilt
    #[arg(long)]
    pub(crate) accept_loss: bool,
    /// Don't ask on a terminal
    #[arg(short, long)]
    pub(crate) yes: bool,
}

/// `flotilla plan`
#[derive(Debug, Args)]
pub struct Plan {
    #[command(flatten)]
    pub(crate) contact: Contact,
    #[command(flatten)]
    pub(crate) login: NodeLogin,
    /// Plan for a new cluster with K shards; needs no running cluster
    #[arg(long, value_name = "K", conflicts_with = "at")]
    #[arg(value_parser = clap::value_parser!(u32).range(1..))]
    pub(crate) shards: Option<u32>,
    /// Estimate the moves if N shards were added; `flotilla set shards` may choose other slots
    #[arg(long, value_name = "N", conflicts_with = "remove")]
    #[arg(value_parser = clap::value_parser!(u32).range(1..))]
    pub(crate) add: Option<u32>,
    /// Estimate the moves without this shard; `flotilla set shards` empties the highest shards
    #[arg(long, value_name = "SHARD")]
    pub(crate) remove: Option<u32>,
    /// Print JSON
    #[arg(long)]
    pub(crate) json: bool,
}

/// `flotilla where`
#[derive(Debug, Args)]
pub struct Where {
    /// Keys to locate; they need not exist
    #[arg(required = true, value_name = "KEY")]
    pub(crate) keys: Vec<OsString>,
    #[command(flatten)]
    pub(crate) contact: Contact,
    #[command(flatten)]
    pub(crate) login: NodeLogin,
    /// Print JSON
    #[arg(long)]
    pub(crate) json: bool,
}

/// `flotilla backup`
#[derive(Debug, Args)]
pub struct Backup {
    /// Nodes to contact; the first reachable one is used to discover the rest
    #[arg(long, default_value = "127.0.0.1:7001", value_name = "HOST:PORT,…")]
    pub(crate) at: String,
    #[command(flatten)]
    pub(crate) login: NodeLogin,
    /// Directory or s3://BUCKET/PATH to write the backup to. Must be new or empty, or hold an
    /// unfinished backup, which is then overwritten. The variables AWS_ACCESS_KEY_ID,
    /// AWS_SECRET_ACCESS_KEY, AWS_REGION and AWS_ENDPOINT_URL say how to reach a bucket
    #[arg(long, value_name = "URL", required_unless_present_any = ["verify", "list"])]
    pub(crate) to: Option<PathBuf>,
    /// Keep running, and archive every change, so that any second can be restored. Continues the
    /// archive that --to holds
    #[arg(long, requires = "to", conflicts_with_all = ["from_data", "json"])]
    pub(crate) follow: bool,
    /// With --follow: how far back the archive reaches, such as 36h, 7d or 4w; older files are
    /// deleted
    #[arg(long, default_value = "7d", value_name = "DURATION", requires = "follow")]
    pub(crate) keep: archive::Keep,
    /// With --follow: delete old files although --keep is as short as 7 (seconds) or 1m (a minute)
    #[arg(short, long, requires = "follow")]
    pub(crate) yes: bool,
    /// With --follow: the time between two uploads, from 1s to 10m. A longer one saves requests,
    /// and the archive lags more
    #[arg(long, default_value = "1s", value_name = "DURATION", requires = "follow")]
    #[arg(value_parser = units::seconds)]
    pub(crate) interval: u32,
    /// With --follow: continue the archive although this cluster looks like a clone of its cluster,
    /// or --name has changed. Pass it once; it never displaces a running archiver
    #[arg(long, requires = "follow")]
    pub(crate) take_over: bool,
    /// With --follow: the archiver's name in the cluster. Each archive needs its own
    #[arg(long, default_value = "archive", value_parser = archive::name, requires = "follow")]
    pub(crate) name: String,
    /// With --follow: the directory in which files wait for the store. Needs room for one backup,
    /// and for the changes while the store is down
    #[arg(long, default_value = "flotilla-spool", value_name = "DIR", requires = "follow")]
    pub(crate) spool: PathBuf,
    /// With --follow: the most changes that wait in the spool
    #[arg(long, default_value = "16gb", value_name = "SIZE", requires = "follow")]
    #[arg(value_parser = units::bytes)]
    pub(crate) spool_size: u64,
    /// List the times that the archive at URL can restore; needs no cluster
    #[arg(long, value_name = "URL", conflicts_with_all = ["at", "to", "verify", "from_data"])]
    pub(crate) list: Option<PathBuf>,
    /// Read these data directories of stopped nodes instead of asking a cluster, for example after
    /// a majority is lost. The directories stay unchanged
    #[arg(long, value_name = "DIR", num_args = 1..)]
    #[arg(conflicts_with_all = ["at", "verify", "mib_per_second"])]
    pub(crate) from_data: Vec<PathBuf>,
    /// With --from-data: keep the last seconds of every log, even if that leaves transactions
    /// partial
    #[arg(long, requires = "from_data")]
    pub(crate) keep_all_writes: bool,
    /// With --from-data: leave out this request, which has halted the nodes or ended the previous
    /// run, and keep all other writes. May be repeated
    #[arg(long, value_name = "REQUEST", requires = "from_data")]
    pub(crate) skip: Vec<LoggedRequest>,
    /// Verify the backup or archive at URL instead of taking a backup; needs no cluster
    #[arg(long, value_name = "URL", conflicts_with_all = ["at", "to", "mib_per_second"])]
    pub(crate) verify: Option<PathBuf>,
    /// With --verify: rebuild the newest moment as a restore would, and print its number of keys
    /// and the time taken. Reads only the files that this moment needs
    #[arg(long, requires = "verify", conflicts_with_all = ["to", "list"])]
    pub(crate) drill: bool,
    /// Maximum rate at which a node sends its data, in MiB per second
    #[arg(long, default_value_t = 64, value_name = "N")]
    #[arg(value_parser = clap::value_parser!(u64).range(1..=1024))]
    pub(crate) mib_per_second: u64,
    /// Print the backup's manifest as JSON
    #[arg(long)]
    pub(crate) json: bool,
}

/// `flotilla restore`
#[derive(Debug, Args)]
pub struct Restore {
    /// Directory or s3://BUCKET/PATH that holds the backup or the archive
    #[arg(long, value_name = "URL")]
    pub(crate) from: PathBuf,
    /// Restore this moment of an archive, such as 2026-03-01T14:05:00Z, '2026-03-01 14:05:00 UTC',
    /// Unix seconds or '10m ago' [default: its end]
    #[arg(long, group = "moment", allow_hyphen_values = true)]
    pub(crate) time: Option<archive::Time>,
    /// Restore the moment before the change with this id; `flotilla changes` prints ids
    #[arg(long, value_name = "ID", group = "moment")]
    pub(crate) before: Option<flotilla_archive::ChangeId>,
    /// Restore the moment before the archive's last FLUSHALL or FLUSHDB. Several flushes in a row
    /// are listed instead
    #[arg(long, group = "moment")]
    pub(crate) before_flush: bool,
    /// Restore only the keys that match this pattern, into a cluster that may be in use. May be
    /// repeated; '*' takes all keys and search indexes
    #[arg(long = "match", value_name = "PATTERN", conflicts_with = "again")]
    pub(crate) patterns: Vec<String>,
    /// Restore only the keys of this database, into a cluster that may be in use
    #[arg(long, value_name = "N", conflicts_with = "again")]
    #[arg(value_parser = clap::value_parser!(u8).range(..i64::from(DATABASES)))]
    pub(crate) db: Option<u8>,
    /// Restore into a cluster in use, and overwrite the keys that exist there; otherwise they stay.
    /// If all keys are selected, also overwrite search indexes and aliases
    #[arg(long, conflicts_with = "again")]
    pub(crate) replace: bool,
    /// List the keys that a restore into a cluster in use would write, without changing anything
    #[arg(long, conflicts_with = "again")]
    pub(crate) dry_run: bool,
    /// Nodes of the cluster; the first reachable one is used to discover the rest
    #[arg(long, default_value = "127.0.0.1:7001", value_name = "HOST:PORT,…")]
    pub(crate) at: String,
    #[command(flatten)]
    pub(crate) login: NodeLogin,
    /// Restart an interrupted restore of this backup, with the moment that it has chosen; the
    /// earlier restore must no longer be running
    #[arg(long)]
    pub(crate) again: bool,
    /// Leave the new cluster's users and passwords as they are
    #[arg(long)]
    pub(crate) without_users: bool,
    /// Number of connections that write in parallel
    #[arg(long, default_value_t = 8, value_name = "N")]
    #[arg(value_parser = clap::value_parser!(u16).range(1..=256))]
    pub(crate) connections: u16,
    /// Print JSON
    #[arg(long)]
    pub(crate) json: bool,
}
