//! Decides which disk of a node is current, and which replicas on this disk are alive (P4).
//!
//! Raft is safe only if a replica keeps its *promises*: its votes and acknowledgements. A disk that
//! may have forgotten one is *renewed*: the disk gets a new id and a higher number, and all its
//! replicas are dead. The shards' leaders then replace them (`replace_replica.rs`). The only
//! replica of a shard is exempt: that replica has promised nothing to others, and cannot be
//! replaced. Peers durably store the highest disk number they have seen, and treat older disks as
//! strangers.
//!
//! A disk can't notice by itself that it is an older image. So each peer remembers the disk's
//! *position*, its latest boot and durable log frame, and reports its knowledge in every hello.
//! `rollback_detection.rs` makes those reports, and acts on the verdicts of this file.
//!
//! | this disk is | found by | its new number |
//! |---|---|---|
//! | blank, and the founding record names another one | a founded peer's record | one above the peer's |
//! | an older image, or one that pretended to sync | a peer's observed position | the same |
//! | replaced by a newer one, which is not alive | a peer that knows the newer disk | the same, once no shard needs the newer disk |
//! | not the only one with its number | a peer that has seen the other disk | one higher |
//!
//! A disk whose newer disk is alive waits. Under `serve` its machine joins as a new node instead.
//!
//! # Invariants
//! - A disk number only increases, and a node announces a number only once that is durable.
//! - A new disk's boots are numbered above all boots of the node's earlier disks, since shards and
//!   peers ignore earlier boots.

use flotilla_node_io::transport::codec::{DiskPosition, Hello, KnownDisk};
use flotilla_node_shards::replica::first_id;
use flotilla_raft::ReplicaId;
use flotilla_shard::{FoundingRecord, MemberState, NodeId, Placement, ShardId, StorageId};

use super::state::NewerDisk;
use super::{Founding, Witness, describe};

/// A disk boots fewer than 2^`BOOTS_BITS` times.
const BOOTS_BITS: u32 = 32;

/// The status of this disk according to a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DiskStatus {
    /// This disk is the current one.
    Fine,
    /// Another disk is current and connected: this disk must wait.
    Superseded,
    /// Another disk is current, and a shard needs that disk: this disk must wait.
    NewerDiskNeeded,
    /// This disk may have forgotten promises, or shares its number with another disk: it must be
    /// renewed with a number above this one.
    Renew(u64),
}

/// The replica of a shard on this disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LocalReplica {
    /// The replica from the founding.
    Founder(ReplicaId),
    /// No replica: the disk never had one, or the replica may have forgotten a promise, or was
    /// deleted.
    Dead,
    /// A replica that began after the founding: a leader has assigned it, or it is a first voter of
    /// an added shard.
    Later(ReplicaId),
}

impl Founding {
    /// Returns the number and id of another node's newest known disk; `None` before the founding,
    /// and for an unknown node. A node's first disk, with number 0, is in the record or in the map.
    pub fn disk_of(&self, node: NodeId) -> Option<(u64, StorageId)> {
        if let Some(newer) = self.state.disks.get(&node) {
            return Some((newer.number, newer.storage_id));
        }
        let joined = || self.state.map.as_ref()?.membership.as_ref()?.member(node);
        let first = self.record()?.storage_id(node);
        Some((0, first.or_else(|| joined().map(|member| member.storage_id))?))
    }

    /// The number of a node's newest known disk, also for this node.
    pub(crate) fn disk_number(&self, node: NodeId) -> Option<u64> {
        if node == self.state.me { Some(self.own_disk().0) } else { Some(self.disk_of(node)?.0) }
    }

    /// Returns the durable number and id of this disk. Peers store a number for good, so they must
    /// not hear of one that a crash can undo.
    pub fn own_disk(&self) -> (u64, StorageId) {
        let state = self.durable.as_ref().unwrap_or(&self.state);
        (state.disk, state.storage_id)
    }

