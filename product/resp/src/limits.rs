//! The default limits on requests.
//!
//! `cargo xtask update` generates `docs/limits.md` from the comments and values here.

/// Size of a key, a value or another argument, below feature level 3.
///
/// A longer argument is an error. Every replica logs and copies a value in one piece.
pub const VALUE_BYTES_MAX: usize = 16 << 20;

/// Size of a request below feature level 3.
///
/// A longer request is a protocol error. A node holds a whole request in memory, and a write
/// becomes one log entry.
pub const REQUEST_BYTES_MAX: usize = 64 << 20;

/// Arguments per command.
///
/// More arguments are a protocol error. The decoder keeps a position for each argument.
pub const ARGUMENTS_MAX: usize = 1 << 20;

/// Size of an inline command.
///
/// A longer line is a protocol error, as in Redis.
pub const INLINE_BYTES_MAX: usize = 64 << 10;

// A request has room for the longest value.
const _: () = assert!(VALUE_BYTES_MAX < REQUEST_BYTES_MAX);

// The decoder can address every byte of a request.
const _: () = assert!(REQUEST_BYTES_MAX <= crate::request::MAX_REQUEST_BYTES);
