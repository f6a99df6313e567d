//! The table of settings. Its rows yield the flags and file keys of a node, the directives of
//! `redis.conf`, `CONFIG GET`, `CONFIG SET` and the list in the manual.
//!
//! Sources: `redis.conf` and the replies of Redis 7.4.
//!
//! The table holds no values: `settings.rs` keeps those of a running node, and `local/config.rs`
//! has the commands. Each row is made by the function of its [`SettingScope`]: `node`, `cluster`,
//! `stored`, `start` or `fixed`. A `limit` is a fixed row that shows one of the node's options.
//!
//! The node reads a changeable setting by its name without a check, so such a row needs a default,
//! in the form that [`Setting::read`] returns. The summary of a `start` row names its default in
//! brackets.

use flotilla_node_base::options::Options;

use super::values::ValueType::{self, Bytes, Choice, Flag, Integer, Text};

/// A row of the table.
#[derive(Clone, Copy, Debug)]
pub struct Setting {
    /// The name in `CONFIG` and in `redis.conf`.
    pub name: &'static str,
    /// The flag of `serve` that sets the value, if that flag has a name and a parser of its own.
    pub flag: Option<&'static str>,
    /// The value unless one is given. Without a default, only the running node may know a value.
    pub default: Option<&'static str>,
    /// Where a change counts.
    pub scope: SettingScope,
    /// The meaning, for `--help` and the manual.
    pub summary: &'static str,
    /// Validates a new value.
    pub(super) value_type: ValueType,
    /// For a row that shows one of the node's options: reads that option.
    pub(super) limit: Option<fn(&Options) -> u64>,
}

/// Where and when a setting changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SettingScope {
    /// `CONFIG SET` changes one node.
    Node,
    /// `CONFIG SET` changes all nodes.
    Cluster,
    /// `CONFIG SET` stores a value that only Redis needs. Applications and test suites set these at
    /// their start, and restore them at the end.
    Stored,
    /// Only the start of `redis-server` sets the value.
    Start,
    /// The value describes the node.
    Fixed,
}

impl Setting {
    /// Finds a row by its name in lower case, or by a name from before Redis 7.
    pub fn find(name: &str) -> Option<&'static Self> {
        let old = OLD_NAMES.iter().find(|(old, _)| *old == name);
        let name = old.map_or(name, |(_, current)| current);
        SETTINGS.iter().find(|setting| setting.name == name)
    }

    /// Validates a value, and returns it in the form that `CONFIG GET` shows. An `Err` is the
    /// reason, for the user.
    pub fn read(&self, value: &str) -> Result<String, String> {
        self.value_type.read(value)
    }

    /// Whether a node keeps a value that `CONFIG SET` changes.
    pub fn is_changeable(&self) -> bool {
        // A password belongs to a user, and stands in no flag.
        !matches!(self.scope, SettingScope::Start | SettingScope::Fixed) && self.name != PASSWORD
    }

    /// The flag of `serve` without its dashes, which is also the key in its file.
    pub fn key(&self) -> &'static str {
        self.flag.unwrap_or(self.name)
    }

    const fn with_flag(self, flag: &'static str) -> Self {
        Self { flag: Some(flag), ..self }
    }

    const fn with_default(self, default: &'static str) -> Self {
        Self { default: Some(default), ..self }
    }
}

pub(crate) const EVENTS: &str = "notify-keyspace-events";
/// The name of the setting that limits memory.
pub const MAX_MEMORY: &str = "maxmemory";
pub(crate) const MIN_REPLICAS: &str = "min-replicas-to-write";
pub(crate) const PASSWORD: &str = "requirepass";
pub(crate) const POLICY: &str = "maxmemory-policy";
pub(crate) const PROTECTED_MODE: &str = "protected-mode";
pub(crate) const SAVE: &str = "save";
/// The settings of the start that `CONFIG SET` changes too: the certificate, its key, and the CAs
/// of clients. The driver reads these files.
pub const TLS_FILES: [&str; 3] = ["tls-cert-file", "tls-key-file", "tls-ca-cert-file"];
pub(super) const OUTPUT_LIMITS: &str = "client-output-buffer-limit";

const COUNT: ValueType = Integer(0, i64::MAX);
const SMALL_COUNT: ValueType = Integer(0, i32::MAX as i64);

type Words = &'static str;

const fn row(name: Words, scope: SettingScope, summary: Words) -> Setting {
    Setting { name, flag: None, default: None, scope, summary, value_type: Text, limit: None }
}

const fn node(name: Words, default: Words, value_type: ValueType, summary: Words) -> Setting {
    Setting { value_type, ..row(name, SettingScope::Node, summary).with_default(default) }
}

const fn cluster(name: Words, default: Words, value_type: ValueType, summary: Words) -> Setting {
    Setting { scope: SettingScope::Cluster, ..node(name, default, value_type, summary) }
}

const fn stored(name: Words, default: Words, value_type: ValueType) -> Setting {
    Setting { scope: SettingScope::Stored, ..node(name, default, value_type, "") }
}

const fn start(name: Words, summary: Words) -> Setting {
    row(name, SettingScope::Start, summary)
}

