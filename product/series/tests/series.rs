//! A series against a plain map of its samples, and through both of its stored formats.

use std::collections::BTreeMap;

use flotilla_module::{HeaderReader, HeaderWriter, Invalid, ItemReader, ItemWriter, ModuleValue};
use flotilla_series::reply::append_value;
use flotilla_series::{Aggregator, Buckets, Budget, DuplicatePolicy, Exhausted, Rule, SERIES};
use flotilla_series::{Sample, Series, Settings, TIMESTAMP_MAX, request};

const LAST: Option<DuplicatePolicy> = Some(DuplicatePolicy::Last);

fn empty() -> Series {
    Series::new(Settings::default(), &["room", "1"])
}

fn read(series: &Series, line: &str, is_reverse: bool) -> Vec<Sample> {
    let words: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
    let range = request::range(&words, is_reverse).expect("the range is valid");
    range.evaluate(series, None, &mut Budget::unlimited()).expect("no limit is set")
}

/// Values with many different bits, so that few samples fill a chunk.
fn noisy(len: u64) -> Series {
    let mut random = fastrand::Rng::with_seed(len);
    let mut series = empty();
    for step in 0..len {
        let sample = Sample::new(10 * step + random.u64(..9), random.f64());
        series.add(sample, None, &mut Vec::new()).expect("the sample is new");
    }
    series
}

/// The items of a value, as numbers and strings.
#[derive(Clone, Debug, Default)]
struct Items {
    numbers: Vec<u64>,
    strings: Vec<Vec<u8>>,
    /// The numbers and the strings that are read.
    read: (usize, usize),
}

impl Items {
    fn of(series: &Series) -> Self {
        let mut items = Self::default();
        (0..series.saved_parts()).for_each(|part| series.save(part, b"k", &mut items));
        items
    }

    fn load(mut self) -> Result<Series, Invalid> {
        let value = (SERIES.load)(SERIES.version, &mut self)?;
        Ok(value.downcast::<Series>().expect("a series was loaded").clone())
    }
}

impl ItemWriter for Items {
    fn unsigned(&mut self, number: u64) {
        self.numbers.push(number);
    }

    fn float(&mut self, _: f32) {
        unreachable!("a series has only doubles");
    }

    fn double(&mut self, number: f64) {
        self.numbers.push(number.to_bits());
    }

    fn begin_string(&mut self, _: usize) {
        self.strings.push(Vec::new());
    }

    fn string_bytes(&mut self, bytes: &[u8]) {
        self.strings.last_mut().expect("a string has begun").extend(bytes);
    }
}

impl ItemReader for Items {
    fn unsigned(&mut self) -> Result<u64, Invalid> {
        self.read.0 += 1;
        self.numbers.get(self.read.0 - 1).copied().ok_or(Invalid)
    }

    fn float(&mut self) -> Result<f32, Invalid> {
        Err(Invalid)
    }

    fn double(&mut self) -> Result<f64, Invalid> {
        ItemReader::unsigned(self).map(f64::from_bits)
    }

    fn string(&mut self) -> Result<&[u8], Invalid> {
        self.read.1 += 1;
        self.strings.get(self.read.1 - 1).map(Vec::as_slice).ok_or(Invalid)
    }
}

fn digest(series: &dyn ModuleValue) -> u64 {
    series.bytes_and_digest().1
}

#[test]
fn writes_in_any_order_match_a_map_and_keep_the_destination_equal_to_the_aggregation() {
    let mut random = fastrand::Rng::with_seed(1);
    let mut series = empty();
    let mut destination = empty();
    series.rules.push(Rule::new(b"d", Aggregator::Max, Buckets { duration_ms: 70, alignment: 9 }));
    let mut model = BTreeMap::new();
    for step in 0..2_500 {
        let mut compactions = Vec::new();
        let time = if random.u8(..40) == 0 { random.u64(..=5 * step) } else { 5 * step };
        if random.u8(..120) == 0 {
            let times = time.saturating_sub(random.u64(..300))..=time;
            let removed = model.extract_if(times.clone(), |_, _| true).count() as u64;
            assert_eq!(series.delete(*times.start(), time, &mut compactions), removed);
        } else {
            let value = random.f64();
            model.insert(time, value);
            assert_eq!(series.add(Sample::new(time, value), LAST, &mut compactions), Ok(time));
        }
        for compaction in compactions {
            destination.apply(&compaction.change);
        }
    }
    assert!(series.pieces().len() > 4);
    let expected = model.range(777..=9_999).map(|(time, value)| Sample::new(*time, *value));
    assert_eq!(read(&series, "777 9999", false), expected.clone().collect::<Vec<_>>());
    assert_eq!(read(&series, "777 9999", true), expected.rev().collect::<Vec<_>>());
    let mut buckets = read(&series, "- + ALIGN 9 AGGREGATION max 70", false);
    assert_eq!(buckets.pop(), series.rules[0].latest());
    assert_eq!(read(&destination, "- +", false), buckets);
}

