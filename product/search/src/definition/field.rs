//! Parses one field of a schema in `FT.CREATE`: `identifier [AS name] type [option …]`.
//!
//! No word separates the fields, so a field ends at the first word that is no option of its type.
//!
//! Replicas parse these words when they apply a log entry, and again from the stored definition. So
//! accepted words must keep their meaning, and a new type or option must be refused under the
//! [`Grammar`] of older feature levels. See `mod.rs`.

use super::{Grammar, KeyType};
use crate::document::Source;
use crate::error::{Error, Result, shown};
use crate::limits::DIMENSIONS_MAX;
use crate::shape::Surface;
use crate::text::folded;
use crate::vector::{Element, Metric, Space};
use crate::words::{Words, bad_arguments, count, keyword, magnitude, unknown_argument};

/// The values of `PHONETIC`. As in Redis, all of them mean Double Metaphone.
const PHONETIC_MATCHERS: [&[u8]; 4] = [b"dm:en", b"dm:fr", b"dm:pt", b"dm:es"];

/// A field of a schema.
#[derive(Debug, PartialEq)]
pub(crate) struct Field {
    /// The name in queries.
    pub(crate) name: Vec<u8>,
    /// The hash's field or the JSON path that gives the values.
    pub(crate) source: Source,
    pub(crate) kind: Kind,
    pub(crate) flags: Flags,
}

/// The type of a field, with the options that have a value.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Kind {
    /// `weight` is the factor of the field's term frequencies.
    Text { weight: f64 },
    /// `separator` splits a text into tags. By default only a hash has one.
    Tag { separator: Option<u8> },
    /// 64-bit floats.
    Numeric,
    /// Geo points.
    Geo,
    /// `GEOSHAPE`: one point or polygon.
    Shape { surface: Surface },
    /// `graph` is `None` under `FLAT`.
    Vector { space: Space, graph: Option<Graph> },
}

/// The options of `HNSW`. Only `FT.INFO` reads them, since every search is exact.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct Graph {
    pub(crate) m: usize,
    pub(crate) ef_construction: usize,
}

/// The options without a value, named as in `FT.CREATE`.
#[derive(Debug, Default, PartialEq)]
pub(crate) struct Flags {
    pub(crate) case_sensitive: bool,
    pub(crate) sortable: bool,
    /// `UNF`: sorting does not fold the case.
    pub(crate) unnormalized: bool,
    pub(crate) no_stem: bool,
    pub(crate) phonetic: bool,
    pub(crate) no_index: bool,
    /// Only `FT.INFO` reads this flag.
    pub(crate) with_suffix_trie: bool,
    pub(crate) index_empty: bool,
    pub(crate) index_missing: bool,
}

impl Field {
    /// Reads the words of one field.
    pub(super) fn parse(
        words: &mut Words<'_>,
        key_type: KeyType,
        grammar: Grammar,
    ) -> Result<Self> {
        let identifier = words.value("SCHEMA")?;
        let name = if words.take("AS") { words.value("AS")? } else { identifier };
        let kind = match keyword(words.next().unwrap_or_default()).as_str() {
            "TEXT" => Kind::Text { weight: 1.0 },
            "TAG" => Kind::Tag { separator: (key_type == KeyType::Hash).then_some(b',') },
            "NUMERIC" => Kind::Numeric,
            "GEO" => Kind::Geo,
            "VECTOR" => parse_vector(words)?,
            "GEOSHAPE" if grammar == Grammar::Level4 => return Err(Error::unsupported("GEOSHAPE")),
            "GEOSHAPE" if words.take("FLAT") => Kind::Shape { surface: Surface::Flat },
            "GEOSHAPE" => {
                words.take("SPHERICAL");
                Kind::Shape { surface: Surface::Spherical }
            }
            _ if grammar == Grammar::Level4 => return Err(Error::FieldTypeAtLevel4(shown(name))),
            _ => return Err(Error::FieldType(shown(name))),
        };
        let source = Source::parse(identifier, key_type)?;
        let mut field = Self { name: name.to_vec(), source, kind, flags: Flags::default() };
        while field.parse_option(words, grammar)? {}
        // As in Redis, these sortable fields are `UNF` without the option.
        let keeps_case =
            field.flags.case_sensitive || kind == Kind::Numeric || key_type == KeyType::Json;
        field.flags.unnormalized |= field.flags.sortable && keeps_case;
        Ok(field)
    }

