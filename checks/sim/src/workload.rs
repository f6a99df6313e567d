//! The commands of the basic clients. Each key is used only briefly, so that its history stays
//! short enough to be checked.

mod appends;
mod collections;
mod streams;

use flotilla_resp::{Value, encode_command};

use crate::check::atomicity;
use crate::config::Workload;
use crate::history::{Call, KeyReply};
use crate::random::Random;

pub(crate) use appends::is_append_only;
use streams::Taken;
pub(crate) use streams::has_nothing;

/// A key is retired after this many operations.
const OPERATIONS_MAX: u64 = 130;
/// A key with a time to live is retired after this many, so that it gets to expire.
const EXPIRING_OPERATIONS_MAX: u64 = 16;
/// A key is retired after this many operations with an unknown outcome.
const UNKNOWN_MAX: u64 = 8;
/// No client uses a key that has this many unanswered operations.
const OPEN_MAX: u64 = 6;
/// Keys of a group: they are written together. Those of one kind share a slot, those of the other,
/// a *wide* one, are in any shards.
const GROUP: usize = 3;
/// Stands between the words of two commands in one transaction.
const NEXT: &[u8] = b"then";

const LONG_COMMENT: &str = "-- This script does what it is told: the name of the command and its \
    arguments stand in ARGV, and the keys in KEYS, so that the node knows which shards they are \
    in. What it says here has no other purpose than to make it so long that nodes tell the shards \
    its name alone, once these have had its text.";

/// A command and what it does to each of its keys.
#[derive(Clone, Debug)]
pub(crate) struct Command {
    pub(crate) words: Vec<Vec<u8>>,
    /// The keys in the order of the reply.
    pub(crate) parts: Vec<(String, Call)>,
    pub(crate) shape: Shape,
    /// The key's time to live, milliseconds, if the command sets one.
    pub(crate) lives_ms: Option<u64>,
    /// The transaction that carries the command as one command per key, if any.
    pub(crate) transaction: Option<Transaction>,
    /// The script that executes it, if one does.
    pub(crate) script: Option<Script>,
}

/// How a transaction begins.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Transaction {
    /// With `MULTI`.
    Plain,
    /// With `WATCH`, for one of the keys.
    Watched,
    /// With `MULTI`; the words are those of several commands, with [`NEXT`] between them.
    Joined,
}

/// How a script executes a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Script {
    /// The script declares all keys, and does nothing else.
    Plain,
    /// The script declares one of several keys.
    HidesKeys,
    /// The script also reads an undeclared key after the command.
    LooksElsewhere,
}

/// The expected shape of a reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Shape {
    /// `OK`
    Ok,
    /// `OK`, or null if nothing was done.
    OkOrNull,
    /// A value or null.
    Value,
    /// A number that is about the one key.
    Number,
    /// A number that is about several keys.
    Count,
    /// A value or null per key.
    Values,
    /// As many values as a group has keys, which must be the same.
    Group,
    /// How many keys of a group were there: all or none.
    GroupCount,
    /// 1 if a member is there, 0 if not.
    Membership,
    /// A score, which is an integer.
    Score,
    /// The elements of a list.
    Elements,
    /// The replies of a transaction over lists, one for each list.
    Steps,
    /// The entries of a stream.
    Entries,
    /// The id of an entry that was added, and whether a group was.
    Added,
    /// An entry that a group has read, and that group's `XINFO`.
    Taken,
    /// The `XINFO GROUPS` of a stream.
    Offset,
    /// A pending entry, or none if it was acknowledged.
    Acknowledged,
    /// The request's argument.
    Echo,
    /// All keys.
    Keys,
}

impl Command {
    /// A command with one key.
    pub(crate) fn new(words: &[&[u8]], key: &str, call: Call, shape: Shape) -> Self {
        Self {
            words: words.iter().map(|word| word.to_vec()).collect(),
            parts: vec![(key.to_string(), call)],
            shape,
            lives_ms: None,
            transaction: None,
            script: None,
        }
    }

    /// `SET key value PX milliseconds`
    pub(crate) fn set_for(key: &str, value: &[u8], lives_ms: u64) -> Self {
        let lives = lives_ms.to_string();
        let words: [&[u8]; 5] = [b"SET", key.as_bytes(), value, b"PX", lives.as_bytes()];
        let command = Self::new(&words, key, Call::Set(value.to_vec()), Shape::Ok);
        Self { lives_ms: Some(lives_ms), ..command }
    }

    /// Makes the key expire at an absolute time, milliseconds.
    pub(crate) fn set_absolute_expiry(&mut self, at_ms: u64) {
        self.words.splice(3.., [b"PXAT".to_vec(), at_ms.to_string().into_bytes()]);
    }

