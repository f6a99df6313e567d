//! The `TOPK.*` commands: lists of the most frequent items of a stream.
//!
//! The crate `flotilla-sketches` has the data structure. A list carries the seed of its random
//! numbers, so a write is its own effect. The errors, and the order of the checks, are those of
//! Redis.

pub(super) mod table;

use flotilla_module::ModuleValue as _;
use flotilla_resp::encode;
use flotilla_sketches::TopK;

use super::count_min::{positive, reserve_items, write_fields};
use crate::args::Args;
use crate::execute::event_loop::FRESH_BYTES_PER_ELEMENT;
use crate::execute::{Failure, Lookup, ReadCall, WriteCall, check_work, reserve, reserve_reply};
use crate::parse::double::parse_double;
use crate::parse::parse_i64;

const NO_KEY: Failure = Failure::Text(b"TopK: key does not exist");

const DEFAULT_WIDTH: u64 = 8;
const DEFAULT_DEPTH: u64 = 7;
const DEFAULT_DECAY: f64 = 0.9;

const INCREMENT_MAX: i64 = 100_000;
const INVALID_INCREMENT: &str = concat!(
    "TopK: increment must be an integer greater or equal to 0",
    "                            and smaller or equal to 100,000"
);

/// This many random decisions cost as much as one element of a collection.
const DECISIONS_PER_ELEMENT: usize = 16;

/// The search for an item passes this many listed items at the cost of one element.
const LISTED_PER_ELEMENT: usize = 64;

/// A listed item takes at most this many bytes beside its text: to be sorted, or in a reply.
const LISTED_BYTES: usize = 48;

/// `TOPK.RESERVE key topk [width depth decay]`
fn create(call: &mut WriteCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    if !matches!(call.args.len(), 3 | 6) {
        return Err(Failure::WrongArity(call.spec));
    }
    if call.entry(call.arg(1)).is_some() {
        return Err(Failure::Text(b"TopK: key already exists"));
    }
    let k = positive(call.arg(2)).ok_or(Failure::Text(b"TopK: invalid k"))?;
    let width = call.args.get(3).map_or(Some(DEFAULT_WIDTH), positive);
    let width = width.ok_or(Failure::Text(b"TopK: invalid width"))?;
    let depth = call.args.get(4).map_or(Some(DEFAULT_DEPTH), positive);
    let depth = depth.ok_or(Failure::Text(b"TopK: invalid depth"))?;
    let decay = call.args.get(5).map_or(Some(DEFAULT_DECAY), parse_double);
    let Some(decay) = decay.filter(|decay| TopK::is_decay(*decay)) else {
        return Err(Failure::Text(b"TopK: invalid decay value. must be '<= 1' & '> 0'"));
    };
    let Some(shape) = TopK::shape_of(k, width, depth) else {
        return Err(Failure::Text(b"TopK: a new list has at most 500 MiB"));
    };
    let k = k as usize;
    check_work(k / LISTED_PER_ELEMENT)?;
    // The entries of the list exist twice while they are built.
    reserve(TopK::memory_bytes(k, shape) + k * LISTED_BYTES / 2)?;
    call.set_module(call.arg(1), Box::new(TopK::new(k, shape, decay)));
    encode::ok(out);
    Ok(())
}

/// `TOPK.ADD key item [item ...]`
fn add(call: &mut WriteCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    let items = call.args.iter().skip(2);
    encode::array_header(out, items.len());
    add_all(call, items.map(|item| (item, 1)), out)
}

/// `TOPK.INCRBY key item increment [item increment ...]`
fn increment(call: &mut WriteCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    if !call.args.len().is_multiple_of(2) {
        return Err(Failure::WrongArity(call.spec));
    }
    let items = call.args.iter().skip(2).step_by(2);
    // As in Redis, the first invalid increment ends the command, and the earlier ones count.
    let increments = call.args.iter().skip(3).step_by(2).map_while(|text| {
        parse_i64(text).filter(|number| (0..=INCREMENT_MAX).contains(number)).map(|it| it as u32)
    });
    let refused = items.len() - increments.clone().count();
    reserve_reply(refused * INVALID_INCREMENT.len())?;
    encode::array_header(out, items.len());
    add_all(call, items.zip(increments), out)?;
    for _ in 0..refused {
        encode::error(out, INVALID_INCREMENT);
    }
    Ok(())
}

