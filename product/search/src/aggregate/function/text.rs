//! The functions of texts in `APPLY` and `FILTER`, such as `substr` and `format`. Lengths and
//! offsets count bytes.
//!
//! The table in `mod.rs` calls these, and has checked the number of arguments. The caller counts
//! work for each byte of the arguments, and counts the result as memory afterwards. A function
//! counts only what it needs beyond that. A function whose result can be far larger than its
//! arguments also counts that result while it grows.

use std::borrow::Cow;

use memchr::memmem::Finder;

use crate::aggregate::Budget;
use crate::error::{Error, Result};
use crate::value::Value;
use crate::words::bad_arguments;
use crate::work::{LOOKUP, STEP};

/// `lower(text)`.
pub(super) fn lower(arguments: &[&Value], budget: &mut Budget<'_>) -> Result<Value> {
    change_case(arguments[0], str::to_lowercase, budget)
}

/// `upper(text)`.
pub(super) fn upper(arguments: &[&Value], budget: &mut Budget<'_>) -> Result<Value> {
    change_case(arguments[0], str::to_uppercase, budget)
}

/// Changes the case of a text. Any other value gives null. Bytes that are not UTF-8 stay as they
/// are.
fn change_case(
    value: &Value,
    change: fn(&str) -> String,
    budget: &mut Budget<'_>,
) -> Result<Value> {
    let Value::Text(text) = value else { return Ok(Value::Null) };
    if !text.is_ascii() {
        budget.work.spend(text.len(), 4 * STEP)?;
    }
    let mut changed = Vec::with_capacity(text.len());
    for chunk in text.utf8_chunks() {
        changed.extend_from_slice(change(chunk.valid()).as_bytes());
        changed.extend_from_slice(chunk.invalid());
    }
    Ok(Value::Text(changed))
}

/// `strlen(text)`.
pub(super) fn strlen(arguments: &[&Value], _: &mut Budget<'_>) -> Result<Value> {
    Ok(Value::Number(text(arguments[0])?.len() as f64))
}

/// `startswith(text, prefix)`.
pub(super) fn startswith(arguments: &[&Value], _: &mut Budget<'_>) -> Result<Value> {
    let prefix = text(arguments[1])?;
    Ok(Value::boolean(text(arguments[0])?.starts_with(&prefix)))
}

/// `contains(text, part)`: the number of occurrences, which may overlap.
pub(super) fn contains(arguments: &[&Value], budget: &mut Budget<'_>) -> Result<Value> {
    let whole = text(arguments[0])?;
    let part = text(arguments[1])?;
    let finder = Finder::new(&part);
    let mut count = 0;
    let mut start = 0;
    while let Some(offset) = whole.get(start..).and_then(|rest| finder.find(rest)) {
        budget.work.spend(1, 4 * STEP + part.len() as u64)?;
        count += 1;
        start += offset + 1;
    }
    Ok(Value::Number(f64::from(count)))
}

/// `substr(text, offset, length)`. A negative offset counts from the end, and a negative length
/// leaves out the last bytes. An offset outside the text gives the empty text.
pub(super) fn substr(arguments: &[&Value], _: &mut Budget<'_>) -> Result<Value> {
    let whole = text(arguments[0])?;
    let (Some(offset), Some(length)) = (arguments[1].number(), arguments[2].number()) else {
        return Err(Error::NotNumber("the offset or the length of substr"));
    };
    // `None` if a negative offset lies before the text's start.
    let position = |text: &[u8], at: f64| match at as isize {
        from_end @ ..0 => text.len().checked_add_signed(from_end),
        from_start => Some(text.len().min(from_start as usize)),
    };
    let rest = &whole[position(&whole, offset).unwrap_or(whole.len())..];
    Ok(Value::Text(rest[..position(rest, length).unwrap_or(0)].to_vec()))
}

/// `split(text, [separators, [stripped]])`: the pieces between any of the separating bytes, without
/// the stripped bytes at their ends. Empty pieces are left out.
pub(super) fn split(arguments: &[&Value], budget: &mut Budget<'_>) -> Result<Value> {
    let whole = text(arguments[0])?;
    let separators = byte_set(arguments.get(1), b',')?;
    let stripped = byte_set(arguments.get(2), b' ')?;
    let is_kept = |byte: &u8| !stripped[usize::from(*byte)];
    let bytes_before = budget.bytes();
    let mut pieces = Vec::new();
    for piece in whole.split(|byte| separators[usize::from(*byte)]) {
        let Some(start) = piece.iter().position(is_kept) else { continue };
        let last = piece.iter().rposition(is_kept).unwrap_or(start);
        budget.allocate(size_of::<Value>())?;
        pieces.push(Value::Text(piece[start..=last].to_vec()));
    }
    // The caller counts the whole list.
    budget.release(budget.bytes() - bytes_before);
    Ok(Value::List(pieces))
}

/// Returns the bytes of an optional argument as a table, or only `default` without the argument.
fn byte_set(argument: Option<&&Value>, default: u8) -> Result<[bool; 256]> {
    let mut set = [false; 256];
    match argument {
        Some(value) => text(value)?.iter().for_each(|byte| set[usize::from(*byte)] = true),
        None => set[usize::from(default)] = true,
    }
    Ok(set)
}

/// `format(template, values…)`, in whose template `%s` stands for the next value and `%%` for `%`.
pub(super) fn format(arguments: &[&Value], budget: &mut Budget<'_>) -> Result<Value> {
    let Value::Text(template) = arguments[0] else {
        return Err(bad_arguments("format", "the first argument must be a text"));
    };
    let bytes_before = budget.bytes();
    let mut values = arguments[1..].iter();
    let mut formatted = Vec::new();
    let mut bytes = template.iter().copied();
    while let Some(byte) = bytes.next() {
        if byte != b'%' {
            formatted.push(byte);
            continue;
        }
        match bytes.next() {
            Some(b'%') => formatted.push(b'%'),
            Some(b's') => {
                let piece = match values.next() {
                    Some(Value::Null) => Cow::Borrowed(b"(null)".as_slice()),
                    Some(value) => printed(value, budget)?,
                    None => return Err(bad_arguments("format", "Not enough arguments for format")),
                };
                // Many arguments may name the same long property.
                budget.allocate(piece.len())?;
                formatted.extend_from_slice(&piece);
            }
            _ => return Err(bad_arguments("format", "only `%s` and `%%` are known")),
        }
    }
    // The caller counts the whole text.
    budget.release(budget.bytes() - bytes_before);
    Ok(Value::Text(formatted))
}

/// `to_str(value)`.
pub(super) fn to_str(arguments: &[&Value], budget: &mut Budget<'_>) -> Result<Value> {
    Ok(Value::Text(printed(arguments[0], budget)?.into_owned()))
}

/// A text or a number as a text. Null and a list give the empty text.
fn printed<'a>(value: &'a Value, budget: &mut Budget<'_>) -> Result<Cow<'a, [u8]>> {
    if value.is_number() {
        budget.work.spend(1, 3 * LOOKUP)?;
    }
    Ok(value.text().unwrap_or_default())
}

/// Returns an argument that must be a text. A number counts as its digits, and a list is an error.
/// Only strict functions call this, so the argument is never null.
pub(super) fn text(value: &Value) -> Result<Cow<'_, [u8]>> {
    value.text().ok_or(Error::UnexpectedList)
}
