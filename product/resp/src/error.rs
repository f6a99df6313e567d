//! The errors for bytes that are not RESP, in requests and in replies.
//!
//! A node sends the text of such an error to its client, and then closes the connection: the start
//! of the next request is unknown. The texts for requests are those of Redis, where Redis has the
//! error.

use core::fmt;

/// The input is not RESP, or exceeds a limit. No further input can be read from the connection.
///
/// The error's text is Redis's error reply, without the leading `ERR `.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ProtocolError {
    /// A request's element count is not a number or is above the limit.
    InvalidMultibulkLength,
    /// An element of a request is not a bulk string, but begins with this byte.
    ExpectedBulk(u8),
    /// A bulk string's length is not a number or is above the limit.
    InvalidBulkLength,
    /// A bulk string in a reply does not end at its declared length.
    UnterminatedBulk,
    /// An inline command is too long.
    TooBigInline,
    /// An inline command has an unclosed quote, or text directly after a closing quote.
    UnbalancedQuotes,
    /// The request as a whole is larger than this many bytes.
    TooBigRequest {
        /// The limit in bytes.
        limit: usize,
    },
    /// A reply begins with an unknown type byte.
    UnknownType(u8),
    /// A reply's header, number or text is malformed.
    InvalidReply,
    /// A reply is nested too deeply.
    TooDeep,
}

impl core::error::Error for ProtocolError {}

impl fmt::Display for ProtocolError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Protocol error: ")?;
        match *self {
            Self::InvalidMultibulkLength => f.write_str("invalid multibulk length"),
            Self::ExpectedBulk(found) => {
                // A line break would end the error reply.
                let shown = if matches!(found, b'\r' | b'\n') { b' ' } else { found };
                write!(f, "expected '$', got '{}'", shown.escape_ascii())
            }
            Self::InvalidBulkLength => f.write_str("invalid bulk length"),
            Self::UnterminatedBulk => f.write_str("expected CRLF at the end of a bulk string"),
            Self::TooBigInline => f.write_str("too big inline request"),
            Self::UnbalancedQuotes => f.write_str("unbalanced quotes in request"),
            Self::TooBigRequest { limit } => {
                write!(f, "the request exceeds the limit of {limit} bytes")
            }
            Self::UnknownType(found) => {
                write!(f, "'{}' begins no type of reply", found.escape_ascii())
            }
            Self::InvalidReply => f.write_str("malformed reply"),
            Self::TooDeep => f.write_str("the reply is nested too deeply"),
        }
    }
}
