//! Sends this node's founding phase over links, and decides to which nodes and when.
//!
//! A disk that the cluster does not know replaces the former disk on receiving the record, although
//! the former disk may merely be unmounted. So the record comes with the list of leaderless shards,
//! which need the former disk ([`super::founding`]). A node sends the record only after a leader
//! that has just lost its majority would have stepped down, and never right after a pause: the
//! paused node may itself be such a leader without knowing yet.

use flotilla_raft::Time;
use flotilla_shard::ShardId;

use crate::cluster::Cluster;
use crate::cluster::founding::{FoundingMessage, is_name};
use crate::context::Context;
use crate::event::{ConnId, Now};
use crate::shards::Shards;
use crate::shards::replica::Replica;
use crate::transport::codec::{Control, PacketKind};

/// A disk at the other end of a link that the cluster does not know.
#[derive(Debug)]
pub(crate) struct UnknownDisk {
    /// The time from which this node knows which shards have a leader.
    confirmed_at: Time,
    /// The leaderless shards that were last sent to the disk, with the record.
    told: Option<Vec<ShardId>>,
}

impl Cluster {
    /// Sends this node's founding phase to all peers.
    pub(crate) fn announce(&mut self, cx: &mut Context, now: Now) {
        let links: Vec<ConnId> = cx.peers.map.values().filter_map(|peer| peer.link).collect();
        for conn in links {
            self.send_founding(cx, conn, now);
        }
    }

    /// Sends the founding phase over a link, or defers that if the other end is an unknown disk.
    pub(crate) fn send_founding(&mut self, cx: &mut Context, conn: ConnId, now: Now) {
        let Some(message) = self.founding.message() else { return };
        let hello = cx.links.get(conn).and_then(|link| link.hello.as_ref());
        if let (FoundingMessage::Founded(record, _), Some(hello)) = (&message, hello)
            && hello.cluster.is_none()
            && record.node_of(hello.storage_id).is_none()
        {
            let confirmed_at = now.time + cx.peer_wait_micros();
            self.unknown_disks.insert(conn, UnknownDisk { confirmed_at, told: None });
            return;
        }
        cx.send_packet(conn, PacketKind::Founding, now, |out| message.encode(out));
    }

    /// Sends the record to unknown disks, and again whenever the leaderless shards change.
    pub(crate) fn notify_unknown_disks(&mut self, cx: &mut Context, shards: &mut Shards, now: Now) {
        if self.unknown_disks.is_empty() {
            return;
        }
        let Some(leaderless) = leaderless(cx, shards, now) else { return };
        let is_due = |disk: &UnknownDisk| {
            disk.confirmed_at <= now.time && disk.told.as_ref() != Some(&leaderless)
        };
        let unknown = self.unknown_disks.iter();
        let due: Vec<ConnId> = unknown.filter(|(_, disk)| is_due(disk)).map(|(&c, _)| c).collect();
        for conn in due {
            if let Some(reason) = name_is_taken(cx, conn) {
                cx.send_control(conn, &Control::Refused(reason), now);
                if let Some(disk) = self.unknown_disks.get_mut(&conn) {
                    disk.confirmed_at = now.time + cx.peer_wait_micros();
                }
                continue;
            }
            self.send_record(cx, conn, leaderless.clone(), now);
            if leaderless.is_empty() {
                // Once all shards have a leader, the disk has nothing to wait for.
                self.unknown_disks.remove(&conn);
            } else if let Some(disk) = self.unknown_disks.get_mut(&conn) {
                disk.told = Some(leaderless.clone());
            }
        }
    }

    /// Sends a blank node the directory and the founding record.
    pub(crate) fn send_record(
        &self,
        cx: &mut Context,
        conn: ConnId,
        leaderless: Vec<ShardId>,
        now: Now,
    ) {
        let Some(record) = cx.record.clone() else { return };
        cx.send_control(conn, &Control::Directory(self.directory(cx)), now);
        let message = FoundingMessage::Founded(record, leaderless);
        cx.send_packet(conn, PacketKind::Founding, now, |out| message.encode(out));
    }
}

/// Returns a refusal if a blank node uses the host name of a connected member. Two machines can
/// have one name; two processes can't listen at one IP address.
fn name_is_taken(cx: &Context, conn: ConnId) -> Option<String> {
    let address = &cx.links.get(conn)?.hello.as_ref()?.address;
    let mut heard = cx.linked_nodes().into_iter().chain([cx.me]);
    let node = heard.find(|node| is_name(address) && cx.address_of(*node) == address)?;
    Some(format!("node {node} runs at {address}: give this node a name of its own by --advertise"))
}

/// Returns the shards without a known leader; `None` right after a pause of this node.
pub(crate) fn leaderless(cx: &Context, shards: &Shards, now: Now) -> Option<Vec<ShardId>> {
    let is_late = |replica: &Replica| !replica.is_halted() && replica.raft.deadline() <= now.time;
    let was_paused = shards.replicas.values().any(is_late);
    let record = cx.record.as_ref().filter(|_| !was_paused)?;
    // Leadership that a peer has not announced on its current link may be long over.
    let has_announced =
        |node| cx.peers.map.get(&node).is_some_and(|it| it.announcement_received > 0);
    // A leader may stall while its link stays up: its followers notice first.
    let is_followed = |shard: &ShardId| {
        shards.replicas.get(*shard).is_none_or(|replica| replica.raft.leader().is_some())
    };
    let is_led = |shard: &ShardId| {
        let leader = shards.target_of(cx, *shard).filter(|_| is_followed(shard));
        leader.is_some_and(|(_, node)| node == cx.me || has_announced(node))
    };
    Some(record.shard_ids().filter(|shard| !is_led(shard)).collect())
}
