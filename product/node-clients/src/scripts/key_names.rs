//! Reads a script's text for signs that the script uses keys which `KEYS` does not name.
//!
//! A script's record can't show this: a worker's script may find its queue empty for hours before
//! it first builds the key of a job. The search knows commands by their quoted names, so it finds
//! nothing in a script that computes those names too.
//!
//! This is a heuristic, not a parser of Lua, and only decides whether a script may be pipelined
//! (`history.rs`). A false alarm costs speed. After a miss, a pipelined call that needs another
//! shard gets an error. Neither changes a result.
//!
//! The search splits the text into tokens, and finds the variables that only ever get an element of
//! `KEYS`. The search then looks at each call whose first argument is a quoted command, and takes
//! the positions of the keys from the command table.

use std::collections::BTreeMap;

use flotilla_kv::ArgsBuf;
use flotilla_kv::command::{entry_of, find, resolve};

/// A longer text is not read, and counts as using undeclared keys.
const TEXT_BYTES_MAX: usize = 256 << 10;
/// The most tokens that are read of one command or assignment.
const TOKENS_MAX: usize = 128;

/// A word, a string with its quotes, or an operator.
type Token<'a> = &'a [u8];
/// For each variable, whether all its assignments give it a declared key.
type Variables<'a> = BTreeMap<Token<'a>, bool>;

/// Whether the text has a command with a key other than an element of `KEYS` or a variable for one.
pub(super) fn may_use_undeclared_keys(text: &[u8]) -> bool {
    if text.len() > TEXT_BYTES_MAX {
        return true;
    }
    let tokens = tokens_of(text);
    let variables = variables_of(&tokens);
    let calls = tokens.iter().enumerate().filter(|(_, token)| **token == b"(");
    calls.filter_map(|(at, _)| tokens.get(at + 1..)).any(|it| has_undeclared_key(it, &variables))
}

/// Whether the arguments of a call are a command with an undeclared key.
fn has_undeclared_key(tokens: &[Token<'_>], variables: &Variables<'_>) -> bool {
    if tokens.first().copied().and_then(unquoted).and_then(find).is_none() {
        return false;
    }
    let arguments = expressions(tokens);
    let words = arguments.iter().map(|it| it.first().map_or(&[][..], |token| word_of(token)));
    let command = ArgsBuf::from_slices(&words.collect::<Vec<_>>());
    let Some(spec) = entry_of(command.as_args()).filter(|spec| spec.has_keys()) else {
        return false;
    };
    // With `unpack` among the arguments, their number is unknown; the first one is mostly a key.
    let keys = spec.keys(command.as_args()).ok().filter(|_| resolve(command.as_args()).is_ok());
    let positions: Vec<usize> = keys.map_or(vec![1], |keys| keys.map(|(at, _)| at).collect());
    positions.into_iter().filter_map(|at| arguments.get(at)).any(|key| match key {
        [variable] => variables.get(variable) != Some(&true),
        _ => after_declared_key(key).is_none_or(|rest| !rest.is_empty()),
    })
}

/// Follows assignments such as `a, b = KEYS[1], KEYS[2]`, and loops over `ipairs(KEYS)`.
fn variables_of<'a>(tokens: &[Token<'a>]) -> Variables<'a> {
    let mut variables = Variables::new();
    for at in 1..tokens.len() {
        let Some((before, [b"=" | b"in", after @ ..])) = tokens.split_at_checked(at) else {
            continue;
        };
        // The assigned names stand before the `=`, with a comma between each two.
        let before = before.iter().skip(at.saturating_sub(TOKENS_MAX));
        let commas = before.clone().rev().skip(1).step_by(2).take_while(|it| **it == b",").count();
        let first_name = before.len().saturating_sub(1 + 2 * commas);
        let names = before.skip(first_name).step_by(2);
        let values = expressions(after);
        for (number, name) in names.enumerate() {
            let is_declared = match values.first().copied().unwrap_or_default() {
                [b"ipairs" | b"pairs" | b"unpack", b"(", b"KEYS" | b"keys", ..] => true,
                // The last value runs on into the next statement.
                _ => (values.get(number).and_then(|value| after_declared_key(value)))
                    .is_some_and(|rest| !matches!(rest, [b".." | b":" | b"and" | b"or", ..])),
            };
            *variables.entry(name).or_insert(true) &= is_declared;
        }
    }
    variables
}

/// The tokens behind a leading `KEYS[…]` or `unpack(KEYS…)`. Functions call that table `keys`.
fn after_declared_key<'t, 'a>(tokens: &'t [Token<'a>]) -> Option<&'t [Token<'a>]> {
    let ([b"KEYS" | b"keys", b"[", ..] | [b"unpack", b"(", b"KEYS" | b"keys", ..]) = tokens else {
        return None;
    };
    let last = depths(tokens).skip(2).position(|depth| depth == 0)? + 2;
    tokens.get(last + 1..)
}

