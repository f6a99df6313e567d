//! The fixed limits of indexes and searches.
//!
//! `cargo xtask update` generates `docs/limits.md` from the comments and values here. So each
//! comment names the limited thing, and then says what happens beyond the limit, and why.

/// Indexes of a cluster.
///
/// `FT.CREATE` fails. A write compares its key with the prefixes of each index.
pub const INDEXES_MAX: usize = 1_000;

/// Prefixes of an index.
///
/// `FT.CREATE` fails, for the same reason.
pub const PREFIXES_MAX: usize = 1_000;

/// Fields of an index, fields that a search returns, and stages of an aggregation.
///
/// The command fails. Each of these costs time for every document.
pub const FIELDS_MAX: usize = 1_000;

/// The definition of an index.
///
/// `FT.CREATE` or `FT.ALTER` fails. Every node keeps all definitions.
pub const DEFINITION_BYTES_MAX: usize = 256 << 10;

/// The synonyms of an index: for each word of a group, the word, the group's name and 16 bytes.
///
/// `FT.SYNUPDATE` fails. After each change, every node reads all synonyms of the index again.
pub const SYNONYM_BYTES_MAX: usize = 256 << 10;

/// Dimensions of a vector.
///
/// `FT.CREATE` fails. Embeddings have a few thousand.
/// The default limit on work lets a shard scan about 12 million vectors of 768 floats.
pub const DIMENSIONS_MAX: usize = 32_768;

/// The arguments of a search, and its query with the parameters filled in, without polygons.
///
/// The search fails. The client's node and every shard parse the query.
pub const QUERY_BYTES_MAX: usize = 1 << 20;

/// Clauses of a query; a list of tags is one clause.
///
/// The search fails, for the same reason.
pub const CLAUSES_MAX: usize = 10_000;

/// Vectors in a query.
///
/// The search fails. A scan keeps a set of candidates for each.
pub const PROBES_MAX: usize = 32;

/// The polygons of a search: enough for 200,000 vertices with all their digits.
///
/// The search fails. The client's node sends them to every shard.
pub const POLYGON_BYTES_MAX: usize = 8 << 20;

/// Nesting of a query or an expression.
///
/// The search fails. The parsers are recursive.
pub const QUERY_DEPTH_MAX: usize = 128;

/// Offset plus count of a search, nearest neighbours, and rows or groups of an aggregation.
///
/// The search fails. The client's node holds all these rows at once.
pub const ROWS_MAX: usize = 1_000_000;

/// The groups and rows that an aggregation holds on one node.
///
/// The aggregation fails. Its matches don't count, unless a reducer keeps their values.
pub const AGGREGATION_BYTES_MAX: usize = 512 << 20;

/// Work of a search on one shard, in units of about a nanosecond.
///
/// The search fails. Other commands wait meanwhile. A search can ask for another limit with
/// `TIMEOUT`.
pub const WORK_MAX: u64 = 1_000_000_000;

/// The work that takes about a millisecond.
pub const WORK_PER_MS: u64 = 1_000_000;
