//! Parses the arguments of `FT.SEARCH` and `FT.AGGREGATE` into a [`Search`].
//!
//! The node of the client and each shard run these parsers on the same words. Options come in any
//! order, and several change the meaning of the query, such as `DIALECT` and `PARAMS`. So the query
//! is parsed last, although it comes first.
//!
//! An option of Redis that Flotilla lacks is refused by its name. Only an option that can't change
//! the result is ignored.

use super::{CursorOptions, Load, Loads, Order, Search};
use crate::aggregate::{self, Stages, property};
use crate::analyzer::Language;
use crate::compat::Rules;
use crate::definition::Schema;
use crate::error::{Error, Result, shown};
use crate::limits::ROWS_MAX;
use crate::query::{Options, Query};
use crate::score::Scorer;
use crate::words::{Words, bad_arguments, keyword, unknown_argument};

/// The rows of a search without `LIMIT`.
pub(super) const DEFAULT_COUNT: usize = 10;

/// Parses the words after `FT.SEARCH index`.
pub(super) fn search(schema: &Schema, rules: Rules, words: &mut Words<'_>) -> Result<Search> {
    let text = words.value("FT.SEARCH")?;
    let mut search = Search { count: DEFAULT_COUNT, ..Search::default() };
    let mut options = Options::new(schema.language, rules);
    let mut returned = None;
    let mut sort_by = None;
    while let Some(word) = words.next() {
        let option = keyword(word);
        match option.as_str() {
            "NOCONTENT" => search.no_content = true,
            "WITHSCORES" => search.with_scores = true,
            "WITHSORTKEYS" => search.with_sort_keys = true,
            "HIGHLIGHT" => search.highlights.parse_highlight(schema, words)?,
            "SUMMARIZE" => search.highlights.parse_summarize(schema, words)?,
            "RETURN" => returned = Some(words.list(&option)?),
            "SORTBY" => {
                sort_by = Some(property(words.value(&option)?));
                search.has_sort_by = true;
                search.descending = !words.take("ASC") && words.take("DESC");
            }
            "LIMIT" => {
                search.offset = words.count(&option)?;
                search.count = words.count(&option)?;
            }
            "FILTER" | "GEOFILTER" => {
                let field = words.value(&option)?;
                // A minimum and a maximum, or a longitude, a latitude, a radius and its unit.
                let count = if option == "FILTER" { 2 } else { 4 };
                let arguments = (0..count).map(|_| words.value(&option)).collect::<Result<_>>()?;
                options.ranges.push((field, arguments));
            }
            _ => shared_option(word, words, &mut options, &mut search)?,
        }
    }
    if search.offset.saturating_add(search.count) > ROWS_MAX {
        return Err(Error::PageTooFar(ROWS_MAX));
    }
    search.query = Query::parse(text, schema, &options)?;
    search.order = order(schema, &search, sort_by)?;
    search.descending |= search.order == Order::Score;
    // `RETURN 0` means `NOCONTENT`.
    search.no_content |= returned.is_some_and(<[_]>::is_empty);
    if !search.no_content {
        search.loads = returned_loads(schema, &search, options.dialect, returned)?;
    }
    Ok(search)
}

/// Parses the words after `FT.AGGREGATE index`.
pub(super) fn aggregate(schema: &Schema, rules: Rules, words: &mut Words<'_>) -> Result<Search> {
    let text = words.value("FT.AGGREGATE")?;
    let mut search = Search { count: ROWS_MAX, ..Search::default() };
    let mut options = Options::new(schema.language, rules);
    let mut stages = Stages::default();
    while let Some(word) = words.next() {
        match keyword(word).as_str() {
            "ADDSCORES" => search.with_scores = true,
            "WITHCURSOR" => search.cursor = Some(CursorOptions::parse(words)?),
            option => {
                if !stages.parse(option, words)? {
                    shared_option(word, words, &mut options, &mut search)?;
                }
            }
        }
    }
    search.query = Query::parse(text, schema, &options)?;
    let query = &search.query;
    search.pipeline = Some(stages.resolve(schema, query, options.dialect, search.with_scores)?);
    Ok(search)
}