/// Splits a list at its commas. The list ends at a bracket that it has not opened.
fn expressions<'t, 'a>(tokens: &'t [Token<'a>]) -> Vec<&'t [Token<'a>]> {
    let mut all: Vec<&[Token<'_>]> = vec![&[]];
    let mut start = 0;
    for (at, depth) in depths(tokens).take(TOKENS_MAX).take_while(|it| *it >= 0).enumerate() {
        if depth == 0 && matches!(tokens.get(at), Some(&b",")) {
            start = at + 1;
            all.push(&[]);
        } else if let Some(last) = all.last_mut() {
            *last = tokens.get(start..=at).unwrap_or_default();
        }
    }
    all
}

/// The number of open brackets after each token.
fn depths(tokens: &[Token<'_>]) -> impl Iterator<Item = i32> {
    tokens.iter().scan(0, |depth, token| {
        *depth += i32::from(matches!(*token, b"(" | b"[" | b"{"));
        *depth -= i32::from(matches!(*token, b")" | b"]" | b"}"));
        Some(*depth)
    })
}

/// Splits a text into tokens, without its comments.
fn tokens_of(mut text: &[u8]) -> Vec<Token<'_>> {
    let is_word = |byte: &u8| byte.is_ascii_alphanumeric() || *byte == b'_';
    let mut tokens = Vec::new();
    while let [first, rest @ ..] = text {
        // The length of the token that ends with the next `end`, or else with the text.
        let through = |end: &[u8]| {
            let found = rest.windows(end.len()).position(|it| it == end);
            found.map_or(text.len(), |at| 1 + at + end.len())
        };
        let length = match text {
            [b'-', b'-', b'[', b'[', ..] => through(b"]]"),
            [b'-', b'-', ..] => through(b"\n"),
            [b'\'' | b'"', ..] => through(&[*first]),
            [b'=' | b'~' | b'<' | b'>', b'=', ..] | [b'.', b'.', ..] => 2,
            _ => text.iter().take_while(|byte| is_word(byte)).count().max(1),
        };
        let Some((token, rest)) = text.split_at_checked(length) else { break };
        if !first.is_ascii_whitespace() && !token.starts_with(b"--") {
            tokens.push(token);
        }
        text = rest;
    }
    tokens
}

/// The text of a string without its quotes, or else the token itself.
fn word_of(token: Token<'_>) -> &[u8] {
    unquoted(token).unwrap_or(token)
}

fn unquoted(token: Token<'_>) -> Option<&[u8]> {
    if let [b'\'' | b'"', text @ .., _] = token { Some(text) } else { None }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_that_come_from_the_table_of_keys_are_declared() {
        for text in [
            "return redis.call('set', KEYS[#KEYS - 1], 'job:' .. ARGV[1], 'PX', f(1, 2))",
            "local a, b = KEYS[1], KEYS[2] if a == b then redis.call(\"RENAME\", a, b) end",
            "for _, key in ipairs(KEYS) do redis.pcall('DEL', key) end",
            "local a, b = unpack(KEYS) redis.call('HSET', b, unpack(ARGV))",
            "redis.call('DEL', unpack(KEYS)) redis.call('PUBLISH', 'news', 1) error('get')",
            "redis.call('XGROUP', 'CREATE', keys[1], 'workers', '$')",
            "-- it's not redis.call('GET', 'k')\n--[[\nredis.call('GET', 'k') ]] return 1",
            ", = , ( 'get' ) in '",
        ] {
            assert!(!may_use_undeclared_keys(text.as_bytes()), "{text}");
        }
    }

    #[test]
    fn other_keys_are_undeclared() {
        for text in [
            "return redis.call('GET', 'k')",
            "return redis.call('GET', ARGV[1])",
            "local rcall = redis.call rcall('HGETALL', KEYS[1] .. ':' .. id)",
            "local key = KEYS[1] .. ':lock' redis.call('DEL', key)",
            "local key = KEYS[1] if ARGV[1] then key = ARGV[1] end redis.call('DEL', key)",
            "local queue, job = KEYS[1], ARGV[1] redis.call('LMOVE', queue, job, 'LEFT', 'LEFT')",
            "redis.call('HSET', 'job:' .. id, unpack(ARGV))",
            "redis.call('ZUNIONSTORE', KEYS[1], 2, KEYS[2], other)",
            "redis.call('GET', KEYS[",
        ] {
            assert!(may_use_undeclared_keys(text.as_bytes()), "{text}");
        }
    }
}
