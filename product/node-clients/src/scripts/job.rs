//! A *script job*: a lone call, a batch of pipelined calls, or a transaction with calls, in one
//! shard. No job thread is involved.
//!
//! A *run* sends the job's commands to the shard once, as one part of a log entry. If a script
//! lacks something there, the shard undoes the whole run, and replies with the script's *needs*
//! (its text, or keys of other shards) or its questions (node-local commands). The job collects the
//! replies of each run, and decides whether and where its commands run again. `mod.rs` sends the
//! requests, and carries out that decision.
//!
//! A job is *pipelined* if it has taken over from a [pipelined call](super::pipelined), and
//! otherwise *awaited*.
//!
//! # Invariants
//! - A job runs again only after a run without any effect.
//! - A pipelined job never runs again, since a later command could overtake it. `mod.rs` first
//!   turns the job into an awaited one if no such command exists.
//! - All runs use the same scripts, even if a client has replaced or deleted them meanwhile.

use std::collections::VecDeque;
use std::mem;

use flotilla_access::User;
use flotilla_kv::ArgsBuf;
use flotilla_kv::entry::WHOLE_SHARD;
use flotilla_kv::execute::home_call::Keys;
use flotilla_kv::scripts::{Message, ScriptNeeds, ScriptNotes, ScriptReply};
use flotilla_node_base::event::ConnId;
use flotilla_node_base::limits::RESTARTS_MAX;
use flotilla_node_coordinator::gather::Gather;
use flotilla_node_coordinator::{
    Commands, FetchedReplies, RESTARTS_FOR_RECEIVERS, TOO_MANY_QUESTIONS, WaitingClient,
};
use flotilla_node_requests::errors::MIXED_KEYSPACE_COMMANDS;
use flotilla_node_requests::{ReplyKind, Request, RequestList, commands};
use flotilla_shard::{ShardId, SlotMap};
use smallvec::SmallVec;

use super::encoder::{Encoder, Manner, Sent};
use super::environment::NodeView;
use super::history::{Habits, History};
use super::plan::{ScriptCommands, common_shard};

/// The error for a pipelined script that needs a restart. No client library resends the pipeline on
/// this error.
const BEHIND_OTHERS: &[u8] = b"-UNAVAILABLE the script was not executed: it uses keys of another \
    shard that KEYS does not name, and the client has pipelined other commands after it\r\n";

/// Commands with scripts that run in one shard.
#[derive(Debug)]
pub(crate) struct Job {
    conn: ConnId,
    /// The client, unless the call is pipelined.
    client: Option<WaitingClient>,
    commands: ScriptCommands,
    /// The replies of the present run. A transaction's first part says whether its commands ran.
    /// A call that began as a pipelined one has only [`Run::reply`].
    gather: Option<Box<Gather>>,
    /// The slot of the job's reply in the client's reply queue.
    place: u64,
    /// This node's replies to the node-local commands of earlier runs.
    node_replies: FetchedReplies,
    /// The number of runs that have needed a restart.
    restarts: u32,
    /// The epoch of the slot map at the first run; `None` before that run.
    map_epoch: Option<u64>,
    /// Whether the job was sent on to the shard of its undeclared keys.
    has_moved: bool,
    run: Run,
}

/// One run of a job in its shard.
#[derive(Debug, Default)]
struct Run {
    sent: Sent,
    /// The reply of a job that gathers none.
    reply: Vec<u8>,
    /// Whether the shard has rolled back a batch, since one of its calls has reached a limit.
    is_at_limit: bool,
    /// The input that a script lacked.
    needs: ScriptNeeds,
    /// The scripts' questions, and their records for the statistics, the monitors and the ACL log.
    notes: ScriptNotes,
    /// Below level 6: the messages that this node must publish.
    messages: Vec<Message>,
    /// Whether a script has published a message.
    has_published: bool,
    /// Whether a script has used undeclared keys.
    used_undeclared_keys: bool,
}

/// The action that follows a run which has had no effect.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Restart {
    /// Send the client this error.
    Fail(&'static [u8]),
    /// Run again in the job's shard.
    Resend,
    /// Execute these node-local commands, and then run again.
    CallNode(Vec<ArgsBuf>),
    /// Run on this node, with these keys borrowed too.
    Relocate(Keys),
}

type Replies = SmallVec<Vec<u8>, 1>;

/// The result of a job.
#[derive(Debug)]
pub(crate) struct Finished {
    pub(crate) conn: ConnId,
    /// The slot of the reply in the client's reply queue.
    pub(crate) place: u64,
    /// The client, unless the call was pipelined.
    pub(crate) client: Option<WaitingClient>,
    /// One reply for each call of a batch, and otherwise one.
    pub(crate) replies: Replies,
    pub(crate) notes: ScriptNotes,
    pub(crate) messages: Vec<Message>,
}