    /// Whether the key expires at an absolute time.
    pub(crate) fn has_absolute_expiry(&self) -> bool {
        self.words.get(3).is_some_and(|word| word == b"PXAT")
    }

    /// `GET key`
    pub(crate) fn get(key: &str) -> Self {
        Self::new(&[b"GET", key.as_bytes()], key, Call::Get, Shape::Value)
    }

    /// `GET` of a key of the history, which may be a group.
    pub(crate) fn read(name: &str) -> Self {
        if is_group(name) {
            return Self::read_group(name);
        }
        let of_part = collections::read(name).or_else(|| streams::read(name));
        of_part.unwrap_or_else(|| Self::get(name))
    }

    /// `MGET` of all keys of a group.
    fn read_group(name: &str) -> Self {
        let words = std::iter::once(b"MGET".to_vec()).chain(group_keys(name)).collect();
        Self::of_group(words, name, Call::Get, Shape::Group)
    }

    fn of_group(words: Vec<Vec<u8>>, name: &str, call: Call, shape: Shape) -> Self {
        Self {
            words,
            parts: vec![(name.to_string(), call)],
            shape,
            lives_ms: None,
            transaction: None,
            script: None,
        }
    }

    /// `SET key value`
    pub(crate) fn set(key: &str, value: &[u8]) -> Self {
        let call = Call::Set(value.to_vec());
        Self::new(&[b"SET", key.as_bytes(), value], key, call, Shape::Ok)
    }

    /// `ECHO text`, about no key.
    pub(crate) fn echo(text: &[u8]) -> Self {
        Self::unrecorded(&[b"ECHO", text], Shape::Echo)
    }

    /// A command that is not part of the history.
    pub(crate) fn unrecorded(words: &[&[u8]], shape: Shape) -> Self {
        Self { parts: Vec::new(), ..Self::new(words, "", Call::Get, shape) }
    }

    /// Appends the command's RESP encoding.
    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        let words: Vec<&[u8]> = self.words.iter().map(Vec::as_slice).collect();
        if let Some(script) = self.script {
            return self.encode_script(script, &words, out);
        }
        let Some(transaction) = self.transaction else { return encode_command(&words, out) };
        if transaction == Transaction::Watched {
            encode_command(&[b"WATCH", words[1]], out);
        }
        encode_command(&[b"MULTI"], out);
        if transaction == Transaction::Joined {
            words.split(|word| *word == NEXT).for_each(|command| encode_command(command, out));
            return encode_command(&[b"EXEC"], out);
        }
        let (verb, width): (&[u8], _) = if words[0] == b"MSET" { (b"SET", 2) } else { (b"GET", 1) };
        for part in words[1..].chunks(width) {
            encode_command(&[&[verb], part].concat(), out);
        }
        encode_command(&[b"EXEC"], out);
    }

    fn encode_script(&self, script: Script, words: &[&[u8]], out: &mut Vec<u8>) {
        let mut keys: Vec<Vec<u8>> =
            self.parts.iter().flat_map(|(name, _)| keys_of(name)).collect();
        keys.sort_unstable();
        keys.dedup();
        if script == Script::HidesKeys {
            keys.truncate(1);
        }
        let looks = match script {
            Script::LooksElsewhere => "redis.call('EXISTS', KEYS[1] .. '?')",
            // Long texts are not sent with each call.
            _ if words.len().is_multiple_of(2) => LONG_COMMENT,
            _ => "",
        };
        let calls = match self.shape {
            Shape::Steps => appends::EACH_COMMAND,
            _ => "local reply = redis.call(unpack(ARGV))",
        };
        let text = format!("{calls} {looks}\nreturn reply");
        let count = keys.len().to_string();
        let mut whole: Vec<&[u8]> = vec![b"EVAL", text.as_bytes(), count.as_bytes()];
        whole.extend(keys.iter().map(Vec::as_slice));
        whole.extend(words);
        encode_command(&whole, out);
    }

    /// Whether the command's keys may be in several slots.
    pub(crate) fn has_several_slots(&self) -> bool {
        self.parts.len() > 1 || self.parts.iter().any(|(name, _)| is_wide(name))
    }

    /// How many replies come before the one that counts.
    pub(crate) fn replies_before(&self) -> usize {
        match self.transaction {
            None => 0,
            Some(Transaction::Plain) => 1 + GROUP,
            Some(Transaction::Watched) => 2 + GROUP,
            Some(Transaction::Joined) => 2 + self.words.iter().filter(|it| *it == NEXT).count(),
        }
    }

    /// Converts a transaction's reply into the reply of the equivalent single command.
    pub(crate) fn unfolded(&self, reply: &Value) -> Option<Value> {
        let Value::Array(replies) = reply else { return None };
        let is_ok = |reply: &Value| *reply == Value::Simple("OK".to_owned());
        let sets = self.transaction.is_some() && replies.len() == GROUP && self.words[0] == b"MSET";
        (sets && replies.iter().all(is_ok)).then(|| replies[0].clone())
    }
}

