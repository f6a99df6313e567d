//! The command with which a call over several shards runs in its home, and its reply (P16).
//!
//! A script, or a command that can't be split, runs in its home, on values that the secondary
//! shards lend. The client's node encodes the call (`node-coordinator/src/home.rs`), and
//! `machine/home.rs` executes it. Logs and sessions store both formats, so neither may change.
//!
//! `FLOTILLA compute node incarnation number home WAIT|TRY watch flags dumps command ...`
//!
//! The arguments up to `watch` are those of `HOLD`. `flags` has `L` for a long call, and `W` if the
//! client watches keys in any shard. `dumps` has the [lent values](super::lending) of each
//! secondary. Each command is encoded as [`Args`].

use flotilla_resp::{Value, encode, parse_value};

use super::{ELEMENT_BYTES, Failure, WriteCall};
use crate::args::{Args, ArgsBuf};
use crate::command::{Role, entry_of};
use crate::internal::Internal;
use crate::limits::SHORT_ELEMENTS_MAX;
use crate::transactions::{TransactionId, WatchCheck, number};

/// The positions of the arguments. The transaction's id takes three.
const ID_AT: usize = 2;
const HOME_AT: usize = 5;
const WAIT_AT: usize = 6;
const WATCH_AT: usize = 7;
const FLAGS_AT: usize = 8;
const DUMPS_AT: usize = 9;

/// The error of a call whose values are too large to travel.
pub const TOO_MUCH: &[u8] =
    b"-ERR the command was not executed: it would send more than 64 MiB of \
    values and replies between shards: use the same {tag} in its keys\r\n";

/// A lender's reply to a decision with a malformed value. The lender has released its locks.
pub const RESULT_NOT_STORED: &[u8] = b"-ERR a call over several shards has sent a value that \
    can't be restored, so a key keeps its old value: please report this bug\r\n";

/// Dumps of values, each with the number of the shard that owns their keys.
pub type ShardDumps = Vec<(u32, Vec<u8>)>;

/// Keys, each with its database.
pub type Keys = Vec<(u8, Vec<u8>)>;

/// Commands that run in their home, on its keys and on lent values. Their entry commits.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HomeCall<'a> {
    /// The transaction.
    pub id: TransactionId,
    /// The home shard.
    pub home: u32,
    /// Whether the call waits for locked keys.
    pub waits: bool,
    /// The check of the client's watch in the home.
    pub watch: WatchCheck,
    /// Whether the client watches keys in any shard.
    pub is_watched: bool,
    /// Whether the call runs off the event loop, under the full limits. Only the home sets this.
    pub is_long: bool,
    /// One dump for each secondary.
    pub dumps: Vec<(u32, &'a [u8])>,
    /// The commands and the calls of scripts.
    pub commands: Vec<Args<'a>>,
}

impl<'a> HomeCall<'a> {
    /// Encodes the call.
    pub fn to_args(&self) -> ArgsBuf {
        let TransactionId { node, incarnation, number } = self.id;
        let mut args = Internal::Compute.encode([]);
        for number in [node.into(), incarnation, number, self.home.into()] {
            args.push(number.to_string().as_bytes());
        }
        args.push(if self.waits { b"WAIT" } else { b"TRY" });
        args.push(self.watch.to_word().as_bytes());
        let flags = [self.is_long.then_some(b'L'), self.is_watched.then_some(b'W')];
        args.push(&flags.into_iter().flatten().collect::<Vec<_>>());
        args.push(&encode_dumps(self.dumps.iter().copied()));
        self.commands.iter().for_each(|command| args.push(command.bytes()));
        args
    }

    /// The bytes of the dumps and the commands.
    pub fn bytes(&self) -> usize {
        let dumps = self.dumps.iter().map(|(_, dump)| dump.len());
        dumps.chain(self.commands.iter().map(|command| command.bytes().len())).sum()
    }

    /// Whether the call has too much input to run on the event loop. A compound command always
    /// counts: it would turn the lower limit of such a run into the reply of one of its commands.
    pub(crate) fn is_bulky(&self) -> bool {
        let is_compound = |it: &Args<'_>| entry_of(*it).is_some_and(|spec| spec.role == Role::Pack);
        self.bytes() / ELEMENT_BYTES > SHORT_ELEMENTS_MAX || self.commands.iter().any(is_compound)
    }

