//! A shard's reply, classified once by its RESP type and error code.

use flotilla_resp::encode;
use flotilla_shard::ShardId;

use crate::clients::connection::error_codes::is_refusal;

/// The reply to a request: from the shard, or from this node if the request has failed.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ShardReply<'a> {
    pub(crate) shard: ShardId,
    pub(crate) kind: ReplyKind,
    /// The reply in RESP3, as a client would get it.
    pub(crate) bytes: &'a [u8],
}

/// The meaning of a reply for the protocols between a node and the shards.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ReplyKind {
    Ok,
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
    /// A change of documents is based on an older version than this one, and was not applied.
    Stale(u64),
    /// Any other error.
    Error,
}

impl<'a> ShardReply<'a> {
    /// Classifies a shard's reply.
    pub(crate) fn parse(shard: ShardId, bytes: &'a [u8]) -> Self {
        Self { shard, kind: ReplyKind::of(bytes), bytes }
    }

    /// Whether the reply is an error of any kind.
    pub(crate) fn is_error(self) -> bool {
        self.kind.is_error()
    }
}

impl ReplyKind {
    /// Classifies a reply.
    pub(crate) fn of(bytes: &[u8]) -> Self {
        match bytes {
            encode::OK => Self::Ok,
            [b':', digits @ .., b'\r', b'\n'] => {
                let number = str::from_utf8(digits).ok().and_then(|digits| digits.parse().ok());
                number.map_or(Self::Value, Self::Integer)
            }
            [b'-', ..] if is_refusal(bytes) => Self::Refused,
            [b'-', error @ ..] => match error.split(|byte| *byte == b' ').next() {
                Some(b"BUSY") => Self::Busy,
                Some(b"ABORTED") => Self::Aborted,
                Some(b"UNCERTAIN") => Self::Uncertain,
                Some(b"STALE") => last_number(error).map_or(Self::Error, Self::Stale),
                _ => Self::Error,
            },
            [b'*', ..] => Self::Array,
            [b'>', ..] => Self::Push,
            _ => Self::Value,
        }
    }

    /// Whether the reply is an error of any kind.
    pub(crate) fn is_error(self) -> bool {
        !matches!(self, Self::Ok | Self::Integer(_) | Self::Array | Self::Push | Self::Value)
    }
}

fn last_number(text: &[u8]) -> Option<u64> {
    str::from_utf8(text).ok()?.split_whitespace().next_back()?.parse().ok()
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
}
