//! Items (a key with its value and expiry), and their layout as a separate allocation.
//!
//! A value is *flat*, one byte string, or a tree. A flat value is a string, or a packed collection
//! (`values/packed.rs`). [`ItemView`] shows an item wherever it is stored. The layout below exists
//! only in memory.
//!
//! This layout is used for items too large for the [`Arena`](super::arena::Arena), and for items
//! that a snapshot view or the undo log keeps.
//!
//! | bytes | field |
//! |---|---|
//! | 8 | expiry, Unix milliseconds; 0 means never |
//! | 4 | length of the key; the top bit marks the value as a packed collection |
//! | 4 | length of the value |
//! | … | key, value, spare capacity for the value |
//!
//! For a tree collection, the value in this allocation is empty and the tree is stored beside it.
//!
//! The spare capacity is at most the value's size and at most 1 MiB, so an append takes amortized
//! time proportional to the appended bytes. Spare capacity is not state: neither the digest nor a
//! snapshot sees it.

use crate::values::hash::first_expiry_ms;
use crate::values::{Kind, Large, Relocate, Value};

/// The offsets of the two lengths in the header, and the size of the header, bytes.
const KEY_LEN_AT: usize = 8;
const VALUE_LEN_AT: usize = 12;
const HEADER: usize = 16;

/// The bit of the key length that marks the value as a packed collection.
const PACKED: u32 = 1 << 31;

/// Maximum spare capacity that an append reserves, in bytes.
const SPARE_BYTES_MAX: usize = 1 << 20;

/// A value as one byte string: a string, or a packed collection, whose first byte is its kind.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Flat<'a> {
    /// The bytes.
    pub(super) bytes: &'a [u8],
    /// Whether the bytes are a packed collection.
    pub(super) is_packed: bool,
}

impl<'a> Flat<'a> {
    /// A string.
    pub(crate) fn string(bytes: &'a [u8]) -> Self {
        Self { bytes, is_packed: false }
    }

    /// When an item with this value and expiry is due ([`ItemView::due_ms`]).
    #[inline]
    pub(super) fn due_ms(self, expires_at_ms: Option<u64>) -> Option<u64> {
        if !self.is_packed {
            return expires_at_ms;
        }
        let item =
            ItemView { expires_at_ms, key_len: 0, body: self.bytes, is_packed: true, large: None };
        item.due_ms()
    }

    /// A packed collection.
    pub(crate) fn packed(bytes: &'a [u8]) -> Self {
        Self { bytes, is_packed: true }
    }
}

/// A borrowed view of a key with its value and expiry, wherever they are stored.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ItemView<'a> {
    /// When the key expires, in Unix milliseconds.
    pub(super) expires_at_ms: Option<u64>,
    /// Length of the key in `body`; the rest is the value.
    pub(super) key_len: usize,
    /// Key and value, one after the other.
    pub(super) body: &'a [u8],
    /// Whether the value is a packed collection.
    pub(super) is_packed: bool,
    /// The collection, if it is a tree. Then the value in `body` is empty.
    pub(super) large: Option<&'a Large>,
}

impl<'a> ItemView<'a> {
    /// Returns the key.
    pub(crate) fn key(&self) -> &'a [u8] {
        &self.body[..self.key_len]
    }

    /// The value as bytes; empty for a tree.
    pub(crate) fn value(&self) -> &'a [u8] {
        &self.body[self.key_len..]
    }

    /// The value as bytes, with its encoding.
    pub(super) fn flat(&self) -> Flat<'a> {
        Flat { bytes: self.value(), is_packed: self.is_packed }
    }

    /// The typed value.
    pub(crate) fn content(&self) -> Value<'a> {
        let value = self.value();
        match self.large {
            Some(large) => Value::Large(large),
            None if self.is_packed => {
                let kind = Kind::from_byte(value[0]).expect("a packed string begins with its kind");
                Value::Packed(kind, value)
            }
            None => Value::String(value),
        }
    }

    /// When the key expires, in Unix milliseconds.
    pub(crate) fn expires_at_ms(&self) -> Option<u64> {
        self.expires_at_ms
    }

    /// When the key expires, or the first field of its hash if that is earlier.
    #[inline]
    pub(super) fn due_ms(&self) -> Option<u64> {
        if self.is_packed || self.large.is_some() {
            return earlier(self.expires_at_ms, first_expiry_ms(self.content()));
        }
        self.expires_at_ms
    }

    /// Whether the key itself is expired at `now_ms`. The fields of a hash don't count.
    pub(crate) fn is_expired(&self, now_ms: u64) -> bool {
        self.expires_at_ms.is_some_and(|at| at <= now_ms)
    }
}