    /// Reads one option. Returns false, and reads nothing, if the next word begins another field.
    fn parse_option(&mut self, words: &mut Words<'_>, grammar: Grammar) -> Result<bool> {
        let mut rest = Words(words.0);
        let option = keyword(rest.next().unwrap_or_default());
        // Whether the word after the option is `AS` or a type.
        let is_before_type = match keyword(rest.0.first().copied().unwrap_or_default()).as_str() {
            "AS" | "TEXT" | "TAG" | "NUMERIC" | "GEO" | "VECTOR" => true,
            "GEOSHAPE" => grammar == Grammar::Current,
            _ => false,
        };
        let flags = &mut self.flags;
        match (option.as_str(), &mut self.kind) {
            // The word is then no option, but the next field's identifier, as in `weight NUMERIC`.
            ("WEIGHT" | "SEPARATOR" | "PHONETIC", _) if is_before_type => return Ok(false),
            ("WEIGHT", Kind::Text { weight }) => {
                *weight = magnitude(rest.value(&option)?, &option)?;
            }
            ("SEPARATOR", Kind::Tag { separator }) => match rest.value(&option)? {
                [byte] => *separator = Some(*byte),
                _ => return Err(bad_arguments(&option, "use a single ASCII character")),
            },
            ("PHONETIC", Kind::Text { .. }) if grammar == Grammar::Level4 => {
                return Err(Error::unsupported(&option));
            }
            ("PHONETIC", Kind::Text { .. }) => {
                if !PHONETIC_MATCHERS.contains(&rest.value(&option)?) {
                    return Err(bad_arguments(&option, "use dm:en, dm:fr, dm:pt or dm:es"));
                }
                flags.phonetic = true;
            }
            ("NOSTEM", Kind::Text { .. }) => flags.no_stem = true,
            ("CASESENSITIVE", Kind::Tag { .. }) => flags.case_sensitive = true,
            ("WITHSUFFIXTRIE", Kind::Text { .. } | Kind::Tag { .. }) => {
                flags.with_suffix_trie = true;
            }
            ("INDEXEMPTY", Kind::Text { .. } | Kind::Tag { .. }) => flags.index_empty = true,
            ("INDEXMISSING", _) => flags.index_missing = true,
            ("SORTABLE", _) => flags.sortable = true,
            ("UNF", _) => flags.unnormalized = true,
            ("NOINDEX", _) => flags.no_index = true,
            _ => return Ok(false),
        }
        *words = rest;
        Ok(true)
    }

    /// Returns a tag as the field compares it: in small letters, unless the field is
    /// `CASESENSITIVE`.
    pub(crate) fn normalized(&self, tag: &[u8]) -> Vec<u8> {
        if self.flags.case_sensitive { tag.to_vec() } else { folded(tag) }
    }

    /// The factor by which a score multiplies a word's occurrences in this field.
    pub(crate) fn weight(&self) -> f64 {
        if let Kind::Text { weight } = self.kind { weight } else { 0.0 }
    }
}

impl Kind {
    /// The type's word in `FT.CREATE`.
    pub(crate) fn name(&self) -> &'static str {
        match self {
            Self::Text { .. } => "TEXT",
            Self::Tag { .. } => "TAG",
            Self::Numeric => "NUMERIC",
            Self::Geo => "GEO",
            Self::Shape { .. } => "GEOSHAPE",
            Self::Vector { .. } => "VECTOR",
        }
    }
}

impl Flags {
    /// The flags that are set, in the order of `FT.INFO`.
    pub(crate) fn names(&self) -> Vec<&'static str> {
        let all = [
            ("CASESENSITIVE", self.case_sensitive),
            ("SORTABLE", self.sortable),
            ("UNF", self.unnormalized),
            ("NOSTEM", self.no_stem),
            ("NOINDEX", self.no_index),
            ("WITHSUFFIXTRIE", self.with_suffix_trie),
            ("INDEXEMPTY", self.index_empty),
            ("INDEXMISSING", self.index_missing),
            // Redis does not show this option, but a copy of the index needs it.
            ("PHONETIC", self.phonetic),
        ];
        all.into_iter().filter_map(|(name, is_set)| is_set.then_some(name)).collect()
    }
}

/// Reads the algorithm and the options after `VECTOR`.
fn parse_vector(words: &mut Words<'_>) -> Result<Kind> {
    let mut graph = match keyword(words.value("VECTOR")?).as_str() {
        "FLAT" => None,
        // The defaults of Redis.
        "HNSW" => Some(Graph { m: 16, ef_construction: 200 }),
        other => return Err(Error::unsupported(&format!("the vector algorithm {other}"))),
    };
    let mut element = None;
    let mut metric = None;
    let mut dimensions = 0;
    let mut options = Words(words.list("VECTOR")?);
    while let Some(word) = options.next() {
        let option = keyword(word);
        let value = options.value(&option)?;
        let name = keyword(value);
        match (option.as_str(), &mut graph) {
            ("TYPE", _) => element = Element::ALL.into_iter().find(|it| it.name() == name),
            ("DISTANCE_METRIC", _) => metric = Metric::ALL.into_iter().find(|it| it.name() == name),
            ("DIM", _) => dimensions = count(value, &option)?,
            ("M", Some(graph)) => graph.m = count(value, &option)?,
            ("EF_CONSTRUCTION", Some(graph)) => graph.ef_construction = count(value, &option)?,
            // These are checked and ignored. An exact search meets every demand for accuracy, and
            // the index grows as needed.
            ("EF_RUNTIME" | "EPSILON", Some(_)) | ("INITIAL_CAP" | "BLOCK_SIZE", _) => {
                magnitude(value, &option)?;
            }
            _ => return Err(unknown_argument(word)),
        }
    }
    let wrong = |cause: &str| Err(bad_arguments("VECTOR", cause));
    let Some(element) = element else {
        return wrong(&format!(
            "TYPE must be one of {}",
            Element::ALL.map(Element::name).join(", ")
        ));
    };
    let Some(metric) = metric else { return wrong("DISTANCE_METRIC must be L2, IP or COSINE") };
    if !(1..=DIMENSIONS_MAX).contains(&dimensions) {
        return wrong(&format!("DIM must be from 1 to {DIMENSIONS_MAX}"));
    }
    Ok(Kind::Vector { space: Space { element, dimensions, metric }, graph })
}
