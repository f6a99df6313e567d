//! The count-min sketch [Cormode and Muthukrishnan 2005].
//!
//! An addition raises one counter of the item in each row. Other items share those counters, so the
//! lowest one is the best estimate, and is never too low.
//!
//! | Redis's item | contents |
//! |---|---|
//! | 3 unsigned | the width, the depth, and the sum of all increments |
//! | a string | the counters row by row, each in 4 bytes, little-endian |
//!
//! The header has the three numbers, and the pieces have the string.

use flotilla_module::{
    Array, HeaderReader, HeaderWriter, Invalid, ItemReader, ItemWriter, Loaded, ModuleType,
    ModuleValue, Piece, Pieces,
};

use crate::{Overflow, Shape};

const COUNTER_BYTES: usize = size_of::<u32>();

/// A count-min sketch.
#[derive(Clone, Debug)]
pub struct CountMin {
    shape: Shape,
    /// The wrapping sum of all increments.
    total: u64,
    pieces: Pieces,
}

impl CountMin {
    /// The description of this type.
    pub const TYPE: ModuleType = ModuleType { name: "CMSk-TYPE", version: 0, load, read_header };

    /// The shape with these dimensions; `None` if a sketch can't have them.
    pub fn shape_of(width: u64, depth: u64) -> Option<Shape> {
        Shape::new(width, depth, COUNTER_BYTES)
    }

    /// The shape in which an estimate exceeds its count by more than `error` times the total with
    /// at most this probability. Both numbers lie between 0 and 1.
    pub fn shape_for(error: f64, probability: f64) -> Option<Shape> {
        let width = (2.0 / error).ceil();
        // Redis rounds these logarithms to 32 bits, and only sketches of equal shape can merge.
        let depth = (libm::log10f(probability as f32) / libm::log10f(0.5)).ceil();
        Self::shape_of(width as u64, depth.max(1.0) as u64)
    }

    /// The memory that a sketch of this shape takes, in bytes.
    pub fn memory_bytes(shape: Shape) -> usize {
        Array::memory_bytes(counters(shape).len())
    }

    /// An empty sketch.
    pub fn new(shape: Shape) -> Self {
        let mut pieces = Pieces::default();
        Array::push_zeros(&mut pieces, counters(shape).len());
        Self { shape, total: 0, pieces }
    }

    /// The weighted sum of sketches, which must have this shape. Fails if a counter or the total
    /// would be negative or too large.
    pub fn merged(shape: Shape, sources: &[(&Self, i64)]) -> Result<Self, Overflow> {
        let mut total = 0;
        for &(source, weight) in sources {
            assert!(source.shape == shape, "the caller has compared the shapes");
            total = add_product(total, source.total.cast_signed(), weight)?;
        }
        let total = u64::try_from(total).map_err(|_| Overflow)?;
        let pieces = counters(shape).pieces().map(|position| merged_piece(sources, position));
        let mut merged = Self { shape, total, pieces: Pieces::default() };
        merged.pieces.splice(0..0, pieces.collect::<Result<_, _>>()?);
        Ok(merged)
    }

    /// Counts an item, and returns its new estimate. A counter stops at `u32::MAX`.
    pub fn add(&mut self, item: &[u8], increment: u64) -> u32 {
        self.total = self.total.wrapping_add(increment);
        let increment = u32::try_from(increment).unwrap_or(u32::MAX);
        let counters = counters(self.shape);
        let mut estimate = u32::MAX;
        for cell in self.shape.cells_of(item) {
            let count = self.counter(cell).saturating_add(increment);
            counters.write(&mut self.pieces, cell * COUNTER_BYTES, &count.to_le_bytes());
            estimate = estimate.min(count);
        }
        estimate
    }

    /// The estimate of an item's count.
    pub fn estimate(&self, item: &[u8]) -> u32 {
        self.shape.cells_of(item).map(|cell| self.counter(cell)).fold(u32::MAX, u32::min)
    }

    /// The dimensions.
    pub fn shape(&self) -> Shape {
        self.shape
    }

    /// The sum of all increments, which wraps around.
    pub fn total(&self) -> u64 {
        self.total
    }

    fn counter(&self, cell: usize) -> u32 {
        u32::from_le_bytes(counters(self.shape).read(&self.pieces, cell * COUNTER_BYTES))
    }

    fn numbers(&self) -> [u64; 3] {
        [self.shape.width.into(), self.shape.depth.into(), self.total]
    }
}

impl ModuleValue for CountMin {
    fn module_type(&self) -> &'static ModuleType {
        &Self::TYPE
    }

    fn write_header(&self, header: &mut HeaderWriter<'_>) {
        for number in self.numbers() {
            header.number(number);
        }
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
        }
        counters(self.shape).save_piece(&self.pieces, part, items);
    }
}

fn load(version: u16, items: &mut dyn ItemReader) -> Loaded {
    if version != CountMin::TYPE.version {
        return Err(Invalid);
    }
    let shape = CountMin::shape_of(items.unsigned()?, items.unsigned()?).ok_or(Invalid)?;
    let total = items.unsigned()?;
    let mut pieces = Pieces::default();
    if Array::push(&mut pieces, items.string()?) != counters(shape) {
        return Err(Invalid);
    }
    Ok(Box::new(CountMin { shape, total, pieces }))
}

fn read_header(header: &mut HeaderReader<'_>) -> Loaded {
    let shape = CountMin::shape_of(header.number()?, header.number()?).ok_or(Invalid)?;
    Ok(Box::new(CountMin { shape, total: header.number()?, pieces: Pieces::default() }))
}

fn counters(shape: Shape) -> Array {
    Array::default().next(shape.cells() * COUNTER_BYTES)
}

/// The weighted sum of the sources' pieces at one position.
fn merged_piece(sources: &[(&CountMin, i64)], position: usize) -> Result<Piece, Overflow> {
    let mut sums = Vec::new();
    for &(source, weight) in sources {
        let (counters, _) = source.pieces.at(position).bytes().as_chunks::<COUNTER_BYTES>();
        sums.resize(counters.len(), 0);
        for (sum, counter) in sums.iter_mut().zip(counters) {
            *sum = add_product(*sum, u32::from_le_bytes(*counter).into(), weight)?;
        }
    }
    if sums.iter().any(|sum| u32::try_from(*sum).is_err()) {
        return Err(Overflow);
    }
    let counters: Vec<_> = sums.iter().map(|sum| (*sum as u32).to_le_bytes()).collect();
    Ok(Piece::new(position as u64, counters.as_flattened()))
}

fn add_product(sum: i64, count: i64, weight: i64) -> Result<i64, Overflow> {
    count.checked_mul(weight).and_then(|product| sum.checked_add(product)).ok_or(Overflow)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn merge_equals_a_sketch_of_the_weighted_additions() {
        let shape = CountMin::shape_of(1_500, 3).expect("the shape is small");
        let [mut one, mut other, mut expected] = [(); 3].map(|()| CountMin::new(shape));
        for number in 0..500_u64 {
            let item = number.to_le_bytes();
            one.add(&item, number + 1);
            other.add(&item, 2);
            expected.add(&item, 2 * number);
        }
        let merged =
            CountMin::merged(shape, &[(&other, -1), (&one, 2)]).expect("no sum is below 0");
        assert_eq!(merged.contents_digest(), expected.contents_digest());
        assert_eq!(CountMin::merged(shape, &[(&one, 1), (&other, -1)]).err(), Some(Overflow));
    }
}
