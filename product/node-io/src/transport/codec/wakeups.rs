//! Wakeups of clients that are blocked on keys, as by `BLPOP`: the messages between their nodes and
//! the leaders of their shards (P17).
//!
//! The client's node *registers* the command at the leader. When a key has data, the leader *wakes*
//! the client, and the node attempts the command as an ordinary write. So a wakeup itself takes no
//! data. A packet's body is a list of items, without a count; `mod.rs` has the types of the byte
//! table.

use flotilla_shard::ShardId;

use super::LinkError;
use super::wire::{Reader, put_bytes, put_number};

/// The id of a blocked client within its node: the earlier client is served first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct BlockedId {
    /// The time at which the client blocked, by its node's wall clock, milliseconds.
    pub at_ms: u64,
    /// A number that is unique within the node.
    pub number: u64,
}

/// One message about a blocked client.
///
/// | field | |
/// |---|---|
/// | verb | u8: 1 register, 2 register again, 3 cancel, 4 wake, 5 attempt |
/// | shard | number, at most 32 bits |
/// | blocked since | number |
/// | client | number |
/// | command | bytes, only after 1 and 2 |
/// | sequence number | number, only after 5 |
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WakeupMessage<'a> {
    /// Requests a wakeup when one of the command's keys has data for the client.
    Register {
        /// Whether the client has not tried the command yet: a value of another type is an error
        /// then.
        is_first: bool,
        /// The command, encoded as [`flotilla_kv::Args`].
        command: &'a [u8],
    },
    /// The client is no longer blocked.
    Cancel,
    /// A key has data for the client.
    Wake,
    /// The woken client's attempt follows.
    Attempt {
        /// The attempt's number among the node's writes.
        seq: u64,
    },
}

/// A message with its shard and its client.
pub type WakeupItem<'a> = (ShardId, BlockedId, WakeupMessage<'a>);

/// Appends one item to the body of a packet.
pub fn put_wakeup(out: &mut Vec<u8>, (shard, client, update): WakeupItem<'_>) {
    out.push(match update {
        WakeupMessage::Register { is_first: true, .. } => 1,
        WakeupMessage::Register { .. } => 2,
        WakeupMessage::Cancel => 3,
        WakeupMessage::Wake => 4,
        WakeupMessage::Attempt { .. } => 5,
    });
    put_number(out, u64::from(shard.0));
    put_number(out, client.at_ms);
    put_number(out, client.number);
    match update {
        WakeupMessage::Register { command, .. } => put_bytes(out, command),
        WakeupMessage::Attempt { seq } => put_number(out, seq),
        WakeupMessage::Cancel | WakeupMessage::Wake => {}
    }
}

/// The items in the body of a packet. The caller must stop at the first error.
#[derive(Clone, Debug)]
pub struct WakeupItems<'a>(Reader<'a>);

impl<'a> WakeupItems<'a> {
    /// Reads `body`.
    pub fn new(body: &'a [u8]) -> Self {
        Self(Reader::new(body))
    }

    fn read(&mut self) -> Result<WakeupItem<'a>, LinkError> {
        let reader = &mut self.0;
        let verb = reader.byte("verb of a wakeup")?;
        let shard = ShardId(reader.small("shard of a wakeup")?);
        let at_ms = reader.number("time of a wakeup")?;
        let client = BlockedId { at_ms, number: reader.number("number of a wakeup")? };
        let update = match verb {
            1 | 2 => {
                let command = reader.bytes("command of a wakeup")?;
                WakeupMessage::Register { is_first: verb == 1, command }
            }
            3 => WakeupMessage::Cancel,
            4 => WakeupMessage::Wake,
            5 => WakeupMessage::Attempt { seq: reader.number("number of an attempt")? },
            _ => return Err(LinkError::Value { field: "verb of a wakeup" }),
        };
        Ok((shard, client, update))
    }
}

impl<'a> Iterator for WakeupItems<'a> {
    type Item = Result<WakeupItem<'a>, LinkError>;

    fn next(&mut self) -> Option<Self::Item> {
        (!self.0.is_empty()).then(|| self.read())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn there_and_back() {
        let (shard, client) = (ShardId(3), BlockedId { at_ms: 1 << 40, number: 9 });
        let hang = |is_first| WakeupMessage::Register { is_first, command: b"abc" };
        let all = [
            hang(true),
            WakeupMessage::Cancel,
            hang(false),
            WakeupMessage::Wake,
            WakeupMessage::Attempt { seq: 7 },
        ];
        let mut body = Vec::new();
        for update in all {
            put_wakeup(&mut body, (shard, client, update));
        }
        assert!(WakeupItems::new(&body).eq(all.map(|update| Ok((shard, client, update)))));
        assert!(WakeupItems::new(&[6, 1, 1, 1]).any(|item| item.is_err()));
    }
}
