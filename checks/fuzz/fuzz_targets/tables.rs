//! The records of a frame's table.
#![no_main]

#[path = "../../../product/storage/tests/laws/mod.rs"]
#[allow(dead_code)]
mod laws;

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| laws::tables(bytes));
