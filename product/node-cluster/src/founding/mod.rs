//! Founding a cluster (P1): how nodes that were given the same list agree, once, on one record.
//!
//! Raft can't choose its own first members, so all nodes must agree. The *layout* is the operator's
//! list of addresses, with the nodes of each shard. A disk loses its storage id with the log. The
//! founding record R is a pure function of the layout and all storage ids, at the highest feature
//! level that all binaries support. A hello names its sender's number and disk.
//!
//! A node is blank, then *proposed*, then *founded*; each step is durable before the node announces
//! it, and is never undone.
//!
//! | is | and | becomes |
//! |---|---|---|
//! | blank | all nodes of its list are there, and each is blank or has proposed R | proposed, R |
//! | proposed | all nodes of its list have proposed R | founded, by R |
//! | unfounded | a founded peer's record names its disk under its number | founded, by that |
//! | unfounded | a founded peer's map names its disk, since it has asked to join | founded, by that |
//! | unfounded | the record of a founded node of its list names its address with another disk, and no shard of it lacks a leader | founded, by that, with all its replicas dead (P4) |
//!
//! # Invariants
//! - A disk proposes one record at most. As a record needs the proposal of every disk in it, a
//!   wiped node can't found a second cluster: the disks that remember the first cluster never agree
//!   to the second. The last three rows propose nothing: they adopt a record that is already
//!   founded.
//! - The last two rows may replace the disk's own proposal. An unfounded disk has cast no vote and
//!   holds no entry, so the proposed cluster, if others found it, only has an absent node.
//! - [`Founding::message`] returns only durable state, so a crash never undoes a message.
//! - Node numbers are comparable only between nodes with the same layout. Any other node is a
//!   [`PeerRole::Stranger`], from which only a founded record is accepted, matched by address.
//!
//! Differs: in one point from P1. A blank node that receives a proposal with other disks than the
//! present ones stays blank, instead of adding a second proposal that could never succeed either.
//!
//! [`Founding`] does no IO. Its *host*, the node (`node/cluster_events.rs`), logs the state that it
//! passes to [`Founding::new`], calls the inputs, and carries out the [`Output`]s after each input.
//! After the founding, the type remains the owner of the node's persistent state, which `disks.rs`,
//! `levels.rs`, `seeds.rs` and `start.rs` change.

mod describe;
mod disks;
mod levels;
mod seeds;
mod start;
pub mod state;

#[cfg(test)]
mod tests;

use std::cell::OnceCell;
use std::collections::{BTreeMap, VecDeque};

use flotilla_node_base::small_map::SmallMap;
use flotilla_node_io::transport::codec::{DiskPosition, Hello, Purpose};
use flotilla_shard::{
    ClusterId, FoundingRecord, Layout, MemberState, Membership, NodeId, ShardId, StorageId,
};

pub(crate) use disks::DiskStatus;
pub use disks::LocalReplica;
pub(crate) use flotilla_node_io::transport::codec::FoundingMessage;
pub use start::Start;
pub(crate) use start::{Witness, is_name};
pub use state::NodeState;

/// The number of recent warnings that are not repeated.
const REMEMBERED_WARNINGS: usize = 16;

/// The founding, as one node sees it.
#[derive(Clone, Debug)]
pub struct Founding {
    /// The latest state, which may not be durable yet.
    state: NodeState,
    /// The last state that became durable in this boot.
    durable: Option<NodeState>,
    /// The state that is being written.
    logging: Option<NodeState>,
    /// The layout in force: that of the record, once there is one.
    layout: Layout,
    /// The other nodes of the layout.
    peers: SmallMap<NodeId, Peer>,
    /// The highest feature level that this binary supports.
    known_level: u8,
    /// The start options of this boot.
    start: Start,
    /// Whether a founded node has reported a cluster of which this node is not a member.
    wants_to_join: bool,
    /// Whether the node has met a fatal contradiction, and so takes no further step.
    stopped: bool,
    /// The observed positions of the other nodes' disks; copied to `state` periodically.
    disk_positions: BTreeMap<NodeId, DiskPosition>,
    /// The reason for a restart, which happens as soon as the whole state is durable. The cause is
    /// a new identity of this disk or of a replica, a join, or the node's removal.
    renewing: Option<String>,
    /// The reason why this disk can't replace the former disk now.
    replacement_blocked: Option<String>,
    /// The cached id of the founded record: every hello and every packet of a link is checked
    /// against this id, which is a hash of the whole record.
    cluster: OnceCell<ClusterId>,
    outputs: Vec<Output>,
    /// The recent warnings, newest first.
    warned: VecDeque<String>,
    /// The reason why the sender of the last message prevents a founding or a join.
    objection: Option<String>,
}

