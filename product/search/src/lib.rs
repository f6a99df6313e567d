//! Indexes on hashes and JSON documents: schemas, queries, scores and the merge of shards.
//!
//! The crate knows no keyspace and no node. The caller keeps one [`Index`] for each [`Definition`]
//! on each replica of a shard, and reports every changed key to that index. An index is local
//! state: no log entry reads an index, and no file holds one.
//!
//! The origin answers a [`Request`] in *rounds*. In each round the origin asks all shards, and each
//! shard returns a *part* ([`Part`]), its share of the reply:
//!
//! | step | where | needed |
//! |---|---|---|
//! | [`Gatherer::fetch`] | the origin | in each round |
//! | [`Index::scan`], then [`Scan::run`] | each shard, then any thread | to keep a long vector search out of the shard |
//! | [`Index::search`] | each shard | in each round |
//! | [`Gatherer::gather`] | the origin | in each round, until the result is a [`Reply`] |
//!
//! The caller of the origin's steps is `node-clients/search`, and that of the shard's steps is
//! `kv/indexes`.
//!
//! # Reading order
//!
//! | module | job |
//! |---|---|
//! | `definition`, `content` | the schema, and the values that it takes from a document |
//! | `text`, `analyzer` | the tokenizer; stems and phonetic codes |
//! | `query`, `request` | the parsers of queries and of commands; the origin's rounds and replies |
//! | `matcher`, `score` | the meaning of a query, document by document: begin here |
//! | `index` | the same results from posting lists, with a top-k search that skips low scores |
//! | `aggregate`, `highlight`, `shape`, `vector` | the features with a theory of their own |
//!
//! # Invariants
//!
//! - A result depends only on the live documents: not on their shards, the order of earlier
//!   writes, or the processor. Ties go by key. [`reply_without_index`] defines that result.
//! - No limit shortens a result. Too much work (`work.rs`) is an error.
//! - No input panics, whether from a client or from another node.
//!
//! Approximate vector search, payloads and some scorers are left out.
//! The parsers refuse their options by name.

pub mod limits;

mod aggregate;
mod analyzer;
mod compat;
mod content;
mod definition;
mod document;
mod error;
mod geo;
mod highlight;
mod index;
mod info;
mod matcher;
mod part;
mod pattern;
mod query;
mod request;
mod score;
mod shape;
mod text;
mod value;
mod vector;
mod words;
mod work;

pub use compat::Rules;
pub use definition::{Definition, Grammar, KeyType, Synonyms};
pub use document::{Document, Documents, JsonPieces};
pub use error::Error;
pub use index::{Distances, Estimate, Excess, Index, Inputs, Scan};
pub use matcher::{is_indexed, matches, reply_without_index};
pub use part::Part;
pub use request::{
    Cursor, CursorCounts, CursorOptions, CursorUpdate, Fetch, Format, Gathered, Gatherer, Hits,
    Reply, Request, Verb,
};
