//! Cross-shard commands that move or pop elements without borrowing the whole collection.
//!
//! For `LMOVE`, the node locks both keys, and reads their types and the element at the source's
//! end. The node then commits a pop in one shard and a push in the other. All checks come before
//! the writes, since a push that failed in the transaction would not undo the pop.
//!
//! This module is pure: `method.rs` sends the queries, and commits the writes. The keys stay locked
//! in between.

use flotilla_kv::command::{Family, FurtherKeys, Role, blocking_timeout, entry_of, resolve};
use flotilla_kv::{Args, ArgsBuf};
use flotilla_node_requests::RequestList;
use flotilla_node_requests::shard_reply::{KeyType, bulk_in, count_in};
use flotilla_resp::encode;

/// The error for a value of the wrong type.
const WRONG_TYPE: &[u8] = b"-WRONGTYPE Operation against a key holding the wrong kind of value\r\n";

/// A command that moves one element between two keys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Move {
    /// A move from one end of a list to one end of another.
    List {
        /// Whether to pop from the left of the source.
        from_left: bool,
        /// Whether to push to the left of the destination.
        to_left: bool,
    },
    /// A move of this member from one set to another.
    Member(Vec<u8>),
}

impl Move {
    /// Recognizes requests that consist of a single, valid move command.
    pub(super) fn of(requests: &RequestList) -> Option<Self> {
        let [request] = requests.as_slice() else { return None };
        let args = request.args();
        // The general path gives an invalid command its error.
        if blocking_timeout(args).is_some_and(|timeout| timeout.is_err()) {
            return None;
        }
        match entry_of(args)?.role {
            Role::MemberMove => Some(Self::Member(args.get(3)?.to_vec())),
            Role::RightToLeftMove => Some(Self::List { from_left: false, to_left: true }),
            Role::ListMove => {
                Some(Self::List { from_left: is_left(args, 3)?, to_left: is_left(args, 4)? })
            }
            _ => None,
        }
    }

    /// The two queries about the source key (`is_source`) or the destination key.
    pub(super) fn key_queries<'a>(&'a self, is_source: bool, key: &'a [u8]) -> [Vec<&'a [u8]>; 2] {
        let about = match self {
            _ if !is_source => vec![b"EXISTS", key],
            Self::List { from_left: true, .. } => vec![b"LINDEX", key, b"0"],
            Self::List { .. } => vec![b"LINDEX", key, b"-1"],
            Self::Member(member) => vec![b"SISMEMBER", key, member],
        };
        [vec![b"TYPE", key], about]
    }

    /// Computes the reply and the writes. `found` is the reply to the second query about the
    /// source.
    pub(super) fn plan(
        &self,
        source: TypedKey<'_>,
        destination: TypedKey<'_>,
        found: &[u8],
    ) -> MovePlan {
        // As in Redis, a missing source hides a destination of the wrong type.
        if source.key_type == KeyType::NoKey {
            let mut reply = Vec::new();
            match self {
                Self::List { .. } => encode::null(&mut reply),
                Self::Member(_) => encode::integer(&mut reply, 0),
            }
            return MovePlan { reply, writes: None };
        }
        let expected = match self {
            Self::List { .. } => KeyType::List,
            Self::Member(_) => KeyType::Set,
        };
        let can_receive =
            destination.key_type == expected || destination.key_type == KeyType::NoKey;
        if source.key_type != expected || !can_receive {
            return MovePlan { reply: WRONG_TYPE.to_vec(), writes: None };
        }
        // `LINDEX` has the reply of `LMOVE`, and `SISMEMBER` that of `SMOVE`.
        MovePlan { reply: found.to_vec(), writes: self.writes(source.key, destination.key, found) }
    }

    /// The removal and the insertion; `None` if the source lacks the element.
    fn writes(&self, source: &[u8], destination: &[u8], found: &[u8]) -> Option<[ArgsBuf; 2]> {
        match self {
            Self::Member(member) => {
                if count_in(found) != Some(1) {
                    return None;
                }
                Some([
                    ArgsBuf::from_slices(&[b"SREM", source, member]),
                    ArgsBuf::from_slices(&[b"SADD", destination, member]),
                ])
            }
            Self::List { from_left, to_left } => {
                let element = bulk_in(found)?;
                let pop = if *from_left { b"LPOP" } else { b"RPOP" };
                let push = if *to_left { b"LPUSH" } else { b"RPUSH" };
                Some([
                    ArgsBuf::from_slices(&[pop, source]),
                    ArgsBuf::from_slices(&[push, destination, element]),
                ])
            }
        }
    }
}

/// A locked key, with the type that its shard has reported.
#[derive(Clone, Copy, Debug)]
pub(super) struct TypedKey<'a> {
    pub(super) key: &'a [u8],
    pub(super) key_type: KeyType,
}

/// The outcome of a move, if its transaction commits.
#[derive(Debug)]
pub(super) struct MovePlan {
    pub(super) reply: Vec<u8>,
    /// The write to the source, and the write to the destination.
    pub(super) writes: Option<[ArgsBuf; 2]>,
}

/// The family of requests that are a single command that pops from its first non-empty key.
pub(super) fn family_of_pop(requests: &RequestList) -> Option<Family> {
    let [request] = requests.as_slice() else { return None };
    entry_of(request.args()).filter(|spec| spec.role == Role::PopFirst).map(|spec| spec.family)
}

/// Rewrites a command to use only `key`.
pub(super) fn with_single_key(args: Args<'_>, key: &[u8]) -> Option<ArgsBuf> {
    let spec = resolve(args).ok()?;
    let keys: Vec<usize> = spec.keys(args).ok()?.map(|(at, _)| at).collect();
    let first = *keys.first()?;
    let mut words: Vec<&[u8]> = args.iter().collect();
    if let FurtherKeys::Counted(at) = spec.further_keys {
        words[at] = b"1";
    }
    words[first] = key;
    words.drain(first + 1..=*keys.last()?);
    Some(ArgsBuf::from_slices(&words).with_context_of(args))
}

/// True for `LEFT`, false for `RIGHT`, `None` for any other argument.
fn is_left(args: Args<'_>, at: usize) -> Option<bool> {
    let side = args.get(at)?;
    if side.eq_ignore_ascii_case(b"left") {
        Some(true)
    } else if side.eq_ignore_ascii_case(b"right") {
        Some(false)
    } else {
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_command_is_left_with_one_key() {
        let only = |line: &str, key: &str| {
            let words: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
            let left = with_single_key(ArgsBuf::from_slices(&words).as_args(), key.as_bytes());
            let left = left.expect("the command has keys");
            let words: Vec<_> = left.as_args().iter().map(String::from_utf8_lossy).collect();
            words.join(" ")
        };
        assert_eq!(only("BLPOP a b c 5", "b"), "BLPOP b 5");
        assert_eq!(only("BLMPOP 0 2 a b LEFT COUNT 3", "b"), "BLMPOP 0 1 b LEFT COUNT 3");
        assert_eq!(only("ZMPOP 1 a MIN", "a"), "ZMPOP 1 a MIN");
    }
}
