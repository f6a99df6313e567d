//! Rollback detection (P4): peers remember each node's highest durable log position and report it
//! on reconnect. A disk behind that position was restored from an older image or lost acknowledged
//! writes, and has forgotten votes and acknowledgements.
//!
//! A boot is named by its incarnation and a random nonce, since two copies of one disk count alike.
//! Every packet between replicas carries the sender's last durable frame, ahead of all messages
//! that may depend on it. The receiver keeps the highest position, and reports it in every hello
//! ([`Cluster::known_disk`]). The node checks its own disk against each report
//! ([`Cluster::check_own_disk`]):
//!
//! | the peer knows | this node |
//! |---|---|
//! | this disk, at no later position | goes on |
//! | this disk, at a later position | *renews* the disk: a new id and number, and all replicas dead (`founding/disks.rs`) |
//! | another disk of this node, which runs | waits; or joins as a new node, if no shard needs this disk |
//! | a newer disk that is gone, but that a shard needs | waits, since that disk may only be unmounted |
//! | another disk that is gone | renews the disk, and so takes the place back |
//!
//! After a boot a node promises nothing until all peers have answered or two election timeouts have
//! passed, in which a running peer has dialled again. A rollback that no reachable peer knows of
//! can't be detected. A report that comes after the wait still counts, and stops or restarts the
//! running replicas. A disk with an empty log and a node without peers skip the wait.
//!
//! | `votes_allowed_at` | `started_at` | the node |
//! |---|---|---|
//! | `None` | `None` | is not founded, needs no wait, or is about to restart |
//! | `Time::NEVER` | `None` | waits until this boot is durable, and can't ask a peer yet |
//! | a time | `None` | waits for reports; each report of a rival disk puts the time off |
//! | `None` | a time | has started its replicas |
//!
//! A shard *needs* a disk unless the shard has lately proven a quorum without that disk
//! (`quorum_checks.rs`). A *sole replica* is the only replica of its shard. A renewal keeps that
//! replica, against the table: no other replica relies on its promises, or could replace it.

use flotilla_node_base::event::{ConnId, Notice, Now};
use flotilla_node_base::facts::Facts;
use flotilla_node_base::options::FORMER_DISK_IS_LOST;
use flotilla_node_io::Io;
use flotilla_node_io::transport::codec::{DiskPosition, Hello, KnownDisk};
use flotilla_node_shards::Shards;
use flotilla_raft::Time;
use flotilla_shard::{NodeId, ShardId};

use crate::Cluster;
use crate::founding::{DiskStatus, Founding};

/// The minimum interval at which observed positions are persisted along with other writes,
/// microseconds. Boots are persisted at once.
const PERSIST_EVERY: u64 = 5_000_000;

/// A process that runs on a replaced disk sends another hello within this time, microseconds.
pub const CALLS_WITHIN: u64 = 2_000_000;

/// A running disk that a newer disk of its node has replaced.
#[derive(Debug)]
pub struct OlderDisk {
    /// The nonce of its boot.
    pub nonce: u64,
    /// The time of the first hello of that boot.
    pub first_at: Time,
    /// The time of the last hello of that boot.
    pub last_at: Time,
}

impl Cluster {
    /// Starts to wait for peers before the first promise of this boot. A disk that never held data
    /// and a node without peers have promised nothing, and skip the wait. No peer can be asked
    /// before this boot is durable.
    pub fn begin_rollback_check(&mut self, facts: &Facts, io: &mut Io, now: Now) {
        let may_ask = facts.record.is_some() && !io.peers.map.is_empty();
        if facts.recovered_through > 0 && may_ask && !self.has_started() {
            let until = now.time + facts.peer_wait_micros();
            self.votes_allowed_at = Some(if facts.run_state.booted { until } else { Time::NEVER });
        }
    }

    /// Checks this disk against the hellos that arrived before the cluster was founded. Returns the
    /// links that the caller must close, with the reasons: a peer with an open link counts as one
    /// that has confirmed this disk.
    pub fn check_earlier_hellos(
        &mut self,
        facts: &Facts,
        io: &mut Io,
        shards: &mut Shards,
        now: Now,
    ) -> Vec<(ConnId, String)> {
        let peers = io.peers.map.values();
        let hellos: Vec<(ConnId, Hello)> =
            peers.filter_map(|peer| Some((peer.link?, peer.hello.clone()?))).collect();
        let mut refused = Vec::new();
        for (conn, hello) in hellos {
            if let Err(reason) = self.check_own_disk(facts, io, shards, &hello, now) {
                refused.push((conn, reason));
            }
            self.founding.record_boot(&hello);
        }
        refused
    }

