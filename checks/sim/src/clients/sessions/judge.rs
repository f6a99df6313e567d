//! Judges the replies to a call, and finds the commands that ran.
//!
//! A *refusal* is an error that the model knows nothing of, such as `OOM` or `NOPERM`. Each refusal
//! needs a cause in the run, and each command that ran needs the absence of such causes.

use flotilla_kv::command::Flag;
use flotilla_kv::execute::NEEDS_MEMORY;
use flotilla_resp::Value;
use flotilla_shard::FEATURE_LEVEL;

use super::outcomes::may_be_unknown;
use super::outcomes::runs_all_steps;
use super::{Pending, Sessions};
use crate::causes::Cause;
use crate::check::metadata::{MetadataRecord, Permissions};
use crate::clock::Micros;
use crate::cluster::Cluster;
use crate::features::{Feature, VALUE_BYTES_MAX};
use crate::marks::Mark;
use crate::mixed::Step;
use crate::mixed::call::{Call, Closing, Ending, Item, Script, Source};
use crate::mixed::composer::{Role, timeout_ms};
use crate::mixed::replies::code;

const ABORTED: &str = "EXECABORT Transaction discarded because of: ";

/// Parts of the errors for a user who lacks a right, or no longer exists.
const DENIALS: [&str; 5] =
    ["NOPERM", "user executing the script", "ACL failure", "UNBLOCKED the user", "of SORT denied"];

/// The judgement of one call.
pub(super) struct Judge<'a> {
    cluster: &'a Cluster,
    sessions: &'a Sessions,
    pending: &'a Pending,
    role: Role,
    machine: usize,
    is_on_cluster_port: bool,
    /// The commands that ran, each with its reply, and whether a script ran the command.
    pub(super) ran: Vec<(&'a Step, Option<&'a Value>, bool)>,
    /// Whether the replies leave open what ran.
    pub(super) is_uncertain: bool,
    pub(super) marks: Vec<Mark>,
}

impl<'a> Judge<'a> {
    /// Begins to judge a call of the session at `at`.
    pub(super) fn new(
        cluster: &'a Cluster,
        sessions: &'a Sessions,
        at: usize,
        pending: &'a Pending,
    ) -> Self {
        let session = &sessions.all[at];
        let (role, machine) = (session.role, session.connection.machine);
        Self {
            cluster,
            sessions,
            pending,
            role,
            machine,
            is_on_cluster_port: session.connection.cluster_client.is_some(),
            ran: Vec::new(),
            is_uncertain: false,
            marks: Vec::new(),
        }
    }

    /// Returns whether the call has succeeded as a whole.
    pub(super) fn judge_call(&mut self) -> Result<bool, String> {
        let pending = self.pending;
        let reply = pending.replies.last().expect("a call has a reply");
        match &pending.call {
            Call::Single(item) => self.judge_item(item, reply)?,
            Call::Transaction(items, closing) => self.judge_transaction(items, *closing)?,
            Call::Watch(step) => self.judge_step(step, reply, false)?,
            Call::Unchecked(_) => {}
            Call::Intrusion(step)
                if step.has_word("guess")
                    && self.cluster.config.node.password.is_none()
                    && self.has_old_users() => {}
            Call::Intrusion(_) => {
                let refusals =
                    ["NOAUTH", "WRONGPASS", "LOADING", "CLUSTERDOWN", "UNAVAILABLE", "ERR"];
                if !reply.as_error().is_some_and(|error| refusals.contains(&code(error))) {
                    return Err("a stranger gets an answer".to_owned());
                }
                self.marks.push(Mark::StrangerRefused);
            }
            _ if self.is_refusal(&[], reply)? => {}
            Call::Greeting(_, Some(version)) => match reply.as_error() {
                Some(_) => self.sees(MetadataRecord::User, |it| it != *version || it == 0)?,
                None if self.has_old_users() => {}
                None => self.sees(MetadataRecord::User, |it| it == *version && it > 0)?,
            },
            Call::Probe(_, record) => {
                let exists = matches!(reply, Value::Simple(_));
                self.sees(*record, |version| (version > 0) == exists)?;
            }
            // There was nothing to remove.
            Call::Change(_, record, 0) if matches!(reply, Value::Error(_) | Value::Integer(0)) => {
                let until = self.sessions.metadata.absent_until(*record, pending.number);
                return self.is_in_time(*record, until).map(|()| false);
            }
            // A node that is not founded yet has level 0, and no users.
            Call::Greeting(..) | Call::Change(..)
                if reply.as_error().is_some() && pending.level > 0 =>
            {
                return Err("a valid command fails".to_owned());
            }
            Call::Greeting(..) | Call::Change(..) => {}
        }
        Ok(reply.as_error().is_none())
    }

