//! Tells the host which request an entry is running, and refuses the requests that an operator has
//! skipped (P13).
//!
//! A request is a command group (`groups.rs`): one command, or a whole transaction. The host sets
//! a [`Witness`] only for an entry that has ended a process, or that follows a skip.
//!
//! # Invariants
//! - A witness without skipped requests changes no state and no reply.
//! - A skipped request changes no key, and holds no lock. Its session records an error.

use std::fmt::Write as _;

use flotilla_resp::encode;

use super::Machine;
use super::answers::AnswerSink;
use super::batch::Execution;
use super::groups::{Group, group_of};
use super::moves::is_of_move;
use crate::args::Args;
use crate::command::{Role, entry_of};
use crate::entry::ChunkCommand;
use crate::execute::compound;
use crate::execute::home_call::{HomeReply, commands_of, is_home_call};
use crate::execute::transaction_commands::{Finish, begun_by};
use crate::rare;
use crate::scripts::ScriptCall;
pub use crate::witness::{RequestKey, RunningRequest, Witness};

/// The reply to a skipped request.
const SKIPPED: &str = "ERR the command was not executed: it has stopped the replicas of its shard, \
    and an operator has skipped it";
/// A description names this many commands of a transaction, and this many characters of a name or
/// key. So a crash note fits into a page.
const NAMED_COMMANDS_MAX: usize = 3;
const NAMED_CHARS_MAX: usize = 48;

impl Witness {
    /// Reports a request that is about to run. Returns whether the request is skipped.
    #[cold]
    fn skips(&mut self, group: &Group<'_>, sink: &AnswerSink<'_>) -> bool {
        let key = RequestKey { nonce: sink.head.origin.nonce, seq: group[0].seq };
        if self.skipped.contains(&key) && may_skip(group) {
            self.refused.push(key);
            return true;
        }
        if let Some(on_request) = &self.on_request {
            let node = sink.head.origin.node;
            let commands = commands_in(group);
            let text = describe(&commands, node, false);
            let text_with_keys = describe(&commands, node, true);
            on_request(RunningRequest { key, text, text_with_keys, may_skip: may_skip(group) });
        }
        false
    }
}

impl Machine {
    /// Sets or removes the witness of the next entries, and returns the previous one.
    pub fn replace_witness(&mut self, witness: Option<Box<Witness>>) -> Option<Box<Witness>> {
        std::mem::replace(&mut self.state.context.witness, witness)
    }
}

impl Execution<'_> {
    /// Refuses a group that is about to run, if an operator has skipped it. Returns whether it did.
    #[inline]
    pub(super) fn refuses_skipped(&mut self, group: &Group<'_>, sink: &mut AnswerSink<'_>) -> bool {
        let witness = self.state.context.witness.as_mut();
        if !witness.is_some_and(|witness| witness.skips(group, sink)) {
            rare::may_die(group.iter().map(|command| command.args.bytes()));
            return false;
        }
        let error = |out: &mut Vec<u8>| encode::error(out, SKIPPED);
        if is_home_call(group[0].args) {
            // The coordinator of a call over several shards expects its own format of replies.
            let mut reply = Vec::new();
            error(&mut reply);
            let reply = HomeReply::Failed(reply);
            self.reply_to_group(group, |out| reply.write_to(out), sink);
        } else {
            for command in group {
                let outcome = self.reply_without_executing(command, error, &mut sink.answers.bytes);
                sink.report(command.seq, outcome);
            }
        }
        true
    }

    /// Like `refuses_skipped`, for the group that `first` begins. The commands of a refused group
    /// leave `others`.
    #[cold]
    pub(super) fn refuses_next<'a>(
        &mut self,
        first: ChunkCommand<'a>,
        others: &mut (impl Iterator<Item = (ChunkCommand<'a>, u8)> + Clone),
        sink: &mut AnswerSink<'_>,
    ) -> bool {
        let mut rest = others.clone();
        let is_refused = self.refuses_skipped(&group_of(first, &mut rest), sink);
        if is_refused {
            *others = rest;
        }
        is_refused
    }
}

/// Whether a refusal of the group leaves all shards consistent. A refused prepare or commit aborts
/// its transaction, and a refused page stops its move. A decision, and the answer to a question
/// about one, must follow the other shards.
fn may_skip(group: &Group<'_>) -> bool {
    let first = group[0].args;
    if is_of_move(group) {
        return begun_by(first).is_some() || first.get(2) == Some(b"piece");
    }
    Finish::of(first).is_none() && entry_of(first).is_none_or(|spec| spec.role != Role::Resolve)
}

/// The commands of a request's client, or else those that carry the request.
fn commands_in<'a>(group: &Group<'a>) -> Vec<Args<'a>> {
    let mut commands = Vec::new();
    for command in group {
        unpack(command.args, &mut commands);
    }
    let is_of_client = |args: &Args<'_>| {
        ScriptCall::of(*args).is_some() || entry_of(*args).is_none_or(|spec| !spec.is_own())
    };
    if commands.iter().any(is_of_client) {
        commands.retain(is_of_client);
    }
    commands
}

/// Describes a request. Values may be secret, and are left out.
fn describe(commands: &[Args<'_>], node: u32, has_keys: bool) -> String {
    let named =
        commands.iter().take(NAMED_COMMANDS_MAX).map(|args| describe_command(*args, has_keys));
    let mut text = named.collect::<Vec<_>>().join(", ");
    if commands.len() > NAMED_COMMANDS_MAX {
        let _ = write!(text, " and {} more commands", commands.len() - NAMED_COMMANDS_MAX);
    }
    let _ = write!(text, " from node {node}");
    text
}

/// Appends a command, or the commands that it carries.
fn unpack<'a>(args: Args<'a>, commands: &mut Vec<Args<'a>>) {
    if is_home_call(args) {
        commands.extend(commands_of(args));
    } else if entry_of(args).is_some_and(|spec| spec.role == Role::Pack) {
        commands.extend(compound::commands(args).flatten().map(|(_, args)| args));
    } else {
        commands.push(args);
    }
}

