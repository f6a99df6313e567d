//! Requests for new replicas, and the leader's answer.
//!
//! A node needs a new replica where the cluster map moves a shard to it, and where its replica is
//! *dead*: may have forgotten a vote or an entry (P4). `node-cluster/replace_replica.rs` has the
//! protocol, and `mod.rs` the types of the byte tables.

use flotilla_raft::ReplicaId;
use flotilla_shard::ShardId;

use super::LinkError;
use super::wire::{Reader, put_number};

/// The shards in which a node's replica is missing, is not a member in its role, or is part of a
/// change. The node repeats the packet until no such shard is left.
///
/// | field | |
/// |---|---|
/// | until the end: shard | number, at most 32 bits, ascending |
/// | living | number; 0 for none |
/// | deleted | number |
/// | is_ready | flag |
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AssignmentRequest {
    /// The requests, ascending by shard.
    pub shards: Vec<ReplicaRequest>,
}

/// A node's replica of one shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReplicaRequest {
    /// The shard.
    pub shard: ShardId,
    /// The live replica, if there is one.
    pub living: Option<ReplicaId>,
    /// The last replica that the node has deleted in this boot, or 0: a new id must be higher.
    pub deleted: ReplicaId,
    /// Whether the live replica could vote: its table is loaded, and its node is not stopping. A
    /// learner also needs free disk space.
    pub is_ready: bool,
}

/// A leader's answer: an unused replica id, valid only for the disk at the other end of this
/// connection.
///
/// | field | |
/// |---|---|
/// | shard | number, at most 32 bits |
/// | replica | number, at least 1 |
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReplicaAssignment {
    /// The shard.
    pub shard: ShardId,
    /// The new replica.
    pub replica: ReplicaId,
}

impl AssignmentRequest {
    /// Appends the body of a packet.
    pub fn encode(&self, out: &mut Vec<u8>) {
        for asked in &self.shards {
            put_number(out, u64::from(asked.shard.0));
            put_number(out, asked.living.map_or(0, |replica| replica.0));
            put_number(out, asked.deleted.0);
            out.push(u8::from(asked.is_ready));
        }
    }

    /// Reads the body of a packet.
    pub fn decode(body: &[u8]) -> Result<Self, LinkError> {
        let mut reader = Reader::new(body);
        let mut shards: Vec<ReplicaRequest> = Vec::new();
        while !reader.is_empty() {
            let shard = ShardId(reader.small("shard asked for")?);
            if shards.last().is_some_and(|last| last.shard >= shard) {
                return Err(LinkError::Value { field: "order of shards asked for" });
            }
            let living = match reader.number("living replica")? {
                0 => None,
                id => Some(ReplicaId(id)),
            };
            let deleted = ReplicaId(reader.number("deleted replica")?);
            shards.push(ReplicaRequest {
                shard,
                living,
                deleted,
                is_ready: reader.flag("readiness")?,
            });
        }
        Ok(Self { shards })
    }
}

impl ReplicaAssignment {
    /// Appends the body of a packet.
    pub fn encode(&self, out: &mut Vec<u8>) {
        put_number(out, u64::from(self.shard.0));
        put_number(out, self.replica.0);
    }

    /// Reads the body of a packet.
    pub fn decode(body: &[u8]) -> Result<Self, LinkError> {
        let mut reader = Reader::new(body);
        let shard = ShardId(reader.small("shard admitted to")?);
        let replica = match reader.number("admitted replica")? {
            0 => return Err(LinkError::Value { field: "admitted replica" }),
            id => ReplicaId(id),
        };
        reader.finish()?;
        Ok(Self { shard, replica })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn there_and_back() {
        let none = ReplicaRequest {
            shard: ShardId(0),
            living: None,
            deleted: ReplicaId(7),
            is_ready: false,
        };
        let living = Some(ReplicaId(1 << 40));
        let asking = AssignmentRequest {
            shards: vec![
                none,
                ReplicaRequest { shard: ShardId(3), living, is_ready: true, ..none },
            ],
        };
        let mut bytes = Vec::new();
        asking.encode(&mut bytes);
        assert_eq!(AssignmentRequest::decode(&bytes), Ok(asking));
        assert!(
            AssignmentRequest::decode(&[3, 0, 0, 0, 3, 0, 0, 0]).is_err(),
            "a shard is asked for once"
        );
        let admitted = ReplicaAssignment { shard: ShardId(2), replica: ReplicaId(77) };
        let mut bytes = Vec::new();
        admitted.encode(&mut bytes);
        assert_eq!(ReplicaAssignment::decode(&bytes), Ok(admitted));
        assert!(
            ReplicaAssignment::decode(&[2, 0]).is_err()
                && ReplicaAssignment::decode(&[2, 1, 1]).is_err()
        );
    }
}
