//! Texts, paths and edits against a twin that works on a tree; and the limits.

mod laws;

use flotilla_json::{
    BYTES_MAX, Budget, DEPTH_MAX, Document, Edit, Error, Json, Kind, Node, Path, Stored,
};
use proptest::collection::{btree_map, vec};
use proptest::prelude::*;
use proptest::sample::{Index, select};
use proptest::test_runner::RngSeed;
use serde_json::{Value, json};

/// Strings that look like the structure around them.
const STRINGS: &[&str] = &["a", "b", "", "\\", "\",", "]}:", "é\n"];
const STEPS: &[&str] = &[".a", r"['\\']", ".*", "..*", "..b", "[0]", "[1:]", "[?(@>0||@.a)]"];

fn trees() -> impl Strategy<Value = Value> {
    let scalars = prop_oneof![
        select(vec![json!(null), json!(true), json!(0), json!(u64::MAX), json!(i64::MIN)]),
        any::<f64>().prop_map(Value::from),
        select(STRINGS).prop_map(Value::from),
    ];
    let nested = scalars.prop_recursive(3, 24, 3, |inner| {
        let objects = btree_map(select(STRINGS), inner.clone(), 0..4).prop_map(Value::from_iter);
        prop_oneof![vec(inner, 0..4).prop_map(Value::from), objects]
    });
    btree_map(select(STRINGS), nested, 1..4).prop_map(Value::from_iter)
}

fn document(tree: &Value) -> Document {
    Document::parse(format!("{tree:#}").as_bytes()).expect("the text is JSON")
}

fn tree_of(value: Node<'_>) -> Value {
    serde_json::from_slice(&value.text()).expect("the text is JSON")
}

fn matches<'a>(path: &str, root: Json<'a>) -> Result<Vec<Node<'a>>, Error> {
    Ok(Path::parse(path.as_bytes())?.select(root)?.into_iter().map(Node::Flat).collect())
}

fn edit_of(root: Json<'_>) -> Edit<'_> {
    Edit::new(Stored::Flat(root.text()), BYTES_MAX)
}

fn children(tree: &Value) -> Vec<&Value> {
    let members = tree.as_object().into_iter().flat_map(|object| object.values());
    tree.as_array().into_iter().flatten().chain(members).collect()
}

fn twin_step<'a>(step: &str, tree: &'a Value) -> Vec<&'a Value> {
    let passes = |tree: &&Value| tree.as_f64() > Some(0.0) || tree.get("a").is_some();
    match step {
        ".a" | ".b" => Vec::from_iter(tree.get(&step[1..])),
        r"['\\']" => Vec::from_iter(tree.get("\\")),
        ".*" => children(tree),
        "..*" | "..b" => {
            let below = children(tree).into_iter().flat_map(|child| twin_step(step, child));
            twin_step(&step[1..], tree).into_iter().chain(below).collect()
        }
        "[0]" => Vec::from_iter(tree.get(0)),
        "[1:]" => tree.as_array().into_iter().flatten().skip(1).collect(),
        _ if tree.is_number() => [tree].into_iter().filter(passes).collect(),
        _ => children(tree).into_iter().filter(passes).collect(),
    }
}

#[derive(Clone, Copy, Debug)]
enum Change {
    Remove,
    Replace,
    Insert,
    Trim,
}

/// Changes the matches from the leaves up; `None` for a removed value.
fn twin_edit(tree: &Value, matches: &[&Value], change: Change) -> Option<Value> {
    let edited = |child| twin_edit(child, matches, change);
    let mut new = match tree {
        Value::Array(array) => array.iter().filter_map(edited).collect(),
        Value::Object(object) => {
            object.iter().filter_map(|(name, value)| Some((name, edited(value)?))).collect()
        }
        scalar => scalar.clone(),
    };
    if matches.iter().any(|found| std::ptr::eq(*found, tree)) {
        match (change, &mut new) {
            (Change::Remove, _) => return None,
            (Change::Replace, _) => new = json!([7]),
            (Change::Insert, Value::Array(array)) => array.insert(array.len().min(1), json!(7)),
            (Change::Trim, Value::Array(array)) => *array = Vec::from_iter(array.get(1).cloned()),
            _ => {}
        }
    }
    Some(new)
}