/// An action for the host.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Output {
    /// Persist this state in place of the last one, then call [`Founding::on_durable`]. The next
    /// `Log` comes only after that call.
    Log(Box<NodeState>),
    /// Send [`Founding::message`] over every link on which hellos were exchanged.
    Announce,
    /// The cluster is founded, and this node durably knows it.
    Founded(FoundingRecord),
    /// A warning for the operator.
    Warning(String),
    /// This node must stop.
    Fatal(String),
    /// The change that needs a restart is durable: the node must restart, for this reason.
    Renewed(String),
}

/// The role of a link's other end, which decides the packets that may pass.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PeerRole {
    /// The other end is the node that its hello names. Founding messages may pass, and all other
    /// packets once [`Founding::admits`] allows them.
    Peer,
    /// The other end is not in this node's list or cluster: only founding messages pass, in both
    /// directions, so that the stranger learns this node's state.
    Stranger,
}

/// Another node of the layout.
#[derive(Clone, Debug, Default)]
struct Peer {
    /// The number of open links with the peer.
    links: u32,
    /// The disk in the peer's last hello.
    storage_id: Option<StorageId>,
    /// The highest feature level of the peer's binary, from the same hello.
    known_level: u8,
    /// The founding phase that this disk has reported.
    reported_phase: Option<Phase>,
}

/// The progress of an unfounded peer.
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(clippy::large_enum_variant, reason = "a node has a few of these in its life")]
enum Phase {
    Blank,
    Proposed(FoundingRecord),
}

impl Peer {
    /// Returns the peer's disk, if the peer is connected and has reported its phase.
    fn answered(&self) -> Option<StorageId> {
        if self.links == 0 || self.reported_phase.is_none() {
            return None;
        }
        self.storage_id
    }

    fn proposal(&self) -> Option<&FoundingRecord> {
        match &self.reported_phase {
            Some(Phase::Proposed(record)) => Some(record),
            Some(Phase::Blank) | None => None,
        }
    }
}

/// Inputs.
impl Founding {
    /// Creates the founding of node `me` of `layout`. The host is persisting `state` unchanged. The
    /// binary supports no level above `known_level`.
    ///
    /// Panics if `state` belongs to another node than `me`.
    pub fn new(layout: &Layout, me: NodeId, state: NodeState, known_level: u8) -> Self {
        assert!(state.me == me, "a node is started with its own state");
        let in_force = state.layout_in_force(layout).clone();
        let is_listed = in_force.address(me) == Some(&state.address);
        assert!(is_listed || state.founded, "a node keeps its address until it is founded");
        let others = in_force.node_ids().filter(|&node| node != me);
        let mut founding = Self {
            logging: Some(state.clone()),
            durable: None,
            peers: others.map(|node| (node, Peer::default())).collect(),
            known_level,
            start: Start::listed(state.address.clone()),
            wants_to_join: false,
            stopped: false,
            disk_positions: state.seen.clone(),
            renewing: None,
            replacement_blocked: None,
            cluster: OnceCell::new(),
            outputs: Vec::new(),
            warned: VecDeque::new(),
            objection: None,
            state,
            layout: in_force,
        };
        // A founded node treats a list of the same shape as the new addresses of its cluster.
        if founding.layout.shards != layout.shards
            || (!founding.state.founded && founding.layout != *layout)
        {
            founding.warn(describe::other_arguments(&founding.layout, layout));
        }
        founding
    }

