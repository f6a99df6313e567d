//! The knowledge of a client's node that a script needs: the user's permissions, the room for more
//! data, and the subscribers. From feature level 2 on a call carries this setting, so every replica
//! runs the script alike.
//!
//! The setting follows the `W` or `R` of a [call](super::call): one byte of flags, then records of
//! three words each, encoded as the arguments of a command.
//!
//! | flag | meaning |
//! |--:|---|
//! | 1 | the script is long |
//! | 2 | the script may ask for a channel's receivers |
//! | 4 | the records name all subscriptions |
//! | 8, 16 | the notes count the script's commands; the notes also show them |
//! | 32, 64 | from level 3 on: the script may be suspended for a trial; the script is suspended |
//! | 128 | from level 5 on: the script has the flag `allow-oom` |
//!
//! | tag | second word | third word |
//! |---|---|---|
//! | `U` | the SHA-1 of the permissions | the permissions; empty if the shard has cached them |
//! | `N` | empty | from level 6 on: the name of a user with permissions, for the errors |
//! | `L` | empty | a lower limit for a long script, or for its run before a trial, 8 bytes |
//! | `G` | empty | the error for commands that add data; with `READONLY` or `NOREPLICAS`, for all writes |
//! | `Q` | empty | from level 6 on: the databases at their quotas, a bit each in 2 bytes |
//! | `C`, `S`, `P` | a channel, shard channel or pattern | its subscribers, 8 bytes |
//! | `A` | a node-local command | the node's reply |
//!
//! A long script that spends its budget is suspended for a trial (`machine/trial.rs`). The shard
//! itself sets the flags 1 and 64 in the copy of a call that it queues. Logs store the setting, so
//! its encoding must not change.

use flotilla_lua::sha1;

use super::call::HOW_AT;
use super::{CallReport, UNTRIED_INSTRUCTIONS_MAX};
use crate::args::{Args, ArgsBuf};
pub use crate::command::SubscriptionKind;
use crate::keyspace::DatabaseSet;
use crate::level::Gate;
use crate::parse::Glob;

const IS_LONG: u8 = 1;
const MAY_ASK: u8 = 2;
const HAS_SUBSCRIPTIONS: u8 = 4;
const COUNTS_CALLS: u8 = 8;
const SHOWS_CALLS: u8 = 16;
const MAY_SUSPEND: u8 = 32;
const IS_SUSPENDED: u8 = 64;
const ALLOWS_OOM: u8 = 128;

/// The setting of one call of a script.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ScriptSetting<'a> {
    /// Whether the script runs off the event loop, under its full limit.
    pub is_long: bool,
    /// Whether the script gets a trial at its first instruction limit, instead of an error (P34).
    pub may_suspend: bool,
    /// Whether the script waits for the verdict of its trial.
    pub(crate) is_suspended: bool,
    /// Whether the script may begin anew to learn the receivers of a message. Otherwise an unknown
    /// number of receivers counts as 0.
    pub may_ask_for_receivers: bool,
    /// Whether the script may add data also if its batch has used its room in a full shard.
    pub allows_oom: bool,
    /// The notes that the node wants about the script's commands.
    pub report: CallReport,
    /// A lower instruction limit than [`LONG_INSTRUCTIONS_MAX`](super::LONG_INSTRUCTIONS_MAX).
    pub instructions_max: Option<u64>,
    /// The encoded permissions of the user; `None` if the user may do everything.
    pub permissions: Option<Named<'a>>,
    /// The name of that user.
    pub user: Option<&'a [u8]>,
    /// The error for a command that can add data, unless the script has written already.
    pub growth_error: Option<&'a str>,
    /// The databases to which no command may add data, with the same exception.
    pub full_databases: DatabaseSet,
    /// All subscriptions that the node knows, if the call names them.
    pub subscriptions: Option<Vec<Subscription<'a>>>,
    /// Node-local commands, each with the node's RESP3 reply. `PUBLISH` stands without its message.
    pub answers: Vec<(Args<'a>, &'a [u8])>,
}

/// A text that shards cache by its SHA-1.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Named<'a> {
    /// The SHA-1 of the text.
    pub sha1: [u8; 20],
    /// The text; `None` if the shard has cached it.
    pub text: Option<&'a [u8]>,
}

