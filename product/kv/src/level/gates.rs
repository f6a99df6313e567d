//! The feature gates of replay: each change in the behaviour of commands, with its feature level.
//!
//! A log of any release must replay as it ran, since all replicas must get the same result from an
//! entry. So each entry names its level, and below a gate's level the code keeps the old behaviour,
//! even a wrong one. A released gate's level must never change, and no gate is ever removed. So
//! prefer a mend that no log can see.
//!
//! Each gate's doc says what holds from its level on. A new command needs no gate, since its row in
//! the command table has a level.

macro_rules! gates {
    ($($(#[$doc:meta])+ $name:ident = $level:literal,)+) => {
        /// A behaviour of commands that begins at a feature level.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub(crate) enum Gate {
            $($(#[$doc])+ $name,)+
        }

        impl Gate {
            /// The first level with this behaviour.
            #[inline]
            pub(crate) const fn level(self) -> u8 {
                [$($level),+][self as usize]
            }
        }
    };
}

gates! {
    /// A script's call carries its user's ACL rules, and the script may use commands that the
    /// client's node answers.
    ScriptSettings = 2,
    /// A long script runs as a job, and a script that reaches a limit is undone.
    ScriptBudgets = 2,
    /// A call over several shards runs in its home, on copies of the values that the other shards
    /// have locked.
    HomeCalls = 2,
    /// One request holds many commands of a transaction, or of several transactions.
    Packs = 2,
    /// The check of a watch does not overtake a `WATCH` that waits for locks. The abort of a
    /// transaction answers that transaction's waiting request.
    OrderedLocks = 2,
    /// The `BY` and `GET` patterns of `SORT` may name keys of any shard.
    SortOverShards = 2,
    /// `SCAN` has short cursors and asks all shards at once, also in transactions and scripts.
    WideScans = 2,
    /// One command may do more work. The leader reports that a long read is still running, so that
    /// the client's node does not send the read again.
    LongCommands = 2,
    /// Commands have the options and limits of Redis 8, and `RESTORE` reads its `DUMP` payloads.
    Redis8Options = 2,
    /// `MAXLEN ~` and `MINID ~` remove whole blocks of a stream.
    ApproximateTrims = 2,
    /// The copy of an empty stream or of a sorted set answers like its original.
    ExactCopies = 2,
    /// Keys and their watches move between shards, and groups keep keys together.
    KeyMoves = 2,
    /// Shards accept imports from Redis, and stream their effects to Redis replicas.
    Feeds = 2,
    /// `maxmemory-policy` may name an eviction policy, so that the cluster works as a cache.
    Eviction = 2,

    /// The leader first runs a long script alone and undoes it, so that a client can kill the
    /// script before any other replica runs it.
    KillableScripts = 3,
    /// A value may have 128 MiB and a reply 512 MiB. A node warns its peers of a turn that such
    /// sizes make long.
    LargeValues = 3,
    /// A call whose keys can't be known beforehand may lock all shards. A script stops soon after
    /// it has needed a key that its run does not have.
    ExclusiveCalls = 3,
    /// A request of a transaction that the recovery of abandoned transactions has aborted waits for
    /// no lock. Such a wait could deadlock.
    QuickAborts = 3,
    /// A move of keys between shards goes on after `FLUSHDB`, and does not begin again.
    FlushesInMoves = 3,
    /// `DUMP` flags a stream that servers before Redis 8.8 would misread, so that they refuse it.
    GuardedDumps = 3,
    /// The blocks of `MAXLEN ~` and `MINID ~` end at 4 KiB.
    BlocksBySize = 3,
    /// A consumer group's `entries-read` and `lag` allow for trimmed entries, as in Redis 8.
    LagAfterTrims = 3,
    /// Unions and intersections of sorted sets accept `AGGREGATE COUNT`.
    AggregateCount = 3,

    /// A shard refuses to write a key that it does not own.
    OwnedWrites = 4,
    /// Keys may hold JSON documents, also in `RESTORE` and in scripts over several shards.
    Json = 4,
    /// The stream of changes has the time of day, users and settings; archivers report to the meta
    /// shard.
    CheckedArchives = 4,
    /// A write with a long reply waits until its node has fetched the earlier replies.
    PostponedWrites = 4,
    /// A `SCAN` may be limited to some slots.
    ScansOfSlots = 4,

    /// The definition of a search index may have `GEOSHAPE` and `PHONETIC`.
    ShapesAndPhonetics = 5,
    /// JSON paths have `=~` and no unknown escapes, and are checked when RedisJSON checks them.
    JsonPaths = 5,
    /// The draws of `RANDOMKEY` count towards a script's limit of work.
    CountedDraws = 5,
    /// A long JSON document is stored in pieces, and may be as long as any other value.
    JsonPieces = 5,
    /// A `SCAN` page ends at the same key on every replica, however that replica has split its hash
    /// table.
    StablePages = 5,
    /// `FT.ALIASADD` reports an unknown index before an existing alias.
    AliasErrors = 5,
    /// A search of a geo key counts each examined member once towards the limit of work.
    LinearGeoWork = 5,
    /// A hexadecimal range limit with a huge negative exponent is 0, and not infinite.
    TinyLimits = 5,
    /// A prepared transaction stores its feature level, and commits at that level.
    PreparedLevels = 5,
    /// A write of a hash field's present value, and an `LTRIM` that removes nothing, count as
    /// changes of their key, and so break its watches.
    EqualWrites = 5,
    /// While expiry is paused, a `DEL` over several shards counts the expired keys that it removes.
    PausedDeletes = 5,
    /// The effects of `JSON.MSET`, and of a `JSON.NUMPOWBY` with one match, set only their paths,
    /// and not the whole document.
    JsonPathEffects = 5,
    /// `FLOTILLA MARK` fails in the log, as in a script, since replicas may differ in its reply.
    UnloggedVersions = 5,
    /// The digest of a string, and the entries that a command reads, delivers or claims in a
    /// stream, count towards a script's limit of work.
    CountedScans = 5,
    /// A hash whose fields have all expired is absent before its purge also for deletions, edits of
    /// collections and listings of keys.
    ExpiredHashes = 5,
    /// A script or a call over several shards refuses a `SORT` whose patterns name too many keys.
    BoundedPatternKeys = 5,

    /// The effects of a write have the whole state of a stream: its consumers' times, its released
    /// entries and its producers.
    ExactStreamEffects = 6,
    /// The replicas publish a script's messages, and its reply does not carry them.
    LoggedMessages = 6,
    /// A generated stream id has the time of day, also while the shard's clock is ahead of it.
    WallClockIds = 6,
    /// A logged command that reads or claims stream entries returns all of them, or fails.
    WholeStreamReplies = 6,
    /// A change of a stream's consumer groups, producers or last id breaks no watch.
    UnwatchedGroups = 6,
    /// A flush may cover only some shards, and its effects then name each key.
    FlushesByKey = 6,
    /// An entry limits the memory of its requests. A short script that reserves much is long.
    MeteredMemory = 6,
    /// A long string is stored in pieces, and may have 512 MiB. Only the limit on work bounds the
    /// sources of `BITOP`.
    StringPieces = 6,
    /// An entry purges more expired keys, in step with the keys that it gives an expiry.
    FastPurges = 6,
    /// `XINFO STREAM` has the fields of `XADD IDMP` and `XNACK` also if the stream uses neither.
    AllStreamFields = 6,
    /// Keys may hold filters, sketches, time series and suggestions, also in `RESTORE`.
    ModuleTypes = 6,
    /// `JSON.NUMPOWBY` rounds a double correctly.
    RoundedPowers = 6,
}

impl Gate {
    /// Whether an entry of this level has the behaviour.
    #[inline]
    pub(crate) const fn is_open(self, level: u8) -> bool {
        level >= self.level()
    }
}
