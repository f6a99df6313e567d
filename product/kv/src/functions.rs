//! Function libraries and loaded scripts, which the meta shard stores for the whole cluster.
//!
//! `FUNCTION` and `SCRIPT LOAD` are commands of the meta shard (`commands/functions.rs`). Every
//! replica of that shard loads a library itself, so these rules are checked atomically: library
//! names are unique, and no function is in two libraries. A node runs functions from its own copy
//! of these [records](crate::metadata). This file has their formats, which snapshots store, and a
//! node's index of functions.
//!
//! The record of a library, integers little-endian:
//!
//! | bytes | field |
//! |---|---|
//! | 20 | SHA-1 of the code |
//! | 4 | number of functions |
//! | per function: 4 + … | length of the name, the name |
//! | 4 + … | length of the description, the description; or 2^32 − 1 |
//! | 1 | flags, a bit each: no-writes, allow-oom, allow-stale, no-cluster, allow-cross-slot-keys |
//! | … | the code |
//!
//! The record of a script holds an 8-byte sequence number, by which the oldest scripts are
//! evicted first, and the text.

use std::collections::BTreeMap;
use std::sync::Arc;

use flotilla_lua::{Flags, Function, Library, sha1};

use crate::args::{Args, Malformed, Reader};
use crate::commands::generic::dump::read_functions;
use crate::metadata::{Metadata, MetadataKind};
use crate::scope::{Scope, SlotSet};
use crate::state::ShardState;

pub(crate) const LIBRARIES: MetadataKind = MetadataKind::Functions;
pub(crate) const SCRIPTS: MetadataKind = MetadataKind::Scripts;

/// The name of a marker record among the scripts, which changes with every `SCRIPT FLUSH`.
pub(crate) const FLUSHED: &[u8] = b"flushed";

const NO_DESCRIPTION: u32 = u32::MAX;

/// A function that can be called.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KnownFunction {
    /// The function's name as it was registered.
    pub name: String,
    /// The function's library.
    pub library: String,
    /// The SHA-1 of the library's code.
    pub sha1: [u8; 20],
    /// The function's flags.
    pub flags: Flags,
}

/// The functions of a cluster, by their names in lower case.
#[derive(Clone, Debug, Default)]
pub struct Functions {
    version: u64,
    by_name: BTreeMap<String, KnownFunction>,
}

impl Functions {
    /// Rebuilds the index if the records have changed.
    pub fn refresh(&mut self, metadata: &Metadata) {
        let version = metadata.version(LIBRARIES);
        if version == self.version {
            return;
        }
        *self = Self { version, by_name: BTreeMap::new() };
        for (library, (sha1, functions, _)) in libraries(metadata) {
            for Function { name, flags, .. } in functions {
                let library = library.clone();
                let function = KnownFunction { name: name.clone(), library, sha1, flags };
                // If two names in one library differ only in case, the first wins.
                self.by_name.entry(name.to_ascii_lowercase()).or_insert(function);
            }
        }
    }

    /// The number of functions.
    pub fn count(&self) -> usize {
        self.by_name.len()
    }

    /// The function of this name, in any case.
    pub fn get(&self, name: &[u8]) -> Option<&KnownFunction> {
        self.by_name.get(&String::from_utf8_lossy(name).to_ascii_lowercase())
    }
}

/// The code of a library; `None` if there is no such library.
pub fn library_code<'a>(metadata: &'a Metadata, library: &str) -> Option<&'a [u8]> {
    let (_, _, code) = decode(metadata.get(LIBRARIES, library.as_bytes())?).ok()?;
    Some(code)
}

/// The text of a script that was loaded, by its SHA-1 in hexadecimal digits, in lower case.
pub fn loaded_script<'a>(metadata: &'a Metadata, name: &str) -> Option<&'a [u8]> {
    let (buffer, start) = shared_script(metadata, name.as_bytes())?;
    buffer.get(start..)
}

/// Like [`loaded_script`]. Returns a shared buffer, and the offset of the text at its end.
pub fn shared_script<'a>(metadata: &'a Metadata, name: &[u8]) -> Option<(&'a Arc<[u8]>, usize)> {
    // This record lies among the scripts, but is none.
    if name == FLUSHED {
        return None;
    }
    let buffer = metadata.buffer(SCRIPTS, name)?;
    // The name and the script's number precede the text.
    let start = name.len() + size_of::<u64>();
    (start <= buffer.len()).then_some((buffer, start))
}

