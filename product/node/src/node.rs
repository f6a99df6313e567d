//! The node itself: events in, outputs out, and the order of a turn.
//!
//! In each turn, the driver passes all events to [`Node::handle`]: bytes of clients and peers,
//! writes that became durable, and [`Event::Wake`] for the timers. Clients' commands only collect
//! meanwhile. Then [`Node::end_turn`] works in *passes* until nothing is left, and emits replies to
//! clients, one batch of packets per peer, and at most one write to the log. So all requests of a
//! turn share their packets, entries and sync.
//!
//! The parts of a node form layers on top of [`Facts`] and [`Io`], from [`Shards`] at the bottom to
//! [`Clients`] at the top. A part borrows lower parts for a call, and never calls upwards. Only the
//! node knows all parts: it runs their timers, and routes the shards' replies to them.
//!
//! # Invariants
//! - A Raft core learns that its write is durable only from the driver's [`Event::Written`] (P5).
//! - A turn's work is bounded, so that heartbeats leave in time. Work that is left makes
//!   [`Node::deadline`] due at once.
//! - After a fatal notice the node handles nothing more.

use flotilla_kv::execute::{WORK_PER_BYTE, charge};
use flotilla_kv::rare::Branch;
use flotilla_node_base::event::{Connected, Event, Now, Output, WriteBatch};
use flotilla_node_base::facts::Facts;
use flotilla_node_base::options::{READ_WORK_PER_TURN, SERVED_BYTES_PER_TURN};
use flotilla_node_clients::status::report::Overview;
use flotilla_node_clients::{Backend, Clients};
use flotilla_node_cluster::Cluster;
use flotilla_node_coordinator::Coordinator;
use flotilla_node_io::Io;
use flotilla_node_requests::Requests;
use flotilla_node_requests::busy::BusyMeter;
use flotilla_node_sharding::ShardingState;
use flotilla_node_sharding::ticker::Ticker;
use flotilla_node_shards::Shards;
use flotilla_raft::Input;

use crate::BackupCut;

/// The maximum number of passes in a turn. Further work waits, so that sockets are not starved.
const PASSES_MAX: usize = 32;

/// A node: the state machine of one event loop.
#[derive(Debug)]
pub struct Node {
    pub(crate) facts: Facts,
    pub(crate) io: Io,
    pub(crate) shards: Shards,
    pub(crate) cluster: Cluster,
    pub(crate) requests: Requests,
    pub(crate) busy_meter: BusyMeter,
    pub(crate) coordinator: Coordinator,
    pub(crate) sharding: ShardingState,
    pub(crate) ticker: Ticker,
    pub(crate) clients: Clients,
    /// The outcome of a backup's cut, until the driver takes it.
    pub(crate) backup_cut: Option<BackupCut>,
}

impl Node {
    /// Handles one event.
    pub fn handle(&mut self, now: Now, event: Event<'_>) {
        if self.io.is_stopped {
            return;
        }
        let Self { facts, io, shards, requests, clients, .. } = self;
        clients.connections_mut().watch_stall(io.health.tick_at, now.time);
        match event {
            Event::Accepted { conn, port_kind, remote, local } => {
                self.on_accepted(Connected { id: conn.0, port_kind, remote, local }, now);
            }
            Event::Dialed { conn, connected } => self.on_dialed(conn, connected, now),
            Event::Encrypted { conn } => io.links.note_tls(conn),
            Event::Tcp { conn, state } => io.on_tcp(conn, state, now.time),
            Event::Received { conn, bytes } => {
                // `charge` adds to this thread's estimate of its work, which needs no clock.
                charge(bytes.len() as u64 * WORK_PER_BYTE);
                self.on_received(conn, bytes, now);
            }
            // As in Redis, the commands that a client has sent still run. Such a client outlives
            // its connection, and is closed later.
            Event::Closed { conn }
                if clients.connections_mut().outlives_connection(conn, now.time) => {}
            Event::Closed { conn } => self.on_closed(conn, now),
            Event::Ended { conn } => clients.on_ended(facts, io, shards, requests, conn, now.time),
            Event::Congested { conn, congested } => {
                clients.connections_mut().on_congested(conn, congested);
            }
            Event::Unsent { conn, bytes, has_progressed } => {
                if let Some(peer) = io.peers.map.values_mut().find(|peer| peer.link == Some(conn)) {
                    peer.unsent = bytes;
                }
                clients.connections_mut().on_unsent(io, conn, bytes, has_progressed, now.time);
            }
            Event::Overrun { conn } => clients.connections_mut().on_overrun(conn),
            Event::Wake => self.run_timers(now),
            Event::Written { sequence, durable_through } => {
                facts.durable_through = durable_through;
                self.on_written(sequence, now);
            }
            Event::SnapshotReused { shard, index, slots } => {
                shards.on_snapshot_reused(shard, index, &slots);
            }
            Event::Damaged { shard, indexes } => shards.on_damaged(facts, io, shard, indexes, now),
            Event::EntriesRead { shard, from, entries } => {
                // Applying a very long entry blocks the event loop, which peers must not take for a
                // failure.
                io.expect_long_turns(entries.iter().map(|it| it.payload.len()).sum(), now.time);
                shards.step(facts, io, shard, Input::Loaded { from, entries }, now);
            }
            Event::SnapshotDamaged { shard, index } => shards.on_snapshot_damaged(shard, index),
            Event::SnapshotAppended { shard } => shards.on_snapshot_appended(io, shard, now),
            Event::SnapshotStored { shard, index } => {
                shards.on_snapshot_stored(facts, io, shard, index, now);
            }
            Event::SnapshotFailed { shard } => shards.on_snapshot_failed(facts, io, shard, now),
            Event::DiskFull { is_full } => shards.on_disk_full(facts, io, is_full, now),
            Event::Disk(disk) => shards.on_disk_space(facts, io, disk, now),
            Event::Memory(memory) => self.on_memory_use(memory, now),
            Event::SnapshotChunk { shard, index, number, result } => {
                shards.on_snapshot_chunk(facts, io, (shard, index, number), result, now);
            }
        }
    }

