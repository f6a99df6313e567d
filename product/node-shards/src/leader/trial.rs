//! A leader's trials of suspended scripts, and their kills (P34).
//!
//! A *long* script is too slow for the event loop. The script is *deferred* to the next entry, and
//! runs in a job, which takes the shard's table.
//!
//! All replicas roll back and *suspend* a long script that exceeds its budget of instructions. The
//! leader then executes the script speculatively in a job, where `SCRIPT KILL` can stop it: the
//! trial. The leader logs the result as a *verdict*: all replicas run the script, or all fail it.
//!
//! | phase | ends when | a kill |
//! |---|---|---|
//! | `Waiting` | the script is suspended, and the whole log is applied | waits |
//! | `Ready` | a job takes the table | succeeds |
//! | `Running` | the job returns | succeeds |
//! | `Decided` | the Raft core accepts the verdict | is too late |
//! | `Proposed` | the verdict is applied | is too late |
//!
//! Once a suspended script is the current one, the leader proposes nothing but its verdict. So the
//! replicas repeat the script on the state of its trial. Until the trial ends, the leader refuses
//! all requests: their nodes then know that no log has these requests, and may answer `BUSY`.
//!
//! Eviction is an exception, and goes on (`eviction.rs`). Its entries have no timestamp, and spare
//! the script's locked keys. A repetition that takes another path all the same, and spends the
//! instructions that its verdict grants, is suspended again.
//!
//! Invariant: only the leader that has logged a script lets it run after a suspension. So a kill is
//! final before its verdict commits, and neither an election nor a restart repeats a trial.
//!
//! A script is identified by its *place*: its number in the shard's lock queue, where it waits
//! while it is deferred or suspended. `node/long_work.rs` drives the trials and the
//! kills.

use std::panic::{AssertUnwindSafe, catch_unwind};

use crate::grants::trial_bytes;
use flotilla_kv::machine::{LongScript, TrialVerdict};
use flotilla_kv::{Machine, Origin};
use flotilla_lua::Interrupt;
use flotilla_node_base::facts::Facts;
use flotilla_node_base::log_line::{LogLine, LogTopic};
use flotilla_node_io::Io;
use flotilla_node_io::transport::codec::{Activity, BusyReport, KillOutcome, RefusalReason};
use flotilla_raft::{Index, Payload, RequestId, Time};
use flotilla_shard::ShardId;

use crate::replica::{Replica, panic_text};
use crate::replies::Replies;

/// The reply of a killed script or function.
pub const KILLED: &[u8] =
    b"-ERR Script killed by user with SCRIPT KILL...; the script has changed nothing\r\n";

/// The reply of a suspended script that gets no trial, or whose leader stops.
const LEADER_CHANGED: &[u8] = b"-ERR script stopped: its shard's leader has stopped or changed; \
    the script has changed nothing\r\n";

/// The long scripts of one leader.
#[derive(Debug, Default)]
pub struct Trials {
    /// The scripts up to this index are those of earlier leaders, and fail without a trial.
    inherited: Index,
    current: Option<Box<CurrentScript>>,
}

/// The long script that occupies the shard.
#[derive(Debug)]
struct CurrentScript {
    script: LongScript,
    /// The first turn that has seen the script.
    since: Option<Time>,
    phase: Phase,
    switch: KillSwitch,
    /// The activity that the leader has last reported to all nodes.
    reported: Activity,
}

#[derive(Debug)]
enum Phase {
    /// The script runs on all replicas, or the entries after its suspension are not applied yet.
    Waiting,
    /// The trial waits for a job.
    Ready(TrialRun),
    /// A job has the table, and runs the trial.
    Running,
    /// The verdict is final, and not in the log yet.
    Decided(TrialVerdict),
    /// The verdict is in the log at this index.
    Proposed(Index),
}

/// Ends a script's job: at a kill, or when the switch is dropped with its leader or node.
#[derive(Debug)]
pub struct KillSwitch {
    /// Stops the running script.
    pub interrupt: Interrupt,
    is_function: bool,
}

/// The work of a trial's job.
#[derive(Clone, Debug)]
pub(crate) struct TrialRun {
    /// The script's place in the lock queue.
    place: u64,
    pub(crate) request: (Origin, u64),
    /// The cluster's feature level.
    level: u8,
    instructions_max: u64,
    memory_bytes: Option<u64>,
    pub(crate) interrupt: Interrupt,
}

impl Trials {
    /// The state of a leader whose own entries follow `index`.
    pub(crate) fn after(index: Index) -> Self {
        Self { inherited: index, current: None }
    }

    /// Looks for a long script after an entry.
    #[inline]
    pub(crate) fn on_applied(&mut self, machine: &Machine) {
        if self.current.is_some() || machine.has_deferred() {
            self.update_current(machine);
        }
    }