/// A number that changes with every `SCRIPT FLUSH`.
pub fn script_flushes(metadata: &Metadata) -> u64 {
    let number = metadata.get(SCRIPTS, FLUSHED).and_then(|bytes| bytes.first_chunk());
    number.map_or(0, |number| u64::from_le_bytes(*number))
}

/// The metadata that a command of the meta shard would leave at this feature level.
pub fn metadata_after(metadata: Metadata, args: Args<'_>, level: u8) -> Metadata {
    let mut state = ShardState::new(0);
    state.set_level(level);
    state.metadata = Some(Box::new(metadata));
    let scope = Scope { slot: None, now_ms: 0, ttl_clock_ms: 0, owned: &SlotSet::new() };
    state.write(&scope, args, &mut Vec::new());
    *state.metadata.take().unwrap_or_default()
}

/// The code of all libraries.
pub fn library_codes(metadata: &Metadata) -> impl Iterator<Item = &[u8]> {
    libraries(metadata).map(|(_, (_, _, code))| code)
}

/// The name of each library, and the SHA-1 of its code.
pub fn library_hashes(metadata: &Metadata) -> impl Iterator<Item = (String, [u8; 20])> {
    libraries(metadata).map(|(name, (sha1, ..))| (name, sha1))
}

/// The code of the libraries in a payload of `FUNCTION DUMP`, if this feature level reads it.
pub fn libraries_in_dump(payload: &[u8], level: u8) -> Option<Vec<Vec<u8>>> {
    read_functions(payload, level).ok()
}

/// A decoded library: SHA-1, functions and code.
pub(crate) type Stored<'a> = ([u8; 20], Vec<Function>, &'a [u8]);

/// Each library with its name, in the order of the names.
pub(crate) fn libraries(metadata: &Metadata) -> impl Iterator<Item = (String, Stored<'_>)> {
    metadata.iter(LIBRARIES).filter_map(|(name, bytes)| {
        Some((String::from_utf8_lossy(name).into_owned(), decode(bytes).ok()?))
    })
}

/// The bytes of a library's record.
pub(crate) fn encode_library(library: &Library, code: &[u8]) -> Vec<u8> {
    let mut bytes = sha1(code).to_vec();
    let put = |text: &[u8], bytes: &mut Vec<u8>| {
        bytes.extend_from_slice(&(text.len() as u32).to_le_bytes());
        bytes.extend_from_slice(text);
    };
    bytes.extend_from_slice(&(library.functions.len() as u32).to_le_bytes());
    for Function { name, description, flags } in &library.functions {
        put(name.as_bytes(), &mut bytes);
        match description {
            Some(text) => put(text, &mut bytes),
            None => bytes.extend_from_slice(&NO_DESCRIPTION.to_le_bytes()),
        }
        let bits = [
            flags.no_writes,
            flags.allow_oom,
            flags.allow_stale,
            flags.no_cluster,
            flags.allow_cross_slot_keys,
        ];
        // The first flag is the lowest bit.
        bytes.push(bits.iter().rev().fold(0, |sum, bit| sum << 1 | u8::from(*bit)));
    }
    bytes.extend_from_slice(code);
    bytes
}

fn decode(bytes: &[u8]) -> Result<Stored<'_>, Malformed> {
    let mut reader = Reader::new(bytes);
    let sha1 = reader.array("name of a library's code")?;
    let mut functions = Vec::new();
    for _ in 0..reader.u32("number of functions")? {
        let len = reader.u32("length of a name")?;
        let name = String::from_utf8_lossy(reader.take(len as usize, "name")?).into_owned();
        let description = match reader.u32("length of a description")? {
            NO_DESCRIPTION => None,
            len => Some(reader.take(len as usize, "description")?.to_vec()),
        };
        let bits = reader.u8("flags")?;
        let has = |bit: u8| bits >> bit & 1 > 0;
        let flags = Flags {
            no_writes: has(0),
            allow_oom: has(1),
            allow_stale: has(2),
            no_cluster: has(3),
            allow_cross_slot_keys: has(4),
        };
        functions.push(Function { name, description, flags });
    }
    let left = reader.left();
    Ok((sha1, functions, reader.take(left, "code")?))
}
