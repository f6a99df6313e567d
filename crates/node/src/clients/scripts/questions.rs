//! The questions of scripts: node-local commands such as `INFO`, which no shard can answer.
//!
//! A run that asks has no effect. The client's node executes the commands, and the script begins
//! anew with their replies.

use flotilla_kv::ArgsBuf;
use flotilla_kv::command::resolve;

use super::ScriptJob;
use super::setting::receivers;
use crate::clients::Clients;
use crate::clients::connection::Queued;
use crate::clients::coordinator::Commands;
use crate::clients::coordinator::gather::Gather;
use crate::cluster::Cluster;
use crate::context::Context;
use crate::event::{ConnId, Now};
use crate::shards::Shards;
use crate::transport::codec::Topic;

const CLIENT_IS_GONE: &[u8] = b"-ERR the script's client has closed its connection\r\n";

/// Scripts that wait for this node's replies.
#[derive(Debug)]
pub(super) struct Asking {
    conn: ConnId,
    questions: Vec<ArgsBuf>,
    asker: Asker,
}

/// The commands that begin anew with the replies.
#[derive(Debug)]
pub(in crate::clients) enum Asker {
    /// Commands that run in their shard.
    InShard(Box<(ScriptJob, Gather)>),
    /// Commands that run on this node, on borrowed values.
    OnNode(Box<Commands>),
}

impl Clients {
    /// Queues the questions of a client's scripts for the next pass of this turn.
    pub(in crate::clients) fn ask_node(
        &mut self,
        conn: ConnId,
        questions: Vec<ArgsBuf>,
        asker: Asker,
    ) {
        self.scripts.asking.push(Asking { conn, questions, asker });
        self.connections.wake(conn);
    }

    /// Answers the queued questions, and restarts their scripts.
    #[inline]
    pub(crate) fn answer_scripts(
        &mut self,
        cx: &mut Context,
        shards: &mut Shards,
        cluster: &mut Cluster,
        now: Now,
    ) {
        while let Some(Asking { conn, questions, asker }) = self.scripts.asking.pop() {
            let answer = |question: ArgsBuf| {
                let reply = self.reply_to_script(cx, shards, cluster, conn, &question, now);
                (question, reply.unwrap_or_else(|| CLIENT_IS_GONE.to_vec()))
            };
            let answers = questions.into_iter().map(answer).collect();
            match asker {
                Asker::OnNode(mut commands) => {
                    commands.add_answers(answers);
                    self.begin_computation(cx, *commands);
                }
                Asker::InShard(waiting) => {
                    let (mut job, gather) = *waiting;
                    job.answers.extend(answers);
                    self.resend_scripts(cx, shards, conn, job, gather);
                }
            }
        }
    }

    /// Executes a node-local command for a client's script, which has checked the permissions.
    fn reply_to_script(
        &mut self,
        cx: &mut Context,
        shards: &mut Shards,
        cluster: &mut Cluster,
        conn: ConnId,
        question: &ArgsBuf,
        now: Now,
    ) -> Option<Vec<u8>> {
        let args = question.as_args();
        let Ok(spec) = resolve(args) else {
            // Only the question for a channel's receivers is no whole command.
            let is_sharded = args.name() == Some(b"SPUBLISH");
            let topic = if is_sharded { Topic::ShardChannel } else { Topic::Channel };
            return Some(receivers(&self.channels, topic, args.get(1)?));
        };
        // The client's next command may be decoded already.
        let client = &mut self.connections.get_mut(conn)?.client;
        let next = (client.timed_command().spec?, ArgsBuf::from(client.args()));
        client.put_command(Queued { spec, args: question.clone(), denied: None });
        let answered = self.answer_local(cx, shards, cluster, conn, spec, now);
        let client = &mut self.connections.get_mut(conn)?.client;
        client.put_command(Queued { spec: next.0, args: next.1, denied: None });
        answered.map(|(_, reply)| reply)
    }
}
