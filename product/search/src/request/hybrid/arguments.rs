//! Parses the arguments of `FT.HYBRID`, on the node of the client and on each shard.
//!
//! ```text
//! SEARCH query [options] VSIM @field vector [KNN … | RANGE …] [FILTER query] [COMBINE …] [stages]
//! ```
//!
//! The result has two searches, one for each list that `mod.rs` fuses. The first scores text and
//! has no vector. The second has exactly one vector, and is ordered by its distance. `PARAMS` comes
//! after the queries, so those are parsed last.

use super::{Fusion, Hybrid};
use crate::aggregate::{KEY, SCORE, Stages, property};
use crate::compat::Rules;
use crate::definition::Schema;
use crate::error::{Error, Result, shown};
use crate::limits::ROWS_MAX;
use crate::query::{Options, Query};
use crate::request::arguments::{DEFAULT_COUNT, shared_option};
use crate::request::{Order, Search};
use crate::words::{Words, bad_arguments, count, keyword, magnitude, number, unknown_argument};

/// The default of `K`. These defaults are those of Redis.
const NEIGHBOURS: usize = 10;
/// The default length of each list.
const WINDOW: usize = 20;
/// The default of `CONSTANT` in reciprocal rank fusion.
const RANK_CONSTANT: f64 = 60.0;
/// The defaults of `ALPHA` and `BETA`: the weights of the text's list and of the vectors' list.
const WEIGHTS: [f64; 2] = [0.3, 0.7];

const YIELD: &str = "YIELD_SCORE_AS";

/// The clause `VSIM`.
struct VectorClause<'a> {
    field: &'a [u8],
    /// The name of a parameter after a `$`, or the vector itself.
    vector: &'a [u8],
    neighbours: usize,
    radius: f64,
    /// The query that the vectors' documents must match.
    filter: &'a [u8],
    /// The property that shows the similarity.
    name: Option<&'a [u8]>,
}

/// The clause `COMBINE`.
struct Combination<'a> {
    fusion: Fusion,
    /// The number of best rows that each list has.
    window: usize,
    /// The property that shows the fused score.
    name: Option<&'a [u8]>,
}

impl Hybrid {
    /// Reads the words after the index's name.
    pub(in crate::request) fn parse(
        schema: &Schema,
        rules: Rules,
        words: &mut Words<'_>,
    ) -> Result<Self> {
        // The first search also carries the options of the whole command, such as `TIMEOUT`.
        let mut text_list = Search { with_scores: true, descending: true, ..Search::default() };
        let mut options = Options { dialect: 2, ..Options::new(schema.language, rules) };
        // As in Redis, the number of subqueries may come first.
        if rules == Rules::Current && has_count(words) && words.count("FT.HYBRID")? != 2 {
            return Err(bad_arguments("FT.HYBRID", "there are two subqueries: SEARCH and VSIM"));
        }
        expect(words, "SEARCH")?;
        let text = words.value("SEARCH")?;
        let mut text_name = None;
        loop {
            if words.take("SCORER") {
                shared_option(b"SCORER", words, &mut options, &mut text_list)?;
            } else if words.take(YIELD) {
                text_name = Some(words.value(YIELD)?);
            } else {
                break;
            }
        }
        expect(words, "VSIM")?;
        let vectors = VectorClause::parse(words)?;

        let mut combination = Combination::of(Fusion::ReciprocalRank { constant: RANK_CONSTANT });
        let mut stages = Stages::default();
        while let Some(word) = words.next() {
            match keyword(word).as_str() {
                "COMBINE" => combination = Combination::parse(words)?,
                "PARAMS" | "TIMEOUT" | "DIALECT" => {
                    shared_option(word, words, &mut options, &mut text_list)?;
                }
                // The option allows any order, and the fused order costs nothing.
                "NOSORT" => {}
                option @ ("WITHCURSOR" | "EXPLAINSCORE") => {
                    return Err(Error::unsupported(&format!("{option} in FT.HYBRID")));
                }
                option if stages.parse(option, words)? => {}
                _ => return Err(unknown_argument(word)),
            }
        }

        text_list.query = query_without_vectors("SEARCH", text, schema, &options)?;
        text_list.count = combination.window;
        if text_list.scorer.can_score(&text_list.query) {
            text_list.order = Order::Score;
        }
        let vector_list = vectors.search(schema, &options, combination.window)?;
        let names = distinct([text_name, vectors.name, combination.name])?;
        // By default, a row shows its key and its fused score, but not that score under two names.
        stages.load_by_default(if combination.name.is_some() { &[KEY] } else { &[KEY, SCORE] });
        stages.limit_by_default(DEFAULT_COUNT);
        Ok(Self {
            // The vectors' search has exactly one vector, that of `VSIM`.
            metric: vector_list.query.probes[0].vector.space.metric,
            lists: [text_list, vector_list],
            list_names: [text_name, vectors.name].map(|name| name.map(<[u8]>::to_vec)),
            fused_name: combination.name.map(<[u8]>::to_vec),
            fusion: combination.fusion,
            pipeline: stages.resolve_ranked(schema, options.dialect, &names)?,
        })
    }
}

