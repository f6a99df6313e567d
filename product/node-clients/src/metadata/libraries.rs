//! The [unclaimed](super::unclaimed) loads and deletions of function libraries.
//!
//! A cluster client sends `FUNCTION LOAD` to every node, and all but the first would fail with
//! `already exists`. On the cluster port, a command that claims the change gets a success instead.
//!
//! `mod.rs` calls [`LibraryChanges::follow`] for each new version, and [`LibraryChanges::claim`]
//! once a client's command has its outcome.
//!
//! Invariant: a load is claimed only by the same code, so no client gets a success for a library
//! with other code. Each change is claimed at most once on a node.

use std::collections::BTreeMap;

use flotilla_kv::command::{Role, entry_of};
use flotilla_kv::functions::{libraries_in_dump, library_hashes};
use flotilla_kv::{Args, Metadata, MetadataKind};
use flotilla_lua::{library_name, sha1};
use flotilla_resp::encode;

use super::unclaimed::Unclaimed;

/// The libraries as this node has last seen them, and their changes.
#[derive(Debug, Default)]
pub(super) struct LibraryChanges {
    /// The version of the functions at the last `follow`.
    version: u64,
    /// The SHA-1 of each library's code, by the library's name.
    hashes: BTreeMap<String, [u8; 20]>,
    /// The unclaimed loads, each with the SHA-1 of its code.
    loaded: Unclaimed<[u8; 20]>,
    /// The unclaimed deletions. A library may be in `loaded` too, since a client may delete and
    /// load it at each node independently.
    deleted: Unclaimed<()>,
}

impl LibraryChanges {
    /// Notes the changes since the last call.
    pub(super) fn follow(&mut self, metadata: &Metadata) {
        let version = metadata.version(MetadataKind::Functions);
        if std::mem::replace(&mut self.version, version) == version {
            return;
        }
        let mut before = std::mem::replace(&mut self.hashes, library_hashes(metadata).collect());
        for (name, hash) in &self.hashes {
            if before.remove(name) != Some(*hash) {
                self.loaded.note(name.as_bytes(), *hash);
            }
        }
        // The libraries that are left over no longer exist.
        for name in before.keys() {
            self.deleted.note(name.as_bytes(), ());
        }
    }

    /// Forgets all changes so far.
    pub(super) fn claim_all(&mut self) {
        self.loaded.claim_all();
        self.deleted.claim_all();
    }

    /// Claims the changes that a command asks for. If all were unclaimed, returns the reply of the
    /// command that has made them.
    pub(super) fn claim(&mut self, args: Args<'_>, level: u8) -> Option<Vec<u8>> {
        let mut reply = Vec::new();
        match entry_of(args)?.role {
            Role::LoadLibrary => {
                let name = self.claim_load(args.iter().last()?)?;
                encode::bulk(&mut reply, name);
            }
            Role::RestoreLibraries => {
                let codes = libraries_in_dump(args.get(2)?, level)?;
                // A restore with `FLUSH` has asked for the deletion of all other libraries.
                if args.get(3).is_some_and(|policy| policy.eq_ignore_ascii_case(b"flush")) {
                    self.deleted.claim_all();
                }
                let claimed = codes.iter().filter_map(|code| self.claim_load(code)).count();
                if claimed < codes.len() || !codes.iter().all(|code| self.is_stored(code)) {
                    return None;
                }
                encode::ok(&mut reply);
            }
            Role::DeleteLibrary => {
                self.deleted.claim(args.get(2)?)?;
                encode::ok(&mut reply);
            }
            // A flush succeeds at every node anyway, and outdates all earlier changes.
            Role::FlushLibraries => {
                self.claim_all();
                encode::ok(&mut reply);
            }
            _ => return None,
        }
        Some(reply)
    }

    /// Whether the cluster has a library with exactly this code.
    fn is_stored(&self, code: &[u8]) -> bool {
        library_name(code).is_ok_and(|name| self.hashes.get(&name) == Some(&sha1(code)))
    }

    /// Claims the load of exactly this code, and returns the library's name.
    fn claim_load(&mut self, code: &[u8]) -> Option<String> {
        let name = library_name(code).ok()?;
        if *self.loaded.get(name.as_bytes())? != sha1(code) {
            return None;
        }
        self.loaded.claim(name.as_bytes());
        Some(name)
    }
}
