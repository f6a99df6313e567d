//! Each table of `docs/performance.md` follows the command that measures it.

use std::collections::BTreeSet;

use super::{files, none, numbered, root, text};

const PAGE: &str = "docs/performance.md";
/// The start of a command on the page. The name of a table follows.
const COMMAND: &str = "`benches/figures/run ";

#[test]
fn each_table_follows_its_own_command() {
    let page = text(&root().join(PAGE));
    let mut wrong = Vec::new();
    let mut has_command = false;
    for (number, line) in numbered(&page) {
        if line.starts_with('#') {
            has_command = false;
        } else if line.starts_with("|-") {
            if !has_command {
                wrong.push(format!("{PAGE}:{number}: name this table's command above the table"));
            }
            has_command = false;
        } else if !table_names(line).is_empty() {
            has_command = true;
        }
    }
    none(&wrong);
}

#[test]
fn page_names_exactly_the_tables_of_the_harness() {
    let named = table_names(&text(&root().join(PAGE)));
    let mut existing = BTreeSet::new();
    for file in files(&root().join("benches/figures/tables"), "py") {
        let module = file.file_stem().expect("a file has a name").to_string_lossy();
        if module != "__init__" {
            existing.insert(module.replace('_', "-"));
        }
    }
    assert_eq!(named, existing, "the commands of {PAGE}, and the files in benches/figures/tables");
}

/// Returns the tables that the commands in a text measure.
fn table_names(words: &str) -> BTreeSet<String> {
    let after_commands = words.split(COMMAND).skip(1);
    after_commands.filter_map(|rest| rest.split(['`', ' ']).next()).map(str::to_owned).collect()
}