    /// Returns this disk's replica of a shard. The state lists only the replicas that differ from
    /// the founding record.
    pub fn replica(&self, shard: ShardId) -> LocalReplica {
        match self.state.replicas.get(&shard) {
            None => {
                let founders = self.record().map_or(&[][..], |record| record.replicas_of(shard));
                let founder = founders.iter().find(|founder| founder.node == self.state.me);
                founder.map_or(LocalReplica::Dead, |founder| {
                    LocalReplica::Founder(ReplicaId(founder.id))
                })
            }
            Some(None) => LocalReplica::Dead,
            Some(Some(id)) => LocalReplica::Later(ReplicaId(*id)),
        }
    }

    /// Returns the id of this disk's live replica of a shard.
    pub fn live_replica(&self, shard: ShardId) -> Option<ReplicaId> {
        match self.replica(shard) {
            LocalReplica::Founder(id) | LocalReplica::Later(id) => Some(id),
            LocalReplica::Dead => None,
        }
    }

    /// Returns all live replicas on this disk, ordered by shard.
    pub(crate) fn live_replicas(&self) -> Vec<(ShardId, ReplicaId)> {
        self.state.live_replicas()
    }

    /// Returns the shards of which only this node has a replica.
    pub(crate) fn sole_replicas(&self) -> Vec<ShardId> {
        let members = self.members().unwrap_or_default();
        let sole = members.votes_of(self.state.me).filter(|shard| members.has_one_replica(*shard));
        sole.filter(|shard| self.live_replica(*shard).is_some()).collect()
    }

    /// Records this disk's replica of a shard; `None` marks the previous replica as dead.
    pub fn set_replica(&mut self, shard: ShardId, replica: Option<u64>) {
        if self.state.replicas.insert(shard, replica) != Some(replica) {
            self.log();
        }
    }

    /// Takes this disk's place among the first voters of a shard that was added after the founding,
    /// once. Returns the replica's id; `None` if the disk has no such place, or has taken it
    /// before.
    pub(crate) fn found_shard(
        &mut self,
        shard: ShardId,
        placement: &Placement,
    ) -> Option<ReplicaId> {
        let id = first_id(self.state.me, self.state.disk);
        // Only the placement with index 0 lists the first voters. The id contains the disk's
        // number, so a successor of this disk is not named.
        let is_named = placement.index == 0 && placement.replicas.contains(&id.0);
        if !is_named {
            return None;
        }
        // This disk has had a replica of the shard. A dead one must not begin again under its id.
        if self.state.replicas.contains_key(&shard) {
            return None;
        }
        // The disk's number may not be durable yet, and the node is about to restart.
        if self.awaits_restart() {
            return None;
        }
        self.state.first_voters.insert(shard, placement.replicas.clone());
        self.set_replica(shard, Some(id.0));
        Some(id)
    }

    /// The first voters of an added shard. Other replicas learn the voters from their logs.
    pub(crate) fn first_voters(&self, shard: ShardId) -> &[u64] {
        self.state.first_voters.get(&shard).map_or(&[], Vec::as_slice)
    }

    /// Whether any replica on this disk differs from the founding record.
    pub(crate) fn has_replaced(&self) -> bool {
        !self.state.replicas.is_empty()
    }

    /// Gives a live replica another id. The node restarts with that id as soon as the change is
    /// durable.
    pub(crate) fn rename_replica(&mut self, shard: ShardId, replica: u64, reason: String) {
        self.renewing = Some(reason);
        self.set_replica(shard, Some(replica));
    }

    /// Returns the observed position of another node's disk.
    pub(crate) fn seen(&self, node: NodeId) -> Option<DiskPosition> {
        self.disk_positions.get(&node).copied()
    }

    /// Stores the observed position of another node's disk. The position is persisted at once.
    pub(crate) fn set_position(&mut self, node: NodeId, seen: DiskPosition) {
        self.disk_positions.insert(node, seen);
        self.persist_positions();
    }

