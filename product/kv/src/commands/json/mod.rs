//! The `JSON.*` commands, as in RedisJSON 2.8. This file has the paths and errors that they share,
//! and `table.rs` has their rows. The crate `json` parses, selects and edits.
//!
//! A command selects values in a document by a path, and reads or edits those *matches* that have
//! one type. The kind of the path decides the reply:
//!
//! | path | reply | a match of another type |
//! |---|---|---|
//! | `$…` | an array with a result for each match | null |
//! | legacy, in a read | the result for the first match | an error |
//! | legacy, in a write | the result for the last edited match | skipped; an error if all are |
//!
//! Every replica runs a write from its log, and old entries must replay as they ran. From feature
//! level 5 on, as in RedisJSON, a malformed path or operand is an error only once a document or a
//! match needs it. At level 4, it fails the command at once.
//!
//! A write builds the new document and its reply before it stores anything, so a failed command
//! changes nothing. A key keeps its expiry through every write.

pub(crate) mod table;

mod arrays;
mod editing;
mod get;
mod inspect;
mod scalars;
mod set;
mod work;

use flotilla_json::{Error, Json, Kind, Node, PATH_BYTES_MAX, Path, is_legacy};
use flotilla_resp::encode;

use crate::args::Args;
use crate::execute::{Failure, json_bytes_max, reply_max};
use crate::level::Gate;

const NO_KEY: Failure =
    Failure::Text(b"ERR could not perform this operation on a key that doesn't exist");

/// The path of a command that names none.
const ROOT: &[u8] = b".";

/// A path, and its text for replies.
struct PathArgument<'a> {
    /// The path, or its syntax error.
    path: Result<Path, Error>,
    text: &'a [u8],
}

impl<'a> PathArgument<'a> {
    /// Parses a path by the rules of a feature level. From level 5 on, a syntax error waits in the
    /// result; only a path that is too large fails at once.
    fn parse(text: &'a [u8], level: u8) -> Result<Self, Failure> {
        if !Gate::JsonPaths.is_open(level) {
            return Ok(Self { path: Ok(Path::parse_at_level_4(text)?), text });
        }
        match Path::parse(text) {
            Err(error @ Error::PathTooLarge) => Err(error.into()),
            path => Ok(Self { path, text }),
        }
    }

    /// The path that follows the key, or else the root.
    fn after_key(args: Args<'a>, level: u8) -> Result<Self, Failure> {
        Self::parse(args.get(2).unwrap_or(ROOT), level)
    }

    /// The path, or the reply to a malformed one.
    fn checked(&self) -> Result<&Path, Failure> {
        self.path.as_ref().map_err(|error| error.clone().into())
    }

    /// Whether the path has a syntax error. Some reads take such a path for one without a match.
    fn is_malformed(&self) -> bool {
        self.path.is_err()
    }

    fn is_root(&self) -> bool {
        self.path.as_ref().is_ok_and(Path::is_root)
    }

    fn is_legacy(&self) -> bool {
        is_legacy(self.text)
    }

    /// The error of a legacy path without a match.
    fn missing(&self) -> Failure {
        self.error("")
    }

    /// The error of a legacy path without a match of this type.
    fn lacks(&self, kind: Kind) -> Failure {
        self.error(match kind {
            Kind::Array => " or not an array",
            Kind::Object => " or not an object",
            Kind::String => " or not a string",
            Kind::Boolean => " or not a bool",
            Kind::Number => " or does not contains a number",
            Kind::Null => " or not null",
        })
    }

    /// The error for a path that does not exist, with the path spelled as a `$` path.
    fn error(&self, ending: &str) -> Failure {
        const SHOWN_CHARS_MAX: usize = 128;
        let steps = String::from_utf8_lossy(self.text.strip_prefix(ROOT).unwrap_or(self.text));
        let start = if steps.is_empty() { "$" } else { "$." };
        let text = format!("ERR Path '{start}{steps:.SHOWN_CHARS_MAX$}' does not exist{ending}");
        Failure::Rejected(text.into_bytes())
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        match error {
            // The memory or the event loop has lowered that limit (`work.rs`).
            Error::TooLong(bytes_max) if bytes_max < json_bytes_max() => Self::NeedsMemory,
            error => Self::Rejected(format!("ERR {error}").into_bytes()),
        }
    }
}

/// Fails for a wrong operand where the error can't wait for the first match that needs the operand:
/// at the limit on work, and always below feature level 5.
fn check_operand_early<T>(operand: &Result<T, Failure>, level: u8) -> Result<(), Failure> {
    match operand {
        Err(Failure::TooMuchWork) => Err(Failure::TooMuchWork),
        Err(failure) if !Gate::JsonPaths.is_open(level) => Err(failure.clone()),
        _ => Ok(()),
    }
}

/// Whether a path may have a wildcard, a filter, a list, a slice or `..`. Looks only at the bytes,
/// so a quoted name can give a needless `true`.
fn may_match_many(path: &[u8]) -> bool {
    let path = &path[..path.len().min(PATH_BYTES_MAX)];
    path.windows(2).any(|pair| pair == b"..") || path.iter().any(|byte| b"*?,:".contains(byte))
}

/// The name that `JSON.TYPE` returns.
fn type_name(value: Node<'_>) -> &'static str {
    let is_integer = value.kind() == Kind::Number
        && value.text().iter().all(|byte| matches!(byte, b'-' | b'0'..=b'9'));
    if is_integer { "integer" } else { value.kind().name() }
}

/// The error for a value that lacks the expected type.
fn wrong_type(expected: Kind, found: Node<'_>) -> Failure {
    let text = format!(
        "WRONGTYPE wrong type of path value - expected {} but found {}",
        expected.name(),
        type_name(found)
    );
    Failure::Rejected(text.into_bytes())
}

/// The length of a JSON string in bytes of UTF-8, without quotes and escapes.
fn string_len(string: Node<'_>) -> usize {
    string.as_flat().and_then(Json::as_str).map_or(0, |string| string.len())
}

/// Appends a value's text as a bulk string.
fn write_bulk(value: Node<'_>, out: &mut Vec<u8>) {
    encode::bulk_with(out, value.text_len(), |out| value.write_to(out));
}

/// Refuses arguments beyond the last optional one, which the arity can't express.
fn check_argument_count(args: Args<'_>, count_max: usize) -> Result<(), Failure> {
    if args.len() > count_max { Err(Failure::Syntax) } else { Ok(()) }
}

fn check_reply_len(len: usize) -> Result<(), Failure> {
    if len > reply_max() { Err(Failure::ReplyTooLong) } else { Ok(()) }
}

#[cfg(test)]
mod tests;
