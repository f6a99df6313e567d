//! The JSON commands on arrays. A negative index counts from the end.
//!
//! Each command applies to every array that its path matches, and computes its indexes anew for
//! each. The writes run on every replica, through `editing.rs`, which stores nothing unless all
//! edits succeed. `mod.rs` has the forms of the replies.
//!
//! As in RedisJSON, only `JSON.ARRINSERT` refuses an index outside the array. The other commands
//! clamp such an index.

use flotilla_json::{Document, Json, Kind, write_array};
use flotilla_resp::encode;

use super::editing::edit_each;
use super::inspect::Selection;
use super::work::Work;
use super::{NO_KEY, PathArgument, check_argument_count, write_bulk};
use crate::execute::number::integer;
use crate::execute::{Failure, Lookup, ReadCall, WriteCall, reserve_reply};

const OUT_OF_BOUNDS: Failure = Failure::Text(b"ERR index out of bounds");

/// `JSON.ARRAPPEND key path value [value ...]`
pub(super) fn append(call: &mut WriteCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    insert_values(call, None, out)
}

/// `JSON.ARRINSERT key path index value [value ...]`
pub(super) fn insert(call: &mut WriteCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    insert_values(call, Some(integer(call.arg(3))?), out)
}

/// `JSON.ARRPOP key [path [index]]`
pub(super) fn pop(call: &mut WriteCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    check_argument_count(call.args, 4)?;
    let path = PathArgument::after_key(call.args, call.level())?;
    let index = call.args.get(3).map_or(Ok(-1), integer)?;
    edit_each(call, &path, Work::default(), Kind::Array, out, |edit, array, out| {
        match array.element(nearest(index, array.count())) {
            Some(element) => {
                reserve_reply(element.text_len())?;
                edit.remove(element);
                write_bulk(element, out);
            }
            None => encode::null(out),
        }
        Ok(())
    })
}

/// `JSON.ARRTRIM key path start stop`: `stop` is inclusive.
pub(super) fn trim(call: &mut WriteCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    let path = PathArgument::after_key(call.args, call.level())?;
    let start = integer(call.arg(3))?;
    let stop = integer(call.arg(4))?;
    edit_each(call, &path, Work::default(), Kind::Array, out, |edit, array, out| {
        let len = array.count();
        // A `start` beyond `stop` or beyond the array keeps nothing.
        let kept = from_start(start, len).max(0) as usize..len.min(nearest(stop, len) + 1);
        encode::integer(out, kept.len() as i64);
        edit.trim(array, kept);
        Ok(())
    })
}

/// `JSON.ARRINDEX key path value [start [stop]]`: `stop` is exclusive, and 0 means the end.
pub(super) fn index(call: &ReadCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    check_argument_count(call.args, 6)?;
    let path = PathArgument::after_key(call.args, call.level())?;
    let mut work = Work::default();
    let wanted = work.parse(call.arg(3))?;
    let start = call.args.get(4).map_or(Ok(0), integer)?;
    let stop = call.args.get(5).map_or(Ok(0), integer)?;
    let document = call.json(call.arg(1))?.ok_or(NO_KEY)?;
    Selection::new(path, document, work)?.reply(Some(Kind::Array), out, |array, work, out| {
        let text = work.text(array)?;
        let array = Json::new(&text);
        let len = array.elements().count();
        let end = if stop == 0 { len } else { from_start(stop, len).max(0) as usize };
        let candidates = array.elements().zip(0..).take(end).skip(nearest(start, len));
        let found = work.within(array.text().len(), |budget| {
            for (element, index) in candidates {
                if element.equals(wanted.root(), budget)? {
                    return Ok(index);
                }
            }
            Ok(-1)
        })?;
        encode::integer(out, found);
        Ok(())
    })
}

/// Inserts the last arguments before an index, or at the end.
fn insert_values(
    call: &mut WriteCall<'_>,
    index: Option<i64>,
    out: &mut Vec<u8>,
) -> Result<(), Failure> {
    let path = PathArgument::after_key(call.args, call.level())?;
    let mut work = Work::default();
    let texts = call.args.iter().skip(if index.is_some() { 4 } else { 3 });
    let values = texts.map(|text| work.parse(text)).collect::<Result<Vec<_>, _>>()?;
    // `Edit::insert` takes the new elements as one array.
    let mut new = Vec::new();
    write_array(values.iter().map(Document::text), &mut new);
    edit_each(call, &path, work, Kind::Array, out, |edit, array, out| {
        let len = array.count();
        let index = index.map_or(len as i64, |index| from_start(index, len));
        if !(0..=len as i64).contains(&index) {
            return Err(OUT_OF_BOUNDS);
        }
        encode::integer(out, (len + values.len()) as i64);
        Ok(edit.insert(array, index as usize, Json::new(&new))?)
    })
}

/// Resolves a negative index; the result may lie outside the array.
fn from_start(index: i64, len: usize) -> i64 {
    if index < 0 { index + len as i64 } else { index }
}

/// The position of the element nearest to an index; 0 in an empty array.
fn nearest(index: i64, len: usize) -> usize {
    from_start(index, len).min(len as i64 - 1).max(0) as usize
}
