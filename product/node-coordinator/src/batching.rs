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
//! progress; the end of those commands begins the next batch; waiting commands hold no locks.

use std::collections::VecDeque;

use flotilla_kv::command::{Family, FurtherKeys, Role, entry_of};
use flotilla_kv::entry::WHOLE_SHARD;
use flotilla_kv::execute::home_call::Keys;
use flotilla_node_base::facts::Facts;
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

/// The kind and the keys of commands. Commands with equal values may share a transaction.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum BatchKey {
    /// Each shard executes its own commands, whose first keys have these slots.
    Split(Vec<u16>),
    /// The commands are a part of a pipeline, for these shards. Such parts of different clients
    /// seldom have the same keys, but would often wait for each other at a hot one.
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
            return Some(Self::Pipeline(shards_of(&commands.requests, &commands.client.watch)));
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
    // Other nodes probably want these keys too, so a parallel attempt would find them locked.
    if first.is_batch() {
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
        // A blocked client's commit has no deadline, so no client with a deadline may depend on it.
        // Hence only blocked clients batch their pops, and they batch nothing else.
        let is_blocked = env.callers.is_blocked(commands.client.conn);
        if let Some(batch_key) = BatchKey::of(&commands)
            && batch_key.is_pop() == is_blocked
        {
            if let Some(waiting) = self.waiting.get_mut(&batch_key) {
                return waiting.push_back(commands);
            }
            self.waiting.insert(batch_key.clone(), VecDeque::new());
            commands.batch_key = Some(batch_key);
        }
        self.begin_now(env, commands);
    }

    /// Begins the commands that have waited for the transactions which have just ended.
    pub fn begin_waiting(&mut self, env: &mut CoordinatorEnv<'_>) {
        while let Some(batch_key) = env.ended.pop() {
            let Some(waiting) = self.waiting.get_mut(&batch_key) else { continue };
            if batch_key.is_pop() {
                drop_abandoned_pops(env, waiting);
            }
            let Some(mut batch) = take_batch(env.facts, waiting) else {
                self.waiting.remove(&batch_key);
                continue;
            };
            batch.batch_key = Some(batch_key);
            self.begin_now(env, batch);
        }
    }

    /// Fails the commands that have waited until their deadline.
    pub fn expire_waiting(&mut self, env: &mut CoordinatorEnv<'_>, now: Time) {
        for waiting in self.waiting.values_mut() {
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
        let firsts = self.waiting.values().filter_map(VecDeque::front);
        firsts.map(|commands| commands.times_out_at(facts)).min().unwrap_or(Time::NEVER)
    }

    /// Puts commands back at the head of their queue, in their order. Their batch has not ended.
    pub(super) fn queue_again(&mut self, batch_key: &BatchKey, all: Vec<Commands>) {
        let waiting =
            self.waiting.get_mut(batch_key).expect("the queue lasts until its batch ends");
        for commands in all.into_iter().rev() {
            waiting.push_front(commands);
        }
    }
}
