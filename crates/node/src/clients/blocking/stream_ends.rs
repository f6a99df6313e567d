//! Resolves the `$` id of a blocking `XREAD`: the current end of the stream.
//!
//! The node replaces `$` with a concrete id before the client blocks. Otherwise each attempt would
//! find a new end, and the client would miss the entries added between two attempts.

use flotilla_kv::ArgsBuf;
use flotilla_kv::command::{stream_ends, with_args_replaced};
use flotilla_shard::{ShardId, slot_of};

use crate::clients::connection::RequestKind;
use crate::clients::requests::queue::Submission;
use crate::clients::requests::{BlockedRequest, ReplyTo, Requests, commands};
use crate::clients::shard_reply::bulk_in;
use crate::context::Context;

/// The `$` ids of a command, resolved or not.
#[derive(Debug, Default)]
pub(super) struct StreamEnds(Vec<StreamEnd>);

#[derive(Debug)]
struct StreamEnd {
    shard: ShardId,
    key: Vec<u8>,
    /// The argument index of the id.
    id_at: usize,
    id: Option<Vec<u8>>,
}

impl StreamEnds {
    /// Finds the `$` ids of a command.
    pub(super) fn of(cx: &Context, args: &ArgsBuf) -> Self {
        let ends = stream_ends(args.as_args()).into_iter().filter_map(|end| {
            let shard = cx.map.as_ref()?.owner(slot_of(end.key))?;
            Some(StreamEnd { shard, key: end.key.to_vec(), id_at: end.id_at, id: None })
        });
        Self(ends.collect())
    }

    /// Whether all ids are resolved.
    pub(super) fn are_resolved(&self) -> bool {
        self.0.iter().all(|end| end.id.is_some())
    }

    /// Records a shard's reply. Returns the rewritten command once all ids are resolved.
    pub(super) fn learn(&mut self, index: u32, reply: &[u8], args: &ArgsBuf) -> Option<ArgsBuf> {
        if let (Some(end), Some(id)) = (self.0.get_mut(index as usize), bulk_in(reply)) {
            end.id = Some(id.to_vec());
        }
        let ids = self.0.iter().map(|end| Some((end.id_at, end.id.as_deref()?)));
        let ids = ids.collect::<Option<Vec<_>>>()?;
        Some(with_args_replaced(args.as_args(), &ids))
    }

    /// Requests the ids for the blocked client `number`. The reads need the usual deadline, because
    /// a shard's reads time out in their order: a read without a deadline would keep all later
    /// reads waiting.
    pub(super) fn request(&self, cx: &Context, requests: &mut Requests, number: u64, database: u8) {
        for (end, index) in self.0.iter().zip(0..) {
            let reply_to = ReplyTo::Blocked { number, request: BlockedRequest::StreamEnd(index) };
            let (slot, args) = (slot_of(&end.key).0, commands::last_id(database, &end.key));
            let deadline = cx.request_deadline();
            let submission = Submission::single(slot, args, reply_to, deadline);
            requests.submit_own(end.shard, RequestKind::Read, submission);
        }
    }
}
