//! Ends requests: with a leader's reply, after a leader's refusal, or at their timeout.

use flotilla_kv::execute::MAX_REPLY_BYTES;
use flotilla_raft::Time;
use flotilla_shard::{Gate, ShardId};

use super::queue::{FailedRequest, Read, RequestQueue, Write};
use super::window::LONG_BYTES;
use super::{ReplyTo, Requests, errors};
use crate::context::Context;
use crate::event::ConnId;
use crate::shards::Shards;
use crate::shards::replica::Replica;
use crate::shards::replies::ShardAnswer;
use crate::transport::codec::{ReadOutcome, RefusalReason, Reply, WriteOutcome};

/// After a rejection a queue backs off for one to two times this long, microseconds.
const REFUSED_PAUSE_MICROS: u64 = 4_000;
/// The back-off while the leader loads its data. Also the least time that a request waits.
const LOADING_PAUSE_MICROS: u64 = 50_000;

/// A request that has ended without the shard's reply, and the error that replaces that reply.
pub(crate) struct Failure {
    pub(crate) request: FailedRequest,
    pub(crate) error: String,
}

/// The buffered replies of joined reads, with their destinations.
type JoinedReplies = Vec<(ReplyTo, Vec<u8>)>;

impl Requests {
    /// Removes and returns the write `seq`, whose reply has arrived.
    #[inline(always)]
    pub(crate) fn complete_write(
        &mut self,
        cx: &Context,
        shard: ShardId,
        seq: u64,
        now: Time,
    ) -> Option<Write> {
        let write = self.queues.get_mut(shard)?.complete_write(seq, now)?;
        if write.bytes() >= LONG_BYTES {
            let submitted_at =
                write.deadline.0.saturating_sub(cx.options.request_timeout_ms * 1_000);
            self.window.on_answer(write.bytes(), Time(submitted_at), now);
        }
        Some(write)
    }

    /// Removes the read `id`, whose reply has arrived in `epoch`. Returns the read, and the replies
    /// of the reads that were joined to it. A read that is joined to the next waits for that one.
    #[inline(always)]
    pub(crate) fn complete_read(
        &mut self,
        cx: &Context,
        shard: ShardId,
        (id, epoch): (u64, u64),
        reply: &[u8],
        now: Time,
    ) -> Option<(Read, JoinedReplies)> {
        let queue = self.queues.get_mut(shard)?;
        let Some(read) = queue.complete_read(id, epoch, now) else {
            queue.on_read_index(id, reply);
            return None;
        };
        queue.note_reply(reply.len());
        if read.joined {
            // An earlier leader serves the rest of a longer command from another state.
            let bytes_max = if cx.has(Gate::LargeValues) { usize::MAX } else { MAX_REPLY_BYTES };
            queue.keep(id, read, reply, bytes_max);
            return None;
        }
        Some((read, queue.take_buffered(id)))
    }

    /// Handles a leader's notice that a job executes a read of this node. A resend would discard
    /// the job's reply, and start the job anew.
    pub(crate) fn on_long_read(&mut self, cx: &Context, shard: ShardId) {
        if let Some(queue) = self.queues.get_mut(shard) {
            queue.postpone_resend(cx.request_deadline());
        }
    }

    /// Handles the leader's rejection of an epoch from `from_seq` on.
    ///
    /// A leader's load takes a while, so the requests that were certainly not applied then fail
    /// with `LOADING`. Requests that have just arrived wait for the next rejection, since the rest
    /// of their pipeline may still be in transit.
    pub(crate) fn on_refused(
        &mut self,
        cx: &mut Context,
        shard: ShardId,
        refusal: &ShardAnswer,
        now: Time,
    ) -> Vec<Failure> {
        let ShardAnswer::Refused { epoch, from_seq, reason } = *refusal else { return Vec::new() };
        let is_loading = reason == RefusalReason::Loading;
        let pause = if is_loading { LOADING_PAUSE_MICROS } else { REFUSED_PAUSE_MICROS };
        let pause = pause + cx.jitter(pause);
        let Some(queue) = self.queues.get_mut(shard) else { return Vec::new() };
        if reason == RefusalReason::Behind {
            // The shard serves the queue, in rounds of long replies.
            queue.postpone_timeouts(cx.request_deadline());
        }
        let mut failed = Vec::new();
        if reason == RefusalReason::DiskFull {
            queue.on_disk_full(epoch, from_seq, now, pause);
        } else if queue.on_refused(epoch, from_seq, now, pause) && is_loading {
            let until =
                now + (cx.options.request_timeout_ms * 1_000).saturating_sub(LOADING_PAUSE_MICROS);
            failed = queue.fail_unapplied(until);
            failed.append(&mut queue.fail_reads(until));
        }
        with_errors(failed, |_| errors::loading(shard))
    }

    /// Turns the logged reads for a leader whose disk is full into ordinary reads. Returns the
    /// client of each.
    pub(crate) fn read_without_log(&mut self, shard: ShardId) -> Vec<ConnId> {
        self.queues.get_mut(shard).map(RequestQueue::read_without_log).unwrap_or_default()
    }

    /// Fails the writes for a leader whose disk is full. Uncertain writes stay queued: only their
    /// session records show whether an earlier attempt was applied.
    pub(crate) fn fail_writes(&mut self, shard: ShardId) -> Vec<Failure> {
        let Some(queue) = self.queues.get_mut(shard) else { return Vec::new() };
        with_errors(queue.fail_unapplied(Time::NEVER), |_| errors::disk_full(shard))
    }

    /// Removes and returns a shard's reads.
    #[cfg(test)]
    pub(crate) fn take_reads(&mut self, shard: ShardId) -> Vec<FailedRequest> {
        self.queues.get_mut(shard).map(|queue| queue.fail_reads(Time::NEVER)).unwrap_or_default()
    }

    /// Fails a shard's requests that have timed out. A write that may have been applied gets
    /// `UNCERTAIN`; all other requests were provably not applied.
    pub(crate) fn expire(
        &mut self,
        cx: &Context,
        shards: &Shards,
        shard: ShardId,
        now: Time,
    ) -> Vec<Failure> {
        let Some(queue) = self.queues.get_mut(shard) else { return Vec::new() };
        let replica = shards.replicas.get(shard);
        queue.note_job(replica.and_then(Replica::job), now, cx.options.request_timeout_ms * 1_000);
        with_errors(queue.expire(now), |failed| {
            if failed.uncertain {
                errors::uncertain(cx, shard)
            } else if replica.is_some_and(Replica::is_loading) {
                errors::loading(shard)
            } else {
                errors::no_leader(cx, shard)
            }
        })
    }
}

pub(super) fn with_errors(
    failed: Vec<FailedRequest>,
    error: impl Fn(&FailedRequest) -> String,
) -> Vec<Failure> {
    failed.into_iter().map(|request| Failure { error: error(&request), request }).collect()
}

/// Converts a peer's reply into a `ShardAnswer` and the bytes of the reply; `None` if
/// the reply answers no request of a queue.
#[inline]
pub(crate) fn to_answer(reply: Reply<'_>) -> Option<(ShardId, ShardAnswer, &[u8])> {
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
