//! Whole-keyspace queries in scripts, such as `KEYS`.
//!
//! Such a query aborts the script without effect, as an undeclared key does. The node runs the
//! query on all shards and restarts the script with the result. The result therefore reflects the
//! state shortly before the script.

use flotilla_kv::ArgsBuf;
use flotilla_kv::command::{Combine, PartReply};
use flotilla_kv::entry::WHOLE_SHARD;
use flotilla_shard::ShardId;

use super::Waiting;
use super::computed::Terms;
use crate::clients::Clients;
use crate::clients::callers::OpenRequests;
use crate::clients::gather::Gather;
use crate::clients::plan::Requests;
use crate::clients::refusals::is_refusal;
use crate::clients::requests::stream::{Ask, ReplyTo, Way};
use crate::context::Context;

/// A query sent to all shards, and the commands that wait for its result.
#[derive(Debug)]
pub(super) struct Question {
    pub(super) args: ArgsBuf,
    pub(super) combine: Combine,
    /// One reply for each shard.
    replies: Vec<Option<Vec<u8>>>,
    commands: Option<Waits>,
}

/// Commands to restart.
#[derive(Debug)]
pub(super) struct Waits {
    pub(super) client: Waiting,
    pub(super) requests: Requests,
    pub(super) watched: Vec<ShardId>,
    pub(super) gather: Gather,
    pub(super) terms: Terms,
}

impl Question {
    /// Creates a query whose replies from the shards are merged by `combine`.
    pub(super) fn new(args: ArgsBuf, combine: Combine) -> Self {
        Self { args, combine, replies: Vec::new(), commands: None }
    }
}

impl Clients {
    /// Sends the query to all data shards.
    pub(super) fn ask_all_shards(&mut self, cx: &mut Context, mut it: Question, commands: Waits) {
        let shards = cx.data_shards.clone();
        it.replies = vec![None; shards.len()];
        it.commands = Some(commands);
        self.last_seq += 1;
        let (number, deadline) = (self.last_seq, cx.hold_until());
        for (shard, part) in shards.into_iter().zip(0..) {
            let Some(stream) = self.streams.get_mut(shard) else { continue };
            let reply_to = ReplyTo::Transaction { number, shard, part };
            let args = it.args.clone();
            let ask = Ask { slot: WHOLE_SHARD, joined: false, args, reply_to, deadline };
            stream.ask(Way::Read, ask, &mut OpenRequests::default(), &mut self.last_seq);
        }
        self.transactions.questions.insert(number, it);
    }

    /// Records a shard's reply, and restarts the commands after the last one.
    pub(super) fn on_question_reply(
        &mut self,
        cx: &mut Context,
        number: u64,
        part: u32,
        reply: &[u8],
    ) {
        let Some(it) = self.transactions.questions.get_mut(&number) else { return };
        it.replies[part as usize] = Some(reply.to_vec());
        if !is_refusal(reply) && !it.replies.iter().all(Option::is_some) {
            return;
        }
        let it = self.transactions.questions.remove(&number);
        let Some(Question { args, combine, replies, commands: Some(commands) }) = it else {
            return;
        };
        let Waits { client, requests, watched, gather, mut terms } = commands;
        if is_refusal(reply) {
            return self.answer_waiting(cx, &client, &watched, &[reply.to_vec()]);
        }
        let replies = replies.iter().flatten();
        let replies = replies.map(|reply| PartReply { reply, positions: &[] });
        let mut answer = Vec::new();
        combine.replies(&replies.collect::<Vec<_>>(), &mut answer);
        terms.known.push((args, answer));
        self.begin_computation(cx, client, (requests, &watched), gather, terms);
    }
}
