//! The command table: one entry defines a command for every part of the system.
//!
//! Routing (which arguments are keys, how the replies for several slots combine), execution (which
//! function applies the command), `COMMAND` and its subcommands, and `docs/COMPAT.md` all read the
//! same [`Spec`]. A command that has no entry does not exist.
//!
//! A command passes these steps: [`resolve`] identifies or rejects it, [`Spec::keys`] finds its
//! keys, [`split`] splits it by slot if the keys are in several, [`crate::execute`] runs each part,
//! and [`Combine::replies`] merges the replies.
//!
//! ```
//! use flotilla_kv::command::{self, Combine};
//! use flotilla_kv::{ArgsBuf, Slot};
//!
//! let request = ArgsBuf::from_slices(&[b"DEL", b"foo", b"bar", b"{foo}x"]);
//! let spec = command::resolve(request.as_args()).expect("a known command, and enough arguments");
//! assert_eq!((spec.is_write(), spec.combine), (true, Some(Combine::Sum)));
//! assert_eq!(spec.one_slot(request.as_args()), Ok(None));
//!
//! let parts = command::split(spec, request.as_args()).expect("the command has keys");
//! assert_eq!(parts[0].slot, Slot(5061));
//! assert_eq!(parts[1].args, ArgsBuf::from_slices(&[b"DEL", b"foo", b"{foo}x"]));
//! ```
//!
//! The rows stand beside their functions, in `commands/`. Locks, ACL checks and routing trust a
//! row's keys, and replicas trust its `level`: the feature level from which a cluster has the
//! command.
//!
//! Invariants, each with a test: names are unique and lower case; a keyed command is a read or a
//! write and has a function; a node-local command has no function; flags agree with the route.

mod access;
mod argument_docs;
mod blocking;
mod combine;
mod compat_page;
mod describe;
mod effect;
mod events;
mod flags;
mod keys;
mod local;
mod missing_search;
mod partners;
mod passwords;
mod reach;
mod readiness;
mod resolve;
mod route;
mod shipping;
mod split;
mod stream_reads;
pub mod syntax;
mod table;

pub use crate::parse::until_nul;
pub use access::{ChannelUse, KeyUse};
pub use blocking::{
    StreamEnd, blocking_timeout, found_nothing, is_null, stream_ends, with_args_replaced,
};
pub use combine::{Combine, Merge, PartReply};
pub use compat_page::compat_markdown;
pub use describe::{by_full_name, command_reply, help_reply};
pub(crate) use effect::Effect;
pub(crate) use events::{Event, Events};
pub(crate) use flags::KeyFlag;
pub use flags::{Category, Family, Flag};
pub use keys::KeysError;
pub use local::{
    AclVerb, ClientVerb, ClusterVerb, CommandVerb, ConfigVerb, DebugVerb, FlotillaVerb,
    HotKeysVerb, LatencyVerb, Local, MemoryVerb, PubSubVerb, ScriptVerb, SlowLogVerb,
};
pub use missing_search::missing_search_error;
pub use partners::NEEDS_PARTNERS;
pub(crate) use partners::Partners;
pub use passwords::Passwords;
pub use reach::Reach;
pub use readiness::{Readiness, awaited_keys};
pub use resolve::{Rejected, resolve};
pub use route::SubscriptionKind;
pub use route::{CursorVerb, IndexChange, ReplicaVerb, Role, Route, ScriptSource};
pub(crate) use shipping::{Shipping, id_position};
pub use split::{Part, split, split_by, split_read};
pub use stream_reads::{StreamRead, StreamReads, awaits_idle_entries, stream_reads};

use flotilla_shard::FEATURE_LEVEL;

use crate::args::Args;
use crate::execute::{ReadFn, WriteFn};
use crate::internal::Internal;

/// The latest command table version that this binary knows. Every log entry names its version, so
/// that replicas with different binaries can't diverge (P12).
pub const TABLE_VERSION: u16 = table_version(FEATURE_LEVEL);