fn twin_merge(old: &Value, patch: &Value) -> Value {
    let Some(changes) = patch.as_object() else { return patch.clone() };
    let mut new = old.as_object().cloned().unwrap_or_default();
    new.extend(changes.iter().map(|(name, change)| (name.clone(), twin_merge(&old[name], change))));
    new.retain(|name, _| changes.get(name) != Some(&Value::Null));
    new.into()
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..Default::default() })]

    #[test]
    fn paths_and_edits_agree_with_the_twin(tree in trees(), steps in vec(select(STEPS), 1..3)) {
        let old = document(&tree);
        let found = matches(&format!("${}", steps.concat()), old.root())?;
        let expected = steps.iter().fold(vec![&tree], |values, step| {
            values.into_iter().flat_map(|value| twin_step(step, value)).collect()
        });
        prop_assert_eq!(found.iter().copied().map(tree_of).collect::<Value>(), json!(expected));
        for change in [Change::Remove, Change::Replace, Change::Insert, Change::Trim] {
            let mut edit = edit_of(old.root());
            for &value in &found {
                match (change, value.kind()) {
                    (Change::Remove, _) => edit.remove(value),
                    (Change::Replace, _) => edit.replace(value, Json::new(b"[7]"))?,
                    (Change::Insert, Kind::Array) => edit.insert(value, 1, Json::new(b"[7]"))?,
                    (Change::Trim, Kind::Array) => edit.trim(value, 1..2),
                    _ => {}
                }
            }
            let new = edit.finish()?.map_or(tree.clone(), |new| tree_of(new.as_stored().root()));
            prop_assert_eq!(Some(new), twin_edit(&tree, &expected, change), "{:?}", change);
        }
    }

    #[test]
    fn merges_and_equality_agree_with_the_twin(old in trees(), patch in trees()) {
        let budget = &mut Budget::for_bytes(0);
        let before = document(&old);
        let mut edit = edit_of(before.root());
        edit.merge(Node::Flat(before.root()), document(&patch).root(), budget)?;
        let merged = edit.finish()?.expect("a merge is a change");
        let merged = merged.as_stored().root().as_flat().expect("an edit keeps the form");
        let expected = twin_merge(&old, &patch);
        prop_assert_eq!(&tree_of(Node::Flat(merged)), &expected);
        // The twin sorts its members.
        prop_assert!(merged.equals(document(&expected).root(), budget)?);
        prop_assert_eq!(merged.equals(document(&old).root(), budget)?, old == expected);
    }

    #[test]
    fn damaged_texts_and_paths_keep_the_laws(
        tree in trees(),
        steps in vec(select(STEPS), 0..4),
        damage in vec((any::<Index>(), select(&b"[]{}\"'\\,:.*@$-01e \xff"[..])), 0..3),
    ) {
        let mut bytes = format!("${}\n{tree}", steps.concat()).into_bytes();
        for (at, byte) in damage {
            *at.get_mut(&mut bytes) = byte;
        }
        laws::path_and_document(&bytes);
    }
}

#[test]
fn fuzzing_seeds_keep_the_laws_when_cut_or_flipped() {
    let seeds: [&[u8]; 2] = [
        include_bytes!("../../../checks/fuzz/seeds/json/filter"),
        include_bytes!("../../../checks/fuzz/seeds/json/cbor"),
    ];
    for seed in seeds {
        for bit in 0..8 * seed.len() {
            let mut flipped = seed.to_vec();
            flipped[bit / 8] ^= 1 << (bit % 8);
            laws::path_and_document(&flipped);
            laws::path_and_document(&seed[..bit / 8]);
        }
    }
}

#[test]
fn cbor_gives_the_shortest_digits_of_each_type() {
    let cases: [(&[u8], &str); 6] = [
        (b"\xa1\x61a\x85\x01\x20\xf6\xf5\xf9\x3c\x00", r#"{"a":[1,-1,null,true,1.0]}"#),
        (b"\xd8\x48\x42\xff\x02", "[-1,2]"),
        (b"\xd8\x45\x42\x00\x01", "[256]"),
        (b"\xd8\x54\x42\xcd\x34", "[0.3]"),
        (b"\xd8\x55\x44\x9a\x99\x99\x3e", "[0.3]"),
        (b"\xda\x00\x01\x00\x00\x42\x9a\x3e", "[0.3]"),
    ];
    for (cbor, text) in cases {
        assert_eq!(
            Document::from_cbor(cbor, BYTES_MAX),
            Document::parse(text.as_bytes()),
            "{text}"
        );
    }
    for wrong in [&b"\xa1\x01\x01"[..], b"\xf9\x7c\x00", b"\xd8\x45\x41\x00", &vec![0x81; 100_000]]
    {
        assert!(Document::from_cbor(wrong, BYTES_MAX).is_err());
    }
}

fn nested(depth: usize) -> Result<Document, Error> {
    Document::parse(("[".repeat(depth) + &"]".repeat(depth)).as_bytes())
}

#[test]
fn neither_a_text_nor_an_edit_exceeds_the_depth() -> Result<(), Error> {
    assert_eq!(nested(DEPTH_MAX + 1), Err(Error::TooDeep));
    let root = Json::new(b"[1]");
    let mut edit = edit_of(root);
    edit.replace(matches("$[0]", root)?[0], nested(DEPTH_MAX)?.root())?;
    assert_eq!(edit.finish().err(), Some(Error::TooDeep));
    Ok(())
}

#[test]
fn an_edit_stops_at_the_length() -> Result<(), Error> {
    const LIMIT: usize = 100;
    let text = format!("\"{}\"", "x".repeat(LIMIT - 2));
    assert_eq!(Document::parse_within(text.as_bytes(), LIMIT - 1), Err(Error::TooLong(LIMIT - 1)));
    let root = Json::new(b"[1,2]");
    let elements = matches("$[*]", root)?;
    let mut edit = Edit::new(Stored::Flat(root.text()), LIMIT);
    edit.replace(elements[0], Json::new(text.as_bytes()))?;
    assert_eq!(edit.replace(elements[1], root), Err(Error::TooLong(LIMIT)));
    assert_eq!(edit.finish().err(), Some(Error::TooLong(LIMIT)));
    Ok(())
}

#[test]
fn costly_paths_are_errors() -> Result<(), Error> {
    let deep = nested(DEPTH_MAX)?;
    assert_eq!(matches("$..*", deep.root())?.len(), DEPTH_MAX - 1);
    assert_eq!(matches("$..*..*..*", deep.root()).err(), Some(Error::TooMuchWork));
    for part in ["[?@", ".abcdefg"] {
        assert_eq!(Path::parse(part.repeat(10_000).as_bytes()), Err(Error::PathTooLarge));
    }
    Ok(())
}
