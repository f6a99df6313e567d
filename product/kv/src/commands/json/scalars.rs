//! The JSON writes that change numbers, strings and booleans.
//!
//! Every replica runs them from its log. Each edits those matches of its path that have its type,
//! through `editing.rs`, which stores nothing unless all edits succeed. `mod.rs` says how a `$`
//! path and a legacy path differ in their replies.
//!
//! An invalid operand is kept as a `Result`. From feature level 5 on it fails the command only at
//! the first match that needs it, as in RedisJSON.

use flotilla_json::{Json, Kind, Node, Number, Operation, write_array};
use flotilla_resp::encode;

use super::editing::{edit_each, edit_matches, record_sets};
use super::inspect::write_number;
use super::work::Work;
use super::{
    PathArgument, ROOT, check_argument_count, check_operand_early, string_len, wrong_type,
};
use crate::execute::{Failure, WriteCall};
use crate::level::Gate;

const NO_NUMBER: Failure = Failure::Text(b"ERR bad input number");

/// `JSON.NUMINCRBY key path number`
pub(super) fn numincrby(call: &mut WriteCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    calculate(call, Operation::Add, out)
}

/// `JSON.NUMMULTBY key path number`
pub(super) fn nummultby(call: &mut WriteCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    calculate(call, Operation::Multiply, out)
}

/// `JSON.NUMPOWBY key path number`
pub(super) fn numpowby(call: &mut WriteCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    let is_rounded = Gate::RoundedPowers.is_open(call.level());
    calculate(call, Operation::Power { is_rounded }, out)
}

/// `JSON.STRAPPEND key [path] string`
pub(super) fn strappend(call: &mut WriteCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    check_argument_count(call.args, 4)?;
    let path = if call.args.len() == 4 { call.arg(2) } else { ROOT };
    let path = PathArgument::parse(path, call.level())?;
    let mut work = Work::default();
    let tail = work.parse(call.arg(call.args.len() - 1)).and_then(|tail| {
        let string = tail
            .root()
            .as_str()
            .ok_or_else(|| wrong_type(Kind::String, Node::Flat(tail.root())))?;
        let len = string.len();
        Ok((tail, len))
    });
    check_operand_early(&tail, call.level())?;
    edit_each(call, &path, work, Kind::String, out, |edit, string, out| {
        let (tail, tail_len) = tail.as_ref().map_err(Failure::clone)?;
        encode::integer(out, (string_len(string) + tail_len) as i64);
        Ok(edit.append(string, tail.root())?)
    })
}

/// `JSON.TOGGLE key path`
pub(super) fn toggle(call: &mut WriteCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    let path = PathArgument::after_key(call.args, call.level())?;
    edit_each(call, &path, Work::default(), Kind::Boolean, out, |edit, old, out| {
        let new = old.as_flat().and_then(Json::as_bool) == Some(false);
        let text = new.to_string();
        if path.is_legacy() {
            encode::bulk(out, &text);
        } else {
            encode::integer(out, new.into());
        }
        Ok(edit.replace(old, Json::new(text.as_bytes()))?)
    })
}

/// Applies an operation to each number that the path matches. In RESP3 the reply is an array of
/// numbers for any path. In RESP2 it is JSON text: an array, or for a legacy path the last result.
fn calculate(
    call: &mut WriteCall<'_>,
    operation: Operation,
    out: &mut Vec<u8>,
) -> Result<(), Failure> {
    let path = PathArgument::after_key(call.args, call.level())?;
    let mut work = Work::default();
    let operand = work.parse(call.arg(3)).and_then(|it| it.root().as_number().ok_or(NO_NUMBER));
    check_operand_early(&operand, call.level())?;
    let results: Vec<Option<Number>> = edit_matches(call, &path, work, |edit, matches| {
        let results = matches.into_iter().map(|value| {
            let Some(old) = value.as_flat().and_then(Json::as_number) else { return Ok(None) };
            let new = operation.apply(old, operand.clone()?)?;
            edit.replace(value, Json::new(new.to_string().as_bytes()))?;
            Ok(Some(new))
        });
        results.collect()
    })?;
    // A `JSON.SET` writes one value to all matches, so it can repeat only a single result.
    if let (Operation::Power { .. }, [Some(new)]) = (operation, results.as_slice()) {
        let text = new.to_string();
        let triple = [call.arg(1), call.arg(2), text.as_bytes()];
        record_sets(call, &[triple]);
    }
    if !call.args.is_resp2() {
        encode::array_header(out, results.len());
        for result in results {
            write_number(result, out);
        }
    } else if path.is_legacy() {
        // Without a result nothing was edited, so this error follows no change.
        let last = results.iter().flatten().next_back().ok_or_else(|| path.lacks(Kind::Number))?;
        encode::bulk(out, last.to_string());
    } else {
        let text_of = |result: Option<Number>| result.map_or("null".into(), |new| new.to_string());
        let mut array = Vec::new();
        write_array(results.into_iter().map(text_of), &mut array);
        encode::bulk(out, array);
    }
    Ok(())
}
