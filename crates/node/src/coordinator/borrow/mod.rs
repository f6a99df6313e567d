//! Cross-shard commands that can't be split and don't run at [home](super::home) (P16): moves and
//! pops of single elements, [`exclusive`] calls, transactions that include the meta shard, and all
//! such commands below feature level 2.
//!
//! Each shard locks its keys, and this node *borrows* their values. The node executes the commands
//! on a small temporary keyspace, then writes the changed keys back in a transaction that already
//! holds the locks. The cost is proportional to the total size of the values. The meta shard itself
//! executes its commands in that transaction, such as `FUNCTION LOAD`.

mod element;
mod exclusive;
mod execute;
mod key;
mod method;
mod script_access;

use exclusive::Exclusive;
use flotilla_kv::entry::WHOLE_SHARD;
use flotilla_kv::execute::ELEMENT_BYTES;
use flotilla_kv::execute::home_call::TOO_MUCH;
use flotilla_kv::rare::Branch;
use flotilla_kv::scripts::{ScriptCall, Stop};
use flotilla_lua::Interrupt;
use flotilla_raft::Time;
use flotilla_shard::{Gate, META, NodeId, ShardId};

use super::first_phase::{FirstPhase, Step};
use super::transaction::{Results, Transaction};
use super::work::Class;
use super::{Commands, Coordinator, CoordinatorIo, Effect};
use crate::limits::{BORROWED_BYTES_MAX, QUERIES_MAX, RESTARTS_MAX};
use crate::log_line::{LogLine, LogTopic};
use crate::requests::{
    CoordinatorRequest, ReplyKind, Request, RequestKind, ShardReply, commands, errors,
};
use crate::shards::Shards;
use crate::shards::leader::trial::{KILLED, KillSwitch};
use crate::transport::codec::{Activity, KillOutcome};
use execute::{Computed, Environment, execute};
use key::{BorrowedKey, keys_of};
use method::Method;
pub(super) use script_access::MissingInput;

/// A script that has lacked keys this often locks all shards.
pub(super) const EXTENSIONS_MAX: u32 = 6;

/// After this many restarts, a message to a further channel counts no receivers.
pub(crate) const RESTARTS_FOR_RECEIVERS: u32 = 3;

/// The error for a script that has used up its restarts on node-local commands.
pub(crate) const TOO_MANY_QUESTIONS: &[u8] = b"-ERR the script was not executed: it calls too \
    many different commands such as INFO, which only a node can answer; pass their results as \
    arguments\r\n";

const ALL_KEYS: &[u8] =
    b"-ERR the script was not executed: it swaps databases, which a script can \
    do only if one shard has all keys\r\n";
pub(super) const TOO_MANY_KEYS: &[u8] =
    b"-ERR the script was not executed: it uses too many keys that KEYS does \
    not name\r\n";

/// Commands that wait for the values of their keys.
#[derive(Debug)]
pub(super) struct Computation {
    attempt: FirstPhase,
    commands: Commands,
    method: Method,
    keys: Vec<BorrowedKey>,
    /// Bytes borrowed so far.
    bytes: usize,
    /// Whether any client wants keyspace events.
    records_events: bool,
}

/// The coordinator's record of a computation that a job owns.
#[derive(Debug)]
pub(super) struct Offloaded {
    /// The start and the switch of the commands' scripts.
    script: Option<(Time, KillSwitch)>,
    /// The job, while an exclusive computation waits for reads.
    parked: Option<ComputationJob>,
}

/// A computation on values that are too large for the event loop (P15).
#[derive(Debug)]
pub(crate) struct ComputationJob {
    computation: Computation,
    setting: Environment,
    /// Set if the commands have scripts.
    interrupt: Option<Interrupt>,
    exclusive: Option<Exclusive>,
    computed: Computed,
}

impl ComputationJob {
    /// Executes the commands.
    pub(crate) fn run(&mut self) {
        if let Some(exclusive) = &mut self.exclusive {
            return exclusive.resume(&mut self.computed);
        }
        let Computation { commands, keys, .. } = &mut self.computation;
        let setting = Environment { is_job: true, ..self.setting };
        self.computed = execute(
            (&commands.requests, &commands.scripts),
            (keys, None),
            setting,
            self.interrupt.clone(),
        );
    }

