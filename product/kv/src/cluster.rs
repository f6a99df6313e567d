//! The cluster map: the feature level, the nodes, and the places of replicas. Only the meta shard
//! stores it.
//!
//! A change is a separate entry that holds the whole new map. The change applies only if its
//! version is the next one: of two changes based on the same map, the second does nothing.
//!
//! | bytes | field of such an entry |
//! |---|---|
//! | 1 | format, 2: distinct from the format of [`crate::entry`] |
//! | … | the map ([`ClusterMap::encode`]) |
//!
//! Until the first change the machine stores no map; the founding record implies one. So at feature
//! level 0, the map does not appear in the log, the snapshots or the state hash.

use flotilla_shard::ClusterMap;

use crate::machine::Machine;

/// The first byte of an entry with a map.
const FORMAT: u8 = 2;

/// The payload of an entry that installs this cluster map.
pub fn map_entry(map: &ClusterMap) -> Vec<u8> {
    let mut entry = vec![FORMAT];
    entry.extend(map.encode());
    entry
}

/// The encoded map in an entry, if the entry is a map change.
#[inline]
pub fn map_in(entry: &[u8]) -> Option<&[u8]> {
    entry.split_first().filter(|(format, _)| **format == FORMAT).map(|(_, map)| map)
}

impl Machine {
    /// The cluster map, if this is the meta shard and the map has changed since the founding.
    pub fn cluster_map(&self) -> Option<&ClusterMap> {
        self.cluster_map.as_deref()
    }

    /// Installs the map of an entry, if its version is the next one.
    #[cold]
    pub(crate) fn install_map(&mut self, encoded: &[u8]) {
        let map = ClusterMap::decode(encoded).expect("all nodes can decode the cluster's maps");
        // The map that the founding record implies has version 1.
        let version = self.cluster_map().map_or(1, |map| map.version);
        if map.version == version + 1 {
            self.cluster_map = Some(Box::new(map));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::entry::EntryWriter;
    use crate::machine::Answers;
    use crate::snapshot::{BUDGET_MIN, Restorer};

    fn apply(machine: &mut Machine, entry: &[u8]) {
        let index = machine.applied_index() + 1;
        machine.apply(index, entry, &mut Answers::default()).expect("no checkpoint is named");
    }

    fn restored(machine: &mut Machine) -> Machine {
        machine.start_snapshot();
        let mut restorer = Restorer::new(1);
        loop {
            let mut chunk = Vec::new();
            let complete = machine.walk_snapshot(BUDGET_MIN, &mut chunk).complete;
            restorer.chunk(&chunk).expect("the chunk was just written");
            if complete {
                return restorer.finish().expect("the snapshot is complete");
            }
        }
    }

    #[test]
    fn of_two_changes_of_one_map_the_first_counts() {
        let mut machine = Machine::new(1, &[]);
        let first = ClusterMap { version: 2, level: 1, membership: None };
        apply(&mut machine, &map_entry(&first));
        for other in [
            ClusterMap { version: 2, level: 9, membership: None },
            ClusterMap { version: 4, level: 9, membership: None },
        ] {
            apply(&mut machine, &map_entry(&other));
            assert_eq!(machine.cluster_map(), Some(&first));
        }
        apply(&mut machine, &map_entry(&first.raised()));
        assert_eq!(machine.cluster_map(), Some(&first.raised()));
        assert_eq!(machine.applied_index(), 4);
    }

    #[test]
    fn the_map_is_part_of_the_state_and_of_snapshots() {
        let mut machines = [Machine::new(1, &[]), Machine::new(1, &[])];
        let tick = EntryWriter::new(crate::TABLE_VERSION, 5, None).finish();
        apply(&mut machines[0], &tick);
        apply(&mut machines[1], &tick);
        assert_eq!(machines[0].state_hash(), machines[1].state_hash());
        assert_eq!(restored(&mut machines[0]).cluster_map(), None);
        let map = ClusterMap { version: 2, level: 1, membership: None };
        apply(&mut machines[1], &map_entry(&map));
        assert_ne!(machines[0].state_hash(), machines[1].state_hash());
        let copy = restored(&mut machines[1]);
        assert_eq!(copy.cluster_map(), Some(&map));
        assert_eq!(copy.state_hash(), machines[1].state_hash());
    }
}
