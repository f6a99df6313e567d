//! Snapshots: serializing a machine while it keeps applying entries, and restoring it (P11).
//!
//! [`Machine::start_snapshot`] freezes a copy-on-write view of the state at the applied index.
//! [`Machine::walk_snapshot`], called once per turn, writes a bounded part of that view; entries
//! applied in between do not affect it. [`Restorer`] builds a machine from a snapshot, and
//! [`Audit`] verifies a snapshot without building one. The bytes depend only on the state: replicas
//! at the same index write the same bytes, whatever the history of their tables, unless one has
//! dropped a part of its backlog. The callers' budgets must be equal too, since a budget decides
//! where a body is split.
//!
//! Everything but the keys is *captured* at the start. Most of that is small; the pages of a move
//! and the blocks of the backlog are shared, not copied. Disks store these bytes and older releases
//! read them, so a piece never changes: a later feature level adds kinds. The kinds 20 and 21 hold
//! the cluster's metadata, such as functions and users ([`crate::metadata`]).
//!
//! A snapshot is a sequence of pieces, in this order, and each call writes whole pieces. All
//! integers are little-endian.
//!
//! | kind | bytes after the kind | piece |
//! |---|---|---|
//! | 1 | 1 + 8 + 8 + 8 | head: format, hash seed, applied index, the shard's clock in milliseconds |
//! | 2 | 2 + 2 | slots owned: first, last |
//! | 4 | 8 + 8 | checkpoint: index, state hash; or 0 and the clock offset |
//! | 5 | 4 + 8 + 8 + 8 | node: id, lowest incarnation allowed, incarnation, boot nonce |
//! | 6 | 2 + 8 + 8 + 8 | session of that node: lane, epoch (bit 63: closed), acked, low-water mark |
//! | 7 | 8 + 2 + 4 | record of that session: position, slot, length of the reply; bodies follow |
//! | 8 | 2 + 8 + 4 + 4 | key: slot, expiry or 0, length of key, of value; bodies follow |
//! | 9 | 4 + … | body: length, next bytes of a reply or of key and value |
//! | 10 | 8 + 8 | end: number of keys, hash of the whole snapshot state |
//! | 11 | 2 + 8 + 4 + 4 | key with a packed collection or a packed JSON document: as kind 8; bodies follow |
//! | 12 | 2 + 8 + 4 + 1 + 8 | key with a tree: slot, expiry or 0, length of key, kind of the collection, number of entries; bodies follow: the key, then the entries |
//! | 13 | 1 | table number of the next key's database, if above 0 |
//! | 14 | 16 | table number of each database, if databases were swapped |
//! | 15 | 4 | cluster map (meta shard only): its length; bodies follow |
//! | 16 | 4 + 8 + 8 + 8 + 4 + 8 | a watched key: node, incarnation and number of the client, since when, the number of the key's table, the key's hash; or 2^32 − 1 and 0 where a watched key was touched |
//! | 17 | 4 | locks and outcomes of cross-shard transactions: their length; bodies follow |
//! | 20 | 1 + 8 | kind of metadata (meta shard only): kind, version |
//! | 21 | 1 + 4 + 4 | record of such a kind: kind, length of the name, of name and bytes; bodies follow |
//! | 22 | 4 | the shard's script cache: its length; bodies follow |
//! | 23 | 4 | first the shard's moves as JSON, then each page that it has received: the length; bodies follow |
//! | 24 | as 16, + 1 + length | a watched key of feature level 2, with the part of its name that decides on its shard |
//! | 25 | 4 | first the head of the shard's backlog as JSON, then each block of effects: the length; bodies follow |
//!
//! A tree entry consists of its score (8 bytes, sorted sets only), then each element: its code, the
//! length if the text has a separate allocation (4 bytes), and the payload. Entries are written in
//! order, and a body may end anywhere. In a hash with expiring fields, an 8-byte score precedes
//! each entry: first come all fields with score 0, then the expiring fields with their expiry times
//! as scores. A stream's entries have such a prefix too, and are of several sorts, which the module
//! for stream values lists. From feature level 5 on, a long JSON document is a tree: each entry is
//! one text, a part of the compact text that ends between tokens. The reader computes summaries.
//! From level 6 on, a long string is a tree too: each entry is one text, and all but the last have
//! the same length. So is a module's value, whose entries have a prefix (`values/module.rs`).
//!
//! If the shard's clock is ahead of the wall clock (P9), the first checkpoint has index 0, and its
//! hash field holds the offset in milliseconds plus one.
//!
//! The reader recomputes the end piece's hash from the restored state, and so rejects a snapshot
//! that was corrupted in writing or in transit.
//!
//! # Parts
//!
//! The pieces are grouped into [`Part`]s. A part with keys covers neighbouring slots. A part ends
//! at a slot boundary, as soon as it has [`PART_MIN`] bytes or the next slots are left out; only
//! a slot that takes its part to [`PART_MAX`] spans several parts. So snapshots can be incremental:
//! a later snapshot may reuse a part of an earlier one if none of the part's slots has changed
//! ([`Machine::unchanged_since`]), and [`Machine::leave_out`] then skips these slots. A restore
//! must receive the parts with keys in slot order.

