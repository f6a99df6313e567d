//! The `BF.*` commands, on Bloom filters. `filters.rs` has the steps that `CF.*` shares.

pub(super) mod table;

use flotilla_filters::{Bloom, BloomOptions, ChunkError, Filter, load_chunk};
use flotilla_module::Array;
use flotilla_resp::encode;

use super::filters::{
    BAD_CAPACITY, NOT_FOUND, UNKNOWN_ARGUMENT, allocate, check_probes, create, edit_or_create,
    initials, integer_or, items_of, position_of, write_chunk, write_cursor,
};
use crate::args::ArgsIter;
use crate::execute::{Failure, Lookup, ReadCall, WriteCall, reserve};
use crate::parse::double::parse_double;

const BAD_DATA: Failure = Failure::Text(b"ERR received bad data");
const BAD_ARGUMENT: Failure = Failure::Text(b"Bad argument received");

/// The most arguments of `BF.RESERVE`, with its name.
const RESERVE_ARGUMENTS_MAX: usize = 7;

/// The bytes that Redis reports beside the tables: for a filter, and for each of its stages.
const FILTER_BYTES: u64 = 32;
const STAGE_BYTES: u64 = 64;

/// `BF.RESERVE key error_rate capacity [EXPANSION expansion] [NONSCALING]`
fn reserve_filter(call: &mut WriteCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    if call.args.len() > RESERVE_ARGUMENTS_MAX {
        return Err(Failure::WrongArity(call.spec));
    }
    let error_rate = parse_double(call.arg(2)).ok_or(Failure::Text(b"ERR bad error rate"))?;
    if !is_rate(error_rate) {
        return Err(Failure::Text(b"ERR (0 < error rate range < 1) "));
    }
    let capacity = integer_or(call.arg(3), Failure::Text(b"ERR bad capacity"))?;
    let capacity =
        positive(capacity).ok_or(Failure::Text(b"ERR (capacity should be larger than 0)"))?;
    let is_fixed = position_of(call.args, 4, "nonscaling").is_some();
    let mut options = BloomOptions { error_rate, capacity, is_fixed, ..BloomOptions::default() };
    if let Some(position) = position_of(call.args, 4, "expansion") {
        let text = call.args.get(position + 1).ok_or(Failure::Text(b"ERR no expansion"))?;
        if is_fixed && text != b"0" {
            return Err(Failure::Text(b"Nonscaling filters cannot expand"));
        }
        let expansion = integer_or(text, Failure::Text(b"ERR bad expansion"))?;
        options.expansion = expansion_of(expansion)
            .ok_or(Failure::Text(b"ERR expansion should be greater or equal to 1"))?;
    }
    create(call, Bloom::plan(options), out)
}

/// `BF.ADD key item`
fn add(call: &mut WriteCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    let items = items_of(call.args);
    let create = || allocate(Bloom::plan(BloomOptions::default()));
    edit_or_create(call, &create, &mut |filter| add_each(filter, items.clone(), out).map(drop))
}

/// `BF.MADD key item [item ...]`
fn madd(call: &mut WriteCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    let items = items_of(call.args);
    let create = || allocate(Bloom::plan(BloomOptions::default()));
    edit_or_create(call, &create, &mut |filter| add_list(filter, items.clone(), out))
}

/// `BF.INSERT key [CAPACITY capacity] [ERROR error_rate] [EXPANSION expansion] [NOCREATE]
/// [NONSCALING] ITEMS item [item ...]`
fn insert(call: &mut WriteCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    let mut options = BloomOptions::default();
    let mut capacity = Some(options.capacity);
    let mut expansion = Some(options.expansion);
    let mut may_create = true;
    let mut words = items_of(call.args);
    while let Some(word) = words.next() {
        let mut operand = || words.next().ok_or(Failure::WrongArity(call.spec));
        match initials(word) {
            [b'i', ..] => break,
            [b'c', ..] => capacity = positive(integer_or(operand()?, BAD_CAPACITY)?),
            [b'e', b'r', _] => {
                let rate = parse_double(operand()?);
                options.error_rate = rate.ok_or(Failure::Text(b"Bad error rate"))?;
            }
            [b'e', ..] => {
                expansion = expansion_of(integer_or(operand()?, Failure::Text(b"Bad expansion"))?);
            }
            [b'n', _, b'c'] => may_create = false,
            [b'n', ..] => options.is_fixed = true,
            _ => return Err(UNKNOWN_ARGUMENT),
        }
    }
    if words.len() == 0 {
        return Err(Failure::WrongArity(call.spec));
    }
    options.capacity = capacity.ok_or(BAD_ARGUMENT)?;
    options.expansion = expansion.ok_or(BAD_ARGUMENT)?;
    if !is_rate(options.error_rate) {
        return Err(BAD_ARGUMENT);
    }
    let create = || if may_create { allocate(Bloom::plan(options)) } else { Err(NOT_FOUND) };
    edit_or_create(call, &create, &mut |filter| add_list(filter, words.clone(), out))
}

/// Adds items, and writes the list of their results.
fn add_list(filter: &mut Bloom, items: ArgsIter<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    let start = out.len();
    let count = add_each(filter, items, out)?;
    let results_len = out.len() - start;
    encode::array_header(out, count);
    out[start..].rotate_left(results_len);
    Ok(())
}

/// Adds items, writes the result of each, and returns the number of results. The first item that
/// does not fit gets an error, and is the last.
fn add_each(filter: &mut Bloom, items: ArgsIter<'_>, out: &mut Vec<u8>) -> Result<usize, Failure> {
    reserve_additions(filter, items.clone())?;
    let count = items.len();
    for (position, item) in items.enumerate() {
        let Ok(is_new) = filter.add(item) else {
            let text = match filter.expansion() {
                None => "ERR non scaling filter is full",
                Some(_) => "ERR the filter is full, and its next table would exceed its limits",
            };
            encode::error(out, text);
            return Ok(position + 1);
        };
        encode::boolean(out, is_new);
    }
    Ok(count)
}