    /// Parses a call; `None` for another command or a malformed call.
    pub(crate) fn of(args: Args<'a>) -> Option<Self> {
        if !is_home_call(args) {
            return None;
        }
        let commands: Vec<_> = commands_of(args).collect();
        // `commands_of` has stopped at a malformed command.
        if DUMPS_AT + 1 + commands.len() < args.len() {
            return None;
        }
        Some(Self {
            id: TransactionId::of(args, ID_AT)?,
            home: u32::try_from(number(args, HOME_AT)?).ok()?,
            waits: may_wait(args),
            watch: WatchCheck::of(args, WATCH_AT)?,
            is_watched: args.get(FLAGS_AT)?.contains(&b'W'),
            is_long: is_long_call(args),
            dumps: decode_dumps(args.get(DUMPS_AT)?)?,
            commands,
        })
    }
}

/// Whether a command is an encoded [`HomeCall`].
#[inline]
pub(crate) fn is_home_call(args: Args<'_>) -> bool {
    args.len() > DUMPS_AT && entry_of(args).is_some_and(|spec| spec.role == Role::Compute)
}

/// The commands of an encoded [`HomeCall`], up to a malformed one.
pub(crate) fn commands_of(args: Args<'_>) -> impl Iterator<Item = Args<'_>> {
    args.iter().skip(DUMPS_AT + 1).map_while(|it| Args::parse(it).ok())
}

/// Whether an encoded [`HomeCall`] waits for locked keys.
pub(crate) fn may_wait(args: Args<'_>) -> bool {
    args.get(WAIT_AT) == Some(b"WAIT")
}

/// Whether an encoded [`HomeCall`] is marked as long.
pub(crate) fn is_long_call(args: Args<'_>) -> bool {
    args.get(FLAGS_AT).is_some_and(|flags| flags.contains(&b'L'))
}

/// The function in the command table. Only a malformed call gets here, since the machine itself
/// executes the others.
pub(crate) fn refuse(_: &mut WriteCall<'_>, _: &mut Vec<u8>) -> Result<(), Failure> {
    Err(Failure::NotExecutableHere)
}

/// The outcome of a [`HomeCall`]. Only a commit changes data.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum HomeReply {
    /// The call is committed.
    Committed {
        /// The reply of each command.
        replies: Vec<Vec<u8>>,
        /// The lent values that have changed.
        results: ShardDumps,
    },
    /// The call needs these keys of other shards. The home now holds the call's locks.
    Lacks(Keys),
    /// The call may not wait for a locked key. It has used these undeclared keys so far.
    Busy(Keys),
    /// A script needs the replies of its node, or of all shards, to these commands.
    Asks(Vec<ArgsBuf>),
    /// A script flushes or swaps databases.
    NeedsAllKeys,
    /// Recovery has aborted the transaction.
    Aborted,
    /// The client gets this reply: an error, or null for a broken watch.
    Failed(Vec<u8>),
}

impl HomeReply {
    /// Appends the reply: one bulk string of a tag and further words.
    pub(crate) fn write_to(&self, out: &mut Vec<u8>) {
        let mut words = ArgsBuf::new();
        match self {
            Self::Committed { replies, results } => {
                words.push(b"C");
                words.push(&encode_dumps(results.iter().map(|(shard, it)| (*shard, &it[..]))));
                for reply in replies {
                    words.push(reply);
                }
            }
            Self::Lacks(keys) | Self::Busy(keys) => {
                words.push(if matches!(self, Self::Lacks(_)) { b"L" } else { b"B" });
                for (database, key) in keys {
                    words.push(&[&[*database], &key[..]].concat());
                }
            }
            Self::Asks(questions) => {
                words.push(b"Q");
                for question in questions {
                    words.push(question.as_args().bytes());
                }
            }
            Self::NeedsAllKeys => words.push(b"N"),
            Self::Aborted => words.push(b"A"),
            Self::Failed(reply) => words = ArgsBuf::from_slices(&[b"F", reply]),
        }
        encode::bulk(out, words.as_args().bytes());
    }

