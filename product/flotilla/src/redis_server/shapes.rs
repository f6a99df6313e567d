//! The words that each directive of Redis and Valkey takes. `plan.rs` calls [`check`] for those
//! that have no other parser.
//!
//! A directive that none of the lists below names takes one number, or `yes` or `no`.
//!
//! A directive is checked even if it has no effect, or if a later one overrides it. Otherwise the
//! directive would swallow a misplaced file name, or a password's flag that lacks its dashes.
//!
//! Sources: `CONFIG GET *` and the configuration files of Redis 8.12 and Valkey 9.2.

use anyhow::{bail, ensure};

use super::syntax::Directive;

/// The directives that take several words, which may also stand in one pair of quotes.
const LISTS: &str = "bind client-output-buffer-limit latency-tracking-info-percentiles \
    oom-score-adj-values rdma-bind replicaof save shutdown-on-sigint shutdown-on-sigterm slaveof \
    aof-offload-write-timeout io-threads-client-types";

/// The directives whose one word is any text.
const TEXTS: &str = "aclfile aof-rewrite-cpulist aof_rewrite_cpulist appenddirname appendfilename \
    availability-zone bgsave-cpulist bgsave_cpulist bind-source-addr bio-cpulist bio_cpulist \
    cluster-announce-client-ipv4 cluster-announce-client-ipv6 cluster-announce-hostname \
    cluster-announce-human-nodename cluster-announce-ip cluster-config-file \
    cluster-slot-stats-enabled dbfilename debug-context dir hash-seed ignore-warnings \
    locale-collate logfile masterauth masteruser pidfile primaryauth primaryuser \
    proc-title-template replica-announce-ip requirepass server-cpulist server_cpulist \
    slave-announce-ip syslog-ident tls-auth-clients-user tls-ca-cert-dir tls-ca-cert-file \
    tls-cert-file tls-ciphers tls-ciphersuites tls-client-cert-file tls-client-key-file \
    tls-client-key-file-pass tls-dh-params-file tls-key-file tls-key-file-pass tls-protocols \
    unixsocket unixsocketgroup \
    backupdirname enable-script-debug forkless-policy io-threads-client-types preload-file \
    priority-subnets repl-compression";

/// The directives whose words are keywords: the names, and their keywords.
const CHOICES: [(&str, &str); 16] = [
    ("acl-pubsub-default", "allchannels resetchannels"),
    ("appendfsync", "always everysec no"),
    ("appendonly cluster-enabled daemonize", "yes no true false"),
    ("cluster-config-save-behavior", "sync best-effort"),
    ("cluster-preferred-endpoint-type", "ip hostname unknown-endpoint"),
    ("enable-debug-command enable-module-command enable-protected-configs", "yes no local"),
    ("log-format", "legacy logfmt"),
    ("log-timestamp-format", "legacy iso8601 milliseconds"),
    ("oom-score-adj", "yes no relative absolute"),
    ("propagation-error-behavior", "ignore panic panic-on-replicas"),
    ("rdb-version-check", "strict relaxed"),
    ("repl-diskless-load", "disabled on-empty-db swapdb flushdb flush-before-load"),
    ("shutdown-on-sigint shutdown-on-sigterm", "default save nosave now force safe failover"),
    ("supervised", "no auto systemd upstart"),
    ("syslog-facility", "user local0 local1 local2 local3 local4 local5 local6 local7"),
    ("tls-auth-clients", "yes no optional true false"),
];

/// Whether a directive takes several words, which may also stand in one pair of quotes.
pub(super) fn is_list(name: &str) -> bool {
    lists(LISTS, name)
}

/// Checks a directive whose value has no parser in the table of settings or among the flags.
pub(super) fn check(directive: &Directive) -> anyhow::Result<()> {
    let name = directive.name.as_str();
    match (name, directive.words.len()) {
        ("bind" | "rdma-bind", _) | ("loadmodule", 1..) | ("replicaof" | "slaveof", 0 | 2) => {
            Ok(())
        }
        ("replicaof" | "slaveof", _) => bail!("the directive takes two values"),
        _ if is_list(name) => directive.words.iter().try_for_each(|word| check_word(name, word)),
        _ => check_word(name, directive.word()?),
    }
}

/// Checks one word of the directive `name`. The errors don't repeat the word, which may be a
/// misplaced password.
fn check_word(name: &str, word: &[u8]) -> anyhow::Result<()> {
    let is_of_module = name.contains('.') || name.starts_with("search-") || name.starts_with("ts-");
    if is_of_module || lists(TEXTS, name) {
        return Ok(());
    }
    let word = String::from_utf8_lossy(word).to_ascii_lowercase();
    if let Some((_, choices)) = CHOICES.iter().find(|(names, _)| lists(names, name)) {
        ensure!(lists(choices, &word), "the value must be one of: {}", choices.replace(' ', ", "));
        return Ok(());
    }
    // A number may have a unit, as in `64mb` or `10%`.
    let is_number = word.trim_end_matches(['k', 'm', 'g', 'b', '%']).parse::<f64>().is_ok();
    ensure!(is_number || lists("yes no", &word), "the value is neither a number nor yes or no");
    Ok(())
}

/// Whether `word` is one of `words`, which spaces separate.
fn lists(words: &str, word: &str) -> bool {
    words.split(' ').any(|it| it == word)
}
