//! The errors that end an exclusive call, which runs on one node while it locks whole shards
//! ([`super`]). After such an error the call commits nothing. The error reply of a single command
//! is none of them.

use super::reads::NOT_LOCKED;
use crate::execute::home_call::TOO_MUCH;

/// The reason why a call commits nothing.
#[derive(Debug)]
pub(super) enum CallError {
    /// A value, the temporary keyspace or the writes exceed their limit.
    TooLarge,
    /// `DUMP` or `RESTORE` refuses a value, so the value can't travel between node and shard.
    UntransferableValue,
    /// A read has got this error reply.
    ReadFailed(Vec<u8>),
    /// A command needs a shard that the call has not locked.
    NeedsAllShards,
    /// The coordinator has dropped the call while it waited for a read.
    Abandoned,
    /// A shard's reply does not have the form that its read asks for.
    MalformedReply,
    /// The slot map has no shard for a key.
    NoOwner,
    /// A write without keys is neither a flush nor a swap.
    UnsupportedWrite,
}

impl CallError {
    /// The error in RESP. The coordinator restarts the call after [`NOT_LOCKED`], and may move keys
    /// into one shard after [`TOO_MUCH`].
    pub(super) fn reply(&self) -> &[u8] {
        match self {
            Self::ReadFailed(reply) => reply,
            Self::Abandoned | Self::NeedsAllShards => NOT_LOCKED,
            Self::TooLarge | Self::UntransferableValue => TOO_MUCH,
            Self::MalformedReply => {
                b"-ERR the command was not executed: a shard has sent a malformed reply\r\n"
            }
            Self::NoOwner => {
                b"-ERR the command was not executed: no shard owns one of its keys\r\n"
            }
            Self::UnsupportedWrite => {
                b"-ERR the command was not executed: it can't run while all shards are locked\r\n"
            }
        }
    }
}
