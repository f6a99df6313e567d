//! The string encoding of a HyperLogLog, as in Redis, and the estimate of its count.
//!
//! The hash of an element selects a register, and raises it to one more than the number of trailing
//! zeros in the rest of the hash. `mod.rs` calls this file on every replica. The bytes come from
//! clients, so an invalid string must give an error, never a panic.
//!
//! | bytes | field |
//! |---|---|
//! | 4 | `HYLL` |
//! | 1 | 0: dense, 1: sparse |
//! | 3 | unused |
//! | 8 | the cached count, little-endian; the highest bit marks it as stale |
//! | … | 16,384 registers |
//!
//! Dense registers have 6 bits each, the lowest first. Sparse ones are runs:
//!
//! | bits | run |
//! |---|---|
//! | `00xxxxxx` | `x + 1` zeros |
//! | `01xxxxxx yyyyyyyy` | `xy + 1` zeros |
//! | `1vvvvvxx` | `x + 1` times the value `v + 1` |
//!
//! Runs are split and merged in the same order as in Redis, so that the same elements produce the
//! same string.
//!
//! The estimate uses only arithmetic that IEEE 754 defines to the last bit, so all replicas get the
//! same count.

use std::borrow::Cow;
use std::ops::Range;

/// Number of registers; the lowest 14 bits of an element's hash choose one.
pub(super) const REGISTERS: usize = 1 << INDEX_BITS;

const INDEX_BITS: u32 = 14;

/// The number of values that a register can have.
const VALUES: usize = 1 << 6;

/// The remaining bits of a hash, whose trailing zeros are counted.
const VALUE_BITS: u32 = 64 - INDEX_BITS;

/// The lengths of the header and of a whole dense string, in bytes.
const HEADER: usize = 16;
const DENSE_BYTES: usize = HEADER + REGISTERS * 6 / 8;

/// The offset of the byte that says whether a string is dense or sparse.
const ENCODING_AT: usize = 4;

/// The bit of the header's last byte that marks the cached count as stale.
const STALE: u8 = 0x80;

/// A sparse string that would exceed this many bytes becomes dense. This is the default of Redis's
/// `hll-sparse-max-bytes`.
const SPARSE_BYTES_MAX: usize = 3_000;

/// The longest runs, and the highest value of a sparse register.
const SHORT_ZEROS_MAX: usize = 64;
const VALUES_MAX: usize = 4;
const SPARSE_VALUE_MAX: u8 = 32;

/// A HyperLogLog string, copied on write.
#[derive(Clone, Debug)]
pub(super) struct Sketch<'a> {
    bytes: Cow<'a, [u8]>,
}

/// The string has a valid HyperLogLog header, but invalid registers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Corrupted;

/// The values of all registers.
pub(super) struct Registers(Box<[u8; REGISTERS]>);

/// The new bytes of a dense string around one register.
#[derive(Clone, Copy, Debug)]
pub(super) struct Patch {
    pub(super) offset: usize,
    pair: [u8; 2],
}

impl Patch {
    /// Two bytes, or one for the last register.
    pub(super) fn bytes(&self) -> &[u8] {
        &self.pair[..self.pair.len().min(DENSE_BYTES - self.offset)]
    }
}

/// A run of equal registers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Run {
    value: u8,
    len: usize,
    /// Bytes of the encoded run.
    bytes: usize,
}

impl Run {
    /// Decodes the run at the start of these bytes; `None` if they end too early.
    fn read(bytes: &[u8]) -> Option<Self> {
        let &first = bytes.first()?;
        Some(match first >> 6 {
            0 => Self { value: 0, len: usize::from(first) + 1, bytes: 1 },
            1 => {
                let len = usize::from(first & 0x3F) << 8 | usize::from(*bytes.get(1)?);
                Self { value: 0, len: len + 1, bytes: 2 }
            }
            _ => Self { value: (first >> 2 & 0x1F) + 1, len: usize::from(first & 3) + 1, bytes: 1 },
        })
    }

