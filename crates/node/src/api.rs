//! What a driver asks of a node and tells it, beside events.

use std::sync::Arc;

use flotilla_access::Users;
use flotilla_raft::Index;
use flotilla_shard::{Request, ShardId};

use crate::clients::pause::Paused;
use crate::event::Now;
use crate::node::Node;
use crate::shards::snapshots::on_request::SnapshotAnswer;
use crate::status::report::Overview;
use crate::{Process, Status};

impl Node {
    /// This node's view of itself and the cluster.
    pub fn status(&self, now: Now) -> Status {
        Overview::of(self, now).report()
    }

    /// The users, and what they may do.
    pub fn users(&self) -> Arc<Users> {
        Arc::clone(&self.clients.access.users)
    }

    /// The feature level of the cluster: commands of a higher one don't exist here. It is 0 before
    /// the founding.
    pub fn level(&self) -> u8 {
        self.cx.level
    }

    /// An operator wants the next level. It counts for two seconds, and is to be repeated until the
    /// level has risen.
    pub fn wish_next_level(&mut self, now: Now) {
        self.cluster.wish_next_level(&mut self.cx, now);
    }

    /// Whether a client has asked something that it has no answer to yet.
    pub fn owes_answers(&self) -> bool {
        self.clients.owes_answers()
    }

    /// The node is to stop: it transfers its leaderships, takes no more, and asks its peers whether
    /// it may go. It serves its clients and votes as before.
    pub fn begin_stop(&mut self, now: Now) {
        self.cluster.begin_stop(&mut self.cx, &mut self.shards, now);
    }

    /// Whether a node that stops still leads a shard that another node is about to take over.
    pub fn is_transferring(&self) -> bool {
        self.cluster.is_transferring(&self.shards)
    }

    /// The reason for which a node that stops should stay for now, if there is one.
    pub fn stop_waits_for(&self) -> Option<String> {
        self.cluster.stop_waits_for(&self.cx)
    }

    /// Whether every data shard has a leader within reach.
    pub fn reaches_leaders(&self) -> bool {
        self.cx.data_shards.iter().all(|shard| self.shards.target_of(&self.cx, *shard).is_some())
    }

    /// An operator's request, on meta's leader. Returns the moves that will follow, or the refusal.
    pub fn request(&mut self, request: Request, now: Now) -> Result<Vec<String>, String> {
        self.cluster.on_request(&self.cx, &self.shards, (request, false), now.time)
    }

    /// Takes back the memory of an [`Output::Send`](crate::Output::Send) whose bytes have left, for
    /// others to come. A driver that keeps it costs an allocation a reply, and nothing else.
    pub fn reuse(&mut self, bytes: Vec<u8>) {
        self.cx.pool.give_bytes(bytes);
    }

    /// A turn of the driver that has ended took so many microseconds, all that it did included.
    pub fn note_turn(&mut self, now: Now, micros: u64) {
        self.clients.turn_times.note(now.time, micros);
        self.clients.commands.end_turn(micros);
        let Self { cx, clients, .. } = self;
        clients.activity.note_turn(now.time, clients.commands.total());
        clients.timing.end_turn(now, micros, &clients.callers, |args| cx.pool.give(args));
    }

    /// What the system says of the process now.
    pub fn note_process(&mut self, process: Process) {
        self.clients.process = process;
    }

    /// The log takes so many bytes on disk, from the oldest entry above a snapshot on. To be told
    /// now and then.
    pub fn note_log_on_disk(&mut self, bytes: u64) {
        self.shards.snapshots.on_disk.note(bytes);
    }

    /// How much memory the process may use from now on, bytes, if a client has changed that since
    /// this was asked last; 0 if it is to be what it was at the start. What the driver tells next
    /// is to go by it.
    pub fn take_max_memory(&mut self) -> Option<u64> {
        self.shards.growth.max_memory_asked.take()
    }

    /// What has to stay free of the disk so that snapshots can be made, with those of other nodes
    /// whose data lies there too, bytes.
    pub fn disk_bytes_kept(&self) -> u64 {
        self.shards.disk_bytes_kept(&self.cx)
    }

    /// Asks for a durable snapshot of the shard that has the entry at `from` in it. Nothing is
    /// remembered of the request: whoever asks does so again each turn until there is an answer.
    ///
    /// Only what is applied here gets into it, hence only what is committed.
    pub fn request_snapshot(&mut self, shard: ShardId, from: Index) -> SnapshotAnswer {
        self.shards.request_snapshot(&mut self.cx, shard, from)
    }

    /// Fixes the next snapshot of a shard at its applied index, and returns that index. The
    /// snapshot is written in its turn, unless the disk fails or a leader's snapshot comes first.
    pub fn cut_snapshot(&mut self, shard: ShardId) -> Result<Index, String> {
        self.shards.cut_snapshot(&mut self.cx, shard)
    }

    /// Delays the clients' commands that read or write keys for so many microseconds, so that open
    /// transactions end and no new ones begin.
    pub fn pause_for_backup(&mut self, now: Now, micros: u64) {
        self.clients.pause.begin(now.time + micros, Paused::Data);
    }
}
