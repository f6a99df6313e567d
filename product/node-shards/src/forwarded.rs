//! Requests that other nodes have forwarded to the local leaders, and the replies to them.
//!
//! The origin's side is `node-requests/queue.rs`. A request that this node can't serve gets a
//! refusal, after which the origin resends in a new queue epoch. A malformed request is an error,
//! which closes the link.
//!
//! Invariant: a batch is parsed completely before it is staged. The leader copies the batch into a
//! log entry byte for byte, and all replicas rely on that one check (P12).

use flotilla_kv::args::Args;
use flotilla_kv::command::{Role, resolve};
use flotilla_kv::entry::{Chunk, LONE_BATCH_AT, Origin};
use flotilla_node_base::facts::Facts;
use flotilla_node_base::limits::FORWARDED_REPLY_BYTES_MAX;
use flotilla_node_io::Io;
use flotilla_node_io::transport::codec::{
    LinkError, ReadOutcome, Reply, ReplyEncoder, Request, Requests, WriteOutcome,
};
use flotilla_node_io::transport::peers::Peer;
use flotilla_raft::Time;
use flotilla_shard::{FEATURE_LEVEL, NodeId, ShardId};

use crate::leader::{LeaderRead, refuse};
use crate::leader_table::Leaders;
use crate::replicas::Replicas;
use crate::replies::{NO_WRITE, Replies, ShardAnswer, is_long_or_postponed};

/// An encoded batch of writes.
#[derive(Debug)]
pub struct EncodedBatch {
    /// The request queue's epoch.
    pub epoch: u64,
    /// Whether the batch is the first of its epoch.
    pub begins: bool,
    /// The sequence number of the first write.
    pub first_seq: u64,
    /// The number of writes.
    pub commands: usize,
    /// Whether the batch releases locks, and so may use the reserve of a full disk (P16).
    pub is_urgent: bool,
    /// The encoded batch.
    pub bytes: Vec<u8>,
}

/// Handles the requests that a peer has forwarded. Returns an error if they are malformed.
pub(super) fn on_requests(
    facts: &Facts,
    io: &mut Io,
    replicas: &mut Replicas,
    replies: &mut Replies,
    from: NodeId,
    body: &[u8],
    now: Time,
) -> Result<(), LinkError> {
    // Without a link, the sender's incarnation is unknown. The peer resends on its next link.
    let Some(sender) = io.peers.map.get(&from).and_then(Peer::origin) else {
        return Ok(());
    };
    // A confirming term holds for the reads of its shard that follow it in the packet.
    let mut confirming = None;
    for request in Requests::new(body) {
        match request? {
            Request::ConfirmingTerm { shard, confirming_term } => {
                confirming = Some((shard, confirming_term));
            }
            Request::Kill(kill) => io.notifications.kills.push((sender, kill)),
            Request::Writes { shard, chunk } => {
                let is_late = io.is_late(facts, from, now);
                on_writes(facts, replicas, replies, shard, chunk, sender, is_late)?;
            }
            Request::Read {
                shard,
                epoch,
                read_id: id,
                slot,
                generation,
                after_writes,
                is_alone,
                joined,
                sender: client,
                command,
            } => {
                let args = Args::parse(command)
                    .map_err(|_| LinkError::Value { field: "command of a read" })?;
                let read = LeaderRead {
                    origin: sender,
                    epoch,
                    id,
                    slot,
                    generation,
                    after_writes,
                    is_alone,
                    joined,
                    sender: client,
                    args: args.into(),
                    before: 0,
                    behind: None,
                    confirming_term: confirming
                        .filter(|(of, _)| *of == shard)
                        .map(|(_, confirming_term)| confirming_term),
                };
                on_read(facts, replicas, replies, shard, read);
            }
        }
    }
    Ok(())
}

/// Stages a forwarded write batch for this node to propose, or rejects it.
fn on_writes(
    facts: &Facts,
    replicas: &mut Replicas,
    replies: &mut Replies,
    shard: ShardId,
    bytes: &[u8],
    from: Origin,
    is_late: bool,
) -> Result<(), LinkError> {
    let wrong = LinkError::Value { field: "batch of a request queue" };
    let chunk = Chunk::parse(bytes).map_err(|_| wrong)?;
    let head = chunk.head();
    // A batch has commands, and a node forwards only the batches of its own present start.
    let Some(first) = chunk.commands().next().filter(|_| head.origin == from) else {
        return Err(wrong);
    };
    let epoch = head.epoch;
    let first_seq = first.seq;
    let commands = chunk.count();
    // A replica with an older program could not apply a command of a later feature level.
    let is_too_new =
        facts.level < FEATURE_LEVEL && chunk.commands().any(|it| is_of_later_level(facts, it.args));
    // The clients of a late batch may have written elsewhere since. The epoch's later writes are
    // refused too, since they must not overtake this batch.
    if is_too_new || is_late {
        if let Some(lead) = replicas.lead_mut(shard) {
            lead.refuse_epoch(from, epoch);
        }
        refuse(shard, from, epoch, first_seq, replies);
        return Ok(());
    }
    if let Some(lead) = replicas.lead_mut(shard) {
        // Only the first batch of an epoch lists the origin's pending writes.
        let begins = head.unsettled.is_some();
        // The spare room lets a long batch become an entry within this buffer.
        let mut bytes = Vec::with_capacity(bytes.len() + LONE_BATCH_AT);
        bytes.extend_from_slice(chunk.bytes());
        // On a full disk, the requests that end a transaction may use the log's reserve.
        let is_urgent = lead.is_refusing() && chunk.commands().any(|it| is_resolve(it.args));
        let chunk = EncodedBatch { epoch, begins, first_seq, commands, is_urgent, bytes };
        lead.stage_batch(shard, from, chunk, replies);
    } else {
        refuse(shard, from, epoch, first_seq, replies);
    }
    Ok(())
}