    /// Records that the state of the last [`Output::Log`] is durable.
    pub fn on_durable(&mut self) {
        let Some(state) = self.logging.take() else { return };
        if let Some(durable) = &self.durable {
            assert!(state.founded || !durable.founded, "a founding is never undone");
            assert!(state.disk >= durable.disk, "a disk's number never falls");
            assert!(state.least_level >= durable.least_level, "a disk's level never falls");
        }
        let before = self.message();
        // The first write of a boot only repeats the state from the disk, and so founds nothing.
        let was_founded = self.durable.as_ref().map_or(state.founded, |durable| durable.founded);
        let newly_founded = if was_founded { None } else { state.record().cloned() };
        self.durable = Some(state);
        if self.message().is_some_and(|now| before != Some(now)) {
            self.outputs.push(Output::Announce);
        }
        // A node that is about to restart starts its replicas in the next boot.
        if self.renewing.is_none() {
            self.outputs.extend(newly_founded.map(Output::Founded));
        }
        // This write may have begun before the renewal, which the restart must not lose.
        let is_durable = self.durable.as_ref() == Some(&self.state);
        if is_durable && let Some(reason) = self.renewing.take() {
            self.outputs.push(Output::Renewed(reason));
        }
        // The state may have changed during the write.
        self.log();
        self.advance();
    }

    /// Handles the first packet of a link. `dialed` is the node that this node has dialled, if any.
    /// An error says why the link must be closed.
    pub(crate) fn on_hello(
        &mut self,
        hello: &Hello,
        dialed: Option<NodeId>,
    ) -> Result<PeerRole, String> {
        // A member's newer disk is stored first, so that its role is that of the current disk.
        self.take_newer_disk(hello);
        let role = self.role(hello)?;
        if role == PeerRole::Stranger
            && self.record().is_some()
            && hello.purpose != Purpose::Introduction
            && !self.is_joining(hello)
        {
            self.warn(describe::stranger(&self.layout, hello));
        }
        // Another node has the dialled node's address, and takes this node for a stranger too. The
        // link stays open, since a blank node may learn of its cluster there.
        if dialed.is_some_and(|node| node != hello.from) {
            return Ok(PeerRole::Stranger);
        }
        if role == PeerRole::Peer
            && let Some(peer) = self.peers.get_mut(&hello.from)
        {
            peer.links += 1;
            peer.known_level = hello.levels.known;
            // The former disk's proposal must not count for a new disk under the same number.
            if peer.storage_id != Some(hello.storage_id) {
                peer.storage_id = Some(hello.storage_id);
                peer.reported_phase = None;
            }
            self.advance();
        }
        Ok(role)
    }

    /// Handles the loss of a link that [`Founding::on_hello`] accepted with this hello and role.
    pub(crate) fn on_link_down(&mut self, hello: &Hello, role: PeerRole) {
        if role == PeerRole::Peer
            && let Some(peer) = self.peers.get_mut(&hello.from)
        {
            peer.links = peer.links.saturating_sub(1);
        }
    }

    /// Handles a founding packet from a link that began with this hello. `witness` describes the
    /// sender, if the sender is founded.
    pub(crate) fn on_message(
        &mut self,
        hello: &Hello,
        message: FoundingMessage,
        witness: &Witness,
    ) {
        self.objection = None;
        if !self.accepts_messages() {
            return;
        }
        // A founded record is final, so it counts whatever list this node was given.
        if let FoundingMessage::Founded(record, leaderless) = message {
            self.adopt_founded((hello, witness), record, &leaderless);
            return;
        }
        if *message.layout() != self.layout {
            self.objection =
                Some(describe::answers_with_other_list(&self.layout, message.layout(), hello));
            self.warn(describe::other_list(&self.layout, message.layout(), hello));
            return;
        }
        let Some(peer) = self.peers.get_mut(&hello.from) else { return };
        // `Founded` has returned above, and appears here only to complete the match.
        let reported_phase = match message {
            FoundingMessage::Proposed(record) => Phase::Proposed(record),
            FoundingMessage::Blank(_) | FoundingMessage::Founded(..) => Phase::Blank,
        };
        // A node proposes only records that name its own disk.
        let of_its_disk = match &reported_phase {
            Phase::Proposed(record) => record.storage_id(hello.from) == Some(hello.storage_id),
            Phase::Blank => true,
        };
        // A stale link of a replaced disk says nothing about the current disk.
        if of_its_disk && peer.storage_id == Some(hello.storage_id) {
            peer.reported_phase = Some(reported_phase);
            self.advance();
        }
    }

