//! Runs `CLIENT KILL`, `PAUSE`, `UNPAUSE`, `UNBLOCK`, `LIST` and `MONITOR` on all nodes (R5, P19).
//!
//! 1. The client's node parks the command, and makes a request of its words.
//! 2. The meta shard stores the request with the metadata. `CLIENT LIST` changes nothing, so that
//!    request goes straight to the peers, and works without a majority too.
//! 3. Each node runs the request on its clients, and sends its answer to the client's node.
//! 4. The command resumes with the sum of the answers, and gets its reply (`local/control.rs`).
//!
//! A node runs a stored request before it reports that version of the metadata. So the metadata
//! lease bounds the wait for a silent node, and keeps that node from serving until it has caught
//! up.
//!
//! A transaction takes steps 1 to 3 for each of its control commands before it starts. A cluster of
//! one node, and the other ports, take only step 4 ([`Reach`]).
//!
//! The reports of load (`load.rs`) are *listings* like `CLIENT LIST`, and go straight to the peers.

use std::collections::BTreeSet;

use flotilla_kv::command::{Spec, resolve};
use flotilla_kv::metadata::client_control::{CONTROLS_KEPT, store_control};
use flotilla_kv::{Args, ArgsBuf};
use flotilla_node_base::event::{ConnId, PortKind};
use flotilla_node_base::facts::Facts;
use flotilla_node_base::gate::Gate;
use flotilla_node_io::Io;
use flotilla_node_io::transport::codec::{
    ClientsMessage, ControlAnswer, ControlId, ControlRequest, FoundClients, MonitorLines,
    NodeReport,
};
use flotilla_node_requests::{ReplyTo, RequestKind, Requests};
use flotilla_raft::Time;
use flotilla_shard::NodeId;
use flotilla_shard::sharding::{from_json, to_json};

use crate::connection::{Caller, Client, PauseSpan, Queued, Wait};
use crate::control::pause::Drain;
use crate::control::requests::{LISTING_BYTES_MAX, OpenRequest, listing_bytes};
use crate::control::send;
use crate::local::{ControlCommand, NodeAction, is_control};
use crate::metadata::stored_metadata;
use crate::status::report::Overview;
use crate::users::audit;
use crate::{Backend, Clients};

/// The most bytes of a command for all nodes. The meta shard keeps the last ones.
const COMMAND_BYTES_MAX: usize = 16 << 10;
const TOO_LONG: &[u8] = b"-ERR a command for the clients of all nodes has at most 16 KiB\r\n";
/// `INFO keysizes` waits this much longer than other commands, for the scan of all keys.
const SCAN_MICROS_MAX: u64 = 60_000_000;

/// The nodes that get a request for a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Reach {
    OwnNode,
    AllNodes,
}

