//! Scripts and functions: `EVAL`, `FCALL` and their variants.
//!
//! A script whose keys are all in one shard runs on every replica of that shard, as one command of
//! the log (P16). A cross-shard script runs on this node, on values borrowed from the shards
//! ([`super::cross_shard`]). So does every script of a user with ACL restrictions, because shards
//! do not know users. If the shard finds that a script lacks something, the script has no effect
//! and this node restarts it:
//!
//! | the script | is |
//! |---|---|
//! | is not cached in the shard | resent with its text |
//! | uses locked keys or keys of other shards | run here, with those keys borrowed too |
//!
//! A client's later commands must not overtake a restarted script. So the client waits for each
//! script's reply, unless the script has a record of running without restarts; such a script is
//! pipelined like any write. If a pipelined script does need a restart and has commands behind it,
//! the client gets an error.

use std::collections::BTreeMap;
use std::sync::Arc;

use flotilla_kv::Args;
use flotilla_kv::command::{Spec, find, resolve};
use flotilla_kv::entry::WHOLE_SHARD;
use flotilla_kv::scripts::{Message, ScriptCall, ScriptNeeds, ScriptReply};
use flotilla_raft::Time;
use flotilla_shard::{META, ShardId, slot_of};

use crate::clients::Clients;
use crate::clients::callers::Caller;
use crate::clients::connection::Client;
use crate::clients::cross_shard::WaitingClient;
use crate::clients::gather::{Gather, Member};
use crate::clients::plan::{NOT_FOUNDED, Request, Requests};
use crate::clients::refusals::is_refusal;
use crate::clients::script_catalog::{ScriptPlanError, documents};
use crate::context::Context;
use crate::event::{ConnId, Now, PortKind};
use crate::shards::Shards;

/// A script up to this many bytes is always sent with its text.
const SHORT_TEXT_BYTES: usize = 256;

/// A shard certainly still caches a script this long after its last use; it keeps one a minute.
const CACHED_MICROS: u64 = 30_000_000;

/// A script is pipelined after this many runs without a restart.
const RUNS_BEFORE_PIPELINING: u32 = 16;

/// The most scripts whose run history the node keeps.
const RUNS_MAX: usize = 10_000;

/// The error for a pipelined script that needs a restart. No client library resends the pipeline on
/// this error.
const BEHIND_OTHERS: &[u8] = b"-UNAVAILABLE the script was not executed: it uses keys of another \
    shard that KEYS does not name, and the client has sent other commands behind it\r\n";

/// The run history of a node's scripts.
#[derive(Debug, Default)]
pub(crate) struct Scripts {
    runs: BTreeMap<[u8; 20], RunHistory>,
}

/// The run history of a script.
#[derive(Clone, Debug, Default)]
struct RunHistory {
    /// The number of runs without a restart.
    clean_runs: u32,
    /// Whether the script has ever used undeclared keys.
    uses_undeclared_keys: bool,
    /// When each shard last ran the script, and whether it did so from its cache.
    used: BTreeMap<ShardId, (Time, bool)>,
}

/// Commands with scripts that were sent to their shard.
#[derive(Debug)]
pub(crate) struct ScriptJob {
    /// The client, unless the script is pipelined.
    client: Option<WaitingClient>,
    /// The commands as the client sent them.
    requests: Requests,
    /// The shards in which the client watches keys.
    watched: Vec<ShardId>,
    /// The input that a script lacked.
    needs: ScriptNeeds,
    /// Messages that the scripts publish.
    to_publish: Vec<Message>,
    /// Whether a script has used undeclared keys.
    used_undeclared_keys: bool,
    /// Each script's SHA-1, and whether its text was sent.
    scripts: Vec<([u8; 20], bool)>,
    sent_at: Time,
}

