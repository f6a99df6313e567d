//! Client-side caching: the messages between the nodes of tracking clients and the leaders (P28).
//!
//! A node keeps one *subscription* at each shard's leader: the hashes of the keys and the prefixes
//! that its clients cache. The leader reports each change of such a key, and the node sends its
//! clients the invalidations. A packet's body is a list of items, without a count; `mod.rs` has the
//! types of the byte table.

use flotilla_kv::keyspace::ChangeKind;
use flotilla_shard::ShardId;

use super::LinkError;
use super::wire::{Reader, put_bytes, put_number};

/// One message about a node's subscription to the changes of a shard.
///
/// | field | |
/// |---|---|
/// | verb | u8: 1 begin, 2 renew, 3 end, 4 track, 5 untrack, 6 add prefix, 7 remove prefix |
/// | or the leader's verb | u8: 8 alive, 9 applied, 10 prepared, 11 flush |
/// | shard | number, at most 32 bits |
/// | subscription, hash or sequence number | number; not after 3, 6 and 7 |
/// | prefix or key | bytes, after 6, 7 and from 9 on |
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TrackingMessage<'a> {
    /// Replaces the sender's subscription with an empty one, which has this number.
    Begin(u64),
    /// Asks whether the leader still has this subscription.
    Renew(u64),
    /// Ends the sender's subscription.
    End,
    /// Adds the key with this hash.
    Track(u64),
    /// Takes one `Track` of this hash back.
    Untrack(u64),
    /// Adds all keys with this prefix.
    AddPrefix(&'a [u8]),
    /// Takes `AddPrefix` back.
    RemovePrefix(&'a [u8]),
    /// The leader has had this subscription since its `Begin`.
    Alive(u64),
    /// A key of the subscription has changed.
    Changed {
        /// What has happened to the key.
        kind: ChangeKind,
        /// The number of the receiver's write that has changed the key; 0 for another cause.
        seq: u64,
        /// The key.
        key: &'a [u8],
    },
}

/// A message with its shard.
pub type TrackingItem<'a> = (ShardId, TrackingMessage<'a>);

/// The kinds of changes, in the order of their verbs from 9 on.
const KINDS: [ChangeKind; 3] = [ChangeKind::Applied, ChangeKind::Prepared, ChangeKind::Flush];

/// Appends one item to the body of a packet.
pub(crate) fn put_tracking(out: &mut Vec<u8>, (shard, message): TrackingItem<'_>) {
    let (verb, number, bytes) = match message {
        TrackingMessage::Begin(number) => (1, Some(number), None),
        TrackingMessage::Renew(number) => (2, Some(number), None),
        TrackingMessage::End => (3, None, None),
        TrackingMessage::Track(hash) => (4, Some(hash), None),
        TrackingMessage::Untrack(hash) => (5, Some(hash), None),
        TrackingMessage::AddPrefix(prefix) => (6, None, Some(prefix)),
        TrackingMessage::RemovePrefix(prefix) => (7, None, Some(prefix)),
        TrackingMessage::Alive(number) => (8, Some(number), None),
        TrackingMessage::Changed { kind, seq, key } => {
            // The verb is 9 plus the kind's position in `KINDS`.
            (9 + KINDS.iter().take_while(|it| **it != kind).count() as u8, Some(seq), Some(key))
        }
    };
    out.push(verb);
    put_number(out, u64::from(shard.0));
    if let Some(number) = number {
        put_number(out, number);
    }
    if let Some(bytes) = bytes {
        put_bytes(out, bytes);
    }
}

/// The items in the body of a packet. The caller must stop at the first error.
#[derive(Clone, Debug)]
pub struct TrackingItems<'a>(Reader<'a>);

impl<'a> TrackingItems<'a> {
    /// Reads `body`.
    pub fn new(body: &'a [u8]) -> Self {
        Self(Reader::new(body))
    }

    fn read(&mut self) -> Result<TrackingItem<'a>, LinkError> {
        let reader = &mut self.0;
        let field = "message about tracked keys";
        let verb = reader.byte(field)?;
        let shard = ShardId(reader.small(field)?);
        let message = match verb {
            1 => TrackingMessage::Begin(reader.number(field)?),
            2 => TrackingMessage::Renew(reader.number(field)?),
            3 => TrackingMessage::End,
            4 => TrackingMessage::Track(reader.number(field)?),
            5 => TrackingMessage::Untrack(reader.number(field)?),
            6 => TrackingMessage::AddPrefix(reader.bytes(field)?),
            7 => TrackingMessage::RemovePrefix(reader.bytes(field)?),
            8 => TrackingMessage::Alive(reader.number(field)?),
            9..=11 => TrackingMessage::Changed {
                kind: KINDS[usize::from(verb - 9)],
                seq: reader.number(field)?,
                key: reader.bytes(field)?,
            },
            _ => return Err(LinkError::Value { field }),
        };
        Ok((shard, message))
    }
}

impl<'a> Iterator for TrackingItems<'a> {
    type Item = Result<TrackingItem<'a>, LinkError>;

    fn next(&mut self) -> Option<Self::Item> {
        (!self.0.is_empty()).then(|| self.read())
    }
}
