//! Edge cases in the code that the matcher shares, where no comparison finds a mistake.

use flotilla_search::{Definition, Error, Grammar, Request, Rules, Verb};

use crate::laws::{Cluster, HASHES, Stored, definition, slices, words};
use crate::scripts::shown;

#[test]
fn infields_restricts_a_clause_that_names_a_field() {
    let cluster = holding(HASHES, "t", b"cat");
    assert!(finds(&cluster, "@t|u:cat INFIELDS 1 t"));
    assert!(!finds(&cluster, "@t|u:cat INFIELDS 1 u"));
}

#[test]
fn slop_applies_under_a_negation() {
    let cluster = holding(HASHES, "t", b"cats can run");
    assert!(finds(&cluster, "-(cats,run) SLOP 0"));
    assert!(!finds(&cluster, "-(cats,run) SLOP 1"));
}

#[test]
fn exclusive_bound_excludes_an_infinity() {
    let cluster = holding(HASHES, "n", b"inf");
    assert!(finds(&cluster, "@n>=inf"));
    assert!(!finds(&cluster, "@n>inf"));
}

#[test]
fn invalid_byte_does_not_stop_case_folding() {
    assert!(finds(&holding(HASHES, "t", b"\xc3\x9cber \xff"), "Über"));
}

/// A script's search decides what the script writes, so a released log must find what it found.
#[test]
fn level_5_tells_a_dotted_capital_i_from_i_as_release_0_5_0_does() {
    let cluster = holding(HASHES, "t", "İstanbul".as_bytes());
    let found = |rules, query: &str| {
        let arguments = words(&format!("i {query} NOCONTENT"));
        let definition = cluster.shards[0].definition();
        let request = Request::parse_under(rules, Verb::Search, definition, &slices(&arguments));
        shown(&cluster.reply(&request.expect("valid"), false).expect("a reply"))
    };
    for query in ["istanbul", "ist*"] {
        assert_eq!(found(Rules::Level5, query), "[:0]", "{query}");
        assert_eq!(found(Rules::Current, query), "[:1 a:1]", "{query}");
    }
    assert_eq!(found(Rules::Level5, "İSTANBUL"), "[:1 a:1]");
}

#[test]
fn suffix_is_found_after_an_invalid_byte() {
    assert!(finds(&holding(HASHES, "g", b"caf\xe9xy"), "@g:{*xy}"));
}

#[test]
fn huge_vector_has_no_cosine_distance_from_itself() {
    // The bytes `TTTTTTTT` are a number near 1e98.
    let schema = "SCHEMA v VECTOR FLAT 6 TYPE FLOAT64 DIM 1 DISTANCE_METRIC COSINE";
    let cluster = holding(schema, "v", b"TTTTTTTT");
    assert!(finds(&cluster, "@v:[VECTOR_RANGE0.1$v] PARAMS 2 v TTTTTTTT"));
}

#[test]
fn alter_changes_no_old_field() {
    let added = words("SCHEMA ADD WEIGHT 2 WEIGHT TEXT");
    assert!(definition("SCHEMA t TEXT").alter(Grammar::Current, &slices(&added)).is_err());
}

#[test]
fn long_text_keeps_the_order_of_its_words() {
    let text = (0..150).map(|n| n.to_string()).collect::<Vec<_>>().join(",");
    assert!(finds(&holding(HASHES, "t", text.as_bytes()), &format!("'{text}'")));
}

#[test]
fn greek_word_is_indexed_and_found() {
    for word in ["αντίθετε", "ίσαίσα"] {
        let mut cluster = holding("LANGUAGE greek SCHEMA t TEXT", "t", word.as_bytes());
        assert!(finds(&cluster, word));
        cluster.remove(b"a:1");
        assert!(!finds(&cluster, word));
    }
}

#[test]
fn level_4_refuses_shapes_and_phonetics_with_its_released_errors() {
    for (fields, error) in [
        ("s GEOSHAPE FLAT s TAG", Error::Unsupported("GEOSHAPE".into())),
        ("t TEXT PHONETIC wrong", Error::Unsupported("PHONETIC".into())),
    ] {
        let create = words(&format!("SCHEMA {fields}"));
        assert_eq!(Definition::parse_in(Grammar::Level4, &slices(&create)), Err(error.clone()));
        let alter = words(&format!("SCHEMA ADD {fields}"));
        assert_eq!(
            definition("SCHEMA n NUMERIC").alter(Grammar::Level4, &slices(&alter)),
            Err(error)
        );
    }
}

#[test]
fn updates_of_synonyms_rebuild_them_with_the_order_of_their_groups() {
    let update =
        |own: Definition, words: Vec<Vec<u8>>| own.update_synonyms(&slices(&words)).expect("valid");
    let plain = definition("SCHEMA t TEXT");
    let updates = ["z a b", "y b c", "z c", "x SKIPINITIALSCAN SKIPINITIALSCAN"].map(words);
    let original = updates.into_iter().fold(plain.clone(), update);
    assert_eq!(original.synonyms().memberships().count(), 6);
    assert_eq!(original.synonyms().updates().into_iter().fold(plain, update), original);
}

#[test]
fn phrase_does_not_begin_inside_another_word() {
    // In a cell, the bytes of word 128 end with those of word 0.
    let text = (0..=128).map(|n| format!("w{n} ")).collect::<Vec<_>>().concat() + "w5";
    let cluster = holding(HASHES, "t", text.as_bytes());
    assert!(finds(&cluster, "'w128,w5'"));
    assert!(!finds(&cluster, "'w0,w5'"));
}

fn holding(schema: &str, field: &str, value: &[u8]) -> Cluster {
    let mut cluster = Cluster::new(&definition(schema), 1);
    cluster.put(b"a:1", Stored::Hash(vec![field.into(), value.into()]));
    cluster
}

fn finds(cluster: &Cluster, arguments: &str) -> bool {
    let arguments = words(&format!("i {arguments} NOCONTENT DIALECT 2"));
    let request = cluster.request(Verb::Search, &arguments).expect("valid");
    shown(&cluster.reply(&request, false).expect("a reply")) == "[:1 a:1]"
}
