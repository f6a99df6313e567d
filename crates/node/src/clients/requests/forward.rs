//! Sends queued requests to local or remote leaders, and handles replies and timeouts.

use flotilla_raft::Time;
use flotilla_shard::{NodeId, ShardId};

use crate::clients::Clients;
use crate::clients::callers::OpenRequests;
use crate::clients::requests::queue::RequestKind;
use crate::clients::requests::queue::RequestQueue;
use crate::clients::requests::window::LONG_BYTES;
use crate::context::Context;
use crate::event::{ConnId, Now};
use crate::shards::Shards;
use crate::shards::leader::LeaderRead;
use crate::shards::replica::Replica;
use crate::shards::replies::Answer;
use crate::transport::codec::{
    LinkError, ReadOutcome, RefusalReason, Replies as ReplyReader, Reply, Request, RequestEncoder,
    WriteOutcome,
};

/// After a rejection a queue backs off for one to two times this long, microseconds.
const REFUSED_PAUSE_MICROS: u64 = 4_000;
/// The back-off while the leader loads its data. Also the least time that a request waits.
const LOADING_PAUSE_MICROS: u64 = 50_000;

impl Clients {
    /// Sends queued requests to the leaders that are known and connected, starting at index `place`
    /// of the active queues. Stops early if a leader's node has long been silent, and returns that
    /// link so that the caller reconnects instead of sending more.
    pub(crate) fn flush_queues(
        &mut self,
        cx: &mut Context,
        shards: &mut Shards,
        place: &mut usize,
        now: Now,
    ) -> Option<ConnId> {
        // Sending completes no request, so one value serves all queues.
        let mut low_water_mark = None;
        while let Some(shard) = self.queues.active_at(*place) {
            *place += 1;
            let target = shards.target_of(cx, shard);
            let Some(queue) = self.queues.get_mut(shard) else { continue };
            queue.set_target(target, now.time);
            if queue.is_disk_full(now.time) {
                self.fail_writes(cx, shards, shard);
            }
            let Some(queue) = self.queues.get_mut(shard) else { continue };
            if queue.is_resend_due(now.time) {
                let node = target.map(|(_, node)| node);
                // The leader's replies may be in transit, or wait for a job that runs here too.
                let has_job = shards.replicas.get(shard).is_some_and(Replica::is_offloaded);
                if has_job || node.is_some_and(|node| cx.is_receiving_from(node, now)) {
                    queue.postpone_resend(now.time);
                    continue;
                }
                queue.restart_after_timeout(now.time);
                match node.and_then(|node| cx.silent_link(node, now)) {
                    None => continue,
                    silent => return silent,
                }
            }
            let Some((_, node)) = target.filter(|_| queue.has_unsent()) else { continue };
            let low_water_mark = *low_water_mark.get_or_insert_with(|| self.low_water_mark());
            if node == cx.me {
                self.flush_local(cx, shards, shard, low_water_mark, now);
            } else {
                self.flush_remote(cx, shards, (shard, node), low_water_mark, now);
            }
        }
        None
    }

    /// Returns the low-water mark: this origin's lowest pending seq in any shard or transaction.
    fn low_water_mark(&self) -> u64 {
        let lowest = self.queues.active().filter_map(RequestQueue::lowest_pending);
        lowest.chain(self.transactions.lowest()).min().unwrap_or(self.last_seq + 1)
    }

    fn flush_local(
        &mut self,
        cx: &mut Context,
        shards: &mut Shards,
        shard: ShardId,
        low_water_mark: u64,
        now: Now,
    ) {
        let (origin, names_senders) = (cx.origin, cx.level > 0);
        let Some(queue) = self.queues.get_mut(shard) else { return };
        let Some(lead) = shards.replicas.get_mut(shard).and_then(|replica| replica.lead.as_mut())
        else {
            return;
        };
        while let Some(chunk) = queue.next_batch(origin, low_water_mark, names_senders, now.time) {
            lead.stage_batch(shard, origin, chunk, &mut shards.replies);
        }
        let replies = &mut shards.replies;
        queue.send_reads(now.time, |epoch, read| {
            let read = LeaderRead {
                origin,
                epoch,
                id: read.id,
                slot: read.slot,
                generation: read.generation,
                after_writes: read.after_writes,
                joined: read.joined,
                sender: read.sender,
                args: read.args.into(),
                before: 0,
                behind: None,
                confirming_term: None,
            };
            lead.queue_read(shard, read, replies);
        });
    }

