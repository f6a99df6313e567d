//! The client side of a node: connections, and their requests until the replies arrive.

pub mod connection;

pub(crate) mod answers;
pub(crate) mod blocking;
pub(crate) mod callers;
pub(crate) mod coordinator;
pub(crate) mod dispatch;
pub(crate) mod documents;
pub(crate) mod idle_clients;
pub(crate) mod long_requests;
pub(crate) mod node_actions;
pub(crate) mod output_buffers;
pub(crate) mod pause;
pub(crate) mod plan;
pub(crate) mod pubsub;
pub(crate) mod ready_queue;
pub(crate) mod requests;
pub(crate) mod scripts;
pub(crate) mod slow_clients;
pub(crate) mod stats;
pub(crate) mod users;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use flotilla_raft::Time;
use flotilla_shard::NodeId;

use crate::Process;
use crate::clients::blocking::BlockedClients;
use crate::clients::callers::{Caller, Callers};
use crate::clients::connection::{Client, Connected, Conversion, Settings};
use crate::clients::coordinator::Transactions;
use crate::clients::coordinator::gather::Gather;
use crate::clients::documents::DocumentState;
use crate::clients::idle_clients::IdleClients;
use crate::clients::long_requests::LongRequests;
use crate::clients::node_actions::NodeAction;
use crate::clients::output_buffers::OutputBuffers;
use crate::clients::pause::Pause;
use crate::clients::pubsub::Channels;
use crate::clients::ready_queue::ReadyQueue;
use crate::clients::requests::Requests;
use crate::clients::scripts::Scripts;
use crate::clients::scripts::catalog::ScriptCatalog;
use crate::clients::stats::activity::Activity;
use crate::clients::stats::command_counts::CommandCounts;
use crate::clients::stats::monitors::Monitors;
use crate::clients::stats::timing::Timing;
use crate::clients::users::Access;
use crate::context::Context;
use crate::event::{ConnId, Now, Output};
use crate::shards::Shards;
use crate::status::turn_times::TurnTimes;

/// No limit on a client's unread bytes applies below this many, which every socket takes.
const SOCKET_BYTES: usize = 4 << 10;

/// The clients of a node, and their pending requests.
#[derive(Debug)]
pub(crate) struct Clients {
    pub(crate) callers: Callers,
    /// The clients with input to decode or a command to resume.
    pub(crate) ready: ReadyQueue,
    /// The subscribers with new input. They go first, because a client may unsubscribe and have
    /// another client publish without waiting for the confirmation.
    pub(crate) ready_subscribers: ReadyQueue,
    /// The clients that have used up a budget of this turn, and resume in the next.
    pub(crate) next_turn: Vec<ConnId>,
    /// The clients with output to send.
    pub(crate) answered: ReadyQueue,
    pub(crate) long_requests: LongRequests,
    pub(crate) output_buffers: OutputBuffers,
    /// The clients whose connections broke before all their commands had started, and when.
    pub(crate) gone: BTreeMap<ConnId, Time>,
    /// The long replies that wait for a job, which converts them to RESP2.
    pub(crate) conversions: VecDeque<(ConnId, Conversion)>,
    /// The throttled clients, which wait for capacity in a request queue.
    pub(crate) throttled: BTreeSet<ConnId>,
    /// The client that was throttled first, and so resumes first.
    pub(crate) first_throttled: ConnId,
    /// The client that was last checked for unused memory, and the time of that check.
    pub(crate) last_trimmed: ConnId,
    pub(crate) trimmed_at: Time,

    pub(crate) requests: Requests,
    pub(crate) gathers: BTreeMap<u64, Gather>,
    pub(crate) last_gather: u64,
    pub(crate) transactions: Transactions,
    pub(crate) blocked: BlockedClients,
    pub(crate) channels: Channels,
    pub(crate) catalog: ScriptCatalog,
    pub(crate) scripts: Scripts,
    pub(crate) monitors: Monitors,
    pub(crate) pause: Pause,
    pub(crate) idle: IdleClients,

