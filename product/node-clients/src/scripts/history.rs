//! A node's memory of its scripts' runs: which shards have cached a text, and which scripts may be
//! pipelined.
//!
//! A shard undoes a script that lacks something there, and the node then restarts the call. The
//! client's later commands must not overtake that restart. So a script is pipelined only if it is
//! expected to need no restart: its texts are with the call or certainly in the shard's cache, it
//! calls no node-local command, and it stays within its shard.
//!
//! A *text* is a script, a function library or a user's permissions. A shard caches each under its
//! SHA-1, the text's *name*. An *undeclared* key is one that `KEYS` does not name, and so may be in
//! another shard.
//!
//! The history is local, and only a prediction. A wrong one costs a restart, or an error for a
//! pipelined call, but never a wrong result. A node that forgets its history only pipelines less.

use std::collections::BTreeMap;

use flotilla_kv::command::{Route, find};
use flotilla_kv::scripts::{CallView, Named};
use flotilla_node_base::small_map::SmallMap;
use flotilla_raft::Time;
use flotilla_shard::ShardId;

use super::key_names::may_use_undeclared_keys;
use super::read_only::only_reads;

/// A text up to this many bytes is always sent.
const SHORT_TEXT_BYTES: usize = 256;

/// The node counts on a shard's cache for this long after a text's last use: half of the minute for
/// which the shard keeps the text.
const CACHED_MICROS: u64 = 30_000_000;

/// With several shards, a script is pipelined after this many runs without a restart.
const RUNS_BEFORE_PIPELINING: u32 = 16;

/// The most texts whose history the node keeps.
const TEXTS_MAX: usize = 10_000;

/// The history of scripts, function libraries and permissions, by the SHA-1 of their texts.
#[derive(Debug, Default)]
pub(super) struct History {
    texts: BTreeMap<[u8; 20], TextHistory>,
}

#[derive(Debug, Default)]
struct TextHistory {
    /// The number of runs since the script last needed keys of another shard.
    clean_runs: u32,
    /// Whether the script's text or any of its runs has shown undeclared keys.
    uses_undeclared_keys: bool,
    /// Whether the text was searched for undeclared keys.
    is_searched: bool,
    habits: Habits,
    /// Whether the text shows that the script can't write, once the text was searched for that.
    only_reads: Option<bool>,
    /// The shard that has last run the script.
    last_shard: Option<ShardId>,
    /// When each shard last used the text, and whether it did so from its cache. Only such a use
    /// proves that the shard has kept the text.
    used: SmallMap<ShardId, (Time, bool)>,
}

/// The commands that a script may call, by its text and its runs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Habits {
    /// `PUBLISH` or `SPUBLISH`.
    pub(super) publishes: bool,
    /// A command that only the node can answer, such as `INFO`.
    pub(super) calls_node: bool,
}

/// The way in which a call names a text.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Sending {
    /// The call has the text.
    Text,
    /// The call has the name alone. The shard has got the text, but has not yet shown that it keeps
    /// it, so the call may need a restart.
    UnconfirmedName,
    /// The call has the name alone, and the shard has the text.
    Name,
}

impl History {
    /// The way in which the next call in a shard names this text.
    pub(super) fn sending(&self, named: Named<'_>, shard: ShardId, now: Time) -> Sending {
        if named.text.is_some_and(|text| text.len() <= SHORT_TEXT_BYTES) {
            return Sending::Text;
        }
        let used = self.texts.get(&named.sha1).and_then(|text| text.used.get(&shard));
        match used.filter(|(at, _)| now.since(*at) < CACHED_MICROS) {
            None => Sending::Text,
            Some((_, false)) => Sending::UnconfirmedName,
            Some((_, true)) => Sending::Name,
        }
    }

    /// Like [`Self::sending`], for a pipelined call, which can't restart if the shard lacks a text.
    /// After a move of keys, such a call may go to a shard that has not confirmed its text.
    pub(super) fn pipelined_sending(&self, named: Named<'_>, shard: ShardId, now: Time) -> Sending {
        match self.sending(named, shard, now) {
            Sending::Name => Sending::Name,
            Sending::Text | Sending::UnconfirmedName => Sending::Text,
        }
    }

    /// Whether a script has a record of using only its declared keys, so that it may be pipelined.
    pub(super) fn stays_in_shard(&self, name: &[u8; 20]) -> bool {
        let stays =
            |it: &TextHistory| !it.uses_undeclared_keys && it.clean_runs >= RUNS_BEFORE_PIPELINING;
        self.texts.get(name).is_some_and(stays)
    }

    /// Whether a script's recent runs have stayed in their shard, with whatever keys, so that its
    /// calls may form batches.
    pub(super) fn has_stayed_in_shard(&self, name: &[u8; 20]) -> bool {
        self.texts.get(name).is_some_and(|it| it.clean_runs >= RUNS_BEFORE_PIPELINING)
    }

