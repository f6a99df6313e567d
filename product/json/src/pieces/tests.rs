//! Documents in tiny pieces and groups against their flat twins, and the work on long documents.

use std::fmt::Write;

use proptest::collection::{btree_map, vec};
use proptest::prelude::*;
use proptest::sample::select;
use proptest::test_runner::RngSeed;
use serde_json::{Value, json};

use super::names::NameHash;
use super::*;
use crate::{Budget, Document, Edit, Edited, Kind, Node, Path, Stored, outermost};

/// Names and strings that look like the structure around them, and some that exceed a piece.
const STRINGS: &[&str] =
    &["a", "b", "c", "", "\\", "\",", "]}:", "\"a\":1,", LONG, "a,b,c,d,[e],{f},g:h,i,j,\"k"];
const LONG: &str = "a_name_that_is_longer_than_a_piece";
const STEPS: &[&str] = &[
    ".a",
    ".a",
    ".b",
    ".c",
    r"['\\','',']}:']",
    ".a_name_that_is_longer_than_a_piece",
    ".*",
    ".*",
    "..*",
    "..a",
    "[0]",
    "[-1]",
    "[2,7]",
    "[1:]",
    "[-4::2]",
    "[?(@>0||@.a)]",
    "[?(@==$.a||@=~'^a')]",
    "[?(@!=$.b)]",
];

#[derive(Clone, Copy, Debug)]
enum Change {
    Remove,
    Replace,
    Merge,
    /// Inserts into an array, adds a member, or appends to a string.
    Grow(usize),
    Trim(usize, usize),
}

fn trees() -> impl Strategy<Value = Value> {
    let scalars = prop_oneof![
        select(vec![json!(null), json!(true), json!(0), json!(1.5), json!(u64::MAX)]),
        select(STRINGS).prop_map(Value::from),
    ];
    scalars.prop_recursive(3, 60, 6, |inner| {
        let objects = btree_map(select(STRINGS), inner.clone(), 0..7).prop_map(Value::from_iter);
        prop_oneof![vec(inner, 0..9).prop_map(Value::from), objects]
    })
}

fn changes() -> impl Strategy<Value = Change> {
    prop_oneof![
        select(vec![Change::Remove, Change::Replace, Change::Merge]),
        (0..9_usize).prop_map(Change::Grow),
        Just(Change::Merge),
        (0..3_usize, 0..9_usize).prop_map(|(start, end)| Change::Trim(start, end)),
    ]
}

fn document(text: &str) -> Document {
    Document::parse(text.as_bytes()).expect("the text is JSON")
}

fn matches<'a>(path: &str, stored: Stored<'a>, budget: &mut Budget) -> Vec<Node<'a>> {
    let path = Path::parse(path.as_bytes()).expect("the path is valid");
    path.nodes_within(stored.root(), budget).expect("the budget suffices")
}

fn ample_budget() -> Budget {
    Budget::for_bytes(BYTES_MAX)
}

/// Everything that a command can see of the matches.
fn seen(path: &str, stored: Stored<'_>) -> Vec<(Range<usize>, Kind, usize, String)> {
    let show = |node: Node<'_>| String::from_utf8_lossy(&node.text()).into_owned();
    let nodes = matches(path, stored, &mut ample_budget());
    nodes.into_iter().map(|it| (it.range(), it.kind(), it.count(), show(it))).collect()
}

