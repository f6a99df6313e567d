//! The state of an aggregation with `WITHCURSOR` between two of its pages, and its encoding.
//!
//! Where rows need no sort, limit or group, a cursor is only a position: the last key of its page.
//! The next page runs the aggregation again, on the keys after that one. Any other cursor holds the
//! remaining rows, without the values that only the reply shows.
//!
//! The *holder*, the node that has answered `FT.AGGREGATE`, keeps the [`Cursor`] in its memory
//! (`node-clients/search/cursors.rs`). `FT.CURSOR READ` may reach any node:
//!
//! 1. The holder hands a *portion*, the last key or a page's rows, to that node, and does not
//!    change the cursor. So a read that fails can be repeated.
//! 2. That node makes the page (`aggregated_page.rs`), and returns the *progress* past the page.
//! 3. The holder [advances](Cursor::advance) the cursor by that progress.
//!
//! Invariant: the progress covers exactly the rows of its portion, so no row is skipped or
//! repeated. For that, the holder must refuse the progress of a page if another reader has advanced
//! the cursor since its portion was taken. `part.rs` defines the items of these encodings:
//!
//! | cursor | portion | progress |
//! |---|---|---|
//! | position | sizes: the total, the page's length, and 0; the last key | the new last key |
//! | rows | sizes: the total, the page's length, and 1, or 2 for the last page; rows | the page's length as a size |

use std::collections::VecDeque;

use crate::aggregate::Row;
use crate::error::{Error, Result};
use crate::limits::ROWS_MAX;
use crate::part::{Reader, Writer};
use crate::words::Words;
use crate::work::{BYTE, LOOKUP, Work};

/// The rows of a page without `COUNT`, as in Redis.
const DEFAULT_COUNT: usize = 1_000;
/// The highest `MAXIDLE`, which is also the default, as in Redis.
const IDLE_MS_MAX: u64 = 300_000;
/// A portion takes no further row that would pass this size, since a portion may cross a link.
const PORTION_BYTES_MAX: usize = 1 << 20;

/// The kinds of portions, as in the table above.
const POSITION: usize = 0;
const ROWS: usize = 1;
const LAST_ROWS: usize = 2;

/// The options of `WITHCURSOR`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CursorOptions {
    /// The most rows of a page: at least one.
    pub count: usize,
    /// The time without a read after which the cursor ends.
    pub idle_ms_max: u64,
}

/// The cursors that the node holds at which `FT.INFO` has arrived.
#[derive(Clone, Copy, Debug, Default)]
pub struct CursorCounts {
    /// The cursors of all indexes.
    pub on_node: usize,
    /// The cursors of the request's index.
    pub of_index: usize,
    /// The most cursors that the node can hold.
    pub capacity: usize,
}

/// The change to a cursor after a page.
#[derive(Debug)]
pub enum CursorUpdate {
    /// The page was the first, and this is the rest.
    Opens(Cursor),
    /// The page was a later one. The bytes are for [`Cursor::advance`].
    Advances(Vec<u8>),
    /// The page was the last.
    Ends,
}

/// The rest of an aggregation.
#[derive(Debug)]
pub struct Cursor {
    /// The total of the first page.
    total: usize,
    rest: Rest,
}

#[derive(Debug)]
enum Rest {
    /// The matches whose keys follow this key.
    After(Vec<u8>),
    /// Encoded rows. Those that no page has passed begin at `start`, and have these `lengths`.
    Rows { bytes: Vec<u8>, start: usize, lengths: VecDeque<usize> },
}

/// A decoded portion: the input of one later page.
#[derive(Debug)]
pub(super) struct PageInput {
    /// The total of the first page, which each later page repeats.
    pub(super) total: usize,
    /// The most rows of the page.
    pub(super) count: usize,
    /// The last key, or the encoded rows.
    content: Vec<u8>,
    /// The key of each row, which is empty for a group. `None` for a position.
    keys: Option<Vec<Vec<u8>>>,
    /// Whether these are the last rows that the cursor holds. False for a position.
    is_last: bool,
}

impl Default for CursorOptions {
    fn default() -> Self {
        Self { count: DEFAULT_COUNT, idle_ms_max: IDLE_MS_MAX }
    }
}

impl CursorOptions {
    /// Reads the words after `WITHCURSOR`. A 0 selects the default, and a value beyond its limit is
    /// lowered to that limit.
    pub(super) fn parse(words: &mut Words<'_>) -> Result<Self> {
        let mut options = Self::default();
        loop {
            if words.take("COUNT") {
                let count = words.count("WITHCURSOR")?;
                options.count = if count == 0 { DEFAULT_COUNT } else { count.min(ROWS_MAX) };
            } else if words.take("MAXIDLE") {
                let idle_ms = words.count("WITHCURSOR")? as u64;
                let is_allowed = (1..=IDLE_MS_MAX).contains(&idle_ms);
                options.idle_ms_max = if is_allowed { idle_ms } else { IDLE_MS_MAX };
            } else {
                return Ok(options);
            }
        }
    }
}

