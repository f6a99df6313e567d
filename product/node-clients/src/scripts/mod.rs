//! Scripts and functions: `EVAL`, `FCALL` and their variants.
//!
//! The [`catalog`] resolves a call into its script, and [`plan`] picks the shard. A script whose
//! keys are all in one shard runs on every replica of that shard, as one command of the log (P16);
//! a [`job`] or a [`pipelined`] call follows such a run. A script without declared keys first tries
//! the shard that ran it last. The [`coordinator`](flotilla_node_coordinator) runs a cross-shard
//! script, on values that the other shards lend. If the shard finds that a script lacks something,
//! the script has no effect and this node restarts it:
//!
//! | the script | is |
//! |---|---|
//! | is not cached in the shard | resent with its text |
//! | calls node-local commands such as `INFO` | resent with this node's replies |
//! | declares no keys, and uses those of one other shard | sent to that shard |
//! | uses locked keys or keys of several shards | passed to the coordinator |
//!
//! A restart runs the same script as the first run, also if a client has since replaced or deleted
//! that script: the call is concurrent with that change (P19).
//!
//! The client waits for the reply of a script that may need a restart; other scripts are pipelined
//! like any write ([`history`]). If a pipelined script does need a restart and has commands behind
//! it, the client gets an error. A script is never pipelined in that way if its runs or its text
//! ([`key_names`]) show undeclared keys. Once it has a record of staying in its shard, its calls
//! form *batches*. If one call of a batch needs a restart or reaches a limit, the shard undoes the
//! batch, and the calls run one by one.
//!
//! No Lua runs in this part. `eval.rs` calls it on the event loop, and carries out the [`Outcome`].
//!
//! Invariant: a job restarts only after a run that has had no effect. So a call takes effect at
//! most once.

mod catalog;
mod encoder;
mod environment;
mod history;
mod job;
mod key_names;
pub mod kills;
mod pipelined;
mod plan;
mod read_only;

use std::collections::VecDeque;

use flotilla_kv::command::{Route, ScriptVerb, Spec};
use flotilla_kv::{Args, ArgsBuf};
use flotilla_node_base::event::ConnId;
use flotilla_node_base::id_map::{IdHashMap, IdMap};
use flotilla_node_coordinator::{Commands, FetchedReplies};
use flotilla_node_requests::shard_reply::KEYS_MOVED;
use flotilla_node_requests::{Intent, ReplyTo, Requests};
use flotilla_node_shards::Shards;

use crate::connection::Connections;
use crate::metadata::stored_metadata;
use catalog::Catalog;
pub(crate) use environment::NodeView;
use history::History;
use job::Restart;
pub(crate) use job::{Finished, Job};
pub(crate) use kills::Kills;
use pipelined::PipelinedCall;
pub(crate) use plan::{Pipelining, PlannedCall, ScriptCommands, TransactionScripts};

/// A node's scripts, and the calls that are under way in the shards.
#[derive(Debug, Default)]
pub(crate) struct Scripts {
    catalog: Catalog,
    history: History,
    /// The jobs that wait for their shard's replies, by the number of their run.
    running: IdHashMap<u64, Box<Job>>,
    /// The same for the pipelined calls.
    pipelined: IdHashMap<u64, Box<PipelinedCall>>,
    /// The number of the newest run.
    last_run: u64,
    /// The jobs that wait for the next pass, with the commands that this node must answer first.
    node_calls: Vec<NodeCalls>,
    /// The calls of batches that were split, each behind its client's running call.
    behind: IdMap<ConnId, VecDeque<Box<Job>>>,
}

/// The lower layers of the node, borrowed for one call.
pub(crate) struct Env<'a> {
    pub(crate) view: NodeView<'a>,
    pub(crate) requests: &'a mut Requests,
    pub(crate) connections: &'a mut Connections,
}

/// Work for other parts of the node.
#[derive(Debug)]
#[must_use]
pub(crate) enum Outcome {
    /// The job has ended, and its client gets the replies.
    Finished(Finished),
    /// The coordinator must run the job's commands.
    Relocated(Commands),
}