impl Scripts {
    /// Whether a script may be pipelined, and whether its text can be omitted for this shard.
    fn expects(&self, call: &ScriptCall<'_>, shard: ShardId, now: Time) -> (bool, bool) {
        let is_short = call.text.is_none_or(|text| text.len() <= SHORT_TEXT_BYTES);
        let Some(runs) = self.runs.get(&call.sha1) else { return (false, false) };
        let used = runs.used.get(&shard).filter(|(at, _)| now.since(*at) < CACHED_MICROS);
        let is_proven = is_short || used.is_some_and(|(_, by_name)| *by_name);
        let may_pipeline =
            !runs.uses_undeclared_keys && runs.clean_runs >= RUNS_BEFORE_PIPELINING && is_proven;
        (may_pipeline, !is_short && used.is_some())
    }

    /// Records a run without a restart or, if `sent` is `None`, a run that lacked something.
    fn record_run(&mut self, name: [u8; 20], shard: ShardId, sent: Option<(Time, bool)>) {
        if self.runs.len() >= RUNS_MAX && !self.runs.contains_key(&name) {
            self.runs.clear();
        }
        let runs = self.runs.entry(name).or_default();
        match sent {
            Some((at, had_text)) => {
                runs.clean_runs = runs.clean_runs.saturating_add(1);
                runs.used.insert(shard, (at, !had_text));
            }
            None => _ = runs.used.remove(&shard),
        }
    }

    /// Records that a script uses undeclared keys, which may be in other shards next time.
    fn record_undeclared_keys(&mut self, name: [u8; 20]) {
        if let Some(runs) = self.runs.get_mut(&name) {
            runs.uses_undeclared_keys = true;
        }
    }
}

/// Whether a command calls a script or a function.
pub(crate) fn is_script(spec: &Spec) -> bool {
    spec.is_of_node() && (spec.name.starts_with("eval") || spec.name.starts_with("fcall"))
}

impl Clients {
    /// Plans a script: a request to the shard with all its keys, or else a command for this node to
    /// execute.
    pub(crate) fn plan_script(
        &self,
        cx: &Context,
        shards: &Shards,
        client: &Client,
        args: Args<'_>,
    ) -> Result<Request, ScriptPlanError> {
        let Some(map) = &cx.map else { return Err(ScriptPlanError::Refused(NOT_FOUNDED.to_vec())) };
        let (call, flags) = self.catalog.call(documents(shards), args)?;
        if flags.no_cluster && client.port_kind() == PortKind::Cluster {
            let text = "ERR Can not run script on cluster, 'no-cluster' flag is set.";
            return Err(ScriptPlanError::refused(text));
        }
        let owner = |key: &&[u8]| map.owner(slot_of(key));
        let first = call.keys.first().and_then(owner);
        let shard = first.filter(|first| call.keys.iter().all(|key| owner(key) == Some(*first)));
        let restore = find(b"restore").filter(|_| !call.is_read_only && !flags.no_writes);
        let concerned = shard.map_or(cx.data_shards.clone(), |shard| vec![shard]);
        let refusal = restore.and_then(|it| shards.growth.refusal(it, concerned.into_iter()));
        if let Some(refusal) = refusal {
            return Err(ScriptPlanError::Refused(refusal));
        }
        // Only this node can check the permissions of a restricted user.
        let shard = shard.filter(|_| client.user().may_everything());
        let mut request = Request::whole(shard.unwrap_or(META), WHOLE_SHARD, args.into());
        request.spans_shards = shard.is_none();
        Ok(request)
    }

