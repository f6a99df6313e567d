//! Append-only files of Redis and Valkey, and their manifests.
#![no_main]

#[path = "../../../product/rdb/tests/laws/mod.rs"]
#[allow(dead_code)]
mod laws;

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| {
    _ = laws::append_only_files(bytes);
});