/// Adds items with their increments, and writes the item that each has expelled, or a null.
fn add_all<'a>(
    call: &mut WriteCall<'a>,
    additions: impl Iterator<Item = (&'a [u8], u32)> + Clone,
    out: &mut Vec<u8>,
) -> Result<(), Failure> {
    let args = call.args;
    let edited = call.edit_module(call.arg(1), |list: &mut TopK| {
        let increments = additions.clone().map(|(_, increment)| increment as usize).sum();
        reserve_additions(list, increments, args)?;
        for (item, increment) in additions {
            match list.add(item, increment) {
                Some(expelled) => encode::bulk(out, expelled),
                None => encode::null(out),
            }
        }
        Ok(())
    });
    edited?.ok_or(NO_KEY)
}

/// Reserves the work and the memory of additions whose increments have this sum.
fn reserve_additions(list: &TopK, increments: usize, args: Args<'_>) -> Result<(), Failure> {
    let items = args.len() - 2;
    reserve_lookups(list, args)?;
    check_work(increments.saturating_mul(list.shape().depth()) / DECISIONS_PER_ELEMENT)?;
    let added_bytes = args.bytes().len();
    let longest_item = args.iter().skip(2).map(<[u8]>::len).max().unwrap_or(0);
    let copied_bytes = list.copied_bytes_max(items, longest_item);
    let all_bytes = list.pieces().memory_bytes() + added_bytes;
    check_work(items * copied_bytes.min(all_bytes) / FRESH_BYTES_PER_ELEMENT)?;
    reserve(added_bytes + 2 * copied_bytes.min(all_bytes))?;
    reserve_reply((items * copied_bytes).min(all_bytes))
}

/// Reserves the work of finding the arguments' items among the buckets and in the list.
fn reserve_lookups(list: &TopK, args: Args<'_>) -> Result<(), Failure> {
    let items = args.len() - 2;
    reserve_items(list.shape(), items, args)?;
    check_work(items * list.k() / LISTED_PER_ELEMENT)
}

/// `TOPK.QUERY key item [item ...]`
fn query(call: &ReadCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    answer_each(call, out, |list, item, out| encode::boolean(out, list.contains(item)))
}

/// `TOPK.COUNT key item [item ...]`
fn count(call: &ReadCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    answer_each(call, out, |list, item, out| encode::integer(out, list.estimate(item).into()))
}

fn answer_each(
    call: &ReadCall<'_>,
    out: &mut Vec<u8>,
    answer: fn(&TopK, &[u8], &mut Vec<u8>),
) -> Result<(), Failure> {
    let list = list_of(call)?;
    reserve_lookups(list, call.args)?;
    let items = call.args.iter().skip(2);
    encode::array_header(out, items.len());
    for item in items {
        answer(list, item, out);
    }
    Ok(())
}

/// `TOPK.LIST key [WITHCOUNT]`
fn list(call: &ReadCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    if call.args.len() > 3 {
        return Err(Failure::WrongArity(call.spec));
    }
    let option = call.args.get(2);
    // As in Redis, any start of the keyword will do.
    let is_keyword = |word: &[u8]| {
        b"withcount".get(..word.len()).is_some_and(|it| it.eq_ignore_ascii_case(word))
    };
    if !option.is_none_or(is_keyword) {
        return Err(Failure::Text(b"WITHCOUNT keyword expected"));
    }
    let list = list_of(call)?;
    check_work(list.k())?;
    reserve(list.k() * LISTED_BYTES)?;
    let listed = list.list();
    reserve_reply(listed.iter().map(|(item, _)| item.len() + LISTED_BYTES).sum())?;
    encode::array_header(out, listed.len() * if option.is_some() { 2 } else { 1 });
    for (item, count) in listed {
        encode::bulk(out, item);
        if option.is_some() {
            encode::integer(out, count.into());
        }
    }
    Ok(())
}

/// `TOPK.INFO key`
fn info(call: &ReadCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    let list = list_of(call)?;
    let width = list.shape().width() as u64;
    let depth = list.shape().depth() as u64;
    encode::map_header(out, 4);
    write_fields(&[("k", list.k() as u64), ("width", width), ("depth", depth)], out);
    encode::simple(out, "decay");
    encode::double(out, list.decay());
    Ok(())
}

fn list_of<'a>(call: &'a ReadCall<'_>) -> Result<&'a TopK, Failure> {
    call.module(call.arg(1))?.ok_or(NO_KEY)
}
