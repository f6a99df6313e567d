//! A parsed command that reads an index, and the simplest merge of the shards' answers.
//!
//! The origin parses the command, and sends its words to every shard. Each shard parses the words
//! again, and answers with a part (`index/search.rs`). Both sides must therefore get the same
//! [`Request`], from the same words and definition.
//!
//! [`Request::merge`] makes a reply from parts that have all their rows. [`Gatherer`] adds the
//! rounds in which shards load only the rows of the page.
//!
//! Each step fails beyond a limit on work: see [`Request::work_max`].

mod aggregated_page;
mod arguments;
mod cursor;
mod fetch;
mod found_page;
mod gatherer;
mod hybrid;
mod load;
mod reply;

use std::collections::BTreeSet;
use std::sync::Arc;

pub use cursor::{Cursor, CursorCounts, CursorOptions, CursorUpdate};
pub use fetch::{Fetch, Hits};
pub(crate) use fetch::{clamped, select_range};
pub use gatherer::{Format, Gathered, Gatherer, Reply};
pub(crate) use hybrid::{Hybrid, Listed};
pub(crate) use load::{Found, Load, Loads};
pub(crate) use reply::reply_tags;

use crate::aggregate::Pipeline;
use crate::compat::Rules;
use crate::definition::{Definition, Kind, Schema};
use crate::error::{Error, Result, shown};
use crate::highlight::Highlights;
use crate::info::Summary;
use crate::limits::{POLYGON_BYTES_MAX, QUERY_BYTES_MAX, WORK_MAX, WORK_PER_MS};
use crate::part::Reader;
use crate::query::Query;
use crate::score::Scorer;
use crate::shape::is_polygon;
use crate::text::{is_word_byte, unescaped};
use crate::words::{Words, unknown_argument};
use crate::work::Work;

/// A command that reads an index on every shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verb {
    /// `FT.SEARCH`.
    Search,
    /// `FT.AGGREGATE`.
    Aggregate,
    /// `FT.HYBRID`.
    Hybrid,
    /// `FT.TAGVALS`.
    TagValues,
    /// `FT.INFO`.
    Info,
}

/// A parsed command. The origin and each shard parse the same words with the same definition.
#[derive(Clone, Debug)]
pub struct Request {
    pub(crate) definition: Definition,
    pub(crate) action: Action,
    /// The caller's own limit on work, which applies beside the `TIMEOUT` of the client.
    work_max: u64,
    /// The most work that a `TIMEOUT` may allow.
    timeout_work_max: u64,
}

/// The command that a request asks each shard to run.
#[derive(Clone, Debug)]
pub(crate) enum Action {
    /// `FT.SEARCH` or `FT.AGGREGATE`.
    Search(Arc<Search>),
    /// `FT.HYBRID`.
    Hybrid(Arc<Hybrid>),
    /// `FT.TAGVALS`, for the field at this position.
    TagValues { field: usize },
    /// `FT.INFO`. Only the origin knows `cursors`.
    Info { name: Vec<u8>, cursors: CursorCounts },
}

impl Request {
    /// Parses the words after the command's name. The first word is the name of the index.
    pub fn parse(verb: Verb, definition: &Definition, words: &[&[u8]]) -> Result<Self> {
        Self::parse_under(Rules::Current, verb, definition, words)
    }

    /// Like [`Self::parse`], with the meaning that the words have under these rules.
    pub fn parse_under(
        rules: Rules,
        verb: Verb,
        definition: &Definition,
        words: &[&[u8]],
    ) -> Result<Self> {
        check_size(words)?;
        let schema = &definition.schema;
        let mut words = Words(words);
        let name = words.value("the index")?;
        let action = match verb {
            Verb::Search => Action::Search(arguments::search(schema, rules, &mut words)?.into()),
            Verb::Aggregate => {
                Action::Search(arguments::aggregate(schema, rules, &mut words)?.into())
            }
            Verb::Hybrid => Action::Hybrid(Hybrid::parse(schema, rules, &mut words)?.into()),
            Verb::TagValues => Action::TagValues { field: tag_field(schema, &mut words)? },
            Verb::Info => Action::Info { name: name.to_vec(), cursors: CursorCounts::default() },
        };
        match words.next() {
            Some(word) => Err(unknown_argument(word)),
            None => Ok(Self {
                definition: definition.clone(),
                action,
                work_max: u64::MAX,
                timeout_work_max: WORK_MAX,
            }),
        }
    }

    /// Parses the words for the old index, which answers while a shard builds the new one after
    /// `FT.ALTER`. `altered` must extend the `earlier` definition. The parts of this request merge
    /// like those of the request under `altered`.
    ///
    /// Returns `None` if the words may use an added field, or are wrong.
    pub fn parse_before_alteration(
        rules: Rules,
        verb: Verb,
        earlier: &Definition,
        altered: &Definition,
        words: &[&[u8]],
    ) -> Option<Self> {
        let added = altered.schema.fields.get(earlier.schema.fields.len()..)?;
        let names: Vec<&[u8]> = added.iter().map(|field| field.name.as_slice()).collect();
        if mentions_any(words.get(1..)?, &names) {
            return None;
        }
        let request = Self::parse_under(rules, verb, earlier, words).ok()?;
        // A word without a field name is looked up in the added text fields too.
        let altered_request = Self::parse_under(rules, verb, altered, words).ok()?;
        request.fields_of_terms().eq(altered_request.fields_of_terms()).then_some(request)
    }