    fn flush_remote(
        &mut self,
        cx: &mut Context,
        shards: &mut Shards,
        (shard, node): (ShardId, NodeId),
        low_water_mark: u64,
        now: Now,
    ) {
        let (origin, names_senders) = (cx.origin, cx.level > 0);
        let (confirming_term, mut first) = (shards.confirming_term_of(shard), true);
        let Some(queue) = self.queues.get_mut(shard) else { return };
        let Some(outbox) = cx.peers.outbox(node) else { return };
        while let Some(chunk) = queue.next_batch(origin, low_water_mark, names_senders, now.time) {
            RequestEncoder::new(&mut outbox.requests)
                .push(Request::Writes { shard, chunk: &chunk.bytes });
            outbox.close_full_bodies(false);
        }
        queue.send_reads(now.time, |epoch, read| {
            let begins_packet = std::mem::take(&mut first) || outbox.requests.is_empty();
            if let Some(confirming_term) = confirming_term.filter(|_| begins_packet) {
                RequestEncoder::new(&mut outbox.requests)
                    .push(Request::ConfirmingTerm { shard, confirming_term });
            }
            RequestEncoder::new(&mut outbox.requests).push(Request::Read {
                shard,
                epoch,
                read_id: read.id,
                slot: read.slot,
                generation: read.generation,
                after_writes: read.after_writes,
                joined: read.joined,
                sender: if names_senders { read.sender } else { 0 },
                command: read.args.bytes(),
            });
            outbox.close_full_bodies(read.joined);
        });
    }

    /// Handles a packet of replies from a peer.
    pub(crate) fn on_replies(
        &mut self,
        cx: &mut Context,
        shards: &mut Shards,
        body: &[u8],
        now: Now,
    ) -> Result<(), LinkError> {
        self.release_throttled();
        for reply in ReplyReader::new(body) {
            let (shard, answer, bytes) = to_answer(reply?);
            self.on_answer(cx, shards, shard, (&answer, bytes), now);
        }
        Ok(())
    }

    /// Handles a leader's answer to a request of this node.
    #[inline(always)]
    pub(crate) fn on_answer(
        &mut self,
        cx: &mut Context,
        shards: &mut Shards,
        shard: ShardId,
        (answer, bytes): (&Answer, &[u8]),
        now: Now,
    ) {
        match answer {
            Answer::Written { seq, .. } | Answer::NotOwner { seq, .. } => {
                let Some(queue) = self.queues.get_mut(shard) else { return };
                let Some(write) = queue.complete_write(*seq, now.time) else { return };
                let reply = match answer {
                    Answer::Written { reply, .. } => &bytes[reply.clone()],
                    _ => NOT_SERVED,
                };
                let needs_args =
                    self.deliver(cx, shards, shard, write.reply_to, write.kind(), reply);
                if write.bytes() >= LONG_BYTES {
                    let submitted_at =
                        write.deadline.0.saturating_sub(cx.options.request_timeout_ms * 1_000);
                    self.window.on_answer(write.bytes(), Time(submitted_at), now.time);
                }
                if needs_args {
                    self.timing.set_example(write.reply_to.conn(), write.args);
                } else {
                    cx.pool.put_command(write.args);
                }
            }
            Answer::Read { id, epoch, reply } => {
                let Some(queue) = self.queues.get_mut(shard) else { return };
                let Some(read) = queue.complete_read(*id, *epoch, now.time) else { return };
                let reply = reply.as_ref().map_or(NOT_SERVED, |range| &bytes[range.clone()]);
                if read.joined {
                    return queue.keep(*id, read, reply);
                }
                for (reply_to, reply) in queue.take_buffered(*id) {
                    self.deliver(cx, shards, shard, reply_to, RequestKind::Read, &reply);
                }
                if self.deliver(cx, shards, shard, read.reply_to, RequestKind::Read, reply) {
                    self.timing.set_example(read.reply_to.conn(), read.args);
                } else {
                    cx.pool.put_command(read.args);
                }
            }
            Answer::Fenced { min_incarnation, .. } => {
                cx.notifications.fenced = Some((shard, *min_incarnation));
            }
            Answer::Refused { epoch, from_seq, reason } => {
                self.on_refused(cx, shards, shard, (*epoch, *from_seq, *reason), now);
            }
        }
    }

    /// Handles a leader's notice that a job executes a read of this node. A resend would discard
    /// the job's reply, and start the job anew.
    pub(crate) fn on_long_read(&mut self, cx: &Context, shard: ShardId) {
        if let Some(queue) = self.queues.get_mut(shard) {
            queue.postpone_resend(cx.request_deadline());
        }
    }

    /// Handles the leader's rejection of an epoch from `from_seq` on.
    fn on_refused(
        &mut self,
        cx: &mut Context,
        shards: &mut Shards,
        shard: ShardId,
        (epoch, from_seq, reason): (u64, u64, RefusalReason),
        now: Now,
    ) {
        let pause = match reason {
            RefusalReason::Loading => LOADING_PAUSE_MICROS,
            _ => REFUSED_PAUSE_MICROS,
        };
        let pause = pause + cx.jitter(pause);
        let Some(queue) = self.queues.get_mut(shard) else { return };
        if reason == RefusalReason::DiskFull {
            return queue.on_disk_full(epoch, from_seq, now.time, pause);
        }
        let is_current = queue.on_refused(epoch, from_seq, now.time, pause);
        if is_current && reason == RefusalReason::Loading {
            self.answer_loading(cx, shards, shard, now);
        }
    }

