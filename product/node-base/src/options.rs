//! The limits and timeouts of a node, with their defaults.
//!
//! The driver passes the [`Options`] at the start. They are local to the node, and nodes with
//! different options must work together unless a field says otherwise. The node itself changes a
//! few fields while it runs: after `CONFIG SET`, or by its free memory. Many fields exist so that
//! the simulator can shrink them; `docs/settings.md` lists those that an operator can set.

use std::collections::BTreeMap;
use std::sync::Arc;

use flotilla_access::{LinkSecrets, PasswordHash, Renames, Users};
use flotilla_kv::limits::{
    LARGE_VALUE_BYTES_MAX, LARGE_WRITE_BYTES_MAX, STRING_BYTES_MAX, WRITE_BYTES_MAX,
};
use flotilla_resp::limits::{REQUEST_BYTES_MAX, VALUE_BYTES_MAX};
use flotilla_shard::sharding::ShardCount;
use flotilla_shard::{META, ShardId, Site};

use crate::gate::Gate;
use crate::log_line::LogLevel;

/// The default name under which clients ask Sentinel for the cluster: the name in Redis's examples.
pub const SENTINEL_MASTER_NAME: &str = "mymaster";

/// The file in a data directory with which an operator sets [`Options::former_disk_is_lost`].
pub const FORMER_DISK_IS_LOST: &str = "former-disk-is-lost";

/// The reply bytes after which a turn begins no further pass, so that heartbeats are not delayed.
pub const SERVED_BYTES_PER_TURN: usize = 16 << 20;
/// The same for the other work of reads, which takes longer for each byte that it counts as.
pub const READ_WORK_PER_TURN: usize = SERVED_BYTES_PER_TURN / 4;

