//! Resolves the `$` id of a blocking `XREAD`: the current end of the stream.
//!
//! The node replaces `$` with a concrete id before the client blocks. Otherwise each attempt would
//! find a new end, and the client would miss the entries added between two attempts.
//!
//! The node reads each stream's last id from its shard, and rewrites the command once it has all
//! ids. A command without `$` has no entry here, and counts as resolved.

use flotilla_kv::ArgsBuf;
use flotilla_kv::command::{stream_ends, with_args_replaced};
use flotilla_node_base::facts::Facts;
use flotilla_node_requests::queue::Submission;
use flotilla_node_requests::shard_reply::bulk_in;
use flotilla_node_requests::{BlockedRequest, ReplyTo, RequestKind, Requests, commands};
use flotilla_shard::slot_of;

/// The `$` ids of a command, resolved or not.
#[derive(Debug, Default)]
pub(super) struct StreamEnds(Vec<StreamEnd>);

#[derive(Debug)]
struct StreamEnd {
    key: Vec<u8>,
    /// The argument index of the id.
    id_at: usize,
    /// The stream's last id; `None` until the shard's reply.
    id: Option<Vec<u8>>,
    /// Whether the read was sent to the stream's present shard.
    is_asked: bool,
}

impl StreamEnds {
    /// Finds the `$` ids of a command.
    pub(super) fn of(args: &ArgsBuf) -> Self {
        let ends = stream_ends(args.as_args()).into_iter().map(|end| StreamEnd {
            key: end.key.to_vec(),
            id_at: end.id_at,
            id: None,
            is_asked: false,
        });
        Self(ends.collect())
    }

    /// Whether all ids are resolved.
    pub(super) fn are_resolved(&self) -> bool {
        self.0.iter().all(|end| end.id.is_some())
    }

    /// Records a shard's reply for the `$` at `index` in this list. Returns the rewritten command
    /// once all ids are resolved. A reply without an id changes nothing.
    pub(super) fn learn(&mut self, index: u32, reply: &[u8], args: &ArgsBuf) -> Option<ArgsBuf> {
        if let (Some(end), Some(id)) = (self.0.get_mut(index as usize), bulk_in(reply)) {
            end.id = Some(id.to_vec());
        }
        let ids = self.0.iter().map(|end| Some((end.id_at, end.id.as_deref()?)));
        let ids = ids.collect::<Option<Vec<_>>>()?;
        Some(with_args_replaced(args.as_args(), &ids))
    }

    /// Records that a stream has moved to another shard, which the next request asks.
    pub(super) fn on_moved(&mut self, index: u32) {
        if let Some(end) = self.0.get_mut(index as usize) {
            end.is_asked = false;
        }
    }

    /// Requests the ids for the blocked client `number`. The reads need the usual deadline, because
    /// a shard's reads time out in their order: a read without a deadline would keep all later
    /// reads waiting.
    pub(super) fn request(
        &mut self,
        facts: &Facts,
        requests: &mut Requests,
        number: u64,
        database: u8,
    ) {
        for (end, index) in self.0.iter_mut().zip(0..).filter(|(end, _)| !end.is_asked) {
            let Some(shard) = facts.map.as_ref().and_then(|map| map.owner_of(&end.key)) else {
                continue;
            };
            end.is_asked = true;
            let reply_to = ReplyTo::Blocked { number, request: BlockedRequest::StreamEnd(index) };
            let slot = slot_of(&end.key).0;
            let args = commands::last_id(database, &end.key);
            let deadline = facts.request_deadline();
            let submission = Submission::single(slot, args, reply_to, deadline);
            requests.submit_own(shard, RequestKind::Read, submission);
        }
    }
}
