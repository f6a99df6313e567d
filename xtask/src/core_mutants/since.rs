//! The mutations of the product's lines that are new since a commit, and the tests that they meet.
//!
//! A line is new if, without its indentation, it occurs nowhere in the product at that commit. So
//! moved code is not new. A mutation counts if it replaces a part of a new line that is no comment.

use std::collections::{BTreeMap, HashSet};
use std::fs;
use std::ops::Range;
use std::process::Command;

use anyhow::{Context as _, ensure};

use super::run::Test;
use super::{Mutant, list};
use crate::root;

/// The folders of the product's crates and of the simulator, each after its dependencies. The
/// simulator contains exactly the crates before it.
const CRATES: [&str; 30] = [
    "raft",
    "resp",
    "shard",
    "json",
    "histogram",
    "lua",
    "search",
    "rdb",
    "kv",
    "access",
    "archive",
    "storage",
    "node-base",
    "node-io",
    "node-shards",
    "node-cluster",
    "node-requests",
    "node-coordinator",
    "node-sharding",
    "node-clients",
    "node",
    SIMULATOR,
    "address",
    "disk",
    "server",
    "client",
    "cli",
    "tools",
    "flotilla",
    "raft-host",
];
const SIMULATOR: &str = "sim";

/// The prefixes of test support that `cargo mutants` takes for product code.
const SUPPORT: [&str; 4] = [
    "product/node/src/lib.rs",
    "product/node-io/src/transport/codec/laws",
    "product/server/src/threads",
    "product/storage/src/testing",
];
/// The files that can't call the switch, which is a part of a library and allocates.
const WITHOUT_SWITCH: [&str; 2] =
    ["product/flotilla/src/main.rs", "product/server/src/allocator.rs"];

const END_TO_END: &str = "flotilla/e2e";
/// These tests read the sources, and would reject the switch.
const TIDY: &str = "flotilla/tidy";

/// The mutations of new lines whose names match `only`, each with its crate's folder.
pub(super) fn mutants(
    commit: &str,
    only: Option<&str>,
) -> anyhow::Result<Vec<(&'static str, Mutant)>> {
    let old_text = product_at(commit)?;
    let old_lines: HashSet<&str> = old_text.lines().map(str::trim).collect();
    let mut all = Vec::new();
    for folder in product() {
        let before = all.len();
        let mut sources: BTreeMap<String, String> = BTreeMap::new();
        for mutant in list(&[package(folder).as_str()], &[], only)? {
            let file = &mutant.edit.file;
            if SUPPORT.into_iter().chain(WITHOUT_SWITCH).any(|prefix| file.starts_with(prefix)) {
                continue;
            }
            if !sources.contains_key(file) {
                sources.insert(file.clone(), fs::read_to_string(root().join(file))?);
            }
            if touches_new_line(&sources[file], mutant.edit.span.clone(), &old_lines) {
                all.push((folder, mutant));
            }
        }
        eprintln!("{folder}: {} mutations", all.len() - before);
    }
    eprintln!("{} mutations are in lines that are new since {commit}", all.len());
    Ok(all)
}

/// Whether a mutation of the crate in `folder` meets a [test binary](Test::name).
pub(super) fn meets(folder: &str, binary: &str) -> bool {
    if binary == TIDY || (binary == END_TO_END && is_simulated(folder)) {
        return false;
    }
    position(crate_of(binary)) >= position(folder)
}

/// Whether the simulator contains the crate in `folder`.
pub(super) fn is_simulated(folder: &str) -> bool {
    position(folder) < position(SIMULATOR)
}

/// Sorts test binaries so that every mutation meets its own crate's first. Within a crate, the
/// unit tests come first and the end-to-end tests last.
pub(super) fn sort(binaries: &mut [Test]) {
    binaries.sort_by_cached_key(|binary| {
        let name = binary.name.as_str();
        let is_library = name.contains("/flotilla");
        (position(crate_of(name)), name == END_TO_END, !is_library, name.to_owned())
    });
}

fn product() -> impl Iterator<Item = &'static str> {
    CRATES.into_iter().filter(|folder| *folder != SIMULATOR)
}

fn package(folder: &str) -> String {
    if folder == "flotilla" { folder.to_owned() } else { format!("flotilla-{folder}") }
}

fn position(folder: &str) -> Option<usize> {
    CRATES.iter().position(|known| *known == folder)
}

fn crate_of(binary: &str) -> &str {
    binary.split_once('/').expect("a binary's name has its crate's folder").0
}

/// All lines of the product's sources at a commit.
fn product_at(commit: &str) -> anyhow::Result<String> {
    let mut git = Command::new("git");
    git.args(["grep", "-h", "-I", "--no-line-number", "--no-color", "-e", "", commit, "--"]);
    git.args(product().map(|folder| format!(":(glob)*/{folder}/src/**")));
    let output = git.current_dir(root()).output().context("can't run git")?;
    let errors = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "can't read the sources of {commit}: {errors}");
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

/// Whether a span of `source` overlaps a line of code that is not among `old_lines`.
fn touches_new_line(source: &str, span: Range<usize>, old_lines: &HashSet<&str>) -> bool {
    let start = source[..span.start].rfind('\n').map_or(0, |at| at + 1);
    let end = source[span.end..].find('\n').map_or(source.len(), |at| span.end + at);
    let mut lines = source[start..end].lines().map(str::trim);
    lines.any(|line| !line.starts_with("//") && !old_lines.contains(line))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn moved_lines_and_comments_are_not_new() {
        let source = "fn f() {\n    a += 1;\n    // Why.\n    b -= 2;\n    c *= 3;\n}\n";
        let old_lines = HashSet::from(["a += 1;", "b -= 2;"]);
        let is_new = |text: &str| {
            let at = source.find(text).expect("the text is there");
            touches_new_line(source, at..at + text.len(), &old_lines)
        };
        assert!(is_new("*="));
        assert!(is_new("b -= 2;\n    c *= 3;"));
        assert!(!is_new("+="));
        assert!(!is_new("a += 1;\n    // Why.\n    b -= 2;"));
    }

    #[test]
    fn mutation_meets_the_tests_of_its_crate_and_of_later_crates() {
        assert!(meets("kv", "kv/lua"));
        assert!(meets("kv", "node/flotilla_node"));
        assert!(meets("server", END_TO_END));
        for binary in ["search/search", "differ/compat", TIDY, END_TO_END] {
            assert!(!meets("kv", binary), "{binary}");
        }
        assert!(!meets("raft-host", END_TO_END));
    }

    #[test]
    fn crates_and_excluded_files_exist() {
        for folder in CRATES {
            let is_in = |top: &&str| root().join(top).join(folder).is_dir();
            assert!(["product", "libraries", "checks"].iter().any(is_in), "{folder}");
        }
        for prefix in SUPPORT.into_iter().chain(WITHOUT_SWITCH) {
            let path = root().join(prefix);
            assert!(path.exists() || path.with_extension("rs").exists(), "{prefix}");
        }
    }
}
