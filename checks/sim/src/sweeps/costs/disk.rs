//! A disk in memory that never fails. The disk keeps copies, so it shares no memory with its node.

use std::collections::{BTreeMap, BTreeSet};

use flotilla_node::{Boot, Durability, Event, Options, Output, ReadChunk, Secrets};
use flotilla_node::{SnapshotChunk, WriteBatch};
use flotilla_raft::{Entry, EntryKind, HardState, Payload, Recovered, SnapshotMeta};
use flotilla_shard::{Layout, META, NodeId, ShardId};

use super::meter::Account;
use crate::layout::address;

#[derive(Debug, Default)]
pub(super) struct Disk {
    node_state: Option<Vec<u8>>,
    shards: BTreeMap<ShardId, StoredShard>,
}

#[derive(Debug, Default)]
struct StoredShard {
    hard_state: HardState,
    snapshot: Snapshot,
    unfinished: Snapshot,
    entries: Vec<Entry>,
}

#[derive(Debug, Default)]
struct Snapshot {
    meta: SnapshotMeta,
    chunks: Vec<SnapshotChunk>,
}

impl Disk {
    pub(super) fn write(&mut self, batch: &WriteBatch) -> Event<'static> {
        if batch.node_state.is_some() {
            self.node_state.clone_from(&batch.node_state);
        }
        for (shard, write) in &batch.writes {
            let stored = self.shard(*shard);
            stored.hard_state = write.hard_state;
            // The only voter of a shard never replaces an entry.
            stored.entries.extend(write.entries.iter().map(copy_of));
        }
        Event::Written { sequence: batch.sequence, durable_through: batch.sequence }
    }

    /// Carries out an output that concerns the disk, and returns the answer.
    pub(super) fn carry_out(
        &mut self,
        output: &Output,
        account: &mut Account,
    ) -> Option<Event<'static>> {
        match *output {
            Output::SnapshotBegin { shard, ref meta, ref upon } => {
                let meta = (**meta).clone();
                let index = meta.index;
                self.shard(shard).unfinished = Snapshot { meta, chunks: Vec::new() };
                upon.is_some().then_some(Event::SnapshotReused { shard, index, slots: Vec::new() })
            }
            Output::SnapshotAppend { shard, ref chunk } => {
                self.shard(shard).unfinished.chunks.push(chunk.clone());
                Some(Event::SnapshotAppended { shard })
            }
            Output::SnapshotFinish { shard } => {
                let stored = self.shard(shard);
                stored.snapshot = std::mem::take(&mut stored.unfinished);
                let index = stored.snapshot.meta.index;
                stored.entries.retain(|entry| entry.index > index);
                Some(Event::SnapshotStored { shard, index })
            }
            Output::SnapshotRead { shard, index, number } => {
                let chunks = &self.shard(shard).snapshot.chunks;
                let chunk = account.book(|| chunks.get(number as usize).cloned());
                let result = Ok(ReadChunk { digest: 0, chunks: chunks.len() as u32, chunk });
                Some(Event::SnapshotChunk { shard, index, number, result })
            }
            Output::ReadEntries { shard, from, bytes } => {
                let mut sum = 0;
                let rest = self.shard(shard).entries.iter().skip_while(|it| it.index < from);
                let wanted = rest.take_while(|entry| {
                    let is_wanted = sum <= bytes;
                    sum += entry.payload.len() as u64;
                    is_wanted
                });
                let entries = account.book(|| wanted.map(copy_of).collect());
                Some(Event::EntriesRead { shard, from, entries })
            }
            _ => None,
        }
    }

    fn shard(&mut self, shard: ShardId) -> &mut StoredShard {
        self.shards.entry(shard).or_default()
    }

    /// The start of a cluster's only node from this disk. As in the server, the payloads of the
    /// data shards stay on the disk until the node asks for them.
    pub(super) fn boot(&self, shards: usize) -> Boot {
        let outline = |shard: ShardId, entry: &Entry| match entry.kind {
            EntryKind::Normal if shard != META => Entry { payload: Payload::default(), ..*entry },
            _ => copy_of(entry),
        };
        let recovered = |shard: ShardId, stored: &StoredShard| Recovered {
            hard_state: stored.hard_state,
            snapshot: stored.snapshot.meta.clone(),
            entries: stored.entries.iter().map(|entry| outline(shard, entry)).collect(),
            damaged: Vec::new(),
        };
        Boot {
            layout: Layout::local(&[address(0)], shards, 1).expect("one node fits"),
            me: NodeId(1),
            node_state: self.node_state.clone(),
            shards: self.shards.iter().map(|(shard, it)| (*shard, recovered(*shard, it))).collect(),
            lost: BTreeMap::new(),
            incomplete: false,
            durable_through: 0,
            stateless: BTreeSet::new(),
            storage_id: [1; 16],
            nonce: 1,
            secrets: Secrets::new([0; 32]),
            seed: 1,
            cluster_port: 0,
            http_port: 0,
            durable: Durability::Yes,
            crash_notes: std::sync::Arc::default(),
            options: Options::default(),
        }
    }
}

fn copy_of(entry: &Entry) -> Entry {
    Entry { payload: Payload::new(entry.payload.bytes().to_vec()), ..*entry }
}
