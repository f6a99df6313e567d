//! The snapshot decoder: parses pieces one by one and checks their order. The caller interprets
//! them.
//!
//! [`super`] has the format. Each snapshot piece begins with its kind. A long content, such as a
//! value, follows its header piece in *body* pieces, and the decoder passes on header and content
//! together. Each chunk holds whole pieces, but a content may span many chunks.
//!
//! The bytes come from a disk or a peer, so damage gives [`Malformed`], and no declared length
//! reserves memory. After an error the decoder must not be used. Only the hash in the end piece
//! proves that the contents are right; the caller checks that.

use flotilla_shard::{SLOTS, Slot, slot_of};

use super::misplaced::may_be_misplaced_in;
use super::trees::OpenTree;
use super::{
    BACKLOG, BODY, CHECKPOINT, DATABASE, DATABASES, DOCUMENT, DOCUMENTS, END, FORMAT, HEAD, KEY,
    MAP, MOVES, NAMED_WATCH, NO_TABLE, NODE, OWNED, PACKED_KEY, RECORD, SCRIPTS, SESSION,
    TRANSACTIONS, TREE_KEY, WATCH,
};
use crate::args::{Malformed, Reader};
use crate::entry::WHOLE_SHARD;
use crate::hashing::KeyHasher;
use crate::keyspace::{DATABASES as DATABASES_MAX, TableId, WatchEntry, Watcher};
use crate::values::{Value, packed};

