//! The command table's columns that say where a command runs, and which special treatment the
//! command gets.
//!
//! The client's node dispatches each command by its [`Route`]. Code that must treat one command
//! specially matches on its [`Role`]. So nothing outside the table compares command names, and a
//! new command can't be missing from some list of names.

use flotilla_search::Verb;

use super::{Local, Merge};

/// The path of a command from the client's node to its reply.
///
/// On the four routes to shards, [`Spec::is_write`](super::Spec::is_write) chooses between the log
/// and a read index.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Route {
    /// To the shards of the command's keys.
    Keyed,
    /// To the meta shard, which holds the cluster-wide state. Nodes also send their own keyless
    /// commands to other shards.
    Meta,
    /// To every shard; the rule merges the replies.
    EveryShard(Merge),
    /// To the shard that owns the cursor's slot.
    Scan,
    /// The node answers.
    Local(Local),
    /// The node finds the script's text, and runs the script in the shards of the keys.
    Script(ScriptSource),
    /// The node runs the queued transaction in the shards of its keys.
    Exec,
    /// The node registers the keys with their shards.
    Watch,
    /// The node sends a message to the subscribers on all nodes.
    Publish(SubscriptionKind),
    /// The node adds subscriptions of the client.
    Subscribe(SubscriptionKind),
    /// The node removes subscriptions of the client.
    Unsubscribe(SubscriptionKind),
    /// The node serves a Redis server that replicates the cluster.
    Replica(ReplicaVerb),
    /// The node asks an index in every shard, and merges the parts.
    Search(Verb),
    /// The node asks the node that holds a cursor, and for a page also the shards.
    Cursor(CursorVerb),
}

/// A subcommand of `FT.CURSOR`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CursorVerb {
    /// `READ`.
    Read,
    /// `DEL`.
    Delete,
}

/// A change of the search indexes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum IndexChange {
    /// `FT.CREATE`.
    Create,
    /// `FT.ALTER` and `FT.SYNUPDATE`.
    Alter,
    /// Changes the alias in the first argument; a second argument names the new index.
    Alias,
    /// Deletes the index.
    Drop {
        /// Whether the keys go too. The command's only option asks for the opposite.
        deletes_by_default: bool,
    },
}

/// A command that a Redis replica sends to its master.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReplicaVerb {
    /// `REPLCONF`.
    Configure,
    /// `SYNC`.
    Sync,
    /// `PSYNC`.
    PartialSync,
}

/// The meaning of the first argument of a command that calls a script.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ScriptSource {
    /// The script's text: `EVAL`.
    Text,
    /// The SHA-1 of the script's text: `EVALSHA`.
    Sha1,
    /// The name of a function: `FCALL`.
    Function,
}

/// The kind of a subscription, or of the channel of a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SubscriptionKind {
    /// `SUBSCRIBE`.
    Channel,
    /// `SSUBSCRIBE`.
    ShardChannel,
    /// `PSUBSCRIBE`.
    Pattern,
}

/// The special treatment that a command of a shard gets outside its own function.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// No special treatment.
    Plain,
    /// A step of a move of keys between shards.
    Transfer,
    /// `SET`. Without options, its reply is known beforehand, so a cross-shard transaction needs no
    /// dry run for it.
    Set,
    /// `MSET`, which needs no dry run either.
    MultiSet,
    /// Deletes its keys: `DEL`, `UNLINK`.
    Delete,
    /// Moves its key to another database.
    Move,
    /// May write its second key in another database.
    Copy,
    /// Carries a serialized value.
    Restore,
    /// Goes through all keys of the shard: `KEYS`.
    ListKeys,
    /// Moves an element between the ends of two lists that its arguments name.
    ListMove,
    /// Moves an element from the right end of a list to the left end of another.
    RightToLeftMove,
    /// Moves a member between two sets.
    MemberMove,
    /// Pops from the first of its keys that exists.
    PopFirst,
    /// Reads the time series that have certain labels.
    SelectSeries(flotilla_series::request::Verb),
    /// May read more keys by patterns.
    Sort,
    /// Asks for a key's existence, type or expiry, which does not count as an access.
    Inspect,
    /// Asks how a value is stored, which counts neither as an access nor for the frequency.
    Object,
    /// `OBJECT FREQ`: like `Object`, but only the leader knows the reply.
    Frequency,
    /// `OBJECT IDLETIME`: like `Object`, but only the leader knows the reply.
    IdleTime,
    /// `XREAD`, which reads each stream separately.
    StreamRead,
    /// `XREADGROUP`, which reads each stream separately, for a consumer.
    GroupRead,
    /// May trim a stream approximately, in blocks of the configured size.
    StreamTrim,
    /// Deletes the keys of one database.
    FlushDatabase,
    /// Deletes the keys of all databases.
    FlushAll,
    /// Stores the script in its last argument.
    LoadScript,
    /// Stores the function library in its last argument.
    LoadLibrary,
    /// Stores the function libraries of a dump.
    RestoreLibraries,
    /// Deletes the function library that it names.
    DeleteLibrary,
    /// Deletes all function libraries.
    FlushLibraries,
    /// Changes a search index, and needs permission for the keys of that index.
    Index(IndexChange),
    /// Between nodes: asks a shard for its part of a search.
    Search,
    /// Between nodes: carries many single-key commands of a large transaction.
    Pack,
    /// Between nodes: carries a call of a script.
    RunScript,
    /// Between nodes: asks for values that a call uses in another shard.
    Lend,
    /// Between nodes: carries a call over several shards to its home.
    Compute,
    /// Between nodes: asks for the read version of some keys, by which a cross-shard read is
    /// validated.
    Mark,
    /// Between nodes: carries parts of many cross-shard reads, and never waits for a lock.
    ReadBatch,
    /// Between nodes: asks for the outcome of a cross-shard transaction.
    Resolve,
    /// Between nodes: begins, extends or ends a client's watch.
    ChangeWatch,
    /// Between nodes: checks that a client's watched keys are unchanged.
    CheckWatch,
}