#[test]
fn extreme_distances_and_values_survive_compression() {
    let times = (0..63).map(|bits| 1 << bits).chain([TIMESTAMP_MAX - 1, TIMESTAMP_MAX]);
    let values = [0.0, -5e-324, f64::MAX, 1.0, f64::NEG_INFINITY].into_iter().cycle();
    let samples: Vec<_> = times.zip(values).map(|(time, value)| Sample::new(time, value)).collect();
    let mut series = empty();
    for sample in &samples {
        series.add(*sample, None, &mut Vec::new()).expect("the sample is new");
    }
    assert_eq!(read(&series, "- +", false), samples);
    let widest = format!("- + ALIGN 7 AGGREGATION count {TIMESTAMP_MAX} BUCKETTIMESTAMP + EMPTY");
    assert_eq!(read(&series, &widest, true).iter().map(|it| it.value).sum::<f64>(), 65.0);
}

#[test]
fn retention_bounds_the_chunks() {
    let mut series = noisy(3_000);
    series.settings.retention_ms = 100;
    for step in 3_000..3_600 {
        series
            .add(Sample::new(10 * step, 1.0 / step as f64), None, &mut Vec::new())
            .expect("later");
    }
    assert!(series.pieces().len() <= 3);
    assert_eq!(read(&series, "- +", false).len(), 11);
}

#[test]
fn append_beside_a_clone_copies_one_chunk() {
    let mut series = noisy(3_000);
    let _snapshot = series.clone();
    series.add(Sample::new(1 << 20, 1.0), None, &mut Vec::new()).expect("the sample is new");
    assert!((1..=4_096).contains(&series.pieces_mut().take_unshared_bytes()));
}

#[test]
fn budget_ends_a_long_read_and_spares_a_short_one() {
    let series = noisy(3_000);
    let evaluate = |line: &str, mut budget| {
        let words: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
        let range = request::range(&words, true).expect("the range is valid");
        range.evaluate(&series, None, &mut budget).map(|samples| samples.len())
    };
    let budget = Budget { decoded: 1_500, returned: 100 };
    assert_eq!(evaluate("- + COUNT 100", budget), Ok(100));
    assert_eq!(evaluate("- +", budget), Err(Exhausted::Returned));
    assert_eq!(evaluate("- + FILTER_BY_VALUE 2 3", budget), Err(Exhausted::Decoded));
    assert_eq!(evaluate("- + AGGREGATION sum 1 EMPTY", budget), Err(Exhausted::Returned));
}

#[test]
fn both_formats_keep_samples_and_open_buckets() {
    for (len, is_compressed) in [(0, true), (0, false), (1_000, true), (1_000, false)] {
        let mut series = noisy(len);
        series.settings.is_compressed = is_compressed;
        for name in "avg sum min first std.s twa".split(' ') {
            let words = [&b"AGGREGATION"[..], name.as_bytes(), b"1000"];
            let (aggregator, buckets) = request::rule(&words).expect("the rule is valid");
            series.rules.push(Rule::new(name.as_bytes(), aggregator, buckets));
        }
        for time in [19_999, 20_010, 20_020].into_iter().filter(|_| len > 0) {
            series.add(Sample::new(time, time as f64), None, &mut Vec::new()).expect("later");
        }
        assert_eq!(Items::of(&series).load().map(|it| digest(&it)), Ok(digest(&series)));

        let mut header = Vec::new();
        series.write_header(&mut HeaderWriter::appending(&mut header));
        let mut read = (SERIES.read_header)(&mut HeaderReader::new(&header)).expect("it is whole");
        *read.pieces_mut() = series.pieces().clone();
        assert_eq!(digest(&*read), digest(&series));
    }
}

#[test]
fn damaged_items_are_refused_or_give_a_usable_series() {
    let mut series = noisy(20);
    series.rules.push(Rule::new(b"d", Aggregator::Twa, Buckets { duration_ms: 50, alignment: 0 }));
    series.add(Sample::new(500, 1.0), None, &mut Vec::new()).expect("the sample is new");
    let whole = Items::of(&series);
    let numbers = (0..whole.numbers.len()).flat_map(|at| {
        [0, 1, 1 << 40, TIMESTAMP_MAX, u64::MAX].map(|number| {
            let mut items = whole.clone();
            items.numbers[at] = number;
            items
        })
    });
    let streams = (0..200).map(|at| {
        let mut items = whole.clone();
        let stream = items.strings.last_mut().expect("the series has a chunk");
        let len = stream.len();
        stream[at % len] ^= 0xff;
        items
    });
    let loaded: Vec<_> = numbers.chain(streams).map(Items::load).collect();
    assert!(loaded.iter().any(Result::is_err));
    for mut series in loaded.into_iter().flatten() {
        for time in [3, 510, TIMESTAMP_MAX] {
            _ = series.add(Sample::new(time, 2.0), LAST, &mut Vec::new());
        }
        series.delete(100, TIMESTAMP_MAX, &mut Vec::new());
        assert!(read(&series, "- +", false).is_sorted_by(|a, b| a.timestamp < b.timestamp));
    }
}

#[test]
fn values_have_the_digits_that_redis_sends_in_resp2() {
    let texts = "0 -0 100 -12.5 1000000000000000 1E16 12345678901234568 1.2345678901234568E17 \
        5E-1 3.0000000000000004E-1 1.234E-5 5E-324 -1E17";
    for text in texts.split_ascii_whitespace() {
        let mut written = Vec::new();
        append_value(&mut written, text.parse().expect("a number"));
        assert_eq!(written, text.as_bytes());
    }
}
