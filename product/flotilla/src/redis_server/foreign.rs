//! The directives of Redis and Valkey that a node's table of settings lacks, or has with a fixed
//! value.
//!
//! `plan.rs` sorts such a directive by these lists. A known one has no effect, and is named in the
//! log. A directive with a [`refusal`] ends the start, since ignoring it would not be safe.
//!
//! Each release of Redis brings new directives, and most of them tune a mechanism that a node
//! lacks. So an unknown name is ignored with a warning, unless it [may matter](may_matter).
//!
//! Sources: the directives of Redis 6.0 to 8.12 and of Valkey 7.2 to 9.2, also those that are
//! hidden or deprecated.

/// Families of directives that tune mechanisms which a node lacks, or those of Redis's modules.
const PREFIXES: &str = "active-defrag- aof- array- bf- cf- cluster- commandlog- crash- forkless- \
    hash-max- hash-min- hash-rdb- hotkeys- \
    io-threads- lazyfree- list-max- max-new- oom-score- rdb- repl- replica- search- shutdown- \
    slave- slowlog-entry- slot-migration- stream-idmp- syslog- tls-session- ts- vset- \
    bf. json. lua. search.";

/// Single directives that the table of settings lacks. Spaces separate the words of both lists.
const NAMES: &str = "always-show-logo aof_rewrite_cpulist bgsave-cpulist bgsave_cpulist \
    bind-source-addr bio-cpulist bio_cpulist debug-context disable-thp \
    dual-channel-replication-enabled enable-debug-assert enable-debug-command \
    enable-module-command enable-protected-configs events-per-io-thread \
    extended-redis-compatibility gopher-enabled hash-seed hide-user-data-from-log ignore-warnings \
    import-mode jemalloc-bg-thread key-load-delay key-memory-histograms latency-tracking \
    latency-tracking-info-percentiles lazyexpire-nested-arbitrary-keys \
    loading-process-events-interval-bytes loadmodule locale-collate log-timestamp-format \
    lookahead lua-enable-deprecated-api lua-enable-insecure-api lua-replicate-commands masterauth \
    masteruser min-io-threads-avoid-copy-reply min-replicas-max-lag min-slaves-max-lag \
    min-string-size-avoid-copy-reply min-string-size-avoid-copy-reply-threaded mptcp \
    no-appendfsync-on-rewrite prefetch-batch-max-size primaryauth primaryuser proc-title-template \
    propagation-error-behavior rdbchecksum rdma-bind rdma-completion-vector rdma-port \
    rdma-rx-size rename-command server-cpulist server_cpulist set-proc-title socket-mark-id \
    tcp-backlog tcp-keepalive tls-auth-clients-user tls-auto-reload-interval tls-ca-cert-dir \
    tls-client-cert-file tls-client-key-file tls-client-key-file-pass tls-cluster \
    tls-dh-params-file tls-key-file-pass tls-prefer-server-ciphers tls-replication \
    unixsocketgroup use-exit-on-panic watchdog-period \
    backup-sealed-ttl backupdirname bio-aof-offload-enabled bitmap-default-roaring \
    client-default-resp config-rewrite-source-aware enable-script-debug maxclients-reserved \
    maxmemory-eval-scripts maxmemory-scripts off-cpu-tracking preload-file \
    priority-preemptive-poll-interval-us priority-subnets stream-stats";

/// An unknown directive with one of these parts in its name may restrict access, or name data.
const SENSITIVE_PARTS: &str = "acl allow auth bind cert deny dir disable enable file pass perm \
    port protect rename replicaof secur slaveof socket ssl tls user";
/// A name that differs from a known one by at most so many letters is a typo.
const TYPO_EDITS_MAX: usize = 2;

/// The variables with which other images restrict access, without `REDIS_` or `VALKEY_` in front,
/// and the way to do the same here.
const VARIABLES: [(&str, &str); 8] = [
    ("PASSWORD", "--requirepass or FLOTILLA_PASSWORD"),
    ("PASSWORD_FILE", "--password-file"),
    ("ARGS", "the command line"),
    ("EXTRA_FLAGS", "the command line"),
    ("ACLFILE", "--aclfile"),
    ("DISABLE_COMMANDS", "the rules of --user"),
    ("TLS_ENABLED", "--tls-port"),
    ("ALLOW_REMOTE_CONNECTIONS", "--bind"),
];

/// The full names of the [`VARIABLES`], each with the way to do the same here. With `has_password`,
/// those of the password are left out: a command line often passes such a variable on.
pub(super) fn variables(has_password: bool) -> impl Iterator<Item = (String, &'static str)> {
    let unused =
        VARIABLES.iter().filter(move |(name, _)| !(has_password && name.starts_with("PASSWORD")));
    unused
        .flat_map(|(name, way)| ["REDIS", "VALKEY"].map(|image| (format!("{image}_{name}"), *way)))
}

/// Whether Redis or Valkey knows a directive.
pub(super) fn is_known(name: &str) -> bool {
    NAMES.split(' ').any(|known| known == name)
        || PREFIXES.split(' ').any(|prefix| name.starts_with(prefix))
}

/// Whether ignoring an unknown directive could be a mistake: its name is malformed, may concern
/// access or data, or is a typo or the start of one of the node's `own` names.
pub(super) fn may_matter(name: &str, mut own: impl Iterator<Item = String>) -> bool {
    let is_well_formed = name.bytes().all(|it| it.is_ascii_lowercase() || it == b'-');
    let is_typo = |known: String| {
        known.starts_with(name) || strsim::damerau_levenshtein(&known, name) <= TYPO_EDITS_MAX
    };
    !is_well_formed
        || SENSITIVE_PARTS.split(' ').any(|part| name.contains(part))
        || own.any(is_typo)
}

/// The reason to refuse a directive: without its effect, clients could do more than the operator
/// allows, or the node would have another role. `value` is in lower case.
pub(super) fn refusal(name: &str, value: &str) -> Option<&'static str> {
    Some(match (name, value) {
        // These values turn the feature off.
        (_, "") | ("replicaof" | "slaveof", "no one") | ("tls-auth-clients-user", "off") => {
            return None;
        }
        ("replicaof" | "slaveof", _) => {
            "a node is never a read-only replica: `flotilla import --follow` follows a server"
        }
        ("cluster-enabled", "yes") => {
            "nodes form a cluster by --seeds, and serve cluster clients on --cluster-port"
        }
        ("preload-file", _) => "name the file with dbfilename, or use `flotilla import`",
        ("client-default-resp", "3") => "a connection begins with RESP2: let clients send HELLO 3",
        ("tls-ca-cert-dir", _) => "put the certificates into the one file of tls-ca-cert-file",
        ("tls-auth-clients-user", _) => "certificates don't select users: use passwords",
        ("unixsocketgroup", _) => {
            "the socket has the group of the process: run the node in that group, and remove the \
             line"
        }
        _ => return None,
    })
}