    fn fields_of_terms(&self) -> impl Iterator<Item = &[usize]> {
        self.searches().iter().flat_map(|search| &search.query.terms).map(|term| &*term.fields)
    }

    /// The same request, of which each step fails beyond `work_max`.
    ///
    /// An estimate can be far too low. A caller that must stay responsive tries a step with a low
    /// limit, and after any error repeats that step as a job with the original request.
    #[must_use]
    pub fn limited_to(&self, work_max: u64) -> Self {
        Self { work_max: self.work_max.min(work_max), ..self.clone() }
    }

    /// Lets a `TIMEOUT` raise the limit on work up to `work_max`. `TIMEOUT 0` asks for that much.
    pub fn allow_work(&mut self, work_max: u64) {
        self.timeout_work_max = work_max;
    }

    /// The work beyond which each step of this request fails, in units of about a nanosecond.
    pub fn work_max(&self) -> u64 {
        let asked = match self.search().and_then(|search| search.timeout_ms) {
            None => WORK_MAX,
            Some(0) => self.timeout_work_max,
            Some(timeout_ms) => timeout_ms.saturating_mul(WORK_PER_MS).min(self.timeout_work_max),
        };
        asked.min(self.work_max)
    }

    /// Appends the reply for the parts of [`Fetch::All`], or nothing after an error. With
    /// `WITHCURSOR`, the first page has all rows, and ends the cursor.
    ///
    /// `resp3` selects the reply's shape. Nulls are those of RESP3 in both shapes.
    pub fn merge(&self, parts: &[&[u8]], resp3: bool, out: &mut Vec<u8>) -> Result<()> {
        self.merge_as(parts, Format { is_resp3: resp3, elapsed_micros: 0 }, out)
    }

    fn merge_as(&self, parts: &[&[u8]], format: Format, out: &mut Vec<u8>) -> Result<()> {
        let resp3 = format.is_resp3;
        let work = &mut Work::up_to(self.work_max());
        let readers = parts.iter().map(|part| Reader(part));
        match &self.action {
            Action::Search(search) => {
                if let Some(pipeline) = &search.pipeline {
                    let page_len = None;
                    let output = pipeline.merge(parts, page_len, work)?;
                    search.reply_aggregated(pipeline, output, resp3, out);
                    return Ok(());
                }
                // Each part has a total, and then rows.
                let mut total: usize = 0;
                let mut rows = Vec::new();
                for mut reader in readers {
                    total = total.saturating_add(reader.count()? as usize);
                    while !reader.is_empty() {
                        rows.push(reader.row()?);
                    }
                }
                search.reply(total, rows, resp3, out);
            }
            Action::Hybrid(hybrid) => hybrid.merge(parts, work, format, out)?,
            Action::TagValues { .. } => {
                let mut tags = BTreeSet::new();
                for mut reader in readers {
                    while !reader.is_empty() {
                        tags.insert(reader.text()?);
                    }
                }
                reply_tags(&tags, resp3, out);
            }
            Action::Info { name, cursors } => {
                Summary::merge(parts)?.reply(name, &self.definition.schema, *cursors, resp3, out);
            }
        }
        Ok(())
    }

    /// The searches that a shard runs. Only the first may score, and only the last compare vectors.
    pub(crate) fn searches(&self) -> &[Search] {
        match &self.action {
            Action::Search(search) => std::slice::from_ref(search),
            Action::Hybrid(hybrid) => &hybrid.lists,
            Action::TagValues { .. } | Action::Info { .. } => &[],
        }
    }

    /// Whether a fetch is a cursor's later page whose cost follows the page, not the matches.
    pub fn is_later_page(&self, fetch: &Fetch) -> bool {
        self.search().is_some_and(|search| search.is_later_page(fetch))
    }

    /// The search whose terms score, and which has the options of the whole command.
    pub(crate) fn search(&self) -> Option<&Search> {
        self.searches().first()
    }
}