/// A node's settings. Every limit has a name; a full queue returns an error and never grows.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Options {
    /// A follower waits between one and two times this long for its leader, milliseconds.
    pub election_timeout_ms: u64,
    /// The interval between an idle leader's heartbeats, milliseconds.
    pub heartbeat_ms: u64,
    /// The interval at which the metadata lease is renewed, milliseconds; `None` for half
    /// the election timeout. The lease is safe only if all nodes have the same interval (P19).
    pub lease_tick_ms: Option<u64>,
    /// A follower serves a batch of reads itself if forwarding would cost about this many bytes.
    pub follower_read_bytes: usize,
    /// The delay before a leader transfers a shard to its preferred leader, milliseconds. The delay
    /// grows if the leadership comes back. 0 for never.
    pub preferred_leader_delay_ms: u64,
    /// Whether a slow leader stays; for tests that need their leaders on a crowded machine.
    pub keeps_slow_leaders: bool,
    /// The interval between no-op entries in an idle shard, milliseconds: without a new entry an
    /// unreadable snapshot is not replaced. 0 for never.
    pub idle_entry_ms: u64,
    /// The request timeout, milliseconds: a request waits this long through elections before it
    /// fails. A client that gives up earlier and retries may execute its command twice.
    pub request_timeout_ms: u64,
    /// The log size of all shards together at which snapshots are due, bytes of entries or on disk.
    /// Half of the data size applies if that is more.
    pub snapshot_log_bytes: u64,
    /// The rate at which a node writes its own snapshots, bytes of content per second. The node
    /// writes faster if the log would otherwise reach twice the snapshot threshold.
    pub snapshot_write_bytes_per_second: u64,
    /// The size of a snapshot part that a later snapshot may reuse, bytes. A part ends with the
    /// first slot that reaches this size.
    pub snapshot_part_bytes: usize,
    /// The total rate at which a node sends snapshots to other nodes, bytes per second. The rate is
    /// unlimited once the log has reached the snapshot threshold.
    pub snapshot_bytes_per_second: u64,
    /// The log of all shards together may grow by this much for replicas that get a snapshot, or by
    /// half of the data if that is more, bytes.
    pub catch_up_bytes: u64,
    /// The size limit of the entries in one message, bytes; a larger entry is sent alone.
    pub max_append_bytes: usize,
    /// The approximate size limit of a request batch, bytes; a larger command is sent alone.
    pub max_batch_bytes: usize,
    /// With this many cross-shard writes or reads in progress, new ones wait to share requests.
    pub busy_commands: usize,
    /// An entry accepts no further batch from this size on, bytes.
    pub max_entry_bytes: usize,
    /// The bytes of entries that fill one write of the log; further entries wait for the next
    /// write.
    pub max_write_bytes: usize,
    /// An entry that may process more elements than this is applied by a job, off the event loop.
    /// For a read the limit is a fifth of this.
    pub max_inline_elements: usize,
    /// The number of jobs that the driver runs side by side.
    pub job_threads: usize,
    /// The Lua instructions after which a script fails that no client has killed.
    pub max_script_instructions: u64,
    /// The largest value, bytes.
    pub max_value_bytes: usize,
    /// The largest request, bytes.
    pub max_request_bytes: usize,
    /// The longest request that fits into the free memory, bytes. The node keeps this current.
    pub affordable_request_bytes: usize,
    /// The longest string that `SETRANGE` and `SETBIT` may create; the node lowers it likewise.
    pub affordable_padding_bytes: usize,
    /// The maximum number of uncompleted commands per shard and origin; beyond, clients wait.
    pub max_pending_commands: usize,
    /// The maximum bytes of uncompleted requests per shard and origin; beyond, clients wait.
    pub max_pending_bytes: usize,
    /// The bytes of requests that a client may send ahead while it waits for replies or does not
    /// read them; beyond, the node stops reading from the client.
    pub max_unread_bytes: usize,
    /// Replies that one client may have outstanding before its further requests wait.
    pub max_client_pipeline: usize,
    /// The smallest budget that a client may give a cache database, bytes; tests set a lower one.
    pub cache_bytes_min: u64,
    /// Whether this node's previous disk is lost for good. A blank disk then replaces it even while
    /// shards that need the previous disk have no leader (P4).
    pub former_disk_is_lost: bool,
    /// The password of the user `default` until the cluster stores that user; `None` for none.
    pub password: Option<PasswordHash>,
    /// Whether the node gives the user `default` that password and all permissions, once per start.
    pub resets_default_user: bool,
    /// The lowest level that is logged at the start.
    pub log_level: LogLevel,
    /// The highest feature level that the program knows; tests set a lower or higher one.
    pub known_level: u8,
    /// The secrets that authenticate links; none if links need no proof.
    pub link_secrets: LinkSecrets,
    /// Whether nodes may join from other machines: links are authenticated, or by `--insecure`.
    pub accepts_remote_joins: bool,
    /// Whether the node listens on an address that other machines may reach.
    pub is_on_network: bool,
    /// Whether the driver tries TLS on links, and falls back to plain ones.
    pub prefers_tls_links: bool,
    /// The site where this node runs.
    pub site: Site,
    /// Set for a node that finds its cluster by seeds.
    pub serve: Option<Serve>,
    /// The value of `--shards`, if given. The node warns if its cluster has another number.
    pub asked_shards: Option<usize>,
    /// The same for `--replicas`.
    pub asked_replicas: Option<u8>,
    /// The setting `shards` of a cluster that was founded at level 2 or later and has none yet.
    pub first_shards: Option<ShardCount>,
    /// The unit of time in which keys must recur to form a group, milliseconds. 0 finds no groups.
    pub recurrence_ms: u64,
    /// The approximate number of keys in one move between shards.
    pub move_keys: usize,
    /// The operator's configuration.
    pub startup: Startup,
}

/// The configuration that an operator has given a node at its start.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Startup {
    /// Values by name. The node applies those that `CONFIG SET` could change, which must have the
    /// form of `Setting::read`, and shows the others in `CONFIG GET`.
    pub settings: BTreeMap<String, String>,
    /// The users that replace the cluster's stored ones.
    pub users: Option<FirstUsers>,
    /// Whether the operator expects, as of Redis, that only these settings and users are in force.
    /// The log then names the others that the cluster has stored.
    pub is_exhaustive: bool,
    /// The commands that the clients of this node reach by other names, or not at all.
    pub renames: Renames,
    /// The path of the file that `CONFIG REWRITE` writes.
    pub config_file: Option<String>,
}

impl Startup {
    /// The value of a setting, if one was given.
    pub fn setting(&self, name: &str) -> Option<&str> {
        self.settings.get(name).map(String::as_str)
    }
}

/// The part of a cluster's users that a start or a changed file replaces.
#[derive(Clone, Debug, PartialEq)]
pub enum FirstUsers {
    /// The cluster gets exactly these users.
    All(Arc<Users>),
    /// The user `default` gets this password, unless that user accepts and needs it already.
    Password(PasswordHash),
    /// The user `default` gets a new password in place of a former one, and keeps any others.
    ChangedPassword {
        /// The password of the former file.
        former: PasswordHash,
        /// The password of the changed file.
        new: PasswordHash,
    },
}

