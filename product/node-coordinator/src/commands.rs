//! A client's commands on their way through the coordinator, with the state that outlives a retry.
//!
//! The commands are planned as parts (`gather.rs`). In a [batch](super::batching), the first
//! client's [`Commands`] own those of the other clients.

use flotilla_kv::ArgsBuf;
use flotilla_kv::execute::home_call::Keys;
use flotilla_kv::scripts::{declared_keys, key_in_other_database};
use flotilla_node_base::facts::Facts;
use flotilla_node_requests::{Request, RequestList, WatchChecks};
use flotilla_raft::Time;
use flotilla_shard::ShardId;

use super::batching::BatchKey;
use super::gather::Gather;
use super::home::HomeHistory;
use crate::WaitingClient;

/// Commands that scripts have called and that no single shard can answer, with their replies.
pub type FetchedReplies = Vec<(ArgsBuf, Vec<u8>)>;

/// One client's commands, which take effect atomically.
#[derive(Debug)]
pub struct Commands {
    pub(super) client: WaitingClient,
    pub(super) requests: RequestList,
    /// Collects the replies to the requests.
    pub(super) gather: Gather,
    /// The epoch of the slot map by which the requests were planned.
    pub(super) map_epoch: u64,
    /// When the commands time out.
    pub(super) deadline: Time,
    /// Whether the next attempt locks one shard at a time, ascending, and so may wait for locks.
    pub(super) is_sequential: bool,
    /// The number of attempts with a timestamp that a shard has refused.
    pub(super) refusals: u32,
    /// Whether the commands lock all data shards.
    pub is_exclusive: bool,
    /// The number of attempts to read without locks that have failed because a key has changed
    /// meanwhile.
    pub(super) failed_reads: u32,
    pub(super) scripts: ScriptInput,
    /// The outcomes of earlier attempts to run the commands in one shard.
    pub(super) home: HomeHistory,
    /// Set if other commands on the same keys wait for the end of these.
    pub(super) batch_key: Option<BatchKey>,
    /// The commands of other clients that run after these, in the same transaction. Their own
    /// `batched` is empty.
    pub(super) batched: Vec<Commands>,
    /// Whether the commands are a pop from a key that had an element when it was locked.
    pub(super) expects_element: bool,
}

/// The input that earlier runs of the commands' scripts have lacked.
#[derive(Clone, Debug, Default)]
pub(super) struct ScriptInput {
    /// Undeclared keys, with their databases.
    pub(super) extra_keys: Keys,
    /// The replies to questions to this node.
    pub(super) answers: FetchedReplies,
    /// The number of restarts for questions.
    pub(super) restarts: u32,
}

impl Commands {
    /// Commands whose timeout begins now. `gather` has a part for each request.
    pub fn new(
        facts: &Facts,
        client: WaitingClient,
        requests: RequestList,
        gather: Gather,
    ) -> Self {
        Self {
            client,
            requests,
            gather,
            deadline: facts.request_deadline(),
            map_epoch: facts.map_epoch(),
            is_sequential: false,
            refusals: 0,
            is_exclusive: false,
            failed_reads: 0,
            scripts: ScriptInput::default(),
            home: HomeHistory::default(),
            batch_key: None,
            batched: Vec::new(),
            expects_element: false,
        }
    }

    /// Lets the scripts use these undeclared keys, each with its database.
    pub fn with_extra_keys(mut self, keys: Keys) -> Self {
        self.scripts.extra_keys = keys;
        self
    }

    /// Adds replies that the scripts have lacked.
    pub fn add_answers(&mut self, answers: FetchedReplies) {
        self.scripts.answers.extend(answers);
    }

    /// The commands of all clients of the batch, in the order of their execution.
    pub(super) fn all(&self) -> impl Iterator<Item = &Self> {
        std::iter::once(self).chain(&self.batched)
    }

    /// Like `all`, by value.
    pub(super) fn into_all(mut self) -> impl Iterator<Item = Self> {
        let batched = std::mem::take(&mut self.batched);
        std::iter::once(self).chain(batched)
    }

    /// Discards the replies of the whole batch before an attempt.
    pub(super) fn reset(&mut self) {
        self.gather.reset();
        self.batched.iter_mut().for_each(Self::reset);
    }

    /// Stores the reply to a part. The parts are numbered through the whole batch.
    pub(super) fn store_reply(&mut self, mut part: usize, reply: &[u8]) {
        let batched = self.batched.iter_mut().map(|member| &mut member.gather);
        for gather in std::iter::once(&mut self.gather).chain(batched) {
            if part < gather.len() {
                gather.answer(part, reply);
                return;
            }
            part -= gather.len();
        }
    }

    /// The keys that the commands name, in the order of their use.
    pub(super) fn declared_keys(&self) -> Keys {
        let mut keys = Keys::new();
        for args in self.requests.iter().map(Request::args) {
            keys.extend(declared_keys(args).iter().map(|key| (args.database(), key.to_vec())));
            keys.extend(key_in_other_database(args).map(|(other, key)| (other, key.to_vec())));
        }
        keys
    }

    /// The keys that one shard should have, since their values are too large to lend. Undeclared
    /// keys may be many and short-lived, so they count only once the declared ones share a shard.
    pub(super) fn keys_to_gather(&self, facts: &Facts) -> Vec<Vec<u8>> {
        // An exclusive call has put the keys to gather into `extra_keys`, so its declared keys
        // don't count.
        let mut keys = if self.is_exclusive { Keys::new() } else { self.declared_keys() };
        let owner = |(_, key): &(u8, Vec<u8>)| facts.map.as_ref()?.owner_of(key);
        if keys.iter().all(|key| owner(key) == owner(&keys[0])) {
            keys.extend(self.scripts.extra_keys.iter().cloned());
        }
        keys.into_iter().map(|(_, key)| key).collect()
    }

    /// Whether keys have moved since any commands of the batch were planned. The requests may then
    /// address the former owners, so the commands must fail with `KEYS_MOVED`, and be planned
    /// again.
    pub(super) fn are_outdated(&self, facts: &Facts) -> bool {
        self.all().any(|commands| commands.map_epoch != facts.map_epoch())
    }

    /// Whether the commands of other clients share the transaction.
    pub(super) fn is_batch(&self) -> bool {
        !self.batched.is_empty()
    }

    /// Whether some command has keys in several shards, and can't be split.
    pub(super) fn is_computation(&self) -> bool {
        self.requests.iter().any(|request| request.spans_shards)
    }

    /// The deadline, which is postponed while a node reports long work (P34).
    pub(super) fn times_out_at(&self, facts: &Facts) -> Time {
        self.deadline.max(facts.timeouts_from)
    }

    /// Whether enough time is left to learn whether the transaction commits. Otherwise the caller
    /// aborts, so that the client gets a sure error and not `UNCERTAIN`.
    pub(super) fn has_time_to_commit(&self, facts: &Facts) -> bool {
        self.times_out_at(facts).since(facts.last_now.time) >= facts.deadline_slack()
    }
}

/// The shards of the requests and the watches, sorted and without duplicates.
pub fn shards_of(requests: &[Request], watch: &WatchChecks) -> Vec<ShardId> {
    let mut shards: Vec<ShardId> = requests.iter().map(|request| request.shard).collect();
    shards.extend(watch.keys());
    shards.sort_unstable();
    shards.dedup();
    shards
}
