//! The links to other replicas: which to open, which to use, and which to give up.
//!
//! A link delivers packets in order, in both directions, until it breaks. Either side may dial, so
//! two replicas may have several links. Each sends on its newest link, and receives on all.
//!
//! A link's peer is unknown until its hello. `network.rs` handles the packets, and calls
//! [`Peers::reroute`] after each hello and each lost link. Packets collect in their link until the
//! end of the turn. A packet for a replica without a link is dropped, so every sender must be able
//! to repeat.

use std::collections::BTreeMap;

use flotilla_raft::{ReplicaId, Time};

use super::Output;
use super::identity::{DiskId, Identity};
use super::packet::{Hello, Packet, Progress};

/// The pause after a failed dial doubles up to this many heartbeats.
const BACKOFF_HEARTBEATS_MAX: u64 = 16;
/// The reason for a missing link, until the first dial has ended.
pub(crate) const NO_ANSWER_YET: &str = "no answer yet";

/// Numbers the links of one replica, in the order in which they began.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct LinkId(pub(crate) u64);

/// All links, and the attempts to open more.
#[derive(Default)]
pub(super) struct Peers {
    links: BTreeMap<LinkId, Link>,
    /// By address.
    dials: BTreeMap<String, Dial>,
    /// The link for the packets to each replica of the group.
    routes: BTreeMap<ReplicaId, LinkId>,
    /// The last durable log frame that each disk of the group has reported in a ping. A replica
    /// whose log lacks that frame after a restart runs on an old copy. Only in memory, so the check
    /// can miss a rollback.
    progress: BTreeMap<DiskId, Progress>,
}

pub(super) struct Link {
    /// The address, if this replica has opened the link.
    dialed: Option<String>,
    /// The peer's latest hello.
    pub(super) hello: Option<Box<Hello>>,
    /// The peer's id, if the peer is in this replica's group.
    replica: Option<ReplicaId>,
    /// As of the peer's last ping.
    pub(super) is_disk_full: bool,
    heard_at: Time,
    /// The packets of this turn.
    unsent: Vec<u8>,
}

/// The attempts to reach one address.
#[derive(Default)]
struct Dial {
    /// [`Time::NEVER`] while a dial or its link lasts.
    retry_at: Time,
    /// The last pause between two attempts, in heartbeat intervals; 0 after a hello.
    backoff_heartbeats: u64,
    last_error: Option<String>,
}

impl Peers {
    pub(super) fn on_connected(&mut self, id: LinkId, dialed: Option<String>, now: Time) {
        let link = Link {
            dialed,
            hello: None,
            replica: None,
            is_disk_full: false,
            heard_at: now,
            unsent: Vec::new(),
        };
        self.links.insert(id, link);
    }

    /// Records a sign of life. Returns false for a link that is already closed.
    pub(super) fn on_heard(&mut self, id: LinkId, now: Time) -> bool {
        let Some(link) = self.links.get_mut(&id) else { return false };
        link.heard_at = now;
        true
    }

    /// Records a peer's introduction. An error is a reason to close the link. Panics if the link is
    /// closed, so the caller asks [`Peers::on_heard`] first.
    pub(super) fn on_hello(&mut self, id: LinkId, hello: Box<Hello>) -> Result<(), String> {
        let link = self.links.get_mut(&id).expect("a packet comes from an open link");
        let address = &hello.identity.address;
        if link.dialed.as_ref().is_some_and(|dialed| dialed != address) {
            return Err(format!("the replica there has the address {address}"));
        }
        if let Some(dial) = self.dials.get_mut(address) {
            dial.backoff_heartbeats = 0;
        }
        link.hello = Some(hello);
        Ok(())
    }

    /// Records a ping, if its sender is in this replica's group.
    pub(super) fn on_ping(&mut self, id: LinkId, frame: u64, is_disk_full: bool) {
        let Some(link) = self.links.get_mut(&id).filter(|link| link.replica.is_some()) else {
            return;
        };
        link.is_disk_full = is_disk_full;
        let hello = link.hello.as_ref().expect("a replica is known by its hello");
        self.progress.insert(hello.identity.disk, Progress { run: hello.run, frame });
    }

    /// Forgets a link, and schedules the next dial if this replica had dialed it.
    pub(super) fn remove(&mut self, id: LinkId, reason: String, now: Time, heartbeat_micros: u64) {
        if let Some(Link { dialed: Some(address), .. }) = self.links.remove(&id) {
            self.on_dial_failed(address, reason, now, heartbeat_micros);
        }
    }

    /// Schedules the next dial, after twice the last pause.
    pub(super) fn on_dial_failed(
        &mut self,
        address: String,
        reason: String,
        now: Time,
        heartbeat_micros: u64,
    ) {
        let dial = self.dials.entry(address).or_default();
        dial.backoff_heartbeats = (2 * dial.backoff_heartbeats).clamp(1, BACKOFF_HEARTBEATS_MAX);
        dial.retry_at = now + dial.backoff_heartbeats * heartbeat_micros;
        dial.last_error = Some(reason);
    }

