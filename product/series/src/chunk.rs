//! A chunk: consecutive samples, compressed into one piece. The piece's tag is the first timestamp.
//!
//! | bytes | field, little-endian |
//! |---|---|
//! | 8 | the last timestamp |
//! | 8 | its distance from the previous one |
//! | 8 | the last value |
//! | 2 | the number of samples |
//! | 2 | the bits of the stream |
//! | 1 + 1 | the zeros before and behind the [window](crate::gorilla) |
//! | 2 | zero |
//! | 8 | the first value |
//! | … | the [stream](crate::gorilla), and zeros up to [`padded_len`] |
//!
//! Invariant: a chunk has at least one sample, and its bytes follow from its samples alone.

use flotilla_module::{Piece, Pieces};

use crate::Sample;
use crate::gorilla::{CODE_BYTES_MAX, State};

/// The bytes that each append changes.
const STATE_BYTES: usize = 32;
const STREAM_AT: usize = STATE_BYTES + size_of::<f64>();

/// With its reference count, a full chunk fills an allocation of 4 KiB.
pub(crate) const CHUNK_BYTES_MAX: usize = 4096 - 8;

/// A sample takes at least two bits.
pub(crate) const CHUNK_SAMPLES_MAX: usize = 4 * CHUNK_BYTES_MAX;

/// A chunk, with its decoded head.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Chunk<'a> {
    piece: &'a Piece,
    /// The state after the last sample.
    pub(crate) end: State,
    pub(crate) len: usize,
}

impl<'a> Chunk<'a> {
    #[inline]
    pub(crate) fn of(piece: &'a Piece) -> Self {
        let head: &[u8; STATE_BYTES] = piece.bytes().first_chunk().expect("a chunk has a head");
        let word = |number: usize| u64::from_le_bytes(head.as_chunks().0[number]);
        let [.., leading, trailing, _, _] = *head;
        let end = State {
            timestamp: word(0),
            distance: word(1),
            value_bits: word(2),
            leading,
            trailing,
            stream_bits: usize::from((word(3) >> 16) as u16),
        };
        Self { piece, end, len: usize::from(word(3) as u16) }
    }

    pub(crate) fn first(&self) -> Sample {
        let bits = self.piece.bytes()[STATE_BYTES..].first_chunk().expect("a chunk has a head");
        Sample { timestamp: self.piece.tag(), value: f64::from_le_bytes(*bits) }
    }

    /// The stream, with the zeros behind it.
    pub(crate) fn stream(&self) -> &'a [u8] {
        &self.piece.bytes()[STREAM_AT..]
    }

    /// The samples, in order.
    #[inline]
    pub(crate) fn samples(&self) -> impl Iterator<Item = Sample> + use<'a> {
        decode(self.first(), self.stream(), self.len)
    }
}

/// The samples of a stream that has `len` of them with the first one.
#[inline]
pub(crate) fn decode(first: Sample, stream: &[u8], len: usize) -> impl Iterator<Item = Sample> {
    let mut state = State::first(first);
    (0..len).map(move |number| {
        if number > 0 {
            state.decode(stream);
        }
        state.sample()
    })
}

/// Appends a later sample to the chunk at `index`. Returns false if the chunk is full.
#[inline]
pub(crate) fn append(pieces: &mut Pieces, index: usize, sample: Sample) -> bool {
    let Chunk { piece, mut end, len } = Chunk::of(pieces.at(index));
    let offset = STREAM_AT + end.stream_bits / 8;
    let mut tail = [0; CODE_BYTES_MAX];
    tail[0] = piece.bytes().get(offset).copied().unwrap_or(0);
    end.encode(sample, &mut tail);
    let used = used_len(&end);
    if used > CHUNK_BYTES_MAX {
        return false;
    }
    if used > piece.bytes().len() {
        let mut bytes = piece.bytes().to_vec();
        bytes.resize(padded_len(used), 0);
        pieces.replace(index, Piece::new(piece.tag(), &bytes));
    }
    pieces.write(index, offset, &tail[..used - offset]);
    pieces.write(index, 0, &head(&end, len + 1));
    true
}

/// Compresses samples with rising timestamps into chunks. All chunks but the last are full.
pub(crate) fn encode(mut samples: &[Sample]) -> Vec<Piece> {
    let mut pieces = Vec::new();
    while let Some(&first) = samples.first() {
        let mut bytes = [0; CHUNK_BYTES_MAX + CODE_BYTES_MAX];
        let mut end = State::first(first);
        let mut len = 1;
        for &sample in &samples[1..] {
            let tail = bytes[STREAM_AT + end.stream_bits / 8..].first_chunk_mut();
            let tail = tail.expect("the buffer has room for a code behind a full chunk");
            let before = *tail;
            let mut next = end;
            next.encode(sample, tail);
            if used_len(&next) > CHUNK_BYTES_MAX {
                *tail = before;
                break;
            }
            end = next;
            len += 1;
        }
        bytes[..STATE_BYTES].copy_from_slice(&head(&end, len));
        bytes[STATE_BYTES..STREAM_AT].copy_from_slice(&first.value.to_le_bytes());
        pieces.push(Piece::new(first.timestamp, &bytes[..padded_len(used_len(&end))]));
        samples = &samples[len..];
    }
    pieces
}

#[inline]
fn head(end: &State, len: usize) -> [u8; STATE_BYTES] {
    let window = u64::from(end.leading) | u64::from(end.trailing) << 8;
    let sizes = len as u64 | (end.stream_bits as u64) << 16 | window << 32;
    let words = [end.timestamp, end.distance, end.value_bits, sizes].map(u64::to_le_bytes);
    words.as_flattened().try_into().expect("the head has four words")
}

fn used_len(end: &State) -> usize {
    STREAM_AT + end.stream_bits.div_ceil(8)
}

/// The length of a chunk that uses so many bytes. Chunks grow by a quarter at most, in the steps
/// of an allocator's sizes.
fn padded_len(used: usize) -> usize {
    const COUNT_BYTES: usize = 8;
    const STEP_MIN: usize = 32;
    let allocated = used + COUNT_BYTES;
    let step = STEP_MIN.max(allocated.next_power_of_two() / 8);
    allocated.next_multiple_of(step) - COUNT_BYTES
}
