//! The feature gates of a node: each behaviour that needs all nodes to know the newest level.
//!
//! A node serves two feature levels: its own, and that of the previous release. So each release
//! deletes the gates of the one before. The gates of commands, which old logs need for ever, are
//! private to `flotilla-kv`.

use flotilla_shard::FEATURE_LEVEL;

/// A behaviour that begins at [`FEATURE_LEVEL`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Gate {
    /// Reads of all keys, the ticks of archives, and backups see all shards at one cut.
    Cuts,
    /// Flotilla's importer gets the commands that set the whole state of a stream.
    StreamStateCommands,
    /// Replies wait until the subscribers have their messages, which every replica sends.
    OrderedMessages,
    /// A node stores its seeds and their epoch, which keep a cluster apart from its clones.
    StoredSeeds,
    /// A node without a password starts even if its operator has not chosen a `protected-mode`.
    ProtectedByDefault,
    /// A shard's copy for an RDB file may have the state of `XADD IDMP` and `XNACK`, and names the
    /// format versions that its values need.
    LosslessCopies,
    /// A search index holds documents of any cost, and those with an invalid shape or vector.
    CompleteIndexes,
    /// All nodes announce a shard's leader as its one primary, and a flush on a cluster port
    /// deletes only the keys of that primary.
    LeadersAsPrimaries,
    /// On the plain port, `CLIENT KILL`, `MONITOR` and the like cover the clients of all nodes.
    ControlOfAllClients,
    /// A node withdraws the writes of a client that has closed, instead of sending them late.
    WithdrawnWrites,
    /// A transaction with a timestamp waits for locks in several shards at once.
    LockTimestamps,
    /// A flush, or `FT.DROPINDEX … DD`, deletes keys and drops indexes in one transaction.
    AtomicDrops,
    /// Nodes report their spare memory, and each entry limits the memory of its requests.
    MeteredMemory,
    /// An argument may be as long as in Redis.
    LongArguments,
    /// Nodes tell each other of their load, of the times of jobs, and of the uses of keys.
    LoadReports,
    /// A script's call names its user, and may forbid writes with `NOREPLICAS`.
    ScriptErrorsOfRedis8,
}

impl Gate {
    /// Whether a cluster of this level has the behaviour.
    pub const fn is_open(self, level: u8) -> bool {
        level >= FEATURE_LEVEL
    }
}