const fn fixed(name: Words, value: Words) -> Setting {
    row(name, SettingScope::Fixed, "").with_default(value)
}

const fn limit(name: Words, value: fn(&Options) -> u64) -> Setting {
    Setting { limit: Some(value), ..row(name, SettingScope::Fixed, "") }
}

/// All settings.
pub static SETTINGS: &[Setting] = &[
    node(
        "acl-pubsub-default",
        "resetchannels",
        Choice(&["allchannels", "resetchannels"]),
        "Channels of a new user or selector: allchannels, or resetchannels for none",
    ),
    node("acllog-max-len", "128", COUNT, "Entries that ACL LOG keeps, up to 10,000"),
    node(
        "busy-reply-threshold",
        "5000",
        COUNT,
        "Milliseconds after which a script is logged, and commands for its shard get BUSY",
    ),
    node(
        OUTPUT_LIMITS,
        "normal 0 0 0 slave 268435456 67108864 60 pubsub 33554432 8388608 60",
        ValueType::OutputLimits,
        "Unread bytes at which a client is closed: class, hard limit, soft limit and seconds",
    ),
    node(
        "latency-monitor-threshold",
        "0",
        COUNT,
        "Milliseconds from which LATENCY records an event; 0 records none",
    ),
    node(
        "loglevel",
        "notice",
        Choice(&["debug", "verbose", "notice", "warning", "nothing"]),
        "Lowest level that is logged: debug, verbose, notice, warning or nothing",
    )
    .with_flag("log-level"),
    node(
        MAX_MEMORY,
        "0",
        ValueType::Memory,
        "Memory limit of the process; 0 is the limit at the start, or a share of the machine",
    )
    .with_flag("max-memory"),
    node(
        "maxmemory-clients",
        "0",
        ValueType::BytesOrPercent,
        "Limit of all clients' buffers, in bytes or in percent of maxmemory",
    ),
    node(
        MIN_REPLICAS,
        "0",
        SMALL_COUNT,
        "Refuse writes unless each reaches this many more nodes: 1 of three replicas, 2 of five",
    ),
    node(
        PROTECTED_MODE,
        "yes",
        Flag,
        "Refuse clients on other machines while the user 'default' has no password",
    ),
    node(
        SAVE,
        "",
        ValueType::SavePoints,
        "Pairs of seconds and changes that cause a dump; redis-server has Redis's defaults",
    ),
    node(
        "slowlog-log-slower-than",
        "10000",
        Integer(-1, i64::MAX),
        "Microseconds from which a command enters the slow log; -1 logs none",
    ),
    node("slowlog-max-len", "128", COUNT, "Entries that the slow log keeps"),
    node("stream-node-max-entries", "100", COUNT, "Entries that a trim with ~ removes together"),
    node("timeout", "0", SMALL_COUNT, "Seconds after which an idle client is closed; 0 for never"),
    node("tracking-table-max-keys", "1000000", COUNT, "Keys that CLIENT TRACKING remembers"),
    cluster(
        POLICY,
        "noeviction",
        ValueType::Policy,
        "Keys to evict at the memory limit, such as allkeys-lru",
    ),
    cluster(EVENTS, "", ValueType::Events, "Classes of keyspace notifications, such as KEA"),
    cluster(PASSWORD, "", Text, "Password of the user 'default', which can't be read back"),
    start("aclfile", "File with all users").with_default(""),
    start("appenddirname", "Directory of the append-only files to import [appendonlydir]"),
    start("appendfilename", "Append-only file to import [appendonly.aof]"),
    start("availability-zone", "Zone of the node").with_flag("zone"),
    start("bind", "Addresses to listen on; one with '-' in front may be missing [* -::*]"),
    start("daemonize", "Run in the background [no]").with_default("no"),
    start("dbfilename", "RDB file to import and to SAVE; names the data directory too [dump.rdb]"),
    start("dir", "Directory of the data and of relative paths [the current directory]"),
    start("logfile", "File of the log [standard output]"),
    start("maxclients", "Most connected clients [as many as file descriptors allow]"),
    start("pidfile", "File for the process id"),
    start("port", "Port for clients; with 0, only tls-port or unixsocket is open [6379]"),
    start("shutdown-on-sigint", "Whether SIGINT writes a dump: save, nosave [as the save points]"),
    start("shutdown-on-sigterm", "The same for SIGTERM"),
    start("supervised", "With systemd, or auto under systemd, the node does not daemonize [no]"),
    start("tls-auth-clients", "Whether TLS clients need a certificate: yes, no, optional [yes]"),
    start("tls-ca-cert-file", "CA certificates for clients; CONFIG SET changes it too")
        .with_flag("tls-clients-ca"),
    start("tls-cert-file", "Certificate of the node; CONFIG SET changes it too")
        .with_flag("tls-cert"),
    start("tls-ciphers", "Allowed ciphers of TLS 1.2, as a cipher list of OpenSSL [all]"),
    start("tls-ciphersuites", "Allowed cipher suites of TLS 1.3 [all]"),
    start("tls-key-file", "Private key of the node; CONFIG SET changes it too")
        .with_flag("tls-key"),
    start("tls-port", "Port that accepts only TLS [0, no TLS]"),
    start("tls-protocols", "Allowed versions of TLS [TLSv1.2 TLSv1.3]"),
    start("unixsocket", "Path of a Unix socket to listen on"),
    start("unixsocketperm", "Octal permissions of that socket [700]"),
    stored("active-defrag-cycle-max", "25", Integer(1, 99)),
    stored("active-defrag-cycle-min", "1", Integer(1, 99)),
    stored("active-defrag-ignore-bytes", "104857600", Bytes(1)),
    stored("active-defrag-threshold-lower", "10", Integer(0, 1000)),
    stored("active-defrag-threshold-upper", "100", Integer(0, 1000)),
    stored("active-expire-effort", "1", Integer(1, 10)),
    stored("activedefrag", "yes", Flag),
    stored("activerehashing", "yes", Flag),
    stored("aof-use-rdb-preamble", "yes", Flag),
    stored("auto-aof-rewrite-min-size", "67108864", Bytes(0)),
    stored("auto-aof-rewrite-percentage", "100", SMALL_COUNT),
    stored("dynamic-hz", "yes", Flag),
    stored("hash-max-listpack-entries", "128", COUNT),
    stored("hash-max-listpack-value", "64", Bytes(0)),
    stored("hll-sparse-max-bytes", "3000", Bytes(0)),
    stored("hz", "10", SMALL_COUNT),
    stored("lazyfree-lazy-eviction", "no", Flag),
    stored("lazyfree-lazy-expire", "no", Flag),
    stored("lazyfree-lazy-server-del", "no", Flag),
    stored("lazyfree-lazy-user-del", "no", Flag),
    stored("lazyfree-lazy-user-flush", "no", Flag),
    stored("lfu-decay-time", "1", SMALL_COUNT),
    stored("lfu-log-factor", "10", SMALL_COUNT),
    stored("list-compress-depth", "0", SMALL_COUNT),
    stored("list-max-listpack-size", "-2", Integer(i32::MIN as i64, i32::MAX as i64)),
    stored("maxmemory-eviction-tenacity", "10", Integer(0, 100)),
    stored("maxmemory-samples", "5", Integer(1, 64)),
    stored("rdb-save-incremental-fsync", "yes", Flag),
    stored("rdbcompression", "yes", Flag),
    stored("sanitize-dump-payload", "yes", Choice(&["no", "yes", "clients"])),
    stored("set-max-intset-entries", "512", COUNT),
    stored("set-max-listpack-entries", "128", COUNT),
    stored("set-max-listpack-value", "64", Bytes(0)),
    stored("stop-writes-on-bgsave-error", "yes", Flag),
    stored("stream-node-max-bytes", "4096", Bytes(0)),
    stored("zset-max-listpack-entries", "128", COUNT),
    stored("zset-max-listpack-value", "64", Bytes(0)),
    fixed("appendfsync", "always"),
    fixed("appendonly", "yes"),
    fixed("cluster-enabled", "no"),
    fixed("cluster-require-full-coverage", "no"),
    fixed("databases", "16"),
    fixed("replicaof", ""),
    fixed("slaveof", ""),
    limit("client-query-buffer-limit", |it| it.max_unread_bytes as u64),
    limit("cluster-node-timeout", |it| it.election_timeout_ms),
    limit("election-timeout-ms", |it| it.election_timeout_ms),
    limit("heartbeat-ms", |it| it.heartbeat_ms),
    limit("hold-ms", |it| it.request_timeout_ms),
    limit("max-client-pipeline", |it| it.max_client_pipeline as u64),
    limit("max-request-bytes", |it| it.max_request_bytes as u64),
    limit("max-unsettled-bytes", |it| it.max_pending_bytes as u64),
    limit("max-unsettled-commands", |it| it.max_pending_commands as u64),
    limit("max-value-bytes", |it| it.max_value_bytes as u64),
    limit("proto-max-bulk-len", |it| it.max_value_bytes as u64),
    limit("snapshot-log-bytes", |it| it.snapshot_log_bytes),
];

/// Names from before Redis 7, each with its current name.
pub(super) const OLD_NAMES: [(&str, &str); 7] = [
    ("hash-max-ziplist-entries", "hash-max-listpack-entries"),
    ("hash-max-ziplist-value", "hash-max-listpack-value"),
    ("list-max-ziplist-size", "list-max-listpack-size"),
    ("lua-time-limit", "busy-reply-threshold"),
    ("min-slaves-to-write", MIN_REPLICAS),
    ("zset-max-ziplist-entries", "zset-max-listpack-entries"),
    ("zset-max-ziplist-value", "zset-max-listpack-value"),
];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_name_has_one_row_and_a_valid_default() {
        for setting in SETTINGS {
            assert!(Setting::find(setting.name).is_some_and(|it| std::ptr::eq(it, setting)));
            if let Some(default) = setting.default {
                assert_eq!(setting.read(default).as_deref(), Ok(default), "{}", setting.name);
            }
        }
    }
}
