//! The last commands that control the clients of all nodes, such as `CLIENT KILL` (P19).
//!
//! Each command is a record of the metadata, so no node serves without having run the command. Only
//! nodes interpret a command's bytes. A record's bytes begin with its position: the version of
//! its kind after the change that has stored the record.
//!
//! | record | name | stays |
//! |---|---|---|
//! | a command that runs once | its position, 8 bytes, big-endian | for [`CONTROLS_KEPT`] positions |
//! | a node's `MONITOR` | the node's number, 4 bytes | until that node's next one |

use flotilla_shard::NodeId;

use super::{Kind, Metadata, MetadataChange};
use crate::args::ArgsBuf;
use crate::internal::Internal;

/// A node that lags by more positions has missed a command.
pub const CONTROLS_KEPT: u64 = 256;
/// The most bytes of all records. Nodes limit a command to far less than its part of these.
pub(super) const CONTROLS_BYTES_MAX: usize = 32 << 20;

/// Builds the request that stores a command. The command of a `monitoring` node replaces that
/// node's earlier one.
pub fn store_control(command: &[u8], monitoring: Option<NodeId>) -> ArgsBuf {
    let name = monitoring.map_or_default(|node| node.0.to_be_bytes().to_vec());
    Internal::StoreControl.encode([&name, command])
}

impl Metadata {
    /// Stores a command, and drops the oldest one. An empty name stands for the record's position.
    pub(crate) fn add_control(&mut self, name: &[u8], command: &[u8]) -> Result<(), String> {
        let position = self.last_control() + 1;
        let position_name = position.to_be_bytes();
        let name = if name.is_empty() { &position_name } else { name };
        let record = [&position_name, command].concat();
        let oldest_name = position.saturating_sub(CONTROLS_KEPT).to_be_bytes();
        let changes = [MetadataChange::Delete(&oldest_name), MetadataChange::Set(name, &record)];
        self.change(Kind::CONTROLS, &changes)
    }

    /// The position of the last command that controls clients; 0 if there has been none.
    pub fn last_control(&self) -> u64 {
        self.version_of(Kind::CONTROLS)
    }

    /// The stored commands behind a position, each with its own position, ascending.
    pub fn controls_after(&self, position: u64) -> Vec<(u64, &[u8])> {
        let records = self.iter_of(Kind::CONTROLS).filter_map(|(_, it)| it.split_first_chunk());
        let commands = records.map(|(at, command)| (u64::from_be_bytes(*at), command));
        let mut later: Vec<_> = commands.filter(|(at, _)| *at > position).collect();
        later.sort_unstable();
        later
    }
}
