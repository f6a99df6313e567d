//! `FUNCTION`, `SCRIPT LOAD` and `SCRIPT FLUSH`: the commands that change and list the cluster's
//! [libraries and scripts](crate::functions).
//!
//! The meta shard stores each library and each loaded script as a record of
//! [metadata](crate::metadata), and every node has a replica of that shard. Each replica runs the
//! writes from its log, and loads the Lua code itself, at the entry's feature level. So all
//! replicas must accept and refuse the same code with the same text. The rows are in
//! `scripting.rs`, and the texts of errors follow Redis.
//!
//! # Invariants
//! - No function is in two libraries. Names of functions are compared without regard to case.
//! - A command that is refused changes no record, with one exception. The compiler's limit of work
//!   refuses code long before the limit of all scripts, but does not count the `#!` line. A script
//!   with megabytes in that line may not fit even alone, and evicts all others before it fails.

use flotilla_lua::{Function, Limit};
use flotilla_resp::encode;

use crate::args::Args;
use crate::commands::generic::dump;
use crate::execute::{Failure, ReadCall, WriteCall};
use crate::functions::{FLUSHED, LIBRARIES, SCRIPTS, encode_library, libraries};
use crate::level::Gate;
use crate::limits::LIBRARY_HEAP_BYTES_MAX;
use crate::metadata::{Kind, Metadata, MetadataChange, MetadataKind};
use crate::parse::Glob;
use crate::scripts::with_engine;

const LIBRARY_TOO_LARGE: &str = "OOM the library builds over 16 MiB of values while it loads: \
    build them in its functions, or keep them in keys";

/// The error text for a command that was rejected without any change.
type Refused = String;

/// Runs a library's code, and checks it against the stored libraries. Returns the library's name
/// and its record, and stores nothing. Unless `may_replace`, fails if a library has that name.
fn check_library(
    metadata: &Metadata,
    code: &[u8],
    may_replace: bool,
    level: u8,
) -> Result<(String, Vec<u8>), Refused> {
    // Report the errors that are cheap to detect first, as Redis does.
    let name = flotilla_lua::library_name(code)?;
    if !may_replace && metadata.get(LIBRARIES, name.as_bytes()).is_some() {
        return Err(format!("ERR Library '{name}' already exists"));
    }
    // Live values may fill half of a heap.
    let heap_bytes_max = Gate::MeteredMemory.is_open(level).then_some(2 * LIBRARY_HEAP_BYTES_MAX);
    let library = with_engine(|engine| {
        let loaded = engine.library_within(code, level, heap_bytes_max);
        let lacks_memory = loaded.is_err() && engine.stopped() == Some(Limit::FreeMemory);
        if lacks_memory { Err(LIBRARY_TOO_LARGE.to_owned()) } else { loaded }
    })?;
    // The library that is replaced gives up its functions, so only the others count.
    // `libraries` gives each name with the library's SHA-1, functions and code.
    for (_, (_, functions, _)) in libraries(metadata).filter(|(other, _)| *other != name) {
        let is_taken =
            |new: &&Function| functions.iter().any(|old| old.name.eq_ignore_ascii_case(&new.name));
        if let Some(taken) = library.functions.iter().find(is_taken) {
            return Err(format!("ERR Function {} already exists", taken.name));
        }
    }
    let record = encode_library(&library, code);
    Ok((name, record))
}

/// Replies with an error whose text is built at run time. The reply is complete, so the result is
/// `Ok`.
fn refuse(text: &str, out: &mut Vec<u8>) -> Result<(), Failure> {
    encode::error(out, text);
    Ok(())
}

/// `FUNCTION LOAD [REPLACE] code`
pub(crate) fn load(call: &mut WriteCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    let args = call.args();
    let last = args.len() - 1;
    let options = args.iter().take(last).skip(2);
    for option in options.clone() {
        if !option.eq_ignore_ascii_case(b"replace") {
            let option = String::from_utf8_lossy(option);
            return refuse(&format!("ERR Unknown option given: {option}"), out);
        }
    }
    let code = args.get(last).unwrap_or_default();
    let level = call.level();
    let metadata = call.state.metadata.get_or_insert_default();
    let may_replace = options.count() > 0;
    let loaded = check_library(metadata, code, may_replace, level);
    let stored = loaded.and_then(|(name, record)| {
        let change = MetadataChange::Set(name.as_bytes(), &record);
        metadata.change(LIBRARIES, &[change])?;
        Ok(name)
    });
    match stored {
        Ok(name) => encode::bulk(out, name),
        Err(text) => encode::error(out, text),
    }
    Ok(())
}

/// `FUNCTION DELETE library`
pub(crate) fn delete(call: &mut WriteCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    let name = call.args().get(2).unwrap_or_default();
    let metadata = call.state.metadata.get_or_insert_default();
    if metadata.get(LIBRARIES, name).is_none() {
        return refuse("ERR Library not found", out);
    }
    change(metadata, LIBRARIES, &[MetadataChange::Delete(name)], out)
}