/// Node-local commands that scripts have called. No shard can answer such a command, so the run has
/// had no effect. The client's node executes the commands, and the scripts restart.
#[derive(Debug)]
pub(crate) struct NodeCalls {
    pub(crate) conn: ConnId,
    pub(crate) commands: Vec<ArgsBuf>,
    pub(crate) suspended: Suspended,
}

/// Commands that restart once the node has replied to their scripts.
#[derive(Debug)]
pub(crate) enum Suspended {
    /// Commands that run in their shard.
    InShard(Box<Job>),
    /// Commands that run through this node's coordinator.
    OnNode(Box<Commands>),
}

impl Scripts {
    /// The bytes of the scripts from `EVAL`.
    pub(crate) fn cached_bytes(&self) -> usize {
        self.catalog.bytes()
    }

    /// Evicts the oldest scripts from `EVAL` until the rest fits into `bytes_max`.
    pub(crate) fn shrink_cache(&mut self, bytes_max: usize) {
        self.catalog.shrink(bytes_max);
    }

    /// Begins a run of a job in its shard. Returns `None` while the run is under way.
    pub(crate) fn submit(&mut self, env: &mut Env<'_>, mut job: Box<Job>) -> Option<Outcome> {
        // Keys have moved since the job's shard was chosen. This reply makes the node plan the
        // client's command again.
        if job.is_outdated(&env.view) {
            return Some(Outcome::Finished(job.fail(KEYS_MOVED)));
        }
        let conn = job.conn();
        // A client that has gone can't send requests, so the coordinator runs its job.
        let Some(caller) = env.connections.get_mut(conn) else {
            return job.relocate(&env.view, &self.history, Vec::new()).map(Outcome::Relocated);
        };
        let requests = job.begin_run(&env.view, &mut self.history, caller.client.user());
        self.last_run += 1;
        let run = self.last_run;
        self.running.insert(run, job);
        let reply_to = |part| ReplyTo::Script { conn, run, part };
        env.requests.submit_for_client(
            env.view.facts,
            &mut caller.open,
            requests,
            Intent::Write,
            reply_to,
        );
        None
    }

    /// Stores a shard's reply to a part of a run. Ends or restarts the job after the last part.
    pub(crate) fn on_reply(
        &mut self,
        env: &mut Env<'_>,
        run: u64,
        part: usize,
        reply: &[u8],
    ) -> Option<Outcome> {
        if !self.running.get_mut(&run)?.store_reply(part, reply) {
            return None;
        }
        let mut job = self.running.remove(&run)?;
        if job.needs_restart() {
            self.restart(env, job)
        } else if job.is_outdated(&env.view) {
            // A run under an older map says nothing about the shards of the script's keys.
            Some(Outcome::Finished(job.finish(&mut History::default())))
        } else {
            Some(Outcome::Finished(job.finish(&mut self.history)))
        }
    }

    /// Goes on with a job whose run has had no effect.
    fn restart(&mut self, env: &mut Env<'_>, mut job: Box<Job>) -> Option<Outcome> {
        let conn = job.conn();
        // One call's need must not fail or move the others, so each runs by itself, in order.
        if job.is_batch() {
            let mut calls = job.into_calls();
            let first = calls.pop_front()?;
            self.behind.insert(conn, calls);
            return self.submit(env, first);
        }
        job.record_restart(&mut self.history);
        // A pipelined call may restart only if no later command could overtake the call.
        if job.is_pipelined()
            && let Some(caller) = env.connections.get_mut(conn)
            && caller.client.pending() == 1
        {
            let is_write = true;
            job.set_client(caller.client.wait_for(conn, vec![job.reply_slot()], is_write));
        }
        match job.restart(env.view.facts.map.as_ref()) {
            Restart::Fail(error) => Some(Outcome::Finished(job.fail(error))),
            Restart::Resend => self.submit(env, job),
            Restart::CallNode(commands) => {
                let suspended = Suspended::InShard(job);
                self.call_node(env.connections, NodeCalls { conn, commands, suspended });
                None
            }
            // `submit` ends such a job, and the node plans its command again.
            Restart::Relocate(_) if job.is_outdated(&env.view) => self.submit(env, job),
            Restart::Relocate(keys) => {
                job.relocate(&env.view, &self.history, keys).map(Outcome::Relocated)
            }
        }
    }