    pub(crate) fn interrupt(&self) -> Option<&Interrupt> {
        self.interrupt.as_ref()
    }
}

impl Computation {
    /// Asks a shard to lock its keys and to answer the queries about them.
    fn borrow_from(&self, io: &mut CoordinatorIo<'_>, shard: ShardId) {
        let hold = self.attempt.hold(self.commands.client.watch_in(shard));
        let mut requests = vec![(CoordinatorRequest::Borrow, WHOLE_SHARD, hold)];
        if shard == META {
            requests.push((CoordinatorRequest::Ignored, WHOLE_SHARD, commands::lock_meta()));
        } else if self.commands.is_exclusive {
            requests.push((CoordinatorRequest::Ignored, WHOLE_SHARD, commands::lock_all_keys()));
        }
        for (index, borrowed) in (0..).zip(&self.keys).filter(|(_, key)| key.shard == shard) {
            let [value, detail] = self.method.queries(index as usize, borrowed);
            requests.push((CoordinatorRequest::KeyValue(index), value.slot, value.into_args()));
            requests.push((CoordinatorRequest::KeyDetail(index), detail.slot, detail.into_args()));
        }
        let (number, deadline) = (self.attempt.number(), self.commands.deadline);
        io.submit(RequestKind::Write, shard, number, requests, deadline);
    }

    /// Handles a shard's reply to `HOLD` or to a query about a key.
    fn on_reply<'a>(&mut self, request: CoordinatorRequest, reply: ShardReply<'a>) -> Step<'a> {
        let fetched = match request {
            CoordinatorRequest::KeyValue(index) => &mut self.keys[index as usize].value,
            CoordinatorRequest::KeyDetail(index) => &mut self.keys[index as usize].detail,
            _ => return self.attempt.on_reply(reply),
        };
        *fetched = Some(reply.bytes.to_vec());
        self.bytes += reply.bytes.len();
        if self.method.is_failure(reply) {
            Step::Failed(reply.bytes)
        } else if self.bytes > BORROWED_BYTES_MAX {
            Step::Failed(TOO_MUCH)
        } else {
            Step::Wait
        }
    }

    /// Whether all keys are locked and all queries are answered.
    fn is_ready(&self) -> bool {
        self.attempt.is_locked() && self.keys.iter().all(BorrowedKey::is_fetched)
    }

    /// Computes the writes, unless that needs a job.
    fn compute_inline(&mut self, setting: Environment, elements_max: usize) -> Option<Computed> {
        if let Some(writes) = self.method.plan(&self.keys, &mut self.commands) {
            return Some(Computed { writes, ..Computed::default() });
        }
        let is_small = self.bytes / ELEMENT_BYTES <= elements_max && !self.commands.is_exclusive;
        let computed = is_small.then(|| {
            execute(
                (&self.commands.requests, &self.commands.scripts),
                (&self.keys, None),
                setting,
                None,
            )
        });
        computed.filter(|it| !matches!(it.missing.stop, Some((Stop::IsLong, _))))
    }

    /// The transaction that commits the writes and the meta shard's commands. That transaction runs
    /// even without writes: the primary confirms that all locks were held throughout.
    fn into_transaction(self, computed: Computed) -> Transaction {
        let Self { attempt, commands, method, .. } = self;
        let Computed { writes, to_publish, events, .. } = computed;
        // The replies to a pop, an `XREADGROUP` or the meta shard's commands come from the shards.
        let replies = commands.gather.is_complete().then(|| commands.gather.answers());
        let is_split = matches!(method, Method::GroupRead(_) | Method::Pop(_));
        let computed_part = commands.requests.iter().take_while(|it| is_of_meta(it)).count() as u32;
        let writes = (0..).zip(writes);
        let writes = writes.map(|(at, write)| (if is_split { at } else { computed_part }, write));
        let of_meta = (0..).zip(&commands.requests).filter(|(_, request)| is_of_meta(request));
        let of_meta = of_meta.map(|(at, it)| (at, Request::whole(META, it.slot, it.args().into())));
        let parts: Vec<(u32, Request)> = writes.chain(of_meta).collect();
        let attempt = attempt.write_back(commands.is_exclusive, |shard| {
            parts.iter().any(|(_, it)| it.shard == shard)
        });
        let results = Results { replies, to_publish, events };
        Transaction::new(attempt, commands, parts, Some(results))
    }
}

