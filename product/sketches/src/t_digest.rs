//! The merging t-digest [Dunning and Ertl 2019].
//!
//! A *centroid* stands for neighbouring observations, by their mean and their number, its *weight*.
//! An addition only appends an observation. Once the digest is full, a *compression* sorts all
//! centroids and merges neighbours. Centroids stay light near both ends, so the estimates are best
//! there. A read compresses a copy, the [`Summary`], and changes nothing.
//!
//! | Redis's item | contents |
//! |---|---|
//! | 3 doubles | the compression, the minimum, the maximum |
//! | 4 signed | the capacity; the numbers of merged and of unmerged centroids; the compressions |
//! | 2 doubles | the merged and the unmerged weight |
//! | doubles | the means of the merged centroids in ascending order, and then their weights |
//!
//! That format has no room for unmerged centroids. We save those among the merged ones, without a
//! compression. So a restored copy stays equal to its source, if both get the same commands.
//!
//! | pieces | contents, as little-endian doubles |
//! |---|---|
//! | an array | the mean and the weight of each centroid, in any order |
//! | each further one | [`PIECE_OBSERVATIONS`] appended observations, padded with zeros |

mod summary;

use std::sync::{Arc, OnceLock};

use flotilla_module::{
    Array, HeaderReader, HeaderWriter, Invalid, ItemReader, ItemWriter, Loaded, ModuleType,
    ModuleValue, Piece, Pieces,
};

use crate::Overflow;
pub use summary::Summary;
use summary::{Centroid, compress, sort};

const DOUBLE_BYTES: usize = size_of::<f64>();
const CENTROID_BYTES: usize = 2 * DOUBLE_BYTES;
const PIECE_OBSERVATIONS: usize = 32;

/// A digest is compressed and saved in one step, which this limit keeps to tens of milliseconds.
const COMPRESSION_MAX: u64 = 100_000;

/// Weights are doubles, which are exact up to here.
const WEIGHT_MAX: u64 = 1 << f64::MANTISSA_DIGITS;

/// A t-digest.
#[derive(Clone, Debug)]
pub struct TDigest {
    compression: u64,
    min: f64,
    max: f64,
    counts: Counts,
    /// The number of centroids in the array.
    array_len: usize,
    pieces: Pieces,
    /// A cache for reads, which each change empties.
    summary: OnceLock<Arc<Summary>>,
}

/// The statistics of a digest.
#[derive(Clone, Copy, Debug, Default)]
pub struct Counts {
    /// The centroids that the last compression has left.
    pub merged: u64,
    /// The centroids and observations that have come since.
    pub unmerged: u64,
    /// The weight of the merged centroids.
    pub merged_weight: u64,
    /// The weight of the others.
    pub unmerged_weight: u64,
    /// The wrapping number of compressions.
    pub compressions: u64,
}

impl TDigest {
    /// The description of this type.
    pub const TYPE: ModuleType = ModuleType { name: "TDIS-TYPE", version: 0, load, read_header };

    /// A bound on the bytes that one centroid takes during any operation, with all its copies.
    pub const WORKING_BYTES_PER_CENTROID: usize = 4 * CENTROID_BYTES;

    /// An empty digest; `None` if the compression is 0 or too high.
    pub fn new(compression: u64) -> Option<Self> {
        (1..=COMPRESSION_MAX).contains(&compression).then(|| Self::empty(compression))
    }

    fn empty(compression: u64) -> Self {
        Self {
            compression,
            min: f64::MAX,
            max: f64::MIN,
            counts: Counts::default(),
            array_len: 0,
            pieces: Pieces::default(),
            summary: OnceLock::new(),
        }
    }

    /// An empty digest with the same compression.
    pub fn emptied(&self) -> Self {
        Self::empty(self.compression)
    }

    /// Adds finite observations, or none of them.
    pub fn add(&mut self, observations: &[f64]) -> Result<(), Overflow> {
        self.check_room(observations.len() as u64)?;
        self.summary.take();
        for &observation in observations {
            if self.is_full() {
                let mut centroids = self.centroids();
                self.compress(&mut centroids);
                self.store(&centroids);
            }
            self.append(observation);
        }
        Ok(())
    }

    /// Adds the observations of another digest, or none of them.
    pub fn merge(&mut self, source: &Self) -> Result<(), Overflow> {
        self.check_room(source.weight())?;
        self.summary.take();
        let mut centroids = self.centroids();
        self.compress(&mut centroids);
        for &centroid in source.summary().centroids() {
            if self.is_full() {
                self.compress(&mut centroids);
            }
            centroids.push(centroid);
            self.count_in(centroid);
        }
        self.store(&centroids);
        Ok(())
    }

    fn append(&mut self, observation: f64) {
        let number = self.len() - self.array_len;
        let position = self.array().pieces().end + number / PIECE_OBSERVATIONS;
        if position == self.pieces.len() {
            self.pieces.push(Piece::new(position as u64, &[0; PIECE_OBSERVATIONS * DOUBLE_BYTES]));
        }
        let offset = number % PIECE_OBSERVATIONS * DOUBLE_BYTES;
        self.pieces.write(position, offset, &observation.to_le_bytes());
        self.count_in(Centroid { mean: observation, weight: 1.0 });
    }

