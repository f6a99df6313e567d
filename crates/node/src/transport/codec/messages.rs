//! Pub/sub between nodes: published messages, and the subscriber counts of each node.

use super::LinkError;
use super::wire::{Reader, put_bytes, put_number};

/// The kind of a subscription.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[repr(u8)]
pub(crate) enum Topic {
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
/// | verb | u8: 1 message, 2 subscribers, 3 reset, 4 request counts |
/// | topic | u8: 1 channel, 2 pattern, 3 shard channel |
/// | name | bytes |
/// | message | bytes, after 1 |
/// | subscribers | number, after 2 |
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ChannelNews<'a> {
    /// A published message.
    Message(&'a [u8]),
    /// The sender's current number of subscribers.
    Listeners(u64),
    /// Discards all earlier subscriber counts; the current counts follow. The name is unused.
    Anew,
    /// Requests the receiver's subscriber counts. The name is unused.
    Wish,
}

/// An update with its topic and name.
pub(crate) type ChannelItem<'a> = (Topic, &'a [u8], ChannelNews<'a>);

/// Appends an item to the body of a packet.
pub(crate) fn put_channel(out: &mut Vec<u8>, (topic, name, news): ChannelItem<'_>) {
    out.push(match news {
        ChannelNews::Message(_) => 1,
        ChannelNews::Listeners(_) => 2,
        ChannelNews::Anew => 3,
        ChannelNews::Wish => 4,
    });
    out.push(topic as u8);
    put_bytes(out, name);
    match news {
        ChannelNews::Message(message) => put_bytes(out, message),
        ChannelNews::Listeners(count) => put_number(out, count),
        ChannelNews::Anew | ChannelNews::Wish => {}
    }
}

/// The items in the body of a packet.
#[derive(Clone, Debug)]
pub(crate) struct ChannelItems<'a>(Reader<'a>);

impl<'a> ChannelItems<'a> {
    /// Reads `body`.
    pub(crate) fn new(body: &'a [u8]) -> Self {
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
        let news = match verb {
            1 if topic != Topic::Pattern => ChannelNews::Message(reader.bytes("message")?),
            2 => ChannelNews::Listeners(reader.number("subscribers")?),
            3 => ChannelNews::Anew,
            4 => ChannelNews::Wish,
            _ => return Err(LinkError::Value { field: "verb about a channel" }),
        };
        Ok((topic, name, news))
    }
}

impl<'a> Iterator for ChannelItems<'a> {
    type Item = Result<ChannelItem<'a>, LinkError>;

    fn next(&mut self) -> Option<Self::Item> {
        (!self.0.is_empty()).then(|| self.read())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn there_and_back() {
        let all: [ChannelItem<'_>; 5] = [
            (Topic::Channel, b"", ChannelNews::Anew),
            (Topic::Channel, b"", ChannelNews::Wish),
            (Topic::Channel, b"news", ChannelNews::Message(b"")),
            (Topic::Pattern, b"n*", ChannelNews::Listeners(300)),
            (Topic::ShardChannel, b"", ChannelNews::Message(b"hello")),
        ];
        let mut body = Vec::new();
        for item in all {
            put_channel(&mut body, item);
        }
        assert!(ChannelItems::new(&body).eq(all.map(Ok)));
        assert!(ChannelItems::new(&[1, 2, 0, 0]).any(|item| item.is_err()), "to a pattern");
    }
}
