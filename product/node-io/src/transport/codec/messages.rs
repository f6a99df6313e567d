//! Pub/sub between nodes: published messages, and the subscriber counts of each node (P18).
//!
//! A packet's body is a list of items, without a count. A node sends a message to every peer,
//! unless it holds a peer's filter lease and that peer's counts show no matching subscriber. This
//! module only encodes and decodes; `mod.rs` has the types of the byte table.

use super::LinkError;
use super::wire::{Reader, put_bytes, put_number};

/// The kind of a subscription.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[repr(u8)]
pub enum Topic {
    /// A channel.
    Channel = 1,
    /// All channels whose names match a pattern.
    Pattern = 2,
    /// A shard channel, which is distinct from the channel of the same name.
    ShardChannel = 3,
}

/// One pub/sub update.
///
/// | field | |
/// |---|---|
/// | verb | u8: 1 message, 2 subscribers, 3 reset, 4 request counts, 5 event, 6 event classes, |
/// | | 7 request filter, 8 grant filter, 9 request ack, 10 ack |
/// | topic | u8: 1 channel, 2 pattern, 3 shard channel |
/// | name | bytes |
/// | message | bytes, after 1 and 5 |
/// | subscribers, version or round | number, after 2, 6, 9 and 10 |
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ChannelUpdate<'a> {
    /// A published message.
    Message(&'a [u8]),
    /// The sender's current number of subscribers.
    Subscribers(u64),
    /// Discards all earlier subscriber counts; the current counts follow. The name is unused.
    Reset,
    /// Requests the receiver's subscriber counts. The name is unused.
    RequestCounts,
    /// A keyspace event of a shard that the receiver does not lead.
    ForeignEvent(&'a [u8]),
    /// The version of `notify-keyspace-events`; the name is the value.
    EventClasses(u64),
    /// Requests a filter lease. This and the following have no name.
    RequestFilter,
    /// Grants that lease.
    GrantFilter,
    /// Asks the holder of a lease to acknowledge the counts so far, under this round's number.
    RequestAck(u64),
    /// Acknowledges the counts of a round.
    Ack(u64),
}

/// An update with its topic and name.
pub type ChannelItem<'a> = (Topic, &'a [u8], ChannelUpdate<'a>);

/// Appends an item to the body of a packet.
pub fn put_channel(out: &mut Vec<u8>, (topic, name, update): ChannelItem<'_>) {
    out.push(match update {
        ChannelUpdate::Message(_) => 1,
        ChannelUpdate::Subscribers(_) => 2,
        ChannelUpdate::Reset => 3,
        ChannelUpdate::RequestCounts => 4,
        ChannelUpdate::ForeignEvent(_) => 5,
        ChannelUpdate::EventClasses(_) => 6,
        ChannelUpdate::RequestFilter => 7,
        ChannelUpdate::GrantFilter => 8,
        ChannelUpdate::RequestAck(_) => 9,
        ChannelUpdate::Ack(_) => 10,
    });
    out.push(topic as u8);
    put_bytes(out, name);
    match update {
        ChannelUpdate::Message(message) | ChannelUpdate::ForeignEvent(message) => {
            put_bytes(out, message);
        }
        ChannelUpdate::Subscribers(number)
        | ChannelUpdate::EventClasses(number)
        | ChannelUpdate::RequestAck(number)
        | ChannelUpdate::Ack(number) => {
            put_number(out, number);
        }
        ChannelUpdate::Reset
        | ChannelUpdate::RequestCounts
        | ChannelUpdate::RequestFilter
        | ChannelUpdate::GrantFilter => {}
    }
}

/// The items in the body of a packet. The caller must stop at the first error.
#[derive(Clone, Debug)]
pub struct ChannelItems<'a>(Reader<'a>);

impl<'a> ChannelItems<'a> {
    /// Reads `body`.
    pub fn new(body: &'a [u8]) -> Self {
        Self(Reader::new(body))
    }

    fn read(&mut self) -> Result<ChannelItem<'a>, LinkError> {
        let reader = &mut self.0;
        let verb = reader.byte("verb about a channel")?;
        let topic = match reader.byte("topic")? {
            1 => Topic::Channel,
            2 => Topic::Pattern,
            3 => Topic::ShardChannel,
            _ => return Err(LinkError::Value { field: "topic" }),
        };
        let name = reader.bytes("name of a channel")?;
        let update = match verb {
            // Nobody publishes to a pattern.
            1 if topic != Topic::Pattern => ChannelUpdate::Message(reader.bytes("message")?),
            2 => ChannelUpdate::Subscribers(reader.number("subscribers")?),
            3 => ChannelUpdate::Reset,
            4 => ChannelUpdate::RequestCounts,
            5 if topic == Topic::Channel => ChannelUpdate::ForeignEvent(reader.bytes("event")?),
            6 => ChannelUpdate::EventClasses(reader.number("version of a setting")?),
            7 => ChannelUpdate::RequestFilter,
            8 => ChannelUpdate::GrantFilter,
            9 => ChannelUpdate::RequestAck(reader.number("round")?),
            10 => ChannelUpdate::Ack(reader.number("round")?),
            _ => return Err(LinkError::Value { field: "verb about a channel" }),
        };
        Ok((topic, name, update))
    }
}

impl<'a> Iterator for ChannelItems<'a> {
    type Item = Result<ChannelItem<'a>, LinkError>;

    fn next(&mut self) -> Option<Self::Item> {
        (!self.0.is_empty()).then(|| self.read())
    }
}

impl Topic {
    /// All topics, in the order of [`Topic::index`].
    pub const ALL: [Self; 3] = [Self::Channel, Self::Pattern, Self::ShardChannel];

    /// The topic's index in an array with one element per topic.
    pub fn index(self) -> usize {
        match self {
            Self::Channel => 0,
            Self::Pattern => 1,
            Self::ShardChannel => 2,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn there_and_back() {
        let all: [ChannelItem<'_>; 9] = [
            (Topic::Channel, b"", ChannelUpdate::RequestFilter),
            (Topic::Channel, b"", ChannelUpdate::GrantFilter),
            (Topic::Channel, b"", ChannelUpdate::RequestAck(300)),
            (Topic::Channel, b"", ChannelUpdate::Ack(300)),
            (Topic::Channel, b"", ChannelUpdate::Reset),
            (Topic::Channel, b"", ChannelUpdate::RequestCounts),
            (Topic::Channel, b"news", ChannelUpdate::Message(b"")),
            (Topic::Pattern, b"n*", ChannelUpdate::Subscribers(300)),
            (Topic::ShardChannel, b"", ChannelUpdate::Message(b"hello")),
        ];
        let mut body = Vec::new();
        for item in all {
            put_channel(&mut body, item);
        }
        assert!(ChannelItems::new(&body).eq(all.map(Ok)));
        assert!(ChannelItems::new(&[1, 2, 0, 0]).any(|item| item.is_err()), "to a pattern");
    }
}
