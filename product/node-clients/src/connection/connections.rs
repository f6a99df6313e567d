//! The table of a node's clients, with the state that concerns all clients together.
//!
//! This file adds, finds and removes clients. Each other field of [`Connections`] has a file of its
//! own in this folder, which adds the methods for that field.
//!
//! A client can close at any time, while its requests are still in the shards. So each lookup
//! returns an `Option`, and a reply for a missing client is dropped. Only `Clients::close` may call
//! [`Connections::remove`], since other parts of the node hold state for the client too.

use std::collections::{BTreeMap, VecDeque};

use flotilla_node_base::event::{ConnId, Now};
use flotilla_node_base::id_map::IdMap;
use flotilla_raft::Time;

use super::caller::Caller;
use super::closed_clients::Stall;
use super::holdings::ClientMemory;
use super::idle_clients::IdleClients;
use super::long_requests::LongRequests;
use super::monitors::Monitors;
use super::output_buffers::OutputBuffers;
use super::replanning::Replanning;
use super::schedule::{Connection, Schedule};
use super::shared_messages::SharedMessages;
use super::{Client, Conversion};
use crate::connection::Census;

/// All client connections of a node.
#[derive(Debug, Default)]
pub struct Connections {
    pub(super) callers: IdMap<ConnId, Caller>,
    pub(super) census: Census,
    /// The order in which the clients run, and the events for which they wait.
    pub schedule: Schedule,
    /// The clients whose open commands have met a move of keys.
    pub(super) replanning: IdMap<ConnId, Replanning>,
    /// The long requests that are still arriving.
    pub long_requests: LongRequests,
    /// The limits on replies that wait for their clients.
    pub output_buffers: OutputBuffers,
    pub(super) shared_messages: SharedMessages,
    pub(super) holdings: ClientMemory,
    pub(super) idle: IdleClients,
    pub(super) monitors: Monitors,
    /// The clients whose connections broke before all their commands had started, and when
    /// (`closed_clients.rs`). An entry outlasts its client until the next flush.
    pub(super) gone: BTreeMap<ConnId, Time>,
    /// The dropped clients whose last commands are under way, and until when their writes may
    /// leave.
    pub(super) last_writes: BTreeMap<ConnId, Time>,
    pub(super) stall: Stall,
    /// The long replies that wait for a job, which converts them to RESP2.
    pub(super) conversions: VecDeque<(ConnId, Conversion)>,
    /// The setting `stream-node-max-entries`, of which each client has a copy.
    stream_block_entries: Option<u64>,
}

impl Connections {
    /// Creates the table of a node that started at `now`.
    pub fn new(now: Time) -> Self {
        Self { idle: IdleClients::new(now), ..Self::default() }
    }

    /// Adds a client.
    pub fn insert(&mut self, conn: ConnId, mut client: Client) {
        client.stream_block_entries = self.stream_block_entries;
        self.callers.insert(conn, Caller::new(client));
    }

    /// Sets the block size with which all clients trim streams.
    pub(crate) fn set_stream_block_entries(&mut self, entries: Option<u64>) {
        if std::mem::replace(&mut self.stream_block_entries, entries) != entries {
            for conn in self.ids_where(|_| true) {
                if let Some(caller) = self.get_mut(conn) {
                    caller.client.stream_block_entries = entries;
                }
            }
        }
    }

    /// Removes a client, and releases its share of this table's totals and budgets. Returns `None`
    /// for an unknown connection.
    pub fn remove(&mut self, conn: ConnId) -> Option<Caller> {
        let mut caller = self.callers.remove(&conn)?;
        self.census.replace(caller.counted, Census::default());
        self.schedule.remove(conn);
        self.replanning.remove(&conn);
        self.output_buffers.remove(conn);
        self.release_long_request(&mut caller);
        self.monitors.remove(conn);
        Some(caller)
    }

    /// Buffers received bytes. Returns false if `conn` is not a client's connection.
    #[inline(always)]
    pub(crate) fn on_received(&mut self, conn: ConnId, bytes: &[u8], now: Now) -> bool {
        let Some(caller) = self.callers.get_mut(&conn) else { return false };
        caller.feed(bytes, now);
        self.long_requests.note(caller.client.unread());
        self.schedule.on_input(conn, caller.subscriptions.has_any());
        true
    }

    /// The client of a connection, mutably.
    #[inline]
    pub fn get_mut(&mut self, conn: ConnId) -> Option<&mut Caller> {
        self.callers.get_mut(&conn)
    }

    /// The client of a connection, with access to its scheduling.
    #[inline]
    pub fn connection(&mut self, conn: ConnId) -> Option<Connection<'_>> {
        let caller = self.callers.get_mut(&conn)?;
        Some(Connection {
            conn,
            caller,
            schedule: &mut self.schedule,
            monitors: &mut self.monitors,
        })
    }

    /// Replies to a client's current command; the reply is given in RESP3.
    pub(crate) fn reply(&mut self, conn: ConnId, resp3: &[u8]) {
        if let Some(caller) = self.get_mut(conn) {
            caller.client.reply(resp3);
        }
    }

    /// Takes the next long reply that a job must convert to RESP2.
    pub fn take_conversion(&mut self) -> Option<(ConnId, Conversion)> {
        self.conversions.pop_front()
    }

    /// Delivers a reply that a job has converted.
    pub fn finish_conversion(&mut self, conn: ConnId, conversion: Conversion) {
        // The job's memory is free again, also if the client has closed meanwhile.
        self.output_buffers.converting -= conversion.cost;
        let Some(mut caller) = self.connection(conn) else { return };
        caller.client.finish_conversion(conversion);
        caller.on_reply();
    }

    /// The client of a connection.
    #[inline]
    pub fn get(&self, conn: ConnId) -> Option<&Caller> {
        self.callers.get(&conn)
    }

    /// All clients, in the order of their ids.
    pub(crate) fn iter(&self) -> impl Iterator<Item = &Caller> {
        self.callers.iter().map(|(_, caller)| caller)
    }

    /// The ids of the clients that match a filter, in order.
    pub fn ids_where(&self, is_wanted: impl Fn(&Caller) -> bool) -> Vec<ConnId> {
        self.callers.iter().filter(|(_, caller)| is_wanted(caller)).map(|(conn, _)| *conn).collect()
    }

    /// The number of clients.
    pub(crate) fn len(&self) -> u64 {
        self.callers.len() as u64
    }

    /// Whether a client's connection has broken, although its commands still run.
    pub(crate) fn is_gone(&self, conn: ConnId) -> bool {
        self.gone.contains_key(&conn)
    }

    /// The time of the next timer: the end of a pause, or a sweep for idle clients.
    pub(crate) fn deadline(&self) -> Time {
        self.schedule
            .pause
            .deadline()
            .min(self.idle.deadline())
            .min(self.stall.deadline())
            .min(self.shared_messages.deadline())
    }
}
