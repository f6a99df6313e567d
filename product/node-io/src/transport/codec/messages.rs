//! Pub/sub between nodes: published messages, and the subscriber counts of each node (P18).
//!
//! A packet's body is a list of items, without a count. From level 6 on, messages and counts travel
//! in the [`Segment`]s of a session, whose batches are such lists too. This module only encodes and
//! decodes; `mod.rs` has the types of the byte table.

use flotilla_raft::Index;
use flotilla_shard::{NodeId, ShardId};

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
/// | | 7 request filter, 9 request ack, 10 ack, 11 joining, 12 entry, 13 missed, 14 segment, |
/// | | 15 absence, 16 unlogged, 17 fan-out |
/// | topic | u8: 1 channel, 2 pattern, 3 shard channel |
/// | name | bytes |
/// | message | bytes, after 1 and 5 |
/// | subscribers, version or round | number, after 2, 6, 9, 10 and 11 |
/// | fan-out | flag, after 17 |
/// | shard, since, index | numbers, after 12 |
/// | kind, from, to, both boots, session, sent, received, delivered | u8 and numbers, after 14 |
/// | batch | bytes, after those |
/// | step, node, session | u8 and numbers, after 15 |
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
    /// A node of level 5 asks whether it may skip unwanted messages, and gets no answer. This and
    /// the following have no name, except for `Joining`.
    RequestFilter,
    /// Asks the receiver to acknowledge the counts so far, under this round's number.
    RequestAck(u64),
    /// Acknowledges the counts of a round.
    Ack(u64),
    /// The sender's current number of subscribers whose subscription is not in force yet.
    Joining(u64),
    /// The messages up to the next other item are those of a log entry.
    Entry(EntryHead),
    /// The following messages are those of `PUBLISH` commands.
    Unlogged,
    /// Whether the sender may publish messages that other nodes deliver too.
    FanOut(bool),
    /// The sender has dropped messages for the receiver.
    Missed,
    /// A part of a session.
    Segment(Segment<'a>),
    /// A step by which a node gives up a session, with the other node and the session's number.
    Absence(AbsenceStep, NodeId, u64),
}

/// A position in the messages of a shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EntryHead {
    /// The shard.
    pub shard: ShardId,
    /// The session has carried the messages of all entries between this one and `index`.
    pub since: Index,
    /// The entry.
    pub index: Index,
}

/// The unit in which two nodes exchange the batches of their session, directly or through a third.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Segment<'a> {
    /// The purpose.
    pub kind: SegmentKind,
    /// The sender.
    pub from: NodeId,
    /// The receiver.
    pub to: NodeId,
    /// The nonce of the sender's start.
    pub from_boot: u64,
    /// The nonce of the receiver's start, as far as the sender knows.
    pub to_boot: u64,
    /// The session's number.
    pub session: u64,
    /// The number of `batch`, from 1; without a batch, that of the sender's last one.
    pub sent: u64,
    /// The number of the receiver's batches that the sender has.
    pub received: u64,
    /// The number of those that the sender has passed to its subscribers.
    pub delivered: u64,
    /// A list of items, or nothing.
    pub batch: &'a [u8],
}

/// The purpose of a [`Segment`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SegmentKind {
    /// Carries a batch, or only acknowledges.
    Data = 1,
    /// Asks for an answer.
    Probe = 2,
    /// Answers a probe.
    Answer = 3,
    /// Answers a probe, and asks for the batches after `received` again.
    Resend = 4,
}

/// The steps by which a node gives up its session with a silent peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AbsenceStep {
    /// To a witness: the named node is silent.
    Suspect = 1,
    /// From the witness: the named node has no grant, and gets none before a notice.
    Lapsed = 2,
    /// From the witness to the silent node: the named node has given up the session.
    Notice = 3,
    /// Acknowledges that notice.
    Noticed = 4,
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
        ChannelUpdate::RequestAck(_) => 9,
        ChannelUpdate::Ack(_) => 10,
        ChannelUpdate::Joining(_) => 11,
        ChannelUpdate::Entry(_) => 12,
        ChannelUpdate::Missed => 13,
        ChannelUpdate::Segment(_) => 14,
        ChannelUpdate::Absence(..) => 15,
        ChannelUpdate::Unlogged => 16,
        ChannelUpdate::FanOut(_) => 17,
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
        | ChannelUpdate::Ack(number)
        | ChannelUpdate::Joining(number) => {
            put_number(out, number);
        }
        ChannelUpdate::Entry(EntryHead { shard, since, index }) => {
            put_numbers(out, &[shard.0.into(), since.0, index.0]);
        }
        ChannelUpdate::FanOut(is_on) => out.push(is_on.into()),
        ChannelUpdate::Segment(segment) => segment.put(out),
        ChannelUpdate::Absence(step, node, session) => {
            out.push(step as u8);
            put_numbers(out, &[node.0.into(), session]);
        }
        ChannelUpdate::Reset
        | ChannelUpdate::RequestCounts
        | ChannelUpdate::RequestFilter
        | ChannelUpdate::Unlogged
        | ChannelUpdate::Missed => {}
    }
}