    /// The time at which the replicas start without the reports of all peers.
    pub fn next_start_at(&self) -> Time {
        self.votes_allowed_at.filter(|_| !self.accepts_older_programs()).unwrap_or(Time::NEVER)
    }

    /// Whether this node's replicas have started.
    pub fn has_started(&self) -> bool {
        self.started_at.is_some()
    }

    /// Starts the replicas once all peers have reported on this disk, or the wait has timed out.
    /// The caller has judged the reports before, by [`Cluster::check_own_disk`].
    pub fn start_if_confirmed(
        &mut self,
        facts: &Facts,
        io: &mut Io,
        shards: &mut Shards,
        now: Now,
    ) {
        if facts.record.is_none() || self.founding.awaits_restart() || !shards.replicas.is_empty() {
            return;
        }
        if self.accepts_older_programs() {
            return;
        }
        let may_start = match self.votes_allowed_at {
            // No wait is due: the node needs no check, or has started already.
            None => self.started_at.is_none(),
            Some(until) => now.time >= until || io.peers.map.values().all(has_answered),
        };
        if may_start {
            self.started_at = Some(now.time);
            self.wait_reason = None;
            self.start_replicas(facts, io, shards, now);
        }
    }

    /// Returns this node's knowledge of another node's newest disk, for a hello to that node.
    /// Returns `None` before the founding, and if `node` is no peer.
    pub(crate) fn known_disk(
        &self,
        facts: &Facts,
        io: &Io,
        node: NodeId,
        now: Time,
    ) -> Option<KnownDisk> {
        facts.record.as_ref()?;
        let (number, storage_id) = self.founding.disk_of(node)?;
        let peer = io.peers.map.get(&node)?;
        // The hello's receiver may run on any disk of that node. `alive` is about the newest one.
        let is_newest = |hello: &Hello| (hello.disk, hello.storage_id) == (number, storage_id);
        let alive = peer.link.is_some() && peer.hello.as_ref().is_some_and(is_newest);
        let gone_at = if alive { None } else { Some(peer.heard_at) };
        // On `needed == false`, an older disk takes the newest one's place or empties itself.
        // Neither can be undone, so a shard needs the newest disk until it has proven a quorum.
        let since = self.quorums_count_from(node, gone_at, now);
        let needed =
            facts.members.votes_of(node).any(|it| !self.quorum_checks.had_quorum(it, since));
        Some(KnownDisk { number, storage_id, alive, needed, seen: self.founding.seen(node) })
    }

    /// Returns the time from which a shard's quorum counts as a proof for an older disk of `node`.
    /// `gone_at` is the time of the node's last packet, if its newest disk has no link.
    /// `Time::NEVER` means that no proof counts yet.
    pub fn quorums_count_from(&self, node: NodeId, gone_at: Option<Time>, now: Time) -> Time {
        // No proof counts before an older disk calls, so its first hello finds the newest needed.
        let Some(older) = self.older_disks.get(&node) else { return Time::NEVER };
        // The same holds for a disk that has stopped calling.
        if now.since(older.last_at) >= CALLS_WITHIN {
            return Time::NEVER;
        }
        // The shard may have lost its quorum since an old proof.
        let recently = Time(now.0.saturating_sub(CALLS_WITHIN));
        // Until the older disk arrived, the newest one may have run on that machine.
        let since = older.first_at.max(recently);
        // The newest disk may have been a part of any quorum before its last packet.
        gone_at.map_or(since, |gone_at| since.max(gone_at))
    }

    /// Records the hello of a member's disk, if a newer disk has replaced that disk.
    pub(crate) fn note_older_disk(&mut self, hello: &Hello, now: Time) {
        let newest = self.founding.disk_of(hello.from);
        if newest.is_some_and(|it| it.0 > hello.disk) && hello.cluster == self.founding.cluster() {
            // Each boot of an older disk needs new proofs.
            let known = self.older_disks.get(&hello.from).filter(|it| it.nonce == hello.nonce);
            let first_at = known.map_or(now, |known| known.first_at);
            let older = OlderDisk { nonce: hello.nonce, first_at, last_at: now };
            self.older_disks.insert(hello.from, older);
        }
    }

