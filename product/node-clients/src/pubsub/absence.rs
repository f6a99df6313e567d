//! Gives up a silent peer, so that nobody waits for it for ever (P18).
//!
//! Replies wait for the nodes with subscribers, and `SUBSCRIBE` waits for all nodes. A node may go
//! on without a peer only if that peer can't serve meanwhile. The grants of the metadata lease
//! (P19) prove that:
//!
//! 1. A node whose probes have had no answer for [`SILENT_TICKS`] names the peer to all other
//!    nodes, the *witnesses*.
//! 2. A witness grants the peer nothing more until the peer has acknowledged a notice. The witness
//!    answers once its last grant has ended.
//! 3. At the notice, the peer closes its subscribers and restarts the session.
//!
//! | the peer needs the grants of | to | so the node goes on with the answers of |
//! |---|---|---|
//! | half of the voters of every shard | keep its subscribers | a majority of any shard |
//! | a majority of any shard | publish, or commit | half of the voters of every shard |
//!
//! Each pair of sets shares a node. So commands on keys never need more than their own shard's
//! majority, and a subscriber is closed wherever a write could pass it by.

use std::collections::BTreeMap;

use flotilla_node_base::facts::Facts;
use flotilla_node_io::Io;
use flotilla_node_io::transport::codec::{AbsenceStep, ChannelUpdate};
use flotilla_node_shards::Shards;
use flotilla_raft::Time;
use flotilla_shard::NodeId;

use super::PubSub;
use super::peers::signal;
use super::session::{Phase, Session};
use crate::metadata::MetadataState;
use crate::metadata::quorums::{has_half_of_each_shard, has_majority_of_a_shard};

/// The number of unanswered probes after which a peer is suspected: the length of a lease.
const SILENT_TICKS: u32 = 6;

/// The notices that this node owes as a witness, by the silent node and the node that suspects it.
pub(super) type Notices = BTreeMap<(NodeId, NodeId), Notice>;

#[derive(Debug)]
pub(super) struct Notice {
    /// The number of the session that may be given up.
    session: u64,
    /// The time at which the notice is sent next, if the silent node is heard.
    due_at: Time,
}

impl Notice {
    fn of(session: u64) -> Self {
        Self { session, due_at: Time(0) }
    }
}

impl PubSub {
    /// Whether a peer gets no grant of the metadata lease, since it lacks a notice.
    pub(crate) fn withholds_grant(&self, node: NodeId) -> bool {
        self.notices.keys().any(|(silent, _)| *silent == node)
    }

    /// Sends a peer its notices, at most once in a tick.
    pub(super) fn send_notices(&mut self, facts: &Facts, io: &mut Io, node: NodeId) {
        let now = facts.last_now.time;
        for (&(silent, accuser), notice) in &mut self.notices {
            if silent == node && notice.due_at <= now && io.peers.is_linked(node) {
                notice.due_at = now + facts.options.lease_tick_micros();
                let step = ChannelUpdate::Absence(AbsenceStep::Notice, accuser, notice.session);
                signal(io, node, step);
            }
        }
    }

    /// Handles a step that the peer `from` has taken about the session `number` of `node`.
    pub(super) fn on_absence(
        &mut self,
        facts: &Facts,
        io: &mut Io,
        metadata: &mut MetadataState,
        from: NodeId,
        (step, node, number): (AbsenceStep, NodeId, u64),
    ) {
        match step {
            AbsenceStep::Suspect => {
                let notice = self.notices.entry((node, from)).or_insert(Notice::of(number));
                notice.session = number;
                // The notice must precede all that this node sends the silent one from now on.
                self.send_notices(facts, io, node);
                if !metadata.lease.has_granted(node, facts.last_now.time) {
                    signal(io, from, ChannelUpdate::Absence(AbsenceStep::Lapsed, node, number));
                }
            }
            AbsenceStep::Lapsed => {
                if let Some(session) = self.sessions.get_mut(&node)
                    && session.number == number
                    && is_suspected(session)
                {
                    session.witnesses.insert(from);
                }
            }
            AbsenceStep::Notice => {
                self.on_given_up(facts, node, number);
                signal(io, from, ChannelUpdate::Absence(AbsenceStep::Noticed, node, number));
                metadata.ask_again();
            }
            AbsenceStep::Noticed => {
                if self.notices.get(&(from, node)).is_some_and(|it| it.session == number) {
                    self.notices.remove(&(from, node));
                }
            }
        }
    }

    /// Handles the notice that `peer` may have given up its session `number` with this node.
    fn on_given_up(&mut self, facts: &Facts, peer: NodeId, number: u64) {
        if peer == facts.me {
            return;
        }
        let unknown = || Session::new(facts, peer, Phase::Opening { may_listen: true });
        let session = self.sessions.get_or_insert(peer, unknown);
        // The greeting of a later session has said whether messages are missing.
        if session.phase == Phase::Open && session.number > number {
            return;
        }
        session.restart(true);
        self.close_subscribers();
    }

    /// Probes the peers that owe an answer, and names the silent ones to the witnesses.
    pub(super) fn probe_peers(&mut self, facts: &Facts, io: &mut Io, metadata: &MetadataState) {
        let now = facts.last_now.time;
        let lease = &metadata.lease;
        for session in self.sessions.values_mut().filter(|session| session.peer != facts.me) {
            let peer = session.peer;
            session.tick(facts, io, !lease.has_heard(peer, now));
            if !is_suspected(session) {
                continue;
            }
            // A peer that sends but hears nothing would renew this node's grant for ever.
            if lease.has_heard(peer, now) {
                self.notices.insert((peer, facts.me), Notice::of(session.number));
            }
            // A suspicion that waits in a cut link would later close a healthy node's subscribers.
            let is_witness = |node: &NodeId| *node != peer && lease.has_heard(*node, now);
            for node in io.linked_nodes().into_iter().filter(is_witness) {
                let suspicion = ChannelUpdate::Absence(AbsenceStep::Suspect, peer, session.number);
                signal(io, node, suspicion);
            }
        }
        let is_member = |node: &NodeId| *node == facts.me || io.peers.map.contains_key(node);
        self.sessions.retain(|node, session| is_member(node) || !session.is_absent());
        self.notices.retain(|(silent, _), _| is_member(silent));
    }

    /// Gives up the suspected peers that enough witnesses have confirmed.
    pub(super) fn give_up_absent(
        &mut self,
        facts: &Facts,
        shards: &Shards,
        metadata: &MetadataState,
        now: Time,
    ) {
        let mut absent = Vec::new();
        for session in self.sessions.values_mut().filter(|session| is_suspected(session)) {
            let peer = session.peer;
            let has_lapsed_here = !metadata.lease.has_granted(peer, now);
            let witnesses = session.witnesses.clone();
            let confirms =
                |node| witnesses.contains(&node) || (node == facts.me && has_lapsed_here);
            if !session.is_absent() && has_majority_of_a_shard(facts, shards, confirms) {
                session.give_up();
                self.notices.insert((peer, facts.me), Notice::of(session.number));
                absent.push(peer);
            }
            if session.is_absent() && has_half_of_each_shard(facts, confirms) {
                session.phase = Phase::Absent { is_fenced: true };
            }
        }
        for node in absent {
            self.end_fan_out(node, None);
            self.forget_subscribers_of(node);
        }
    }
}

/// Whether this node collects the answers of witnesses about a session's peer.
fn is_suspected(session: &Session) -> bool {
    match session.phase {
        Phase::Absent { is_fenced } => !is_fenced,
        Phase::Opening { .. } | Phase::Open => session.silent_ticks >= SILENT_TICKS,
    }
}