mod audit;
mod effects;
mod item;
mod misplaced;
mod pieces;
mod restore;
mod trees;

pub use audit::{Audit, Audited, KeySums};
pub use effects::EffectFilter;
pub use item::SnapshotItem;
pub use misplaced::MisplacedKeys;
pub use pieces::SnapshotKey;
pub(crate) use restore::KeyLoader;
pub use restore::{DetachedPart, Restorer};

use std::collections::VecDeque;

use flotilla_shard::Slot;
use smallvec::SmallVec;

use crate::hashing::hash_words;
use crate::keyspace::{Backlog, OldItem, WatchEntry, Written};
use crate::machine::Machine;
use crate::metadata::Metadata;
use crate::scope::SlotSet;
use crate::session::Reply;

/// The smallest byte budget for one call of [`Machine::walk_snapshot`].
pub const BUDGET_MIN: usize = 256;

/// By default, a part with keys ends after the first slot that brings it to this many bytes.
pub const PART_MIN: usize = 32 << 10;

/// A part ends at this many bytes, even within a slot.
pub const PART_MAX: usize = 256 << 10;

const FORMAT: u8 = 1;

/// The kinds of pieces, as in the table above. `DOCUMENTS` and `DOCUMENT` hold metadata.
const HEAD: u8 = 1;
const OWNED: u8 = 2;
const CHECKPOINT: u8 = 4;
const NODE: u8 = 5;
const SESSION: u8 = 6;
const RECORD: u8 = 7;
const KEY: u8 = 8;
const BODY: u8 = 9;
const END: u8 = 10;
const PACKED_KEY: u8 = 11;
const TREE_KEY: u8 = 12;
const DATABASE: u8 = 13;
const DATABASES: u8 = 14;
const MAP: u8 = 15;
const WATCH: u8 = 16;
const TRANSACTIONS: u8 = 17;
const DOCUMENTS: u8 = 20;
const DOCUMENT: u8 = 21;
const SCRIPTS: u8 = 22;
const MOVES: u8 = 23;
const NAMED_WATCH: u8 = 24;
const BACKLOG: u8 = 25;
/// The table number that marks a broken watch.
const NO_TABLE: u32 = u32::MAX;

/// Kind and length of a body piece.
const BODY_HEADER: usize = 5;

/// The shortest body piece that is worth its header, except at the end of a body.
const BODY_MIN: usize = 64;

/// A snapshot being written.
#[derive(Debug)]
pub(crate) struct SnapshotWriter {
    /// The pieces before the keys, all captured at the start.
    captured: VecDeque<Captured>,
    /// The number of written bytes of the first captured body.
    written: usize,
    keys_done: bool,
    /// The end piece, computed at the start like the captured ones.
    end: Piece,
    /// The slots whose keys the parts of an earlier snapshot hold.
    left_out: SlotSet,
    part: OpenPart,
}

/// A completed part of a snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Part {
    /// The first and the last slot that have keys in the part; `None` if the part has no keys.
    pub slots: Option<(Slot, Slot)>,
}