/// The edit of a path's matches. `round` makes the name of a new member unique.
fn edit<'a>(
    stored: Stored<'a>,
    path: &str,
    change: Change,
    new: Json<'_>,
    round: usize,
) -> Result<Edit<'a>, Error> {
    let budget = &mut ample_budget();
    let mut edit = Edit::new(stored, BYTES_MAX);
    let mut found = matches(path, stored, budget);
    if matches!(change, Change::Merge) {
        found = outermost(found);
    }
    let name = format!("\"new{round}\"");
    let array = [b"[", new.text(), b"]"].concat();
    for node in found {
        match (change, node.kind()) {
            (Change::Remove, _) if node.range().start > 0 => edit.remove(node),
            (Change::Replace, _) => edit.replace(node, new)?,
            (Change::Merge, _) => edit.merge(node, new, budget)?,
            (Change::Grow(index), Kind::Array) => edit.insert(node, index, Json::new(&array))?,
            (Change::Grow(_), Kind::Object) => edit.add(node, Json::new(name.as_bytes()), new)?,
            (Change::Grow(_), Kind::String) => edit.append(node, Json::new(br#"",\"]""#))?,
            (Change::Trim(start, end), Kind::Array) => edit.trim(node, start..end),
            _ => {}
        }
    }
    Ok(edit)
}

fn edited(pieces: &Pieces, path: &str, change: Change, new: &str) -> Result<Pieces, Error> {
    let new = Json::new(new.as_bytes());
    match edit(Stored::Pieces(pieces), path, change, new, 0)?.finish()? {
        Some(Edited::Pieces(pieces)) => Ok(pieces),
        other => panic!("{path}: {other:?}"),
    }
}

/// The document as a reader of a snapshot gets it.
fn reloaded(pieces: &Pieces) -> Pieces {
    let mut loaded = Pieces::empty(pieces.piece_bytes);
    for text in pieces.texts_from(0) {
        loaded.push(text).expect("the document is within the limits");
    }
    loaded
}

fn work_of(path: &str, pieces: &Pieces) -> usize {
    let mut budget = ample_budget();
    matches(path, Stored::Pieces(pieces), &mut budget);
    budget.spent()
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..Default::default() })]

    #[test]
    fn pieces_answer_and_change_like_the_flat_text(
        members in vec(trees(), 3),
        piece_bytes in select(vec![2, 8, 16, 30]),
        rounds in vec((vec(select(STEPS), 0..3), changes(), trees()), 1..6),
    ) {
        let root = json!({"a": members[0], "b": members[1], "c": members});
        let mut flat = document(&root.to_string());
        let mut pieces = Pieces::cut(flat.root(), piece_bytes);
        for (round, (steps, change, new)) in rounds.into_iter().enumerate() {
            let path = format!("${}", steps.concat());
            let forms = [Stored::Flat(flat.text()), Stored::Pieces(&pieces)];
            prop_assert_eq!(seen(&path, forms[0]), seen(&path, forms[1]), "{}", path);
            let new = document(&new.to_string());
            let results = forms.map(|old| edit(old, &path, change, new.root(), round)?.finish());
            match results {
                [Ok(Some(Edited::Flat(one))), Ok(Some(Edited::Pieces(other)))] => {
                    flat = one;
                    pieces = other;
                }
                [Ok(None), Ok(None)] => {}
                other => prop_assert!(false, "{:?}", other),
            }
            let joined = pieces.texts_from(0).collect::<Vec<_>>().concat();
            prop_assert_eq!(String::from_utf8_lossy(&joined), String::from_utf8_lossy(flat.text()));
            let loaded = reloaded(&pieces);
            prop_assert_eq!(loaded.total, pieces.total);
            prop_assert_eq!(work_of(&path, &loaded), work_of(&path, &pieces));
        }
    }
}

