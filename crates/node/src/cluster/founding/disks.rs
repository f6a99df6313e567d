//! Which disk of a node counts (P4).
//!
//! A disk that may have forgotten a promise is another disk from then on: it gets a new id and a
//! higher number, and every replica that was on it is dead, but for one that is the only one of its
//! shard: it has promised nothing to anybody, and nobody could take its place. Peers take the disk
//! with the highest number they have met, durably, and treat older ones as strangers.
//!
//! | this disk is | found by | becomes |
//! |---|---|---|
//! | blank, and the record names another one | a founded peer's record | one higher than known there |
//! | an older image, or one that pretended to sync | what a peer saw of it before this boot | the same |
//! | replaced by a newer one, which is not alive | a peer that knows the newer one | the same, once no shard waits for that one |
//! | not the only one with its number | a peer that met the other one | one higher |
//!
//! Invariants: a number goes up only; a disk is told under a number only after that is durable.

use flotilla_raft::ReplicaId;
use flotilla_shard::{FoundingRecord, NodeId, ShardId, StorageId};

use super::state::NewerDisk;
use super::{Founding, Witness, describe};
use crate::transport::codec::{Hello, KnownDisk, Sighting};

/// A disk is booted less often than two to the power of this.
const BOOTS_BITS: u32 = 32;

/// What a peer's knowledge says of this disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// It is the one that counts.
    Fine,
    /// Another one counts, and is alive: this one has to wait.
    Superseded,
    /// Another one counts, and nobody can do without it: this one has to wait.
    Missed,
    /// It may have forgotten promises, or is not alone: it has to become another one, above this
    /// number.
    Renew(u64),
}

/// Which replica of a shard a disk has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Here {
    /// The one that it was founded with.
    Founder(ReplicaId),
    /// None: it never had one, or that may have forgotten a promise, or was deleted.
    Dead,
    /// One that a leader has given it since.
    Later(ReplicaId),
}

impl Founding {
    /// Number and id of the newest disk of a node that is known here.
    pub(crate) fn disk_of(&self, node: NodeId) -> Option<(u64, StorageId)> {
        if let Some(newer) = self.state.disks.get(&node) {
            return Some((newer.number, newer.storage_id));
        }
        let joined = || self.state.map.as_ref()?.membership.as_ref()?.member(node);
        let first = self.record()?.storage_id(node);
        Some((0, first.or_else(|| joined().map(|member| member.storage_id))?))
    }

    /// Number and id of this disk, as they are durable.
    pub(crate) fn own_disk(&self) -> (u64, StorageId) {
        let state = self.durable.as_ref().unwrap_or(&self.state);
        (state.disk, state.storage_id)
    }

    /// Which replica of a shard is here.
    pub(crate) fn replica(&self, shard: ShardId) -> Here {
        match self.state.replicas.get(&shard) {
            None => {
                let founders = self.record().map_or(&[][..], |record| record.replicas_of(shard));
                let founder = founders.iter().find(|founder| founder.node == self.state.me);
                founder.map_or(Here::Dead, |founder| Here::Founder(ReplicaId(founder.id)))
            }
            Some(None) => Here::Dead,
            Some(Some(id)) => Here::Later(ReplicaId(*id)),
        }
    }

    /// The living replica of a shard here.
    pub(crate) fn living(&self, shard: ShardId) -> Option<ReplicaId> {
        match self.replica(shard) {
            Here::Founder(id) | Here::Later(id) => Some(id),
            Here::Dead => None,
        }
    }

    /// All living replicas here, in the order of their shards.
    pub(crate) fn living_replicas(&self) -> Vec<(ShardId, ReplicaId)> {
        self.state.living_replicas()
    }

    /// The shards of which only this node has a replica.
    pub(crate) fn sole_replicas(&self) -> Vec<ShardId> {
        let members = self.members().unwrap_or_default();
        let sole = members.votes_of(self.state.me).filter(|shard| members.has_one_replica(*shard));
        sole.filter(|shard| self.living(*shard).is_some()).collect()
    }

    /// From now on this is the replica of a shard here, or the one that was here is dead.
    pub(crate) fn set_replica(&mut self, shard: ShardId, replica: Option<u64>) {
        if self.state.replicas.insert(shard, replica) != Some(replica) {
            self.log();
        }
    }

    /// Whether any replica here is not the record's.
    pub(crate) fn has_replaced(&self) -> bool {
        !self.state.replicas.is_empty()
    }

    /// A living replica goes on under another id, from the next start on, which comes as soon as
    /// that is durable.
    pub(crate) fn rename_replica(&mut self, shard: ShardId, replica: u64, reason: String) {
        self.renewing = Some(reason);
        self.set_replica(shard, Some(replica));
    }

    /// What is remembered of the boots of another node's disk.
    pub(crate) fn seen(&self, node: NodeId) -> Option<Sighting> {
        self.sightings.get(&node).copied()
    }

    /// What is to be remembered of them.
    pub(crate) fn set_seen(&mut self, node: NodeId, seen: Sighting) {
        self.sightings.insert(node, seen);
        self.remember();
    }

    /// A peer has said that its log is durable up to this frame. In memory; on disk from time to
    /// time.
    pub(crate) fn note_durable(&mut self, node: NodeId, durable_through: u64) {
        if let Some(seen) = self.sightings.get_mut(&node) {
            seen.durable_through = seen.durable_through.max(durable_through);
        }
    }

