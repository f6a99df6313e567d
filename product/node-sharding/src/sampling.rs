//! Passes samples of this node's calls to the [`Finder`], and its groups to the meta shard's leader
//! (P32).
//!
//! A *call* is a script, a transaction or a command on several keys. Keys that recur together in
//! calls should form a group. A group's pins and single keys are named by a key's *hashed part*:
//! its `{tag}`, or else the whole key.
//!
//! Each node sends the leader two kinds of reports: the groups that it has found, and the calls on
//! each member of a group. A report may be lost, since later samples repeat it. Groups only decide
//! where keys live, and never the result of a command.

use std::collections::{BTreeMap, BTreeSet};

use flotilla_kv::command::{Route, entry_of};
use flotilla_kv::following::MARKER;
use flotilla_kv::{Args, ArgsBuf};
use flotilla_node_base::event::ConnId;
use flotilla_node_base::facts::Facts;
use flotilla_node_io::transport::codec::Control;
use flotilla_shard::sharding::{Call, Edit, Finder, Group, GroupReason, Members, NAME_BYTES_MAX};
use flotilla_shard::{META, NodeId, hashed_part};

use super::{Env, ShardingState, second, today};
use crate::{Sampled, Samples};

/// The most groups in one report. The finder repeats the others.
const REPORTED_MAX: usize = 128;
/// The most uses of keys that a sample looks at.
const USES_MAX: usize = 512;
/// The keys of a sample that count for the calls of groups.
const COUNTED_KEYS_MAX: usize = 16;
/// The calls of a found group count for this many seconds, until it forms or is found again.
const CANDIDATE_SECONDS: u64 = 10;

/// The samples of a node.
#[derive(Debug, Default)]
pub(super) struct Sampler {
    finder: Finder,
    /// The commands of the script whose reply comes next, with its client.
    script: Option<(ConnId, Vec<ArgsBuf>)>,
    /// The groups that are found and not reported yet.
    found: Vec<Group>,
    /// The calls since the last report on each pin and key of a group, or of a found one.
    calls: BTreeMap<Vec<u8>, Counted>,
    /// The second of the last report of calls.
    reported_at: u64,
}

/// The calls on one member since the last report.
#[derive(Debug, Default)]
struct Counted {
    calls: u64,
    is_pin: bool,
    /// The last second in which a group had this member.
    second: u64,
}

impl Sampler {
    /// Begins or continues to count the calls on these members.
    fn count_for(&mut self, members: &Members, second: u64) {
        for name in members.names() {
            let counted = self.calls.entry(name.clone()).or_default();
            counted.is_pin = members.pins.contains(name);
            counted.second = second;
        }
    }

    /// Adds `weight` calls to each counted member that a sampled call has used.
    fn count(&mut self, call: &Call<'_>, weight: u64) {
        let names: BTreeSet<&[u8]> =
            call.declared.iter().chain(&call.used).map(|key| hashed_part(key)).collect();
        let prefixes = names
            .iter()
            .take(COUNTED_KEYS_MAX)
            .flat_map(|it| (1..=it.len().min(NAME_BYTES_MAX)).map(|end| &it[..end]));
        // A pin matches any prefix of a name, and a single key only the whole name.
        let is_member = |name: &&[u8]| {
            self.calls.get(*name).is_some_and(|it| it.is_pin || names.contains(name))
        };
        for name in prefixes.filter(is_member).collect::<BTreeSet<_>>() {
            self.calls.get_mut(name).into_iter().for_each(|it| it.calls += weight);
        }
    }
}

/// A client's command, or the commands of its transaction.
pub struct EndedCall<Commands> {
    /// The caller's connection.
    pub conn: ConnId,
    /// The commands of the call.
    pub commands: Commands,
    /// Whether the call was an `EXEC`.
    pub is_transaction: bool,
}

impl ShardingState {
    /// Keeps the commands of a sampled script until its call ends.
    pub fn note_script(&mut self, conn: ConnId, commands: Vec<ArgsBuf>) {
        self.sampler.script = (!commands.is_empty()).then_some((conn, commands));
    }

