//! Runs an [exclusive](super::exclusive) call off the event loop, in jobs (P15).
//!
//! A job takes the whole call to another thread, while the shards keep its locks. The call returns
//! whenever it needs reads, and goes on in another job.
//!
//! Invariants: from the first job to the end of the last, an [`Offloaded`] record stands for the
//! attempt, so recovery spares its locks and the shards don't forget whether they have aborted it;
//! a killed script never commits.

use flotilla_kv::scripts::ScriptCall;
use flotilla_lua::Interrupt;
use flotilla_node_base::log_line::{LogLine, LogTopic};
use flotilla_node_io::transport::codec::{Activity, KillOutcome};
use flotilla_node_requests::{CoordinatorRequest, RequestKind, ShardReply};
use flotilla_node_shards::leader::trial::{KILLED, KillSwitch};
use flotilla_raft::Time;

use super::Computation;
use super::exclusive::Exclusive;
use super::execute::{Computed, Environment};
use crate::work::Class;
use crate::{Coordinator, CoordinatorEnv, Outgoing, WaitingClient};

/// A computation with all that another thread needs to execute its commands.
#[derive(Debug)]
pub struct ComputationJob {
    computation: Computation,
    /// Set if the commands have scripts.
    interrupt: Option<Interrupt>,
    exclusive: Exclusive,
    /// The result, once the commands have run to their end.
    computed: Option<Computed>,
}

impl ComputationJob {
    /// Executes the commands up to their next reads.
    pub fn run(&mut self) {
        // A killed call may lack the replies to its reads, and only returns to be aborted.
        if self.is_killed() {
            return;
        }
        self.computed = self.exclusive.resume();
    }

    /// The client of the commands.
    pub fn client(&self) -> &WaitingClient {
        &self.computation.commands.client
    }

    /// The handle that stops the job's script, if it runs one.
    pub fn interrupt(&self) -> Option<&Interrupt> {
        self.interrupt.as_ref()
    }

    fn is_killed(&self) -> bool {
        self.interrupt.as_ref().is_some_and(Interrupt::is_raised)
    }
}

/// The coordinator's record of a computation that a job owns.
#[derive(Debug)]
pub struct Offloaded {
    script: Option<RunningScript>,
    /// The job, while its exclusive call waits for reads.
    parked: Option<ComputationJob>,
}

/// The scripts of a job, for `SCRIPT KILL` and `BUSY` errors.
#[derive(Debug)]
struct RunningScript {
    started_at: Time,
    switch: KillSwitch,
}

impl Coordinator {
    /// Queues the first job of a computation that has all its locks.
    pub(super) fn offload(
        &mut self,
        env: &CoordinatorEnv<'_>,
        computation: Computation,
        environment: Environment,
    ) {
        let commands = &computation.commands;
        let call = commands.requests.iter().find_map(|request| ScriptCall::of(request.args()));
        let script = call.map(|call| RunningScript {
            started_at: env.facts.last_now.time,
            switch: KillSwitch::new(call.function.is_some()),
        });
        let interrupt = script.as_ref().map(|script| script.switch.interrupt.clone());
        let map = env.facts.map.clone().expect("commands are planned by a slot map");
        let exclusive = Exclusive::new(&computation, environment, interrupt.clone(), map);
        self.work.insert(computation.attempt.number(), Offloaded { script, parked: None });
        self.jobs.push_back(ComputationJob { computation, interrupt, exclusive, computed: None });
    }

    /// Continues a computation whose job has run.
    pub fn finish_job(&mut self, env: &mut CoordinatorEnv<'_>, mut job: ComputationJob) {
        let number = job.computation.attempt.number();
        // The kill has been answered, so the script must not commit, even if it has ended.
        if job.is_killed() {
            self.work.take::<Offloaded>(number);
            env.io.log(LogLine::warning(
                LogTopic::Client,
                "script stopped: killed on its client's node",
            ));
            self.send_decision(env, &job.computation.attempt);
            return env.fail(job.computation.commands, KILLED);
        }
        let Some(computed) = job.computed.take() else {
            return self.send_locked_reads(env, job);
        };
        // An exclusive run may outlast the request timeout, and still needs time for its commit.
        if computed.error.is_none() {
            let commands = &mut job.computation.commands;
            commands.deadline = commands.deadline.max(env.facts.request_deadline());
        }
        self.work.take::<Offloaded>(number);
        self.write_back(env, job.computation, computed);
    }

    /// Sends the reads for which an exclusive call waits, and parks its job.
    fn send_locked_reads(&mut self, env: &mut CoordinatorEnv<'_>, job: ComputationJob) {
        let number = job.computation.attempt.number();
        let deadline = env.facts.request_deadline();
        for (shard, args) in job.exclusive.reads() {
            let read = Outgoing::without_slot(CoordinatorRequest::LockedRead, args.clone());
            env.submit(RequestKind::Read, *shard, number, [read], deadline);
        }
        let record = self.work.get_mut::<Offloaded>(number).expect("each job has a record");
        record.parked = Some(job);
    }

    /// Stores a reply for an exclusive call, and queues its next job after the last reply.
    pub(crate) fn on_locked_read(&mut self, number: u64, reply: ShardReply<'_>) {
        let Some(Offloaded { parked, .. }) = self.work.get_mut(number) else { return };
        let Some(ComputationJob { exclusive, .. }) = parked else { return };
        exclusive.add_reply(reply.bytes);
        if exclusive.has_all_replies() {
            self.jobs.extend(parked.take());
        }
    }

    /// Kills the scripts, or the functions, that run in this node's jobs. Returns the greatest of
    /// their outcomes, in the order of `KillOutcome`.
    pub fn kill(&mut self, is_function: bool) -> KillOutcome {
        let outcomes = self.running_scripts().map(|script| script.switch.kill(is_function));
        let outcome = outcomes.max().unwrap_or(KillOutcome::NotBusy);
        self.unpark_killed();
        outcome
    }

    /// Queues the last job of each killed call that waits for reads. One slow shard would otherwise
    /// keep all shards locked.
    fn unpark_killed(&mut self) {
        for number in self.work.numbers(Class::InJob).clone() {
            let record = self.work.get_mut::<Offloaded>(number).expect("each job has a record");
            self.jobs.extend(record.parked.take_if(|job| job.is_killed()));
        }
    }

    /// The start and the kind of the script that has been in a job for the longest time.
    pub fn oldest_script(&self) -> Option<(Time, Activity)> {
        let oldest = self.running_scripts().min_by_key(|script| script.started_at)?;
        Some((oldest.started_at, oldest.switch.activity()))
    }

    /// Whether a script waits between two of its jobs for the reads of its exclusive call.
    pub fn has_parked_script(&self) -> bool {
        self.work.values::<Offloaded>().any(|it| it.script.is_some() && it.parked.is_some())
    }

    /// Whether a computation is in a job.
    #[inline]
    pub fn is_computing(&self) -> bool {
        !self.work.numbers(Class::InJob).is_empty()
    }

    fn running_scripts(&self) -> impl Iterator<Item = &RunningScript> {
        self.work.values::<Offloaded>().filter_map(|record| record.script.as_ref())
    }
}
