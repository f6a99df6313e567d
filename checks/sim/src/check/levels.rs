//! No node is given an entry or a cluster map that its program does not know, and the level rises
//! only once no disk takes such a program (P12, and "Live upgrades" there).

use flotilla_kv::EntryView;
use flotilla_kv::cluster::map_in;
use flotilla_kv::command::{entry_of, table_version};
use flotilla_node::WriteBatch;
use flotilla_raft::EntryKind;
use flotilla_shard::{ClusterMap, MemberState, NodeId};
use flotilla_storage::{MemoryDisk, examine};

use super::View;
use crate::machine::Machine;

/// Checks all entries that a node writes. Its program knows this level and the one below.
pub(crate) fn check(batch: &WriteBatch, known: u8) -> Result<(), String> {
    let entries = batch.writes.iter().flat_map(|(_, write)| &write.entries);
    for entry in entries.filter(|entry| entry.kind == EntryKind::Normal) {
        let payload = entry.payload.bytes();
        let of = |what| format!("knows feature level {known} and is given {what}");
        if let Some(map) = map_in(payload) {
            let map = ClusterMap::decode(map).map_err(|error| error.to_string())?;
            if map.level > known {
                return Err(of(format!("a cluster map of level {}", map.level)));
            }
        } else if let Some(&version) = payload.get(1) {
            let version = u16::from(version);
            if version > table_version(known) {
                return Err(of(format!("an entry of version {version}")));
            }
            let chunks = EntryView::parse(payload).into_iter().flat_map(|entry| entry.chunks());
            for args in chunks.flat_map(|chunk| chunk.commands()).map(|command| command.args) {
                if let Some(spec) = entry_of(args).filter(|spec| spec.level_of(args) > known) {
                    return Err(of(format!("a later form of {}", spec.name)));
                }
            }
        }
    }
    Ok(())
}

/// Whether a program that lacks `level` would refuse this disk after a power loss. A blank disk
/// passes, since all peers refuse its node.
pub(crate) fn refuses_older(disk: &MemoryDisk, level: u8) -> bool {
    let mut disk = disk.clone();
    disk.crash(0);
    let Ok(lane) = examine(&mut disk) else { return true };
    let state = lane.node_state.map(|state| String::from_utf8_lossy(&state).into_owned());
    state.is_none_or(|state| state.contains(&format!(r#""least_level":{level}"#)))
}

/// Checks that no founder's disk accepts a program that lacks the level which machine `at` uses.
pub(crate) fn check_disks(view: View<'_>, at: usize, level: u8) -> Result<(), String> {
    let Some(process) = &view.machines[at].process else { return Ok(()) };
    let takes_older = |(machine, number): (&Machine, u32)| {
        let is_as_it_was =
            !machine.ever_damaged && !machine.damaged && !machine.lying && machine.away.is_none();
        let has_left = process.node.members().state_of(NodeId(number)) == MemberState::Left;
        is_as_it_was && !has_left && !refuses_older(&machine.disk, level)
    };
    let founders = &view.machines[..view.config.layout.nodes.len()];
    if let Some(other) = founders.iter().zip(1..).position(takes_older) {
        return Err(format!(
            "node {} uses feature level {level}, and the disk of node {} takes a program that \
                 does not know it",
            at + 1,
            other + 1
        ));
    }
    Ok(())
}