    /// Ends the turn and appends its outputs to `outputs`. Returns the batch that the driver must
    /// make durable after sending the messages to other nodes.
    #[must_use = "the node waits for this batch to be durable"]
    pub fn end_turn(&mut self, now: Now, outputs: &mut Vec<Output>) -> Option<WriteBatch> {
        let mut write = None;
        self.facts.last_now = now;
        self.shards.clock.end_turn(now);
        self.clients.connections_mut().watch_stall(self.io.health.tick_at, now.time);
        // Before a long value blocks the event loop, the node asks its peers to tolerate its
        // silence (`long_turns.rs`). That turn does nothing else, so that the request leaves before
        // the long work begins.
        if !self.io.is_stopped && !self.announce_long_turns(now) {
            if self.clients.connections().has_backlog() {
                self.limit_output_buffers(now);
            }
            let Self { facts, io, shards, .. } = self;
            // Committed entries come first, so that this turn's reads find them applied.
            shards.apply_backlog(facts, io, now);
            shards.apply_budget.renew();
            shards.watch_loading(facts, io, now);
            shards.watch_clocks(facts, io, now);
            shards.update_indexes(facts, io);
            self.resume_reads();
            self.run_passes(now);
            let Self { facts, io, shards, .. } = self;
            shards.watch_copies(facts, io, now);
            shards.walk_snapshot(facts, io, now);
            shards.pace_writes(facts, io, now.time);
            shards.abort_late_transfers(facts, io, now);
            shards.resume_snapshot_transfers(facts, io, now);
            shards.free_memory();
            self.watch_long_work();
            let Self { facts, io, shards, cluster, requests, clients, .. } = self;
            clients.end_turn(facts, io, shards, requests, now);
            cluster.raise_level(facts, io, shards, now);
            self.dispatch_notifications(now);
            let Self { facts, io, shards, cluster, .. } = self;
            cluster.notify_unknown_disks(facts, io, now);
            // The packets and the write come last, and so carry all that the turn has produced.
            shards.flush_peers(facts, io, now);
            write = self.take_write(now);
        }
        // The swap keeps both vectors' memory.
        if outputs.is_empty() {
            std::mem::swap(outputs, &mut self.io.outputs);
        } else {
            outputs.append(&mut self.io.outputs);
        }
        write
    }

    /// Loops over client commands, request queues, proposals, reads and replies until no work is
    /// left or the turn's budget is used.
    fn run_passes(&mut self, now: Now) {
        let mut served = 0;
        let mut worked = 0;
        for _ in 0..PASSES_MAX {
            self.serve_clients(now);
            self.flush_queues(now);
            let Self { facts, io, shards, clients, .. } = self;
            // The pop of a woken client goes before other commands on its keys (P17).
            shards.await_attempts();
            shards.evict(facts, io, now);
            shards.propose(facts, io, now);
            shards.advance_barriers(now);
            shards.serve_reads(facts, io, now, |facts, _| {
                clients.connections().reply_room(facts, 0) > 0
            });
            shards.begin_heavy_turns(facts);
            // The bytes of replies, and other work in the same unit.
            served += shards.replies.bytes.len() + shards.replies.work;
            worked += shards.replies.work;
            self.deliver_replies(now);
            if !self.has_work()
                || worked >= READ_WORK_PER_TURN
                || Branch::TurnEnds.or(served >= SERVED_BYTES_PER_TURN)
                || !self.clients.has_budget()
            {
                break;
            }
        }
        charge(served as u64 * WORK_PER_BYTE);
    }