    /// Replies `LOADING` to the requests that were certainly not applied, because the leader's load
    /// will take a while. Requests that have just arrived wait for the next rejection, since the
    /// rest of their pipeline may still be in transit.
    fn answer_loading(&mut self, cx: &mut Context, shards: &mut Shards, shard: ShardId, now: Now) {
        let Some(queue) = self.queues.get_mut(shard) else { return };
        let until =
            now.time + (cx.options.request_timeout_ms * 1_000).saturating_sub(LOADING_PAUSE_MICROS);
        let mut failed = queue.fail_unapplied(until);
        failed.append(&mut queue.fail_reads(until));
        self.fail_all(cx, shards, shard, failed, |_| loading_text(shard));
    }

    /// Fails the writes for a leader whose disk is full. Uncertain writes stay queued: only their
    /// session records show whether an earlier attempt was applied.
    fn fail_writes(&mut self, cx: &mut Context, shards: &mut Shards, shard: ShardId) {
        let Some(queue) = self.queues.get_mut(shard) else { return };
        let (reads, failed) = (queue.read_without_log(), queue.fail_unapplied(Time::NEVER));
        for conn in reads {
            if let Some(caller) = self.callers.get_mut(conn) {
                caller.complete(shard, RequestKind::LoggedRead);
                caller.open.get_or_insert(shard, OpenRequests::default).begin(RequestKind::Read);
            }
        }
        self.fail_all(cx, shards, shard, failed, |_| {
            format!(
                "-MISCONF the disk of the node that leads shard {shard} is full: the command was \
                 not applied, and can be tried again when there is room\r\n"
            )
        });
    }

    /// Fails the requests that have timed out. A write that may have been applied gets `UNCERTAIN`;
    /// all other requests were provably not applied.
    pub(crate) fn expire_requests(&mut self, cx: &mut Context, shards: &mut Shards, now: Now) {
        for place in 0.. {
            let Some(shard) = self.queues.active_at(place) else { return };
            let Some(queue) = self.queues.get_mut(shard) else { continue };
            let job = shards.replicas.get(shard).and_then(Replica::job);
            queue.note_job(job, now.time, cx.options.request_timeout_ms * 1_000);
            let expired = queue.expire(now.time);
            let is_loading = shards.replicas.get(shard).is_some_and(Replica::is_loading);
            let seconds = cx.options.request_timeout_ms as f64 / 1_000.0;
            self.fail_all(cx, shards, shard, expired, |failed| {
                if failed.uncertain {
                    format!(
                        "-UNCERTAIN shard {shard} has not answered within {seconds} s: the write \
                         may or may not have been applied\r\n"
                    )
                } else if is_loading {
                    loading_text(shard)
                } else {
                    format!(
                        "-CLUSTERDOWN shard {shard} has had no leader within reach for \
                         {seconds} s; the command was not applied\r\n"
                    )
                }
            });
        }
    }
}

/// Converts a peer's reply into a local replica's `Answer` and the bytes of the reply.
fn to_answer(reply: Reply<'_>) -> (ShardId, Answer, &[u8]) {
    match reply {
        Reply::Written { shard, seq, epoch, outcome } => match outcome {
            WriteOutcome::Reply(bytes) => {
                (shard, Answer::Written { epoch, seq, reply: 0..bytes.len() }, bytes)
            }
            WriteOutcome::NotOwner => (shard, Answer::NotOwner { epoch, seq }, &[]),
            WriteOutcome::Fenced { min_incarnation } => {
                (shard, Answer::Fenced { epoch, seq, min_incarnation }, &[])
            }
        },
        Reply::Read { shard, epoch, read_id: id, outcome } => {
            let (reply, bytes) = match outcome {
                ReadOutcome::Reply(bytes) => (Some(0..bytes.len()), bytes),
                ReadOutcome::Refused => (None, &[][..]),
            };
            (shard, Answer::Read { id, epoch, reply }, bytes)
        }
        Reply::Refused { shard, epoch, from_seq, reason, .. } => {
            (shard, Answer::Refused { epoch, from_seq, reason }, &[])
        }
    }
}

fn loading_text(shard: ShardId) -> String {
    format!("-LOADING shard {shard} is loading its data; the command was not applied\r\n")
}

/// The error for a slot that the addressed shard does not own. This cannot happen while the slot
/// map is fixed, and a retry is safe.
pub(crate) const NOT_SERVED: &[u8] = b"-CLUSTERDOWN Hash slot not served\r\n";
