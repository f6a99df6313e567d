//! Writes the replies of the commands.
//!
//! All replies are RESP3, and the client's node converts them for a RESP2 client. But RESP2 has
//! other shapes here, and its values are simple strings. So each reply needs the protocol.

use flotilla_module::ModuleValue;
use flotilla_resp::encode;

use crate::chunk::Chunk;
use crate::labels::Label;
use crate::request::Shown;
use crate::{Rule, Sample, Series};

/// The fewest bytes of a sample in a reply.
pub const SAMPLE_BYTES_MIN: usize = 12;

/// Integers below this magnitude are written without an exponent.
const PLAIN_MAX: f64 = 1e16;

/// A reply that is being written.
#[derive(Debug)]
pub struct Reply<'a> {
    /// The bytes.
    pub out: &'a mut Vec<u8>,
    /// Whether the client speaks RESP2.
    pub is_resp2: bool,
    /// A list of samples is cut off behind this length of `out`, and the caller must then fail.
    pub end: usize,
}

impl Reply<'_> {
    /// Writes a list of samples.
    pub fn samples(&mut self, samples: &[Sample]) {
        self.out.reserve(samples.len() * 2 * SAMPLE_BYTES_MIN);
        encode::array_header(self.out, samples.len());
        for sample in samples {
            self.sample(Some(*sample));
            if self.out.len() > self.end {
                break;
            }
        }
    }

    /// Writes a sample, or an empty list.
    #[inline]
    pub fn sample(&mut self, sample: Option<Sample>) {
        let Some(Sample { timestamp, value }) = sample else {
            return encode::array_header(self.out, 0);
        };
        self.out.extend_from_slice(b"*2\r\n");
        encode::integer(self.out, timestamp as i64);
        if self.is_resp2 {
            self.out.push(b'+');
            append_value(self.out, value);
            self.out.extend_from_slice(b"\r\n");
        } else {
            encode::double(self.out, value);
        }
    }

    /// Writes the reply to `TS.INFO`. `has_partner` tells whether a source or a destination exists.
    /// With the `key` of `DEBUG`, the reply also lists the chunks.
    pub fn info(
        &mut self,
        series: &Series,
        has_partner: &dyn Fn(&[u8]) -> bool,
        key: Option<&[u8]>,
    ) {
        let settings = &series.settings;
        let (len, first) = series.retained();
        let (memory_bytes, _) = (series as &dyn ModuleValue).bytes_and_digest();
        encode::map_header(self.out, if key.is_some() { 16 } else { 14 });
        self.integer("totalSamples", len);
        self.integer("memoryUsage", memory_bytes as u64);
        self.integer("firstTimestamp", first.unwrap_or_default().timestamp);
        self.integer("lastTimestamp", series.last().unwrap_or_default().timestamp);
        self.integer("retentionTime", settings.retention_ms);
        self.integer("chunkCount", series.samples.chunk_count().max(1) as u64);
        self.integer("chunkSize", settings.chunk_bytes);
        let encoding = if settings.is_compressed { "compressed" } else { "uncompressed" };
        encode::simple(self.field("chunkType"), encoding);
        match settings.duplicate_policy {
            Some(policy) => encode::simple(self.field("duplicatePolicy"), policy.name()),
            None => encode::null(self.field("duplicatePolicy")),
        }
        self.field("labels");
        self.labels(&mut series.labels(), Shown::All);
        match series.source.as_ref().filter(|source| has_partner(source)) {
            Some(source) => encode::bulk(self.field("sourceKey"), source),
            None => encode::null(self.field("sourceKey")),
        }
        self.field("rules");
        self.rules(
            &series.rules.iter().filter(|it| has_partner(&it.destination)).collect::<Vec<_>>(),
        );
        self.integer("ignoreMaxTimeDiff", settings.ignored.0);
        encode::double(self.field("ignoreMaxValDiff"), settings.ignored.1);
        if let Some(key) = key {
            encode::bulk(self.field("keySelfName"), key);
            encode::array_header(self.field("Chunks"), series.samples.chunk_count());
            series.samples.chunks().for_each(|chunk| self.chunk(&chunk));
        }
    }

    fn rules(&mut self, rules: &[&Rule]) {
        self.entries(rules.len());
        for rule in rules {
            self.entry(&rule.destination, 3);
            encode::integer(self.out, rule.buckets.duration_ms as i64);
            encode::simple(self.out, rule.aggregator.name().to_ascii_uppercase());
            encode::integer(self.out, rule.buckets.alignment as i64);
        }
    }

    fn chunk(&mut self, chunk: &Chunk<'_>) {
        let bytes = chunk.stream().len();
        encode::map_header(self.out, 5);
        self.integer("startTimestamp", chunk.first().timestamp);
        self.integer("endTimestamp", chunk.end.timestamp);
        self.integer("samples", chunk.len as u64);
        self.integer("size", bytes as u64);
        encode::double(self.field("bytesPerSample"), bytes as f64 / chunk.len as f64);
    }

    /// Writes all labels, or the named ones. A missing label has a null value.
    pub(crate) fn labels(
        &mut self,
        labels: &mut dyn Iterator<Item = Label<'_>>,
        shown: Shown<'_, '_>,
    ) {
        if let Shown::Named([]) = shown {
            return self.entries(0);
        }
        let labels: Vec<Label<'_>> = labels.collect();
        let Shown::Named(names) = shown else {
            self.entries(labels.len());
            return labels.iter().for_each(|(name, value)| self.label(name, Some(value)));
        };
        self.entries(names.len());
        for name in names {
            match labels.iter().find(|(own, _)| own.eq_ignore_ascii_case(name)) {
                Some((own, value)) => self.label(own, Some(value)),
                None => self.label(name, None),
            }
        }
    }

    fn label(&mut self, name: &[u8], value: Option<&[u8]>) {
        if self.is_resp2 {
            encode::array_header(self.out, 2);
        }
        encode::bulk(self.out, name);
        match value {
            Some(value) => encode::bulk(self.out, value),
            None => encode::null(self.out),
        }
    }

    /// Begins a map, which in RESP2 is a list of lists.
    pub(crate) fn entries(&mut self, len: usize) {
        if self.is_resp2 {
            encode::array_header(self.out, len);
        } else {
            encode::map_header(self.out, len);
        }
    }

    /// Begins an entry of such a map, whose value is a list of `len` elements.
    pub(crate) fn entry(&mut self, name: &[u8], len: usize) {
        if self.is_resp2 {
            encode::array_header(self.out, 1 + len);
            encode::bulk(self.out, name);
        } else {
            encode::bulk(self.out, name);
            encode::array_header(self.out, len);
        }
    }

    /// Writes a map with one list of texts.
    pub(crate) fn named_list(&mut self, name: &str, texts: &[&[u8]]) {
        encode::map_header(self.out, 1);
        encode::bulk(self.out, name);
        encode::array_header(self.out, texts.len());
        for text in texts {
            encode::bulk(self.out, text);
        }
    }

    fn integer(&mut self, name: &str, number: u64) {
        encode::integer(self.field(name), number as i64);
    }

    fn field(&mut self, name: &str) -> &mut Vec<u8> {
        encode::simple(self.out, name);
        self.out
    }
}

