//! A *sub-table*: the items of one hash interval of a slot, in a hash table of item references.
//!
//! *Small* items are in an arena (`arena.rs`). Every other item is *large*, and has a separate
//! allocation (`item.rs`): a long key or value, or a tree. A short item may be stored as a large
//! one too. The owner, `slot_table.rs`, limits a sub-table to about 1,000 items and keeps the
//! totals. The owner passes each key together with its hash.
//!
//! A reference takes 4 bytes and stores no hash: growing, splitting or listing the table recomputes
//! the hash from the key. A lookup compares its key with the keys whose 7-bit tags in the table
//! match, which happens by chance for one in 128.
//!
//! # Invariants
//! - `refs` has exactly one reference for each small item of `arena` and each item of `large`.
//! - The location and the order of items differ between replicas, so no reply may depend on them.
//! - A [`Bucket`] is valid only until the next change of the table.

use hashbrown::HashTable;
use smallvec::SmallVec;

use super::Relocation;
use super::arena::{Arena, OFFSET_MASK};
use super::item::{Flat, Item, ItemView};
use crate::hashing::KeyHasher;
use crate::values::{Large, Relocate};

/// A table with fewer buckets is not shrunk.
const CAPACITY_MIN: usize = 16;

/// Items by the hashes of their keys. The field order serves the cache layout of
/// [`SlotTable`](super::slot_table::SlotTable).
#[derive(Debug, Default)]
#[repr(C)]
pub(super) struct SubTable {
    refs: HashTable<ItemRef>,
    arena: Arena,
    large: Vec<Item>,
}

/// A reference to an item: its offset in the arena, with [`ItemRef::PACKED`] if its value is a
/// packed collection; or [`ItemRef::LARGE`] and its index in `large`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct ItemRef(u32);

/// An item on its way out of a table, or into another one, as in a split or a merge.
#[derive(Debug)]
pub(crate) enum Removed<'a> {
    /// Borrowed from the table's arena.
    Small(ItemView<'a>),
    /// A separate allocation.
    Large(Item),
}

impl Removed<'_> {
    /// A view of the item.
    pub(crate) fn view(&self) -> ItemView<'_> {
        match self {
            Self::Small(view) => *view,
            Self::Large(item) => item.view(),
        }
    }

    /// Converts to an item with a separate allocation.
    pub(crate) fn into_item(self) -> Item {
        match self {
            Self::Small(view) => Item::new(view.key(), view.flat(), view.expires_at_ms()),
            Self::Large(item) => item,
        }
    }
}

impl SubTable {
    /// Inserts an item. The caller has checked that the key is new.
    pub(super) fn insert(
        &mut self,
        hasher: &KeyHasher,
        hash: u64,
        key: &[u8],
        value: Flat<'_>,
        expires_at_ms: Option<u64>,
    ) {
        let item_ref = self.store(key, value, expires_at_ms);
        self.add_ref(hasher, hash, item_ref);
    }

