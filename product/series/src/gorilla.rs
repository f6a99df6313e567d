//! The compression of samples [Gorilla §4.1], in the variant that Redis stores.
//!
//! A stream has one code for each sample after the first. Bits fill each byte from its lowest bit.
//! A code begins with the change of the distance between timestamps:
//!
//! | bits | change |
//! |---|---|
//! | `0` | none |
//! | `10`, `110`, `1110`, `11110`, `111110` | a signed number of 5, 8, 11, 15 or 32 bits follows |
//! | `111111` | a number of 64 bits follows |
//!
//! The XOR of the value with the previous one follows. Its *window* is the run of bits that is
//! stored, between leading and trailing zeros.
//!
//! | bits | XOR |
//! |---|---|
//! | `0` | zero |
//! | `10` | the bits of the previous window follow |
//! | `11` | 5 bits count the leading zeros, 6 bits have the window's width less 1, its bits follow |

use crate::Sample;

/// The widths of a change of distance, by the number of ones that announce the change.
const CHANGE_WIDTHS: [u32; 7] = [0, 5, 8, 11, 15, 32, 64];
const ONES_MAX: u32 = CHANGE_WIDTHS.len() as u32 - 1;

const LEADING_BITS: u32 = 5;
const WIDTH_BITS: u32 = 6;
const LEADING_MAX: u32 = (1 << LEADING_BITS) - 1;

/// The most bytes that one code touches, with the words that its writer fills with zeros.
pub(crate) const CODE_BYTES_MAX: usize = 32;

/// The state of an encoder or a decoder after a sample.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct State {
    pub(crate) timestamp: u64,
    /// The distance from the previous timestamp.
    pub(crate) distance: u64,
    pub(crate) value_bits: u64,
    /// The zeros before and behind the window. Together they are at most 64.
    pub(crate) leading: u8,
    pub(crate) trailing: u8,
    /// The length of the stream so far.
    pub(crate) stream_bits: usize,
}

impl State {
    /// The state after the first sample, which has no code.
    pub(crate) fn first(sample: Sample) -> Self {
        Self {
            timestamp: sample.timestamp,
            distance: 0,
            value_bits: sample.value.to_bits(),
            leading: 32,
            trailing: 32,
            stream_bits: 0,
        }
    }

    pub(crate) fn sample(&self) -> Sample {
        Sample { timestamp: self.timestamp, value: f64::from_bits(self.value_bits) }
    }

    /// Writes the code of the next sample. `tail` is the stream from the byte of its next bit on,
    /// and has only zeros from that bit on.
    #[inline]
    pub(crate) fn encode(&mut self, sample: Sample, tail: &mut [u8; CODE_BYTES_MAX]) {
        let skipped_bits = self.stream_bits % 8;
        let mut writer = Writer { bytes: tail, position: skipped_bits };
        self.encode_timestamp(sample.timestamp, &mut writer);
        self.encode_value(sample.value.to_bits(), &mut writer);
        self.stream_bits += writer.position - skipped_bits;
    }

    #[inline]
    fn encode_timestamp(&mut self, timestamp: u64, writer: &mut Writer<'_>) {
        let distance = timestamp - self.timestamp;
        let change = distance.wrapping_sub(self.distance);
        self.timestamp = timestamp;
        self.distance = distance;
        if change == 0 {
            writer.position += 1;
            return;
        }
        let fits = |ones: &u32| sign_extended(change, CHANGE_WIDTHS[*ones as usize]) == change;
        let ones = (1..ONES_MAX).find(fits).unwrap_or(ONES_MAX);
        writer.write((1 << ones) - 1, ONES_MAX.min(ones + 1));
        writer.write(change, CHANGE_WIDTHS[ones as usize]);
    }

