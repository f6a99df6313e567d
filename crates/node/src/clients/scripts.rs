//! Scripts and functions: `EVAL`, `FCALL` and their variants.
//!
//! A script whose keys are all in one shard runs on every replica of that shard, as one command of
//! the log (P16). A script without declared keys first tries the shard that ran it last. A
//! cross-shard script runs on this node, on values borrowed from the shards
//! ([`super::cross_shard`]). If the shard finds that a script lacks something, the script has no
//! effect and this node restarts it:
//!
//! | the script | is |
//! |---|---|
//! | is not cached in the shard | resent with its text |
//! | needs replies of this node | resent with these replies ([`questions`]) |
//! | declares no keys, and uses those of one other shard | sent to that shard |
//! | uses locked keys or keys of several shards | run here, with those keys borrowed too |
//!
//! The client waits for the reply of a script that may need a restart; other scripts are pipelined
//! like any write ([`history`]). If a pipelined script does need a restart and has commands behind
//! it, the client gets an error.

pub(crate) mod catalog;
mod history;
mod questions;
mod setting;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use flotilla_access::User;
use flotilla_kv::command::{Spec, resolve};
use flotilla_kv::entry::WHOLE_SHARD;
use flotilla_kv::scripts::{Message, Named, ScriptCall, ScriptNeeds, ScriptNotes, ScriptReply};
use flotilla_kv::{Args, ArgsBuf};
use flotilla_lua::Flags;
use flotilla_raft::Time;
use flotilla_shard::{LEVEL_2, META, ShardId, slot_of};

use crate::clients::Clients;
use crate::clients::connection::Caller;
use crate::clients::connection::Client;
use crate::clients::connection::WaitingClient;
use crate::clients::coordinator::gather::{Gather, Member};
use crate::clients::coordinator::{Answers, Commands, RESTARTS_FOR_RECEIVERS, TOO_MANY_QUESTIONS};
use crate::clients::plan::{Request, RequestList};
use crate::clients::requests::commands;
use crate::clients::requests::errors::NOT_FOUNDED;
use crate::clients::requests::refusals::is_refusal;
use crate::clients::scripts::catalog::{Preview, ScriptPlanError, documents};
use crate::context::Context;
use crate::event::{ConnId, Now, PortKind};
use crate::limits::RESTARTS_MAX;
use crate::shards::Shards;
use history::{Habits, History, Sending};
pub(super) use questions::Asker;
use questions::Asking;
use setting::{NodeKnowledge, growth_error};

/// The error for a pipelined script that needs a restart. No client library resends the pipeline on
/// this error.
const BEHIND_OTHERS: &[u8] = b"-UNAVAILABLE the script was not executed: it uses keys of another \
    shard that KEYS does not name, and the client has sent other commands behind it\r\n";

/// A node's state of the scripts that its clients run.
#[derive(Debug, Default)]
pub(crate) struct Scripts {
    history: History,
    asking: Vec<Asking>,
}

/// Commands with scripts that were sent to their shard.
#[derive(Debug)]
pub(crate) struct ScriptJob {
    /// The client, unless the script is pipelined.
    client: Option<WaitingClient>,
    /// The commands as the client sent them.
    requests: RequestList,
    /// The shards in which the client watches keys.
    watched: Vec<ShardId>,
    /// This node's replies to the scripts' questions.
    answers: Answers,
    restarts: u32,
    /// Whether the job was sent on to the shard of its undeclared keys.
    has_moved: bool,
    run: Run,
}

/// One run of a job in its shard.
#[derive(Debug, Default)]
struct Run {
    /// The SHA-1 of each script and of the user's permissions, and how each was sent.
    texts: Vec<([u8; 20], Sending)>,
    sent_at: Time,
    /// The input that a script lacked.
    needs: ScriptNeeds,
    notes: ScriptNotes,
    /// Messages that the scripts publish.
    to_publish: Vec<Message>,
    /// Whether a script has used undeclared keys.
    used_undeclared_keys: bool,
}

/// Whether a command calls a script or a function.
pub(crate) fn is_script(spec: &Spec) -> bool {
    spec.is_of_node() && (spec.name.starts_with("eval") || spec.name.starts_with("fcall"))
}

/// The shard that has all these keys, if one has.
fn common_shard<'a>(cx: &Context, keys: impl Iterator<Item = &'a [u8]>) -> Option<ShardId> {
    let map = cx.map.as_ref()?;
    let mut owners = keys.map(|key| map.owner(slot_of(key)));
    let first = owners.next()?;
    first.filter(|_| owners.all(|owner| owner == first))
}

