//! JSON documents as compact text: parsing, paths and edits.
//!
//! A document has no tree. [`Document::parse`] turns a client's text into the compact text, and
//! everything else works on those bytes: a [`Json`] is a value inside them, and a [`Path`] selects
//! such values. An [`Edit`] splices them into a new text. So a store keeps, hashes and copies a
//! short document like any string.
//!
//! A long text is cut into [`Pieces`], of which a path or an edit reads only a few. The same code
//! serves both [forms](Stored), through [`Node`].
//!
//! The `JSON.*` commands (`kv/commands/json`) are the main caller, and run on every replica as it
//! applies a log entry. Search indexes and the reader of RDB files use the crate too.
//!
//! # Invariants
//! - The compact text is valid JSON without white space. Members keep their order, and the names
//!   within an object are distinct.
//! - Each string and each number has one spelling, so parsing a compact text changes nothing.
//! - A document has at most [`BYTES_MAX`] bytes, and [`DEPTH_MAX`] nested arrays and objects.
//! - Results and errors depend only on the arguments: replicas compute them independently. So a
//!   [`Budget`] limits work in bytes read, not in time, and a change of any result or of any count
//!   needs a new feature level.
//!
//! Paths follow RedisJSON 2.8, which differs from RFC 9535.

mod cbor;
mod compat;
mod document;
mod edit;
mod error;
mod layout;
mod limits;
mod merge;
mod node;
mod number;
mod path;
mod pieces;
mod scan;
mod stored;
mod value;

pub use document::{Document, write_array, write_string};
pub use edit::{Edit, outermost};
pub use error::Error;
pub use layout::Layout;
pub use limits::{
    BYTES_MAX, DEPTH_MAX, FILTER_DEPTH_MAX, FLAT_BYTES_MAX, MATCHES_MAX, PATH_BYTES_MAX,
};
pub use node::Node;
pub use number::{Number, Operation};
pub use path::{Budget, Path, is_legacy};
pub use pieces::{PIECE_BYTES, Pieces, Span};
pub use stored::{Edited, Stored};
pub use value::{Elements, Json, Kind, Members};