    /// Makes the table's long script the current one, or ends the current one after its verdict.
    #[cold]
    fn update_current(&mut self, machine: &Machine) {
        match self.current.as_ref().map(|current| &current.phase) {
            // Another script may be suspended already. That script becomes current only after the
            // next entry, so that a series of trials can't starve the waiting commands.
            Some(Phase::Proposed(index)) if index.0 <= machine.applied_index() => {
                self.current = None;
            }
            None | Some(Phase::Waiting) => {
                let before = self.current.take();
                let Some(script) = machine.long_script() else { return };
                let mut current = CurrentScript::new(script);
                // A script's running time, which decides on `BUSY`, goes on across its suspension.
                if let Some(before) = before
                    && before.script.place == current.script.place
                {
                    current.since = before.since;
                    current.reported = before.reported;
                }
                self.current = Some(Box::new(current));
            }
            Some(_) => {}
        }
    }

    /// Hands the trial to a job.
    pub(crate) fn take_run(&mut self) -> Option<TrialRun> {
        let phase = &mut self.current.as_mut()?.phase;
        let Phase::Ready(run) = phase else { return None };
        let run = run.clone();
        *phase = Phase::Running;
        Some(run)
    }

    /// Takes the result of a job, unless a kill has come first.
    pub(crate) fn on_tried(&mut self, verdict: TrialVerdict) {
        if let Some(current) = &mut self.current
            && current.is_undecided()
        {
            current.phase = Phase::Decided(verdict);
        }
    }

    /// Kills the script at `place`; `is_function` tells `FUNCTION KILL` from `SCRIPT KILL`. Returns
    /// `None` if the kill must wait: the caller repeats it until the script has ended or its trial
    /// begins.
    pub fn kill(&mut self, place: u64, is_function: bool) -> Option<KillOutcome> {
        let Some(current) = self.current.as_mut().filter(|current| current.script.place == place)
        else {
            return Some(KillOutcome::NotBusy);
        };
        match current.phase {
            // All replicas may be running the script, and can't stop at the same instruction.
            Phase::Waiting => None,
            Phase::Ready(_) | Phase::Running => {
                let outcome = current.switch.kill(is_function);
                // The job may have ended already. Deciding here makes `on_tried` drop its result.
                if outcome == KillOutcome::Killed {
                    current.phase = Phase::Decided(TrialVerdict::Fail(KILLED.to_vec()));
                }
                Some(outcome)
            }
            // The script has been stopped already.
            _ if current.switch.interrupt.is_raised() => Some(KillOutcome::NotBusy),
            // The verdict may commit at any moment.
            _ => Some(KillOutcome::TooLate),
        }
    }

    /// The place of the long script in the lock queue.
    pub fn place(&self) -> Option<u64> {
        self.current.as_ref().map(|current| current.script.place)
    }

    /// Whether the leader may propose only a verdict.
    #[inline]
    pub(crate) fn blocks_proposals(&self) -> bool {
        self.current.as_ref().is_some_and(|current| current.script.is_suspended)
    }

    /// Whether a trial waits for a job.
    #[inline]
    pub(crate) fn needs_job(&self) -> bool {
        self.current.as_ref().is_some_and(|current| matches!(current.phase, Phase::Ready(_)))
    }
}

impl CurrentScript {
    fn new(script: LongScript) -> Self {
        let switch = KillSwitch::new(script.function.is_some());
        Self { script, since: None, phase: Phase::Waiting, switch, reported: Activity::Commands }
    }

    /// Whether the script is suspended, and may still run for ever.
    fn is_undecided(&self) -> bool {
        self.script.is_suspended && !matches!(self.phase, Phase::Decided(_) | Phase::Proposed(_))
    }

    /// The kind of work that the nodes are told of. Only an undecided script can be killed.
    fn activity(&self) -> Activity {
        if self.is_undecided() { self.switch.activity() } else { Activity::Commands }
    }

    /// Makes the trial wait for a job, and tells the operator how to end it.
    fn begin_trial(&mut self, facts: &Facts, io: &mut Io, shard: ShardId) {
        assert!(self.script.is_suspended, "only a suspended script gets a trial");
        self.phase = Phase::Ready(TrialRun {
            place: self.script.place,
            request: self.script.request,
            level: facts.level,
            instructions_max: facts.options.max_script_instructions,
            memory_bytes: trial_bytes(facts, io, shard),
            interrupt: self.switch.interrupt.clone(),
        });
        let command = kill_command(self.switch.is_function);
        io.log(self.log_line(shard, &format!("busy script: its shard waits; {command} ends it")));
    }

    fn log_line(&self, shard: ShardId, message: &str) -> LogLine {
        let LongScript { node, sha1, function, .. } = &self.script;
        let name = function.clone().unwrap_or_else(|| hex::encode(sha1));
        let line = LogLine::warning(LogTopic::Client, message);
        line.with("shard", shard).with("script", name).with("called_at_node", node)
    }
}

impl KillSwitch {
    /// Creates the switch of a script or function that has yet to run.
    pub fn new(is_function: bool) -> Self {
        Self { interrupt: Interrupt::default(), is_function }
    }

    /// The kind of work that this switch can end.
    pub fn activity(&self) -> Activity {
        if self.is_function { Activity::Function } else { Activity::Script }
    }

