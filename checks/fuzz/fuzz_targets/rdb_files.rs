//! RDB files of Redis and Valkey.
#![no_main]

#[path = "../../../product/rdb/tests/laws/mod.rs"]
#[allow(dead_code)]
mod laws;

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| laws::snapshots(bytes));