    fn count_in(&mut self, centroid: Centroid) {
        self.counts.unmerged += 1;
        self.counts.unmerged_weight += centroid.weight as u64;
        // `f64::min` may return either of 0 and -0.
        if centroid.mean < self.min {
            self.min = centroid.mean;
        }
        if centroid.mean > self.max {
            self.max = centroid.mean;
        }
    }

    /// Compresses a list of all centroids, which the caller then stores.
    fn compress(&mut self, centroids: &mut Vec<Centroid>) {
        if self.weight() <= 1 {
            return;
        }
        // A loaded digest may need the compression even without unmerged centroids.
        compress(centroids, self.compression);
        self.counts = Counts {
            merged: centroids.len() as u64,
            merged_weight: self.weight(),
            compressions: self.counts.compressions.wrapping_add(self.counts.unmerged.min(1)),
            ..Counts::default()
        };
    }

    /// Replaces all pieces with an array of these centroids.
    fn store(&mut self, centroids: &[Centroid]) {
        let doubles = centroids.iter().map(|it| [it.mean, it.weight].map(f64::to_le_bytes));
        let doubles: Vec<_> = doubles.collect();
        self.pieces.splice(0..self.pieces.len(), Vec::new());
        Array::push(&mut self.pieces, doubles.as_flattened().as_flattened());
        self.array_len = centroids.len();
    }

    /// The compressed centroids, which answer all estimates.
    pub fn summary(&self) -> &Summary {
        self.summary.get_or_init(|| Arc::new(Summary::new(self.centroids(), self.compression)))
    }

    /// The parameter that bounds the number of centroids, and so sets the accuracy.
    pub fn compression(&self) -> u64 {
        self.compression
    }

    /// The number of centroids for which Redis has room.
    pub fn capacity(&self) -> usize {
        6 * self.compression as usize + 10
    }

    /// The memory that Redis reports for a digest of this capacity, in bytes.
    pub fn reported_bytes(&self) -> usize {
        size_of::<u64>() + self.capacity() * CENTROID_BYTES
    }

    /// The number of centroids, merged or not.
    pub fn len(&self) -> usize {
        (self.counts.merged + self.counts.unmerged) as usize
    }

    /// Whether the digest has no observation.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Whether the digest is compressed while it takes so many further observations.
    pub fn is_compressed_by(&self, observations: usize) -> bool {
        self.len() + observations >= self.capacity()
    }

    /// The number of observations.
    pub fn weight(&self) -> u64 {
        self.counts.merged_weight + self.counts.unmerged_weight
    }

    /// The statistics.
    pub fn counts(&self) -> Counts {
        self.counts
    }

    /// The lowest observation, or NaN.
    pub fn min(&self) -> f64 {
        if self.is_empty() { f64::NAN } else { self.min }
    }

    /// The highest observation, or NaN.
    pub fn max(&self) -> f64 {
        if self.is_empty() { f64::NAN } else { self.max }
    }

    fn is_full(&self) -> bool {
        self.is_compressed_by(1)
    }

    fn check_room(&self, weight: u64) -> Result<(), Overflow> {
        if weight > WEIGHT_MAX - self.weight() { Err(Overflow) } else { Ok(()) }
    }

    fn array(&self) -> Array {
        Array::default().next(self.array_len * CENTROID_BYTES)
    }

    /// All centroids, in any order.
    fn centroids(&self) -> Vec<Centroid> {
        let pieces = self.pieces.range(0..self.pieces.len());
        let words = pieces.flat_map(|piece| piece.bytes().as_chunks::<DOUBLE_BYTES>().0);
        let mut doubles = words.map(|word| f64::from_le_bytes(*word));
        let mut next = || doubles.next().expect("the pieces have all counted centroids");
        let centroids = (0..self.len()).map(|number| {
            let mean = next();
            let weight = if number < self.array_len { next() } else { 1.0 };
            Centroid { mean, weight }
        });
        centroids.collect()
    }
}

impl ModuleValue for TDigest {
    fn module_type(&self) -> &'static ModuleType {
        &Self::TYPE
    }

    fn write_header(&self, header: &mut HeaderWriter<'_>) {
        header.number(self.compression);
        header.double(self.min);
        header.double(self.max);
        header.number(self.counts.merged);
        header.number(self.counts.unmerged);
        header.number(self.counts.merged_weight);
        header.number(self.counts.unmerged_weight);
        header.number(self.counts.compressions);
        header.number(self.array_len as u64);
    }

    fn pieces(&self) -> &Pieces {
        &self.pieces
    }

    fn pieces_mut(&mut self) -> &mut Pieces {
        &mut self.pieces
    }

    fn saved_parts(&self) -> usize {
        1
    }

    fn save(&self, _part: usize, _key: &[u8], items: &mut dyn ItemWriter) {
        let mut centroids = self.centroids();
        sort(&mut centroids);
        items.double(self.compression as f64);
        items.double(self.min);
        items.double(self.max);
        items.unsigned(self.capacity() as u64);
        items.unsigned(centroids.len() as u64);
        items.unsigned(0);
        items.unsigned(self.counts.compressions);
        items.double(self.weight() as f64);
        items.double(0.0);
        for centroid in &centroids {
            items.double(centroid.mean);
        }
        for centroid in &centroids {
            items.double(centroid.weight);
        }
    }

    fn contents_digest(&self) -> u64 {
        let mut contents = HeaderWriter::hashing();
        contents.number(self.compression);
        for centroid in self.summary().centroids() {
            contents.double(centroid.mean);
            contents.double(centroid.weight);
        }
        contents.digest()
    }
}

