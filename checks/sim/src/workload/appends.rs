//! Append-only keys: lists, and strings of tokens. Each appended element is unique, so their values
//! show the order of all commands. Transactions and scripts use lists in any shards.

use std::collections::BTreeSet;

use flotilla_resp::Value;

use super::{Command, Commands, Kind, NEXT, Script, Shape, Transaction, collections};
use crate::history::{Call, KeyReply};
use crate::random::Random;

/// Lua that executes the commands in `ARGV`, which have [`NEXT`] between them.
pub(super) const EACH_COMMAND: &str = "local reply, from = {}, 1 for at = 1, #ARGV + 1 do \
    if at > #ARGV or ARGV[at] == 'then' then \
    reply[#reply + 1] = redis.call(unpack(ARGV, from, at - 1)) from = at + 1 end end";

impl Commands {
    /// The next transaction over lists: one command for each of up to four lists.
    pub(super) fn of_lists(&mut self, random: &mut Random) -> Command {
        let (mut lists, mut words, mut parts) = (BTreeSet::new(), Vec::new(), Vec::new());
        for _ in 0..random.between(2, 4) {
            let name = self.key(Kind::List, random);
            if !lists.insert(name.clone()) {
                self.settled(&name);
                continue;
            }
            let read = collections::read(&name).filter(|_| self.reads(random));
            let step = read.unwrap_or_else(|| self.append(&name));
            words.push(step.words);
            parts.extend(step.parts);
        }
        let script = random.chance(20).then_some(Script::Plain);
        let transaction = script.is_none().then_some(Transaction::Joined);
        let words = words.join(&NEXT.to_vec());
        Command { words, parts, shape: Shape::Steps, lives_ms: None, transaction, script }
    }

    /// A new element for an append-only key.
    pub(super) fn token(&mut self) -> Vec<u8> {
        self.last_value += 1;
        format!("t{};", self.last_value).into_bytes()
    }

    /// The same command with new elements, if the command appends and its keys are still in use.
    pub(crate) fn repeat(&mut self, command: &Command) -> Option<Command> {
        let appends = command.parts.iter().any(|(_, call)| matches!(call, Call::Append(_)));
        if !appends || !command.is_on_append_only_keys() {
            return None;
        }
        let keys = self.keys.iter_mut().flatten().filter(|key| key.is_usable());
        let keys: Vec<_> =
            keys.filter(|key| command.parts.iter().any(|(name, _)| *name == key.name)).collect();
        if keys.len() < command.parts.len() {
            return None;
        }
        for key in keys {
            key.operations += 1;
            key.open += 1;
        }
        let mut repeated = command.clone();
        for (_, call) in &mut repeated.parts {
            let Call::Append(element) = call else { continue };
            let word = repeated.words.iter_mut().find(|word| *word == element);
            *element = self.token();
            word.expect("the command names its element").clone_from(element);
        }
        Some(repeated)
    }
}

impl Command {
    pub(crate) fn is_on_append_only_keys(&self) -> bool {
        self.parts.first().is_some_and(|(name, _)| is_append_only(name))
    }
}

/// Whether a name of the history is a list, or a string of tokens.
pub(crate) fn is_append_only(name: &str) -> bool {
    matches!(name.as_bytes(), [b'l' | b't', b'0'..=b'9', ..])
}

/// The answers in the reply to a transaction over lists.
pub(super) fn answers(replies: &[Value], command: &Command) -> Result<Vec<KeyReply>, String> {
    let mut answers = Vec::new();
    for ((_, call), reply) in command.parts.iter().zip(replies) {
        match (call, reply) {
            (Call::Append(_), Value::Integer(_)) => answers.push(KeyReply::Done),
            (Call::Get, reply) => answers.extend(Shape::Elements.answers(reply, command)?),
            (call, reply) => return Err(format!("{reply:?} is no reply to {call:?}")),
        }
    }
    Ok(answers)
}
