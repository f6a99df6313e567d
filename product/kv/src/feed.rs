//! The format of a feed: a copy of a shard's keys, and the effects of all later entries (P30). From
//! feature level 3 on, the effects come from the shard's [backlog](crate::changes).
//!
//! A feed gives a Redis replica its full sync. Entries open and close a feed, so every replica has
//! the same bytes (`keyspace/feeds.rs`), and the replica's node can go on reading after a failover.
//!
//! Copy and effects are sequences of items. Integers are little-endian.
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
//! | `feed_ack id limit table hash index` | write | frees all before both cursors; keeps the feed alive |
//! | `feed_close id` | write | ends the feed |
//!
//! The copy has its keys in the order of their slots, in *runs* of whole keys. A page has bytes of
//! one run, and a run begins no further slot once its keys have the size of a page.

use flotilla_shard::{SLOTS, Slot};

use crate::args::{Args, ArgsBuf, Reader, append_encoded};
use crate::internal::Internal;
use crate::keyspace::TableId;
use crate::scope::SlotSet;
use crate::values::serialize::{Loss, Server};

/// A shard ends a feed that nobody has acknowledged for this long, by the shard's clock.
pub const LEASE_MS: u64 = 30_000;

/// The start of the id of a feed for `SAVE` or `BGSAVE`. All other ids are hexadecimal.
pub const SAVE_ID_PREFIX: &str = "save";

/// The last word of a flush that covers only some shards. No reader may repeat such a flush, so its
/// effects are a `DEL` for each key, and a [`Tag::ShardFlush`].
pub const FLUSH_BY_KEY: &[u8] = b"by_key";

/// Whether a flush ends with [`FLUSH_BY_KEY`].
pub(crate) fn is_flush_by_key(flush: Args<'_>) -> bool {
    flush.iter().last() == Some(FLUSH_BY_KEY)
}

/// The servers by their numbers in a request.
pub(crate) const SERVERS: [Server; 6] = [
    Server::Redis7,
    Server::Redis8,
    Server::Valkey9,
    Server::Redis74,
    Server::Valkey90,
    Server::Redis88,
];

/// The kind of an item. Snapshots store the variants' numbers, and `ends_unit` relies on their
/// order.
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
    /// A key, and the description of something that the key loses. A copy for
    /// [`Server::Redis88`] loses nothing, and names a loss that the next older format would have.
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
    /// A unit of its own: the start of a reader, or the epoch of a move into the shard.
    Mark,
    /// A unit of its own in the meta shard: a [`Tick`](crate::changes::Tick).
    Tick,
    /// Stands before the units of an entry, with two [numbers](crate::changes::numbers_item).
    Entry,
    /// A command on state of a stream that Redis 7.0 lacks.
    StreamState,
    /// The name of a part of the users and settings, and its whole content. Only archivers use it.
    Settings,
    /// A note that the `DEL`s before it are this flush of one shard. A restore looks for flushes.
    ShardFlush,
}

impl Tag {
    /// Whether the item is the last of a unit.
    pub fn ends_unit(self) -> bool {
        (Self::End as u8..=Self::Tick as u8).contains(&(self as u8))
    }

    const ALL: [Self; 16] = [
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
        Self::Mark,
        Self::Tick,
        Self::Entry,
        Self::StreamState,
        Self::Settings,
        Self::ShardFlush,
    ];
}

/// Appends an item.
pub fn push_item(tag: Tag, database: u8, words: &[&[u8]], out: &mut Vec<u8>) {
    push_words(tag, database, words.iter().copied(), out);
}

/// Like [`push_item`], for words that are in no slice.
pub(crate) fn push_words<'a>(
    tag: Tag,
    database: u8,
    words: impl Iterator<Item = &'a [u8]>,
    out: &mut Vec<u8>,
) {
    // The length is known only after the words.
    out.extend_from_slice(&[tag as u8, 0, 0, 0, 0]);
    let start = out.len();
    append_encoded(database, words, out);
    let length = (out.len() - start) as u32;
    out[start - 4..start].copy_from_slice(&length.to_le_bytes());
}

/// Like [`push_item`], for words that are encoded already.
pub fn push_args(tag: Tag, args: Args<'_>, out: &mut Vec<u8>) {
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

/// The length of the first unit in `bytes` with its last item, if that unit is whole. An
/// [`Tag::Entry`] counts as a unit.
pub fn first_unit(bytes: &[u8]) -> Option<(usize, Tag, Args<'_>)> {
    let mut rest = bytes;
    loop {
        let (&[tag, length @ ..], words) = rest.split_first_chunk::<5>()?;
        if Tag::ALL.get(usize::from(tag)).is_some_and(|it| it.ends_unit() || *it == Tag::Entry) {
            let (tag, words) = take_item(&mut rest)?;
            return Some((bytes.len() - rest.len(), tag, words));
        }
        rest = words.get(u32::from_le_bytes(length) as usize..)?;
    }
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
    /// The place after the copy.
    pub const END: Self = Self { part: u64::MAX, hash: 0, offset: 0 };

    /// The place after the first `offset` bytes of the effects of an entry.
    pub fn in_entry(index: u64, offset: u64) -> Self {
        Self { part: index, hash: 0, offset }
    }

    /// Whether all effects of the entries up to `index` lie before this place.
    pub fn is_past_entry(self, index: u64) -> bool {
        self.part > index
    }

    /// The place in the copy before the keys of a slot.
    pub fn at_slot(slot: Slot) -> Self {
        Self { part: TableId::from(slot).number().into(), hash: 0, offset: 0 }
    }

    /// Whether the next page of the copy continues a run.
    pub fn is_within_run(self) -> bool {
        self.offset > 0
    }

    /// The first place in the copy, from this one on, that lies in one of these slots.
    #[must_use]
    pub fn next_in(self, slots: &SlotSet) -> Self {
        let table = u32::try_from(self.part).ok().and_then(TableId::of_number);
        match table.map(|table| slots.next_present(table.slot().0)) {
            None | Some(SLOTS) => Self::END,
            Some(slot) => self.max(Self::at_slot(Slot(slot))),
        }
    }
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