/// The result of a call of [`Machine::walk_snapshot`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Walked {
    /// The part that this call completed, if any: all bytes since the end of the previous part. The
    /// next call starts another part.
    pub part: Option<Part>,
    /// Whether the snapshot is complete.
    pub complete: bool,
}

/// The part that is being written.
#[derive(Clone, Copy, Debug, Default)]
struct OpenPart {
    /// The size from which the part ends at the next slot boundary.
    min: usize,
    bytes: usize,
    slots: Option<(Slot, Slot)>,
    /// The last slot of the previous part.
    before: Option<Slot>,
    /// Whether this part continues a slot of the previous part. Such a part ends with that slot.
    within: bool,
}

/// A piece without its body. Pieces of up to 32 bytes are stored inline, so that capturing
/// thousands of records needs no allocation per record.
type Piece = SmallVec<u8, 32>;

/// A piece captured at the start, with its body, such as a reply or the cluster map.
#[derive(Debug)]
struct Captured {
    piece: Piece,
    /// The body. A [`Reply`] holds any bytes, and shares long ones.
    reply: Option<Reply>,
}

impl Machine {
    /// Starts a snapshot of the current state, and returns its applied index.
    ///
    /// # Panics
    /// If a snapshot is being written.
    pub fn start_snapshot(&mut self) -> u64 {
        self.start_snapshot_in_parts(PART_MIN)
    }

    /// Like `start_snapshot`; each part ends after the slot that brings it to `part_min` bytes.
    ///
    /// # Panics
    /// If a snapshot is being written.
    pub fn start_snapshot_in_parts(&mut self, part_min: usize) -> u64 {
        assert!(self.writer.is_none(), "one snapshot is written at a time");
        self.state.keyspace.begin_view();
        let keys = self.state.keyspace.len();
        let end = [keys, self.snapshot_hash(self.state.keyspace.digest(), keys)];
        let end = piece(END, &[&end[0].to_le_bytes(), &end[1].to_le_bytes()]);
        let captured = self.capture();
        let left_out = SlotSet::new();
        let part = OpenPart { min: part_min, ..OpenPart::default() };
        self.writer =
            Some(SnapshotWriter { captured, written: 0, keys_done: false, end, left_out, part });
        self.applied_index
    }

    /// The slots whose keys have not changed between `index` and the applied index.
    pub fn unchanged_since(&self, index: u64) -> SlotSet {
        self.state.keyspace.unchanged_since(index)
    }

    /// Excludes the keys of these slots from the snapshot that was just started, because existing
    /// parts already hold them. The slots must be unchanged since those parts were written. The end
    /// piece's hash covers all keys, so a restore would otherwise reject the snapshot.
    ///
    /// # Panics
    /// If no snapshot was started, or if keys were written already.
    pub fn leave_out(&mut self, slots: &SlotSet) {
        let writer = self.writer.as_mut().expect("a snapshot was started");
        writer.left_out = slots.clone();
        self.state.keyspace.exclude_from_view(slots);
    }

    /// Appends the snapshot's next whole pieces to `out`. Stops at `budget_bytes`, after bounded
    /// work, or at the end of a part. A call may make progress without writing anything.
    ///
    /// # Panics
    /// If no snapshot was started, or if the budget is below [`BUDGET_MIN`].
    pub fn walk_snapshot(&mut self, budget_bytes: usize, out: &mut Vec<u8>) -> Walked {
        assert!(budget_bytes >= BUDGET_MIN, "the budget must hold at least one piece");
        let writer = self.writer.as_mut().expect("a snapshot was started");
        let start = out.len();
        let mut pieces = Pieces { limit: start + budget_bytes, out };
        // Whether this call ends the open part, and whether it ends the snapshot.
        let mut ends = false;
        let mut complete = false;
        if !writer.captured.is_empty() {
            ends = writer.write_captured(&mut pieces);
        } else if !writer.keys_done {
            let part = &mut writer.part;
            let left_out = &writer.left_out;
            let ends = &mut ends;
            // The walk stops at a key that is not completely written, and offers that key again.
            writer.keys_done = self.state.keyspace.serialize_view(&mut |old, written| {
                let so_far = part.bytes + pieces.out.len() - start;
                *ends = part.ends_before(old.slot, written.is_some(), so_far, left_out);
                if *ends { written } else { part.key(&mut pieces, old, written) }
            });
            *ends |= writer.keys_done;
        } else {
            complete = pieces.whole(&writer.end);
            ends = complete;
        }
        // The captured pieces, the keys and the end piece never share a part. So a part with keys
        // has nothing else, and a later snapshot can reuse that part.
        writer.part.bytes += out.len() - start;
        let part = writer.part.take_if(ends);
        if complete {
            self.cancel_snapshot();
        }
        Walked { part, complete }
    }