/// `FUNCTION FLUSH [ASYNC | SYNC]`
pub(crate) fn flush(call: &mut WriteCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    if let Some(text) = flush_option_error(call.args(), "FUNCTION FLUSH only supports") {
        return refuse(&text, out);
    }
    let metadata = call.state.metadata.get_or_insert_default();
    change(metadata, LIBRARIES, &[MetadataChange::Clear], out)
}

/// The error for an option other than `ASYNC` and `SYNC`. Redis words it differently for functions
/// and for scripts, so the caller passes the start of the text.
fn flush_option_error(args: Args<'_>, text: &str) -> Option<String> {
    let is_mode =
        |word: &[u8]| word.eq_ignore_ascii_case(b"async") || word.eq_ignore_ascii_case(b"sync");
    (!args.iter().skip(2).all(is_mode)).then(|| format!("ERR {text} SYNC|ASYNC option"))
}

/// Applies changes of one kind of records, and replies with `OK` or with the error of a limit.
fn change(
    metadata: &mut Metadata,
    kind: MetadataKind,
    changes: &[MetadataChange<'_>],
    out: &mut Vec<u8>,
) -> Result<(), Failure> {
    match metadata.change(kind, changes) {
        Ok(()) => encode::ok(out),
        Err(text) => encode::error(out, text),
    }
    Ok(())
}

/// `FUNCTION RESTORE payload [FLUSH | APPEND | REPLACE]`
pub(crate) fn restore(call: &mut WriteCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    let args = call.args();
    let policy = match args.get(3).map(<[u8]>::to_ascii_lowercase).as_deref() {
        None | Some(b"append") => RestorePolicy::Append,
        Some(b"replace") => RestorePolicy::Replace,
        Some(b"flush") => RestorePolicy::Flush,
        Some(_) => {
            let text = "ERR Wrong restore policy given, value should be either FLUSH, APPEND or \
                        REPLACE.";
            return refuse(text, out);
        }
    };
    let codes = match dump::read_functions(args.get(2).unwrap_or_default(), call.level()) {
        Ok(codes) => codes,
        Err(text) => return refuse(text, out),
    };
    let level = call.level();
    let metadata = call.state.metadata.get_or_insert_default();
    // A later library may fail, so the libraries are loaded into a copy: all of them or none.
    let mut next = metadata.clone();
    match restore_into(&mut next, &codes, policy, level) {
        Ok(()) => {
            *metadata = next;
            encode::ok(out);
        }
        Err(text) => encode::error(out, text),
    }
    Ok(())
}

/// The treatment of existing libraries by `FUNCTION RESTORE`.
#[derive(Clone, Copy, PartialEq, Eq)]
enum RestorePolicy {
    Append,
    Replace,
    Flush,
}

/// Stores the libraries of a dump. After an error, `metadata` may have some of them.
fn restore_into(
    metadata: &mut Metadata,
    codes: &[Vec<u8>],
    policy: RestorePolicy,
    level: u8,
) -> Result<(), Refused> {
    let may_replace = policy == RestorePolicy::Replace;
    if policy == RestorePolicy::Flush {
        metadata.change(LIBRARIES, &[MetadataChange::Clear])?;
    }
    let mut loaded: Vec<String> = Vec::new();
    for code in codes {
        let name = flotilla_lua::library_name(code)?;
        // No policy allows a dump to have one library twice.
        if loaded.contains(&name) {
            return Err(format!("ERR Library '{name}' already exists"));
        }
        if !may_replace && metadata.get(LIBRARIES, name.as_bytes()).is_some() {
            return Err(format!("ERR Library {name} already exists"));
        }
        // The policy was checked above, with the text that `FUNCTION RESTORE` has.
        let may_replace = true;
        let (name, record) = check_library(metadata, code, may_replace, level)?;
        metadata.change(LIBRARIES, &[MetadataChange::Set(name.as_bytes(), &record)])?;
        loaded.push(name);
    }
    Ok(())
}

/// `FUNCTION DUMP`
pub(crate) fn dump(call: &ReadCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    let metadata = call.metadata;
    let codes = metadata.into_iter().flat_map(libraries).map(|(_, (_, _, code))| code);
    encode::bulk(out, dump::write_functions(codes));
    Ok(())
}

/// `FUNCTION LIST [LIBRARYNAME pattern] [WITHCODE]`
pub(crate) fn list(call: &ReadCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    let mut pattern = None;
    let mut has_code = false;
    let args = call.args();
    let mut words = args.iter().skip(2);
    while let Some(word) = words.next() {
        if !has_code && word.eq_ignore_ascii_case(b"withcode") {
            has_code = true;
        } else if pattern.is_none() && word.eq_ignore_ascii_case(b"libraryname") {
            let Some(name) = words.next() else {
                return refuse("ERR library name argument was not given", out);
            };
            let glob = Glob::new(&name.to_ascii_lowercase(), usize::MAX);
            pattern = Some(glob.ok_or(Failure::PatternTooLong)?);
        } else {
            let word = String::from_utf8_lossy(word);
            return refuse(&format!("ERR Unknown argument {word}"), out);
        }
    }
    let is_wanted = |name: &str| {
        pattern.as_ref().is_none_or(|glob| glob.matches(name.to_ascii_lowercase().as_bytes()))
    };
    let found = call.metadata.into_iter().flat_map(libraries);
    let found: Vec<_> = found.filter(|(name, _)| is_wanted(name)).collect();
    encode::array_header(out, found.len());
    for (name, (_, functions, code)) in &found {
        encode::map_header(out, if has_code { 4 } else { 3 });
        for word in ["library_name", name, "engine", "LUA", "functions"] {
            encode::bulk(out, word);
        }
        encode::array_header(out, functions.len());
        for Function { name, description, flags } in functions {
            encode::map_header(out, 3);
            encode::bulk(out, "name");
            encode::bulk(out, name);
            encode::bulk(out, "description");
            match description {
                Some(text) => encode::bulk(out, text),
                None => encode::null(out),
            }
            encode::bulk(out, "flags");
            encode::set_header(out, flags.names().count());
            flags.names().for_each(|flag| encode::simple(out, flag));
        }
        if has_code {
            encode::bulk(out, "library_code");
            encode::bulk(out, code);
        }
    }
    Ok(())
}

/// `FUNCTION STATS`
pub(crate) fn stats(call: &ReadCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    let counts = call.metadata.into_iter().flat_map(libraries);
    let (libraries, functions) = counts.fold((0, 0), |(libraries, functions), (_, (_, own, _))| {
        (libraries + 1, functions + own.len())
    });
    encode::map_header(out, 2);
    encode::bulk(out, "running_script");
    encode::null(out);
    encode::bulk(out, "engines");
    encode::map_header(out, 1);
    encode::bulk(out, "LUA");
    encode::map_header(out, 2);
    for (name, count) in [("libraries_count", libraries), ("functions_count", functions)] {
        encode::bulk(out, name);
        encode::integer(out, count as i64);
    }
    Ok(())
}

/// `FLOTILLA VERSIONS`: the versions of the functions, the scripts and the users, and those of the
/// further kinds that have changed. Nodes compare their sum with [`Metadata::total_version`].
///
/// [`Metadata::total_version`]: crate::Metadata::total_version
pub(crate) fn versions(call: &ReadCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    let mut versions = Vec::new();
    for kind in Kind::all() {
        let version = call.metadata.map_or(0, |metadata| metadata.version_of(kind));
        if version > 0 || kind <= MetadataKind::Users.into() {
            versions.push(version.to_string());
        }
    }
    encode::simple(out, versions.join(" "));
    Ok(())
}

/// `SCRIPT LOAD text`: checks that the script compiles, and stores it under its SHA-1.
pub(crate) fn load_script(call: &mut WriteCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    let text = call.args().get(2).unwrap_or_default();
    let level = call.level();
    if let Err(error) = with_engine(|engine| engine.check(text, level)) {
        return refuse(&error, out);
    }
    let name = flotilla_lua::sha1_hex(text);
    let metadata = call.state.metadata.get_or_insert_default();
    // The record begins with a number that rises with each change, and so gives the script's age.
    let number = metadata.version(SCRIPTS) + 1;
    let record = [&number.to_le_bytes()[..], text].concat();
    let set = MetadataChange::Set(name.as_bytes(), &record);
    // Evict the oldest scripts until the new one fits.
    while metadata.change(SCRIPTS, &[set]).is_err() {
        // The record of the last flush is no script, and must stay.
        let oldest = metadata.scripts_by_age().find(|name| *name != FLUSHED);
        let Some(oldest) = oldest.map(<[u8]>::to_vec) else {
            // The script does not fit even alone. This replies with the error of the limit.
            return change(metadata, SCRIPTS, &[set], out);
        };
        metadata
            .change(SCRIPTS, &[MetadataChange::Delete(&oldest)])
            .map_err(|_| SCRIPT_TOO_LARGE)?;
    }
    encode::bulk(out, name);
    Ok(())
}

const SCRIPT_TOO_LARGE: Failure = Failure::Text(b"ERR there is no room for the script");

/// `SCRIPT FLUSH [ASYNC | SYNC]`
pub(crate) fn flush_scripts(call: &mut WriteCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    if let Some(text) = flush_option_error(call.args(), "SCRIPT FLUSH only support") {
        return refuse(&text, out);
    }
    let metadata = call.state.metadata.get_or_insert_default();
    // Each node also caches the scripts of `EVAL`, and learns of the flush from this number.
    let number = (metadata.version(SCRIPTS) + 1).to_le_bytes();
    let changes = [MetadataChange::Clear, MetadataChange::Set(FLUSHED, &number)];
    change(metadata, SCRIPTS, &changes, out)
}
