//! The same operations on parts of collections: a field, a member or a whole list is checked like
//! a key of its own.
//!
//! | name | what it is | like |
//! |---|---|---|
//! | `h3.17` | field 17 of hash 3 | a register |
//! | `m3.17` | member 17 of set 3, there or not | a register with one value |
//! | `z3.17` | the score of member 17 of sorted set 3 | a counter |
//! | `l17` | a list that only grows | tokens that are appended |
//!
//! Hashes and sets have many fields and members that nobody uses any more, so that they are trees.

use super::{Command, Commands, Kind, Shape};
use crate::history::Call;
use crate::random::Random;

/// Hashes, sets and sorted sets of which parts are in use.
pub(super) const COLLECTIONS: u64 = 3;
/// Fields that one command adds to a hash for its size.
const FILLING_FIELDS: u64 = 40;
/// How many values later another of these fields is in the history.
const KEPT_EVERY: u64 = 4_000;
/// The value that stands for a present member.
const THERE: &[u8] = b"1";

/// Key and part of a name; a list has no parts.
fn parts(name: &str) -> (&str, &str) {
    name.split_once('.').unwrap_or((name, ""))
}

/// The letter of a name of the history, if it is about a collection: a number follows it.
fn letter(name: &str) -> Option<u8> {
    match name.as_bytes() {
        [letter @ (b'h' | b'm' | b'z' | b'l'), b'0'..=b'9', ..] => Some(*letter),
        _ => None,
    }
}

/// The key of a name of the history, if it is about a collection.
pub(super) fn key_of(name: &str) -> Option<Vec<u8>> {
    letter(name).map(|_| parts(name).0.into())
}

/// The command that reads what a name stands for, if it is about a collection.
pub(super) fn read(name: &str) -> Option<Command> {
    let (key, part) = parts(name);
    let (key, part) = (key.as_bytes(), part.as_bytes());
    Some(match letter(name)? {
        b'h' => Command::new(&[b"HGET", key, part], name, Call::Get, Shape::Value),
        b'm' => Command::new(&[b"SISMEMBER", key, part], name, Call::Get, Shape::Membership),
        b'z' => Command::new(&[b"ZSCORE", key, part], name, Call::Get, Shape::Value),
        _ => Command::new(&[b"LRANGE", key, b"0", b"-1"], name, Call::Get, Shape::Elements),
    })
}

impl Commands {
    /// The next command about a part of a collection.
    pub(super) fn of_collection(&mut self, random: &mut Random) -> Command {
        let kind = *random.pick(&[Kind::Field, Kind::Field, Kind::Member, Kind::Score, Kind::List]);
        let name = self.key(kind, random);
        if self.reads(random) {
            return read(&name).expect("it is about a collection");
        }
        let (key, part) = parts(&name);
        let (key, part) = (key.as_bytes(), part.as_bytes());
        let value = self.value(random);
        match kind {
            Kind::Field => match random.below(10) {
                0 => {
                    let words: [&[u8]; 4] = [b"HSETNX", key, part, &value];
                    let call = Call::SetIfAbsent(value.clone());
                    Command::new(&words, &name, call, Shape::Number)
                }
                1 => Command::new(&[b"HDEL", key, part], &name, Call::Del, Shape::Number),
                2 => {
                    let mut words = vec![b"HSET".to_vec(), key.to_vec(), part.to_vec(), value];
                    let call = Call::Set(words[3].clone());
                    for _ in 0..FILLING_FIELDS {
                        self.last_value += 1;
                        words.extend([format!("x{}", self.last_value).into(), b"x".to_vec()]);
                    }
                    // One of them is in the history: the hash is there, whatever else goes.
                    let kept = format!("f{}", self.last_value / KEPT_EVERY);
                    words.extend([kept.clone().into_bytes(), b"x".to_vec()]);
                    let hash = parts(&name).0;
                    let kept = (format!("{hash}.{kept}"), Call::Set(b"x".to_vec()));
                    let parts = vec![(name, call), kept];
                    Command {
                        words,
                        parts,
                        shape: Shape::Count,
                        lives_ms: None,
                        transaction: None,
                        script: None,
                    }
                }
                _ => {
                    let words: [&[u8]; 4] = [b"HSET", key, part, &value];
                    Command::new(&words, &name, Call::Set(value.clone()), Shape::Count)
                }
            },
            Kind::Member if random.chance(40) => {
                Command::new(&[b"SREM", key, part], &name, Call::Del, Shape::Number)
            }
            Kind::Member => {
                let call = Call::SetIfAbsent(THERE.to_vec());
                Command::new(&[b"SADD", key, part], &name, call, Shape::Number)
            }
            Kind::Score => {
                Command::new(&[b"ZINCRBY", key, b"1", part], &name, Call::Incr, Shape::Score)
            }
            _ => self.append(&name),
        }
    }

    /// Appends a unique element to a list.
    pub(super) fn append(&mut self, list: &str) -> Command {
        let token = self.token();
        let call = Call::Append(token.clone());
        Command::new(&[b"RPUSH", list.as_bytes(), &token], list, call, Shape::Count)
    }
}
