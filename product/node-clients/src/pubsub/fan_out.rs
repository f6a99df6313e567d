//! Keeps a node's death from leaving a message with only some of its subscribers (P18).
//!
//! Only the client's node has the message of a `PUBLISH`. If that node dies while it sends the
//! message to several nodes, the one that lacks it can't know. So a node *announces* a fan-out to
//! the receivers before it begins, and withdraws that after a quiet tick. A node closes its
//! subscribers if a peer restarts or is given up under an announcement.

use flotilla_kv::scripts::Message;
use flotilla_node_base::facts::Facts;
use flotilla_node_io::transport::codec::ChannelUpdate;
use flotilla_shard::NodeId;

use super::PubSub;
use super::sending::interest_in;
use super::session::{Phase, Session};

impl PubSub {
    /// Announces the fan-out of a message, if it has one. Returns whether all receivers know.
    pub(super) fn announce_fan_out(&mut self, facts: &Facts, message: &Message) -> bool {
        // Most clusters have no subscriber, or have them on one node.
        let tables = [&self.subscribers, &self.joining];
        let listens = |node: &&NodeId| tables.iter().any(|it| it.has_any_of(facts.me, **node));
        if self.sessions.keys().filter(listens).count() < 2 {
            return true;
        }
        let wants = interest_in(facts.me, message, tables);
        let receives = |session: &Session| session.phase == Phase::Open && wants(session.peer);
        if self.sessions.values().filter(|it| receives(it)).count() < 2 {
            return true;
        }
        self.has_fanned_out = true;
        self.is_busy = true;
        let mut all_know = true;
        for session in self.sessions.values_mut().filter(|it| it.peer != facts.me && receives(it)) {
            if session.fan_out_batch.is_none() {
                session.signal(ChannelUpdate::FanOut(true));
                session.fan_out_batch = Some(session.sent() + 1);
            }
            all_know &= !session.awaits_fan_out();
        }
        all_know
    }

    /// Withdraws the announcements, if no fan-out is under way or has begun since the last call.
    pub(super) fn withdraw_fan_out(&mut self) {
        if std::mem::take(&mut self.has_fanned_out)
            || self.sessions.values().any(Session::has_only_copy)
        {
            return;
        }
        for session in self.sessions.values_mut() {
            if session.fan_out_batch.take().is_some() {
                session.signal(ChannelUpdate::FanOut(false));
            }
        }
    }

    /// Handles a peer's announcement, or its withdrawal.
    pub(super) fn on_fan_out(&mut self, peer: NodeId, is_announced: bool) {
        let boot = self.sessions.get(&peer).and_then(|session| session.peer_boot);
        match boot.filter(|_| is_announced) {
            Some(boot) => self.fanning_out.insert(peer, boot),
            None => self.fanning_out.remove(&peer),
        };
    }

    /// Ends a peer's announcement with its session. `boot` is that of the peer's next session, if
    /// any. A peer that has kept running says itself whether a message is missing.
    pub(super) fn end_fan_out(&mut self, peer: NodeId, boot: Option<u64>) {
        if self.fanning_out.remove(&peer).is_some_and(|announced_by| Some(announced_by) != boot) {
            self.close_subscribers();
        }
    }
}
