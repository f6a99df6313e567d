//! The packed form of a small collection: one byte string, which the tables store like any string.
//!
//! Each element has a one-byte *code* and a payload (`element.rs`). A packed string has no long
//! texts, and at most [`ELEMENTS_MAX`] elements. Lists, sets, hashes and sorted sets use this
//! layout, in memory and in snapshots:
//!
//! | bytes | field |
//! |---|---|
//! | 1 | the kind of the collection |
//! | 2 | number of elements, little-endian |
//! | 1 each | their codes |
//! | … | their payloads |
//!
//! A hash with expiring fields (`hash.rs`) and a JSON document (`json.rs`) share only the first
//! byte.
//!
//! The limits decide when a collection becomes a tree, which changes its order and its digest. So
//! all replicas must use the same limits. Only [`kind_of`] takes bytes that may be malformed.

use std::ops::Range;

use super::Kind;
use super::element::{Element, LONG, Row, payloads_len};

/// Bytes before the codes.
const HEADER: usize = 3;

/// Maximum bytes of a packed string: every change copies and hashes the whole string.
const BYTES_MAX: usize = 4 << 10;

/// Spare capacity of a packed string that is edited.
const SPARE_BYTES: usize = 256;

/// Maximum number of elements in a packed string.
pub(crate) const ELEMENTS_MAX: usize = 256;

/// The packed string of an empty collection, which is never stored.
pub(crate) fn empty(kind: Kind) -> Vec<u8> {
    for_edit(&[kind as u8, 0, 0])
}

/// A copy of a packed string, with room for the additions of a usual command.
pub(crate) fn for_edit(packed: &[u8]) -> Vec<u8> {
    let mut copy = Vec::with_capacity(packed.len() + SPARE_BYTES);
    copy.extend_from_slice(packed);
    copy
}

/// The elements of a packed string.
pub(crate) fn row(packed: &[u8]) -> Row<'_> {
    let count = usize::from(u16::from_le_bytes([packed[1], packed[2]]));
    let (codes, payloads) = packed[HEADER..].split_at(count);
    Row { codes, payloads, long: &[] }
}

/// Whether these elements fit into a packed string, in place of `count` old ones. The bytes of the
/// old ones are not subtracted, so the string may become a tree a little early.
pub(crate) fn fits(packed: &[u8], count: usize, new: &[Element<'_>]) -> bool {
    let bytes: usize = new.iter().map(|element| 1 + element.inline_len()).sum();
    !new.iter().any(|element| element.is_long())
        && packed.len() + bytes <= BYTES_MAX
        && row(packed).len() - count + new.len() <= ELEMENTS_MAX
}

/// Replaces `count` elements from `index` on with `new`. The caller must have checked new elements
/// with [`fits`].
pub(crate) fn splice(packed: &mut Vec<u8>, index: usize, count: usize, new: &[Element<'_>]) {
    let row = row(packed);
    let codes = row.codes;
    let elements = row.len() - count + new.len();
    let from = HEADER + codes.len() + payloads_len(&codes[..index]);
    let to = from + payloads_len(&codes[index..index + count]);
    let len = new.iter().map(|element| element.inline_len()).sum();
    // The payloads change first, since a change of the codes shifts their offsets.
    let mut unfilled = gap(packed, from..to, len);
    for element in new {
        let mut buffer = [0; 8];
        let (_, payload) = element.encode(&mut buffer);
        let (here, rest) = unfilled.split_at_mut(payload.len());
        here.copy_from_slice(payload);
        unfilled = rest;
    }
    let codes = gap(packed, HEADER + index..HEADER + index + count, new.len());
    for (code, element) in codes.iter_mut().zip(new) {
        *code = element.encode(&mut [0; 8]).0;
    }
    let elements = u16::try_from(elements).expect("packed strings are short");
    packed[1..HEADER].copy_from_slice(&elements.to_le_bytes());
}

/// Replaces the range `old` with a gap of `len` bytes, which the caller must fill. The capacity
/// grows by eighths instead of doubling: packed strings and leaves are many, and short.
pub(super) fn gap(all: &mut Vec<u8>, old: Range<usize>, len: usize) -> &mut [u8] {
    let end = old.start + len;
    let old_len = all.len();
    let new_len = all.len() - old.len() + len;
    if new_len > all.capacity() {
        let step = (new_len.next_power_of_two() / 8).max(8);
        all.reserve_exact(new_len.next_multiple_of(step) - old_len);
    }
    if end > old.end {
        all.resize(new_len, 0);
    }
    if end != old.end {
        all.copy_within(old.end..old_len, end);
        all.truncate(new_len);
    }
    &mut all[old.start..end]
}

/// The collection's kind, if these bytes are a well-formed, non-empty packed string. Loading a
/// snapshot checks each packed string here. The order of the elements is not checked.
pub(crate) fn kind_of(packed: &[u8]) -> Option<Kind> {
    if let Some(text) = packed.strip_prefix(&[Kind::Json as u8]) {
        return super::json::is_within_limits(text).then_some(Kind::Json);
    }
    let (&[kind, low, high], rest) = packed.split_first_chunk()?;
    let count = usize::from(u16::from_le_bytes([low, high]));
    let (codes, payloads) = rest.split_at_checked(count)?;
    let kind = Kind::from_byte(kind)?;
    match kind {
        // A JSON document was handled above, and the others have no packed form.
        Kind::Stream | Kind::LongString | Kind::Module | Kind::Json => return None,
        Kind::ExpiringHash => return super::hash::is_expiring(packed).then_some(kind),
        Kind::Hash | Kind::List | Kind::Set | Kind::SortedSet => {}
    }
    // An integer has at most eight bytes.
    let are_known = codes.iter().all(|&code| code != LONG && code <= LONG + 8);
    let is_whole = count > 0 && count.is_multiple_of(kind.width());
    (are_known && is_whole && payloads.len() == payloads_len(codes)).then_some(kind)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_packed_string_is_as_its_model() {
        let (mut packed, mut model) = (empty(Kind::List), Vec::<Vec<u8>>::new());
        let mut word = 1;
        for _ in 0..3_000 {
            word = crate::hashing::hash_words(word, 0, 0);
            let index = word as usize % (model.len() + 1);
            let count = (word >> 20) as usize % 3 % (model.len() - index + 1);
            let texts = [format!("{}", word % 1_000), "x".repeat((word >> 30) as usize % 40)];
            let new = &texts[..(word >> 40) as usize % 3];
            let elements: Vec<_> = new.iter().map(|it| Element::new(it.as_bytes())).collect();
            if fits(&packed, count, &elements) {
                splice(&mut packed, index, count, &elements);
                model.splice(index..index + count, new.iter().map(|it| it.clone().into_bytes()));
            }
            let listed: Vec<_> = row(&packed).from(0).map(Element::to_vec).collect();
            assert_eq!(listed, model);
            assert_eq!(kind_of(&packed), (!model.is_empty()).then_some(Kind::List));
        }
    }
}