    /// Rewrites scripts, with their texts, for execution on this node.
    pub(crate) fn localize_scripts(
        &self,
        shards: &Shards,
        requests: Requests,
    ) -> Result<Requests, Vec<u8>> {
        let spread = |request: Request| {
            let is_script = resolve(request.args()).is_ok_and(is_script);
            if !is_script {
                return Ok(request);
            }
            let found = self.catalog.call(documents(shards), request.args());
            let (call, _) = found.map_err(ScriptPlanError::into_reply)?;
            let args = call.to_args().with_context_of(request.args());
            let mut request = Request::whole(META, WHOLE_SHARD, args);
            request.spans_shards = true;
            Ok(request)
        };
        requests.into_iter().map(spread).collect()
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
        let caller = self.callers.get(conn)?;
        let args = caller.client.args();
        if spec.name == "eval" || spec.name == "eval_ro" {
            let text = args.get(1).unwrap_or_default().to_vec();
            self.catalog.add(&text);
        }
        let caller = self.callers.get(conn)?;
        let request = match self.plan_script(cx, shards, &caller.client, caller.client.args()) {
            Ok(request) => request,
            Err(ScriptPlanError::Unknown(_)) if self.waits_for_meta(cx, shards, conn) => {
                return Some(spec);
            }
            Err(why) => {
                self.callers.get_mut(conn)?.client.reply(&why.into_reply());
                return None;
            }
        };
        self.catalog.end_lookup(conn);
        let caller = self.callers.get(conn)?;
        let requests = Requests::from_iter([request]);
        if requests[0].spans_shards {
            if caller.client.pending() > 0 {
                return Some(spec);
            }
            match self.localize_scripts(shards, requests) {
                Ok(requests) => {
                    let _ = self.start_cross_shard(cx, shards, conn, spec, requests, None);
                }
                Err(reply) => self.callers.get_mut(conn)?.client.reply(&reply),
            }
            return None;
        }
        let may_pipeline = self.may_pipeline(shards, &requests[0], now.time);
        if !may_pipeline && caller.client.pending() > 0 {
            return Some(spec);
        }
        if self.must_wait(cx, conn, true, &requests) {
            return Some(spec);
        }
        let caller = self.callers.get_mut(conn)?;
        let place = caller.client.defer_with_command();
        let client = (!may_pipeline).then(|| waiting(caller, conn, place));
        let gather = Gather::of_batch(place, true, vec![Member::Parts(1, None)], vec![Vec::new()]);
        self.submit_with_scripts(cx, shards, conn, (client, requests, Vec::new()), gather, now);
        None
    }

    fn may_pipeline(&self, shards: &Shards, request: &Request, now: Time) -> bool {
        let call = self.catalog.call(documents(shards), request.args());
        call.is_ok_and(|(call, _)| self.scripts.expects(&call, request.shard, now).0)
    }

    /// Sends commands with scripts to the one shard that has all their keys. For a transaction, the
    /// first part of the gathered reply says whether the commands ran.
    pub(crate) fn submit_with_scripts(
        &mut self,
        cx: &mut Context,
        shards: &Shards,
        conn: ConnId,
        (client, requests, watched): (Option<WaitingClient>, Requests, Vec<ShardId>),
        mut gather: Gather,
        now: Now,
    ) {
        let (shard, mut scripts, mut asked) = (requests[0].shard, Vec::new(), Requests::new());
        if gather.begins_with_check() {
            let watcher = client.as_ref().filter(|_| !watched.is_empty());
            let watcher = watcher.map_or(0, |client| client.number);
            let args = super::transaction::watch_command(cx, b"ATTEMPT", watcher, &[]);
            asked.push(Request::whole(shard, WHOLE_SHARD, args));
        }
        for request in &requests {
            let args = request.args();
            let is_script = resolve(args).is_ok_and(is_script);
            let call = is_script.then(|| self.catalog.call(documents(shards), args).ok()).flatten();
            let Some((mut call, _)) = call else {
                asked.push(Request::whole(shard, request.slot, args.into()));
                continue;
            };
            if self.scripts.expects(&call, shard, now.time).1 {
                call.text = None;
            }
            scripts.push((call.sha1, call.text.is_some()));
            let args = call.to_args().with_context_of(args);
            asked.push(Request::whole(shard, WHOLE_SHARD, args));
        }
        let (needs, to_publish, sent_at) = (ScriptNeeds::default(), Vec::new(), now.time);
        let place = gather.place;
        let used_undeclared_keys = false;
        let job = ScriptJob {
            client,
            requests,
            watched,
            needs,
            to_publish,
            used_undeclared_keys,
            scripts,
            sent_at,
        };
        gather.scripts = Some(Box::new(job));
        self.submit_to_shards(cx, conn, (true, false), asked, (place, Some(gather)), now);
    }