impl Cursor {
    /// A position after `key`.
    pub(super) fn after(total: usize, key: Vec<u8>) -> Self {
        Self { total, rest: Rest::After(key) }
    }

    /// Makes a cursor that holds these rows, of which there must be at least one.
    pub(super) fn of_rows(total: usize, rows: &[Row], work: &mut Work) -> Result<Self> {
        assert!(!rows.is_empty(), "a cursor ends with its last row");
        let mut writer = Writer::default();
        let mut lengths = VecDeque::with_capacity(rows.len());
        for row in rows {
            let start = writer.0.len();
            row.write(&mut writer);
            let length = writer.0.len() - start;
            work.spend(1, LOOKUP + length as u64 * BYTE)?;
            lengths.push_back(length);
        }
        writer.0.shrink_to_fit();
        Ok(Self { total, rest: Rest::Rows { bytes: writer.0, start: 0, lengths } })
    }

    /// Moves past a page, by the bytes of [`CursorUpdate::Advances`].
    ///
    /// The page must come from a portion of the cursor's present state, which the caller checks.
    /// Fails if the progress is malformed, or has more rows than are left.
    pub fn advance(&mut self, progress: &[u8]) -> Result<()> {
        match &mut self.rest {
            Rest::After(key) => progress.clone_into(key),
            Rest::Rows { start, lengths, .. } => {
                let passed = Reader(progress).size()?;
                if passed > lengths.len() {
                    return Err(Error::MalformedPart);
                }
                *start += lengths.drain(..passed).sum::<usize>();
            }
        }
        Ok(())
    }

    /// Returns the input of [`super::Gatherer::resume`] for the next page, of at most `count` rows.
    pub fn portion(&self, count: usize) -> Vec<u8> {
        // A page of no rows would never advance the cursor.
        let mut count = count.clamp(1, ROWS_MAX);
        let (kind, content) = match &self.rest {
            Rest::After(key) => (POSITION, key.as_slice()),
            Rest::Rows { bytes, start, lengths } => {
                let length;
                (count, length) = leading_rows(lengths, count);
                let kind = if count == lengths.len() { LAST_ROWS } else { ROWS };
                (kind, &bytes[*start..*start + length])
            }
        };
        let mut writer = Writer::default();
        for size in [self.total, count, kind] {
            writer.size(size);
        }
        writer.0.extend_from_slice(content);
        writer.0
    }

    /// The memory of the cursor.
    pub fn bytes(&self) -> usize {
        match &self.rest {
            Rest::After(key) => key.len(),
            Rest::Rows { bytes, lengths, .. } => bytes.len() + lengths.len() * size_of::<usize>(),
        }
    }
}

impl PageInput {
    /// Reads the bytes of [`Cursor::portion`].
    pub(super) fn decode(bytes: &[u8]) -> Result<Self> {
        let mut reader = Reader(bytes);
        let total = reader.size()?;
        let count = reader.size()?;
        let kind = reader.size()?;
        let content = reader.0.to_vec();
        let mut portion = Self { total, count, content, keys: None, is_last: kind == LAST_ROWS };
        if kind != POSITION {
            let rows = portion.rows()?;
            let keys = rows.iter().map(|row| row.key().unwrap_or_default().to_vec());
            portion.keys = Some(keys.collect());
        }
        Ok(portion)
    }

    /// The key after which the page begins, if the cursor is a position. Only a position has no
    /// `keys`.
    pub(super) fn last_key(&self) -> Option<&[u8]> {
        self.keys.is_none().then_some(&self.content)
    }

    /// The keys of the page, if the cursor holds rows.
    pub(super) fn keys(&self) -> Option<&[Vec<u8>]> {
        self.keys.as_deref()
    }

    /// The rows of the page, from a cursor that holds rows.
    pub(super) fn rows(&self) -> Result<Vec<Row>> {
        let mut reader = Reader(&self.content);
        (0..self.count).map(|_| Row::read(&mut reader)).collect()
    }

    /// The change to a cursor that holds rows, after this page. The progress counts all rows of the
    /// portion, also those of deleted documents.
    pub(super) fn sequel(&self) -> CursorUpdate {
        if self.is_last {
            return CursorUpdate::Ends;
        }
        let mut progress = Writer::default();
        progress.size(self.count);
        CursorUpdate::Advances(progress.0)
    }

    /// The size of the key or of the rows.
    pub(super) fn bytes(&self) -> usize {
        self.content.len()
    }
}

/// The number and the bytes of the rows that form a portion: at least one, and at most `count`.
fn leading_rows(lengths: &VecDeque<usize>, count: usize) -> (usize, usize) {
    let mut rows = 0;
    let mut bytes = 0;
    for length in lengths.iter().take(count) {
        if rows > 0 && bytes + length > PORTION_BYTES_MAX {
            break;
        }
        rows += 1;
        bytes += length;
    }
    (rows, bytes)
}
