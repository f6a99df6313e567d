//! The limits on commands, scripts and a shard's state (P15).
//!
//! Most of these limits decide replies, so all replicas must agree on them: a change needs a new
//! feature level.
//!
//! `cargo xtask update` generates `docs/limits.md` from the comments and values here.

/// Size of a string, a key or another argument.
///
/// A longer argument is an error, and a command that would build a longer string fails, as in
/// Redis. For a request above 16 MiB, the node needs six times its size in free memory.
pub const STRING_BYTES_MAX: usize = 512 << 20;

/// Size of a request, or of a reply to a write.
///
/// A longer request is a protocol error, and an error replaces a longer reply. A write becomes one
/// log entry, and every replica keeps its reply for a retry.
pub const WRITE_BYTES_MAX: usize = 544 << 20;

/// Size of a string, a key or another argument below feature level 6.
///
/// A longer one is an error, as it is on the older nodes of the cluster.
pub const LARGE_VALUE_BYTES_MAX: usize = 128 << 20;

/// Size of a request, or of a reply to a write, below feature level 6.
///
/// An error replaces a longer one, as it does on the older nodes of the cluster.
pub const LARGE_WRITE_BYTES_MAX: usize = 160 << 20;

/// Size of a reply to a read, such as `LRANGE`, `KEYS` or `DUMP`.
///
/// An error replaces a longer reply. Above 16 MiB, the leader needs three times the reply's size in
/// free memory.
pub const LONG_REPLY_BYTES_MAX: usize = 576 << 20;

/// Size of a string below feature level 3.
///
/// The command fails and changes nothing. A client must be able to send the string back.
pub const MAX_VALUE_BYTES: usize = 16 << 20;

/// Size of a reply about the groups of a stream.
///
/// An error replaces a longer reply. A short command may name one long value many times.
///
/// Below feature level 3, every reply has this limit.
pub const MAX_REPLY_BYTES: usize = 64 << 20;

/// Replies to writes such as `GETDEL` that a node has yet to fetch from a shard.
///
/// From half of this size on, more such writes wait. Beyond the limit, as within one
/// transaction, they fail and change nothing; a single reply may be longer. Every replica keeps
/// these replies for retries.
///
/// Below feature level 4, no write waits.
pub const UNSETTLED_REPLY_BYTES_MAX: usize = 64 << 20;

/// Elements that one command processes.
///
/// The command fails and changes nothing. Long commands run off the event loop, but would stop
/// their shard for minutes.
pub(crate) const WORK_MAX: usize = 100_000_000;

/// Elements that one command processes below feature level 2.
///
/// The command fails and changes nothing, as it does on the older nodes of the cluster.
pub(crate) const SMALL_WORK_MAX: usize = 1_000_000;

/// Keys that the patterns of a `SORT` name, in a script or over several shards.
///
/// The command fails and changes nothing. Such a `SORT` first lists a key for each element and
/// pattern, whatever its `LIMIT`. Each key counts with its element, its pattern and 64 bytes.
///
/// Below feature level 5, there is no limit.
pub(crate) const PATTERN_KEYS_BYTES_MAX: usize = 576 << 20;

/// Keys of a shard for `KEYS` in a transaction that writes.
///
/// `KEYS` fails. Such a command may run on the event loop, and would take longer than an election
/// timeout.
///
/// Below feature level 2, every `KEYS` has this limit.
pub(crate) const LISTED_KEYS_MAX: u64 = 1_000_000;

/// Total size of the definitions and aliases of search indexes.
///
/// `FT.CREATE` fails. Every node keeps all definitions, and parses them at its start.
pub(crate) const INDEX_DEFINITIONS_BYTES_MAX: usize = 4 << 20;

/// Size of the name of a search index, or of an alias.
///
/// The command fails. The meta shard stores the name like that of a user or a library.
pub(crate) const INDEX_NAME_BYTES_MAX: usize = 512;

/// Size of a glob pattern.
///
/// A longer pattern is an error. Matching takes time in proportion to the pattern.
pub(crate) const GLOB_BYTES_MAX: usize = 1 << 10;

/// Size of a key or channel pattern in an ACL rule.
///
/// The rule is an error. Every command of the user is matched against the pattern.
pub const ACL_PATTERN_BYTES_MAX: usize = 1 << 10;

/// Total size of the sources of `PFCOUNT` or `PFMERGE`.
///
/// The command fails. Reading this much takes a few tens of milliseconds.
///
/// Below feature level 6, `BITOP` has this limit too.
pub(crate) const SOURCE_BYTES_MAX: usize = 256 << 20;

/// Product of the two strings' lengths in `LCS`.
///
/// The command fails, as in Redis, whose table may have 512 MiB at 4 bytes per cell.
pub(crate) const LCS_CELLS_MAX: usize = 512 << 18;

/// Strings and JSON documents that a cross-shard transaction changes in one shard.
///
/// The transaction fails and changes nothing. The shard copies the strings to compute the replies
/// before the commit. Long values in pieces need no copy, and don't count.
pub(crate) const DRY_RUN_BYTES_MAX: usize = 256 << 20;

/// Total size of the documents that one `JSON.MSET` writes.
///
/// The command fails and changes nothing. It builds all documents before it stores the first.
pub(crate) const JSON_MSET_BYTES_MAX: usize = 256 << 20;

/// Levels of a value in `JSON.RESP`.
///
/// The command fails. Nodes wrap such a reply in more arrays, and parse at most 64 levels.
pub(crate) const JSON_RESP_DEPTH_MAX: usize = 48;

/// Watched keys per shard.
///
/// The oldest watch breaks, and its `EXEC` returns null. Every replica stores the watches.
pub(crate) const WATCHED_KEYS_MAX: usize = 100_000;

