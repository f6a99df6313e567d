//! The keys that clients write to. A key is retired after some operations, so that its history
//! stays short enough for the linearizability search.

use flotilla_sim::{Call, Random};

/// Operations on a key before another takes its place; the checker takes 512.
const OPERATIONS_PER_KEY: u32 = 200;
/// Keys of each kind that are in use at once: enough for every shard, few enough to collide on.
const KEYS_IN_USE: usize = 4;

/// How a key is written.
#[derive(Clone, Copy, Debug)]
enum Kind {
    /// By values that are new each time.
    Register,
    /// By `INCR` only.
    Counter,
    /// By `APPEND` of tokens only.
    Tokens,
}

impl Kind {
    const ALL: [Self; 3] = [Self::Register, Self::Counter, Self::Tokens];

    fn name(self) -> &'static str {
        match self {
            Self::Register => "register",
            Self::Counter => "counter",
            Self::Tokens => "tokens",
        }
    }

    /// Something to do with a key of this kind; `token` is new each time.
    fn call(self, random: &mut Random, token: Vec<u8>) -> Call {
        match (self, random.below(10)) {
            (_, 0..4) => Call::Get,
            (Self::Counter, _) => Call::Incr,
            (Self::Tokens, _) => Call::Append(token),
            (Self::Register, 4..7) => Call::Set(token),
            (Self::Register, 7) => Call::GetSet(token),
            (Self::Register, 8) => Call::SetIfAbsent(token),
            (Self::Register, _) => Call::Del,
        }
    }
}

/// The keys in use.
#[derive(Debug)]
pub(super) struct Book {
    keys: Vec<Entry>,
    last: u32,
    tokens: u64,
}

#[derive(Debug)]
struct Entry {
    kind: Kind,
    number: u32,
    operations: u32,
}

impl Book {
    pub(super) fn new() -> Self {
        let mut book = Self { keys: Vec::new(), last: 0, tokens: 0 };
        for kind in Kind::ALL {
            for _ in 0..KEYS_IN_USE {
                book.last += 1;
                book.keys.push(Entry { kind, number: book.last, operations: 0 });
            }
        }
        book
    }

    /// Replaces each key before its next use.
    pub(super) fn retire_all(&mut self) {
        for entry in &mut self.keys {
            entry.operations = OPERATIONS_PER_KEY;
        }
    }

    /// A key and the next operation on it.
    pub(super) fn next(&mut self, random: &mut Random) -> (String, Call) {
        let place = random.position(self.keys.len());
        let entry = &mut self.keys[place];
        if entry.operations == OPERATIONS_PER_KEY {
            self.last += 1;
            *entry = Entry { kind: entry.kind, number: self.last, operations: 0 };
        }
        entry.operations += 1;
        self.tokens += 1;
        let token = format!("{};", self.tokens).into_bytes();
        let key = format!("recorded:{}:{}", entry.kind.name(), entry.number);
        (key, entry.kind.call(random, token))
    }
}

/// The words of a call.
pub(super) fn words<'a>(key: &'a str, call: &'a Call) -> Vec<&'a [u8]> {
    let key = key.as_bytes();
    match call {
        Call::Get => vec![b"GET", key],
        Call::Set(value) => vec![b"SET", key, value],
        Call::SetIfAbsent(value) => vec![b"SET", key, value, b"NX"],
        Call::GetSet(value) => vec![b"GETSET", key, value],
        Call::GetDel => vec![b"GETDEL", key],
        Call::Del => vec![b"DEL", key],
        Call::Incr => vec![b"INCR", key],
        Call::Append(token) => vec![b"APPEND", key, token],
        Call::Expire(_) => unreachable!("nobody asks for it"),
    }
}