impl Commands {
    /// Whether some command has keys in several shards, and can't be split.
    pub(super) fn is_computation(&self) -> bool {
        self.requests.iter().any(|request| request.spans_shards)
    }

    /// Whether commands that can't be split run in their home, and not on this node.
    pub(super) fn runs_at_home(&self, level: u8) -> bool {
        Gate::HomeCalls.is_open(level)
            && !self.home.runs_on_node
            && !self.is_exclusive
            && matches!(Method::of(&self.requests), Method::Execute)
            && !self.requests.iter().any(is_of_meta)
    }
}

impl Coordinator {
    /// Begins a computation: commands of which at least one has keys in several shards.
    pub(crate) fn begin_computation(&mut self, io: &mut CoordinatorIo<'_>, commands: Commands) {
        let Some(mut commands) = io.unless_outdated(commands) else { return };
        commands.is_exclusive |= io.cx.has(Gate::ExclusiveCalls)
            && commands.batched.is_empty()
            && Branch::CallIsExclusive.is_forced()
            && commands.runs_at_home(io.cx.level);
        if commands.runs_at_home(io.cx.level) {
            self.begin_at_home(io, commands);
        } else {
            self.begin_on_node(io, commands);
        }
    }

    /// Begins a computation on this node.
    pub(super) fn begin_on_node(&mut self, io: &mut CoordinatorIo<'_>, mut commands: Commands) {
        let keys = io
            .cx
            .map
            .as_ref()
            .filter(|_| !commands.is_exclusive)
            .map(|map| keys_of(&commands, map))
            .unwrap_or_default();
        let mut shards: Vec<ShardId> = keys.iter().map(|borrowed| borrowed.shard).collect();
        shards.extend(io.cx.data_shards.iter().filter(|_| commands.is_exclusive));
        let method = Method::of(&commands.requests);
        let primary = shards.get(method.primary_key()).or(shards.first()).copied().unwrap_or(META);
        // A watched key must not change between its check and the commit.
        shards.extend(commands.client.watch.keys());
        shards.extend(commands.requests.iter().any(is_of_meta).then_some(META));
        shards.sort_unstable();
        shards.dedup();
        // Locks in the healthy shards would stall their clients until the timeout.
        if let Some(shard) = io.unreachable_among(&shards) {
            return self.delay(io, shard, commands, Self::begin_computation);
        }
        commands.reset();
        let id = io.cx.transaction_id(io.requests.next_number());
        let attempt = FirstPhase::borrow(id, primary, shards, commands.is_sequential);
        let records_events = io.cx.has(Gate::SharedKeyEvents) && io.wants_key_events;
        let mut computation =
            Computation { attempt, commands, method, keys, bytes: 0, records_events };
        let Step::Lock(shards) = computation.attempt.advance() else {
            return self.compute(io, computation, io.cx.last_now.wall_ms);
        };
        for shard in shards {
            computation.borrow_from(io, shard);
        }
        self.work.insert(id.number, computation);
    }

    /// Handles a shard's reply to `HOLD` or to a query about a key.
    pub(super) fn on_borrow_reply(
        &mut self,
        io: &mut CoordinatorIo<'_>,
        shards: &Shards,
        number: u64,
        request: CoordinatorRequest,
        reply: ShardReply<'_>,
    ) {
        let Some(computation) = self.work.get_mut::<Computation>(number) else { return };
        let error = match computation.on_reply(request, reply) {
            Step::Lock(next) => return next.iter().for_each(|it| computation.borrow_from(io, *it)),
            Step::Retry => None,
            Step::TimedOut(shard) => Some(errors::not_locked(io.cx, shard).into_bytes()),
            Step::Failed(error) => Some(error.to_vec()),
            _ if computation.is_ready() => {
                let computation = self.work.take::<Computation>(number);
                return self.compute(io, computation, shards.clock.of_cluster_ms(io.cx));
            }
            _ => return,
        };
        let Computation { attempt, commands, .. } = self.work.take::<Computation>(number);
        self.send_decision(io, &attempt);
        match error {
            Some(error) => io.fail(commands, error),
            None => self.begin_computation(io, Commands { is_sequential: true, ..commands }),
        }
    }

