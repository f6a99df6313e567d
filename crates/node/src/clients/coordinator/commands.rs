//! A client's commands on their way through the coordinator, with the state that outlives a retry.

use flotilla_kv::ArgsBuf;
use flotilla_raft::Time;
use flotilla_shard::ShardId;

use super::gather::Gather;
use crate::clients::connection::WaitingClient;
use crate::clients::requests::{Request, RequestList};
use crate::context::Context;

/// Commands that scripts have called and that no single shard can answer, with their replies.
pub(crate) type Answers = Vec<(ArgsBuf, Vec<u8>)>;

/// One client's commands, which take effect atomically.
#[derive(Debug)]
pub(crate) struct Commands {
    pub(super) client: WaitingClient,
    pub(super) requests: RequestList,
    /// The shards in which the client watches keys.
    pub(super) watched: Vec<ShardId>,
    pub(super) gather: Gather,
    /// When the commands time out.
    pub(super) deadline: Time,
    /// Whether the shards lock their keys one at a time.
    pub(super) is_sequential: bool,
    pub(super) scripts: ScriptInput,
}

/// The input that earlier runs of the commands' scripts have lacked.
#[derive(Debug, Default)]
pub(super) struct ScriptInput {
    /// Undeclared keys, with their databases.
    pub(super) extra_keys: Vec<(u8, Vec<u8>)>,
    /// The results of whole-keyspace queries and of questions to this node.
    pub(super) answers: Answers,
    /// The number of restarts for undeclared keys or for questions.
    pub(super) restarts: u32,
    /// The number of restarts for whole-keyspace queries.
    pub(super) queries: u32,
}

impl Commands {
    /// Commands whose timeout begins now. `gather` has a part for each request.
    pub(crate) fn new(
        cx: &Context,
        client: WaitingClient,
        requests: RequestList,
        gather: Gather,
    ) -> Self {
        Self {
            client,
            requests,
            watched: Vec::new(),
            gather,
            deadline: cx.request_deadline(),
            is_sequential: false,
            scripts: ScriptInput::default(),
        }
    }

    /// Makes the commands depend on the client's watches in these shards.
    pub(crate) fn watching(self, watched: Vec<ShardId>) -> Self {
        Self { watched, ..self }
    }

    /// Lets the scripts use these undeclared keys, each with its database.
    pub(crate) fn with_extra_keys(mut self, keys: Vec<(u8, Vec<u8>)>) -> Self {
        self.scripts.extra_keys = keys;
        self
    }

    /// Adds replies that the scripts have lacked.
    pub(crate) fn add_answers(&mut self, answers: Answers) {
        self.scripts.answers.extend(answers);
    }

    /// The number of the watch that `shard` must check, or 0.
    pub(super) fn watch_in(&self, shard: ShardId) -> u64 {
        if self.watched.contains(&shard) { self.client.watch } else { 0 }
    }
}

/// The shards of the requests and the watches, sorted and without duplicates.
pub(crate) fn shards_of(requests: &[Request], watched: &[ShardId]) -> Vec<ShardId> {
    let mut shards: Vec<ShardId> = requests.iter().map(|request| request.shard).collect();
    shards.extend(watched);
    shards.sort_unstable();
    shards.dedup();
    shards
}