fn put_numbers(out: &mut Vec<u8>, numbers: &[u64]) {
    for number in numbers {
        put_number(out, *number);
    }
}

impl<'a> Segment<'a> {
    fn put(&self, out: &mut Vec<u8>) {
        out.push(self.kind as u8);
        put_numbers(out, &[self.from.0.into(), self.to.0.into(), self.from_boot, self.to_boot]);
        put_numbers(out, &[self.session, self.sent, self.received, self.delivered]);
        put_bytes(out, self.batch);
    }

    fn read(reader: &mut Reader<'a>) -> Result<Self, LinkError> {
        let kind = match reader.byte("kind of a segment")? {
            1 => SegmentKind::Data,
            2 => SegmentKind::Probe,
            3 => SegmentKind::Answer,
            4 => SegmentKind::Resend,
            _ => return Err(LinkError::Value { field: "kind of a segment" }),
        };
        Ok(Self {
            kind,
            from: NodeId(reader.small("sender")?),
            to: NodeId(reader.small("receiver")?),
            from_boot: reader.number("sender's boot")?,
            to_boot: reader.number("receiver's boot")?,
            session: reader.number("session")?,
            sent: reader.number("sent batches")?,
            received: reader.number("received batches")?,
            delivered: reader.number("delivered batches")?,
            batch: reader.bytes("batch")?,
        })
    }
}

impl AbsenceStep {
    fn read(reader: &mut Reader<'_>) -> Result<Self, LinkError> {
        match reader.byte("step of an absence")? {
            1 => Ok(Self::Suspect),
            2 => Ok(Self::Lapsed),
            3 => Ok(Self::Notice),
            4 => Ok(Self::Noticed),
            _ => Err(LinkError::Value { field: "step of an absence" }),
        }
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

    /// The number of bytes of the items that were read.
    pub fn position(&self) -> usize {
        self.0.position()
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
            9 => ChannelUpdate::RequestAck(reader.number("round")?),
            10 => ChannelUpdate::Ack(reader.number("round")?),
            11 => ChannelUpdate::Joining(reader.number("subscribers")?),
            12 => ChannelUpdate::Entry(EntryHead {
                shard: ShardId(reader.small("shard")?),
                since: Index(reader.number("start of a shard's messages")?),
                index: Index(reader.number("index")?),
            }),
            13 => ChannelUpdate::Missed,
            14 => ChannelUpdate::Segment(Segment::read(reader)?),
            15 => ChannelUpdate::Absence(
                AbsenceStep::read(reader)?,
                NodeId(reader.small("node")?),
                reader.number("session")?,
            ),
            16 => ChannelUpdate::Unlogged,
            17 => ChannelUpdate::FanOut(reader.flag("fan-out")?),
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
        let head = EntryHead { shard: ShardId(2), since: Index(3), index: Index(400) };
        let segment = Segment {
            kind: SegmentKind::Resend,
            from: NodeId(1),
            to: NodeId(2),
            from_boot: u64::MAX,
            to_boot: 4,
            session: 5,
            sent: 6,
            received: 8,
            delivered: 7,
            batch: b"items",
        };
        let all: [ChannelItem<'_>; _] = [
            (Topic::Channel, b"", ChannelUpdate::RequestFilter),
            (Topic::Pattern, b"n*", ChannelUpdate::Joining(1)),
            (Topic::Channel, b"", ChannelUpdate::Entry(head)),
            (Topic::Channel, b"", ChannelUpdate::Unlogged),
            (Topic::Channel, b"", ChannelUpdate::Missed),
            (Topic::Channel, b"", ChannelUpdate::FanOut(true)),
            (Topic::Channel, b"", ChannelUpdate::Segment(segment)),
            (Topic::Channel, b"", ChannelUpdate::Absence(AbsenceStep::Lapsed, NodeId(3), 9)),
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