/// The keys that a name of the history stands for.
pub(crate) fn keys_of(name: &str) -> Vec<Vec<u8>> {
    if is_group(name) {
        return group_keys(name).collect();
    }
    let of_part = collections::key_of(name).or_else(|| streams::key_of(name));
    vec![of_part.unwrap_or_else(|| name.into())]
}

/// Whether a name stands for several keys.
fn is_group(name: &str) -> bool {
    name.starts_with('g') || is_wide(name)
}

/// Whether a name stands for keys in any shards.
fn is_wide(name: &str) -> bool {
    name.starts_with('w')
}

/// The keys of a group.
fn group_keys(name: &str) -> impl Iterator<Item = Vec<u8>> {
    let key = if is_wide(name) { name.to_owned() } else { format!("{{{name}}}") };
    (0..GROUP).map(move |number| format!("{key}:{number}").replace("}:", "}").into_bytes())
}

impl Shape {
    /// Splits a successful reply into the answer for each key.
    pub(crate) fn answers(self, reply: &Value, command: &Command) -> Result<Vec<KeyReply>, String> {
        let keys = command.parts.len();
        let value = |reply: &Value| match reply {
            Value::Null => Ok(KeyReply::Value(None)),
            Value::Bulk(bytes) => Ok(KeyReply::Value(Some(bytes.clone()))),
            other => Err(format!("{other:?} is no value")),
        };
        match (self, reply) {
            (Self::Ok, Value::Simple(text)) if text == "OK" => Ok(vec![KeyReply::Done; keys]),
            (Self::OkOrNull, Value::Simple(text)) if text == "OK" => Ok(vec![KeyReply::Number(1)]),
            (Self::OkOrNull, Value::Null) | (Self::GroupCount, Value::Integer(0)) => {
                Ok(vec![KeyReply::Number(0)])
            }
            (Self::Echo, Value::Bulk(bytes)) if *bytes == command.words[1] => Ok(Vec::new()),
            (Self::Keys, Value::Array(_)) => Ok(Vec::new()),
            (Self::Value, reply) => Ok(vec![value(reply)?]),
            (Self::Membership, Value::Integer(number)) => {
                Ok(vec![KeyReply::Value((*number == 1).then(|| b"1".to_vec()))])
            }
            (Self::Score, Value::Bulk(digits)) => {
                let number = str::from_utf8(digits).ok().and_then(|digits| digits.parse().ok());
                Ok(vec![KeyReply::Number(number.ok_or("a score is an integer")?)])
            }
            (Self::Elements, Value::Array(elements)) => {
                let texts: Vec<&[u8]> = elements.iter().filter_map(Value::as_bytes).collect();
                let value = (!texts.is_empty()).then(|| texts.concat());
                Ok(vec![KeyReply::Value(value)])
            }
            (Self::Steps, Value::Array(replies)) if replies.len() == keys => {
                appends::answers(replies, command)
            }
            (Self::Number, Value::Integer(number)) => Ok(vec![KeyReply::Number(*number)]),
            (Self::Count, Value::Integer(_)) => Ok(vec![KeyReply::Done; keys]),
            (Self::Values, Value::Array(values)) if values.len() == keys => {
                values.iter().map(value).collect()
            }
            (Self::Group, Value::Array(values)) if values.len() == GROUP => {
                let values: Vec<KeyReply> = values.iter().map(value).collect::<Result<_, _>>()?;
                Ok(vec![KeyReply::Value(atomicity::check(&values)?)])
            }
            (Self::GroupCount, Value::Integer(count)) if *count == GROUP as i64 => {
                Ok(vec![KeyReply::Number(1)])
            }
            (shape, reply) => match streams::answer(shape, reply) {
                Some(answer) => Ok(vec![answer]),
                None => Err(format!("{reply:?} is not {shape:?}")),
            },
        }
    }
}

/// The kinds of keys, which are used in different ways.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Register,
    Counter,
    Tokens,
    Expiring,
    Group,
    Field,
    Member,
    Score,
    List,
    Wide,
    Stream,
}

