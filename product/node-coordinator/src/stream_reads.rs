//! `XREAD` and `XREADGROUP` over several shards: one command per stream, with the replies joined.
//!
//! `XREAD` then is a cross-shard read like `MGET`. `XREADGROUP` must deliver nothing if any of its
//! streams returns an error. So the shards first lock the keys and report whether the group exists;
//! then the node commits either all commands or only the first one that fails.

use flotilla_kv::command::{StreamRead, StreamReads, stream_reads};
use flotilla_node_requests::shard_reply::ErrorCode;
use flotilla_node_requests::{Request, RequestList};
use flotilla_shard::{SlotMap, slot_of};

/// Splits requests that consist of a single cross-shard `XREAD` into one request per stream.
pub(super) fn split_xread(requests: &RequestList, map: &SlotMap) -> Option<RequestList> {
    let reads = split(requests).filter(|reads| reads.group.is_none())?;
    let request = |read: StreamRead| {
        let slot = slot_of(&read.key);
        Some(Request::whole(map.owner_in(slot, &read.key)?, slot.0, read.args))
    };
    reads.each.into_iter().map(request).collect()
}

/// Splits requests that consist of a single cross-shard read of streams; `None` for any others.
fn split(requests: &RequestList) -> Option<StreamReads> {
    let [request] = requests.as_slice() else { return None };
    if !request.spans_shards {
        return None;
    }
    stream_reads(request.args())
}

/// An `XREADGROUP` over several shards.
#[derive(Debug)]
pub(super) struct GroupRead {
    /// The name of the consumer group.
    group: Vec<u8>,
    /// One command for each stream.
    each: Vec<StreamRead>,
}

impl GroupRead {
    /// Recognizes requests that consist of a single cross-shard `XREADGROUP`.
    pub(super) fn of(requests: &RequestList) -> Option<Self> {
        let StreamReads { group, each } = split(requests)?;
        Some(Self { group: group?, each })
    }

    /// The two queries about a key. The second one fails if the key lacks the group.
    pub(super) fn key_queries<'a>(&'a self, key: &'a [u8]) -> [Vec<&'a [u8]>; 2] {
        [vec![b"EXISTS", key], vec![b"XPENDING", key, &self.group, b"-", b"+", b"1"]]
    }

    /// The reads to commit: the first one that will fail, or else all.
    pub(super) fn to_commit(&self, lacks_group: impl Fn(&[u8]) -> bool) -> &[StreamRead] {
        let failing = self.each.iter().find(|read| !read.is_id_valid || lacks_group(&read.key));
        failing.map_or(&self.each, std::slice::from_ref)
    }
}

/// Whether the reply to a query says that the key is no stream or lacks the group.
pub(super) fn is_without_group(reply: &[u8]) -> bool {
    matches!(ErrorCode::of(reply), Some(ErrorCode::NoGroup | ErrorCode::WrongType))
}
