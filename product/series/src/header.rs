//! The header of a series in a snapshot, and the fields of a rule, which Redis stores alike.
//!
//! | fields | contents |
//! |---|---|
//! | 6 | retention, policy or 0, ignored time and value, chunk size, whether compressed |
//! | 1 | the number of samples |
//! | 1 or 2 | 0, or 1 and the source |
//! | 1 + … | the number of rules, and each rule |
//!
//! A rule has its destination, the duration and alignment of its buckets, its aggregator, the start
//! of the open bucket or 2⁶⁴ − 1, and then a state:
//!
//! | aggregator | state |
//! |---|---|
//! | `sum`, `count`, `last` | the value |
//! | `first` | the value, and whether there is none |
//! | `min`, `max`, `range` | the maximum and the minimum |
//! | `avg` | the sum, the count, and whether the first is the mean |
//! | `std.p`, `std.s`, `var.p`, `var.s` | the sum, the sum of squares, the count |
//! | `twa` | see [`write_area`] |

use flotilla_module::{HeaderReader, HeaderWriter, Invalid, Loaded};

use crate::aggregate::{Accumulator, Area};
use crate::samples::Samples;
use crate::{Aggregator, Buckets, DuplicatePolicy, Rule, Sample, Series, Settings};
use crate::{TIMESTAMP_MAX, canonical};

/// The start of the open bucket, in a rule without one.
const NO_BUCKET: u64 = u64::MAX;

/// The receiver of fields: a header, or the items of Redis.
pub(crate) trait FieldWriter {
    fn number(&mut self, number: u64);
    fn double(&mut self, double: f64);
    fn string(&mut self, string: &[u8]);
}

/// The source of fields.
pub(crate) trait FieldReader {
    fn number(&mut self) -> Result<u64, Invalid>;
    fn double(&mut self) -> Result<f64, Invalid>;
    fn string(&mut self) -> Result<Box<[u8]>, Invalid>;

    fn timestamp(&mut self) -> Result<u64, Invalid> {
        Some(self.number()?).filter(|it| *it <= TIMESTAMP_MAX).ok_or(Invalid)
    }

    fn flag(&mut self) -> Result<bool, Invalid> {
        Ok(self.number()? != 0)
    }

    fn policy(&mut self) -> Result<Option<DuplicatePolicy>, Invalid> {
        let Some(index) = self.number()?.checked_sub(1) else { return Ok(None) };
        DuplicatePolicy::ALL.get(index as usize).copied().map(Some).ok_or(Invalid)
    }

    fn source(&mut self) -> Result<Option<Box<[u8]>>, Invalid> {
        self.flag()?.then(|| self.string()).transpose()
    }
}

impl FieldWriter for HeaderWriter<'_> {
    fn number(&mut self, number: u64) {
        self.number(number);
    }

    fn double(&mut self, double: f64) {
        self.double(canonical(double));
    }

    fn string(&mut self, string: &[u8]) {
        self.string(string);
    }
}

impl FieldReader for HeaderReader<'_> {
    fn number(&mut self) -> Result<u64, Invalid> {
        self.number()
    }

    fn double(&mut self) -> Result<f64, Invalid> {
        self.double()
    }

    fn string(&mut self) -> Result<Box<[u8]>, Invalid> {
        self.string().map(Box::from)
    }
}

pub(crate) fn write(series: &Series, writer: &mut HeaderWriter<'_>) {
    write_settings(&series.settings, writer);
    writer.number(series.samples.len);
    write_source(series, writer);
    write_rules(&series.rules, writer);
}

pub(crate) fn write_settings(settings: &Settings, writer: &mut HeaderWriter<'_>) {
    writer.number(settings.retention_ms);
    writer.number(settings.duplicate_policy.map_or(0, |it| it as u64));
    writer.number(settings.ignored.0);
    writer.double(settings.ignored.1);
    writer.number(settings.chunk_bytes);
    writer.number(settings.is_compressed.into());
}

pub(crate) fn read(reader: &mut HeaderReader<'_>) -> Loaded {
    let settings = Settings {
        retention_ms: reader.number()?,
        duplicate_policy: reader.policy()?,
        ignored: (reader.number()?, reader.double()?),
        chunk_bytes: reader.number()?,
        is_compressed: reader.flag()?,
    };
    let samples = Samples { len: reader.number()?, ..Samples::default() };
    Ok(Box::new(Series { settings, samples, source: reader.source()?, rules: read_rules(reader)? }))
}

