//! A call: commands that a session sends together, and that have one outcome.

use flotilla_kv::scripts::ScriptCall;
use flotilla_resp::{Value, encode_command};

use super::{Keys, Step, members};
use crate::check::metadata::MetadataRecord;

/// The body of every script and function. `ARGV` has the ending, then each command behind its
/// number of words.
///
/// Each round of `work` counts as about 11,000 instructions, and takes the time of a few hundred:
/// the search is charged for whole comparisons, which fail at their second byte.
const INTERPRETER: &str = "local function work(rounds) \
    local s = string.rep(string.rep('x', 128), 128) \
    local text, absent = s .. s:sub(-41), 'xy' .. s \
    for _ = 1, rounds do text:find(absent, 1, true) end end \
    local r, i, at, skip = {}, 2, 0 while i <= #ARGV do \
    local n = 0 + ARGV[i] \
    if at ~= skip then r[#r + 1] = redis.pcall(unpack(ARGV, i + 1, i + n)) end \
    if ARGV[1] == 'Branch' then \
    local v = r[1] or 0 skip = 2 - (type(v) == 'number' and v or #v) % 2 end \
    i, at = i + n + 1, at + 1 end \
    if ARGV[1] == 'Error' then error('on purpose') end \
    if ARGV[1] == 'Runaway' then work(420) end \
    if ARGV[1] == 'Limit' or ARGV[1] == 'Runaway' then string.rep('x', 2e9) end \
    if ARGV[1] == 'Long' then work(270) end";

/// One request of a session.
#[derive(Clone, Debug)]
pub(crate) enum Call {
    /// A command or a script on the keys of a generation.
    Single(Item),
    /// `MULTI`, the items, and the closing command.
    Transaction(Vec<Item>, Closing),
    /// `WATCH`
    Watch(Step),
    /// A command whose reply is not checked.
    Unchecked(Step),
    /// A command that gives a document of shard 0 this version; version 0 removes the document.
    Change(Step, MetadataRecord, u64),
    /// A command that replies `OK` only if this document exists.
    Probe(Step, MetadataRecord),
    /// A command that prepares the connection, and must succeed before the next call. With a
    /// version: a login with the password of that version of the restricted user.
    Greeting(Step, Option<u64>),
    /// A command without a login.
    Intrusion(Step),
}

/// The end of a transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Closing {
    Exec,
    Discard,
    /// An unknown command, then `EXEC`.
    Spoiled,
}

/// One request that may stand in a transaction.
#[derive(Clone, Debug)]
pub(crate) enum Item {
    Command(Step),
    Script(Script),
}

/// A script that runs commands, and replies with its version and their replies.
#[derive(Clone, Debug)]
pub(crate) struct Script {
    pub(crate) source: Source,
    pub(crate) steps: Vec<Step>,
    /// The keys in `KEYS`; the steps may use more.
    pub(crate) declared: Vec<Vec<u8>>,
    pub(crate) is_read_only: bool,
    pub(crate) ending: Ending,
}

/// Where a script's code comes from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Source {
    /// `EVAL`. Each kind is another script to the node, with its own history of runs. A tidy
    /// script nearly always declares its keys.
    Text { has_shebang: bool, is_tidy: bool },
    /// `EVAL` of a script that is sent only in long pipelines, and rarely leaves its shard.
    Batched,
    /// `EVALSHA`
    Loaded,
    /// `FCALL`
    Function,
}

/// How a script ends after its commands.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Ending {
    Return,
    /// With only one of its last two commands: the first command's reply decides which, and so the
    /// data decides which keys the script uses.
    Branch,
    /// After so many instructions that the shard runs the script as a job.
    Long,
    /// With a Lua error. The script's writes stay.
    Error,
    /// At the memory limit. The script leaves nothing.
    Limit,
    /// By a kill or at the limit of its trial; without a trial, like `Limit`.
    Runaway,
}

impl Call {
    /// The bytes on the wire.
    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        match self {
            Self::Single(item) => item.encode(&mut out),
            Self::Transaction(items, closing) => {
                encode_command(&[b"MULTI"], &mut out);
                for item in items {
                    item.encode(&mut out);
                }
                if *closing == Closing::Spoiled {
                    encode_command(&[b"NOSUCH"], &mut out);
                }
                let last: &[u8] = if *closing == Closing::Discard { b"DISCARD" } else { b"EXEC" };
                encode_command(&[last], &mut out);
            }
            _ => self.steps().for_each(|step| encode_command(&step.words(), &mut out)),
        }
        out
    }

    /// The number of replies.
    pub(crate) fn replies(&self) -> usize {
        match self {
            Self::Transaction(items, closing) => {
                items.len() + 2 + usize::from(*closing == Closing::Spoiled)
            }
            _ => 1,
        }
    }

    /// The commands and scripts on keys.
    pub(crate) fn items(&self) -> &[Item] {
        match self {
            Self::Single(item) => std::slice::from_ref(item),
            Self::Transaction(items, _) => items,
            _ => &[],
        }
    }

    /// All commands, also those inside scripts.
    pub(crate) fn steps(&self) -> impl Iterator<Item = &Step> {
        let own = match self {
            Self::Single(_) | Self::Transaction(..) => None,
            Self::Watch(step)
            | Self::Unchecked(step)
            | Self::Change(step, ..)
            | Self::Probe(step, _)
            | Self::Greeting(step, _)
            | Self::Intrusion(step) => Some(step),
        };
        own.into_iter().chain(self.items().iter().flat_map(Item::steps))
    }

    /// The call for a trace or a failure.
    pub(crate) fn text(&self) -> String {
        let items = || self.items().iter().map(Item::text).collect::<Vec<_>>().join("; ");
        match self {
            Self::Single(_) => items(),
            Self::Transaction(_, closing) => format!("MULTI; {}; {closing:?}", items()),
            _ => self.steps().map(Step::text).collect(),
        }
    }
}