    /// Continues a computation whose commands a job has executed.
    pub(crate) fn finish_job(&mut self, io: &mut CoordinatorIo<'_>, mut job: ComputationJob) {
        let number = job.computation.attempt.number();
        assert!(self.work.get::<Offloaded>(number).is_some(), "recovery spares the locks of a job");
        let is_killed = job.interrupt.as_ref().is_some_and(Interrupt::is_raised);
        if let Some(exclusive) = &job.exclusive {
            // The time of the run itself does not count.
            let deadline = &mut job.computation.commands.deadline;
            if job.computed.error.is_none() && exclusive.reads.is_empty() {
                *deadline = io.cx.request_deadline().max(*deadline);
            }
            if !exclusive.reads.is_empty() && !is_killed {
                return self.send_locked_reads(io, job);
            }
        }
        self.work.remove::<Offloaded>(number);
        // The kill has been answered, so the script must not commit, even if it has ended.
        if is_killed {
            io.cx.log(LogLine::warning(
                LogTopic::Client,
                "script stopped: killed on its client's node",
            ));
            self.send_decision(io, &job.computation.attempt);
            return io.fail(job.computation.commands, KILLED);
        }
        self.write_back(io, job.computation, job.computed);
    }

    /// Kills the scripts, or the functions, that run in this node's jobs.
    pub(crate) fn kill(&self, is_function: bool) -> KillOutcome {
        let outcomes = self
            .work
            .values::<Offloaded>()
            .filter_map(|job| job.script.as_ref())
            .map(|(_, switch)| switch.kill(is_function));
        outcomes.max().unwrap_or(KillOutcome::NotBusy)
    }

    /// The start and the kind of the script that has been in a job for the longest time.
    pub(crate) fn oldest_script(&self) -> Option<(Time, Activity)> {
        let (since, switch) = self
            .work
            .values::<Offloaded>()
            .filter_map(|job| job.script.as_ref())
            .min_by_key(|(since, _)| *since)?;
        Some((*since, switch.activity()))
    }

    /// Whether a computation is in a job.
    #[inline]
    pub(crate) fn is_computing(&self) -> bool {
        !self.work.numbers(Class::InJob).is_empty()
    }

    /// Executes the commands at `now_ms`, here or in a job.
    fn compute(&mut self, io: &mut CoordinatorIo<'_>, mut computation: Computation, now_ms: u64) {
        assert!(computation.is_ready(), "commands run only with all locks and all values");
        let cx = &mut *io.cx;
        let count = computation.commands.requests.len();
        let setting = Environment {
            hash_seed: cx.record.as_ref().map_or(0, |record| record.hash_seed),
            seed: cx.jitter(u64::MAX),
            now_ms,
            after_micros: self.reserve_times(cx.me, now_ms, count),
            level: cx.level,
            instructions_max: cx.options.max_script_instructions,
            records_events: computation.records_events,
            is_job: false,
        };
        if let Some(computed) = computation.compute_inline(setting, cx.options.max_inline_elements)
        {
            return self.write_back(io, computation, computed);
        }
        let script = computation.commands.requests.iter().find_map(|it| ScriptCall::of(it.args()));
        let switch = script.map(|script| KillSwitch::new(script.function.is_some()));
        let interrupt = switch.as_ref().map(|switch| switch.interrupt.clone());
        self.work.insert(
            computation.attempt.number(),
            Offloaded { script: switch.map(|it| (io.cx.last_now.time, it)), parked: None },
        );
        let computed = Computed::default();
        let mut job = ComputationJob { computation, setting, interrupt, exclusive: None, computed };
        let map = io.cx.map.as_ref().filter(|_| job.computation.commands.is_exclusive);
        job.exclusive = map.map(|map| Exclusive::of(&job, map.clone()));
        self.jobs.push_back(job);
    }