    /// Replaces a small string and its expiry, after passing the old item to `of_old`. The bucket
    /// must have [a short string](Bucket::has_short_string).
    #[inline(always)]
    pub(super) fn replace_string<R>(
        &mut self,
        bucket: Bucket,
        key: &[u8],
        value: &[u8],
        expires_at_ms: Option<u64>,
        of_old: impl FnOnce(ItemView<'_>) -> R,
    ) -> R {
        let offset = bucket.item_ref.offset();
        let (result, hole) = self.arena.overwrite(offset, value, expires_at_ms, of_old);
        // `hole` is the bytes that the value has shrunk by, or `None` if the new item does not fit.
        match hole {
            Some(0) => {}
            Some(_) => self.pack_if_sparse(),
            None => {
                self.arena.remove(offset);
                self.move_to(bucket, key, Flat::string(value), expires_at_ms);
                self.pack_if_sparse();
            }
        }
        result
    }

    /// Replaces the value and expiry of an existing key, after passing the old item to `of_old`.
    /// Also returns the old item if it had a separate allocation that was not reused.
    #[inline]
    pub(super) fn replace<R>(
        &mut self,
        hasher: &KeyHasher,
        bucket: Bucket,
        key: &[u8],
        value: Flat<'_>,
        expires_at_ms: Option<u64>,
        of_old: impl FnOnce(ItemView<'_>) -> R,
    ) -> (R, Option<Item>) {
        let item_ref = bucket.item_ref;
        if let Some(number) = item_ref.large() {
            let result = of_old(self.large[number].view());
            let left = self.replace_large(hasher, number, bucket, key, value, expires_at_ms);
            return (result, left);
        }
        let (result, hole) =
            self.arena.overwrite(item_ref.offset(), value.bytes, expires_at_ms, |old| {
                of_old(ItemView { is_packed: item_ref.is_packed(), ..old })
            });
        // The reference, and not the arena, says whether a value is packed.
        if hole.is_some() && value.is_packed != item_ref.is_packed() {
            self.set_ref(bucket, ItemRef::of_small(item_ref.offset(), value.is_packed));
        }
        match hole {
            Some(0) => {}
            Some(_) => self.pack_if_sparse(),
            None => {
                self.arena.remove(item_ref.offset());
                self.move_to(bucket, key, value, expires_at_ms);
                self.pack_if_sparse();
            }
        }
        (result, None)
    }

    /// Like `replace`, for an item with a separate allocation.
    fn replace_large(
        &mut self,
        hasher: &KeyHasher,
        number: usize,
        bucket: Bucket,
        key: &[u8],
        value: Flat<'_>,
        expires_at_ms: Option<u64>,
    ) -> Option<Item> {
        let item = &mut self.large[number];
        // A value that has become small moves to the arena, even if it fits here.
        if !Arena::is_small(key.len(), value.bytes.len()) && item.fits(value) {
            item.replace_value(value.bytes);
            item.set_expiry(expires_at_ms);
            return None;
        }
        let left = self.take_large(hasher, number);
        self.move_to(bucket, key, value, expires_at_ms);
        Some(left)
    }

    /// Appends `tail` to a string, and returns the new value.
    pub(super) fn append(&mut self, bucket: Bucket, tail: &[u8]) -> &[u8] {
        self.grow(bucket, tail);
        // The item may have moved, so the reference in `bucket` is stale. The bucket's number is
        // not.
        let item_ref = self.refs.get_bucket(bucket.number).expect("the bucket is still valid");
        item_ref.view(&self.arena, &self.large).value()
    }

    /// Appends `tail` to a string. A small item is stored anew, since the arena has no spare
    /// capacity.
    fn grow(&mut self, bucket: Bucket, tail: &[u8]) {
        let item_ref = bucket.item_ref;
        if let Some(number) = item_ref.large() {
            self.large[number].append(tail);
            return;
        }
        let view = self.arena.view(item_ref.offset());
        if Arena::is_small(view.key_len, view.value().len() + tail.len()) {
            let mut body = Body::from(view.body);
            body.extend_from_slice_copy(tail);
            let (key, value) = body.split_at(view.key_len);
            let expires_at_ms = view.expires_at_ms;
            self.arena.remove(item_ref.offset());
            self.move_to(bucket, key, Flat::string(value), expires_at_ms);
        } else {
            let mut item = Removed::Small(view).into_item();
            item.append(tail);
            self.arena.remove(item_ref.offset());
            self.set_ref(bucket, ItemRef::of_large(self.large.len()));
            self.large.push(item);
        }
        self.pack_if_sparse();
    }

    /// The item of a key whose value is a tree.
    pub(super) fn tree_item(&self, bucket: Bucket) -> Option<&Item> {
        let item = bucket.item_ref.large().map(|number| &self.large[number]);
        item.filter(|item| item.large().is_some())
    }

    /// An item with a separate allocation, such as a tree.
    pub(super) fn large_item_mut(&mut self, bucket: Bucket) -> Option<&mut Item> {
        bucket.item_ref.large().map(|number| &mut self.large[number])
    }

    /// A value with a separate allocation, for editing in place; `None` for a small item.
    pub(super) fn long_value_mut(&mut self, bucket: Bucket) -> Option<&mut [u8]> {
        bucket.item_ref.large().map(|number| self.large[number].value_mut())
    }

    /// Sets or clears the expiry of the item in a bucket.
    pub(super) fn set_expiry(&mut self, bucket: Bucket, expires_at_ms: Option<u64>) {
        let item_ref = bucket.item_ref;
        if let Some(number) = item_ref.large() {
            self.large[number].set_expiry(expires_at_ms);
        } else if !self.arena.set_expiry(item_ref.offset(), expires_at_ms) {
            // The item has no field for an expiry, and is stored anew with one.
            let view = self.arena.view(item_ref.offset());
            let body = Body::from(view.body);
            let key_len = view.key_len;
            let (key, bytes) = body.split_at(key_len);
            self.arena.remove(item_ref.offset());
            let value = Flat { bytes, is_packed: item_ref.is_packed() };
            self.move_to(bucket, key, value, expires_at_ms);
            self.pack_if_sparse();
        }
    }

    /// Removes a key, if it exists, and passes its item to `out`.
    pub(super) fn remove<R>(
        &mut self,
        hasher: &KeyHasher,
        hash: u64,
        key: &[u8],
        out: impl FnOnce(Removed<'_>) -> R,
    ) -> Option<R> {
        let Bucket { number, item_ref } = self.find(hash, key)?;
        let Self { refs, arena, .. } = self;
        refs.get_bucket_entry(number).expect("the key was just found").remove();
        let result = match item_ref.large() {
            None => {
                let result = out(Removed::Small(item_ref.view(arena, &[])));
                arena.remove(item_ref.offset());
                result
            }
            Some(number) => out(Removed::Large(self.take_large(hasher, number))),
        };
        self.pack_if_sparse();
        let Self { refs, arena, large } = self;
        let len = refs.len();
        // The table shrinks only at an eighth, and keeps room to double, so that alternating
        // inserts and removals don't resize it each time.
        if refs.capacity() > CAPACITY_MIN && len < refs.capacity() / 8 {
            refs.shrink_to(len * 2, |item_ref| spread(item_ref.hash(hasher, arena, large)));
            large.shrink_to(len * 2);
        }
        Some(result)
    }

    /// Moves the items whose hash is `middle` or above into a table of their own.
    pub(super) fn split_off(&mut self, hasher: &KeyHasher, middle: u64) -> Self {
        let whole = std::mem::take(self);
        let half = (whole.len() / 2, whole.arena.used() / 2);
        *self = Self::with_capacity(half);
        let mut upper = Self::with_capacity(half);
        whole.drain(hasher, |hash, item| {
            let half = if hash < middle { &mut *self } else { &mut upper };
            half.put(hasher, hash, item);
        });
        upper
    }

    /// Takes over the items of `other`.
    pub(super) fn absorb(&mut self, hasher: &KeyHasher, other: Self) {
        other.drain(hasher, |hash, item| self.put(hasher, hash, item));
    }

    /// Frees the table and the arena, and returns the items that have separate allocations.
    pub(super) fn into_large(self) -> std::vec::IntoIter<Item> {
        self.large.into_iter()
    }

    /// The bucket of a key.
    #[inline(always)]
    pub(super) fn find(&self, hash: u64, key: &[u8]) -> Option<Bucket> {
        for number in self.refs.iter_hash_buckets(spread(hash)) {
            let item_ref = *self.refs.get_bucket(number)?;
            let has_key = match item_ref.large() {
                None => self.arena.has_key(item_ref.offset(), key),
                Some(number) => self.large_item(number).key() == key,
            };
            if has_key {
                return Some(Bucket { number, item_ref });
            }
        }
        None
    }

    /// The item of a key.
    pub(super) fn get(&self, hash: u64, key: &[u8]) -> Option<ItemView<'_>> {
        self.find(hash, key).map(|bucket| self.view(bucket))
    }

    /// The item in a bucket.
    pub(super) fn view(&self, bucket: Bucket) -> ItemView<'_> {
        match bucket.item_ref.large() {
            None => bucket.item_ref.view(&self.arena, &[]),
            Some(number) => self.large_item(number).view(),
        }
    }

    /// Not inlined, or each lookup would load `large` from a cache line that no prefetch touches.
    #[inline(never)]
    fn large_item(&self, number: usize) -> &Item {
        &self.large[number]
    }

    /// The memory that most likely begins with the item for this hash, and that item's tree, for
    /// prefetching. Does not compare the key.
    #[inline(always)]
    pub(super) fn likely_item(&self, hash: u64) -> Option<(&[u8], Option<&Large>)> {
        let Some(item_ref) = self.refs.find(spread(hash), |_| true) else {
            // A new key with a long value would go to the end of this list.
            std::hint::black_box(self.large.last().map(std::mem::discriminant));
            return None;
        };
        let Some(number) = item_ref.large() else {
            return Some((self.arena.rest(item_ref.offset()), None));
        };
        let item = self.large_item(number);
        Some((item.bytes(), item.large()))
    }

    /// The chunk to which a small item would be added.
    pub(super) fn last_chunk(&self) -> Option<&Vec<u8>> {
        self.arena.last_chunk()
    }

    /// The items whose key has this hash, in no order.
    pub(super) fn with_hash<'a>(
        &'a self,
        hasher: &'a KeyHasher,
        hash: u64,
    ) -> impl Iterator<Item = ItemView<'a>> {
        let likely = self.refs.iter_hash(spread(hash));
        let views = likely.map(|item_ref| item_ref.view(&self.arena, &self.large));
        views.filter(move |view| hasher.hash(view.key()) == hash)
    }

    /// All items, in no order.
    pub(super) fn iter(&self) -> impl Iterator<Item = ItemView<'_>> {
        self.refs.iter().map(|item_ref| item_ref.view(&self.arena, &self.large))
    }

    /// Loads the small items, for a caller that will read them all.
    pub(super) fn prefetch(&self) -> &Self {
        self.arena.prefetch();
        self
    }

    /// Number of items.
    pub(super) fn len(&self) -> usize {
        self.refs.len()
    }

    /// Bytes that [`SubTable::into_large`] frees at once.
    pub(super) fn allocated(&self) -> usize {
        self.arena.allocated() + self.refs.allocation_size()
    }

    /// Whether the table has no memory allocated.
    pub(super) fn is_unused(&self) -> bool {
        self.refs.capacity() == 0
    }

    /// Creates an empty table with capacity for `items` items and `bytes` bytes of small items.
    fn with_capacity((items, bytes): (usize, usize)) -> Self {
        let refs = HashTable::with_capacity(items);
        Self { refs, arena: Arena::with_capacity(bytes), large: Vec::new() }
    }

    /// Stores an item and returns its reference, which is not in the hash table yet.
    fn store(&mut self, key: &[u8], value: Flat<'_>, expires_at_ms: Option<u64>) -> ItemRef {
        let small = self.arena.push(key, value.bytes, expires_at_ms);
        if let Some(offset) = small {
            return ItemRef::of_small(offset, value.is_packed);
        }
        self.large.push(Item::new(key, value, expires_at_ms));
        ItemRef::of_large(self.large.len() - 1)
    }

    /// Stores a new item for a key whose old item was removed, and points the key's bucket to it.
    #[inline(never)]
    fn move_to(&mut self, bucket: Bucket, key: &[u8], value: Flat<'_>, expires_at_ms: Option<u64>) {
        let item_ref = self.store(key, value, expires_at_ms);
        self.set_ref(bucket, item_ref);
    }

    /// Inserts an item. The caller has checked that the key is new.
    pub(super) fn put(&mut self, hasher: &KeyHasher, hash: u64, item: Removed<'_>) {
        let item_ref = match item {
            Removed::Small(view) => self.store(view.key(), view.flat(), view.expires_at_ms),
            Removed::Large(item) => {
                self.large.push(item);
                ItemRef::of_large(self.large.len() - 1)
            }
        };
        self.add_ref(hasher, hash, item_ref);
    }

    /// Adds the reference of a new key to the hash table.
    fn add_ref(&mut self, hasher: &KeyHasher, hash: u64, item_ref: ItemRef) {
        let Self { refs, arena, large } = self;
        if refs.len() == refs.capacity() {
            // The table grows, and reads all keys in the order of their buckets.
            arena.prefetch();
        }
        let hash_of = |item_ref: &ItemRef| spread(item_ref.hash(hasher, arena, large));
        refs.insert_unique(spread(hash), item_ref, hash_of);
    }

    /// Passes all items with their hashes to `emit`.
    fn drain(self, hasher: &KeyHasher, mut emit: impl FnMut(u64, Removed<'_>)) {
        let Self { refs, arena, large } = self;
        arena.prefetch();
        let mut large: Vec<Option<Item>> = large.into_iter().map(Some).collect();
        for item_ref in refs {
            let item = match item_ref.large() {
                None => Removed::Small(item_ref.view(&arena, &[])),
                Some(number) => {
                    Removed::Large(large[number].take().expect("each item has one reference"))
                }
            };
            emit(hasher.hash(item.view().key()), item);
        }
    }

    /// Removes a large item whose reference is gone or about to change; the last item takes the
    /// freed index.
    fn take_large(&mut self, hasher: &KeyHasher, number: usize) -> Item {
        let taken = self.large.swap_remove(number);
        if let Some(moved) = self.large.get(number) {
            let last = ItemRef::of_large(self.large.len());
            let hash = spread(hasher.hash(moved.key()));
            let item_ref = self.refs.find_mut(hash, |&item_ref| item_ref == last);
            *item_ref.expect("each item has a reference") = ItemRef::of_large(number);
        }
        taken
    }

    #[inline(never)]
    fn pack_if_sparse(&mut self) {
        if self.arena.is_sparse() {
            self.pack();
        }
    }

    /// Takes a step of a [`Relocation`]: the arena, a large item, or a leaf of a tree. Returns
    /// whether the table has more.
    pub(super) fn relocate(&mut self, cursor: &mut Relocation, relocate: Relocate<'_>) -> bool {
        let next_row = if let Some(number) = cursor.item.checked_sub(1) {
            self.large.get_mut(number).and_then(|item| item.relocate(cursor.row, relocate))
        } else {
            self.arena.relocate(relocate);
            None
        };
        cursor.row = next_row.unwrap_or(0);
        cursor.item += usize::from(next_row.is_none());
        cursor.item <= self.large.len()
    }

    /// Packs the arena, unless it has hardly any holes.
    pub(super) fn compact(&mut self) {
        if self.arena.has_holes() {
            self.pack();
        }
    }

    /// Compacts the arena, and updates the references. Bucket numbers stay the same.
    fn pack(&mut self) {
        let small = self.refs.iter_mut().filter(|item_ref| item_ref.large().is_none());
        self.arena.pack(small.map(|item_ref| &mut item_ref.0));
    }

    fn set_ref(&mut self, bucket: Bucket, item_ref: ItemRef) {
        *self.refs.get_bucket_mut(bucket.number).expect("the key was just found") = item_ref;
    }
}

