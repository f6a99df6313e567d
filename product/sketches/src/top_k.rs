//! The most frequent items of a stream, by HeavyKeeper [Gong et al. 2018].
//!
//! An item has one *bucket* in each row, and a bucket has a count and the fingerprint of its owner.
//! An addition raises the count of the item's own buckets. The addition lowers any other count by 1
//! with the probability `decay ^ count`, and takes over a bucket that reaches 0. So rare items lose
//! their buckets. A [`Heap`] keeps the `k` items with the highest counts.
//!
//! The random numbers follow from the item and from the number of earlier additions. That number
//! travels in bytes that Redis ignores. So a restored copy stays equal to its source, if both get
//! the same commands.
//!
//! | Redis's item | contents |
//! |---|---|
//! | 3 unsigned, a double | `k`, the width, the depth; the decay |
//! | a string | the buckets row by row: 4 bytes of fingerprint, 4 of count, little-endian |
//! | a string, `k` strings | the heap |
//!
//! The pieces have the buckets, and then the heap.

mod heap;

use flotilla_module::{
    Array, HeaderReader, HeaderWriter, Invalid, ItemReader, ItemWriter, Loaded, ModuleType,
    ModuleValue, Pieces,
};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::Shape;
use heap::{GROUP_SLOTS, Heap};

const BUCKET_BYTES: usize = size_of::<u64>();

/// The seed of the hash function for fingerprints.
const FINGERPRINT_SEED: u32 = 1919;

/// A list of the most frequent items.
#[derive(Clone, Debug)]
pub struct TopK {
    shape: Shape,
    decay: f64,
    heap: Heap,
    /// The wrapping number of additions.
    additions: u32,
    pieces: Pieces,
}

#[derive(Clone, Copy)]
struct Bucket {
    fingerprint: u32,
    count: u32,
}

/// A sequence of random numbers.
struct Random {
    seed: u64,
    drawn: u64,
}

impl TopK {
    /// The description of this type.
    pub const TYPE: ModuleType = ModuleType { name: "TopK-TYPE", version: 0, load, read_header };

    /// The shape with these dimensions; `None` if a list of `k` items can't have them.
    pub fn shape_of(k: u64, width: u64, depth: u64) -> Option<Shape> {
        let shape = Shape::new(width, depth, BUCKET_BYTES)?;
        Heap::fits(k, buckets(shape).len()).then_some(shape)
    }

    /// Whether a list can have this decay.
    pub fn is_decay(decay: f64) -> bool {
        decay > 0.0 && decay <= 1.0
    }

    /// The memory that an empty list takes, in bytes.
    pub fn memory_bytes(k: usize, shape: Shape) -> usize {
        Array::memory_bytes(buckets(shape).len()) + Heap::memory_bytes(k)
    }

    /// An empty list, whose shape comes from [`TopK::shape_of`].
    pub fn new(k: usize, shape: Shape, decay: f64) -> Self {
        let mut pieces = Pieces::default();
        Array::push_zeros(&mut pieces, buckets(shape).len());
        let heap = Heap::push_vacant(&mut pieces, buckets(shape), k);
        Self { shape, decay, heap, additions: 0, pieces }
    }

    /// Counts an item. Returns the item that it has expelled from the list, if any.
    pub fn add(&mut self, item: &[u8], increment: u32) -> Option<Vec<u8>> {
        let fingerprint = fingerprint_of(item);
        let seed = u64::from(self.additions) << u32::BITS | u64::from(fingerprint);
        let mut random = Random { seed, drawn: 0 };
        self.additions = self.additions.wrapping_add(1);

        let added = Bucket { fingerprint, count: increment };
        let mut estimate = 0;
        for cell in self.shape.cells_of(item) {
            let old = self.bucket(cell);
            let new = old.after(added, self.decay, &mut random);
            if new.fingerprint == fingerprint {
                estimate = estimate.max(new.count);
            }
            if new.to_bytes() != old.to_bytes() {
                buckets(self.shape).write(&mut self.pieces, cell * BUCKET_BYTES, &new.to_bytes());
            }
        }
        self.heap.offer(&mut self.pieces, item, fingerprint, estimate)
    }

