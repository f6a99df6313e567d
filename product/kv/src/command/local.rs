//! The commands that a node answers itself. Each variant has the name of its command.
//!
//! A row of the command table names its variant in `Route::Local`, and the node matches on the
//! variant (`node-clients/local`). So no code outside the table compares names, and the compiler
//! finds a command without a handler. `Route::Local` says only that no shard gets the command as it
//! is. A handler may still ask other nodes, or change the whole cluster, as that of `ACL SETUSER`
//! does.

#![expect(missing_docs, reason = "each variant is the name of a command")]

/// A command that the client's node answers without a shard's log or read index.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Local {
    Asking,
    Auth,
    BgSave,
    Discard,
    Echo,
    Hello,
    Info,
    LastSave,
    Lolwut,
    ModuleList,
    Monitor,
    Multi,
    Ping,
    Quit,
    ReadOnly,
    ReadWrite,
    /// `REPLICAOF` and `SLAVEOF`.
    ReplicaOf,
    Reset,
    Role,
    Save,
    /// `FT.CONFIG GET`, `HELP` and `SET`.
    SearchConfig,
    Select,
    Sentinel,
    Shutdown,
    Time,
    Unwatch,
    Wait,
    WaitAof,
    Acl(AclVerb),
    Client(ClientVerb),
    Cluster(ClusterVerb),
    Command(CommandVerb),
    Config(ConfigVerb),
    Debug(DebugVerb),
    Flotilla(FlotillaVerb),
    HotKeys(HotKeysVerb),
    Latency(LatencyVerb),
    Memory(MemoryVerb),
    PubSub(PubSubVerb),
    Script(ScriptVerb),
    SlowLog(SlowLogVerb),
    /// The `HELP` of any container.
    Help,
    /// A container that needs a subcommand, so that no request resolves to the container itself.
    Container,
}

/// A subcommand of `ACL`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AclVerb {
    Cat,
    DelUser,
    DryRun,
    GenPass,
    GetUser,
    List,
    Load,
    Log,
    Save,
    SetUser,
    Users,
    WhoAmI,
}

/// A subcommand of `CLIENT`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClientVerb {
    Caching,
    GetName,
    GetRedir,
    Id,
    Info,
    Kill,
    List,
    NoEvict,
    NoTouch,
    Pause,
    Reply,
    SetInfo,
    SetName,
    Tracking,
    TrackingInfo,
    Unblock,
    Unpause,
}

/// A subcommand of `CLUSTER`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClusterVerb {
    CountKeysInSlot,
    GetKeysInSlot,
    Info,
    KeySlot,
    Links,
    MyId,
    MyShardId,
    Nodes,
    Replicas,
    Shards,
    Slots,
}

/// A subcommand of `COMMAND`. `COMMAND` alone is `Info`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CommandVerb {
    Count,
    Docs,
    GetKeys,
    GetKeysAndFlags,
    Info,
    List,
}

/// A subcommand of `CONFIG`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ConfigVerb {
    Get,
    ResetStat,
    Rewrite,
    Set,
}

/// A subcommand of `DEBUG`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DebugVerb {
    Error,
    Protocol,
}

/// A subcommand of `FLOTILLA` that the node answers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FlotillaVerb {
    Change,
    Importer,
    Relay,
    Sharding,
    Status,
    Top,
    Upgrade,
}

/// A subcommand of `HOTKEYS`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HotKeysVerb {
    Get,
    Reset,
    Start,
    Stop,
}

/// A subcommand of `LATENCY`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LatencyVerb {
    Doctor,
    Graph,
    Histogram,
    History,
    Latest,
    Reset,
}

/// A subcommand of `MEMORY` that the node answers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MemoryVerb {
    Doctor,
    MallocStats,
    Purge,
    Stats,
}

/// A subcommand of `PUBSUB`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PubSubVerb {
    Channels,
    NumPat,
    NumSub,
    ShardChannels,
    ShardNumSub,
}

/// A subcommand of `SCRIPT` or `FUNCTION` that the node answers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ScriptVerb {
    Exists,
    Kill,
    KillFunction,
}

/// A subcommand of `SLOWLOG`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SlowLogVerb {
    Get,
    Len,
    Reset,
}
