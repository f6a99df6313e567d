//! Client-side caching: tells a client when a key that it has read changes, on any node (P28).
//!
//! An *invalidation* names keys that the client must drop from its cache, and the *null
//! invalidation* drops the whole cache. A needless invalidation is harmless; a missing one leaves a
//! stale value for ever. No log has any of this state. `node-shards/leader/trackers.rs` is the
//! leaders' half.
//!
//! A node keeps the [`table`] of its clients' keys and prefixes, and [`subscribes`](subscriptions)
//! to them at the leaders. A registration travels ahead of its read on the same link, so no change
//! slips between the two. The leader's invalidation may then precede the read's reply; the
//! [`outbox`] holds the message until the client has that reply.
//!
//! The node learns of a script's undeclared keys only with the reply, and a change may have slipped
//! in by then. So an invalidation follows the reply that first names such a key. The key stays in
//! the table, and the script's next reply needs none.
//!
//! Where an invalidation may be lost, all tracking clients get the null invalidation, and the node
//! begins again with an empty table.
//!
//! A value called `behind` is a position in a client's reply queue: the message waits for all
//! replies before that position.

mod outbox;
mod subscriptions;
mod table;

use std::collections::{BTreeMap, BTreeSet};

use flotilla_kv::command::{Flag, Route, Spec, by_full_name, entry_of};
use flotilla_kv::keyspace::ChangeKind;
use flotilla_kv::scripts::ScriptCalls;
use flotilla_kv::{Args, ArgsBuf};
use flotilla_node_base::event::ConnId;
use flotilla_node_base::facts::Facts;
use flotilla_node_base::id_map::IdMap;
use flotilla_node_base::prefixes::prefixes_of;
use flotilla_node_io::Io;
use flotilla_node_requests::ReplyTo;
use flotilla_node_shards::Shards;
use flotilla_raft::Time;
use flotilla_shard::{NodeId, ShardId, SlotMap};

use crate::connection::{Caller, Client, Connections, Queued, TrackingMode};
use crate::settings::Settings;
use crate::status::TrackingStatus;
use outbox::Outbox;
use subscriptions::Subscriptions;
use table::{Reader, Table};

/// With more tracked keys, a move invalidates all of them: the search would stall the node.
const COMPARED_KEYS_MAX: usize = 250_000;

/// The tracking clients of a node.
#[derive(Debug, Default)]
pub struct Tracking {
    clients: BTreeSet<ConnId>,
    table: Table,
    /// The clients in broadcast mode, by prefix.
    prefixes: BTreeMap<Vec<u8>, BTreeSet<ConnId>>,
    subscriptions: Subscriptions,
    outbox: Outbox,
    /// The keys that are tracked only for a client's one running script. The node tracks a script's
    /// declared keys before it knows whether the script reads any.
    script_keys: IdMap<ConnId, Vec<Vec<u8>>>,
    /// The setting `tracking-table-max-keys`; 0 for no limit.
    keys_max: usize,
    /// The table's share of the memory budget; `None` before the first measurement.
    bytes_max: Option<usize>,
    /// The number of times that all caches were dropped because invalidations may have been lost.
    losses: u64,
}

impl Tracking {
    /// Creates the state of a node without tracking clients.
    pub(crate) fn new(settings: &Settings) -> Self {
        let mut tracking = Self::default();
        tracking.configure(settings);
        tracking
    }

    /// Adopts the settings.
    pub(crate) fn configure(&mut self, settings: &Settings) {
        self.keys_max = settings.number("tracking-table-max-keys") as usize;
    }

    /// Turns a client's tracking on, changes it, or turns it off.
    pub(crate) fn set_mode(
        &mut self,
        facts: &Facts,
        io: &mut Io,
        shards: &mut Shards,
        client: &mut Client,
        mode: Option<TrackingMode>,
    ) {
        if mode.is_none() && client.tracker.is_none() {
            return;
        }
        let conn = ConnId(client.id());
        let before = client.set_tracking(mode.clone());
        // A client can only add prefixes while it tracks, so none is removed here.
        if let Some(mode) = mode {
            self.clients.insert(conn);
            for prefix in mode.prefixes() {
                if !self.prefixes.contains_key(prefix) {
                    self.subscriptions.change_prefix(facts, io, shards, prefix, true);
                }
                self.prefixes.entry(prefix.clone()).or_default().insert(conn);
            }
        } else {
            self.clients.remove(&conn);
            self.script_keys.remove(&conn);
            self.outbox.remove(conn);
            self.table.on_left(conn);
            for prefix in before.iter().flat_map(TrackingMode::prefixes) {
                let Some(conns) = self.prefixes.get_mut(prefix) else { continue };
                conns.remove(&conn);
                if conns.is_empty() {
                    self.prefixes.remove(prefix);
                    self.subscriptions.change_prefix(facts, io, shards, prefix, false);
                }
            }
        }
        io.notifications.has_tracking_clients = self.is_used();
        if !self.is_used() {
            self.table = Table::default();
            self.subscriptions.end_all(facts, io, shards);
        }
    }