impl Job {
    /// Creates a job whose client goes on with its next commands.
    pub(super) fn pipelined(conn: ConnId, commands: ScriptCommands, place: u64) -> Box<Self> {
        Box::new(Self {
            conn,
            client: None,
            commands,
            gather: None,
            place,
            node_replies: FetchedReplies::new(),
            restarts: 0,
            map_epoch: None,
            has_moved: false,
            run: Run::default(),
        })
    }

    /// Creates a job whose client waits.
    pub(crate) fn awaited(
        client: WaitingClient,
        commands: ScriptCommands,
        gather: Gather,
    ) -> Box<Self> {
        let mut job = Self::pipelined(client.conn, commands, gather.place);
        job.client = Some(client);
        job.gather = Some(Box::new(gather));
        job
    }

    /// Takes over the run of a pipelined call, which was sent by the map with this epoch.
    pub(super) fn set_run(&mut self, map_epoch: u64, sent: Sent) {
        self.map_epoch = Some(map_epoch);
        self.run.sent = sent;
    }

    /// Begins a run of an awaited job, and returns the requests for the shard.
    pub(super) fn begin_run(
        &mut self,
        view: &NodeView<'_>,
        history: &mut History,
        user: &User,
    ) -> RequestList {
        self.map_epoch = Some(view.facts.map_epoch());
        let shard = self.shard();
        let mut requests = RequestList::new();
        // A leading request makes the shard undo all commands together, and checks the watch.
        if self.gather.as_deref().is_some_and(Gather::begins_with_check) || self.is_batch() {
            let watch = self.client.as_ref().map_or_default(|it| it.watch_in(shard));
            requests.push(Request::whole(shard, WHOLE_SHARD, commands::attempt(view.facts, watch)));
        }
        let mut run = Run::default();
        let manner = Manner::Awaited {
            node_replies: &self.node_replies,
            may_ask_for_receivers: self.restarts < RESTARTS_FOR_RECEIVERS,
            is_batch: self.is_batch(),
        };
        let tracks_reads = self.commands.tracks_reads;
        let sent = &mut run.sent;
        let mut encoder = Encoder { view, history, user, shard, manner, tracks_reads, sent };
        for (request, script) in self.commands.iter() {
            requests.push(match script {
                Some(script) => {
                    Request::whole(shard, WHOLE_SHARD, encoder.encode(script, request.args()))
                }
                None => Request::whole(shard, request.slot, request.args().into()),
            });
        }
        self.run = run;
        if let Some(gather) = &mut self.gather {
            gather.reset();
        }
        requests
    }

    /// Stores the reply to one request of the run. Returns whether the run has all its replies.
    /// `part` is the request's index in the result of `begin_run`.
    pub(super) fn store_reply(&mut self, part: usize, reply: &[u8]) -> bool {
        // A push wraps the reply of a script that has more to tell than its result.
        let unwrapped =
            (ReplyKind::of(reply) == ReplyKind::Push).then(|| self.run.unwrap_reply(reply));
        // A batch's leading request has no part in the gather, and only tells of a limit.
        let Some(part) = part.checked_sub(usize::from(self.is_batch())) else {
            self.run.is_at_limit = ReplyKind::of(reply) == ReplyKind::Error;
            return false;
        };
        let Some(gather) = &mut self.gather else {
            self.run.reply = unwrapped.unwrap_or_else(|| reply.to_vec());
            return true;
        };
        gather.answer(part, unwrapped.as_deref().unwrap_or(reply))
    }

    /// Ends a job whose run needs no restart, and records that run in the history.
    pub(super) fn finish(&mut self, history: &mut History) -> Finished {
        let replies: Replies = match &self.gather {
            Some(gather) => gather.answers().into(),
            None => [mem::take(&mut self.run.reply)].into(),
        };
        let run = &self.run;
        if replies.first().is_some_and(|reply| run.sent.record_run(history, self.shard(), reply)) {
            for name in run.sent.names() {
                if run.used_undeclared_keys {
                    history.record_undeclared_keys(name);
                }
                if run.has_published {
                    history.record_habits(name, Habits { publishes: true, ..Habits::default() });
                }
            }
        }
        self.end_with(replies)
    }