/// Refuses a script whose flags rule out this port, or the lack of room in these shards. A script
/// without flags is refused later, at its first growing command.
fn check_flags(
    shards: &Shards,
    client: &Client,
    flags: Option<Flags>,
    concerned: &[ShardId],
) -> Result<(), ScriptPlanError> {
    let Some(flags) = flags else { return Ok(()) };
    if flags.no_cluster && client.port_kind() == PortKind::Cluster {
        let text = "ERR Can not run script on cluster, 'no-cluster' flag is set.";
        return Err(ScriptPlanError::refused(text));
    }
    match growth_error(shards, concerned, flags).filter(|_| !flags.no_writes) {
        Some(error) => Err(ScriptPlanError::refused(&error)),
        None => Ok(()),
    }
}

impl Clients {
    /// Plans a script of a transaction: a request to the shard with all its keys, or else a command
    /// for this node to execute. There is a `preview` if earlier commands change the scripts.
    pub(crate) fn plan_script(
        &self,
        (cx, shards): (&Context, &Shards),
        client: &Client,
        (spec, args): (&Spec, Args<'_>),
        preview: Option<&mut Preview>,
    ) -> Result<Request, ScriptPlanError> {
        let Some(preview) = preview else {
            return self.plan_call(cx, shards, client, args).map(|(request, _)| request);
        };
        let (call, flags) = preview.call(spec, args)?;
        check_flags(shards, client, flags, &cx.data_shards)?;
        Ok(self.localize((cx, shards), client.user(), (&call, flags), args))
    }

    /// Plans a script, and says whether the script may be pipelined.
    fn plan_call(
        &self,
        cx: &Context,
        shards: &Shards,
        client: &Client,
        args: Args<'_>,
    ) -> Result<(Request, bool), ScriptPlanError> {
        if cx.map.is_none() {
            return Err(ScriptPlanError::Refused(NOT_FOUNDED.to_vec()));
        }
        let (call, flags) = self.catalog.call(documents(shards), args)?;
        let shard = self.shard_of_call(cx, &call, client.user());
        let concerned = shard.as_ref().map_or(&cx.data_shards[..], std::slice::from_ref);
        check_flags(shards, client, flags, concerned)?;
        let mut request = Request::whole(shard.unwrap_or(META), WHOLE_SHARD, args.into());
        request.spans_shards = shard.is_none();
        let may_pipeline = shard.is_some_and(|it| self.may_pipeline(cx, &call, client.user(), it));
        Ok((request, may_pipeline))
    }

    /// The shard in which a call runs; `None` if this node runs it.
    fn shard_of_call(&self, cx: &Context, call: &ScriptCall<'_>, user: &User) -> Option<ShardId> {
        let shard = common_shard(cx, call.keys.iter().copied());
        if cx.level < LEVEL_2 {
            // Such a call can't carry permissions.
            shard.filter(|_| user.may_everything())
        } else if call.keys.is_empty() {
            self.scripts.history.last_shard(&call.sha1).or(cx.data_shards.first().copied())
        } else {
            shard
        }
    }

    /// Whether a call will run in its shard without a restart.
    fn may_pipeline(&self, cx: &Context, call: &ScriptCall<'_>, user: &User, at: ShardId) -> bool {
        let history = &self.scripts.history;
        let is_on_trial =
            |text| history.sending(text, at, cx.last_now.time) == Sending::NameOnTrial;
        (cx.data_shards.len() == 1 || history.stays_in_shard(&call.sha1))
            && !is_on_trial(Named { sha1: call.sha1, text: call.text })
            && !user.permissions_of_scripts().is_some_and(is_on_trial)
            && !NodeKnowledge::new(&self.channels, call, history.habits(call), None).may_ask
    }

    /// Rewrites a user's scripts, with their texts and settings, for execution on this node.
    pub(crate) fn localize_scripts(
        &self,
        (cx, shards): (&Context, &Shards),
        user: &User,
        requests: RequestList,
    ) -> Result<RequestList, Vec<u8>> {
        let spread = |request: Request| {
            let is_script = resolve(request.args()).is_ok_and(is_script);
            if !is_script {
                return Ok(request);
            }
            let found = self.catalog.call(documents(shards), request.args());
            let (call, flags) = found.map_err(ScriptPlanError::into_reply)?;
            Ok(self.localize((cx, shards), user, (&call, flags), request.args()))
        };
        requests.into_iter().map(spread).collect()
    }

    /// The request with which this node executes the call that `args` stands for.
    fn localize(
        &self,
        (cx, shards): (&Context, &Shards),
        user: &User,
        (call, flags): (&ScriptCall<'_>, Option<Flags>),
        args: Args<'_>,
    ) -> Request {
        let known = self.knowledge_for(shards, &cx.data_shards, call, flags);
        let call = call.to_args_with(&known.setting(user, &[], self.script_options()));
        let mut request = Request::whole(META, WHOLE_SHARD, call.with_context_of(args));
        request.spans_shards = true;
        request
    }

    /// Whether a monitor listens, and the setting `busy-reply-threshold` in microseconds.
    fn script_options(&self) -> (bool, u64) {
        (self.connections.has_monitors(), self.stats.timing.slow_script_micros)
    }

    fn knowledge_for(
        &self,
        shards: &Shards,
        concerned: &[ShardId],
        call: &ScriptCall<'_>,
        flags: Option<Flags>,
    ) -> NodeKnowledge<'_> {
        let growth_error = growth_error(shards, concerned, flags.unwrap_or_default());
        NodeKnowledge::new(&self.channels, call, self.scripts.history.habits(call), growth_error)
    }

    /// Starts a script. Returns the command if the client must wait first.
    pub(crate) fn start_script(
        &mut self,
        cx: &mut Context,
        shards: &mut Shards,
        conn: ConnId,
        spec: &'static Spec,
        now: Now,
    ) -> Option<&'static Spec> {
        self.catalog.refresh(documents(shards));
        let client = &self.connections.get(conn)?.client;
        self.catalog.add_sent(spec, client.args());
        let (request, may_pipeline) = match self.plan_call(cx, shards, client, client.args()) {
            Ok(planned) => planned,
            Err(ScriptPlanError::Unknown(_)) if self.waits_for_meta(cx, shards, conn) => {
                return Some(spec);
            }
            Err(why) => {
                self.connections.get_mut(conn)?.client.reply(&why.into_reply());
                return None;
            }
        };
        self.catalog.end_lookup(conn);
        let client = &self.connections.get(conn)?.client;
        if !may_pipeline && client.pending() > 0 {
            return Some(spec);
        }
        let requests = RequestList::from_iter([request]);
        if requests[0].spans_shards {
            match self.localize_scripts((cx, shards), client.user(), requests) {
                Ok(requests) => {
                    let _ = self.start_cross_shard(cx, shards, conn, spec, requests, None);
                }
                Err(reply) => self.connections.get_mut(conn)?.client.reply(&reply),
            }
            return None;
        }
        if self.must_wait(cx, conn, true, &requests) {
            return Some(spec);
        }
        let caller = self.connections.get_mut(conn)?;
        let place = caller.client.defer_with_command();
        let client = (!may_pipeline).then(|| waiting(caller, conn, place));
        let gather = Gather::of_batch(place, true, vec![Member::Parts(1, None)], vec![Vec::new()]);
        self.submit_with_scripts(cx, shards, conn, (client, requests, Vec::new()), gather, now);
        None
    }

