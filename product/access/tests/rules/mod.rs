//! Random rules for the tests that need many.

use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::select;

/// Rules about commands, keys and channels.
const OF_SELECTORS: [&str; 42] = [
    "+@all",
    "-@all",
    "allcommands",
    "nocommands",
    "+get",
    "-get",
    "+SET",
    "+mget",
    "+publish",
    "+psubscribe",
    "+subscribe",
    "+config",
    "-config",
    "+config|get",
    "-config|GET",
    "+config|get|maxmemory",
    "+client|id",
    "+select|0",
    "+select|1",
    "-select",
    "-select|0",
    "+@read",
    "-@read",
    "+@write",
    "+@slow",
    "-@dangerous",
    "+@connection",
    "+@nosuch",
    "+nosuch",
    "~*",
    "allkeys",
    "resetkeys",
    "~a*",
    "~b?",
    "%R~a*",
    "%W~a*",
    "%rw~b?",
    "&*",
    "resetchannels",
    "&a*",
    "&b",
    "&b",
];

/// Rules about the user itself.
const OF_USERS: [&str; 18] = [
    "",
    "on",
    "OFF",
    "nopass",
    "resetpass",
    ">one",
    ">two",
    "<one",
    "#7692c3ad3540bb803c020b3aee66cd8887123234ea0c6e7143c0add73ff431ed",
    "!7692c3ad3540bb803c020b3aee66cd8887123234ea0c6e7143c0add73ff431ed",
    "#7692",
    "sanitize-payload",
    "skip-sanitize-payload",
    "clearselectors",
    "reset",
    "nonsense",
    "(",
    ")",
];

/// One argument of `ACL SETUSER`.
fn rule() -> impl Strategy<Value = String> {
    let selector = vec(select(&OF_SELECTORS[..]), 0..4);
    prop_oneof![
        6 => select(&OF_SELECTORS[..]).prop_map(str::to_owned),
        3 => select(&OF_USERS[..]).prop_map(str::to_owned),
        1 => selector.prop_map(|rules| format!("({})", rules.join(" "))),
    ]
}

/// The rules of several requests, one after the other.
pub(crate) fn requests() -> impl Strategy<Value = Vec<Vec<String>>> {
    vec(vec(rule(), 1..4), 1..12)
}
