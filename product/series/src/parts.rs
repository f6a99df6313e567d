//! The parts of a reply to a [`Selection`], one from each shard, and their merge.
//!
//! A shard writes the final bytes of each series, and the merge only sorts those by name. With
//! `GROUPBY`, a shard sends the samples instead. The merge then reduces them in the order of the
//! names, so that no rounding depends on the shards.
//!
//! A part consists of the numbers and strings of a [header](flotilla_module::HeaderWriter):
//!
//! | fields | contents |
//! |---|---|
//! | 2 | the verb, and whether the client speaks RESP2 |
//! | 1 + … | the number of the command's words, and those words |
//! | 3 for each series | its group or nothing, its name, and its bytes or samples |
//!
//! A sample has its timestamp and its value, each in 8 little-endian bytes.

use flotilla_module::{HeaderReader, Invalid};
use flotilla_resp::encode;

use crate::aggregate::Accumulator;
use crate::reply::Reply;
use crate::request::{Grouping, Selection, Shown, Verb};
use crate::{Budget, Exhausted, Range, Sample, Series};

const VERBS: [Verb; 4] = [Verb::Names, Verb::Last, Verb::Range, Verb::ReverseRange];

/// The part of one shard, while it is written.
#[derive(Debug)]
pub struct Part<'a> {
    selection: &'a Selection<'a, 'a>,
    is_resp2: bool,
    bytes: Vec<u8>,
    bytes_max: usize,
}

impl<'a> Part<'a> {
    /// A part without series.
    pub fn new(selection: &'a Selection<'a, 'a>, is_resp2: bool, bytes_max: usize) -> Self {
        let numbers = [selection.verb as u64, is_resp2.into(), selection.words.len() as u64];
        let mut bytes = numbers.map(u64::to_le_bytes).concat();
        for word in selection.words {
            push_string(&mut bytes, |out| out.extend_from_slice(word));
        }
        Self { selection, is_resp2, bytes, bytes_max }
    }

    /// Adds a series that has passed the filter. `latest` is the open bucket of its source.
    pub fn add(
        &mut self,
        name: &[u8],
        series: &Series,
        latest: Option<Sample>,
        budget: &mut Budget,
    ) -> Result<(), Exhausted> {
        let Self { selection, is_resp2, ref mut bytes, bytes_max } = *self;
        let group = match selection.grouping {
            None => &[],
            Some(grouping) => match series.labels().find(|(name, _)| *name == grouping.label) {
                Some((_, value)) => value,
                None => return Ok(()),
            },
        };
        let samples = selection.range.as_ref().map(|range| range.evaluate(series, latest, budget));
        let samples = samples.transpose()?.unwrap_or_default();
        push_string(bytes, |out| out.extend_from_slice(group));
        push_string(bytes, |out| out.extend_from_slice(name));
        push_string(bytes, |out| {
            let mut reply = Reply { out, is_resp2, end: bytes_max };
            match &selection.range {
                Some(_) if selection.grouping.is_some() => {
                    let words = samples.iter().flat_map(|it| [it.timestamp, it.value.to_bits()]);
                    out.extend(words.flat_map(u64::to_le_bytes));
                }
                Some(range) => {
                    write_range(&mut reply, name, series, selection.shown, range, &samples);
                }
                None if selection.verb == Verb::Last => {
                    reply.entry(name, 2);
                    reply.labels(&mut series.labels(), selection.shown);
                    reply.sample(latest.or(series.last()));
                }
                None => encode::bulk(out, name),
            }
        });
        if bytes.len() > bytes_max { Err(Exhausted::Returned) } else { Ok(()) }
    }

    /// The part so far.
    pub fn bytes(&self) -> &[u8] {
        &self.bytes
    }
}

/// Appends the bytes that `write` appends, behind their length.
fn push_string(out: &mut Vec<u8>, write: impl FnOnce(&mut Vec<u8>)) {
    out.extend(0_u64.to_le_bytes());
    let start = out.len();
    write(out);
    let len = (out.len() - start) as u64;
    out[start - size_of::<u64>()..start].copy_from_slice(&len.to_le_bytes());
}

