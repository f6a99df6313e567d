//! The fields of packets: numbers, flags and bytes, encoded as in the messages of Raft.

use flotilla_raft::codec::{self, DecodeError};
pub(crate) use flotilla_raft::codec::{put_bytes, put_number};

use super::LinkError;

/// A cursor over the body of a packet.
pub(crate) type Reader<'a> = codec::Reader<'a, LinkError>;

impl From<DecodeError> for LinkError {
    fn from(error: DecodeError) -> Self {
        match error {
            DecodeError::Short { field } => Self::Short { field },
            DecodeError::Value { field } => Self::Value { field },
            DecodeError::Long => Self::Long,
        }
    }
}
