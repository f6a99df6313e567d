//! A backlog has exactly the effects of its entries (P38).
//!
//! - The effects of an entry, replayed on the table before it, give the table after it. Only
//!   what has expired may leave the replay before the table purges it.
//! - All replicas record the same bytes for an entry.
//! - After a trim or a snapshot, a backlog still has every entry that its span promises.

use std::collections::BTreeMap;

use flotilla_kv::changes::{NUMBERS_ITEM_BYTES, numbers_in};
use flotilla_kv::command::table_version;
use flotilla_kv::feed::{Cursor, Tag, take_item};
use flotilla_kv::{EntryView, Machine, Replay, TransactionId};
use flotilla_rdb::Piece;
use flotilla_shard::Slot;

use super::copies::{apply, contents_of_file, difference, file_of, load};
use crate::trace::digest_of;

/// Each entry pays for the comparison of this many bytes. So a small table is compared after each
/// change, and a large one after several.
const COMPARED_BYTES_PER_ENTRY: u64 = 1 << 10;

/// The true backlog of one shard.
#[derive(Debug, Default)]
pub(super) struct BacklogCheck {
    /// The last entry that any replica has applied.
    applied: u64,
    /// A hash of each entry's effects, if the entry has any.
    effects: BTreeMap<u64, u64>,
    /// The entries with which the shard has begun a backlog.
    starts: Vec<u64>,
    /// Whether an entry has asked to stop the present backlog. The command may wait for locks.
    may_stop: bool,
    /// Whether the shard has had an entry whose effects may lack some state of streams.
    has_inexact_entry: bool,
    /// `None` while the shard has no backlog.
    replayed: Option<Replayed>,
    /// By machine: the entry that its replica has applied last, and the start of its span then.
    replicas: BTreeMap<usize, (u64, u64)>,
}

/// A copy of a table that has since changed only by the effects.
#[derive(Debug)]
struct Replayed {
    keys: Replay,
    generation: u32,
    ahead_ms: u64,
    /// The open transactions that were prepared under an earlier offset.
    prepared_earlier: Vec<TransactionId>,
    /// The table's digest at the last comparison, and the number of changes since then.
    digest: u64,
    changes: u64,
}

impl BacklogCheck {
    /// Checks a machine's table after an entry. Returns whether a replay was compared with it.
    pub(super) fn on_applied(
        &mut self,
        machine: usize,
        table: &Machine,
        entry: &[u8],
    ) -> Result<bool, String> {
        let index = table.applied_index();
        let is_new = index > self.applied;
        self.applied = self.applied.max(index);
        let exact_version = table_version(flotilla_shard::FEATURE_LEVEL);
        self.has_inexact_entry |=
            EntryView::parse(entry).is_ok_and(|it| it.version < exact_version);
        let Some(span) = table.backlog_span() else {
            if is_new {
                self.replayed = None;
            }
            return Ok(false);
        };
        self.may_stop |= is_new && asks_to_stop(entry);
        let is_compared = is_new && self.record(table)?;
        let before = self.replicas.insert(machine, (index, span.first));
        let from = if before == Some((index - 1, span.first)) { index } else { span.first };
        self.compare_from(table, from.max(span.first))?;
        Ok(is_compared)
    }

    /// Takes the effects of the first replica that applies an entry.
    fn record(&mut self, table: &Machine) -> Result<bool, String> {
        let index = table.applied_index();
        let effects = read_from(table, index)?;
        self.effects.extend(hashes_of(&effects)?);
        // One entry may end a backlog, and begin another one for a new reader.
        let has_begun_anew = self.may_stop
            && table.backlog_opened_at() == Some(index)
            && read_from(table, 0).is_ok_and(|all| all == effects);
        if !has_begun_anew && let Some(replayed) = &mut self.replayed {
            return replayed.follow(table, &effects, !self.has_inexact_entry);
        }
        self.starts.push(index);
        self.may_stop = false;
        self.replayed = Some(Replayed::of(table)?);
        Ok(false)
    }

    fn compare_from(&self, table: &Machine, from: u64) -> Result<(), String> {
        let index = table.applied_index();
        let start = self.starts.iter().rfind(|start| **start <= index).copied().unwrap_or(0);
        let expected = self.effects.range(from.max(start)..).take_while(|(at, _)| **at <= index);
        let expected: Vec<(u64, u64)> = expected.map(|(at, hash)| (*at, *hash)).collect();
        let found = hashes_of(&read_from(table, from)?)?;
        if found == expected {
            return Ok(());
        }
        Err(format!("after entry {index}, its backlog has {found:?} instead of {expected:?}"))
    }
}

impl Replayed {
    fn of(table: &Machine) -> Result<Self, String> {
        Ok(Self {
            keys: load(&file_of(|file| table.write_to(file))).map_err(|error| error.to_string())?,
            generation: table.generation(Slot(0)),
            ahead_ms: table.ahead_ms(),
            prepared_earlier: Vec::new(),
            digest: table.keys_digest(),
            changes: 0,
        })
    }

