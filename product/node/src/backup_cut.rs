//! Makes the cut of a backup: each shard's leader begins a snapshot at its barrier (P25, P40).
//!
//! The driver asks for the cut, and looks for its outcome in each turn. The backup then fetches the
//! snapshots from the leaders' nodes.

use flotilla_kv::entry::WHOLE_SHARD;
use flotilla_node_base::gate::Gate;
use flotilla_node_coordinator::cut::{CutOutcome, CutReader};
use flotilla_node_requests::Request;
use flotilla_node_shards::cut::{CutSnapshot, snapshot};
use flotilla_shard::ShardId;

use crate::node::Node;

/// Each shard's snapshot, or the reason why the cut has failed.
pub type BackupCut = Result<Vec<(ShardId, CutSnapshot)>, String>;

impl Node {
    /// Begins snapshots of all shards at one cut. The caller must await the outcome from
    /// [`Self::take_backup_cut`] before it asks for another.
    pub fn begin_backup_cut(&mut self) {
        let Self { facts, requests, coordinator, .. } = self;
        if facts.data_shards.is_empty() || !facts.has(Gate::Cuts) {
            let reason = "this node does not know the cluster's shards or its feature level yet";
            self.backup_cut = Some(Err(reason.to_owned()));
            return;
        }
        let reads = facts.all_shards().map(|shard| Request::whole(shard, WHOLE_SHARD, snapshot()));
        coordinator.read_at_cut(facts, requests, CutReader::Backup, reads.collect(), None);
    }

    /// Takes the outcome of [`Self::begin_backup_cut`], once there is one.
    pub fn take_backup_cut(&mut self) -> Option<BackupCut> {
        self.backup_cut.take()
    }

    /// Keeps the leaders' replies for the driver.
    pub(crate) fn on_backup_cut(&mut self, outcome: CutOutcome) {
        let decode = |(shard, reply): (ShardId, Vec<u8>)| {
            let snapshot = CutSnapshot::decode(&reply);
            Ok((shard, snapshot.ok_or_else(|| format!("shard {shard} has sent an invalid reply"))?))
        };
        self.backup_cut = Some(match outcome {
            Ok(replies) => replies.into_iter().map(decode).collect(),
            Err(error) => {
                Err(String::from_utf8_lossy(&error).trim_matches(['-', '\r', '\n']).into())
            }
        });
    }
}