    /// Sends commands with scripts to the one shard that has all their keys. For a transaction, the
    /// first part of the gathered reply says whether the commands ran.
    pub(crate) fn submit_with_scripts(
        &mut self,
        cx: &mut Context,
        shards: &Shards,
        conn: ConnId,
        (client, requests, watched): (Option<WaitingClient>, RequestList, Vec<ShardId>),
        gather: Gather,
        now: Now,
    ) {
        let (answers, run) = (Answers::new(), Run::default());
        let job =
            ScriptJob { client, requests, watched, answers, restarts: 0, has_moved: false, run };
        self.send_scripts(cx, shards, conn, job, gather, now);
    }

    fn send_scripts(
        &mut self,
        cx: &mut Context,
        shards: &Shards,
        conn: ConnId,
        mut job: ScriptJob,
        mut gather: Gather,
        now: Now,
    ) {
        let Some(user) = self.connections.get(conn).map(|it| Arc::clone(it.client.user())) else {
            return;
        };
        let (shard, mut asked) = (job.requests[0].shard, RequestList::new());
        if gather.begins_with_check() {
            let watcher = job.client.as_ref().filter(|_| !job.watched.is_empty());
            let watcher = watcher.map_or(0, |client| client.watch);
            let args = commands::attempt(cx.transaction_id(watcher));
            asked.push(Request::whole(shard, WHOLE_SHARD, args));
        }
        let mut run = Run { sent_at: now.time, ..Run::default() };
        for request in &job.requests {
            let args = request.args();
            let is_script = resolve(args).is_ok_and(is_script);
            let call =
                is_script.then(|| self.encode_call(cx, shards, (&job, &user), args, &mut run));
            asked.push(match call.flatten() {
                Some(call) => Request::whole(shard, WHOLE_SHARD, call.with_context_of(args)),
                None => Request::whole(shard, request.slot, args.into()),
            });
        }
        job.run = run;
        let place = gather.place;
        gather.scripts = Some(Box::new(job));
        self.submit_to_shards(cx, conn, (true, false), asked, (place, Some(gather)), now);
    }