/// Reads the option `word` that several commands have, with its arguments. Fails for any other
/// word.
pub(super) fn shared_option<'a>(
    word: &[u8],
    words: &mut Words<'a>,
    options: &mut Options<'a>,
    search: &mut Search,
) -> Result<()> {
    let option = keyword(word);
    match option.as_str() {
        "VERBATIM" => options.verbatim = true,
        "NOSTOPWORDS" => options.no_stop_words = true,
        "INORDER" => options.proximity.in_order = true,
        "SLOP" if words.take("-1") => options.proximity.slop = usize::MAX,
        "SLOP" => options.proximity.slop = words.count(&option)?,
        "LANGUAGE" => options.language = Language::parse(words.value(&option)?)?,
        "INFIELDS" => options.in_fields = words.list(&option)?,
        "INKEYS" => options.in_keys = Some(words.list(&option)?),
        "DIALECT" => match words.count(&option)? {
            dialect @ 1..=4 => options.dialect = dialect,
            _ => return Err(bad_arguments(&option, "use 1, 2, 3 or 4")),
        },
        "PARAMS" => {
            let mut pairs = Words(words.list(&option)?);
            while let Some(name) = pairs.next() {
                if options.parameters.insert(name, pairs.value(&option)?).is_some() {
                    return Err(Error::DuplicateParameter(shown(name)));
                }
            }
        }
        "TIMEOUT" => search.timeout_ms = Some(words.count(&option)? as u64),
        // Both names select the standard formula. Redis's older `BM25` has other constants.
        "SCORER" if words.take("BM25STD") || words.take("BM25") => search.scorer = Scorer::Bm25,
        // redis-py names this scorer in every aggregation.
        "SCORER" if words.take("TFIDF") || words.take("TFIDF.DOCNORM") => {
            search.scorer = Scorer::TfIdf;
        }
        "SCORER" if words.take("DISMAX") => search.scorer = Scorer::DisMax,
        "FORMAT" if words.take("STRING") => {}
        // Totals are always exact.
        "WITHCOUNT" | "WITHOUTCOUNT" => {}
        "SCORER" | "FORMAT" => {
            return Err(Error::unsupported(&format!("{option} {}", shown(words.value(&option)?))));
        }
        "HIGHLIGHT" | "SUMMARIZE" => return Err(bad_arguments(&option, "only FT.SEARCH has it")),
        "EXPANDER" | "EXPLAINSCORE" | "PAYLOAD" | "WITHPAYLOADS" | "WITHSCHEMA" => {
            return Err(Error::unsupported(&option));
        }
        _ => return Err(unknown_argument(word)),
    }
    Ok(())
}

/// Chooses the order of rows: `SORTBY`, or else the distance of `KNN`, or else the score. If no
/// match can score, all tie, and the keys decide.
fn order(schema: &Schema, search: &Search, sort_by: Option<&[u8]>) -> Result<Order> {
    let query = &search.query;
    match (sort_by, query.nearest) {
        (Some(name), _) => match (query.probe_named(name), schema.position(name)) {
            (Some(probe), _) => Ok(Order::Distance(probe)),
            (None, Some(field)) => Ok(Order::Field(field)),
            (None, None) => Err(aggregate::unknown_property(name)),
        },
        (None, Some(nearest)) => Ok(Order::Distance(nearest.probe)),
        (None, None) if search.scorer.can_score(query) => Ok(Order::Score),
        (None, None) => Ok(Order::Key),
    }
}

/// Lists the properties of each row, from the arguments of `RETURN` if there are any. As in Redis,
/// distances come first, then the field of `SORTBY`, then the other properties.
fn returned_loads(
    schema: &Schema,
    search: &Search,
    dialect: usize,
    returned: Option<&[&[u8]]>,
) -> Result<Loads> {
    let mut loads = Loads::new(schema, dialect, returned.is_none());
    if let Some(list) = returned {
        loads.add_list(schema, &search.query, list)?;
        loads.named.sort_by_key(|(_, load)| match load {
            Load::Distance(_) => 0,
            Load::Field(field) if search.order == Order::Field(*field) => 1,
            _ => 2,
        });
        return Ok(loads);
    }
    loads.add_distances(&search.query);
    if let Order::Field(field) = search.order {
        loads.named.push((schema.fields[field].name.clone(), Load::Field(field)));
    }
    for field in search.highlights.fields() {
        loads.named.push((schema.fields[field].name.clone(), Load::Field(field)));
    }
    Ok(loads)
}
