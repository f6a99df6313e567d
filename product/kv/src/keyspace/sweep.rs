//! Purges expired keys while some of them must stay, since an import has paused their expiry (P31).
//!
//! An ordinary purge takes the front of the expiry index. Here any number of kept keys may stand
//! at that front. So the shard *sweeps*: it passes over the due tables in bounded steps, and looks
//! in each only at the keys that have become due since the last sweep. A kept key thus costs one
//! look, however long it stays.
//!
//! A key may get a due time that an earlier sweep has covered, as by `SET … PXAT 1`. So twice a
//! minute, a sweep looks at all due keys.
//!
//! # Invariants
//! - The [`Sweep`] is replicated state, and no step depends on a table's layout. So all replicas
//!   purge the same keys at the same entry.
//! - A sweep waits at a locked key, as an ordinary purge does.

use super::expiry::Expired;
use super::item::ItemView;
use super::{Keyspace, LockedKey, TableId};

/// The least time between the starts of two sweeps. Redis looks for expired keys as often.
const SWEEP_EVERY_MS: u64 = 100;
/// The first sweep in each period of this length looks at all due keys.
const FULL_SWEEP_EVERY_MS: u64 = 30_000;

/// The progress of the running sweep, or the times of the last one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Sweep {
    /// The sweep covers the keys that are due after the first time, and not after the second.
    after_ms: u64,
    until_ms: u64,
    /// `None` once the sweep has ended.
    cursor: Option<Cursor>,
}

/// The next place in both levels of the expiry index.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Cursor {
    /// A table's earliest due time, and the table.
    table: (u64, TableId),
    /// A due time and a key's hash in that table.
    key: (u64, u64),
}

impl Sweep {
    /// The time from which the next step can be taken.
    pub(crate) fn next_step_ms(&self) -> u64 {
        if self.cursor.is_some() { self.until_ms } else { self.until_ms + SWEEP_EVERY_MS }
    }

    /// Encodes the two times, and then the cursor if there is one, as little-endian numbers.
    pub(crate) fn to_bytes(self) -> Vec<u8> {
        let cursor = self
            .cursor
            .map(|Cursor { table, key }| [table.0, table.1.number().into(), key.0, key.1]);
        let numbers =
            [self.after_ms, self.until_ms].into_iter().chain(cursor.into_iter().flatten());
        numbers.flat_map(u64::to_le_bytes).collect()
    }

    /// Decodes the result of [`Sweep::to_bytes`].
    pub(crate) fn from_bytes(bytes: &[u8]) -> Option<Self> {
        let mut numbers = bytes.as_chunks().0.iter().copied().map(u64::from_le_bytes);
        let after_ms = numbers.next()?;
        let until_ms = numbers.next()?;
        let mut cursor = || {
            let table = (numbers.next()?, TableId::of_number(numbers.next()? as u32)?);
            Some(Cursor { table, key: (numbers.next()?, numbers.next()?) })
        };
        Some(Self { after_ms, until_ms, cursor: cursor() })
    }

    /// The sweep that follows this one.
    fn successor(self, now_ms: u64) -> Self {
        let is_full = now_ms / FULL_SWEEP_EVERY_MS != self.until_ms / FULL_SWEEP_EVERY_MS;
        let after_ms = if is_full { 0 } else { self.until_ms };
        let cursor = Cursor { table: (0, TableId::new(0, 0)), key: (after_ms + 1, 0) };
        Self { after_ms, until_ms: now_ms, cursor: Some(cursor) }
    }
}

impl Keyspace {
    /// Looks at up to `at_most` due keys and tables, and purges the keys unless they are kept.
    /// `is_kept` gets a key's database and name. Returns the new progress.
    pub(crate) fn sweep(
        &mut self,
        mut sweep: Sweep,
        now_ms: u64,
        at_most: usize,
        is_kept: &dyn Fn(u8, &[u8]) -> bool,
        is_locked: &dyn Fn(LockedKey) -> bool,
    ) -> Sweep {
        let has_due_key = self.next_expiry_ms().is_some_and(|due_ms| due_ms <= now_ms);
        if sweep.cursor.is_none() && has_due_key && now_ms >= sweep.next_step_ms() {
            sweep = sweep.successor(now_ms);
        }
        for _ in 0..at_most {
            let Some(cursor) = sweep.cursor else { break };
            sweep.cursor = self.next_due_table(&sweep, cursor);
            let Some(Cursor { table: (_, at), key: from }) = sweep.cursor else { break };
            let next = self.slots.get(at).and_then(|table| table.due_from(from).next());
            let Some((due_ms, hash)) = next.filter(|(due_ms, _)| *due_ms <= sweep.until_ms) else {
                sweep.cursor = sweep.cursor.map(|it| it.after_table(sweep.after_ms));
                continue;
            };
            let database = self.database_of(at.database());
            let items = self.slots.with_hash(at, &self.hasher, hash);
            let due =
                items.filter(|it| it.due_ms() == Some(due_ms) && !is_kept(database, it.key()));
            // Keys with the same hash come in the order of the table's layout.
            let Some(item) = due.min_by_key(ItemView::key) else {
                sweep.cursor = sweep.cursor.map(|it| it.after_key(due_ms, hash));
                continue;
            };
            if is_locked((at.slot().0, hash)) {
                break;
            }
            let key = item.key().to_vec();
            let expired = Expired::of(&self.hasher, &item, now_ms);
            if expired != Expired::SomeFields {
                self.change(at, |mut change| change.remove_item(hash, &key));
            }
            self.finish_purge(at, &key, expired, now_ms);
        }
        sweep
    }