    /// Forgets the replaced disks that no longer call.
    pub fn forget_older_disks(&mut self, now: Time) {
        self.older_disks.retain(|_, older| now.since(older.last_at) < CALLS_WITHIN);
    }

    /// Checks this node's disk against a hello, by the module's table. An error closes the link.
    /// `Ok` does not mean that the disk is fine: the node may have begun a renewal or a restart.
    ///
    /// The sender may be a stranger (`hello.rs`), such as a member whose own disk is outdated. Its
    /// knowledge of this disk may be old, but was observed all the same.
    pub fn check_own_disk(
        &mut self,
        facts: &Facts,
        io: &mut Io,
        shards: &mut Shards,
        hello: &Hello,
        now: Now,
    ) -> Result<(), String> {
        let ours = self.founding.cluster();
        // Only a member of this node's cluster knows this node's disks.
        if ours.is_none() || hello.cluster != ours {
            return Ok(());
        }
        let Some(known) = &hello.known else { return Ok(()) };
        // The peer has expected another node at this address, and describes that node's disk.
        if hello.to != facts.me {
            return Ok(());
        }
        // The next boot is checked anew.
        if self.founding.awaits_restart() {
            return Ok(());
        }
        let from = hello.from;
        let mut status = self.founding.judge(known);
        // The operator has said that the newer disk will never return.
        if status == DiskStatus::NewerDiskNeeded && facts.options.former_disk_is_lost {
            status = DiskStatus::Renew(known.number);
        }
        // A renewal keeps the sole replicas. But the sender's newer map may have given such a shard
        // more replicas, which rely on the forgotten promises. So the node waits as if superseded,
        // until an introduction (`hello.rs`) has brought that map.
        let is_older = known.seen.is_some_and(|seen| is_behind(facts, &seen));
        let needs_map = (is_older || matches!(status, DiskStatus::Renew(_)))
            && hello.map_version > facts.map_version()
            && !self.founding.sole_replicas().is_empty();
        if needs_map {
            status = DiskStatus::Superseded;
        }
        match status {
            DiskStatus::Superseded if self.may_join_anew(facts, known) => {
                shards.replicas.clear();
                self.votes_allowed_at = None;
                // The node restarts, empties this disk, and joins under a new number.
                self.founding.leave_to_newer_disk(from);
                Ok(())
            }
            DiskStatus::Superseded | DiskStatus::NewerDiskNeeded => {
                let reason = if status == DiskStatus::NewerDiskNeeded {
                    newer_disk_needed(from)
                } else if needs_map {
                    format!("node {from} knows a newer state of this disk, and a newer cluster map")
                } else {
                    format!("node {from} is linked with another disk of this node")
                };
                // Started replicas are not started a second time in one boot, so the node restarts
                // in order to wait. The next boot finds their state in the log, and gets this
                // report again.
                if self.has_started() {
                    io.notice(Notice::Restart(reason));
                    return Ok(());
                }
                // The node stays passive as long as peers report this.
                shards.replicas.clear();
                self.started_at = None;
                self.votes_allowed_at = Some(now.time + facts.peer_wait_micros());
                self.wait_reason = Some(reason.clone());
                Err(reason)
            }
            DiskStatus::Renew(above) => {
                let reason = format!("node {from} knows another disk of this node");
                let incarnation = known.seen.map_or(0, |seen| seen.incarnation);
                self.renew(shards, above, incarnation, &reason);
                Ok(())
            }
            // `judge` has compared only numbers and ids. An older image has the right ones, and
            // shows only by its position.
            DiskStatus::Fine => {
                // With a lower number, the position belongs to a former disk.
                if known.number == self.founding.own_disk().0
                    && let Some(seen) = known.seen.filter(|seen| is_behind(facts, seen))
                {
                    let reason = format!(
                        "node {from} has seen boot {} and frame {} of this disk, but the disk is \
                         behind that: the disk is an older image, or lost acknowledged writes",
                        seen.incarnation,
                        seen.durable_through.max(seen.earlier)
                    );
                    self.renew(shards, known.number, seen.incarnation, &reason);
                }
                Ok(())
            }
        }
    }