    /// Cancels the snapshot in progress, if any.
    pub fn cancel_snapshot(&mut self) {
        self.state.keyspace.end_view();
        self.writer = None;
    }

    /// Whether a snapshot is being written.
    pub fn is_writing_snapshot(&self) -> bool {
        self.writer.is_some()
    }

    /// A hash of the snapshot's whole contents, given the digest and number of its keys.
    fn snapshot_hash(&self, keys_digest: u64, keys: u64) -> u64 {
        let state = self.state_hash_with(keys_digest, keys);
        let start = hash_words(state, self.applied_index, 0);
        self.checkpoint_pieces().fold(start, |sum, (index, word)| hash_words(sum, index, word))
    }

    /// The two fields of each checkpoint piece. A clock offset comes first, as the index 0 with the
    /// offset plus one. Then follow the checkpoints, each as index and state hash.
    fn checkpoint_pieces(&self) -> impl Iterator<Item = (u64, u64)> {
        let ahead_ms = Some(self.ahead_ms()).filter(|&ahead_ms| ahead_ms > 0);
        let ahead = ahead_ms.map(|ahead_ms| (0, ahead_ms.saturating_add(1)));
        ahead.into_iter().chain(self.checkpoints.iter().copied())
    }

    /// Captures all pieces that precede the keys.
    fn capture(&self) -> VecDeque<Captured> {
        let mut captured = VecDeque::new();
        let mut add = |kind, fields: &[&[u8]], reply: Option<&Reply>| {
            captured.push_back(Captured { piece: piece(kind, fields), reply: reply.cloned() });
        };
        let head = [self.state.keyspace.hash_seed(), self.applied_index, self.clock_ms];
        let [seed, index, clock] = head.map(u64::to_le_bytes);
        add(HEAD, &[&[FORMAT], &seed, &index, &clock], None);
        for (first, last) in self.ownership.owned.ranges() {
            add(OWNED, &[&first.0.to_le_bytes(), &last.0.to_le_bytes()], None);
        }
        // The order matters. On a restore, the last move replaces the owned slots above with the
        // full ownership. And `EffectFilter`, which strips the backlog from a backup, expects the
        // backlog right behind the moves.
        for body in self.moves.bodies() {
            add(MOVES, &[&length(body.len()).to_le_bytes()], Some(&Reply::Long(body)));
        }
        for body in self.state.keyspace.backlog().into_iter().flat_map(Backlog::bodies) {
            add(BACKLOG, &[&length(body.len()).to_le_bytes()], Some(&Reply::Long(body)));
        }
        if let Some(databases) = self.state.keyspace.swapped_databases() {
            add(DATABASES, &[&databases], None);
        }
        for WatchEntry { watcher, key, name, since_ms } in
            self.state.keyspace.watches().iter().flat_map(|it| it.iter())
        {
            let words = [watcher.incarnation, watcher.client, since_ms].map(u64::to_le_bytes);
            let [incarnation, client, since] = words;
            let (table, hash) = key.map_or((NO_TABLE, 0), |(at, hash)| (at.number(), hash));
            let node = watcher.node.to_le_bytes();
            let table = table.to_le_bytes();
            let fields: [&[u8]; 6] =
                [&node, &incarnation, &client, &since, &table, &hash.to_le_bytes()];
            match name {
                Some(name) => {
                    add(NAMED_WATCH, &[&fields.concat(), &[name.len() as u8], &name], None);
                }
                None => add(WATCH, &fields, None),
            }
        }
        for (index, word) in self.checkpoint_pieces() {
            add(CHECKPOINT, &[&index.to_le_bytes(), &word.to_le_bytes()], None);
        }
        if let Some(map) = self.cluster_map() {
            let map = Reply::new(&map.encode());
            add(MAP, &[&length(map.bytes().len()).to_le_bytes()], Some(&map));
        }
        for (kind, version) in self.metadata().into_iter().flat_map(Metadata::versions) {
            add(DOCUMENTS, &[&[kind.0], &version.to_le_bytes()], None);
        }
        for (kind, name_len, whole) in self.metadata().into_iter().flat_map(Metadata::all) {
            let lengths = [name_len, whole.len()].map(|len| length(len).to_le_bytes());
            let whole = Reply::Long(whole.clone());
            add(DOCUMENT, &[&[kind.0], lengths.as_flattened()], Some(&whole));
        }
        if let Some(bytes) = self.state.scripts.to_bytes() {
            add(SCRIPTS, &[&length(bytes.len()).to_le_bytes()], Some(&Reply::new(&bytes)));
        }
        if let Some(bytes) = self.state.transactions.to_bytes() {
            add(TRANSACTIONS, &[&length(bytes.len()).to_le_bytes()], Some(&Reply::new(&bytes)));
        }
        for (id, node) in self.sessions.nodes() {
            let boots = [node.min_incarnation, node.incarnation, node.nonce];
            let [lowest, incarnation, nonce] = boots.map(u64::to_le_bytes);
            add(NODE, &[&id.to_le_bytes(), &lowest, &incarnation, &nonce], None);
            for (lane, session) in &node.lanes {
                let positions = [session.epoch, session.acked, session.floor];
                let [epoch, acked, floor] = positions.map(u64::to_le_bytes);
                add(SESSION, &[&lane.to_le_bytes(), &epoch, &acked, &floor], None);
                for (seq, record) in session.records() {
                    let slot = record.slot;
                    let len = length(record.reply.bytes().len());
                    let fields: [&[u8]; 3] =
                        [&seq.to_le_bytes(), &slot.to_le_bytes(), &len.to_le_bytes()];
                    add(RECORD, &fields, Some(&record.reply));
                }
            }
        }
        captured
    }
}