    /// Whether the list has an item.
    pub fn contains(&self, item: &[u8]) -> bool {
        self.heap.position(&self.pieces, item, fingerprint_of(item)).is_some()
    }

    /// The estimate of an item's count.
    pub fn estimate(&self, item: &[u8]) -> u32 {
        let fingerprint = fingerprint_of(item);
        let buckets = self.shape.cells_of(item).map(|cell| self.bucket(cell));
        let own = buckets.filter(|bucket| bucket.fingerprint == fingerprint);
        let estimate = own.map(|bucket| bucket.count).fold(0, u32::max);
        // As in Redis, a listed item has no estimate below the lowest count of the list.
        if estimate < self.heap.lowest_count(&self.pieces) && self.contains(item) {
            return 0;
        }
        estimate
    }

    /// The listed items with their counts, the highest count first.
    pub fn list(&self) -> Vec<(&[u8], u32)> {
        let mut list: Vec<_> = self.heap.items(&self.pieces).filter(|it| it.1 > 0).collect();
        list.sort_by_key(|(_, count)| std::cmp::Reverse(*count));
        list
    }

    /// The most items of the list.
    pub fn k(&self) -> usize {
        self.heap.len()
    }

    /// The dimensions of the buckets.
    pub fn shape(&self) -> Shape {
        self.shape
    }

    /// The base of the probability with which another item lowers a count.
    pub fn decay(&self) -> f64 {
        self.decay
    }

    /// A bound on the bytes of items that each of so many additions copies or returns.
    pub fn copied_bytes_max(&self, additions: usize, item_bytes_max: usize) -> usize {
        self.heap.group_bytes_max() + additions.min(GROUP_SLOTS) * item_bytes_max
    }

    fn bucket(&self, cell: usize) -> Bucket {
        let word = u64::from_le_bytes(buckets(self.shape).read(&self.pieces, cell * BUCKET_BYTES));
        Bucket { fingerprint: word as u32, count: (word >> u32::BITS) as u32 }
    }

    fn numbers(&self) -> [u64; 3] {
        [self.k() as u64, self.shape.width.into(), self.shape.depth.into()]
    }

    fn write_parameters(&self, header: &mut HeaderWriter<'_>) {
        for number in self.numbers() {
            header.number(number);
        }
        header.double(self.decay);
    }
}

impl ModuleValue for TopK {
    fn module_type(&self) -> &'static ModuleType {
        &Self::TYPE
    }

    fn write_header(&self, header: &mut HeaderWriter<'_>) {
        self.write_parameters(header);
        header.number(self.additions.into());
        header.number(self.heap.group_bytes_max() as u64);
    }

    fn pieces(&self) -> &Pieces {
        &self.pieces
    }

    fn pieces_mut(&mut self) -> &mut Pieces {
        &mut self.pieces
    }

    fn saved_parts(&self) -> usize {
        self.pieces.len()
    }

    fn save(&self, part: usize, _key: &[u8], items: &mut dyn ItemWriter) {
        if part == 0 {
            for number in self.numbers() {
                items.unsigned(number);
            }
            items.double(self.decay);
        }
        let buckets = buckets(self.shape);
        if buckets.pieces().contains(&part) {
            buckets.save_piece(&self.pieces, part, items);
        } else {
            self.heap.save(&self.pieces, part, self.additions, items);
        }
    }

    fn contents_digest(&self) -> u64 {
        let mut contents = HeaderWriter::hashing();
        self.write_parameters(&mut contents);
        for piece in self.pieces.range(buckets(self.shape).pieces()) {
            contents.string(piece.bytes());
        }
        for (item, count) in self.heap.items(&self.pieces) {
            contents.string(item);
            contents.number(count.into());
        }
        contents.digest()
    }
}

