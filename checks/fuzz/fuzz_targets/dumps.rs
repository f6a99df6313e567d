//! Values that Redis or somebody else has dumped.
#![no_main]

#[path = "../../../product/kv/tests/laws/mod.rs"]
#[allow(dead_code)]
mod laws;

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| laws::dumps(bytes));
