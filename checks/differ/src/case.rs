//! A case: commands that run in order on an empty server, and the server's answers.

use std::fmt;
use std::str::FromStr;

use flotilla_resp::Value;

use crate::Command;

/// The version of the Redis protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Protocol {
    /// RESP2.
    Resp2,
    /// RESP3.
    Resp3,
}

impl Protocol {
    /// The command that selects this protocol.
    pub(crate) fn hello(self) -> Command {
        match self {
            Self::Resp2 => Command::new("HELLO 2"),
            Self::Resp3 => Command::new("HELLO 3"),
        }
    }
}

/// Commands that run in order on an empty server. As text, a case has one command a line.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Case {
    /// The protocol of the connection.
    pub protocol: Protocol,
    /// Whether each search runs in a transaction. As text, a line `MULTI` says so.
    pub uses_transactions: bool,
    /// The commands.
    pub commands: Vec<Command>,
}

/// A server's answer to one command of a case.
#[derive(Clone, Debug, PartialEq)]
pub struct CaseReply {
    /// The reply. For a command that opens a cursor, an array of all pages, without the cursor ids.
    pub reply: Value,
    /// For a search or an aggregation, the reply to its *ranking*: a search for all matches, with
    /// scores and sort keys. The ranking shows which rows are tied. Otherwise null.
    pub ranking: Value,
    /// The reply to the ranking with `VERBATIM`, which shows the matches that need no stem.
    pub verbatim_ranking: Value,
}

impl CaseReply {
    /// Takes the replies to a command and to its rankings, in this order. The others are null.
    pub(crate) fn of(replies: impl IntoIterator<Item = Value>) -> Self {
        let mut replies = replies.into_iter();
        let mut next = || replies.next().unwrap_or(Value::Null);
        Self { reply: next(), ranking: next(), verbatim_ranking: next() }
    }
}

impl fmt::Display for Case {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.protocol == Protocol::Resp3 {
            writeln!(f, "{}", self.protocol.hello())?;
        }
        if self.uses_transactions {
            writeln!(f, "MULTI")?;
        }
        self.commands.iter().try_for_each(|command| writeln!(f, "{command}"))
    }
}

impl FromStr for Case {
    type Err = anyhow::Error;

    fn from_str(text: &str) -> anyhow::Result<Self> {
        let mut case =
            Self { protocol: Protocol::Resp2, uses_transactions: false, commands: Vec::new() };
        for line in text.lines().map(str::trim) {
            if line.is_empty() || line.starts_with('#') {
                continue;
            }
            let command = Command::parse(line)?;
            if command == Protocol::Resp3.hello() {
                case.protocol = Protocol::Resp3;
            } else if command.is("MULTI") {
                case.uses_transactions = true;
            } else {
                case.commands.push(command);
            }
        }
        Ok(case)
    }
}
