//! JSON documents as compact text: parsing, paths and edits.
//!
//! A document has no tree. [`Document::parse`] turns a client's text into the *compact text*, and
//! everything else works on those bytes: a [`Json`] is a value inside them, and a [`Path`] selects
//! such values. So a store keeps, hashes and copies a document like any string.
//!
//! # Invariants
//! - The compact text is valid JSON without white space. Members keep their order, and the names
//!   within an object are distinct.
//! - Each string and each number has one spelling, so parsing a compact text changes nothing.
//! - A document has at most [`BYTES_MAX`] bytes, and [`DEPTH_MAX`] nested arrays and objects.
//! - Results and errors depend only on the arguments: replicas compute them independently.
//!
//! Paths follow RedisJSON 2.8, which differs from RFC 9535. Regular expressions are left out.

mod document;
mod error;
mod number;
mod path;
mod scan;
mod value;

pub use document::Document;
pub use error::Error;
pub use number::Number;
pub use path::{Budget, Path};
pub use value::{Elements, Json, Kind, Members};

/// Maximum bytes of a document's compact text.
pub const BYTES_MAX: usize = 16 << 20;

/// Maximum number of arrays and objects around each other, as in RedisJSON's parser.
pub const DEPTH_MAX: usize = 127;

/// Maximum bytes of a path.
pub const PATH_BYTES_MAX: usize = 64 << 10;

/// Maximum number of filters and parentheses around each other in a path.
pub const FILTER_DEPTH_MAX: usize = 16;

/// Maximum number of values that one step of a path selects.
pub const MATCHES_MAX: usize = 1_000_000;