    /// Takes the reason, if any, why the sender of the last message prevents a founding or a join.
    pub(crate) fn take_objection(&mut self) -> Option<String> {
        self.objection.take()
    }

    /// Whether [`Self::take_outputs`] would return anything.
    pub fn has_outputs(&self) -> bool {
        !self.outputs.is_empty()
    }

    /// Takes the outputs since the last call, in order.
    pub fn take_outputs(&mut self) -> Vec<Output> {
        std::mem::take(&mut self.outputs)
    }
}

/// Getters.
impl Founding {
    /// Returns the message that this node sends right after its hello; the host adds the leaderless
    /// shards. `None` before the state is durable, when the node must not send a byte, and after
    /// the node has stopped.
    pub(crate) fn message(&self) -> Option<FoundingMessage> {
        let durable = self.durable.as_ref().filter(|state| !self.stopped && !state.forgot)?;
        Some(match (&durable.proposed, durable.founded) {
            (None, _) => FoundingMessage::Blank(self.layout.clone()),
            (Some(record), false) => FoundingMessage::Proposed(record.clone()),
            (Some(record), true) => FoundingMessage::Founded(record.clone(), Vec::new()),
        })
    }

    /// Returns the record, once this node durably knows that the cluster is founded: right after
    /// the boot of a founded node, else from [`Output::Founded`] on.
    pub fn record(&self) -> Option<&FoundingRecord> {
        // Until the first write of this boot is durable, the state read from the disk counts.
        self.durable.as_ref().or(self.logging.as_ref()).and_then(NodeState::record)
    }

    /// Whether a founding message can still change this node's state.
    pub(crate) fn accepts_messages(&self) -> bool {
        !self.stopped && self.record().is_none()
    }

    /// Returns the digest of the layout in force, for the hello.
    pub(crate) fn layout_digest(&self) -> [u8; 32] {
        self.layout.digest()
    }

    /// Whether packets other than founding messages may pass over a link that began with this
    /// hello: both ends are nodes of one founded cluster, on their newest known disks.
    pub fn admits(&self, hello: &Hello) -> bool {
        self.record().is_some_and(|record| {
            self.disk_of(hello.from) == Some((hello.disk, hello.storage_id))
                && hello.cluster.is_none_or(|cluster| cluster == self.cluster_of(record))
        })
    }

    /// Returns the cluster id, once there is a record.
    pub fn cluster(&self) -> Option<ClusterId> {
        self.record().map(|record| self.cluster_of(record))
    }

    /// Returns the id of the founded record, computed once.
    fn cluster_of(&self, record: &FoundingRecord) -> ClusterId {
        *self.cluster.get_or_init(|| record.cluster_id())
    }

    /// Returns the stored nodes and placements, once there is a record.
    pub(crate) fn members(&self) -> Option<Membership> {
        self.state.members()
    }

    /// Whether the latest node state is durable: no write is outstanding, and this boot has made
    /// one.
    pub(crate) fn is_durable(&self) -> bool {
        self.logging.is_none() && self.durable.is_some()
    }

    /// Returns the nodes that have not answered yet; none once founded.
    pub(crate) fn waiting_for(&self) -> Vec<NodeId> {
        if self.state.founded {
            return Vec::new();
        }
        let own = self.state.proposed.as_ref();
        // A proposal is never taken back, so a peer that has agreed need not stay connected.
        let waits = self.peers.iter().filter(|(_, peer)| {
            let agreed = own.is_some() && peer.proposal() == own;
            !agreed && peer.answered().is_none()
        });
        waits.map(|(&node, _)| node).collect()
    }