/// The command table version of a cluster at this feature level. Only a higher level may add
/// commands, or change the reply or effect of a replayed command.
pub const fn table_version(level: u8) -> u16 {
    level as u16 + 1
}

/// The total number of commands and subcommands; they are numbered from 0.
pub const COMMAND_COUNT: usize = table::COMMAND_COUNT;

/// The definition of one command or subcommand.
#[derive(Clone, Debug)]
pub struct Spec {
    /// The command's index below [`COMMAND_COUNT`] in this binary, for sets of commands.
    pub number: u16,
    /// Lower case; a subcommand's is `container|name`, as Redis writes it.
    pub name: &'static str,
    /// Number of arguments with the name; `-n` means at least `n`.
    pub arity: i32,
    /// The command's path from the client's node to its reply.
    pub route: Route,
    /// The command's special treatment, if a shard executes the command.
    pub role: Role,
    /// The arguments that logs must not show.
    pub(crate) passwords: Passwords,
    /// The command's family.
    pub family: Family,
    /// The command's flags, in the order in which Redis lists them.
    pub(crate) flag_list: &'static [Flag],
    /// Argument number of the first key, 0 if the command has no key.
    pub first_key: i32,
    /// Argument number of the last key; negative counts from the end (-1 is the last argument).
    pub last_key: i32,
    /// Distance from one key to the next.
    pub key_step: i32,
    /// The location of the keys that are not at fixed positions.
    pub further_keys: FurtherKeys,
    /// The command's access to its keys, as flags of Redis's key specifications.
    pub(crate) key_flag_list: &'static [KeyFlag],
    /// The flags of the keys after the first, if the command accesses them differently.
    pub(crate) other_key_flag_list: &'static [KeyFlag],
    /// Computes the flags of the first key, if they depend on the arguments.
    pub(crate) key_flags_by_options: Option<KeyFlagsFn>,
    /// The command's ACL categories.
    pub categories: &'static [Category],
    /// Hints for cluster clients, such as `request_policy:multi_shard`.
    pub tips: &'static [&'static str],
    /// The rule for merging the replies of the parts. Without a rule, a multi-key command needs
    /// all its keys in one slot.
    pub combine: Option<Combine>,
    /// One sentence that describes the command.
    pub summary: &'static str,
    /// The arguments, in the notation of the Redis manual.
    pub syntax: &'static str,
    /// The Redis version that introduced the command; empty for our own commands.
    pub since: &'static str,
    /// The cluster feature level that introduced the command.
    pub level: u8,
    /// Computes the feature level from the arguments, if some options were introduced later.
    pub(crate) options_level: Option<LevelFn>,
    /// The cost of one call.
    pub complexity: &'static str,
    /// Computes the bytes that the command may generate beyond its payload.
    pub(crate) padding: Option<fn(Args<'_>) -> usize>,
    /// Whether a call that locks all shards may send the write to a large value, instead of
    /// fetching that value (`exclusive/shipping.rs`).
    pub(crate) shipping: Shipping,
    /// The keyspace events of a write.
    pub(crate) events: Events,
    /// The way to find a write's effects: the plain commands that repeat it on another server.
    pub(crate) effect: Effect,
    /// The command's use of the keys that its values name.
    pub(crate) partners: Partners,
    /// Whether the reply to these arguments can be as long as a value. Without this function, that
    /// holds for reads and for pops.
    pub(crate) has_long_reply: Option<fn(Args<'_>) -> bool>,
    /// Differences from Redis 7; empty if there are none.
    pub difference: &'static str,
    /// Whether the reply has a different structure in RESP2: a flat list in place of pairs, or a
    /// null array. The arguments must then carry the client's protocol
    /// ([`ArgsBuf::set_resp2`](crate::ArgsBuf::set_resp2)).
    pub replies_by_protocol: bool,
    /// The position of a blocking command's timeout argument.
    pub(crate) timeout: Timeout,
    /// The entries of a container command such as `CLIENT`.
    pub subcommands: &'static [Spec],
    /// Validates the arguments without reading any key, for commands that are checked before they
    /// are sent to a shard.
    pub(crate) argument_error: Option<ArgumentErrorFn>,
    /// The function that executes the command on a replica.
    pub(crate) run: Run,
}

/// The location of a command's keys, other than those at fixed positions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FurtherKeys {
    /// The command has no further keys.
    None,
    /// After the argument at this index, which gives the number of keys.
    Counted(usize),
    /// Like `Counted`, but a value follows each key.
    CountedPairs(usize),
    /// After the last of these lower-case keywords, searching from this argument index on.
    After(usize, &'static [&'static str]),
    /// After the keyword `STREAMS`, at this argument index or later; one id per key follows.
    Streams(usize),
}