    /// Appends a run, unless the run is empty. A run of another value than 0 must be within
    /// [`VALUES_MAX`] and [`SPARSE_VALUE_MAX`].
    fn write(value: u8, len: usize, out: &mut Vec<u8>) {
        match (value, len) {
            (_, 0) => {}
            (0, ..=SHORT_ZEROS_MAX) => out.push(len as u8 - 1),
            (0, _) => out.extend_from_slice(&[0x40 | ((len - 1) >> 8) as u8, (len - 1) as u8]),
            _ => out.push(0x80 | (value - 1) << 2 | (len as u8 - 1)),
        }
    }
}

impl<'a> Sketch<'a> {
    /// An empty sketch.
    pub(super) fn new() -> Self {
        let mut bytes = b"HYLL\x01".to_vec();
        bytes.resize(HEADER, 0);
        Run::write(0, REGISTERS, &mut bytes);
        Self { bytes: bytes.into() }
    }

    /// Wraps a string; `None` if its header is invalid, or a dense string has the wrong length.
    /// Sparse runs are checked only when they are read.
    pub(super) fn open(bytes: impl Into<Cow<'a, [u8]>>) -> Option<Self> {
        let bytes = bytes.into();
        let (header, _) = bytes.split_at_checked(HEADER)?;
        let is_known = match header[ENCODING_AT] {
            0 => bytes.len() == DENSE_BYTES,
            form => form == 1,
        };
        (header.starts_with(b"HYLL") && is_known).then_some(Self { bytes })
    }

    /// The string as owned bytes.
    pub(super) fn into_bytes(self) -> Vec<u8> {
        self.bytes.into_owned()
    }

    pub(super) fn is_dense(&self) -> bool {
        self.bytes[ENCODING_AT] == 0
    }

    /// Whether the cached count is marked as stale.
    pub(super) fn is_count_stale(&self) -> bool {
        self.bytes[HEADER - 1] & STALE != 0
    }

    /// Raises a register to `value`. Returns whether the register was lower.
    pub(super) fn raise(&mut self, index: usize, value: u8) -> Result<bool, Corrupted> {
        if !self.is_dense() {
            if let Some(is_changed) = self.raise_sparse(index, value)? {
                return Ok(is_changed);
            }
            self.make_dense()?;
        }
        let Some(patch) = self.patch(index, value) else { return Ok(false) };
        self.apply(patch);
        Ok(true)
    }

    /// The patch that raises a register of a dense string to `value`, if the register is lower.
    pub(super) fn patch(&self, index: usize, value: u8) -> Option<Patch> {
        if self.dense(index) >= value {
            return None;
        }
        let offset = HEADER + index * 6 / 8;
        let shift = index * 6 % 8;
        let word = self.word_at(offset) & !(0x3F << shift) | u16::from(value) << shift;
        Some(Patch { offset, pair: word.to_le_bytes() })
    }

    /// Applies a patch that was made for the present bytes.
    pub(super) fn apply(&mut self, patch: Patch) {
        let new = patch.bytes();
        self.bytes.to_mut()[patch.offset..][..new.len()].copy_from_slice(new);
    }

    /// The value of a register of a dense string.
    fn dense(&self, index: usize) -> u8 {
        let offset = HEADER + index * 6 / 8;
        let shift = index * 6 % 8;
        (self.word_at(offset) >> shift & 0x3F) as u8
    }

    /// The two bytes at an offset, since a register may span two. The last register has only one.
    #[inline]
    fn word_at(&self, offset: usize) -> u16 {
        let next = self.bytes.get(offset + 1).copied().unwrap_or(0);
        u16::from_le_bytes([self.bytes[offset], next])
    }