    /// Explains for the console why the cluster can't be founded although every node is up, and
    /// what to do. The obstacle may vanish in a moment, when a founded peer sends its record.
    pub fn obstacle(&self) -> Option<String> {
        if self.state.founded || self.durable.is_none() {
            return None;
        }
        if let Some(reason) = &self.replacement_blocked {
            return Some(reason.clone());
        }
        if self.state.forgot {
            return Some(describe::forgot(&self.layout, self.state.me));
        }
        let ids = self.storage_ids()?;
        if let Some(duplicate_disks) = duplicate_disks(&ids) {
            return Some(describe::duplicate_disks(&self.layout, duplicate_disks));
        }
        let peers = self.peers.iter().filter_map(|(&node, peer)| Some((node, peer.proposal()?)));
        let own = self.state.proposed.as_ref().map(|record| (self.state.me, record));
        let proposals: SmallMap<NodeId, &FoundingRecord> = peers.chain(own).collect();
        let first = *proposals.values().next()?;
        let contradict = |record: &&FoundingRecord| record.storage_ids != ids || **record != *first;
        let contradicted = proposals.values().any(contradict);
        contradicted.then(|| describe::obstacle(&self.layout, &ids, &proposals))
    }
}

impl Founding {
    /// Takes every step that is possible now.
    fn advance(&mut self) {
        // A disk that has lost its node state may have agreed to a record before, so it must not
        // propose.
        if self.stopped || self.durable.is_none() || self.state.founded || self.state.forgot {
            return;
        }
        // The first row of the module's table: from blank to proposed.
        if self.state.proposed.is_none()
            && self.start.may_found
            && let Some(ids) = self.storage_ids().filter(|ids| duplicate_disks(ids).is_none())
        {
            let record = FoundingRecord::build(self.layout.clone(), ids);
            let record = record.at_level(self.founding_level());
            let proposals = self.peers.values().filter_map(Peer::proposal);
            // A peer never proposes a second record, so a different record could never be founded.
            // This disk stays free instead.
            if proposals.into_iter().all(|proposal| *proposal == record) {
                self.state.agree_to(record);
            }
        }
        // The second row: from proposed to founded. This node's own proposal need not be durable
        // yet, since one write stores both steps.
        if let Some(own) = &self.state.proposed
            && self.peers.values().all(|peer| peer.proposal() == Some(own))
        {
            self.state.founded = true;
        }
        self.log();
    }

    /// Adopts a founded peer's record if this node has a place in that cluster: by its disk, or
    /// else by its address.
    fn adopt_founded(
        &mut self,
        (hello, witness): (&Hello, &Witness),
        record: FoundingRecord,
        leaderless: &[ShardId],
    ) {
        let state = &self.state;
        let members = witness.members(&record);
        let by_disk = members.node_of(state.storage_id);
        let Some(me) = by_disk.or_else(|| self.start.place_in(&members, &record, witness)) else {
            // A disk that has proposed a record may already count for another cluster.
            self.wants_to_join = self.start.joins && state.proposed.is_none();
            if !self.wants_to_join {
                let text = describe::not_a_member(&record, &state.address);
                self.objection = Some(text.clone());
                self.warn(text);
            }
            return;
        };
        // Without a match by disk, the cluster has another disk at this address.
        if by_disk.is_none() {
            self.replace_wiped(me, (hello, witness), record, leaderless);
        } else if record.storage_id(me).is_none() {
            // Only the map names this disk, so the node's join was granted.
            self.join_as(me, record, witness);
        } else if me != state.me {
            self.stop(describe::renumbered(&record, me));
        } else if state.proposed.as_ref().is_some_and(|own| *own != record) {
            self.stop(describe::other_promise(&record, hello.from));
        } else if !state.founded || state.proposed.as_ref() != Some(&record) {
            if record.layout != self.layout {
                let text = describe::other_arguments(&record.layout, &self.layout);
                self.warn(text);
            }
            self.layout = record.layout.clone();
            self.state.agree_to(record);
            self.state.founded = true;
            self.log();
        }
    }

