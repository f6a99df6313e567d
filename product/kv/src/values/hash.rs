//! Hashes: fields with values, where each field may have its own expiry.
//!
//! A hash without expiring fields consists only of [`Keyed`] entries. A hash with expiring fields
//! also has a sorted set, whose members are these fields and whose scores are their expiry times.
//! The packed string of such a hash holds both:
//!
//! | bytes | field |
//! |---|---|
//! | 1 | the kind, 5 |
//! | 2 | length of the first packed string, little-endian |
//! | … | packed strings of the hash and of the sorted set |
//!
//! A small hash is one such packed string, and a large one is trees (see [`super`]).
//!
//! A field counts as absent once the shard's clock has reached its time, whether or not a purge has
//! removed it. [`Hash`](struct@Hash) hides expired fields from a read. [`HashEdit`] does not, so a
//! command purges them first (`WriteCall::edit_hash`).
//!
//! # Invariants
//! - Each member of the sorted set is a field of the hash.
//! - A stored hash has the sorted set only if some field has an expiry.
//! - Fields and expiries are stored in the same form: both packed, or both trees.

use super::element::Element;
use super::keyed::{Keyed, KeyedEdit, KeyedTree};
use super::rows::Rows;
use super::sorted_set::{ScoredTree, SortedSet, SortedSetEdit, score_of, score_of_word};
use super::{Collection, Form, Kind, Large, Sums, Value, packed};
use crate::hashing::KeyHasher;
use crate::level::{Gate, is_gate_open};

/// Bytes of the header before the two inner packed strings.
const HEADER: usize = 3;

/// A hash as a read sees it at one time: without its expired fields.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Hash<'a> {
    fields: Keyed<'a, 2>,
    expiries: Option<SortedSet<'a>>,
    now_ms: u64,
    /// Number of expired fields that were not removed yet.
    expired: usize,
}

/// A hash in tree form.
#[derive(Clone, Debug, Default)]
pub(crate) struct HashTree {
    pub(super) fields: KeyedTree<2>,
    /// The expiry times of fields, if any field has one.
    pub(super) expiries: Option<Box<ScoredTree>>,
}

/// A hash that is being changed.
#[derive(Debug)]
pub(crate) struct HashEdit {
    hasher: KeyHasher,
    fields: KeyedEdit<2>,
    expiries: Option<SortedSetEdit>,
    /// Whether the edit counts as a change, even if `fields` has none.
    is_changed: bool,
}

/// The packed strings of fields and expiries.
fn parts(bytes: &[u8]) -> (&[u8], &[u8]) {
    let len = usize::from(u16::from_le_bytes([bytes[1], bytes[2]]));
    bytes[HEADER..].split_at(len)
}

/// Whether these bytes are a valid packed string of a hash with expiring fields. The caller has
/// checked the first byte.
pub(super) fn is_expiring(bytes: &[u8]) -> bool {
    let Some((&[_, low, high], rest)) = bytes.split_first_chunk() else { return false };
    let len = usize::from(u16::from_le_bytes([low, high]));
    rest.split_at_checked(len).is_some_and(|(fields, expiries)| {
        let kinds = (packed::kind_of(fields), packed::kind_of(expiries));
        kinds == (Some(Kind::Hash), Some(Kind::SortedSet))
    })
}

/// The packed string of the fields alone, from that of a hash with expiring fields.
pub(super) fn packed_fields(bytes: &[u8]) -> &[u8] {
    parts(bytes).0
}

/// The expiring fields of a hash, earliest first, with their times in milliseconds.
pub(crate) fn expiries(value: Value<'_>) -> Vec<(u64, Vec<u8>)> {
    let mut found = Vec::new();
    each_expiry(value, &mut |at_ms, field| {
        found.push((at_ms, field.to_vec()));
        true
    });
    found
}

