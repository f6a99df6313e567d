//! The steps that the commands of Bloom filters (`bloom`) and cuckoo filters (`cuckoo`) share.
//!
//! The crate `flotilla-filters` has the filters themselves. The error texts are those of
//! RedisBloom, with or without their `ERR`. As there, no write of a filter has a keyspace event.

use flotilla_filters::{CHUNK_BYTES, Filter, Planned, TooLarge, chunk_at};
use flotilla_resp::encode;

use crate::args::{Args, ArgsIter};
use crate::execute::{
    BYTES_PER_ELEMENT, Failure, Lookup, ReadCall, WriteCall, check_work, reserve, reserve_reply,
};
use crate::parse::parse_i64;

pub(super) const NOT_FOUND: Failure = Failure::Text(b"ERR not found");
pub(super) const EXISTS: Failure = Failure::Text(b"ERR item exists");
pub(super) const UNKNOWN_ARGUMENT: Failure = Failure::Text(b"Unknown argument received");
pub(super) const BAD_CAPACITY: Failure = Failure::Text(b"Bad capacity");
const TOO_LARGE: Failure =
    Failure::Text(b"ERR the filter would be larger than 512 MiB: use a lower capacity");

/// So many reads of a filter take as long as one element of a collection.
const PROBES_PER_ELEMENT: usize = 4;

/// `BF.EXISTS key item` and `CF.EXISTS key item`
pub(super) fn exists<F: Filter>(call: &ReadCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    // Redis finds no item in a value of another type.
    let filter = call.module::<F>(call.arg(1)).unwrap_or_default();
    let items = items_of(call.args);
    check_probes(filter.map_or(0, F::probes_per_item) * items.len())?;
    for item in items {
        encode::boolean(out, filter.is_some_and(|filter| filter.contains(item)));
    }
    Ok(())
}

/// `BF.MEXISTS key item [item ...]` and `CF.MEXISTS key item [item ...]`
pub(super) fn mexists<F: Filter>(call: &ReadCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    encode::array_header(out, call.args.len() - 2);
    exists::<F>(call, out)
}

/// Stores an empty filter at a key that must not exist.
pub(super) fn create<F: Filter>(
    call: &mut WriteCall<'_>,
    planned: Result<Planned<F>, TooLarge>,
    out: &mut Vec<u8>,
) -> Result<(), Failure> {
    let key = call.arg(1);
    if call.module::<F>(key)?.is_some() {
        return Err(EXISTS);
    }
    call.set_module(key, Box::new(allocate(planned)?));
    encode::ok(out);
    Ok(())
}

/// Edits the command's filter. For an absent key, edits the filter that `create` makes, and stores
/// it only if the edit succeeds.
pub(super) fn edit_or_create<F: Filter>(
    call: &mut WriteCall<'_>,
    create: &dyn Fn() -> Result<F, Failure>,
    edit: &mut dyn FnMut(&mut F) -> Result<(), Failure>,
) -> Result<(), Failure> {
    let key = call.arg(1);
    if call.edit_module(key, &mut *edit)?.is_none() {
        let mut filter = create()?;
        edit(&mut filter)?;
        call.set_module(key, Box::new(filter));
    }
    Ok(())
}

/// Allocates a filter, if it fits into the memory.
pub(super) fn allocate<F: Filter>(planned: Result<Planned<F>, TooLarge>) -> Result<F, Failure> {
    let planned = planned.map_err(|TooLarge| TOO_LARGE)?;
    reserve(planned.memory_bytes())?;
    Ok(planned.allocate())
}

/// Writes the reply of `SCANDUMP` for the chunk behind a cursor. Returns `false` if there is none.
pub(super) fn write_chunk(
    filter: &dyn Filter,
    cursor: u64,
    out: &mut Vec<u8>,
) -> Result<bool, Failure> {
    if cursor == 0 {
        write_cursor(1, out);
        encode::bulk(out, filter.header_chunk());
        return Ok(true);
    }
    let chunk = chunk_at(filter, cursor, CHUNK_BYTES);
    let Some(chunk) = chunk else { return Ok(false) };
    reserve_reply(chunk.byte_len())?;
    check_work(chunk.byte_len() / BYTES_PER_ELEMENT)?;
    write_cursor(chunk.cursor, out);
    encode::bulk_with(out, chunk.byte_len(), |out| chunk.write_to(out));
    Ok(true)
}

/// Begins a reply of `SCANDUMP`; the chunk must follow.
pub(super) fn write_cursor(cursor: u64, out: &mut Vec<u8>) {
    encode::array_header(out, 2);
    encode::integer(out, cursor as i64);
}

/// Counts and reserves the work of so many reads of a filter.
pub(super) fn check_probes(probes: usize) -> Result<(), Failure> {
    check_work(elements_of(probes))
}

/// The work of so many reads of a filter, in elements.
pub(super) fn elements_of(probes: usize) -> usize {
    probes.div_ceil(PROBES_PER_ELEMENT)
}

/// The arguments behind the key.
pub(super) fn items_of(args: Args<'_>) -> ArgsIter<'_> {
    let mut words = args.iter();
    words.nth(1);
    words
}

/// The index of the first argument from `from` on that is this keyword. Like Redis, the commands
/// that reserve a filter look for each option, and ignore all other words.
pub(super) fn position_of(args: Args<'_>, from: usize, keyword: &str) -> Option<usize> {
    let found = args.iter().skip(from).position(|it| it.eq_ignore_ascii_case(keyword.as_bytes()));
    found.map(|position| from + position)
}

/// The first letters of an option of `INSERT` in lower case. Redis looks at no others.
pub(super) fn initials(word: &[u8]) -> [u8; 3] {
    std::array::from_fn(|at| word.get(at).map_or(0, u8::to_ascii_lowercase))
}

/// Parses an integer, or fails with this error.
pub(super) fn integer_or(text: &[u8], failure: Failure) -> Result<i64, Failure> {
    parse_i64(text).ok_or(failure)
}

#[cfg(test)]
mod tests;
