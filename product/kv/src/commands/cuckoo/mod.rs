//! The `CF.*` commands, on cuckoo filters. `filters.rs` has the steps that `BF.*` shares.

pub(super) mod table;

use std::ops::RangeInclusive;

use flotilla_filters::{Batch, Cost, Cuckoo, CuckooOptions, Filter, load_chunk};
use flotilla_resp::encode;

use super::filters::{
    BAD_CAPACITY, EXISTS, NOT_FOUND, UNKNOWN_ARGUMENT, allocate, check_probes, create,
    edit_or_create, elements_of, initials, integer_or, items_of, position_of, write_chunk,
    write_cursor,
};
use crate::args::{Args, ArgsIter};
use crate::execute::{Failure, Lookup, ReadCall, WriteCall, replicated_work_max, reserve};
use crate::parse::parse_i64;

const INVALID_POSITION: Failure = Failure::Text(b"Invalid position");
const LOW_CAPACITY: Failure = Failure::Text(b"Capacity must be at least (BucketSize * 2)");
const BAD_CHUNK: Failure = Failure::Text(b"Couldn't load chunk!");

/// The capacity of a filter that an addition creates.
const DEFAULT_CAPACITY: u64 = 1_024;

/// A filter with so many tables refuses further commands that add.
const TABLES_MAX: usize = 32;

/// The largest expansion, which is the largest power of two that Redis can store.
const EXPANSION_MAX: u16 = 1 << 15;

/// The bytes that Redis reports beside the slots: for a filter, and for each of its tables.
const FILTER_BYTES: u64 = 40;
const TABLE_BYTES: u64 = 16;

/// Whether a command adds an item that the filter may have already.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Copies {
    Several,
    One,
}

/// The result of adding one item. The numbers are those of `CF.INSERTNX`.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Outcome {
    Added = 1,
    Present = 0,
    Full = -1,
}

/// `CF.RESERVE key capacity [BUCKETSIZE size] [MAXITERATIONS iterations] [EXPANSION expansion]`
fn reserve_filter(call: &mut WriteCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    let args = call.args;
    if args.len().is_multiple_of(2) {
        return Err(Failure::WrongArity(call.spec));
    }
    let capacity = integer_or(call.arg(2), BAD_CAPACITY)?;
    let default = CuckooOptions::default();
    let max_iterations = option(args, "MAXITERATIONS", 1..=u16::MAX)?;
    let bucket_size = option(args, "BUCKETSIZE", 1..=u8::MAX.into())?;
    let expansion = option(args, "EXPANSION", 0..=EXPANSION_MAX)?;
    let options = CuckooOptions {
        bucket_size: bucket_size.map_or(default.bucket_size, |size| size as u8),
        max_iterations: max_iterations.unwrap_or(default.max_iterations),
        expansion: expansion.unwrap_or(default.expansion),
    };
    create(call, Cuckoo::plan(checked_capacity(capacity, options)?, options), out)
}

/// The value of an option of `CF.RESERVE`.
fn option(args: Args<'_>, name: &str, range: RangeInclusive<u16>) -> Result<Option<u16>, Failure> {
    let Some(position) = position_of(args, 3, name) else { return Ok(None) };
    let Some(number) = args.get(position + 1).and_then(parse_i64) else {
        return Err(Failure::Rejected(format!("Couldn't parse {name}").into()));
    };
    match u16::try_from(number) {
        Ok(number) if range.contains(&number) => Ok(Some(number)),
        _ => {
            let (least, most) = range.into_inner();
            let rule = format!("value must be an integer between {least} and {most}, inclusive.");
            Err(Failure::Rejected(format!("{name}: {rule}").into()))
        }
    }
}

/// The capacity, if it fills the two buckets of an item.
fn checked_capacity(capacity: i64, options: CuckooOptions) -> Result<u64, Failure> {
    let least = 2 * i64::from(options.bucket_size);
    if capacity < least { Err(LOW_CAPACITY) } else { Ok(capacity as u64) }
}

/// `CF.ADD key item`
fn add(call: &mut WriteCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    add_one(call, Copies::Several, out)
}

/// `CF.ADDNX key item`
fn addnx(call: &mut WriteCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    add_one(call, Copies::One, out)
}

