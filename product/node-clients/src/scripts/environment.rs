//! The facts about its node that a call carries, so that every replica runs the script alike.
//!
//! A script is a command in its shard's log, and every replica runs it. A replica must not consult
//! its own users, memory or subscribers, which differ between nodes. So the client's node puts
//! these into the call: the user's permissions, the room for more data, the known subscribers (for
//! the reply of `PUBLISH`), and the instruction limit. `job.rs` and `plan.rs` encode them anew for
//! each run.
//!
//! A script that needs any other fact of the node, such as `INFO`, is undone, and restarts with the
//! node's reply. A script's *habits* are the kinds of commands that it is expected to call
//! (`history.rs`).

use flotilla_access::User;
use flotilla_kv::ArgsBuf;
use flotilla_kv::Publication;
use flotilla_kv::following::READ_ONLY;
use flotilla_kv::keyspace::DatabaseSet;
use flotilla_kv::publications::publish;
use flotilla_kv::scripts::Message;
use flotilla_kv::scripts::{
    CallReport, CallView, LONG_INSTRUCTIONS_MAX, SHORT_INSTRUCTIONS_MAX, ScriptSetting,
    Subscription, SubscriptionKind, UNTRIED_INSTRUCTIONS_MAX, receivers_question,
};
use flotilla_lua::Flags;
use flotilla_node_base::facts::Facts;
use flotilla_node_base::gate::Gate;
use flotilla_node_coordinator::FetchedReplies;
use flotilla_node_io::transport::codec::Topic;
use flotilla_node_requests::shard_reply::error_text;
use flotilla_node_sharding::{Sampled, Samples};
use flotilla_node_shards::Shards;
use flotilla_shard::ShardId;

use super::history::Habits;
use crate::connection::Connections;
use crate::pubsub::PubSub;
use crate::stats::Stats;

/// A script that publishes carries all subscriptions if they have at most this many bytes.
const SUBSCRIPTIONS_BYTES_MAX: usize = 2 << 10;
/// The bytes of a subscription in a call, besides its name.
const SUBSCRIPTION_BYTES: usize = 21;

/// With more subscriptions, a script carries the receivers of this many of its keys and arguments.
const GUESSED_CHANNELS_MAX: usize = 16;
/// A longer word is not taken for a channel.
const CHANNEL_BYTES_MAX: usize = 256;

/// The default `busy-reply-threshold` of 5 s stands for the full instruction limit.
const FULL_THRESHOLD_MICROS: u64 = 5_000_000;

/// The state of the node that planning and encoding a call depend on.
pub(crate) struct NodeView<'a> {
    pub(super) facts: &'a Facts,
    pub(super) shards: &'a Shards,
    pubsub: &'a PubSub,
    /// The report that the shard gives of a script's commands: only their counts, or the commands
    /// for `MONITOR`.
    report: CallReport,
    samples: &'a Samples,
    /// The limit on a script's instructions; `None` for the full limit.
    instructions_max: Option<u64>,
}

/// The facts that a node computes for one call.
pub(super) struct CallEnvironment<'a> {
    view: &'a NodeView<'a>,
    report: CallReport,
    /// The error that the script's commands get if they add data.
    growth_error: Option<String>,
    full_databases: DatabaseSet,
    allows_oom: bool,
    /// All known subscriptions; `None` if they are too many for the call.
    subscriptions: Option<Vec<Subscription<'a>>>,
    /// The receivers of the channels that the script is likely to use.
    receivers: FetchedReplies,
}

impl<'a> NodeView<'a> {
    /// Creates the view of the node as it is now.
    pub(crate) fn new(
        facts: &'a Facts,
        shards: &'a Shards,
        pubsub: &'a PubSub,
        connections: &Connections,
        stats: &'a Stats,
    ) -> Self {
        let report =
            if connections.has_monitors() { CallReport::Commands } else { CallReport::Counts };
        let instructions_max = instruction_limit(facts, stats.timing.slow_script_micros);
        Self { facts, shards, pubsub, report, samples: &stats.samples, instructions_max }
    }

    /// The command by which a transaction's shard publishes a message.
    pub(crate) fn publish_command(&self, message: Message) -> ArgsBuf {
        let receivers = self.pubsub.receiver_count(message.is_sharded, &message.channel);
        publish(receivers, &[Publication::Message(message)])
    }

    /// Whether a script with these habits may need a reply of this node, and so a restart.
    pub(super) fn may_be_called(&self, habits: Habits) -> bool {
        habits.calls_node || (habits.publishes && self.subscriptions(habits).is_none())
    }

    /// The error for a script's commands that add data, if one of these shards has no room; or for
    /// all its writes, if these are reserved or lack replicas.
    pub(super) fn growth_error(&self, concerned: &[ShardId], flags: Flags) -> Option<String> {
        // During an import of some keys, the shard refuses a script's writes of those.
        if self.facts.imports_all_keys() {
            return Some(READ_ONLY.to_owned());
        }
        if self.shards.lacks_replicas {
            // Only `READONLY` makes the replicas of the previous release refuse deletions too.
            let has_own_code = self.facts.has(Gate::ScriptErrorsOfRedis8);
            let code = if has_own_code { "NOREPLICAS" } else { "READONLY" };
            return Some(format!("{code} Not enough good replicas to write."));
        }
        let reply =
            self.shards.growth.shortage_error(concerned.iter().copied(), flags.allow_oom)?;
        Some(String::from_utf8_lossy(error_text(&reply)).trim_end().to_owned())
    }