/// When the first field of a hash expires, if one does.
#[inline]
pub(crate) fn first_expiry_ms(value: Value<'_>) -> Option<u64> {
    if value.kind() != Some(Kind::ExpiringHash) {
        return None;
    }
    let mut first = None;
    each_expiry(value, &mut |at_ms, _| {
        first = Some(at_ms);
        false
    });
    first
}

/// Passes each expiring field with its time to `visitor`, earliest first, until `visitor` returns
/// `false`. Expired fields are included. Any other value than such a hash has none.
pub(crate) fn each_expiry(value: Value<'_>, visitor: &mut dyn FnMut(u64, &[u8]) -> bool) {
    match value {
        Value::Packed(Kind::ExpiringHash, bytes) => {
            let entries = Rows::<2>::Packed(packed::row(parts(bytes).1)).entries(0);
            let mut texts = entries.map(|(_, [field, at_ms])| (score_of(at_ms), field));
            texts.all(|(at_ms, field)| visitor(at_ms as u64, field.text(&mut [0; 20])));
        }
        Value::Large(Large::Hash(HashTree { expiries: Some(tree), .. })) => {
            let mut entries = Rows::Tree(tree.entries_tree()).entries(0);
            entries.all(|(word, [field])| {
                visitor(score_of_word(word) as u64, field.text(&mut [0; 20]))
            });
        }
        _ => {}
    }
}

/// Fields and expiries, if a value is a hash.
fn split<'a>(
    hasher: &'a KeyHasher,
    value: Value<'a>,
) -> Option<(Keyed<'a, 2>, Option<SortedSet<'a>>)> {
    match value {
        Value::Packed(Kind::Hash, bytes) => Some((Keyed::packed(hasher, bytes), None)),
        Value::Packed(Kind::ExpiringHash, bytes) => {
            let (fields, expiries) = parts(bytes);
            let expiries = SortedSet::packed(hasher, expiries);
            Some((Keyed::packed(hasher, fields), Some(expiries)))
        }
        Value::Large(Large::Hash(tree)) => {
            let expiries = tree.expiries.as_ref().map(|tree| SortedSet::tree(hasher, tree));
            Some((Keyed::tree(hasher, &tree.fields), expiries))
        }
        _ => None,
    }
}

impl<'a> Hash<'a> {
    /// Views a value as a hash at `now_ms`; `None` for another type.
    pub(crate) fn of(hasher: &'a KeyHasher, value: Value<'a>, now_ms: u64) -> Option<Self> {
        let (fields, expiries) = split(hasher, value)?;
        Some(Self::new(fields, expiries, now_ms))
    }

    fn new(fields: Keyed<'a, 2>, expiries: Option<SortedSet<'a>>, now_ms: u64) -> Self {
        let expired = expiries.map_or(0, |expiries| expiries.position_after(now_ms as f64));
        Self { fields, expiries, now_ms, expired }
    }

    /// Number of fields that have not expired.
    pub(crate) fn len(self) -> usize {
        self.fields.len() - self.expired
    }

    /// A field with its value.
    pub(crate) fn get(self, field: &[u8]) -> Option<[Element<'a>; 2]> {
        let found = self.fields.get(field)?;
        self.exists(field).then_some(found)
    }

    /// Whether the field exists.
    pub(crate) fn contains(self, field: &[u8]) -> bool {
        self.get(field).is_some()
    }

    /// When a field expires, in milliseconds; `None` if it has no expiry or is not stored. An
    /// expired field still has its time.
    pub(crate) fn expires_at_ms(self, field: &[u8]) -> Option<u64> {
        self.expiries?.score(field).map(|at_ms| at_ms as u64)
    }

    /// Whether a stored field has not expired.
    fn exists(self, field: &[u8]) -> bool {
        self.expired == 0 || self.expires_at_ms(field).is_none_or(|at_ms| at_ms > self.now_ms)
    }

