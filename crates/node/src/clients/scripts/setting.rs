//! Builds the setting that a call of a script carries: the user's permissions, the room for more
//! data, and the subscribers that this node knows.

use flotilla_access::User;
use flotilla_kv::ArgsBuf;
use flotilla_kv::scripts::{
    CallReport, INSTRUCTIONS_MAX, LONG_INSTRUCTIONS_MAX, ScriptCall, ScriptSetting, Subscription,
    SubscriptionKind, receivers_question,
};
use flotilla_lua::Flags;
use flotilla_resp::encode;
use flotilla_shard::ShardId;

use super::Answers;
use super::history::Habits;
use crate::clients::pubsub::Channels;
use crate::shards::Shards;
use crate::transport::codec::Topic;

/// A script that publishes carries all subscriptions if they have at most this many bytes.
const SUBSCRIPTIONS_BYTES_MAX: usize = 2 << 10;
/// The bytes of a subscription in a call, besides its name.
const SUBSCRIPTION_BYTES: usize = 21;

/// With more subscriptions, a script carries the receivers of this many of its keys and arguments.
const GUESSED_CHANNELS_MAX: usize = 16;
const CHANNEL_BYTES_MAX: usize = 256;

/// The default `busy-reply-threshold` of 5 s stands for the full instruction limit.
const INSTRUCTIONS_PER_MICRO: u64 = LONG_INSTRUCTIONS_MAX / 5_000_000;

/// The parts of a setting that a node computes for one call.
pub(super) struct NodeKnowledge<'a> {
    growth_error: Option<String>,
    subscriptions: Option<Vec<Subscription<'a>>>,
    /// The receivers of the channels that the script is likely to use.
    receivers: Answers,
    /// Whether the script may have to ask this node, and begin anew.
    pub(super) may_ask: bool,
}

impl<'a> NodeKnowledge<'a> {
    /// Collects the knowledge for a call with these habits.
    pub(super) fn new(
        channels: &'a Channels,
        call: &ScriptCall<'_>,
        habits: Habits,
        growth_error: Option<String>,
    ) -> Self {
        let bytes_max = if habits.publishes { SUBSCRIPTIONS_BYTES_MAX } else { 0 };
        let subscriptions = all_subscriptions(channels, bytes_max);
        let is_guessing = habits.publishes && subscriptions.is_none();
        let words = call.keys.iter().chain(&call.args).filter(|_| is_guessing);
        let guesses = words.filter(|word| word.len() <= CHANNEL_BYTES_MAX);
        let answer = |channel: &&[u8]| {
            (receivers_question(channel, false), receivers(channels, Topic::Channel, channel))
        };
        let receivers = guesses.take(GUESSED_CHANNELS_MAX).map(answer).collect();
        Self { growth_error, subscriptions, receivers, may_ask: habits.asks || is_guessing }
    }

    /// The setting of a user's call, with the answers to the script's earlier questions.
    pub(super) fn setting<'b>(
        &'b self,
        user: &'b User,
        answers: &'b [(ArgsBuf, Vec<u8>)],
        (is_monitored, time_limit_micros): (bool, u64),
    ) -> ScriptSetting<'b> {
        let mut setting = ScriptSetting::default();
        setting.report = if is_monitored { CallReport::Commands } else { CallReport::Counts };
        setting.instructions_max = instruction_limit(time_limit_micros);
        setting.permissions = user.permissions_of_scripts();
        setting.growth_error = self.growth_error.as_deref();
        setting.subscriptions.clone_from(&self.subscriptions);
        let answers = answers.iter().chain(&self.receivers);
        setting.answers = answers.map(|(asked, reply)| (asked.as_args(), &reply[..])).collect();
        setting
    }
}

/// The instruction limit for a `busy-reply-threshold`, if that is lower than the full limit. No
/// client can kill a script, so the script stops itself where Redis would long have allowed that.
fn instruction_limit(threshold_micros: u64) -> Option<u64> {
    let instructions = threshold_micros.saturating_mul(INSTRUCTIONS_PER_MICRO);
    (1..LONG_INSTRUCTIONS_MAX).contains(&instructions).then(|| instructions.max(INSTRUCTIONS_MAX))
}

/// The error for a script's commands that add data, if one of these shards has no room.
pub(super) fn growth_error(shards: &Shards, concerned: &[ShardId], flags: Flags) -> Option<String> {
    let reply = shards.growth.shortage_error(concerned.iter().copied(), flags.allow_oom)?;
    Some(String::from_utf8_lossy(&reply[1..]).trim_end().to_owned())
}

/// The reply of a `PUBLISH` to a channel.
pub(super) fn receivers(channels: &Channels, topic: Topic, channel: &[u8]) -> Vec<u8> {
    let mut reply = Vec::new();
    encode::integer(&mut reply, channels.receiver_count(topic, channel) as i64);
    reply
}

/// All subscriptions that the node knows, unless they have more than `bytes_max` bytes.
fn all_subscriptions(channels: &Channels, bytes_max: usize) -> Option<Vec<Subscription<'_>>> {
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
    channels.subscriptions().map(subscription).collect()
}
