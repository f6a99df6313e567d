//! Group commit over shards: transactions on the same keys share one two-phase commit (P16).
//!
//! A key is locked for two commits in each transaction, so a hot key would serve only a few hundred
//! transactions a second. Of this node's transactions on the same keys, only one is in progress.
//! The others wait here, and then run as one *batch*, in the order of their arrival.
//! To clients that looks like one transaction after the other.
//!
//! A script in a computation (`lib.rs`) runs in its home. A *pop* is a `BLPOP` or the like over
//! several shards.
//!
//! Invariants: a [`BatchKey`] has a queue exactly while commands that carry this key are in
//! progress, or its next batch gathers; waiting commands hold no locks.

use std::collections::VecDeque;

use flotilla_kv::command::{Family, FurtherKeys, Role, entry_of};
use flotilla_kv::entry::WHOLE_SHARD;
use flotilla_kv::execute::home_call::Keys;
use flotilla_node_base::facts::Facts;
use flotilla_node_base::gate::Gate;
use flotilla_node_requests::errors;
use flotilla_raft::Time;
use flotilla_shard::ShardId;

use super::validated_read::is_optimistic;
use super::{Commands, Coordinator, CoordinatorEnv, shards_of};

/// A batch with this many requests takes no further commands, which bounds the size of its entries.
pub(super) const REQUESTS_MAX: usize = 512;
/// Commands with more requests or bytes run alone.
const OWN_REQUESTS_MAX: usize = 64;
const OWN_BYTES_MAX: usize = 4 << 10;

/// After this long, pipelines stop waiting for their shared batch, which may need a failed shard.
const STUCK_MICROS: u64 = 100_000;
/// A batch of pipelines waits for the clients of the last one for at most a quarter of that one's
/// time, and at most this long. Otherwise the clients would form two halves that take turns.
const COMMIT_DELAY_MICROS_MAX: u64 = 2_000;

/// The commands that wait for the next batch of one [`BatchKey`].
#[derive(Debug)]
pub(super) struct BatchQueue {
    waiting: VecDeque<Commands>,
    phase: Phase,
}

#[derive(Clone, Copy, Debug)]
enum Phase {
    /// A batch of this many clients is in progress.
    Running { since: Time, clients: usize },
    /// The next batch begins once this many clients wait, or at this time.
    Gathering { until: Time, clients: usize },
}

impl BatchQueue {
    /// When the waiting pipelines stop waiting, unless a batch ends.
    fn due_at(&self) -> Time {
        match self.phase {
            Phase::Running { since, .. } => since + STUCK_MICROS,
            Phase::Gathering { until, .. } => until,
        }
    }

    fn is_running(&self) -> bool {
        matches!(self.phase, Phase::Running { .. })
    }
}

/// The kind and the keys of commands. Commands with equal values may share a transaction.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum BatchKey {
    /// Each shard executes its own commands, whose first keys have these slots.
    Split(Vec<u16>),
    /// The commands are a part of a pipeline. Such parts of different clients seldom have the same
    /// keys, but would often wait for each other at a hot one. So all have the empty list of
    /// shards, and name their own only while that shared batch is stuck.
    Pipeline(Vec<ShardId>),
    /// The commands run in their home, on these declared keys.
    Call(Keys),
    /// One element is popped from these lists, or else from these sorted sets.
    Pop {
        /// Whether the keys are lists.
        is_list: bool,
        /// The keys, in the order in which they are tried.
        keys: Keys,
    },
}

impl BatchKey {
    /// The batch that all pipelines share.
    const PIPELINES: Self = Self::Pipeline(Vec::new());

    /// Returns `None` for commands that run alone.
    fn of(commands: &Commands) -> Option<Self> {
        // A broken watch aborts the whole transaction, and the shards check only one client's
        // watch.
        if !commands.client.watch.is_empty() {
            return None;
        }
        // These limits bound the size of a batch's entries.
        let requests = &commands.requests;
        let bytes: usize = requests.iter().map(|request| request.args().bytes().len()).sum();
        if requests.len() > OWN_REQUESTS_MAX || bytes > OWN_BYTES_MAX {
            return None;
        }
        if !commands.is_computation() {
            Self::of_split(commands)
        } else if commands.runs_at_home() {
            Self::of_call(commands)
        } else {
            Self::of_pop(commands)
        }
    }