/// A channel or pattern with subscribers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Subscription<'a> {
    /// The kind of name.
    pub kind: SubscriptionKind,
    /// The channel or pattern.
    pub name: &'a [u8],
    /// The number of subscribers on all nodes.
    pub subscribers: u64,
}

/// The tags of subscriptions, in the order of the variants.
const KINDS: [(SubscriptionKind, &[u8]); 3] = [
    (SubscriptionKind::Channel, b"C"),
    (SubscriptionKind::ShardChannel, b"S"),
    (SubscriptionKind::Pattern, b"P"),
];

impl<'a> Named<'a> {
    /// Names a text.
    pub fn new(text: &'a [u8]) -> Self {
        Self { sha1: sha1(text), text: Some(text) }
    }
}

impl<'a> ScriptSetting<'a> {
    /// The setting of an encoded call; the default if the call has none.
    pub fn of(call: Args<'a>) -> Self {
        let Some([_, flags, records @ ..]) = call.get(HOW_AT) else { return Self::default() };
        let mut setting = Self {
            is_long: flags & IS_LONG != 0,
            may_suspend: flags & MAY_SUSPEND != 0,
            is_suspended: flags & IS_SUSPENDED != 0,
            may_ask_for_receivers: flags & MAY_ASK != 0,
            allows_oom: flags & ALLOWS_OOM != 0,
            report: match flags & (COUNTS_CALLS | SHOWS_CALLS) {
                0 => CallReport::Nothing,
                COUNTS_CALLS => CallReport::Counts,
                _ => CallReport::Commands,
            },
            subscriptions: (flags & HAS_SUBSCRIPTIONS != 0).then(Vec::new),
            ..Self::default()
        };
        if !records.is_empty()
            && let Ok(records) = Args::parse(records)
        {
            let mut words = records.iter();
            while let (Some(tag), Some(name), Some(value)) =
                (words.next(), words.next(), words.next())
            {
                setting.read(tag, name, value);
            }
        }
        setting
    }

