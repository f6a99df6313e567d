//! The definition of an index: which keys the index covers, and its fields.
//!
//! The meta shard stores a definition as the arguments of `FT.CREATE` after the name, and its
//! synonyms (`kv/index_catalog.rs`). Every node parses these arguments again into a [`Schema`].
//! `FT.ALTER` appends arguments, and so only adds fields at the end. Queries and indexes name a
//! field by its position in the schema.
//!
//! All replicas of the meta shard apply `FT.CREATE` and `FT.ALTER` with this code, also when they
//! replay an old log. So these rules hold for every change here:
//!
//! - Words that were accepted once must stay accepted, with the same meaning. No limit may shrink.
//! - A new option needs a new [`Grammar`], so that the entries of older feature levels still refuse
//!   it.
//!
//! | comparison | holds if both definitions |
//! |---|---|
//! | `==` | mean the same, with the same synonyms |
//! | [`Definition::has_words_of`] | are spelled alike, whatever their synonyms |
//! | [`Definition::extends`] | differ only by fields that `FT.ALTER` has added |

mod field;
mod import;
mod synonyms;
mod valkey;

use std::sync::Arc;

pub(crate) use field::{Field, Kind};
pub use synonyms::Synonyms;

use crate::analyzer::{Analyzer, Language};
use crate::document::Source;
use crate::error::{Error, Result, shown};
use crate::limits::{DEFINITION_BYTES_MAX, FIELDS_MAX, PREFIXES_MAX};
use crate::text::StopWords;
use crate::words::{Words, bad_arguments, keyword, magnitude, unknown_argument};

/// The type of the keys that an index covers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyType {
    /// `ON HASH`.
    Hash,
    /// `ON JSON`.
    Json,
}

/// The options that a definition may have. Replicas of different versions must agree on whether a
/// log entry fails, so the caller chooses by the entry's feature level.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Grammar {
    /// The options of feature level 4.
    Level4,
    /// The options from feature level 5 on: also `GEOSHAPE` and `PHONETIC`. A definition of level 4
    /// keeps its meaning.
    Current,
}

/// The arguments of `FT.CREATE` without the name, and the synonyms. A clone is cheap.
#[derive(Clone, Debug)]
pub struct Definition {
    words: Arc<[Vec<u8>]>,
    pub(crate) schema: Arc<Schema>,
}

impl Definition {
    /// Parses the words after `FT.CREATE name`, with all options. This suits words that were
    /// accepted before. A log entry that brings new words needs [`Self::parse_in`].
    pub fn parse(words: &[&[u8]]) -> Result<Self> {
        Self::parse_in(Grammar::Current, words)
    }

    /// Like [`Self::parse`], but refuses the options that `grammar` lacks.
    pub fn parse_in(grammar: Grammar, words: &[&[u8]]) -> Result<Self> {
        // The extra byte of each word also limits the number of empty words.
        if words.iter().map(|word| word.len() + 1).sum::<usize>() > DEFINITION_BYTES_MAX {
            return Err(Error::too_many("bytes in the definition", DEFINITION_BYTES_MAX));
        }
        let mut rest = Words(words);
        let mut schema = Schema::parse_options(&mut rest)?;
        schema.fields = parse_fields(rest, schema.key_type, grammar)?;
        Ok(Self { words: words.iter().map(|word| word.to_vec()).collect(), schema: schema.into() })
    }