    /// The cursor at the first due table from its own on. A table that has lost its earliest key
    /// stands further back in the index, and is met again there.
    fn next_due_table(&self, sweep: &Sweep, cursor: Cursor) -> Option<Cursor> {
        let table = *self.earliest.range(cursor.table..).next()?;
        if table.0 > sweep.until_ms {
            return None;
        }
        Some(if table == cursor.table {
            cursor
        } else {
            Cursor { table, key: (sweep.after_ms + 1, 0) }
        })
    }
}

impl Cursor {
    fn after_table(self, after_ms: u64) -> Self {
        let (earliest_ms, at) = self.table;
        let next = TableId::of_number(at.number() + 1);
        let table = next.map_or((earliest_ms + 1, TableId::new(0, 0)), |at| (earliest_ms, at));
        Self { table, key: (after_ms + 1, 0) }
    }

    fn after_key(self, due_ms: u64, hash: u64) -> Self {
        Self { key: hash.checked_add(1).map_or((due_ms + 1, 0), |hash| (due_ms, hash)), ..self }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use flotilla_shard::Slot;

    use super::*;
    use crate::hashing::hash_words;

    /// Against a list of keys: no kept key goes, and each other one goes soon after its time.
    #[test]
    fn sweeps_purge_all_other_keys_in_time() {
        for seed in 0..20 {
            let mut draws = (0..).map(|number| hash_words(seed, number, 0));
            let mut draw = |end: u64| draws.next().expect("the numbers have no end") % end;
            let mut keyspace = Keyspace::new(seed);
            let mut sweep = Sweep::default();
            let mut model = BTreeMap::new();
            for now_ms in (FULL_SWEEP_EVERY_MS - 1_000..).step_by(10).take(200) {
                for _ in 0..draw(4) {
                    let number = draw(300);
                    let at = Slot([0, 1, 2, 16_383][number as usize % 4]);
                    let key = format!("{}{number}", if number < 150 { "kept" } else { "other" });
                    let due_ms = now_ms + 1 + draw(300);
                    keyspace.set(at, key.as_bytes(), b"", Some(due_ms));
                    model.insert(key, (at, due_ms));
                }
                let is_kept = |_, key: &[u8]| key.starts_with(b"kept");
                sweep = keyspace.sweep(sweep, now_ms, 10 + draw(9) as usize, &is_kept, &|_| false);
                assert_eq!(Sweep::from_bytes(&sweep.to_bytes()), Some(sweep));
                for (key, (at, due_ms)) in &model {
                    let is_stored = keyspace.find((*at).into(), key.as_bytes(), 0).is_some();
                    if key.starts_with("kept") || *due_ms > now_ms {
                        assert!(is_stored, "seed {seed}: {key} is lost at {now_ms}");
                    } else if due_ms + 3 * SWEEP_EVERY_MS < now_ms {
                        assert!(!is_stored, "seed {seed}: {key} is left at {now_ms}");
                    }
                }
            }
        }
    }

    #[test]
    fn key_with_a_past_time_goes_in_the_next_full_sweep() {
        let mut keyspace = Keyspace::new(1);
        let step = |keyspace: &mut Keyspace, sweep, now_ms| {
            keyspace.sweep(sweep, now_ms, 99, &|_, key| key == b"kept", &|_| false)
        };
        keyspace.set(Slot(0), b"kept", b"", Some(1));
        let sweep = step(&mut keyspace, Sweep::default(), 1_000);
        keyspace.set(Slot(0), b"late", b"", Some(2));
        step(&mut keyspace, sweep, FULL_SWEEP_EVERY_MS);
        assert_eq!(keyspace.len(), 1);
    }
}