    /// Dials those of the `wanted` addresses that have no link and are due.
    pub(super) fn dial<M>(&mut self, wanted: &[String], now: Time, outputs: &mut Vec<Output<M>>) {
        // A running dial stays listed, so that no second one begins beside it.
        self.dials.retain(|address, dial| dial.retry_at == Time::NEVER || wanted.contains(address));
        for address in wanted {
            if self.link_at(address).is_some() {
                continue;
            }
            let dial = self.dials.entry(address.clone()).or_default();
            if dial.retry_at <= now {
                dial.retry_at = Time::NEVER;
                outputs.push(Output::Dial(address.clone()));
            }
        }
    }

    /// Chooses the link for each replica anew. Returns the replicas whose link has changed.
    pub(super) fn reroute(&mut self, own: &Identity) -> Vec<ReplicaId> {
        let before = std::mem::take(&mut self.routes);
        // The links are in the order of their ids, so a replica's newest link wins.
        for (&id, link) in &mut self.links {
            link.replica = link.hello.as_ref().and_then(|hello| own.replica_id_of(&hello.identity));
            self.routes.extend(link.replica.map(|replica| (replica, id)));
        }
        let gone = before.keys().filter(|replica| !self.routes.contains_key(*replica));
        let moved =
            self.routes.iter().filter(|(replica, link)| before.get(*replica) != Some(*link));
        gone.chain(moved.map(|(replica, _)| replica)).copied().collect()
    }

    /// Queues a packet on a link. Drops the packet if the link is closed, or if its peer has an
    /// older release, which would close the link at such a packet.
    pub(super) fn send(&mut self, id: LinkId, packet: &Packet) {
        if let Some(link) = self.links.get_mut(&id)
            && packet.protocol() <= link.hello.as_ref().map_or(0, |hello| hello.protocol)
        {
            packet.encode(&mut link.unsent);
        }
    }

    /// Sends a packet to a replica, or drops it if there is no link.
    pub(super) fn send_to(&mut self, replica: ReplicaId, packet: &Packet) {
        if let Some(link) = self.route(replica) {
            self.send(link, packet);
        }
    }

    pub(super) fn broadcast(&mut self, packet: &Packet) {
        self.links.values_mut().for_each(|link| packet.encode(&mut link.unsent));
    }

    /// Hands the packets of this turn to the driver.
    pub(super) fn flush<M>(&mut self, outputs: &mut Vec<Output<M>>) {
        for (&id, link) in self.links.iter_mut().filter(|(_, link)| !link.unsent.is_empty()) {
            outputs.push(Output::Send(id, std::mem::take(&mut link.unsent)));
        }
    }

    /// The links that have been silent for longer than `micros`.
    pub(super) fn silent(&self, now: Time, micros: u64) -> Vec<LinkId> {
        let silent = self.links.iter().filter(|(_, link)| now.since(link.heard_at) > micros);
        silent.map(|(id, _)| *id).collect()
    }

    /// The link for packets to a replica of the group.
    pub(super) fn route(&self, replica: ReplicaId) -> Option<LinkId> {
        self.routes.get(&replica).copied()
    }

    /// The replica at the other end of a link, if that replica is in this group.
    pub(super) fn replica_on(&self, id: LinkId) -> Option<ReplicaId> {
        self.links.get(&id)?.replica
    }

    /// The replicas of the group that have a link, each with the link for its packets.
    pub(super) fn routes(&self) -> Vec<(ReplicaId, LinkId)> {
        self.routes.iter().map(|(replica, link)| (*replica, *link)).collect()
    }

    /// Whether a replica has a link, and has not reported a full disk.
    pub(super) fn is_fit(&self, replica: ReplicaId) -> bool {
        self.route(replica).is_some_and(|id| !self.links[&id].is_disk_full)
    }

    /// The newest link whose peer has introduced itself with this address.
    pub(super) fn link_at(&self, address: &str) -> Option<&Link> {
        let is_there = |hello: &Hello| hello.identity.address == address;
        self.links.values().rfind(|link| link.hello.as_deref().is_some_and(is_there))
    }

    pub(super) fn hello_at(&self, address: &str) -> Option<&Hello> {
        self.link_at(address)?.hello.as_deref()
    }

    /// The hello of a replica of the group, if that replica has a link.
    pub(super) fn hello_of(&self, replica: ReplicaId) -> Option<&Hello> {
        self.links[&self.route(replica)?].hello.as_deref()
    }

    pub(super) fn hellos(&self) -> impl Iterator<Item = &Hello> {
        self.links.values().filter_map(|link| link.hello.as_deref())
    }

    pub(super) fn progress_of(&self, disk: DiskId) -> Option<Progress> {
        self.progress.get(&disk).copied()
    }

    /// The reason why there is no link to an address.
    pub(super) fn dial_error(&self, address: &str) -> &str {
        let dial = self.dials.get(address);
        dial.and_then(|dial| dial.last_error.as_deref()).unwrap_or(NO_ANSWER_YET)
    }
}