    /// The key of commands that are split by shard.
    fn of_split(commands: &Commands) -> Option<Self> {
        if commands.client.places.len() > 1 {
            return Some(Self::PIPELINES);
        }
        let slots = sorted(commands.requests.iter().map(|request| request.slot).collect());
        // Commands without keys need not have any shard in common.
        if slots.contains(&WHOLE_SHARD) {
            return None;
        }
        Some(Self::Split(slots))
    }

    /// The key of commands that run in their home.
    fn of_call(commands: &Commands) -> Option<Self> {
        let keys = commands.declared_keys();
        // Calls without declared keys need not have any key in common.
        if keys.is_empty() {
            return None;
        }
        // A validated read takes no locks, and has no commit to share.
        if is_optimistic(commands) {
            return None;
        }
        Some(Self::Call(sorted(keys)))
    }

    /// The key of a single command that pops one element from its first non-empty key.
    fn of_pop(commands: &Commands) -> Option<Self> {
        let [pop] = &commands.requests[..] else { return None };
        let spec = entry_of(pop.args())?;
        if spec.role != Role::PopFirst {
            return None;
        }
        // The plan of a batch counts one element for each pop, but `LMPOP` and the like take more.
        if matches!(spec.further_keys, FurtherKeys::Counted(_)) {
            return None;
        }
        Some(Self::Pop {
            is_list: spec.family == Family::List,
            keys: sorted(commands.declared_keys()),
        })
    }

    fn is_pop(&self) -> bool {
        matches!(self, Self::Pop { .. })
    }
}

/// Answers the waiting pops of clients that have left with null. Their elements would be lost.
fn drop_abandoned_pops(env: &mut CoordinatorEnv<'_>, waiting: &mut VecDeque<Commands>) {
    let has_left = |pop: &Commands| env.callers.has_left(pop.client.conn);
    if !waiting.iter().any(has_left) {
        return;
    }
    let (abandoned, present): (VecDeque<_>, _) = waiting.drain(..).partition(has_left);
    *waiting = present;
    for pop in abandoned {
        env.answer(pop, vec![b"_\r\n".to_vec()]);
    }
}

/// Takes the next batch off the front of a queue.
fn take_batch(facts: &Facts, waiting: &mut VecDeque<Commands>) -> Option<Commands> {
    let mut first = waiting.pop_front()?;
    let mut requests = first.requests.len();
    // The batch times out with its first commands. Much younger commands would lose too much of
    // their time, and wait for the next batch.
    let latest_deadline = first.deadline + facts.deadline_slack();
    while requests < REQUESTS_MAX
        && let Some(next) = waiting.pop_front_if(|next| next.deadline <= latest_deadline)
    {
        requests += next.requests.len();
        first.batched.push(next);
    }
    // Other nodes probably want these keys too, and only an attempt with a timestamp could wait for
    // them in parallel.
    if first.is_batch() && (first.is_computation() || !facts.has(Gate::LockTimestamps)) {
        first.is_sequential = true;
    }
    Some(first)
}

fn sorted<T: Ord>(mut items: Vec<T>) -> Vec<T> {
    items.sort_unstable();
    items.dedup();
    items
}

impl Coordinator {
    /// Begins commands, or queues them until this node's transaction on the same keys has ended.
    pub(super) fn begin_or_queue(&mut self, env: &mut CoordinatorEnv<'_>, mut commands: Commands) {
        let now = env.facts.last_now.time;
        // A blocked client's commit has no deadline, so no client with a deadline may depend on it.
        // Hence only blocked clients batch their pops, and they batch nothing else.
        let is_blocked = env.callers.is_blocked(commands.client.conn);
        let Some(mut batch_key) = BatchKey::of(&commands).filter(|it| it.is_pop() == is_blocked)
        else {
            return self.begin_now(env, commands);
        };
        if batch_key == BatchKey::PIPELINES {
            let shards = shards_of(&commands.requests, &commands.client.watch);
            let shared = self.waiting.get(&batch_key);
            let is_stuck = shared.is_some_and(|it| it.is_running() && it.due_at() <= now);
            if is_stuck || env.unreachable_among(&shards).is_some() {
                batch_key = BatchKey::Pipeline(shards);
            }
        }
        let Some(queue) = self.waiting.get_mut(&batch_key) else {
            let phase = Phase::Running { since: now, clients: 1 };
            self.waiting.insert(batch_key.clone(), BatchQueue { waiting: VecDeque::new(), phase });
            commands.batch_key = Some(batch_key);
            return self.begin_now(env, commands);
        };
        queue.waiting.push_back(commands);
        if matches!(queue.phase, Phase::Gathering { clients, .. } if queue.waiting.len() >= clients)
        {
            self.begin_batch(env, batch_key);
        }
    }

