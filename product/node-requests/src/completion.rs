//! Ends requests: with a leader's reply, after a leader's refusal, or at their timeout.
//!
//! `node/replies.rs` calls these methods, and delivers the results to the requests' owners.
//! `queue/completion.rs` removes the requests; this module chooses the pauses and the errors.
//!
//! Invariant: an error tells the truth about a write (P7). A write that some log may have gets
//! `UNCERTAIN`, and only at its timeout. Every other error says that the write was not applied and
//! never will be, so a client may repeat the write.

use flotilla_node_base::event::ConnId;
use flotilla_node_base::facts::Facts;
use flotilla_node_io::Io;
use flotilla_node_io::transport::codec::{ReadOutcome, RefusalReason, Reply, WriteOutcome};
use flotilla_node_shards::Shards;
use flotilla_node_shards::replica::Replica;
use flotilla_node_shards::replies::ShardAnswer;
use flotilla_raft::Time;
use flotilla_shard::ShardId;

use super::queue::{FailedRequest, Read, RequestQueue, Write};
use super::window::LONG_BYTES;
use super::{ReplyTo, Requests, errors};

/// After a refusal a queue backs off for one to two times this long, microseconds.
const REFUSED_PAUSE_MICROS: u64 = 4_000;
/// The back-off while the leader loads its data. A request also waits at least this long before it
/// gets `LOADING`.
const LOADING_PAUSE_MICROS: u64 = 50_000;

/// A request that has ended without the shard's reply, and the error that replaces that reply.
pub struct Failure {
    /// The request that has failed.
    pub request: FailedRequest,
    /// The whole reply in RESP.
    pub error: String,
}

/// The buffered replies of joined reads, with their destinations.
type JoinedReplies = Vec<(ReplyTo, Vec<u8>)>;

impl Requests {
    /// Removes and returns the write `seq`, whose reply has arrived. Returns `None` if the write
    /// has ended already: by an earlier copy of the reply, or by its timeout.
    #[inline(always)]
    pub fn complete_write(
        &mut self,
        facts: &Facts,
        shard: ShardId,
        seq: u64,
        now: Time,
    ) -> Option<Write> {
        let write = self.queues.get_mut(shard)?.complete_write(seq, now)?;
        if write.bytes() >= LONG_BYTES {
            // A write knows only its deadline, which is one request timeout after its submission.
            let submitted_at =
                write.deadline.0.saturating_sub(facts.options.request_timeout_ms * 1_000);
            self.window.on_answer(write.bytes(), Time(submitted_at), now);
        }
        Some(write)
    }

    /// Removes the read `id`, whose reply has arrived in `epoch`. Returns the read, and the replies
    /// of the earlier reads that were joined to it.
    ///
    /// Returns `None` if there is nothing to deliver: the reply is outdated, or is a read index, or
    /// the read is joined to the next and waits for that one.
    #[inline(always)]
    pub fn complete_read(
        &mut self,
        shard: ShardId,
        (id, epoch): (u64, u64),
        reply: &[u8],
        now: Time,
    ) -> Option<(Read, JoinedReplies)> {
        let queue = self.queues.get_mut(shard)?;
        let Some(read) = queue.complete_read(id, epoch, now) else {
            // A request for a read index has an id like a read, but is no pending read.
            queue.on_read_index(id, reply);
            return None;
        };
        queue.note_reply(reply.len());
        if read.joined {
            queue.keep(id, read, reply);
            return None;
        }
        Some((read, queue.take_buffered(id)))
    }

    /// Handles a leader's notice that a job executes a read of this node. A resend would discard
    /// the job's reply, and start the job anew.
    pub fn on_long_read(&mut self, facts: &Facts, shard: ShardId) {
        if let Some(queue) = self.queues.get_mut(shard) {
            queue.postpone_resend(facts.request_deadline());
        }
    }

    /// Handles a leader's refusal of an epoch: the queue pauses, and then resends its requests.
    /// Returns the requests that fail instead.
    ///
    /// A leader's load takes a while, so the requests that were certainly not applied then fail
    /// with `LOADING`. Requests that have just arrived wait for the next refusal, since the rest of
    /// their pipeline may still be in transit.
    pub fn on_refused(
        &mut self,
        facts: &Facts,
        io: &mut Io,
        shard: ShardId,
        refusal: &ShardAnswer,
        now: Time,
    ) -> Vec<Failure> {
        let ShardAnswer::Refused { epoch, from_seq, reason } = *refusal else { return Vec::new() };
        let is_loading = reason == RefusalReason::Loading;
        let pause = if is_loading { LOADING_PAUSE_MICROS } else { REFUSED_PAUSE_MICROS };
        let pause = pause + io.jitter(pause);
        let Some(queue) = self.queues.get_mut(shard) else { return Vec::new() };
        if reason == RefusalReason::Behind {
            // The shard has ended the epoch to bound its memory. The queue makes progress, in
            // several epochs, so its requests must not time out.
            queue.postpone_timeouts(facts.request_deadline());
        }
        let mut failed = Vec::new();
        if reason == RefusalReason::DiskFull {
            // The next flush of the queues fails the writes, through `fail_writes`.
            queue.on_disk_full(epoch, from_seq, now, pause);
        } else if queue.on_refused(epoch, from_seq, now, pause) && is_loading {
            // The requests that have waited for `LOADING_PAUSE_MICROS` are due by this time.
            let until = now
                + (facts.options.request_timeout_ms * 1_000).saturating_sub(LOADING_PAUSE_MICROS);
            failed = queue.fail_unapplied(until);
            failed.append(&mut queue.fail_reads(until));
        }
        with_errors(failed, |_| errors::loading(shard))
    }

