//! The parts of a node's client side; `node-clients/lib.rs` describes them.

use std::path::{Path, PathBuf};

use super::{at, code_lines, none, root, rust_files, source_of};

/// The parts of each layer, from the bottom. A part may use only the parts of earlier layers.
const LAYERS: [&str; 8] = [
    "settings",
    "stats",
    "connection",
    "metadata",
    "plan pubsub search tracking",
    "batch control redis_replicas sentinel users",
    "blocking local scripts",
    "exec",
];

/// The report on the whole node. It reads every part, and every part may use its types.
const STATUS: &str = "status";

fn source() -> PathBuf {
    root().join("product/node-clients/src")
}

fn layer_of(module: &str) -> Option<usize> {
    LAYERS.iter().position(|layer| layer.split_whitespace().any(|name| name == module))
}

/// The first name in a module path or a file's path.
fn first_name(path: &str) -> &str {
    path.split(|letter: char| !letter.is_alphanumeric() && letter != '_').next().unwrap_or_default()
}

/// The modules of `clients` that a line of code names. `depth` is 1 in the top file of a part.
fn modules_in(line: &str, depth: usize) -> Vec<&str> {
    let relative = "super::".repeat(depth);
    let paths = line.split("crate::").skip(1).chain(line.split(&relative).skip(1));
    paths.map(first_name).collect()
}

fn is_test(file: &Path) -> bool {
    file.iter().any(|name| name == "tests" || name == "tests.rs")
}

/// A part cannot name `Clients` either, so only the root adds methods to that type.
#[test]
fn parts_use_only_lower_layers() {
    let mut wrong = Vec::new();
    for file in rust_files(&source()) {
        let path = file.strip_prefix(source()).expect("the file is in the folder");
        let (name, levels) = (path.to_string_lossy(), path.iter().count());
        let part = first_name(&name);
        let Some(own) = layer_of(part) else {
            if levels > 1 && part != STATUS && !is_test(path) {
                wrong.push(format!("{name}: a new part; add {part} to LAYERS"));
            }
            continue;
        };
        let depth = levels - usize::from(path.ends_with("mod.rs"));
        let lines = if is_test(path) { Vec::new() } else { code_lines(&file) };
        for (number, line) in lines.iter().take_while(|(_, line)| line != "mod tests {") {
            for used in modules_in(line, depth) {
                if ![part, STATUS].contains(&used)
                    && layer_of(used).is_none_or(|layer| layer >= own)
                {
                    wrong.push(format!("{}: {part} must not use {used}", at(&file, *number)));
                }
            }
        }
    }
    none(&wrong);
}

/// The files that read RESP: one decodes the shards' replies, and one converts replies to RESP2.
const DECODERS: [&str; 2] =
    ["node-requests/src/shard_reply.rs", "node-clients/src/connection/replies.rs"];

/// Whether a line compares bytes with the beginning of a reply, or matches on one.
fn compares_reply(line: &str) -> bool {
    let operators = ["== ", "!= ", "= Some(", "= Some(&", "starts_with(", "strip_prefix("];
    line.match_indices("b\"").chain(line.match_indices("b'-")).any(|(at, _)| {
        let (before, text) = (&line[..at], &line[at + 2..]);
        let is_pattern = before.trim().is_empty() && text.contains(" => ");
        let has_type = text.starts_with(['-', '+', ':', '$', '*', '>']) && !text.starts_with("--");
        (has_type || text.starts_with("_\\r"))
            && (is_pattern || operators.iter().any(|operator| before.ends_with(operator)))
    })
}

/// A comparison with a reply's text would silently miss a reworded reply, or match a longer code.
#[test]
fn one_module_decodes_replies() {
    let mut wrong = Vec::new();
    let layers = ["node-clients", "node-coordinator", "node-requests", "node-sharding"];
    let folders = layers.iter().flat_map(|layer| rust_files(&source_of(layer)));
    let files = ["coordination.rs", "long_work.rs", "moves.rs", "replies.rs"];
    for file in folders.chain(files.map(|file| root().join("product/node/src").join(file))) {
        if is_test(&file) || DECODERS.iter().any(|decoder| file.ends_with(decoder)) {
            continue;
        }
        let lines = code_lines(&file);
        let code = lines.iter().take_while(|(_, line)| line != "mod tests {");
        for (number, _) in code.filter(|(_, line)| compares_reply(line)) {
            wrong.push(format!("{}: use a type of shard_reply.rs", at(&file, *number)));
        }
    }
    none(&wrong);
}

#[test]
fn comparisons_of_replies_are_recognized() {
    for line in ["it.starts_with(b\"-NOGROUP \")", "it != Some(b\":1\")", "  b\"+none\" => 0,"] {
        assert!(compares_reply(line), "{line}");
    }
    assert!(!compares_reply("lua.starts_with(b\"--\")"));
    assert!(!compares_reply("const ERROR: &[u8] = b\"-ERR no\";"));
}
