//! A series as Redis stores it, in files and in the payloads of `DUMP`.
//!
//! | items | contents |
//! |---|---|
//! | 4 | the key's name, retention, chunk size, options: 1 uncompressed, 2 compressed |
//! | 3 | the last timestamp and value, and the number of samples |
//! | 1 | the duplicate policy, or 0 |
//! | 1 or 2 | 0, or 1 and the source |
//! | 2 | the ignored time and value; from version 8 on |
//! | 1 + … | the number of labels, and their names and values |
//! | 1 + … | the number of [rules](crate::header), and each rule |
//! | 1 + … | the number of chunks, at least 1, and each chunk |
//!
//! An uncompressed chunk has its first timestamp, its number of samples, its size, and a string of
//! timestamps and values, each in 8 little-endian bytes. A compressed chunk has its size, its
//! number of samples, the bits of its [stream](crate::gorilla), its first value and timestamp, the
//! encoder's last state, and the stream in whole words.
//!
//! Loading decodes and checks all samples, and cuts them into chunks anew.

use flotilla_module::{Invalid, ItemReader, ItemWriter, Loaded};

use crate::chunk::{self, Chunk};
use crate::gorilla::State;
use crate::header::{FieldReader, FieldWriter, read_rules, write_rules, write_source};
use crate::samples::Samples;
use crate::{Sample, Series, Settings, TIMESTAMP_MAX, canonical};

/// The version of RedisTimeSeries 1.12 and of Redis 8.
pub(crate) const VERSION: u16 = 8;
/// The version of RedisTimeSeries 1.8 and 1.10, which lack only `IGNORE`.
const OLDEST_VERSION: u16 = 7;

const UNCOMPRESSED: u64 = 1;
const COMPRESSED: u64 = 2;

/// The bytes of an uncompressed sample.
const SAMPLE_BYTES: usize = 16;
/// The shortest code of a compressed sample.
const CODE_BITS_MIN: usize = 2;

/// Loading compresses its samples whenever so many have gathered.
const GATHERED_SAMPLES_MAX: usize = 1 << 16;

impl FieldWriter for &mut dyn ItemWriter {
    fn number(&mut self, number: u64) {
        self.unsigned(number);
    }

    fn double(&mut self, double: f64) {
        (**self).double(canonical(double));
    }

    fn string(&mut self, string: &[u8]) {
        (**self).string(string);
    }
}

impl FieldReader for &mut dyn ItemReader {
    fn number(&mut self) -> Result<u64, Invalid> {
        self.unsigned()
    }

    fn double(&mut self) -> Result<f64, Invalid> {
        (**self).double()
    }

    fn string(&mut self) -> Result<Box<[u8]>, Invalid> {
        (**self).string().map(Box::from)
    }
}

/// Saves all but the chunks. An empty series gets the empty chunk that Redis expects.
pub(crate) fn save_head(series: &Series, key: &[u8], mut writer: &mut dyn ItemWriter) {
    let Series { settings, samples, .. } = series;
    let last = series.last().unwrap_or_default();
    writer.string(key);
    writer.unsigned(settings.retention_ms);
    writer.unsigned(settings.chunk_bytes);
    writer.unsigned(if settings.is_compressed { COMPRESSED } else { UNCOMPRESSED });
    writer.unsigned(last.timestamp);
    writer.double(last.value);
    writer.unsigned(samples.len);
    writer.unsigned(settings.duplicate_policy.map_or(0, |it| it as u64));
    write_source(series, &mut writer);
    writer.unsigned(settings.ignored.0);
    writer.double(settings.ignored.1);
    writer.unsigned(series.labels().count() as u64);
    for (name, value) in series.labels() {
        writer.string(name);
        writer.string(value);
    }
    write_rules(&series.rules, &mut writer);
    writer.unsigned(samples.chunk_count().max(1) as u64);
    if samples.len > 0 {
        return;
    }
    // Redis adds the first sample to this chunk, so the chunk needs room for one.
    if settings.is_compressed {
        save_compressed(0, last, &State::first(last), &[0; SAMPLE_BYTES], writer);
    } else {
        save_uncompressed(0, 0, &[0; SAMPLE_BYTES], writer);
    }
}

pub(crate) fn save_chunk(series: &Series, chunk: &Chunk<'_>, writer: &mut dyn ItemWriter) {
    if series.settings.is_compressed {
        return save_compressed(chunk.len, chunk.first(), &chunk.end, chunk.stream(), writer);
    }
    let words = chunk.samples().flat_map(|it| [it.timestamp, it.value.to_bits()]);
    let bytes: Vec<u8> = words.flat_map(u64::to_le_bytes).collect();
    save_uncompressed(chunk.len, chunk.first().timestamp, &bytes, writer);
}