    /// Records that a peer's log is durable up to this frame. The position is kept in memory and
    /// persisted periodically.
    pub fn note_durable(&mut self, node: NodeId, durable_through: u64) {
        if let Some(seen) = self.disk_positions.get_mut(&node) {
            seen.durable_through = seen.durable_through.max(durable_through);
        }
    }

    /// Persists the observed disk positions.
    pub(crate) fn persist_positions(&mut self) {
        self.state.seen.clone_from(&self.disk_positions);
        self.log();
    }

    /// Checks this disk against the newest disk of this node that a peer's hello reports. Compares
    /// only numbers and ids: `Fine` does not rule out an older image, for which the caller checks
    /// the position.
    pub(crate) fn judge(&self, known: &KnownDisk) -> DiskStatus {
        let (number, id) = self.own_disk();
        match known.number.cmp(&number) {
            // The peer is out of date, and learns of this disk from this node's hello.
            std::cmp::Ordering::Less => DiskStatus::Fine,
            std::cmp::Ordering::Equal if known.storage_id == id => DiskStatus::Fine,
            // Two running disks would take the place from each other for ever.
            _ if known.alive => DiskStatus::Superseded,
            // Taking the place back would kill the newer disk's replicas, which a shard needs.
            std::cmp::Ordering::Greater if known.needed => DiskStatus::NewerDiskNeeded,
            _ => DiskStatus::Renew(known.number),
        }
    }

    /// Renews this disk with the id `fresh` and a number greater than `above`: all earlier promises
    /// belong to the former disk. Once that is durable the node restarts, with a boot above
    /// `incarnation`.
    ///
    /// A shard without another replica keeps its data. The caller must have stopped all replicas.
    pub(crate) fn renew(
        &mut self,
        (above, mut fresh): (u64, StorageId),
        incarnation: u64,
        reason: String,
    ) {
        // An unfounded node has no replica, and so has promised nothing.
        if self.record().is_none() {
            return;
        }
        let alone = self.sole_replicas();
        let here = self.live_replicas().into_iter().map(|(shard, _)| shard);
        let others: Vec<ShardId> = here.filter(|shard| !alone.contains(shard)).collect();
        if !alone.is_empty() {
            self.warn(describe::goes_on_alone(&alone, &reason));
        }
        self.state.replicas.extend(others.into_iter().map(|shard| (shard, None)));
        self.state.disk = above.max(self.state.disk) + 1;
        // In the disk's first boot, `fresh` equals the current id.
        fresh.0[0] ^= u8::from(fresh == self.state.storage_id);
        self.state.storage_id = fresh;
        self.raise_incarnation(incarnation);
        self.renewing = Some(reason);
        self.log();
    }

    /// Gives this disk's place up for good. The node records in its own map that it has left, and
    /// restarts: the next boot empties the disk, and joins as a new node.
    pub(crate) fn leave_to_newer_disk(&mut self, witness: NodeId) {
        let Some(map) = self.cluster_map() else { return };
        let Some(mut members) = self.members() else { return };
        let me = self.state.me;
        let Some(own) = me.position().and_then(|at| members.nodes.get_mut(at)) else { return };
        own.state = MemberState::Left;
        self.restart(describe::replaced(me, witness));
        self.store_map(map.with(members));
    }

    /// Raises the incarnation above those of all earlier disks, whichever peer has seen them: no
    /// disk boots often enough to reach the next disk's range.
    fn raise_incarnation(&mut self, seen: u64) {
        let above = self.state.disk << BOOTS_BITS;
        // The value comes from a peer or a shard, and must leave room for further boots.
        let seen = seen.min(u64::MAX >> 1);
        self.state.incarnation = self.state.incarnation.max(seen).max(above);
    }

    /// Whether the node waits to restart, as after a renewal of this disk. The node must start no
    /// replica meanwhile.
    pub fn awaits_restart(&self) -> bool {
        self.renewing.is_some()
    }