    /// Starts the clients' commands, and continues the commands that can go on.
    #[inline]
    fn serve_clients(&mut self, now: Now) {
        self.follow_metadata(now.time);
        let Self { facts, io, shards, cluster, requests, coordinator, sharding, clients, .. } =
            self;
        let mut backend = Backend { shards, cluster, requests, coordinator, sharding };
        clients.start_commands(facts, io, &mut backend, now);
        self.drive_long_work(now);
        let Self { facts, io, shards, cluster, requests, coordinator, sharding, clients, .. } =
            self;
        shards.wake_blocked_clients(facts, io, now.time);
        let mut backend = Backend { shards, cluster, requests, coordinator, sharding };
        clients.continue_commands(facts, io, &mut backend, now);
        if self.coordinator.has_shared() {
            self.coordinate(|coordinator, io, _| coordinator.send_shared(io));
        }
        self.clients.register_tracked_keys(&self.facts, &mut self.io, &mut self.shards);
    }

    /// Calls the clients, and lends them the parts that execute their commands.
    #[inline]
    pub(crate) fn with_clients<T>(
        &mut self,
        call: impl FnOnce(&mut Clients, &Facts, &mut Io, &mut Backend<'_>) -> T,
    ) -> T {
        let Self { facts, io, shards, cluster, requests, coordinator, sharding, clients, .. } =
            self;
        call(clients, facts, io, &mut Backend { shards, cluster, requests, coordinator, sharding })
    }

    /// Returns a read-only view of all parts at `now`.
    pub(crate) fn overview(&self, now: Now) -> Overview<'_> {
        let Self { facts, io, shards, cluster, sharding, clients, .. } = self;
        Overview { facts, io, shards, cluster, sharding, clients, now }
    }

    /// Whether another pass has work to do now.
    pub(crate) fn has_work(&self) -> bool {
        self.clients.has_work(&self.io)
            || self.coordinator.has_shared()
            || self.shards.has_local_work()
    }

    /// Returns the next write batch, up to a size limit; `None` if there is nothing to write, or
    /// the disk is busy. Writes queue up meanwhile.
    fn take_write(&mut self, now: Now) -> Option<WriteBatch> {
        if !self.shards.log_writes.is_due() {
            return None;
        }
        // The positions join a frame that is due anyway, also beside frames in flight: a busy log
        // always has some. That is safe, since a frame counts only with all earlier ones, in the
        // driver's reports and in recovery.
        self.cluster.persist_positions_if_due(&self.facts, now);
        self.dispatch_notifications(now);
        if self.shards.log_writes.has_state() {
            // A new replica's vote must not be durable before the state that names the replica.
            self.cluster.founding.update_write();
            self.after_founding(now);
        }
        let batch = self.shards.log_writes.begin(self.facts.options.max_write_bytes, now.time);
        self.time_oldest_write();
        Some(batch)
    }

    /// Tells the disk's meter which write it is waiting for.
    fn time_oldest_write(&mut self) {
        if let Some((began_at, bytes)) = self.shards.log_writes.oldest() {
            self.io.health.disk.begin_write(began_at, bytes);
        }
    }

    /// Handles the driver's report that the oldest write is durable.
    fn on_written(&mut self, sequence: u64, now: Now) {
        let Some(written) = self.shards.log_writes.end(sequence) else { return };
        self.io.health.disk.end_write(now.time);
        self.time_oldest_write();
        if written.node_state {
            // The first write has this boot's incarnation. No later boot can have the same one, so
            // the node may speak to its peers.
            if !self.facts.run_state.booted {
                self.facts.run_state.booted = true;
                self.cluster.begin_rollback_check(&self.facts, &mut self.io, now);
            }
            self.cluster.founding.on_durable();
            self.cluster.follow_durable_skips(&self.facts, &mut self.io, &mut self.shards, now);
            self.io.notifications.map_may_change = true;
            self.dispatch_notifications(now);
        }
        for (shard, seq) in written.seqs {
            self.shards.step(&self.facts, &mut self.io, shard, Input::Written(seq), now);
        }
    }
}
