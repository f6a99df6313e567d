//! One blocked client: its command, and its requests to the shards.
//!
//! This file sends the attempts and probes (`mod.rs`), and turns their replies into a [`Finding`],
//! from which `progress.rs` decides the next step.
//!
//! The requests carry the blocked client's number, not its reply slot. So an empty attempt does not
//! answer the client.

use flotilla_kv::command::{Family, Spec, found_nothing};
use flotilla_kv::{ArgsBuf, awaited_keys};
use flotilla_node_base::facts::Facts;
use flotilla_node_coordinator::WaitingClient;
use flotilla_node_io::transport::codec::BlockedId;
use flotilla_node_requests::queue::Submission;
use flotilla_node_requests::shard_reply::{KEYS_MOVED, KeyType, is_error, is_unreachable};
use flotilla_node_requests::{BlockedRequest, ReplyTo, Request, RequestKind, Requests};
use flotilla_raft::Time;
use flotilla_shard::{ShardId, slot_of};
use smallvec::SmallVec;

use super::progress::{Finding, Progress};
use super::stream_ends::StreamEnds;

/// A client in a blocking command.
#[derive(Debug)]
pub struct BlockedClient {
    /// The client's number, and its rank among the blocked clients of all nodes.
    pub(super) id: BlockedId,
    /// The handle for answering the client.
    pub(super) client: WaitingClient,
    pub(super) spec: &'static Spec,
    /// The command. Concrete ids replace its `$` ids once all are resolved.
    pub(super) args: ArgsBuf,
    /// The time of the timeout, if any.
    pub(super) until: Option<Time>,
    /// The shards that own the keys, ascending.
    pub(super) shards: SmallVec<ShardId, 4>,
    /// The command's `$` stream ids. The client registers only after they are resolved.
    pub(super) ends: StreamEnds,
    pub(super) progress: Progress,
}

impl BlockedClient {
    /// Creates a client that blocks without a timeout.
    pub(super) fn new(
        facts: &Facts,
        id: BlockedId,
        client: WaitingClient,
        spec: &'static Spec,
        args: ArgsBuf,
    ) -> Self {
        let ends = StreamEnds::of(&args);
        let progress = Progress::new();
        let mut it =
            Self { id, client, spec, args, until: None, shards: SmallVec::new(), ends, progress };
        it.shards = it.owners(facts);
        it
    }

    /// The shards that own the awaited keys now.
    pub(super) fn owners(&self, facts: &Facts) -> SmallVec<ShardId, 4> {
        let keys = awaited_keys(self.spec, self.args.as_args());
        let owners = keys.filter_map(|key| facts.map.as_ref()?.owner_of(key));
        let mut shards: SmallVec<ShardId, 4> = owners.collect();
        shards.sort_unstable();
        shards.dedup();
        shards
    }

    /// Reads the type of each awaited key, in the command's database.
    pub(super) fn send_probes(&mut self, facts: &Facts, requests: &mut Requests) {
        let reply_to = ReplyTo::Blocked { number: self.id.number, request: BlockedRequest::Probe };
        let command = self.args.as_args();
        let deadline = facts.request_deadline();
        for key in awaited_keys(self.spec, command) {
            let slot = slot_of(key);
            let Some(shard) = facts.map.as_ref().and_then(|map| map.owner_in(slot, key)) else {
                continue;
            };
            let args = ArgsBuf::from_slices(&[b"TYPE", key]).with_context_of(command);
            let submission = Submission::single(slot.0, args, reply_to, deadline);
            if requests.submit_own(shard, RequestKind::Read, submission) {
                self.progress.on_probe_sent();
            }
        }
    }

    /// Sends an attempt to the one shard that has all keys. Returns the attempt's number among this
    /// node's writes, if the leader must be told it. The leader reserves the keys for a woken
    /// client, and that number shows which write ends the reservation.
    pub(super) fn send_attempt(
        &self,
        facts: &Facts,
        requests: &mut Requests,
        request: Request,
    ) -> Option<u64> {
        let shard = request.shard;
        let slot = request.slot;
        let is_write = self.client.is_write;
        let reply_to =
            ReplyTo::Blocked { number: self.id.number, request: BlockedRequest::Attempt };
        let kind = if is_write { RequestKind::Write } else { RequestKind::Read };
        // A write that timed out might still remove an element, which no client would get.
        let deadline = if is_write { Time::NEVER } else { facts.request_deadline() };
        let args = request.into_args();
        let submission = Submission::single(slot, args, reply_to, deadline);
        let is_sent = requests.submit_own(shard, kind, submission);
        // Only a write has such a number.
        if !is_sent || !is_write {
            return None;
        }
        Some(requests.note_attempt(shard))
    }

    /// Classifies the reply to an attempt.
    pub(super) fn finding_of_attempt(&self, reply: &[u8]) -> Finding {
        finding(reply, !found_nothing(self.spec, reply))
    }

    /// Classifies the reply to a probe: only a value of the command's own type counts as data.
    pub(super) fn finding_of_probe(&self, reply: &[u8]) -> Finding {
        let awaited_type = match self.spec.family {
            Family::List => KeyType::List,
            Family::SortedSet => KeyType::SortedSet,
            _ => KeyType::Stream,
        };
        finding(reply, KeyType::of(reply) == awaited_type)
    }
}

/// Classifies a reply. `has_data` counts only if the reply is no error.
fn finding(reply: &[u8], has_data: bool) -> Finding {
    if reply == KEYS_MOVED {
        Finding::Moved
    } else if is_unreachable(reply) {
        Finding::Unreachable
    } else if is_error(reply) {
        Finding::Error
    } else if has_data {
        Finding::Data
    } else {
        Finding::Empty
    }
}
