//! Parsers of numbers and glob patterns that accept exactly the texts that Redis accepts.
//!
//! Commands parse their arguments on every replica, so each result must be the same on all
//! machines. Of the crate's other modules, this one uses only `limits`.

pub(crate) mod double;
pub(crate) mod long_double;

mod float;
mod glob;

pub(crate) use flotilla_resp::parse_i64;
pub use glob::Glob;

/// A client's argument up to its first zero byte. Redis treats an argument as a C string in some
/// errors and some numbers, and so sees only this part.
pub fn until_nul(word: &[u8]) -> &[u8] {
    word.split(|&byte| byte == 0).next().unwrap_or_default()
}
