//! Streams and their consumer groups: each part is checked like a key of its own.
//!
//! | name | what it is | like |
//! |---|---|---|
//! | `s17` | the entries of stream 17 | tokens that are appended |
//! | `o17` | how many of them its group has read | a counter |
//! | `a17.5-0` | whether entry 5-0 was acknowledged | a register with one value |
//!
//! A stream has its group from its first entry on, since both are made in one transaction.

use flotilla_resp::Value;

use super::{Command, Commands, Kind, NEXT, Shape, Transaction};
use crate::history::{Call, KeyReply};
use crate::random::Random;

/// The value that stands for an acknowledged entry.
const ACKNOWLEDGED: &[u8] = b"1";

/// An entry that a consumer has got.
#[derive(Clone, Debug)]
pub(super) struct Taken {
    /// The number of its stream.
    stream: String,
    id: String,
}

/// The number of the stream that a name is about, and what stands behind it.
fn parts(name: &str) -> Option<(&str, &str)> {
    let rest = name.strip_prefix(['s', 'o', 'a'])?;
    let (number, id) = rest.split_once('.').unwrap_or((rest, ""));
    let is_number = !number.is_empty() && number.bytes().all(|byte| byte.is_ascii_digit());
    is_number.then_some((number, id))
}

/// The key of a name of the history, if it is about a stream.
pub(super) fn key_of(name: &str) -> Option<Vec<u8>> {
    parts(name).map(|(number, _)| format!("s{number}").into_bytes())
}

/// The name under which a stream is in use, if this is about it or its group.
pub(super) fn name_in_use(name: &str) -> String {
    match parts(name) {
        Some((number, "")) => format!("s{number}"),
        _ => name.to_owned(),
    }
}

/// The command that reads what a name stands for, if it is about a stream.
pub(super) fn read(name: &str) -> Option<Command> {
    let (key, id) = (key_of(name)?, parts(name)?.1.as_bytes());
    Some(match name.as_bytes()[0] {
        b's' => Command::new(&[b"XRANGE", &key, b"-", b"+"], name, Call::Get, Shape::Entries),
        b'o' => {
            let words: [&[u8]; 3] = [b"XINFO", b"GROUPS", &key];
            let command = Command::new(&words, name, Call::Get, Shape::Offset);
            // Where there is no stream, the error stands in the reply to EXEC.
            Command { transaction: Some(Transaction::Joined), ..command }
        }
        _ => {
            let words: [&[u8]; 6] = [b"XPENDING", &key, b"g", id, id, b"1"];
            Command::new(&words, name, Call::Get, Shape::Acknowledged)
        }
    })
}

impl Commands {
    /// The next command about a stream.
    pub(super) fn of_stream(&mut self, random: &mut Random) -> Command {
        if !self.taken.is_empty() && random.chance(40) {
            return self.acknowledge(random);
        }
        let name = self.key(Kind::Stream, random);
        let (key, offset) = (name.as_bytes(), name.replace('s', "o"));
        if self.reads(random) && random.chance(50) {
            let name = if random.chance(70) { &name } else { &offset };
            return read(name).expect("it is about a stream");
        }
        let joined = Some(Transaction::Joined);
        if random.chance(50) {
            self.last_value += 1;
            let token = format!("t{};", self.last_value).into_bytes();
            let add: [&[u8]; 5] = [b"XADD", key, b"*", b"t", &token];
            let create: [&[u8]; 6] = [NEXT, b"XGROUP", b"CREATE", key, b"g", b"0"];
            let words = [&add[..], &create].concat();
            let command = Command::new(&words, &name, Call::Append(token.clone()), Shape::Added);
            return Command { transaction: joined, ..command };
        }
        let consumer = random.pick(&[b"c", b"d"]).as_slice();
        let take = [&b"XREADGROUP"[..], b"GROUP", b"g", consumer, b"COUNT", b"1", b"STREAMS", key];
        let trace_line: [&[u8]; 5] = [b">", NEXT, b"XINFO", b"GROUPS", key];
        let words = [&take[..], &trace_line].concat();
        let command = Command::new(&words, &offset, Call::Incr, Shape::Taken);
        Command { transaction: joined, ..command }
    }

