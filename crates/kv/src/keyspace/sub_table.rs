//! The items of one hash interval: a hash table of item references. Small items are in an arena;
//! every other item has a separate allocation.
//!
//! A reference takes 4 bytes and stores no hash: growing, splitting or listing the table recomputes
//! the hash from the key. A lookup compares its key with the keys whose 7-bit tags in the table
//! match, which happens by chance for one in 128.
//!
//! Invariants: `places` has exactly one reference for each small item of `arena` and each item of
//! `large`; the location of an item is not observable.

use hashbrown::HashTable;
use smallvec::SmallVec;

use super::arena::{Arena, OFFSET_MASK};
use super::hasher::KeyHasher;
use super::item::{Flat, Item, ItemView};
use crate::values::Large;

/// A table with fewer buckets is not shrunk.
const CAPACITY_MIN: usize = 16;

/// Items by the hashes of their keys. The field order serves the cache layout of
/// [`SlotTable`](super::slot_table::SlotTable).
#[derive(Debug, Default)]
#[repr(C)]
pub(super) struct SubTable {
    places: HashTable<Place>,
    arena: Arena,
    large: Vec<Item>,
}

/// A reference to an item: its offset in the arena, with [`Place::PACKED`] if its value is a packed
/// collection; or [`Place::LARGE`] and its index in `large`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Place(u32);

/// An item that is being removed from its table.
#[derive(Debug)]
pub(crate) enum Leaving<'a> {
    /// Borrowed from the table's arena.
    Small(ItemView<'a>),
    /// A separate allocation.
    Large(Item),
}

