//! Stream ids, and an order-preserving variable-length encoding of numbers.
//!
//! A stream's trees compare their keys as bytes. In this encoding, sequences of numbers compare as
//! their bytes do, and each number has exactly one form. Snapshots store these bytes, and digests
//! cover them.
//!
//! | first byte | number |
//! |---|---|
//! | 0 to 247 | that byte |
//! | 247 + n | the next n bytes, 1 to 8, big-endian, as few as possible |

use std::fmt;

use smallvec::SmallVec;

/// The largest number that is encoded in one byte.
const ONE_BYTE_MAX: u8 = 247;

/// The id of an entry: the time at which it was added, and a sequence number within that time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct StreamId {
    /// Unix milliseconds.
    pub(crate) ms: u64,
    /// The sequence number within the millisecond.
    pub(crate) seq: u64,
}

impl StreamId {
    /// The length of the longest id as a text: two numbers of 20 digits, and a dash.
    pub(crate) const TEXT_BYTES_MAX: usize = 41;

    /// The lowest id, which no entry has.
    pub(crate) const ZERO: Self = Self { ms: 0, seq: 0 };

    /// The highest id.
    pub(crate) const MAX: Self = Self { ms: u64::MAX, seq: u64::MAX };

    /// The same text as `to_string`, in a fraction of the time.
    pub(crate) fn text(self, buffer: &mut [u8; Self::TEXT_BYTES_MAX]) -> &[u8] {
        let dash = put_digits(self.seq, buffer) - 1;
        buffer[dash] = b'-';
        let start = put_digits(self.ms, &mut buffer[..dash]);
        &buffer[start..]
    }

    /// The next higher id, if there is any.
    pub(crate) fn next(self) -> Option<Self> {
        match self.seq.checked_add(1) {
            Some(seq) => Some(Self { seq, ..self }),
            None => Some(Self { ms: self.ms.checked_add(1)?, seq: 0 }),
        }
    }

    /// The next lower id, if there is any.
    pub(crate) fn previous(self) -> Option<Self> {
        match self.seq.checked_sub(1) {
            Some(seq) => Some(Self { seq, ..self }),
            None => Some(Self { ms: self.ms.checked_sub(1)?, seq: u64::MAX }),
        }
    }
}

impl fmt::Display for StreamId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.ms, self.seq)
    }
}

/// Writes a decimal number at the end of `buffer`, and returns its start.
fn put_digits(mut number: u64, buffer: &mut [u8]) -> usize {
    let mut at = buffer.len();
    loop {
        at -= 1;
        buffer[at] = b'0' + (number % 10) as u8;
        number /= 10;
        if number == 0 {
            return at;
        }
    }
}

/// A sequence of encoded numbers.
pub(super) type Numbers = SmallVec<u8, NUMBERS_BYTES>;
const NUMBERS_BYTES: usize = 64;

/// Encodes numbers one after the other.
pub(super) fn write<const COUNT: usize>(numbers: [u64; COUNT]) -> Numbers {
    // A number takes at most nine bytes.
    const { assert!(9 * COUNT <= NUMBERS_BYTES) };
    let mut text = [0; NUMBERS_BYTES];
    let mut len = 0;
    for number in numbers {
        match u8::try_from(number) {
            Ok(byte) if byte <= ONE_BYTE_MAX => text[len] = byte,
            _ => {
                let unused = number.leading_zeros() as usize / 8;
                text[len] = ONE_BYTE_MAX + 8 - unused as u8;
                // A copy of fixed length is faster; the next number overwrites the excess.
                text[len + 1..len + 9].copy_from_slice(&(number << (8 * unused)).to_be_bytes());
                len += 8 - unused;
            }
        }
        len += 1;
    }
    Numbers::inline_with_length(text, len)
}

/// Decodes exactly `COUNT` numbers; `None` if the bytes are not an output of [`write()`].
pub(super) fn read<const COUNT: usize>(mut text: &[u8]) -> Option<[u64; COUNT]> {
    let mut numbers = [0; COUNT];
    for number in &mut numbers {
        let (&first, rest) = text.split_first()?;
        let len = usize::from(first.saturating_sub(ONE_BYTE_MAX));
        let (taken, rest) = rest.split_at_checked(len)?;
        let mut bytes = [0; 8];
        bytes[8 - len..].copy_from_slice(taken);
        *number = if len == 0 { first.into() } else { u64::from_be_bytes(bytes) };
        let is_shortest = len == 0 || (taken[0] != 0 && *number > ONE_BYTE_MAX.into());
        text = if is_shortest { rest } else { return None };
    }
    text.is_empty().then_some(numbers)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_have_the_order_of_their_texts() {
        let numbers = [0, 1, 247, 248, 255, 256, 65_535, 65_536, 1 << 56, u64::MAX];
        let texts = numbers.map(|number| write([number]));
        assert!(texts.windows(2).all(|pair| pair[0] < pair[1]), "{texts:?}");
        for number in numbers {
            assert_eq!(read(&write([number, 7])), Some([number, 7]));
        }
        for wrong in [&[][..], &[248], &[248, 3], &[249, 0, 255], &[5, 5]] {
            assert_eq!(read::<1>(wrong), None, "{wrong:?}");
        }
    }

    #[test]
    fn text_equals_the_displayed_id() {
        for id in [StreamId::ZERO, StreamId { ms: 1_200, seq: 10 }, StreamId::MAX] {
            assert_eq!(id.text(&mut [0; StreamId::TEXT_BYTES_MAX]), id.to_string().as_bytes());
        }
    }

    #[test]
    fn ids_follow_each_other() {
        let id = |ms, seq| StreamId { ms, seq };
        let pairs = [(id(0, 0), id(0, 1)), (id(4, u64::MAX), id(5, 0))];
        for (one, next) in pairs {
            assert_eq!((one.next(), next.previous()), (Some(next), Some(one)));
        }
        assert_eq!((StreamId::MAX.next(), StreamId::ZERO.previous()), (None, None));
    }
}
