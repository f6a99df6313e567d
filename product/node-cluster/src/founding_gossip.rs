//! Sends this node's founding phase (blank, proposed or founded) over links, and decides to which
//! nodes and when.
//!
//! Most peers get the phase at once. The exception is an *unknown disk*: a blank node that the
//! founding record does not name. If that node runs at a member's address, it replaces the member's
//! former disk on receiving the record, and the former disk's replicas are dead for good. But the
//! former disk may merely be unmounted, and a shard may need it for a majority (P4).
//!
//! So the record comes late, and with the list of *leaderless* shards: those that have not proven a
//! quorum since the unknown disk arrived (`quorum_checks`). The blank node replaces no
//! disk with a voter in such a shard ([`super::founding`]). This node sends the record again
//! whenever the list changes.

use flotilla_node_base::event::{ConnId, Now};
use flotilla_node_base::facts::Facts;
use flotilla_node_io::Io;
use flotilla_node_io::transport::codec::{Control, PacketKind};
use flotilla_raft::Time;
use flotilla_shard::ShardId;

use crate::Cluster;
use crate::addresses::INTRODUCTION_MICROS;
use crate::founding::{FoundingMessage, is_name};
use crate::quorum_checks::QuorumChecks;

/// A shard is reported as leaderless if it proves no quorum within this time, microseconds.
const PROOF_MICROS: u64 = 400_000;
/// The longest wait for a member that has only moved, which calls every second; microseconds.
const WAIT_MICROS_MAX: u64 = 3_000_000;
// Otherwise a blank node with shorter timeouts would hang up before each answer, and never join.
const _: () = assert!(WAIT_MICROS_MAX + PROOF_MICROS < INTRODUCTION_MICROS);

/// A disk at the other end of a link that the cluster does not know.
#[derive(Debug)]
pub struct UnknownDisk {
    /// The time from which a quorum counts. Until then, a member that has only moved can announce
    /// its new address.
    counts_from: Time,
    /// The leaderless shards that were last sent to the disk, with the record.
    told: Option<Vec<ShardId>>,
}

impl UnknownDisk {
    /// Returns the leaderless shards, if the disk is to hear of them now.
    fn news(&self, facts: &Facts, checks: &QuorumChecks, now: Time) -> Option<Vec<ShardId>> {
        if now < self.counts_from {
            return None;
        }
        let shards = facts.members.placements().map(|(shard, _)| shard);
        let leaderless: Vec<ShardId> =
            shards.filter(|shard| !checks.had_quorum(*shard, self.counts_from)).collect();
        // Healthy shards need a moment for their proof, and an early list would alarm the operator.
        let is_due = leaderless.is_empty() || now.since(self.counts_from) >= PROOF_MICROS;
        if !is_due || self.told.as_ref() == Some(&leaderless) {
            return None;
        }
        Some(leaderless)
    }
}

impl Cluster {
    /// Whether a blank or older disk waits until the shards have proven their quorums.
    pub fn has_waiting_disks(&self) -> bool {
        !self.unknown_disks.is_empty() || !self.older_disks.is_empty()
    }

    /// Sends this node's founding phase to all peers.
    pub fn announce(&mut self, facts: &Facts, io: &mut Io, now: Now) {
        let links: Vec<ConnId> = io.peers.map.values().filter_map(|peer| peer.link).collect();
        for conn in links {
            self.send_founding(facts, io, conn, now);
        }
    }

    /// Sends the founding phase over a link, or defers that if the other end is an unknown disk.
    pub(crate) fn send_founding(&mut self, facts: &Facts, io: &mut Io, conn: ConnId, now: Now) {
        // A node whose state is not durable yet announces its phase afterwards.
        let Some(message) = self.founding.message() else { return };
        let hello = io.links.get(conn).and_then(|link| link.hello.as_ref());
        if let (FoundingMessage::Founded(record, _), Some(hello)) = (&message, hello)
            && hello.cluster.is_none()
            && record.node_of(hello.storage_id).is_none()
        {
            let counts_from = now.time + facts.peer_wait_micros().min(WAIT_MICROS_MAX);
            self.unknown_disks.insert(conn, UnknownDisk { counts_from, told: None });
            return;
        }
        io.send_packet(conn, PacketKind::Founding, now, |out| message.encode(out));
    }

    /// Sends the record to unknown disks, and again whenever the leaderless shards change.
    pub fn notify_unknown_disks(&mut self, facts: &Facts, io: &mut Io, now: Now) {
        if self.unknown_disks.is_empty() {
            return;
        }
        let unknown = self.unknown_disks.iter();
        let due = unknown.filter_map(|(conn, disk)| {
            Some((*conn, disk.news(facts, &self.quorum_checks, now.time)?))
        });
        for (conn, leaderless) in due.collect::<Vec<_>>() {
            // The disk gets no record, with which it would take a running member's place. Moving
            // `counts_from` delays the next refusal.
            if let Some(reason) = name_is_taken(facts, io, conn) {
                io.send_control(conn, &Control::Refused(reason), now);
                if let Some(disk) = self.unknown_disks.get_mut(&conn) {
                    disk.counts_from = now.time + facts.peer_wait_micros().min(WAIT_MICROS_MAX);
                }
                continue;
            }
            self.send_record(facts, io, conn, leaderless.clone(), now);
            if leaderless.is_empty() {
                // Once all shards have a leader, the disk has nothing to wait for.
                self.unknown_disks.remove(&conn);
            } else if let Some(disk) = self.unknown_disks.get_mut(&conn) {
                disk.told = Some(leaderless);
            }
        }
    }

    /// Sends a blank node the directory and the founding record. The directory goes first, since
    /// the receiver finds its place by the map and the addresses there.
    pub(crate) fn send_record(
        &self,
        facts: &Facts,
        io: &mut Io,
        conn: ConnId,
        leaderless: Vec<ShardId>,
        now: Now,
    ) {
        let Some(record) = facts.record.clone() else { return };
        io.send_control(conn, &Control::Directory(self.directory(facts)), now);
        let message = FoundingMessage::Founded(record, leaderless);
        io.send_packet(conn, PacketKind::Founding, now, |out| message.encode(out));
    }
}

/// Returns a refusal if a blank node uses the host name of a connected member. Two machines can
/// have one name; two processes can't listen at one IP address.
fn name_is_taken(facts: &Facts, io: &Io, conn: ConnId) -> Option<String> {
    let address = &io.links.get(conn)?.hello.as_ref()?.address;
    let mut heard = io.linked_nodes().into_iter().chain([facts.me]);
    let node = heard.find(|node| is_name(address) && io.address_of(facts, *node) == address)?;
    Some(format!(
        "node {node} runs at {address}: give this node a different address with --advertise"
    ))
}
