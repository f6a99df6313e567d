//! The keys and databases that a write may change, for the rules that concern only some of them: an
//! import of a selection (P31), and the quota of a database.

use super::{Flag, Role, Route, Spec};
use crate::args::Args;
use crate::cache_settings::database_in;
use crate::keyspace::DATABASES;
use crate::scripts::key_in_other_database;
use crate::selection::Selection;

/// The sides of a selection on which a command may change keys.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Reach {
    /// Whether a key of the selection, or its importer's marker, may change.
    pub inside: bool,
    /// Whether any other key may change.
    pub outside: bool,
}

impl Spec {
    /// The keys that a write may change, each with its database.
    pub fn written_keys<'a>(&self, args: Args<'a>) -> Vec<(u8, &'a [u8])> {
        let other = key_in_other_database(args);
        if self.role == Role::Copy && other.is_some() {
            return other.into_iter().collect();
        }
        // Some writes, such as `XREADGROUP`, declare that they only read their keys.
        let names_written = self.key_uses(args).any(|(.., used)| used.writes);
        let written = self.key_uses(args).filter(|(.., used)| used.writes || !names_written);
        written.map(|(_, key, _)| (args.database(), key)).chain(other).collect()
    }

    /// Where a client's command may change keys.
    pub fn reach(&self, args: Args<'_>, selection: &Selection) -> Reach {
        let mut reach = Reach::default();
        if !self.has(Flag::Write) || self.is_own() {
            return reach;
        }
        for (database, key) in self.written_keys(args) {
            let is_inside = selection.reserves(database, key);
            reach.inside |= is_inside;
            reach.outside |= !is_inside;
        }
        for database in self.replaced_databases(args) {
            reach.inside |= selection.has_database(database);
            reach.outside |= !selection.has_all_of(database);
        }
        reach
    }

    /// The database to which a command on keys may add data.
    pub fn grown_database(&self, args: Args<'_>) -> Option<u8> {
        if matches!(self.role, Role::Move | Role::Copy)
            && let Some((database, _)) = key_in_other_database(args)
        {
            return Some(database);
        }
        (self.has(Flag::DenyOom) && self.has_keys()).then(|| args.database())
    }

    /// The databases that a write empties or swaps.
    fn replaced_databases(&self, args: Args<'_>) -> Vec<u8> {
        match (self.role, self.route) {
            (Role::FlushAll, _) => (0..DATABASES).collect(),
            (Role::FlushDatabase, _) => vec![args.database()],
            (_, Route::EveryShard(_)) => args.iter().skip(1).filter_map(database_in).collect(),
            _ => Vec::new(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::args::ArgsBuf;
    use crate::command::{all, entry_of};

    #[test]
    fn reach_follows_the_written_keys() {
        let selection = Selection::new([&b"in*"[..]], Some(0)).expect("the pattern is short");
        for (line, inside, outside) in [
            ("GET in", false, false),
            ("SET in 1", true, false),
            ("SET {flotilla.import} 1", true, false),
            ("MSET out 1 in 1", true, true),
            ("SUNIONSTORE out in", false, true),
            ("SORT in STORE out", false, true),
            ("RENAME in out", true, true),
            ("LMOVE in out LEFT LEFT", true, true),
            ("SMOVE in out a", true, true),
            ("COPY in in DB 1", false, true),
            ("MOVE in 1", true, true),
            ("XREADGROUP GROUP g c STREAMS in >", true, false),
            ("FLUSHDB", true, true),
            ("SWAPDB 1 2", false, true),
            ("SWAPDB 1 0", true, true),
            ("FUNCTION FLUSH", false, false),
        ] {
            let args =
                ArgsBuf::from_slices(&line.split(' ').map(str::as_bytes).collect::<Vec<_>>());
            let spec = entry_of(args.as_args()).expect("the command exists");
            assert_eq!(spec.reach(args.as_args(), &selection), Reach { inside, outside }, "{line}");
        }
    }

    #[test]
    fn only_known_writes_go_to_every_shard() {
        let writes = all().filter(|spec| spec.has(Flag::Write) && spec.merge_of_shards().is_some());
        assert_eq!(writes.map(|it| it.name).collect::<Vec<_>>(), ["swapdb", "flushall", "flushdb"]);
    }
}