impl Item {
    pub(crate) fn steps(&self) -> &[Step] {
        match self {
            Self::Command(step) => std::slice::from_ref(step),
            Self::Script(script) => &script.steps,
        }
    }

    pub(crate) fn reaches_limit(&self) -> bool {
        matches!(self, Self::Script(Script { ending: Ending::Limit | Ending::Runaway, .. }))
    }

    /// Whether the item is a script that may get a trial.
    pub(crate) fn is_long(&self) -> bool {
        matches!(self, Self::Script(Script { ending: Ending::Long | Ending::Runaway, .. }))
    }

    fn encode(&self, out: &mut Vec<u8>) {
        match self {
            Self::Command(step) => encode_command(&step.words(), out),
            Self::Script(script) => script.encode(out),
        }
    }

    fn text(&self) -> String {
        let steps = self.steps().iter().map(Step::text).collect::<Vec<_>>().join(", ");
        let Self::Script(Script { source, declared, is_read_only, ending, .. }) = self else {
            return steps;
        };
        let (keys, mode) = (declared.len(), if *is_read_only { "read-only " } else { "" });
        format!("{mode}script {source:?} with {keys} keys ({steps}, {ending:?})")
    }
}

impl Script {
    /// The names of these keys, for [`Script::declared`].
    pub(super) fn names(keys: &Keys, set: u8) -> Vec<Vec<u8>> {
        members(set).map(|at| keys.names[at].clone()).collect()
    }

    /// The commands that the script runs if its first command has this reply.
    pub(crate) fn steps_after(&self, first: Option<&Value>) -> Vec<&Step> {
        if self.ending != Ending::Branch {
            return self.steps.iter().collect();
        }
        let is_odd = match first {
            Some(Value::Integer(number)) => number % 2 != 0,
            Some(Value::Bulk(bytes)) => bytes.len() % 2 != 0,
            Some(Value::Array(parts)) => parts.len() % 2 != 0,
            _ => false,
        };
        vec![&self.steps[0], &self.steps[1 + usize::from(is_odd)]]
    }

    fn encode(&self, out: &mut Vec<u8>) {
        let suffix = if self.is_read_only { "_ro" } else { "" };
        let (verb, code) = match self.source {
            Source::Text { has_shebang, is_tidy } => {
                let flags = if self.is_read_only { " flags=no-writes" } else { "" };
                let head = if has_shebang { format!("#!lua{flags}\n") } else { String::new() };
                let tail = if is_tidy { " -- tidy" } else { "" };
                ("eval", format!("{head}{INTERPRETER} return {{1, r}}{tail}").into_bytes())
            }
            Source::Batched => ("eval", format!("{INTERPRETER} return {{1, r}} -- batched").into()),
            Source::Loaded => {
                let sha1 = ScriptCall::new(&loaded_text()).sha1;
                ("evalsha", sha1.map(|byte| format!("{byte:02x}")).concat().into_bytes())
            }
            Source::Function => ("fcall", format!("run{suffix}").into_bytes()),
        };
        let mut words = vec![format!("{verb}{suffix}").into(), code];
        words.push(self.declared.len().to_string().into());
        words.extend(self.declared.iter().cloned());
        words.push(format!("{:?}", self.ending).into());
        for step in &self.steps {
            words.push(step.args.as_args().len().to_string().into());
            words.extend(step.args.as_args().iter().map(Vec::from));
        }
        encode_command(&words.iter().map(Vec::as_slice).collect::<Vec<_>>(), out);
    }
}

/// The script that only `SCRIPT LOAD` sends.
pub(super) fn loaded_text() -> Vec<u8> {
    format!("{INTERPRETER} return {{1, r}} -- loaded").into_bytes()
}

/// The code of the library at a version.
pub(super) fn library(version: u64) -> Vec<u8> {
    format!(
        "#!lua name=mix\nlocal function run(KEYS, ARGV) {INTERPRETER} return {{{version}, r}} end\n\
         redis.register_function('run', run)\n\
         redis.register_function{{function_name='run_ro', callback=run, flags={{'no-writes'}}}}"
    )
    .into_bytes()
}