/// The command's name, its script, perhaps its first key, and its database if that is not 0.
fn describe_command(args: Args<'_>, has_key: bool) -> String {
    let (mut text, key) = if let Some(call) = ScriptCall::of(args) {
        let name = match call.function {
            Some(function) => format!("FCALL {}", printable(function.as_bytes())),
            None => call.sha1.iter().fold("EVALSHA ".to_owned(), |mut name, byte| {
                let _ = write!(name, "{byte:02x}");
                name
            }),
        };
        (name, call.keys.first().copied())
    } else {
        let spec = entry_of(args);
        let name = spec.map_or("an unknown command", |spec| spec.name);
        let key = spec.and_then(|spec| spec.keys(args).ok()?.next());
        (name.to_uppercase().replace('|', " "), key.map(|(_, key)| key))
    };
    if has_key && let Some(key) = key {
        let _ = write!(text, " \"{}\"", printable(key));
    }
    if args.database() != 0 {
        let _ = write!(text, " in database {}", args.database());
    }
    text
}

/// The first bytes of a name, escaped.
fn printable(name: &[u8]) -> String {
    let mut escaped = name.escape_ascii().map(char::from);
    let shown: String = escaped.by_ref().take(NAMED_CHARS_MAX).collect();
    if escaped.next().is_some() { shown + "..." } else { shown }
}

#[cfg(test)]
mod tests {
    use std::sync::{Arc, Mutex};

    use flotilla_shard::{Slot, slot_of};

    use super::*;
    use crate::entry::{ChunkHead, ChunkWriter, EntryWriter, Origin, WHOLE_SHARD};
    use crate::{Answers, ArgsBuf, TABLE_VERSION};

    const ORIGIN: Origin = Origin { node: 2, incarnation: 1, nonce: 7, lane: 0 };

    /// An entry with these commands, numbered from 1. A `&` joins a command to the next one.
    fn entry(lines: &[&str]) -> Vec<u8> {
        let unsettled = Some((1..=lines.len() as u64).collect());
        let mut batch = ChunkWriter::begin(&ChunkHead {
            origin: ORIGIN,
            epoch: 1,
            acked: 0,
            floor: 1,
            unsettled,
        });
        for (seq, line) in (1..).zip(lines) {
            let words = line.trim_end_matches(" &").split(' ');
            let words: Vec<&[u8]> = words.map(str::as_bytes).collect();
            let slot = if words[0] == b"FLOTILLA" { WHOLE_SHARD } else { slot_of(words[1]).0 };
            batch.push(seq, slot, 0, line.ends_with('&'), ArgsBuf::from_slices(&words).as_args());
        }
        let mut entry = EntryWriter::new(TABLE_VERSION, 1, None);
        entry.push_chunk(&batch.finish());
        entry.finish()
    }

    /// Applies the commands, and skips the request that begins at `seq`. Returns the table, and the
    /// requests that have run.
    fn apply(lines: &[&str], seq: u64) -> (Machine, Vec<RunningRequest>) {
        let seen = Arc::new(Mutex::new(Vec::new()));
        let shared = Arc::clone(&seen);
        let on_request = move |request| shared.lock().expect("no panic").push(request);
        let mut machine = Machine::new(1, &[(Slot(0), Slot(16_383))]);
        machine.replace_witness(Some(Box::new(Witness {
            on_request: Some(Box::new(on_request)),
            skipped: vec![RequestKey { nonce: ORIGIN.nonce, seq }],
            ..Witness::default()
        })));
        machine.apply(1, &entry(lines), &mut Answers::default()).expect("no state hash");
        let seen = seen.lock().expect("no panic").clone();
        (machine, seen)
    }

    const MIXED: [&str; 5] = ["SET a secret", "INCR b &", "INCR c", "INCR d", "SET e 1"];

    #[test]
    fn witness_names_each_request_and_changes_nothing() {
        let (watched, seen) = apply(&MIXED, 0);
        let texts: Vec<&str> = seen.iter().take(2).map(|it| it.text_with_keys.as_str()).collect();
        assert_eq!(seen[0].text, "SET from node 2");
        assert_eq!(texts, [r#"SET "a" from node 2"#, r#"INCR "b", INCR "c" from node 2"#]);
        assert_eq!(seen.iter().map(|it| it.key.seq).collect::<Vec<_>>(), [1, 2, 4, 5]);
        let mut plain = Machine::new(1, &[(Slot(0), Slot(16_383))]);
        plain.apply(1, &entry(&MIXED), &mut Answers::default()).expect("no state hash");
        assert_eq!(watched.state_hash(), plain.state_hash());
    }

    #[test]
    fn skip_covers_a_whole_transaction_and_no_other_write() {
        let (machine, seen) = apply(&MIXED, 2);
        assert_eq!(seen.iter().map(|it| it.key.seq).collect::<Vec<_>>(), [1, 4, 5]);
        let has = |key: &[u8]| machine.state.keyspace.get(slot_of(key), key, 1).is_some();
        assert_eq!(
            [b"a", b"b", b"c", b"d", b"e"].map(|key| has(key)),
            [true, false, false, true, true]
        );
    }

    #[test]
    fn decision_is_never_skipped() {
        let (_, seen) = apply(&["FLOTILLA FINISH 2 1 9 COMMIT"], 1);
        assert_eq!(seen.iter().map(|it| it.may_skip).collect::<Vec<_>>(), [false]);
    }
}
