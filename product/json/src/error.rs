//! The errors of JSON texts, paths and edits.
//!
//! A `JSON.*` command sends the message to its client. Every replica computes the same error for a
//! write, so no message may depend on anything but the command and the document.

use crate::limits::{AUTOMATON_BYTES_MAX, PATTERN_BYTES_MAX};
use crate::{DEPTH_MAX, FILTER_DEPTH_MAX, MATCHES_MAX, PATH_BYTES_MAX};

/// The reason why a text, a path or an edit is refused. Each message is one line for a client.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The text is not JSON. The message names the cause and the place.
    #[error("{0}")]
    Syntax(String),
    /// The bytes are not CBOR, or have an item that JSON lacks.
    #[error("the CBOR of a JSON document is damaged")]
    Cbor,
    /// The result for two integers does not fit 64 signed bits.
    #[error("the integer result would overflow: for a double, write the operand with a point")]
    Overflow,
    /// The result is infinite or undefined.
    #[error("result is not a number")]
    NotFinite,
    /// The document would exceed this many bytes.
    #[error("a JSON document has at most {0} bytes: split it over several keys")]
    TooLong(usize),
    /// The document would exceed [`DEPTH_MAX`].
    #[error("a JSON document has at most {DEPTH_MAX} levels of arrays and objects: flatten it")]
    TooDeep,
    /// The path is malformed.
    #[error("JSON path error at position {position}: expected {expected}")]
    PathSyntax {
        /// The offset of the wrong byte in the path.
        position: usize,
        /// The tokens that may stand there.
        expected: &'static str,
    },
    /// The path exceeds [`PATH_BYTES_MAX`] or [`FILTER_DEPTH_MAX`].
    #[error(
        "a JSON path has at most {PATH_BYTES_MAX} bytes and {FILTER_DEPTH_MAX} levels of filters \
         and parentheses"
    )]
    PathTooLarge,
    /// The path has the operator `=~`, at feature level 4.
    #[error("regular expressions (=~) are not supported in JSON paths: use ==, < or >")]
    RegularExpression,
    /// A regular expression or its automaton exceeds its limit.
    #[error(
        "a regular expression has at most {PATTERN_BYTES_MAX} bytes, and {AUTOMATON_BYTES_MAX} \
         when compiled: use lower counts of repetitions, or narrower classes"
    )]
    PatternTooLarge,
    /// The regular expressions have used up their part of the [`Budget`](crate::Budget).
    #[error(
        "the regular expressions of the JSON path take too long: use simpler ones, or test fewer \
         strings"
    )]
    PatternTooSlow,
    /// The path exceeds [`MATCHES_MAX`].
    #[error("the JSON path selects more than {MATCHES_MAX} values: use a narrower path")]
    TooManyMatches,
    /// The path has used up its [`Budget`](crate::Budget).
    #[error("the JSON path reads the document too many times: use fewer '..' and filters")]
    TooMuchWork,
}