    #[inline]
    fn encode_value(&mut self, value_bits: u64, writer: &mut Writer<'_>) {
        let xor = value_bits ^ self.value_bits;
        self.value_bits = value_bits;
        if xor == 0 {
            writer.position += 1;
            return;
        }
        let leading = xor.leading_zeros().min(LEADING_MAX);
        let trailing = xor.trailing_zeros();
        let width = u64::BITS - leading - trailing;
        let fits_window = leading >= self.leading.into() && trailing >= self.trailing.into();
        if fits_window && self.window_width() < LEADING_BITS + WIDTH_BITS + width {
            writer.write(0b01, 2);
        } else {
            let head = 0b11 | leading << 2 | (width - 1) << (2 + LEADING_BITS);
            writer.write(head.into(), 2 + LEADING_BITS + WIDTH_BITS);
            self.leading = leading as u8;
            self.trailing = trailing as u8;
        }
        writer.write(xor >> self.trailing, self.window_width());
    }

    /// Reads the code of the next sample. Any bytes give some sample, and zeros follow the stream.
    #[inline]
    pub(crate) fn decode(&mut self, stream: &[u8]) {
        let ones = self.peek(stream).trailing_ones().min(ONES_MAX);
        self.stream_bits += ONES_MAX.min(ones + 1) as usize;
        if ones > 0 {
            let width = CHANGE_WIDTHS[ones as usize];
            let change = sign_extended(self.read(stream, width), width);
            self.distance = self.distance.wrapping_add(change);
        }
        self.timestamp = self.timestamp.wrapping_add(self.distance);

        let head = self.peek(stream) as u32;
        if head & 1 == 0 {
            self.stream_bits += 1;
            return;
        }
        self.stream_bits += 2;
        if head & 2 != 0 {
            let leading = head >> 2 & LEADING_MAX;
            let width = (head >> (2 + LEADING_BITS)) % u64::BITS + 1;
            self.leading = leading as u8;
            self.trailing = u64::BITS.saturating_sub(leading + width) as u8;
            self.stream_bits += (LEADING_BITS + WIDTH_BITS) as usize;
        }
        self.value_bits ^= self.read(stream, self.window_width()) << self.trailing;
    }

    fn window_width(&self) -> u32 {
        u64::BITS - u32::from(self.leading + self.trailing)
    }

    #[inline]
    fn read(&mut self, stream: &[u8], width: u32) -> u64 {
        let bits = self.peek(stream) & mask(width);
        self.stream_bits += width as usize;
        bits
    }

    /// The next 64 bits of the stream.
    #[inline]
    fn peek(&self, stream: &[u8]) -> u64 {
        let rest = stream.get(self.stream_bits / 8..).unwrap_or_default();
        let bytes = rest.first_chunk().copied().unwrap_or_else(|| padded(rest));
        (u128::from_le_bytes(bytes) >> (self.stream_bits % 8)) as u64
    }
}

/// Writes bits over zeros.
struct Writer<'a> {
    bytes: &'a mut [u8; CODE_BYTES_MAX],
    /// The number of the next bit.
    position: usize,
}

impl Writer<'_> {
    /// Writes the lowest `width` bits of a number.
    #[inline]
    fn write(&mut self, bits: u64, width: u32) {
        let word: &mut [u8; 16] = self.bytes[self.position / 8..]
            .first_chunk_mut()
            .expect("the last field of a code begins within its first 16 bytes");
        let shifted = u128::from(bits & mask(width)) << (self.position % 8);
        *word = (u128::from_le_bytes(*word) | shifted).to_le_bytes();
        self.position += width as usize;
    }
}

#[cold]
fn padded(bytes: &[u8]) -> [u8; 16] {
    let mut padded = [0; 16];
    padded[..bytes.len()].copy_from_slice(bytes);
    padded
}

/// A number whose lowest `width` bits are set.
#[inline]
fn mask(width: u32) -> u64 {
    u64::MAX.unbounded_shr(u64::BITS - width)
}

/// The lowest `width` bits of a number, as a signed number.
#[inline]
fn sign_extended(bits: u64, width: u32) -> u64 {
    let unused = u64::BITS - width;
    ((bits << unused).cast_signed() >> unused).cast_unsigned()
}