impl<'a> VectorClause<'a> {
    fn parse(words: &mut Words<'a>) -> Result<Self> {
        let mut clause = Self {
            field: property(words.value("VSIM")?),
            vector: words.value("VSIM")?,
            neighbours: NEIGHBOURS,
            radius: f64::INFINITY,
            filter: b"*",
            name: None,
        };
        if words.take("KNN") {
            clause.parse_method("KNN", "K", words)?;
        } else if words.take("RANGE") {
            // A range has no count of its own, so only the window limits its list.
            clause.neighbours = ROWS_MAX;
            clause.parse_method("RANGE", "RADIUS", words)?;
        }
        // A second `FILTER` is a stage.
        let mut has_filter = false;
        loop {
            if !has_filter && words.take("FILTER") {
                clause.filter = parse_filter(words)?;
                has_filter = true;
            } else if words.take(YIELD) {
                clause.name = Some(words.value(YIELD)?);
            } else {
                return Ok(clause);
            }
        }
    }

    /// Reads the counted options of `KNN` or `RANGE`.
    fn parse_method(&mut self, method: &str, required: &str, words: &mut Words<'a>) -> Result<()> {
        let mut list = Words(words.list(method)?);
        let mut has_required = false;
        while let Some(word) = list.next() {
            let option = keyword(word);
            let value = list.value(&option)?;
            has_required |= option == required;
            match (method, option.as_str()) {
                ("KNN", "K") => self.neighbours = count(value, &option)?,
                ("RANGE", "RADIUS") => self.radius = magnitude(value, &option)?,
                // These options buy accuracy with time, and an exact search has all accuracy.
                ("KNN", "EF_RUNTIME" | "SHARD_K_RATIO") | ("RANGE", "EPSILON") => {
                    magnitude(value, &option)?;
                }
                (_, YIELD) => self.name = Some(value),
                _ => return Err(unknown_argument(word)),
            }
        }
        if !has_required {
            return Err(bad_arguments(method, &format!("add {required}")));
        }
        Ok(())
    }

    /// The search for the nearest vectors, of which at most `window` count.
    fn search(&self, schema: &Schema, options: &Options<'_>, window: usize) -> Result<Search> {
        let vector = match self.vector.strip_prefix(b"$") {
            Some(name) => match options.parameters.get(name) {
                Some(&vector) => vector,
                None if name.is_ascii() => return Err(Error::UnknownParameter(shown(name))),
                // The first byte of a vector may be that of a `$`.
                None => self.vector,
            },
            None => self.vector,
        };
        let count = self.neighbours.min(window);
        let mut query = query_without_vectors("FILTER", self.filter, schema, options)?;
        query.keep_nearest(schema, self.field, vector, self.radius, count)?;
        Ok(Search { query, order: Order::Distance(0), count, ..Search::default() })
    }
}

impl<'a> Combination<'a> {
    fn of(fusion: Fusion) -> Self {
        Self { fusion, window: WINDOW, name: None }
    }