    /// Stops the script, if the command is the one for its kind.
    pub fn kill(&self, is_function: bool) -> KillOutcome {
        if is_function != self.is_function {
            return KillOutcome::OtherKind;
        }
        self.interrupt.raise();
        KillOutcome::Killed
    }
}

impl Drop for KillSwitch {
    fn drop(&mut self) {
        self.interrupt.raise();
    }
}

impl TrialRun {
    /// Tries the script. A panic becomes an error (P13), which halts the replica.
    pub(crate) fn execute(&self, machine: &mut Machine) -> Result<TrialVerdict, String> {
        let Self { place, level, instructions_max, memory_bytes, interrupt, .. } = self.clone();
        let trial = || machine.try_script(place, level, instructions_max, memory_bytes, interrupt);
        catch_unwind(AssertUnwindSafe(trial)).map_err(|panic| panic_text(panic.as_ref()))
    }
}

/// A verdict for the Raft core.
pub(crate) struct VerdictProposal {
    pub(crate) id: RequestId,
    pub(crate) payload: Payload,
    /// The index that the entry gets if the core accepts it.
    pub(crate) index: Index,
    /// The line to log then.
    pub(crate) line: LogLine,
}

impl Replica {
    /// Takes the next step for the long script. Returns whether the nodes need a new report.
    pub(crate) fn advance_trial(
        &mut self,
        facts: &Facts,
        io: &mut Io,
        replies: &mut Replies,
        now: Time,
    ) -> bool {
        let shard = self.shard;
        let Self { lead: Some(lead), raft, applied, .. } = self else {
            return false;
        };
        let Some(current) = &mut lead.trials.current else { return false };
        current.since.get_or_insert(now);
        if current.is_undecided() {
            // An earlier leader may have answered a kill of this script, and a stopping node can't
            // wait for a script that may never end.
            if current.script.index <= lead.trials.inherited.0 || facts.run_state.is_stopping {
                current.phase = Phase::Decided(TrialVerdict::Fail(LEADER_CHANGED.to_vec()));
            } else if matches!(current.phase, Phase::Waiting) && *applied == raft.last_index() {
                // An unapplied entry could change the state between the trial and its repetition.
                current.begin_trial(facts, io, shard);
            }
        }
        let activity = current.activity();
        let has_changed = std::mem::replace(&mut current.reported, activity) != activity;
        if current.is_undecided() {
            // No log has these requests, so their nodes may answer `BUSY`.
            lead.refuse_queued(shard, RefusalReason::Busy, replies);
        }
        has_changed
    }

    /// Returns the entry of a decided verdict, which the caller must propose.
    pub(crate) fn verdict_to_propose(&mut self, facts: &Facts) -> Option<VerdictProposal> {
        let shard = self.shard;
        let lead = self.lead.as_mut()?;
        let current = lead.trials.current.as_ref()?;
        let Phase::Decided(verdict) = &current.phase else { return None };
        let line = match verdict {
            TrialVerdict::Run { .. } => {
                assert!(!current.switch.interrupt.is_raised(), "a killed script never runs");
                assert!(
                    current.script.index > lead.trials.inherited.0,
                    "only the leader that has logged a script lets it run"
                );
                current.log_line(shard, "script ended: the replicas repeat it")
            }
            TrialVerdict::Fail(error) => {
                // The job may still be running, and the verdict needs its table.
                current.switch.interrupt.raise();
                // The log line omits the `-` with which the error reply begins.
                let reply = String::from_utf8_lossy(&error[1..]);
                current.log_line(shard, "script stopped").with("reply", reply.trim_end())
            }
        };
        let payload = Payload::new(verdict.to_entry(current.script.place, facts.level));
        let index = self.raft.last_index().next();
        Some(VerdictProposal { id: lead.next_id(), payload, index, line })
    }

    /// Records that the verdict is in the log at `index`, unless the Raft core has refused the
    /// proposal. A later turn then tries again.
    pub(crate) fn after_verdict_proposal(&mut self, io: &mut Io, index: Index, line: LogLine) {
        if self.raft.last_index() < index {
            return;
        }
        if let Some(lead) = &mut self.lead
            && let Some(current) = &mut lead.trials.current
        {
            current.phase = Phase::Proposed(index);
            io.log(line);
        }
    }

    /// The report of a busy shard, if this replica still leads it.
    pub(crate) fn busy_report(&self, now: Time) -> Option<BusyReport> {
        let lead = self.lead.as_ref()?;
        let current = lead.trials.current.as_deref();
        let since = current.and_then(|current| current.since);
        let elapsed_ms = since.map_or(0, |since| now.since(since) / 1_000);
        let activity = current.map_or(Activity::Commands, CurrentScript::activity);
        Some(BusyReport { shard: self.shard, term: lead.term, activity, elapsed_ms })
    }

    /// Whether the replica leads a long script, which would fail if the leader changed.
    pub fn leads_long_script(&self) -> bool {
        self.lead.as_ref().is_some_and(|lead| lead.trials.current.is_some())
    }
}

/// The command that kills a function, or a script.
pub fn kill_command(is_function: bool) -> &'static str {
    if is_function { "FUNCTION KILL" } else { "SCRIPT KILL" }
}