    /// Tracks the keys of a client's current command, which starts now or is passed here again.
    #[inline(always)]
    pub(crate) fn on_command(&mut self, client: &mut Client, spec: &Spec) {
        if client.tracker.is_some() {
            let args = client.args();
            // The command's own reply slot is the next one, and is not reserved yet.
            let behind = client.open_reply_slots().end + 1;
            if self.track(client, spec, args, behind) {
                note_cached(client, spec, behind);
            }
        }
    }

    /// Tracks the keys of a command in a transaction, whose reply has the client's last reply slot.
    pub(crate) fn on_queued(&mut self, client: &mut Client, queued: &Queued) {
        let end = client.open_reply_slots().end;
        if self.track(client, queued.spec, queued.args.as_args(), end) {
            note_cached(client, queued.spec, end);
        }
    }

    /// Tracks the keys that a client's scripts have read, before the client gets their replies.
    pub(crate) fn on_script_calls(&mut self, client: &Client, calls: &ScriptCalls) {
        let Some(tracker) = &client.tracker else { return };
        let open = client.open_reply_slots();
        if tracker.mode.is_broadcast() || tracker.scripts_until <= open.start {
            return;
        }
        let Some(mut keys) = read_keys(calls) else {
            return self.outbox.add_null(client, false);
        };
        let conn = ConnId(client.id());
        keys.retain(|key| {
            // The scripts are in the first open reply slot, or in a later one.
            let is_covered = self.table.covers(key, conn, open.start);
            if is_covered {
                // The key's next invalidation must wait for their replies.
                self.table.add(key, conn, open.end);
            }
            !is_covered
        });
        self.outbox.drop_waiting(client, &mut keys);
        for key in keys {
            self.outbox.add_key(client, key, outbox::BEHIND_OPEN_REPLIES);
            // The registration is in time only for the client's next command.
            self.table.add(key, conn, open.end + 1);
        }
    }

    /// Stops tracking the keys of a script that has called no read. Keeps the keys in case of
    /// doubt: for an unknown command, or a script without recorded calls.
    pub(crate) fn on_script_end(&mut self, conn: ConnId, calls: &ScriptCalls) {
        let Some(keys) = self.script_keys.remove(&conn) else { return };
        let is_read =
            |name: &str| by_full_name(name.as_bytes()).is_none_or(|it| it.has(Flag::ReadOnly));
        if !calls.counts.is_empty() && !calls.counts.iter().any(|count| is_read(count.name)) {
            for key in &keys {
                self.table.retain(key, |reader| reader.conn != conn);
            }
        }
    }

    /// Handles a leader's report of a change in a shard. `writer` owns the write, if that is a
    /// request of this node. As in Redis, a reader gets one invalidation, and must read the key
    /// again for another.
    pub(crate) fn on_change(
        &mut self,
        connections: &Connections,
        kind: ChangeKind,
        key: &[u8],
        writer: Option<ReplyTo>,
    ) {
        if kind == ChangeKind::Flush {
            self.table.clear();
            self.subscriptions.restart();
            return self.invalidate_all(connections, writer);
        }
        let outbox = &mut self.outbox;
        self.table.retain(key, |Reader { conn, behind, .. }| {
            let Some((caller, mode)) = tracker(connections, conn) else { return false };
            let is_writer = is_writer(caller, writer);
            // A writer with `NOLOOP` gets no message, and may have read the key again behind its
            // own write. So that client must remain a reader. A client in broadcast mode hears of
            // the change through its prefixes, below.
            let stays = is_writer && mode.is_no_loop;
            if !stays && !mode.is_broadcast() {
                let behind = if is_writer { outbox::BEHIND_OPEN_REPLIES } else { behind };
                outbox.add_key(&caller.client, key, behind);
            }
            stays
        });
        // A transaction's lock on a key invalidates it for its readers already. A prefix stays
        // subscribed, so its clients hear only of the applied change.
        if kind != ChangeKind::Applied {
            return;
        }
        for (prefix, conns) in prefixes_of(&self.prefixes, key) {
            for (caller, mode) in conns.iter().filter_map(|conn| tracker(connections, *conn)) {
                let is_writer = is_writer(caller, writer);
                if !(is_writer && mode.is_no_loop) && caller.client.user().may_access_key(key) {
                    outbox.add_broadcast(&caller.client, prefix, key, is_writer);
                }
            }
        }
    }