    fn has_entry(self, [field, _]: &[Element<'_>; 2]) -> bool {
        self.expired == 0 || self.exists(field.text(&mut [0; 20]))
    }

    /// All fields with their values.
    pub(crate) fn entries(self) -> impl Iterator<Item = [Element<'a>; 2]> {
        let entries = self.fields.rows().entries(0).map(|(_, entry)| entry);
        entries.filter(move |entry| self.has_entry(entry))
    }

    /// The stored fields from a position on, with their values; `None` for an expired field.
    pub(super) fn stored_entries(
        self,
        position: usize,
    ) -> impl Iterator<Item = Option<[Element<'a>; 2]>> {
        let entries = self.fields.rows().entries(position);
        entries.map(move |(_, entry)| self.has_entry(&entry).then_some(entry))
    }

    /// The earliest expiry of a field that has not expired, in milliseconds.
    pub(super) fn first_expiry_ms(self) -> Option<u64> {
        self.expiries?.entries(self.expired).next().map(|(at_ms, _)| at_ms as u64)
    }

    /// The field at a position, with its value. Panics if there is none. Takes linear time while
    /// expired fields wait for their purge.
    pub(crate) fn at(self, position: usize) -> [Element<'a>; 2] {
        if self.expired == 0 {
            return self.fields.rows().at(position);
        }
        self.entries().nth(position).expect("a position below the length")
    }

    /// The fields whose hash is at least `from`, with their hashes; `None` for a packed string,
    /// whose fields are not ordered by hash.
    pub(crate) fn starting_at(
        self,
        from: u64,
    ) -> Option<impl Iterator<Item = (u64, [Element<'a>; 2])>> {
        let entries = self.fields.starting_at(from)?;
        Some(entries.filter(move |(_, entry)| self.has_entry(entry)))
    }
}

impl HashEdit {
    /// The number of fields that [`HashEdit::purge`] would remove.
    #[inline]
    pub(crate) fn expired_len(&self, now_ms: u64) -> usize {
        if self.expiries.is_some() { self.view(now_ms).expired } else { 0 }
    }

    /// A view of the current state at `now_ms`.
    pub(crate) fn view(&self, now_ms: u64) -> Hash<'_> {
        Hash::new(self.fields.view(), self.expiries.as_ref().map(SortedSetEdit::view), now_ms)
    }

    /// Removes up to `at_most` fields that have expired at `now_ms`, the earliest first.
    pub(crate) fn purge(&mut self, now_ms: u64, at_most: usize) {
        let Some(expiries) = &mut self.expiries else { return };
        for _ in 0..at_most {
            let first = expiries.view().entries(0).next();
            let Some((_, field)) = first.filter(|&(at_ms, _)| at_ms <= now_ms as f64) else {
                return;
            };
            let field = field.to_vec();
            expiries.remove(&field);
            self.fields.remove(&field);
        }
    }

    /// Sets a field and clears its expiry; returns whether the field is new.
    pub(crate) fn put(&mut self, entry: [&[u8]; 2]) -> bool {
        self.persist(entry[0]);
        self.note_write();
        self.fields.put(entry)
    }

    /// Sets a field and keeps its expiry.
    pub(crate) fn put_value(&mut self, field: &[u8], value: Element<'_>) {
        self.note_write();
        self.fields.put_elements([Element::new(field), value]);
    }

    /// Counts the write of a field as a change, as Redis does even for an equal value.
    fn note_write(&mut self) {
        self.is_changed |= is_gate_open(Gate::EqualWrites);
    }

    /// Removes a field; returns whether it existed.
    pub(crate) fn remove(&mut self, field: &[u8]) -> bool {
        self.persist(field);
        self.fields.remove(field)
    }

    /// Sets the expiry of an existing field.
    pub(crate) fn expire(&mut self, field: &[u8], at_ms: u64) {
        let hasher = &self.hasher;
        let expiries = self.expiries.get_or_insert_with(|| {
            SortedSetEdit::open(hasher, Form::Packed(packed::empty(Kind::SortedSet)))
        });
        expiries.put(at_ms as f64, field);
        self.is_changed = true;
    }

    /// Clears a field's expiry; returns whether it had one.
    pub(crate) fn persist(&mut self, field: &[u8]) -> bool {
        let removed = self.expiries.as_mut().and_then(|expiries| expiries.remove(field));
        self.is_changed |= removed.is_some();
        removed.is_some()
    }
}

impl Collection for HashEdit {
    const KIND: Kind = Kind::Hash;
    type Tree = HashTree;

