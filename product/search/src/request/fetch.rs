//! The content that one round of a search asks a shard for.
//!
//! The origin chooses a [`Fetch`] for each shard (`gatherer.rs`), and the shard answers with a part
//! (`index/search.rs`). A *hit* is one of a shard's best matches, up to the end of the page. A
//! hit's row has the values that the reply shows, and usually costs a read of the document.
//!
//! The encoding crosses the network from feature level 5 on, and is never stored. `part.rs` defines
//! its items:
//!
//! | fetch | bytes after its tag |
//! |---|---|
//! | 0, statistics; 1, all; 2, page | none |
//! | 3, hits | sizes: the start and the end of `loaded`, `document_bytes_max`, and `rows_max` or 0; then `after` as a text, if any |
//! | 4, keys | texts |

use std::ops::Range;

use super::Search;
use crate::error::{Error, Result};
use crate::part::{Reader, Writer};

const STATISTICS: u8 = 0;
const ALL: u8 = 1;
const PAGE: u8 = 2;
const HITS: u8 = 3;
const KEYS: u8 = 4;

/// The content of a shard's part.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Fetch {
    /// The collection statistics on which scores depend, such as document frequencies.
    Statistics,
    /// All hits with their rows, or all partial groups.
    All,
    /// The rows of the page of `FT.SEARCH`, from the only shard.
    Page,
    /// The keys and sort values of all hits, and the rows of some.
    Hits(Hits),
    /// The values of these documents that a cursor has left out of its rows.
    Keys(Vec<Vec<u8>>),
}

/// The details of [`Fetch::Hits`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Hits {
    /// The hits whose rows are wanted, by their positions in the shard's order. The range may reach
    /// beyond the last hit.
    pub(crate) loaded: Range<usize>,
    /// The shard loads no row if the documents of `loaded` are larger than this together.
    pub(crate) document_bytes_max: usize,
    /// The size of the page, if a cursor is a position in the order of keys. Never 0.
    pub(crate) rows_max: Option<usize>,
    /// The last key that such a cursor has passed.
    pub(crate) after: Option<Vec<u8>>,
}

impl Search {
    /// Whether a fetch continues after a key, and the query can be tested on a few documents alone.
    /// The nearest vectors depend on all documents.
    pub(crate) fn is_later_page(&self, fetch: &Fetch) -> bool {
        matches!(fetch, Fetch::Hits(hits) if hits.after.is_some()) && self.query.probes.is_empty()
    }
}

impl Fetch {
    /// Reads the bytes of [`Self::encode`].
    pub fn decode(bytes: &[u8]) -> Result<Self> {
        let (&tag, rest) = bytes.split_first().ok_or(Error::MalformedPart)?;
        let mut reader = Reader(rest);
        match tag {
            STATISTICS => Ok(Self::Statistics),
            ALL => Ok(Self::All),
            PAGE => Ok(Self::Page),
            HITS => Ok(Self::Hits(Hits {
                loaded: reader.size()?..reader.size()?,
                document_bytes_max: reader.size()?,
                rows_max: Some(reader.size()?).filter(|rows| *rows > 0),
                after: if reader.is_empty() { None } else { Some(reader.text()?.to_vec()) },
            })),
            KEYS => {
                let mut keys = Vec::new();
                while !reader.is_empty() {
                    keys.push(reader.text()?.to_vec());
                }
                Ok(Self::Keys(keys))
            }
            _ => Err(Error::MalformedPart),
        }
    }

    /// The bytes for a shard on another node.
    pub fn encode(&self) -> Vec<u8> {
        let mut writer = Writer::default();
        match self {
            Self::Statistics => writer.0.push(STATISTICS),
            Self::All => writer.0.push(ALL),
            Self::Page => writer.0.push(PAGE),
            Self::Hits(hits) => {
                writer.0.push(HITS);
                writer.size(hits.loaded.start);
                writer.size(hits.loaded.end);
                writer.size(hits.document_bytes_max);
                writer.size(hits.rows_max.unwrap_or(0));
                if let Some(key) = &hits.after {
                    writer.text(key);
                }
            }
            Self::Keys(keys) => {
                writer.0.push(KEYS);
                for key in keys {
                    writer.text(key);
                }
            }
        }
        writer.0
    }

    /// Whether the shard looks for the matches of the query, and so may compare vectors.
    pub fn evaluates_query(&self) -> bool {
        !matches!(self, Self::Statistics | Self::Keys(_))
    }
}

/// The positions of `range` that exist among `len` items.
pub(crate) fn clamped(range: &Range<usize>, len: usize) -> Range<usize> {
    let end = range.end.min(len);
    range.start.min(end)..end
}

/// Moves the items that a sort would put at `range` to those positions, unsorted, in linear time.
/// `range` must lie within `items`.
pub(crate) fn select_range<T>(
    items: &mut [T],
    range: &Range<usize>,
    order: impl Fn(&T, &T) -> std::cmp::Ordering,
) {
    if range.is_empty() {
        return;
    }
    if range.end < items.len() {
        items.select_nth_unstable_by(range.end, &order);
    }
    if range.start > 0 {
        items[..range.end].select_nth_unstable_by(range.start, &order);
    }
}
