//! Lua source, and the input of `cjson`, `cmsgpack` and `struct`.
#![no_main]

#[path = "../../../product/lua/tests/laws/mod.rs"]
mod laws;

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| drop(laws::scripts(bytes)));