fn read_header(header: &mut HeaderReader<'_>) -> Loaded {
    let mut digest = TDigest::new(header.number()?).ok_or(Invalid)?;
    digest.min = header.double()?;
    digest.max = header.double()?;
    digest.counts = Counts {
        merged: header.number()?,
        unmerged: header.number()?,
        merged_weight: header.number()?,
        unmerged_weight: header.number()?,
        compressions: header.number()?,
    };
    digest.array_len = header.number()? as usize;
    Ok(Box::new(digest))
}

fn load(version: u16, items: &mut dyn ItemReader) -> Loaded {
    if version != TDigest::TYPE.version {
        return Err(Invalid);
    }
    let mut digest = TDigest::new(items.double()? as u64).ok_or(Invalid)?;
    let min = items.double()?;
    let _max = items.double()?;
    let _capacity = items.unsigned()?;
    let merged = items.unsigned()?;
    let unmerged = items.unsigned()?;
    let compressions = items.unsigned()?;
    let _merged_weight = items.double()?;
    let _unmerged_weight = items.double()?;
    if merged > digest.capacity() as u64 {
        return Err(Invalid);
    }
    let means = (0..merged).map(|_| items.double()).collect::<Result<Vec<_>, _>>()?;
    let centroids = means.into_iter().map(|mean| Ok(Centroid { mean, weight: items.double()? }));
    let mut centroids = centroids.collect::<Result<Vec<_>, Invalid>>()?;
    // Redis never merges a single observation, and saves that observation only as the minimum.
    if merged == 0 && unmerged == 1 {
        centroids.push(Centroid { mean: min, weight: 1.0 });
    }
    for &centroid in &centroids {
        let is_whole = centroid.weight >= 1.0 && centroid.weight.fract() == 0.0;
        if !is_whole || !centroid.mean.is_finite() {
            return Err(Invalid);
        }
        digest.check_room(centroid.weight as u64).map_err(|_| Invalid)?;
        digest.count_in(centroid);
    }
    digest.counts = Counts {
        merged: centroids.len() as u64,
        merged_weight: digest.weight(),
        compressions,
        ..Counts::default()
    };
    digest.store(&centroids);
    Ok(Box::new(digest))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A digest of the numbers below 10,007 that `is_taken` selects, in a scattered order.
    fn scattered(is_taken: fn(u32) -> bool) -> TDigest {
        let numbers = (0..10_007).map(|step| step * 3_571 % 10_007).filter(|it| is_taken(*it));
        let mut digest = TDigest::empty(100);
        digest.add(&numbers.map(f64::from).collect::<Vec<_>>()).expect("the weight is low");
        digest
    }

    #[test]
    fn estimates_of_merged_digests_are_within_one_percent() {
        let mut digest = scattered(|number| number % 3 == 0);
        digest.merge(&scattered(|number| number % 3 > 0)).expect("the weight is low");
        assert_eq!((digest.weight(), digest.min(), digest.max()), (10_007, 0.0, 10_006.0));
        assert!(digest.len() < digest.capacity());
        for share in [0.001, 0.01, 0.1, 0.5, 0.9, 0.99, 0.999] {
            let exact = share * 10_007.0;
            assert!((digest.summary().quantile(share) - exact).abs() < 100.0, "{share}");
            assert!((digest.summary().cdf(exact) - share).abs() < 0.01, "{share}");
        }
    }

    #[test]
    fn read_sees_each_earlier_change() {
        let mut digest = TDigest::empty(100);
        for highest in [1.0, 2.0] {
            digest.add(&[highest]).expect("the weight is low");
            assert!(digest.summary().quantile(1.0).total_cmp(&highest).is_eq());
        }
        digest.merge(&scattered(|number| number == 7)).expect("the weight is low");
        assert!(digest.summary().quantile(1.0).total_cmp(&7.0).is_eq());
    }

    #[test]
    fn extreme_observations_leave_finite_means() {
        let mut digest = TDigest::empty(1);
        digest.add(&[f64::MIN, f64::MAX].repeat(50)).expect("the weight is low");
        assert!(digest.centroids().iter().all(|centroid| centroid.mean.is_finite()));
    }

    #[test]
    fn merge_fails_before_the_weight_is_inexact() {
        let mut digest = scattered(|number| number == 0);
        while digest.merge(&digest.clone()).is_ok() {}
        assert_eq!(digest.weight(), WEIGHT_MAX);
        assert_eq!(digest.add(&[1.0]), Err(Overflow));
    }
}
