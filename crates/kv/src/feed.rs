//! The format of a *feed*: a copy of a shard's keys, and the effects of all later entries (P30).
//!
//! Both are sequences of items. Integers are little-endian.
//!
//! | bytes | field of an item |
//! |---|---|
//! | 1 | the [`Tag`] |
//! | 4 | the length of the words |
//! | … | the words and their database, as [`Args`] |
//!
//! A node controls a feed with these subcommands of `FLOTILLA`:
//!
//! | request | kind | meaning |
//! |---|---|---|
//! | `feed_open id limit` | write | freezes the copy, and begins to record up to `limit` bytes |
//! | `feed_copy id table hash offset bytes server` | read | a [`Page`] of the copy |
//! | `feed_effects id index offset bytes` | read | a [`Page`] of the effects |
//! | `feed_ack id limit table hash index` | write | frees all before both cursors; renews the lease |
//! | `feed_close id` | write | ends the feed |

use crate::args::{Args, ArgsBuf, Reader};
use crate::internal::Internal;
use crate::values::serialize::{Loss, Server};

/// A shard ends a feed that nobody has acknowledged for this long, by the shard's clock.
pub const LEASE_MS: u64 = 30_000;

/// The servers by their numbers in a request.
pub(crate) const SERVERS: [Server; 3] = [Server::Redis7, Server::Redis8, Server::Valkey9];

/// The kind of an item. The last four end a *unit*: effects that the shard applied atomically.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Tag {
    /// One word with the next bytes of an RDB file.
    File,
    /// A command.
    Command,
    /// A command that sets the expiry of a hash field, which older servers lack.
    FieldExpiry,
    /// A command on whole databases. Every shard of a transaction has the same ones.
    Databases,
    /// A key, and the description of something that the key loses.
    Loss,
    /// A change of a value that [moves](crate::moves) to another shard. No feed has such items.
    Replay,
    /// The end of a unit that depends on no other shard.
    End,
    /// Like `End`, with the id of a transaction that has locked keys.
    Prepared,
    /// The end of the primary's part of a transaction, with the id and the other shards.
    Committed,
    /// The end of a secondary's part of a transaction, with the id.
    Finished,
}

impl Tag {
    const ALL: [Self; 10] = [
        Self::File,
        Self::Command,
        Self::FieldExpiry,
        Self::Databases,
        Self::Loss,
        Self::Replay,
        Self::End,
        Self::Prepared,
        Self::Committed,
        Self::Finished,
    ];
}

/// Appends an item.
pub fn push_item(tag: Tag, database: u8, words: &[&[u8]], out: &mut Vec<u8>) {
    let mut args = ArgsBuf::from_slices(words);
    args.set_database(database);
    push_args(tag, args.as_args(), out);
}

/// Like [`push_item`], for words that are encoded already.
pub(crate) fn push_args(tag: Tag, args: Args<'_>, out: &mut Vec<u8>) {
    out.push(tag as u8);
    out.extend_from_slice(&(args.bytes().len() as u32).to_le_bytes());
    out.extend_from_slice(args.bytes());
}

/// Takes the first item off `bytes`, if that item is whole.
pub fn take_item<'a>(bytes: &mut &'a [u8]) -> Option<(Tag, Args<'a>)> {
    let (&[tag, length @ ..], rest) = bytes.split_first_chunk::<5>()?;
    let (words, rest) = rest.split_at_checked(u32::from_le_bytes(length) as usize)?;
    let item = (*Tag::ALL.get(usize::from(tag))?, Args::parse(words).ok()?);
    *bytes = rest;
    Some(item)
}

/// A place in a feed, which is valid on every replica. The default is the start.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Cursor {
    /// In the copy, the number of a table. In the effects, the index of an entry.
    pub(crate) part: u64,
    /// In the copy, the hash of a key.
    pub(crate) hash: u64,
    /// The bytes that were read from there on.
    pub(crate) offset: u64,
}

impl Cursor {
    /// The place behind the copy.
    pub const END: Self = Self { part: u64::MAX, hash: 0, offset: 0 };
}

/// The bulk string that answers a read: the cursor in 24 bytes, and bytes of items. A page may end
/// within an item.
#[derive(Clone, Copy, Debug)]
pub struct Page<'a> {
    /// The cursor for the next read.
    pub next: Cursor,
    /// The bytes.
    pub bytes: &'a [u8],
}

impl<'a> Page<'a> {
    /// Decodes a page.
    pub fn parse(bulk: &'a [u8]) -> Option<Self> {
        let mut reader = Reader::new(bulk);
        let mut number = || reader.u64("cursor").ok();
        let next = Cursor { part: number()?, hash: number()?, offset: number()? };
        Some(Self { next, bytes: &bulk[bulk.len() - reader.left()..] })
    }

    pub(crate) fn to_bytes(self) -> Vec<u8> {
        let Cursor { part, hash, offset } = self.next;
        [[part, hash, offset].map(u64::to_le_bytes).as_flattened(), self.bytes].concat()
    }
}

/// The settings of a feed, which build its requests.
#[derive(Clone, Debug)]
pub struct FeedRequests {
    /// A name that no other feed has had.
    pub id: String,
    /// The most bytes that a shard keeps for the feed.
    pub bytes_max: u64,
    /// The size of a page.
    pub page_bytes: u64,
    /// The format of the copy.
    pub server: Server,
}

impl FeedRequests {
    /// The write that begins the feed. Over several shards, a transaction must carry the writes.
    pub fn open(&self) -> ArgsBuf {
        self.request(Internal::FeedOpen, &[self.bytes_max])
    }

    /// A read of the copy.
    pub fn copy(&self, Cursor { part, hash, offset }: Cursor) -> ArgsBuf {
        self.request(Internal::FeedCopy, &[part, hash, offset, self.page_bytes, self.server as u64])
    }

    /// A read of the effects.
    pub fn effects(&self, from: Cursor) -> ArgsBuf {
        self.request(Internal::FeedEffects, &[from.part, from.offset, self.page_bytes])
    }

    /// The write that frees all before these cursors.
    pub fn ack(&self, copy: Cursor, effects: Cursor) -> ArgsBuf {
        self.request(Internal::FeedAck, &[self.bytes_max, copy.part, copy.hash, effects.part])
    }

    /// The write that ends the feed.
    pub fn close(&self) -> ArgsBuf {
        self.request(Internal::FeedClose, &[])
    }

    fn request(&self, command: Internal, numbers: &[u64]) -> ArgsBuf {
        command.encode_with_numbers(&[self.id.as_bytes()], numbers)
    }
}

impl Loss {
    /// The loss in words, for a message that has named the key.
    pub fn description(self) -> &'static str {
        match self {
            Self::FieldExpiry => "fields lose their expiry",
            Self::ActiveTimes => "consumers lose the time of their last delivery",
            Self::Producers => "the stream loses its XADD IDMP producers",
            Self::Releases => "an extra consumer gets the entries that XNACK has released",
            Self::Portability => "later servers misread an entry of this length from Redis 7",
        }
    }
}