    /// Completes or restarts commands with scripts once all their replies have arrived.
    pub(crate) fn on_scripts_answered(
        &mut self,
        cx: &mut Context,
        shards: &mut Shards,
        conn: ConnId,
        mut gather: Gather,
    ) {
        let Some(job) = gather.scripts.take() else { return };
        let shard = job.requests[0].shard;
        if !job.needs.is_empty() {
            for (name, _) in &job.scripts {
                self.scripts.record_run(*name, shard, None);
            }
            return self.restart_scripts(cx, shards, conn, gather, *job);
        }
        let replies = gather.answers();
        if !is_refusal(&replies[0]) && !replies[0].starts_with(b"-UNCERTAIN ") {
            for (name, had_text) in job.scripts {
                self.scripts.record_run(name, shard, Some((job.sent_at, had_text)));
                if job.used_undeclared_keys {
                    self.scripts.record_undeclared_keys(name);
                }
            }
        }
        self.publish_all(cx, job.to_publish);
        if let Some(client) = job.client {
            return self.answer_waiting(cx, &client, &job.watched, &replies);
        }
        self.answer_combined(conn, gather.place, &replies[0]);
    }

    /// Restarts a script that lacked its text or some keys, and so had no effect.
    fn restart_scripts(
        &mut self,
        cx: &mut Context,
        shards: &mut Shards,
        conn: ConnId,
        mut gather: Gather,
        job: ScriptJob,
    ) {
        let ScriptJob { client, requests, watched, needs, scripts, .. } = job;
        let Some(caller) = self.callers.get_mut(conn) else { return };
        let is_last = caller.client.pending() == 1;
        let client = client.or_else(|| is_last.then(|| waiting(caller, conn, gather.place)));
        if !needs.text {
            for (name, _) in scripts {
                self.scripts.record_undeclared_keys(name);
            }
        }
        let Some(client) = client else {
            return self.answer_combined(conn, gather.place, BEHIND_OTHERS);
        };
        if needs.text {
            gather.reset();
            let (now, asked) = (cx.last_now, (Some(client), requests, watched));
            return self.submit_with_scripts(cx, shards, conn, asked, gather, now);
        }
        match self.localize_scripts(shards, requests) {
            Ok(requests) => {
                gather.remove_leading_check();
                let asked = (requests, watched.as_slice());
                self.begin_computation_with(cx, client, asked, gather, needs.keys);
            }
            Err(reply) => self.answer_waiting(cx, &client, &watched, &[reply]),
        }
    }
}

/// Makes the client wait for the reply to its last command.
pub(crate) fn waiting(caller: &mut Caller, conn: ConnId, place: u64) -> WaitingClient {
    let (number, usual_bytes) = (caller.client.id(), caller.client.pause_pipeline());
    let user = Arc::clone(caller.client.user());
    WaitingClient { conn, places: vec![place], number, usual_bytes, is_write: true, user }
}

impl Gather {
    /// Unwraps a script's reply from the shard and returns the part meant for the client.
    pub(crate) fn unwrap_script_reply(&mut self, reply: &[u8]) -> Option<Vec<u8>> {
        let job = self.scripts.as_mut().filter(|_| reply.first() == Some(&b'>'))?;
        match ScriptReply::read(reply) {
            ScriptReply::Done(mut done) => {
                job.to_publish.append(&mut done.to_publish);
                job.used_undeclared_keys |= done.used_undeclared_keys;
                Some(done.reply)
            }
            ScriptReply::Needs(needs) => {
                job.needs = needs;
                Some(b"_\r\n".to_vec())
            }
        }
    }
}
