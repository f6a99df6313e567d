//! Ownership of keys: in every map each slot has one owner, all nodes and replicas that know an
//! epoch agree on its map, and a running node never returns to an earlier epoch (P1, P14).

use std::collections::BTreeMap;

use flotilla_shard::SlotMap;

use crate::clock::Micros;

/// The maps of a run.
#[derive(Debug, Default)]
pub(crate) struct SlotOwnership {
    /// Each map by its epoch, with the time at which it first appeared.
    maps: BTreeMap<u64, (Micros, SlotMap)>,
    /// By machine and boot: the epoch of the node's map, and the sum of all its epochs.
    epochs: BTreeMap<(usize, u64), (u64, u64)>,
}

impl SlotOwnership {
    /// Checks the maps of one boot of a machine, of which the node's own comes first. Returns the
    /// number of maps that were compared.
    pub(crate) fn check<'a, I: Iterator<Item = &'a SlotMap>>(
        &mut self,
        boot: (usize, u64),
        maps: impl Fn() -> I,
        now: Micros,
    ) -> Result<u64, String> {
        let epochs = (maps().next().map_or(0, SlotMap::epoch), maps().map(SlotMap::epoch).sum());
        let before = self.epochs.insert(boot, epochs).unwrap_or_default();
        if epochs.0 < before.0 {
            return Err(format!("its map went from epoch {} to {}", before.0, epochs.0));
        }
        maps().take_while(|_| epochs != before).try_fold(0, |count, map| {
            let is_new = !self.maps.contains_key(&map.epoch());
            let (_, known) = self.maps.entry(map.epoch()).or_insert_with(|| (now, map.clone()));
            if known != map || (is_new && !map.is_complete()) {
                return Err(format!(
                    "its map of epoch {} has a gap, or differs from another",
                    map.epoch()
                ));
            }
            Ok(count + 1)
        })
    }

    pub(crate) fn newest_epoch(&self) -> u64 {
        self.maps.keys().next_back().copied().unwrap_or(0)
    }

    /// The number of committed moves.
    pub(crate) fn moves(&self) -> u64 {
        self.maps.len().saturating_sub(1) as u64
    }

    /// The maps that were in force between two times.
    pub(crate) fn maps_between(
        &self,
        from: Micros,
        to: Micros,
    ) -> impl Iterator<Item = &SlotMap> + Clone {
        let later = || self.maps.values().skip(1);
        let (first, last) =
            (later().filter(|it| it.0 < from).count(), later().filter(|it| it.0 <= to).count());
        self.maps.values().take(last + 1).skip(first).map(|(_, map)| map)
    }
}

#[cfg(test)]
mod tests {
    use flotilla_shard::{ShardId, Slot};

    use super::*;

    #[test]
    fn notices_forks_gaps_and_earlier_epochs() {
        let mut slots = SlotOwnership::default();
        let mut check = |machine, epoch, last, shard| {
            let map =
                SlotMap::new(epoch, vec![(Slot(0), Slot(last), ShardId(shard))]).expect("valid");
            slots.check((machine, 1), || std::iter::once(&map), 0).is_ok()
        };
        assert!(check(0, 2, 16_383, 1) && check(1, 2, 16_383, 1));
        assert!(!check(2, 2, 16_383, 2));
        assert!(!check(3, 3, 16_382, 1));
        assert!(!check(0, 1, 16_383, 1));
    }
}