/// The position of a blocking command's timeout argument.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Timeout {
    /// The command never blocks.
    None,
    /// The first argument is a number of seconds.
    First,
    /// The last argument is a number of seconds.
    Last,
    /// A number of milliseconds follows `BLOCK`, before `STREAMS`.
    Block,
}

/// Returns the feature level that a command requires with these arguments.
pub(crate) type LevelFn = fn(Args<'_>) -> u8;

/// Returns the flags of a command's first key.
pub(crate) type KeyFlagsFn = fn(Args<'_>) -> &'static [KeyFlag];

/// Returns the error text for arguments that are invalid whatever the data.
pub(crate) type ArgumentErrorFn = fn(Args<'_>) -> Option<Vec<u8>>;

/// The function with which a replica executes a command, if any.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Run {
    /// The node answers.
    Node,
    /// Executed at a read index, changes nothing.
    Read(ReadFn),
    /// Executed from the log.
    Write(WriteFn),
}

impl Spec {
    /// The cluster feature level that the command requires with these arguments.
    pub fn level_of(&self, args: Args<'_>) -> u8 {
        self.options_level.map_or(self.level, |of| of(args).max(self.level))
    }

    /// Whether the command goes through the log.
    #[inline]
    pub const fn is_write(&self) -> bool {
        matches!(self.run, Run::Write(_))
    }

    /// Whether the command reads or writes the cluster-wide state in the meta shard.
    pub fn is_of_meta(&self) -> bool {
        matches!(self.route, Route::Meta)
    }

    /// The rule for merging the replies of all shards; `None` if the command does not go to all.
    pub fn merge_of_shards(&self) -> Option<Merge> {
        if let Route::EveryShard(merge) = self.route { Some(merge) } else { None }
    }

    /// Whether the client's node handles the command, so that no shard sees the command itself.
    #[inline]
    pub fn is_of_node(&self) -> bool {
        matches!(self.run, Run::Node)
    }

    /// Whether the command may add an element that a worker takes from a collection.
    #[inline]
    pub fn may_feed_queue(&self) -> bool {
        matches!(self.family, Family::List | Family::Set | Family::SortedSet | Family::Stream)
            && self.has(Flag::DenyOom)
    }

    /// Whether the command may take or show an element that a worker is about to take. Plain pushes
    /// can't, nor can writes such as `XACK`, which only concern the entries that a worker has.
    pub fn may_see_queue(&self) -> bool {
        let is_bookkeeping =
            self.family == Family::Stream && self.is_write() && matches!(self.events, Events::None);
        self.pops() || !(self.may_feed_queue() || is_bookkeeping)
    }

    /// Whether the command counts as a use of keys. As in Redis, a look from outside does not.
    pub fn uses_keys(&self) -> bool {
        let looks =
            matches!(self.role, Role::Inspect | Role::Object | Role::Frequency | Role::IdleTime);
        !looks && (self.has_keys() || self.is_write())
    }

    /// Whether the command is a subcommand of `FLOTILLA`, which Redis lacks.
    pub fn is_own(&self) -> bool {
        self.name.starts_with("flotilla|")
    }

    /// Whether only nodes have a use for the command. Its row says so in its `difference`.
    pub fn is_between_nodes(&self) -> bool {
        self.is_own() && self.difference.contains("Nodes ask")
    }

    /// Whether the command has this flag.
    #[inline]
    pub fn has(&self, flag: Flag) -> bool {
        self.flag_list.contains(&flag)
    }

    /// The container of a subcommand: `client` for `client|id`.
    pub fn container(&self) -> Option<&'static Spec> {
        find(self.name.split_once('|')?.0.as_bytes())
    }

    /// Whether the command has key arguments.
    #[inline]
    pub fn has_keys(&self) -> bool {
        self.first_key > 0 || self.further_keys != FurtherKeys::None
    }

    /// Whether the first argument is the command's only key.
    #[inline]
    pub fn has_one_key(&self) -> bool {
        (self.first_key, self.last_key) == (1, 1) && self.further_keys == FurtherKeys::None
    }

    /// The part of the name after the container's: `id` of `client|id`.
    pub fn verb(&self) -> &'static str {
        self.name.rsplit_once('|').map_or(self.name, |(_, verb)| verb)
    }

    /// The subcommand of this name, in any case.
    pub fn subcommand(&self, verb: &[u8]) -> Option<&'static Spec> {
        let start = self.name.len() + "|".len();
        self.subcommands.iter().find(|sub| sub.name.as_bytes()[start..].eq_ignore_ascii_case(verb))
    }

    /// Whether `argc` arguments (with the name) are a number that the arity allows.
    pub(crate) fn arity_allows(&self, argc: usize) -> bool {
        let argc = argc as i64;
        let arity = i64::from(self.arity);
        argc == arity || (arity < 0 && argc >= -arity)
    }

    /// Whether `argc` arguments (with the name) fit the arity, with keys and values in complete
    /// groups.
    #[inline]
    pub(crate) fn allows(&self, argc: usize) -> bool {
        let groups_whole = self.last_key >= 0
            || self.first_key == 0
            || argc
                .saturating_sub(self.first_key as usize)
                .is_multiple_of(self.key_step.unsigned_abs() as usize);
        self.arity_allows(argc) && groups_whole
    }

    /// Returns the error text for a request that the node can reject without contacting a shard.
    #[inline]
    pub fn argument_error(&self, args: Args<'_>) -> Option<Vec<u8>> {
        self.argument_error.and_then(|argument_error| argument_error(args))
    }

    /// Checks the number of arguments (with the name); the error names the command.
    pub fn check_arity(&'static self, argc: usize) -> Result<(), Rejected<'static>> {
        if self.allows(argc) { Ok(()) } else { Err(Rejected::WrongArity(self)) }
    }
}

/// The table entry of a request, or of its subcommand. Checks nothing else, and also finds the
/// internal commands that only nodes send.
#[inline]
pub fn entry_of(args: Args<'_>) -> Option<&'static Spec> {
    let spec = args.name().and_then(find)?;
    if spec.subcommands.is_empty() { Some(spec) } else { subcommand_of(spec, args) }
}

#[cold]
fn subcommand_of(container: &Spec, args: Args<'_>) -> Option<&'static Spec> {
    let verb = args.first()?;
    let internal = Internal::decode(verb).filter(|_| container.name == "flotilla");
    internal.map(Internal::row).or_else(|| container.subcommand(verb))
}

/// The entry of a command by its name in any case, without allocating.
pub fn find(name: &[u8]) -> Option<&'static Spec> {
    table::find(name)
}

/// Every command in the table's order, containers without their subcommands.
pub fn all() -> impl Iterator<Item = &'static Spec> {
    table::COMMANDS.iter()
}
