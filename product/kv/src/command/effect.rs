//! The command table's column for a write's effects.
//!
//! Redis replicas and archives get effects in place of the commands. An effect must give the same
//! result at any later time, so it has no relative time and no random choice. `execute/effects.rs`
//! derives the effects in the way that the row names. The default is `Command`, so a new write that
//! depends on time or chance must choose another variant.

/// The way to find the effects of a write that has changed something (P30). For a key that the
/// write has removed, the effect is `DEL`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Effect {
    /// The command itself. Redis 7.0 must have the command with all its options, and the result
    /// must depend on neither time nor chance. With a key of another shard, like `Value`.
    Command,
    /// The new value of each changed key.
    Value,
    /// The key's new expiry.
    Expiry,
    /// The new state of the hash fields among the arguments.
    Fields,
    /// Pops from lists and pushes of the popped element, named by the command's events.
    ListEnds,
    /// The removal of the last argument from the first set, and its addition to the second.
    MovedMember,
    /// The removal of the members in the reply.
    PoppedMembers,
    /// The removal of one range of a sorted set.
    Ranks,
    /// The differences between the old and the new stream.
    Stream,
    /// Like `Stream`. For a backlog, the command mostly records its entry itself, which is cheaper.
    Append,
    /// Like `Stream`. A backlog gets the command, which changes only the stream's producers.
    Producers,
    /// One `JSON.SET` for each path that the command has written, which the command records itself.
    /// Like `Value` below feature level 5, and if the command records nothing.
    JsonSets,
    /// The command's function records all its effects.
    Reported,
}