    /// The permissions in the setting of an encoded call.
    pub(crate) fn permissions_of(call: Args<'a>) -> Option<Named<'a>> {
        let has_records = matches!(call.get(HOW_AT), Some([_, _, _, ..]));
        if has_records { Self::of(call).permissions } else { None }
    }

    /// Makes the script fail where it would be suspended. Calls that share an attempt then run
    /// again one by one, so that a kill ends only one of them.
    pub fn forbid_trial(&mut self) {
        if std::mem::take(&mut self.may_suspend) {
            self.instructions_max.get_or_insert(UNTRIED_INSTRUCTIONS_MAX);
        }
    }

    /// Takes over one record. An unknown tag is ignored.
    fn read(&mut self, tag: &[u8], name: &'a [u8], value: &'a [u8]) {
        match tag {
            b"U" => {
                let sha1 = name.try_into().unwrap_or_default();
                let text = Some(value).filter(|text| !text.is_empty());
                self.permissions = Some(Named { sha1, text });
            }
            b"N" => self.user = Some(value),
            b"L" => self.instructions_max = value.try_into().ok().map(u64::from_le_bytes),
            b"G" => self.growth_error = str::from_utf8(value).ok(),
            b"Q" => {
                self.full_databases = DatabaseSet(value.try_into().map_or(0, u16::from_le_bytes));
            }
            b"A" => self.answers.extend(Args::parse(name).map(|question| (question, value))),
            _ => {
                if let Some(&(kind, _)) = KINDS.iter().find(|(_, known)| *known == tag)
                    && let Some(subscriptions) = &mut self.subscriptions
                {
                    let subscribers = value.try_into().map_or(0, u64::from_le_bytes);
                    subscriptions.push(Subscription { kind, name, subscribers });
                }
            }
        }
    }

    /// The byte of flags.
    pub(super) fn flags(&self) -> u8 {
        let flag = |is_set: bool, flag| if is_set { flag } else { 0 };
        flag(self.is_long, IS_LONG)
            | flag(self.may_suspend, MAY_SUSPEND)
            | flag(self.is_suspended, IS_SUSPENDED)
            | flag(self.may_ask_for_receivers, MAY_ASK)
            | flag(self.allows_oom, ALLOWS_OOM)
            | flag(self.report != CallReport::Nothing, COUNTS_CALLS)
            | flag(self.report == CallReport::Commands, SHOWS_CALLS)
            | flag(self.subscriptions.is_some(), HAS_SUBSCRIPTIONS)
    }

    /// The encoded records, if there are any.
    pub(super) fn records(&self) -> Option<ArgsBuf> {
        let mut records: Option<ArgsBuf> = None;
        let mut put = |words: [&[u8]; 3]| {
            let records = records.get_or_insert_default();
            for word in words {
                records.push(word);
            }
        };
        if let Some(Named { sha1, text }) = &self.permissions {
            put([b"U", sha1, text.unwrap_or_default()]);
        }
        if let Some(user) = self.user {
            put([b"N", b"", user]);
        }
        if let Some(instructions) = self.instructions_max {
            put([b"L", b"", &instructions.to_le_bytes()]);
        }
        if let Some(error) = self.growth_error {
            put([b"G", b"", error.as_bytes()]);
        }
        if !self.full_databases.is_empty() {
            put([b"Q", b"", &self.full_databases.0.to_le_bytes()]);
        }
        for Subscription { kind, name, subscribers } in self.subscriptions.iter().flatten() {
            put([KINDS[*kind as usize].1, name, &subscribers.to_le_bytes()]);
        }
        for (question, reply) in &self.answers {
            put([b"A", question.bytes(), reply]);
        }
        records
    }

    /// The node's reply to a command, if the call has it.
    pub(super) fn answer_to(&self, question: Args<'_>) -> Option<&'a [u8]> {
        self.answers.iter().find(|(asked, _)| *asked == question).map(|(_, reply)| *reply)
    }

    /// The number of receivers of a message, if the call names all subscriptions.
    pub(super) fn receivers(&self, channel: &[u8], is_sharded: bool) -> Option<u64> {
        let receives = |it: &&Subscription<'_>| match it.kind {
            SubscriptionKind::Channel => !is_sharded && it.name == channel,
            SubscriptionKind::ShardChannel => is_sharded && it.name == channel,
            SubscriptionKind::Pattern => {
                !is_sharded && Glob::new(it.name, usize::MAX).is_some_and(|it| it.matches(channel))
            }
        };
        Some(self.subscriptions.as_ref()?.iter().filter(receives).map(|it| it.subscribers).sum())
    }
}

/// The feature level that an encoded call needs: 2 with a setting, and else 1.
pub(crate) fn level_of_call(call: Args<'_>) -> u8 {
    if call.get(HOW_AT).is_some_and(|how| how.len() > 1) { Gate::ScriptSettings.level() } else { 1 }
}

/// Whether an encoded call is marked as long.
pub(crate) fn is_long(call: Args<'_>) -> bool {
    matches!(call.get(HOW_AT), Some([_, flags, ..]) if flags & IS_LONG != 0)
}

/// Whether an encoded call is marked as suspended.
pub(crate) fn is_suspended(call: Args<'_>) -> bool {
    matches!(call.get(HOW_AT), Some([_, flags, ..]) if flags & IS_SUSPENDED != 0)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::scripts::ScriptCall;

    #[test]
    fn a_setting_is_read_as_it_was_written() {
        let question = ArgsBuf::from_slices(&[b"INFO"]);
        let subscription = |(kind, _)| Subscription { kind, name: b"n*", subscribers: 7 };
        let full = ScriptSetting {
            is_long: true,
            may_suspend: true,
            is_suspended: true,
            may_ask_for_receivers: true,
            allows_oom: true,
            report: CallReport::Commands,
            instructions_max: Some(9),
            permissions: Some(Named::new(b"rules")),
            user: Some(b"ann"),
            growth_error: Some("OOM"),
            full_databases: [1, 15].into_iter().collect(),
            subscriptions: Some(KINDS.map(subscription).into()),
            answers: vec![(question.as_args(), b"+up\r\n")],
        };
        let call = ScriptCall { is_read_only: true, ..ScriptCall::new(b"return 1") };
        for setting in [ScriptSetting::default(), full] {
            let encoded = call.to_args_with(&setting);
            assert_eq!(ScriptSetting::of(encoded.as_args()), setting);
            assert_eq!(ScriptCall::of(encoded.as_args()), Some(call.clone()));
            assert_eq!(level_of_call(encoded.as_args()), 2);
            assert_eq!(is_long(encoded.as_args()), setting.is_long);
        }
        assert_eq!(level_of_call(call.to_args().as_args()), 1);
    }
}
