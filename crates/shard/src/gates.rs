//! The feature gates: each behaviour that needs all nodes to know it, with its feature level.
//!
//! A cluster's *feature level* is in its cluster map (`cluster_map.rs`), and rises only once all
//! nodes know the next level. Code asks [`Gate::is_open`] before it uses a behaviour that an older
//! node would not understand, or would apply differently. Logs are replayed at the level of their
//! entries, so a released gate's level must never change.
//!
//! A new command needs no gate, since its row in the command table has a level.
//!
//! Each gate's doc says what holds from its level on. Below that level the code keeps the old
//! behaviour, even a wrong one, since all replicas must get the same result from an entry. A search
//! for `Gate::` and the name finds both behaviours. The docs use these terms (`docs/glossary.md`):
//!
//! - The *meta shard* holds the cluster map and the *metadata*: users, functions, scripts, settings
//!   and index definitions. The other shards hold the keys.
//! - A *call* is one run of a script, or of a command or transaction that can't be split by shard.
//! - A *group* is a set of key prefixes and slots that stay in one shard.
//! - An *effect* is a plain command that repeats a write on another server. The *stream of changes*
//!   carries the effects to Redis replicas and to *archivers*, which write continuous backups.
//! - A *read lease* lets a replica, its *holder*, answer reads without asking the leader.
//! - A *turn* is one iteration of a node's event loop, and a *job* is work off that loop.

