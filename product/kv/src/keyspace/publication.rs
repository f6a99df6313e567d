//! The messages and keyspace events that a keyspace records for subscribers (P18).

use super::KeyEvent;

/// Something that subscribers may get.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Publication {
    /// A keyspace event.
    Event(KeyEvent),
    /// The message of a `PUBLISH` or `SPUBLISH`.
    Message(Message),
}

/// The publications that a keyspace records. Each variant includes the earlier ones.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Recorded {
    /// Nobody subscribes.
    #[default]
    Nothing,
    /// Only messages.
    Messages,
    /// Also keyspace events, except for `new`.
    Events,
    /// Also the event `new`, for each key that a command creates.
    All,
}

/// A message of a script or a transaction.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Message {
    /// Whether the channel is a shard channel (`SSUBSCRIBE`).
    pub is_sharded: bool,
    /// The channel.
    pub channel: Vec<u8>,
    /// The message.
    pub message: Vec<u8>,
}
