//! Generated requests on a large value, in a node with little memory.
//!
//! A case follows from its number. It takes the next command of the table that data shards execute,
//! so a new command joins by itself. It draws the command's options and large arguments, the
//! value's shape, and a way to send many copies. A command without keys meets many small keys. The
//! counting allocator and the thread's CPU clock judge the run, without exceptions:
//!
//! - The memory stays within the limit and the manual's margin, also at the next start.
//! - No turn is longer than promised, and the counted work explains each turn and job.
//! - A transaction or script that gets `OOM` has changed nothing.
//! - The node's count explains the value's memory. A deletion works, and returns that memory.
//!
//! The allocator does not see Lua's own heap, which the tests of `kv/machine/metered` limit.

use std::fmt;

use flotilla_kv::command::{Family, Route, Spec};

use super::findings::{
    Breach, Findings, LIMIT_BYTES, check_count, check_peak, check_return, mebibytes,
};
use super::meter::Meter;
use super::requests::{Manner, line, series, shown};
use super::rig::Rig;
use crate::clock::SECOND;
use crate::mixed::modules::{MODULE_FAMILIES, module_family};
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

/// The families whose commands work on a type of value, apart from those of modules.
const CORE_TYPES: [Family; 10] = [
    Family::String,
    Family::Bitmap,
    Family::HyperLogLog,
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
    /// The large value's key, type and size, and the size of its elements. The family `Server`
    /// stands for many keys.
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
    let mut findings = Findings::default();
    for number in numbers {
        let case = Case::draw(number);
        findings.check(&format!("{number}: {case}"), || case.check(meter))?;
    }
    findings.into_result()
}

/// All families whose commands work on a type of value.
fn types() -> Vec<Family> {
    CORE_TYPES.into_iter().chain(MODULE_FAMILIES.iter().map(|it| it.family)).collect()
}

fn specs() -> impl Iterator<Item = &'static Spec> {
    let meets_value =
        |spec: &Spec| spec.family == Family::Generic || types().contains(&spec.family);
    let meets_all_keys =
        |spec: &Spec| matches!(spec.route, Route::EveryShard(_) | Route::Scan) && !spec.is_own();
    rows().filter(move |spec| (spec.has_keys() && meets_value(spec)) || meets_all_keys(spec))
}

impl Case {
    fn draw(number: usize) -> Self {
        let mut random = Random::new(number as u64);
        let spec = specs().nth(number % round()).expect("the position is within the round");
        let family = match spec.family {
            _ if !spec.has_keys() => Family::Server,
            Family::Generic => *random.pick(&types()),
            family => family,
        };
        let shards = *random.pick(&[1, 3]);
        // Without a tag, a request's keys spread over the shards.
        let tag = *random.pick(&["", "{tag}"]);
        let key = format!("{tag}big");
        let form = random.pick(&Form::draw(spec, FORMS)).clone();
        let request = form.enlarged(&key, &format!("{tag}new#"), &mut random);
        let value_bytes = LIMIT_BYTES as usize / 8 * *random.pick(&[1, 1, 6]);
        let element_bytes = *random.pick(&[16, 16, 4 << 10, 4 << 10, 1 << 20]);
        let manner = *random.pick(&[
            None,
            Some(Manner::Pipeline),
            Some(Manner::Transaction),
            Some(Manner::Script),
        ]);
        Self { shards, key, family, value_bytes, element_bytes, request, manner }
    }

    fn check(&self, meter: Meter) -> Result<Vec<Breach>, String> {
        let mut rig = Rig::with_shards(meter, LIMIT_BYTES as u64, self.shards)?;
        let blank_bytes = rig.data_bytes();
        let built = rig.ask(&self.build())?;
        if let Some(error) = built.error {
            return Err(format!("the build fails: {error}"));
        }
        let mut breaches = during("the build", meter.steps(&built.cost));
        // A node counts and shrinks its buffers only when it measures its memory.
        breaches.extend(during("the rest", meter.steps(&rig.wait(SECOND / 5)?)));
        let value_bytes = rig.data_bytes() - blank_bytes;
        breaches.extend(check_count(value_bytes, rig.counted_bytes()));

        breaches.extend(self.check_requests(&mut rig, meter)?);
        let start = rig.restart()?;
        breaches.extend(during("the start", meter.start(&start, built.cost.cpu_nanos)));
        breaches.extend(check_peak("the next start takes", &start));

        let deleted = rig.ask(&[line(&format!("DEL {}", self.key)), line("FLUSHALL")])?;
        if let Some(error) = deleted.error {
            return Err(format!("the deletion fails: {error}"));
        }
        breaches.extend(during("the deletion", meter.steps(&deleted.cost)));
        breaches.extend(during("the freeing", meter.steps(&rig.wait(5 * SECOND)?)));
        breaches.extend(check_return(value_bytes, rig.data_bytes() - blank_bytes));
        Ok(breaches)
    }

    /// Sends the copies of the request.
    fn check_requests(&self, rig: &mut Rig, meter: Meter) -> Result<Vec<Breach>, String> {
        let bytes_before = rig.counted_bytes();
        let copies = (0..COPIES).map(|number| self.copy(number));
        let outcome = match self.manner {
            Some(manner) => rig.ask(&manner.wrap(copies.collect()))?,
            None => rig.ask_from_many(copies)?,
        };
        let is_atomic = matches!(self.manner, Some(Manner::Transaction | Manner::Script));
        if is_atomic && outcome.ends_out_of_memory && rig.counted_bytes() != bytes_before {
            return Err("the refused request has changed the data".to_owned());
        }
        let mut breaches = if self.manner == Some(Manner::Transaction) {
            meter.transaction_steps(&outcome.cost, outcome.reply_bytes + outcome.replaced_bytes)
        } else {
            meter.steps(&outcome.cost)
        };
        breaches.extend(check_peak("the requests take", &outcome.cost));
        Ok(breaches)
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
        if let Some(module) = module_family(self.family.name()) {
            let texts = (module.large_value)(self.value_bytes);
            return texts.iter().map(|text| line(&text.replace('@', &self.key))).collect();
        }
        // A sorted set has each member twice.
        let is_sorted = matches!(self.family, Family::SortedSet | Family::Geo);
        let stored_bytes = self.element_bytes * if is_sorted { 2 } else { 1 };
        let count = (self.value_bytes / stored_bytes).min(ELEMENTS_MAX);
        // A request makes one entry of a stream.
        let most = if self.family == Family::Stream { count.min(FIELDS_MAX) } else { count };
        let per_request = (BUILT_BYTES / self.element_bytes).clamp(1, most);
        let (first, command, item, last): (&[&str], _, _, &[&str]) = match self.family {
            Family::Server => (&[], "MSET", "%# $", &[]),
            Family::HyperLogLog => (&[], "PFADD @", "%#$", &[]),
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

/// Names the phase of a case in which these rules were broken.
fn during(phase: &str, breaches: Vec<Breach>) -> Vec<Breach> {
    breaches.into_iter().map(|(rule, text)| (rule, format!("in {phase}, {text}"))).collect()
}
