//! The control commands of this node's clients, from their start until all nodes have answered.
//!
//! A stored command ends when the metadata's version that has it is acknowledged: each node has
//! run the command, or has lost its lease. A node sends its answer ahead of that version's report.
//! A listing, and a node that drains, are awaited only while the node is heard.

use std::collections::{BTreeMap, BTreeSet};

use flotilla_kv::ArgsBuf;
use flotilla_kv::execute::{read_reply_error, reply_too_long};
use flotilla_node_base::event::ConnId;
use flotilla_node_base::facts::Facts;
use flotilla_node_io::Io;
use flotilla_node_io::transport::codec::{ControlAnswer, FoundClients, NodeReport};
use flotilla_node_requests::ShardReply;
use flotilla_raft::Time;
use flotilla_shard::NodeId;

use crate::connection::{Connections, ControlOutcome};

/// The most commands of one node that run at a time. Each may list all clients of the cluster.
pub(super) const OPEN_MAX: usize = 8;
/// The most bytes of a listing in one node's answer: enough for 100,000 usual clients.
pub(crate) const LISTING_BYTES_MAX: usize = 48 << 20;
/// A report of load counts as this many bytes, about those of a busy node.
const REPORT_BYTES: usize = 32 << 10;

const UNCONFIRMED: &[u8] = b"-UNCERTAIN not all nodes have confirmed the command in time: it may \
    be in force on some; repeat it once each shard has a leader\r\n";

/// The open commands.
#[derive(Debug, Default)]
pub(crate) struct OpenRequests {
    by_number: BTreeMap<u64, OpenRequest>,
    /// The clients that wait for a place among these.
    queued: BTreeSet<ConnId>,
    /// The reports for the driver's last request, until the driver takes them.
    pub(crate) for_driver: Option<Vec<NodeReport>>,
}

/// One open command.
#[derive(Debug)]
pub(crate) struct OpenRequest {
    /// The command's client; `None` for the driver.
    pub(crate) conn: Option<ConnId>,
    pub(crate) command: ArgsBuf,
    pub(crate) is_monitor: bool,
    /// The version of the metadata that must be acknowledged; `None` until this node has applied
    /// the command.
    pub(crate) version: Option<u64>,
    /// The nodes that owe an answer.
    pub(crate) awaited: BTreeSet<NodeId>,
    /// The sum of the answers so far.
    pub(crate) outcome: ControlOutcome,
    pub(crate) deadline: Time,
}

impl OpenRequests {
    /// Whether a client's command may begin. Otherwise the end of another one wakes the client.
    pub(crate) fn admit(&mut self, conn: ConnId) -> bool {
        let has_room = self.by_number.len() < OPEN_MAX;
        if !has_room {
            self.queued.insert(conn);
        }
        has_room
    }

    /// Whether the driver may begin a request. The driver has one at a time.
    pub(crate) fn admits_driver(&self) -> bool {
        self.by_number.len() < OPEN_MAX && self.by_number.values().all(|it| it.conn.is_some())
    }

    /// Adds an admitted command.
    pub(crate) fn insert(&mut self, number: u64, request: OpenRequest) {
        assert!(self.by_number.len() < OPEN_MAX, "the command was admitted");
        self.by_number.insert(number, request);
    }

    /// Handles the meta shard's reply to the request that stores a command.
    pub(crate) fn on_stored(&mut self, number: u64, reply: ShardReply<'_>) {
        if let Some(request) = self.by_number.get_mut(&number)
            && reply.is_error()
        {
            request.outcome = Err(reply.bytes.to_vec());
        }
    }

    /// Records that this node has applied its own command, with this version of the metadata.
    ///
    /// The record of a `MONITOR` replaces those of the node's earlier ones, perhaps before this
    /// node has seen them. So that record confirms the earlier ones too.
    pub(crate) fn on_applied(&mut self, number: u64, is_monitor: bool, version: u64) {
        for (open_number, request) in self.by_number.range_mut(..=number) {
            if *open_number == number || (is_monitor && request.is_monitor) {
                request.version.get_or_insert(version);
            }
        }
    }

    /// Adds a node's answer.
    pub(crate) fn on_answer(
        &mut self,
        facts: &Facts,
        node: NodeId,
        number: u64,
        answer: ControlAnswer,
    ) {
        let Some(request) = self.by_number.get_mut(&number) else { return };
        let Ok(sum) = &mut request.outcome else { return };
        request.awaited.remove(&node);
        match answer {
            ControlAnswer::Draining => _ = request.awaited.insert(node),
            ControlAnswer::TooLong => request.outcome = Err(reply_too_long(LISTING_BYTES_MAX)),
            ControlAnswer::Done(found) => {
                sum.count = sum.count.saturating_add(found.count);
                sum.lines.extend(found.lines);
                sum.reports.extend(found.reports);
                if listing_bytes(sum) > facts.reply_max() {
                    request.outcome = Err(read_reply_error(facts.reply_max()));
                }
            }
        }
    }

    /// Stops waiting for a node whose answers may be lost.
    pub(crate) fn on_peer_lost(&mut self, node: NodeId) {
        for request in self.by_number.values_mut() {
            request.awaited.remove(&node);
        }
    }

    /// Whether no command is open.
    pub(crate) fn is_empty(&self) -> bool {
        self.by_number.is_empty()
    }

    /// Passes the outcomes of the finished commands to their clients, and wakes these.
    pub(crate) fn finish(
        &mut self,
        facts: &Facts,
        io: &Io,
        connections: &mut Connections,
        acknowledged: u64,
        now: Time,
    ) {
        let is_confirmed = |request: &OpenRequest| {
            request.version.is_some_and(|version| version <= acknowledged)
                && !request.awaited.iter().any(|node| io.hears(facts, *node, now))
        };
        let has_ended = |_: &u64, request: &mut OpenRequest| {
            request.outcome.is_err() || request.deadline <= now || is_confirmed(request)
        };
        for (number, mut request) in self.by_number.extract_if(.., has_ended) {
            if request.outcome.is_ok() && !is_confirmed(&request) {
                request.outcome = Err(UNCONFIRMED.to_vec());
            }
            match request.conn {
                Some(conn) => deliver(facts, connections, (conn, number), request),
                None => self.for_driver = request.outcome.ok().map(|found| found.reports),
            }
            for conn in std::mem::take(&mut self.queued) {
                connections.wake(conn);
            }
        }
    }
}

/// The bytes of a listing.
pub(crate) fn listing_bytes(found: &FoundClients) -> usize {
    let lines: usize = found.lines.iter().map(|(_, line)| line.len()).sum();
    lines + found.reports.len() * REPORT_BYTES
}

/// Stores an outcome with its client, unless the client or its command is gone.
fn deliver(
    facts: &Facts,
    connections: &mut Connections,
    (conn, number): (ConnId, u64),
    mut request: OpenRequest,
) {
    let Some(caller) = connections.get_mut(conn) else { return };
    if caller.client.control_progress().is_none_or(|it| it.awaited != Some(number)) {
        return;
    }
    let progress = caller.client.control_progress_mut();
    // The listings of one transaction share the limit of its reply.
    let outcomes = progress.outcomes.iter().map(|(_, it)| it).chain([&request.outcome]);
    if outcomes.flatten().map(listing_bytes).sum::<usize>() > facts.reply_max() {
        request.outcome = Err(read_reply_error(facts.reply_max()));
    }
    progress.awaited = None;
    progress.outcomes.push((request.command, request.outcome));
    connections.wake(conn);
}
