//! A value as the texts that clients see, independent of its stored form.

use super::element::{Digits, Element};
use super::hash::packed_fields;
use super::sorted_set::{score_of, score_of_word};
use super::stream::stream_of;
use super::{Kind, Large, Rows, Value, packed};
use crate::hashing::{chain, hash_words};

/// Maximum number of collection entries that one command adds.
const ENTRIES_PER_COMMAND: usize = 1_000;

/// A command ends once its arguments reach this many bytes.
const BYTES_PER_COMMAND: usize = 256 << 10;

impl Value<'_> {
    /// Passes to `emit` the commands that add this value to a new key, without any expiry. A stream
    /// has its own commands.
    pub(crate) fn adding_commands(&self, key: &[u8], emit: &mut dyn FnMut(&[&[u8]])) {
        let name: &[u8] = match self.kind() {
            None => b"SET",
            Some(Kind::Hash | Kind::ExpiringHash) => b"HSET",
            Some(Kind::List) => b"RPUSH",
            Some(Kind::Set) => b"SADD",
            Some(Kind::SortedSet) => b"ZADD",
            Some(Kind::Stream) => return,
        };
        if let Self::String(value) = *self {
            return emit(&[name, key, value]);
        }
        // The texts of one command are stored back to back.
        let (mut texts, mut ends, mut entries) = (Vec::new(), Vec::new(), 0);
        let mut end_command = |texts: &mut Vec<u8>, ends: &mut Vec<usize>| {
            let mut words = vec![name, key];
            let mut start = 0;
            for &end in &*ends {
                words.push(&texts[start..end]);
                start = end;
            }
            if !ends.is_empty() {
                emit(&words);
            }
            texts.clear();
            ends.clear();
        };
        self.each_entry(&mut |entry| {
            for text in entry {
                texts.extend_from_slice(text);
                ends.push(texts.len());
            }
            entries += 1;
            if entries == ENTRIES_PER_COMMAND || texts.len() >= BYTES_PER_COMMAND {
                end_command(&mut texts, &mut ends);
                entries = 0;
            }
        });
        end_command(&mut texts, &mut ends);
    }

    /// A hash of the contents only, equal in all clusters. It ignores the form, the order of fields
    /// and members, and the expiry times of fields.
    pub(crate) fn contents_digest(&self) -> u64 {
        if let Some(stream) = stream_of(*self) {
            return stream.contents_digest();
        }
        let Self::String(value) = *self else {
            let is_list = self.kind() == Some(Kind::List);
            let mut sum = 0_u64;
            self.each_entry(&mut |entry| {
                let word = entry.iter().fold(1, |word, text| chain(word, text));
                sum = if is_list { hash_words(sum, word, 0) } else { sum.wrapping_add(word) };
            });
            return sum;
        };
        chain(0, value)
    }

    /// Passes the texts of each entry of a collection to `visitor`, in the order in which commands
    /// take them: for a sorted set, the score first. Omits the expiry times of hash fields. Streams
    /// produce commands instead.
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
                _ => {}
            }
        };
        match *self {
            Self::String(_) | Self::Packed(Kind::Stream, _) | Self::Large(Large::Stream(_)) => {}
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
            Self::Large(large) => large.visit(0, |word, entry| {
                // The field expiries follow the fields of a hash; stop there.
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

/// Formats a score so that it parses back to the same number.
fn score_text(score: f64) -> String {
    if score.is_infinite() {
        if score > 0.0 { "inf" } else { "-inf" }.into()
    } else {
        format!("{score:e}")
    }
}
