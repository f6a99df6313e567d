//! What is told over links of how far the founding is here, to whom, and when.
//!
//! A disk that the cluster does not know takes the place of the one before when it hears of the
//! record, and that one may only not be mounted. So with the record it hears which shards have no
//! leader: they can't do without it ([`super::founding`]). It hears nothing before a leader that
//! has just lost its majority would have stepped down, and nothing from a node that has slept: that
//! one may be such a leader itself, and not know yet.

use flotilla_raft::Time;
use flotilla_shard::ShardId;

use crate::cluster::Cluster;
use crate::cluster::founding::{FoundingMessage, is_name};
use crate::context::Context;
use crate::event::{ConnId, Now};
use crate::shards::Shards;
use crate::shards::replica::Replica;
use crate::transport::codec::{Control, PacketKind};

/// At the other end of a link is a disk that the cluster does not know.
#[derive(Debug)]
pub(crate) struct UnknownDisk {
    /// From then on it is known which shards are led.
    sure_at: Time,
    /// The shards without a leader that it was told of, with the record.
    told: Option<Vec<ShardId>>,
}

impl Cluster {
    /// Says to all peers how far the founding is here.
    pub(crate) fn announce(&mut self, cx: &mut Context, now: Now) {
        let links: Vec<ConnId> = cx.peers.map.values().filter_map(|peer| peer.link).collect();
        for conn in links {
            self.tell_founding(cx, conn, now);
        }
    }

    /// Says it over a link, or, to an unknown disk, later.
    pub(crate) fn tell_founding(&mut self, cx: &mut Context, conn: ConnId, now: Now) {
        let Some(message) = self.founding.message() else { return };
        let hello = cx.links.get(conn).and_then(|link| link.hello.as_ref());
        if let (FoundingMessage::Founded(record, _), Some(hello)) = (&message, hello)
            && hello.cluster.is_none()
            && record.node_of(hello.storage_id).is_none()
        {
            let sure_at = now.time + cx.asking_micros();
            self.unknown_disks.insert(conn, UnknownDisk { sure_at, told: None });
            return;
        }
        cx.send_packet(conn, PacketKind::Founding, now, |out| message.encode(out));
    }

    /// Unknown disks hear of the record, and again when other shards are without a leader.
    pub(crate) fn tell_unknown_disks(&mut self, cx: &mut Context, shards: &mut Shards, now: Now) {
        if self.unknown_disks.is_empty() {
            return;
        }
        let Some(leaderless) = leaderless(cx, shards, now) else { return };
        let is_due = |disk: &UnknownDisk| {
            disk.sure_at <= now.time && disk.told.as_ref() != Some(&leaderless)
        };
        let unknown = self.unknown_disks.iter();
        let due: Vec<ConnId> = unknown.filter(|(_, disk)| is_due(disk)).map(|(&c, _)| c).collect();
        for conn in due {
            if let Some(reason) = name_is_taken(cx, conn) {
                cx.send_control(conn, &Control::Refused(reason), now);
                if let Some(disk) = self.unknown_disks.get_mut(&conn) {
                    disk.sure_at = now.time + cx.asking_micros();
                }
                continue;
            }
            self.send_record(cx, conn, leaderless.clone(), now);
            if leaderless.is_empty() {
                // Who has heard that all are led has nothing to wait for.
                self.unknown_disks.remove(&conn);
            } else if let Some(disk) = self.unknown_disks.get_mut(&conn) {
                disk.told = Some(leaderless.clone());
            }
        }
    }

    /// Tells a blank node the directory and the founding record.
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

/// The refusal of a blank node that has come under the host name of a member which is heard. Two
/// machines can have one name; two processes can't listen at one IP address.
fn name_is_taken(cx: &Context, conn: ConnId) -> Option<String> {
    let address = &cx.links.get(conn)?.hello.as_ref()?.address;
    let mut heard = cx.linked_nodes().into_iter().chain([cx.me]);
    let node = heard.find(|node| is_name(address) && cx.address_of(*node) == address)?;
    Some(format!("node {node} runs at {address}: give this node a name of its own by --advertise"))
}

/// The shards that have no leader, as far as is known here; nothing from who has slept.
pub(crate) fn leaderless(cx: &Context, shards: &Shards, now: Now) -> Option<Vec<ShardId>> {
    let is_late = |replica: &Replica| !replica.is_halted() && replica.raft.deadline() <= now.time;
    let has_slept = shards.replicas.values().any(is_late);
    let record = cx.record.as_ref().filter(|_| !has_slept)?;
    // What a peer has not said since its link is up may be long over.
    let has_claimed = |node| cx.peers.map.get(&node).is_some_and(|it| it.claims_heard > 0);
    // A leader may stand still while its link stands: who follows it misses it first.
    let is_followed = |shard: &ShardId| {
        shards.replicas.get(*shard).is_none_or(|replica| replica.raft.leader().is_some())
    };
    let is_led = |shard: &ShardId| {
        let leader = shards.target_of(cx, *shard).filter(|_| is_followed(shard));
        leader.is_some_and(|(_, node)| node == cx.me || has_claimed(node))
    };
    Some(record.shard_ids().filter(|shard| !is_led(shard)).collect())
}