    /// Records in the history why the run needs a restart.
    pub(super) fn record_restart(&self, history: &mut History) {
        for name in self.run.sent.names() {
            if self.run.needs.text {
                history.record_missing(name, self.shard());
            } else if !self.run.needs.is_empty() {
                history.record_other_shard(name);
            } else if self.is_pipelined() {
                history.record_habits(name, Habits { calls_node: true, ..Habits::default() });
            }
        }
    }

    /// Decides how the job goes on after a run that needs a restart. The caller has split a batch,
    /// so the run has needs or questions.
    pub(super) fn restart(&mut self, map: Option<&SlotMap>) -> Restart {
        let Run { needs, notes, .. } = mem::take(&mut self.run);
        self.restarts += 1;
        if self.is_pipelined() {
            Restart::Fail(BEHIND_OTHERS)
        } else if needs.is_empty() && self.restarts > RESTARTS_MAX {
            Restart::Fail(TOO_MANY_QUESTIONS)
        } else if needs.is_empty() {
            Restart::CallNode(notes.questions)
        } else if needs.text || self.move_to_keys(map, &needs.keys) {
            Restart::Resend
        } else if self.commands.need_whole_shard() {
            Restart::Fail(MIXED_KEYSPACE_COMMANDS)
        } else {
            Restart::Relocate(needs.keys)
        }
    }

    /// Splits a batch into one job for each call.
    pub(super) fn into_calls(self) -> VecDeque<Box<Self>> {
        let Some(client) = self.client else { return VecDeque::new() };
        let job = |(call, &place)| {
            let client = WaitingClient { places: vec![place], ..client.clone() };
            let is_write = true;
            let mut job = Self::awaited(client, call, Gather::of_request(place, is_write));
            job.map_epoch = self.map_epoch;
            job
        };
        self.commands.into_calls().zip(&client.places).map(job).collect()
    }

    /// Whether the job has several calls that are no transaction.
    pub(super) fn is_batch(&self) -> bool {
        self.client.as_ref().is_some_and(|client| client.places.len() > 1)
    }

    /// Ends pipelining: the client now waits for this job.
    pub(super) fn set_client(&mut self, client: WaitingClient) {
        self.client = Some(client);
    }

    /// Adds this node's replies to the last run's questions, which all later runs carry.
    pub(super) fn add_node_replies(&mut self, replies: FetchedReplies) {
        self.node_replies.extend(replies);
    }

    /// Ends the job with this error.
    pub(super) fn fail(&mut self, error: &[u8]) -> Finished {
        self.end_with([error.to_vec()].into())
    }

    fn end_with(&mut self, replies: Replies) -> Finished {
        Finished {
            conn: self.conn,
            place: self.place,
            client: self.client.take(),
            replies,
            notes: mem::take(&mut self.run.notes),
            messages: mem::take(&mut self.run.messages),
        }
    }

    /// Rewrites the job for the coordinator, which borrows `extra_keys` besides the declared ones.
    /// A pipelined job never restarts, and gives `None`.
    ///
    /// The coordinator runs the call in its home, which finds the keys of other shards anew while
    /// its own keys stay locked. Those that this run has found are often outdated by then, and
    /// their locks would delay other calls. So they are dropped, unless the call has no other key
    /// to begin with.
    pub(super) fn relocate(
        self,
        view: &NodeView<'_>,
        history: &History,
        mut extra_keys: Keys,
    ) -> Option<Commands> {
        let shard = self.shard();
        let Self { client, commands, gather, place, .. } = self;
        let client = client?;
        let is_own = |(_, key): &(u8, Vec<u8>)| {
            common_shard(view.facts.map.as_ref(), [&key[..]].into_iter()) == Some(shard)
        };
        if extra_keys.iter().any(is_own) {
            extra_keys.retain(is_own);
        } else if commands.declares_keys() {
            extra_keys.clear();
        }
        let requests = commands.for_node(view, history, &client.user);
        let is_write = true;
        let mut gather = gather.map_or_else(|| Gather::of_request(place, is_write), |it| *it);
        gather.remove_leading_check();
        let commands = Commands::new(view.facts, client, requests, gather);
        Some(commands.with_extra_keys(extra_keys))
    }

    /// Addresses a lone script without declared keys to the one other shard whose keys it needs.
    /// Returns whether there is such a shard. A job moves once at most.
    fn move_to_keys(&mut self, map: Option<&SlotMap>, keys: &Keys) -> bool {
        let [request] = &mut self.commands.requests[..] else { return false };
        let is_watched = self.client.as_ref().is_some_and(|client| !client.watch.is_empty());
        // The third word is the number of keys. A watch must be checked in its own shard.
        let may_move = !self.has_moved && !is_watched && request.args().get(2) == Some(b"0");
        if !may_move {
            return false;
        }
        let names = keys.iter().map(|(_, key)| key.as_slice());
        let Some(shard) = common_shard(map, names) else { return false };
        if shard == request.shard {
            return false;
        }
        request.shard = shard;
        self.has_moved = true;
        true
    }