/// A key with its value and expiry, in a separate allocation.
#[derive(Debug)]
pub(crate) enum Item {
    /// One allocation.
    Flat(Box<[u8]>),
    /// A collection as a tree.
    Tree(Box<TreeItem>),
}

/// A key whose value is a tree.
#[derive(Clone, Debug)]
pub(crate) struct TreeItem {
    /// The allocation with header and key; its value is empty.
    head: Box<[u8]>,
    /// The collection; `None` only during an edit.
    large: Option<Large>,
}

// A sub-table has a vector of items, so this size counts for each long value.
const _: () = assert!(size_of::<Item>() == 16);

impl Item {
    /// Creates an item without spare capacity. Panics if key or value reach 2 GiB. The expiry must
    /// not be `Some(0)`, which would read back as none.
    pub(crate) fn new(key: &[u8], value: Flat<'_>, expires_at_ms: Option<u64>) -> Self {
        let length = |bytes: &[u8]| {
            let length = u32::try_from(bytes.len()).ok().filter(|length| length & PACKED == 0);
            length.expect("keys and values are limited far below 2 GiB (P15)")
        };
        let flag = if value.is_packed { PACKED } else { 0 };
        let mut bytes = Vec::with_capacity(HEADER + key.len() + value.bytes.len());
        bytes.extend_from_slice(&as_field(expires_at_ms).to_le_bytes());
        bytes.extend_from_slice(&(length(key) | flag).to_le_bytes());
        bytes.extend_from_slice(&length(value.bytes).to_le_bytes());
        bytes.extend_from_slice(key);
        bytes.extend_from_slice(value.bytes);
        Self::Flat(bytes.into_boxed_slice())
    }

    /// An item whose value is a tree.
    pub(crate) fn tree(key: &[u8], large: Large, expires_at_ms: Option<u64>) -> Self {
        let Self::Flat(head) = Self::new(key, Flat::string(b""), expires_at_ms) else {
            unreachable!("a new item is one allocation")
        };
        Self::Tree(Box::new(TreeItem { head, large: Some(large) }))
    }