    /// Begins the commands that have waited for the transactions which have just ended.
    pub fn begin_waiting(&mut self, env: &mut CoordinatorEnv<'_>) {
        let now = env.facts.last_now.time;
        while let Some(batch_key) = env.ended.pop() {
            let Some(queue) = self.waiting.get_mut(&batch_key) else { continue };
            let requests: usize = queue.waiting.iter().map(|it| it.requests.len()).sum();
            if let Phase::Running { since, clients } = queue.phase
                && batch_key == BatchKey::PIPELINES
                && requests < REQUESTS_MAX
            {
                let until = now + (now.since(since) / 4).min(COMMIT_DELAY_MICROS_MAX);
                queue.phase = Phase::Gathering { until, clients: clients + queue.waiting.len() };
            } else {
                self.begin_batch(env, batch_key);
            }
        }
    }

    /// Begins the next batch of a queue, or removes the queue if nobody waits.
    fn begin_batch(&mut self, env: &mut CoordinatorEnv<'_>, batch_key: BatchKey) {
        let Some(queue) = self.waiting.get_mut(&batch_key) else { return };
        if batch_key.is_pop() {
            drop_abandoned_pops(env, &mut queue.waiting);
        }
        let Some(mut batch) = take_batch(env.facts, &mut queue.waiting) else {
            self.waiting.remove(&batch_key);
            return;
        };
        let clients = 1 + batch.batched.len();
        queue.phase = Phase::Running { since: env.facts.last_now.time, clients };
        batch.batch_key = Some(batch_key);
        self.begin_now(env, batch);
    }

    /// Begins the pipelines that are due, and fails the commands that have waited until their
    /// deadline.
    pub fn expire_waiting(&mut self, env: &mut CoordinatorEnv<'_>, now: Time) {
        let pipelines = self.waiting.get_mut(&BatchKey::PIPELINES).filter(|it| it.due_at() <= now);
        match pipelines {
            Some(stuck) if stuck.is_running() => {
                for commands in std::mem::take(&mut stuck.waiting) {
                    self.begin_or_queue(env, commands);
                }
            }
            Some(_) => self.begin_batch(env, BatchKey::PIPELINES),
            None => {}
        }
        for BatchQueue { waiting, .. } in self.waiting.values_mut() {
            while let Some(commands) =
                waiting.pop_front_if(|first| first.times_out_at(env.facts) <= now)
            {
                let error = errors::not_locked(env.facts, commands.requests[0].shard);
                env.fail(commands, error);
            }
        }
    }

    /// When the next wait for other transactions ends.
    pub fn next_expiry_at(&self, facts: &Facts) -> Time {
        let pipelines = self.waiting.get(&BatchKey::PIPELINES);
        let due = pipelines.filter(|it| !it.is_running() || !it.waiting.is_empty());
        let firsts = self.waiting.values().filter_map(|queue| queue.waiting.front());
        let timeouts = firsts.map(|commands| commands.times_out_at(facts));
        timeouts.chain(due.map(BatchQueue::due_at)).min().unwrap_or(Time::NEVER)
    }

    /// Puts commands back at the head of their queue, in their order. Their batch has not ended.
    pub(super) fn queue_again(&mut self, batch_key: &BatchKey, all: Vec<Commands>) {
        let queue = self.waiting.get_mut(batch_key).expect("the queue lasts until its batch ends");
        for commands in all.into_iter().rev() {
            queue.waiting.push_front(commands);
        }
    }
}