impl Clients {
    /// Lets all nodes run a client's current command, or the control commands of its transaction.
    /// Returns a wait until they have.
    pub(super) fn await_all_nodes(
        &mut self,
        facts: &Facts,
        io: &mut Io,
        queues: &mut Requests,
        conn: ConnId,
        spec: &'static Spec,
    ) -> Option<Wait> {
        loop {
            let client = &self.connections.get(conn)?.client;
            if client.control_progress().is_some_and(|progress| progress.awaited.is_some()) {
                return Some(Wait::Metadata);
            }
            let reach_of = |spec: &Spec, args: Args<'_>| {
                let command = ControlCommand::parse(spec, args, Some(self.users())).ok()?;
                reach(facts, io, client, &command)
            };
            let (index, spec, args, reach) = next_control(client, spec, reach_of)?;
            // The client's earlier commands must have taken effect.
            if client.pending() > 0 {
                return Some(Wait::Replies);
            }
            if !self.control.requests.admit(conn) {
                return Some(Wait::Metadata);
            }
            let args = ArgsBuf::from(args);
            let progress = self.connections.get_mut(conn)?.client.control_progress_mut();
            progress.passed = index + 1;
            if args.as_args().bytes().len() > COMMAND_BYTES_MAX {
                progress.outcomes.push((args, Err(TOO_LONG.to_vec())));
                continue;
            }
            let number = queues.next_number();
            progress.awaited = Some(number);
            self.send_request(facts, io, queues, (Some(conn), number), (spec, args), reach);
        }
    }

    /// Sends a command to the nodes, directly or through the meta shard. Only the driver's
    /// `FLOTILLA TOP` has no client.
    pub(super) fn send_request(
        &mut self,
        facts: &Facts,
        io: &mut Io,
        queues: &mut Requests,
        (conn, number): (Option<ConnId>, u64),
        (spec, command): (&Spec, ArgsBuf),
        reach: Reach,
    ) {
        let client = conn.and_then(|conn| self.connections.get(conn)).map(|it| &it.client);
        let args = command.as_args();
        let Ok(parsed) = ControlCommand::parse(spec, args, None) else { return };
        let id = ControlId { node: facts.me, incarnation: facts.origin.incarnation, number };
        let words = args.iter().map(<[u8]>::to_vec).collect();
        let request = ControlRequest { id, caller: client.map_or(0, Client::public_id), words };
        let is_monitor = matches!(parsed, ControlCommand::Monitor);
        let mut deadline = self.control_deadline(facts);
        if matches!(parsed, ControlCommand::KeySizes) {
            deadline = deadline + SCAN_MICROS_MAX;
        }
        let mut awaited = BTreeSet::new();
        let mut version = None;
        if let Some(client) = client.filter(|_| parsed.is_stored()) {
            io.log(audit::requested(client, spec, args));
            let store = store_control(&to_json(&request), is_monitor.then_some(facts.me));
            queues.submit_to_meta(facts, RequestKind::Write, store, ReplyTo::Users { number });
        } else {
            version = Some(0);
            awaited.insert(facts.me);
            for node in io.linked_nodes().into_iter().filter(|_| reach == Reach::AllNodes) {
                awaited.insert(node);
                send(io, node, ClientsMessage::Run(request.clone()));
            }
            self.control.queue_listing(request);
            self.metadata.request_update();
        }
        let outcome = Ok(FoundClients::default());
        let open = OpenRequest { conn, command, is_monitor, version, awaited, outcome, deadline };
        self.control.requests.insert(number, open);
    }

    /// Runs the requests that the local replica has stored since the last call.
    pub(super) fn apply_controls(
        &mut self,
        facts: &Facts,
        io: &mut Io,
        backend: &mut Backend<'_>,
        now: Time,
    ) {
        let Some(metadata) = stored_metadata(backend.shards) else { return };
        let last = metadata.last_control();
        if last <= self.control.applied {
            return;
        }
        let applied = std::mem::replace(&mut self.control.applied, last);
        let version = metadata.total_version();
        let stored = metadata.controls_after(applied).into_iter();
        let requests: Vec<(u64, ControlRequest)> =
            stored.filter_map(|(position, json)| Some((position, from_json(json)?))).collect();
        // Any of the commands that the meta shard has dropped may have closed any client.
        if self.metadata.is_loaded() && last - applied > CONTROLS_KEPT {
            let conns = self.connections.ids_where(|_| true);
            self.act_on_clients(facts, io, backend, NodeAction::Close(conns));
        }
        for (position, request) in requests {
            self.run_request(facts, io, backend, &request, Some(position), now);
            if is_own(facts, request.id) {
                let is_monitor =
                    request.words.first().is_some_and(|it| it.eq_ignore_ascii_case(b"monitor"));
                self.control.requests.on_applied(request.id.number, is_monitor, version);
            }
        }
        for node in io.linked_nodes() {
            self.control.pause.report_to(io, node, now);
        }
    }

    /// Runs a request on this node's clients, and answers it. Only a listing has no `position`.
    fn run_request(
        &mut self,
        facts: &Facts,
        io: &mut Io,
        backend: &mut Backend<'_>,
        request: &ControlRequest,
        position: Option<u64>,
        now: Time,
    ) {
        let words: Vec<&[u8]> = request.words.iter().map(Vec::as_slice).collect();
        let args = ArgsBuf::from_slices(&words);
        let Ok(spec) = resolve(args.as_args()) else { return };
        let Ok(command) = ControlCommand::parse(spec, args.as_args(), None) else { return };
        let mut answer = ControlAnswer::Done(FoundClients::default());
        match (&command, position) {
            (_, None) if command.is_stored() => return,
            // The end of the scan answers.
            (ControlCommand::KeySizes, None) => {
                return self.stats.key_scans.request(request.id, now);
            }
            (_, None) => answer = self.run_on_clients(facts, io, backend, &command, request.caller),
            (ControlCommand::Monitor, Some(position)) => {
                if request.id.node != facts.me {
                    self.control.watchers.register(request.id.node, position);
                    self.connections.set_watched(self.control.watchers.want_lines());
                }
            }
            // A starting node has served nobody yet, and gets the pause from its peers.
            _ if !self.metadata.is_loaded() => return,
            (&ControlCommand::Pause { micros, paused }, Some(position)) => {
                let span = PauseSpan { until: now + micros, paused };
                self.control.pause.apply(position, Some(span), now);
                self.connections.set_cluster_pause(self.control.pause.span(now));
                let deadline = self.control_deadline(facts);
                self.control.drains.push(Drain::begin(request.id, deadline, &self.connections));
                answer = ControlAnswer::Draining;
            }
            (ControlCommand::Unpause, Some(position)) => {
                self.control.pause.apply(position, None, now);
                self.connections.end_pause();
                self.connections.set_cluster_pause(self.control.pause.span(now));
            }
            _ => answer = self.run_on_clients(facts, io, backend, &command, request.caller),
        }
        self.send_answer(facts, io, request.id, answer);
    }

    /// Closes, unblocks or lists the clients that a command selects, or reports their load.
    fn run_on_clients(
        &mut self,
        facts: &Facts,
        io: &mut Io,
        backend: &mut Backend<'_>,
        command: &ControlCommand<'_>,
        caller: u64,
    ) -> ControlAnswer {
        let Backend { shards, cluster, sharding, .. } = backend;
        let view =
            Overview { facts, io, shards, cluster, sharding, clients: self, now: facts.last_now };
        let (mut found, action) = command.effect_on_others(caller, &view);
        if let ControlCommand::Top { .. } = command {
            found.reports.push(NodeReport::Top(Box::new(view.top_report())));
            self.look(shards, facts.last_now.time);
        }
        if let Some(action) = action {
            self.act_on_clients(facts, io, backend, action);
        }
        let bytes = listing_bytes(&found);
        self.connections.charge_local_reply(bytes);
        if bytes > LISTING_BYTES_MAX { ControlAnswer::TooLong } else { ControlAnswer::Done(found) }
    }

    pub(super) fn send_answer(
        &mut self,
        facts: &Facts,
        io: &mut Io,
        id: ControlId,
        answer: ControlAnswer,
    ) {
        if is_own(facts, id) {
            self.control.requests.on_answer(facts, facts.me, id.number, answer);
            self.metadata.request_update();
        } else {
            send(io, id.node, ClientsMessage::Answer(id, answer));
        }
    }

    /// Handles a peer's message.
    pub fn on_clients_message(
        &mut self,
        facts: &Facts,
        io: &mut Io,
        node: NodeId,
        message: ClientsMessage,
        now: Time,
    ) {
        match message {
            ClientsMessage::Run(request) => {
                self.control.queue_listing(request);
                self.metadata.request_update();
            }
            ClientsMessage::Answer(id, answer) if is_own(facts, id) => {
                self.control.requests.on_answer(facts, node, id.number, answer);
                self.metadata.request_update();
            }
            ClientsMessage::Answer(..) => {}
            ClientsMessage::Rates(rates) => _ = self.stats.rates.note(node, rates, now),
            ClientsMessage::Pause(report) => {
                if self.control.pause.on_report(report, now) {
                    self.connections.set_cluster_pause(self.control.pause.span(now));
                }
            }
            ClientsMessage::Lines(MonitorLines { position, text }) => {
                // Without its lease, this node can't tell who may still see the lines.
                let is_current = now < self.metadata.current_until();
                self.connections.show_lines_of_peer(text.as_deref().filter(|_| is_current));
                if !self.may_have_monitors() {
                    send(io, node, ClientsMessage::NoMonitors(position));
                }
            }
            ClientsMessage::NoMonitors(position) => {
                self.control.watchers.unregister(node, position);
                self.connections.set_watched(self.control.watchers.want_lines());
            }
        }
    }

    /// Whether a client monitors all nodes, or may be about to.
    fn may_have_monitors(&self) -> bool {
        let mut clients = self.connections.iter().map(|caller| &caller.client);
        !self.connections.cluster_monitors().is_empty()
            || clients.any(Client::has_unanswered_control)
    }

    /// Handles a lost link, on which answers, reports and lines may have been lost.
    pub(super) fn end_control_link(&mut self, node: NodeId) {
        self.control.requests.on_peer_lost(node);
        self.control.pause.on_peer_lost(node);
        if self.control.applied > 0 {
            self.connections.show_lines_of_peer(None);
        }
    }

    /// Answers listings within the turn's budget, and resumes the commands that all nodes have run.
    pub(super) fn continue_controls(
        &mut self,
        facts: &Facts,
        io: &mut Io,
        backend: &mut Backend<'_>,
        now: Time,
    ) {
        while self.connections.has_local_budget()
            && let Some(request) = self.control.take_listing()
        {
            self.run_request(facts, io, backend, &request, None, now);
        }
        if self.control.has_listings() {
            self.metadata.request_update();
        }
        if !self.control.requests.is_empty() {
            let acknowledged = self.metadata.acknowledged(facts);
            self.control.requests.finish(facts, io, &mut self.connections, acknowledged, now);
        }
    }

    /// Confirms the pauses whose earlier commands have ended, and sends this turn's lines to the
    /// nodes with monitors.
    #[inline]
    pub(super) fn end_control_turn(&mut self, facts: &Facts, io: &mut Io, now: Time) {
        if !self.control.drains.is_empty() {
            self.confirm_pauses(facts, io, now);
        }
        if !self.control.watchers.is_empty() {
            self.control.watchers.send_lines(facts, io, self.connections.monitor_lines());
            self.connections.set_watched(self.control.watchers.want_lines());
        }
    }

    #[cold]
    fn confirm_pauses(&mut self, facts: &Facts, io: &mut Io, now: Time) {
        for mut drain in std::mem::take(&mut self.control.drains) {
            let is_blocked =
                |caller: &Caller| caller.blocked_id().is_some_and(|it| self.blocked.is_waiting(it));
            if drain.is_done(&self.connections, is_blocked) {
                self.send_answer(facts, io, drain.id, ControlAnswer::Done(FoundClients::default()));
            } else if now < drain.deadline {
                self.control.drains.push(drain);
            }
        }
    }

    /// The time at which a request that begins now times out. A silent node delays the
    /// acknowledgement until its last grant ends.
    fn control_deadline(&self, facts: &Facts) -> Time {
        facts.request_deadline() + self.metadata.lease.grant_micros()
    }
}

