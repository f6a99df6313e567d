//! The definition of an index: which keys the index covers, and its fields.

mod field;
mod import;

use std::sync::Arc;

pub(crate) use field::{Field, Kind};

use crate::document::Source;
use crate::error::{Error, Result, shown};
use crate::limits::{DEFINITION_BYTES_MAX, FIELDS_MAX, PREFIXES_MAX};
use crate::text::{Language, StopWords};
use crate::words::{Words, bad_arguments, keyword, magnitude, unknown_argument};

/// The type of the keys that an index covers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyType {
    /// `ON HASH`.
    Hash,
    /// `ON JSON`.
    Json,
}

/// The arguments of `FT.CREATE`, without the name. A clone is cheap.
#[derive(Clone, Debug)]
pub struct Definition {
    words: Arc<[Vec<u8>]>,
    pub(crate) schema: Arc<Schema>,
}

impl Definition {
    /// Parses the words after `FT.CREATE name`.
    pub fn parse(words: &[&[u8]]) -> Result<Self> {
        if words.iter().map(|word| word.len() + 1).sum::<usize>() > DEFINITION_BYTES_MAX {
            return Err(Error::too_many("bytes in the definition", DEFINITION_BYTES_MAX));
        }
        let mut rest = Words(words);
        let mut schema = Schema::parse_options(&mut rest)?;
        schema.fields = parse_fields(rest, schema.key_type)?;
        Ok(Self { words: words.iter().map(|word| word.to_vec()).collect(), schema: schema.into() })
    }

    /// Returns the definition with the fields of the words after `FT.ALTER name`.
    pub fn alter(&self, words: &[&[u8]]) -> Result<Self> {
        let mut added = Words(words);
        if added.take("SKIPINITIALSCAN") {
            return Err(Error::unsupported("SKIPINITIALSCAN"));
        }
        if !(added.take("SCHEMA") && added.take("ADD")) {
            return Err(bad_arguments("FT.ALTER", "SCHEMA ADD must follow the index's name"));
        }
        let mut all: Vec<&[u8]> = self.words.iter().map(Vec::as_slice).collect();
        all.extend(added.0);
        let altered = Self::parse(&all)?;
        // The first added word must not become an option of the last old field.
        let new_fields = altered.schema.fields.strip_prefix(self.schema.fields.as_slice());
        let first = new_fields.and_then(<[Field]>::first);
        if first.is_none_or(|field| field.source.identifier != added.0[0]) {
            return Err(bad_arguments("FT.ALTER", "a field and its type must follow SCHEMA ADD"));
        }
        Ok(altered)
    }

    /// The words from which [`Self::parse`] makes an equal definition.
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
        self.words.starts_with(&earlier.words) && added.is_some_and(|added| !added.is_empty())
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

#[derive(Debug, PartialEq)]
pub(crate) struct Schema {
    pub(crate) key_type: KeyType,
    pub(crate) prefixes: Vec<Vec<u8>>,
    pub(crate) language: Language,
    pub(crate) stop_words: StopWords,
    /// The factor of a document's score, unless `score_field` gives another.
    pub(crate) score: f64,
    pub(crate) score_field: Option<Source>,
    /// Options that only tune Redis's data structures, kept for `FT.INFO`.
    pub(crate) hints: Vec<String>,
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
        if let Some(identifier) = score_field {
            schema.score_field = Some(Source::parse(identifier, schema.key_type)?);
        }
        if schema.prefixes.len() > PREFIXES_MAX {
            return Err(Error::too_many("prefixes", PREFIXES_MAX));
        }
        if schema.prefixes.is_empty() {
            schema.prefixes.push(Vec::new());
        }
        Ok(schema)
    }

    /// The position of the field with this name.
    pub(crate) fn position(&self, name: &[u8]) -> Option<usize> {
        self.fields.iter().position(|field| field.name == name)
    }
}

fn parse_fields(mut words: Words<'_>, key_type: KeyType) -> Result<Vec<Field>> {
    let mut fields = vec![Field::parse(&mut words, key_type)?];
    while !words.is_empty() {
        let field = Field::parse(&mut words, key_type)?;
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