    /// Replays the effects of the table's last entry. Returns whether the two were compared.
    fn follow(
        &mut self,
        table: &Machine,
        mut effects: &[u8],
        is_exact: bool,
    ) -> Result<bool, String> {
        // Keys move between shards without effects, and a new offset shifts all expiries.
        let has_moved = self.generation != table.generation(Slot(0));
        let is_shifted = self.ahead_ms != table.ahead_ms();
        // A commit runs at the time of its preparation, so a shift since then covers its keys too.
        let open = || table.open_transactions().map(|transaction| transaction.id);
        let ends_earlier = self.prepared_earlier.iter().any(|id| open().all(|open| open != *id));
        if has_moved || is_shifted || ends_earlier {
            let earlier = open().filter(|id| is_shifted || self.prepared_earlier.contains(id));
            *self = Self { prepared_earlier: earlier.collect(), ..Self::of(table)? };
            return Ok(false);
        }
        let mut has_changed = self.digest != table.keys_digest();
        while let Some((tag, words)) = take_item(&mut effects) {
            match tag {
                Tag::Command | Tag::FieldExpiry | Tag::Databases | Tag::StreamState => {
                    apply(&mut self.keys, words.database(), &words.iter().collect::<Vec<_>>())?;
                    has_changed = true;
                }
                Tag::Loss if is_exact => return Err("an effect loses some state of a key".into()),
                // The readers are told that these effects are not exact.
                Tag::Loss => {
                    *self = Self::of(table)?;
                    return Ok(false);
                }
                _ => {}
            }
        }
        self.changes += u64::from(has_changed);
        if self.changes * COMPARED_BYTES_PER_ENTRY <= table.bytes() {
            return Ok(false);
        }
        self.changes = 0;
        self.digest = table.keys_digest();
        let expected = file_of(|file| table.write_to(file));
        let replayed = file_of(|file| self.keys.write_to(file));
        let now_ms = table.clock_ms().saturating_sub(self.ahead_ms);
        match compare(&replayed, &expected, now_ms, is_exact) {
            None => Ok(true),
            Some(wrong) => {
                Err(format!("by the effects up to entry {}, {wrong}", table.applied_index()))
            }
        }
    }
}

/// Describes a key in which the files of a replay and of its table differ.
///
/// The effects of a command delete the expired parts of all keys that it names. If the command
/// changes only some of these keys, the table keeps the expired parts of the others until a purge.
fn compare(replayed: &[u8], table: &[u8], now_ms: u64, is_exact: bool) -> Option<String> {
    let has_effects = |piece: &Piece<'_>| match piece {
        // The records of `XADD IDMP` lapse without an effect. The archive's checker compares them.
        Piece::Record(..) => false,
        Piece::Window { .. } | Piece::Messages { .. } => is_exact,
        _ => true,
    };
    let replayed = contents_of_file(replayed, has_effects);
    let mut expected = contents_of_file(table, has_effects);
    if replayed == expected {
        return None;
    }
    let has_expired = |at_ms: Option<u64>| at_ms.is_some_and(|at_ms| at_ms <= now_ms);
    let with_live_fields = contents_of_file(table, |piece| match piece {
        Piece::Field(_, at_ms) => !has_expired(*at_ms),
        _ => has_effects(piece),
    });
    expected.retain(|key, (parts, at_ms)| {
        let (live_parts, _) = &with_live_fields[key];
        let Some((replayed_parts, _)) = replayed.get(key) else {
            // One part names the key's type.
            let has_lost_all_fields = live_parts.len() == 1 && parts.len() > 1;
            return !has_expired(*at_ms) && !has_lost_all_fields;
        };
        parts.retain(|part| live_parts.contains(part) || replayed_parts.contains(part));
        true
    });
    difference(&replayed, &expected, 0)
}

/// Whether an entry has the command that ends a backlog.
fn asks_to_stop(entry: &[u8]) -> bool {
    let Ok(entry) = EntryView::parse(entry) else { return false };
    let mut commands = entry.chunks().flat_map(|chunk| chunk.commands());
    commands.any(|command| command.args.get(1) == Some(b"backlog_stop"))
}

/// The bytes of a backlog from an entry on.
fn read_from(table: &Machine, index: u64) -> Result<Vec<u8>, String> {
    let mut bytes = Vec::new();
    let take = &mut |piece: &[u8]| bytes.extend_from_slice(piece);
    match table.read_backlog((Cursor::in_entry(index, 0), 0), usize::MAX, take) {
        Some(_) => Ok(bytes),
        None => Err(format!("its backlog can't be read from entry {index} on")),
    }
}

/// The index of each entry in these bytes, with a hash of its effects.
fn hashes_of(mut bytes: &[u8]) -> Result<Vec<(u64, u64)>, String> {
    let mut hashes = Vec::new();
    while !bytes.is_empty() {
        let head = take_item(&mut { bytes }).and_then(|(_, words)| numbers_in(words));
        let [index, length] = head.ok_or("its backlog has effects without an entry")?;
        let entry = bytes.split_off(..NUMBERS_ITEM_BYTES + length as usize);
        hashes.push((index, digest_of(entry.ok_or("its backlog ends within an entry")?)));
    }
    Ok(hashes)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn file_after(commands: &str) -> Vec<u8> {
        let mut keys = Replay::new(1);
        for command in commands.split(';') {
            let words: Vec<&[u8]> = command.split(' ').map(str::as_bytes).collect();
            apply(&mut keys, 0, &words).expect("the command is valid");
        }
        file_of(|file| keys.write_to(file))
    }

    #[test]
    fn replay_may_lack_only_what_has_expired() {
        for (writes, removal) in [
            ("RPUSH k a;PEXPIREAT k 100", "DEL k"),
            ("HSET k a 1;HPEXPIREAT k 100 FIELDS 1 a", "HDEL k a"),
            ("HSET k a 1 b 2 c 3;HPEXPIREAT k 100 FIELDS 2 a b", "HDEL k a"),
        ] {
            let (whole, less) = (file_after(writes), file_after(&format!("{writes};{removal}")));
            assert_eq!(compare(&less, &whole, 100, true), None, "{writes}");
            assert!(compare(&less, &whole, 99, true).is_some(), "{writes}: removed too early");
            assert!(
                compare(&whole, &less, 100, true).is_some(),
                "{writes}: purged without an effect"
            );
        }
    }
}
