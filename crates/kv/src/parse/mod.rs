//! Parsers of numbers and glob patterns that accept exactly the texts that Redis accepts.
//!
//! This module depends on no other module of the crate.

pub(crate) mod double;
pub(crate) mod long_double;

mod float;
mod glob;

pub(crate) use flotilla_resp::parse_i64;
pub use glob::Glob;

/// The part of a client's argument that an error echoes: up to the first zero byte, as in Redis.
pub fn until_nul(word: &[u8]) -> &[u8] {
    word.split(|&byte| byte == 0).next().unwrap_or_default()
}
