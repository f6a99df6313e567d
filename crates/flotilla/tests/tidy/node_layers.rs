//! Checks the layers of the crate `node` against their table in `ARCHITECTURE.md`.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use super::clients::is_test;
use super::{code_lines, none, root, rust_files, text};

/// The head of the table, whose rows go from the top layer to the bottom one.
const TABLE_HEAD: &str = "| layer of `node` |";

/// The height of each listed module; the bottom layer has 0.
struct Layers(BTreeMap<String, usize>);

impl Layers {
    fn read() -> Self {
        let page = text(&root().join("ARCHITECTURE.md"));
        let table = page.lines().skip_while(|line| !line.starts_with(TABLE_HEAD));
        let rows: Vec<&str> = table.take_while(|line| line.starts_with('|')).skip(2).collect();
        let mut heights = BTreeMap::new();
        for (height, row) in rows.iter().rev().enumerate() {
            let modules = row.split('|').nth(2).expect("the second column has the modules");
            for module in modules.split('`').skip(1).step_by(2) {
                heights.insert(module.to_owned(), height);
            }
        }
        Self(heights)
    }

    /// The height of the innermost listed module that contains a path such as `status::report::X`.
    fn height(&self, path: &str) -> Option<usize> {
        match self.0.get(path) {
            Some(height) => Some(*height),
            None => self.height(path.rsplit_once("::")?.0),
        }
    }
}

#[test]
fn every_module_has_a_layer() {
    let layers = Layers::read();
    let modules = modules();
    let mut wrong = Vec::new();
    for module in modules.keys().filter(|module| layers.height(module).is_none()) {
        wrong.push(format!("{module}: a new module; add it to its layer in ARCHITECTURE.md"));
    }
    for listed in layers.0.keys().filter(|listed| !modules.contains_key(*listed)) {
        wrong.push(format!("ARCHITECTURE.md: node has no module {listed}"));
    }
    none(&wrong);
}

#[test]
fn modules_use_no_higher_layer() {
    let layers = Layers::read();
    let exports = paths_after(&code_of(&source().join("lib.rs")), "pub use ");
    let mut wrong = Vec::new();
    for (module, code) in modules() {
        let parent = module.rsplit_once("::").map_or("", |(parent, _)| parent);
        let code = code.replace("use super::", &format!("use crate::{parent}::"));
        for path in paths_after(&code.replace("::::", "::"), "crate::") {
            // A name from the crate's root counts for the module that defines it.
            let name = path.split("::").next();
            let used = match exports.iter().find(|export| export.rsplit("::").next() == name) {
                Some(export) => export.as_str(),
                None if name == Some("client") => "clients::connection",
                // The root exports all of `event` without naming the items.
                None if layers.height(&path).is_none() => "event",
                None => &path,
            };
            if layers.height(used) > layers.height(&module) {
                wrong.push(format!("{module} must not use {used}"));
            }
        }
    }
    none(&wrong);
}

/// Any module may add methods to `Context`, and a call of such a method needs no import.
#[test]
fn modules_call_no_context_method_of_a_higher_layer() {
    let layers = Layers::read();
    let modules = modules();
    let mut wrong = Vec::new();
    for (owner, code) in &modules {
        let signatures = context_blocks(code).flat_map(|block| block.split(") fn ").skip(1));
        for method in signatures.filter_map(|signature| signature.split(['(', '<']).next()) {
            let lower =
                modules.iter().filter(|(module, _)| layers.height(module) < layers.height(owner));
            for (module, code) in lower {
                let own_call = format!("self.{method}(");
                if code.contains(&format!("cx.{method}("))
                    || context_blocks(code).any(|block| block.contains(&own_call))
                {
                    wrong.push(format!("{module} must not call {method} of {owner}"));
                }
            }
        }
    }
    none(&wrong);
}

#[test]
fn grouped_imports_are_expanded() {
    let code = "use crate::{\n    A, b::{C, D as E},\n    F,\n};\nlet g = crate::h::i(j, k);";
    assert_eq!(paths_after(code, "crate::"), ["A", "b::C", "b::D", "F", "h::i"]);
}

fn source() -> PathBuf {
    root().join("crates/node/src")
}

/// The code of each module outside the tests, by the module's path.
fn modules() -> BTreeMap<String, String> {
    let mut modules = BTreeMap::new();
    for file in rust_files(&source()) {
        let path = file.strip_prefix(source()).expect("the file is in the crate");
        if is_test(path) || path.starts_with("testing") || path.ends_with("lib.rs") {
            continue;
        }
        let name = path.to_string_lossy();
        let module = name.trim_end_matches(".rs").trim_end_matches("/mod").replace('/', "::");
        modules.insert(module, code_of(&file));
    }
    modules
}

/// A file without its comments and its tests.
fn code_of(file: &Path) -> String {
    let lines = code_lines(file).into_iter().map(|(_, line)| line);
    lines.take_while(|line| line != "mod tests {").collect::<Vec<_>>().join("\n")
}

/// The bodies of the blocks `impl Context`.
fn context_blocks(code: &str) -> impl Iterator<Item = &str> {
    code.split("\nimpl Context {").skip(1).filter_map(|rest| rest.split("\n}").next())
}

/// The paths that follow each `prefix`, with groups in braces expanded.
fn paths_after(code: &str, prefix: &str) -> Vec<String> {
    let mut paths = Vec::new();
    for rest in code.split(prefix).skip(1) {
        expand("", rest, &mut paths);
    }
    paths
}

/// Adds the paths of the tree at the start of `code`, and returns the code after that tree.
fn expand<'a>(parent: &str, code: &'a str, paths: &mut Vec<String>) -> &'a str {
    let is_end = |letter: char| !letter.is_alphanumeric() && !"_:".contains(letter);
    let (name, rest) = code.split_at(code.find(is_end).unwrap_or(code.len()));
    let path = format!("{parent}{name}");
    let Some(mut group) = rest.strip_prefix('{') else {
        paths.push(path);
        return rest;
    };
    loop {
        group = group.trim_start_matches([',', ' ', '\n']);
        if let Some(rest) = group.strip_prefix('}') {
            return rest;
        }
        let rest = expand(&path, group, paths);
        group = &rest[rest.find([',', '}']).expect("the group is closed")..];
    }
}