impl SnapshotWriter {
    /// Writes the pieces captured at the start. Returns true if the part ends: all those pieces are
    /// written, or the part has `PART_MAX` bytes. Returns false if the call's budget is used up.
    fn write_captured(&mut self, pieces: &mut Pieces<'_>) -> bool {
        let start = pieces.out.len();
        while let Some(first) = self.captured.front_mut() {
            if self.part.bytes + pieces.out.len() - start >= PART_MAX {
                return true;
            }
            if !first.piece.is_empty() {
                if !pieces.whole(&first.piece) {
                    return false;
                }
                // An empty piece means that the next call goes on with the body.
                first.piece.clear();
            }
            if let Some(reply) = &first.reply {
                self.written = pieces.body(reply.bytes(), self.written);
                if self.written < reply.bytes().len() {
                    return false;
                }
            }
            self.written = 0;
            self.captured.pop_front();
        }
        true
    }
}

impl OpenPart {
    /// Whether the part ends before more of a key in `slot` is written. `is_begun` says that the
    /// key is partly written.
    fn ends_before(&self, slot: Slot, is_begun: bool, bytes: usize, left_out: &SlotSet) -> bool {
        let Some((_, last)) = self.slots else { return false };
        let ends_slot = !is_begun && last != slot;
        // A reused part will fill the gap, and the slots of two parts must not interleave.
        let skips_slots = || left_out.next_present(last.0) < slot.0;
        bytes >= PART_MAX || (ends_slot && (bytes >= self.min || self.within || skips_slots()))
    }

