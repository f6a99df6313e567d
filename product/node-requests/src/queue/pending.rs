//! The types of a queue's requests: submitted, queued, sent and failed.
//!
//! A [`Submission`] becomes a [`Write`] if it goes through the shard's log, and otherwise a
//! [`Read`]. Either stays in its queue until its reply arrives, or ends as a [`FailedRequest`].
//! `queue.rs` has the rules.

use flotilla_kv::args::{Args, ArgsBuf};
use flotilla_raft::Time;

use crate::{BlockedRequest, CoordinatorRequest, ReplyTo, RequestKind};

/// A pending request for the log: a write or a logged read.
#[derive(Debug)]
pub struct Write {
    /// The sequence number among all writes of this origin. A resend keeps the number, so the shard
    /// applies the write once.
    pub(crate) seq: u64,
    /// The command's slot, or [`flotilla_kv::entry::WHOLE_SHARD`].
    pub(crate) slot: u16,
    /// The shard's generation in the slot map by which the request was routed. The shard refuses
    /// the request if keys have moved since.
    pub generation: u32,
    /// Whether this write and the next are applied atomically.
    pub(crate) joined: bool,
    /// The command.
    pub args: ArgsBuf,
    /// The destination of the reply.
    pub reply_to: ReplyTo,
    /// When the request times out.
    pub(crate) deadline: Time,
    /// Estimated bytes that the command creates beyond its arguments, as `SETRANGE` does.
    pub(super) padding: usize,
    /// Whether an earlier attempt has ended without a reply or a refusal, and so may be in a log.
    /// An urgent write that overtakes others gets this mark as soon as the write leaves.
    pub(super) uncertain: bool,
    /// Whether the request is a logged read.
    pub(super) is_read: bool,
}

impl Write {
    /// Whether an attempt before the last one may be in the log.
    pub fn is_uncertain(&self) -> bool {
        self.uncertain
    }

    /// The length of the command, bytes.
    pub(crate) fn bytes(&self) -> usize {
        self.args.as_args().bytes().len()
    }

    /// Whether the request never times out.
    pub(crate) fn has_no_deadline(&self) -> bool {
        self.deadline == Time::NEVER
    }

    /// Whether the request releases locks for recovery, and so is sent even if the leader's disk is
    /// full.
    pub(super) fn is_urgent(&self) -> bool {
        matches!(self.reply_to, ReplyTo::Coordinator { request: CoordinatorRequest::Recovery, .. })
    }

    /// Whether the request is the attempt of a blocked client. An attempt is a batch of its own, so
    /// that the leader can put the attempt first (P17).
    #[inline]
    pub(super) fn is_attempt(&self) -> bool {
        matches!(self.reply_to, ReplyTo::Blocked { request: BlockedRequest::Attempt, .. })
    }

    /// Returns the request's execution path.
    pub fn kind(&self) -> RequestKind {
        if self.is_read { RequestKind::LoggedRead } else { RequestKind::Write }
    }

    /// Fails the request without a reply from the shard. `may_be_applied` says whether a log may
    /// have the request.
    pub fn failed(self, may_be_applied: bool) -> FailedRequest {
        let kind = self.kind();
        // A logged read has no effect, so its client may safely repeat it.
        let uncertain = may_be_applied && !self.is_read;
        FailedRequest { reply_to: self.reply_to, uncertain, kind, args: self.args }
    }
}

/// An unanswered read.
#[derive(Debug)]
pub struct Read {
    /// The command's slot, or [`flotilla_kv::entry::WHOLE_SHARD`].
    pub slot: u16,
    /// See [`Write::generation`].
    pub generation: u32,
    /// Whether this read and the next are served from the same state.
    pub joined: bool,
    /// The seq of the connection's last open write in this shard when the read arrived, or 0. The
    /// read must see that write.
    pub after_seq: u64,
    /// Whether the read is a client's, and follows no open read of that client in this shard.
    pub is_alone: bool,
    /// The command.
    pub args: ArgsBuf,
    /// The destination of the reply.
    pub reply_to: ReplyTo,
    /// When the request times out.
    pub deadline: Time,
}

impl Read {
    /// Fails the read without a reply from the shard.
    pub fn failed(self) -> FailedRequest {
        FailedRequest {
            reply_to: self.reply_to,
            uncertain: false,
            kind: RequestKind::Read,
            args: self.args,
        }
    }
}

/// A request of a client or of the node itself, as submitted to a queue.
#[derive(Debug)]
pub struct Submission {
    /// The command's slot, or [`flotilla_kv::entry::WHOLE_SHARD`].
    pub slot: u16,
    /// Whether the next request belongs to the same command; both are then executed atomically.
    pub joined: bool,
    /// The command.
    pub args: ArgsBuf,
    /// The destination of the reply.
    pub reply_to: ReplyTo,
    /// When the request times out.
    pub deadline: Time,
}

impl Submission {
    /// A request that is not joined to the next.
    #[inline]
    pub fn single(slot: u16, args: ArgsBuf, reply_to: ReplyTo, deadline: Time) -> Self {
        Self { slot, joined: false, args, reply_to, deadline }
    }
}

/// A read as it is sent.
#[derive(Debug)]
pub struct ReadToSend<'a> {
    /// The read's number in this queue.
    pub id: u64,
    /// The command's slot.
    pub(crate) slot: u16,
    /// See [`Write::generation`].
    pub(crate) generation: u32,
    /// Whether the read must see the writes sent before it in this epoch.
    pub(crate) after_writes: bool,
    /// Whether the read may overtake the reads of its sender that wait for a job.
    pub(crate) is_alone: bool,
    /// Whether this read and the next are served from the same state.
    pub(crate) joined: bool,
    /// The client's hash, from [`ReplyTo::sender`].
    pub(crate) sender: u8,
    /// The command.
    pub(crate) args: Args<'a>,
}

/// A request that failed without a reply from the shard.
#[derive(Debug)]
pub struct FailedRequest {
    /// The destination of the reply.
    pub reply_to: ReplyTo,
    /// Whether the request is a write that may have been applied.
    pub(crate) uncertain: bool,
    /// The request's execution path.
    pub kind: RequestKind,
    /// The command.
    pub args: ArgsBuf,
}
