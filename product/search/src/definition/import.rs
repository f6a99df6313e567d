//! Recovers a definition from a server's `FT.INFO`, since Redis has no command that prints one.
//!
//! The tools that copy indexes between servers call this (`tools/indexes`), for replies of Redis,
//! of valkey-search (`valkey.rs`) and of Flotilla (`info/mod.rs`). The functions here translate the
//! reply back into the words of `FT.CREATE`, and the usual parser checks those. So an option that
//! Flotilla lacks is refused by its name, not dropped. A reply of another shape is an error, never
//! a panic.

use flotilla_resp::Value;

use super::{Definition, Synonyms, valkey};
use crate::error::{Error, Result};

/// The entries of `index_definition` with one value, and their options in `FT.CREATE`.
const OPTIONS: [(&str, &str); 7] = [
    ("key_type", "ON"),
    ("filter", "FILTER"),
    ("default_language", "LANGUAGE"),
    ("language_field", "LANGUAGE_FIELD"),
    ("default_score", "SCORE"),
    ("score_field", "SCORE_FIELD"),
    ("payload_field", "PAYLOAD_FIELD"),
];

impl Definition {
    /// Reads a reply to `FT.INFO` in RESP2. Unsupported options fail as in [`Self::parse`].
    pub fn from_info(info: &Value) -> Result<Self> {
        let required = |pairs, name| entry(pairs, name).ok_or(Error::UnknownInfo);
        let info = array(info)?;
        let definition = array(required(info, "index_definition")?)?;
        let is_of_valkey = valkey::is_its_info(info);
        let mut words = if is_of_valkey {
            valkey::index_words(info)?
        } else {
            texts(required(info, "index_options")?)?
        };
        // Redis does not show a score of 0.
        if entry(definition, "default_score").is_none() {
            words.extend(["SCORE".into(), "0".into()]);
        }
        for (name, option) in OPTIONS {
            // valkey-search shows a missing option as an empty text.
            let is_missing = |it: &Value| is_of_valkey && it.as_bytes() == Some(b"");
            if let Some(value) = entry(definition, name).filter(|it| !is_missing(it)) {
                words.extend([option.into(), text(value)?]);
            }
        }
        words.extend(counted(b"PREFIX", texts(required(definition, "prefixes")?)?));
        if let Some(stop_words) = entry(info, "stopwords_list") {
            words.extend(counted(b"STOPWORDS", texts(stop_words)?));
        }
        words.push("SCHEMA".into());
        for attribute in array(required(info, "attributes")?)? {
            words.extend(if is_of_valkey {
                valkey::field_words(array(attribute)?)?
            } else {
                field_words(&texts(attribute)?)?
            });
        }
        Self::parse(&words.iter().map(Vec::as_slice).collect::<Vec<_>>())
    }
}

impl Synonyms {
    /// Reads a reply to `FT.SYNDUMP` in RESP2.
    pub fn from_dump(dump: &Value) -> Result<Self> {
        let mut synonyms = Self::default();
        for [word, groups] in array(dump)?.as_chunks().0 {
            for group in texts(groups)? {
                synonyms.add(&text(word)?, &group)?;
            }
        }
        Ok(synonyms)
    }
}

/// Returns the words of `FT.CREATE` for one entry of `attributes`. Such an entry is
/// `identifier … attribute … type …`, then pairs of an option and its value, then flags.
fn field_words(attribute: &[Vec<u8>]) -> Result<Vec<Vec<u8>>> {
    let [_, identifier, _, name, _, kind, rest @ ..] = attribute else {
        return Err(Error::UnknownInfo);
    };
    let mut words = vec![identifier.clone(), "AS".into(), name.clone(), kind.clone()];
    match rest {
        // A tag without a separator shows an empty one, which `FT.CREATE` would refuse.
        [option, none, flags @ ..] if option == b"SEPARATOR" && none.is_empty() => {
            words.extend_from_slice(flags);
        }
        // `algorithm … data_type …`. The other options have the names of `FT.CREATE`, and an odd
        // last word is a flag.
        [_, algorithm, _, element, rest @ ..] if kind == b"VECTOR" => {
            let (pairs, flag) = rest.as_chunks::<2>();
            let mut options = vec!["TYPE".into(), element.clone()];
            options.extend_from_slice(pairs.as_flattened());
            words.extend(counted(algorithm, options));
            words.extend_from_slice(flag);
        }
        // `coord_system …`.
        [_, surface, flags @ ..] if kind == b"GEOSHAPE" => {
            words.push(surface.clone());
            words.extend_from_slice(flags);
        }
        // Flotilla shows this flag, and an import adds it for Redis. All its values mean the same.
        [.., last] if last == b"PHONETIC" => {
            words.extend_from_slice(rest);
            words.push("dm:en".into());
        }
        _ => words.extend_from_slice(rest),
    }
    Ok(words)
}

/// Returns `option`, the length of `list`, and then that list.
pub(super) fn counted(option: &[u8], list: Vec<Vec<u8>>) -> Vec<Vec<u8>> {
    [vec![option.to_vec(), list.len().to_string().into()], list].concat()
}

/// Finds a value in a flat array of names and values.
pub(super) fn entry<'a>(pairs: &'a [Value], name: &str) -> Option<&'a Value> {
    pairs.chunks(2).find(|pair| pair[0].as_bytes() == Some(name.as_bytes()))?.get(1)
}

pub(super) fn array(value: &Value) -> Result<&[Value]> {
    if let Value::Array(values) = value { Ok(values) } else { Err(Error::UnknownInfo) }
}

pub(super) fn texts(value: &Value) -> Result<Vec<Vec<u8>>> {
    array(value)?.iter().map(text).collect()
}

pub(super) fn text(value: &Value) -> Result<Vec<u8>> {
    match value {
        Value::Integer(integer) => Ok(integer.to_string().into()),
        _ => value.as_bytes().map(<[u8]>::to_vec).ok_or(Error::UnknownInfo),
    }
}