/// The nodes that run a client's command before its reply; `None` if this node does that at once.
fn reach(facts: &Facts, io: &Io, client: &Client, command: &ControlCommand<'_>) -> Option<Reach> {
    let is_plain = client.port_kind() == PortKind::Plain;
    match command {
        _ if !facts.has(Gate::ControlOfAllClients) => None,
        _ if client.port_kind() == PortKind::Sentinel => None,
        ControlCommand::Top { .. } => Some(Reach::AllNodes),
        ControlCommand::KeySizes => Some(if is_plain { Reach::AllNodes } else { Reach::OwnNode }),
        _ => (is_plain && !io.peers.map.is_empty()).then_some(Reach::AllNodes),
    }
}

/// The next control command that the nodes must run before a client's current command `spec`, with
/// its index in the transaction. An invalid command has no reach: this node alone refuses it.
fn next_control<'a>(
    client: &'a Client,
    spec: &'static Spec,
    reach_of: impl Fn(&Spec, Args<'_>) -> Option<Reach>,
) -> Option<(usize, &'static Spec, Args<'a>, Reach)> {
    let passed = client.control_progress().map_or(0, |progress| progress.passed);
    if is_control(spec) {
        let reach = reach_of(spec, client.args()).filter(|_| passed == 0)?;
        return Some((0, spec, client.args(), reach));
    }
    let is_due = |(_, it): &(usize, &Queued)| {
        it.reply.is_none() && it.denied.is_none() && is_control(it.spec)
    };
    let mut due = client.queued()?.iter().enumerate().skip(passed).filter(is_due);
    due.find_map(|(index, Queued { spec, args, .. })| {
        Some((index, *spec, args.as_args(), reach_of(spec, args.as_args())?))
    })
}

/// Whether a request is one of this process.
fn is_own(facts: &Facts, id: ControlId) -> bool {
    id.node == facts.me && id.incarnation == facts.origin.incarnation
}
