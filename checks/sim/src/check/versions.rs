//! A read over several shards skips its second round only if no key has changed (P16).
//!
//! - The mark of a part exceeds each index at which a key of that part had another value.
//! - A read that ends after one round has no mark above the commits from before the read began.

use std::collections::BTreeMap;

use flotilla_kv::execute::read_batch;
use flotilla_kv::{Args, ArgsBuf, Machine};
use flotilla_node::probe::Reply;
use flotilla_raft::Index;
use flotilla_shard::{Slot, slot_of};

use crate::trace::digest_of;

/// Larger values are not compared, for the cost.
const ELEMENTS_MAX: usize = 200;

/// The keys and the reads of one shard.
#[derive(Debug, Default)]
pub(super) struct Versions {
    /// The last value in a read batch, by machine, database and key.
    seen: BTreeMap<(usize, u8, Vec<u8>), Seen>,
    /// The highest commit at the start of each read, by machine and number.
    began: BTreeMap<(usize, u64), Index>,
}

#[derive(Clone, Copy, Debug)]
struct Seen {
    index: u64,
    digest: u64,
}

impl Versions {
    pub(super) fn on_began(&mut self, machine: usize, number: u64, committed: Index) {
        self.began.insert((machine, number), committed);
    }

    /// Checks one mark of a read that ends after one round.
    pub(super) fn on_unvalidated(
        &self,
        machine: usize,
        number: u64,
        mark: &[u8],
    ) -> Result<(), String> {
        let version = mark.try_into().map(u64::from_le_bytes).ok();
        let committed = self.began.get(&(machine, number));
        match version.zip(committed) {
            Some((version, committed)) if version <= committed.0 => Ok(()),
            _ => Err(format!(
                "a read that began at {committed:?} ends after one round with the mark {version:?}"
            )),
        }
    }

    /// Checks the marks in a reply, if that answers a read batch. Returns the number of keys that
    /// have changed.
    pub(super) fn on_reply(&mut self, machine: usize, reply: Reply<'_>) -> Result<u64, String> {
        let Reply { args, table, mut bytes, .. } = reply;
        if !is_read_batch(args) || read_batch::take_index(&mut bytes).is_none() {
            return Ok(0);
        }
        let words: Vec<&[u8]> = args.iter().skip(2).collect();
        let (keys, _) = words.as_chunks::<2>();
        let mut changes = 0;
        for part in keys.split_inclusive(|[_, word]| *word != b"+") {
            let Some((mark, _)) = read_batch::next_part(&mut bytes) else { continue };
            let version = u64::from_le_bytes(mark);
            for [key, _] in part {
                let Some(index) = self.changed_after(machine, table, args.database(), key) else {
                    continue;
                };
                if version <= index {
                    let key = key.escape_ascii();
                    return Err(format!("{key} has the mark {version}, and changed after {index}"));
                }
                changes += 1;
            }
        }
        Ok(changes)
    }

    /// Records a key's value. Returns the index at which the key was last seen, if it has changed.
    fn changed_after(
        &mut self,
        machine: usize,
        table: &Machine,
        database: u8,
        key: &[u8],
    ) -> Option<u64> {
        let mut dump = ArgsBuf::from_slices(&[b"DUMP", key]);
        dump.set_database(database);
        let place = (slot_of(key).0, table.generation(Slot(0)));
        let mut value = Vec::new();
        table.try_read(dump.as_args(), place, table.clock_ms(), ELEMENTS_MAX, &mut value)?;
        let now = Seen { index: table.applied_index(), digest: digest_of(&value) };
        let before = self.seen.insert((machine, database, key.to_vec()), now)?;
        (before.digest != now.digest && before.index < now.index).then_some(before.index)
    }
}

fn is_read_batch(args: Args<'_>) -> bool {
    args.name() == Some(b"FLOTILLA") && args.get(1) == Some(b"reads")
}
