//! Whole-keyspace queries in scripts, such as `KEYS`.
//!
//! Such a query aborts the script without effect, as an undeclared key does. The node runs the
//! query on all shards and restarts the script with the result. The result therefore reflects the
//! state shortly before the script.

use flotilla_kv::ArgsBuf;
use flotilla_kv::command::{Merge, PartReply};
use flotilla_kv::entry::WHOLE_SHARD;
use flotilla_shard::ShardId;

use super::WaitingClient;
use super::computed::RetryState;
use crate::clients::Clients;
use crate::clients::coordinator::gather::Gather;
use crate::clients::plan::RequestList;
use crate::clients::requests::queue::{RequestKind, Submission};
use crate::clients::requests::refusals::is_refusal;
use crate::clients::requests::{CoordinatorRequest, ReplyTo};
use crate::clients::scripts::Answers;
use crate::context::Context;

/// A query sent to all shards, and the commands that wait for its result.
#[derive(Debug)]
pub(super) struct KeyspaceQuery {
    pub(super) args: ArgsBuf,
    pub(super) combine: Merge,
    /// One reply for each shard.
    replies: Vec<Option<Vec<u8>>>,
    commands: Option<SuspendedCommands>,
}

/// Commands that hold no locks, and are to begin or restart.
#[derive(Debug)]
pub(in crate::clients) struct SuspendedCommands {
    pub(super) client: WaitingClient,
    pub(super) requests: RequestList,
    pub(super) watched: Vec<ShardId>,
    pub(super) gather: Gather,
    pub(super) retry_state: RetryState,
}

impl KeyspaceQuery {
    /// Creates a query whose replies from the shards are merged by `combine`.
    pub(super) fn new(args: ArgsBuf, combine: Merge) -> Self {
        Self { args, combine, replies: Vec::new(), commands: None }
    }
}

impl Clients {
    /// Sends the query to all data shards.
    pub(super) fn query_all_shards(
        &mut self,
        cx: &mut Context,
        mut query: KeyspaceQuery,
        commands: SuspendedCommands,
    ) {
        let shards = cx.data_shards.clone();
        query.replies = vec![None; shards.len()];
        query.commands = Some(commands);
        let (number, deadline) = (self.requests.next_number(), cx.request_deadline());
        for (shard, part) in shards.into_iter().zip(0..) {
            let reply_to =
                ReplyTo::Coordinator { number, request: CoordinatorRequest::Query(part) };
            let args = query.args.clone();
            let submission =
                Submission { slot: WHOLE_SHARD, joined: false, args, reply_to, deadline };
            self.requests.submit_own(shard, RequestKind::Read, submission);
        }
        self.transactions.queries.insert(number, query);
    }

    /// Records a shard's reply, and restarts the commands after the last one.
    pub(super) fn on_query_reply(
        &mut self,
        cx: &mut Context,
        number: u64,
        part: u32,
        reply: &[u8],
    ) {
        let Some(query) = self.transactions.queries.get_mut(&number) else { return };
        query.replies[part as usize] = Some(reply.to_vec());
        if !is_refusal(reply) && !query.replies.iter().all(Option::is_some) {
            return;
        }
        let query = self.transactions.queries.remove(&number);
        let Some(KeyspaceQuery { args, combine, replies, commands: Some(commands) }) = query else {
            return;
        };
        if is_refusal(reply) {
            return self.answer_waiting(cx, &commands.client, &commands.watched, &[reply]);
        }
        let replies = replies.iter().flatten();
        let replies = replies.map(|reply| PartReply { reply, positions: &[] });
        let mut answer = Vec::new();
        combine.replies(&replies.collect::<Vec<_>>(), &mut answer);
        self.resume_computation(cx, commands, vec![(args, answer)]);
    }

    /// Restarts commands with the answers that their scripts lacked.
    pub(in crate::clients) fn resume_computation(
        &mut self,
        cx: &mut Context,
        mut commands: SuspendedCommands,
        answers: Answers,
    ) {
        commands.retry_state.known.extend(answers);
        self.begin_computation(cx, commands);
    }
}
