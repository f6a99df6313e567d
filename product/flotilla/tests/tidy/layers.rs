//! Checks that the modules of a crate import each other in one direction.

use std::path::Path;

use super::{at, code_lines, none, root, rust_files};

/// The modules of each layer of `kv`, from the bottom; `kv/lib.rs` describes them.
const KV: [&str; 7] = [
    "args hashing internal level limits parse prefix_set rare scope",
    "values",
    "keyspace metadata cache_settings changes feed following index_catalog \
     live_documents moves selection",
    "command commands entry exclusive execute functions permissions publications scripts \
     state transactions witness",
    "session",
    "cluster eviction indexes machine replay snapshot",
    "lib",
];

#[test]
fn modules_of_kv_use_only_lower_layers() {
    none(&upward_uses(&root().join("product/kv/src"), &KV));
}

/// The lines outside tests that use a module of a later layer, or a name from the crate's root.
pub(crate) fn upward_uses(source: &Path, layers: &[&str]) -> Vec<String> {
    let layer_of = |module: &str| {
        layers.iter().position(|layer| layer.split_whitespace().any(|name| name == module))
    };
    let mut wrong = Vec::new();
    for file in rust_files(source).iter().filter(|file| !file.ends_with("tests.rs")) {
        let path = file.strip_prefix(source).expect("the file is in the crate").to_string_lossy();
        let module = path.split(['/', '.']).next().unwrap_or_default();
        let Some(own) = layer_of(module) else {
            wrong.push(format!("{path}: a new module; add {module} to its layer"));
            continue;
        };
        for (number, line) in code_lines(file).iter().take_while(|(_, it)| it != "mod tests {") {
            for rest in line.split("crate::").skip(1) {
                let is_end = |letter: char| !letter.is_alphanumeric() && letter != '_';
                let used = rest.split(is_end).next().unwrap_or_default();
                if layer_of(used).is_none_or(|layer| layer > own) {
                    wrong.push(format!("{}: {module} must not use {used}", at(file, *number)));
                }
            }
        }
    }
    wrong
}