    fn parse(words: &mut Words<'a>) -> Result<Self> {
        let mut combination = Self::of(match keyword(words.value("COMBINE")?).as_str() {
            "RRF" => Fusion::ReciprocalRank { constant: RANK_CONSTANT },
            "LINEAR" => Fusion::Linear { weights: WEIGHTS },
            _ => return Err(bad_arguments("COMBINE", "use RRF or LINEAR")),
        });
        // redis-py sends no count for a method without options.
        let mut list = Words(if has_count(words) { words.list("COMBINE")? } else { &[] });
        while let Some(word) = list.next() {
            let option = keyword(word);
            let value = list.value(&option)?;
            match (&mut combination.fusion, option.as_str()) {
                (Fusion::ReciprocalRank { constant }, "CONSTANT") => {
                    *constant = magnitude(value, &option)?;
                }
                (Fusion::Linear { weights }, "ALPHA") => weights[0] = weight(value, &option)?,
                (Fusion::Linear { weights }, "BETA") => weights[1] = weight(value, &option)?,
                (_, "WINDOW") => combination.window = count(value, &option)?,
                (_, YIELD) => combination.name = Some(value),
                _ => return Err(unknown_argument(word)),
            }
        }
        if !(1..=ROWS_MAX).contains(&combination.window) {
            return Err(bad_arguments("WINDOW", &format!("use 1 to {ROWS_MAX}")));
        }
        if words.take(YIELD) {
            combination.name = Some(words.value(YIELD)?);
        }
        Ok(combination)
    }
}

/// Reads the query after `FILTER`, with or without a count, and checks the options of its policy.
fn parse_filter<'a>(words: &mut Words<'a>) -> Result<&'a [u8]> {
    if !has_count(words) {
        let filter = words.value("FILTER")?;
        return skip_policy(words).map(|()| filter);
    }
    let mut list = Words(words.list("FILTER")?);
    let filter = list.value("FILTER")?;
    skip_policy(&mut list)?;
    list.next().map_or(Ok(filter), |word| Err(unknown_argument(word)))
}

/// A policy chooses how an approximate search filters. An exact search always filters first.
fn skip_policy(words: &mut Words<'_>) -> Result<()> {
    if words.take("POLICY") && !["ADHOC", "ADHOC_BF", "BATCHES"].iter().any(|it| words.take(it)) {
        return Err(bad_arguments("POLICY", "use ADHOC or BATCHES"));
    }
    if words.take("BATCH_SIZE") {
        words.count("BATCH_SIZE")?;
    }
    Ok(())
}

/// Parses the query of a clause, and refuses `KNN` and `VECTOR_RANGE` in it.
fn query_without_vectors(
    clause: &str,
    text: &[u8],
    schema: &Schema,
    options: &Options<'_>,
) -> Result<Query> {
    let query = Query::parse(text, schema, options)?;
    if !query.probes.is_empty() {
        return Err(bad_arguments(clause, "only VSIM can compare vectors"));
    }
    Ok(query)
}

/// Returns the names that the client has given to scores. Fails if one repeats, or is that of a
/// built-in property.
fn distinct(names: [Option<&[u8]>; 3]) -> Result<Vec<&[u8]>> {
    let mut known = Vec::new();
    for name in names.into_iter().flatten() {
        if known.contains(&name) || name == KEY || name == SCORE {
            return Err(Error::DuplicateProperty(shown(name)));
        }
        known.push(name);
    }
    Ok(known)
}

fn expect(words: &mut Words<'_>, clause: &str) -> Result<()> {
    if !words.take(clause) {
        return Err(bad_arguments("FT.HYBRID", "begin with SEARCH query VSIM @field $vector"));
    }
    Ok(())
}

/// Whether the next word is a count of arguments.
fn has_count(words: &Words<'_>) -> bool {
    words.0.first().is_some_and(|word| !word.is_empty() && word.iter().all(u8::is_ascii_digit))
}

/// Parses a finite weight, which may be negative.
fn weight(word: &[u8], option: &str) -> Result<f64> {
    let weight = number(word).filter(|weight| weight.is_finite());
    weight.ok_or_else(|| bad_arguments(option, &format!("`{}` is not a number", shown(word))))
}
