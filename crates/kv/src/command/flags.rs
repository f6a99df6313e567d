//! The flags and the families of commands, as `COMMAND` reports them.

/// A command flag of Redis.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Flag {
    /// May change data.
    Write,
    /// Reads data and changes none.
    ReadOnly,
    /// May grow the data, and is rejected when memory is short.
    DenyOom,
    /// An administrative command.
    Admin,
    /// A pub/sub command.
    PubSub,
    /// Not allowed in scripts.
    NoScript,
    /// May block the client.
    Blocking,
    /// Allowed while Redis loads its data.
    Loading,
    /// Allowed on a Redis replica with stale data.
    Stale,
    /// Hidden from the `MONITOR` of Redis.
    SkipMonitor,
    /// Hidden from the slow log of Redis.
    SkipSlowLog,
    /// Takes constant or logarithmic time.
    Fast,
    /// Allowed before authentication.
    NoAuth,
    /// May have no keys.
    NoMandatoryKeys,
    /// Allowed while Redis runs a slow script.
    AllowBusy,
    /// The keys' positions depend on the arguments.
    MovableKeys,
}

impl Flag {
    /// The name in replies.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Write => "write",
            Self::ReadOnly => "readonly",
            Self::DenyOom => "denyoom",
            Self::Admin => "admin",
            Self::PubSub => "pubsub",
            Self::NoScript => "noscript",
            Self::Blocking => "blocking",
            Self::Loading => "loading",
            Self::Stale => "stale",
            Self::SkipMonitor => "skip_monitor",
            Self::SkipSlowLog => "skip_slowlog",
            Self::Fast => "fast",
            Self::NoAuth => "no_auth",
            Self::NoMandatoryKeys => "no_mandatory_keys",
            Self::AllowBusy => "allow_busy",
            Self::MovableKeys => "movablekeys",
        }
    }
}

/// A family of commands, which Redis calls a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Family {
    String,
    Bitmap,
    HyperLogLog,
    Hash,
    List,
    Set,
    SortedSet,
    Geo,
    Stream,
    Generic,
    PubSub,
    Transactions,
    Scripting,
    Connection,
    Server,
    Cluster,
}

impl Family {
    /// The name in replies.
    pub const fn name(self) -> &'static str {
        match self {
            Self::String => "string",
            Self::Bitmap => "bitmap",
            Self::HyperLogLog => "hyperloglog",
            Self::Hash => "hash",
            Self::List => "list",
            Self::Set => "set",
            Self::SortedSet => "sorted-set",
            Self::Geo => "geo",
            Self::Stream => "stream",
            Self::Generic => "generic",
            Self::PubSub => "pubsub",
            Self::Transactions => "transactions",
            Self::Scripting => "scripting",
            Self::Connection => "connection",
            Self::Server => "server",
            Self::Cluster => "cluster",
        }
    }
}