impl Eq for FirstUsers {}

/// The settings with which a node finds, founds or joins its cluster through seeds.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Serve {
    /// The addresses of the seeds.
    pub seeds: Vec<String>,
    /// Whether this node may found the cluster, with the other nodes of its layout.
    pub may_found: bool,
    /// Blank seeds found a cluster when no founded node has called for this long, milliseconds.
    pub founding_delay_ms: u64,
    /// The voters that each shard of a new cluster gets as soon as there are enough nodes.
    pub replicas: Option<u8>,
}

impl Options {
    /// The longest argument and the longest request in a cluster of this feature level, bytes.
    pub fn size_limits(&self, level: u8) -> (usize, usize) {
        if Gate::LongArguments.is_open(level) {
            return (self.max_value_bytes, self.max_request_bytes);
        }
        (
            self.max_value_bytes.min(LARGE_VALUE_BYTES_MAX),
            self.max_request_bytes.min(LARGE_WRITE_BYTES_MAX),
        )
    }

    /// The same limits at present. Beyond two fixed sizes, a request must fit into the free memory.
    pub fn present_size_limits(&self, level: u8) -> (usize, usize) {
        let (value_max, request_max) = self.size_limits(level);
        let affordable_value_max = self.affordable_request_bytes.max(VALUE_BYTES_MAX);
        (value_max.min(affordable_value_max), request_max.min(self.affordable_request_max()))
    }

    /// The longest request for which the node has memory, bytes.
    pub fn affordable_request_max(&self) -> usize {
        self.affordable_request_bytes.max(REQUEST_BYTES_MAX)
    }

    /// The time for which a replica reads by one grant of a read lease: three quarters of the
    /// election timeout (P37). Commits wait twice as long for a silent holder.
    #[must_use]
    pub fn read_lease_micros(&self) -> u64 {
        self.election_timeout_ms * 750
    }

    /// The most elements that an entry of this shard may process on the event loop. The meta
    /// shard's table never goes into a job, since every request may need it.
    pub fn inline_elements_max(&self, shard: ShardId) -> usize {
        if shard == META { usize::MAX } else { self.max_inline_elements }
    }
}

impl Default for Options {
    fn default() -> Self {
        Self {
            election_timeout_ms: 400,
            heartbeat_ms: 60,
            lease_tick_ms: None,
            follower_read_bytes: 1 << 10,
            preferred_leader_delay_ms: 10_000,
            keeps_slow_leaders: false,
            idle_entry_ms: 3_600_000,
            request_timeout_ms: 4_500,
            snapshot_log_bytes: 64 << 20,
            snapshot_write_bytes_per_second: 48 << 20,
            snapshot_part_bytes: flotilla_kv::snapshot::PART_MIN,
            snapshot_bytes_per_second: 64 << 20,
            catch_up_bytes: 256 << 20,
            max_append_bytes: 128 << 10,
            max_batch_bytes: 1 << 20,
            busy_commands: 8,
            max_entry_bytes: 4 << 20,
            max_write_bytes: 2 << 20,
            max_inline_elements: 50_000,
            job_threads: 1,
            max_script_instructions: flotilla_kv::limits::LONG_INSTRUCTIONS_MAX,
            max_value_bytes: STRING_BYTES_MAX,
            max_request_bytes: WRITE_BYTES_MAX,
            affordable_request_bytes: usize::MAX,
            affordable_padding_bytes: usize::MAX,
            max_pending_commands: 4_096,
            max_pending_bytes: 64 << 20,
            max_unread_bytes: 64 << 20,
            max_client_pipeline: 16_384,
            cache_bytes_min: 10_000,
            former_disk_is_lost: false,
            password: None,
            resets_default_user: false,
            log_level: LogLevel::Info,
            known_level: flotilla_shard::FEATURE_LEVEL,
            link_secrets: LinkSecrets::default(),
            accepts_remote_joins: false,
            is_on_network: false,
            prefers_tls_links: false,
            site: Site::default(),
            serve: None,
            asked_shards: None,
            asked_replicas: None,
            first_shards: None,
            recurrence_ms: 1_000,
            move_keys: 40_000,
            startup: Startup::default(),
        }
    }
}