    /// Writes as much of a key as fits, and returns the new progress; `None` if the key is not
    /// begun. The key's slot joins the part only if something was written.
    fn key(
        &mut self,
        pieces: &mut Pieces<'_>,
        old: &OldItem<'_>,
        written: Option<Written>,
    ) -> Option<Written> {
        let now_written = pieces.key(old, written);
        if now_written != written {
            let first = self.slots.map_or(old.slot, |(first, _)| first);
            self.within |= self.slots.is_none() && self.before == Some(old.slot);
            self.slots = Some((first, old.slot));
        }
        now_written
    }

    /// Closes and returns the part, if it ends and is not empty.
    fn take_if(&mut self, ends: bool) -> Option<Part> {
        if !ends || self.bytes == 0 {
            return None;
        }
        let slots = self.slots;
        let before = slots.map(|(_, last)| last);
        *self = Self { min: self.min, before, ..Self::default() };
        Some(Part { slots })
    }
}

/// Adds whole pieces to `out`, up to a limit.
struct Pieces<'a> {
    out: &'a mut Vec<u8>,
    limit: usize,
}

impl Pieces<'_> {
    /// Writes a piece if it fits; returns whether it did.
    fn whole(&mut self, piece: &[u8]) -> bool {
        let fits = self.remaining() >= piece.len();
        if fits {
            self.out.extend_from_slice(piece);
        }
        fits
    }

    /// Writes as much of `body` after its first `written` bytes as fits, and returns the new total.
    fn body(&mut self, body: &[u8], written: usize) -> usize {
        let rest = &body[written..];
        let taken = rest.len().min(self.remaining().saturating_sub(BODY_HEADER));
        if taken < rest.len().min(BODY_MIN) || rest.is_empty() {
            return written;
        }
        self.out.push(BODY);
        self.out.extend_from_slice(&length(taken).to_le_bytes());
        self.out.extend_from_slice(&rest[..taken]);
        written + taken
    }

    /// Writes as much of a key as fits, continuing after `written`, and returns the new progress.
    /// Writes nothing if not even the key's header piece fits.
    fn key(&mut self, old: &OldItem<'_>, written: Option<Written>) -> Option<Written> {
        let Some(written) = written else {
            return self.whole(&key_piece(old)).then(|| self.key_body(old, Written::default()));
        };
        Some(self.key_body(old, written))
    }

    fn key_body(&mut self, old: &OldItem<'_>, written: Written) -> Written {
        match old.large {
            None => Written { bytes: self.body(old.body, written.bytes), ..written },
            Some(large) => trees::write(self.out, self.limit, old, large, written),
        }
    }

    fn remaining(&self) -> usize {
        self.limit - self.out.len()
    }
}

/// Appends as much of a key as fits until `out` has `limit` bytes, and returns the new progress.
pub(crate) fn write_key(
    out: &mut Vec<u8>,
    limit: usize,
    old: &OldItem<'_>,
    written: Option<Written>,
) -> Option<Written> {
    Pieces { out, limit }.key(old, written)
}

/// The header piece of a key.
fn key_piece(old: &OldItem<'_>) -> Piece {
    let mut piece =
        if old.database > 0 { piece(DATABASE, &[&[old.database]]) } else { Piece::new() };
    piece.extend_from_slice_copy(&piece_of_key(old));
    piece
}

fn piece_of_key(old: &OldItem<'_>) -> Piece {
    let slot = old.slot.0.to_le_bytes();
    let expiry = old.expires_at_ms.unwrap_or(0).to_le_bytes();
    let key_len = length(old.key_len).to_le_bytes();
    if let Some(large) = old.large {
        let entries = (large.len() as u64).to_le_bytes();
        return piece(TREE_KEY, &[&slot, &expiry, &key_len, &[large.kind() as u8], &entries]);
    }
    let kind = if old.is_packed { PACKED_KEY } else { KEY };
    piece(kind, &[&slot, &expiry, &key_len, &length(old.body.len() - old.key_len).to_le_bytes()])
}

fn piece(kind: u8, fields: &[&[u8]]) -> Piece {
    let mut bytes = Piece::from([kind]);
    for field in fields {
        bytes.extend_from_slice_copy(field);
    }
    bytes
}

fn length(len: usize) -> u32 {
    u32::try_from(len).expect("keys, values and replies are limited far below 4 GiB (P15)")
}
