//! Translates the `FT.INFO` of valkey-search 1.0 to 1.3 into the words of `FT.CREATE`.
//!
//! The reply of valkey-search differs from Redis's. The reply shows most flags as pairs with 0 or
//! 1, nests the options of a vector, and mixes statistics among the options of a field. An unknown
//! option is passed on, so that the parser refuses it by its name.

use flotilla_resp::Value;

use super::import::{array, counted, entry, text, texts};
use crate::error::{Error, Result};

/// The options of texts that a cluster has with only one value.
const FIXED: [(&str, &str); 2] =
    [("punctuation", r#",.<>{}[]"':;!@#$%^&*()-+=~/\|?"#), ("min_stem_size", "4")];

/// The flags of a field with their names in `FT.CREATE`, in the order that the parser needs.
const FLAGS: [(&str, &str); 5] = [
    ("CASESENSITIVE", "CASESENSITIVE"),
    ("NO_STEM", "NOSTEM"),
    ("WITH_SUFFIX_TRIE", "WITHSUFFIXTRIE"),
    ("SORTABLE", "SORTABLE"),
    ("UNF", "UNF"),
];

/// The options of a vector with their names in `FT.CREATE`. The last three are those of `HNSW`.
const VECTOR_OPTIONS: [(&str, &str); 6] = [
    ("data_type", "TYPE"),
    ("dimensions", "DIM"),
    ("distance_metric", "DISTANCE_METRIC"),
    ("m", "M"),
    ("ef_construction", "EF_CONSTRUCTION"),
    ("ef_runtime", "EF_RUNTIME"),
];

/// Whether a reply is that of valkey-search.
pub(super) fn is_its_info(info: &[Value]) -> bool {
    entry(info, "backfill_in_progress").is_some()
}

/// The options of the whole index that only valkey-search shows in this way.
pub(super) fn index_words(info: &[Value]) -> Result<Vec<Vec<u8>>> {
    let mut words = Vec::new();
    for (name, usual) in FIXED {
        if let Some(value) = entry(info, name)
            && text(value)? != usual.as_bytes()
        {
            words.extend([name.replace('_', "").to_uppercase().into(), text(value)?]);
        }
    }
    if entry(info, "with_offsets").and_then(Value::as_bytes) == Some(b"0") {
        words.push("NOOFFSETS".into());
    }
    if let Some(stop_words) = entry(info, "stop_words") {
        words.extend(counted(b"STOPWORDS", texts(stop_words)?));
    }
    if let Some(language) = entry(info, "language") {
        words.extend(["LANGUAGE".into(), text(language)?]);
    }
    Ok(words)
}

/// The words for one entry of `attributes`.
pub(super) fn field_words(attribute: &[Value]) -> Result<Vec<Vec<u8>>> {
    let mut words = Vec::new();
    let mut flags = Vec::new();
    let mut rest = attribute.iter().peekable();
    while let Some(name) = rest.next() {
        let name = text(name)?;
        if FLAGS.iter().any(|(flag, _)| flag.as_bytes() == name) {
            // Version 1.0 shows a flag without a value.
            let value = rest.next_if(|it| matches!(it.as_bytes(), Some(b"0" | b"1")));
            if value.and_then(Value::as_bytes) != Some(b"0") {
                flags.push(name);
            }
            continue;
        }
        let value = rest.next().ok_or(Error::UnknownInfo)?;
        match &name[..] {
            b"size" | b"user_indexed_memory" => {}
            b"identifier" | b"type" => words.push(text(value)?),
            b"attribute" => words.extend(["AS".into(), text(value)?]),
            b"index" => words.extend(vector_words(array(value)?)?),
            _ => words.extend([name, text(value)?]),
        }
    }
    let set = FLAGS.iter().filter(|(flag, _)| flags.iter().any(|it| it == flag.as_bytes()));
    words.extend(set.map(|(_, word)| word.as_bytes().to_vec()));
    Ok(words)
}

/// The algorithm of a vector, and its options.
fn vector_words(index: &[Value]) -> Result<Vec<Vec<u8>>> {
    let algorithm = array(entry(index, "algorithm").ok_or(Error::UnknownInfo)?)?;
    let mut options = Vec::new();
    for (name, option) in VECTOR_OPTIONS {
        if let Some(value) = entry(index, name).or_else(|| entry(algorithm, name)) {
            options.extend([option.into(), text(value)?]);
        }
    }
    Ok(counted(&text(entry(algorithm, "name").ok_or(Error::UnknownInfo)?)?, options))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Definition;

    /// A reply from words, in which brackets enclose an array, and `_` is the empty text.
    fn reply<'a>(words: &mut impl Iterator<Item = &'a str>) -> Value {
        let mut values = Vec::new();
        while let Some(word) = words.next().filter(|word| *word != "]") {
            values.push(match word {
                "[" => reply(words),
                "_" => Value::Bulk(Vec::new()),
                _ => Value::Bulk(word.into()),
            });
        }
        Value::Array(values)
    }

    fn read(definition: &str, attributes: &str, rest: &str) -> Result<Definition> {
        let info = format!(
            "index_name i index_definition [ key_type HASH prefixes [ p: ] default_score 1 \
             {definition} ] attributes [ {attributes} ] backfill_in_progress 0 {rest}"
        );
        Definition::from_info(&reply(&mut info.split_whitespace()))
    }

    fn created(line: &str) -> Result<Definition> {
        Definition::parse(&line.split(' ').map(str::as_bytes).collect::<Vec<_>>())
    }

    #[test]
    fn index_of_version_1_0_is_read() {
        let attributes = "[ identifier t attribute tag type TAG SEPARATOR ; CASESENSITIVE size 3 ] \
            [ identifier v attribute v type VECTOR index [ capacity 10240 dimensions 4 \
            distance_metric COSINE size 3 data_type FLOAT32 algorithm [ name HNSW m 8 \
            ef_construction 100 ef_runtime 20 ] ] ]";
        let expected = "PREFIX 1 p: SCHEMA t AS tag TAG SEPARATOR ; CASESENSITIVE v VECTOR HNSW \
            12 TYPE FLOAT32 DIM 4 DISTANCE_METRIC COSINE M 8 EF_CONSTRUCTION 100 EF_RUNTIME 20";
        assert_eq!(read("", attributes, ""), Ok(created(expected).expect("it is valid")));
    }

    #[test]
    fn index_of_version_1_3_is_read_unless_an_option_is_missing_here() {
        let attributes = "[ identifier a attribute a user_indexed_memory 9 type TEXT \
            WITH_SUFFIX_TRIE 0 NO_STEM 1 WEIGHT 2 SORTABLE 1 UNF 0 ] \
            [ identifier n attribute n user_indexed_memory 9 type NUMERIC size 1 SORTABLE 0 ]";
        let rest = |stem| {
            let punctuation = FIXED[0].1;
            format!(
                "punctuation {punctuation} stop_words [ le ] with_offsets 1 min_stem_size {stem} \
                 language french"
            )
        };
        let expected = "PREFIX 1 p: LANGUAGE french STOPWORDS 1 le SCHEMA a TEXT NOSTEM WEIGHT 2 \
            SORTABLE n NUMERIC";
        let expected = created(expected).expect("it is valid");
        assert_eq!(read("score_field _", attributes, &rest(4)), Ok(expected));
        let refusal = read("", attributes, &rest(2)).expect_err("stems have no least size here");
        assert!(refusal.to_string().contains("MINSTEMSIZE"), "{refusal}");
    }
}
