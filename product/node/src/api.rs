//! The calls that a driver makes on a node, apart from events.
//!
//! The driver makes these calls on the node's event loop, to read the status, to pass on an
//! operator's requests, and to report on its process. No call blocks or does IO. Any outputs of a
//! call leave with the next [`Node::end_turn`].
//!
//! The driver's other calls are in `node.rs`, `timers.rs`, `offload.rs`, `memory.rs` and
//! `health_checks.rs`.

use std::sync::Arc;

use flotilla_access::Users;
use flotilla_node_base::event::Now;
use flotilla_node_base::options::Options;
use flotilla_node_clients::Clients;
use flotilla_node_clients::connection::Paused;
use flotilla_node_clients::metadata::Freshness;
use flotilla_node_clients::status::{Process, Status};
use flotilla_node_sharding::ShardingReport;
use flotilla_node_shards::snapshots::on_request::SnapshotAnswer;
use flotilla_raft::{Index, Time};
use flotilla_shard::sharding::Edit;
use flotilla_shard::{NodeId, Request, ShardId, Slot, SlotMap};

use crate::node::Node;

impl Node {
    /// This node's view of itself and the cluster.
    pub fn status(&self, now: Now) -> Status {
        self.overview(now).report()
    }

    /// Like [`Status::ready`], and cheaper than the whole status.
    pub fn is_ready(&self, now: Now) -> bool {
        self.overview(now).is_ready()
    }

    /// Whether the node serves clients, with the settings and users of its start in force.
    pub fn has_started(&self, now: Now) -> bool {
        self.clients.is_configured() && self.overview(now).is_serving()
    }

    /// Whether the node is a member of a founded cluster.
    pub fn is_founded(&self) -> bool {
        self.facts.record.is_some()
    }

    /// Whether protected mode refuses the clients of other machines now.
    pub fn is_protected(&self) -> bool {
        self.clients.is_protected()
    }

    /// Whether the node is a member, and has a link with TLS to each other member.
    pub fn has_tls_links_to_all(&self) -> bool {
        let mut others = self.facts.members.node_ids().filter(|node| *node != self.facts.me);
        self.is_founded() && others.all(|node| self.io.has_tls_link(node) == Some(true))
    }

    /// Takes the outcome of the oldest
    /// [`Notice::WriteFile`](flotilla_node_base::event::Notice::WriteFile).
    pub fn finish_file_task(
        &mut self,
        outcome: Result<flotilla_node_base::event::FileOutcome, String>,
    ) {
        self.with_clients(|clients, facts, io, backend| {
            clients.finish_file_task(facts, io, backend, outcome);
        });
    }

    /// Registers a connection of the driver itself, which may send `SYNC` without a login.
    pub fn connect_dump_writer(&mut self, conn: flotilla_node_base::event::ConnId) {
        self.clients.connect_dump_writer(&self.facts, &mut self.io, conn);
    }

    /// Takes the outcome of a [`Notice::Save`](flotilla_node_base::event::Notice::Save).
    pub fn finish_save(&mut self, outcome: Result<(), String>) {
        self.with_clients(|clients, facts, io, backend| {
            clients.finish_save(facts, io, backend, outcome);
        });
    }

    /// Begins the dump that a stop by a signal needs. `setting` is `shutdown-on-sigterm` or
    /// `shutdown-on-sigint`. Returns whether the driver must wait until no save runs.
    pub fn save_for_signal(&mut self, setting: &str) -> bool {
        self.clients.save_for_signal(&self.facts, &mut self.io, &self.shards, setting)
    }

    /// Closes the clients of a stopping node whose writes have come too late for the final dump.
    pub fn close_held_writers(&mut self) {
        self.with_clients(Clients::close_held_writers);
    }

    /// The users and their permissions.
    pub fn users(&self) -> Arc<Users> {
        Arc::clone(self.clients.users())
    }

    /// Whether [`Node::users`] has every acknowledged change, and until when. A driver that checks
    /// permissions itself asks after each turn, before it sends the turn's messages.
    pub fn users_freshness(&self) -> (Freshness, Time) {
        (self.clients.metadata().freshness(), self.clients.metadata().current_until())
    }

    /// The cluster's feature level; 0 before the founding. Commands of a higher level are
    /// unavailable.
    pub fn level(&self) -> u8 {
        self.facts.level
    }

    /// Records an operator's request for the next feature level. The request lasts two seconds, so
    /// the caller repeats it until the level has risen.
    pub fn request_next_level(&mut self, now: Now) {
        self.cluster.request_next_level(&mut self.io, now);
    }

    /// Whether a client waits for a reply, or a transaction of this node has yet to end.
    pub fn has_pending_requests(&self) -> bool {
        self.clients.has_waiting_client() || self.coordinator.lowest().is_some()
    }

    /// Begins a graceful stop: the node transfers its leaderships, accepts no new ones, and asks
    /// its peers whether it may stop. It keeps serving clients and voting.
    pub fn begin_stop(&mut self, now: Now) {
        self.shards.note_applied();
        self.cluster.begin_stop(&mut self.facts, &mut self.io, &mut self.shards, now);
    }