    /// Returns the definition with the fields of the words after `FT.ALTER name`.
    pub fn alter(&self, grammar: Grammar, words: &[&[u8]]) -> Result<Self> {
        let mut added = Words(words);
        // Differs: each replica builds its index from all present keys, so none can be skipped.
        if added.take("SKIPINITIALSCAN") {
            return Err(Error::unsupported("SKIPINITIALSCAN"));
        }
        if !(added.take("SCHEMA") && added.take("ADD")) {
            return Err(bad_arguments("FT.ALTER", "SCHEMA ADD must follow the index's name"));
        }
        let mut all: Vec<&[u8]> = self.words.iter().map(Vec::as_slice).collect();
        all.extend(added.0);
        let altered = Self::parse_in(grammar, &all)?;
        // The first added word must begin a field, and not become an option of the last old field.
        // A new field implies an added word.
        let new_fields = altered.schema.fields.strip_prefix(self.schema.fields.as_slice());
        let first = new_fields.and_then(<[Field]>::first);
        if first.is_none_or(|field| field.source.identifier != added.0[0]) {
            return Err(bad_arguments("FT.ALTER", "a field and its type must follow SCHEMA ADD"));
        }
        Ok(altered.with_synonyms(self.synonyms().clone()))
    }

    /// Returns the definition with the synonyms of the words after `FT.SYNUPDATE name`.
    pub fn update_synonyms(&self, words: &[&[u8]]) -> Result<Self> {
        let mut words = Words(words);
        let group = words.value("FT.SYNUPDATE")?;
        // The option changes nothing: queries expand the synonyms, so those apply to all documents
        // at once.
        words.take("SKIPINITIALSCAN");
        let mut synonyms = self.synonyms().clone();
        while let Some(word) = words.next() {
            synonyms.add(word, group)?;
        }
        Ok(self.with_synonyms(synonyms))
    }

    /// Returns the definition with these synonyms in place of its own.
    pub fn with_synonyms(&self, synonyms: Synonyms) -> Self {
        if synonyms == self.schema.synonyms {
            return self.clone();
        }
        // A schema can't be cloned, so the words are parsed again.
        let words: Vec<&[u8]> = self.words.iter().map(Vec::as_slice).collect();
        let mut copy = Self::parse(&words).expect("the words were parsed before");
        Arc::get_mut(&mut copy.schema).expect("the schema is new").synonyms = synonyms;
        copy
    }

    /// The groups of `FT.SYNUPDATE`.
    pub fn synonyms(&self) -> &Synonyms {
        &self.schema.synonyms
    }

    /// Whether both definitions were spelled alike, however their synonyms differ. Such definitions
    /// index the same content, so one index serves both.
    pub fn has_words_of(&self, other: &Self) -> bool {
        self.words == other.words
    }

    /// The words from which [`Self::parse`] makes an equal definition, but for the synonyms.
    pub fn words(&self) -> Vec<Vec<u8>> {
        self.words.to_vec()
    }

    /// The type of the covered keys.
    pub fn key_type(&self) -> KeyType {
        self.schema.key_type
    }

    /// The prefixes of the covered keys: at least one, which may be empty.
    pub fn prefixes(&self) -> &[Vec<u8>] {
        &self.schema.prefixes
    }

    /// Whether this definition is `earlier` with further fields, as after `FT.ALTER`.
    pub fn extends(&self, earlier: &Self) -> bool {
        let added = self.schema.fields.strip_prefix(earlier.schema.fields.as_slice());
        self.words.starts_with(&earlier.words)
            && added.is_some_and(|added| !added.is_empty())
            && self.synonyms() == earlier.synonyms()
    }

    /// Whether `key` has one of the prefixes.
    pub fn covers(&self, key: &[u8]) -> bool {
        self.prefixes().iter().any(|prefix| key.starts_with(prefix))
    }
}

/// Definitions are equal if they mean the same, however they were spelled.
impl PartialEq for Definition {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.schema, &other.schema) || self.schema == other.schema
    }
}

impl Eq for Definition {}

/// The meaning of a definition.
#[derive(Debug, PartialEq)]
pub(crate) struct Schema {
    pub(crate) key_type: KeyType,
    /// The prefixes of the covered keys: at least one, which may be empty.
    pub(crate) prefixes: Vec<Vec<u8>>,
    pub(crate) language: Language,
    pub(crate) stop_words: StopWords,
    pub(crate) synonyms: Synonyms,
    /// The factor of a document's scores, unless `score_field` gives another. Never NaN, so a
    /// schema equals itself.
    pub(crate) score: f64,
    pub(crate) score_field: Option<Source>,
    /// The options that tune Redis's data structures. `FT.INFO` shows them, and `NOHL` also forbids
    /// highlights.
    pub(crate) hints: Vec<String>,
    /// At least one field. The names are distinct.
    pub(crate) fields: Vec<Field>,
}