    /// A view of the item.
    pub(crate) fn view(&self) -> ItemView<'_> {
        ItemView {
            expires_at_ms: self.expires_at_ms(),
            key_len: self.key_len(),
            body: &self.bytes()[HEADER..self.end()],
            is_packed: self.field_at(KEY_LEN_AT) & PACKED != 0,
            large: self.large(),
        }
    }

    /// Returns the key.
    pub(crate) fn key(&self) -> &[u8] {
        &self.bytes()[HEADER..self.value_start()]
    }

    /// The item's allocation, without the tree.
    pub(super) fn bytes(&self) -> &[u8] {
        match self {
            Self::Flat(bytes) => bytes,
            Self::Tree(tree) => &tree.head,
        }
    }

    fn bytes_mut(&mut self) -> &mut Box<[u8]> {
        match self {
            Self::Flat(bytes) => bytes,
            Self::Tree(tree) => &mut tree.head,
        }
    }

    /// The collection, if it is a tree.
    pub(super) fn large(&self) -> Option<&Large> {
        match self {
            Self::Flat(_) => None,
            Self::Tree(tree) => tree.large.as_ref(),
        }
    }

    /// The field from which an edit takes the tree; `None` for a flat item.
    pub(super) fn large_mut(&mut self) -> Option<&mut Option<Large>> {
        match self {
            Self::Flat(_) => None,
            Self::Tree(tree) => Some(&mut tree.large),
        }
    }

    /// A copy of the item. The copy of a tree shares its nodes, copy on write.
    pub(super) fn copy(&self) -> Self {
        match self {
            Self::Flat(bytes) => Self::Flat(bytes.clone()),
            Self::Tree(tree) => Self::Tree(tree.clone()),
        }
    }

    /// A copy-on-write clone, if the item is a tree.
    pub(super) fn share(&self) -> Option<Self> {
        match self {
            Self::Flat(_) => None,
            Self::Tree(tree) => Some(Self::Tree(tree.clone())),
        }
    }

    /// A [placeholder](Large::placeholder) from which the undo log can restore the tree's present
    /// state; `None` for a flat item. The tree records its edits from here on.
    pub(super) fn placeholder(&mut self) -> Option<Self> {
        let Self::Tree(tree) = self else { return None };
        let large = Some(tree.large.as_mut()?.placeholder());
        Some(Self::Tree(Box::new(TreeItem { head: tree.head.clone(), large })))
    }

    /// Approximate bytes allocated.
    pub(crate) fn allocated(&self) -> usize {
        let tree = self.large().map_or(0, |large| large.sums().bytes as usize);
        self.bytes().len() + tree
    }

    /// Offers memory to `relocate`, which may move it: a flat item's allocation, or the leaf of a
    /// tree with the entry at position `row`. Returns the first row of the next leaf, if there is
    /// one.
    pub(super) fn relocate(&mut self, row: usize, relocate: Relocate<'_>) -> Option<usize> {
        match self {
            Self::Tree(tree) => tree.large.as_mut()?.relocate(row, relocate),
            Self::Flat(bytes) => {
                let mut moved = std::mem::take(bytes).into_vec();
                relocate(&mut moved);
                *bytes = moved.into_boxed_slice();
                None
            }
        }
    }

    /// Frees a part of a tree; returns whether the rest may be dropped at once.
    pub(super) fn free_step(&mut self) -> bool {
        match self.large_mut() {
            Some(Some(large)) => large.free_step(),
            _ => true,
        }
    }

    /// Sets or clears the expiry.
    pub(crate) fn set_expiry(&mut self, expires_at_ms: Option<u64>) {
        self.bytes_mut()[..KEY_LEN_AT].copy_from_slice(&as_field(expires_at_ms).to_le_bytes());
    }

    /// Whether a value can replace the present one in place. The value must have the same encoding,
    /// since `replace_value` keeps the flag. The item must also fill at least half of the
    /// allocation, or a short value would hold on to the memory of a long one.
    pub(super) fn fits(&self, value: Flat<'_>) -> bool {
        let Self::Flat(bytes) = self else { return false };
        let needed = self.value_start() + value.bytes.len();
        let has_form = value.is_packed == (self.field_at(KEY_LEN_AT) & PACKED != 0);
        has_form && needed <= bytes.len() && needed >= bytes.len() / 2
    }

    /// Replaces the value in place. The caller has checked [`Item::fits`].
    pub(crate) fn replace_value(&mut self, value: &[u8]) {
        let start = self.value_start();
        self.bytes_mut()[start..start + value.len()].copy_from_slice(value);
        self.set_value_len(value.len());
    }

    /// The value, for changes that keep its length.
    pub(crate) fn value_mut(&mut self) -> &mut [u8] {
        let start = self.value_start();
        let end = self.end();
        &mut self.bytes_mut()[start..end]
    }

    /// Adds `tail` to the end of the value, which must be a string.
    pub(crate) fn append(&mut self, tail: &[u8]) {
        let end = self.end();
        let needed = end + tail.len();
        if needed > self.bytes().len() {
            let spare_bytes = (self.value_len() + tail.len()).min(SPARE_BYTES_MAX);
            let mut grown = std::mem::take(self.bytes_mut()).into_vec();
            grown.reserve_exact(needed + spare_bytes - grown.len());
            grown.resize(needed + spare_bytes, 0);
            *self.bytes_mut() = grown.into_boxed_slice();
        }
        self.bytes_mut()[end..needed].copy_from_slice(tail);
        self.set_value_len(needed - self.value_start());
    }

    /// Truncates the value to `len` bytes. Panics if the value is shorter.
    pub(crate) fn truncate(&mut self, len: usize) {
        assert!(len <= self.value_len(), "truncating must not lengthen a value");
        self.set_value_len(len);
    }

    fn expires_at_ms(&self) -> Option<u64> {
        from_field(*self.bytes().first_chunk().expect("every item has a header"))
    }

    fn key_len(&self) -> usize {
        (self.field_at(KEY_LEN_AT) & !PACKED) as usize
    }

    fn value_len(&self) -> usize {
        self.field_at(VALUE_LEN_AT) as usize
    }

    fn value_start(&self) -> usize {
        HEADER + self.key_len()
    }

    /// The offset where the value ends and the spare capacity begins.
    fn end(&self) -> usize {
        self.value_start() + self.value_len()
    }

    fn set_value_len(&mut self, len: usize) {
        let len = u32::try_from(len).expect("values are limited far below 4 GiB (P15)");
        self.bytes_mut()[VALUE_LEN_AT..HEADER].copy_from_slice(&len.to_le_bytes());
    }

    /// The 32-bit field at this offset of the header.
    fn field_at(&self, at: usize) -> u32 {
        crate::args::u32_at(self.bytes(), at)
    }
}