fn add_one(call: &mut WriteCall<'_>, copies: Copies, out: &mut Vec<u8>) -> Result<(), Failure> {
    let items = items_of(call.args);
    add_all(call, Some(DEFAULT_CAPACITY), items, copies, &mut |outcome| match outcome {
        Outcome::Full => encode::error(out, "Filter is full"),
        _ => encode::boolean(out, outcome == Outcome::Added),
    })
}

/// `CF.INSERT key [CAPACITY capacity] [NOCREATE] ITEMS item [item ...]`
fn insert(call: &mut WriteCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    insert_list(call, Copies::Several, out)
}

/// `CF.INSERTNX key [CAPACITY capacity] [NOCREATE] ITEMS item [item ...]`
fn insertnx(call: &mut WriteCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    insert_list(call, Copies::One, out)
}

fn insert_list(call: &mut WriteCall<'_>, copies: Copies, out: &mut Vec<u8>) -> Result<(), Failure> {
    let mut capacity = DEFAULT_CAPACITY;
    let mut may_create = true;
    let mut words = items_of(call.args);
    while let Some(word) = words.next() {
        match initials(word) {
            [b'i', ..] => break,
            [b'c', ..] => {
                let text = words.next().ok_or(Failure::WrongArity(call.spec))?;
                let number = integer_or(text, BAD_CAPACITY)?;
                capacity = checked_capacity(number, CuckooOptions::default())?;
            }
            [b'n', ..] => may_create = false,
            _ => return Err(UNKNOWN_ARGUMENT),
        }
    }
    if words.len() == 0 {
        return Err(Failure::WrongArity(call.spec));
    }
    let has_booleans = copies == Copies::Several && !call.args.is_resp2();
    encode::array_header(out, words.len());
    add_all(call, may_create.then_some(capacity), words, copies, &mut |outcome| {
        if has_booleans {
            encode::boolean(out, outcome == Outcome::Added);
        } else {
            encode::integer(out, outcome as i64);
        }
    })
}

/// Adds items, and reports each outcome. An absent key gets a filter of `capacity`, if given.
fn add_all(
    call: &mut WriteCall<'_>,
    capacity: Option<u64>,
    items: ArgsIter<'_>,
    copies: Copies,
    report: &mut dyn FnMut(Outcome),
) -> Result<(), Failure> {
    let create = || allocate(Cuckoo::plan(capacity.ok_or(NOT_FOUND)?, CuckooOptions::default()));
    edit_or_create(call, &create, &mut |filter: &mut Cuckoo| {
        if filter.table_count() >= TABLES_MAX {
            return Err(Failure::Text(b"Maximum expansions reached"));
        }
        let mut batch = Batch::new(filter);
        let added = add_to_batch(&mut batch, items.clone(), copies, report);
        if added.is_err() {
            batch.undo();
        }
        added
    })
}

fn add_to_batch(
    batch: &mut Batch<'_>,
    items: ArgsIter<'_>,
    copies: Copies,
    report: &mut dyn FnMut(Outcome),
) -> Result<(), Failure> {
    let mut all_probes = 0;
    let mut reserve_cost = |Cost { probes, bytes }| {
        all_probes += probes;
        check_probes(probes)?;
        if elements_of(all_probes) > replicated_work_max() {
            return Err(Failure::TooMuchWork);
        }
        reserve(bytes)
    };
    for item in items {
        if copies == Copies::One {
            reserve_cost(Cost { probes: batch.filter().probes_per_item(), bytes: 0 })?;
            if batch.filter().contains(item) {
                report(Outcome::Present);
                continue;
            }
        }
        report(if batch.add(item, &mut reserve_cost)? { Outcome::Added } else { Outcome::Full });
    }
    Ok(())
}

/// `CF.COUNT key item`
fn count(call: &ReadCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    // Redis finds no item in a value of another type.
    let filter = call.module::<Cuckoo>(call.arg(1)).unwrap_or_default();
    check_probes(filter.map_or(0, Cuckoo::probes_per_item))?;
    encode::integer(out, filter.map_or(0, |filter| filter.count(call.arg(2))) as i64);
    Ok(())
}