/// One piece, with the whole body that follows it.
#[derive(Clone, Debug)]
pub(super) enum Piece<'a> {
    Head {
        hash_seed: u64,
        applied_index: u64,
        clock_ms: u64,
    },
    Owned {
        first: Slot,
        last: Slot,
    },
    Moves(&'a [u8]),
    Backlog(&'a [u8]),
    Checkpoint {
        index: u64,
        hash: u64,
    },
    Map(&'a [u8]),
    Transactions(&'a [u8]),
    Scripts(&'a [u8]),
    /// A kind of metadata, such as functions or users, and its version.
    Documents(u8, u64),
    Document {
        kind: u8,
        name: &'a [u8],
        bytes: &'a [u8],
    },
    Node {
        id: u32,
        min_incarnation: u64,
        incarnation: u64,
        nonce: u64,
    },
    Session {
        lane: u16,
        epoch: u64,
        acked: u64,
        floor: u64,
    },
    Record {
        seq: u64,
        slot: u16,
        reply: &'a [u8],
    },
    /// A key, its value, and its database's table number. For a collection, the value in the
    /// [`SnapshotKey`] is empty.
    /// The expiry is still on the shard's clock; the audit converts it to Unix time.
    Key(SnapshotKey<'a>, Value<'a>, u8),
    Databases([u8; 16]),
    /// A watcher, the watched key, and the watch's start time.
    Watch(WatchEntry),
    End {
        keys: u64,
        hash: u64,
    },
}

/// A key in a snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SnapshotKey<'a> {
    /// The key's slot.
    pub slot: Slot,
    /// The key.
    pub key: &'a [u8],
    /// The key's value.
    pub value: &'a [u8],
    /// When the key expires, in Unix milliseconds; `None` if never.
    pub expires_at_ms: Option<u64>,
}

/// Decodes chunks into pieces: one head first, one end last, each body after its header piece.
#[derive(Debug, Default)]
pub(super) struct Decoder {
    /// The hasher for the seed in the head piece.
    hasher: Option<KeyHasher>,
    has_end: bool,
    /// The database that was named for the next key.
    database: u8,
    open: Option<OpenBody>,
    tree: Option<OpenTree>,
}

/// A record or key whose body is still incomplete.
#[derive(Debug)]
struct OpenBody {
    of: BodyKind,
    len: u64,
    body: Vec<u8>,
}

/// The header piece to which a body belongs.
#[derive(Clone, Copy, Debug)]
enum BodyKind {
    Moves,
    Backlog,
    Map,
    Transactions,
    Scripts,
    Document { kind: u8, name_len: usize },
    Record { seq: u64, slot: u16 },
    Key { slot: Slot, expires_at_ms: Option<u64>, key_len: usize, is_packed: bool },
}

impl Decoder {
    /// A decoder for keys that come without a head.
    pub(super) fn of_keys(hash_seed: u64) -> Self {
        Self { hasher: Some(KeyHasher::new(hash_seed)), ..Self::default() }
    }

    /// Whether the next piece may begin a key.
    pub(super) fn is_between_keys(&self) -> bool {
        self.hasher.is_some() && !self.has_end && self.open.is_none() && self.tree.is_none()
    }

    /// Whether the next chunk continues the entries of a tree.
    pub(super) fn is_within_tree(&self) -> bool {
        self.tree.is_some()
    }

    /// Passes the pieces of the next chunk to `take`. The work is linear in the chunk's length.
    ///
    /// # Errors
    /// The bytes are not valid pieces, the pieces are out of order, or `take` rejected one.
    pub(super) fn chunk(
        &mut self,
        bytes: &[u8],
        take: &mut impl FnMut(Piece<'_>) -> Result<(), Malformed>,
    ) -> Result<(), Malformed> {
        let mut reader = Reader::new(bytes);
        while !reader.is_empty() {
            let kind = reader.u8("kind of a piece")?;
            if self.has_end {
                return Err(Malformed::new("snapshot: a piece after the end"));
            }
            // The head sets the hasher.
            if self.hasher.is_some() == (kind == HEAD) {
                return Err(Malformed::new("snapshot: the head must come first, and only once"));
            }
            if (self.open.is_some() || self.tree.is_some()) != (kind == BODY) {
                return Err(Malformed::new("snapshot: a body is missing or unexpected"));
            }
            match kind {
                RECORD => self.record(&mut reader, take)?,
                KEY | PACKED_KEY => self.key(&mut reader, kind == PACKED_KEY, take)?,
                MAP => {
                    let len = reader.u32("length of a cluster map")?;
                    self.open(BodyKind::Map, len.into(), take)?;
                }
                TRANSACTIONS => {
                    let len = reader.u32("length of the transactions")?;
                    self.open(BodyKind::Transactions, len.into(), take)?;
                }
                MOVES => {
                    let len = reader.u32("length of the moves")?;
                    self.open(BodyKind::Moves, len.into(), take)?;
                }
                BACKLOG => {
                    let len = reader.u32("length of a part of the backlog")?;
                    self.open(BodyKind::Backlog, len.into(), take)?;
                }
                SCRIPTS => {
                    let len = reader.u32("length of the scripts")?;
                    self.open(BodyKind::Scripts, len.into(), take)?;
                }
                DOCUMENT => {
                    let kind = reader.u8("kind of a document")?;
                    let name_len = reader.u32("length of a document's name")?;
                    let len = reader.u32("length of a document")?;
                    if name_len > len {
                        return Err(Malformed::new("length of a document"));
                    }
                    let of = BodyKind::Document { kind, name_len: name_len as usize };
                    self.open(of, len.into(), take)?;
                }
                TREE_KEY => {
                    let slot = slot(&mut reader)?;
                    self.tree = Some(OpenTree::read(&mut reader, slot)?);
                }
                DATABASE => {
                    self.database = reader.u8("database")?;
                    // The keys of table 0 have no such piece.
                    if !(1..DATABASES_MAX).contains(&self.database) {
                        return Err(Malformed::new("database"));
                    }
                }
                BODY if self.tree.is_some() => self.tree(&mut reader, take)?,
                BODY => self.body(&mut reader, take)?,
                _ => {
                    let piece = plain(kind, &mut reader)?;
                    if let Piece::Head { hash_seed, .. } = piece {
                        self.hasher = Some(KeyHasher::new(hash_seed));
                    }
                    take(piece)?;
                }
            }
            self.has_end = kind == END;
        }
        Ok(())
    }

    fn record(
        &mut self,
        reader: &mut Reader<'_>,
        take: &mut impl FnMut(Piece<'_>) -> Result<(), Malformed>,
    ) -> Result<(), Malformed> {
        let seq = reader.u64("position")?;
        let slot = reader.u16("slot of a record")?;
        if slot >= SLOTS && slot != WHOLE_SHARD {
            return Err(Malformed::new("slot of a record"));
        }
        let len = reader.u32("length of a reply")?;
        self.open(BodyKind::Record { seq, slot }, len.into(), take)
    }

    fn key(
        &mut self,
        reader: &mut Reader<'_>,
        is_packed: bool,
        take: &mut impl FnMut(Piece<'_>) -> Result<(), Malformed>,
    ) -> Result<(), Malformed> {
        let slot = slot(reader)?;
        let expires_at_ms = Some(reader.u64("expiry")?).filter(|&at| at != 0);
        let key_len = reader.u32("key length")?;
        let value_len = reader.u32("value length")?;
        let of = BodyKind::Key { slot, expires_at_ms, key_len: key_len as usize, is_packed };
        self.open(of, u64::from(key_len) + u64::from(value_len), take)
    }

    /// Decodes the next body of a tree.
    fn tree(
        &mut self,
        reader: &mut Reader<'_>,
        take: &mut impl FnMut(Piece<'_>) -> Result<(), Malformed>,
    ) -> Result<(), Malformed> {
        let len = reader.u32("length of a body")?;
        let part = reader.take(len as usize, "body")?;
        let (Some(tree), Some(hasher)) = (&mut self.tree, &self.hasher) else {
            return Err(Malformed::new("snapshot: a body without a header"));
        };
        let slot = tree.slot;
        let expires_at_ms = tree.expires_at_ms;
        let Some((key, large)) = tree.take(hasher, part)? else { return Ok(()) };
        check_slot(&key, slot, Value::Large(large))?;
        let item = SnapshotKey { slot, key: &key, value: &[], expires_at_ms };
        take(Piece::Key(item, Value::Large(large), std::mem::take(&mut self.database)))?;
        self.tree = None;
        Ok(())
    }

    /// Waits for the body of a record or key.
    fn open(
        &mut self,
        of: BodyKind,
        len: u64,
        take: &mut impl FnMut(Piece<'_>) -> Result<(), Malformed>,
    ) -> Result<(), Malformed> {
        // No body follows.
        if len == 0 {
            return take(whole(of, &[], &mut self.database)?);
        }
        self.open = Some(OpenBody { of, len, body: Vec::new() });
        Ok(())
    }

    /// Adds a body piece to the open content, and passes the content on once it is complete.
    fn body(
        &mut self,
        reader: &mut Reader<'_>,
        take: &mut impl FnMut(Piece<'_>) -> Result<(), Malformed>,
    ) -> Result<(), Malformed> {
        let len = reader.u32("length of a body")?;
        let part = reader.take(len as usize, "body")?;
        let mut open =
            self.open.take().ok_or(Malformed::new("snapshot: a body without a header"))?;
        let so_far = (open.body.len() + part.len()) as u64;
        if part.is_empty() || so_far > open.len {
            return Err(Malformed::new("length of a body"));
        }
        if so_far < open.len {
            open.body.extend_from_slice(part);
            self.open = Some(open);
            return Ok(());
        }
        // The content is in one piece, and needs no copy.
        if open.body.is_empty() {
            return take(whole(open.of, part, &mut self.database)?);
        }
        open.body.extend_from_slice(part);
        take(whole(open.of, &open.body, &mut self.database)?)
    }
}

/// Decodes a piece that has no body.
fn plain(kind: u8, reader: &mut Reader<'_>) -> Result<Piece<'static>, Malformed> {
    Ok(match kind {
        HEAD => {
            if reader.u8("format of a snapshot")? != FORMAT {
                return Err(Malformed::new("format of a snapshot"));
            }
            let hash_seed = reader.u64("hash seed")?;
            let applied_index = reader.u64("applied index")?;
            Piece::Head { hash_seed, applied_index, clock_ms: reader.u64("clock")? }
        }
        OWNED => Piece::Owned { first: slot(reader)?, last: slot(reader)? },
        CHECKPOINT => {
            let index = reader.u64("checkpoint index")?;
            Piece::Checkpoint { index, hash: reader.u64("checkpoint hash")? }
        }
        DATABASES => Piece::Databases(reader.array("databases")?),
        DOCUMENTS => {
            let kind = reader.u8("kind of documents")?;
            Piece::Documents(kind, reader.u64("version of documents")?)
        }
        WATCH | NAMED_WATCH => {
            let watcher = Watcher {
                node: reader.u32("node of a watch")?,
                incarnation: reader.u64("incarnation of a watch")?,
                client: reader.u64("client of a watch")?,
            };
            let since_ms = reader.u64("time of a watch")?;
            let table = reader.u32("table of a watch")?;
            let hash = reader.u64("hash of a watch")?;
            let key = TableId::of_number(table).map(|at| (at, hash));
            if key.is_none() && (table, hash) != (NO_TABLE, 0) {
                return Err(Malformed::new("table of a watch"));
            }
            let mut name = None;
            if kind == NAMED_WATCH {
                let len = reader.u8("length of a watched name")?;
                name = Some(reader.take(len.into(), "watched name")?.into());
            }
            Piece::Watch(WatchEntry { watcher, key, name, since_ms })
        }
        NODE => Piece::Node {
            id: reader.u32("node")?,
            min_incarnation: reader.u64("lowest incarnation")?,
            incarnation: reader.u64("incarnation")?,
            nonce: reader.u64("boot nonce")?,
        },
        SESSION => Piece::Session {
            lane: reader.u16("lane")?,
            epoch: reader.u64("epoch")?,
            acked: reader.u64("acked position")?,
            floor: reader.u64("low-water mark")?,
        },
        END => {
            let keys = reader.u64("number of keys")?;
            Piece::End { keys, hash: reader.u64("hash of a snapshot")? }
        }
        _ => return Err(Malformed::new("kind of a piece")),
    })
}

/// Combines a header piece with its complete body. A key takes the database named before it.
fn whole<'a>(of: BodyKind, body: &'a [u8], database: &mut u8) -> Result<Piece<'a>, Malformed> {
    match of {
        BodyKind::Moves => Ok(Piece::Moves(body)),
        BodyKind::Backlog => Ok(Piece::Backlog(body)),
        BodyKind::Map => Ok(Piece::Map(body)),
        BodyKind::Transactions => Ok(Piece::Transactions(body)),
        BodyKind::Scripts => Ok(Piece::Scripts(body)),
        BodyKind::Document { kind, name_len } => {
            let (name, bytes) = body.split_at(name_len);
            Ok(Piece::Document { kind, name, bytes })
        }
        BodyKind::Record { seq, slot } => Ok(Piece::Record { seq, slot, reply: body }),
        BodyKind::Key { slot, expires_at_ms, key_len, is_packed } => {
            let (key, value) = body.split_at(key_len);
            let item = SnapshotKey { slot, key, value, expires_at_ms };
            let database = std::mem::take(database);
            if !is_packed {
                check_slot(key, slot, Value::String(value))?;
                return Ok(Piece::Key(item, Value::String(value), database));
            }
            let kind = packed::kind_of(value);
            let kind = kind.ok_or(Malformed::new("snapshot: a packed collection"))?;
            check_slot(key, slot, Value::Packed(kind, value))?;
            let item = SnapshotKey { value: &[], ..item };
            Ok(Piece::Key(item, Value::Packed(kind, value), database))
        }
    }
}

/// Fails if a key is stored under another slot than its own, unless an old entry can have put the
/// key there ([`super::misplaced`]).
fn check_slot(key: &[u8], slot: Slot, value: Value<'_>) -> Result<(), Malformed> {
    if slot_of(key) == slot || may_be_misplaced_in(slot, value) {
        Ok(())
    } else {
        Err(Malformed::new("snapshot: a key in the wrong slot"))
    }
}

fn slot(reader: &mut Reader<'_>) -> Result<Slot, Malformed> {
    let slot = reader.u16("slot")?;
    if slot < SLOTS { Ok(Slot(slot)) } else { Err(Malformed::new("slot")) }
}
