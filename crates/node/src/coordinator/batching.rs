//! Lets transactions that wait for the same keys share one two-phase commit (P16).
//!
//! A key is locked for two commits in each transaction, so a hot key would serve only a few hundred
//! transactions a second. Of this node's transactions on the same keys, only one is in progress.
//! The others wait here, and then run together: the first one leads, and the rest are its *riders*.
//! To clients that looks like one transaction after the other.

use std::collections::VecDeque;

use flotilla_kv::command::{Family, FurtherKeys, Role, entry_of};
use flotilla_kv::entry::WHOLE_SHARD;
use flotilla_kv::execute::home_call::Keys;
use flotilla_raft::Time;

use super::validated_read::is_optimistic;
use super::{Commands, Coordinator, CoordinatorIo};
use crate::context::Context;
use crate::requests::errors;

/// The most requests of one shared transaction.
pub(super) const REQUESTS_MAX: usize = 512;
/// Commands with more requests or bytes run alone.
const OWN_REQUESTS_MAX: usize = 64;
const OWN_BYTES_MAX: usize = 4 << 10;

/// The kind and the keys of commands. Commands with equal values may share a transaction.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum BatchKey {
    /// Each shard executes its own commands, on keys of these slots.
    Split(Vec<u16>),
    /// The commands run in their home, on these declared keys.
    Call(Keys),
    /// One element is popped from these lists, or else from these sorted sets.
    Pop { is_list: bool, keys: Keys },
}

impl BatchKey {
    /// Returns `None` for commands that run alone. The secondaries compute their replies before the
    /// primary knows whether a watch is broken, so commands with a watch do.
    fn of(commands: &Commands, level: u8) -> Option<Self> {
        let requests = &commands.requests;
        let bytes: usize = requests.iter().map(|it| it.args().bytes().len()).sum();
        if !commands.client.watch.is_empty()
            || requests.len() > OWN_REQUESTS_MAX
            || bytes > OWN_BYTES_MAX
        {
            return None;
        }
        if !commands.is_computation() {
            let slots = sorted(requests.iter().map(|it| it.slot).collect());
            return (!slots.contains(&WHOLE_SHARD)).then_some(Self::Split(slots));
        }
        if commands.runs_at_home(level) {
            let keys = Some(commands.declared_keys()).filter(|keys| !keys.is_empty());
            return keys.filter(|_| !is_optimistic(commands)).map(|keys| Self::Call(sorted(keys)));
        }
        let [pop] = &requests[..] else { return None };
        let spec = entry_of(pop.args())?;
        let pops_one =
            spec.role == Role::PopFirst && !matches!(spec.further_keys, FurtherKeys::Counted(_));
        let is_list = spec.family == Family::List;
        pops_one.then(|| Self::Pop { is_list, keys: sorted(commands.declared_keys()) })
    }
}

fn sorted<T: Ord>(mut items: Vec<T>) -> Vec<T> {
    items.sort_unstable();
    items.dedup();
    items
}

impl Coordinator {
    /// Begins commands, or queues them behind this node's transaction on the same keys.
    pub(super) fn begin_or_queue(&mut self, io: &mut CoordinatorIo<'_>, mut commands: Commands) {
        // A blocked client's commit has no deadline, so no other client may depend on it.
        let is_blocked = io.callers.is_blocked(commands.client.conn);
        let fits = |batch_key: &BatchKey| is_blocked == matches!(batch_key, BatchKey::Pop { .. });
        if let Some(batch_key) = BatchKey::of(&commands, io.cx.level).filter(fits) {
            if let Some(waiting) = self.waiting.get_mut(&batch_key) {
                return waiting.push_back(commands);
            }
            self.waiting.insert(batch_key.clone(), VecDeque::new());
            commands.batch_key = Some(batch_key);
        }
        self.begin_now(io, commands);
    }

    /// Begins the commands that have waited for the transactions which have just ended.
    pub(crate) fn begin_waiting(&mut self, io: &mut CoordinatorIo<'_>) {
        while let Some(batch_key) = io.ended.pop() {
            let Some(waiting) = self.waiting.get_mut(&batch_key) else { continue };
            let is_gone = |it: &Commands| io.callers.has_left(it.client.conn);
            if matches!(batch_key, BatchKey::Pop { .. }) && waiting.iter().any(is_gone) {
                // An element that is popped for such a client would be lost.
                let (gone, present): (VecDeque<_>, _) = waiting.drain(..).partition(is_gone);
                *waiting = present;
                for commands in gone {
                    io.answer(commands, vec![b"_\r\n".to_vec()]);
                }
            }
            let Some(mut first) = waiting.pop_front() else {
                self.waiting.remove(&batch_key);
                continue;
            };
            let mut requests = first.requests.len();
            // Riders time out with their leader, so they must be about as old.
            let latest = first.deadline + io.cx.deadline_slack();
            while requests < REQUESTS_MAX
                && let Some(member) = waiting.pop_front_if(|it| it.deadline <= latest)
            {
                requests += member.requests.len();
                first.batched.push(member);
            }
            // Other nodes probably want these keys too, and would refuse a parallel attempt.
            first.is_sequential |= !first.batched.is_empty();
            first.batch_key = Some(batch_key);
            self.begin_now(io, first);
        }
    }

    /// Fails the commands that have waited until their deadline.
    pub(crate) fn expire_waiting(&mut self, io: &mut CoordinatorIo<'_>, now: Time) {
        for waiting in self.waiting.values_mut() {
            while let Some(commands) =
                waiting.pop_front_if(|it| it.deadline.max(io.cx.timeouts_from) <= now)
            {
                let error = errors::not_locked(io.cx, commands.requests[0].shard);
                io.fail(commands, error);
            }
        }
    }

    /// When the next wait for other transactions ends.
    pub(crate) fn next_expiry_at(&self, cx: &Context) -> Time {
        let firsts = self.waiting.values().filter_map(VecDeque::front);
        firsts.map(|commands| commands.deadline.max(cx.timeouts_from)).min().unwrap_or(Time::NEVER)
    }

    /// Puts commands back at the head of their queue, in their order. Their leader has not ended.
    pub(super) fn queue_again(&mut self, batch_key: &BatchKey, all: Vec<Commands>) {
        let waiting =
            self.waiting.get_mut(batch_key).expect("the queue lasts until its leader ends");
        all.into_iter().rev().for_each(|commands| waiting.push_front(commands));
    }
}
