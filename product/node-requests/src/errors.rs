//! The error replies for requests that a shard has not answered, or that no shard can take.
//!
//! The first word of an error says whether the command may have been applied. After `UNCERTAIN`, a
//! write may have happened, wholly or in part. After any other error here, nothing has happened.
//! This file only has the texts: the caller must establish that an error is true, and each item
//! states its condition.
//!
//! Client libraries resend a whole pipeline after `CLUSTERDOWN` or `LOADING`. So
//! `node-clients/connection/error_codes.rs` turns these codes into `UNAVAILABLE` if another write
//! of the pipeline may be applied.
//!
//! The node reads the codes too. `shard_reply.rs` takes `CLUSTERDOWN`, `LOADING`, `MISCONF` and a
//! script's `BUSY` for proof that the command will never be applied, and the coordinator then
//! aborts or repeats its transaction. So another code changes the node's behaviour.
//!
//! Each value is a whole reply in RESP, from `-` to CRLF, unless its doc says otherwise.

use flotilla_node_base::facts::Facts;
use flotilla_node_shards::leader::trial::kill_command;
use flotilla_shard::ShardId;

use crate::shard_reply::BUSY_SCRIPT;

/// The error for a command that arrives before the founding has created the slot map.
pub const NOT_FOUNDED: &[u8] = b"-LOADING the cluster is not founded yet\r\n";

/// The error for a slot without an owner.
pub const NOT_SERVED: &[u8] = b"-CLUSTERDOWN Hash slot not served\r\n";

/// The error for a command or transaction over several slots on the cluster port.
pub const SEVERAL_SLOTS: &[u8] = b"-CROSSSLOT Keys in request don't hash to the same slot\r\n";

/// The error for a cross-shard transaction that has more than one of three kinds of commands: reads
/// of all keys, such as `KEYS`; writes of all keys, such as `FLUSHDB`; and commands that can't be
/// split by shard.
pub const MIXED_KEYSPACE_COMMANDS: &[u8] =
    b"-EXECABORT Transaction discarded because of: a cross-shard \
    transaction can do only one of these: list or count keys, flush or swap databases, or run a \
    command such as RENAME or SINTERSTORE with keys in two shards\r\n";

/// The start of the error for a transaction that is rejected for lack of memory or disk space. The
/// caller appends that `OOM` or `MISCONF` reply, without its `-` and with its CRLF.
pub const ABORTED: &[u8] = b"-EXECABORT Transaction discarded because of: ";

/// The reply of a write over several shards of which only some have applied their part.
pub const PARTLY_APPLIED: &[u8] = b"-UNCERTAIN only a part of the command was applied, \
    because a shard was unreachable\r\n";

/// The error for a request to a shard that loads its data. No log may have the write.
pub(super) fn loading(shard: ShardId) -> String {
    format!("-LOADING shard {shard} is loading its data; the command was not applied\r\n")
}

/// The `BUSY` error for a command behind a long script or function. No log may have the command.
/// `BUSY_SCRIPT` has the `-`, the code, and the first sentence.
pub fn busy(is_function: bool) -> String {
    let command = kill_command(is_function);
    format!("{BUSY_SCRIPT} You can only call {command} or wait; the command was not applied\r\n")
}

/// The error for a write to a leader whose disk is full. No log may have the write.
pub(super) fn disk_full(shard: ShardId) -> String {
    format!(
        "-MISCONF the disk of the node that leads shard {shard} is full: the command was not \
         applied, and can be retried once disk space is free\r\n"
    )
}

/// The error for a write that has timed out after it was sent.
pub(super) fn uncertain(facts: &Facts, shard: ShardId) -> String {
    let seconds = timeout_seconds(facts);
    format!(
        "-UNCERTAIN shard {shard} has not answered within {seconds} s: the write may or may not \
         have been applied\r\n"
    )
}

/// The advice in errors that a lost majority causes.
pub const IF_NODES_ARE_LOST: &str =
    "If a majority is lost for good, see flotilla backup --from-data";

/// The error for a request that has timed out without an effect: any read, or a write that was
/// never sent or that a leader has refused in each attempt. The text names the usual cause, but a
/// read that a live leader has not served in time gets this error too.
pub fn no_leader(facts: &Facts, shard: ShardId) -> String {
    let seconds = timeout_seconds(facts);
    format!(
        "-CLUSTERDOWN shard {shard} has had no leader within reach for {seconds} s; the command \
         was not applied. {IF_NODES_ARE_LOST}\r\n"
    )
}

/// The error for a transaction whose keys a shard has not locked in time. The caller must abort the
/// attempt, and must not have sent the request that commits.
///
/// The code is `CLUSTERDOWN` for contended locks too: nothing was applied, and a retry may succeed.
pub fn not_locked(facts: &Facts, shard: ShardId) -> String {
    let seconds = timeout_seconds(facts);
    format!(
        "-CLUSTERDOWN within {seconds} s shard {shard} was unreachable, or other transactions held \
         the keys' locks; the command was not applied\r\n"
    )
}

fn timeout_seconds(facts: &Facts) -> f64 {
    facts.options.request_timeout_ms as f64 / 1_000.0
}

/// The error for a feature that needs feature level `needed` in a cluster at a lower level.
///
/// This is bare text without `-` and CRLF, since some callers make it a part of another error. A
/// caller that replies with the text must pass it through `encode::error`.
pub fn needs_level(what: &str, needed: u8, level: u8) -> String {
    format!(
        "ERR {what} needs feature level {needed} and this cluster is at {level}: run \"flotilla \
         upgrade --finish\" when all nodes run this version"
    )
}