    /// Restarts a job with the replies to its node-local commands.
    pub(crate) fn resume(
        &mut self,
        env: &mut Env<'_>,
        mut job: Box<Job>,
        replies: FetchedReplies,
    ) -> Option<Outcome> {
        job.add_node_replies(replies);
        self.submit(env, job)
    }

    /// Schedules the next call of a client's split batch, once the call before it has its reply.
    /// Returns whether there is such a call.
    pub(crate) fn continue_batch(&mut self, connections: &mut Connections, conn: ConnId) -> bool {
        let Some(job) = self.behind.get_mut(&conn).and_then(VecDeque::pop_front) else {
            self.behind.remove(&conn);
            return false;
        };
        // The call needs no reply of this node, and only takes the same way into the next pass.
        let suspended = Suspended::InShard(job);
        self.call_node(connections, NodeCalls { conn, commands: Vec::new(), suspended });
        true
    }

    /// Drops the calls of a client's split batch that have not run, and returns their reply slots.
    pub(crate) fn cancel_batch(&mut self, conn: ConnId) -> Vec<u64> {
        self.behind.remove(&conn).iter().flatten().map(|job| job.reply_slot()).collect()
    }

    /// Forgets the scripts' runs. Runs in a cluster of one shard say nothing about a script's keys.
    pub(crate) fn forget_history(&mut self) {
        self.history = History::default();
    }

    /// Queues node-local commands of a client's scripts for the next pass of this turn.
    pub(crate) fn call_node(&mut self, connections: &mut Connections, calls: NodeCalls) {
        connections.wake(calls.conn);
        self.node_calls.push(calls);
    }

    /// Takes the next node-local commands that scripts wait for.
    #[inline]
    pub(crate) fn next_node_calls(&mut self) -> Option<NodeCalls> {
        self.node_calls.pop()
    }

    /// Follows the function libraries and script flushes of the local replica of the meta shard.
    pub(crate) fn refresh(&mut self, shards: &Shards) {
        self.catalog.refresh(stored_metadata(shards));
    }

    /// Returns the reply to a node-local subcommand of `SCRIPT` or `FUNCTION`.
    pub(crate) fn answer(&mut self, shards: &Shards, verb: ScriptVerb, args: Args<'_>) -> Vec<u8> {
        match verb {
            // A kill comes here only from a transaction; `kills.rs` sends the others.
            ScriptVerb::Kill | ScriptVerb::KillFunction => kills::NOT_BUSY.to_vec(),
            ScriptVerb::Exists => {
                self.refresh(shards);
                self.catalog
                    .exist(stored_metadata(shards), &args.iter().skip(2).collect::<Vec<_>>())
            }
        }
    }

    /// The reply slot of a run's first call.
    pub(crate) fn place_of(&self, run: u64) -> Option<u64> {
        let of_job = || Some(self.running.get(&run)?.reply_slot());
        self.pipelined.get(&run).map(|call| call.place).or_else(of_job)
    }

    /// The first bytes of the script with this SHA-1, which is given in hexadecimal.
    pub(crate) fn start_of_text(&self, shards: &Shards, name: &[u8]) -> Option<Vec<u8>> {
        self.catalog.start_of_text(stored_metadata(shards), name)
    }

    /// The number of scripts, functions and libraries.
    pub(crate) fn counts(&self, shards: &Shards) -> [usize; 3] {
        self.catalog.counts(stored_metadata(shards))
    }
}

/// Whether a command calls a script or a function.
pub(crate) fn is_script(spec: &Spec) -> bool {
    matches!(spec.route, Route::Script(_))
}