    /// Encodes a call for the job's shard, without the texts that the shard has cached.
    fn encode_call(
        &mut self,
        cx: &Context,
        shards: &Shards,
        (job, user): (&ScriptJob, &User),
        args: Args<'_>,
        run: &mut Run,
    ) -> Option<ArgsBuf> {
        let (shard, history) = (job.requests[0].shard, &self.scripts.history);
        let (mut call, flags) = self.catalog.call(documents(shards), args).ok()?;
        let (habits, known) =
            (history.habits(&call), self.knowledge_for(shards, &[shard], &call, flags));
        let mut setting = known.setting(user, &job.answers, self.script_options());
        setting.may_ask_for_receivers =
            job.client.is_some() && job.restarts < RESTARTS_FOR_RECEIVERS;
        let mut is_sent = |named: Named<'_>| {
            let sending = history.sending(named, shard, run.sent_at);
            run.texts.push((named.sha1, sending));
            sending == Sending::Text
        };
        if !is_sent(Named { sha1: call.sha1, text: call.text }) {
            call.text = None;
        }
        if let Some(permissions) = setting.permissions.as_mut().filter(|named| !is_sent(**named)) {
            permissions.text = None;
        }
        let encoded = if cx.level < LEVEL_2 { call.to_args() } else { call.to_args_with(&setting) };
        self.scripts.history.record_habits(call.sha1, habits);
        Some(encoded)
    }

    /// Completes or restarts commands with scripts once all their replies have arrived.
    pub(crate) fn on_scripts_answered(
        &mut self,
        cx: &mut Context,
        shards: &mut Shards,
        conn: ConnId,
        mut gather: Gather,
    ) {
        let Some(mut job) = gather.scripts.take() else { return };
        if !job.run.needs.is_empty() || !job.run.notes.questions.is_empty() {
            return self.restart_scripts(cx, shards, conn, *job, gather);
        }
        let (shard, run) = (job.requests[0].shard, std::mem::take(&mut job.run));
        let replies = gather.answers();
        if !is_refusal(&replies[0]) && !replies[0].starts_with(b"-UNCERTAIN ") {
            let history = &mut self.scripts.history;
            for (name, sending) in run.texts {
                history.record_run(name, shard, run.sent_at, sending);
                if run.used_undeclared_keys {
                    history.record_undeclared_keys(name);
                }
                if !run.to_publish.is_empty() {
                    history.record_habits(name, Habits { publishes: true, asks: false });
                }
            }
        }
        self.record_notes(conn, run.notes, cx.last_now);
        self.publish_all(cx, run.to_publish);
        if let Some(client) = job.client {
            return self.answer_waiting(cx, &client, &job.watched, &replies);
        }
        self.answer_combined(conn, gather.place, &replies[0]);
    }

    /// Passes the notes of finished scripts to the statistics, the monitors and the ACL log.
    pub(crate) fn record_notes(&mut self, conn: ConnId, notes: ScriptNotes, now: Now) {
        self.stats.commands.add_calls_of_scripts(&notes.calls);
        for args in &notes.calls.shown {
            self.connections.show_script_command(args.as_args(), now);
        }
        self.log_denials_of_script(conn, notes.denials, now);
    }

    /// Restarts a script that lacked its text, some keys or some replies, and so had no effect.
    fn restart_scripts(
        &mut self,
        cx: &mut Context,
        shards: &mut Shards,
        conn: ConnId,
        mut job: ScriptJob,
        gather: Gather,
    ) {
        let Run { texts, needs, notes, .. } = std::mem::take(&mut job.run);
        let history = &mut self.scripts.history;
        for (name, _) in texts {
            if needs.text {
                history.record_missing(name, job.requests[0].shard);
            } else if !needs.is_empty() {
                history.record_undeclared_keys(name);
            } else if job.client.is_none() {
                history.record_habits(name, Habits { publishes: false, asks: true });
            }
        }
        if job.client.is_none() {
            let caller = self.connections.get_mut(conn).filter(|it| it.client.pending() == 1);
            job.client = caller.map(|caller| waiting(caller, conn, gather.place));
        }
        let Some(client) = &job.client else {
            return self.answer_combined(conn, gather.place, BEHIND_OTHERS);
        };
        job.restarts += 1;
        if needs.is_empty() {
            if job.restarts > RESTARTS_MAX {
                return self.answer_waiting(cx, client, &job.watched, &[TOO_MANY_QUESTIONS]);
            }
            return self.ask_node(conn, notes.questions, Asker::InShard(Box::new((job, gather))));
        }
        if needs.text || job.move_to_keys(cx, &needs) {
            return self.resend_scripts(cx, shards, conn, job, gather);
        }
        self.run_scripts_here(cx, shards, (job, gather), needs.keys);
    }

    /// Sends a job again. This node itself runs the job of a client that has gone, which has no
    /// request queue.
    fn resend_scripts(
        &mut self,
        cx: &mut Context,
        shards: &Shards,
        conn: ConnId,
        mut job: ScriptJob,
        mut gather: Gather,
    ) {
        if self.connections.get(conn).is_none() {
            return self.run_scripts_here(cx, shards, (job, gather), Vec::new());
        }
        self.fail_deleted_scripts(shards, &mut job.requests);
        gather.reset();
        self.send_scripts(cx, shards, conn, job, gather, cx.last_now);
    }

    /// Replaces each call whose script was deleted since the job began with a script that returns
    /// the call's error. The other commands of a transaction so still run.
    fn fail_deleted_scripts(&mut self, shards: &Shards, requests: &mut RequestList) {
        self.catalog.refresh(documents(shards));
        for request in requests.iter_mut().filter(|it| resolve(it.args()).is_ok_and(is_script)) {
            if let Err(why) = self.catalog.call(documents(shards), request.args()) {
                let reply = why.into_reply();
                let words =
                    [b"EVAL", &b"return {err = ARGV[1]}"[..], b"0", reply[1..].trim_ascii()];
                let args = ArgsBuf::from_slices(&words).with_context_of(request.args());
                *request = Request::whole(request.shard, WHOLE_SHARD, args);
            }
        }
    }

    /// Runs a job on this node, with its declared keys and `more_keys` borrowed.
    fn run_scripts_here(
        &mut self,
        cx: &mut Context,
        shards: &Shards,
        (job, mut gather): (ScriptJob, Gather),
        more_keys: Vec<(u8, Vec<u8>)>,
    ) {
        let ScriptJob { client: Some(client), mut requests, watched, .. } = job else { return };
        self.fail_deleted_scripts(shards, &mut requests);
        match self.localize_scripts((cx, shards), &client.user, requests) {
            Ok(requests) => {
                gather.remove_leading_check();
                let commands = Commands::new(cx, client, requests, gather).watching(watched);
                self.begin_computation(cx, commands.with_extra_keys(more_keys));
            }
            Err(reply) => self.answer_waiting(cx, &client, &watched, &[reply]),
        }
    }
}