    /// Returns a time after which `count` scripts on this node see times that no earlier one has
    /// seen. Shards begin at the first microsecond of a millisecond, and each node at another.
    fn reserve_times(&mut self, node: NodeId, now_ms: u64, count: usize) -> u64 {
        let earliest = now_ms * 1_000 + (u64::from(node.0) % 9 + 1) * 100;
        let after = self.script_clock_micros.max(earliest);
        self.script_clock_micros = after + count as u64;
        after
    }

    /// Commits a computation's writes, or restarts the computation with the input that it lacks.
    fn write_back(
        &mut self,
        io: &mut CoordinatorIo<'_>,
        mut computation: Computation,
        mut computed: Computed,
    ) {
        if let Some(error) = computed.error {
            self.send_decision(io, &computation.attempt);
            return match ReplyKind::of(&error) {
                // Recovery has released the locks, so the values may have changed.
                ReplyKind::Aborted => self.begin_computation(
                    io,
                    Commands { is_sequential: true, ..computation.commands },
                ),
                _ => io.fail(computation.commands.with_extra_keys(computed.to_gather), error),
            };
        }

        // The run has gone on with invented replies, so its writes are void.
        if !computed.missing.is_empty() {
            self.send_decision(io, &computation.attempt);
            return self.restart(io, computation.commands, computed.missing);
        }
        for (part, reply) in std::mem::take(&mut computed.replies) {
            computation.commands.gather.answer(part, &reply);
        }
        let notes = std::mem::take(&mut computed.missing.notes);
        io.effects.push(Effect::Notes(computation.commands.client.conn, notes));
        if computation.attempt.takes_locks() {
            return self.begin_transaction(io, computation.into_transaction(computed));
        }
        io.effects.push(Effect::Publish(computed.to_publish));
        let replies = computation.commands.gather.answers();
        io.answer(computation.commands, replies);
    }

    /// Fetches the input that a run has lacked, and begins the commands again. A run that lacked
    /// nothing was stopped at a limit.
    pub(super) fn restart(
        &mut self,
        io: &mut CoordinatorIo<'_>,
        mut commands: Commands,
        missing: MissingInput,
    ) {
        let MissingInput { keys, query, all_keys, stop, notes } = missing;
        let (lacks_keys, asks) = (!keys.is_empty(), !notes.questions.is_empty());
        let scripts = &mut commands.scripts;
        scripts.extra_keys.extend(keys);
        let is_lost = lacks_keys && scripts.restarts >= EXTENSIONS_MAX;
        if (all_keys || query.is_some() || is_lost) && io.cx.has(Gate::ExclusiveCalls) {
            return self.begin_computation(io, Commands { is_exclusive: true, ..commands });
        }
        *(if query.is_some() { &mut scripts.queries } else { &mut scripts.restarts }) += 1;
        let error = match &stop {
            _ if all_keys => Some(ALL_KEYS),
            Some((_, error)) if !lacks_keys && !asks && query.is_none() => Some(&error[..]),
            _ if scripts.restarts > RESTARTS_MAX && !lacks_keys => Some(TOO_MANY_QUESTIONS),
            _ if scripts.restarts > RESTARTS_MAX || scripts.queries > QUERIES_MAX => {
                Some(TOO_MANY_KEYS)
            }
            _ => None,
        };
        if let Some(error) = error {
            io.fail(commands, error);
        } else if let Some(query) = query {
            self.query_all_shards(io, query, commands);
        } else if asks {
            let (conn, questions) = (commands.client.conn, notes.questions);
            io.effects.push(Effect::Ask { conn, questions, commands: Box::new(commands) });
        } else {
            self.begin_computation(io, Commands { is_sequential: true, ..commands });
        }
    }
}

/// Whether a request is a command of the meta shard, which the node can't execute.
fn is_of_meta(request: &Request) -> bool {
    request.shard == META && !request.spans_shards
}
