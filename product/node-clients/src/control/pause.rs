//! The pause of the whole cluster.
//!
//! Each node counts a pause from the moment at which it runs the command, so no clocks must agree.
//! A node that runs the command late would pause for too long, and a node that restarts would not
//! pause at all. So each node reports its pause to its peers, ahead of its grants of the metadata
//! lease. The report with the later position counts, and for equal positions the shorter pause.
//!
//! No disk has the pause in force. As in Redis, it ends if all nodes restart.

use std::collections::BTreeMap;

use flotilla_node_base::event::ConnId;
use flotilla_node_io::Io;
use flotilla_node_io::transport::codec::{ClientsMessage, ControlId, PauseReport};
use flotilla_raft::Time;
use flotilla_shard::NodeId;

use super::send;
use crate::connection::{Caller, Connections, PauseSpan, Paused};

/// The cluster's pause, as this node knows it.
#[derive(Debug, Default)]
pub(crate) struct ClusterPause {
    /// The position of the last `CLIENT PAUSE` or `UNPAUSE`; 0 if there has been none.
    position: u64,
    span: Option<PauseSpan>,
    /// For each peer, the position in the last report on its link, and whether the pause was on.
    reported: BTreeMap<NodeId, (u64, bool)>,
}

impl ClusterPause {
    /// The pause that is in force.
    pub(crate) fn span(&self, now: Time) -> Option<PauseSpan> {
        self.span.filter(|span| span.until > now)
    }

    /// Runs a stored `CLIENT PAUSE` or, with `None`, an `UNPAUSE`. A report may have come first.
    pub(crate) fn apply(&mut self, position: u64, span: Option<PauseSpan>, now: Time) {
        if position > self.position {
            self.position = position;
            self.span = span.map(|span| span.joined_with(self.span(now)));
        }
    }

    /// Handles a peer's report. Returns whether the pause may have changed.
    pub(crate) fn on_report(&mut self, report: PauseReport, now: Time) -> bool {
        let until = now + report.remaining_micros;
        let paused = if report.is_of_all { Paused::All } else { Paused::Writes };
        if report.position > self.position {
            self.position = report.position;
            self.span = Some(PauseSpan { until, paused });
            return true;
        }
        let Some(span) = self.span.as_mut().filter(|_| report.position == self.position) else {
            return false;
        };
        let shorter = PauseSpan { until: span.until.min(until), paused: span.paused.min(paused) };
        std::mem::replace(span, shorter) != shorter
    }

    /// Reports the pause to a peer, unless the peer has its present state.
    pub(crate) fn report_to(&mut self, io: &mut Io, node: NodeId, now: Time) {
        if self.position == 0 {
            return;
        }
        let span = self.span(now);
        let state = (self.position, span.is_some());
        if self.reported.insert(node, state) == Some(state) {
            return;
        }
        let report = PauseReport {
            position: self.position,
            remaining_micros: span.map_or(0, |span| span.until.since(now)),
            is_of_all: span.is_some_and(|span| span.paused == Paused::All),
        };
        send(io, node, ClientsMessage::Pause(report));
    }

    /// Forgets the report on a link that has ended.
    pub(crate) fn on_peer_lost(&mut self, node: NodeId) {
        self.reported.remove(&node);
    }
}

/// The commands that had started on this node when a pause began. They would otherwise change keys
/// after the reply to `CLIENT PAUSE`.
#[derive(Debug)]
pub(crate) struct Drain {
    /// The request of the pause.
    pub(crate) id: ControlId,
    /// The time at which that request has timed out.
    pub(crate) deadline: Time,
    /// Each client with started commands, and the end of their reply slots.
    clients: Vec<(ConnId, u64)>,
}

impl Drain {
    /// Notes the commands that have started.
    pub(crate) fn begin(id: ControlId, deadline: Time, connections: &Connections) -> Self {
        let busy = connections.iter().map(|caller| &caller.client).filter(|it| it.pending() > 0);
        // A Redis replica waits for its copy, and writes nothing.
        let writers = busy.filter(|client| !client.is_replica());
        let clients = writers.map(|it| (ConnId(it.id()), it.started_commands().end)).collect();
        Self { id, deadline, clients }
    }

    /// Whether all these commands have ended, or wait for a key to change.
    pub(crate) fn is_done(
        &mut self,
        connections: &Connections,
        is_blocked: impl Fn(&Caller) -> bool,
    ) -> bool {
        self.clients.retain(|(conn, end)| {
            let caller = connections.get(*conn);
            caller.is_some_and(|it| it.client.started_commands().start < *end && !is_blocked(it))
        });
        self.clients.is_empty()
    }
}
