//! The commands that nodes send to shards, as `FLOTILLA verb …`. Logs store most of them, so their
//! bytes never change. No client can name a verb in small letters. `commands/flotilla.rs` and
//! `commands/internal.rs` have their rows in the command table. Each variant's comment lists the
//! arguments, and after a colon what the shard does.
//!
//! Only this crate turns arguments into words. Other crates call a builder with typed arguments,
//! in the module of the command's subject:
//!
//! | commands | builders |
//! |---|---|
//! | two-phase commit, watches | `execute::transaction_commands` |
//! | calls over several shards | `execute::home_call`, `execute::lending`, `exclusive` |
//! | many commands in one request | `execute::compound`, `execute::read_batch` |
//! | scripts, metadata, moves of keys | `scripts`, `metadata`, `moves` |
//! | the stream of changes | `changes`, `feed` |
//! | messages and keyspace events | `publications` |
//! | searches | `indexes` |
//! | the rest | this module |
//!
//! A transaction, or a watch in first position, is three numbers: node, incarnation and number.

use smallvec::SmallVec;

use crate::args::{Args, ArgsBuf, encoded_len};

const NAME: &[u8] = b"FLOTILLA";

macro_rules! commands {
    ($($(#[$doc:meta])+ $name:ident = $verb:literal,)+) => {
        /// An internal command, with its arguments and its meaning.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub(crate) enum Internal {
            $($(#[$doc])+ $name,)+
        }

        impl Internal {
            /// The verbs, in the order of the variants.
            pub(crate) const VERBS: &[&[u8]] = &[$($verb),+];

            /// The command with exactly this verb.
            pub(crate) fn decode(verb: &[u8]) -> Option<Self> {
                match verb {
                    $($verb => Some(Self::$name),)+
                    _ => None,
                }
            }
        }
    };
}

commands! {
    /// Transaction, primary, locking, watch: locks the keys of the joined commands.
    Hold = b"HOLD",
    /// Transaction, watch, secondaries: executes the joined commands, and commits.
    Run = b"RUN",
    /// Transaction: reports a commit, or else records an abort.
    Resolve = b"RESOLVE",
    /// Transaction, `COMMIT` or `ABORT`: applies the decision, and unlocks.
    Finish = b"FINISH",
    /// Transaction, changed values: commits, stores the values, and unlocks.
    Deliver = b"deliver",
    /// Transaction: forgets the decision.
    Close = b"CLOSE",
    /// Watch, keys: begins or extends a watch.
    Watch = b"WATCH",
    /// Watch: ends a watch.
    Unwatch = b"UNWATCH",
    /// Watch: skips the joined commands if the watch is broken.
    Untouched = b"UNTOUCHED",
    /// Watch: does the same, and undoes the commands if a script must restart.
    Attempt = b"ATTEMPT",
    /// Keys: reports when the keys last changed.
    Mark = b"MARK",
    /// Key: reports the end of a stream.
    LastId = b"LASTID",
    /// Slots: counts their keys.
    DbSizeIn = b"dbsize_in",
    /// Slots, pattern: lists their keys.
    KeysIn = b"keys_in",
    /// Slots: draws one of their keys.
    RandomKeyIn = b"randomkey_in",
    /// A resolved call of a script.
    Eval = b"EVAL",
    /// Keys, each with a command: executes the commands.
    Compound = b"pack",
    /// The same for reads.
    CompoundReadOnly = b"pack_ro",
    /// Reads with their keys: answers the reads, with the versions of their keys.
    ReadBatch = b"reads",
    /// Limit, keys: reports the values for a call in another shard.
    Lend = b"lend",
    /// A call with lent values: executes the call, and commits.
    Compute = b"compute",
    /// A read with lent values, keys: answers the read.
    ComputeReadOnly = b"compute_ro",
    /// Reads a shard for the transaction that locks it.
    ReadLocked = b"read_locked",
    /// Number, publications: publishes them, and replies with the number.
    Publish = b"publish",
    /// Reports the keyspace events of the commands before it in a prepare.
    ReportEvents = b"report_events",
    /// Reports the versions of the cluster's metadata.
    Versions = b"VERSIONS",
    /// Kind, version, changes: changes metadata by compare-and-swap.
    Documents = b"DOCUMENTS",
    /// A setting of eviction, and its value.
    Cache = b"CACHE",
    /// Version, placement: replaces the placement of keys.
    StoreSharding = b"store_sharding",
    /// Name, command: stores a command that controls the clients of all nodes.
    StoreControl = b"store_control",
    /// A step of a move of keys that changes the shard.
    Move = b"move",
    /// A step that reads.
    MoveRead = b"move_read",
    /// A step that locks the shard.
    MoveLock = b"move_lock",
    /// Feed, limit: begins to record effects.
    FeedOpen = b"feed_open",
    /// Feed, cursor: reads a page of the copy.
    FeedCopy = b"feed_copy",
    /// Feed, cursor: reads a page of effects.
    FeedEffects = b"feed_effects",
    /// Feed, limit, cursors: frees all before the cursors.
    FeedAck = b"feed_ack",
    /// Feed: ends the feed.
    FeedClose = b"feed_close",
    /// Mark, limit, and for the meta shard a name and a reader: begins a reader of changes.
    BacklogOpen = b"backlog_open",
    /// Cursor, size: reads a page of the backlog.
    BacklogPage = b"backlog_page",
    /// Reports the entries that the backlog has.
    BacklogSpan = b"backlog_span",
    /// Poll: logs a tick.
    BacklogTick = b"backlog_tick",
    /// Index: frees the effects before that entry.
    BacklogTrim = b"backlog_trim",
    /// Index: ends the backlog, unless it was opened after that entry.
    BacklogStop = b"backlog_stop",
    /// Name: reports a reader.
    ReaderGet = b"reader_get",
    /// Name, mark, position, stored tick: stores a reader's position.
    ReaderAck = b"reader_ack",
    /// Name, and perhaps mark and tick: removes a reader, or declares it lost.
    ReaderDrop = b"reader_drop",
    /// Queries, as in `indexes/query.rs`: reads a shard's part of each search.
    Search = b"search",
    /// Deletes the definitions and aliases of all search indexes.
    DropIndexes = b"drop_indexes",
    /// Name, prefixes: deletes the search index of this name, if the index has these prefixes.
    DropIndex = b"drop_index",
    /// Name and number, or nothing: deletes that search index, or all, in a transaction.
    DropWithKeys = b"drop_with_keys",
    /// The words of a definition: deletes the keys that such an index holds.
    DeleteDocuments = b"delete_documents",
    /// Permissions, an encoded command: changes a search index or an alias, if the user may.
    ChangeIndex = b"change_index",
}

impl Internal {
    /// Builds the command with these arguments.
    pub(crate) fn encode<'a>(self, arguments: impl IntoIterator<Item = &'a [u8]>) -> ArgsBuf {
        let head = [NAME, Self::VERBS[self as usize]];
        ArgsBuf::from_slices(&head.into_iter().chain(arguments).collect::<SmallVec<_, 32>>())
    }

    /// Like `encode`, for arguments that are in lists already.
    pub(crate) fn encode_lists(self, lists: &[&[&[u8]]]) -> ArgsBuf {
        let head = [NAME, Self::VERBS[self as usize]];
        let bytes: usize = lists.iter().map(|list| encoded_len(list)).sum();
        let mut args = ArgsBuf::with_capacity(size_of::<u32>() + encoded_len(&head) + bytes);
        for word in head {
            args.push(word);
        }
        for list in lists {
            for word in *list {
                args.push(word);
            }
        }
        args
    }

    /// Whether `args` are this command, in any case.
    #[inline]
    pub(crate) fn matches(self, args: Args<'_>) -> bool {
        self.matches_by(args, <[u8]>::eq_ignore_ascii_case)
    }

    /// Whether `args` are this command, spelled as nodes spell it.
    // With a constant verb, the comparison needs no call of `memcmp`.
    #[inline(always)]
    pub(crate) fn matches_exactly(self, args: Args<'_>) -> bool {
        self.matches_by(args, <[u8]>::eq)
    }

    #[inline(always)]
    fn matches_by(self, args: Args<'_>, is_same: impl Fn(&[u8], &[u8]) -> bool) -> bool {
        let Some(name) = args.name().filter(|name| name.len() == NAME.len()) else { return false };
        // The verb comes first, since it tells the internal commands apart.
        args.first().is_some_and(|verb| is_same(verb, Self::VERBS[self as usize]))
            && is_same(name, NAME)
    }

    /// Builds the command for one key of a database.
    pub(crate) fn encode_with_key(self, database: u8, key: &[u8]) -> ArgsBuf {
        let mut args = self.encode([key]);
        args.set_database(database);
        args
    }

    /// Like `encode`, with decimal numbers after the words.
    pub(crate) fn encode_with_numbers(self, words: &[&[u8]], numbers: &[u64]) -> ArgsBuf {
        let mut args = self.encode(words.iter().copied());
        for number in numbers {
            args.push(number.to_string().as_bytes());
        }
        args
    }
}

/// Builds `LASTID`, which reports the end of a stream.
pub fn last_id(database: u8, key: &[u8]) -> ArgsBuf {
    Internal::LastId.encode_with_key(database, key)
}

/// Builds `VERSIONS`, which reports the versions of the cluster's metadata.
pub fn versions() -> ArgsBuf {
    Internal::Versions.encode([])
}

/// Builds `drop_indexes`, which below level 6 follows a flush of database 0.
pub fn drop_indexes() -> ArgsBuf {
    Internal::DropIndexes.encode([])
}

/// Builds `drop_index`, which below level 6 follows the deletion of the keys under these prefixes.
pub fn drop_index(name: &[u8], prefixes: &[Vec<u8>]) -> ArgsBuf {
    Internal::DropIndex.encode([name].into_iter().chain(prefixes.iter().map(Vec::as_slice)))
}

/// Builds the meta shard's part of a flush of database 0.
pub fn drop_all_with_keys() -> ArgsBuf {
    Internal::DropWithKeys.encode([])
}

/// Builds `change_index` for a client's command and the encoded permissions of its user.
pub fn change_index(permissions: &[u8], command: Args<'_>) -> ArgsBuf {
    Internal::ChangeIndex.encode([permissions, command.bytes()])
}

/// Builds `CACHE POLICY`, which sets `maxmemory-policy`. The meta shard checks the name.
pub fn set_eviction_policy(name: &str) -> ArgsBuf {
    Internal::Cache.encode([b"POLICY", name.as_bytes()])
}
