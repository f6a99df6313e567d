//! Builds Lua from the sources beside this file.

use std::env;
use std::path::Path;

fn main() {
    let directory = Path::new("lua-5.1.5");
    println!("cargo:rerun-if-changed={}", directory.display());
    let files = directory.read_dir().expect("the directory with Lua's sources can be read");
    let files = files.map(|file| file.expect("the directory with Lua's sources can be read"));
    let mut files: Vec<_> = files.map(|file| file.path()).collect();
    files.retain(|path| path.extension().is_some_and(|extension| extension == "c"));
    // The same build gives the same bytes.
    files.sort();
    let own = "src/vm/constants.c";
    println!("cargo:rerun-if-changed={own}");
    let mut build = cc::Build::new();
    if env::var_os("CARGO_FEATURE_SANITIZE").is_some() {
        sanitize(&mut build);
    }
    build
        .files(files)
        .file(own)
        .include(directory)
        .define("LUA_USE_ULONGJMP", None)
        // The same results on all processors.
        .flag("-ffp-contract=off")
        .flag("-fsigned-char")
        .flag("-fwrapv")
        // Optimized in every profile: tests run long scripts.
        .opt_level(2)
        .warnings(false)
        .compile("flotilla_lua");
}

/// Has the C code check its accesses, its arithmetic, its invariants and our use of its interface.
fn sanitize(build: &mut cc::Build) {
    build
        .flags(["-g", "-fno-omit-frame-pointer", "-fno-sanitize-recover=all"])
        .flag("-fsanitize=address,undefined,float-cast-overflow")
        .flags(["-include", "assert.h", "-Dlua_assert=assert", "-DLUA_USE_APICHECK"]);
    if env::var_os("CARGO_CFG_SANITIZE").is_some() {
        // Under cargo-fuzz, rustc brings the library of AddressSanitizer, but not that of UBSan.
        build.flag("-fsanitize-undefined-trap-on-error");
    } else {
        println!("cargo:rustc-link-lib=asan");
        println!("cargo:rustc-link-lib=ubsan");
    }
}