#[derive(Debug)]
struct Key {
    name: String,
    operations: u64,
    unknown: u64,
    /// Sent, and not answered yet.
    open: u64,
}

impl Key {
    /// Whether one more operation keeps the search for the key's order short.
    fn is_usable(&self) -> bool {
        self.open < OPEN_MAX && self.open + self.unknown < UNKNOWN_MAX
    }
}

/// Generates the basic clients' commands.
#[derive(Debug)]
pub(crate) struct Commands {
    options: Workload,
    keys: [Vec<Key>; 11],
    last_key: u64,
    last_value: u64,
    /// Entries of streams that may be acknowledged.
    taken: Vec<Taken>,
}

impl Commands {
    /// Creates a generator for a workload.
    pub(crate) fn new(options: Workload) -> Self {
        Self { options, keys: Default::default(), last_key: 0, last_value: 0, taken: Vec::new() }
    }

    /// The outcome of an operation on this key will not be known.
    pub(crate) fn lost(&mut self, name: &str) {
        let name = streams::name_in_use(name);
        let keys = self.keys.iter_mut().flatten();
        if let Some(key) = keys.into_iter().find(|key| key.name == name) {
            key.unknown += 1;
        }
    }

    /// An operation on this key has an outcome, or never will.
    pub(crate) fn settled(&mut self, name: &str) {
        let name = streams::name_in_use(name);
        let keys = self.keys.iter_mut().flatten();
        if let Some(key) = keys.into_iter().find(|key| key.name == name) {
            key.open = key.open.saturating_sub(1);
        }
    }

    /// Writes a key that nobody writes again.
    pub(crate) fn ballast(number: u64, random: &mut Random) -> Command {
        let length = random.between(10, 200);
        let value: Vec<u8> = (0..length).map(|_| b'a' + (random.word() % 26) as u8).collect();
        Command::set(&format!("b{number}"), &value)
    }

    /// The next command.
    pub(crate) fn next(&mut self, random: &mut Random) -> Command {
        if !self.options.uses_keys {
            return Command::echo(&self.value(random));
        }
        let mut command = self.next_plain(random);
        let percent = self.options.scripts_percent;
        let may_be_scripted = percent > 0
            && command.transaction.is_none()
            && command.lives_ms.is_none()
            && !command.parts.is_empty();
        if may_be_scripted && random.chance(percent) {
            let scripts = [Script::Plain, Script::Plain, Script::HidesKeys, Script::LooksElsewhere];
            command.script = Some(*random.pick(&scripts));
        }
        command
    }

    fn next_plain(&mut self, random: &mut Random) -> Command {
        if self.options.tokens_percent > 0 && random.chance(self.options.tokens_percent) {
            return self.tokens(random);
        }
        if self.options.appends_percent > 0 && random.chance(self.options.appends_percent) {
            return self.of_lists(random);
        }
        if self.options.streams_percent > 0 && random.chance(self.options.streams_percent) {
            return self.of_stream(random);
        }
        if self.options.collections_percent > 0 && random.chance(self.options.collections_percent) {
            return self.of_collection(random);
        }
        if self.options.groups_percent > 0 && random.chance(self.options.groups_percent) {
            return self.group(random);
        }
        match random.below(100) {
            0..8 => self.over_several_keys(random),
            8..16 => self.group(random),
            number if number < 16 + self.options.expiring_percent => self.expiring(random),
            number if number < 48 => self.counter(random),
            number if number < 68 => self.tokens(random),
            _ => self.register(random),
        }
    }

    fn reads(&self, random: &mut Random) -> bool {
        random.chance(self.options.read_percent)
    }

    /// Keys that are only ever written and read together.
    fn group(&mut self, random: &mut Random) -> Command {
        // Draw only if there are collections, so that other seeds keep their sequence.
        let has_all = self.options.collections_percent > 0;
        let kind = if has_all && random.chance(50) { Kind::Wide } else { Kind::Group };
        let name = self.key(kind, random);
        let choices = [None, None, Some(Transaction::Plain), Some(Transaction::Watched)];
        let transaction = if has_all { *random.pick(&choices) } else { None };
        if self.reads(random) {
            return Command { transaction, ..Command::read_group(&name) };
        }
        if random.chance(20) {
            let words = std::iter::once(b"DEL".to_vec()).chain(group_keys(&name)).collect();
            return Command::of_group(words, &name, Call::Del, Shape::GroupCount);
        }
        let value = self.value(random);
        let mut words = vec![b"MSET".to_vec()];
        words.extend(group_keys(&name).flat_map(|key| [key, value.clone()]));
        Command { transaction, ..Command::of_group(words, &name, Call::Set(value), Shape::Ok) }
    }