    /// Whether a stopping node has a shard that another node is about to take over.
    pub fn is_transferring(&self) -> bool {
        self.cluster.is_transferring(&self.shards, self.facts.last_now.time)
    }

    /// The reason why a stopping node should keep running for now, if any.
    pub fn stop_blocker(&self) -> Option<String> {
        self.cluster.stop_blocker(&self.facts, &self.io, &self.shards)
    }

    /// Whether every data shard has a reachable leader.
    pub fn reaches_leaders(&self) -> bool {
        self.facts
            .data_shards
            .iter()
            .all(|shard| self.shards.target_of(&self.facts, &self.io, *shard).is_some())
    }

    /// Handles an operator's request about nodes and replicas, on the meta shard's leader. Returns
    /// the resulting moves, or the refusal.
    pub fn request(&mut self, request: Request, now: Now) -> Result<Vec<String>, String> {
        let is_dry_run = false;
        self.cluster.on_request(
            &self.facts,
            &self.io,
            &self.shards,
            (request, is_dry_run),
            now.time,
        )
    }

    /// Takes an operator's edit of the placement of keys, as `FLOTILLA CHANGE` does. Returns
    /// whether the edit is in force already.
    pub fn edit_sharding(&mut self, edit: Edit) -> Result<bool, String> {
        let is_dry_run = false;
        self.sharding.edit(&self.facts, &self.shards, edit, is_dry_run)
    }

    /// Returns the reply of `FLOTILLA SHARDING`; `None` before the founding.
    #[must_use]
    pub fn sharding(&self) -> Option<ShardingReport> {
        self.sharding.report(&self.facts)
    }

    /// Returns the map by which the node routes commands, and then the maps of its replicas' last
    /// moves.
    pub fn slot_maps(&self) -> impl Iterator<Item = &SlotMap> {
        let moves = self.shards.replicas.values().filter_map(|it| it.machine()?.last_move());
        self.facts.map.iter().chain(moves.map(|last| &last.next))
    }

    /// Returns the first slot of each range, ascending, with the primary that the node announces to
    /// cluster clients.
    pub fn primaries(&self) -> Vec<(Slot, NodeId)> {
        self.shards
            .primaries(&self.facts, &self.io)
            .iter()
            .map(|range| (range.first, range.node))
            .collect()
    }

    /// Returns the buffer of a completed [`Output::Send`](flotilla_node_base::event::Output::Send)
    /// to the buffer pool. A driver that skips this call only pays one allocation per reply.
    pub fn reuse(&mut self, bytes: Vec<u8>) {
        self.io.pool.put_bytes(bytes);
    }

    /// Records the total duration of the driver's last turn, microseconds.
    pub fn note_turn(&mut self, now: Now, micros: u64) {
        self.clients.note_turn(&self.facts, &mut self.io, now, micros);
    }

    /// Records the operating system's current statistics of the process.
    pub fn note_process(&mut self, process: Process) {
        self.clients.note_process(process);
    }

    /// Records the log's size on disk, from the oldest entry above a snapshot on. The driver calls
    /// this periodically.
    pub fn note_log_on_disk(&mut self, bytes: u64) {
        self.shards.snapshots.log.note_on_disk(bytes);
    }

    /// Returns the new memory limit in bytes, if a client has changed it since the last call; 0
    /// means the limit at startup. The driver's next memory report must use the new limit.
    pub fn take_max_memory(&mut self) -> Option<u64> {
        self.shards.growth.take_max_memory()
    }

    /// The lowest level that is logged, which `CONFIG SET` may change.
    pub fn log_level(&self) -> flotilla_node_base::log_line::LogLevel {
        self.io.log_level
    }

    /// The options in force.
    pub fn options(&self) -> &Options {
        &self.facts.options
    }

    /// The disk space reserved for snapshots, bytes, including those of other nodes on the same
    /// file system.
    pub fn reserved_disk_bytes(&self) -> u64 {
        self.shards.reserved_disk_bytes(&self.io)
    }

    /// Requests a durable snapshot of the shard that includes the entry at `from`. The node does
    /// not store the request: the caller repeats it each turn until the answer is final.
    ///
    /// The snapshot contains only entries applied on this node, hence only committed ones.
    pub fn request_snapshot(&mut self, shard: ShardId, from: Index) -> SnapshotAnswer {
        self.shards.request_snapshot(&self.facts, &mut self.io, shard, from)
    }

    /// Fixes the next snapshot of a shard at its applied index, and returns that index. The
    /// snapshot is queued for writing, unless the disk fails or a leader's snapshot arrives first.
    pub fn pin_snapshot_index(&mut self, shard: ShardId) -> Result<Index, String> {
        self.shards.pin_snapshot_index(&self.facts, &mut self.io, shard)
    }

    /// Delays client commands that read or write keys for `micros` microseconds, so that open
    /// transactions end and no new ones begin.
    pub fn pause_for_backup(&mut self, now: Now, micros: u64) {
        self.clients.connections_mut().begin_pause(now.time + micros, Paused::Data);
    }
}