    /// Returns every node's disk, in the layout's order, if all nodes are connected and have
    /// answered.
    fn storage_ids(&self) -> Option<Vec<StorageId>> {
        let id = |node: NodeId| match self.peers.get(&node) {
            Some(peer) => peer.answered(),
            None => Some(self.state.storage_id),
        };
        self.layout.node_ids().map(id).collect()
    }

    /// Classifies the other end of a link. An error says why the link must be closed.
    fn role(&self, hello: &Hello) -> Result<PeerRole, String> {
        // The other end is this node itself, or runs on a copy of this disk.
        if hello.storage_id == self.state.storage_id {
            return Err(describe::own_disk(&self.layout, hello));
        }
        if let (Some(record), Some(cluster)) = (self.record(), hello.cluster)
            && self.cluster_of(record) != cluster
        {
            return Err(describe::other_cluster(self.cluster_of(record), cluster, hello));
        }
        // Under another layout the numbers mean other nodes. An introduction dials an address, and
        // expects no particular node there.
        if hello.layout_digest != self.layout_digest() || hello.purpose == Purpose::Introduction {
            return Ok(PeerRole::Stranger);
        }
        let is_peer = match self.state.map.as_ref().and_then(|map| map.membership.as_ref()) {
            Some(members) => members.state_of(hello.from) != MemberState::Left,
            None => self.peers.contains_key(&hello.from),
        };
        // The sender has expected another node here, uses this node's number, or is no member.
        if hello.to != self.state.me || hello.from == self.state.me || !is_peer {
            // A blank node has its numbers from its list, and the cluster may have others by now.
            let is_one_blank = hello.cluster.is_some() != self.record().is_some();
            if is_one_blank {
                return Ok(PeerRole::Stranger);
            }
            return Err(describe::wrong_number(self.state.me, hello));
        }
        // A replaced disk or an older image may have forgotten votes and acknowledgements, and must
        // not count as the member. The link stays open so that this node's hello can tell the
        // sender. Before the founding no disk is known, and any disk may be the node's.
        let known = self.record().and_then(|_| self.disk_of(hello.from));
        match known {
            Some(known) if known != (hello.disk, hello.storage_id) => Ok(PeerRole::Stranger),
            Some(_) if self.is_older_boot(hello) => Ok(PeerRole::Stranger),
            _ => Ok(PeerRole::Peer),
        }
    }

    /// Logs the state if it changed; one write at a time, so that the durable state is known.
    /// During a write this does nothing, and [`Founding::on_durable`] calls it again.
    fn log(&mut self) {
        if self.logging.is_none() && self.durable.as_ref() != Some(&self.state) {
            self.log_now();
        }
    }

    /// Takes the changes since the last [`Output::Log`] into that write. The host calls this before
    /// the write begins. Without that, a new replica's first vote could become durable before the
    /// state that names the replica. The exception is a boot's first write, which keeps the state
    /// of the boot.
    pub fn update_write(&mut self) {
        if self.durable.is_some() && self.logging.as_ref().is_some_and(|it| *it != self.state) {
            self.log_now();
        }
    }

    /// Asks the host to write the current state, in place of any write that has not begun.
    fn log_now(&mut self) {
        self.logging = Some(self.state.clone());
        self.outputs.push(Output::Log(Box::new(self.state.clone())));
    }

    fn stop(&mut self, reason: String) {
        self.stopped = true;
        self.outputs.push(Output::Fatal(reason));
    }

    /// Emits a warning for the operator, unless the same warning was emitted recently.
    pub fn warn(&mut self, text: String) {
        if self.warned.contains(&text) {
            return;
        }
        self.warned.truncate(REMEMBERED_WARNINGS - 1);
        self.warned.push_front(text.clone());
        self.outputs.push(Output::Warning(text));
    }
}

/// Returns two nodes with the same disk id, which means that a data directory was copied.
fn duplicate_disks(ids: &[StorageId]) -> Option<(NodeId, NodeId)> {
    let mut seen = BTreeMap::new();
    ids.iter().enumerate().find_map(|(position, &id)| {
        let node = NodeId::at(position);
        seen.insert(id, node).map(|first| (first, node))
    })
}