    /// Records that a leader still has a subscription.
    pub(crate) fn on_alive(&mut self, shard: ShardId, number: u64) {
        self.subscriptions.on_alive(shard, number);
    }

    /// Handles a lost link, with which the subscriptions at that node have ended.
    pub fn on_peer_lost(&mut self, node: NodeId) {
        self.subscriptions.on_peer_lost(node);
    }

    /// Sends the leaders the changes of the table. Must precede the requests of the same pass, or a
    /// key could change between its read and its registration.
    #[inline(never)]
    pub(crate) fn register(
        &mut self,
        facts: &Facts,
        io: &mut Io,
        shards: &mut Shards,
        clients: &Connections,
    ) {
        if self.subscriptions.has_lost_any(facts, io, shards) {
            self.lose_all(clients);
        }
        // A key that leaves a full table is no longer watched, so its readers must drop it.
        while let Some(key) = self.table.surplus_key(self.keys_max, self.bytes_max) {
            self.invalidate(clients, &key);
        }
        self.subscriptions.update(
            facts,
            io,
            shards,
            self.prefixes.keys(),
            self.table.take_changes(),
        );
    }

    /// Invalidates the keys that the `next` slot map gives to another shard, whose leader does not
    /// track them. `facts` still has the former map.
    pub(crate) fn before_new_map(
        &mut self,
        facts: &Facts,
        io: &mut Io,
        shards: &mut Shards,
        clients: &Connections,
        next: &SlotMap,
    ) {
        if !self.is_used() {
            return;
        }
        let Some(map) = facts.map.as_ref() else { return };
        // If the node has skipped a map, a key may have left and come back. A new shard has not
        // known the prefixes.
        let has_gap = next.epoch() > map.epoch() + 1
            || (!self.prefixes.is_empty() && !next.shards().is_subset(&map.shards()));
        if has_gap || self.table.keys() > COMPARED_KEYS_MAX {
            return self.lose_all(clients);
        }
        for key in self.table.keys_where(|key| map.owner_of(key) != next.owner_of(key)) {
            self.invalidate(clients, &key);
        }
        self.register(facts, io, shards, clients);
    }

    /// Drops the caches of all clients, since an invalidation may have been lost, and begins again.
    fn lose_all(&mut self, clients: &Connections) {
        self.losses += 1;
        self.table.clear();
        self.subscriptions.restart();
        self.invalidate_all(clients, None);
    }

    /// Removes a key from the table, and tells its readers.
    fn invalidate(&mut self, clients: &Connections, key: &[u8]) {
        self.table.retain(key, |Reader { conn, behind, .. }| {
            if let Some((caller, mode)) = tracker(clients, conn)
                && !mode.is_broadcast()
            {
                self.outbox.add_key(&caller.client, key, behind);
            }
            false
        });
    }

    pub(crate) fn set_bytes_max(&mut self, bytes: usize) {
        self.bytes_max = Some(bytes);
    }

    /// The memory of the tracked keys.
    pub(crate) fn bytes(&self) -> usize {
        self.table.bytes()
    }

    /// Does a step of the table's sweep, updates the leaders, and sends the clients the
    /// invalidations that overtake no reply.
    #[inline(never)]
    pub(crate) fn end_turn(
        &mut self,
        facts: &Facts,
        io: &mut Io,
        shards: &mut Shards,
        clients: &mut Connections,
    ) {
        if self.table.needs_sweep() {
            self.table.sweep(|conn| self.clients.contains(&conn));
        }
        self.register(facts, io, shards, clients);
        self.send(facts, clients);
    }

    /// Sends the invalidations that overtake no reply. Within a turn, they so precede the replies
    /// that follow their changes.
    pub(crate) fn send(&mut self, facts: &Facts, clients: &mut Connections) {
        self.outbox.send(clients, facts.last_now.time);
    }