    /// The databases to which a script with these flags may add no data.
    pub(super) fn full_databases(&self, flags: Flags) -> DatabaseSet {
        if flags.allow_oom { DatabaseSet::default() } else { self.shards.growth.quotas.full() }
    }

    /// The receivers of the keys and arguments of a call, which may name its channels.
    fn guessed_receivers(&self, call: &CallView<'_>) -> FetchedReplies {
        let words = call.keys.iter().chain(call.args);
        let guesses = words.filter(|word| word.len() <= CHANNEL_BYTES_MAX);
        let reply = |channel: &&[u8]| {
            (receivers_question(channel, false), self.pubsub.publish_reply(false, channel))
        };
        guesses.take(GUESSED_CHANNELS_MAX).map(reply).collect()
    }

    /// All subscriptions that the node knows, unless they are too many for a script's call.
    fn subscriptions(&self, habits: Habits) -> Option<Vec<Subscription<'a>>> {
        if !self.pubsub.has_subscriptions() {
            return Some(Vec::new());
        }
        // A script that is not expected to publish carries the list only if that is empty.
        let bytes_max = if habits.publishes { SUBSCRIPTIONS_BYTES_MAX } else { 0 };
        let mut bytes = 0;
        let subscription = |(topic, name, subscribers)| {
            let kind = match topic {
                Topic::Channel => SubscriptionKind::Channel,
                Topic::ShardChannel => SubscriptionKind::ShardChannel,
                Topic::Pattern => SubscriptionKind::Pattern,
            };
            let subscription = Subscription { kind, name, subscribers };
            bytes += subscription.name.len() + SUBSCRIPTION_BYTES;
            (bytes <= bytes_max).then_some(subscription)
        };
        self.pubsub.subscriptions().map(subscription).collect()
    }
}

impl<'a> CallEnvironment<'a> {
    /// Collects the facts for a call that runs in the `concerned` shards.
    pub(super) fn new(
        view: &'a NodeView<'a>,
        call: &CallView<'_>,
        habits: Habits,
        flags: Option<Flags>,
        concerned: &[ShardId],
    ) -> Self {
        let subscriptions = view.subscriptions(habits);
        let is_guessing = habits.publishes && subscriptions.is_none();
        let receivers =
            if is_guessing { view.guessed_receivers(call) } else { FetchedReplies::new() };
        let flags = flags.unwrap_or_default();
        let growth_error = view.growth_error(concerned, flags);
        let allows_oom = flags.allow_oom;
        let full_databases = view.full_databases(flags);
        Self {
            view,
            report: view.report,
            growth_error,
            full_databases,
            allows_oom,
            subscriptions,
            receivers,
        }
    }

    /// Makes the script report its commands, and so its keys, if a sample is due. The node finds
    /// groups of keys from such samples.
    pub(super) fn sample(&mut self, kind: Sampled) {
        if self.view.samples.take(self.view.facts, kind) {
            self.report_commands();
        }
    }

    /// Makes the script report its commands.
    pub(super) fn report_commands(&mut self) {
        self.report = CallReport::Commands;
    }

    /// The facts in the form of a user's call, with the replies to earlier node-local commands.
    pub(super) fn setting<'b>(
        &'b self,
        user: &'b User,
        replies: &'b [(ArgsBuf, Vec<u8>)],
    ) -> ScriptSetting<'b> {
        let mut setting = ScriptSetting::default();
        setting.report = self.report;
        setting.may_suspend = true;
        setting.instructions_max = self.view.instructions_max;
        setting.permissions = user.permissions_of_scripts();
        if setting.permissions.is_some() && self.view.facts.has(Gate::ScriptErrorsOfRedis8) {
            setting.user = Some(user.name());
        }
        setting.growth_error = self.growth_error.as_deref();
        setting.full_databases = self.full_databases;
        setting.allows_oom = self.allows_oom;
        setting.subscriptions.clone_from(&self.subscriptions);
        for (command, reply) in replies.iter().chain(&self.receivers) {
            setting.answers.push((command.as_args(), reply));
        }
        setting
    }
}

/// The instruction limit for a `busy-reply-threshold`, if that is lower than the full limit. A
/// threshold of 0 stands for the full limit. Replicas must agree, so the limit can't be a time.
///
/// The script's trial begins at the limit.
fn instruction_limit(facts: &Facts, threshold_micros: u64) -> Option<u64> {
    let full = UNTRIED_INSTRUCTIONS_MAX;
    // The limit is proportional to the threshold, but never below that of a short script.
    let instructions = threshold_micros.saturating_mul(full / FULL_THRESHOLD_MICROS);
    let limit = if instructions == 0 { full } else { instructions };
    // A node with a lower limit for trials begins them sooner. The option lowers `full` in the
    // proportion in which it lowers `LONG_INSTRUCTIONS_MAX`.
    let limit = limit.min(facts.options.max_script_instructions / (LONG_INSTRUCTIONS_MAX / full));
    (limit < full).then_some(limit.max(SHORT_INSTRUCTIONS_MAX))
}