    pub(crate) access: Access,
    pub(crate) documents: DocumentState,
    /// The settings that clients have changed and that only the client side uses.
    pub(crate) settings: Settings,
    /// Connections accepted since this boot.
    pub(crate) accepted: u64,
    pub(crate) commands: CommandCounts,
    pub(crate) activity: Activity,
    /// The cost of this turn's node-local commands, as bytes of replies.
    pub(crate) local_bytes: usize,
    pub(crate) timing: Timing,
    pub(crate) turn_times: TurnTimes,
    /// The driver's latest report about its process.
    pub(crate) process: Process,
}

impl Clients {
    /// Creates the state of a node without clients.
    pub(crate) fn new(cx: &Context, access: Access) -> Self {
        Self {
            callers: Callers::default(),
            ready: ReadyQueue::default(),
            ready_subscribers: ReadyQueue::default(),
            next_turn: Vec::new(),
            answered: ReadyQueue::default(),
            long_requests: LongRequests::default(),
            output_buffers: OutputBuffers::default(),
            gone: BTreeMap::new(),
            conversions: VecDeque::new(),
            throttled: BTreeSet::new(),
            first_throttled: ConnId(0),
            last_trimmed: ConnId(0),
            trimmed_at: cx.started.time,
            requests: Requests::default(),
            gathers: BTreeMap::new(),
            last_gather: 0,
            transactions: Transactions::default(),
            blocked: BlockedClients::default(),
            channels: Channels::default(),
            catalog: ScriptCatalog::default(),
            scripts: Scripts::default(),
            monitors: Monitors::default(),
            pause: Pause::default(),
            idle: IdleClients::default(),
            access,
            documents: DocumentState::new(cx),
            settings: Settings::default(),
            accepted: 0,
            commands: CommandCounts::default(),
            activity: Activity::default(),
            local_bytes: 0,
            timing: Timing::new(&Settings::default()),
            turn_times: TurnTimes::default(),
            process: Process::default(),
        }
    }

    /// Registers a new client connection.
    pub(crate) fn connect(&mut self, cx: &Context, conn: ConnId, connected: Connected, now: Now) {
        self.accepted += 1;
        let mut client = Client::new(connected, &cx.options, &self.access.users, now);
        if now.time >= self.documents.current_until() {
            client.distrust_default_login();
        }
        self.callers.insert(conn, Box::new(Caller::new(client)));
    }

    /// Buffers received bytes. Returns false if `conn` is not a client's connection.
    #[inline(always)]
    pub(crate) fn on_received(&mut self, conn: ConnId, bytes: &[u8], now: Now) -> bool {
        let Some(caller) = self.callers.get_mut(conn) else { return false };
        self.activity.input_bytes += bytes.len() as u64;
        caller.feed(bytes, now);
        self.long_requests.note(caller.client.unread());
        let is_subscriber = caller.subscriptions.has_any();
        if is_subscriber { &mut self.ready_subscribers } else { &mut self.ready }.insert(conn);
        true
    }

    /// The next client with work to do. A pass begins with the subscribers, and goes on with the
    /// first client that found a request queue full last time.
    #[inline]
    pub(crate) fn next_ready(&mut self) -> Option<ConnId> {
        self.ready_subscribers.next(ConnId(0)).or_else(|| self.ready.next(self.first_throttled))
    }

    /// Releases the state of a client whose connection has closed.
    pub(crate) fn on_closed(&mut self, cx: &mut Context, shards: &mut Shards, conn: ConnId) {
        if let Some(mut caller) = self.callers.remove(conn) {
            if let Some(number) = caller.blocked_id {
                self.remove_blocked(cx, shards, number);
            }
            self.throttled.remove(&conn);
            self.output_buffers.remove(conn);
            self.release_long_request(&mut caller);
            self.forget_watches(cx, &mut caller);
            self.remove_subscriptions(conn, caller.subscriptions);
            self.monitors.remove(conn);
        }
    }

