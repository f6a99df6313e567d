//! The client side of a node: connections, and their requests until the replies arrive.

pub mod connection;

pub(crate) mod access;
pub(crate) mod activity;
pub(crate) mod answers;
pub(crate) mod blocking;
pub(crate) mod callers;
pub(crate) mod command_counts;
pub(crate) mod dispatch;
pub(crate) mod gather;
pub(crate) mod long_requests;
pub(crate) mod monitors;
pub(crate) mod orders;
pub(crate) mod over_shards;
pub(crate) mod pause;
pub(crate) mod plan;
pub(crate) mod pubsub;
pub(crate) mod ready_queue;
pub(crate) mod refusals;
pub(crate) mod requests;
pub(crate) mod scripts;
pub(crate) mod slow_clients;
pub(crate) mod stream_ends;
pub(crate) mod timing;
pub(crate) mod transaction;

use std::collections::{BTreeMap, BTreeSet};

use flotilla_raft::Time;
use flotilla_shard::{META, NodeId, ShardId};

use crate::Process;
use crate::clients::access::Access;
use crate::clients::activity::Activity;
use crate::clients::blocking::Sleepers;
use crate::clients::callers::{Caller, Callers};
use crate::clients::command_counts::CommandCounts;
use crate::clients::connection::{Client, Connected, Settings};
use crate::clients::gather::Gather;
use crate::clients::long_requests::LongRequests;
use crate::clients::monitors::Monitors;
use crate::clients::orders::Order;
use crate::clients::over_shards::Transactions;
use crate::clients::pause::Pause;
use crate::clients::pubsub::Channels;
use crate::clients::ready_queue::ReadyQueue;
use crate::clients::requests::stream::Stream;
use crate::clients::requests::streams::Streams;
use crate::clients::requests::window::Window;
use crate::clients::scripts::Scripts;
use crate::clients::timing::Timing;
use crate::context::Context;
use crate::event::{ConnId, Now, Output};
use crate::shards::Shards;
use crate::status::turn_times::TurnTimes;

/// The clients of a node, and their pending requests.
#[derive(Debug)]
pub(crate) struct Clients {
    pub(crate) callers: Callers,
    /// The clients with input to decode or a command to resume.
    pub(crate) ready: ReadyQueue,
    /// The clients with output to send.
    pub(crate) answered: ReadyQueue,
    pub(crate) long_requests: LongRequests,
    /// The throttled clients, which wait for capacity in a request queue.
    pub(crate) held: BTreeSet<ConnId>,
    /// The client that was throttled first, and so resumes first.
    pub(crate) first_held: ConnId,
    /// The client that was last checked for unused memory, and the time of that check.
    pub(crate) rested: ConnId,
    pub(crate) rested_at: Time,

    pub(crate) streams: Streams,
    /// The number of the last request that went into a log, or of a transaction.
    pub(crate) last_seq: u64,
    pub(crate) window: Window,
    pub(crate) gathers: BTreeMap<u64, Gather>,
    pub(crate) last_gather: u64,
    pub(crate) transactions: Transactions,
    pub(crate) sleepers: Sleepers,
    pub(crate) channels: Channels,
    pub(crate) scripts: Scripts,
    pub(crate) monitors: Monitors,
    pub(crate) pause: Pause,

