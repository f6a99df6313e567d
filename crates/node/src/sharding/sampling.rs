//! Passes samples of this node's calls to the [`Finder`], and its groups to the leader of shard 0.

use flotilla_kv::command::{Route, entry_of};
use flotilla_kv::{Args, ArgsBuf};
use flotilla_shard::sharding::{Call, Edit, Finder, Group, GroupReason, Members};
use flotilla_shard::{META, NodeId, hashed_part};

use super::{Env, ShardingState, today};
use crate::context::Context;
use crate::coordinator::TOO_MUCH;
use crate::event::ConnId;
use crate::sharding::{Sampled, Samples};
use crate::transport::codec::Control;

/// The most groups in one report. The finder repeats the others.
const REPORTED_MAX: usize = 128;
/// The most uses of keys that a sample looks at.
const USES_MAX: usize = 512;

/// The samples of a node.
#[derive(Debug, Default)]
pub(super) struct Sampler {
    finder: Finder,
    /// The commands of the script whose reply comes next, with its client.
    script: Option<(ConnId, Vec<ArgsBuf>)>,
    found: Vec<Group>,
}

/// A client's command, or the commands of its transaction.
pub(crate) struct EndedCall<Commands> {
    pub(crate) conn: ConnId,
    pub(crate) commands: Commands,
    pub(crate) is_transaction: bool,
}

impl ShardingState {
    /// Keeps the commands of a sampled script until its call ends.
    pub(crate) fn note_script(&mut self, conn: ConnId, commands: Vec<ArgsBuf>) {
        self.sampler.script = (!commands.is_empty()).then_some((conn, commands));
    }

    /// Samples a script or transaction that has its reply.
    pub(crate) fn on_call_ended<'a>(
        &mut self,
        cx: &Context,
        samples: &Samples,
        call: EndedCall<impl Iterator<Item = Args<'a>> + Clone>,
        reply: &[u8],
    ) {
        let EndedCall { conn, commands, is_transaction } = call;
        let is_script =
            |args| entry_of(args).is_some_and(|it| matches!(it.route, Route::Script(_)));
        if reply == TOO_MUCH && cx.options.recurrence_ms > 0 {
            let keys = keys_of(commands).into_iter().map(|key| hashed_part(key).to_vec());
            let members = Members { keys: keys.collect(), ..Members::default() };
            self.add_found(cx, Group::new(members, GroupReason::LargeValues, 0));
        } else if let Some((_, used)) = self.sampler.script.take().filter(|it| it.0 == conn) {
            self.sample(cx, commands, &used);
        } else if is_transaction
            && !commands.clone().any(is_script)
            && samples.take(cx, Sampled::Transactions)
        {
            self.sample(cx, commands, &[]);
        }
    }

    /// Samples a call: the client's commands, and those that its scripts have `used`.
    pub(crate) fn sample<'a>(
        &mut self,
        cx: &Context,
        commands: impl Iterator<Item = Args<'a>>,
        used: &[ArgsBuf],
    ) {
        let Some(second) = (cx.last_now.time.0 / 1_000).checked_div(cx.options.recurrence_ms)
        else {
            return;
        };
        let call =
            Call { declared: keys_of(commands), used: keys_of(used.iter().map(ArgsBuf::as_args)) };
        for group in self.sampler.finder.sample(&call, second) {
            self.add_found(cx, group);
        }
    }

    /// Takes groups that this node or a peer has found, as the leader of shard 0.
    pub(crate) fn on_found(&mut self, node: NodeId, groups: Vec<Group>) {
        self.planner.last_finder = Some(node);
        for group in groups {
            self.planner.queue(Edit::Add(group));
        }
        self.wake();
    }

    pub(super) fn report_found(&mut self, env: &mut Env<'_>) {
        let found = std::mem::take(&mut self.sampler.found);
        match env.shards.target_of(env.cx, META).filter(|_| !found.is_empty()) {
            Some((_, leader)) if leader == env.cx.me => self.on_found(leader, found),
            Some((_, leader)) => env.cx.queue_control(leader, &Control::Found(found)),
            None => {}
        }
    }

    fn add_found(&mut self, cx: &Context, group: Group) {
        let group = Group { used_on: today(cx), ..group };
        let is_news = self.stored.as_ref().is_some_and(|stored| stored.sharding.lacks(&group));
        if is_news && self.sampler.found.len() < REPORTED_MAX {
            self.sampler.found.push(group);
            self.due_at.get_or_insert(cx.last_now.time);
        }
    }
}

fn keys_of<'a>(commands: impl Iterator<Item = Args<'a>>) -> Vec<&'a [u8]> {
    let keys = commands.filter_map(|args| entry_of(args)?.keys(args).ok()).flatten();
    keys.map(|(_, key)| key).take(USES_MAX).collect()
}