/// `CF.DEL key item`
fn del(call: &mut WriteCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    let item = call.arg(2);
    let is_deleted = edit_existing(call, b"Not found", |filter| {
        check_probes(filter.probes_per_item())?;
        if filter.next_deletion_compacts() && filter.contains(item) {
            check_probes(filter.compaction_probes())?;
        }
        Ok(filter.delete(item))
    })?;
    encode::boolean(out, is_deleted);
    Ok(())
}

/// `CF.COMPACT key`
fn compact(call: &mut WriteCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    edit_existing(call, b"Cuckoo filter was not found", |filter| {
        check_probes(filter.compaction_probes())?;
        filter.compact();
        Ok(())
    })?;
    encode::ok(out);
    Ok(())
}

/// Edits the command's filter. An absent key and another type both get this error.
fn edit_existing<R>(
    call: &mut WriteCall<'_>,
    not_found: &'static [u8],
    edit: impl FnOnce(&mut Cuckoo) -> Result<R, Failure>,
) -> Result<R, Failure> {
    match call.edit_module(call.arg(1), edit) {
        Ok(Some(result)) => Ok(result),
        Ok(None) | Err(Failure::WrongType) => Err(Failure::Text(not_found)),
        Err(failure) => Err(failure),
    }
}

/// `CF.INFO key`
fn info(call: &ReadCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    let filter = call.module::<Cuckoo>(call.arg(1))?.ok_or(NOT_FOUND)?;
    let table_bytes: u64 = filter.tables().iter().map(|it| TABLE_BYTES + it.len() as u64).sum();
    let options = filter.options();
    let facts = [
        ("Size", FILTER_BYTES + table_bytes),
        ("Number of buckets", filter.buckets()),
        ("Number of filters", filter.table_count() as u64),
        ("Number of items inserted", filter.items()),
        ("Number of items deleted", filter.deletions()),
        ("Bucket size", options.bucket_size.into()),
        ("Expansion rate", options.expansion.into()),
        ("Max iterations", options.max_iterations.into()),
    ];
    encode::map_header(out, facts.len());
    for (name, number) in facts {
        encode::simple(out, name);
        encode::integer(out, number as i64);
    }
    Ok(())
}

/// `CF.DEBUG key`
fn debug(call: &ReadCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    let filter = call.module::<Cuckoo>(call.arg(1))?.ok_or(NOT_FOUND)?;
    let CuckooOptions { bucket_size, max_iterations, expansion } = filter.options();
    let line = format!(
        "bktsize:{bucket_size} buckets:{} items:{} deletes:{} filters:{} \
         max_iterations:{max_iterations} expansion:{expansion}",
        filter.buckets(),
        filter.items(),
        filter.deletions(),
        filter.table_count(),
    );
    encode::bulk(out, line);
    Ok(())
}

/// `CF.SCANDUMP key iterator`
fn scandump(call: &ReadCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    let cursor = integer_or(call.arg(2), INVALID_POSITION)?;
    let cursor = u64::try_from(cursor).map_err(|_| INVALID_POSITION)?;
    let filter = call.module::<Cuckoo>(call.arg(1))?.ok_or(NOT_FOUND)?;
    // As in Redis, a filter without items has no chunk, not even its header.
    if filter.items() == 0 || !write_chunk(filter, cursor, out)? {
        write_cursor(0, out);
        encode::null(out);
    }
    Ok(())
}

/// `CF.LOADCHUNK key iterator data`
fn loadchunk(call: &mut WriteCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    let key = call.arg(1);
    let chunk = call.arg(3);
    match integer_or(call.arg(2), INVALID_POSITION)? {
        0 => Err(INVALID_POSITION),
        1 if call.module::<Cuckoo>(key)?.is_some() => Err(EXISTS),
        1 => {
            let header = chunk.try_into().map_err(|_| Failure::Text(b"Invalid header"))?;
            let planned = Cuckoo::plan_loaded(header);
            create(call, Ok(planned.map_err(|_| Failure::Text(b"Couldn't create filter!"))?), out)
        }
        cursor => {
            let load = |filter: &mut Cuckoo| {
                if chunk.is_empty() {
                    return Err(BAD_CHUNK);
                }
                // A negative cursor lies behind the end.
                load_chunk(filter, cursor.cast_unsigned(), chunk).map_err(|_| BAD_CHUNK)
            };
            call.edit_module(key, load)?.ok_or(NOT_FOUND)?;
            encode::ok(out);
            Ok(())
        }
    }
}