fn save_compressed(
    len: usize,
    first: Sample,
    end: &State,
    stream: &[u8],
    writer: &mut dyn ItemWriter,
) {
    let sizes = [stream.len(), len, end.stream_bits].map(|it| it as u64);
    let first = [first.value.to_bits(), first.timestamp];
    let last =
        [end.timestamp, end.distance, end.value_bits, end.leading.into(), end.trailing.into()];
    for number in sizes.into_iter().chain(first).chain(last) {
        writer.unsigned(number);
    }
    writer.string(stream);
}

fn save_uncompressed(len: usize, first: u64, bytes: &[u8], writer: &mut dyn ItemWriter) {
    for number in [first, len as u64, bytes.len() as u64] {
        writer.unsigned(number);
    }
    writer.string(bytes);
}

pub(crate) fn load(version: u16, mut reader: &mut dyn ItemReader) -> Loaded {
    if !(OLDEST_VERSION..=VERSION).contains(&version) {
        return Err(Invalid);
    }
    let _key = reader.string()?;
    let retention_ms = reader.unsigned()?;
    let chunk_bytes = reader.unsigned()?;
    let is_compressed = reader.unsigned()? & UNCOMPRESSED == 0;
    let _last = (reader.unsigned()?, reader.double()?);
    let _len = reader.unsigned()?;
    let duplicate_policy = FieldReader::policy(&mut reader)?;
    let source = FieldReader::source(&mut reader)?;
    let ignored =
        if version == VERSION { (reader.unsigned()?, reader.double()?) } else { (0, 0.0) };
    let settings = Settings { retention_ms, duplicate_policy, ignored, chunk_bytes, is_compressed };

    let texts = reader.unsigned()?.checked_mul(2).ok_or(Invalid)?;
    let labels = (0..texts).map(|_| FieldReader::string(&mut reader));
    let mut series = Series::new(settings, &labels.collect::<Result<Vec<_>, _>>()?);
    series.source = source;
    series.rules = read_rules(&mut reader)?;

    let mut loader = Loader { samples: &mut series.samples, gathered: Vec::new() };
    for _ in 0..reader.unsigned()? {
        if is_compressed {
            loader.load_compressed(reader)?;
        } else {
            loader.load_uncompressed(reader)?;
        }
    }
    loader.compress(0);
    Ok(Box::new(series))
}

/// Fills a series with the samples of Redis's chunks.
struct Loader<'a> {
    samples: &'a mut Samples,
    /// The samples that are in no chunk yet. The last loaded sample is among them.
    gathered: Vec<Sample>,
}

impl Loader<'_> {
    fn load_compressed(&mut self, reader: &mut dyn ItemReader) -> Result<(), Invalid> {
        let mut numbers = [0; 10];
        for number in &mut numbers {
            *number = reader.unsigned()?;
        }
        let [_size, len, _bits, value_bits, timestamp, ..] = numbers;
        let stream = reader.string()?;
        if len as usize > 1 + stream.len() * 8 / CODE_BITS_MIN {
            return Err(Invalid);
        }
        let first = Sample { timestamp, value: f64::from_bits(value_bits) };
        chunk::decode(first, stream, len as usize).try_for_each(|sample| self.push(sample))
    }

    fn load_uncompressed(&mut self, reader: &mut dyn ItemReader) -> Result<(), Invalid> {
        let _first = reader.unsigned()?;
        let len = reader.unsigned()? as usize;
        let _size = reader.unsigned()?;
        let (words, _) = reader.string()?.as_chunks();
        let (pairs, _) = words.as_chunks();
        pairs.get(..len).ok_or(Invalid)?.iter().try_for_each(|[timestamp, value]| {
            let timestamp = u64::from_le_bytes(*timestamp);
            self.push(Sample { timestamp, value: f64::from_le_bytes(*value) })
        })
    }

    #[inline]
    fn push(&mut self, sample: Sample) -> Result<(), Invalid> {
        let is_in_order = self.gathered.last().is_none_or(|last| last.timestamp < sample.timestamp);
        if !is_in_order || sample.timestamp > TIMESTAMP_MAX {
            return Err(Invalid);
        }
        self.gathered.push(sample);
        if self.gathered.len() == GATHERED_SAMPLES_MAX {
            // The last chunk is not full yet.
            self.compress(1);
        }
        Ok(())
    }

    /// Moves the gathered samples into chunks, except those of the `spared` last chunks.
    fn compress(&mut self, spared: usize) {
        let mut pieces = chunk::encode(&self.gathered);
        pieces.truncate(pieces.len() - spared);
        let len: usize = pieces.iter().map(|piece| Chunk::of(piece).len).sum();
        self.gathered.drain(..len);
        self.samples.len += len as u64;
        let end = self.samples.pieces.len();
        self.samples.pieces.splice(end..end, pieces);
    }
}