fn write_range(
    reply: &mut Reply<'_>,
    name: &[u8],
    series: &Series,
    shown: Shown<'_, '_>,
    range: &Range,
    samples: &[Sample],
) {
    reply.entry(name, if reply.is_resp2 { 2 } else { 3 });
    reply.labels(&mut series.labels(), shown);
    if !reply.is_resp2 {
        let aggregator = range.aggregation.map(|it| it.aggregator.name().as_bytes());
        reply.named_list("aggregators", aggregator.as_slice());
    }
    reply.samples(samples);
}

/// One series of a part. Entries sort by group, and then by name.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Entry<'a> {
    group: &'a [u8],
    name: &'a [u8],
    bytes: &'a [u8],
}

/// Appends the reply of the whole command. Fails without parts, or if a part is malformed.
pub fn merge(parts: &[&[u8]], out: &mut Vec<u8>) -> Result<(), Invalid> {
    let mut head = None;
    let mut entries = Vec::new();
    for part in parts {
        let mut part = HeaderReader::new(part);
        let verb = *VERBS.get(part.number()? as usize).ok_or(Invalid)?;
        let is_resp2 = part.number()? != 0;
        let words = (0..part.number()?).map(|_| part.string()).collect::<Result<Vec<_>, _>>()?;
        head = Some((verb, is_resp2, words));
        while !part.is_at_end() {
            entries.push(Entry {
                group: part.string()?,
                name: part.string()?,
                bytes: part.string()?,
            });
        }
    }
    let (verb, is_resp2, words) = head.ok_or(Invalid)?;
    let selection = Selection::parse(verb, &words).map_err(|_| Invalid)?;
    entries.sort_unstable();

    let mut reply = Reply { out, is_resp2, end: usize::MAX };
    if let Some(grouping) = selection.grouping {
        let groups = || entries.chunk_by(|one, next| one.group == next.group);
        reply.entries(groups().count());
        for group in groups() {
            write_group(&mut reply, group, grouping, selection.shown);
            reply.samples(&reduce(group, grouping));
        }
        return Ok(());
    }
    if verb == Verb::Names {
        encode::set_header(out, entries.len());
    } else {
        reply.entries(entries.len());
    }
    for entry in entries {
        out.extend_from_slice(entry.bytes);
    }
    Ok(())
}

/// Writes the entry of a group up to its samples.
fn write_group(
    reply: &mut Reply<'_>,
    group: &[Entry<'_>],
    grouping: Grouping<'_>,
    shown: Shown<'_, '_>,
) {
    let value = group[0].group;
    let reducer = grouping.reducer.name().as_bytes();
    let names: Vec<&[u8]> = group.iter().map(|entry| entry.name).collect();
    let sources = names.join(&b',');
    let labels = [(grouping.label, value), (b"__reducer__", reducer), (b"__source__", &sources)];
    // RESP3 has fields of its own for the last two labels.
    let has_fields = !reply.is_resp2;
    let len = if has_fields && matches!(shown, Shown::All) { 1 } else { labels.len() };
    reply.entry(&[grouping.label, b"=", value].concat(), if has_fields { 4 } else { 2 });
    reply.labels(&mut labels.into_iter().take(len), shown);
    if has_fields {
        reply.named_list("reducers", &[reducer]);
        reply.named_list("sources", &names);
    }
}

/// Reduces the samples of a group's series that have equal timestamps. NaN counts as no sample.
fn reduce(group: &[Entry<'_>], grouping: Grouping<'_>) -> Vec<Sample> {
    let Grouping { reducer, is_reverse, count, .. } = grouping;
    let pairs = group.iter().flat_map(|entry| entry.bytes.as_chunks().0.as_chunks().0);
    let sample_of = |[timestamp, value]: &[[u8; 8]; 2]| Sample {
        timestamp: u64::from_le_bytes(*timestamp),
        value: f64::from_le_bytes(*value),
    };
    let mut samples: Vec<Sample> = pairs.map(sample_of).collect();
    // A stable sort keeps the order of the names, and only merges the sorted runs.
    samples.sort_by_key(|it| if is_reverse { !it.timestamp } else { it.timestamp });
    let reduced = samples.chunk_by(|one, next| one.timestamp == next.timestamp).map(|equal| {
        let mut state = None;
        for sample in equal.iter().filter(|it| !it.value.is_nan()) {
            state.get_or_insert_with(|| Accumulator::new(reducer)).add(reducer, *sample);
        }
        Sample::new(equal[0].timestamp, state.map_or(f64::NAN, |it| it.value(reducer, None)))
    });
    reduced.take(count).collect()
}