impl ScriptJob {
    /// Addresses a lone script without declared keys to the one other shard whose keys it needs.
    /// Returns whether there is such a shard. A job moves once at most.
    fn move_to_keys(&mut self, cx: &Context, needs: &ScriptNeeds) -> bool {
        let [request] = &mut self.requests[..] else { return false };
        let may_move =
            !self.has_moved && self.watched.is_empty() && request.args().get(2) == Some(b"0");
        let shard = common_shard(cx, needs.keys.iter().map(|(_, key)| key.as_slice()));
        let Some(shard) = shard.filter(|shard| may_move && *shard != request.shard) else {
            return false;
        };
        (request.shard, self.has_moved) = (shard, true);
        true
    }
}

/// Makes the client wait for the reply to its last command.
pub(crate) fn waiting(caller: &mut Caller, conn: ConnId, place: u64) -> WaitingClient {
    WaitingClient::pause(&mut caller.client, conn, vec![place], true)
}

impl Gather {
    /// Unwraps a script's reply from the shard and returns the part meant for the client.
    pub(crate) fn unwrap_script_reply(&mut self, reply: &[u8]) -> Option<Vec<u8>> {
        let run = &mut self.scripts.as_mut().filter(|_| reply.first() == Some(&b'>'))?.run;
        let noted = ScriptNotes::read(reply).map(|(notes, rest)| {
            run.notes.extend(notes);
            rest
        });
        match ScriptReply::read(noted.as_deref().unwrap_or(reply)) {
            ScriptReply::Done(mut done) => {
                run.to_publish.append(&mut done.to_publish);
                run.used_undeclared_keys |= done.used_undeclared_keys;
                Some(done.reply)
            }
            ScriptReply::Needs(needs) => {
                run.needs = needs;
                Some(b"_\r\n".to_vec())
            }
        }
    }
}
