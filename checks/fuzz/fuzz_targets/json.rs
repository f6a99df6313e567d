//! A path and, after a line break, a JSON document as text or as CBOR.
#![no_main]

#[path = "../../../product/json/tests/laws/mod.rs"]
mod laws;

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| laws::path_and_document(bytes));
