//! A planned request, before it enters its shard's queue.
//!
//! `node-clients/plan.rs` turns a command into these requests, by the node's slot map. They go into
//! the queues, or to the coordinator if they concern several shards.

use flotilla_kv::args::{Args, ArgsBuf};
use flotilla_shard::ShardId;
use smallvec::SmallVec;

/// One request to one shard.
#[derive(Clone, Debug)]
pub struct Request {
    /// The shard that gets the request.
    pub shard: ShardId,
    /// The slot of the first key, or [`flotilla_kv::entry::WHOLE_SHARD`] without keys.
    pub slot: u16,
    args: ArgsBuf,
    /// The positions of the request's keys in the whole command, if their order matters.
    pub positions: Vec<u32>,
    /// Whether the command also has keys in other shards and cannot be split. Only the coordinator
    /// can run such a request.
    pub spans_shards: bool,
}

/// The requests of one command.
pub type RequestList = SmallVec<Request, 1>;

impl Request {
    /// A request for an unsplit command.
    pub fn whole(shard: ShardId, slot: u16, args: ArgsBuf) -> Self {
        Self { shard, slot, args, positions: Vec::new(), spans_shards: false }
    }

    /// The command.
    pub fn args(&self) -> Args<'_> {
        self.args.as_args()
    }

    /// Consumes the request and returns the command.
    pub fn into_args(self) -> ArgsBuf {
        self.args
    }
}

/// For each request, the positions of its keys in the whole command.
pub fn positions_of(requests: &[Request]) -> Vec<Vec<u32>> {
    requests.iter().map(|request| request.positions.clone()).collect()
}
