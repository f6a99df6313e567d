//! A shard's reply, classified once by its RESP type and error code.

use flotilla_resp::encode;
use flotilla_shard::ShardId;

use crate::clients::requests::refusals::is_refusal;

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
    /// Any other error.
    Error,
}

impl<'a> ShardReply<'a> {
    /// Classifies a reply.
    pub(crate) fn parse(shard: ShardId, bytes: &'a [u8]) -> Self {
        let kind = match bytes {
            encode::OK => ReplyKind::Ok,
            [b':', digits @ .., b'\r', b'\n'] => {
                let number = str::from_utf8(digits).ok().and_then(|digits| digits.parse().ok());
                number.map_or(ReplyKind::Value, ReplyKind::Integer)
            }
            [b'-', ..] if is_refusal(bytes) => ReplyKind::Refused,
            [b'-', error @ ..] => match error.split(|byte| *byte == b' ').next() {
                Some(b"BUSY") => ReplyKind::Busy,
                Some(b"ABORTED") => ReplyKind::Aborted,
                Some(b"UNCERTAIN") => ReplyKind::Uncertain,
                _ => ReplyKind::Error,
            },
            _ => ReplyKind::Value,
        };
        Self { shard, kind, bytes }
    }

    /// Whether the reply is an error of any kind.
    pub(crate) fn is_error(self) -> bool {
        !matches!(self.kind, ReplyKind::Ok | ReplyKind::Integer(_) | ReplyKind::Value)
    }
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