    /// The shard that has last run a script.
    pub(super) fn last_shard(&self, name: &[u8; 20]) -> Option<ShardId> {
        self.texts.get(name)?.last_shard
    }

    /// The habits of a script in this call. A library may pass a command's name as an argument.
    pub(super) fn habits(&self, call: &CallView<'_>) -> Habits {
        let known = self.texts.get(&call.sha1).map(|text| text.habits);
        let mut habits = known.unwrap_or_else(|| Habits::of(call.text.unwrap_or_default()));
        for spec in call.args.iter().filter_map(|arg| find(arg)) {
            habits.publishes |= matches!(spec.route, Route::Publish(_));
        }
        habits
    }

    /// Records the habits of a script, and keeps those that it has shown before.
    pub(super) fn record_habits(&mut self, name: [u8; 20], habits: Habits) {
        let known = &mut self.entry(name).habits;
        known.publishes |= habits.publishes;
        known.calls_node |= habits.calls_node;
    }

    /// Searches a script's text for undeclared keys, once.
    pub(super) fn record_text(&mut self, call: &CallView<'_>) {
        let known = self.entry(call.sha1);
        if !std::mem::replace(&mut known.is_searched, true) {
            known.uses_undeclared_keys |= call.text.is_some_and(may_use_undeclared_keys);
        }
    }

    /// Whether a script's text shows that the script can't write. Searches the text once.
    pub(super) fn only_reads(&mut self, call: &CallView<'_>) -> bool {
        *self.entry(call.sha1).only_reads.get_or_insert_with(|| call.text.is_some_and(only_reads))
    }

    /// Records a run without a restart, which was sent at `at`.
    pub(super) fn record_run(&mut self, name: [u8; 20], shard: ShardId, at: Time, how: Sending) {
        let text = self.entry(name);
        text.clean_runs = text.clean_runs.saturating_add(1);
        text.last_shard = Some(shard);
        text.used.insert(shard, (at, how != Sending::Text));
    }

    /// Records that a shard lacks a text.
    pub(super) fn record_missing(&mut self, name: [u8; 20], shard: ShardId) {
        self.entry(name).used.remove(&shard);
    }

    /// Records that a script uses undeclared keys, which may be in other shards next time.
    pub(super) fn record_undeclared_keys(&mut self, name: [u8; 20]) {
        self.entry(name).uses_undeclared_keys = true;
    }

    /// Records that a script has needed keys of another shard.
    pub(super) fn record_other_shard(&mut self, name: [u8; 20]) {
        self.record_undeclared_keys(name);
        self.entry(name).clean_runs = 0;
    }

    /// The history of a text, which is created if need be. A full table begins again.
    fn entry(&mut self, name: [u8; 20]) -> &mut TextHistory {
        if self.texts.len() >= TEXTS_MAX && !self.texts.contains_key(&name) {
            self.texts.clear();
        }
        self.texts.entry(name).or_default()
    }
}

impl Habits {
    /// Looks for the names of commands among a script's string literals.
    fn of(text: &[u8]) -> Self {
        let pieces = || text.split(|byte| matches!(byte, b'\'' | b'"'));
        // For these commands, only a call's first argument counts: such a habit ends pipelining.
        let mut first_arguments = pieces()
            .zip(pieces().skip(1))
            .filter(|(before, _)| before.trim_ascii_end().ends_with(b"("));
        Self {
            publishes: pieces().any(is_publish),
            calls_node: first_arguments.any(|(_, name)| is_node_command(name)),
        }
    }
}

fn is_publish(name: &[u8]) -> bool {
    find(name).is_some_and(|spec| matches!(spec.route, Route::Publish(_)))
}

fn is_node_command(name: &[u8]) -> bool {
    find(name).is_some_and(flotilla_kv::scripts::is_question)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pipelined_call_carries_its_text_until_the_shard_has_confirmed_it() {
        let named = Named { sha1: [1; 20], text: Some(&[b' '; SHORT_TEXT_BYTES + 1]) };
        let shard = ShardId(1);
        let now = Time(0);
        let mut history = History::default();
        history.record_run(named.sha1, shard, now, Sending::Text);
        assert_eq!(history.sending(named, shard, now), Sending::UnconfirmedName);
        assert_eq!(history.pipelined_sending(named, shard, now), Sending::Text);
        history.record_run(named.sha1, shard, now, Sending::UnconfirmedName);
        assert_eq!(history.pipelined_sending(named, shard, now), Sending::Name);
    }

    #[test]
    fn habits_are_read_from_string_literals() {
        let of = |text: &str| {
            let Habits { publishes, calls_node } = Habits::of(text.as_bytes());
            (publishes, calls_node)
        };
        assert_eq!(of("return redis.call('hget', KEYS[1], 'info')"), (false, false));
        assert_eq!(of("return rcall( \"INFO\", 'server')"), (false, true));
        assert_eq!(of("local verb = 'Publish' redis.call('time')"), (true, false));
        assert_eq!(of("return redis.call('pubsub', 'numsub', 'c')"), (false, true));
    }
}
