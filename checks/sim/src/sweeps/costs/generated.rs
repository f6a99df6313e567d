//! Generated requests on a large value, in a node with little memory.
//!
//! A case follows from its number. It takes the next command of the table that has keys, so a new
//! command joins by itself. It draws the command's options and large arguments, the value's shape,
//! and a way to send many copies. The counting allocator judges the run, without exceptions:
//!
//! - The memory stays within the limit and the manual's margin, also at the next start.
//! - A transaction or script that gets `OOM` has changed nothing.
//! - The value can be deleted afterwards.
//!
//! The allocator does not see Lua's own heap, which the tests of `kv/machine/metered` limit.

use std::fmt;

use flotilla_kv::command::{Family, Spec};

use super::findings::mebibytes;
use super::floods::{LIMIT_BYTES, MARGIN_BYTES};
use super::meter::Meter;
use super::requests::{Manner, line, series, shown};
use super::rig::Rig;
use crate::random::Random;
use crate::sweeps::forms::{Form, Words, rows};

/// The copies of a request in one case.
const COPIES: usize = 200;
/// The forms of a command among which a case chooses.
const FORMS: usize = 12;
/// The length of a request that builds the value.
const BUILT_BYTES: usize = 256 << 10;
/// A value of short elements has only this many, since each takes time to build.
const ELEMENTS_MAX: usize = 50_000;
/// The fields of a stream's entry.
const FIELDS_MAX: usize = 16;

/// The families whose commands work on a type of value.
const TYPES: [Family; 9] = [
    Family::String,
    Family::Bitmap,
    Family::Hash,
    Family::List,
    Family::Set,
    Family::SortedSet,
    Family::Geo,
    Family::Stream,
    Family::Json,
];

/// One request, and the circumstances in which its copies are sent.
struct Case {
    shards: usize,
    /// The large value's key, type and size, and the size of its elements.
    key: String,
    family: Family,
    value_bytes: usize,
    element_bytes: usize,
    /// The request, in which `#` stands for the number of the copy.
    request: Words,
    /// `None` sends each copy from a client of its own.
    manner: Option<Manner>,
}

/// The number of cases in which each command occurs once.
pub(super) fn round() -> usize {
    specs().count()
}

/// Runs the cases with these numbers. Returns their count, or all findings.
pub(super) fn run(numbers: impl Iterator<Item = usize>, meter: Meter) -> Result<usize, String> {
    let mut count = 0;
    let mut findings = Vec::new();
    for number in numbers {
        let case = Case::draw(number);
        count += 1;
        findings.extend(case.check(meter).err().map(|why| format!("{number}: {case}: {why}")));
    }
    if findings.is_empty() {
        return Ok(count);
    }
    Err(format!("{} findings\n    {}", findings.len(), findings.join("\n    ")))
}

fn specs() -> impl Iterator<Item = &'static Spec> {
    let meets_value = |spec: &Spec| spec.family == Family::Generic || TYPES.contains(&spec.family);
    rows().filter(move |spec| spec.has_keys() && meets_value(spec))
}

impl Case {
    fn draw(number: usize) -> Self {
        let mut random = Random::new(number as u64);
        let spec = specs().nth(number % round()).expect("the position is within the round");
        let family =
            if spec.family == Family::Generic { *random.pick(&TYPES) } else { spec.family };
        let shards = *random.pick(&[1, 3]);
        // Without a tag, a request's keys spread over the shards.
        let tag = *random.pick(&["", "{tag}"]);
        let key = format!("{tag}big");
        let form = random.pick(&Form::draw(spec, FORMS)).clone();
        let request = form.enlarged(&key, &format!("{tag}new#"), &mut random);
        let value_bytes = LIMIT_BYTES as usize / 8 * *random.pick(&[1, 1, 6]);
        let element_bytes = *random.pick(&[16, 4 << 10, 4 << 10, 1 << 20]);
        let manner = *random.pick(&[
            None,
            Some(Manner::Pipeline),
            Some(Manner::Transaction),
            Some(Manner::Script),
        ]);
        Self { shards, key, family, value_bytes, element_bytes, request, manner }
    }