/// Appends a value as RESP2 has it: in the shortest digits that read back as the same number. A
/// magnitude below 1, or an integer from 10¹⁶ on that ends in zeros, has an exponent: `2.5E-1`.
pub fn append_value(out: &mut Vec<u8>, value: f64) {
    if value.is_nan() {
        return out.extend_from_slice(b"NaN");
    }
    if value.is_sign_negative() {
        out.push(b'-');
    }
    let value = value.abs();
    if value.is_infinite() {
        return out.extend_from_slice(b"Infinity");
    }
    if value < PLAIN_MAX && (value as u64 as f64).to_bits() == value.to_bits() {
        return out.extend_from_slice(itoa::Buffer::new().format(value as u64).as_bytes());
    }
    let mut buffer = zmij::Buffer::new();
    let text = buffer.format_finite(value);
    if (1.0..PLAIN_MAX).contains(&value) {
        return out.extend_from_slice(text.as_bytes());
    }
    let (first, rest, exponent) = scientific(text);
    out.push(first);
    if exponent == rest.len() as i32 {
        return out.extend_from_slice(rest);
    }
    if !rest.is_empty() {
        out.push(b'.');
        out.extend_from_slice(rest);
    }
    out.push(b'E');
    out.extend_from_slice(itoa::Buffer::new().format(exponent).as_bytes());
}

/// The first digit, the further digits and the exponent of a text such as `0.025` or `2.5e-7`.
fn scientific(text: &str) -> (u8, &[u8], i32) {
    if let Some((digits, exponent)) = text.split_once('e') {
        let exponent = exponent.parse().expect("an exponent is a number");
        let digits = digits.as_bytes();
        return (digits[0], digits.get(2..).unwrap_or_default(), exponent);
    }
    let fraction = &text["0.".len()..];
    let digits = fraction.trim_start_matches('0').as_bytes();
    (digits[0], &digits[1..], digits.len() as i32 - fraction.len() as i32 - 1)
}