#[test]
fn small_patches_change_a_spread_object_like_the_flat_text() -> Result<(), Error> {
    let long = format!("[{}1]", "1,".repeat(200));
    let flat = document(&format!(r#"{{"a":{{"x":{long}}},"b":{long},"c":1}}"#));
    let pieces = Pieces::cut(flat.root(), 8);
    for patch in [
        "{}",
        r#"{"c":null,"d":{"e":null},"f":2}"#,
        r#"{"a":null,"b":null,"c":null}"#,
        r#"{"a":null,"b":null,"c":null,"d":1,"e":null}"#,
        r#"{"a":{"x":null,"y":1},"b":{"z":null},"c":[]}"#,
    ] {
        let new = Json::new(patch.as_bytes());
        let expected = edit(Stored::Flat(flat.text()), "$", Change::Merge, new, 0)?.finish()?;
        let merged = edited(&pieces, "$", Change::Merge, patch)?;
        assert_eq!(merged.root().text(), expected.expect("a change").as_stored().root().text());
    }
    Ok(())
}

#[test]
fn name_that_only_collides_in_a_filter_does_not_match() {
    let members: Vec<_> = (0..200).map(|number| format!(r#""m{number}":{number}"#)).collect();
    let pieces = Pieces::cut(document(&format!("{{{}}}", members.join(","))).root(), 64);
    let filter = &pieces.locate(pieces.text_len() / 2).piece.names;
    let collides = |name: &String| filter.may_have(NameHash::of(name.as_bytes()));
    let mut names = (0..1_000_000).map(|number| format!(r#""x{number}""#));
    let name = names.find(collides).expect("a collision");
    assert_eq!(seen(&format!("$[{name}]"), Stored::Pieces(&pieces)), []);
}

#[test]
fn limits_hold_for_the_whole_document() -> Result<(), Error> {
    let nested = |depth, inside: &str| "[1,".repeat(depth) + inside + &"]".repeat(depth);
    let pieces = Pieces::cut(document(&nested(DEPTH_MAX - 1, "0")).root(), 8);
    let innermost = format!("${}", "[1]".repeat(DEPTH_MAX - 1));
    edited(&pieces, &innermost, Change::Replace, "[]")?;
    assert_eq!(edited(&pieces, &innermost, Change::Replace, "[[]]").err(), Some(Error::TooDeep));

    let mut edit = Edit::new(Stored::Pieces(&pieces), pieces.text_len());
    edit.insert(pieces.root(), 0, Json::new(b"[1]"))?;
    assert_eq!(edit.finish().err(), Some(Error::TooLong(pieces.text_len())));
    assert_eq!(Pieces::empty(8).push(&[b'['; DEPTH_MAX + 1]), Err(Error::TooDeep));
    Ok(())
}

#[test]
fn paths_and_edits_read_and_copy_few_pieces() -> Result<(), Error> {
    const SIZE: usize = 256;
    let mut text = format!(r#"{{"s":"{}","o":{{"m":0"#, "x".repeat(50_000));
    (0..5_000).for_each(|number| _ = write!(text, r#","m{number}":{number}"#));
    text += r#"},"a":[0"#;
    (0..5_000).for_each(|number| _ = write!(text, r#",{{"id":{number}}}"#));
    text += r#"],"n":1}"#;
    let pieces = Pieces::cut(document(&text).root(), SIZE);
    for (path, change, new) in [
        ("$.n", Change::Replace, "2"),
        ("$.o.m2500", Change::Remove, "0"),
        ("$.o", Change::Grow(0), "1"),
        ("$.a", Change::Grow(usize::MAX), "1"),
        ("$.a[-2:].id", Change::Replace, "1"),
        ("$.a", Change::Trim(1_000, 4_000), "0"),
        ("$.a", Change::Replace, "1"),
        ("$", Change::Merge, r#"{"o":{"m7":null},"z":1}"#),
    ] {
        assert!(work_of(path, &pieces) < 20 * SIZE, "{path}: {}", work_of(path, &pieces));
        let copied = edited(&pieces, path, change, new)?.new_bytes();
        let new = Json::new(new.as_bytes());
        let counted = edit(Stored::Pieces(&pieces), path, change, new, 0)?.copied_bytes();
        assert!(copied <= counted && counted < 12 * SIZE, "{path}: {copied}, {counted}");
    }
    Ok(())
}

#[test]
fn pieces_and_groups_stay_filled_through_many_edits() -> Result<(), Error> {
    const SIZE: usize = 64;
    let mut pieces = Pieces::cut(document(&format!(r#"["{}"]"#, "x".repeat(100))).root(), SIZE);
    let check = |pieces: &Pieces| {
        assert!(pieces.count() <= 3 + pieces.text_len() / (SIZE / 4));
        assert!(pieces.texts_from(0).all(|text| text.len() <= 2 * SIZE));
        assert!(pieces.groups.len() <= 1 + pieces.count() / 2);
    };
    for round in 0..600 {
        let index = [0, round / 2, usize::MAX][round % 3];
        pieces = edited(&pieces, "$", Change::Grow(index), "123")?;
        check(&pieces);
    }
    for round in 0..590 {
        let path = format!("$[{}]", round * 37 % (600 - round));
        pieces = edited(&pieces, &path, Change::Remove, "0")?;
        check(&pieces);
    }
    Ok(())
}

#[test]
fn freeing_takes_a_step_for_each_group_of_its_own() -> Result<(), Error> {
    let steps = |mut pieces: Pieces| (1..1_000).find(|_| pieces.free_step());
    let old = Pieces::cut(document(&format!("[{}1]", "1,".repeat(1_000))).root(), 16);
    assert_eq!(steps(old.clone()), Some(1));
    let new = edited(&old, "$[500]", Change::Replace, "2")?;
    assert_ne!(new.digest(), old.digest());
    assert!(steps(old) <= Some(3));
    let groups = new.groups.len();
    assert_eq!(steps(new), Some(groups));
    Ok(())
}