    /// Raises a register of a sparse string. Returns whether the string changed, or `None` if the
    /// sparse form can't hold the result.
    fn raise_sparse(&mut self, index: usize, value: u8) -> Result<Option<bool>, Corrupted> {
        if value > SPARSE_VALUE_MAX {
            return Ok(None);
        }
        // Finds the run that has the register. `at` is its offset, `before` that of the previous
        // run, and `first` the index of its first register.
        let mut at = HEADER;
        let mut before = HEADER;
        let mut first = 0;
        let run = loop {
            let run = Run::read(&self.bytes[at..]).ok_or(Corrupted)?;
            if index < first + run.len {
                break run;
            }
            before = at;
            at += run.bytes;
            first += run.len;
        };
        if run.value >= value {
            return Ok(Some(false));
        }
        // The run becomes up to three: before the register, the register, and after it.
        let mut split = Vec::new();
        Run::write(run.value, index - first, &mut split);
        Run::write(value, 1, &mut split);
        Run::write(run.value, first + run.len - index - 1, &mut split);
        if split.len() > run.bytes && self.bytes.len() + split.len() - run.bytes > SPARSE_BYTES_MAX
        {
            return Ok(None);
        }
        let bytes = self.bytes.to_mut();
        bytes.splice(at..at + run.bytes, split);
        join_values(bytes, before);
        Ok(Some(true))
    }

    /// Converts the string to the dense form.
    pub(super) fn make_dense(&mut self) -> Result<(), Corrupted> {
        if self.is_dense() {
            return Ok(());
        }
        let mut registers = Registers::default();
        registers.merge(self).ok_or(Corrupted)?;
        let mut bytes = self.bytes[..HEADER].to_vec();
        bytes[ENCODING_AT] = 0;
        bytes.resize(DENSE_BYTES, 0);
        for (index, value) in registers.nonzero() {
            let at = HEADER + index * 6 / 8;
            let shift = index * 6 % 8;
            let [low, high] = (u16::from(value) << shift).to_le_bytes();
            bytes[at] |= low;
            if high != 0 {
                bytes[at + 1] |= high;
            }
        }
        self.bytes = bytes.into();
        Ok(())
    }

    /// Marks the cached count as stale.
    pub(super) fn invalidate_count(&mut self) {
        self.bytes.to_mut()[HEADER - 1] |= STALE;
    }

    /// The count that Redis has cached, unless a change has marked it as stale.
    pub(super) fn cached_count(&self) -> Option<u64> {
        let cached = self.bytes[8..HEADER].try_into().map(u64::from_le_bytes).ok()?;
        (cached >> 63 == 0).then_some(cached)
    }

    /// The estimated number of elements; `None` if the string is corrupted.
    pub(super) fn count(&self) -> Option<u64> {
        if let Some(cached) = self.cached_count() {
            return Some(cached);
        }
        let mut frequencies = [0; VALUES];
        if self.is_dense() {
            // Neighbours are often equal. With counters of their own, none waits for the other.
            let mut by_place = [[0; VALUES]; 4];
            for four in self.dense_registers() {
                by_place.iter_mut().zip(four).for_each(|(it, value)| it[usize::from(value)] += 1);
            }
            frequencies = std::array::from_fn(|value| by_place.iter().map(|it| it[value]).sum());
        } else {
            self.visit_runs(|range, value| frequencies[usize::from(value)] += range.len() as u32)?;
        }
        Some(estimate(&frequencies))
    }

    /// The whole string.
    pub(super) fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    /// The registers of a dense string, four at a time.
    fn dense_registers(&self) -> impl Iterator<Item = [u8; 4]> {
        self.bytes[HEADER..].as_chunks().0.iter().map(|&[low, middle, high]| {
            let word = u32::from_le_bytes([low, middle, high, 0]);
            [0, 6, 12, 18].map(|shift| (word >> shift & 0x3F) as u8)
        })
    }

    /// Visits the registers and the value of each run of a sparse string; `None` if the string is
    /// corrupted.
    fn visit_runs(&self, mut visit: impl FnMut(Range<usize>, u8)) -> Option<()> {
        let mut rest = &self.bytes[HEADER..];
        let mut first = 0;
        while !rest.is_empty() {
            let run = Run::read(rest).filter(|run| first + run.len <= REGISTERS)?;
            visit(first..first + run.len, run.value);
            rest = &rest[run.bytes..];
            first += run.len;
        }
        // The runs must cover all registers.
        (first == REGISTERS).then_some(())
    }
}