    /// A node that has waited in vain for its lease logs clients in by its old users, and runs no
    /// command for them (P19).
    fn has_old_users(&self) -> bool {
        self.cluster.machines[self.machine].stale_at >= Some(self.pending.sent)
    }

    fn judge_transaction(&mut self, items: &'a [Item], closing: Closing) -> Result<(), String> {
        let [multi, queued @ .., last] = self.pending.replies.as_slice() else {
            unreachable!("a transaction has two replies at least")
        };
        if self.is_refusal(&[], multi)? {
            let is_whole = queued.iter().all(|reply| reply.as_error().is_some());
            return is_whole.then_some(()).ok_or("MULTI is refused, and its commands run".into());
        }
        let mut is_spoiled = closing == Closing::Spoiled;
        for (item, reply) in items.iter().zip(queued) {
            if self.is_refusal(item.steps(), reply)? {
                is_spoiled = true;
            } else if reply.as_bytes() != Some(b"QUEUED") {
                return Err("a command is not queued".to_owned());
            }
        }
        let steps: Vec<Step> = self.pending.call.steps().cloned().collect();
        match last {
            Value::Simple(_) if closing == Closing::Discard => Ok(()),
            Value::Error(error) if is_spoiled && code(error) == "EXECABORT" => Ok(()),
            Value::Error(_) if self.is_refusal(&steps, last)? => Ok(()),
            // A script that reaches a limit undoes its whole transaction.
            Value::Error(_) if items.iter().any(Item::reaches_limit) => Ok(()),
            Value::Null if !is_spoiled => Ok(()),
            Value::Array(replies) if !is_spoiled && replies.len() == items.len() => {
                items.iter().zip(replies).try_for_each(|(item, reply)| self.judge_item(item, reply))
            }
            _ => Err("the transaction has a wrong reply".to_owned()),
        }
    }

    fn judge_item(&mut self, item: &'a Item, reply: &'a Value) -> Result<(), String> {
        match item {
            Item::Command(step) => self.judge_step(step, reply, false),
            Item::Script(script) if self.is_refusal(&script.steps, reply)? => Ok(()),
            Item::Script(script) => self.judge_script(script, reply),
        }
    }

    fn judge_script(&mut self, script: &'a Script, reply: &'a Value) -> Result<(), String> {
        let record = match script.source {
            Source::Text { .. } | Source::Batched => None,
            Source::Loaded => Some(MetadataRecord::Script),
            Source::Function => Some(MetadataRecord::Library),
        };
        let sees = |it: &Self, is_wanted: &dyn Fn(u64) -> bool| {
            record.map_or(Ok(()), |record| it.sees(record, is_wanted))
        };
        let may_run = |step: &&Step| !script.is_read_only || !step.spec.is_write();
        match (reply, script.ending) {
            (Value::Error(error), _)
                if record.is_some()
                    && (code(error) == "NOSCRIPT" || error.contains("not found")) =>
            {
                sees(self, &|version| version == 0)
            }
            (Value::Error(_), Ending::Limit | Ending::Runaway) => {
                self.marks.push(Mark::ScriptStopped);
                Ok(())
            }
            (Value::Error(_), Ending::Error) => {
                let is_known = runs_all_steps(self.cluster, self.role, self.pending);
                self.is_uncertain |= !is_known;
                self.ran.extend(script.steps.iter().filter(may_run).map(|step| (step, None, true)));
                Ok(())
            }
            (Value::Array(parts), Ending::Return | Ending::Branch | Ending::Long) => {
                let [Value::Integer(version), Value::Array(replies)] = parts.as_slice() else {
                    return Err("the script has a wrong reply".to_owned());
                };
                sees(self, &|it| it == *version as u64)?;
                let steps = script.steps_after(replies.first());
                if replies.len() != steps.len() {
                    return Err("the script has a wrong number of replies".to_owned());
                }
                self.check_memory(script.steps.first().filter(may_run).zip(replies.first()))?;
                for (step, reply) in steps.into_iter().zip(replies) {
                    if may_run(&step) {
                        self.judge_step(step, reply, true)?;
                    } else if reply.as_error().is_none() {
                        return Err("a read-only script has written".to_owned());
                    }
                }
                Ok(())
            }
            _ => Err("the script has a wrong reply".to_owned()),
        }
    }