    fn check(&self, meter: Meter) -> Result<(), String> {
        let mut rig = Rig::with_shards(meter, LIMIT_BYTES as u64, self.shards)?;
        if let Some(error) = rig.ask(&self.build())?.error {
            return Err(format!("the build fails: {error}"));
        }
        let bytes_before = rig.counted_bytes();
        let copies = (0..COPIES).map(|number| self.copy(number));
        let outcome = match self.manner {
            Some(manner) => rig.ask(&manner.wrap(copies.collect()))?,
            None => rig.ask_from_many(copies)?,
        };
        check_peak("the requests take", outcome.cost.peak_bytes)?;
        let is_atomic = matches!(self.manner, Some(Manner::Transaction | Manner::Script));
        if is_atomic && outcome.ends_out_of_memory && rig.counted_bytes() != bytes_before {
            return Err("the refused request has changed the data".to_owned());
        }
        check_peak("the next start takes", rig.restart()?.peak_bytes)?;
        let error = rig.ask(&[line(&format!("DEL {}", self.key))])?.error;
        error.map_or(Ok(()), |error| Err(format!("the deletion fails: {error}")))
    }

    fn copy(&self, number: usize) -> Words {
        let numbered = |word: &Vec<u8>| match word.strip_suffix(b"#") {
            Some(start) => [start, number.to_string().as_bytes()].concat(),
            None => word.clone(),
        };
        self.request.iter().map(numbered).collect()
    }

    /// The requests that build the large value.
    fn build(&self) -> Vec<Words> {
        // A sorted set has each member twice.
        let is_sorted = matches!(self.family, Family::SortedSet | Family::Geo);
        let stored_bytes = self.element_bytes * if is_sorted { 2 } else { 1 };
        let count = (self.value_bytes / stored_bytes).min(ELEMENTS_MAX);
        // A request makes one entry of a stream.
        let most = if self.family == Family::Stream { count.min(FIELDS_MAX) } else { count };
        let per_request = (BUILT_BYTES / self.element_bytes).clamp(1, most);
        let (first, command, item, last): (&[&str], _, _, &[&str]) = match self.family {
            Family::Hash => (&[], "HSET @", "%f# %#$", &["HSET @ 1 $"]),
            Family::List => (&[], "RPUSH @", "%#$", &[]),
            Family::Set => (&[], "SADD @", "%#$", &[]),
            Family::SortedSet => (&[], "ZADD @", "# %#$", &[]),
            Family::Geo => (&[], "GEOADD @", "10.# 10.5 %#$", &["GEOADD @ 10 10 1"]),
            Family::Stream => (&[], "XADD @ *", "# %#$", &["XGROUP CREATE @ g 0"]),
            Family::Json => {
                (&[r#"JSON.SET @ $ {"a":[]}"#], "JSON.ARRAPPEND @ $.a", r#""%#$""#, &[])
            }
            _ => return vec![line(&format!("SETRANGE {} {} x", self.key, self.value_bytes))],
        };
        let filler = "x".repeat(self.element_bytes - 8);
        let items = series(&item.replace('$', &filler), per_request, " ");
        let parts = (0..count / per_request)
            .map(|part| format!("{command} {}", items.replace('%', &format!("{part}:"))));
        let first = first.iter().map(ToString::to_string);
        let last = last.iter().map(|text| text.replace('$', &filler));
        first.chain(parts).chain(last).map(|text| line(&text.replacen('@', &self.key, 1))).collect()
    }
}

impl fmt::Display for Case {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { shards, family, element_bytes, .. } = self;
        let manner = self.manner.map_or("Clients".to_owned(), |manner| format!("{manner:?}"));
        let size = mebibytes(self.value_bytes as i64);
        let value = format!("{family:?} of up to {size}, elements of {element_bytes} bytes");
        write!(f, "{} ({manner}; {value}; {shards} shards)", shown(&self.request))
    }
}

fn check_peak(what: &str, peak_bytes: i64) -> Result<(), String> {
    if peak_bytes <= LIMIT_BYTES + MARGIN_BYTES {
        return Ok(());
    }
    Err(format!("{what} {} at a limit of {}", mebibytes(peak_bytes), mebibytes(LIMIT_BYTES)))
}
