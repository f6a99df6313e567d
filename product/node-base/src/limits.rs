//! The limits that the clients of a node can reach.
//!
//! `cargo xtask update` generates `docs/limits.md` from the comments and values here.

use flotilla_kv::limits::{LONG_REPLY_BYTES_MAX, MAX_VALUE_BYTES, WATCH_LIFETIME_MS};
use flotilla_resp::limits::VALUE_BYTES_MAX;

/// Arguments per command before `AUTH`.
///
/// More arguments are a protocol error, as in Redis. A client without a password must not fill a
/// node's memory.
pub const UNAUTHENTICATED_ARGUMENTS_MAX: usize = 10;

/// Size of an argument before `AUTH`.
///
/// A longer argument is a protocol error, for the same reason.
pub const UNAUTHENTICATED_ARGUMENT_BYTES_MAX: usize = 16 << 10;

/// Size of a client's name, or of its library's name.
///
/// A longer name is an error. The node keeps both names as long as the connection lasts.
pub const CLIENT_NAME_BYTES_MAX: usize = 256;

/// Subscriptions per client.
///
/// Another subscription is an error. Each subscription takes memory outside the keyspace.
pub const SUBSCRIPTIONS_MAX: usize = 1 << 20;

/// Size of a client's prefixes for `CLIENT TRACKING`, with 64 bytes more for each.
///
/// More prefixes are an error. Every leader keeps them in memory.
pub const TRACKED_PREFIX_BYTES_MAX: usize = 256 << 10;

/// Size of the keys that a node tracks for its clients' caches.
///
/// Beyond this, or beyond `tracking-table-max-keys`, the node invalidates some keys early.
pub const TRACKED_KEY_BYTES_MAX: usize = 256 << 20;

/// Patterns per `CONFIG GET`.
///
/// More patterns are an error. Compiling a pattern is slow, and a request can hold a million.
pub const CONFIG_PATTERNS_MAX: usize = 1_024;

/// Size of a text setting, such as `save`.
///
/// `CONFIG SET` fails. The node keeps the text in memory.
pub const SETTING_BYTES_MAX: usize = 1 << 10;

/// Keys that one connection watches.
///
/// `WATCH` fails. Each key counts with its name and 64 bytes.
pub const WATCHED_BYTES_MAX: usize = 64 << 20;

/// Searches in one transaction.
///
/// Another search aborts the transaction. Each shard answers all of them without a break.
pub const SEARCHES_MAX: usize = 1_000;

/// Size of a transaction of searches.
///
/// Another search aborts the transaction. The client's node parses all of them in one turn.
pub const SEARCHES_BYTES_MAX: usize = 4 << 20;

/// Cursors of aggregations on one node.
///
/// `FT.AGGREGATE … WITHCURSOR` fails, also once the cursors that hold rows fill the readers' share
/// of the memory.
pub const CURSORS_MAX: usize = 10_000;

/// Size of a row that a cursor hands to another node.
///
/// `FT.CURSOR READ` fails on the other nodes. Such a row delays the heartbeats on its link.
pub const FORWARDED_CURSOR_BYTES_MAX: usize = 4 << 20;

/// Time from `WATCH` to `EXEC`.
///
/// A later `EXEC` returns null. The node gives up a watch before the shards do, because clocks
/// differ.
pub const WATCH_AGE_MAX_MICROS: u64 = 50 * 60 * 1_000_000;

/// Size of any reply that another node computes.
///
/// An error replaces a longer reply. A reply travels between nodes in one packet.
pub const FORWARDED_REPLY_BYTES_MAX: usize = 608 << 20;

/// Values that one command, transaction or script copies from several shards.
///
/// The call waits until its keys have moved into one shard, or else fails. The values in the shard
/// that runs the call don't count. The client's node holds the copies in memory while the keys are
/// locked.
pub const BORROWED_BYTES_MAX: usize = 64 << 20;

/// Restarts of a script for replies of its node, such as `INFO`.
///
/// The script fails and changes nothing. Each restart runs the whole script again.
pub const RESTARTS_MAX: u32 = 16;

/// Scripts from `EVAL` that a node remembers for `EVALSHA`.
///
/// The node evicts the oldest scripts. Some clients send a new script with every call.
pub const SCRIPT_CACHE_BYTES_MAX: usize = 64 << 20;

// A client can send back every string that a command has built.
const _: () = assert!(MAX_VALUE_BYTES <= VALUE_BYTES_MAX);

// A reply of a multi-key command reaches the client from any node.
const _: () = assert!(LONG_REPLY_BYTES_MAX <= FORWARDED_REPLY_BYTES_MAX);

// A cross-shard command can copy a string that needs no free memory.
const _: () = assert!(VALUE_BYTES_MAX < BORROWED_BYTES_MAX);

// No shard has dropped a watch that the node still trusts.
const _: () = assert!(WATCH_AGE_MAX_MICROS < WATCH_LIFETIME_MS * 1_000);

/// Requests that `flotilla skip` skips in a cluster's life.
///
/// The command fails, and `backup --from-data --skip` still works. Every node keeps each skip for
/// good.
pub const SKIPS_MAX: usize = 256;
