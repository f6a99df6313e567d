//! The data that Redis's modules keep beside the keys. Of that, an import takes only the indexes
//! and aliases of a running server, and those in Flotilla's own files; all else is unsupported.
//!
//! The first pass over the sources (`dataset.rs`) notes each module's record here. The search
//! module's record is opaque: it only shows that there are indexes, and which texts may be aliases.
//! The definitions come from the server's replies afterwards (`indexes/source.rs`). Nothing is
//! dropped silently: whatever the cluster does not get has a sentence in `unsupported` or
//! `foreign`, or a warning.

use std::collections::BTreeSet;

use flotilla_kv::{Args, Metadata};
use flotilla_rdb::{INDEXES_PROPERTY, ModuleContents, shown};

use super::findings::Findings;
use super::source::SourceFile;
use crate::indexes::source::Found;
use crate::indexes::{Indexes, Names};
use crate::selection::Selection;

/// The types under which the search module stores its indexes and its dictionaries.
const INDEXES_TYPE: &str = "ft_index0";
/// The type under which valkey-search stores its indexes, which have no aliases.
const VALKEY_INDEXES_TYPE: &str = "Vk-Search";
const DICTIONARIES_TYPE: &str = "scdtype00";
const NEEDS_SERVER: &str = "only a running source passes indexes on";

/// The modules' data in all sources.
#[derive(Debug, Default)]
pub(super) struct Modules {
    /// Whether the snapshot of a running server has indexes.
    has_served_indexes: bool,
    /// Whether a server was copied by `SCAN`, which shows no trace of indexes or aliases.
    pub(super) has_scanned_server: bool,
    /// The texts that such snapshots store with their indexes. The aliases are among them.
    pub(super) candidates: Names,
    /// The indexes and aliases that the cluster gets.
    pub(super) indexes: Indexes,
    /// A sentence on each index, or part of one, that the cluster does not get.
    pub(super) unsupported: BTreeSet<String>,
    /// A sentence on any other data of a module.
    pub(super) foreign: BTreeSet<String>,
}

impl Modules {
    /// Notes a module's record in a snapshot. `name` is the module's type.
    pub(super) fn add_record(&mut self, file: &SourceFile, name: &str, contents: &ModuleContents) {
        if !contents.has_data {
            return;
        }
        // The search module stores most texts with a final zero byte, and each list begins with the
        // name of its first index or dictionary.
        let mut texts = contents.texts.iter().map(|it| it.strip_suffix(b"\0").unwrap_or(it));
        let first = shown(texts.next().unwrap_or_default());
        let loss = match name {
            // The server is asked after its snapshot.
            INDEXES_PROPERTY if file.is_of_server => return,
            INDEXES_PROPERTY => {
                match contents.texts.first().and_then(|text| decode_indexes(text)) {
                    Some(indexes) => return self.indexes.extend(indexes),
                    None => "search indexes that this version of Flotilla can't read".to_owned(),
                }
            }
            INDEXES_TYPE if file.is_of_server => {
                self.has_served_indexes = true;
                self.candidates.extend(texts.map(<[u8]>::to_vec));
                if !contents.is_cut {
                    return;
                }
                "too much data with its search indexes, so aliases may be missing".to_owned()
            }
            INDEXES_TYPE => format!("search indexes, such as {first}: {NEEDS_SERVER}"),
            VALKEY_INDEXES_TYPE if file.is_of_server => {
                self.has_served_indexes = true;
                return;
            }
            VALKEY_INDEXES_TYPE => format!("search indexes: {NEEDS_SERVER}"),
            DICTIONARIES_TYPE => format!("dictionaries of FT.DICTADD, such as {first}"),
            _ => {
                self.foreign.insert(format!("{} has data of the module type {name}", file.name));
                return;
            }
        };
        self.unsupported.insert(format!("{} has {loss}", file.name));
    }

    /// Notes that the commands of a file change indexes or aliases.
    pub(super) fn add_logged_indexes(&mut self, file: &SourceFile) {
        let name = &file.name;
        let loss = format!("{name} has commands that change search indexes: {NEEDS_SERVER}");
        self.unsupported.insert(loss);
    }

    /// Keeps the indexes of the selected keys, and warns of those that cover them only in part.
    pub(super) fn select(&mut self, selection: &Selection, warnings: &mut Findings) {
        for warning in self.indexes.select(selection) {
            warnings.add(None, &warning);
        }
        if !selection.has_database(0) {
            self.unsupported.clear();
        }
    }

    /// Notes what the running servers have said about their indexes, after their snapshots.
    pub(super) fn add_answers(&mut self, answers: Vec<Found>, warnings: &mut Findings) {
        let mut is_any_seen = false;
        for Found { indexes, unsupported, refusal, has_guessed_aliases, .. } in answers {
            is_any_seen |= !indexes.is_empty() || !unsupported.is_empty() || refusal.is_some();
            if let Some(error) = refusal {
                let loss = unlisted_indexes(&error);
                // A snapshot without indexes proves that nothing is lost.
                if self.has_served_indexes || self.has_scanned_server {
                    self.unsupported.insert(loss);
                } else {
                    warnings.add(None, &loss);
                }
            }
            // Without a snapshot's texts, as after a copy by `SCAN`, there were no names to try.
            if has_guessed_aliases && !self.has_served_indexes {
                let advice = "if its indexes have any, add them with FT.ALIASADD";
                let loss = format!("the source shows no aliases: {advice}");
                if self.has_scanned_server {
                    self.unsupported.insert(loss);
                } else {
                    warnings.add(None, &loss);
                }
            }
            self.indexes.extend(indexes);
            self.unsupported.extend(unsupported);
        }
        if self.has_served_indexes && !is_any_seen {
            let loss = "the source's snapshot has search indexes, but FT._LIST shows none";
            self.unsupported.insert(loss.to_owned());
        }
    }
}

/// The sentence on a server that answers `FT._LIST` with this error.
pub(super) fn unlisted_indexes(error: &str) -> String {
    format!("no indexes are copied, since FT._LIST fails: {error}")
}

/// The indexes in a file that Flotilla has written; `None` unless all are understood.
fn decode_indexes(bytes: &[u8]) -> Option<Indexes> {
    let mut metadata = Metadata::default();
    metadata.replace(Args::parse(bytes).ok()?).ok()?;
    let indexes = Indexes::of(&metadata);
    (indexes.definitions.len() == metadata.indexes().count()).then_some(indexes)
}