    fn judge_step(
        &mut self,
        step: &'a Step,
        reply: &'a Value,
        is_in_script: bool,
    ) -> Result<(), String> {
        let is_alone = matches!(self.pending.call, Call::Single(Item::Command(_)));
        // An index that is not built yet needs memory too.
        let may_grow = step.spec.has(Flag::DenyOom) || step.is_search();
        if is_alone && !may_grow && reply.as_error().map(code) == Some("OOM") {
            return Err("a command that needs no memory is refused".to_owned());
        }
        if self.is_refusal(std::slice::from_ref(step), reply)? {
            // Below feature level 6, other shards may have done their parts.
            let is_split = is_alone && step.is_flush() && !self.pending.has_latest_rules;
            self.is_uncertain |= is_split && !self.sessions.composer.has_one_shard;
            return Ok(());
        }
        let level = step.spec.level_of(step.args.as_args());
        if reply.as_error().is_some() {
            // A script does not learn why a command is unknown.
            if is_in_script && may_be_unknown(self.cluster, self.pending, level) {
                return Ok(());
            }
        } else if self.cluster.level().is_some_and(|highest| highest < level) {
            return Err(format!("a command of feature level {level} runs too early"));
        } else if self.role == Role::Restricted {
            self.sees(MetadataRecord::User, |it| it > 0 && Permissions::of(it).allows(step))?;
        }
        if !is_in_script {
            self.check_memory(Some((step, reply)))?;
        }
        if !is_in_script && self.is_oversized(std::slice::from_ref(step)) {
            return Err("a value above the limit is accepted".to_owned());
        }
        self.ran.push((step, Some(reply), is_in_script));
        Ok(())
    }

    /// A node that is at its memory limit lets no data grow.
    fn check_memory(&self, ran: Option<(&Step, &Value)>) -> Result<(), String> {
        let Some((step, reply)) = ran else {
            return Ok(());
        };
        let grows = step.spec.has(Flag::DenyOom) && reply.as_error().is_none();
        let is_full = !self.cluster.config.changes_membership()
            && self.cluster.lacks_memory_since(self.machine, self.pending.sent);
        if grows && is_full { Err("data grows above the memory limit".to_owned()) } else { Ok(()) }
    }