    /// Samples a script or transaction that has its reply.
    pub fn on_call_ended<'a>(
        &mut self,
        facts: &Facts,
        samples: &Samples,
        call: EndedCall<impl Iterator<Item = Args<'a>> + Clone>,
    ) {
        let EndedCall { conn, commands, is_transaction } = call;
        let is_script =
            |args| entry_of(args).is_some_and(|it| matches!(it.route, Route::Script(_)));
        // A script was chosen as a sample before it ran, so that its shard would list its commands.
        if let Some((_, used)) = self.sampler.script.take().filter(|it| it.0 == conn) {
            self.sample(facts, samples, commands, &used);
        } else if is_transaction
            && !commands.clone().any(is_script)
            && samples.take(facts, Sampled::Transactions)
        {
            self.sample(facts, samples, commands, &[]);
        }
    }

    /// Samples a call: the client's commands, and those that its scripts have `used`.
    pub fn sample<'a>(
        &mut self,
        facts: &Facts,
        samples: &Samples,
        commands: impl Iterator<Item = Args<'a>>,
        used: &[ArgsBuf],
    ) {
        let second = second(facts);
        let call =
            Call { declared: keys_of(commands), used: keys_of(used.iter().map(ArgsBuf::as_args)) };
        // An importer's transaction is a batch of unrelated writes, all with the same marker.
        if call.declared.contains(&MARKER) {
            return;
        }
        if !self.sampler.calls.is_empty() {
            self.sampler.count(&call, samples.weight.get());
        }
        for group in self.sampler.finder.sample(&call, second) {
            self.add_found(facts, group);
        }
    }

    /// Takes groups that this node or a peer has found, as the meta shard's leader.
    pub fn on_found(&mut self, facts: &Facts, node: NodeId, groups: Vec<Group>) {
        self.planner.last_finder = Some(node);
        for group in groups {
            self.planner.propose(group, second(facts));
        }
        self.wake();
    }

    /// Sends the found groups to the meta shard's leader. Without a leader they are dropped.
    pub(super) fn report_found(&mut self, env: &mut Env<'_>) {
        let found = std::mem::take(&mut self.sampler.found);
        if found.is_empty() {
            return;
        }
        match env.shards.target_of(env.facts, env.io, META) {
            Some((_, leader)) if leader == env.facts.me => self.on_found(env.facts, leader, found),
            Some((_, leader)) => env.io.queue_control(leader, &Control::Found(found)),
            None => {}
        }
    }

    /// Takes a node's counts of calls, as the meta shard's leader.
    pub fn on_calls(&mut self, calls: Vec<(Vec<u8>, u64)>) {
        self.planner.measuring.add_calls(calls);
    }

    /// Sends the counted calls to the meta shard's leader, once a second.
    pub(super) fn report_calls(&mut self, env: &mut Env<'_>) {
        let sampler = &mut self.sampler;
        let second = second(env.facts);
        if std::mem::replace(&mut sampler.reported_at, second) == second {
            return;
        }
        for group in self.stored.iter().flat_map(|it| &it.sharding.groups) {
            sampler.count_for(&group.members, second);
        }
        sampler.calls.retain(|_, it| second <= it.second + CANDIDATE_SECONDS);
        let used = sampler.calls.iter_mut().filter(|(_, it)| it.calls > 0);
        let calls: Vec<_> =
            used.map(|(name, it)| (name.clone(), std::mem::take(&mut it.calls))).collect();
        if calls.is_empty() {
            return;
        }
        match env.shards.target_of(env.facts, env.io, META) {
            Some((_, leader)) if leader == env.facts.me => self.on_calls(calls),
            Some((_, leader)) => env.io.queue_control(leader, &Control::GroupCalls(calls)),
            None => {}
        }
    }

    /// Asks for a group of keys whose values are too large to travel. Returns whether it may form.
    pub fn ask_for_group(&mut self, facts: &Facts, keys: &[Vec<u8>]) -> bool {
        let members = Members {
            keys: keys.iter().map(|key| hashed_part(key).to_vec()).collect(),
            ..Members::default()
        };
        let group = Group::new(members, GroupReason::LargeValues, 0);
        let may_form = facts.options.recurrence_ms > 0
            && self
                .stored
                .as_ref()
                .is_some_and(|it| it.sharding.clone().apply(&Edit::Add(group.clone())).is_ok());
        if may_form {
            self.add_found(facts, group);
            self.due_at.get_or_insert(facts.last_now.time);
        }
        may_form
    }

    /// Keeps a found group for the next report, unless the placement has that group or forbids it.
    fn add_found(&mut self, facts: &Facts, group: Group) {
        let group = Group { used_on: today(facts), ..group };
        let is_news = self.stored.as_ref().is_some_and(|stored| stored.sharding.lacks(&group));
        if is_news && self.sampler.found.len() < REPORTED_MAX {
            self.sampler.count_for(&group.members, second(facts));
            self.sampler.found.push(group);
            self.due_at.get_or_insert(facts.last_now.time);
        }
    }
}

/// The first keys of these commands, at most [`USES_MAX`].
fn keys_of<'a>(commands: impl Iterator<Item = Args<'a>>) -> Vec<&'a [u8]> {
    let keys = commands.filter_map(|args| entry_of(args)?.keys(args).ok()).flatten();
    keys.map(|(_, key)| key).take(USES_MAX).collect()
}