/// Merges neighbouring runs of equal value, from the offset `at` on. Like Redis, makes five steps.
fn join_values(bytes: &mut Vec<u8>, mut at: usize) {
    for _ in 0..5 {
        let Some(run) = Run::read(&bytes[at..]) else { return };
        let next = Run::read(&bytes[at + run.bytes..]);
        let joined = next.filter(|next| {
            run.value > 0 && next.value == run.value && run.len + next.len <= VALUES_MAX
        });
        if let Some(next) = joined {
            let mut whole = Vec::new();
            Run::write(run.value, run.len + next.len, &mut whole);
            // A run of a value other than 0 has one byte.
            bytes.splice(at..at + 2, whole);
        } else {
            at += run.bytes;
        }
    }
}

impl Default for Registers {
    fn default() -> Self {
        Self(Box::new([0; REGISTERS]))
    }
}

impl Registers {
    /// Raises each register to its value in `sketch`; `None` if the string is corrupted.
    pub(super) fn merge(&mut self, sketch: &Sketch<'_>) -> Option<()> {
        if sketch.is_dense() {
            for (own, theirs) in
                self.0.as_chunks_mut::<4>().0.iter_mut().zip(sketch.dense_registers())
            {
                *own = std::array::from_fn(|place| own[place].max(theirs[place]));
            }
            return Some(());
        }
        sketch
            .visit_runs(|range, value| self.0[range].iter_mut().for_each(|it| *it = value.max(*it)))
    }

    /// The indexes and values of the registers that are not 0.
    pub(super) fn nonzero(&self) -> impl Iterator<Item = (usize, u8)> {
        self.0.iter().copied().enumerate().filter(|&(_, value)| value > 0)
    }

    /// The estimated number of elements.
    pub(super) fn count(&self) -> u64 {
        let mut frequencies = [0; VALUES];
        self.0.iter().for_each(|&value| frequencies[usize::from(value)] += 1);
        estimate(&frequencies)
    }
}

/// Estimates the number of elements from the number of registers with each value [Ertl 2017,
/// arXiv:1702.01284, algorithm 6].
fn estimate(frequencies: &[u32; VALUES]) -> u64 {
    let total = REGISTERS as f64;
    let highest = VALUE_BITS as usize + 1;
    let mut sum = total * tau((total - f64::from(frequencies[highest])) / total);
    for &frequency in frequencies[1..highest].iter().rev() {
        sum = f64::midpoint(sum, f64::from(frequency));
    }
    sum += total * sigma(f64::from(frequencies[0]) / total);
    // One half divided by the logarithm of 2.
    const ALPHA: f64 = 0.721_347_520_444_481_7;
    (ALPHA * total * total / sum).round() as u64
}

/// The paper's σ, which corrects for the registers that are 0: sums its series until the sum stops
/// changing.
fn sigma(mut x: f64) -> f64 {
    if x >= 1.0 {
        return f64::INFINITY;
    }
    let mut factor = 1.0;
    let mut sum = x;
    loop {
        x *= x;
        let before = sum;
        sum += x * factor;
        factor += factor;
        if sum <= before {
            return sum;
        }
    }
}

/// The paper's τ, which corrects for the registers at the highest value.
fn tau(mut x: f64) -> f64 {
    if x <= 0.0 || x >= 1.0 {
        return 0.0;
    }
    let mut factor = 1.0;
    let mut sum = 1.0 - x;
    loop {
        x = x.sqrt();
        let before = sum;
        factor *= 0.5;
        sum -= (1.0 - x) * (1.0 - x) * factor;
        if sum >= before {
            return sum / 3.0;
        }
    }
}

/// The index of an element's register, and the value to which the element raises that register.
pub(super) fn register_of(element: &[u8]) -> (usize, u8) {
    let hash = hash_of(element);
    // The added bit ends the zeros of a hash that has no other.
    let value = (hash >> INDEX_BITS | 1 << VALUE_BITS).trailing_zeros() as u8 + 1;
    (hash as usize % REGISTERS, value)
}

/// MurmurHash64A with the seed of Redis.
fn hash_of(element: &[u8]) -> u64 {
    const SEED: u64 = 0xadc8_3b19;
    murmur2::murmur64a(element, SEED)
}