/// The bucket in which [`SubTable::find`] found a key; valid until the table changes.
#[derive(Clone, Copy, Debug)]
pub(super) struct Bucket {
    number: usize,
    /// The bucket's content.
    item_ref: ItemRef,
}

impl Bucket {
    /// Whether the bucket's item is a small string.
    #[inline]
    pub(super) fn has_short_string(self) -> bool {
        self.item_ref.0 & (ItemRef::LARGE | ItemRef::PACKED) == 0
    }
}

/// A temporary copy of the key and value of a small item.
type Body = SmallVec<u8, 512>;

const _: () = assert!(OFFSET_MASK < ItemRef::PACKED, "an offset leaves the flags' bits free");

impl ItemRef {
    const LARGE: u32 = 1 << 31;
    const PACKED: u32 = 1 << 30;

    fn of_small(offset: u32, is_packed: bool) -> Self {
        Self(offset | if is_packed { Self::PACKED } else { 0 })
    }

    fn of_large(number: usize) -> Self {
        Self(number as u32 | Self::LARGE)
    }

    /// The index in `large`, if the item is large.
    fn large(self) -> Option<usize> {
        (self.0 & Self::LARGE != 0).then_some((self.0 & !Self::LARGE) as usize)
    }

    /// The offset in the arena; valid only for a small item.
    fn offset(self) -> u32 {
        self.0 & OFFSET_MASK
    }

    /// Whether the value of a small item is a packed collection.
    fn is_packed(self) -> bool {
        self.0 & Self::PACKED != 0
    }

    #[inline]
    fn view<'a>(self, arena: &'a Arena, large: &'a [Item]) -> ItemView<'a> {
        match self.large() {
            None => ItemView { is_packed: self.is_packed(), ..arena.view(self.offset()) },
            Some(number) => large[number].view(),
        }
    }

    fn hash(self, hasher: &KeyHasher, arena: &Arena, large: &[Item]) -> u64 {
        hasher.hash(self.view(arena, large).key())
    }
}

/// Rotates a hash for the hash table, which uses the top and the bottom bits: the original top bits
/// are nearly the same for all items of a sub-table.
fn spread(hash: u64) -> u64 {
    hash.rotate_left(32)
}

#[cfg(test)]
mod tests;
