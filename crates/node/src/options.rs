//! The limits and times of a node, with their defaults.

use flotilla_access::{LinkSecrets, PasswordHash};
use flotilla_shard::Site;

/// The file in a data directory by which an operator says [`Options::former_disk_is_lost`].
pub const FORMER_DISK_IS_LOST: &str = "former-disk-is-lost";

/// A turn whose answers have so many bytes begins no further round: a heartbeat would wait for it.
pub(crate) const SERVED_BYTES_PER_TURN: usize = 16 << 20;

/// Every limit has a name; a full queue is an error the client sees, never growth.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Options {
    /// A follower waits between one and two of these for its leader, milliseconds.
    pub election_timeout_ms: u64,
    /// An idle leader speaks this often, milliseconds.
    pub heartbeat_ms: u64,
    /// Followers that a quorum can do without are sent entries only so often, microseconds, at most
    /// a heartbeat's time; 0 to send everybody everything at once.
    pub reserve_micros: u64,
    /// Who leads a shard that prefers another node hands it over after so long, milliseconds;
    /// longer where it comes back. 0 for never.
    pub home_ms: u64,
    /// A shard that nobody writes to gets an entry this often, milliseconds: without one, a
    /// snapshot that can't be read any more is not replaced. 0 for never.
    pub idle_entry_ms: u64,
    /// How long a request is held through elections before it gets an error, milliseconds. Clients
    /// that give up earlier may send it again, and have it done twice.
    pub hold_ms: u64,
    /// Log bytes of all shards together after which snapshots are due (at least; half of the data
    /// where that is more): of entries, or on disk.
    pub snapshot_log_bytes: u64,
    /// The rate at which a node writes snapshots of its own, bytes of content per second. It is
    /// higher where the log would else be twice as long as what makes them due.
    pub snapshot_write_bytes_per_second: u64,
    /// A part of a snapshot that a later one may take over ends with the first slot that brings it
    /// to so many bytes.
    pub snapshot_part_bytes: usize,
    /// The rate at which a node sends snapshots to other nodes, all together, bytes per second. If
    /// the log has grown to what makes snapshots due, they are sent as fast as can be.
    pub snapshot_bytes_per_second: u64,
    /// The log of all shards together may grow by this much for replicas that get a snapshot, or by
    /// half of the data if that is more, bytes.
    pub catch_up_bytes: u64,
    /// Entries that a leader sends in one message stop at so many bytes; a larger one goes alone.
    pub max_append_bytes: usize,
    /// A chunk of a stream is ended at about so many bytes; a command above it goes alone.
    pub max_chunk_bytes: usize,
    /// An entry takes no further chunk from this size on, bytes.
    pub max_entry_bytes: usize,
    /// With so many bytes of entries a write of the log is full: what else there is to write waits
    /// for the next one.
    pub max_write_bytes: usize,
    /// The largest value, bytes.
    pub max_value_bytes: usize,
    /// The largest request, bytes.
    pub max_request_bytes: usize,
    /// Commands unsettled per shard and origin; beyond, clients wait.
    pub max_unsettled_commands: usize,
    /// Bytes of requests unsettled per shard and origin; beyond, clients wait.
    pub max_unsettled_bytes: usize,
    /// Bytes of requests that a client may send ahead while it waits for replies, or does not read
    /// them; beyond, it is not read from.
    pub max_unread_bytes: usize,
    /// Replies that one client may have outstanding before its further requests wait.
    pub max_client_pipeline: usize,
    /// The disk that this node had before is lost for good: a blank one takes its place also while
    /// shards that would need the former have no leader (P4).
    pub former_disk_is_lost: bool,
    /// The password of the user `default` until somebody sets another one; none if it needs none.
    pub password: Option<PasswordHash>,
    /// The highest feature level that the program knows; tests have it know less, or pretend more.
    pub known_level: u8,
    /// The secrets that authenticate links; none if links need no proof.
    pub link_secrets: LinkSecrets,
    /// Whether nodes may join from other machines: links are authenticated, or by `--insecure`.
    pub takes_remote_joins: bool,
    /// Where this node runs.
    pub site: Site,
    /// Set for a node that finds its cluster by seeds.
    pub serve: Option<Serve>,
}

/// How a node finds its cluster by seeds, founds it, or joins it.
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

impl Default for Options {
    fn default() -> Self {
        Self {
            election_timeout_ms: 400,
            heartbeat_ms: 60,
            reserve_micros: 10_000,
            home_ms: 10_000,
            idle_entry_ms: 3_600_000,
            hold_ms: 4_500,
            snapshot_log_bytes: 64 << 20,
            snapshot_write_bytes_per_second: 48 << 20,
            snapshot_part_bytes: flotilla_kv::snapshot::PART_MIN,
            snapshot_bytes_per_second: 64 << 20,
            catch_up_bytes: 256 << 20,
            max_append_bytes: 128 << 10,
            max_chunk_bytes: 1 << 20,
            max_entry_bytes: 4 << 20,
            max_write_bytes: 2 << 20,
            max_value_bytes: 16 << 20,
            max_request_bytes: 64 << 20,
            max_unsettled_commands: 4_096,
            max_unsettled_bytes: 64 << 20,
            max_unread_bytes: 64 << 20,
            max_client_pipeline: 16_384,
            former_disk_is_lost: false,
            password: None,
            known_level: flotilla_shard::FEATURE_LEVEL,
            link_secrets: LinkSecrets::default(),
            takes_remote_joins: false,
            site: Site::default(),
            serve: None,
        }
    }
}