/// Watched keys that one move takes to another shard.
///
/// The other watches of the moving keys break. They travel while both shards are locked.
pub(crate) const MOVED_WATCHES_MAX: usize = 10_000;

/// Time for which a shard stores a watch.
///
/// The shard drops the watch, since its client's node may never come back.
pub const WATCH_LIFETIME_MS: u64 = 60 * 60 * 1_000;

/// Lua instructions of a script.
///
/// The script fails and changes nothing. An empty loop takes 40 s to get there: four to a hundred
/// times the work after which Redis calls a script busy.
pub const LONG_INSTRUCTIONS_MAX: u64 = 10_000_000_000;

/// Lua instructions of a script before it can be killed.
///
/// The leader alone starts the script again, and all replicas repeat a script that ends there. An
/// empty loop takes 0.4 s to get here. A lower `busy-reply-threshold` lowers this limit.
pub const UNTRIED_INSTRUCTIONS_MAX: u64 = 100_000_000;

/// Lua instructions of `FUNCTION LOAD`.
///
/// The command fails. Such code runs on the event loop: for 60 ms in an empty loop, and up to 300
/// ms with the slowest instructions.
///
/// Below feature level 2, every script has this limit.
pub const INSTRUCTIONS_MAX: u64 = 20_000_000;

/// Memory of the values that a library's code builds in `FUNCTION LOAD`.
///
/// The command fails. Each replica loads the library again for later calls, whatever memory is free
/// by then.
pub(crate) const LIBRARY_HEAP_BYTES_MAX: usize = 16 << 20;

/// Lua instructions of a script on the event loop.
///
/// The script starts again on the job thread. The limit takes 4 ms in an empty loop, and up to 100
/// ms in a script that makes many strings.
pub const SHORT_INSTRUCTIONS_MAX: u64 = 1_000_000;

/// Size of a value that travels to another shard in any case.
///
/// A script or command with keys in several shards runs in the shard of its larger values.
pub const SMALL_VALUE_BYTES_MAX: u64 = 4 << 10;

/// Elements that a command of a script processes on the event loop.
///
/// The script starts again on the job thread, so that heartbeats go on.
pub(crate) const SHORT_ELEMENTS_MAX: usize = 50_000;

/// Data that one script adds to its shard below feature level 6.
///
/// The script fails and changes nothing. From that level on, the free memory is the limit.
pub(crate) const GROWTH_BYTES_MAX: u64 = 2 << 30;

/// Size of an element that a full node still pops.
///
/// The pop of a longer one needs free memory of four times its size, or gets `OOM`. `LTRIM`,
/// `ZREMRANGEBYRANK` and `DEL` remove it without that memory.
pub(crate) const DRAINED_BYTES_MAX: usize = 12 << 20;

/// Messages that one script publishes.
///
/// The script fails and changes nothing.
pub(crate) const PUBLISHED_BYTES_MAX: usize = 64 << 20;

/// All function libraries of a cluster.
///
/// The change fails. Every node keeps all libraries in memory.
pub(crate) const FUNCTIONS_BYTES_MAX: usize = 8 << 20;

/// All scripts from `SCRIPT LOAD` of a cluster.
///
/// The cluster evicts the oldest scripts. Every node keeps all these scripts in memory.
pub(crate) const SCRIPTS_BYTES_MAX: usize = 8 << 20;

/// All users of a cluster, with their rules.
///
/// The change fails. Every node keeps all users in memory.
pub const USERS_BYTES_MAX: usize = 4 << 20;

/// Size of the name of a library or a user.
///
/// The change fails. Every node keeps the names in an index in memory.
pub const NAME_BYTES_MAX: usize = 1 << 10;

// The longest string fits into a reply, and into the copies of a dry run.
const _: () = assert!(MAX_VALUE_BYTES < MAX_REPLY_BYTES && MAX_VALUE_BYTES < DRY_RUN_BYTES_MAX);

// `SET` takes the longest string, and `GETDEL`, `GET` and `DUMP` return it.
const _: () = assert!(STRING_BYTES_MAX < WRITE_BYTES_MAX && WRITE_BYTES_MAX < LONG_REPLY_BYTES_MAX);

// A call that lacks the keys of a `SORT` names them in one reply.
const _: () = assert!(PATTERN_KEYS_BYTES_MAX <= LONG_REPLY_BYTES_MAX);

// A script's messages fit into its reply.
const _: () = assert!(PUBLISHED_BYTES_MAX <= MAX_REPLY_BYTES);

// A command that is cheap enough for the event loop is allowed at every feature level.
const _: () = assert!(SHORT_ELEMENTS_MAX <= SMALL_WORK_MAX && SMALL_WORK_MAX < WORK_MAX);

// No script that ran before an upgrade reaches the limit afterwards.
const _: () =
    assert!(SHORT_INSTRUCTIONS_MAX < INSTRUCTIONS_MAX && INSTRUCTIONS_MAX < LONG_INSTRUCTIONS_MAX);

// Every pattern of an ACL rule compiles.
const _: () = assert!(ACL_PATTERN_BYTES_MAX <= GLOB_BYTES_MAX);

/// Redis servers that copy a cluster at the same time, including `redis-cli --rdb`.
///
/// Another server is disconnected, and tries again.
pub(crate) const FEEDS_MAX: usize = 8;

/// Readers of changes: Redis replicas, archivers and `flotilla changes`.
///
/// A new reader replaces the unnamed reader that was silent longest, or else is refused.
pub(crate) const READERS_MAX: usize = 64;

/// The changes that one shard keeps for its slowest reader; less if memory is short.
///
/// The oldest changes go. Their reader gets an error, and begins again with a full copy.
pub const BACKLOG_BYTES_MAX: usize = 256 << 20;