    /// Whether any client has turned tracking on.
    #[inline]
    pub(crate) fn is_used(&self) -> bool {
        !self.clients.is_empty()
    }

    /// The time of the next renewal or sweep, or of the end of a message's wait.
    #[inline]
    pub(crate) fn deadline(&self) -> Time {
        if !self.is_used() {
            Time::NEVER
        } else if self.table.needs_sweep() {
            Time(0)
        } else {
            self.subscriptions.deadline().min(self.outbox.deadline())
        }
    }

    /// The counts for `INFO` and the metrics.
    pub(crate) fn status(&self) -> TrackingStatus {
        TrackingStatus {
            clients: self.clients.len() as u64,
            keys: self.table.keys() as u64,
            items: self.table.items() as u64,
            prefixes: self.prefixes.len() as u64,
            invalidations: self.outbox.sent(),
            losses: self.losses,
        }
    }

    /// Adds a command's keys to the table. Returns whether the client may cache the reply.
    #[cold]
    fn track(&mut self, client: &Client, spec: &Spec, args: Args<'_>, behind: u64) -> bool {
        let conn = ConnId(client.id());
        self.script_keys.remove(&conn);
        let is_script = matches!(spec.route, Route::Script(_));
        let Some(tracker) = client.tracker.as_ref().filter(|tracker| tracker.caches_reply()) else {
            return false;
        };
        if !is_script && !spec.has(Flag::ReadOnly) {
            return false;
        }
        // In broadcast mode, the client's prefixes decide, and no key enters the table.
        let mut added: Vec<&[u8]> = Vec::new();
        if !tracker.mode.is_broadcast() {
            for (_, key) in spec.keys(args).into_iter().flatten() {
                if self.table.add(key, conn, behind) {
                    added.push(key);
                }
            }
        }
        // Only the keys that this script has added may go when it ends. The client's next command
        // may rely on the same keys, and so has cancelled that above.
        if is_script && client.pending() == 0 {
            self.script_keys.insert(conn, added.into_iter().map(<[u8]>::to_vec).collect());
        }
        true
    }

    /// Sends all tracking clients the null invalidation. The client that is the `writer` gets it
    /// behind the reply to its write.
    fn invalidate_all(&mut self, connections: &Connections, writer: Option<ReplyTo>) {
        for caller in self.clients.iter().filter_map(|conn| connections.get(*conn)) {
            self.outbox.add_null(&caller.client, is_writer(caller, writer));
        }
    }
}

/// Records that a client may cache the reply before the reply slot `behind`.
fn note_cached(client: &mut Client, spec: &Spec, behind: u64) {
    let Some(tracker) = &mut client.tracker else { return };
    tracker.cached_until = behind;
    if matches!(spec.route, Route::Script(_)) {
        tracker.scripts_until = behind;
    }
}

/// The keys that scripts have read; `None` if their report ends before the last read.
fn read_keys(calls: &ScriptCalls) -> Option<BTreeSet<&[u8]>> {
    let is_read = |spec: &Spec| spec.has(Flag::ReadOnly) && spec.has_keys();
    let counts = calls.counts.iter();
    let reads = counts.filter(|count| by_full_name(count.name.as_bytes()).is_some_and(is_read));
    let mut missing: u64 = reads.map(|count| u64::from(count.calls)).sum();
    let mut keys = BTreeSet::new();
    for args in calls.shown.iter().map(ArgsBuf::as_args) {
        if let Some(spec) = entry_of(args).filter(|spec| is_read(spec)) {
            missing = missing.saturating_sub(1);
            keys.extend(spec.keys(args).into_iter().flatten().map(|(_, key)| key));
        }
    }
    (missing == 0).then_some(keys)
}

/// A client with its mode, if it is still there and tracks keys.
fn tracker(connections: &Connections, conn: ConnId) -> Option<(&Caller, &TrackingMode)> {
    let caller = connections.get(conn)?;
    Some((caller, &caller.client.tracker.as_ref()?.mode))
}

/// Whether a write is this client's own.
fn is_writer(caller: &Caller, writer: Option<ReplyTo>) -> bool {
    writer.is_some_and(|writer| match writer {
        ReplyTo::Blocked { number, .. } => caller.blocked_id() == Some(number),
        _ => writer.conn().0 == caller.client.id(),
    })
}