    /// Decodes a reply; `None` for an error of the request itself.
    pub fn read(reply: &[u8]) -> Option<Self> {
        let Value::Bulk(bytes) = parse_value(reply).ok()??.0 else { return None };
        let mut words = Args::parse(&bytes).ok()?.iter();
        let key = |word: &[u8]| word.split_first().map(|(database, key)| (*database, key.to_vec()));
        Some(match words.next()? {
            b"C" => {
                let results = owned_dumps(words.next()?)?;
                Self::Committed { replies: words.map(<[u8]>::to_vec).collect(), results }
            }
            b"L" => Self::Lacks(words.filter_map(key).collect()),
            b"B" => Self::Busy(words.filter_map(key).collect()),
            b"Q" => {
                Self::Asks(words.filter_map(|it| Args::parse(it).ok()).map(Into::into).collect())
            }
            b"N" => Self::NeedsAllKeys,
            b"A" => Self::Aborted,
            b"F" => Self::Failed(words.next()?.to_vec()),
            _ => return None,
        })
    }
}

/// Decodes the reply to `RESOLVE`: the results of a committed transaction, or `None` for an abort.
pub fn read_decision(reply: &[u8]) -> Option<ShardDumps> {
    match parse_value(reply).ok()??.0 {
        Value::Integer(1) => Some(ShardDumps::new()),
        Value::Bulk(results) => owned_dumps(&results),
        _ => None,
    }
}

/// Encodes dumps as words: each shard's number, and then its dump. Without dumps the result is
/// empty, since [`Args`] must have a word.
pub(crate) fn encode_dumps<'a>(dumps: impl Iterator<Item = (u32, &'a [u8])>) -> Vec<u8> {
    let mut words = ArgsBuf::new();
    for (shard, dump) in dumps {
        words.push(&shard.to_le_bytes());
        words.push(dump);
    }
    if words.as_args().is_empty() { Vec::new() } else { words.into_bytes() }
}

fn decode_dumps(bytes: &[u8]) -> Option<Vec<(u32, &[u8])>> {
    let mut dumps = Vec::new();
    if !bytes.is_empty() {
        let mut words = Args::parse(bytes).ok()?.iter();
        while let Some(shard) = words.next() {
            dumps.push((u32::from_le_bytes(shard.try_into().ok()?), words.next()?));
        }
    }
    Some(dumps)
}

/// Decodes dumps, and copies them.
pub(crate) fn owned_dumps(bytes: &[u8]) -> Option<ShardDumps> {
    Some(decode_dumps(bytes)?.into_iter().map(|(shard, it)| (shard, it.to_vec())).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn calls_and_replies_are_read_as_they_were_written() {
        let command = ArgsBuf::from_slices(&[b"RENAME", b"a", b"b"]);
        for dumps in [vec![], vec![(3, &b""[..]), (7, b"values")]] {
            let call = HomeCall {
                id: TransactionId { node: 1, incarnation: 2, number: 3 },
                home: 4,
                waits: dumps.is_empty(),
                watch: WatchCheck { number: 5, keys: 2 },
                is_watched: dumps.is_empty(),
                is_long: !dumps.is_empty(),
                dumps,
                commands: vec![command.as_args(); 2],
            };
            assert_eq!(HomeCall::of(call.to_args().as_args()), Some(call));
        }
        let keys = vec![(0, b"a".to_vec()), (15, Vec::new())];
        for reply in [
            HomeReply::Committed { replies: vec![b":1\r\n".to_vec()], results: vec![(2, vec![9])] },
            HomeReply::Committed { replies: Vec::new(), results: Vec::new() },
            HomeReply::Lacks(keys.clone()),
            HomeReply::Busy(keys),
            HomeReply::Asks(vec![command.clone()]),
            HomeReply::NeedsAllKeys,
            HomeReply::Aborted,
            HomeReply::Failed(b"_\r\n".to_vec()),
        ] {
            let mut out = Vec::new();
            reply.write_to(&mut out);
            assert_eq!(HomeReply::read(&out), Some(reply));
        }
    }
}