    /// Whether a script of the run has lacked something, so that the run has had no effect.
    pub(super) fn needs_restart(&self) -> bool {
        !self.run.needs.is_empty() || !self.run.notes.questions.is_empty() || self.run.is_at_limit
    }

    /// Whether keys have moved since the job's shard was chosen.
    pub(super) fn is_outdated(&self, view: &NodeView<'_>) -> bool {
        self.map_epoch.is_some_and(|epoch| epoch != view.facts.map_epoch())
    }

    pub(super) fn is_pipelined(&self) -> bool {
        self.client.is_none()
    }

    pub(super) fn conn(&self) -> ConnId {
        self.conn
    }

    /// The slot of the job's reply in the client's reply queue.
    pub(super) fn reply_slot(&self) -> u64 {
        self.place
    }

    fn shard(&self) -> ShardId {
        self.commands.first_request().shard
    }
}

impl Run {
    /// Takes the notes, needs and messages out of a script's reply. Returns the client's part.
    fn unwrap_reply(&mut self, reply: &[u8]) -> Vec<u8> {
        match self.notes.take_from(reply) {
            ScriptReply::Done(mut done) => {
                self.has_published |= done.has_published || !done.to_publish.is_empty();
                self.messages.append(&mut done.to_publish);
                self.used_undeclared_keys |= done.used_undeclared_keys;
                done.reply
            }
            ScriptReply::Needs(needs) => {
                self.needs = needs;
                // A placeholder for the gather. The run restarts, so no client sees this reply.
                b"_\r\n".to_vec()
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use flotilla_shard::slot_of;

    use super::super::TransactionScripts;
    use super::*;

    const HOME: ShardId = ShardId(1);

    /// A job in `HOME` whose client waits, for a call with this number of declared keys.
    fn job(declared: &[u8]) -> Job {
        let args = ArgsBuf::from_slices(&[b"EVAL", b"script", declared]);
        let requests = RequestList::from_iter([Request::whole(HOME, WHOLE_SHARD, args)]);
        let client = WaitingClient {
            conn: ConnId(1),
            places: vec![0],
            watch: flotilla_node_requests::WatchChecks::default(),
            usual_bytes: 0,
            is_write: true,
            user: Arc::new(User::new(b"ann")),
        };
        let commands = TransactionScripts::default().into_commands(requests);
        *Job::awaited(client, commands, Gather::of_request(0, true))
    }

    /// Restarts a job whose script has used these keys. `far` is in shard 2, the rest in shard 3.
    fn restart_for(job: &mut Job, keys: &[&str]) -> Restart {
        let owner = |slot| Some(ShardId(if slot == slot_of(b"far") { 2 } else { 3 }));
        job.run.needs.keys = keys.iter().map(|key| (0, key.as_bytes().to_vec())).collect();
        job.restart(Some(&SlotMap::from_owners(1, owner)))
    }

    #[test]
    fn a_script_without_declared_keys_moves_once() {
        let mut job = job(b"0");
        assert_eq!((restart_for(&mut job, &["far"]), job.shard()), (Restart::Resend, ShardId(2)));
        assert_eq!(restart_for(&mut job, &["a"]), Restart::Relocate(vec![(0, b"a".to_vec())]));
    }

    #[test]
    fn keys_of_two_shards_bring_a_script_to_the_node() {
        assert!(matches!(restart_for(&mut job(b"0"), &["far", "a"]), Restart::Relocate(_)));
        assert!(matches!(restart_for(&mut job(b"1"), &["far"]), Restart::Relocate(_)));
    }

    #[test]
    fn a_pipelined_script_does_not_restart() {
        let mut job = Job { client: None, ..job(b"0") };
        assert_eq!(restart_for(&mut job, &["far"]), Restart::Fail(BEHIND_OTHERS));
    }

    #[test]
    fn node_local_commands_restart_a_script_only_so_often() {
        let (mut job, info) = (job(b"0"), vec![ArgsBuf::from_slices(&[b"INFO"])]);
        let mut call_node = || {
            job.run.notes.questions.clone_from(&info);
            job.restart(None)
        };
        for _ in 0..RESTARTS_MAX {
            assert_eq!(call_node(), Restart::CallNode(info.clone()));
        }
        assert_eq!(call_node(), Restart::Fail(TOO_MANY_QUESTIONS));
    }
}
