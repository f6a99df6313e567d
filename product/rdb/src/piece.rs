//! The types in which the reader passes a value on, independent of its encoding.
//!
//! The reader calls a *sink* with one [`Piece`] after another, so no large value is ever in memory
//! whole. [`Kind`] says which pieces a value has, and in which order. A piece borrows the reader's
//! buffers, and is valid only during that call. Times are Unix milliseconds.

use std::fmt;

use flotilla_module::ModuleValue;

/// The type of a value.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Kind {
    /// One [`Piece::Text`].
    String,
    /// A [`Piece::Text`] per element.
    List,
    /// A [`Piece::Text`] per member.
    Set,
    /// A [`Piece::Scored`] per member.
    SortedSet,
    /// A [`Piece::Field`] per field.
    Hash,
    /// The entries, the head, each group with its consumers and pending entries, and the producers.
    Stream,
    /// One [`Piece::Module`], of the [requested type](crate::Reader::with_modules) with this name.
    Module(&'static str),
    /// A type without pieces: see [`Omission`]. On request, a [JSON
    /// document](crate::Reader::with_json) has one.
    Other,
}

impl Kind {
    /// The name that `TYPE` returns.
    pub fn name(self) -> &'static str {
        match self {
            Self::String => "string",
            Self::List => "list",
            Self::Set => "set",
            Self::SortedSet => "zset",
            Self::Hash => "hash",
            Self::Stream => "stream",
            Self::Module(name) => name,
            Self::Other => "other",
        }
    }
}

/// A part of a value.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Piece<'a> {
    /// A string, an element of a list, or a member of a set.
    Text(&'a [u8]),
    /// A member of a sorted set, and its score, which is never NaN.
    Scored(&'a [u8], f64),
    /// The name and value of a hash field, and the field's expiry.
    Field([&'a [u8]; 2], Option<u64>),
    /// The whole value of a module's type.
    Module(&'a dyn ModuleValue),
    /// A stream entry, with alternating names and values.
    Entry(StreamId, &'a [&'a [u8]]),
    /// The metadata of a stream.
    Head(StreamHead),
    /// A consumer group.
    Group {
        /// The group's name.
        name: &'a [u8],
        /// The id of the last delivered entry.
        last_id: StreamId,
        /// The number of entries that the group has read, if known.
        entries_read: Option<u64>,
    },
    /// A consumer of the last group.
    Consumer {
        /// The consumer's name.
        name: &'a [u8],
        /// When the consumer last asked for entries.
        seen_ms: u64,
        /// When the consumer last received entries, if ever.
        active_ms: Option<u64>,
    },
    /// A pending entry of the last consumer.
    Pending(Delivery),
    /// A pending entry of the last group without a consumer, in the order of release by `XNACK`.
    Released(Delivery),
    /// The limits for the records of `XADD IDMP`, which follow.
    Window {
        /// The lifetime of a record.
        seconds: u64,
        /// The number of records per producer.
        records: u64,
    },
    /// A record: a producer and an idempotent id, and the id of their entry.
    Record([&'a [u8]; 2], StreamId),
    /// The counters of `XADD IDMP`.
    Messages {
        /// The messages that have added an entry.
        added: u64,
        /// The messages that were recognized as duplicates.
        duplicates: u64,
    },
}

impl Piece<'_> {
    /// The total length of the piece's texts.
    pub fn text_bytes(&self) -> usize {
        let sum = |texts: &[&[u8]]| texts.iter().map(|text| text.len()).sum();
        match *self {
            Self::Text(text)
            | Self::Scored(text, _)
            | Self::Group { name: text, .. }
            | Self::Consumer { name: text, .. } => text.len(),
            Self::Field(texts, _) | Self::Record(texts, _) => sum(&texts),
            Self::Entry(_, texts) => sum(texts),
            Self::Module(value) => value.pieces().memory_bytes(),
            Self::Head(_)
            | Self::Pending(_)
            | Self::Released(_)
            | Self::Window { .. }
            | Self::Messages { .. } => 0,
        }
    }
}

/// The id of a stream entry.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct StreamId {
    /// The time at which the entry was added.
    pub ms: u64,
    /// The sequence number within the millisecond.
    pub seq: u64,
}

impl fmt::Display for StreamId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.ms, self.seq)
    }
}

/// The metadata of a stream.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StreamHead {
    /// The id of the last entry that was added.
    pub last_id: StreamId,
    /// The highest id that `XDEL` has deleted.
    pub max_deleted_id: StreamId,
    /// The number of entries that were ever added.
    pub entries_added: u64,
    /// Whether the format stores the counters of the stream and its groups, as from Redis 7.0 on.
    pub has_counters: bool,
}

/// An entry that a consumer has received and not acknowledged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Delivery {
    /// The entry's id.
    pub id: StreamId,
    /// The time of the last delivery.
    pub at_ms: u64,
    /// The number of deliveries.
    pub count: u64,
}

/// A part of a value that the reader has skipped.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Omission {
    /// The whole value, which has this type of a module.
    Module(String),
    /// The whole value, which is an array.
    Array,
    /// The whole value, which has this type of a newer server.
    Type(&'static str),
    /// The rest of the value, from a string above [`TEXT_BYTES_MAX`](crate::TEXT_BYTES_MAX) on.
    LongText,
    /// The metadata that a module has attached to the key.
    Metadata,
    /// The protection from eviction that `BLESS` has given the key.
    Blessing,
}

impl Omission {
    /// Whether the pieces still hold all contents of the value.
    pub fn keeps_contents(&self) -> bool {
        matches!(self, Self::Metadata | Self::Blessing)
    }
}