    /// Handles a lost link to a node: the outcome of the requests sent there is unknown.
    pub(crate) fn on_peer_lost(&mut self, node: NodeId, now: Time) {
        self.requests.on_peer_lost(node, now);
        self.blocked.forget_wakeups_at(node);
    }

    /// Whether a client waits for a reply, or a transaction of this node has yet to end.
    pub(crate) fn has_pending_requests(&self) -> bool {
        self.callers.iter().any(|caller| self.waits(caller)) || self.transactions.lowest().is_some()
    }

    /// Whether a client waits for a reply. A client that is blocked on a key does not count.
    fn waits(&self, caller: &Caller) -> bool {
        let is_blocked = caller.blocked_id.is_some_and(|number| self.blocked.is_waiting(number));
        (caller.client.pending() > 0 && !is_blocked) || caller.stalled || caller.parked.is_some()
    }

    /// On a node that leaves, closes the connections that were refused a command, are blocked on a
    /// key, or are subscribers, once they have their replies. Their clients try another node.
    #[cold]
    pub(crate) fn close_idle(&mut self, cx: &mut Context, shards: &mut Shards) {
        let should_close = |caller: &&Caller| match caller.blocked_id {
            Some(number) => self.blocked.is_waiting(number),
            None => (caller.is_refused || caller.subscriptions.has_any()) && !self.waits(caller),
        };
        let conns =
            self.callers.iter().filter(should_close).map(|it| ConnId(it.client.id())).collect();
        self.run_action(cx, shards, NodeAction::Close(conns));
    }

    /// Lets the throttled clients try again.
    pub(crate) fn release_throttled(&mut self) {
        for conn in std::mem::take(&mut self.throttled) {
            self.ready.insert(conn);
        }
    }

    /// Emits the clients' replies and closes finished connections.
    pub(crate) fn flush(&mut self, cx: &mut Context, shards: &mut Shards) {
        let unread_max = cx.options.max_unread_bytes;
        self.flush_monitors();
        while let Some(conn) = self.next_turn.pop() {
            self.ready.insert(conn);
        }
        while let Some(conn) = self.answered.next(ConnId(0)) {
            let Some(caller) = self.callers.get_mut(conn) else { continue };
            while let Some(conversion) = caller.client.take_conversion() {
                self.conversions.push_back((conn, conversion));
            }
            let must_send = caller.client.has_output();
            let mut bytes = if must_send { cx.pool.short() } else { Vec::new() };
            let close = caller.client.take_output(&mut bytes) || caller.should_close();
            if caller.client.has_denials() {
                self.log_denials(conn, cx.last_now);
            }
            let Some(caller) = self.callers.get_mut(conn) else { continue };
            if caller.client.has_errors() {
                self.commands.add_errors(caller.client.take_errors());
            }
            let waits = caller.long_request.is_paused()
                || (caller.stalled && caller.client.unread() >= unread_max);
            if waits != caller.paused {
                caller.paused = waits;
                let output = if waits { Output::Pause { conn } } else { Output::Resume { conn } };
                cx.outputs.push(output);
            }
            if must_send {
                if caller.stalled {
                    // The client's reply buffer was full and has capacity again.
                    self.ready.insert(conn);
                }
                if caller.client.unsent() + bytes.len() > SOCKET_BYTES
                    && self.exceeds_hard_limit(conn, bytes.len())
                {
                    self.abort(cx, shards, conn, "see client-output-buffer-limit");
                    continue;
                }
                self.activity.output_bytes += bytes.len() as u64;
                cx.outputs.push(Output::Send { conn, bytes });
            }
            if close {
                self.on_closed(cx, shards, conn);
                cx.outputs.push(Output::Close { conn });
            }
        }
        if !self.gone.is_empty() {
            self.drop_output_of_gone(cx, shards);
        }
    }
}
