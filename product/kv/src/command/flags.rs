//! The flags, key flags, ACL categories and families of commands, as `COMMAND` reports them.
//!
//! The values and their names are those of Redis, and each row of the command table lists its own.
//! Clients and ACL rules use the names, so no name may change. Some flags describe only how Redis
//! treats a command.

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

/// A flag of Redis's key specifications: one way in which a command uses a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum KeyFlag {
    /// Reads the key and changes nothing.
    ReadOnly,
    /// Changes the value or its metadata.
    ReadWrite,
    /// Replaces the value.
    Overwrite,
    /// Deletes the key.
    Remove,
    /// Returns, copies or uses the data of the value.
    Access,
    /// Changes data in the value.
    Update,
    /// Only adds data to the value.
    Insert,
    /// Removes data from the value.
    Delete,
    /// The arguments decide which of the other flags apply.
    Variable,
    /// The argument is a shard channel, which cluster clients route like a key.
    NotKey,
}

impl KeyFlag {
    /// The name in replies.
    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::ReadOnly => "RO",
            Self::ReadWrite => "RW",
            Self::Overwrite => "OW",
            Self::Remove => "RM",
            Self::Access => "access",
            Self::Update => "update",
            Self::Insert => "insert",
            Self::Delete => "delete",
            Self::Variable => "variable_flags",
            Self::NotKey => "not_key",
        }
    }
}

/// An ACL category: a set of commands that a rule such as `+@read` names.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "each variant is a name of Redis")]
pub enum Category {
    Keyspace,
    Read,
    Write,
    Set,
    SortedSet,
    List,
    Hash,
    String,
    Bitmap,
    HyperLogLog,
    Geo,
    Stream,
    PubSub,
    Admin,
    Fast,
    Slow,
    Blocking,
    Dangerous,
    Connection,
    Transaction,
    Scripting,
    Json,
    Search,
    Bloom,
    Cuckoo,
    CountMin,
    TopK,
    TDigest,
    TimeSeries,
}

impl Category {
    /// All categories, in the order of `ACL CAT`.
    pub const ALL: [Self; 29] = [
        Self::Keyspace,
        Self::Read,
        Self::Write,
        Self::Set,
        Self::SortedSet,
        Self::List,
        Self::Hash,
        Self::String,
        Self::Bitmap,
        Self::HyperLogLog,
        Self::Geo,
        Self::Stream,
        Self::PubSub,
        Self::Admin,
        Self::Fast,
        Self::Slow,
        Self::Blocking,
        Self::Dangerous,
        Self::Connection,
        Self::Transaction,
        Self::Scripting,
        Self::Json,
        Self::Search,
        Self::Bloom,
        Self::Cuckoo,
        Self::CountMin,
        Self::TopK,
        Self::TDigest,
        Self::TimeSeries,
    ];

    /// Looks up a category by its [name](Self::name), ignoring case.
    pub fn find(name: &[u8]) -> Option<Self> {
        Self::ALL.into_iter().find(|known| name.eq_ignore_ascii_case(known.name().as_bytes()))
    }

    /// The name without the leading `@`, as `ACL CAT` lists it.
    pub fn name(self) -> &'static str {
        &self.tag()[1..]
    }

    /// The name with the leading `@`, as `COMMAND` reports it.
    pub(crate) const fn tag(self) -> &'static str {
        match self {
            Self::Keyspace => "@keyspace",
            Self::Read => "@read",
            Self::Write => "@write",
            Self::Set => "@set",
            Self::SortedSet => "@sortedset",
            Self::List => "@list",
            Self::Hash => "@hash",
            Self::String => "@string",
            Self::Bitmap => "@bitmap",
            Self::HyperLogLog => "@hyperloglog",
            Self::Geo => "@geo",
            Self::Stream => "@stream",
            Self::PubSub => "@pubsub",
            Self::Admin => "@admin",
            Self::Fast => "@fast",
            Self::Slow => "@slow",
            Self::Blocking => "@blocking",
            Self::Dangerous => "@dangerous",
            Self::Connection => "@connection",
            Self::Transaction => "@transaction",
            Self::Scripting => "@scripting",
            Self::Json => "@json",
            Self::Search => "@search",
            Self::Bloom => "@bloom",
            Self::Cuckoo => "@cuckoo",
            Self::CountMin => "@cms",
            Self::TopK => "@topk",
            Self::TDigest => "@tdigest",
            Self::TimeSeries => "@timeseries",
        }
    }
}

/// A family of commands, which Redis calls a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "each variant is a name of Redis")]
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
    Json,
    Generic,
    PubSub,
    Transactions,
    Scripting,
    Connection,
    Server,
    Cluster,
    Search,
    Bloom,
    Cuckoo,
    CountMin,
    TopK,
    TDigest,
    TimeSeries,
    Suggestion,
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
            Self::Json => "json",
            Self::Generic => "generic",
            Self::PubSub => "pubsub",
            Self::Transactions => "transactions",
            Self::Scripting => "scripting",
            Self::Connection => "connection",
            Self::Server => "server",
            Self::Cluster => "cluster",
            Self::Search => "search",
            Self::Bloom => "bf",
            Self::Cuckoo => "cf",
            Self::CountMin => "cms",
            Self::TopK => "topk",
            Self::TDigest => "tdigest",
            Self::TimeSeries => "timeseries",
            Self::Suggestion => "suggestion",
        }
    }

    /// The name of the module in which Redis has the family, if any.
    pub fn module(self) -> Option<&'static str> {
        match self {
            Self::Json => Some("ReJSON"),
            Self::Search | Self::Suggestion => Some("search"),
            Self::Bloom | Self::Cuckoo | Self::CountMin | Self::TopK | Self::TDigest => Some("bf"),
            Self::TimeSeries => Some("timeseries"),
            _ => None,
        }
    }
}
