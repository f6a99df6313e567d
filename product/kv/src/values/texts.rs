//! A value as the texts that clients see, independent of its stored form (a packed string or a
//! tree).
//!
//! The texts serve two purposes. They become the commands that recreate a value elsewhere: for
//! Redis replicas (`execute/effects.rs`) and from snapshots (`snapshot/item.rs`). And they give
//! `FLOTILLA DIGEST`, which compares values across clusters and versions, and so must never change.
//! `FLOTILLA DIGEST` differs from the digest that replicas compare, which depends on the form and
//! on the cluster's seed.
//!
//! These functions know no clock, so they include the expired fields of a hash.

use flotilla_json::Stored;
use flotilla_rdb::Piece;

use super::element::{Digits, Element};
use super::encode::{Encoder, score_text};
use super::hash::packed_fields;
use super::sorted_set::{score_of, score_of_word};
use super::stream::stream_of;
use super::{Kind, Large, Rows, StringView, Value, module_of, packed};
use crate::hashing::{chain, chain_in_parts, hash_words};

impl Value<'_> {
    /// Passes to `emit` the commands that add this value to a new key, without any expiry. A stream
    /// has its own commands.
    pub(crate) fn adding_commands(&self, key: &[u8], emit: &mut dyn FnMut(&[&[u8]])) {
        let mut encoder = Encoder::new(key, self.redis_kind());
        if let Some(string) = StringView::of(*self) {
            encoder.push_string(string, emit);
        }
        if let Some(value) = module_of(*self) {
            encoder.push(Piece::Module(value), emit);
        }
        self.each_entry(&mut |entry| encoder.push_entry(entry, emit));
        encoder.finish(emit);
    }

    /// A hash of the contents only, equal in all clusters. The hash ignores the form, the order of
    /// fields and members, and the expiry times of fields.
    pub(crate) fn contents_digest(&self) -> u64 {
        if let Some(stream) = stream_of(*self) {
            return stream.contents_digest();
        }
        if let Some(value) = module_of(*self) {
            return value.contents_digest();
        }
        let Some(string) = StringView::of(*self) else {
            let is_list = self.kind() == Some(Kind::List);
            let mut sum = 0_u64;
            self.each_entry(&mut |entry| {
                let word = entry.iter().fold(1, |word, text| chain(word, text));
                // Only a list has an order. A sum does not depend on the order of its terms.
                sum = if is_list { hash_words(sum, word, 0) } else { sum.wrapping_add(word) };
            });
            return sum;
        };
        chain_in_parts(0, string.len(), |range| string.bytes(range))
    }

    /// Passes the texts of each entry of a collection to `visitor`, in the order in which commands
    /// take them: for a sorted set, the score first. Omits the expiry times of hash fields. Streams
    /// and modules' values produce commands instead. A document is one entry: the root path and the
    /// text.
    pub(crate) fn each_entry(&self, visitor: &mut dyn FnMut(&[&[u8]])) {
        let mut emit = |entry: &[Element<'_>], score: Option<f64>| {
            let mut buffers: [Digits; 2] = [[0; 20]; 2];
            let [one, other] = &mut buffers;
            match (entry, score) {
                (&[member, ..], Some(score)) => {
                    visitor(&[score_text(score).as_bytes(), member.text(one)]);
                }
                (&[field, value], None) => visitor(&[field.text(one), value.text(other)]),
                (&[element], None) => visitor(&[element.text(one)]),
                _ => unreachable!("an entry has one or two elements"),
            }
        };
        match *self {
            Self::String(_)
            | Self::Packed(Kind::Stream | Kind::LongString | Kind::Module, _)
            | Self::Large(Large::Stream(_) | Large::String(_) | Large::Module(_)) => {}
            Self::Packed(Kind::Json, packed) => visitor(&[b"$", &packed[1..]]),
            Self::Large(Large::Json(pieces)) => {
                visitor(&[b"$", &Stored::Pieces(pieces).root().text()]);
            }
            Self::Packed(kind @ (Kind::Hash | Kind::ExpiringHash), bytes) => {
                let is_plain = kind == Kind::Hash;
                let fields = if is_plain { bytes } else { packed_fields(bytes) };
                let rows = Rows::<2>::Packed(packed::row(fields));
                rows.entries(0).for_each(|(_, entry)| emit(&entry, None));
            }
            Self::Packed(Kind::List | Kind::Set, bytes) => {
                let rows = Rows::<1>::Packed(packed::row(bytes));
                rows.entries(0).for_each(|(_, entry)| emit(&entry, None));
            }
            Self::Packed(Kind::SortedSet, bytes) => {
                let rows = Rows::<2>::Packed(packed::row(bytes));
                rows.entries(0).for_each(|(_, entry)| {
                    emit(&entry[..1], Some(score_of(entry[1])));
                });
            }
            Self::Large(
                large @ (Large::Hash(_) | Large::List(_) | Large::Set(_) | Large::SortedSet(_)),
            ) => large.visit(0, |word, entry| {
                // The field expiries follow the fields of a hash, and only they come with a score;
                // stop there.
                if large.kind() == Kind::ExpiringHash && word != 0 {
                    return false;
                }
                let is_scored = large.kind() == Kind::SortedSet;
                emit(entry, is_scored.then(|| score_of_word(word)));
                true
            }),
        }
    }
}
