//! Builds Lua 5.1.5 from the sources in the crate `lua-src`, with `patch/flotilla.patch` applied.
//!
//! Replicas replay old scripts, and must count the same work as the program that first ran them.
//! So the build fails unless each patched file has the checksum in `patch/patched.sha256`.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fs};

use anyhow::{Context as _, ensure};
use sha2::{Digest as _, Sha256};

const PATCH: &str = include_str!("patch/flotilla.patch");
const CHECKSUMS: &str = include_str!("patch/patched.sha256");
const OWN_FILE: &str = "src/vm/unreported.c";

fn main() -> anyhow::Result<()> {
    // Only `find_sources` passes an argument.
    if let Some(scratch) = env::args_os().nth(1) {
        lua_src::Build::new().out_dir(scratch).opt_level("0").build(lua_src::Lua51);
        return Ok(());
    }
    println!("cargo:rerun-if-changed={OWN_FILE}");
    println!("cargo:rustc-check-cfg=cfg(checks_restores)");
    if env::var("PROFILE")? == "debug" || env::var_os("CARGO_FEATURE_SANITIZE").is_some() {
        println!("cargo:rustc-cfg=checks_restores");
    }
    let out = PathBuf::from(env::var_os("OUT_DIR").context("Cargo sets OUT_DIR")?);
    let sources = find_sources(&out.join("unpatched"))?;
    let files = copy_and_patch(&sources, &out)?;

    let mut build = cc::Build::new();
    if env::var_os("CARGO_FEATURE_SANITIZE").is_some() {
        sanitize(&mut build);
    }
    build
        .files(files)
        .file(OWN_FILE)
        .include(out.join("b"))
        .define("LUA_USE_ULONGJMP", None)
        // The same results on all processors.
        .flag("-ffp-contract=off")
        .flag("-fsigned-char")
        .flag("-fwrapv")
        // Optimized in every profile: tests run long scripts.
        .opt_level(2)
        .warnings(false)
        .compile("flotilla_lua");
    Ok(())
}

/// Finds the folder with Lua's sources, which `lua-src` does not export.
///
/// With `-MD`, the C compiler writes the path of each source into a rule for Make. The crate takes
/// flags only from the environment, so a second process of this script runs the crate's build.
fn find_sources(scratch: &Path) -> anyhow::Result<PathBuf> {
    let mut flags = env::var_os("CFLAGS").unwrap_or_default();
    flags.push(" -MD");
    let status = Command::new(env::current_exe()?).arg(scratch).env("CFLAGS", flags).status()?;
    ensure!(status.success(), "can't compile Lua: install a C compiler, or name one in CC");

    let mut files = fs::read_dir(scratch.join("lib"))?.flatten().map(|entry| entry.path());
    let rule = files.find(|path| path.to_string_lossy().ends_with("lapi.d"));
    let rule = fs::read_to_string(rule.context("the C compiler ignores -MD: use GCC or Clang")?)?;
    fs::remove_dir_all(scratch)?;

    // The rule is `OBJECT: FOLDER/lapi.c HEADERS`, with the escapes of Make.
    let (_, after_object) = rule.split_once("lapi.o:").context("the rule names no object")?;
    let (folder, _) = after_object.split_once("/lapi.c").context("the rule names no source")?;
    let folder = folder.trim_start_matches([' ', '\\', '\n']);
    Ok(folder.replace("\\ ", " ").replace("\\#", "#").replace("$$", "$").into())
}

/// Writes the files that have a checksum into `out/a`, where `.ci/lua` finds them, and their
/// patched copies into `out/b`. Returns the patched C files.
fn copy_and_patch(sources: &Path, out: &Path) -> anyhow::Result<Vec<PathBuf>> {
    let mut patches = BTreeMap::new();
    for part in PATCH.split("diff --git a/").skip(1) {
        let (name, _) = part.split_once(' ').context("a patch names no file")?;
        patches.insert(name, diffy::Patch::from_str(part)?);
    }
    fs::create_dir_all(out.join("a"))?;
    fs::create_dir_all(out.join("b"))?;
    let mut c_files = Vec::new();
    for line in CHECKSUMS.lines() {
        let (checksum, name) = line.split_once("  ").context("a checksum names no file")?;
        let mut text = fs::read_to_string(sources.join(name))
            .with_context(|| format!("can't read {name} in {}", sources.display()))?;
        fs::write(out.join("a").join(name), &text)?;
        if let Some(patch) = patches.get(name) {
            text = diffy::apply(&text, patch).with_context(|| format!("can't patch {name}"))?;
        }
        ensure!(
            hex::encode(Sha256::digest(&text)) == checksum,
            "the patched {name} has the wrong checksum, so old logs might replay differently: see \
             product/lua/patch/README.md"
        );
        let patched = out.join("b").join(name);
        fs::write(&patched, text)?;
        if patched.extension().is_some_and(|extension| extension == "c") {
            c_files.push(patched);
        }
    }
    Ok(c_files)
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
