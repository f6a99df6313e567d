//! The memory of a request's changes, while a rollback still needs the old values.
//!
//! A key then exists in two versions. The new one shares with the old one all that the request has
//! not written. So each key counts with the bytes written to it, and at most with its present size.
//! A script may thus rewrite one key for ever, and gets no credit for the keys that it deletes.

use std::collections::BTreeMap;

use flotilla_shard::slot_of;

use crate::args::Args;
use crate::command::{Family, Spec};
use crate::keyspace::{BEFORE_ANY_EXPIRY_MS, Keyspace, TableId};
use crate::values::{Kind, Value};

/// The memory of a changed key in the undo log and here, beside its name.
pub(crate) const UNDONE_KEY_BYTES: usize = 256;
/// A leaf of a collection's tree, with its part of the inner nodes.
const LEAF_BYTES: u64 = 2 << 10;
/// A piece of a long string, a JSON document or a module's value.
const PIECE_BYTES: u64 = 8 << 10;
/// An item of a filter or a sketch lies in about so many pieces.
const PIECES_PER_ITEM: u64 = 8;

/// The first few small writes of a request are not worth a lookup of their keys.
const UNCOUNTED_WRITES_MAX: u32 = 32;
const SMALL_WRITE_BYTES_MAX: u64 = 1 << 10;

/// The changes of one request.
#[derive(Debug, Default)]
pub(super) struct Changes {
    /// The bytes of each key's new version, by the key's table and hash.
    keys: BTreeMap<(TableId, u64), u64>,
    /// The sum of these, and the keys' own memory.
    new_bytes: u64,
    /// The change in the size of the table.
    growth: i64,
    uncounted_writes: u32,
}

impl Changes {
    /// The memory that the changes take.
    pub(super) fn bytes(&self) -> u64 {
        self.new_bytes.max(self.growth_bytes())
    }

    /// The bytes by which the table has grown.
    pub(super) fn growth_bytes(&self) -> u64 {
        self.growth.max(0) as u64
    }

    /// Counts a write that has changed the table's size by `growth`, and has reserved some bytes.
    pub(super) fn add(
        &mut self,
        keyspace: &Keyspace,
        spec: &Spec,
        args: Args<'_>,
        growth: i64,
        reserved_bytes: u64,
    ) {
        self.growth += growth;
        let written_bytes = reserved_bytes.max(args.bytes().len() as u64);
        let is_small = written_bytes.max(growth.unsigned_abs()) <= SMALL_WRITE_BYTES_MAX;
        if is_small && self.uncounted_writes < UNCOUNTED_WRITES_MAX {
            self.uncounted_writes += 1;
            return;
        }
        // The keys of one command pass their bytes on to each other, as `RENAME` does.
        let mut unplaced_bytes = written_bytes.max(growth.max(0) as u64);
        for (_, key) in spec.keys(args).into_iter().flatten() {
            let at = keyspace.table(slot_of(key), args.database());
            let value = keyspace.find(at, key, BEFORE_ANY_EXPIRY_MS).map(|entry| entry.value);
            let counted = self.keys.entry((at, keyspace.hasher().hash(key))).or_insert_with(|| {
                self.new_bytes += (UNDONE_KEY_BYTES + key.len()) as u64;
                0
            });
            self.new_bytes -= *counted;
            unplaced_bytes += *counted + value.map_or(0, |it| copied_bytes(it, spec, args, growth));
            *counted = unplaced_bytes.min(value.map_or(0, |it| it.bytes()));
            self.new_bytes += *counted;
            unplaced_bytes -= *counted;
        }
    }
}

/// The bytes of a value that a write has copied, since the old version keeps them.
fn copied_bytes(value: Value<'_>, spec: &Spec, args: Args<'_>, growth: i64) -> u64 {
    // These commands change names and expiries.
    if spec.family == Family::Generic {
        return 0;
    }
    let large = match value {
        // The undo log keeps only the overwritten part.
        Value::String(_) => return 0,
        Value::Packed(..) => return value.bytes(),
        Value::Large(large) => large,
    };
    let named = args.len().saturating_sub(2) as u64;
    let element_bytes = (value.bytes() / large.len().max(1) as u64).max(1);
    let removed = growth.min(0).unsigned_abs() / element_bytes;
    match large.kind() {
        // These elements lie in the order of their hashes, so each has a leaf of its own.
        Kind::Set | Kind::SortedSet => named.max(removed) * LEAF_BYTES,
        Kind::Hash => named.div_ceil(2).max(removed) * LEAF_BYTES,
        // A push or a pop finds the leaf that the one before has copied.
        Kind::List | Kind::Stream if growth > 0 || spec.pops() => 0,
        Kind::List | Kind::Stream => LEAF_BYTES,
        Kind::Module => named.max(1) * PIECES_PER_ITEM * PIECE_BYTES,
        _ => PIECE_BYTES,
    }
}