    /// Whether only replicas get new ids, while the disk keeps its number and id.
    pub(crate) fn is_renaming(&self) -> bool {
        self.awaits_restart() && self.own_disk() == (self.state.disk, self.state.storage_id)
    }

    /// Lets a blank disk at the address of a founded node replace the former disk. The node
    /// restarts once that is durable.
    ///
    /// Refuses while a shard that would lose a voter has no leader: no leader could add a new
    /// voter, and that shard needs the former disk, which may merely be unmounted. `leaderless`
    /// lists the shards that have proven no quorum since this disk arrived. `hello` and `witness`
    /// describe the founded node that has sent the record.
    pub(super) fn replace_wiped(
        &mut self,
        me: NodeId,
        (hello, witness): (&Hello, &Witness),
        record: FoundingRecord,
        leaderless: &[ShardId],
    ) {
        // An earlier message has given this disk a place, which is not durable yet.
        if self.state.founded {
            return;
        }
        // Another cluster that had a node at this address may still look for it there. So the
        // witness must be on this node's list, or was dialled by this node, or its record has this
        // node's layout. A clone has that record too, but other seeds.
        let is_founder =
            self.start.joins && record.layout == self.layout && self.seeds().admits(&hello.seeds);
        if self.layout.node_at(&hello.address).is_none() && !witness.was_dialed && !is_founder {
            let text = describe::other_founded(&record, &hello.address, &self.state.address);
            self.objection = Some(text.clone());
            return self.warn(text);
        }
        let members = witness.members(&record);
        let stuck: Vec<ShardId> =
            members.votes_of(me).filter(|it| leaderless.contains(it)).collect();
        if !stuck.is_empty() {
            self.replacement_blocked =
                Some(describe::replacement_blocked((&record, &members), me, hello, &stuck));
            return;
        }
        self.replacement_blocked = None;
        self.renewing =
            Some(describe::wiped((&record, &members), me, self.state.storage_id, hello));
        // The witness's hello describes the disk of the node that the witness has expected.
        let known = if hello.to == me { hello.known.as_ref() } else { None };
        self.state.disk = known.map_or(0, |known| known.number) + 1;
        let seen = known.and_then(|known| known.seen).map_or(0, |seen| seen.incarnation);
        self.raise_incarnation(seen);
        self.state.replicas = record.replicas_on(me).map(|(shard, _)| (shard, None)).collect();
        self.become_member(me, record, witness);
    }

    /// Whether a later boot of the sender's disk was already seen: the disk is an older image, and
    /// the reply says so. Two boots with one number and different nonces began from the same image.
    pub(super) fn is_older_boot(&self, hello: &Hello) -> bool {
        self.seen(hello.from).is_some_and(|seen| {
            let later = seen.incarnation > hello.incarnation;
            later || (seen.incarnation == hello.incarnation && seen.nonce != hello.nonce)
        })
    }

    /// Stores a member's new disk if its number is above all known ones.
    pub(super) fn take_newer_disk(&mut self, hello: &Hello) {
        let same_cluster = hello.cluster.is_some()
            && hello.cluster == self.record().map(FoundingRecord::cluster_id)
            && hello.layout_digest == self.layout_digest();
        // A blank disk has no number yet, and another cluster's numbers say nothing here.
        if !same_cluster {
            return;
        }
        let Some((number, _)) = self.disk_of(hello.from) else { return };
        if hello.disk > number && hello.from != self.state.me {
            let newer = NewerDisk { number: hello.disk, storage_id: hello.storage_id };
            self.warn(describe::newer_disk(hello));
            self.state.disks.insert(hello.from, newer);
            // The position belongs to the former disk. The new one's log may be behind that.
            self.disk_positions.remove(&hello.from);
            self.state.seen.remove(&hello.from);
            self.log();
        }
    }
}