    /// Whether this disk may be emptied, so that its machine joins as a new node: a newer disk runs
    /// in this disk's place, and the shards have proven that they need nothing from here.
    fn may_join_anew(&self, facts: &Facts, known: &KnownDisk) -> bool {
        let is_replaced = known.number > self.founding.own_disk().0 && known.alive && !known.needed;
        let may_join = facts.options.serve.is_some() && facts.may_serve();
        is_replaced && may_join && self.founding.sole_replicas().is_empty()
    }

    /// Renews a disk that has lost state or shares its number: stops its replicas at once, and
    /// gives the disk a number greater than `above` and boots after `incarnation`.
    pub(crate) fn renew(
        &mut self,
        shards: &mut Shards,
        above: u64,
        incarnation: u64,
        reason: &str,
    ) {
        if !self.founding.awaits_restart() {
            shards.replicas.clear();
            self.votes_allowed_at = None;
            self.founding.renew((above, self.fresh_id), incarnation, reason.to_string());
        }
    }

    /// Renews the disk, since a shard has *fenced* this boot: it accepts only the boots from
    /// `incarnation` on.
    pub fn on_fenced(
        &mut self,
        facts: &Facts,
        shards: &mut Shards,
        shard: ShardId,
        incarnation: u64,
    ) {
        // A shard has rejected a request of this very boot as outdated. So another boot has used
        // this incarnation or a later one, and this disk does not remember that.
        let reason = format!(
            "shard {shard} knows boot {incarnation} of this node, and this is boot {}: its disk is \
             an older image of itself",
            facts.origin.incarnation
        );
        self.renew(shards, self.founding.own_disk().0, incarnation, &reason);
    }

    /// Periodically persists the observed disk positions of peers.
    pub fn persist_positions_if_due(&mut self, facts: &Facts, now: Now) {
        if now.time.since(self.persisted_at) >= PERSIST_EVERY && facts.record.is_some() {
            self.persisted_at = now.time;
            self.founding.persist_positions();
        }
    }
}

/// Whether a peer has observed a later position than this disk had at boot. Frames of the
/// present boot don't count, since the disk has written them after its recovery. `seen.earlier`
/// is the highest frame of the boots before the one that `seen` names.
fn is_behind(facts: &Facts, seen: &DiskPosition) -> bool {
    let own = (facts.origin.incarnation, facts.origin.nonce);
    let before = if (seen.incarnation, seen.nonce) == own {
        seen.earlier
    } else if seen.incarnation >= own.0 {
        // The peer has seen a later boot, or another boot with this number.
        return true;
    } else {
        seen.durable_through.max(seen.earlier)
    };
    before > facts.recovered_through
}

/// Returns the message that a newer disk of this node is current and needed.
fn newer_disk_needed(witness: NodeId) -> String {
    format!(
        "node {witness} knows a newer disk of this node, and without that disk some shards have no \
         leader: if that disk still exists, perhaps unmounted, start this node with it. If it is \
         lost, start more of the other nodes; if they are lost too, put an empty file \
         '{FORMER_DISK_IS_LOST}' into this data directory and start the node again"
    )
}

/// Whether a linked peer's hello has reported on this node's disk.
fn has_answered(peer: &flotilla_node_io::transport::peers::Peer) -> bool {
    let told = |hello: &Hello| hello.known.is_some();
    peer.link.is_some() && peer.hello.as_ref().is_some_and(told)
}

impl Founding {
    /// Records a new boot of a peer's newest disk, and persists it at once.
    pub(crate) fn record_boot(&mut self, hello: &Hello) {
        if self.record().is_none() {
            return;
        }
        let Some((number, id)) = self.disk_of(hello.from) else { return };
        let incarnation = hello.incarnation;
        let nonce = hello.nonce;
        let earlier = match self.seen(hello.from) {
            // The boot is known, or is of an older image, which must not lower the position.
            Some(seen) if seen.incarnation >= incarnation => return,
            Some(seen) => seen.durable_through.max(seen.earlier),
            None => 0,
        };
        // The boot of a replaced disk says nothing about the newest disk.
        if (hello.disk, hello.storage_id) == (number, id) {
            let seen = DiskPosition { incarnation, nonce, durable_through: 0, earlier };
            self.set_position(hello.from, seen);
        }
    }
}