    fn counter(&mut self, random: &mut Random) -> Command {
        let key = self.key(Kind::Counter, random);
        if self.reads(random) {
            return Command::get(&key);
        }
        Command::new(&[b"INCR", key.as_bytes()], &key, Call::Incr, Shape::Number)
    }

    fn tokens(&mut self, random: &mut Random) -> Command {
        let key = self.key(Kind::Tokens, random);
        if self.reads(random) {
            return Command::get(&key);
        }
        let token = self.token();
        let words: [&[u8]; 3] = [b"APPEND", key.as_bytes(), &token];
        Command::new(&words, &key, Call::Append(token.clone()), Shape::Number)
    }

    fn register(&mut self, random: &mut Random) -> Command {
        let key = self.key(Kind::Register, random);
        if self.reads(random) {
            return Command::get(&key);
        }
        let name = key.as_bytes();
        let value = self.value(random);
        match random.below(12) {
            0..6 => Command::set(&key, &value),
            6 | 7 => {
                let words: [&[u8]; 4] = [b"SET", name, &value, b"NX"];
                Command::new(&words, &key, Call::SetIfAbsent(value.clone()), Shape::OkOrNull)
            }
            8 => {
                let words: [&[u8]; 3] = [b"GETSET", name, &value];
                Command::new(&words, &key, Call::GetSet(value.clone()), Shape::Value)
            }
            9 => Command::new(&[b"GETDEL", name], &key, Call::GetDel, Shape::Value),
            _ => Command::new(&[b"DEL", name], &key, Call::Del, Shape::Number),
        }
    }

    fn expiring(&mut self, random: &mut Random) -> Command {
        let key = self.key(Kind::Expiring, random);
        if random.chance(70) {
            return Command::get(&key);
        }
        let value = self.value(random);
        Command::set_for(&key, &value, random.between(50, self.options.lives_max_ms))
    }

    fn over_several_keys(&mut self, random: &mut Random) -> Command {
        let count = random.between(2, 4);
        let mut names: Vec<String> = (0..count).map(|_| self.key(Kind::Register, random)).collect();
        names.sort_unstable();
        names.dedup();
        let verb = random.below(5);
        let mut words: Vec<Vec<u8>> = Vec::new();
        let mut parts = Vec::new();
        for name in names {
            words.push(name.clone().into_bytes());
            parts.push((
                name,
                match verb {
                    0 | 1 => {
                        let value = self.value(random);
                        words.push(value.clone());
                        Call::Set(value)
                    }
                    2 | 3 => Call::Get,
                    _ => Call::Del,
                },
            ));
        }
        let (verb, shape) = match verb {
            0 | 1 => ("MSET", Shape::Ok),
            2 | 3 => ("MGET", Shape::Values),
            _ => ("DEL", Shape::Count),
        };
        words.insert(0, verb.into());
        Command { words, parts, shape, lives_ms: None, transaction: None, script: None }
    }

    fn value(&mut self, random: &mut Random) -> Vec<u8> {
        self.last_value += 1;
        let mut value = format!("v{};", self.last_value).into_bytes();
        if self.options.filler > 0 && random.chance(40) {
            let filler = random.position(self.options.filler);
            // Random bytes do not compress in a snapshot.
            value.extend((0..filler).map(|_| b'a' + (random.word() % 26) as u8));
        }
        value
    }

    fn key(&mut self, kind: Kind, random: &mut Random) -> String {
        let most = if kind == Kind::Expiring { EXPIRING_OPERATIONS_MAX } else { OPERATIONS_MAX };
        let keys = &mut self.keys[kind as usize];
        keys.retain(|key| key.operations < most && key.unknown < UNKNOWN_MAX);
        let usable = |key: &&mut Key| key.is_usable();
        while keys.iter_mut().filter(usable).count() < self.options.keys {
            self.last_key += 1;
            let first = ["r", "c", "t", "x", "g", "h", "m", "z", "l", "w", "s"][kind as usize];
            let name = match kind {
                Kind::Field | Kind::Member | Kind::Score => {
                    let collection = self.last_key % collections::COLLECTIONS;
                    format!("{first}{collection}.{}", self.last_key)
                }
                _ => format!("{first}{}", self.last_key),
            };
            keys.push(Key { name, operations: 0, unknown: 0, open: 0 });
        }
        let at = random.position(self.options.keys);
        let key = keys.iter_mut().filter(usable).nth(at).expect("there are so many");
        key.operations += 1;
        key.open += 1;
        key.name.clone()
    }
}
