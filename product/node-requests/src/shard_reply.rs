//! Decodes the replies of shards into types.
//!
//! A shard answers the node's internal commands as it answers a client: in RESP3, with the outcome
//! in the first word of an error. The node's own errors for failed requests (`errors.rs`) have the
//! same form, so an owner handles both alike. Only this module decides by a reply's text, and a
//! test checks that: a comparison elsewhere would silently miss a reworded reply.
//!
//! The bytes may come from a peer, so no input panics.
//!
//! Invariant: a *refusal* is an error after which the command was not applied and never will be.
//! Callers repeat commands and abort transactions on that ground.

use flotilla_kv::command::NEEDS_PARTNERS;
use flotilla_kv::execute::home_call::RESULT_NOT_STORED;
use flotilla_resp::{encode, parse_i64};
use flotilla_shard::ShardId;

/// The reply to a request that was routed by an older map. The node plans such a command again, so
/// a client sees this error only if that fails for a minute.
pub const KEYS_MOVED: &[u8] =
    b"-CLUSTERDOWN the keys are moving between shards; the command was not applied\r\n";

/// Whether a reply makes the node plan its command again.
pub fn starts_again(reply: &[u8]) -> bool {
    reply == KEYS_MOVED || reply == NEEDS_PARTNERS
}

/// The reply to a request: from the shard, or from this node if the request has failed.
#[derive(Clone, Copy, Debug)]
pub struct ShardReply<'a> {
    /// The shard that has answered.
    pub shard: ShardId,
    /// What the first bytes of the reply say.
    pub kind: ReplyKind,
    /// The reply in RESP3, as a client would get it.
    pub bytes: &'a [u8],
}

/// The meaning of a reply for the protocols between a node and the shards.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReplyKind {
    /// `+OK`.
    Ok,
    /// An integer.
    Integer(i64),
    /// An array, such as the reply to a committed `EXEC`.
    Array,
    /// A push, in which a shard wraps a script's reply together with notes for the node.
    Push,
    /// Any other reply that is no error.
    Value,
    /// Another transaction has locked one of the keys.
    Busy,
    /// Recovery has aborted the transaction, because its coordinator seemed dead.
    Aborted,
    /// The request has timed out, and may or may not have been applied.
    Uncertain,
    /// The request was not applied and will not be.
    Refused,
    /// A change of metadata is based on an older version than this one, and was not applied.
    Stale(u64),
    /// Any other error.
    Error,
}

/// The beginning of the error for a command behind a busy script, as in Redis.
pub(crate) const BUSY_SCRIPT: &str = "-BUSY Redis is busy running a script.";

/// The first word of an error reply, if this node acts on that word.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ErrorCode {
    /// See [`ReplyKind::Aborted`].
    Aborted,
    /// Keys are locked.
    Busy,
    /// `BUSY` for a client: a script occupies the shard.
    BusyScript,
    /// `CLUSTERDOWN`
    ClusterDown,
    /// `CROSSSLOT`
    CrossSlot,
    /// `LOADING`
    Loading,
    /// `MISCONF`
    Misconf,
    /// `MOVED`
    Moved,
    /// `NOGROUP`
    NoGroup,
    /// See [`ReplyKind::Stale`].
    Stale,
    /// `UNAVAILABLE`
    Unavailable,
    /// `UNCERTAIN`
    Uncertain,
    /// `WRONGTYPE`
    WrongType,
}

/// The reply to `TYPE`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyType {
    /// The key does not exist.
    NoKey,
    /// A list.
    List,
    /// A set.
    Set,
    /// A sorted set.
    SortedSet,
    /// A stream.
    Stream,
    /// Another type, or an error.
    Other,
}

impl<'a> ShardReply<'a> {
    /// Classifies a shard's reply.
    pub fn parse(shard: ShardId, bytes: &'a [u8]) -> Self {
        Self { shard, kind: ReplyKind::of(bytes), bytes }
    }

    /// Whether the reply is an error of any kind.
    pub fn is_error(self) -> bool {
        is_error(self.bytes)
    }

    /// The timestamp of the younger transaction that a [`ReplyKind::Busy`] names, if any.
    pub fn younger_timestamp(self) -> Option<u64> {
        last_number(self.bytes)
    }

    /// The message, if a lender could not store the values that a call has changed.
    pub fn lost_result(self) -> Option<&'a str> {
        if self.bytes != RESULT_NOT_STORED {
            return None;
        }
        Some(str::from_utf8(self.bytes).ok()?.trim_start_matches("-ERR ").trim_end())
    }
}

impl ReplyKind {
    /// Classifies a reply.
    pub fn of(reply: &[u8]) -> Self {
        match reply {
            encode::OK => Self::Ok,
            [b':', digits @ .., b'\r', b'\n'] => {
                parse_i64(digits).map_or(Self::Value, Self::Integer)
            }
            [b'-', ..] => match ErrorCode::of(reply) {
                Some(code) if code.is_refusal() => Self::Refused,
                Some(ErrorCode::Busy) => Self::Busy,
                Some(ErrorCode::Aborted) => Self::Aborted,
                Some(ErrorCode::Uncertain) => Self::Uncertain,
                Some(ErrorCode::Stale) => last_number(reply).map_or(Self::Error, Self::Stale),
                _ => Self::Error,
            },
            [b'*', ..] => Self::Array,
            [b'>', ..] => Self::Push,
            _ => Self::Value,
        }
    }
}

impl ErrorCode {
    /// Returns `None` for other codes, and for a reply that is no error.
    #[inline]
    pub fn of(reply: &[u8]) -> Option<Self> {
        if is_error(reply) { Self::of_error(reply) } else { None }
    }

