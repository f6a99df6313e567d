//! The `CMS.*` commands: count-min sketches, which estimate how often an item has occurred.
//!
//! The crate `flotilla-sketches` has the data structure. The errors, and the order of the checks,
//! are those of Redis.

pub(super) mod table;

use flotilla_resp::encode;
use flotilla_sketches::{CountMin, Shape};

use crate::args::Args;
use crate::execute::event_loop::FRESH_BYTES_PER_ELEMENT;
use crate::execute::{Failure, Lookup, ReadCall, WriteCall, check_work, reserve, reserve_reply};
use crate::parse::double::parse_double;
use crate::parse::parse_i64;

const NO_KEY: Failure = Failure::Text(b"CMS: key does not exist");

/// Adding up this many counters costs as much as one element of a collection.
const COUNTERS_PER_ELEMENT: usize = 32;

/// The longest reply for one item, which is the error of an overflow.
const ITEM_REPLY_BYTES_MAX: usize = 24;

/// `CMS.INITBYDIM key width depth`
fn init_by_dimensions(call: &mut WriteCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    check_absent(call)?;
    let width = positive(call.arg(2)).ok_or(Failure::Text(b"CMS: invalid width"))?;
    let depth = positive(call.arg(3)).ok_or(Failure::Text(b"CMS: invalid depth"))?;
    create(call, CountMin::shape_of(width, depth), out)
}

/// `CMS.INITBYPROB key error probability`
fn init_by_probability(call: &mut WriteCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    check_absent(call)?;
    let share = |text| parse_double(text).filter(|number| *number > 0.0 && *number < 1.0);
    let error = share(call.arg(2)).ok_or(Failure::Text(b"CMS: invalid overestimation value"))?;
    let probability = share(call.arg(3)).ok_or(Failure::Text(b"CMS: invalid prob value"))?;
    create(call, CountMin::shape_for(error, probability), out)
}

fn check_absent(call: &WriteCall<'_>) -> Result<(), Failure> {
    match call.entry(call.arg(1)) {
        Some(_) => Err(Failure::Text(b"CMS: key already exists")),
        None => Ok(()),
    }
}

fn create(
    call: &mut WriteCall<'_>,
    shape: Option<Shape>,
    out: &mut Vec<u8>,
) -> Result<(), Failure> {
    let shape = shape.ok_or(Failure::Text(b"CMS: a sketch has at most 500 MiB of counters"))?;
    reserve(CountMin::memory_bytes(shape))?;
    call.set_module(call.arg(1), Box::new(CountMin::new(shape)));
    encode::ok(out);
    Ok(())
}

/// `CMS.INCRBY key item increment [item increment ...]`
fn increment(call: &mut WriteCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    let args = call.args;
    if !args.len().is_multiple_of(2) {
        return Err(Failure::WrongArity(call.spec));
    }
    let edited = call.edit_module(call.arg(1), |sketch: &mut CountMin| {
        let increments = args.iter().skip(3).step_by(2).map(parse_increment);
        increments.clone().try_for_each(|increment| increment.map(drop))?;
        let items = args.iter().skip(2).step_by(2);
        reserve_items(sketch.shape(), items.len(), args)?;
        encode::array_header(out, items.len());
        for (item, increment) in items.zip(increments.flatten()) {
            match sketch.add(item, increment) {
                u32::MAX => encode::error(out, "CMS: INCRBY overflow"),
                estimate => encode::integer(out, estimate.into()),
            }
        }
        Ok(())
    });
    edited?.ok_or(NO_KEY)
}

fn parse_increment(text: &[u8]) -> Result<u64, Failure> {
    let increment = parse_i64(text).ok_or(Failure::Text(b"CMS: Cannot parse number"))?;
    u64::try_from(increment).map_err(|_| Failure::Text(b"CMS: Number cannot be negative"))
}

/// `CMS.QUERY key item [item ...]`
fn query(call: &ReadCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    let sketch = sketch_at(call, call.arg(1))?;
    let items = call.args.iter().skip(2);
    reserve_items(sketch.shape(), items.len(), call.args)?;
    encode::array_header(out, items.len());
    for item in items {
        encode::integer(out, sketch.estimate(item).into());
    }
    Ok(())
}

/// `CMS.MERGE destination numkeys source [source ...] [WEIGHTS weight [weight ...]]`
fn merge(call: &mut WriteCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    let shape = sketch_at(call, call.arg(1))?.shape();
    let count = source_count(call.args)?;
    let mut weights = call.args.iter().skip(4 + count);
    let mut sources = Vec::new();
    for key in call.args.iter().skip(3).take(count) {
        let weight = weights.next().map_or(Some(1), parse_i64);
        let weight = weight.ok_or(Failure::Text(b"CMS: invalid weight value"))?;
        let source = sketch_at(call, key)?;
        if source.shape() != shape {
            return Err(Failure::Text(b"CMS: width/depth is not equal"));
        }
        sources.push((source, weight));
    }
    check_work(count.saturating_mul(shape.cells()) / COUNTERS_PER_ELEMENT)?;
    reserve(CountMin::memory_bytes(shape))?;
    let merged = CountMin::merged(shape, &sources);
    let merged = merged.map_err(|_| Failure::Text(b"CMS: MERGE overflow"))?;
    call.set_module(call.arg(1), Box::new(merged));
    encode::ok(out);
    Ok(())
}

/// The number of a merge's sources, if the keys and the weights match that number.
fn source_count(args: Args<'_>) -> Result<usize, Failure> {
    let count = args.get(2).and_then(parse_i64).ok_or(Failure::Text(b"CMS: invalid numkeys"))?;
    if count <= 0 {
        return Err(Failure::Text(b"CMS: Number of keys must be positive"));
    }
    let count = count as usize;
    let words = args.len() - 3;
    match args.iter().skip(3).position(|word| word.eq_ignore_ascii_case(b"weights")) {
        None if words != count => Err(Failure::Text(b"CMS: wrong number of keys")),
        Some(keys) if keys != count || words != 2 * count + 1 => {
            Err(Failure::Text(b"CMS: wrong number of keys/weights"))
        }
        _ => Ok(count),
    }
}

/// `CMS.INFO key`
fn info(call: &ReadCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    let sketch = sketch_at(call, call.arg(1))?;
    let shape = sketch.shape();
    let width = shape.width() as u64;
    let depth = shape.depth() as u64;
    encode::map_header(out, 3);
    write_fields(&[("width", width), ("depth", depth), ("count", sketch.total())], out);
    Ok(())
}

fn sketch_at<'a>(call: &'a impl Lookup, key: &[u8]) -> Result<&'a CountMin, Failure> {
    call.module(key)?.ok_or(NO_KEY)
}

/// Reserves the work of finding each item's cell in each row, and a short reply for each item.
pub(super) fn reserve_items(shape: Shape, items: usize, args: Args<'_>) -> Result<(), Failure> {
    let row_work = items + args.bytes().len() / FRESH_BYTES_PER_ELEMENT;
    check_work(shape.depth().saturating_mul(row_work))?;
    reserve_reply(items * ITEM_REPLY_BYTES_MAX)
}

/// Writes named numbers as the fields of a map.
pub(super) fn write_fields(fields: &[(&str, u64)], out: &mut Vec<u8>) {
    for (name, number) in fields {
        encode::simple(out, name);
        encode::integer(out, number.cast_signed());
    }
}

/// Parses an integer above 0.
pub(super) fn positive(text: &[u8]) -> Option<u64> {
    parse_i64(text).filter(|number| *number > 0).map(i64::cast_unsigned)
}