    /// Acknowledges an entry, some of them more than once.
    fn acknowledge(&mut self, random: &mut Random) -> Command {
        let at = random.position(self.taken.len());
        let Taken { stream, id } = self.taken[at].clone();
        let name = format!("a{stream}.{id}");
        if random.chance(20) {
            return read(&name).expect("it is about a stream");
        }
        if random.chance(80) {
            self.taken.swap_remove(at);
        }
        let key = format!("s{stream}");
        let words: [&[u8]; 4] = [b"XACK", key.as_bytes(), b"g", id.as_bytes()];
        let call = Call::SetIfAbsent(ACKNOWLEDGED.to_vec());
        Command::new(&words, &name, call, Shape::Number)
    }

    /// A consumer has got an entry, if this is the reply to a command for that.
    pub(crate) fn note_taken(&mut self, command: &Command, reply: &Value) {
        let id = Some(command).filter(|it| it.shape == Shape::Taken).and_then(|_| taken_id(reply));
        if let Some(id) = id {
            let stream = command.parts[0].0[1..].to_owned();
            self.taken.push(Taken { stream, id });
        }
    }
}

/// Whether a reply says that there was nothing for a consumer.
pub(crate) fn has_nothing(shape: Shape, reply: &Value) -> bool {
    let first = array(reply).and_then(<[Value]>::first);
    shape == Shape::Taken && matches!(first, Some(Value::Null | Value::Error(_)))
}

fn array(reply: &Value) -> Option<&[Value]> {
    if let Value::Array(elements) = reply { Some(elements) } else { None }
}

/// The id of the first entry of the first stream that was read.
fn taken_id(reply: &Value) -> Option<String> {
    let stream = array(array(array(reply)?.first()?)?.first()?)?;
    let entry = array(array(stream.get(1)?)?.first()?)?;
    Some(String::from_utf8_lossy(entry.first()?.as_bytes()?).into_owned())
}

/// How many entries the one group of a stream has read, by `XINFO GROUPS`.
fn entries_read(reply: &Value) -> Option<i64> {
    let fields = array(array(reply)?.first()?)?;
    let mut pairs = fields.chunks(2).filter(|pair| pair[0].as_bytes() == Some(b"entries-read"));
    if let Value::Integer(read) = pairs.next()?.get(1)? { Some(*read) } else { None }
}

/// The texts of entries, each of which has one field.
fn tokens(reply: &Value) -> Option<Vec<u8>> {
    let token = |entry| array(array(entry)?.get(1)?)?.get(1)?.as_bytes();
    let tokens: Option<Vec<&[u8]>> = array(reply)?.iter().map(token).collect();
    tokens.map(|tokens| tokens.concat())
}

/// The answer in the reply to a stream command.
pub(super) fn answer(shape: Shape, reply: &Value) -> Option<KeyReply> {
    let known = |value: Vec<u8>| KeyReply::Value(Some(value).filter(|value| !value.is_empty()));
    Some(match shape {
        Shape::Entries => known(tokens(reply)?),
        Shape::Added => array(reply)?.first()?.as_bytes().map(|_| KeyReply::Done)?,
        Shape::Taken => KeyReply::Number(entries_read(array(reply)?.get(1)?)?),
        Shape::Offset => {
            let read = array(reply)?.first().and_then(entries_read);
            known(read.map_or(String::new(), |read| read.to_string()).into_bytes())
        }
        Shape::Acknowledged => {
            known(if array(reply)?.is_empty() { ACKNOWLEDGED.to_vec() } else { Vec::new() })
        }
        _ => return None,
    })
}
