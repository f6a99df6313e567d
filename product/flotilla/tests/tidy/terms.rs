//! Checks that a term is defined once: in the glossary, or in italics in the crate that needs it.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use super::{none, packages, root, rust_files, shown, text};

#[test]
fn a_term_is_defined_once() {
    let pages = ["docs/glossary.md", "docs/internals/glossary.md"];
    let glossary = pages.map(|page| text(&root().join(page))).concat();
    let glossary: BTreeSet<String> = glossary.split("**").skip(1).step_by(2).map(stem).collect();
    let mut wrong = Vec::new();
    for package in packages() {
        let is_in = |top| package.directory.parent().is_some_and(|it| it.ends_with(top));
        if !is_in("product") && !is_in("libraries") {
            continue;
        }
        let mut first_files = BTreeMap::new();
        for file in rust_files(&package.directory.join("src")) {
            for term in terms(&comments(&file)) {
                let place = format!("{}: {term} is defined", shown(&file));
                // A library's documentation is read without the glossary.
                if is_in("product") && glossary.contains(&term) {
                    wrong.push(format!("{place} in the glossary; use the plain word"));
                } else if let Some(first) = first_files.insert(term, shown(&file)) {
                    wrong.push(format!("{place} in {first}; use the plain word"));
                }
            }
        }
    }
    none(&wrong);
}

#[test]
fn terms_are_the_words_in_italics() {
    let comment = "A *reply slot* is **not** `*x*`, or 2 * 3 * *t*. See (*Pins*).";
    assert_eq!(terms(comment), ["reply slot", "pin"]);
}

/// The text of a file's comments, as one line.
fn comments(file: &Path) -> String {
    let text = text(file);
    let comments = text.lines().filter_map(|line| line.trim_start().strip_prefix("//"));
    comments.map(|line| line.trim_start_matches(['/', '!']).trim()).collect::<Vec<_>>().join(" ")
}

/// The words in italics, outside code spans.
fn terms(comment: &str) -> Vec<String> {
    let prose: String = comment.split('`').step_by(2).collect();
    let openings = prose.split(" *").skip(1).chain(prose.split("(*").skip(1));
    let is_term = |words: &&str| {
        // A single letter is a variable.
        words.len() > 1
            && words.starts_with(char::is_alphabetic)
            && words.chars().all(|letter| letter.is_alphanumeric() || " '-".contains(letter))
    };
    openings.filter_map(|rest| Some(rest.split_once('*')?.0)).filter(is_term).map(stem).collect()
}

/// A term in small letters and without the ending of a plural.
fn stem(term: &str) -> String {
    term.strip_suffix('s').unwrap_or(term).to_lowercase()
}