impl Schema {
    /// Parses the words up to and including `SCHEMA`.
    fn parse_options(words: &mut Words<'_>) -> Result<Self> {
        let mut schema = Self {
            key_type: KeyType::Hash,
            prefixes: Vec::new(),
            language: Language::ENGLISH,
            stop_words: StopWords::standard(),
            synonyms: Synonyms::default(),
            score: 1.0,
            score_field: None,
            hints: Vec::new(),
            fields: Vec::new(),
        };
        let mut score_field = None;
        while !words.take("SCHEMA") {
            let word = words.next().ok_or(Error::NoSchema)?;
            let option = keyword(word);
            match option.as_str() {
                "ON" if words.take("HASH") => schema.key_type = KeyType::Hash,
                "ON" if words.take("JSON") => schema.key_type = KeyType::Json,
                "ON" => return Err(bad_arguments("ON", "use HASH or JSON")),
                "PREFIX" => {
                    schema.prefixes.extend(words.list(&option)?.iter().map(|it| it.to_vec()));
                }
                "LANGUAGE" => schema.language = Language::parse(words.value(&option)?)?,
                "STOPWORDS" => schema.stop_words = StopWords::new(words.list(&option)?),
                "SCORE" => schema.score = magnitude(words.value(&option)?, &option)?,
                "SCORE_FIELD" => score_field = Some(words.value(&option)?),
                "MAXTEXTFIELDS" | "NOHL" => schema.hints.push(option),
                "FILTER" | "TEMPORARY" | "SKIPINITIALSCAN" | "LANGUAGE_FIELD" | "PAYLOAD_FIELD"
                | "NOOFFSETS" | "NOFIELDS" | "NOFREQS" | "INDEXALL" => {
                    return Err(Error::unsupported(&format!("{option} of FT.CREATE")));
                }
                _ => return Err(unknown_argument(word)),
            }
        }
        // The identifier is a path only `ON JSON`, and `ON` may follow `SCORE_FIELD`.
        if let Some(identifier) = score_field {
            schema.score_field = Some(Source::parse(identifier, schema.key_type)?);
        }
        if schema.prefixes.len() > PREFIXES_MAX {
            return Err(Error::too_many("prefixes", PREFIXES_MAX));
        }
        // Every key has the empty prefix.
        if schema.prefixes.is_empty() {
            schema.prefixes.push(Vec::new());
        }
        Ok(schema)
    }

    /// The analyzer of the text field at this position.
    pub(crate) fn analyzer(&self, field: usize) -> Analyzer {
        let flags = &self.fields[field].flags;
        let language = if flags.no_stem { None } else { Some(self.language) };
        Analyzer { language, is_phonetic: flags.phonetic }
    }

    /// The position of the field with this name.
    pub(crate) fn position(&self, name: &[u8]) -> Option<usize> {
        self.fields.iter().position(|field| field.name == name)
    }
}

/// Parses the words after `SCHEMA`.
fn parse_fields(mut words: Words<'_>, key_type: KeyType, grammar: Grammar) -> Result<Vec<Field>> {
    let mut fields = vec![Field::parse(&mut words, key_type, grammar)?];
    while !words.is_empty() {
        let field = Field::parse(&mut words, key_type, grammar)?;
        if fields.iter().any(|known| known.name == field.name) {
            return Err(Error::DuplicateField(shown(&field.name)));
        }
        if fields.len() == FIELDS_MAX {
            return Err(Error::too_many("fields", FIELDS_MAX));
        }
        fields.push(field);
    }
    Ok(fields)
}
