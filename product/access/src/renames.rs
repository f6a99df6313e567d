//! The commands that `rename-command` has renamed or removed on one node.
//!
//! The node builds this table from its configuration at the start, and replaces a request's name by
//! [`Renames::original_name`] before it admits the request. So shards and logs see only original
//! names. ACL rules also keep naming a command by its original name, as in Redis. Scripts and HTTP
//! requests can't use a renamed command at all (`user.rs`, `http.rs`).
//!
//! Invariant: each name reaches at most one command.

use std::collections::BTreeMap;
use std::fmt;

use flotilla_kv::command::{Spec, by_full_name, find};
use thiserror::Error;

use crate::missing_commands::is_missing;

/// The renamed commands. A new name is a secret, so the `Debug` output has none.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Renames {
    /// The new name by the original one, both in lower case. An empty name removes the command.
    new_names: BTreeMap<Vec<u8>, Vec<u8>>,
}

/// The reason to refuse a `rename-command`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum RenameError {
    /// No command has the first name.
    #[error("there is no such command, or an earlier line has renamed it")]
    UnknownCommand,
    /// A command has the second name.
    #[error("another command has the new name: choose a different one")]
    NameIsTaken,
}

impl Renames {
    /// Renames the command that has the name `from` after all earlier renames. An empty `to`
    /// removes the command.
    pub fn rename(&mut self, from: &[u8], to: &[u8]) -> Result<(), RenameError> {
        let original = self.original_name(from).ok_or(RenameError::UnknownCommand)?;
        if !to.eq_ignore_ascii_case(from) && self.original_name(to).is_some() {
            return Err(RenameError::NameIsTaken);
        }
        self.new_names.insert(original, to.to_ascii_lowercase());
        Ok(())
    }

    /// The original name of the command that clients reach by `name`, if there is such a command.
    pub fn original_name(&self, name: &[u8]) -> Option<Vec<u8>> {
        // The empty name marks the removed commands, and must reach none of them.
        if name.is_empty() {
            return None;
        }
        let name = name.to_ascii_lowercase();
        if let Some((original, _)) = self.new_names.iter().find(|(_, new)| **new == name) {
            return Some(original.clone());
        }
        // Stock files also remove commands that only Redis has.
        let exists = find(&name).is_some() || (is_missing(&name) && !name.contains(&b'|'));
        (exists && !self.new_names.contains_key(&name)).then_some(name)
    }

    /// Whether all commands have their original names.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.new_names.is_empty()
    }

    /// Whether a command, or the container of a subcommand, has lost its original name.
    pub fn has_renamed(&self, spec: &Spec) -> bool {
        let name = spec.name.split('|').next().unwrap_or_default();
        self.new_names.contains_key(name.as_bytes())
    }

    /// The renamed commands.
    pub(crate) fn commands(&self) -> impl Iterator<Item = &'static Spec> {
        self.new_names.keys().filter_map(|name| by_full_name(name))
    }
}

impl fmt::Debug for Renames {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_list().entries(self.commands().map(|spec| spec.name)).finish()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_line_sees_the_names_that_earlier_lines_have_left() {
        let mut renames = Renames::default();
        for (from, to, outcome) in [
            ("FLUSHALL", "", Ok(())),
            ("flushall", "", Err(RenameError::UnknownCommand)),
            ("", "back", Err(RenameError::UnknownCommand)),
            ("MIGRATE", "", Ok(())),
            ("config|set", "", Err(RenameError::UnknownCommand)),
            ("keys", "GET", Err(RenameError::NameIsTaken)),
            ("keys", "first", Ok(())),
            ("First", "flushall", Ok(())),
        ] {
            assert_eq!(renames.rename(from.as_bytes(), to.as_bytes()), outcome, "{from} {to}");
        }
        assert_eq!(renames.original_name(b"FLUSHALL"), Some(b"keys".to_vec()));
        assert_eq!(renames.original_name(b"keys"), None);
        assert_eq!(renames.original_name(b"first"), None);
    }
}
