//! Only the command table knows commands by their names.

use super::{NODE_LAYERS, at, code_lines, none, rust_files, shown, source_of};

/// The crates whose code asks the table how a command runs, besides the layers of a node.
const CRATES: [&str; 5] = ["kv", "access", "server", "cli", "flotilla"];

/// The files that find a row by its name, or derive the released fields.
const TABLE: [&str; 2] = ["product/kv/src/command.rs", "product/kv/src/command/table.rs"];

/// The expressions for a command's name.
const NAMES: [&str; 5] = ["spec.name", "sub.name", "container.name", ".verb()", "args.name()"];

/// The texts that follow a name in a comparison.
const COMPARISONS: [&str; 10] = [
    " == ",
    " != ",
    ", \"",
    " {",
    ".starts_with(",
    ".ends_with(",
    ".contains(",
    ".split_once(",
    ".eq_ignore_ascii_case(",
    ".is_some_and(|it| it.eq",
];

/// A list of names outside the table would silently lack the next new command.
#[test]
fn only_the_table_compares_names_of_commands() {
    let mut wrong = Vec::new();
    let layers = NODE_LAYERS.iter().map(|layer| layer.trim_start_matches("flotilla-"));
    let crates = CRATES.into_iter().chain(layers);
    let files = crates.flat_map(|name| rust_files(&source_of(name)));
    for file in files {
        let path = shown(&file);
        if TABLE.contains(&path.as_str()) || path.contains("/tests") {
            continue;
        }
        let lines = code_lines(&file);
        let tests =
            lines.windows(2).position(|it| it[0].1 == "#[cfg(test)]" && it[1].1.ends_with('{'));
        for (number, line) in &lines[..tests.unwrap_or(lines.len())] {
            if compares_name(line) {
                wrong.push(format!(
                    "{}: use the row's route, role, family or flag",
                    at(&file, *number)
                ));
            }
        }
    }
    none(&wrong);
}

fn compares_name(line: &str) -> bool {
    let mut after_names = NAMES.iter().flat_map(|name| line.split(name).skip(1));
    after_names.any(|rest| COMPARISONS.iter().any(|comparison| rest.starts_with(comparison)))
}

#[test]
fn comparisons_of_names_are_recognized() {
    for line in ["match spec.name {", "spec.name == \"exec\"", "spec.name.ends_with(\"publish\")"] {
        assert!(compares_name(line), "{line}");
    }
    assert!(!compares_name("encode::bulk(out, spec.name);"));
}