/// Reserves the work of adding items, and the memory by which the filter may grow.
fn reserve_additions(filter: &Bloom, items: ArgsIter<'_>) -> Result<(), Failure> {
    let count = items.len();
    check_probes(count * filter.probes_per_item())?;
    if count as u64 <= filter.room() {
        return Ok(());
    }
    // A full filter must still take the items that it has, also in a full node.
    let new_items = items.filter(|item| !filter.contains(item)).count();
    let stages = filter.growth(new_items as u64);
    let further_probes: usize = stages.iter().map(|stage| stage.hashes as usize).sum();
    check_probes(count * (filter.probes_per_item() + further_probes))?;
    reserve(stages.iter().map(|stage| Array::memory_bytes(stage.table.len())).sum())
}

/// `BF.CARD key`
fn card(call: &ReadCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    let filter = call.module::<Bloom>(call.arg(1))?;
    encode::integer(out, filter.map_or(0, Bloom::items) as i64);
    Ok(())
}

/// `BF.INFO key [CAPACITY | SIZE | FILTERS | ITEMS | EXPANSION]`
fn info(call: &ReadCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    if call.args.len() > 3 {
        return Err(Failure::WrongArity(call.spec));
    }
    let filter = call.module::<Bloom>(call.arg(1))?.ok_or(NOT_FOUND)?;
    let stages = filter.stages();
    let capacity = stages.iter().map(|stage| stage.capacity).fold(0, u64::wrapping_add);
    let stage_bytes: u64 = stages.iter().map(|it| STAGE_BYTES + it.table.len() as u64).sum();
    let mut facts = vec![
        ("capacity", "Capacity", Some(capacity)),
        ("size", "Size", Some(FILTER_BYTES + stage_bytes)),
        ("filters", "Number of filters", Some(stages.len() as u64)),
        ("items", "Number of items inserted", Some(filter.items())),
        ("expansion", "Expansion rate", filter.expansion().map(u64::from)),
    ];
    let wanted = call.args.get(2);
    facts.retain(|(keyword, ..)| {
        wanted.is_none_or(|it| it.eq_ignore_ascii_case(keyword.as_bytes()))
    });
    if facts.is_empty() {
        return Err(Failure::Text(b"Invalid information value"));
    }
    let has_names = wanted.is_none() || !call.args.is_resp2();
    if has_names {
        encode::map_header(out, facts.len());
    } else {
        encode::array_header(out, 1);
    }
    for (_, name, number) in facts {
        if has_names {
            encode::simple(out, name);
        }
        match number {
            Some(number) => encode::integer(out, number as i64),
            None => encode::null(out),
        }
    }
    Ok(())
}

/// `BF.DEBUG key`
fn debug(call: &ReadCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    /// The digits of C's `%g`.
    const PRECISION: usize = 6;
    let filter = call.module::<Bloom>(call.arg(1))?.ok_or(NOT_FOUND)?;
    encode::array_header(out, 1 + filter.stages().len());
    encode::bulk(out, format!("size:{}", filter.items()));
    for stage in filter.stages() {
        let line = format!(
            "bytes:{} bits:{} hashes:{} hashwidth:{} capacity:{} size:{} ratio:{}",
            stage.table.len(),
            stage.bits,
            stage.hashes,
            filter.hash_width(),
            stage.capacity,
            stage.items,
            flotilla_lua::format_number(stage.error_rate, PRECISION),
        );
        encode::bulk(out, line);
    }
    Ok(())
}

/// `BF.SCANDUMP key iterator`
fn scandump(call: &ReadCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    let filter = call.module::<Bloom>(call.arg(1))?.ok_or(NOT_FOUND)?;
    let cursor = integer_or(call.arg(2), Failure::Text(b"Second argument must be numeric"))?;
    // A negative cursor lies behind the end.
    if !write_chunk(filter, cursor.cast_unsigned(), out)? {
        write_cursor(0, out);
        encode::bulk(out, "");
    }
    Ok(())
}

/// `BF.LOADCHUNK key iterator data`
fn loadchunk(call: &mut WriteCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    let cursor = integer_or(call.arg(2), Failure::Text(b"ERR Second argument must be numeric"))?;
    let chunk = call.arg(3);
    let load = |filter: &mut Bloom| {
        let cursor = positive(cursor).filter(|it| *it >= chunk.len() as u64).ok_or(BAD_DATA)?;
        load_chunk(filter, cursor, chunk).map_err(|error| match error {
            ChunkError::NoTable => Failure::Text(b"ERR invalid offset - no link found"),
            ChunkError::TooLong => Failure::Text(b"ERR invalid chunk - Too big for current filter"),
        })
    };
    match call.edit_module(call.arg(1), load)? {
        Some(()) => encode::ok(out),
        None if cursor == 1 => {
            create(call, Ok(Bloom::plan_loaded(chunk).map_err(|_| BAD_DATA)?), out)?;
        }
        None => return Err(NOT_FOUND),
    }
    Ok(())
}

fn is_rate(number: f64) -> bool {
    number > 0.0 && number < 1.0
}

fn positive(number: i64) -> Option<u64> {
    (number > 0).then_some(number as u64)
}

/// A valid expansion. No filter can grow by more than the largest one.
fn expansion_of(number: i64) -> Option<u32> {
    u64::try_from(number).ok().map(|expansion| expansion.try_into().unwrap_or(u32::MAX))
}
