//! The errors of commands. A command that fails changes nothing, unless the command has tried to
//! write an undeclared key, which is a bug (`ownership.rs`).
//!
//! The function of a command returns a [`Failure`], and [`super`] replaces the command's partial
//! reply with its text. Where Redis has the error, the text is that of Redis, with its oddities.
//! Sessions keep replies, and the state hash covers them. So a text must not change within a
//! feature level, and the texts of limits follow the level of the running command.

use crate::command::{Rejected, Spec};
use flotilla_resp::encode;

/// An error reply of an executed command.
#[derive(Clone, Debug)]
pub(crate) enum Failure {
    /// An error text built at run time, such as that of a [`crate::command::Rejected`].
    Rejected(Vec<u8>),
    /// An error specific to one command, with its text.
    Text(&'static [u8]),
    /// The command is node-local, or is a write that was sent as a read.
    NotExecutableHere,
    /// The keys are not all in the slot the command was sent for.
    CrossSlot,
    /// The key holds a value of another type.
    WrongType,
    /// The options are invalid.
    Syntax,
    /// A number is not a signed 64-bit integer in its shortest form.
    NotInteger,
    /// HINCRBY: the field's value is not such an integer.
    HashValueNotInteger,
    /// HEXPIRE: a negative time, absolute or relative.
    NegativeExpire,
    /// HEXPIRE: the keyword FIELDS is missing or misplaced.
    FieldsMissing,
    /// HEXPIRE, HTTL and related commands: the number of fields is invalid.
    FieldCount {
        /// Redis has another text for commands that set an expiry.
        sets_expiry: bool,
    },
    /// HEXPIRE: the number of fields differs from `numfields`.
    FieldCountDiffers,
    /// A number is out of the range that the command accepts.
    OutOfRange,
    /// The command does not allow this number of arguments.
    WrongArity(&'static Spec),
    /// A counter would leave the range of a signed 64-bit integer.
    CounterOverflow,
    /// The smallest integer can't be negated.
    DecrementOverflow,
    /// An expiry is zero, negative where that is an error, or too far away; the command's name.
    InvalidExpire(&'static str),
    /// EXPIRE: the argument is not a known condition.
    UnsupportedOption(Vec<u8>),
    /// EXPIRE: NX excludes all other conditions.
    NxWithOthers,
    /// EXPIRE: GT and LT exclude each other.
    GtWithLt,
    /// SETRANGE: a negative offset.
    OffsetOutOfRange,
    /// The string would be longer than [`super::value_max`].
    TooLong,
    /// The reply would be longer than [`super::reply_max`].
    ReplyTooLong,
    /// The command would process more than [`super::work_max`] elements.
    TooMuchWork,
    /// The command would take more memory than [`super::memory`] has left for it.
    NeedsMemory,
    /// KEYS: the shard has more than [`crate::limits::LISTED_KEYS_MAX`] keys.
    TooManyKeys,
    /// KEYS, SCAN: the pattern is longer than 1 KiB.
    PatternTooLong,
    /// SCAN: the cursor is not a number.
    InvalidCursor,
    /// LPOS: the rank is 0.
    RankIsZero,
    /// A number is `i64::MIN`, which can't be negated.
    Lowest,
}

impl Failure {
    /// The bare error text, for a request that is rejected before it reaches a shard.
    pub(crate) fn into_text(self) -> Vec<u8> {
        let mut reply = Vec::new();
        self.write_to(&mut reply);
        // Without the leading `-` and the final CRLF.
        reply.drain(1..reply.len() - 2).collect()
    }

    /// Whether the command has reached a limit that a lowered limit or the event loop reduces.
    #[inline]
    pub(crate) fn is_of_work(&self) -> bool {
        matches!(self, Self::TooMuchWork | Self::ReplyTooLong)
    }

    /// Whether the command has reached a limit, which also ends a script.
    pub(crate) fn is_of_limit(&self) -> bool {
        matches!(
            self,
            Self::TooMuchWork | Self::ReplyTooLong | Self::TooManyKeys | Self::NeedsMemory
        )
    }

    /// The error for a negative number where 0 or more is required.
    pub(crate) const NOT_POSITIVE: &'static [u8] = b"ERR value is out of range, must be positive";

    /// The error for an invalid number of keys.
    pub(crate) const NO_KEYS: &'static [u8] = b"ERR numkeys should be greater than 0";

    /// Appends the error reply.
    pub(crate) fn write_to(&self, out: &mut Vec<u8>) {
        let text: &[u8] = match self {
            Self::ReplyTooLong => {
                return out.extend(super::reply_too_long(super::full_reply_max()));
            }
            Self::Rejected(text) => text,
            Self::Text(text) => text,
            Self::NotExecutableHere => b"ERR the command can't be executed by a shard in this way",
            Self::CrossSlot => b"CROSSSLOT Keys in request don't hash to the same slot",
            Self::WrongType => b"WRONGTYPE Operation against a key holding the wrong kind of value",
            Self::Syntax => b"ERR syntax error",
            Self::NotInteger => b"ERR value is not an integer or out of range",
            Self::HashValueNotInteger => b"ERR hash value is not an integer",
            Self::NegativeExpire => b"ERR invalid expire time, must be >= 0",
            Self::FieldsMissing => {
                b"ERR Mandatory argument FIELDS is missing or not at the right position"
            }
            Self::FieldCount { sets_expiry: true } => {
                b"ERR Parameter `numFields` should be greater than 0"
            }
            Self::FieldCount { .. } => b"ERR Number of fields must be a positive integer",
            Self::FieldCountDiffers => {
                b"ERR The `numfields` parameter must match the number of arguments"
            }
            Self::OutOfRange => b"ERR value is out of range",
            Self::WrongArity(spec) => &Rejected::WrongArity(spec).text(),
            Self::CounterOverflow => b"ERR increment or decrement would overflow",
            Self::DecrementOverflow => b"ERR decrement would overflow",
            Self::InvalidExpire(name) => &invalid_expire(name),
            Self::UnsupportedOption(word) => &unsupported_option(word),
            Self::NxWithOthers => {
                b"ERR NX and XX, GT or LT options at the same time are not compatible"
            }
            Self::GtWithLt => b"ERR GT and LT options at the same time are not compatible",
            Self::OffsetOutOfRange => b"ERR offset is out of range",
            Self::TooLong => b"ERR string exceeds maximum allowed size (proto-max-bulk-len)",
            Self::TooMuchWork if super::has_large_limit() => {
                b"ERR the command was not executed: it would process over 100 million elements; \
                  use fewer or smaller keys"
            }
            Self::TooMuchWork => {
                b"ERR over a million elements would hold up everybody: ask for fewer at once"
            }
            Self::NeedsMemory => super::NEEDS_MEMORY.as_bytes(),
            Self::TooManyKeys => {
                b"ERR a shard has over a million keys: KEYS would hold up everybody, use SCAN"
            }
            Self::PatternTooLong => b"ERR a pattern has at most 1024 bytes",
            Self::InvalidCursor => b"ERR invalid cursor",
            Self::RankIsZero => {
                b"ERR RANK can't be zero: use 1 to start from the first match, 2 from the second \
                  ... or use negative to start from the end of the list"
            }
            Self::Lowest => {
                b"ERR value is out of range, value must between -9223372036854775807 and \
                  9223372036854775807"
            }
        };
        encode::error(out, text);
    }
}

fn invalid_expire(name: &str) -> Vec<u8> {
    format!("ERR invalid expire time in '{name}' command").into_bytes()
}

/// Echoes the start of the argument.
fn unsupported_option(word: &[u8]) -> Vec<u8> {
    [b"ERR Unsupported option ", &word[..word.len().min(128)]].concat()
}