    /// What is only in memory goes to disk.
    pub(crate) fn remember(&mut self) {
        self.state.seen.clone_from(&self.sightings);
        self.log();
    }

    /// What a peer knows of this node's disks, told by a hello of the same cluster.
    pub(crate) fn judge(&self, known: &KnownDisk) -> Verdict {
        let (number, id) = self.own_disk();
        match known.number.cmp(&number) {
            std::cmp::Ordering::Less => Verdict::Fine,
            std::cmp::Ordering::Equal if known.storage_id == id => Verdict::Fine,
            _ if known.alive => Verdict::Superseded,
            std::cmp::Ordering::Greater if known.needed => Verdict::Missed,
            _ => Verdict::Renew(known.number),
        }
    }

    /// This disk becomes another one with the id `fresh`, above a number: whatever was promised
    /// here was promised by another. It counts once it is durable, and the node begins anew then,
    /// with a boot above `incarnation`.
    ///
    /// A shard that has no other replica goes on with what is here.
    pub(crate) fn renew(
        &mut self,
        (above, mut fresh): (u64, StorageId),
        incarnation: u64,
        reason: String,
    ) {
        if self.record().is_none() {
            return;
        }
        let alone = self.sole_replicas();
        let here = self.living_replicas().into_iter().map(|(shard, _)| shard);
        let others: Vec<ShardId> = here.filter(|shard| !alone.contains(shard)).collect();
        if !alone.is_empty() {
            self.warn(describe::goes_on_alone(&alone, &reason));
        }
        self.state.replicas.extend(others.into_iter().map(|shard| (shard, None)));
        self.state.disk = above.max(self.state.disk) + 1;
        // In its first boot the disk has the boot's id itself.
        fresh.0[0] ^= u8::from(fresh == self.state.storage_id);
        self.state.storage_id = fresh;
        self.raise_incarnation(incarnation);
        self.renewing = Some(reason);
        self.log();
    }

    /// The boots of a disk count on from above those of all disks before it, whoever has seen them:
    /// nobody boots so often.
    fn raise_incarnation(&mut self, seen: u64) {
        let above = self.state.disk << BOOTS_BITS;
        let seen = seen.min(u64::MAX >> 1);
        self.state.incarnation = self.state.incarnation.max(seen).max(above);
    }

    /// Whether this disk is becoming another one.
    pub(crate) fn is_renewing(&self) -> bool {
        self.renewing.is_some()
    }

    /// Whether only replicas here get other ids, and the disk stays the one it is.
    pub(crate) fn is_renaming(&self) -> bool {
        self.is_renewing() && self.own_disk() == (self.state.disk, self.state.storage_id)
    }

    /// A blank disk under the address of a founded node: it takes the place of the one before, and
    /// the node begins anew once that is durable.
    ///
    /// Not while a shard that would lose a voter by it has no leader: nobody could give it a new
    /// one, and the disk before, which may only not be mounted, is needed for that very shard.
    pub(super) fn replace_wiped(
        &mut self,
        me: NodeId,
        (hello, witness): (&Hello, &Witness),
        record: FoundingRecord,
        leaderless: &[ShardId],
    ) {
        if self.state.founded {
            return;
        }
        // Another cluster that had a node at this address may still look for it there.
        let is_founder = self.start.joins && record.layout == self.layout;
        if self.layout.node_at(&hello.address).is_none() && !witness.was_dialed && !is_founder {
            let text = describe::other_founded(&record, &hello.address, &self.state.address);
            self.objection = Some(text.clone());
            return self.warn(text);
        }
        let members = witness.members(&record);
        let stuck: Vec<ShardId> =
            members.votes_of(me).filter(|it| leaderless.contains(it)).collect();
        if !stuck.is_empty() {
            self.kept_out = Some(describe::kept_out((&record, &members), me, hello, &stuck));
            return;
        }
        self.kept_out = None;
        self.renewing =
            Some(describe::wiped((&record, &members), me, self.state.storage_id, hello));
        let known = hello.known.as_ref().filter(|_| hello.to == me);
        self.state.disk = known.map_or(0, |known| known.number) + 1;
        let seen = known.and_then(|known| known.seen).map_or(0, |seen| seen.incarnation);
        self.raise_incarnation(seen);
        self.state.replicas = record.replicas_on(me).map(|(shard, _)| (shard, None)).collect();
        self.become_member(me, record, witness);
    }

    /// Whether a later boot of that disk has been met already: it is an older image, and hears so.
    pub(super) fn is_older_boot(&self, hello: &Hello) -> bool {
        self.seen(hello.from).is_some_and(|seen| {
            let later = seen.incarnation > hello.incarnation;
            later || (seen.incarnation == hello.incarnation && seen.nonce != hello.nonce)
        })
    }

    /// A node of this cluster has another disk, above all that were known.
    pub(super) fn take_newer_disk(&mut self, hello: &Hello) {
        let same_cluster = hello.cluster.is_some()
            && hello.cluster == self.record().map(FoundingRecord::cluster_id)
            && hello.layout_digest == self.layout_digest();
        let Some((number, _)) = self.disk_of(hello.from).filter(|_| same_cluster) else { return };
        if hello.disk > number && hello.from != self.state.me {
            let newer = NewerDisk { number: hello.disk, storage_id: hello.storage_id };
            self.warn(describe::newer_disk(hello));
            self.state.disks.insert(hello.from, newer);
            self.sightings.remove(&hello.from);
            self.state.seen.remove(&hello.from);
            self.log();
        }
    }
}