/// Queues a forwarded read for this node to serve, or rejects it.
fn on_read(
    facts: &Facts,
    replicas: &mut Replicas,
    replies: &mut Replies,
    shard: ShardId,
    read: LeaderRead,
) {
    if facts.level < FEATURE_LEVEL && is_of_later_level(facts, read.args.as_args()) {
        refuse(shard, read.origin, read.epoch, NO_WRITE, replies);
    } else if let Some(lead) = replicas.lead_mut(shard) {
        lead.queue_read(shard, read, replies);
    } else {
        refuse(shard, read.origin, read.epoch, NO_WRITE, replies);
    }
}

/// Queues a replica's answer for the node that has forwarded the request. `bytes` has the reply. If
/// the link `is_saturated`, a long reply to a read is postponed: the origin gets an empty reply,
/// and repeats the read later (P35).
#[inline]
pub(super) fn send_answer(
    io: &mut Io,
    leaders: &Leaders,
    shard: ShardId,
    (node, is_saturated): (NodeId, bool),
    answer: &ShardAnswer,
    bytes: &[u8],
) {
    // A refusal names the known leader, so that the origin can turn there at once.
    let (term, leader) = leaders.get(shard);
    let is_long = |reply: &std::ops::Range<usize>| is_long_or_postponed(reply.len());
    let is_postponed =
        is_saturated && matches!(answer, ShardAnswer::Read { reply: Some(it), .. } if is_long(it));
    let Some(outbox) = io.peers.outbox(node) else { return };
    let reply_bytes = |range: &std::ops::Range<usize>| -> &[u8] {
        if is_postponed {
            b""
        } else if range.len() > FORWARDED_REPLY_BYTES_MAX {
            b"-ERR the reply is too long to be sent between nodes: ask in smaller parts\r\n"
        } else {
            &bytes[range.clone()]
        }
    };
    let reply = match answer {
        ShardAnswer::Written { epoch, seq, reply } => Reply::Written {
            shard,
            epoch: *epoch,
            seq: *seq,
            outcome: WriteOutcome::Reply(reply_bytes(reply)),
        },
        ShardAnswer::NotOwner { epoch, seq } => {
            Reply::Written { shard, epoch: *epoch, seq: *seq, outcome: WriteOutcome::NotOwner }
        }
        ShardAnswer::Fenced { epoch, seq, min_incarnation } => {
            let min_incarnation = *min_incarnation;
            let outcome = WriteOutcome::Fenced { min_incarnation };
            Reply::Written { shard, epoch: *epoch, seq: *seq, outcome }
        }
        ShardAnswer::Read { id, epoch, reply } => Reply::Read {
            shard,
            epoch: *epoch,
            read_id: *id,
            outcome: reply
                .as_ref()
                .map_or(ReadOutcome::Refused, |range| ReadOutcome::Reply(reply_bytes(range))),
        },
        ShardAnswer::Refused { epoch, from_seq, reason } => Reply::Refused {
            shard,
            epoch: *epoch,
            from_seq: *from_seq,
            reason: *reason,
            leader,
            term: flotilla_raft::Term(term),
        },
    };
    ReplyEncoder::new(&mut outbox.replies).push(reply);
    outbox.close_full_bodies(false);
}

/// Returns the nodes whose links have no room for the long ones among these replies.
///
/// The node decides once, before it queues any of them. Otherwise the first parts of a command
/// could fill the link and postpone the last part, again in each attempt.
#[inline]
pub fn saturated_nodes(facts: &Facts, io: &Io, replies: &Replies) -> Vec<NodeId> {
    // No single reply is long unless all together are. An empty buffer must not count as a
    // postponed reply.
    if replies.have_room || !is_long_or_postponed(replies.bytes.len().max(1)) {
        return Vec::new();
    }
    io.peers.map.keys().copied().filter(|node| io.is_saturated(facts, *node)).collect()
}

/// Whether a command asks the deciding shard for a transaction's outcome.
fn is_resolve(args: Args<'_>) -> bool {
    resolve(args).is_ok_and(|spec| spec.role == Role::Resolve)
}

/// Whether a command needs a higher feature level than the cluster's, as known here. The forwarding
/// node has a newer cluster map, or is wrong; it must retry.
fn is_of_later_level(facts: &Facts, args: Args<'_>) -> bool {
    resolve(args).is_ok_and(|spec| spec.level_of(args) > facts.level)
}