    /// Whether a reply to these commands is a refusal.
    ///
    /// # Errors
    /// The refusal has no cause.
    fn is_refusal(&mut self, steps: &[Step], reply: &Value) -> Result<bool, String> {
        let Some(error) = reply.as_error() else { return Ok(false) };
        let error = error.strip_prefix(ABORTED).unwrap_or(error);
        let (cluster, Pending { sent, level, .. }) = (self.cluster, self.pending);
        let has = |text: &str| error.contains(text);
        let (items, has_kills) =
            (self.pending.call.items(), cluster.config.features.has(Feature::Kills));
        let long_scripts = items.iter().filter(|item| item.is_long()).count();
        let has_cause = match code(error) {
            "UNCERTAIN" => {
                self.is_uncertain = true;
                !cluster.is_orderly_at(*sent)
            }
            "CLUSTERDOWN" | "UNAVAILABLE" | "LOADING"
                if cluster.is_undisturbed_at(*sent) && !has("script was not executed") =>
            {
                false
            }
            // A node that starts refuses at once; a timeout is the cluster's failure.
            "CLUSTERDOWN" | "UNAVAILABLE" if !has("load") && cluster.is_orderly_at(*sent) => {
                !cluster.has_waited_for_timeout(*sent)
            }
            "CLUSTERDOWN" | "UNAVAILABLE" | "LOADING" => true,
            "BUSY" => {
                self.marks.push(Mark::BehindScript);
                cluster.has_cause(self.machine, Cause::LongScript, *sent)
            }
            _ if has("Script killed") => {
                self.marks.push(Mark::ScriptKilled);
                // A kill also ends a short script that runs in a job of its own node.
                (has_kills || self.sessions.has_sent_kill)
                    && items.iter().any(|item| matches!(item, Item::Script(_)))
            }
            _ if has("leader has stopped or changed") => has_kills && long_scripts > 0,
            // The scripts of a transaction share the limit of their trial.
            _ if has(" instructions;") && long_scripts > 1 => has_kills,
            "MISCONF" => cluster.has_cause(self.machine, Cause::FullDisk, *sent),
            "MOVED" => self.is_on_cluster_port,
            "CROSSSLOT" if self.is_on_cluster_port => self.has_several_slots(),
            // The searcher creates and drops the indexes at its own moments, and so does a flush.
            _ if has("no such index") => steps.iter().any(Step::is_search),
            // Such a script builds a huge string, and so must fail whatever the free memory.
            _ if has(NEEDS_MEMORY) && items.iter().any(Item::reaches_limit) => return Ok(false),
            "OOM" => {
                self.marks.push(Mark::NoMemory);
                cluster.has_cause(self.machine, Cause::FullMemory, *sent)
            }
            // A blocked client gets this when its user is deleted.
            "NOAUTH" => {
                self.sees(MetadataRecord::User, |it| it == 0)?;
                self.role == Role::Restricted && steps.iter().any(|it| timeout_ms(it).is_some())
            }
            _ if DENIALS.into_iter().any(has) => {
                self.marks.push(Mark::Denied);
                let has_script = items.iter().any(|item| matches!(item, Item::Script(_)));
                let allows = |permissions: Permissions, step| {
                    permissions.allows(step) && (!has_script || permissions.allows_declaring(step))
                };
                let denies =
                    |it| it == 0 || !steps.iter().all(|step| allows(Permissions::of(it), step));
                self.sees(MetadataRecord::User, denies)?;
                self.role == Role::Restricted
            }
            _ if has("feature level") => *level < FEATURE_LEVEL,
            _ if has("exceeds maximum allowed size") => self.is_oversized(steps),
            _ if has("a cross-shard transaction can do only") => false,
            _ => return Ok(false),
        };
        if has_cause { Ok(true) } else { Err("a refusal has no cause".to_owned()) }
    }

    /// Whether the call's own commands have keys in several slots. A script may use any keys. As in
    /// Redis, the channel of `SPUBLISH` counts as a key, and has a slot of its own.
    fn has_several_slots(&self) -> bool {
        let commands = self.pending.call.items().iter().filter(|it| matches!(it, Item::Command(_)));
        let mut keys = 0;
        let mut has_channel = false;
        for step in commands.flat_map(Item::steps) {
            keys |= step.keys;
            has_channel |= step.spec.name == "spublish";
        }
        let generation = &self.sessions.generations[self.pending.generation];
        (keys.count_ones() > 1 && !generation.theme.keys.is_tagged()) || (has_channel && keys != 0)
    }

    fn is_oversized(&self, steps: &[Step]) -> bool {
        let mut words = steps.iter().flat_map(|step| step.args.as_args().iter());
        self.cluster.config.node.max_value_bytes == VALUE_BYTES_MAX
            && words.any(|word| word.len() > VALUE_BYTES_MAX)
    }

    /// Checks that the call can have seen a version of the document that `is_wanted` accepts.
    fn sees(&self, record: MetadataRecord, is_wanted: impl Fn(u64) -> bool) -> Result<(), String> {
        self.is_in_time(record, self.sessions.metadata.visible_until(record, is_wanted))
    }

    fn is_in_time(&self, record: MetadataRecord, until: Option<Micros>) -> Result<(), String> {
        match until {
            None => Err(format!("the reply fits no version of {record:?}")),
            Some(until) if until < self.pending.sent && self.cluster.config.checks_freshness() => {
                Err(format!("the reply ignores a change of {record:?} acknowledged at {until} µs"))
            }
            Some(_) => Ok(()),
        }
    }
}