impl Leaving<'_> {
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
        let place = self.store(key, value, expires_at_ms);
        self.add_place(hasher, hash, place);
    }

    /// Replaces a short string and its expiry, after passing the old item to `of_old`.
    #[inline(always)]
    pub(super) fn replace_string<R>(
        &mut self,
        bucket: Bucket,
        key: &[u8],
        value: &[u8],
        expires_at_ms: Option<u64>,
        of_old: impl FnOnce(ItemView<'_>) -> R,
    ) -> R {
        let offset = bucket.place.offset();
        let (result, hole) = self.arena.overwrite(offset, value, expires_at_ms, of_old);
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
        let place = bucket.place;
        if let Some(number) = place.large() {
            let result = of_old(self.large[number].view());
            let left = self.replace_large(hasher, number, bucket, key, value, expires_at_ms);
            return (result, left);
        }
        let (result, hole) =
            self.arena.overwrite(place.offset(), value.bytes, expires_at_ms, |old| {
                of_old(ItemView { is_packed: place.is_packed(), ..old })
            });
        if hole.is_some() && value.is_packed != place.is_packed() {
            self.set_place(bucket, Place::of_small(place.offset(), value.is_packed));
        }
        match hole {
            Some(0) => {}
            Some(_) => self.pack_if_sparse(),
            None => {
                self.arena.remove(place.offset());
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
        if !Arena::is_small(key.len(), value.bytes.len()) && item.fits(value) {
            item.replace_value(value.bytes);
            item.set_expiry(expires_at_ms);
            return None;
        }
        let left = self.take_large(hasher, number);
        self.move_to(bucket, key, value, expires_at_ms);
        Some(left)
    }

    /// Appends `tail` to a value, and returns the new value.
    pub(super) fn append(&mut self, bucket: Bucket, tail: &[u8]) -> &[u8] {
        self.grow(bucket, tail);
        let place = self.places.get_bucket(bucket.number).expect("the bucket is still valid");
        place.view(&self.arena, &self.large).value()
    }

    fn grow(&mut self, bucket: Bucket, tail: &[u8]) {
        let place = bucket.place;
        if let Some(number) = place.large() {
            self.large[number].append(tail);
            return;
        }
        let view = self.arena.view(place.offset());
        if Arena::is_small(view.key_len, view.value().len() + tail.len()) {
            let mut body = Body::from_slice(view.body);
            body.extend_from_slice(tail);
            let (key, value) = body.split_at(view.key_len);
            let expires_at_ms = view.expires_at_ms;
            self.arena.remove(place.offset());
            self.move_to(bucket, key, Flat::string(value), expires_at_ms);
        } else {
            let mut item = Leaving::Small(view).into_item();
            item.append(tail);
            self.arena.remove(place.offset());
            self.set_place(bucket, Place::of_large(self.large.len()));
            self.large.push(item);
        }
        self.pack_if_sparse();
    }

    /// The item of a key whose value is a tree.
    pub(super) fn tree_item(&self, bucket: Bucket) -> Option<&Item> {
        let item = bucket.place.large().map(|number| &self.large[number]);
        item.filter(|item| item.large().is_some())
    }

    /// The tree's field, from which an edit takes the tree.
    pub(super) fn tree_mut(&mut self, bucket: Bucket) -> Option<&mut Option<Large>> {
        bucket.place.large().and_then(|number| self.large[number].large_mut())
    }

    /// A value with a separate allocation, for editing in place.
    pub(super) fn long_value_mut(&mut self, bucket: Bucket) -> Option<&mut [u8]> {
        bucket.place.large().map(|number| self.large[number].value_mut())
    }

    /// Changes when a key expires.
    pub(super) fn set_expiry(&mut self, bucket: Bucket, expires_at_ms: Option<u64>) {
        let place = bucket.place;
        if let Some(number) = place.large() {
            self.large[number].set_expiry(expires_at_ms);
        } else if !self.arena.set_expiry(place.offset(), expires_at_ms) {
            let view = self.arena.view(place.offset());
            let (body, key_len) = (Body::from_slice(view.body), view.key_len);
            let (key, bytes) = body.split_at(key_len);
            self.arena.remove(place.offset());
            let value = Flat { bytes, is_packed: place.is_packed() };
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
        out: impl FnOnce(Leaving<'_>) -> R,
    ) -> Option<R> {
        let Bucket { number, place } = self.find(hash, key)?;
        let Self { places, arena, .. } = self;
        places.get_bucket_entry(number).expect("the key was just found").remove();
        let result = match place.large() {
            None => {
                let result = out(Leaving::Small(place.view(arena, &[])));
                arena.remove(place.offset());
                result
            }
            Some(number) => out(Leaving::Large(self.take_large(hasher, number))),
        };
        self.pack_if_sparse();
        let Self { places, arena, large } = self;
        let len = places.len();
        if places.capacity() > CAPACITY_MIN && len < places.capacity() / 8 {
            places.shrink_to(len * 2, |place| spread(place.hash(hasher, arena, large)));
            large.shrink_to(len * 2);
        }
        Some(result)
    }

    /// Moves the items whose hash is `middle` or above into a table of their own.
    pub(super) fn split_off(&mut self, hasher: &KeyHasher, middle: u64) -> Self {
        let whole = std::mem::take(self);
        let half = (whole.len() / 2, whole.arena.used() / 2);
        *self = Self::with_room(half);
        let mut upper = Self::with_room(half);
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
        let Self { places, arena, large } = self;
        for number in places.iter_hash_buckets(spread(hash)) {
            let place = *places.get_bucket(number)?;
            if place.has_key(arena, large, key) {
                return Some(Bucket { number, place });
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
        bucket.place.view(&self.arena, &self.large)
    }

    /// The memory that most likely begins with the item for this hash, for prefetching. Does not
    /// compare the key.
    #[inline]
    pub(super) fn likely_item(&self, hash: u64) -> Option<&[u8]> {
        let Self { places, arena, large } = self;
        let place = places.find(spread(hash), |_| true)?;
        Some(match place.large() {
            None => arena.rest(place.offset()),
            Some(number) => large[number].bytes(),
        })
    }

    /// The items whose key has this hash, in no order.
    pub(super) fn with_hash<'a>(
        &'a self,
        hasher: &'a KeyHasher,
        hash: u64,
    ) -> impl Iterator<Item = ItemView<'a>> {
        let likely = self.places.iter_hash(spread(hash));
        let views = likely.map(|place| place.view(&self.arena, &self.large));
        views.filter(move |view| hasher.hash(view.key()) == hash)
    }

    /// All items, in no order.
    pub(super) fn iter(&self) -> impl Iterator<Item = ItemView<'_>> {
        self.places.iter().map(|place| place.view(&self.arena, &self.large))
    }

    /// Number of items.
    pub(super) fn len(&self) -> usize {
        self.places.len()
    }

    /// Bytes that [`SubTable::into_large`] frees at once.
    pub(super) fn allocated(&self) -> usize {
        self.arena.allocated() + self.places.allocation_size()
    }

    /// Whether the table has no memory allocated.
    pub(super) fn is_unused(&self) -> bool {
        self.places.capacity() == 0
    }

    /// Creates an empty table with capacity for `items` items and `bytes` bytes of small items.
    fn with_room((items, bytes): (usize, usize)) -> Self {
        let places = HashTable::with_capacity(items);
        Self { places, arena: Arena::with_room(bytes), large: Vec::new() }
    }

    /// Stores an item and returns its reference, which is not in the hash table yet.
    fn store(&mut self, key: &[u8], value: Flat<'_>, expires_at_ms: Option<u64>) -> Place {
        let small = self.arena.push(key, value.bytes, expires_at_ms);
        if let Some(offset) = small {
            return Place::of_small(offset, value.is_packed);
        }
        self.large.push(Item::new(key, value, expires_at_ms));
        Place::of_large(self.large.len() - 1)
    }

    /// Stores a new item for a key whose old item was removed.
    #[inline(never)]
    fn move_to(&mut self, bucket: Bucket, key: &[u8], value: Flat<'_>, expires_at_ms: Option<u64>) {
        let place = self.store(key, value, expires_at_ms);
        self.set_place(bucket, place);
    }

    /// Inserts an item. The caller has checked that the key is new.
    pub(super) fn put(&mut self, hasher: &KeyHasher, hash: u64, item: Leaving<'_>) {
        let place = match item {
            Leaving::Small(view) => self.store(view.key(), view.flat(), view.expires_at_ms),
            Leaving::Large(item) => {
                self.large.push(item);
                Place::of_large(self.large.len() - 1)
            }
        };
        self.add_place(hasher, hash, place);
    }

    fn add_place(&mut self, hasher: &KeyHasher, hash: u64, place: Place) {
        let Self { places, arena, large } = self;
        let hash_of = |place: &Place| spread(place.hash(hasher, arena, large));
        places.insert_unique(spread(hash), place, hash_of);
    }

    /// Passes all items with their hashes to `give`.
    fn drain(self, hasher: &KeyHasher, mut give: impl FnMut(u64, Leaving<'_>)) {
        let Self { places, arena, large } = self;
        let mut large: Vec<Option<Item>> = large.into_iter().map(Some).collect();
        for place in places {
            let item = match place.large() {
                None => Leaving::Small(place.view(&arena, &[])),
                Some(number) => {
                    Leaving::Large(large[number].take().expect("each item has one reference"))
                }
            };
            give(hasher.hash(item.view().key()), item);
        }
    }

    /// Removes a large item whose reference is gone or about to change; the last item takes the
    /// freed index.
    fn take_large(&mut self, hasher: &KeyHasher, number: usize) -> Item {
        let taken = self.large.swap_remove(number);
        if let Some(moved) = self.large.get(number) {
            let last = Place::of_large(self.large.len());
            let hash = spread(hasher.hash(moved.key()));
            let place = self.places.find_mut(hash, |&place| place == last);
            *place.expect("each item has a reference") = Place::of_large(number);
        }
        taken
    }

    #[inline(never)]
    fn pack_if_sparse(&mut self) {
        if self.arena.is_sparse() {
            let small = self.places.iter_mut().filter(|place| place.large().is_none());
            self.arena.pack(small.map(|place| &mut place.0));
        }
    }

    fn set_place(&mut self, bucket: Bucket, place: Place) {
        *self.places.get_bucket_mut(bucket.number).expect("the key was just found") = place;
    }
}

/// The bucket in which [`SubTable::find`] found a key; valid until the table changes.
#[derive(Clone, Copy, Debug)]
pub(super) struct Bucket {
    number: usize,
    /// The bucket's content.
    place: Place,
}

impl Bucket {
    /// Whether the bucket's item is a small string.
    #[inline]
    pub(super) fn has_short_string(self) -> bool {
        self.place.0 & (Place::LARGE | Place::PACKED) == 0
    }
}

/// A temporary copy of the key and value of a small item.
type Body = SmallVec<[u8; 512]>;

impl Place {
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

    #[inline(always)]
    fn has_key(self, arena: &Arena, large: &[Item], key: &[u8]) -> bool {
        match self.large() {
            None => arena.has_key(self.offset(), key),
            Some(number) => large[number].key() == key,
        }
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
