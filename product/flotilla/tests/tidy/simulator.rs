//! The layers of the simulator; `docs/internals/sim.md` describes them.

use std::path::PathBuf;

use super::layers::upward_uses;
use super::{at, code_lines, none, root, rust_files};

/// The modules of each layer, from the bottom. No module may use one of a later layer.
const LAYERS: [&str; 10] = [
    "acts causes clock config contacts counters event family fault features forcing helper history \
     hosts layout machine marks network pairs poison queue random read_errors scenario trace",
    "check mixed workload",
    "cluster",
    "clients",
    "faults",
    "world",
    "wait",
    "scenarios",
    "phases",
    "chart evidence families groups lanes lib packets replay run script sectors shrink sweeps",
];

/// Types with shared fields, and the paths that may add methods to them. The family `packets` has
/// a `World` of its own.
const OWNERS: [(&str, &[&str]); 3] = [
    ("World", &["world.rs", "packets/world.rs"]),
    ("Cluster", &["cluster"]),
    ("Faults", &["faults"]),
];

fn source() -> PathBuf {
    root().join("checks/sim/src")
}

#[test]
fn modules_use_only_lower_layers() {
    none(&upward_uses(&source(), &LAYERS));
}

#[test]
fn only_owners_add_methods() {
    let mut wrong = Vec::new();
    for file in rust_files(&source()) {
        for (name, paths) in OWNERS {
            let is_owner = paths.iter().any(|path| file.starts_with(source().join(path)));
            for (number, line) in code_lines(&file) {
                if !is_owner && line.starts_with(&format!("impl {name} ")) {
                    wrong.push(format!("{}: impl {name} belongs in {paths:?}", at(&file, number)));
                }
            }
        }
    }
    none(&wrong);
}
