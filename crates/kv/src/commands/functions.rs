//! `FUNCTION` and `SCRIPT LOAD`: the commands of shard 0 that change and list the [libraries and
//! scripts](crate::functions).

use flotilla_lua::Function;
use flotilla_resp::encode;

use crate::args::Args;
use crate::commands::generic::dump;
use crate::documents::{DocumentChange, DocumentKind, Documents, Kind};
use crate::execute::{Failure, ReadCall, WriteCall};
use crate::functions::{FLUSHED, LIBRARIES, SCRIPTS, encode_library, libraries};
use crate::parse::Glob;
use crate::scripts::with_engine;

/// The error text for a command that was rejected without any change.
type Refused = String;

/// Loads a library, either as a new one or to replace the library of the same name. Returns its
/// name and its document.
fn load_into(
    documents: &Documents,
    code: &[u8],
    may_replace: bool,
    level: u8,
) -> Result<(String, Vec<u8>), Refused> {
    // Report the errors that are cheap to detect first, as Redis does.
    let name = flotilla_lua::library_name(code)?;
    if !may_replace && documents.get(LIBRARIES, name.as_bytes()).is_some() {
        return Err(format!("ERR Library '{name}' already exists"));
    }
    let library = with_engine(|engine| engine.library_at(code, level))?;
    for (other, (_, functions, _)) in libraries(documents).filter(|(other, _)| *other != name) {
        let is_taken = |new: &&Function| {
            functions.iter().any(|old| old.name.eq_ignore_ascii_case(&new.name)) && other != name
        };
        if let Some(taken) = library.functions.iter().find(is_taken) {
            return Err(format!("ERR Function {} already exists", taken.name));
        }
    }
    let document = encode_library(&library, code);
    Ok((name, document))
}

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
    let documents = call.state.documents.get_or_insert_default();
    let loaded = load_into(documents, code, options.count() > 0, level);
    let stored = loaded.and_then(|(name, document)| {
        let change = DocumentChange::Set(name.as_bytes(), &document);
        documents.change(LIBRARIES, &[change])?;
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
    let documents = call.state.documents.get_or_insert_default();
    if documents.get(LIBRARIES, name).is_none() {
        return refuse("ERR Library not found", out);
    }
    change(documents, LIBRARIES, &[DocumentChange::Delete(name)], out)
}

/// `FUNCTION FLUSH [ASYNC | SYNC]`
pub(crate) fn flush(call: &mut WriteCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    if let Some(text) = flush_option_error(call.args(), "FUNCTION FLUSH only supports") {
        return refuse(&text, out);
    }
    let documents = call.state.documents.get_or_insert_default();
    change(documents, LIBRARIES, &[DocumentChange::Clear], out)
}

fn flush_option_error(args: Args<'_>, text: &str) -> Option<String> {
    let is_mode =
        |word: &[u8]| word.eq_ignore_ascii_case(b"async") || word.eq_ignore_ascii_case(b"sync");
    (!args.iter().skip(2).all(is_mode)).then(|| format!("ERR {text} SYNC|ASYNC option"))
}

fn change(
    documents: &mut Documents,
    kind: DocumentKind,
    changes: &[DocumentChange<'_>],
    out: &mut Vec<u8>,
) -> Result<(), Failure> {
    match documents.change(kind, changes) {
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
    let documents = call.state.documents.get_or_insert_default();
    // Load all libraries or none.
    let mut next = documents.clone();
    match restore_into(&mut next, &codes, policy, level) {
        Ok(()) => {
            *documents = next;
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

fn restore_into(
    documents: &mut Documents,
    codes: &[Vec<u8>],
    policy: RestorePolicy,
    level: u8,
) -> Result<(), Refused> {
    let may_replace = policy == RestorePolicy::Replace;
    if policy == RestorePolicy::Flush {
        documents.change(LIBRARIES, &[DocumentChange::Clear])?;
    }
    let mut loaded: Vec<String> = Vec::new();
    for code in codes {
        let name = flotilla_lua::library_name(code)?;
        if loaded.contains(&name) {
            return Err(format!("ERR Library '{name}' already exists"));
        }
        if !may_replace && documents.get(LIBRARIES, name.as_bytes()).is_some() {
            return Err(format!("ERR Library {name} already exists"));
        }
        let (name, document) = load_into(documents, code, true, level)?;
        documents.change(LIBRARIES, &[DocumentChange::Set(name.as_bytes(), &document)])?;
        loaded.push(name);
    }
    Ok(())
}

/// `FUNCTION DUMP`
pub(crate) fn dump(call: &ReadCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    let documents = call.documents;
    let codes = documents.into_iter().flat_map(libraries).map(|(_, (_, _, code))| code);
    encode::bulk(out, dump::write_functions(codes));
    Ok(())
}

/// `FUNCTION LIST [LIBRARYNAME pattern] [WITHCODE]`
pub(crate) fn list(call: &ReadCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    let (mut pattern, mut has_code) = (None, false);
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
    let found = call.documents.into_iter().flat_map(libraries);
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
    let counts = call.documents.into_iter().flat_map(libraries);
    let (libraries, functions) = counts.fold((0, 0), |(libraries, functions), (_, library)| {
        (libraries + 1, functions + library.1.len())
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
/// settings and the indexes once they have changed.
pub(crate) fn versions(call: &ReadCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    let version = |kind| call.documents.map_or(0, |documents| documents.version(kind));
    let versions = [LIBRARIES, SCRIPTS, DocumentKind::Users].map(|kind| version(kind).to_string());
    let later = [Kind::SETTINGS, Kind::INDEXES].into_iter();
    let later = later.filter_map(|kind| Some(call.documents?.version_of(kind)));
    let versions = versions.into_iter().chain(later.filter(|it| *it > 0).map(|it| it.to_string()));
    encode::simple(out, versions.collect::<Vec<_>>().join(" "));
    Ok(())
}

/// `SCRIPT LOAD text`
pub(crate) fn load_script(call: &mut WriteCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    let text = call.args().get(2).unwrap_or_default();
    let level = call.level();
    if let Err(error) = with_engine(|engine| engine.check_at(text, level)) {
        return refuse(&error, out);
    }
    let name = flotilla_lua::sha1_hex(text);
    let documents = call.state.documents.get_or_insert_default();
    let number = documents.version(SCRIPTS) + 1;
    let document = [&number.to_le_bytes()[..], text].concat();
    let set = DocumentChange::Set(name.as_bytes(), &document);
    // Evict the oldest scripts until the new one fits.
    while documents.change(SCRIPTS, &[set]).is_err() {
        let oldest = documents.scripts_by_age().find(|name| *name != FLUSHED);
        let Some(oldest) = oldest.map(<[u8]>::to_vec) else {
            return change(documents, SCRIPTS, &[set], out);
        };
        documents
            .change(SCRIPTS, &[DocumentChange::Delete(&oldest)])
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
    let documents = call.state.documents.get_or_insert_default();
    let number = (documents.version(SCRIPTS) + 1).to_le_bytes();
    let changes = [DocumentChange::Clear, DocumentChange::Set(FLUSHED, &number)];
    change(documents, SCRIPTS, &changes, out)
}