/// A parsed `FT.SEARCH`, or one list of `FT.HYBRID`. `FT.AGGREGATE` is a search for all rows in the
/// order of keys, with a pipeline.
#[derive(Debug, Default)]
pub(crate) struct Search {
    pub(crate) query: Query,
    pub(crate) order: Order,
    pub(crate) scorer: Scorer,
    /// Whether the greatest value comes first. Always true in the order of scores.
    pub(crate) descending: bool,
    /// The properties of each row of `FT.SEARCH`.
    pub(crate) loads: Loads,
    highlights: Highlights,
    /// The rows before the page. With `count`, at most [`ROWS_MAX`](crate::limits::ROWS_MAX).
    offset: usize,
    /// The rows of the page.
    count: usize,
    /// `NOCONTENT` or `RETURN 0`: a row shows no properties.
    no_content: bool,
    /// `WITHSCORES`, or `ADDSCORES` of an aggregation. Also set for the text's list of `FT.HYBRID`.
    with_scores: bool,
    with_sort_keys: bool,
    /// Whether `SORTBY` gives the order. Otherwise rows have no sort key.
    has_sort_by: bool,
    /// The options of `WITHCURSOR`.
    cursor: Option<CursorOptions>,
    /// The stages of `FT.AGGREGATE`. `None` for `FT.SEARCH`, and for a list of `FT.HYBRID`.
    pub(crate) pipeline: Option<Pipeline>,
    /// The client's `TIMEOUT`, where 0 asks for the highest limit.
    timeout_ms: Option<u64>,
}

/// The value by which rows are ordered. Ties go by key.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(crate) enum Order {
    #[default]
    Key,
    Score,
    /// The first value in the field at this position.
    Field(usize),
    /// The distance from the query's vector at this position.
    Distance(usize),
}

impl Search {
    /// Whether the reply depends on scores.
    pub(crate) fn is_scored(&self) -> bool {
        let uses_scores = self.with_scores || self.order == Order::Score;
        uses_scores && self.count > 0 && self.scorer.can_score(&self.query)
    }

    /// The number of its best rows that a shard must send.
    pub(crate) fn rows_per_shard(&self) -> usize {
        if self.count == 0 {
            return 0;
        }
        // All rows before the page may lie on one shard.
        let page_end = self.offset + self.count;
        match self.query.nearest {
            None => page_end,
            // The page is among the nearest, so no shard's further rows can reach it.
            Some(nearest) if self.order == Order::Distance(nearest.probe) && !self.descending => {
                page_end.min(nearest.count)
            }
            // Only the origin knows which rows are the nearest of all shards.
            Some(nearest) => nearest.count,
        }
    }
}

/// Refuses arguments that are too long. Polygons have a limit of their own, since a query's parser
/// does not read them.
fn check_size(words: &[&[u8]]) -> Result<()> {
    let bytes_of = |polygons: bool| -> usize {
        words.iter().filter(|word| is_polygon(word) == polygons).map(|word| word.len() + 1).sum()
    };
    if bytes_of(false) > QUERY_BYTES_MAX {
        return Err(Error::too_many("bytes in the search", QUERY_BYTES_MAX));
    }
    if bytes_of(true) > POLYGON_BYTES_MAX {
        return Err(Error::too_many("bytes in the polygons", POLYGON_BYTES_MAX));
    }
    Ok(())
}

/// Whether the arguments have all words of one of the `names`, with or without escapes. A false hit
/// only makes a search wait for the new index.
///
/// This runs on the event loop, so one pass over the arguments serves all names.
fn mentions_any(arguments: &[&[u8]], names: &[&[u8]]) -> bool {
    let mut unseen: BTreeSet<&[u8]> = names.iter().copied().flat_map(whole_words).collect();
    let mut note_words = |text: &[u8]| {
        for word in whole_words(text) {
            unseen.remove(word);
        }
    };
    for &argument in arguments {
        note_words(argument);
        if argument.contains(&b'\\') {
            note_words(&unescaped(argument));
        }
    }
    names.iter().any(|name| whole_words(name).all(|word| !unseen.contains(word)))
}

/// The longest runs of letters, digits and underscores in a text.
fn whole_words(text: &[u8]) -> impl Iterator<Item = &[u8]> {
    text.split(|byte| !is_word_byte(*byte)).filter(|word| !word.is_empty())
}

/// Reads the field of `FT.TAGVALS`, and returns its position in the schema.
fn tag_field(schema: &Schema, words: &mut Words<'_>) -> Result<usize> {
    let name = words.value("FT.TAGVALS")?;
    match schema.position(name) {
        Some(field) if matches!(schema.fields[field].kind, Kind::Tag { .. }) => Ok(field),
        Some(_) => Err(Error::NotTagField(shown(name))),
        None => Err(Error::NoSuchField(shown(name))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn name_is_mentioned_only_by_whole_words() {
        let names = ["n".as_bytes(), "a-b".as_bytes()];
        for (argument, is_mentioned) in [
            ("@n:[1 2]", true),
            (r"@a\-b:{c}", true),
            (r"x\n", true),
            ("@name:n1", false),
            ("@a:{c}", false),
        ] {
            assert_eq!(mentions_any(&[argument.as_bytes()], &names), is_mentioned, "{argument}");
        }
    }

    /// A pass over the query for each name would take a billion steps.
    #[test]
    fn last_of_many_names_is_found_at_the_end_of_the_longest_query() {
        let names: Vec<String> = (0..1_000).map(|number| format!("f{number}")).collect();
        let names: Vec<&[u8]> = names.iter().map(String::as_bytes).collect();
        let query = " ".repeat(QUERY_BYTES_MAX) + "@f999:x";
        assert!(mentions_any(&[query.as_bytes()], &names));
    }
}
