//! Transactions and scripts that append to lists and read lists, in any shards.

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