pub(crate) fn write_source(series: &Series, writer: &mut impl FieldWriter) {
    writer.number(series.source.is_some().into());
    if let Some(source) = &series.source {
        writer.string(source);
    }
}

pub(crate) fn write_rules(rules: &[Rule], writer: &mut impl FieldWriter) {
    writer.number(rules.len() as u64);
    for rule in rules {
        writer.string(&rule.destination);
        writer.number(rule.buckets.duration_ms);
        writer.number(rule.buckets.alignment);
        writer.number(rule.aggregator as u64);
        let unused = || (NO_BUCKET, Accumulator::new(rule.aggregator));
        let (start, state) = rule.open.unwrap_or_else(unused);
        writer.number(start);
        write_state(state, writer);
    }
}

fn write_state(state: Accumulator, writer: &mut impl FieldWriter) {
    match state {
        Accumulator::Plain(value) => writer.double(value),
        Accumulator::First(first) => {
            writer.double(first.unwrap_or_default());
            writer.number(first.is_none().into());
        }
        Accumulator::Extremes { min, max } => {
            writer.double(max);
            writer.double(min);
        }
        Accumulator::Mean { total, count, is_mean } => {
            writer.double(total);
            writer.double(count);
            writer.number(is_mean.into());
        }
        Accumulator::Moments { sum, squares, count } => {
            writer.double(sum);
            writer.double(squares);
            writer.number(count);
        }
        Accumulator::Area(area) => write_area(&area, writer),
    }
}

/// Writes the area, the last sample, the bucket, the first and the last time of the area, whether
/// no sample precedes the bucket, the number of samples, and whether they come in reverse.
fn write_area(area: &Area, writer: &mut impl FieldWriter) {
    let last = area.previous.unwrap_or_default();
    writer.double(area.sum);
    writer.number(last.timestamp);
    writer.double(last.value);
    let is_first = area.previous.is_none();
    for number in [area.start, area.end, area.since, last.timestamp, is_first.into(), area.count, 0]
    {
        writer.number(number);
    }
}

pub(crate) fn read_rules(reader: &mut impl FieldReader) -> Result<Vec<Rule>, Invalid> {
    (0..reader.number()?).map(|_| read_rule(reader)).collect()
}

fn read_rule(reader: &mut impl FieldReader) -> Result<Rule, Invalid> {
    let destination = reader.string()?;
    let buckets = Buckets { duration_ms: reader.timestamp()?, alignment: reader.timestamp()? };
    let aggregator = Aggregator::numbered(reader.number()?).ok_or(Invalid)?;
    let start = Some(reader.number()?).filter(|start| *start != NO_BUCKET);
    let state = read_state(aggregator, reader)?;
    if buckets.duration_ms == 0 || start > Some(TIMESTAMP_MAX) {
        return Err(Invalid);
    }
    Ok(Rule { destination, aggregator, buckets, open: start.map(|start| (start, state)) })
}

fn read_state(
    aggregator: Aggregator,
    reader: &mut impl FieldReader,
) -> Result<Accumulator, Invalid> {
    let first = reader.double()?;
    Ok(match Accumulator::new(aggregator) {
        Accumulator::Plain(_) => Accumulator::Plain(first),
        Accumulator::First(_) => Accumulator::First((!reader.flag()?).then_some(first)),
        Accumulator::Extremes { .. } => Accumulator::Extremes { max: first, min: reader.double()? },
        Accumulator::Mean { .. } => {
            Accumulator::Mean { total: first, count: reader.double()?, is_mean: reader.flag()? }
        }
        Accumulator::Moments { .. } => {
            Accumulator::Moments { sum: first, squares: reader.double()?, count: reader.number()? }
        }
        Accumulator::Area(_) => Accumulator::Area(read_area(first, reader)?),
    })
}

fn read_area(sum: f64, reader: &mut impl FieldReader) -> Result<Area, Invalid> {
    let last = Sample { timestamp: reader.number()?, value: reader.double()? };
    let start = reader.number()?;
    let end = reader.number()?;
    let since = reader.number()?;
    let _until = reader.number()?;
    let is_first = reader.flag()?;
    let count = reader.number()?;
    let _is_reverse = reader.flag()?;
    let previous = (!is_first || count > 0).then_some(last);
    Ok(Area { sum, start, end, since, count, previous })
}