    fn takes(kind: Kind) -> bool {
        matches!(kind, Kind::Hash | Kind::ExpiringHash)
    }

    fn open(hasher: &KeyHasher, form: Form<HashTree>) -> Self {
        let (fields, expiries) = match form {
            Form::Packed(bytes) if bytes[0] == Kind::ExpiringHash as u8 => {
                let (fields, expiries) = parts(&bytes);
                (Form::Packed(fields.to_vec()), Some(Form::Packed(expiries.to_vec())))
            }
            Form::Packed(bytes) => (Form::Packed(bytes), None),
            Form::Tree(HashTree { fields, expiries }) => {
                (Form::Tree(fields), expiries.map(|expiries| Form::Tree(*expiries)))
            }
        };
        Self {
            hasher: *hasher,
            fields: KeyedEdit::begin(hasher, fields),
            expiries: expiries.map(|form| SortedSetEdit::open(hasher, form)),
            is_changed: false,
        }
    }

    fn close(self) -> (Form<HashTree>, bool) {
        let Self { mut fields, expiries, is_changed, .. } = self;
        // Without expiries, the hash returns to its plain kind.
        let Some(mut expiries) = expiries.filter(|expiries| !expiries.is_empty()) else {
            let (form, are_changed) = fields.end();
            let form = match form {
                Form::Packed(bytes) => Form::Packed(bytes),
                Form::Tree(fields) => Form::Tree(HashTree { fields, expiries: None }),
            };
            return (form, is_changed || are_changed);
        };
        // Fields and expiries must have the same form.
        if fields.is_tree() || expiries.is_tree() {
            fields.grow();
            expiries.grow();
        }
        match (fields.end(), expiries.close()) {
            ((Form::Packed(fields), are_changed), (Form::Packed(expiries), _)) => {
                let len = u16::try_from(fields.len()).expect("packed strings are short");
                let mut bytes = vec![Kind::ExpiringHash as u8];
                bytes.extend_from_slice(&len.to_le_bytes());
                bytes.extend_from_slice(&fields);
                bytes.extend_from_slice(&expiries);
                (Form::Packed(bytes), is_changed || are_changed)
            }
            ((Form::Tree(fields), are_changed), (Form::Tree(expiries), _)) => {
                let tree = HashTree { fields, expiries: Some(Box::new(expiries)) };
                (Form::Tree(tree), is_changed || are_changed)
            }
            _ => unreachable!("both have one form"),
        }
    }

    fn is_empty(&self) -> bool {
        self.fields.view().len() == 0
    }
}

impl HashTree {
    pub(super) fn sums(&self) -> Sums {
        let fields = self.fields.sums();
        let expiries = self.expiries.as_ref().map(|it| it.sums());
        let expiries = expiries.unwrap_or_default();
        Sums {
            bytes: fields.bytes + expiries.bytes,
            // The factor keeps a field's entry and an expiry's entry from counting alike.
            digest: fields.digest.wrapping_add(expiries.digest.wrapping_mul(3)),
        }
    }

    /// Number of fields, and of expiries.
    pub(super) fn lens(&self) -> (usize, usize) {
        let expiries = self.expiries.as_ref().map_or(0, |tree| tree.entries_tree().len());
        (self.fields.entries_tree().len(), expiries)
    }

    /// Frees one leaf; returns whether the rest may be dropped at once.
    pub(super) fn free_step(&mut self) -> bool {
        self.fields.entries_tree_mut().free_step()
            && self.expiries.as_mut().is_none_or(|expiries| expiries.free_step())
    }
}