/// The earlier of two times; `None` means never.
fn earlier(one: Option<u64>, other: Option<u64>) -> Option<u64> {
    one.into_iter().chain(other).min()
}

/// Encodes an expiry; 0 means never.
pub(super) fn as_field(expires_at_ms: Option<u64>) -> u64 {
    expires_at_ms.unwrap_or(0)
}

/// Decodes an expiry.
pub(super) fn from_field(field: [u8; 8]) -> Option<u64> {
    Some(u64::from_le_bytes(field)).filter(|&at| at != 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn its_parts_are_what_it_was_made_of() {
        let item = Item::new(b"key", Flat::string(b"value"), Some(77));
        let view = item.view();
        assert_eq!(
            (item.key(), view.key(), view.value()),
            (&b"key"[..], &b"key"[..], &b"value"[..])
        );
        assert_eq!((view.expires_at_ms(), view.body), (Some(77), &b"keyvalue"[..]));
        assert!(view.is_expired(77) && !view.is_expired(76));
    }

    #[test]
    fn appends_extend_the_value_without_its_spare_capacity() {
        let mut item = Item::new(b"k", Flat::string(b""), None);
        let mut twin = Vec::new();
        for n in 0..200u8 {
            item.append(&[n; 3]);
            twin.extend_from_slice(&[n; 3]);
            assert_eq!(item.view().value(), twin);
        }
        assert!(item.allocated() > 600);
        assert_eq!(item.view().body, Item::new(b"k", Flat::string(&twin), None).view().body);
        item.truncate(4);
        assert_eq!(item.view().value(), [0, 0, 0, 1]);
    }

    #[test]
    fn a_value_is_replaced_in_place_where_it_fits() {
        let mut item = Item::new(b"k", Flat::string(b"0123456789abcdefghij"), Some(5));
        assert!(item.fits(Flat::string(b"0123456789")));
        item.replace_value(b"0123456789");
        assert_eq!((item.key(), item.view().value()), (&b"k"[..], &b"0123456789"[..]));
        assert!(!item.fits(Flat::string(b"")), "most of the allocation would be wasted");
        assert!(!item.fits(Flat::string(&[b'x'; 21])), "too long");
    }
}
