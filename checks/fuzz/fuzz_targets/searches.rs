//! Definitions, queries and aggregations, with one argument on each line.
#![no_main]

#[path = "../../../product/search/tests/laws/mod.rs"]
#[allow(dead_code)]
mod laws;

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| laws::arguments(bytes));