impl Bucket {
    /// This bucket after an item has added its count.
    fn after(mut self, added: Self, decay: f64, random: &mut Random) -> Self {
        if self.count == 0 {
            return added;
        }
        if self.fingerprint == added.fingerprint {
            return Self { count: self.count.saturating_add(added.count), ..self };
        }
        let mut threshold = threshold_of(decay, self.count);
        for left in (1..=added.count).rev() {
            if threshold == 0 {
                break;
            }
            if random.next() <= threshold {
                self.count -= 1;
                if self.count == 0 {
                    return Self { count: left, ..added };
                }
                threshold = threshold_of(decay, self.count);
            }
        }
        self
    }

    fn to_bytes(self) -> [u8; BUCKET_BYTES] {
        (u64::from(self.count) << u32::BITS | u64::from(self.fingerprint)).to_le_bytes()
    }
}

impl Random {
    fn next(&mut self) -> u64 {
        self.drawn += 1;
        xxh3_64_with_seed(&self.drawn.to_le_bytes(), self.seed)
    }
}

/// The number that a random one does not exceed with the probability `decay ^ count`. Plain
/// products are the same on all platforms, unlike `powi`.
fn threshold_of(decay: f64, mut count: u32) -> u64 {
    let mut threshold = u64::MAX as f64;
    let mut square = decay;
    while count > 0 {
        // The result rounds to 0. Further squares could be subnormal, which is slow.
        if threshold * square < 1.0 {
            return 0;
        }
        if count % 2 == 1 {
            threshold *= square;
        }
        square *= square;
        count /= 2;
    }
    threshold as u64
}

fn fingerprint_of(item: &[u8]) -> u32 {
    murmur2::murmur2(item, FINGERPRINT_SEED)
}

fn buckets(shape: Shape) -> Array {
    Array::default().next(shape.cells() * BUCKET_BYTES)
}

fn load(version: u16, items: &mut dyn ItemReader) -> Loaded {
    if version != TopK::TYPE.version {
        return Err(Invalid);
    }
    let k = items.unsigned()?;
    let shape = TopK::shape_of(k, items.unsigned()?, items.unsigned()?).ok_or(Invalid)?;
    let decay = items.double()?;
    let mut pieces = Pieces::default();
    if !TopK::is_decay(decay) || Array::push(&mut pieces, items.string()?) != buckets(shape) {
        return Err(Invalid);
    }
    let (heap, additions) = Heap::load(&mut pieces, buckets(shape), k as usize, items)?;
    Ok(Box::new(TopK { shape, decay, heap, additions, pieces }))
}

fn read_header(header: &mut HeaderReader<'_>) -> Loaded {
    let k = header.number()?;
    let shape = TopK::shape_of(k, header.number()?, header.number()?).ok_or(Invalid)?;
    let decay = header.double()?;
    let additions = header.number()? as u32;
    let heap = Heap::after(buckets(shape), k as usize, header.number()? as usize);
    Ok(Box::new(TopK { shape, decay, heap, additions, pieces: Pieces::default() }))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn top_k(k: u64, width: u64, depth: u64) -> TopK {
        TopK::new(k as usize, TopK::shape_of(k, width, depth).expect("the shape is small"), 0.9)
    }

    #[test]
    fn list_finds_the_frequent_items_among_rare_ones() {
        let mut top = top_k(20, 100, 4);
        for round in 0..100 {
            for number in 0..20 {
                top.add(format!("frequent {number}").as_bytes(), 1);
                top.add(format!("rare {round} {number}").as_bytes(), 1);
            }
        }
        let list = top.list();
        assert_eq!(list.len(), 20);
        for (item, count) in list {
            assert!(item.starts_with(b"frequent") && (90..=100).contains(&count), "{count}");
            assert!(top.contains(item));
        }
    }

    #[test]
    fn repeated_item_takes_over_a_bucket_as_often_as_the_decay_predicts() {
        let mut additions = 0;
        for run in 0..50 {
            let mut top = top_k(1, 1, 1);
            top.add(b"old", 30);
            let item = format!("new {run}");
            while top.estimate(item.as_bytes()) == 0 {
                top.add(item.as_bytes(), 1);
                additions += 1;
            }
        }
        // The sum of `0.9 ^ -count` for the counts 1 to 30 is 226.
        assert!((200..250).contains(&(additions / 50)), "{additions}");
    }
}