    /// Notes that a write to this shard has had a long reply.
    #[cold]
    pub fn on_long_write_reply(&mut self, shard: ShardId, now: Time) {
        if let Some(queue) = self.queues.get_mut(shard) {
            queue.on_long_write_reply(now);
        }
    }

    /// Holds a shard's next writes back after a long reply, while the node `lacks_room` for more. A
    /// node can't drop the reply to a write and ask again, as it does for a read (P35).
    #[inline]
    pub fn pause_for_readers(
        &mut self,
        shard: ShardId,
        now: Time,
        lacks_room: impl FnOnce() -> bool,
    ) {
        if let Some(queue) = self.queues.get_mut(shard) {
            queue.pause_for_readers(now, REFUSED_PAUSE_MICROS, lacks_room);
        }
    }

    /// Turns the logged reads for a leader whose disk is full into ordinary reads. Returns the
    /// client of each, whose counts of open requests the caller must correct.
    pub fn read_without_log(&mut self, shard: ShardId) -> Vec<ConnId> {
        self.queues.get_mut(shard).map_or_default(RequestQueue::read_without_log)
    }

    /// Fails the writes for a leader whose disk is full. Uncertain writes stay queued: only their
    /// session records show whether an earlier attempt was applied.
    pub fn fail_writes(&mut self, shard: ShardId) -> Vec<Failure> {
        let Some(queue) = self.queues.get_mut(shard) else { return Vec::new() };
        with_errors(queue.fail_unapplied(Time::NEVER), |_| errors::disk_full(shard))
    }

    /// Removes and returns a shard's reads.
    pub fn take_reads(&mut self, shard: ShardId) -> Vec<FailedRequest> {
        self.queues.get_mut(shard).map_or_default(|queue| queue.fail_reads(Time::NEVER))
    }

    /// Fails a shard's requests that have timed out. A write that may have been applied gets
    /// `UNCERTAIN`; all other requests were provably not applied.
    pub fn expire(
        &mut self,
        facts: &Facts,
        shards: &Shards,
        shard: ShardId,
        now: Time,
    ) -> Vec<Failure> {
        let Some(queue) = self.queues.get_mut(shard) else { return Vec::new() };
        let replica = shards.replicas.get(shard);
        // The leader probably runs the same entry as a job, and answers nothing meanwhile.
        queue.note_job(
            replica.and_then(Replica::job),
            now,
            facts.options.request_timeout_ms * 1_000,
        );
        with_errors(queue.expire(now), |failed| {
            if failed.uncertain {
                errors::uncertain(facts, shard)
            } else if replica.is_some_and(Replica::is_loading) {
                errors::loading(shard)
            } else {
                errors::no_leader(facts, shard)
            }
        })
    }
}

/// Gives each failed request its error reply.
pub(super) fn with_errors(
    failed: Vec<FailedRequest>,
    error: impl Fn(&FailedRequest) -> String,
) -> Vec<Failure> {
    failed.into_iter().map(|request| Failure { error: error(&request), request }).collect()
}

/// Converts a peer's reply into a `ShardAnswer` and the bytes of the reply; `None` if
/// the reply answers no request of a queue.
#[inline]
pub fn to_answer(reply: Reply<'_>) -> Option<(ShardId, ShardAnswer, &[u8])> {
    Some(match reply {
        Reply::Busy(_) | Reply::Killed(..) => return None,
        Reply::Written { shard, seq, epoch, outcome } => match outcome {
            WriteOutcome::Reply(bytes) => {
                (shard, ShardAnswer::Written { epoch, seq, reply: 0..bytes.len() }, bytes)
            }
            WriteOutcome::NotOwner => (shard, ShardAnswer::NotOwner { epoch, seq }, &[]),
            WriteOutcome::Fenced { min_incarnation } => {
                (shard, ShardAnswer::Fenced { epoch, seq, min_incarnation }, &[])
            }
        },
        Reply::Read { shard, epoch, read_id: id, outcome } => {
            let (reply, bytes) = match outcome {
                ReadOutcome::Reply(bytes) => (Some(0..bytes.len()), bytes),
                ReadOutcome::Refused => (None, &[][..]),
            };
            (shard, ShardAnswer::Read { id, epoch, reply }, bytes)
        }
        Reply::Refused { shard, epoch, from_seq, reason, .. } => {
            (shard, ShardAnswer::Refused { epoch, from_seq, reason }, &[])
        }
    })
}