macro_rules! gates {
    ($($(#[$doc:meta])+ $name:ident = $level:literal,)+) => {
        /// A behaviour that begins at a feature level.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Gate {
            $($(#[$doc])+ $name,)+
        }

        impl Gate {
            /// The first level with this behaviour.
            #[inline]
            pub const fn level(self) -> u8 {
                [$($level),+][self as usize]
            }
        }
    };
}

gates! {
    /// Clients may select databases other than 0.
    Databases = 1,
    /// Commands and transactions over several shards are atomic: they lock their keys, and other
    /// requests wait for those locks.
    Transactions = 1,
    /// Blocking commands, such as `BLPOP`, wait for their keys.
    Blocking = 1,
    /// The meta shard stores users, functions and scripts. This gate is not about JSON documents.
    Documents = 1,
    /// Nodes tell each other their subscriptions, and forward published messages.
    Channels = 1,
    /// The cluster map lists the members and has settings, and nodes may join and leave.
    Membership = 1,

    /// A script's call carries its user's ACL rules, and the script may use commands that the
    /// client's node answers.
    ScriptSettings = 2,
    /// A long script runs as a job, and a script that reaches a limit is undone.
    ScriptBudgets = 2,
    /// Calls of a script with undeclared keys may share a log entry, if the script's earlier calls
    /// have stayed in one shard.
    ScriptBatches = 2,
    /// A call over several shards runs in one of them, its *home*, on copies of the values that the
    /// other shards have locked.
    HomeCalls = 2,
    /// One request holds many commands of a transaction, or of several transactions.
    Packs = 2,
    /// A node sends many clients' reads over several shards together, in one request for each
    /// shard.
    SharedReads = 2,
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
    /// Clients may turn on `CLIENT TRACKING`.
    Tracking = 2,
    /// `notify-keyspace-events` holds for all nodes, and for calls over several shards.
    SharedKeyEvents = 2,
    /// A leader keeps an element for the blocked client that it wakes.
    Reservations = 2,
    /// A follower answers reads from its own copy of the keys, and a read of several keys is one
    /// request.
    FollowerReads = 2,
    /// Nodes grant each other *metadata leases*. With such a lease, a node checks permissions and
    /// finds functions in its own replica of the meta shard.
    DocumentLeases = 2,
    /// Nodes agree on the node that their Sentinel ports name as the master.
    Sentinel = 2,
    /// A node remembers the members whose address a new node has taken.
    DisplacedMembers = 2,
    /// A full node repeats its report that it is full, so peers stop trusting that report once the
    /// node falls silent.
    RepeatedFullness = 2,

    /// The leader first runs a long script alone and undoes it, so that a client can kill the
    /// script before any other replica runs it.
    KillableScripts = 3,
    /// Nodes exchange their health and their start options.
    HealthReports = 3,
    /// The cluster has the setting `leader-zone`.
    LeaderZone = 3,
    /// A value may have 128 MiB and a reply 512 MiB. A node warns its peers of a turn that such
    /// sizes make long.
    LargeValues = 3,
    /// A leader postpones a long reply while the link to the client's node is full.
    PostponedReplies = 3,
    /// Replicas exchange *signals*, small messages beside Raft's own. These grant read leases, and
    /// let a follower commit an entry without waiting for the leader's commit index.
    Signals = 3,
    /// A call whose keys can't be known beforehand may lock all shards. A script stops soon after
    /// it has needed a key that its run does not have.
    ExclusiveCalls = 3,
    /// A request of a transaction that the recovery of abandoned transactions has aborted waits for
    /// no lock. Such a wait could deadlock.
    QuickAborts = 3,
    /// Nodes report to the meta shard's leader how many calls use each group. That leader weighs,
    /// places and ends groups by these counts.
    GroupLoads = 3,
    /// A move of keys between shards goes on after `FLUSHDB`, and does not begin again.
    FlushesInMoves = 3,
    /// Shards keep a backlog of effects, so a reader of the stream of changes can resume at any
    /// node.
    Backlogs = 3,
    /// `DUMP` flags a stream that servers before Redis 8.8 would misread, so that they refuse it.
    GuardedDumps = 3,
    /// The blocks of `MAXLEN ~` and `MINID ~` end at 4 KiB.
    BlocksBySize = 3,
    /// A consumer group's `entries-read` and `lag` allow for trimmed entries, as in Redis 8.
    LagAfterTrims = 3,
    /// Unions and intersections of sorted sets accept `AGGREGATE COUNT`.
    AggregateCount = 3,
    /// The cluster has the setting `sentinel-name`.
    SentinelName = 3,

    /// Nodes list the modules for JSON and search.
    Modules = 4,
    /// A shard refuses to write a key that it does not own.
    OwnedWrites = 4,
    /// Keys may hold JSON documents, also in `RESTORE` and in scripts over several shards.
    Json = 4,
    /// The stream of changes has the time of day, users and settings; archivers report to the meta
    /// shard.
    CheckedArchives = 4,
    /// A read over several shards has one part for each shard, not for each key, and may end after
    /// one round of requests.
    VersionedReads = 4,
    /// The leader tells the holders of read leases on which keys it wakes blocked clients. The
    /// holders report the keys that they read, so that eviction counts those uses.
    LeaseReports = 4,
    /// A write with a long reply waits until its node has fetched the earlier replies.
    PostponedWrites = 4,
    /// A published message goes only to the nodes that have a subscriber.
    MessageFilters = 4,
    /// A follower's node may get a *share* of its shard's slots. The node announces that share to
    /// cluster clients, and lists only the keys of that share.
    SlotShares = 4,
    /// The periodic messages between nodes are binary and share packets. A node judges the health
    /// of only its links to a few neighbours, not to all nodes.
    Pulses = 4,
    /// A node's health report says whether cluster clients are scanning its slots.
    ScanReports = 4,
    /// The meta shard checks that a change of a search index concerns keys that its user may read.
    CheckedIndexChanges = 5,
    /// A node tells a leader which reads need no order, and which it has abandoned. The node also
    /// stores the size of its search indexes on its disk.
    SlowWork = 5,
    /// A log entry says how much memory each of its batches of commands may take.
    BatchRooms = 5,
    /// The definition of a search index may have `GEOSHAPE` and `PHONETIC`.
    ShapesAndPhonetics = 5,
    /// The meta shard stores the *goal* of a split or a merge, the final owners of all slots, which
    /// the later moves of keys follow.
    KeptGoals = 5,
    /// JSON paths have `=~` and no unknown escapes, and are checked when RedisJSON checks them.
    JsonPaths = 5,
    /// The draws of `RANDOMKEY` count towards a script's limit of work.
    CountedDraws = 5,
    /// In a search, shards load only the rows of the requested page, and group rows themselves.
    /// Searches may have cursors, and may run inside `MULTI`.
    SearchRounds = 5,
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
    /// A node stores its seeds and their epoch, which keep a cluster apart from its clones.
    StoredSeeds = 6,
    /// A generated stream id has the time of day, also while the shard's clock is ahead of it.
    WallClockIds = 6,
    /// A logged command that reads or claims stream entries returns all of them, or fails.
    WholeStreamReplies = 6,
    /// A change of a stream's consumer groups, producers or last id breaks no watch.
    UnwatchedGroups = 6,
    /// A node without a password starts even if its operator has not chosen a `protected-mode`.
    ProtectedByDefault = 6,
    /// A shard's copy for an RDB file may have the state of `XADD IDMP` and `XNACK`, and names the
    /// format versions that its values need.
    LosslessCopies = 6,
    /// A search index holds documents of any cost, and those with an invalid shape or vector.
    CompleteIndexes = 6,
}

impl Gate {
    /// Whether a cluster or an entry of this level has the behaviour.
    #[inline]
    pub const fn is_open(self, level: u8) -> bool {
        level >= self.level()
    }
}
