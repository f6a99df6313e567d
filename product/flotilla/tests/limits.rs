//! Generates `docs/limits.md` from each crate's `limits.rs`, and fails if the page is stale.
//!
//! The test reads the sources, so that no limit is forgotten. A constant's comment has two
//! paragraphs: the subject of the limit, then the effect and the reason. The name gives the unit.
//!
//! The page describes the newest feature level. Older levels are frozen, and `docs/upgrades.md` has
//! their limits. A third paragraph may describe those levels, and stays off the page.

use std::fmt::Write;
use std::fs;
use std::path::Path;

/// The crates that have limits, each with its heading.
const SECTIONS: [(&str, &str); 9] = [
    ("libraries/shard", "Clusters"),
    ("product/kv", "Commands and shards"),
    ("product/resp", "Requests"),
    ("product/json", "JSON documents"),
    ("product/node-base", "Clients"),
    ("product/server", "Connections"),
    ("product/lua", "Inside Lua"),
    ("product/access", "ACLs"),
    ("product/search", "Indexes and searches"),
];

/// These constants only choose where a command runs, or convert units. They refuse nothing.
const THRESHOLDS: [&str; 5] = [
    "WORK_PER_MS",
    "UNTRIED_INSTRUCTIONS_MAX",
    "SHORT_INSTRUCTIONS_MAX",
    "SHORT_ELEMENTS_MAX",
    "SMALL_VALUE_BYTES_MAX",
];

const HEAD: &str = "# Limits

These limits are fixed. `cargo xtask update` generates this page from each crate's `limits.rs`.
[Operations](operations.md) describes the memory and the disk space that a node needs.
A cluster with an unfinished upgrade may have [lower limits](upgrades.md#feature-levels).
";

#[test]
fn the_page_of_limits_matches_the_constants() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    let mut page = HEAD.to_owned();
    for (name, heading) in SECTIONS {
        let source = fs::read_to_string(root.join(format!("{name}/src/limits.rs")));
        let source = source.expect("the crate has limits");
        _ = writeln!(page, "\n## {heading}\n\n| limit | maximum | beyond the limit, and why |");
        page.push_str("|---|--:|---|\n");
        page.extend(source.split("\n\n").filter(|item| is_current_limit(item)).map(row));
    }
    let path = root.join("docs/limits.md");
    if std::env::var_os("UPDATE_LIMITS").is_some() {
        fs::write(&path, &page).expect("the page is writable");
    }
    let checked_in = fs::read_to_string(path).expect("the page exists");
    assert_eq!(checked_in, page, "run cargo xtask update");
}

#[test]
fn values_are_shown_in_their_units() {
    assert_eq!(shown("X_BYTES_MAX", evaluate("16 << 20")), "16 MiB");
    assert_eq!(shown("X_BYTES_MAX", evaluate("1_025")), "1,025 bytes");
    assert_eq!(shown("X_MAX_MICROS", evaluate("50 * 60 * 1_000_000")), "50 minutes");
    assert_eq!(shown("X_MAX", evaluate("1 << 20")), "1,048,576");
}

/// Whether an item of the source is a limit that a client can reach at the newest feature level.
fn is_current_limit(item: &str) -> bool {
    let subject = item.lines().next().unwrap_or_default();
    let is_threshold = THRESHOLDS.iter().any(|name| item.contains(&format!("const {name}:")));
    subject.starts_with("///") && !subject.contains("below feature level") && !is_threshold
}

/// Converts a constant with its comment to a row of the table.
fn row(item: &str) -> String {
    let (comment, constant) = item.trim_end().rsplit_once('\n').expect("a comment, a constant");
    let text = comment.replace("\n///\n///", "\n").replace("\n///", "").replace("/// ", "");
    let (subject, reason) = text.split_once(".\n ").expect("a limit's comment has two paragraphs");
    let reason = reason.lines().next().expect("a limit has a reason");
    let (name, value) = constant.split_once(" = ").expect("a constant has one line");
    let (name, _) = name.split_once(':').expect("a constant has a type");
    format!("| {subject} | {} | {reason} |\n", shown(name, evaluate(value.trim_end_matches(';'))))
}

/// Evaluates a product of literals, or one shift.
fn evaluate(expression: &str) -> u64 {
    if let Some((value, bits)) = expression.split_once(" << ") {
        return evaluate(value) << evaluate(bits);
    }
    let literal = |text: &str| text.replace('_', "").parse::<u64>().expect("a literal");
    expression.split(" * ").map(literal).product()
}

/// Formats a value in the largest unit that divides it.
fn shown(name: &str, value: u64) -> String {
    let units: &[(u64, &str)] = if name.contains("BYTES") {
        &[(1 << 30, " GiB"), (1 << 20, " MiB"), (1 << 10, " KiB"), (1, " bytes")]
    } else if name.ends_with("_MICROS") {
        &[(60_000_000, " minutes"), (1, " µs")]
    } else if name.ends_with("_MS") {
        &[(60_000, " minutes"), (1, " ms")]
    } else {
        &[(1, "")]
    };
    let (size, unit) = units.iter().find(|it| value.is_multiple_of(it.0)).expect("1 divides all");
    with_commas(value / size) + unit
}

fn with_commas(number: u64) -> String {
    match number / 1_000 {
        0 => number.to_string(),
        thousands => format!("{},{:03}", with_commas(thousands), number % 1_000),
    }
}