    pub(crate) access: Access,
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
    pub(crate) fn new(access: Access, now: Time) -> Self {
        Self {
            callers: Callers::default(),
            ready: ReadyQueue::default(),
            answered: ReadyQueue::default(),
            long_requests: LongRequests::default(),
            held: BTreeSet::new(),
            first_held: ConnId(0),
            rested: ConnId(0),
            rested_at: now,
            streams: Streams::default(),
            last_seq: 0,
            window: Window::default(),
            gathers: BTreeMap::new(),
            last_gather: 0,
            transactions: Transactions::default(),
            sleepers: Sleepers::default(),
            channels: Channels::default(),
            scripts: Scripts::default(),
            monitors: Monitors::default(),
            pause: Pause::default(),
            access,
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

    /// Creates a request queue for each shard, once the shards are known.
    pub(crate) fn open_streams(&mut self, cx: &Context) {
        let stream = |shard: &ShardId| (*shard, Stream::new(cx.options.max_chunk_bytes));
        self.streams = [META].iter().chain(&cx.data_shards).map(stream).collect();
    }

    /// Registers a new client connection.
    pub(crate) fn connect(&mut self, cx: &Context, conn: ConnId, connected: Connected, now: Now) {
        self.accepted += 1;
        let caller = Caller::new(Client::new(connected, &cx.options, &self.access.users, now));
        self.callers.insert(conn, Box::new(caller));
    }

    /// Buffers received bytes. Returns false if `conn` is not a client's connection.
    #[inline(always)]
    pub(crate) fn on_received(&mut self, conn: ConnId, bytes: &[u8], now: Now) -> bool {
        let Some(caller) = self.callers.get_mut(conn) else { return false };
        self.activity.input_bytes += bytes.len() as u64;
        caller.feed(bytes, now);
        self.long_requests.note(caller.client.unread());
        self.ready.insert(conn);
        true
    }

    /// Releases the state of a client whose connection has closed.
    pub(crate) fn on_closed(&mut self, cx: &mut Context, shards: &mut Shards, conn: ConnId) {
        if let Some(mut caller) = self.callers.remove(conn) {
            if let Some(number) = caller.sleeps {
                self.forget_sleeper(cx, shards, number);
            }
            self.held.remove(&conn);
            self.forget_requests(&mut caller);
            self.forget_watches(cx, &mut caller);
            self.stop_listening(conn, &caller.listened);
            self.monitors.remove(conn);
        }
    }

    /// Handles a lost link to a node: the outcome of the requests sent there is unknown.
    pub(crate) fn on_peer_lost(&mut self, node: NodeId, now: Time) {
        for stream in self.streams.values_mut() {
            if stream.target().is_some_and(|(_, target)| target == node) {
                stream.set_target(None, now);
            }
        }
        self.sleepers.forget_bells_at(node);
    }

    /// Whether a client waits for a reply, or a transaction of this node has yet to end.
    pub(crate) fn owes_answers(&self) -> bool {
        self.callers.iter().any(|caller| self.waits(caller)) || self.transactions.lowest().is_some()
    }

    /// Whether a client waits for a reply. A client that is blocked on a key does not count.
    fn waits(&self, caller: &Caller) -> bool {
        let is_blocked = caller.sleeps.is_some_and(|number| self.sleepers.is_asleep(number));
        (caller.client.pending() > 0 && !is_blocked) || caller.stalled || caller.parked.is_some()
    }

    /// On a node that leaves, closes the connections that were refused a command, are blocked on a
    /// key, or are subscribers, once they have their replies. Their clients try another node.
    #[cold]
    pub(crate) fn close_idle(&mut self, cx: &mut Context, shards: &mut Shards) {
        let is_over = |caller: &&Caller| match caller.sleeps {
            Some(number) => self.sleepers.is_asleep(number),
            None => {
                (caller.is_refused || caller.listened.names().next().is_some())
                    && !self.waits(caller)
            }
        };
        let conns = self.callers.iter().filter(is_over).map(|it| ConnId(it.client.id())).collect();
        self.carry_out(cx, shards, Order::Close(conns));
    }

    /// Lets the throttled clients try again.
    pub(crate) fn release_held(&mut self) {
        for conn in std::mem::take(&mut self.held) {
            self.ready.insert(conn);
        }
    }

    /// Emits the clients' replies and closes finished connections.
    pub(crate) fn flush(&mut self, cx: &mut Context) {
        let most = cx.options.max_unread_bytes;
        self.tell_monitors();
        while let Some(conn) = self.answered.next(ConnId(0)) {
            let Some(caller) = self.callers.get_mut(conn) else { continue };
            let speaks = caller.client.has_output();
            let mut bytes = if speaks { cx.pool.short() } else { Vec::new() };
            let close = caller.client.take_output(&mut bytes) || caller.is_over();
            if caller.client.has_denials() {
                self.log_denials(conn, cx.last_now);
            }
            let Some(caller) = self.callers.get_mut(conn) else { continue };
            if caller.client.has_errors() {
                self.commands.add_errors(caller.client.take_errors());
            }
            let waits = caller.long_request.is_stopped()
                || (caller.stalled && caller.client.unread() >= most);
            if waits != caller.paused {
                caller.paused = waits;
                let output = if waits { Output::Pause { conn } } else { Output::Resume { conn } };
                cx.outputs.push(output);
            }
            if speaks {
                if caller.stalled {
                    // The client's reply buffer was full and has capacity again.
                    self.ready.insert(conn);
                }
                self.activity.output_bytes += bytes.len() as u64;
                cx.outputs.push(Output::Send { conn, bytes });
            }
            if close {
                if let Some(mut caller) = self.callers.remove(conn) {
                    self.forget_requests(&mut caller);
                    self.forget_watches(cx, &mut caller);
                    self.stop_listening(conn, &caller.listened);
                    self.monitors.remove(conn);
                }
                cx.outputs.push(Output::Close { conn });
            }
        }
    }
}
