//! Restores the moments that an archive offers. Each one counts as a read of all keys (R4).

use std::iter::from_fn;

use flotilla_archive::{Change, ChangeFilter, ChangeId, MomentSearch, TickChanges};
use flotilla_kv::Replay;

use super::{AFTER_ALL, Archive};
use crate::check::copies::{append_only_values, apply, file_of};
use crate::clock::Micros;
use crate::history::FullCopy;

impl Archive {
    /// The moments of a chain from its first base on: after each tick, and in its middle.
    pub(in crate::clients) fn moments(&self, chain: Option<u64>) -> Result<Vec<FullCopy>, String> {
        let (first, ticks) = self.first_base_and_ticks(chain)?;
        // As in a restore, a base with a change from a point on is too new for that point.
        let mut rest = ticks.as_slice();
        let changes = from_fn(|| TickChanges::take(&mut rest)).flat_map(|tick| tick.changes());
        let is_in_base = |it: &Change<'_>| first.indexes.get(&it.shard) >= Some(&it.index);
        let last_in_base = changes.filter(is_in_base).map(|it| it.id).max();
        let mut ticks = ticks.as_slice();
        let mut keys = first.load()?;
        let mut filter = ChangeFilter::new(first.indexes.clone(), 0, AFTER_ALL);
        let mut previous = None;
        let mut moments = Vec::new();
        while let Some(tick) = TickChanges::take(&mut ticks) {
            let is_offered = |end: ChangeId| {
                let mut search = MomentSearch::new(end);
                previous.iter().chain([&tick]).for_each(|tick| search.read(tick));
                search.found == Some(end) && last_in_base < Some(end)
            };
            let middle = tick.changes().count() as u64 / 2;
            _ = filter.read(&tick, |change| {
                if change.id.number == middle && is_offered(change.id) {
                    moments.push(moment_before(change.id, &keys));
                }
                change.commands().try_for_each(|command| {
                    apply(&mut keys, command.database(), &command.iter().collect::<Vec<_>>())
                })
            })?;
            let end = ChangeId::after(tick.head.id);
            if is_offered(end) {
                moments.push(moment_before(end, &keys));
            }
            previous = Some(tick);
        }
        Ok(moments)
    }
}

/// The copy has no times, since the audit of the restores compares moments with real time.
fn moment_before(end: ChangeId, keys: &Replay) -> FullCopy {
    FullCopy {
        name: format!("the archive before the change {end}"),
        began: 0,
        ended: Micros::MAX,
        values: append_only_values(&file_of(|file| keys.write_to(file))),
    }
}