    #[cold]
    fn of_error(error: &[u8]) -> Option<Self> {
        Some(match split_code(error).0 {
            b"-ABORTED" => Self::Aborted,
            // Redis's error for a busy script shares its code with our internal reply for locked
            // keys.
            b"-BUSY" if error.starts_with(BUSY_SCRIPT.as_bytes()) => Self::BusyScript,
            b"-BUSY" => Self::Busy,
            b"-CLUSTERDOWN" => Self::ClusterDown,
            b"-CROSSSLOT" => Self::CrossSlot,
            b"-LOADING" => Self::Loading,
            b"-MISCONF" => Self::Misconf,
            b"-MOVED" => Self::Moved,
            b"-NOGROUP" => Self::NoGroup,
            b"-STALE" => Self::Stale,
            b"-UNAVAILABLE" => Self::Unavailable,
            b"-UNCERTAIN" => Self::Uncertain,
            b"-WRONGTYPE" => Self::WrongType,
            _ => return None,
        })
    }

    /// Whether a shard was unreachable. Client libraries then resend the whole pipeline.
    pub(crate) fn is_retryable(self) -> bool {
        matches!(self, Self::ClusterDown | Self::Loading)
    }

    /// Whether the command was not applied and will not be.
    pub(crate) fn is_refusal(self) -> bool {
        self.is_retryable() || matches!(self, Self::BusyScript | Self::Misconf | Self::Unavailable)
    }
}

impl KeyType {
    /// Classifies the reply to `TYPE`.
    pub fn of(reply: &[u8]) -> Self {
        match reply {
            b"+none\r\n" => Self::NoKey,
            b"+list\r\n" => Self::List,
            b"+set\r\n" => Self::Set,
            b"+zset\r\n" => Self::SortedSet,
            b"+stream\r\n" => Self::Stream,
            _ => Self::Other,
        }
    }
}

/// Whether a reply is an error of any kind.
#[inline]
pub fn is_error(reply: &[u8]) -> bool {
    reply.first() == Some(&b'-')
}

/// An error reply without its type byte.
pub fn error_text(reply: &[u8]) -> &[u8] {
    reply.strip_prefix(b"-").unwrap_or(reply)
}

/// Splits an error reply before the space that ends its code.
pub fn split_code(error: &[u8]) -> (&[u8], &[u8]) {
    error.split_at(error.iter().position(|byte| *byte == b' ').unwrap_or(error.len()))
}

/// The number of a non-negative integer reply.
pub fn count_in(reply: &[u8]) -> Option<u64> {
    let ReplyKind::Integer(number) = ReplyKind::of(reply) else { return None };
    number.try_into().ok()
}

/// The bytes of a bulk string reply; `None` for any other reply. `reply` must be one whole reply,
/// since the declared length is not read.
pub fn bulk_in(reply: &[u8]) -> Option<&[u8]> {
    let string = reply.strip_prefix(b"$")?.strip_suffix(b"\r\n")?;
    string.splitn(2, |byte| *byte == b'\n').nth(1)
}

/// The version of all metadata: the sum of the numbers in the reply to `FLOTILLA VERSIONS`, one for
/// each kind. Each number only rises, so the sum rises with every change.
pub fn version_in(reply: &[u8]) -> Option<u64> {
    let text = str::from_utf8(reply).ok()?.strip_prefix('+')?;
    text.trim_end().split(' ').map(|number| number.parse::<u64>().ok()).sum()
}

/// The last word of a text, as a number.
fn last_number(text: &[u8]) -> Option<u64> {
    str::from_utf8(text).ok()?.split_whitespace().next_back()?.parse().ok()
}

/// Whether a reply says that its command was not applied and will not be.
#[inline]
pub fn is_refusal(reply: &[u8]) -> bool {
    ErrorCode::of(reply).is_some_and(ErrorCode::is_refusal)
}

/// Whether a reply says that its command may or may not have been applied.
pub fn is_uncertain(reply: &[u8]) -> bool {
    ErrorCode::of(reply) == Some(ErrorCode::Uncertain)
}

/// Whether a reply says that a shard was unreachable, so that a retry may succeed.
pub fn is_unreachable(reply: &[u8]) -> bool {
    ErrorCode::of(reply).is_some_and(ErrorCode::is_retryable)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_whole_error_code_decides() {
        for (reply, kind) in [
            ("+OK", ReplyKind::Ok),
            (":-2", ReplyKind::Integer(-2)),
            ("+BUSY x", ReplyKind::Value),
            ("-BUSY its keys are locked", ReplyKind::Busy),
            ("-BUSYKEY Target key name already exists.", ReplyKind::Error),
            ("-ABORTED x", ReplyKind::Aborted),
            ("-UNCERTAIN x", ReplyKind::Uncertain),
            ("-MISCONF x", ReplyKind::Refused),
            ("-STALE the documents have version 7", ReplyKind::Stale(7)),
            ("-ERR BUSY x", ReplyKind::Error),
        ] {
            assert_eq!(
                ShardReply::parse(ShardId(1), format!("{reply}\r\n").as_bytes()).kind,
                kind,
                "{reply}"
            );
        }
    }

    #[test]
    fn a_value_that_looks_like_an_error_or_a_type_is_a_value() {
        for value in ["-WRONGTYPE x", "+none\r\n", ""] {
            let reply = format!("${}\r\n{value}\r\n", value.len()).into_bytes();
            assert_eq!(bulk_in(&reply), Some(value.as_bytes()));
            assert_eq!((ErrorCode::of(&reply), KeyType::of(&reply)), (None, KeyType::Other));
        }
        assert_eq!([&b"_\r\n"[..], b"$-1\r\n", b"-ERR x\r\n"].map(bulk_in), [None; 3]);
    }
}
